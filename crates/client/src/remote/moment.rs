//! The read timestamp of a transaction or snapshot on a remote database.
//!
//! # Invariants
//! * All reads use one timestamp, which the first answer chooses. Concurrent reads wait for it.

use std::sync::{Arc, OnceLock};

use base::Timestamp;
use bytes::Bytes;
use tokio::sync::OnceCell;
use types::{Error, Result, TxnId};

use super::alive::Kept;
use super::{Boxed, Remote};
use crate::keyspace::Keyspace;

/// A read timestamp, chosen by the first read.
pub(crate) struct Moment {
    remote: Arc<Remote>,
    ts: OnceCell<Timestamp>,
    /// Registers the timestamp with the server, so that the data stays readable however long it
    /// takes.
    pub(super) kept: OnceLock<Kept>,
    /// Any server with a copy may answer reads.
    is_nearby: bool,
}

impl Moment {
    /// Returns a moment whose timestamp the first read will choose.
    pub(crate) fn unchosen(remote: Arc<Remote>) -> Moment {
        Moment { remote, ts: OnceCell::new(), kept: OnceLock::new(), is_nearby: false }
    }

    /// Returns a moment with a given timestamp.
    pub(crate) fn at(remote: Arc<Remote>, ts: Timestamp) -> Moment {
        let kept = OnceLock::from(Kept::new(&remote, ts));
        Moment { remote, ts: OnceCell::new_with(Some(ts)), kept, is_nearby: false }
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
                true => self.read(|ts| remote.get_from(None, keyspace, key, ts)).await,
                false => self.read(|ts| remote.get(keyspace, key, ts)).await,
            }
        })
    }

    pub(crate) fn remote(&self) -> &Arc<Remote> {
        &self.remote
    }

    /// Returns the timestamp, if it is chosen.
    pub(crate) fn get(&self) -> Option<Timestamp> {
        self.ts.get().copied()
    }

    /// Runs a read at the timestamp. `read` takes the timestamp, or 0 for the newest, and returns
    /// the one that was read at.
    pub(crate) async fn read<T, F>(&self, read: impl FnOnce(Timestamp) -> F) -> Result<T>
    where
        F: Future<Output = Result<(T, Timestamp)>>,
    {
        if let Some(ts) = self.ts.get() {
            return Ok(read(*ts).await?.0);
        }
        let (mut read, mut first) = (Some(read), None);
        let chosen = self.ts.get_or_try_init(async || {
            let read = read.take().expect("a moment is chosen once");
            let (value, ts) = read(Timestamp::ZERO).await?;
            first = Some(value);
            Ok::<_, Error>(ts)
        });
        let ts = *chosen.await?;
        match (first, read) {
            (Some(value), _) => {
                self.kept.get_or_init(|| Kept::new(&self.remote, ts));
                Ok(value)
            }
            // A concurrent read has chosen the timestamp.
            (None, Some(read)) => Ok(read(ts).await?.0),
            (None, None) => Err(Error::Finished),
        }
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
        self.ts = OnceCell::new_with(Some(read_ts));
        self.keep_as(id, read_ts);
    }

    /// Returns the timestamp, after choosing it if nothing was read yet.
    pub(crate) fn choose(&self) -> Boxed<'_, Result<Timestamp>> {
        Box::pin(async move {
            self.read(|ts| async move {
                let ts = if ts == Timestamp::ZERO { self.remote.now().await? } else { ts };
                Ok((ts, ts))
            })
            .await
        })
    }
}
