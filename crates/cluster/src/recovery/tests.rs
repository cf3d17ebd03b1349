//! Plans for clusters that have lost nodes, and what comes of them.

use raft::{LogIndex, Position};

use super::*;

/// Makes a plan from lines such as `1: 2 = 1/2/3 at 7.41, 3 = 1/2/4 at 3.9`: the node, and the
/// group, voters and end of the log of each of its replicas. A letter before the voters begins the
/// keys of the group.
fn plan(lost: &[u64], nodes: &[&str]) -> Plan {
    let survivors = nodes.iter().map(|line| survey(line)).collect();
    let known = lost.iter().map(|node| (*node, format!("db{node}:4656"))).collect();
    let plan = Plan::new([7; 16], 1_766_300_000_123, &known, survivors);
    let found: Vec<_> = plan.lost.keys().map(|node| node.0).collect();
    assert_eq!(found, lost);
    plan
}

fn survey(line: &str) -> Survey {
    let (node, copies) = line.split_once(": ").unwrap();
    let node = ReplicaId(node.parse().unwrap());
    let copies = copies.split(", ").map(|copy| {
        let words: Vec<&str> = copy.split(' ').collect();
        let [group, "=", members, "at", last, ref rest @ ..] = words[..] else { panic!("{copy}") };
        let (term, index) = last.split_once('.').unwrap();
        let last =
            Position { term: Term(term.parse().unwrap()), index: LogIndex(index.parse().unwrap()) };
        let voters: Vec<u64> = members.split('/').map(|id| id.parse().unwrap()).collect();
        let keys = match rest.iter().find_map(|word| word.strip_prefix("keys=")) {
            Some(keys) => {
                let (start, end) = keys.split_once("..").unwrap();
                let at = |name: &str| base::KeyspaceId(1).encode(name.as_bytes());
                let all = base::key::all_data();
                let start = if start.is_empty() { all.start } else { at(start).into() };
                let end = if end.is_empty() { all.end } else { Some(at(end).into()) };
                KeyRange { start, end }
            }
            None => base::key::all_data(),
        };
        let epoch = rest.iter().find_map(|word| word.strip_prefix("epoch="));
        let copy = Copy {
            replica: node,
            has_data: !rest.contains(&"blank"),
            is_led: rest.contains(&"led"),
            is_damaged: rest.contains(&"damaged"),
            keys_left: keys.clone(),
            keys,
            epoch: epoch.map_or(1, |epoch| epoch.parse().unwrap()),
            term: last.term,
            last,
            config: match rest.contains(&"blank") {
                true => Config::default(),
                false => Config::new(&voters, &[]),
            },
            complete_until: Timestamp::from_parts(1_766_299_000_000, 0),
            unfinished: 0,
            reshaping: None,
            is_undone: false,
        };
        (group.parse().unwrap(), copy)
    });
    let names = BTreeMap::from([(1, "events".to_string())]);
    let time = Timestamp::from_parts(node.0, 0);
    let (accepted, refuses, gone) = (0, Vec::new(), BTreeMap::new());
    let (copies, keyspaces) = (copies.collect(), vec![1, 700]);
    Survey { node, accepted, refuses, for_good: Vec::new(), time, copies, gone, names, keyspaces }
}

fn fates(plan: &Plan) -> String {
    let fate = |group: &Group| {
        let fate = match &group.fate {
            Fate::Whole => "whole".to_string(),
            Fate::Lost => "lost".to_string(),
            Fate::Outdated { by } => format!("outdated by {by}"),
            Fate::Forced(Forced { node, config, .. }) => {
                let learners: Vec<_> = config.learners.iter().map(ToString::to_string).collect();
                format!("{node} leads, [{}] learn", learners.join(" "))
            }
        };
        format!("{}: {fate}", group.number)
    };
    plan.decide().iter().map(fate).collect::<Vec<_>>().join("; ")
}

#[test]
fn a_plan_waits_for_the_copies_of_a_whole_group() {
    let has_caught_up = |one: &str, two: &str| {
        let nodes = [(1, one), (2, two)].map(|(node, at)| format!("{node}: 2 = 1/2/3 at {at}"));
        plan(&[3], &[&nodes[0], &nodes[1]]).has_caught_up()
    };
    assert!(has_caught_up("7.41 led", "7.40"));
    assert!(!has_caught_up("7.41", "7.41"));
    assert!(!has_caught_up("7.41 led keys=..m", "7.9 led"));
    assert!(plan(&[2, 3], &["1: 2 = 1/2/3 at 7.41"]).has_caught_up(), "it never would");
}

