//! What a replica keeps in its engine beside the data: the state of the group, and the outcomes of
//! its transactions.
//!
//! ```text
//!   0    1                9
//!   +----+------------- - -
//!   | 00 | key … start … |                                         how a transaction ended
//!   +----+----------------+
//!   | 01 | group (BE)     |                                        the state
//!   +----+----------------+
//!   | 02 | start (BE)     | home (BE)      | nonce (BE)     |       the same, without an anchor:
//!   |    |                |                |                |       in the first group only
//!   +----+----------------+----------------+----------------+
//!   | 03 | keyspace, key …                                         data: base::key
//!
//!   state   | format 1 | applied term | applied index | epoch | ceiling | last | gc
//!           | config index | config: raft's encoding, to the end           numbers: varints
//!
//!           | format 2 | version | keys: start, 0, or 1 and end | as format 1, from the term on
//!           | format 3 | version | anchored after | keys … | as format 2
//!           | format 4 | version | anchored after | promises | unfinished | keys … | as format 3
//!           | format 5 | version | anchored after | promises | unfinished | frozen
//!           | border: since, kept | keys … | as format 4
//!           | format 6 | version | … | border | refused: crate::refused | keys … | as format 5
//!           | format 7 | version | … | refused | pieces: crate::pieces | keys … | as format 6
//!           | format 8 | version | … | pieces | gap: after, until | keys … | as format 7
//!           | format 0 | replica                                   the node has left the group
//! ```
//!
//! A state has format 2 from cluster version 2 on, format 3 from version 4 on, format 4 from
//! version 5 on, format 5 from version 6 on, format 6 from version 7 on, format 7 from version 9
//! on, and format 8 from version 11 on ([`crate::version`]). A promise is a timestamp and the part
//! of a transaction ([`crate::codec`]), with its length before it; an unfinished transaction has
//! its id, timestamp and anchor, and a key of each part.
//!
//! # What is left of a replica
//! A node that has left a group keeps the id of its replica there. Messages to it may still arrive,
//! and would make it anew, without the votes that it gave.
//!
//! The engine writes a (key, timestamp) once. Versions of the state have the applied index as their
//! timestamp, which rises, and lies below any watermark: so only the newest stays. A record has the
//! timestamp of the command that made it; `transaction::record` has its format.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use base::{Gap, KeyRange, Timestamp, key};
use bytes::Bytes;
use raft::{Config, LogIndex, Position, ReplicaId, Term};
use transaction::record;
pub use transaction::{Outcome, TxnId};

use crate::codec::put_commit;
use crate::command::decode_part;
use crate::ids::node_of;
use crate::options::FIRST_GROUP;
use crate::pieces::Pieces;
use crate::recovery::Replacement;
use crate::refused::Refused;
use crate::request::Commit;
use crate::version::{GAPS, MERGES, ONE_ROUND, PIECES, PROMISES, SPLITS};

/// The kind byte of the state of a group.
const STATE: u8 = 1;

/// The format of what is left of a replica.
const GONE: u8 = 0;

/// Stands for the members of a group in a replica that does not know them yet: it has no vote, so
/// it waits for a leader.
const NO_MEMBER: u64 = u64::MAX;

/// The first term of a group that has data from its beginning. At term 0 and index 0, a replica
/// that lacks the data would seem to have all of it.
pub(crate) const FIRST_TERM: Term = Term(1);

/// The position at which a group begins that was split off.
pub(crate) const FIRST_POSITION: Position = Position { term: FIRST_TERM, index: LogIndex(1) };

/// What a node keeps of a group.
pub(crate) enum Kept {
    State(Box<ReplicaState>),
    /// The id of the last replica that it had.
    Gone(ReplicaId),
}

