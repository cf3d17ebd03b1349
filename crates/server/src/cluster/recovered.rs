//! Sets the hold by which backups and imports learn that a recovery may have lost commits.
//!
//! Each node that carries a plan out waits until it leads the first shard, so the hold is set even
//! if the operator's call ends early.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::Timestamp;
use base::key::RECOVERED_HOLD;
use holm::Db;
use node::{FIRST_SHARD, RecoveryPlan};
use tokio::time::{sleep, timeout};

use super::CHANGE_TIME;
use crate::route::Route;

/// Pause between two looks whether this node leads.
const PAUSE: Duration = Duration::from_millis(100);

/// Time after which another node has set the hold, or the plan has to be applied again.
const WAIT_TIME: Duration = CHANGE_TIME.saturating_mul(3);

/// Has the hold set for a plan, unless this node is about to do that.
pub(super) fn note(route: &Arc<Route>, plan: &RecoveryPlan) {
    let id = plan.id();
    if route.noted_plan.swap(id, Relaxed) == id {
        return;
    }
    let copies = plan.survivors.iter().filter_map(|it| it.copies.get(&FIRST_SHARD));
    let before = copies.map(|copy| copy.complete_until).max().unwrap_or_default();
    let route = Arc::downgrade(route);
    tokio::spawn(async move {
        _ = timeout(WAIT_TIME, set_when_leading(&route, before)).await;
        route.upgrade().map(|it| it.noted_plan.compare_exchange(id, 0, Relaxed, Relaxed))
    });
}

async fn set_when_leading(route: &Weak<Route>, before: Timestamp) -> Option<()> {
    loop {
        let first = route.upgrade()?.service();
        if let Some(first) = first {
            let set = tokio::task::spawn_blocking(move || set(&first.db, before));
            if set.await.ok()?.is_ok() {
                return Some(());
            }
        }
        sleep(PAUSE).await;
    }
}

/// Sets the hold, unless it is newer than the last commit of the first shard `before` the plan.
fn set(first: &Db, before: Timestamp) -> holm::Result<()> {
    if first.holds().iter().any(|it| *it.name == *RECOVERED_HOLD && it.from > before) {
        return Ok(());
    }
    // Twice, because only after a commit is the time of this shard above that of all others.
    (0..2).try_for_each(|_| first.hold(RECOVERED_HOLD, first.now(), Some(Duration::ZERO)))
}