#[test]
fn only_what_cannot_elect_a_leader_is_forced_and_the_newest_log_wins() {
    let check = |lost: &[u64], nodes: &[&str], expected: &str| {
        assert_eq!(fates(&plan(lost, nodes)), expected, "{nodes:?}");
    };
    check(&[2, 3], &["1: 2 = 1/2/3 at 7.41"], "2: 1 leads, [] learn");
    check(&[3], &["1: 2 = 1/2/3 at 7.41", "2: 2 = 1/2/3 at 7.40"], "2: whole");
    let five = |one: &str, two: &str| {
        let nodes =
            [("1", one), ("2", two)].map(|(node, at)| format!("{node}: 2 = 1/2/3/4/5 {at}"));
        fates(&plan(&[3, 4, 5], &[&nodes[0], &nodes[1]]))
    };
    assert_eq!(five("at 7.41", "at 7.40"), "2: 1 leads, [2] learn");
    assert_eq!(five("at 7.41", "at 8.2"), "2: 2 leads, [1] learn");
    assert_eq!(five("at 7.41", "at 7.41"), "2: 1 leads, [2] learn");
    assert_eq!(five("at 7.41 blank", "at 1.1"), "2: 2 leads, [1] learn");
    assert_eq!(five("at 7.41", "at 7.40 led"), "2: whole");
    let is_settled = |one| plan(&[2, 3], &[one]).is_settled();
    assert!(is_settled("1: 2 = 1/2/3 at 7.41") && !is_settled("1: 2 = 1/2/3 at 7.41 led"));
    // Node 4 was removed while it was away.
    let nodes = ["1: 3 = 1/2/3 at 7.41", "4: 3 = 2/3/4 at 7.9"];
    check(&[2, 3], &nodes, "3: 1 leads, [] learn");
    // 4 has an unfinished change to 4 and two lost nodes, and the others can go on without it.
    let nodes = ["1: 2 = 1/2/3 at 7.40", "2: 2 = 1/2/3 at 7.40", "4: 2 = 4/5/6 at 7.41"];
    check(&[3, 5, 6], &nodes, "2: whole");
}

#[test]
fn damage_is_named_and_decides_nothing() {
    let five = |one: &str, two: &str| {
        let nodes = [(1, one), (2, two)].map(|(node, at)| format!("{node}: 2 = 1/2/3/4/5 at {at}"));
        plan(&[3, 4, 5], &[&nodes[0], &nodes[1]])
    };
    let (sound, damaged) = (five("7.41", "7.41"), five("7.41 damaged", "7.41"));
    assert_eq!((damaged.decide(), damaged.id()), (sound.decide(), sound.id()));
    assert_eq!(Plan::parse(&damaged.to_text()), Ok(damaged.clone()));
    let says = |plan: &Plan| {
        let parts = ["node 1 has a DAMAGED", "Node 2 has a sound", "No sound copy", "far behind"];
        parts.map(|part| plan.explain().contains(part))
    };
    assert_eq!(says(&damaged), [true, true, false, false]);
    assert_eq!(says(&five("7.41 damaged", "7.40")), [true, true, false, true]);
    assert_eq!(says(&five("7.41 damaged", "7.40 damaged")), [true, false, true, false]);
    assert_eq!(says(&five("7.41 damaged", "0.0 blank")), [true, false, true, false]);
    assert_eq!(says(&five("7.41", "7.40 damaged")), [false; 4]);
}

/// Each node decides on the thread of its replicas, which must not stand still for long.
#[test]
fn a_plan_for_many_groups_is_decided() {
    let group = |n: u64| format!("{} = 1/2/3 at 7.41 keys={n:05}..{:05} epoch=2", n + 4, n + 1);
    let groups: Vec<_> = (0..30_000).map(group).collect();
    let line = format!("1: 3 = 1/2/3 at 7.41 keys=00500.., {}", groups.join(", "));
    let groups = plan(&[2, 3], &[&line]).decide();
    assert_eq!(groups.iter().filter(|group| group.forced().is_some()).count(), 30_000);
    let old = groups.iter().find(|group| group.number == 3).unwrap();
    assert_eq!(old.fate, Fate::Outdated { by: 504 });
}

