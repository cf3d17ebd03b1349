//! The rows of a range, as a stream.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use base::range::successor;
use base::{KeyRange, text};
use bytes::Bytes;
use tokio_stream::Stream;
use types::Result;
use types::check::check_range;

#[cfg(feature = "embedded")]
use crate::embedded;
use crate::keyspace::Keyspace;
#[cfg(feature = "remote")]
use crate::remote;
use crate::transaction::Lost;

/// One row of a scan.
#[derive(Clone, PartialEq, Eq)]
pub struct Row {
    key: Bytes,
    value: Bytes,
}

impl Row {
    pub(crate) fn new(key: Bytes, value: Bytes) -> Row {
        Row { key, value }
    }

    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the value.
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// Returns the key and the value, each as shared bytes.
    pub fn into_parts(self) -> (Bytes, Bytes) {
        (self.key, self.value)
    }
}

#[cfg(feature = "embedded")]
impl From<holm::Row> for Row {
    fn from(row: holm::Row) -> Row {
        let (key, value) = row.into_parts();
        Row::new(key, value)
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", text::escape(&self.key), text::escape(&self.value))
    }
}

/// The rows of a range, in key order. A scan is a [`Stream`]; [`Scan::try_next`] and
/// [`Scan::collect`] take rows without one. Rows are owned and outlive the scan.
///
/// The scan fetches the next page while the program works on the current one, and no more than
/// that.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> holm_client::Result<()> {
/// # let directory = std::env::temp_dir().join(format!("holm-client-s-{}", std::process::id()));
/// # let db = holm_client::Database::open(directory.to_str().unwrap()).await?;
/// # let fruit = db.keyspace("fruit").await?;
/// # db.put(&fruit, "apple", "1").await?;
/// # db.put(&fruit, "banana", "2").await?;
/// let now = db.snapshot().await?;
/// let mut rows = now.scan(&fruit, "a".."c").reverse().limit(1);
/// while let Some(row) = rows.try_next().await? {
///     assert_eq!((row.key(), row.value()), (&b"banana"[..], &b"2"[..]));
/// }
/// # drop(rows);
/// # drop(now);
/// # db.close().await?;
/// # std::fs::remove_dir_all(&directory).unwrap();
/// # Ok(())
/// # }
/// ```
pub struct Scan<'t> {
    asked: Asked,
    feed: Feed<'t>,
    /// The last returned key.
    returned: Option<Bytes>,
    /// True once the program has learnt that the range has no more rows.
    has_ended: bool,
    has_failed: bool,
    /// Is told of errors, in a transaction.
    lost: Option<&'t Lost>,
}

/// What a scan is asked for.
pub(crate) struct Asked {
    pub(crate) keyspace: Keyspace,
    pub(crate) range: KeyRange,
    pub(crate) is_reverse: bool,
    /// Number of rows that may still be returned.
    pub(crate) left: usize,
    #[cfg(feature = "remote")]
    pub(crate) skips_lost: bool,
    /// True if a server need not send the values.
    #[cfg(feature = "remote")]
    pub(crate) is_keys_only: bool,
}

/// Where a scan reads.
#[derive(Clone, Copy)]
pub(crate) enum Source<'t> {
    #[cfg(feature = "embedded")]
    Embedded(embedded::scan::Source<'t>),
    #[cfg(feature = "remote")]
    Remote(remote::scan::Source<'t>),
}

#[cfg(feature = "remote")]
impl Source<'_> {
    fn is_transaction(self) -> bool {
        match self {
            #[cfg(feature = "embedded")]
            Source::Embedded(source) => matches!(source, embedded::scan::Source::Transaction(_)),
            Source::Remote(source) => matches!(source, remote::scan::Source::Transaction(_)),
        }
    }
}

