//! What has changed between two snapshots.

use std::collections::VecDeque;

use base::{KeyRange, Timestamp};
use types::{ChangedRow, Result};

use crate::keyspace::Keyspace;
#[cfg(feature = "remote")]
use crate::remote::{as_asked, pages::Pages};
use crate::snapshot::{Core, Snapshot};

/// The rows that differ between two snapshots; see [`Snapshot::changes`].
pub struct ChangedRows<'s> {
    now: &'s Snapshot,
    /// Keeps what was deleted since then.
    since: Option<&'s Snapshot>,
    keyspace: Keyspace,
    range: KeyRange,
    /// The key behind which to go on.
    behind: Option<Vec<u8>>,
    feed: Feed<'s>,
    page: VecDeque<ChangedRow>,
}

enum Feed<'s> {
    /// Nothing was read yet.
    Unasked,
    #[cfg(feature = "embedded")]
    Embedded(holm::ChangedRows<'s>),
    #[cfg(feature = "remote")]
    Remote(Box<Pages>),
    #[cfg(not(feature = "embedded"))]
    #[expect(dead_code, reason = "has the lifetime that the other kind needs")]
    Never(&'s ()),
}

impl<'s> ChangedRows<'s> {
    pub(crate) fn new(
        now: &'s Snapshot,
        keyspace: &Keyspace,
        range: KeyRange,
        since: Option<&'s Snapshot>,
    ) -> ChangedRows<'s> {
        let (keyspace, page) = (keyspace.clone(), VecDeque::new());
        ChangedRows { now, since, keyspace, range, behind: None, feed: Feed::Unasked, page }
    }

    /// Leaves out the rows up to a key, the last one that was received: to go on after a break.
    /// Call it before taking the first row.
    pub fn behind(mut self, last: Option<Vec<u8>>) -> ChangedRows<'s> {
        self.behind = last;
        self
    }

    /// Returns the next row; `None` at the end.
    ///
    /// # Errors
    /// `TooOld` if the earlier snapshot is past the retention; disk and network errors.
    pub async fn try_next(&mut self) -> Result<Option<ChangedRow>> {
        if self.page.is_empty() {
            self.page = self.next_page().await?.into();
        }
        Ok(self.page.pop_front())
    }

    /// Returns the next rows, as many as arrive together; none at the end.
    ///
    /// # Errors
    /// As [`ChangedRows::try_next`].
    pub async fn next_page(&mut self) -> Result<Vec<ChangedRow>> {
        if !self.page.is_empty() {
            return Ok(std::mem::take(&mut self.page).into());
        }
        if let Feed::Unasked = self.feed {
            self.feed = self.begin()?;
        }
        match &mut self.feed {
            #[cfg(feature = "embedded")]
            Feed::Embedded(rows) => rows.next_page(),
            #[cfg(feature = "remote")]
            Feed::Remote(pages) => pages.next_changed(as_asked(self.now.timestamp())).await,
            _ => Ok(Vec::new()),
        }
    }

    fn begin(&self) -> Result<Feed<'s>> {
        types::check::check_range(&self.range)?;
        let since = self.since.map_or(Timestamp::ZERO, Snapshot::timestamp);
        // A shard may not have heard of a later timestamp yet.
        let since = since.min(self.now.timestamp());
        Ok(match &self.now.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(now) => {
                let keyspace = self.keyspace.embedded()?;
                if let Some(Core::Embedded(before)) = self.since.map(|it| &it.core) {
                    before.check_is_in_no_gap()?;
                }
                Feed::Embedded(now.changes_behind(
                    keyspace,
                    &self.range,
                    since,
                    self.behind.as_deref(),
                ))
            }
            #[cfg(feature = "remote")]
            Core::Remote(moment) => {
                let (remote, keyspace) = (moment.remote().clone(), self.keyspace.clone());
                let (range, behind) = (self.range.clone(), self.behind.clone());
                let pages = Pages::of_changes(remote, keyspace, range, since, behind);
                Feed::Remote(Box::new(pages))
            }
        })
    }
}
