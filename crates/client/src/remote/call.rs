//! One call to a server, sent until it is answered or its time is over. What follows a failed
//! attempt is decided in [`super::failure`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::local::until_deposed;
use protocol::small::LedShards;
use protocol::{LEADER, THROUGH};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};
use tracing::Instrument;
use types::{Error, Result};

use super::Remote;
use super::failure::{Meaning, Next, Progress, Whom, meaning};
use super::greeting::silence;
use super::nodes::Node;
use super::stream::Patience;
use crate::observe::{Call, Observe};
use crate::options::Options;

/// A large commit may take a second longer for so many bytes, before it is sent again.
const BYTES_PER_SECOND: usize = 2 << 20;

const RUNTIME_HAS_ENDED: &str = "the runtime that opened this database has ended, and its \
    connections with it: open the database in a runtime that lasts as long as it is used";

/// A call in progress, from its first attempt to its last.
pub(super) struct Pending<'r> {
    remote: &'r Remote,
    name: &'static str,
    pub(super) began: Instant,
    /// Time limit for one answer.
    pub(super) patience: Duration,
    /// How long the call is retried on a server that is busy.
    pub(super) busy_max: Duration,
    /// Where the first attempt goes, if another node is nearer to its keys than that in use.
    pub(super) near: Option<Arc<Node>>,
    /// When the first of the latest attempts that reached no server failed; `None` if the last
    /// attempt reached one.
    absent_since: Option<Instant>,
    pub(super) progress: Progress,
}

impl Pending<'_> {
    pub(super) fn left(&self) -> Duration {
        let Options { timeout, reconnect_timeout, .. } = self.remote.options;
        let left = timeout.saturating_sub(self.began.elapsed());
        self.absent_since
            .map_or(left, |since| left.min(reconnect_timeout.saturating_sub(since.elapsed())))
    }

    /// Gives each attempt more time for a request that takes so many bytes of memory. Sent again
    /// too soon, it would never get through a slow network.
    pub(super) fn allow_for(&mut self, bytes: usize) {
        let longer = Duration::from_secs((bytes / BYTES_PER_SECOND) as u64);
        self.patience = self.patience.saturating_add(longer);
    }

    /// Gives an attempt most of the call's time, for work whose length the request does not show. A
    /// repetition would begin it anew. The rest is for asking what has become of it.
    pub(super) fn allow_long_work(&mut self) {
        self.patience = self.patience.max(self.remote.options.timeout / 3 * 2);
    }

    pub(super) fn begin_attempt(&mut self) {
        self.progress.attempts += 1;
        self.progress.is_short = self.left() < self.patience;
    }

    /// Records whether the attempt reached a server.
    fn note_absence(&mut self, failed: &Meaning) {
        let Meaning::Unsent(error) = failed else {
            self.absent_since = None;
            return;
        };
        self.absent_since.get_or_insert_with(Instant::now);
        self.tell(|observer| observer.found_nobody(&self.so_far(Some(error))));
    }

    /// Calls the observer. Its panic would hide the outcome of a commit, or end the task that keeps
    /// locks and snapshots alive.
    fn tell(&self, call: impl FnOnce(&dyn Observe)) {
        if let Some(observer) = &self.remote.options.observer {
            // The message of the panic is printed as usual.
            let _ = catch_unwind(AssertUnwindSafe(|| call(&**observer)));
        }
    }

    fn so_far<'c>(&self, failure: Option<&'c Error>) -> Call<'c> {
        let (took, attempts) = (self.began.elapsed(), self.progress.attempts.max(1));
        Call { name: self.name, took, attempts, failure }
    }

    /// Returns the server for the next attempt.
    pub(super) fn next_node(&mut self) -> Arc<Node> {
        self.near.take().unwrap_or_else(|| match self.progress.attempts {
            0 => self.remote.nodes.for_first_attempt(),
            _ => self.remote.nodes.for_call(),
        })
    }

    /// Restarts the time limit of the call.
    pub(super) fn begin_anew(&mut self) {
        (self.began, self.progress) = (Instant::now(), Progress::default());
    }

    /// Reports the call to the observer, and returns its result.
    pub(super) fn end<T>(self, result: Result<T>) -> Result<T> {
        // The next message of an open stream does not count as a call.
        let was_made = self.progress.attempts > 0 || result.is_err();
        if was_made {
            self.tell(|observer| observer.call_ended(&self.so_far(result.as_ref().err())));
        }
        result
    }
}

