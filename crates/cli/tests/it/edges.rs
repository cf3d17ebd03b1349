//! Each call of the client with arguments at and past their limits. A directory, a server and a
//! cluster with several shards have to answer with the same words.

use std::fmt::Debug;
use std::time::Duration;

use holm_client::limits::{KEY_BYTES_MAX, LABEL_BYTES_MAX, VALUE_BYTES_MAX};
use holm_client::{
    Batch, Database, KeyRange, Keyspace, KeyspaceOptions, Result, Row, Timestamp, Transaction,
    WatchFrom,
};

use crate::bed::Bed;
use crate::cluster::node;
use crate::sharded::three_with_shards;

const HOUR: Duration = Duration::from_secs(3600);

/// The calls that were made on a database, each with its answer.
struct Calls {
    db: Database,
    /// The arguments of the next calls.
    case: String,
    lines: Vec<String>,
}

fn long(byte: u8, beyond: usize) -> Vec<u8> {
    vec![byte; KEY_BYTES_MAX + beyond]
}

fn lengths(rows: Vec<Row>) -> Vec<usize> {
    rows.iter().map(|row| row.key().len()).collect()
}

/// Returns a batch that ends with its first step.
fn stopped(rows: &Keyspace) -> Batch {
    Batch::new().check(rows, "never written", Some(b"1"))
}

impl Calls {
    fn note(&mut self, call: &str, answer: Result<impl Debug>) {
        let answer = answer.map_or_else(|error| format!("{error}"), |it| format!("{it:?}"));
        self.lines.push(format!("{call}, {}: {answer:.300}", self.case));
    }

    /// Makes a call in a transaction that may write, and in one that may not.
    async fn inside<T: Debug>(
        &mut self,
        name: &str,
        call: impl AsyncFn(&mut Transaction) -> Result<T>,
    ) {
        let mut txn = self.db.transaction().read_only().begin();
        self.note(&format!("read-only {name}"), call(&mut txn).await);
        txn.rollback().await;
        // The commit shows what a call that fails has left.
        let answer = self.db.transact(async |txn| match call(txn).await {
            Err(error) if error.is_retryable() => Err(error),
            answer => Ok(answer.map_err(|error| error.to_string())),
        });
        let answer = answer.await;
        self.note(name, answer);
    }

    async fn batch(&mut self, name: &str, batch: Batch) {
        let done = self.db.execute(batch).await;
        self.note(&format!("batch {name}"), done.map(|it| (it.failed_check, it.answers)));
    }

    async fn with_key(&mut self, rows: &Keyspace, key: &[u8]) {
        let db = self.db.clone();
        self.note("put", db.put(rows, key, "1").await.map(drop));
        self.note("get", db.get(rows, key).await);
        let snapshot = db.snapshot().await.unwrap();
        self.note("get at a moment", snapshot.get(rows, key).await);
        self.inside("get", async |txn| txn.get(rows, key).await).await;
        self.inside("lock", async |txn| txn.get_for_update(rows, key).await).await;
        self.inside("add", async |txn| txn.add(rows, key, 1).await).await;
        self.inside("overflow", async |txn| txn.add(rows, key, i64::MAX).await).await;
        self.inside("swap", async |txn| txn.compare_and_set(rows, key, None, None).await).await;
        for lifetime in [Duration::MAX, HOUR] {
            self.inside("expire", async |txn| txn.set_lifetime(rows, key, lifetime).await).await;
            self.note("lifetime", db.lifetime(rows, key).await.map(|it| it.is_some()));
        }
        self.inside("delete", async |txn| txn.delete(rows, key)).await;
        self.inside("put", async |txn| txn.put(rows, key, "")).await;
        self.note("delete", db.delete(rows, key).await.map(drop));
        self.batch("get", Batch::new().get(rows, key)).await;
        self.batch("check", Batch::new().check(rows, key, None).put(rows, "z", "1")).await;
        self.batch("delete", Batch::new().delete(rows, key)).await;
        self.batch("add", Batch::new().add(rows, key, 1)).await;
        self.batch("overflow", Batch::new().add(rows, key, i64::MAX).put(rows, "z", "1")).await;
        let stopped = stopped(rows);
        self.batch("put behind a failed check", stopped.clone().put(rows, key, "1")).await;
        let second = stopped.clone().put(rows, "a", "1").put(rows, key, "1");
        self.batch("second put behind a failed check", second).await;
        self.batch("second put", Batch::new().put(rows, "z", "2").put(rows, key, "1")).await;
        self.note("what that has left", db.get(rows, "z").await);
        self.batch("get behind a failed check", stopped.get(rows, key)).await;
    }

