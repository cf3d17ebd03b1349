//! Whether another node answers this one. It is only asked when there is a reason.
//!
//! ```text
//!   trusted ── a call is slow, or fails ──► asked ── no answer for two seconds ──► lost
//!      ▲                                      │                                     │ asked again
//!      └────────────────── any answer ────────┴─────────────────────────────────────┘
//! ```
//!
//! Calls for a lost node are refused before they are sent, so their clients can go elsewhere at
//! once. Otherwise each would wait until the pings of its connection fail, and a commit in several
//! shards would block its keys in the others meanwhile.
//!
//! # Invariants
//! * Only speed depends on this: no forwarded call is given up for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// Time without an answer after which a node is lost: as long as a ping may take. If it has died,
/// others lead by then.
const LOST_AFTER: Duration = Duration::from_secs(2);

/// The pause after each question.
const PAUSE: Duration = Duration::from_millis(250);

/// A lost node is asked no more after this time without a call for it. It may be gone for good.
const WANTED_TIME: Duration = Duration::from_secs(60);

/// What is known of one node.
#[derive(Default)]
pub(super) struct Reach {
    address: String,
    is_asked: AtomicBool,
    is_lost: AtomicBool,
    /// A call has found it lost since the last question.
    is_wanted: AtomicBool,
}

impl Reach {
    pub(super) fn new(address: &str) -> Arc<Reach> {
        Arc::new(Reach { address: address.into(), ..Reach::default() })
    }

    pub(super) fn is_lost(&self) -> bool {
        let is_lost = self.is_lost.load(Ordering::Relaxed);
        if is_lost {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
        is_lost
    }

    /// Asks the node until it answers, unless that is being done. `ask` returns whether it has, or
    /// `None` if there is no need any more.
    pub(super) fn doubt<F>(self: &Arc<Reach>, ask: impl Fn() -> Option<F> + Send + 'static)
    where
        F: Future<Output = bool> + Send + 'static,
    {
        if !self.is_asked.swap(true, Ordering::AcqRel) {
            tokio::spawn(self.clone().follow(ask));
        }
    }

    async fn follow<F: Future<Output = bool>>(self: Arc<Reach>, ask: impl Fn() -> Option<F>) {
        let since = Instant::now();
        let mut wanted = since;
        while wanted.elapsed() < WANTED_TIME {
            let Some(asked) = ask() else { break };
            if timeout(LOST_AFTER, asked).await == Ok(true) {
                break;
            }
            if since.elapsed() >= LOST_AFTER && !self.is_lost.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    event = "calls_unanswered",
                    address = self.address,
                    "a node does not answer calls that are passed on to it: if `holm cluster` \
                     finds it well, check whether new connections (firewall) and large packets \
                     (MTU) reach it"
                );
            }
            sleep(PAUSE).await;
            if self.is_wanted.swap(false, Ordering::Relaxed) {
                wanted = Instant::now();
            }
        }
        self.is_lost.store(false, Ordering::Relaxed);
        sleep(PAUSE).await;
        self.is_asked.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    /// Doubts a node each tenth of a second, and returns the tenths at which it was lost. It
    /// answers from some time on; before, a question fails after `failing_ms`.
    async fn lost_at(failing_ms: u64, answers_from_ms: u128) -> Vec<u32> {
        let (reach, start, mut lost) = (Arc::<Reach>::default(), Instant::now(), Vec::new());
        for tenth in 0..50 {
            reach.doubt(move || {
                let answers = start.elapsed().as_millis() >= answers_from_ms;
                Some(async move {
                    sleep(Duration::from_millis(if answers { 1 } else { failing_ms })).await;
                    answers
                })
            });
            sleep(Duration::from_millis(5)).await;
            lost.extend(reach.is_lost().then_some(tenth));
            sleep(Duration::from_millis(95)).await;
        }
        lost
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_lost_after_two_seconds_and_until_it_answers() {
        assert!(lost_at(0, 0).await.is_empty());
        assert!(lost_at(0, 1900).await.is_empty(), "it has refused connections for a moment");
        assert_eq!(lost_at(0, 2900).await, Vec::from_iter(20..30));
        assert_eq!(lost_at(9000, 2900).await, Vec::from_iter(20..45), "it was silent");
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_node_is_asked_for_as_long_as_calls_want_it() {
        let (reach, questions) = (Arc::<Reach>::default(), Arc::<AtomicU32>::default());
        let asked = questions.clone();
        reach.doubt(move || {
            asked.fetch_add(1, Ordering::Relaxed);
            Some(async { false })
        });
        for _ in 0..5 {
            sleep(WANTED_TIME / 2).await;
            assert!(reach.is_lost());
        }
        sleep(2 * WANTED_TIME).await;
        questions.store(0, Ordering::Relaxed);
        sleep(WANTED_TIME).await;
        assert!(!reach.is_lost() && questions.load(Ordering::Relaxed) == 0);
    }
}
