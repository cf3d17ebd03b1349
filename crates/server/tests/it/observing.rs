//! Each call is reported to the observer once, however it ended.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use protocol::v1::*;
use server::{Finished, Observe, Operation, Phases, ServerOptions};
use tonic::Code;

use crate::world::{World, bytes, reads, stand_still, until};

/// Records a line for each call: operation, status, items, bytes in and out.
#[derive(Default)]
struct Seen(Mutex<Vec<String>>);

impl Observe for Seen {
    fn finished(&self, call: &Finished<'_>) {
        let Finished { code, label, items, bytes_in, bytes_out, .. } = call;
        let operation = call.operation.name();
        let line = format!("{operation} {code:?} {label:?} {items} {bytes_in} {bytes_out}");
        self.0.lock().unwrap().push(line);
    }

    fn refused(&self, operation: Operation, code: Code) {
        self.0.lock().unwrap().push(format!("{} refused {code:?}", operation.name()));
    }
}

/// Records the phases of the last call.
#[derive(Default)]
struct Last(Mutex<Option<Phases>>);

impl Observe for Last {
    fn finished(&self, call: &Finished<'_>) {
        *self.0.lock().unwrap() = Some(call.phases);
    }
}

#[tokio::test]
async fn each_call_is_told_once_however_it_ended() {
    let seen = Arc::new(Seen::default());
    let world = World::with(|options| options.observer = Some(seen.clone())).await;
    let mut client = world.client.clone();
    let first = world.db.now().raw();
    let put = CommitRequest { label: "nightly".into(), ..world.put("key", "value") };
    client.commit(put).await.unwrap();
    world.get("key").await;
    let late = CommitRequest { read_ts: first, reads: reads(&["key"]), ..world.put("key", "") };
    client.commit(late).await.unwrap_err();
    let scan = ScanRequest { keyspace: "k".into(), ..Default::default() };
    let mut rows = client.scan(scan).await.unwrap().into_inner();
    while rows.message().await.unwrap().is_some() {}
    let watch = WatchRequest { keyspace: "k".into(), ..Default::default() };
    drop(client.watch(watch).await.unwrap());
    until(|| seen.0.lock().unwrap().len() >= 5).await;
    let missing = GetRequest { keyspace: "none".into(), key: bytes("a"), ..Default::default() };
    client.get(missing).await.unwrap_err();
    let expected = [
        r#"commit Ok "nightly" 1 8 0"#,
        r#"get Ok "" 1 3 5"#,
        r#"commit Aborted "" 1 3 0"#,
        r#"scan Ok "" 1 0 16"#,
        r#"watch Ok "" 0 0 0"#,
        r#"get NotFound "" 0 0 0"#,
    ];
    assert_eq!(*seen.0.lock().unwrap(), expected);
}

/// The reads of etcd's clients counted as commits, and hid the slow ones among those.
#[tokio::test]
async fn operations_that_write_nothing_are_told_as_a_read() {
    let seen = Arc::new(Seen::default());
    let world = World::with(|options| options.observer = Some(seen.clone())).await;
    let (get, delete) = (operation::Action::Get(bytes("a")), operation::Action::Delete(bytes("a")));
    for (action, expected) in [(get, "batch_get Ok"), (delete, "execute Ok")] {
        let step = protocol::v1::Operation { keyspace: "k".into(), action: Some(action) };
        let asked = ExecuteRequest { id: world.id(), operations: vec![step], ..Default::default() };
        world.client.clone().execute(asked).await.unwrap();
        let told = seen.0.lock().unwrap().pop().unwrap();
        assert!(told.starts_with(expected), "{told}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_time_is_over_is_told_as_its_client_sees_it() {
    let _still = stand_still();
    let seen = Arc::new(Seen::default());
    let world = World::with(|options| options.observer = Some(seen.clone())).await;
    let (mut client, id) = (world.client.clone(), world.id());
    let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes("a")] }];
    client.lock_keys(LockKeysRequest { id, keys, ..Default::default() }).await.unwrap();

    // One call that reaches its deadline, and one that its client cancels.
    for (has_deadline, expected) in [(true, "DeadlineExceeded"), (false, "Cancelled")] {
        let mut put = tonic::Request::new(world.put("a", "1"));
        if has_deadline {
            put.set_timeout(Duration::from_secs(2));
        }
        let mut other = world.client.clone();
        let waiting = tokio::spawn(async move { other.commit(put).await });
        until(|| world.server.lock_waits() == 1).await;
        if has_deadline {
            tokio::time::advance(Duration::from_secs(2)).await;
            waiting.await.unwrap().unwrap_err();
        } else {
            waiting.abort();
        }
        until(|| world.server.lock_waits() == 0).await;
        let last = seen.0.lock().unwrap().pop().unwrap();
        assert_eq!(last, format!("commit {expected} \"\" 1 2 0"));
    }
}

