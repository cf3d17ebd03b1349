//! Tokens: a user's name, the end, and a signature, so that any node can check them without asking.
//!
//! ```text
//!   authorization: Bearer ada:1797933600000:3f0c…        the name, milliseconds since 1970,
//!                                                        HMAC-SHA256 of both, in hexadecimal
//! ```
//!
//! Each user has a key of its own. A new one ends all tokens of the user.

use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::HeaderValue;
use ring::hmac::{HMAC_SHA256, Key, sign as sign_bytes, verify};
use tonic::Status;

use super::rights::Table;
use super::{Caller, ended};

const BEARER: &str = "Bearer ";

/// Returns a token for a user; none if there is no such user.
pub(super) fn sign(table: &Table, user: &str, until_ms: u64) -> Option<String> {
    let secret = table.secret(user)?;
    let signed = format!("{user}:{until_ms}");
    let tag = sign_bytes(&Key::new(HMAC_SHA256, &secret), signed.as_bytes());
    Some(format!("{signed}:{}", hex(tag.as_ref())))
}

/// Returns the user of a token.
///
/// # Errors
/// `Unauthenticated`.
pub(super) fn read(table: &Table, header: &HeaderValue, now_ms: u64) -> Result<Caller, Status> {
    let wrong = || ended("the token is wrong, or was ended by a new password: log in again");
    let parts = header.to_str().ok().and_then(|text| text.split_at_checked(BEARER.len()));
    // RFC 9110 §11.1.
    let (_, text) =
        parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(BEARER)).ok_or_else(wrong)?;
    let (signed, tag) = text.rsplit_once(':').ok_or_else(wrong)?;
    let (name, until_ms) = signed.rsplit_once(':').ok_or_else(wrong)?;
    let until_ms = until_ms.parse().map_err(|_| wrong())?;
    let secret: Arc<[u8]> = table.secret(name).ok_or_else(wrong)?;
    let tag = unhex(tag).ok_or_else(wrong)?;
    let key = Key::new(HMAC_SHA256, &secret);
    verify(&key, signed.as_bytes(), &tag).map_err(|_| wrong())?;
    if until_ms <= now_ms {
        return Err(ended("the token has ended: log in again"));
    }
    Ok(Caller::User { name: name.into(), until_ms: Some(until_ms), secret })
}

/// Returns when a token says that it ends, without checking it; `None` if it has another form.
pub fn end_of_token(token: &str) -> Option<SystemTime> {
    let until_ms = token.rsplit(':').nth(1)?.parse().ok()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(until_ms))
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        // Writing to a string never fails.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let pairs = text.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    text.len().is_multiple_of(2).then(|| pairs.map(byte).collect())?
}
