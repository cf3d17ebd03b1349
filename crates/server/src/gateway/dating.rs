//! Keeps the commit of a long transaction from being dated back to its reads.
//!
//! ```text
//!   reads at 70        keyspace k is made at 90        commits, also in k        now: 95
//!   quiet shards would give it 71; one of them learns the time first, so it gets 96
//! ```
//!
//! The order of transactions is right either way. But a backup takes a keyspace to be empty before
//! its creation, and people ask for the past by the clock.

use std::time::Duration;

use base::Timestamp;
use protocol::v1::{BeginRequest, CommitRequest};
use tokio::time::timeout;

use super::{At, Gateway, Head, Shard};
use crate::service::Answered;

/// Time for which a commit waits if only the clock is the reason.
const PATIENCE: Duration = Duration::from_millis(50);

impl Gateway {
    /// Has one of the shards of a commit reach the present, if it would get too early a timestamp.
    pub(super) async fn keep_up_to_date(
        &self,
        shards: &[&Shard],
        head: &Head,
        asked: &CommitRequest,
    ) -> Answered<()> {
        // One that has read nothing asks for the time anyway.
        if asked.read_ts == 0 || head.was_forwarded() {
            return Ok(());
        }
        let here = shards.iter().find(|shard| matches!(shard.at, At::Here(_)));
        let Some(shard) = here.or(shards.first()) else { return Ok(()) };
        let begun = Timestamp::from_raw(asked.read_ts.max(asked.id.map_or(0, |id| id.start)));
        let reach = || async { self.ask(shard, &Head::default(), BeginRequest::default()).await };
        if begun < self.names.all_made_at() {
            reach().await?;
        } else if shards.len() > 1 && self.node.is_past(begun) {
            // A commit in one shard gets its time from the leader there. If this shard does not
            // answer, the commit finds out why.
            _ = timeout(PATIENCE, reach()).await;
        }
        Ok(())
    }
}
