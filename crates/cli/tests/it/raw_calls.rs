//! Calls of the protocol that the client of Rust never makes, on clusters with several shards.

use std::sync::Arc;
use std::time::Duration;

use holm_client::{Admin, Database, Error};
use protocol::ids::home_of_client;
use protocol::v1;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::operation::Action;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::bed::Bed;
use crate::cluster::{PATIENCE, node, three, wait_for};
use crate::locks::{holding, until_waiting};
use crate::served::Served;
use crate::sharded::{leaders, three_with_shards};
use crate::steady::{again, on_steady_nodes};

/// Repeats a call of the protocol as clients do: the leader of a shard may change at any time.
async fn patiently<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> Result<T, Status> {
    for _ in 0..PATIENCE.as_millis() / 50 {
        match call().await {
            Err(status) if status.code() == Code::Unavailable => {}
            answer => return answer,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    call().await
}

async fn now(client: &mut DatabaseClient<Channel>) -> u64 {
    let begun = patiently(async || client.begin(v1::BeginRequest::default()).await);
    begun.await.unwrap().get_ref().read_ts
}

#[test]
fn rare_calls_of_the_protocol_are_answered_as_in_one_shard() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = nodes[0].url();
    ["a", "b", "r", "s"].iter().for_each(|key| _ = bed.ok(&["--db", &url, "put", key, "1"]));
    bed.ok(&["--db", &url, "cluster", "split", "h"]);
    // Then no leadership is about to move: the next leader would not know of a rollback.
    wait_for(|| match leaders(&bed, &nodes[0], 2) {
        both if both[0] != both[1] => Ok(()),
        both => Err(both.into()),
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let address = Endpoint::from_shared(format!("http://{}", nodes[0].address)).unwrap();
        let mut client = DatabaseClient::new(address.connect().await.unwrap());
        let (keyspace, since) = ("default".to_string(), Some(0));
        let scan =
            v1::ScanRequest { keyspace, since, limit: 1, reverse: true, ..Default::default() };
        let keys = patiently(async || {
            let (mut batches, mut keys) = (client.scan(scan.clone()).await?.into_inner(), vec![]);
            while let Some(batch) = batches.message().await? {
                keys.extend(batch.rows.into_iter().map(|row| row.key));
            }
            Ok(keys)
        });
        assert_eq!(keys.await.unwrap(), ["a", "b", "r", "s"]);

        // Without changes, each shard only says where it begins.
        let scan = v1::ScanRequest { since: Some(now(&mut client).await), ..scan };
        let reached = patiently(async || {
            let (mut batches, mut keys) = (client.scan(scan.clone()).await?.into_inner(), vec![]);
            while let Some(batch) = batches.message().await? {
                keys.extend(batch.reached);
            }
            Ok(keys)
        });
        assert_eq!(reached.await.unwrap(), ["", "h"]);

        // One shard is read from a copy. The pause is longer than a copy rests after an error.
        for (start, end) in [("a", "h"), ("h", "z")] {
            let range = v1::KeyRange { start: start.into(), end: Some(end.into()) };
            let since = Some(now(&mut client).await + (1 << 50));
            let scan = v1::ScanRequest { since, range: Some(range), ..scan.clone() };
            let refused = patiently(async || {
                tokio::time::sleep(Duration::from_millis(250)).await;
                client.scan(scan.clone()).await?.into_inner().message().await
            });
            let refused = refused.await.unwrap_err();
            assert!(refused.message().contains("lies in the future"), "{refused:?}");
        }

        let start = now(&mut client).await;
        let ends = |key: &'static str| v1::Write { key: key.into(), value: Some("1".into()) };
        let writes = ["default/b", "default/r", "default/missing"].map(ends).into();
        let asked = v1::CommitRequest {
            id: Some(v1::TxnId { start, home: home_of_client(7), nonce: 1 }),
            writes: vec![v1::WriteSet { keyspace: "/lifetimes".into(), writes }],
            anchored: true,
            ..Default::default()
        };
        patiently(async || client.commit(asked.clone()).await).await.unwrap();

        // A commit that has not read renews what is there now, whatever its `read_ts` and name.
        let keys = Vec::from_iter((0..40).map(|n| n.to_string()));
        bed.ok(&["--db", &url, "keyspaces", "create", "more"]);
        let named_at = now(&mut client).await;
        let mut commit = async |nonce, keyspace: &str, prefix, keys: &[String]| {
            let write = |key| v1::Write {
                key: format!("{prefix}{key}").into(),
                value: Some("3600000".into()),
            };
            let writes = keys.iter().map(write).collect();
            let asked = v1::CommitRequest {
                id: Some(v1::TxnId { start: named_at, home: 7, nonce }),
                read_ts: start,
                writes: vec![v1::WriteSet { keyspace: keyspace.into(), writes }],
                ..Default::default()
            };
            patiently(async || client.commit(asked.clone()).await).await.unwrap();
        };
        commit(1, "more", "", &keys[1..]).await;
        commit(2, "/lifetimes", "more/", &keys).await;
        for key in &keys {
            let (keyspace, row) = ("/lifetimes".into(), format!("more/{key}").into());
            let asked = v1::GetRequest { keyspace, key: row, ..Default::default() };
            let left = patiently(async || client.get(asked.clone()).await).await.unwrap();
            assert_eq!(left.get_ref().value.is_some(), *key != keys[0], "{key}");
        }

        // Without writes a commit cannot conflict, although these keys have just been written.
        let id = Some(v1::TxnId { start, home: home_of_client(7), nonce: 3 });
        for keys in [vec!["b".into(), "r".into()], vec!["r".into()]] {
            let reads = vec![v1::ReadSet { keyspace: "default".into(), keys, ranges: Vec::new() }];
            let asked = v1::CommitRequest { id, read_ts: start, reads, ..Default::default() };
            let committed = patiently(async || client.commit(asked.clone()).await).await;
            assert_eq!(committed.unwrap().get_ref().commit_ts, start);
            // Nor if it names the keyspace of lifetimes, and gives none.
            let writes = vec![v1::WriteSet { keyspace: "/lifetimes".into(), writes: Vec::new() }];
            let asked = v1::CommitRequest { writes, ..asked };
            let committed = patiently(async || client.commit(asked.clone()).await).await;
            assert_eq!(committed.unwrap().get_ref().commit_ts, start);
        }

        // The nodes ask so whether a lifetime is still that of a value.
        for key in ["a", "s", "missing"] {
            let mut get = async |keyspace: &str| {
                let (keyspace, key) = (keyspace.into(), key.into());
                let asked = v1::GetRequest { keyspace, key, read_ts: start, route: None };
                patiently(async || client.get(asked.clone()).await).await.unwrap().into_inner()
            };
            let whole = get("default").await;
            assert_eq!(whole.written_ts == 0, key == "missing");
            assert_eq!(get("/written/default").await, v1::GetResponse { value: None, ..whole });
        }

        // The part of each shard is within the limit.
        let keys = (0..=protocol::ITEMS_MAX).map(|n| format!("{}{n}", ["a", "s"][n % 2]).into());
        let keys = vec![v1::Keys { keyspace: "default".into(), keys: keys.collect() }];
        let check =
            v1::CheckRequest { read_ts: start, written: keys.clone(), ..Default::default() };
        let checked = patiently(async || client.check(check.clone()).await).await.map(drop);
        let lock = v1::LockKeysRequest { id, keys, ..Default::default() };
        let locked = patiently(async || client.lock_keys(lock.clone()).await).await.map(drop);
        let lock = v1::LockKeysRequest { only_held: true, ..lock };
        let held = patiently(async || client.lock_keys(lock.clone()).await).await.map(drop);
        for refused in [checked, locked, held] {
            assert!(refused.unwrap_err().message().contains("65537 keys in one call"));
        }

        // So is its answer.
        let large = ["a-large", "s-large"];
        for key in large {
            bed.ok(&["--db", &url, "put", key, &"x".repeat(100_000)]);
        }
        let keys = large.repeat(400).into_iter().map(Into::into).collect();
        let lock = v1::LockKeysRequest {
            id: Some(v1::TxnId { start: now(&mut client).await, home: 7, nonce: 9 }),
            keys: vec![v1::Keys { keyspace: "default".into(), keys }],
            lease_ms: 100,
            ..Default::default()
        };
        let refused = patiently(async || client.lock_keys(lock.clone()).await).await.map(drop);
        assert!(refused.unwrap_err().message().contains("ask for fewer keys at once"));
        for key in large {
            bed.ok(&["--db", &url, "delete", key]);
        }

        // It was stored with the outcome, however long it was.
        let anchor = Some(v1::Anchor { keyspace: "default".into(), key: vec![7; 1 << 20].into() });
        let asked = v1::TransactionStatusRequest { id, settle: true, anchor, route: None };
        let refused = patiently(async || client.transaction_status(asked.clone()).await).await;
        assert!(refused.unwrap_err().message().contains("shorter key"));

        // With the number of another shard, it stopped all nodes for good.
        for node in &nodes {
            let address = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
            let mut cluster = ClusterClient::new(address.connect().await.unwrap());
            for shard in [3, 1000, u64::MAX] {
                let (keyspace, key) = ("default".into(), "c".into());
                let asked = v1::SplitRequest { keyspace, key, shard, ..Default::default() };
                let refused = patiently(async || cluster.split(asked.clone()).await).await;
                assert!(refused.unwrap_err().message().contains("leave `shard` out"));
            }
        }

        // A timestamp that was never issued neither stops a commit nor becomes the time.
        for keys in [&["s"][..], &["a", "s"]] {
            let put =
                |key: &&'static str| v1::Write { key: (*key).into(), value: Some("1".into()) };
            let writes = keys.iter().map(put).collect();
            let writes = vec![v1::WriteSet { keyspace: "default".into(), writes }];
            let read_ts = now(&mut client).await;
            let id = Some(v1::TxnId { start: read_ts, home: home_of_client(7), nonce: 3 });
            let plain = v1::CommitRequest { id, read_ts, writes, ..Default::default() };
            let asked =
                v1::CommitRequest { after_ts: u64::MAX, has_read: true, anchored: true, ..plain };
            patiently(async || client.commit(asked.clone()).await).await.unwrap();
            assert!(now(&mut client).await < u64::MAX / 2);
        }

        // The nodes without the first shard answered for it.
        let nameless =
            v1::KeepAliveRequest { transactions: vec![Default::default()], ..Default::default() };
        let refused = patiently(async || client.keep_alive(nameless.clone()).await).await;
        assert_eq!(refused.unwrap_err().code(), Code::InvalidArgument);

        // Locks stayed for their lease if another node settled their transaction, or refused its
        // commit before a shard saw that.
        let connect = async |number: u64| {
            let address = format!("http://{}", nodes[number as usize - 1].address);
            DatabaseClient::new(Endpoint::from_shared(address).unwrap().connect().await.unwrap())
        };
        let led_by = leaders(&bed, &nodes[0], 2);
        let (mut other, mut locking) = (connect(led_by[0]).await, connect(led_by[1]).await);
        let locker = |nonce| Some(v1::TxnId { start, home: home_of_client(8), nonce });
        for nonce in 1..=3 {
            let keys = vec![v1::Keys { keyspace: "default".into(), keys: vec!["s".into()] }];
            let (id, lease_ms) = (locker(nonce), 3_600_000);
            let lock = v1::LockKeysRequest { id, keys, lease_ms, ..Default::default() };
            let locked = patiently(async || locking.lock_keys(lock.clone()).await);
            timeout(Duration::from_secs(8), locked).await.expect("the lock is free").unwrap();
            if nonce == 2 {
                let writes = vec![v1::Write { key: "k".into(), value: None }];
                let writes = vec![v1::WriteSet { keyspace: "missing".into(), writes }];
                let (has_locks, anchored) = (true, true);
                let asked =
                    v1::CommitRequest { id, writes, has_locks, anchored, ..Default::default() };
                let refused = patiently(async || other.commit(asked.clone()).await).await;
                assert_eq!(refused.unwrap_err().code(), Code::NotFound);
            } else {
                let anchor = Some(v1::Anchor { keyspace: "default".into(), key: "a".into() });
                let asked = v1::TransactionStatusRequest { id, settle: true, anchor, route: None };
                patiently(async || other.transaction_status(asked.clone()).await).await.unwrap();
            }
        }

        // A lock call that its rollback has overtaken, in shards that have had no locks.
        let id = Some(v1::TxnId { start, home: home_of_client(7), nonce: 2 });
        for key in ["a", "s"] {
            let keys = vec![v1::Keys { keyspace: "default".into(), keys: vec![key.into()] }];
            let late = v1::LockKeysRequest { id, keys, number: 1, ..Default::default() };
            let locked = patiently(async || {
                client.rollback(v1::RollbackRequest { id, route: None }).await?;
                client.lock_keys(late.clone()).await
            });
            assert_eq!(locked.await.unwrap_err().code(), Code::FailedPrecondition);
        }
    });
    wait_for(|| match bed.ok(&["--db", &url, "scan"]) {
        left if left == "a\t1\ns\t1\n" => Ok(()),
        left => Err(left.into()),
    });
}

/// With thousands of shards, waking all of them each second cost their leaders their majorities.
#[test]
fn a_long_reader_is_known_to_the_first_shard_only() {
    on_steady_nodes(&["h", "p"], a_keep_alive_is_answered_once);
}

fn a_keep_alive_is_answered_once(nodes: &[Served]) {
    let name = "holm_requests_answered_total{operation=\"keep_alive\",code=\"Ok\"} ";
    let count =
        |page: String| page.lines().find_map(|it| it.strip_prefix(name)?.parse::<u64>().ok());
    let answered = || nodes.iter().filter_map(|it| count(it.page("/metrics").1)).sum::<u64>();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let address = Endpoint::from_shared(format!("http://{}", nodes[0].address)).unwrap();
        let mut client = DatabaseClient::new(address.connect().await.unwrap());
        let read_ts = now(&mut client).await;
        let id = Some(v1::TxnId { start: read_ts, home: home_of_client(7), nonce: 1 });
        let transactions = vec![v1::LiveTransaction { id, read_ts }];
        let alive = v1::KeepAliveRequest { transactions, ..Default::default() };
        // No shard gets it while the first one changes its leader.
        for _ in 0..100 {
            let answer = patiently(async || client.keep_alive(alive.clone()).await);
            assert_eq!(answer.await.unwrap().get_ref().is_alive, [true]);
            if answered() > 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    assert_eq!(answered(), 1);
}

#[test]
fn operations_that_are_sent_twice_take_place_once() {
    let bed = Bed::new();
    let nodes = three(&bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
    bed.ok(&["--db", &nodes[0].url(), "cluster", "split", "h"]);
    leaders(&bed, &nodes[0], 2);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let add = |key: &'static str, delta| v1::Operation {
            keyspace: "default".into(),
            action: Some(Action::Add(v1::Add { key: key.into(), delta })),
        };
        // The same steps would fail on what they have written.
        let spoil = |nonce| {
            let write = v1::Write { key: "b".into(), value: Some("no number".into()) };
            (nonce == 2).then(|| v1::Operation { action: Some(Action::Put(write)), ..add("b", 0) })
        };
        let mut answers = Vec::new();
        for (nonce, node) in [(1, 0), (1, 1), (1, 2), (2, 0), (2, 1)] {
            let address = format!("http://{}", nodes[node].address);
            let connection = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
            let mut client = DatabaseClient::new(connection);
            let start = match answers.first() {
                None => now(&mut client).await,
                Some((start, _)) => *start,
            };
            let asked = v1::ExecuteRequest {
                id: Some(v1::TxnId { start, home: home_of_client(7), nonce }),
                operations: [add("b", -5), add("r", 5)].into_iter().chain(spoil(nonce)).collect(),
                anchored: true,
                ..Default::default()
            };
            let answer = patiently(async || client.execute(asked.clone()).await).await;
            answers.push((start, answer.unwrap().into_inner()));
        }
        let (first, last) = (&answers[0].1, &answers[3].1);
        assert!(answers[1..3].iter().all(|(_, again)| again == first), "{answers:?}");
        assert_eq!(answers[4].1, *last);
        assert!(last.commit_ts > first.commit_ts && last.results != first.results, "{answers:?}");
    });
    assert_eq!(bed.ok(&["--db", &nodes[0].url(), "get", "r"]), "10\n");
}

