//! Commits that are quicker than the background's flushes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use env::{Clock, SimDisk};
use holm::{Environment, Options};

/// A clock at which the thread that flushes waits while the gate is locked. No pause takes time.
#[derive(Default)]
struct Gated {
    gate: RwLock<()>,
    has_waited: AtomicBool,
}

impl Clock for Gated {
    fn wall_ms(&self) -> u64 {
        if std::thread::current().name() == Some("holm-flush") && self.gate.try_read().is_err() {
            self.has_waited.store(true, Ordering::Relaxed);
            drop(self.gate.read());
        }
        1_000_000
    }

    fn pause(&self, _: Duration) {}
}

/// Delays have a bound, so memtables piled up without one.
#[test]
fn memtables_do_not_pile_up() {
    let clock = Arc::new(Gated::default());
    let disk = Arc::new(SimDisk::new());
    let environment = Environment { disk, clock: clock.clone(), seed: 7, has_background: true };
    let db = Options::new().memtable_bytes(256 << 10).open_in(environment, "db").unwrap();
    let rows = db.keyspace("rows").unwrap();
    let _closed = clock.gate.write().unwrap();
    let mut stopped = (0..5000_u32).map(|number| {
        db.transact(|txn| txn.put(&rows, number.to_be_bytes(), vec![7; 100_000])).unwrap();
        db.stops_writes()
    });
    stopped.find(|_| clock.has_waited.load(Ordering::Relaxed));
    for _ in 0..10 {
        assert!(stopped.by_ref().take(100).any(|is_stopped| is_stopped));
        assert_eq!(stopped.next(), Some(false), "the next commit makes room by itself");
    }
}
