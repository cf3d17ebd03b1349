//! Tells the log when shards stop and go on. The status shows an outage only while it lasts.

use std::sync::Weak;
use std::time::Duration;

use node::{Node, Status};

use super::describe;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Looks in a row that have to find a stopped shard: an election is no outage.
const LOOKS_MIN: u64 = 5;

/// Returns the number of shards without a majority, as far as a node knows.
pub(crate) fn stopped_shards(status: &Status) -> u64 {
    let stopped = status.weakest.as_ref().map_or(0, |weakest| weakest.stopped as u64);
    stopped.max(status.leader.is_none().into())
}

/// Logs the beginning and the end of each outage, as long as the node is there.
pub(crate) async fn log_outages(node: Weak<Node>) {
    let mut looks = 0;
    while let Some(status) = node.upgrade().map(|node| node.status()) {
        let shards = stopped_shards(&status);
        if shards == 0 && looks >= LOOKS_MIN {
            tracing::info!(event = "shards_go_on", "all shards answer again");
        }
        looks = if shards == 0 { 0 } else { looks + 1 };
        if looks == LOOKS_MIN {
            let advice = describe(&status).advice.join("; ");
            tracing::warn!(event = "shards_stopped", shards, advice, "some keys are not served");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
