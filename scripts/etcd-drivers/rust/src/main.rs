//! Drives the crate `etcd-client`. The header of `scripts/etcd-clients` says how a driver is run.

use std::time::Duration;

use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, ConnectOptions, EventType, GetOptions,
    LeaseTimeToLiveOptions, LockOptions, ProclaimOptions, PutOptions, ResignOptions, Txn, TxnOp,
    WatchOptions, WatchStream,
};
use tokio::time::sleep;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Seconds of a lease that must not expire during a run.
const LONG: i64 = 600;

#[tokio::main]
async fn main() -> Result {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let client = &mut Client::connect(&endpoints, None).await?;
    transactions(client).await?;
    println!("ok transactions");
    println!("{}", if streams(client).await? { "ok streams" } else { "no streams" });
    watches(client).await?;
    println!("ok watches");
    leases(client).await?;
    println!("ok leases");
    locks(client).await?;
    println!("ok locks");
    elections(client).await?;
    println!("ok elections");
    assert_eq!(client.member_list().await?.members().len(), endpoints.len());
    assert_ne!(client.status().await?.leader(), 0);
    assert!(client.alarm(AlarmAction::Get, AlarmType::None, None).await?.alarms().is_empty());
    println!("ok status");
    // This client does not repeat a call that went to a dead node.
    let survivor = &endpoints[endpoints.len() - 1..];
    let client = &mut Client::connect(survivor, None).await?;
    if endpoints.len() > 1 {
        failover(client).await?;
        println!("ok failover");
    }
    login(client, survivor).await?;
    println!("ok login");
    Ok(())
}

async fn value(client: &mut Client, key: &str) -> Result<Option<String>> {
    let found = client.get(key, None).await?;
    Ok(found.kvs().first().map(|row| String::from_utf8_lossy(row.value()).into()))
}

