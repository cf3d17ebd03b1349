//! The threads and tasks that wait for locks. Each is woken alone: a lock goes to one of them, and
//! waking all would make each commit cost as much as the line is long.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::Waker;

use storage::sync::{Condvar, Mutex, MutexGuard, lock, wait};

use super::{Interrupt, LockTable, TransactionId};

/// If the lock table is locked too, that comes first.
#[derive(Default)]
pub(super) struct Waiters(Mutex<HashMap<TransactionId, Waiter>>);

#[derive(Clone)]
enum Waiter {
    Task(Waker),
    Thread(Arc<Condvar>, Option<Interrupt>),
}

impl Waiters {
    /// Lets this thread sleep until its transaction is woken, or less long.
    pub(super) fn sleep<'t>(
        &self,
        id: TransactionId,
        interrupt: Option<&Interrupt>,
        table: MutexGuard<'t, LockTable>,
    ) -> MutexGuard<'t, LockTable> {
        let woken = Arc::new(Condvar::new());
        lock(&self.0).insert(id, Waiter::Thread(woken.clone(), interrupt.cloned()));
        let table = wait(&woken, table);
        self.remove(id);
        table
    }

    pub(super) fn add_task(&self, id: TransactionId, waker: &Waker) {
        lock(&self.0).insert(id, Waiter::Task(waker.clone()));
    }

    pub(super) fn remove(&self, id: TransactionId) {
        lock(&self.0).remove(&id);
    }

    /// Wakes transactions whose request was decided.
    pub(super) fn wake(&self, decided: &[TransactionId]) {
        for id in decided {
            let mut all = lock(&self.0);
            let waiter = match all.get(id) {
                // It stays listed: it may have seen this decision, and be about to sleep again.
                thread @ Some(Waiter::Thread(..)) => thread.cloned(),
                _ => all.remove(id),
            };
            drop(all);
            match waiter {
                Some(Waiter::Thread(woken, _)) => woken.notify_one(),
                Some(Waiter::Task(waker)) => waker.wake(),
                None => {}
            }
        }
    }

    /// Wakes the threads whose interrupt is set.
    pub(super) fn wake_interrupted(&self) {
        for waiter in lock(&self.0).values() {
            match waiter {
                Waiter::Thread(woken, Some(interrupt)) if interrupt.is_set() => woken.notify_one(),
                _ => {}
            }
        }
    }

    pub(super) fn shrink_to_fit(&self) {
        lock(&self.0).shrink_to_fit();
    }

    #[cfg(all(test, not(shuttle)))]
    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }
}
