//! The newest changes, in order, for all watchers of this server.
//!
//! ```text
//!   the database's watch ──► commit ──► events with revisions ──► a ring of the last ones
//!                                                                    │ news: the last revision
//!                                       each stream of watches ◄─────┘
//! ```
//!
//! Who needs older ones reads them from the database's past ([`crate::watch`]). An import brings
//! rows and no events. The feed begins anew behind it, and earlier watches end as compacted.
//!
//! The feed runs only while it has a [`Listener`]: at a node that does not lead, it has each value
//! sent a second time.

mod changes;
mod events;
mod oldest;
mod quiet;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use base::Timestamp;
use futures_util::FutureExt;
use holm_client::{Error, Result, WatchFrom};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::Instant;
use tracing::warn;

pub(crate) use self::events::Events;
use self::quiet::Blocks;
use crate::ahead::Ahead;
use crate::interests::Interests;
use crate::proto::mvccpb::KeyValue;
use crate::row::{Head, Record};
use crate::span::Span;
use crate::store::Store;

/// Bytes of changes that are kept.
const BYTES_MAX: usize = 32 << 20;

/// Bytes of previous rows that are read for one commit: one request may delete more values than the
/// memory takes. Further events come without, as when the row is compacted.
const PREVIOUS_BYTES_MAX: usize = if cfg!(test) { 4 << 20 } else { 256 << 20 };

/// The pause after a failure.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Time for which a damaged row is read again in a cluster: a handover takes a second or two.
const DAMAGED_TIME: Duration = Duration::from_secs(5);

/// Time for which the feed goes on without listeners, for clients that take one lock after the
/// other.
const UNHEARD_MAX: Duration = Duration::from_secs(10);

/// How long a listener waits for the feed to begin, which takes a leader in each shard.
const BEGIN_MAX: Duration = Duration::from_secs(4);

/// A changed key.
pub(crate) struct Event {
    pub(crate) row: KeyValue,
    pub(crate) is_delete: bool,
    /// The place among the changes of its revision.
    order: i64,
    /// The row before, once a watch has asked for it.
    previous: OnceCell<Option<KeyValue>>,
}

impl Event {
    fn of_put(key: Vec<u8>, record: Record) -> Event {
        let order = record.order;
        Event {
            row: record.into_key_value(key),
            is_delete: false,
            order,
            previous: OnceCell::new(),
        }
    }

    fn of_delete(key: Vec<u8>, mod_revision: i64, order: i64) -> Event {
        let row = KeyValue { key, mod_revision, ..KeyValue::default() };
        Event { row, is_delete: true, order, previous: OnceCell::new() }
    }

    /// Returns true if the key had a row before, which has not been read yet.
    pub(crate) fn lacks_previous(&self) -> bool {
        self.row.version != 1 && !self.previous.initialized()
    }

    /// Returns the row before, if there was one and it has been read.
    pub(crate) fn known_previous(&self) -> Option<&KeyValue> {
        self.previous.get()?.as_ref()
    }

    /// Returns a put of a key.
    #[cfg(test)]
    pub(crate) fn put(key: &str) -> Event {
        Event::of_put(key.into(), Record::default())
    }
}

/// The changes of one transaction, in the order of their revisions.
pub(crate) struct Commit {
    pub(crate) events: Events,
    /// The last revision.
    pub(crate) last: i64,
    ts: Timestamp,
    pub(crate) bytes: usize,
    /// Bytes of the previous rows that were read.
    previous_bytes: AtomicUsize,
    /// When a read of one has first met damage. Streams read a row in turn, so they share a wait.
    damaged_at: OnceLock<Instant>,
}

impl Commit {
    fn new(events: Events, last: i64, ts: Timestamp, bytes: usize) -> Commit {
        Commit { events, last, ts, bytes, previous_bytes: 0.into(), damaged_at: OnceLock::new() }
    }

