//! Snapshots for several replicas at once, read at random moments by another thread.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use cluster::{FIRST_GROUP, Input, Node, Output, ReplicaOptions, Request, VERSION};
use env::{SeededRandom, SimDisk};
use raft::{Body, LogIndex, Message, Position, ReplicaId, Term, Ticks};

use crate::crashes::{blind, key};

const REPLICAS: [u64; 5] = [1, 2, 3, 4, 5];

/// The replicas that are away at first.
const LATE: [usize; 2] = [3, 4];

fn open(disk: &Arc<SimDisk>, id: u64, seed: u64, now: u64) -> Node {
    open_with(disk, id, seed, now, 300)
}

fn open_with(disk: &Arc<SimDisk>, id: u64, seed: u64, now: u64, chunk_bytes: usize) -> Node {
    let mut options = ReplicaOptions::small(ReplicaId(id), &REPLICAS, seed);
    (options.log_entries_kept, options.chunk_bytes) = (1, chunk_bytes);
    options.has_inline_background = false;
    Node::open(disk.clone(), Path::new("node"), options, Ticks(now)).unwrap()
}

struct Group {
    disks: Vec<Arc<SimDisk>>,
    nodes: Vec<Node>,
    now: u64,
    inputs: VecDeque<(usize, Input)>,
    late_are_away: bool,
    commits: u64,
    /// The last request that was answered.
    answered: u64,
    repeated: usize,
    /// The nodes that have reported damage.
    damaged: Vec<usize>,
}

impl Group {
    fn new(seed: u64) -> Group {
        Group::with_chunks(seed, 300)
    }

    fn with_chunks(seed: u64, chunk_bytes: usize) -> Group {
        let disks: Vec<_> = REPLICAS.iter().map(|_| Arc::new(SimDisk::new())).collect();
        let open = |(disk, id)| open_with(disk, id, seed, 0, chunk_bytes);
        let nodes = disks.iter().zip(REPLICAS).map(open).collect();
        let (inputs, damaged) = (VecDeque::new(), Vec::new());
        Group {
            disks,
            nodes,
            now: 0,
            inputs,
            late_are_away: true,
            commits: 0,
            answered: 0,
            repeated: 0,
            damaged,
        }
    }

    fn restart(&mut self, at: usize, seed: u64) {
        self.inputs.retain(|(to, _)| *to != at);
        // It frees the directory first.
        self.nodes[at] = open(&Arc::new(SimDisk::new()), REPLICAS[at], seed, self.now);
        self.nodes[at] = open(&self.disks[at], REPLICAS[at], seed, self.now);
    }

    fn take(&mut self, at: usize, out: Vec<Output>) {
        assert_eq!(self.nodes[at].failure(), None);
        let is_away = |at: usize| self.late_are_away && LATE.contains(&at);
        for output in out {
            match output {
                Output::Send { group, to, bytes, .. } => {
                    let to = to.0 as usize - 1;
                    if !is_away(at) && !is_away(to) {
                        let from = self.nodes[at].id();
                        self.inputs.push_back((to, Input::Message { group, from, bytes }));
                    }
                }
                Output::Disk { ticket } => {
                    let result = self.nodes[at].log_work(ticket).map_or(Ok(()), |work| work.run());
                    assert!(result.is_ok());
                    self.inputs.push_back((at, Input::DiskDone { ticket, result: Ok(()) }));
                }
                Output::Damage(_) => self.damaged.push(at),
                Output::Reply { id, .. } => self.answered = id,
                Output::SnapshotRepeated(_) => self.repeated += 1,
                Output::Trace(_) | Output::Trouble(_) | Output::Difference(_) => {}
            }
        }
    }

    /// Handles the next input; false if there is none.
    fn step(&mut self) -> bool {
        let Some((at, input)) = self.inputs.pop_front() else { return false };
        let mut out = Vec::new();
        self.nodes[at].step(Ticks(self.now), input, &mut out);
        self.take(at, out);
        true
    }

