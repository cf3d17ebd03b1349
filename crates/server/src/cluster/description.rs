//! What `holm cluster` shows: the nodes, how many can be lost, and what to do.

use node::{Complaint, MemberStatus, NodeId, Status as NodeStatus, UNKNOWN_SHARD, Weakest, names};
use protocol::v1;

/// Describes a standalone server as a cluster of one.
pub(super) fn alone(address: &str) -> v1::MembersResponse {
    let advice = format!(
        "this server is by itself: `holm start --join {address}` on two other machines makes a \
         cluster that can lose one of them"
    );
    let address = address.to_string();
    let member = v1::Member { address, votes: true, is_there: true, ..v1::Member::default() };
    v1::MembersResponse { members: vec![member], advice: vec![advice], ..Default::default() }
}

/// What is said of a node that is unsteady.
pub(super) const UNSTEADY: &str = "falls silent again and again, so others lead its shards: check \
    its network, its share of the processors, and whether it keeps crashing";

/// Describes a cluster from the view of one of its nodes.
pub(super) fn describe(status: &NodeStatus) -> v1::MembersResponse {
    let leads = status.leader == Some(status.node);
    let is_there = |member: &MemberStatus| member.answers() || !leads && member.may_answer();
    let voters = status.members.iter().filter(|member| member.is_voter);
    let (votes, there) = voters
        .fold((0, 0), |(votes, there), member| (votes + 1, there + usize::from(is_there(member))));
    let members = status.members.iter().map(|member| v1::Member {
        node: member.node.0,
        address: member.address.clone().unwrap_or_default(),
        votes: member.is_voter,
        is_there: is_there(member),
        silent_ms: if is_there(member) { 0 } else { member.silent_ms },
        behind: member.behind,
        gets_data: member.gets_snapshot,
        problem: member.failure.as_ref().map(ToString::to_string).unwrap_or_default(),
        is_drained: member.is_drained,
        zone: member.zone.clone(),
    });
    let counted = status.members.iter().filter(|it| it.is_voter && is_there(it));
    let whole = counted.clone().filter(|it| !it.gets_snapshot && !it.is_full && !it.is_stalled());
    let whole: Vec<_> = whole.map(|it| it.node).collect();
    let mut can_lose = status.broken_links.can_lose(&whole, votes / 2 + 1);
    // A damaged node votes, but one sound copy has to be left.
    let is_sound = |it: &&MemberStatus| !it.is_damaged && !it.gets_snapshot;
    can_lose = can_lose.min(counted.clone().filter(is_sound).count().saturating_sub(1));
    let mut advice = advice(status, votes, there, is_there);
    let all_run = all_run(status, is_there);
    if let Some(former) = can_lose_of_former(status, is_there).filter(|it| *it < can_lose) {
        advice.push("the nodes that vote are changing: wait, before a node stops".into());
        can_lose = former;
    }
    let full = status.members.iter().filter(|it| it.is_full && is_there(it)).map(|it| it.node);
    // With a disk that hangs, a node gives a new leader no answer.
    let linked = status.members.iter().filter(|it| it.failure.is_none());
    advice.extend(linked.clone().flat_map(|it| say_failures(it, is_there(it))));
    advice.extend(linked.clone().filter_map(say_slow_disk));
    let unsteady = status.members.iter().filter(|it| it.is_unsteady);
    advice.extend(unsteady.map(|it| format!("node {} {UNSTEADY}", it.node)));
    advice.extend(status.broken_links.advice());
    // To wait would not help these.
    let stalled = linked.filter(|it| it.is_stalled()).map(|it| it.node);
    let away = status.members.iter().filter(|it| !is_there(it)).map(|it| it.node);
    let damaged = status.members.iter().filter(|it| it.is_damaged && !it.gets_snapshot);
    let faulty = full.chain(stalled).chain(away).chain(damaged.map(|it| it.node));
    let faulty: Vec<_> = faulty.chain(status.broken_links.ends()).collect();
    let lacking = counted.filter(|it| !whole.contains(&it.node));
    advice.extend(lacking.filter(|it| !faulty.contains(&it.node)).map(
        |MemberStatus { node, .. }| {
            format!("node {node} gets the data: wait until it has them, before another node stops")
        },
    ));
    let weakest = status.weakest.as_ref();
    let weakest = weakest.filter(|weakest| weakest.can_lose < can_lose || !weakest.has_majority);
    if let Some(Weakest { shard, missing, has_majority, .. }) = weakest {
        let is_member = |node: &NodeId| status.members.iter().any(|it| it.node == *node);
        let missing: Vec<_> = missing.iter().copied().filter(is_member).collect();
        let awaited =
            missing.iter().copied().filter(|node| !has_majority || !faulty.contains(node));
        let awaited: Vec<_> = awaited.collect();
        let nodes = names(&awaited);
        match has_majority {
            // To wait would not help.
            true if !missing.is_empty() && awaited.is_empty() => {}
            true if missing.is_empty() => advice.push(format!(
                "shard {shard} lacks a copy: wait until it has another, before a node stops; \
                 `holm cluster explain {shard}` says what it waits for"
            )),
            true => advice.push(format!(
                "shard {shard} is not whole at {nodes} yet: wait until it has the data, before \
                 another node stops"
            )),
            false if all_run => advice.insert(0, out_of_reach("some of the keys")),
            false if missing.is_empty() => advice.insert(0, without_leader(*shard)),
            false => advice.insert(
                0,
                format!(
                    "shard {shard} does not answer, because most of its nodes are away: start \
                     {nodes} again; if the machines are lost for good, `holm cluster recover plan`"
                ),
            ),
        }
    }
    if let Some(stopped) = weakest.map(|weakest| weakest.stopped).filter(|stopped| *stopped > 1) {
        advice.insert(1, format!("{stopped} shards do not answer in all"));
    }
    advice.extend(say_differences(status));
    v1::MembersResponse {
        node: status.node.0,
        leader: status.leader.map_or(0, |leader| leader.0),
        members: members.collect(),
        can_lose: weakest.map_or(can_lose, |weakest| weakest.can_lose) as u32,
        advice,
        version: status.version,
    }
}

