//! Histories from many real threads, recorded and checked: whatever the schedule, some execution at
//! the promised isolation level explains what every client saw.
//!
//! The work is bounded by counts. Beside it, one thread writes checkpoints and collects garbage
//! with next to no retention, and commits stay in flight while their thread continues.

#![cfg(test)]

mod bank;
mod compact;
mod extremes;
mod found;
mod hashed;
mod idle;
mod keyspaces;
mod lifetimes;
mod list_append;
mod mapped;
mod named;
mod queue;
mod readers;
mod register;
mod slow_flush;
mod typed;
mod watch;
mod watch_costs;
mod world;
