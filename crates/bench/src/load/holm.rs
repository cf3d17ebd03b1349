//! Holm over its network protocol, with the bare messages: as little client code as for etcd.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use protocol::calls::{Calls, Small, from_failure};
use protocol::keyspaces::identifier;
use protocol::shards::Shards;
use protocol::v1;
use protocol::v1::numbered_answer::Answer;
use protocol::v1::numbered_call::Call;
use protocol::v1::operation::Action;
use tls::NodeCerts;
use tokio::sync::Mutex;
use tonic::{Code, Status};

use super::http::Http;
use super::sql::FIRST_BALANCE;
use crate::records::key;
use crate::store::Result;

/// The path of a method.
macro_rules! path {
    ($method:literal) => {
        concat!("/holm.v1.Database/", $method)
    };
}

/// How often a call is repeated whose shard has moved, and the pause before that.
const ATTEMPTS_MAX: u32 = 1000;
const AGAIN: Duration = Duration::from_millis(5);

/// Time limit for opening a stream to the leader of a shard.
const CONNECT_TIME: Duration = Duration::from_secs(1);

/// One HTTP/2 connection. Small calls share a stream on it, as in the client library.
#[derive(Clone)]
pub(crate) struct Connection {
    http: Http,
    calls: Calls,
    home: u64,
    certs: Option<Arc<NodeCerts>>,
    shared: Arc<Shared>,
}

/// The addresses of the nodes that lead shards. All connections to a cluster share them, as the
/// tasks of a program do, and keep them from one cell to the next.
pub(crate) type Leaders = Arc<Shards<Arc<str>>>;

struct Shared {
    keyspace: String,
    leaders: Leaders,
    /// The streams to nodes, by their addresses.
    streams: Mutex<HashMap<Arc<str>, Calls>>,
    nonce: AtomicU64,
    /// The newest timestamp seen.
    now: AtomicU64,
}

impl Shared {
    /// Makes a small call once, and learns the leaders that its answer names.
    async fn ask<Q: Small>(
        &self,
        calls: &Calls,
        call: Call,
    ) -> Result<std::result::Result<Q::Answer, Status>> {
        let closed = "the connection is closed; of a cluster with one shard, name the leader";
        let mut asked = calls.ask(call).ok_or(closed)?;
        let answer = (&mut asked).await.ok_or("the connection broke")?;
        for shard in asked.take_shards() {
            let leader = shard.leader.as_str().into();
            self.leaders.learn(shard, leader);
        }
        Ok(match answer {
            Answer::Failure(failure) => Err(from_failure(failure)),
            answer => Ok(Q::answer_in(answer).ok_or("the answer is that of another method")?),
        })
    }
}

/// Otherwise the connections of all cells would stay open.
impl Drop for Shared {
    fn drop(&mut self) {
        self.streams.get_mut().values().for_each(Calls::end);
    }
}

impl Connection {
    pub(crate) async fn open(
        host: &str,
        certs: Option<Arc<NodeCerts>>,
        buckets: u32,
        leaders: Leaders,
    ) -> Result<Connection> {
        let mut http = Http::open(host, certs.as_deref()).await?;
        let hello = v1::HelloRequest { client: "holm-bench".into() };
        let now = http.call::<v1::HelloResponse>(path!("Hello"), &hello).await??.now;
        let keyspace = if buckets > 0 { format!("hashed-{buckets}") } else { "default".into() };
        let name = keyspace.clone();
        let opened = v1::OpenKeyspaceRequest { name, create: true, buckets, tiered: false };
        let opened = http.call::<v1::Keyspace>(path!("OpenKeyspace"), &opened).await??;
        if let Some(id) = identifier(&opened) {
            leaders.name(&keyspace, id);
        }
        use std::hash::{BuildHasher, RandomState};
        let home = RandomState::new().hash_one(host);
        let calls = http.open_calls(path!("Calls")).await?;
        let (nonce, now) = (AtomicU64::new(0), AtomicU64::new(now));
        let streams = Mutex::new(HashMap::from([(host.into(), calls.clone())]));
        let shared = Shared { keyspace, leaders, streams, nonce, now };
        Ok(Connection { http, calls, home, certs, shared: Arc::new(shared) })
    }

