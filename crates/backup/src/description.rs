//! The text of a description: JSON, with a digest of all its other fields.
//!
//! The field `digest` is the SHA-256 of those as JSON without spaces, sorted by name, so the layout
//! of the file does not matter. Descriptions of earlier programs have none.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::backups::sha256;
use crate::error::{Error, Result};

const DIGEST: &str = "digest";

pub(crate) fn encode<T: Serialize>(what: &T) -> Result<Vec<u8>> {
    let invalid = |error: serde_json::Error| Error::Invalid(error.to_string());
    let mut fields = serde_json::to_value(what).map_err(invalid)?;
    fields[DIGEST] = digest_of(&mut fields.clone()).into();
    serde_json::to_vec_pretty(&fields).map_err(invalid)
}

/// `place` names the file in errors.
pub(crate) fn decode<T: DeserializeOwned>(place: &str, text: &[u8]) -> Result<T> {
    let damaged = |what: String| Error::Damaged { place: place.to_string(), what };
    let mut fields: Value = serde_json::from_slice(text).map_err(|it| damaged(it.to_string()))?;
    let noted = fields.as_object_mut().and_then(|fields| fields.remove(DIGEST));
    if noted.is_some_and(|noted| noted != digest_of(&mut fields)) {
        return Err(damaged("it has changed since it was written".into()));
    }
    serde_json::from_value(fields).map_err(|error| damaged(error.to_string()))
}

fn digest_of(fields: &mut Value) -> String {
    fields.sort_all_objects();
    sha256(fields.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::set::Space;

    #[test]
    fn no_flipped_bit_changes_what_is_read() {
        let space = Space { name: "orders".into(), buckets: Some(64) };
        let text = encode(&space).unwrap();
        for bit in 0..8 * text.len() {
            let mut flipped = text.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<Space>("", &flipped).ok().is_none_or(|read| read == space), "{bit}");
        }
        let saved_again = String::from_utf8(text).unwrap().replace('\n', "\r\n");
        assert_eq!(decode::<Space>("", saved_again.as_bytes()).unwrap(), space);
    }
}
