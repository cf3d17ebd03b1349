//! The commits that a client has sent, with their results. The check of watches compares with
//! these, because they include the commits that a workload leaves out of its history.

use super::{Client, Failure, Session};
use crate::world::request::Write;

/// A commit of a client.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub(crate) writes: Vec<Write>,
    /// The commit timestamp; [`Failure::Unknown`] until there is an answer.
    pub(crate) result: Result<u64, Failure>,
}

impl Client {
    /// Runs a commit, and records it if commits are kept.
    pub(super) async fn noted<F: Future<Output = Result<u64, Failure>>>(
        &self,
        writes: Vec<Write>,
        commit: impl FnOnce(Vec<Write>) -> F,
    ) -> Result<u64, Failure> {
        let at = self.state.borrow_mut().sent.as_mut().map(|sent| {
            sent.push(Sent { writes: writes.clone(), result: Err(Failure::Unknown) });
            sent.len() - 1
        });
        let result = commit(writes).await;
        if let Some((sent, at)) = self.state.borrow_mut().sent.as_mut().zip(at) {
            sent[at].result = result;
        }
        result
    }
}

impl Session {
    /// Has the client keep its commits from now on.
    pub(crate) fn keep_sent(&self) {
        self.client.state.borrow_mut().sent = Some(Vec::new());
    }

    /// Returns the commits that were kept.
    pub(crate) fn sent(&self) -> Vec<Sent> {
        self.client.state.borrow().sent.clone().unwrap_or_default()
    }
}
