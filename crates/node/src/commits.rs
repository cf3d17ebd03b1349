//! Commits of transactions that have read or written in several shards.

use std::sync::Arc;

use base::{KeyRange, Timestamp, key};
use bytes::Bytes;
use cluster::{
    Awaited, Commit, FIRST_GROUP, Isolation, Outcome, PROMISES, Refusal, Request, Response, SPLITS,
};
use transaction::{Conflict, Error, KeyspaceName, ReadSet, Touched, TxnId, WriteSet};

use crate::mailbox::Event;
use crate::running::Node;

/// A transaction that is to be committed in several shards.
#[derive(Debug, Default)]
pub struct WideCommit {
    /// Its name.
    pub id: TxnId,
    /// The timestamp that it read at; the start of its name if it has read nothing.
    pub read_ts: Timestamp,
    /// The newest timestamp that its client has seen, or zero: it commits at a later one.
    pub after: Timestamp,
    /// True if it has read nothing.
    pub is_blind: bool,
    /// True if nothing was sent before to commit it.
    pub is_first: bool,
    /// Its label.
    pub label: Option<Arc<str>>,
    /// The key beside which its outcome is recorded: one that it writes. `None`: in the first
    /// shard.
    pub anchor: Option<Bytes>,
    /// What must not have changed since it was read.
    pub reads: ReadSet,
    /// What it writes.
    pub writes: WriteSet,
}

/// How transactions over several shards commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CommitMode {
    /// Answered once all shards have promised their parts.
    #[default]
    Parallel,
    /// Answered once all others have promised theirs and the shard with the record has committed,
    /// as in textbooks.
    TwoPhase,
}

/// The answer to a [`WideCommit`].
#[derive(Debug)]
pub enum WideOutcome {
    /// It has committed in all shards, at this timestamp.
    Committed(Timestamp),
    /// It has not committed, and never will under this name.
    Failed(Error),
    /// Nothing was done yet: send it again.
    NotDone,
    /// It may have committed, or may do so yet: ask how it ended.
    Unknown,
}

impl WideCommit {
    /// Returns its parts, that beside the record first. `shards` are the keys of the shards that it
    /// touches, in order.
    fn parts(&self, shards: &[KeyRange]) -> Vec<Commit> {
        let empty = Commit {
            txn: self.id,
            read_ts: self.read_ts,
            anchor: self.anchor.clone(),
            label: self.label.clone(),
            after: self.after,
            promised: Vec::new(),
            isolation: Isolation::Serializable,
            is_blind: self.is_blind,
            is_at_once: false,
            points: Vec::new(),
            ranges: Vec::new(),
            writes: Vec::new(),
        };
        let mut parts = vec![empty.clone(); shards.len()];
        let ending_behind = |key: &[u8]| {
            shards.partition_point(|keys| keys.end.as_ref().is_some_and(|end| **end <= *key))
        };
        let shard_of = |key: &[u8]| {
            Some(ending_behind(key)).filter(|at| shards.get(*at).is_some_and(|it| it.contains(key)))
        };
        for key in self.reads.points() {
            shard_of(key).into_iter().for_each(|at| parts[at].points.push(key.clone()));
        }
        for write in self.writes.entries() {
            shard_of(&write.0).into_iter().for_each(|at| parts[at].writes.push(write.clone()));
        }
        for range in self.reads.ranges() {
            let from = ending_behind(&range.start);
            let common = shards[from..].iter().map(|keys| range.common(keys));
            for (part, common) in
                parts[from..].iter_mut().zip(common.take_while(|it| !it.is_empty()))
            {
                part.ranges.push(common);
            }
        }
        let record = self.anchor.clone().unwrap_or_else(|| key::all_data().start);
        // That shard may have the record and nothing else.
        let first = shard_of(&record).map_or(empty, |at| parts.remove(at));
        parts.retain(|it| !(it.points.is_empty() && it.ranges.is_empty() && it.writes.is_empty()));
        parts.insert(0, first);
        parts
    }

