//! The replicas of a node, by group and by key.
//!
//! Each is allocated alone: in the nodes of a tree, which are half empty, a replica of two
//! kilobytes would take four.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::replica::Replica;

#[derive(Default)]
pub(super) struct Replicas {
    by_group: BTreeMap<u64, Box<Replica>>,
    /// The first keys of those that have any, in order, and their groups. Made when it is needed.
    order: OnceCell<Vec<(Bytes, u64)>>,
}

impl Replicas {
    pub(super) fn insert(&mut self, group: u64, replica: Replica) {
        self.forget_order();
        self.by_group.insert(group, Box::new(replica));
    }

    pub(super) fn remove(&mut self, group: &u64) -> Option<Replica> {
        self.forget_order();
        self.by_group.remove(group).map(|replica| *replica)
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
        self.by_group.get(group).map(|replica| &**replica)
    }

    pub(super) fn get_mut(&mut self, group: &u64) -> Option<&mut Replica> {
        self.by_group.get_mut(group).map(|replica| &mut **replica)
    }

    pub(super) fn len(&self) -> usize {
        self.by_group.len()
    }

    pub(super) fn contains_key(&self, group: &u64) -> bool {
        self.by_group.contains_key(group)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &u64> {
        self.by_group.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Replica> {
        self.by_group.values().map(|replica| &**replica)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.by_group.values_mut().map(|replica| &mut **replica)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &Replica)> {
        self.from(0)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&u64, &mut Replica)> {
        self.by_group.iter_mut().map(|(group, replica)| (group, &mut **replica))
    }

    /// Returns the replicas from a group on.
    pub(super) fn from(&self, group: u64) -> impl Iterator<Item = (&u64, &Replica)> {
        self.by_group.range(group..).map(|(group, replica)| (group, &**replica))
    }
}
