//! Asks the server whether a transaction can still commit.

use std::sync::PoisonError;
use std::time::Duration;

use base::{KeyspaceId, Timestamp, key};
use bytes::Bytes;
use protocol::error::complete;
use protocol::v1;
use tokio::time::{Instant, timeout};
use types::Result;

use super::Transaction;
use crate::remote::Boxed;

/// Shortest interval of the checks of a transaction that is to fail early. One that takes less is
/// better off without.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// Time for an answer: a read must not wait for a shard that it does not need.
const CHECK_TIME: Duration = Duration::from_millis(200);

/// The part of the time that checks may take, as a divisor: each sends everything that was read.
const CHECK_SHARE: u32 = 10;

impl Transaction {
    pub(crate) fn check(&self) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            self.check_open()?;
            let Some(read_ts) = self.moment.get() else { return Ok(()) };
            if self.settings.read_only {
                return Ok(());
            }
            for request in self.checks(read_ts)? {
                self.ask_check(request).await?;
            }
            Ok(())
        })
    }

    /// Returns true if what was read is the same at a later timestamp, and false if the server
    /// cannot tell. A change is a `Conflict`.
    pub(super) async fn confirm_reads(&self, from: Timestamp, to: Timestamp) -> Result<bool> {
        let reads = self.reads_to_wire(&self.gathered().reads);
        let (read_ts, through_ts) = (from.raw(), to.raw());
        let request = v1::CheckRequest { read_ts, reads, through_ts, ..Default::default() };
        Ok(self.ask_check(request).await?.through_ts == through_ts)
    }

    async fn ask_check(&self, request: v1::CheckRequest) -> Result<v1::CheckResponse> {
        let checked = self.moment.remote().call("check", |node| {
            let (mut client, request) = (node.client(), request.clone());
            async move {
                let checked = client.check(request).await;
                checked.map_err(|status| complete(status, || self.own_keys()))
            }
        });
        checked.await
    }

    /// Returns the requests of a check: the first has the reads, and each as many written keys as
    /// a server takes.
    fn checks(&self, read_ts: Timestamp) -> Result<Vec<v1::CheckRequest>> {
        let gathered = self.gathered();
        let is_data =
            |key: &Bytes| key::decode(key).is_some_and(|(id, _)| id != KeyspaceId::CATALOGUE);
        let written = gathered.writes.entries().filter(|(key, _)| is_data(key));
        let mut written = written.map(|(key, _)| self.keys_to_wire(key)).peekable();
        let mut requests = Vec::new();
        while requests.is_empty() || written.peek().is_some() {
            let is_first = requests.is_empty();
            requests.push(v1::CheckRequest {
                route: None,
                read_ts: read_ts.raw(),
                reads: if is_first { self.reads_to_wire(&gathered.reads) } else { Vec::new() },
                written: written.by_ref().take(protocol::ITEMS_MAX).collect::<Result<_>>()?,
                has_read: gathered.has_unlisted || !is_first && !gathered.reads.is_empty(),
                through_ts: 0,
            });
        }
        Ok(requests)
    }

    /// Sets the time of the first check, if the transaction is to fail early.
    pub(super) fn begin_checks(&mut self) {
        if self.settings.fails_early {
            let check_at = self.check_at.get_mut().unwrap_or_else(PoisonError::into_inner);
            check_at.get_or_insert_with(|| Instant::now() + CHECK_EVERY);
        }
    }

    /// Checks for conflicts from time to time, if the transaction is to fail early.
    pub(in crate::remote) async fn check_early(&self) -> Result<()> {
        if !self.settings.fails_early || self.gathered().writes.is_empty() {
            return Ok(());
        }
        let check_at = || self.check_at.lock().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        if check_at().is_none_or(|due| began < due) {
            return Ok(());
        }
        *check_at() = Some(began + CHECK_TIME);
        let checked = timeout(CHECK_TIME, self.check()).await;
        let took = began.elapsed();
        *check_at() = Some(Instant::now() + CHECK_EVERY.max(took * CHECK_SHARE));
        match checked {
            Ok(Err(error)) if error.is_retryable() => Err(error),
            // An older server, or one that cannot tell now: the commit will.
            _ => Ok(()),
        }
    }
}
