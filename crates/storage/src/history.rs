//! Detects timestamps that belong to another copy of the database.
//!
//! After a directory is copied, the original and the copy take different commits. A client that
//! follows the changes of one and is then connected to the other, as after a restore, asks for
//! changes since a timestamp that this copy never had: it lies in a [`Gap`].
//!
//! So the file HISTORY records its own inode number and time of creation, which no copy shares. If
//! they differ from the actual ones, the directory was copied, and new timestamps continue from the
//! present, above any that the other copy can have assigned. Each opening writes a new file: a copy
//! that is put back may overwrite the old one in place, or pass over it as unchanged.
//!
//! ```text
//!  holm history 1
//!  file 5242 1766073600123456789
//!  branch 116034600960000000 116034601000000000
//!  crc32c 1a2b3c4d
//! ```
//!
//! `file` is the inode number and the creation time in nanoseconds since 1970, `branch` the last
//! commit before a copy was made and the first timestamp after it. The last line is the masked
//! checksum of those before it. If the file is missing, an earlier program wrote the directory, or
//! the copy left it out: the file is created without a branch.
//!
//! # Not here
//! Images of whole disks and virtual machines keep both numbers, and so do copies by hard links:
//! they are not detected. Nor is a copy of an open directory that is put back in place before the
//! next opening, or one whose file an opening could not replace.

use std::fmt::Write;
use std::path::Path;

use base::{Gap, Timestamp};
use env::{Disk, FileIdentity, OpenMode};

use crate::directory::{Directory, Replacement, with_checksum, without_checksum};
use crate::{Error, Result};

/// Name of the file in the directory of a database.
pub(crate) const HISTORY_NAME: &str = "HISTORY";

const BEGINNING: &str = "holm history 1\n";

/// Maximum number of branches kept, the newest. A client that was away for longer has missed more
/// than these record.
const BRANCHES_MAX: usize = 100;

/// The branches that led to this copy, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    branches: Vec<Gap>,
}

impl History {
    /// Reads the history of a directory whose last commit is `last`, and begins a branch at `now`
    /// if the directory was copied.
    ///
    /// # Errors
    /// The system's errors. A full disk is not an error, because the next opening writes the file.
    pub(crate) fn take_up(
        directory: &Directory,
        last: Timestamp,
        now: Timestamp,
    ) -> Result<History> {
        let (disk, path) = (&**directory.disk(), directory.path().join(HISTORY_NAME));
        let (mut history, is_copy) = match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                (History::default(), false)
            }
            Err(error) => return Err(Error::io(&path, "open")(error)),
            Ok(file) => {
                let own = file.identity().map_err(Error::io(&path, "look at"))?;
                let bytes = file.read_all().map_err(Error::io(&path, "read"))?;
                match decode(&bytes) {
                    Some((history, identity)) if own.is_none_or(|own| own == identity) => {
                        // Its owner may be unable to read a file that root has written.
                        if own.is_some()
                            && !file.is_foreign()
                            && history.write(disk, directory).is_err()
                        {
                            // Either file is right, and a failing disk may still be read.
                            remove_half(disk, &path)?;
                        }
                        return Ok(history);
                    }
                    Some((history, _)) => (history, true),
                    // The content is unusable; beginning a branch is always safe.
                    None => (History::default(), true),
                }
            }
        };
        if is_copy && last > Timestamp::ZERO {
            let until = now.max(last.next()).max(history.resumed());
            history.branches.push(Gap { after: last, until });
            let surplus = history.branches.len().saturating_sub(BRANCHES_MAX);
            history.branches.drain(..surplus);
        }
        match history.write(disk, directory) {
            Err(Error::DiskFull { .. }) => remove_half(disk, &path).map(|()| history),
            written => written.map(|()| history),
        }
    }

    fn write(&self, disk: &dyn Disk, directory: &Directory) -> Result<()> {
        Replacement::write_as(disk, directory.path(), HISTORY_NAME, |file| {
            Ok(self.encode(file.identity()?.unwrap_or_default()).into_bytes())
        })?
        .switch()
    }

    /// Returns the history of a database that was filled with another one's rows up to a timestamp.
    pub(crate) fn filled(until: Timestamp) -> History {
        History { branches: vec![Gap { after: Timestamp::ZERO, until }] }
    }

    /// Returns the first timestamp of the newest branch; zero if there is none.
    pub(crate) fn resumed(&self) -> Timestamp {
        self.branches.last().map_or(Timestamp::ZERO, |branch| branch.until)
    }

    /// Returns the timestamp up to which the database was filled with the rows of another one; zero
    /// if it was not.
    pub fn filled_until(&self) -> Timestamp {
        let filled = self.branches.first().filter(|branch| branch.after == Timestamp::ZERO);
        filled.map_or(Timestamp::ZERO, |branch| branch.until)
    }

    /// Returns it with one more branch, unless that has no moments.
    pub(crate) fn with(&self, gap: Gap) -> History {
        let more = Some(gap).filter(|gap| gap.after < gap.until);
        History { branches: self.branches.iter().copied().chain(more).collect() }
    }

    /// Returns the newest branch, together with earlier ones that no commit of this copy separates
    /// from it.
    pub fn last_gap(&self) -> Gap {
        let join = |earlier: Gap, later: Gap| match earlier.until < later.after {
            true => later,
            false => earlier.join(later, Timestamp::ZERO),
        };
        self.branches.iter().copied().reduce(join).unwrap_or_default()
    }

    /// If `ts` belongs to another copy, returns the timestamp from which this copy has a history
    /// again.
    pub fn elsewhere_until(&self, ts: Timestamp) -> Option<Timestamp> {
        self.branches.iter().find(|branch| branch.contains(ts)).map(|branch| branch.until)
    }

    fn encode(&self, identity: FileIdentity) -> String {
        let mut text = format!("{BEGINNING}file {} {}\n", identity.inode, identity.born_ns);
        for Gap { after, until } in &self.branches {
            let _ = writeln!(text, "branch {} {}", after.raw(), until.raw());
        }
        with_checksum(&text)
    }
}