/// Three of six were lost, and it was said to have a majority.
#[test]
fn nodes_without_a_vote_are_named() {
    let mut plan = plan(&[3, 4, 5], &["1: 2 = 1/2/3 at 7.41", "2: 2 = 1/2/3 at 7.41"]);
    assert!(!plan.explain().contains("without a vote"));
    plan.survivors[0].copies.get_mut(&2).unwrap().config.learners = [4, 5].map(ReplicaId).into();
    let said = plan.explain();
    assert!(said.contains("\n  without a vote: nodes 4 and 5\n  it has a majority"), "{said}");
}

#[test]
fn lost_keys_are_named_and_old_copies_do_not_come_back() {
    let nodes = ["1: 2 = 1/2/3 at 7.41 keys=..d, 4 = 1/4/5 at 2.2 keys=m.."];
    let plan = plan(&[2, 3, 4, 5], &nodes);
    assert_eq!(fates(&plan), "2: 1 leads, [] learn; 0: lost; 4: 1 leads, [] learn");
    let said = plan.explain();
    for part in [
        "made at 2025-12-21 06:53:20.123 UTC",
        "node 5 at db5:4656",
        "shard 2, from the beginning to events/d",
        "it was on nodes 1, 2 and 3; lost: nodes 2 and 3",
        "up to entry 41 of term 7",
        "each commit up to 2025-12-21 06:36:40.000 UTC is there",
        "the keys from events/d to events/m",
        "gives up for good: nodes 2, 3, 4 and 5",
    ] {
        assert!(said.contains(part), "{part}\n{said}");
    }
    let nodes = [
        "1: 2 = 1/2/3 at 7.41",
        "4: 3 = 4/5/6 at 2.2 keys=m.. epoch=2",
        "5: 3 = 4/5/6 at 2.2 keys=m.. epoch=2",
    ];
    let plan = self::plan(&[2, 3, 6], &nodes);
    assert_eq!(fates(&plan), "2: outdated by 3; 3: whole");
    assert!(!plan.has_work());
    assert_eq!(plan.lost_keys(), [], "their nodes may come back");
    let mut waiting = plan.clone();
    waiting.survivors[1].copies.get_mut(&3).unwrap().unfinished = 1;
    assert_eq!(waiting.lost_keys()[0].end, Some(plan.survivors[1].copies[&3].keys.start.clone()));
    assert_eq!(waiting.given_up(), [2, 3, 6].map(ReplicaId), "or they could still commit it");
    let found = survey("4: 3 = 4/5/6 at 2.2 keys=m.. epoch=2, 9 = 4 at 1.1 keys=d..m");
    assert!(waiting.accept(&found).unwrap_err().contains("keys that seemed lost"));
}

#[test]
fn the_keys_of_a_group_that_is_being_absorbed_are_not_lost() {
    let mut plan = plan(&[2, 3], &["1: 2 = 1/2/3 at 7.41 keys=..m, 3 = 1/2/3 at 2.2 keys=m.."]);
    let left = plan.survivors[0].copies.get_mut(&2).unwrap();
    (left.keys_left, left.epoch) = (base::key::all_data(), 2);
    assert_eq!(fates(&plan), "2: 1 leads, [] learn; 3: outdated by 2");
    assert_eq!((plan.lost_keys(), plan.leaves_outdated()), (vec![], false));
    assert!(plan.explain().contains("it is merged into shard 2"), "{}", plan.explain());
    // A later entry of the same log splits some of them off.
    let split = survey("1: 2 = 1/2/3 at 7.41 keys=..t, 4 = 1/2/3 at 1.1 keys=t.. epoch=3");
    plan.survivors[0].copies.get_mut(&2).unwrap().keys_left = split.copies[&2].keys.clone();
    assert_eq!(plan.lost_keys(), []);
    assert_eq!(plan.leaves_over(vec![split]), Some(4));
}

/// Returns the plan as one that replaces lost keys, and who begins which groups.
fn replacing(plan: Plan) -> (Plan, String) {
    let plan = Plan { replaces_lost: true, ..plan };
    let said = plan.explain();
    let said = said.lines().skip_while(|line| !line.contains("EMPTY"));
    let said: Vec<_> = said.take_while(|line| !line.is_empty()).map(str::trim).collect();
    (plan, said.join(" | "))
}

