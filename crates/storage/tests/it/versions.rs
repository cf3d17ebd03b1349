//! Old versions are read in pieces, and as the changes between two moments.

use std::ops::ControlFlow;

use base::KeyRange;
use env::{SeededRandom, SimDisk};
use storage::{Place, Value, Visit};

use crate::engine::{engine, flush, seal, ts, write};

#[test]
fn versions_come_in_pieces_that_are_cut_anywhere() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let mut random = SeededRandom::new(5);
    // One key has most of the versions, as a counter would; they lie in tables and memtables.
    let mut all = Vec::new();
    for raw in 1..=400 {
        let key = if random.below(3) > 0 { "hot".into() } else { format!("k{}", random.below(30)) };
        let value = (random.below(8) > 0).then(|| format!("{raw}"));
        let written = value.as_ref().map_or(Value::Tombstone, |value| Value::Put(value.as_bytes()));
        write(&engine, raw, &key, written);
        all.push((key, raw, value));
        match random.below(40) {
            0 => flush(&engine, raw).unwrap(),
            1 => seal(&engine, raw),
            _ => {}
        }
    }
    for (oldest, through) in [(0, 400), (150, 390), (399, 400), (400, 400)] {
        let seen_at_oldest = |key: &str| {
            let before = all.iter().filter(|row| row.0 == key && row.1 <= oldest);
            before.map(|row| row.1).max()
        };
        let mut expected = all.clone();
        expected.retain(|(key, raw, value)| {
            *raw > oldest && *raw <= through || seen_at_oldest(key) == Some(*raw) && value.is_some()
        });
        expected.sort_by(|a, b| (&a.0, b.1).cmp(&(&b.0, a.1)));
        let pin = engine.pin_at(ts(oldest)).unwrap();
        let mut found = Vec::new();
        let mut next = Some(Place::before("".into()));
        while let Some(from) = next {
            let mut room = random.below(20);
            let visited = pin.versions(&from, None, ts(through), |key, ts, value| {
                if room == 0 {
                    room = 1;
                    return Visit::StopBefore;
                }
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                found.push((text(key), ts.raw(), value.as_put().map(text)));
                room -= 1;
                if room == 0 { Visit::Stop } else { Visit::Next }
            });
            next = visited.unwrap();
        }
        assert_eq!(found, expected, "from {oldest} through {through}");
    }
}

/// An old shard lies before young ones, or its snapshot is read while it is written.
#[test]
fn versions_that_are_too_new_are_passed_once_and_only_within_the_range() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let mut random = SeededRandom::new(7);
    let mut noise = || (0..500).map(|_| random.below(256) as u8).collect::<Vec<_>>();
    write(&engine, 1, "a", Value::Put(b"old"));
    for raw in 2..2000 {
        write(&engine, raw, &format!("b{raw:04}"), Value::Put(&noise()));
    }
    flush(&engine, 1999).unwrap();
    // More of them, between those of the table.
    for raw in 2000..4000 {
        write(&engine, raw, &format!("b{:04}+{raw}", raw % 2000 / 8 * 8), Value::Put(b"new"));
    }
    let pin = engine.pin_at(ts(1)).unwrap();
    disk.count_reads(true);
    let reads_until = |end: &'static str| {
        let (before, mut keys) = (disk.operations(), Vec::new());
        let next =
            pin.versions(&Place::before("a".into()), Some(&end.into()), ts(1), |key, _, _| {
                keys.push(key.to_vec());
                Visit::Next
            });
        assert_eq!((next.unwrap(), keys), (None, vec![b"a".to_vec()]));
        disk.operations() - before
    };
    let (near, far) = (reads_until("b"), reads_until("c"));
    assert!(near <= 3, "{near} reads for one row");
    assert!(far <= 20, "{far} reads for a megabyte");
}

#[test]
fn changes_are_the_difference_between_two_moments() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let mut random = SeededRandom::new(6);
    let mut all: Vec<(String, u64, Option<String>)> = Vec::new();
    for raw in 1..=400 {
        let key = format!("k{:02}", random.below(60));
        let value = (random.below(4) > 0).then(|| format!("{raw}"));
        let written = value.as_ref().map_or(Value::Tombstone, |value| Value::Put(value.as_bytes()));
        write(&engine, raw, &key, written);
        all.push((key, raw, value));
        match random.below(40) {
            0 => flush(&engine, raw).unwrap(),
            1 => seal(&engine, raw),
            _ => {}
        }
    }
    for (after, read_at) in [(0, 400), (0, 90), (200, 400), (150, 390), (399, 400), (400, 400)] {
        let pin = engine.pin_at(ts(read_at)).unwrap();
        let mut newest = std::collections::BTreeMap::new();
        for (key, raw, value) in all.iter().filter(|row| row.1 <= read_at) {
            newest.insert(key.clone(), (*raw, value.clone()));
        }
        newest.retain(|key, (raw, value)| {
            *raw > after && (after > 0 || value.is_some()) && ("k05".."k55").contains(&&**key)
        });
        let mut found = Vec::new();
        let mut range = KeyRange::from("k05".."k55");
        loop {
            // In pieces that are cut anywhere.
            let mut room = 1 + random.below(20);
            let next = pin.changes(&range, ts(after), &mut usize::MAX.clone(), |key, ts, value| {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                found.push((text(key), (ts.raw(), value.as_put().map(text))));
                room -= 1;
                if room == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            assert_eq!(next.unwrap(), None);
            match found.last() {
                Some((last, _)) if room == 0 => {
                    range.start = base::range::successor(last.as_bytes())
                }
                _ => break,
            }
        }
        assert_eq!(found, newest.into_iter().collect::<Vec<_>>(), "after {after} at {read_at}");
    }
}
