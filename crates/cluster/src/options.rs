//! Options of nodes and replicas.

use env::SeededRandom;
use raft::{ReadMode, ReplicaId};
use storage::compaction::CompactionOptions;
use storage::table::TableOptions;
use storage::wal::WalOptions;
use storage::{EngineOptions, MemoryOptions};

use crate::version::VERSION;

/// The group from which all others are split off. It has the lowest keys, and with them the names
/// of keyspaces. Each node of the cluster has a replica of it. The embedded database uses another
/// number.
pub const FIRST_GROUP: u64 = 2;

/// Options of a node and its replicas.
#[derive(Debug, Clone)]
pub struct ReplicaOptions {
    /// The id of the node, and of its replica of the first group. It is never given to another
    /// node.
    pub id: ReplicaId,
    /// Not read: every node has a replica of [`FIRST_GROUP`], and the cluster decides about others.
    pub group: u64,
    /// The first voters of the first group. Read when it is created; later the log has the members.
    pub members: Vec<ReplicaId>,
    /// Seeds elections, hash functions and the id of the group's database. That id must be the same
    /// on all replicas, because clients move from one to another.
    pub seed: u64,
    /// Times and limits of the protocol.
    pub raft: raft::Options,
    /// How `Begin` confirms that this replica leads.
    pub read_mode: ReadMode,
    /// The division of the memory.
    pub memory: MemoryOptions,
    /// The layout of the log.
    pub wal: WalOptions,
    /// The layout of tables.
    pub table: TableOptions,
    /// When tables are compacted.
    pub compaction: CompactionOptions,
    /// Size of the log, in bytes, at which applied entries are written to tables. It limits what a
    /// crash replays.
    pub log_bytes_max: u64,
    /// Number of entries that are kept in memory for slow replicas, though tables have their
    /// effects. A replica that lacks more gets a snapshot. For one that answers, only the memory
    /// limits them.
    pub log_entries_kept: u64,
    /// Approximate size of a chunk of a snapshot, and largest size of a command that is written as
    /// one entry, in bytes.
    pub chunk_bytes: usize,
    /// Maximum number of waiting requests. More are answered with [`crate::Response::Busy`].
    pub requests_max: usize,
    /// Whether steps flush and compact when necessary. Otherwise the driver calls
    /// [`crate::Node::background`].
    pub has_inline_background: bool,
}

/// All options of a node. For a server [`ReplicaOptions`] are enough.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The options of its replicas.
    pub replicas: ReplicaOptions,
    /// The newest cluster version that is understood ([`crate::VERSION`]). A smaller number makes a
    /// node behave as one of an older program.
    pub version_max: u64,
    /// Interval at which it compares the replicas of the groups that it leads; zero: never.
    pub compare_ticks: u64,
    /// Maximum time for which the end of a transaction in several groups waits for other entries,
    /// if nothing waits for it. A write of the log waits up to half of this time for the entry of
    /// a transaction's other group.
    pub postpone_ticks: u64,
}

impl From<ReplicaOptions> for NodeOptions {
    fn from(replicas: ReplicaOptions) -> NodeOptions {
        NodeOptions { replicas, version_max: VERSION, compare_ticks: 0, postpone_ticks: 0 }
    }
}

impl ReplicaOptions {
    /// Returns the options for a server.
    pub fn new(id: ReplicaId, members: &[u64], seed: u64) -> ReplicaOptions {
        let memory = MemoryOptions::of_budget(256 << 20);
        ReplicaOptions {
            id,
            group: FIRST_GROUP,
            members: members.iter().copied().map(ReplicaId).collect(),
            seed,
            // Quiet groups need a driver that notices when a node is gone.
            raft: raft::Options { seed, quiet_after_ticks: 0, ..raft::Options::default() },
            read_mode: ReadMode::Lease,
            memory,
            wal: WalOptions::default(),
            table: TableOptions::default(),
            compaction: CompactionOptions::for_flush_bytes(memory.memtable_bytes as u64),
            log_bytes_max: 64 << 20,
            log_entries_kept: 16 << 10,
            chunk_bytes: 1 << 20,
            requests_max: 16 << 10,
            has_inline_background: true,
        }
    }

    /// Returns the options for a simulation of many small replicas: short segments and small
    /// memtables, so that flushes, compactions and snapshots happen within some hundred commits.
    pub fn small(id: ReplicaId, members: &[u64], seed: u64) -> ReplicaOptions {
        let memory = MemoryOptions {
            budget_bytes: 2 << 20,
            memtable_bytes: 128 << 10,
            cache_bytes: 320 << 10,
            has_row_cache: true,
        };
        let segment_bytes = 16 << 10;
        ReplicaOptions {
            memory,
            wal: WalOptions {
                segment_bytes_min: segment_bytes,
                segment_bytes_max: segment_bytes,
                spares_max: 1,
            },
            compaction: CompactionOptions::for_flush_bytes(memory.memtable_bytes as u64),
            log_bytes_max: 32 << 10,
            log_entries_kept: 64,
            chunk_bytes: 4 << 10,
            requests_max: 256,
            ..ReplicaOptions::new(id, members, seed)
        }
    }

    pub(crate) fn engine(&self) -> EngineOptions {
        let mut random = SeededRandom::new(self.seed);
        let mut new_id = [0; 16];
        new_id[..8].copy_from_slice(&random.next_u64().to_le_bytes());
        new_id[8..].copy_from_slice(&random.next_u64().to_le_bytes());
        EngineOptions {
            create: true,
            owner: format!("node {}, pid {}", self.id, std::process::id()),
            new_id,
            hash_seed: SeededRandom::new(self.seed ^ self.id.0).next_u64(),
            wal: self.wal.clone(),
            table: self.table.clone(),
            memory: self.memory,
            compaction: self.compaction.clone(),
            log_bytes_max: self.log_bytes_max,
        }
    }
}
