//! Merges of shards on clusters of real processes.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::bed::Bed;
use crate::cluster::{three, wait_for};
use crate::served::Served;

/// Returns the numbers of the shards, in order.
fn shards(bed: &Bed, of: &Served) -> Vec<u64> {
    let said = bed.holm(&["--db", &of.url(), "cluster", "shards", "-o", "json"], b"");
    let said: Value = serde_json::from_slice(&said.out).expect("it answers in JSON");
    let all = said["shards"].as_array().cloned().unwrap_or_default();
    all.iter().filter_map(|shard| shard["shard"].as_u64()).collect()
}

#[test]
fn shards_are_merged_while_clients_write() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let urls = [0, 1, 2].map(|at| nodes[at].url());
    let run = |at: usize, arguments: &[&str]| bed.ok(&[&["--db", &urls[at]], arguments].concat());
    for key in ["a", "k", "r"] {
        run(0, &["put", key, "1"]);
    }
    let said = run(0, &["cluster", "split", "h", "q", "-o", "json"]);
    assert!(said.contains(r#""key":"q""#) && said.contains(r#""keyspace":"default""#), "{said}");
    // Another node may have made the second split, and tells of it a moment later.
    let listed = |at: usize, count| {
        wait_for(|| {
            let all = shards(&bed, &nodes[at]);
            if all.len() == count { Ok(all) } else { Err(all.into()) }
        })
    };
    let all = listed(1, 3);
    let is_merged = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut written = 0;
            while !is_merged.load(Ordering::Relaxed) {
                written += 1;
                run(written % 3, &["put", "r", &written.to_string()]);
            }
            written
        });
        let merger = scope.spawn(|| {
            // The last two, and then all.
            let said = run(1, &["cluster", "merge", &all[1].to_string()]);
            assert_eq!(said, format!("shard {} has the keys of shard {}, too\n", all[1], all[2]));
            assert_eq!(listed(2, 2), all[..2]);
            let said = run(2, &["cluster", "merge", &all[0].to_string(), "-o", "json"]);
            assert!(said.contains(&format!(r#""ended":{}"#, all[1])), "{said}");
        });
        // The writer has to end after a failure, too.
        let merged = merger.join();
        is_merged.store(true, Ordering::Relaxed);
        merged.expect("both merges succeed");
        writer.join().expect("all writes succeed")
    });
    for at in 0..3 {
        assert_eq!(listed(at, 1), all[..1]);
        assert_eq!(run(at, &["get", "r"]), format!("{written}\n"));
        assert_eq!(run(at, &["get", "k"]), "1\n");
    }
    let last = bed.holm(&["--db", &urls[0], "cluster", "merge", &all[0].to_string()], b"");
    assert!(last.err.contains("is the last one"), "{last:?}");
    let unknown = bed.holm(&["--db", &urls[0], "cluster", "merge", "99"], b"");
    assert!(unknown.err.contains("there is no shard 99"), "{unknown:?}");
}

#[test]
fn the_same_splits_can_be_asked_for_at_once() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = &nodes[0].url();
    bed.ok(&["--db", url, "put", "a", "1"]);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| bed.ok(&["--db", url, "cluster", "split", "d", "h", "m", "q"]));
        }
    });
    wait_for(|| match shards(&bed, &nodes[0]) {
        all if all.len() == 5 => Ok(()),
        all => Err(all.into()),
    });
}

/// It was begun again every two seconds, without end, and each time the keys had to wait.
#[test]
fn a_merge_is_refused_while_the_disk_of_a_node_hangs() {
    let bed = Bed::new();
    let nodes = crate::cluster::three_in(&bed, ["n1", "n2", "n3"], &["--faults"]);
    let url = &nodes[0].url();
    bed.ok(&["--db", url, "put", "a", "1"]);
    bed.ok(&["--db", url, "cluster", "split", "h", "q"]);
    let all = wait_for(|| {
        let all = shards(&bed, &nodes[0]);
        if all.len() == 3 { Ok(all) } else { Err(all.into()) }
    });
    nodes[2].switch_faults("slow 600000");
    for key in ["a", "k", "r"] {
        bed.ok(&["--db", url, "put", key, "2"]);
    }
    let refused = bed.holm(&["--db", url, "cluster", "merge", &all[1].to_string()], b"");
    assert!(refused.err.contains("cannot be merged now"), "{refused:?}");
    bed.ok(&["--db", url, "put", "r", "3"]);
}