    /// Returns the memory that it takes, with the previous rows that were read.
    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes + self.previous_bytes.load(Ordering::Relaxed)
    }

    /// Returns the row that a key had before; `None` if there was none, or it is not kept. The feed
    /// counts it, because the commit may be one of those that it keeps.
    ///
    /// # Errors
    /// If the row is kept, and cannot be read.
    pub(crate) async fn previous<'e>(
        &self,
        store: &Store,
        feed: &Feed,
        event: &'e Event,
    ) -> Result<Option<&'e KeyValue>> {
        let find = || async {
            let is_full = self.previous_bytes.load(Ordering::Relaxed) >= PREVIOUS_BYTES_MAX;
            if event.row.version == 1 || is_full {
                return Ok(None);
            }
            let record = loop {
                match store.previous(self.ts, &event.row.key).await {
                    Err(error)
                        if !is_over(&error) || may_be_mended(store, &error, &self.damaged_at) =>
                    {
                        tokio::time::sleep(AGAIN_AFTER).await
                    }
                    Ok(Some(record)) => break record,
                    // `Invalid` is for a row that was written past this API.
                    Ok(None) | Err(Error::TooOld { .. } | Error::Invalid(_)) => return Ok(None),
                    Err(error) => return Err(error),
                }
            };
            let row = record.into_key_value(event.row.key.clone());
            let bytes = row.key.len() + row.value.len();
            let before = self.previous_bytes.fetch_add(bytes, Ordering::Relaxed);
            if (before + 1..=before + bytes).contains(&PREVIOUS_BYTES_MAX) {
                let what = "watches get no further previous values of this commit";
                warn!(event = "etcd_previous_left_out", bytes = before + bytes, "{what}");
            }
            feed.count(self, bytes);
            Ok(Some(row))
        };
        event.previous.get_or_try_init(find).await.map(Option::as_ref)
    }
}

#[derive(Default)]
struct Ring {
    /// Each with its bytes.
    commits: VecDeque<(Arc<Commit>, usize)>,
    bytes: usize,
    /// All changes after this revision are here.
    after: i64,
    /// The head when the feed began.
    began: Head,
    /// Bytes that have come since all streams were woken.
    unseen_bytes: usize,
    blocks: Blocks,
}

impl Ring {
    /// Gives up the oldest commits if there are too many.
    fn trim(&mut self) {
        while self.bytes > BYTES_MAX
            && self.commits.len() > 1
            && let Some((old, bytes)) = self.commits.pop_front()
        {
            self.bytes -= bytes;
            self.after = old.last;
            self.blocks.drop_oldest();
        }
    }
}

/// The last changes.
#[derive(Clone, Default)]
pub(crate) struct Feed {
    ring: Arc<Mutex<Ring>>,
    news: watch::Sender<i64>,
    pub(crate) interests: Arc<Interests>,
    /// Told of an import.
    import: Arc<Notify>,
    listeners: watch::Sender<usize>,
    /// True once the feed has begun for its listeners, or has tried to.
    is_awake: watch::Sender<bool>,
}

