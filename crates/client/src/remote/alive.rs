//! Keeps transactions alive for which the server holds locks or old versions.
//!
//! Most transactions end quickly, and the server learns of them only by their requests.
//! Transactions that hold locks or live long are reported to it regularly, all in one message: the
//! server then keeps what they read, and waits for them before it shuts down. One task does this
//! for the whole database, and is idle without such transactions. The same message has the
//! [watches that are behind](super::behind).
//!
//! ```text
//!   begun ────────────── 1 s ───► reported every second ──► ended: dropped, or rolled back
//!   holds a lock ───────────────► with the next report
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use base::Timestamp;
use protocol::{ids, v1};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use types::{Result, TxnId};

use super::behind::Watches;
use super::{Remote, to_wire};

/// The age at which a reader is reported to the server, and the interval of the reports. During
/// shutdown a server assumes after three seconds without reads that no unreported transaction is
/// running.
const KEEP_FROM: Duration = Duration::from_secs(1);

/// Number of reports per lease, so that two messages may be lost.
const TIMES_A_LEASE: u32 = 3;

/// The open readers, and those that have ended but that the server still has to drop.
#[derive(Default)]
pub(crate) struct Alive {
    state: Mutex<State>,
    pub(super) watches: Watches,
    /// Wakes the task when a reader with server state has ended, since others may wait for its
    /// locks.
    left: Notify,
    /// Wakes those that wait for a rollback in the background.
    released: Notify,
}

#[derive(Default)]
struct State {
    readers: BTreeMap<u64, Reader>,
    gone: Vec<TxnId>,
    /// Names that a program has chosen and may use again, once for each rollback that has not
    /// returned.
    in_use: Vec<TxnId>,
    /// Number of all rollbacks that have not returned.
    rollbacks: usize,
}

struct Reader {
    id: TxnId,
    read_ts: Timestamp,
    since: Instant,
    /// True once the server keeps state for the reader.
    is_known: bool,
    /// True once it was reported: then shards that it has not touched may have state for it.
    was_reported: bool,
}

impl Alive {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A registered reader of a timestamp. Dropping it makes the server release its state.
pub(crate) struct Kept {
    alive: Arc<Alive>,
    number: u64,
    pub(crate) id: TxnId,
    /// The reader, while a call ends it. It is not reported then, which would bring it back.
    ending: Option<Reader>,
}

impl Kept {
    /// Registers a reader of a timestamp, which has begun at `start`.
    pub(crate) fn new(remote: &Remote, start: Timestamp, read_ts: Timestamp) -> Kept {
        Kept::note(remote, remote.name_from(start), read_ts, false)
    }

    /// Registers a reader for which the server keeps state.
    pub(crate) fn known(remote: &Remote, id: TxnId, read_ts: Timestamp) -> Kept {
        Kept::note(remote, id, read_ts, true)
    }

    fn note(remote: &Remote, id: TxnId, read_ts: Timestamp, is_known: bool) -> Kept {
        let reader = Reader { id, read_ts, since: Instant::now(), is_known, was_reported: false };
        let number = remote.next_number();
        remote.alive.state().readers.insert(number, reader);
        Kept { alive: remote.alive.clone(), number, id, ending: None }
    }

    /// Records that the server now keeps state for the reader, and its new read timestamp.
    pub(crate) fn moved_to(&self, read_ts: Timestamp) {
        if let Some(reader) = self.alive.state().readers.get_mut(&self.number) {
            (reader.read_ts, reader.is_known) = (read_ts, true);
        }
    }

    /// Unregisters a reader that has committed, which drops its state in the shards that it has
    /// touched.
    pub(crate) fn end_with_commit(self) {
        let was_reported = self.alive.state().readers.get(&self.number).map(|it| it.was_reported);
        if was_reported != Some(true) {
            self.forget();
        }
    }

    /// Unregisters the reader while a call rolls it back. If that is given up, the background does.
    pub(crate) async fn end_by(mut self, rollback: impl Future) {
        self.ending = self.alive.state().readers.remove(&self.number);
        rollback.await;
        self.ending = None;
    }