/// Removes what a failed write of the file has left.
fn remove_half(disk: &dyn Disk, path: &Path) -> Result<()> {
    let half = path.with_extension("tmp");
    match disk.remove(&half) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io(&half, "remove")(error))
        }
        _ => Ok(()),
    }
}

impl History {
    /// Writes the history file of a copy. It matches no file, so the first opening begins a branch.
    pub(crate) fn write_copied(&self, disk: &dyn Disk, folder: &Path) -> Result<()> {
        let text = self.encode(FileIdentity::default());
        Replacement::write(disk, folder, HISTORY_NAME, text.as_bytes())?.switch()
    }
}

/// Records that a closed database has lost its commits after `kept`. Like a copy from before them,
/// it begins a branch when it is opened, after `highest`: the last timestamp that it knows of.
pub(crate) fn mark_cut(
    disk: &dyn Disk,
    folder: &Path,
    kept: Timestamp,
    highest: Timestamp,
) -> Result<()> {
    let path = folder.join(HISTORY_NAME);
    let bytes = match disk.open(&path, OpenMode::Read).and_then(|file| file.read_all()) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(Error::io(&path, "read"))?,
    };
    let mut history = decode(&bytes).map_or_else(History::default, |(history, _)| history);
    if kept < highest {
        // A branch after zero would say that the database was filled.
        let after = kept.max(Timestamp::ZERO.next());
        history.branches.push(Gap { after, until: highest.next().max(history.resumed()) });
    }
    history.write_copied(disk, folder)
}

/// Records that a closed database was filled with the rows of another one, up to a timestamp. It
/// shares no moment with that one, so none before is one to go on from.
///
/// # Errors
/// The system's errors.
pub fn mark_filled(disk: &dyn Disk, folder: &Path, until: Timestamp) -> Result<()> {
    History::filled(until).write_copied(disk, folder)
}

