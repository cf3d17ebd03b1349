//! A whole transaction in one call.

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use types::check::{check_items, check_scan_limit};
use types::{Durability, Result};

use crate::database::{Database, Target};
#[cfg(feature = "embedded")]
use crate::embedded;
use crate::keyspace::Keyspace;
#[cfg(feature = "remote")]
use crate::remote;
use crate::scan::Row;

/// Operations that run one after the other as one transaction: all take effect at one timestamp, or
/// none does. Over a network, a batch takes one round trip, however many operations it has.
///
/// ```
/// use holm_client::{Answer, Batch};
///
/// # #[tokio::main]
/// # async fn main() -> holm_client::Result<()> {
/// # let directory = std::env::temp_dir().join(format!("holm-client-x-{}", std::process::id()));
/// # let db = holm_client::Database::open(directory.to_str().unwrap()).await?;
/// let stock = db.keyspace("stock").await?;
/// db.put(&stock, "pears", "3").await?;
/// let batch = Batch::new()
///     .check(&stock, "closed", None)
///     .add(&stock, "pears", -1)
///     .put(&stock, "last buyer", "ada");
/// let done = db.execute(batch).await?;
/// assert!(done.is_committed());
/// assert_eq!(done.answers[1], Answer::Sum(2));
/// # db.close().await?;
/// # std::fs::remove_dir_all(&directory).unwrap();
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Batch {
    pub(crate) steps: Vec<(Keyspace, Step)>,
    pub(crate) label: Option<std::sync::Arc<str>>,
    pub(crate) durability: Option<Durability>,
}

#[derive(Clone)]
pub(crate) enum Step {
    Check(Bytes, Option<Bytes>),
    Get(Bytes),
    Put(Bytes, Bytes),
    Delete(Bytes),
    Add(Bytes, i64),
    Scan { range: KeyRange, limit: u32, is_reverse: bool },
    DeleteRange(KeyRange),
}

/// The result of one operation of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// A check that held, a put or a delete: the operation succeeded and returns nothing.
    Done,
    /// The key's value, for a get and for a check that failed.
    Value(Option<Bytes>),
    /// The sum, for an add.
    Sum(i64),
    /// The rows, for a scan.
    Rows(Vec<Row>),
    /// The number of deleted keys, for a deleted range.
    Deleted(u64),
}

/// The result of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Executed {
    /// The commit timestamp; the read timestamp if nothing was written.
    pub timestamp: Timestamp,
    /// One answer for each operation, up to and including a failed check.
    pub answers: Vec<Answer>,
    /// The position of the failed check, from 0. Nothing was written then.
    pub failed_check: Option<usize>,
}

impl Executed {
    /// Returns true if all checks held and the writes are committed.
    pub fn is_committed(&self) -> bool {
        self.failed_check.is_none()
    }
}

impl Batch {
    /// Returns a batch without operations.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Names the transaction in the [`Conflict`](crate::Conflict) errors of other transactions.
    pub fn label(mut self, label: impl Into<std::sync::Arc<str>>) -> Batch {
        self.label = Some(label.into());
        self
    }

    /// Sets what the commit survives once [`Database::execute`] returns.
    pub fn durability(mut self, durability: Durability) -> Batch {
        self.durability = Some(durability);
        self
    }

    /// Ends the batch without writing unless the key has the value `expected`; `None` means that
    /// the key must not exist.
    pub fn check(
        self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
    ) -> Batch {
        self.step(keyspace, Step::Check(copy(key), expected.map(copy)))
    }

    /// Returns a key's value.
    pub fn get(self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Batch {
        self.step(keyspace, Step::Get(copy(key)))
    }

    /// Writes a value.
    pub fn put(self, keyspace: &Keyspace, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Batch {
        self.step(keyspace, Step::Put(copy(key), copy(value)))
    }

    /// Deletes a key.
    pub fn delete(self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Batch {
        self.step(keyspace, Step::Delete(copy(key)))
    }

    /// As [`Batch::check`], without a copy.
    #[doc(hidden)]
    pub fn check_shared(self, keyspace: &Keyspace, key: Bytes, expected: Option<Bytes>) -> Batch {
        self.step(keyspace, Step::Check(key, expected))
    }

    /// As [`Batch::put`] and, without a value, [`Batch::delete`], without a copy.
    #[doc(hidden)]
    pub fn write_shared(self, keyspace: &Keyspace, key: Bytes, value: Option<Bytes>) -> Batch {
        match value {
            Some(value) => self.step(keyspace, Step::Put(key, value)),
            None => self.step(keyspace, Step::Delete(key)),
        }
    }

    /// Adds to a counter and returns the sum; see
    /// [`Transaction::add`](crate::Transaction::add).
    pub fn add(self, keyspace: &Keyspace, key: impl AsRef<[u8]>, delta: i64) -> Batch {
        self.step(keyspace, Step::Add(copy(key), delta))
    }

    /// Returns the first rows of a range, at most `limit`, which must be from 1 to 65,536.
    pub fn scan(self, keyspace: &Keyspace, range: impl Into<KeyRange>, limit: u32) -> Batch {
        self.step(keyspace, Step::Scan { range: range.into(), limit, is_reverse: false })
    }

    /// Returns the last rows of a range in reverse order, at most `limit`; see [`Batch::scan`].
    pub fn scan_reverse(
        self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
        limit: u32,
    ) -> Batch {
        self.step(keyspace, Step::Scan { range: range.into(), limit, is_reverse: true })
    }

    /// Deletes all keys of a range and returns their number.
    pub fn delete_range(self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Batch {
        self.step(keyspace, Step::DeleteRange(range.into()))
    }

    fn step(mut self, keyspace: &Keyspace, step: Step) -> Batch {
        self.steps.push((keyspace.clone(), step));
        self
    }

    /// Applies the limits of a server here too, so that a batch that runs on a directory also runs
    /// on a server. Only the size of the answer has no limit on a directory.
    fn check_size(&self) -> Result<()> {
        check_items("operations", self.steps.len())?;
        self.steps.iter().try_for_each(|(_, step)| match step {
            Step::Scan { limit, .. } => check_scan_limit(*limit),
            _ => Ok(()),
        })
    }

    pub(crate) async fn run(self, db: &Database) -> Result<Executed> {
        self.check_size()?;
        match &db.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(_) => embedded::batch::run(self, db).await,
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote::batch::run(self, remote).await,
        }
    }
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
