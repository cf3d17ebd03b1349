//! Pings an idle connection to find out whether the client is still there.
//!
//! Another node is given up much sooner than a client. It has the calls of many clients, which go
//! on through other nodes. Meanwhile its calls would get locks one after the other, each for a
//! lease, and keep places for watches and memory for answers.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep, sleep};

/// Maximum size of a frame with its header. A client that has sent this many bytes is sending
/// complete frames.
const FRAME_BYTES: u64 = (16 << 10) + 9;

/// What a node is held to. Any byte shows that it is there, even if the ping waits behind answers.
const OF_NODE: Rule =
    Rule { every: Duration::from_secs(2), patience: Duration::from_secs(3), bytes: 1 };

/// When the other end counts as gone.
#[derive(Clone, Copy)]
struct Rule {
    /// Time without a call after which it is pinged.
    every: Duration,
    /// Time limit for the answer.
    patience: Duration,
    /// It gets that time again if it has sent so many bytes, behind which the answer may be queued.
    bytes: u64,
}

/// The pings of one connection.
pub(crate) struct Pings {
    pings: PingPong,
    rule: Rule,
    /// Ends with the next ping, or with the time limit for its answer.
    timer: Pin<Box<Sleep>>,
    /// Bytes received on the connection.
    received: Arc<AtomicU64>,
    /// The value of `received` when the wait for an answer began.
    asked_at: Option<u64>,
    /// True if a call has arrived since the timer was set.
    pub(crate) is_heard: bool,
}

impl Pings {
    pub(crate) fn new(pings: PingPong, every: Duration, received: Arc<AtomicU64>) -> Pings {
        let rule = Rule { every, patience: every / 2, bytes: FRAME_BYTES };
        let timer = Box::pin(sleep(every));
        Pings { pings, rule, timer, received, asked_at: None, is_heard: false }
    }

    /// Takes the other end for a node from now on.
    pub(crate) fn expect_node(&mut self, cx: &mut Context<'_>) {
        if self.rule.every > OF_NODE.every {
            self.rule = OF_NODE;
            self.wait(OF_NODE.every);
            // The next poll has the timer wake the connection.
            cx.waker().wake_by_ref();
        }
    }

    /// Returns `Ready` if the client did not answer.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.asked_at.is_some() && self.pings.poll_pong(cx).is_ready() {
                self.asked_at = None;
                self.wait(self.rule.every);
            }
            ready!(self.timer.as_mut().poll(cx));
            if std::mem::take(&mut self.is_heard) {
                self.wait(self.rule.every);
                continue;
            }
            let received = self.received.load(Ordering::Relaxed);
            match self.asked_at {
                Some(before) if received - before < self.rule.bytes => return Poll::Ready(()),
                Some(_) => {}
                None if self.pings.send_ping(Ping::opaque()).is_err() => return Poll::Ready(()),
                None => {}
            }
            self.asked_at = Some(received);
            self.wait(self.rule.patience);
        }
    }

    fn wait(&mut self, time: Duration) {
        self.timer.as_mut().reset(Instant::now() + time);
    }
}
