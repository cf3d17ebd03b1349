//! The encoding of requests and responses, between nodes and for simulated clients.
//!
//! ```text
//!   request    | format 1 | kind | …                                numbers: varints
//!     1 Begin    2 Get read_ts key    3 Scan read_ts range limit
//!     4 Commit   transaction
//!     5 Status   txn anchor abort:u8            6 SetGc ts      7 Transfer to
//!     8 Change   voters learners                9 Split group key
//!    10 Promise  transaction     11 End txn, timestamp or 0     12 CommitAll transactions
//!    13 Merge    key             14 Absorb group, state, ts, wanted:u8
//!    15 CommitAtOnce transactions               16 Confirm txn key
//!    17 Decide   txn, timestamp or 0            18 HadPart txn, anchor: option, range
//!   response   | format 1 | kind | …
//!     1 Begun read_ts    2 Value option    3 Rows complete:u8 rows    4 Committed ts
//!     5 Conflict key, ts, winner: option   6 Ended option    7 Done   8 NotLeader hint
//!     9 Busy ticks      10 Unknown hint   11 Refused kind:u8 and two numbers
//!    12 Promised ts
//!
//!   transaction   txn, read ts, anchor: option, label: option, isolation:u8,
//!                 blind + 2 · at once:u8, after ts, promised: list, points, ranges, writes
//!   txn      start home nonce        range   start, then 0, or 1 and the end
//!   option   0, or 1 and the value   list    count, values
//! ```
//!
//! The log and the state of a group contain transactions in this form, too.
//!
//! Decoding any bytes gives a value or an error, takes memory in proportion to them, and never
//! panics.

use std::sync::Arc;

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::ReplicaId;
use thiserror::Error;

use crate::refusal::Refusal;
use crate::request::{Commit, Isolation, Request, Response};
use crate::state::{Outcome, TxnId};

const FORMAT: u8 = 1;

/// Why bytes cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("the bytes end before what they announce")]
    Truncated,
    /// A newer program encoded them.
    #[error("the bytes have format {0}, this program reads {FORMAT}")]
    Format(u8),
    /// A part of them has an unknown kind.
    #[error("the bytes have a {0} of kind {1}, which this program does not know")]
    Kind(&'static str, u8),
    /// A text is not UTF-8.
    #[error("the bytes have a text that is not UTF-8")]
    Text,
    /// More bytes follow behind the end.
    #[error("{0} bytes follow what was announced")]
    Trailing(usize),
}

impl From<Truncated> for DecodeError {
    fn from(_: Truncated) -> DecodeError {
        DecodeError::Truncated
    }
}

type Result<T> = std::result::Result<T, DecodeError>;

/// Encodes a message between nodes that has only its kind and numbers.
pub(crate) fn encode_numbers(kind: u8, numbers: &[u64]) -> Bytes {
    let mut out = vec![kind];
    numbers.iter().for_each(|number| put_varint(&mut out, *number));
    Bytes::from(out)
}

/// Encodes a request.
pub fn encode_request(request: &Request) -> Bytes {
    let mut out = vec![FORMAT, 0];
    out[1] = match request {
        Request::Begin => 1,
        Request::Get { read_ts, key } => {
            put_varint(&mut out, read_ts.raw());
            put_bytes(&mut out, key);
            2
        }
        Request::Scan { read_ts, range, limit } => {
            put_varint(&mut out, read_ts.raw());
            put_range(&mut out, range);
            put_varint(&mut out, u64::from(*limit));
            3
        }
        Request::Commit(commit) => {
            put_commit(&mut out, commit);
            4
        }
        Request::Status { txn, anchor, abort_if_absent } => {
            put_txn(&mut out, txn);
            put_option(&mut out, anchor.as_ref(), |out, key| put_bytes(out, key));
            out.push(u8::from(*abort_if_absent));
            5
        }
        Request::SetGc(ts) => {
            put_varint(&mut out, ts.raw());
            6
        }
        Request::Transfer(to) => {
            put_varint(&mut out, to.0);
            7
        }
        Request::Change { voters, learners } => {
            put_list(&mut out, voters, |out, id| put_varint(out, id.0));
            put_list(&mut out, learners, |out, id| put_varint(out, id.0));
            8
        }
        Request::Split { group, at } => {
            put_varint(&mut out, *group);
            put_bytes(&mut out, at);
            9
        }
        Request::Promise(commit) => {
            put_commit(&mut out, commit);
            10
        }
        Request::End { txn, outcome, .. } => {
            put_txn(&mut out, txn);
            put_varint(&mut out, committed_at(*outcome).unwrap_or_default().raw());
            11
        }
        Request::Decide { txn, outcome } => {
            put_txn(&mut out, txn);
            put_varint(&mut out, committed_at(*outcome).unwrap_or_default().raw());
            17
        }
        Request::CommitAll(parts) => {
            put_list(&mut out, parts, put_commit);
            12
        }
        Request::CommitAtOnce(parts) => {
            put_list(&mut out, parts, put_commit);
            15
        }
        Request::HadPart { txn, anchor, keys } => {
            put_txn(&mut out, txn);
            put_option(&mut out, anchor.as_ref(), |out, key| put_bytes(out, key));
            put_range(&mut out, keys);
            18
        }
        Request::Confirm { txn, key } => {
            put_txn(&mut out, txn);
            put_bytes(&mut out, key);
            16
        }
        Request::Merge { at } => {
            put_bytes(&mut out, at);
            13
        }
        Request::Absorb { group, right, after, is_wanted } => {
            put_varint(&mut out, *group);
            put_bytes(&mut out, right);
            put_varint(&mut out, after.raw());
            out.push(u8::from(*is_wanted));
            14
        }
    };
    Bytes::from(out)
}