/// A node took the lock in its own copy first, where the next call waited for a whole lease.
#[test]
fn a_lock_at_an_old_timestamp_is_taken_at_the_leader_only() {
    on_steady_nodes(&["h", "p"], |nodes| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let address = Endpoint::from_shared(format!("http://{}", nodes[0].address)).unwrap();
            let mut client = DatabaseClient::new(address.connect().await.unwrap());
            let read_ts = now(&mut client).await;
            // Copies answer reads of this age, also if timestamps were ahead after an election.
            tokio::time::sleep(Duration::from_secs(4)).await;
            for (nonce, key) in [(1, "b"), (2, "j"), (3, "r")] {
                let id = Some(v1::TxnId { start: read_ts, home: home_of_client(7), nonce });
                let keys = vec![v1::Keys { keyspace: "default".into(), keys: vec![key.into()] }];
                let asked = v1::LockKeysRequest { id, keys, read_ts, ..Default::default() };
                client.lock_keys(asked).await.unwrap();
            }
        });
        let refused = "operation=\"lock_keys\",code=\"Unavailable\"";
        assert!(!nodes[0].page("/metrics").1.contains(refused));
    });
}

/// Those of a frozen node held the writes at the others up for ten seconds.
#[test]
fn the_locks_of_operations_last_as_long_as_their_node_answers() {
    on_steady_nodes(&["h", "q"], |nodes| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(lock_and_freeze(nodes));
    });
}

