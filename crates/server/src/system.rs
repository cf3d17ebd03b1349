//! Values that the system reports about this process, its disk and the time.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Returns the time of the system's clock, in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Returns the CPU time of all threads, in user and kernel mode.
pub(crate) fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

/// Returns the memory in use in bytes, including mapped files; 0 if the system does not report it.
pub(crate) fn resident_bytes() -> u64 {
    // proc(5): the second field is the resident set, in pages.
    let pages = fs::read_to_string("/proc/self/statm").ok().and_then(|text| {
        let resident = text.split_whitespace().nth(1)?;
        resident.parse::<u64>().ok()
    });
    pages.unwrap_or_default() * rustix::param::page_size() as u64
}

/// Returns the number of open files and sockets; 0 if the system does not report it.
pub(crate) fn open_files() -> u64 {
    fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64)
}

/// The space of a volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskSpace {
    /// Free space that this process may use.
    pub(crate) free_bytes: u64,
    pub(crate) size_bytes: u64,
    /// Files that can still be created; `None` if the volume has no fixed number.
    pub(crate) free_files: Option<u64>,
}

/// Returns the space of the volume that a directory is on; `None` if the volume tells no size.
pub(crate) fn disk_space(directory: &Path) -> Option<DiskSpace> {
    let disk = rustix::fs::statvfs(directory).ok().filter(|disk| disk.f_blocks > 0)?;
    let [free_bytes, size_bytes] =
        [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    Some(DiskSpace {
        free_bytes,
        size_bytes,
        free_files: (disk.f_files > 0).then_some(disk.f_favail),
    })
}

/// Returns the limit on open files and sockets of the process.
pub(crate) fn open_files_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Returns how many connections another port of the process may take, beside those of the server
/// and its open files.
pub fn more_connections_max() -> usize {
    open_files_max() / 16
}

/// Raises the soft limit on open files and sockets to the hard limit. The soft limit is 1,024 on
/// most systems, for programs that use select(2). A program should call this at its start.
pub fn raise_open_files_max() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If this fails, the limit stays as it is.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_tells() {
        assert!(resident_bytes() > 100_000);
        assert!(open_files() >= 3);
        assert!(disk_space(Path::new("/")).is_some_and(|disk| disk.size_bytes >= disk.free_bytes));
        assert!(disk_space(Path::new("/no/such/directory")).is_none());
        // It has no size, like a tmpfs without a limit, which was taken for a full disk.
        assert!(disk_space(Path::new("/proc")).is_none());
        assert!(!matches!(env::Disk::free_bytes(&env::RealDisk, Path::new("/proc")), Ok(Some(_))));
        assert!(open_files_max() > 3);
        let before = cpu_time();
        while cpu_time() == before {
            std::hint::black_box(0);
        }
    }
}
