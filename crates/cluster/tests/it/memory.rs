//! What replicas keep in memory does not grow with their number.

use bytes::Bytes;
use cluster::{Commit, FIRST_GROUP, Node, Replica, Request, Response, TxnId};

use crate::calm::Nodes;
use crate::crashes::blind;
use crate::several::key;

const GROUPS: u64 = 8;

/// Each follower kept an eighth of the budget, and each leader a thirty-second.
#[test]
fn many_groups_keep_no_more_of_their_past_than_one() {
    let mut nodes = Nodes::open(3, |options| options);
    // The group after the first has the highest keys.
    let key_of = |group: u64| key(&format!("{}", (GROUPS + FIRST_GROUP - group) % GROUPS));
    let groups = FIRST_GROUP..FIRST_GROUP + GROUPS;
    nodes.split(groups.clone().skip(1).map(key_of));
    for (nonce, group) in (0..40 * GROUPS).zip(groups.clone().cycle()) {
        let (start, key) = (nodes.begin(), key_of(group));
        let put = Commit {
            txn: TxnId { start, home: 7, nonce },
            anchor: Some(key.clone()),
            writes: vec![(key, Some(Bytes::from(vec![7; 4000])))],
            ..blind(0, 0, b"")
        };
        let answer = nodes.call(group, Request::Commit(put));
        assert!(matches!(answer, Some(Response::Committed { .. })), "{nonce}: {answer:?}");
    }
    let budget = nodes.nodes[0].engine().memory().budget_bytes;
    let sum = |node: &Node, bytes: fn(&Replica) -> usize| -> usize {
        groups.clone().map(|group| bytes(node.replica(group).unwrap())).sum()
    };
    let mut largest = [0; 2];
    for node in &mut nodes.nodes {
        node.flush(&mut Vec::new()).unwrap();
        let remembered = sum(node, |it| it.shard().map_or(0, |shard| shard.remembered().0));
        largest = [largest[0].max(sum(node, Replica::kept_bytes)), largest[1].max(remembered)];
    }
    for (bytes, allowed) in largest.into_iter().zip([budget / 8, budget / 32]) {
        assert!((allowed / 4..=allowed).contains(&bytes), "{bytes} bytes of {allowed}");
    }
}
