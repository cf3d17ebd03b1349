//! A server on a free port, with its directory.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use holm::{Db, Options};
use protocol::v1::admin_client::AdminClient;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::*;
use server::{Running, Server, ServerOptions};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// A directory that is removed at the end of the test.
pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    pub(crate) fn new() -> Directory {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("holm-server-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&path);
        Directory(path)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A server with the keyspace `k`, and a client with a connection to it.
pub(crate) struct World {
    pub(crate) db: Db,
    pub(crate) server: Running,
    pub(crate) client: DatabaseClient<Channel>,
    pub(crate) channel: Channel,
    pub(crate) admin: AdminClient<Channel>,
    pub(crate) directory: Directory,
    nonces: AtomicU64,
}

impl World {
    pub(crate) async fn new() -> World {
        World::with(|_| {}).await
    }

    /// As [`World::new`], for tests that hold locks while the real clock runs.
    pub(crate) async fn with_endless_leases() -> World {
        World::with(|options| options.limits.lease = std::time::Duration::MAX).await
    }

    pub(crate) async fn with(change: impl FnOnce(&mut ServerOptions)) -> World {
        World::on(Options::new(), change).await
    }

    /// As [`World::with`], and the database has these options.
    pub(crate) async fn on(db: Options, change: impl FnOnce(&mut ServerOptions)) -> World {
        let directory = Directory::new();
        World::of(db.open(&directory.0).unwrap(), directory, change).await
    }

    /// As [`World::with`], for a database that is open.
    pub(crate) async fn of(
        db: Db,
        directory: Directory,
        change: impl FnOnce(&mut ServerOptions),
    ) -> World {
        db.keyspace("k").unwrap();
        let mut options = ServerOptions::new().address("127.0.0.1:0".parse().unwrap());
        change(&mut options);
        let server = Server::start(db.clone(), options).await.unwrap();
        let channel = connect(&server).await;
        let client = DatabaseClient::new(channel.clone())
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        let admin = AdminClient::new(channel.clone());
        World { db, server, client, channel, admin, directory, nonces: AtomicU64::new(1) }
    }

    /// Returns the id of a new transaction.
    pub(crate) fn id(&self) -> Option<TxnId> {
        let nonce = self.nonces.fetch_add(1, Ordering::Relaxed);
        Some(TxnId { start: self.db.now().raw(), home: 1, nonce })
    }

    /// Returns the commit of a transaction that writes one key without reading.
    pub(crate) fn put(&self, key: &str, value: &str) -> CommitRequest {
        CommitRequest { id: self.id(), writes: writes(&[(key, Some(value))]), ..Default::default() }
    }

    pub(crate) async fn get(&self, key: &str) -> Option<String> {
        let request = GetRequest { key: bytes(key), keyspace: "k".into(), ..Default::default() };
        let answer = self.client.clone().get(request).await.unwrap().into_inner();
        answer.value.map(|value| String::from_utf8(value.to_vec()).unwrap())
    }
}

pub(crate) async fn connect(server: &Running) -> Channel {
    Endpoint::new(format!("http://{}", server.address())).unwrap().connect().await.unwrap()
}

pub(crate) fn bytes(text: &str) -> bytes::Bytes {
    text.as_bytes().to_vec().into()
}

pub(crate) fn writes(rows: &[(&str, Option<&str>)]) -> Vec<WriteSet> {
    let write =
        |(key, value): &(&str, Option<&str>)| Write { key: bytes(key), value: value.map(bytes) };
    vec![WriteSet { keyspace: "k".into(), writes: rows.iter().map(write).collect() }]
}

pub(crate) fn reads(keys: &[&str]) -> Vec<ReadSet> {
    let keys = keys.iter().map(|key| bytes(key)).collect();
    vec![ReadSet { keyspace: "k".into(), keys, ranges: Vec::new() }]
}

/// Returns the details of a failed call's status.
pub(crate) fn kind(answer: Result<impl std::fmt::Debug, Status>) -> error::Kind {
    let status = answer.unwrap_err();
    protocol::error::kind_of(&status).unwrap_or_else(|| panic!("no details: {status:?}"))
}

/// Keeps a paused clock from jumping while all tasks wait for a socket: it does not jump while a
/// blocking thread runs.
pub(crate) fn stand_still() -> std::sync::mpsc::Sender<()> {
    let (guard, dropped) = std::sync::mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv());
    guard
}

/// Waits for a condition that other tasks will fulfil.
pub(crate) async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::task::yield_now().await;
    }
}
