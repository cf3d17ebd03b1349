//! The commands of the state machine, as they stand in the log.
//!
//! ```text
//!   +--------+------+-------+------+------- - -                     numbers: varints
//!   | format | kind | epoch | term | body
//!   |  1     |      |       |      |
//!   +--------+------+-------+------+------- - -
//!   kind  1 Commit      timestamp, writes: storage::batch, to the end
//!         2 Ceiling     timestamp
//!         3 SetGc       watermark, timestamp
//!         4 Version     cluster version
//!         5 Split       timestamp, new group, its first key, to the end
//!         6 Promise     timestamp, part of a transaction: crate::codec, to the end
//!         7 End         timestamp, that of the transaction or 0, its id: start, home, nonce
//!         8 Finished    ids of transactions: start, home, nonce …
//!        10 Freeze      timestamp
//!        11 Absorb      timestamp, group, its state: crate::state, to the end
//!        13 Thaw        timestamp, group, that of its Freeze
//!        14 Refuse      timestamp, id of a transaction: start, home, nonce
//!        15 Piece       its offset in a long command, the length of that, the bytes, to the end
//!        16 Recovered   the last complete moment, timestamp
//! ```
//!
//! The leader decides and every replica applies: the conflict check, exactly-once names and aborts
//! are all turned into plain writes of a `Commit` before it is proposed. So replicas of different
//! versions cannot come to different results. Each command names the term and epoch in which it was
//! decided, and applying it depends on nothing but the state and its bytes.
//!
//! # Invariants
//! * Decoding any bytes gives a command or an error. A decoded command writes only keys of data and
//!   of records ([`transaction::record`]), in ascending order.

use std::sync::Arc;

use base::codec::{Reader, Truncated, put_varint};
use base::key::{ANCHORED_RECORD, RECORD};
use base::{Gap, Timestamp, key};
use bytes::Bytes;
use raft::Term;
use storage::Value;
use storage::batch::{decode_batch, encode_batch};

use crate::codec::{self, put_commit};
use crate::request::Commit;
use crate::state::{ReplicaState, TxnId};

const FORMAT: u8 = 1;

/// Bytes before the writes of a `Commit`: two, and three varints.
const HEADER_BYTES_MAX: usize = 2 + 3 * 10;

/// A command, with the epoch and term in which it was decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) epoch: u64,
    pub(crate) term: Term,
    pub(crate) body: Body,
}

/// A write; `None` deletes.
pub(crate) type Write = (Bytes, Option<Bytes>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// The writes of a transaction.
    Commit { ts: Timestamp, writes: Vec<Write> },
    /// Commits may get timestamps up to this one ([`crate::ceiling`]).
    Ceiling { ts: Timestamp },
    /// Versions that only reads below the watermark need may be removed.
    SetGc { gc_ts: Timestamp, ts: Timestamp },
    /// All members understand this cluster version, the next one ([`crate::version`]).
    Version(u64),
    /// The group will commit this part of a transaction, if that commits at this timestamp or a
    /// later one.
    Promise { ts: Timestamp, part: Arc<Commit> },
    /// A promise ends: the transaction has committed at the timestamp `at`, or not at all.
    End { ts: Timestamp, txn: TxnId, at: Option<Timestamp> },
    /// The group will never promise its part of a transaction.
    Refuse { ts: Timestamp, txn: TxnId },
    /// All parts of these transactions have ended, in all groups.
    Finished(Vec<TxnId>),
    /// The keys from `at` on belong to a new group from here on. Nothing follows that was decided
    /// before.
    Split { ts: Timestamp, group: u64, at: Bytes },
    /// The group changes no more, because the one before it may absorb it.
    Freeze { ts: Timestamp },
    /// The keys of the next group belong to this one from here on. Nothing follows that was decided
    /// before.
    Absorb { ts: Timestamp, group: u64, right: Box<ReplicaState> },
    /// A group that was frozen at a timestamp is not absorbed. In its own log: it goes on. In that
    /// of the group before it, where this is decided, nothing follows that was decided before.
    Thaw { ts: Timestamp, group: u64, frozen: Timestamp },
    /// A part of a command that is too long for one entry ([`crate::pieces`]).
    Piece { at: u64, len: u64, bytes: Bytes },
    /// The group goes on without most of its replicas, at the end of the gap.
    Recovered(Gap),
}

