//! Hashed keyspaces: their keys are spread over buckets, so that keys which rise, such as times and
//! counters, are not all written in one place.
//!
//! ```text
//!  0    1                5           7
//!  +----+----------------+-----------+--------- - -
//!  | 03 | keyspace (BE)  | bucket BE | user key            data of a hashed keyspace
//!  +----+----------------+-----------+--------- - -
//!
//!   31  30           20 19                  0
//!  +---+---------------+---------------------+
//!  | 1 | buckets       | number              |            the identifier of its keyspace
//!  +---+---------------+---------------------+
//! ```
//!
//! The number of buckets is part of the identifier, so each layer that encodes or decodes a key
//! knows it, and none has to look it up. The highest bit is 0 for every ordered keyspace. Numbers
//! are unique among all keyspaces, hashed or not: they are what clients see.
//!
//! Each bucket is one contiguous range. A range of user keys is the same range in every bucket, and
//! a scan merges those.
//!
//! # The hash function
//! `bucket = mix(CRC-32C(user key)) × buckets / 2³²`, where `mix` is the 32-bit finalizer of
//! MurmurHash3. It decides where a row is, so it never changes; the tests below hold it to its
//! published values. CRC-32C alone is linear: of 64 keys in a row it could leave half of the
//! buckets empty.

use bytes::Bytes;

use crate::KeyRange;
use crate::key::{self, KeyspaceId, PREFIX_BYTES};
use crate::limits::BUCKETS_MAX;
use crate::range::prefix_end;

/// Set in the identifier of a hashed keyspace.
const HASHED: u32 = 1 << 31;

/// Bits of the number in the identifier of a hashed keyspace.
const NUMBER_BITS: u32 = 20;

/// The hash function above, in the catalogue's entry of a hashed keyspace.
const HASH_FUNCTION: u8 = 1;

/// Bytes of the bucket in a key.
pub const BUCKET_BYTES: usize = 2;

/// The bytes in front of a user key: those of its keyspace, and of its bucket if it has one.
#[derive(Debug, Clone, Copy)]
pub struct Prefix {
    bytes: [u8; PREFIX_BYTES + BUCKET_BYTES],
    len: usize,
}

impl std::ops::Deref for Prefix {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Prefix {
    fn key(&self, user_key: &[u8]) -> Bytes {
        Bytes::from([self, user_key].concat())
    }

    /// Returns the engine's keys of a range of user keys.
    fn range(&self, user_keys: &KeyRange) -> KeyRange {
        let end = match &user_keys.end {
            Some(end) => Some(self.key(end)),
            None => prefix_end(self).map(Bytes::from),
        };
        KeyRange { start: self.key(&user_keys.start), end }
    }
}

impl KeyspaceId {
    /// Returns the identifier of a hashed keyspace; `None` if there is none with this number, or
    /// with so many buckets.
    pub fn hashed(number: u32, buckets: u32) -> Option<KeyspaceId> {
        let is_allowed = (2..=BUCKETS_MAX).contains(&buckets) && number < 1 << NUMBER_BITS;
        is_allowed.then_some(KeyspaceId(HASHED | buckets << NUMBER_BITS | number))
    }

    /// Returns the number of buckets of a hashed keyspace; `None` for an ordered one.
    pub fn buckets(self) -> Option<u32> {
        (self.0 & HASHED != 0).then_some((self.0 & !HASHED) >> NUMBER_BITS)
    }

    /// Returns the number by which clients know the keyspace.
    pub fn number(self) -> u32 {
        if self.0 & HASHED == 0 { self.0 } else { self.0 & ((1 << NUMBER_BITS) - 1) }
    }

    /// Returns the keyspace's entry in the catalogue: the identifier, and the hash function if it
    /// has one.
    pub fn entry(self) -> Vec<u8> {
        let mut entry = self.0.to_be_bytes().to_vec();
        entry.extend(self.buckets().map(|_| HASH_FUNCTION));
        entry
    }

    /// Reads an entry of the catalogue; `None` if it is not one that this program knows.
    pub fn of_entry(entry: &[u8]) -> Option<KeyspaceId> {
        let id = KeyspaceId(u32::from_be_bytes(*entry.first_chunk()?));
        (id.entry() == entry).then_some(id)
    }

    /// Returns what stands in front of a user key.
    #[inline]
    pub fn prefix_of(self, user_key: &[u8]) -> Prefix {
        self.prefix_in(self.buckets().map_or(0, |buckets| bucket_of(user_key, buckets)))
    }

