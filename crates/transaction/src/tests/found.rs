//! Regression tests: one for each bug found here, as the smallest case that failed.

use std::assert_matches;
use std::cell::Cell;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Waker};

use base::KeyRange;
use bytes::Bytes;
use env::{CrashMode, SeededRandom, SimDisk};
use storage::Compacted;

use super::{SPACE, begin, key, put, range, shard};
use crate::eval::Footprint;
use crate::sequencer::Request;
use crate::{Change, Durability, Error, Ordered, ReadSet, Room, TransactionOptions, WriteSet};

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
    assert_matches!(failed, Err(Error::Storage(_)));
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

/// Its check began again for as long as others committed much during each one.
#[test]
fn a_transaction_whose_check_takes_long_commits_beside_steady_writers() {
    let shard = shard(&SimDisk::new());
    let (read_ts, looks) = (shard.visible(), Cell::new(0));
    let others = || (0..5000).for_each(|_| _ = put(&shard, "other", "1"));
    others();
    let (mut reads, writes) = (ReadSet::default(), Arc::<WriteSet>::default());
    reads.add_point(key("mine"));
    let request = Request {
        read_ts,
        after: read_ts,
        footprint: Footprint { reads: &reads, writes: &writes, blind: false, record: None },
        writes: writes.clone(),
        label: None,
        needs_sync: false,
        owner: None,
        promise: None,
    };
    let look = || {
        assert!(looks.replace(looks.get() + 1) < 3, "it never ends");
        if !shard.sequencer().is_paused() {
            others();
        }
        Ok(None)
    };
    let no_log = |_, _| Err(storage::Error::LogFailed { cause: "it has its place".into() });
    let ended = shard.sequencer().commit(request, 0, look, no_log).err().unwrap();
    assert!(ended.to_string().contains("it has its place"), "{ended}");
    assert!(looks.get() == 3 && !shard.sequencer().is_paused());
}

/// A watch that stayed behind kept every version since it had fallen behind.
#[test]
fn a_watch_that_stays_behind_keeps_only_what_it_has_not_delivered() {
    let shard = shard(&SimDisk::new());
    let begin = shard.visible();
    (0..100).for_each(|n| _ = put(&shard, "busy", &n.to_string()));
    let mut watch =
        shard.watch_part(KeyRange::all(), None, Some(begin), Room::share(1 << 20, None)).unwrap();
    let mut collected = 0;
    for n in 0..100 {
        let set = watch.try_next().unwrap().unwrap();
        assert_eq!(set.changes[0].value.as_deref(), Some(n.to_string().as_bytes()));
        collected += if n == 60 { shard.collect(set.ts).versions } else { 0 };
    }
    assert!((40..=60).contains(&collected), "{collected}");
}

/// A watch that was behind by more than the retention kept every version from then on.
#[test]
fn a_watch_that_is_behind_the_retention_releases_what_it_has_delivered() {
    let shard = shard(&SimDisk::new());
    let mut watch = shard.watch(KeyRange::all(), None).unwrap();
    (0..100).for_each(|n| _ = put(&shard, "busy", &n.to_string()));
    assert_eq!(shard.collect(shard.visible()).versions, 0);
    (0..60).for_each(|_| _ = watch.try_next().unwrap().unwrap());
    assert_eq!(shard.collect(shard.visible()).versions, 59);
    // So many commits are not queued: the rest is read from the versions that were kept.
    (100..4200).for_each(|n| _ = put(&shard, "busy", &n.to_string()));
    shard.collect(shard.visible());
    for n in 60..4200 {
        assert_eq!(
            watch.try_next().unwrap().unwrap().changes.remove(0).value.unwrap(),
            n.to_string()
        );
    }
}

