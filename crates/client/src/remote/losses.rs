//! The last conflicts and deadlocks that servers have told of, for [`crate::Database::explain`].

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol::error::kind_of;
use protocol::v1::{self, error::Kind};
use tonic::{Code, Status};
use types::Error;

use crate::explain::Waiter;

/// Number of errors that are remembered: more than tasks fail between an error and its explanation.
const KEPT_MAX: usize = 1024;

/// The errors, the oldest first.
#[derive(Default)]
pub(crate) struct Losses(Mutex<VecDeque<Kind>>);

impl Losses {
    fn kept(&self) -> MutexGuard<'_, VecDeque<Kind>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers a status, if it says more than its error will.
    pub(crate) fn note(&self, status: &Status) {
        let kind = match (status.code() == Code::Aborted).then(|| kind_of(status)).flatten() {
            Some(Kind::AttemptsExhausted(exhausted)) => exhausted.last.and_then(|last| last.kind),
            other => other,
        };
        let Some(kind @ (Kind::Conflict(v1::Conflict { shard: 1.., .. }) | Kind::Deadlock(_))) =
            kind
        else {
            return;
        };
        let mut kept = self.kept();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(kind);
    }

    /// Returns the shard and the cycle of an error.
    pub(crate) fn find(&self, error: &Error) -> (Option<u64>, Vec<Waiter>) {
        let found = self.kept().iter().rev().find_map(|kind| match (kind, error) {
            (Kind::Conflict(told), Error::Conflict(it))
                if (told.winner_ts, told.read_ts) == (it.winner_ts.raw(), it.read_ts.raw())
                    && names(told.key.as_ref(), it.keyspace.id, &it.key) =>
            {
                Some((Some(told.shard), Vec::new()))
            }
            (Kind::Deadlock(told), Error::Deadlock { keyspace, key, parties })
                if told.parties as usize == *parties
                    && names(told.key.as_ref(), keyspace.id, key) =>
            {
                Some((None, told.cycle.iter().map(waiter).collect()))
            }
            _ => None,
        });
        found.unwrap_or_default()
    }
}

/// Returns true if a status may mean a key. One that was cut short is taken for any.
fn names(told: Option<&v1::KeyName>, keyspace: base::KeyspaceId, key: &[u8]) -> bool {
    told.is_some_and(|it| {
        it.keyspace_id == keyspace.number() && (it.cut.is_some() || it.key == key)
    })
}

fn waiter(v1::Waiter { label, shard }: &v1::Waiter) -> Waiter {
    let label = Some(&**label).filter(|label| !label.is_empty()).map(Into::into);
    Waiter { label, shard: Some(*shard).filter(|shard| *shard > 0) }
}
