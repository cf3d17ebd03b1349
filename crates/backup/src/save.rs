//! Making a backup: all rows, or those that have changed since the last one.
//!
//! ```text
//!   database ──► rows, in order ──► 16 MB ──► packed, sealed ──► written      three at a time
//!                                                  note how far it is ──► unfinished/ID.json
//!   all are there ──► sets/ID.json ──► the database may forget what was before
//! ```
//!
//! Everything is read at one timestamp. From there on the database keeps what is overwritten, under
//! a hold, so that the next backup can ask for the changes, and an interrupted one can go on.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::Timestamp;
use chrono::{DateTime, Utc};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use holm_client::{Bytes, ChangedRow, Database, Keyspace, Snapshot};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinError, JoinHandle};
use tokio_util::task::AbortOnDropHandle;

use crate::backups::{Backups, PARTS, SETS, UNFINISHED, sha256};
use crate::chain::{is_recovered_since, is_watch_too_old};
use crate::error::{Error, Result, invalid};
use crate::hex::{from_digits, to_digits};
use crate::lifetimes;
use crate::part::{CONTENTS_BYTES_MAX, Contents};
use crate::restore::in_part_at;
use crate::set::{FORMAT, Kind, Part, Set, Space};
use crate::time;

/// Bytes of rows after which a file is written.
const PART_BYTES: usize = 16 << 20;

/// Files that are packed and written at once.
const PARTS_AT_ONCE: usize = 3;

/// How often it is noted how far a backup is, and that the hold is still needed. Not after each
/// file, because the note lists all files so far.
const NOTE_EVERY: Duration = Duration::from_secs(5);

/// Pieces into which a pause for the rate is cut.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// Size of changes that are never worth a full backup, however small the last one was.
const CHANGES_BYTES_MIN: u64 = 1 << 20;

/// Number of backups of changes after which there is a full one, however small they are. A restore
/// needs each of them, and none can be pruned before.
const CHAIN_MAX: usize = 1000;

/// For how long an interrupted backup can go on.
const GOES_ON_WITHIN: Duration = Duration::from_secs(86_400);

/// For how long the hold of a backup lasts that has written nothing to go on with.
const UNNOTED_FOR: Duration = Duration::from_secs(600);

/// For how long a database keeps what a next backup needs, if none comes.
pub const KEPT_FOR: Duration = Duration::from_secs(7 * 86_400);

/// Settings of a backup.
#[derive(Clone)]
pub struct SaveOptions {
    /// Whether to read all rows, even if the changes would do.
    pub is_full: bool,
    /// Bytes of rows to read in a second, at most.
    pub rate: Option<u64>,
    /// For how long the database keeps what the next backup needs, if none comes.
    pub kept_for: Duration,
    /// Is told the rows and bytes so far.
    pub progress: Arc<dyn Fn(u64, u64) + Send + Sync>,
}

impl Default for SaveOptions {
    fn default() -> SaveOptions {
        SaveOptions {
            is_full: false,
            rate: None,
            kept_for: KEPT_FOR,
            progress: Arc::new(|_, _| {}),
        }
    }
}

/// How far a backup is that is no set yet.
#[derive(Clone, Serialize, Deserialize)]
struct Unfinished {
    set: Set,
    /// The keyspace that was being read.
    keyspace: String,
    /// The last key of it that was written, in hexadecimal digits.
    behind: Option<String>,
}

/// Returns the name of the note of an unfinished set.
fn note_of(set: &Set) -> String {
    format!("{UNFINISHED}/{}.json", set.id)
}

impl Backups {
    /// Makes a backup of a database as it is now, while it is in use. The first one has all rows.
    /// Later ones have what has changed since, unless that has become as much as a full one, there
    /// were a thousand of them, or the database does not know any more. A backup that was
    /// interrupted goes on.
    ///
    /// # Errors
    /// `Invalid` if the place has backups of another database; errors of both.
    pub async fn save(&self, db: &Database, options: &SaveOptions) -> Result<Set> {
        self.save_as_due(db, options, is_full_due).await
    }

