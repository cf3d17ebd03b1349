//! A transaction goes on after one of its calls was given up, or has failed.

use std::time::Duration;

use holm_client::Database;

use crate::world::{Target, World, everywhere};

/// Polls a future once, and drops it.
pub(crate) async fn at_once<T>(call: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        answer = call => Some(answer),
        () = async {} => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_that_is_not_waited_for_keeps_no_read_waiting() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        db.put(&rows, "a", "1").await.unwrap();
        let txn = db.begin();
        let mut scan = txn.scan(&rows, ..);
        let early = at_once(scan.try_next()).await;
        db.put(&rows, "a", "2").await.unwrap();
        let value = txn.get(&rows, "a").await.unwrap().unwrap();
        db.put(&rows, "a", "3").await.unwrap();
        let row = match early {
            Some(row) => row,
            None => scan.try_next().await,
        };
        assert_eq!(row.unwrap().unwrap().value(), value);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_is_not_waited_for_is_as_if_never_asked_for() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        for locks_again in [false, true] {
            let (mut holder, mut txn) = (db.begin(), db.begin());
            holder.get_for_update(&rows, "held").await.unwrap();
            let calls = async {
                for _ in 0..20 {
                    db.get(&rows, "other").await.unwrap();
                }
            };
            tokio::select! {
                biased;
                got = txn.get_for_update(&rows, "held") => panic!("{got:?}"),
                () = calls => {}
            }
            if locks_again {
                txn.get_for_update(&rows, "other").await.unwrap();
            }
            holder.put(&rows, "held", "1").unwrap();
            holder.commit().await.unwrap();
            txn.put(&rows, "other", "1").unwrap();
            txn.commit().await.unwrap();
        }
    })
    .await;
}

/// On a directory the next call got `Finished`, so `transact` did not run it again.
#[tokio::test(flavor = "multi_thread")]
async fn the_conflict_of_a_lock_that_is_not_waited_for_is_not_lost() {
    everywhere(|db: Database| async move {
        let (rows, mut txn) = (db.keyspace("rows").await.unwrap(), db.begin());
        txn.get(&rows, "read").await.unwrap();
        for key in ["read", "locked"] {
            db.put(&rows, key, "1").await.unwrap();
        }
        let mut call = Box::pin(txn.get_for_update(&rows, "locked"));
        let answer = at_once(&mut call).await;
        // Time for the call to meet the conflict. If it has not, the commit does.
        for _ in 0..20 {
            db.put(&rows, "other", "1").await.unwrap();
        }
        drop(call);
        let ended = match answer.unwrap_or(Ok(None)).and_then(|_| txn.put(&rows, "a", "1")) {
            Ok(()) => txn.commit().await.unwrap_err(),
            Err(error) => error,
        };
        assert!(ended.is_retryable(), "{ended}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_is_refused_leaves_the_lifetime() {
    everywhere(|db: Database| async move {
        let (rows, mut txn) = (db.keyspace("rows").await.unwrap(), db.begin());
        txn.put(&rows, "a", "1").unwrap();
        txn.set_lifetime(&rows, "a", Duration::from_secs(3600)).await.unwrap();
        txn.put(&rows, "a", vec![0; base::limits::VALUE_BYTES_MAX + 1]).unwrap_err();
        txn.commit().await.unwrap();
        assert!(db.lifetime(&rows, "a").await.unwrap().is_some());
    })
    .await;
}

/// Each took a thread, and none was left for the next call of the holder.
#[test]
fn more_tasks_than_threads_can_wait_for_a_lock() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.max_blocking_threads(2).enable_all().build().unwrap().block_on(async {
        let world = World::new(Target::Embedded).await;
        let db = &world.client;
        let rows = db.keyspace("rows").await.unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..20 {
            let (mut txn, rows) = (db.begin(), rows.clone());
            tasks.spawn(async move {
                txn.get_for_update(&rows, "a").await?;
                txn.get_for_update(&rows, "b").await?;
                txn.put(&rows, "a", "1")?;
                txn.commit().await
            });
        }
        assert!(tasks.join_all().await.iter().all(Result::is_ok));
    });
}

/// The transaction was lost with the call, and all later ones ended with `Finished`.
#[test]
fn a_call_that_is_given_up_before_it_has_a_thread_leaves_its_transaction() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.max_blocking_threads(1).enable_all().build().unwrap().block_on(async {
        let world = World::new(Target::Embedded).await;
        let db = &world.client;
        let (rows, mut txn) = (db.keyspace("rows").await.unwrap(), db.begin());
        let (release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        txn.put(&rows, "a", "1").unwrap();
        assert!(at_once(txn.get_for_update(&rows, "free")).await.is_none());
        assert!(at_once(txn.set_lifetime(&rows, "a", Duration::from_secs(1))).await.is_none());
        txn.put(&rows, "a", "2").unwrap();
        drop(release);
        txn.get_for_update(&rows, "other").await.unwrap();
        txn.commit().await.unwrap();
        assert_eq!(db.get(&rows, "a").await.unwrap().unwrap(), "2");
        assert_eq!(db.lifetime(&rows, "a").await.unwrap(), None);
    });
}
