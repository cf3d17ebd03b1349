//! A node erases the data of groups that go on without it.
//!
//! ```text
//!   removed replica   all rows of the group cut out; in place of the state, the replica's id
//!   strays            rows that a split gave to a group which the node has left since: it is
//!                     behind, and applies that split late
//! ```
//!
//! # Recovery
//! A replica goes in one edit of the manifest. Strays go in an edit after the flush of their split,
//! so the node looks for them after each start, too.

use base::{KeyRange, Timestamp, key};
use raft::Ticks;
use storage::memtable::Direction;
use storage::{Value, Visit};

use super::{Node, Output};
use crate::options::FIRST_GROUP;
use crate::replica::Replica;
use crate::state::{Kept, parts_of, state_key};

/// Election timeouts before erasing is tried again after it met a damaged table, which each attempt
/// rewrites up to the damage. Strays wait as long for a full disk.
const AGAIN_TIMEOUTS: u64 = 40;

impl Node {
    /// Erases the replica of a group that goes on without it. If the disk has no space for that, it
    /// is tried again later.
    pub(super) fn remove_replica(&mut self, group: u64, out: &mut Vec<Output>) {
        let Some(replica) = self.replicas.get(&group) else { return };
        let (id, keys) = (replica.replica_id(), replica.keys().clone());
        // Nothing may be read here while the keys are being erased.
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.stop_leading(out);
            replica.end_copy();
        }
        let mut parts = parts_of(group, &[keys]);
        parts.push(KeyRange::point(&state_key(group)));
        parts.sort_by(|a, b| a.start.cmp(&b.start));
        match self.clear(group, &parts, out) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return self.put_off(group, &error, out),
        }
        let left = Kept::encode_gone(id);
        match self.erase(&parts, Some((&state_key(group), &left))) {
            Ok(()) => {}
            Err(error) if self.may_erase_later(&error) => return self.put_off(group, &error, out),
            Err(error) => return self.fail_erasing(&error),
        }
        self.gone.insert(group, id);
        if let Some(replica) = self.replicas.remove(&group) {
            replica.close(out);
        }
        out.push(Output::Trace(format!("left group {group}")));
    }

    /// Erases the rows that belong to no replica. Returns true if there were any.
    pub(super) fn erase_strays(&mut self, out: &mut Vec<Output>) -> bool {
        if self.strays_at.take_if(|at| *at <= self.now).is_none() {
            return false;
        }
        let strays = self.strays();
        if strays.is_empty() {
            return false;
        }
        // After a crash, the replica that had those keys must not have them again.
        let flushed = self.flush_applied(out);
        if self.failure.is_some() {
            return false;
        }
        let is_flushed = flushed.is_ok();
        match flushed.and_then(|()| self.erase(&strays, None)) {
            Ok(()) => {}
            Err(error) if is_flushed && !self.may_erase_later(&error) => self.fail_erasing(&error),
            Err(why) => {
                self.strays_at = Some(self.again_at());
                out.extend(Output::damage(&self.engine, &why));
                out.push(Output::Trouble(format!("the data of a former shard has to stay: {why}")));
            }
        }
        true
    }

    /// Returns the ranges, in order, that have rows and belong to no replica.
    fn strays(&self) -> Vec<KeyRange> {
        let mut owned: Vec<_> = self.replicas.values().map(Replica::keys).collect();
        owned.retain(|keys| !keys.is_empty());
        owned.sort_by(|a, b| a.start.cmp(&b.start));
        // The rows before the first replica are not those of a split.
        let next = owned.iter().skip(1).map(|keys| Some(keys.start.clone()));
        let between = owned.iter().zip(next.chain([key::all_data().end]));
        let gaps =
            between.filter_map(|(keys, end)| Some(KeyRange { start: keys.end.clone()?, end }));
        let gaps: Vec<_> = gaps.filter(|gap| !gap.is_empty()).collect();
        let pin = self.engine.pin_newest(|| Timestamp::MAX);
        let has_rows = |range: &KeyRange| {
            let mut is_any = false;
            // What cannot be read stays, and is looked at again after the next start.
            let _ = pin.rows(range.clone(), Direction::Forward).visit(|_, _, _| {
                is_any = true;
                Visit::Stop
            });
            is_any
        };
        let mut strays = parts_of(FIRST_GROUP + 1, &gaps);
        strays.retain(has_rows);
        strays
    }

    /// Returns true if the node goes on after rows could not be erased or replaced. With a damaged
    /// table it stays until the others can spare it: they may have damage, too.
    pub(super) fn may_erase_later(&self, error: &storage::Error) -> bool {
        (error.is_disk_full() || matches!(error, storage::Error::Damaged { .. }))
            && self.engine.is_certain()
    }

    pub(super) fn again_at(&self) -> Ticks {
        self.now.after(AGAIN_TIMEOUTS * self.options.raft.election_timeout_ticks)
    }

    pub(super) fn fail_erasing(&mut self, error: &storage::Error) {
        let what = self.blame_disk(error);
        self.fail(format!("a replica could not be erased: {what}"));
    }

    fn put_off(&mut self, group: u64, why: &storage::Error, out: &mut Vec<Output>) {
        self.rests_until = self.now.after(self.options.raft.heartbeat_ticks);
        if let Some(damage) = Output::damage(&self.engine, why) {
            self.erases_at = self.again_at();
            out.push(damage);
        }
        out.push(Output::Trouble(format!("the data of shard {group} has to stay: {why}")));
    }

    /// Removes all rows of some ranges, and writes one instead. They are in no memtable.
    pub(super) fn erase(
        &mut self,
        ranges: &[KeyRange],
        row: Option<(&[u8], &[u8])>,
    ) -> storage::Result<()> {
        let mut nothing = self.engine.begin_snapshot()?;
        if let Some((key, value)) = row {
            nothing.add(key, Timestamp::from_raw(1), Value::Put(value))?;
        }
        self.comparison.replaced += 1;
        nothing.install(ranges, Timestamp::from_raw(1), Timestamp::ZERO)
    }
}
