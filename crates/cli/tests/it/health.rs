//! What the nodes of a cluster say of themselves and of the others, when something is wrong.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use serde_json::Value;

use crate::bed::Bed;
use crate::cluster::{
    can_lose, five, lead, node, spoil_tables, three, until, until_true, wait_for,
};
use crate::moves::{put_on, shards};
use crate::served::Served;
use crate::sharded::split;

fn until_ready(node: &Served, is_ready: bool) {
    wait_for(|| match node.page("/readyz") {
        (code, _) if (code == 200) == is_ready => Ok(()),
        (_, page) => Err(page.into()),
    });
}

fn voters(status: &Value) -> usize {
    status["members"].as_array().unwrap().iter().filter(|it| it["votes"] == true).count()
}

/// Both went on naming the last leader that they had heard of.
#[test]
fn neither_a_voter_nor_a_learner_is_ready_without_a_majority() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    bed.ok(&["--db", &nodes[0].url(), "keyspaces", "create", "k", "--split-at", "m"]);
    lead(&bed, &nodes[0], "1");
    let left = [nodes.remove(3), nodes.remove(1)];
    left.iter().for_each(|node| until_ready(node, true));
    drop(nodes);
    for node in &left {
        until_ready(node, false);
        // It is sampled at intervals, and may follow later.
        wait_for(|| match node.page("/metrics").1 {
            page if page.contains("\nholm_shards_stopped 0\n") => Err(page.into()),
            _ => Ok(()),
        });
        let said = bed.holm(&["--db", &node.url(), "status"], b"");
        let text = String::from_utf8_lossy(&said.out);
        assert!(said.code == 1 && text.contains("none leads"), "{said:?}");
    }
}

/// The leader answered for it, and said that all was well.
#[test]
fn a_follower_checks_its_own_files_and_has_its_own_status() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "old", "1"]);
    let nodes = three(&bed);
    let ask = |at: usize, command| bed.holm(&["--db", &nodes[at].url(), command], b"");
    bed.ok(&["--db", &nodes[0].url(), "put", "new", "1"]);
    wait_for(|| match nodes[2].page("/metrics").1 {
        page if page.contains("\nholm_tables_committed_bytes_total 0\n") => Err(page.into()),
        _ => Ok(()),
    });
    lead(&bed, &nodes[0], "1");
    assert_eq!(ask(2, "verify").code, 0);
    spoil_tables(&bed, "n3", &nodes[2]);
    assert_eq!(ask(0, "verify").code, 0);
    let text = wait_for(|| {
        let said = ask(2, "status");
        let text = String::from_utf8(said.out).unwrap();
        if said.code == 1 && text.contains("n3/tables") { Ok(text) } else { Err(text.into()) }
    });
    assert!(!text.contains("holm repair"), "{text}");
}

#[test]
fn a_second_start_in_the_directory_of_a_node_names_that_one() {
    let bed = Bed::new();
    let _nodes = three(&bed);
    let twice = bed
        .holm(&["--db", "n3", "start", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"], b"");
    assert!(twice.code == 3 && twice.err.contains("node 3, pid "), "{twice:?}");
}

/// It took all others for lost, and advised a recovery.
#[test]
fn a_node_that_was_removed_while_it_ran_stops() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    let url = nodes[0].url();
    lead(&bed, &nodes[0], "1");
    bed.ok(&["--db", &url, "cluster", "drain", "5"]);
    until(&bed, &nodes[0], |status| status["members"][4]["is_drained"] == true);
    bed.ok(&["--db", &url, "cluster", "remove", "3"]);
    let said = nodes[2].log_to("replica_failed");
    assert!(said["what"].as_str().unwrap().contains("node 3 was removed"), "{said}");
    assert_eq!(nodes[2].wait(), 8);
}

/// Each leader moved its shards to its own number, for ever, and the first shard kept five voters.
#[test]
fn the_highest_number_of_copies_counts_until_no_node_asks_for_it() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    bed.ok(&["--db", &nodes[0].url(), "keyspaces", "create", "k", "--split-at", "m"]);
    for (copies, count) in [("5", 5), ("3", 3)] {
        let address = nodes[4].address.clone();
        nodes[4].signal("-TERM");
        nodes[4].wait();
        nodes[4] = node(&bed, "n5", &["--listen", &address, "--replicas", copies]);
        let is_whole = |status: &Value| can_lose(count as u64 / 2)(status);
        let is_told = |it: &Value| it.to_string().contains("and 4; 5 at node 5") == (count == 5);
        until(&bed, &nodes[0], |it| voters(it) == count && is_whole(it) && is_told(it));
        wait_for(|| match shards(&bed, &nodes[0]) {
            all if all.len() == 2 && all.iter().all(|(.., on)| on.len() == count) => Ok(()),
            all => Err(format!("{all:?}").into()),
        });
    }
}

