//! Tests of whole groups by scripts, of replicas alone, and of bytes. Random worlds are those of
//! `holm-sim`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the helpers of tests are tests")]

mod codec;
mod disk;
mod follower;
mod scripts;
mod slow;