fn decode(bytes: &[u8]) -> Option<(History, FileIdentity)> {
    let head = without_checksum(bytes)?;
    let (mut history, mut identity) = (History::default(), None);
    for line in head.strip_prefix(BEGINNING)?.lines() {
        let mut words = line.split(' ');
        let what = words.next()?;
        let (first, second) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        match what {
            "file" => identity = Some(FileIdentity { inode: first, born_ns: second }),
            "branch" => history.branches.push(Gap {
                after: Timestamp::from_raw(first),
                until: Timestamp::from_raw(second),
            }),
            _ => return None,
        }
    }
    Some((history, identity?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::SimDisk;

    use super::*;
    use crate::directory::{CreateMode, copy_file};

    fn take_up(disk: &SimDisk, last: u64, now: u64) -> History {
        let mode = CreateMode::IfMissing;
        let disk = Arc::new(disk.clone());
        let directory = Directory::open_or_create(disk, Path::new("db"), mode, "", [7; 16]);
        let (last, now) = (Timestamp::from_raw(last), Timestamp::from_raw(now));
        History::take_up(&directory.unwrap(), last, now).unwrap()
    }

    #[test]
    fn a_filled_database_shares_no_moment_and_nor_does_its_copy() {
        let disk = SimDisk::new();
        take_up(&disk, 0, 10);
        mark_filled(&disk, Path::new("db"), Timestamp::from_raw(20)).unwrap();
        take_up(&disk, 20, 30).write_copied(&disk, Path::new("db")).unwrap();
        let history = take_up(&disk, 40, 50);
        let until = |ts| history.elsewhere_until(Timestamp::from_raw(ts)).map(Timestamp::raw);
        assert_eq!([5, 20, 25, 35, 45].map(until), [Some(20), None, Some(30), None, Some(50)]);
    }

    #[test]
    fn a_database_filled_from_one_that_is_ahead_goes_on_from_there() {
        let disk = SimDisk::new();
        take_up(&disk, 0, 10);
        mark_filled(&disk, Path::new("db"), Timestamp::from_raw(90)).unwrap();
        assert_eq!(take_up(&disk, 20, 30).resumed().raw(), 90);
    }

    #[test]
    fn the_last_gap_has_no_moment_of_this_copy() {
        let gap = |(after, until)| Gap {
            after: Timestamp::from_raw(after),
            until: Timestamp::from_raw(until),
        };
        let last =
            |all: &[_]| History { branches: all.iter().copied().map(gap).collect() }.last_gap();
        assert_eq!(last(&[]), Gap::default());
        assert_eq!(last(&[(0, 20), (20, 30), (20, 40)]), gap((0, 40)));
        assert_eq!(last(&[(0, 20), (20, 30), (35, 40)]), gap((35, 40)));
    }

    /// As `cp` and `rsync --inplace` do it: the file keeps its inode.
    #[test]
    fn a_copy_that_is_written_over_its_original_begins_a_branch() {
        let (disk, path) = (SimDisk::new(), Path::new("db").join(HISTORY_NAME));
        take_up(&disk, 0, 10);
        let copy = disk.read_file(&path).unwrap();
        assert_eq!(take_up(&disk, 20, 30), History::default());
        disk.write_file(&path, &copy).unwrap();
        assert_eq!(take_up(&disk, 20, 50).resumed().raw(), 50);
    }

    #[test]
    fn a_file_that_is_right_need_not_be_replaced() {
        let disk = SimDisk::new();
        take_up(&disk, 0, 10);
        let opened = Directory::open_existing(Arc::new(disk.clone()), Path::new("db"), "").unwrap();
        disk.fail_at(disk.operations() + 1, std::io::ErrorKind::Other);
        let (last, now) = (Timestamp::from_raw(20), Timestamp::from_raw(30));
        assert_eq!(History::take_up(&opened, last, now).unwrap(), History::default());
    }

    #[test]
    fn only_a_copy_begins_a_branch() {
        let disk = SimDisk::new();
        assert_eq!(take_up(&disk, 0, 10), History::default());
        assert_eq!(take_up(&disk, 20, 30), History::default(), "it is the same file");
        let (path, copy) = (Path::new("db/HISTORY"), Path::new("copy"));
        for (last, now, resumed) in [(20, 50, 50), (60, 40, 61)] {
            copy_file(&disk, path, copy).unwrap();
            disk.rename(copy, path).unwrap();
            let history = take_up(&disk, last, now);
            assert_eq!(history.resumed().raw(), resumed);
            assert_eq!(take_up(&disk, last, now + 100), history, "it was written down");
        }
        let history = take_up(&disk, 70, 80);
        let until = |ts| history.elsewhere_until(Timestamp::from_raw(ts)).map(Timestamp::raw);
        assert_eq!(
            [20, 21, 49, 50, 60, 61].map(until),
            [None, Some(50), Some(50), None, None, None]
        );
    }

    #[test]
    fn the_file_is_text_that_vouches_for_itself() {
        let branch = Gap { after: Timestamp::from_raw(3), until: Timestamp::from_raw(9) };
        let history = History { branches: vec![branch] };
        let identity = FileIdentity { inode: 5, born_ns: 6 };
        let text = history.encode(identity);
        assert!(text.starts_with("holm history 1\nfile 5 6\nbranch 3 9\ncrc32c "), "{text}");
        assert_eq!(decode(text.as_bytes()), Some((history, identity)));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert_eq!(decode(&bytes), None, "byte {at}");
            assert_eq!(decode(&text.as_bytes()[..at]), None, "cut at {at}");
        }
    }
}
