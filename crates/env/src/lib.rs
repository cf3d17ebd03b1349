//! The only access to the outside world: traits for the disk, the clock and randomness, with a real
//! implementation and a simulated one for tests and the simulator.
//!
//! All other crates get an `Arc<dyn Disk>` and an `Arc<dyn Clock>` and never use `std::fs` or
//! `std::time`. So one seed can replay a crash at the ninth write.
//!
//! ```
//! use std::path::Path;
//! use env::{CrashMode, Disk, OpenMode, SimDisk};
//!
//! # fn main() -> std::io::Result<()> {
//! let disk = SimDisk::new();
//! let file = disk.open(Path::new("a"), OpenMode::CreateNew)?;
//! disk.sync_dir(Path::new(""))?;
//! file.write_at(b"promised", 0)?;
//! file.sync()?;
//! file.write_at(b" or not", 8)?;
//!
//! let found = disk.crash(CrashMode::LoseUnsynced);
//! assert_eq!(found.read_file("a")?, b"promised");
//! # Ok(())
//! # }
//! ```
//!
//! # What a disk promises
//! * Bytes written to a file are durable only after [`File::sync`] on it, or when
//!   [`File::write_durable`] returns.
//! * A name created, renamed or removed is durable only after [`Disk::sync_dir`] of its folder.
//! * Until then a crash may lose them, keep them, or keep any part of them sector by sector, in any
//!   order.
//! * After a failed sync, the content of the disk is unknown: the caller must not retry and
//!   continue.

mod descriptors;
mod disk;
mod mapped;

pub mod clock;
pub mod file_size;
pub mod heap;
pub mod overlay;
pub mod random;
pub mod real;
pub mod sim;
pub mod waiting;

pub use clock::{Clock, ManualClock, SystemClock};
pub use descriptors::open_files_max;
pub use disk::{
    AlignedBuffer, Disk, File, FileIdentity, LockGuard, OpenMode, SECTOR_BYTES, WRITE_ALIGN,
};
pub use overlay::Overlay;
pub use random::SeededRandom;
pub use real::{MappingDisk, RealDisk};
pub use sim::{CrashMode, SimDisk};

#[cfg(test)]
mod tests;
