//! Deadlocks among transactions that have locks in several shards.
//!
//! ```text
//!   T1 ──waits in shard 3──► T2 ──waits in shard 5──► T3 ──waits in shard 2──► T1     a cycle
//! ```
//!
//! Each shard finds the cycles among its own locks when they close. No shard sees others, so a node
//! at which calls have waited for a while asks all leaders who waits for whom ([`search`]), and
//! ends the call of the youngest transaction in each cycle ([`graph`]).

mod graph;
mod search;
#[cfg(test)]
mod tests;

use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use base::KeyspaceId;
use futures_util::FutureExt;
use futures_util::future::join_all;
use holm::TxnId;
use protocol::v1::{Anchor, RunningTransaction, TransactionsRequest, TransactionsResponse};
use tokio::time::{sleep, timeout};

use self::search::Question;
pub(super) use self::search::Search;
use super::{At, Gateway, Shard};
use crate::deadlocks::keep_last;

/// How long a leader has for its answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// How long a forwarded call waits for its leader to end it. Otherwise both nodes would report it.
const LEFT_TO_LEADER: Duration = Duration::from_millis(100);

/// A cycle of transactions: each waits for a lock of the next one.
pub(super) type Circle = Vec<RunningTransaction>;

impl Gateway {
    /// Waits for a call that takes locks. Returns the cycle if this transaction has to end because
    /// of a deadlock.
    pub(super) async fn unless_deadlock<A>(
        &self,
        shard: &Shard,
        id: TxnId,
        locking: impl Future<Output = A>,
    ) -> Result<A, Circle> {
        let deadlock = async {
            // Shards may be split or moved while the call waits.
            let host = Arc::downgrade(&self.host);
            let questions = move || Some(host.upgrade()?.gateway()?.questions());
            let questions = move || questions().unwrap_or_default();
            let circle = self.lockers.search.deadlock_of(id, questions).await;
            if let At::There(_) = shard.at {
                sleep(LEFT_TO_LEADER).await;
            }
            circle
        };
        tokio::select! {
            biased;
            done = locking => Ok(done),
            circle = deadlock => Err(circle),
        }
    }

    /// Returns a question for this node, and one for each other that leads shards.
    fn questions(&self) -> Vec<Question> {
        let asked = TransactionsRequest { only_waiting: true, ..Default::default() };
        let others = self.other_leaders().into_iter().map(|leader| {
            let address = leader.address().into();
            let answer =
                async move { leader.running(asked).await.unwrap_or_default().transactions };
            (address, answer.boxed())
        });
        others.chain([("".into(), ready(self.running_here(true)).boxed())]).collect()
    }

    /// Returns the transactions that hold locks, wait for one or keep what they read, at all nodes
    /// that answer, and the last deadlocks if they are wanted.
    pub(crate) async fn running(&self, deadlocks: bool) -> TransactionsResponse {
        let mut all = TransactionsResponse {
            transactions: self.running_here(false),
            deadlocks: if deadlocks { self.host.deadlocks.last() } else { Vec::new() },
        };
        let leaders = self.other_leaders();
        let asked = TransactionsRequest { deadlocks, ..Default::default() };
        let asked = leaders.iter().map(|leader| timeout(ANSWER_TIME, leader.running(asked)));
        for answer in join_all(asked).await.into_iter().flatten().flatten() {
            all.transactions.extend(answer.transactions);
            all.deadlocks.extend(answer.deadlocks);
        }
        keep_last(&mut all);
        // The numbers are shown while the first shard does not answer.
        let _ = timeout(ANSWER_TIME, self.name_keyspaces(&mut all.transactions)).await;
        all
    }

    /// Finds the names of the keyspaces that a leader knows by number only: those of undecided
    /// commits that it has taken over.
    async fn name_keyspaces(&self, all: &mut [RunningTransaction]) {
        for Anchor { keyspace, .. } in all.iter_mut().flat_map(|it| &mut it.blocks) {
            if let Some(id) = keyspace.strip_prefix('/').and_then(|id| id.parse().ok())
                && let Ok(Some(name)) = self.name_of(KeyspaceId(id)).await
            {
                *keyspace = name;
            }
        }
    }

    /// The same for the shards that this node leads.
    pub(crate) fn running_here(&self, only_waiting: bool) -> Vec<RunningTransaction> {
        self.services().flat_map(|service| service.running(only_waiting)).collect()
    }
}
