//! Whether leases that are due could have been renewed, in a database of several shards.
//!
//! Contact says nothing of the shards with the rows of a lease, so those are read before it ends.
//!
//! | its read | the lease |
//! |---|---|
//! | fails | stays, and is read again; its end would also hold up all writes |
//! | succeeds after a failure, or slowly | has its whole time again: its shard is just back |
//! | succeeds quickly | ends |
//!
//! Reads go in rounds, so a lease can be due for seconds before its turn, and its shard can come
//! back meanwhile. So each round also reads some leases that have failed before. If a shard turns
//! out to be back, all leases that are due have their whole time again. That happens to a lease
//! only once, or none would end where reads are always slow.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::{join_all, try_join3};
use holm_client::{Result, Scan};
use tokio::time::{Instant, timeout};

use super::{Due, Leases, Pace, TOGETHER_MAX, TOGETHER_MIN, time_of};
use crate::contact::SLOW_AFTER;
use crate::span::row_key;
use crate::store::Store;

/// Time within which the rows of a lease are read, if their shards have leaders.
const READ_TIME: Duration = Duration::from_secs(2);

/// Reads from the shards that the renewal of a lease needs, and from those of its first and last
/// key. To read all keys of a large lease would take longer than [`READ_TIME`].
pub(super) async fn read_rows(store: &Store, id: i64) -> Result<()> {
    let now = store.db.snapshot().await?;
    let keys = || now.scan(&store.attached, typed::prefix(&id)).limit(1);
    let read_one = async |mut keys: Scan<'_>| {
        let row = keys.try_next().await?;
        match row.and_then(|row| typed::decode::<(i64, Vec<u8>)>(row.key()).ok()) {
            Some((_, key)) => now.get(&store.rows, row_key(&key)).await.map(drop),
            None => Ok(()),
        }
    };
    try_join3(store.lease(&now, id), read_one(keys()), read_one(keys().reverse())).await.map(drop)
}

/// One pass over the leases that are due.
pub(super) struct Checks<'l> {
    leases: &'l Leases,
    unread: Vec<Due>,
    /// The leases whose last read has failed, in the order of those reads.
    away: VecDeque<Due>,
    pace: Pace,
    is_first: bool,
    /// How many of `away` are still to be read: all, once one of them was found back.
    to_retry: Option<usize>,
}

