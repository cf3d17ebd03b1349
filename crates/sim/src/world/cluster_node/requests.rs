//! Requests of clients, as requests to the replicas of a node.

use std::ops::Range;

use base::range::successor;
use base::{KeyRange, Timestamp, key};
use bytes::Bytes;
use cluster::{Commit, Input, Isolation, Outcome, Response, TxnId};
use raft::Ticks;

use super::splits::GROUPS_MAX;
use super::{Call, ClusterNode, group_id, keyspace_of};
use crate::world::node::NodeOutput;
use crate::world::request::{ReplicaRequest, Reply, Request, Write};

impl ClusterNode {
    pub(super) fn admit(
        &mut self,
        set: usize,
        id: u64,
        bytes: &Bytes,
        out: &mut Vec<(usize, NodeOutput)>,
    ) -> Input {
        let of = (set, id);
        if bytes.first() == Some(&0) {
            return match cluster::codec::decode_request(&bytes.slice(1..)) {
                Ok(request) => self.call(of, set, Call::Own, request),
                Err(_) => Input::Timer,
            };
        }
        if let Ok(request) = ReplicaRequest::decode(bytes) {
            return match request {
                ReplicaRequest::Commit { name, is_repeated, read_ts, reads, writes } => {
                    let txn = TxnId { start: Timestamp::from_raw(read_ts), home: 1, nonce: name };
                    let commit = commit_of(set, txn, &reads, writes);
                    self.commit(of, commit, is_repeated, out)
                }
                ReplicaRequest::SettleAt { name, read_ts, key } => {
                    let txn = TxnId { start: Timestamp::from_raw(read_ts), home: 1, nonce: name };
                    let anchor = Bytes::from(keyspace_of(set).encode(&key));
                    let group = self.group_of([&anchor].into_iter());
                    let anchor = Some(anchor);
                    let request = cluster::Request::Status { txn, anchor, abort_if_absent: true };
                    let call = Call::Commit { is_repeated: true };
                    match group {
                        Ok(Some(group)) => self.call(of, group, call, request),
                        _ => self.refuse(of, Reply::NotLeader { leader: None }, out),
                    }
                }
                ReplicaRequest::ReadAt { read_ts, keys } => {
                    let read_ts = Timestamp::from_raw(read_ts);
                    self.get(of, keys, read_ts, Vec::new(), out).unwrap_or(Input::Timer)
                }
                ReplicaRequest::ScanAt { read_ts, range, limit } => {
                    self.scan(of, Timestamp::from_raw(read_ts), range, limit, out)
                }
                ReplicaRequest::CommitScanned { name, is_repeated, read_ts, range, writes } => {
                    let txn = TxnId { start: Timestamp::from_raw(read_ts), home: 1, nonce: name };
                    let ranges = vec![engine_range(set, &range)];
                    let commit =
                        Commit { ranges, is_blind: false, ..commit_of(set, txn, &[], writes) };
                    self.commit(of, commit, is_repeated, out)
                }
                ReplicaRequest::Split { at } => {
                    let at = engine_key(set, &at);
                    let group = self.group_of([&at].into_iter()).ok().flatten();
                    let group = group.filter(|_| self.node.groups().count() < GROUPS_MAX);
                    let nothing = self.refuse(of, Reply::Unknown, out);
                    group.and_then(|group| self.split_at(group, at)).unwrap_or(nothing)
                }
                // Clients settle their commits with a key.
                _ => Input::Timer,
            };
        }
        match Request::decode(bytes) {
            Ok(Request::Read { keys }) => {
                let first = keys.first().map(|key| Bytes::from(keyspace_of(set).encode(key)));
                match self.group_of(first.iter()) {
                    Ok(Some(group)) => {
                        self.call(of, group, Call::Begin { keys }, cluster::Request::Begin)
                    }
                    _ => self.refer(of, &first.unwrap_or_default(), out),
                }
            }
            Ok(Request::Commit { read_ts, reads, writes }) => {
                // A commit without reads starts at the latest timestamp, because 0 would be below
                // the watermark.
                let start = match reads.is_empty() {
                    true => self.replica(0).last_timestamp(),
                    false => Timestamp::from_raw(read_ts),
                };
                let txn = TxnId { start, home: 0, nonce: id };
                let commit = commit_of(set, txn, &reads, writes);
                self.commit(of, commit, false, out)
            }
            // Malformed requests are not answered.
            Err(_) => Input::Timer,
        }
    }

