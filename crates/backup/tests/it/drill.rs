//! Restore drills.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use env::SeededRandom;
use holm_backup::{Backups, Error, Key, Kind, RestoreOptions, SaveOptions, Selection};
use holm_client::{Bytes, Database, Keyspace, KeyspaceOptions, Timestamp};
use tempfile::TempDir;

/// All rows of a database, by keyspace.
type Rows = BTreeMap<(String, Bytes), Bytes>;

pub(crate) struct World {
    pub(crate) folder: TempDir,
    pub(crate) db: Database,
    random: SeededRandom,
    keyspaces: Vec<Keyspace>,
    next: u64,
}

impl World {
    pub(crate) async fn new(seed: u64) -> World {
        let folder = TempDir::new().unwrap();
        let db = Database::open(folder.path().join("db").to_str().unwrap()).await.unwrap();
        let mut keyspaces = vec![db.keyspace("ordered").await.unwrap()];
        let hashed = KeyspaceOptions::new().hashed(5);
        keyspaces.push(db.keyspace_with("hashed", hashed).await.unwrap());
        World { folder, db, random: SeededRandom::new(seed), keyspaces, next: 0 }
    }

    pub(crate) fn target(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().to_string()
    }

    /// Commits some transactions, and returns the timestamp of the last one.
    pub(crate) async fn work(&mut self, transactions: usize) -> Timestamp {
        let mut last = Timestamp::ZERO;
        for _ in 0..transactions {
            let mut txn = self.db.begin();
            for _ in 0..1 + self.random.below(5) {
                let keyspace = &self.keyspaces[self.random.below(2) as usize];
                let key = format!("k{}", self.random.below(200));
                self.next += 1;
                match self.random.below(4) {
                    0 => txn.delete(keyspace, &key).unwrap(),
                    _ => txn.put(keyspace, &key, format!("{}", self.next)).unwrap(),
                }
            }
            last = txn.commit().await.unwrap();
        }
        last
    }
}

pub(crate) async fn rows(db: &Database, at: Option<Timestamp>) -> Rows {
    let snapshot = match at {
        Some(at) => db.at(at).await.unwrap(),
        None => db.snapshot().await.unwrap(),
    };
    let mut rows = Rows::new();
    for keyspace in db.keyspaces().await.unwrap() {
        if !keyspace.name().starts_with("holm.") {
            for row in snapshot.scan(&keyspace, ..).collect().await.unwrap() {
                let (key, value) = row.into_parts();
                rows.insert((keyspace.name().to_string(), key), value);
            }
        }
    }
    rows
}

