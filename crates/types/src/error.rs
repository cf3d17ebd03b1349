//! Errors of transactions, and what the caller should do next.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base::{KeyRange, KeyspaceId, Timestamp, key, quantity, text};
use bytes::Bytes;
use thiserror::Error;

use crate::record::TxnId;

/// The result of a database operation.
pub type Result<T> = std::result::Result<T, Error>;

/// An error, cheap to clone. [`Error::is_retryable`] tells whether running the transaction again
/// may succeed.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum Error {
    /// A conflicting transaction committed first. Nothing of this one was written.
    #[error("{0}")]
    Conflict(Box<Conflict>),
    /// Transactions waited for each other's locks, and this one was the youngest of them.
    #[error(
        "deadlock over {}: this transaction was the youngest of {parties} that waited for each \
         other and was rolled back; run it again",
        KeyName { keyspace, key }
    )]
    Deadlock {
        /// The keyspace of the key.
        keyspace: KeyspaceName,
        /// The key that this transaction waited for.
        key: Bytes,
        /// Number of transactions in the cycle.
        parties: usize,
    },
    /// The requested timestamp is older than what is kept.
    #[error(
        "timestamp {asked} is older than what is kept (from {oldest}): read a later one, or open \
         the database with a longer retention"
    )]
    TooOld {
        /// The requested timestamp.
        asked: Timestamp,
        /// The oldest timestamp that can be read.
        oldest: Timestamp,
    },
    /// The requested timestamp is newer than the newest commit.
    #[error(
        "timestamp {asked} lies in the future: the newest commit is {newest}; use that one or an \
         earlier one"
    )]
    InTheFuture {
        /// The requested timestamp.
        asked: Timestamp,
        /// The newest timestamp that can be read.
        newest: Timestamp,
    },
    /// The state at the requested age is unknown, because the system's clock was set back since
    /// then: earlier commits have timestamps of the wrong clock.
    #[error("it is not known what was there {} ago: {}", quantity::show(*asked), set_back(*since))]
    ClockSetBack {
        /// The requested age.
        asked: Duration,
        /// How long ago the clock was set back, or that was noticed. Smaller ages are known.
        since: Duration,
    },
    /// A key, value, transaction, name or label is longer than its limit. Nothing was written.
    #[error("the {what} has {bytes} bytes, {limit} are allowed: {advice}")]
    TooLarge {
        /// What is too large: "key", "value", "transaction".
        what: Cow<'static, str>,
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
        /// What to do.
        advice: Cow<'static, str>,
    },
    /// Committed data cannot be written to tables, and the memory for it is full. Nothing was
    /// written.
    #[error(
        "{used} of {budget} bytes of memory wait to be written to the disk, and it takes nothing \
         ({cause}): reads go on, and writes will once the disk does"
    )]
    MemoryFull {
        /// Bytes that wait to be written.
        used: usize,
        /// The memory budget in bytes.
        budget: usize,
        /// Why they cannot be written.
        cause: String,
    },
    /// The transaction with this id was aborted by a call that settled its outcome.
    #[error(
        "the transaction was given up by whoever asked how it had ended: nothing was written, and \
         nothing will be under its name; run it again under a new one"
    )]
    GivenUp,
    /// A write was tried in a read-only transaction.
    #[error("the transaction is read-only: begin one that may write")]
    ReadOnly,
    /// The transaction already failed, for example by a conflict or deadlock, and cannot continue.
    #[error("the transaction failed before and can only be rolled back: begin a new one")]
    Finished,
    /// The value is not what the operation needs.
    #[error("{}: {what}", KeyName { keyspace, key })]
    WrongValue {
        /// The keyspace of the key.
        keyspace: KeyspaceName,
        /// The key.
        key: Bytes,
        /// What was found and what was needed.
        what: String,
    },
    /// A bulk load found existing rows in its range. Nothing was loaded.
    #[error(
        "{} is in the range of the bulk load, which fills empty ranges only: delete what is there, \
         load into another keyspace, or write the rows in transactions",
        KeyName { keyspace, key }
    )]
    NotEmpty {
        /// The keyspace of the key.
        keyspace: KeyspaceName,
        /// The first existing key.
        key: Bytes,
    },
    /// The name cannot be used for a keyspace.
    #[error("{name:?} cannot name a keyspace: {what}")]
    BadKeyspaceName {
        /// The name.
        name: String,
        /// What is wrong with it.
        what: Cow<'static, str>,
    },
    /// The savepoint belongs to another transaction, or was rolled back over.
    #[error("this savepoint is gone: it was rolled back over, or belongs to another transaction")]
    NoSuchSavepoint,
    /// `transact` gave up after too many attempts.
    #[error(
        "gave up after {}; the last one: {last}{}",
        text::count((*attempts).into(), "attempt"),
        advice_after(last)
    )]
    AttemptsExhausted {
        /// How often the closure ran.
        attempts: u32,
        /// The error of the last attempt.
        last: Box<Error>,
    },
    /// The program's own reason to roll back, from inside `transact`.
    #[error("{0}")]
    Aborted(Arc<dyn std::error::Error + Send + Sync>),
    /// The watch was stopped.
    #[error("the watch was stopped: begin another one after its position to go on without a gap")]
    Stopped,
    /// An argument or option cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// An error of the disk, or of the data on it.
    #[error(transparent)]
    Storage(Arc<crate::storage::Error>),
    /// There is no keyspace with this name, in a database served by another process.
    #[error("there is no keyspace {name:?} on the server: open it before it is used")]
    NoSuchKeyspace {
        /// The name.
        name: String,
    },
    /// The caller has no right to do this, or is not known to the server.
    #[error("{0}")]
    Denied(String),
    /// The transaction writes and touches several shards of a cluster, some of whose nodes run an
    /// older program. Nothing was written.
    #[error(
        "the transaction touches {}, and a node of the cluster has a program that cannot commit in \
         several shards: upgrade all nodes, or write in one of the shards until then",
        Shards(shards)
    )]
    SeveralShards {
        /// The numbers of the shards.
        shards: Vec<u64>,
    },
    /// The server is overloaded. Nothing has happened.
    #[error(
        "the server has too much to do ({what}): nothing has happened, try again in {} ms",
        retry_after.as_millis()
    )]
    Busy {
        /// What is overloaded.
        what: String,
        /// How long to wait before trying again.
        retry_after: Duration,
    },
    /// A server cannot be reached, or cannot serve this now. Nothing has happened, unless the text
    /// says so of a change of users or of the cluster.
    #[error("{address}: {what}")]
    Unreachable {
        /// The server's address.
        address: String,
        /// What went wrong, and what to do.
        what: String,
    },
    /// The reply to a commit was lost, and its outcome could not be determined in time.
    #[error(
        "it is not known whether the transaction took place ({what}): ask for its outcome by its \
         name when the server can be reached again"
    )]
    OutcomeUnknown {
        /// The transaction's id, to ask for its outcome.
        id: TxnId,
        /// What went wrong.
        what: String,
    },
    /// The transaction committed, but its result was lost: it is too large for something on the
    /// way, or cannot be computed again.
    #[error(
        "the transaction took place at {timestamp}, but its answer did not get through ({what}): \
         do not run it again, read what it wrote"
    )]
    AnswerLost {
        /// The commit timestamp.
        timestamp: Timestamp,
        /// What went wrong.
        what: String,
    },
    /// The server failed, because of a disk error or a bug. Its log has the details.
    #[error("the server failed: {what}")]
    Server {
        /// The server's error message.
        what: String,
    },
}

