//! The file format of etcd's snapshots, which is that of its store, bbolt: B+trees of buckets in
//! pages.
//!
//! ```text
//!   page 0, 1     meta: where the root is; the valid one with the higher number holds
//!   other pages   free pages; branches: first key and page of each child; leaves: rows
//!
//!   page          id u64 | kind u16 | count u16 | further pages u32 | elements | keys and values
//!   branch        offset u32 | key bytes u32 | page u64                          from the element
//!   leaf          flags u32 | offset u32 | key bytes u32 | value bytes u32       from the element
//!   meta          magic u32 | version u32 | page bytes u32 | flags u32 | root u64, sequence u64 |
//!                 free pages u64 | pages u64 | transaction u64 | FNV-1a of all before u64
//!   bucket        root u64 | sequence u64    the value in the leaf of its name; with root 0, its
//!                                            page follows
//! ```
//!
//! Numbers are little-endian. A snapshot ends with the SHA-256 of the file.

pub(crate) mod read;
pub(crate) mod write;

/// Bytes of a page in files that are written here.
const PAGE_BYTES: usize = 4096;

const PAGE_HEAD_BYTES: usize = 16;
const BRANCH_ELEMENT_BYTES: usize = 16;
const LEAF_ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE: u16 = 16;

/// Marks an element whose value is a bucket.
const IS_BUCKET: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// Bytes of a meta before its checksum.
const META_BYTES: usize = 56;

/// Bytes of the checksum at the end of a snapshot.
pub(crate) const DIGEST_BYTES: usize = 32;

/// Returns the checksum of a meta.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Write;

    use super::read::File;
    use super::write::{Bucket, Item, Part, Plan};

    type Rows = Vec<(Vec<u8>, Vec<u8>)>;

    pub(crate) fn written(buckets: &[(&'static str, Rows)]) -> Vec<u8> {
        let plan = Plan::new(
            buckets
                .iter()
                .map(|(name, rows)| {
                    let items = rows.iter().map(|(key, value)| Item::new(key, value.len()));
                    Bucket { name, items: items.collect() }
                })
                .collect(),
        );
        let mut file = plan.head();
        for part in plan.parts() {
            match part {
                Part::Page(page) => file.extend(page),
                Part::Leaf(leaf) => {
                    let rows = &buckets[leaf.bucket].1[leaf.items.clone()];
                    let values: Vec<&[u8]> = rows.iter().map(|(_, value)| &value[..]).collect();
                    file.extend(plan.leaf(&leaf, &values));
                }
            }
        }
        assert_eq!(file.len() as u64, plan.bytes());
        file
    }

    fn opened(bytes: &[u8]) -> Result<(tempfile::NamedTempFile, File), String> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        let opened = File::open(file.path())?;
        Ok((file, opened))
    }

    #[test]
    fn what_is_written_is_read() {
        let row =
            |number: u32, bytes: usize| (number.to_be_bytes().to_vec(), vec![number as u8; bytes]);
        let many: Rows = (0..40_000).map(|number| row(number, number as usize % 90)).collect();
        let long: Rows = (0..9).map(|number| row(number, 3_000 * number as usize)).collect();
        let buckets = [("a", many), ("b", Vec::new()), ("key", long)];
        let (_file, file) = opened(&written(&buckets)).unwrap();
        for (name, rows) in &buckets {
            let mut found = Vec::new();
            file.each(name, &mut |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                Ok(())
            })
            .unwrap();
            assert!(found == *rows, "{name}: {} of {}", found.len(), rows.len());
        }
        let missing = file.each("none", &mut |_, _| panic!("it has no row"));
        assert_eq!(missing, Ok(false));
    }

    /// Whatever is damaged gives an error or other rows, and never a panic or an endless loop.
    #[test]
    fn damaged_files_are_refused() {
        let rows: Rows = (0..600u32).map(|it| (it.to_be_bytes().to_vec(), vec![7; 50])).collect();
        let whole = written(&[("key", rows)]);
        for cut in [0, 10, 4096, 8192, 3 * 4096, whole.len() - 4096] {
            let read =
                opened(&whole[..cut]).and_then(|(_f, it)| it.each("key", &mut |_, _| Ok(())));
            assert!(read.is_err(), "cut at {cut}");
        }
        // The first three pages are the two metas and the list of free ones.
        for page in 3..whole.len() / 4096 {
            let mut damaged = whole.clone();
            damaged[4096 * page..][..4096].fill(0);
            let read = opened(&damaged).and_then(|(_f, it)| it.each("key", &mut |_, _| Ok(())));
            assert!(read.is_err(), "zeros in page {page}");
        }
        let mut random = 1u64;
        for _ in 0..2_000 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let mut damaged = whole.clone();
            let place = (random >> 33) as usize % damaged.len();
            damaged[place] ^= (random >> 20) as u8 | 1;
            if let Ok((_file, file)) = opened(&damaged) {
                let _ = file.each("key", &mut |_, _| Ok(()));
            }
        }
    }
}
