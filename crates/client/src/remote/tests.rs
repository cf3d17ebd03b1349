//! Tests of the client with servers in its process, and what they share.

mod commits;
mod other_database;
mod reaching;
mod sessions;

use protocol::error::to_status;
use protocol::v1::operation::Action;
use server::{Server, ServerOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::{Code, Status};
use types::Outcome;
use types::storage::Error as StorageError;

use super::failure::Whom;
use super::*;

/// Pauses the clock. While the result lives a thread runs, which keeps the clock from jumping.
pub(super) fn stop_clock() -> std::sync::mpsc::Sender<()> {
    tokio::time::pause();
    let (running, ended) = std::sync::mpsc::channel();
    // A test that hangs goes on in the end, and fails.
    tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(300)));
    running
}

/// Serves a new database, with a keyspace `k`.
pub(super) async fn serve(options: Options) -> (server::Running, Arc<Remote>) {
    serve_with(ServerOptions::new(), options).await
}

async fn serve_with(server: ServerOptions, options: Options) -> (server::Running, Arc<Remote>) {
    let server = start(server, 7).await;
    let remote = Remote::open(&[server.address().to_string()], options).await.unwrap();
    (server, remote)
}

/// The seed determines the id of the database.
async fn start(server: ServerOptions, seed: u64) -> server::Running {
    let environment = holm::Environment {
        disk: Arc::new(env::SimDisk::new()),
        clock: Arc::new(env::ManualClock::new(0)),
        seed,
        has_background: true,
    };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    db.keyspace("k").unwrap();
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    Server::start(db, server.address(address)).await.unwrap()
}

fn put(key: &'static str) -> v1::Operation {
    let action = Some(Action::Put(v1::Write { key: key.into(), value: Some("1".into()) }));
    v1::Operation { keyspace: "k".into(), action }
}

/// Tells the operation of each call.
struct Calls(tokio::sync::mpsc::UnboundedSender<server::Operation>);

impl server::Observe for Calls {
    fn finished(&self, call: &server::Finished<'_>) {
        _ = self.0.send(call.operation);
    }
}