async fn wait_for_keys(client: &mut Client, prefix: &str, count: i64) -> Result {
    while client.get(prefix, Some(GetOptions::new().with_prefix())).await?.count() != count {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Returns the next events as `key=value`, or as `-key` for a deletion.
async fn events(stream: &mut WatchStream, count: usize) -> Result<Vec<String>> {
    let mut seen = Vec::new();
    while seen.len() < count {
        for event in stream.message().await?.ok_or("the watch has ended")?.events() {
            let row = event.kv().ok_or("an event without a key")?;
            seen.push(match event.event_type() {
                EventType::Put => format!("{}={}", row.key_str()?, row.value_str()?),
                EventType::Delete => format!("-{}", row.key_str()?),
            });
        }
    }
    Ok(seen)
}

async fn watch(client: &mut Client, key: &str, options: WatchOptions) -> Result<WatchStream> {
    let mut stream = client.watch(key, Some(options)).await?;
    assert!(stream.message().await?.is_some_and(|answer| answer.created()));
    Ok(stream)
}

async fn transactions(client: &mut Client) -> Result {
    let inner = Txn::new().and_then([TxnOp::put("t/b", "2", None)]);
    let create = Txn::new()
        .when([Compare::create_revision("t/a", CompareOp::Equal, 0)])
        .and_then([TxnOp::put("t/a", "1", None), TxnOp::txn(inner)])
        .or_else([TxnOp::get("t/a", None)]);
    assert!(client.txn(create.clone()).await?.succeeded());
    assert!(!client.txn(create).await?.succeeded());
    let page = client.get("t/", Some(GetOptions::new().with_prefix().with_limit(1))).await?;
    assert_eq!((page.count(), page.more(), page.kvs()[0].value()), (2, true, &b"1"[..]));
    Ok(())
}

/// Reads more than a message takes. Returns false for an etcd before 3.7, which has no such call.
async fn streams(client: &mut Client) -> Result<bool> {
    for number in 10..30 {
        client.put(format!("s/{number}"), vec![7; 400_000], None).await?;
    }
    let options = GetOptions::new().with_prefix().with_limit(18);
    let mut stream = match client.kv_client().get_stream("s/", Some(options)).await {
        Err(error) if error.to_string().contains("unknown method") => return Ok(false),
        stream => stream?,
    };
    let (mut rows, mut end) = (0, (0, false));
    while let Some(chunk) = stream.message().await? {
        (rows, end) = (rows + chunk.kvs().len(), (chunk.count(), chunk.more()));
        client.put("s/99", "", None).await?;
    }
    assert_eq!((rows, end), (18, (20, true)));
    Ok(true)
}

async fn watches(client: &mut Client) -> Result {
    let first = client.put("w/a", "1", None).await?.header().ok_or("no header")?.revision();
    let from_first = || WatchOptions::new().with_prefix().with_start_revision(first);
    let mut stream = watch(client, "w/", from_first().with_watch_id(7)).await?;
    client.put("w/b", "2", None).await?;
    client.delete("w/a", None).await?;
    assert_eq!(events(&mut stream, 3).await?, ["w/a=1", "w/b=2", "-w/a"]);
    stream.request_progress().await?;
    let progress = stream.message().await?.ok_or("no progress")?;
    assert_eq!(progress.header().map(|header| header.revision()), Some(first + 2));
    stream.cancel(7).await?;
    assert!(stream.message().await?.is_some_and(|answer| answer.canceled()));
    client.compact(first + 1, None).await?;
    let late = watch(client, "w/", from_first()).await?.message().await?.ok_or("no answer")?;
    assert_eq!((late.canceled(), late.compact_revision()), (true, first + 1));
    Ok(())
}

async fn leases(client: &mut Client) -> Result {
    let (long, short) = (client.lease_grant(LONG, None).await?, client.lease_grant(5, None).await?);
    client.put("l/long", "1", Some(PutOptions::new().with_lease(long.id()))).await?;
    client.put("l/short", "1", Some(PutOptions::new().with_lease(short.id()))).await?;
    let (mut keeper, mut answers) = client.lease_keep_alive(long.id()).await?;
    keeper.keep_alive().await?;
    assert_eq!(answers.message().await?.map(|answer| answer.ttl()), Some(LONG));
    wait_for_keys(client, "l/short", 0).await?;
    let with_keys = Some(LeaseTimeToLiveOptions::new().with_keys());
    assert_eq!(client.lease_time_to_live(long.id(), with_keys).await?.keys(), [b"l/long"]);
    client.lease_revoke(long.id()).await?;
    assert_eq!(value(client, "l/long").await?, None);
    assert!(client.lease_keep_alive(long.id()).await.is_err());
    Ok(())
}

async fn locks(client: &mut Client) -> Result {
    let held = client.lock("lock", None).await?;
    let (mut other, lease) = (client.clone(), client.lease_grant(LONG, None).await?.id());
    let options = Some(LockOptions::new().with_lease(lease));
    let waiting = tokio::spawn(async move { other.lock("lock", options).await });
    wait_for_keys(client, "lock/", 2).await?;
    assert!(!waiting.is_finished());
    client.unlock(held.key()).await?;
    waiting.await??;
    client.lease_revoke(lease).await?;
    wait_for_keys(client, "lock/", 0).await
}

async fn elections(client: &mut Client) -> Result {
    let lease = client.lease_grant(LONG, None).await?.id();
    let leader = client.campaign("e", "first", lease).await?.take_leader().ok_or("no leader")?;
    let mut observed = client.observe("e").await?;
    let mut next = async || -> Result<String> {
        let answer = observed.message().await?.ok_or("the stream has ended")?;
        Ok(answer.kv().ok_or("no leader")?.value_str()?.to_string())
    };
    assert_eq!(next().await?, "first");
    let (mut other, lease) = (client.clone(), client.lease_grant(LONG, None).await?.id());
    let waiting = tokio::spawn(async move { other.campaign("e", "second", lease).await });
    wait_for_keys(client, "e/", 2).await?;
    // An observer gets each value, also of proclamations that arrive together.
    let mut values: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    let proclaim = |value: &String| {
        let (mut client, value) = (client.clone(), value.clone());
        let options = Some(ProclaimOptions::new().with_leader(leader.clone()));
        tokio::spawn(async move { client.proclaim(value, options).await })
    };
    for call in values.iter().map(proclaim).collect::<Vec<_>>() {
        call.await??;
    }
    assert!(!waiting.is_finished());
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    waiting.await??;
    loop {
        match next().await? {
            value if value == "second" => break,
            value => values.retain(|other| *other != value),
        }
    }
    assert!(values.is_empty(), "not observed: {values:?}");
    assert_eq!(client.leader("e").await?.kv().map(|row| row.value()), Some(&b"second"[..]));
    Ok(())
}

async fn failover(client: &mut Client) -> Result {
    let lease = client.lease_grant(LONG, None).await?.id();
    let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
    let mut stream = watch(client, "f/", WatchOptions::new().with_prefix()).await?;
    client.put("f/a", "1", Some(PutOptions::new().with_lease(lease))).await?;
    println!("kill the leader");
    std::io::stdin().read_line(&mut String::new())?;
    client.put("f/b", "2", None).await?;
    keeper.keep_alive().await?;
    assert_eq!(answers.message().await?.map(|answer| answer.ttl()), Some(LONG));
    client.lease_revoke(lease).await?;
    assert_eq!(events(&mut stream, 3).await?, ["f/a=1", "f/b=2", "-f/a"]);
    Ok(())
}

async fn login(client: &mut Client, endpoints: &[String]) -> Result {
    client.user_add("root", "secret", None).await?;
    client.user_grant_role("root", "root").await?;
    client.auth_enable().await?;
    assert!(value(client, "t/a").await.is_err());
    let options = ConnectOptions::new().with_user("root", "secret");
    let root = &mut Client::connect(endpoints, Some(options)).await?;
    let mut stream = watch(root, "u", WatchOptions::new()).await?;
    root.put("u", "1", None).await?;
    assert_eq!(events(&mut stream, 1).await?, ["u=1"]);
    Ok(())
}
