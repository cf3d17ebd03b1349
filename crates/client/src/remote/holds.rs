//! Holds on a remote database. Each change has an id like a transaction, so that a delayed request
//! cannot undo a later change.

use std::time::Duration;

use base::Timestamp;
use protocol::v1;
use types::{Hold, Result};

use super::nodes::Node;
use super::{Boxed, Remote, to_wire};

impl Remote {
    /// Keeps the history from a timestamp on.
    pub(crate) fn hold<'a>(
        &'a self,
        name: &'a str,
        from: Timestamp,
        lasting: Option<Duration>,
        only_forward: bool,
    ) -> Boxed<'a, Result<()>> {
        Box::pin(self.under_plain_name(move |id| async move {
            let to_ms = |lasting: Duration| u64::try_from(lasting.as_millis()).unwrap_or(u64::MAX);
            let request = v1::SetHoldRequest {
                route: None,
                id: Some(to_wire(id)),
                name: name.to_string(),
                from_ts: from.raw(),
                lasting_ms: lasting.map(to_ms),
                only_forward,
            };
            let send = |node: &Node| {
                let (mut client, request) = (node.client(), request.clone());
                async move { client.set_hold(request).await }
            };
            self.report_young_readers().await;
            let pending = self.begin_call("set_hold");
            self.commit(pending, (id, None), send, |_| v1::SetHoldResponse {}).await.map(|_| ())
        }))
    }

    /// Releases a hold; returns false if there was none with this name.
    pub(crate) fn release_hold<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<bool>> {
        Box::pin(self.under_plain_name(move |id| async move {
            let request = v1::ReleaseHoldRequest {
                route: None,
                id: Some(to_wire(id)),
                name: name.to_string(),
            };
            let send = |node: &Node| {
                let (mut client, request) = (node.client(), request.clone());
                async move { client.release_hold(request).await }
            };
            // A release that found no hold leaves no commit.
            let answer_at = |_| v1::ReleaseHoldResponse { was_there: true };
            self.report_young_readers().await;
            let pending = self.begin_call("release_hold");
            Ok(self.commit(pending, (id, None), send, answer_at).await?.was_there)
        }))
    }

    /// Returns all holds.
    pub(crate) fn holds(&self) -> Boxed<'_, Result<Vec<Hold>>> {
        Box::pin(async move {
            let listed = self.call("list_holds", |node| {
                let mut client = node.client();
                async move { client.list_holds(v1::ListHoldsRequest { route: None }).await }
            });
            let from_wire = |v1::Hold { name, from_ts, until_ms, is_kept }| Hold {
                name: String::into(name),
                from: Timestamp::from_raw(from_ts),
                until_ms,
                is_kept,
            };
            Ok(listed.await?.holds.into_iter().map(from_wire).collect())
        })
    }
}
