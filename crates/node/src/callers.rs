//! The nodes that send to this one. They run, whether or not this one can connect to them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use placement::NodeId;
use raft::Ticks;

/// Time without a byte after which a connection proves nothing: a machine that loses power closes
/// none. A running node sends something within [`crate::receipts::RECEIPT_TIME`].
const HEARD_TICKS: u64 = 5000;

/// The open connections from other nodes.
#[derive(Default)]
pub(crate) struct Callers(Mutex<Vec<Weak<Caller>>>);

/// One of them, until it is dropped.
pub(crate) struct Caller {
    node: NodeId,
    heard_at: AtomicU64,
}

impl Caller {
    /// Records that bytes have arrived.
    pub(crate) fn hear(&self, now: Ticks) {
        self.heard_at.store(now.0, Ordering::Relaxed);
    }
}

impl Callers {
    pub(crate) fn add(&self, node: NodeId, now: Ticks) -> Arc<Caller> {
        let caller = Arc::new(Caller { node, heard_at: AtomicU64::new(now.0) });
        let mut all = self.all();
        all.retain(|caller| caller.strong_count() > 0);
        all.push(Arc::downgrade(&caller));
        caller
    }

    /// Returns true if bytes of a node have arrived lately, on a connection that is still open.
    pub(crate) fn is_heard(&self, node: NodeId, now: Ticks) -> bool {
        let is_new = |it: &Caller| it.heard_at.load(Ordering::Relaxed) + HEARD_TICKS > now.0;
        self.all().iter().filter_map(Weak::upgrade).any(|it| it.node == node && is_new(&it))
    }

    fn all(&self) -> MutexGuard<'_, Vec<Weak<Caller>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_heard_until_its_connection_ends_or_falls_silent() {
        let callers = Callers::default();
        let heard = |node, now| callers.is_heard(NodeId(node), Ticks(now));
        let caller = callers.add(NodeId(2), Ticks(0));
        assert_eq!([heard(2, 4999), heard(2, 5000), heard(3, 0)], [true, false, false]);
        caller.hear(Ticks(4000));
        assert!(heard(2, 5000));
        drop(caller);
        assert!(!heard(2, 5000));
    }
}
