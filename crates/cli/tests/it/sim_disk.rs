//! A server in this process, on a simulated disk. Its clock is manual and its background does
//! nothing by itself, so that only what a client asks for is synced or compacted.

use std::sync::Arc;
use std::time::Duration;

use env::{CrashMode, ManualClock, SimDisk};
use holm::{CompactionOptions, Db, Environment, Options, TableOptions};
use server::{Running, Server, ServerOptions};
use storage::wal::WalOptions;
use storage::{Engine, EngineOptions, MemoryOptions};
use transaction::Shard;

use crate::bed::Bed;

fn environment(disk: &SimDisk) -> Environment {
    let (disk, clock) = (Arc::new(disk.clone()), Arc::new(ManualClock::new(50_000)));
    Environment { disk, clock, seed: 1, has_background: false }
}

/// Returns a server on a free port, and its URL.
async fn serve(db: &Db) -> (Running, String) {
    let options = ServerOptions::new().address("127.0.0.1:0".parse().unwrap());
    let server = Server::start(db.clone(), options).await.unwrap();
    let url = format!("holm://{}", server.address());
    (server, url)
}

/// The server could lose a batch in a crash, and take the next ones afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn the_batches_of_an_import_survive_a_crash_of_the_server() {
    let (bed, disk) = (Bed::new(), SimDisk::new());
    // A commit beside another call is written by the background.
    let threaded = Environment { has_background: true, ..environment(&disk) };
    let options = Options::new().buffered(Duration::from_secs(3600), u64::MAX);
    let db = options.open_in(threaded, "db").unwrap();
    let (_server, url) = serve(&db).await;
    // The last line ends the import before its last commit, which would sync all batches.
    let rows: String =
        (0..1500).map(|row| format!("{{\"key\":\"{row}\",\"value\":\"1\"}}\n")).collect();
    bed.write("rows.jsonl", rows + "no record\n");
    let said = bed.holm(&["--db", &url, "import", "rows.jsonl"], b"");
    assert!(said.err.contains("line 1501"), "{said:?}");

    let crashed = disk.crash(CrashMode::LoseUnsynced);
    let db = Options::new().open_in(environment(&crashed), "db").unwrap();
    let keyspace = db.keyspace("default").unwrap();
    assert_eq!(db.snapshot().scan(&keyspace, ..).map(Result::unwrap).count(), 1500);
}

/// On a node the replica owns the engine, and the call succeeded without doing anything.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_a_cluster_compacts_when_it_is_asked_to() {
    let clock = ManualClock::new(50_000);
    let environment =
        Environment { clock: Arc::new(clock.clone()), ..environment(&SimDisk::new()) };
    let options = EngineOptions {
        create: true,
        owner: "a test".into(),
        new_id: [7; 16],
        hash_seed: 7,
        wal: WalOptions { segment_bytes_min: 64 << 10, ..WalOptions::default() },
        table: TableOptions::default(),
        memory: MemoryOptions::of_budget(64 << 20),
        compaction: CompactionOptions::for_flush_bytes(1 << 20),
        log_bytes_max: 64 << 20,
    };
    let (engine, _) = Engine::open(environment.disk.clone(), "db".as_ref(), options).unwrap();
    let options = Options::new().retention(Duration::ZERO);
    let db = Db::of_leader(Shard::new(Arc::new(engine)), options, environment).unwrap();
    let keyspace = db.keyspace("k").unwrap();
    for value in 0..8 {
        db.put(&keyspace, "a", value.to_string()).unwrap();
        db.flush().unwrap();
        // Only what is older than the retention is compacted.
        clock.advance(1000);
    }
    let (_server, url) = serve(&db).await;
    assert_eq!(db.stats().engine.compactions, 0);
    holm_client::Admin::new(&url).unwrap().compact().await.unwrap();
    assert!(db.stats().engine.compactions > 0, "{:?}", db.stats().engine);
    assert_eq!(db.get(&keyspace, "a").unwrap().unwrap(), "7");
}
