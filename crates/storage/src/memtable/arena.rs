#![expect(unsafe_code, reason = "hands out parts of large allocations")]
//! The memory of a table's entries and versions: chunks that are freed together.
//!
//! ```text
//!   stripe (by thread)   [ chunk, full ] [ chunk, full ] [ chunk | next -> ........ ]
//!                              |  '--- freed block, reused for one of the same size
//!   idle                 size 152: [block] -> [block]      size 160: [block]
//! ```
//!
//! Commits fill a table, and the thread that flushed it drops it. With one allocation per entry,
//! those threads contended for the allocator's lock all the time, and freeing the entries took
//! longer than writing them to a table file. Here, dropping a table costs one deallocation per
//! chunk, and entries that were written together lie together.
//!
//! A block freed before its table (a version superseded by a newer one) is reused for an allocation
//! of the same size, so a table does not grow when the same keys are written again and again.
//!
//! # Invariants
//! * A block belongs to one entry or version, or is idle, or was never handed out.
//! * If anything was allocated outside the chunks, [`Arena::is_pure`] is false.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use super::link::prefetch;
use super::sync::{
    AtomicBool, AtomicUsize, Mutex, MutexGuard, Ordering, Padded, STRIPES, thread_number,
};

/// Largest block, in bytes; larger requests are separate allocations, whose cost is small beside
/// copying a value of that length. Tools that detect use after free see only allocations, so under
/// them every request is a separate one.
const BLOCK_BYTES_MAX: usize = if cfg!(any(shuttle, miri, separate_allocations)) {
    0
} else if cfg!(test) {
    128
} else {
    2048
};

/// Sizes of blocks are multiples of this, in bytes: the alignment of entries and versions.
const GRAIN: usize = 8;

/// Length of the first chunk of a stripe, in bytes; each further one is as long as all before.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// Length at which chunks stop growing, in bytes. It bounds the unused memory of a stripe, and each
/// writing thread has a stripe.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// How far ahead of the last block a chunk is prefetched, in bytes.
const AHEAD_BYTES: usize = 512;

/// The memory of a table's entries and versions.
pub(super) struct Arena {
    is_chunked: bool,
    stripes: [Padded<Mutex<Stripe>>; STRIPES],
    idle: Mutex<Idle>,
    /// Bytes of all idle blocks.
    idle_bytes: AtomicUsize,
    has_separate: AtomicBool,
}

/// Makes several allocations under one lock. Drop it before any other lock is taken.
pub(super) struct Allocator<'a> {
    arena: &'a Arena,
    stripe: Option<MutexGuard<'a, Stripe>>,
}

/// Chunks that one thread fills.
#[derive(Default)]
struct Stripe {
    chunks: Vec<(NonNull<u8>, Layout)>,
    chunk_bytes: usize,
    /// Unused bytes at the end of the last chunk.
    left: usize,
}

/// Freed blocks, by size in grains. Each begins with the address of the next one.
struct Idle([Option<NonNull<u8>>; BLOCK_BYTES_MAX / GRAIN + 1]);

// SAFETY: the stripe alone points to its chunks, which only the arena's drop frees, and to the
// parts of them that were never handed out.
unsafe impl Send for Stripe {}
// SAFETY: the list alone points to its blocks, which were freed.
unsafe impl Send for Idle {}

impl Arena {
    /// Returns an empty arena. Without `is_chunked`, every request is a separate allocation, and
    /// its memory is returned to the allocator as soon as it is freed.
    pub(super) fn new(is_chunked: bool) -> Arena {
        Arena {
            is_chunked,
            stripes: Default::default(),
            idle: Mutex::new(Idle([None; BLOCK_BYTES_MAX / GRAIN + 1])),
            idle_bytes: AtomicUsize::new(0),
            has_separate: AtomicBool::new(false),
        }
    }

    /// Returns true if every allocation lies in chunks, so that dropping the arena frees all of
    /// them.
    pub(super) fn is_pure(&self) -> bool {
        !self.has_separate.load(Ordering::Relaxed)
    }

    /// Returns the bytes of freed blocks that wait to be reused.
    pub(super) fn idle_bytes(&self) -> usize {
        self.idle_bytes.load(Ordering::Relaxed)
    }

    fn is_block(&self, layout: Layout) -> bool {
        self.is_chunked && layout.size() <= BLOCK_BYTES_MAX
    }

