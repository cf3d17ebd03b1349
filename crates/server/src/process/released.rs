//! Deprecated: the process of a single server, with its settings and errors as they were released.

#![expect(deprecated)]

use std::io;
use std::net::SocketAddr;

use holm::Environment;
use thiserror::Error;

use super::{Addresses, RunError, run_with_calls};
use crate::StartError;
use crate::config::Config;

/// Why [`run`] failed.
#[deprecated(note = "use RunError: it has the errors of clusters and certificates, too")]
#[derive(Debug, Error)]
pub enum ProcessError {
    /// As [`RunError::Database`].
    #[error(transparent)]
    Database(#[from] holm::Error),
    /// As [`RunError::Start`].
    #[error(transparent)]
    Start(#[from] StartError),
    /// As [`RunError::Admin`].
    #[error("cannot listen on {address}: {cause}; choose another one with --admin, or port 0")]
    Admin {
        /// The configured address.
        address: SocketAddr,
        /// The error of the system.
        cause: io::Error,
    },
    /// As [`RunError::System`], or any other of its errors.
    #[error("the system does not let the server run: {0}")]
    System(#[from] io::Error),
}

/// As [`run_with_calls`], with the settings of a single server, on the system's disk and clock.
///
/// # Errors
/// As [`run_with_calls`].
#[deprecated(note = "use run_with_calls: it takes all settings")]
pub fn run(config: &Config, announce: impl FnOnce(Addresses)) -> Result<(), ProcessError> {
    let announce = |addresses, _| announce(addresses);
    run_with_calls(&config.complete(), Environment::system(), announce).map_err(|error| match error
    {
        RunError::Database(error) => ProcessError::Database(error),
        RunError::Start(error) => ProcessError::Start(error),
        RunError::Admin { address, cause } => ProcessError::Admin { address, cause },
        RunError::System(error) => ProcessError::System(error),
        RunError::Node(error) => match error.into_storage() {
            Ok(error) => ProcessError::Database(error.into()),
            Err(other) => ProcessError::System(io::Error::other(other)),
        },
        RunError::Certs(error) => ProcessError::System(io::Error::other(error)),
    })
}
