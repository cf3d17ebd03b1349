//! Leases that end by themselves.
//!
//! Every server of this API follows all leases, with its own clock: each time one is granted or
//! renewed, its time begins anew. When it is over, the server asks for the end of the lease, and
//! names the renewal that it saw last: if there was another one, the lease goes on. So clocks need
//! not agree, a lease never ends early, and after a restart each one has its whole time again.
//!
//! The same holds after a time without a leader, in which no lease could be renewed: a lease is
//! over only if its whole time lies in one period of [contact](crate::contact). Nor does the
//! time count in which a read has waited for a leader. In several shards, the rows of a lease are
//! read before its end is asked for ([`checks`]).
//!
//! Reads go on while disks hang, and the renewals that wait may do so at another server. So in a
//! cluster, leases end only after a commit beside them has been quick.
//!
//! Full disks refuse renewals, and take the ends of leases. The server that was refused deletes the
//! row of [`NO_LEASE`], upon which each lease has its whole time again at all servers.

mod checks;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use holm_client::{Result, Watch, WatchFrom};
use tokio::sync::watch;
use tokio::time::Instant;

use self::checks::{Checks, read_rows};
use crate::contact::{Contact, Period, SLOW_AFTER};
use crate::feed::is_over;
use crate::line::HasShards;
use crate::login::Caller;
use crate::relay::Relay;
use crate::row::Lease;
use crate::store::{Store, read};
use crate::turn::{Ask, Reply};
use crate::writer::Writer;

/// The number that no lease has.
pub(crate) const NO_LEASE: i64 = 0;

/// The pause after a failure.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// How long a server leaves the end of a lease to the leader. It would do the same work, and need
/// the lock to get between the leader's transactions.
const LEFT_TO_LEADER: Duration = Duration::from_secs(1);

/// The same while another server is seen to end leases late: it works its way through many.
const LEFT_TO_BUSY: Duration = Duration::from_secs(30);

/// Leases that are ended together, at least and at most. After a restart all with the same time are
/// due at once, and the writes of clients have to get in between.
const TOGETHER_MIN: usize = 16;
const TOGETHER_MAX: usize = 512;

/// The number doubles as long as they take less than this. Leases with many keys take longer.
const TOGETHER_TIME: Duration = Duration::from_millis(200);

/// Time after which a write beside leases counts as failed, and not as slow.
const WRITE_TIME: Duration = Duration::from_secs(30);

/// A lease whose time is over, with its number.
type Due = (i64, Lease);

/// How many leases are handled together.
struct Pace {
    together: usize,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { together: TOGETHER_MIN }
    }
}

impl Pace {
    /// Takes the time of the last ones.
    fn adapt(&mut self, time: Duration) {
        let together = if time < TOGETHER_TIME { 2 * self.together } else { self.together / 2 };
        self.together = together.clamp(TOGETHER_MIN, TOGETHER_MAX);
    }
}

#[derive(Clone, Copy)]
struct Known {
    lease: Lease,
    until: Instant,
    /// When its rows were last read, because its time was over.
    read_at: Option<Instant>,
    /// That read has failed.
    was_away: bool,
    /// Nothing could be written then.
    was_stalled: bool,
    /// It has got its time again. Otherwise no lease would end on disks that are always slow.
    was_spared: bool,
}

fn time_of(lease: Lease) -> Duration {
    // The server that has begun to end it may be gone.
    Duration::from_secs(if lease.is_ending { 0 } else { lease.ttl.max(0) as u64 })
}

/// What this server knows of the leases.
#[derive(Clone, Default)]
pub(crate) struct Leases {
    known: Arc<Mutex<HashMap<i64, Known>>>,
    /// [`Period::stalled`], as far as the leases were extended by it.
    stalled: Arc<Mutex<Duration>>,
    /// When another server has last ended a lease late.
    ended_late: Arc<Mutex<Option<Instant>>>,
}

impl Leases {
    /// Returns the leases, and their changes for [`Leases::start`].
    pub(crate) async fn open(store: &Store) -> Result<(Leases, Watch)> {
        let leases = Leases::default();
        let changes = leases.begin(store).await?;
        Ok((leases, changes))
    }

    /// Begins to follow the leases, and to end those that are over.
    pub(crate) fn start(
        &self,
        store: Store,
        changes: Watch,
        writer: Writer,
        contact: &Contact,
        has_shards: HasShards,
    ) {
        tokio::spawn(self.clone().follow(store.clone(), changes));
        tokio::spawn(self.clone().end_some(store, has_shards, writer, contact.period()));
    }