impl Remote {
    /// Waits until a server in this process knows that a node leads no more, which is sooner than
    /// any timeout does. Calls then go to the next one.
    pub(super) async fn deposed(&self, node: &Node, patience: Patience) -> Meaning {
        let Some(local) = self.options.local.as_ref().filter(|_| !self.nodes.is_first(node)) else {
            return std::future::pending().await;
        };
        let leads = || {
            // The silence of a watch is no sign of anything.
            if patience == Patience::Answer {
                local.doubt(&node.address);
            }
            local.leads(&node.address)
        };
        Box::pin(until_deposed(leads)).await;
        self.nodes.turn_to(Whom::Next, node);
        let what = "it does not answer, and leads no more or is cut off".to_string();
        Meaning::Silent(Error::Unreachable { address: node.address.clone(), what })
    }

    pub(super) async fn answer<A>(
        &self,
        node: &Node,
        limit: Duration,
        asked: impl Future<Output = std::result::Result<Response<A>, Status>>,
    ) -> std::result::Result<A, Meaning> {
        let answered = tokio::select! {
            biased;
            answered = timeout(limit, asked) => answered,
            silent = self.deposed(node, Patience::Answer) => return Err(silent),
        };
        match answered {
            Ok(Ok(answer)) => {
                if let Some(leader) = answer.metadata().get(LEADER).and_then(|it| it.to_str().ok())
                {
                    self.hear_of_leader(leader);
                }
                if let Some(LedShards(shards)) = LedShards::in_answer(&answer) {
                    self.hear_of_shards(shards);
                }
                Ok(answer.into_inner())
            }
            Ok(Err(status)) => {
                self.losses.note(&status);
                Err(self.failed_at(node, &status))
            }
            Err(_) => Err(Meaning::silent(&node.address, limit)),
        }
    }

    /// Returns what a status means, and leaves a server that has answered no ping: to find that on
    /// another connection would take as long again.
    pub(super) fn failed_at(&self, node: &Node, status: &Status) -> Meaning {
        let failed = meaning(status, &node.address);
        if matches!(failed, Meaning::Silent(_)) {
            node.has_failed();
            self.nodes.turn_to(Whom::Next, node);
        }
        if let (Meaning::Elsewhere(..), Some((_, better))) =
            (&failed, status.message().rsplit_once(THROUGH))
        {
            self.hear_of_detour(better);
        }
        failed
    }

