//! One replica alone, with messages and disks made by hand: cases that random tests seldom reach.

use raft::{
    Body, Config, Entry, HardState, Input, LogIndex, Message, Options, Output, Payload, Position,
    Raft, Recovered, ReplicaId, Role, Term, Ticks,
};

fn entry(term: u64, index: u64) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), payload: Payload::Empty }
}

/// A message that ends before the follower's log does says nothing about later entries: they may be
/// another leader's (Raft figure 2, AppendEntries, step 5).
#[test]
fn a_message_is_committed_and_acknowledged_to_its_end_and_no_further() {
    let recovered = Recovered {
        hard_state: HardState { term: Term(2), vote: None },
        entries: vec![entry(1, 1), entry(1, 2), entry(2, 3), entry(2, 4)],
        ..Recovered::new_group(Config::new(&[1, 2, 3], &[]))
    };
    let mut raft = Raft::new(ReplicaId(3), Options::default(), recovered, Ticks(0)).unwrap();
    let previous = Position { term: Term(1), index: LogIndex(1) };
    let body = Body::Append { previous, commit: LogIndex(4), entries: vec![entry(1, 2)] };
    let message = Message { from: ReplicaId(1), to: ReplicaId(3), term: Term(3), body };
    let mut out = Vec::new();
    raft.step(Ticks(1), Input::Message(message), &mut out);
    assert!(out.contains(&Output::Commit(LogIndex(2))), "{out:?}");
    let is_stamp = |output: &Output| match output {
        Output::Append { stamp, .. } => Some(*stamp),
        _ => None,
    };
    let stamp = out.iter().find_map(is_stamp).unwrap();
    out.clear();
    raft.step(Ticks(2), Input::Persisted(stamp), &mut out);
    let body = Body::AppendReply { matched: LogIndex(2) };
    let reply = Message { from: ReplicaId(3), to: ReplicaId(1), term: Term(3), body };
    assert_eq!(out, [Output::Send(reply)]);
}

/// A snapshot of a newer term became durable and the hard state of that term did not: nothing was
/// promised in the term, and it is written before anything is.
#[test]
fn the_term_of_a_snapshot_is_written_after_a_crash() {
    let mut recovered = Recovered::new_group(Config::new(&[1, 2, 3], &[]));
    recovered.hard_state = HardState { term: Term(1), vote: Some(ReplicaId(3)) };
    recovered.snapshot.position = Position { term: Term(3), index: LogIndex(9) };
    recovered.commit = LogIndex(9);
    let mut raft = Raft::new(ReplicaId(3), Options::default(), recovered, Ticks(0)).unwrap();
    let mut out = Vec::new();
    raft.step(Ticks(1), Input::Tick, &mut out);
    let written = out.iter().find_map(|output| match output {
        Output::Append { hard_state, .. } => *hard_state,
        _ => None,
    });
    assert_eq!(written, Some(HardState { term: Term(3), vote: None }));
}

/// The log has another entry where the snapshot ends, so later entries were never committed.
#[test]
fn a_log_that_disagrees_with_the_snapshot_is_not_kept_behind_it() {
    let mut recovered = Recovered::new_group(Config::new(&[1, 2, 3], &[]));
    recovered.hard_state.term = Term(3);
    recovered.snapshot.position = Position { term: Term(3), index: LogIndex(2) };
    recovered.entries = vec![entry(1, 1), entry(2, 2), entry(2, 3)];
    let raft = Raft::new(ReplicaId(3), Options::default(), recovered, Ticks(0)).unwrap();
    assert_eq!((raft.base().index, raft.entry(LogIndex(3))), (LogIndex(2), None));
}

#[test]
fn a_leader_that_was_kept_waiting_blames_only_those_that_have_not_answered() {
    let late = Ticks(10 * Options::default().election_timeout_ticks);
    let [mut raft, mut other] = [1, 2].map(|id| {
        let recovered = Recovered::new_group(Config::new(&[1, 2, 3], &[]));
        let options = Options { quiet_after_ticks: 0, ..Options::default() };
        Raft::new(ReplicaId(id), options, recovered, Ticks(0)).unwrap()
    });
    // The first one is elected, and the second one answers its heartbeat.
    let mut inputs = vec![(1, Input::Tick)];
    while !inputs.is_empty() {
        let (at, input) = inputs.remove(0);
        let mut out = Vec::new();
        match at {
            1 => raft.step(late, input, &mut out),
            2 => other.step(late, input, &mut out),
            _ => {}
        }
        inputs.extend(out.into_iter().filter_map(|output| match output {
            Output::Send(message) => Some((message.to.0, Input::Message(message))),
            Output::Append { stamp, .. } => Some((at, Input::Persisted(stamp))),
            _ => None,
        }));
    }
    let roles = [2, 3].map(|times| {
        let now = Ticks(times * late.0);
        raft.excuse_silence(now);
        raft.step(now, Input::Tick, &mut Vec::new());
        raft.role()
    });
    assert_eq!(roles, [Role::Leader, Role::Follower]);
}

/// Under load a replica that was far away always lacked more than so many entries.
#[test]
fn the_entries_of_the_last_heartbeat_are_no_lag() {
    let (options, mut now) = (Options::default(), Ticks(0));
    let recovered = Recovered::new_group(Config::new(&[1], &[2]));
    let mut raft = Raft::new(ReplicaId(1), options.clone(), recovered, now).unwrap();
    let step = |raft: &mut Raft, now, input| {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut out = Vec::new();
            raft.step(now, input, &mut out);
            inputs.extend(out.into_iter().rev().filter_map(|output| match output {
                Output::Append { stamp, .. } => Some(Input::Persisted(stamp)),
                _ => None,
            }));
        }
    };
    now = now.after(10 * options.election_timeout_ticks);
    step(&mut raft, now, Input::Tick);
    for _ in 0..5 {
        now = now.after(options.heartbeat_ticks);
        let (commands, expected_term) = (vec!["x".into(); 300], raft.term());
        step(&mut raft, now, Input::Propose { commands, expected_term });
    }
    let lag = |lag_max, now| raft.commit_index().0 - raft.caught_up_at(lag_max, now).0;
    assert_eq!([lag(256, now), lag(400, now)], [300, 400]);
    assert_eq!(lag(256, now.after(options.election_timeout_ticks)), 256);
}
