//! While several servers write, the one at the leader of the cluster does so for all.
//!
//! ```text
//!   client ──► server ──┬── alone ──────────────────────────────────► its own writer
//!                       └── has lost twice ──► many in one call ──► the writer of the leader
//!                                                   └─ left, or not sent ──► its own writer
//! ```
//!
//! Each transaction changes the row with the newest revision, so those of several servers can only
//! follow each other, and each makes the others decide anew. Clients do spread their requests over
//! all servers. One writer puts all of them into the same transactions.
//!
//! A server that writes alone does not relay. Its own writer finds out what became of a commit when
//! the leader fails. That of a relayed request stays unknown then, as it does with etcd.
//!
//! # Invariants
//! * A request goes to the server's own writer only if no other one has carried it out, or will.
//! * Only speed depends on which writer takes a request: each commit checks what it has read.

mod wire;

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::refusal::{is_of_this_server, is_unavailable};
use crate::turn::Asked;
use crate::writer::{Outcome, Writer};

/// A server begins to relay when it has lost to others twice in this time.
const LOST_WITHIN: Duration = Duration::from_secs(1);

/// It then does so for this long. To find out anew that others write costs a few attempts.
const RELAYED_FOR: Duration = Duration::from_secs(10);

/// How long it does not after a call has failed. Its own writer finds a way around a broken link.
const PAUSED_FOR: Duration = Duration::from_secs(10);

/// Calls under way. With one, the requests that arrive meanwhile would miss each second commit.
const CALLS_MAX: usize = 2;

/// A call takes no further request once it has so many, or so many bytes.
const CALL_REQUESTS: usize = 512;
const CALL_BYTES: usize = 1 << 20;

/// How long a request waits for a call; and after how long the leader's next transaction leaves it
/// out. It then goes to the writer of its own server, which may have a better way to the rows, and
/// knows if its client still waits.
const PATIENCE: Duration = Duration::from_secs(1);

/// Carries out the requests of another server, and returns an answer for each.
pub type TakeRelayed = Box<dyn Fn(Vec<Bytes>) -> BoxFuture<'static, Vec<Bytes>> + Send + Sync>;

/// The way between the servers of this API in a cluster. They trust each other to name clients.
pub trait Peers: Send + Sync {
    /// Returns true if another node leads the cluster.
    fn leads_elsewhere(&self) -> bool;

    /// Sends requests to the server there, once. Returns an answer for each, or none at all if
    /// nothing was done. After an error, they may have been carried out.
    fn relay(&self, requests: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Bytes>, String>>;

    /// Has a function answer what other servers send to this one.
    fn take_relayed(&self, take: TakeRelayed) -> BoxFuture<'_, ()>;
}

/// Whether other servers write, too.
#[derive(Default)]
pub(crate) struct Rivals(Mutex<Losses>);

#[derive(Default)]
struct Losses {
    last: Option<Instant>,
    /// When there were two in a short time.
    twice: Option<Instant>,
    /// True if the next one may be to requests that this server has relayed.
    has_relayed: bool,
    /// When a call has failed.
    paused: Option<Instant>,
}

impl Rivals {
    /// Records that an attempt has failed because another server has made a revision.
    pub(crate) fn has_lost(&self) {
        let (mut losses, now) = (self.losses(), Instant::now());
        if !std::mem::take(&mut losses.has_relayed)
            && losses.last.replace(now).is_some_and(|last| now - last < LOST_WITHIN)
        {
            losses.twice = Some(now);
        }
    }

    /// Returns true while requests are better relayed.
    pub(crate) fn are_there(&self) -> bool {
        let Losses { twice, paused, .. } = *self.losses();
        twice.is_some_and(|twice| twice.elapsed() < RELAYED_FOR)
            && paused.is_none_or(|paused| paused.elapsed() >= PAUSED_FOR)
    }

    /// Ends the relay until there are new losses.
    fn forget(&self) {
        let mut losses = self.losses();
        *losses = Losses { paused: losses.paused, ..Losses::default() };
    }

    /// Ends the relay for a while, whatever is lost meanwhile.
    fn pause(&self) {
        self.losses().paused = Some(Instant::now());
    }

    fn losses(&self) -> MutexGuard<'_, Losses> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The way to the writer of the leader.
#[derive(Clone)]
pub(crate) struct Relay {
    peers: Arc<dyn Peers>,
    rivals: Arc<Rivals>,
    /// Its length is bounded by the calls of clients, and by what arrives within [`PATIENCE`].
    queue: mpsc::UnboundedSender<Waiting>,
    count: Arc<AtomicU64>,
}

struct Waiting {
    request: Bytes,
    /// Gets `None` if the request was not carried out.
    reply: oneshot::Sender<Option<Outcome>>,
}

impl Relay {
    pub(crate) fn start(peers: Arc<dyn Peers>, rivals: Arc<Rivals>) -> Relay {
        let (queue, waiting) = mpsc::unbounded_channel();
        tokio::spawn(gather(peers.clone(), rivals.clone(), waiting));
        Relay { peers, rivals, queue, count: Arc::default() }
    }

