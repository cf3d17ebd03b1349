//! Backups and restores as a user makes them: of servers, with kills, and in an object store.

use std::assert_matches;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use holm_client::Database;
use serde_json::Value;

use crate::bed::{Bed, HOLM, Said};
use crate::cluster::{can_lose, node, three, until, until_true, wait_for};
use crate::served::Served;
use crate::sharded::{leaders, three_with_shards};

/// Writes rows of a kilobyte that do not compress.
fn fill(bed: &Bed, db: &str, rows: u64) {
    let mut random = 1_u64;
    let mut lines = String::new();
    for row in 0..rows {
        let value = (0..64).map(|_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            format!("{random:016x}")
        });
        let value: String = value.collect();
        lines += &format!("{{\"key\":\"k{row:06}\",\"value\":\"{value}\"}}\n");
    }
    bed.write("rows.jsonl", lines);
    bed.ok(&["--db", db, "import", "rows.jsonl"]);
}

fn export(bed: &Bed, db: &str, keyspace: &str) -> String {
    bed.ok(&["--db", db, "--keyspace", keyspace, "export"])
}

fn sets(bed: &Bed, target: &str) -> Vec<Value> {
    let said = bed.holm(&["backup", "list", target, "-o", "json"], b"");
    let lines = said.out.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
}

#[test]
fn copies_of_a_keyspace_that_is_being_restored_warn() {
    let bed = Bed::new();
    bed.ok(&["--db", "db", "put", "a", "1"]);
    let warn = |folder| {
        let commands = [&["--db", "db", "export"][..], &["--db", "db", "checkpoint", folder]];
        commands.map(|command| bed.holm(command, b"").err.contains("only restored in part"))
    };
    assert_eq!(warn("whole"), [false; 2]);
    bed.ok(&["--db", "db", "--keyspace", "holm.restores", "put", "default", "{}"]);
    assert_eq!(warn("part"), [true; 2]);
}

/// It said "all is well" after a restore was killed.
#[test]
fn the_status_names_a_keyspace_that_is_restored_in_part() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let ask = |command: &[&str]| bed.holm(&[&["--db", &served.url()], command].concat(), b"");
    assert_eq!(ask(&["--keyspace", "holm.restores", "put", "orders", "{}"]).code, 0);
    let said = ask(&["status"]);
    let out = String::from_utf8_lossy(&said.out);
    assert!(out.contains("\"orders\" is only restored in part"), "{out}");
    // A failing health check could have a running restore interrupted.
    assert!(said.code == 0 && !out.contains("all is well"), "{out}");
    let json: Value = serde_json::from_slice(&ask(&["status", "-o", "json"]).out).unwrap();
    assert_eq!(json["restored_in_part"][0], "orders");
    assert_eq!(ask(&["--keyspace", "holm.restores", "delete", "orders"]).code, 0);
    assert!(String::from_utf8_lossy(&ask(&["status"]).out).contains("all is well"));
}

/// It got the rows of the backup as changes, and kept those that were written later.
#[test]
fn a_watch_of_the_original_does_not_go_on_in_a_restored_directory() {
    let bed = Bed::new();
    bed.ok(&["--db", "db", "put", "a", "1"]);
    bed.ok(&["--db", "db", "backup", "target"]);
    let write = |key| {
        let db = holm::Db::open(bed.path.join("db")).unwrap();
        let keys = db.keyspace("default").unwrap();
        let mut txn = db.begin();
        txn.put(&keys, key, "1").unwrap();
        txn.commit().unwrap()
    };
    let before = write("b");
    bed.ok(&["--db", "new", "restore", "target"]);
    let after = write("c");
    let db = holm::Db::open(bed.path.join("new")).unwrap();
    let keys = db.keyspace("default").unwrap();
    for position in [before, after] {
        let resumed = db.watch(&keys, .., holm::WatchFrom::After(position));
        assert!(matches!(resumed, Err(holm::Error::TooOld { .. })), "{:?}", resumed.err());
    }
    // Nor does the copy know which named transactions its rows are from.
    let mut txn = db.transaction().id(holm::TxnId { start: before, home: 1, nonce: 1 }).begin();
    txn.put(&keys, "again", "1").unwrap();
    assert_matches!(txn.commit(), Err(holm::Error::TooOld { .. }));
    db.watch(&keys, .., holm::WatchFrom::After(db.now())).unwrap();
}

