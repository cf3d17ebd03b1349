//! Tests of the engine on a simulated disk that need its internal interface: a regression test for
//! each bug found there, and invariants between its files.
//!
//! `crates/holm/tests/crash` tests a stop and a fault at every disk operation.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

mod engine;
mod gaps;
mod garbage;
mod levels;
mod measure;
mod recovery;
mod upkeep;
mod verifying;
mod versions;
