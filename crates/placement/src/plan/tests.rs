//! A cluster of leaders that decide from outdated news, and single decisions.

use super::*;
use crate::usage::ALL_PROCESSORS;

/// A cluster whose leaders decide from what they heard a round ago, and whose moves take a while.
struct World {
    layout: Layout,
    seen: Layout,
    /// Rounds until the plan of a shard is carried out.
    under_way: BTreeMap<u64, usize>,
    /// How often a shard has got a new node.
    moved: BTreeMap<u64, usize>,
}

const ROUNDS_OF_A_MOVE: usize = 2;

fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

impl World {
    /// Nodes without zones, and shards that hashing has placed.
    fn new(nodes: u64, shards: u64) -> World {
        let nodes = (1..=nodes).map(|node| (NodeId(node), up(""))).collect();
        let mut layout = Layout { copies: 3, nodes, ..Layout::default() };
        let (first, others): (Vec<_>, Vec<_>) = layout.nodes.keys().partition(|node| node.0 < 4);
        for group in 3..3 + shards {
            let Next::Go(plan) = layout.next(group, &first, &others) else { panic!("{group}") };
            assert_eq!(plan.why, Reason::First);
            let placed = Placed { leader: Some(plan.nodes[0]), voters: plan.nodes, ..placed() };
            layout.shards.insert(group, placed);
        }
        let (under_way, moved) = (BTreeMap::new(), BTreeMap::new());
        World { seen: layout.clone(), layout, under_way, moved }
    }

    /// Has each leader decide; returns false if nothing moves.
    fn round(&mut self) -> bool {
        let seen = std::mem::replace(&mut self.seen, self.layout.clone());
        let busy: BTreeSet<_> = self.under_way.keys().map(|it| self.leader(*it)).collect();
        let next = |group: &u64, shard: &Placed| match seen.next(*group, &shard.voters, &[]) {
            Next::Go(plan) => Some((*group, plan)),
            _ => None,
        };
        let free =
            self.layout.shards.iter().filter(|(group, _)| !busy.contains(&self.leader(**group)));
        let own = free.filter_map(|(group, shard)| next(group, shard));
        let plans: Vec<_> = own.chain(seen.balance()).collect();
        for (group, plan) in plans {
            let leader = self.leader(group);
            let moving = self.under_way.keys().copied().filter(|it| self.leader(*it) == leader);
            let may_move = seen.may_move_beside(group, moving);
            let shard = self.layout.shards.get_mut(&group).unwrap();
            if shard.plan.is_none() && shard.voters == plan.was && may_move {
                shard.plan = Some(plan);
                self.under_way.insert(group, ROUNDS_OF_A_MOVE);
            }
        }
        let is_moving = !self.under_way.is_empty();
        self.under_way.retain(|group, rounds| {
            *rounds -= 1;
            let shard = self.layout.shards.get_mut(group).unwrap();
            if *rounds == 0 {
                *self.moved.entry(*group).or_default() += 1;
                shard.voters = shard.plan.take().unwrap().nodes;
                shard.leader = Some(shard.voters[0]);
            }
            *rounds > 0
        });
        is_moving
    }

    fn leader(&self, group: u64) -> NodeId {
        self.layout.shards[&group].leader.unwrap()
    }

    fn settle(&mut self) {
        self.moved.clear();
        assert!((0..2000).any(|_| !self.round() && !self.round()), "it does not settle");
    }

    fn set_sizes(&mut self, mib: impl Fn(u64) -> u64) {
        for (group, shard) in &mut self.layout.shards {
            shard.usage = Some(ShardUsage { bytes: mib(*group) << 20, ..ShardUsage::default() });
        }
        self.seen = self.layout.clone();
    }

    fn mib(&self) -> Vec<u64> {
        self.layout.held().into_values().map(|held| held.bytes >> 20).collect()
    }

    /// Returns the number of sets of nodes whose loss would lose a shard.
    fn sets(&self) -> usize {
        self.layout.shards.values().map(|shard| &shard.voters).collect::<BTreeSet<_>>().len()
    }

