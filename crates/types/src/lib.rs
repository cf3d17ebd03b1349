//! What a program sees of a transaction, whether the database is in its process or across a
//! network: errors, options, ids and outcomes, the reads and writes that are buffered until the
//! commit, and what a watch returns. Needs no engine and no network.

#![forbid(unsafe_code)]

pub mod check;
mod emptied;
mod error;
pub mod file_url;
mod options;
mod read_set;
pub mod record;
mod reports;
mod retry;
mod sorted;
pub mod storage;
mod value;
mod write_set;

pub use emptied::Emptied;
pub use error::{Conflict, Error, KeyspaceName, Result, Touched};
pub use options::{Durability, Isolation, KeyspaceOptions, PORT, check_keyspace_name};
pub use read_set::ReadSet;
pub use record::{Outcome, TxnId};
pub use reports::{Change, ChangeSet, ChangedRow, Checkpoint, Hold, Verified, WatchFrom};
pub use retry::Retry;
pub use value::{Direction, Value};
pub use write_set::{Savepoint, WriteSet};
