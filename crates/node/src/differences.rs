//! Replicas that differ, are damaged or cannot serve. Keys are never logged.

use cluster::Difference;
use raft::ReplicaId;

use crate::mailbox::Event;
use crate::running::Node;
use crate::shared::Shared;

impl Node {
    /// Takes the error of a read of this node's files. If one is damaged, the node gets its data
    /// anew from the others, once they can spare it. If one cannot be read, others lead.
    pub fn look_for_damage(&self, error: &storage::Error) {
        self.engine.mark_damaged(error);
        self.shared.look_for_damage(error);
    }

    /// Has other nodes lead for a while, if they can, and tells all of them why.
    pub fn report_unfit(&self, what: String) {
        self.shared.mailbox.put(Event::Unfit(what));
    }
}

impl Shared {
    pub(crate) fn look_for_damage(&self, error: &storage::Error) {
        match error {
            storage::Error::Damaged { .. } => self.mailbox.put(Event::Damaged(error.to_string())),
            storage::Error::Io { action: "read" | "open", .. } => {
                self.mailbox.put(Event::Unfit(error.to_string()));
            }
            _ => {}
        }
    }
}

/// Logs which nodes have a wrong replica, or that it is unknown which one is right.
pub(crate) fn log(found: &Difference) {
    let Difference { group: shard, digests, wrong, .. } = found;
    let digest_of = |node: &ReplicaId| {
        let found = digests.iter().find(|(of, _)| of == node);
        found.map_or(String::new(), |(_, digest)| format!("{digest:016x}"))
    };
    if wrong.is_empty() {
        let digests: Vec<_> =
            digests.iter().map(|(node, _)| format!("{node}: {}", digest_of(node))).collect();
        let digests = digests.join(", ");
        tracing::error!(
            event = "replicas_differ",
            shard,
            digests,
            "nodes have different data, and it is unknown which is right: nothing is changed"
        );
    }
    let right = digests.iter().find(|(node, _)| !wrong.contains(node));
    let most = right.map_or(String::new(), |(node, _)| digest_of(node));
    for node in wrong {
        tracing::error!(
            event = "replica_differs",
            node = node.0,
            shard,
            digest = digest_of(node),
            most,
            "a node has other data than most: `holm cluster` says what follows"
        );
    }
}
