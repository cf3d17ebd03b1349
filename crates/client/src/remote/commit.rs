//! Commits that take place exactly once.
//!
//! A commit has an id, and the server commits at most once under it. After a lost reply the client
//! therefore sends the same commit again. If the server refuses the repetition, the first attempt
//! may still be in flight. The client then asks the server to settle the transaction, and returns
//! that outcome.
//!
//! ```text
//!   Commit #7 ──────► committed @9          Commit #7 ───► (stuck somewhere)
//!       ✗ ◄────────── (reply lost)          Commit #7 ───► refused: the memory is full
//!   Commit #7 ──────► known: @9             settle #7 ───► aborted ───────► "the memory is full"
//!       ◄──────────── @9                               └─► committed @9  ──► @9
//! ```
//!
//! The same holds for a status that no Holm server made: a proxy or library may have rejected the
//! answer of a commit that succeeded.

use base::Timestamp;
use protocol::v1;
use protocol::v1::transaction_status_response::State;
use tonic::{Response, Status};
use types::{Error, Outcome, Result, TxnId};

use super::call::Pending;
use super::nodes::Node;
use super::{Boxed, Remote, to_wire};

impl Remote {
    /// Commits a transaction with an id exactly once; see the module. `answer_at` makes the answer
    /// for a commit timestamp, in case the server's own answer is lost.
    ///
    /// # Errors
    /// The server's refusal: nothing was written, and nothing will be. `OutcomeUnknown` if the
    /// outcome could not be determined in time.
    pub(super) async fn commit<A, F>(
        &self,
        mut pending: Pending<'_>,
        (id, anchor): (TxnId, Option<v1::Anchor>),
        send: impl FnMut(&Node) -> F,
        answer_at: impl Fn(Timestamp) -> A,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        pending.near = anchor.as_ref().and_then(|it| self.near(&it.keyspace, &it.key));
        let answer_at = |ts| Some(answer_at(ts));
        let named = (id, anchor);
        let answer = self.commit_once(&mut pending, named, send, |_| None, answer_at).await;
        pending.end(answer)
    }

    /// `unsure` returns the commit timestamp of an answer if the server may have no record of the
    /// transaction: one that wrote nothing leaves none, and a late attempt of it might still write
    /// something. `answer_at` makes the answer for a commit timestamp, if the client can make it
    /// without the server.
    pub(super) async fn commit_once<A, F>(
        &self,
        pending: &mut Pending<'_>,
        (id, anchor): (TxnId, Option<v1::Anchor>),
        mut send: impl FnMut(&Node) -> F,
        unsure: impl Fn(&A) -> Option<Timestamp>,
        answer_at: impl Fn(Timestamp) -> Option<A>,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let mut committed_at = None;
        loop {
            let answer = self.attempt(pending, &mut send).await;
            let ts = answer.as_ref().ok().and_then(&unsure);
            if !pending.progress.is_in_doubt || answer.is_ok() && ts.is_none() {
                return answer;
            }
            let anchor = &anchor;
            let unknown = move |what: String| {
                if let Some(timestamp) = committed_at {
                    return Err(Error::AnswerLost { timestamp, what });
                }
                anchor.iter().for_each(|anchor| self.anchors.remember(id, anchor.clone()));
                Err(Error::OutcomeUnknown { id, what })
            };
            let what = || match &answer {
                Ok(_) => "an earlier attempt may be on its way".to_string(),
                Err(refused) => refused.to_string(),
            };
            if pending.progress.is_late {
                return unknown(what());
            }
            match Box::pin(self.ask_status(pending, id, anchor.clone(), true)).await {
                // Now the transaction is settled, so the answer is final.
                Ok(Some(Outcome::Aborted)) => return answer,
                Ok(Some(Outcome::Committed(there))) if Some(there) == ts => return answer,
                Ok(Some(Outcome::Committed(timestamp))) => {
                    if let Some(answer) = answer_at(timestamp) {
                        return Ok(answer);
                    }
                    // The transaction has committed, so a repetition gets the answer of the first
                    // attempt. If that fails again, the answer itself is what does not get through.
                    if committed_at.replace(timestamp).is_some() || pending.left().is_zero() {
                        return Err(Error::AnswerLost { timestamp, what: what() });
                    }
                }
                Ok(None) => return unknown(what()),
                Err(error) => return unknown(error.to_string()),
            }
        }
    }

    /// Returns the outcome of a transaction.
    pub(crate) fn outcome(&self, id: TxnId, settle: bool) -> Boxed<'_, Result<Option<Outcome>>> {
        Box::pin(async move {
            let mut pending = self.begin_call("transaction_status");
            let anchor = self.anchors.find(id);
            let outcome = self.ask_status(&mut pending, id, anchor, settle).await;
            pending.end(outcome)
        })
    }

    /// Returns the outcome of a transaction, after aborting it if it has not committed.
    pub(crate) async fn settle(&self, id: TxnId) -> Result<Outcome> {
        let settled = self.outcome(id, true).await?;
        settled.ok_or_else(|| Error::Server { what: "it settled nothing".into() })
    }

    async fn ask_status(
        &self,
        pending: &mut Pending<'_>,
        id: TxnId,
        anchor: Option<v1::Anchor>,
        settle: bool,
    ) -> Result<Option<Outcome>> {
        let id = Some(to_wire(id));
        let request = v1::TransactionStatusRequest { route: None, id, settle, anchor };
        // A server or proxy without room for a commit usually has room for this small call.
        let throttled = std::mem::take(&mut pending.progress.throttled);
        let status = self.attempt(pending, |node| {
            let (mut client, request) = (node.client(), request.clone());
            async move { client.transaction_status(request).await }
        });
        let status = status.await;
        pending.progress.throttled = throttled;
        let status = status?;
        Ok(match status.state() {
            State::Open => None,
            State::Committed => Some(Outcome::Committed(self.heard_of_past(status.commit_ts))),
            State::Aborted => Some(Outcome::Aborted),
        })
    }
}
