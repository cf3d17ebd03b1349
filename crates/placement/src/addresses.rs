//! The addresses of the nodes of a cluster.
//!
//! Each node announces its own address, with the time at which it began to use it, and passes on
//! all others that it knows. The latest announcement holds. So all addresses may change at once: a
//! node only has to find one other that knows the rest.
//!
//! A new node at the address of an earlier one replaces that one. A member that moves there does
//! not: containers get the addresses of each other. The address of the earlier one is empty from
//! then on, and counts as unknown until that node announces one again.

use std::collections::BTreeMap;
use std::fmt;

use base::codec::{Reader, Truncated, put_bytes, put_varint};

/// Identifies a node for as long as its directory exists. It is never given to another one.
///
/// As long as one group spans all nodes, the replica of a node in it has the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// An address that a node has announced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// HOST:PORT.
    pub address: String,
    /// When the node began to use it, in milliseconds of its wall clock.
    pub since_ms: u64,
}

impl Place {
    /// Returns true if this has the address that another one has had before.
    fn follows(&self, other: &Place) -> bool {
        self.address == other.address && self.since_ms >= other.since_ms
    }
}

/// The known addresses of nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses(BTreeMap<NodeId, Place>);

impl Addresses {
    /// Stores an announced address; returns true if it is newer than the known one.
    pub fn learn(&mut self, node: NodeId, mut place: Place) -> bool {
        let known = self.0.get(&node);
        let rank = |place: &Place| (place.since_ms, place.address.is_empty());
        if known.is_some_and(|known| rank(known) >= rank(&place)) {
            return false;
        }
        if let Some(known) = known.cloned() {
            // Members that had this address lose it. If the node has not moved, that holds only for
            // those that had it after the node: one that had it before was replaced by it.
            let has_moved = known.address != place.address;
            let has_left =
                |other: &Place| place.follows(other) && (has_moved || !known.follows(other));
            let earlier = self.0.range_mut(..node).map(|(_, other)| other);
            earlier.filter(|other| has_left(other)).for_each(|other| other.address.clear());
            // A move can be announced after the later claim of the same address by another member.
            let mut later = self.0.range(NodeId(node.0.saturating_add(1))..);
            if has_moved && later.any(|(_, later)| later.follows(&place)) {
                place.address.clear();
            }
        }
        self.0.insert(node, place);
        true
    }

    /// Stores an address that a node is known to have now. Its time is raised above that of all it
    /// follows, because the clocks of nodes may differ.
    pub fn claim(&mut self, node: NodeId, mut place: Place) {
        for (other, known) in &self.0 {
            if *other == node || known.address == place.address {
                place.since_ms = place.since_ms.max(known.since_ms.saturating_add(1));
            }
        }
        self.learn(node, place);
    }

    /// Stores all addresses that another node knows; returns true if any was newer.
    pub fn learn_all(&mut self, others: &Addresses) -> bool {
        let news = others.0.iter().map(|(node, place)| self.learn(*node, place.clone()));
        news.fold(false, |any, is_news| any | is_news)
    }

