//! Keeps a request of many megabytes from holding up all connections.
//!
//! Decoding and ordering one takes up to a second without a pause. If that happens on the thread
//! that last waited for the sockets, no other thread of the runtime looks at them meanwhile.
//!
//! ```text
//!   the last bytes arrive ──► the call yields ──► its thread hands its tasks on ──► the work
//! ```
//!
//! Only that one step of the call is run so: later ones are short, and may be thousands.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk_waits::in_place_if_room;

/// Size in bytes from which a request is long. Receiving it costs more than a change of threads.
const LONG_BYTES: usize = 1 << 20;

/// Counts the bytes of a request as they arrive.
#[derive(Default)]
pub(crate) struct Arrival {
    /// The bytes of a long request that are missing; 0 for any other.
    left: usize,
    /// Set once they are there, if a call is run by [`Arrival::watched`].
    is_whole: Option<Arc<AtomicBool>>,
}

impl Arrival {
    /// Notes the size of the request in bytes.
    pub(crate) fn expect(&mut self, bytes: usize) {
        self.left = if bytes >= LONG_BYTES { bytes } else { 0 };
    }

    /// Counts more bytes. Returns true if the call has to yield before it gets them.
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        let is_last = (1..=bytes).contains(&self.left);
        self.left = self.left.saturating_sub(bytes);
        let watched = self.is_whole.as_ref().filter(|_| is_last);
        watched.inspect(|is_whole| is_whole.store(true, Ordering::Relaxed)).is_some()
    }

    /// Returns what runs the call that reads the request.
    pub(crate) fn watched(&mut self) -> Watcher {
        Watcher(self.is_whole.insert(Arc::default()).clone())
    }
}

/// Knows when a long request has arrived.
pub(crate) struct Watcher(Arc<AtomicBool>);

impl Watcher {
    /// Runs a call.
    pub(crate) async fn run<T>(self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        poll_fn(|cx| match self.0.swap(false, Ordering::Relaxed) {
            true => in_place_if_room(|| call.as_mut().poll(cx)),
            false => call.as_mut().poll(cx),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_call_yields_only_before_the_last_part_of_a_long_request() {
        let yields = |parts: &[usize]| {
            let mut arrival = Arrival::default();
            let _watcher = arrival.watched();
            arrival.expect(parts.iter().sum());
            Vec::from_iter(parts.iter().chain(&[0, 9]).map(|bytes| u8::from(arrival.add(*bytes))))
        };
        assert_eq!(yields(&[LONG_BYTES]), [1, 0, 0]);
        assert_eq!(yields(&[LONG_BYTES, 0, 7, 1]), [0, 0, 0, 1, 0, 0]);
        assert_eq!(yields(&[LONG_BYTES - 2, 1]), [0, 0, 0, 0]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_the_work_on_a_long_request() {
        let mut arrival = Arrival::default();
        let call = arrival.watched().run(async move {
            arrival.expect(LONG_BYTES);
            arrival.add(LONG_BYTES);
            tokio::task::yield_now().await;
            let (tell, told) = mpsc::channel();
            tokio::spawn(async move { tell.send(()) });
            // The time limit only ends a test that fails.
            told.recv_timeout(Duration::from_secs(60))
        });
        assert_eq!(tokio::spawn(call).await.unwrap(), Ok(()));
    }
}
