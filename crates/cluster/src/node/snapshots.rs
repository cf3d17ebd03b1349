//! Snapshots of groups: they are read a chunk at a time to be sent, and a complete one replaces
//! what the node had of the group.

use base::{KeyRange, Timestamp, key};
use raft::Ticks;
use storage::Value;

use super::sending::{STUCK_TIMEOUTS, Sent};
use super::{Node, Output};
use crate::options::FIRST_GROUP;
use crate::replica::{Arrived, Chunk, ChunkRead, Replica};
use crate::state::{Kept, parts_of, state_key};

impl Node {
    /// Begins to read the next chunk of a snapshot for another node, on another thread; none if
    /// none is wanted, or one is being read.
    pub fn begin_chunk(&mut self) -> Option<ChunkRead> {
        if self.is_reading || self.failure.is_some() {
            return None;
        }
        self.note_senders();
        let goes_on = |(group, to)| {
            let gets_it = |other: raft::Other| other.id == to && other.gets_snapshot;
            self.replicas.get(&group).is_some_and(|it| it.raft().others().any(gets_it))
        };
        let waits =
            |(group, to)| self.replicas.get(&group).is_some_and(|it| it.wants_chunk_for(to));
        self.agenda.senders.extend(self.sending.next_groups(goes_on, waits));
        let chunk_bytes = self.options.chunk_bytes as u64;
        while let Some(group) = self.agenda.senders.pop_first() {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            let may_get =
                |to, is_new| self.sending.admit((group, to), is_new, chunk_bytes, self.now);
            if let Some(read) = replica.next_chunk(may_get) {
                // There may be more, for other nodes.
                self.agenda.senders.insert(group);
                self.is_reading = true;
                return Some(read);
            }
        }
        None
    }

    /// Records which replicas of this step have a chunk to read, or to write.
    pub(super) fn note_senders(&mut self) {
        let replicas = self.touched.iter().filter_map(|of| Some((of, self.replicas.get(of)?)));
        for (group, replica) in replicas {
            self.agenda.senders.extend(replica.wants_chunk().then_some(group));
            self.agenda.receivers.extend(replica.wants_write().then_some(group));
        }
    }

    /// Sends a chunk that was read.
    pub fn end_chunk(
        &mut self,
        now: Ticks,
        read: &ChunkRead,
        chunk: storage::Result<Chunk>,
        out: &mut Vec<Output>,
    ) {
        self.now = self.now.max(now);
        self.send_chunk(read, chunk, out);
        self.finish(out);
    }

    fn send_chunk(
        &mut self,
        read: &ChunkRead,
        chunk: storage::Result<Chunk>,
        out: &mut Vec<Output>,
    ) {
        self.is_reading = false;
        if let Ok(Chunk { data, next }) = &chunk {
            let (bytes, is_whole) = (read.offset + data.len() as u64, next.is_none());
            let until = self.now.after(STUCK_TIMEOUTS * self.options.raft.election_timeout_ticks);
            let sent = Sent { bytes, is_whole, until };
            self.sending.add((read.group, read.to), sent, self.options.chunk_bytes as u64);
        }
        if let Some(replica) = self.touch(read.group) {
            replica.was_read(read, chunk, out);
        }
    }

    /// Reads a chunk and sends it, for a driver without threads; false if none is wanted.
    pub(super) fn read_chunk(&mut self, out: &mut Vec<Output>) -> bool {
        let Some(read) = self.begin_chunk() else { return false };
        self.send_chunk(&read, read.run(), out);
        true
    }