#[test]
fn a_restore_fills_the_directory_that_is_there() {
    let bed = Bed::new();
    bed.ok(&["--db", "db", "put", "a", "1"]);
    bed.ok(&["--db", "db", "backup", "target"]);
    for folder in ["linked", "here", "volume/lost+found", "half/restore.unfinished"] {
        std::fs::create_dir_all(bed.path.join(folder)).unwrap();
    }
    std::os::unix::fs::symlink("linked", bed.path.join("link")).unwrap();
    for (named, folder) in [("link", "linked"), ("here/.", "here"), ("volume", "volume")] {
        bed.ok(&["--db", named, "restore", "target"]);
        assert_eq!(bed.ok(&["--db", folder, "get", "a"]).trim(), "1");
    }
    let said = bed.holm(&["--db", "half", "put", "a", "2"], b"");
    assert!(said.code != 0 && said.err.contains("restore again"), "{said:?}");
}

#[test]
fn what_systems_put_into_a_directory_leaves_it_empty() {
    let bed = Bed::new();
    for folder in ["db", "target", "restored", "copy"] {
        for name in [".snapshot", "#recycle", "System Volume Information", "$RECYCLE.BIN"] {
            std::fs::create_dir_all(bed.path.join(folder).join(name)).unwrap();
        }
        std::fs::write(bed.path.join(folder).join(".DS_Store"), "x").unwrap();
    }
    bed.ok(&["--db", "db", "put", "a", "1"]);
    bed.ok(&["--db", "db", "backup", "target"]);
    bed.ok(&["--db", "restored", "restore", "target"]);
    bed.ok(&["--db", "restored", "checkpoint", "copy"]);
    assert_eq!(bed.ok(&["--db", "copy", "get", "a"]).trim(), "1");
}

#[test]
fn repair_mends_what_a_copy_has_left_out() {
    let bed = Bed::new();
    bed.ok(&["--db", "db", "put", "a", "1"]);
    bed.ok(&["--db", "db", "checkpoint", "copy"]);
    std::fs::remove_file(bed.path.join("copy/FORMAT")).unwrap();
    assert!(bed.holm(&["--db", "copy", "get", "a"], b"").err.contains("holm repair"));
    std::fs::remove_dir_all(bed.path.join("copy/wal")).unwrap();
    assert_eq!(bed.holm(&["--db", "copy", "repair", "--yes"], b"").code, 0);
    assert_eq!(bed.ok(&["--db", "copy", "get", "a"]).trim(), "1");
}

#[test]
fn what_was_killed_goes_on() {
    let mut bed = Bed::new();
    fill(&bed, "holm-data", 40_000);
    bed.served = Some(Served::start(&bed, &[]));
    let url = bed.served.as_ref().unwrap().url();
    let files = |name: &str| {
        let found = std::fs::read_dir(bed.path.join("b").join(name)).into_iter().flatten();
        // A file has such a name until it is whole.
        let is_whole = |name: &std::ffi::OsStr| !name.to_string_lossy().contains('#');
        found.filter(|file| is_whole(&file.as_ref().unwrap().file_name())).count()
    };
    let mut backup = bed.start(&["backup", "b", "--rate", "4MiB"]);
    wait_for(|| if files("unfinished") > 0 { Ok(()) } else { Err("no note".into()) });
    backup.kill().unwrap();
    backup.wait().unwrap();
    let (before, sets_before) = (files("parts"), files("sets"));
    assert!(before > 0 && sets_before == 0);
    bed.ok(&["put", "later", "1"]);
    let made = bed.ok(&["backup", "b"]);
    // The one that went on is as old as its beginning.
    assert!(made.contains("changes") && made.contains("1 row in"), "{made}");
    assert_eq!(files("unfinished"), 0);
    assert_eq!(sets(&bed, "b")[0]["rows"], 40_000);
    assert!(!bed.ok(&["holds"]).contains("backing-up"));
    assert!(bed.ok(&["backup", "verify", "b"]).contains("sound: 2 backups with 40,001 rows"));

    // A restore into a new keyspace of the server, interrupted.
    let restore = ["restore", "b", "--only", "default", "--into", "copy"];
    let mut interrupted = bed.start(&restore);
    wait_for(|| {
        let said = bed.holm(&["--keyspace", "copy", "scan", "--limit", "1"], b"");
        if said.out.is_empty() { Err(said.err.into()) } else { Ok(()) }
    });
    interrupted.kill().unwrap();
    interrupted.wait().unwrap();
    bed.ok(&restore);
    assert!(export(&bed, &url, "copy") == export(&bed, &url, "default"));
    let again = bed.holm(&restore, b"");
    assert!(again.code == 1 && again.err.contains("has rows"), "{again:?}");
    // A new directory.
    bed.ok(&["--db", "restored", "restore", "b"]);
    assert!(export(&bed, "restored", "default") == export(&bed, &url, "default"));
    let wrong = bed.holm(&["--db", "other", "restore", "b", "--to", "2001-01-01T00:00:00Z"], b"");
    assert!(wrong.err.contains("the oldest moment that can be restored is"), "{wrong:?}");
    assert!(!bed.path.join("other").exists() && !bed.path.join("other.unfinished").exists());
}