/// The status said that all was well, a dead node led the shard, and no call had failed.
#[test]
fn a_shard_without_a_majority_shows_in_the_status_the_list_and_the_metrics() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "z", "1"]);
    bed.ok(&["--db", &url, "cluster", "split", "m"]);
    put_on(&bed, &nodes[0], 3, [1, 4, 5]);
    lead(&bed, &nodes[0], "1");
    nodes.truncate(3);
    wait_for(|| {
        let said = bed.holm(&["--db", &url, "status"], b"");
        let text = String::from_utf8(said.out).unwrap();
        let is_named = said.code == 1 && text.contains("no node leads 1 shard,");
        if is_named && shards(&bed, &nodes[0])[0].1 == 0 { Ok(()) } else { Err(text.into()) }
    });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let options = holm_client::Options::new().timeout(Duration::from_secs(2));
    wait_for(|| {
        let get = async {
            let db = options.clone().open(&url).await?;
            db.get(&db.keyspace("default").await?, "z").await
        };
        runtime.block_on(get).unwrap_err();
        let pages: String = nodes.iter().map(|node| node.page("/metrics").1).collect();
        let counts = pages.lines().filter_map(|it| it.split_once("\"get\",code=\"Unavailable\"} "));
        let failed: u64 = counts.map(|(_, count)| count.parse::<u64>().unwrap()).sum();
        if failed > 0 { Ok(()) } else { Err(pages.into()) }
    });
}

/// It sent nothing to a node that was no member as far as it knew, and so never learnt better.
#[test]
fn a_node_that_has_missed_a_join_follows_the_node_that_has_joined() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    let (url, address) = (nodes[0].url(), nodes[2].address.clone());
    nodes[2].signal("-TERM");
    nodes[2].wait();
    let new = node(&bed, "n4", &["--join", &nodes[0].address]);
    let status = until(&bed, &nodes[0], |status| status["members"][3]["is_there"] == true);
    let number = status["members"][3]["node"].to_string();
    wait_for(|| match bed.holm(&["--db", &url, "cluster", "drain", "2"], b"") {
        said if said.code == 0 => Ok(()),
        said => Err(said.err.into()),
    });
    lead(&bed, &nodes[0], &number);
    nodes[2] = node(&bed, "n3", &["--listen", &address]);
    until(&bed, &new, can_lose(1));
}

/// It erased all its data at once, whatever other nodes had damage, too.
#[test]
fn a_node_stays_if_damage_keeps_it_from_erasing_a_shard() {
    let bed = Bed::new();
    ["a", "z"].iter().for_each(|key| _ = bed.ok(&["--db", "n1", "put", key, "1"]));
    let mut nodes = three(&bed);
    let _fourth = node(&bed, "n4", &["--join", &nodes[0].address]);
    until(&bed, &nodes[0], |status| status["members"][3]["is_there"] == true);
    spoil_tables(&bed, "n3", &nodes[2]);
    lead(&bed, &nodes[0], "1");
    put_on(&bed, &nodes[0], split(&bed, &nodes[0], "m"), [1, 2, 4]);
    let trouble = nodes[2].log_to("disk_trouble");
    assert!(trouble["what"].as_str().unwrap().contains("has to stay"), "{trouble}");
    until(&bed, &nodes[0], |it| {
        it["members"][2]["node"] == 3 && it["members"][2]["is_there"] == true
    });
}

