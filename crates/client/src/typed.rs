//! Keyspaces whose keys and values have types, as those of `holm`.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ::typed::{Key, row};
use base::KeyRange;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_stream::Stream;
use types::{Change, Result};

use crate::{Database, Keyspace, Row, Scan, Snapshot, Transaction};

/// A keyspace whose keys have the type `K` and whose values have the type `V`, as
/// [`holm::TypedKeyspace`] describes them. Both read and write the same rows.
///
/// In a spawned task, take `String` for text in keys: with `&str` the compiler cannot tell that
/// [`Database::transact`] is `Send`.
///
/// ```no_run
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Order { cups: u32 }
///
/// # async fn order() -> holm_client::Result<()> {
/// let db = holm_client::Database::open("holm://localhost").await?;
/// let orders = db.typed::<(u32, &str), Order>("orders").await?;
/// db.transact(async |txn| orders.put(txn, &(7, "tea"), &Order { cups: 2 })).await?;
///
/// let now = db.snapshot().await?;
/// let mut rows = orders.scan_prefix(&now, &7);
/// while let Some(((customer, item), order)) = rows.try_next().await? {
///     println!("{customer} wants {} {item}", order.cups);
/// }
/// # Ok(())
/// # }
/// ```
pub struct TypedKeyspace<K, V> {
    keyspace: Keyspace,
    types: PhantomData<fn() -> (K, V)>,
}

/// A state of the database that can be read: a [`Snapshot`], or a [`Transaction`] with its writes.
pub trait View: Sync {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    fn value_of(
        &self,
        keyspace: &Keyspace,
        key: Vec<u8>,
    ) -> impl Future<Output = Result<Option<Bytes>>> + Send;

    /// Returns the rows of a range.
    fn rows_of(&self, keyspace: &Keyspace, range: KeyRange) -> Scan<'_>;
}

impl View for Snapshot {
    async fn value_of(&self, keyspace: &Keyspace, key: Vec<u8>) -> Result<Option<Bytes>> {
        self.get(keyspace, key).await
    }

    fn rows_of(&self, keyspace: &Keyspace, range: KeyRange) -> Scan<'_> {
        self.scan(keyspace, range)
    }
}

impl View for Transaction {
    async fn value_of(&self, keyspace: &Keyspace, key: Vec<u8>) -> Result<Option<Bytes>> {
        self.get(keyspace, key).await
    }

    fn rows_of(&self, keyspace: &Keyspace, range: KeyRange) -> Scan<'_> {
        self.scan(keyspace, range)
    }
}

