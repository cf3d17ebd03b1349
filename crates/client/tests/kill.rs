//! Kills a loaded server repeatedly, and restarts it on the same directory and port. No
//! acknowledged commit may be lost, and clients must get the right outcome of commits that were in
//! progress.
//!
//! The server is this test program, started again with a directory in its environment. It is killed
//! after a number of acknowledged commits, and not by a clock.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use env::SeededRandom;
use holm_client::{Batch, Database, Error, Keyspace, Timestamp};
use holm_sim::checker::{Level, Options as Check, list_append, timestamps};
use holm_sim::history::{Op, Outcome, Recorder};
use server::{Server, ServerOptions};
use tokio::sync::Notify;

/// These variables make the program the server, and set its directory and port.
const DIRECTORY: &str = "HOLM_TEST_SERVER_DIRECTORY";
const PORT: &str = "HOLM_TEST_SERVER_PORT";

/// The server prints this once clients can connect, followed by the port.
const READY: &str = "serving on port ";

const KILLS: u64 = 5;
const CLIENTS: u64 = 16;
/// Acknowledged commits between two kills.
const COMMITS_A_LIFE: u64 = 400;

/// Serves until killed, if this process is the server.
#[test]
fn serve() {
    let Ok(directory) = std::env::var(DIRECTORY) else { return };
    let port: u16 = std::env::var(PORT).unwrap().parse().unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = holm::Db::open(directory).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let server = Server::start(db, ServerOptions::new().address(address)).await.unwrap();
        println!("\n{READY}{}", server.address().port());
        std::future::pending::<()>().await;
    });
}

struct Process(Child);

impl Process {
    /// Starts the server, and returns its port as well.
    fn start(directory: &Path, port: u16) -> (Process, u16) {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["serve", "--exact", "--nocapture"])
            .env(DIRECTORY, directory)
            .env(PORT, port.to_string())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let ready = lines
            .map(|line| line.unwrap())
            .find_map(|line| line.strip_prefix(READY).map(|port| port.parse().unwrap()));
        (Process(child), ready.expect("the server starts"))
    }

    fn kill(&mut self) {
        // SIGKILL.
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[derive(Default)]
struct Progress {
    acknowledged: AtomicU64,
    more: Notify,
}

#[test]
fn a_killed_server_has_kept_what_it_acknowledged() {
    let directory = std::env::temp_dir().join(format!("holm-kill-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&directory);
    tokio::runtime::Runtime::new().unwrap().block_on(check(&directory));
    std::fs::remove_dir_all(&directory).unwrap();
}

async fn check(directory: &Path) {
    let (mut process, port) = Process::start(directory, 0);
    let url = format!("holm://127.0.0.1:{port}");
    let db = Database::open(&url).await.unwrap();
    let keys = db.keyspace("k").await.unwrap();
    let progress = Arc::new(Progress::default());
    let recorder = Arc::new(Recorder::new());
    let total = (KILLS + 1) * COMMITS_A_LIFE;
    // Each client has its own connections, like separate programs. Opening needs a server.
    let mut opened = Vec::new();
    for number in 0..CLIENTS {
        opened.push((number, Database::open(&url).await.unwrap()));
    }
    let clients = opened.into_iter().map(|(number, db)| {
        let keys = keys.clone();
        let (progress, recorder) = (progress.clone(), recorder.clone());
        tokio::spawn(async move {
            let mut added = 0;
            let mut random = SeededRandom::new(number + 1);
            for n in 0.. {
                if progress.acknowledged.load(Ordering::Relaxed) >= total {
                    break;
                }
                if random.chance(300) {
                    db.execute(Batch::new().add(&keys, "counter", 1)).await.unwrap();
                    added += 1;
                } else if !append(&db, &keys, &recorder, number, n, &mut random).await {
                    continue;
                }
                progress.acknowledged.fetch_add(1, Ordering::Relaxed);
                progress.more.notify_one();
            }
            progress.more.notify_one();
            added
        })
    });
    let clients: Vec<_> = clients.collect();
    for kill in 1..=KILLS {
        while progress.acknowledged.load(Ordering::Relaxed) < kill * COMMITS_A_LIFE {
            progress.more.notified().await;
        }
        process.kill();
        let acknowledged = progress.acknowledged.load(Ordering::Relaxed);
        eprintln!("killed after {acknowledged} acknowledged commits");
        (process, _) = Process::start(directory, port);
    }
    let mut added = 0;
    for client in clients {
        added += client.await.unwrap();
    }
    process.kill();

    let history = Arc::into_inner(recorder).unwrap().into_history();
    let inner = holm::Db::open(directory).unwrap();
    let keys = inner.keyspace("k").unwrap();
    let counter = inner.get(&keys, "counter").unwrap().unwrap();
    assert_eq!(counter, added.to_string(), "additions: there, and acknowledged");
    let mut expected: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for txn in &history.transactions {
        assert_ne!(txn.outcome, Outcome::Unknown, "the server came back, so it could be asked");
        if txn.outcome == Outcome::Committed {
            for op in &txn.ops {
                if let Op::Append { key, element } = op {
                    expected.entry(key).or_default().push(*element);
                }
            }
        }
    }
    for (list, mut expected) in expected {
        let mut found = decode(inner.get(&keys, list).unwrap().as_deref());
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected, "{list}: there, and acknowledged");
    }
    let report = list_append::check(&history, &Check::at(Level::StrictSerializable));
    assert!(report.is_valid(), "{report}");
    let report = timestamps::check(&history, &Check::at(Level::StrictSerializable));
    assert!(report.is_valid(), "{report}");
}

/// Appends a value to one list and reads another; returns whether the transaction committed.
async fn append(
    db: &Database,
    keys: &Keyspace,
    recorder: &Recorder,
    number: u64,
    n: u64,
    random: &mut SeededRandom,
) -> bool {
    let mut list = || format!("list{:02}", random.below(40));
    let (read, written) = (list(), list());
    let element = number * 1_000_000 + n;
    let id = recorder.begin(number);
    let txn = async {
        let mut txn = db.begin();
        let seen = decode(txn.get(keys, &read).await?.as_deref());
        recorder.op(id, Op::read_list(&read, seen));
        let mut elements = decode(txn.get(keys, &written).await?.as_deref());
        elements.push(element);
        recorder.op(id, Op::append(&written, element));
        let value: Vec<u8> = elements.iter().flat_map(|element| element.to_le_bytes()).collect();
        txn.put(keys, &written, value)?;
        txn.commit().await
    };
    let outcome = match txn.await {
        Ok(ts) => {
            recorder.commit_ts(id, Timestamp::raw(ts));
            Outcome::Committed
        }
        Err(error) if error.is_retryable() => Outcome::Aborted,
        Err(Error::OutcomeUnknown { .. }) => Outcome::Unknown,
        Err(error) => panic!("{error}"),
    };
    recorder.end(id, outcome);
    outcome == Outcome::Committed
}

fn decode(value: Option<&[u8]>) -> Vec<u64> {
    let chunks = value.unwrap_or_default().chunks(8);
    chunks.map(|chunk| u64::from_le_bytes(chunk.try_into().unwrap())).collect()
}
