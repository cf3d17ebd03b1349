//! Requests in forms that etcd takes, and that do not fit a script.

use http::Request;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn json_may_have_lines_of_base64_an_earlier_path_or_be_null() {
    let server = Server::start().await;
    let put = r#"{"success": [{"requestPut": {"key": "YQ==\n", "value": "b25l\r\ndHdv"}}]}"#;
    assert_eq!(server.post("/v3/kv/txn", put).await["succeeded"], true);
    let found = server.post("/v3beta/kv/range", r#"{"key": "YQ=="}"#).await;
    assert_eq!(found["kvs"][0]["value"], "onetwo");
    assert_eq!(server.post("/v3/lease/leases", "null").await["header"]["revision"], "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_follows_the_one_request_of_a_call_is_ignored() {
    let server = Server::start().await;
    for (rest, revision) in [("\0", "2"), (r#"{"key": "Yg=="}"#, "3")] {
        let put = server.post("/v3/kv/put", &format!(r#"{{"key": "YQ=="}}{rest}"#)).await;
        assert_eq!(put["header"]["revision"], revision, "{put}");
    }
    assert_eq!(server.call("kv/range", None, json!({ "key": "b" })).await["kvs"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_comparison_is_refused() {
    let server = Server::start().await;
    for field in ["result", "target"] {
        let txn = json!({ "compare": [{ "key": "a", field: 9 }] });
        let refused = server.call("kv/txn", None, txn).await.to_string();
        assert!(refused.contains("unknown target or result"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_user_with_only_a_hash_is_refused() {
    let server = Server::start().await;
    let user = json!({ "name": "ada", "hashedPassword": "JDJhJDA0JGFiYw==" });
    let refused = server.call("auth/user/add", None, user).await.to_string();
    assert!(refused.contains("give the password itself"), "{refused}");
}

/// A watch with such a bound never caught up, and said nothing.
#[tokio::test(flavor = "multi_thread")]
async fn keys_that_are_too_long_for_rows_are_absent_and_can_be_bounds() {
    let server = Server::start().await;
    let long = "m".repeat(20_000);
    for key in ["a", &long[..16_000], "z"] {
        server.call("kv/put", None, json!({ "key": key, "value": "1" })).await;
    }
    let put = server.call("kv/put", None, json!({ "key": long })).await;
    assert_eq!(put["message"], "etcdserver: request is too large");
    for path in ["kv/range", "kv/deleterange"] {
        let absent = server.call(path, None, json!({ "key": long })).await;
        assert_eq!(absent, json!({ "header": { "revision": "4" } }));
    }
    for (key, end, count) in [("a", &long[..], "2"), (&long[..], "\0", "1")] {
        let range = json!({ "key": key, "range_end": end, "count_only": true });
        assert_eq!(server.call("kv/range", None, range).await["count"], count);
    }
    let watch = json!({ "key": "a", "range_end": long, "start_revision": "1" });
    let (_, events) = server.watch(None, watch, 2).await;
    assert_eq!(events[1]["kv"]["mod_revision"], "3");
}

/// etcd tells of the deletion of `b` as well.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_a_transaction_deletes_and_puts_has_one_event() {
    let server = Server::start().await;
    for key in ["a", "b"] {
        server.call("kv/put", None, json!({ "key": key, "value": "1" })).await;
    }
    let all = json!({ "key": "\0", "range_end": "\0" });
    let steps = json!([{ "request_delete_range": all }, { "request_put": { "key": "b" } }]);
    server.call("kv/txn", None, json!({ "success": steps })).await;
    server.call("kv/put", None, json!({ "key": "c" })).await;
    let watch = json!({ "key": "\0", "range_end": "\0", "start_revision": "4" });
    let (_, events) = server.watch(None, watch, 3).await;
    let told: Vec<_> = events.iter().map(|it| json!([it["type"], it["kv"]["key"]])).collect();
    assert_eq!(json!(told), json!([["DELETE", "a"], [null, "b"], [null, "c"]]));
}

/// Both made the empty password the right one.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_that_is_a_hash_or_empty_lets_no_empty_one_in() {
    let server = Server::start().await;
    let call = async |path, request| server.call(path, None, request).await;
    call("auth/user/add", json!({ "name": "root", "password": "r" })).await;
    call("auth/user/grant", json!({ "user": "root", "role": "root" })).await;
    let hashed = json!({ "name": "root", "hashedPassword": "JDJh" });
    assert_eq!(call("auth/user/changepw", hashed).await["code"], 12);
    assert!(call("auth/user/changepw", json!({ "name": "root" })).await["code"].is_null());
    assert!(call("auth/enable", json!({})).await["code"].is_null());
    assert_eq!(call("auth/authenticate", json!({ "name": "root" })).await["code"], 3);
}

/// Clients of the JSON gateway choose their calls by the version, and their errors by the status.
#[tokio::test(flavor = "multi_thread")]
async fn versions_and_statuses_of_http_are_those_of_etcd() {
    let server = Server::start().await;
    let page = async |path| serde_json::from_str::<Value>(&server.get(path).await).unwrap();
    assert_eq!(page("/health").await["health"], "true");
    assert_eq!([server.get("/livez").await, server.get("/readyz").await], ["ok\n"; 2]);
    let version = page("/version").await["etcdserver"].take();
    assert!(version.as_str().unwrap().starts_with("3."), "{version}");
    assert_eq!(server.call("maintenance/status", None, json!({})).await["version"], version);
    for method in ["HEAD", "OPTIONS"] {
        assert_eq!(server.status(Request::builder().method(method).uri("/health"), "").await, 200);
    }
    assert_eq!(server.get("/readyz/linearizable_read").await, "ok\n");
    assert_eq!(server.status(Request::get("/v3/kv/range"), "").await, 405);
    // Its code was that of a compacted revision.
    let long = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "AAAA".repeat(700_000));
    assert_eq!(server.status(Request::post("/v3/kv/put"), &long).await, 429);
    for (path, request, status) in [
        ("kv/put", r#"{"key": "YQ=="}"#, 200),
        ("kv/put", "{}", 400),
        ("kv/put", "{", 400),
        ("kv/txn", r#"{"compare": [{"key": "YQ==", "result": "NOT_EQUAL"}]}"#, 200),
        ("kv/txn", r#"{"compare": [{"key": "YQ==", "result": "not_equal"}]}"#, 400),
        ("kv/range", r#"{"key": "YQ==", "revision": 99}"#, 400),
        ("kv/put", r#"{"key": "YQ==", "lease": 99}"#, 404),
        ("lease/revoke", r#"{"ID": 99}"#, 404),
        ("kv/nothing", "{}", 404),
    ] {
        let answer = server.respond(&format!("/v3/{path}"), request).await;
        assert_eq!(answer.status(), status, "{path} {request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_may_come_as_metadata_of_the_gateway() {
    let (server, root) = (Server::start().await, json!({ "name": "root", "password": "secret" }));
    server.call("auth/user/add", None, root.clone()).await;
    server.call("auth/user/grant", None, json!({ "user": "root", "role": "root" })).await;
    server.call("auth/enable", None, json!({})).await;
    let login = server.call("auth/authenticate", None, root).await;
    for (header, status) in [("grpc-metadata-token", 200), ("other", 400)] {
        let asked = Request::post("/v3/kv/range").header(header, login["token"].as_str().unwrap());
        assert_eq!(server.status(asked, r#"{"key": "YQ=="}"#).await, status);
    }
}

/// With the status 200, Patroni gave its lease up instead of logging in again.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_fails_at_once_has_the_status_of_its_error() {
    let (server, root) = (Server::start().await, json!({ "name": "root", "password": "secret" }));
    let renew = async || {
        let asked = Request::post("/v3/lease/keepalive").header("authorization", "ended");
        server.status(asked, r#"{"ID": 7}"#).await
    };
    assert_eq!(renew().await, 200);
    server.call("auth/user/add", None, root).await;
    server.call("auth/user/grant", None, json!({ "user": "root", "role": "root" })).await;
    server.call("auth/enable", None, json!({})).await;
    assert_eq!(renew().await, 401);
    let refused = server.call("lease/keepalive", Some("ended"), json!({ "ID": 7 })).await;
    assert_eq!(refused["message"], "etcdserver: invalid auth token");
}

/// A client in Lua got another lease, and its watches missed events.
#[tokio::test(flavor = "multi_thread")]
async fn a_number_that_may_be_rounded_is_refused() {
    let server = Server::start().await;
    let refused = server.post("/v3/lease/grant", r#"{"TTL": 50, "ID": 7.5878697534394e+18}"#).await;
    assert_eq!(refused["code"], 3, "{refused}");
    let granted =
        server.post("/v3/lease/grant", r#"{"TTL": 5.0, "ID": 7587869753439400001}"#).await;
    assert_eq!(granted["ID"], "7587869753439400001");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_is_answered_after_its_client_has_ended_its_side() {
    let server = Server::start().await;
    let heads = ["HTTP/1.0\r\n", "HTTP/1.1\r\nHost: a\r\nConnection: close\r\n"];
    for head in heads.repeat(10) {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(format!("GET /metrics {head}\r\n").as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("200 OK"), "{head}: {answer}");
    }
}