    /// Removes the addresses of nodes that have left the cluster. Returns true if there were any.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|node, _| is_member(*node));
        self.0.len() != before
    }

    /// Returns the address of a node.
    pub fn of(&self, node: NodeId) -> Option<&Place> {
        self.0.get(&node).filter(|place| !place.address.is_empty())
    }

    /// Returns true if a later node has the address of this one: then this one is gone.
    pub fn is_taken(&self, node: NodeId) -> bool {
        let Some(place) = self.of(node) else { return false };
        self.0.range(NodeId(node.0 + 1)..).any(|(_, later)| later.follows(place))
    }

    /// Returns all addresses, by node.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Place)> {
        self.with_empty().filter(|(_, place)| !place.address.is_empty())
    }

    /// The same with the empty ones.
    pub fn with_empty(&self) -> impl Iterator<Item = (NodeId, &Place)> {
        self.0.iter().map(|(node, place)| (*node, place))
    }

    /// Appends their encoding: a count, then node, time and address of each.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for (node, place) in &self.0 {
            put_varint(out, node.0);
            put_varint(out, place.since_ms);
            put_bytes(out, place.address.as_bytes());
        }
    }

    /// Reads what [`Addresses::encode`] has written.
    ///
    /// # Errors
    /// If it is cut short.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Addresses, Truncated> {
        let mut addresses = Addresses::default();
        for _ in 0..reader.varint()? {
            let (node, since_ms) = (NodeId(reader.varint()?), reader.varint()?);
            let address = String::from_utf8_lossy(reader.bytes()?).into_owned();
            addresses.0.insert(node, Place { address, since_ms });
        }
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(address: &str, since_ms: u64) -> Place {
        Place { address: address.into(), since_ms }
    }

    /// The other one was removed from the cluster for good.
    #[test]
    fn a_member_that_moves_to_the_address_of_another_does_not_replace_it() {
        let mut before = Addresses::default();
        for (node, address) in [(1, "a:1"), (2, "b:1"), (3, "c:1"), (4, "d:1")] {
            before.learn(NodeId(node), place(address, 1));
        }
        let mut known = before.clone();
        known.learn(NodeId(3), place("a:1", 2));
        known.learn(NodeId(4), place("b:1", 2));
        assert!(!known.learn_all(&before));
        for mut other in [Addresses::default(), before] {
            other.learn_all(&known);
            assert_eq!(other, known);
        }
        assert!(!known.is_taken(NodeId(1)) && known.of(NodeId(1)).is_none());
        assert!(known.learn(NodeId(1), place("c:1", 2)));
        assert_eq!(known.of(NodeId(1)), Some(&place("c:1", 2)));
    }

    /// The member that had used the address meanwhile was removed from the cluster.
    #[test]
    fn a_member_that_is_back_at_its_address_replaces_no_other() {
        let news = [(NodeId(3), place("d:1", 2)), (NodeId(4), place("d:1", 3))];
        for order in [[0, 1], [1, 0]] {
            let mut known = Addresses::default();
            known.learn(NodeId(3), place("c:1", 1));
            known.learn(NodeId(4), place("d:1", 1));
            order.into_iter().for_each(|at| _ = known.learn(news[at].0, news[at].1.clone()));
            assert_eq!((known.is_taken(NodeId(3)), known.of(NodeId(3))), (false, None));
            // A new node does, also if it restarts before the other one is removed.
            known.learn(NodeId(5), place("d:1", 4));
            known.learn(NodeId(5), place("d:1", 5));
            assert!(known.is_taken(NodeId(4)));
        }
    }

    #[test]
    fn a_claim_holds_whatever_the_clock_of_its_node_says() {
        let mut known = Addresses::default();
        for (node, address) in [(1, "a:1"), (2, "b:1"), (3, "c:1")] {
            known.learn(NodeId(node), place(address, 100));
        }
        known.claim(NodeId(2), place("a:1", 1));
        assert_eq!(known.of(NodeId(1)), None);
        known.claim(NodeId(1), place("c:1", 1));
        assert_eq!(known.of(NodeId(1)), Some(&place("c:1", 101)));
        assert!(!known.is_taken(NodeId(1)), "node 3 has had the address before");
        known.claim(NodeId(4), place("a:1", 1));
        assert!(known.is_taken(NodeId(2)));
    }

    #[test]
    fn the_latest_announcement_holds() {
        let mut known = Addresses::default();
        assert!(known.learn(NodeId(1), place("a:1", 5)));
        assert!(!known.learn(NodeId(1), place("old:1", 4)));
        assert!(known.learn(NodeId(1), place("b:1", 6)));
        let mut other = known.clone();
        assert!(other.learn(NodeId(2), place("b:1", 7)));
        assert!(known.learn_all(&other) && !known.learn_all(&other));
        assert!(known.is_taken(NodeId(1)), "node 2 has come in its place");
        assert!(!known.is_taken(NodeId(2)) && !known.is_taken(NodeId(3)));

        let mut bytes = Vec::new();
        known.encode(&mut bytes);
        assert_eq!(Addresses::decode(&mut Reader::new(&bytes)), Ok(known));
        let cut = |len| Addresses::decode(&mut Reader::new(&bytes[..len]));
        assert!((0..bytes.len()).all(|len| cut(len).is_err()));
    }
}
