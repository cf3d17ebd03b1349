//! Snapshots of the state, which a leader sends in chunks.
//!
//! ```text
//!   rows    a@9  a@7  a@2  b@8  c@4  c@1         of each key all versions above the garbage
//!           '─ chunk 1 ─┘└─ chunk 2 ───┘         watermark, and the one that is visible at it
//!           0            812        1630         each can be made alone
//! ```
//!
//! A snapshot is the state after one entry. Nothing is copied when it is begun: pins keep its
//! versions, and newer ones are left out by their timestamps. Only the decision of a transaction
//! over several shards may add a version later that is not newer. The receiver gets it again with
//! that entry, so it does no harm. The offsets of chunks, and the versions at which they begin and
//! end, are remembered, so that a transfer resumes where it stopped, and several can share a
//! snapshot. Reading takes milliseconds, so a driver with threads does it on another one
//! ([`crate::Node::begin_chunk`]).
//!
//! The bytes of a chunk: [`super::chunk`]. The other side: [`super::receiving`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use base::key::anchored_record_start;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::{LogIndex, Other, ReplicaId, SnapshotMeta, Ticks};
use storage::{Place, ReadPin, Visit};

use super::Replica;
use super::chunk::ChunkBuilder;
use super::pause::{Pause, RETRIES_MAX};
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::state::{ReplicaState, parts_of};
use crate::version::SPLITS;

/// Election timeouts without a message after which a receiver is given up, and between two checks
/// for that: a minute. Its snapshot keeps the old versions of all groups of the node.
const SILENT_TIMEOUTS_MAX: u64 = 240;

/// Size of the open promises, in chunks, above which a snapshot waits for their end if it can.
const PROMISED_CHUNKS_MAX: usize = 16;

/// Election timeouts without an applied entry after which it waits no longer.
const STALLED_TIMEOUTS: u64 = 4;

/// Election timeouts without a message after which the copy of a voter counts as missing.
const MISSING_TIMEOUTS: u64 = 4;

/// As [`RETRIES_MAX`], after damage. Damage lasts, and each attempt sends all rows before it.
const DAMAGED_RETRIES_MAX: u64 = 256;

/// Since when a snapshot waits for a shorter state, and what was applied last.
pub(super) struct PutOff {
    since: Ticks,
    asked_at: Ticks,
    applied: LogIndex,
    applied_at: Ticks,
}

/// A snapshot that is being sent. A receiver that goes on keeps the one that it began with, because
/// a snapshot that was replaced before its end would never arrive.
pub(super) struct Outgoing {
    source: Arc<Source>,
    /// The first version of each chunk, by the offset of the chunk.
    chunks: BTreeMap<u64, Place>,
    /// The first version of the next chunk, by that of the one before; none after the last. A later
    /// entry can write a version that is not above the newest one of the state. If that changed
    /// where a chunk ends, another one that is on its way would not begin there.
    ends: BTreeMap<(Bytes, Timestamp), Option<Place>>,
    receivers: BTreeSet<ReplicaId>,
    /// Chunks that wait to be read.
    wanted: VecDeque<Wanted>,
    /// When it was last checked whether the receivers are there.
    looked_at: Ticks,
    /// The lowest and the highest offset that was sent before that check, and since.
    sent: [Option<(u64, u64)>; 2],
}

/// A chunk for a receiver.
struct Wanted {
    to: ReplicaId,
    offset: u64,
    /// The receiver was sent nothing of this snapshot, or has dropped it.
    is_new: bool,
}

impl Outgoing {
    /// Returns true if the same chunks were sent as before the last call, and no others: the
    /// receivers answer and take nothing, as with a full disk.
    fn is_stalled(&mut self) -> bool {
        let [before, since] = self.sent;
        self.sent = [since, None];
        since.is_some() && since == before
    }

    pub(super) fn receivers(self) -> impl Iterator<Item = ReplicaId> {
        self.receivers.into_iter()
    }

