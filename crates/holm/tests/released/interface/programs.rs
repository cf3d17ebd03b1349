//! Arguments in the forms that programs give them in, and errors as they are handled.

use std::collections::HashMap;
use std::error::Error as StdError;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use holm::{Db, Error, KeyRange, KeyspaceOptions, Options, StorageError, WatchFrom};

use crate::folder::Unpacked;

#[test]
fn keys_and_values_are_given_as_they_come() -> Result<(), Box<dyn StdError>> {
    let folder = Unpacked::empty("forms");
    let options = Options::new().memory(16 << 20).retention(Duration::from_secs(60));
    let db = options.open(&folder.path)?;
    let ks = db.keyspace("forms")?;
    let (text, bytes) = (String::from("b"), vec![b'b', 1]);
    db.put(&ks, "a", "text")?;
    db.put(&ks, b"a1", [1, 2, 3])?;
    db.put(&ks, &text, &bytes)?;
    db.put(&ks, bytes.clone(), text.clone())?;
    db.put(&ks, 7_u64.to_be_bytes(), &b"slice"[..])?;
    db.put(&ks, holm::Bytes::from_static(b"c"), holm::Bytes::from("shared"))?;

    let snapshot = db.snapshot();
    let count = |range: KeyRange| snapshot.scan(&ks, range).count();
    assert_eq!(count((..).into()), 6);
    assert_eq!(count(("a".."b").into()), 2);
    assert_eq!(count(KeyRange::prefix("a".as_ref())), 2);
    assert_eq!(count(KeyRange::prefix(&Arc::new(vec![b'a']))), 2);
    assert_eq!(count((b"a1"..=b"b\x01").into()), 3);
    assert_eq!(count(KeyRange::prefix(b"a")), 2);
    assert_eq!(snapshot.scan(&ks, text..).count(), 3);
    assert_eq!(snapshot.scan(&ks, ..vec![b'a']).count(), 1);
    let mut found = HashMap::new();
    for row in snapshot.scan(&ks, "a".."b").reverse().limit(10) {
        let (key, value) = row?.into_parts();
        found.insert(String::from_utf8(key.to_vec())?, value);
    }
    assert_eq!(found["a"], "text");
    let mut bytes = 0;
    snapshot.scan(&ks, ..).visit(|key, value| {
        bytes += key.len() + value.len();
        if bytes > 20 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    assert!(bytes > 20);
    Ok(())
}

#[test]
fn errors_are_told_apart() {
    let folder = Unpacked::empty("errors");
    let db = Db::open(&folder.path).unwrap();
    let ks = db.keyspace_with("errors", KeyspaceOptions::new().tiered()).unwrap();
    db.put(&ks, "a", "1").unwrap();
    let (mut first, mut second) = (db.begin(), db.transaction().label("second").begin());
    for txn in [&mut first, &mut second] {
        let value = txn.get(&ks, "a").unwrap();
        txn.put(&ks, "a", [&value.unwrap()[..], b"+"].concat()).unwrap();
    }
    second.commit().unwrap();
    match first.commit() {
        Err(error @ Error::Conflict(_)) if error.is_retryable() => {
            let conflict = error.as_conflict().unwrap();
            assert_eq!(
                (&conflict.key[..], conflict.winner.as_deref()),
                (&b"a"[..], Some("second"))
            );
        }
        other => panic!("{other:?}"),
    }
    let locked = Db::open(&folder.path).err().unwrap();
    assert!(matches!(locked.as_storage(), Some(StorageError::Locked { .. })), "{locked}");

    let refused: holm::Result<()> = db.transact(|txn| {
        txn.add(&ks, "sum", 5)?;
        Err(Error::abort("no"))
    });
    assert!(matches!(refused, Err(Error::Aborted(_))));
    assert_eq!(db.get(&ks, "sum").unwrap(), None);
}

#[test]
fn handles_are_shared_between_threads() {
    let folder = Unpacked::empty("threads");
    let db = Arc::new(Db::open(&folder.path).unwrap());
    let ks = db.keyspace("threads").unwrap();
    let mut watch = db.watch(&ks, .., WatchFrom::Now).unwrap();
    let threads = [1, 2].map(|delta| {
        let (db, ks) = (db.clone(), ks.clone());
        std::thread::spawn(move || db.transact(|txn| txn.add(&ks, "sum", delta)))
    });
    let sums = threads.map(|thread| thread.join().unwrap().unwrap());
    assert_eq!(sums.iter().max(), Some(&3));
    let changes = [watch.next_change().unwrap(), watch.next_change().unwrap()];
    assert_eq!(changes[1].changes[0].value.as_deref(), Some(&b"3"[..]));
}