impl Body {
    /// Returns its timestamp, if it has a place in the order of commits.
    pub(crate) fn ordered_at(&self) -> Option<Timestamp> {
        match self {
            Body::Commit { ts, .. }
            | Body::SetGc { ts, .. }
            | Body::Promise { ts, .. }
            | Body::End { ts, .. }
            | Body::Refuse { ts, .. }
            | Body::Split { ts, .. }
            | Body::Freeze { ts }
            | Body::Absorb { ts, .. }
            | Body::Thaw { ts, .. }
            | Body::Recovered(Gap { until: ts, .. }) => Some(*ts),
            Body::Ceiling { .. } | Body::Version(_) | Body::Finished(_) | Body::Piece { .. } => {
                None
            }
        }
    }
}

impl Command {
    pub(crate) fn encode(&self) -> Bytes {
        let (epoch, term) = (self.epoch, self.term);
        match &self.body {
            Body::Commit { ts, writes } => {
                let pairs = writes.iter().map(|(key, value)| (&key[..], as_value(value)));
                Command::encode_commit(epoch, term, *ts, &encode_batch(pairs, 64 * writes.len()))
            }
            Body::Ceiling { ts } => encode(2, epoch, term, &[*ts], &[]),
            Body::SetGc { gc_ts, ts } => encode(3, epoch, term, &[*gc_ts, *ts], &[]),
            Body::Version(version) => encode(4, epoch, term, &[Timestamp::from_raw(*version)], &[]),
            Body::Split { ts, group, at } => {
                encode(5, epoch, term, &[*ts, Timestamp::from_raw(*group)], at)
            }
            Body::Freeze { ts } => encode(10, epoch, term, &[*ts], &[]),
            Body::Absorb { ts, group, right } => {
                encode(11, epoch, term, &[*ts, Timestamp::from_raw(*group)], &right.encode())
            }
            Body::Thaw { ts, group, frozen } => {
                encode(13, epoch, term, &[*ts, Timestamp::from_raw(*group), *frozen], &[])
            }
            Body::Promise { ts, part } => {
                let mut bytes = Vec::new();
                put_commit(&mut bytes, part);
                encode(6, epoch, term, &[*ts], &bytes)
            }
            Body::End { ts, txn, at } => {
                let TxnId { start, home, nonce } = *txn;
                let [home, nonce] = [home, nonce].map(Timestamp::from_raw);
                encode(7, epoch, term, &[*ts, at.unwrap_or_default(), start, home, nonce], &[])
            }
            Body::Refuse { ts, txn: TxnId { start, home, nonce } } => {
                let [home, nonce] = [*home, *nonce].map(Timestamp::from_raw);
                encode(14, epoch, term, &[*ts, *start, home, nonce], &[])
            }
            Body::Piece { at, len, bytes } => encode_piece(epoch, term, (*at, *len), bytes),
            Body::Recovered(Gap { after, until }) => {
                encode(16, epoch, term, &[*after, *until], &[])
            }
            Body::Finished(txns) => {
                let ids = txns.iter().flat_map(|txn| [txn.start.raw(), txn.home, txn.nonce]);
                encode(8, epoch, term, &ids.map(Timestamp::from_raw).collect::<Vec<_>>(), &[])
            }
        }
    }

    /// Encodes a `Commit` whose writes are encoded already.
    pub(crate) fn encode_commit(epoch: u64, term: Term, ts: Timestamp, batch: &[u8]) -> Bytes {
        encode(1, epoch, term, &[ts], batch)
    }

