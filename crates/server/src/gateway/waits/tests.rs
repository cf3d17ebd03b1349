//! The search for deadlocks, with leaders that answer as a test says.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::Timestamp;
use env::SeededRandom;
use protocol::v1::LockWait;
use tokio::time::{Instant, sleep};

use super::graph::Graph;
use super::*;

const FOR_EVER: Range<u64> = 0..u64::MAX;

fn id(nonce: u64) -> TxnId {
    TxnId { start: Timestamp::ZERO, home: 0, nonce }
}

fn waiting(nonce: u64, age_ts: u64, holder: u64) -> RunningTransaction {
    let wire = |nonce| Some(protocol::v1::TxnId { nonce, ..Default::default() });
    let waits = Some(LockWait { holder: wire(holder), ..Default::default() });
    RunningTransaction { id: wire(nonce), age_ts, waits, ..Default::default() }
}

#[test]
fn the_youngest_of_each_cycle_has_to_end_and_no_other() {
    for seed in 0..300 {
        let mut random = SeededRandom::new(seed);
        // Transaction 12 does not wait.
        let (ages, holders): (Vec<_>, Vec<_>) =
            (0..12).map(|_| (random.below(5), random.below(13) as usize)).unzip();
        let wait = |n: usize| waiting(n as u64, ages[n], holders[n] as u64);
        let mut graph = Graph::default();
        for round in [1, 2] {
            for (leader, some) in [("a", 0..5), ("b", 5..12)] {
                graph.add(leader.into(), round, some.map(wait).collect());
            }
            assert_eq!(graph.deadlocks().count(), 0);
            graph.find_cycles(round);
        }
        for first in 0..12 {
            let is_older = |n: &usize| *n < 12 && (ages[*n], *n) < (ages[first], first);
            let path = std::iter::successors(Some(first), |n| Some(holders[*n]).filter(is_older));
            let path = Vec::from_iter(path.take(12));
            let is_cycle = holders[path[path.len() - 1]] == first;
            let found = graph.deadlocks().find(|(it, _)| **it == id(first as u64));
            let expected = is_cycle.then(|| Vec::from_iter(path.into_iter().map(wait)));
            assert_eq!(found.map(|(_, it)| it.circle.clone()), expected, "seed {seed}");
        }
    }
}

#[test]
fn an_old_answer_hides_no_later_wait_of_its_transaction() {
    let mut graph = Graph::default();
    graph.add("silent".into(), 1, vec![waiting(1, 1, 7)]);
    graph.add("other".into(), 2, vec![waiting(1, 1, 2), waiting(2, 2, 1)]);
    assert!(graph.find_cycles(2));
    assert!(!graph.find_cycles(2));
}

/// Returns when transaction 1 is ended. It waits here for 2, which waits for it at a leader that
/// answers after `delay`, as long as the question is asked within `stands`. A third one is silent.
async fn ended_after(search: &Search, delay: u64, stands: Range<u64>) -> Option<u64> {
    let start = Instant::now();
    let now = move || start.elapsed().as_millis() as u64;
    let questions = move || {
        let there = Vec::from_iter(stands.contains(&now()).then(|| waiting(2, 10, 1)));
        let after = |delay, all| sleep(Duration::from_millis(delay)).map(|()| all).boxed();
        vec![
            ("here".into(), ready(vec![waiting(1, 20, 2)]).boxed()),
            ("there".into(), after(delay, there)),
            ("silent".into(), after(60_000, Vec::new())),
        ]
    };
    timeout(Duration::from_secs(10), search.deadlock_of(id(1), questions)).await.ok().map(|_| now())
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_does_not_hold_up_the_end_of_a_deadlock() {
    assert_eq!(ended_after(&Search::default(), 1, FOR_EVER).await, Some(53));
    assert_eq!(ended_after(&Search::default(), 1, 420..u64::MAX).await, Some(453));
}

/// Transfers between twenty accounts by 256 clients fell to two a second.
#[tokio::test(start_paused = true)]
async fn deadlocks_that_follow_each_other_are_found_at_once() {
    let search = Search::default();
    for (pause, took) in [(0, 53), (10, 5), (10, 5), (1000, 53)] {
        sleep(Duration::from_millis(pause)).await;
        assert_eq!(ended_after(&search, 1, FOR_EVER).await, Some(took));
    }
}

/// A thousand that waited for one lock took a processor, and held up all writes.
#[tokio::test(start_paused = true)]
async fn long_waits_and_many_waiters_ask_less_often_and_none_ask_nothing() {
    for (calls, most) in [(1, 70), (1000, 50)] {
        let (search, rounds) = (Search::default(), Arc::<AtomicUsize>::default());
        let counted = rounds.clone();
        let questions = move || {
            counted.fetch_add(1, Ordering::Relaxed);
            let all = (1..=calls).map(|nonce| waiting(nonce, 1, 0)).collect();
            vec![("here".into(), ready(all).boxed())]
        };
        let all = (1..=calls).map(|nonce| search.deadlock_of(id(nonce), questions.clone()));
        timeout(Duration::from_secs(30), join_all(all)).await.unwrap_err();
        sleep(Duration::from_secs(100)).await;
        assert!((30..most).contains(&rounds.load(Ordering::Relaxed)), "{rounds:?}");
    }
    let late = ended_after(&Search::default(), 1, 5000..u64::MAX).await;
    assert!((5000..5600).contains(&late.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_cycle_counts_only_if_it_is_still_there_after_it_was_seen() {
    // The first answer comes at 370.
    assert_eq!(ended_after(&Search::default(), 320, 0..360).await, None);
    assert_eq!(ended_after(&Search::default(), 320, 0..380).await, Some(690));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_sent_again_is_not_ended_by_earlier_answers() {
    let search = Search::default();
    let again = async {
        sleep(Duration::from_millis(400)).await;
        ended_after(&search, 320, 0..0).await
    };
    assert_eq!(tokio::join!(ended_after(&search, 320, 0..380), again), (Some(690), None));
}
