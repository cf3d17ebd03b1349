//! Regression tests: one for each bug found here, as the smallest case that failed.

use std::io::ErrorKind;
use std::ops::ControlFlow;

use base::KeyRange;
use bytes::Bytes;
use env::{CrashMode, SeededRandom, SimDisk};
use storage::Compacted;

use super::{begin, key, put, range, shard};
use crate::{Change, Durability, Error, TransactionOptions};

/// Locks are released when a commit is visible. After a failure of the log it never is, and all
/// transactions that waited for its locks slept for ever.
#[test]
fn locks_are_given_up_when_the_log_fails() {
    let disk = SimDisk::new();
    let shard = shard(&disk);
    let mut txn = begin(&shard);
    txn.get_for_update(key("k")).unwrap();
    txn.put(key("k"), Bytes::from_static(b"1")).unwrap();
    disk.fail_from(disk.operations(), ErrorKind::Other);
    let failed = txn.commit(0);
    assert!(matches!(failed, Err(Error::Storage(_))), "{failed:?}");
    assert!(shard.locks().is_empty());
}

/// The same for a commit in the log, when another thread meets the failure.
#[test]
fn locks_of_a_pending_commit_are_given_up_when_the_log_fails() {
    let disk = SimDisk::new();
    let shard = shard(&disk);
    let mut txn = begin(&shard);
    txn.get_for_update(key("k")).unwrap();
    txn.put(key("k"), Bytes::from_static(b"1")).unwrap();
    let pending = txn.commit_pending(0).unwrap();
    disk.fail_from(disk.operations(), ErrorKind::Other);
    assert!(shard.sync().is_err());
    assert!(shard.locks().is_empty());
    assert!(pending.wait().is_err());
}

/// A watch kept its first pin until it had delivered a change, so a watch of a quiet range kept
/// every version of every other key.
#[test]
fn a_watch_of_a_quiet_range_does_not_keep_the_history_of_others() {
    let shard = shard(&SimDisk::new());
    let mut watch = shard.watch(range("quiet", "quiet~"), None).unwrap();
    for n in 0..100 {
        put(&shard, "busy", &n.to_string());
    }
    let collected = shard.collect(shard.visible());
    assert_eq!(collected.versions, 99);
    put(&shard, "quiet1", "x");
    assert_eq!(watch.try_next().unwrap().unwrap().changes[0].key, "quiet1");
}

/// A watch that stayed behind kept every version since it had fallen behind.
#[test]
fn a_watch_that_stays_behind_keeps_only_what_it_has_not_delivered() {
    let shard = shard(&SimDisk::new());
    let begin = shard.visible();
    (0..100).for_each(|n| _ = put(&shard, "busy", &n.to_string()));
    let mut watch = shard.watch_part(KeyRange::all(), None, Some(begin), 1 << 20).unwrap();
    let mut collected = 0;
    for n in 0..100 {
        let set = watch.try_next().unwrap().unwrap();
        assert_eq!(set.changes[0].value.as_deref(), Some(n.to_string().as_bytes()));
        collected += if n == 60 { shard.collect(set.ts).versions } else { 0 };
    }
    assert!((40..=60).contains(&collected), "{collected}");
}

/// Each shard's feed of a watch held as much as a whole watch, so a thousand of them could take
/// gigabytes. One that may hold next to nothing still gets every change in order.
#[test]
fn a_feed_with_a_small_share_of_a_watch_loses_nothing() {
    let shard = shard(&SimDisk::new());
    let begin = shard.visible();
    let put_some = |from: u64| {
        for n in from..from + 50 {
            put(&shard, &format!("k{}", n % 7), &n.to_string());
        }
    };
    put_some(0);
    let mut watch = shard.watch_part(KeyRange::all(), None, Some(begin), 1 << 20).unwrap();
    assert!(watch.held_bytes() <= 2 * 8, "{}", watch.held_bytes());
    put_some(50);
    assert!(watch.held_bytes() <= 3 * 8, "{}", watch.held_bytes());
    for n in 0..100 {
        let change = watch.try_next().unwrap().unwrap().changes.remove(0);
        assert_eq!(change.value.unwrap(), n.to_string());
    }
    assert_eq!(watch.try_next().unwrap(), None);
}

/// A watch walked all tables again for each 16 MiB of values: ten times the backlog took 130 times
/// as long.
#[test]
fn a_watch_that_is_far_behind_leaves_values_in_tables_until_it_returns_them() {
    let shard = shard(&SimDisk::new());
    let (begin, mut random, mut expected) = (shard.visible(), SeededRandom::new(1), Vec::new());
    let mut commit = |expected: &mut Vec<_>| {
        let (name, len) = (format!("k{}", random.below(40)), [0, 8, 900, 40_000]);
        let value = vec![expected.len() as u8; len[random.below(4) as usize]];
        let value = random.chance(900).then(|| Bytes::from(value));
        let mut txn = super::begin(&shard);
        match &value {
            Some(value) => txn.put(key(&name), value.clone()).unwrap(),
            None => txn.delete(key(&name)).unwrap(),
        }
        txn.commit(0).unwrap();
        expected.push(Change { key: name.into(), value });
        if expected.len().is_multiple_of(50) {
            shard.flush().unwrap();
        }
    };
    (0..300).for_each(|_| commit(&mut expected));
    // It has 16 KiB for the history.
    let mut watch = shard.watch_part(KeyRange::all(), None, Some(begin), 1024).unwrap();
    assert!((200..300).contains(&watch.changes_ahead()), "{}", watch.changes_ahead());
    for taken in 0..500 {
        assert_eq!(watch.try_next().unwrap().unwrap().changes, [expected[taken].clone()]);
        if taken < 200 {
            commit(&mut expected);
        }
        if taken % 60 == 0 {
            shard.collect(shard.visible());
            let compact = || shard.engine().compact_next(0, |_| ControlFlow::Continue(()));
            while compact().unwrap() == Compacted::Something {}
        }
    }
    assert_eq!(watch.try_next().unwrap(), None);
}

