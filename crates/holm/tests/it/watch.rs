//! Watches deliver exactly what was committed, in order, to readers of every speed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use env::SeededRandom;
use holm::{Bytes, Change, ChangeSet, Durability, KeyRange, Watch, WatchFrom};

use super::world::{Place, options, run_clients};

/// More than a watch queues, so that a late reader has to read the stored versions.
const COMMITS_EACH: u64 = 1000;
const CLIENTS: u64 = 6;

/// The last key of each prefix, which marks the end of the changes.
const LAST: &str = "~";

#[test]
fn readers_of_every_speed_see_the_committed_history() {
    let db = Place::simulated().open(options());
    let space = db.keyspace("things").unwrap();
    let beginning = db.put(&space, "b0", "before").unwrap();
    let from_the_past = db.watch(&space, .., WatchFrom::After(beginning)).unwrap();
    let [fast, slow, late] =
        [(); 3].map(|()| db.watch(&space, KeyRange::prefix(b"a"), WatchFrom::Now).unwrap());
    let committed: Mutex<BTreeMap<u64, Vec<Change>>> = Mutex::default();

    let all = std::thread::scope(|scope| {
        let all = scope.spawn(|| read_to_the_end(from_the_past, |_| ()));
        let fast = scope.spawn(|| read_to_the_end(fast, |_| ()));
        let slow = scope.spawn(|| {
            // As slow as the concurrent work: it scans the whole keyspace each time.
            read_to_the_end(slow, |n| {
                if n % 16 == 0 {
                    assert!(db.snapshot().scan(&space, ..).count() > 0);
                }
            })
        });
        run_clients(&db, CLIENTS, |client| {
            let mut random = SeededRandom::new(client + 1);
            for n in 0..COMMITS_EACH {
                let mut txn = db
                    .transaction()
                    .durability(if n % 64 == 0 { Durability::Sync } else { Durability::None })
                    .begin();
                let mut changes: BTreeMap<String, Option<Bytes>> = BTreeMap::new();
                for _ in 0..1 + random.below(3) {
                    let prefix = if random.chance(900) { "a" } else { "b" };
                    let key = format!("{prefix}{}", random.below(10));
                    if random.chance(200) {
                        txn.delete(&space, &key).unwrap();
                        changes.insert(key, None);
                    } else {
                        let value = format!("{client} {n}");
                        txn.put(&space, &key, &value).unwrap();
                        changes.insert(key, Some(value.into()));
                    }
                }
                let ts = txn.commit().unwrap();
                let changes = changes.into_iter();
                let changes = changes.map(|(key, value)| Change { key: key.into(), value });
                committed.lock().unwrap().insert(ts.raw(), changes.collect());
            }
        });
        let mut last = db.begin();
        last.put(&space, format!("a{LAST}"), "").unwrap();
        last.commit().unwrap();
        let [fast, slow, all] = [fast, slow, all].map(|thread| thread.join().unwrap());
        assert_same(&fast, &slow);
        assert_same(&fast, &read_to_the_end(late, |_| ()));
        assert_same(&fast, &only(&all, b"a"));
        all
    });
    let committed = committed.into_inner().unwrap();
    assert_eq!(committed.len() as u64, CLIENTS * COMMITS_EACH);
    let expected: Vec<ChangeSet> = committed
        .into_iter()
        .map(|(ts, changes)| ChangeSet { ts: holm::Timestamp::from_raw(ts), changes })
        .collect();
    assert_same(&all, &expected);
}

/// Reads until the last key is written; returns the changes before it.
fn read_to_the_end(mut watch: Watch, mut each: impl FnMut(usize)) -> Vec<ChangeSet> {
    let mut sets = Vec::new();
    loop {
        let set = watch.next_change().unwrap();
        if set.changes.iter().any(|change| change.key.ends_with(LAST.as_bytes())) {
            return sets;
        }
        sets.push(set);
        each(sets.len());
    }
}

fn only(sets: &[ChangeSet], prefix: &[u8]) -> Vec<ChangeSet> {
    let part = |set: &ChangeSet| {
        let changes = set.changes.iter().filter(|change| change.key.starts_with(prefix));
        let changes: Vec<Change> = changes.cloned().collect();
        (!changes.is_empty()).then_some(ChangeSet { ts: set.ts, changes })
    };
    sets.iter().filter_map(part).collect()
}

/// Reports the first difference, instead of printing thousands of changes.
fn assert_same(left: &[ChangeSet], right: &[ChangeSet]) {
    let differs = left.iter().zip(right).position(|(left, right)| left != right);
    if let Some(at) = differs {
        panic!("set {at} of {}: {:?} and {:?}", left.len(), left[at], right[at]);
    }
    assert_eq!(left.len(), right.len());
}

#[derive(Default)]
struct Bell(AtomicBool);