    fn loads(&self) -> Vec<usize> {
        self.layout.held().into_values().map(|held| held.shards as usize).collect()
    }
}

fn up(zone: &str) -> Candidate {
    Candidate { zone: zone.to_string(), is_up: true, ..Candidate::default() }
}

fn placed() -> Placed {
    Placed { leader: Some(NodeId(1)), ..Placed::default() }
}

#[test]
fn a_new_node_gets_its_share_and_no_shard_moves_twice() {
    let mut world = World::new(30, 1000);
    world.settle();
    let before = world.loads();
    assert!(before.iter().all(|count| (75..=125).contains(count)), "{before:?}");
    let few = world.moved.len();
    assert!(few < 60, "hashes spread them well enough: {few} moved");

    world.layout.nodes.insert(NodeId(31), up(""));
    world.settle();
    let after = world.loads();
    assert!((75..=110).contains(&after[30]), "{after:?}");
    assert_eq!(world.moved.values().sum::<usize>(), after[30], "only to the new node");
    assert!(world.moved.values().all(|count| *count == 1));
}

#[test]
fn the_balance_waits_while_copies_are_missing() {
    let mut world = World::new(6, 100);
    world.settle();
    world.layout.nodes.insert(NodeId(7), up(""));
    for (why, is_balanced) in [(Reason::Drained, true), (Reason::Missing, false)] {
        let shard = world.layout.shards.get_mut(&3).unwrap();
        let other = (1..7).map(NodeId).find(|node| !shard.voters.contains(node)).unwrap();
        shard.plan = Some(replaced(&shard.voters, shard.voters[0], other, why));
        assert_eq!(!world.layout.balance().is_empty(), is_balanced);
    }
}

#[test]
fn what_a_drained_or_lost_node_had_goes_to_all_others() {
    let mut world = World::new(30, 1000);
    world.settle();
    let had = world.loads()[6];
    world.layout.nodes.get_mut(&NodeId(7)).unwrap().is_drained = true;
    world.settle();
    let is_left = |shard: &Placed| shard.voters.contains(&NodeId(7));
    assert!(!world.layout.shards.values().any(is_left));
    let moved = world.moved.len();
    assert!((had..had + 15).contains(&moved), "{moved} of {had}");

    world.layout.nodes.remove(&NodeId(8));
    world.settle();
    let loads = world.loads();
    assert!(loads.iter().all(|count| (80..=135).contains(count)), "{loads:?}");
    assert_eq!(loads.iter().sum::<usize>(), 3000);
    let twice = world.moved.values().filter(|count| **count > 1).count();
    assert_eq!(twice, 0);
}

/// Nodes as "1a 2b 3", with `!` for drained, `?` for silent and `*` for damaged ones, `%`, `#` and
/// `=` for disks that are fuller and fuller.
fn layout(nodes: &str) -> Layout {
    let node = |text: &str| {
        let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, rest) = text.split_at(end);
        let (is_drained, is_up) = (rest.contains('!'), !rest.contains('?'));
        let room = match () {
            () if rest.contains('=') => Room::Full,
            () if rest.contains('#') => Room::Little,
            () if rest.contains('%') => Room::Scarce,
            () => Room::Enough,
        };
        let zone = rest.trim_matches(['!', '?', '*', '%', '#', '=']).to_string();
        let is_damaged = rest.contains('*');
        let node = Candidate { zone, is_up, is_drained, is_damaged, room, ..up("") };
        (NodeId(number.parse().unwrap()), node)
    };
    let nodes = nodes.split(' ').map(node).collect();
    Layout { copies: 3, nodes, ..Layout::default() }
}

