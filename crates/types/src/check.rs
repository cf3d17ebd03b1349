//! Limits for keys, values, labels and counters.
//!
//! They are here, not where they are used, because remote clients check them, too: before anything
//! is sent, and with the same messages.

use base::KeyRange;
use base::buckets::prefix_len;
use base::limits::{
    BUCKETS_MAX, KEY_BYTES_MAX, LABEL_BYTES_MAX, LOCKED_RANGES_MAX, VALUE_BYTES_MAX,
};
use base::text;
use bytes::Bytes;

use crate::error::{Error, Result};

/// Maximum number of keys in a BatchGet or LockKeys, and of operations in an Execute: enough for a
/// transaction of small rows, and few enough that one request does not delay others for long.
pub const ITEMS_MAX: usize = 65_536;

/// Rejects more than [`ITEMS_MAX`] keys, operations or rows in one call.
///
/// # Errors
/// `Invalid`, with the number of `what`.
pub fn check_items(what: &str, count: usize) -> Result<()> {
    if count <= ITEMS_MAX {
        return Ok(());
    }
    let said = format!("{count} {what} in one call, {ITEMS_MAX} are allowed: make several");
    Err(Error::Invalid(said))
}

/// Rejects a scan limit of 0 or above [`ITEMS_MAX`], for scans that are answered in one message.
///
/// # Errors
/// `Invalid`.
pub fn check_scan_limit(limit: u32) -> Result<()> {
    if limit == 0 {
        let what = "a scan among other operations needs a limit of rows, which is not 0";
        return Err(Error::Invalid(what.into()));
    }
    check_items("rows", limit as usize)
}

/// Checks the number of ranges that a transaction locks.
///
/// # Errors
/// `Invalid`.
pub fn check_locked_ranges(count: usize) -> Result<()> {
    if count <= LOCKED_RANGES_MAX {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "a transaction can lock {LOCKED_RANGES_MAX} ranges: lock one that covers several"
    )))
}

/// Checks the number of buckets of a hashed keyspace.
///
/// # Errors
/// `Invalid`.
pub fn check_buckets(buckets: u32) -> Result<()> {
    if (2..=BUCKETS_MAX).contains(&buckets) {
        return Ok(());
    }
    Err(Error::Invalid(format!("{buckets} buckets: a hashed keyspace has 2 to {BUCKETS_MAX}")))
}

/// Longest value shown in a message, in characters: enough for a number and what is wrong with it.
const SHOWN_CHARS_MAX: usize = 40;

/// Checks the length of an engine key.
///
/// # Errors
/// `TooLarge`.
#[inline]
pub fn check_key(key: &Bytes) -> Result<()> {
    check_key_bytes(key.len() - prefix_len(key))
}

/// Checks the length of a user's key.
///
/// # Errors
/// `TooLarge`.
#[inline]
pub fn check_key_bytes(bytes: usize) -> Result<()> {
    if bytes > KEY_BYTES_MAX {
        return Err(Error::TooLarge {
            what: "key".into(),
            bytes,
            limit: KEY_BYTES_MAX,
            advice: "use a shorter key, a hash of it say, and keep the long form in the value"
                .into(),
        });
    }
    Ok(())
}

/// Bytes by which the key of the longest row that stores a lifetime exceeds the user's key.
const LIFETIME_BYTES: usize = 32;

/// Checks whether a user's key is short enough to get a lifetime.
///
/// # Errors
/// `TooLarge`.
pub fn check_lifetime_key(key: &[u8]) -> Result<()> {
    let limit = KEY_BYTES_MAX - LIFETIME_BYTES;
    match key.len() > limit {
        false => Ok(()),
        true => Err(Error::TooLarge {
            what: "key with a lifetime".into(),
            bytes: key.len(),
            limit,
            advice: "use a shorter one".into(),
        }),
    }
}

/// Checks the lengths of the bounds of a range of users' keys.
///
/// # Errors
/// `TooLarge`.
pub fn check_range(range: &KeyRange) -> Result<()> {
    bounds_of(range).try_for_each(|bound| check_bound(bound))
}

/// Checks the lengths of the bounds of a range of engine keys.
///
/// # Errors
/// `TooLarge`.
pub fn check_engine_range(range: &KeyRange) -> Result<()> {
    bounds_of(range).try_for_each(|bound| check_bound(&bound[prefix_len(bound)..]))
}

fn bounds_of(range: &KeyRange) -> impl Iterator<Item = &Bytes> {
    [&range.start].into_iter().chain(&range.end)
}

/// A bound may lie just behind the longest key: it is that key with a zero.
fn check_bound(bound: &[u8]) -> Result<()> {
    match bound.strip_suffix(&[0]) {
        Some(key) if key.len() == KEY_BYTES_MAX => Ok(()),
        _ => check_key_bytes(bound.len()),
    }
}

/// Checks the length of a value.
///
/// # Errors
/// `TooLarge`.
#[inline]
pub fn check_value(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        return Err(Error::TooLarge {
            what: "value".into(),
            bytes,
            limit: VALUE_BYTES_MAX,
            advice: "split it over several keys with a common prefix".into(),
        });
    }
    Ok(())
}

/// Checks the length of a label.
///
/// # Errors
/// `TooLarge`.
pub fn check_label(label: Option<&str>) -> Result<()> {
    match label {
        Some(label) if label.len() > LABEL_BYTES_MAX => Err(Error::TooLarge {
            what: "label".into(),
            bytes: label.len(),
            limit: LABEL_BYTES_MAX,
            advice: "use a shorter one".into(),
        }),
        _ => Ok(()),
    }
}

/// Adds to a counter: a value that holds a signed 64-bit integer in decimal. An absent one is 0.
///
/// # Errors
/// A message, if the value is no such integer or the sum overflows.
pub fn add_to_counter(value: Option<&[u8]>, delta: i64) -> std::result::Result<i64, String> {
    let old: i64 = match value {
        None => 0,
        Some(value) => {
            let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            number.ok_or_else(|| {
                let shown = text::escape_short(value, SHOWN_CHARS_MAX);
                format!("a counter holds a decimal integer, and this is {shown:?}")
            })?
        }
    };
    old.checked_add(delta).ok_or_else(|| format!("{old} plus {delta} does not fit 64 bits"))
}
