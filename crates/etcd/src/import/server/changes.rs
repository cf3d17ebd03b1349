//! A watch of all keys of a running etcd, read up to one revision after the other.
//!
//! Each revision has an event, and all its events come in one answer. But if etcd is compacted at
//! the very revision that a watch is about to read, older versions leave out its deletions without
//! an error. Callers have to check for that.

use std::collections::{HashMap, VecDeque};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{Etcd, with_token};
use crate::import::{Change, Result};
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use crate::proto::mvccpb::event::EventType;

pub(super) struct Changes<'e> {
    etcd: &'e Etcd<'e>,
    /// Keeps the stream of requests open.
    _requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
    /// The last revision that was returned, and the last one that has arrived.
    returned: i64,
    arrived: i64,
    /// The changes between those, with their revisions.
    waiting: VecDeque<(i64, Change)>,
}

impl<'e> Changes<'e> {
    /// Watches what follows a revision.
    pub(super) async fn after(etcd: &'e Etcd<'e>, revision: i64) -> Result<Changes<'e>> {
        let create = WatchCreateRequest {
            key: vec![0],
            range_end: vec![0],
            start_revision: revision + 1,
            ..WatchCreateRequest::default()
        };
        let create = watch_request::RequestUnion::CreateRequest(create);
        let (requests, stream) = mpsc::channel(1);
        let _ = requests.send(WatchRequest { request_union: Some(create) }).await;
        let client = WatchClient::new(etcd.channel.clone());
        let mut client = client.max_decoding_message_size(usize::MAX);
        // The token is checked only now, and the refusal of an old one would come as an event.
        let asked = client.watch(with_token(ReceiverStream::new(stream), etcd.log_in().await?));
        let answers = etcd.wait(asked).await?.into_inner();
        let (returned, arrived, waiting) = (revision, revision, VecDeque::new());
        Ok(Changes { etcd, _requests: requests, answers, returned, arrived, waiting })
    }

    /// Returns the last change of each key since the last call, up to a revision; `None` if some
    /// were compacted.
    pub(super) async fn until(&mut self, revision: i64) -> Result<Option<Vec<Change>>> {
        let etcd = self.etcd;
        let failed = |what: &str| etcd.failed(&Status::unavailable(what));
        if revision < std::mem::replace(&mut self.returned, revision) {
            return Err(failed("its revision has gone back, as after a restore: import again"));
        }
        let mut changes = HashMap::new();
        loop {
            let due = self.waiting.partition_point(|(at, _)| *at <= revision);
            changes.extend(self.waiting.drain(..due).map(|(_, change)| change));
            if self.arrived >= revision {
                return Ok(Some(changes.into_iter().collect()));
            }
            let answer = etcd.wait(self.answers.message()).await?;
            let answer = answer.ok_or_else(|| failed("it has ended the watch: import again"))?;
            if answer.canceled {
                let is_compacted = answer.compact_revision > 0;
                return if is_compacted { Ok(None) } else { Err(failed(&answer.cancel_reason)) };
            }
            for event in answer.events {
                let is_put = event.r#type() == EventType::Put;
                let Some(row) = event.kv else { continue };
                self.arrived = self.arrived.max(row.mod_revision);
                self.waiting.push_back((self.arrived, (row.key.clone(), is_put.then_some(row))));
            }
        }
    }
}
