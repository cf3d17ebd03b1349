//! Hashed keyspaces: every call returns what it returns on an ordered one.
//!
//! Random programs with several open transactions run on a database of each kind, and what they see
//! is compared: rows, counts, timestamps, and which commits conflict.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use env::{ManualClock, SimDisk};
use holm::{
    Db, Environment, Error, KeyRange, Keyspace, KeyspaceOptions, Options, Savepoint, Touched,
    Transaction, WatchFrom,
};
use proptest::prelude::*;

/// Most transactions that are open at once.
const SLOTS: usize = 3;

/// One step of a program. Slots are those of transactions, which begin with their first step.
#[derive(Debug, Clone)]
enum Step {
    Get(usize, u8),
    Put(usize, u8),
    Delete(usize, u8),
    Add(usize, u8),
    DeleteRange(usize, Span),
    /// Limit, direction, and which rows are taken from the other end, as bits.
    Scan(usize, Span, usize, bool, u32),
    Visit(usize, Span, usize),
    Savepoint(usize),
    RollbackTo(usize),
    Commit(usize),
    Rollback(usize),
    /// Reads all rows in pages of this size, as of an earlier commit.
    Pages(usize, Span, usize, bool),
    Flush,
}

type Span = (Option<u8>, Option<u8>);

fn key(number: u8) -> Vec<u8> {
    match number {
        0 => Vec::new(),
        n if n % 5 == 0 => vec![n, 0],
        n => vec![n],
    }
}

fn range((start, end): Span) -> KeyRange {
    KeyRange { start: start.map_or(Vec::new(), key).into(), end: end.map(|end| key(end).into()) }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (slot, number) = (0..SLOTS, 0..40u8);
    let bound = || proptest::option::of(0..40u8);
    let (span, limit) = ((bound(), bound()), prop_oneof![1..8usize, Just(usize::MAX)]);
    let step = prop_oneof![
        2 => (slot.clone(), number.clone()).prop_map(|(slot, key)| Step::Get(slot, key)),
        8 => (slot.clone(), number.clone()).prop_map(|(slot, key)| Step::Put(slot, key)),
        2 => (slot.clone(), number.clone()).prop_map(|(slot, key)| Step::Delete(slot, key)),
        1 => (slot.clone(), number).prop_map(|(slot, key)| Step::Add(slot, key)),
        1 => (slot.clone(), span.clone()).prop_map(|(slot, span)| Step::DeleteRange(slot, span)),
        4 => (slot.clone(), span.clone(), limit.clone(), any::<bool>(), any::<u32>()).prop_map(
            |(slot, span, limit, reverse, ends)| Step::Scan(slot, span, limit, reverse, ends)
        ),
        1 => (slot.clone(), span.clone(), limit)
            .prop_map(|(slot, span, limit)| Step::Visit(slot, span, limit)),
        1 => slot.clone().prop_map(Step::Savepoint),
        1 => slot.clone().prop_map(Step::RollbackTo),
        4 => slot.clone().prop_map(Step::Commit),
        1 => slot.prop_map(Step::Rollback),
        2 => (0..8usize, span, 1..9usize, any::<bool>())
            .prop_map(|(at, span, size, reverse)| Step::Pages(at, span, size, reverse)),
        1 => Just(Step::Flush),
    ];
    proptest::collection::vec(step, 1..120)
}

pub(crate) fn open(options: KeyspaceOptions) -> (Db, Keyspace) {
    let environment = Environment {
        disk: Arc::new(SimDisk::new()),
        clock: Arc::new(ManualClock::new(1000)),
        seed: 1,
        has_background: false,
    };
    let db = Options::new().memory(8 << 20).open_in(environment, "db").unwrap();
    // Neighbours whose rows must not be touched.
    let before = db.keyspace("before").unwrap();
    let keys = db.keyspace_with("keys", options).unwrap();
    let after = db.keyspace_with("after", options).unwrap();
    for neighbour in [before, after] {
        db.put(&neighbour, [7], "a neighbour").unwrap();
    }
    (db, keys)
}

fn shown<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Ok(value) => format!("{value:?}"),
        // Which of several keys it names depends on their order in the engine.
        Err(Error::Conflict(_)) => "conflict".to_string(),
        Err(error) => error.to_string(),
    }
}