/// Says that a node has no room, and what else keeps failing there.
fn say_failures(member: &MemberStatus, is_there: bool) -> Vec<String> {
    const CHECK: &str = "check its machine and its log";
    let (node, is_full) = (member.node, member.is_full && is_there);
    let complaint = match &member.complaint {
        // Its memory is full, because it cannot write tables.
        Some(Complaint { what, is_unfit: false }) if is_full => {
            let said = format!("node {node} takes no more data, so it cannot stand in for another");
            return vec![format!("{said}; {CHECK}: {what}")];
        }
        Some(Complaint { what, is_unfit: true }) => Some(format!(
            "node {node} has failed lately, so others lead its shards if they can; {CHECK}: {what}"
        )),
        Some(Complaint { what, .. }) => {
            Some(format!("node {node} has had to try again lately; {CHECK}: {what}"))
        }
        None => None,
    };
    let full = is_full.then(|| {
        format!(
            "the disk of node {node} is full, so it cannot stand in for another: give it space, \
             delete rows, or replace it"
        )
    });
    full.into_iter().chain(complaint).collect()
}

fn say_slow_disk(member: &MemberStatus) -> Option<String> {
    let (node, write_ms) = (member.node, member.slow_disk_ms?);
    let what = match member.is_stalled() {
        true => "hangs or does not keep up, so it cannot stand in for another".into(),
        false => format!("takes {write_ms} ms for a write, so others lead its shards"),
    };
    Some(format!("the disk of node {node} {what}: check it, and its load"))
}

/// Returns how many of the former voters can be lost, while a change needs their majority, too.
fn can_lose_of_former(
    status: &NodeStatus,
    is_there: impl Fn(&MemberStatus) -> bool,
) -> Option<usize> {
    let former = &status.former_voters;
    let there = status.members.iter().filter(|it| former.contains(&it.node) && is_there(it));
    let there: Vec<_> = there.map(|it| it.node).collect();
    (!former.is_empty()).then(|| status.broken_links.can_lose(&there, former.len() / 2 + 1))
}

