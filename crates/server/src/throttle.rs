//! Throttling of clients that write faster than the disk: each is asked to pause, and its writes
//! are delayed if it does not.
//!
//! The library returns the pause with each commit. Clients are identified by the number in their
//! transaction ids. There are a few hundred slots; two clients that share a slot also share their
//! pauses, which costs one of them a little time and the server nothing.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Number of slots, in bits: more than there are clients that write to an overloaded disk at once.
const SLOT_BITS: u32 = 8;
const SLOTS: usize = 1 << SLOT_BITS;

/// The end of each client's pause.
pub(crate) struct Throttle {
    began: Instant,
    /// In microseconds since `began`; 0 without a pause. Allocated for the first pause, because
    /// each shard has a throttle.
    until_us: OnceLock<Box<[AtomicU64; SLOTS]>>,
}

impl Throttle {
    pub(crate) fn new() -> Throttle {
        Throttle { began: Instant::now(), until_us: OnceLock::new() }
    }

    /// Records that a client was asked to pause.
    pub(crate) fn ask(&self, client: u64, pause: Duration) {
        if !pause.is_zero() {
            let until_us = (self.began.elapsed() + pause).as_micros() as u64;
            let slots =
                self.until_us.get_or_init(|| Box::new([const { AtomicU64::new(0) }; SLOTS]));
            slots[slot(client)].fetch_max(until_us, Ordering::Relaxed);
        }
    }

    /// Returns the rest of a client's pause.
    pub(crate) fn left(&self, client: u64) -> Option<Duration> {
        let place = &self.until_us.get()?[slot(client)];
        let until_us = place.load(Ordering::Relaxed);
        if until_us == 0 {
            return None;
        }
        let left = Duration::from_micros(until_us).checked_sub(self.began.elapsed());
        if left.is_none() {
            // Fails if the client has just been asked for another pause, which is then kept.
            let _ = place.compare_exchange(until_us, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
        left
    }
}

/// Returns the slot of a client.
fn slot(client: u64) -> usize {
    // The upper bits of a product depend on all bits of its factors.
    (client.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_was_asked_to_rest_has_time_left_and_others_have_not() {
        let throttle = Throttle::new();
        assert_eq!(throttle.left(1), None);
        throttle.ask(1, Duration::from_secs(3600));
        throttle.ask(1, Duration::from_secs(60));
        assert!(throttle.left(1).unwrap() > Duration::from_secs(3000));
        assert_eq!(throttle.left(2), None);
    }
}
