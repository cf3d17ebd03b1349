//! The database's clock: maps times to timestamps, also after the system's clock was set.
//!
//! The upper part of a commit timestamp is the system's time in milliseconds, as long as that
//! rises. A commit under a clock that is ahead leaves timestamps in the future, and no later commit
//! can have an earlier one. So from there on timestamps rise at a sixteenth of the usual speed
//! until the system's clock has caught up, and still show when a commit took place:
//!
//! ```text
//!   timestamps                     ┌─ ahead: one commit, then the clock is set back
//!       ▲                          ▼
//!       │                          •▁▁▁▁▁▂▂▂▂▂▃▃▃▃▃▄▄▄▄▄ ╱
//!       │                                              ╱  caught up
//!       │           ╱                               ╱
//!       │        ╱  •  a step: { from, after, before }
//!       └─────────────────────────────────────────────────► the system's clock, now right
//! ```
//!
//! Each change of the clock is a *step*. To find the timestamp of an age, the clock is followed
//! back over the steps. While the database is open, the elapsed time shows what the clock would
//! have shown, so the answer is exact. How long a database was closed is unknown: if its newest
//! timestamp is in the future when it is opened, the age of earlier commits is uncertain, and
//! [`Timeline::find`] returns by how much.
//!
//! # Format
//! Steps are rows of the catalogue. They have the form of holds that expired when the clock was
//! set, so that programs without support for steps can still open the directory:
//!
//! ```text
//!   key    "/hold/" "/clock/" number "/" before   16 hexadecimal digits each; before: 0 if unknown
//!   value  from: u64 | after: u64                 big-endian; a timestamp, and milliseconds
//! ```
//!
//! # Not here
//! A clock that was set forward while the database was closed: this looks like elapsed time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::key::HOLD_PREFIX;
use base::{KeyRange, Timestamp, text};
use bytes::Bytes;
use env::Clock;
use transaction::{Direction, Durability, Error, Result, Shard, TransactionOptions};

use crate::catalogue::catalogue;

/// How many times slower timestamps rise while they are ahead of the clock. This still allows 16
/// million commits a millisecond, and takes a sixteenth longer to catch up than standing still.
const SLOWER: u64 = 16;

/// Smallest change of the clock that counts as a step, in milliseconds. Smaller ones come from a
/// thread suspended between reading two clocks, and from the usual corrections by a time server.
pub(crate) const STEP_MS_MIN: u64 = 100;

/// How far timestamps may advance for the time that the database was closed, in milliseconds.
/// Without a bound, correcting a clock that was far behind would move them far ahead.
const CLOSED_MS_MAX: u64 = 60_000;

/// How far a new leader of a cluster may begin ahead of the one before it though no clock was set,
/// in milliseconds. It begins after all timestamps that the old leader may have issued.
const LEADER_AHEAD_MS_MAX: u64 = 4000;

/// The step of an election can be left out if its timestamps were at most this far ahead of the
/// clock, in milliseconds. A read by age just after that election is then as much too early.
const LEFT_OUT_MS_MAX: u64 = 4 * LEADER_AHEAD_MS_MAX;

/// Maximum number of steps that are remembered. Those of elections are left out first. If there
/// is none, the oldest step is dropped, and ages before the next one are unknown.
const STEPS_MAX: usize = 64;

/// Largest accepted uncertainty of an age, in milliseconds, and as a share of the age (a divisor).
/// The smaller of both applies.
const WRONG_MS_MAX: u64 = 1000;
const WRONG_SHARE: u64 = 10;

/// Prefix of the numbers of steps in the catalogue, after the prefix of holds.
pub(crate) const STEP_PREFIX: &[u8] = b"/clock/";

/// One change of the system's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Step {
    /// Timestamps continue from here, in milliseconds. All earlier commits have smaller ones.
    from_ms: u64,
    /// What the clock showed after the change.
    after_ms: u64,
    /// What the clock would have shown without the change, if known.
    before_ms: Option<u64>,
}

impl Step {
    /// Before the first step, timestamps are the clock's time.
    const NONE: Step = Step { from_ms: 0, after_ms: 0, before_ms: Some(0) };

    /// Returns the upper part of timestamps at a time of the clock.
    fn stamp_ms(self, clock_ms: u64) -> u64 {
        let since = clock_ms.saturating_sub(self.after_ms);
        clock_ms.max(self.from_ms.saturating_add(since / SLOWER))
    }

