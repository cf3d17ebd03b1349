//! etcd, with a few hand-written messages of its version 3 API: its own `.proto` files would bring
//! a dozen others.
//!
//! Puts are durable and gets linearizable, which are etcd's defaults.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use prost::Message;
use tokio::task::JoinHandle;

use super::adaptor::Address;
use super::drive::Plan;
use super::http::Http;
use crate::records::key;
use crate::store::Result;

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// A response whose content is ignored.
#[derive(Clone, PartialEq, Message)]
struct Ignored {}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(int64, tag = "3")]
    limit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

/// The default comparison is "equal".
#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, tag = "6")]
    mod_revision: i64,
}

const MOD_REVISION: i32 = 2;

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

/// One HTTP/2 connection.
#[derive(Clone)]
pub(crate) struct Connection(Http);

impl Connection {
    pub(crate) async fn open(host: &str) -> Result<Connection> {
        Ok(Connection(Http::open(host, None).await?))
    }

    async fn call<A: Message + Default>(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        Ok(self.0.call(path, request).await??)
    }

    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let _: Ignored = self.call("/etcdserverpb.KV/Put", &put_of(key, value)).await?;
        Ok(())
    }

    /// Returns the value and its revision.
    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Option<(Bytes, i64)>> {
        let request = RangeRequest { key: copy(key), range_end: Bytes::new(), limit: 0 };
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", &request).await?;
        Ok(found.kvs.into_iter().next().map(|row| (row.value, row.mod_revision)))
    }

    pub(crate) async fn put_all(&mut self, rows: &[(&[u8], &[u8])]) -> Result<()> {
        let success = rows.iter().map(|(key, value)| RequestOp { put: Some(put_of(key, value)) });
        let request = TxnRequest { compare: Vec::new(), success: success.collect() };
        let _: TxnResponse = self.call("/etcdserverpb.KV/Txn", &request).await?;
        Ok(())
    }

    pub(crate) async fn scan(&mut self, from: &[u8], limit: u32) -> Result<usize> {
        // A range end of one zero byte means no end.
        let range_end = Bytes::from_static(&[0]);
        let request = RangeRequest { key: copy(from), range_end, limit: limit.into() };
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", &request).await?;
        Ok(found.kvs.len())
    }

    pub(crate) async fn change(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        loop {
            let revision = self.get(key).await?.map_or(0, |(_, revision)| revision);
            let compare = Compare { target: MOD_REVISION, key: copy(key), mod_revision: revision };
            let success = vec![RequestOp { put: Some(put_of(key, value)) }];
            let request = TxnRequest { compare: vec![compare], success };
            let done: TxnResponse = self.call("/etcdserverpb.KV/Txn", &request).await?;
            if done.succeeded {
                return Ok(());
            }
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<WatchCreate>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchCreate {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(message, repeated, tag = "11")]
    events: Vec<Ignored>,
}

/// Watches of records, until it is dropped.
pub(crate) struct Watches {
    events: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<()>>,
}

impl Watches {
    /// Opens the watches of a plan, each on a stream of its own.
    pub(crate) async fn open(addresses: &[Address], plan: &Plan) -> Result<Watches> {
        let (events, mut tasks) = (Arc::new(AtomicU64::new(0)), Vec::new());
        if plan.watches == 0 {
            return Ok(Watches { events, tasks });
        }
        let mut connections = Vec::new();
        for (_, address) in (0..plan.connections).zip(addresses.iter().cycle()) {
            let Address::Etcd(host) = address else {
                return Err("only the API of etcd has watches here: --api etcd".into());
            };
            connections.push(Http::open(host, None).await?);
        }
        for number in 0..plan.watches {
            let http = &mut connections[(number % plan.connections) as usize];
            let key = copy(&key(u64::from(number) % plan.records));
            let create = WatchRequest { create: Some(WatchCreate { key }) };
            let (open, mut answers) =
                http.open_stream("/etcdserverpb.Watch/Watch", &create).await?;
            // The first answer says that it has begun.
            let _: Option<WatchResponse> = answers.next().await?;
            let events = events.clone();
            tasks.push(tokio::spawn(async move {
                let _open = open;
                while let Ok(Some(answer)) = answers.next::<WatchResponse>().await {
                    events.fetch_add(answer.events.len() as u64, Ordering::Relaxed);
                }
            }));
        }
        Ok(Watches { events, tasks })
    }

    /// Returns how many events there were; `None` without watches.
    pub(crate) fn events(&self) -> Option<u64> {
        (!self.tasks.is_empty()).then(|| self.events.load(Ordering::Relaxed))
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

fn put_of(key: &[u8], value: &[u8]) -> PutRequest {
    PutRequest { key: copy(key), value: copy(value) }
}

fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
