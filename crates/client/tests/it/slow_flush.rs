//! Commits of asynchronous programs, while no flush ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use env::{Clock, SimDisk};
use holm::{Db, Environment};
use holm_client::Database;

/// A clock at which the thread that flushes waits until it is let go. No pause takes time.
#[derive(Default)]
struct Gate {
    is_open: Mutex<bool>,
    opened: Condvar,
    is_reached: AtomicBool,
}

impl Clock for Gate {
    fn wall_ms(&self) -> u64 {
        if std::thread::current().name() == Some("holm-flush") {
            self.is_reached.store(true, Ordering::Relaxed);
            drop(self.opened.wait_while(self.is_open.lock().unwrap(), |is_open| !*is_open));
        }
        1_000_000
    }

    fn pause(&self, _: Duration) {}
}

/// A database whose writes are stopped until this is dropped.
struct Stopped(Db, Arc<Gate>);

impl Stopped {
    fn new() -> Stopped {
        let (gate, disk) = (Arc::<Gate>::default(), Arc::new(SimDisk::new()));
        let environment = Environment { disk, clock: gate.clone(), seed: 7, has_background: true };
        let db = holm::Options::new().memtable_bytes(256 << 10).open_in(environment, "db").unwrap();
        let rows = db.keyspace("rows").unwrap();
        while !(gate.is_reached.load(Ordering::Relaxed) && db.stops_writes()) {
            db.transact(|txn| txn.put(&rows, "large", vec![7; 100_000])).unwrap();
        }
        Stopped(db, gate)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        *self.1.is_open.lock().unwrap() = true;
        self.1.opened.notify_all();
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_in_a_directory_waits_for_a_flush_and_reads_go_on() {
    let stopped = Stopped::new();
    let db = Database::from(stopped.0.clone());
    let rows = db.keyspace("rows").await.unwrap();
    let mut put = std::pin::pin!(db.put(&rows, "a", "1"));
    assert!(tokio::time::timeout(Duration::from_secs(60), &mut put).await.is_err());
    stopped.0.sync().unwrap();
    assert_eq!(db.get(&rows, "a").await.unwrap(), None);
    drop(stopped);
    put.await.unwrap();
}
