//! The time of the cluster, which a commit has to reach before it is acknowledged.

use base::Timestamp;
use cluster::{Request, Response};

use crate::several::{SECOND, both, leader_of, two_groups};
use crate::stage::ELECTION_TICKS;

#[test]
fn a_commit_needs_no_question_for_a_time_that_was_just_heard() {
    assert!(is_acknowledged_after(0));
}

/// A recovery may have given this node up since.
#[test]
fn a_time_that_was_heard_long_ago_confirms_nothing() {
    assert!(!is_acknowledged_after(2 * ELECTION_TICKS));
}

/// Has a leader commit that cannot ask for the time, some ticks after it has heard it.
fn is_acknowledged_after(ticks: u64) -> bool {
    let mut nodes = two_groups(3);
    let first = nodes.elect();
    let second = nodes.others(first)[0];
    let before = leader_of(&mut nodes, SECOND);
    nodes.run(50);
    nodes.call_group(before, SECOND, &Request::Transfer(second));
    while leader_of(&mut nodes, SECOND) != second {
        nodes.step();
    }
    // Only later transactions than the split have their records in the second group.
    let earlier = both(&mut nodes, 1, "0").remove(0);
    nodes.call(first, &Request::Commit(earlier));
    let mut commit = both(&mut nodes, 2, "1").remove(1);
    commit.anchor = Some(commit.writes[0].0.clone());
    let get = Request::Get { read_ts: commit.read_ts, key: commit.points[0].clone() };
    assert_eq!(nodes.call_group(second, SECOND, &get), Some(Response::Value(None)));
    let reached = Timestamp::from_raw(commit.read_ts.raw() + 128);
    nodes.stage.node_mut(second).unwrap().node_mut().learn_time(reached);
    nodes.run(ticks);
    // Both groups keep a majority, and no question for the time arrives.
    nodes.stage.cut(second, first);
    let answer = nodes.call_group(second, SECOND, &Request::Commit(commit));
    let Some(Response::Committed { ts }) = answer else { return false };
    assert!(ts <= reached);
    true
}