/// Encodes a response.
pub fn encode_response(response: &Response) -> Bytes {
    let mut out = vec![FORMAT, 0];
    let put_hint = |out: &mut Vec<u8>, hint: &Option<ReplicaId>| {
        put_option(out, hint.as_ref(), |out, id| put_varint(out, id.0));
    };
    out[1] = match response {
        Response::Begun { read_ts } => {
            put_varint(&mut out, read_ts.raw());
            1
        }
        Response::Value(value) => {
            put_option(&mut out, value.as_ref(), |out, (ts, value)| {
                put_varint(out, ts.raw());
                put_bytes(out, value);
            });
            2
        }
        Response::Rows { rows, is_complete } => {
            out.push(u8::from(*is_complete));
            put_list(&mut out, rows, |out, (key, ts, value)| {
                put_bytes(out, key);
                put_varint(out, ts.raw());
                put_bytes(out, value);
            });
            3
        }
        Response::Committed { ts } => {
            put_varint(&mut out, ts.raw());
            4
        }
        Response::Conflict { key, ts, winner } => {
            put_bytes(&mut out, key);
            put_varint(&mut out, ts.raw());
            put_option(&mut out, winner.as_ref(), |out, label| put_bytes(out, label.as_bytes()));
            5
        }
        Response::Ended(record) => {
            put_option(&mut out, record.as_ref(), |out, record| match record {
                Outcome::Committed(ts) => {
                    put_option(out, Some(ts), |o, ts| put_varint(o, ts.raw()))
                }
                Outcome::Aborted => out.push(0),
            });
            6
        }
        Response::Done => 7,
        Response::NotLeader { hint } => {
            put_hint(&mut out, hint);
            8
        }
        Response::Busy { retry_after_ticks } => {
            put_varint(&mut out, *retry_after_ticks);
            9
        }
        Response::Unknown { hint } => {
            put_hint(&mut out, hint);
            10
        }
        Response::Refused(refusal) => {
            let (kind, fields) = refusal.to_wire();
            out.push(kind);
            fields.iter().for_each(|field| put_varint(&mut out, *field));
            11
        }
        Response::Promised { since } => {
            put_varint(&mut out, since.raw());
            12
        }
    };
    Bytes::from(out)
}

/// Appends a transaction.
pub(crate) fn put_commit(out: &mut Vec<u8>, commit: &Commit) {
    put_txn(out, &commit.txn);
    put_varint(out, commit.read_ts.raw());
    put_option(out, commit.anchor.as_ref(), |out, key| put_bytes(out, key));
    put_option(out, commit.label.as_ref(), |out, label| put_bytes(out, label.as_bytes()));
    out.push(u8::from(commit.isolation == Isolation::Snapshot));
    out.push(u8::from(commit.is_blind) | u8::from(commit.is_at_once) << 1);
    put_varint(out, commit.after.raw());
    put_list(out, &commit.promised, |out, key| put_bytes(out, key));
    put_list(out, &commit.points, |out, key| put_bytes(out, key));
    put_list(out, &commit.ranges, put_range);
    put_list(out, &commit.writes, |out, (key, value)| {
        put_bytes(out, key);
        put_option(out, value.as_ref(), |out, value| put_bytes(out, value));
    });
}