#[test]
fn every_moment_of_a_cluster_can_be_restored() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = nodes[0].url();
    for key in ["a", "m", "z"] {
        bed.ok(&["--db", &url, "put", key, "0"]);
    }
    bed.ok(&["--db", &url, "cluster", "split", "m"]);
    leaders(&bed, &nodes[0], 2);
    let mut following = bed.start(&["--db", &url, "backup", "b", "--follow", "--every", "100ms"]);
    wait_for(|| if sets(&bed, "b").is_empty() { Err("no backup".into()) } else { Ok(()) });
    let mut moments = Vec::new();
    for round in 1..=5 {
        for key in ["a", "m", "late"] {
            let said = bed.ok(&["--db", &url, "put", key, &round.to_string()]);
            moments.push((said.trim().trim_start_matches("ok ").to_string(), round, key));
        }
    }
    let last: u64 = moments.last().unwrap().0.trim_start_matches('@').parse().unwrap();
    wait_for(|| {
        let sets = sets(&bed, "b");
        let through = sets.last().map_or("", |set| set["through_text"].as_str().unwrap());
        if through.parse::<u64>().unwrap() >= last { Ok(()) } else { Err(sets.into()) }
    });
    let stopped = Command::new("kill").args(["-TERM", &following.id().to_string()]).status();
    assert!(stopped.unwrap().success() && following.wait().unwrap().success());
    for (number, (moment, round, key)) in moments.iter().enumerate().step_by(4) {
        let directory = format!("r{number}");
        bed.ok(&["--db", &directory, "restore", "b", "--to", moment]);
        assert_eq!(bed.ok(&["--db", &directory, "get", key]), format!("{round}\n"));
        assert!(
            export(&bed, &directory, "default") == {
                bed.ok(&["--db", &url, "export", "--at", moment])
            }
        );
    }
    bed.ok(&["--db", &url, "delete", "m"]);
    let said = bed.ok(&["--db", &url, "backup", "b"]);
    assert!(said.contains("changes"), "{said}");
    bed.ok(&["--db", "newest", "restore", "b"]);
    assert!(export(&bed, "newest", "default") == export(&bed, &url, "default"));
}

/// A row and its lifetime are in different shards, and a restore joins them by their timestamp.
#[test]
fn lifetimes_are_saved_from_shards_and_restored_into_them() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    let url = nodes[0].url();
    let holm = |db: &str, line: &str| {
        bed.ok(&Vec::from_iter(["--db", db].into_iter().chain(line.split(' '))))
    };
    holm(&url, "keyspaces create events --hash 4");
    let full = ["a 1 --lifetime 1d", "k 1 --lifetime 2d", "m 1 --lifetime 3d", "r 1"];
    let changes = ["k 2", "m 2 --lifetime 4d", "r 2 --lifetime 5d", "z 2"];
    for puts in [full, changes] {
        for put in puts {
            holm(&url, &format!("put {put}"));
            holm(&url, &format!("--keyspace events put {put}"));
        }
        holm(&url, "backup b");
    }
    let directory = bed.path.join("restored").display().to_string();
    holm(&directory, "restore b");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for (name, copy) in [("default", "copy"), ("events", "hashed-copy")] {
        holm(&url, &format!("restore b --only {name} --into {copy}"));
        for (target, name) in [(&directory, name), (&url, copy)] {
            let db = runtime.block_on(Database::open(target)).unwrap();
            let keys = runtime.block_on(db.keyspace(name)).unwrap();
            let days = ["a", "k", "m", "r", "z"].map(|key| {
                let left = runtime.block_on(db.lifetime(&keys, key)).unwrap();
                left.map(|left| (left.as_secs_f64() / 86_400.0).round() as u8)
            });
            assert_eq!(days, [Some(1), None, Some(4), Some(5), None], "{name}");
            runtime.block_on(db.close()).unwrap();
        }
    }
}

