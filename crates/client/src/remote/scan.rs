//! The rows of a range of a remote database, together with the transaction's own writes.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use base::KeyRange;
use types::{Result, WriteSet};

use super::Boxed;
use super::moment::Moment;
use super::overlay::{Merged, Overlay};
use super::pages::{Page, Pages};
use super::transaction::Transaction;
use crate::scan::{Asked, Row};

/// Where the rows are read.
#[derive(Clone, Copy)]
pub(crate) enum Source<'t> {
    Transaction(&'t Transaction),
    Snapshot(&'t Moment),
}

impl<'t> Source<'t> {
    fn moment(self) -> &'t Moment {
        match self {
            Source::Transaction(txn) => txn.moment(),
            Source::Snapshot(moment) => moment,
        }
    }

    async fn fetch(self, pages: Pages) -> Result<(Pages, Page)> {
        // Only the first page can be read twice.
        let again = pages.unread();
        let mut pages = Some(pages);
        let read =
            self.moment().read(|ts| pages.take().unwrap_or_else(|| again.unread()).next_at(ts));
        let Source::Transaction(txn) = self else { return read.await };
        let (checked, fetched) = tokio::join!(txn.check_early(), read);
        checked.and(fetched)
    }
}

/// The rows of a range that is being read.
pub(crate) struct Rows<'t> {
    source: Source<'t>,
    overlay: Overlay,
    fetch: Fetch<'t>,
    /// The fetched page.
    page: Page,
    /// True once the first row, or the end, was found.
    has_begun: bool,
}

/// A page that is being fetched.
type Coming<'t> = Boxed<'t, Result<(Pages, Page)>>;

/// Fetches the pages.
#[expect(clippy::large_enum_variant, reason = "a scan has one, and has it where it is itself")]
enum Fetch<'t> {
    Idle(Pages),
    Busy(Coming<'t>),
    /// The last fetch failed.
    Over,
}

impl<'t> Rows<'t> {
    pub(crate) fn begin(source: Source<'t>, asked: &Asked) -> Result<Rows<'t>> {
        if let Source::Transaction(txn) = source {
            txn.check_open()?;
        }
        let remote = source.moment().remote();
        let range = asked.keyspace.id_in(remote)?.range(&asked.range);
        let mut overlay = Overlay::new(range, asked.is_reverse);
        let (keyspace, mut range, mut limit) =
            (asked.keyspace.clone(), asked.range.clone(), asked.left);
        if let Source::Transaction(txn) = source {
            let gathered = txn.gathered();
            if let Some(read_ts) = txn.moment().get() {
                overlay.skip(&gathered.emptied, read_ts, &mut range);
            }
            limit = limit.saturating_add(overlay.first_deletions(&gathered.writes));
        }
        let mut pages = Pages::new(remote.clone(), keyspace, range, asked.is_reverse, limit);
        (pages.skips_lost, pages.is_keys_only) = (asked.skips_lost, asked.is_keys_only);
        let page = Page { rows: VecDeque::new(), is_last: false };
        Ok(Rows { source, overlay, fetch: Fetch::Idle(pages), page, has_begun: false })
    }

    /// Returns the next row.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Row>>> {
        let row = ready!(self.poll_merged(cx))?;
        if !std::mem::replace(&mut self.has_begun, true)
            && let Source::Transaction(txn) = self.source
            && let Some(read_ts) = txn.moment().get()
        {
            self.overlay.note_first(row.as_ref(), &mut txn.gathered().emptied, read_ts);
        }
        Poll::Ready(Ok(row))
    }

    fn poll_merged(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Row>>> {
        loop {
            let Page { rows, is_last } = &mut self.page;
            let merged = match self.source {
                Source::Transaction(txn) => {
                    self.overlay.next(&txn.gathered().writes, rows, *is_last)
                }
                Source::Snapshot(_) => self.overlay.next(&WriteSet::default(), rows, *is_last),
            };
            match merged {
                Merged::Row(row) => return Poll::Ready(Ok(Some(row))),
                Merged::End => return Poll::Ready(Ok(None)),
                Merged::Page => self.page = ready!(self.fetch.poll(self.source, cx))?,
            }
        }
    }

    pub(crate) fn note_scanned(&self, asked: &Asked, range: KeyRange) {
        if let Source::Transaction(txn) = self.source
            && let Ok(id) = asked.keyspace.id_in(txn.moment().remote())
        {
            txn.note_scanned(id.range(&range));
        }
    }
}

impl<'t> Fetch<'t> {
    fn poll(&mut self, source: Source<'t>, cx: &mut Context<'_>) -> Poll<Result<Page>> {
        if let Fetch::Idle(_) = self
            && let Fetch::Idle(mut pages) = std::mem::replace(self, Fetch::Over)
        {
            pages.raise_used_limit();
            *self = Fetch::Busy(Box::pin(source.fetch(pages)));
        }
        let Fetch::Busy(fetching) = self else { return Poll::Ready(Ok(Page::end())) };
        let fetched = ready!(fetching.as_mut().poll(cx));
        *self = Fetch::Over;
        let (pages, page) = fetched?;
        *self = Fetch::Idle(pages);
        Poll::Ready(Ok(page))
    }
}
