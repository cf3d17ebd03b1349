//! Watches of the lists, and the check of what they tell: each commit, once and in order.
//!
//! A transaction writes a whole list, which is the last one and some elements of its own. So a
//! commit that was left out shows in the next change of its list, or at the end.

use std::collections::BTreeMap;
use std::time::Duration;

use holm_client::{Bytes, ChangeSet, Database, Error, Keyspace, Timestamp, WatchFrom};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::clients::{decode, transaction_of};
use crate::exit::{Failure, Result};

/// Time in which a watch of a whole cluster reaches the present.
const END_TIME: Duration = Duration::from_secs(60);

/// The watch of a keyspace.
pub(super) struct Watcher {
    keyspace: Keyspace,
    stop: oneshot::Sender<()>,
    task: JoinHandle<std::result::Result<u64, Ended>>,
}

/// Why a watch was not checked to its end.
enum Ended {
    Wrong(String),
    Failed(Error),
}

impl From<Error> for Ended {
    fn from(error: Error) -> Ended {
        Ended::Failed(error)
    }
}

/// What a watch has told.
#[derive(Default)]
struct Told {
    lists: BTreeMap<Bytes, Bytes>,
    last: Timestamp,
    commits: u64,
}

impl Told {
    fn add(&mut self, ChangeSet { ts, changes }: ChangeSet) -> std::result::Result<(), Ended> {
        if ts <= self.last {
            return Err(Ended::Wrong(format!("it tells of {ts} after {}", self.last)));
        }
        (self.last, self.commits) = (ts, self.commits + 1);
        for change in changes {
            let list = change.value.unwrap_or_default();
            let before = self.lists.insert(change.key.clone(), list.clone()).unwrap_or_default();
            let new = decode(list.strip_prefix(&before[..]));
            if new.chunk_by(|a, b| transaction_of(*a) == transaction_of(*b)).count() != 1 {
                let what = format!("at {ts}, {:?} gets {new:?}, and not one commit", change.key);
                return Err(Ended::Wrong(what));
            }
        }
        Ok(())
    }
}

impl Watcher {
    /// Begins to watch a keyspace that is empty.
    pub(super) async fn start(db: &Database, keyspace: &Keyspace) -> Result<Watcher> {
        let mut watch = db.watch(keyspace, .., WatchFrom::Now).await?;
        let (stop, mut stopped) = oneshot::channel();
        let (db, watched) = (db.clone(), keyspace.clone());
        let task = tokio::spawn(async move {
            let mut told = Told::default();
            loop {
                tokio::select! {
                    biased;
                    _ = &mut stopped => break,
                    next = watch.next_change() => told.add(next?)?,
                }
            }
            let now = db.snapshot().await?;
            let rows = now.scan(&watched, ..).collect().await?;
            while let Some(next) = watch.next_change_until(now.timestamp()).await? {
                told.add(next)?;
            }
            let lists = told.lists.iter().map(|(key, list)| (&key[..], &list[..]));
            match lists.eq(rows.iter().map(|row| (row.key(), row.value()))) {
                true => Ok(told.commits),
                false => Err(Ended::Wrong("it ends with other lists than a scan".into())),
            }
        });
        Ok(Watcher { keyspace: keyspace.clone(), stop, task })
    }

    /// Checks the watch once the clients have stopped. Returns the number of its commits.
    pub(super) async fn end(self) -> Result<u64> {
        drop(self.stop);
        let what = match timeout(END_TIME, self.task).await {
            Ok(Ok(Ok(commits))) => return Ok(commits),
            Ok(Ok(Err(Ended::Failed(error)))) => error.to_string(),
            Ok(Ok(Err(Ended::Wrong(what)))) => what,
            Ok(Err(_)) => "it has panicked".into(),
            Err(_) => "it does not reach the present".into(),
        };
        Err(Failure::new(format!("the watch of {}: {what}", self.keyspace.name())))
    }
}

#[cfg(test)]
mod tests {
    use holm_client::Change;

    use super::*;

    #[test]
    fn a_commit_that_is_left_out_or_told_twice_is_noticed() {
        let is_right = |commits: &[(u64, &[u64])]| {
            let mut told = Told::default();
            commits.iter().all(|(ts, list)| {
                let list = list.iter().flat_map(|element| element.to_le_bytes()).collect();
                let changes = vec![Change { key: "k".into(), value: Some(list) }];
                told.add(ChangeSet { ts: Timestamp::from_raw(*ts), changes }).is_ok()
            })
        };
        assert!(is_right(&[(1, &[10, 12]), (2, &[10, 12, 20])]));
        assert!(!is_right(&[(2, &[10, 12, 20])]));
        assert!(!is_right(&[(1, &[10]), (2, &[10])]));
        assert!(!is_right(&[(1, &[10]), (2, &[20])]));
        assert!(!is_right(&[(2, &[10]), (1, &[10, 20])]));
    }
}
