//! Checks the tables and value files in the background, a little at a time, and remembers damage
//! and its progress across openings.
//!
//! A file that is damaged or cannot be read gets a mark: an empty file beside it,
//! `0000000012.damaged`, for which a full disk has room, too. A mark is only a hint. The next
//! opening checks that file first, and removes the mark if the file is sound, or gone. Programs
//! that do not know marks leave them alone.
//!
//! A round goes through the files that were there at its beginning, by their numbers. Later ones
//! wait for the next round, or a busy database would never come back to its oldest files. A round
//! can take days, so the next opening goes on with it: the name of another empty file,
//! `12-99.checked`, has the number that was checked last, and the one at which the round ends.
//!
//! A damaged file is removed without a read when all its keys are erased or replaced. Damage seldom
//! comes alone, so a new round begins then, and the engine counts as damaged until that has ended.

use std::path::PathBuf;

use env::OpenMode;

use super::Engine;
use super::verify::file_numbers;
use crate::Error;
use crate::directory::{Directory, FileName, list_tables};
use crate::sync::{Mutex, Ordering, lock};

/// Time from the opening to the first round, in milliseconds: it should not slow down a start, or
/// run at all in a program that soon ends.
const FIRST_AFTER_MS: u64 = 60 * 60 * 1000;

/// Bytes that may be checked in a turn: a few megabytes a second, a terabyte in some days.
const BYTES_A_TURN: u64 = 16 << 20;

/// Upper bound for the unused part of that allowance, in bytes: more than the longest table.
const BYTES_MAX: u64 = 1 << 30;

/// Pause after all files were checked, in milliseconds: data rots over months, and an idle
/// database should take no processor time.
const REST_MS: u64 = 24 * 60 * 60 * 1000;

/// Pause before a file is checked again that could not be read, in milliseconds.
const AGAIN_MS: u64 = 60_000;

const MARK_SUFFIX: &str = ".damaged";
const PROGRESS_SUFFIX: &str = ".checked";

/// The progress of the background check of an engine. Times are those of `Clock::passed_ms`.
pub struct Scrubber {
    round: Mutex<Round>,
    doubts: Mutex<Vec<Doubt>>,
}

struct Round {
    /// How many bytes may be read now. Grows with each turn.
    allowed_bytes: u64,
    from_ms: u64,
    /// The number of its last file, once it has begun.
    until: Option<u64>,
    /// It was begun because all damaged files were gone.
    clears_damage: bool,
    /// What the file with the progress says, if there is one.
    saved: Option<Progress>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    last: u64,
    until: u64,
}

impl Progress {
    fn name(self) -> String {
        format!("{}-{}{PROGRESS_SUFFIX}", self.last, self.until)
    }

    fn parse(name: &str) -> Option<Progress> {
        let (last, until) = name.strip_suffix(PROGRESS_SUFFIX)?.split_once('-')?;
        Some(Progress { last: last.parse().ok()?, until: until.parse().ok()? })
    }
}

/// A file that counts as damaged until a check succeeds. It has a mark, or its check has failed
/// with an error that may pass, such as too many open files, or may be a bad sector.
struct Doubt {
    file: u64,
    /// `None` if this opening has not checked it yet.
    failed_ms: Option<u64>,
    what: String,
}

impl Scrubber {
    /// Begins with the files that earlier openings have marked, and with the round that they left.
    pub fn new(engine: &Engine, now_ms: u64) -> Scrubber {
        let (mut doubts, names) = (Vec::new(), names_in(&engine.directory));
        for file in names.iter().filter_map(|name| marked_file(name)) {
            if engine.has_file(file) {
                let mark = engine.mark_path(file);
                let what = format!("{}: an earlier opening found damage", mark.display());
                doubts.push(Doubt { file, failed_ms: None, what });
            } else {
                engine.remove_mark(file);
            }
        }
        let mut found = names.iter().filter_map(|name| Progress::parse(name));
        let saved = found.next();
        found.for_each(|other| _ = engine.save_progress(Some(other), None));
        engine.scrubbed.store(saved.map_or(0, |it| it.last), Ordering::Relaxed);
        let (from_ms, until) = (now_ms + FIRST_AFTER_MS, saved.map(|it| it.until));
        let round = Round { allowed_bytes: 0, from_ms, until, clears_damage: false, saved };
        Scrubber { round: Mutex::new(round), doubts: Mutex::new(doubts) }
    }

