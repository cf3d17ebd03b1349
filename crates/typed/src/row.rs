//! Rows and changes of typed keyspaces. An error names the keyspace.

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{Change, Error, Result};

use crate::{Key, TypeError, value};

/// Decodes a row.
///
/// # Errors
/// `Invalid` if the key or the value has another type.
pub fn decode<K: Key, V: DeserializeOwned>(
    keyspace: &str,
    key: &[u8],
    value: &[u8],
) -> Result<(K::Owned, V)> {
    Ok((decode_key::<K>(keyspace, key)?, decode_value(keyspace, value)?))
}

/// Decodes a change: the key, and the value unless it was deleted.
///
/// # Errors
/// As [`decode`].
pub fn decode_change<K: Key, V: DeserializeOwned>(
    keyspace: &str,
    change: &Change,
) -> Result<(K::Owned, Option<V>)> {
    let value = change.value.as_ref().map(|bytes| decode_value(keyspace, bytes)).transpose()?;
    Ok((decode_key::<K>(keyspace, &change.key)?, value))
}

/// Decodes a value.
///
/// # Errors
/// `Invalid` if it has another type.
pub fn decode_value<V: DeserializeOwned>(keyspace: &str, bytes: &[u8]) -> Result<V> {
    value::decode(bytes).map_err(|error| invalid(keyspace, &error))
}

/// Encodes a value.
///
/// # Errors
/// `Invalid` if serde cannot encode it, or not decode it again.
pub fn encode_value<V: Serialize + DeserializeOwned>(keyspace: &str, value: &V) -> Result<Vec<u8>> {
    let bytes = value::encode(value).map_err(|error| invalid(keyspace, &error))?;
    match value::decode::<V>(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(Error::Invalid(format!(
            "a row of the keyspace {keyspace:?} could not be read again, and is not written \
             ({error}): under serde's `tag`, `untagged` and `flatten`, store addresses, UUIDs and \
             numbers of 128 bits as text"
        ))),
    }
}

fn decode_key<K: Key>(keyspace: &str, bytes: &[u8]) -> Result<K::Owned> {
    crate::decode::<K>(bytes).map_err(|error| invalid(keyspace, &error))
}

fn invalid(keyspace: &str, error: &TypeError) -> Error {
    Error::Invalid(format!("a row of the keyspace {keyspace:?}: {error}"))
}
