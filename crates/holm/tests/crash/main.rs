//! Crash tests: the whole database on a simulated disk that stops, tears writes, fails, fills up
//! and rots at every possible place.
//!
//! ```text
//!   workload ──► history: what was tried, what was acknowledged, what was promised
//!      │            │
//!      ▼            ▼
//!   disk ── crash ── open ──► what is there must be a prefix of the history, whole transactions,
//!                             no shorter than the promise
//! ```
//!
//! | file | proves |
//! |---|---|
//! | `stops.rs` | a machine that stops at any operation, also while it recovers |
//! | `recovery.rs` | a recovery that flushes, stopped and failing anywhere |
//! | `faults.rs` | any call that fails, once or until the disk is healed, and a full disk |
//! | `filling.rs` | a disk that rows have filled is freed by deleting them |
//! | `threads.rs` | power lost at any moment while many threads commit, beside the background |
//! | `short_lives.rs` | short processes in a loop, which do not accumulate versions |
//! | `bulk.rs` | bulk loads and checkpoints, stopped anywhere |
//! | `day.rs` | a day of overwriting and deleting, which does not fill the disk |
//! | `values.rs` | large values: their space is freed, and readers and copies keep what they need |
//! | `clock.rs` | a clock that is wrong, and is corrected |
//! | `holds.rs` | held versions, after any crash |
//! | `rot.rs` | any byte that changes while the database is closed, any file cut or missing |
//! | `failed_reads.rs` | what goes on after a read has failed |
//! | `model.rs` | random programs against a model, under several layouts |
//!
//! `HOLM_CRASH_SEEDS` multiplies the seeds of the first two, `PROPTEST_CASES` sets those of the
//! last; `scripts/crash-long` sets both.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

mod afterwards;
mod bulk;
mod clock;
mod day;
mod failed_reads;
mod faults;
mod filling;
mod history;
mod holds;
mod model;
mod recovery;
mod rot;
mod short_lives;
mod stops;
mod threads;
mod values;
mod workload;
mod world;
