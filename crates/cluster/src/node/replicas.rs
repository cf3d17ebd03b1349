//! The replicas of a node, by group and by key.
//!
//! A step looks each of its replicas up dozens of times, and they rarely come or go. So they are in
//! a sorted list. Each is allocated alone, so that the list is short.
//!
//! Each access that may change a replica is numbered. So a checker can tell which replicas it has
//! to look at again, without trusting the code that it checks.

use std::cell::OnceCell;

use bytes::Bytes;

use crate::options::FIRST_GROUP;
use crate::replica::Replica;

#[derive(Default)]
pub(super) struct Replicas {
    by_group: Vec<Slot>,
    /// The number of the last access that may have changed a replica.
    changes: u64,
    /// The first keys of those that have any, in order, and their groups. Made when it is needed.
    order: OnceCell<Vec<(Bytes, u64)>>,
}

struct Slot {
    group: u64,
    replica: Box<Replica>,
    /// As [`Replicas::changes`], for this one.
    changed: u64,
}

impl Replicas {
    pub(super) fn insert(&mut self, group: u64, replica: Replica) {
        self.forget_order();
        self.changes += 1;
        let slot = Slot { group, replica: Box::new(replica), changed: self.changes };
        match self.position(group) {
            Ok(at) => self.by_group[at] = slot,
            Err(at) => self.by_group.insert(at, slot),
        }
    }

    pub(super) fn remove(&mut self, group: &u64) -> Option<Replica> {
        self.forget_order();
        self.position(*group).ok().map(|at| *self.by_group.remove(at).replica)
    }

    /// Returns where a group is, or where it would be.
    fn position(&self, group: u64) -> Result<usize, usize> {
        // Most nodes have all groups, or all up to some one.
        let usual = group.wrapping_sub(FIRST_GROUP) as usize;
        match self.by_group.get(usual) {
            Some(slot) if slot.group == group => Ok(usual),
            _ => self.by_group.binary_search_by_key(&group, |slot| slot.group),
        }
    }

    /// Must be called when a replica may have another first key.
    pub(super) fn forget_order(&mut self) {
        self.order.take();
    }

    /// As [`Replicas::forget_order`], unless the replica of a group still is in its place.
    pub(super) fn look_at_order(&mut self, group: u64) {
        let (Some(order), Some(replica)) = (self.order.get(), self.get(&group)) else { return };
        let is_there = order.binary_search(&(replica.keys().start.clone(), group)).is_ok();
        if !is_there || replica.keys().is_empty() {
            self.forget_order();
        }
    }

    /// Returns the last replica whose first key is low enough, and its group.
    pub(super) fn last_with(&self, is_low: impl Fn(&[u8]) -> bool) -> Option<(u64, &Replica)> {
        let order = self.order.get_or_init(|| self.sorted());
        let (_, group) = order[..order.partition_point(|(start, _)| is_low(start))].last()?;
        Some((*group, self.get(group)?))
    }

    fn sorted(&self) -> Vec<(Bytes, u64)> {
        let with_keys = self.iter().filter(|(_, replica)| !replica.keys().is_empty());
        let mut order: Vec<_> =
            with_keys.map(|(group, replica)| (replica.keys().start.clone(), *group)).collect();
        order.sort_unstable();
        order
    }

    /// # Panics
    /// If the order by keys is outdated.
    pub(super) fn check_order(&self) {
        assert!(self.order.get().is_none_or(|order| *order == self.sorted()), "{:?}", self.order);
    }

    pub(super) fn get(&self, group: &u64) -> Option<&Replica> {
        self.position(*group).ok().map(|at| &*self.by_group[at].replica)
    }

    pub(super) fn get_mut(&mut self, group: &u64) -> Option<&mut Replica> {
        let slot = self.position(*group).ok().map(|at| &mut self.by_group[at])?;
        self.changes += 1;
        slot.changed = self.changes;
        Some(&mut slot.replica)
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    pub(super) fn changed_since(&self, changes: u64) -> impl Iterator<Item = u64> {
        self.by_group.iter().filter(move |slot| slot.changed > changes).map(|slot| slot.group)
    }

    pub(super) fn len(&self) -> usize {
        self.by_group.len()
    }

    pub(super) fn contains_key(&self, group: &u64) -> bool {
        self.position(*group).is_ok()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &u64> {
        self.iter().map(|(group, _)| group)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Replica> {
        self.iter().map(|(_, replica)| replica)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.iter_mut().map(|(_, replica)| replica)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &Replica)> {
        self.from(0)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&u64, &mut Replica)> {
        self.changes += 1;
        self.by_group.iter_mut().map(|slot| {
            slot.changed = self.changes;
            (&slot.group, &mut *slot.replica)
        })
    }

    /// Returns the replicas from a group on.
    pub(super) fn from(&self, group: u64) -> impl Iterator<Item = (&u64, &Replica)> {
        let (Ok(at) | Err(at)) = self.position(group);
        self.by_group[at..].iter().map(|slot| (&slot.group, &*slot.replica))
    }
}
