//! The ordered index: a B-link tree (Lehman and Yao, 1981) with immutable inner nodes.
//!
//! Leaves are changed in place under their own lock and read optimistically (`leaf.rs`); inner
//! nodes are replaced (`inner.rs`). New versions of an existing key do not touch the tree, and only
//! one of 64 new keys splits a leaf. So all changes of the *structure*, splits and merges, run
//! under one mutex, which keeps the argument short:
//!
//! ```text
//!        [ inner ]              split of B: 1. C gets B's upper half, B.high, B.next
//!         /  |                              2. B.high = C.low, B.next = C      (C is reachable)
//!      [A]->[B]- - ->[D]                    3. the inner nodes get C
//!             `->[C]-^
//!                               merge of B into C: 1. C takes B's entries and B.low; B is dead
//!                                                  2. A.next = C
//!                                                 3. the inner nodes drop B
//! ```
//!
//! Between the steps, or with an old inner node, a reader is led to a leaf whose low fence is at or
//! below its key, because a leaf's low fence never rises. If the leaf is dead, or the key lies at
//! or above its high fence, the reader goes right until neither holds. Right links of live leaves
//! lead to the next live leaf, or for a moment through a dead one; links of dead leaves lead right,
//! too, so the walk ends.
//!
//! There are no left links. A walk to the left searches from the root for the keys below the low
//! fence, once per leaf, which costs little beside 64 rows.
//!
//! # Why no skip list
//! A scan of a skip list follows a pointer per row, and each is a cache miss that cannot begin
//! before the last one has ended. A leaf has 64 entries side by side, which are fetched together.
//!
//! # Invariants
//! * Under the structure lock, the separators are exactly the low fences of the leaves.
//! * An inner node other than the root has at least two children.
//! * Locks are taken in this order: structure, then leaves from left to right. A thread that holds
//!   only a leaf's lock takes no other.

mod build;
mod inner;
mod leaf;
mod walk;

pub(super) use inner::Inner;
pub(super) use leaf::{Fence, Leaf};
pub(super) use walk::Walk;

use self::inner::{Child, Children, Parts, Side};
use self::leaf::{LEAF_SLOTS, common_prefix};
use super::entry::EntryRef;
use super::link::{Guard, Link, Shared};
use super::reclaim::Retired;
use super::sync::{Mutex, MutexGuard};

/// A leaf with at most this many entries is merged, if the pair has at most [`MERGED_MAX`].
const MERGE_BELOW: usize = LEAF_SLOTS / 4;
/// Leaves room, so that the next insertion does not split the merged leaf again.
const MERGED_MAX: usize = LEAF_SLOTS * 3 / 4;

/// The tree.
pub(super) struct Tree {
    root: Link<Inner>,
    structure: Mutex<()>,
}

/// Nodes that a change of the tree unlinked, for the caller to retire, and bytes to count.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) retired: Vec<Retired>,
    /// Bytes of new nodes.
    pub(super) bytes: usize,
}

/// The leaf of the last insertion, when inserting rising keys: the next key is likely to belong to
/// the same leaf or the next one.
#[derive(Default)]
pub(super) struct Finger<'g>(Option<Shared<'g, Leaf>>);

/// The inner nodes from the root down, and the child taken in each.
type Path<'g> = Vec<(Shared<'g, Inner>, usize)>;

impl Tree {
    pub(super) fn new(guard: &Guard) -> Tree {
        let root = build::root(&[], guard, &mut Outcome::default());
        Tree { root: Link::to(root), structure: Mutex::new(()) }
    }