async fn lock_and_freeze(nodes: &[Served]) {
    // This node leads neither `b` nor `r`.
    let shards = Admin::new(&nodes[0].url()).unwrap().shards().await.unwrap();
    let at = shards[1].leader as usize - 1;
    let (sender, other) = (&nodes[at], &nodes[(at + 1) % 3]);
    let admin = Admin::new(&other.url()).unwrap();
    let db = Database::open(&other.url()).await.unwrap();
    let keys = db.keyspace("default").await.unwrap();
    let address = format!("http://{}", sender.address);
    let connection = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let mut client = DatabaseClient::new(connection);
    let add = |key: &'static str| v1::Operation {
        keyspace: "default".into(),
        action: Some(Action::Add(v1::Add { key: key.into(), delta: 1 })),
    };
    for (nonce, is_frozen) in [(1, false), (2, true)] {
        let holder = holding(&db, &keys, "r").await;
        // As after a conflict: it locks `b`, and waits for `r`.
        let asked = v1::ExecuteRequest {
            id: Some(v1::TxnId { start: now(&mut client).await, home: home_of_client(7), nonce }),
            operations: vec![add("b"), add("r")],
            anchored: true,
            ..Default::default()
        };
        let mut client = client.clone();
        let waiting = tokio::spawn(async move { client.execute(asked).await });
        until_waiting(&admin, 1, &waiting).await;
        if is_frozen {
            sender.signal("-STOP");
            // A client's lease is ten seconds.
            let passed = timeout(Duration::from_secs(8), db.put(&keys, "b", "1")).await;
            sender.signal("-CONT");
            passed.expect("the lock ends").unwrap();
        } else if timeout(Duration::from_secs(5), db.put(&keys, "b", "1")).await.is_ok() {
            // That of a node is three seconds, and is looked at each second.
            again("the lock was not kept");
        }
        holder.rollback().await;
        _ = waiting.await.unwrap();
    }
}

