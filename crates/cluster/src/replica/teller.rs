//! The time of the cluster, told on any thread.
//!
//! ```text
//!   question ─► the thread that has read it ─► Teller: lease? below the ceiling? ─► answer
//!                                                 │ no
//!                                                 └──► the replica, in a step
//! ```
//!
//! Each commit in a cluster of several groups asks for the time, and all ask the same leader. So an
//! answer is worth a way without the replica's thread.
//!
//! Each answer also advances the time by [`RESERVED`] timestamps. A commit that gets one of those
//! can be acknowledged without a second question, because the time has reached it already.
//!
//! # Invariants
//! * What was told is at or below the applied ceiling, where the next leader starts.
//! * Once it has ended, it tells nothing more: the same leader may go on with another one, and has
//!   to know what was told.

use std::sync::Arc;

use base::Timestamp;
use storage::sync::{Mutex, lock};
use transaction::Shard;

use super::leader_log::LeaderLog;

/// Timestamps reserved with each answer: more than a shard uses between two answers. 100,000
/// answers a second use a twentieth of the timestamps that a second has.
const RESERVED: u64 = 128;

/// An answer to a question for the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ToldTime {
    /// Everything that was acknowledged before the question is at or below this.
    pub ts: Timestamp,
    /// No later answer is below this.
    pub reached: Timestamp,
}

/// Tells the time as long as the leader of the first group has a lease.
pub struct Teller {
    log: Arc<LeaderLog>,
    shard: Arc<Shard>,
    told: Mutex<Told>,
}

#[derive(Debug)]
struct Told {
    /// The highest timestamp that was told, or issued before this leader began.
    known: Timestamp,
    /// The applied ceiling.
    ceiling: Timestamp,
    is_over: bool,
}

impl Teller {
    pub(super) fn new(
        log: Arc<LeaderLog>,
        shard: Arc<Shard>,
        known: Timestamp,
        ceiling: Timestamp,
    ) -> Arc<Teller> {
        let told = Mutex::new(Told { known, ceiling, is_over: false });
        Arc::new(Teller { log, shard, told })
    }

    /// Returns the time, which has reached at least `at_least` and the wall clock. `None` if only
    /// the replica can answer.
    pub fn tell(&self, at_least: Timestamp, wall_ms: u64) -> Option<ToldTime> {
        let mut told = lock(&self.told);
        // Whatever was acknowledged before the question came, this leader knows if it still leads.
        if told.is_over || !self.log.lease.holds() {
            return None;
        }
        let clock = Timestamp::from_parts(wall_ms.min(told.ceiling.wall_ms()), 0);
        self.reach(&mut told, at_least.max(clock), wall_ms)
    }

    /// The same for a replica that knows that it leads.
    pub(super) fn tell_sure(&self, at_least: Timestamp, wall_ms: u64) -> Option<ToldTime> {
        self.reach(&mut lock(&self.told), at_least, wall_ms)
    }

    fn reach(&self, told: &mut Told, at_least: Timestamp, wall_ms: u64) -> Option<ToldTime> {
        let ts = told.known.max(self.shard.visible()).max(at_least);
        if ts > told.ceiling {
            return None;
        }
        // Without a clock, as in scripts, timestamps only count.
        let reserved = if wall_ms > 0 { RESERVED } else { 0 };
        let reached = Timestamp::from_raw(ts.raw().saturating_add(reserved)).min(told.ceiling);
        told.known = if cfg!(mutant = "forgets_reserved_time") { ts } else { reached };
        // Commits of the first group are above it from now on.
        self.shard.pass(told.known);
        Some(ToldTime { ts, reached })
    }

    pub(super) fn known(&self) -> Timestamp {
        lock(&self.told).known
    }

    pub(super) fn set_ceiling(&self, ceiling: Timestamp) {
        lock(&self.told).ceiling = ceiling;
    }

    pub(super) fn end(&self) {
        lock(&self.told).is_over = true;
    }
}
