//! What follows the load: the division of the caches, and what an idle database gives back.

use super::Engine;
use super::balance::{Balance, Counted};
use super::calm::Calm;
use crate::Result;
use crate::sync::{Ordering, lock};

impl Engine {
    /// Adapts the caches to the load, once a second: as [`Engine::follow_reads`], and lends them
    /// the memory of unused memtables while there are no writes. Returns true if much memory was
    /// freed in small pieces, or the database has come to rest, so that the allocator should return
    /// what is free.
    pub fn balance_caches(&self) -> bool {
        self.follow_reads();
        let (written, logged) = (self.writes(), self.wal.next());
        let mut calm = lock(&self.calm);
        calm.look(written, logged);
        let is_idle = calm.is_quiet() && !self.wants_flush();
        self.tables.account_writes(!is_idle);
        self.tables.has_returned_memory() || calm.has_come_to_rest()
    }

    /// Returns a number that rises with each write of rows. Not the end of the log: a cluster
    /// writes its time there while no row changes.
    pub(super) fn writes(&self) -> u64 {
        let counts = [&self.counters.user_bytes, &self.counters.applied];
        counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Divides the memory of the caches between hot rows and blocks, by the hits and misses since
    /// the last call. May be called as often as wanted.
    pub fn follow_reads(&self) {
        self.tables.account_pinned();
        if self.memory.has_row_cache {
            let mut balance = lock(&self.balance);
            let blocks = self.tables.blocks.stats();
            let counted = Counted::new(&self.rows.stats(), self.scans(), &blocks);
            balance.measure(counted, self.memory.cache_bytes as u64 / self.tables.block_bytes());
            self.size_rows(&mut balance);
        }
    }

    /// Returns the number of batches that scans have read.
    pub fn scans(&self) -> u64 {
        self.counters.scans.load(Ordering::Relaxed)
    }

    /// Returns true if nothing was written for long, and not because the disk is full.
    pub(super) fn is_at_rest(&self) -> bool {
        lock(&self.calm).is_at_rest() && !self.is_short_of_space()
    }

    /// Gives back the space of the log that only fast writers need, and cuts the reserve if the
    /// database is idle. Returns true if the log had any; compactions may have more to do then.
    pub fn rest(&self) -> bool {
        if self.is_read_only || !self.is_at_rest() {
            return self.remove_spares_if(Calm::is_slow);
        }
        self.sized_reserve().shrink_to(self.tables.live_bytes(), self.apart_bytes());
        self.remove_spares(0)
    }

    /// Gives back the spare segments of the log after a flush for [`Engine::keeps_deleted_space`],
    /// unless writes go on.
    pub fn give_log_back(&self) {
        self.remove_spares_if(Calm::is_quiet);
    }

    /// On a full disk they stay: there may be no space for new ones.
    fn remove_spares_if(&self, is_calm: fn(&Calm) -> bool) -> bool {
        let is_calm = is_calm(&lock(&self.calm));
        is_calm && !self.is_read_only && !self.is_short_of_space() && self.remove_spares(0)
    }

    /// Has the log of an idle database go on in a short segment. Returns true if it has left a long
    /// one, which a flush of everything releases now.
    ///
    /// # Errors
    /// The system's errors; the log goes on as before then.
    pub fn shorten_log(&self) -> Result<bool> {
        if self.is_read_only || !self.is_at_rest() {
            return Ok(false);
        }
        let _files = lock(&self.files);
        self.wal.shorten()
    }

    pub(super) fn size_rows(&self, balance: &mut Balance) {
        if let Some(bytes) = balance.row_bytes(self.tables.cache_bytes()) {
            self.rows.set_capacity(bytes);
            self.tables.account_rows(self.rows.bytes());
        }
    }
}
