//! Snapshots as files, which `etcdutl snapshot restore` takes: the way back to etcd.
//!
//! A file has the rows of one moment, without earlier ones: as if everything before had been
//! compacted. Users and roles are not in it, because their passwords are hashed differently.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use holm_client::Result;
use prost::Message;
use ring::digest::{Context, SHA256};
use tokio::sync::mpsc;
use tonic::Status;

use crate::bolt::write::{Bucket, Item, Part, Plan};
use crate::proto::etcdserverpb::SnapshotResponse;
use crate::proto::mvccpb::KeyValue;
use crate::read::{record_of, user_key};
use crate::refusal::failed;
use crate::services::Api;
use crate::span::Span;
use crate::turn::LOST_LEASE;

/// Bytes of a message, at least, apart from the last ones.
const MESSAGE_BYTES: usize = 256 << 10;

/// Messages that are queued for a client.
pub(crate) const MESSAGES_AHEAD: usize = 8;

/// Time for which a client may take nothing. The database keeps all old versions meanwhile.
const STALLED: Duration = Duration::from_secs(60);

/// A lease, as the file has it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredLease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
}

/// Returns the key of a row in the file: its revision, and its place among the changes of that.
pub(crate) fn revision_key(revision: i64, order: i64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &order.to_be_bytes()].concat()
}

/// A row that will be written.
struct Found {
    modified: i64,
    order: i64,
    key: Vec<u8>,
    value_bytes: usize,
}

type Sender = mpsc::Sender<std::result::Result<SnapshotResponse, Status>>;

/// Sends the file.
pub(crate) async fn send(api: Api, out: Sender) {
    // All keys are read before the first byte is sent, and the client may leave meanwhile.
    let sent = tokio::select! {
        () = out.closed() => return,
        sent = send_all(&api, &out) => sent,
    };
    let failure = match sent {
        Ok(true) => return,
        Ok(false) => Status::deadline_exceeded("the snapshot was not read for a minute: ask again"),
        Err(error) => failed(&error),
    };
    let _ = out.send(Err(failure)).await;
}

