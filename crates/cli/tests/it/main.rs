//! Runs the program like a user or a script.
//!
//! Its output is tested by `transcripts/` and by the examples in the manual. These tests cover the
//! rest: binary data, kills and closed pipes.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod across;
mod anomalies;
mod backups;
mod bed;
mod brought;
mod certificates;
mod clocks;
mod cluster;
mod copies;
mod crash;
mod damaged_rows;
mod draining;
mod edges;
mod etcd;
mod exit_codes;
mod files;
mod greetings;
mod growth;
mod hashed;
mod health;
mod locks;
mod merges;
mod monitoring;
mod moves;
mod open_files;
mod pages;
mod programs;
mod put_back;
mod raw_calls;
mod readme;
mod recover;
mod released;
mod released_files;
mod removals;
#[path = "../../../client/tests/it/runner.rs"]
mod runner;
mod served;
mod sharded;
mod shards;
mod shell;
mod sim;
mod sim_disk;
mod steady;
mod stopped;
mod transcript;
mod twins;
mod unsteady;
mod users;
mod watches;
#[path = "../../../transaction/src/tests/words.rs"]
mod words;
