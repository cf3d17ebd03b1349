//! Files that are deleted, copies that write to the same place, and recoveries.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holm_backup::{Backups, Error, Kind, RestoreOptions, SaveOptions, Set};
use holm_client::Database;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::drill::{World, copy, restored, rows};

async fn saved(seed: u64) -> (World, Backups, Set) {
    let mut world = World::new(seed).await;
    world.work(20).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    let set = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    (world, backups, set)
}

/// Follows a database that is written to. After the first log, `mishap` takes place; returns the
/// error that follows, or "full" if such a backup does.
async fn error_after(backups: &Backups, db: &Database, mishap: impl AsyncFnOnce()) -> String {
    let (tell, mut told) = mpsc::unbounded_channel();
    let tell = |set: Result<&Set, &Error>| {
        _ = tell.send(set.map(|set| set.kind).map_err(ToString::to_string));
    };
    let (every, options) = (Duration::from_millis(1), SaveOptions::default());
    let following = backups.follow(db, every, &options, std::future::pending(), tell);
    let mut following = std::pin::pin!(following);
    let (keyspace, mut mishap) = (db.keyspace("ordered").await.unwrap(), Some(mishap));
    for _ in 0..1000 {
        db.put(&keyspace, "a", "1").await.unwrap();
        let next = tokio::select! {
            biased;
            next = told.recv() => next.unwrap(),
            ended = &mut following => return ended.unwrap_err().to_string(),
        };
        match next {
            Ok(Kind::Log) if mishap.is_some() => mishap.take().unwrap()().await,
            Ok(Kind::Full) if mishap.is_none() => return "full".into(),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
    panic!("it goes on");
}

/// It wrote logs that nothing could be restored from, and all seemed well.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_goes_on_notices_what_is_deleted() {
    let (world, backups, full) = saved(1).await;
    let description = world.target(&format!("b/sets/{}.json", full.id));
    let remove = async || std::fs::remove_file(description).unwrap();
    let said = error_after(&backups, &world.db, remove).await;
    assert!(said.contains("the full backup is missing"), "{said}");
    let wipe = async || std::fs::remove_dir_all(world.target("b")).unwrap();
    let said = error_after(&backups, &world.db, wipe).await;
    assert!(said.contains("the backups that were here are gone"), "{said}");
}

/// Its next log left a gap, which no later look noticed.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_goes_on_notices_that_its_place_has_gone_back() {
    let (world, backups, full) = saved(1).await;
    let put_back = async || {
        for set in backups.sets().await.unwrap().iter().filter(|set| set.id != full.id) {
            std::fs::remove_file(world.target(&format!("b/sets/{}.json", set.id))).unwrap();
        }
    };
    let said = error_after(&backups, &world.db, put_back).await;
    assert!(said.contains("the newest sets are gone"), "{said}");
    assert_eq!(backups.save(&world.db, &SaveOptions::default()).await.unwrap().kind, Kind::Full);
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
}

/// It went on with the image of a disk, and a restore had the rows of both histories.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_goes_on_notices_that_its_database_has_gone_back() {
    let (world, backups, full) = saved(1).await;
    let (db, name) = (&world.db, backups.hold_name());
    let put_back = async || db.hold(&name, full.through, None).await.unwrap();
    let said = error_after(&backups, db, put_back).await;
    assert!(said.contains("has gone back"), "{said}");
    assert_eq!(backups.save(db, &SaveOptions::default()).await.unwrap().kind, Kind::Full);
}

