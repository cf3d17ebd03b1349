//! A commit waits for the locks that others hold on its written keys, in one pass over them.
//!
//! Locks that are taken behind the pass are ignored, because correctness does not depend on locks.
//! If it began again after each wait, steady lockers could hold a large commit up for good.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::Transaction;
use crate::Result;

/// How far the pass is.
pub(super) enum LockPass {
    Start,
    From(Bytes),
    Done,
}

impl Transaction {
    /// Makes a whole pass.
    pub(super) fn wait_for_locks(&mut self) -> Result<()> {
        self.lock_pass = LockPass::Start;
        while let Some(key) = self.lock_to_wait_for() {
            self.lock(&key)?;
            self.lock_pass = LockPass::From(key);
        }
        Ok(())
    }

    /// Returns the next key of the pass that another transaction has locked. Only one, because each
    /// key that waits for a locked range costs a search of this transaction's locks.
    pub(super) fn lock_to_wait_for(&self) -> Option<Bytes> {
        let (locks, writes) = (self.shard.locks(), &self.writes);
        // With parts in other shards, it may wait for nothing that could wait for it there.
        if locks.is_empty() || self.is_promised() || self.options.ignores_locks {
            return None;
        }
        let is_held = |key: &&Bytes| locks.held_by_other(self.id, key);
        let next = |from| writes.first(from, None).map(|(key, _)| key);
        match &self.lock_pass {
            LockPass::Start => writes.iter().map(|(key, _)| key).find(is_held).cloned(),
            LockPass::From(from) => {
                let first = next(Included(&from[..]));
                std::iter::successors(first, |&key| next(Excluded(&key[..]))).find(is_held).cloned()
            }
            LockPass::Done => None,
        }
    }
}
