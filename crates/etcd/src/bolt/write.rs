//! Writes the file of a snapshot from its beginning to its end.
//!
//! The metas at the beginning name pages that come later. So the places of all pages are found out
//! first, from the lengths of the rows, and the values are only needed when their page is written.

use std::ops::Range;

use super::{
    BRANCH, BRANCH_ELEMENT_BYTES, BUCKET_BYTES, FREE, IS_BUCKET, LEAF, LEAF_ELEMENT_BYTES, MAGIC,
    META, META_BYTES, PAGE_BYTES, PAGE_HEAD_BYTES, VERSION, fnv1a,
};

/// The pages before those of the buckets: two metas, the free pages, and the names of the buckets.
const FREE_PAGE: u64 = 2;
const ROOT_PAGE: u64 = 3;
const FIRST_PAGE: u64 = 4;

/// A bucket, whose rows are in order.
pub(crate) struct Bucket {
    pub(crate) name: &'static str,
    pub(crate) items: Vec<Item>,
}

/// A row, before its value is needed.
pub(crate) struct Item {
    pub(crate) key: Vec<u8>,
    pub(crate) value_bytes: usize,
}

impl Item {
    pub(crate) fn new(key: &[u8], value_bytes: usize) -> Item {
        Item { key: key.to_vec(), value_bytes }
    }
}

/// A leaf.
#[derive(Debug, Clone)]
pub(crate) struct Leaf {
    /// The number of its bucket, and its rows there.
    pub(crate) bucket: usize,
    pub(crate) items: Range<usize>,
    page: u64,
    pages: u64,
}

/// The next part of the file.
pub(crate) enum Part {
    Page(Vec<u8>),
    /// [`Plan::leaf`] writes it.
    Leaf(Leaf),
}

/// A branch: its children, by the number of their first row and by page.
struct Branch {
    page: u64,
    children: Vec<(usize, u64)>,
}

struct Tree {
    leaves: Vec<Leaf>,
    branches: Vec<Branch>,
    root: u64,
}

/// The places of all pages.
pub(crate) struct Plan {
    buckets: Vec<Bucket>,
    trees: Vec<Tree>,
    pages: u64,
}

impl Plan {
    /// Plans a file with these buckets, whose names are in order and fit into one page.
    pub(crate) fn new(buckets: Vec<Bucket>) -> Plan {
        let is_in_order = |bucket: &Bucket| bucket.items.is_sorted_by_key(|item| &item.key);
        debug_assert!(buckets.iter().all(is_in_order), "etcd finds rows by their order");
        let mut pages = FIRST_PAGE;
        let trees = buckets.iter().enumerate().map(|(number, bucket)| {
            let tree = Tree::new(number, &bucket.items, pages);
            let leaves = tree.leaves.iter().map(|leaf| leaf.pages).sum::<u64>();
            pages += leaves + tree.branches.len() as u64;
            tree
        });
        let trees = trees.collect();
        Plan { buckets, trees, pages }
    }

    /// Returns the length of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns the pages before those of the buckets.
    pub(crate) fn head(&self) -> Vec<u8> {
        let mut head = Vec::with_capacity(FIRST_PAGE as usize * PAGE_BYTES);
        for number in [0, 1] {
            let mut meta = Vec::with_capacity(META_BYTES + 8);
            for word in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
                meta.extend(word.to_le_bytes());
            }
            for word in [ROOT_PAGE, 0, FREE_PAGE, self.pages, number] {
                meta.extend(word.to_le_bytes());
            }
            meta.extend(fnv1a(&meta).to_le_bytes());
            head.extend(page(number, META, 0, 1, &meta));
        }
        head.extend(page(FREE_PAGE, FREE, 0, 1, &[]));
        let names = self.buckets.iter().zip(&self.trees).map(|(bucket, tree)| {
            let value = [tree.root.to_le_bytes(), 0u64.to_le_bytes()].concat();
            debug_assert_eq!(value.len(), BUCKET_BYTES);
            (bucket.name.as_bytes(), value)
        });
        let names: Vec<_> = names.collect();
        let rows = names.iter().map(|(name, value)| (*name, &value[..]));
        head.extend(leaf_page(ROOT_PAGE, 1, IS_BUCKET, rows));
        head
    }

    /// Returns the rest of the file, in order.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Part> {
        self.buckets.iter().zip(&self.trees).flat_map(|(bucket, tree)| {
            let branches = tree.branches.iter().map(|it| Part::Page(it.write(&bucket.items)));
            tree.leaves.iter().cloned().map(Part::Leaf).chain(branches)
        })
    }

    /// Returns a leaf with the values of its rows.
    pub(crate) fn leaf(&self, leaf: &Leaf, values: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let items = self.buckets[leaf.bucket].items[leaf.items.clone()].iter();
        let rows = items.zip(values).map(|(item, value)| (&item.key[..], value.as_ref()));
        leaf_page(leaf.page, leaf.pages, 0, rows)
    }
}

