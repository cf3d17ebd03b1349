//! Watches: one stream of a client has many.
//!
//! ```text
//!   requests ──► create ──► from now on ─────────────► served from the feed, all up to `seen`
//!                   │                                              ▲
//!                   └────► from an old revision ─► catches up ─────┘ in a task of its own
//! ```
//!
//! # Invariants
//! * A watch gets each of its events once, in the order of revisions, and all of one revision in
//!   one answer, unless it wants fragments. Revisions share an answer while it is short, because
//!   clients refuse those above 4 MB.
//! * What is said about progress is true for all watches of the stream: nothing comes later with
//!   that revision or an earlier one. So nothing is said while one of them catches up.

mod answer;
mod behind;
pub(crate) mod body;
mod current;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use holm_client::Error;
use tokio::sync::{Mutex, OnceCell, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tonic::{Status, Streaming};

pub(crate) use self::answer::Answer;
use self::answer::{Gathered, event_len};
pub(crate) use self::behind::REPLAYS_MAX;
use self::behind::catch_up;
use self::current::Current;
use crate::accounts::Right;
use crate::feed::{Commit, Event};
use crate::interests::{Bell, Interest};
use crate::login::Caller;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::refusal::failed_stream;
use crate::row::Head;
use crate::services::Api;
use crate::span::Span;

/// How often a watch is told how far it is, if it wants that. etcd's ten minutes are longer than
/// Kubernetes keeps revisions, so a quiet watch could not go on at another node.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// Length above which an answer is divided: between revisions, and within one if the watch wants
/// fragments.
const ANSWER_BYTES: usize = 2 << 20;

/// Bytes of answers of one length that are queued for a client, behind the first one.
const QUEUED_BYTES: usize = 1 << 20;

/// Previous rows that one stream reads at once.
const PREVIOUS_AT_ONCE: usize = 64;

/// Requests of a stream that are answered before it sends events again.
const REQUESTS_AT_ONCE: usize = 64;

/// Questions for progress that may wait for the feed. Further ones are not answered.
const QUESTIONS_MAX: usize = 1024;

/// Time for which such a question waits for the newest revision. Events wait with it.
const HEAD_TIME: Duration = Duration::from_millis(500);

/// The id in answers that are for no single watch.
const NO_WATCH: i64 = -1;

type Sender = mpsc::Sender<Result<Answer, Status>>;

/// Watches of one stream that catch up at once. Each holds some events, also while the client does
/// not read.
const CATCHING_UP_MAX: usize = 16;

/// The client does not listen any more, or its stream was ended.
struct Gone;

/// The answers of a stream, which several tasks send.
#[derive(Clone)]
struct Out {
    sender: Sender,
    /// Held from the first fragment of a revision to the last: clients lose what comes in between.
    turn: Arc<Mutex<()>>,
    catching_up: Arc<Semaphore>,
    /// The previous rows that those which catch up may hold together. They may be large.
    previous: Arc<Semaphore>,
}

impl Out {
    fn new(sender: Sender) -> Out {
        Out {
            sender,
            turn: Arc::default(),
            previous: Arc::new(Semaphore::new(PREVIOUS_AT_ONCE)),
            catching_up: Arc::new(Semaphore::new(CATCHING_UP_MAX)),
        }
    }

    /// Queues an answer. The longer it is, the fewer may be before it. An answer behind n others
    /// has at most [`QUEUED_BYTES`] / n, so all but the first take less than five times that.
    async fn queue(&self, answer: Answer) -> Result<(), Gone> {
        let before = QUEUED_BYTES / answer.held_bytes;
        let free = self.sender.max_capacity().saturating_sub(before).max(1);
        let mut places = self.sender.reserve_many(free).await.map_err(|_| Gone)?;
        places.next().ok_or(Gone)?.send(Ok(answer));
        Ok(())
    }
}

/// One watch.
struct Watcher {
    id: i64,
    span: Span,
    /// The first revision that it has not seen.
    next: i64,
    /// [`Head::replaced`] when it began.
    replaced: i64,
    wants_puts: bool,
    wants_deletes: bool,
    wants_previous: bool,
    wants_progress: bool,
    wants_fragments: bool,
    /// Wakes the stream.
    interest: Interest,
}

impl Watcher {
    /// Returns true if it wants an event of one of its keys.
    fn wants(&self, event: &Event) -> bool {
        event.row.mod_revision >= self.next
            && (if event.is_delete { self.wants_deletes } else { self.wants_puts })
    }

    /// Sends the transactions that it has missed. Short ones share an answer, because an answer
    /// costs a client far more than an event. News do not, to keep the order among watches.
    async fn tell_some(
        &mut self,
        api: &Api,
        out: &Out,
        commits: &[Arc<Commit>],
    ) -> Result<(), Gone> {
        find_previous(api, &[&*self], commits).await;
        let mut short = Gathered::default();
        for commit in commits {
            let numbers = match self.take_events(api, commit).await {
                Ok(numbers) => numbers,
                Err(error) => {
                    self.send_gathered(api, out, short).await?;
                    return Err(end_stream(out, &error).await);
                }
            };
            if !short.add(commit, &numbers, self.wants_previous) {
                self.send_gathered(api, out, std::mem::take(&mut short)).await?;
                self.send_events(api, out, commit, &numbers).await?;
            }
        }
        self.send_gathered(api, out, short).await
    }

    /// Sends what a transaction has changed.
    async fn tell(&mut self, api: &Api, out: &Out, commit: &Arc<Commit>) -> Result<(), Gone> {
        match self.take_events(api, commit).await {
            Ok(numbers) => self.send_events(api, out, commit, &numbers).await,
            Err(error) => Err(end_stream(out, &error).await),
        }
    }

    /// Moves past a transaction, and returns the numbers of the events that have to be sent.
    async fn take_events(&mut self, api: &Api, commit: &Commit) -> Result<Vec<u32>, Error> {
        let event = |number: &u32| &commit.events[*number as usize];
        let within = commit.events.within(&self.span).iter().map(|number| *number as u32);
        let mut numbers: Vec<_> = within.filter(|number| self.wants(event(number))).collect();
        numbers.sort_unstable();
        if self.wants_previous {
            for number in &numbers {
                commit.previous(&api.store, &api.feed, event(number)).await?;
            }
        }
        self.next = self.next.max(commit.last + 1);
        Ok(numbers)
    }

    async fn send_gathered(&self, api: &Api, out: &Out, short: Gathered) -> Result<(), Gone> {
        if short.events.is_empty() {
            return Ok(());
        }
        let (header, watch_id, events) = (Some(api.header(short.last)), self.id, short.events);
        send(out, WatchResponse { header, watch_id, events, ..WatchResponse::default() }).await
    }

    async fn send_events(
        &self,
        api: &Api,
        out: &Out,
        commit: &Arc<Commit>,
        numbers: &[u32],
    ) -> Result<(), Gone> {
        if numbers.is_empty() {
            return Ok(());
        }
        let event = |number: &u32| &commit.events[*number as usize];
        let _turn = out.turn.lock().await;
        let revision_of = |number: &u32| event(number).row.mod_revision;
        let mut rest = numbers;
        while !rest.is_empty() {
            let size = |it: &u32| (revision_of(it), event_len(event(it), self.wants_previous));
            let told;
            (told, rest) = rest.split_at(fitting(rest.iter().map(size), self.wants_fragments));
            let last = told.last().map_or(0, revision_of);
            // Clients may go on behind the revision of a header.
            let header = Some(api.header(if rest.is_empty() { commit.last } else { last }));
            let (watch_id, fragment) = (self.id, rest.first().map(revision_of) == Some(last));
            let head = WatchResponse { header, watch_id, fragment, ..WatchResponse::default() };
            out.queue(Answer::with_events(&head, commit, told.into(), self.wants_previous)).await?;
        }
        Ok(())
    }
}

/// Returns as how many events a commit counts: large ones count for more.
fn weight(commit: &Commit) -> usize {
    commit.events.len().max(commit.bytes * PREVIOUS_AT_ONCE / ANSWER_BYTES)
}

/// Returns the commits after a revision whose previous rows are read together; `None` if the feed
/// has given them up. A stream holds no others: they grow by the rows that any stream reads.
fn portion_after(api: &Api, revision: i64) -> Option<Vec<Arc<Commit>>> {
    let (mut commits, mut sum) = (api.feed.first_after(revision, PREVIOUS_AT_ONCE)?, 0);
    let fit = commits.iter().take_while(|commit| {
        sum += weight(commit);
        sum <= PREVIOUS_AT_ONCE
    });
    commits.truncate(fit.count().max(1));
    Some(commits)
}

/// Ends the stream of a client with a failure of the database.
async fn end_stream(out: &Out, error: &Error) -> Gone {
    let _ = out.sender.send(Err(failed_stream(error))).await;
    Gone
}

/// Reads the previous rows that some watches want, many at once: at a node that does not lead, each
/// takes two calls.
async fn find_previous(api: &Api, watchers: &[&Watcher], commits: &[Arc<Commit>]) {
    if !watchers.iter().any(|it| it.wants_previous) {
        return;
    }
    let mut finding = Vec::new();
    for commit in commits {
        let (events, mut wanted) = (&commit.events, BTreeSet::new());
        for watcher in watchers.iter().filter(|it| it.wants_previous) {
            let lacks = |at: &usize| events[*at].lacks_previous() && watcher.wants(&events[*at]);
            wanted.extend(events.within(&watcher.span).iter().copied().filter(lacks));
        }
        for number in wanted {
            finding.push(commit.previous(&api.store, &api.feed, &events[number]));
            // The watch that needs such a row gets the error when it asks again.
            if finding.len() == PREVIOUS_AT_ONCE
                && join_all(std::mem::take(&mut finding)).await.iter().any(Result::is_err)
            {
                return;
            }
        }
    }
    join_all(finding).await;
}

/// Returns a refusal as clients of the protocol print it, which compare this text.
fn text_of(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Returns how many events the next answer has: whole revisions, or a fragment of the first one.
/// Each event is a revision and a length.
fn fitting(events: impl Iterator<Item = (i64, usize)>, wants_fragments: bool) -> usize {
    let (mut count, mut bytes, mut whole, mut last) = (0, 0, 0, None);
    for (revision, len) in events {
        bytes += len;
        if last.replace(revision) != Some(revision) {
            whole = count;
        }
        if count > 0 && bytes > ANSWER_BYTES && (whole > 0 || wants_fragments) {
            return if whole > 0 { whole } else { count };
        }
        count += 1;
    }
    count
}

async fn send(out: &Out, response: WatchResponse) -> Result<(), Gone> {
    let _turn = out.turn.lock().await;
    out.queue(response.into()).await
}

/// The watches of one stream.
pub(crate) struct Watchers {
    api: Api,
    caller: Caller,
    out: Out,
    watchers: Current,
    /// The tasks of the watches that catch up.
    behind: BTreeMap<i64, JoinHandle<()>>,
    caught_up: (mpsc::Sender<Caught>, mpsc::Receiver<Caught>),
    /// The revision up to which all of `watchers` were served.
    seen: i64,
    /// [`Head::replaced`] of the history that this revision is of.
    replaced: i64,
    next_id: i64,
    /// For each question for progress that waits: the newest revision when it came.
    questions: VecDeque<i64>,
    /// Told of changes that concern one of the watches.
    wake: Arc<Bell>,
}

/// A watch that has caught up; or its id and its next revision, if that is not kept.
type Caught = Result<Watcher, (i64, i64)>;

fn id_of(caught: &Caught) -> i64 {
    caught.as_ref().map_or_else(|(id, _)| *id, |watcher| watcher.id)
}

impl Watchers {
    pub(crate) fn new(api: Api, caller: Caller, out: Sender) -> Watchers {
        let replaced = api.feed.began().replaced;
        let seen = *api.feed.news().borrow();
        let (watchers, behind) = (Current::default(), BTreeMap::new());
        Watchers {
            api,
            caller,
            out: Out::new(out),
            watchers,
            behind,
            caught_up: mpsc::channel(16),
            seen,
            replaced,
            next_id: 0,
            questions: VecDeque::new(),
            wake: Arc::default(),
        }
    }

    /// Serves the stream until it cannot send, or this is dropped.
    pub(crate) async fn run(mut self, requests: Streaming<WatchRequest>) {
        let mut requests = requests.ready_chunks(REQUESTS_AT_ONCE);
        let wake = self.wake.clone();
        let mut progress = interval_at(Instant::now() + PROGRESS_EVERY, PROGRESS_EVERY);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_asking = true;
        let mut news = self.api.feed.news();
        loop {
            let done = tokio::select! {
                asked = requests.next(), if is_asking => match asked {
                    Some(arrived) => self.asked_all(arrived).await,
                    // The watches go on.
                    None => {
                        is_asking = false;
                        Ok(())
                    }
                },
                Some(caught) = self.caught_up.1.recv() => self.take_over(caught).await,
                () = wake.notified() => self.tell_news().await,
                Ok(()) = news.changed(), if !self.questions.is_empty() => {
                    self.answer_questions().await
                }
                _ = progress.tick() => self.tell_progress().await,
            };
            if done.is_err() {
                return;
            }
        }
    }

    /// Answers requests that have arrived together: one read of the head is new enough for all.
    async fn asked_all(&mut self, arrived: Vec<Result<WatchRequest, Status>>) -> Result<(), Gone> {
        let head = OnceCell::new();
        for request in arrived {
            match request {
                Ok(request) => self.asked(request, &head).await?,
                Err(status) => {
                    // Or all watches of the stream would end as if nothing were wrong.
                    let _ = self.out.sender.send(Err(status)).await;
                    return Err(Gone);
                }
            }
        }
        Ok(())
    }

    async fn asked(&mut self, request: WatchRequest, head: &OnceCell<Head>) -> Result<(), Gone> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request, head).await,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => {
                // The feed may lack a write that the client has just been told of.
                let head = timeout(HEAD_TIME, self.api.head()).await.ok().and_then(Result::ok);
                if self.questions.len() < QUESTIONS_MAX {
                    self.questions.push_back(head.map_or(0, |head| head.revision));
                }
                self.answer_questions().await
            }
            None => Ok(()),
        }
    }

    /// Ends a watch before the next request is read, which may use its id again.
    async fn cancel(&mut self, id: i64) -> Result<(), Gone> {
        self.skip_quiet();
        self.wake.ring(self.seen);
        if let Some(task) = self.behind.remove(&id) {
            // Not between two fragments.
            let turn = self.out.turn.lock().await;
            task.abort();
            let _ = task.await;
            drop(turn);
            // It may have ended by itself just before.
            while let Ok(caught) = self.caught_up.1.try_recv() {
                if id_of(&caught) != id {
                    self.take_over(caught).await?;
                }
            }
        } else if !self.watchers.remove(id) {
            return Ok(());
        }
        self.cancelled(id, self.seen, 0).await
    }

    /// Tells that a watch has ended; if it asked for what is compacted, where it could go on.
    async fn cancelled(
        &self,
        watch_id: i64,
        revision: i64,
        compact_revision: i64,
    ) -> Result<(), Gone> {
        let response = WatchResponse {
            header: Some(self.api.header(revision)),
            watch_id,
            canceled: true,
            compact_revision,
            ..WatchResponse::default()
        };
        send(&self.out, response).await
    }

    async fn create(
        &mut self,
        request: WatchCreateRequest,
        head: &OnceCell<Head>,
    ) -> Result<(), Gone> {
        let key = if request.key.is_empty() { b"\0" } else { &request.key[..] };
        let span = Span::new(key, &request.range_end);
        let interest = self.api.feed.interests.add(&span, &self.wake);
        let keys = [(Right::Read, span.clone())];
        let admitted = async {
            let head = *head.get_or_try_init(|| self.api.head()).await?;
            match self.api.admit(&self.caller, head, &keys).await {
                // That passes, and clients do not open a cancelled watch again.
                Err(status) if status.code() == tonic::Code::Unavailable => Err(status),
                admitted => Ok((head, admitted.err().map(|status| text_of(&status)))),
            }
        };
        let (head, refused) = match admitted.await {
            Ok(admitted) => admitted,
            Err(status) => {
                let _ = self.out.sender.send(Err(status)).await;
                return Err(Gone);
            }
        };
        let is_taken =
            |id: i64| self.watchers.all().contains_key(&id) || self.behind.contains_key(&id);
        let wrong = if request.start_revision < 0 {
            "etcdserver: mvcc: required revision has been compacted"
        } else if let Some(refused) = &refused {
            refused
        } else if span.is_empty() {
            "mvcc: watcher range is empty"
        } else if request.watch_id != 0 && is_taken(request.watch_id) {
            "mvcc: duplicate watch ID provided on the WatchStream"
        } else {
            ""
        };
        let id = match request.watch_id {
            _ if !wrong.is_empty() => NO_WATCH,
            0 => {
                while is_taken(self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id => id,
        };
        let response = WatchResponse {
            header: Some(self.api.header(head.revision)),
            watch_id: id,
            created: true,
            canceled: !wrong.is_empty(),
            cancel_reason: wrong.to_string(),
            ..WatchResponse::default()
        };
        send(&self.out, response).await?;
        if !wrong.is_empty() {
            return Ok(());
        }
        let next = match request.start_revision {
            0 => head.revision + 1,
            start => start,
        };
        if next < head.first_event() {
            return self.cancelled(id, 0, head.first_event()).await;
        }
        // A question for progress is dropped if a watch begins after its revision, as this one may.
        self.questions.iter_mut().for_each(|revision| *revision = head.revision.max(*revision));
        let filters: Vec<FilterType> = request.filters().collect();
        let watcher = Watcher {
            id,
            span,
            next,
            replaced: head.replaced,
            wants_puts: !filters.contains(&FilterType::Noput),
            wants_deletes: !filters.contains(&FilterType::Nodelete),
            wants_previous: request.prev_kv,
            wants_progress: request.progress_notify,
            wants_fragments: request.fragment,
            interest,
        };
        self.add(watcher).await
    }

    /// Adds a watch that may lack some of the events that the others have.
    async fn add(&mut self, mut watcher: Watcher) -> Result<(), Gone> {
        if watcher.replaced < self.replaced {
            return self.cancelled(watcher.id, 0, self.api.feed.began().first_event()).await;
        }
        self.skip_quiet();
        // There may have been changes before it was known.
        self.wake.ring(self.seen);
        // After an import, the news end it.
        let replaced = self.api.feed.began().replaced;
        while watcher.next <= self.seen && self.api.feed.began().replaced == replaced {
            let quiet = self.api.feed.quiet_until(&watcher.span, watcher.next - 1).min(self.seen);
            if quiet >= watcher.next {
                watcher.next = quiet + 1;
                // This loop awaits nothing else while there are no events.
                tokio::task::coop::consume_budget().await;
                continue;
            }
            let Some(commits) = portion_after(&self.api, watcher.next - 1) else {
                let (id, api, out, done) =
                    (watcher.id, self.api.clone(), self.out.clone(), self.caught_up.0.clone());
                let task = tokio::spawn(async move {
                    let caught = tokio::select! {
                        () = out.sender.closed() => None,
                        caught = catch_up(&api, &out, watcher) => caught,
                    };
                    if let Some(caught) = caught {
                        let _ = done.send(caught).await;
                    }
                });
                self.behind.insert(id, task);
                return Ok(());
            };
            let seen = commits.partition_point(|commit| commit.last <= self.seen);
            if seen == 0 {
                break;
            }
            watcher.tell_some(&self.api, &self.out, &commits[..seen]).await?;
        }
        self.watchers.insert(watcher);
        Ok(())
    }

    async fn take_over(&mut self, caught: Caught) -> Result<(), Gone> {
        self.behind.remove(&id_of(&caught));
        match caught {
            Ok(watcher) => self.add(watcher).await,
            Err((id, next)) => {
                // Without the hold, revisions that were never compacted may be gone. A client that
                // goes on from the one that is named must not be cancelled again.
                let first = |head: Head| match head.first_event() {
                    first if first <= next => head.revision + 1,
                    first => first,
                };
                let compacted = self.api.head().await.map_or(0, first);
                self.cancelled(id, 0, compacted.max(1)).await
            }
        }
    }

    /// Passes over the changes of other keys. The rest has to be told, or the bell rung again.
    fn skip_quiet(&mut self) {
        self.seen = self.seen.max(self.api.feed.interests.take_quiet(&self.wake));
    }

    async fn tell_news(&mut self) -> Result<(), Gone> {
        self.skip_quiet();
        let until = *self.api.feed.news().borrow();
        loop {
            let commits = portion_after(&self.api, self.seen);
            let replaced = self.api.feed.began().replaced;
            let Some(commits) = commits.filter(|_| replaced == self.replaced) else {
                return self.add_anew(replaced).await;
            };
            let ids = self.watchers.concerned(&commits);
            let watchers: Vec<_> = ids.iter().map(|id| &self.watchers.all()[id]).collect();
            find_previous(&self.api, &watchers, &commits).await;
            let is_all = commits.last().is_none_or(|commit| commit.last >= until);
            for commit in commits {
                self.tell_all(&ids, &commit).await?;
            }
            if is_all {
                return Ok(());
            }
        }
    }

    /// Adds all watches again: the client was slower than the last changes are kept, or there was
    /// an import.
    async fn add_anew(&mut self, replaced: i64) -> Result<(), Gone> {
        let watchers = self.watchers.take(self.seen, self.replaced);
        if std::mem::replace(&mut self.replaced, replaced) != replaced {
            self.questions.clear();
        }
        self.seen = *self.api.feed.news().borrow();
        for watcher in watchers {
            self.add(watcher).await?;
        }
        Ok(())
    }

    /// Tells the news, and answers the questions for progress that they reach.
    async fn answer_questions(&mut self) -> Result<(), Gone> {
        self.tell_news().await?;
        while self.questions.pop_front_if(|revision| *revision <= self.seen).is_some() {
            // A watch from the future is not told of less than where it begins.
            let is_early = |it: &Watcher| it.next > self.seen + 1;
            if self.behind.is_empty() && !self.watchers.all().values().any(is_early) {
                let (header, watch_id) = (Some(self.api.header(self.seen)), NO_WATCH);
                let response = WatchResponse { header, watch_id, ..WatchResponse::default() };
                send(&self.out, response).await?;
            }
        }
        Ok(())
    }

    async fn tell_all(&mut self, ids: &BTreeSet<i64>, commit: &Arc<Commit>) -> Result<(), Gone> {
        for id in ids {
            let Some(watcher) = self.watchers.get_mut(*id) else { continue };
            watcher.tell(&self.api, &self.out, commit).await?;
            // Watches whose filters drop all events never wait, and would keep the thread.
            tokio::task::coop::consume_budget().await;
        }
        self.seen = commit.last;
        Ok(())
    }

    async fn tell_progress(&mut self) -> Result<(), Gone> {
        self.tell_news().await?;
        let header = Some(self.api.header(self.seen));
        let is_told = |it: &&Watcher| it.wants_progress && it.next <= self.seen + 1;
        for watcher in self.watchers.all().values().filter(is_told) {
            let watch_id = watcher.id;
            send(&self.out, WatchResponse { header, watch_id, ..WatchResponse::default() }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
