//! Truncates the texts and keys of a status, as far as necessary. A status travels in HTTP headers,
//! which have room for a few kilobytes, and one key may have 16 KB.
//!
//! ```text
//!   grpc-message              the message, percent-encoded           ┐ [`HEADER_BYTES_MAX`]
//!   grpc-status-details-bin   the message, and a holm.v1.Error:      │
//!                             keys, labels, names, paths; base64     ┘
//! ```
//!
//! # Invariants
//! * Every status fits, whatever it contains.
//! * Truncated data is marked, with its original length: a text in itself, a key in a `Cut` beside
//!   it.

use bytes::Bytes;

use crate::v1;
use crate::v1::error::Kind;

/// Maximum size of a status in bytes. nginx has room for a page of 4 KiB, and HTTP/2 compresses
/// these texts to four fifths of their length; gRPC libraries take 8 KiB and more.
const HEADER_BYTES_MAX: usize = 4400;

/// Maximum size of the message in bytes, as encoded. A status contains it twice, since libraries
/// compare the two or use either.
const SENTENCE_BYTES_MAX: usize = 1000;

/// Texts up to this size in bytes are only truncated if the status is still too large.
const TEXT_BYTES_MAX: usize = 2400;

/// Maximum size of the bounds of a scanned range in bytes, if anything has to be truncated. The
/// client whose transaction failed knows the bounds, but not the key between them.
const SCANNED_BYTES_MAX: usize = 32;

/// Truncates the message and details of a status so that they fit.
pub(crate) fn fit(sentence: &mut String, kind: &mut Kind) {
    if escaped_bytes(sentence) > SENTENCE_BYTES_MAX {
        let whole = std::mem::take(sentence);
        let short = first_fit(SENTENCE_BYTES_MAX, |most| {
            let short = shorten(&whole, most);
            (escaped_bytes(&short) <= SENTENCE_BYTES_MAX).then_some(short)
        });
        *sentence = short.unwrap_or_default();
    }
    if header_bytes(sentence, kind) > HEADER_BYTES_MAX {
        let short = first_fit(TEXT_BYTES_MAX, |most| {
            let mut short = kind.clone();
            cut(&mut short, most);
            (header_bytes(sentence, &short) <= HEADER_BYTES_MAX).then_some(short)
        });
        // Only a deeply nested error does not fit even then.
        *kind = short.unwrap_or_else(|| Kind::Failed(sentence.clone()));
    }
}

/// Tries ever shorter texts, and returns the first result that fits.
fn first_fit<T>(mut most: usize, short: impl Fn(usize) -> Option<T>) -> Option<T> {
    while most > 0 {
        if let Some(fits) = short(most) {
            return Some(fits);
        }
        most -= most.div_ceil(4);
    }
    None
}

/// Returns an upper bound of the size of a status in the headers.
fn header_bytes(sentence: &str, kind: &Kind) -> usize {
    // Names, a code and a type around the two texts.
    let around = 150;
    let details = sentence.len() + kind.encoded_len() + around;
    escaped_bytes(sentence) + details.div_ceil(3) * 4 + around
}

/// Returns an upper bound of the length of a percent-encoded text.
fn escaped_bytes(text: &str) -> usize {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.,:;/()'\\".contains(&byte);
    text.bytes().map(|byte| if is_plain(byte) { 1 } else { 3 }).sum()
}

/// Truncates a text to about `most` bytes. Its end is kept, because it usually says what to do.
fn shorten(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_string();
    }
    let (head, tail) = (most / 2, text.len() - most / 4);
    let (head, tail) = (text.floor_char_boundary(head), text.ceil_char_boundary(tail));
    format!("{}… ({} bytes) …{}", &text[..head], text.len(), &text[tail..])
}