    /// The same, with another rule for when the backup after some sets has all rows.
    pub(crate) async fn save_as_due(
        &self,
        db: &Database,
        options: &SaveOptions,
        is_due: fn(&[Set]) -> bool,
    ) -> Result<Set> {
        let sets = self.sets_to_build_on().await?;
        let wants_full = options.is_full || is_due(&sets);
        let since = self.since(db, &sets).await?.filter(|_| !wants_full);
        let is_too_old = |saved: &Result<(Set, bool)>| {
            matches!(saved, Err(Error::Database(holm_client::Error::TooOld { .. })))
        };
        let mut saved = self.save_since(db, since, options).await;
        // The database has forgotten what was deleted since then, or the moment of a full backup
        // that was interrupted, or both.
        for _ in 0..2 {
            if is_too_old(&saved) {
                saved = self.save_since(db, None, options).await;
            }
        }
        let (set, has_gone_on) = saved?;
        if !has_gone_on {
            return Ok(set);
        }
        // That one is as old as its beginning.
        match self.save_since(db, Some(set.through), options).await {
            saved if is_too_old(&saved) => Ok(self.save_since(db, None, options).await?.0),
            saved => Ok(saved?.0),
        }
    }

    /// Makes a full backup if `found`, an error of [`Backups::prune`] or [`Backups::verify`], is
    /// damage in the newest one: all later backups would build on that.
    ///
    /// # Errors
    /// As [`Backups::save`].
    pub async fn replace_damaged(
        &self,
        db: &Database,
        found: &Error,
        options: &SaveOptions,
    ) -> Result<Option<Set>> {
        let Error::Damaged { place, .. } = found else { return Ok(None) };
        let newest = self.sets().await?.into_iter().rfind(|set| set.kind == Kind::Full);
        let parts = newest.map(|set| set.parts).unwrap_or_default();
        if !parts.iter().any(|part| self.place.full(&part.name) == *place) {
            return Ok(None);
        }
        self.save(db, &SaveOptions { is_full: true, ..options.clone() }).await.map(Some)
    }

    /// Makes a backup, or goes on with one that was interrupted: then also returns true.
    pub(crate) async fn save_since(
        &self,
        db: &Database,
        since: Option<Timestamp>,
        options: &SaveOptions,
    ) -> Result<(Set, bool)> {
        let begun =
            self.unfinished(db, since, time::ago(options.kept_for.max(GOES_ON_WITHIN))).await?;
        let has_gone_on = begun.is_some();
        let earlier = match since {
            Some(since) => Some(db.at(since).await?),
            None => None,
        };
        // A hold of its own, because others may be made beside it. It is a commit, too, so that the
        // backup of an idle database is not of its last change.
        let what = if since.is_some() { "changes" } else { "all" };
        let from = match (&begun, since) {
            (_, Some(since)) => since,
            (Some((_, _, now)), None) => now.timestamp(),
            (None, None) => db.now().await?,
        };
        let keep = Keep { db, name: format!("backing-up.{}.{what}", self.id), from };
        keep.renew(has_gone_on).await?;
        let (begun, now) = match begun {
            Some((name, unfinished, now)) => (Some((name, unfinished)), now),
            None => (None, db.snapshot().await?),
        };
        // What is backed up must not be lost by the database afterwards.
        db.sync().await?;
        let keyspaces = spaces(db).await?;
        let mut from: Option<Begun> = None;
        let set = match begun {
            Some((name, mut unfinished)) => {
                // It is noted anew, under another name, in case its first program still runs.
                unfinished.set.id = new_id()?;
                self.write(&note_of(&unfinished.set), &unfinished).await?;
                // If the old note stays, it is passed over once the backup is finished.
                let _ = self.place.delete(&name).await;
                from =
                    Some((unfinished.keyspace, unfinished.behind.as_deref().and_then(from_digits)));
                unfinished.set
            }
            None => {
                let kind = if since.is_some() { Kind::Changes } else { Kind::Full };
                let mut set = new_set(db, kind, since.unwrap_or_default(), &keyspaces)?;
                set.end(now.timestamp());
                set.in_part = in_part_at(db, set.through).await?;
                set
            }
        };
        let mut writer = Writer::new(self, set, keep, options);
        if let Err(error) = writer.read(&keyspaces, earlier.as_ref(), &now, from).await {
            // If this fails, too, the next one begins further back.
            let _ = writer.break_off(&error).await;
            return Err(error);
        }
        Ok((writer.finish().await?, has_gone_on))
    }

