//! The API of etcd on a node of a cluster of real processes, through its JSON gateway.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use crate::bed::Bed;
use crate::cluster::{can_lose, lead, node, three_in, until, wait_for};
use crate::served::{Served, page};
use crate::sharded::leaders;

pub(crate) fn post(address: &str, path: &str, body: &Value) -> Value {
    let (mut stream, body) = (TcpStream::connect(address).unwrap(), body.to_string());
    let head = format!("host: a\r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(stream, "POST /v3/{path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (_, text) = answer.split_once("\r\n\r\n").unwrap();
    serde_json::from_str(text).unwrap_or_else(|_| panic!("{answer}"))
}

/// Starts a server with the API of etcd. Returns it, and the address of that API.
fn serve(bed: &Bed, directory: &str) -> (Served, String) {
    let mut served = node(bed, directory, &["--etcd", "127.0.0.1:0"]);
    let url = served.log_to("etcd")["address"].as_str().unwrap().to_string();
    (served, url.strip_prefix("http://").unwrap().to_string())
}

#[test]
fn a_node_without_a_quorum_answers_serializable_reads_under_its_own_id() {
    for splits in [&[][..], &["h", "q"]] {
        let bed = Bed::new();
        let [first, second, mut third] =
            three_in(&bed, ["n1", "n2", "n3"], &["--etcd", "127.0.0.1:0"]);
        let url = third.log_to("etcd")["address"].as_str().unwrap().to_string();
        let address = url.strip_prefix("http://").unwrap();
        // "a" and "1".
        post(address, "kv/put", &json!({"key": "YQ==", "value": "MQ=="}));
        for key in splits {
            bed.ok(&["--db", &first.url(), "put", key, "0"]);
            bed.ok(&["--db", &first.url(), "cluster", "split", key]);
        }
        let listed = wait_for(|| {
            let listed = post(address, "cluster/member/list", &json!({}));
            if listed["members"][0]["name"] == "holm-3" { Ok(listed) } else { Err(listed) }
        });
        // This put needs the third node, which learns with it that the first one is committed.
        drop(second);
        post(address, "kv/put", &json!({"key": "Yw==", "value": "MQ=="}));
        drop(first);
        let range = json!({"key": "YQ==", "range_end": "Yg==", "serializable": true});
        let found = post(address, "kv/range", &range);
        assert_eq!(found["kvs"][0]["value"], "MQ==", "{found}");
        assert_eq!(found["header"]["member_id"], listed["members"][0]["ID"]);
        let viewed = post(address, "kv/txn", &json!({"success": [{"request_range": range}]}));
        assert_eq!(viewed["responses"][0]["response_range"]["kvs"], found["kvs"], "{viewed}");
    }
}

/// All revisions had the newest values, and those after the backup were given again.
#[test]
fn in_a_restored_database_earlier_revisions_are_compacted() {
    let bed = Bed::new();
    let put =
        |address: &str, value| post(address, "kv/put", &json!({"key": "YQ==", "value": value}));
    let (original, address) = serve(&bed, "db");
    ["MQ==", "Mg=="].into_iter().for_each(|value| _ = put(&address, value));
    bed.ok(&["--db", &original.url(), "backup", "target"]);
    // As if it had served this API before.
    bed.ok(&["--db", "used", "put", "other", "1"]);
    bed.ok(&["--db", "used", "holds", "set", "etcd"]);
    bed.ok(&["--db", "used", "delete", "other"]);
    for name in ["new", "used"] {
        bed.ok(&["--db", name, "restore", "target"]);
        let (_restored, address) = serve(&bed, name);
        let next = put(&address, "Mw==");
        let next: u64 = next["header"]["revision"].as_str().unwrap().parse().unwrap();
        assert!((1 << 40..10u64.pow(14)).contains(&next), "{name}: {next}");
        let at = |revision: u64| {
            post(&address, "kv/range", &json!({"key": "YQ==", "revision": revision}))
        };
        assert!(at(2).to_string().contains("has been compacted"), "{name}: {}", at(2));
        assert_eq!([next - 1, next].map(|it| at(it)["kvs"][0]["value"].clone()), ["Mg==", "Mw=="]);
    }
}

/// It gave the revisions from 2 on again, and watches that went on missed them.
#[test]
fn the_revision_jumps_in_a_backup_from_before_the_first_key() {
    let bed = Bed::new();
    let (original, address) = serve(&bed, "db");
    crate::cluster::until_true("it is a member", || {
        post(&address, "cluster/member/list", &json!({}));
        !bed.ok(&["--db", &original.url(), "--keyspace", "etcd-members", "scan"]).is_empty()
    });
    bed.ok(&["--db", &original.url(), "backup", "target"]);
    bed.ok(&["--db", "new", "restore", "target"]);
    let (_restored, restored) = serve(&bed, "new");
    let [first, next] = [address, restored].map(|address| {
        let put = post(&address, "kv/put", &json!({"key": "YQ==", "value": "MQ=="}));
        put["header"]["revision"].as_str().unwrap().parse::<u64>().unwrap()
    });
    assert!(first == 2 && next > 1 << 40, "{first} {next}");
}

/// It was taken, and the next import did not notice.
#[test]
fn imported_rows_are_not_deleted_behind_the_api() {
    let bed = Bed::new();
    let (_source, address) = serve(&bed, "source");
    post(&address, "kv/put", &json!({"key": "YQ==", "value": "MQ=="}));
    bed.ok(&["--db", "db", "import", "--from", &format!("etcd://{address}")]);
    let said = bed.holm(&["--db", "db", "--keyspace", "etcd", "delete", "--all"], b"");
    assert!(said.code == 1 && said.err.contains("holds release etcd"), "{said:?}");
}

/// The server gave revisions again, and without its head it asked for no login.
#[test]
fn its_rows_are_replaced_only_while_no_server_has_them() {
    let bed = Bed::new();
    let (served, address) = serve(&bed, "db");
    let url = served.url();
    post(&address, "kv/put", &json!({"key": "YQ==", "value": "MQ=="}));
    bed.ok(&["--db", &url, "backup", "target"]);
    post(&address, "kv/deleterange", &json!({"key": "YQ=="}));
    post(&address, "cluster/member/list", &json!({}));
    let restore = ["restore", "target", "--only", "etcd"];
    let delete = ["--keyspace", "etcd-revisions", "delete", "--all"];
    bed.write("rows.jsonl", br#"{"key":"a","value":"1"}"#);
    let import = ["--keyspace", "etcd", "import", "rows.jsonl"];
    let is_refused = |db: &str| {
        for command in [restore, delete, import, ["restore", "target", "--only", "etcd-leases"]] {
            let said = bed.holm(&[&["--db", db], &command[..]].concat(), b"");
            assert!(said.code == 1 && said.err.contains("holds release etcd"), "{said:?}");
        }
    };
    is_refused(&url);
    bed.ok(&["--db", &url, "restore", "target", "--only", "etcd", "--into", "copy"]);
    drop(served);
    is_refused("db");
    for command in [&["holds", "release", "etcd"][..], &delete, &restore] {
        bed.ok(&[&["--db", "db"], command].concat());
    }
    let (_served, address) = serve(&bed, "db");
    let found = post(&address, "kv/range", &json!({"key": "YQ=="}));
    assert_eq!(found["kvs"][0]["value"], "MQ==", "{found}");
    assert!(found["header"]["revision"].as_str().unwrap().len() > 10, "{found}");
}

/// Its client was told that the lease had ended, and two seconds later it had an hour.
#[test]
fn the_lease_of_a_restored_key_is_there_from_the_first_answer() {
    let bed = Bed::new();
    let (served, address) = serve(&bed, "db");
    post(&address, "lease/grant", &json!({"ID": 7, "TTL": 600}));
    post(&address, "kv/put", &json!({"key": b"/app/a", "value": [], "lease": 7}));
    bed.ok(&["--db", &served.url(), "backup", "target"]);
    let restore = |into, prefix| {
        bed.holm(&["--db", into, "restore", "target", "--only", "etcd", "--prefix", prefix], b"")
            .err
    };
    let said = restore("none", "/app/");
    assert!(said.contains(r"--prefix '\x01/app/'") && said.contains("no key with this"), "{said}");
    assert_eq!(restore("copy", r"\x01/app/"), "");
    let (_served, address) = serve(&bed, "copy");
    let lease = post(&address, "lease/timetolive", &json!({"ID": 7, "keys": true}));
    assert_eq!([&lease["grantedTTL"], &lease["keys"][0]], ["3600", "L2FwcC9h"], "{lease}");
}

#[test]
fn a_server_compacts_by_itself_if_it_is_told_to() {
    let bed = Bed::new();
    let mut served = node(&bed, "db", &["--etcd", "127.0.0.1:0", "--etcd-keep", "1ms"]);
    let url = served.log_to("etcd")["address"].as_str().unwrap().to_string();
    let address = url.strip_prefix("http://").unwrap();
    (0..2).for_each(|_| _ = post(address, "kv/put", &json!({"key": "YQ==", "value": "MQ=="})));
    wait_for(|| {
        let (_, page) = page(address, "/metrics");
        if page.contains("etcd_debugging_mvcc_compact_revision 3") {
            Ok(())
        } else {
            Err(page.into())
        }
    });
    let refused = post(address, "kv/range", &json!({"key": "YQ==", "revision": 2}));
    assert!(refused.to_string().contains("has been compacted"), "{refused}");
}

/// Returns how many requests a node has given to the leader.
fn relayed(address: &str) -> u64 {
    let (_, page) = page(address, "/metrics");
    let count = page.lines().find_map(|it| it.strip_prefix("holm_etcd_requests_relayed_total "));
    count.unwrap().parse().unwrap()
}

#[test]
fn no_node_keeps_the_others_from_writing() {
    const PUTS: usize = 300;
    let bed = Bed::new();
    let first = node(&bed, "n1", &["--etcd", "127.0.0.1:0"]);
    let join = ["--etcd", "127.0.0.1:0", "--join", &first.address];
    let [second, third] = ["n2", "n3"].map(|name| node(&bed, name, &join));
    until(&bed, &first, can_lose(1));
    let mut nodes = [first, second, third];
    let urls =
        nodes.each_mut().map(|it| it.log_to("etcd")["address"].as_str().unwrap().to_string());
    let addresses = urls.each_ref().map(|url| url.strip_prefix("http://").unwrap());
    let put = |address, key| {
        let done = post(address, "kv/put", &json!({"key": key, "value": "MQ=="}));
        done["header"]["revision"].as_str().map(String::from)
    };
    addresses.iter().for_each(|address| _ = put(address, "YQ=="));
    let write_at_all = || {
        let (counts, revisions) = ([0, 0, 0].map(AtomicUsize::new), &Mutex::new(HashSet::new()));
        let all = || counts.iter().map(|count| count.load(Ordering::Relaxed));
        std::thread::scope(|threads| {
            for (client, key) in ["YWFh", "YmJi", "Y2Nj", "ZGRk", "ZWVl", "ZmZm"].iter().enumerate()
            {
                let (address, count) = (addresses[client % 3], &counts[client % 3]);
                threads.spawn(move || {
                    while all().sum::<usize>() < PUTS {
                        let Some(revision) = put(address, key) else { continue };
                        assert!(revisions.lock().unwrap().insert(revision));
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        });
        assert!(all().all(|count| count > PUTS / 15), "{counts:?}");
        addresses.map(relayed).iter().sum::<u64>()
    };
    let in_one_shard = write_at_all();
    bed.ok(&["--db", &nodes[0].url(), "--keyspace", "etcd-revisions", "cluster", "split"]);
    leaders(&bed, &nodes[0], 2);
    assert!(in_one_shard > 0 && write_at_all() > in_one_shard);
}

/// Revisions that only the lost nodes had were given a second time.
#[test]
fn after_a_recovery_no_revision_is_given_again() {
    let bed = Bed::new();
    let [first, second, mut third] = three_in(&bed, ["n1", "n2", "n3"], &["--etcd", "127.0.0.1:0"]);
    let url = third.log_to("etcd")["address"].as_str().unwrap().to_string();
    let address = url.strip_prefix("http://").unwrap();
    let put = || {
        wait_for(|| {
            let done = post(address, "kv/put", &json!({"key": "YQ==", "value": "MQ=="}));
            let revision = done["header"]["revision"].as_str().map(|it| it.parse::<i64>().unwrap());
            revision.ok_or(done)
        })
    };
    let before = put();
    // As if the recovery lost the list of members.
    let members = ["--db", &third.url(), "--keyspace", "etcd-members"];
    let listed = || bed.ok(&[&members[..], &["scan"]].concat());
    for key in listed().lines().filter_map(|row| row.split('\t').next()) {
        bed.ok(&[&members[..], &["delete", key]].concat());
    }
    assert!(!listed().contains(address));
    drop((first, second));
    bed.ok(&["--db", &third.url(), "cluster", "recover", "plan"]);
    bed.ok(&["--db", &third.url(), "cluster", "recover", "apply"]);
    let after = put();
    assert!(after > before + 1_000_000_000 && put() > after, "{before}, then {after}");
    let old = post(address, "kv/range", &json!({"key": "YQ==", "revision": before}));
    assert!(old["message"].as_str().unwrap().contains("compacted"), "{old}");
    wait_for(|| if listed().contains(address) { Ok(()) } else { Err(listed().into()) });
    assert_eq!(third.log_to("etcd_leases_matched")["mended"], 0);
}

/// Patroni leaves a node whose term is lower than one that it has seen.
#[test]
fn after_the_leader_has_died_the_term_is_higher_and_leases_end_in_their_time() {
    let bed = Bed::new();
    let [first, _second, mut third] =
        three_in(&bed, ["n1", "n2", "n3"], &["--etcd", "127.0.0.1:0"]);
    let url = third.log_to("etcd")["address"].as_str().unwrap().to_string();
    let address = url.strip_prefix("http://").unwrap();
    let number = |done: &Value, name: &str| done["header"][name].as_str()?.parse::<u64>().ok();
    let lease = |id: u64, seconds: u64, key: &str| {
        post(address, "lease/grant", &json!({"ID": id, "TTL": seconds}));
        let done = post(address, "kv/put", &json!({"key": key, "lease": id}));
        number(&done, "revision").zip(number(&done, "raft_term")).ok_or(done)
    };
    let (_, term) = wait_for(|| lease(1, 3600, "YQ=="));
    lead(&bed, &first, "1");
    // On a busy machine it may end before its key is there.
    let (revision, _) = wait_for(|| lease(2, 2, "Yg=="));
    drop(first);
    let left = wait_for(|| {
        let all = post(address, "kv/range", &json!({"key": "YQ==", "range_end": "Yw=="}));
        let is_later = number(&all, "raft_term") > Some(term);
        if all["count"] == "1" && is_later { Ok(all) } else { Err(all) }
    });
    assert_eq!(left["kvs"][0]["key"], "YQ==");
    assert_eq!(number(&left, "revision"), Some(revision + 1));
    let time = post(address, "lease/timetolive", &json!({"ID": 1}));
    let seconds: u64 = time["TTL"].as_str().unwrap().parse().unwrap();
    assert!((3000..=3600).contains(&seconds), "{time}");
}

#[test]
fn the_command_line_imports_from_a_server_and_shows_the_rows() {
    let bed = Bed::new();
    let mut served = node(&bed, "source", &["--etcd", "127.0.0.1:0"]);
    let url = served.log_to("etcd")["address"].as_str().unwrap().to_string();
    let address = url.strip_prefix("http://").unwrap();
    // "/name" and "Ada".
    post(address, "kv/put", &json!({"key": "L25hbWU=", "value": "QWRh"}));
    let part = bed.holm(&["--db", "copy", "import", "--from", &format!("etcd://{address}/a")], b"");
    assert!(part.code == 2 && part.err.contains("takes no path"), "{part:?}");
    let piped = bed.holm(&["--db", "copy", "import", "--from", "/dev/stdin"], b"");
    assert!(piped.code == 1 && piped.err.contains("no regular file"), "{piped:?}");
    bed.ok(&["--db", "copy", "import", "--from", &format!("etcd://{address}")]);
    let scan = |db: &str| bed.ok(&["--db", db, "--keyspace", "etcd", "scan", "--typed"]);
    let row = r#"{"value":"0x416461","create":2,"modified":2,"version":1"#;
    for rows in [scan("copy"), scan(&served.url())] {
        let (key, value) = rows.split_once('\t').unwrap();
        assert!(key == r#"["0x2f6e616d65"]"# && value.starts_with(row), "{rows}");
    }
}

/// Only the clients that were refused could tell.
#[test]
fn the_status_warns_while_an_import_has_not_ended() {
    let bed = Bed::new();
    let mut served = node(&bed, "n1", &["--etcd", "127.0.0.1:0"]);
    served.log_to("etcd");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = holm_client::Database::open(&served.url()).await.unwrap();
        let revisions = db.keyspace("etcd-revisions").await.unwrap();
        for importing in [1, 0] {
            // The row with the newest revision, as an import leaves it.
            let head = json!({"revision": 1, "compacted": 0, "importing": importing});
            let head = typed::value::encode(&head).unwrap();
            db.put(&revisions, typed::encode(&0u64), head).await.unwrap();
            wait_for(|| match served.page("/readyz?verbose") {
                (200, page) if page.contains("run `holm import` again") == (importing == 1) => {
                    Ok(())
                }
                (_, page) => Err(page.into()),
            });
        }
    });
}

/// Its key stayed, got the lock, and kept it from all others until its lease ended.
#[test]
fn a_node_that_stops_takes_its_waiters_out_of_the_queue_of_a_lock() {
    stop_with_a_waiter(false);
}

/// After the signal, its calls went to the old leader only.
#[test]
fn it_also_takes_them_out_if_the_leader_fails_just_then() {
    stop_with_a_waiter(true);
}

fn stop_with_a_waiter(does_leader_fail: bool) {
    let bed = Bed::new();
    let [first, second, mut third] = three_in(&bed, ["n1", "n2", "n3"], &["--etcd", "127.0.0.1:0"]);
    let address = third.log_to("etcd")["address"].as_str().unwrap().replace("http://", "");
    let lock = json!({"name": "bA=="});
    post(&address, "lock/lock", &lock);
    let mut waits = TcpStream::connect(address).unwrap();
    let head = "POST /v3/lock/lock HTTP/1.1\r\nHost: holm\r\nContent-Length";
    write!(waits, "{head}: {}\r\n\r\n{lock}", lock.to_string().len()).unwrap();
    let scan = ["--db", &second.url(), "--keyspace", "etcd", "scan", "--typed"];
    let count = || bed.ok(&scan).lines().count();
    wait_for(|| if count() == 2 { Ok(()) } else { Err(bed.ok(&scan).into()) });
    if does_leader_fail {
        first.signal("-STOP");
    }
    third.signal("-TERM");
    third.wait();
    first.signal("-CONT");
    assert_eq!(count(), 1);
}