#[test]
fn a_shard_stays_until_there_is_a_reason() {
    let check = |nodes: &str, voters: &[u64], learners: &[u64], expected: &str| {
        let shown = match layout(nodes).next(9, &ids(voters), &ids(learners)) {
            Next::Go(plan) => {
                let nodes: Vec<_> = plan.nodes.iter().map(|node| node.0.to_string()).collect();
                format!("{:?} {}", plan.why, nodes.join(" "))
            }
            Next::Stuck(node) => format!("stuck {}", node.map_or(0, |node| node.0)),
            other => format!("{other:?}"),
        };
        assert_eq!(shown, expected, "{nodes}: {voters:?} {learners:?}");
    };
    check("1 2 3 4 5", &[1, 2, 3], &[], "Stay");
    check("1 2 3 4 5", &[1, 3, 5], &[], "Stay");
    // There were fewer nodes, or one has left.
    check("1 2 3 4?", &[1], &[2], "Missing 1 2 3");
    check("1 2 3 4", &[1], &[2, 3, 4], "Missing 1 2 4");
    check("1 2 3 5", &[1, 2, 4], &[], "Missing 1 2 5");
    check("1 2 3 5?", &[1, 2, 4], &[], "Missing 1 2 3");
    check("1 2 3? 5?", &[1, 2, 4], &[], "stuck 4");
    // A learner that does not answer, after a move that was given up.
    check("1 2 3 4?", &[1, 2, 3], &[4], "First 1 2 3");
    check("1 2 3! 4", &[1, 2, 3], &[], "Drained 1 2 4");
    check("1 2 3! 4?", &[1, 2, 3], &[], "stuck 3");
    check("1 2 3! 4? 5!", &[1, 2, 3], &[], "stuck 3");
    check("1 2 3! 4%", &[1, 2, 3], &[], "Drained 1 2 4");
    check("1 2 3! 4% 5", &[1, 2, 3], &[], "Drained 1 2 5");
    // A damaged node keeps its copies, and gets no more.
    check("1 2 3* 4", &[1, 2, 3], &[], "Stay");
    check("1 2 3! 4* 5%", &[1, 2, 3], &[], "Drained 1 2 5");
    check("1a 2a 3b 4c*", &[1, 2, 3], &[], "Stay");
    // The zone of a node that is away is not known after a restart.
    check("1a 2a 3b 4c 5?", &[1, 2, 3], &[], "Zone 2 3 4");
    check("1a 2a 3b 4c 5", &[1, 2, 3], &[], "Stay");
    check("1 2 3 4*", &[1, 2, 3], &[4], "First 1 2 3");
    // With fewer copies those of such nodes go first.
    check("1* 2# 3 4 5", &[1, 2, 3, 4, 5], &[], "First 3 4 5");
    check("1 2 3 4* 5#", &[1, 2, 3, 4, 5], &[], "First 1 2 3");
    // A full one gets none either, while another has room.
    check("1 2 3! 4# 5", &[1, 2, 3], &[4], "Drained 1 2 5");
    check("1 2 3! 4#", &[1, 2, 3], &[4], "Drained 1 2 4");
    check("1a 2a 3b 4c#", &[1, 2, 3], &[], "Stay");
    // Fewer copies are kept where they can be reached.
    check("1? 2? 3 4 5", &[1, 2, 3, 4, 5], &[], "First 3 4 5");
    check("1 2 3 4? 5?", &[1, 2, 3, 4, 5], &[], "First 1 2 3");
    // A silent node is waited for: an operator says whether it is lost.
    check("1 2 3? 4", &[1, 2, 3], &[], "Stay");
    // Zones count once each node has one.
    check("1a 2a 3b 4c", &[1, 2, 3], &[], "Zone 2 3 4");
    check("1a 2a 3b 4", &[1, 2, 3], &[], "Stay");
    check("1a 2a 3b 4b", &[1, 2, 3], &[], "Stay");
    check("1a 2a 3a 4b", &[1, 2, 3], &[], "Zone 1 2 4");
    check("1a 2a 3b 4c?", &[1, 2, 3], &[], "Stay");
    check("1a 2a 3a 4b 5b 6c 7c", &[1], &[2, 3, 4, 5, 6, 7], "Missing 2 5 6");
    check("1a 2b 3c! 4a 5c", &[1, 2, 3], &[], "Drained 1 2 5");
}