    /// Makes a call about a key, on the shared stream if it is small. As with the client library,
    /// it goes to the node that leads the shard, once an answer has told which.
    async fn ask<Q: Small>(
        &mut self,
        key: &[u8],
        request: Q,
    ) -> Result<std::result::Result<Q::Answer, Status>> {
        let is_small = request.is_small();
        let mut near = match self.shared.leaders.near(&self.shared.keyspace, key) {
            Some(leader) if is_small => Some(self.stream_to(leader).await?),
            _ => None,
        };
        let mut call = request.into_call();
        let mut attempts = 0;
        loop {
            let answered = match &call {
                Call::Commit(large) if !is_small => self.http.call(Q::PATH, large).await?,
                Call::Execute(large) if !is_small => self.http.call(Q::PATH, large).await?,
                small => {
                    let calls = near.take().unwrap_or_else(|| self.calls.clone());
                    self.shared.ask::<Q>(&calls, small.clone()).await?
                }
            };
            let Err(status) = answered else { return Ok(answered) };
            // The shard was split, or has another leader. Any node finds the way.
            if status.code() != Code::Unavailable || attempts == ATTEMPTS_MAX {
                return Ok(Err(status));
            }
            match &mut call {
                Call::Commit(request) => request.is_first = false,
                Call::Execute(request) => request.is_first = false,
                _ => {}
            }
            attempts += 1;
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Returns the stream to a node, which is opened on first use.
    async fn stream_to(&self, host: Arc<str>) -> Result<Calls> {
        let mut streams = self.shared.streams.lock().await;
        if let Some(known) = streams.get(&host) {
            return Ok(known.clone());
        }
        let open = async {
            Http::open(&host, self.certs.as_deref()).await?.open_calls(path!("Calls")).await
        };
        // Behind a balancer it may be out of reach. Its calls are then forwarded, as for a client.
        let opened = tokio::time::timeout(CONNECT_TIME, open).await.ok().and_then(Result::ok);
        let calls = opened.unwrap_or_else(|| self.calls.clone());
        streams.insert(host, calls.clone());
        Ok(calls)
    }

    async fn commit(
        &mut self,
        read: Option<(u64, &[Bytes])>,
        writes: Vec<v1::Write>,
    ) -> Result<bool> {
        let keyspace = || self.shared.keyspace.clone();
        let reads = read.map(|(_, keys)| v1::ReadSet {
            keyspace: keyspace(),
            keys: keys.to_vec(),
            ranges: Vec::new(),
        });
        let first = writes.first().map(|write| write.key.clone()).unwrap_or_default();
        let request = v1::CommitRequest {
            id: Some(self.next_id()),
            read_ts: read.map_or(0, |(ts, _)| ts),
            reads: reads.into_iter().collect(),
            writes: vec![v1::WriteSet { keyspace: keyspace(), writes }],
            anchored: true,
            is_first: true,
            ..v1::CommitRequest::default()
        };
        match self.ask(&first, request).await? {
            Ok(reply) => {
                self.shared.now.fetch_max(reply.commit_ts, Ordering::Relaxed);
                Ok(true)
            }
            Err(status) if status.code() == tonic::Code::Aborted => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    async fn read(&mut self, key: &[u8]) -> Result<v1::GetResponse> {
        let (keyspace, key) = (self.shared.keyspace.clone(), copy(key));
        let request = v1::GetRequest { keyspace, key, ..v1::GetRequest::default() };
        Ok(self.ask(&request.key.clone(), request).await??)
    }

    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        match self.commit(None, vec![write(key, value)]).await? {
            true => Ok(()),
            false => Err("a transaction that has read nothing was refused".into()),
        }
    }

    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.read(key).await?.value)
    }

    /// Puts rows in one transaction, which the server runs as a whole.
    pub(crate) async fn put_all(&mut self, rows: &[(&[u8], &[u8])]) -> Result<()> {
        let put = |&(key, value): &(&[u8], &[u8])| v1::Operation {
            keyspace: String::new(),
            action: Some(Action::Put(write(key, value))),
        };
        let mut operations: Vec<_> = rows.iter().map(put).collect();
        // The other operations use the keyspace of the first one.
        operations
            .first_mut()
            .into_iter()
            .for_each(|first| first.keyspace.clone_from(&self.shared.keyspace));
        let first = rows.first().map_or(&[][..], |(key, _)| *key);
        let reply = loop {
            let request = v1::ExecuteRequest {
                id: Some(self.next_id()),
                operations: operations.clone(),
                anchored: true,
                is_first: true,
                ..Default::default()
            };
            match self.ask(first, request).await? {
                // It was given up for an older one; the client library sends it again, too.
                Err(status) if status.code() == tonic::Code::Aborted => {}
                reply => break reply?,
            }
        };
        self.shared.now.fetch_max(reply.commit_ts, Ordering::Relaxed);
        Ok(())
    }

    fn next_id(&self) -> v1::TxnId {
        let nonce = self.shared.nonce.fetch_add(1, Ordering::Relaxed);
        let start = self.shared.now.load(Ordering::Relaxed);
        v1::TxnId { start, home: self.home, nonce }
    }

    pub(crate) async fn scan(&mut self, from: &[u8], limit: u32) -> Result<usize> {
        let request = v1::ScanRequest {
            keyspace: self.shared.keyspace.clone(),
            range: Some(v1::KeyRange { start: copy(from), end: None }),
            limit: limit.into(),
            ..v1::ScanRequest::default()
        };
        let mut batches = self.http.ask(path!("Scan"), &request).await?;
        let mut rows = 0;
        while let Some(batch) = batches.next::<v1::ScanResponse>().await? {
            rows += batch.rows.len();
        }
        batches.end().await??;
        Ok(rows)
    }

    pub(crate) async fn transfer(&mut self, from: u64, to: u64) -> Result<()> {
        let keys = [from, to].map(|id| copy(&account(id)));
        let read = v1::BatchGetRequest {
            keys: vec![v1::Keys { keyspace: self.shared.keyspace.clone(), keys: keys.to_vec() }],
            ..v1::BatchGetRequest::default()
        };
        loop {
            let answer: v1::BatchGetResponse = self.http.call(path!("BatchGet"), &read).await??;
            let mut writes = Vec::new();
            for ((key, value), added) in keys.iter().zip(answer.values).zip([-1, 1]) {
                let balance = balance_of(value.value.as_deref())? + added;
                writes.push(write(key, balance.to_string().as_bytes()));
            }
            if self.commit(Some((answer.read_ts, &keys)), writes).await? {
                return Ok(());
            }
        }
    }

    pub(crate) async fn change(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        loop {
            let read_ts = self.read(key).await?.read_ts;
            if self.commit(Some((read_ts, &[copy(key)])), vec![write(key, value)]).await? {
                return Ok(());
            }
        }
    }
}

/// Returns the key of an account: apart from the other records, and spread over all shards.
pub(super) fn account(id: u64) -> Vec<u8> {
    [&key(id)[..], b"/balance"].concat()
}

pub(super) fn balance_of(value: Option<&[u8]>) -> Result<i64> {
    value.map_or(Ok(FIRST_BALANCE), |value| Ok(std::str::from_utf8(value)?.parse()?))
}

fn write(key: &[u8], value: &[u8]) -> v1::Write {
    v1::Write { key: copy(key), value: Some(copy(value)) }
}

fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
