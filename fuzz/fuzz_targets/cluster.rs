//! What replicas keep in their logs and states, and what nodes ask of each other.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cluster::fuzzing::cluster(bytes));
