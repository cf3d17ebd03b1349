//! Keys with many versions.

use std::collections::BTreeSet;

use env::random::SeededRandom;

use super::*;

#[test]
fn an_old_version_is_found_in_a_few_steps() {
    // More than the numbers of versions count.
    const VERSIONS: u64 = 70_000;
    let table = Memtable::new(1, Tombstones::Kept);
    (1..=VERSIONS).for_each(|at| assert!(put(&table, b"a", at, b"")));
    for floor in [1, 1001] {
        table.raise_floor(ts(floor));
        table.collect();
        let pin = table.pin_writer();
        let entry = table.hash.find(table.hash_of(b"a"), b"a", pin.guard()).unwrap();
        for wanted in (floor..VERSIONS).step_by(997).map(ts) {
            let way = std::iter::successors(Some(entry.head()), |it| it.towards(wanted));
            assert!(way.take(200).any(|version| version.ts() == wanted), "{wanted}");
        }
        // Each collection has gone through all versions, while writers of the key waited.
        let due = entry.head().way_to_second_oldest().take(200).last();
        assert_eq!(due.map(|version| version.ts()), Some(ts(floor + 1)));
        let lock = entry.lock();
        assert_eq!(table.retire_tail(table.trim(entry, 200, ts(floor + 3), &lock)), 3);
    }
}

#[test]
fn long_chains_are_read_right_in_any_order_of_inserts_and_trims() {
    for seed in 0..40 {
        let random = &mut SeededRandom::new(seed);
        let mut table = Memtable::new(1, Tombstones::Dropped);
        let (mut written, mut floor) = (BTreeSet::new(), 0);
        let value = |at: u64| vec![at as u8; at as usize % 19];
        for now in (3..900).step_by(3) {
            let is_late = random.chance(seed * 10);
            let at = if is_late { now - random.below(now - floor) } else { now };
            assert_eq!(put(&table, b"a", at, &value(at)), written.insert(at));
            if random.chance(30) {
                floor += random.below(now - floor);
                table.raise_floor(ts(floor));
                table.collect();
            }
            table.check_invariants();
            let read = now - random.below(now - floor + 1);
            let expected = written.range(..=read).next_back().copied().map(value);
            assert_eq!(value_at(&table, b"a", read), expected, "seed {seed}");
        }
    }
}