    /// Handles all inputs, except for those of some nodes.
    fn settle(&mut self, gone: &[usize]) {
        self.inputs.retain(|(at, _)| !gone.contains(at));
        while self.step() {
            self.inputs.retain(|(at, _)| !gone.contains(at));
        }
    }

    fn pass(&mut self, ticks: u64) {
        self.now += ticks;
        self.inputs.extend((0..REPLICAS.len()).map(|at| (at, Input::Timer)));
    }

    fn leader(&self) -> Option<usize> {
        let replica = |at: &usize| self.nodes[*at].replica(FIRST_GROUP).unwrap();
        let leaders = (0..REPLICAS.len()).filter(|at| replica(at).shard().is_some());
        leaders.max_by_key(|at| replica(at).term())
    }

    fn elect(&mut self) -> usize {
        loop {
            self.pass(100);
            while self.step() {}
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
    }

    /// Commits at the leader, and removes from its log what is in tables.
    fn commit(&mut self, leader: usize) {
        self.commit_value(leader, &[7; 100]);
    }

    fn commit_value(&mut self, leader: usize, value: &[u8]) {
        self.commits += 1;
        let request = Request::Commit(blind(self.commits, self.commits, value));
        let input = Input::Request { group: FIRST_GROUP, id: self.commits, request };
        self.inputs.push_back((leader, input));
        while self.step() {}
        let mut out = Vec::new();
        self.nodes[leader].flush(&mut out).unwrap();
        self.take(leader, out);
    }

    /// Reads one chunk of a snapshot; false if none is wanted.
    fn read(&mut self, leader: usize) -> bool {
        let Some(read) = self.nodes[leader].begin_chunk() else { return false };
        let mut out = Vec::new();
        self.nodes[leader].end_chunk(Ticks(self.now), &read, read.run(), &mut out);
        self.take(leader, out);
        true
    }
}

/// It made the same snapshot again, under the same name, and the receivers asked for what followed
/// their part of the first one. It could not tell where that was, and nothing could be committed,
/// because too few had the data.
#[test]
fn a_leader_that_has_started_again_sends_a_snapshot_from_its_beginning() {
    for seed in 0..30 {
        let mut group = Group::new(seed);
        let leader = group.elect();
        for _ in 0..10 {
            group.commit(leader);
        }
        // Another one that has everything is gone from now on, and one that has nothing.
        let [receiver, last] = LATE;
        let gone = [(leader + 1) % receiver, last];
        group.late_are_away = false;
        for _ in 0..3 {
            group.pass(100);
            group.settle(&gone);
            group.read(leader);
        }
        group.restart(leader, seed);
        for _ in 0..300 {
            group.pass(100);
            group.settle(&gone);
            while (0..REPLICAS.len()).any(|at| group.read(at)) {
                group.settle(&gone);
            }
        }
        let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
        assert_eq!(applied(receiver), applied(leader), "seed {seed}");
        assert!(applied(receiver).0 > 12, "seed {seed}: nothing is committed any more");
    }
}

/// Has a client commit after each chunk until the late replicas have caught up. Returns how often
/// the leader has told that it repeats a snapshot.
fn repetitions_beside_a_writer(value_bytes: usize) -> usize {
    let (mut group, value) = (Group::with_chunks(1, 4 * value_bytes), vec![7; value_bytes]);
    let leader = group.elect();
    (0..100).for_each(|_| group.commit_value(leader, &value));
    group.late_are_away = false;
    for _ in 0..1000 {
        group.pass(1);
        group.settle(&[]);
        group.read(leader);
        if group.answered == group.commits {
            group.commit_value(leader, &value);
        }
        let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
        if LATE.into_iter().all(|late| applied(late).0 + 2 >= applied(leader).0) {
            assert!(group.commits > 110, "the writer stood still");
            return group.repeated;
        }
    }
    panic!("they do not catch up");
}

/// The entries behind each snapshot were gone when it had arrived, because they were too many.
#[test]
fn a_replica_catches_up_while_commits_go_on() {
    assert_eq!(repetitions_beside_a_writer(100), 0);
}

/// The same, because they were too large.
#[test]
fn commits_wait_for_a_replica_that_cannot_catch_up_otherwise() {
    assert!((1..=3).contains(&repetitions_beside_a_writer(16 << 10)));
}

/// Its shard may have been split meanwhile, and the other half erased: the chunk lacked those rows.
#[test]
fn a_chunk_of_a_snapshot_that_was_given_up_is_not_sent() {
    let mut group = Group::new(1);
    let leader = group.elect();
    (0..10).for_each(|_| group.commit(leader));
    let [_, last] = LATE;
    let pass = |group: &mut Group, times, gone: &[usize]| {
        for _ in 0..times {
            group.pass(100);
            group.settle(gone);
        }
    };
    group.late_are_away = false;
    pass(&mut group, 1, &[last]);
    let stalled = group.nodes[leader].begin_chunk().unwrap();
    // The receiver is silent until the leader gives up, and then needs a snapshot again.
    pass(&mut group, 5000, &LATE);
    pass(&mut group, 10, &[last]);
    assert_eq!(group.leader(), Some(leader));
    let is_chunk =
        |output: &Output| matches!(output, Output::Send { bytes, .. } if bytes.len() > 200);
    let mut sends = |read: Option<cluster::ChunkRead>| {
        let (node, mut out) = (&mut group.nodes[leader], Vec::new());
        let read = read.or_else(|| node.begin_chunk()).unwrap();
        node.end_chunk(Ticks(group.now), &read, read.run(), &mut out);
        out.iter().any(is_chunk)
    };
    assert!(!sends(Some(stalled)));
    assert!(sends(None));
}

/// The driver sends those without a pause.
#[test]
fn a_snapshot_is_a_repair_while_its_group_lacks_a_copy() {
    let [receiver, last] = LATE;
    let is_repair = |voters: &[u64], silent: &[usize]| {
        let mut group = Group::new(1);
        let leader = group.elect();
        (0..10).for_each(|_| group.commit(leader));
        let pass = |group: &mut Group, gone: &[usize]| {
            for _ in 0..50 {
                group.pass(100);
                group.settle(gone);
                while gone.contains(&last) && group.read(leader) {
                    group.settle(gone);
                }
            }
        };
        group.late_are_away = false;
        pass(&mut group, &[last]);
        let (voters, learners) =
            REPLICAS.map(ReplicaId).iter().partition(|id| voters.contains(&id.0));
        let request = Request::Change { voters, learners };
        group.inputs.push_back((leader, Input::Request { group: FIRST_GROUP, id: 99, request }));
        pass(&mut group, &[last]);
        // The last one comes, and needs a snapshot.
        let silent: Vec<_> = silent.iter().map(|other| (leader + other) % receiver).collect();
        pass(&mut group, &silent);
        group.nodes[leader].begin_chunk().unwrap().is_repair()
    };
    assert!(!is_repair(&[1, 2, 3], &[]));
    assert!(is_repair(&[1, 2, 3], &[1]), "a voter is silent");
    assert!(is_repair(&[1, 2, 3, 4], &[]), "one was removed");
    assert!(is_repair(&REPLICAS, &[]), "the receiver votes");
}

/// While the tables of another group were written, a whole snapshot arrived in memory.
#[test]
fn chunks_that_are_not_written_keep_further_ones_from_coming() {
    let mut group = Group::new(1);
    let leader = group.elect();
    (0..100).for_each(|_| group.commit(leader));
    let [receiver, last] = LATE;
    group.nodes[receiver].write_tables_beside();
    group.late_are_away = false;
    group.pass(100);
    group.settle(&[last]);
    let mut chunks = 0;
    while group.read(leader) {
        group.settle(&[last]);
        chunks += 1;
    }
    assert!((8..=12).contains(&chunks), "{chunks}");
    let mut write = group.nodes[receiver].begin_write().unwrap();
    write.run();
    let mut out = Vec::new();
    group.nodes[receiver].end_write(Ticks(group.now), write, &mut out);
    group.take(receiver, out);
    group.settle(&[last]);
    assert!(group.read(leader));
}

/// The leader ended for good, when the group needed its vote most.
#[test]
fn a_leader_that_cannot_read_a_snapshot_has_another_one_send_it() {
    let mut group = Group::new(7);
    let leader = group.elect();
    (0..10).for_each(|_| group.commit(leader));
    let disk = &group.disks[leader];
    for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("node/tables")) {
        disk.flip_bit(path, 9, 0).unwrap();
    }
    group.late_are_away = false;
    for _ in 0..200 {
        group.pass(100);
        while group.step() || (0..REPLICAS.len()).any(|at| group.read(at)) {}
    }
    group.damaged.dedup();
    assert_eq!(group.damaged, [leader]);
    let heir = group.elect();
    assert_ne!(heir, leader);
    group.commit(heir);
    group.elect();
    let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
    assert_eq!([leader, LATE[0], LATE[1]].map(applied), [applied(heir); 3]);
}