/// It took a watch for each, until the server had none left for its clients.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_goes_on_gives_its_watches_up_once_there_are_many_keyspaces() {
    let (world, backups, _) = saved(1).await;
    let create = async || {
        for number in 0..500 {
            world.db.keyspace(&format!("k{number}")).await.unwrap();
        }
    };
    let said = error_after(&backups, &world.db, create).await;
    assert!(said.contains("more than 500 keyspaces"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_note_that_cannot_be_read_does_not_stop_a_pruning() {
    let (world, backups, _) = saved(2).await;
    let note = world.target("b/unfinished/1.json");
    std::fs::create_dir_all(world.target("b/unfinished")).unwrap();
    std::fs::write(&note, "x").unwrap();
    std::fs::File::open(&note).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    backups.prune(Duration::from_secs(60)).await.unwrap();
    assert!(!Path::new(&note).exists());
}

/// Restores had rows that the cluster had lost, and lacked those whose deletion it had lost.
#[tokio::test(flavor = "multi_thread")]
async fn the_backup_after_a_recovery_is_full() {
    let (world, backups, _) = saved(2).await;
    let recover = async || holm_backup::note_recovery(&world.db).await.unwrap();
    let said = error_after(&backups, &world.db, recover).await;
    assert!(said.contains("was recovered"), "{said}");
    for kind in [Kind::Full, Kind::Changes] {
        assert_eq!(backups.save(&world.db, &SaveOptions::default()).await.unwrap().kind, kind);
    }
}

/// Returns a database that is backed up, and a copy of it.
async fn twins(world: World) -> (TempDir, [Database; 2]) {
    let (path, other) = (world.target("db"), world.target("copy"));
    world.db.close().await.unwrap();
    copy(Path::new(&path), Path::new(&other));
    let twins = [Database::open(&path).await.unwrap(), Database::open(&other).await.unwrap()];
    (world.folder, twins)
}

/// A restore had the rows of the copy, and the later changes of the original.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_goes_on_does_not_build_on_that_of_a_copy() {
    let (world, backups, _) = saved(6).await;
    let (_folder, [original, copy]) = twins(world).await;
    let save_copy = async || {
        copy.put(&copy.keyspace("ordered").await.unwrap(), "b", "1").await.unwrap();
        backups.save(&copy, &SaveOptions::default()).await.unwrap();
    };
    assert_eq!(error_after(&backups, &original, save_copy).await, "full");
    assert!(restored(&backups, None).await.unwrap() == rows(&original, None).await);
}

/// Both went on, and a restore had the rows of the one that had written last.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_copies_that_go_on_in_one_place_is_refused() {
    let (world, backups, _) = saved(7).await;
    let ((_folder, [one, other]), options) = (twins(world).await, SaveOptions::default());
    let every = Duration::from_millis(1);
    let follow = |db| backups.follow(db, every, &options, std::future::pending(), |_| {});
    let write = async {
        for db in [&one, &other].into_iter().cycle().take(20_000) {
            db.put(&db.keyspace("ordered").await.unwrap(), "a", "1").await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let ended = tokio::select! {
        ended = follow(&one) => ended,
        ended = follow(&other) => ended,
        () = write => panic!("both go on"),
    };
    assert!(ended.unwrap_err().to_string().contains("is a copy"));
}

/// It was taken, and the original was refused from then on.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_from_before_the_first_backup_is_refused() {
    let mut world = World::new(3).await;
    world.work(5).await;
    let (path, other, place) = (world.target("db"), world.target("copy"), world.target("b"));
    world.db.close().await.unwrap();
    copy(Path::new(&path), Path::new(&other));
    let backups = Backups::open_or_create(&place, None).await.unwrap();
    let original = Database::open(&path).await.unwrap();
    backups.save(&original, &SaveOptions::default()).await.unwrap();
    let copy = Database::open(&other).await.unwrap();
    copy.put(&copy.keyspace("ordered").await.unwrap(), "a", "1").await.unwrap();
    let said = backups.check_is_for(&copy).await.unwrap_err().to_string();
    assert!(said.contains("is a copy"), "{said}");
    // The original may have let go.
    for hold in original.holds().await.unwrap() {
        original.release_hold(&hold.name).await.unwrap();
    }
    assert_eq!(backups.save(&original, &SaveOptions::default()).await.unwrap().kind, Kind::Full);
}

/// The last good backup was pruned, and changes were built on one without rows.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_relies_on_a_backup_that_lacks_a_file() {
    let (mut world, backups, good) = saved(4).await;
    world.work(20).await;
    let all = SaveOptions { is_full: true, ..SaveOptions::default() };
    let bad = backups.save(&world.db, &all).await.unwrap();
    let first = world.target(&format!("b/parts/{}-000000", good.id));
    std::fs::rename(&first, world.target("aside")).unwrap();
    assert_eq!(backups.prune(Duration::from_secs(3600)).await.unwrap().sets, 0, "it may return");
    std::fs::rename(world.target("aside"), &first).unwrap();
    std::fs::remove_file(world.target(&format!("b/parts/{}-000000", bad.id))).unwrap();
    assert_eq!(backups.prune(Duration::ZERO).await.unwrap().sets, 0);
    restored(&backups, Some(good.through)).await.unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
    std::fs::remove_dir_all(world.target("b/sets")).unwrap();
    let said = backups.verify(|_| {}).await.unwrap_err().to_string();
    assert!(said.contains("there is no backup here"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspaces_that_are_restored_in_part_are_named() {
    let (world, backups, set) = saved(5).await;
    let part = world.target(&format!("b/parts/{}-000000", set.id));
    std::fs::rename(&part, world.target("aside")).unwrap();
    let db = Database::open(&world.target("restored")).await.unwrap();
    backups.restore(&db, &RestoreOptions::default()).await.unwrap_err();
    assert_eq!(holm_backup::half_restored(&db).await.unwrap(), ["hashed", "ordered"]);
    let later = Backups::open_or_create(&world.target("later"), None).await.unwrap();
    let named_by_its_backup = async |folder| {
        later.save(&db, &SaveOptions::default()).await.unwrap();
        let new = Database::open(&world.target(folder)).await.unwrap();
        later.restore(&new, &RestoreOptions::default()).await.unwrap().in_part
    };
    assert_eq!(named_by_its_backup("half").await, ["hashed", "ordered"]);
    std::fs::rename(world.target("aside"), &part).unwrap();
    backups.restore(&db, &RestoreOptions::default()).await.unwrap();
    assert!(named_by_its_backup("whole").await.is_empty());
    assert!(holm_backup::half_restored(&db).await.unwrap().is_empty());
}

/// The delete that would have made room was refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_can_be_stopped_on_a_full_disk() {
    for (backups, stays) in [("b".to_string(), true), ("b".repeat(300), false)] {
        let disk = env::SimDisk::new();
        disk.set_capacity_bytes(24 << 20);
        let environment =
            holm::Environment { disk: Arc::new(disk.clone()), ..holm::Environment::system() };
        let db = Database::from(holm::Options::new().open_in(environment, "db").unwrap());
        let notes = db.keyspace(base::key::RESTORES).await.unwrap();
        let note = serde_json::json!({
            "backups": backups, "to": "", "keyspace": "k", "prefix": [], "is_newest": true,
            "run": "going",
        });
        db.put(&notes, "k", note.to_string()).await.unwrap();
        let rows = db.keyspace("k").await.unwrap();
        disk.set_capacity_bytes(disk.allocated_bytes());
        for bytes in [3000, 1] {
            while db.put(&rows, "row", vec![1; bytes]).await.is_ok() {}
        }
        assert!(db.put(&notes, "k", "{}").await.unwrap_err().is_disk_full());
        holm_backup::stop_restore(&db, "k").await.unwrap();
        let left = db.get(&notes, "k").await.unwrap().unwrap();
        assert_eq!(!left.is_empty(), stays);
        assert!(!String::from_utf8_lossy(&left).contains("going"));
        assert_eq!(holm_backup::half_restored(&db).await.unwrap(), ["k"]);
    }
}

/// It said which moments there are, as if one had been asked for.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_whose_backup_is_gone_says_what_to_do() {
    let (mut world, backups, set) = saved(5).await;
    world.work(5).await;
    std::fs::remove_file(world.target(&format!("b/parts/{}-000000", set.id))).unwrap();
    let db = Database::open(&world.target("restored")).await.unwrap();
    backups.restore(&db, &RestoreOptions::default()).await.unwrap_err();
    db.put(&db.keyspace("ordered").await.unwrap(), "restored", "1").await.unwrap();
    backups.save(&world.db, &SaveOptions { is_full: true, ..Default::default() }).await.unwrap();
    std::fs::remove_file(world.target(&format!("b/sets/{}.json", set.id))).unwrap();
    let refused = backups.restore(&db, &RestoreOptions::default()).await.unwrap_err().to_string();
    assert!(refused.contains("is gone") && refused.contains("delete --all"), "{refused}");
}

/// It succeeded without the rows that were lost, and could not be repeated.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_across_a_recovery_has_to_be_run_again() {
    let (world, backups, _) = saved(5).await;
    let db = Database::open(&world.target("restored")).await.unwrap();
    let recover = |_| {
        let noted = async {
            // A recovery moves the time of the database on.
            db.hold("time", db.now().await?, None).await?;
            holm_backup::note_recovery(&db).await
        };
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(noted)).unwrap();
    };
    let options = RestoreOptions { progress: Some(&recover), ..RestoreOptions::default() };
    let said = backups.restore(&db, &options).await.unwrap_err().to_string();
    assert!(said.contains("was recovered meanwhile"), "{said}");
    backups.restore(&db, &RestoreOptions::default()).await.unwrap();
    assert!(rows(&db, None).await == rows(&world.db, None).await);
}

