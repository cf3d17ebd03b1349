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
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(20);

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
        self.add_up_to(amount, self.limit / 2).then(|| Permit { semaphore: self.clone(), amount })
    }

    /// Adds an amount unless the sum is too high. Not by `enter`, because a large amount in vain
    /// would have others refused meanwhile.
    fn add_up_to(&self, amount: usize, most: usize) -> bool {
        let add = |inside: usize| inside.checked_add(amount).filter(|sum| *sum <= most);
        self.inside.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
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

    /// Reserves another amount instead, for work that can do without it: more only if a quarter of
    /// the limit is left then. Returns false if it stays as it was.
    pub(crate) fn resize_if_ample(&mut self, amount: usize) -> bool {
        let semaphore = &self.semaphore;
        if amount <= self.amount {
            semaphore.inside.fetch_sub(self.amount - amount, Ordering::Relaxed);
        } else if !semaphore.add_up_to(amount - self.amount, semaphore.limit / 4 * 3) {
            return false;
        }
        self.amount = amount;
        true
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
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_gate_lets_in_what_fits_and_forgets_who_left() {
        let semaphore = Semaphore::new("cats", 3);
        let two = semaphore.enter(2).unwrap();
        assert_matches!(semaphore.enter(2), Err(Error::Busy { .. }));
        assert_eq!(semaphore.inside(), 2);
        drop(two);
        assert_eq!(semaphore.inside(), 0);
        let mut all = semaphore.enter(1).unwrap();
        all.grow(2).unwrap();
        assert_matches!(all.grow(1), Err(Error::Busy { .. }));
        assert_eq!((semaphore.inside(), all.amount()), (3, 3));
        drop(all);
        assert_eq!(semaphore.inside(), 0);
    }

    #[test]
    fn work_that_can_do_without_leaves_a_part_to_others() {
        let semaphore = Semaphore::new("bytes", 8);
        assert!(semaphore.enter_if_spare(5).is_none());
        let mut held = semaphore.enter_if_spare(4).unwrap();
        assert_eq!([7, 6, 1].map(|amount| held.resize_if_ample(amount)), [false, true, true]);
        assert_eq!((semaphore.inside(), held.amount()), (1, 1));
    }
}
