//! Tests of the server through real sockets, with a client generated from the `.proto` files, like
//! one in any other language.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

mod admin;
mod calls;
mod commits;
mod contract;
mod draining;
mod execute;
mod holds;
mod hostile;
mod locks;
mod long_lived;
mod observing;
mod reading;
mod released;
mod starting;
mod users;
mod watching;
mod world;