/// Each attempt began a heartbeat after the last one.
#[test]
fn a_snapshot_that_no_voter_can_read_is_begun_ever_more_rarely() {
    let mut group = Group::new(7);
    let leader = group.elect();
    (0..10).for_each(|_| group.commit(leader));
    let (disk, others) = (group.disks[leader].clone(), [(leader + 1) % 3, (leader + 2) % 3]);
    let mut tables = disk.files();
    tables.retain(|(path, _)| path.starts_with("node/tables"));
    let flip = || tables.iter().for_each(|(path, _)| disk.flip_bit(path, 9, 0).unwrap());
    group.late_are_away = false;
    // The late ones keep it the leader, and cannot take over.
    let mut reads_in = |ticks: u64| {
        let mut reads = 0;
        for _ in 0..ticks / 100 {
            group.pass(100);
            group.settle(&others);
            while group.read(leader) {
                reads += 1;
                group.settle(&others);
            }
        }
        let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
        (reads, applied(LATE[0]) == applied(leader))
    };
    flip();
    let (reads, is_there) = reads_in(200_000);
    assert!((5..40).contains(&reads) && !is_there, "{reads}");
    flip();
    assert!(reads_in(300_000).1);
}

/// The whole snapshot came again every second.
#[test]
fn a_snapshot_that_cannot_be_written_is_sent_ever_more_rarely() {
    let mut group = Group::with_chunks(7, 1 << 20);
    let leader = group.elect();
    (0..10).for_each(|_| group.commit(leader));
    group.late_are_away = false;
    let (receiver, mut failures) = (LATE[0], 0);
    group.nodes[receiver].write_tables_beside();
    for turn in 0..2400 {
        group.pass(100);
        while group.step() || group.read(leader) {}
        while let Some(mut write) = group.nodes[receiver].begin_write() {
            let (disk, mut out) = (&group.disks[receiver], Vec::new());
            if turn < 2000 {
                disk.fail_from(disk.operations(), std::io::ErrorKind::FileTooLarge);
                failures += 1;
            }
            write.run();
            disk.heal();
            group.nodes[receiver].end_write(Ticks(group.now), write, &mut out);
            group.take(receiver, out);
        }
        let mut out = Vec::new();
        group.nodes[receiver].flush(&mut out).unwrap();
        group.take(receiver, out);
    }
    assert!((5..25).contains(&failures), "{failures}");
    let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
    assert_eq!(applied(receiver), applied(leader));
}

