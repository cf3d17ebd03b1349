//! Snapshots that come in.
//!
//! ```text
//!   protocol          replica                            another thread
//!     │ chunk 0 ──────► waits ──── ChunkWrite ───────────► tables that no reader can see yet
//!     │ chunk 1 ──────► waits                               │
//!     │ its reply ────► is kept if many wait: no more come   │
//!     │                 ◄───────────────────────────────────┘
//!     │       reply ◄──                                     chunk 1 …
//!     │                 the last one is written: is it the snapshot that was announced?
//!     │                 then the node switches to it                        [`crate::node`]
//! ```
//!
//! The node switches, because its other groups are in the same tables. A crash before leaves the
//! old state, a crash after it the new one ([`storage::IncomingSnapshot`]).

use std::sync::Arc;

use base::Timestamp;
use bytes::Bytes;
use raft::{Body, LogIndex, Message, ReplicaId, SnapshotMeta, Ticks};
use storage::{Engine, IncomingSnapshot, Value};

use super::Replica;
use super::chunk::ChunkReader;
use super::pause::{Pause, RETRIES_MAX};
use crate::node::Output;
use crate::state::{ReplicaState, state_key};

/// Maximum number of chunks that wait while others are written, of each group: enough for the time
/// in which a table is synced. The leader sends two more.
const WAITING_MAX: usize = 8;

/// The same in bytes: a chunk with a large value is several times as long as others.
const WAITING_BYTES_MAX: usize = WAITING_MAX << 20;

/// Election timeouts without any message after which the part of a snapshot is deleted that has
/// arrived. The group may have been merged, and then no other one replaces it.
const ABANDONED_TIMEOUTS: u64 = 240;

/// A snapshot that could not be installed. The protocol learns of the failure after a pause, so
/// that a node with a full disk does not get snapshots as fast as the network carries them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Spoiled {
    id: u64,
    pub(super) until: Ticks,
}

/// A snapshot that has arrived completely.
pub(crate) struct Arrived {
    pub(crate) id: u64,
    pub(crate) state: ReplicaState,
    /// The oldest timestamp at which it can be read.
    pub(crate) floor: Timestamp,
    pub(crate) snapshot: IncomingSnapshot,
}

/// A snapshot that is arriving.
pub(super) struct Incoming {
    id: u64,
    /// The last entry that it covers.
    index: LogIndex,
    /// Differs from that of an earlier try to receive the same snapshot.
    attempt: u64,
    /// None while another thread writes it.
    written: Option<Written>,
    /// Chunks that wait to be written.
    waiting: Vec<Bytes>,
    /// What the snapshot must be, once its last chunk has come.
    announced: Option<SnapshotMeta>,
    /// Asks the leader for more when this has been written.
    reply: Option<Message>,
}

/// The part of a snapshot that was written.
struct Written {
    state: Option<ReplicaState>,
    /// The state has not been added yet, because its key lies behind the last one.
    owes_state: bool,
    /// The last row: key and timestamp.
    last: Option<(Vec<u8>, Timestamp)>,
    floor: Timestamp,
    /// None after an error.
    snapshot: Option<IncomingSnapshot>,
}

/// Chunks of a snapshot to be written: work for any thread.
pub(crate) struct ChunkWrite {
    pub(crate) group: u64,
    replica: ReplicaId,
    attempt: u64,
    written: Written,
    chunks: Vec<Bytes>,
    is_last: bool,
    failure: Option<String>,
}

impl ChunkWrite {
    /// Writes the chunks. Then call [`crate::Node::end_write`], which also handles a failure.
    pub(crate) fn run(&mut self) {
        let chunks = std::mem::take(&mut self.chunks);
        let added = chunks.iter().try_for_each(|chunk| self.written.add(self.group, chunk));
        let written = added.and_then(|()| match self.is_last {
            true => self.written.end(self.group),
            false => Ok(()),
        });
        if let Err(what) = written {
            self.failure = Some(what);
            self.written.snapshot = None;
        }
    }
}

impl std::fmt::Debug for ChunkWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChunkWrite").field("group", &self.group).finish_non_exhaustive()
    }
}