#[test]
fn an_object_store_may_be_slow_and_fail() {
    let bed = Bed::new();
    let store = Store::start();
    let holm = |command: &str| {
        let said = Said::from(bed.sh(&format!("{}\nholm {command}", store.settings())));
        (said.code, String::from_utf8(said.out).unwrap())
    };
    for round in 0..7 {
        bed.ok(&["put", "a", &round.to_string()]);
        let (code, said) = holm("backup s3://bucket/folder");
        assert!(code == 0, "{said}");
    }
    let (code, said) = holm("backup verify s3://bucket/folder");
    assert!(code == 0 && said.contains("sound: 7 backups"), "{said}");
    let (code, said) = holm("--db copy restore s3://bucket/folder");
    assert!(code == 0, "{said}");
    assert_eq!(bed.ok(&["--db", "copy", "get", "a"]), "6\n");
    let (code, said) = holm("backup s3://bucket/folder --full");
    assert!(code == 0, "{said}");
    let (code, said) = holm("backup prune s3://bucket/folder --keep 1ms");
    assert!(code == 0 && said.contains("7 backups deleted"), "{said}");
    let (_, said) = holm("backup list s3://bucket/folder");
    let (_, hold) = said.trim_end().rsplit_once(' ').unwrap();
    assert!(hold.starts_with("backup.") && bed.ok(&["holds"]).contains(hold), "{said}");
    let (code, said) = holm("backup list s3://bucket/other");
    assert!(code == 1 && said.contains("there are no backups here"), "{said}");
    // As "Create folder" in the console of a store leaves it.
    store.files.lock().unwrap().insert("made/".into(), Vec::new());
    let (code, said) = holm("backup s3://bucket/made");
    assert!(code == 0, "{said}");
    let (code, said) = holm("backup s3://bucket");
    assert!(code == 1 && said.contains("something else here, \"folder/"), "{said}");
    let (code, said) = holm("backup list s3://basket/folder");
    assert!(code != 0 && said.contains("NoSuchBucket"), "{said}");
    let files = store.files.lock().unwrap();
    assert_eq!(files.keys().filter(|name| name.starts_with("folder/sets/")).count(), 1);
    assert!(!said.contains("secret"));
}

#[test]
fn a_second_signal_ends_a_backup_whose_store_hangs() {
    let (bed, store) = (Bed::new(), Store::start());
    let served = Served::start(&bed, &[]);
    bed.ok(&["--db", &served.url(), "put", "a", "1"]);
    let mut following = store.follow(&bed, &served, "");
    let _hangs = store.files.lock().unwrap();
    bed.ok(&["--db", &served.url(), "put", "a", "2"]);
    let mut said = BufReader::new(following.stderr.take().unwrap()).lines();
    for expected in ["another signal ends this", "run the backup again"] {
        bed.sh(&format!("kill {}", following.id()));
        assert!(said.any(|line| line.unwrap().contains(expected)), "{expected}");
    }
    assert_eq!(following.wait().unwrap().code(), Some(1));
}

/// It began anew with all rows, and the moments in between were lost.
#[test]
fn a_log_that_was_stored_without_an_answer_leaves_no_gap() {
    let (bed, store) = (Bed::new(), Store::start_flaky(false));
    let served = Served::start(&bed, &[]);
    let put = |value| bed.ok(&["--db", &served.url(), "put", "a", value]);
    put("1");
    let mut following = store.follow(&bed, &served, "--every 50ms");
    store.files.lock().unwrap().insert(FAILS_LOGS.into(), Vec::new());
    put("2");
    let mut said = BufReader::new(following.stderr.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("trying again")));
    let [moment, _] = ["3", "4"].map(put);
    store.files.lock().unwrap().remove(FAILS_LOGS);
    let holm = |line: &str| Said::from(bed.sh(&format!("{}\nholm {line}", store.settings())));
    let restore = format!("--db copy restore s3://bucket --to {}", moment.replace("ok ", ""));
    let mut last = String::new();
    wait_for(|| {
        last = String::from_utf8(holm(&restore).out).unwrap();
        if last.contains("the newest moment") { Err(last.clone().into()) } else { Ok(()) }
    });
    following.kill().unwrap();
    following.wait().unwrap();
    assert_eq!(bed.holm(&["--db", "copy", "get", "a"], b"").out, b"3\n", "{last}");
}

