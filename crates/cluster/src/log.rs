//! The log of a group as it is recovered: the records of the node's log, one after the other.
//!
//! ```text
//!   records    E1 E2 H(2) E3 E4 T3 E3' H(3) E4' …  E entry, H hard state, T truncate, S snapshot
//!   the log    1  2  3' 4'        hard state H(3)
//! ```
//!
//! An entry is replaced only behind a truncation, and its index follows the one before it, unless a
//! snapshot came between them. A log that breaks these rules was not written by a replica, and is
//! refused.
//!
//! A hard state names its replica. If the node lost one and got another, the log of that one begins
//! there ([`crate::ids`]). It may also repeat the entries that are not applied, which then take the
//! place of the earlier records: one record, so that a crash leaves all of them or none.
//!
//! ```text
//!   hard state   vote | replica [ | index of the first entry | term, length, entry | … ]   varints
//! ```

use std::collections::VecDeque;

use base::codec::Reader;
use bytes::Bytes;
use raft::{Entry, HardState, LogIndex, Payload, ReplicaId, Term};
use storage::wal::{Lsn, Record, RecordKind};

/// The recovered log of one group.
#[derive(Debug, Default)]
pub(crate) struct GroupLog {
    /// The replica that has written it; none in the logs of older programs.
    pub(crate) replica: Option<ReplicaId>,
    /// The position of the first record that names it.
    named_at: Lsn,
    pub(crate) hard_state: Option<HardState>,
    /// The position of its record.
    pub(crate) hard_state_at: Lsn,
    /// An index that had been applied.
    pub(crate) commit: LogIndex,
    /// The entries and the positions of their records.
    pub(crate) entries: VecDeque<(Entry, Lsn)>,
}

impl GroupLog {
    /// Adds one record. Records come in the order in which they were written.
    pub(crate) fn take(&mut self, record: &Record<'_>) -> Result<(), String> {
        let at = record.lsn;
        let (term, index) = (Term(record.term), LogIndex(record.index));
        match record.kind {
            RecordKind::Close | RecordKind::Next | RecordKind::Fill => {}
            RecordKind::HardState => {
                let mut reader = Reader::new(record.payload);
                let vote = reader.varint();
                let vote = vote.map_err(|_| format!("the vote at position {at} is cut short"))?;
                let vote = (vote > 0).then_some(ReplicaId(vote));
                let replica = reader.varint().ok().map(ReplicaId);
                if let (Some(before), Some(replica)) = (self.replica, replica)
                    && before != replica
                {
                    *self = GroupLog::default();
                }
                if self.replica.is_none() {
                    (self.replica, self.named_at) = (replica, at);
                }
                self.hard_state = Some(HardState { term, vote });
                self.hard_state_at = at;
                self.commit = self.commit.max(index);
                if !reader.is_empty() {
                    self.take_repeated(reader, at)?;
                }
            }
            RecordKind::Truncate => self.truncate(index),
            // The log goes on behind the snapshot, or behind a newer one that is in tables already
            // and whose record was lost. The protocol compares it with the state.
            RecordKind::Snapshot => self.entries.clear(),
            RecordKind::Entry => self.push(term, index, record.payload, at)?,
        }
        Ok(())
    }

    fn take_repeated(&mut self, mut reader: Reader<'_>, at: Lsn) -> Result<(), String> {
        let cut = |_| format!("the repeated entries at position {at} are cut short");
        let mut index = LogIndex(reader.varint().map_err(cut)?);
        self.truncate(index);
        // As behind a snapshot whose record was lost.
        if self.entries.back().is_some_and(|(last, _)| last.index.next() != index) {
            self.entries.clear();
        }
        while !reader.is_empty() {
            let term = Term(reader.varint().map_err(cut)?);
            self.push(term, index, reader.bytes().map_err(cut)?, at)?;
            index = index.next();
        }
        Ok(())
    }

    fn truncate(&mut self, from: LogIndex) {
        while self.entries.pop_back_if(|(last, _)| last.index >= from).is_some() {}
    }

    /// Drops the entries of an erased replica, when the next one on this node has no state yet. The
    /// hard state that named the erased one may be released while its entries are still in the log.
    /// They all lie before the first record that names the new one.
    pub(crate) fn forget_earlier_replica(&mut self) {
        let is_earlier = |(_, at): &(Entry, Lsn)| *at < self.named_at;
        if self.entries.back().is_some_and(is_earlier) && !cfg!(mutant = "inherits_entries") {
            self.entries.clear();
        }
    }