    fn forget(&mut self, receiver: ReplicaId) {
        self.receivers.remove(&receiver);
        self.wanted.retain(|wanted| wanted.to != receiver);
    }
}

/// The last snapshot that could not be read.
pub(super) struct Unread {
    pause: Pause,
    what: String,
}

/// The source of a snapshot.
struct Source {
    meta: SnapshotMeta,
    state: ReplicaState,
    /// The engine's keys of the group, in order.
    parts: Vec<KeyRange>,
    /// Pins of the versions that are visible at the watermark, and at the snapshot's own end.
    oldest: ReadPin,
    newest: ReadPin,
}

/// The reading of one chunk: work for any thread.
pub struct ChunkRead {
    source: Arc<Source>,
    pub(crate) group: u64,
    pub(crate) to: ReplicaId,
    pub(crate) offset: u64,
    from: Place,
    /// Where the chunk ended when it was read before.
    end: Option<Box<Option<Place>>>,
    bytes_max: usize,
    is_repair: bool,
}

/// A chunk that was read.
pub struct Chunk {
    pub(crate) data: Bytes,
    /// The first version of the next one; none after the last.
    pub(crate) next: Option<Place>,
}

/// The leader's side.
impl Replica {
    /// Queues a chunk that the protocol wants for another replica.
    pub(super) fn send_snapshot(
        &mut self,
        to: ReplicaId,
        id: Option<u64>,
        offset: u64,
        out: &mut Vec<Output>,
    ) {
        self.expire_pace();
        self.outgoing.iter_mut().for_each(|outgoing| outgoing.forget(to));
        let waits = |unread: &&Unread| id.is_none() && self.now < unread.pause.until;
        if let Some(Unread { what, .. }) = self.unread.as_deref().filter(waits) {
            // As if it had failed again: the status goes on showing it, and a voter may take over.
            out.push(Output::Trouble(what.clone()));
            self.is_unreadable = true;
            return self.raft_step(raft::Input::SnapshotFailed(to));
        }
        // A state from before it was a member may lack a merge. Its node has no replica of the
        // absorbed group, and could not apply the entry.
        if !self.state.config.contains(to) {
            return self.raft_step(raft::Input::SnapshotFailed(to));
        }
        let base = self.raft.base().index;
        let is_usable = |outgoing: &Outgoing| match id {
            Some(id) => outgoing.source.meta.id == id,
            None => outgoing.source.meta.position.index >= base,
        };
        if id.is_none() && !self.outgoing.iter().any(is_usable) {
            if self.puts_snapshot_off() {
                // The first chunk would be as long. The protocol asks again soon.
                return self.raft_step(raft::Input::SnapshotFailed(to));
            }
            let new = self.begin_snapshot();
            self.outgoing.extend(new);
        }
        let usable = self.outgoing.iter_mut().rfind(|outgoing| is_usable(outgoing));
        match usable.filter(|outgoing| outgoing.chunks.contains_key(&offset)) {
            Some(outgoing) => {
                outgoing.receivers.insert(to);
                outgoing.wanted.push_back(Wanted { to, offset, is_new: id.is_none() });
            }
            None => self.raft_step(raft::Input::SnapshotFailed(to)),
        }
        self.outgoing.retain(|outgoing| !outgoing.receivers.is_empty());
    }

    /// Returns true if a snapshot should wait for the end of a large transaction in the state. That
    /// end may need the receiver, so it waits only while entries are applied, and not for ever.
    fn puts_snapshot_off(&mut self) -> bool {
        let is_long = self.has_long_state();
        let (now, applied) = (self.now, self.state.applied.index);
        let stalled_ticks = STALLED_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let new = || Box::new(PutOff { since: now, asked_at: now, applied, applied_at: now });
        let recent = self.put_off.take().filter(|it| now < it.asked_at.after(stalled_ticks));
        let mut put_off = recent.unwrap_or_else(new);
        put_off.asked_at = now;
        if put_off.applied != applied {
            (put_off.applied, put_off.applied_at) = (applied, now);
        }
        let until = put_off.since.after(self.silence_max());
        let waits = is_long && now < until.min(put_off.applied_at.after(stalled_ticks));
        self.put_off = waits.then_some(put_off);
        waits
    }