    /// Unregisters the reader without a message, because the server has already dropped its state.
    pub(crate) fn forget(self) {
        self.alive.state().readers.remove(&self.number);
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        let mut state = self.alive.state();
        let reader = state.readers.remove(&self.number).or(self.ending.take());
        if reader.is_some_and(|reader| reader.is_known) {
            state.gone.push(self.id);
            state.rollbacks += 1;
            state.in_use.extend(Some(self.id).filter(|id| !ids::is_of_client(id.home)));
            self.alive.left.notify_one();
        }
    }
}

/// Reports open and ended readers to the server, for as long as the database is open.
pub(crate) async fn keep(remote: Weak<Remote>, alive: Arc<Alive>, lease: Duration) {
    let every = (lease / TIMES_A_LEASE).clamp(Duration::from_millis(1), KEEP_FROM);
    let mut due = Instant::now() + every;
    loop {
        // After a timeout as well as after a notification, there may be work.
        let _ = timeout_at(due, alive.left.notified()).await;
        let Some(remote) = remote.upgrade() else { return };
        roll_back_dropped(&remote);
        // Not with each end: each reported transaction causes another one.
        if Instant::now() < due {
            continue;
        }
        due = Instant::now() + every;
        let report = alive.report();
        if report.transactions.is_empty() && report.watch_positions.is_empty() {
            continue;
        }
        let told = remote.call("keep_alive", |node| {
            // Anew for each attempt, or it would bring back those that have ended since.
            let request = alive.report();
            let mut client = node.client();
            async move { client.keep_alive(request).await }
        });
        let told = tokio::select! {
            biased;
            told = told => told,
            never = tell_others(&remote, &alive, every, lease) => match never {},
        };
        match told {
            Ok(answer) if answer.is_alive.contains(&false) => {
                // This is not an error: the commit is checked anyway, and reads report it
                // themselves.
                tracing::warn!("the server has given up locks, or what a transaction reads");
            }
            Ok(_) => {}
            Err(_) if report.transactions.is_empty() => {}
            Err(error) => tracing::warn!(%error, "cannot say that transactions are alive"),
        }
    }
}

/// Has a task roll back the readers that were dropped, so that the report is not late.
fn roll_back_dropped(remote: &Arc<Remote>) {
    let gone = std::mem::take(&mut remote.alive.state().gone);
    if !gone.is_empty() {
        let remote = remote.clone();
        tokio::spawn(async move {
            for id in gone {
                // If the rollback fails, the server drops the state when the lease expires.
                let _ = remote.roll_back(id).await;
                remote.alive.release(id);
            }
        });
    }
}

/// While a report takes long, reports to the other servers in turn, which pass it on: giving up a
/// silent one takes longer than a lease. No answer counts, so that one which is only slow stays in
/// use.
async fn tell_others(remote: &Arc<Remote>, alive: &Alive, every: Duration, lease: Duration) -> ! {
    let mut turn = 0;
    loop {
        sleep(every).await;
        // A full server may refuse the report until these rollbacks have made room.
        roll_back_dropped(remote);
        if let Some(node) = remote.nodes.other(turn) {
            let request = alive.report();
            tokio::spawn(timeout(lease, async move { node.client().keep_alive(request).await }));
        }
        turn += 1;
    }
}

impl Alive {
    /// Records that a rollback in the background has returned.
    fn release(&self, id: TxnId) {
        let mut state = self.state();
        state.rollbacks -= 1;
        if let Some(at) = state.in_use.iter().position(|name| *name == id) {
            state.in_use.swap_remove(at);
        }
        self.released.notify_waiters();
    }

    /// Waits for rollbacks in the background, until the state is as wanted.
    async fn until(&self, is_done: impl Fn(&State) -> bool) {
        loop {
            let released = self.released.notified();
            if is_done(&self.state()) {
                return;
            }
            released.await;
        }
    }

    fn report(&self) -> v1::KeepAliveRequest {
        let (transactions, watch_positions) = (self.to_name(), self.watches.behind());
        v1::KeepAliveRequest { transactions, watch_positions, route: None }
    }

    /// Returns the readers to report, which count as known to the server from now on.
    pub(super) fn to_name(&self) -> Vec<v1::LiveTransaction> {
        let mut state = self.state();
        let readers = state.readers.values_mut();
        let named = readers.filter(|reader| reader.is_known || reader.since.elapsed() > KEEP_FROM);
        let named = named.map(|reader| {
            (reader.is_known, reader.was_reported) = (true, true);
            v1::LiveTransaction { id: Some(to_wire(reader.id)), read_ts: reader.read_ts.raw() }
        });
        named.take(protocol::ITEMS_MAX).collect()
    }
}

impl Remote {
    /// Waits for the rollbacks of dropped transactions with this name: they would end the locks of
    /// the next one.
    pub(super) async fn until_rolled_back(&self, id: TxnId) {
        let rolled_back = self.alive.until(|state| !state.in_use.contains(&id));
        // Without its locks, the next one is still checked when it commits.
        let _ = timeout(self.options.answer_timeout, rolled_back).await;
    }

    /// Reports all readers now, also young ones, before a hold that keeps their past ends or moves.
    pub(super) async fn report_young_readers(&self) {
        let mut has_young = false;
        for reader in self.alive.state().readers.values_mut() {
            has_young |= !reader.was_reported;
            reader.is_known = true;
        }
        if has_young {
            let told = self.call("keep_alive", |node| {
                let (mut client, request) = (node.client(), self.alive.report());
                async move { client.keep_alive(request).await }
            });
            // A full server must still release holds. Reads tell if their past is gone.
            let _ = timeout(KEEP_FROM, told).await;
        }
    }

    /// Waits a moment for the rollbacks of all that was dropped, because the program may end next.
    /// The server would keep their locks and old versions until their leases end.
    pub(crate) async fn close(&self) {
        let _ = timeout(KEEP_FROM, self.alive.until(|state| state.rollbacks == 0)).await;
    }

    /// Makes the server drop the state of a transaction.
    pub(crate) async fn roll_back(&self, id: TxnId) -> Result<()> {
        let forgotten = self.call("rollback", |node| {
            let request = v1::RollbackRequest { id: Some(to_wire(id)), route: None };
            let mut client = node.client();
            async move { client.rollback(request).await }
        });
        forgotten.await.map(|_| ())
    }
}