/// Keeps the feed running.
pub(crate) struct Listener(watch::Sender<usize>);

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl Feed {
    /// Waits until the feed has the changes from now on. If it cannot begin, it is like one that is
    /// behind: it begins anew later, and listeners find in the past what they have missed.
    pub(crate) async fn listen(&self) -> Listener {
        self.listeners.send_modify(|count| *count += 1);
        let listener = Listener(self.listeners.clone());
        let mut is_awake = self.is_awake.subscribe();
        let _ = tokio::time::timeout(BEGIN_MAX, is_awake.wait_for(|is_awake| *is_awake)).await;
        listener
    }

    /// Follows the changes whenever there are listeners, for ever.
    pub(crate) async fn follow(self, store: Store) {
        let mut listeners = self.listeners.subscribe();
        while listeners.wait_for(|count| *count > 0).await.is_ok() {
            tokio::select! {
                () = self.follow_over_gaps(&store) => {}
                () = self.unheard() => {}
            }
            let mut ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
            *ring = Ring { after: *self.news.borrow(), began: ring.began, ..Ring::default() };
        }
    }

    /// Waits until there was no listener for [`UNHEARD_MAX`]. The next one waits for a new start.
    async fn unheard(&self) {
        let mut listeners = self.listeners.subscribe();
        loop {
            let _ = listeners.wait_for(|count| *count == 0).await;
            if tokio::time::timeout(UNHEARD_MAX, listeners.changed()).await.is_err() {
                // While the count is borrowed, no listener is added.
                let count = listeners.borrow();
                if *count == 0 {
                    self.is_awake.send_replace(false);
                    return;
                }
            }
        }
    }

    async fn follow_over_gaps(&self, store: &Store) {
        // What was imported so far is in the head that is read next.
        let _ = self.import.notified().now_or_never();
        let mut has_waited = false;
        loop {
            let begun = self.begin_anew(store).await;
            self.is_awake.send_replace(true);
            has_waited &= begun.is_err();
            match begun {
                Ok(watch) => tokio::select! {
                    () = self.follow_to_gap(store, watch) => {}
                    () = self.import.notified() => {}
                },
                Err(error) => wait_out(&error, &mut has_waited).await,
            }
        }
    }

    /// Follows the changes until one is not the next.
    async fn follow_to_gap(&self, store: &Store, mut watch: holm_client::Watch) {
        let (mut ahead, mut has_waited) = (Ahead::at(*self.news.borrow() + 1), false);
        loop {
            let next = match watch.next_change().await {
                Ok(changes) => loop {
                    match store.commit(changes.clone(), &mut ahead).await {
                        Err(error) if !is_over(&error) => wait_out(&error, &mut has_waited).await,
                        done => break done,
                    }
                },
                Err(error) => Err(error),
            };
            let expected = *self.news.borrow() + 1;
            has_waited &= next.is_err();
            match next {
                // An older one is a row that another program has written again.
                Ok(Some(commit)) if commit.events[0].row.mod_revision != expected => return,
                Ok(Some(commit)) => self.add(commit),
                Ok(None) => {}
                Err(error) if is_over(&error) => {
                    warn!(event = "etcd_feed_begins_anew", %error, "etcd watches catch up");
                    return tokio::time::sleep(AGAIN_AFTER).await;
                }
                Err(error) => wait_out(&error, &mut has_waited).await,
            }
        }
    }

    /// Takes a head that was just read: nothing else tells of an import until the next change.
    pub(crate) fn notice(&self, head: Head) {
        let began = self.began();
        if (head.imported, head.replaced) != (began.imported, began.replaced) {
            self.import.notify_one();
        }
    }

    /// Returns the head with which the feed has last begun.
    pub(crate) fn began(&self) -> Head {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner).began
    }

    /// Begins to follow the changes from now on. Who needs those before finds them in the past.
    async fn begin_anew(&self, store: &Store) -> Result<holm_client::Watch> {
        let now = store.db.snapshot().await?;
        let began = store.head(&now).await?;
        let after = began.revision;
        let watch = store.db.watch(&store.rows, .., WatchFrom::After(now.timestamp())).await?;
        let mut ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        *ring = Ring { after, began, ..Ring::default() };
        // Under the lock, for streams that find the new head: this revision may be a lower one.
        self.news.send_replace(after);
        self.interests.leave_out(after);
        drop(ring);
        Ok(watch)
    }

    fn add(&self, commit: Commit) {
        let (last, commit) = (commit.last, Arc::new(commit));
        let mut ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        ring.bytes += commit.bytes;
        ring.commits.push_back((commit.clone(), commit.bytes));
        ring.trim();
        ring.unseen_bytes += commit.bytes;
        let is_much = ring.unseen_bytes > BYTES_MAX / 4;
        if is_much {
            ring.unseen_bytes = 0;
        }
        drop(ring);
        self.news.send_replace(last);
        self.interests.wake(&commit.events, last);
        // Observers of elections pass over these while they are here.
        if is_much {
            self.interests.wake_all();
        }
    }

    /// Counts what a commit holds from now on, if it is kept here.
    fn count(&self, commit: &Commit, more: usize) {
        let mut ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        let number = ring.commits.partition_point(|(it, _)| it.last < commit.last);
        // Watches that catch up have commits of their own.
        if let Some((kept, bytes)) = ring.commits.get_mut(number)
            && std::ptr::eq(&**kept, commit)
        {
            *bytes += more;
            ring.bytes += more;
            ring.unseen_bytes += more;
            ring.trim();
        }
    }

    /// Returns a revision up to which no commit after `revision` changes a key of `span`. It may
    /// stop early.
    pub(crate) fn quiet_until(&self, span: &Span, revision: i64) -> i64 {
        let ring = &mut *self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        match revision < ring.after {
            true => revision,
            false => ring.blocks.quiet_until(&ring.commits, span, revision),
        }
    }

    /// Repeats [`Feed::quiet_until`] up to the next change of `span`, and releases the lock between
    /// the calls.
    pub(crate) fn pass_quiet(&self, span: &Span, mut revision: i64) -> i64 {
        // Commits that keep coming are not waited for.
        let last = *self.news.borrow();
        loop {
            let next = self.quiet_until(span, revision);
            if next == revision || next >= last {
                return next;
            }
            revision = next;
        }
    }

    /// Returns a receiver of the last revision.
    pub(crate) fn news(&self) -> watch::Receiver<i64> {
        self.news.subscribe()
    }

    /// Returns the transactions with changes after a revision; `None` if some are not here any
    /// more.
    pub(crate) fn after(&self, revision: i64) -> Option<Vec<Arc<Commit>>> {
        self.first_after(revision, usize::MAX)
    }

    /// The same, but no more than so many.
    pub(crate) fn first_after(&self, revision: i64, count: usize) -> Option<Vec<Arc<Commit>>> {
        let ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        if revision < ring.after {
            return None;
        }
        let from = ring.commits.partition_point(|(commit, _)| commit.last <= revision);
        Some(ring.commits.range(from..).take(count).map(|(commit, _)| commit.clone()).collect())
    }
}