    fn has_long_state(&self) -> bool {
        let promised: usize = self.state.promises.values().map(|(_, part)| part.bytes()).sum();
        !self.state.pieces.is_empty() || promised > PROMISED_CHUNKS_MAX * self.options.chunk_bytes
    }

    /// Takes the newest state for a snapshot that has waited for its turn.
    fn renew_unread(&mut self, at: usize) {
        let Outgoing { source, ends, receivers, .. } = &self.outgoing[at];
        if ends.is_empty()
            && source.meta.position.index < self.state.applied.index
            && receivers.iter().all(|to| self.state.config.contains(*to))
            && !self.has_long_state()
            && let Some(Outgoing { source, chunks, .. }) = self.begin_snapshot()
        {
            (self.outgoing[at].source, self.outgoing[at].chunks) = (source, chunks);
        }
    }

    /// Releases the snapshots that no other replica receives any more, because they hold back
    /// garbage collection.
    pub(super) fn release_snapshots(&mut self) {
        if self.outgoing.is_empty() {
            return;
        }
        let (now, patience) = (self.now, self.silence_max());
        if self.receivers_deadline().is_some_and(|due| due <= now) {
            self.outgoing.iter_mut().for_each(|outgoing| outgoing.looked_at = now);
            let is_gone = |other: &Other| other.heard_at.after(patience) <= now;
            let gone = self.raft.others().filter(|other| other.gets_snapshot && is_gone(other));
            let mut gone: BTreeSet<ReplicaId> = gone.map(|other| other.id).collect();
            for outgoing in &mut self.outgoing {
                if outgoing.is_stalled() {
                    gone.extend(&outgoing.receivers);
                }
            }
            for id in gone {
                self.end_pace(id);
                self.outgoing.iter_mut().for_each(|outgoing| outgoing.forget(id));
                self.raft_step(raft::Input::SnapshotFailed(id));
            }
        }
        let others = self.raft.others().filter(|other| other.gets_snapshot);
        let receiving: BTreeSet<ReplicaId> = others.map(|other| other.id).collect();
        self.outgoing.retain(|outgoing| !outgoing.receivers.is_disjoint(&receiving));
    }

    /// Returns when it is checked next whether the receivers of snapshots are still there.
    pub(super) fn receivers_deadline(&self) -> Option<Ticks> {
        self.outgoing.iter().map(|outgoing| outgoing.looked_at.after(self.silence_max())).min()
    }

    fn silence_max(&self) -> u64 {
        SILENT_TIMEOUTS_MAX * self.options.raft.election_timeout_ticks
    }

    /// Returns true if there is a chunk to read.
    pub(crate) fn wants_chunk(&self) -> bool {
        self.outgoing.iter().any(|outgoing| !outgoing.wanted.is_empty())
    }

    /// The same for one replica.
    pub(crate) fn wants_chunk_for(&self, id: ReplicaId) -> bool {
        self.outgoing.iter().flat_map(|outgoing| &outgoing.wanted).any(|wanted| wanted.to == id)
    }

    /// Returns the next chunk to read for a replica that may get one: the first of a new snapshot
    /// (true), or another.
    pub(crate) fn next_chunk(
        &mut self,
        mut may_get: impl FnMut(ReplicaId, bool) -> bool,
    ) -> Option<ChunkRead> {
        let (at, Wanted { to, offset, .. }) =
            self.outgoing.iter_mut().enumerate().find_map(|(at, outgoing)| {
                let next = outgoing.wanted.iter().position(|it| may_get(it.to, it.is_new))?;
                Some((at, outgoing.wanted.remove(next)?))
            })?;
        self.renew_unread(at);
        let (is_repair, outgoing) =
            (self.repeats_snapshot(to) || self.lacks_copy(), &self.outgoing[at]);
        let from = outgoing.chunks.get(&offset)?.clone();
        Some(ChunkRead {
            source: outgoing.source.clone(),
            group: self.group,
            to,
            offset,
            end: outgoing.ends.get(&(from.key.clone(), from.ts)).cloned().map(Box::new),
            from,
            bytes_max: self.options.chunk_bytes,
            is_repair,
        })
    }