/// Each backup that failed ended the pruning, which had not read the last full backup yet.
#[test]
fn a_server_frees_a_target_that_is_full() {
    let (bed, store) = (Bed::new(), Store::start_flaky(false));
    let (endpoint, target) = (format!("http://{}", store.address), "s3://bucket/folder");
    let mut served = Served::start(&bed, &[]);
    for value in ["1", "2"] {
        bed.ok(&["--db", &served.url(), "put", "a", value]);
        let backup =
            format!("{}\nholm --db {} backup {target} --full", store.settings(), served.url());
        assert_eq!(Said::from(bed.sh(&backup)).code, 0);
    }
    served.signal("-TERM");
    served.wait();
    store.files.lock().unwrap().insert(IS_FULL.into(), Vec::new());
    let variables = [
        ("AWS_ENDPOINT", &*endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "me"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let settings = ["--backup", target, "--backup-every", "1h", "--backup-keep", "1ms"];
    let mut served = Served::start_with(&bed, &variables, &settings);
    assert_eq!(served.log_to("backups_pruned")["sets"], 1);
}

/// It backed up the database that answered there, and said that all is well.
#[test]
fn a_server_backs_up_itself_wherever_its_advertised_address_leads() {
    let bed = Bed::new();
    for name in ["own", "other"] {
        bed.ok(&["--db", name, "put", "who", name]);
    }
    let other = node(&bed, "other", &[]);
    let settings = ["--advertise", &other.address, "--backup", "target"];
    node(&bed, "own", &settings).log_to("backup");
    bed.ok(&["--db", "new", "restore", "target"]);
    assert_eq!(bed.ok(&["--db", "new", "get", "who"]).trim(), "own");
}

#[test]
fn the_next_leader_goes_on_with_the_backups_of_a_cluster() {
    let bed = Bed::new();
    let settings = ["--backup", "target", "--backup-every", "1s"];
    let mut nodes = vec![node(&bed, "n1", &settings)];
    let first = nodes[0].address.clone();
    let joining = [&settings[..], &["--join", &first]].concat();
    nodes.extend(["n2", "n3"].map(|name| node(&bed, name, &joining)));
    until(&bed, &nodes[0], can_lose(1));
    bed.ok(&["--db", &nodes[0].url(), "keyspaces", "create", "default", "--split-at", "m"]);
    let write_and_restore = |through: &Served, keys: [&str; 2]| {
        let url = through.url();
        keys.iter().for_each(|key| _ = bed.ok(&["--db", &url, "put", key, "1"]));
        let rows = export(&bed, &url, "default");
        until_true("a backup with these rows", || {
            bed.sh("rm -rf copy; holm --db copy restore target").status.success()
                && export(&bed, "copy", "default") == rows
        });
    };
    write_and_restore(&nodes[0], ["a", "x"]);
    let leader = until(&bed, &nodes[0], can_lose(1))["leader"].clone();
    let leads = |it: &Served| until(&bed, it, |_| true)["node"] == leader;
    drop(nodes.remove(nodes.iter().position(leads).unwrap()));
    write_and_restore(&nodes[0], ["b", "y"]);
    bed.ok(&["backup", "verify", "target"]);
}

/// It waited for all of `--drain`, and refused other work meanwhile.
#[test]
fn a_server_that_stops_does_not_wait_for_its_own_backup() {
    let bed = Bed::new();
    fill(&bed, "holm-data", 3000);
    let settings = ["--backup", "target", "--backup-rate", "1KiB", "--drain", "1d"];
    let mut served = Served::start(&bed, &settings);
    let is_reading = || served.page("/metrics").1.contains("holm_transactions_open 1");
    until_true("the server keeps the snapshot of a backup", is_reading);
    served.signal("-TERM");
    until_true("the server has ended", || served.exit_code() == Some(0));
}

/// It counted as failed, so a server made a new one every ten seconds.
#[test]
fn a_backup_is_made_in_a_store_that_deletes_nothing() {
    let (bed, store) = (Bed::new(), Store::start_flaky(false));
    let holm = |line: &str| Said::from(bed.sh(&format!("{}\nholm {line}", store.settings())));
    store.files.lock().unwrap().insert(KEEPS_ALL.into(), Vec::new());
    for value in ["1", "2"] {
        bed.ok(&["put", "a", value]);
        let said = holm("backup s3://bucket/folder --full");
        assert_eq!(said.code, 0, "{said:?}");
    }
    assert_eq!(holm("--db copy restore s3://bucket/folder").code, 0);
    assert_eq!(bed.ok(&["--db", "copy", "get", "a"]), "2\n");
}

/// While a store has this file, it takes no other, and is slow with parts. A deletion ends that.
const IS_FULL: &str = "is-full";

/// While a store has this file, it refuses deletions.
const KEEPS_ALL: &str = "keeps-all";

/// While a store has this file, it keeps each description of a log, and says that it does not.
const FAILS_LOGS: &str = "fails-logs";

/// An object store that speaks as much of S3 as backups need. It lists in short pages, answers some
/// requests late, some with an error after it has carried them out, and some in part or not at
/// all.
struct Store {
    address: String,
    files: Arc<Mutex<std::collections::BTreeMap<String, Vec<u8>>>>,
}

impl Store {
    fn start() -> Store {
        Store::start_flaky(true)
    }

    fn start_flaky(is_flaky: bool) -> Store {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let files = Arc::default();
        let store = Store { address, files: Arc::clone(&files) };
        thread::spawn(move || {
            for (number, stream) in listener.incoming().enumerate() {
                let files = Arc::clone(&files);
                let number = if is_flaky { number } else { 0 };
                thread::spawn(move || answer(stream.unwrap(), number, &files));
            }
        });
        store
    }

    /// Starts a backup that goes on, and waits for its first one.
    fn follow(&self, bed: &Bed, served: &Served, options: &str) -> Child {
        let mut command = bed.command("sh");
        let follow =
            format!("exec {HOLM} --db {} backup s3://bucket --follow {options}", served.url());
        command.args(["-c", &format!("{}\n{follow}", self.settings())]);
        let mut following = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let first = BufReader::new(following.stdout.as_mut().unwrap()).lines().next();
        assert!(first.unwrap().unwrap().contains("all rows"));
        following
    }

    /// Returns the line with which a shell finds it.
    fn settings(&self) -> String {
        format!(
            "export AWS_ENDPOINT=http://{} AWS_ALLOW_HTTP=true AWS_REGION=here \
             AWS_ACCESS_KEY_ID=me AWS_SECRET_ACCESS_KEY=secret",
            self.address
        )
    }
}

fn answer(
    mut stream: TcpStream,
    number: usize,
    files: &Mutex<std::collections::BTreeMap<String, Vec<u8>>>,
) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let (mut head, mut len) = (Vec::new(), 0);
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or_default() == 0 {
            return;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            len = value.trim().parse().unwrap();
        }
        if line == "\r\n" {
            break;
        }
        head.push(line);
    }
    assert!(head.iter().any(|line| line.to_lowercase().starts_with("authorization:")));
    let mut body = vec![0; len];
    reader.read_exact(&mut body).unwrap();
    let mut request = head[0].split(' ');
    let (method, target) = (request.next().unwrap(), request.next().unwrap());
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let name = path.trim_start_matches("/bucket").trim_start_matches('/').to_string();
    let mut files = files.lock().unwrap();
    let (status, found) = match method {
        _ if !path.starts_with("/bucket") => {
            ("404 Not Found", b"<Error><Code>NoSuchBucket</Code></Error>".to_vec())
        }
        "PUT" if files.contains_key(IS_FULL) => ("403 Forbidden", Vec::new()),
        "DELETE" if files.contains_key(KEEPS_ALL) => ("403 Forbidden", Vec::new()),
        "PUT" => {
            let fails = name.contains("sets/log") && files.contains_key(FAILS_LOGS);
            files.insert(name.clone(), body);
            (if fails { "400 Bad Request" } else { "200 OK" }, Vec::new())
        }
        "DELETE" => {
            files.remove(&name);
            files.remove(IS_FULL);
            ("204 No Content", Vec::new())
        }
        _ if name.is_empty() => ("200 OK", list(&files, query)),
        _ => match files.get(&name) {
            Some(found) => ("200 OK", found.clone()),
            None => ("404 Not Found", Vec::new()),
        },
    };
    let is_slow = files.contains_key(IS_FULL) && method == "GET" && name.contains("parts/");
    drop(files);
    if is_slow {
        thread::sleep(Duration::from_secs(1));
    }
    if number % 11 == 5 {
        return;
    }
    if number % 4 == 1 {
        thread::sleep(Duration::from_millis(20));
    }
    // The library of the stores gives up after eleven attempts.
    let is_busy = number % 9 == 4 || (20..33).contains(&number);
    let status = if is_busy { "503 Slow Down" } else { status };
    let head = format!(
        "HTTP/1.1 {status}\r\nconnection: close\r\netag: \"1\"\r\n\
         last-modified: Fri, 18 Dec 2026 09:30:00 GMT\r\n"
    );
    let len = if status.starts_with("204") {
        String::new()
    } else {
        format!("content-length: {}\r\n", found.len())
    };
    _ = stream.write_all(format!("{head}{len}\r\n").as_bytes());
    let is_cut = !query.is_empty() && number % 13 == 7;
    _ = stream.write_all(&found[..if is_cut { found.len() / 2 } else { found.len() }]);
}