#[tokio::test]
async fn a_call_that_is_not_let_in_is_told_too() {
    let seen = Arc::new(Seen::default());
    let full = |options: &mut ServerOptions| {
        options.observer = Some(seen.clone());
        options.limits.requests = 0;
    };
    let full = World::with(full).await;
    full.client.clone().begin(BeginRequest::default()).await.unwrap_err();

    let World { server, mut client, .. } =
        World::with(|options| options.observer = Some(seen.clone())).await;
    let mut ready = server.readiness();
    client.begin(BeginRequest::default()).await.unwrap();
    ready.mark_unchanged();
    let draining = tokio::spawn(server.drain(Duration::from_secs(60)));
    ready.changed().await.unwrap();
    client.begin(BeginRequest::default()).await.unwrap_err();
    let expected =
        ["begin refused ResourceExhausted", r#"begin Ok "" 0 0 0"#, "begin refused Unavailable"];
    assert_eq!(*seen.0.lock().unwrap(), expected);
    draining.abort();
}

#[tokio::test]
async fn so_is_one_on_a_stream_of_calls() {
    let seen = Arc::new(Seen::default());
    let world = World::with(|options| {
        options.observer = Some(seen.clone());
        options.limits.requests = 2;
    });
    let world = world.await;
    let get = GetRequest { keyspace: "k".into(), key: bytes("a"), ..Default::default() };
    let call = NumberedCall { number: 1, call: Some(numbered_call::Call::Get(get)) };
    let message = tokio_stream::once(CallsRequest { calls: vec![call; 5] });
    let mut answers = world.client.clone().calls(message).await.unwrap().into_inner();
    while answers.message().await.unwrap().is_some() {}
    let seen = seen.0.lock().unwrap();
    let count = |start| seen.iter().filter(|line| line.starts_with(start)).count();
    assert_eq!([count("get Ok"), count("get refused")], [4, 1], "{seen:?}");
}

#[test]
fn to_wait_for_a_thread_is_not_to_wait_for_a_lock() {
    // One thread keeps the clock from jumping, and the other is for the call that has to wait.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).max_blocking_threads(2).build().unwrap();
    runtime.block_on(async {
        let _still = stand_still();
        let last = Arc::new(Last::default());
        let world = World::with(|options| options.observer = Some(last.clone())).await;
        let busy = stand_still();
        let (mut client, id) = (world.client.clone(), world.id());
        let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes("a")] }];
        let lock = LockKeysRequest { id, keys, ..Default::default() };
        let locking = tokio::spawn(async move { client.lock_keys(lock).await });
        until(|| world.server.holding().waiting_threads == 1).await;
        tokio::time::advance(Duration::from_secs(5)).await;
        drop(busy);
        locking.await.unwrap().unwrap();
        let expected = Phases { queue: Duration::from_secs(5), ..Phases::default() };
        assert_eq!(last.0.lock().unwrap().take(), Some(expected));
    });
}

#[tokio::test]
async fn what_only_reads_is_not_put_in_order() {
    let last = Arc::new(Last::default());
    let world = World::with(|options| options.observer = Some(last.clone())).await;
    let scan = ScanStep { limit: 10, ..Default::default() };
    let action = Some(operation::Action::Scan(scan));
    let operations = vec![protocol::v1::Operation { keyspace: "k".into(), action }];
    let read = ExecuteRequest { operations, ..Default::default() };
    world.client.clone().execute(read).await.unwrap();
    let phases = last.0.lock().unwrap().take().unwrap();
    assert!(phases.order.is_zero() && !phases.work.is_zero(), "{phases:?}");
}