/// Shards stayed in two zones for good, because the only node of the third one had much data.
#[test]
fn a_zone_counts_for_more_than_the_load() {
    for drained in 1..=5 {
        let mut world = World::new(5, 40);
        world.layout.nodes = layout("1a 2a 3a 4b 5c").nodes;
        for is_drained in [false, true, false] {
            world.layout.nodes.get_mut(&NodeId(drained)).unwrap().is_drained = is_drained;
            world.settle();
            let zones = if is_drained && drained > 3 { 2 } else { 3 };
            for shard in world.layout.shards.values() {
                assert_eq!(world.layout.zones(&shard.voters).len(), zones, "{drained}: {shard:?}");
            }
        }
    }
}

/// Three copies in one zone counted as well as two, and a drain went by way of a second copy in
/// one.
#[test]
fn no_zone_has_a_majority_that_it_need_not_have() {
    let needs_zone = |layout: &Layout, voters: &[NodeId]| {
        let zones: Vec<_> = voters.iter().map(|node| layout.zone(*node)).collect();
        crate::say_needed_zone(&zones).is_some()
    };
    for (copies, nodes, drained) in [(5, "1a 2a 3a 4b 5c 6b 7c", 7), (3, "1a 2b 3c 4c 5a 6b", 3)] {
        let mut world = World::new(6, 40);
        (world.layout.copies, world.layout.nodes) = (copies, layout(nodes).nodes);
        world.settle();
        world.layout.nodes.get_mut(&NodeId(drained)).unwrap().is_drained = true;
        for _ in 0..2000 {
            for shard in world.layout.shards.values() {
                assert!(!needs_zone(&world.layout, &shard.voters), "{nodes}: {shard:?}");
            }
            world.round();
        }
        assert!(world.layout.shards.values().all(|it| !it.voters.contains(&NodeId(drained))));
    }
    let (layout, first) = (layout("1a 2a 3a 4b 5c 6b 7c"), ids(&[1, 2, 3, 4, 5]));
    assert!(needs_zone(&layout, &first));
    let (from, _) = layout.other_zone(1, &first, ids(&[6, 7]), Some(NodeId(1))).unwrap();
    assert!(ids(&[2, 3]).contains(&from));
}

/// It kept half as much as the others, and that grew until the disk was full.
#[test]
fn a_disk_that_is_nearly_full_gives_shards_away_although_it_is_alone_in_its_zone() {
    let mut layout = layout("1a 2a 3b 4b 5c#");
    layout.nodes.get_mut(&NodeId(5)).unwrap().capacity_bytes = 1050 << 20;
    for group in 0..40 {
        let voters =
            if group < 10 { [1 + group % 2, 3 + group % 2, 5] } else { [1, 2 + group % 2, 4] };
        let usage = Some(ShardUsage { bytes: 100 << 20, ..ShardUsage::default() });
        layout.shards.insert(3 + group, Placed { voters: ids(&voters), usage, ..placed() });
    }
    let leaves = |plan: &Plan| plan.was.contains(&NodeId(5)) && !plan.nodes.contains(&NodeId(5));
    assert!(layout.balance().iter().any(|(_, plan)| leaves(plan)));
}

/// It kept half of them, and all whose copy had fallen behind. One more failure stopped those.
#[test]
fn a_full_node_gives_all_shards_away_and_gets_none() {
    let mut world = World::new(5, 20);
    world.layout.nodes.get_mut(&NodeId(1)).unwrap().room = Room::Full;
    for shard in world.layout.shards.values_mut().step_by(2) {
        shard.missing.extend(shard.voters.iter().filter(|node| node.0 == 1));
    }
    world.settle();
    assert_eq!(world.loads()[0], 0);
    let voters = ids(&[1, 2, 3]);
    assert_eq!(layout("1! 2 3 4=").next(7, &voters, &[]), Next::Stuck(Some(NodeId(1))));
    let mut all_full = layout("1= 2= 3= 4=");
    all_full.shards.extend((3..9).map(|it| (it, Placed { voters: voters.clone(), ..placed() })));
    assert_eq!(all_full.balance(), []);
    let mut two_full = layout("1= 2= 3 4 5 6");
    let (voters, missing) = (ids(&[1, 2, 3, 4, 5]), ids(&[1, 2]));
    two_full.shards.insert(7, Placed { voters, missing, ..placed() });
    assert_eq!(two_full.balance().len(), 1);
    two_full.shards.insert(7, Placed { voters: ids(&[1, 2, 3]), ..placed() });
    assert_eq!(two_full.balance().len(), 1, "it may commit the change with the reserves");
    two_full.shards.insert(8, Placed { voters: ids(&[1, 4, 5]), ..placed() });
    let moved = Vec::from_iter(two_full.balance().into_iter().map(|(group, _)| group));
    assert_eq!(moved, [8], "it must not keep its nodes from one that can");
}

