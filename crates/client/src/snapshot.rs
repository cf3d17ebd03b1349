//! Reading at one timestamp.

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use types::Result;
use types::check::check_key_bytes;

use crate::changed::ChangedRows;
#[cfg(feature = "embedded")]
use crate::embedded;
use crate::keyspace::Keyspace;
#[cfg(feature = "remote")]
use crate::remote::{self, moment::Moment};
use crate::scan::{Scan, Source};

/// A read-only view of the database at one timestamp. It never blocks, is never blocked, and never
/// conflicts. While it lives, the data that it can see is kept, however old it gets.
pub struct Snapshot {
    pub(crate) core: Core,
}

pub(crate) enum Core {
    #[cfg(feature = "embedded")]
    Embedded(holm::Snapshot),
    #[cfg(feature = "remote")]
    Remote(Box<Moment>),
}

impl Snapshot {
    /// Returns the read timestamp.
    pub fn timestamp(&self) -> Timestamp {
        match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(snapshot) => snapshot.timestamp(),
            // Chosen when the snapshot was made.
            #[cfg(feature = "remote")]
            Core::Remote(moment) => moment.timestamp().unwrap_or_default(),
        }
    }

    /// Returns a key's value.
    ///
    /// # Errors
    /// `TooLarge` for a key above the size limit; disk and network errors.
    pub async fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_versioned(keyspace, key).await?.map(|(_, value)| value))
    }

    /// Returns a key's value and its commit timestamp.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub async fn get_versioned(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<(Timestamp, Bytes)>> {
        check_key_bytes(key.as_ref().len())?;
        match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(snapshot) => snapshot.get_versioned(keyspace.embedded()?, key),
            #[cfg(feature = "remote")]
            Core::Remote(moment) => {
                moment.read_key(keyspace, Bytes::copy_from_slice(key.as_ref())).await
            }
        }
    }

    /// Returns the rows of a range: `b"a"..b"b"`, `..`, or [`KeyRange::prefix`].
    pub fn scan(&self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Scan<'_> {
        let source = match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(snapshot) => {
                Source::Embedded(embedded::scan::Source::Snapshot(snapshot))
            }
            #[cfg(feature = "remote")]
            Core::Remote(moment) => Source::Remote(remote::scan::Source::Snapshot(moment)),
        };
        Scan::new(source, keyspace, range.into())
    }

    /// Returns the rows of a range that have changed since an earlier snapshot: those written, with
    /// their value here, and those deleted. A key that was written several times comes once.
    ///
    /// Without an earlier snapshot these are all rows of the range, and with a later one there are
    /// none. In a hashed keyspace, keys come in the order in which they are stored.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> holm_client::Result<()> {
    /// # let name = format!("holm-client-c-{}", std::process::id());
    /// # let directory = std::env::temp_dir().join(name);
    /// # let db = holm_client::Database::open(directory.to_str().unwrap()).await?;
    /// # let fruit = db.keyspace("fruit").await?;
    /// let before = db.snapshot().await?;
    /// db.put(&fruit, "apple", "1").await?;
    ///
    /// let now = db.snapshot().await?;
    /// let mut changes = now.changes(&fruit, .., Some(&before));
    /// while let Some(row) = changes.try_next().await? {
    ///     println!("{:?} is now {:?}", row.key, row.value);
    /// }
    /// # drop(changes);
    /// # drop((before, now));
    /// # db.close().await?;
    /// # std::fs::remove_dir_all(&directory).unwrap();
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes<'s>(
        &'s self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
        since: Option<&'s Snapshot>,
    ) -> ChangedRows<'s> {
        ChangedRows::new(self, keyspace, range.into(), since)
    }
}
