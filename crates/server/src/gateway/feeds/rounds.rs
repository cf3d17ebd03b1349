//! The pace at which a merged feed asks its quiet parts how far they are.
//!
//! A lone change begins a round at once. Under steady writes, rounds keep a distance, and each
//! serves all changes that have come since the last. Changes are passed on during a round.

use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Duration, Interval, MissedTickBehavior, interval};

use crate::service::Answered;

/// The least time between the beginnings of two rounds.
const APART_MIN: Duration = Duration::from_millis(5);

/// That time for each part, so that rounds take a small share of a processor however many there
/// are.
const APART_PER_PART: Duration = Duration::from_micros(100);

/// A round returns the timestamp up to which no further one is needed.
type Round = BoxFuture<'static, Answered<u64>>;

/// One round at a time.
pub(super) struct Rounds {
    pace: Interval,
    running: Option<Round>,
    reached: u64,
}

/// Returns ticks, of which the first is at once.
pub(super) fn ticks(every: Duration) -> Interval {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

impl Rounds {
    pub(super) fn new(parts: usize) -> Rounds {
        let apart = (APART_PER_PART * parts as u32).max(APART_MIN);
        Rounds { pace: ticks(apart), running: None, reached: 0 }
    }

    /// Returns the highest result of a round.
    pub(super) fn reached(&self) -> u64 {
        self.reached
    }

    /// Polls the running round, and returns true if it ends with that.
    pub(super) fn has_ended(&mut self, cx: &mut Context<'_>) -> Answered<bool> {
        let polled = self.running.as_mut().map(|round| round.poll_unpin(cx));
        let Some(Poll::Ready(reached)) = polled else { return Ok(false) };
        self.running = None;
        self.reached = self.reached.max(reached?);
        Ok(true)
    }

    /// Returns true if a timestamp needs a round, and it is time for one.
    pub(super) fn may_begin(&mut self, wanted: u64, cx: &mut Context<'_>) -> bool {
        self.running.is_none() && wanted > self.reached && self.pace.poll_tick(cx).is_ready()
    }

    /// Takes the next round, for [`Rounds::has_ended`] to poll.
    pub(super) fn begin(&mut self, round: Round) {
        self.running = Some(round);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::sync::oneshot;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rounds_keep_their_distance_and_do_not_overlap() {
        let cx = &mut Context::from_waker(Waker::noop());
        let mut rounds = Rounds::new(1000);
        advance(Duration::from_secs(1)).await;
        assert!(!rounds.may_begin(0, cx), "nothing waits");
        assert!(rounds.may_begin(5, cx));
        let (end, ended) = oneshot::channel();
        rounds.begin(ended.map(Result::unwrap).boxed());
        advance(Duration::from_secs(1)).await;
        assert!(!rounds.has_ended(cx).unwrap() && !rounds.may_begin(8, cx));
        end.send(Ok(7)).unwrap();
        assert!(rounds.has_ended(cx).unwrap());
        assert!(!rounds.may_begin(7, cx), "the round has served this one, too");
        assert!(rounds.may_begin(8, cx));
        advance(Duration::from_millis(98)).await;
        assert!(!rounds.may_begin(9, cx));
        advance(Duration::from_millis(4)).await;
        assert!(rounds.may_begin(9, cx));
    }
}