/// Nothing moved, although the advice was to start more nodes.
#[test]
fn nodes_that_join_a_full_cluster_get_its_shards() {
    let mut world = World::new(6, 12);
    world.layout.nodes = layout("1= 2= 3= 4 5 6").nodes;
    for shard in world.layout.shards.values_mut() {
        (shard.voters, shard.leader) = (ids(&[1, 2, 3]), Some(NodeId(1)));
    }
    world.seen = world.layout.clone();
    world.settle();
    assert_eq!(world.loads(), [0, 0, 0, 12, 12, 12]);
}

#[test]
fn load_moves_what_an_operator_has_not_placed_and_no_copy_to_a_zone_that_has_one() {
    let check = |nodes: &str, shards: &[&[u64]], expected: &[(u64, &[u64])]| {
        let mut layout = layout(nodes);
        for (group, voters) in (3..).zip(shards) {
            layout.shards.insert(group, Placed { voters: ids(voters), ..placed() });
        }
        let order = |voters: &[NodeId]| {
            Some(Plan {
                was: voters.to_vec(),
                nodes: voters.to_vec(),
                why: Reason::Order,
                newest: None,
            })
        };
        let moves = layout.balance();
        let shown: Vec<_> = moves.iter().map(|(group, plan)| (*group, &plan.nodes[..])).collect();
        let expected: Vec<_> = expected.iter().map(|(group, nodes)| (*group, ids(nodes))).collect();
        assert!(shown.iter().copied().eq(expected.iter().map(|it| (it.0, &it.1[..]))), "{shown:?}");
        for shard in layout.shards.values_mut() {
            shard.plan = order(&shard.voters);
        }
        assert_eq!(layout.balance(), []);
    };
    check("1 2 3 4", &[&[1, 2, 3]], &[]);
    check("1 2 3 4", &[&[1, 2, 3], &[1, 2, 3]], &[(3, &[1, 2, 4])]);
    check("1 2 3 4?", &[&[1, 2, 3], &[1, 2, 3]], &[]);
    check("1 2 3 4!", &[&[1, 2, 3], &[1, 2, 3]], &[]);
    check("1 2 3 4%", &[&[1, 2, 3], &[1, 2, 3]], &[]);
    check("1% 2% 3% 4%", &[&[1, 2, 3], &[1, 2, 3]], &[(3, &[1, 2, 4])]);
    check("1# 2 3 4", &[&[1, 2, 3]], &[(3, &[2, 3, 4])]);
    check("1# 2 3 4%", &[&[1, 2, 3]], &[]);
    check("1c# 2a 3b 4b", &[&[1, 2, 3]], &[(3, &[2, 3, 4])]);
    check("1c# 2a 3b 4b 5c", &[&[1, 2, 3]], &[(3, &[2, 3, 5])]);
    check("1# 2 3 4", &[&[1, 2, 3], &[2, 3, 4]], &[]);
    check("1a 2b 3c 4a", &[&[1, 2, 3], &[1, 2, 3]], &[(3, &[2, 3, 4])]);
}

#[test]
fn bytes_are_evened_out_and_not_the_number_of_shards() {
    let mut world = World::new(6, 120);
    world.settle();
    let is_large = |shard: &Placed| shard.voters.contains(&NodeId(1));
    let large = world.layout.shards.iter().filter(|(_, shard)| is_large(shard));
    let large: BTreeSet<_> = large.map(|(group, _)| *group).collect();
    world.set_sizes(|group| if large.contains(&group) { 250 } else { 2 });
    let is_even = |mib: Vec<u64>| mib.iter().all(|a| mib.iter().all(|b| a * 7 < b * 10));
    assert!(!is_even(world.mib()));
    world.settle();
    assert!(is_even(world.mib()), "{:?}", world.mib());
    assert!(world.moved.keys().all(|group| large.contains(group)), "small ones gain nothing");
    assert!(world.moved.len() < large.len() / 2, "{}", world.moved.len());
}