    /// Begins to follow the leases from now on: all of them have their whole time.
    async fn begin(&self, store: &Store) -> Result<Watch> {
        let now = store.db.snapshot().await?;
        let all = store.leases(&now).await?;
        let watch = store.db.watch(&store.leases, .., WatchFrom::After(now.timestamp())).await?;
        self.lock().clear();
        all.into_iter().for_each(|(id, lease)| self.set(id, Some(lease)));
        Ok(watch)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<i64, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, id: i64, lease: Option<Lease>) {
        let mut known = self.lock();
        match lease {
            Some(lease) => {
                let until = Instant::now() + time_of(lease);
                let (read_at, was_away, was_stalled, was_spared) = Default::default();
                known
                    .insert(id, Known { lease, until, read_at, was_away, was_stalled, was_spared });
            }
            None if id == NO_LEASE => {
                let now = Instant::now();
                known.values_mut().for_each(|known| known.until = now + time_of(known.lease));
            }
            None => {
                if known.remove(&id).is_some_and(|it| it.until.elapsed() > LEFT_TO_LEADER / 2) {
                    *self.ended_late() = Some(Instant::now());
                }
            }
        }
    }

    fn ended_late(&self) -> MutexGuard<'_, Option<Instant>> {
        self.ended_late.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how long a server that does not lead leaves the end of a lease to others.
    fn patience(&self) -> Duration {
        let is_busy = self.ended_late().is_some_and(|at| at.elapsed() < 2 * LEFT_TO_LEADER);
        if is_busy { LEFT_TO_BUSY } else { LEFT_TO_LEADER }
    }

    /// Returns how many leases there are.
    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    /// Returns how many seconds a lease has left; `None` if its last renewal is not known here yet.
    pub(crate) fn left(&self, id: i64, lease: Lease) -> Option<i64> {
        let known = self.lock().get(&id).copied().filter(|known| known.lease == lease)?;
        Some(known.until.saturating_duration_since(Instant::now()).as_secs() as i64)
    }

    async fn follow(self, store: Store, mut watch: Watch) {
        loop {
            let changes = match watch.next_change().await {
                Ok(changes) => changes,
                Err(error) => {
                    tokio::time::sleep(AGAIN_AFTER).await;
                    if is_over(&error)
                        && let Ok(again) = self.begin(&store).await
                    {
                        watch = again;
                    }
                    continue;
                }
            };
            for change in changes.changes {
                if let Ok(id) = typed::decode::<i64>(&change.key) {
                    self.set(id, change.value.and_then(|value| read(&value).ok()));
                }
            }
        }
    }

    /// Returns the leases whose whole time has passed in this period, and so much more.
    fn due(&self, period: Period, more: Duration) -> Vec<Due> {
        let mut due = Vec::new();
        let mut counted = self.stalled.lock().unwrap_or_else(PoisonError::into_inner);
        let stalled = period.stalled - std::mem::replace(&mut *counted, period.stalled);
        let now = Instant::now();
        for (id, known) in self.lock().iter_mut() {
            let time = time_of(known.lease);
            known.until = (known.until + stalled).min(now + time).max(period.since + time);
            if known.until + more <= period.until {
                due.push((*id, known.lease));
            }
        }
        due
    }

    async fn end_some(
        self,
        store: Store,
        has_shards: HasShards,
        writer: Writer,
        mut period: watch::Receiver<Period>,
    ) {
        while period.changed().await.is_ok() {
            let newest = *period.borrow_and_update();
            let follows = writer.relay.as_ref().is_some_and(Relay::leads_elsewhere);
            let read = |id| read_rows(&store, id);
            if follows && has_shards() {
                // Reads as early as the leader: a second later, a shard that was away may be back.
                let mut checks = Checks::new(&self, self.unread(self.due(newest, Duration::ZERO)));
                while checks.next(read).await.is_some() {}
            }
            let mut due = self.due(newest, if follows { self.patience() } else { Duration::ZERO });
            if let Some(&(id, _)) = due.first().filter(|_| (store.is_shared)()) {
                self.spare_stalled(&mut due, store.write_beside(id)).await;
            }
            let mut pace = Pace::default();
            if has_shards() {
                let mut checks = Checks::new(&self, due);
                while let Some(there) = checks.next(read).await {
                    self.end_all(&writer, there, &mut pace).await;
                }
            } else {
                self.end_all(&writer, due, &mut pace).await;
            }
        }
    }

