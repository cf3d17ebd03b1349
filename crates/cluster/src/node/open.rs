//! Opening a node: the states come from the tables, the rest from the log.
//!
//! ```text
//!   tables ──► state of a group: applied up to 40, configuration, ceiling …
//!   log ─────► hard state, entries 41 to 57, "45 was applied"
//!                 │
//!                 └─► Raft: base 40, log 41 … 57, committed up to 45 at least
//!                        └─► 41 … 45 are applied now; 46 … 57 when a leader says so
//! ```
//!
//! A new group gets its first state at once, durably, because the node learns the members only when
//! the replica is created.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::task::Waker;

use base::{KeyRange, Timestamp, key};
use env::Disk;
use raft::{Config, ReplicaId, Ticks};
use storage::memtable::Direction;
use storage::wal::RecordKind;
use storage::{Engine, Visit};

use super::Node;
use super::agenda::Agenda;
use super::calls::Calls;
use super::commits::Commits;
use super::compare::{Comparison, Suspects};
use super::early::EarlyAnswers;
use super::elections::Elections;
use super::ends::Ends;
use super::pairs::Pairs;
use super::replicas::Replicas;
use super::time::Questions;
use crate::error::Error;
use crate::log::GroupLog;
use crate::options::{FIRST_GROUP, NodeOptions};
use crate::replica::Replica;
use crate::state::{Kept, ReplicaState, group_of, state_keys};
use crate::support::Support;

