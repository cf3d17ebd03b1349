//! The node's part in the recovery of groups without a majority ([`crate::recovery`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use base::{KeyRange, KeyspaceId, Timestamp, key};
use raft::{ReplicaId, Ticks};
use storage::Visit;
use storage::memtable::Direction;

use super::{Node, Output};
use crate::log::GroupLog;
use crate::options::FIRST_GROUP;
use crate::recovery::{Forced, Replacement, Survey};
use crate::replica::Replica;
use crate::request::{Request, Response};
use crate::state::{Outcome, parts_of, state_key};

impl Node {
    /// Describes the node for a plan. `accepted` is the plan that it has accepted last, or 0, and
    /// `refuses` the nodes that it has given up with it. The caller adds [`Survey::for_good`], and
    /// whether the copies are damaged.
    pub fn survey(&mut self, now: Ticks, accepted: u64, refuses: Vec<ReplicaId>) -> Survey {
        self.now = self.now.max(now);
        self.each(|_| ());
        let copies: BTreeMap<_, _> =
            self.replicas.iter().map(|(group, replica)| (*group, replica.survey())).collect();
        let seen = copies.values().map(|copy| copy.complete_until);
        let issued = self.replicas.values().map(Replica::newest_known);
        let clock = Timestamp::from_parts(self.wall_ms, 0);
        let time = seen.chain(issued).chain([clock, self.time.reached]).max().unwrap_or_default();
        let (node, gone, names) = (self.options.id, self.gone.clone(), self.names());
        let keyspaces = self.keyspaces();
        self.touched.clear();
        Survey {
            node,
            accepted,
            refuses,
            for_good: Vec::new(),
            time,
            copies,
            gone,
            names,
            keyspaces,
        }
    }

    /// Makes this node's replica of a group the only voter, because most of the others are lost for
    /// good. Every survivor has to have accepted the plan. Repeating it changes nothing.
    ///
    /// # Errors
    /// Why it is not possible; nothing has changed then.
    pub fn force(
        &mut self,
        now: Ticks,
        group: u64,
        forced: &Forced,
        out: &mut Vec<Output>,
    ) -> Result<(), String> {
        self.now = self.now.max(now);
        let is_gone = self.gone.contains_key(&group);
        let done = match self.touch(group) {
            Some(replica) => replica.force(forced, out),
            // It was forced before, and then absorbed.
            None if is_gone => Ok(()),
            None => Err(format!("this node has no copy of shard {group}")),
        };
        self.finish(out);
        done
    }

    /// Has transactions and merges wait no longer for keys that are lost with all their replicas.
    /// Every survivor has to have accepted the plan. It holds until the node is opened again.
    pub fn give_keys_up(&mut self, lost: Vec<KeyRange>) {
        self.lost_keys = lost;
    }

    /// Does this node's part in putting empty groups in place of lost keys. Every survivor has to
    /// have accepted the plan, and to have taken back [`Node::give_keys_up`]. Repeat it until the
    /// groups are there: outdated replicas are erased first.
    ///
    /// # Errors
    /// Why a group cannot begin now.
    pub fn replace_lost(
        &mut self,
        now: Ticks,
        replacement: &Replacement,
        out: &mut Vec<Output>,
    ) -> Result<(), String> {
        self.now = self.now.max(now);
        for group in &replacement.outdated {
            self.touch(*group).into_iter().for_each(Replica::was_removed);
        }
        let is_own = replacement.node == self.options.id;
        let mut own = replacement.groups.iter().filter(|_| is_own);
        let done =
            own.try_for_each(|(group, keys)| self.begin_empty(*group, keys, replacement, out));
        self.finish(out);
        done
    }

    /// Begins a group without data, unless it has begun, or another replica has some of its keys.
    fn begin_empty(
        &mut self,
        group: u64,
        keys: &KeyRange,
        replacement: &Replacement,
        out: &mut Vec<Output>,
    ) -> Result<(), String> {
        let has_begun = self.replicas.contains_key(&group) || self.gone.contains_key(&group);
        if has_begun || self.replicas.values().any(|other| other.keys().overlaps(keys)) {
            return Ok(());
        }
        let first = self.replica(FIRST_GROUP);
        let state = first.and_then(|first| first.state_in_place_of(keys, replacement));
        let state = state.ok_or("its copy of the first shard is behind")?;
        // Rows of a group that this node has left may still be there, also in memory.
        self.flush_applied(out).map_err(|error| error.to_string())?;
        self.failure.clone().map_or(Ok(()), Err)?;
        let (row, mut parts) = (state_key(group), parts_of(group, std::slice::from_ref(keys)));
        parts.push(KeyRange::point(&row));
        parts.sort_by(|a, b| a.start.cmp(&b.start));
        if let Err(error) = self.erase(&parts, Some((&row, &state.encode()))) {
            if !self.may_erase_later(&error) {
                self.fail_erasing(&error);
            }
            return Err(error.to_string());
        }
        // From here on it is as after a restart. Without the replica, the state would be written
        // again.
        let opened = self.open_replica(self.options.id, group, state, GroupLog::default());
        let replica = opened.inspect_err(|what| self.fail(what.clone()))?;
        self.replicas.insert(group, replica);
        self.touch(group);
        Ok(())
    }

