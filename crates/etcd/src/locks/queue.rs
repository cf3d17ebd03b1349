//! The order of the keys of a lock or an election, read once for all who ask at the same time.
//!
//! A read takes all its keys. With one for each waiter, a thousand of them would keep a node too
//! busy to renew leases.
//!
//! # Invariants
//! * A caller gets the result of a read that began after its call.
//! * One read of a queue runs at a time.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use super::oldest_of;
use crate::login::Caller;
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::services::Api;

/// The longest time until a change is looked for again, should one have been missed.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The queues in which calls of this server wait, by name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Queues(Arc<Mutex<HashMap<Vec<u8>, Weak<Queue>>>>);

/// One lock or election.
pub(super) struct Queue {
    all: Queues,
    name: Vec<u8>,
    since: Instant,
    /// The number of reads that have begun.
    reads: AtomicU64,
    /// The number and the result of the last one. Locked during a read.
    last: tokio::sync::Mutex<(u64, Result<Arc<Order>, Status>)>,
    /// Keys that only calls without an answer have put, all at this server, and the revision of the
    /// last of those puts.
    unanswered: Mutex<HashMap<Vec<u8>, i64>>,
}

/// The keys of a queue at a revision.
#[derive(Default)]
pub(super) struct Order {
    pub(super) revision: i64,
    /// The oldest comes first.
    rows: Vec<KeyValue>,
    places: HashMap<Vec<u8>, usize>,
}

impl Queues {
    pub(super) fn of(&self, name: &[u8]) -> Arc<Queue> {
        let mut all = self.lock();
        all.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Queue {
                all: self.clone(),
                name: name.to_vec(),
                since: Instant::now(),
                reads: AtomicU64::new(0),
                last: (0, Ok(Arc::default())).into(),
                unanswered: Mutex::default(),
            });
            all.insert(name.to_vec(), Arc::downgrade(&queue));
            queue
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Weak<Queue>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Returns the newest order.
    pub(super) async fn read(&self, api: &Api) -> Result<Arc<Order>, Status> {
        let begun = self.reads();
        // A read that never waits would be over before others that were woken, too, have asked.
        tokio::task::yield_now().await;
        let mut last = self.last.lock().await;
        if last.0 <= begun {
            let number = self.reads.fetch_add(1, Ordering::SeqCst) + 1;
            let request = RangeRequest { limit: 0, keys_only: true, ..oldest_of(&self.name) };
            let order = api.read(&Caller::Server, &request).await.map(|found| Order {
                revision: found.header.map_or(0, |header| header.revision),
                places: found.kvs.iter().map(|row| row.key.clone()).zip(0..).collect(),
                rows: found.kvs,
            });
            if let Ok(Order { revision, places, .. }) = &order {
                self.unanswered().retain(|key, put| *put > *revision || places.contains_key(key));
            }
            *last = (number, order.map(Arc::new));
        }
        last.1.clone()
    }

    /// Records that a call has ended without an answer, with the revision of its put and of the one
    /// before. Returns true if the same holds for all calls that have put this key.
    pub(super) fn give_up(&self, key: &[u8], put: i64, before: Option<i64>) -> bool {
        let mut unanswered = self.unanswered();
        let are_all = before.is_none_or(|before| unanswered.get(key) == Some(&before));
        if are_all {
            unanswered.insert(key.to_vec(), put);
        }
        are_all
    }

    fn unanswered(&self) -> MutexGuard<'_, HashMap<Vec<u8>, i64>> {
        self.unanswered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn reads(&self) -> u64 {
        self.reads.load(Ordering::SeqCst)
    }

    /// Returns when to look again: the same time for all waiters, so that they share the read.
    pub(super) fn next_look(&self) -> Instant {
        let past = self.since.elapsed().as_secs() / LOOK_EVERY.as_secs();
        self.since + LOOK_EVERY * (past as u32 + 1)
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        // The name may have a new queue already.
        if all.get(&self.name).is_some_and(|queue| queue.strong_count() == 0) {
            all.remove(&self.name);
        }
    }
}

impl Order {
    /// Returns the rows from the oldest one to that of a key; none if it has no row.
    pub(super) fn up_to(&self, key: &[u8]) -> &[KeyValue] {
        self.places.get(key).map_or(&[], |place| &self.rows[..=*place])
    }
}
