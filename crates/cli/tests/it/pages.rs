//! Scans across the shards of real processes, page by page, against a map.

use std::collections::BTreeMap;

use bytes::Bytes;
use holm_client::{Answer, Batch, Database, KeyRange, Keyspace, KeyspaceOptions, Row};

use crate::bed::Bed;
use crate::sharded::three_with_shards;

type Rows = Vec<(Bytes, Bytes)>;

/// Reads all rows in pages of a size, each by a call of its own.
async fn paged(db: &Database, keys: &Keyspace, size: usize, way: (bool, bool)) -> Rows {
    let ((is_reverse, is_batch), mut rows) = (way, Rows::new());
    loop {
        let rest = match rows.last().map(|(key, _)| key.clone()) {
            None => KeyRange::from(..),
            Some(key) if is_reverse => KeyRange::from(..key),
            Some(key) => KeyRange::from([&key[..], b"\0"].concat()..),
        };
        let page = if is_batch {
            let scan = if is_reverse { Batch::scan_reverse } else { Batch::scan };
            let done = db.execute(scan(Batch::new(), keys, rest, size as u32)).await.unwrap();
            let [Answer::Rows(page)] = &done.answers[..] else { panic!("{done:?}") };
            page.clone()
        } else {
            let now = db.snapshot().await.unwrap();
            let scan = now.scan(keys, rest).limit(size);
            if is_reverse { scan.reverse() } else { scan }.collect().await.unwrap()
        };
        let len = page.len();
        assert!(len <= size, "{len} rows in a page of {size}");
        rows.extend(page.into_iter().map(Row::into_parts));
        if len < size {
            return rows;
        }
    }
}

#[test]
fn pages_of_every_size_have_the_rows_of_a_map() {
    let bed = Bed::new();
    // A shard begins at a row, one between two, one has only a deleted row, and one never had any.
    let nodes = three_with_shards(&bed, &["c", "ff", "m", "n", "p"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&nodes[1].url()).await.unwrap();
        let hashed = db.keyspace_with("hashed", KeyspaceOptions::new().hashed(16)).await.unwrap();
        for keys in [db.keyspace("default").await.unwrap(), hashed] {
            let mut model = BTreeMap::new();
            for key in "abcdefghijklmpqrstuvw".chars().map(|key| Bytes::from(key.to_string())) {
                let value = Bytes::from(key.repeat(3));
                db.put(&keys, &key, &value).await.unwrap();
                model.insert(key, value);
            }
            for key in ["b", "g", "m", "w"] {
                db.delete(&keys, key).await.unwrap();
                model.remove(key.as_bytes());
            }
            for size in 1..=model.len() + 1 {
                for way in [(false, false), (false, true), (true, false), (true, true)] {
                    let mut found = paged(&db, &keys, size, way).await;
                    if way.0 {
                        found.reverse();
                    }
                    assert_eq!(found, Rows::from_iter(model.clone()), "{size} rows, {way:?}");
                }
            }
        }
    });
}
