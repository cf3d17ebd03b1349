//! Reads that need no quorum: ranges with `serializable`, and transactions of such ranges.
//!
//! ```text
//!   the newest state ── not within a second, or no leader for long ──► this node's own copy
//!                                                                        │ it has none
//!                                                   a second ago, from any node ◄┘
//! ```
//!
//! etcd always answers them from the node's own data. The newest state is a right answer too, and
//! needs no second way to the rows as long as there is a leader.

use std::time::Duration;

use holm_client::{Result, Snapshot};
use tokio::time::timeout;
use tonic::Status;

use crate::accounts::Right;
use crate::login::Caller;
use crate::proto::etcdserverpb::request_op::Request::RequestRange;
use crate::proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::refusal::failed;
use crate::services::Api;
use crate::span::Span;
use crate::store::Store;
use crate::turn::admission::each_need_of_txn;

/// Time limit for finding the newest state, and the age of the one that another node may give.
const STALE: Duration = Duration::from_secs(1);

type Answer<R> = std::result::Result<<R as Read>::Response, Status>;

/// A request that only reads.
pub(crate) trait Read: Sync {
    type Response;

    /// Answers it from a state, if the accounts of that state let the caller.
    fn read_in(
        &self,
        store: &Store,
        state: &Snapshot,
        caller: &Caller,
    ) -> impl Future<Output = Answer<Self>> + Send;
}

impl Read for RangeRequest {
    type Response = RangeResponse;

    async fn read_in(&self, store: &Store, state: &Snapshot, caller: &Caller) -> Answer<Self> {
        let keys = [(Right::Read, Span::new(&self.key, &self.range_end))];
        let head = store.admit_in(state, caller, &keys).await?;
        store.range(state, head, self).await
    }
}

impl Read for TxnRequest {
    type Response = TxnResponse;

    async fn read_in(&self, store: &Store, state: &Snapshot, caller: &Caller) -> Answer<Self> {
        let mut keys = Vec::new();
        each_need_of_txn(self, &mut |right, span| keys.push((right, span)));
        let head = store.admit_in(state, caller, &keys).await?;
        let header = Some(ResponseHeader { revision: head.revision, ..Default::default() });
        Ok(TxnResponse { header, ..store.view(state, head, self).await? })
    }
}

/// Returns true if all operations of a transaction are serializable ranges. Unlike etcd, not if it
/// only compares: its client has not asked for an old state.
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure).peekable();
    operations.peek().is_some()
        && operations.all(|it| matches!(&it.request, Some(RequestRange(it)) if it.serializable))
}

impl Api {
    /// Answers from the newest state, or without a quorum from an older one.
    pub(crate) async fn read_any<R: Read>(&self, caller: &Caller, request: &R) -> Answer<R> {
        let db = &self.store.db;
        if !self.contact.is_lost()
            && let Ok(Ok(now)) = timeout(STALE, db.snapshot()).await
        {
            tokio::select! {
                answer = request.read_in(&self.store, &now, caller) => return answer,
                () = self.contact.lost() => {}
            }
        }
        if let Ok(Some(answer)) = self.read_own(caller, request).await {
            return answer;
        }
        let recent = db.recent(STALE).await.map_err(|error| failed(&error))?;
        request.read_in(&self.store, &recent, caller).await
    }

    /// Answers from this node's copy; `None` if it has none.
    async fn read_own<R: Read>(&self, caller: &Caller, request: &R) -> Result<Option<Answer<R>>> {
        let Some(server) = &self.server else { return Ok(None) };
        let Some(copy) = (server.last_state)(self.store.keyspaces()).await else { return Ok(None) };
        // With accounts of its own, because they may be old, or torn.
        let store = Store::of(copy.db).await?;
        let answer = request.read_in(&store, &store.db.at(copy.ts).await?, caller).await;
        Ok((copy.is_whole)().then_some(answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::RequestOp;

    #[test]
    fn a_transaction_may_be_stale_only_if_each_of_its_ranges_asks_for_that() {
        let ranges = |flags: &[bool]| {
            let range = |it: &bool| RangeRequest { serializable: *it, ..Default::default() };
            Vec::from_iter(
                flags.iter().map(|it| RequestOp { request: Some(RequestRange(range(it))) }),
            )
        };
        let may = |success, failure| {
            let (success, failure) = (ranges(success), ranges(failure));
            is_serializable(&TxnRequest { compare: Vec::new(), success, failure })
        };
        assert!(may(&[true, true], &[]) && may(&[], &[true]));
        assert!(!may(&[true, false], &[]) && !may(&[true], &[false]) && !may(&[], &[]));
    }
}
