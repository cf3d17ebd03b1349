//! The status of a cluster, as one of its nodes reports it.

use base::Timestamp;
use placement::{BrokenLinks, NodeId, Weakest};

use crate::NoLink;

/// Time without an answer after which a node counts as down, in milliseconds.
const SILENT_MS_MAX: u64 = 1000;

/// The cluster as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The node that reports this.
    pub node: NodeId,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The current term: it rises with each election.
    pub term: u64,
    /// The cluster version, which the programs of all nodes understand.
    pub version: u64,
    /// The highest number that a node has had.
    pub highest: NodeId,
    /// All nodes, by number.
    pub members: Vec<MemberStatus>,
    /// The links between them that are broken.
    pub broken_links: BrokenLinks,
    /// True until the last change of the members is applied here: it may still be undone.
    pub is_changing: bool,
    /// The nodes whose removal is not known to be committed. They are not among `members`.
    pub leaving: Vec<NodeId>,
    /// The voters before a change that is not committed to its end: a majority of them is needed,
    /// too. Empty otherwise.
    pub former_voters: Vec<NodeId>,
    /// The shard that can lose the fewest nodes; `None` if there is one shard.
    pub weakest: Option<Weakest>,
    /// Shards whose copies differ, and the node with the wrong one, if it is known. Only the leader
    /// knows them.
    pub differences: Vec<(u64, Option<NodeId>)>,
    /// See [`cluster::Node::compared_parts`].
    pub compared_parts: [u64; 3],
    /// Transactions in several shards that this node has committed in one round, and in more.
    pub commit_rounds: [u64; 2],
    /// The damage of this node's files, or why it cannot write tables.
    pub disk_problem: Option<String>,
    /// False until a node that has joined has its first snapshot.
    pub has_data: bool,
    /// The highest number of copies of each shard that a node asks for.
    pub copies: usize,
    /// Whether its copy of the first shard has lacked a commit for some seconds.
    pub is_behind: bool,
    /// The newest commit in its copies.
    pub newest: Timestamp,
}

/// A node of the cluster. Only the leader knows its progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its number.
    pub node: NodeId,
    /// Its address, if known.
    pub address: Option<String>,
    /// Whether it counts in the majority that a commit needs.
    pub is_voter: bool,
    /// Whether it is to have no votes until it starts again.
    pub is_drained: bool,
    /// Whether its disk has no room for more commits.
    pub is_full: bool,
    /// The milliseconds of a write to its disk, if most other nodes are much quicker.
    pub slow_disk_ms: Option<u64>,
    /// What else keeps failing there.
    pub complaint: Option<placement::Complaint>,
    /// Whether it falls silent again and again, while others do not.
    pub is_unsteady: bool,
    /// Whether it has said that it has a damaged file.
    pub is_damaged: bool,
    /// If so, a shard other than the first in which it has the only vote.
    pub damaged_alone_in: Option<u64>,
    /// Its zone; empty if it has told none.
    pub zone: String,
    /// Number of log entries that it has not confirmed.
    pub behind: u64,
    /// Whether it has answered the current leader.
    pub has_answered: bool,
    /// Time since the leader last heard from it, in milliseconds. Other nodes say 0 for the first
    /// few seconds.
    pub silent_ms: u64,
    /// When the leader sent the newest heartbeat that it has answered, by the leader's ticks.
    pub alive_at_ms: u64,
    /// True while it gets a snapshot of all the data.
    pub gets_snapshot: bool,
    /// Why there is no connection to it, if there is none.
    pub failure: Option<NoLink>,
}

impl MemberStatus {
    /// Returns true if its disk hangs, or does not keep up with the others.
    pub fn is_stalled(&self) -> bool {
        self.slow_disk_ms == Some(placement::STALLED_MS)
    }

    /// Returns true if it has answered the leader lately.
    pub fn answers(&self) -> bool {
        self.has_answered && self.may_answer()
    }

    /// The same, or if this node cannot tell yet.
    pub fn may_answer(&self) -> bool {
        self.failure.is_none() && self.silent_ms < SILENT_MS_MAX
    }
}
