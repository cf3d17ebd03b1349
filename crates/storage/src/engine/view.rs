//! A view: the memtables and live tables at one moment, which together hold all versions.
//!
//! ```text
//!            newest                                              oldest
//!   view 7   active C ── sealed B ── sealed A ── version {tables 3 5 8}
//!   view 8   active C ── sealed B ───────────── version {tables 3 5 8 9}      A was flushed
//!   view 9   active C ── sealed B ───────────── version {tables 9 10}         3 5 8 compacted
//!   view 10  active D ── sealed C ── sealed B ─ version {tables 9 10}         C was sealed
//! ```
//!
//! A view is replaced as a whole, never changed. A reader loads the current view and searches it
//! from left to right; whatever happens meanwhile, that view contains everything visible at the
//! reader's timestamp.
//!
//! # Invariants
//! * Every version in a memtable is newer than every version of the same key in the memtables and
//!   tables to its right: commits are put into the active memtable in the critical section that
//!   gives them their timestamps, and it is sealed in the same section. Between different keys
//!   there is no such order on a node with several groups.
//! * When a memtable leaves the view, its contents are in the tables of the same new view.

use std::sync::Arc;

use base::Timestamp;

use crate::memtable::Memtable;
use crate::version::Version;
use crate::wal::Lsn;

/// Memtables and tables of one moment.
#[derive(Clone)]
pub(crate) struct View {
    /// The memtable that receives commits.
    pub(crate) active: Arc<Memtable>,
    /// Memtables that wait to be flushed, the newest first.
    pub(crate) sealed: Vec<Arc<Sealed>>,
    /// The live tables.
    pub(crate) version: Arc<Version>,
}

/// A memtable that takes no more commits.
pub(crate) struct Sealed {
    pub(crate) memtable: Arc<Memtable>,
    /// The last commit that may have gone into it.
    pub(crate) seal_ts: Timestamp,
    /// The log position of the first record after it.
    pub(crate) log_end: Lsn,
}

impl View {
    /// Returns the memtables, the newest first.
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        let sealed = self.sealed.iter().map(|sealed| &*sealed.memtable);
        std::iter::once(&*self.active).chain(sealed)
    }

    /// Returns the view with its active memtable sealed and `next` in its place.
    pub(crate) fn seal(&self, next: Memtable, seal_ts: Timestamp, log_end: Lsn) -> View {
        let sealed = Arc::new(Sealed { memtable: self.active.clone(), seal_ts, log_end });
        View {
            active: Arc::new(next),
            sealed: std::iter::once(sealed).chain(self.sealed.iter().cloned()).collect(),
            version: self.version.clone(),
        }
    }

    /// Returns the view without its oldest sealed memtable, which is in the tables of `version`.
    pub(crate) fn flushed(&self, version: Arc<Version>) -> View {
        let mut sealed = self.sealed.clone();
        sealed.pop();
        View { active: self.active.clone(), sealed, version }
    }

    /// Returns the view with other tables of equivalent content.
    pub(crate) fn with_version(&self, version: Arc<Version>) -> View {
        View { version, ..self.clone() }
    }
}
