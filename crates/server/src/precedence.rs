//! Precedence for batches that keep losing conflicts in the ranges that they scan or delete.
//!
//! ```text
//!   the batch        loses ─ loses ─┬─ loses to writes on their way ─ commits ─┐
//!   all leaders                     └──── new writers of its ranges wait ──────┘ a second at most
//! ```
//!
//! These are no locks. No program has asked for them, so they must not cause a deadlock or a hang:
//! a writer waits before it has anything, and for a limited time. One with locks does not wait,
//! because the batch may be waiting for it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::KeyRange;
use base::limits::LOCKED_RANGES_MAX;
use holm::{Result, TxnId};
use protocol::v1::grant::Right;
use protocol::v1::operation::Action;
use protocol::v1::{self, LockKeysRequest, LockKeysResponse, LockedRange};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use transaction::Retry;
use transaction::check::check_locked_ranges;

use crate::host::Host;
use crate::identity::{Asks, Caller, Users};
use crate::service::{key_range, txn_id};

/// Batches that have precedence at once. Others get it with a later attempt.
const AT_ONCE: usize = 16;

/// The batches that have precedence at this server.
#[derive(Default)]
pub(crate) struct Precedences(Mutex<Vec<Given>>);

#[derive(Clone)]
struct Given {
    id: TxnId,
    ranges: Arc<[(String, KeyRange)]>,
    until: Instant,
    /// Writers wait until it is dropped.
    ends: watch::Sender<()>,
}

impl Precedences {
    /// Begins or renews a precedence, or ends it if the request has no ranges.
    ///
    /// # Errors
    /// `Invalid`, `TooLarge`.
    pub(crate) fn hear(&self, told: &LockKeysRequest) -> Result<LockKeysResponse> {
        check_locked_ranges(told.ranges.len())?;
        let ranges =
            told.ranges.iter().map(|it| Ok((it.keyspace.clone(), key_range(it.range.as_ref())?)));
        let ranges: Arc<[_]> = ranges.collect::<Result<_>>()?;
        let (id, until) = (txn_id(told.id)?, Instant::now() + Retry::PRECEDENCE_TIME);
        let mut all = self.current();
        let before = all.extract_if(.., |given| given.id == id).next();
        if !ranges.is_empty() && all.len() < AT_ONCE {
            let ends = before.map(|before| before.ends).unwrap_or_default();
            all.push(Given { id, ranges, until, ends });
        }
        Ok(LockKeysResponse::default())
    }

    /// Returns the wait of a request, if it writes where a batch has precedence.
    pub(crate) fn wait_of<M: Asks>(
        &self,
        request: &M,
    ) -> Option<impl Future<Output = ()> + use<M>> {
        let mut ahead = self.current().clone();
        ahead.retain(|given| given.holds_back(request));
        let until = ahead.iter().map(|given| given.until).max()?;
        let ends: Vec<_> = ahead.iter().map(|given| given.ends.subscribe()).collect();
        Some(Box::pin(async move {
            for mut end in ends {
                // The writer goes on either way.
                _ = timeout_at(until, end.changed()).await;
            }
        }))
    }

    fn current(&self) -> MutexGuard<'_, Vec<Given>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|given| given.until > Instant::now());
        all
    }
}

impl Given {
    fn holds_back(&self, request: &dyn Asks) -> bool {
        let mut meets = false;
        request.touches(&mut |touch| {
            let has = |(name, keys): &(String, KeyRange)| {
                name == touch.keyspace && keys.overlaps(&touch.keys)
            };
            meets = meets || touch.right == Right::Write && self.ranges.iter().any(has);
        });
        meets
    }
}

/// The precedence of one batch, at the server that runs it. Dropping this ends it everywhere.
pub(crate) struct Precedence<'h> {
    host: &'h Host,
    id: Option<v1::TxnId>,
    ends_with_drop: bool,
}

