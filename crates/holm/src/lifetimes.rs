//! Keys that live for a limited time.
//!
//! When the time of a key is over, the database deletes it, in a commit of its own. So everything
//! else is as with any deletion: a read at an earlier timestamp still finds the key, a watch
//! returns the change, a transaction that had read the key conflicts, compaction reclaims the
//! space, and all nodes of a cluster agree on the moment.
//!
//! # Format
//! Lifetimes are rows of a keyspace of their own, which is created with the first one. A key in
//! them is an engine key: the number of its keyspace, and the user's key.
//!
//! ```text
//!   "k" key            ──► until     u64, big-endian: milliseconds since 1970
//!   "t" until key      ──► (empty)   the same in order of time
//!   "t" due key        ──► offset    only if the system's clock was set, see below
//! ```
//!
//! While a database is open, lifetimes end by the clock at its opening, so that none ends early if
//! the clock is set forward. The next opening goes by the clock as it is then, and `until` is a
//! time of that one. If a lifetime is given when the two differ, a third row ends it on time as
//! long as the database stays open: `due` is a time of the clock at the opening, and `offset`, an
//! i64, the difference between that clock and the elapsed time. By any other clock the row does not
//! count.
//!
//! A database that is split into shards has the same rows, wherever their keys put them. Its server
//! writes them, and ends the lifetimes ([`parts`]).
//!
//! # Invariants
//! * A lifetime belongs to one version: it was written by the same commit as the value. So a later
//!   write needs no look at lifetimes to end one.
//!
//! # Not here
//! Time that passes while the database is closed or open for reading only: the keys are deleted
//! when it is opened for writing. `holm export` writes rows without lifetimes.

pub mod parts;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use transaction::{Direction, Durability, Isolation, Ordered, TransactionOptions};
use types::{Error, Result};

use self::parts::Now;
use crate::background::Signal;
use crate::clock::STEP_MS_MIN;
use crate::db::Inner;
use crate::{Db, Keyspace, KeyspaceOptions, Transaction};

/// The keyspace of the rows.
pub(crate) const NAME: &str = base::key::LIFETIMES;

const BY_KEY: u8 = base::key::LIFETIME_BY_KEY;
const BY_TIME: u8 = base::key::LIFETIME_BY_TIME;

/// Number of keys that are deleted in one commit: about a millisecond's work.
const KEYS_AT_ONCE: usize = 1000;

/// Pause before keys are looked for again, if a commit was still in flight or in the way.
const AGAIN: Duration = Duration::from_millis(20);

/// The same after an error, such as a full disk.
const AGAIN_AFTER_ERROR: Duration = Duration::from_secs(1);

/// The same for a key that lies in a damaged place.
const AGAIN_AFTER_DAMAGE: Duration = Duration::from_secs(600);

/// The next search through all locked keys is delayed by a millisecond for this many. Each takes
/// about a microsecond, so reads wait for such searches a few percent of the time.
const LOCKED_PER_MS: u64 = 50;

/// Due keys that could not be read, by their time and key, and when each is tried again, in
/// milliseconds. They stay, because the damage may hide a later value without a lifetime.
type Damaged = HashMap<(u64, Bytes), u64>;

/// The due keys that earlier searches have left.
#[derive(Default)]
struct Left {
    damaged: Damaged,
    skip: Option<Skip>,
}

/// Lets searches begin behind many locked keys for a while, because readers wait for each search.
struct Skip {
    /// The row at which the next search begins.
    to: Due,
    /// When searches begin with the first row again, in milliseconds.
    ends_ms: u64,
}

/// The result of a search for keys whose time is over.
struct Found {
    due: Vec<Due>,
    /// When the next key is due, or a damaged one is tried again.
    next_ms: u64,
    /// Number of due keys that are locked.
    locked: u64,
    /// The row at which this search has stopped.
    rest: Due,
}

/// When the next key is due.
pub(crate) struct Lifetimes {
    /// In milliseconds of [`crate::clock::DatabaseClock::hold_ms`]; `u64::MAX` without a lifetime.
    next_ms: AtomicU64,
    /// What `next_ms` was before the deletions that are under way; `u64::MAX` if none are.
    ending_ms: AtomicU64,
    /// The offset of the clock by which lifetimes end, and the largest value of
    /// [`Now::ahead_ms`] with it.
    ahead: Mutex<(i64, u64)>,
    /// Held during a round of deletions. It is fair, or reads would wait for all rounds.
    ending: parking_lot::FairMutex<Left>,
    /// The number of rounds that have begun.
    rounds: AtomicU64,
    /// The timestamp of the last deletion. Until that is visible, a round would find the same keys.
    deleted_at: AtomicU64,
    /// Wakes the background thread.
    pub(crate) signal: Arc<Signal>,
}

