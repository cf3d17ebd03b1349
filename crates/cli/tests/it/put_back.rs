//! Nodes that are put back to an older copy of their directory.

use std::time::Duration;

use crate::bed::Bed;
use crate::cluster::{can_lose, five, numbered, start_again, three, until, until_true, wait_for};
use crate::moves::{put_on, shards};
use crate::served::Served;
use crate::sharded::split;

fn stop(node: &mut Served) {
    node.signal("-TERM");
    assert_eq!(node.wait(), 0);
}

/// Waits until a node has left the cluster, and all members are there.
fn until_replaced(bed: &Bed, of: &Served, number: u64) {
    until(bed, of, |status| {
        let mut members = status["members"].as_array().into_iter().flatten();
        can_lose(1)(status) && members.all(|it| it["node"] != number && it["is_there"] == true)
    });
}

/// Returns five nodes. The last three have a second shard, with the row `z`.
fn five_with_a_shard_on_the_last(bed: &Bed) -> Vec<Served> {
    let nodes = five(bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "z", "1"]);
    let shard = split(bed, &nodes[0], "m");
    put_on(bed, &nodes[0], shard, [3, 4, 5]);
    nodes
}

/// It went unnoticed if the others had been started again, too.
#[test]
fn the_node_gets_its_data_anew_whoever_leads() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    stop(&mut nodes[2]);
    assert!(bed.sh("cp -a n3 old").status.success());
    start_again(&bed, &mut nodes, 3);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", &"1".repeat(1000)]);
    until(&bed, &nodes[0], |it| can_lose(1)(it) && it["members"][2]["behind"] == 0);
    nodes.iter_mut().rev().for_each(stop);
    assert!(bed.sh("rm -r n3; mv old n3").status.success());
    (1..=3).for_each(|number| start_again(&bed, &mut nodes, number));
    until_replaced(&bed, &nodes[0], 3);
    let what = nodes[2].log_to("node_damaged")["what"].to_string();
    assert!(what.contains("is older than node"), "{what}");
    assert_eq!(bed.ok(&["--db", &nodes[2].url(), "get", "a"]).len(), 1001);
}

/// The two were a majority of the shard as they knew it, and their rows replaced the right ones.
#[test]
fn with_a_node_that_was_away_it_brings_no_shard_back() {
    let bed = Bed::new();
    let mut nodes = numbered(&bed, 6);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "z", "old"]);
    let shard = split(&bed, &nodes[0], "m");
    put_on(&bed, &nodes[0], shard, [4, 5, 6]);
    stop(&mut nodes[3]);
    stop(&mut nodes[4]);
    assert!(bed.sh("cp -a n4 old").status.success());
    start_again(&bed, &mut nodes, 4);
    put_on(&bed, &nodes[0], shard, [1, 2, 3]);
    bed.ok(&["--db", &url, "put", "z", "new"]);
    [3, 5, 2, 1, 0].into_iter().for_each(|at| stop(&mut nodes[at]));
    assert!(bed.sh("rm -r n4; mv old n4").status.success());
    [4, 5].into_iter().for_each(|number| start_again(&bed, &mut nodes, number));
    // Time for several elections.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(shards(&bed, &nodes[3]), [(shard, 0, Vec::new())], "no node leads it");
    [6, 1, 2, 3].into_iter().for_each(|number| start_again(&bed, &mut nodes, number));
    until_replaced(&bed, &nodes[0], 4);
    for node in &nodes {
        let read = wait_for(|| match bed.holm(&["--db", &node.url(), "get", "z"], b"") {
            said if said.code == 0 => Ok(said.out),
            said => Err(said.err.into()),
        });
        assert_eq!(read, b"new\n");
    }
}

/// Nodes that start without the first shard hold their votes back. A plan needs copies that have
/// caught up.
#[test]
fn a_shard_that_is_whole_elects_a_leader_for_the_plan_of_a_recovery() {
    let bed = Bed::new();
    let mut nodes = five_with_a_shard_on_the_last(&bed);
    nodes.iter_mut().for_each(stop);
    (3..=5).for_each(|number| start_again(&bed, &mut nodes, number));
    let run = |arguments: &[&str]| bed.ok(&[&["--db", &nodes[2].url()], arguments].concat());
    run(&["cluster", "recover", "plan"]);
    until_true("a leader", || shards(&bed, &nodes[2]).iter().any(|(_, leader, _)| *leader > 0));
    run(&["cluster", "recover", "plan", "later"]);
    run(&["cluster", "recover", "apply", "later"]);
    assert_eq!(run(&["get", "z"]), "1\n");
}

/// As for a node whose link to the first leader is broken.
#[test]
fn a_node_that_hears_the_leader_of_a_shard_votes_without_the_first() {
    let bed = Bed::new();
    let mut nodes = five_with_a_shard_on_the_last(&bed);
    nodes[..2].iter_mut().for_each(stop);
    for number in 3..=5 {
        stop(&mut nodes[number - 1]);
        start_again(&bed, &mut nodes, number);
        // Time to hear the leader, and for a former one to be forgotten.
        std::thread::sleep(Duration::from_secs(4));
        let is_led = |(_, leader, _): &(u64, u64, Vec<u64>)| *leader > 0;
        until_true("a leader", || shards(&bed, &nodes[number - 1]).iter().any(is_led));
    }
}
