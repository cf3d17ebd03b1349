//! Events for the replica's thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Wake;
use std::thread::Thread;
use std::time::Duration;

use bytes::Bytes;
use cluster::recovery::Survey;
use cluster::{Chunk, ChunkRead, Digest, DigestRead, Request, Response, TableWrite};
use placement::NodeId;
use raft::ReplicaId;

use crate::recovery::Step;
use crate::wire::{Frame, Hello};

/// Room that an empty list keeps: a burst may have needed much more.
const KEPT_EVENTS: usize = 1024;

/// Called with an answer, on the replica's thread: it must not wait for anything.
pub(crate) type Answer<T> = Box<dyn FnOnce(T) + Send>;

/// An event for the replica's thread.
pub(crate) enum Event {
    /// A message from the replica of another node.
    Message { group: u64, from: ReplicaId, bytes: Bytes },
    /// Another node has connected to this one. Its program understands this cluster version. If it
    /// only `seeks`, no messages follow: it does that each second while a node is away.
    Near { node: NodeId, version: u64, seeks: bool },
    /// This node has connected to another one.
    Linked(NodeId),
    /// A request to the replica of a group.
    Request { group: u64, request: Request, answer: Answer<Response> },
    /// A change of the first shard's members. `seen` are those that it is based on, and whether
    /// each votes.
    Change { seen: Vec<(NodeId, bool)>, request: Request, answer: Answer<Response> },
    /// Other nodes should lead these groups.
    HandOver { groups: Vec<u64> },
    /// A new node wants to join.
    Join { hello: Box<Hello>, answer: Answer<Frame> },
    /// A step of the recovery of shards that have lost most of their nodes.
    Recover { step: Step, answer: Answer<Result<Survey, String>> },
    /// The cluster was recovered without this node.
    GivenUp(String),
    /// Another node has seen more of the log than there is.
    Forgotten(String),
    /// A thread has met a damaged file.
    Damaged(String),
    /// Why a file counts as damaged until a check succeeds, or that none does any more.
    Doubted(Option<String>),
    /// Something has failed that clients notice while this node leads.
    Unfit(String),
    /// The disk has refused a compaction, which is tried again.
    Uncompacted(String),
    /// A question about the replicas.
    Look(Box<dyn FnOnce(&mut cluster::Node) + Send>),
    /// The log was written, or could not be.
    Written { ticket: u64, result: Result<(), String> },
    /// A memtable was written to tables, or could not be.
    Flushed(storage::Result<()>),
    /// A chunk of a snapshot for another node was read, or could not be.
    Read(ChunkRead, storage::Result<Chunk>),
    /// Tables of a snapshot that comes in were written, or could not be.
    WroteTables(TableWrite),
    /// The digest of some rows was read, or could not be.
    Digested(DigestRead, storage::Result<Digest>),
}

#[derive(Default)]
struct Queue {
    events: Vec<Event>,
    /// The replica's thread has ended.
    is_closed: bool,
}

/// The queue of events for the replica's thread.
#[derive(Default)]
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    thread: OnceLock<Thread>,
    /// The thread also parks while it waits for the log, and would miss a call then.
    is_woken: AtomicBool,
    is_over: AtomicBool,
}

impl Mailbox {
    /// Makes the current thread the one that events wake.
    pub(crate) fn take_over(&self) {
        let _ = self.thread.set(std::thread::current());
    }

    pub(crate) fn put(&self, event: Event) {
        self.put_all([event]);
    }

    /// Adds events that are handled in one step.
    pub(crate) fn put_all(&self, events: impl IntoIterator<Item = Event>) {
        let mut queue = self.queue();
        if !queue.is_closed {
            queue.events.extend(events);
            drop(queue);
            self.wake();
        }
    }

    /// Drops all events, and later ones at once: a caller that waits for an answer finds that there
    /// will be none.
    pub(crate) fn close(&self) {
        let mut queue = self.queue();
        queue.is_closed = true;
        let events = std::mem::take(&mut queue.events);
        drop(queue);
        drop(events);
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Exchanges the waiting events for an empty list, which gives its memory to the next ones.
    pub(crate) fn take(&self, events: &mut Vec<Event>) {
        debug_assert!(events.is_empty(), "all of them were handled");
        events.shrink_to(KEPT_EVENTS);
        std::mem::swap(&mut self.queue().events, events);
    }

    /// Wakes the replica's thread to look for work.
    pub(crate) fn wake(&self) {
        self.is_woken.store(true, Ordering::Release);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Sleeps until [`Mailbox::wake`], unless that was called since the last sleep.
    pub(crate) fn sleep(&self, at_most: Duration) {
        let is_woken = self.is_woken.load(Ordering::Relaxed);
        std::thread::park_timeout(if is_woken { Duration::ZERO } else { at_most });
        self.is_woken.swap(false, Ordering::Acquire);
    }

    /// Ends the replica's thread.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Release);
        self.wake();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }
}

/// Transactions on the leader's shard wake its replica through this.
impl Wake for Mailbox {
    fn wake(self: Arc<Self>) {
        Mailbox::wake(&self);
    }

    fn wake_by_ref(self: &Arc<Self>) {
        Mailbox::wake(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_counts_although_the_thread_has_parked_for_something_else() {
        let mailbox = Mailbox::default();
        mailbox.take_over();
        mailbox.wake();
        std::thread::park();
        mailbox.sleep(Duration::MAX);
        assert!(!mailbox.is_woken.load(Ordering::Relaxed), "the next sleep lasts");
    }
}