    /// Returns what is there of backups that are not finished. A note that cannot be read is left
    /// out if it is older than `stray_before`: it would stop every pruning.
    pub(crate) async fn unfinished_sets(&self, stray_before: DateTime<Utc>) -> Result<Vec<Set>> {
        let mut found = Vec::new();
        for file in self.place.descriptions(UNFINISHED).await? {
            match self.read::<Unfinished>(&format!("{UNFINISHED}/{}", file.name)).await {
                Err(Error::Damaged { .. }) if file.changed < stray_before => {}
                read => found.extend(read?.map(|unfinished| unfinished.set)),
            }
        }
        Ok(found)
    }

    /// Returns the newest backup that can go on, with the name of its note; none of a moment before
    /// `oldest`, because each attempt renews the hold of that moment, even if the place stays full.
    async fn unfinished(
        &self,
        db: &Database,
        since: Option<Timestamp>,
        oldest: Timestamp,
    ) -> Result<Option<(String, Unfinished, Snapshot)>> {
        let mut found = Vec::new();
        for file in self.place.descriptions(UNFINISHED).await? {
            let name = format!("{UNFINISHED}/{}", file.name);
            let Ok(Some(unfinished)) = self.read::<Unfinished>(&name).await else { continue };
            let set = &unfinished.set;
            let is_ours = set.format == FORMAT && set.database == id_of(db);
            if is_ours && set.from == since.unwrap_or_default() && set.through >= oldest {
                found.push((name, unfinished));
            }
        }
        if !found.is_empty() {
            let finished = self.sets().await?;
            let span = |set: &Set| (set.kind, set.from, set.through);
            found.retain(|(_, it)| finished.iter().all(|set| span(set) != span(&it.set)));
        }
        found.sort_by_key(|(_, unfinished)| unfinished.set.through);
        while let Some((name, unfinished)) = found.pop() {
            let through = unfinished.set.through;
            // A copy of the database can read that moment, but did not have it.
            if let Ok(now) = db.at(through).await
                && !is_watch_too_old(db, through).await?
                && !is_recovered_since(db, through).await?
                && self.look_at_parts().await?(&unfinished.set)
            {
                return Ok(Some((name, unfinished, now)));
            }
        }
        Ok(None)
    }
}

/// Returns the [weight](Set::weight) of what has changed since the last full backup.
pub(crate) fn changed_bytes(sets: &[Set]) -> u64 {
    let full = sets.iter().rfind(|set| set.kind == Kind::Full);
    let full = full.map_or(Timestamp::ZERO, |full| full.through);
    let later = sets.iter().filter(|set| set.kind != Kind::Full && set.through > full);
    later.map(Set::weight).sum()
}

/// Returns true if the backup after these has all rows.
pub(crate) fn is_full_due(sets: &[Set]) -> bool {
    has_outgrown(sets, 1)
}

/// Returns true if it has them even if a full one could be made beside the log: that may be
/// interrupted again and again.
pub(crate) fn is_full_overdue(sets: &[Set]) -> bool {
    has_outgrown(sets, 2)
}

/// Returns true if the changes since the last full backup are so many times its size, or too many.
fn has_outgrown(sets: &[Set], times: u64) -> bool {
    let full = sets.iter().rfind(|set| set.kind == Kind::Full);
    let (bytes, through) = full.map_or((0, Timestamp::ZERO), |it| (it.weight(), it.through));
    let chain = sets.iter().filter(|set| set.kind == Kind::Changes && set.through > through);
    is_worth_full(bytes, changed_bytes(sets) / times) || chain.count() >= CHAIN_MAX
}

/// Returns true if so much has changed that a full backup takes no more.
pub(crate) fn is_worth_full(full_bytes: u64, changed_bytes: u64) -> bool {
    changed_bytes > full_bytes.max(CHANGES_BYTES_MIN)
}

