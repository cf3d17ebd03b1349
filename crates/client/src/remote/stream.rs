//! Streamed answers. If the connection breaks, the request is sent again for the rest of the
//! answer; the caller makes that request.

use std::sync::Arc;
use std::time::Duration;

use protocol::error::to_status;
use protocol::local::Messages;
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;
use tonic::{Response, Status, Streaming};
use types::Result;

use super::Remote;
use super::call::Pending;
use super::failure::Meaning;
use super::nodes::{Lease, Node, Transport};

/// Time after which a break of a stream counts as a new failure, so that the call's time limit
/// restarts.
const OPEN_LONG: Duration = Duration::from_secs(1);

/// An open streamed answer, and the server that sends it.
pub(crate) struct Open<M> {
    node: Arc<Node>,
    messages: Messages<M>,
    _lease: Lease,
}

/// Time limit for the next message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// The limit of any answer.
    Answer,
    /// No limit: the message is sent when there is something to report.
    Endless,
}

/// A streamed answer, or the reason why there is none.
type Answered<M> = std::result::Result<Response<Messages<M>>, Status>;

/// Returns the messages that a connection receives.
pub(super) fn received<M: Send + 'static>(
    answer: std::result::Result<Response<Streaming<M>>, Status>,
) -> Answered<M> {
    answer.map(|answer| answer.map(|messages| Box::pin(messages) as Messages<M>))
}

impl Remote {
    /// Returns the next message, or `None` after the last one. `send` requests the missing part.
    pub(super) async fn next_message<M, F>(
        &self,
        pending: &mut Pending<'_>,
        open: &mut Option<Open<M>>,
        patience: Patience,
        mut send: impl FnMut(Transport) -> F,
    ) -> Result<Option<M>>
    where
        F: Future<Output = Answered<M>>,
    {
        loop {
            let Open { node, messages, .. } = match open {
                Some(open) => open,
                None => {
                    let sent = self.attempt(pending, |node| {
                        let sent = node.stream_transport().map(|(way, lease)| (send(way), lease));
                        let address = node.address.clone();
                        async move {
                            let (sent, lease) = sent.map_err(|error| to_status(&error))?;
                            Ok(sent.await?.map(|messages| (messages, lease, address)))
                        }
                    });
                    let (messages, _lease, address) = sent.await?;
                    // Another call may have turned to another server meanwhile.
                    let node = self.nodes.at(&address).unwrap_or_else(|| self.nodes.in_use());
                    open.insert(Open { node, messages, _lease })
                }
            };
            let asked = Instant::now();
            let limit = pending.patience.min(pending.left());
            let message = match patience {
                Patience::Answer => timeout(limit, messages.next()).await,
                Patience::Endless => Ok(messages.next().await),
            };
            // However a stream ends that was open for long, the next one has all the time.
            if asked.elapsed() > OPEN_LONG
                && patience == Patience::Endless
                && !matches!(message, Ok(Some(Ok(_))))
            {
                pending.begin_anew();
            }
            let failed = match message {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(message))) => return Ok(Some(message)),
                Ok(Some(Err(status))) => self.failed_at(node, &status),
                Err(_) => Meaning::silent(&node.address, limit),
            };
            let node = node.clone();
            *open = None;
            self.recover(pending, &node, failed).await?;
        }
    }
}