impl Default for Lifetimes {
    fn default() -> Lifetimes {
        let (ahead, ending, rounds, deleted_at, signal) = Default::default();
        let [next_ms, ending_ms] = [u64::MAX; 2].map(AtomicU64::new);
        Lifetimes { next_ms, ending_ms, ahead, ending, rounds, deleted_at, signal }
    }
}

impl Lifetimes {
    /// Returns from when on readers may find a key whose time is over.
    #[inline]
    fn due_ms(&self) -> u64 {
        self.next_ms.load(Ordering::Acquire).min(self.ending_ms.load(Ordering::Acquire))
    }

    /// Records that a key is due at a time.
    pub(crate) fn note(&self, until_ms: u64) {
        if self.next_ms.fetch_min(until_ms, Ordering::AcqRel) > until_ms {
            self.signal.work();
        }
    }
}

/// A key whose time is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Due {
    /// When it was.
    pub until_ms: u64,
    /// The engine's key.
    pub key: Bytes,
}

impl Transaction {
    /// Gives a key a lifetime: the database deletes the key when that time has passed, unless the
    /// key is written again before. The time counts from this call. Returns false if the key does
    /// not exist.
    ///
    /// Call it after [`Transaction::put`] for a new value, or alone to renew the lifetime of a key.
    /// Reads at earlier timestamps still find the key after its end, and watches return the
    /// deletion.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # let directory = std::env::temp_dir().join(format!("holm-life-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// let sessions = db.keyspace("sessions")?;
    /// db.transact(|txn| {
    ///     txn.put(&sessions, "8f3a", "ada")?;
    ///     txn.set_lifetime(&sessions, "8f3a", Duration::from_secs(3600))
    /// })?;
    /// # drop(db);
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Transaction::put`]; `TooLarge` for a key within 32 bytes of the limit; `Invalid` while
    /// nodes of the cluster run a program without lifetimes.
    pub fn set_lifetime(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        lifetime: Duration,
    ) -> Result<bool> {
        let key = key.as_ref();
        parts::check_key(key)?;
        let Some(value) = self.get(keyspace, key)? else { return Ok(false) };
        // The keyspace of lifetimes may have to be created, in a commit of its own.
        self.core.check_writable()?;
        let rows = Db::of_open(self.db.clone()).lifetimes()?;
        // A part of its rows would be a lifetime that never ends.
        let before = self.core.savepoint();
        let written = self.write_lifetime(&rows, (keyspace, key), value, lifetime);
        if written.is_err() {
            self.core.rollback_to(before)?;
        }
        self.core.release(before);
        written.map(|()| true)
    }

    fn write_lifetime(
        &mut self,
        rows: &Keyspace,
        (keyspace, key): (&Keyspace, &[u8]),
        value: Bytes,
        lifetime: Duration,
    ) -> Result<()> {
        // Written with the lifetime, so that both have one timestamp.
        self.put(keyspace, key, value)?;
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let now = self.db.lifetimes_now();
        let due_ms = now.ms.saturating_add(lifetime_ms);
        let until_ms = due_ms.saturating_add(if now.may_be_behind { now.ahead_ms } else { 0 });
        let key = keyspace.key(key);
        let by_key = by_key(rows, &key);
        // No read of the transaction, which would conflict with the end of the last lifetime. If
        // another commit comes in between, its row by time stays until that time, and ends nothing.
        let old = match self.core.own_write(&by_key) {
            Some(own) => own.clone(),
            None => self.db.shard.snapshot().get(&by_key)?,
        };
        if let Some(old) = old {
            self.delete_times(rows, until_of(&old), &key)?;
        }
        self.core.put(by_key, Bytes::copy_from_slice(&until_ms.to_be_bytes()))?;
        self.core.put(by_time(rows, until_ms, &key), Bytes::new())?;
        if due_ms < until_ms {
            self.core.put(by_time(rows, due_ms, &key), now.mark())?;
        }
        self.due_ms = Some(self.due_ms.map_or(due_ms, |earlier_ms| earlier_ms.min(due_ms)));
        Ok(())
    }

    /// Deletes the rows of a lifetime in order of time.
    fn delete_times(&mut self, rows: &Keyspace, until_ms: u64, key: &[u8]) -> Result<()> {
        self.core.delete(by_time(rows, until_ms, key))?;
        match self.db.lifetimes_now().third_row_ms(until_ms) {
            Some(due_ms) => self.core.delete(by_time(rows, due_ms, key)),
            None => Ok(()),
        }
    }

    /// Discards the lifetime that this transaction has given a key, because it writes the key anew.
    pub(crate) fn forget_lifetime(&mut self, keyspace: &Keyspace, key: &[u8]) -> Result<()> {
        let Some(rows) = self.db.lifetimes_if_any() else { return Ok(()) };
        let key = keyspace.key(key);
        let by_key = by_key(&rows, &key);
        if let Some(Some(until)) = self.core.own_write(&by_key) {
            let until_ms = until_of(until);
            self.delete_times(&rows, until_ms, &key)?;
            self.core.delete(by_key)?;
        }
        Ok(())
    }
}

impl Db {
    /// Returns the time that is left until a key is deleted; `None` if the key has no lifetime or
    /// does not exist. See [`Transaction::set_lifetime`].
    ///
    /// # Errors
    /// As [`Db::get`].
    pub fn lifetime(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Duration>> {
        self.inner().check_is_no_other(keyspace)?;
        let Some(rows) = self.inner().lifetimes_if_any() else { return Ok(None) };
        let (snapshot, key) = (self.snapshot().core, keyspace.key(key.as_ref()));
        let until = snapshot.get_versioned(&by_key(&rows, &key))?;
        let written = snapshot.written_ts(&key)?;
        let Some((_, until)) = until.filter(|(ts, _)| Some(*ts) == written) else {
            return Ok(None);
        };
        let until_ms = until_of(&until);
        let now = self.inner().lifetimes_now();
        let mut end_ms = until_ms;
        if let Some(due_ms) = now.third_row_ms(until_ms)
            && snapshot.get(&by_time(&rows, due_ms, &key))?.is_some_and(|it| now.has_marked(&it))
        {
            end_ms = due_ms;
        }
        Ok(Some(Duration::from_millis(end_ms.saturating_sub(now.ms))))
    }

    /// Returns the keyspace of the rows, and creates it if it does not exist.
    fn lifetimes(&self) -> Result<Keyspace> {
        if !self.inner().shard.log().keeps_lifetimes() {
            let what = "some nodes of the cluster run a program without lifetimes: upgrade them";
            return Err(Error::Invalid(what.into()));
        }
        match self.inner().lifetimes_if_any() {
            Some(rows) => Ok(rows),
            None => self.create_keyspace(NAME, KeyspaceOptions::new()),
        }
    }
}

impl Inner {
    fn lifetimes_if_any(&self) -> Option<Keyspace> {
        self.names().find(NAME)
    }

    /// Returns the latest time that it may be, in milliseconds. The system's clock may be behind,
    /// and what is counted from it would end early once it is corrected.
    pub(crate) fn latest_ms(&self) -> u64 {
        self.stamp_ms().max(self.clock.opened_ms())
    }

    fn lifetimes_now(&self) -> Now {
        // In this order, or a thread that is held up in between would find a difference.
        let (latest_ms, (ms, offset_ms)) = (self.latest_ms(), self.clock.hold());
        let ahead_ms =
            latest_ms.saturating_sub(ms).saturating_sub(STEP_MS_MIN).next_multiple_of(1000);
        let mut most = self.lifetimes.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        // Third rows from before the clock was set do not count, and need not be found.
        if most.0.abs_diff(offset_ms) > STEP_MS_MIN {
            *most = (offset_ms, 0);
        }
        most.1 = most.1.max(ahead_ms);
        Now { ms, may_be_behind: ahead_ms > 0, ahead_ms: most.1, offset_ms }
    }

    /// Deletes keys whose time is over, so that a read that begins now does not find them. In a
    /// cluster that is left to the background, because a commit needs other nodes.
    #[inline]
    pub(crate) fn end_lifetimes(&self) {
        if self.lifetimes.due_ms() != u64::MAX && self.owns_engine {
            self.end_due();
        }
    }

    #[cold]
    fn end_due(&self) {
        if self.clock.hold_ms() < self.lifetimes.due_ms() {
            return;
        }
        if self.end_some_since(Some(self.lifetimes.rounds.load(Ordering::SeqCst))).is_some() {
            // The background thread does not know the new `next_ms`, and could sleep past it.
            self.lifetimes.signal.work();
        }
    }

    /// Deletes keys whose time is over, a limited number. Returns how long to wait for the next;
    /// `None` if no key has a lifetime.
    pub(crate) fn end_some(&self) -> Option<Duration> {
        self.end_some_since(None)
    }

    /// The same, unless another thread has done so since there were so many `rounds`. So reads that
    /// wait together share one.
    fn end_some_since(&self, rounds: Option<u64>) -> Option<Duration> {
        let is_mine = !self.options.is_read_only && !self.is_part;
        let rows = self.lifetimes_if_any().filter(|_| is_mine)?;
        let mut left = self.lifetimes.ending.lock();
        if rounds.is_some_and(|rounds| rounds < self.lifetimes.rounds.load(Ordering::SeqCst)) {
            return None;
        }
        self.lifetimes.rounds.fetch_add(1, Ordering::SeqCst);
        self.lifetimes.ending_ms.store(self.lifetimes.due_ms(), Ordering::Release);
        // A lifetime that is noted from here on is not lost. An earlier one is visible below, or
        // its commit is in flight.
        let noted_ms = self.lifetimes.next_ms.swap(u64::MAX, Ordering::AcqRel);
        if let Some(skip) = left.skip.as_mut().filter(|skip| noted_ms < skip.to.until_ms) {
            // A new lifetime is very short, or the clock was set back.
            skip.to = Due { until_ms: noted_ms, key: Bytes::new() };
        }
        let is_settled = self.shard.is_settled();
        let now_ms = self.clock.hold_ms();
        let again = |pause: Duration| now_ms + pause.as_millis() as u64;
        let next_ms = match self.end_next(&rows, now_ms, &mut left) {
            Ok((true, next_ms)) if is_settled => next_ms,
            Ok((_, next_ms)) => next_ms.min(again(AGAIN)),
            Err(error) => {
                self.note_damage(&error);
                again(AGAIN_AFTER_ERROR)
            }
        };
        self.lifetimes.next_ms.fetch_min(next_ms, Ordering::AcqRel);
        self.lifetimes.ending_ms.store(u64::MAX, Ordering::Release);
        (next_ms < u64::MAX).then(|| Duration::from_millis(next_ms.saturating_sub(now_ms)))
    }

    /// Deletes the next due keys. Returns false if some of those are left, and when to go on.
    fn end_next(&self, rows: &Keyspace, now_ms: u64, left: &mut Left) -> Result<(bool, u64)> {
        if self.shard.visible().raw() < self.lifetimes.deleted_at.load(Ordering::Relaxed) {
            let is_stuck =
                self.shard.log().failure().is_some() || self.shard.engine().log_waits_for_space();
            return Ok((false, now_ms + if is_stuck { AGAIN.as_millis() as u64 } else { 1 }));
        }
        left.damaged.retain(|_, again_ms| *again_ms > now_ms);
        let mut by_time = rows.id.range(&KeyRange::prefix(&[BY_TIME]));
        let skip = left.skip.take().filter(|skip| skip.ends_ms > now_ms);
        if let Some(Skip { to, .. }) = &skip {
            by_time.start = rows.key(&parts::row_by_time(to.until_ms, &to.key));
        }
        let Found { due, next_ms, locked, rest } =
            self.find_due(rows, by_time, now_ms, &left.damaged)?;
        let is_done = due.is_empty() || self.delete_due(rows, &due, &mut left.damaged)?;
        let (pause_ms, usual_ms) = (locked / LOCKED_PER_MS, AGAIN.as_millis() as u64);
        let ends_ms = match skip {
            Some(skip) => skip.ends_ms,
            None if pause_ms > usual_ms => now_ms + pause_ms,
            None if locked > 0 => return Ok((is_done, next_ms.min(now_ms + usual_ms))),
            None => return Ok((is_done, next_ms)),
        };
        // Keys whose deletion has failed are not skipped.
        let to = due.into_iter().next().filter(|_| !is_done).unwrap_or(rest);
        left.skip = Some(Skip { to, ends_ms });
        Ok((is_done, next_ms.min(ends_ms)))
    }

    /// Looks for keys whose time is over, among rows in order of time. Locked and damaged keys are
    /// left for later: they would hold up all others.
    fn find_due(
        &self,
        rows: &Keyspace,
        by_time: KeyRange,
        now_ms: u64,
        damaged: &Damaged,
    ) -> Result<Found> {
        let snapshot = self.shard.snapshot();
        let rest = Due { until_ms: now_ms.saturating_add(1), key: Bytes::new() };
        let mut found = Found { due: Vec::new(), next_ms: u64::MAX, locked: 0, rest };
        for row in snapshot.scan(by_time, Direction::Forward) {
            let (until_ms, key) = read_by_time(row?.key(), rows)?;
            if until_ms > now_ms || found.due.len() == KEYS_AT_ONCE {
                found.next_ms = found.next_ms.min(until_ms);
                if until_ms <= now_ms {
                    found.rest = Due { until_ms, key };
                }
                break;
            }
            match damaged.get(&(until_ms, key.clone())) {
                Some(again_ms) => found.next_ms = found.next_ms.min(*again_ms),
                None if self.shard.is_locked(&key) => found.locked += 1,
                None => found.due.push(Due { until_ms, key }),
            }
        }
        Ok(found)
    }

    /// Deletes keys in one commit, or in several if that conflicts with a transaction or meets
    /// damage. Returns false if some are left.
    fn delete_due(&self, rows: &Keyspace, due: &[Due], damaged: &mut Damaged) -> Result<bool> {
        let is_damaged = match self.try_delete(rows, due) {
            Ok(true) => return Ok(true),
            Err(error) if self.note_damage(&error) => true,
            Err(error) if !error.is_retryable() => return Err(error),
            _ => false,
        };
        if let [only] = due {
            let again_ms = self.clock.hold_ms() + AGAIN_AFTER_DAMAGE.as_millis() as u64;
            damaged.extend(is_damaged.then(|| ((only.until_ms, only.key.clone()), again_ms)));
            return Ok(false);
        }
        let (some, others) = due.split_at(due.len() / 2);
        Ok(self.delete_due(rows, some, damaged)? & self.delete_due(rows, others, damaged)?)
    }

    /// Returns false if another transaction holds a lock on one of the keys.
    fn try_delete(&self, rows: &Keyspace, due: &[Due]) -> Result<bool> {
        let mut txn = self.shard.begin(TransactionOptions {
            isolation: Isolation::Snapshot,
            durability: Durability::None,
            label: Some("the end of a lifetime".into()),
            ..TransactionOptions::default()
        });
        let (ms, offset_ms) = self.clock.hold();
        let now = Now { ms, may_be_behind: false, ahead_ms: 0, offset_ms };
        for Due { until_ms, key } in due {
            let (by_key, due) = (by_key(rows, key), by_time(rows, *until_ms, key));
            let given = txn.get_versioned(by_key.clone())?;
            let offset = txn.get_versioned(due.clone())?.filter(|(_, it)| now.has_marked(it));
            // Otherwise the key has got another lifetime since, or the clock was set.
            let is_over = |(given_ts, until): &(Timestamp, Bytes)| {
                until_of(until) == *until_ms || offset.is_some_and(|(ts, _)| ts == *given_ts)
            };
            if let Some((given_ts, until)) = given.filter(is_over) {
                if txn.written_ts(key.clone())? == Some(given_ts) {
                    txn.delete(key.clone())?;
                }
                txn.delete(by_key)?;
                txn.delete(by_time(rows, until_of(&until), key))?;
            }
            txn.delete(due)?;
        }
        let (Ordered::Pending(commit), _) = self.try_order(txn)? else { return Ok(false) };
        self.lifetimes.deleted_at.store(commit.ts().raw(), Ordering::Relaxed);
        Ok(true)
    }
}

fn by_key(rows: &Keyspace, key: &[u8]) -> Bytes {
    rows.key(&parts::row_by_key(key))
}

fn by_time(rows: &Keyspace, until_ms: u64, key: &[u8]) -> Bytes {
    rows.key(&parts::row_by_time(until_ms, key))
}

/// Returns the time and the key of a row in order of time.
fn read_by_time(row: &[u8], rows: &Keyspace) -> Result<(u64, Bytes)> {
    let torn = || Error::Invalid(format!("a row of the keyspace {NAME:?} is torn"));
    let row = row.strip_prefix(&rows.id.prefix()[..]).and_then(|row| row.strip_prefix(&[BY_TIME]));
    let (until, key) = row.and_then(|row| row.split_first_chunk()).ok_or_else(torn)?;
    Ok((u64::from_be_bytes(*until), Bytes::copy_from_slice(key)))
}

fn until_of(value: &[u8]) -> u64 {
    value.try_into().map_or(0, u64::from_be_bytes)
}
