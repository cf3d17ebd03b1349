//! Ranges of keys. A range is `start..end`, end exclusive, everywhere; no end means "to the last".

use std::fmt;
use std::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;

use crate::order::compare;

use crate::text;

/// A contiguous range of keys.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The first key in the range.
    pub start: Bytes,
    /// The first key after the range; `None` if there is none.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range of all keys.
    pub fn all() -> KeyRange {
        KeyRange { start: Bytes::new(), end: None }
    }

    /// Returns `start..end`.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end: Some(end.into()) }
    }

    /// Returns the range that holds one key.
    pub fn point(key: &[u8]) -> KeyRange {
        KeyRange { start: Bytes::copy_from_slice(key), end: Some(successor(key)) }
    }

    /// Returns the range of all keys that begin with `prefix`.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        KeyRange { start: Bytes::copy_from_slice(prefix), end: prefix_end(prefix).map(Bytes::from) }
    }

    /// Returns true if the key lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        compare(key, &self.start).is_ge()
            && self.end.as_ref().is_none_or(|end| compare(key, end).is_lt())
    }

    /// Returns true if no key can lie in the range.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| compare(end, &self.start).is_le())
    }

    /// Returns true if every key of the other range lies in this one.
    pub fn covers(&self, other: &KeyRange) -> bool {
        let ends_first = match (&self.end, &other.end) {
            (None, _) => true,
            (Some(end), Some(other)) => other <= end,
            (Some(_), None) => false,
        };
        other.is_empty() || self.start <= other.start && ends_first
    }

    /// Returns the ranges, ascending and apart, that together have the keys of both.
    pub fn union(&self, other: &KeyRange) -> Vec<KeyRange> {
        let mut both: Vec<_> = [self, other].into_iter().filter(|it| !it.is_empty()).collect();
        both.sort_by(|a, b| a.start.cmp(&b.start));
        match both[..] {
            [first, second] if first.end.as_ref().is_none_or(|end| *end >= second.start) => {
                let end = match (&first.end, &second.end) {
                    (Some(first), Some(second)) => Some(first.max(second).clone()),
                    _ => None,
                };
                vec![KeyRange { start: first.start.clone(), end }]
            }
            _ => both.into_iter().cloned().collect(),
        }
    }

    /// Returns the keys that lie in both ranges.
    pub fn common(&self, other: &KeyRange) -> KeyRange {
        let end = self.end.iter().chain(&other.end).min().cloned();
        KeyRange { start: self.start.clone().max(other.start.clone()), end }
    }

    /// Returns true if some key could lie in both.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        let before = |a: &KeyRange, b: &KeyRange| a.end.as_ref().is_some_and(|e| e <= &b.start);
        !self.is_empty() && !other.is_empty() && !before(self, other) && !before(other, self)
    }
}

/// Returns the smallest key after `key`.
pub fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    Bytes::from(next)
}

/// Returns a border between two keys, of which `before` is the lower: `key`, or the beginning that
/// sets it apart if it is long. The borders of shards are in each list of them.
pub fn border<'k>(before: &[u8], key: &'k [u8]) -> &'k [u8] {
    /// A border of up to so many bytes stays whole, so that people recognise it.
    const WHOLE_BYTES: usize = 128;
    let shared = before.iter().zip(key).take_while(|(a, b)| a == b).count();
    &key[..(shared + 1).max(WHOLE_BYTES).min(key.len())]
}

