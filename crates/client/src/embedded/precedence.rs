//! Precedence for a batch that keeps losing conflicts in its ranges: new writers wait until it is
//! done, for a limited time. A server does the same, and tells the ranges apart. In this process a
//! batch waits for no network, so all writers do.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use types::Retry;

/// Until when a batch has precedence, if one has. The clones of a database share it.
#[derive(Clone, Default)]
pub(crate) struct Precedence(watch::Sender<Option<Instant>>);

/// Ends a precedence when it is dropped, unless that was taken again meanwhile.
pub(super) struct Taken<'p>(&'p Precedence, Instant);

impl Precedence {
    pub(super) fn take(&self) -> Taken<'_> {
        let mut until = Instant::now() + Retry::PRECEDENCE_TIME;
        self.0.send_modify(|known| {
            // It tells one from the next, also if the clock stands still.
            until = known.map_or(until, |known| until.max(known + Duration::from_nanos(1)));
            *known = Some(until);
        });
        Taken(self, until)
    }

    /// Waits for the batch that has precedence now.
    pub(super) async fn give_way(&self) {
        let Some(until) = *self.0.borrow() else { return };
        // The writer goes on either way.
        _ = timeout_at(until, self.0.subscribe().wait_for(Option::is_none)).await;
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        let Taken(Precedence(known), own) = self;
        known.send_if_modified(|known| known.take_if(|until| until == own).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_writer_waits_for_the_last_attempt_but_not_for_one_that_stalls() {
        let precedence = Precedence::default();
        let waited = async || {
            let began = Instant::now();
            precedence.give_way().await;
            began.elapsed().as_secs()
        };
        let (first, _stalled) = (precedence.take(), precedence.take());
        drop(first);
        assert_eq!([waited().await, waited().await], [1, 0]);
        let last = precedence.take();
        assert_eq!(tokio::join!(waited(), async { drop(last) }).0, 0);
    }
}