pub(crate) fn id_of(db: &Database) -> String {
    format!("{:032x}", db.id())
}

/// Returns the keyspaces that are backed up, sorted by name.
pub(crate) async fn spaces(db: &Database) -> Result<Vec<Keyspace>> {
    let mut all = db.keyspaces().await?;
    all.retain(|space| space.name() != crate::restore::NOTES);
    Ok(all)
}

/// Returns a random name.
pub(crate) fn new_id() -> Result<String> {
    let mut random = [0; 8];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut random)
        .map_err(|_| Error::Invalid("the system gives no random numbers".into()))?;
    Ok(to_digits(&random))
}

pub(crate) fn new_set(
    db: &Database,
    kind: Kind,
    from: Timestamp,
    keyspaces: &[Keyspace],
) -> Result<Set> {
    let space = |space: &Keyspace| Space { name: space.name().into(), buckets: space.buckets() };
    Ok(Set {
        format: FORMAT,
        id: new_id()?,
        kind,
        database: id_of(db),
        program: env!("CARGO_PKG_VERSION").to_string(),
        from,
        through: from,
        time: String::new(),
        held: Timestamp::ZERO,
        keyspaces: keyspaces.iter().map(space).collect(),
        in_part: Vec::new(),
        parts: Vec::new(),
    })
}

pub(crate) fn add(contents: &mut Contents, keyspace: &str, row: &ChangedRow) {
    contents.row(keyspace, &row.key, row.value.as_deref(), row.timestamp);
}

/// Has the database keep what was overwritten since a timestamp.
struct Keep<'s> {
    db: &'s Database,
    name: String,
    from: Timestamp,
}

impl Keep<'_> {
    async fn renew(&self, can_go_on: bool) -> Result<()> {
        let lasting = if can_go_on { GOES_ON_WITHIN } else { UNNOTED_FOR };
        Ok(self.db.hold(&self.name, self.from, Some(lasting)).await?)
    }
}

/// A keyspace, and the last key of it that was read.
type Reached = (String, Option<Bytes>);

/// The same of a backup that was interrupted.
type Begun = (String, Option<Vec<u8>>);

/// A file, and how far the rows in it reach.
type Written = (Result<Part>, Reached);

/// One on its way. It ends with its backup, or those of failed attempts would pile up.
type Writing = AbortOnDropHandle<Written>;

/// Writes the rows of a set.
struct Writer<'s> {
    backups: &'s Backups,
    set: Set,
    contents: Contents,
    keep: Keep<'s>,
    options: &'s SaveOptions,
    /// Files that are being written, in order, and how far the rows in them reach.
    writing: FuturesOrdered<Writing>,
    begun: Instant,
    noted: Instant,
    /// How far the files of the set reach, if that is not noted yet.
    reached: Option<Reached>,
    /// Whether there is a note. The first file is noted at once.
    is_noted: bool,
    /// Number of files so far, and the rows and bytes that were read.
    parts: usize,
    rows: u64,
    bytes: u64,
}