/// The leadership went back and forth between two damaged nodes.
#[test]
fn a_leader_that_cannot_read_prefers_a_sound_heir() {
    for next in [1, 2] {
        let mut group = Group::new(7);
        let leader = group.elect();
        (0..10).for_each(|_| group.commit(leader));
        let (disk, sound) = (&group.disks[leader], (leader + next) % 3);
        for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("node/tables")) {
            disk.flip_bit(path, 9, 0).unwrap();
        }
        let damaged = (0..3).filter(|at| *at != sound).map(|at| ReplicaId(REPLICAS[at]));
        group.nodes[leader].set_damaged_nodes(&Vec::from_iter(damaged));
        group.late_are_away = false;
        for _ in 0..200 {
            group.pass(100);
            while group.step() || (0..REPLICAS.len()).any(|at| group.read(at)) {}
        }
        assert_eq!(group.elect(), sound);
    }
}

/// If one of two receivers needed a newer snapshot, that replaced the one that the other was still
/// waiting for, which then got nothing more.
#[test]
fn every_replica_gets_a_whole_snapshot() {
    for seed in 0..60 {
        let (mut group, mut random) = (Group::new(seed), SeededRandom::new(seed));
        let leader = group.elect();
        for _ in 0..10 {
            group.commit(leader);
        }
        group.late_are_away = false;
        for _ in 0..200 {
            match random.below(20) {
                0 => group.commit(leader),
                1..=6 => drop(group.read(leader)),
                7 => group.pass(10),
                _ => drop(group.step()),
            }
        }
        for _ in 0..200 {
            group.pass(100);
            while group.step() || group.read(leader) {}
        }
        let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
        assert_eq!(group.leader(), Some(leader), "seed {seed}");
        for late in LATE {
            assert_eq!(applied(late), applied(leader), "seed {seed}: node {}", late + 1);
        }
    }
}