    async fn with_range(&mut self, rows: &Keyspace, range: &KeyRange) {
        let (db, range) = (self.db.clone(), || range.clone());
        let before = db.snapshot().await.unwrap();
        let watch = db.watch(rows, range(), WatchFrom::Now).await;
        let keys = [vec![], b"a".to_vec(), long(b'k', 0), long(0xff, 0)];
        let fill = keys.iter().fold(Batch::new(), |it, key| it.put(rows, key, "1"));
        let filled = db.execute(fill).await.unwrap().timestamp;
        let told = async {
            let (mut watch, mut told) = (watch?, Vec::new());
            // A range without any of the keys has nothing to tell.
            while told.is_empty() && keys.iter().any(|key| range().contains(key)) {
                let set = watch.next_change().await?;
                assert_eq!(set.ts, filled);
                told.extend(set.changes.iter().map(|change| change.key.len()));
            }
            told.sort_unstable();
            Ok(told)
        };
        self.note("watch", told.await);
        let now = db.snapshot().await.unwrap();
        self.note("scan at a moment", now.scan(rows, range()).collect().await.map(lengths));
        let changed = now.changes(rows, range(), Some(&before)).try_next().await;
        self.note("changes", changed.map(|row| row.is_some()));
        let scan = async |txn: &mut Transaction| {
            txn.scan(rows, range()).reverse().collect().await.map(lengths)
        };
        self.inside("scan", scan).await;
        self.inside("lock", async |txn| txn.lock_range(rows, range()).await).await;
        self.batch("scan", Batch::new().scan(rows, range(), 1)).await;
        let stopped = stopped(rows);
        self.batch("scan behind a failed check", stopped.clone().scan(rows, range(), 1)).await;
        self.batch("delete behind a failed check", stopped.delete_range(rows, range())).await;
        self.inside("delete", async |txn| txn.delete_range(rows, range()).await).await;
        self.batch("delete", Batch::new().delete_range(rows, range())).await;
    }

    async fn with_value(&mut self, rows: &Keyspace, value: &[u8]) {
        let db = self.db.clone();
        self.note("put", db.put(rows, "v", value).await.map(drop));
        self.batch("put", Batch::new().put(rows, "v", value).delete(rows, "a")).await;
        self.batch("check", Batch::new().check(rows, "w", Some(value))).await;
        let stopped = stopped(rows);
        self.batch("put behind a failed check", stopped.put(rows, "v", value)).await;
    }

    async fn with_timestamp(&mut self, rows: &Keyspace, ts: Timestamp) {
        // The rest of a message has the timestamps of its database.
        fn kind<T>(answer: Result<T>) -> Result<std::result::Result<T, Option<String>>> {
            Ok(answer.map_err(|error| format!("{error:?}").split(' ').next().map(String::from)))
        }
        let db = self.db.clone();
        let read = async { db.at(ts).await?.get(rows, "a").await };
        self.note("get", kind(read.await));
        let scan = async { db.at(ts).await?.scan(rows, ..).collect().await.map(lengths) };
        self.note("scan", kind(scan.await));
        let first = async { db.watch(rows, .., WatchFrom::After(ts)).await?.next_change().await };
        self.note("watch", kind(first.await.map(|set| set.changes.len())));
        self.note("hold", kind(db.hold("held", ts, None).await));
        let holds = db.holds().await.unwrap();
        self.note("holds", Ok(holds.iter().any(|hold| &*hold.name == "held" && hold.from == ts)));
        self.note("release", db.release_hold("held").await);
    }

