//! Reading the past by age, and how much of it is kept: every state that was the newest at some
//! time within the retention.
//!
//! This is more than the commits within the retention. After an hour without writes, the newest
//! commit is an hour old, and a reader may begin to read it right now. The next commit must not
//! make garbage of it at once, or a reader that holds no pin (one behind a network) would get
//! `TooOld` for what it has just begun to read.
//!
//! ```text
//!   commits   a                                     b
//!             ├──────────── a is the newest ────────┤──►
//!                                     ▲             ▲ now
//!                                     └─ retention ─┘     a was the newest here: it is kept
//! ```

use std::collections::VecDeque;
use std::sync::PoisonError;
use std::time::Duration;

use base::Timestamp;
use transaction::Result;

use crate::catalogue::catalogue;
use crate::db::Inner;
use crate::{Db, Keyspace, Snapshot};

/// Number of moments of the retention that are distinguished, at 16 bytes each.
const MOMENTS: u32 = 1024;

/// Maximum age of the last observation: twice the time between two observations by the background.
const LOOKED_WITHIN_MAX: Duration = Duration::from_secs(2);

/// Time in which clients tell a new leader what they still read, in milliseconds.
const TOLD_WITHIN_MS: u64 = 60_000;

/// Recent commits, and until when each was the newest.
#[derive(Default)]
pub(crate) struct Past {
    /// Oldest first: the commit, and the elapsed time when it was last seen to be the newest, in
    /// milliseconds.
    seen: VecDeque<(Timestamp, u64)>,
    /// For the leader of a group: the elapsed time when it began to lead.
    began_ms: Option<u64>,
    /// For that: a commit that its node has had for the whole retention.
    old: Timestamp,
}

impl Past {
    /// Returns the past of a group whose leader has changed. The clocks of two machines may differ
    /// by any amount, so timestamps do not tell how old the earlier commits are. And clients
    /// have not told it yet what they still read. So everything is kept for a minute, and then
    /// all that is not [known to be old](Db::note_old), until it has led for the retention.
    pub(crate) fn of_leader(passed_ms: u64) -> Past {
        Past { began_ms: Some(passed_ms), ..Past::default() }
    }

    /// Records the newest commit; returns the oldest timestamp to keep. `from` is where the
    /// retention begins, and `passed_ms` the elapsed time since a fixed moment.
    pub(crate) fn keep_from(
        &mut self,
        newest: Timestamp,
        from: Timestamp,
        passed_ms: u64,
        retention: Duration,
    ) -> Timestamp {
        let retention_ms = retention.as_millis().min(u128::from(u64::MAX)) as u64;
        let apart_ms = retention_ms / u64::from(MOMENTS);
        let from = match self.began_ms.map(|began_ms| passed_ms.saturating_sub(began_ms)) {
            Some(led_ms) if led_ms < retention_ms.min(TOLD_WITHIN_MS) => Timestamp::ZERO,
            Some(led_ms) if led_ms < retention_ms => from.min(self.old),
            _ => from,
        };
        // Shifted by the retention, so that its start is not negative.
        let (from_ms, now_ms) = (passed_ms, passed_ms.saturating_add(retention_ms));
        match self.seen.back_mut() {
            Some((last, until)) if *last == newest => *until = now_ms.max(*until),
            Some((_, until)) if now_ms.saturating_sub(*until) < apart_ms => {}
            _ => self.seen.push_back((newest, now_ms)),
        }
        let looked_within = LOOKED_WITHIN_MAX.min(retention / 4).as_millis() as u64;
        // The timestamps of shards stand still after a clock was ahead, so `from` may pass them.
        let is_past =
            |until: u64| self.began_ms.is_none() || until.saturating_add(looked_within) <= from_ms;
        // Of the commits before the retention, only the last one can have been the newest within
        // it.
        while self.seen.get(1).is_some_and(|(next, _)| *next <= from) && is_past(self.seen[0].1) {
            self.seen.pop_front();
        }
        match self.seen.front() {
            Some((then, until))
                if *then <= from && until.saturating_add(looked_within) >= from_ms =>
            {
                *then
            }
            _ => from,
        }
    }
}