/// Returns what helps a transaction that has failed like this again and again.
fn advice_after(last: &Error) -> &'static str {
    match last.as_conflict().map(|conflict| &conflict.touched) {
        Some(Touched::Scanned(_)) => ", in a transaction that begins with `lock_range`",
        _ => "",
    }
}

impl Error {
    /// Wraps the program's own reason to roll back a transaction.
    pub fn abort(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Aborted(Arc::from(reason.into()))
    }

    /// Returns true if nothing was written, and running the transaction again from its start may
    /// succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Error::Conflict(_) | Error::Deadlock { .. })
    }

    /// Adds the names of keyspaces. A conflict over the lifetime of a key becomes one over that
    /// key, which the program knows and can lock.
    pub fn with_names(mut self, name_of: impl Fn(KeyspaceId) -> Option<Arc<str>>) -> Error {
        if let Error::Conflict(conflict) = &mut self
            && !matches!(conflict.touched, Touched::Scanned(_))
            && let Some((id, own)) = key::of_lifetime_row(&conflict.key)
            && name_of(conflict.keyspace.id).as_deref() == Some(key::LIFETIMES)
        {
            conflict.key = conflict.key.slice_ref(own);
            conflict.keyspace = KeyspaceName { id, name: None };
        }
        let keyspace = match &mut self {
            Error::Conflict(conflict) => &mut conflict.keyspace,
            Error::Deadlock { keyspace, .. }
            | Error::WrongValue { keyspace, .. }
            | Error::NotEmpty { keyspace, .. } => keyspace,
            _ => return self,
        };
        keyspace.name = keyspace.name.take().or_else(|| name_of(keyspace.id));
        self
    }

    /// Returns the conflict, if this is one.
    pub fn as_conflict(&self) -> Option<&Conflict> {
        match self {
            Error::Conflict(conflict) => Some(conflict),
            Error::AttemptsExhausted { last, .. } => last.as_conflict(),
            _ => None,
        }
    }

    /// Returns true if the cause is a full disk, here or on a server, or memory that is full
    /// because nothing can be written.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Error::Storage(error) => error.is_disk_full(),
            Error::MemoryFull { cause, .. } => crate::storage::blames_full_disk(cause),
            Error::Server { what } => crate::storage::blames_full_disk(what),
            Error::AttemptsExhausted { last, .. } => last.is_disk_full(),
            _ => false,
        }
    }

    /// Returns true if the cause is a damaged file, here or on a server.
    pub fn is_damage(&self) -> bool {
        matches!(self.as_storage(), Some(crate::storage::Error::Damaged { .. }))
    }

    /// Returns the storage failure, if this is one.
    pub fn as_storage(&self) -> Option<&crate::storage::Error> {
        match self {
            Error::Storage(error) => Some(error),
            _ => None,
        }
    }
}

