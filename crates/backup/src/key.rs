//! Encryption with a key that the user keeps.
//!
//! ```text
//!   sealed file     nonce: 12 | ciphertext | tag: 16      AES-256-GCM
//! ```
//!
//! The name of the file is authenticated with it, so that no file can take the place of another.
//! Nonces are random: one key is good for 2^32 files.

use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

use crate::error::{Error, Result, invalid};
use crate::hex::from_digits;

/// Bytes of a key.
const KEY_BYTES: usize = 32;

/// A key for backups.
#[derive(Clone)]
pub struct Key(LessSafeKey);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// Reads a key: a file with 64 hexadecimal digits.
    ///
    /// # Errors
    /// `Place` if it cannot be read, `Invalid` if it holds something else.
    pub fn read(path: &Path) -> Result<Key> {
        let place = path.display().to_string();
        let file = std::fs::read(path).map_err(|error| match Key::parse(&place) {
            // The error goes to logs, so it must not repeat the name.
            Ok(_) => Error::Invalid("name a file with the key, not the key itself".into()),
            Err(_) => Error::Place { place: place.clone(), what: error.to_string() },
        })?;
        Key::parse(base::text::ascii_lines(&file).trim()).map_err(|_| {
            Error::Invalid(format!(
                "{place}: a key is 64 hexadecimal digits: `openssl rand -hex 32` makes one"
            ))
        })
    }

    /// Takes a key of 64 hexadecimal digits.
    ///
    /// # Errors
    /// `Invalid` if it is something else.
    pub fn parse(text: &str) -> Result<Key> {
        let bytes = from_digits(text).filter(|bytes| bytes.len() == KEY_BYTES);
        let Some(bytes) = bytes else { return invalid("a key is 64 hexadecimal digits") };
        let key = UnboundKey::new(&AES_256_GCM, &bytes);
        Ok(Key(LessSafeKey::new(key.expect("the key has the algorithm's length"))))
    }

    pub(crate) fn seal(&self, name: &str, plain: Vec<u8>) -> Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        let failed = |_| Error::Invalid("the system gives no random numbers".into());
        SystemRandom::new().fill(&mut nonce).map_err(failed)?;
        let mut sealed = plain;
        let aad = Aad::from(name.as_bytes());
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut sealed)
            .map_err(|_| Error::Invalid(format!("{name}: too large to encrypt")))?;
        sealed.splice(0..0, nonce);
        Ok(sealed)
    }

    /// Returns the contents; `None` if the key is another one, or the file was changed.
    pub(crate) fn open(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut rest = rest.to_vec();
        let (nonce, aad) = (Nonce::assume_unique_for_key(*nonce), Aad::from(name.as_bytes()));
        let len = self.0.open_in_place(nonce, aad, &mut rest).ok()?.len();
        rest.truncate(len);
        Some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_and_the_name_open_a_file() {
        let key = Key::parse(&"0a".repeat(32)).unwrap();
        let sealed = key.seal("a", b"contents".to_vec()).unwrap();
        assert!(!sealed.windows(8).any(|part| part == b"contents"));
        assert_eq!(key.open("a", &sealed).as_deref(), Some(&b"contents"[..]));
        assert!(key.open("b", &sealed).is_none());
        assert!(Key::parse(&"0b".repeat(32)).unwrap().open("a", &sealed).is_none());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.open("a", &changed).is_none());
        }
        assert!(key.open("a", b"short").is_none());
    }

    #[test]
    fn a_key_is_64_digits() {
        for text in ["", "0a", &"0g".repeat(32), &"0a".repeat(33), &"ä".repeat(32)] {
            assert!(Key::parse(text).is_err(), "{text}");
        }
    }
}