    /// Returns the engine's first key of a bucket.
    pub fn start_of(self, bucket: u32) -> Bytes {
        Bytes::copy_from_slice(&self.prefix_in(bucket))
    }

    /// Returns the engine's keys of a range of user keys: a range in each bucket, in order. An
    /// ordered keyspace has only one, and so has the range of a single key.
    pub fn ranges(self, user_keys: &KeyRange) -> impl ExactSizeIterator<Item = KeyRange> {
        self.buckets_of(user_keys).map(move |bucket| self.range_in(bucket, user_keys))
    }

    /// Returns the engine's keys of a range of user keys in one bucket.
    pub fn range_in(self, bucket: u32, user_keys: &KeyRange) -> KeyRange {
        self.prefix_in(bucket).range(user_keys)
    }

    /// Returns the buckets that may have keys of a range.
    fn buckets_of(self, user_keys: &KeyRange) -> std::ops::Range<u32> {
        match self.buckets() {
            None => 0..1,
            Some(count) if is_point(user_keys) => {
                let bucket = bucket_of(&user_keys.start, count);
                bucket..bucket + 1
            }
            Some(count) => 0..count,
        }
    }

    /// Returns the engine's keys from the first to the last bucket that may have some of a range.
    pub(crate) fn hull(self, user_keys: &KeyRange) -> KeyRange {
        let all = if is_point(user_keys) { user_keys } else { &KeyRange::all() };
        let buckets = self.buckets_of(all);
        let first = self.range_in(buckets.start, all);
        match buckets.len() {
            1 => first,
            _ => KeyRange { start: first.start, end: self.range_in(buckets.end - 1, all).end },
        }
    }

