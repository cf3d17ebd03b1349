//! The addresses of the nodes of a cluster.
//!
//! Each node announces its own address, with the time at which it began to use it, and passes on
//! all others that it knows. The latest announcement holds. So all addresses may change at once: a
//! node only has to find one other that knows the rest.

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

/// The known addresses of nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses(BTreeMap<NodeId, Place>);

impl Addresses {
    /// Stores an announced address; returns true if it is newer than the known one.
    pub fn learn(&mut self, node: NodeId, place: Place) -> bool {
        match self.0.get(&node) {
            Some(known) if known.since_ms >= place.since_ms => false,
            _ => {
                self.0.insert(node, place);
                true
            }
        }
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
        self.0.get(&node)
    }

    /// Returns true if a later node has the address of this one: then this one is gone.
    pub fn is_taken(&self, node: NodeId) -> bool {
        let Some(place) = self.0.get(&node) else { return false };
        let mut later = self.0.range(NodeId(node.0 + 1)..);
        later.any(|(_, other)| other.address == place.address && other.since_ms >= place.since_ms)
    }

    /// Returns all addresses, by node.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Place)> {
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

    #[test]
    fn the_latest_announcement_holds() {
        let place = |address: &str, since_ms| Place { address: address.into(), since_ms };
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