/// Runs a program, and returns what it saw.
fn run(options: KeyspaceOptions, steps: &[Step]) -> Vec<String> {
    let (db, keys) = open(options);
    let mut watches = [range((None, None)), range((Some(10), Some(20)))]
        .map(|range| db.watch(&keys, range, WatchFrom::Now).unwrap());
    let mut open: [Option<(Transaction, Option<Savepoint>)>; SLOTS] = Default::default();
    let mut commits = vec![db.now()];
    let mut seen = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        macro_rules! txn {
            ($slot:expr) => {
                open[*$slot].get_or_insert_with(|| (db.begin(), None))
            };
        }
        seen.push(match step {
            Step::Get(slot, number) => shown(txn!(slot).0.get(&keys, key(*number))),
            Step::Put(slot, number) => shown(txn!(slot).0.put(&keys, key(*number), at.to_string())),
            Step::Delete(slot, number) => shown(txn!(slot).0.delete(&keys, key(*number))),
            Step::Add(slot, number) => shown(txn!(slot).0.add(&keys, key(*number), 1)),
            Step::DeleteRange(slot, span) => shown(txn!(slot).0.delete_range(&keys, range(*span))),
            Step::Scan(slot, span, limit, reverse, ends) => {
                let scan = txn!(slot).0.scan(&keys, range(*span)).limit(*limit);
                let mut scan = if *reverse { scan.reverse() } else { scan };
                // Only a limit stops it early: how much of an interrupted scan counts as read
                // depends on what was fetched at once.
                let rows = (0..32).cycle().map_while(|turn| match ends >> turn & 1 {
                    0 => scan.next(),
                    _ => scan.next_back(),
                });
                shown(rows.collect::<Result<Vec<_>, _>>())
            }
            Step::Visit(slot, span, limit) => {
                let mut rows = Vec::new();
                let scan = txn!(slot).0.scan(&keys, range(*span)).limit(*limit);
                let count = scan.visit(|key, value| {
                    rows.push((key.to_vec(), value.to_vec()));
                    ControlFlow::Continue(())
                });
                format!("{} {rows:?}", shown(count))
            }
            Step::Savepoint(slot) => {
                let (txn, savepoint) = txn!(slot);
                *savepoint = Some(txn.savepoint());
                String::new()
            }
            Step::RollbackTo(slot) => match txn!(slot) {
                (txn, Some(savepoint)) => shown(txn.rollback_to(*savepoint)),
                _ => String::new(),
            },
            Step::Commit(slot) => {
                let (txn, _) = open[*slot].take().unwrap_or_else(|| (db.begin(), None));
                let committed = txn.commit();
                commits.extend(committed.as_ref().ok());
                shown(committed)
            }
            Step::Rollback(slot) => {
                open[*slot] = None;
                String::new()
            }
            Step::Pages(ago, span, size, reverse) => {
                let then = commits[commits.len().saturating_sub(ago + 1)];
                shown(
                    db.at(then).and_then(|then| pages(&then, &keys, range(*span), *size, *reverse)),
                )
            }
            Step::Flush => shown(db.flush()),
        });
    }
    for watch in &mut watches {
        while let Some(change) = watch.try_next().unwrap() {
            seen.push(format!("{change:?}"));
        }
    }
    // The same from the history.
    let mut again = db.watch(&keys, .., WatchFrom::After(commits[0])).unwrap();
    while let Some(change) = again.try_next().unwrap() {
        seen.push(format!("{change:?}"));
    }
    seen
}

