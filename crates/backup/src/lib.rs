//! Backups of Holm databases: of a directory, a server or a cluster, while it is in use.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = std::env::temp_dir().join(format!("holm-backup-{}", std::process::id()));
//! # let directory = folder.join("db");
//! # let target = folder.join("backups").display().to_string();
//! # let copy = folder.join("copy");
//! use holm_backup::{Backups, RestoreOptions, SaveOptions};
//! use holm_client::Database;
//!
//! let db = Database::open(directory.to_str().unwrap()).await?;
//! let users = db.keyspace("users").await?;
//! db.put(&users, "ada", "Ada Lovelace").await?;
//!
//! // A directory, or "s3://bucket/folder".
//! let backups = Backups::open_or_create(&target, None).await?;
//! backups.save(&db, &SaveOptions::default()).await?;
//!
//! let other = Database::open(copy.to_str().unwrap()).await?;
//! let restored = backups.restore(&other, &RestoreOptions::default()).await?;
//! assert_eq!(restored.rows, 1);
//! # db.close().await?;
//! # other.close().await?;
//! # std::fs::remove_dir_all(&folder)?;
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | make a backup, and later ones of what has changed | [`Backups::save`] |
//! | keep every moment | [`Backups::follow`] |
//! | restore a moment, a keyspace, or part of one | [`Backups::restore`] |
//! | see what can be restored | [`Backups::moments`], [`Backups::sets`] |
//! | read everything back | [`Backups::verify`] |
//! | delete what is old | [`Backups::prune`] |
//!
//! # Not here
//! Users, their rights and holds are not in a backup, nor is the past of rows before its first
//! moment.

#![forbid(unsafe_code)]

mod backups;
mod beside;
mod chain;
mod description;
mod directory;
mod error;
mod follow;
mod hex;
mod keeping;
mod key;
mod lifetimes;
mod listing;
mod log;
mod part;
mod patience;
mod place;
mod refusals;
mod replaced;
mod restore;
mod save;
mod seen;
mod set;
mod settings;
pub mod time;
mod verify;

pub use backups::{Backups, Pruned};
pub use chain::{RECOVERED, note_recovery};
pub use error::{Error, Result};
pub use key::Key;
pub use restore::{
    RestoreOptions, Restored, Selection, check_replaceable, half_restored, in_part_at, stop_restore,
};
pub use save::{KEPT_FOR, SaveOptions};
pub use set::{Kind, Set};
pub use verify::Checked;