/// Truncates the texts and keys in an error, each to about `most` bytes.
fn cut(kind: &mut Kind, most: usize) {
    let text = |text: &mut String| *text = shorten(text, most);
    match kind {
        Kind::Conflict(v1::Conflict {
            key, scanned, scanned_start, scanned_end, winner, ..
        }) => {
            cut_name(key, most);
            if let Some(v1::KeyRange { start, end }) = scanned {
                let most = most.min(SCANNED_BYTES_MAX);
                cut_key(start, scanned_start, most);
                end.as_mut().into_iter().for_each(|end| cut_key(end, scanned_end, most));
            }
            winner.as_mut().into_iter().for_each(text);
        }
        Kind::Deadlock(v1::Deadlock { key, cycle, .. }) => {
            cut_name(key, most);
            cycle.iter_mut().for_each(|waiter| text(&mut waiter.label));
        }
        Kind::WrongValue(v1::WrongValue { key, what }) => {
            cut_name(key, most);
            text(what);
        }
        Kind::TooLarge(v1::TooLarge { what, advice, .. }) => {
            text(what);
            text(advice);
        }
        Kind::BadKeyspaceName(v1::BadKeyspaceName { name, what }) => {
            text(name);
            text(what);
        }
        Kind::MemoryFull(v1::MemoryFull { cause, .. }) => text(cause),
        Kind::Damaged(v1::Damaged { path, what, .. }) => {
            text(path);
            text(what);
        }
        Kind::Busy(v1::Busy { what, .. }) => text(what),
        Kind::NotLeader(v1::NotLeader { leader, .. }) => text(leader),
        Kind::GivenUp(what)
        | Kind::NoSuchKeyspace(what)
        | Kind::DiskFull(what)
        | Kind::LogFailed(what)
        | Kind::Failed(what)
        | Kind::Invalid(what)
        | Kind::Denied(what)
        | Kind::Finished(what) => text(what),
        Kind::AttemptsExhausted(exhausted) => {
            let last = exhausted.last.as_mut().and_then(|last| last.kind.as_mut());
            last.into_iter().for_each(|last| cut(last, most));
        }
        Kind::TooOld(_)
        | Kind::InTheFuture(_)
        | Kind::ClockSetBack(_)
        | Kind::StaleEpoch(_)
        | Kind::SeveralShards(_) => {}
    }
}

fn cut_name(name: &mut Option<v1::KeyName>, most: usize) {
    if let Some(v1::KeyName { keyspace, key, cut, .. }) = name {
        *keyspace = shorten(keyspace, most);
        cut_key(key, cut, most);
    }
}

fn cut_key(key: &mut Bytes, cut: &mut Option<v1::Cut>, most: usize) {
    if key.len() > most {
        *cut = Some(v1::Cut { bytes: key.len() as u64, crc32c: crc32c::crc32c(key) });
        key.truncate(most);
    }
}

/// Restores truncated keys from those of the caller's request. `own` returns these, and is only
/// called if a key was truncated.
pub(crate) fn complete(kind: &mut Kind, own: &dyn Fn() -> Vec<Bytes>) {
    let whole = |key: &mut Bytes, cut: &mut Option<v1::Cut>| {
        let Some(v1::Cut { bytes, crc32c: crc }) = *cut else { return };
        let is_it = |own: &Bytes| {
            own.len() as u64 == bytes && own.starts_with(key) && crc32c::crc32c(own) == crc
        };
        if let Some(found) = own().into_iter().find(is_it) {
            (*key, *cut) = (found, None);
        }
    };
    match kind {
        Kind::Conflict(conflict) => {
            if let Some(name) = &mut conflict.key {
                whole(&mut name.key, &mut name.cut);
            }
            if let Some(v1::KeyRange { start, end }) = &mut conflict.scanned {
                whole(start, &mut conflict.scanned_start);
                end.as_mut().into_iter().for_each(|end| whole(end, &mut conflict.scanned_end));
            }
        }
        Kind::Deadlock(v1::Deadlock { key: Some(name), .. })
        | Kind::WrongValue(v1::WrongValue { key: Some(name), .. }) => {
            whole(&mut name.key, &mut name.cut);
        }
        Kind::AttemptsExhausted(exhausted) => {
            let last = exhausted.last.as_mut().and_then(|last| last.kind.as_mut());
            last.into_iter().for_each(|last| complete(last, own));
        }
        _ => {}
    }
}

/// Maximum length of a truncated key with its mark, in characters, which is what errors show.
const MARKED_CHARS_MAX: usize = 60;

