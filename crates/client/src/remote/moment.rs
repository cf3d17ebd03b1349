//! The read timestamp of a transaction or snapshot on a remote database.
//!
//! # Invariants
//! * All reads use one timestamp, which the first answer chooses. Concurrent reads wait for it a
//!   while, and are repeated if they have got another one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::Timestamp;
use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::timeout;
use types::{Result, TxnId};

use super::alive::Kept;
use super::{Boxed, Remote, as_asked};
use crate::keyspace::Keyspace;

/// How long reads wait for the first one. It may be that of a scan that is not polled any more.
const CHOICE_TIME: Duration = Duration::from_millis(100);

/// A read timestamp, chosen by the first read.
pub(crate) struct Moment {
    remote: Arc<Remote>,
    ts: OnceLock<Timestamp>,
    /// Held by the first read.
    choosing: Mutex<()>,
    /// Registers the timestamp with the server, so that the data stays readable however long it
    /// takes.
    pub(super) kept: OnceLock<Kept>,
    /// Any server with a copy may answer reads.
    is_nearby: bool,
    /// The start of a name that the program has chosen. The commit needs the past from there on.
    named_at: Option<Timestamp>,
}

impl Moment {
    /// Returns a moment whose timestamp the first read will choose.
    pub(crate) fn unchosen(remote: Arc<Remote>) -> Moment {
        let (ts, choosing, kept) = Default::default();
        Moment { remote, ts, choosing, kept, is_nearby: false, named_at: None }
    }

    /// Returns a moment with a given timestamp.
    pub(crate) fn at(remote: Arc<Remote>, ts: Timestamp) -> Moment {
        let kept = OnceLock::from(Kept::new(&remote, ts, ts));
        Moment { ts: ts.into(), kept, ..Moment::unchosen(remote) }
    }

    /// Says under which name its transaction will commit.
    pub(crate) fn named(self, name: Option<TxnId>) -> Moment {
        Moment { named_at: name.map(|name| name.start), ..self }
    }

    /// Has reads be answered by the server in use, and not by the leader of the shard.
    pub(crate) fn nearby(self) -> Moment {
        Moment { is_nearby: true, ..self }
    }

    /// Returns a key's value with its commit timestamp.
    pub(crate) fn read_key<'a>(
        &'a self,
        keyspace: &'a Keyspace,
        key: Bytes,
    ) -> Boxed<'a, Result<Option<(Timestamp, Bytes)>>> {
        Box::pin(async move {
            let remote = &self.remote;
            match self.is_nearby {
                true => self.read(|ts| remote.get_from(None, keyspace, key.clone(), ts)).await,
                false => self.read(|ts| remote.get(keyspace, key.clone(), ts)).await,
            }
        })
    }

    pub(crate) fn remote(&self) -> &Arc<Remote> {
        &self.remote
    }

    /// Returns the timestamp, if it is chosen. It is 0 if nothing had been committed by then.
    pub(crate) fn timestamp(&self) -> Option<Timestamp> {
        self.ts.get().copied()
    }

    /// The same for requests, in which 0 would mean the newest.
    pub(crate) fn get(&self) -> Option<Timestamp> {
        self.timestamp().map(as_asked)
    }

    /// Runs a read at the timestamp. `read` takes the timestamp, or 0 for the newest, and returns
    /// the one that was read at.
    pub(crate) async fn read<T, F>(&self, mut read: impl FnMut(Timestamp) -> F) -> Result<T>
    where
        F: Future<Output = Result<(T, Timestamp)>>,
    {
        let choosing = match self.get() {
            Some(_) => None,
            None => timeout(CHOICE_TIME, self.choosing.lock()).await.ok(),
        };
        let ts = match self.get() {
            Some(ts) => ts,
            None => {
                let (value, own) = read(Timestamp::ZERO).await?;
                let ts = *self.ts.get_or_init(|| own);
                self.kept.get_or_init(|| Kept::new(&self.remote, self.named_at.unwrap_or(ts), ts));
                if ts == own {
                    return Ok(value);
                }
                as_asked(ts)
            }
        };
        drop(choosing);
        Ok(read(ts).await?.0)
    }

    /// Registers the id with the server, which then keeps the locks and the data at the timestamp.
    pub(super) fn keep_as(&mut self, id: TxnId, read_ts: Timestamp) {
        match self.kept.get() {
            Some(kept) if kept.id == id => kept.moved_to(read_ts),
            _ => self.kept = OnceLock::from(Kept::known(&self.remote, id, read_ts)),
        }
    }

    /// Moves to the timestamp at which a transaction has got its locks.
    pub(super) fn move_to(&mut self, id: TxnId, read_ts: Timestamp) {
        self.ts = read_ts.into();
        self.keep_as(id, read_ts);
    }

    /// Returns the timestamp, after choosing it if nothing was read yet.
    pub(crate) fn choose(&self) -> Boxed<'_, Result<Timestamp>> {
        Box::pin(async move {
            self.read(|ts| async move {
                Ok(((), if ts == Timestamp::ZERO { self.remote.now().await? } else { ts }))
            })
            .await?;
            Ok(self.timestamp().unwrap_or_default())
        })
    }
}
