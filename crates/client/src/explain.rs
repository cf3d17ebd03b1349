//! What is known of a conflict or a deadlock beyond its [`Error`], whose fields are the same for
//! all programs and cannot become more.

use std::fmt;
use std::sync::Arc;

use types::Error;

use crate::database::{Database, Target};

/// An error with its shard or its cycle. It prints as the error, followed by those.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Explained {
    /// The error.
    pub error: Error,
    /// The shard of a conflict, if the database is in several. If the commit took too long, it is
    /// the shard that was waited for.
    pub shard: Option<u64>,
    /// The transactions of a deadlock, the ended one first. Each waited for a lock of the next one.
    /// A server names up to 16.
    pub cycle: Vec<Waiter>,
}

/// A transaction of a deadlock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiter {
    /// Its label, if it has one.
    pub label: Option<Arc<str>>,
    /// The shard in which it waited, if the database is in several.
    pub shard: Option<u64>,
}

impl fmt::Display for Explained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.error)?;
        if let Some(shard) = self.shard {
            write!(f, " (shard {shard})")?;
        }
        for (position, Waiter { label, shard }) in self.cycle.iter().enumerate() {
            f.write_str(if position == 0 { " (each waited for the next: " } else { ", " })?;
            match label {
                Some(label) => write!(f, "{label:?}")?,
                None => f.write_str("one without a label")?,
            }
            if let Some(shard) = shard {
                write!(f, " in shard {shard}")?;
            }
        }
        f.write_str(if self.cycle.is_empty() { "" } else { ")" })
    }
}

impl Database {
    /// Adds its shard to a conflict, and its cycle to a deadlock. Other errors stay as they are.
    ///
    /// No server is asked. Call it at once: a server's last 1,024 such errors are remembered, and a
    /// directory's last 16 deadlocks. Of deadlocks over one key it tells the newest.
    pub fn explain(&self, error: &Error) -> Explained {
        let cause = match error {
            Error::AttemptsExhausted { last, .. } => last,
            other => other,
        };
        let (shard, cycle) = match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => (None, cycle_in(db, cause)),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.losses.find(cause),
        };
        Explained { error: error.clone(), shard, cycle }
    }
}

#[cfg(feature = "embedded")]
fn cycle_in(db: &holm::Db, error: &Error) -> Vec<Waiter> {
    let Error::Deadlock { keyspace, key, parties } = error else { return Vec::new() };
    let is_it = |cycle: &Vec<holm::Deadlocked>| {
        let is_ended = |it: &holm::Deadlocked| it.keyspace.id == keyspace.id && it.key == key;
        cycle.len() == *parties && cycle.first().is_some_and(is_ended)
    };
    let cycle = db.deadlocks().into_iter().map(|it| it.cycle).rfind(is_it).unwrap_or_default();
    cycle.into_iter().map(|it| Waiter { label: it.label, shard: None }).collect()
}
