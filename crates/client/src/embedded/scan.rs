//! The rows of a range of a database in this process, page by page.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use base::KeyRange;
use bytes::Bytes;
use types::Result;

use super::Transaction;
use crate::scan::{Asked, Row};

/// Rows per page of a scan: of the first page, and the maximum.
const PAGE_ROWS_MIN: usize = 16;
const PAGE_ROWS_MAX: usize = 512;

/// Bytes of rows after which a page ends.
const PAGE_BYTES: usize = 64 << 10;

/// Where the rows are read.
#[derive(Clone, Copy)]
pub(crate) enum Source<'t> {
    Transaction(&'t Transaction),
    Snapshot(&'t holm::Snapshot),
}

/// The rows of a range that is being read.
pub(crate) struct Rows<'t> {
    source: Source<'t>,
    next: NextPage,
    /// Rows that were read but not yet returned.
    rows: VecDeque<Row>,
    /// True if the range has no more rows than those in `rows`.
    is_last: bool,
}

impl<'t> Rows<'t> {
    pub(crate) fn begin(source: Source<'t>, asked: &Asked) -> Rows<'t> {
        let next = NextPage::new(asked.range.clone(), asked.is_reverse, asked.left);
        Rows { source, next, rows: VecDeque::new(), is_last: false }
    }

    /// Returns the next row. It is there at once: a scan of a server is what waits.
    pub(crate) fn poll_next(
        &mut self,
        asked: &Asked,
        _cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Row>>> {
        while self.rows.is_empty() && !self.is_last {
            self.next.left = asked.left;
            let (rows, is_last) = match self.source {
                Source::Transaction(txn) => txn.page(&asked.keyspace, &self.next)?,
                Source::Snapshot(snapshot) => {
                    let range = self.next.range.clone();
                    self.next.take(snapshot.scan(asked.keyspace.embedded()?, range))?
                }
            };
            self.next.advance(rows.last());
            (self.rows, self.is_last) = (rows.into(), is_last);
        }
        Poll::Ready(Ok(self.rows.pop_front()))
    }

    pub(crate) fn note_scanned(&self, asked: &Asked, range: KeyRange) {
        if let Source::Transaction(txn) = self.source {
            txn.note_scanned(&asked.keyspace, range);
        }
    }
}

/// The position of a scan. The library's scan is started again for each page, because it borrows
/// the transaction, which other reads use in between.
pub(crate) struct NextPage {
    pub(crate) range: KeyRange,
    pub(crate) is_reverse: bool,
    /// Size of the last page in rows, or of the first.
    pub(crate) rows: usize,
    /// Maximum number of rows still wanted.
    pub(crate) left: usize,
}

impl NextPage {
    pub(crate) fn new(range: KeyRange, is_reverse: bool, left: usize) -> NextPage {
        NextPage { range, is_reverse, rows: PAGE_ROWS_MIN, left }
    }

    /// Returns the rows of a page, and whether it is the last of the range.
    pub(crate) fn take(&self, scan: holm::Scan<'_>) -> Result<(Vec<Row>, bool)> {
        let limit = self.rows.min(self.left);
        let scan = if self.is_reverse { scan.reverse() } else { scan };
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for row in scan.limit(limit) {
            let row = Row::from(row?);
            bytes += row.key().len() + row.value().len();
            rows.push(row);
            if bytes >= PAGE_BYTES {
                return Ok((rows, false));
            }
        }
        let is_last = rows.len() < limit;
        Ok((rows, is_last))
    }

    /// Moves the position past the rows of a page.
    pub(crate) fn advance(&mut self, last: Option<&Row>) {
        if let Some(last) = last {
            match self.is_reverse {
                true => self.range.end = Some(Bytes::copy_from_slice(last.key())),
                false => self.range.start = base::range::successor(last.key()),
            }
        }
        self.rows = (self.rows * 4).min(PAGE_ROWS_MAX);
    }
}
