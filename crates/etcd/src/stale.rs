//! Reads that need no quorum: ranges with `serializable`.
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
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::refusal::failed;
use crate::services::Api;
use crate::span::Span;
use crate::store::Store;

/// Time limit for finding the newest state, and the age of the one that another node may give.
const STALE: Duration = Duration::from_secs(1);

type Answer = std::result::Result<RangeResponse, Status>;

impl Api {
    /// Answers a range from the newest state, or without a quorum from an older one.
    pub(crate) async fn read_any(&self, caller: &Caller, request: &RangeRequest) -> Answer {
        let db = &self.store.db;
        if !self.contact.is_lost()
            && let Ok(Ok(now)) = timeout(STALE, db.snapshot()).await
        {
            tokio::select! {
                answer = self.read_in(&self.store, &now, caller, request) => return answer,
                () = self.contact.lost() => {}
            }
        }
        if let Ok(Some(answer)) = self.read_own(caller, request).await {
            return answer;
        }
        let recent = db.recent(STALE).await.map_err(|error| failed(&error))?;
        self.read_in(&self.store, &recent, caller, request).await
    }

    /// Answers from this node's copy; `None` if it has none.
    async fn read_own(&self, caller: &Caller, request: &RangeRequest) -> Result<Option<Answer>> {
        let Some(server) = &self.server else { return Ok(None) };
        let Some(copy) = (server.last_state)(self.store.keyspaces()).await else { return Ok(None) };
        // With accounts of its own, because they may be old, or torn.
        let store = Store::of(copy.db).await?;
        let answer = self.read_in(&store, &store.db.at(copy.ts).await?, caller, request).await;
        Ok((copy.is_whole)().then_some(answer))
    }

    async fn read_in(
        &self,
        store: &Store,
        state: &Snapshot,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Answer {
        let keys = [(Right::Read, Span::new(&request.key, &request.range_end))];
        let head = store.admit_in(state, caller, &keys).await?;
        store.range(state, head, request).await
    }
}
