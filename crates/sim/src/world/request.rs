//! Client requests and replies: a small key-value API with optimistic transactions.
//!
//! ```text
//!   Read   { keys }                        ─►  Values { read_ts, values }
//!   Commit { read_ts, reads, writes }      ─►  Committed { commit_ts }, if no key in reads was
//!                                              written after read_ts; Conflict otherwise
//! ```
//!
//! A read includes every write that was acknowledged before the read was sent. A commit without
//! reads always succeeds.
//!
//! Some nodes also support [`ReplicaRequest`]: commits with a name, which may be retried, reads and
//! scans at a timestamp, and splits.

use std::ops::Range;

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use bytes::Bytes;

use super::node::NodeId;

/// A key and its new value; `None` removes the key.
pub type Write = (Bytes, Option<Bytes>);

/// A client request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Read some keys, all at one timestamp.
    Read {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Write, unless a key that was read has changed.
    Commit {
        /// The timestamp of the reads.
        read_ts: u64,
        /// The keys read.
        reads: Vec<Bytes>,
        /// The writes.
        writes: Vec<Write>,
    },
}

/// Additional requests, for nodes that remember the names of commits
/// ([`super::Node::remembers_names`]).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaRequest {
    /// Like [`Request::Commit`], with a name. Repeated requests take effect once.
    Commit {
        /// Unique in the world.
        name: u64,
        /// Whether the commit was sent before, and may have taken effect.
        is_repeated: bool,
        /// The timestamp of the reads; without reads, any earlier timestamp above the watermark.
        read_ts: u64,
        /// The keys read.
        reads: Vec<Bytes>,
        /// The writes.
        writes: Vec<Write>,
    },
    /// Query the outcome of a commit. If it has not taken effect, it is aborted, and the reply is
    /// [`Reply::Conflict`].
    Settle {
        /// The name.
        name: u64,
        /// The `read_ts` of the commit.
        read_ts: u64,
    },
    /// Like [`ReplicaRequest::Settle`], for a commit that nodes have recorded beside a key.
    SettleAt {
        /// The name.
        name: u64,
        /// The `read_ts` of the commit.
        read_ts: u64,
        /// The lowest key that it writes.
        key: Bytes,
    },
    /// Read some keys at an earlier timestamp, at any node.
    ReadAt {
        /// The timestamp.
        read_ts: u64,
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Read the first rows of a range at an earlier timestamp, as far as one group has them. The
    /// reply is [`Reply::Values`]: the key at which the scan goes on, then each key and its value.
    ScanAt {
        /// The timestamp.
        read_ts: u64,
        /// The range.
        range: Range<Bytes>,
        /// Maximum number of rows.
        limit: u32,
    },
    /// Like [`ReplicaRequest::Commit`], for a transaction that has scanned a range.
    CommitScanned {
        /// Unique in the world.
        name: u64,
        /// Whether the commit was sent before, and may have taken effect.
        is_repeated: bool,
        /// The timestamp of the scan.
        read_ts: u64,
        /// The range.
        range: Range<Bytes>,
        /// The writes.
        writes: Vec<Write>,
    },
    /// Split the group of a key there, if this node leads it.
    Split {
        /// The first key of the new group.
        at: Bytes,
    },
}

/// The reply of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The values read.
    Values {
        /// The timestamp of the read.
        read_ts: u64,
        /// The values, in the order of the keys.
        values: Vec<Option<Bytes>>,
    },
    /// The writes took effect.
    Committed {
        /// The commit timestamp.
        commit_ts: u64,
    },
    /// The writes have no effect, now or later: a key that was read has been written since.
    Conflict,
    /// No effect: ask another node.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// No effect: ask again later.
    Busy,
    /// The writes took effect, or will, or never do.
    Unknown,
}

impl Request {
    /// Appends the encoded request.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Request::Read { keys } => {
                out.push(1);
                put_list(out, keys);
            }
            Request::Commit { read_ts, reads, writes } => {
                out.push(2);
                put_commit(out, *read_ts, reads, writes);
            }
        }
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// If the bytes are not a request.
    pub fn decode(bytes: &Bytes) -> Result<Request, Truncated> {
        let mut reader = Reader::new(bytes);
        match reader.u8()? {
            1 => Ok(Request::Read { keys: list(bytes, &mut reader)? }),
            2 => {
                let (read_ts, reads, writes) = commit(bytes, &mut reader)?;
                Ok(Request::Commit { read_ts, reads, writes })
            }
            _ => Err(Truncated),
        }
    }
}

impl ReplicaRequest {
    /// Returns true for the bytes of [`ReplicaRequest::ReadAt`] and [`ReplicaRequest::ScanAt`].
    pub(crate) fn is_of_the_past(bytes: &Bytes) -> bool {
        matches!(bytes.first(), Some(5 | 7))
    }

