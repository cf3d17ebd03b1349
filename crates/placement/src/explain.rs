//! Says in sentences why a shard is where it is, and what keeps it from moving.

use crate::addresses::NodeId;
use crate::plan::{Layout, Next, Placed, Plan, Reason, Room};
use crate::usage::ALL_PROCESSORS;

/// Returns what is to be said of a shard, one sentence each; nothing if it is unknown.
pub(crate) fn explain(layout: &Layout, group: u64) -> Vec<String> {
    let Some(shard) = layout.shards.get(&group) else { return Vec::new() };
    if let Some(away) = layout.away_of_stopped(shard) {
        return vec![say_stopped(group, shard, &away)];
    }
    let mut said = vec![say_place(group, &shard.voters, shard.leader)];
    if shard.voters.is_empty() {
        return said;
    }
    said.push(reason(layout, group, shard));
    let mut missing = shard.missing.clone();
    missing.retain(|node| layout.nodes.contains_key(node) && !is_full(layout, *node));
    if !missing.is_empty() && shard.plan.as_ref().is_none_or(Plan::is_done) {
        let nodes = names(&missing);
        said.push(format!(
            "{nodes} lacked data or did not answer a moment ago: until that is over, no load is \
             evened out with this shard. If a machine is lost, `holm cluster remove NODE` has \
             another node take its copies"
        ));
    }
    if !layout.is_everywhere() && shard.voters.len() < layout.copies {
        said.push(format!(
            "it has {} of the {} copies asked for",
            shard.voters.len(),
            layout.copies
        ));
    }
    said.extend(zones(layout, shard));
    said.extend(load(layout, shard));
    said.extend(work(layout, shard));
    said
}

/// Says which nodes vote for a shard, and which leads it.
pub fn say_place(group: u64, voters: &[NodeId], leader: Option<NodeId>) -> String {
    match (voters, leader) {
        ([], _) => format!(
            "no node says that it leads shard {group}: if that lasts, most of its nodes are away"
        ),
        (_, Some(leader)) => {
            format!("shard {group} is on {}, and node {leader} leads it", names(voters))
        }
        (_, None) => format!(
            "shard {group} is on {}, and none leads it: most of them have to be there",
            names(voters)
        ),
    }
}

/// Says that an earlier order is not carried out yet.
pub(crate) fn say_under_way(group: u64, order: &Plan) -> String {
    format!("shard {group} is on its way to {}: ask again when it is there", names(&order.nodes))
}

/// Says that a shard has no majority.
pub(crate) fn say_stopped(group: u64, shard: &Placed, away: &[NodeId]) -> String {
    format!(
        "shard {group} is on {}, and does not answer without {}: start what is away; if the \
         machines are lost for good, `holm cluster recover plan`",
        names(&shard.voters),
        names(away)
    )
}

/// Says why a shard is on its nodes, or on the way to others.
fn reason(layout: &Layout, group: u64, shard: &Placed) -> String {
    if layout.is_everywhere() {
        let copies = layout.copies;
        let mut others = layout.nodes.iter().filter(|(node, _)| !shard.voters.contains(node));
        if let Some((node, _)) = others.find(|(_, it)| !it.is_up) {
            return format!("node {node} gets no vote while it does not answer: start it again");
        }
        if let Some(node) = shard.voters.iter().find(|it| !layout.nodes.contains_key(it)) {
            return format!("node {node} has left the cluster: another one gets its copy");
        }
        if shard.voters.len() < layout.nodes.len() {
            return "it has the same voters as the first shard: `holm cluster` says why".into();
        }
        return format!("each node has it, because {copies} copies are asked for (--replicas)");
    }
    let plan = match &shard.plan {
        Some(plan) if plan.is_done() => {
            return format!(
                "an operator has moved it there, by hand or for a merge that failed: neither \
                 zones, load nor full disks move it until `holm cluster release {group}`"
            );
        }
        Some(plan) => plan.clone(),
        None => match layout.next(group, &shard.voters, &[]) {
            Next::Go(plan) => plan,
            Next::Stay if shard.voters.iter().any(|node| is_full(layout, *node)) => {
                let what = "the disk of one of its nodes is full: that node's shards move one at a \
                            time to nodes with room. If there are none, give it space, or start \
                            one more node with --join";
                return what.to_string();
            }
            Next::Stay => {
                let what = "it stays there until one of them leaves the cluster, is drained, or \
                            has clearly more data or work than another node";
                return what.to_string();
            }
            Next::Wait => {
                let what = "it waits to move: the nodes that could take it are busy with other \
                            shards, one at a time";
                return what.to_string();
            }
            Next::Stuck(node) => return stuck(layout, shard, node),
        },
    };
    let gone: Vec<_> = plan.was.iter().filter(|it| !plan.nodes.contains(it)).copied().collect();
    let new: Vec<_> = plan.new_nodes().collect();
    let why = match plan.why {
        Reason::First => "because it is new, and hashing spreads new shards".to_string(),
        Reason::Missing => "because a node has left, or there were too few copies".to_string(),
        Reason::Drained => format!("because {} is drained", names(&gone)),
        Reason::Zone => "so that its copies are spread more evenly over the zones".to_string(),
        Reason::Load => format!("because {} has clearly more data", names(&gone)),
        Reason::Processors => "because all its nodes are busy, and that one is not".to_string(),
        Reason::Room if gone.iter().any(|node| is_full(layout, *node)) => {
            format!("because the disk of {} is full", names(&gone))
        }
        Reason::Room => format!("because the disk of {} is nearly full", names(&gone)),
        Reason::Order => "because an operator wants it".to_string(),
    };
    let from = if gone.is_empty() { String::new() } else { format!(" from {}", names(&gone)) };
    let to = if new.is_empty() { String::new() } else { format!(" to {}", names(&new)) };
    format!("it moves{from}{to}, {why}: a new node votes once it has the data")
}