#[test]
fn a_watch_can_be_resumed_if_another_node_dies() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let address = Endpoint::from_shared(nodes[0].url().replace("holm:", "http:")).unwrap();
        let mut client = DatabaseClient::new(address.connect().await.unwrap());
        let all = v1::WatchRequest { keyspace: "default".into(), ..Default::default() };
        let mut watch = patiently(async || client.watch(all.clone()).await).await.unwrap();
        nodes[1..].iter().for_each(|node| node.signal("-KILL"));
        loop {
            match timeout(PATIENCE, watch.get_mut().message()).await.unwrap() {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(status) => return assert_eq!(status.code(), Code::Unavailable, "{status}"),
            }
        }
    });
}

/// They stayed for their lease, although the transaction had ended.
#[test]
fn locks_end_with_a_commit_whose_call_was_given_up_and_with_a_settled_transaction() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let address = Endpoint::from_shared(format!("http://{}", nodes[0].address)).unwrap();
        let channel = address.connect().await.unwrap();
        let mut client = DatabaseClient::new(channel.clone());
        let mut cut = 0;
        for nonce in 0..1000 {
            let id = Some(v1::TxnId { start: now(&mut client).await, home: 7, nonce });
            let keys = ["i", "r"].map(|key| format!("{key}{nonce}").into()).to_vec();
            let locked = vec![v1::Keys { keyspace: "default".into(), keys: keys.clone() }];
            let lock = v1::LockKeysRequest { id, keys: locked, ..Default::default() };
            let Ok(_) = client.lock_keys(lock).await else { continue };
            if cut == 3 {
                let settle =
                    v1::TransactionStatusRequest { id, settle: true, ..Default::default() };
                patiently(async || client.transaction_status(settle.clone()).await).await.unwrap();
                return until_unlocked(&channel, id).await;
            }
            let writes =
                keys.iter().map(|key| v1::Write { key: key.clone(), value: Some("1".into()) });
            let writes =
                vec![v1::WriteSet { keyspace: "default".into(), writes: writes.collect() }];
            let commit = v1::CommitRequest { id, writes, has_locks: true, ..Default::default() };
            if timeout(Duration::from_millis(nonce % 8), client.commit(commit)).await.is_ok() {
                continue;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
            let (keyspace, key) = ("default".into(), keys[0].clone());
            let get = v1::GetRequest { keyspace, key, ..Default::default() };
            let found = patiently(async || client.get(get.clone()).await).await.unwrap();
            if found.get_ref().value.is_some() {
                until_unlocked(&channel, id).await;
                cut += 1;
            }
        }
        panic!("only {cut} calls were given up in time");
    });
}