impl Written {
    fn begin(engine: &Arc<Engine>) -> Written {
        let snapshot = engine.begin_snapshot().ok();
        Written { state: None, owes_state: false, last: None, floor: Timestamp::ZERO, snapshot }
    }

    fn add(&mut self, group: u64, chunk: &[u8]) -> Result<(), String> {
        if self.snapshot.is_none() {
            return Ok(());
        }
        let mut chunk = ChunkReader::open(chunk)?;
        self.floor = self.floor.max(chunk.floor);
        if let Some(state) = chunk.state.take() {
            self.owes_state = !cfg!(mutant = "installs_the_state_apart");
            self.state = Some(state);
        }
        let (state_key, earlier) = (state_key(group), self.last.take());
        let mut last = earlier.as_ref().map(|(key, ts)| (&key[..], *ts));
        while let Some((key, ts, value)) = chunk.next_row()? {
            if self.owes_state && *key > *state_key {
                self.add_state(group)?;
            }
            let Some(snapshot) = &mut self.snapshot else { break };
            if last.is_some_and(|(last, before)| before <= ts && last == key) {
                return Err("a version of a key comes twice, or too late".into());
            }
            last = Some((key, ts));
            snapshot.add(key, ts, value).map_err(|error| error.to_string())?;
        }
        self.last = last.map(|(key, ts)| (key.to_vec(), ts));
        Ok(())
    }