    /// Returns the input for a commit, unless it is known to be refused.
    fn commit(
        &mut self,
        of: (usize, u64),
        mut commit: Commit,
        is_repeated: bool,
        out: &mut Vec<(usize, NodeOutput)>,
    ) -> Input {
        // Some clients have seen later timestamps since their reads.
        if commit.txn.nonce.is_multiple_of(4) {
            commit.after = self.replica(0).last_timestamp();
        }
        // The anchor is first: if the other keys are elsewhere, no group has ever committed this.
        let keys = commit.anchor.iter().chain(commit.writes.iter().map(|(key, _)| key));
        let has_ranges = |group| {
            commit.ranges.iter().all(|range| range.common(self.replica(group).keys()) == *range)
        };
        match self.group_of(keys.chain(&commit.points)) {
            Ok(Some(group)) if has_ranges(group) => {
                let call = Call::Commit { is_repeated };
                self.call(of, group, call, cluster::Request::Commit(commit))
            }
            Ok(None) => self.refer(of, commit.anchor.as_deref().unwrap_or_default(), out),
            Ok(Some(_)) | Err(()) => match self.parts_of(&commit) {
                Some(parts) => {
                    let request = match is_repeated {
                        true => cluster::Request::CommitAll(parts),
                        false => cluster::Request::CommitAtOnce(parts),
                    };
                    self.call(of, 0, Call::Commit { is_repeated }, request)
                }
                None => self.refuse(of, Reply::NotLeader { leader: None }, out),
            },
        }
    }

    /// Returns the parts of a commit, that with the anchor first; `None` if this node does not know
    /// the groups of all its keys.
    fn parts_of(&self, commit: &Commit) -> Option<Vec<Commit>> {
        let replicas = self.node.groups().filter_map(|group| self.node.replica(group));
        let mut parts: Vec<_> = match &self.placing {
            Some(all) => all.shards().iter().filter_map(|it| commit.part_in(&it.keys)).collect(),
            None => replicas.filter_map(|replica| commit.part_in(replica.keys())).collect(),
        };
        let found = parts.iter().map(|part| part.points.len() + part.writes.len()).sum::<usize>();
        let anchor = commit.anchor.as_ref()?;
        parts.sort_by_key(|part| part.writes.iter().all(|(key, _)| key != anchor));
        let pieces = || parts.iter().flat_map(|part| &part.ranges);
        let is_begun = |key: &Bytes| pieces().any(|piece| piece.start == key);
        let is_covered = |range: &KeyRange| {
            let goes_on = |piece: &KeyRange| piece.end.as_ref().is_some_and(is_begun);
            is_begun(&range.start) && pieces().all(|piece| piece.end == range.end || goes_on(piece))
        };
        let is_whole = found == commit.points.len() + commit.writes.len();
        (is_whole && commit.ranges.iter().all(is_covered)).then_some(parts)
    }

    /// Returns the input that scans the first part of a range, up to the end of its group.
    fn scan(
        &mut self,
        of: (usize, u64),
        read_ts: Timestamp,
        range: Range<Bytes>,
        limit: u32,
        out: &mut Vec<(usize, NodeOutput)>,
    ) -> Input {
        let range = engine_range(of.0, &range);
        let Ok(Some(group)) = self.group_of([&range.start].into_iter()) else {
            return self.refer(of, &range.start, out);
        };
        let range = range.common(self.replica(group).keys());
        let end = range.end.clone().expect("the range of a client has an end");
        let call = Call::Scan { group, epoch: self.replica(group).epoch(), read_ts, end };
        self.call(of, group, call, cluster::Request::Scan { read_ts, range, limit })
    }

    /// Refuses a request about a key of which this node has no replica.
    fn refer(&mut self, of: (usize, u64), key: &[u8], out: &mut Vec<(usize, NodeOutput)>) -> Input {
        self.refuse(of, Reply::NotLeader { leader: self.announced_leader(key) }, out)
    }

    fn refuse(
        &mut self,
        of: (usize, u64),
        reply: Reply,
        out: &mut Vec<(usize, NodeOutput)>,
    ) -> Input {
        out.push((of.0, NodeOutput::Reply { id: of.1, bytes: reply.encode() }));
        Input::Timer
    }