/// Returns the timestamp of a commit; `None` if there was none.
pub(crate) fn committed_at(outcome: Outcome) -> Option<Timestamp> {
    match outcome {
        Outcome::Committed(ts) => Some(ts),
        Outcome::Aborted => None,
    }
}

/// Reverses [`committed_at`], where 0 is no timestamp.
pub(crate) fn outcome_of(raw: u64) -> Outcome {
    match raw {
        0 => Outcome::Aborted,
        ts => Outcome::Committed(Timestamp::from_raw(ts)),
    }
}

/// Decodes a transaction.
///
/// # Errors
/// If the bytes are not one.
pub(crate) fn decode_commit(bytes: &Bytes) -> Result<Commit> {
    let mut decoder = Decoder { all: bytes, reader: Reader::new(bytes) };
    let commit = decoder.commit()?;
    decoder.end(commit)
}

/// Decodes the name of a transaction.
pub(crate) fn decode_txn(bytes: &Bytes) -> Result<TxnId> {
    let mut decoder = Decoder { all: bytes, reader: Reader::new(bytes) };
    let txn = decoder.txn()?;
    decoder.end(txn)
}

pub(crate) fn put_txn(out: &mut Vec<u8>, txn: &TxnId) {
    put_varint(out, txn.start.raw());
    put_varint(out, txn.home);
    put_varint(out, txn.nonce);
}

fn put_range(out: &mut Vec<u8>, range: &KeyRange) {
    put_bytes(out, &range.start);
    put_option(out, range.end.as_ref(), |out, end| put_bytes(out, end));
}

fn put_option<T>(out: &mut Vec<u8>, value: Option<&T>, put: impl Fn(&mut Vec<u8>, &T)) {
    out.push(u8::from(value.is_some()));
    value.iter().for_each(|value| put(out, value));
}

fn put_list<T>(out: &mut Vec<u8>, values: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, values.len() as u64);
    values.iter().for_each(|value| put(out, value));
}

/// Decodes a request.
///
/// # Errors
/// If the bytes are not a request.
pub fn decode_request(bytes: &Bytes) -> Result<Request> {
    let mut decoder = Decoder { all: bytes, reader: Reader::new(bytes) };
    let kind = decoder.kind()?;
    let request = match kind {
        1 => Request::Begin,
        2 => Request::Get { read_ts: decoder.ts()?, key: decoder.bytes()? },
        3 => Request::Scan {
            read_ts: decoder.ts()?,
            range: decoder.range()?,
            limit: decoder.reader.varint()?.min(u64::from(u32::MAX)) as u32,
        },
        4 => Request::Commit(decoder.commit()?),
        5 => Request::Status {
            txn: decoder.txn()?,
            anchor: decoder.option(Decoder::bytes)?,
            abort_if_absent: decoder.flag()?,
        },
        6 => Request::SetGc(decoder.ts()?),
        7 => Request::Transfer(decoder.id()?),
        8 => Request::Change {
            voters: decoder.list(Decoder::id)?,
            learners: decoder.list(Decoder::id)?,
        },
        9 => Request::Split { group: decoder.reader.varint()?, at: decoder.bytes()? },
        10 => Request::Promise(decoder.commit()?),
        11 => {
            let txn = decoder.txn()?;
            let outcome = outcome_of(decoder.reader.varint()?);
            Request::End { txn, outcome, keys: KeyRange::all() }
        }
        12 => Request::CommitAll(decoder.list(Decoder::commit)?),
        13 => Request::Merge { at: decoder.bytes()? },
        14 => Request::Absorb {
            group: decoder.reader.varint()?,
            right: decoder.bytes()?,
            after: decoder.ts()?,
            is_wanted: decoder.flag()?,
        },
        15 => Request::CommitAtOnce(decoder.list(Decoder::commit)?),
        16 => Request::Confirm { txn: decoder.txn()?, key: decoder.bytes()? },
        17 => {
            let txn = decoder.txn()?;
            Request::Decide { txn, outcome: outcome_of(decoder.reader.varint()?) }
        }
        18 => Request::HadPart {
            txn: decoder.txn()?,
            anchor: decoder.option(Decoder::bytes)?,
            keys: decoder.range()?,
        },
        kind => return Err(DecodeError::Kind("request", kind)),
    };
    decoder.end(request)
}

