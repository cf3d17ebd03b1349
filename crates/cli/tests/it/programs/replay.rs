//! Replays in a directory what clients have done at once, in the order of its timestamps.
//!
//! The directory has to give the same answers, and its watches the same changes. So scans have had
//! no phantoms, and each commit has taken place once. Whatever else the servers' watches tell must
//! be the deletion of a key with a short lifetime, and all such keys have to end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use holm_client::{Database, Keyspace, Timestamp, Watch, WatchFrom};
use tokio::time::timeout;

use super::calls::{emptied, shown};
use super::clients::{Client, Done};
use super::steps::{Call, KEYS, LONG_LIFETIME, Work};
use crate::cluster::PATIENCE;

/// Stands for all short lifetimes in the directory, where the replay ends them.
const MARKED: Duration = Duration::from_secs(LONG_LIFETIME.as_secs() / 2);

/// The changes at a timestamp: the position of the keyspace, the key, and the value in words.
type Changes = BTreeSet<(usize, Vec<u8>, String)>;

/// The watches of both keyspaces of a database.
struct Watches {
    db: Database,
    watches: Vec<Watch>,
}

impl Watches {
    async fn open(db: &Database, rows: &[Keyspace]) -> Watches {
        let mut watches = Vec::new();
        for rows in rows {
            let mut watch = db.watch(rows, .., WatchFrom::Now).await.unwrap();
            watch.set_progress_every(Duration::from_millis(10));
            watches.push(watch);
        }
        Watches { db: db.clone(), watches }
    }

    /// Returns the changes since the last call.
    async fn take(&mut self) -> BTreeMap<Timestamp, Changes> {
        let (now, mut all) = (self.db.now().await.unwrap(), BTreeMap::<_, Changes>::new());
        for (at, watch) in self.watches.iter_mut().enumerate() {
            while let Some(set) = watch.next_change_until(now).await.unwrap() {
                let changes = set.changes.iter();
                let changes = changes.map(|it| (at, it.key.to_vec(), shown(it.value.as_deref())));
                all.entry(set.ts).or_default().extend(changes);
            }
        }
        all
    }
}

pub(super) struct Replay {
    rows: [Keyspace; 2],
    client: Client,
    directory: Watches,
    servers: Watches,
    /// What has been replayed.
    lines: String,
}

fn with_marked_lifetimes(work: &Work) -> Work {
    let mut work = work.clone();
    if let Work::Transaction(calls) | Work::Transact(calls) = &mut work {
        for call in calls {
            if let Call::SetLifetime(_, lifetime) = call
                && *lifetime < MARKED
            {
                *lifetime = MARKED;
            }
        }
    }
    work
}

/// Checks that what began after the end of something else has a later timestamp.
fn assert_in_real_time(done: &[Done]) {
    for (first, second) in done.iter().flat_map(|it| done.iter().map(move |other| (it, other))) {
        let is_later = first.ts < second.ts || first.ts == second.ts && !second.has_written;
        assert!(is_later || second.began < first.ended, "{first:?}\nended before\n{second:?}");
    }
}

impl Replay {
    /// Begins before the clients, whose keyspaces are empty.
    pub(super) async fn begin(directory: &Database, servers: &Database, of: &[Keyspace]) -> Replay {
        let rows = emptied(directory).await;
        Replay {
            client: Client::of(directory).await,
            directory: Watches::open(directory, &rows).await,
            servers: Watches::open(servers, of).await,
            rows,
            lines: String::new(),
        }
    }

    /// Returns what has happened.
    ///
    /// # Panics
    /// If the directory differs.
    pub(super) async fn check(mut self, mut done: Vec<Done>) -> String {
        assert_in_real_time(&done);
        done.sort_by_key(|it| it.ts);
        let replay = async {
            let mut told = self.servers.take().await;
            for ts in BTreeSet::from_iter(done.iter().map(|it| it.ts).chain(told.keys().copied())) {
                let at_ts = Vec::from_iter(done.iter().filter(|it| it.ts == ts));
                self.replay(ts, &at_ts, told.remove(&ts).unwrap_or_default()).await;
            }
            while self.has_marked_keys().await {
                for (ts, changes) in self.servers.take().await {
                    self.replay(ts, &[], changes).await;
                }
            }
        };
        let is_over = timeout(5 * PATIENCE, replay).await.is_ok();
        assert!(is_over, "{}a watch hangs, or a lifetime does not end", self.lines);
        self.lines
    }

    /// Replays one timestamp. Commits in different shards may have the same.
    async fn replay(&mut self, ts: Timestamp, done: &[&Done], told: Changes) {
        for commit in done.iter().filter(|it| it.has_written) {
            self.repeat(commit).await;
        }
        let written = Changes::from_iter(self.directory.take().await.into_values().flatten());
        assert!(written.is_subset(&told), "{}at {ts}: {written:?}, told {told:?}", self.lines);
        for (at, key, value) in told.difference(&written) {
            writeln!(self.lines, "{ts} {:?} has ended", (at, shown(Some(key)))).unwrap();
            let is_due = self.is_marked(*at, key).await && *value == shown(None);
            assert!(
                is_due,
                "{}but it had no short lifetime, or was not deleted: {value}",
                self.lines
            );
            self.directory.db.delete(&self.rows[*at], key).await.unwrap();
        }
        self.directory.take().await;
        for read in done.iter().filter(|it| !it.has_written) {
            self.repeat(read).await;
        }
    }

    async fn repeat(&mut self, found: &Done) {
        let Done { work, ts, answer, attempts, .. } = found;
        let again = if *attempts > 1 { ", tried again" } else { "" };
        writeln!(self.lines, "{ts} {work:?}: {answer:.200}{again}").unwrap();
        let right = self.client.work(&with_marked_lifetimes(work)).await;
        let right = right.map(|it| (it.answer, it.has_written)).map_err(|error| error.to_string());
        assert_eq!(right, Ok((answer.clone(), found.has_written)), "{}", self.lines);
    }

    async fn is_marked(&self, at: usize, key: &[u8]) -> bool {
        let left = self.directory.db.lifetime(&self.rows[at], key).await.unwrap();
        left.is_some_and(|left| left < (MARKED + LONG_LIFETIME) / 2)
    }

    async fn has_marked_keys(&self) -> bool {
        for (at, key) in KEYS.iter().flat_map(|key| [(0, key), (1, key)]) {
            if self.is_marked(at, key.as_bytes()).await {
                return true;
            }
        }
        false
    }
}
