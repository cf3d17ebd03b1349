//! Keeps the commit of a long transaction from being dated back to its reads.
//!
//! ```text
//!   reads at 70        keyspace k is made at 90        commits, also in k        now: 95
//!   quiet shards would give it 71; one of them learns the time first, so it gets 96
//! ```
//!
//! The order of transactions is right either way. But a backup takes a keyspace to be empty before
//! its creation, and people ask for the past by the clock. Nor does a program expect a commit in a
//! snapshot that it has taken before: so its client names the newest timestamp that it has seen,
//! and the shards let that pass. Asking for the time with each commit would cover other clients,
//! too, but cost a round trip.

use std::time::Duration;

use holm::Timestamp;
use node::{FIRST_SHARD, WideCommit};
use protocol::error::kind_of;
use protocol::v1::error::Kind;
use protocol::v1::{CloseRequest, CommitRequest};
use tokio::time::timeout;

use super::{At, Gateway, Head, Shard};
use crate::route::no_leader;
use crate::service::{Answered, Place};

/// How long a commit in several shards waits for one of them to learn the time: if a keyspace is
/// the reason, and if only the clock is.
const FOR_KEYSPACES: Duration = Duration::from_secs(1);
const FOR_THE_CLOCK: Duration = Duration::from_millis(50);

impl Gateway {
    /// Prepares a commit in one shard, if this node leads it. The clock is not needed here: such a
    /// commit gets its time from the leader.
    pub(super) async fn date_in_one(&self, shard: &Shard, asked: &CommitRequest) -> Answered<()> {
        match &shard.at {
            // One that has read nothing asks for the time anyway.
            At::Here(led) if asked.read_ts != 0 && shard.place.shard != FIRST_SHARD => {
                led.reach(self.names.all_made_at(), &self.node).await?;
                match led.reach(Timestamp::from_raw(asked.after_ts), &self.node).await {
                    // It was never issued. A commit in several shards goes on, too.
                    Err(it) if matches!(kind_of(&it), Some(Kind::InTheFuture(_))) => Ok(()),
                    reached => reached,
                }
            }
            _ => Ok(()),
        }
    }

    /// Has one of the shards of a commit reach the present, if it would get too early a timestamp.
    pub(super) async fn date_in_several(
        &self,
        shards: &[&Shard],
        commit: &WideCommit,
    ) -> Answered<()> {
        if commit.is_blind || shards.iter().any(|shard| shard.place.shard == FIRST_SHARD) {
            return Ok(());
        }
        let begun = commit.read_ts.max(commit.id.start);
        if begun < self.names.all_made_at() {
            let late = |_| no_leader("a shard of the commit does not answer: ask again".into());
            return timeout(FOR_KEYSPACES, self.pass_now(shards)).await.map_err(late)?;
        }
        if self.node.is_past(begun) {
            // If the shard does not answer, the commit finds out why.
            _ = timeout(FOR_THE_CLOCK, self.pass_now(shards)).await;
        }
        Ok(())
    }

    /// Has the nearest of some shards give only later timestamps from now on.
    async fn pass_now(&self, shards: &[&Shard]) -> Answered<()> {
        let distance = |shard: &&&Shard| match shard.at {
            At::Here(_) => 0,
            At::There(_) => 1,
            At::Nowhere => 2,
        };
        let Some(nearest) = shards.iter().min_by_key(distance) else { return Ok(()) };
        self.pass(nearest, self.now(&Head::default()).await?).await
    }

    /// Has a shard give only timestamps after one that was issued.
    pub(super) async fn pass(&self, asked: &Shard, now: Timestamp) -> Answered<()> {
        let Place { shard, epoch } = asked.place;
        let not_now = || super::not_led(shard);
        match &asked.at {
            At::Here(led) => led.reach(now, &self.node).await,
            At::There(leader) => {
                let closed = leader.close(CloseRequest { shard, epoch, ts: now.raw() });
                self.await_leader(leader, closed).await.map(drop).map_err(|_| not_now())
            }
            At::Nowhere => Err(not_now()),
        }
    }
}
