//! Tests of backups: random work, restored at random moments and compared with what was there.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod clocks;
mod drill;
mod mishaps;
mod released;