    /// Returns true if a voter is silent, has no data that it can go on from, or was removed: only
    /// then their number is even.
    fn lacks_copy(&self) -> bool {
        let patience = MISSING_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let voters = &self.raft.current_config().1.voters;
        let mut others = self.raft.others().filter(|other| voters.contains(&other.id));
        voters.len().is_multiple_of(2)
            || others.any(|other| other.gets_snapshot || other.heard_at.after(patience) <= self.now)
    }

    /// Gives the protocol a chunk that was read, or the failure to read it.
    pub(crate) fn was_read(
        &mut self,
        read: &ChunkRead,
        chunk: storage::Result<Chunk>,
        out: &mut Vec<Output>,
    ) {
        let ChunkRead { source, to, offset, .. } = read;
        let (to, offset) = (*to, *offset);
        match chunk {
            Ok(Chunk { data, next }) => {
                let is_last = next.is_none();
                self.unread.take_if(|unread| is_last && unread.pause.until <= self.now);
                let is_its = |known: &Outgoing| Arc::ptr_eq(&known.source, source);
                // Since it was given up, some of its keys may have been split off and erased.
                let Some(at) = self.outgoing.iter().position(is_its) else {
                    return self.settle(out);
                };
                let outgoing = &mut self.outgoing[at];
                let from = (read.from.key.clone(), read.from.ts);
                if *outgoing.ends.entry(from).or_insert_with(|| next.clone()) != next {
                    // Read for two receivers at once, with different ends: once more.
                    outgoing.wanted.push_back(Wanted { to, offset, is_new: false });
                    return self.settle(out);
                }
                let (lowest, highest) = outgoing.sent[1].unwrap_or((offset, offset));
                outgoing.sent[1] = Some((lowest.min(offset), highest.max(offset)));
                let known = next.and_then(|next| {
                    let at = offset + data.len() as u64;
                    outgoing.chunks.insert(at, next.clone()).filter(|known| *known != next)
                });
                if known.is_some() {
                    // It has grown by a whole chunk, so an offset has two meanings.
                    for to in self.outgoing.remove(at).receivers() {
                        self.raft_step(raft::Input::SnapshotFailed(to));
                    }
                    return self.settle(out);
                }
                let (meta, end) = (source.meta.clone(), offset + data.len() as u64);
                self.pace_chunk((to, meta.position.index), (end, is_last), out);
                self.raft_step(raft::Input::SnapshotChunk { to, meta, offset, data, is_last });
            }
            Err(error) => {
                self.could_not_read(&error, out);
                let what = format!("a snapshot of shard {} is not sent: {error}", self.group);
                out.push(Output::Trouble(what.clone()));
                self.pause_sending(what, matches!(error, storage::Error::Damaged { .. }));
                self.raft_step(raft::Input::SnapshotFailed(to));
            }
        }
        self.settle(out);
    }

    /// Begins no snapshot for a while after one could not be read, longer each time.
    fn pause_sending(&mut self, what: String, is_damage: bool) {
        let first = self.options.raft.snapshot_retry_ticks;
        let most = first * if is_damage { DAMAGED_RETRIES_MAX } else { RETRIES_MAX };
        let pause = match self.unread.as_ref().map(|unread| unread.pause) {
            // The snapshots of several receivers fail together, which counts once.
            Some(last) if self.now < last.until => last,
            last => last.unwrap_or_default().next(self.now, first, most),
        };
        self.unread = Some(Box::new(Unread { pause, what }));
    }