#[test]
fn lost_keys_are_replaced_only_on_request() {
    let nodes = [
        "1: 2 = 1/2 at 7.41 keys=..d epoch=4, 5 = 1/2 at 2.2 keys=m..t epoch=9",
        "2: 2 = 1/2 at 7.41 keys=..d epoch=4, 5 = 1/2 at 2.2 keys=m..t epoch=9",
    ];
    let plain = plan(&[4], &nodes);
    assert_eq!((plain.replacement(), plain.has_work()), (None, false));
    assert!(plain.explain().contains("--replace-lost"), "{}", plain.explain());
    let (plan, said) = replacing(plain.clone());
    assert_eq!(
        said,
        "Node 1 begins EMPTY shards in place of the lost keys: | shard 1766300000, from events/d \
         to events/m | shard 1766300001, from events/t to the end"
    );
    assert_eq!((plan.given_up(), plan.lost_keys()), (vec![ReplicaId(4)], vec![]));
    assert_ne!(plan.id(), plain.id());
    assert_eq!(Plan::parse(&plan.to_text()), Ok(plan.clone()));
    assert!(plan.to_text().starts_with("holm recovery plan 2\n"));
    assert!(plan.waits_for(&plan.survivors).unwrap().contains("1766300000 has no leader"));

    // No node is lost any more, and a shard has moved while the nodes were asked.
    let (mut plan, _) = replacing(self::plan(&[], &nodes));
    let found = survey(&format!("{}, 9 = 2 at 1.1 keys=x..", nodes[1]));
    assert!(plan.has_work() && plan.accept(&found).unwrap_err().contains("seemed lost"));
    plan.survivors[1].gone.insert(1_800_000_006, ReplicaId(2));
    assert_eq!(plan.replacement().unwrap().groups[0].0, 1_800_000_007);
}

/// It promised that programs find no value, and calls for the other keys went on waiting.
#[test]
fn a_plan_says_if_it_replaces_only_some_lost_keys() {
    let is_told = |older: &str| {
        let older = format!("3: 2 = 1/2/3 at 3.9 keys=..{older}");
        let nodes = [&older, "4: 2 = 1/2/3 at 3.28 keys=..m epoch=2"];
        replacing(plan(&[1, 2], &nodes)).0.explain().contains("cannot replace all")
    };
    assert!(is_told("t") && !is_told("m"));
}

#[test]
fn each_keyspace_is_named_of_which_keys_are_lost() {
    let long = "it's".repeat(30);
    let mut plan = plan(&[4], &[&format!("1: 2 = 1 at 7.41 keys=..{long}, 5 = 1 at 2.2 keys=z..")]);
    let survey = &mut plan.survivors[0];
    survey
        .names
        .extend([(2, "/lifetimes"), (3, "b"), (4, "c"), (5, "d")].map(|(id, it)| (id, it.into())));
    let mut lost_until = |keyspace, key: &[u8]| {
        let next = plan.survivors[0].copies.get_mut(&5).unwrap();
        next.keys.start = base::KeyspaceId(keyspace).encode(key).into();
        next.keys_left = next.keys.clone();
        let said = plan.explain();
        said.lines().filter_map(|line| line.strip_prefix("    ")).collect::<Vec<_>>().join("|")
    };
    let first = format!("of events: --start '{}'", r"it'\''s".repeat(30));
    let whole =
        format!("{first}|lifetimes of keys in ALL shards: these keys may never end|of b: all keys");
    assert_eq!(lost_until(4, b""), whole);
    assert_eq!(lost_until(4, b"p"), format!("{whole}|of c: --end p"));
    assert_eq!(lost_until(4, b"-5"), format!("{whole}|of c: --end=-5"));
    assert_eq!(lost_until(1, b"z"), format!("{first} --end z"));
}

#[test]
fn outdated_copies_make_way_for_an_empty_group_but_not_those_of_the_first() {
    let first = "2 = 1/2 at 7.41 keys=..d epoch=2";
    let nodes = [
        format!("1: {first}, 3 = 1/4/5 at 2.2 keys=d.. epoch=2"),
        format!("2: {first}, 4 = 2/4/5 at 2.2 keys=m.. epoch=3"),
    ];
    let plain = plan(&[4, 5], &nodes.each_ref().map(String::as_str));
    assert!(plain.leaves_outdated());
    let said = plain.explain();
    assert!(said.contains("are LOST\n    of events: --start d --end m\n"), "{said}");
    assert!(!said.contains("cluster remove"), "{said}");
    let (plan, said) = replacing(plain);
    assert!(said.starts_with("Node 2 begins") && said.contains("d to events/m | The"), "{said}");
    assert_eq!((plan.replacement().unwrap().outdated, plan.leaves_outdated()), (vec![3], false));
    let waits = plan.replacement().unwrap().waits_for(&plan.survivors);
    assert_eq!(waits.as_deref(), Some("node 1 still has its copy of shard 3"));

    let nodes = ["1: 2 = 1/4/5 at 7.41", "2: 4 = 2/4/5 at 2.2 keys=m.. epoch=3"];
    assert_eq!(replacing(self::plan(&[4, 5], &nodes)).0.replacement(), None);
}

