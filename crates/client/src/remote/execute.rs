//! Operations that a server runs as one transaction.

use base::Timestamp;
use bytes::Bytes;
use protocol::error::complete;
use protocol::v1::operation::Action;
use protocol::{anchor, v1};
use tokio::time::sleep;
use types::{Error, Result, Retry, TxnId};

use super::nodes::Node;
use super::transaction::GIVEN_UP_MAX;
use super::{Remote, to_wire};

impl Remote {
    /// Runs a whole transaction.
    ///
    /// # Errors
    /// As [`Remote::commit`].
    pub(crate) async fn execute(
        &self,
        operations: Vec<v1::Operation>,
        writes: bool,
        label: &str,
        durability: i32,
    ) -> Result<v1::ExecuteResponse> {
        let mut id = if writes { Some(self.new_name().await?) } else { None };
        let first_id = id.map(to_wire);
        let anchor = anchor::of_operations(&operations).map(anchor::to_wire);
        // The client can make the answer of these operations itself once they have committed.
        let is_quiet = operations.iter().all(|step| {
            matches!(step.action, Some(Action::Put(_) | Action::Delete(_) | Action::Check(_)))
        });
        let results = operations.len();
        let (mut was_renamed, mut has_lost, mut retry) = (false, false, Retry::default());
        let mut given_up = 0..GIVEN_UP_MAX;
        // These operations leave no record if there was nothing to delete.
        let may_be_idle = operations.iter().all(|step| {
            !matches!(step.action, Some(Action::Put(_) | Action::Delete(_) | Action::Add(_)))
        });
        let send = |node: &Node, id: Option<TxnId>, is_first, precedence| {
            let request = v1::ExecuteRequest {
                route: None,
                id: id.map(to_wire),
                operations: operations.clone(),
                durability,
                label: label.to_string(),
                anchored: true,
                is_first,
                precedence,
                forgoes_precedence: false,
            };
            let (asked, operations) = (node.ask(request), &operations);
            async move { asked.await.map_err(|status| complete(status, || keys_of(operations))) }
        };
        let unsure = |it: &v1::ExecuteResponse| {
            let is_idle = may_be_idle || it.failed_check.is_some();
            is_idle.then(|| Timestamp::from_raw(it.commit_ts))
        };
        let answer_at = |ts: Timestamp| {
            is_quiet.then(|| v1::ExecuteResponse {
                commit_ts: ts.raw(),
                results: vec![v1::OperationResult::default(); results],
                ..Default::default()
            })
        };
        let near = || {
            let first = anchor::of_operations(&operations).or_else(|| first_key(&operations));
            first.and_then(|(keyspace, key)| self.near(keyspace, key))
        };
        let executed = loop {
            let Some(name) = id else {
                let send = |node: &Node| send(node, None, false, None);
                break self.call_near(near(), "execute", send).await?;
            };
            let mut pending = self.begin_call("execute");
            pending.near = near();
            pending.allow_for(operations.iter().map(written_bytes).sum());
            if operations.iter().any(|step| matches!(step.action, Some(Action::DeleteRange(_)))) {
                pending.allow_long_work();
            }
            let named = (name, anchor.clone());
            // After a conflict it takes two rounds, as a commit that was given up does.
            let mut is_first = !has_lost;
            let precedence = first_id.filter(|_| retry.needs_precedence());
            let send = |node: &Node| send(node, id, std::mem::take(&mut is_first), precedence);
            let answer = self.commit_once(&mut pending, named, send, unsure, answer_at).await;
            let answer = pending.end(answer);
            match self.renamed(name, &answer) {
                Some(new) if !was_renamed => (id, was_renamed) = (Some(new), true),
                _ => match answer {
                    // A server tries again by itself, except if they are in several shards.
                    Err(error @ Error::Conflict(_)) => {
                        let pause = retry.failed(error, crate::transact::below)?;
                        sleep(pause).await;
                        (id, has_lost) = (Some(self.new_name().await?), true);
                    }
                    // The server has aborted them, and the answer that said why was lost.
                    Err(Error::GivenUp) if given_up.next().is_some() => {
                        (id, has_lost) = (Some(self.new_name().await?), true);
                    }
                    answer => break answer?,
                },
            }
        };
        self.heard(executed.commit_ts);
        Ok(executed)
    }
}

/// Returns the memory of an operation, with what it writes.
fn written_bytes(operation: &v1::Operation) -> usize {
    let written = match &operation.action {
        Some(Action::Put(v1::Write { key, value })) => {
            key.len() + value.as_ref().map_or(0, Bytes::len)
        }
        _ => 0,
    };
    size_of::<v1::Operation>() + written
}

/// Returns the key that operations read first, and its keyspace.
fn first_key(operations: &[v1::Operation]) -> Option<(&str, &Bytes)> {
    let first = operations.first()?;
    match first.action.as_ref()? {
        Action::Get(key) => Some((&first.keyspace, key)),
        Action::Check(check) => Some((&first.keyspace, &check.key)),
        Action::Scan(scan) => Some((&first.keyspace, &scan.range.as_ref()?.start)),
        _ => None,
    }
}

/// Returns the keys in a list of operations.
fn keys_of(operations: &[v1::Operation]) -> Vec<Bytes> {
    let range =
        |range: &v1::KeyRange| vec![range.start.clone(), range.end.clone().unwrap_or_default()];
    let keys = operations.iter().flat_map(|step| match &step.action {
        Some(Action::Get(key) | Action::Delete(key)) => vec![key.clone()],
        Some(Action::Check(check)) => vec![check.key.clone()],
        Some(Action::Put(write)) => vec![write.key.clone()],
        Some(Action::Add(add)) => vec![add.key.clone()],
        Some(Action::Scan(scan)) => scan.range.as_ref().map(range).unwrap_or_default(),
        Some(Action::DeleteRange(rows)) => range(rows),
        None => Vec::new(),
    });
    keys.collect()
}
