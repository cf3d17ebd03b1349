//! Watches of the lists, and the check of what they tell: each commit, once and in order.
//!
//! A transaction writes a whole list, which is the last one and some elements of its own. So a
//! commit that was left out shows in the next change of its list, or at the end.

use std::collections::BTreeMap;

use holm_client::{Bytes, ChangeSet, Database, Error, Keyspace, Timestamp, WatchFrom};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::clients::{decode, transaction_of};
use crate::exit::{Failure, Result};

/// The watch of a keyspace.
pub(super) struct Watcher {
    db: Database,
    keyspace: Keyspace,
    until: oneshot::Sender<Timestamp>,
    task: JoinHandle<holm_client::Result<Told>>,
}

/// What a watch has told.
#[derive(Default)]
struct Told {
    lists: BTreeMap<Bytes, Bytes>,
    last: Timestamp,
    commits: u64,
    /// The first thing that was wrong.
    wrong: Option<String>,
}

impl Told {
    fn add(&mut self, ChangeSet { ts, changes }: ChangeSet) {
        if ts <= self.last {
            self.wrong.get_or_insert(format!("it tells of {ts} after {}", self.last));
        }
        (self.last, self.commits) = (ts, self.commits + 1);
        for change in changes {
            let list = change.value.unwrap_or_default();
            let before = self.lists.insert(change.key.clone(), list.clone()).unwrap_or_default();
            let new = decode(list.strip_prefix(&before[..]));
            if new.chunk_by(|a, b| transaction_of(*a) == transaction_of(*b)).count() != 1 {
                let what = format!("at {ts}, {:?} gets {new:?}, and not one commit", change.key);
                self.wrong.get_or_insert(what);
            }
        }
    }
}

impl Watcher {
    /// Begins to watch a keyspace that is empty.
    pub(super) async fn start(db: &Database, keyspace: &Keyspace) -> Result<Watcher> {
        let mut watch = db.watch(keyspace, .., WatchFrom::After(db.now().await?)).await?;
        let (until, mut ends_at) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut told = Told::default();
            let until = loop {
                tokio::select! {
                    biased;
                    until = &mut ends_at => break until.unwrap_or_default(),
                    next = watch.next_change() => told.add(next?),
                }
            };
            while let Some(next) = watch.next_change_until(until).await? {
                told.add(next);
            }
            Ok(told)
        });
        Ok(Watcher { db: db.clone(), keyspace: keyspace.clone(), until, task })
    }

    /// Checks the watch once nothing is written any more. Returns the number of its commits.
    pub(super) async fn end(self) -> Result<u64> {
        let Watcher { db, keyspace, until, task } = self;
        let ended = async {
            let now = db.snapshot().await?;
            let rows = now.scan(&keyspace, ..).collect().await?;
            // The task has ended already if the watch has failed.
            _ = until.send(now.timestamp());
            let told = task.await.map_err(|_| Error::Invalid("a watch panicked".into()))??;
            Ok::<_, Error>((told, rows))
        };
        let (told, rows) = match ended.await {
            Ok(ended) => ended,
            // A clock that was set ahead has ended the retention.
            Err(Error::TooOld { .. }) => return Ok(0),
            Err(error) => return Err(error.into()),
        };
        let is_whole = told
            .lists
            .iter()
            .map(|(key, list)| (&key[..], &list[..]))
            .eq(rows.iter().map(|row| (row.key(), row.value())));
        match told.wrong.or((!is_whole).then(|| "it ends with other lists than a scan".into())) {
            Some(what) => Err(Failure::new(format!("the watch of {}: {what}", keyspace.name()))),
            None => Ok(told.commits),
        }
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
            for (ts, list) in commits {
                let list = list.iter().flat_map(|element| element.to_le_bytes()).collect();
                let changes = vec![Change { key: "k".into(), value: Some(list) }];
                told.add(ChangeSet { ts: Timestamp::from_raw(*ts), changes });
            }
            told.wrong.is_none()
        };
        assert!(is_right(&[(1, &[10, 12]), (2, &[10, 12, 20])]));
        assert!(!is_right(&[(2, &[10, 12, 20])]));
        assert!(!is_right(&[(1, &[10]), (2, &[10])]));
        assert!(!is_right(&[(1, &[10]), (2, &[20])]));
        assert!(!is_right(&[(2, &[10]), (1, &[10, 20])]));
    }
}
