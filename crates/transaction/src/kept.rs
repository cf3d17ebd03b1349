//! How far back the past of a database goes.

use std::sync::Arc;

use base::{KeyRange, KeyspaceId, Timestamp};
use storage::{Engine, Visit};

use crate::Direction;

/// Rows of the catalogue that are searched for the oldest one. Metrics ask for it, and have to be
/// cheap.
const ROWS_MAX: usize = 1000;

/// Returns the oldest timestamp whose versions are kept, for whatever reason; zero if there are
/// none.
///
/// Until garbage is first collected, which a hold may prevent for ever, that is when the first
/// keyspace was created.
pub fn oldest_kept(engine: &Arc<Engine>) -> Timestamp {
    let watermark = engine.oldest_kept();
    if watermark.wall_ms() > 0 {
        return watermark;
    }
    let (pin, mut written) = (engine.pin_newest(|| Timestamp::MAX), Vec::new());
    let mut catalogue = pin.rows(KeyspaceId::CATALOGUE.range(&KeyRange::all()), Direction::Forward);
    // Other reads report a failure of the disk.
    let _ = catalogue.visit(|_, ts, _| {
        written.push(ts);
        if written.len() < ROWS_MAX { Visit::Next } else { Visit::Stop }
    });
    written.into_iter().min().unwrap_or(watermark)
}
