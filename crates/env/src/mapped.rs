#![expect(unsafe_code, reason = "the standard library maps no files and handles no signals")]
//! Short reads of a file that does not change, without a system call: the file is mapped into
//! memory, and a read copies from there.
//!
//! If the disk cannot deliver a mapped page, or the file was cut, the system sends `SIGBUS`, which
//! would end the process. A handler turns that into a failed copy, and the caller then makes an
//! ordinary read, which reports the error:
//!
//! ```text
//!   copy ──► SIGBUS ──► in the mapping that this thread copies from?
//!                         no:  to the handler that the process had before
//!                         yes: mark it as broken, and put zeros in its place
//!   the copy ends ◄───────────┘        ──► broken: it counts as failed, and so do all later ones
//! ```
//!
//! # Invariants
//! * No reference to mapped bytes exists, so they may change at any time.
//! * A mapping is marked before it has zeros, and each copy checks the mark at its end. So these
//!   zeros are never returned, on whichever thread. If a file is cut, the system shows the rest of
//!   its last page as zeros, without a fault: the callers' checksums find that.
//!
//! # Not here
//! Reading in place. Callers verify checksums, and only a copy stays what was verified.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, compiler_fence, fence};

/// Longest read from a mapping, in bytes. Pages that are not cached come from the disk one at a
/// time, and a system call costs little beside a longer copy.
const READ_BYTES_MAX: usize = 8 << 10;

/// Maximum number of mapped files in a process: a quarter of what Linux allows by default
/// (`vm.max_map_count`), because the heap needs mappings, too.
const MAPPINGS_MAX: usize = 16 << 10;

static MAPPINGS: AtomicUsize = AtomicUsize::new(0);

/// What the process did with `SIGBUS` before.
static EARLIER: OnceLock<libc::sigaction> = OnceLock::new();

thread_local! {
    /// The mapping from which this thread is copying; null otherwise.
    static COPYING: Cell<*const Mapping> = const { Cell::new(ptr::null()) };
}

/// A whole file in memory.
pub(crate) struct Mapping {
    start: NonNull<u8>,
    len: usize,
    is_broken: AtomicBool,
}

// SAFETY: it owns the mapping, which belongs to no thread.
unsafe impl Send for Mapping {}
// SAFETY: shared, the mapping is only copied from.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps a file; `None` if it is empty, or the system or the limit does not allow it.
    pub(crate) fn of(file: &File) -> Option<Mapping> {
        let len = usize::try_from(file.metadata().ok()?.len()).ok()?;
        if len == 0 || MAPPINGS.load(Ordering::Relaxed) >= MAPPINGS_MAX || !catches_faults() {
            return None;
        }
        let file = file.as_raw_fd();
        // SAFETY: a new mapping for reading, wherever there is room.
        let start =
            unsafe { libc::mmap(ptr::null_mut(), len, libc::PROT_READ, libc::MAP_SHARED, file, 0) };
        let start = NonNull::new(start).filter(|_| start != libc::MAP_FAILED)?;
        MAPPINGS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: a hint for the mapping that was just made: no read-ahead.
        unsafe { libc::madvise(start.as_ptr(), len, libc::MADV_RANDOM) };
        Some(Mapping { start: start.cast(), len, is_broken: AtomicBool::new(false) })
    }

    /// Fills a buffer with the bytes at an offset. Returns false if they have to be read from the
    /// file instead.
    pub(crate) fn copy_to(&self, buffer: &mut [u8], offset: u64) -> bool {
        let is_inside = offset.saturating_add(buffer.len() as u64) <= self.len as u64;
        if !is_inside || buffer.len() > READ_BYTES_MAX {
            return false;
        }
        COPYING.set(self);
        // The handler runs on this thread, so only the compiler could change the order.
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the bytes lie in the mapping, which lives as long as `self`. After a fault the
        // handler has put readable pages in its place.
        unsafe {
            let from = self.start.add(offset as usize);
            ptr::copy_nonoverlapping(from.as_ptr(), buffer.as_mut_ptr(), buffer.len());
        }
        compiler_fence(Ordering::SeqCst);
        COPYING.set(ptr::null());
        fence(Ordering::Acquire);
        !self.is_broken.load(Ordering::Relaxed)
    }

    /// Replaces the file by zeros if an address lies in it; returns true if it did.
    fn break_at(&self, address: usize) -> bool {
        if address.wrapping_sub(self.start.addr().get()) >= self.len {
            return false;
        }
        self.is_broken.store(true, Ordering::SeqCst);
        let start = self.start.as_ptr().cast();
        let kind = libc::MAP_PRIVATE | libc::MAP_ANON | libc::MAP_FIXED;
        // SAFETY: this replaces exactly the own mapping. It is a bare system call, which takes no
        // lock of the process.
        unsafe { libc::mmap(start, self.len, libc::PROT_READ, kind, -1, 0) == start }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: mapped with this length in `of`, and no copy is under way.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.len) };
        MAPPINGS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Installs the handler, once; returns false if the system refuses.
