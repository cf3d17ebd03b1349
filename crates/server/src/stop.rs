//! How the server ends the calls that may take long. In a shutdown:
//!
//! ```text
//!   call                 examples                            ends
//!   ──────────────────   ─────────────────────────────────   ──────────────────────────────
//!   waits for events     Watch, health, reflection           at once
//!   reads, but its       a scan behind a pager               after a while without progress
//!   client takes nothing
//!   in progress          a scan that is read, a commit       by itself, or after `drain`
//! ```
//!
//! Each call gets a status after which clients retry on another server, or on this one when it is
//! back. A watch and a scan then resume where they were.
//!
//! At other times only a call ends whose client has stopped reading, and keeps memory that other
//! answers need: in a large message, or while more than half of that memory is taken.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Sleep;
use transaction::WAITING_BYTES_MAX;

use crate::admission::Semaphore;
use crate::host::Host;
use crate::service::Service;

/// Time without progress after which a shutdown ends a read.
const STALL_MAX: Duration = Duration::from_secs(3);

/// The methods that wait for events.
const LISTENING: [&str; 2] = ["/holm.v1.Database/Watch", "/holm.v1.Cluster/Feed"];

/// The prefix of the methods that work for clients. All others report on the server.
const WORKING: &str = "/holm.v1.";

/// A call whose client takes no more data.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stall {
    /// Amount sent so far.
    pub(crate) sent: u64,
    /// What is left of the current message.
    pub(crate) left_bytes: usize,
}

/// Decides when the server ends a call.
pub(crate) struct Stop {
    /// Resolves when the shutdown begins.
    begun: Pin<Box<dyn Future<Output = ()> + Send>>,
    has_begun: bool,
    listens: bool,
    /// Time without progress after which a call may have to give its memory back.
    idle: Duration,
    answer_bytes: Arc<Semaphore>,
    /// Amount sent when the client last took data, and the time limit since then.
    stalled: Option<(u64, Pin<Box<Sleep>>)>,
}

impl Stop {
    /// `service` is the service that the call reads from, if this server has the database: it may
    /// stop before the server does.
    pub(crate) fn new(path: &str, host: &Host, service: Option<&Service>) -> Stop {
        let mut accepts = host.health.accepts();
        let mut is_current = service.map(Service::is_current);
        let begun = Box::pin(async move {
            let retired = async {
                match &mut is_current {
                    Some(is_current) => _ = is_current.wait_for(|is_current| !is_current).await,
                    None => std::future::pending().await,
                }
            };
            // Either one also resolves if the server is dropped.
            tokio::select! {
                _ = accepts.wait_for(|accepts| !accepts) => {}
                () = retired => {}
            }
        });
        let listens = LISTENING.contains(&path) || !path.starts_with(WORKING);
        let answer_bytes = host.semaphores.response_bytes.clone();
        Stop {
            begun,
            has_begun: false,
            listens,
            idle: host.limits.idle,
            answer_bytes,
            stalled: None,
        }
    }

    /// Returns `Ready` when the call must end.
    pub(crate) fn poll(&mut self, stall: Option<Stall>, cx: &mut Context<'_>) -> Poll<()> {
        if !self.has_begun && self.begun.as_mut().poll(cx).is_ready() {
            (self.has_begun, self.stalled) = (true, None);
        }
        let (Stall { sent, left_bytes }, limit) = match stall {
            _ if self.has_begun && self.listens => return Poll::Ready(()),
            Some(stall) if self.has_begun => (stall, STALL_MAX),
            Some(stall) => (stall, self.idle),
            None => return Poll::Pending,
        };
        let until = match &mut self.stalled {
            Some((at, until)) if *at == sent => until,
            stalled => &mut stalled.insert((sent, Box::pin(tokio::time::sleep(limit)))).1,
        };
        loop {
            ready!(until.as_mut().poll(cx));
            if self.has_begun || left_bytes > WAITING_BYTES_MAX || !self.answer_bytes.has_spare() {
                return Poll::Ready(());
            }
            until.set(tokio::time::sleep(STALL_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;
    use crate::ServerOptions;
    use crate::health::Health;

    /// With 44 scans that were not read, large values were refused for ever.
    #[tokio::test(start_paused = true)]
    async fn a_call_that_is_not_read_ends_only_if_the_memory_for_answers_is_short() {
        let (host, _gone) = Host::new(
            &ServerOptions::new(),
            Default::default(),
            String::new(),
            Arc::new(Health::new()),
        );
        let mut stop = Stop::new("/holm.v1.Database/Scan", &host, None);
        let mut ends = async |sent, seconds| {
            let ended = poll_fn(|cx| stop.poll(Some(Stall { sent, left_bytes: 4 << 20 }), cx));
            timeout(Duration::from_secs(seconds), ended).await.is_ok()
        };
        assert!(!ends(1, 600).await);
        let _taken = host.semaphores.response_bytes.enter(200 << 20).unwrap();
        assert_eq!([ends(1, 4).await, ends(2, 59).await, ends(2, 2).await], [true, false, true]);
    }
}