    /// Returns the request as it is sent a second time.
    pub(crate) fn repeated(mut self) -> ReplicaRequest {
        if let ReplicaRequest::Commit { is_repeated, .. }
        | ReplicaRequest::CommitScanned { is_repeated, .. } = &mut self
        {
            *is_repeated = true;
        }
        self
    }

    /// Appends the encoded request.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            ReplicaRequest::Commit { name, is_repeated, read_ts, reads, writes } => {
                out.push(3);
                put_varint(out, *name);
                out.push(u8::from(*is_repeated));
                put_commit(out, *read_ts, reads, writes);
            }
            ReplicaRequest::Settle { name, read_ts } => {
                out.push(4);
                put_varint(out, *name);
                put_varint(out, *read_ts);
            }
            ReplicaRequest::SettleAt { name, read_ts, key } => {
                out.push(6);
                put_varint(out, *name);
                put_varint(out, *read_ts);
                put_bytes(out, key);
            }
            ReplicaRequest::ReadAt { read_ts, keys } => {
                out.push(5);
                put_varint(out, *read_ts);
                put_list(out, keys);
            }
            ReplicaRequest::ScanAt { read_ts, range, limit } => {
                out.push(7);
                put_varint(out, *read_ts);
                put_varint(out, u64::from(*limit));
                put_list(out, &[range.start.clone(), range.end.clone()]);
            }
            ReplicaRequest::CommitScanned { name, is_repeated, read_ts, range, writes } => {
                out.push(8);
                put_varint(out, *name);
                out.push(u8::from(*is_repeated));
                put_commit(out, *read_ts, &[range.start.clone(), range.end.clone()], writes);
            }
            ReplicaRequest::Split { at } => {
                out.push(9);
                put_bytes(out, at);
            }
        }
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// If the bytes are not such a request.
    pub fn decode(bytes: &Bytes) -> Result<ReplicaRequest, Truncated> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            3 => {
                let (name, is_repeated) = (reader.varint()?, reader.u8()? > 0);
                let (read_ts, reads, writes) = commit(bytes, &mut reader)?;
                ReplicaRequest::Commit { name, is_repeated, read_ts, reads, writes }
            }
            4 => ReplicaRequest::Settle { name: reader.varint()?, read_ts: reader.varint()? },
            5 => {
                let read_ts = reader.varint()?;
                ReplicaRequest::ReadAt { read_ts, keys: list(bytes, &mut reader)? }
            }
            6 => {
                let (name, read_ts) = (reader.varint()?, reader.varint()?);
                let key = bytes.slice_ref(reader.bytes()?);
                ReplicaRequest::SettleAt { name, read_ts, key }
            }
            7 => {
                let read_ts = reader.varint()?;
                let limit = u32::try_from(reader.varint()?).map_err(|_| Truncated)?;
                ReplicaRequest::ScanAt { read_ts, range: range(list(bytes, &mut reader)?)?, limit }
            }
            8 => {
                let (name, is_repeated) = (reader.varint()?, reader.u8()? > 0);
                let (read_ts, ends, writes) = commit(bytes, &mut reader)?;
                let range = range(ends)?;
                ReplicaRequest::CommitScanned { name, is_repeated, read_ts, range, writes }
            }
            9 => ReplicaRequest::Split { at: bytes.slice_ref(reader.bytes()?) },
            _ => return Err(Truncated),
        })
    }
}

impl Reply {
    /// Returns the encoded reply.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Reply::Values { read_ts, values } => {
                out.push(1);
                put_varint(&mut out, *read_ts);
                put_varint(&mut out, values.len() as u64);
                values.iter().for_each(|value| put_value(&mut out, value.as_ref()));
            }
            Reply::Committed { commit_ts } => {
                out.push(2);
                put_varint(&mut out, *commit_ts);
            }
            Reply::Conflict => out.push(3),
            Reply::NotLeader { leader } => {
                out.push(4);
                put_varint(&mut out, leader.map_or(0, |leader| leader.0));
            }
            Reply::Busy => out.push(5),
            Reply::Unknown => out.push(6),
        }
        out.into()
    }

    /// Returns true for the bytes of [`Reply::Values`].
    pub(crate) fn is_values(bytes: &Bytes) -> bool {
        bytes.first() == Some(&1)
    }

    /// Decodes a reply.
    ///
    /// # Errors
    /// If the bytes are not a reply.
    pub fn decode(bytes: &Bytes) -> Result<Reply, Truncated> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            1 => {
                let read_ts = reader.varint()?;
                let mut values = Vec::new();
                for _ in 0..reader.varint()? {
                    values.push(value(bytes, &mut reader)?);
                }
                Reply::Values { read_ts, values }
            }
            2 => Reply::Committed { commit_ts: reader.varint()? },
            3 => Reply::Conflict,
            4 => {
                let leader = reader.varint()?;
                Reply::NotLeader { leader: (leader > 0).then_some(raft::ReplicaId(leader)) }
            }
            5 => Reply::Busy,
            6 => Reply::Unknown,
            _ => return Err(Truncated),
        })
    }
}