    /// Checks what is due; call it every few seconds, from one thread. `failed` gets the error of
    /// each check that fails, and has to remember damage: only other errors are tried again.
    pub fn turn(&self, engine: &Engine, now_ms: u64, mut failed: impl FnMut(Error)) {
        let mut fail = |file, error: Error| {
            engine.mark(&error);
            let is_damage = matches!(error, Error::Damaged { .. });
            let doubt = Doubt { file, failed_ms: Some(now_ms), what: error.to_string() };
            // First, so that there is no moment in which all seems well.
            failed(error);
            let mut doubts = lock(&self.doubts);
            doubts.retain(|it| it.file != file);
            doubts.extend((!is_damage).then_some(doubt));
        };
        let unread = engine.unread.swap(0, Ordering::Relaxed);
        if unread != 0 && lock(&self.doubts).iter().all(|it| it.file != unread) {
            let what = format!("{}: a read has failed", engine.mark_path(unread).display());
            lock(&self.doubts).push(Doubt { file: unread, failed_ms: None, what });
        }
        let is_due = |it: &&Doubt| it.failed_ms.is_none_or(|at| now_ms.abs_diff(at) >= AGAIN_MS);
        let due = lock(&self.doubts).iter().find(is_due).map(|it| it.file);
        if let Some(file) = due {
            match engine.scrub(file) {
                Ok(()) => {
                    engine.remove_mark(file);
                    lock(&self.doubts).retain(|it| it.file != file);
                }
                Err(error) => fail(file, error),
            }
        }
        let mut round = lock(&self.round);
        if !round.clears_damage && engine.is_all_damage_gone() {
            (round.from_ms, round.until, round.clears_damage) = (now_ms, None, true);
            engine.scrubbed.store(0, Ordering::Relaxed);
        }
        // The clock may have been set back.
        round.from_ms = round.from_ms.min(now_ms + REST_MS);
        if now_ms >= round.from_ms {
            round.go_on(engine, now_ms, fail);
        }
    }

    /// Says why a file counts as damaged until a check succeeds, if one does.
    pub fn doubt(&self) -> Option<String> {
        lock(&self.doubts).first().map(|it| it.what.clone())
    }
}

impl Round {
    /// Checks the next file. To clear damage it checks as many as the allowance lets it.
    fn go_on(&mut self, engine: &Engine, now_ms: u64, mut fail: impl FnMut(u64, Error)) {
        let newest = || file_numbers(&engine.version()).max().unwrap_or(0);
        let until = *self.until.get_or_insert_with(newest);
        self.allowed_bytes = (self.allowed_bytes + BYTES_A_TURN).min(BYTES_MAX);
        let progress = loop {
            let checked = engine.scrub_next(self.allowed_bytes);
            let is_checked = matches!(checked, Ok((_, true)));
            let last = engine.last_scrubbed();
            match checked {
                Ok((bytes, true)) => self.allowed_bytes -= bytes,
                Ok((_, false)) => {}
                Err(error) => {
                    fail(last, error);
                    self.allowed_bytes = 0;
                }
            }
            if !file_numbers(&engine.version()).any(|file| last < file && file <= until) {
                break None;
            }
            if !(is_checked && self.clears_damage) {
                break Some(Progress { last, until });
            }
        };
        if progress.is_none() {
            (self.from_ms, self.until) = (now_ms + REST_MS, None);
            engine.scrubbed.store(0, Ordering::Relaxed);
            if std::mem::take(&mut self.clears_damage) {
                engine.forget_gone_damage();
            }
        }
        self.saved = engine.save_progress(self.saved, progress);
    }
}

impl Engine {
    /// Has the next opening check a file at once, if an error says that one of the tables or value
    /// files is damaged or cannot be read. The latter may pass, so this opening checks it, too. If
    /// the disk refuses the mark, the next one finds the damage only later.
    pub fn mark_damaged(&self, error: &Error) {
        if let (Some(file), Error::Io { .. }) = (self.mark(error), error) {
            self.unread.store(file, Ordering::Relaxed);
        }
    }

    /// Returns true if this opening has found damage, unless those files are gone and a
    /// [`Scrubber`] has checked all others since.
    pub fn has_damage(&self) -> bool {
        !lock(&self.damaged).is_empty()
    }

    fn is_all_damage_gone(&self) -> bool {
        let damaged = lock(&self.damaged);
        !damaged.is_empty() && damaged.iter().all(|file| file.is_some_and(|it| !self.has_file(it)))
    }

