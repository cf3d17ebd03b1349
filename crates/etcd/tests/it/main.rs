//! Tests through the port, as clients see it.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod forms;
mod grpc;
mod import;
mod lists;
mod locks;
mod progress;
mod scripts;
mod server;
