//! A node that stops has others lead its shards first, some at a time, and forwards calls to them.
//!
//! Those that are not taken over in time get a new leader after the node has stopped.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use node::{FIRST_SHARD, ShardView};
use tokio::time::timeout;

use super::following::Following;
use super::{RunError, run_blocking};
use crate::server::Running;

/// Number of shards that are handed over at once. Each needs an election, in a limited time.
const AT_ONCE: usize = 250;

/// Time for other nodes to take so many over.
const TAKEN_WITHIN: Duration = Duration::from_secs(2);

impl Following {
    /// Transfers all that this node leads to others.
    pub(super) async fn hand_over(&mut self, running: &Running) -> Result<(), RunError> {
        let node = self.known.node.clone();
        // Or it would get the leadership back, if its disk or its links are the best.
        node.begin_to_stop();
        // If no node is ready to lead, the others elect one after this node has stopped.
        let _ = self.until(running, run_blocking(move || node.hand_over_to(None))).await??;
        if running.is_split() { self.hand_over_shards(running).await } else { Ok(()) }
    }

    /// Transfers the shards, except for the first.
    async fn hand_over_shards(&mut self, running: &Running) -> Result<(), RunError> {
        let (node, mut views) = (self.known.node.clone(), self.views.clone());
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
            let taken = async { timeout(TAKEN_WITHIN, views.wait_for(is_done)).await.is_ok() };
            let is_late = !self.until(running, taken).await?;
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