    fn root<'g>(&self, guard: &'g Guard) -> Shared<'g, Inner> {
        self.root.load(guard).expect("a tree always has a root")
    }

    /// Returns a leaf at or left of the one for `key`; exactly that one under the structure lock.
    fn leaf_for<'g>(&self, key: &[u8], side: Side, guard: &'g Guard) -> Shared<'g, Leaf> {
        let mut node = self.root(guard).get();
        loop {
            match node.child(node.route(key, side), guard) {
                Child::Leaf(leaf) => {
                    leaf.prefetch_heads();
                    return leaf;
                }
                Child::Inner(inner) => node = inner.get(),
            }
        }
    }

    fn last_leaf<'g>(&self, guard: &'g Guard) -> Shared<'g, Leaf> {
        let mut node = self.root(guard).get();
        loop {
            match node.child(node.len() - 1, guard) {
                Child::Leaf(leaf) => return leaf,
                Child::Inner(inner) => node = inner.get(),
            }
        }
    }

    /// Locks the leaf for a key.
    fn lock_leaf<'g>(
        &self,
        key: &[u8],
        guard: &'g Guard,
    ) -> (Shared<'g, Leaf>, MutexGuard<'g, ()>) {
        let mut leaf = self.leaf_for(key, Side::At, guard);
        loop {
            let lock = leaf.get().lock.lock();
            if !leaf.is_dead() && leaf.high_cmp(key, guard).is_gt() {
                return (leaf, lock);
            }
            drop(lock);
            leaf = leaf.next.load(guard).expect("the last leaf is unbounded and never dies");
        }
    }

    /// As [`Tree::lock_leaf`], for a key above the last one inserted with this finger: tries that
    /// leaf and the next one first.
    fn lock_leaf_near<'g>(
        &self,
        key: &[u8],
        finger: &mut Finger<'g>,
        guard: &'g Guard,
    ) -> (Shared<'g, Leaf>, MutexGuard<'g, ()>) {
        // A low fence never rises, so this leaf is at the key's leaf or left of it, whatever
        // changed.
        let mut near = finger.0;
        let rises = || near.is_none_or(|leaf| *leaf.low(guard).get().0 <= *key);
        debug_assert!(rises(), "keys do not rise");
        for _ in 0..2 {
            let Some(leaf) = near else { break };
            let lock = leaf.get().lock.lock();
            if !leaf.is_dead() && leaf.high_cmp(key, guard).is_gt() {
                finger.0 = Some(leaf);
                return (leaf, lock);
            }
            drop(lock);
            near = leaf.next.load(guard);
        }
        let (leaf, lock) = self.lock_leaf(key, guard);
        finger.0 = Some(leaf);
        (leaf, lock)
    }

    /// Adds entries, each in the place of a dead one with the same key if there is one. Entries
    /// inserted with one finger must come in rising order.
    pub(super) fn insert<'e, 'g>(
        &self,
        entries: impl IntoIterator<Item = EntryRef<'e>>,
        finger: &mut Finger<'g>,
        guard: &'g Guard,
    ) -> Outcome {
        let mut outcome = Outcome::default();
        // A leaf stays locked while the keys belong to it.
        let mut held: Option<(Shared<'g, Leaf>, MutexGuard<'g, ()>)> = None;
        for entry in entries {
            let key = entry.key();
            held = held.filter(|(leaf, _)| leaf.high_cmp(key, guard).is_gt());
            loop {
                let (leaf, _) = held.get_or_insert_with(|| self.lock_leaf_near(key, finger, guard));
                let place = leaf.end_for(key, guard).unwrap_or_else(|| leaf.place(key, guard));
                if place.found {
                    break leaf.replace(place.at, entry);
                }
                if leaf.count() < LEAF_SLOTS {
                    break leaf.insert(place.at, entry);
                }
                // The structure lock must be taken before the leaf's.
                held = None;
                self.split(key, guard, &mut outcome);
            }
        }
        outcome
    }

    /// Splits the leaf of a key, if it is full.
    fn split(&self, key: &[u8], guard: &Guard, outcome: &mut Outcome) {
        let _structure = self.structure.lock();
        let (leaf, lock) = self.lock_leaf(key, guard);
        let count = leaf.count();
        if count < LEAF_SLOTS {
            return;
        }
        // If keys only rise, leave the full leaf as it is and begin a new one.
        let appends = leaf.high(guard).is_none() && leaf.place(key, guard).at == count;
        let at = if appends { count } else { count / 2 };
        let last = leaf.entry(at - 1, guard).expect("a full leaf has no empty slot").key();
        let first = leaf.entry(at.min(count - 1), guard).filter(|_| !appends);
        let separator = separator(last, first.map_or(key, |entry| entry.key()));
        let fence = Shared::new(Fence(separator.into()), guard);
        let right = leaf.split(at, fence, guard);
        drop(lock);

        let path = self.path(separator, guard);
        let (parent, at) = *path.last().expect("a path begins at the root");
        outcome.bytes += size_of::<Leaf>();
        if let Some(node) = parent.with_leaf(at + 1, separator, right, guard) {
            outcome.bytes += size_of::<Inner>();
            self.publish(path.iter().nth_back(1), Shared::new(node, guard));
            return outcome.retired.push(Retired::inner(parent));
        }
        let mut parts = parent.get().parts(guard);
        parts.insert(at + 1, &fence.get().0, Child::Leaf(right));
        self.grow(path, parts, guard, outcome);
    }

    /// Removes an entry, unless its place already has a new one.
    pub(super) fn remove(&self, entry: EntryRef<'_>, guard: &Guard) -> Outcome {
        let mut outcome = Outcome::default();
        let key = entry.key();
        let (leaf, lock) = self.lock_leaf(key, guard);
        let place = leaf.place(key, guard);
        if place.found && leaf.entry(place.at, guard).is_some_and(|found| found.is(entry)) {
            leaf.remove(place.at);
            let count = leaf.count();
            drop(lock);
            if count <= MERGE_BELOW {
                self.merge(key, guard, &mut outcome);
            }
        }
        outcome
    }

    /// Merges the leaf of a key with a neighbour under the same parent, if the pair is small
    /// enough.
    fn merge(&self, key: &[u8], guard: &Guard, outcome: &mut Outcome) {
        let _structure = self.structure.lock();
        let path = self.path(key, guard);
        let (parent, at) = *path.last().expect("a path begins at the root");
        if parent.len() < 2 {
            return;
        }
        let at = at.min(parent.len() - 2);
        let (Child::Leaf(left), Child::Leaf(right)) =
            (parent.child(at, guard), parent.child(at + 1, guard))
        else {
            unreachable!("a path ends above the leaves")
        };
        let left_lock = left.get().lock.lock();
        let right_lock = right.get().lock.lock();
        if left.count() + right.count() > MERGED_MAX {
            return;
        }
        let fence = left.merge_into(&right, guard);
        drop((left_lock, right_lock));

        let low = &left.low(guard).get().0;
        if !low.is_empty() {
            let before = self.leaf_for(low, Side::Below, guard);
            debug_assert!(before.next.load(guard).is_some_and(|next| next.is(left)));
            before.next.store(Some(right));
        }
        // The right leaf keeps the separator of the dead left one.
        let mut parts = parent.get().parts(guard);
        parts.children.remove(at);
        parts.separators.remove(at + 1);
        self.shrink(path, parts, guard, outcome);
        outcome.retired.extend([Retired::leaf(left), Retired::fence(fence)]);
    }

    fn path<'g>(&self, key: &[u8], guard: &'g Guard) -> Path<'g> {
        let mut node = self.root(guard);
        let mut path = Vec::new();
        loop {
            let at = node.route(key, Side::At);
            path.push((node, at));
            match node.child(at, guard) {
                Child::Leaf(_) => return path,
                Child::Inner(inner) => node = inner,
            }
        }
    }

    /// Replaces the last node of the path by one with more children, and its ancestors as needed.
    fn grow<'g>(
        &self,
        mut path: Path<'g>,
        mut parts: Parts<'g>,
        guard: &'g Guard,
        outcome: &mut Outcome,
    ) {
        let mut old = Vec::new();
        while let Some((node, _)) = path.pop() {
            old.push(node);
            if parts.len() <= inner::FANOUT {
                let node = make(&parts, guard, outcome);
                self.publish(path.last(), node);
                break;
            }
            let upper = parts.split();
            let separator = upper.separators[0];
            let left = Child::Inner(make(&parts, guard, outcome));
            let right = Child::Inner(make(&upper, guard, outcome));
            match path.last() {
                Some((parent, at)) => {
                    parts = parent.get().parts(guard);
                    parts.children[*at] = left;
                    parts.insert(*at + 1, separator, right);
                }
                None => {
                    parts = Parts::default();
                    parts.push(&[], left);
                    parts.push(separator, right);
                    let node = make(&parts, guard, outcome);
                    self.publish(None, node);
                }
            }
        }
        outcome.retired.extend(old.into_iter().map(Retired::inner));
    }

    /// Replaces the last node of the path by one with fewer children; joins nodes that became too
    /// small with a neighbour.
    fn shrink<'g>(
        &self,
        mut path: Path<'g>,
        mut parts: Parts<'g>,
        guard: &'g Guard,
        outcome: &mut Outcome,
    ) {
        let mut old = Vec::new();
        while let Some((node, _)) = path.pop() {
            old.push(node);
            let Some((parent, at)) = path.last() else {
                let only = if parts.len() == 1 { parts.children.first() } else { None };
                match only {
                    Some(Child::Inner(inner)) => self.publish(None, *inner),
                    _ => self.publish(None, make(&parts, guard, outcome)),
                }
                break;
            };
            let left = (*at).min(parent.len() - 2);
            let other = if *at == left { left + 1 } else { left };
            let Child::Inner(sibling) = parent.get().child(other, guard) else {
                unreachable!("the neighbour of an inner node is an inner node")
            };
            let together = parts.len() + sibling.len();
            if parts.len() > 1 && (parts.len() > inner::FANOUT / 4 || together > inner::FANOUT) {
                self.publish(path.last(), make(&parts, guard, outcome));
                break;
            }
            let mut up = parent.get().parts(guard);
            let between = up.separators[left + 1];
            let mut sibling_parts = sibling.get().parts(guard);
            let mut joined = if *at == left {
                parts.append(between, sibling_parts);
                parts
            } else {
                sibling_parts.append(between, parts);
                sibling_parts
            };
            old.push(sibling);
            if together <= inner::FANOUT {
                up.children.remove(left + 1);
                up.separators.remove(left + 1);
            } else {
                let upper = joined.split();
                up.separators[left + 1] = upper.separators[0];
                up.children[left + 1] = Child::Inner(make(&upper, guard, outcome));
            }
            up.children[left] = Child::Inner(make(&joined, guard, outcome));
            parts = up;
        }
        outcome.retired.extend(old.into_iter().map(Retired::inner));
    }

    /// Makes a node reachable, through its place in the parent or as the root.
    fn publish(&self, parent: Option<&(Shared<'_, Inner>, usize)>, node: Shared<'_, Inner>) {
        match parent {
            None => self.root.store(Some(node)),
            Some((parent, at)) => match &parent.children {
                Children::Inners(inners) => inners[*at].store(Some(node)),
                Children::Leaves(_) => unreachable!("leaves are never replaced in place"),
            },
        }
    }

    /// Walks the leaves from left to right. Exact only without concurrent writes.
    pub(super) fn leaves<'g>(&self, guard: &'g Guard) -> impl Iterator<Item = Shared<'g, Leaf>> {
        let first = self.leaf_for(&[], Side::At, guard);
        std::iter::successors(Some(first), |leaf| leaf.next.load(guard))
    }

    /// Returns all entries in order. Exact only without concurrent writes.
    pub(super) fn entries<'g>(&self, guard: &'g Guard) -> Vec<EntryRef<'g>> {
        let leaf_entries = |leaf: Shared<'g, Leaf>| {
            (0..leaf.count()).filter_map(move |at| leaf.get().entry(at, guard))
        };
        self.leaves(guard).flat_map(leaf_entries).collect()
    }

    /// Replaces the whole tree by one with these entries, which are sorted. No other thread may
    /// write.
    pub(super) fn rebuild(&self, entries: &[EntryRef<'_>], guard: &Guard) -> Outcome {
        let mut outcome = Outcome::default();
        let root = build::root(entries, guard, &mut outcome);
        self.each_node(guard, &mut |node| outcome.retired.push(node));
        self.root.store(Some(root));
        outcome
    }

    /// Calls `show` for every node, after reading from it the links to others, so that `show` may
    /// free it.
    pub(super) fn each_node(&self, guard: &Guard, show: &mut impl FnMut(Retired)) {
        let mut leaf = Some(self.leaf_for(&[], Side::At, guard));
        let mut level = vec![self.root(guard)];
        while !level.is_empty() {
            let children = |node: &Shared<'_, Inner>| -> Vec<_> {
                (0..node.len()).map(|at| node.get().child(at, guard)).collect()
            };
            let below = level.iter().flat_map(children).filter_map(|child| match child {
                Child::Inner(inner) => Some(inner),
                Child::Leaf(_) => None,
            });
            let below = below.collect();
            level.drain(..).for_each(|node| show(Retired::inner(node)));
            level = below;
        }
        while let Some(node) = leaf {
            leaf = node.next.load(guard);
            show(Retired::fence(node.low(guard)));
            show(Retired::leaf(node));
        }
    }

    /// Checks the tree. No thread may write meanwhile.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub(super) fn check_invariants(&self, guard: &Guard) {
        let mut low = &[][..];
        for leaf in self.leaves(guard) {
            leaf.check_invariants(guard);
            assert_eq!(&*leaf.low(guard).0, low, "a leaf does not begin where the last ended");
            assert!(self.leaf_for(low, Side::At, guard).is(leaf), "no way leads to a leaf");
            low = leaf.high(guard).map_or(&[][..], |high| &high.get().0);
        }
        let mut level = vec![Child::Inner(self.root(guard))];
        while let Some(Child::Inner(_)) = level.first() {
            let mut below = Vec::new();
            for node in &level {
                let Child::Inner(node) = node else { unreachable!("a level is of one kind") };
                assert!(level.len() == 1 || node.len() > 1, "an inner node has one child");
                assert!(node.len() <= inner::FANOUT, "an inner node is too large");
                below.extend((0..node.len()).map(|at| node.get().child(at, guard)));
            }
            level = below;
        }
        let leaves = self.leaves(guard).count();
        assert_eq!(level.len(), leaves, "the inner nodes know other leaves than the chain");
    }
}

fn make<'g>(parts: &Parts<'_>, guard: &'g Guard, outcome: &mut Outcome) -> Shared<'g, Inner> {
    outcome.bytes += size_of::<Inner>();
    Shared::new(Inner::new(parts), guard)
}

/// Returns the shortest key above `last` and not above `first`.
fn separator<'a>(last: &[u8], first: &'a [u8]) -> &'a [u8] {
    &first[..first.len().min(common_prefix(last, first) + 1)]
}
