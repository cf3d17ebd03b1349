//! Why a node does not start.

use std::path::PathBuf;

use thiserror::Error;

/// A failure to open a node.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// The disk failed, or its data is damaged.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The directory has a state that no node can have left: the disk has lost or mixed up
    /// something, and the node must not vote on it.
    #[error(
        "{}: this node cannot go on: {what}; remove its directory, and add a new node, \
         with a new id, in its place",
        path.display()
    )]
    Impossible {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The disk failed while the log was applied. The data is as it was.
    #[error(
        "{}: the log cannot be applied: {what}; nothing is lost: see to the disk, and start the \
         node again",
        path.display()
    )]
    Unapplied {
        /// The directory.
        path: PathBuf,
        /// What has failed.
        what: String,
    },
    /// A newer program has written to the directory, and this one would not understand all of it.
    #[error(
        "{}: it belongs to a cluster of version {version}, and this program knows versions up to \
         {known}: start it with a newer program",
        path.display()
    )]
    Newer {
        /// The directory.
        path: PathBuf,
        /// The cluster version.
        version: u64,
        /// The newest version that this program knows.
        known: u64,
    },
    /// An option cannot be used.
    #[error("{0}")]
    Invalid(String),
}