/// Says what becomes of a node with a damaged file.
fn say_damage(status: &NodeStatus, node: NodeId, are_several: bool) -> String {
    let is_alone = status.members.iter().all(|it| it.is_voter == (it.node == node));
    let shard = status.members.iter().find(|it| it.node == node).and_then(|it| it.damaged_alone_in);
    let stopped =
        status.weakest.as_ref().filter(|it| !it.has_majority && it.missing.contains(&node));
    let alone_in = is_alone.then_some(node::FIRST_SHARD).or(shard);
    let what = match () {
        () if status.leader.is_none() => {
            ": leave it running. A plan for a recovery says which shards have no sound copy".into()
        }
        () if let Some(Weakest { shard, .. }) = stopped => format!(
            ", which may keep it from catching up in shard {shard}: start the other nodes of that \
             shard. If they are lost for good, stop node {node} as well, keep its directory, and \
             run `holm cluster recover plan`"
        ),
        () if are_several => ", and is not the only one, so it does not heal by itself: once a \
             sound node leads, if there is one, make a backup. Then start a new node, and take a \
             damaged one out with `holm cluster remove`, which refuses one that is still needed"
            .into(),
        () if let Some(shard) = alone_in => format!(
            ", and the only vote in shard {shard}, so keep its directory: a sound node takes over \
             once it has caught up, unless it is drained or full. If none does, stopping node \
             {node} and `holm cluster recover plan` give up what the others lack; without another \
             copy, restore a backup"
        ),
        () if status.members.len() < 3 => ": it gets its data anew once two other nodes have \
             them, so add one with `holm start --join`"
            .into(),
        () => ": it gets its data anew by itself after some minutes, if all other nodes are there \
               and can spare it"
            .into(),
    };
    format!("node {node} has a damaged file{what}")
}

/// Says what becomes of nodes that are damaged, or differ from others.
fn say_differences(status: &NodeStatus) -> Vec<String> {
    let (damaged, others): (Vec<_>, Vec<_>) =
        status.differences.iter().partition(|(shard, _)| *shard == node::DAMAGED);
    // Only a leader has the reports. An election needs no advice.
    let (there, away): (Vec<_>, Vec<_>) =
        status.members.iter().filter(|it| it.is_voter).partition(|it| it.answers());
    let is_stopped = status.leader.is_none() && there.len() <= away.len();
    let told = status.members.iter().filter(|it| is_stopped && it.is_damaged && it.answers());
    let damaged = damaged.iter().filter_map(|(_, node)| *node).chain(told.map(|it| it.node));
    let are_several = damaged.clone().count() > 1;
    let damaged = damaged.map(|node| say_damage(status, node, are_several));
    let said = others.iter().map(|(shard, node)| match node {
        Some(node) => format!(
            "node {node} had other data in shard {shard} than most: it gets them anew by itself \
             if the next comparison shows that again, and all other nodes are there"
        ),
        None => format!(
            "nodes have different data in shard {shard}, and it is unknown which are right: keep a \
             copy of each directory before a node joins or is removed"
        ),
    });
    said.chain(damaged).collect()
}

/// Returns the node that leads a shard, or 0. A node that has failed does not say that it no longer
/// leads, and without most of its nodes a shard has no leader.
pub(crate) fn leader_of(shard: &v1::Shard, members: &[v1::Member]) -> u64 {
    let is_away = |node: &u64| members.iter().any(|it| it.node == *node && !it.is_there);
    let away = shard.nodes.iter().filter(|node| is_away(node)).count();
    if is_away(&shard.leader) || away > 0 && 2 * away >= shard.nodes.len() {
        0
    } else {
        shard.leader
    }
}

/// Returns true if there are broken links, and those nodes that do not answer are their ends.
fn all_run(status: &NodeStatus, is_there: impl Fn(&MemberStatus) -> bool) -> bool {
    let ends: Vec<_> = status.broken_links.ends().collect();
    !ends.is_empty() && status.members.iter().all(|it| is_there(it) || ends.contains(&it.node))
}

fn out_of_reach(what: &str) -> String {
    format!(
        "this node knows no leader of {what}, although all nodes run: mend the links between them, \
         or ask another node"
    )
}

/// Says what to do about a shard whose nodes are not known.
fn without_leader(shard: u64) -> String {
    let what = match shard {
        UNKNOWN_SHARD => "some of the keys".to_string(),
        _ => format!("shard {shard}"),
    };
    format!(
        "no node leads {what}: start the nodes that are away; if their machines are lost for good, \
         `holm cluster recover plan`"
    )
}

