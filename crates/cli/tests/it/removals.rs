//! Nodes are taken out of clusters of real processes: never one that a shard needs. A shard that
//! has stopped is reported, and not waited for.

use serde_json::Value;

use crate::bed::Bed;
use crate::cluster::{can_lose, five, lead, node, three, until, wait_for};
use crate::moves::shards;
use crate::served::Served;

fn kill(node: &mut Served) {
    node.signal("-KILL");
    node.wait();
}

/// Runs a command of `holm cluster` that has to fail; returns what it says.
fn refused(bed: &Bed, of: &Served, arguments: &[&str]) -> String {
    let said = bed.holm(&[&["--db", &of.url(), "cluster"], arguments].concat(), b"");
    assert_ne!(said.code, 0, "{said:?}");
    said.err
}

/// Waits until the second shard is on these nodes.
fn until_on(bed: &Bed, of: &Served, is_so: impl Fn(&[u64]) -> bool) -> Vec<u64> {
    wait_for(|| match shards(bed, of).pop() {
        Some((_, leader, nodes)) if leader != 0 && is_so(&nodes) => Ok(nodes),
        other => Err(format!("{other:?}").into()),
    })
}

/// The removal was begun, and the cluster stood still.
#[test]
fn a_node_that_has_just_fallen_silent_is_not_counted_on() {
    let bed = Bed::new();
    let nodes = three(&bed);
    lead(&bed, &nodes[0], "1");
    let status = until(&bed, &nodes[0], can_lose(1));
    let mut members = status["members"].as_array().unwrap().iter();
    let second = members.find(|it| it["address"] == nodes[1].address).unwrap()["node"].to_string();
    nodes[2].signal("-STOP");
    let said = refused(&bed, &nodes[0], &["remove", &second]);
    assert!(said.contains("the cluster would stop"), "{said}");
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
}

/// Each command meets the end of the change before it.
#[test]
fn commands_go_on_through_changes_of_the_leader() {
    let bed = Bed::new();
    let nodes = three(&bed);
    for asked in nodes.iter().cycle().take(30) {
        let leader = until(&bed, asked, |status| status["leader"] != 0)["leader"].to_string();
        let said = refused(&bed, asked, &["drain", &leader]);
        assert!(said.contains("no node stands by"), "{said}");
        for _ in 0..2 {
            bed.ok(&["--db", &asked.url(), "cluster", "lead"]);
        }
    }
}

#[test]
fn a_cluster_with_shards_shrinks_to_one_node_in_the_right_order_only() {
    assert!(std::iter::repeat_with(shrink).take(3).any(|is_done| is_done));
}

/// Returns false if an election came in between, so that node 1 could be removed.
fn shrink() -> bool {
    let bed = Bed::new();
    let [first, _second, mut third] = three(&bed);
    let url = first.url();
    let run = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    run(&["put", "r", "1"]);
    run(&["cluster", "split", "h"]);
    until_on(&bed, &first, |nodes| nodes == [1, 2, 3]);
    kill(&mut third);
    until(&bed, &first, |status| status["members"][2]["is_there"] == false);
    let said = refused(&bed, &first, &["remove", "2"]);
    assert!(said.contains("would stop without node 2, because node 3"), "{said}");
    run(&["cluster", "remove", "3"]);
    until_on(&bed, &first, |nodes| nodes == [1, 2]);
    lead(&bed, &first, "1");
    let said = bed.holm(&["--db", &url, "cluster", "remove", "1"], b"");
    if said.code == 0 {
        return false;
    }
    assert!(said.err.contains("node 1 leads"), "{said:?}");
    wait_for(|| {
        lead(&bed, &first, "1");
        let said = bed.holm(&["--db", &url, "cluster", "remove", "2"], b"");
        assert!(said.code == 0 || said.err.contains("node 2 leads"), "{said:?}");
        if said.code == 0 { Ok(()) } else { Err(said.err.into()) }
    });
    until_on(&bed, &first, |nodes| nodes == [1]);
    run(&["put", "s", "2"]);
    assert_eq!(run(&["scan"]), "r\t1\ns\t2\n");
    true
}

/// Starts five nodes, and puts the shard with the row `r` on 4, 5 and the node that is returned.
fn five_with_a_shard_on_the_last(bed: &Bed) -> (Vec<Served>, u64) {
    let nodes = five(bed);
    let url = nodes[0].url();
    let run = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    run(&["put", "r", "1"]);
    run(&["cluster", "split", "h"]);
    for to in [4, 5] {
        // The shard may just be going to its first nodes.
        wait_for(|| {
            let on = until_on(bed, &nodes[0], |nodes| nodes.len() == 3);
            if on.contains(&to) {
                return Ok(());
            }
            let (from, to) = (on[0].to_string(), to.to_string());
            let order = ["--db", &url, "cluster", "move", "3", "--from", &from, "--to", &to];
            Err(bed.holm(&order, b"").err.into())
        });
    }
    let left = until_on(bed, &nodes[0], |nodes| nodes.len() == 3)[0];
    until(bed, &nodes[0], can_lose(1));
    (nodes, left)
}

