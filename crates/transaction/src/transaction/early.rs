//! Finding out before the commit that a transaction has lost.

use super::Transaction;
use crate::{Result, Touched};

/// Number of keys that [`Transaction::check_often`] looks at for each call, on average.
const CHECKED_EACH_TIME: usize = 16;

impl Transaction {
    /// Checks that nothing has changed that this transaction has read or written. Otherwise it can
    /// commit no writes.
    ///
    /// # Errors
    /// The `Conflict` that the commit would return; `Finished`.
    pub fn check(&self) -> Result<()> {
        self.check_open()?;
        let (reads, newest) = (self.reads.borrow(), self.shard.pin_newest());
        let (read_ts, visible) = (self.read_ts(), newest.ts());
        let blind = reads.is_empty() && !self.read_untracked.get();
        if blind || self.options.read_only || visible <= read_ts {
            return Ok(());
        }
        let wrote = self.writes.iter().map(|(key, _)| (key, Touched::Wrote));
        let read = reads.points().map(|key| (key, Touched::Read));
        for (key, touched) in wrote.chain(read) {
            let Some(mut ts) = self.pin.newest_after(key, read_ts)? else { continue };
            if ts > visible {
                // The last commit may fail. One before it may have changed the key as well.
                match newest.get(key)? {
                    Some((written, _)) if written > read_ts => ts = written,
                    _ => continue,
                }
            }
            return Err(self.shard.sequencer().conflict(read_ts, key, touched, ts));
        }
        // The other buckets of a hashed keyspace are for other shards to check.
        let keys = self.shard.log().keys();
        let own = keys.and_then(|keys| reads.within(keys));
        let ranges = own.as_ref().unwrap_or(&reads).ranges();
        for range in ranges.iter().filter(|it| keys.is_none_or(|keys| keys.overlaps(it))) {
            if let Some((key, ts)) = self.pin.newest_in_range(range, read_ts)?
                && ts <= visible
            {
                let touched = Touched::Scanned(range.clone());
                return Err(self.shard.sequencer().conflict(read_ts, &key, touched, ts));
            }
        }
        Ok(())
    }

    /// As [`Transaction::check`], for every call of a transaction that writes: costs little,
    /// however much it has read, because it does not look each time then.
    ///
    /// # Errors
    /// As [`Transaction::check`].
    pub fn check_often(&self) -> Result<()> {
        if self.writes.is_empty() {
            return Ok(());
        }
        let (calls, due) = self.unchecked.get();
        if calls + 1 < due {
            self.unchecked.set((calls + 1, due));
            return Ok(());
        }
        let reads = self.reads.borrow();
        // A range may have any number of keys: it is looked at again after twice as many calls.
        let due = if reads.has_ranges() { 2 * due.max(1) } else { 0 };
        let size = reads.points().len() + self.writes.len();
        drop(reads);
        self.unchecked.set((0, due.max(size / CHECKED_EACH_TIME)));
        self.check()
    }
}
