//! A file whose changed pages are in memory. The others are read from the file below, which may be
//! far longer than the memory of the program.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use crate::disk::{AlignedBuffer, File, WRITE_ALIGN};

const PAGE_BYTES: u64 = WRITE_ALIGN as u64;

/// Clones are the same file.
#[derive(Clone, Default)]
pub(super) struct MemoryFile(Arc<RwLock<Content>>);

#[derive(Default)]
struct Content {
    below: Option<Box<dyn File>>,
    /// How much of the file below shows. What was cut off does not come back.
    below_bytes: u64,
    /// By their numbers. Bytes beyond the end are zeros.
    pages: BTreeMap<u64, Vec<u8>>,
    bytes: u64,
}

impl MemoryFile {
    /// Returns a file that begins with the content of another.
    pub(super) fn over(below: Box<dyn File>) -> io::Result<MemoryFile> {
        let bytes = below.len()?;
        let content =
            Content { below: Some(below), below_bytes: bytes, pages: BTreeMap::new(), bytes };
        Ok(MemoryFile(Arc::new(RwLock::new(content))))
    }
}

impl Content {
    /// Fills a buffer, with zeros where the file below ends.
    fn read_below(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let shown = self.below_bytes.saturating_sub(offset).min(buf.len() as u64) as usize;
        let read = match &self.below {
            Some(below) if shown > 0 => below.read_at(&mut buf[..shown], offset)?,
            _ => 0,
        };
        buf[read..].fill(0);
        Ok(())
    }
}

impl File for MemoryFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let len = content.bytes.saturating_sub(offset).min(buf.len() as u64);
        let (buf, end) = (&mut buf[..len as usize], offset + len);
        content.read_below(buf, offset)?;
        for (number, page) in content.pages.range(offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES)) {
            let start = number * PAGE_BYTES;
            let (from, until) = (start.max(offset), end.min(start + PAGE_BYTES));
            buf[(from - offset) as usize..(until - offset) as usize]
                .copy_from_slice(&page[(from - start) as usize..(until - start) as usize]);
        }
        Ok(buf.len())
    }

    fn write_at(&self, mut new: &[u8], mut offset: u64) -> io::Result<()> {
        let mut content = self.0.write().unwrap_or_else(PoisonError::into_inner);
        while !new.is_empty() {
            let (number, at) = (offset / PAGE_BYTES, (offset % PAGE_BYTES) as usize);
            let mut page = content.pages.remove(&number).unwrap_or_default();
            if page.is_empty() {
                page.resize(WRITE_ALIGN, 0);
                content.read_below(&mut page, number * PAGE_BYTES)?;
            }
            let (here, rest) = new.split_at(new.len().min(WRITE_ALIGN - at));
            page[at..at + here.len()].copy_from_slice(here);
            content.pages.insert(number, page);
            (new, offset) = (rest, offset + here.len() as u64);
            content.bytes = content.bytes.max(offset);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn write_durable(&self, buffer: &AlignedBuffer, offset: u64) -> io::Result<()> {
        buffer.assert_aligned_at(offset);
        self.write_at(buffer.as_slice(), offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.read().unwrap_or_else(PoisonError::into_inner).bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut content = self.0.write().unwrap_or_else(PoisonError::into_inner);
        (content.bytes, content.below_bytes) = (len, content.below_bytes.min(len));
        content.pages.retain(|number, _| number * PAGE_BYTES < len);
        if let Some(last) = content.pages.get_mut(&(len / PAGE_BYTES)) {
            last[(len % PAGE_BYTES) as usize..].fill(0);
        }
        Ok(())
    }
}