/// A watch read a bulk load into memory, whatever its size.
#[test]
fn a_watch_refuses_a_commit_that_is_too_large_after_those_before_it() {
    let shard = shard(&SimDisk::new());
    let mut watch = shard.watch(KeyRange::all(), None).unwrap();
    put(&shard, "before", "1");
    let mut load = shard.engine().bulk_write();
    (0..21).for_each(|n| load.add(&key(&format!("k{n:02}")), &vec![0; 1 << 20]).unwrap());
    shard.load(load.finish().unwrap(), 0).unwrap();
    put(&shard, "later", "1");
    assert_eq!(watch.try_next().unwrap().unwrap().changes[0].key, "before");
    for _ in 0..2 {
        assert!(matches!(watch.try_next(), Err(Error::TooLarge { .. })));
    }
}

/// A watch that began after the log had failed missed the failure, and waited for ever.
#[test]
fn a_watch_that_begins_after_the_log_failed_says_so() {
    let disk = SimDisk::new();
    let shard = shard(&disk);
    disk.fail_from(disk.operations(), ErrorKind::Other);
    let mut txn = begin(&shard);
    txn.put(key("k"), Bytes::new()).unwrap();
    assert!(txn.commit(0).is_err());
    let mut watch = shard.watch(KeyRange::all(), None).unwrap();
    assert!(watch.try_next().is_err());
}

/// If a checkpoint was the first to meet a failure, the log ended, but no watch was woken.
#[test]
fn a_watch_learns_of_a_failure_that_a_checkpoint_met() {
    let disk = SimDisk::new();
    let shard = shard(&disk);
    let mut watch = shard.watch(KeyRange::all(), None).unwrap();
    let options = TransactionOptions { durability: Durability::None, ..Default::default() };
    let mut txn = shard.begin(options);
    txn.put(key("k"), Bytes::new()).unwrap();
    txn.commit(0).unwrap();
    assert_eq!(watch.try_next().unwrap().unwrap().changes.len(), 1);
    disk.fail_from(disk.operations(), ErrorKind::Other);
    assert!(shard.flush().is_err());
    assert!(watch.try_next().is_err());
}

/// Savepoints were numbered within their transaction, so a savepoint of another one was accepted.
#[test]
fn a_savepoint_of_another_transaction_is_refused() {
    let shard = shard(&SimDisk::new());
    let (mut one, mut other) = (begin(&shard), begin(&shard));
    let mark = one.savepoint();
    other.savepoint();
    other.put(key("k"), Bytes::new()).unwrap();
    assert!(matches!(other.rollback_to(mark), Err(Error::NoSuchSavepoint)));
    assert_eq!(other.writes_len(), 1);
}

/// If a newer version of the key was still in flight, `get_for_update` moved the snapshot to before
/// it and read the old value, and the commit conflicted in spite of the lock.
#[test]
fn get_for_update_sees_a_commit_that_was_in_flight() {
    let shard = shard(&SimDisk::new());
    put(&shard, "k", "1");
    let mut locker = begin(&shard);
    let mut blind = begin(&shard);
    blind.put(key("k"), Bytes::from_static(b"2")).unwrap();
    let in_flight = blind.commit_pending(0).unwrap();
    assert!(!in_flight.is_done());
    assert_eq!(locker.get_for_update(key("k")).unwrap().unwrap(), "2");
    locker.put(key("k"), Bytes::from_static(b"3")).unwrap();
    locker.commit(0).unwrap();
}

/// `delete_range` left its own savepoint behind, and every later write was kept twice.
#[test]
fn delete_range_leaves_no_savepoint() {
    let shard = shard(&SimDisk::new());
    put(&shard, "a", "1");
    let mut txn = begin(&shard);
    assert_eq!(txn.delete_range(range("a", "z")).unwrap(), 1);
    assert!(!txn.writes.keeps_undo());
    let mark = txn.savepoint();
    txn.put(key("b"), Bytes::new()).unwrap();
    assert_eq!(txn.delete_range(range("a", "z")).unwrap(), 1);
    txn.rollback_to(mark).unwrap();
    assert_eq!(txn.writes_len(), 1);
}

/// Waiting for a timestamp that was never issued looped for ever.
#[test]
fn waiting_for_what_nobody_committed_ends() {
    let shard = shard(&SimDisk::new());
    let ts = put(&shard, "k", "1");
    shard.wait_visible(ts.next()).unwrap();
}

/// A flush first makes commits in flight durable, and frees no log before its data is in tables.
/// Found by breaking a checkpoint on purpose: no other test failed.
#[test]
fn a_flush_keeps_the_log_of_commits_in_flight() {
    let disk = SimDisk::new();
    let shard = shard(&disk);
    put(&shard, "a", "1");
    let mut txn = begin(&shard);
    txn.put(key("b"), Bytes::from_static(b"2")).unwrap();
    let in_flight = txn.commit_pending(0).unwrap();
    shard.flush().unwrap();
    in_flight.wait().unwrap();
    let found = super::shard(&disk.crash(CrashMode::LoseUnsynced)).snapshot();
    assert_eq!(found.get(&key("a")).unwrap().unwrap(), "1");
    assert_eq!(found.get(&key("b")).unwrap().unwrap(), "2");
}