/// Returns recommended actions.
fn advice(
    status: &NodeStatus,
    votes: usize,
    there: usize,
    is_there: impl Fn(&MemberStatus) -> bool,
) -> Vec<String> {
    // It knows only the node that has let it in.
    let is_new = !status.has_data && status.leader.is_none();
    let mut advice = Vec::new();
    if is_new && status.members.iter().all(|it| it.failure.is_none()) {
        return vec![
            "this node has joined, and no leader has reached it yet: if that lasts, check that \
             the others can connect to it (firewall, --advertise), and ask one of them"
                .into(),
        ];
    } else if is_new {
        advice
            .push("this node has no data yet, and may not know all nodes: ask another one".into());
    } else if (there < votes / 2 + 1 || status.leader.is_none()) && all_run(status, &is_there) {
        advice.push(out_of_reach("the cluster"));
    } else if there < votes / 2 + 1 {
        advice.push(format!(
            "{there} of the {votes} nodes that vote answer, and commits need {}: start the others; \
             if their machines are lost for good, `holm cluster recover plan`",
            votes / 2 + 1
        ));
    } else if status.leader.is_none() {
        advice.push(
            "this node knows no leader: ask again, or ask another; if none leads, start the nodes \
             that are away; if their machines are lost for good, `holm cluster recover plan`"
                .into(),
        );
    }
    for member in status.members.iter().filter(|member| !is_there(member)) {
        let (node, address) =
            (member.node, member.address.as_deref().unwrap_or("an unknown address"));
        if let Some(what) = member.failure.as_ref().filter(|it| it.is_untrusted()) {
            advice.push(format!(
                "node {node} at {what}: give all nodes those of one authority, which are valid by \
                 the clocks of all"
            ));
            continue;
        }
        if member.failure.as_ref().is_some_and(|it| it.is_given_up()) {
            advice.push(format!(
                "node {node} at {address} is given up by a recovery that has not ended: make a new \
                 plan (`holm cluster recover plan`), and apply it"
            ));
            continue;
        }
        if member.failure.as_ref().is_some_and(|it| it.waits_to_join()) {
            advice.push(format!(
                "node {node} at {address} does not answer, and a program without its data waits \
                 there to join: after damage or loss it gets them anew if the others have enough \
                 sound copies, and its log says what it waits for and what to do; otherwise start \
                 it with the right directory"
            ));
            continue;
        }
        if member.failure.as_ref().is_some_and(|it| it.is_of_other_database()) {
            advice.push(format!(
                "node {node} does not answer, and a server of another database runs at {address}: \
                 start it with the right directory; if that is lost, with an empty one and --join \
                 with addresses of this cluster"
            ));
            continue;
        }
        // The advice about its link says that it runs.
        if status.broken_links.ends().any(|end| end == node) {
            continue;
        }
        let has_it = |it: &&MemberStatus| is_there(it) && it.address.as_deref() == Some(address);
        if let Some(MemberStatus { node: other, .. }) = status.members.iter().find(has_it) {
            advice.push(format!(
                "node {node} does not answer, and node {other} has its address {address}: start \
                 each with its own --listen and --advertise; if the machine of node {node} is \
                 lost, run `holm cluster remove {node}`"
            ));
            continue;
        }
        advice.push(format!(
            "node {node} at {address} does not answer: start it again; if its machine is lost, \
             start a new node with --join, and then run `holm cluster remove {node}`; if it runs, \
             check its network"
        ));
    }
    if is_new {
        return advice;
    }
    let drained = status.members.iter().find(|member| member.is_drained && !member.is_voter);
    let drained =
        drained.map(|it| format!("node {} is drained, so only {votes} vote: restart it", it.node));
    let usable = status.members.iter().filter(|member| !member.is_drained).count();
    if votes < 3 {
        let missing = 3usize.saturating_sub(status.members.len());
        advice.push(match missing {
            0 => drained.unwrap_or("the other nodes vote as soon as they have all the data".into()),
            1 => "one more node makes a cluster that can lose one: `holm start --join`".to_string(),
            _ => format!(
                "{missing} more nodes make a cluster that can lose one: `holm start --join`"
            ),
        });
    } else if status.members.len() < status.copies {
        let (missing, copies) = (status.copies - status.members.len(), status.copies);
        let missing = base::text::count(missing as u64, "more node");
        advice.push(format!(
            "--replicas {copies} needs {missing}: `holm start --join`, or restart all with fewer"
        ));
    } else if votes.max(usable) < status.copies {
        advice.extend(drained);
    }
    advice
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// The time of silence that stands for a node that gets a snapshot.
    const GETS_DATA: u64 = 1;

    /// The same for one whose disk is full.
    const FULL: u64 = 2;

    fn status(silent: &[u64], votes: &[bool]) -> NodeStatus {
        let member = |(at, (silent_ms, is_voter)): (usize, (&u64, &bool))| MemberStatus {
            node: NodeId(at as u64 + 1),
            address: Some(format!("db{}:4656", at + 1)),
            is_voter: *is_voter,
            is_drained: false,
            is_full: *silent_ms == FULL,
            slow_disk_ms: None,
            complaint: None,
            is_unsteady: false,
            is_damaged: false,
            damaged_alone_in: None,
            zone: String::new(),
            behind: 0,
            has_answered: true,
            silent_ms: *silent_ms,
            alive_at_ms: 0,
            gets_snapshot: *silent_ms == GETS_DATA,
            failure: None,
        };
        NodeStatus {
            compared_parts: [0; 3],
            commit_rounds: [0; 2],
            disk_problem: None,
            copies: 3,
            has_data: true,
            is_behind: false,
            newest: base::Timestamp::ZERO,
            node: NodeId(1),
            leader: Some(NodeId(1)),
            term: 4,
            version: 2,
            highest: NodeId(9),
            members: silent.iter().zip(votes).enumerate().map(member).collect(),
            broken_links: node::BrokenLinks::default(),
            is_changing: false,
            leaving: Vec::new(),
            former_voters: Vec::new(),
            weakest: None,
            differences: Vec::new(),
        }
    }

    fn check(silent: &[u64], votes: &[bool], can_lose: u32, advice: &[&str]) {
        let described = describe(&status(silent, votes));
        assert_eq!(described.can_lose, can_lose, "{described:?}");
        assert_eq!(described.advice.len(), advice.len(), "{:?}", described.advice);
        for (said, part) in described.advice.iter().zip(advice) {
            assert!(said.contains(part), "{said}");
        }
    }

    #[test]
    fn a_drained_node_is_named_if_five_copies_need_it() {
        let mut status = status(&[0; 5], &[true, true, true, false, false]);
        status.members[3].is_drained = true;
        assert!(describe(&status).advice.is_empty());
        let said = describe(&NodeStatus { copies: 5, ..status }).advice;
        assert_eq!(said, ["node 4 is drained, so only 3 vote: restart it"]);
    }

    /// The loss of the first node would have stopped the other two.
    #[test]
    fn no_node_can_be_lost_until_the_votes_of_the_new_ones_are_committed() {
        let changing = NodeStatus { former_voters: vec![NodeId(1)], ..status(&[0; 3], &[true; 3]) };
        let described = describe(&changing);
        assert_eq!(described.can_lose, 0);
        assert!(described.advice[0].contains("are changing"), "{:?}", described.advice);
        let former_voters = [1, 2, 3].map(NodeId).to_vec();
        assert_eq!(describe(&NodeStatus { former_voters, ..changing }).can_lose, 1);
    }

    /// With two suspended nodes, whose connections stay open, there was nothing to do.
    #[test]
    fn a_node_without_a_leader_says_so_and_names_those_that_are_silent() {
        let unled = |silent| describe(&NodeStatus { leader: None, ..status(silent, &[true; 3]) });
        assert!(unled(&[0; 3]).advice[0].contains("knows no leader"));
        let said = unled(&[0, 6000, 6000]).advice;
        assert!(said[0].starts_with("1 of the 3") && said[2].starts_with("node 3 at"), "{said:?}");
    }

    #[test]
    fn no_node_can_be_lost_while_the_link_between_two_of_three_voters_is_broken() {
        for (voters, other, can_lose) in [(3, 3, 0), (3, 4, 1), (5, 3, 2)] {
            let mut status = status(&[0; 5], &[1, 2, 3, 4, 5].map(|node| node <= voters));
            status.broken_links = [[2, other].map(NodeId)].into_iter().collect();
            let described = describe(&status);
            assert_eq!((described.can_lose, described.advice.len()), (can_lose, 1));
            assert!(described.advice[0].starts_with("node 2 has no working link with node"));
        }
    }

    /// The advice was to start them again, to remove them, or to recover without them.
    #[test]
    fn nodes_that_run_behind_broken_links_are_not_taken_for_lost() {
        let mut status = status(&[0, 6000, 6000, 0, 0], &[true, true, true, false, false]);
        let (shard, missing) = (7, vec![NodeId(2), NodeId(3)]);
        status.weakest =
            Some(Weakest { shard, can_lose: 0, has_majority: false, missing, stopped: 1 });
        let mut said = |links: &[[u64; 2]]| {
            status.broken_links = links.iter().map(|link| link.map(NodeId)).collect();
            describe(&status).advice.join("\n")
        };
        let all = said(&[[1, 2], [1, 3]]);
        assert!(all.contains("although all nodes run") && all.contains("no working link"), "{all}");
        assert!(!["recover", "remove", "start"].iter().any(|it| all.contains(it)), "{all}");
        let one = said(&[[1, 2]]);
        assert!(one.contains("cluster remove 3") && !one.contains("cluster remove 2"), "{one}");
    }

    #[test]
    fn a_new_node_that_no_leader_has_reached_asks_for_its_firewall() {
        let mut status = NodeStatus { has_data: false, leader: None, ..status(&[0], &[true]) };
        let said = describe(&status).advice;
        assert!(matches!(&said[..], [only] if only.contains("firewall")), "{said:?}");
        // The cluster is down.
        (status.members[0].failure, status.members[0].silent_ms) = (Some("refused".into()), 6000);
        let said = describe(&status).advice;
        assert!(matches!(&said[..], [_, last] if last.contains("start it again")), "{said:?}");
    }

    #[test]
    fn two_damaged_nodes_are_promised_no_healing() {
        let said = |nodes: &[u64]| {
            let differences = nodes.iter().map(|it| (node::DAMAGED, Some(NodeId(*it)))).collect();
            describe(&NodeStatus { differences, ..status(&[0; 3], &[true; 3]) }).advice
        };
        assert_matches!(&said(&[2])[..], [only] if only.contains("gets its data anew"));
        assert_eq!(said(&[2, 3]).iter().filter(|it| it.contains("make a backup")).count(), 2);
    }

    /// The loss of the third node would have lost rows.
    #[test]
    fn the_last_sound_node_cannot_be_lost() {
        let mut status = status(&[0; 3], &[true; 3]);
        let can_lose = [0, 1, 2].map(|at| {
            status.members[at].is_damaged = true;
            describe(&status).can_lose
        });
        assert_eq!(can_lose, [1, 0, 0]);
    }

    #[test]
    fn a_damaged_node_that_others_cannot_replace_is_told_the_way_out() {
        let said = |node, votes: &[bool]| {
            let differences = vec![(node::DAMAGED, Some(NodeId(node)))];
            let status = NodeStatus { differences, ..status(&vec![0; votes.len()], votes) };
            describe(&status).advice.pop().unwrap()
        };
        assert!(said(1, &[true, false, false]).contains("stopping node 1 and"));
        assert!(said(2, &[true, false]).contains("add one"));
        let differences = vec![(node::DAMAGED, Some(NodeId(1)))];
        let mut passed_on = NodeStatus { differences, ..status(&[0, 0], &[false, true]) };
        let missing = vec![NodeId(1)];
        let weakest = Weakest { shard: 5, can_lose: 0, has_majority: false, missing, stopped: 1 };
        let behind = NodeStatus { weakest: Some(weakest), ..passed_on.clone() };
        assert!(describe(&behind).advice.pop().unwrap().contains("catching up in shard 5"));
        passed_on.members[0].damaged_alone_in = Some(3);
        assert!(describe(&passed_on).advice.pop().unwrap().contains("only vote in shard 3"));
        let mut stopped = NodeStatus { leader: None, ..status(&[0, 6000, 6000], &[true; 3]) };
        stopped.members[0].is_damaged = true;
        assert!(describe(&stopped).advice.pop().unwrap().contains("leave it running"));
        (stopped.members[0].is_damaged, stopped.members[1].is_damaged) = (false, true);
        assert!(!describe(&stopped).advice.join("").contains("damaged"), "it is away");
    }

    #[test]
    fn two_nodes_with_one_address_are_named() {
        let mut status = status(&[0, 0, 6000], &[true; 3]);
        status.members[1..].iter_mut().for_each(|it| it.address = Some("proxy:1".into()));
        let said = describe(&status).advice;
        assert!(said[0].contains("node 2 has its address proxy:1"), "{said:?}");
    }

    #[test]
    fn a_slow_disk_is_named_and_one_that_hangs_does_not_count() {
        for (write_ms, can_lose, said) in [(500, 1, "node 3 takes 500 ms"), (2000, 0, "3 hangs")] {
            let mut status = status(&[0; 3], &[true; 3]);
            status.members[2].slow_disk_ms = Some(write_ms);
            let described = describe(&status);
            assert_eq!((described.can_lose, described.advice.len()), (can_lose, 1));
            assert!(described.advice[0].contains(said), "{:?}", described.advice);
        }
    }

    /// The cluster was called well, or its disks full.
    #[test]
    fn what_keeps_failing_at_a_node_is_said() {
        for (silent_ms, is_unfit, said) in
            [(0, false, "try again"), (0, true, "others lead"), (FULL, false, "no more data")]
        {
            let mut status = status(&[0, 0, silent_ms], &[true; 3]);
            status.members[2].complaint = Some(Complaint { what: "no right".into(), is_unfit });
            let [advice] = &describe(&status).advice[..] else { panic!("{said}") };
            assert!(advice.contains(said) && advice.ends_with("its log: no right"), "{advice}");
        }
    }

    #[test]
    fn an_unsteady_node_is_named_also_while_it_answers() {
        let mut status = status(&[0; 3], &[true; 3]);
        status.members[2].is_unsteady = true;
        assert_eq!(describe(&status).advice, [format!("node 3 {UNSTEADY}")]);
    }

    #[test]
    fn the_advice_goes_by_the_number_of_copies() {
        let four = NodeStatus { copies: 5, ..status(&[0; 4], &[true, true, true, false]) };
        assert!(describe(&four).advice[0].starts_with("--replicas 5 needs 1 more node"));
        let differences = vec![(node::DAMAGED, Some(NodeId(1)))];
        let two = describe(&NodeStatus { differences, ..status(&[0; 2], &[true, false]) });
        assert!(two.advice.last().unwrap().contains("recover plan"), "{:?}", two.advice);
        let members = describe(&status(&[0, 0, 60_000, 60_000], &[true; 4])).members;
        let shard =
            |nodes: &[u64]| v1::Shard { leader: 1, nodes: nodes.into(), ..Default::default() };
        let leaders =
            [&[1, 2, 3][..], &[1, 2, 3, 4], &[1, 3]].map(|on| leader_of(&shard(on), &members));
        assert_eq!(leaders, [1, 0, 0]);
    }

    #[test]
    fn it_is_said_what_can_be_lost_and_what_to_do() {
        check(&[0, 0, FULL], &[true; 3], 0, &["the disk of node 3 is full"]);
        check(&[0], &[true], 0, &["2 more nodes"]);
        check(&[0, 0], &[true, false], 0, &["one more node"]);
        check(&[0, 0, 0], &[true, false, false], 0, &["as soon as they have all the data"]);
        check(&[0, 10, 20], &[true; 3], 1, &[]);
        check(&[0, GETS_DATA, 20], &[true; 3], 0, &["node 2 gets the data"]);
        check(&[0, 10, 90_000], &[true; 3], 0, &["node 3 at db3:4656 does not answer"]);
        check(&[0, 0, 0, 0, 9000], &[true; 5], 1, &["node 5"]);
    }

    #[test]
    fn no_advice_is_about_a_node_that_has_left_or_waits_for_one_that_is_drained() {
        let said = |missing: &[u64], has_majority| {
            let missing = missing.iter().copied().map(NodeId).collect();
            let weakest =
                Some(Weakest { shard: 7, can_lose: 0, has_majority, missing, stopped: 0 });
            describe(&NodeStatus { weakest, ..status(&[0; 3], &[true; 3]) }).advice.concat()
        };
        assert!(said(&[5], true).starts_with("shard 7 lacks a copy"));
        assert!(said(&[2, 5], false).contains("start node 2 again"));
        assert!(said(&[2, 3], false).contains("start nodes 2 and 3 again"));
        let mut status = status(&[0; 3], &[true, true, false]);
        status.members[2].is_drained = true;
        assert_eq!(describe(&status).advice, ["node 3 is drained, so only 2 vote: restart it"]);
    }
}
