//! Ranges that may overlap, found by a key in them.
//!
//! They are sorted by their starts, and that list is read as a tree: the middle of each part is its
//! root, and knows how far the ranges of the part reach.

use base::KeyRange;
use bytes::Bytes;

/// Numbered ranges.
pub(super) struct Ranges(Vec<Node>);

struct Node {
    range: KeyRange,
    number: usize,
    /// The highest end in its part; `None` if one is open.
    reach: Option<Bytes>,
}

impl Ranges {
    pub(super) fn new(ranges: Vec<(usize, KeyRange)>) -> Ranges {
        let node = |(number, range)| Node { range, number, reach: None };
        let mut nodes: Vec<_> = ranges.into_iter().map(node).collect();
        nodes.sort_unstable_by(|one, next| one.range.start.cmp(&next.range.start));
        set_reach(&mut nodes);
        Ranges(nodes)
    }

    /// Adds the numbers of those with a key.
    pub(super) fn find(&self, key: &[u8], found: &mut Vec<usize>) {
        find(&self.0, key, found);
    }
}

fn set_reach(part: &mut [Node]) -> Option<Bytes> {
    let (left, [root, right @ ..]) = part.split_at_mut(part.len() / 2) else {
        return Some(Bytes::new());
    };
    let ends = [set_reach(left), root.range.end.clone(), set_reach(right)];
    root.reach = ends.into_iter().try_fold(Bytes::new(), |reach, end| Some(reach.max(end?)));
    root.reach.clone()
}

fn find(mut part: &[Node], key: &[u8], found: &mut Vec<usize>) {
    while let (left, [root, right @ ..]) = part.split_at(part.len() / 2)
        && root.reach.as_deref().is_none_or(|reach| key < reach)
    {
        if *key < *root.range.start {
            part = left;
            continue;
        }
        find(left, key, found);
        found.extend(root.range.contains(key).then_some(root.number));
        part = right;
    }
}
