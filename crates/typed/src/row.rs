//! Rows and changes of typed keyspaces. An error names the keyspace.

use base::KeyRange;
use base::text::escape_short;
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
    Ok((decode_key::<K>(keyspace, key)?, decode_value(keyspace, key, value)?))
}

/// Decodes a change: the key, and the value unless it was deleted.
///
/// # Errors
/// As [`decode`].
pub fn decode_change<K: Key, V: DeserializeOwned>(
    keyspace: &str,
    change: &Change,
) -> Result<(K::Owned, Option<V>)> {
    let value = change
        .value
        .as_ref()
        .map(|bytes| decode_value(keyspace, &change.key, bytes))
        .transpose()?;
    Ok((decode_key::<K>(keyspace, &change.key)?, value))
}

/// Decodes the value of a key.
///
/// # Errors
/// `Invalid` if it has another type.
pub fn decode_value<V: DeserializeOwned>(keyspace: &str, key: &[u8], bytes: &[u8]) -> Result<V> {
    // As CBOR, the counter "5" would be -22.
    let decoded = match bytes {
        [b'0'..=b'9', ..] if bytes.iter().all(u8::is_ascii_digit) => {
            Err(TypeError::Value("it is a number as text: read it without types".into()))
        }
        _ => value::decode(bytes),
    };
    decoded.map_err(|error| invalid(keyspace, key, &error))
}

/// Encodes a value.
///
/// # Errors
/// `Invalid` if serde cannot encode it, or not decode all of it again.
pub fn encode_value<V: Serialize + DeserializeOwned>(keyspace: &str, value: &V) -> Result<Vec<u8>> {
    let bytes = value::encode(value)
        .map_err(|error| Error::Invalid(format!("a row of the keyspace {keyspace:?}: {error}")))?;
    // In some types serde passes over what it cannot read. Lengths are compared, because maps may
    // come back in another order.
    let why = match value::decode::<V>(&bytes).and_then(|read| value::encode(&read)) {
        Ok(again) if again.len() >= bytes.len() => return Ok(bytes),
        Ok(_) => "a part of it is missing then".to_string(),
        Err(error) => error.to_string(),
    };
    Err(Error::Invalid(format!(
        "a row of the keyspace {keyspace:?} could not be read again, and is not written ({why}): \
         have serde read all fields that it writes, and give the others a `default`; under `tag`, \
         `untagged` and `flatten`, store addresses, UUIDs and numbers of 128 bits as text"
    )))
}

/// Returns the range of the keys that begin with some elements.
///
/// # Errors
/// `Invalid` if no key of this type begins with them.
pub fn prefix<K: Key>(keyspace: &str, first: &impl Key) -> Result<KeyRange> {
    let range = crate::prefix(first);
    match crate::decode::<K>(&range.start) {
        Err(error @ (TypeError::OtherType { .. } | TypeError::Long)) => {
            Err(Error::Invalid(format!(
                "no key of the keyspace {keyspace:?} has this prefix ({error}): give it the types \
                 of the first elements of a key"
            )))
        }
        _ => Ok(range),
    }
}

fn decode_key<K: Key>(keyspace: &str, bytes: &[u8]) -> Result<K::Owned> {
    crate::decode::<K>(bytes).map_err(|error| invalid(keyspace, bytes, &error))
}

fn invalid(keyspace: &str, key: &[u8], error: &TypeError) -> Error {
    let key = escape_short(key, 80);
    Error::Invalid(format!("a row of the keyspace {keyspace:?}: {error}; its key is {key}"))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_value_that_would_lose_a_field_is_refused() {
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(untagged)]
        enum Host {
            New { id: u8, address: Ipv4Addr },
            Old { id: u8 },
        }
        let refused = encode_value("k", &Host::New { id: 1, address: Ipv4Addr::LOCALHOST });
        assert!(refused.unwrap_err().to_string().contains("a part of it is missing"));
        encode_value("k", &Host::Old { id: 1 }).unwrap();
        encode_value("k", &(0..99).zip(0..).collect::<HashMap<u8, u8>>()).unwrap();
    }

    #[test]
    fn a_counter_is_not_read_as_another_number() {
        let said = decode_value::<i64>("k", b"visits", b"5").unwrap_err().to_string();
        assert!(said.contains("a number as text") && said.contains("visits"), "{said}");
        assert_eq!(decode_value::<i64>("k", b"", &value::encode(&-22).unwrap()).unwrap(), -22);
    }

    #[test]
    fn a_prefix_has_the_types_of_the_first_elements() {
        type K = (f32, u8);
        prefix::<K>("k", &1.5f32).and(prefix::<K>("k", &(1.5f32, 7))).unwrap();
        prefix::<K>("k", &1.5f64).or(prefix::<K>("k", &(1.5f32, 7, 7))).unwrap_err();
    }
}