impl<'s> Writer<'s> {
    fn new(backups: &'s Backups, set: Set, keep: Keep<'s>, options: &'s SaveOptions) -> Writer<'s> {
        let now = Instant::now();
        let (parts, rows) = (set.parts.len(), set.rows());
        Writer {
            backups,
            set,
            contents: Contents::default(),
            keep,
            options,
            writing: FuturesOrdered::new(),
            begun: now,
            noted: now,
            reached: None,
            is_noted: parts > 0,
            parts,
            rows,
            bytes: 0,
        }
    }

    /// Reads the rows of keyspaces, or their changes since an earlier moment, and writes them.
    async fn read(
        &mut self,
        keyspaces: &[Keyspace],
        earlier: Option<&Snapshot>,
        now: &Snapshot,
        mut from: Option<Begun>,
    ) -> Result<()> {
        let all = lifetimes::Rows::of(self.keep.db).into_iter().map(|rows| (String::new(), rows.0));
        let all = all.chain(keyspaces.iter().map(|space| (space.name().into(), space.clone())));
        let names: HashMap<u32, &str> =
            keyspaces.iter().map(|space| (space.number(), space.name())).collect();
        for (name, keyspace) in all {
            let behind = match &from {
                Some((place, _)) if *place != name => continue,
                _ => from.take().and_then(|(_, behind)| behind),
            };
            let is_lifetimes = name.is_empty();
            let range = if is_lifetimes { lifetimes::by_key() } else { (..).into() };
            let mut rows = now.changes(&keyspace, range, earlier).behind(behind);
            loop {
                let page = match rows.next_page().await {
                    Err(holm_client::Error::NoSuchKeyspace { .. }) if is_lifetimes => break,
                    page => page?,
                };
                if page.is_empty() {
                    break;
                }
                for row in &page {
                    match is_lifetimes {
                        true => lifetimes::add(&mut self.contents, &names, row),
                        false => add(&mut self.contents, &name, row),
                    }
                }
                let last = page.last().map(|row| row.key.clone());
                self.step(&name, last).await?;
            }
        }
        Ok(())
    }

    /// Notes all files after an error, or each attempt would leave more of them. Or removes the
    /// note, if the database does not have that moment any more.
    async fn break_off(&mut self, error: &Error) -> Result<()> {
        let mut is_whole = !matches!(error, Error::Place { .. } | Error::Full { .. });
        while is_whole && !self.writing.is_empty() {
            let next = self.writing.next().await;
            is_whole = self.add_written(next).is_ok();
        }
        match error {
            // The files are left to `prune`: the program that has begun them may still run.
            Error::Database(holm_client::Error::TooOld { .. }) => {
                self.backups.place.delete(&note_of(&self.set)).await
            }
            // Asking a database that has failed would take as long again.
            Error::Database(_) => self.note().await,
            _ => {
                self.note().await?;
                self.keep.renew(self.is_noted).await
            }
        }
    }

    /// Writes a file if there are enough rows. `last` is the last key that was read.
    async fn step(&mut self, keyspace: &str, last: Option<Bytes>) -> Result<()> {
        let options = self.options;
        let bytes = self.bytes + self.contents.bytes.len() as u64;
        (options.progress)(self.rows + self.contents.rows, bytes);
        if let Some(rate) = options.rate.filter(|rate| *rate > 0) {
            let due = Duration::from_secs_f64(bytes as f64 / rate as f64);
            let pause = due.saturating_sub(self.begun.elapsed());
            if pause >= PAUSE_MIN {
                tokio::time::sleep(pause).await;
            }
        }
        if self.contents.bytes.len() >= PART_BYTES {
            self.write(keyspace, last);
        }
        while self.writing.len() >= PARTS_AT_ONCE {
            let next = self.next_written().await?;
            self.add_written(next)?;
        }
        while let Some(next @ Some(_)) = self.writing.next().now_or_never() {
            self.add_written(next)?;
        }
        let is_first = !self.is_noted && self.reached.is_some();
        if is_first || self.noted.elapsed() >= NOTE_EVERY {
            self.keep.renew(self.is_noted || is_first).await?;
            self.note().await?;
            self.noted = Instant::now();
        }
        Ok(())
    }

    fn write(&mut self, keyspace: &str, last: Option<Bytes>) {
        let contents = std::mem::take(&mut self.contents);
        self.rows += contents.rows;
        self.bytes += contents.bytes.len() as u64;
        let name = format!("{PARTS}/{}-{:06}", self.set.id, self.parts);
        self.parts += 1;
        let place = (keyspace.to_string(), last);
        let written = self.backups.write_part(name, contents);
        let task = tokio::spawn(written.map(|part| (part, place)));
        self.writing.push_back(AbortOnDropHandle::new(task));
    }

    /// Waits for the oldest file, which may take longer than the hold lasts.
    async fn next_written(&mut self) -> Result<Option<std::result::Result<Written, JoinError>>> {
        loop {
            match tokio::time::timeout(UNNOTED_FOR / 4, self.writing.next()).await {
                Ok(next) => return Ok(next),
                Err(_) => self.keep.renew(self.is_noted).await?,
            }
        }
    }

    /// Adds the oldest file to the set once it is written.
    fn add_written(&mut self, next: Option<std::result::Result<Written, JoinError>>) -> Result<()> {
        let Some(written) = next else { return Ok(()) };
        let written = written.map_err(|error| Error::Invalid(error.to_string()));
        let written = written.and_then(|(part, reached)| Ok((part?, reached)));
        // Later files must not be noted: the next attempt would go on behind the gap.
        let (part, reached) = written.inspect_err(|_| self.writing = Default::default())?;
        self.set.parts.push(part);
        self.reached = Some(reached);
        Ok(())
    }

    /// Notes how far the set is.
    async fn note(&mut self) -> Result<()> {
        let Some((keyspace, last)) = self.reached.take() else { return Ok(()) };
        let behind = last.as_deref().map(to_digits);
        let note = Unfinished { set: self.set.clone(), keyspace, behind };
        self.is_noted = true;
        self.backups.write(&note_of(&self.set), &note).await
    }

    /// Writes the rest, and the description.
    async fn finish(mut self) -> Result<Set> {
        if !self.contents.bytes.is_empty() {
            self.write("", None);
        }
        while let Some(written) = self.next_written().await? {
            let (part, _) = written.map_err(|error| Error::Invalid(error.to_string()))?;
            self.set.parts.push(part?);
        }
        // Another program may have gone on with this backup, and that one may have been pruned.
        if !self.backups.look_at_parts().await?(&self.set) {
            let place = self.backups.place.name().to_string();
            let what = "files of this backup were removed while it was made: run it again".into();
            return Err(Error::Place { place, what });
        }
        let held = self.backups.held(self.keep.db).await?;
        self.set.held = held.map_or(Timestamp::ZERO, |hold| hold.from);
        let set = &self.set;
        self.backups.write(&format!("{SETS}/{}.json", set.id), set).await?;
        self.backups.let_go(self.keep.db, set.through, self.options.kept_for).await?;
        self.keep.db.release_hold(&self.keep.name).await?;
        // The backup is whole. A note that stays is passed over, and pruning deletes it.
        let _ = self.backups.place.delete(&note_of(set)).await;
        Ok(self.set)
    }
}

impl Backups {
    /// Packs and writes a file.
    pub(crate) fn write_part(
        &self,
        name: String,
        contents: Contents,
    ) -> impl Future<Output = Result<Part>> + Send + 'static {
        let (place, key) = (self.place.clone(), self.key.clone());
        async move {
            let (rows, unpacked) = (contents.rows, contents.bytes.len() as u64);
            if unpacked > CONTENTS_BYTES_MAX {
                return invalid(format!(
                    "{unpacked} bytes have changed at once, more than a file of a backup holds: \
                     run the backup again"
                ));
            }
            let packing: JoinHandle<Result<_>> = tokio::task::spawn_blocking(move || {
                let file = contents.pack(&name, key.as_deref())?;
                Ok((sha256(&file), file, name))
            });
            let packed = packing.await.map_err(|error| Error::Invalid(error.to_string()))?;
            let (sha256, file, name) = packed?;
            let bytes = file.len() as u64;
            place.put(&name, file).await?;
            Ok(Part { name, rows, bytes, unpacked, sha256 })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each read all descriptions, so a month of backups took time with its square.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_backup_reads_some_known_descriptions_and_meets_damage_in_time() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
        let db = Database::open(&path("db")).await.unwrap();
        let rows = db.keyspace("rows").await.unwrap();
        let backups = Backups::open_or_create(&path("backups"), None).await.unwrap();
        let save = async || {
            db.put(&rows, "k", "v").await.unwrap();
            backups.save(&db, &SaveOptions::default()).await
        };
        let mut made = Vec::new();
        for _ in 0..10 {
            made.push(save().await.unwrap());
        }
        let mut unnoticed = 0;
        for set in &made[..8] {
            let file = path(&format!("backups/{SETS}/{}.json", set.id));
            let whole = std::fs::read(&file).unwrap();
            std::fs::write(&file, "damaged").unwrap();
            assert!(backups.sets().await.is_err());
            let mut before = 0;
            while backups.sets_to_build_on().await.is_ok() {
                before += 1;
                assert!(before < 6, "it is never read again");
            }
            unnoticed += before;
            std::fs::write(&file, whole).unwrap();
            assert_eq!(backups.sets_to_build_on().await.unwrap().len(), 10);
        }
        assert!(unnoticed > 0, "all are read each time");
    }