fn pages(
    then: &holm::Snapshot,
    keys: &Keyspace,
    mut range: KeyRange,
    size: usize,
    reverse: bool,
) -> holm::Result<Vec<holm::Row>> {
    let mut all = Vec::new();
    loop {
        let scan = then.scan(keys, range.clone()).limit(size);
        let scan = if reverse { scan.reverse() } else { scan };
        let page = scan.collect::<holm::Result<Vec<_>>>()?;
        let is_last = page.len() < size;
        all.extend(page);
        match all.last() {
            Some(last) if reverse => range.end = Some(last.key().to_vec().into()),
            Some(last) => range.start = [last.key(), &[0]].concat().into(),
            None => {}
        }
        if is_last {
            return Ok(all);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn a_hashed_keyspace_returns_what_an_ordered_one_does(steps in steps(), buckets in 2..70u32) {
        let ordered = run(KeyspaceOptions::new(), &steps);
        let hashed = run(KeyspaceOptions::new().hashed(buckets), &steps);
        for (at, (hashed, ordered)) in hashed.iter().zip(&ordered).enumerate() {
            prop_assert_eq!(hashed, ordered, "{} {:?}", at, steps.get(at));
        }
        prop_assert_eq!(hashed.len(), ordered.len());
    }
}

#[test]
fn a_row_that_is_inserted_in_any_bucket_is_a_phantom() {
    let (db, keys) = open(KeyspaceOptions::new().hashed(64));
    for n in 0..200u8 {
        let mut reader = db.begin();
        assert_eq!(reader.scan(&keys, [0]..[200]).count(), 0);
        db.put(&keys, [n], "a phantom").unwrap();
        reader.put(&keys, "elsewhere", "1").unwrap();
        let Err(Error::Conflict(conflict)) = reader.commit() else { panic!("{n} is overlooked") };
        assert_eq!(
            (&*conflict.key, &conflict.touched),
            (&[n][..], &Touched::Scanned(([0]..[200]).into()))
        );
        assert_eq!(conflict.keyspace.name.as_deref(), Some("keys"));
        db.delete(&keys, [n]).unwrap();
    }
    // Behind the last row that was taken nothing counts as read.
    db.put(&keys, [10], "1").unwrap();
    let mut reader = db.begin();
    assert_eq!(reader.scan(&keys, ..).limit(1).count(), 1);
    for n in 11..200u8 {
        db.put(&keys, [n], "no phantom").unwrap();
    }
    reader.put(&keys, "elsewhere", "1").unwrap();
    reader.commit().unwrap();
}

/// In an ordered keyspace it was one if the scan had read ahead to the end, so the consumer of a
/// short queue lost against each producer.
#[test]
fn a_row_behind_the_last_one_is_a_phantom_only_if_the_scan_has_returned_its_end() {
    for options in [KeyspaceOptions::new(), KeyspaceOptions::new().hashed(4)] {
        let (db, keys) = open(options);
        db.put(&keys, "a", "1").unwrap();
        for (taken, conflicts) in [(1, false), (2, true)] {
            let mut consumer = db.begin();
            assert_eq!(consumer.scan(&keys, ..).take(taken).count(), 1);
            consumer.put(&keys, "a", "2").unwrap();
            db.put(&keys, "b", "1").unwrap();
            assert_eq!(consumer.commit().is_err(), conflicts);
            db.delete(&keys, "b").unwrap();
        }
    }
}

#[test]
fn a_watch_finds_its_keys_in_a_large_commit() {
    for options in [KeyspaceOptions::new(), KeyspaceOptions::new().hashed(4)] {
        let ((db, keys), key) = (open(options), |n: u16| n.to_be_bytes());
        let mut watch = db.watch(&keys, key(700)..key(720), WatchFrom::Now).unwrap();
        db.transact(|txn| (0..3000).try_for_each(|n| txn.put(&keys, key(n), "1"))).unwrap();
        let changes = watch.try_next().unwrap().unwrap().changes;
        assert!(
            changes.into_iter().map(|change| change.key).eq((700..720).map(|n| key(n).to_vec()))
        );
    }
}

#[test]
fn locks_lifetimes_and_outcomes_know_no_buckets() {
    let (db, keys) = open(KeyspaceOptions::new().hashed(7));
    let second = Duration::from_secs(1);
    db.transact(|txn| {
        assert_eq!(txn.get_for_update(&keys, "a")?, None);
        txn.put(&keys, "a", "1")?;
        txn.put(&keys, "b", "1")?;
        assert!(txn.set_lifetime(&keys, "b", second)?);
        Ok(())
    })
    .unwrap();
    assert_eq!(db.lifetime(&keys, "a").unwrap(), None);
    assert_eq!(db.lifetime(&keys, "b").unwrap(), Some(second));
    let long = vec![b'x'; holm::limits::KEY_BYTES_MAX];
    db.put(&keys, &long, "1").unwrap();
    assert_eq!(db.get(&keys, &long).unwrap().unwrap(), "1");
    let refused = db.put(&keys, [&long[..], b"x"].concat(), "1").unwrap_err().to_string();
    assert!(refused.contains("16385"), "{refused}");
    let refused = db.bulk_load(&keys).add("a", "1").unwrap_err().to_string();
    assert!(refused.contains("the keyspace keys is hashed"), "{refused}");
}

#[test]
fn the_number_of_buckets_is_limited_and_stays() {
    let (db, keys) = open(KeyspaceOptions::new().hashed(7));
    assert_eq!(keys.buckets(), Some(7));
    let again = db.keyspace_with("keys", KeyspaceOptions::new().hashed(64)).unwrap();
    assert_eq!((again.buckets(), again.id()), (Some(7), keys.id()));
    for buckets in [0, 1, 1025] {
        let options = KeyspaceOptions::new().hashed(buckets);
        let refused = db.keyspace_with("more", options).unwrap_err().to_string();
        assert!(refused.contains("a hashed keyspace has 2 to 1024"), "{refused}");
    }
    assert_eq!(db.keyspace("ordered").unwrap().buckets(), None);
}

#[test]
fn values_that_wait_outside_of_the_memory_are_returned_whole() {
    let (db, rows) = open(KeyspaceOptions::new().hashed(1024));
    let row = |n: u16, round: u16| {
        let len = [0, 10, 10, 9000][usize::from(n + round) % 4];
        (n.to_be_bytes().to_vec(), vec![(n + round) as u8; len])
    };
    let mut expected: Vec<_> = (0..1500).map(|n| row(n, 0)).collect();
    db.transact(|txn| expected.iter().try_for_each(|it| txn.put(&rows, &it.0, &it.1))).unwrap();
    let mut txn = db.begin();
    for n in (0..1500).step_by(3) {
        let (key, value) = row(n, 1);
        txn.put(&rows, &key, &value).unwrap();
        expected[usize::from(n)] = (key, value);
    }
    let owned = |row: holm::Row| (row.key().to_vec(), row.value().to_vec());
    assert!(txn.scan(&rows, ..).map(Result::unwrap).map(owned).eq(expected.clone()));
    expected.reverse();
    assert!(txn.scan(&rows, ..).reverse().map(Result::unwrap).map(owned).eq(expected));
}
