//! Lists that are read in pages, as Kubernetes does.

use serde_json::json;

use crate::server::Server;

/// Each page says how many rows there are from its first one on, whatever has changed since.
#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_list_count_what_is_left() {
    const ROWS: usize = 40;
    let server = Server::start().await;
    let put = async |number: usize| {
        let row = json!({ "key": format!("k{number:02}"), "value": "1" });
        server.call("kv/put", None, row).await;
    };
    for number in 0..ROWS {
        put(number).await;
    }
    let (mut key, mut revision, mut seen) = ("k".to_string(), json!("0"), 0);
    loop {
        let page = json!({ "key": key, "range_end": "l", "limit": "7", "revision": revision });
        let page = server.call("kv/range", None, page).await;
        assert_eq!(page["count"], (ROWS - seen).to_string());
        let rows = page["kvs"].as_array().unwrap();
        seen += rows.len();
        if page["more"] != true {
            break;
        }
        key = format!("{}\0", rows.last().unwrap()["key"].as_str().unwrap());
        if revision == "0" {
            revision = page["header"]["revision"].clone();
        }
        // Neither of them belongs to the list.
        put(ROWS + seen).await;
        server.call("kv/deleterange", None, json!({ "key": format!("k{:02}", ROWS - 1) })).await;
    }
    assert_eq!(seen, ROWS);
    let metrics = server.get("/metrics").await;
    let has = |name: &str| metrics.lines().any(|line| line.starts_with(name));
    assert!(has("etcd_server_has_leader 1") && has("process_resident_memory_bytes "), "{metrics}");
    assert!(has("etcd_server_is_leader 1") && has("holm_etcd_leases 0"), "{metrics}");
}
