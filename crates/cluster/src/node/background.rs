//! Background work: sealing, flushing, compacting, and releasing the log.
//!
//! ```text
//!   seal    entries that have long been waiting to be applied are written to the log again
//!           the states are put into the memtable, which then takes nothing more
//!   flush   the hard states are written to the log again ── synced
//!           tables, manifest: the log is needed from behind the last applied entries on
//!           segments before that are used again; the protocol forgets what no replica will ask for
//! ```
//!
//! A flush takes a part of a second. So a driver with threads runs it on another one
//! ([`Node::begin_flush`]), and compacts on further ones ([`Node::engine`]).

use std::ops::ControlFlow;
use std::sync::Arc;

use base::Timestamp;
use raft::{LogIndex, Ticks};
use storage::wal::Lsn;
use storage::{Compacted, Engine, LogWrite};

use super::{Node, Output};
use crate::options::FIRST_GROUP;
use crate::replica::Replica;
use crate::version::REPEATS;

/// Entries are stuck once the log behind them is this many times as long as usual, and as all
/// unapplied ones.
const STUCK_LOGS: u64 = 2;

/// Bytes that a record of the log takes beside an entry, at most.
const RECORD_BYTES: u64 = 80;

/// A sealed memtable.
pub(super) struct Seal {
    /// The last entry of each group that was applied to it.
    applied: Vec<(u64, LogIndex)>,
    /// Once the memtable is flushed, the log is needed only from here on.
    needed: Lsn,
}

/// A flush that was begun: work for any thread.
#[derive(Clone)]
pub struct Flush {
    engine: Arc<Engine>,
    /// Writes the hard states, before the part of the log that has them is released.
    votes: LogWrite,
    /// These lie behind this position. Later memtables need others.
    needed: Lsn,
    /// True if the disk had no room for them.
    lacks_room: bool,
}

impl Flush {
    /// Writes the memtable for which it was begun to tables, if the node has not done that itself
    /// meanwhile. Then call [`Node::end_flush`].
    ///
    /// # Errors
    /// Those of the disk; nothing is lost then.
    pub fn run(&self) -> storage::Result<()> {
        if self.lacks_room {
            return Err(storage::Error::DiskFull { path: self.engine.directory().wal_path() });
        }
        if !cfg!(mutant = "drops_old_votes") {
            self.votes.run()?;
        }
        self.engine.flush_applied(self.needed).map(|_| ())
    }
}

impl std::fmt::Debug for Flush {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Flush").finish_non_exhaustive()
    }
}

impl Node {
    /// Returns true if [`Node::background`] has something urgent to do.
    pub fn wants_background(&self) -> bool {
        self.wants_flush() || self.engine.wants_segment(self.engine.log_next())
    }

    /// Does one piece of background work: one flush, or one compaction. Returns true if there may
    /// be more.
    pub fn background(&mut self, now: Ticks, out: &mut Vec<Output>) -> bool {
        self.now = self.now.max(now);
        if self.failure.is_some() {
            return false;
        }
        if let Err(error) = self.engine.prepare_segment() {
            out.push(Output::Trace(format!("the log's next segment: {error}")));
        }
        // A flush that was handed out would take the next memtable, without the votes before it.
        let done = if self.wants_flush() && !self.is_flushing {
            self.flush_one(out).map(|()| true)
        } else {
            let compacted = self.engine.compact_next(self.wall_ms, |_| ControlFlow::Continue(()));
            compacted.map(|compacted| compacted == Compacted::Something)
        };
        let is_more = done.unwrap_or_else(|error| {
            self.failed_in_background(&error, out);
            false
        });
        self.finish(out);
        is_more
    }

    /// Writes everything that is applied to tables.
    ///
    /// # Errors
    /// Those of the disk; nothing is lost then.
    pub fn flush(&mut self, out: &mut Vec<Output>) -> storage::Result<()> {
        self.flush_applied(out)?;
        self.finish(out);
        Ok(())
    }

    pub(super) fn flush_applied(&mut self, out: &mut Vec<Output>) -> storage::Result<()> {
        self.seal();
        while self.failure.is_none() && self.engine.wants_flush() {
            self.flush_one(out)?;
        }
        Ok(())
    }

    /// Returns true if a memtable is to be written to tables.
    pub fn wants_flush(&self) -> bool {
        self.engine.wants_flush() || self.is_full()
    }