    #[inline]
    fn prefix_in(self, bucket: u32) -> Prefix {
        let mut bytes = [0; PREFIX_BYTES + BUCKET_BYTES];
        bytes[..PREFIX_BYTES].copy_from_slice(&self.prefix());
        bytes[PREFIX_BYTES..].copy_from_slice(&(bucket as u16).to_be_bytes());
        let len = if self.0 & HASHED == 0 { PREFIX_BYTES } else { bytes.len() };
        Prefix { bytes, len }
    }
}

/// Returns how many bytes stand in front of the user key in a key of data.
#[inline]
pub fn prefix_len(engine_key: &[u8]) -> usize {
    // The highest bit of the identifier.
    let is_hashed = engine_key.get(1).is_some_and(|first| first & 0x80 != 0);
    let len = if is_hashed { PREFIX_BYTES + BUCKET_BYTES } else { PREFIX_BYTES };
    len.min(engine_key.len())
}

/// Returns the bucket in which a range begins that starts with this engine key; `None` if it is in
/// no hashed keyspace. The key may be cut short, as between two tables.
pub fn bucket_in(engine_key: &[u8]) -> Option<u32> {
    key::decode(engine_key).filter(|(id, _)| id.buckets().is_some())?;
    let found = &engine_key[PREFIX_BYTES..prefix_len(engine_key)];
    let mut bucket = [0; BUCKET_BYTES];
    bucket[..found.len()].copy_from_slice(found);
    Some(u32::from(u16::from_be_bytes(bucket)))
}

/// Returns true if a range can only have one key: its start.
fn is_point(keys: &KeyRange) -> bool {
    let end = keys.end.as_ref().and_then(|end| end.strip_suffix(&[0]));
    end.is_some_and(|end| *end == *keys.start)
}

/// Returns the bucket of a user key.
fn bucket_of(user_key: &[u8], buckets: u32) -> u32 {
    let hash = mix(crc32c::crc32c(user_key));
    ((u64::from(hash) * u64::from(buckets)) >> 32) as u32
}

/// Returns a number whose bits each depend on all bits of another one, and none of two numbers
/// twice: the finalizer of MurmurHash3.
fn mix(mut hash: u32) -> u32 {
    hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_function_has_its_published_values() {
        // RFC 3720, B.4, and the check value of the CRC catalogue.
        assert_eq!(crc32c::crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c::crc32c(&[0xff; 32]), 0x62a8_ab43);
        assert_eq!(crc32c::crc32c(b"123456789"), 0xe306_9283);
        assert_eq!([0, 1, 2, 0xffff_ffff].map(mix), [0, 0x514e_28b7, 0x30f4_c306, 0x81f1_6f39]);
    }

    #[test]
    fn a_key_stays_in_its_bucket_for_good() {
        let buckets = |count| {
            let keys = ["", "a", "2026-11-25/1", "2026-11-25/2", "user/1000", "user/1001"];
            keys.map(|key| bucket_of(key.as_bytes(), count))
        };
        assert_eq!(buckets(2), [0, 1, 1, 1, 1, 0]);
        assert_eq!(buckets(64), [0, 58, 52, 37, 52, 27]);
        assert_eq!(buckets(1000), [0, 917, 824, 592, 819, 430]);
    }

    #[test]
    fn keys_in_a_row_are_spread_evenly() {
        type Key = fn(u64) -> Vec<u8>;
        let kinds: [Key; 4] = [
            |n| n.to_be_bytes().to_vec(),
            |n| format!("{n:012}").into_bytes(),
            |n| {
                format!("2026-11-25T10:{:02}:{:02}.{:03}Z", n / 60_000, n / 1000 % 60, n % 1000)
                    .into_bytes()
            },
            |n| [&b"events/"[..], &(n << 16).to_be_bytes()].concat(),
        ];
        for key in kinds {
            for buckets in [2, 7, 64, 1024] {
                let mut counts = vec![0u32; buckets as usize];
                for n in 0..u64::from(buckets) * 100 {
                    counts[bucket_of(&key(n), buckets) as usize] += 1;
                }
                // A hundred each, and four standard deviations of chance.
                assert!(counts.iter().all(|count| (55..150).contains(count)), "{counts:?}");
            }
        }
    }

    #[test]
    fn an_identifier_says_how_many_buckets_there_are() {
        let id = KeyspaceId::hashed(7, 64).unwrap();
        assert_eq!((id.number(), id.buckets()), (7, Some(64)));
        assert_eq!((KeyspaceId(7).number(), KeyspaceId(7).buckets()), (7, None));
        assert!([0, 1, BUCKETS_MAX + 1].iter().all(|n| KeyspaceId::hashed(7, *n).is_none()));
        assert!(KeyspaceId::hashed(1 << NUMBER_BITS, 2).is_none());
        let last = KeyspaceId::hashed((1 << NUMBER_BITS) - 1, BUCKETS_MAX).unwrap();
        assert_eq!((last.number(), last.buckets()), ((1 << NUMBER_BITS) - 1, Some(BUCKETS_MAX)));
    }

    #[test]
    fn a_key_lies_in_the_range_of_one_bucket() {
        let id = KeyspaceId::hashed(7, 5).unwrap();
        let ranges: Vec<_> = id.ranges(&("b".."d").into()).collect();
        for (user_key, is_in) in [("a", false), ("b", true), ("c9", true), ("d", false)] {
            let engine_key = Bytes::from(id.encode(user_key.as_bytes()));
            let found = ranges.iter().filter(|range| range.contains(&engine_key)).count();
            assert_eq!(found, usize::from(is_in), "{user_key}");
            assert_eq!(key::decode(&engine_key), Some((id, user_key.as_bytes())));
            assert_eq!(key::user_key(&engine_key), user_key);
            assert!(id.range(&(..).into()).contains(&engine_key));
        }
        let all: Vec<_> = id.ranges(&(..).into()).collect();
        assert!(all.windows(2).all(|pair| pair[0].end.as_ref() == Some(&pair[1].start)));
        assert_eq!(key::decode(&id.prefix()), Some((id, &b""[..])));
        assert_eq!(bucket_in(&id.start_of(3)), Some(3));
        assert_eq!(bucket_in(&id.prefix()), Some(0));
        assert_eq!(bucket_in(&KeyspaceId(7).encode(b"key")), None);
        assert_eq!(
            id.ranges(&KeyRange::point(b"c")).collect::<Vec<_>>(),
            [id.range(&KeyRange::point(b"c"))]
        );
        assert!(id.range(&KeyRange::point(b"c")).contains(&id.encode(b"c")));
        assert_eq!(
            id.range(&(b"b"..b"d").into()),
            KeyRange { start: id.start_of(0), end: all[4].end.clone() }
        );
        let one_bucket = key::user_range(&ranges[3]);
        assert_eq!(one_bucket, ("b".."d").into());
        assert_eq!(key::user_range(&all[3]), (..).into());
    }
}