#[test]
fn a_small_disk_gets_less_once_it_fills() {
    let check = |shard_mib: u64, least: f64, most: f64| {
        let mut world = World::new(6, 120);
        for (node, candidate) in &mut world.layout.nodes {
            candidate.capacity_bytes = if node.0 == 1 { 10 << 30 } else { 100 << 30 };
        }
        world.set_sizes(|_| shard_mib);
        world.settle();
        let mib = world.mib();
        let share = mib[0] as f64 * 5.0 / mib[1..].iter().sum::<u64>() as f64;
        assert!((least..most).contains(&share), "{share}: {mib:?}");
        assert!(mib[0] < 9 << 10, "{mib:?}");
    };
    check(10, 0.75, 1.25);
    // As much as on the others would be one and a half times its disk.
    check(250, 0.3, 0.55);
}

#[test]
fn one_large_shard_does_not_wander() {
    let mut world = World::new(5, 10);
    world.set_sizes(|group| if group == 3 { 4000 } else { 1 });
    world.settle();
    assert!(!world.moved.contains_key(&3));
}

#[test]
fn few_sets_of_nodes_have_a_shard() {
    // Of 4,060 sets. Chance would give shards to 890 of them.
    let mut world = World::new(30, 1000);
    assert_eq!(world.sets(), 60);
    world.layout.nodes.insert(NodeId(31), up(""));
    world.settle();
    world.layout.nodes.get_mut(&NodeId(7)).unwrap().is_drained = true;
    world.settle();
    assert!(world.sets() < 100, "{}", world.sets());
}

/// As after a recovery. It got none, because only one node was among the emptiest.
#[test]
fn a_shard_that_lacks_two_copies_gets_them_from_nodes_with_different_loads() {
    let nodes = (1..=5).map(|node| (NodeId(node), up(""))).collect();
    let mut layout = Layout { copies: 3, nodes, ..Layout::default() };
    for group in 4..20 {
        layout.shards.insert(group, Placed { voters: ids(&[2, 3, 4]), ..placed() });
    }
    let Next::Go(plan) = layout.next(3, &ids(&[1]), &[]) else { panic!("it stays alone") };
    assert_eq!((plan.nodes.len(), plan.nodes.contains(&NodeId(5))), (3, true));
}

#[test]
fn few_sets_of_nodes_have_a_shard_after_growth_by_splits() {
    let mut world = World::new(30, 1);
    for group in 4..600 {
        let split = 3 + hash(group, 1) % (group - 3);
        let voters = world.layout.shards[&split].voters.clone();
        world.layout.shards.insert(group, Placed { leader: Some(voters[0]), voters, ..placed() });
        world.round();
    }
    world.settle();
    assert!(world.sets() < 130, "{}", world.sets());
}

/// Nodes that use so many percent of their processors, and shards from 3 on that node 1 leads,
/// with the percent that each takes.
fn busy(nodes: &[u64], shards: &[u64]) -> Layout {
    let mut layout = Layout { copies: 3, ..Layout::default() };
    for (node, used) in (1..).zip(nodes) {
        let processors = Some(used * ALL_PROCESSORS / 100);
        layout.nodes.insert(NodeId(node), Candidate { processors, ..up("") });
    }
    for (group, used) in (3..).zip(shards) {
        let processors = used * ALL_PROCESSORS / 100;
        let usage = Some(ShardUsage { processors, ..ShardUsage::default() });
        layout.shards.insert(group, Placed { voters: ids(&[1, 2, 3]), usage, ..placed() });
    }
    layout
}