    /// Installs a snapshot. It also replaces the replicas of groups that its group has absorbed. If
    /// the disk has no space for the flush before it, or another group still has some of the keys
    /// here, the replica asks for another snapshot later.
    pub(super) fn install(&mut self, group: u64, arrived: Arrived, out: &mut Vec<Output>) {
        let (id, state) = (arrived.id, &arrived.state);
        if self.is_before_skipped(state) {
            out.push(Output::Trace(format!("a snapshot of {group} is from before a merge")));
            return self.touch(group).map_or((), |replica| replica.spoil_snapshot(id));
        }
        let others = self.replicas.iter().filter(|(of, _)| **of != group);
        let others = others.filter(|(_, other)| other.keys().overlaps(&state.keys));
        let (absorbed, others): (Vec<_>, Vec<_>) =
            others.partition(|(_, other)| state.has_absorbed(other.keys(), other.epoch()));
        let are_replaced = |left| left == group || absorbed.iter().any(|(of, _)| **of == left);
        let due = absorbed.iter().filter(|(_, right)| self.is_to_be_absorbed(right, are_replaced));
        if let Some((of, other)) = others.iter().chain(due).next() {
            // It has not applied the split or the merge by which it lost them.
            out.push(Output::Trace(format!(
                "a snapshot has keys of another group: {group} has {} in epoch {}, and {of} still \
                 has {} in epoch {}",
                state.keys,
                state.epoch,
                other.keys(),
                other.epoch()
            )));
            return self.touch(group).map_or((), |replica| replica.spoil_snapshot(id));
        }
        let absorbed = absorbed.into_iter().map(|(of, it)| (*of, it.replica_id(), it.keys()));
        let absorbed: Vec<_> = absorbed.map(|(of, id, keys)| (of, id, keys.clone())).collect();
        let before = self.replicas.get(&group).map(|replica| replica.keys().clone());
        let before = before.into_iter().chain(absorbed.iter().map(|(.., keys)| keys.clone()));
        let mut ranges = parts_of(group, &union([state.keys.clone()].into_iter().chain(before)));
        ranges.push(KeyRange::point(&state_key(group)));
        ranges.extend(absorbed.iter().map(|(of, ..)| KeyRange::point(&state_key(*of))));
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let is_alone = self.replicas.len() == 1 && self.gone.is_empty();
        let replaces_all = is_alone && state.keys == key::all_data();
        if replaces_all {
            ranges = vec![KeyRange::all()];
        } else {
            match self.clear(group, &ranges, out) {
                Ok(true) => {}
                Ok(false) => {
                    return self.touch(group).map_or((), |replica| replica.keep_arrived(arrived));
                }
                Err(error) => return self.postpone(group, id, &error, out),
            }
        }
        let Arrived { state, floor, mut snapshot, .. } = arrived;
        let left = absorbed.iter().try_for_each(|(of, id, _)| {
            let row = Kept::encode_gone(*id);
            snapshot.add(&state_key(*of), Timestamp::from_raw(1), Value::Put(&row))
        });
        if let Err(error) = left {
            return self.postpone(group, id, &error, out);
        }
        // The term must be durable first, because the snapshot may be of that term.
        match self.engine.log_write().run() {
            Ok(()) => {}
            Err(error @ storage::Error::Unconfirmed { .. }) => {
                return self.postpone(group, id, &error, out);
            }
            Err(error) => return self.fail(error.to_string()),
        }
        // The first group's watermark is that of the cluster: `collect` raises the floor to it.
        let floor = match group {
            FIRST_GROUP if replaces_all => state.gc_ts,
            FIRST_GROUP => Timestamp::ZERO,
            _ => floor,
        };
        for of in absorbed.iter().map(|(of, ..)| of).chain([&group]) {
            self.replicas.get_mut(of).into_iter().for_each(Replica::end_copy);
        }
        self.comparison.replaced += 1;
        match snapshot.install(&ranges, state.newest_version(), floor) {
            Ok(()) if replaces_all => self.forget_seals(),
            Ok(()) => {}
            Err(error) if self.may_erase_later(&error) => {
                return self.postpone(group, id, &error, out);
            }
            Err(error) => {
                let what = self.blame_disk(&error);
                return self.fail(format!("a snapshot could not be installed: {what}"));
            }
        }
        for (of, id, keys) in absorbed {
            self.gone.insert(of, id);
            self.touch(of);
            if let Some(replica) = self.replicas.remove(&of) {
                self.note_skipped(keys.start, replica.epoch());
                replica.close(out);
            }
        }
        if let Some(replica) = self.touch(group) {
            replica.was_installed(id, state, out);
        }
        self.replicas.forget_order();
    }

    /// Makes the replica ask for another snapshot later.
    fn postpone(&mut self, group: u64, id: u64, why: &storage::Error, out: &mut Vec<Output>) {
        out.push(Output::Trouble(format!("a snapshot of shard {group} has to wait: {why}")));
        let (damage, again_at) = (Output::damage(&self.engine, why), self.again_at());
        match self.touch(group) {
            Some(replica) if damage.is_some() => replica.spoil_snapshot_until(id, again_at),
            Some(replica) => replica.spoil_snapshot(id),
            None => {}
        }
        out.extend(damage);
    }
}

/// Returns the ranges, ascending and apart, that together have the keys of all.
fn union(ranges: impl Iterator<Item = KeyRange>) -> Vec<KeyRange> {
    let mut ranges: Vec<_> = ranges.filter(|range| !range.is_empty()).collect();
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    let mut all: Vec<KeyRange> = Vec::new();
    for range in ranges {
        match all.pop() {
            Some(last) => all.extend(last.union(&range)),
            None => all.push(range),
        }
    }
    all
}
