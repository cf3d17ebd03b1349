//! Ranges that may overlap, found by the keys in them: the watches and locks of a commit.
//!
//! They are a search tree by their starts, in which each node knows how far the ranges below it
//! reach. It stays flat because it is also a heap by a hash of their numbers (a treap).

use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;

use crate::KeyRange;

/// Ranges, each with a number of its own.
#[derive(Default)]
pub struct RangeIndex(Tree);

type Tree = Option<Box<Node>>;

struct Node {
    range: KeyRange,
    number: u64,
    /// The highest end here and below; `None` if one is open.
    reach: Option<Bytes>,
    left: Tree,
    right: Tree,
}

impl RangeIndex {
    /// Adds a range. Its number must not be one that a client has chosen.
    pub fn insert(&mut self, number: u64, range: KeyRange) {
        let (before, after) = split(self.0.take(), (&range.start, number));
        let node = Node { reach: range.end.clone(), range, number, left: None, right: None };
        self.0 = join(join(before, Some(Box::new(node))), after);
    }

    /// Removes a range, if it is there.
    pub fn remove(&mut self, number: u64, range: &KeyRange) {
        let (before, after) = split(self.0.take(), (&range.start, number));
        self.0 = join(before, after);
    }

    /// Returns true if there is no range.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Calls `each` with the numbers of those that have one of some keys. `first_from` returns the
    /// first such key at or after a bound.
    pub fn find<'k>(
        &self,
        first_from: impl Fn(&[u8]) -> Option<&'k [u8]>,
        mut each: impl FnMut(u64),
    ) {
        if !self.is_empty() {
            find(&self.0, first_from(&[]), &first_from, &mut each);
        }
    }
}

/// No key below `first` is in a range of the tree.
fn find<'k>(
    tree: &Tree,
    first: Option<&'k [u8]>,
    first_from: &dyn Fn(&[u8]) -> Option<&'k [u8]>,
    each: &mut dyn FnMut(u64),
) {
    let (Some(node), Some(key)) = (tree, first) else { return };
    if node.reach.as_deref().is_some_and(|reach| reach <= key) {
        return;
    }
    find(&node.left, first, first_from, each);
    let first = if *key < *node.range.start { first_from(&node.range.start) } else { first };
    if first.is_some_and(|key| node.range.contains(key)) {
        each(node.number);
    }
    find(&node.right, first, first_from, each);
}

/// Returns the ranges before a place and those after it, without the one that is there.
fn split(tree: Tree, at: (&[u8], u64)) -> (Tree, Tree) {
    let Some(mut node) = tree else { return (None, None) };
    let other;
    match (&node.range.start[..], node.number).cmp(&at) {
        Ordering::Equal => (node.left, node.right),
        Ordering::Less => {
            (node.right, other) = split(node.right.take(), at);
            (Some(node.with_reach()), other)
        }
        Ordering::Greater => {
            (other, node.left) = split(node.left.take(), at);
            (other, Some(node.with_reach()))
        }
    }
}

fn join(before: Tree, after: Tree) -> Tree {
    match (before, after) {
        (None, only) | (only, None) => only,
        (Some(mut top), Some(after)) if top.rank() > after.rank() => {
            top.right = join(top.right.take(), Some(after));
            Some(top.with_reach())
        }
        (before, Some(mut top)) => {
            top.left = join(before, top.left.take());
            Some(top.with_reach())
        }
    }
}

impl Node {
    fn rank(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.number);
        hasher.finish()
    }

    fn with_reach(mut self: Box<Node>) -> Box<Node> {
        let below = self.left.iter().chain(&self.right).map(|node| &node.reach);
        let highest = below.chain([&self.range.end]).max_by_key(|end| (end.is_none(), *end));
        self.reach = highest.cloned().flatten();
        self
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn any_keys_find_their_ranges_while_those_come_and_go() {
        let range = |number: u64| {
            let (start, end) = ((number % 6) as u8, (number / 6 % 7) as u8);
            KeyRange { start: vec![start].into(), end: (end < 6).then(|| vec![end].into()) }
        };
        let (mut index, mut there) = (RangeIndex::default(), [false; 84]);
        for number in (0..168).map(|step| step * 25 % 84) {
            there[number as usize] ^= true;
            match there[number as usize] {
                true => index.insert(number, range(number)),
                false => index.remove(number, &range(number)),
            }
            for bits in 0..64 {
                let keys: Vec<u8> = (0..6).filter(|key| bits >> key & 1 == 1).collect();
                let mut found = Vec::new();
                index.find(|from| keys.chunks(1).find(|key| *key >= from), |it| found.push(it));
                found.sort_unstable();
                let has_key = |it: &u64| keys.chunks(1).any(|key| range(*it).contains(key));
                assert!((0..84).filter(|it| there[*it as usize]).filter(has_key).eq(found));
            }
        }
        assert!(index.is_empty());
    }

    #[test]
    fn a_key_is_compared_with_few_of_many_ranges() {
        let mut index = RangeIndex::default();
        (0..10_000u64).for_each(|it| index.insert(it, KeyRange::point(&it.to_be_bytes())));
        let (key, looks, mut found) = (77u64.to_be_bytes(), Cell::new(0), Vec::new());
        let first_from = |from: &[u8]| {
            looks.set(looks.get() + 1);
            Some(&key[..]).filter(|key| *key >= from)
        };
        index.find(first_from, |number| found.push(number));
        assert!(found == [77] && looks.get() < 40, "{found:?} after {looks:?}");
    }
}