/// The new nodes took their places, and the shard had no majority for good.
#[test]
fn nodes_that_a_shard_needs_stay_when_their_machines_start_without_the_volumes() {
    let bed = Bed::new();
    let (mut nodes, _) = five_with_a_shard_on_the_last(&bed);
    let (first, url) = (nodes[0].address.clone(), nodes[0].url());
    let start = |nodes: &mut [Served], names: [&str; 2]| {
        nodes[3..].iter_mut().for_each(kill);
        for (old, name) in nodes[3..].iter_mut().zip(names) {
            *old = node(&bed, name, &["--listen", &old.address, "--join", &first]);
        }
    };
    start(&mut nodes, ["e4", "e5"]);
    let members = |status: &Value| status["members"].as_array().unwrap().clone();
    let is_long_away = |member: &&Value| member["silent_ms"].as_u64() > Some(2000);
    let status = until(&bed, &nodes[0], |status| {
        members(status).iter().filter(is_long_away).count() == 2 || members(status)[3]["node"] != 4
    });
    assert_eq!(members(&status).len(), 7, "{status}");
    // Other shards get their copies back meanwhile.
    until(&bed, &nodes[0], |status| status["members"][3]["is_drained"] == true);
    start(&mut nodes, ["n4", "n5"]);
    assert_eq!(bed.ok(&["--db", &url, "get", "r"]), "1\n");
}

#[test]
fn the_last_copies_of_a_shard_stay_and_its_stop_is_told_after_restarts_too() {
    let bed = Bed::new();
    let (mut nodes, left) = five_with_a_shard_on_the_last(&bed);
    nodes[3..].iter_mut().for_each(kill);
    until(&bed, &nodes[0], |status| {
        can_lose(0)(status) && (0..5).all(|at| status["members"][at]["is_there"] == (at < 3))
    });
    for gone in [left, 4] {
        let said = refused(&bed, &nodes[0], &["remove", &gone.to_string()]);
        assert!(said.contains("cannot leave now") && said.contains("shard 3"), "{said}");
    }
    let to = (left % 3 + 1).to_string();
    let said = refused(&bed, &nodes[0], &["move", "3", "--from", "5", "--to", &to]);
    assert!(said.contains("does not answer without") || said.contains("are away"), "{said}");

    // What its last leader has told is forgotten.
    for (at, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        kill(&mut nodes[at]);
        nodes[at] = node(&bed, name, &[]);
        until(&bed, &nodes[at], |status| status["leader"] != 0);
    }
    let is_told = |advice: &str| advice.starts_with("no node leads");
    let told = until(&bed, &nodes[0], |status| status["advice"][0].as_str().is_some_and(is_told));
    assert_eq!(told["can_lose"], 0, "{told}");
}

/// Both got votes, at one address.
#[test]
fn a_learner_that_is_replaced_at_once_gets_no_vote_beside_its_successor() {
    let bed = Bed::new();
    let first = node(&bed, "n1", &[]);
    let mut second = node(&bed, "n2", &["--join", &first.address]);
    until(&bed, &first, |it| {
        it["members"][1]["is_there"] == true && it["members"][1]["behind"] == 0
    });
    kill(&mut second);
    let _third = node(&bed, "n3", &["--join", &first.address, "--listen", &second.address]);
    let status = until(&bed, &first, |it| it["members"][1]["node"] == 3);
    assert_eq!(status["members"][1]["votes"], false, "{status}");
}

/// The advice was `holm cluster lead`, which the second node cannot follow without a vote.
#[test]
fn the_first_of_two_nodes_cannot_leave_before_a_third_has_come() {
    let bed = Bed::new();
    let first = node(&bed, "n1", &[]);
    let _second = node(&bed, "n2", &["--join", &first.address]);
    until(&bed, &first, |status| status["leader"] == 1);
    bed.ok(&["--db", &first.url(), "put", "a", "1"]);
    bed.ok(&["--db", &first.url(), "cluster", "split", "m"]);
    let said = bed.holm(&["--db", &first.url(), "cluster", "remove", "1"], b"");
    assert!(said.code != 0 && said.err.contains("until three nodes vote"), "{said:?}");
}