    fn forget_gone_damage(&self) {
        let is_gone = |file: &Option<u64>| file.is_some_and(|file| !self.has_file(file));
        let gone = Vec::from_iter(lock(&self.damaged).extract_if(.., is_gone).flatten());
        gone.into_iter().for_each(|file| self.remove_mark(file));
    }

    /// Returns the number of the file, if the error is of that kind and the file is in use. A
    /// reader may still have one that was removed: that is damage which is gone.
    fn mark(&self, error: &Error) -> Option<u64> {
        let file = failed_file(error);
        let in_use = file.filter(|file| self.has_file(*file));
        in_use.inspect(|file| self.write_mark(*file));
        if matches!(error, Error::Damaged { .. }) {
            lock(&self.damaged).insert(file);
        }
        in_use
    }

    fn write_mark(&self, file: u64) {
        let disk = self.directory.disk();
        if !self.is_read_only && disk.open(&self.mark_path(file), OpenMode::CreateNew).is_ok() {
            let _ = disk.sync_dir(&self.directory.tables_path());
        }
    }

    /// Changes the file with the progress, and returns what that says then. It is not synced, and
    /// errors are ignored: they only cost checks of the same files.
    fn save_progress(&self, saved: Option<Progress>, wanted: Option<Progress>) -> Option<Progress> {
        if self.is_read_only || saved == wanted {
            return saved;
        }
        let (disk, folder) = (self.directory.disk(), self.directory.tables_path());
        if let Some(old) = saved {
            let _ = disk.remove(&folder.join(old.name()));
        }
        wanted.filter(|new| disk.open(&folder.join(new.name()), OpenMode::CreateNew).is_ok())
    }

    fn has_file(&self, file: u64) -> bool {
        file_numbers(&self.version()).any(|number| number == file)
    }

    fn remove_mark(&self, file: u64) {
        if !self.is_read_only {
            // One that stays costs another check.
            let _ = self.directory.disk().remove(&self.mark_path(file));
        }
    }

    fn mark_path(&self, file: u64) -> PathBuf {
        self.directory.tables_path().join(mark_name(file))
    }
}

/// Returns the number of the table or value file that is damaged or cannot be read, if any.
fn failed_file(error: &Error) -> Option<u64> {
    let (Error::Damaged { path, .. } | Error::Io { path, action: "read" | "open", .. }) = error
    else {
        return None;
    };
    match FileName::parse(path.file_name()?.to_str()?)? {
        FileName::Table(file) | FileName::Values(file) => Some(file),
        _ => None,
    }
}

pub(super) fn marked_files(directory: &Directory) -> Vec<u64> {
    names_in(directory).iter().filter_map(|name| marked_file(name)).collect()
}

fn marked_file(name: &str) -> Option<u64> {
    name.strip_suffix(MARK_SUFFIX)?.parse().ok()
}

fn names_in(directory: &Directory) -> Vec<String> {
    list_tables(&**directory.disk(), &directory.tables_path()).unwrap_or_default()
}

pub(super) fn mark_name(file: u64) -> String {
    format!("{file:010}{MARK_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use base::{KeyRange, Timestamp};
    use env::SimDisk;

    use super::*;
    use crate::engine::replicated::tests::{open, put};

    /// The engine counted as damaged until its next opening.
    #[test]
    fn damage_ends_although_a_read_has_met_it_after_its_table_was_removed() {
        let (engine, _) = open(&SimDisk::new());
        let (scrubber, ts) = (Scrubber::new(&engine, 0), Timestamp::from_raw(3));
        put(&engine, "a", 3);
        engine.seal_applied(ts, engine.log_next());
        engine.flush_next(Timestamp::MAX).unwrap();
        let table = file_numbers(&engine.version()).next().unwrap();
        let path = engine.directory.tables_path().join(format!("{table:010}.table"));
        let nothing = engine.begin_snapshot().unwrap();
        nothing.install(&[KeyRange::new("a", "b")], ts, Timestamp::ZERO).unwrap();
        engine.mark_damaged(&Error::Damaged { path, offset: 0, what: "a checksum".into() });
        assert!(engine.has_damage() && marked_files(&engine.directory).is_empty());
        scrubber.turn(&engine, 1, |error| panic!("{error}"));
        assert!(!engine.has_damage());
    }
}