fn put_commit(out: &mut Vec<u8>, read_ts: u64, reads: &[Bytes], writes: &[Write]) {
    put_varint(out, read_ts);
    put_list(out, reads);
    put_varint(out, writes.len() as u64);
    for (key, value) in writes {
        put_bytes(out, key);
        put_value(out, value.as_ref());
    }
}

/// The read timestamp, the keys read, and the writes.
type CommitParts = (u64, Vec<Bytes>, Vec<Write>);

fn commit(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<CommitParts, Truncated> {
    let read_ts = reader.varint()?;
    let reads = list(bytes, reader)?;
    let mut writes = Vec::new();
    for _ in 0..reader.varint()? {
        let key = bytes.slice_ref(reader.bytes()?);
        writes.push((key, value(bytes, reader)?));
    }
    Ok((read_ts, reads, writes))
}

fn range(ends: Vec<Bytes>) -> Result<Range<Bytes>, Truncated> {
    let [start, end] = <[Bytes; 2]>::try_from(ends).map_err(|_| Truncated)?;
    Ok(start..end)
}

fn put_list(out: &mut Vec<u8>, keys: &[Bytes]) {
    put_varint(out, keys.len() as u64);
    keys.iter().for_each(|key| put_bytes(out, key));
}

fn list(all: &Bytes, reader: &mut Reader<'_>) -> Result<Vec<Bytes>, Truncated> {
    let mut keys = Vec::new();
    for _ in 0..reader.varint()? {
        keys.push(all.slice_ref(reader.bytes()?));
    }
    Ok(keys)
}

pub(crate) fn put_value(out: &mut Vec<u8>, value: Option<&Bytes>) {
    match value {
        None => out.push(0),
        Some(value) => {
            out.push(1);
            put_bytes(out, value);
        }
    }
}

pub(crate) fn value(all: &Bytes, reader: &mut Reader<'_>) -> Result<Option<Bytes>, Truncated> {
    match reader.u8()? {
        0 => Ok(None),
        _ => Ok(Some(all.slice_ref(reader.bytes()?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_replies_survive_the_way() {
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        let requests = [
            Request::Read { keys: vec![a.clone(), b.clone()] },
            Request::Commit {
                read_ts: 300,
                reads: vec![a.clone()],
                writes: vec![(a.clone(), Some(b.clone())), (b.clone(), None)],
            },
        ];
        for request in requests {
            let mut bytes = Vec::new();
            request.encode(&mut bytes);
            let bytes = Bytes::from(bytes);
            assert_eq!(Request::decode(&bytes), Ok(request));
            assert!((0..bytes.len()).all(|end| Request::decode(&bytes.slice(..end)).is_err()));
        }
        let (name, read_ts) = (1 << 40, 300);
        let requests = [
            ReplicaRequest::Commit {
                name,
                is_repeated: true,
                read_ts,
                reads: vec![a.clone()],
                writes: vec![(b.clone(), None)],
            },
            ReplicaRequest::CommitScanned {
                name,
                is_repeated: false,
                read_ts,
                range: a.clone()..b.clone(),
                writes: vec![(b.clone(), None)],
            },
            ReplicaRequest::ScanAt { read_ts, range: a.clone()..b.clone(), limit: 3 },
            ReplicaRequest::Split { at: a.clone() },
            ReplicaRequest::Settle { name, read_ts },
            ReplicaRequest::SettleAt { name, read_ts, key: a.clone() },
            ReplicaRequest::ReadAt { read_ts, keys: vec![a.clone(), b.clone()] },
        ];
        for request in requests {
            let mut bytes = Vec::new();
            request.encode(&mut bytes);
            let bytes = Bytes::from(bytes);
            assert!(Request::decode(&bytes).is_err(), "the two are not mixed up");
            assert_eq!(ReplicaRequest::decode(&bytes), Ok(request));
            assert!(
                (0..bytes.len()).all(|end| ReplicaRequest::decode(&bytes.slice(..end)).is_err())
            );
        }
        let replies = [
            Reply::Values { read_ts: 7, values: vec![None, Some(a)] },
            Reply::Committed { commit_ts: 1 << 40 },
            Reply::Conflict,
            Reply::NotLeader { leader: None },
            Reply::NotLeader { leader: Some(raft::ReplicaId(3)) },
            Reply::Busy,
            Reply::Unknown,
        ];
        for reply in replies {
            assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
        }
    }
}