fn is_full(layout: &Layout, node: NodeId) -> bool {
    layout.nodes.get(&node).is_some_and(|it| it.room == Room::Full)
}

/// Says why no node can take a copy.
fn stuck(layout: &Layout, shard: &Placed, node: Option<NodeId>) -> String {
    let others = layout.nodes.iter().filter(|(node, _)| !shard.voters.contains(node));
    let can_one = others.clone().any(|(_, it)| it.is_usable() && it.room != Room::Full);
    let others = others.map(|(node, it)| match it.is_up {
        true if it.is_damaged => format!("node {node} has a damaged file"),
        true if it.is_drained => format!("node {node} is drained"),
        true if it.room == Room::Full => format!("the disk of node {node} is full"),
        true => format!("node {node} can"),
        false => format!("node {node} does not answer"),
    });
    let others: Vec<_> = others.collect();
    let what = match node {
        _ if can_one => {
            format!("too few nodes can take a copy, and it gets all {} at once", layout.copies)
        }
        Some(node) => format!("no other node can take the copy of node {node}"),
        None => "no other node can take a copy".to_string(),
    };
    format!("{what}: {}. Start one more, with --join", others.join(", "))
}

fn zones(layout: &Layout, shard: &Placed) -> Option<String> {
    let all: Vec<_> = layout.nodes.keys().copied().collect();
    let zones: Vec<_> = layout.zones(&shard.voters).into_iter().collect();
    if layout.zones(&all).is_empty() {
        return None;
    }
    let without: Vec<_> = layout.without_zone(&shard.voters).collect();
    let of_votes: Vec<_> = shard.voters.iter().map(|node| layout.zone(*node)).collect();
    let stops = say_needed_zone(&of_votes).map(|stops| format!("; {stops}")).unwrap_or_default();
    Some(match (&without[..], &zones[..]) {
        ([], [zone]) => format!("all its copies are in zone {zone}"),
        ([], _) => format!("its copies are in the zones {}{stops}", list(&zones)),
        (without, _) => format!(
            "copies are only moved to other zones once each node has told its own (--zone): it is \
             missing at {}",
            names(without)
        ),
    })
}

/// Says without which zone a shard has no majority, if there is one, from the zones of its voters.
pub fn say_needed_zone(zones: &[&str]) -> Option<String> {
    let counted = zones.iter().map(|zone| (zones.iter().filter(|it| *it == zone).count(), zone));
    let (votes, zone) = counted.filter(|(_, zone)| !zone.is_empty()).max()?;
    let all = zones.len();
    (2 * votes >= all)
        .then(|| format!("it stops without zone {zone}, which has {votes} of its {all} votes"))
}

/// Says what its nodes have, and the one with the least.
fn load(layout: &Layout, shard: &Placed) -> Option<String> {
    if layout.is_everywhere() {
        return None;
    }
    let all = layout.held();
    let others = all.iter().filter(|(node, _)| !shard.voters.contains(node));
    let least = others.min_by_key(|(node, held)| (held.bytes, held.shards, **node));
    let own = shard.voters.iter().filter_map(|node| all.get_key_value(node)).chain(least);
    let own = own.map(|(node, held)| {
        let capacity = layout.nodes.get(node).map_or(0, |node| node.capacity_bytes);
        let share = held.bytes.saturating_mul(100).checked_div(capacity);
        let share = share.map(|share| format!(" ({share} % of its space)")).unwrap_or_default();
        format!("node {node} has {} with {} MiB{share}", held.shards, held.bytes >> 20)
    });
    let own: Vec<_> = own.collect();
    (!own.is_empty()).then(|| format!("shards besides the first: {}", own.join(", ")))
}

/// Says how much work a shard is, if it is any, and how busy its nodes are.
fn work(layout: &Layout, shard: &Placed) -> Vec<String> {
    let Some(usage) = shard.usage.as_ref().filter(|usage| usage.calls_per_s > 0) else {
        return Vec::new();
    };
    let percent = |processors: u64| processors / (ALL_PROCESSORS / 100);
    let used = shard.voters.iter().filter_map(|node| {
        Some(format!("node {node} uses {} %", percent(layout.nodes.get(node)?.processors?)))
    });
    let mut said = vec![format!(
        "its {} calls a second take {} % of the processors of its leader: {}",
        usage.calls_per_s,
        percent(usage.processors),
        used.collect::<Vec<_>>().join(", ")
    )];
    if !usage.hot_key.is_empty() {
        let key = &usage.hot_key;
        said.push(format!("most of them are for the key {key}, so no split spreads them"));
    }
    said
}