    /// Returns the clock's time when timestamps had reached `stamp_ms`.
    fn clock_ms(self, stamp_ms: u64) -> u64 {
        let since = stamp_ms.saturating_sub(self.from_ms).saturating_mul(SLOWER);
        stamp_ms.min(self.after_ms.saturating_add(since))
    }

    /// Returns true if only timestamps have jumped, and the clock was not set.
    fn keeps_clock(self) -> bool {
        self.before_ms == Some(self.after_ms)
    }

    /// Returns true if the clock was not set, and timestamps were only a little ahead of it.
    fn can_be_left_out(self, before: Step) -> bool {
        let stamp_ms = self.from_ms.max(before.stamp_ms(self.after_ms));
        self.keeps_clock() && stamp_ms <= self.after_ms.saturating_add(LEFT_OUT_MS_MAX)
    }

    /// Returns the end of the step's key, and its value.
    fn encode(self, number: u64) -> (String, [u8; 16]) {
        let from = Timestamp::from_parts(self.from_ms, 0).raw();
        let value = (u128::from(from) << 64) | u128::from(self.after_ms);
        (format!("{number:016x}/{:016x}", self.before_ms.unwrap_or(0)), value.to_be_bytes())
    }

    /// Reads a step and its number from the end of a key and a value; `None` if they are invalid.
    fn decode(name: &[u8], value: &[u8]) -> Option<(u64, Step)> {
        let numbers = std::str::from_utf8(name).ok()?;
        let (number, before) = numbers.split_once('/')?;
        let [number, before] = [number, before].map(|hex| u64::from_str_radix(hex, 16));
        let value = u128::from_be_bytes(value.try_into().ok()?);
        let from_ms = Timestamp::from_raw((value >> 64) as u64).wall_ms();
        let before_ms = Some(before.ok()?).filter(|before| *before > 0);
        Some((number.ok()?, Step { from_ms, after_ms: value as u64, before_ms }))
    }
}

/// The timestamp found for an age, and its uncertainty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    /// Commits of that age or older have timestamps before this one, or before a later one.
    pub(crate) timestamp: Timestamp,
    /// How much later that one may be, in milliseconds of the clock.
    doubt_ms: u64,
    /// How long ago the clock change was that causes the uncertainty, in milliseconds.
    since_ms: u64,
}

/// The steps of a clock, the oldest first.
#[derive(Debug, Default)]
struct Timeline {
    steps: Vec<Step>,
    /// Number of older steps that were dropped.
    forgotten: u64,
    /// Number of steps of new leaders that were left out since the opening. Later steps take their
    /// numbers.
    left_out: u64,
}

impl Timeline {
    fn last(&self) -> Step {
        self.steps.last().copied().unwrap_or(Step::NONE)
    }

    fn push(&mut self, step: Step) {
        if self.steps.len() == STEPS_MAX {
            // Never the oldest: it marks where ages become unknown, if steps were forgotten.
            match self.steps.array_windows().position(|[before, it]| it.can_be_left_out(*before)) {
                Some(before) => {
                    self.steps.remove(before + 1);
                    self.left_out += 1;
                }
                None => {
                    self.steps.remove(0);
                    self.forgotten += 1;
                }
            }
        }
        self.steps.push(step);
    }

    /// Finds the timestamp of an age, counted back from what the clock shows.
    fn find(&self, clock_ms: u64, age_ms: u64) -> Found {
        // May lie before 1970 if the clock was behind, until the steps below correct it.
        let mut then_ms = i128::from(clock_ms) - i128::from(age_ms);
        let (mut end_ms, mut doubt_ms, mut since_ms) = (u64::MAX, 0u64, 0);
        let mut found = Step::NONE;
        for (place, step) in self.steps.iter().enumerate().rev() {
            if then_ms >= i128::from(step.after_ms) {
                found = *step;
                break;
            }
            let set_back_ms = match (step.before_ms, place.checked_sub(1)) {
                (_, None) if self.forgotten > 0 => u64::MAX,
                (Some(_), _) => 0,
                (None, before) => {
                    let before = before.map_or(Step::NONE, |place| self.steps[place]);
                    before.clock_ms(step.from_ms).saturating_sub(step.after_ms)
                }
            };
            if doubt_ms == 0 && set_back_ms > 0 {
                since_ms = clock_ms.saturating_sub(step.after_ms);
            }
            doubt_ms = doubt_ms.saturating_add(set_back_ms);
            if let Some(before_ms) = step.before_ms {
                then_ms += i128::from(before_ms) - i128::from(step.after_ms);
            }
            end_ms = end_ms.min(step.from_ms);
        }
        let then_ms = u64::try_from(then_ms).unwrap_or(0);
        let timestamp = Timestamp::from_parts(found.stamp_ms(then_ms).min(end_ms), 0);
        Found { timestamp, doubt_ms, since_ms }
    }

