//! A leader that cannot tell whether another one has been elected.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use holm_client::{Admin, Batch, Options, TxnId, WatchFrom};

use crate::world::{Target, World};

/// The other leader may have acknowledged writes, which these calls would miss.
#[tokio::test(flavor = "multi_thread")]
async fn no_call_for_the_newest_state_is_answered_by_a_leader_that_is_not_confirmed() {
    let world = World::new(Target::Group).await;
    let (db, group) = (&world.client, world.group.as_ref().unwrap());
    let rows = db.keyspace("rows").await.unwrap();
    let id = TxnId { start: db.put(&rows, "a", "1").await.unwrap(), home: 7, nonce: 1 };
    let url = format!("holm://{}", world.server().unwrap().address());
    let admin = Admin::with(&url, &Options::new()).unwrap();
    let batch = async |batch| db.execute(batch).await.is_ok();
    let calls = [
        ("get", async { db.get(&rows, "a").await.is_ok() }.boxed()),
        ("snapshot", async { db.snapshot().await.is_ok() }.boxed()),
        ("keyspaces", async { db.keyspaces().await.is_ok() }.boxed()),
        ("holds", async { db.holds().await.is_ok() }.boxed()),
        ("outcome", async { db.outcome(id).await.is_ok() }.boxed()),
        ("a watch from now", async { db.watch(&rows, .., WatchFrom::Now).await.is_ok() }.boxed()),
        ("users", async { admin.users().await.is_ok() }.boxed()),
        ("a checkpoint", async { admin.checkpoint("/copy").await.is_ok() }.boxed()),
        ("a batch of gets", batch(Batch::new().get(&rows, "a")).boxed()),
        ("a check that passes", batch(Batch::new().check(&rows, "a", Some(b"1"))).boxed()),
        ("a check that fails", batch(Batch::new().check(&rows, "a", None)).boxed()),
        ("an empty deletion", batch(Batch::new().delete_range(&rows, "b".."c")).boxed()),
    ];
    let (names, calls): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
    let calls: Vec<_> = calls.into_iter().map(FutureExt::shared).collect();
    group.pause(true);
    // However long this takes, there is no answer.
    let _ = tokio::time::timeout(Duration::from_millis(300), join_all(calls.clone())).await;
    let answered = names.iter().zip(&calls).filter(|(_, call)| call.peek().is_some());
    let answered: Vec<_> = answered.map(|(name, _)| name).collect();
    group.pause(false);
    assert!(answered.is_empty(), "{answered:?}");
    assert!(join_all(calls).await.into_iter().all(|is_ok| is_ok));
    drop(admin);
    world.end().await;
}