/// Returns a page of two names.
fn list(files: &std::collections::BTreeMap<String, Vec<u8>>, query: &str) -> Vec<u8> {
    let value = |name: &str| {
        let found = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        found.unwrap_or_default().replace("%2F", "/")
    };
    let (prefix, after) = (value("prefix"), value("continuation-token"));
    let names = files.keys().filter(|name| name.starts_with(&prefix) && **name > after);
    let names: Vec<&String> = names.take(3).collect();
    let page = &names[..names.len().min(2)];
    let mut text = "<ListBucketResult>".to_string();
    for name in page {
        let len = files[*name].len();
        text += &format!(
            "<Contents><Key>{name}</Key><Size>{len}</Size><ETag>\"1\"</ETag>\
             <LastModified>2026-12-18T09:30:00.000Z</LastModified></Contents>"
        );
    }
    if names.len() > page.len() {
        text += &format!("<NextContinuationToken>{}</NextContinuationToken>", page[1]);
    }
    text += &format!("<IsTruncated>{}</IsTruncated></ListBucketResult>", names.len() > page.len());
    text.into_bytes()
}

/// It made a backup in a directory with the name of the task.
#[test]
fn options_may_stand_before_a_task() {
    let bed = Bed::new();
    bed.write("key", "7".repeat(64));
    bed.ok(&["put", "a", "1"]);
    let backup = |rest: &[&str]| bed.holm(&[&["backup", "--key-file", "key"], rest].concat(), b"");
    assert_eq!(backup(&["saved"]).code, 0);
    for task in ["list", "verify"] {
        assert_eq!(backup(&[task, "saved"]).code, 0);
        for option in ["--full", "--every=5s", "--keep-for=1d"] {
            assert_eq!(backup(&[option, task, "saved"]).code, 2);
        }
        assert_eq!(backup(&[task]).code, 2);
        assert!(!bed.path.join(task).exists());
    }
}