    async fn with_name(&mut self, rows: &Keyspace, name: &str) {
        let db = self.db.clone();
        self.note("find", db.find_keyspace(name).await.map(|it| it.is_some()));
        self.note("create", db.keyspace(name).await.map(drop));
        self.batch("label", Batch::new().label(name).put(rows, "a", "1")).await;
        self.batch("label of a read", Batch::new().label(name).get(rows, "a")).await;
        self.batch("label of nothing", Batch::new().label(name)).await;
        let labelled = || db.transaction().label(name);
        self.note("label", labelled().run(async |txn| txn.put(rows, "a", "1")).await);
        self.note("label of a read", labelled().run(async |txn| txn.get(rows, "a").await).await);
        self.note("label of nothing", labelled().begin().commit().await.map(drop));
        let now = db.now().await.unwrap();
        for lasting in [Duration::MAX, HOUR] {
            self.note("hold", db.hold(name, now, Some(lasting)).await);
        }
        self.note("release", db.release_hold(name).await);
    }
}

async fn answers_of(url: &str) -> Vec<String> {
    let db = Database::open(url).await.unwrap();
    let ordered = db.keyspace("default").await.unwrap();
    let hashed = db.keyspace_with("hashed", KeyspaceOptions::new().hashed(4)).await.unwrap();
    let mut calls = Calls { db, case: String::new(), lines: Vec::new() };
    let behind_longest = [long(b'k', 0), vec![0]].concat();
    let keys = [vec![], long(b'k', 0), long(b'k', 1), behind_longest, long(0xff, 9)];
    for rows in [&ordered, &hashed] {
        for (number, key) in keys.iter().enumerate() {
            calls.case = format!("key {number} of {}", rows.name());
            calls.with_key(rows, key).await;
            let ranges = [KeyRange::from(key.clone()..), (..key.clone()).into()];
            for (side, range) in ["from", "up to"].iter().zip(&ranges) {
                calls.case = format!("{side} key {number} of {}", rows.name());
                calls.with_range(rows, range).await;
            }
        }
        calls.case = format!("a range that ends before its start, of {}", rows.name());
        calls.with_range(rows, &("z".."a").into()).await;
    }
    calls.case = "a value that is too large".into();
    calls.with_value(&ordered, &vec![b'v'; VALUE_BYTES_MAX + 1]).await;
    let recent = calls.db.keyspace("recent").await.unwrap();
    calls.db.put(&recent, "a", "1").await.unwrap();
    for ts in [Timestamp::ZERO, Timestamp::from_raw(1), Timestamp::MAX] {
        calls.case = format!("timestamp {}", ts.raw());
        calls.with_timestamp(&recent, ts).await;
    }
    let longest = "n".repeat(LABEL_BYTES_MAX);
    for name in ["", "a\0b", "a/b c\n", "größe", &longest, &format!("{longest}n")] {
        calls.case = format!("the name {name:.9?} of {} bytes", name.len());
        calls.with_name(&ordered, name).await;
    }
    calls.lines
}

#[test]
fn arguments_at_their_limits_get_the_same_answers_everywhere() {
    let bed = Bed::new();
    let (server, nodes) = (node(&bed, "alone", &[]), three_with_shards(&bed, &["h", "q"]));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let right = runtime.block_on(answers_of(bed.path.join("embedded").to_str().unwrap()));
    let mut wrong = Vec::new();
    for (kind, url) in [("server", server.url()), ("cluster", nodes[0].url())] {
        let found = runtime.block_on(answers_of(&url));
        let differing = right.iter().zip(&found).filter(|(right, found)| right != found);
        wrong.extend(differing.map(|(right, found)| format!("directory {right}\n{kind} {found}")));
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), 2 * right.len(), wrong.join("\n"));
}
