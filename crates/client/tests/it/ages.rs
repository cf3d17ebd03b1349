//! Reads at an age, and the creation time of keyspaces, on all kinds of databases.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use env::{ManualClock, SimDisk};
use holm::{Db, Environment, Error, Options};
use holm_client::Database;

use crate::group::Group;
use crate::world::everywhere;

#[tokio::test(flavor = "multi_thread")]
async fn what_was_there_before_a_keyspace_is_nothing() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        let written = db.put(&rows, "a", "1").await.unwrap();
        let before = db.ago(Duration::from_secs(300)).await.unwrap();
        assert_eq!(before.get(&rows, "a").await.unwrap(), None);
        let created = db.created(&rows).await.unwrap().unwrap();
        // The clock stands still, so the first commit has the lowest possible timestamp.
        assert!(before.timestamp() <= created && created < written);
        // Nothing has changed since the last commit.
        let now = db.ago(Duration::ZERO).await.unwrap().timestamp();
        assert_eq!(now, written);
    })
    .await;
}

/// Its timestamp is 0, which servers take for the newest. So each read found later commits.
#[tokio::test(flavor = "multi_thread")]
async fn a_moment_of_a_database_without_commits_stays_empty() {
    everywhere(|db: Database| async move {
        let now = db.snapshot().await.unwrap();
        let again = db.at(now.timestamp()).await.unwrap();
        let snapshots = [now, again, db.recent(Duration::ZERO).await.unwrap()];
        let (mut txn, mut locking) = (db.begin(), db.begin());
        let began = txn.read_timestamp().await.unwrap();
        locking.read_timestamp().await.unwrap();
        let rows = db.keyspace("rows").await.unwrap();
        db.put(&rows, "a", "1").await.unwrap();
        for snapshot in &snapshots {
            assert_eq!(snapshot.timestamp(), began);
            assert_eq!(snapshot.get(&rows, "a").await.unwrap(), None);
            assert!(snapshot.scan(&rows, ..).collect().await.unwrap().is_empty());
            assert!(snapshot.changes(&rows, .., None).try_next().await.unwrap().is_none());
        }
        assert_eq!(txn.get(&rows, "a").await.unwrap(), None);
        assert_eq!(txn.read_timestamp().await.unwrap(), began);
        txn.put(&rows, "a", "2").unwrap();
        assert_matches!(txn.commit().await, Err(Error::Conflict(_)));
        assert!(locking.scan(&rows, ..).collect().await.unwrap().is_empty());
        assert_matches!(locking.get_for_update(&rows, "a").await, Err(Error::Conflict(_)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_may_be_old_is_not_older_than_that() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        db.put(&rows, "a", "1").await.unwrap();
        let any = db.recent(Duration::MAX).await.unwrap();
        assert_eq!(any.get(&rows, "a").await.unwrap().unwrap(), "1");
        let recent = db.recent(Duration::ZERO).await.unwrap();
        assert_eq!(recent.get(&rows, "a").await.unwrap().unwrap(), "1");
        db.put(&rows, "a", "2").await.unwrap();
        assert_eq!(recent.get(&rows, "a").await.unwrap().unwrap(), "1");
        assert_eq!(recent.scan(&rows, ..).collect().await.unwrap().len(), 1);
    })
    .await;
}

/// KeepAlive pinned versions that no read could reach. And a hold was acknowledged although the
/// watermark that would pass it was on its way.
#[test]
fn a_kept_past_stays_readable_in_a_group_and_none_is_kept_that_is_about_to_go() {
    let (group, clock) = (Group::start(3), Arc::new(ManualClock::new(0)));
    let disk = Arc::new(SimDisk::new());
    let environment = Environment { disk, clock: clock.clone(), seed: 3, has_background: false };
    let options = Options::new().retention(Duration::from_secs(1));
    let db = Db::of_leader(group.shard.clone(), options, environment).unwrap();
    let rows = db.keyspace("rows").unwrap();
    let [first, second, _] = ["1", "2", "3"].map(|value| db.put(&rows, "a", value).unwrap());
    let kept = db.keep_past(first).unwrap();
    let pass_retention = || {
        for _ in 0..3 {
            clock.advance(2000);
            db.maintain();
        }
    };
    pass_retention();
    // Behind the watermark in the log.
    db.put(&rows, "b", "1").unwrap();
    assert_eq!(db.at(first).unwrap().get(&rows, "a").unwrap().unwrap(), "1");
    group.pause(true);
    drop(kept);
    pass_retention();
    assert!(matches!(db.keep_past(second), Err(Error::TooOld { .. })));
    assert_matches!(db.hold("late", second, None), Err(Error::TooOld { .. }));
    group.pause(false);
}