impl<'l> Checks<'l> {
    pub(super) fn new(leases: &'l Leases, due: Vec<Due>) -> Checks<'l> {
        let all = leases.lock();
        let is_away = |(id, _): &Due| all.get(id).is_some_and(|known| known.was_away);
        let (mut away, unread): (Vec<_>, _) = due.into_iter().partition(is_away);
        away.sort_by_key(|(id, _)| all[id].read_at);
        Checks {
            leases,
            unread,
            away: away.into(),
            pace: Pace::default(),
            is_first: true,
            to_retry: None,
        }
    }

    /// Makes a round of reads, and returns the leases that may end; `None` after the last round.
    pub(super) async fn next<F>(&mut self, read: impl Fn(i64) -> F) -> Option<Vec<Due>>
    where
        F: Future<Output = Result<()>>,
    {
        let to_retry = self.to_retry.unwrap_or(0);
        let retries = std::mem::take(&mut self.is_first) || to_retry > 0;
        if self.unread.is_empty() && (self.away.is_empty() || !retries) {
            return None;
        }
        let mut round = self.unread.split_off(self.unread.len().saturating_sub(self.pace.together));
        let again = to_retry.min(self.pace.together).max(TOGETHER_MIN);
        self.to_retry = self.to_retry.map(|left| left.saturating_sub(again));
        round.extend(self.away.drain(..self.away.len().min(again)));
        round.retain(|due| self.leases.is_due(*due));
        let began = Instant::now();
        let times = join_all(round.iter().map(|(id, _)| {
            let read = timeout(READ_TIME, read(*id));
            async move { matches!(read.await, Ok(Ok(()))).then(|| began.elapsed()) }
        }));
        let times = times.await;
        self.pace.adapt(times.iter().flatten().max().copied().unwrap_or_default());
        Some(self.judge(round.into_iter().zip(times)))
    }

    /// Takes how long the read of each lease has taken, unless it has failed.
    fn judge(&mut self, reads: impl Iterator<Item = (Due, Option<Duration>)>) -> Vec<Due> {
        let (now, mut all) = (Instant::now(), self.leases.lock());
        let (mut there, mut is_slow, mut is_back) = (Vec::new(), false, false);
        for (due, time) in reads {
            let Some(known) = all.get_mut(&due.0).filter(|it| it.lease == due.1) else { continue };
            known.read_at = Some(now);
            match (std::mem::replace(&mut known.was_away, time.is_none()), time) {
                (was_away, None) => {
                    self.away.push_back(due);
                    // A round takes its whole time then, however many leases it has.
                    if !was_away {
                        self.pace.together = TOGETHER_MAX;
                    }
                }
                (true, Some(_)) => (known.until, is_back) = (now + time_of(known.lease), true),
                (false, Some(time)) => {
                    is_slow |= time >= SLOW_AFTER && !known.was_spared;
                    there.push(due);
                }
            }
        }
        if is_back {
            self.to_retry.get_or_insert(self.away.len());
        }
        if is_back || is_slow {
            // One whose read has failed gets its time when its own shard is back.
            let due = all.values_mut().filter(|known| known.until <= now && !known.was_away);
            for known in due.filter(|known| !known.was_spared) {
                (known.until, known.was_spared) = (now + time_of(known.lease), true);
            }
        }
        there.retain(|(id, _)| all[id].until <= now);
        there
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::RangeInclusive;

    use tokio::time::{sleep, sleep_until};

    use super::*;
    use crate::contact::{Contact, Renewals};
    use crate::row::Lease;

    /// Returns in which seconds so many leases of ten seconds end, and the lease 0 of `ttl`. Their
    /// shard is away until `back_ms`, that of the lease 0 never. Each read takes `read_ms` more.
    async fn ends(count: i64, back_ms: u64, ttl: i64, read_ms: u64) -> (RangeInclusive<u64>, u64) {
        let (start, leases) = (Instant::now(), Leases::default());
        (1..=count).for_each(|id| leases.set(id, Some(Lease::new(10))));
        leases.set(0, Some(Lease::new(ttl)));
        let read = |id| async move {
            sleep_until(start + Duration::from_millis(if id == 0 { 0 } else { back_ms })).await;
            sleep(Duration::from_millis(read_ms)).await;
            Ok(())
        };
        let mut period = Contact::start(|| std::future::ready(Some(Renewals::Here))).period();
        let mut ended = BTreeMap::new();
        while ended.len() as i64 <= count {
            assert!(start.elapsed().as_secs() < 1000, "{} have ended", ended.len());
            period.changed().await.unwrap();
            let due = leases.due(*period.borrow_and_update(), Duration::ZERO);
            let mut checks = Checks::new(&leases, due);
            while let Some(there) = checks.next(read).await {
                for (id, _) in there {
                    leases.lock().remove(&id);
                    ended.insert(id, start.elapsed().as_secs());
                }
            }
        }
        let other = ended.remove(&0).unwrap();
        (*ended.values().min().unwrap()..=*ended.values().max().unwrap(), other)
    }

    /// Only those whose own read had failed had it: of 200 leases, 136 ended at once.
    #[tokio::test(start_paused = true)]
    async fn leases_have_their_whole_time_again_after_a_shard_with_their_rows_was_away() {
        assert_eq!(ends(1000, 0, 100, 0).await, (10..=10, 100));
        for count in [1, 200, 5000] {
            for back_ms in [11_400, 12_001, 12_300, 18_000, 25_000] {
                let (ends, _) = ends(count, back_ms, 100, 0).await;
                let whole = back_ms / 1000 + 10;
                assert!(whole <= *ends.start() && *ends.end() <= whole + 1, "{back_ms}: {ends:?}");
            }
        }
    }

    /// A thousand of them delayed the others by two minutes, again and again.
    #[tokio::test(start_paused = true)]
    async fn leases_in_a_shard_that_is_away_delay_others_by_seconds() {
        for ttl in [10, 11, 60] {
            let (_, other) = ends(1000, 300_000, ttl, 0).await;
            assert!(other <= ttl as u64 + 8, "one of {ttl} s ends after {other} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_waits_for_its_own_shard_if_another_one_is_back_first() {
        let (start, leases, lease) = (Instant::now(), Leases::default(), Lease::new(10));
        (0..1000).for_each(|id| leases.set(id, Some(lease)));
        // One in ten is in the shard that is back first.
        let read = |id| async move {
            sleep_until(start + Duration::from_secs(if id % 10 == 0 { 50 } else { 100 })).await;
            Ok(())
        };
        for (second, away) in [(10, 1000), (50, 900), (100, 0)] {
            sleep_until(start + Duration::from_secs(second)).await;
            let due = (0..1000).map(|id| (id, lease)).filter(|(id, _)| second < 100 || id % 10 > 0);
            let mut checks = Checks::new(&leases, due.collect());
            while let Some(there) = checks.next(read).await {
                assert!(there.is_empty());
            }
            assert_eq!(leases.lock().values().filter(|known| known.was_away).count(), away);
        }
        assert_eq!(leases.left(1, lease), Some(10));
    }

    #[tokio::test(start_paused = true)]
    async fn leases_end_where_reads_are_always_slow() {
        assert_eq!(ends(15, 0, 10, 1000).await, (22..=22, 22));
    }
}