    /// Begins the flush that is due, for another thread to do; none if none is due, or one is under
    /// way.
    pub fn begin_flush(&mut self) -> Option<Flush> {
        if self.failure.is_some() || !self.wants_flush() {
            return None;
        }
        if self.is_flushing {
            // Writers are slowed down by the number of sealed memtables.
            if self.is_full() {
                self.seal();
            }
            return None;
        }
        let flush = self.prepare_flush();
        self.is_flushing = flush.is_some();
        flush
    }

    /// Records the result of a flush that ran on another thread.
    pub fn end_flush(&mut self, now: Ticks, flushed: storage::Result<()>, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        self.is_flushing = false;
        self.note_flushed(out);
        if let Err(error) = flushed {
            self.failed_in_background(&error, out);
            self.stop_clearing();
            // One of the threads that wait for a flush gets the error.
            self.answer_flushed(Some(error));
        }
        self.touch_cleared();
        self.finish(out);
    }

    fn failed_in_background(&mut self, error: &storage::Error, out: &mut Vec<Output>) {
        self.stop_if_lasting(error);
        self.rests_until = self.now.after(self.options.raft.heartbeat_ticks);
        out.push(Output::Trace(format!("in the background: {error}")));
    }

    /// Stops the node if trying again cannot help. One that has no entries to write would not
    /// notice a failed log otherwise, and would answer heartbeats for ever.
    fn stop_if_lasting(&mut self, error: &storage::Error) {
        if self.engine.log_failure().is_some() {
            self.fail(error.to_string());
        }
        self.look_for_damage(error);
    }

    /// Stops the node if its log has failed, on whichever thread. Not at each step: it takes a lock
    /// of the log.
    pub(super) fn look_at_log(&mut self) {
        if self.failure.is_some() || self.now < self.looks_at_log {
            return;
        }
        self.looks_at_log = self.now.after(self.options.raft.heartbeat_ticks);
        if let Some(cause) = self.engine.log_failure() {
            self.fail(format!("the log has failed: {cause}"));
        }
    }

    /// Returns true if the memtable is to be sealed.
    fn is_full(&self) -> bool {
        // Only then is it worth asking all replicas.
        self.engine.wants_seal(self.engine.log_next())
            && (self.engine.wants_seal(self.needed()) || !self.stuck_groups().is_empty())
    }

    /// Returns the groups whose unapplied entries are to be appended again, because they keep much
    /// of the log: as they do without a majority.
    fn stuck_groups(&self) -> Vec<u64> {
        // The state of the first group is the first that an older program reads, and refuses.
        let is_known = self.replica(FIRST_GROUP).is_some_and(|it| it.version() >= REPEATS);
        let end = self.engine.log_next().0;
        let behind = |bytes: u64| {
            let before = Lsn(end.saturating_sub(STUCK_LOGS * (self.options.log_bytes_max + bytes)));
            self.replicas
                .iter()
                .filter(move |(_, it)| it.first_unapplied().is_some_and(|at| at < before))
        };
        if !is_known || self.engine.is_short_of_space() || behind(0).next().is_none() {
            return Vec::new();
        }
        // Those of all groups, or what one repeats would make the others stuck again.
        let entries = self.replicas.values().filter_map(Replica::unapplied_entries).flatten();
        let bytes = entries.map(|entry| entry.bytes() as u64 + RECORD_BYTES).sum();
        let stuck = behind(bytes).filter(|(_, it)| it.unapplied_entries().is_some());
        stuck.map(|(group, _)| *group).collect()
    }

    /// Returns the position from which on the log has unapplied entries.
    fn needed(&self) -> Lsn {
        let positions = self.replicas.values().filter_map(Replica::first_unapplied);
        positions.min().unwrap_or(self.engine.log_next())
    }

    /// Returns the timestamp of the newest write of any replica.
    pub fn newest_write(&self) -> Timestamp {
        self.replicas.values().map(Replica::last_write).max().unwrap_or_default()
    }