fn catches_faults() -> bool {
    static IS_INSTALLED: OnceLock<bool> = OnceLock::new();
    // SAFETY: zeros are a valid action. The handler has the signature that `SA_SIGINFO` asks for,
    // and the earlier one is stored before it can run.
    *IS_INSTALLED.get_or_init(|| unsafe {
        let (mut earlier, mut action) = std::mem::zeroed::<(libc::sigaction, libc::sigaction)>();
        action.sa_sigaction = on_fault as Handler as usize;
        // A stack overflow may be reported by this signal, and is handled on another stack.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, ptr::null(), &mut earlier) == 0
            && EARLIER.set(earlier).is_ok()
            && libc::sigaction(libc::SIGBUS, &action, ptr::null_mut()) == 0
    })
}

type Handler = unsafe extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

/// Handles `SIGBUS`.
///
/// # Safety
/// Only the system calls it.
unsafe extern "C" fn on_fault(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the system passes a valid description. A thread that is copying has borrowed the
    // mapping. The earlier action has the signature that its flags say.
    unsafe {
        // Signals that a process has sent have no positive code, and no address.
        let is_fault = (*info).si_code > 0;
        let mapping = COPYING.get().as_ref().filter(|_| is_fault);
        if mapping.is_some_and(|mapping| mapping.break_at((*info).si_addr().addr())) {
            return;
        }
        let Some(earlier) = EARLIER.get() else { return };
        match earlier.sa_sigaction {
            libc::SIG_IGN if !is_fault => {}
            libc::SIG_DFL | libc::SIG_IGN => _ = libc::signal(signal, libc::SIG_DFL),
            handler if earlier.sa_flags & libc::SA_SIGINFO != 0 => {
                std::mem::transmute::<usize, Handler>(handler)(signal, info, context);
            }
            handler => std::mem::transmute::<usize, unsafe extern "C" fn(c_int)>(handler)(signal),
        }
        // That of the standard library restores the default, and counts on the fault coming again.
        // After a signal that was sent, the process would go on without any handler.
        let mut now = std::mem::zeroed::<libc::sigaction>();
        if libc::sigaction(signal, ptr::null(), &mut now) == 0 && now.sa_sigaction == libc::SIG_DFL
        {
            libc::raise(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    const LEN: usize = 1 << 20;

    /// Returns a file of sevens that has no name, and its mapping.
    fn mapped(name: &str) -> (File, Mapping) {
        let path = std::env::temp_dir().join(format!("holm-mapped-{name}-{}", std::process::id()));
        let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        file.write_all_at(&vec![7; LEN], 0).unwrap();
        let mapping = Mapping::of(&file).unwrap();
        (file, mapping)
    }

    fn copy(mapping: &Mapping, offset: u64, len: usize) -> Option<Vec<u8>> {
        let mut buffer = vec![1; len];
        mapping.copy_to(&mut buffer, offset).then_some(buffer)
    }

    #[test]
    fn short_reads_inside_the_file_are_copied() {
        let (file, mapping) = mapped("short");
        file.write_all_at(b"end", LEN as u64 - 3).unwrap();
        assert_eq!(copy(&mapping, LEN as u64 - 4, 4).unwrap(), b"\x07end");
        assert_eq!(copy(&mapping, 5, READ_BYTES_MAX).unwrap(), [7; READ_BYTES_MAX]);
        assert_eq!(copy(&mapping, 5, READ_BYTES_MAX + 1), None);
        assert_eq!(copy(&mapping, LEN as u64 - 4, 5), None);
        assert_eq!(copy(&mapping, u64::MAX, 2), None);
    }

    #[test]
    fn a_page_that_is_gone_fails_the_copy_and_no_thread_gets_zeros() {
        let (file, mapping) = mapped("gone");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while let Some(bytes) = copy(&mapping, 0, 4096) {
                    assert_eq!(bytes, [7; 4096]);
                }
            });
            file.set_len(LEN as u64 / 2).unwrap();
            assert_eq!(copy(&mapping, LEN as u64 - 4096, 4096), None);
        });
        assert_eq!(copy(&mapping, 0, 1), None);
    }

    #[test]
    fn a_fault_outside_of_a_copy_still_ends_the_process() {
        assert_dies("a_fault_outside_of_a_copy", |file, mapping| {
            file.set_len(0).unwrap();
            // SAFETY: the address is mapped. The fault is what is tested.
            unsafe { mapping.start.read_volatile() };
        });
    }

    /// The process went on, and the next failure of the disk ended it.
    #[test]
    fn a_signal_that_was_sent_does_not_just_remove_the_handler() {
        // SAFETY: sending a signal touches no memory.
        assert_dies("a_signal_that_was_sent", |_, _| _ = unsafe { libc::raise(libc::SIGBUS) });
    }

    /// Runs a test again in a process of its own, which `act` has to end with `SIGBUS`.
    fn assert_dies(test: &str, act: impl FnOnce(&File, &Mapping)) {
        const CHILD: &str = "HOLM_TEST_FAULTS";
        if std::env::var_os(CHILD).is_some() {
            let (file, mapping) = mapped(test);
            let no_core = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
            rustix::process::setrlimit(rustix::process::Resource::Core, no_core).unwrap();
            return act(&file, &mapping);
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        let ended = child.arg(test).env(CHILD, "1").output().unwrap();
        assert_eq!(ended.status.signal(), Some(libc::SIGBUS));
    }
}