    /// Adds a step if the clock shows less than it did at the newest commit, because it was set
    /// back at an unknown time.
    fn compare(&mut self, clock_ms: u64, newest_ms: u64) {
        if self.last().clock_ms(newest_ms) > clock_ms.saturating_add(STEP_MS_MIN) {
            self.push(Step { from_ms: newest_ms + 1, after_ms: clock_ms, before_ms: None });
        }
    }

    /// Adds a step for a new leader that begins ahead of the clock. Earlier commits are as old as
    /// their timestamps say.
    fn take_over(&mut self, clock_ms: u64, newest_ms: u64) {
        let is_ahead = self.last().clock_ms(newest_ms) > clock_ms.saturating_add(STEP_MS_MIN);
        // The old leader may have been ahead, too. But if the clock shows a time before its
        // election, the clock was set back.
        let last = self.last();
        let follows_one =
            last.keeps_clock() && last.after_ms <= clock_ms.saturating_add(WRONG_MS_MAX);
        let now_ms = if follows_one { last.stamp_ms(clock_ms) } else { clock_ms };
        let most_ms = now_ms.saturating_add(LEADER_AHEAD_MS_MAX);
        if is_ahead && newest_ms <= most_ms {
            let before_ms = Some(clock_ms);
            self.push(Step { from_ms: newest_ms + 1, after_ms: clock_ms, before_ms });
        }
    }

    /// Adds a step to continue from the newest timestamp, if timestamps would now run far ahead of
    /// it.
    fn catch_up(&mut self, clock_ms: u64, newest_ms: u64) {
        let most_ms = clock_ms.max(newest_ms.saturating_add(CLOSED_MS_MAX));
        if self.last().stamp_ms(clock_ms) > most_ms {
            let before_ms = Some(clock_ms);
            self.push(Step { from_ms: newest_ms + 1, after_ms: clock_ms, before_ms });
        }
    }
}

/// The clock of an open database.
pub(crate) struct DatabaseClock {
    system: Arc<dyn Clock>,
    /// The system's clock minus the elapsed time: constant until the clock is set.
    offset_ms: AtomicI64,
    /// The value of `offset_ms` when the database was opened.
    first_offset_ms: i64,
    /// The time in timestamps minus the elapsed time, when the database was opened.
    first_stamp_offset_ms: AtomicI64,
    /// True if timestamps are the clock's time, and will be until it is set.
    is_plain: AtomicBool,
    /// True in a cluster. Its timestamps also jump while one node leads, if a shard is recovered.
    is_shared: AtomicBool,
    timeline: Mutex<Timeline>,
    /// Number of steps in the catalogue, dropped ones included.
    saved: AtomicU64,
    /// [`Timeline::left_out`] when they were saved.
    saved_left_out: AtomicU64,
}

impl DatabaseClock {
    pub(crate) fn new(system: Arc<dyn Clock>) -> DatabaseClock {
        let mut clock = DatabaseClock {
            system,
            offset_ms: AtomicI64::new(0),
            first_offset_ms: 0,
            first_stamp_offset_ms: AtomicI64::new(i64::MIN),
            is_plain: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            timeline: Mutex::default(),
            saved: AtomicU64::new(0),
            saved_left_out: AtomicU64::new(0),
        };
        let (clock_ms, passed_ms) = clock.read();
        clock.first_offset_ms = offset(clock_ms, passed_ms);
        clock.offset_ms = AtomicI64::new(clock.first_offset_ms);
        clock
    }

    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the clock's time and the elapsed time, both of one moment.
    fn read(&self) -> (u64, u64) {
        loop {
            let before_ms = self.system.passed_ms();
            let clock_ms = self.system.wall_ms();
            let passed_ms = self.system.passed_ms();
            // Otherwise the thread was suspended between the reads.
            if passed_ms.abs_diff(before_ms) < STEP_MS_MIN / 2 {
                return (clock_ms, passed_ms);
            }
        }
    }

