//! Tests of a database in several shards that one node leads, with limits that no setting has.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use protocol::error::kind_of;
use protocol::local::LocalServer;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::error::Kind;
use protocol::v1::operation::Action;
use protocol::v1::transaction_status_response::State;
use protocol::v1::*;
use tokio::sync::oneshot;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::*;

/// A directory that is removed at the end of the test.
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A client of a database with the keyspace `k` in two shards: from `m` on, keys are in the second.
struct World {
    database: DatabaseClient<Channel>,
    cluster: ClusterClient<Channel>,
    /// The way without a connection, and so without its buffers.
    local: LocalCalls,
}

/// Runs a test on a new database.
async fn in_two_shards(name: &str, limits: Limits, test: impl AsyncFnOnce(World)) {
    let name = format!("holm-one-node-{}-{name}", std::process::id());
    let directory = Directory(std::env::temp_dir().join(name));
    let _ = std::fs::remove_dir_all(&directory.0);
    let flag = |name: &str| match name {
        "db" => Some(directory.0.clone().into_os_string()),
        "listen" | "admin" => Some("127.0.0.1:0".into()),
        _ => None,
    };
    let config = Config::read(&settings::collect(flag, |_| None, None).unwrap()).unwrap();
    let (environment, ports) = (Environment::system(), Ports::bind(&config).unwrap());
    let address = ports.listen.local_addr().unwrap().to_string();
    let (disk, clock) = (&environment.disk, &*environment.clock);
    node::found(disk, clock, &directory.0, address.clone(), config.memory_bytes).unwrap();
    let (tell, told) = oneshot::channel();
    let serving = serve(&config, environment, ports, limits, |_, local| _ = tell.send(local));
    let testing = async {
        let local = told.await.unwrap();
        let endpoint = Endpoint::new(format!("http://{address}")).unwrap();
        test(World::new(endpoint.connect().await.unwrap(), local).await).await;
    };
    tokio::select! {
        ended = serving => panic!("the server has ended: {ended:?}"),
        () = testing => {}
    }
}

/// Repeats a call until a shard has a leader.
async fn answered<A>(mut call: impl AsyncFnMut() -> Result<A, Status>) -> Result<A, Status> {
    loop {
        match call().await {
            Err(status) if status.code() == Code::Unavailable => tokio::task::yield_now().await,
            answer => return answer,
        }
    }
}