impl Wake for Bell {
    fn wake(self: Arc<Bell>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn who_polls_is_woken_by_a_change_to_the_range_and_by_no_other() {
    let db = Place::simulated().open(options());
    let space = db.keyspace("things").unwrap();
    let mut watch = db.watch(&space, KeyRange::prefix(b"a"), WatchFrom::Now).unwrap();
    let bell = Arc::new(Bell::default());
    let waker = Waker::from(bell.clone());
    let mut cx = Context::from_waker(&waker);
    assert!(watch.poll_change(&mut cx).is_pending());
    db.put(&space, "b", "1").unwrap();
    assert!(!bell.0.load(Ordering::SeqCst));
    let ts = db.put(&space, "a", "1").unwrap();
    assert!(bell.0.load(Ordering::SeqCst));
    let Poll::Ready(Ok(set)) = watch.poll_change(&mut cx) else { panic!("there is a change") };
    assert_eq!((set.ts, set.changes.len()), (ts, 1));
    assert!(watch.poll_change(&mut cx).is_pending());
}

/// A server read 2 GiB of it for each watch, and refused it then.
#[test]
fn a_load_above_the_limit_of_a_watch_is_not_read_to_its_end() {
    let db = Place::simulated().open(options());
    let space = db.keyspace("things").unwrap();
    let mut watch = db.watch(&space, .., WatchFrom::Now).unwrap();
    let mut load = db.bulk_load(&space);
    (0..100u8).for_each(|key| load.add([key], [7; 999]).unwrap());
    load.finish().unwrap();
    watch.limit_loads(5500);
    let refused = watch.try_next().unwrap_err();
    assert!(matches!(refused, holm::Error::TooLarge { bytes: 6000, .. }), "{refused}");
    watch.limit_loads(100_000);
    assert_eq!(watch.try_next().unwrap().unwrap().changes.len(), 100);
}

/// It was called under the lock of all commits.
#[test]
fn a_waker_may_use_the_database() {
    struct Writes(holm::Db);

    impl Wake for Writes {
        fn wake(self: Arc<Writes>) {
            self.0.put(&self.0.keyspace("things").unwrap(), "woken", "1").unwrap();
        }
    }

    let db = Place::simulated().open(options().durability(holm::Durability::None));
    let space = db.keyspace("things").unwrap();
    let mut watch = db.watch(&space, KeyRange::prefix(b"a"), WatchFrom::Now).unwrap();
    let waker = Waker::from(Arc::new(Writes(db.clone())));
    assert!(watch.poll_change(&mut Context::from_waker(&waker)).is_pending());
    db.put(&space, "a", "1").unwrap();
    assert!(db.get(&space, "woken").unwrap().is_some());
}

#[test]
fn a_quiet_watch_moves_on_and_skips_nothing() {
    let db = Place::simulated().open(options());
    let space = db.keyspace("things").unwrap();
    let mut watch = db.watch(&space, KeyRange::prefix(b"a"), WatchFrom::Now).unwrap();
    let quiet = db.put(&space, "b", "1").unwrap();
    assert!(watch.position() < quiet);
    assert_eq!(watch.skip_quiet(), quiet);
    let ts = db.put(&space, "a", "1").unwrap();
    db.put(&space, "b", "2").unwrap();
    assert_eq!(watch.skip_quiet(), quiet, "there is a change that nobody has taken");
    assert_eq!(watch.try_next().unwrap().unwrap().ts, ts);
    assert_eq!(watch.skip_quiet(), db.now());
}

/// It stayed at the last change, and a watch from there was too old.
#[test]
fn a_wait_that_finds_nothing_moves_the_position() {
    let db = Place::simulated().open(options());
    let space = db.keyspace("things").unwrap();
    let mut watch = db.watch(&space, KeyRange::prefix(b"a"), WatchFrom::Now).unwrap();
    let quiet = db.put(&space, "b", "1").unwrap();
    assert_eq!(watch.next_change_within(Duration::ZERO).unwrap(), None);
    assert_eq!(watch.position(), quiet);
    // A position that a crash takes back would be refused afterwards.
    let unsynced = || {
        let mut txn = db.transaction().durability(Durability::None).begin();
        txn.put(&space, "b", "2").unwrap();
        txn.commit().unwrap()
    };
    unsynced();
    assert_eq!(watch.next_change_within(Duration::ZERO).unwrap(), None);
    assert_eq!(watch.position(), quiet);
    let first = unsynced();
    db.sync().unwrap();
    unsynced();
    assert_eq!(watch.next_change_within(Duration::ZERO).unwrap(), None);
    assert_eq!(watch.position(), first);
    // More commits than the database remembers follow the last one on the disk.
    let waited = db.now();
    db.sync().unwrap();
    (0..4200).for_each(|_| _ = unsynced());
    assert_eq!(watch.next_change_within(Duration::ZERO).unwrap(), None);
    assert!(watch.position() >= waited);
    let quiet = db.put(&space, "b", "3").unwrap();
    watch.stopper().stop();
    assert_eq!(watch.changes().count(), 0);
    assert_eq!(watch.position(), quiet);
    // What it has not returned is left to the next watch.
    let missed = db.put(&space, "a", "1").unwrap();
    assert!(watch.next_change().is_err() && watch.position() < missed);
}

/// More than a watch reads from the history at once, in bytes.
const LONG_HISTORY_BYTES: usize = 40 << 20;

#[test]
fn a_long_history_is_told_in_parts_without_a_gap() {
    let db = Place::simulated().open(options().retention(Duration::from_secs(3600)));
    let space = db.keyspace("things").unwrap();
    let beginning = db.now();
    let value = vec![7; 1 << 20];
    let put = |n: usize| {
        let mut txn = db.transaction().durability(Durability::None).begin();
        txn.put(&space, format!("{:02}", n * 7 % 40), &value).unwrap();
        txn.commit().unwrap()
    };
    let mut expected: Vec<_> = (0..LONG_HISTORY_BYTES / value.len()).map(put).collect();
    let mut watch = db.watch(&space, .., WatchFrom::After(beginning)).unwrap();
    let mut told = Vec::new();
    for _ in 0..20 {
        told.push(watch.next_change().unwrap().ts);
    }
    // There is another commit meanwhile.
    expected.push(put(3));
    while told.len() < expected.len() {
        told.push(watch.next_change().unwrap().ts);
    }
    assert_eq!(told, expected);
    assert!(watch.try_next().unwrap().is_none());
}
