//! Releases resources that idle clients hold.
//!
//! ```text
//!   in use ── idle for a minute ──► released        used again ──► created again
//! ```
//!
//! A scan prevents the versions at its timestamp from being collected, and a watch holds changes
//! that were not sent yet. A client that stops reading would hold them for ever. They are therefore
//! lent here, and taken back when idle. A client that continues gets new ones, as long as the
//! history is kept.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError, Weak};
use std::time::Duration;

use tokio::time::Instant;

/// All loans.
pub(crate) struct IdleTimeouts {
    all: Mutex<Vec<Weak<dyn GiveUp>>>,
    patience: Duration,
}

/// A lent resource.
pub(crate) struct Lent<T>(Arc<Mutex<Loan<T>>>);

impl<T> Clone for Lent<T> {
    fn clone(&self) -> Lent<T> {
        Lent(self.0.clone())
    }
}

struct Loan<T> {
    thing: Option<T>,
    /// When the resource is taken back.
    until: Instant,
}

trait GiveUp: Send + Sync {
    fn give_up(&self, now: Instant);
}

impl<T: Send> GiveUp for Mutex<Loan<T>> {
    fn give_up(&self, now: Instant) {
        let mut loan = match self.try_lock() {
            Ok(loan) => loan,
            Err(TryLockError::Poisoned(loan)) => loan.into_inner(),
            // It is in use, perhaps for long.
            Err(TryLockError::WouldBlock) => return,
        };
        if loan.until <= now {
            let thing = loan.thing.take();
            // Dropping it may take a while, so the lock is released first.
            drop(loan);
            drop(thing);
        }
    }
}

impl IdleTimeouts {
    pub(crate) fn new(patience: Duration) -> IdleTimeouts {
        IdleTimeouts { all: Mutex::default(), patience }
    }

    /// Lends a resource until it has been idle for too long.
    pub(crate) fn lend<T: Send + 'static>(&self, thing: T) -> Lent<T> {
        let until = Instant::now() + self.patience;
        let loan = Arc::new(Mutex::new(Loan { thing: Some(thing), until }));
        let known: Arc<dyn GiveUp> = loan.clone();
        self.lock().push(Arc::downgrade(&known));
        Lent(loan)
    }

    /// Uses a lent resource, and creates it again if it was taken back. A client that is not idle
    /// uses it again `within` some time, even if it only waits for new data.
    ///
    /// # Errors
    /// The error of `make`.
    pub(crate) fn with<T, R, E>(
        &self,
        lent: &Lent<T>,
        within: Duration,
        make: impl FnOnce() -> Result<T, E>,
        use_it: impl FnOnce(&mut T) -> R,
    ) -> Result<R, E> {
        let mut loan = lent.0.lock().unwrap_or_else(PoisonError::into_inner);
        if loan.thing.is_none() {
            loan.thing = Some(make()?);
        }
        let thing = loan.thing.as_mut().expect("it was there or has just been made");
        let result = use_it(thing);
        loan.until = Instant::now() + within + self.patience;
        Ok(result)
    }

    /// Takes back idle resources.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut in_use = Vec::new();
        self.lock().retain(|loan| {
            let loan = loan.upgrade();
            let is_there = loan.is_some();
            in_use.extend(loan);
            is_there
        });
        in_use.iter().for_each(|loan| loan.give_up(now));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<dyn GiveUp>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_nobody_uses_is_taken_back_and_made_anew() {
        let idle = IdleTimeouts::new(Duration::from_secs(60));
        let lent = idle.lend(1);
        let read = |within| {
            idle.with(&lent, Duration::from_secs(within), || Ok::<_, ()>(2), |it| *it).unwrap()
        };
        tokio::time::advance(Duration::from_secs(59)).await;
        idle.sweep(Instant::now());
        assert_eq!(read(541), 1);
        tokio::time::advance(Duration::from_secs(600)).await;
        idle.sweep(Instant::now());
        assert_eq!(read(5), 1, "its client was waiting");
        tokio::time::advance(Duration::from_secs(65)).await;
        idle.sweep(Instant::now());
        assert_eq!(read(0), 2);
        drop(lent);
        idle.sweep(Instant::now());
        assert!(idle.lock().is_empty());
    }
}