/// The same for a call that has to succeed.
async fn led<A>(call: impl AsyncFnMut() -> Result<A, Status>) -> A {
    answered(call).await.unwrap()
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn step(action: Action) -> Operation {
    Operation { keyspace: "k".into(), action: Some(action) }
}

fn put(key: &str, value: &str) -> Operation {
    step(Action::Put(Write { key: bytes(key), value: Some(bytes(value)) }))
}

impl World {
    async fn new(channel: Channel, local: LocalCalls) -> World {
        let database = DatabaseClient::new(channel.clone());
        let world = World { database, cluster: ClusterClient::new(channel), local };
        let create = OpenKeyspaceRequest { name: "k".into(), create: true, ..Default::default() };
        led(async || world.database.clone().open_keyspace(create.clone()).await).await;
        world.split("m").await;
        world.commit(vec![put("a", "0"), put("z", "0")]).await;
        world
    }

    async fn split(&self, key: &str) {
        let split = SplitRequest { keyspace: "k".into(), key: bytes(key), ..Default::default() };
        led(async || self.cluster.clone().split(split.clone()).await).await;
    }

    async fn get(&self, key: &str) -> Option<Bytes> {
        let asked = GetRequest { keyspace: "k".into(), key: bytes(key), ..Default::default() };
        self.database.clone().get(asked).await.unwrap().into_inner().value
    }

    /// Returns a transaction of its own.
    async fn transaction(&self, operations: Vec<Operation>) -> ExecuteRequest {
        static NONCES: AtomicU64 = AtomicU64::new(1);
        let begun = led(async || self.database.clone().begin(BeginRequest::default()).await).await;
        let nonce = NONCES.fetch_add(1, Ordering::Relaxed);
        let id = Some(TxnId { start: begun.into_inner().read_ts, home: 1, nonce });
        ExecuteRequest { id, operations, ..Default::default() }
    }

    /// Commits operations.
    async fn commit(&self, operations: Vec<Operation>) -> ExecuteResponse {
        let asked = self.transaction(operations).await;
        led(async || self.execute(&asked).await).await
    }

    async fn execute(&self, asked: &ExecuteRequest) -> Result<ExecuteResponse, Status> {
        self.database.clone().execute(asked.clone()).await.map(Response::into_inner)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_refused_for_its_answer_has_not_happened_in_any_shard() {
    let limits = Limits { response_bytes: 0, ..Limits::default() };
    in_two_shards("answers", limits, async |world| {
        world.commit(vec![put("a", &"x".repeat(2000)), put("z", "1")]).await;
        let read = step(Action::Get(bytes("a")));
        let asked = world.transaction(vec![put("z", "2"), read.clone()]).await;
        let refused = world.execute(&asked).await.unwrap_err();
        assert!(matches!(kind_of(&refused), Some(Kind::Busy(_))), "{refused:?}");
        assert_eq!(world.get("z").await.as_deref(), Some(&b"1"[..]));
        let id = asked.id;
        let status = TransactionStatusRequest { id, ..Default::default() };
        let status = world.database.clone().transaction_status(status).await.unwrap();
        assert_eq!(status.into_inner().state(), State::Open);
        // The name can still be used.
        let small = vec![put("z", "2"), put("a", "y")];
        world.execute(&ExecuteRequest { operations: small, ..asked }).await.unwrap();
        assert_eq!(world.get("z").await.as_deref(), Some(&b"2"[..]));
    })
    .await;
}

/// It was "busy" for ever, or larger than a client takes.
#[tokio::test(flavor = "multi_thread")]
async fn an_answer_from_several_shards_is_too_large_as_one_from_a_single_one() {
    let limits = Limits { response_bytes: 160 << 20, ..Limits::default() };
    in_two_shards("large", limits, async |world| {
        let value = Bytes::from(vec![0; 8 << 20]);
        let keys = ('b'..='w').map(|key| bytes(&key.to_string()));
        for key in keys.clone() {
            world.commit(vec![step(Action::Put(Write { key, value: Some(value.clone()) }))]).await;
        }
        let is_too_large = |status: Status| matches!(kind_of(&status), Some(Kind::TooLarge(_)));
        let scan = step(Action::Scan(ScanStep { range: None, limit: 100, reverse: false }));
        let asked = world.transaction(vec![scan]).await;
        assert!(is_too_large(answered(async || world.execute(&asked).await).await.unwrap_err()));
        let keys = vec![Keys { keyspace: "k".into(), keys: keys.skip(6).take(10).collect() }];
        let asked = BatchGetRequest { keys, ..Default::default() };
        let refused = answered(async || world.database.clone().batch_get(asked.clone()).await);
        assert!(is_too_large(refused.await.unwrap_err()));
    })
    .await;
}

/// Each writer that had waited for ten seconds overtook the holder, whose long commit then failed.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_was_given_up_in_line_waits_again_when_it_is_repeated() {
    in_two_shards("in-line", Limits::default(), async |world| {
        let holder = world.transaction(Vec::new()).await.id;
        let mut batch = world.transaction(vec![put("a", "1"), put("z", "1")]).await;
        // As Holm's client sends it.
        batch.id = batch.id.map(|id| TxnId { home: protocol::ids::home_of_client(7), ..id });
        batch.anchored = true;
        let roll_back = async |id| {
            world.database.clone().rollback(RollbackRequest { id, route: None }).await.unwrap()
        };
        for (id, key) in [(holder, "a"), (batch.id, "b")] {
            let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes(key)] }];
            let asked = LockKeysRequest { id, keys, number: 1, ..Default::default() };
            world.database.clone().lock_keys(asked).await.unwrap();
        }
        // So ends an attempt whose call is cut.
        roll_back(batch.id).await;
        let waits = async {
            loop {
                let listed =
                    world.cluster.clone().transactions(TransactionsRequest::default()).await;
                if listed.unwrap().into_inner().transactions.iter().any(|it| it.waits.is_some()) {
                    break;
                }
            }
        };
        let mut repeated = std::pin::pin!(world.execute(&batch));
        tokio::select! {
            done = &mut repeated => panic!("it has not waited: {done:?}"),
            () = waits => {}
        }
        roll_back(holder).await;
        repeated.await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_longest_start_of_a_deleted_range_can_be_an_anchor() {
    in_two_shards("anchor", Limits::default(), async |world| {
        let key = Bytes::from([&[b'x'; base::limits::KEY_BYTES_MAX][..], &[0]].concat());
        let range = KeyRange { start: key.clone(), ..Default::default() };
        let asked = world.transaction(vec![step(Action::DeleteRange(range))]).await;
        world.execute(&ExecuteRequest { anchored: true, ..asked.clone() }).await.unwrap();
        let anchor = Some(Anchor { keyspace: "k".into(), key });
        let status = TransactionStatusRequest { id: asked.id, anchor, ..Default::default() };
        let status = world.database.clone().transaction_status(status).await.unwrap();
        assert_eq!(status.into_inner().state(), State::Committed);
    })
    .await;
}

/// It looked for the first attempt in the first shard, and committed again.
#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_client_is_not_repeated_without_its_anchor() {
    in_two_shards("repeated", Limits::default(), async |world| {
        let home = protocol::ids::home_of_client(7);
        let id = world.transaction(Vec::new()).await.id.map(|id| TxnId { home, ..id });
        let commit = async |value, anchored| {
            let writes = vec![Write { key: bytes("z"), value: Some(bytes(value)) }];
            let writes = vec![WriteSet { keyspace: "k".into(), writes }];
            let asked = CommitRequest { id, writes, anchored, ..Default::default() };
            answered(async || world.database.clone().commit(asked.clone()).await).await
        };
        commit("1", true).await.unwrap();
        assert_eq!(commit("2", false).await.unwrap_err().code(), Code::InvalidArgument);
        let batch = ExecuteRequest { id, operations: vec![put("z", "3")], ..Default::default() };
        assert_eq!(world.execute(&batch).await.unwrap_err().code(), Code::InvalidArgument);
        assert_eq!(world.get("z").await, Some(bytes("1")));
    })
    .await;
}

/// The shard of the route served all parts, and the changes of the others never came.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_with_the_route_of_one_shard_has_the_changes_of_all() {
    in_two_shards("routed", Limits::default(), async |world| {
        let route = Some(Route { shard: node::FIRST_SHARD, epoch: 0 });
        let asked = WatchRequest { keyspace: "k".into(), route, ..Default::default() };
        let mut watch = world.database.clone().watch(asked).await.unwrap().into_inner();
        world.commit(vec![put("z", "1")]).await;
        world.commit(vec![put("a", "1")]).await;
        let first = loop {
            if let Some(change) = watch.message().await.unwrap().unwrap().changes.pop() {
                break change;
            }
        };
        assert_eq!(first.key, "z");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_over_shards_is_kept_with_its_cycle() {
    in_two_shards("deadlock", Limits::default(), async |world| {
        let [one, two] =
            [world.transaction(Vec::new()).await.id, world.transaction(Vec::new()).await.id];
        let lock = async |id, label: &str, key, number| {
            let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes(key)] }];
            let label = label.into();
            let asked = LockKeysRequest { id, keys, label, number, ..Default::default() };
            world.database.clone().lock_keys(asked).await
        };
        lock(one, "payroll", "a", 1).await.unwrap();
        lock(two, "audit", "z", 1).await.unwrap();
        let both = tokio::join!(lock(one, "payroll", "z", 2), lock(two, "audit", "a", 2));
        let ended = [both.0.err(), both.1.err()].into_iter().flatten();
        let ended: Vec<_> = ended.map(|status| kind_of(&status)).collect();
        assert!(matches!(ended[..], [Some(Kind::Deadlock(_))]), "{ended:?}");

        let asked = TransactionsRequest { deadlocks: true, ..Default::default() };
        let listed = world.cluster.clone().transactions(asked).await.unwrap().into_inner();
        let [ResolvedDeadlock { cycle, .. }] = &listed.deadlocks[..] else { panic!("{listed:?}") };
        let waits = cycle.iter().map(|it| {
            let wait = it.waits.clone().unwrap();
            (&it.label[..], wait.key.unwrap().key, wait.label)
        });
        let mut waits: Vec<_> = waits.collect();
        waits.sort();
        let expected =
            [("audit", bytes("a"), "payroll".into()), ("payroll", bytes("z"), "audit".into())];
        assert_eq!(waits, expected);
    })
    .await;
}

