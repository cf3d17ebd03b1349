//! Groups whose disks or messages take longer than an election timeout.

use std::collections::BTreeMap;

use raft::{
    Body, Config, Input, Message, Options, Output, Raft, Recovered, ReplicaId, Role, Ticks,
};

const TIMEOUT: u64 = 50;

/// A group without faults, of which one more voter is away.
struct Group {
    replicas: Vec<Raft>,
    /// The ticks of a write at each replica, and of a message.
    writes: Vec<u64>,
    way: u64,
    due: BTreeMap<u64, Vec<(usize, Input)>>,
    now: u64,
}

impl Group {
    fn new(writes: &[u64], way: u64, seed: u64) -> Group {
        let ids: Vec<u64> = (1..=writes.len() as u64 + 1).collect();
        let (election_timeout_ticks, heartbeat_ticks) = (TIMEOUT, TIMEOUT / 5);
        let options =
            Options { election_timeout_ticks, heartbeat_ticks, seed, ..Options::default() };
        let start = |id: &u64| {
            let group = Recovered::new_group(Config::new(&ids, &[]));
            Raft::new(ReplicaId(*id), options.clone(), group, Ticks(0)).unwrap()
        };
        let replicas = ids[..writes.len()].iter().map(start).collect();
        Group { replicas, writes: writes.into(), way, due: BTreeMap::new(), now: 0 }
    }

    fn step(&mut self, at: usize, input: Input) {
        let mut out = Vec::new();
        self.replicas[at].step(Ticks(self.now), input, &mut out);
        for output in out {
            let (ticks, to, input) = match output {
                Output::Append { stamp, .. } => (self.writes[at], at, Input::Persisted(stamp)),
                Output::Send(message) if message.to.0 as usize <= self.replicas.len() => {
                    (self.way, message.to.0 as usize - 1, Input::Message(message))
                }
                _ => continue,
            };
            self.due.entry(self.now + ticks).or_default().push((to, input));
        }
    }

    /// Lets election timeouts pass. Returns the leader and its term, if it has committed.
    fn run(&mut self, timeouts: u64) -> Option<(usize, u64)> {
        for _ in 0..timeouts * TIMEOUT {
            self.now += 1;
            let ticks = (0..self.replicas.len()).map(|at| (at, Input::Tick));
            for (at, input) in self.due.remove(&self.now).into_iter().flatten().chain(ticks) {
                self.step(at, input);
            }
        }
        let leads = |it: &Raft| it.role() == Role::Leader && it.commit_index() == it.last().index;
        self.replicas.iter().position(leads).map(|at| (at, self.replicas[at].term().0))
    }
}

fn assert_a_leader_lasts(writes: &[u64], way: u64) {
    for seed in 0..20 {
        let mut group = Group::new(writes, way, seed);
        let leader = (0..100).find_map(|_| group.run(1));
        let (at, _) = leader.unwrap_or_else(|| panic!("no leader: {writes:?}, {way}, seed {seed}"));
        group.run(100);
        assert!(group.replicas[at].is_quiet());
        group.step(at, Input::Wake);
        assert_eq!(group.run(20), leader, "{writes:?}, {way}, seed {seed}");
    }
}

/// Each election was given up before the votes were written.
#[test]
fn a_leader_is_elected_although_writes_take_several_timeouts() {
    for writes in [&[150, 150][..], &[1, 200], &[120; 4]] {
        assert_a_leader_lasts(writes, 1);
    }
}

/// A new leader, or one that was woken, stepped down before the first answers had come. And
/// the group never fell quiet.
#[test]
fn a_leader_lasts_although_a_round_trip_takes_more_than_a_timeout() {
    for writes in [&[1; 2][..], &[1; 4]] {
        assert_a_leader_lasts(writes, 40);
    }
}

/// Returns for how many timeouts a leader lasts alone, after answers that took so many.
fn lasts_after_answers(timeouts: &[u64], is_quiet: bool) -> u64 {
    let mut group = Group::new(&[1; 2], 1, 0);
    let (at, _) = group.run(200).unwrap();
    assert!(group.replicas[at].is_quiet());
    group.way = 1 << 40;
    let (from, to) = (group.replicas[1 - at].id(), group.replicas[at].id());
    let term = group.replicas[at].term();
    if !is_quiet {
        group.step(at, Input::Wake);
    }
    for timeouts in timeouts {
        let body = Body::HeartbeatReply { round: 0, sent: Ticks(group.now - timeouts * TIMEOUT) };
        group.step(at, Input::Message(Message { from, to, term, body }));
    }
    group.step(at, Input::Wake);
    group.step(at, Input::Propose { commands: vec!["x".into()], expected_term: term });
    let has_ended = |_: &u64| {
        group.run(1);
        group.replicas[at].role() != Role::Leader
    };
    (1..20).find(has_ended).unwrap()
}

#[test]
fn an_answer_that_was_overtaken_shows_no_distance() {
    assert_eq!([&[9][..], &[0, 9]].map(|answers| lasts_after_answers(answers, false)), [5, 1]);
}

#[test]
fn a_late_answer_counts_for_less_after_a_quiet_time() {
    assert_eq!(lasts_after_answers(&[9], true), 3);
}

/// A removal took the last answers of a node that had died for a sign of life.
#[test]
fn answers_that_are_under_way_do_not_say_that_a_replica_is_still_alive() {
    let mut group = Group::new(&[1, 1, 1], TIMEOUT / 2, 0);
    let (at, _) = (0..100).find_map(|_| group.run(1)).unwrap();
    let leader = &group.replicas[at];
    let answered: Vec<_> = leader.others().filter(|other| other.has_answered).collect();
    assert_eq!(answered.len(), 2);
    for other in answered {
        assert!(other.alive_at.unwrap().after(2 * group.way) <= other.heard_at, "{other:?}");
    }
}