/// The state of a replica, without the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicaState {
    /// The cluster version: what all members understand.
    pub(crate) version: u64,
    /// Transactions that began later have their records beside a key. None before the first split.
    pub(crate) anchored_after: Option<Timestamp>,
    /// The parts of unfinished transactions that the group will commit, if they do at the timestamp
    /// of the promise or a later one.
    pub(crate) promises: BTreeMap<TxnId, (Timestamp, Arc<Commit>)>,
    /// Transactions that have committed here and have parts in other groups that may not have
    /// ended.
    pub(crate) unfinished: BTreeMap<TxnId, Unfinished>,
    /// When the group was frozen, because the one before it may absorb it. Until that is decided it
    /// changes no more.
    pub(crate) frozen: Option<Timestamp>,
    pub(crate) border: Border,
    /// Transactions of which the group will never promise its part.
    pub(crate) refused: Refused,
    /// The pieces of a long command that were applied, until the last one is.
    pub(crate) pieces: Pieces,
    /// The moments whose commits a recovery may have lost.
    pub(crate) gap: Gap,
    /// The engine's keys of the group's data.
    pub(crate) keys: KeyRange,
    /// The last entry that was applied to the engine.
    pub(crate) applied: Position,
    /// Counts changes of what the group is responsible for.
    pub(crate) epoch: u64,
    /// No timestamp above this one was ever issued.
    pub(crate) ceiling: Timestamp,
    /// The newest timestamp that was written.
    pub(crate) last_ts: Timestamp,
    /// Reads below this one are refused.
    pub(crate) gc_ts: Timestamp,
    /// The configuration in force after that entry, and its index.
    pub(crate) config: Arc<Config>,
    pub(crate) config_index: LogIndex,
}

/// What a group knows of the next one, which has the keys from its end on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Border {
    /// The epoch in which the next group got these keys. A group of an earlier one that claims them
    /// was absorbed.
    pub(crate) since: u64,
    /// If the next group was frozen at this timestamp or before, it is not absorbed.
    pub(crate) kept: Timestamp,
}

/// What has become of a frozen group, as the group before it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Nothing is decided.
    Open,
    /// Its keys belong to another group.
    Absorbed,
    /// It is not absorbed.
    Kept,
    /// The asked group is not the one before it, or knows too little.
    Unknown,
}

/// A committed transaction whose parts in other groups may not have ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unfinished {
    pub(crate) ts: Timestamp,
    /// The key beside which its outcome is recorded. The record may expire before the parts end.
    pub(crate) anchor: Bytes,
    /// A key of each part.
    pub(crate) keys: Vec<Bytes>,
}

impl Unfinished {
    fn decode(reader: &mut Reader<'_>) -> Result<(TxnId, Unfinished), Truncated> {
        let start = Timestamp::from_raw(reader.varint()?);
        let txn = TxnId { start, home: reader.varint()?, nonce: reader.varint()? };
        let ts = Timestamp::from_raw(reader.varint()?);
        let anchor = Bytes::copy_from_slice(reader.bytes()?);
        let keys = (0..reader.varint()?).map(|_| reader.bytes().map(Bytes::copy_from_slice));
        let keys = keys.collect::<Result<_, _>>()?;
        Ok((txn, Unfinished { ts, anchor, keys }))
    }
}

impl ReplicaState {
    pub(crate) fn new(config: Arc<Config>, keys: KeyRange) -> ReplicaState {
        ReplicaState {
            version: 1,
            anchored_after: None,
            promises: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            frozen: None,
            border: Border::default(),
            refused: Refused::default(),
            pieces: Pieces::default(),
            gap: Gap::default(),
            keys,
            applied: Position::default(),
            epoch: 1,
            ceiling: Timestamp::ZERO,
            last_ts: Timestamp::ZERO,
            gc_ts: Timestamp::ZERO,
            config,
            config_index: LogIndex(0),
        }
    }

    /// Returns the state of a replica that was made by a message: it has no data, and knows nothing
    /// of its group.
    pub(crate) fn blank() -> ReplicaState {
        let config = Arc::new(Config::new(&[NO_MEMBER], &[]));
        ReplicaState::new(config, KeyRange::new("", ""))
    }

    /// Returns true if the replica has no data yet, and knows nothing of its group.
    pub(crate) fn is_blank(&self) -> bool {
        self.config.voters == [ReplicaId(NO_MEMBER)]
    }

