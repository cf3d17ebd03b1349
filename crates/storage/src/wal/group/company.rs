//! Threads that commit again and again are kept in one write.
//!
//! Left alone they form groups that take turns, and a quick disk syncs one write after the other.
//! So a leader waits until its batch has as many threads as the log had at the end of the last
//! write:
//!
//! ```text
//!   in turns    write [1 2 3]  [4 5 6]  [1 2 3]  [4 5 6]
//!   together    write [1 2 3] . . [1 2 3 4 5 6] . . [1 2 3 4 5 6]        . the leader waits
//! ```
//!
//! That pays if the others are back sooner than a write takes. So the leader yields for the time of
//! one write, or of two while another write is under way. Time is lost if the others do not come,
//! or if a thread that computes keeps the processor; both have a budget ([`Losses`]). With 8
//! threads and writes of 90 µs there are a quarter more commits, each for less processor time.

use std::ops::Range;
use std::time::Duration;

use super::Wal;
use super::gather::Losses;
use super::queue::Queue;
use crate::sync::{MutexGuard, lock, scheduler_time, yield_now};

/// The times of a write at which leaders wait. Below, a thread takes longer to wake. Above, the
/// leader would keep a processor busy for long, and such disks mostly take several writes at once.
const WRITE_TIMES: Range<Duration> = Duration::from_micros(25)..Duration::from_micros(300);

/// The threads that wait for the log.
#[derive(Default)]
pub(super) struct Company {
    /// Their number in the filling batch, and in the writes under way.
    filling: u64,
    writing: u64,
    /// Both together, when the last write ended.
    expected: u64,
    /// The usual time of a write.
    write_time: Duration,
    losses: Losses,
}

impl Company {
    /// Counts a thread that waits for the filling batch.
    pub(super) fn join(&mut self) {
        self.filling += 1;
    }

    /// Returns the number of threads of the filling batch, which is written now.
    pub(super) fn begin_write(&mut self) -> u64 {
        self.writing += self.filling;
        std::mem::take(&mut self.filling)
    }

    /// Records the end of a write for so many threads.
    pub(super) fn end_write(&mut self, threads: u64, took: Duration) {
        self.expected = self.filling + self.writing;
        self.writing -= threads;
        // One write that stalls does not make the disk a slow one.
        let took = took.min(2 * self.write_time + Duration::from_micros(10));
        self.write_time = (7 * self.write_time + took) / 8;
    }

    fn is_complete(&self) -> bool {
        // A leader is not counted if it has led before, for the same record.
        self.filling.max(1) >= self.expected
    }

    /// Returns until when a leader waits for the others, if it does.
    fn waits_until(&self, now: Duration) -> Option<Duration> {
        let may_wait = WRITE_TIMES.contains(&self.write_time) && self.losses.allow_more(now);
        let writes = 1 + u32::from(self.writing > 0);
        (may_wait && !self.is_complete()).then(|| now + writes * self.write_time)
    }

    /// Records a wait that was to end at `until`. A thread that computes may have kept the
    /// processor for much longer, and that is lost even if all others have come.
    fn end_wait(&mut self, began: Duration, until: Duration, ended: Duration) {
        let lost_from = if self.is_complete() { until } else { began };
        self.losses.add(began, ended.saturating_sub(lost_from));
    }
}

impl Wal {
    /// Waits for the threads that are expected in the filling batch.
    pub(super) fn await_company<'a>(
        &'a self,
        mut queue: MutexGuard<'a, Queue>,
    ) -> MutexGuard<'a, Queue> {
        let began = scheduler_time();
        let until = queue.company.waits_until(began).filter(|_| queue.losses.allow_more(began));
        let Some(until) = until else { return queue };
        let mut now = began;
        while now < until && !queue.company.is_complete() {
            drop(queue);
            yield_now();
            now = scheduler_time();
            queue = lock(&self.queue);
        }
        queue.company.end_wait(began, until, now);
        queue
    }
}

#[cfg(test)]
mod tests {
    use env::SeededRandom;

    use super::*;

    /// Plays a second in steps of 1 µs, on a disk that takes one write at a time. Each thread
    /// pauses between its commits. Returns their number, and for how many µs leaders have waited.
    fn play(threads: usize, write_us: u64, mut pause_us: impl FnMut() -> u64) -> (u64, u64) {
        let (mut company, mut commits, mut waited) = (Company::default(), 0, 0);
        let mut back_at = Vec::from_iter((0..threads).map(|_| pause_us()));
        let (mut write, mut wait) = (None, None);
        for us in 0..1_000_000 {
            let now = Duration::from_micros(us);
            if let Some((threads, _)) = write.take_if(|(_, end)| *end == us) {
                company.end_write(threads, Duration::from_micros(write_us));
                back_at.extend((0..threads).map(|_| us + pause_us()));
                commits += threads;
            }
            back_at.extract_if(.., |at| *at <= us).for_each(|_| company.join());
            if write.is_some() || company.filling == 0 {
                continue;
            }
            let (began, until) = *wait.get_or_insert_with(|| (now, company.waits_until(now)));
            if until.is_some_and(|until| now < until) && !company.is_complete() {
                waited += 1;
                continue;
            }
            company.end_wait(began, until.unwrap_or(began), now);
            (write, wait) = (Some((company.begin_write(), us + write_us)), None);
        }
        (commits, waited)
    }

    /// In turns there would be 40,000.
    #[test]
    fn threads_that_are_back_soon_share_each_write() {
        let mut random = SeededRandom::new(7);
        let (commits, _) = play(8, 100, || 5 + random.next_u64() % 35);
        assert!(commits > 55_000, "{commits}");
    }

    #[test]
    fn nobody_waits_alone_or_for_a_slow_disk_or_for_memory() {
        assert_eq!(play(1, 100, || 20).1, 0);
        let mut random = SeededRandom::new(7);
        assert_eq!(play(8, 10, || random.next_u64() % 5).1, 0);
        let (_, waited) = play(8, 1000, || 5 + random.next_u64() % 35);
        assert!(waited < 2000, "{waited} µs, until it is known to be slow");
    }

    /// On a busy machine a third of the commits was lost.
    #[test]
    fn a_wait_that_a_busy_processor_prolongs_is_lost_though_all_have_come() {
        let (mut company, mut now, mut waits) = (Company::default(), Duration::ZERO, 0);
        let (write, slice) = (Duration::from_micros(100), Duration::from_millis(4));
        while now < Duration::from_secs(10) {
            company.join();
            let (began, until) = (now, company.waits_until(now));
            company.join();
            if let Some(until) = until {
                (now, waits) = (now + slice, waits + 1);
                company.end_wait(began, until, now);
            }
            let threads = company.begin_write();
            company.end_write(threads, write);
            now += write;
        }
        assert!((50..100).contains(&waits), "{waits}");
    }

    #[test]
    fn threads_that_come_at_random_lose_little_time() {
        for (threads, longest_us) in [(2, 400), (8, 400), (8, 4000), (64, 4000), (64, 40_000)] {
            let mut random = SeededRandom::new(7);
            let (_, waited) = play(threads, 100, || random.next_u64() % longest_us);
            assert!(waited < 80_000, "{waited} µs with {threads} threads, {longest_us}");
        }
    }
}
