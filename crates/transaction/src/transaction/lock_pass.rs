//! A commit waits for the locks that others hold on its written keys, in passes over them.
//!
//! If the commit is polled, a pass that has waited is followed by another, because locks may have
//! been taken behind it. But there are only a few: steady lockers would hold a large commit up for
//! good, and correctness does not depend on locks.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::Transaction;
use crate::Result;

/// Number of passes with a wait after which further locks are ignored.
const PASSES_MAX: u8 = 8;

/// How far the passes are.
#[derive(Default)]
pub(super) struct LockPass {
    /// The key that this pass has last waited for.
    from: Option<Bytes>,
    /// Number of earlier passes.
    passes: u8,
}

impl Transaction {
    /// Makes a single pass, which takes locks in the order of their keys.
    pub(super) fn wait_for_locks(&mut self) -> Result<()> {
        self.lock_pass = LockPass { from: None, passes: PASSES_MAX - 1 };
        while let Some(key) = self.lock_to_wait_for() {
            self.lock(&key)?;
        }
        Ok(())
    }

    /// Returns the next written key that another transaction has locked. Only one, because each key
    /// that waits for a locked range costs a search of this transaction's locks.
    pub(super) fn lock_to_wait_for(&mut self) -> Option<Bytes> {
        let (locks, writes, pass) = (self.shard.locks(), &self.writes, &self.lock_pass);
        // With parts in other shards, it may wait for nothing that could wait for it there.
        let ignores = self.is_promised() || self.options.ignores_locks;
        if ignores || pass.passes == PASSES_MAX || locks.is_empty() {
            return None;
        }
        let is_held = |key: &&Bytes| locks.held_by_other(self.id, key);
        let next = |from| writes.first(from, None).map(|(key, _)| key);
        let found = match &pass.from {
            None => writes.iter().map(|(key, _)| key).find(is_held),
            Some(from) => {
                let first = next(Included(&from[..]));
                std::iter::successors(first, |&key| next(Excluded(&key[..]))).find(is_held)
            }
        };
        let found = found.cloned();
        let has_waited = std::mem::replace(&mut self.lock_pass.from, found.clone()).is_some();
        if found.is_none() && has_waited {
            self.lock_pass.passes += 1;
            return self.lock_to_wait_for();
        }
        found
    }
}
