//! Sizes and middles of ranges of keys.

use base::{KeyRange, KeyspaceId};
use env::{SeededRandom, SimDisk};
use storage::Value;

use crate::engine::{engine, flush, write};

#[test]
fn small_ranges_are_measured_in_tables_with_all_keys() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let (mut random, rows) = (SeededRandom::new(7), 3000);
    let mut value = [0; 900];
    for raw in 2..rows + 2 {
        value.fill_with(|| random.next_u64() as u8);
        write(&engine, raw, &format!("key {:04}", raw * 7 % rows), Value::Put(&value));
        if raw % (rows / 2) == 0 {
            flush(&engine, raw).unwrap();
        }
    }
    flush(&engine, rows + 1).unwrap();
    let all = KeyRange::from("key"..);
    let bytes = engine.bytes_in(&all).unwrap();
    let tenths = (0..10).map(|tenth| {
        let range = KeyRange::from(format!("key {tenth}")..format!("key {}", tenth + 1));
        engine.bytes_in(&range).unwrap()
    });
    // The keys are 0000 to 2999.
    for (tenth, part) in tenths.enumerate() {
        let share = part as f64 / bytes as f64;
        let expected = if tenth < 3 { 0.32..0.35 } else { 0.0..0.01 };
        assert!(expected.contains(&share), "{tenth}: {share}");
    }
    let number = |key: Option<bytes::Bytes>| -> u64 {
        String::from_utf8_lossy(&key.unwrap()[4..]).parse().unwrap()
    };
    let middle = number(engine.middle(&all).unwrap());
    assert!((1450..1550).contains(&middle), "{middle}");
    // Less than a part.
    let middle = number(engine.middle(&KeyRange::from("key 0100".."key 0110")).unwrap());
    assert!((104..=106).contains(&middle), "{middle}");
}

/// Whole keys of 16 KiB became the borders of shards, and nodes sent those each second.
#[test]
fn a_long_key_in_the_middle_is_cut_behind_its_difference() {
    for (rows, shared, expected) in [(200, 0, 128), (4, 0, 128), (200, 1000, 1003)] {
        let engine = engine(&SimDisk::new());
        let key = |number: u64| format!("{}{number:03}{}", "k".repeat(shared), "x".repeat(5000));
        (0..rows).for_each(|number| _ = write(&engine, number + 2, &key(number), Value::Put(b"1")));
        flush(&engine, rows + 1).unwrap();
        let middle = engine.middle(&KeyRange::all()).unwrap().unwrap();
        let before =
            (0..rows).filter(|number| key(*number).as_bytes() < &middle[..]).count() as u64;
        assert!(before.abs_diff(rows / 2) <= rows / 10, "{before} of {rows}");
        assert!((expected - 2..=expected).contains(&middle.len()), "{}", middle.len());
    }
}

#[test]
fn a_long_key_in_the_middle_stays_behind_the_keys_of_other_tables() {
    let engine = engine(&SimDisk::new());
    for (first, end) in [(2, "a".to_string()), (202, "b".repeat(10_000))] {
        for number in 0..200 {
            let key = format!("{number:03}{}{end}", "k".repeat(200));
            write(&engine, first + number, &key, Value::Put(b"1"));
        }
        flush(&engine, first + 199).unwrap();
    }
    let middle = engine.middle(&KeyRange::all()).unwrap().unwrap();
    assert_eq!((middle.len(), middle.last()), (204, Some(&b'b')));
}

/// Their bytes were counted for the small rows, whose shard was split instead of theirs.
#[test]
fn large_values_count_for_their_own_keyspace() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let (mut random, mut value) = (SeededRandom::new(7), vec![0; 100_000]);
    for raw in 2..3022 {
        let (keyspace, len) = if raw < 3002 { (1, 20) } else { (2, value.len()) };
        value[..len].fill_with(|| random.next_u64() as u8);
        let key = format!("\x03\0\0\0{}{raw:04}", char::from(keyspace));
        write(&engine, raw, &key, Value::Put(&value[..len]));
    }
    flush(&engine, 3021).unwrap();
    let bytes = |id| engine.bytes_in(&KeyspaceId(id).range(&KeyRange::all())).unwrap();
    assert!(bytes(1) < 200_000 && bytes(2) > 1_900_000, "{} and {}", bytes(1), bytes(2));
    // The references to all of them are in one block.
    let half = KeyRange::from(KeyspaceId(2).encode(b"3012")..);
    assert!((1_000_000..1_050_000).contains(&engine.bytes_in(&half).unwrap()));
}

/// All values of a block counted for one side, so shards were split down to one row.
#[test]
fn large_values_count_for_their_own_keys() {
    for (large, small) in [(40, 0), (40, 3000), (6, 100)] {
        let disk = SimDisk::new();
        let engine = engine(&disk);
        let (mut random, mut value) = (SeededRandom::new(7), vec![0; 50_000]);
        let key = |row: u64| format!("key {row:04}");
        for row in 0..large + small {
            let len = if row < large { value.len() } else { 20 };
            value[..len].fill_with(|| random.next_u64() as u8);
            write(&engine, row + 2, &key(row), Value::Put(&value[..len]));
        }
        flush(&engine, large + small + 1).unwrap();
        for row in 0..large {
            let bytes = engine.bytes_in(&KeyRange::from(key(row)..key(row + 1))).unwrap();
            assert!((50_000..60_000).contains(&bytes), "{bytes} in row {row} of {large}+{small}");
        }
        let middle = engine.middle(&KeyRange::from("key"..)).unwrap().unwrap();
        assert!(middle >= key(large / 2 - 1) && middle <= key(large / 2 + 1), "{middle:?}");
    }
}
