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
use super::nodes::{Lease, Node, Transport, Window};

/// Time after which a break of a stream counts as a new failure, so that the call's time limit
/// restarts.
const OPEN_LONG: Duration = Duration::from_secs(1);

/// An open streamed answer, and the server that sends it.
pub(crate) struct Open<M> {
    node: Arc<Node>,
    messages: Messages<M>,
    pub(super) window: Window,
    _lease: Lease,
}

impl<M: Send + Sync + 'static> Open<M> {
    /// Asks the same server once for the rest of the answer, with a wide window. Unless that
    /// begins, also if this is dropped, the open answer goes on.
    pub(super) async fn widen<F>(&mut self, send: impl FnOnce(Transport) -> F)
    where
        F: Future<Output = Answered<M>>,
    {
        if self.window == Window::Narrow
            && let Ok((way, lease)) = self.node.stream_transport(Window::Wide)
            && let Ok(mut rest) = send(way).await.map(Response::into_inner)
            && let Some(Ok(first)) = rest.next().await
        {
            self.messages = Box::pin(tokio_stream::once(Ok(first)).chain(rest));
            (self.window, self._lease) = (Window::Wide, lease);
        }
    }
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
pub(super) type Answered<M> = std::result::Result<Response<Messages<M>>, Status>;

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
                        let sent = node
                            .stream_transport(Window::Narrow)
                            .map(|(way, lease)| (send(way), lease));
                        let address = node.address.clone();
                        async move {
                            let (sent, lease) = sent.map_err(|error| to_status(&error))?;
                            Ok(sent.await?.map(|messages| (messages, lease, address)))
                        }
                    });
                    let (messages, _lease, address) = sent.await?;
                    // Another call may have turned to another server meanwhile.
                    let node = self.nodes.at(&address).unwrap_or_else(|| self.nodes.in_use());
                    open.insert(Open { node, messages, window: Window::Narrow, _lease })
                }
            };
            let asked = Instant::now();
            let limit = pending.patience.min(pending.left());
            let message = match patience {
                Patience::Answer => {
                    let message = timeout(limit, messages.next()).await;
                    message.map_err(|_| Meaning::silent(&node.address, limit))
                }
                Patience::Endless => tokio::select! {
                    biased;
                    message = messages.next() => Ok(message),
                    silent = self.deposed(node, patience) => Err(silent),
                },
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
                Err(silent) => silent,
            };
            let node = node.clone();
            *open = None;
            self.recover(pending, &node, failed).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use protocol::local::{Later, LocalServer, Opened};
    use protocol::v1;
    use protocol::v1::numbered_answer::Answer;
    use protocol::v1::numbered_call::Call;

    use super::*;
    use crate::Options;
    use crate::remote::failure::Whom;
    use crate::remote::tests::serve;

    /// A server in this process that takes no calls, and knows whether the other node leads.
    struct Knows(AtomicBool);

    impl LocalServer for Knows {
        fn is_open(&self) -> bool {
            false
        }

        fn leads(&self, _: &str) -> bool {
            self.0.load(Ordering::Relaxed)
        }

        fn doubt(&self, _: &str) {}

        fn ask(&self, _: Call) -> Later<(Answer, Option<v1::LedShard>)> {
            unreachable!("it is not open")
        }

        fn watch(&self, _: v1::WatchRequest) -> Later<Opened<v1::WatchResponse>> {
            unreachable!("it is not open")
        }

        fn scan(&self, _: v1::ScanRequest) -> Later<Opened<v1::ScanResponse>> {
            unreachable!("it is not open")
        }
    }

    #[tokio::test]
    async fn an_answer_goes_on_unless_the_one_with_a_wide_window_begins() {
        let node = Node::new("127.0.0.1:9", &Options::new()).unwrap();
        let messages: Messages<u8> = Box::pin(tokio_stream::iter([1, 2, 3].map(Ok)));
        let mut open = Open { node, messages, window: Window::Narrow, _lease: Lease::default() };
        let (busy, mut seen) = (|| Status::resource_exhausted("busy"), Vec::new());
        for answer in [Err(busy()), Ok(Err(busy())), Ok(Ok(13)), Ok(Ok(99))] {
            let rest = |first| Box::pin(tokio_stream::iter([first, Ok(14_u8)])) as Messages<u8>;
            open.widen(|_| async { answer.map(rest).map(Response::new) }).await;
            seen.push(open.messages.next().await.unwrap().unwrap());
        }
        assert_eq!(seen, [1, 2, 13, 14]);
    }

    /// It waited for the pings of its connection, seconds after writes had gone on.
    #[tokio::test]
    async fn a_watch_leaves_a_silent_node_once_that_leads_no_more() {
        let local = Arc::new(Knows(AtomicBool::new(true)));
        let (_server, remote) = serve(Options::new().local_server(local.clone())).await;
        remote.nodes.turn_to(Whom::Leader("127.0.0.1:9".into()), &remote.nodes.in_use());
        let messages: Messages<u8> = Box::pin(tokio_stream::pending());
        let silent = Open {
            node: remote.nodes.in_use(),
            messages,
            window: Window::Narrow,
            _lease: Lease::default(),
        };
        let (mut pending, mut open) = (remote.begin_call("watch"), Some(silent));
        let again =
            |_| async { Ok(Response::new(Box::pin(tokio_stream::once(Ok(7u8))) as Messages<u8>)) };
        let next = remote.next_message(&mut pending, &mut open, Patience::Endless, again);
        let mut next = std::pin::pin!(next);
        tokio::time::pause();
        assert!(timeout(Duration::from_secs(3), &mut next).await.is_err());
        local.0.store(false, Ordering::Relaxed);
        let next = timeout(Duration::from_secs(1), next).await;
        assert_eq!(next.expect("it stays").unwrap(), Some(7));
    }
}