pub(crate) async fn restored(
    backups: &Backups,
    to: Option<Timestamp>,
) -> holm_backup::Result<Rows> {
    let folder = TempDir::new().unwrap();
    let db = Database::open(folder.path().join("db").to_str().unwrap()).await.unwrap();
    let options = RestoreOptions { to, is_new: true, ..RestoreOptions::default() };
    let found = backups.restore(&db, &options).await?;
    assert!(to.is_none_or(|to| found.timestamp == to));
    let rows = rows(&db, None).await;
    db.close().await.unwrap();
    Ok(rows)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_backup_brings_back_what_was_there() {
    let mut world = World::new(1).await;
    let key = || Some(Key::parse(&"0a".repeat(32)).unwrap());
    let backups = Backups::open_or_create(&world.target("backups"), key()).await.unwrap();
    let mut kinds = Vec::new();
    let mut expected = Vec::new();
    for transactions in [300, 20, 0, 30, 600] {
        world.work(transactions).await;
        let set = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
        kinds.push(set.kind);
        expected.push((set.through, rows(&world.db, Some(set.through)).await));
    }
    // What has changed was as much as everything in the end.
    assert_eq!(kinds[..3], [Kind::Full, Kind::Changes, Kind::Changes]);
    let backups = Backups::open(&world.target("backups"), key()).await.unwrap();
    for (to, rows) in &expected {
        assert!(restored(&backups, Some(*to)).await.unwrap() == *rows);
    }
    assert!(restored(&backups, None).await.unwrap() == expected.last().unwrap().1);
    let between = restored(&backups, Some(expected[0].0.next())).await.unwrap_err().to_string();
    assert!(between.contains("between two backups"), "{between}");
    let checked = backups.verify(|_| {}).await.unwrap();
    assert_eq!(checked.sets, backups.sets().await.unwrap().len() as u64);
    let refused = Backups::open(&world.target("backups"), None).await.err().unwrap();
    assert!(refused.to_string().contains("a key is needed"));
    let other = Key::parse(&"0b".repeat(32)).unwrap();
    let refused = Backups::open(&world.target("backups"), Some(other.clone())).await.err().unwrap();
    assert_matches!(&refused, Error::Invalid(what) if what.contains("the wrong key"));

    // A place of an earlier program opens with any key, which is found wrong at the first file.
    let about = std::path::Path::new(&world.target("backups")).join("holm-backups.json");
    std::fs::write(about, r#"{"format": 1, "sealed": true, "id": "00"}"#).unwrap();
    Backups::open(&world.target("backups"), key()).await.unwrap().sets().await.unwrap();
    let other = Backups::open(&world.target("backups"), Some(other)).await.unwrap();
    assert!(other.sets().await.unwrap_err().to_string().contains("its key is another one"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_brings_back_any_moment() {
    let mut world = World::new(2).await;
    world.work(200).await;
    let backups = Arc::new(Backups::open_or_create(&world.target("b"), None).await.unwrap());
    let through = Arc::new(AtomicU64::new(0));
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let following = tokio::spawn({
        let (backups, db, through) = (backups.clone(), world.db.clone(), through.clone());
        async move {
            let stopped = async { _ = stopped.await };
            let every = Duration::from_millis(5);
            let told = |set: Result<&holm_backup::Set, &Error>| {
                through.store(set.unwrap().through.raw(), Ordering::SeqCst);
            };
            backups.follow(&db, every, &SaveOptions::default(), stopped, told).await
        }
    });
    while through.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    let mut moments = Vec::new();
    for _ in 0..12 {
        let transactions = 1 + world.random.below(20) as usize;
        moments.push(world.work(transactions).await);
        if moments.len() == 6 {
            // A keyspace that was not there when the log began.
            let late = world.db.keyspace("late").await.unwrap();
            moments.push(world.db.put(&late, "a", "1").await.unwrap());
        }
        // The newest log is replaced all the time.
        restored(&backups, None).await.unwrap();
        backups.verify(|_| {}).await.unwrap();
    }
    // Nothing is committed from here on, and the backup still reaches to its end.
    moments.push(world.db.now().await.unwrap().next());
    stop.send(()).unwrap();
    following.await.unwrap().unwrap();
    let (begin, end) = *backups.moments().await.unwrap().last().unwrap();
    assert!(begin < moments[0] && end >= *moments.last().unwrap());
    for to in moments {
        assert!(restored(&backups, Some(to)).await.unwrap() == rows(&world.db, Some(to)).await);
    }
}

/// It waited for a whole interval first, so a server that kept restarting saved nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_begins_with_what_was_committed_while_it_was_away() {
    let mut world = World::new(2).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let (last, written) = (world.work(5).await, tokio::sync::Notify::new());
    let told = |set: Result<&holm_backup::Set, &Error>| {
        assert!(set.unwrap().through >= last);
        written.notify_one();
    };
    let (never, options) = (Duration::MAX, SaveOptions::default());
    backups.follow(&world.db, never, &options, written.notified(), told).await.unwrap();
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_keyspace_comes_back_beside_the_old_one() {
    let mut world = World::new(3).await;
    world.work(100).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let before = rows(&world.db, None).await;
    world.work(100).await;
    let only = |into: &str| {
        let (keyspace, prefix) = ("hashed".to_string(), b"k1".to_vec());
        let only = Some(Selection { keyspace, prefix, into: into.into() });
        RestoreOptions { only, ..RestoreOptions::default() }
    };
    let refused = backups.restore(&world.db, &only("ordered")).await.unwrap_err().to_string();
    assert!(refused.contains("has rows"), "{refused}");
    backups.restore(&world.db, &only("old")).await.unwrap();
    let expected =
        before.into_iter().filter(|((name, key), _)| name == "hashed" && key.starts_with(b"k1"));
    let expected: Vec<_> = expected.map(|((_, key), value)| (key, value)).collect();
    let found = rows(&world.db, None).await;
    let found: Vec<_> = found
        .into_iter()
        .filter(|((name, _), _)| name == "old")
        .map(|((_, key), value)| (key, value))
        .collect();
    assert!(!found.is_empty() && found == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn lifetimes_come_back_with_their_keys() {
    let world = World::new(4).await;
    let sessions = &world.keyspaces[1];
    let hour = Duration::from_secs(3600);
    let give = async |key: &str| {
        let txn = world.db.transact(async |txn| {
            txn.put(sessions, key, "1")?;
            txn.set_lifetime(sessions, key, hour).await
        });
        assert!(txn.await.unwrap());
    };
    for key in ["stays", "written again", "deleted", "given again"] {
        give(key).await;
    }
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let first = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    world.db.put(sessions, "written again", "2").await.unwrap();
    world.db.delete(sessions, "deleted").await.unwrap();
    world.db.put(sessions, "given again", "2").await.unwrap();
    give("given again").await;
    give("new").await;
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    for (to, expected) in [
        (Some(first.through), &["deleted", "given again", "stays", "written again"][..]),
        (None, &["given again", "new", "stays"]),
    ] {
        let folder = TempDir::new().unwrap();
        let db = Database::open(folder.path().join("db").to_str().unwrap()).await.unwrap();
        let options = RestoreOptions { to, is_new: true, ..RestoreOptions::default() };
        backups.restore(&db, &options).await.unwrap();
        let keyspace = db.find_keyspace("hashed").await.unwrap().unwrap();
        let mut living = Vec::new();
        for row in db.snapshot().await.unwrap().scan(&keyspace, ..).collect().await.unwrap() {
            if let Some(left) = db.lifetime(&keyspace, row.key()).await.unwrap() {
                assert!(left <= hour && left > hour / 2);
                living.push(String::from_utf8(row.key().to_vec()).unwrap());
            }
        }
        assert_eq!(living, expected);
        db.close().await.unwrap();
    }
}

/// One transaction of the restore has several versions of a key.
#[tokio::test(flavor = "multi_thread")]
async fn each_moment_of_a_log_has_the_lifetimes_of_its_versions() {
    let world = World::new(4).await;
    let (db, sessions) = (&world.db, &world.keyspaces[1]);
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let (begun, mut moments) = (tokio::sync::Notify::new(), Vec::new());
    let write = async {
        begun.notified().await;
        for days in [Some(3), None, Some(2), Some(1), None, Some(0)] {
            let mut txn = db.begin();
            txn.put(sessions, "k", "1").unwrap();
            if let Some(days) = days {
                txn.set_lifetime(sessions, "k", Duration::from_secs(days * 86_400)).await.unwrap();
            }
            moments.push((txn.commit().await.unwrap(), days));
        }
    };
    let (every, options) = (Duration::from_secs(3600), SaveOptions::default());
    backups.follow(db, every, &options, write, |_| begun.notify_one()).await.unwrap();
    assert_eq!(moments.len(), 6);
    for (to, days) in moments {
        let folder = TempDir::new().unwrap();
        let db = Database::open(folder.path().join("db").to_str().unwrap()).await.unwrap();
        let options = RestoreOptions { to: Some(to), is_new: true, ..RestoreOptions::default() };
        backups.restore(&db, &options).await.unwrap();
        let sessions = db.find_keyspace("hashed").await.unwrap().unwrap();
        let left = db.lifetime(&sessions, "k").await.unwrap();
        let left = left.map(|left| (left.as_secs() + 43_200) / 86_400);
        assert_eq!(left, days.filter(|days| *days > 0));
        assert_eq!(db.get(&sessions, "k").await.unwrap().is_none(), days == Some(0));
        db.close().await.unwrap();
    }
}

/// All changes of ten seconds were one file, which backup and restore had in memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_has_short_files_however_much_changes_at_once() {
    let world = World::new(4).await;
    let (db, keys, target) = (&world.db, &world.keyspaces[0], world.target("b"));
    let backups = Backups::open_or_create(&target, None).await.unwrap();
    let (begun, mut moments) = (tokio::sync::Notify::new(), Vec::new());
    let write = async {
        begun.notified().await;
        for round in 0..26 {
            let mut txn = db.begin();
            txn.put(keys, [round % 3], vec![round; 1 << 20]).unwrap();
            txn.set_lifetime(keys, [round % 3], Duration::from_secs(86_400)).await.unwrap();
            moments.push(txn.commit().await.unwrap());
        }
    };
    let (every, options) = (Duration::from_secs(3600), SaveOptions::default());
    backups.follow(db, every, &options, write, |_| begun.notify_one()).await.unwrap();
    let sets = backups.sets().await.unwrap();
    for set in serde_json::to_value(sets).unwrap().as_array().unwrap() {
        let mut parts = set["parts"].as_array().unwrap().iter();
        assert!(parts.all(|part| part["unpacked"].as_u64().unwrap() < 10 << 20), "{set}");
    }
    for round in [2, 9, 25] {
        let copy = Database::open(&world.target(&round.to_string())).await.unwrap();
        let to = Some(moments[round]);
        let options = RestoreOptions { to, is_new: true, ..RestoreOptions::default() };
        backups.restore(&copy, &options).await.unwrap();
        assert!(rows(&copy, None).await == rows(db, to).await, "round {round}");
        let keys = copy.keyspace("ordered").await.unwrap();
        assert!(copy.lifetime(&keys, [0]).await.unwrap().is_some(), "round {round}");
        copy.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_damaged_or_missing_is_named() {
    let mut world = World::new(5).await;
    world.work(100).await;
    let target = world.target("b");
    let backups = Backups::open_or_create(&target, None).await.unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let parts = std::path::Path::new(&target).join("parts");
    let part = std::fs::read_dir(&parts).unwrap().next().unwrap().unwrap().path();
    let whole = std::fs::read(&part).unwrap();
    for damage in [whole[..whole.len() / 2].to_vec(), [&whole[..], b"x"].concat(), Vec::new()] {
        std::fs::write(&part, damage).unwrap();
        let error = backups.verify(|_| {}).await.unwrap_err();
        assert_matches!(error, Error::Damaged { .. });
        let name = part.file_name().unwrap().to_str().unwrap();
        assert!(error.to_string().contains(name), "{error}");
        assert_matches!(restored(&backups, None).await, Err(Error::Damaged { .. }));
    }
    std::fs::remove_file(&part).unwrap();
    assert!(backups.verify(|_| {}).await.unwrap_err().to_string().contains("it is missing"));

    let other = World::new(6).await;
    let refused = backups.save(&other.db, &SaveOptions::default()).await.unwrap_err();
    assert!(refused.to_string().contains("another database"), "{refused}");
    std::fs::create_dir(world.target("full")).unwrap();
    std::fs::write(world.folder.path().join("full/letter"), "dear").unwrap();
    let refused = Backups::open_or_create(&world.target("full"), None).await.err().unwrap();
    assert!(refused.to_string().contains("something else here"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_that_is_missing_is_noticed_and_the_next_backup_is_full() {
    let mut world = World::new(7).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let mut sets = Vec::new();
    for _ in 0..3 {
        world.work(20).await;
        sets.push(backups.save(&world.db, &SaveOptions::default()).await.unwrap());
    }
    std::fs::remove_file(world.target(&format!("b/sets/{}.json", sets[1].id))).unwrap();
    let errors = [backups.verify(|_| {}).await.err(), restored(&backups, None).await.err()];
    for error in errors.map(|error| error.expect("it is noticed").to_string()) {
        assert!(error.contains(&format!("--to @{}", sets[0].through)), "{error}");
    }
    restored(&backups, Some(sets[0].through)).await.unwrap();
    assert_eq!(backups.save(&world.db, &SaveOptions::default()).await.unwrap().kind, Kind::Full);
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_goes_on_from_its_full_backup_after_a_later_one_has_appeared() {
    let mut world = World::new(9).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let mut sets = Vec::new();
    for is_full in [true, false, true] {
        if sets.len() < 2 {
            world.work(200).await;
        }
        let options = SaveOptions { is_full, ..SaveOptions::default() };
        sets.push(backups.save(&world.db, &options).await.unwrap());
    }
    // The second full one is of the same moment as the changes, and not finished yet.
    let description = world.target(&format!("b/sets/{}.json", sets[2].id));
    let through = |set: &holm_backup::Set| format!("\"{}\"", set.through);
    let text = std::fs::read_to_string(&description).unwrap();
    let moved = text.replace(&through(&sets[2]), &through(&sets[1]));
    assert_ne!(text, moved);
    let moved = moved.replace("\"digest\"", "\"ignored\"");
    std::fs::remove_file(&description).unwrap();
    let changes = world.target(&format!("b/parts/{}-000000", sets[1].id));
    std::fs::rename(&changes, world.target("aside")).unwrap();
    let db = Database::open(&world.target("restored")).await.unwrap();
    backups.restore(&db, &RestoreOptions::default()).await.unwrap_err();
    std::fs::rename(world.target("aside"), &changes).unwrap();
    std::fs::write(&description, moved).unwrap();
    backups.restore(&db, &RestoreOptions::default()).await.unwrap();
    assert!(rows(&db, None).await == rows(&world.db, None).await);
}

/// Days later the same command restored its old moment, and did not say so.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_was_given_up_decides_nothing_for_the_next() {
    let mut world = World::new(9).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let mut sets = Vec::new();
    for _ in 0..2 {
        world.work(50).await;
        sets.push(backups.save(&world.db, &SaveOptions::default()).await.unwrap());
    }
    let db = Database::open(&world.target("restored")).await.unwrap();
    let to = |to| RestoreOptions { to, ..RestoreOptions::default() };
    let changes = world.target(&format!("b/parts/{}-000000", sets[1].id));
    for moment in [Some(sets[1].through), None] {
        std::fs::rename(&changes, world.target("aside")).unwrap();
        backups.restore(&db, &to(moment)).await.unwrap_err();
        std::fs::rename(world.target("aside"), &changes).unwrap();
        let said = backups.restore(&db, &to(Some(sets[0].through))).await.unwrap_err().to_string();
        let advice = moment.map_or("(without --to)".into(), |at| format!("(--to @{at})"));
        assert!(said.contains(&advice), "{said}");
        for (keyspace, key) in rows(&db, None).await.into_keys() {
            db.delete(&db.find_keyspace(&keyspace).await.unwrap().unwrap(), key).await.unwrap();
        }
    }
    world.work(50).await;
    let newest = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    assert_eq!(backups.restore(&db, &to(None)).await.unwrap().timestamp, newest.through);
}

/// All keyspaces were restored as of its old moment.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_of_one_keyspace_decides_nothing_for_one_of_all() {
    let mut world = World::new(9).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let mut sets = Vec::new();
    for _ in 0..2 {
        world.work(50).await;
        sets.push(backups.save(&world.db, &SaveOptions::default()).await.unwrap());
    }
    let db = Database::open(&world.target("restored")).await.unwrap();
    let changes = world.target(&format!("b/parts/{}-000000", sets[1].id));
    let only = Selection { keyspace: "ordered".into(), into: "ordered".into(), prefix: Vec::new() };
    let only = RestoreOptions { only: Some(only), ..RestoreOptions::default() };
    std::fs::rename(&changes, world.target("aside")).unwrap();
    backups.restore(&db, &only).await.unwrap_err();
    std::fs::rename(world.target("aside"), &changes).unwrap();
    world.work(50).await;
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let said = backups.restore(&db, &RestoreOptions::default()).await.unwrap_err().to_string();
    assert!(said.contains("--only ordered"), "{said}");
    assert_eq!(backups.restore(&db, &only).await.unwrap().timestamp, sets[1].through);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_stopped_before_its_end_says_so() {
    let world = World::new(10).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let (options, every) = (SaveOptions::default(), Duration::from_secs(1));
    let stopped = backups.follow(&world.db, every, &options, async {}, |_| {}).await;
    assert!(stopped.unwrap_err().to_string().contains("before its end"));
}

/// Copies a directory whose database is closed.
pub(crate) fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        match file.file_type().unwrap().is_dir() {
            true => copy(&file.path(), &to.join(file.file_name())),
            false => drop(std::fs::copy(file.path(), to.join(file.file_name())).unwrap()),
        }
    }
}

/// The copy has the holds of the original, and its id.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_went_another_way_needs_a_place_of_its_own() {
    let mut world = World::new(8).await;
    world.work(50).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let World { folder, db, random, next, .. } = world;
    db.close().await.unwrap();
    let (path, other) = (folder.path().join("db"), folder.path().join("copy"));
    copy(&path, &other);
    let open = async |path: &std::path::Path, random, next| {
        let db = Database::open(path.to_str().unwrap()).await.unwrap();
        let keyspaces = [db.keyspace("ordered").await, db.keyspace("hashed").await];
        let keyspaces = keyspaces.map(Result::unwrap).into();
        World { folder: TempDir::new().unwrap(), db, random, keyspaces, next }
    };
    let mut original = open(&path, random, next).await;
    original.work(50).await;
    backups.save(&original.db, &SaveOptions::default()).await.unwrap();
    let mut copy = open(&other, SeededRandom::new(9), 0).await;
    copy.work(80).await;
    for is_full in [false, true] {
        let options = SaveOptions { is_full, ..SaveOptions::default() };
        let refused = backups.save(&copy.db, &options).await.unwrap_err().to_string();
        assert!(refused.contains("does not have all that was backed up here"), "{refused}");
    }
    original.work(10).await;
    backups.save(&original.db, &SaveOptions::default()).await.unwrap();
    assert!(restored(&backups, None).await.unwrap() == rows(&original.db, None).await);

    // One that was backed up here while the other went on ends the backups of that.
    let backups = Backups::open_or_create(&original.target("b"), None).await.unwrap();
    backups.save(&original.db, &SaveOptions::default()).await.unwrap();
    original.db.close().await.unwrap();
    let third = folder.path().join("third");
    self::copy(&path, &third);
    let mut original = open(&path, SeededRandom::new(10), 0).await;
    let mut third = open(&third, SeededRandom::new(11), 0).await;
    third.work(5).await;
    original.work(5).await;
    backups.save(&original.db, &SaveOptions::default()).await.unwrap();
    third.work(5).await;
    let saved = backups.save(&third.db, &SaveOptions::default()).await.unwrap();
    assert_eq!(saved.kind, Kind::Full);
    original.work(5).await;
    assert!(backups.save(&original.db, &SaveOptions::default()).await.is_err());
    assert!(restored(&backups, None).await.unwrap() == rows(&third.db, None).await);
}

/// The rows of the original were continued with those of the copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_was_interrupted_goes_on_with_its_database_and_not_with_a_copy() {
    let mut world = World::new(11).await;
    world.work(20).await;
    let World { folder, db, .. } = world;
    db.close().await.unwrap();
    let target = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
    copy(target("db").as_ref(), target("copy").as_ref());
    let original = Database::open(&target("db")).await.unwrap();
    let hashed = original.keyspace("hashed").await.unwrap();
    original.put(&hashed, "only in the original", "1").await.unwrap();
    // A backup of the original that goes on with the keyspace "ordered", the last one.
    let interrupt = async |place: &str| {
        let backups = Backups::open_or_create(&target(place), None).await.unwrap();
        let set = backups.save(&original, &SaveOptions::default()).await.unwrap();
        let path = |folder| target(&format!("{place}/{folder}/{}.json", set.id));
        let note = serde_json::json!({ "set": set, "keyspace": "ordered", "behind": null });
        std::fs::remove_file(path("sets")).unwrap();
        std::fs::create_dir_all(target(&format!("{place}/unfinished"))).unwrap();
        std::fs::write(path("unfinished"), note.to_string()).unwrap();
        (backups, set.through)
    };
    let places = [interrupt("for the copy").await, interrupt("for the original").await];
    let copy = Database::open(&target("copy")).await.unwrap();
    copy.put(&copy.keyspace("ordered").await.unwrap(), "only in the copy", "1").await.unwrap();
    for ((backups, begun), (db, goes_on)) in places.iter().zip([(&copy, false), (&original, true)])
    {
        backups.save(db, &SaveOptions::default()).await.unwrap();
        assert!(restored(backups, None).await.unwrap() == rows(db, None).await);
        assert_eq!(backups.sets().await.unwrap()[0].through == *begun, goes_on);
    }
}

/// It reported success without the rows that were deleted meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_is_stopped_fails_and_can_be_repeated() {
    let mut world = World::new(1).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    world.work(50).await;
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let db = Database::open(&world.target("new")).await.unwrap();
    let stop = |_| {
        let (runtime, stop) =
            (tokio::runtime::Handle::current(), holm_backup::stop_restore(&db, "ordered"));
        tokio::task::block_in_place(|| runtime.block_on(stop)).unwrap();
    };
    let options = RestoreOptions { progress: Some(&stop), ..RestoreOptions::default() };
    let refused = backups.restore(&db, &options).await.unwrap_err().to_string();
    assert!(refused.contains("being deleted"), "{refused}");
    backups.restore(&db, &RestoreOptions::default()).await.unwrap();
    assert_eq!(rows(&db, None).await, rows(&world.db, None).await);
}

/// Both had found the keyspaces empty, and both reported success.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_writes_nothing_once_another_one_has_taken_over() {
    // The second one is of the same moment, or of a later one.
    for is_same in [true, false] {
        let mut world = World::new(1).await;
        let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
        let mut moments = Vec::new();
        for _ in 0..2 {
            world.work(50).await;
            moments.push(backups.save(&world.db, &SaveOptions::default()).await.unwrap().through);
        }
        let db = Database::open(&world.target("new")).await.unwrap();
        let to = moments.last().copied();
        // The first one is about to write its first rows.
        let calls = AtomicU64::new(0);
        let second = |_| {
            if calls.fetch_add(1, Ordering::Relaxed) == 0 {
                let options = RestoreOptions { to, ..RestoreOptions::default() };
                let restore = backups.restore(&db, &options);
                let runtime = tokio::runtime::Handle::current();
                tokio::task::block_in_place(|| runtime.block_on(restore)).unwrap();
            }
        };
        let to = Some(moments[usize::from(is_same)]);
        let options = RestoreOptions { to, progress: Some(&second), ..RestoreOptions::default() };
        let refused = backups.restore(&db, &options).await.unwrap_err().to_string();
        assert!(refused.contains("another restore"), "{refused}");
        assert_eq!(rows(&db, None).await, rows(&world.db, None).await);
        assert!(holm_backup::half_restored(&db).await.unwrap().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_two_databases_in_one_place_are_not_restored_as_one() {
    let (mut first, mut second) = (World::new(1).await, World::new(2).await);
    let mut made = Vec::new();
    for world in [&mut first, &mut second] {
        world.work(5).await;
        let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
        let set = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
        made.push((backups, format!("b/sets/{}.json", set.id)));
    }
    std::fs::copy(second.target(&made[1].1), first.target("b/sets/other.json")).unwrap();
    let refused = restored(&made[0].0, None).await.unwrap_err().to_string();
    assert!(refused.contains("two databases"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_what_no_moment_needs_is_pruned() {
    let mut world = World::new(7).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let full = SaveOptions { is_full: true, ..SaveOptions::default() };
    let mut last = Rows::new();
    for is_full in [true, false, true, false] {
        world.work(50).await;
        let options = if is_full { &full } else { &SaveOptions::default() };
        backups.save(&world.db, options).await.unwrap();
        last = rows(&world.db, None).await;
    }
    assert_eq!(backups.prune(Duration::from_secs(3600)).await.unwrap().sets, 0);
    assert_eq!(backups.prune(Duration::ZERO).await.unwrap().sets, 2);
    assert_eq!(backups.sets().await.unwrap().len(), 2);
    assert!(restored(&backups, None).await.unwrap() == last);
    assert_eq!(backups.prune(Duration::ZERO).await.unwrap().sets, 0);
}
