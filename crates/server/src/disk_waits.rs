//! Keeps the threads that serve connections from waiting for the disk.
//!
//! Reads run on those threads, because nearly all find their bytes in memory. Before one waits, its
//! thread hands its other tasks on ([`env::waiting`]). The calls of one connection share a task, so
//! gets also leave that first.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// Threads that wait for reads or work on a long request, a quarter of those that a runtime may
/// start. Further ones keep their tasks waiting.
static THREADS: Semaphore = Semaphore::const_new(128);

/// Gets that wait for the disk at once, enough to keep one busy. Others wait without a thread.
pub(crate) static GETS: Semaphore = Semaphore::const_new(64);

/// Prepares a new thread of the runtime.
pub(crate) fn prepare_thread() {
    env::waiting::wait_by(|read| in_place_if_room(read));
}

/// As [`in_place`], unless too many threads do that already.
pub(crate) fn in_place_if_room<R>(work: impl FnOnce() -> R) -> R {
    match THREADS.try_acquire() {
        Ok(_thread) => in_place(work),
        Err(_) => work(),
    }
}

/// Runs work that waits for the disk, while other threads take over the tasks of this one.
pub(crate) fn in_place<R>(work: impl FnOnce() -> R) -> R {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // The runtime has only this thread.
        _ => work(),
    }
}
