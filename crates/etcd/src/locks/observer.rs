//! Observers of elections.
//!
//! The leader is read at the revisions that may change it, because the newest state lacks the
//! values that were replaced meanwhile. If those are not kept, an observer goes on with the newest.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::{AGAIN_AFTER, oldest_of};
use crate::login::Caller;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;
use crate::proto::v3electionpb::LeaderResponse;
use crate::services::Api;
use crate::span::Span;

/// The revision of a read of the newest state.
const NEWEST: i64 = 0;

/// Changes of candidates, in order: their revisions and keys.
#[derive(Default)]
struct Changes(VecDeque<(i64, Vec<u8>)>);

impl Changes {
    /// Returns the next revision to read at, after one at which a key has led. No other
    /// candidate can take the place of the leader.
    fn next(&mut self, after: i64, leader: Option<&[u8]>) -> Option<i64> {
        loop {
            let (revision, key) = self.0.pop_front()?;
            if revision > after && leader.is_none_or(|leader| leader == key) {
                return Some(revision);
            }
        }
    }
}

impl Api {
    /// Reads the oldest candidate. That is the leader of an earlier revision if it is still there.
    async fn read_leader(
        &self,
        caller: &Caller,
        oldest: &RangeRequest,
        before: Option<&KeyValue>,
    ) -> Result<RangeResponse, Status> {
        if let Some(before) = before.filter(|_| oldest.revision != NEWEST) {
            let (key, revision) = (before.key.clone(), oldest.revision);
            let found =
                self.read(caller, &RangeRequest { key, revision, ..Default::default() }).await?;
            if found.kvs.first().is_some_and(|now| now.create_revision == before.create_revision) {
                return Ok(found);
            }
        }
        self.read(caller, oldest).await
    }

    /// Sends the leader of an election, and then each new leader or value, in order.
    pub(super) async fn send_leaders(
        &self,
        caller: &Caller,
        name: &[u8],
        out: &mpsc::Sender<Result<LeaderResponse, Status>>,
    ) -> Result<(), Status> {
        let _listener = self.feed.listen().await;
        let mut request = oldest_of(name);
        let (span, wake) = (Span::new(&request.key, &request.range_end), Arc::default());
        let _interest = self.feed.interests.add(&span, &wake);
        // The changes up to the revision `seen`, and the leader that was read last.
        let (mut changes, mut seen, mut leader) = (Changes::default(), 0, None);
        loop {
            let replaced = self.feed.began().replaced;
            let found = match self.read_leader(caller, &request, leader.as_ref()).await {
                Ok(found) => found,
                Err(refusal) if refusal.code() == Code::Unavailable => {
                    tokio::time::sleep(AGAIN_AFTER).await;
                    continue;
                }
                Err(refusal)
                    if refusal.code() == Code::OutOfRange && request.revision != NEWEST =>
                {
                    request.revision = NEWEST;
                    continue;
                }
                Err(refusal) => return Err(refusal),
            };
            if request.revision == NEWEST {
                (changes, seen) = (Changes::default(), found.header.map_or(0, |it| it.revision));
                request.revision = seen;
            }
            let before = std::mem::replace(&mut leader, found.kvs.into_iter().next());
            if leader.is_some() && leader != before {
                let header = Some(self.header(request.revision));
                // The caller notices if the client is gone.
                let _ = out.send(Ok(LeaderResponse { header, kv: leader.clone() })).await;
            }
            let key = leader.as_ref().map(|leader| &leader.key[..]);
            request.revision = loop {
                // After an import that has replaced everything, revisions may be lower.
                if self.feed.began().replaced != replaced {
                    break NEWEST;
                }
                if let Some(revision) = changes.next(request.revision, key) {
                    break revision;
                }
                seen = self.feed.pass_quiet(&span, seen);
                let Some(commits) = self.feed.after(seen) else { break NEWEST };
                for commit in commits {
                    let rows = commit.events.in_order(&span).map(|event| &event.row);
                    changes.0.extend(rows.map(|row| (row.mod_revision, row.key.clone())));
                    seen = commit.last;
                }
                if changes.0.is_empty() {
                    wake.notified().await;
                }
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 200 candidates, 20 observers heard of a new leader half a minute late.
    #[test]
    fn the_leader_is_read_when_its_key_changes_or_there_is_none() {
        let all = [(2, "b"), (3, "c"), (4, "a"), (4, "b"), (5, "d"), (6, "e")];
        let mut changes = Changes(all.map(|(revision, key)| (revision, key.into())).into());
        assert_eq!(changes.next(1, Some(b"a")), Some(4));
        assert_eq!(changes.next(4, None), Some(5));
        assert_eq!(changes.next(5, Some(b"d")), None);
    }
}
