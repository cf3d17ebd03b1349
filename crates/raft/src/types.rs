//! The basic types of the protocol: ids, terms, positions in the log, entries and options.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::Config;

/// Identifies one replica of a group. Ids are never reused: a replica that was removed, or that
/// lost its disk, comes back under a new one, because it may have forgotten promises made under the
/// old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReplicaId(pub u64);

/// A term (Raft §5.1): the logical clock of elections. Zero is before the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// An index in the log. The first entry has index 1; zero is before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogIndex(pub u64);

/// A moment of this replica's monotonic clock, or a span of it, in a unit that the driver chooses.
/// Clocks of different replicas are never compared; the lease assumes that over an election timeout
/// they run at rates that differ by less than a tenth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticks(pub u64);

impl Ticks {
    /// Returns the moment `ticks` later.
    pub fn after(self, ticks: u64) -> Ticks {
        Ticks(self.0.saturating_add(ticks))
    }
}

impl Term {
    /// Returns the term after this one.
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl LogIndex {
    /// Returns the index after this one.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// Returns the index before this one; zero stays zero.
    pub fn previous(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

macro_rules! shown_as_numbers {
    ($($name:ty),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )*};
}
shown_as_numbers!(ReplicaId, Term, LogIndex, Ticks);

/// The index of a log entry together with its term.
///
/// Two logs with an entry of the same index and term agree up to it (Raft §5.3, log matching).
/// Ordered as logs are compared in elections: by term, then by index (§5.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// The term in which the entry was made.
    pub term: Term,
    /// The index of the entry.
    pub index: LogIndex,
}

/// The election state that a replica persists (Raft figure 2, "persistent state").
///
/// It only grows: terms rise, and a replica votes once per term. So a late report that a hard state
/// is durable cannot be mistaken for that of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The newest term this replica has seen.
    pub term: Term,
    /// The replica that it voted for in that term.
    pub vote: Option<ReplicaId>,
}

impl HardState {
    /// Returns true if `self` equals `other` or came after it.
    pub fn covers(&self, other: &HardState) -> bool {
        self.term > other.term
            || self.term == other.term && (other.vote.is_none() || self.vote == other.vote)
    }
}

/// Identifies everything that had been written when it was made. The driver returns the newest
/// stamp of which all writes are durable.
///
/// ```text
///   accepted in    log                       written                  durable?
///   term 2         a b c d                   (2, 4)
///   term 3         a b x        replaced     (3, 3)
///   term 3         a b x y      grown        (3, 4)   not (2, 4), though both end at index 4
/// ```
///
/// Entries accepted from one leader only extend the log, so (accepted term, index) identifies its
/// content for ever. An index alone does not: the write of `d` would be taken for that of `y`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stamp {
    /// The hard state when the stamp was made.
    pub hard_state: HardState,
    /// The term of the leader from which the log's last write was accepted.
    pub accepted_term: Term,
    /// The last index of the log.
    pub index: LogIndex,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// Nothing: the first entry of each leader (Raft §8). Its commit shows the leader what is
    /// committed.
    Empty,
    /// A command. Opaque here.
    Command(Bytes),
    /// A configuration, in force from this entry on.
    Config(Arc<Config>),
}

impl Payload {
    /// Returns the size that counts against limits.
    pub fn bytes(&self) -> usize {
        match self {
            Payload::Empty => 0,
            Payload::Command(bytes) => bytes.len(),
            Payload::Config(config) => {
                8 * (config.voters.len() + config.outgoing.len() + config.learners.len())
            }
        }
    }
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that made it.
    pub term: Term,
    /// Its index in the log.
    pub index: LogIndex,
    /// Its content.
    pub payload: Payload,
}

impl Entry {
    /// Size of an entry without its payload, as counted in limits and about as on the wire.
    pub const OVERHEAD_BYTES: usize = 16;

    /// Returns the size that counts against limits.
    pub fn bytes(&self) -> usize {
        Entry::OVERHEAD_BYTES + self.payload.bytes()
    }

    /// Returns its index and term.
    pub fn position(&self) -> Position {
        Position { term: self.term, index: self.index }
    }
}

/// Describes a snapshot of the state machine: the last entry in it, and the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry that was applied to it.
    pub position: Position,
    /// The configuration in force at that entry.
    pub config: Arc<Config>,
    /// The index of that configuration's entry.
    pub config_index: LogIndex,
    /// Identifies the bytes: two snapshots with the same id are identical byte for byte, so that a
    /// transfer can resume where it stopped. The driver chooses it; snapshots of two replicas have
    /// two ids.
    pub id: u64,
}

/// Times and limits of a replica. All replicas of a group must have the same election timeout,
/// because a leader's lease relies on the others giving no vote for that long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Minimum time without a leader before a replica starts an election. Each wait is random,
    /// between this and twice this (Raft §5.2).
    pub election_timeout_ticks: u64,
    /// Time between heartbeats. At most a fifth of the election timeout, so that two may be lost.
    pub heartbeat_ticks: u64,
    /// Maximum number of messages with entries in flight to one replica.
    pub inflight_messages_max: usize,
    /// Maximum bytes of entries in flight to one replica.
    pub inflight_bytes_max: usize,
    /// Maximum bytes of entries in one message; one entry always fits, however large.
    pub message_bytes_max: usize,
    /// Maximum bytes of uncommitted proposals. More are refused, so that a leader without a quorum
    /// does not fill the memory.
    pub uncommitted_bytes_max: usize,
    /// Maximum number of committed entries that a learner may lack when it becomes a voter (thesis
    /// §4.2.1): if it is needed for a quorum, the group cannot commit until it has them. It may
    /// lack more if those are only the entries of the last heartbeats.
    pub promotion_lag_max: u64,
    /// Time without work after which a group falls quiet. Zero: never. Up to `heartbeat_ticks`:
    /// with the message that the last entry is committed.
    pub quiet_after_ticks: u64,
    /// Time without an answer after which the same chunk of a snapshot is sent again.
    pub snapshot_retry_ticks: u64,
    /// Sends followers a new commit index at once, in a message of its own if necessary. Otherwise
    /// they learn it with the next entries or the next heartbeat.
    pub tells_commit_at_once: bool,
    /// Seed of the random election timeouts.
    pub seed: u64,
}

impl Default for Options {
    /// Milliseconds, for a local network.
    fn default() -> Options {
        Options {
            election_timeout_ticks: 1000,
            heartbeat_ticks: 100,
            inflight_messages_max: 256,
            inflight_bytes_max: 4 << 20,
            message_bytes_max: 256 << 10,
            uncommitted_bytes_max: 64 << 20,
            promotion_lag_max: 4096,
            quiet_after_ticks: 3000,
            snapshot_retry_ticks: 1000,
            tells_commit_at_once: true,
            seed: 0,
        }
    }
}

/// The only source of randomness: SplitMix64 (Steele, Lea, Flood 2014), enough to spread timeouts.
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(seed)
    }

    /// Returns a number below `end`, which is not zero.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }
}