    /// Returns an allocator for this thread.
    pub(super) fn allocator(&self) -> Allocator<'_> {
        Allocator { arena: self, stripe: None }
    }

    /// Frees a block that was allocated with this layout.
    ///
    /// # Safety
    /// The block came from an [`Allocator`] of this arena, is freed once, and is not used any more.
    pub(super) unsafe fn free(&self, at: NonNull<u8>, layout: Layout) {
        if !self.is_block(layout) {
            // SAFETY: `allocate` made a separate allocation, by the same test.
            unsafe { dealloc(at.as_ptr(), layout) };
            return;
        }
        let bytes = layout.size().next_multiple_of(GRAIN);
        let mut idle = self.idle.lock();
        let first = &mut idle.0[bytes / GRAIN];
        // SAFETY: the caller guarantees that the block is no longer used; it is as large as a
        // pointer and aligned like one.
        unsafe { at.cast::<Option<NonNull<u8>>>().write(*first) };
        *first = Some(at);
        self.idle_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn take_idle(&self, bytes: usize) -> Option<NonNull<u8>> {
        let mut idle = self.idle.lock();
        let first = &mut idle.0[bytes / GRAIN];
        let block = (*first)?;
        // SAFETY: `free` wrote the address of the next block there, and an idle block is not
        // written.
        *first = unsafe { block.cast::<Option<NonNull<u8>>>().read() };
        self.idle_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(block)
    }
}

impl Allocator<'_> {
    /// Allocates a block for a layout that is not empty and aligned to [`GRAIN`] at most. The block
    /// belongs to the caller alone until it is freed, or the arena is dropped.
    #[inline]
    pub(super) fn allocate(&mut self, layout: Layout) -> NonNull<u8> {
        debug_assert!(layout.size() > 0 && layout.align() <= GRAIN);
        let arena = self.arena;
        if !arena.is_block(layout) {
            // Filling it may take long.
            self.stripe = None;
            if arena.is_pure() {
                arena.has_separate.store(true, Ordering::Relaxed);
            }
            return allocate(layout);
        }
        let bytes = layout.size().next_multiple_of(GRAIN);
        let lock = || arena.stripes[thread_number() % STRIPES].0.lock();
        let stripe = self.stripe.get_or_insert_with(lock);
        if stripe.left < bytes {
            if arena.idle_bytes() > 0
                && let Some(block) = arena.take_idle(bytes)
            {
                return block;
            }
            stripe.begin_chunk();
        }
        let block = stripe.cut(bytes);
        // The next lock after a write to memory that is in no cache would wait for it.
        for line in (0..bytes.min(AHEAD_BYTES)).step_by(64) {
            prefetch(block.as_ptr().wrapping_add(AHEAD_BYTES + line));
        }
        block
    }
}

impl Stripe {
    fn begin_chunk(&mut self) {
        let bytes = self.chunk_bytes.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        let layout = Layout::from_size_align(bytes, GRAIN).expect("a chunk is not large");
        self.chunks.push((allocate(layout), layout));
        self.chunk_bytes += bytes;
        self.left = bytes;
    }

    /// Cuts the next block off the last chunk, which has room for it.
    fn cut(&mut self, bytes: usize) -> NonNull<u8> {
        let (chunk, layout) = self.chunks.last().expect("what has something left is a chunk");
        let offset = layout.size() - self.left;
        self.left -= bytes;
        // SAFETY: `left` is at most the length of the chunk, and was at least `bytes`, or the line
        // before would have failed: so this and what follows lies in the chunk.
        unsafe { chunk.add(offset) }
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        for stripe in &self.stripes {
            for (chunk, layout) in stripe.0.lock().chunks.drain(..) {
                // SAFETY: allocated with this layout in `begin_chunk`. Its blocks are no longer
                // used: entries and versions are used through pins, which borrow or own the table,
                // and the table owns this arena.
                unsafe { dealloc(chunk.as_ptr(), layout) };
            }
        }
    }
}

fn allocate(layout: Layout) -> NonNull<u8> {
    // SAFETY: no layout is empty: those of entries and versions begin with a header.
    let room = unsafe { alloc(layout) };
    NonNull::new(room).unwrap_or_else(|| handle_alloc_error(layout))
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, GRAIN).expect("a block is small")
    }

    #[test]
    fn blocks_do_not_overlap_and_come_back() {
        let arena = Arena::new(true);
        let mut blocks = Vec::new();
        for n in 0..2_000_usize {
            let layout = layout(1 + n % 150);
            let at = arena.allocator().allocate(layout);
            // SAFETY: room of that length.
            unsafe { at.write_bytes(n as u8, layout.size()) };
            blocks.push((at, layout, n as u8));
        }
        let chunks = || arena.stripes.iter().map(|stripe| stripe.0.lock().chunks.len());
        let before: usize = chunks().sum();
        for (at, layout, byte) in blocks {
            // SAFETY: written with that length above; freed once.
            unsafe {
                let bytes = std::slice::from_raw_parts(at.as_ptr(), layout.size());
                assert!(bytes.iter().all(|b| *b == byte), "two blocks overlap");
                arena.free(at, layout);
            }
        }
        // The rest of the last chunk is used before idle blocks.
        let idle = arena.idle_bytes();
        for _ in 0..5 {
            for n in 0..500 {
                let layout = layout(1 + n % 150);
                let at = arena.allocator().allocate(layout);
                // SAFETY: freed once.
                unsafe { arena.free(at, layout) };
            }
        }
        assert!(chunks().sum::<usize>() <= before + 1, "freed blocks are not used again");
        assert!(cfg!(any(miri, separate_allocations)) || arena.idle_bytes() >= idle);
    }
}