/// Returns false if the client has stopped reading.
async fn send_all(api: &Api, out: &Sender) -> Result<bool> {
    let store = &api.store;
    let now = store.db.snapshot().await?;
    let head = store.head(&now).await?;
    if head.is_importing() {
        // It is not refused: it is the way to get at the keys of an import that cannot be ended.
        tracing::warn!(
            event = "etcd_snapshot_of_part",
            "this snapshot lacks keys, because an import has not ended: save another after it"
        );
    }
    let mut revision = head.revision;
    let leases = store.leases(&now).await?.into_iter();
    let mut leases = BTreeMap::from_iter(leases.map(|(id, lease)| (id, lease.ttl)));
    // As for a range of all keys: other programs may have written beside them.
    let all = Span::new(&[0], &[0]).rows();
    let (mut found, mut rows) = (Vec::new(), now.scan(&store.rows, all));
    while let Some(row) = rows.try_next().await? {
        let (key, record) = (user_key(row.key())?, record_of(row.key(), row.value())?);
        let (modified, order) = (record.modified, record.order);
        // The rows of an import come before its revision and its leases. etcd would never delete a
        // key whose lease it lacks, and panics if that is put with `ignore_lease`.
        revision = revision.max(modified);
        if record.lease != 0 {
            leases.entry(record.lease).or_insert(LOST_LEASE);
        }
        let value_bytes = record.into_key_value(key.clone()).encoded_len();
        found.push(Found { modified, order, key, value_bytes });
    }
    found.sort_by(|a, b| (a.modified, a.order, &a.key).cmp(&(b.modified, b.order, &b.key)));
    let (mut items, mut last) = (Vec::with_capacity(found.len()), (0, 0));
    for row in &found {
        last = if last.0 == row.modified { (last.0, last.1 + 1) } else { (row.modified, 0) };
        items.push(Item::new(&revision_key(last.0, last.1), row.value_bytes));
    }
    let stored = |(id, ttl): (i64, i64)| {
        (id.to_be_bytes().to_vec(), StoredLease { id, ttl }.encode_to_vec())
    };
    let mut leases = Vec::from_iter(leases.into_iter().map(stored));
    // The file has them in the order of their bytes, in which negative ids come last.
    leases.sort();
    let compacted = revision_key(revision, 0);
    let meta = vec![
        (b"consistent_index".to_vec(), revision.to_be_bytes().to_vec()),
        (b"finishedCompactRev".to_vec(), compacted.clone()),
        (b"scheduledCompactRev".to_vec(), compacted),
        (b"term".to_vec(), 1u64.to_be_bytes().to_vec()),
    ];
    let nothing = Vec::new;
    // In the order of their names. A program of etcd expects all of them.
    let buckets = [
        ("alarm", nothing()),
        ("auth", nothing()),
        ("authRoles", nothing()),
        ("authUsers", nothing()),
        ("cluster", nothing()),
        ("key", nothing()),
        ("lease", leases),
        ("members", nothing()),
        ("members_removed", nothing()),
        ("meta", meta),
    ];
    let planned = buckets.iter().map(|(name, rows)| {
        let items = match *name {
            "key" => std::mem::take(&mut items),
            _ => rows.iter().map(|(key, value)| Item::new(key, value.len())).collect(),
        };
        Bucket { name, items }
    });
    let plan = Plan::new(planned.collect());
    let mut file =
        Sending { out, digest: Context::new(&SHA256), left: plan.bytes(), part: Vec::new() };
    if !file.push(&plan.head()).await {
        return Ok(false);
    }
    for part in plan.parts() {
        let page = match part {
            Part::Page(page) => page,
            Part::Leaf(leaf) if buckets[leaf.bucket].0 == "key" => {
                let rows = found[leaf.items.clone()].iter().map(|row| async {
                    let record = store.record(&now, &row.key).await?;
                    let row = record.map(|record| record.into_key_value(row.key.clone()));
                    Ok::<_, holm_client::Error>(row)
                });
                let rows: Vec<Option<KeyValue>> = try_join_all(rows).await?;
                let rows = rows.into_iter().map(|row| row.unwrap_or_default().encode_to_vec());
                plan.leaf(&leaf, &rows.collect::<Vec<_>>())
            }
            Part::Leaf(leaf) => {
                let rows = buckets[leaf.bucket].1[leaf.items.clone()].iter();
                plan.leaf(&leaf, &rows.map(|(_, value)| value).collect::<Vec<_>>())
            }
        };
        if !file.push(&page).await {
            return Ok(false);
        }
    }
    Ok(file.end().await)
}

/// A file on its way to the client.
struct Sending<'s> {
    out: &'s Sender,
    digest: Context,
    left: u64,
    part: Vec<u8>,
}

/// Each call returns false if the client is gone, or takes nothing any more.
impl Sending<'_> {
    async fn push(&mut self, bytes: &[u8]) -> bool {
        self.digest.update(bytes);
        self.part.extend_from_slice(bytes);
        self.part.len() < MESSAGE_BYTES || self.send_part().await
    }

    async fn send_part(&mut self) -> bool {
        let blob = std::mem::take(&mut self.part);
        self.left -= blob.len() as u64;
        let message = SnapshotResponse { remaining_bytes: self.left, blob, ..Default::default() };
        self.out.send_timeout(Ok(message), STALLED).await.is_ok()
    }

    /// Sends the rest, and the checksum of all.
    async fn end(mut self) -> bool {
        let blob = self.digest.clone().finish().as_ref().to_vec();
        let last = SnapshotResponse { blob, ..Default::default() };
        self.send_part().await && self.out.send_timeout(Ok(last), STALLED).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use holm_client::Database;

    use super::*;
    use crate::Member;

    #[tokio::test]
    async fn a_client_that_stops_reading_loses_its_snapshot_and_is_told() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let (name, url) = ("holm-1".to_string(), "http://a:2379".to_string());
        let member = Member { id: 1, name, peer: url.clone(), client: url };
        let api = Api::open(db, member, None).await.unwrap();
        tokio::time::pause();
        // The file fits, and its checksum does not.
        let (out, mut stream) = mpsc::channel(1);
        tokio::spawn(send(api, out));
        tokio::time::sleep(2 * STALLED).await;
        assert!(stream.recv().await.unwrap().is_ok());
        let refusal = stream.recv().await.unwrap().unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::DeadlineExceeded);
    }
}
