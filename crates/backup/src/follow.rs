//! A backup that goes on: every change is kept, so that any moment can be restored.
//!
//! ```text
//!   watches ──► each change ──► the log of the last minutes ──► written anew as it grows
//!
//!   sets/    5-6      then 5-7 in its place, 5-8, … 5-31: full, the next one begins: 31-32
//! ```
//!
//! The newest log is small and replaced every few seconds, so there are few sets, and what is
//! written again stays below a limit.
//!
//! A log is known to be complete up to a timestamp only if the database has issued that, because a
//! later commit could still get a lower one than a clock says. A quiet database issues none. So a
//! log that is written although nothing has changed begins with a commit, that of the hold.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use base::Timestamp;
use futures_util::{FutureExt, TryFutureExt};
use holm_client::{Bytes, Database, Keyspace, Watch, WatchFrom};

use crate::backups::{Backups, SETS};
use crate::beside::{Beside, Running};
use crate::chain::{is_copy, is_recovered_since};
use crate::error::{Error, Result, invalid};
use crate::lifetimes;
use crate::log::Log;
use crate::replaced::{Replaced, split_off_replaced};
use crate::restore::in_part_at;
use crate::save::{
    SaveOptions, changed_bytes, is_full_due, is_full_overdue, is_worth_full, new_set, spaces,
};
use crate::seen::Seen;
use crate::set::{Kind, Set};
use crate::time;

/// How often the log is written if nothing has changed.
const QUIET: Duration = Duration::from_secs(60);

/// How long a program may have been away that goes on with each change. After a longer time it
/// begins with what has changed altogether, because it takes less.
const AWAY_MAX: Duration = Duration::from_secs(3600);

/// Bytes of changes after an interruption up to which each of them is read.
const CAUGHT_UP_MAX: usize = 32 << 20;

/// The time whose changes are read at once after an interruption.
const STEP: Duration = Duration::from_secs(10);

/// Steps through a time without changes grow up to this part of what is left, as a divisor.
const STEP_SHARE: u64 = 64;

/// Backups one after the other before each change is read, while much changes during each.
const SAVES_MAX: u32 = 3;

/// The time of a step from which the log counts as behind, unless the steps get shorter. Each step
/// reads what was committed during the one before.
const BEHIND: Duration = Duration::from_secs(60);

/// Pause after an error that may pass.
const AGAIN_AFTER: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });

/// Attempts after an interruption in which a database may look like a copy. A recovered cluster
/// does until its hold [`crate::RECOVERED`] is set.
const COPY_ATTEMPTS: u32 = 60;

/// Keyspaces up to which each has a watch. With more, there is a backup of what has changed every
/// minute.
const WATCHED_MAX: usize = 500;

/// How often a quiet watch is told its position, up to so many watches. Each position is a round
/// between the nodes of a cluster, so with more watches they come more seldom.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);
const PROGRESS_WATCHES: usize = 16;

/// The longest such time. A change can wait for two steps of the log, and each that much longer.
const PROGRESS_EVERY_MAX: Duration = Duration::from_secs(3);