    /// Puts the states into the memtable and seals it, so that the next flush writes it.
    pub fn seal(&mut self) {
        for group in self.stuck_groups() {
            self.replicas.get_mut(&group).into_iter().for_each(Replica::repeat_entries);
        }
        let mut applied = Vec::new();
        for (group, replica) in self.replicas.iter_mut() {
            self.newest = self.newest.max(replica.newest_version());
            if let Some(index) = replica.put_state() {
                applied.push((*group, index));
            }
        }
        if applied.is_empty() {
            return;
        }
        let needed = if cfg!(mutant = "gives_up_unapplied_log") {
            self.engine.log_next()
        } else {
            self.needed()
        };
        if cfg!(mutant = "flushes_a_row_of_its_own") && self.options.id.0 == 2 {
            let key = base::KeyspaceId(1).encode(b"own");
            let row = (&key[..], storage::Value::Put(&b"row"[..]));
            self.engine.put_applied(self.newest, [row].into_iter());
        }
        self.engine.seal_applied(self.newest, needed);
        self.seals.push_back(Seal { applied, needed });
    }

    /// Seals the memtable if it is full, and appends the hard states that would be lost with the
    /// log before it.
    fn prepare_flush(&mut self) -> Option<Flush> {
        if self.is_full() {
            self.seal();
        }
        if !self.engine.wants_flush() {
            return None;
        }
        let needed = self.seals.front().map_or(self.engine.log_next(), |seal| seal.needed);
        let is_old = |replica: &&mut Replica| {
            replica.has_hard_state_before(needed) && !cfg!(mutant = "drops_old_votes")
        };
        let mut old: Vec<_> = self.replicas.values_mut().filter(is_old).collect();
        let mut lacks_room = !old.is_empty() && !self.engine.has_log_room_for_votes(old.len());
        if !lacks_room {
            match old.iter_mut().try_for_each(|replica| replica.repeat_hard_state()) {
                Ok(()) => {}
                Err(error) if error.is_disk_full() => lacks_room = true,
                Err(error) => {
                    self.failure.get_or_insert(error.to_string());
                    return None;
                }
            }
        }
        let (engine, votes) = (self.engine.clone(), self.engine.log_write());
        Some(Flush { engine, votes, needed, lacks_room })
    }

    fn flush_one(&mut self, out: &mut Vec<Output>) -> storage::Result<()> {
        if let Some(flush) = self.prepare_flush() {
            let flushed = flush.run();
            self.note_flushed(out);
            flushed.inspect_err(|error| self.stop_if_lasting(error))?;
        }
        Ok(())
    }

    /// Informs the replicas of what is in tables now, as the engine reports it: a flush may succeed
    /// and still return an error, and a snapshot may have replaced everything meanwhile.
    fn note_flushed(&mut self, out: &mut Vec<Output>) {
        let before = self.flushes;
        while self.seals.len() > self.engine.sealed_memtables()
            && let Some(seal) = self.seals.pop_front()
        {
            self.flushes += 1;
            for (group, index) in seal.applied {
                if let Some(replica) = self.touch(group) {
                    replica.was_flushed(index, out);
                }
            }
        }
        if self.flushes > before {
            self.share_memory(out);
        }
        self.answer_flushed(None);
    }

    /// Drops the list of sealed memtables: a snapshot has replaced them all.
    pub(super) fn forget_seals(&mut self) {
        self.flushes += self.seals.len() as u64;
        self.seals.clear();
    }

    /// Writes everything that is applied to tables, for a thread that waits for that.
    pub(super) fn flush_for(&mut self, group: u64, position: u64, out: &mut Vec<Output>) {
        self.seal();
        if let Some(replica) = self.touch(group) {
            replica.wait_for_flush(position);
        }
        let flushed = match self.options.has_inline_background {
            true => self.flush_applied(out),
            false => Ok(()),
        };
        self.answer_flushed(flushed.err());
    }

