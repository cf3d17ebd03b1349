//! What a watch is told while nothing happens to its keys. Kubernetes serves reads from its cache
//! once that has the revision, so it must never come before an event.

use std::time::Duration;

use serde_json::{Value, json};

use crate::server::{Server, lines};

const PUTS: u64 = 300;

/// Returns a server at the revision `PUTS + 2`, whose last put is that of another key than `a`.
async fn written() -> Server {
    let server = Server::start().await;
    for key in (0..PUTS).map(|_| "a").chain(["b"]) {
        server.call("kv/put", None, json!({ "key": key, "value": "1" })).await;
    }
    // Watches know of it a moment later.
    server.watch(None, json!({ "key": "b", "start_revision": PUTS + 2 }), 1).await;
    server
}

fn revision(of: &Value) -> u64 {
    of.as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_that_is_asked_for_overtakes_no_event() {
    let server = written().await;
    let ask = json!({ "progress_request": {} }).to_string();
    // These questions come while the watch catches up, and may be left unanswered.
    let create = json!({ "create_request": { "key": "YQ==", "start_revision": 2 } });
    let asked = format!("{create}{}", ask.repeat(20));
    let mut next = lines(server.respond("/v3/watch", &asked).await.into_body());
    assert_eq!(next().await["created"], true);
    let mut told = 0;
    while told < PUTS + 1 {
        let answer = next().await;
        let last = answer["events"].as_array().and_then(|events| events.last());
        told = revision(&last.unwrap_or_else(|| panic!("{answer}"))["kv"]["mod_revision"]);
    }
    let asked = format!("{}{ask}", json!({ "create_request": { "key": "YQ==" } }));
    let mut next = lines(server.respond("/v3/watch", &asked).await.into_body());
    assert_eq!(next().await["created"], true);
    let progress = next().await;
    assert_eq!(progress["watch_id"], "-1", "{progress}");
    assert_eq!(revision(&progress["header"]["revision"]), PUTS + 2);
}

#[tokio::test]
async fn a_watch_that_wants_it_is_told_the_revision_after_ten_minutes() {
    let server = written().await;
    let create =
        json!({ "create_request": { "key": "a", "progress_notify": true, "watch_id": 7 } });
    let mut next = server.answers("watch", create).await;
    assert_eq!(next().await["created"], true);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(601)).await;
    tokio::time::resume();
    let told = next().await;
    assert!(told["watch_id"] == "7" && told["events"].is_null(), "{told}");
    assert_eq!(revision(&told["header"]["revision"]), PUTS + 2);
}