    /// Returns the time for a commit's timestamp. `newest` is the newest commit, read before the
    /// call.
    pub(crate) fn stamp_ms(&self, newest: Timestamp) -> u64 {
        let (clock_ms, passed_ms) = (self.system.wall_ms(), self.system.passed_ms());
        let changed_ms = offset(clock_ms, passed_ms).abs_diff(self.offset_ms.load(Relaxed));
        let is_behind = clock_ms + STEP_MS_MIN < newest.wall_ms();
        if self.is_plain.load(Relaxed) && changed_ms <= STEP_MS_MIN && !is_behind {
            return clock_ms;
        }
        let (timeline, clock_ms, _) = self.look(newest);
        timeline.last().stamp_ms(clock_ms)
    }

    /// Returns the time at the opening plus the elapsed time, or the system's if that is later.
    /// Unlike [`DatabaseClock::stamp_ms`], a transaction id from the future cannot move it.
    pub(crate) fn unmoved_ms(&self) -> u64 {
        let offset_ms = self.first_stamp_offset_ms.load(Relaxed);
        self.system.passed_ms().saturating_add_signed(offset_ms).max(self.system.wall_ms())
    }

    /// Checks whether the clock was set; returns its time and the elapsed time.
    fn look(&self, newest: Timestamp) -> (MutexGuard<'_, Timeline>, u64, u64) {
        let mut timeline = self.timeline();
        let (clock_ms, passed_ms) = self.read();
        let (offset_ms, before_ms) = (offset(clock_ms, passed_ms), self.offset_ms.load(Relaxed));
        if offset_ms.abs_diff(before_ms) > STEP_MS_MIN {
            let before_ms = passed_ms.saturating_add_signed(before_ms);
            let from_ms = timeline.last().stamp_ms(before_ms).max(newest.wall_ms() + 1);
            timeline.push(Step { from_ms, after_ms: clock_ms, before_ms: Some(before_ms) });
        } else {
            if self.is_shared.load(Relaxed) {
                timeline.take_over(clock_ms, newest.wall_ms());
            }
            timeline.compare(clock_ms, newest.wall_ms());
        }
        self.offset_ms.store(offset_ms, Relaxed);
        self.is_plain.store(timeline.last().stamp_ms(clock_ms) == clock_ms, Relaxed);
        (timeline, clock_ms, passed_ms)
    }

    /// Finds the timestamp of an age; returns with it the elapsed time, in milliseconds.
    pub(crate) fn find(&self, newest: Timestamp, age: Duration) -> (Found, u64) {
        let (timeline, clock_ms, passed_ms) = self.look(newest);
        (timeline.find(clock_ms, millis(age)), passed_ms)
    }

    /// Returns the time by which holds expire: the earlier one if the clock was set, because
    /// versions that were kept for a hold cannot be restored.
    pub(crate) fn hold_ms(&self) -> u64 {
        self.system.wall_ms().min(self.opened_ms())
    }

    /// Returns what the system's clock would show if it had not been set since the opening.
    pub(crate) fn opened_ms(&self) -> u64 {
        self.system.passed_ms().saturating_add_signed(self.first_offset_ms)
    }

    /// Returns [`DatabaseClock::hold_ms`], and the difference between that and the elapsed time.
    pub(crate) fn hold(&self) -> (u64, i64) {
        let (clock_ms, passed_ms) = self.read();
        let offset_ms = offset(clock_ms, passed_ms).min(self.first_offset_ms);
        (passed_ms.saturating_add_signed(offset_ms), offset_ms)
    }

    /// Returns by how much the system's clock was set forward since the opening.
    pub(crate) fn set_forward(&self) -> Duration {
        let (clock_ms, passed_ms) = self.read();
        let forward_ms = offset(clock_ms, passed_ms).saturating_sub(self.first_offset_ms);
        Duration::from_millis(forward_ms.try_into().unwrap_or(0))
    }

