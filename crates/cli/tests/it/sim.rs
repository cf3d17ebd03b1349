//! `holm sim`: a failing run is shrunk, and the printed setup reproduces it.

use crate::bed::Bed;

#[test]
fn sound_worlds_end_with_a_summary() {
    let bed = Bed::new();
    for node in ["raft", "replica"] {
        let said = bed.ok(&["sim", "--node", node, "--seeds", "3..5", "--length-ms", "3000"]);
        assert!(said.contains("seeds       2\n") && said.contains("violations  0\n"), "{said}");
    }
}

#[test]
fn workloads_for_shards_need_replicas() {
    let bed = Bed::new();
    for workload in ["predicate", "long-fork"] {
        let said = bed.ok(&["sim", "--workload", workload, "--length-ms", "3000"]);
        assert!(said.contains("violations  0\n"), "{said}");
        let said = bed.holm(&["sim", "--workload", workload, "--node", "raft"], b"");
        assert!(said.code == 2 && said.err.contains("leave out --node raft"), "{said:?}");
    }
}

#[test]
fn a_failure_is_made_small_and_can_be_seen_again() {
    let bed = Bed::new();
    let careless = ["sim", "--node", "raft", "--seed", "11", "--workload", "careless"];
    let said = bed.holm(&careless, b"");
    assert_eq!(said.code, 1, "{said:?}");
    let (_, after) = said.err.split_once("holm sim --node raft --replay ").unwrap();
    let (replay, _) = after.split_once(" shows how").unwrap();
    // The failure needs no fault, and only some of the clients.
    assert!(replay.contains("nodes=3") && replay.contains("faults=none"), "{replay}");
    assert!(replay.contains("clients=2") && replay.contains("workload=careless"), "{replay}");

    let again = bed.holm(&["sim", "--node", "raft", "--replay", replay], b"");
    assert_eq!(again.code, 1, "{again:?}");
    let violation = |err: &str| err.split_once("history: ").unwrap().1.to_owned();
    assert_eq!(violation(&again.err), violation(&said.err));
    // The replay prints the whole trace, and the first run only its end.
    let (end, trace) =
        (String::from_utf8(said.out).unwrap(), String::from_utf8(again.out).unwrap());
    assert!(trace.ends_with(end.lines().last().unwrap_or("?").trim_end()) || trace.contains(&end));
    assert_eq!(trace.lines().last(), end.lines().last());
}

#[test]
fn a_sound_world_can_be_looked_at() {
    let bed = Bed::new();
    let trace = bed.ok(&["sim", "--node", "raft", "--replay", "7:nodes=3,ms=2000,faults=loss"]);
    assert!(trace.contains("= leads in term") && trace.contains("= all faults end"), "{trace}");
    let said = bed.holm(&["sim", "--replay", "7:weather=bad"], b"");
    assert!(said.code == 2 && said.err.contains("there is no option 'weather'"), "{said:?}");
}