/// Returns "node 1", or "nodes 1, 2 and 3".
pub fn names(nodes: &[NodeId]) -> String {
    let word = if nodes.len() == 1 { "node" } else { "nodes" };
    let nodes: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    let nodes: Vec<_> = nodes.iter().map(String::as_str).collect();
    format!("{word} {}", list(&nodes))
}

fn list(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [word] => (*word).to_string(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Candidate;
    use crate::usage::ShardUsage;

    fn check(nodes: u64, change: impl FnOnce(&mut Layout, &mut Placed), parts: &[&str]) {
        let node = |is_up| Candidate { is_up, ..Candidate::default() };
        let nodes = (1..=nodes).map(|id| (NodeId(id), node(true))).collect();
        let mut layout = Layout { copies: 3, nodes, ..Layout::default() };
        let voters = [1, 2, 3].map(NodeId).to_vec();
        let mut shard = Placed { voters, leader: Some(NodeId(2)), ..Placed::default() };
        change(&mut layout, &mut shard);
        layout.shards.insert(5, shard);
        let said = explain(&layout, 5);
        assert_eq!(said.len(), parts.len(), "{said:#?}");
        for (said, part) in said.iter().zip(parts) {
            assert!(said.contains(part), "{said:?} lacks {part:?}");
        }
    }

    #[test]
    fn it_is_said_why_a_shard_is_there_and_what_it_waits_for() {
        let (place, load) = ("is on nodes 1, 2 and 3, and node 2 leads it", "node 4 has 0");
        check(3, |_, _| {}, &[place, "each node has it"]);
        check(4, |_, _| {}, &[place, "it stays there until", load]);
        let removed = |layout: &mut Layout, _: &mut Placed| _ = layout.nodes.remove(&NodeId(3));
        check(4, removed, &[place, "node 3 has left the cluster"]);
        let silent = |layout: &mut Layout, id| {
            layout.nodes.entry(NodeId(id)).and_modify(|node| node.is_up = false);
        };
        let lacks_one = |layout: &mut Layout, _: &mut Placed| {
            layout.copies = 5;
            silent(layout, 4);
        };
        check(4, lacks_one, &[place, "node 4 gets no vote while"]);
        let drained = |layout: &mut Layout, id| {
            layout.nodes.entry(NodeId(id)).and_modify(|node| node.is_drained = true);
        };
        let is_alone = |layout: &mut Layout, _: &mut Placed| {
            drained(layout, 1);
            silent(layout, 4);
        };
        let stuck = "no other node can take the copy of node 1: node 4 does not answer";
        check(4, is_alone, &[place, stuck, "node 2 has 1 with 0 MiB, node 3 has 1"]);
        let full = |layout: &mut Layout, id| {
            layout.nodes.entry(NodeId(id)).and_modify(|node| node.room = Room::Full);
        };
        check(4, |layout, _| full(layout, 1), &[place, "one of its nodes is full", load]);
        let has_no_room = |layout: &mut Layout, _: &mut Placed| {
            drained(layout, 1);
            full(layout, 4);
        };
        check(4, has_no_room, &[place, "of node 1: the disk of node 4 is full", load]);
        let lacks_two = |layout: &mut Layout, _: &mut Placed| {
            layout.copies = 5;
            (5..=6).for_each(|id| drained(layout, id));
        };
        let too_few = "all 5 at once: node 4 can, node 5 is drained";
        check(6, lacks_two, &[place, too_few, "3 of the 5 copies", load]);
        let moves = "it moves from node 1 to node 4, because node 1 is drained";
        check(4, |layout, _| drained(layout, 1), &[place, moves, load]);
        let ordered = |_: &mut Layout, shard: &mut Placed| {
            let nodes = shard.voters.clone();
            shard.plan = Some(Plan { was: nodes.clone(), nodes, why: Reason::Order, newest: None });
            shard.missing = vec![NodeId(3)];
        };
        check(4, ordered, &[place, "an operator has moved it", "node 3 lacked data", load]);
        let is_in_a = |layout: &mut Layout, _: &mut Placed| {
            layout.nodes.entry(NodeId(1)).and_modify(|node| node.zone = "a".into());
        };
        check(4, is_in_a, &[place, "it stays there", "missing at nodes 2, 3 and 4", load]);
        let is_used = |layout: &mut Layout, shard: &mut Placed| {
            for node in layout.nodes.values_mut() {
                (node.capacity_bytes, node.processors) = (1 << 30, Some(420_000));
            }
            let (bytes, hot_key) = (256 << 20, "events/a".into());
            shard.usage = Some(ShardUsage { bytes, calls_per_s: 900, processors: 70_000, hot_key });
        };
        let data = "node 1 has 1 with 256 MiB (25 % of its space)";
        let work = "900 calls a second take 7 % of the processors of its leader: node 1 uses 42 %";
        check(4, is_used, &[place, "it stays there", data, work, "for the key events/a"]);
    }
}