/// Found by seed 21616 of the worlds: a split ends the snapshots that have begun, and the protocol
/// waited for their first chunks for ever.
#[test]
fn a_split_keeps_no_replica_from_its_snapshot() {
    let mut group = Group::new(7);
    let leader = group.elect();
    let version = |group: &Group| group.nodes[leader].replica(FIRST_GROUP).unwrap().version();
    while version(&group) < VERSION {
        group.nodes[leader].set_members_version(FIRST_GROUP, VERSION);
        group.pass(100);
        while group.step() {}
    }
    for _ in 0..10 {
        group.commit(leader);
    }
    group.late_are_away = false;
    for _ in 0..3 {
        group.pass(100);
        while group.step() {}
    }
    let request = Request::Split { group: FIRST_GROUP + 1, at: key(5) };
    group.inputs.push_back((leader, Input::Request { group: FIRST_GROUP, id: 0, request }));
    for _ in 0..100 {
        while group.step() || group.read(leader) {}
        group.pass(100);
    }
    let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
    for late in LATE {
        assert_eq!(applied(late), applied(leader), "node {}", late + 1);
    }
}

/// The snapshot kept all old versions of the node for as long as the receiver was away.
#[test]
fn a_snapshot_is_given_up_if_its_receiver_stays_away() {
    let mut group = Group::new(7);
    let leader = group.elect();
    (0..10).for_each(|_| group.commit(leader));
    let receivers = |group: &Group| {
        let raft = group.nodes[leader].replica(FIRST_GROUP).unwrap().raft();
        raft.others().filter(|other| other.gets_snapshot).count()
    };
    let run = |group: &mut Group, rounds: u64, reads: bool| {
        for _ in 0..rounds {
            group.pass(100);
            while group.step() || reads && group.read(leader) {}
        }
    };
    group.late_are_away = false;
    run(&mut group, 3, false);
    group.late_are_away = true;
    let timeout = ReplicaOptions::small(ReplicaId(1), &REPLICAS, 7).raft.election_timeout_ticks;
    run(&mut group, timeout, true);
    assert_eq!(receivers(&group), LATE.len(), "they may come back soon");
    run(&mut group, 4 * timeout, true);
    assert_eq!(receivers(&group), 0);
    group.late_are_away = false;
    run(&mut group, 200, true);
    let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
    assert_eq!(LATE.map(applied), [applied(leader); 2]);
}

