//! Shortcuts through long chains. A counter may have a million versions in one table, and a read of
//! an old snapshot would pass each of them.
//!
//! ```text
//!   number   7─6─5─4─3─2─1─0      here every second version has one: it passes as many
//!              └──►│   └──►│      versions as the lowest bit of its number says
//!                  └──────►│
//! ```
//!
//! Versions that come out of order or at once have wrong numbers. That only makes ways longer.
//!
//! # Invariants
//! * A shortcut leads to a version of the chain. It changes only under the entry's lock, and is
//!   cleared before that version is cut off. So epochs protect it as they do `next`.
//! * Shortcuts are nested: none leads from the versions that another passes to beyond its end. So
//!   the way to a version meets all that pass it.

use std::marker::PhantomData;
use std::ptr::{self, NonNull};

use base::Timestamp;

use super::VersionRef;
use crate::memtable::sync::{MutexGuard, Ordering};

/// The distance between versions with shortcuts, a power of two.
const APART: u16 = if cfg!(test) { 2 } else { 32 };

/// Returns true if the version with a number has the room for a shortcut.
pub(super) fn has_shortcut(number: u16) -> bool {
    number != 0 && number.is_multiple_of(APART)
}

impl<'g> VersionRef<'g> {
    fn shortcut(self) -> Option<VersionRef<'g>> {
        let at = NonNull::new(self.shortcut_link()?.load(Ordering::Acquire))?;
        Some(VersionRef { at, guard: PhantomData })
    }

    /// Returns an older version, and passes only those that are newer than `ts`.
    pub(in crate::memtable) fn towards(self, ts: Timestamp) -> Option<VersionRef<'g>> {
        self.shortcut().filter(|end| end.ts() >= ts).or_else(|| self.next())
    }

    /// Returns some versions from this one on, which end with the second oldest; none if this is
    /// the oldest.
    pub(in crate::memtable) fn way_to_second_oldest(self) -> impl Iterator<Item = VersionRef<'g>> {
        let has_next = |version: &VersionRef<'g>| version.next().is_some();
        std::iter::successors(Some(self).filter(has_next), move |version| {
            version.shortcut().filter(has_next).or_else(|| version.next().filter(has_next))
        })
    }

    /// Sets the shortcut of a version that is about to be put before `head`.
    pub(super) fn aim_shortcut(self, head: VersionRef<'g>, _lock: &MutexGuard<'_, ()>) {
        let Some(link) = self.shortcut_link() else { return };
        let number = self.header().number;
        // This way takes each shortcut, so no other passes the end of the new one.
        let mut way = std::iter::successors(Some(head), |it| it.shortcut().or_else(|| it.next()));
        let length = 1 << number.trailing_zeros();
        if let Some(end) = way.find(|it| number.wrapping_sub(it.header().number) >= length) {
            link.store(end.at.as_ptr(), Ordering::Release);
        }
    }

    /// Clears the shortcuts that pass `last`, in the chain from this version on.
    pub(super) fn end_shortcuts_at(self, last: VersionRef<'g>, _lock: &MutexGuard<'_, ()>) {
        let mut next = Some(self);
        while let Some(version) = next.filter(|version| version.ts() >= last.ts()) {
            if let Some(link) = version.shortcut_link()
                && version.shortcut().is_some_and(|end| end.ts() < last.ts())
            {
                link.store(ptr::null_mut(), Ordering::Release);
            }
            next = version.towards(last.ts());
        }
    }

    /// Checks the invariants of the chain from this version on, and follows no shortcut for that.
    pub(in crate::memtable) fn check_shortcuts(self) {
        let mut ends = Vec::new();
        for version in std::iter::successors(Some(self), |version| version.next()) {
            while ends.pop_if(|end| *end == version.at).is_some() {}
            ends.extend(version.shortcut().map(|end| end.at));
        }
        assert!(ends.is_empty(), "a shortcut leads out of its chain, or crosses another");
    }
}