impl Tree {
    /// Plans a tree whose first page is `first`: the leaves, and then the branches above them,
    /// level by level.
    fn new(bucket: usize, items: &[Item], first: u64) -> Tree {
        let (mut leaves, mut next, mut begin) = (Vec::new(), first, 0);
        while begin < items.len() || leaves.is_empty() {
            let (mut bytes, mut end) = (PAGE_HEAD_BYTES, begin);
            for item in &items[begin..] {
                let more = LEAF_ELEMENT_BYTES + item.key.len() + item.value_bytes;
                if end > begin && bytes + more > PAGE_BYTES {
                    break;
                }
                bytes += more;
                end += 1;
            }
            let pages = bytes.div_ceil(PAGE_BYTES) as u64;
            leaves.push(Leaf { bucket, items: begin..end, page: next, pages });
            next += pages;
            begin = end;
        }
        let mut level: Vec<(usize, u64)> =
            leaves.iter().map(|leaf| (leaf.items.start, leaf.page)).collect();
        let mut branches = Vec::new();
        while level.len() > 1 {
            let mut above: Vec<Vec<_>> = Vec::new();
            let (mut children, mut bytes) = (Vec::new(), PAGE_HEAD_BYTES);
            for child in level {
                let more = BRANCH_ELEMENT_BYTES + items[child.0].key.len();
                if bytes + more > PAGE_BYTES {
                    above.push(std::mem::take(&mut children));
                    bytes = PAGE_HEAD_BYTES;
                }
                bytes += more;
                children.push(child);
            }
            // The library of etcd panics when it shrinks the only child of a branch.
            if let Some(before) = above.last_mut().filter(|_| children.len() == 1) {
                children.splice(..0, before.pop());
            }
            above.push(children);
            level = Vec::with_capacity(above.len());
            for children in above {
                level.push((children[0].0, next));
                branches.push(Branch { page: next, children });
                next += 1;
            }
        }
        Tree { leaves, branches, root: level[0].1 }
    }
}

impl Branch {
    fn write(&self, items: &[Item]) -> Vec<u8> {
        let elements_bytes = self.children.len() * BRANCH_ELEMENT_BYTES;
        let (mut elements, mut keys) = (Vec::with_capacity(elements_bytes), Vec::new());
        for (item, child) in &self.children {
            let key = &items[*item].key;
            let offset = elements_bytes - elements.len() + keys.len();
            elements.extend((offset as u32).to_le_bytes());
            elements.extend((key.len() as u32).to_le_bytes());
            elements.extend(child.to_le_bytes());
            keys.extend_from_slice(key);
        }
        page(self.page, BRANCH, self.children.len(), 1, &[elements, keys].concat())
    }
}

fn leaf_page<'r>(
    id: u64,
    pages: u64,
    flags: u32,
    rows: impl ExactSizeIterator<Item = (&'r [u8], &'r [u8])>,
) -> Vec<u8> {
    let count = rows.len();
    let elements_bytes = count * LEAF_ELEMENT_BYTES;
    let (mut elements, mut data) = (Vec::with_capacity(elements_bytes), Vec::new());
    for (key, value) in rows {
        let offset = elements_bytes - elements.len() + data.len();
        for word in [flags, offset as u32, key.len() as u32, value.len() as u32] {
            elements.extend(word.to_le_bytes());
        }
        data.extend_from_slice(key);
        data.extend_from_slice(value);
    }
    page(id, LEAF, count, pages, &[elements, data].concat())
}

fn page(id: u64, kind: u16, count: usize, pages: u64, content: &[u8]) -> Vec<u8> {
    let mut page = Vec::with_capacity(pages as usize * PAGE_BYTES);
    page.extend(id.to_le_bytes());
    page.extend(kind.to_le_bytes());
    page.extend((count as u16).to_le_bytes());
    page.extend((pages as u32 - 1).to_le_bytes());
    page.extend_from_slice(content);
    page.resize(pages as usize * PAGE_BYTES, 0);
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd panicked at its first compaction of the last key: "parent must have at least 2
    /// children". A branch holds 123 keys of revisions.
    #[test]
    fn no_branch_has_a_single_child() {
        for leaves in [2, 123, 124, 125, 123 * 123 + 1] {
            let items = Vec::from_iter((0..leaves).map(|_| Item::new(&[0; 17], 3000)));
            let tree = Tree::new(0, &items, FIRST_PAGE);
            assert!(tree.branches.iter().all(|it| it.children.len() > 1), "{leaves}");
            let children = tree.branches.iter().flat_map(|it| &it.children).map(|it| it.1);
            assert!(children.eq(FIRST_PAGE..tree.root), "each page is a child once, in order");
        }
    }
}
