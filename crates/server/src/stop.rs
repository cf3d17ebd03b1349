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
//! At other times only a call ends whose client has stopped in a large message. That takes a part
//! of the memory for all answers.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Sleep;
use transaction::WAITING_BYTES_MAX;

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
    /// Time without progress after which a large message is given up.
    idle: Duration,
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
        Stop { begun, has_begun: false, listens, idle: host.limits.idle, stalled: None }
    }

    /// Returns `Ready` when the call must end.
    pub(crate) fn poll(&mut self, stall: Option<Stall>, cx: &mut Context<'_>) -> Poll<()> {
        if !self.has_begun && self.begun.as_mut().poll(cx).is_ready() {
            (self.has_begun, self.stalled) = (true, None);
        }
        let (sent, limit) = match stall {
            _ if self.has_begun && self.listens => return Poll::Ready(()),
            Some(stall) if self.has_begun => (stall.sent, STALL_MAX),
            Some(stall) if stall.left_bytes > WAITING_BYTES_MAX => (stall.sent, self.idle),
            _ => return Poll::Pending,
        };
        let until = match &mut self.stalled {
            Some((at, until)) if *at == sent => until,
            stalled => &mut stalled.insert((sent, Box::pin(tokio::time::sleep(limit)))).1,
        };
        until.as_mut().poll(cx)
    }
}
