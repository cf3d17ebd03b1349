//! Transaction ids, and records of how their transactions ended.
//!
//! A client that loses the reply to a commit does not know whether it took place. A transaction
//! with an id writes a record in the same batch as its writes, so the record exists exactly if they
//! do. The client can ask for the outcome, or commit again and get the first answer.
//!
//! ```text
//!   0    1                9                17               25
//!   +----+----------------+----------------+----------------+
//!   | 02 | start (BE)     | home (BE)      | nonce (BE)     |     a record's key in the engine
//!   +----+----------------+----------------+----------------+
//!
//!   | 00 | anchor | 00 01 | start (BE) | home (BE) | nonce (BE) |      one with an anchor
//!
//!   | 1 | commit timestamp: varint |     committed then
//!   | 2 |                                aborted: will never take place
//!   | 3 |                                committed at the timestamp of this row
//!   | 4 | keys: length, bytes … |        the same, with parts in other shards: the anchor, and a
//!                                        key of each part
//! ```
//!
//! Records are sorted by when their transactions began, so that expired ones are at the beginning.
//! An id older than the garbage watermark is rejected, so its record need not be kept.
//!
//! # Anchors
//! A shard that is split gives away keys, and the records of the transactions that wrote them have
//! to go along. So from the first split on a record is anchored at one of the keys that its
//! transaction writes: it has the place among the records that the key has among the data. The
//! client asks for the outcome with the same key. In the anchor 00 is written as 00 FF, so that 00
//! 01 ends it and the order stays.

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use base::key::{ANCHORED_RECORD, TXN_BYTES};
use base::{KeyRange, Timestamp};
use bytes::Bytes;

/// The kind byte of records among the engine's keys.
pub const RECORD: u8 = base::key::RECORD;

/// The value of a record whose own row has the commit timestamp.
pub const COMMITTED_HERE: &[u8] = &[3];

/// The kind of a record whose transaction has parts in other shards.
const COMMITTED_WIDELY: u8 = 4;

/// Returns the value of a record whose own row has the commit timestamp, and whose transaction has
/// parts in other shards, each with one of these keys.
pub fn committed_widely(anchor: &[u8], keys: &[Bytes]) -> Vec<u8> {
    let mut out = vec![COMMITTED_WIDELY];
    put_bytes(&mut out, anchor);
    keys.iter().for_each(|key| put_bytes(&mut out, key));
    out
}

/// Returns the anchor and those keys, if a value is such a record.
pub fn parts_elsewhere(value: &Bytes) -> Option<(Bytes, Vec<Bytes>)> {
    let mut reader = Reader::new(value.strip_prefix(&[COMMITTED_WIDELY])?);
    let anchor = value.slice_ref(reader.bytes().ok()?);
    let mut keys = Vec::new();
    while !reader.is_empty() {
        keys.push(value.slice_ref(reader.bytes().ok()?));
    }
    Some((anchor, keys))
}

/// Returns the transaction of a record's key.
pub fn txn_of(key: &[u8]) -> Option<TxnId> {
    let is_record = matches!(key.first(), Some(&(RECORD | ANCHORED_RECORD)));
    let (txn, _) = key.get(1..)?.last_chunk::<TXN_BYTES>().filter(|_| is_record)?.as_chunks::<8>();
    let [start, home, nonce] = [txn[0], txn[1], txn[2]].map(u64::from_be_bytes);
    Some(TxnId { start: Timestamp::from_raw(start), home, nonce })
}

/// Identifies a transaction for ever, so that it commits at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct TxnId {
    /// A timestamp that had been reached when the id was chosen. An id older than the garbage
    /// watermark is rejected, so that its record need not be kept. The commit gets a later
    /// timestamp.
    pub start: Timestamp,
    /// Identifies the client that chose the nonce.
    pub home: u64,
    /// Unique among the ids with the same home and start.
    pub nonce: u64,
}

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It committed at this timestamp.
    Committed(Timestamp),
    /// It did not commit, and never will.
    Aborted,
}

impl Outcome {
    /// Returns the value of the record's row.
    pub fn encode(self) -> Vec<u8> {
        match self {
            Outcome::Committed(ts) => {
                let mut out = vec![1];
                put_varint(&mut out, ts.raw());
                out
            }
            Outcome::Aborted => vec![2],
        }
    }

    /// Reads a record from its row, which has the timestamp `row_ts`.
    ///
    /// # Errors
    /// A message, if the value is no valid record.
    pub fn decode(bytes: &[u8], row_ts: Timestamp) -> Result<Outcome, String> {
        let mut reader = Reader::new(bytes);
        let cut = |_: Truncated| "the record of a transaction is cut short".to_string();
        match reader.u8().map_err(cut)? {
            1 => Ok(Outcome::Committed(Timestamp::from_raw(reader.varint().map_err(cut)?))),
            2 => Ok(Outcome::Aborted),
            3 | COMMITTED_WIDELY => Ok(Outcome::Committed(row_ts)),
            kind => Err(format!("a record has kind {kind}, which this program does not know")),
        }
    }
}

/// Ends an anchor.
const ANCHOR_END: [u8; 2] = [0, 1];

/// The engine keys of a log's records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Records {
    /// Records of transactions that began later stand at their anchors, if they have any. `None`:
    /// no record does, as in the database of one node.
    anchored_after: Option<Timestamp>,
}

impl Records {
    /// Returns the records of a log that keeps anchors for transactions which begin after a
    /// timestamp.
    pub fn anchored_after(ts: Timestamp) -> Records {
        Records { anchored_after: Some(ts) }
    }