    /// The note lists all files, so one after each file took time and space with their square.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_note_is_written_at_intervals_and_not_after_each_file() {
        let folder = tempfile::TempDir::new().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
        let db = Database::open(&path("db")).await.unwrap();
        let backups = Backups::open_or_create(&path("backups"), None).await.unwrap();
        let set = new_set(&db, Kind::Full, Timestamp::ZERO, &[]).unwrap();
        let keep = Keep { db: &db, name: "backing-up".into(), from: db.now().await.unwrap() };
        let options = SaveOptions::default();
        let mut writer = Writer::new(&backups, set, keep, &options);
        let mut noted_parts = Vec::new();
        for n in 0..11 {
            // The last file is written when a note is due.
            let now = Instant::now();
            writer.noted = if n < 10 { now + NOTE_EVERY * 100 } else { now - NOTE_EVERY };
            writer.contents.row("keys", &[n], Some(b"value"), Timestamp::ZERO);
            writer.write("keys", Some(Bytes::copy_from_slice(&[n])));
            // Returns when at most two files are being written.
            writer.step("keys", None).await.unwrap();
            let sets = backups.unfinished_sets(DateTime::UNIX_EPOCH).await.unwrap();
            noted_parts.push(sets.first().map_or(0, |set| set.parts.len()));
        }
        assert!((1..=3).contains(&noted_parts[9]), "{noted_parts:?}");
        assert!(noted_parts[10] >= 9, "{noted_parts:?}");
    }

