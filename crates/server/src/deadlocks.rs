//! Deadlocks that were resolved: each is logged, and the last ones are kept for operators.
//!
//! The log names the transactions and the keyspaces, and no keys. Those are in the answer of
//! `Cluster.Transactions`, for which a user needs the right to administer.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use protocol::v1::{ResolvedDeadlock, RunningTransaction, TransactionsResponse, TxnId};

use crate::system::now_ms;

/// Number of deadlocks that are kept.
const KEPT_MAX: usize = 16;

/// The last deadlocks that this server has resolved, the oldest first.
#[derive(Default)]
pub(crate) struct Deadlocks(Mutex<VecDeque<ResolvedDeadlock>>);

impl Deadlocks {
    /// Logs and keeps a cycle in which each transaction waits for a lock of the next one. The first
    /// was ended.
    pub(crate) fn add(&self, cycle: Vec<RunningTransaction>) {
        tracing::info!(
            event = "deadlock",
            cycle = shown(&cycle),
            "transactions waited for each other, and the first was ended",
        );
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(ResolvedDeadlock { at_ms: now_ms(), cycle });
    }

    pub(crate) fn last(&self) -> Vec<ResolvedDeadlock> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }
}

/// Leaves the last deadlocks of several servers in an answer, the newest first.
pub(crate) fn keep_last(answer: &mut TransactionsResponse) {
    answer.deadlocks.sort_by_key(|deadlock| Reverse(deadlock.at_ms));
    answer.deadlocks.truncate(KEPT_MAX);
}

/// Returns a cycle for the log.
fn shown(cycle: &[RunningTransaction]) -> String {
    let name = |label: &str, id: Option<&TxnId>| {
        let label = if label.is_empty() { "(no label)" } else { label };
        id.map_or_else(|| label.to_string(), |id| format!("{label} {:016x}", id.nonce))
    };
    let waits = cycle.iter().filter_map(|it| {
        let wait = it.waits.as_ref()?;
        let (waiter, holder) =
            (name(&it.label, it.id.as_ref()), name(&wait.label, wait.holder.as_ref()));
        let keyspace = wait.key.as_ref().map_or("", |key| &key.keyspace);
        Some(format!("{waiter} waits in {keyspace} for {holder}"))
    });
    waits.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::v1::{Anchor, LockWait};

    use super::*;

    #[test]
    fn the_log_has_the_whole_cycle_and_no_keys() {
        let id = |nonce| Some(TxnId { nonce, ..TxnId::default() });
        let waiting = |(label, nonce): (&str, u64), (holder, held_by): (&str, u64)| {
            let key = Bytes::from_static(b"secret");
            let key = Some(Anchor { keyspace: "accounts".into(), key });
            let waits = Some(LockWait { key, holder: id(held_by), label: holder.into() });
            let (id, label) = (id(nonce), label.into());
            RunningTransaction { id, label, waits, ..Default::default() }
        };
        let (payroll, other) = (("payroll", 0x1f), ("", 2));
        assert_eq!(
            shown(&[waiting(payroll, other), waiting(other, payroll)]),
            "payroll 000000000000001f waits in accounts for (no label) 0000000000000002, \
             (no label) 0000000000000002 waits in accounts for payroll 000000000000001f"
        );
    }

    #[test]
    fn the_last_deadlocks_are_kept() {
        let deadlocks = Deadlocks::default();
        for parties in 0..KEPT_MAX + 3 {
            deadlocks.add(vec![RunningTransaction::default(); parties]);
        }
        let kept = deadlocks.last();
        assert_eq!((kept.len(), kept[0].cycle.len()), (KEPT_MAX, 3));
    }
}
