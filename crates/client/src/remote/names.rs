//! Names of transactions: the ids under which they commit at most once, and where their outcomes
//! are recorded.
//!
//! Where a database is split into shards, an outcome is recorded beside the first key that the
//! transaction writes, its anchor. A program that asks for the outcome of a transaction knows only
//! the id. So the client remembers the anchors of those whose outcome it could not find out.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::Timestamp;
use protocol::v1;
use types::{Error, Result, TxnId};

use super::Remote;

/// Maximum age of the timestamp in a new transaction id: a third of the shortest retention of a
/// server, since a server refuses ids that are past its retention.
const NAME_AGE_MAX: Duration = Duration::from_secs(20);

/// Memory for anchors, in bytes: some hundred thousand, for all the commits that an outage meets.
const ANCHOR_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };

/// The anchors of transactions whose outcome is unknown.
#[derive(Default)]
pub(super) struct Anchors(Mutex<Remembered>);

#[derive(Default)]
struct Remembered {
    /// The oldest first.
    by_id: BTreeMap<(Timestamp, u64, u64), v1::Anchor>,
    bytes: usize,
}

fn bytes_of(anchor: &v1::Anchor) -> usize {
    2 * size_of::<(TxnId, v1::Anchor)>() + anchor.keyspace.len() + anchor.key.len()
}

impl Anchors {
    pub(super) fn remember(&self, id: TxnId, anchor: v1::Anchor) {
        // The key would keep the buffer of its transaction.
        let anchor = v1::Anchor { key: anchor.key.to_vec().into(), ..anchor };
        let mut all = self.lock();
        all.bytes += bytes_of(&anchor);
        let mut dropped = all.by_id.insert((id.start, id.home, id.nonce), anchor);
        loop {
            all.bytes -= dropped.as_ref().map_or(0, bytes_of);
            if all.bytes <= ANCHOR_BYTES_MAX {
                return;
            }
            dropped = all.by_id.pop_first().map(|(_, anchor)| anchor);
        }
    }

    pub(super) fn find(&self, id: TxnId) -> Option<v1::Anchor> {
        self.lock().by_id.get(&(id.start, id.home, id.nonce)).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, Remembered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Remote {
    /// Makes a transaction id that is unique across all clients.
    pub(crate) async fn new_name(&self) -> Result<TxnId> {
        let heard = Duration::from_millis(self.heard_ms.load(Ordering::Relaxed));
        if self.began.elapsed().saturating_sub(heard) > NAME_AGE_MAX {
            Box::pin(self.now()).await?;
        }
        Ok(self.name_from(self.newest()))
    }

    /// Makes a change that writes no key of a client, and so has no anchor, under a new id.
    pub(super) async fn under_plain_name<A, F: Future<Output = Result<A>>>(
        &self,
        change: impl Fn(TxnId) -> F,
    ) -> Result<A> {
        // No longer one that servers recognise as that of a client.
        let plain = |id: TxnId| TxnId { home: id.home ^ 1 << 63, ..id };
        let id = self.new_name().await?;
        let answer = change(plain(id)).await;
        match self.renamed(id, &answer) {
            Some(new) => change(plain(new)).await,
            None => answer,
        }
    }

    pub(super) fn name_from(&self, start: Timestamp) -> TxnId {
        TxnId { start, home: self.home, nonce: self.next_number() }
    }

    /// Returns a new id for a transaction that was refused because its id is older than the shards
    /// of the database, or than a recovery. It has not committed under the old one, and never
    /// will.
    pub(crate) fn renamed<A>(&self, id: TxnId, answer: &Result<A>) -> Option<TxnId> {
        match answer {
            Err(Error::TooOld { asked, oldest }) if *asked == id.start => {
                Some(self.name_from(self.newest().max(*oldest)))
            }
            _ => None,
        }
    }

    /// Returns a number that no other call returns.
    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the last thousand could be settled.
    #[test]
    fn anchors_are_forgotten_by_their_memory_and_the_oldest_first() {
        let (anchors, id) =
            (Anchors::default(), |nonce| TxnId { start: Timestamp::ZERO, home: 1, nonce });
        let anchor = v1::Anchor { keyspace: "k".into(), key: "a".into() };
        (0..10_000)
            .chain(9000..10_000)
            .for_each(|nonce| anchors.remember(id(nonce), anchor.clone()));
        let kept = ANCHOR_BYTES_MAX / bytes_of(&anchor);
        assert!(kept > 2000);
        for nonce in 0..10_000 {
            assert_eq!(anchors.find(id(nonce)).is_some(), nonce >= 10_000 - kept as u64);
        }
    }
}
