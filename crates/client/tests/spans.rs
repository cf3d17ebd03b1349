//! Tracing: each call has a span with its name, which contains no keys or values.
//!
//! This is a program of its own, in which only one thread makes calls. `tracing` caches for all
//! threads whether a span is enabled, and asks the first thread that reaches it, so a recorder for
//! a single thread could miss spans.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

#[path = "it/group.rs"]
#[allow(dead_code, reason = "other tests use the rest of it")]
mod group;
#[path = "it/proxy.rs"]
#[allow(dead_code, reason = "other tests use the rest of it")]
mod proxy;
#[path = "it/world.rs"]
#[allow(dead_code, reason = "other tests use the rest of it")]
mod world;

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use holm_client::Batch;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::world::{StoppedClock, Target, World};

/// Records the spans and events of our own crates, one line each.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<String>>>);

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {field}={value:?}").unwrap();
    }
}

impl Recorder {
    fn add(&self, name: &str, record: impl FnOnce(&mut Line)) {
        let mut line = Line(name.to_string());
        record(&mut line);
        self.0.lock().unwrap().push(line.0);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        ["holm", "server"].iter().any(|name| metadata.target().starts_with(name))
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.add(span.metadata().name(), |line| span.record(line));
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, values: &Record<'_>) {
        self.add("later", |line| values.record(line));
    }

    fn event(&self, event: &Event<'_>) {
        self.add("event", |line| event.record(line));
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Everything runs on the thread of the test, which has the recorder.
#[tokio::test]
async fn each_call_has_a_span_and_no_key_or_value_is_told() {
    let recorder = Recorder::default();
    let _recording = tracing::subscriber::set_default(recorder.clone());
    let world = World::new(Target::Server).await;
    let clock = StoppedClock::new();
    recorder.take();
    let db = &world.client;
    let keys = db.keyspace("k").await.unwrap();
    db.put(&keys, "secret key", "secret value").await.unwrap();
    db.get(&keys, "secret key").await.unwrap();
    db.now().await.unwrap();
    db.execute(Batch::new().put(&keys, "secret key", "secret value")).await.unwrap();
    let mut txn = db.begin();
    txn.scan(&keys, "secret".."secret z").collect().await.unwrap();
    txn.get_for_update(&keys, "secret key").await.unwrap();
    txn.rollback().await;
    let told = recorder.take();
    drop(clock);
    let calls = ["open_keyspace", "commit", "get", "begin", "execute", "scan", "lock_keys"];
    let calls = calls.iter().chain(&["rollback"]);
    assert_eq!(told, calls.map(|call| format!("holm call={call:?}")).collect::<Vec<_>>());
    world.end().await;

    // Repeated calls are recorded as well.
    let world = World::new(Target::Faulty(1)).await;
    let keys = world.client.keyspace("k").await.unwrap();
    for _ in 0..100 {
        world.client.put(&keys, "secret key", "secret value").await.unwrap();
    }
    let told = recorder.take();
    assert!(told.iter().any(|line| line.contains("asks again")), "{told:?}");
    assert!(!told.iter().any(|line| line.contains("secret")), "{told:?}");
    world.end().await;
}
