//! Lifetimes of keys, as writes to a keyspace with a name that no other can have.
//!
//! ```text
//!   keyspace "/lifetimes"    "sessions/8f3a" = "3600000"     the keyspace, the key; milliseconds
//! ```
//!
//! The nodes of a split database write and read the rows of the lifetimes themselves, in their form
//! on disk. There the key of a request is that of a row; the empty key stands for the time by which
//! lifetimes end, in milliseconds since 1970. A get in "/written/sessions" tells them when a key of
//! "sessions" was written, without its value. One in "/blocked/sessions" waits for nothing, and has
//! an empty value if a late commit in several shards blocks the key.
//!
//! A server without lifetimes refuses the whole transaction, because it has no such keyspace. If
//! they were fields of their own, it would ignore them, and keep the keys for ever.

use std::time::Duration;

use types::{Error, Result};

/// The name of the keyspace.
pub const LIFETIMES: &str = base::key::LIFETIMES;

/// The `read_ts` of a get of the empty key that also asks how the clock was set
/// (`holm::lifetime_rows::Now`). Older programs ignore it.
pub const WHOLE_CLOCK: u64 = 1;

/// Stands before the name of a keyspace in a get that needs no value.
const WRITTEN: &str = "/written/";

/// Returns the name under which gets in a keyspace return only `written_ts`.
pub fn written_name(keyspace: &str) -> String {
    [WRITTEN, keyspace].concat()
}

/// Stands before the name of a keyspace in a get that asks whether its key is blocked.
const BLOCKED: &str = "/blocked/";

/// Returns the name under which gets in a keyspace tell only whether their key is blocked.
pub fn blocked_name(keyspace: &str) -> String {
    [BLOCKED, keyspace].concat()
}

/// Returns true for a name from [`blocked_name`].
pub fn is_blocked_name(name: &str) -> bool {
    name.starts_with(BLOCKED)
}

/// Returns the keyspace that a get reads, and whether it needs the value.
pub fn read_keyspace(name: &str) -> (&str, bool) {
    match name.strip_prefix(WRITTEN).or_else(|| name.strip_prefix(BLOCKED)) {
        Some(keyspace) if keyspace != LIFETIMES => (keyspace, false),
        _ => (name, true),
    }
}

/// Returns the row's key for a key of a keyspace.
pub fn row_key(keyspace: &str, key: &[u8]) -> Vec<u8> {
    [keyspace.as_bytes(), b"/", key].concat()
}

/// Returns the keyspace and the key that a row's key names. Names of keyspaces have no slash.
///
/// # Errors
/// `Invalid`.
pub fn named_key(row: &[u8]) -> Result<(&str, &[u8])> {
    let wrong = || Error::Invalid(format!("a key in {LIFETIMES} is KEYSPACE/KEY"));
    let slash = row.iter().position(|byte| *byte == b'/').ok_or_else(wrong)?;
    let keyspace = std::str::from_utf8(&row[..slash]).map_err(|_| wrong())?;
    Ok((keyspace, &row[slash + 1..]))
}

/// Returns the row's value for a lifetime.
pub fn to_text(lifetime: Duration) -> String {
    lifetime.as_millis().to_string()
}

/// Reads a lifetime from a row's value.
///
/// # Errors
/// `Invalid`.
pub fn from_text(value: &[u8]) -> Result<Duration> {
    let ms = std::str::from_utf8(value).ok().and_then(|text| text.parse::<u128>().ok());
    let ms = ms.ok_or_else(|| {
        Error::Invalid(format!("a value in {LIFETIMES} is a number of milliseconds in digits"))
    })?;
    Ok(Duration::from_millis(u64::try_from(ms).unwrap_or(u64::MAX)))
}

/// Returns the error for a client whose server has no lifetimes.
pub fn explain(error: Error) -> Error {
    match error {
        Error::NoSuchKeyspace { name } if name == LIFETIMES => {
            Error::Invalid("the server runs a program without lifetimes: upgrade it".into())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_as_they_were_written() {
        assert_eq!(named_key(&row_key("a", b"b/c")).unwrap(), ("a", &b"b/c"[..]));
        assert!(named_key(b"no slash").is_err());
        for lifetime in [Duration::ZERO, Duration::from_millis(1500)] {
            assert_eq!(from_text(to_text(lifetime).as_bytes()).unwrap(), lifetime);
        }
        let longest = from_text(to_text(Duration::MAX).as_bytes()).unwrap();
        assert_eq!(longest, Duration::from_millis(u64::MAX));
        assert!(from_text(b"-1").is_err());
        assert_eq!(read_keyspace(&written_name("a")), ("a", false));
        assert_eq!(read_keyspace(&blocked_name("a")), ("a", false));
        assert_eq!(read_keyspace("a"), ("a", true));
        assert_ne!(read_keyspace(&written_name(LIFETIMES)).0, LIFETIMES);
        let refused = explain(Error::NoSuchKeyspace { name: LIFETIMES.into() });
        assert!(refused.to_string().contains("upgrade it"));
    }
}