impl Backups {
    /// Makes a backup as [`Backups::save`] does, and then keeps every change until `stop` is ready:
    /// what was committed is in the place after `every`, or with many keyspaces up to six seconds
    /// later. `told` gets each set that was written, and errors after which it goes on, such as a
    /// server that is away.
    ///
    /// # Errors
    /// As [`Backups::save`], if it makes no sense to go on. After `stop`, any that keeps the
    /// backup from reaching to its end, and `Invalid` if the first one was not finished.
    pub async fn follow(
        &self,
        db: &Database,
        every: Duration,
        options: &SaveOptions,
        stop: impl Future<Output = ()>,
        mut told: impl FnMut(std::result::Result<&Set, &Error>),
    ) -> Result<()> {
        let place = self.place.without_patience();
        let (key, id) = (self.key.clone(), self.id.clone());
        let backups = Backups { place, key, id, remembered: Default::default() };
        let mut stop = pin!(stop.fuse());
        let (mut is_stopping, mut can_watch) = (false, true);
        let mut begin = options.clone();
        let all = SaveOptions { is_full: true, ..options.clone() };
        let mut full = Beside::new();
        let (mut copy_attempts, mut in_doubt) = (0, None);
        loop {
            let run = async {
                // The full backup runs only beside a log, and keeps the past while it waits. So it
                // is dropped unless the log goes on at once.
                let mut paused = full.running.take();
                backups.settle(db, &mut in_doubt, options.kept_for).await?;
                let stop = &mut stop;
                let begun = backups.begin(
                    db,
                    (&mut begin, &mut paused),
                    &mut can_watch,
                    stop.as_mut(),
                    &mut is_stopping,
                    &mut told,
                );
                let Some(mut follower) = begun.await? else { return Ok(()) };
                full.running = paused;
                // The changes of the time away have waited long enough.
                let mut pause = Duration::ZERO;
                loop {
                    tokio::select! {
                        biased;
                        () = stop.as_mut() => is_stopping = true,
                        () = tokio::time::sleep(std::mem::replace(&mut pause, every)) => {}
                        saved = full.ended(AGAIN_AFTER) => match saved {
                            Ok(set) => {
                                (follower.full_bytes, follower.changed_bytes) = (set.weight(), 0);
                                told(Ok(&set));
                            }
                            Err(error) => told(Err(&error)),
                        },
                    }
                    let stepped = follower.step(is_stopping, &mut told).await;
                    in_doubt = follower.in_doubt.take();
                    if std::mem::take(&mut follower.needs_full) {
                        full.need();
                    }
                    if follower.has_gone_back {
                        copy_attempts = COPY_ATTEMPTS;
                    }
                    stepped?;
                    if is_stopping {
                        return Ok(());
                    }
                    let is_worth = is_worth_full(follower.full_bytes, follower.changed_bytes);
                    let save = || self.save_since(db, None, &all).map_ok(|saved| saved.0).boxed();
                    full.begin_if_due(is_worth, save);
                }
            };
            let error = match run.await {
                Ok(()) => return Ok(()),
                // The server has no watch left.
                Err(error @ Error::Database(holm_client::Error::Invalid(_)))
                    if can_watch && !is_stopping =>
                {
                    can_watch = false;
                    error
                }
                Err(error @ Error::Copy { .. }) if !is_stopping && copy_attempts > 0 => {
                    copy_attempts -= 1;
                    error
                }
                Err(error) if is_stopping || !may_pass(&error) => return Err(error),
                Err(error @ Error::Database(_)) => {
                    copy_attempts = COPY_ATTEMPTS;
                    error
                }
                Err(error) => error,
            };
            told(Err(&error));
            tokio::select! {
                () = stop.as_mut() => return Err(error),
                () = tokio::time::sleep(AGAIN_AFTER) => {}
            }
        }
    }

    /// Writes the description of a log again whose answer was lost, and moves the hold. If it is
    /// there and the hold is not at it, the backup has to begin with all rows. `log` only stays if
    /// the place fails: a database that was away may be a copy by now.
    async fn settle(&self, db: &Database, log: &mut Option<Set>, kept_for: Duration) -> Result<()> {
        let Some(set) = log.take().filter(|set| set.through >= time::ago(AWAY_MAX)) else {
            return Ok(());
        };
        let hold = self.held(db).await?.filter(|hold| hold.is_kept && hold.from == set.held);
        if hold.is_none() || is_copy(db, hold.as_ref(), &set).await? {
            return Ok(());
        }
        let (through, set) = (set.through, log.insert(set));
        self.check_is_there().await?;
        // That of a copy would be hidden behind this one, and restores would mix the two.
        let is_other = |it: &Set| it.through > set.held && it.id != set.id;
        if self.stored_sets().await?.iter().any(is_other) {
            *log = None;
            return Ok(());
        }
        self.write(&format!("{SETS}/{}.json", set.id), set).await?;
        *log = None;
        self.let_go(db, through, kept_for).await
    }