/// Waits until a transaction has no locks, and keeps its lease from ending meanwhile.
async fn until_unlocked(channel: &Channel, id: Option<v1::TxnId>) {
    let transactions = vec![v1::LiveTransaction { id, read_ts: id.unwrap().start }];
    let alive = v1::KeepAliveRequest { transactions, ..Default::default() };
    let has_locks = async || {
        DatabaseClient::new(channel.clone()).keep_alive(alive.clone()).await?;
        let mut cluster = ClusterClient::new(channel.clone());
        let listed = cluster.transactions(v1::TransactionsRequest::default()).await?.into_inner();
        Ok(listed.transactions.iter().any(|it| it.id == id && it.locks > 0))
    };
    let ended = async {
        while patiently(has_locks).await.unwrap() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, ended).await.expect("it has its locks");
}

/// It was applied twice: the repetition looked for the first attempt in another shard.
#[test]
fn a_commit_of_unknown_outcome_can_be_repeated_under_its_name() {
    let bed = Bed::new();
    let (runtime, address) = (tokio::runtime::Runtime::new().unwrap(), bed.address());
    // The answers are held back while this is locked.
    let answers = Arc::new(tokio::sync::Mutex::new(()));
    let relay = runtime.block_on(relay(&address, answers.clone()));
    // Of two nodes only the first votes, and the client knows no way around the relay.
    let served = node(&bed, "n1", &["--listen", &address, "--advertise", &relay]);
    let _second = node(&bed, "n2", &["--join", &address]);
    bed.ok(&["--db", &served.url(), "put", "z", "0"]);
    bed.ok(&["--db", &served.url(), "cluster", "split", "h"]);
    runtime.block_on(async {
        let url = format!("holm://{relay}");
        let options = holm_client::Options::new().timeout(Duration::from_secs(5));
        let db = options.open(&url).await.unwrap();
        let direct = Database::open(&served.url()).await.unwrap();
        let (keys, seen) = (db.keyspace("default").await, direct.keyspace("default").await);
        let (keys, seen) = (keys.unwrap(), seen.unwrap());
        let mut txn = db.begin();
        txn.get(&keys, "z").await.unwrap();
        txn.put(&keys, "z", "1").unwrap();
        let held = answers.lock().await;
        let Err(Error::OutcomeUnknown { id, .. }) = txn.commit().await else { panic!("answered") };
        drop(held);
        let first = direct.get(&seen, "z").await.unwrap().unwrap();
        let mut txn = db.transaction().id(id).begin();
        txn.put(&keys, "z", "2").unwrap();
        txn.commit().await.unwrap();
        let last = direct.get(&seen, "z").await.unwrap().unwrap();
        assert!(last == "1" || first == "0", "{first:?}, then {last:?}");
    });
}

/// Passes connections on to a server; returns its address. Each answer waits for `answers`.
async fn relay(server: &str, answers: Arc<tokio::sync::Mutex<()>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, server) = (listener.local_addr().unwrap().to_string(), server.to_string());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut asked, mut told) = client.into_split();
            let Ok(server) = TcpStream::connect(&server).await else { continue };
            let (mut from, mut to) = server.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut asked, &mut to).await });
            let answers = answers.clone();
            tokio::spawn(async move {
                let mut bytes = vec![0; 4096];
                while let Ok(read @ 1..) = from.read(&mut bytes).await {
                    drop(answers.lock().await);
                    let Ok(()) = told.write_all(&bytes[..read]).await else { break };
                }
            });
        }
    });
    address
}