    /// Adds the state, unless that is done.
    fn add_state(&mut self, group: u64) -> Result<(), String> {
        let (Some(state), Some(snapshot)) = (&self.state, &mut self.snapshot) else {
            return Ok(());
        };
        if std::mem::take(&mut self.owes_state) {
            let row = state.encode();
            let put = snapshot.add(&state_key(group), state.row_ts(), Value::Put(&row));
            put.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Completes the tables.
    fn end(&mut self, group: u64) -> Result<(), String> {
        self.add_state(group)?;
        let snapshot = self.snapshot.as_mut();
        snapshot.map_or(Ok(()), |it| it.write_out().map_err(|error| error.to_string()))
    }
}

impl Replica {
    /// Adds a chunk to a snapshot. The node has it written.
    pub(super) fn take_chunk(
        &mut self,
        meta: SnapshotMeta,
        offset: u64,
        data: Bytes,
        is_last: bool,
    ) {
        if offset == 0 {
            self.attempts += 1;
            self.incoming = Some(Box::new(Incoming {
                id: meta.id,
                index: meta.position.index,
                attempt: self.attempts,
                written: Some(Written::begin(&self.engine)),
                waiting: Vec::new(),
                announced: None,
                reply: None,
            }));
        }
        match self.incoming.as_mut().filter(|known| known.id == meta.id) {
            Some(incoming) => {
                incoming.waiting.push(data);
                incoming.announced = is_last.then_some(meta);
            }
            None if is_last => self.spoil_snapshot(meta.id),
            None => {}
        }
    }

    /// Keeps a reply that would bring the next chunk while many wait to be written; returns false
    /// if it can be sent.
    pub(super) fn keeps_reply(&mut self, message: &Message) -> bool {
        let is_reply = matches!(message.body, Body::SnapshotReply { .. });
        let is_behind = |it: &&mut Box<Incoming>| {
            let bytes = || it.waiting.iter().map(Bytes::len).sum::<usize>();
            is_reply && (it.waiting.len() >= WAITING_MAX || bytes() >= WAITING_BYTES_MAX)
        };
        let incoming = self.incoming.as_mut().filter(is_behind);
        incoming.map(|incoming| incoming.reply = Some(message.clone())).is_some()
    }

    /// Returns true if there are chunks to write.
    pub(crate) fn wants_write(&self) -> bool {
        let incoming = self.incoming.as_ref();
        incoming.is_some_and(|it| it.written.is_some() && !it.waiting.is_empty())
    }

    /// Returns the chunks to be written next.
    pub(crate) fn next_write(&mut self) -> Option<ChunkWrite> {
        let incoming = self.incoming.as_mut().filter(|incoming| !incoming.waiting.is_empty())?;
        Some(ChunkWrite {
            group: self.group,
            replica: self.id,
            attempt: incoming.attempt,
            written: incoming.written.take()?,
            chunks: std::mem::take(&mut incoming.waiting),
            is_last: incoming.announced.is_some(),
            failure: None,
        })
    }

    /// Records what was written, and checks the snapshot when it is complete.
    pub(crate) fn was_written(&mut self, write: ChunkWrite, out: &mut Vec<Output>) {
        let ChunkWrite { replica, attempt, written, failure, .. } = write;
        if let Some(what) = failure {
            let shard = self.group;
            if storage::blames_full_disk(&what) {
                self.pause_snapshots();
            }
            out.push(Output::Trouble(format!("a snapshot of shard {shard} is not taken: {what}")));
        }
        // The entry with the version may be in the snapshot.
        if let Some(Err(what)) = written.state.as_ref().map(|it| self.check_version(it.version)) {
            return self.fail(what);
        }
        let is_it = |incoming: &&mut Box<Incoming>| incoming.attempt == attempt;
        let incoming = self.incoming.as_mut().filter(is_it).filter(|_| replica == self.id);
        let Some(incoming) = incoming else { return };
        incoming.written = Some(written);
        if let Some(reply) = incoming.reply.take() {
            self.post(&reply, out);
        }
        let is_whole = |incoming: &mut Box<Incoming>| {
            incoming.waiting.is_empty() && incoming.announced.is_some()
        };
        if let Some(incoming) = self.incoming.take_if(is_whole) {
            let id = incoming.id;
            if incoming.written.as_ref().is_some_and(|written| written.snapshot.is_none()) {
                self.unwritten = self.pause_after(self.unwritten);
                return self.spoil_snapshot_until(id, self.unwritten.until);
            }
            self.arrived = self.check_snapshot(*incoming, out).map(Box::new);
            if self.arrived.is_none() {
                self.spoil_snapshot(id);
            }
        }
    }

    /// Returns the snapshot that has arrived completely, for the node to install it.
    pub(crate) fn take_arrived(&mut self) -> Option<Arrived> {
        self.arrived.take().map(|arrived| *arrived)
    }

    /// Keeps the snapshot until the node can install it.
    pub(crate) fn keep_arrived(&mut self, arrived: Arrived) {
        self.arrived = Some(Box::new(arrived));
    }

    /// Records that a snapshot has failed. The leader learns it after a pause.
    pub(crate) fn spoil_snapshot(&mut self, id: u64) {
        self.spoil_snapshot_until(id, self.now.after(self.options.raft.snapshot_retry_ticks));
    }

    /// The same with the end of that pause.
    pub(crate) fn spoil_snapshot_until(&mut self, id: u64, until: Ticks) {
        self.spoiled = Some(Spoiled { id, until });
    }

    /// Reports a failed snapshot to the protocol, once the pause is over.
    pub(super) fn give_snapshot_up(&mut self) {
        if let Some(Spoiled { id, until }) = self.spoiled
            && until <= self.now
        {
            self.spoiled = None;
            self.raft_step(raft::Input::SnapshotDone { id, is_installed: false });
        }
    }

    /// Returns when the rest of a snapshot is expected no longer.
    pub(super) fn incoming_deadline(&self) -> Option<Ticks> {
        let patience = ABANDONED_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let unfinished = self.incoming.as_ref().filter(|it| it.announced.is_none())?;
        // Another leader may still have had the entries.
        let is_overtaken = unfinished.index <= self.state.applied.index;
        Some(if is_overtaken { self.heard_at } else { self.heard_at.after(patience) })
    }

    /// Deletes the part of a snapshot whose rest does not come.
    pub(super) fn drop_abandoned_snapshot(&mut self) {
        if self.incoming_deadline().is_some_and(|due| due <= self.now) {
            self.drop_part();
        }
    }

    /// Deletes the part of a snapshot whose rest has no room: it may be what fills the disk.
    pub(super) fn drop_unfinished_snapshot(&mut self) {
        if self.incoming.as_ref().is_some_and(|incoming| incoming.announced.is_none()) {
            self.drop_part();
            self.pause_snapshots();
        }
    }

    /// Deletes what has arrived. The protocol would take all the rest otherwise, in vain.
    fn drop_part(&mut self) {
        if let Some(Incoming { id, .. }) = self.incoming.take().map(|incoming| *incoming) {
            self.raft_step(raft::Input::SnapshotDone { id, is_installed: false });
        }
    }

    /// Takes no snapshot for a while, longer each time. The disk has room again without the last
    /// one, and the next would only fill it once more.
    fn pause_snapshots(&mut self) {
        self.no_room = self.pause_after(self.no_room);
    }

    fn pause_after(&self, last: Pause) -> Pause {
        let first = self.options.raft.snapshot_retry_ticks;
        last.next(self.now, first, RETRIES_MAX * first)
    }

    pub(super) fn are_snapshots_paused(&self) -> bool {
        self.now < self.no_room.until
    }

    /// Returns the snapshot that has arrived, if it is the one that was announced.
    fn check_snapshot(&self, incoming: Incoming, out: &mut Vec<Output>) -> Option<Arrived> {
        let Incoming { id, written: Some(written), announced: Some(announced), .. } = incoming
        else {
            return None;
        };
        let Written { state: Some(state), floor, snapshot: Some(snapshot), .. } = written else {
            return None;
        };
        let is_meant = state.applied == announced.position
            && state.config == announced.config
            && state.config_index == announced.config_index;
        if !is_meant || state.applied.index <= self.state.applied.index {
            out.push(Output::Trace("a snapshot came that is not the one that was meant".into()));
            return None;
        }
        Some(Arrived { id, state, floor, snapshot })
    }

    /// Records that a snapshot is installed: `state` is now that of the replica.
    pub(crate) fn was_installed(&mut self, id: u64, state: ReplicaState, out: &mut Vec<Output>) {
        if cfg!(mutant = "installs_the_state_apart") {
            let (key, bytes) = (state_key(self.group), state.encode());
            let row = (&key[..], Value::Put(&bytes[..]));
            self.engine.put_applied(state.row_ts(), [row].into_iter());
        }
        self.outgoing.clear();
        self.unread = None;
        let applied = state.applied.index;
        (self.flushed, self.sealed) = (applied, Some(applied));
        while self.positions.pop_front_if(|(index, _)| *index <= applied).is_some() {}
        out.push(Output::Trace(format!("installed a snapshot up to entry {applied}")));
        self.last_write_ts = state.last_ts;
        self.state = state;
        self.serve_reads(out);
        self.raft_step(raft::Input::SnapshotDone { id, is_installed: true });
        self.settle(out);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use env::SimDisk;

    use super::super::chunk::ChunkBuilder;
    use super::*;
    use crate::ReplicaOptions;

    /// The builder of tables would panic.
    #[test]
    fn a_version_that_comes_twice_or_too_late_is_refused_in_any_chunk() {
        let options = ReplicaOptions::new(ReplicaId(1), &[1], 1).engine();
        let disk = Arc::new(SimDisk::new());
        let (engine, _) =
            Engine::open_replicated(disk, Path::new("db"), options, &mut |_| Ok(())).unwrap();
        let engine = Arc::new(engine);
        let add = |chunks: &[&[u64]]| {
            let mut written = Written::begin(&engine);
            chunks.iter().try_for_each(|versions| {
                let mut chunk = ChunkBuilder::new(&[], None, 100);
                for ts in *versions {
                    chunk.add((b"k", Timestamp::from_raw(*ts), Value::Put(b"1")));
                }
                written.add(2, &chunk.finish())
            })
        };
        assert_eq!(add(&[&[9, 7], &[], &[5]]), Ok(()));
        let wrong: [&[&[u64]]; 4] = [&[&[7, 7]], &[&[7, 9]], &[&[7], &[7]], &[&[7], &[], &[9]]];
        for chunks in wrong {
            assert!(add(chunks).unwrap_err().contains("twice, or too late"), "{chunks:?}");
        }
    }
}