/// A snapshot has taken a node past the splits that made these groups. Each request pushed an older
/// one out, so that none got old enough to be answered, and the groups had no leaders.
#[test]
fn a_node_votes_in_any_number_of_groups_that_it_does_not_know() {
    let mut node = open(&Arc::new(SimDisk::new()), 1, 7, 0);
    let timeout = ReplicaOptions::small(ReplicaId(1), &REPLICAS, 7).raft.election_timeout_ticks;
    let (from, last) = (ReplicaId(2), Position { index: LogIndex(9), term: Term(3) });
    let message = Message { from, to: ReplicaId(1), term: Term(3), body: Body::PreVote { last } };
    let mut bytes = Vec::new();
    raft::codec::encode_message(&message, &mut bytes);
    let groups = FIRST_GROUP + 1..FIRST_GROUP + 1100;
    for round in 0..10 {
        let ask = |group| Input::Message { group, from, bytes: bytes.clone().into() };
        node.step_all(Ticks(round * timeout), groups.clone().map(ask), &mut Vec::new());
    }
    assert_eq!(groups.filter(|group| node.replica(*group).is_none()).count(), 0);
}

/// After a long wait for its turn it counted as a first one, for which no writer is slowed.
#[test]
fn a_snapshot_that_has_waited_for_long_is_still_a_repetition() {
    let (mut group, value) = (Group::with_chunks(1, 40_000), vec![7; 10_000]);
    let leader = group.elect();
    (0..20).for_each(|_| group.commit_value(leader, &value));
    group.late_are_away = false;
    let applied = |group: &Group| group.nodes[LATE[0]].replica(FIRST_GROUP).unwrap().applied();
    while applied(&group).index.0 == 0 {
        group.pass(1);
        group.settle(&LATE[1..]);
        if group.read(leader) {
            group.settle(&LATE[1..]);
        }
    }
    group.late_are_away = true;
    (0..200).for_each(|_| group.commit_value(leader, &value));
    group.late_are_away = false;
    let timeout = ReplicaOptions::small(ReplicaId(1), &REPLICAS, 1).raft.election_timeout_ticks;
    for _ in 0..1000 {
        group.pass(timeout / 4);
        group.settle(&LATE[1..]);
    }
    assert_eq!(group.repeated, 0);
    assert!(group.read(leader));
    assert_eq!(group.repeated, 1);
}

/// Returns a group whose first late replica has the first chunks of a snapshot, and its leader.
fn with_a_part() -> (Group, usize) {
    let mut group = Group::new(1);
    let leader = group.elect();
    (0..40).for_each(|_| group.commit(leader));
    group.late_are_away = false;
    group.pass(100);
    for _ in 0..4 {
        group.settle(&LATE[1..]);
        assert!(group.read(leader));
    }
    group.settle(&LATE[1..]);
    (group, leader)
}

/// Its tables stayed until the next restart, for a group that never fell silent.
#[test]
fn a_part_of_a_snapshot_is_deleted_once_the_log_has_brought_the_rest() {
    let (mut group, leader) = with_a_part();
    let tables = |group: &Group| {
        let files = group.disks[LATE[0]].files();
        let tables = files.iter().filter(|(path, _)| path.starts_with("node/tables")).count();
        let levels = group.nodes[LATE[0]].engine().stats().levels;
        tables as u64 - levels.iter().map(|level| level.tables).sum::<u64>()
    };
    assert!(tables(&group) > 0);
    // The next one has flushed nothing, and so has all entries.
    let request = Request::Transfer(ReplicaId(REPLICAS[(leader + 1) % LATE[0]]));
    group.inputs.push_back((leader, Input::Request { group: FIRST_GROUP, id: 99, request }));
    for _ in 0..50 {
        group.pass(100);
        group.settle(&LATE[1..]);
    }
    let applied = |at: usize| group.nodes[at].replica(FIRST_GROUP).unwrap().applied().index;
    assert_eq!((applied(LATE[0]), tables(&group)), (applied(leader), 0));
}