    /// Gives the keys from `at` on to a new group, whose state is returned. It has the same nodes,
    /// and goes on at the timestamp of the split.
    pub(crate) fn split(&mut self, at: &Bytes, ts: Timestamp) -> Result<ReplicaState, String> {
        if at <= &self.keys.start || !self.keys.contains(at) {
            return Err("the group is to be split at a key that it does not have".into());
        }
        if self.config.is_joint() {
            return Err("the group is to be split while its members change".into());
        }
        if !self.promises.is_empty() {
            return Err("the group is to be split while transactions depend on it".into());
        }
        let nodes = |ids: &[ReplicaId]| ids.iter().map(|id| node_of(*id).0).collect::<Vec<_>>();
        let config = Config::new(&nodes(&self.config.voters), &nodes(&self.config.learners));
        let end = self.keys.end.replace(at.clone());
        let keys = KeyRange { start: at.clone(), end };
        let is_there = |_: &TxnId, unfinished: &mut Unfinished| keys.contains(&unfinished.anchor);
        let unfinished = self.unfinished.extract_if(.., is_there).collect();
        self.epoch += 1;
        let next = Border { since: self.epoch, kept: Timestamp::ZERO };
        let next = if self.version < MERGES { Border::default() } else { next };
        let border = std::mem::replace(&mut self.border, next);
        self.last_ts = ts;
        // The records so far stay here. So nothing that began earlier can commit in the new group,
        // where its record would be missed.
        self.anchored_after.get_or_insert(ts);
        Ok(ReplicaState {
            version: self.version,
            anchored_after: self.anchored_after,
            promises: BTreeMap::new(),
            unfinished,
            frozen: None,
            border,
            refused: self.refused.clone(),
            pieces: Pieces::default(),
            gap: self.gap,
            keys,
            applied: FIRST_POSITION,
            epoch: self.epoch,
            ceiling: ts,
            last_ts: ts,
            gc_ts: self.gc_ts,
            config: Arc::new(config),
            config_index: FIRST_POSITION.index,
        })
    }

    /// Returns the state of an empty group that takes the place of lost keys. This is the state of
    /// the first group; `None` if it is from before the first split.
    pub(crate) fn in_place_of(&self, keys: &KeyRange, how: &Replacement) -> Option<ReplicaState> {
        let config = Arc::new(Config::new(&[how.node.0], &[]));
        // The next group may be frozen, and wait for a lost one to absorb it.
        let kept = if self.version < MERGES { Timestamp::ZERO } else { how.time };
        Some(ReplicaState {
            version: self.version,
            anchored_after: Some(self.anchored_after?),
            border: Border { since: 0, kept },
            applied: FIRST_POSITION,
            epoch: how.epoch,
            ceiling: how.time,
            last_ts: how.time,
            gc_ts: how.time,
            config_index: FIRST_POSITION.index,
            ..ReplicaState::new(config, keys.clone())
        })
    }

    /// Freezes the group, so that the one before it can absorb it.
    pub(crate) fn freeze(&mut self, ts: Timestamp) -> Result<(), String> {
        if self.config.is_joint() || !self.promises.is_empty() || self.frozen.is_some() {
            return Err("the group is to be frozen while something else goes on".into());
        }
        self.frozen = Some(ts);
        self.last_ts = ts;
        Ok(())
    }

    /// Returns what has become of a frozen group, if it is the next one.
    ///
    /// Each time that a key gets another group, the epoch of that group is higher than that of the
    /// one before. So whichever of two groups with a key has the higher epoch has it now.
    pub(crate) fn fate_of(&self, right: &ReplicaState) -> Fate {
        let at = &right.keys.start;
        match right.frozen {
            _ if self.has_absorbed(&right.keys, right.epoch) => Fate::Absorbed,
            None => Fate::Unknown,
            Some(_) if self.keys.end.as_ref() != Some(at) => Fate::Unknown,
            Some(_) if right.epoch < self.border.since => Fate::Absorbed,
            Some(frozen) if frozen <= self.border.kept => Fate::Kept,
            Some(_) => Fate::Open,
        }
    }

    /// Returns true if a group with these keys in this epoch was absorbed, and this one has what
    /// was its first key: a group has that as long as it lasts.
    pub(crate) fn has_absorbed(&self, keys: &KeyRange, epoch: u64) -> bool {
        self.keys.contains(&keys.start) && self.epoch > epoch
    }

    /// Takes over the keys of the next group, which is frozen, and what it has to remember.
    pub(crate) fn absorb(&mut self, right: ReplicaState, ts: Timestamp) -> Result<(), String> {
        if self.fate_of(&right) != Fate::Open || self.config.is_joint() {
            return Err("a group is to be absorbed that is not there to be absorbed".into());
        }
        self.keys.end = right.keys.end;
        self.epoch = self.epoch.max(right.epoch) + 1;
        self.border = right.border;
        self.unfinished.extend(right.unfinished);
        self.refused.absorb(right.refused);
        self.gc_ts = self.gc_ts.max(right.gc_ts);
        self.gap = self.gap.join(right.gap, self.gc_ts);
        self.last_ts = ts;
        Ok(())
    }

