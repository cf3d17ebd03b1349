//! Scans over many deleted keys, while a replicated group applies its entries.

use base::{KeyRange, Timestamp};
use env::SimDisk;
use storage::memtable::Direction;
use storage::{Value, Visit};

use crate::engine::{engine, ts};

/// A promise ends at a timestamp that readers have passed, and some read at the highest one.
#[test]
fn a_row_that_arrives_behind_a_scan_and_below_its_timestamp_is_found_by_the_next() {
    for at in [ts(10), Timestamp::MAX] {
        let engine = engine(&SimDisk::new());
        let deleted: Vec<_> = (0..200).map(|n| format!("a{n:03}")).collect();
        engine.put_applied(ts(5), deleted.iter().map(|key| (key.as_bytes(), Value::Tombstone)));
        let put =
            |raw, key: &[u8]| engine.put_applied(ts(raw), [(key, Value::Put(b""))].into_iter());
        put(5, b"z");
        let pin = engine.pin_newest(|| at);
        let scan = |meanwhile: &dyn Fn()| {
            let mut keys = Vec::new();
            let mut rows = pin.rows(KeyRange::from("a".."zz"), Direction::Forward);
            let visited = rows.visit(|key, _, _| {
                keys.push(key.to_vec());
                meanwhile();
                Visit::Next
            });
            assert!(visited.unwrap());
            keys
        };
        assert_eq!(scan(&|| put(7, b"m")), [b"z"]);
        assert_eq!(scan(&|| ()), [b"m", b"z"]);
    }
}