#[test]
fn a_busy_node_gives_work_to_those_that_stay_below_it() {
    let check = |layout: Layout, expected: &str| {
        let shown = match layout.relief(NodeId(1)) {
            None => String::new(),
            Some(Relief::Lead(given)) => {
                let given = given.iter().map(|(group, to)| format!("{group}@{to}"));
                given.collect::<Vec<_>>().join(" ")
            }
            Some(Relief::Copy(group, plan)) => {
                format!("{group} on {}", crate::explain::names(&plan.nodes))
            }
        };
        assert_eq!(shown, expected);
    };
    check(busy(&[29, 0, 0], &[14, 14]), "");
    check(busy(&[80, 20, 10], &[45, 30]), "4@3");
    check(busy(&[90, 20, 10], &[31, 30, 29]), "3@2 5@3");
    // All of the work would only be somewhere else.
    check(busy(&[80, 0, 0], &[75]), "");
    check(busy(&[80, 75, 72], &[5, 0]), "");
    check(busy(&[80, 75, 72, 10], &[30, 4]), "3 on nodes 1, 3 and 4");
    check(busy(&[80, 79, 78, 10], &[4, 4]), "");
    let changed = |change: fn(&mut Layout)| {
        let mut layout = busy(&[80, 75, 10, 10], &[30]);
        change(&mut layout);
        layout
    };
    check(changed(|_| {}), "3@3");
    check(changed(|it| it.shards.get_mut(&3).unwrap().missing = ids(&[3])), "");
    check(
        changed(|it| it.nodes.get_mut(&NodeId(3)).unwrap().room = Room::Little),
        "3 on nodes 1, 3 and 4",
    );
    let has_fewer_cores = |it: &mut Layout| {
        (1..).zip([32, 4, 4, 4]).for_each(|(node, cores)| {
            it.nodes.get_mut(&NodeId(node)).unwrap().cores = cores;
        });
    };
    check(changed(has_fewer_cores), "");
    // An older program tells nothing.
    let untold = |it: &mut Layout| it.nodes.get_mut(&NodeId(3)).unwrap().processors = None;
    check(changed(untold), "3 on nodes 1, 3 and 4");
    check(changed(|it| it.nodes.values_mut().skip(2).for_each(|node| node.is_damaged = true)), "");
    check(changed(|it| it.nodes.values_mut().skip(2).for_each(|node| node.is_unfit = true)), "");
}

#[test]
fn work_that_was_given_away_does_not_come_back() {
    for seed in 0..500 {
        let shards: Vec<_> = (0..6).map(|at| hash(seed, at) % 16).collect();
        let own = shards.iter().sum::<u64>() + hash(seed, 7) % 10;
        let mut layout = busy(&[own, hash(seed, 8) % 60, hash(seed, 9) % 60], &shards);
        let Some(Relief::Lead(given)) = layout.relief(NodeId(1)) else { continue };
        let (group, to) = given[0];
        let shard = layout.shards.get_mut(&group).unwrap();
        let (work, _) = (shard.processors(), shard.leader.replace(to));
        *layout.nodes.get_mut(&NodeId(1)).unwrap().processors.as_mut().unwrap() -= work;
        *layout.nodes.get_mut(&to).unwrap().processors.as_mut().unwrap() += work;
        assert!(layout.would_overload(group, NodeId(1)), "seed {seed}");
        let back = Relief::Lead(vec![(group, NodeId(1))]);
        assert_ne!(layout.relief(to), Some(back), "seed {seed}");
    }
    assert!(!busy(&[5, 90, 0], &[0]).would_overload(3, NodeId(2)), "an idle shard is no work");
    assert!(!busy(&[5, 12, 0], &[4]).would_overload(3, NodeId(2)), "it is far from busy");
}

#[test]
fn a_copy_goes_to_a_node_that_reaches_the_other_copies() {
    let voters = [1, 2, 3].map(NodeId).to_vec();
    let shard = Placed { voters: voters.clone(), leader: Some(NodeId(1)), ..Placed::default() };
    for (end, other) in [(4, 5), (5, 4)] {
        let shards = (7..17).map(|group| (group, shard.clone())).collect();
        let mut layout = Layout { shards, ..five_nodes_without(&[[end, 1], [end, 2]]) };
        let moves = layout.balance();
        assert_eq!(Vec::from_iter(moves.iter().flat_map(|it| it.1.new_nodes())), [NodeId(other)]);
        // In the end, such a copy is better than none.
        for (gone, new) in [(3, other), (other, end)] {
            layout.nodes.remove(&NodeId(gone));
            let plan = replaced(&voters, NodeId(3), NodeId(new), Reason::Missing);
            assert_eq!(layout.next(7, &voters, &[]), Next::Go(plan));
        }
    }
}