/// The key ended with the shorter one.
#[tokio::test(flavor = "multi_thread")]
async fn of_two_lifetimes_of_a_key_the_last_is_recorded() {
    use protocol::lifetimes::{LIFETIMES, row_key};
    in_two_shards("lifetimes", Limits::default(), async |world| {
        let lifetime = |ms| Write { key: row_key("k", b"z").into(), value: Some(bytes(ms)) };
        let writes = vec![lifetime("3600000"), lifetime("7200000")];
        let writes = vec![WriteSet { keyspace: LIFETIMES.into(), writes }];
        let id = world.transaction(Vec::new()).await.id;
        let start_ms = base::Timestamp::from_raw(id.unwrap().start).wall_ms();
        let asked = CommitRequest { id, writes, ..Default::default() };
        led(async || world.database.clone().commit(asked.clone()).await).await;
        let rows = world.scan(ScanRequest { keyspace: LIFETIMES.into(), ..Default::default() });
        let mut rows = rows.await;
        rows.retain(|key| key[0] == base::key::LIFETIME_BY_TIME);
        assert_eq!(rows.len(), 1);
        let until_ms = u64::from_be_bytes(rows[0][1..9].try_into().unwrap());
        assert!(until_ms > start_ms + 7_000_000, "from {start_ms} until {until_ms}");
    })
    .await;
}