/// Returns a key, or the beginning of a truncated key with a mark that has its length.
pub(crate) fn marked(key: Bytes, cut: Option<v1::Cut>) -> Bytes {
    let Some(v1::Cut { bytes, .. }) = cut else { return key };
    let mark = format!("… ({bytes} bytes)");
    let room = MARKED_CHARS_MAX.saturating_sub(mark.chars().count());
    let mut head = room.min(key.len());
    while base::text::escape(&key[..head]).chars().count() > room {
        head -= 1;
    }
    Bytes::from([&key[..head], mark.as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use prost::{Message as _, Name as _};

    use super::*;
    use crate::DESCRIPTORS;

    fn header_bytes_of(status: &tonic::Status) -> usize {
        let mut headers = tonic::codegen::http::HeaderMap::new();
        status.add_header(&mut headers).unwrap();
        headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
    }

    /// Fills every text and key of an error with `len` bytes.
    fn filled(kind: &str, byte: u8, len: usize) -> Option<Kind> {
        let text = || String::from_utf8(vec![byte; len]).unwrap();
        let key = || Bytes::from(vec![byte; len]);
        let name = || Some(v1::KeyName { keyspace: text(), key: key(), ..Default::default() });
        Some(match kind {
            "conflict" => Kind::Conflict(v1::Conflict {
                key: name(),
                scanned: Some(v1::KeyRange { start: key(), end: Some(key()) }),
                winner: Some(text()),
                ..Default::default()
            }),
            "deadlock" => {
                let cycle = vec![v1::Waiter { label: text(), shard: u64::MAX }; 16];
                Kind::Deadlock(v1::Deadlock { key: name(), parties: 2, cycle })
            }
            "wrong_value" => Kind::WrongValue(v1::WrongValue { key: name(), what: text() }),
            "too_large" => {
                let (what, advice) = (text(), text());
                Kind::TooLarge(v1::TooLarge { what, advice, bytes: 1, limit: 1 })
            }
            "bad_keyspace_name" => {
                Kind::BadKeyspaceName(v1::BadKeyspaceName { name: text(), what: text() })
            }
            "memory_full" => {
                Kind::MemoryFull(v1::MemoryFull { cause: text(), ..Default::default() })
            }
            "damaged" => Kind::Damaged(v1::Damaged { path: text(), offset: 1, what: text() }),
            "busy" => Kind::Busy(v1::Busy { retry_after_ms: 1, what: text() }),
            "not_leader" => Kind::NotLeader(v1::NotLeader { shard: 1, leader: text() }),
            "given_up" => Kind::GivenUp(text()),
            "no_such_keyspace" => Kind::NoSuchKeyspace(text()),
            "several_shards" => Kind::SeveralShards(v1::SeveralShards { shards: vec![9000; 100] }),
            "disk_full" => Kind::DiskFull(text()),
            "log_failed" => Kind::LogFailed(text()),
            "failed" => Kind::Failed(text()),
            "invalid" => Kind::Invalid(text()),
            "denied" => Kind::Denied(text()),
            "finished" => Kind::Finished(text()),
            "attempts_exhausted" => {
                let last = v1::Error { kind: filled("conflict", byte, len) };
                let last = Some(Box::new(last));
                Kind::AttemptsExhausted(Box::new(v1::AttemptsExhausted { attempts: 9, last }))
            }
            // These errors only contain numbers.
            "too_old" | "in_the_future" | "stale_epoch" | "clock_set_back" => return None,
            other => panic!("{other}: say here how it is filled, and cut it in `cut`"),
        })
    }

    #[test]
    fn every_error_fits_into_headers_however_long_its_texts_are() {
        let files = prost_types::FileDescriptorSet::decode(DESCRIPTORS).unwrap();
        let mut messages = files.file.iter().flat_map(|file| &file.message_type);
        let error = messages.find(|message| message.name() == v1::Error::NAME).unwrap();
        assert!(error.field.len() >= 20);
        for field in &error.field {
            for (byte, len) in
                [(b'k', 0), (b'k', 300), (b'k', 16_384), (0, 16_384), (b' ', 1 << 20)]
            {
                let Some(kind) = filled(field.name(), byte, len) else { continue };
                let sentence = String::from_utf8(vec![byte; len]).unwrap();
                let status = crate::error::status(tonic::Code::Aborted, sentence, kind);
                let bytes = header_bytes_of(&status);
                assert!(bytes <= HEADER_BYTES_MAX, "{}, {len} bytes: {bytes}", field.name());
                assert!(crate::error::kind_of(&status).is_some());
            }
        }
    }

    #[test]
    fn a_sentence_keeps_its_beginning_and_its_end() {
        let long = format!("the file {} is full: free some space", "x".repeat(5000));
        let short = shorten(&long, 100);
        assert!(short.starts_with("the file xxx") && short.ends_with("free some space"), "{short}");
        assert!(short.contains("… (5034 bytes) …") && short.len() < 130, "{short}");
        assert_eq!(shorten("é", 1), "… (2 bytes) …");
    }

    #[test]
    fn a_key_that_was_cut_says_how_long_it_was() {
        let mut cut = None;
        let mut key = Bytes::from(vec![0; 12_000]);
        cut_key(&mut key, &mut cut, 1000);
        assert_eq!((key.len(), cut.unwrap().bytes), (1000, 12_000));
        let shown = base::text::escape_short(&marked(key, cut), MARKED_CHARS_MAX);
        assert!(
            shown.starts_with(r"\x00\x00") && shown.ends_with(r"\x00… (12000 bytes)"),
            "{shown}"
        );
    }
}
