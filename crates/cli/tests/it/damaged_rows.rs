//! What clients see of a single damaged row, beside sound ones.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use holm_client::{Batch, Database, Keyspace, Timestamp, WatchFrom};
use serde_json::{Value, json};

use crate::bed::Bed;
use crate::cluster::{PATIENCE, lead, node, three, until, until_true, wait_for};
use crate::etcd::post;
use crate::served::Served;

/// Returns bytes that no compression changes.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut random = env::SeededRandom::new(seed);
    (0..len).map(|_| random.below(256) as u8).collect()
}

/// Has a server write its tables, and damages a value there. Returns false if it is in none.
fn spoil(bed: &Bed, directory: &str, served: &Served, value: &[u8]) -> bool {
    bed.holm(&["--db", &served.url(), "compact"], b"");
    let sought = &value[value.len() / 2..][..16];
    let files = std::fs::read_dir(bed.path.join(directory).join("tables")).unwrap().flatten();
    // In each, because one may be there only for a reader.
    let found = files.filter_map(|file| {
        let at = std::fs::read(file.path()).ok()?.windows(16).position(|it| it == sought)?;
        File::options().write(true).open(file.path()).ok()?.write_all_at(b"?!", at as u64).ok()
    });
    found.count() > 0
}

/// Commits rows, and damages one at the first node. Also returns a time before them.
async fn spoil_first(bed: &Bed, first: &Served) -> (Database, Keyspace, Timestamp) {
    let db = Database::open(&first.url()).await.unwrap();
    let rows = db.keyspace("rows").await.unwrap();
    let before = db.put(&rows, "before", "").await.unwrap();
    let batch = (0..200).fold(Batch::new(), |it, n| it.put(&rows, [n], noise(n.into(), 400)));
    db.execute(batch).await.unwrap();
    // Only the leader writes its tables on demand.
    until_true("a table has the row", || {
        lead(bed, first, "1");
        spoil(bed, "n1", first, &noise(100, 400))
    });
    (db, rows, before)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// The watch failed again and again, and the node passed for sound.
#[test]
fn a_watch_that_meets_damage_reports_it() {
    let (bed, runtime) = (Bed::new(), runtime());
    let [first, ..] = &three(&bed);
    let (db, rows, before) = runtime.block_on(spoil_first(&bed, first));
    until_true("the damage is known", || {
        // Only the leader reads for the watch. Once the damage is known, this is refused.
        bed.holm(&["--db", &first.url(), "cluster", "lead", "1"], b"");
        let told =
            async { db.watch(&rows, .., WatchFrom::After(before)).await?.next_change().await };
        let _ = runtime.block_on(async { tokio::time::timeout(PATIENCE, told).await });
        let status = bed.holm(&["--db", &first.url(), "cluster"], b"");
        String::from_utf8_lossy(&status.out).contains("node 1 has a damaged file")
    });
}

/// They were told to restore a copy or to repair, with two sound nodes beside it.
#[test]
fn clients_of_a_damaged_node_are_sent_to_the_cluster() {
    let bed = Bed::new();
    let [first, ..] = &three(&bed);
    runtime().block_on(spoil_first(&bed, first));
    let verify = || {
        let told = wait_for(|| match bed.holm(&["--db", &first.url(), "verify"], b"").err {
            told if told.contains("damaged at offset") => Ok(told),
            told => Err(told.into()),
        });
        assert!(told.contains("`holm cluster` advises") && !told.contains("repair"), "{told}");
    };
    verify();
    until(&bed, first, |status| status["leader"].as_u64() > Some(1));
    verify();
}

/// Starts a single server; returns it and the address of its API of etcd.
fn with_etcd(bed: &Bed) -> (Served, String) {
    let mut served = node(bed, "db", &["--etcd", "127.0.0.1:0"]);
    let url = served.log_to("etcd")["address"].as_str().unwrap().to_string();
    (served, url.strip_prefix("http://").unwrap().to_string())
}

/// Puts a row through the API of etcd; returns its revision.
fn put(address: &str, key: &str, value: &[u8], lease: u64) -> Value {
    let [key, value] = [key.as_bytes(), value].map(|it| BASE64_STANDARD.encode(it));
    post(address, "kv/put", &json!({"key": key, "value": value, "lease": lease}))["header"]
        ["revision"]
        .clone()
}

/// The event came as if the key had had no value, and the server said that all was well.
#[test]
fn a_watch_of_etcd_fails_if_the_previous_value_is_damaged() {
    let bed = Bed::new();
    let (served, address) = with_etcd(&bed);
    put(&address, "a", &noise(1, 20_000), 0);
    let revision = put(&address, "a", b"new", 0);
    assert!(spoil(&bed, "db", &served, &noise(1, 20_000)));
    let watch =
        json!({"create_request": {"key": "YQ==", "start_revision": revision, "prev_kv": true}});
    let (mut stream, body) = (TcpStream::connect(&address).unwrap(), watch.to_string());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("host: a\r\ncontent-length: {}", body.len());
    write!(stream, "POST /v3/watch HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let told = lines.find(|line| line.contains("events") || line.contains("error")).unwrap();
    assert!(told.contains("damaged at offset") && told.contains(":15"), "{told}");
    until_true("it is not ready", || served.page("/readyz").0 == 503);
}

/// All that shared a transaction with it failed, too, so no lease ended any more.
#[test]
fn requests_of_etcd_succeed_beside_one_whose_key_is_damaged() {
    let bed = Bed::new();
    let (served, address) = with_etcd(&bed);
    for lease in 1..=8 {
        post(&address, "lease/grant", &json!({"ID": lease, "TTL": 600}));
        put(&address, &format!("k{lease}"), &noise(lease, 20_000), lease);
    }
    assert!(spoil(&bed, "db", &served, &noise(1, 20_000)));
    // At once, so that they share transactions.
    let revoke = |lease: u64| post(&address, "lease/revoke", &json!({"ID": lease}));
    let answers = std::thread::scope(|scope| {
        // It is dropped after a panic, too.
        let goes_on = Arc::new(());
        for _ in 0..4 {
            let goes_on = Arc::downgrade(&goes_on);
            scope.spawn(move || {
                while goes_on.strong_count() > 0 {
                    revoke(1);
                }
            });
        }
        let puts = (0..200).map(|_| post(&address, "kv/put", &json!({"key": "YQ=="})));
        Vec::from_iter(puts.chain((2..=8).map(revoke)))
    });
    assert_eq!(answers.iter().find(|it| it["header"].is_null()), None);
    assert!(revoke(1).to_string().contains("damaged"));
    wait_for(|| match post(&address, "lease/leases", &json!({})) {
        left if left["leases"] == json!([{"ID": "1"}]) => Ok(()),
        left => Err(left),
    });
}
