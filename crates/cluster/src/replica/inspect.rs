//! Read access to a replica, for tests and for people.

use std::collections::BTreeSet;

use base::key::anchored_record_start;
use base::{KeyRange, Timestamp};
use raft::{Config, HardState, LogIndex, Position, Raft, ReplicaId, Role, Term};
use storage::Visit;
use storage::memtable::Direction;

use super::Replica;
use super::digest::Hash;
use crate::ids::node_of;
use crate::options::FIRST_GROUP;
use crate::state::parts_of;

impl Replica {
    /// Returns its node.
    pub fn id(&self) -> ReplicaId {
        node_of(self.id)
    }

    /// Returns its own id, which no other replica of the group has had.
    pub fn replica_id(&self) -> ReplicaId {
        self.id
    }

    /// Returns the engine's keys of the group's data.
    pub fn keys(&self) -> &KeyRange {
        &self.state.keys
    }

    /// Returns the number of changes of what the group is responsible for.
    pub fn epoch(&self) -> u64 {
        self.state.epoch
    }

    /// Returns the timestamp of the first split: transactions that began later have their records
    /// beside a key.
    pub fn anchored_after(&self) -> Option<Timestamp> {
        self.state.anchored_after
    }

    /// Returns true if it waits for its first snapshot, and knows nothing of its group yet.
    pub fn is_blank(&self) -> bool {
        self.state.is_blank()
    }

    /// Returns its role.
    pub fn role(&self) -> Role {
        self.raft.role()
    }

    /// Returns its term.
    pub fn term(&self) -> Term {
        self.raft.term()
    }

    /// Returns its term and vote.
    pub fn hard_state(&self) -> HardState {
        self.raft.hard_state()
    }

    /// Returns the node of the leader, as far as this replica knows.
    pub fn leader(&self) -> Option<ReplicaId> {
        self.raft.leader().map(node_of)
    }

    /// Returns the index up to which it knows entries to be committed.
    pub fn commit_index(&self) -> LogIndex {
        self.raft.commit_index()
    }

    /// Returns the last applied entry.
    pub fn applied(&self) -> Position {
        self.state.applied
    }

    /// Returns the newest timestamp that was written.
    pub fn last_timestamp(&self) -> Timestamp {
        self.state.last_ts
    }

    /// Returns the timestamp below which reads are refused.
    pub fn gc_timestamp(&self) -> Timestamp {
        self.state.gc_ts
    }

    /// Returns the index up to which the effects of entries are in tables.
    pub fn flushed_index(&self) -> LogIndex {
        self.flushed
    }

    /// Returns the configuration that is applied.
    pub fn config(&self) -> &Config {
        &self.state.config
    }

    /// Returns the term of an entry that is in its memory.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        let base = self.raft.base();
        if index == base.index {
            return Some(base.term);
        }
        self.raft.entry(index).map(|entry| entry.term)
    }

    /// Returns its part of the protocol.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the cluster version that the group has ([`crate::VERSION`]).
    pub fn version(&self) -> u64 {
        self.state.version
    }

    pub(crate) fn last_write(&self) -> Timestamp {
        self.last_write_ts
    }

    /// Returns a hash of everything that has been applied: replicas with the same applied index
    /// have the same one (I-S2), whatever they flushed, compacted or got as a snapshot. Reads all
    /// versions above the watermark, and those that are visible at it. None while a replica that
    /// was just opened has not yet applied the watermark of a compaction before the restart. Groups
    /// other than the first do not follow the cluster's watermark in their logs: for them it reads
    /// the newest versions. Keys that a promise will write are left out, because a snapshot can
    /// bring such a version before the entry that ends the promise.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn state_hash(&self) -> storage::Result<Option<u64>> {
        let is_first = self.group == FIRST_GROUP;
        let oldest = if is_first { self.state.gc_ts } else { self.state.last_ts };
        let pin = match self.engine.pin_at(oldest) {
            Ok(pin) => pin,
            Err(_) if is_first => return Ok(None),
            Err(_) => self.engine.pin_newest(|| oldest),
        };
        let writes = self.state.promises.values().flat_map(|(_, part)| &part.writes);
        let promised: BTreeSet<&[u8]> = writes.map(|(key, _)| &key[..]).collect();
        // Records with an anchor expire at each node by itself.
        let counts = |key: &[u8]| anchored_record_start(key).is_none() && !promised.contains(key);
        // A hash of each version, sorted by hash, because versions have no fixed order.
        let mut versions = Vec::new();
        for range in parts_of(self.group, std::slice::from_ref(&self.state.keys)) {
            pin.rows(range.clone(), Direction::Forward).visit(|key, ts, value| {
                if counts(key) {
                    versions.push(hash_of(key, ts, Some(value)));
                }
                Visit::Next
            })?;
            if !is_first {
                continue;
            }
            pin.history(&range, pin.ts(), Timestamp::MAX, |key, ts, value| {
                if counts(key) {
                    versions.push(hash_of(key, ts, value.as_put()));
                }
            })?;
        }
        versions.sort_unstable();
        versions.dedup();
        let mut hash = Hash::new();
        hash.bytes(&self.state.encode());
        versions.into_iter().for_each(|version| hash.word(version));
        Ok(Some(hash.0))
    }

    /// # Panics
    /// If an invariant of the replica does not hold.
    pub fn check_invariants(&self) {
        if self.failure.is_some() {
            return;
        }
        let applied = self.state.applied.index;
        assert!(
            applied <= self.raft.commit_index() || cfg!(mutant = "applies_before_commit"),
            "only what is committed is applied"
        );
        assert!(self.flushed <= applied, "only what is applied is flushed");
        assert!(self.state.gc_ts <= self.state.last_ts, "the newest moment can be read");
        if let Some((first, _)) = self.positions.front() {
            assert_eq!(*first, applied.next(), "the log is known from the first unapplied entry");
        }
        self.check_leading();
    }
}

fn hash_of(key: &[u8], ts: Timestamp, value: Option<&[u8]>) -> u64 {
    let mut hash = Hash::new();
    hash.bytes(key);
    hash.word(ts.raw());
    hash.word(u64::from(value.is_some()));
    hash.bytes(value.unwrap_or_default());
    hash.0
}