/// Pauses after an error that passes. Logs the first of several in a row.
async fn wait_out(error: &Error, has_waited: &mut bool) {
    if !std::mem::replace(has_waited, true) {
        warn!(event = "etcd_feed_waits", %error, "etcd watches get their events later");
    }
    tokio::time::sleep(AGAIN_AFTER).await;
}

/// Returns true if a watch does not go on after an error.
pub(crate) fn is_over(error: &Error) -> bool {
    !matches!(error, Error::Unreachable { .. } | Error::Busy { .. })
}

/// Returns true if a read has met damage, and another node may soon lead that has none; or an error
/// of the server, as from its disk, that has not lasted yet. Notes the time of the first such read.
pub(crate) fn may_be_mended(store: &Store, error: &Error, first: &OnceLock<Instant>) -> bool {
    (error.is_damage() && (store.is_shared)() || matches!(error, Error::Server { .. }))
        && first.get_or_init(Instant::now).elapsed() < DAMAGED_TIME
}

#[cfg(test)]
mod tests {
    use holm_client::Database;

    use super::*;
    use crate::login::Caller;
    use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
    use crate::turn::Ask;
    use crate::writer::Writer;

    /// A read error of the disk comes as one, and all watches of the stream waited for ever.
    #[tokio::test]
    async fn an_error_of_the_server_is_not_waited_for_without_end() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let (store, first) = (Store::open(db).await.unwrap(), OnceLock::new());
        let error = Error::Server { what: "read: Input/output error".into() };
        tokio::time::pause();
        assert!(may_be_mended(&store, &error, &first));
        tokio::time::advance(DAMAGED_TIME).await;
        assert!(is_over(&error) && !may_be_mended(&store, &error, &first));
    }

    #[test]
    fn commits_of_other_keys_are_passed_up_to_the_next_change() {
        let feed = Feed::default();
        for last in 1..=10_000 {
            let events = Events::new(vec![Event::put(if last == 9000 { "x" } else { "other" })]);
            feed.add(Commit::new(events, last, Timestamp::ZERO, 1));
        }
        let passed = [0, 8999, 9000].map(|seen| feed.pass_quiet(&Span::new(b"x", b""), seen));
        assert_eq!(passed, [8999, 8999, 10_000]);
    }

    #[tokio::test]
    async fn streams_are_woken_before_changes_of_other_keys_are_given_up() {
        let feed = Feed::default();
        let wake = Arc::<crate::interests::Bell>::default();
        let _interest = feed.interests.add(&Span::new(b"x", b""), &wake);
        let woken = [2, 3].map(|last| {
            let (events, ts) = (Events::new(vec![Event::put("other")]), Timestamp::ZERO);
            feed.add(Commit::new(events, last, ts, BYTES_MAX / 5));
            wake.notified().now_or_never().is_some()
        });
        assert_eq!(woken, [false, true]);
    }

    #[tokio::test]
    async fn it_runs_only_for_listeners_and_begins_at_the_newest_revision() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let (writer, feed) = (Writer::start(store.clone()), Feed::default());
        tokio::spawn(feed.clone().follow(store));
        let put = async || {
            let put = PutRequest { key: b"k".into(), ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        };
        for unheard in [2, 4] {
            put().await;
            let listener = feed.listen().await;
            feed.is_awake.subscribe().wait_for(|is_awake| *is_awake).await.unwrap();
            assert_eq!(*feed.news().borrow(), unheard);
            assert!(feed.after(unheard - 1).is_none(), "it has followed without a listener");
            put().await;
            feed.news().wait_for(|last| *last > unheard).await.unwrap();
            tokio::time::pause();
            tokio::time::sleep(2 * UNHEARD_MAX).await;
            assert_eq!(feed.after(unheard).unwrap().len(), 1);
            drop(listener);
            tokio::time::sleep(2 * UNHEARD_MAX).await;
            assert!(feed.after(unheard).is_none(), "the changes are still kept");
            tokio::time::resume();
        }
    }

    /// Each waited by itself, in turn: the last of a hundred streams for a quarter of an hour.
    #[tokio::test]
    async fn streams_share_the_wait_for_a_sound_leader() {
        let directory = tempfile::tempdir().unwrap();
        let db = holm::Options::new().open(directory.path()).unwrap();
        let mut store = Store::open(db.clone().into()).await.unwrap();
        let (writer, feed) = (Writer::start(store.clone()), Feed::default());
        tokio::spawn(feed.clone().follow(store.clone()));
        let put = async |value| {
            let put = PutRequest { key: b"k".into(), value, ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        };
        let mut random = env::SeededRandom::new(1);
        let noise = Vec::from_iter((0..20_000).map(|_| random.below(256) as u8));
        put(noise.clone()).await;
        let _listener = feed.listen().await;
        feed.is_awake.subscribe().wait_for(|is_awake| *is_awake).await.unwrap();
        put(Vec::new()).await;
        feed.news().wait_for(|last| *last == 3).await.unwrap();
        db.flush().unwrap();
        for file in std::fs::read_dir(directory.path().join("tables")).unwrap().flatten() {
            let bytes = std::fs::read(file.path()).unwrap();
            if let Some(at) = bytes.windows(16).position(|it| it == &noise[10_000..][..16]) {
                let file = std::fs::File::options().write(true).open(file.path()).unwrap();
                std::os::unix::fs::FileExt::write_all_at(&file, &[!bytes[at]], at as u64).unwrap();
            }
        }
        store.is_shared = Arc::new(|| true);
        tokio::time::pause();
        let (commit, began) = (&feed.after(2).unwrap()[0], Instant::now());
        let events = [(); 30].map(|()| Event::put("k"));
        for _stream in 0..10 {
            let reads = events.iter().map(|event| commit.previous(&store, &feed, event));
            let reads = futures_util::future::join_all(reads).await;
            assert!(reads.into_iter().all(|read| read.unwrap_err().is_damage()));
            assert_eq!(began.elapsed().as_secs(), 5);
        }
    }

    /// The feed went back to the row's revision, and watches waited in vain for their progress.
    #[tokio::test]
    async fn an_old_row_that_another_program_writes_again_is_no_event() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let (writer, feed) = (Writer::start(store.clone()), Feed::default());
        let put = async |key: &str| {
            let put = PutRequest { key: key.into(), ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        };
        put("a").await;
        put("b").await;
        let watch = feed.begin_anew(&store).await.unwrap();
        let key = crate::span::row_key(b"a");
        let row = store.db.get(&store.rows, &key).await.unwrap().unwrap();
        store.db.put(&store.rows, key, row).await.unwrap();
        put("c").await;
        feed.follow_to_gap(&store, watch).await;
        assert_eq!(*feed.news().borrow(), 3);
    }

    /// Each took four calls, and a node that does not lead fell further and further behind.
    #[tokio::test]
    async fn the_revisions_of_deletions_that_wait_are_read_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let writer = Writer::start(store.clone());
        let mut watch = Feed::default().begin_anew(&store).await.unwrap();
        for _ in 0..20 {
            let put = PutRequest { key: b"k".into(), ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
            let delete = DeleteRangeRequest { key: b"k".into(), ..DeleteRangeRequest::default() };
            writer.ask(Caller::Server, Ask::Delete(delete)).await.unwrap();
        }
        let (mut ahead, mut others) = (Ahead::at(2), Vec::new());
        let shared = crate::ahead::SharedRows::default();
        for revision in 2..42 {
            let changes = watch.next_change().await.unwrap();
            if revision % 2 == 1 {
                // Each watch that caught up read the same rows again.
                let mut other = shared.ahead(2);
                let commit = store.commit(changes.clone(), &mut other).await.unwrap().unwrap();
                assert_eq!((commit.last, other.reads), (revision, usize::from(revision == 3)));
                others.push(other);
            }
            // Rows that are not among the next ones are found, too.
            let far = store.commit(changes.clone(), &mut Ahead::at(5000)).await.unwrap().unwrap();
            let commit = store.commit(changes, &mut ahead).await.unwrap().unwrap();
            assert_eq!((commit.last, far.last), (revision, revision));
        }
        assert_eq!(ahead.reads, 1);
    }

    /// A deletion is short, but the row before it may be long.
    #[tokio::test]
    async fn previous_rows_count_towards_the_limit() {
        const VALUE_BYTES: usize = 1 << 20;
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let writer = Writer::start(store.clone());
        let feed = Feed::default();
        let mut watch = feed.begin_anew(&store).await.unwrap();
        for number in 0..40 {
            let (key, value) = (vec![number], vec![0; VALUE_BYTES]);
            let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            writer.ask(Caller::Server, Ask::Delete(delete)).await.unwrap();
            // The put is not kept, to have deletions alone.
            watch.next_change().await.unwrap();
            let deleted = watch.next_change().await.unwrap();
            feed.add(store.commit(deleted, &mut Ahead::at(1)).await.unwrap().unwrap());
        }
        let kept = || {
            let after = feed.ring.lock().unwrap().after;
            feed.after(after).unwrap()
        };
        let commits = kept();
        assert_eq!(commits.len(), 40);
        for commit in &commits {
            let previous = commit.previous(&store, &feed, &commit.events[0]).await.unwrap();
            assert_eq!(previous.unwrap().value.len(), VALUE_BYTES);
        }
        let commits = kept();
        let events = commits.iter().flat_map(|commit| commit.events.iter());
        let rows = events.filter(|event| matches!(event.previous.get(), Some(Some(_)))).count();
        assert!((20..=BYTES_MAX / VALUE_BYTES).contains(&rows), "{rows} previous rows are kept");
    }

    #[tokio::test]
    async fn a_deletion_of_many_large_values_does_not_read_them_all() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let (writer, feed) = (Writer::start(store.clone()), Feed::default());
        for number in 1..=6 {
            let (key, value) = (vec![number], vec![0; PREVIOUS_BYTES_MAX / 4]);
            let put = PutRequest { key, value, ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        }
        let mut watch = feed.begin_anew(&store).await.unwrap();
        let all = DeleteRangeRequest { key: vec![1], range_end: vec![9], ..Default::default() };
        writer.ask(Caller::Server, Ask::Delete(all)).await.unwrap();
        let deleted = watch.next_change().await.unwrap();
        let commit = store.commit(deleted, &mut Ahead::at(1)).await.unwrap().unwrap();
        let mut found = Vec::new();
        for event in commit.events.iter() {
            found.push(commit.previous(&store, &feed, event).await.unwrap().is_some());
        }
        assert_eq!(found, [true, true, true, true, false, false]);
    }
}
