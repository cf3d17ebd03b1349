//! A node that stops has others lead its shards first, some at a time, and forwards calls to them.
//!
//! Those that are not taken over in time get a new leader after the node has stopped.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use node::{FIRST_SHARD, Node, ShardView};
use tokio::sync::watch;
use tokio::time::timeout;

use super::shards::Known;
use super::{Addresses, Process, ProcessError};
use crate::local::LocalCalls;
use crate::server::Running;

/// Number of shards that are handed over at once. Each needs an election, in a limited time.
const AT_ONCE: usize = 250;

/// Time for other nodes to take so many over.
const TAKEN_WITHIN: Duration = Duration::from_secs(2);

/// Time to hear who they are. It is short, because the last node of a cluster waits in vain.
const NAMED_WITHIN: Duration = Duration::from_millis(300);

impl<A: FnOnce(Addresses, LocalCalls)> Process<'_, A> {
    /// Transfers the shards that this node leads to others, except for the first.
    pub(super) async fn hand_over_shards(
        &self,
        running: &Running,
        node: &Node,
        views: &mut watch::Receiver<Arc<[ShardView]>>,
        known: &mut Known,
    ) -> Result<(), ProcessError> {
        node.begin_to_stop();
        let (mut asked, mut at_once) = (HashSet::new(), AT_ONCE);
        loop {
            let next: Vec<u64> =
                led(&views.borrow()).filter(|it| !asked.contains(it)).take(at_once).collect();
            asked.extend(next.iter().copied());
            // A few that stay do not hold up the next ones.
            let (is_last, some) = (next.len() < at_once, HashSet::<u64>::from_iter(next.clone()));
            let is_done = |views: &Arc<[ShardView]>| match is_last {
                true => !led(views).any(|group| asked.contains(&group)),
                false => led(views).filter(|group| some.contains(group)).count() < AT_ONCE / 2,
            };
            node.hand_over_shards(next);
            let is_late = timeout(TAKEN_WITHIN, views.wait_for(is_done)).await.is_err();
            if is_last {
                // Views are not followed afterwards, so these have to name the new leaders.
                let is_named = |view: &ShardView| {
                    view.shard.is_some()
                        || view.leader.is_some_and(|it| it != node.id())
                        || view.group != FIRST_SHARD && !asked.contains(&view.group)
                };
                _ = timeout(NAMED_WITHIN, views.wait_for(|it| it.iter().all(is_named))).await;
            }
            let shards = views.borrow_and_update().clone();
            self.follow_shards(running, &shards, known).await?;
            if is_last {
                return Ok(());
            }
            if is_late {
                // Others may never be ready, and the stop must not wait for each part in vain.
                at_once = usize::MAX;
            }
        }
    }
}

/// Returns the shards that this node leads, except for the first.
fn led(views: &[ShardView]) -> impl Iterator<Item = u64> {
    let led = views.iter().filter(|view| view.shard.is_some()).map(|view| view.group);
    led.filter(|group| *group != FIRST_SHARD)
}