impl Database {
    /// Returns a keyspace with types for its keys and values, and creates it if it does not exist.
    ///
    /// # Errors
    /// As [`Database::keyspace`].
    pub async fn typed<K: Key, V: Serialize + DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<TypedKeyspace<K, V>> {
        self.keyspace(name).await.map(TypedKeyspace::new)
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> TypedKeyspace<K, V> {
    /// Gives the keys and values of a keyspace types.
    pub fn new(keyspace: Keyspace) -> TypedKeyspace<K, V> {
        TypedKeyspace { keyspace, types: PhantomData }
    }

    /// Returns the keyspace without types, for a watch.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// `Invalid` if the value has another type; as [`Snapshot::get`].
    pub async fn get(&self, view: &impl View, key: &K) -> Result<Option<V>> {
        let key = ::typed::encode(key);
        let found = view.value_of(&self.keyspace, key.clone()).await?;
        found.map(|bytes| row::decode_value(self.keyspace.name(), &key, &bytes)).transpose()
    }

    /// As [`TypedKeyspace::get`], with an exclusive lock on the key.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub async fn get_for_update(&self, txn: &mut Transaction, key: &K) -> Result<Option<V>> {
        let key = ::typed::encode(key);
        let found = txn.get_for_update(&self.keyspace, &key).await?;
        found.map(|bytes| row::decode_value(self.keyspace.name(), &key, &bytes)).transpose()
    }

    /// Locks the rows between two keys, also those that do not exist yet.
    ///
    /// # Errors
    /// As [`Transaction::lock_range`].
    pub async fn lock_range(
        &self,
        txn: &mut Transaction,
        keys: impl std::ops::RangeBounds<K>,
    ) -> Result<()> {
        txn.lock_range(&self.keyspace, ::typed::range(&keys)).await
    }

    /// The same for the rows whose keys begin with some elements.
    ///
    /// # Errors
    /// `Invalid` if these have other types; as [`Transaction::lock_range`].
    pub async fn lock_prefix(&self, txn: &mut Transaction, first: &impl Key) -> Result<()> {
        txn.lock_range(&self.keyspace, row::prefix::<K>(self.keyspace.name(), first)?).await
    }

    /// Writes a row.
    ///
    /// # Errors
    /// `Invalid` if serde cannot encode and decode the value; as [`Transaction::put`].
    pub fn put(&self, txn: &mut Transaction, key: &K, value: &V) -> Result<()> {
        let value = row::encode_value(self.keyspace.name(), value)?;
        txn.put(&self.keyspace, ::typed::encode(key), value)
    }

    /// Gives a row a lifetime; false if there is none. See [`Transaction::set_lifetime`].
    ///
    /// # Errors
    /// As [`Transaction::set_lifetime`].
    pub async fn set_lifetime(
        &self,
        txn: &mut Transaction,
        key: &K,
        lifetime: Duration,
    ) -> Result<bool> {
        txn.set_lifetime(&self.keyspace, ::typed::encode(key), lifetime).await
    }

    /// Deletes a row.
    ///
    /// # Errors
    /// As [`Transaction::delete`].
    pub fn delete(&self, txn: &mut Transaction, key: &K) -> Result<()> {
        txn.delete(&self.keyspace, ::typed::encode(key))
    }

    /// Returns all rows in the order of their keys.
    pub fn scan<'v>(&self, view: &'v impl View) -> TypedScan<'v, K, V> {
        self.rows(view, KeyRange::all())
    }

    /// Returns the rows between two keys.
    pub fn scan_range<'v>(
        &self,
        view: &'v impl View,
        keys: impl std::ops::RangeBounds<K>,
    ) -> TypedScan<'v, K, V> {
        self.rows(view, ::typed::range(&keys))
    }

    /// Returns the rows whose keys begin with some elements: one, or a tuple. If these have other
    /// types than those of a key, the scan fails with `Invalid`.
    pub fn scan_prefix<'v>(&self, view: &'v impl View, first: &impl Key) -> TypedScan<'v, K, V> {
        match row::prefix::<K>(self.keyspace.name(), first) {
            Ok(range) => self.rows(view, range),
            Err(error) => TypedScan { refusal: Some(error), ..self.rows(view, ("".."").into()) },
        }
    }

    fn rows<'v>(&self, view: &'v impl View, range: KeyRange) -> TypedScan<'v, K, V> {
        TypedScan {
            rows: view.rows_of(&self.keyspace, range),
            keyspace: self.clone(),
            refusal: None,
        }
    }

    /// Returns the key and the value of a row that was read without types.
    ///
    /// # Errors
    /// `Invalid` if one of them has another type.
    pub fn row(&self, row: &Row) -> Result<(K::Owned, V)> {
        row::decode::<K, V>(self.keyspace.name(), row.key(), row.value())
    }

    /// Returns a change of a [`Watch`](crate::Watch): the key, and the value unless it was deleted.
    ///
    /// # Errors
    /// `Invalid` if one of them has another type.
    pub fn change(&self, change: &Change) -> Result<(K::Owned, Option<V>)> {
        row::decode_change::<K, V>(self.keyspace.name(), change)
    }
}

impl<K, V> Clone for TypedKeyspace<K, V> {
    fn clone(&self) -> TypedKeyspace<K, V> {
        TypedKeyspace { keyspace: self.keyspace.clone(), types: PhantomData }
    }
}

impl<K, V> fmt::Debug for TypedKeyspace<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.keyspace.fmt(f)
    }
}

/// The rows of a range, with their types, as a [`Stream`] or by [`TypedScan::try_next`].
pub struct TypedScan<'v, K, V> {
    rows: Scan<'v>,
    keyspace: TypedKeyspace<K, V>,
    /// Comes in place of the rows.
    refusal: Option<crate::Error>,
}

impl<K, V> TypedScan<'_, K, V> {
    /// Goes from the last key to the first. Call it before taking the first row.
    pub fn reverse(mut self) -> Self {
        self.rows = self.rows.reverse();
        self
    }

    /// Stops after this many rows.
    pub fn limit(mut self, rows: usize) -> Self {
        self.rows = self.rows.limit(rows);
        self
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> TypedScan<'_, K, V> {
    /// Returns the next row, and `None` after the last one.
    ///
    /// # Errors
    /// `Invalid` if a row has other types; as [`Scan::try_next`].
    pub async fn try_next(&mut self) -> Result<Option<(K::Owned, V)>> {
        self.refusal.take().map_or(Ok(()), Err)?;
        let row = self.rows.try_next().await?;
        row.map(|row| self.keyspace.row(&row)).transpose()
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Stream for TypedScan<'_, K, V> {
    type Item = Result<(K::Owned, V)>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let scan = self.get_mut();
        scan.refusal.take().map_or(Ok(()), Err)?;
        let row = ready!(Pin::new(&mut scan.rows).poll_next(cx));
        Poll::Ready(row.map(|row| row.and_then(|row| scan.keyspace.row(&row))))
    }
}

impl<K, V> fmt::Debug for TypedScan<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedScan").field("keyspace", &self.keyspace).finish_non_exhaustive()
    }
}
