//! Shards on clusters of real processes: they go to a new node, where an operator wants them, and
//! away from a drained node. Clients notice nothing.

use serde_json::Value;

use crate::bed::Bed;
use crate::cluster::{can_lose, node, three, until, wait_for};
use crate::served::Served;
use crate::sharded::split;

/// Returns the number, the leader and the nodes of each shard but the first.
pub(crate) fn shards(bed: &Bed, of: &Served) -> Vec<(u64, u64, Vec<u64>)> {
    let said = bed.holm(&["--db", &of.url(), "cluster", "shards", "-o", "json"], b"");
    let said: Value = serde_json::from_slice(&said.out).unwrap_or_default();
    let all = said["shards"].as_array().cloned().unwrap_or_default();
    let shard = |it: &Value| {
        let nodes = it["nodes"].as_array()?.iter().filter_map(Value::as_u64).collect();
        Some((it["shard"].as_u64()?, it["leader"].as_u64()?, nodes))
    };
    all.iter().skip(1).filter_map(shard).collect()
}

/// Moves a shard to these nodes.
pub(crate) fn put_on(bed: &Bed, of: &Served, shard: u64, wanted: [u64; 3]) {
    wait_for(|| {
        let found = shards(bed, of).into_iter().find(|(it, leader, _)| *it == shard && *leader > 0);
        let on = found.map(|(.., nodes)| nodes).unwrap_or_default();
        let from = on.iter().find(|node| !wanted.contains(node));
        match from.zip(wanted.iter().find(|node| !on.contains(node))) {
            Some((from, to)) => {
                let [shard, from, to] = [shard, *from, *to].map(|number| number.to_string());
                let order = ["cluster", "move", &shard, "--from", &from, "--to", &to];
                Err(bed.holm(&[&["--db", &of.url()], &order[..]].concat(), b"").err.into())
            }
            None if on == wanted => Ok(()),
            None => Err(format!("it is on {on:?}").into()),
        }
    });
}

/// Waits until the shards fulfil a condition.
fn until_shards(
    bed: &Bed,
    of: &Served,
    is_so: impl Fn(&[(u64, u64, Vec<u64>)]) -> bool,
) -> Vec<(u64, u64, Vec<u64>)> {
    wait_for(|| {
        let seen = shards(bed, of);
        let explain = |shard: u64| {
            bed.holm(&["--db", &of.url(), "cluster", "explain", &shard.to_string()], b"").out
        };
        if seen.len() == 2 && is_so(&seen) {
            return Ok(seen);
        }
        let said = seen.iter().map(|(shard, ..)| String::from_utf8_lossy(&explain(*shard)).into());
        Err(said.collect::<Vec<String>>().into())
    })
}

/// Waits until a part of a sentence explains where a shard is.
fn until_explained(bed: &Bed, of: &Served, shard: &str, part: &str) {
    wait_for(|| {
        let said = bed.ok(&["--db", &of.url(), "cluster", "explain", shard]);
        if said.contains(part) { Ok(()) } else { Err(said.into()) }
    });
}

#[test]
fn shards_go_to_a_new_node_by_themselves_and_by_hand_and_leave_a_drained_one() {
    let bed = Bed::new();
    let mut nodes = Vec::from(three(&bed));
    let url = nodes[0].url();
    let run = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    for key in ["a", "k", "r"] {
        run(&["put", key, "1"]);
    }
    let [second, _] = ["h", "q"].map(|key| split(&bed, &nodes[0], key).to_string());
    until_shards(&bed, &nodes[0], |all| all.iter().all(|(.., nodes)| *nodes == [1, 2, 3]));
    until_explained(&bed, &nodes[0], &second, "each node has it");

    // One of the two is its share.
    nodes.push(node(&bed, "n4", &["--join", &nodes[0].address]));
    let has = |(.., nodes): &(u64, u64, Vec<u64>), node| nodes.contains(&node);
    let is_there = |all: &[(u64, u64, Vec<u64>)]| {
        all.iter().all(|shard| shard.2.len() == 3) && all.iter().any(|shard| has(shard, 4))
    };
    let all = until_shards(&bed, &nodes[0], is_there);
    let (other, _, on) = all.iter().find(|shard| !has(shard, 4)).unwrap();
    let (shard, from) = (&other.to_string(), &on[0].to_string());
    until_explained(&bed, &nodes[0], shard, "it stays there until");
    let moved = run(&["cluster", "move", shard, "--from", from, "--to", "4"]);
    assert_eq!(moved, format!("shard {shard} is on node 4, and not on node {from}\n"));
    until_explained(&bed, &nodes[0], shard, "an operator has moved it there");
    let again = bed.holm(
        &["--db", &url, "cluster", "move", shard, "--from", &on[1].to_string(), "--to", "4"],
        b"",
    );
    assert!(again.err.contains("is on node 4 already"), "{again:?}");
    assert!(bed.holm(&["--db", &url, "cluster", "explain", "9"], b"").err.contains("no shard 9"));
    run(&["cluster", "release", shard]);
    until_explained(&bed, &nodes[0], shard, "it stays there until");

    run(&["cluster", "drain", "2"]);
    let all = until_shards(&bed, &nodes[0], |all| all.iter().all(|(_, leader, _)| *leader != 0));
    let is_left = |(_, leader, nodes): &(u64, u64, Vec<u64>)| *leader == 2 || nodes.contains(&2);
    assert!(!all.iter().any(is_left), "{all:?}");
    nodes[1].signal("-KILL");
    nodes[1].wait();
    for (key, at) in [("a", 0), ("k", 2), ("r", 3)] {
        bed.ok(&["--db", &nodes[at].url(), "put", key, "2"]);
        assert_eq!(run(&["get", key]), "2\n");
    }
    until(&bed, &nodes[0], |it| it["members"][1]["is_there"] == false && can_lose(1)(it));
}