#[test]
fn ids_and_terms_of_lost_replicas_are_not_used_again() {
    let plan = plan(&[2, 3, 12], &["1: 2 = 1/2/3 at 7.41, 3 = 1/2/3 at 9.1"]);
    let groups = plan.decide();
    let forced: Vec<_> = groups.iter().filter_map(Group::forced).collect();
    assert_eq!(forced[0].config.highest_id, ReplicaId(20), "the next node is 21");
    assert_eq!(forced[1].config.highest_id, ReplicaId(3));
    assert!(forced[1].term > Term(1_000_000));
}

#[test]
fn a_plan_is_refused_once_something_has_changed() {
    let nodes = ["1: 2 = 1/2/3/4/5 at 7.41, 3 = 1/2/3 at 3.9", "2: 2 = 1/2/3/4/5 at 7.40"];
    let plan = plan(&[3, 4, 5], &nodes);
    let check = |now: &str, accepted: u64, expected: &str| {
        let said = match plan.accept(&Survey { accepted, ..survey(now) }) {
            Ok(accepted) => format!("{accepted:?}"),
            Err(what) => what,
        };
        assert!(said.contains(expected), "{now}: {said}");
    };
    check(nodes[0], 0, "New");
    check(nodes[0], plan.id(), "Known");
    check(nodes[0], 5, "another plan");
    check("1: 2 = 1/2/3/4/5 at 7.42, 3 = 1/2/3 at 3.9", 0, "shard 2 has changed on node 1");
    check("1: 2 = 1/2/3/4/5 at 7.41 led, 3 = 1/2/3 at 3.9", 0, "shard 2 has a leader again");
    check("1: 3 = 1/2/3 at 3.9", 0, "shard 2 has changed on node 1");
    check("3: 2 = 1/2/3/4/5 at 7.41", 0, "node 3 is not in the plan");
}

/// A damaged node of the first plan came back after the second one, and erased its files.
#[test]
fn nodes_of_an_earlier_plan_stay_refused() {
    let plan = plan(&[4, 5], &["1: 2 = 1/4/5 at 7.41"]);
    let refuses = [1, 2, 4].map(ReplicaId).to_vec();
    let survey = Survey { refuses, ..plan.survivors[0].clone() };
    assert_eq!(plan.refused_after(&survey), [2, 4, 5].map(ReplicaId));
}

#[test]
fn a_plan_that_was_not_carried_out_can_be_ended() {
    let nodes = ["1: 2 = 1/2/3 at 7.41", "3: 2 = 1/2/3 at 7.41"];
    let mut plan = plan(&[2], &nodes);
    assert!(!plan.has_work(), "2 and 3 are there");
    (plan.survivors[0].accepted, plan.survivors[0].refuses) = (9, vec![ReplicaId(3)]);
    assert_eq!(plan.given_up(), [ReplicaId(2)], "it may have carried the other plan out");
    plan.survivors[0].refuses.push(ReplicaId(2));
    assert!(plan.has_work() && plan.given_up().is_empty());
    assert!(plan.explain().contains("this one ends that."), "{}", plan.explain());
    assert_eq!(plan.accept(&plan.survivors[0]), Ok(Acceptance::New));
}

#[test]
fn a_plan_survives_the_round_trip_and_no_change_does() {
    let nodes = ["1: 2 = 1/2/3 at 7.41 keys=..d, 4 = 1/4/5 at 2.2 keys=m.., 5 = 1 at 0.0 blank"];
    let plan = plan(&[2, 3, 4, 5], &nodes);
    let text = plan.to_text();
    assert_eq!(Plan::parse(&text), Ok(plan.clone()));
    assert!(text.lines().all(|line| line.len() <= 600), "{text}");
    for at in 0..text.len() {
        let mut bad = text.clone().into_bytes();
        bad[at] ^= 1;
        let bad = String::from_utf8_lossy(&bad).into_owned();
        assert!(Plan::parse(&bad).is_err(), "byte {at}");
        assert!(Plan::parse(&text[..at]).is_err(), "cut at {at}");
    }
    let bytes = plan.survivors[0].encode();
    assert_eq!(Survey::decode(&bytes, &[]), Ok(plan.survivors[0].clone()));
    assert!((0..bytes.len()).all(|len| Survey::decode(&bytes[..len], &[]).is_err()));
}

