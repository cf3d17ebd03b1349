//! The watches that are behind, whose past the server is [asked to keep](super::alive).
//!
//! A watch begins again at its position when a shard splits, moves or has another leader, and in a
//! shard whose next change has waited for long. What a node keeps for an open stream is of no use
//! then. And only the client knows that it is still reading what was sent long ago.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base::Timestamp;
use tokio::time::Instant;

/// Age of a position from which on it is reported. A server keeps at least a minute by itself.
const BEHIND: Duration = Duration::from_secs(15);

/// Time at one position after which a watch keeps no past.
const IDLE: Duration = Duration::from_secs(60);

/// The position of a watch, and when it got there.
#[derive(Default)]
pub(super) struct Place(Mutex<Option<(Timestamp, Instant)>>);

impl Place {
    pub(super) fn move_to(&self, position: Timestamp) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((position, Instant::now()));
    }

    fn if_read(&self) -> Option<Timestamp> {
        let (position, since) = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        (since.elapsed() < IDLE).then_some(position)
    }
}

/// The watches of a client.
#[derive(Default)]
pub(super) struct Watches(Mutex<Vec<Weak<Place>>>);

impl Watches {
    pub(super) fn add(&self) -> Arc<Place> {
        let place = Arc::default();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&place));
        place
    }

    /// Returns the positions of those that are behind, and are being read.
    pub(super) fn behind(&self) -> Vec<u64> {
        self.behind_at(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn behind_at(&self, time: Duration) -> Vec<u64> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|place| place.strong_count() > 0);
        let read = all.iter().filter_map(|place| place.upgrade()?.if_read());
        let behind = read.filter(|ts| Duration::from_millis(ts.wall_ms()) + BEHIND < time);
        behind.map(Timestamp::raw).take(protocol::ITEMS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_open_watches_are_reported_that_are_behind_and_read_on() {
        let (watches, ts) = (Watches::default(), |s: u64| Timestamp::from_parts(s * 1000, 0));
        let [paused, ended, slow, quick, _new] = [(); 5].map(|()| watches.add());
        paused.move_to(ts(1));
        tokio::time::advance(IDLE).await;
        for (place, second) in [(&ended, 2), (&slow, 3), (&quick, 95)] {
            place.move_to(ts(second));
        }
        drop(ended);
        assert_eq!(watches.behind_at(Duration::from_secs(100)), [ts(3).raw()]);
    }
}