    /// Makes a backup, unless each change since the last one is still known; `None` after a stop.
    async fn begin<'f>(
        &'f self,
        db: &'f Database,
        (options, paused): (&mut SaveOptions, &mut Option<Running<'_>>),
        can_watch: &mut bool,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        is_stopping: &mut bool,
        told: &mut impl FnMut(std::result::Result<&Set, &Error>),
    ) -> Result<Option<Follower<'f>>> {
        let mut saves = 0;
        loop {
            let sets = self.sets_to_build_on().await?;
            let since = if options.is_full { None } else { self.since(db, &sets).await? };
            let is_small = *can_watch && spaces(db).await?.len() <= WATCHED_MAX;
            let since = since.filter(|since| is_small && *since >= time::ago(AWAY_MAX));
            let at = match since {
                Some(last) if !has_much_changed(db, last).await? => last,
                _ => {
                    *paused = None;
                    // The log would have to wait for a full backup, which can be made beside it.
                    let is_due = if since.is_some() { is_full_overdue } else { is_full_due };
                    let saved = tokio::select! {
                        () = stop.as_mut() => {
                            *is_stopping = true;
                            return invalid(
                                "the backup was stopped before its end: run it again to go on",
                            );
                        }
                        saved = self.save_as_due(db, options, is_due) => saved?,
                    };
                    told(Ok(&saved));
                    options.is_full = false;
                    saves += 1;
                    // It is of its beginning, and much may have changed while it was made.
                    if is_small && saves < SAVES_MAX && saved.through < time::ago(STEP) {
                        continue;
                    }
                    saved.through
                }
            };
            if is_small {
                let sets = self.stored_sets().await?;
                let (seen, (sets, left)) = (Seen::of(&sets), split_off_replaced(sets));
                let replaced = Replaced::take_over(self, &sets, left).await?;
                let full = sets.iter().rfind(|set| set.kind == Kind::Full);
                return Ok(Some(Follower {
                    backups: self,
                    db,
                    seen,
                    replaced,
                    in_doubt: None,
                    needs_full: false,
                    has_gone_back: false,
                    full_at: full.map_or(at, |full| full.through),
                    kept_for: options.kept_for,
                    feeds: BTreeMap::new(),
                    log: Log::new(at),
                    at,
                    written: Instant::now(),
                    step_took: Duration::ZERO,
                    full_bytes: full.map_or(0, Set::weight),
                    changed_bytes: changed_bytes(&sets),
                }));
            }
            tokio::select! {
                () = stop.as_mut() => {
                    *is_stopping = true;
                    told(Ok(&self.save(db, options).await?));
                    return Ok(None);
                }
                () = tokio::time::sleep(QUIET) => {}
            }
            // The server may have a watch left by now.
            *can_watch = true;
        }
    }
}

/// Keeps every change.
struct Follower<'f> {
    backups: &'f Backups,
    db: &'f Database,
    seen: Seen,
    replaced: Replaced,
    /// A log whose description may or may not be written.
    in_doubt: Option<Set>,
    /// True if a copy of the database may have written to the place.
    needs_full: bool,
    /// True if the database seems to lack what was backed up.
    has_gone_back: bool,
    /// The moment of the full backup with which it has begun.
    full_at: Timestamp,
    kept_for: Duration,
    /// By keyspace; that of lifetimes has no name.
    feeds: BTreeMap<String, Watch>,
    log: Log,
    /// Everything up to here is in the log.
    at: Timestamp,
    written: Instant,
    step_took: Duration,
    /// Size of the last full backup, and of what has changed since.
    full_bytes: u64,
    changed_bytes: u64,
}

