//! What can go wrong with backups.

use std::io::{self, ErrorKind};

use thiserror::Error;

/// The result of an operation on backups.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a backup, or of the database.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// The database refused or failed.
    #[error(transparent)]
    Database(#[from] holm_client::Error),
    /// The directory or the object store refused or failed.
    #[error("{place}: {what}")]
    Place {
        /// The name of the file or object.
        place: String,
        /// What happened.
        what: String,
    },
    /// The disk of the directory is full.
    #[error("{place}: {what}")]
    Full {
        /// The name of the file.
        place: String,
        /// What happened.
        what: String,
    },
    /// A file of a backup is not what was written.
    #[error("{place}: the backup is damaged here: {what}")]
    Damaged {
        /// The name of the file or object.
        place: String,
        /// What is wrong with it.
        what: String,
    },
    /// The database does not go on from what was backed up.
    #[error(
        "{place}: the database is a copy that does not have all that was backed up here: name \
         another place for its backups"
    )]
    Copy {
        /// The name of the directory or the object store.
        place: String,
    },
    /// The request cannot be fulfilled. The text says what to do instead.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// Returns the error of a directory or an object store, of the kind that its causes show.
    pub(crate) fn of_place(
        place: String,
        what: String,
        cause: &(dyn std::error::Error + 'static),
    ) -> Error {
        let causes = std::iter::successors(Some(cause), |cause| cause.source());
        let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
        match kinds.any(|kind| matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)) {
            true => Error::Full { place, what },
            false => Error::Place { place, what },
        }
    }

    /// Adds what to do about it, if it is damage.
    pub(crate) fn advising(mut self, advice: &str) -> Error {
        if let Error::Damaged { what, .. } = &mut self {
            *what = format!("{what}; {advice}");
        }
        self
    }
}

pub(crate) fn invalid<T>(what: impl Into<String>) -> Result<T> {
    Err(Error::Invalid(what.into()))
}