#[test]
fn copies_and_votes_are_in_all_zones_there_are() {
    let bed = Bed::new();
    let first = node(&bed, "n1", &["--zone", "a"]);
    let start = |name: &str, zone| node(&bed, name, &["--join", &first.address, "--zone", zone]);
    let _others = [start("n2", "a"), start("n3", "b")];
    until(&bed, &first, can_lose(1));
    bed.ok(&["--db", &first.url(), "put", "a", "1"]);
    let second = split(&bed, &first, "h").to_string();
    let _fourth = start("n4", "c");
    until(&bed, &first, |status| status["members"][3]["is_there"] == true);
    split(&bed, &first, "q");
    let is_spread = |(.., nodes): &(u64, u64, Vec<u64>)| {
        nodes.len() == 3 && nodes.contains(&3) && nodes.contains(&4)
    };
    until_shards(&bed, &first, |all| all.iter().all(is_spread));
    until(&bed, &first, |status| {
        let votes = |at: usize| status["members"][at]["votes"] == true;
        votes(0) != votes(1) && votes(2) && votes(3)
    });
    until_explained(&bed, &first, &second, "its copies are in the zones a, b and c");
    // The only node of its zone got its vote back.
    bed.ok(&["--db", &first.url(), "cluster", "drain", "4"]);
    until(&bed, &first, |status| status["members"][3]["votes"] == false);
}

#[test]
fn a_shard_that_has_grown_is_split_in_the_middle() {
    let bed = Bed::new();
    let grown = ["--shard-size", "16MiB", "--memory", "8MiB"];
    let first = node(&bed, "n1", &grown);
    let join = [&grown[..], &["--join", &first.address]].concat();
    let _others = ["n2", "n3"].map(|name| node(&bed, name, &join));
    until(&bed, &first, can_lose(1));
    let value = |n: u32| {
        let mut random = env::SeededRandom::new(u64::from(n));
        std::iter::repeat_with(|| random.below(256) as u8).take(1 << 20).collect::<Vec<u8>>()
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let db = holm_client::Database::open(&first.url()).await.unwrap();
        let keys = db.keyspace("big").await.unwrap();
        for n in 0..24 {
            db.put(&keys, format!("k{n:02}"), value(n)).await.unwrap();
        }
        let starts = wait_for(|| {
            let said = bed.ok(&["--db", &first.url(), "cluster", "shards", "-o", "json"]);
            let seen: Value = serde_json::from_str(&said).unwrap();
            let starts = seen["shards"].as_array().unwrap().iter();
            let starts: Vec<_> = starts.map(|it| it["key"].as_str().map(str::to_string)).collect();
            if starts.len() > 1 { Ok(starts) } else { Err(seen) }
        });
        let middle = starts[1].clone().unwrap_or_default();
        assert!(("k06".."k18").contains(&&*middle), "{starts:?}");
        for n in 0..24 {
            let found = db.get(&keys, format!("k{n:02}")).await.unwrap();
            assert!(found.as_deref() == Some(&value(n)), "k{n:02}");
        }
    });
}

#[test]
fn other_nodes_hear_of_the_calls_of_a_shard_and_name_its_hot_key() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let db = runtime.block_on(holm_client::Database::open(&nodes[0].url())).unwrap();
    let keys = runtime.block_on(db.keyspace("hot")).unwrap();
    bed.ok(&["--db", &nodes[0].url(), "--keyspace", "hot", "cluster", "split", "h"]);
    let explain = |of: &Served| bed.ok(&["--db", &of.url(), "cluster", "explain", "3"]);
    wait_for(|| {
        let gets = (0..64).map(|_| {
            let (db, keys) = (db.clone(), keys.clone());
            runtime.spawn(async move {
                for _ in 0..32 {
                    db.get(&keys, "key").await.unwrap();
                }
            })
        });
        gets.collect::<Vec<_>>().into_iter().for_each(|gets| runtime.block_on(gets).unwrap());
        let said = [explain(&nodes[1]), explain(&nodes[2])];
        let is_named = said.iter().all(|said| said.contains("are for the key hot/key"));
        if is_named { Ok(()) } else { Err(said.concat().into()) }
    });
}