impl Inner {
    /// Learns from the log until when commits were the newest in the last process. A transaction
    /// whose outcome was lost with it has one of them in its id.
    pub(crate) fn recall_pauses(&self) {
        let clock = &self.environment.clock;
        let (wall_ms, passed_ms) = (clock.wall_ms(), clock.passed_ms());
        let retention_ms = u64::try_from(self.options.retention.as_millis()).unwrap_or(u64::MAX);
        let seen = self.shard.engine().replayed_pauses().iter().filter_map(|pause| {
            let left_ms = retention_ms.checked_sub(wall_ms.saturating_sub(pause.end.wall_ms()))?;
            Some((pause.start, passed_ms.saturating_add(left_ms)))
        });
        self.past.lock().unwrap_or_else(PoisonError::into_inner).seen.extend(seen);
    }
}

impl Db {
    /// Tells the leader of a group of a commit that its node has had for the whole retention.
    #[doc(hidden)]
    pub fn note_old(&self, commit: Timestamp) {
        self.inner().past.lock().unwrap_or_else(PoisonError::into_inner).old = commit;
    }

    /// Returns a read-only view of the database as it was some time ago, for example five minutes.
    /// If nothing had been written by then, it is empty; see [`Db::created`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// # let directory = std::env::temp_dir().join(format!("holm-ago-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// let users = db.keyspace("users")?;
    /// db.put(&users, "ada", "1")?;
    /// let before = db.ago(Duration::from_secs(300))?;
    /// assert_eq!(before.get(&users, "ada")?, None);
    /// assert!(db.created(&users)? > Some(before.timestamp()));
    /// # drop((before, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// `TooOld` if the age exceeds the retention; `ClockSetBack` if the system's clock was set back
    /// since then, so that the age of earlier commits is unknown.
    pub fn ago(&self, age: Duration) -> Result<Snapshot> {
        let newest = self.now();
        // The clock does not tell the commits of this millisecond apart.
        if age.as_millis() == 0 {
            return self.at(newest);
        }
        let (found, _) = self.inner().clock.find(newest, age);
        // Nothing has changed since the newest commit, however old it is.
        self.at(found.known(age)?.min(newest))
    }

    /// Returns when a keyspace was created: reads at earlier timestamps find it empty. `None` if it
    /// does not exist.
    ///
    /// # Errors
    /// As [`Db::get`].
    pub fn created(&self, keyspace: &Keyspace) -> Result<Option<Timestamp>> {
        let entry = self.snapshot().get_versioned(&catalogue(), keyspace.name())?;
        Ok(entry.map(|(created, _)| created))
    }

    /// Returns how far the newest commit timestamp is ahead of the system's clock: usually zero,
    /// and more after the clock was ahead and was set back. Timestamps then rise more slowly until
    /// the clock has caught up.
    pub fn clock_ahead(&self) -> Duration {
        self.inner().clock.ahead(self.now())
    }