    /// Encodes a part of a command: the bytes from `at` on, of at most `bytes_max`. Returns where
    /// the next one begins, too.
    pub(crate) fn encode_piece(
        (epoch, term): (u64, Term),
        command: &[u8],
        at: usize,
        bytes_max: usize,
    ) -> (Bytes, usize) {
        let end = command.len().min(at + bytes_max.max(1));
        let place = (at as u64, command.len() as u64);
        (encode_piece(epoch, term, place, &command[at..end]), end)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Command, String> {
        let cut = |_: Truncated| "the command is cut short".to_string();
        let mut reader = Reader::new(bytes);
        let format = reader.u8().map_err(cut)?;
        if format != FORMAT {
            return Err(format!("the command has format {format}, this program reads {FORMAT}"));
        }
        let kind = reader.u8().map_err(cut)?;
        let epoch = reader.varint().map_err(cut)?;
        let term = Term(reader.varint().map_err(cut)?);
        let mut number = || reader.varint().map_err(cut);
        let body = match kind {
            1 => {
                let ts = Timestamp::from_raw(number()?);
                let writes = decode_writes(bytes, reader.rest())?;
                return Ok(Command { epoch, term, body: Body::Commit { ts, writes } });
            }
            2 => Body::Ceiling { ts: Timestamp::from_raw(number()?) },
            3 => {
                let gc_ts = Timestamp::from_raw(number()?);
                Body::SetGc { gc_ts, ts: Timestamp::from_raw(number()?) }
            }
            4 => Body::Version(number()?),
            5 => {
                let (ts, group) = (Timestamp::from_raw(number()?), number()?);
                let at = bytes.slice_ref(reader.rest());
                if key::decode(&at).is_none() {
                    return Err("a group is to be split at what is no key of data".into());
                }
                return Ok(Command { epoch, term, body: Body::Split { ts, group, at } });
            }
            6 => {
                let ts = Timestamp::from_raw(number()?);
                let part = decode_part(&bytes.slice_ref(reader.rest()))?;
                return Ok(Command { epoch, term, body: Body::Promise { ts, part } });
            }
            7 => {
                let (ts, at) = (Timestamp::from_raw(number()?), Timestamp::from_raw(number()?));
                let start = Timestamp::from_raw(number()?);
                let txn = TxnId { start, home: number()?, nonce: number()? };
                Body::End { ts, txn, at: Some(at).filter(|at| *at > Timestamp::ZERO) }
            }
            8 => {
                let mut txns = Vec::new();
                while !reader.is_empty() {
                    let mut number = || reader.varint().map_err(cut);
                    let start = Timestamp::from_raw(number()?);
                    txns.push(TxnId { start, home: number()?, nonce: number()? });
                }
                Body::Finished(txns)
            }
            10 => Body::Freeze { ts: Timestamp::from_raw(number()?) },
            11 => {
                let (ts, group) = (Timestamp::from_raw(number()?), number()?);
                let right = Box::new(ReplicaState::decode(reader.rest())?);
                return Ok(Command { epoch, term, body: Body::Absorb { ts, group, right } });
            }
            13 => {
                let (ts, group) = (Timestamp::from_raw(number()?), number()?);
                Body::Thaw { ts, group, frozen: Timestamp::from_raw(number()?) }
            }
            14 => {
                let (ts, start) = (Timestamp::from_raw(number()?), Timestamp::from_raw(number()?));
                Body::Refuse { ts, txn: TxnId { start, home: number()?, nonce: number()? } }
            }
            15 => {
                let (at, len) = (number()?, number()?);
                let bytes = bytes.slice_ref(reader.rest());
                if bytes.is_empty() || at.saturating_add(bytes.len() as u64) > len {
                    return Err("a piece of a command is not within it".into());
                }
                return Ok(Command { epoch, term, body: Body::Piece { at, len, bytes } });
            }
            16 => {
                let after = Timestamp::from_raw(number()?);
                Body::Recovered(Gap { after, until: Timestamp::from_raw(number()?) })
            }
            kind => {
                return Err(format!("a command has kind {kind}, which this program does not know"));
            }
        };
        if !reader.is_empty() {
            return Err(format!("{} bytes follow the command", reader.rest().len()));
        }
        Ok(Command { epoch, term, body })
    }
}

fn encode_piece(epoch: u64, term: Term, (at, len): (u64, u64), bytes: &[u8]) -> Bytes {
    encode(15, epoch, term, &[at, len].map(Timestamp::from_raw), bytes)
}

fn encode(kind: u8, epoch: u64, term: Term, numbers: &[Timestamp], rest: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(HEADER_BYTES_MAX + rest.len());
    out.extend_from_slice(&[FORMAT, kind]);
    put_varint(&mut out, epoch);
    put_varint(&mut out, term.0);
    numbers.iter().for_each(|number| put_varint(&mut out, number.raw()));
    out.extend_from_slice(rest);
    Bytes::from(out)
}

/// Decodes a batch that is part of a command, without copying it.
fn decode_writes(whole: &Bytes, batch: &[u8]) -> Result<Vec<Write>, String> {
    let mut writes: Vec<Write> = Vec::new();
    let mut complaint = None;
    decode_batch(batch, |key, value| {
        let is_record = matches!(key.first(), Some(&(RECORD | ANCHORED_RECORD)));
        if key::decode(key).is_none() && !is_record {
            complaint = Some("a command writes a key that is neither data nor a record");
        }
        if writes.last().is_some_and(|(last, _)| &last[..] >= key) {
            complaint = Some("the keys that a command writes do not rise");
        }
        writes.push((whole.slice_ref(key), value.as_put().map(|value| whole.slice_ref(value))));
    })?;
    complaint.map_or(Ok(writes), |complaint| Err(complaint.to_string()))
}

/// Decodes the part of a transaction that a group has promised to commit.
pub(crate) fn decode_part(bytes: &Bytes) -> Result<Arc<Commit>, String> {
    let part = codec::decode_commit(bytes).map_err(|error| format!("a promise: {error}"))?;
    let keys = || part.writes.iter().map(|(key, _)| key);
    if !keys().is_sorted_by(|one, next| one < next) {
        return Err("the keys that a promise writes do not rise".into());
    }
    // The group with the record writes that with its part.
    let is_record = |key: &Bytes| matches!(key.first(), Some(&(RECORD | ANCHORED_RECORD)));
    match keys().skip_while(|key| is_record(key)).all(|key| key::decode(key).is_some()) {
        true => Ok(Arc::new(part)),
        false => Err("a promise writes a key that is neither data nor a record".into()),
    }
}

pub(crate) fn as_value(value: &Option<Bytes>) -> Value<'_> {
    value.as_ref().map_or(Value::Tombstone, |value| Value::Put(value))
}