impl Follower<'_> {
    /// Adds what was committed by now to the log, and writes it.
    async fn step(
        &mut self,
        is_last: bool,
        told: &mut impl FnMut(std::result::Result<&Set, &Error>),
    ) -> Result<()> {
        let begun = Instant::now();
        let is_due = is_last || self.written.elapsed() >= QUIET;
        if is_due {
            self.checked_hold().await?;
            // The hold does not move: what it keeps is needed until the log is written.
            self.backups.let_go(self.db, self.through(), self.kept_for).await?;
        }
        let until = self.db.now().await?;
        // One that is not there yet has no changes up to `until`.
        let keyspaces = spaces(self.db).await?;
        if keyspaces.len() > WATCHED_MAX && !is_last {
            // Their watches would be missing for the clients of the server.
            let what = format!(
                "there are more than {WATCHED_MAX} keyspaces now, so one moment a minute is kept"
            );
            return Err(Error::Place { place: self.backups.place.name().into(), what });
        }
        let mut before = self.log.bytes();
        let mut quiet_since = self.at;
        while self.at < until {
            // After an interruption there may be enough for many logs.
            let (next, bytes) = (step_end(quiet_since, self.at, until), self.log.bytes());
            self.gather(&keyspaces, next).await?;
            if self.log.bytes() > bytes {
                quiet_since = next;
            }
            self.at = next;
            if self.log.is_full() {
                self.write(&keyspaces, told).await?;
                before = 0;
            }
        }
        if (is_due || self.log.bytes() > before) && self.at > self.through() {
            self.write(&keyspaces, told).await?;
        }
        if is_last {
            self.replaced.remove_all(self.backups).await;
            return Ok(());
        }
        while let Some(set) = self.replaced.take_due() {
            self.seen.remove(&set);
            self.backups.remove(&set).await?;
        }
        let before = std::mem::replace(&mut self.step_took, begun.elapsed());
        if falls_behind(before, self.step_took) {
            let what = format!(
                "changes come faster than each one can be kept, and the backup is {} s behind: if \
                 much has changed, it goes on without the moments in between",
                self.step_took.as_secs()
            );
            return Err(Error::Place { place: self.backups.place.name().into(), what });
        }
        Ok(())
    }

    /// Returns where the hold is, before it is moved. Each move is durable, so a database whose
    /// hold is behind was put back, as from the image of a disk. Its watches do not notice that.
    async fn checked_hold(&mut self) -> Result<Timestamp> {
        let held = self.backups.held(self.db).await?.map(|hold| hold.from);
        held.filter(|from| *from >= self.through()).ok_or_else(|| {
            self.has_gone_back = true;
            let what = format!(
                "the hold {} is gone, or behind the last backup: it was changed, or the database \
                 has gone back to an earlier state",
                self.backups.hold_name()
            );
            Error::Place { place: self.backups.place.name().into(), what }
        })
    }

    /// Returns the timestamp up to which the backup is written.
    fn through(&self) -> Timestamp {
        self.log.written.as_ref().map_or(self.log.from, |set| set.through)
    }

    /// Adds all changes up to a timestamp to the log.
    async fn gather(&mut self, keyspaces: &[Keyspace], until: Timestamp) -> Result<()> {
        let names: HashMap<u32, &str> =
            keyspaces.iter().map(|space| (space.number(), space.name())).collect();
        let from = WatchFrom::After(self.at);
        if !self.feeds.contains_key("")
            && let Some(rows) = lifetimes::Rows::of(self.db)
        {
            match self.db.watch(&rows.0, lifetimes::by_key(), from).await {
                Ok(feed) => drop(self.feeds.insert(String::new(), feed)),
                // No key ever had one.
                Err(holm_client::Error::NoSuchKeyspace { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        for space in keyspaces {
            if !self.feeds.contains_key(space.name()) {
                let feed = self.db.watch(space, .., from).await?;
                self.feeds.insert(space.name().to_string(), feed);
            }
        }
        let every = progress_every(self.feeds.len());
        for (name, feed) in &mut self.feeds {
            feed.set_progress_every(every);
            while let Some(set) = feed.next_change_until(until).await? {
                for change in &set.changes {
                    let value = change.value.as_deref();
                    if !name.is_empty() {
                        self.log.rows.rest.row(name, &change.key, value, set.ts);
                        self.log.rows.write_if_full(self.backups).await?;
                    } else if let Some((keyspace, key, until_ms)) =
                        lifetimes::read(&names, &change.key, value)
                    {
                        self.log.lifetimes.rest.lifetime(keyspace, key, until_ms, set.ts);
                        self.log.lifetimes.write_if_full(self.backups).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes the log in place of the one before it, and begins the next if it is time.
    async fn write(
        &mut self,
        keyspaces: &[Keyspace],
        told: &mut impl FnMut(std::result::Result<&Set, &Error>),
    ) -> Result<()> {
        if is_recovered_since(self.db, self.full_at).await? {
            let what = "the cluster was recovered, so a full backup follows".to_string();
            return Err(Error::Place { place: self.backups.place.name().into(), what });
        }
        self.needs_full |= self.seen.look(self.backups, self.db, self.through()).await?;
        // A backup must not have what the database can still lose.
        self.db.sync().await?;
        let held = self.checked_hold().await?;
        let Follower { backups, db, log, at, .. } = self;
        let mut set = new_set(db, Kind::Log, log.from, keyspaces)?;
        set.end(*at);
        set.in_part = in_part_at(db, *at).await?;
        set.held = held;
        let begun = Instant::now();
        log.fill(backups, &mut set).await?;
        let took = begun.elapsed();
        let written = backups.write(&format!("{SETS}/{}.json", set.id), &set).await;
        written.inspect_err(|_| self.in_doubt = Some(set.clone()))?;
        // At once: a program that ends in between has to begin with all rows.
        backups.let_go(db, *at, self.kept_for).await?;
        self.changed_bytes += set.weight();
        self.written = Instant::now();
        self.seen.add(&set);
        if let Some(before) = log.written.replace(set.clone()) {
            self.changed_bytes = self.changed_bytes.saturating_sub(before.weight());
            self.replaced.add(before);
        }
        if log.ends(took) {
            *log = Log::new(*at);
        }
        told(Ok(&set));
        Ok(())
    }
}

/// Returns how often each of so many watches is told its position. It grows in few steps, because a
/// watch begins anew at each.
fn progress_every(watches: usize) -> Duration {
    let factor = watches.div_ceil(PROGRESS_WATCHES).next_power_of_two();
    (PROGRESS_EVERY * factor as u32).min(PROGRESS_EVERY_MAX)
}

/// Returns true if two steps in a row that took so long show that the log does not catch up.
fn falls_behind(before: Duration, last: Duration) -> bool {
    BEHIND <= before && before <= last
}

/// Returns up to where changes are read next. None were found from `quiet_since` to `at`: the clock
/// may have been set forward by years.
fn step_end(quiet_since: Timestamp, at: Timestamp, until: Timestamp) -> Timestamp {
    let quiet_ms = at.wall_ms() - quiet_since.wall_ms();
    let step_ms = quiet_ms.min((until.wall_ms() - at.wall_ms()) / STEP_SHARE);
    Timestamp::from_parts(at.wall_ms() + step_ms.max(STEP.as_millis() as u64), 0).min(until)
}

/// Returns true if so much has changed since a timestamp that the server would read it again and
/// again to bring it into order.
async fn has_much_changed(db: &Database, since: Timestamp) -> Result<bool> {
    let (then, now) = (db.at(since).await?, db.snapshot().await?);
    let mut bytes = 0;
    let lifetimes = lifetimes::Rows::of(db).map(|rows| (rows.0, lifetimes::by_key()));
    let others = spaces(db).await?.into_iter().map(|space| (space, (..).into()));
    for (space, range) in lifetimes.into_iter().chain(others) {
        let mut rows = now.changes(&space, range, Some(&then));
        loop {
            let page = match rows.next_page().await {
                // An empty shard has replaced a lost one.
                Err(holm_client::Error::TooOld { .. }) => return Ok(true),
                // No key ever had a lifetime.
                Err(holm_client::Error::NoSuchKeyspace { .. }) => break,
                page => page?,
            };
            if page.is_empty() {
                break;
            }
            let sizes =
                page.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len));
            bytes += sizes.sum::<usize>();
            if bytes > CAUGHT_UP_MAX {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns true if it is worth trying again after an error.
fn may_pass(error: &Error) -> bool {
    match error {
        Error::Place { .. } | Error::Full { .. } => true,
        Error::Database(error) => {
            !matches!(error, holm_client::Error::Denied(_) | holm_client::Error::Invalid(_))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_log_in_doubt_is_only_written_if_no_other_program_has_gone_on() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
        let db = Database::open(&path("db")).await.unwrap();
        let backups = Backups::open_or_create(&path("backups"), None).await.unwrap();
        let next_log = async |from| {
            db.hold("a-commit", from, Some(Duration::ZERO)).await.unwrap();
            let mut log = Set { held: from, ..new_set(&db, Kind::Log, from, &[]).unwrap() };
            log.end(db.now().await.unwrap());
            log
        };
        let ends_after = async |log: &Set| {
            backups.settle(&db, &mut Some(log.clone()), AWAY_MAX).await.unwrap();
            let newest = backups.sets().await.unwrap().pop().unwrap();
            [newest.through, backups.held(&db).await.unwrap().unwrap().from]
        };
        let full = backups.save(&db, &SaveOptions::default()).await.unwrap();
        let first = next_log(full.through).await;
        assert_eq!(ends_after(&first).await, [first.through; 2]);
        let (other, own) = (next_log(first.through).await, next_log(first.through).await);
        backups.write(&format!("{SETS}/{}.json", other.id), &other).await.unwrap();
        assert_eq!(ends_after(&own).await, [other.through, first.through]);
    }

    /// Returns a database with a backup, and so many values of 512 KiB after that.
    async fn changed(folder: &std::path::Path, values: u32) -> (Database, Backups) {
        let path = |name: &str| folder.join(name).to_str().unwrap().to_string();
        let db = Database::open(&path("db")).await.unwrap();
        let backups = Backups::open_or_create(&path("backups"), None).await.unwrap();
        backups.save(&db, &SaveOptions::default()).await.unwrap();
        fill(&db, values).await;
        (db, backups)
    }

    async fn fill(db: &Database, values: u32) {
        let keyspace = db.keyspace("rows").await.unwrap();
        for key in 0..values {
            // They must not get smaller when they are packed.
            let mut value = vec![0; 512 << 10];
            ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut value).unwrap();
            db.put(&keyspace, key.to_string(), value).await.unwrap();
        }
    }

    /// It waited with its snapshot for as long as the place was away, and no garbage was collected.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_backup_ends_while_its_log_cannot_go_on() {
        let folder = tempfile::tempdir().unwrap();
        let (db, backups) = changed(folder.path(), 3).await;
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        // At this rate it never gets beyond its first rows.
        let begins = tell.clone();
        let progress = std::sync::Arc::new(move |_, _| _ = begins.send("begins"));
        let options = SaveOptions { rate: Some(1), progress, ..SaveOptions::default() };
        let (sets, away) = (folder.path().join("backups/sets"), folder.path().join("away"));
        let work = async {
            let keyspace = db.keyspace("rows").await.unwrap();
            let mut until = async |wanted| {
                for _ in 0..100 {
                    db.put(&keyspace, "a", "1").await.unwrap();
                    let mut all = Vec::new();
                    told.recv_many(&mut all, usize::MAX).await;
                    if all.contains(&wanted) {
                        return;
                    }
                }
                panic!("it never {wanted}");
            };
            until("begins").await;
            std::fs::rename(&sets, &away).unwrap();
            std::fs::write(&sets, "no folder").unwrap();
            until("fails").await;
            until("fails").await;
            std::fs::remove_file(&sets).unwrap();
            std::fs::rename(&away, &sets).unwrap();
            until("begins").await;
        };
        let tell = |set: std::result::Result<&Set, &Error>| {
            _ = tell.send(if set.is_ok() { "saves" } else { "fails" });
        };
        let (every, never) = (Duration::from_millis(1), std::future::pending());
        tokio::select! {
            biased;
            () = work => {}
            ended = backups.follow(&db, every, &options, never, tell) => panic!("{ended:?}"),
        }
    }

    /// No change was saved until all rows were, which can take hours.
    #[tokio::test(flavor = "multi_thread")]
    async fn after_an_interruption_the_log_waits_only_for_a_full_backup_that_is_overdue() {
        for (values, kind) in [(3, Kind::Changes), (5, Kind::Full)] {
            let folder = tempfile::tempdir().unwrap();
            let ((db, backups), options) =
                (changed(folder.path(), values).await, Default::default());
            backups.save(&db, &options).await.unwrap();
            fill(&db, (CAUGHT_UP_MAX >> 19) as u32 + 1).await;
            let (mut kinds, saved) = (Vec::new(), tokio::sync::Notify::new());
            let tell = |set: std::result::Result<&Set, &Error>| {
                kinds.push(set.unwrap().kind);
                saved.notify_one();
            };
            backups.follow(&db, Duration::MAX, &options, saved.notified(), tell).await.unwrap();
            assert_eq!(kinds[0], kind);
        }
    }

    /// With 400 keyspaces, their 2,000 positions a second kept an idle cluster busy.
    #[test]
    fn many_watches_ask_for_few_positions() {
        for watches in 1..=WATCHED_MAX + 1 {
            let every = progress_every(watches);
            assert!(every.as_millis() >= 5 * watches as u128 && every <= PROGRESS_EVERY_MAX);
        }
        assert_eq!(progress_every(3), PROGRESS_EVERY);
    }

    /// It lagged more and more without a word, and the database kept all versions for it.
    #[test]
    fn a_log_falls_behind_if_its_steps_are_long_and_get_no_shorter() {
        let check =
            |before, last| falls_behind(Duration::from_secs(before), Duration::from_secs(last));
        assert!(check(60, 60) && check(70, 400));
        assert!(!check(0, 400) && !check(400, 70) && !check(20, 59));
    }

    /// All but the last hour was read at once, into a file that could be too long to restore.
    #[test]
    fn steps_are_short_while_there_are_changes_and_few_while_there_are_none() {
        let second = |second: u64| Timestamp::from_parts(1000 * second, 0);
        let (begin, years) = (second(5), second(300_000_000));
        assert_eq!(step_end(begin, begin, years), second(15));
        let next = |at: &Timestamp| (*at < years).then(|| step_end(begin, *at, years));
        assert!(std::iter::successors(Some(begin), next).count() < 1000);
    }
}
