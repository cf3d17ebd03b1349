//! Tests of whole groups of replicas, on simulated disks. Random worlds are those of `holm-sim`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the helpers of tests are tests")]

mod away;
mod bad_disk;
mod calm;
mod compare;
mod copies;
mod crashes;
mod recovery;

mod detours;
mod ends;
mod large;
mod leases;
mod life;
mod memory;
mod merges;
mod neighbours;
mod nodes;
mod pairs;
mod pieces;
mod removed;
mod scripts;
mod several;
mod shard;
mod snapshots;
mod stage;
mod support;
mod time;
mod turns;
mod waits;
mod watermark;
