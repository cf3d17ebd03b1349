//! The locks and atomics of the commit path: those of the standard library, or shuttle's when a
//! test explores the schedules (`scripts/shuttle`).

#[cfg(not(shuttle))]
pub use std::sync::{
    Condvar, Mutex, MutexGuard,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence},
};

#[cfg(shuttle)]
pub use shuttle::sync::{
    Condvar, Mutex, MutexGuard,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence},
};

#[cfg(not(shuttle))]
pub use std::thread::{Thread, current as current_thread, park, yield_now};

#[cfg(shuttle)]
pub use shuttle::thread::{Thread, current as current_thread, park, yield_now};

use std::sync::PoisonError;
use std::time::Duration;

/// Returns the time by which yields are measured. It stands still in a schedule that is replayed.
pub(crate) fn scheduler_time() -> Duration {
    if cfg!(shuttle) { Duration::ZERO } else { env::clock::scheduler_time() }
}

/// Locks, ignoring poison. A panic while the lock was held has already been reported, and the queue
/// behind the lock is consistent after every step of a change.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits for a notification.
pub fn wait<'a, T>(condvar: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
    condvar.wait(guard).unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, not(shuttle)))]
pub(crate) use std::thread::spawn;

#[cfg(all(test, shuttle))]
pub(crate) use shuttle::thread::spawn;