/// Decodes a response.
///
/// # Errors
/// If the bytes are not a response.
pub fn decode_response(bytes: &Bytes) -> Result<Response> {
    let mut decoder = Decoder { all: bytes, reader: Reader::new(bytes) };
    let kind = decoder.kind()?;
    let response = match kind {
        1 => Response::Begun { read_ts: decoder.ts()? },
        2 => Response::Value(decoder.option(|decoder| Ok((decoder.ts()?, decoder.bytes()?)))?),
        3 => Response::Rows {
            is_complete: decoder.flag()?,
            rows: decoder
                .list(|decoder| Ok((decoder.bytes()?, decoder.ts()?, decoder.bytes()?)))?,
        },
        4 => Response::Committed { ts: decoder.ts()? },
        5 => Response::Conflict {
            key: decoder.bytes()?,
            ts: decoder.ts()?,
            winner: decoder.option(Decoder::text)?,
        },
        6 => Response::Ended(decoder.option(|decoder| {
            let ts = decoder.option(Decoder::ts)?;
            Ok(ts.map_or(Outcome::Aborted, Outcome::Committed))
        })?),
        7 => Response::Done,
        8 => Response::NotLeader { hint: decoder.option(Decoder::id)? },
        9 => Response::Busy { retry_after_ticks: decoder.reader.varint()? },
        10 => Response::Unknown { hint: decoder.option(Decoder::id)? },
        11 => {
            let kind = decoder.reader.u8()?;
            let fields = [decoder.reader.varint()?, decoder.reader.varint()?];
            let refusal = Refusal::from_wire(kind, fields);
            Response::Refused(refusal.ok_or(DecodeError::Kind("refusal", kind))?)
        }
        12 => Response::Promised { since: decoder.ts()? },
        kind => return Err(DecodeError::Kind("response", kind)),
    };
    decoder.end(response)
}

struct Decoder<'a> {
    all: &'a Bytes,
    reader: Reader<'a>,
}

