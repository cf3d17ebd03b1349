//! Locks and elections, as calls of the server.

use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::server::{PATIENCE, Server};

/// Waits until so many keys begin with a prefix: clients that take part.
async fn wait_for(server: &Server, prefix: &str, count: u64) {
    let end = format!("{}0", prefix.trim_end_matches('/'));
    let request = json!({ "key": prefix, "range_end": end, "count_only": true });
    let count = if count == 0 { Value::Null } else { count.to_string().into() };
    let come =
        async { while server.call("kv/range", None, request.clone()).await["count"] != count {} };
    let came = tokio::time::timeout(PATIENCE, come).await;
    assert!(came.is_ok(), "{prefix} has not {count} keys");
}

async fn server_with_leases() -> Arc<Server> {
    let server = Arc::new(Server::start().await);
    for id in ["1", "2", "3"] {
        server.call("lease/grant", None, json!({ "ID": id, "TTL": "1000" })).await;
    }
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_goes_to_who_waits_next_and_not_to_who_gave_up() {
    let server = server_with_leases().await;
    let lock = |lease: &'static str| {
        let server = server.clone();
        tokio::spawn(async move {
            server.call("lock/lock", None, json!({ "name": "l", "lease": lease })).await
        })
    };
    let first = lock("1").await.unwrap();
    assert_eq!(first["key"], "l/1");
    let gives_up = lock("2");
    wait_for(&server, "l/", 2).await;
    let waits = lock("3");
    wait_for(&server, "l/", 3).await;
    gives_up.abort();
    wait_for(&server, "l/", 2).await;
    assert!(!waits.is_finished());
    let without_key = server.call("lock/unlock", None, json!({})).await;
    assert_eq!(without_key["message"], "etcdserver: key is not provided");
    server.call("lock/unlock", None, json!({ "key": "l/1" })).await;
    assert_eq!(waits.await.unwrap()["key"], "l/3");
    wait_for(&server, "l/", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_asks_again_and_gives_up_keeps_the_lock() {
    let server = server_with_leases().await;
    let request = json!({ "name": "l", "lease": "1" });
    server.call("lock/lock", None, request.clone()).await;
    let key = || server.call("kv/range", None, json!({ "key": "l/1" }));
    let created = key().await["kvs"][0]["create_revision"].clone();
    for calls in (0..4).cycle().take(60) {
        let gives_up = async {
            for _ in 0..calls {
                key().await;
            }
        };
        tokio::select! {
            _ = server.call("lock/lock", None, request.clone()) => {}
            () = gives_up => {}
        }
        assert_eq!(key().await["kvs"][0]["create_revision"], created);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_resigns_hands_over_and_an_old_term_ends_no_new_one() {
    let server = server_with_leases().await;
    let campaign = |lease: &'static str| {
        let server = server.clone();
        tokio::spawn(async move {
            let request = json!({ "name": "e", "lease": lease, "value": lease });
            server.call("election/campaign", None, request).await
        })
    };
    let first = campaign("1").await.unwrap()["leader"].clone();
    let leader = || server.call("election/leader", None, json!({ "name": "e" }));
    assert_eq!(leader().await["kv"]["value"], "1");
    server.call("election/proclaim", None, json!({ "leader": first, "value": "news" })).await;
    assert_eq!(leader().await["kv"]["value"], "news");
    let next = campaign("2");
    wait_for(&server, "e/", 2).await;
    server.call("election/resign", None, json!({ "leader": first })).await;
    assert_eq!(next.await.unwrap()["leader"]["key"], "e/2");
    let again = campaign("1");
    wait_for(&server, "e/", 2).await;
    server.call("election/resign", None, json!({ "leader": first })).await;
    wait_for(&server, "e/", 2).await;
    again.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_proclaims_without_naming_its_lease_still_ends_with_it() {
    let server = server_with_leases().await;
    server.call("lease/grant", None, json!({ "ID": "-20", "TTL": "1000" })).await;
    let request = json!({ "name": "e", "lease": "-20" });
    let first = server.call("election/campaign", None, request).await["leader"].take();
    assert_eq!(first["key"], "e/-14");
    let request = json!({ "leader": { "key": first["key"], "rev": first["rev"] }, "value": "new" });
    server.call("election/proclaim", None, request).await;
    let leader = || server.call("election/leader", None, json!({ "name": "e" }));
    assert_eq!(leader().await["kv"]["value"], "new");
    server.call("lease/revoke", None, json!({ "ID": "-20" })).await;
    assert_eq!(leader().await["message"], "election: no leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_elections_write_nothing_that_a_put_could_not() {
    let server = Server::start().await;
    let long = "x".repeat(1_600_000);
    let (no_key, too_large) = ("key is not provided", "request is too large");
    for (call, request, refusal) in [
        ("election/proclaim", json!({ "leader": {} }), no_key),
        ("election/resign", json!({ "leader": {} }), no_key),
        ("election/proclaim", json!({ "leader": { "key": "e/1" }, "value": long }), too_large),
        ("election/campaign", json!({ "name": "e", "value": long }), too_large),
        ("lock/unlock", json!({ "key": long }), too_large),
    ] {
        let answer = server.call(call, None, request).await;
        assert_eq!(answer["message"], format!("etcdserver: {refusal}"), "{call}");
    }
    let leases = server.call("lease/leases", None, json!({})).await;
    assert_eq!((&leases["header"]["revision"], &leases["leases"]), (&json!("1"), &Value::Null));
}

/// Found by `scripts/etcd-clients`: the server read only the newest value after a change, and so
/// skipped those that were replaced meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_gets_each_value_of_each_leader_in_order() {
    const VALUES: usize = 100;
    let server = server_with_leases().await;
    let request = json!({ "name": "e", "lease": "1", "value": "first" });
    let leader = server.call("election/campaign", None, request).await["leader"].take();
    let mut next = server.observe("e").await;
    assert_eq!(next().await, "first");
    // A candidate is not observed before it leads, and another election never.
    for (key, value) in [("e/2", "second"), ("ee/1", "other")] {
        server.call("kv/put", None, json!({ "key": key, "value": value })).await;
    }
    let proclaim = async |number: usize| {
        // Long values fill the buffers, so that the server is behind until the test reads.
        let value = format!("{number} {}", "x".repeat(50_000));
        let request = json!({ "leader": leader, "value": value });
        let done = server.call("election/proclaim", None, request).await;
        (done["header"]["revision"].as_str().unwrap().parse::<i64>().unwrap(), number)
    };
    let mut proclaimed = join_all((0..VALUES).map(proclaim)).await;
    proclaimed.sort_unstable();
    server.call("election/resign", None, json!({ "leader": leader })).await;
    let mut expected: Vec<String> = proclaimed.iter().map(|it| it.1.to_string()).collect();
    expected.push("second".into());
    let mut seen: Vec<String> = Vec::new();
    while seen.last() != expected.last() {
        seen.extend(next().await.as_str().unwrap().split(' ').next().map(String::from));
    }
    assert_eq!(seen, expected);
}

/// Turns logins on, and returns the tokens of root and of a user with one permission.
async fn root_and_ada(server: &Server, permission: Value) -> [String; 2] {
    for name in ["root", "ada"] {
        server.call("auth/user/add", None, json!({ "name": name, "password": "p" })).await;
        server.call("auth/role/add", None, json!({ "name": name })).await;
        server.call("auth/user/grant", None, json!({ "user": name, "role": name })).await;
    }
    server.call("auth/role/grant", None, json!({ "name": "ada", "perm": permission })).await;
    server.call("auth/enable", None, json!({})).await;
    let log_in = async |name| {
        let login = json!({ "name": name, "password": "p" });
        let login = server.call("auth/authenticate", None, login).await;
        login["token"].as_str().unwrap().to_string()
    };
    [log_in("root").await, log_in("ada").await]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_only_write_some_keys_neither_locks_nor_defragments() {
    let server = Server::start().await;
    let permission = json!({ "permType": "WRITE", "key": "l", "range_end": "m" });
    let [_, ada] = root_and_ada(&server, permission).await;
    for (path, request, is_denied) in [
        ("kv/put", json!({ "key": "l" }), false),
        ("lock/lock", json!({ "name": "lock" }), true),
        ("election/campaign", json!({ "name": "leader" }), true),
        ("maintenance/defragment", json!({}), true),
    ] {
        let answer = server.call(path, Some(&ada), request).await.to_string();
        assert_eq!(answer.contains("permission denied"), is_denied, "{path}: {answer}");
    }
}

/// Its wait showed whether there were other keys, and when they went.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_only_read_its_own_key_gets_no_lock() {
    let server = server_with_leases().await;
    let [_, ada] = root_and_ada(&server, json!({ "permType": "READWRITE", "key": "l/1" })).await;
    let answer = server.call("lock/lock", Some(&ada), json!({ "name": "l", "lease": "1" })).await;
    assert_eq!(answer["message"], "etcdserver: permission denied");
}

/// It got a lock that it could neither release nor renew.
#[tokio::test(flavor = "multi_thread")]
async fn who_waits_without_a_user_gets_no_lock_once_one_is_needed() {
    let server = server_with_leases().await;
    let lock = |lease: &'static str| {
        let (server, request) = (server.clone(), json!({ "name": "l", "lease": lease }));
        tokio::spawn(async move { server.call("lock/lock", None, request).await })
    };
    lock("1").await.unwrap();
    let waits = lock("2");
    server.watch(None, json!({ "key": "l/2", "start_revision": "1" }), 1).await;
    let [root, _] = root_and_ada(&server, json!({ "permType": "READ", "key": "x" })).await;
    server.call("lock/unlock", Some(&root), json!({ "key": "l/1" })).await;
    assert_eq!(waits.await.unwrap()["message"], "etcdserver: user name is empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_loses_the_right_while_waiting_gets_no_lock() {
    let server = server_with_leases().await;
    let permission = json!({ "permType": "READWRITE", "key": "l", "range_end": "m" });
    let [root, ada] = root_and_ada(&server, permission).await;
    let lock = |token: &str, lease: &'static str| {
        let (server, token) = (server.clone(), token.to_string());
        let request = json!({ "name": "l", "lease": lease });
        tokio::spawn(async move { server.call("lock/lock", Some(&token), request).await })
    };
    lock(&root, "1").await.unwrap();
    let waits = lock(&ada, "2");
    server.watch(Some(&root), json!({ "key": "l/2", "start_revision": "1" }), 1).await;
    let next = lock(&root, "3");
    server.call("auth/user/revoke", Some(&root), json!({ "name": "ada", "role": "ada" })).await;
    server.call("lock/unlock", Some(&root), json!({ "key": "l/1" })).await;
    assert_eq!(waits.await.unwrap()["message"], "etcdserver: permission denied");
    assert_eq!(next.await.unwrap()["key"], "l/3");
}