    /// Returns the answer in place of a group that is lost; `None` if the request is for another
    /// one, or has to go on waiting.
    pub(super) fn answer_as_lost(&self, key: &[u8], request: &Request) -> Option<Response> {
        let ends_there = |keys: &KeyRange| keys.end.as_deref() == Some(key);
        let is_lost = |keys: &KeyRange| match request {
            // It is for the group before the key.
            Request::Absorb { .. } => ends_there(keys),
            _ => keys.contains(key),
        };
        self.lost_keys.iter().find(|keys| is_lost(keys))?;
        match request {
            Request::Status { .. }
            | Request::Confirm { .. }
            | Request::HadPart { .. }
            | Request::Absorb { .. } => Some(Response::Ended(Some(Outcome::Aborted))),
            Request::End { .. } => Some(Response::Done),
            _ => None,
        }
    }

    /// Returns the names of all keyspaces, for people.
    fn names(&self) -> BTreeMap<u32, String> {
        let Some(first) = self.replicas.get(&FIRST_GROUP) else { return BTreeMap::new() };
        // Without them the plan shows numbers.
        let names = first.keyspace_names().unwrap_or_default().into_iter();
        names.map(|(name, of)| (of, name)).collect()
    }

    /// Returns the keyspaces of which the node has keys, or will.
    fn keyspaces(&self) -> Vec<u32> {
        let pin = self.engine.pin_newest(|| Timestamp::MAX);
        let mut found = keyspaces_in(|ids, direction| {
            let [start, end] = [ids.start, ids.end].map(|id| match u32::try_from(id) {
                Ok(id) => Some(KeyspaceId(id).encode(b"").into()),
                Err(_) => key::all_data().end,
            });
            let mut first = None;
            let Some(start) = start else { return Ok(None) };
            pin.rows(KeyRange { start, end }, direction).visit(|row, _, _| {
                first = key::decode(row).map(|(keyspace, _)| keyspace.0);
                Visit::Stop
            })?;
            storage::Result::Ok(first)
        });
        found.extend(self.replicas.values().flat_map(Replica::keyspaces_to_come));
        found.into_iter().collect()
    }
}

/// Returns the keyspaces that have rows. A damaged block must not keep a node out of a recovery, so
/// those within such blocks, or between two of them, may be missing. `first` returns the keyspace
/// of the first row in some of them, and is called once for each if nothing is damaged.
fn keyspaces_in<E>(
    first: impl Fn(Range<u64>, Direction) -> Result<Option<u32>, E>,
) -> BTreeSet<u32> {
    const END: u64 = 1 << u32::BITS;
    let is_readable = |from| from >= END || first(from..END, Direction::Forward).is_ok();
    let (mut found, mut from) = (BTreeSet::new(), u64::from(KeyspaceId::CATALOGUE.0) + 1);
    while from < END {
        match first(from..END, Direction::Forward) {
            Ok(None) => break,
            Ok(Some(id)) => {
                found.insert(id);
                from = u64::from(id) + 1;
            }
            Err(_) => {
                // Steps that double, and then halve: the numbers of hashed keyspaces are far apart.
                let (mut bad, mut step) = (from, 1);
                while !is_readable(bad + step) {
                    (bad, step) = (bad + step, 2 * step);
                }
                while step > 1 {
                    step /= 2;
                    bad += if is_readable(bad + step) { 0 } else { step };
                }
                found.extend(first(from..bad + 1, Direction::Reverse).unwrap_or_default());
                from = bad + 1;
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspaces_are_found_around_blocks_that_cannot_be_read() {
        const FAR: u32 = 0x8000_0005;
        // The keyspace of each block, in order.
        let blocks = [1, 2, 2, 3, FAR, FAR, FAR + 1, u32::MAX];
        let found = |bad: &[usize]| {
            let found = keyspaces_in(|ids, direction| {
                let mut within = (0..blocks.len()).filter(|at| ids.contains(&blocks[*at].into()));
                match if direction == Direction::Forward {
                    within.next()
                } else {
                    within.next_back()
                } {
                    Some(at) if bad.contains(&at) => Err(()),
                    at => Ok(at.map(|at| blocks[at])),
                }
            });
            Vec::from_iter(found)
        };
        assert_eq!(found(&[]), [1, 2, 3, FAR, FAR + 1, u32::MAX]);
        assert_eq!(found(&[1, 4]), found(&[]));
        assert_eq!(found(&[0, 4, 5]), [2, 3, FAR + 1, u32::MAX]);
        assert_eq!(found(&[0, 1, 2, 3, 4, 5, 6, 7]), []);
    }
}
