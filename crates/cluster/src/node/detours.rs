//! Requests that take a detour over the leader of the first group, because they had no answer.
//!
//! If only the link between two leaders is broken, both go on leading. A transaction with a part at
//! each could then not end, and would block its keys for as long.
//!
//! ```text
//!   node 2 ──────────────── ✗ ─────────────────► node 3
//!      └─ | 5 | 3 | message | ─► node 1 ─ | 6 | 2 | message | ─┘      and the answer back
//! ```
//!
//! The message is one of [`super::calls`], where any may come late or twice. Older programs drop
//! it.

use base::codec::{Reader, put_varint};
use bytes::Bytes;
use raft::ReplicaId;

use super::{CALLS, Node, Output};
use crate::options::FIRST_GROUP;

/// The first bytes of a message that is to be passed on, and of one that was.
pub(super) const PASS_ON: u8 = 5;
pub(super) const PASSED_ON: u8 = 6;

/// The way to another node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Way {
    pub(super) node: ReplicaId,
    /// The node in between, on a detour.
    pub(super) over: Option<ReplicaId>,
}

impl Way {
    /// Returns the output that sends a message this way.
    pub(super) fn send(self, message: Vec<u8>, may_wait: bool) -> Output {
        match self.over {
            None => Output::Send { group: CALLS, to: self.node, bytes: message.into(), may_wait },
            Some(over) => Output::send(CALLS, over, wrap(PASS_ON, self.node, &message)),
        }
    }
}

impl Node {
    /// Returns the detour to a node. There is none from or to the first leader: a node that does
    /// not reach that one gives its groups away.
    pub(super) fn detour_to(&self, node: ReplicaId) -> Option<Way> {
        let over = self.replica(FIRST_GROUP)?.leader()?;
        (over != node && over != self.options.id).then_some(Way { node, over: Some(over) })
    }
}

/// Returns the output that passes a message of one node on to another.
pub(super) fn pass_on(from: ReplicaId, to: ReplicaId, message: &[u8]) -> Output {
    Output::send(CALLS, to, wrap(PASSED_ON, from, message))
}

/// Returns the node that a message for [`CALLS`] is from, if another one has passed it on.
pub fn origin_of(message: &[u8]) -> Option<ReplicaId> {
    Reader::new(message.strip_prefix(&[PASSED_ON])?).varint().ok().map(ReplicaId)
}

fn wrap(kind: u8, node: ReplicaId, message: &[u8]) -> Bytes {
    let mut bytes = vec![kind];
    put_varint(&mut bytes, node.0);
    bytes.extend_from_slice(message);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_message_that_was_passed_on_has_an_origin() {
        assert_eq!(origin_of(&wrap(PASSED_ON, ReplicaId(300), b"a")), Some(ReplicaId(300)));
        assert_eq!(origin_of(&wrap(PASS_ON, ReplicaId(300), b"a")), None);
        assert_eq!(origin_of(&[PASSED_ON]), None);
    }
}
