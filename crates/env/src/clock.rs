//! Wall time in milliseconds, for times that people read: the wall part of timestamps, and the
//! retention. Nothing is ordered by it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The wall time. It may stand still, jump, and run backwards; no code may depend on its order.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;

    /// Returns the time since some fixed moment, in milliseconds, including time while the machine
    /// was suspended, and unaffected by changes of the wall time. A clock without such a source
    /// returns the wall time.
    fn passed_ms(&self) -> u64 {
        self.wall_ms()
    }

    /// Waits. A transaction waits like this after a conflict before it is retried.
    fn pause(&self, how_long: Duration);
}

/// The clock of the system.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        // A clock set before 1970 reads as 0: timestamps count on from the last one anyway.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }

    // `Instant` stands still while the machine is suspended.
    #[cfg(target_os = "linux")]
    fn passed_ms(&self) -> u64 {
        let since = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        since.tv_sec as u64 * 1000 + since.tv_nsec as u64 / 1_000_000
    }

    fn pause(&self, how_long: Duration) {
        std::thread::sleep(how_long);
    }
}

/// A clock that changes only by [`ManualClock::set`] and [`ManualClock::advance`]. Clones share the
/// time.
#[derive(Debug, Default, Clone)]
pub struct ManualClock {
    wall_ms: Arc<AtomicU64>,
    passed_ms: Arc<AtomicU64>,
}

impl ManualClock {
    /// Returns a clock that shows `wall_ms`.
    pub fn new(wall_ms: u64) -> ManualClock {
        let clock = ManualClock::default();
        clock.set(wall_ms);
        clock
    }

    /// Sets the wall time, in either direction, without letting time pass.
    pub fn set(&self, wall_ms: u64) {
        self.wall_ms.store(wall_ms, Ordering::SeqCst);
    }

    /// Lets time pass.
    pub fn advance(&self, ms: u64) {
        self.passed_ms.fetch_add(ms, Ordering::SeqCst);
        self.wall_ms.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::SeqCst)
    }

    fn passed_ms(&self) -> u64 {
        self.passed_ms.load(Ordering::SeqCst)
    }

    fn pause(&self, how_long: Duration) {
        self.advance(how_long.as_millis() as u64);
        std::thread::yield_now();
    }
}

/// Returns the real time since the first call, also beside a simulated [`Clock`]. It may decide
/// when a thread gives way to others, and nothing else.
pub fn scheduler_time() -> Duration {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    FIRST.elapsed()
}
