//! How old commits are, by the time that has passed on this node since it got them.
//!
//! A new leader cannot tell that by their timestamps, which are of another clock. Each split of the
//! first shard makes a new leader, too. If it had to wait for a whole retention each time, a
//! cluster with a long one would never remove an old version.

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use base::Timestamp;
use node::Node;

use crate::route::Route;

const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Moments of a retention that are remembered.
const MOMENTS: u32 = 128;

/// The newest commit at some moments, the oldest first.
#[derive(Default)]
struct Ages {
    seen: VecDeque<(Duration, Timestamp)>,
    old: Timestamp,
}

impl Ages {
    /// Takes the newest commit, and returns one that has been there for the retention.
    fn pass(&mut self, now: Duration, newest: Timestamp, retention: Duration) -> Timestamp {
        if self.seen.back().is_none_or(|(at, _)| now - *at >= retention / MOMENTS) {
            self.seen.push_back((now, newest));
        }
        while let Some((_, old)) = self.seen.pop_front_if(|(at, _)| now - *at >= retention) {
            self.old = old;
        }
        self.old
    }
}

/// Tells the first shard what is old whenever this node leads it, as long as the node is there.
pub(crate) async fn tell_ages(route: Weak<Route>, node: Weak<Node>, retention: Duration) {
    let (mut ages, mut now) = (Ages::default(), Duration::ZERO);
    while let Some(status) = node.upgrade().map(|node| node.status()) {
        // An outage does not count: after it, clients ask what has become of their commits.
        if status.leader.is_some() {
            now += LOOK_EVERY;
        }
        let old = ages.pass(now, status.newest, retention);
        if let Some(service) = route.upgrade().and_then(|route| route.service()) {
            service.db.note_old(old);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_old_after_the_retention_and_not_much_later() {
        let mut ages = Ages::default();
        for second in 0..5000 {
            let (now, newest) = (Duration::from_secs(second), Timestamp::from_raw(second));
            let old = ages.pass(now, newest, Duration::from_secs(1280)).raw();
            assert!((second.saturating_sub(1290)..=second.saturating_sub(1280)).contains(&old));
            assert!(ages.seen.len() <= MOMENTS as usize);
        }
    }
}
