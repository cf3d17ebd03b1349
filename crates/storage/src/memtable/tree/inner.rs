//! Inner nodes of the ordered index: immutable, so that readers need no validation.
//!
//! A node is replaced as a whole whenever its separators change, which happens once per split or
//! merge below it; only the pointers to *inner* children are overwritten in place, when a child is
//! replaced. A replaced node leads its readers to leaves that may have been split or merged since;
//! the leaves' fences and right links then lead to the right one.
//!
//! ```text
//!   separators:       s1       s2       s3              common prefix cut off, 8-byte heads first
//!   children:    c0   |   c1   |   c2   |   c3          c1 has the keys with s1 <= key < s2
//! ```

use std::array::from_fn;
use std::cmp::Ordering as Compare;

use base::order::compare;

use super::super::link::{Guard, Link, Shared};
use super::leaf::{Leaf, common_prefix, head_of, partition};

/// Children of an inner node.
pub(super) const FANOUT: usize = if cfg!(any(test, shuttle)) { 4 } else { 64 };

#[repr(C)]
pub(in crate::memtable) struct Inner {
    /// Number of children.
    len: usize,
    /// Length of the prefix that all separators have.
    prefix_len: usize,
    /// Separator `i` is `bytes[ends[i]..ends[i + 1]]`.
    bytes: Box<[u8]>,
    heads: [u64; FANOUT],
    ends: [u32; FANOUT],
    pub(super) children: Children,
}

/// The links to the next lower level. They lie in the node to save an allocation: each split makes
/// a node, and contends for the heap's lock with the thread that frees the old ones.
pub(super) enum Children {
    Leaves([Link<Leaf>; FANOUT]),
    Inners([Link<Inner>; FANOUT]),
}

/// A child, on either level.
#[derive(Clone, Copy)]
pub(super) enum Child<'g> {
    Leaf(Shared<'g, Leaf>),
    Inner(Shared<'g, Inner>),
}

/// The content of a node in a form that can be changed. `separators[i]` stands before
/// `children[i]`; the first one is not used.
#[derive(Default)]
pub(super) struct Parts<'g> {
    pub(super) separators: Vec<&'g [u8]>,
    pub(super) children: Vec<Child<'g>>,
}

/// The child that a search descends to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    /// The child that would hold the key.
    At,
    /// The child that would hold the greatest key below it.
    Below,
}

impl<'g> Parts<'g> {
    pub(super) fn push(&mut self, separator: &'g [u8], child: Child<'g>) {
        self.separators.push(separator);
        self.children.push(child);
    }

    pub(super) fn insert(&mut self, at: usize, separator: &'g [u8], child: Child<'g>) {
        self.separators.insert(at, separator);
        self.children.insert(at, child);
    }

    pub(super) fn len(&self) -> usize {
        self.children.len()
    }

    /// Appends the parts of the next node, with `separator` between.
    pub(super) fn append(&mut self, separator: &'g [u8], mut right: Parts<'g>) {
        right.separators[0] = separator;
        self.separators.append(&mut right.separators);
        self.children.append(&mut right.children);
    }

    /// Cuts off the upper half. Its first separator belongs into the parent.
    pub(super) fn split(&mut self) -> Parts<'g> {
        let at = self.len() / 2;
        Parts { separators: self.separators.split_off(at), children: self.children.split_off(at) }
    }
}

