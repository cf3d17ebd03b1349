//! The nodes that send to this one. They run, whether or not this one can connect to them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use placement::NodeId;
use raft::Ticks;

/// Time without a byte after which a connection proves nothing: a machine that loses power closes
/// none. A running node sends something within [`crate::receipts::RECEIPT_TIME`].
const HEARD_TICKS: u64 = 5000;

/// The open connections from other nodes.
pub(crate) struct Callers {
    open: Mutex<Vec<Weak<Caller>>>,
    /// When each node was last heard, also on a connection that has ended.
    last: Mutex<HashMap<NodeId, Arc<AtomicU64>>>,
    since: Ticks,
}

/// One of them, until it is dropped.
pub(crate) struct Caller {
    node: NodeId,
    address: String,
    heard_at: AtomicU64,
    node_heard_at: Arc<AtomicU64>,
    is_replaced: AtomicBool,
}

impl Caller {
    /// Records that bytes have arrived.
    pub(crate) fn hear(&self, now: Ticks) {
        self.heard_at.store(now.0, Ordering::Relaxed);
        self.node_heard_at.store(now.0, Ordering::Relaxed);
    }

    fn is_heard(&self, now: Ticks) -> bool {
        self.heard_at.load(Ordering::Relaxed) + HEARD_TICKS > now.0 && !self.is_replaced()
    }

    /// Returns true if the node has called from another address since. What still arrives here is
    /// of its [twin](crate::twins), or old.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }
}

impl Callers {
    pub(crate) fn new(since: Ticks) -> Callers {
        Callers { open: Mutex::default(), last: Mutex::default(), since }
    }

    /// Returns from when on it knows who has called.
    pub(crate) fn since(&self) -> Ticks {
        self.since
    }

    /// Returns when bytes of a node have last arrived.
    pub(crate) fn last_heard(&self, node: NodeId) -> Option<Ticks> {
        self.last().get(&node).map(|at| Ticks(at.load(Ordering::Relaxed)))
    }

    /// Adds a connection of a node, which replaces those from its other addresses.
    ///
    /// # Errors
    /// Such an address, if the node is still heard from there.
    pub(crate) fn add(
        &self,
        node: NodeId,
        address: &str,
        now: Ticks,
    ) -> Result<Arc<Caller>, String> {
        let mut all = self.all();
        all.retain(|caller| caller.strong_count() > 0);
        let is_other = |it: &Arc<Caller>| it.node == node && it.address != address;
        let others: Vec<_> = all.iter().filter_map(Weak::upgrade).filter(is_other).collect();
        if let Some(first) = others.iter().find(|it| it.is_heard(now) && !it.address.is_empty()) {
            return Err(first.address.clone());
        }
        others.iter().for_each(|other| other.is_replaced.store(true, Ordering::Relaxed));
        let (address, heard_at) = (address.to_string(), AtomicU64::new(now.0));
        let (node_heard_at, is_replaced) =
            (self.last().entry(node).or_default().clone(), false.into());
        let caller = Arc::new(Caller { node, address, heard_at, node_heard_at, is_replaced });
        caller.hear(now);
        all.push(Arc::downgrade(&caller));
        Ok(caller)
    }

    /// Returns true if bytes of a node have arrived lately, on a connection that is still open.
    pub(crate) fn is_heard(&self, node: NodeId, now: Ticks) -> bool {
        self.all().iter().filter_map(Weak::upgrade).any(|it| it.node == node && it.is_heard(now))
    }

    fn all(&self) -> MutexGuard<'_, Vec<Weak<Caller>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last(&self) -> MutexGuard<'_, HashMap<NodeId, Arc<AtomicU64>>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_heard_until_its_connection_ends_or_falls_silent() {
        let callers = Callers::new(Ticks(0));
        let heard = |node, now| callers.is_heard(NodeId(node), Ticks(now));
        let caller = callers.add(NodeId(2), "a", Ticks(0)).unwrap();
        assert_eq!([heard(2, 4999), heard(2, 5000), heard(3, 0)], [true, false, false]);
        caller.hear(Ticks(4000));
        assert!(heard(2, 5000));
        drop(caller);
        assert!(!heard(2, 5000));
        assert_eq!([2, 3].map(|it| callers.last_heard(NodeId(it))), [Some(Ticks(4000)), None]);
    }

    #[test]
    fn a_node_is_heard_from_one_address_at_a_time() {
        let callers = Callers::new(Ticks(0));
        let add = |node, address, now| callers.add(NodeId(node), address, Ticks(now));
        let first = [add(2, "a", 0).unwrap(), add(2, "a", 0).unwrap(), add(3, "b", 0).unwrap()];
        assert_eq!(add(2, "b", 4999).err().as_deref(), Some("a"));
        let _second = add(2, "b", 5000).unwrap();
        assert_eq!(first.each_ref().map(|it| it.is_replaced()), [true, true, false]);
        first[0].hear(Ticks(5001));
        assert_eq!(add(2, "a", 5001).err().as_deref(), Some("b"));
        assert!(add(2, "b", 5001).is_ok());
    }
}