/// As by a rule of the store for old files. Backups went on, and a restore found none.
#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_the_first_file_is_noticed_and_the_advice_mends_it() {
    let (mut world, backups, _) = saved(12).await;
    let (target, first) = (world.target("b"), world.target("b/holm-backups.json"));
    let lose = async || std::fs::remove_file(&first).unwrap();
    let said = error_after(&backups, &world.db, lose).await;
    assert!(said.contains("it is missing, though there are backups"), "{said}");
    let said = Backups::open_or_create(&target, None).await.err().unwrap().to_string();
    assert!(said.contains("it is missing"), "{said}");
    let said = Backups::open(&target, None).await.err().unwrap().to_string();
    std::fs::write(&first, &said[said.find('{').unwrap()..=said.find('}').unwrap()]).unwrap();
    let backups = Backups::open(&target, None).await.unwrap();
    world.work(5).await;
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
    let sets = backups.sets().await.unwrap();
    assert_eq!(backups.count_incomplete(&sets).await.unwrap(), 0);
    std::fs::remove_dir_all(world.target("b/parts")).unwrap();
    assert!(backups.count_incomplete(&sets).await.unwrap() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_for_a_lost_first_file_knows_of_a_key_that_was_not_named() {
    let world = World::new(13).await;
    let (target, key) = (world.target("b"), world.target("key"));
    std::fs::write(&key, "07".repeat(32)).unwrap();
    let key = holm_backup::Key::read(key.as_ref()).unwrap();
    let backups = Backups::open_or_create(&target, Some(key)).await.unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    std::fs::remove_file(world.target("b/holm-backups.json")).unwrap();
    let said = Backups::open(&target, None).await.err().unwrap().to_string();
    assert!(said.contains("\"sealed\":true"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_notices_a_missing_backup_before_the_last_full_one() {
    let (mut world, backups, first) = saved(14).await;
    for is_full in [false, true] {
        world.work(5).await;
        backups.save(&world.db, &SaveOptions { is_full, ..SaveOptions::default() }).await.unwrap();
    }
    backups.verify(|_| {}).await.unwrap();
    std::fs::remove_file(world.target(&format!("b/sets/{}.json", first.id))).unwrap();
    let said = backups.verify(|_| {}).await.unwrap_err().to_string();
    assert!(said.contains("so 1 backup after it"), "{said}");
    let listed = backups.sets().await.unwrap();
    backups.prune(Duration::ZERO).await.unwrap();
    backups.check_chains(&listed).await.expect("it was listed beside the pruning");
    backups.verify(|_| {}).await.unwrap();
}

/// It passed for a replaced one: backups built on it, and a restore of it never ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_description_counts_like_any_other() {
    let (mut world, backups, first) = saved(15).await;
    let file = |suffix: &str| world.target(&format!("b/sets/{}{suffix}.json", first.id));
    std::fs::rename(file(""), file(" (1)")).unwrap();
    restored(&backups, None).await.unwrap();
    std::fs::remove_file(world.target(&format!("b/parts/{}-000000", first.id))).unwrap();
    world.work(5).await;
    let next = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    assert_eq!(next.kind, Kind::Full);
    assert_matches!(restored(&backups, Some(first.through)).await, Err(Error::Damaged { .. }));
    backups.prune(Duration::ZERO).await.unwrap();
    assert_eq!(backups.sets().await.unwrap(), [next]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_damaged_file_that_stops_a_restore_comes_with_advice() {
    let mut world = World::new(16).await;
    let (target, file) = (world.target("b"), world.target("key"));
    std::fs::write(&file, "07".repeat(32)).unwrap();
    let key = || Some(holm_backup::Key::read(file.as_ref()).unwrap());
    let backups = Backups::open_or_create(&target, key()).await.unwrap();
    let mut sets = Vec::new();
    for _ in 0..2 {
        world.work(5).await;
        let full = SaveOptions { is_full: true, ..SaveOptions::default() };
        sets.push(backups.save(&world.db, &full).await.unwrap());
    }
    for (file, advice) in [
        (format!("parts/{}-000000", sets[1].id), format!("with --to @{}", sets[0].through)),
        (format!("sets/{}.json", sets[0].id), "to use the other backups".into()),
        ("holm-backups.json".into(), "move it elsewhere".into()),
    ] {
        std::fs::write(world.target(&format!("b/{file}")), "x").unwrap();
        let restore = async { restored(&Backups::open(&target, key()).await?, None).await };
        let said = restore.await.unwrap_err().to_string();
        assert!(said.contains(&advice), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_files_are_no_descriptions() {
    let (world, backups, _) = saved(8).await;
    for folder in ["sets", "unfinished"] {
        std::fs::create_dir_all(world.target(&format!("b/{folder}"))).unwrap();
        for name in [".DS_Store", "._1.json", "Thumbs.db", "1.json~"] {
            std::fs::write(world.target(&format!("b/{folder}/{name}")), "x").unwrap();
        }
    }
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_backup_does_not_replace_a_good_one() {
    let (mut world, backups, good) = saved(9).await;
    world.work(5).await;
    let full = SaveOptions { is_full: true, ..SaveOptions::default() };
    let bad = backups.save(&world.db, &full).await.unwrap();
    for file in std::fs::read_dir(world.target("b/parts")).unwrap() {
        let path = file.unwrap().path();
        if path.to_string_lossy().contains(&bad.id) {
            let flipped: Vec<u8> = std::fs::read(&path).unwrap().iter().map(|it| !it).collect();
            std::fs::write(path, flipped).unwrap();
        }
    }
    let found = backups.prune(Duration::ZERO).await.unwrap_err();
    assert_matches!(found, Error::Damaged { .. });
    restored(&backups, Some(good.through)).await.unwrap();
    for made in [Some(Kind::Full), None] {
        let set = backups.replace_damaged(&world.db, &found, &SaveOptions::default()).await;
        assert_eq!(set.unwrap().map(|set| set.kind), made);
    }
    assert_eq!(backups.prune(Duration::ZERO).await.unwrap().sets, 2);
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_backup_that_has_lost_a_file_begins_anew() {
    let (world, backups, set) = saved(11).await;
    let described = world.target(&format!("b/sets/{}.json", set.id));
    let text = std::fs::read_to_string(&described).unwrap();
    let note = format!(r#"{{"set": {text}, "keyspace": "ordered", "behind": "ff"}}"#);
    std::fs::create_dir_all(world.target("b/unfinished")).unwrap();
    std::fs::write(world.target(&format!("b/unfinished/{}.json", set.id)), note).unwrap();
    std::fs::remove_file(described).unwrap();
    std::fs::remove_file(world.target(&format!("b/parts/{}-000000", set.id))).unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    assert!(restored(&backups, None).await.unwrap() == rows(&world.db, None).await);
}

/// A store may refuse to delete it.
#[tokio::test(flavor = "multi_thread")]
async fn the_note_of_a_finished_backup_is_passed_over() {
    let (world, backups, set) = saved(11).await;
    let text = std::fs::read_to_string(world.target(&format!("b/sets/{}.json", set.id))).unwrap();
    // A backup that has gone on has another id than its first note.
    let mut begun: serde_json::Value = serde_json::from_str(&text).unwrap();
    begun["id"] = "0000000000000001".into();
    let note = format!(r#"{{"set": {begun}, "keyspace": "ordered", "behind": "ff"}}"#);
    std::fs::create_dir_all(world.target("b/unfinished")).unwrap();
    std::fs::write(world.target("b/unfinished/1.json"), note).unwrap();
    let all = SaveOptions { is_full: true, ..SaveOptions::default() };
    let next = backups.save(&world.db, &all).await.unwrap();
    assert_eq!((next.kind, backups.sets().await.unwrap().len()), (Kind::Full, 2));
}

/// The database kept a day of old versions for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_fails_before_its_first_file_holds_the_past_only_briefly() {
    let mut world = World::new(12).await;
    world.work(5).await;
    let backups = Backups::open_or_create(&world.target("b"), None).await.unwrap();
    std::fs::remove_dir(world.target("b/parts")).unwrap();
    std::fs::write(world.target("b/parts"), "no folder").unwrap();
    backups.save(&world.db, &SaveOptions::default()).await.unwrap_err();
    let holds = world.db.holds().await.unwrap();
    let [hold] = &holds[..] else { panic!("{holds:?}") };
    assert!(hold.until_ms.unwrap() - hold.from.wall_ms() < 3_600_000, "{hold:?}");
}

/// It said that all was sound, and had not read the rows of that log.
#[tokio::test(flavor = "multi_thread")]
async fn a_check_reads_the_set_that_replaces_one_meanwhile() {
    let (mut world, backups, _) = saved(13).await;
    world.work(5).await;
    let last = backups.save(&world.db, &SaveOptions::default()).await.unwrap();
    let all = SaveOptions { is_full: true, ..SaveOptions::default() };
    let next = backups.save(&world.db, &all).await.unwrap();
    let [gone, new] = [&last, &next].map(|set| world.target(&format!("b/sets/{}.json", set.id)));
    let rows = backups.verify(|_| {}).await.unwrap().rows;
    std::fs::rename(&new, world.target("aside")).unwrap();
    let replace = |_: &_| {
        if std::fs::rename(world.target("aside"), &new).is_ok() {
            std::fs::remove_file(&gone).unwrap();
            std::fs::remove_file(world.target(&format!("b/parts/{}-000000", last.id))).unwrap();
        }
    };
    let checked = backups.verify(replace).await.unwrap();
    assert_eq!((checked.sets, checked.rows), (2, rows - last.rows()));
}
