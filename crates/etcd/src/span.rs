//! The ranges of the protocol, and of the rows behind them.

use base::KeyRange;
use base::limits::KEY_BYTES_MAX;
use base::range::successor;
use bytes::Bytes;

/// A key, or a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: Vec<u8>,
    end: End,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    /// The range is one key.
    Single,
    /// The end is not included.
    Before(Vec<u8>),
    Open,
}

/// Stands for an open end, or for the first of all keys.
const ZERO: &[u8] = b"\0";

impl Span {
    /// Returns the range of a request.
    pub(crate) fn new(key: &[u8], range_end: &[u8]) -> Span {
        let end = match range_end {
            [] => End::Single,
            ZERO => End::Open,
            end => End::Before(end.to_vec()),
        };
        Span { start: key.to_vec(), end }
    }

    /// Returns true if this is a single key.
    pub(crate) fn is_single(&self) -> bool {
        self.end == End::Single
    }

    /// Returns true if no key can be in it.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.end, End::Before(end) if *end <= self.start)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Single => key == self.start,
            End::Before(end) => &self.start[..] <= key && key < &end[..],
            End::Open => &self.start[..] <= key,
        }
    }

    /// Returns the range of the keys.
    pub(crate) fn keys(&self) -> KeyRange {
        match &self.end {
            End::Single => KeyRange::point(&self.start),
            End::Before(end) => KeyRange::new(self.start.clone(), end.clone()),
            End::Open => KeyRange { start: self.start.clone().into(), end: None },
        }
    }

    /// Returns the range of the rows.
    pub(crate) fn rows(&self) -> KeyRange {
        let start = row_key(&self.start);
        let end = match &self.end {
            End::Single => successor(&start),
            End::Before(end) => row_key(end).max(start.clone()).into(),
            // All keys are of one type, which the next number ends.
            End::Open => Bytes::from_static(&[2]),
        };
        KeyRange { start: shortened(start.into()), end: Some(shortened(end)) }
    }
}

/// Returns a bound that the database takes, and that has the same rows on each side.
fn shortened(bound: Bytes) -> Bytes {
    if bound.len() > KEY_BYTES_MAX { successor(&bound[..KEY_BYTES_MAX]) } else { bound }
}

/// Returns true if a key is too long for a row, so that there is none.
pub(crate) fn is_too_long(key: &[u8]) -> bool {
    // Zeros take two bytes.
    key.len() > KEY_BYTES_MAX / 4 && row_key(key).len() > KEY_BYTES_MAX
}

/// Returns the key of a row.
pub(crate) fn row_key(key: &[u8]) -> Vec<u8> {
    // Its type, its end, and a zero or two in it.
    let mut row = Vec::with_capacity(key.len() + 4);
    typed::Key::write(&key, &mut row);
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_in_a_range_if_their_keys_are() {
        let keys: [&[u8]; 8] = [b"\0", b"\0\0", b"a", b"a\0", b"a\0b", b"a\xff", b"b", b"\xff\xff"];
        let ends: [&[u8]; 5] = [b"", b"\0", b"a\0", b"b", b"\xff"];
        for start in keys {
            for end in ends {
                let span = Span::new(start, end);
                for key in keys {
                    let is_in = !span.is_empty() && span.contains(key);
                    assert_eq!(span.rows().contains(&row_key(key)), is_in, "{span:?} {key:?}");
                }
            }
        }
    }
}