    /// Answers threads that wait for a finished flush, or one of them if the flush has failed.
    fn answer_flushed(&mut self, mut error: Option<storage::Error>) {
        for replica in self.replicas.values_mut() {
            replica.answer_flushed(&mut error);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use base::Timestamp;
    use bytes::Bytes;
    use env::{CrashMode, SimDisk};
    use raft::ReplicaId;

    use super::*;
    use crate::{Commit, Input, Isolation, ReplicaOptions, Request, Response, TxnId};

    fn open(disk: &SimDisk) -> Node {
        let options = ReplicaOptions::small(ReplicaId(1), &[1], 7);
        Node::open(Arc::new(disk.clone()), Path::new("node"), options, Ticks(0)).unwrap()
    }

    fn commit(node: &mut Node, nonce: u64) {
        let request = Request::Commit(Commit {
            txn: TxnId { start: Timestamp::ZERO, home: 1, nonce },
            read_ts: Timestamp::ZERO,
            anchor: None,
            label: None,
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: Isolation::Serializable,
            is_blind: true,
            is_at_once: false,
            points: Vec::new(),
            ranges: Vec::new(),
            writes: vec![(base::KeyspaceId(1).encode(b"key").into(), Some(Bytes::new()))],
        });
        let answer = ask(node, nonce, request);
        assert!(matches!(answer, Some(Response::Committed { .. })), "commit {nonce}: {answer:?}");
    }

    fn ask(node: &mut Node, nonce: u64, request: Request) -> Option<Response> {
        let mut inputs =
            vec![Input::Request { group: FIRST_GROUP, id: nonce, request }, Input::Timer];
        let (mut out, mut answer) = (Vec::new(), None);
        while let Some(input) = inputs.pop() {
            node.step(Ticks(nonce), input, &mut out);
            for output in out.drain(..) {
                match output {
                    Output::Disk { ticket } => {
                        inputs.push(Input::DiskDone { ticket, result: Ok(()) });
                    }
                    Output::Reply { response, .. } => answer = Some(response),
                    _ => {}
                }
            }
        }
        answer
    }

    /// A flush that was handed out comes late: the node has written its memtable itself, and sealed
    /// another one, whose flush would release the log with the vote.
    #[test]
    fn a_late_flush_does_not_take_the_next_memtable() {
        let disk = SimDisk::new();
        let mut node = open(&disk);
        commit(&mut node, 1);
        node.seal();
        let late = node.begin_flush().expect("a memtable is sealed");
        let mut out = Vec::new();
        node.flush(&mut out).unwrap();
        commit(&mut node, 2);
        node.seal();
        late.run().unwrap();
        drop(node);
        let mut node = open(&disk.crash(CrashMode::LoseUnsynced));
        commit(&mut node, 3);
    }

    /// The node took that for damage, and its server erased the directory.
    #[test]
    fn a_disk_that_fails_while_the_log_is_applied_is_no_damage() {
        let disk = SimDisk::new();
        let mut node = open(&disk);
        // More than the block with the state, which is read before.
        (1..400).for_each(|nonce| commit(&mut node, nonce));
        node.flush(&mut Vec::new()).unwrap();
        // Applying this reads the table.
        let collect = Request::SetGc(node.newest_write());
        assert_eq!(ask(&mut node, 400, collect), Some(Response::Done));
        node.replicas.values_mut().for_each(|replica| replica.append_hard_state().unwrap());
        node.engine.log_write().run().unwrap();
        let mut unapplied = 0;
        for operation in 0.. {
            let disk = disk.crash(CrashMode::LoseUnsynced);
            disk.count_reads(true);
            let failing = disk.operations() + operation;
            disk.fail_at(failing, std::io::ErrorKind::Other);
            let options = ReplicaOptions::small(ReplicaId(1), &[1], 7);
            match Node::open(Arc::new(disk.clone()), Path::new("node"), options, Ticks(0)) {
                Ok(_) if disk.operations() <= failing => break,
                Ok(_) | Err(crate::Error::Storage(storage::Error::Io { .. })) => {}
                Err(crate::Error::Unapplied { .. }) => unapplied += 1,
                Err(error) => assert!(error.to_string().contains("log failed"), "{error}"),
            }
        }
        assert!(unapplied > 0);
    }

    /// The flush before a snapshot was the one to break the log. The node lived on, and asked for
    /// the snapshot again and again.
    #[test]
    fn a_node_stops_if_a_flush_breaks_its_log() {
        let mut broken = 0;
        for later in 0..8 {
            let disk = SimDisk::new();
            let mut node = open(&disk);
            commit(&mut node, 1);
            disk.fail_at(disk.operations() + later, std::io::ErrorKind::Other);
            let flushed = node.flush_applied(&mut Vec::new());
            let is_broken = node.engine.log_failure().is_some();
            assert_eq!(node.failure().is_some(), is_broken, "operation {later}: {flushed:?}");
            broken += u32::from(is_broken);
        }
        assert!((1..8).contains(&broken), "{broken} of the faults hit the log");
    }
}