impl From<crate::storage::Error> for Error {
    fn from(error: crate::storage::Error) -> Error {
        Error::Storage(Arc::new(error))
    }
}

fn set_back(since: Duration) -> String {
    let (when, less) = match since.as_millis() {
        0..1000 => ("just now".to_string(), String::new()),
        _ => {
            let since = quantity::show(since);
            (format!("{since} ago"), format!("ask for less than {since}, or "))
        }
    };
    format!(
        "the system's clock was found to be set back {when}, so the timestamps of earlier commits \
         do not tell their age; {less}name the timestamp of a commit, or wait until this is longer \
         ago"
    )
}

/// A keyspace in an error message: its name, or its number if the name is unknown.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyspaceName {
    /// The number.
    pub id: KeyspaceId,
    /// The name.
    pub name: Option<Arc<str>>,
}

impl fmt::Display for KeyspaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => f.write_str(name),
            None => write!(f, "keyspace {}", self.id.number()),
        }
    }
}

impl fmt::Debug for KeyspaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The numbers of shards in a message.
struct Shards<'a>(&'a [u64]);

impl fmt::Display for Shards<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((last, others)) = self.0.split_last() else {
            return f.write_str("several shards");
        };
        f.write_str("the shards ")?;
        for (at, shard) in others.iter().enumerate() {
            write!(f, "{}{shard}", if at == 0 { "" } else { ", " })?;
        }
        write!(f, " and {last}")
    }
}

/// Longest key shown in a message, in characters: enough to recognise it on one line.
const SHOWN_CHARS_MAX: usize = 60;

struct KeyName<'a> {
    keyspace: &'a KeyspaceName,
    key: &'a Bytes,
}

impl fmt::Display for KeyName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.keyspace, text::escape_short(self.key, SHOWN_CHARS_MAX))
    }
}

/// Why a transaction could not commit, and which transaction won.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The keyspace of the key.
    pub keyspace: KeyspaceName,
    /// The key that the winner wrote. Over a network, a key of kilobytes is shortened if this
    /// transaction only scanned a range with it, and then ends in "… (12000 bytes)".
    pub key: Bytes,
    /// How this transaction had used the key.
    pub touched: Touched,
    /// The winner's label, if it had one and is recent enough to be remembered.
    pub winner: Option<Arc<str>>,
    /// The winner's commit timestamp. That of `read_ts` if there was no winner: the commit took too
    /// long, and was given up so that others did not have to wait for it; or a server has ended the
    /// transaction with its locks.
    pub winner_ts: Timestamp,
    /// This transaction's read timestamp.
    pub read_ts: Timestamp,
}

/// How the losing transaction had used the key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Touched {
    /// It wrote the key.
    Wrote,
    /// It read the key.
    Read,
    /// It scanned this range of the keyspace's keys, which contains the key.
    Scanned(KeyRange),
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conflict { keyspace, key, touched, winner, winner_ts, read_ts } = self;
        write!(f, "conflict on {}: ", KeyName { keyspace, key })?;
        if winner_ts == read_ts && *touched == Touched::Read && winner.is_none() {
            return write!(f, "the server has given up the transaction's locks; run it again");
        }
        if winner_ts == read_ts {
            return write!(f, "the commit took too long, and others waited for it; run it again");
        }
        match touched {
            Touched::Wrote => write!(f, "written here and by ")?,
            Touched::Read => write!(f, "read here and written by ")?,
            Touched::Scanned(KeyRange { start, end }) => {
                let short = |key| text::escape_short(key, SHOWN_CHARS_MAX);
                let end = end.as_ref().map(|end| short(end)).unwrap_or_default();
                write!(f, "in the range {}..{end} scanned here, written by ", short(start))?;
            }
        }
        match winner {
            Some(label) => write!(f, "transaction {label:?}")?,
            None => write!(f, "another transaction")?,
        }
        write!(f, " at {winner_ts}, after this one began reading at {read_ts}; run it again")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_that_was_given_up_names_no_winner() {
        let mut conflict = Conflict {
            keyspace: KeyspaceName { id: base::KeyspaceId(7), name: Some("users".into()) },
            key: "ada".into(),
            touched: Touched::Wrote,
            winner: None,
            winner_ts: Timestamp::from_raw(9),
            read_ts: Timestamp::from_raw(7),
        };
        assert!(conflict.to_string().contains("another transaction at 9"), "{conflict}");
        conflict.winner_ts = conflict.read_ts;
        let said = "conflict on users/ada: the commit took too long, and others waited for it; run \
                    it again";
        assert_eq!(conflict.to_string(), said);
    }
}