#[test]
fn a_plan_names_older_copies_of_lost_keys() {
    let newer = "4: 2 = 1/2/3 at 3.28 keys=..m epoch=2";
    let mut with_older = plan(&[1, 2], &["3: 2 = 1/2/3 at 3.9", newer]);
    assert_eq!(with_older.with_older_copies(), [ReplicaId(3)]);
    let said = with_older.explain();
    assert!(said.contains("node 3 has an OLDER copy") && said.contains("--erase-older"), "{said}");
    assert!(said.contains("only in the older copies above"), "{said}");
    assert_eq!(plan(&[1, 2], &["3: 2 = 1/2/3 at 0.0 blank", newer]).with_older_copies(), []);

    assert!(!said.contains("got a lifetime later"), "{said}");
    with_older.survivors[1].names.insert(1, base::key::LIFETIMES.into());
    assert!(with_older.explain().contains("got a lifetime later"));

    let outdated = "3: 5 = 1/2/3 at 3.9 keys=m.. epoch=2";
    let covered = plan(&[1, 2], &[outdated, "4: 2 = 1/2/3 at 3.28 keys=..t epoch=4"]);
    assert_eq!(covered.with_older_copies(), [ReplicaId(3)]);
    let mut outdated =
        plan(&[1, 2], &[outdated, &format!("{newer}, 6 = 1/2/4 at 3.1 keys=t.. epoch=3")]);
    assert_eq!(outdated.with_older_copies(), [], "it stays");
    outdated.replaces_lost = true;
    assert_eq!(outdated.with_older_copies(), [ReplicaId(3)]);
}

/// They came back with a shard that was split off the forced one, and hid later commits.
#[test]
fn nodes_stay_given_up_once_a_plan_was_carried_out_in_part() {
    let first = "2 = 1/2/3/4/5 at 7.41 keys=..m";
    let others = ["", "", ", 3 = 3 at 1000004.9 keys=m..", ", 4 = 3/4/5 at 2.3 keys=t.. epoch=2"];
    let line = |(node, others)| survey(&format!("{node}: {first}{others}"));
    let mut surveys: Vec<_> = (1..).zip(others).map(line).collect();
    surveys[..3].iter_mut().for_each(|it| (it.accepted, it.refuses) = (9, vec![ReplicaId(4)]));
    let early = Plan::new([7; 16], 1, &BTreeMap::new(), surveys.clone());
    surveys[2].for_good = vec![ReplicaId(4)];
    assert!(early.accept(&surveys[2]).unwrap_err().contains("another plan"));

    surveys[3].for_good = vec![ReplicaId(1)];
    let plan = Plan::new([7; 16], 1, &BTreeMap::new(), surveys);
    assert_eq!(fates(&plan), "2: whole; 3: whole");
    assert_eq!(plan.given_up(), [ReplicaId(4)], "node 5 is only away");
    assert_eq!(plan.refused_after(&plan.survivors[0]), [ReplicaId(4)]);
    assert!(plan.explain().contains("it removes node 4"), "{}", plan.explain());
    assert_eq!(Plan::parse(&plan.to_text()), Ok(plan));
}

#[test]
fn an_old_plan_is_refused_if_shards_may_have_moved_out_of_its_sight() {
    let then = "1: 2 = 1 at 7.41 keys=..d, 3 = 1 at 2.2 keys=d..m";
    let (plan, _) = replacing(plan(&[4], &[then]));
    let grown = survey(&then.replace("2 = 1", "2 = 1/4/7"));
    assert!(plan.accept(&grown).unwrap_err().contains("node 7 has joined"));
    assert!(!plan.loses_more(vec![grown]));
    assert!(plan.loses_more(vec![survey("1: 2 = 1 at 7.41 keys=..d")]));
}

#[test]
fn transactions_that_wait_for_lost_keys_are_aborted_also_if_the_lost_nodes_are_out() {
    let mut plan = plan(&[], &["1: 2 = 1 at 7.41 keys=..m"]);
    assert!(!plan.has_work() && plan.lost_keys().is_empty());
    plan.survivors[0].copies.get_mut(&2).unwrap().unfinished = 1;
    assert!(plan.has_work() && plan.lost_keys().len() == 1);
}
