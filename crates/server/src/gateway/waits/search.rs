//! When a node asks the leaders who waits for whom: one task does, as long as calls wait.
//!
//! Most programs never have a deadlock, and their waits should cost little. But where there is one,
//! many follow, and all work on their keys stands still until each is found. So the pause between
//! two rounds of questions is short after a cycle, and grows with the time since.
//!
//! A leader has one question at a time, and its answer counts when it comes. So a silent one hides
//! only the cycles through its shards.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use holm::TxnId;
use protocol::v1::RunningTransaction;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::graph::{Graph, Round};
use super::{ANSWER_TIME, Circle};

/// Pauses: just after a cycle, while new calls wait, and while all have waited for long.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Between those, a pause is this share of the time without news, as a divisor.
const PAUSE_SHARE: u32 = 10;

/// The least pause for each leader, and for each waiting transaction, since the answers list all.
const PAUSE_PER_LEADER: Duration = Duration::from_micros(500);
const PAUSE_PER_WAIT: Duration = Duration::from_micros(20);

/// How many times as long the latter is without cycles.
const CALM_FACTOR: u32 = 12;

/// The address of a leader, and the call that returns its transactions.
pub(super) type Question = (Arc<str>, BoxFuture<'static, Vec<RunningTransaction>>);

/// The search of one node.
#[derive(Clone, Default)]
pub(crate) struct Search {
    state: Arc<Mutex<State>>,
    call_added: Arc<Notify>,
}

#[derive(Default)]
struct State {
    /// The calls by transaction and number, each with the last round before it.
    calls: BTreeMap<(TxnId, u64), (Round, oneshot::Sender<Circle>)>,
    last_number: u64,
    is_running: bool,
    round: Round,
    /// When the last round began, the last call was added, and the last new cycle was seen.
    asked_at: Option<Instant>,
    added_at: Option<Instant>,
    cycle_at: Option<Instant>,
    /// How many leaders were asked, and how many transactions wait there.
    leaders: u32,
    waiting: u32,
}

/// Takes a call off the list when it ends.
struct Listed<'s>(&'s Search, (TxnId, u64));

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.state().calls.remove(&self.1);
    }
}

fn pause_after(news: Option<Instant>, now: Instant) -> Duration {
    news.map_or(PAUSE_MAX, |at| (now - at) / PAUSE_SHARE).max(PAUSE_MIN)
}

impl State {
    fn next_round(&self) -> Instant {
        let Some(last) = self.asked_at else { return Instant::now() };
        let for_waits = PAUSE_PER_WAIT * self.waiting;
        let calm = pause_after(self.added_at, last).max(PAUSE).max(for_waits * CALM_FACTOR);
        let least = for_waits.max(PAUSE_PER_LEADER * self.leaders);
        last + pause_after(self.cycle_at, last).min(calm).max(least).min(PAUSE_MAX)
    }
}

impl Search {
    /// Waits until a transaction has to end because of a deadlock.
    pub(super) async fn deadlock_of(
        &self,
        id: TxnId,
        questions: impl Fn() -> Vec<Question> + Send + 'static,
    ) -> Circle {
        let cycle_at = self.state().cycle_at;
        sleep(pause_after(cycle_at, Instant::now()).min(PAUSE)).await;
        let (tell, told) = oneshot::channel();
        let (_listed, was_running) = {
            let state = &mut *self.state();
            (state.last_number, state.added_at) = (state.last_number + 1, Some(Instant::now()));
            state.calls.insert((id, state.last_number), (state.round, tell));
            (Listed(self, (id, state.last_number)), std::mem::replace(&mut state.is_running, true))
        };
        match was_running {
            true => self.call_added.notify_one(),
            false => drop(tokio::spawn(self.clone().run(questions))),
        }
        told.await.expect("a call is listed until it is told")
    }

    async fn run(self, questions: impl Fn() -> Vec<Question>) {
        let (mut graph, mut asked) = (Graph::default(), HashSet::new());
        let mut answers = FuturesUnordered::new();
        loop {
            let due = self.state().next_round();
            let mut together = answers.by_ref().ready_chunks(asked.len().max(1));
            tokio::select! {
                biased;
                Some(some) = together.next() => {
                    for (leader, round, running) in some {
                        asked.remove(&leader);
                        graph.add(leader, round, running);
                    }
                    self.end_deadlocks(&mut graph);
                    continue;
                }
                () = sleep_until(due) => {}
                () = self.call_added.notified() => continue,
            }
            let Some(round) = self.begin_round() else { return };
            let questions = BTreeMap::from_iter(questions());
            self.state().leaders = questions.len() as u32;
            graph.keep(|address| questions.contains_key(address));
            for (leader, answer) in questions.into_iter().filter(|it| asked.insert(it.0.clone())) {
                let answer = timeout(ANSWER_TIME, answer);
                answers.push(async move { (leader, round, answer.await.unwrap_or_default()) });
            }
        }
    }

    /// Returns `None`, and has the next call start a new task, if none waits.
    fn begin_round(&self) -> Option<Round> {
        let mut state = self.state();
        state.is_running = !state.calls.is_empty();
        state.is_running.then(|| {
            (state.round, state.asked_at) = (state.round + 1, Some(Instant::now()));
            state.round
        })
    }

    fn end_deadlocks(&self, graph: &mut Graph) {
        let round = self.state().round;
        let has_new = graph.find_cycles(round);
        let mut state = self.state();
        state.cycle_at = has_new.then(Instant::now).or(state.cycle_at);
        state.waiting = graph.waiting() as u32;
        for (id, cycle) in graph.deadlocks() {
            // A call that is sent again has the same name, and may wait for something else.
            let calls = state.calls.range((*id, 0)..=(*id, u64::MAX));
            let calls = calls.filter(|(_, (before, _))| *before < cycle.asked);
            let ended = Vec::from_iter(calls.map(|(call, _)| *call));
            for (_, tell) in ended.iter().filter_map(|call| state.calls.remove(call)) {
                // The call may be ending.
                _ = tell.send(cycle.circle.clone());
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
