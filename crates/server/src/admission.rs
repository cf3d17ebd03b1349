//! Semaphores: each limits one resource that clients can make the server hold, and counts its use.
//!
//! A semaphore has no queue. A request above the limit is rejected with a retry delay, so an
//! overloaded server needs no more memory than a busy one, and finishes running calls at full
//! speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holm::Error;

/// Default retry delay: the time of a few fsyncs.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// A limit on a resource, and its current use.
#[derive(Debug)]
pub(crate) struct Semaphore {
    /// The name of the resource, for the message.
    what: &'static str,
    limit: usize,
    inside: AtomicUsize,
}

impl Semaphore {
    pub(crate) fn new(what: &'static str, limit: usize) -> Arc<Semaphore> {
        Arc::new(Semaphore { what, limit, inside: AtomicUsize::new(0) })
    }

    /// Reserves an amount until the pass is dropped.
    ///
    /// # Errors
    /// `Busy`.
    pub(crate) fn enter(self: &Arc<Semaphore>, amount: usize) -> Result<Permit, Error> {
        let before = self.inside.fetch_add(amount, Ordering::Relaxed);
        let pass = Permit { semaphore: self.clone(), amount };
        if before.saturating_add(amount) > self.limit {
            let what = format!("{before} {} of {}", self.what, self.limit);
            return Err(Error::Busy { what, retry_after: RETRY_AFTER });
        }
        Ok(pass)
    }

    /// Reserves an amount for work that can do without it, if half of the limit is left then.
    pub(crate) fn enter_if_spare(self: &Arc<Semaphore>, amount: usize) -> Option<Permit> {
        // Not by `enter`: a large amount in vain would have others refused meanwhile.
        let add = |inside: usize| inside.checked_add(amount).filter(|sum| *sum <= self.limit / 2);
        self.inside.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Permit { semaphore: self.clone(), amount })
    }

    /// Returns true if half of the limit is left.
    pub(crate) fn has_spare(&self) -> bool {
        self.inside() <= self.limit / 2
    }

    /// Returns a pass for nothing, which may grow.
    pub(crate) fn empty(self: &Arc<Semaphore>) -> Permit {
        Permit { semaphore: self.clone(), amount: 0 }
    }

    /// Returns the reserved amount.
    pub(crate) fn inside(&self) -> usize {
        self.inside.load(Ordering::Relaxed)
    }
}

/// A reservation; dropping it releases the amount.
#[derive(Debug)]
pub(crate) struct Permit {
    semaphore: Arc<Semaphore>,
    amount: usize,
}

impl Permit {
    /// Reserves an additional amount.
    ///
    /// # Errors
    /// `Busy`; the earlier reservation stays.
    pub(crate) fn grow(&mut self, amount: usize) -> Result<(), Error> {
        let mut more = self.semaphore.enter(amount)?;
        self.amount += std::mem::take(&mut more.amount);
        Ok(())
    }

    /// Reserves another amount instead.
    ///
    /// # Errors
    /// As [`Permit::grow`], if it is more.
    pub(crate) fn resize(&mut self, amount: usize) -> Result<(), Error> {
        if amount > self.amount {
            return self.grow(amount - self.amount);
        }
        self.semaphore.inside.fetch_sub(self.amount - amount, Ordering::Relaxed);
        self.amount = amount;
        Ok(())
    }

    /// Releases the amount before the pass is dropped.
    pub(crate) fn release(&mut self) {
        self.semaphore.inside.fetch_sub(std::mem::take(&mut self.amount), Ordering::Relaxed);
    }

    /// Returns the amount reserved by this pass.
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_lets_in_what_fits_and_forgets_who_left() {
        let semaphore = Semaphore::new("cats", 3);
        let two = semaphore.enter(2).unwrap();
        assert!(matches!(semaphore.enter(2), Err(Error::Busy { .. })));
        assert_eq!(semaphore.inside(), 2);
        drop(two);
        assert_eq!(semaphore.inside(), 0);
        let mut all = semaphore.enter(1).unwrap();
        all.grow(2).unwrap();
        assert!(matches!(all.grow(1), Err(Error::Busy { .. })));
        assert_eq!((semaphore.inside(), all.amount()), (3, 3));
        all.resize(1).unwrap();
        assert!(all.resize(4).is_err() && semaphore.enter_if_spare(1).is_none());
        assert_eq!((semaphore.inside(), all.amount()), (1, 1));
        drop(all);
        assert_eq!(semaphore.inside(), 0);
    }
}