    /// Returns those of some leases whose rows were not read since their time is over.
    fn unread(&self, mut due: Vec<Due>) -> Vec<Due> {
        let all = self.lock();
        due.retain(|(id, _)| all.get(id).is_some_and(|known| known.read_at < Some(known.until)));
        due
    }

    /// Returns true unless the watch has told of the end or a renewal of a lease, or it has its
    /// time again.
    fn is_due(&self, (id, lease): Due) -> bool {
        self.lock().get(&id).is_some_and(|it| it.lease == lease && it.until <= Instant::now())
    }

    /// Takes those leases out of `due` whose renewals may wait, as a `write` shows. They have their
    /// whole time again once one succeeds.
    async fn spare_stalled(&self, due: &mut Vec<Due>, write: impl Future<Output = Result<()>>) {
        let began = Instant::now();
        let is_written = matches!(tokio::time::timeout(WRITE_TIME, write).await, Ok(Ok(())));
        let (now, mut all) = (Instant::now(), self.lock());
        let is_slow = now >= began + SLOW_AFTER;
        // Also those that have become due meanwhile.
        for known in all.values_mut().filter(|known| known.until <= now + SLOW_AFTER) {
            let was_stalled = std::mem::replace(&mut known.was_stalled, !is_written);
            if is_written && (was_stalled || is_slow && !known.was_spared) {
                (known.until, known.was_spared) = (now + time_of(known.lease), true);
            }
        }
        due.retain(|(id, _)| is_written && all.get(id).is_some_and(|known| known.until <= now));
    }

    async fn end_all(&self, writer: &Writer, due: Vec<Due>, pace: &mut Pace) {
        let mut due = due.into_iter();
        while due.len() > 0 {
            let began = Instant::now();
            join_all(due.by_ref().take(pace.together).map(|it| self.end(writer, it))).await;
            pace.adapt(began.elapsed());
            // Those were its own.
            *self.ended_late() = None;
        }
    }

