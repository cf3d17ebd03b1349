//! Bulk loads of sorted rows.

use base::key::PREFIX_BYTES;
use base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use base::{KeyRange, Timestamp};
use storage::BulkWriter;
use transaction::{Error, Result};

use crate::db::Db;
use crate::keyspace::Keyspace;

/// Loads sorted rows into an empty range of a keyspace. The rows are written directly to tables,
/// and become visible all at once when [`BulkLoad::finish`] returns. A load that is dropped before
/// leaves nothing.
///
/// ```
/// # let directory = std::env::temp_dir().join(format!("holm-bulk-{}", std::process::id()));
/// # let _ = std::fs::remove_dir_all(&directory);
/// # let db = holm::Db::open(&directory)?;
/// let squares = db.keyspace("squares")?;
/// let mut load = db.bulk_load(&squares);
/// for n in 0..1000_u32 {
///     load.add(n.to_be_bytes(), (n * n).to_string())?;
/// }
/// let timestamp = load.finish()?;
/// assert_eq!(timestamp, Some(db.now()));
/// assert_eq!(db.get(&squares, 12_u32.to_be_bytes())?.as_deref(), Some(&b"144"[..]));
/// # drop((squares, db));
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct BulkLoad {
    db: Db,
    keyspace: Keyspace,
    writer: BulkWriter,
    /// The engine key of the last row.
    last: Vec<u8>,
    /// The error of the disk after which rows that were added may be missing.
    failure: Option<String>,
}

impl BulkLoad {
    pub(crate) fn new(db: Db, keyspace: Keyspace, writer: BulkWriter) -> BulkLoad {
        BulkLoad { db, keyspace, writer, last: Vec::new(), failure: None }
    }

    /// Adds a row. Keys must be in ascending order, without duplicates.
    ///
    /// # Errors
    /// `Invalid` if the key is not after the last one, or the keyspace is hashed, `TooLarge`,
    /// `ReadOnly`: the row was not added. After a disk error the load can only be dropped.
    pub fn add(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let (key, value) = (key.as_ref(), value.as_ref());
        self.check_whole()?;
        check("key", key.len(), KEY_BYTES_MAX)?;
        check("value", value.len(), VALUE_BYTES_MAX)?;
        if self.keyspace.buckets().is_some() {
            return Err(Error::Invalid(format!(
                "the keyspace {} is hashed, and a bulk load needs one in order: write the rows in \
                 transactions",
                self.keyspace.name()
            )));
        }
        if self.writer.rows() > 0 && self.last[PREFIX_BYTES..] >= *key {
            let shown = |key: &[u8]| base::text::escape_short(key, 60);
            return Err(Error::Invalid(format!(
                "the keys of a bulk load must rise, and {} comes after {}: sort them first",
                shown(key),
                shown(&self.last[PREFIX_BYTES..])
            )));
        }
        self.db.inner().check_is_own(&self.keyspace)?;
        let shard = &self.db.inner().shard;
        // Its tables would pile up in memory.
        shard.engine().check_writable()?;
        let all = || self.keyspace.id.range(&KeyRange::all());
        if self.writer.rows() == 0 && shard.engine().has_in_memory(&all()) {
            // Without the manifest, a repair only knows that a load is newer than the last flush
            // before it: so the deletions that have made room for these rows come first.
            shard.flush().inspect_err(|error| self.failure = Some(error.to_string()))?;
        }
        self.last.clear();
        self.last.extend_from_slice(&self.keyspace.id.prefix());
        self.last.extend_from_slice(key);
        let added = self.writer.add(&self.last, value);
        Ok(added.inspect_err(|error| self.failure = Some(error.to_string()))?)
    }

    fn check_whole(&self) -> Result<()> {
        self.failure.as_ref().map_or(Ok(()), |failure| {
            Err(Error::Invalid(format!("the bulk load has failed, begin a new one: {failure}")))
        })
    }

    /// Returns how many rows were added.
    pub fn rows(&self) -> u64 {
        self.writer.rows()
    }

    /// Makes all rows visible as one commit; returns its timestamp, or `None` if there were no
    /// rows. Other commits wait during the last step, for about as long as a flush takes.
    ///
    /// # Errors
    /// `NotEmpty` if the keyspace now has a row between the first key and the last; disk errors;
    /// `Invalid` after one of those in [`BulkLoad::add`]. Nothing was loaded then. Only after
    /// `LogFailed` is that not known until the database is opened again.
    ///
    /// # Durability
    /// All rows survive the loss of power once this returns.
    pub fn finish(self) -> Result<Option<Timestamp>> {
        self.check_whole()?;
        if self.writer.rows() == 0 {
            return Ok(None);
        }
        let tables = self.writer.finish()?;
        self.db.add_bulk(tables).map(Some)
    }
}

fn check(what: &'static str, bytes: usize, limit: usize) -> Result<()> {
    if bytes > limit {
        let advice = "split it, or leave it out";
        return Err(Error::TooLarge { what: what.into(), bytes, limit, advice: advice.into() });
    }
    Ok(())
}

/// Records that a closed directory was filled with the rows of another database, up to a timestamp:
/// a watch of that one must not go on here.
///
/// # Errors
/// Those of the disk.
pub fn mark_filled(directory: &std::path::Path, until: Timestamp) -> Result<()> {
    Ok(storage::mark_filled(&env::RealDisk, directory, until)?)
}