#[test]
fn a_restore_of_one_keyspace_says_which_names_it_cannot_take() {
    let bed = Bed::new();
    bed.ok(&["--db", "db", "shell"]);
    let refusal = |into| {
        bed.ok(&["--db", "db", "backup", "target"]);
        bed.holm(&["--db", "db", "restore", "target", "--only", "default", "--into", into], b"").err
    };
    let said = refusal("copy");
    assert!(said.contains("there were none"), "{said}");
    bed.ok(&["--db", "db", "put", "a", "1"]);
    let said = refusal("holm.restores");
    assert!(said.contains("choose another name"), "{said}");
}

/// The rows could be read by all users, in a directory that was there already.
#[test]
fn backups_are_closed_to_other_users_and_no_file_is_taken_for_them() {
    use std::os::unix::fs::PermissionsExt;

    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    // A first backup that has failed leaves such folders.
    std::fs::create_dir_all(bed.path.join("mounted/unfinished")).unwrap();
    bed.ok(&["backup", "mounted"]);
    for folder in ["mounted/sets", "mounted/parts"] {
        assert_eq!(bed.path.join(folder).metadata().unwrap().permissions().mode() & 0o7, 0);
    }
    bed.ok(&["export", "rows.csv"]);
    for command in [&["backup", "rows.csv"][..], &["--db", "new", "restore", "rows.csv"]] {
        let said = bed.holm(command, b"");
        assert!(said.code == 1 && said.err.contains("this is a file"), "{said:?}");
    }
}