#[test]
fn no_new_shard_gets_both_ends_of_a_broken_link() {
    let at_both = |links| {
        let (layout, all) = (five_nodes_without(links), [1, 2, 3, 4, 5].map(NodeId));
        let next = (1..100).map(|group| layout.next(group, &all[..3], &all[3..]));
        next.filter(|it| matches!(it, Next::Go(plan) if plan.nodes.starts_with(&all[..2]))).count()
    };
    assert!(at_both(&[]) > 0);
    assert_eq!(at_both(&[[1, 2]]), 0);
}

#[test]
fn a_full_disk_first_gives_the_shards_whose_other_copies_the_next_node_reaches() {
    let on = |voters: [u64; 3]| Placed {
        voters: voters.map(NodeId).into(),
        leader: Some(NodeId(1)),
        ..Placed::default()
    };
    for (end, moved) in [(3, 8), (4, 7)] {
        let shards = [(7, on([1, 2, 3])), (8, on([1, 2, 4]))].into();
        let mut layout = Layout { shards, ..five_nodes_without(&[[end, 5]]) };
        layout.nodes.entry(NodeId(1)).and_modify(|it| it.room = Room::Little);
        layout.nodes.entry(NodeId(2)).and_modify(|it| it.is_damaged = true);
        let (group, plan) = &layout.balance()[0];
        assert_eq!((*group, plan.why, plan.nodes[2]), (moved, Reason::Room, NodeId(5)));
    }
}

/// They kept three voters of five, and then the vote of a node that was removed.
#[test]
fn shards_that_are_everywhere_get_more_voters_without_a_node_that_is_away() {
    let mut layout = five_nodes_without(&[]);
    layout.nodes.entry(NodeId(2)).and_modify(|it| it.is_up = false);
    let next = |voters, learners, has| {
        let ids = |nodes: &str| Vec::from_iter(nodes.bytes().map(|it| NodeId((it - b'0').into())));
        let next = layout.like_first([&ids(voters), &ids(learners)], &ids(has));
        next.map(|nodes| nodes.iter().map(ToString::to_string).collect::<String>())
    };
    assert_eq!(next("12345", "", "145"), ["1345", "2"]);
    assert_eq!(next("12345", "", "123"), ["12345", ""]);
    assert_eq!(next("1234", "5", "1349"), ["134", "25"]);
    assert_eq!(next("123", "", "1"), ["123", ""]);
    assert_eq!(next("1234", "5", "1345"), ["1234", "5"]);
}

fn five_nodes_without(links: &[[u64; 2]]) -> Layout {
    let nodes = (1..=5).map(|id| (NodeId(id), Candidate { is_up: true, ..Candidate::default() }));
    let broken = crate::links::tests::broken(links);
    Layout { copies: 3, nodes: nodes.collect(), broken, ..Layout::default() }
}

/// A hundred empty shards took a minute to leave a node.
#[test]
fn small_shards_move_several_at_once_and_hardly_more_often() {
    let join = |layout: &mut Layout| _ = layout.nodes.insert(NodeId(6), up(""));
    let drain = |layout: &mut Layout| layout.nodes.get_mut(&NodeId(2)).unwrap().is_drained = true;
    for change in [join, drain] {
        let [small, large] = [0, 100].map(|mib| {
            let mut world = World::new(5, 300);
            change(&mut world.layout);
            world.set_sizes(|_| mib);
            let rounds = (0..2000).position(|_| !world.round() && !world.round()).unwrap();
            (rounds, world.moved.values().sum::<usize>())
        });
        assert!(3 * small.0 < large.0 && small.1 < large.1 * 5 / 4, "{small:?} {large:?}");
    }
}