impl<'h> Precedence<'h> {
    /// Without an id it is never taken.
    pub(crate) fn new(host: &'h Host, id: Option<v1::TxnId>) -> Precedence<'h> {
        Precedence { host, id, ends_with_drop: false }
    }

    /// Takes it for the next attempt of some operations, if they have ranges.
    pub(crate) async fn take(&mut self, operations: &[v1::Operation]) {
        let told = self.request(ranges_of(operations));
        // The step with a wrong range reports that.
        if self.id.is_none() || told.ranges.is_empty() || self.host.precedences.hear(&told).is_err()
        {
            return;
        }
        self.ends_with_drop = true;
        if let Some(gateway) = self.host.gateway() {
            gateway.tell_leaders(told).await;
        }
    }

    /// Leaves it in force for the attempt that the client sends next.
    pub(crate) fn keep(mut self) {
        self.ends_with_drop = false;
    }

    fn request(&self, ranges: Vec<LockedRange>) -> LockKeysRequest {
        // With `only_held`, an earlier program does nothing.
        LockKeysRequest {
            id: self.id,
            ranges,
            is_precedence: true,
            only_held: true,
            ..Default::default()
        }
    }
}

impl Drop for Precedence<'_> {
    fn drop(&mut self) {
        if self.ends_with_drop
            && let end = self.request(Vec::new())
            && self.host.precedences.hear(&end).is_ok()
            && let Some(gateway) = self.host.gateway()
        {
            tokio::spawn(async move { gateway.tell_leaders(end).await });
        }
    }
}

/// Returns true if a batch may get precedence: its caller could lock its ranges, too.
pub(crate) fn may_precede(users: &Users, caller: &Caller, batch: &v1::ExecuteRequest) -> bool {
    let locking = || LockKeysRequest { ranges: ranges_of(&batch.operations), ..Default::default() };
    !batch.forgoes_precedence && (!users.are_there() || users.may(caller, &locking()))
}

/// Returns the first ranges that operations scan or delete.
fn ranges_of(operations: &[v1::Operation]) -> Vec<LockedRange> {
    let mut keyspace = "";
    let ranges = operations.iter().filter_map(|operation| {
        if !operation.keyspace.is_empty() {
            keyspace = &operation.keyspace;
        }
        let range = match operation.action.as_ref()? {
            Action::Scan(scan) => scan.range.clone(),
            Action::DeleteRange(range) => Some(range.clone()),
            _ => return None,
        };
        Some(LockedRange { keyspace: keyspace.into(), range })
    });
    ranges.take(LOCKED_RANGES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_writers_of_its_ranges_wait_and_not_for_long() {
        let step = |keyspace: &str, action| {
            vec![v1::Operation { keyspace: keyspace.into(), action: Some(action) }]
        };
        let all = Precedences::default();
        let wait = |keyspace, action| {
            all.wait_of(&v1::ExecuteRequest {
                operations: step(keyspace, action),
                ..Default::default()
            })
        };
        let id = Some(v1::TxnId { start: 1, home: 1, nonce: 1 });
        let tell = |ranges: &[_]| {
            all.hear(&LockKeysRequest { id, ranges: ranges.to_vec(), ..Default::default() })
                .unwrap()
        };
        let range = v1::KeyRange { start: "b".into(), end: Some("m".into()) };
        let ranges = ranges_of(&step("k", Action::DeleteRange(range)));
        let delete = |key: &'static str| Action::Delete(key.into());

        tell(&ranges);
        assert!(wait("k", delete("m")).or(wait("other", delete("c"))).is_none());
        assert!(wait("k", Action::Get("c".into())).is_none());
        let mut waiting = Box::pin(wait("k", delete("c")).unwrap());
        tell(&ranges);
        assert_eq!(waiting.as_mut().now_or_never(), None, "the next attempt has it, too");
        tell(&[]);
        assert_eq!(waiting.now_or_never(), Some(()));

        // Its client vanishes.
        tell(&ranges);
        let began = Instant::now();
        wait("k", delete("c")).unwrap().await;
        assert!((Retry::PRECEDENCE_TIME..2 * Retry::PRECEDENCE_TIME).contains(&began.elapsed()));
        assert!(wait("k", delete("c")).is_none());
    }
}
