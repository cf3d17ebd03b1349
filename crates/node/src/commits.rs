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
    /// touches.
    fn parts(&self, shards: &[KeyRange]) -> Vec<Commit> {
        let whole = Commit {
            txn: self.id,
            read_ts: self.read_ts,
            anchor: self.anchor.clone(),
            label: self.label.clone(),
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: Isolation::Serializable,
            is_blind: self.is_blind,
            is_at_once: false,
            points: self.reads.points().cloned().collect(),
            ranges: self.reads.ranges().to_vec(),
            writes: self.writes.entries().cloned().collect(),
        };
        let record = self.anchor.clone().unwrap_or_else(|| key::all_data().start);
        let (first, others): (Vec<&KeyRange>, Vec<_>) =
            shards.iter().partition(|keys| keys.contains(&record));
        let first = first.first().and_then(|keys| whole.part_in(keys));
        // The first shard may have the record and nothing else.
        let first = first.unwrap_or_else(|| Commit {
            points: Vec::new(),
            ranges: Vec::new(),
            writes: Vec::new(),
            ..whole.clone()
        });
        let others = others.into_iter().filter_map(|keys| whole.part_in(keys));
        std::iter::once(first).chain(others).collect()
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
