//! Reads the file of a snapshot. Its sizes and places may be wrong, whatever it is.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ring::digest::{Context, SHA256};

use super::{
    BRANCH, BRANCH_ELEMENT_BYTES, BUCKET_BYTES, DIGEST_BYTES, IS_BUCKET, LEAF, LEAF_ELEMENT_BYTES,
    MAGIC, META_BYTES, PAGE_HEAD_BYTES, VERSION, fnv1a,
};

/// Pages from a root to a leaf, at most: many more than any file has.
const DEPTH_MAX: usize = 32;

/// Smallest and largest page of any system, in bytes.
const PAGE_BYTES_MIN: u64 = 512;
const PAGE_BYTES_MAX: u64 = 64 << 10;

/// An open file.
pub(crate) struct File {
    file: fs::File,
    page_bytes: u64,
    /// The number of pages.
    pages: u64,
    root: u64,
}

/// Called with the flags, the key and the value of each element.
type EachElement<'e> = &'e mut dyn FnMut(u32, &[u8], &[u8]) -> Result<(), String>;

/// Called with each key and its value.
pub(crate) type Each<'e> = &'e mut dyn FnMut(&[u8], &[u8]) -> Result<(), String>;

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn damaged(what: &str) -> String {
    format!("the file is damaged: {what}; save the snapshot again")
}

impl Meta {
    /// Reads a meta, if there is a valid one.
    fn read(file: &fs::File, at: u64) -> Option<Meta> {
        let mut bytes = [0; META_BYTES + 8];
        file.read_exact_at(&mut bytes, at + PAGE_HEAD_BYTES as u64).ok()?;
        let is_valid = u32_at(&bytes, 0)? == MAGIC
            && u32_at(&bytes, 4)? == VERSION
            && u64_at(&bytes, META_BYTES)? == fnv1a(&bytes[..META_BYTES]);
        let page_bytes = u64::from(u32_at(&bytes, 8)?);
        let is_valid = is_valid && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes);
        is_valid.then_some(Meta {
            page_bytes,
            root: u64_at(&bytes, 16)?,
            pages: u64_at(&bytes, 40)?,
            transaction: u64_at(&bytes, 48)?,
        })
    }
}

/// Returns true if a file of this length ends with a checksum, as a saved snapshot does.
pub(crate) fn has_digest(bytes: u64) -> bool {
    bytes % PAGE_BYTES_MIN == DIGEST_BYTES as u64
}

impl File {
    /// Opens a file, and checks its checksum if it has one: copies of a data directory have none.
    ///
    /// # Errors
    /// Why it cannot be read, in words.
    pub(crate) fn open(path: &Path) -> Result<File, String> {
        // Before it is opened: that waits for the writer of a pipe.
        if fs::metadata(path).is_ok_and(|it| !it.is_file() && !it.is_dir()) {
            return Err("it is no regular file: write the snapshot to one first".into());
        }
        let file = fs::File::open(path).map_err(|error| error.to_string())?;
        // A running etcd has it locked, and reuses pages while they are read.
        if let Err(fs::TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err("etcd has it open: import from etcd://HOST:PORT, or save a snapshot".into());
        }
        let bytes = file.metadata().map_err(|error| error.to_string())?.len();
        // The first meta may be the damaged one. Then the second one is behind a page of some size.
        let places = std::iter::successors(Some(PAGE_BYTES_MIN), |place| Some(2 * place));
        let places = std::iter::once(0).chain(places.take_while(|place| *place <= PAGE_BYTES_MAX));
        let first = places.filter_map(|place| Meta::read(&file, place)).next();
        let first =
            first.ok_or("it is no snapshot of etcd: save one with `etcdctl snapshot save`")?;
        let second = Meta::read(&file, first.page_bytes);
        let meta = match second {
            Some(second) if second.transaction > first.transaction => second,
            _ => first,
        };
        if has_digest(bytes) {
            check_digest(&file, bytes - DIGEST_BYTES as u64)?;
        }
        let Meta { page_bytes, root, pages, .. } = meta;
        if bytes < pages.saturating_mul(page_bytes) {
            return Err(damaged("its end is missing"));
        }
        Ok(File { file, page_bytes, pages, root })
    }