impl Decoder<'_> {
    fn kind(&mut self) -> Result<u8> {
        match self.reader.u8()? {
            FORMAT => Ok(self.reader.u8()?),
            format => Err(DecodeError::Format(format)),
        }
    }

    fn end<T>(&self, value: T) -> Result<T> {
        match self.reader.rest().len() {
            0 => Ok(value),
            rest => Err(DecodeError::Trailing(rest)),
        }
    }

    fn bytes(&mut self) -> Result<Bytes> {
        Ok(self.all.slice_ref(self.reader.bytes()?))
    }

    fn ts(&mut self) -> Result<Timestamp> {
        Ok(Timestamp::from_raw(self.reader.varint()?))
    }

    fn id(&mut self) -> Result<ReplicaId> {
        Ok(ReplicaId(self.reader.varint()?))
    }

    fn commit(&mut self) -> Result<Commit> {
        let (txn, read_ts) = (self.txn()?, self.ts()?);
        let (anchor, label) = (self.option(Decoder::bytes)?, self.option(Decoder::text)?);
        let isolation = match self.flag()? {
            true => Isolation::Snapshot,
            false => Isolation::Serializable,
        };
        let flags = self.reader.u8()?;
        if flags > 3 {
            return Err(DecodeError::Kind("flag", flags));
        }
        Ok(Commit {
            txn,
            read_ts,
            anchor,
            label,
            isolation,
            is_blind: flags & 1 > 0,
            is_at_once: flags & 2 > 0,
            after: self.ts()?,
            promised: self.list(Decoder::bytes)?,
            points: self.list(Decoder::bytes)?,
            ranges: self.list(Decoder::range)?,
            writes: self.list(|decoder| Ok((decoder.bytes()?, decoder.option(Decoder::bytes)?)))?,
        })
    }

    fn text(&mut self) -> Result<Arc<str>> {
        let text = std::str::from_utf8(self.reader.bytes()?);
        text.map(Arc::from).map_err(|_| DecodeError::Text)
    }

    fn txn(&mut self) -> Result<TxnId> {
        let (start, home) = (self.ts()?, self.reader.varint()?);
        Ok(TxnId { start, home, nonce: self.reader.varint()? })
    }

    fn range(&mut self) -> Result<KeyRange> {
        Ok(KeyRange { start: self.bytes()?, end: self.option(Decoder::bytes)? })
    }

    fn flag(&mut self) -> Result<bool> {
        match self.reader.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            kind => Err(DecodeError::Kind("flag", kind)),
        }
    }

    fn option<T>(&mut self, take: impl Fn(&mut Self) -> Result<T>) -> Result<Option<T>> {
        if self.flag()? { take(self).map(Some) } else { Ok(None) }
    }

    fn list<T>(&mut self, take: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let count = self.reader.varint()?;
        // Reserves no memory, because the count may be wrong. Each value takes at least one byte.
        let mut values = Vec::new();
        for _ in 0..count {
            values.push(take(self)?);
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    #[test]
    fn requests_survive_the_round_trip_and_no_cut_does() {
        let ts = Timestamp::from_raw(1 << 45);
        let txn = TxnId { start: ts, home: 1, nonce: 300 };
        let range = KeyRange { start: key("a"), end: None };
        let commit = Commit {
            txn,
            read_ts: ts.next(),
            anchor: Some(key("w")),
            label: Some("pay".into()),
            after: ts,
            promised: vec![key("q")],
            isolation: Isolation::Snapshot,
            is_blind: true,
            is_at_once: true,
            points: vec![key("p")],
            ranges: vec![range.clone(), KeyRange::new(key("b"), key("c"))],
            writes: vec![(key("w"), Some(key("1"))), (key("x"), None)],
        };
        let requests = [
            Request::Begin,
            Request::Get { read_ts: ts, key: key("k") },
            Request::Scan { read_ts: ts, range, limit: 7 },
            Request::Commit(commit.clone()),
            Request::Status { txn, anchor: None, abort_if_absent: true },
            Request::SetGc(ts),
            Request::Transfer(ReplicaId(3)),
            Request::Change { voters: vec![ReplicaId(1), ReplicaId(9)], learners: vec![] },
            Request::Split { group: 300, at: key("k") },
            Request::Promise(commit.clone()),
            Request::End { txn, outcome: Outcome::Committed(ts), keys: KeyRange::all() },
            Request::End { txn, outcome: Outcome::Aborted, keys: KeyRange::all() },
            Request::Decide { txn, outcome: Outcome::Committed(ts) },
            Request::CommitAll(vec![commit.clone(), commit.clone()]),
            Request::CommitAtOnce(vec![commit]),
            Request::Confirm { txn, key: key("k") },
            Request::HadPart { txn, anchor: Some(key("a")), keys: KeyRange::new("k", "m") },
            Request::Merge { at: key("k") },
            Request::Absorb { group: 300, right: key("s"), after: ts, is_wanted: true },
        ];
        for request in requests {
            let bytes = encode_request(&request);
            assert!((0..bytes.len()).all(|len| decode_request(&bytes.slice(..len)).is_err()));
            assert_eq!(decode_request(&bytes), Ok(request));
        }
    }

    #[test]
    fn responses_survive_the_round_trip_and_no_cut_does() {
        let ts = Timestamp::from_raw(1 << 45);
        let responses = [
            Response::Begun { read_ts: ts },
            Response::Value(None),
            Response::Value(Some((ts, key("v")))),
            Response::Rows { rows: vec![(key("k"), ts, key("v"))], is_complete: true },
            Response::Committed { ts },
            Response::Conflict { key: key("k"), ts, winner: Some("w".into()) },
            Response::Ended(None),
            Response::Ended(Some(Outcome::Aborted)),
            Response::Ended(Some(Outcome::Committed(ts))),
            Response::Done,
            Response::NotLeader { hint: Some(ReplicaId(2)) },
            Response::Busy { retry_after_ticks: 20 },
            Response::Unknown { hint: None },
            Response::Refused(Refusal::TooOld { asked: ts, oldest: ts.next() }),
            Response::Refused(Refusal::NotAVoter),
            Response::Refused(Refusal::NoAnchor),
            Response::Refused(Refusal::OtherNodes),
            Response::Refused(Refusal::DiskFull { group: 7 }),
            Response::Promised { since: ts },
        ];
        for response in responses {
            let bytes = encode_response(&response);
            assert!((0..bytes.len()).all(|len| decode_response(&bytes.slice(..len)).is_err()));
            assert_eq!(decode_response(&bytes), Ok(response));
        }
    }

    #[test]
    fn a_count_that_lies_takes_no_memory() {
        let mut bytes = vec![FORMAT, 8];
        put_varint(&mut bytes, u64::MAX);
        assert_eq!(decode_request(&Bytes::from(bytes)), Err(DecodeError::Truncated));
        assert_eq!(decode_request(&Bytes::from_static(&[2, 1])), Err(DecodeError::Format(2)));
    }
}