    pub(super) fn begin_call(&self, name: &'static str) -> Pending<'_> {
        let patience = self.options.answer_timeout;
        Pending {
            remote: self,
            name,
            began: Instant::now(),
            patience,
            busy_max: self.options.timeout,
            near: None,
            absent_since: None,
            progress: Progress::default(),
        }
    }

    /// Sends a request until it is answered or the call's time limit is over. `send` makes the
    /// request again for each attempt.
    pub(super) async fn attempt<A, F>(
        &self,
        pending: &mut Pending<'_>,
        mut send: impl FnMut(&Node) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        // The task that follows leaders ends only with its runtime.
        if pending.progress.attempts == 0 && self.leaders.is_closed() {
            return Err(Error::Invalid(RUNTIME_HAS_ENDED.into()));
        }
        let span = tracing::debug_span!("holm", call = pending.name);
        // What is rare is boxed, because the future of each call has room for all of it.
        let answered = async {
            loop {
                let node = pending.next_node();
                pending.begin_attempt();
                let met = match node.is_known.load(Ordering::Acquire) {
                    true => Ok(()),
                    false => Box::pin(self.meet(&node, pending.left())).await,
                };
                // The request itself was not sent yet, whatever the greeting failed with.
                let met = match met {
                    // A server's own client does not spend seconds on a better message.
                    Err(Meaning::Silent(error)) if self.options.local.is_some() => {
                        Err(Meaning::Unsent(pending.progress.unanswered(error)))
                    }
                    Err(Meaning::Silent(error)) => {
                        let silence = Box::pin(silence(&node, error, pending.began.elapsed()));
                        Err(Meaning::Unsent(pending.progress.unanswered(silence.await)))
                    }
                    Err(Meaning::Lost(error) | Meaning::Proxied(error)) => {
                        Err(Meaning::Unsent(error))
                    }
                    Err(Meaning::Failed(error) | Meaning::Barred(error)) => {
                        Err(Meaning::Refused(error))
                    }
                    met => met,
                };
                if met.is_ok() {
                    pending.absent_since = None;
                }
                let limit = pending.patience.min(pending.left());
                let failed = match met {
                    Ok(()) => match self.answer(&node, limit, send(&node)).await {
                        Ok(answer) => return Ok(answer),
                        Err(failed) => failed,
                    },
                    Err(failed) => failed,
                };
                Box::pin(self.recover(pending, &node, failed)).await?;
            }
        };
        answered.instrument(span).await
    }

    /// Pauses before the next attempt, or returns the error if there is to be none.
    pub(super) async fn recover(
        &self,
        pending: &mut Pending<'_>,
        node: &Node,
        failed: Meaning,
    ) -> Result<()> {
        let is_behind = matches!(failed, Meaning::Refused(Error::InTheFuture { .. }));
        if is_behind || matches!(failed, Meaning::Unsent(_) | Meaning::Lost(_) | Meaning::Silent(_))
        {
            // By the time that the address responds again, another server may listen there.
            node.has_failed();
        }
        if !matches!(failed, Meaning::Refused(_) | Meaning::Failed(_) | Meaning::Busy(..)) {
            // It may lead nothing any more, and not know who does.
            self.shards.forget(|near| near.address == node.address);
        }
        if matches!(failed, Meaning::Elsewhere(..)) {
            self.nodes.note_wait(pending.began);
        }
        pending.note_absence(&failed);
        if matches!(failed, Meaning::Unsent(_)) {
            node.set_absent(true);
            // Also for the next call, if this one has no time left.
            self.nodes.turn_to(Whom::Next, node);
        }
        let left = match failed {
            Meaning::Busy(..) => pending.busy_max.saturating_sub(pending.began.elapsed()),
            _ => pending.left(),
        };
        match pending.progress.after(failed, left.min(pending.left()), self.random()) {
            Next::End(error) => Err(error),
            Next::Again(pause, whom) => {
                tracing::debug!(call = pending.name, to = node.address, ?whom, "asks again");
                self.nodes.turn_to(whom, node);
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                Ok(())
            }
        }
    }

    /// Returns the node that leads the shard with a key, if it is known and responds.
    pub(super) fn near(&self, keyspace: &str, key: &[u8]) -> Option<Arc<Node>> {
        let near = self.shards.near(keyspace, key)?;
        // During a detour, the server in this process would only refuse the call again.
        let is_cut_off = near.local().is_some() && self.nodes.in_use().is_direct();
        (near.is_known.load(Ordering::Acquire) && !is_cut_off).then_some(near)
    }

    /// Makes a call that is safe to repeat.
    pub(crate) async fn call<A, F>(
        &self,
        name: &'static str,
        send: impl FnMut(&Node) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        self.call_near(None, name, send).await
    }

    /// As [`Remote::call`], with the node to ask first.
    pub(super) async fn call_near<A, F>(
        &self,
        near: Option<Arc<Node>>,
        name: &'static str,
        send: impl FnMut(&Node) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let mut pending = self.begin_call(name);
        pending.near = near;
        let answer = self.attempt(&mut pending, send).await;
        pending.end(answer)
    }
}