    pub(super) fn answered(
        &mut self,
        now: Ticks,
        of: (usize, u64),
        call: Call,
        response: Response,
        out: &mut Vec<(usize, NodeOutput)>,
    ) {
        let reply = match (call, response) {
            (Call::Order, _) => return,
            (Call::Reach { feed }, response) => return self.feed_reached(feed, &response),
            (Call::Own, response) => {
                let bytes = cluster::codec::encode_response(&response);
                return out.push((of.0, NodeOutput::Reply { id: of.1, bytes }));
            }
            (Call::Begin { keys }, Response::Begun { read_ts }) => {
                let input = self.get(of, keys, read_ts, Vec::new(), out);
                return input.into_iter().for_each(|input| self.drive(now, input));
            }
            (Call::Get { keys, read_ts, mut values }, Response::Value(value)) => {
                values.push(value.map(|(_, bytes)| bytes));
                let input = self.get(of, keys, read_ts, values, out);
                return input.into_iter().for_each(|input| self.drive(now, input));
            }
            // After a split, the rows may end before `end`.
            (Call::Scan { group, epoch, read_ts, end }, Response::Rows { rows, is_complete })
                if self.node.replica(group_id(group)).is_some_and(|it| it.epoch() == epoch) =>
            {
                let last = rows.last().filter(|_| !is_complete);
                let next = key::user_key(&last.map_or(end, |(key, ..)| successor(key)));
                let rows = rows.into_iter().flat_map(|(at, _, value)| [key::user_key(&at), value]);
                let values = [next].into_iter().chain(rows).map(Some).collect();
                Reply::Values { read_ts: read_ts.raw(), values }
            }
            (
                Call::Commit { .. },
                Response::Committed { ts } | Response::Ended(Some(Outcome::Committed(ts))),
            ) => Reply::Committed { commit_ts: ts.raw() },
            // `Refused` means that the transaction began below the watermark. The outcome of an
            // earlier attempt may have been removed by then.
            (Call::Commit { is_repeated: true }, Response::Refused(_)) => Reply::Unknown,
            (
                Call::Commit { .. },
                Response::Conflict { .. }
                | Response::Refused(_)
                | Response::Ended(Some(Outcome::Aborted)),
            ) => Reply::Conflict,
            (_, Response::NotLeader { hint }) => Reply::NotLeader { leader: hint },
            (_, Response::Busy { .. }) => Reply::Busy,
            (Call::Begin { .. } | Call::Get { .. } | Call::Scan { .. }, _) => Reply::Busy,
            (Call::Commit { .. }, _) => Reply::Unknown,
        };
        out.push((of.0, NodeOutput::Reply { id: of.1, bytes: reply.encode() }));
    }

    /// Returns the input that reads the next value, or replies if all values are there.
    fn get(
        &mut self,
        of: (usize, u64),
        keys: Vec<Bytes>,
        read_ts: Timestamp,
        values: Vec<Option<Bytes>>,
        out: &mut Vec<(usize, NodeOutput)>,
    ) -> Option<Input> {
        let Some(key) = keys.get(values.len()).map(|key| engine_key(of.0, key)) else {
            let reply = Reply::Values { read_ts: read_ts.raw(), values };
            out.push((of.0, NodeOutput::Reply { id: of.1, bytes: reply.encode() }));
            return None;
        };
        let Ok(Some(group)) = self.group_of([&key].into_iter()) else {
            self.refer(of, &key, out);
            return None;
        };
        let call = Call::Get { keys, read_ts, values };
        Some(self.call(of, group, call, cluster::Request::Get { read_ts, key }))
    }
}

fn commit_of(group: usize, txn: TxnId, reads: &[Bytes], writes: Vec<Write>) -> Commit {
    let writes = writes.into_iter().map(|(key, value)| (engine_key(group, &key), value));
    let writes: Vec<_> = writes.collect();
    Commit {
        txn,
        read_ts: txn.start,
        anchor: writes.iter().map(|(key, _)| key).min().cloned(),
        label: None,
        after: Timestamp::ZERO,
        promised: Vec::new(),
        isolation: Isolation::Serializable,
        is_blind: reads.is_empty(),
        is_at_once: false,
        points: reads.iter().map(|key| engine_key(group, key)).collect(),
        ranges: Vec::new(),
        writes,
    }
}

fn engine_key(group: usize, key: &[u8]) -> Bytes {
    Bytes::from(keyspace_of(group).encode(key))
}

fn engine_range(group: usize, range: &Range<Bytes>) -> KeyRange {
    KeyRange { start: engine_key(group, &range.start), end: Some(engine_key(group, &range.end)) }
}