    /// Returns by how much the newest timestamp is ahead of the system's clock.
    pub(crate) fn ahead(&self, newest: Timestamp) -> Duration {
        Duration::from_millis(newest.wall_ms().saturating_sub(self.system.wall_ms()))
    }

    /// Reads the steps from the catalogue, and compares the clock with the newest commit.
    /// `is_taken_over` says that another node may have led the database before.
    pub(crate) fn load(&self, shard: &Shard, is_taken_over: bool) -> Result<()> {
        let prefix = catalogue().key(&[HOLD_PREFIX, STEP_PREFIX].concat());
        let (newest, snapshot) = (shard.visible(), shard.snapshot());
        self.is_shared.store(is_taken_over, Relaxed);
        let mut timeline = self.timeline();
        for row in snapshot.scan(KeyRange::prefix(&prefix), Direction::Forward) {
            let row = row?;
            let Some((number, step)) = Step::decode(&row.key()[prefix.len()..], row.value()) else {
                let name = text::escape(row.key());
                return Err(Error::Invalid(format!("the catalogue entry {name} is torn")));
            };
            if timeline.steps.is_empty() {
                timeline.forgotten = number;
            }
            timeline.steps.push(step);
        }
        self.saved.store(timeline.forgotten + timeline.steps.len() as u64, Relaxed);
        let (clock_ms, passed_ms) = self.read();
        if newest > Timestamp::ZERO {
            if is_taken_over {
                timeline.take_over(clock_ms, newest.wall_ms());
            }
            timeline.compare(clock_ms, newest.wall_ms());
            timeline.catch_up(clock_ms, newest.wall_ms());
        }
        let stamp_ms = timeline.last().stamp_ms(clock_ms).max(newest.wall_ms());
        self.first_stamp_offset_ms.store(offset(stamp_ms, passed_ms), Relaxed);
        Ok(())
    }

    /// Writes new steps to the catalogue. They reach the disk with later commits.
    pub(crate) fn save(&self, shard: &Arc<Shard>) -> Result<()> {
        let timeline = self.timeline();
        let (count, left_out) =
            (timeline.forgotten + timeline.steps.len() as u64, timeline.left_out);
        let has_new_numbers = left_out != self.saved_left_out.load(Relaxed);
        let saved = if has_new_numbers { 0 } else { self.saved.load(Relaxed) };
        if count == saved {
            return Ok(());
        }
        let new =
            (timeline.forgotten..).zip(&timeline.steps).filter(|(number, _)| *number >= saved);
        let rows: Vec<_> = new.map(|(number, step)| step.encode(number)).collect();
        let (first, stamp_ms) = (timeline.forgotten, timeline.last().from_ms);
        drop(timeline);
        let durability = Durability::None;
        let mut txn = shard.begin(TransactionOptions { durability, ..Default::default() });
        let key = |name: &[u8]| catalogue().key(&[HOLD_PREFIX, STEP_PREFIX, name].concat());
        if has_new_numbers {
            txn.delete_range(KeyRange::prefix(&key(b"")))?;
        } else if first > 0 {
            let end = Some(key(format!("{first:016x}").as_bytes()));
            txn.delete_range(KeyRange { start: key(b""), end })?;
        }
        for (name, value) in rows {
            txn.put(key(name.as_bytes()), Bytes::copy_from_slice(&value))?;
        }
        txn.commit(stamp_ms)?;
        self.saved.store(count, Relaxed);
        self.saved_left_out.store(left_out, Relaxed);
        Ok(())
    }
}

impl Found {
    /// Returns the timestamp.
    ///
    /// # Errors
    /// `ClockSetBack` if the timestamp is too uncertain.
    pub(crate) fn known(self, age: Duration) -> Result<Timestamp> {
        if self.doubt_ms <= (millis(age) / WRONG_SHARE).min(WRONG_MS_MAX) {
            return Ok(self.timestamp);
        }
        Err(Error::ClockSetBack { asked: age, since: Duration::from_millis(self.since_ms) })
    }
}

fn offset(clock_ms: u64, passed_ms: u64) -> i64 {
    clock_ms.wrapping_sub(passed_ms).cast_signed()
}

fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The steps of a clock that was ahead by two hours for one commit, at ten o'clock.
    fn set_back() -> Timeline {
        let mut timeline = Timeline::default();
        timeline.compare(10 * HOUR_MS, 12 * HOUR_MS);
        timeline
    }

    #[test]
    fn timestamps_rise_slowly_until_the_clock_has_caught_up() {
        let step = set_back().last();
        let stamp_ms = |clock_ms| step.stamp_ms(clock_ms);
        assert_eq!(stamp_ms(10 * HOUR_MS), 12 * HOUR_MS + 1);
        assert_eq!(stamp_ms(10 * HOUR_MS + 16_000), 12 * HOUR_MS + 1001);
        assert_eq!(stamp_ms(13 * HOUR_MS), 13 * HOUR_MS);
        for clock_ms in (10 * HOUR_MS..14 * HOUR_MS).step_by(60_001) {
            let back = step.clock_ms(stamp_ms(clock_ms));
            assert!((clock_ms - SLOWER..=clock_ms).contains(&back), "{clock_ms}: {back}");
        }
    }

    #[test]
    fn an_age_is_followed_back_to_where_the_clock_was_set() {
        let timeline = set_back();
        let now_ms = 10 * HOUR_MS + 32_000;
        let age = Duration::from_secs;
        let find = |seconds| timeline.find(now_ms, seconds * 1000).known(age(seconds));
        assert_eq!(find(16).unwrap(), Timestamp::from_parts(12 * HOUR_MS + 1001, 0));
        assert_eq!(find(32).unwrap(), Timestamp::from_parts(12 * HOUR_MS + 1, 0));
        let Err(Error::ClockSetBack { asked, since }) = find(33) else { panic!("it is not known") };
        assert_eq!((asked, since), (age(33), age(32)));
    }

    #[test]
    fn a_new_leader_knows_the_age_of_what_was_there() {
        let (now_ms, seconds) = (10 * HOUR_MS, Duration::from_secs);
        let mut timeline = Timeline::default();
        timeline.take_over(now_ms, now_ms + 2500);
        timeline.compare(now_ms, now_ms + 2500);
        let find = |age| timeline.find(now_ms + 1000, millis(age)).known(age).unwrap().wall_ms();
        assert_eq!(find(seconds(11)), now_ms - 10_000);
        assert_eq!(find(seconds(1)), now_ms + 2501);
        // That is more than a leader is ahead: the clock was set back.
        let mut timeline = Timeline::default();
        timeline.take_over(now_ms, now_ms + HOUR_MS);
        timeline.compare(now_ms, now_ms + HOUR_MS);
        assert!(timeline.find(now_ms + 1000, 11_000).known(seconds(11)).is_err());
        // The same just after an election.
        let (mut timeline, back_ms) = (Timeline::default(), now_ms - HOUR_MS);
        timeline.take_over(now_ms, now_ms + 2500);
        timeline.take_over(back_ms, now_ms + 5500);
        timeline.compare(back_ms, now_ms + 5500);
        assert!(timeline.find(back_ms + 1000, 11_000).known(seconds(11)).is_err());
    }

    /// After two elections within seconds, or 65 in all, each earlier age was refused.
    #[test]
    fn elections_leave_ages_known_also_if_there_are_many_or_some_are_quick() {
        let system = Arc::new(env::ManualClock::new(10 * HOUR_MS));
        let environment = crate::Environment {
            disk: Arc::new(env::SimDisk::new()),
            clock: system.clone(),
            ..crate::Environment::system()
        };
        let db = crate::Options::new().open_in(environment, "db").unwrap();
        let (shard, start_ms) = (&db.inner().shard, system.wall_ms());
        let mut clock = DatabaseClock::new(system.clone());
        for election in 0..3 * STEPS_MAX as u64 {
            system.advance(if election % 3 == 0 { 60_000 } else { 500 });
            let mut txn = shard.begin(TransactionOptions::default());
            txn.put(catalogue().key(b"/test"), Bytes::new()).unwrap();
            txn.commit(clock.stamp_ms(shard.visible()) + 3000).unwrap();
            clock = DatabaseClock::new(system.clone());
            clock.load(shard, true).unwrap();
            clock.save(shard).unwrap();
            assert_eq!(clock.timeline().steps.len(), STEPS_MAX.min(election as usize + 1));
            for then_ms in [start_ms, start_ms + 59_000, start_ms + 90_000] {
                let Some(age_ms) = system.wall_ms().checked_sub(then_ms) else { continue };
                let age = Duration::from_millis(age_ms);
                let found = clock.find(shard.visible(), age).0.known(age).unwrap();
                assert_eq!(found.wall_ms(), then_ms, "{election}");
            }
        }
    }

    /// After the recovery of another shard, the clock was said to be set back.
    #[test]
    fn ages_stay_known_if_the_timestamps_of_a_cluster_jump_under_one_leader() {
        let system = Arc::new(env::ManualClock::new(10 * HOUR_MS));
        let disk = Arc::new(env::SimDisk::new());
        let environment =
            crate::Environment { disk, clock: system.clone(), ..crate::Environment::system() };
        let db = crate::Options::new().open_in(environment, "db").unwrap();
        let (clock, age) = (DatabaseClock::new(system.clone()), Duration::from_secs(15));
        clock.load(&db.inner().shard, true).unwrap();
        for _ in 0..2 {
            system.advance(60_000);
            let newest = Timestamp::from_parts(system.wall_ms() + 3000, 0);
            let found = clock.find(newest, age).0.known(age).unwrap();
            assert_eq!(found.wall_ms(), system.wall_ms() - 15_000);
        }
    }

    #[test]
    fn a_step_that_was_seen_hides_nothing() {
        let mut timeline = Timeline::default();
        // Forward by an hour at ten o'clock, and back a minute later.
        let forward = (10 * HOUR_MS, 11 * HOUR_MS, 10 * HOUR_MS);
        let back = (11 * HOUR_MS + 60_000, 10 * HOUR_MS + 60_000, 11 * HOUR_MS + 60_000);
        for (from_ms, after_ms, before_ms) in [forward, back] {
            timeline.push(Step { from_ms, after_ms, before_ms: Some(before_ms) });
        }
        let now_ms = 10 * HOUR_MS + 120_000;
        let find = |seconds: u64| {
            let found = timeline.find(now_ms, seconds * 1000);
            found.known(Duration::from_secs(seconds)).unwrap().wall_ms()
        };
        assert_eq!(find(60), 11 * HOUR_MS + 60_000);
        assert_eq!(find(90), 11 * HOUR_MS + 30_000);
        assert_eq!(find(180), 10 * HOUR_MS - 60_000);
    }

    #[test]
    fn a_clock_that_was_far_behind_moves_nothing_far_ahead() {
        // It showed 1970 when the newest commit was an hour old, and is right when opened next.
        let newest_ms = 500_000 * HOUR_MS;
        let mut timeline = Timeline::default();
        timeline.compare(1000, newest_ms);
        timeline.catch_up(newest_ms + HOUR_MS, newest_ms + 5);
        assert_eq!(timeline.last().stamp_ms(newest_ms + HOUR_MS), newest_ms + HOUR_MS);
        // Nearly right.
        timeline.compare(1000, newest_ms);
        timeline.catch_up(newest_ms - HOUR_MS, newest_ms + 5);
        assert_eq!(timeline.last().stamp_ms(newest_ms - HOUR_MS), newest_ms + 6);
    }

    #[test]
    fn many_steps_take_little_memory_and_what_is_forgotten_is_not_known() {
        let mut timeline = Timeline::default();
        for n in 1..200 {
            timeline.compare(n * 1000, HOUR_MS + n * 1000);
        }
        assert_eq!((timeline.steps.len(), timeline.forgotten), (STEPS_MAX, 199 - STEPS_MAX as u64));
        assert!(timeline.find(200_000, 190_000).known(Duration::from_secs(190)).is_err());
    }

    #[test]
    fn a_step_is_written_as_it_is_drawn() {
        let step = Step { from_ms: 1, after_ms: 0x0203, before_ms: Some(0x0405) };
        let (name, value) = step.encode(7);
        assert_eq!(name, "0000000000000007/0000000000000405");
        assert_eq!(value, [0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 2, 3]);
        assert_eq!(Step::decode(name.as_bytes(), &value), Some((7, step)));
        let unknown = Step { before_ms: None, ..step };
        let (name, value) = unknown.encode(8);
        assert_eq!(Step::decode(name.as_bytes(), &value), Some((8, unknown)));
        assert_eq!(Step::decode(&name.as_bytes()[1..], &value[1..]), None);
    }
}