    fn push(&mut self, term: Term, index: LogIndex, bytes: &[u8], at: Lsn) -> Result<(), String> {
        let payload = raft::codec::decode_payload(&Bytes::copy_from_slice(bytes))
            .map_err(|error| format!("the entry at position {at} of the log: {error}"))?;
        let entry = Entry { term, index, payload };
        if let Some((last, _)) = self.entries.back()
            && entry.index != last.index.next()
        {
            let (index, last) = (entry.index, last.index);
            return Err(format!("entry {index} at position {at} of the log follows entry {last}"));
        }
        self.entries.push_back((entry, at));
        Ok(())
    }
}

/// Returns the payload of a record of the hard state: the vote, and the replica that gave it.
pub(crate) fn encode_vote(hard_state: &HardState, replica: ReplicaId) -> Vec<u8> {
    let mut out = Vec::new();
    base::codec::put_varint(&mut out, hard_state.vote.map_or(0, |vote| vote.0));
    base::codec::put_varint(&mut out, replica.0);
    out
}

/// Adds entries that follow each other to the payload of a hard state.
pub(crate) fn encode_repeated(entries: &[&Entry], out: &mut Vec<u8>) {
    entries.iter().take(1).for_each(|first| base::codec::put_varint(out, first.index.0));
    for entry in entries {
        base::codec::put_varint(out, entry.term.0);
        base::codec::put_bytes(out, &encode_entry(&entry.payload));
    }
}

/// Returns the payload of an entry's record.
pub(crate) fn encode_entry(payload: &Payload) -> Vec<u8> {
    let mut out = Vec::with_capacity(payload.bytes() + 8);
    raft::codec::encode_payload(payload, &mut out);
    out
}

#[cfg(test)]
mod tests {
    use base::Timestamp;

    use super::*;

    fn log(records: &[(RecordKind, u64, u64)]) -> Result<String, String> {
        let mut log = GroupLog::default();
        for (at, &(kind, term, index)) in records.iter().enumerate() {
            let payload = match kind {
                RecordKind::Entry => encode_entry(&Payload::Empty),
                _ => vec![3],
            };
            let record = Record {
                lsn: Lsn(at as u64),
                kind,
                group: 2,
                term,
                index,
                synced: Lsn(0),
                timestamp: Timestamp::ZERO,
                payload: &payload,
            };
            log.take(&record)?;
        }
        let entries =
            log.entries.iter().map(|(entry, _)| format!("{}:{}", entry.index, entry.term));
        let term = log.hard_state.map_or(0, |hard_state| hard_state.term.0);
        Ok(format!("{} term {term}", entries.collect::<Vec<_>>().join(" ")))
    }

    #[test]
    fn a_blank_replica_has_no_entries_of_the_one_before() {
        let left = |kinds: [RecordKind; 2]| {
            let mut log = GroupLog::default();
            for (at, kind) in (1..).zip(kinds) {
                let payload = match kind {
                    RecordKind::Entry => encode_entry(&Payload::Empty),
                    _ => encode_vote(&HardState::default(), ReplicaId(7)),
                };
                let (lsn, synced, timestamp) = (Lsn(at), Lsn(0), Timestamp::ZERO);
                let (group, term, index, payload) = (3, 1, 4, &payload[..]);
                log.take(&Record { lsn, kind, group, term, index, synced, timestamp, payload })
                    .unwrap();
            }
            log.forget_earlier_replica();
            log.entries.len()
        };
        assert_eq!(left([RecordKind::Entry, RecordKind::HardState]), 0);
        assert_eq!(left([RecordKind::HardState, RecordKind::Entry]), 1);
    }

    #[test]
    fn the_last_word_on_each_entry_counts() {
        use RecordKind::{Entry as E, HardState as H, Snapshot as S, Truncate as T};
        let first = [(H, 1, 0), (E, 1, 5), (E, 1, 6), (E, 1, 7)];
        let check = |more: &[_]| log(&[&first[..], more].concat());
        assert_eq!(check(&[]), Ok("5:1 6:1 7:1 term 1".into()));
        assert_eq!(check(&[(T, 2, 6), (H, 2, 5), (E, 2, 6)]), Ok("5:1 6:2 term 2".into()));
        assert_eq!(check(&[(S, 2, 90), (E, 3, 91)]), Ok("91:3 term 1".into()));
        assert_eq!(check(&[(S, 2, 90), (E, 3, 92)]), Ok("92:3 term 1".into()));
        assert!(check(&[(E, 2, 7)]).unwrap_err().contains("entry 7 at position 4"));
    }
}