/// Returns the smallest key after all keys that begin with `prefix`; `None` if there is none
/// (the prefix is empty or all `0xff`).
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.end.as_ref().map(|end| text::escape(end)).unwrap_or_default();
        write!(f, "{}..{end}", text::escape(&self.start))
    }
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn copy(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

impl<K: AsRef<[u8]>> From<Range<K>> for KeyRange {
    fn from(range: Range<K>) -> KeyRange {
        KeyRange { start: copy(range.start), end: Some(copy(range.end)) }
    }
}

impl<K: AsRef<[u8]>> From<RangeInclusive<K>> for KeyRange {
    fn from(range: RangeInclusive<K>) -> KeyRange {
        KeyRange { start: copy(range.start()), end: Some(successor(range.end().as_ref())) }
    }
}

impl<K: AsRef<[u8]>> From<RangeFrom<K>> for KeyRange {
    fn from(range: RangeFrom<K>) -> KeyRange {
        KeyRange { start: copy(range.start), end: None }
    }
}

impl<K: AsRef<[u8]>> From<RangeTo<K>> for KeyRange {
    fn from(range: RangeTo<K>) -> KeyRange {
        KeyRange { start: Bytes::new(), end: Some(copy(range.end)) }
    }
}

impl<K: AsRef<[u8]>> From<RangeToInclusive<K>> for KeyRange {
    fn from(range: RangeToInclusive<K>) -> KeyRange {
        KeyRange { start: Bytes::new(), end: Some(successor(range.end.as_ref())) }
    }
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> KeyRange {
        KeyRange::all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_border_ends_where_it_differs_from_the_key_before() {
        let long = [7; 1000];
        assert_eq!(border(b"a", b"bcd"), b"bcd");
        for (before, bytes) in [(0, 128), (127, 128), (128, 129), (999, 1000)] {
            assert_eq!(border(&long[..before], &long).len(), bytes);
        }
    }

    #[test]
    fn a_prefix_range_ends_before_the_next_prefix() {
        assert_eq!(prefix_end(b"a"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\xff"), None);
        assert_eq!(prefix_end(b""), None);
        assert!(KeyRange::prefix(b"a\xff").contains(b"a\xff\x00"));
        assert!(!KeyRange::prefix(b"a\xff").contains(b"b"));
    }

    #[test]
    fn ranges_of_the_language_convert() {
        assert!(KeyRange::from(b"a"..=b"b").contains(b"b"));
        assert!(!KeyRange::from(b"a"..b"b").contains(b"b"));
        assert!(KeyRange::from(..).contains(b""));
        assert!(!KeyRange::from(.."m").contains(b"m"));
        assert!(KeyRange::from("m"..).contains(b"z"));
    }

    #[test]
    fn touching_ranges_do_not_overlap() {
        let check = |a: KeyRange, b: KeyRange, expected| {
            assert_eq!(a.overlaps(&b), expected, "{a} {b}");
            assert_eq!(b.overlaps(&a), expected, "{b} {a}");
        };
        check((b"a"..b"c").into(), (b"c"..b"d").into(), false);
        check((b"a"..b"c").into(), (b"b"..b"d").into(), true);
        check((b"a"..b"a").into(), (..).into(), false);
        check((b"a"..).into(), KeyRange::point(b"z"), true);
    }

    #[test]
    fn two_ranges_together_are_one_if_they_touch() {
        let range = |text: &str| {
            let (start, end) = text.split_once('-').unwrap();
            let end = (end != "*").then(|| Bytes::copy_from_slice(end.as_bytes()));
            KeyRange { start: Bytes::copy_from_slice(start.as_bytes()), end }
        };
        let check = |a: &str, b: &str, expected: &[&str]| {
            let expected: Vec<_> = expected.iter().map(|text| range(text)).collect();
            let (a, b) = (range(a), range(b));
            assert_eq!(a.union(&b), expected);
            assert_eq!(b.union(&a), expected);
            assert!(expected.iter().any(|all| all.covers(&a)));
            assert_eq!(a.covers(&b) && b.covers(&a), a == b || a.is_empty() && b.is_empty());
        };
        check("a-c", "b-d", &["a-d"]);
        check("a-b", "b-c", &["a-c"]);
        check("a-b", "c-d", &["a-b", "c-d"]);
        check("a-*", "b-c", &["a-*"]);
        check("a-b", "b-*", &["a-*"]);
        check("a-d", "b-c", &["a-d"]);
        check("a-b", "-", &["a-b"]);
    }
}
