//! Deadlocks among transactions that have locks in several shards.
//!
//! ```text
//!   T1 ──waits in shard 3──► T2 ──waits in shard 5──► T3 ──waits in shard 2──► T1     a cycle
//! ```
//!
//! Each shard finds the cycles among its own locks when they close. No shard sees others, so a call
//! that has waited for a while asks all leaders who waits for whom. The youngest transaction of a
//! cycle ends itself. What the leaders say is from slightly different moments, so a cycle counts
//! once it was seen twice, the second time in answers to a question that was asked after the first:
//! none of its locks can have been released meanwhile but by another end.
//!
//! Each answer counts when it comes, so a silent leader hides only the cycles through its shards.

use std::collections::HashMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use holm::TxnId;
use protocol::v1::{RunningTransaction, TransactionsRequest, TransactionsResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Gateway;
use super::several::txn_id;
use crate::deadlocks::keep_last;

/// How long a call waits for a lock before the first look, and between two.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A call that has waited for long looks after a tenth of that time, and at least so often.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(1);

/// For how long a question to the leaders serves all calls that wait at this node.
const GOOD_FOR: Duration = Duration::from_millis(25);

/// That time for each transaction that waits, if they are many: each answer lists all of them.
const GOOD_FOR_EACH: Duration = Duration::from_micros(250);

/// How long a leader has for its answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The transactions that wait.
#[derive(Default)]
pub(super) struct Waits(HashMap<TxnId, RunningTransaction>);

/// One question to all leaders.
#[derive(Clone)]
pub(super) struct Look {
    began: Instant,
    /// Grows with each answer.
    said: watch::Receiver<Waits>,
    /// How many waited when the last answer came, to this question or an earlier one.
    count: Arc<AtomicUsize>,
}

/// A cycle of transactions: each waits for a lock of the next one.
pub(super) type Circle = Vec<RunningTransaction>;

impl Look {
    fn begin(
        count: Arc<AtomicUsize>,
        here: impl FnOnce() -> Vec<RunningTransaction>,
        mut others: FuturesUnordered<
            impl Future<Output = Option<TransactionsResponse>> + Send + 'static,
        >,
    ) -> Look {
        let began = Instant::now();
        let (tell, said) = watch::channel(Waits::default());
        tell.send_modify(|waits| waits.add(here()));
        let look = Look { began, said, count: count.clone() };
        tokio::spawn(async move {
            while let Ok(Some(answer)) = timeout_at(began + ANSWER_TIME, others.next()).await {
                tell.send_modify(|waits| waits.add(answer.unwrap_or_default().transactions));
            }
            count.store(tell.borrow().0.len(), Ordering::Relaxed);
        });
        look
    }

    fn is_outdated(&self) -> bool {
        let count = self.count.load(Ordering::Relaxed) as u32;
        self.began.elapsed() >= (GOOD_FOR_EACH * count).clamp(GOOD_FOR, LOOK_EVERY_MAX)
    }

    /// Waits until the answers show a cycle that this transaction has to break, or all are there.
    async fn circle_of(mut self, id: TxnId) -> Option<(Instant, Circle)> {
        let waits = self.said.wait_for(|waits| waits.circle_of(id).is_some()).await.ok()?;
        Some((self.began, waits.circle_of(id)?))
    }
}

/// Waits until a transaction has to end because of a deadlock.
async fn deadlock_of(id: TxnId, look: impl Fn() -> Look) -> Circle {
    let mut looks = FuturesUnordered::new();
    let mut seen: Option<(Instant, Circle)> = None;
    let since = Instant::now();
    let mut pause = pin!(sleep(LOOK_EVERY));
    loop {
        tokio::select! {
            Some(found) = looks.next() => match (found, &seen) {
                (Some((began, circle)), Some((at, first))) if circle == *first => {
                    if began > *at {
                        return circle;
                    }
                }
                (Some((_, circle)), _) => {
                    seen = Some((Instant::now(), circle));
                    let soon = pause.deadline().min(Instant::now() + LOOK_EVERY);
                    pause.as_mut().reset(soon);
                }
                (None, _) => {}
            },
            () = &mut pause => {
                looks.push(look().circle_of(id));
                let quiet = seen.as_ref().map_or(since, |(at, _)| *at).elapsed();
                pause.set(sleep((quiet / 10).clamp(LOOK_EVERY, LOOK_EVERY_MAX)));
            }
        }
    }
}

impl Waits {
    fn add(&mut self, running: Vec<RunningTransaction>) {
        let waiting = running.into_iter().filter(|running| running.waits.is_some());
        // The locks of a range grow while it waits, and a cycle has to look the same twice.
        let waiting = waiting.map(|running| RunningTransaction { locks: 0, ..running });
        self.0.extend(waiting.map(|running| (txn_id(running.id), running)));
    }

    /// Returns the cycle that a transaction has to break, because it is the youngest in it. It
    /// comes first.
    fn circle_of(&self, youngest: TxnId) -> Option<Circle> {
        let (mut circle, mut at) = (Vec::new(), youngest);
        let age = |running: &RunningTransaction| (running.age_ts, txn_id(running.id));
        while circle.len() < self.0.len() {
            let running = self.0.get(&at)?;
            if circle.first().is_some_and(|first| age(first) < age(running)) {
                return None;
            }
            circle.push(running.clone());
            at = txn_id(Some(running.waits.as_ref()?.holder?));
            if at == youngest {
                return Some(circle);
            }
        }
        None
    }
}

impl Gateway {
    /// Waits for a call that takes locks. Returns the cycle if this transaction has to end because
    /// of a deadlock.
    pub(super) async fn unless_deadlock<A>(
        &self,
        id: TxnId,
        locking: impl Future<Output = A>,
    ) -> Result<A, Circle> {
        tokio::select! {
            biased;
            done = locking => Ok(done),
            circle = deadlock_of(id, || self.look()) => Err(circle),
        }
    }

    /// Asks all leaders who waits for whom, unless that was done a moment ago.
    fn look(&self) -> Look {
        let mut last = self.lockers.last.lock().unwrap_or_else(PoisonError::into_inner);
        let count = last.take_if(|look| look.is_outdated()).map(|look| look.count);
        let begin = || {
            // Shards may have been split or moved since the call began to wait.
            let newest = self.host.gateway();
            let gateway = newest.as_deref().unwrap_or(self);
            let leaders = gateway.other_leaders().into_iter();
            let asked = TransactionsRequest { only_waiting: true, ..Default::default() };
            let others = leaders.map(|leader| async move { leader.running(asked).await.ok() });
            Look::begin(count.unwrap_or_default(), || gateway.running_here(true), others.collect())
        };
        last.get_or_insert_with(begin).clone()
    }

    /// Returns the transactions that hold locks, wait for one or keep what they read, at all nodes
    /// that answer, and the last deadlocks if they are wanted.
    pub(crate) async fn running(&self, deadlocks: bool) -> TransactionsResponse {
        let mut all = TransactionsResponse {
            transactions: self.running_here(false),
            deadlocks: if deadlocks { self.host.deadlocks.last() } else { Vec::new() },
        };
        let leaders = self.other_leaders();
        let asked = TransactionsRequest { deadlocks, ..Default::default() };
        let asked = leaders.iter().map(|leader| timeout(ANSWER_TIME, leader.running(asked)));
        for answer in join_all(asked).await.into_iter().flatten().flatten() {
            all.transactions.extend(answer.transactions);
            all.deadlocks.extend(answer.deadlocks);
        }
        keep_last(&mut all);
        all
    }

    /// The same for the shards that this node leads.
    pub(crate) fn running_here(&self, only_waiting: bool) -> Vec<RunningTransaction> {
        self.services().flat_map(|service| service.running(only_waiting)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use base::Timestamp;
    use protocol::v1::LockWait;

    use super::*;

    fn id(nonce: u64) -> TxnId {
        TxnId { start: Timestamp::ZERO, home: 0, nonce }
    }

    fn waiting(nonce: u64, age_ts: u64, holder: u64) -> RunningTransaction {
        let wire = |nonce| Some(protocol::v1::TxnId { nonce, ..Default::default() });
        let waits = Some(LockWait { holder: wire(holder), ..Default::default() });
        RunningTransaction { id: wire(nonce), age_ts, waits, ..Default::default() }
    }

    #[test]
    fn the_youngest_of_a_cycle_is_the_same_for_all() {
        for parties in 2..=6 {
            let mut running: Vec<_> =
                (1..=parties).map(|n| waiting(n, 100 - n, n % parties + 1)).collect();
            let circle = running.clone();
            // These wait for the cycle, and are not part of it.
            running.extend([waiting(90, 200, 1), waiting(91, 200, 90)]);
            let mut waits = Waits::default();
            waits.add(running);
            assert_eq!(waits.circle_of(id(1)), Some(circle));
            for other in (2..=parties).chain([90, 91, 92]) {
                assert_eq!(waits.circle_of(id(other)), None);
            }
            waits.0.remove(&id(2));
            assert_eq!(waits.circle_of(id(1)), None);
        }
    }

    /// Returns when transaction 1 is ended. It waits here for 2, which waits for it at a leader
    /// that answers after `delay`, as long as the question is asked within `stands`. A third leader
    /// is silent.
    async fn ended_after(delay: u64, stands: Range<u64>) -> Option<u64> {
        let start = Instant::now();
        let now = || start.elapsed().as_millis() as u64;
        let look = || {
            let there = Vec::from_iter(stands.contains(&now()).then(|| waiting(2, 10, 1)));
            let answer = async |(delay, transactions)| {
                sleep(Duration::from_millis(delay)).await;
                Some(TransactionsResponse { transactions, ..Default::default() })
            };
            let others = [(delay, there), (60_000, Vec::new())].into_iter().map(answer);
            Look::begin(Arc::default(), || vec![waiting(1, 20, 2)], others.collect())
        };
        timeout(Duration::from_secs(10), deadlock_of(id(1), look)).await.ok().map(|_| now())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_leader_does_not_hold_up_the_end_of_a_deadlock() {
        assert_eq!(ended_after(1, 0..u64::MAX).await, Some(101));
        assert_eq!(ended_after(1, 420..u64::MAX).await, Some(501));
    }

    /// A thousand that waited for one lock took a processor, and held up all writes.
    #[tokio::test(start_paused = true)]
    async fn long_waits_and_many_waiters_ask_less_often() {
        let (looks, count) = (AtomicUsize::new(0), Arc::<AtomicUsize>::default());
        let look = || {
            looks.fetch_add(1, Ordering::Relaxed);
            let here = || (1..=1000).map(|nonce| waiting(nonce, 1, 0)).collect();
            Look::begin(count.clone(), here, [std::future::ready(None)].into_iter().collect())
        };
        timeout(Duration::from_secs(30), deadlock_of(id(1), look)).await.unwrap_err();
        assert!(looks.load(Ordering::Relaxed) < 70, "{looks:?}");
        let last = look();
        for is_outdated in [false, true] {
            sleep(Duration::from_millis(200)).await;
            assert_eq!(last.is_outdated(), is_outdated);
        }
        assert!((5000..5600).contains(&ended_after(1, 5000..u64::MAX).await.unwrap()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cycle_counts_only_if_it_is_still_there_after_it_was_seen() {
        // Several questions are answered with the cycle, all asked before the first answer came.
        assert_eq!(ended_after(320, 0..360).await, None);
        assert_eq!(ended_after(320, 0..410).await, Some(720));
    }
}