    /// The next attempt went on behind the file that had failed, and the backup lacked its rows.
    #[tokio::test]
    async fn no_file_is_noted_behind_one_that_has_failed() {
        let folder = tempfile::TempDir::new().unwrap();
        let path = |name| folder.path().join(name).to_str().unwrap().to_string();
        let db = Database::open(&path("db")).await.unwrap();
        let backups = Backups::open_or_create(&path("backups"), None).await.unwrap();
        let set = new_set(&db, Kind::Full, Timestamp::ZERO, &[]).unwrap();
        let keep = Keep { db: &db, name: "test".into(), from: db.now().await.unwrap() };
        let options = SaveOptions::default();
        let mut writer = Writer::new(&backups, set, keep, &options);
        writer.write("later", None);
        let failed = (Err(Error::Invalid("no memory".into())), ("earlier".to_string(), None));
        let error = writer.add_written(Some(Ok(failed))).unwrap_err();
        writer.break_off(&error).await.unwrap();
        assert!(writer.set.parts.is_empty() && writer.reached.is_none());
    }

    /// A shard that replaces a lost one answers `TooOld`, so each later attempt would fail, too.
    #[tokio::test]
    async fn a_backup_goes_on_after_an_error_unless_its_moment_is_lost() {
        let folder = tempfile::TempDir::new().unwrap();
        let path = |name| folder.path().join(name).to_str().unwrap().to_string();
        let db = Database::open(&path("db")).await.unwrap();
        let backups = Backups::open_or_create(&path("backups"), None).await.unwrap();
        let (now, options) = (db.snapshot().await.unwrap(), SaveOptions::default());
        let from = now.timestamp();
        let mut set = new_set(&db, Kind::Full, Timestamp::ZERO, &[]).unwrap();
        set.end(from);
        let keep = Keep { db: &db, name: "test".into(), from };
        let mut writer = Writer::new(&backups, set, keep, &options);
        writer.write("a", None);
        let mut goes_on_after = async |error| {
            writer.break_off(&Error::Database(error)).await.unwrap();
            backups.unfinished(&db, None, Timestamp::ZERO).await.unwrap().is_some()
        };
        assert!(goes_on_after(holm_client::Error::Finished).await);
        let too_old = backups.unfinished(&db, None, from.next()).await.unwrap();
        assert!(too_old.is_none(), "a place that stayed full kept its moment for ever");
        assert!(
            !goes_on_after(holm_client::Error::TooOld { asked: from, oldest: from.next() }).await
        );
    }
}