    /// Returns the key of the record of a transaction.
    pub fn key(self, txn: &TxnId, anchor: Option<&[u8]>) -> Bytes {
        let is_anchored = self.anchored_after.is_some_and(|after| txn.start > after);
        let anchor = anchor.filter(|_| is_anchored);
        let anchor_bytes = anchor.map_or(0, |anchor| anchor.len() + ANCHOR_END.len());
        let mut key = Vec::with_capacity(1 + anchor_bytes + TXN_BYTES);
        match anchor {
            None => key.push(RECORD),
            Some(anchor) => {
                key.push(ANCHORED_RECORD);
                put_escaped(&mut key, anchor);
                key.extend_from_slice(&ANCHOR_END);
            }
        }
        for number in [txn.start.raw(), txn.home, txn.nonce] {
            key.extend_from_slice(&number.to_be_bytes());
        }
        Bytes::from(key)
    }
}

/// Returns a bound above the records without an anchor of all transactions that began before a
/// timestamp.
pub fn before(ts: Timestamp) -> Bytes {
    let mut key = vec![RECORD];
    key.extend_from_slice(&ts.raw().to_be_bytes());
    Bytes::from(key)
}

/// Returns the range of all records without an anchor.
pub fn unanchored() -> KeyRange {
    KeyRange::prefix(&[RECORD])
}

/// Returns the range of the records that are anchored in a range of keys.
pub fn anchored_in(keys: &KeyRange) -> KeyRange {
    let bound = |key: &[u8]| {
        let mut bound = vec![ANCHORED_RECORD];
        put_escaped(&mut bound, key);
        Bytes::from(bound)
    };
    let end =
        keys.end.as_ref().map_or(Bytes::from_static(&[ANCHORED_RECORD + 1]), |end| bound(end));
    KeyRange { start: bound(&keys.start), end: Some(end) }
}

/// Appends a key in which 00 is written as 00 FF.
fn put_escaped(out: &mut Vec<u8>, key: &[u8]) {
    for &byte in key {
        out.push(byte);
        if byte == 0 {
            out.push(0xff);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_the_round_trip_and_no_cut_does() {
        let row_ts = Timestamp::from_raw(77);
        for record in [Outcome::Committed(Timestamp::from_raw(1 << 50)), Outcome::Aborted] {
            let bytes = record.encode();
            assert_eq!(Outcome::decode(&bytes, row_ts), Ok(record));
            assert!((0..bytes.len()).all(|len| Outcome::decode(&bytes[..len], row_ts).is_err()));
        }
        assert_eq!(Outcome::decode(COMMITTED_HERE, row_ts), Ok(Outcome::Committed(row_ts)));
        assert!(Outcome::decode(&[5], row_ts).is_err());
        let keys = ["a", ""].map(Bytes::from);
        let record = Bytes::from(committed_widely(b"w", &keys));
        assert_eq!(Outcome::decode(&record, row_ts), Ok(Outcome::Committed(row_ts)));
        assert_eq!(parts_elsewhere(&record), Some((Bytes::from("w"), keys.to_vec())));
        assert_eq!(parts_elsewhere(&Bytes::from_static(COMMITTED_HERE)), None);
    }

    fn txn(start: u64, nonce: u64) -> TxnId {
        TxnId { start: Timestamp::from_raw(start), home: 9, nonce }
    }

    #[test]
    fn records_lie_in_the_order_in_which_their_transactions_began() {
        let key = |start, nonce| Records::default().key(&txn(start, nonce), Some(b"a"));
        assert_eq!(txn_of(&key(1, 7)), Some(txn(1, 7)));
        assert!(key(1, 7) < key(2, 0) && key(2, 0) < key(256, 0));
        assert!(key(1, u64::MAX) < before(Timestamp::from_raw(2)));
        assert!(key(2, 0) >= before(Timestamp::from_raw(2)));
        assert!(unanchored().contains(&key(7, 1)));
        assert_eq!(base::key::record_start(&key(7, 1)), Some(Timestamp::from_raw(7)));
        assert_eq!(base::key::anchored_record_start(&key(7, 1)), None);
    }

    #[test]
    fn records_with_anchors_lie_in_the_order_of_those() {
        let records = Records::anchored_after(Timestamp::from_raw(6));
        let key = |anchor: &[u8], start| records.key(&txn(start, 1), Some(anchor));
        assert_eq!(key(b"a", 6), Records::default().key(&txn(6, 1), None), "it is older");
        let anchors: [&[u8]; 8] = [b"", b"\0", b"\0\0", b"\0\x01", b"\x01", b"a", b"a\0", b"a\xff"];
        for (at, anchor) in anchors.iter().enumerate() {
            let record = key(anchor, 7);
            assert_eq!(base::key::anchored_record_start(&record), Some(Timestamp::from_raw(7)));
            assert_eq!(base::key::record_start(&record), None);
            for bound in &anchors[1..] {
                let below = anchored_in(&KeyRange::new("", Bytes::copy_from_slice(bound)));
                let above =
                    anchored_in(&KeyRange { start: Bytes::copy_from_slice(bound), end: None });
                assert_eq!(below.contains(&record), anchor < bound, "{anchor:?} {bound:?}");
                assert_eq!(above.contains(&record), anchor >= bound, "{anchor:?} {bound:?}");
            }
            assert!(anchors[..at].iter().all(|lower| key(lower, u64::MAX) < record));
        }
    }
}