    /// Returns the number of requests that were not left to this server.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns true if a request could be relayed now.
    pub(crate) fn can_take(&self, asked: &Asked) -> bool {
        wire::has_form_for(asked) && self.peers.leads_elsewhere()
    }

    /// Returns true if another node leads the cluster.
    pub(crate) fn leads_elsewhere(&self) -> bool {
        self.peers.leads_elsewhere()
    }

    /// Returns true while this server leaves its writes to the leader.
    pub(crate) fn is_on(&self) -> bool {
        self.rivals.are_there() && self.peers.leads_elsewhere()
    }

    /// Has the leader carry out a request; `None` if it is left to this server.
    pub(crate) async fn pass(&self, asked: &Asked) -> Option<Outcome> {
        let (request, (reply, answer)) = (wire::encode_request(asked)?, oneshot::channel());
        self.queue.send(Waiting { request, reply }).ok()?;
        let outcome = answer.await.unwrap_or_else(|_| Some(Err(lost("the server is ending"))))?;
        self.count.fetch_add(1, Ordering::Relaxed);
        Some(outcome)
    }
}

/// Returns the status of a request that may have been carried out.
fn lost(why: &str) -> Status {
    let what = "the request may have taken place; read its keys before you repeat it";
    Status::unavailable(format!("etcdserver: {what}: {why}"))
}

/// Makes calls of the requests that wait.
async fn gather(
    peers: Arc<dyn Peers>,
    rivals: Arc<Rivals>,
    mut queue: mpsc::UnboundedReceiver<Waiting>,
) {
    let calls = Arc::new(Semaphore::new(CALLS_MAX));
    while let Some(first) = queue.recv().await {
        let place = timeout(PATIENCE, calls.clone().acquire_owned()).await;
        let mut all = std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok()));
        let Ok(place) = place else {
            rivals.pause();
            all.for_each(|waiting| _ = waiting.reply.send(None));
            continue;
        };
        let (mut some, mut bytes) = (Vec::new(), 0);
        while some.len() < CALL_REQUESTS
            && bytes < CALL_BYTES
            && let Some(waiting) = all.find(|waiting| !waiting.reply.is_closed())
        {
            bytes += waiting.request.len();
            some.push(waiting);
        }
        let (peers, rivals) = (peers.clone(), rivals.clone());
        tokio::spawn(async move {
            call(&*peers, &rivals, some).await;
            drop(place);
        });
    }
}

/// Sends requests, and hands out their answers.
async fn call(peers: &dyn Peers, rivals: &Rivals, waiting: Vec<Waiting>) {
    let (requests, mut replies): (Vec<_>, Vec<_>) =
        waiting.into_iter().map(|it| (it.request, it.reply)).unzip();
    let all_gone = async {
        for reply in &mut replies {
            reply.closed().await;
        }
    };
    let answers = tokio::select! {
        biased;
        () = all_gone => return,
        answers = peers.relay(requests) => answers,
    };
    rivals.losses().has_relayed = true;
    if answers.as_ref().ok().is_none_or(Vec::is_empty) {
        rivals.pause();
    }
    for (number, reply) in replies.into_iter().enumerate() {
        let outcome = match &answers {
            Ok(answers) if answers.is_empty() => Ok(None),
            Ok(answers) => answers
                .get(number)
                .and_then(wire::decode_answer)
                .ok_or("the answer of the leader cannot be read"),
            Err(why) => Err(&why[..]),
        };
        if !matches!(&outcome, Ok(Some(it)) if !it.as_ref().is_err_and(is_unavailable)) {
            rivals.forget();
        }
        // Fails if the client has given up.
        _ = reply.send(outcome.unwrap_or_else(|why| Some(Err(lost(why)))));
    }
}

/// Returns what gives the requests of other servers to a writer. They are not passed on again.
pub(crate) fn taker(writer: Writer) -> TakeRelayed {
    Box::new(move |requests| Box::pin(take(writer.clone(), requests)))
}

async fn take(writer: Writer, requests: Vec<Bytes>) -> Vec<Bytes> {
    let wanted = Arc::new(());
    let answers = requests.into_iter().map(|request| {
        let (writer, wanted) = (&writer, Arc::downgrade(&wanted));
        async move {
            let outcome = match wire::decode_request(request) {
                Some(asked) => writer.ask_here(Some(wanted), asked).await,
                None => None,
            };
            wire::encode_answer(outcome.filter(|it| !it.as_ref().is_err_and(is_of_this_server)))
        }
    });
    let mut answers = pin!(join_all(answers));
    if let Ok(answers) = timeout(PATIENCE, &mut answers).await {
        return answers;
    }
    // Some of their clients may have given up, which only the other server knows.
    drop(wanted);
    answers.await
}

#[cfg(test)]
mod tests;