    fn outcome(&self, response: Response) -> WideOutcome {
        WideOutcome::Failed(match response {
            Response::Committed { ts } | Response::Ended(Some(Outcome::Committed(ts))) => {
                return WideOutcome::Committed(ts);
            }
            Response::Conflict { key, ts, winner } => self.conflict(&key, ts, winner),
            // It took too long, and another transaction has waited for it.
            Response::Ended(_) => {
                let key = self.writes.iter().next().map(|(key, _)| key.clone());
                self.conflict(&key.unwrap_or_default(), self.read_ts, None)
            }
            Response::Refused(Refusal::TooOld { asked, oldest }) => Error::TooOld { asked, oldest },
            Response::Refused(Refusal::InTheFuture { asked, newest }) => {
                Error::InTheFuture { asked, newest }
            }
            Response::Refused(Refusal::DiskFull { group }) => {
                storage::Error::DiskFull { path: format!("shard {group}").into() }.into()
            }
            Response::Refused(refusal) => Error::Invalid(refusal.to_string()),
            Response::NotLeader { .. } | Response::Busy { .. } => return WideOutcome::NotDone,
            _ => return WideOutcome::Unknown,
        })
    }

    fn conflict(&self, engine_key: &Bytes, ts: Timestamp, winner: Option<Arc<str>>) -> Error {
        let touched = match self.reads.range_of(engine_key) {
            _ if self.writes.contains(engine_key) => Touched::Wrote,
            Some(range) if !self.reads.contains_point(engine_key) => {
                Touched::Scanned(key::user_range(range))
            }
            _ => Touched::Read,
        };
        let id = key::decode(engine_key).map_or(base::KeyspaceId::CATALOGUE, |(id, _)| id);
        Error::Conflict(Box::new(Conflict {
            keyspace: KeyspaceName { id, name: None },
            key: key::user_key(engine_key),
            touched,
            winner,
            winner_ts: ts,
            read_ts: self.read_ts,
        }))
    }
}

impl Node {
    /// Returns true if all nodes of the cluster can commit a transaction in several shards.
    pub fn commits_widely(&self) -> bool {
        self.shared.version() >= PROMISES
    }

    /// Returns true if this node has just joined, and lacks the state of a database in several
    /// shards.
    pub fn knows_no_version(&self) -> bool {
        self.shared.version() < SPLITS
    }

    /// Commits a transaction in several shards, which have these keys. `answer` is called on the
    /// thread of the replicas: it must not block.
    pub fn commit_widely(
        &self,
        commit: WideCommit,
        shards: &[KeyRange],
        answer: impl FnOnce(WideOutcome) + Send + 'static,
    ) {
        let parts = commit.parts(shards);
        let request = match commit.is_first && self.commit_mode == CommitMode::Parallel {
            true => Request::CommitAtOnce(parts),
            false => Request::CommitAll(parts),
        };
        self.request(FIRST_GROUP, request, move |response| answer(commit.outcome(response)));
    }

    /// Asks for a shard whose answer is missing for such a commit. `answer` is called on the thread
    /// of the replicas.
    pub fn awaited_by(&self, id: TxnId, answer: impl FnOnce(Option<Awaited>) + Send + 'static) {
        self.shared.mailbox.put(Event::Look(Box::new(move |node| answer(node.awaited_by(&id)))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_gets_its_part_of_a_large_commit() {
        let key = |n: u32| Bytes::from(base::KeyspaceId(1).encode(&n.to_be_bytes()));
        let range = |from, to| KeyRange { start: key(from), end: Some(key(to)) };
        let mut commit = WideCommit { anchor: Some(key(750)), ..WideCommit::default() };
        for n in (0..200_000).filter(|n| !(100..200).contains(n)) {
            commit.writes.write(key(n), None).unwrap();
        }
        (0..100).chain(700..800).for_each(|n| commit.reads.add_point(key(n)));
        commit.reads.add_range(range(250, 410));
        let shards: Vec<_> = (0..2000).map(|n| range(100 * n, 100 * n + 100)).collect();
        let parts = commit.parts(&shards);
        assert_eq!(parts.len(), 1999, "the second shard has nothing");
        let whole = Commit {
            points: commit.reads.points().cloned().collect(),
            ranges: commit.reads.ranges().to_vec(),
            writes: commit.writes.entries().cloned().collect(),
            ..parts[0].clone()
        };
        for (at, shard) in [(0, 7), (1, 0), (2, 2), (3, 3), (4, 4), (5, 5), (7, 8), (1998, 1999)] {
            assert_eq!(Some(&parts[at]), whole.part_in(&shards[shard]).as_ref(), "shard {shard}");
        }
    }
}