impl Inner {
    pub(super) fn new(parts: &Parts<'_>) -> Inner {
        let separators = parts.separators.get(1..).unwrap_or_default();
        let (first, last) = match separators {
            [first, .., last] => (*first, *last),
            [only] => (*only, *only),
            [] => (&[][..], &[][..]),
        };
        let prefix_len = common_prefix(first, last);
        let mut heads = [0; FANOUT];
        let mut ends = [0; FANOUT];
        let mut bytes = Vec::with_capacity(separators.iter().map(|s| s.len()).sum());
        for (at, separator) in separators.iter().enumerate() {
            heads[at] = head_of(separator, prefix_len);
            bytes.extend_from_slice(separator);
            ends[at + 1] = bytes.len() as u32;
        }
        let children = if let Some(Child::Leaf(_)) = parts.children.first() {
            let leaf = |child: &Child<'_>| match child {
                Child::Leaf(leaf) => Link::to(*leaf),
                Child::Inner(_) => unreachable!("the children of a node are on one level"),
            };
            Children::Leaves(from_fn(|at| parts.children.get(at).map_or_else(Link::none, leaf)))
        } else {
            let inner = |child: &Child<'_>| match child {
                Child::Inner(inner) => Link::to(*inner),
                Child::Leaf(_) => unreachable!("the children of a node are on one level"),
            };
            Children::Inners(from_fn(|at| parts.children.get(at).map_or_else(Link::none, inner)))
        };
        Inner { len: parts.len(), prefix_len, heads, ends, bytes: bytes.into(), children }
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    /// Returns a copy with one more leaf, which is not the first, without looking at the other
    /// separators. Returns `None` if the node is full, or its prefix would change.
    pub(super) fn with_leaf(
        &self,
        child: usize,
        separator: &[u8],
        leaf: Shared<'_, Leaf>,
        guard: &Guard,
    ) -> Option<Inner> {
        let Children::Leaves(old) = &self.children else { return None };
        let Inner { len, prefix_len, .. } = *self;
        if !(2..FANOUT).contains(&len) || !separator.starts_with(self.prefix()) {
            return None;
        }
        let (mut heads, mut ends) = (self.heads, self.ends);
        heads.copy_within(child - 1..len - 1, child);
        heads[child - 1] = head_of(separator, prefix_len);
        ends.copy_within(child - 1..len, child);
        ends[child..=len].iter_mut().for_each(|end| *end += separator.len() as u32);
        let (before, after) = self.bytes.split_at(self.ends[child - 1] as usize);
        let bytes = [before, separator, after].concat().into();
        let children = Children::Leaves(from_fn(|at| match at == child {
            true => Link::to(leaf),
            false => Link::new(old[at - usize::from(at > child)].load(guard)),
        }));
        Some(Inner { len: len + 1, prefix_len, heads, ends, bytes, children })
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn child<'g>(&self, at: usize, guard: &'g Guard) -> Child<'g> {
        let child = match &self.children {
            Children::Leaves(leaves) => leaves[at].load(guard).map(Child::Leaf),
            Children::Inners(inners) => inners[at].load(guard).map(Child::Inner),
        };
        child.expect("an inner node has no empty links")
    }

    /// Returns the separator before a child other than the first.
    pub(super) fn separator(&self, child: usize) -> &[u8] {
        &self.bytes[self.ends[child - 1] as usize..self.ends[child] as usize]
    }

    /// Returns the child that a search for a key descends to.
    pub(super) fn route(&self, key: &[u8], side: Side) -> usize {
        let count = self.len() - 1;
        let prefix = self.prefix();
        match compare(&key[..prefix.len().min(key.len())], prefix) {
            Compare::Less => return 0,
            Compare::Greater => return count,
            Compare::Equal => {}
        }
        let head = head_of(key, prefix.len());
        let at = partition(0, count, |at| self.heads[at] < head);
        if at == count || self.heads[at] != head {
            return at;
        }
        partition(at, count, |at| {
            self.heads[at] == head
                && match side {
                    Side::At => self.separator(at + 1) <= key,
                    Side::Below => self.separator(at + 1) < key,
                }
        })
    }

    /// Copies the node's separators and children.
    pub(super) fn parts<'g>(&'g self, guard: &'g Guard) -> Parts<'g> {
        // One more, because most copies are for a split below.
        let len = self.len() + 1;
        let mut parts =
            Parts { separators: Vec::with_capacity(len), children: Vec::with_capacity(len) };
        for at in 0..self.len() {
            let separator = if at == 0 { &[][..] } else { self.separator(at) };
            parts.push(separator, self.child(at, guard));
        }
        parts
    }
}
