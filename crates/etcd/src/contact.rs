//! Whether this node is in contact with a leader: it reads the newest revision again and again.
//!
//! ```text
//!   reads    ✓   ✓   ✓   ? ─────────────────────── ✓   ✓
//!                    │◄─ LOST_AFTER ─►│◄── lost ──►│ since
//! ```
//!
//! A node that is cut off still answers pings, so its clients cannot tell it from a quiet database.
//! Streams with the metadata `hasleader`, which the client of Go sends for the watches of
//! Kubernetes and for renewals of leases, therefore end, and their clients go to another node.
//! Leases do not expire meanwhile, because they cannot be renewed ([`crate::leases`]). Nor do they
//! while only their own shard has no leader, while a full disk refuses renewals, or while
//! clients renew them at an etcd that they were imported from.
//!
//! A read is the test, and not the state of the cluster, because that asks every node, and says
//! nothing about the shard with the revisions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Request, Status};

use crate::feed::Feed;
use crate::refusal;
use crate::store::Store;

/// The metadata with which a call requires a leader.
pub(crate) const HAS_LEADER: &str = "hasleader";

/// The pause between reads. Leases expire up to this much late, as those of etcd do.
const READ_EVERY: Duration = Duration::from_millis(500);

/// Time without a successful read after which contact is lost. Several elections fit into it. etcd
/// waits as long.
const LOST_AFTER: Duration = Duration::from_secs(4);

/// A call that takes so long has waited, as for a leader that went silent, and so have renewals.
pub(crate) const SLOW_AFTER: Duration = Duration::from_millis(500);

/// What a successful read has shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewals {
    /// Clients can renew their leases here.
    Here,
    /// They cannot, or do so elsewhere.
    NotHere,
}

/// Reads the newest revision, and a lease; `None` if the first cannot be read.
pub(crate) async fn probe(store: Store, feed: Feed) -> Option<Renewals> {
    store.follow_recovery().await.ok()?;
    let now = store.db.snapshot().await.ok()?;
    let head = store.head(&now).await.ok()?;
    feed.notice(head);
    store.doubt_recovery(head);
    (store.tell_guarded)(head.guarded);
    (store.tell_importing)(head.is_importing());
    let has_leases = matches!(timeout(LOST_AFTER / 2, store.lease(&now, 0)).await, Ok(Ok(_)));
    let was_full = store.was_full.swap(false, Ordering::Relaxed);
    if was_full && (store.is_shared)() {
        // If this fails, so do the ends of leases.
        _ = timeout(LOST_AFTER / 4, store.tell_of_refusal()).await;
    }
    let can_renew = has_leases && !was_full;
    Some(if can_renew && !head.is_as_imported() { Renewals::Here } else { Renewals::NotHere })
}

/// The newest period in which leases could be renewed.
#[derive(Clone, Copy)]
pub(crate) struct Period {
    pub(crate) since: Instant,
    /// The start of the last successful read.
    pub(crate) until: Instant,
    /// The time of all slow or late reads so far, also in earlier periods.
    pub(crate) stalled: Duration,
}

/// The contact of this node. Clones share it.
#[derive(Clone)]
pub(crate) struct Contact {
    period: watch::Sender<Period>,
    /// Apart from the period, so that a read does not wake every stream.
    is_lost: watch::Sender<bool>,
}

impl Contact {
    /// Starts to call `read`, which returns `None` if it has failed.
    pub(crate) fn start<F>(read: impl Fn() -> F + Send + 'static) -> Contact
    where
        F: Future<Output = Option<Renewals>> + Send + 'static,
    {
        let now = Instant::now();
        let period = watch::Sender::new(Period { since: now, until: now, stalled: Duration::ZERO });
        let contact = Contact { period, is_lost: watch::Sender::new(false) };
        tokio::spawn(contact.clone().follow(read));
        contact
    }

    async fn follow<F: Future<Output = Option<Renewals>>>(self, mut read: impl FnMut() -> F) {
        let (mut since, mut before) = (Instant::now(), Renewals::Here);
        let mut stalled = Duration::ZERO;
        loop {
            let deadline = Instant::now() + LOST_AFTER;
            let mut success = std::pin::pin!(async {
                loop {
                    let due = Instant::now() + READ_EVERY;
                    sleep_until(due).await;
                    let start = Instant::now();
                    if let Some(renewals) = read().await {
                        return (start, due, renewals);
                    }
                }
            });
            let (until, due, renewals) = tokio::select! {
                found = &mut success => found,
                () = sleep_until(deadline) => {
                    self.is_lost.send_replace(true);
                    let found = success.await;
                    self.is_lost.send_replace(false);
                    found
                }
            };
            // Also true after the process was frozen.
            let is_late = Instant::now() >= deadline;
            stalled += Some(due.elapsed()).filter(|took| *took >= SLOW_AFTER).unwrap_or_default();
            if is_late || [before, renewals].contains(&Renewals::NotHere) {
                since = Instant::now();
            }
            before = renewals;
            self.period.send_replace(Period { since, until, stalled });
        }
    }

    /// Returns a receiver of the period, which changes with each successful read.
    pub(crate) fn period(&self) -> watch::Receiver<Period> {
        self.period.subscribe()
    }

    pub(crate) fn is_lost(&self) -> bool {
        *self.is_lost.borrow()
    }

    /// Refuses a new call that requires a leader, while contact is lost.
    pub(crate) fn admit(&self, headers: &http::HeaderMap) -> Result<(), Status> {
        let is_required = headers.get(HAS_LEADER).is_some_and(|it| it == "true");
        if is_required && self.is_lost() { Err(refusal::NO_LEADER.into()) } else { Ok(()) }
    }

    /// Returns a future that is ready when contact is lost, if the request requires a leader.
    pub(crate) fn lost_for<M>(&self, request: &Request<M>) -> impl Future<Output = ()> + use<M> {
        self.lost_if(request.metadata().get(HAS_LEADER).is_some_and(|it| it == "true"))
    }

    /// Waits until contact is lost.
    pub(crate) async fn lost(&self) {
        self.lost_if(true).await;
    }

    fn lost_if(&self, is_required: bool) -> impl Future<Output = ()> + use<> {
        let mut is_lost = self.is_lost.subscribe();
        async move {
            if !is_required || is_lost.wait_for(|is_lost| *is_lost).await.is_err() {
                std::future::pending().await
            }
        }
    }
}