    /// Returns how far the system's clock was set forward since the database was opened. Holds and
    /// lifetimes do not follow it until the next opening.
    #[doc(hidden)]
    pub fn clock_set_forward(&self) -> Duration {
        self.inner().clock.set_forward()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::{ManualClock, SimDisk};

    use super::*;
    use crate::{Environment, Options};

    const RETENTION: Duration = Duration::from_secs(600);

    fn ts(wall_s: u64) -> Timestamp {
        Timestamp::from_parts(wall_s * 1000, 1)
    }

    fn keep_from(past: &mut Past, newest_s: u64, wall_s: u64) -> Timestamp {
        let from = Timestamp::from_parts(wall_s * 1000 - 600_000, 0);
        past.keep_from(ts(newest_s), from, wall_s * 1000, RETENTION)
    }

    #[test]
    fn what_was_the_newest_within_the_retention_is_kept() {
        let mut past = Past::default();
        let mut keep_from = |newest, wall_s: u64| keep_from(&mut past, newest, wall_s);
        for wall_s in 1000..5000 {
            keep_from(1000, wall_s);
        }
        // The first commit for an hour, and those after it.
        for wall_s in 5000..5599 {
            assert_eq!(keep_from(wall_s, wall_s), ts(1000), "at {wall_s}");
        }
        for wall_s in 5603..7000 {
            let from = keep_from(wall_s, wall_s).wall_ms() / 1000;
            assert!((wall_s - 603..=wall_s - 600).contains(&from), "at {wall_s}: {from}");
        }
    }

    /// With a retention of days, a new leader each day kept all versions for ever.
    #[test]
    fn a_new_leader_soon_gives_up_what_its_node_knows_to_be_old() {
        let mut past = Past { old: ts(1200), ..Past::of_leader(2_000_000) };
        let kept = [2000, 2059, 2060, 2599].map(|now| keep_from(&mut past, now, now));
        assert_eq!(kept, [Timestamp::ZERO, Timestamp::ZERO, ts(1200), ts(1200)]);
    }

    #[test]
    fn a_leader_keeps_the_retention_while_timestamps_only_count() {
        let mut past = Past::of_leader(0);
        for second in 1..2000 {
            let newest = Timestamp::from_parts(5_000_000, second);
            let from = past.keep_from(newest, ts(6000), second * 1000, RETENTION);
            assert!(from.raw() + 600 <= newest.raw() || second <= 602, "at {second}: {from}");
            assert!(from.raw() + 605 >= newest.raw() || second <= 602, "at {second}: {from}");
        }
    }

    #[test]
    fn where_nobody_looked_the_time_decides() {
        let mut past = Past::default();
        keep_from(&mut past, 1000, 1000);
        let from = keep_from(&mut past, 5000, 5000);
        assert_eq!(from, Timestamp::from_parts(4_400_000, 0));
    }

    /// The last leader's clock was ten years behind, so its last commits looked that old to the
    /// next one, and what clients were reading was removed.
    #[test]
    fn a_new_leader_keeps_what_the_last_one_wrote_whatever_its_clock_showed() {
        const TODAY_MS: u64 = 1_800_000_000_000;
        const TEN_YEARS_MS: u64 = 315_360_000_000;
        let environment = |clock: &Arc<ManualClock>| Environment {
            disk: Arc::new(SimDisk::new()),
            clock: clock.clone(),
            seed: 1,
            has_background: false,
        };
        let clock = Arc::new(ManualClock::new(TODAY_MS));
        let last = Options::new().open_in(environment(&clock), "db").unwrap();
        let rows = last.keyspace("rows").unwrap();
        clock.set(TODAY_MS - TEN_YEARS_MS);
        last.put(&rows, "a", "1").unwrap();
        last.inner().flush_work();
        let read = last.put(&rows, "a", "2").unwrap();

        let clock = Arc::new(ManualClock::new(TODAY_MS + 1000));
        let shard = last.inner().shard.clone();
        let next = Db::of_leader(shard, Options::new(), environment(&clock)).unwrap();
        next.put(&rows, "a", "3").unwrap();
        assert_eq!(next.inner().keep_from(), Timestamp::ZERO, "readers may be older than that");
        clock.advance(RETENTION.as_millis() as u64 - 1);
        next.put(&rows, "a", "4").unwrap();
        assert!(next.inner().keep_from() <= read);
        clock.advance(10_000);
        assert!(next.inner().keep_from() > read);
    }

    #[test]
    fn the_retention_may_be_without_end() {
        let mut past = Past::default();
        for n in 1..5 {
            let from = past.keep_from(ts(n), Timestamp::ZERO, n, Duration::MAX);
            assert_eq!((from, past.seen.len()), (Timestamp::ZERO, 1));
        }
    }

    #[test]
    fn it_takes_little_memory() {
        let mut past = Past::default();
        for n in 0..10_000_000u64 {
            let from = Timestamp::from_parts(n.saturating_sub(600_000), 0);
            past.keep_from(Timestamp::from_parts(n, 0), from, n, RETENTION);
        }
        assert!(past.seen.len() <= MOMENTS as usize + 8, "{}", past.seen.len());
    }
}
