//! Sets the hold by which backups and imports learn that a recovery may have lost commits.
//!
//! Each node that carries a plan out waits until it leads the first shard, so the hold is set even
//! if the operator's call ends early.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::key::RECOVERED_HOLD;
use holm::Db;

use crate::route::Route;

/// Pause between two looks whether this node leads.
const PAUSE: Duration = Duration::from_millis(100);

/// Time after which another node has done it, or the recovery needs another plan.
const WAIT_TIME: Duration = Duration::from_secs(3600);

/// Has the hold set for the plan that was made at a time. A repeated call does nothing.
pub(super) fn note(route: &Arc<Route>, made_ms: u64) {
    if route.recovered_ms.swap(made_ms, Relaxed) != made_ms {
        let setting = set_when_leading(Arc::downgrade(route), made_ms);
        tokio::spawn(tokio::time::timeout(WAIT_TIME, setting));
    }
}

async fn set_when_leading(route: Weak<Route>, made_ms: u64) -> Option<()> {
    loop {
        let first = route.upgrade()?.service();
        if let Some(first) = first {
            let set = tokio::task::spawn_blocking(move || set(&first.db, made_ms));
            if set.await.ok()?.is_ok() {
                return Some(());
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Sets the hold, unless another node or the operator has since the plan was made.
fn set(first: &Db, made_ms: u64) -> holm::Result<()> {
    let holds = first.holds();
    if holds.iter().any(|it| *it.name == *RECOVERED_HOLD && it.from.wall_ms() > made_ms) {
        return Ok(());
    }
    // Twice, because only after a commit is the time of this shard above that of all others.
    (0..2).try_for_each(|_| first.hold(RECOVERED_HOLD, first.now(), Some(Duration::ZERO)))
}