impl World {
    /// Returns the keys of a scan.
    async fn scan(&self, asked: ScanRequest) -> Vec<Bytes> {
        let read = async || {
            let (mut keys, asked) = (Vec::new(), asked.clone());
            let mut answers = self.database.clone().scan(asked).await?.into_inner();
            while let Some(answer) = answers.message().await? {
                keys.extend(answer.rows.into_iter().map(|row| row.key));
            }
            Ok(keys)
        };
        led(read).await
    }

    /// Compares scans of a keyspace in both directions with its keys, at some limits.
    async fn check_scans(&self, keyspace: &str, mut keys: Vec<Bytes>, limits: &[usize]) {
        keys.sort();
        for reverse in [false, true] {
            for limit in limits.iter().copied().chain([0]) {
                let (keyspace, wanted) =
                    (keyspace.into(), if limit == 0 { usize::MAX } else { limit });
                let asked =
                    ScanRequest { keyspace, reverse, limit: limit as u64, ..Default::default() };
                let found = self.scan(asked).await;
                assert!(found.iter().eq(keys.iter().take(wanted)), "{limit}, {reverse}: {found:?}");
            }
            keys.reverse();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_that_are_asked_ahead_give_their_rows_once_and_within_the_limit() {
    in_two_shards("ahead", Limits::default(), async |world| {
        let (mut keys, value) = (vec![bytes("a"), bytes("z")], "v".repeat(10_000));
        // With 12 rows, a shard has three answers.
        for (shard, rows) in [0, 1, 2, 0, 3, 12, 0, 0, 5, 2, 12, 12, 1, 0].into_iter().enumerate() {
            world.split(&format!("b{shard:02}")).await;
            let own: Vec<_> = (0..rows).map(|row| format!("b{shard:02}-{row:02}")).collect();
            let puts = own.iter().map(|key| put(key, &value));
            world.commit(puts.chain([put("a", "1")]).collect()).await;
            keys.extend(own.into_iter().map(Bytes::from));
        }
        let limits: Vec<_> = (1..=keys.len() + 1).collect();
        world.check_scans("k", keys, &limits).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_of_many_buckets_has_each_row_once_however_far_it_reads_ahead() {
    in_two_shards("buckets", Limits::default(), async |world| {
        let (name, buckets) = ("hashed".into(), 64);
        let create = OpenKeyspaceRequest { name, create: true, buckets, ..Default::default() };
        led(async || world.database.clone().open_keyspace(create.clone()).await).await;
        // Batches end by their rows at first, and by their bytes later.
        let keys: Vec<_> = (0..4000).map(|row| format!("{row:04}")).collect();
        for (at, some) in keys.chunks(200).enumerate() {
            let value = "v".repeat(at / 10 * 200);
            let put = |key: &String| Operation { keyspace: "hashed".into(), ..put(key, &value) };
            world.commit(some.iter().map(put).collect()).await;
        }
        let keys = keys.into_iter().map(Bytes::from).collect();
        world.check_scans("hashed", keys, &[1, 512, 1024, 1025, 2048, 3999, 4000]).await;
    })
    .await;
}

/// Each held a window for each shard, and no limit counted that.
#[tokio::test(flavor = "multi_thread")]
async fn hashed_scans_are_counted_and_go_on_without_spare_memory() {
    const LIMIT: usize = 4 << 20;
    let limits = Limits { response_bytes: LIMIT, small_message_bytes: 0, ..Limits::default() };
    in_two_shards("pieces", limits, async |world| {
        let (name, buckets) = ("hashed".into(), 4);
        let create = OpenKeyspaceRequest { name, create: true, buckets, ..Default::default() };
        led(async || world.database.clone().open_keyspace(create.clone()).await).await;
        let keys: Vec<_> = (0..3000).map(|row| format!("{row:04}")).collect();
        for key in &keys[1000..1002] {
            let split =
                SplitRequest { keyspace: "hashed".into(), key: bytes(key), ..Default::default() };
            led(async || world.cluster.clone().split(split.clone()).await).await;
        }
        // Rows become much larger than a piece expects, and too large for one.
        for (at, some) in keys.chunks(100).enumerate() {
            let value = "v".repeat([0, 3000, 10, 20_000][at / 8]);
            let put = |key: &String| Operation { keyspace: "hashed".into(), ..put(key, &value) };
            world.commit(some.iter().map(put).collect()).await;
        }
        let keys: Vec<_> = keys.into_iter().map(Bytes::from).collect();
        let asked = ScanRequest { keyspace: "hashed".into(), ..Default::default() };
        let mut unread = Vec::new();
        let held = || world.local.host().holding().response_bytes;
        // First they read in pieces, then they keep no rows at all.
        for (least, more) in [(LIMIT / 2, 0), (LIMIT / 3 * 2, 20)] {
            let mut beyond = 0;
            while beyond <= more {
                assert!(unread.len() < 200, "scans that are not read count for nothing");
                let mut answers = led(async || world.local.scan(asked.clone()).await).await;
                answers.next().await.unwrap().unwrap();
                unread.push(answers);
                beyond += usize::from(held() > least);
            }
            world.check_scans("hashed", keys.clone(), &[1, 64, 65, 300, 1025]).await;
            assert!(held() < LIMIT / 8 * 7, "{}", held());
        }
    })
    .await;
}

/// Shards that it came to after the retention refused it as too old.
#[tokio::test]
async fn a_scan_of_several_shards_keeps_its_past_until_it_ends() {
    let Limits { lease, .. } = Limits::default();
    in_two_shards("keeping", Limits::default(), async |world| {
        let value = "v".repeat(100_000);
        world.commit((0..20).map(|row| put(&format!("b{row}"), &value)).collect()).await;
        let asked = ScanRequest { keyspace: "k".into(), ..Default::default() };
        let mut answers = led(async || world.local.scan(asked.clone()).await).await;
        let read_ts = answers.next().await.unwrap().unwrap().read_ts;
        let first = world.local.host().gateway().unwrap().services().next().unwrap();
        let kept_after = async |thirds_of_lease| {
            for _ in 0..thirds_of_lease {
                // Time is not left paused, because it would pass while the node's threads work.
                tokio::time::pause();
                tokio::time::advance(lease / 3).await;
                tokio::time::resume();
                // Tasks that are due run during a call.
                world.get("a").await;
            }
            first.sessions.kept_for_watches().map(|ts| ts.raw())
        };
        assert_eq!(kept_after(8).await, Some(read_ts));
        drop(answers);
        assert_eq!(kept_after(9).await, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_several_shards_is_one_watch() {
    let limits = Limits { watches: 2, ..Limits::default() };
    in_two_shards("watches", limits, async |world| {
        let asked = WatchRequest { keyspace: "k".into(), ..Default::default() };
        let watch = async || world.database.clone().watch(asked.clone()).await;
        let mut watches =
            [watch().await.unwrap(), watch().await.unwrap()].map(Response::into_inner);
        let refused = watch().await.unwrap_err();
        assert!(refused.message().contains("2 watches are open"), "{refused:?}");
        let committed = world.commit(vec![put("a", "1"), put("z", "1")]).await;
        for watch in &mut watches {
            let changed = loop {
                let next = watch.message().await.unwrap().unwrap();
                if !next.changes.is_empty() {
                    break next;
                }
            };
            assert_eq!((changed.ts, changed.changes.len()), (committed.commit_ts, 2));
        }
        drop(watches);
        led(async || watch().await.map_err(|_| Status::unavailable("they end soon"))).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_writes_is_refused_in_too_many_shards() {
    in_two_shards("wide", Limits::default(), async |world| {
        world.split("e").await;
        world.split("t").await;
        let keys = ["a", "f", "n", "z"];
        world.commit(keys[..3].iter().map(|key| put(key, "1")).collect()).await;
        let gets = keys.map(|key| step(Action::Get(bytes(key))));
        assert_eq!(world.commit(gets.to_vec()).await.results.len(), 4, "it only reads");

        let mut refusals = Vec::new();
        let scan = step(Action::Scan(ScanStep {
            range: Some(Default::default()),
            limit: 10,
            reverse: false,
        }));
        let writes = keys.map(|key| put(key, "2")).to_vec();
        for operations in
            [writes, [&gets[..], &[put("a", "2")]].concat(), vec![scan, put("a", "2")]]
        {
            let asked = world.transaction(operations).await;
            refusals.push(answered(async || world.execute(&asked).await).await.unwrap_err());
        }
        let writes = keys.map(|key| Write { key: bytes(key), value: Some(bytes("2")) }).into();
        let writes = vec![WriteSet { keyspace: "k".into(), writes }];
        let id = world.transaction(Vec::new()).await.id;
        let asked = CommitRequest { id, writes, ..Default::default() };
        let commit = async || world.database.clone().commit(asked.clone()).await;
        refusals.push(answered(commit).await.unwrap_err());
        for refusal in refusals {
            assert!(matches!(kind_of(&refusal), Some(Kind::Invalid(_))), "{refusal:?}");
            assert!(refusal.message().contains("touches 4 shards, 3 are allowed"), "{refusal:?}");
        }
        assert_eq!(world.get("a").await.as_deref(), Some(&b"1"[..]));
    })
    .await;
}

/// Each shard in which any transaction had locks was told, and kept the name for a minute.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_goes_to_the_shards_of_its_own_locks() {
    in_two_shards("rollback", Limits::default(), async |world| {
        let mut id = None;
        for key in ["a", "z"] {
            id = world.transaction(Vec::new()).await.id;
            let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes(key)] }];
            let asked = LockKeysRequest { id, keys, number: 1, ..Default::default() };
            world.database.clone().lock_keys(asked).await.unwrap();
        }
        world.database.clone().rollback(RollbackRequest { id, route: None }).await.unwrap();
        let TxnId { start, home, nonce } = id.unwrap();
        let id = holm::TxnId { start: base::Timestamp::from_raw(start), home, nonce };
        let gateway = world.local.host().gateway().unwrap();
        let were_told = gateway.services().map(|it| it.sessions.ended().has(&id));
        assert_eq!(were_told.collect::<Vec<_>>(), [false, true]);
    })
    .await;
}

/// Watches that began between changes of shards kept a map of all shards each.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_keeps_nothing_of_other_shards() {
    in_two_shards("maps", Limits::default(), async |world| {
        world.split("t").await;
        world.commit(vec![put("n", "0"), put("z", "1")]).await;
        let range = Some(KeyRange { start: bytes("a"), end: Some(bytes("p")) });
        let asked = WatchRequest { keyspace: "k".into(), range, ..Default::default() };
        let mut watch = led(async || world.database.clone().watch(asked.clone()).await).await;
        let last = match &world.local.host().gateway().unwrap().shards()[2].at {
            crate::gateway::At::Here(led) => Arc::downgrade(led),
            _ => panic!("it has just committed"),
        };
        world.split("x").await;
        let is_dropped = async {
            while last.strong_count() > 0 {
                world.commit(vec![put("z", "2")]).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), is_dropped).await.expect("it is kept");
        world.commit(vec![put("a", "1")]).await;
        while watch.get_mut().message().await.unwrap().unwrap().changes.is_empty() {}
    })
    .await;
}

/// The call waits for a precedence: it has passed the gateway, and its shard does not know it yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_ends_a_lock_call_that_has_no_session_yet() {
    in_two_shards("late-lock", Limits::default(), async |world| {
        let [batch, id] =
            [world.transaction(Vec::new()).await.id, world.transaction(Vec::new()).await.id];
        let host = world.local.host();
        let precede = |ranges| {
            let told = LockKeysRequest { id: batch, ranges, ..Default::default() };
            host.precedences.hear(&told).unwrap();
        };
        precede(vec![LockedRange { keyspace: "k".into(), range: None }]);
        let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes("z")] }];
        let asked = LockKeysRequest { id, keys, number: 1, ..Default::default() };
        let gateway = host.gateway().unwrap();
        let mut request = tonic::Request::new(asked);
        request.extensions_mut().insert(crate::identity::Caller::Node);
        let mut lock = database_server::Database::lock_keys(&*gateway, request);
        // It cannot go on unless it is polled.
        assert!((&mut lock).now_or_never().is_none());
        world.database.clone().rollback(RollbackRequest { id, route: None }).await.unwrap();
        precede(Vec::new());
        assert!(matches!(kind_of(&lock.await.unwrap_err()), Some(Kind::Finished(_))));
    })
    .await;
}

/// Each shard gets only its own transactions, and its answer is put back in their places.
#[tokio::test(flavor = "multi_thread")]
async fn a_report_says_which_transaction_has_lost_its_locks_in_another_shard() {
    in_two_shards("report", Limits::default(), async |world| {
        let mut transactions = Vec::new();
        for (key, lease_ms) in [("a", 0), ("x", 0), ("z", 0), ("y", 1)] {
            let id = world.transaction(Vec::new()).await.id;
            let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes(key)] }];
            let asked = LockKeysRequest { id, keys, number: 1, lease_ms, ..Default::default() };
            let read_ts = world.database.clone().lock_keys(asked).await.unwrap().get_ref().read_ts;
            transactions.push(LiveTransaction { id, read_ts });
        }
        // It waits until the short lease has ended.
        world.commit(vec![put("y", "1")]).await;
        let asked = KeepAliveRequest { transactions, ..Default::default() };
        let answer = world.database.clone().keep_alive(asked).await.unwrap().into_inner();
        assert_eq!(answer.is_alive, [true, true, true, false]);
    })
    .await;
}