/// The second node erased its files, or was removed, and the damaged rows were nowhere else.
#[test]
fn the_only_sound_copy_is_neither_removed_nor_erased() {
    let bed = Bed::new();
    let (first, second) = pair(&bed);
    // Or it would get the vote.
    bed.ok(&["--db", &first.url(), "cluster", "drain", "2"]);
    spoil_tables(&bed, "n1", &first);
    let ask = |arguments: &[&str]| bed.holm(&[&["--db", &first.url()], arguments].concat(), b"");
    let copies = std::cell::Cell::new(0);
    until_true("a checkpoint warns", || {
        let copy = bed.path.join(format!("copy{}", copies.replace(copies.get() + 1)));
        ask(&["checkpoint", copy.to_str().unwrap()]).err.contains("has a damaged file")
    });
    let said = ask(&["cluster", "remove", "2"]);
    assert!(said.code == 1 && said.err.contains("have damaged files"), "{said:?}");

    let address = second.address.clone();
    check_waits_with_its_files(&bed, second, &address);
}

/// Calls failed until an operator stopped it, and ran a recovery.
#[test]
fn the_damaged_voter_of_two_nodes_passes_its_vote_on() {
    let bed = Bed::new();
    let (first, second) = pair(&bed);
    bed.ok(&["--db", &first.url(), "cluster", "split", "m"]);
    spoil_tables(&bed, "n1", &first);
    until(&bed, &second, |it| it["leader"] == 2 && it["members"][0]["votes"] == false);
    until_true("the row is read", || {
        bed.holm(&["--db", &first.url(), "get", "old"], b"").out.starts_with(b"1")
    });
}

/// It counted its own former copy as the second one.
#[test]
fn a_damaged_node_at_another_address_keeps_its_files_beside_a_single_copy() {
    let bed = Bed::new();
    let (_first, second) = pair(&bed);
    check_waits_with_its_files(&bed, second, &bed.address());
}

/// Both had lost their power, and the first one back counted the other's copy.
#[test]
fn a_damaged_node_does_not_count_one_that_has_just_ended() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "a", "1"]);
    let shard = split(&bed, &nodes[0], "m");
    put_on(&bed, &nodes[0], shard, [2, 4, 5]);
    lead(&bed, &nodes[0], "1");
    nodes[3].signal("-KILL");
    let second = nodes.remove(1);
    let address = second.address.clone();
    check_waits_with_its_files(&bed, second, &address);
}

fn pair(bed: &Bed) -> (Served, Served) {
    bed.ok(&["--db", "n1", "put", "old", "1"]);
    let first = node(bed, "n1", &[]);
    let second = node(bed, "n2", &["--join", &first.address]);
    let has_data =
        |it: &Value| it["behind"] == 0 && it["is_there"] == true && it["gets_data"] == false;
    until(bed, &first, |status| has_data(&status["members"][1]));
    (first, second)
}

/// Restarts the second node with a damaged manifest.
fn check_waits_with_its_files(bed: &Bed, mut second: Served, listen: &str) {
    second.signal("-KILL");
    second.wait();
    bed.write("n2/MANIFEST", "?");
    let listen = ["--listen", listen, "--admin", "127.0.0.1:0"];
    let mut again = bed.start(&[&["--db", "n2", "start"], &listen[..]].concat());
    let log = BufReader::new(again.stderr.take().unwrap()).lines().map_while(Result::ok);
    let is_end = |line: &String| line.contains("two sound copies") || line.contains("\"started\"");
    let end = { log }.find(is_end);
    again.kill().unwrap();
    again.wait().unwrap();
    assert_eq!(bed.read("n2/MANIFEST"), b"?", "{end:?}");
    assert!(end.is_some_and(|line| line.contains("two sound copies")));
}