#[cfg(test)]
mod tests {
    use transaction::record::Records;

    use super::*;

    fn commands() -> Vec<Command> {
        let txn = TxnId { start: Timestamp::from_raw(1 << 40), home: 3, nonce: 1 << 33 };
        let ts = Timestamp::from_raw(1 << 41);
        let record = Records::default().key(&txn, None);
        let key = |name: &str| Bytes::from(base::KeyspaceId(1).encode(name.as_bytes()));
        let value = Some(Bytes::from_static(b"1"));
        let part = Commit {
            txn,
            read_ts: ts,
            anchor: Some(key("z")),
            label: None,
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: crate::Isolation::Serializable,
            is_blind: false,
            is_at_once: false,
            points: vec![key("a")],
            ranges: Vec::new(),
            writes: vec![(key("a"), value.clone()), (key("b"), None)],
        };
        let config = Arc::new(raft::Config::new(&[1, 2], &[3]));
        let right = ReplicaState::new(config, key::all_data());
        let writes = vec![(record, value.clone()), (key("a"), value), (key("b"), None)];
        let bodies = [
            Body::Commit { ts, writes },
            Body::Ceiling { ts },
            Body::SetGc { gc_ts: ts, ts },
            Body::Version(300),
            Body::Split { ts, group: 300, at: key("") },
            Body::Promise { ts, part: Arc::new(part) },
            Body::End { ts, txn, at: Some(ts) },
            Body::End { ts, txn, at: None },
            Body::Refuse { ts, txn },
            Body::Freeze { ts },
            Body::Absorb { ts, group: 300, right: Box::new(right) },
            Body::Thaw { ts, group: 300, frozen: ts },
            Body::Piece { at: 300, len: 301, bytes: Bytes::from_static(b"x") },
            Body::Recovered(Gap { after: ts, until: ts.next() }),
        ];
        bodies.map(|body| Command { epoch: 1, term: Term(300), body }).to_vec()
    }

    #[test]
    fn commands_survive_the_round_trip_and_no_cut_does() {
        for command in commands() {
            let bytes = command.encode();
            assert_eq!(Command::decode(&bytes), Ok(command));
            assert!((0..bytes.len()).all(|len| Command::decode(&bytes.slice(..len)).is_err()));
        }
    }

    #[test]
    fn foreign_keys_disorder_and_newer_formats_are_refused() {
        let Body::Commit { ts, writes } = commands()[0].body.clone() else { panic!() };
        let check = |writes: Vec<Write>| {
            let body = Body::Commit { ts, writes };
            Command::decode(&Command { epoch: 1, term: Term(1), body }.encode()).unwrap_err()
        };
        assert!(check(writes.iter().rev().cloned().collect()).contains("do not rise"));
        assert!(check(vec![(Bytes::from_static(b"\x01x"), None)]).contains("neither data nor"));
        let mut bytes = commands()[1].encode().to_vec();
        bytes[0] = 2;
        assert!(Command::decode(&Bytes::from(bytes)).unwrap_err().contains("format 2"));
    }
}