    async fn end(&self, writer: &Writer, (id, lease): Due) {
        if !self.is_due((id, lease)) {
            return;
        }
        let expire = Ask::Expire { id, renewals: lease.renewals };
        let Ok(Reply::Lease(_, left)) = writer.ask(Caller::Server, expire).await else { return };
        // The watch may have told of its end or its renewal meanwhile.
        if self.lock().get(&id).is_some_and(|known| known.lease == lease) {
            self.set(id, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures_util::FutureExt;

    use super::*;
    use crate::contact::Renewals;

    /// Returns the second in which a lease of ten seconds is over, if reads fail in these seconds.
    async fn end_with(outage: Range<u64>) -> u64 {
        end_after(outage, None).await
    }

    /// The same if reads show something else in these seconds.
    async fn end_after(seconds: Range<u64>, shown: Option<Renewals>) -> u64 {
        let (start, leases) = (Instant::now(), Leases::default());
        leases.set(1, Some(Lease::new(10)));
        let read = move || {
            let is_then = seconds.contains(&start.elapsed().as_secs());
            std::future::ready(if is_then { shown } else { Some(Renewals::Here) })
        };
        let mut period = Contact::start(read).period();
        period.wait_for(|period| !leases.due(*period, Duration::ZERO).is_empty()).await.unwrap();
        start.elapsed().as_secs()
    }

    /// Leases expired as soon as there was a leader again, before their clients could renew them.
    #[tokio::test(start_paused = true)]
    async fn a_lease_has_its_whole_time_again_after_a_time_without_a_leader() {
        assert_eq!(end_with(0..0).await, 10);
        assert_eq!(end_with(2..4).await, 10);
        assert_eq!(end_with(9..11).await, 11);
        assert_eq!(end_with(2..9).await, 19);
        assert_eq!(end_with(9..60).await, 70);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_has_its_whole_time_again_after_a_refusal_at_another_server() {
        let (leases, lease) = (Leases::default(), Lease::new(10));
        leases.set(1, Some(lease));
        tokio::time::sleep(Duration::from_secs(7)).await;
        assert_eq!(leases.left(1, lease), Some(3));
        leases.set(NO_LEASE, None);
        assert_eq!(leases.left(1, lease), Some(10));
    }

    /// The leader ended them once the disks were back, before the renewals of other servers.
    #[tokio::test(start_paused = true)]
    async fn a_lease_has_its_whole_time_again_if_a_write_has_waited() {
        // The milliseconds of each write, and the seconds that the lease has then if it stays.
        let cases: [&[(u64, Option<i64>)]; 4] = [
            &[(10, None)],
            &[(90_000, Some(0)), (90_000, Some(0)), (10, Some(10)), (10, None)],
            &[(700, Some(10)), (700, None)],
            &[(9000, Some(10)), (9000, None)],
        ];
        for writes in cases {
            let (leases, lease) = (Leases::default(), Lease::new(10));
            leases.set(1, Some(lease));
            for (ms, left) in writes {
                tokio::time::sleep(Duration::from_secs(10)).await;
                let (mut due, write) = (vec![(1, lease)], Duration::from_millis(*ms));
                leases.spare_stalled(&mut due, tokio::time::sleep(write).map(Ok)).await;
                assert_eq!(leases.left(1, lease).filter(|_| due.is_empty()), *left, "{writes:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn so_has_one_whose_time_ends_during_that_write() {
        let (leases, [short, long]) = (Leases::default(), [2, 10].map(Lease::new));
        leases.set(1, Some(short));
        leases.set(2, Some(long));
        let write = tokio::time::sleep(Duration::from_secs(12)).map(Ok);
        leases.spare_stalled(&mut vec![(1, short)], write).await;
        assert_eq!(leases.left(2, long), Some(10));
    }

    /// It counted only if it fell into a read.
    #[tokio::test(start_paused = true)]
    async fn the_time_does_not_count_in_which_the_process_was_suspended() {
        let mut period = Contact::start(|| std::future::ready(Some(Renewals::Here))).period();
        period.changed().await.unwrap();
        tokio::time::advance(Duration::from_secs(3)).await;
        period.changed().await.unwrap();
        assert_eq!(period.borrow().stalled, Duration::from_millis(2500));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_is_left_to_the_leader_is_ended_here_a_little_later() {
        let (start, leases) = (Instant::now(), Leases::default());
        leases.set(1, Some(Lease::new(10)));
        let mut period = Contact::start(|| std::future::ready(Some(Renewals::Here))).period();
        period.wait_for(|period| !leases.due(*period, LEFT_TO_LEADER).is_empty()).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 11);
    }

    /// All three nodes ended the same thousands of leases, and held up each other and all writes.
    #[tokio::test(start_paused = true)]
    async fn it_is_left_longer_while_the_leader_ends_others() {
        for (others, expected) in [(0, 11), (50, 17), (1000, 40)] {
            let (start, leases) = (Instant::now(), Leases::default());
            (0..=others).for_each(|id| leases.set(id, Some(Lease::new(10))));
            let told = leases.clone();
            tokio::spawn(async move {
                for id in 1..=others {
                    tokio::time::sleep_until(
                        start + Duration::from_millis(10_000 + id as u64 * 99),
                    )
                    .await;
                    told.set(id, None);
                }
            });
            let mut period = Contact::start(|| std::future::ready(Some(Renewals::Here))).period();
            period.wait_for(|it| !leases.due(*it, leases.patience()).is_empty()).await.unwrap();
            assert_eq!(start.elapsed().as_secs(), expected);
        }
    }

    /// Leases ended while their renewals waited for a frozen leader.
    #[tokio::test(start_paused = true)]
    async fn the_time_does_not_count_in_which_a_read_has_waited() {
        let (start, leases) = (Instant::now(), Leases::default());
        leases.set(1, Some(Lease::new(10)));
        let read = move || async move {
            if start.elapsed().as_secs() == 8 {
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            Some(Renewals::Here)
        };
        let mut period = Contact::start(read).period();
        period.wait_for(|period| !leases.due(*period, Duration::ZERO).is_empty()).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 12);
    }

    /// An imported lease could end a moment after the first write, although it had just been
    /// renewed at etcd.
    #[tokio::test(start_paused = true)]
    async fn a_lease_has_its_whole_time_once_it_can_be_renewed_here() {
        assert_eq!(end_after(0..9, Some(Renewals::NotHere)).await, 19);
        assert_eq!(end_after(5..25, Some(Renewals::NotHere)).await, 35);
    }
}