    /// Returns true if a group has just begun with the data of its first replica
    /// ([`crate::Node::found`]), or without any: nothing was decided in it yet.
    pub(crate) fn has_just_begun(&self, first: ReplicaId) -> bool {
        self.applied.term == FIRST_TERM
            && self.config_index == self.applied.index
            && self.config.is_sole_voter(first)
            && self.config.learners.is_empty()
    }

    /// Returns the timestamp under which the state is written now.
    pub(crate) fn row_ts(&self) -> Timestamp {
        Timestamp::from_raw(self.applied.index.0)
    }

    /// Returns the newest timestamp of a version that the group has written.
    pub(crate) fn newest_version(&self) -> Timestamp {
        self.last_ts.max(self.row_ts())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![match self.version {
            0 | 1 => 1,
            2 | 3 => 2,
            4 => 3,
            5 => 4,
            6 => 5,
            7 | 8 => 6,
            9 | 10 => 7,
            _ => 8,
        }];
        if self.version > 1 {
            put_varint(&mut out, self.version);
            if self.version >= SPLITS {
                put_varint(&mut out, self.anchored_after.unwrap_or(Timestamp::MAX).raw());
            }
            if self.version >= PROMISES {
                put_varint(&mut out, self.promises.len() as u64);
                for (after, part) in self.promises.values() {
                    let mut bytes = Vec::new();
                    put_commit(&mut bytes, part);
                    put_varint(&mut out, after.raw());
                    put_bytes(&mut out, &bytes);
                }
                put_varint(&mut out, self.unfinished.len() as u64);
                for (txn, Unfinished { ts, anchor, keys }) in &self.unfinished {
                    for number in [txn.start.raw(), txn.home, txn.nonce, ts.raw()] {
                        put_varint(&mut out, number);
                    }
                    put_bytes(&mut out, anchor);
                    put_varint(&mut out, keys.len() as u64);
                    keys.iter().for_each(|key| put_bytes(&mut out, key));
                }
            }
            if self.version >= MERGES {
                let Border { since, kept } = self.border;
                for number in [self.frozen.unwrap_or_default().raw(), since, kept.raw()] {
                    put_varint(&mut out, number);
                }
            }
            if self.version >= ONE_ROUND {
                self.refused.encode(&mut out);
            }
            if self.version >= PIECES {
                self.pieces.encode(&mut out);
            }
            if self.version >= GAPS {
                put_varint(&mut out, self.gap.after.raw());
                put_varint(&mut out, self.gap.until.raw());
            }
            put_bytes(&mut out, &self.keys.start);
            out.push(u8::from(self.keys.end.is_some()));
            self.keys.end.iter().for_each(|end| put_bytes(&mut out, end));
        }
        for number in [
            self.applied.term.0,
            self.applied.index.0,
            self.epoch,
            self.ceiling.raw(),
            self.last_ts.raw(),
            self.gc_ts.raw(),
            self.config_index.0,
        ] {
            put_varint(&mut out, number);
        }
        raft::codec::encode_config(&self.config, &mut out);
        out
    }

