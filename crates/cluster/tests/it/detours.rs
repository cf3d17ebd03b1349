//! A broken link between the leaders of two groups.

use bytes::Bytes;
use cluster::{Request, Response};

use crate::several::{ROUNDS, SECOND, both, have_lead, key, leader_of, two_groups};
use crate::stage::ELECTION_TICKS;

/// Its promise stayed, and blocked its keys until the link was back.
#[test]
fn a_transaction_with_a_part_at_each_ends_all_the_same() {
    for rounds in ROUNDS {
        let mut nodes = two_groups(3);
        let first = nodes.elect();
        let (groups, leaders) = ([SECOND, SECOND + 1], nodes.others(first));
        let before = leader_of(&mut nodes, SECOND);
        let split = Request::Split { group: groups[1], at: key("s") };
        assert_eq!(nodes.call_group(before, SECOND, &split), Some(Response::Done));
        for (group, to) in groups.into_iter().zip(&leaders) {
            have_lead(&mut nodes, group, *to);
        }
        // Only later transactions than the splits have their records beside their anchors.
        let earlier = both(&mut nodes, 1, "0").remove(0);
        nodes.call(first, &Request::Commit(earlier));
        nodes.stage.cut(leaders[0], leaders[1]);
        nodes.stage.cut(leaders[1], leaders[0]);

        let mut parts = both(&mut nodes, 2, "1");
        (parts[0].points[0], parts[0].writes[0].0) = (key("n"), key("n"));
        parts.iter_mut().for_each(|part| part.anchor = Some(key("n")));
        let Some(Response::Committed { ts }) = nodes.call(first, &rounds(parts)) else {
            panic!("it does not commit")
        };
        nodes.run(5 * ELECTION_TICKS);
        let get = Request::Get { read_ts: ts, key: key("z") };
        let found = nodes.call_group(leaders[1], groups[1], &get);
        assert_eq!(found, Some(Response::Value(Some((ts, Bytes::from("1"))))));
    }
}
