//! Tells the log when shards and nodes stop and go on. The status shows an outage only while it
//! lasts.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use node::{MemberStatus, Node, Status};

use super::describe;
use super::description::UNSTEADY;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Looks in a row that have to find a shard or a node stopped: an election is no outage.
const LOOKS_MIN: u64 = 5;

/// Returns the number of shards without a majority, as far as a node knows.
pub(crate) fn stopped_shards(status: &Status) -> u64 {
    let stopped = status.weakest.as_ref().map_or(0, |weakest| weakest.stopped as u64);
    stopped.max(status.leader.is_none().into())
}

/// Logs the beginning and the end of each outage, as long as the node is there.
pub(crate) async fn log_outages(node: Weak<Node>) {
    let (mut looks, mut members) = (0, BTreeMap::<_, Seen>::new());
    while let Some(status) = node.upgrade().map(|node| node.status()) {
        members.retain(|node, _| status.members.iter().any(|member| member.node == *node));
        status.members.iter().for_each(|it| members.entry(it.node).or_default().look(it));
        let shards = stopped_shards(&status);
        if shards == 0 && looks >= LOOKS_MIN {
            tracing::info!(event = "shards_go_on", "all shards answer again");
        }
        looks = if shards == 0 { 0 } else { looks + 1 };
        if looks == LOOKS_MIN {
            let mut advice = describe(&status).advice;
            if status.leader.is_none() {
                let what = "this node may be the one that is cut off: first ask another with \
                            `holm cluster`";
                advice.insert(0, what.into());
            }
            let advice = advice.join("; ");
            tracing::warn!(event = "shards_stopped", shards, advice, "some keys are not served");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// What the last looks have found of a node.
#[derive(Default)]
struct Seen {
    /// Looks in a row without a connection.
    unlinked: u64,
    is_unsteady: bool,
}

impl Seen {
    fn look(&mut self, member: &MemberStatus) {
        let node = member.node.0;
        if member.failure.is_none() && self.unlinked >= LOOKS_MIN {
            tracing::info!(event = "node_back", node, "a node is reached again");
        }
        self.unlinked = member.failure.as_ref().map_or(0, |_| self.unlinked + 1);
        if let Some(why) = member.failure.as_ref().filter(|_| self.unlinked == LOOKS_MIN) {
            tracing::warn!(event = "node_away", node, %why, "see `holm cluster`");
        }
        match (std::mem::replace(&mut self.is_unsteady, member.is_unsteady), self.is_unsteady) {
            (false, true) => tracing::warn!(event = "node_unsteady", node, "a node {UNSTEADY}"),
            (true, false) => tracing::info!(event = "node_steady", node, "a node may lead again"),
            _ => {}
        }
    }
}