    fn begin_snapshot(&mut self) -> Option<Outgoing> {
        let state = self.state.clone();
        let ranges = parts_of(self.group, std::slice::from_ref(&state.keys));
        // Where a chunk begins is known only here and now. So no two snapshots have the same id,
        // even with the same content: a receiver would ask for the rest of the other one.
        self.snapshots += 1;
        let parts = [self.raft.term().0, self.id.0, self.snapshots];
        let id = parts.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, part| {
            (hash ^ part).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29)
        });
        let chunks = BTreeMap::from([(0, Place::before(ranges[0].start.clone()))]);
        // The receiver gives up the past of all its groups below this. Only the watermark of the
        // first group is that of the cluster: another one may have begun after a loss.
        let watermark = if self.group == FIRST_GROUP { state.gc_ts } else { Timestamp::ZERO };
        let source = Source {
            meta: self.raft.snapshot_meta(state.applied.index, id)?,
            // The engine may have collected more, and nothing of this group since its last commit.
            oldest: self.engine.pin_newest(|| watermark),
            newest: self.engine.pin_newest(|| state.last_ts),
            parts: ranges,
            state,
        };
        let (receivers, wanted) = (BTreeSet::new(), VecDeque::new());
        let ends = BTreeMap::new();
        Some(Outgoing {
            source: Arc::new(source),
            chunks,
            ends,
            receivers,
            wanted,
            looked_at: self.now,
            sent: [None; 2],
        })
    }
}

impl ChunkRead {
    /// Returns true if the group lacks a copy until the snapshot has arrived, or commits may wait
    /// for it.
    pub fn is_repair(&self) -> bool {
        self.is_repair
    }

    /// Reads the chunk. Then call [`crate::Node::end_chunk`].
    ///
    /// # Errors
    /// Those of the disk.
    pub fn run(&self) -> storage::Result<Chunk> {
        let Source { state, parts, oldest, newest, .. } = &*self.source;
        let floor = (state.version >= SPLITS).then_some(oldest.ts());
        let state = if self.offset == 0 { state.encode() } else { Vec::new() };
        let mut chunk = ChunkBuilder::new(&state, floor, self.bytes_max);
        let mut bytes = 0;
        let mut next = Some(self.from.clone());
        let is_behind = |key: &[u8], ts: Timestamp| match self.end.as_deref() {
            Some(Some(end)) => *key > *end.key || *key == *end.key && ts <= end.ts,
            _ => false,
        };
        let mut is_over = false;
        while !is_over
            && (self.end.is_some() || bytes < self.bytes_max)
            && let Some(from) = next
        {
            let ends_behind =
                |part: &&KeyRange| part.end.as_ref().is_none_or(|end| *end > from.key);
            let Some(part) = parts.iter().find(ends_behind) else {
                next = None;
                break;
            };
            let from = if from.key < part.start { Place::before(part.start.clone()) } else { from };
            let stop =
                oldest.versions(&from, part.end.as_ref(), newest.ts(), |key, ts, value| {
                    if is_behind(key, ts) {
                        is_over = true;
                        return Visit::StopBefore;
                    }
                    // A compaction may have dropped it, but a chunk always has the same rows.
                    let is_expired = anchored_record_start(key).is_some_and(|it| it < oldest.ts());
                    if is_expired || cfg!(mutant = "snapshots_lack_the_past") && ts <= oldest.ts() {
                        return Visit::Next;
                    }
                    bytes += key.len() + value.as_put().map_or(0, <[u8]>::len);
                    chunk.add((key, ts, value));
                    match self.end.is_some() || bytes < self.bytes_max {
                        true => Visit::Next,
                        false => Visit::Stop,
                    }
                })?;
            next = stop.or_else(|| part.end.clone().map(Place::before));
        }
        let next = self.end.as_deref().cloned().unwrap_or(next);
        Ok(Chunk { data: chunk.finish(), next })
    }

    /// Returns the approximate number of bytes that it reads.
    pub fn bytes(&self) -> usize {
        self.bytes_max
    }
}

impl std::fmt::Debug for ChunkRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChunkRead").field("to", &self.to).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Chunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chunk").field("bytes", &self.data.len()).finish_non_exhaustive()
    }
}