    /// Reads a page, with those that belong to it.
    fn page(&self, id: u64) -> Result<Vec<u8>, String> {
        if id < 2 || id >= self.pages {
            return Err(damaged("a page is outside of it"));
        }
        let mut bytes = vec![0; self.page_bytes as usize];
        let failed = |error: std::io::Error| error.to_string();
        self.file.read_exact_at(&mut bytes, id * self.page_bytes).map_err(failed)?;
        if u64_at(&bytes, 0) != Some(id) {
            return Err(damaged("a page has a wrong number"));
        }
        let further = u64::from(u32_at(&bytes, 12).unwrap_or_default());
        if further >= self.pages - id {
            return Err(damaged("a page goes beyond its end"));
        }
        if further > 0 {
            bytes.resize(((1 + further) * self.page_bytes) as usize, 0);
            self.file.read_exact_at(&mut bytes, id * self.page_bytes).map_err(failed)?;
        }
        Ok(bytes)
    }

    /// Calls `each` for the rows of a bucket, in order. Returns false if there is no such bucket.
    ///
    /// # Errors
    /// Those of `each`, and of the file.
    pub(crate) fn each(&self, bucket: &str, each: Each<'_>) -> Result<bool, String> {
        let mut found = None;
        let mut left = self.pages;
        self.walk(&self.page(self.root)?, 0, &mut left, &mut |flags, name, value| {
            if flags & IS_BUCKET != 0 && name == bucket.as_bytes() {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        let Some(found) = found else { return Ok(false) };
        let page = match u64_at(&found, 0) {
            Some(0) => found.get(BUCKET_BYTES..).unwrap_or_default().to_vec(),
            Some(root) => self.page(root)?,
            None => return Err(damaged("a bucket has no root")),
        };
        let mut left = self.pages;
        self.walk(&page, 0, &mut left, &mut |_, key, value| each(key, value)).map(|()| true)
    }

    /// Calls `each` for the elements of all leaves below a page. `left` bounds how many pages there
    /// can be.
    fn walk(
        &self,
        page: &[u8],
        depth: usize,
        left: &mut u64,
        each: EachElement<'_>,
    ) -> Result<(), String> {
        if depth > DEPTH_MAX || *left == 0 {
            return Err(damaged("its pages form a circle"));
        }
        *left -= 1;
        let bad = || damaged("a page has a wrong element");
        let head = u64_at(page, 8).ok_or_else(bad)?;
        let (kind, count) = (head as u16, (head >> 16) as u16 as usize);
        let part = |from: usize, len: usize| page.get(from..from.checked_add(len)?);
        if kind != LEAF && (kind != BRANCH || count == 0) {
            return Err(bad());
        }
        for number in 0..count {
            match kind {
                BRANCH => {
                    let at = PAGE_HEAD_BYTES + number * BRANCH_ELEMENT_BYTES;
                    let child = u64_at(page, at + 8).ok_or_else(bad)?;
                    self.walk(&self.page(child)?, depth + 1, left, each)?;
                }
                _ => {
                    let at = PAGE_HEAD_BYTES + number * LEAF_ELEMENT_BYTES;
                    let field = |place| u32_at(page, at + place).map(|it| it as usize);
                    let read = || {
                        let key_at = at.checked_add(field(4)?)?;
                        let key = part(key_at, field(8)?)?;
                        let value = part(key_at.checked_add(key.len())?, field(12)?)?;
                        Some((u32_at(page, at)?, key, value))
                    };
                    let (flags, key, value) = read().ok_or_else(bad)?;
                    each(flags, key, value)?;
                }
            }
        }
        Ok(())
    }
}

fn check_digest(file: &fs::File, len: u64) -> Result<(), String> {
    const CHUNK_BYTES: usize = 1 << 20;
    let (mut digest, mut chunk, mut at) = (Context::new(&SHA256), vec![0; CHUNK_BYTES], 0);
    while at < len {
        let part = &mut chunk[..(len - at).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(part, at).map_err(|error| error.to_string())?;
        digest.update(part);
        at += part.len() as u64;
    }
    let mut expected = [0; DIGEST_BYTES];
    file.read_exact_at(&mut expected, len).map_err(|error| error.to_string())?;
    match digest.finish().as_ref() == expected {
        true => Ok(()),
        false => Err(damaged("its checksum is wrong")),
    }
}
