//! Short descriptions of requests and replies, for traces.

use std::ops::Range;

use base::text;
use bytes::Bytes;

use super::request::{ReplicaRequest, Reply, Request, Write};

/// Bytes of a value that are shown.
const SHOWN_BYTES: usize = 24;

pub(crate) fn request(bytes: &Bytes) -> String {
    if let Ok(request) = ReplicaRequest::decode(bytes) {
        return match request {
            ReplicaRequest::Commit { name, read_ts, reads, writes, .. } => {
                format!("{} (name {name})", commit(read_ts, &reads, &writes))
            }
            ReplicaRequest::Settle { name, .. } | ReplicaRequest::SettleAt { name, .. } => {
                format!("settle {name}")
            }
            ReplicaRequest::ReadAt { read_ts, keys } => {
                format!("read {} as of {read_ts}", names(&keys))
            }
            ReplicaRequest::ScanAt { read_ts, range, limit } => {
                format!("scan {limit} of {} as of {read_ts}", ends(&range))
            }
            ReplicaRequest::CommitScanned { name, read_ts, range, writes, .. } => {
                format!("{} (name {name})", commit(read_ts, &[ends(&range).into()], &writes))
            }
            ReplicaRequest::Split { at } => format!("split at {}", text::escape(&at)),
        };
    }
    match Request::decode(bytes) {
        Ok(Request::Read { keys }) => format!("read {}", names(&keys)),
        Ok(Request::Commit { read_ts, reads, writes }) => commit(read_ts, &reads, &writes),
        Err(_) => "no request".to_owned(),
    }
}

fn ends(range: &Range<Bytes>) -> String {
    format!("{}..{}", text::escape(&range.start), text::escape(&range.end))
}

fn commit(read_ts: u64, reads: &[Bytes], writes: &[Write]) -> String {
    let shown = |(key, value): &Write| format!("{}={}", text::escape(key), shown(value.as_ref()));
    let writes: Vec<_> = writes.iter().map(shown).collect();
    let writes = writes.join(" ");
    match reads.is_empty() {
        true => format!("commit {writes}"),
        false => format!("commit {writes} if {} as of {read_ts}", names(reads)),
    }
}

pub(crate) fn reply(bytes: &Bytes) -> String {
    match Reply::decode(bytes) {
        Ok(Reply::Values { read_ts, values }) => {
            let values: Vec<_> = values.iter().map(|value| shown(value.as_ref())).collect();
            format!("values {} as of {read_ts}", values.join(" "))
        }
        Ok(Reply::Committed { commit_ts }) => format!("committed at {commit_ts}"),
        Ok(Reply::Conflict) => "conflict".to_owned(),
        Ok(Reply::NotLeader { leader: Some(leader) }) => format!("not here, but at n{leader}"),
        Ok(Reply::NotLeader { leader: None }) => "not here".to_owned(),
        Ok(Reply::Busy) => "not now".to_owned(),
        Ok(Reply::Unknown) => "committed, or not".to_owned(),
        Err(_) => "no reply".to_owned(),
    }
}

fn names(keys: &[Bytes]) -> String {
    let keys: Vec<_> = keys.iter().map(|key| text::escape(key)).collect();
    keys.join(" ")
}

fn shown(value: Option<&Bytes>) -> String {
    match value {
        None => "nothing".to_owned(),
        Some(value) if value.len() <= SHOWN_BYTES => text::escape(value),
        Some(value) => format!("({} bytes)", value.len()),
    }
}
