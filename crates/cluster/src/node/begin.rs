//! The first state in the directory of a node, if its group has data already.
//!
//! ```text
//!   found    a database that one node has kept         the first replica of a new group
//!            tables    log: commits              ──►   tables: all commits, and a state that is
//!                                                      applied up to term 1, index 1
//!                                                      log: empty
//!
//!   join     nothing                             ──►   a replica that has nothing and does not
//!                                                      vote: the leader sends it a snapshot
//! ```
//!
//! # Invariants
//! * A group with data begins above index 0. So a replica without the data lacks committed entries,
//!   and cannot become a voter before it has a snapshot.
//! * [`Node::found`] changes nothing that the database of one node reads. It may be repeated.

use std::path::Path;
use std::sync::Arc;

use base::{Timestamp, key};
use env::Disk;
use raft::{Config, Position};
use storage::{Engine, EngineOptions, Value};

use super::Node;
use super::open::{new_state, read_states};
use crate::error::Error;
use crate::options::{FIRST_GROUP, ReplicaOptions};
use crate::state::{FIRST_TERM, ReplicaState, state_key};
use crate::version::VERSION;

impl Node {
    /// Turns the database of a single node into the first replica of a group, which is a quorum
    /// alone until others join; creates the database if there is none. `now` is the time of the
    /// wall clock. Returns the engine, which is closed and keeps the directory locked.
    ///
    /// # Errors
    /// Those of the disk; the database is unchanged then.
    ///
    /// # Durability
    /// [`Node::open`] finds the group once this returns.
    pub fn found(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: &ReplicaOptions,
        now: Timestamp,
    ) -> Result<Arc<Engine>, Error> {
        let (mut engine, _) = Engine::open(disk, path, options.engine())?;
        engine.take_up_history(now)?;
        let engine = Arc::new(engine);
        let last = engine.recovered_timestamp();
        // An earlier attempt may have written a state, and commits may have followed it.
        let before = read_states(&engine)?.remove(&FIRST_GROUP);
        let before = before.and_then(|bytes| ReplicaState::decode(&bytes).ok());
        let index = before.map_or_else(Default::default, |state| state.applied.index).next();
        let config = Arc::new(Config::new(&[options.id.0], &[]));
        let mut state = ReplicaState {
            applied: Position { term: FIRST_TERM, index },
            config_index: index,
            ceiling: last,
            last_ts: last,
            gc_ts: match engine.pin_at(Timestamp::ZERO) {
                Ok(_) => Timestamp::ZERO,
                Err(too_old) => too_old.floor,
            },
            // Its only member understands that. With a lower one, the first calls could be refused.
            version: VERSION,
            ..ReplicaState::new(config, key::all_data())
        };
        // Other nodes do not get the history of this directory, so the group has to know it.
        let gap = engine.history().last_gap();
        if gap.until > state.gc_ts {
            state.gap = gap;
        }
        engine.seal(last);
        write_state(&engine, FIRST_GROUP, &state)?;
        engine.close()?;
        Ok(engine)
    }

    /// Creates the directory of a node that joins a group. `options.members` are voters of the
    /// group, and `database` is the id of its database.
    ///
    /// # Errors
    /// `Invalid` for the options; those of the disk.
    ///
    /// # Durability
    /// [`Node::open`] finds it once this returns.
    pub fn join(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: &ReplicaOptions,
        database: [u8; 16],
    ) -> Result<(), Error> {
        let engine_options = EngineOptions { new_id: database, ..options.engine() };
        let opened = Engine::open_replicated(disk, path, engine_options, &mut |_| Ok(()));
        let engine = Arc::new(opened?.0);
        if !read_states(&engine)?.contains_key(&FIRST_GROUP) {
            let state = new_state(&options.members, key::all_data())?;
            write_state(&engine, FIRST_GROUP, &state)?;
        }
        Ok(engine.close()?)
    }
}

/// Writes a state to tables, with everything that the engine holds in memory.
fn write_state(engine: &Arc<Engine>, group: u64, state: &ReplicaState) -> storage::Result<()> {
    let (key, bytes) = (state_key(group), state.encode());
    engine.put_applied(state.row_ts(), [(&key[..], Value::Put(&bytes))].into_iter());
    engine.seal_applied(state.newest_version(), engine.log_next());
    while engine.flush_next(Timestamp::MAX)? {}
    Ok(())
}
