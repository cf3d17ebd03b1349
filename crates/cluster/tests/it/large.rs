//! Transactions in several groups whose parts take long to arrive.

use bytes::Bytes;
use cluster::{CALLS, Commit, FIRST_GROUP, Input, ReplicaOptions, Response};

use crate::nodes::{SECOND, five_with, key};
use crate::several::ROUNDS;

const VALUE_BYTES: usize = 8 << 20;

/// The group with the small part aborted it, and the large one was sent again and again.
#[test]
fn a_large_part_may_take_several_election_timeouts() {
    for (rounds, large) in ROUNDS.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let mut nodes = five_with(ReplicaOptions::new);
        let first = nodes.writing(FIRST_GROUP, "a", "2");
        let second = Commit { writes: vec![(key("z"), Some("2".into()))], ..first.clone() };
        let mut parts = vec![first, second];
        parts[large].writes[0].1 = Some(Bytes::from(vec![0; VALUE_BYTES]));
        let leaders = [FIRST_GROUP, SECOND].map(|group| nodes.leader(group));
        let at = (1..=5).find(|node| !leaders.contains(node)).unwrap();
        let request = rounds(parts);
        nodes.step(at, Input::Request { group: FIRST_GROUP, id: 0, request });

        let mut slow = Vec::new();
        for _ in 0..80 {
            let is_slow = |(group, .., bytes): &(u64, _, _, Bytes)| {
                *group == CALLS && bytes.len() > VALUE_BYTES
            };
            slow.extend(nodes.wire.iter().filter(|it| is_slow(it)).cloned());
            nodes.wire.retain(|it| !is_slow(it));
            nodes.run(5);
        }
        assert_eq!(slow.len(), 1, "it is sent once");
        nodes.wire.extend(slow);
        nodes.run(200);
        let answer = nodes.replies.remove(&0);
        assert!(matches!(answer, Some(Response::Committed { .. })), "{large}: {answer:?}");
    }
}