/// The feed of the one busy shard among a thousand walked the history for every 200 changes.
#[test]
fn a_feed_that_falls_behind_borrows_room_until_it_has_caught_up() {
    let shard = shard(&SimDisk::new());
    let begin = shard.visible();
    (0..4000).for_each(|n| _ = put(&shard, &format!("k{n}"), "1"));
    let walks = |spare| {
        let room = Room::share(8192, spare);
        let mut watch = shard.watch_part(KeyRange::all(), None, Some(begin), room).unwrap();
        watch.read_history().unwrap();
        let mut walks = 0;
        for n in 0..4000 {
            walks += usize::from(watch.changes_ahead() == 0);
            assert_eq!(watch.try_next().unwrap().unwrap().changes[0].key, format!("k{n}"));
        }
        (0..20).for_each(|_| _ = watch.skip_quiet());
        (walks, watch)
    };
    assert!(walks(None).0 > 100);
    let (walks, watch) = walks(Some(Arc::default()));
    assert!(walks < 10, "{walks}");
    put(&shard, "large", &"1".repeat(2000));
    assert_eq!(watch.held_bytes(), 0, "it has only its own kilobyte again");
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
    let mut watch =
        shard.watch_part(KeyRange::all(), None, Some(begin), Room::share(1 << 20, None)).unwrap();
    watch.read_history().unwrap();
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
    let mut watch =
        shard.watch_part(KeyRange::all(), None, Some(begin), Room::share(1024, None)).unwrap();
    watch.read_history().unwrap();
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
        assert_matches!(watch.try_next(), Err(Error::TooLarge { .. }));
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
    assert_matches!(other.rollback_to(mark), Err(Error::NoSuchSavepoint));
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

/// The key of its first row was given the prefix of the range's start. So too much counted as
/// emptied, and the next scan skipped the row.
#[test]
fn a_scan_that_hides_different_prefixes_empties_no_row() {
    let mut txn = begin(&shard(&SimDisk::new()));
    let other = base::KeyspaceId(2);
    txn.put(other.encode(b"b").into(), Bytes::new()).unwrap();
    txn.delete(other.encode(b"c").into()).unwrap();
    for _ in 0..2 {
        let both = KeyRange::new(key("a"), other.encode(b"z"));
        let rows = txn.scan(both, crate::Direction::Reverse).unwrap();
        assert_eq!(rows.hiding_prefix(other.prefix().len()).count(), 1);
    }
}

/// Each lock of a range took a write of the log, if any commit was under way.
#[test]
fn a_lock_of_a_range_waits_only_for_commits_in_it() {
    let shard = shard(&SimDisk::new());
    let (mut writer, mut txn, before) = (begin(&shard), begin(&shard), shard.visible());
    writer.put(key("k"), Bytes::from_static(b"1")).unwrap();
    let _pending = writer.commit_pending(0).unwrap();
    txn.lock_range(SPACE, &("a".."c").into()).unwrap();
    assert_eq!(shard.visible(), before);
    txn.lock_range(SPACE, &("j".."l").into()).unwrap();
    assert_eq!(txn.get(key("k")).unwrap().unwrap(), "1");
}

/// It looked at all its keys again after each lock that it got, so a commit of 400,000 keys beside
/// 16 steady lockers did not end.
#[test]
fn a_commit_waits_only_a_few_times_for_locks_that_are_taken_behind_it() {
    let (shard, cx) = (shard(&SimDisk::new()), &mut Context::from_waker(Waker::noop()));
    let (mut txn, mut keys) =
        (begin(&shard), Vec::from_iter((10..30).map(|n| key(&n.to_string()))));
    keys.iter().for_each(|key| txn.put(key.clone(), Bytes::new()).unwrap());
    let mut lock_the_last = || {
        let mut txn = begin(&shard);
        txn.get_for_update(keys.pop().unwrap()).unwrap();
        txn
    };
    let (mut locker, mut waits) = (lock_the_last(), 0);
    while txn.poll_written_locks(cx).is_pending() {
        drop(std::mem::replace(&mut locker, lock_the_last()));
        waits += 1;
    }
    assert_eq!(waits, 8);
    assert!(matches!(txn.try_commit_pending(0), Ok(Ordered::Pending(_))));
}