impl Node {
    /// Opens a node with its replicas. Creates the directory, and the replica of the first group,
    /// if they do not exist.
    ///
    /// # Errors
    /// `Impossible` if the directory has a state that no node can have left; `Newer` if a newer
    /// program wrote it; `Invalid` for options; those of the disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: impl Into<NodeOptions>,
        now: Ticks,
    ) -> Result<Node, Error> {
        let NodeOptions { replicas: options, version_max, compare_ticks, postpone_ticks } =
            options.into();
        if options.id == ReplicaId(0) {
            return Err(Error::Invalid("a replica cannot have the id 0".into()));
        }
        let impossible = |what| Error::Impossible { path: path.to_path_buf(), what };
        let mut logs = BTreeMap::<u64, GroupLog>::new();
        let mut complaint = None;
        let (engine, _) = Engine::open_replicated(disk, path, options.engine(), &mut |record| {
            let is_of_log =
                matches!(record.kind, RecordKind::Close | RecordKind::Next | RecordKind::Fill);
            if !is_of_log && let Err(what) = logs.entry(record.group).or_default().take(record) {
                complaint.get_or_insert(what);
            }
            Ok(())
        })?;
        if let Some(what) = complaint {
            return Err(impossible(what));
        }
        let engine = Arc::new(engine);
        let mut node = Node {
            replicas: Replicas::default(),
            agenda: Agenda::default(),
            gone: BTreeMap::new(),
            early: VecDeque::new(),
            skipped: Vec::new(),
            lost_keys: Vec::new(),
            strays_at: Some(now),
            elections: Elections::default(),
            time: Questions::new(options.seed),
            calls: Calls::new(options.seed),
            commits: Commits::default(),
            ends: Ends::new(postpone_ticks),
            pairs: Pairs::new(postpone_ticks / 2),
            early_answers: EarlyAnswers::default(),
            comparison: Comparison::new(options.seed, compare_ticks, now),
            suspects: Suspects::default(),
            waker: Waker::noop().clone(),
            clock: None,
            support: Arc::new(Support::new(options.seed, options.raft.election_timeout_ticks, now)),
            full_nodes: Arc::default(),
            damaged_nodes: Arc::default(),
            opened_at: now,
            now,
            wall_ms: 0,
            touched: Vec::new(),
            has_news: true,
            writes: VecDeque::new(),
            space_at: None,
            next_ticket: 1,
            seals: VecDeque::new(),
            is_flushing: false,
            is_reading: false,
            sending: Default::default(),
            writes_beside: false,
            is_writing: false,
            written_last: 0,
            clearing: BTreeMap::new(),
            flushes: 0,
            reshapes: 0,
            rests_until: Ticks(0),
            looks_at_log: Ticks(0),
            erases_at: Ticks(0),
            collected: Timestamp::ZERO,
            newest: engine.recovered_timestamp(),
            failure: None,
            is_damaged: false,
            has_disk_failed: false,
            engine,
            options: Arc::new(options),
            version_max,
        };
        let known = version_max;
        let newer = |version| Error::Newer { path: path.to_path_buf(), version, known };
        for (group, bytes) in read_states(&node.engine)? {
            let version = ReplicaState::version_of(&bytes);
            if let Some(version) = version.filter(|version| *version > known) {
                return Err(newer(version));
            }
            match Kept::decode(&bytes).map_err(impossible)? {
                Kept::Gone(replica) => _ = node.gone.insert(group, replica),
                Kept::State(state) => {
                    let log = logs.remove(&group).unwrap_or_default();
                    let id = log.replica.unwrap_or(node.options.id);
                    let replica = node.open_replica(id, group, *state, log).map_err(impossible)?;
                    node.replicas.insert(group, replica);
                }
            }
        }
        node.collect();
        node.apply_recovered(&mut logs);
        let blanks = node.open_blanks(logs);
        node.touched.clear();
        if let Some(version) = node.replicas.values().find_map(Replica::newer_version) {
            return Err(newer(version));
        }
        let failure = node.replicas.values().find_map(Replica::failure);
        if let Some(what) = failure.or(node.failure.as_deref()) {
            let (path, what) = (path.to_path_buf(), what.to_string());
            return Err(match node.may_open_later() {
                true => Error::Unapplied { path, what },
                false => Error::Impossible { path, what },
            });
        }
        // Last, since a log is left over if the split before it was not applied.
        blanks.map_err(impossible)?;
        if !node.replicas.contains_key(&FIRST_GROUP) {
            let state = new_state(&node.options.members, key::all_data())?;
            let replica =
                node.open_replica(node.options.id, FIRST_GROUP, state, GroupLog::default());
            let mut replica = replica.map_err(Error::Invalid)?;
            replica.mark_unsaved();
            node.replicas.insert(FIRST_GROUP, replica);
            node.flush_applied(&mut Vec::new())?;
        }
        node.touched = node.replicas.keys().copied().collect();
        node.note_timeouts();
        node.touched.clear();
        Ok(node)
    }

    /// Returns true if the disk has refused something, and nothing on it is known to be wrong.
    fn may_open_later(&self) -> bool {
        let has_failed =
            self.has_disk_failed || self.replicas.values().any(|it| it.has_disk_failed);
        has_failed && !self.is_damaged && !self.replicas.values().any(Replica::is_damaged)
    }

    /// Applies what is known to be committed. That may make further replicas, with logs of their
    /// own.
    fn apply_recovered(&mut self, logs: &mut BTreeMap<u64, GroupLog>) {
        let mut groups: VecDeque<u64> = self.replicas.keys().copied().collect();
        while let Some(group) = groups.pop_front() {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            replica.apply_recovered();
            if let Some(offspring) = replica.take_offspring() {
                groups.extend([group, offspring.group]);
                self.split_off(group, offspring, logs, &mut Vec::new());
            } else if let Some(absorbed) = replica.take_absorbed() {
                self.absorb(group, &absorbed, logs, &mut Vec::new());
                // The absorbed group may have been split before.
                groups.extend(self.replicas.keys());
            }
        }
    }
}

/// Returns the bytes of the states in the tables, by group.
pub(super) fn read_states(engine: &Arc<Engine>) -> storage::Result<BTreeMap<u64, Vec<u8>>> {
    let mut states = BTreeMap::new();
    let pin = engine.pin_newest(|| Timestamp::MAX);
    pin.rows(state_keys(), Direction::Forward).visit(|key, _, bytes| {
        states.extend(group_of(key).map(|group| (group, bytes.to_vec())));
        Visit::Next
    })?;
    Ok(states)
}

/// Returns the first state of a group.
pub(super) fn new_state(members: &[ReplicaId], keys: KeyRange) -> Result<ReplicaState, Error> {
    let ids: Vec<u64> = members.iter().map(|id| id.0).collect();
    let config = Config::new(&ids, &[]);
    if let Some(complaint) = config.complaint() {
        return Err(Error::Invalid(format!("the members of the group: {complaint}")));
    }
    Ok(ReplicaState::new(Arc::new(config), keys))
}