/// Where further rows come from.
enum Feed<'t> {
    /// Nothing was read yet.
    Unasked(Source<'t>),
    #[cfg(feature = "embedded")]
    Embedded(embedded::scan::Rows<'t>),
    #[cfg(feature = "remote")]
    Remote(Box<remote::scan::Rows<'t>>),
}

impl<'t> Scan<'t> {
    pub(crate) fn new(source: Source<'t>, keyspace: &Keyspace, range: KeyRange) -> Scan<'t> {
        let asked = Asked {
            keyspace: keyspace.clone(),
            range,
            is_reverse: false,
            left: usize::MAX,
            #[cfg(feature = "remote")]
            skips_lost: false,
            #[cfg(feature = "remote")]
            is_keys_only: false,
        };
        Scan {
            asked,
            feed: Feed::Unasked(source),
            returned: None,
            has_ended: false,
            has_failed: false,
            lost: None,
        }
    }

    pub(crate) fn noting(mut self, lost: &'t Lost) -> Scan<'t> {
        self.lost = Some(lost);
        self
    }

    /// Reverses the order, from the last key to the first. Call this before taking the first row.
    pub fn reverse(mut self) -> Scan<'t> {
        self.asked.is_reverse = true;
        self
    }

    /// Stops after this number of rows. Set it to avoid fetching rows that are not needed.
    pub fn limit(mut self, rows: usize) -> Scan<'t> {
        self.asked.left = rows;
        self
    }

    /// Lets a server leave the values out.
    #[doc(hidden)]
    #[cfg(feature = "remote")]
    pub fn keys_only(mut self) -> Scan<'t> {
        self.asked.is_keys_only = true;
        self
    }

    /// Leaves out the keys of shards that have lost all their copies, instead of waiting for them:
    /// for saving the rest. Recover the others first: one without a leader may be left out, too.
    ///
    /// The scan of a transaction fails with `Invalid` then: its commit would rely on keys that it
    /// has not seen. Use a snapshot.
    #[cfg(feature = "remote")]
    pub fn skip_lost(mut self) -> Scan<'t> {
        self.asked.skips_lost = true;
        self
    }

    /// Returns the next row, or `None` at the end.
    ///
    /// # Errors
    /// `TooLarge` for a bound above the limit of keys; `Finished`; disk and network errors. The
    /// scan has no more rows then: begin another one behind the last key.
    pub async fn try_next(&mut self) -> Result<Option<Row>> {
        std::future::poll_fn(|cx| self.poll_row(cx)).await
    }

    /// Returns all remaining rows.
    ///
    /// # Errors
    /// As [`Scan::try_next`].
    pub async fn collect(mut self) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        while let Some(row) = self.try_next().await? {
            rows.push(row);
        }
        Ok(rows)
    }

    fn poll_row(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Row>>> {
        if self.asked.left == 0 || self.has_failed {
            return Poll::Ready(Ok(None));
        }
        let row = ready!(self.poll_any(cx));
        match &row {
            Ok(Some(row)) => {
                self.asked.left -= 1;
                self.returned = Some(row.key.clone());
            }
            Ok(None) => self.has_ended = true,
            // After an error, the range must not count as completely read.
            Err(_) => self.has_failed = true,
        }
        Poll::Ready(match self.lost {
            Some(lost) => lost.note(row),
            None => row,
        })
    }

    fn poll_any(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Row>>> {
        if let Feed::Unasked(source) = self.feed {
            check_range(&self.asked.range)?;
            #[cfg(feature = "remote")]
            if self.asked.skips_lost && source.is_transaction() {
                let what = "a transaction cannot skip lost keys: scan a snapshot";
                return Poll::Ready(Err(types::Error::Invalid(what.into())));
            }
            self.feed = match source {
                #[cfg(feature = "embedded")]
                Source::Embedded(source) => {
                    Feed::Embedded(embedded::scan::Rows::begin(source, &self.asked))
                }
                #[cfg(feature = "remote")]
                Source::Remote(source) => {
                    Feed::Remote(Box::new(remote::scan::Rows::begin(source, &self.asked)?))
                }
            };
        }
        match &mut self.feed {
            Feed::Unasked(_) => Poll::Ready(Ok(None)),
            #[cfg(feature = "embedded")]
            Feed::Embedded(rows) => rows.poll_next(&self.asked, cx),
            #[cfg(feature = "remote")]
            Feed::Remote(rows) => rows.poll_next(cx),
        }
    }

    /// Returns the range that was read: the returned rows and the gaps between them.
    fn read(&self) -> Option<KeyRange> {
        let KeyRange { start, end } = self.asked.range.clone();
        match (&self.returned, self.asked.is_reverse) {
            _ if self.has_ended => Some(KeyRange { start, end }),
            (None, _) => None,
            (Some(last), false) => Some(KeyRange { start, end: Some(successor(last)) }),
            (Some(last), true) => Some(KeyRange { start: last.clone(), end }),
        }
    }
}

impl Stream for Scan<'_> {
    type Item = Result<Row>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Row>>> {
        self.get_mut().poll_row(cx).map(Result::transpose)
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        let Some(range) = self.read() else { return };
        match &self.feed {
            Feed::Unasked(_) => {}
            #[cfg(feature = "embedded")]
            Feed::Embedded(rows) => rows.note_scanned(&self.asked, range),
            #[cfg(feature = "remote")]
            Feed::Remote(rows) => rows.note_scanned(&self.asked, range),
        }
    }
}