    /// Returns the cluster version of an encoded state, which every format from 2 on contains;
    /// none if the bytes are cut short.
    pub(crate) fn version_of(bytes: &[u8]) -> Option<u64> {
        match bytes.split_first()? {
            (0 | 1, _) => Some(1),
            (_, rest) => Reader::new(rest).varint().ok(),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<ReplicaState, String> {
        let mut reader = Reader::new(bytes);
        let cut = |_: Truncated| "the state of the replica is cut short".to_string();
        let format = reader.u8().map_err(cut)?;
        let (mut promises, mut unfinished) = (BTreeMap::new(), BTreeMap::new());
        let (mut frozen, mut border) = (None, Border::default());
        let (mut refused, mut pieces) = (Refused::default(), Pieces::default());
        let mut gap = Gap::default();
        let (version, anchored_after, keys) = match format {
            1 => (1, None, key::all_data()),
            2..=8 => {
                let version = reader.varint().map_err(cut)?;
                let after = if format > 2 { Some(reader.varint().map_err(cut)?) } else { None };
                let count = if format > 3 { reader.varint().map_err(cut)? } else { 0 };
                for _ in 0..count {
                    let after = Timestamp::from_raw(reader.varint().map_err(cut)?);
                    let part = Bytes::copy_from_slice(reader.bytes().map_err(cut)?);
                    let part = decode_part(&part)?;
                    promises.insert(part.txn, (after, part));
                }
                let count = if format > 3 { reader.varint().map_err(cut)? } else { 0 };
                for _ in 0..count {
                    let (txn, of_it) = Unfinished::decode(&mut reader).map_err(cut)?;
                    unfinished.insert(txn, of_it);
                }
                if format > 4 {
                    let mut number = || reader.varint().map_err(cut);
                    frozen =
                        Some(Timestamp::from_raw(number()?)).filter(|ts| *ts > Timestamp::ZERO);
                    border = Border { since: number()?, kept: Timestamp::from_raw(number()?) };
                }
                if format > 5 {
                    refused = Refused::decode(&mut reader).map_err(cut)?;
                }
                if format > 6 {
                    pieces = Pieces::decode(&mut reader).map_err(cut)?;
                }
                if format > 7 {
                    let mut ts = || reader.varint().map(Timestamp::from_raw).map_err(cut);
                    gap = Gap { after: ts()?, until: ts()? };
                }
                let start = Bytes::copy_from_slice(reader.bytes().map_err(cut)?);
                let end = match reader.u8().map_err(cut)? {
                    0 => None,
                    _ => Some(Bytes::copy_from_slice(reader.bytes().map_err(cut)?)),
                };
                let after = after.map(Timestamp::from_raw).filter(|after| *after < Timestamp::MAX);
                (version, after, KeyRange { start, end })
            }
            _ => {
                return Err(format!("the state has format {format}, this program reads 1 to 8"));
            }
        };
        let term = Term(reader.varint().map_err(cut)?);
        let index = LogIndex(reader.varint().map_err(cut)?);
        let epoch = reader.varint().map_err(cut)?;
        let mut ts = || reader.varint().map(Timestamp::from_raw).map_err(cut);
        let (ceiling, last_ts, gc_ts) = (ts()?, ts()?, ts()?);
        let config_index = LogIndex(reader.varint().map_err(cut)?);
        let config = raft::codec::decode_config(reader.rest())
            .map_err(|error| format!("the configuration in the state: {error}"))?;
        let applied = Position { term, index };
        let config = Arc::new(config);
        Ok(ReplicaState {
            version,
            anchored_after,
            promises,
            unfinished,
            frozen,
            border,
            refused,
            pieces,
            gap,
            keys,
            applied,
            epoch,
            ceiling,
            last_ts,
            gc_ts,
            config,
            config_index,
        })
    }
}

impl Kept {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Kept, String> {
        match bytes.split_first() {
            Some((&GONE, rest)) => {
                let mut reader = Reader::new(rest);
                let replica = reader.varint().map_err(|_| "the id of a replica is cut short")?;
                Ok(Kept::Gone(ReplicaId(replica)))
            }
            _ => ReplicaState::decode(bytes).map(|state| Kept::State(Box::new(state))),
        }
    }

    /// Encodes what is left of a replica.
    pub(crate) fn encode_gone(replica: ReplicaId) -> Vec<u8> {
        let mut out = vec![GONE];
        put_varint(&mut out, replica.0);
        out
    }
}

/// Returns the key of the state of a group.
pub(crate) fn state_key(group: u64) -> Vec<u8> {
    [&[STATE][..], &group.to_be_bytes()].concat()
}

/// Returns the keys of the states of all groups.
pub(crate) fn state_keys() -> KeyRange {
    KeyRange::prefix(&[STATE])
}

/// Returns the group that a key of a state belongs to.
pub(crate) fn group_of(key: &[u8]) -> Option<u64> {
    let group = key.strip_prefix(&[STATE])?.try_into().ok()?;
    Some(u64::from_be_bytes(group))
}

/// Returns the engine's keys of a group with these ranges of data, in order, without its state.
pub(crate) fn parts_of(group: u64, keys: &[KeyRange]) -> Vec<KeyRange> {
    let mut parts: Vec<_> = keys.iter().map(record::anchored_in).collect();
    if group == FIRST_GROUP {
        parts.push(record::unanchored());
    }
    parts.extend(keys.iter().cloned());
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_survives_the_round_trip_and_no_cut_does() {
        let config = Arc::new(Config::new(&[1, 2, 3], &[4]));
        for keys in [key::all_data(), KeyRange::new("a", "b"), KeyRange::from(b"a"..)] {
            let mut state = ReplicaState::new(config.clone(), keys);
            state.applied = Position { term: Term(7), index: LogIndex(900) };
            state.gc_ts = Timestamp::from_raw(5);
            for version in 2..=crate::VERSION {
                state.version = version;
                let bytes = state.encode();
                assert_eq!(ReplicaState::version_of(&bytes), Some(version));
                assert_eq!(ReplicaState::decode(&bytes), Ok(state.clone()));
                assert!((0..bytes.len()).all(|len| ReplicaState::decode(&bytes[..len]).is_err()));
            }
            state.anchored_after = Some(Timestamp::from_raw(9));
            state.gap = Gap { after: Timestamp::from_raw(6), until: Timestamp::from_raw(10) };
            state.frozen = Some(Timestamp::from_raw(12));
            state.border = Border { since: 3, kept: Timestamp::from_raw(11) };
            assert_eq!(ReplicaState::decode(&state.encode()), Ok(state.clone()));
            let part = part(&["c", "e"]);
            let (ts, anchor) = (Timestamp::from_raw(70), Bytes::from("d"));
            let keys = vec![Bytes::from("x"), Bytes::from("z")];
            state.unfinished.insert(part.txn, Unfinished { ts, anchor, keys });
            state.promises.insert(part.txn, (Timestamp::from_raw(8), Arc::new(part)));
            assert_eq!(ReplicaState::decode(&state.encode()), Ok(state));
        }
    }

    /// A part that has read a range and writes some keys.
    fn part(keys: &[&str]) -> Commit {
        let key = |name: &&str| Bytes::from(base::KeyspaceId(1).encode(name.as_bytes()));
        Commit {
            txn: TxnId { start: Timestamp::from_raw(3), home: 4, nonce: 5 },
            read_ts: Timestamp::from_raw(3),
            anchor: None,
            label: None,
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: transaction::Isolation::Serializable,
            is_blind: false,
            is_at_once: false,
            points: Vec::new(),
            ranges: vec![KeyRange { start: key(&keys[0]), end: Some(key(&keys[1])) }],
            writes: keys.iter().map(|name| (key(name), None)).collect(),
        }
    }

    #[test]
    fn a_split_leaves_each_key_to_one_group() {
        let config = Config::new(&[1, 2 << 32 | 7], &[4]);
        let mut left = ReplicaState::new(Arc::new(config), KeyRange::new("a", "f"));
        left.version = SPLITS;
        let ts = Timestamp::from_raw(77);
        let whole = left.clone();
        assert!(
            left.split(&Bytes::from("a"), ts).is_err()
                && left.split(&Bytes::from("f"), ts).is_err()
        );
        assert_eq!(left, whole);
        let right = left.split(&Bytes::from("c"), ts).unwrap();
        assert_eq!((&left.keys, &right.keys), (&KeyRange::new("a", "c"), &KeyRange::new("c", "f")));
        assert_eq!((left.epoch, right.epoch), (2, 2));
        assert_eq!(right.config, Arc::new(Config::new(&[1, 7], &[4])), "with the ids of nodes");
        let parts = |state: &ReplicaState| parts_of(9, std::slice::from_ref(&state.keys));
        let (left, right) = (parts(&left), parts(&right));
        assert!(left.iter().all(|part| right.iter().all(|other| !part.overlaps(other))));
    }

    #[test]
    fn a_merge_undoes_a_split_and_is_decided_once() {
        let ts = Timestamp::from_raw;
        let mut left = ReplicaState::new(Arc::new(Config::new(&[1], &[])), KeyRange::new("a", "f"));
        left.version = MERGES;
        let mut right = left.split(&Bytes::from("c"), ts(70)).unwrap();
        assert_eq!(left.fate_of(&right), Fate::Unknown, "it is not frozen");
        right.freeze(ts(80)).unwrap();
        assert!(right.clone().freeze(ts(81)).is_err());
        assert_eq!(left.fate_of(&right), Fate::Open);

        let mut refused = left.clone();
        refused.border.kept = ts(80);
        assert_eq!(refused.fate_of(&right), Fate::Kept);
        assert!(refused.absorb(right.clone(), ts(90)).is_err());
        let again = ReplicaState { frozen: Some(ts(85)), ..right.clone() };
        assert_eq!(refused.fate_of(&again), Fate::Open);

        left.absorb(right.clone(), ts(90)).unwrap();
        assert_eq!((&left.keys, left.epoch), (&KeyRange::new("a", "f"), 3));
        assert_eq!(left.fate_of(&right), Fate::Absorbed);
        // Another group begins at the same key: what is left of the first one is not that group.
        let next = left.split(&Bytes::from("c"), ts(100)).unwrap();
        assert_eq!(left.fate_of(&right), Fate::Absorbed);
        assert_eq!(left.fate_of(&ReplicaState { frozen: Some(ts(110)), ..next }), Fate::Open);
    }
}
