//! The locks that a transaction takes on a server.
//!
//! If a locked key has changed, the read timestamp moves forward, which is right only if all that
//! was read is the same there. So the reads go with each lock call. With many reads and many locks
//! that would take quadratic time, and they are sent only after a move:
//!
//! ```text
//!   LockKeys without reads ─► not moved ─► done
//!                          └► moved ─► Check ─► the same ─► done
//!                                            ├► changed  ─► Conflict
//!                                            └► unknown  ─► LockKeys with the reads, anew
//! ```

use std::collections::BTreeSet;

use base::key::{self, PREFIX_BYTES};
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use protocol::{NODE_LEASE_MS, v1};
use types::check::{check_key, check_locked_ranges, check_range};
use types::{Error, Result, Touched, TxnId};

use super::{Gathered, Transaction};
use crate::keyspace::Keyspace;
use crate::remote::{Boxed, to_wire};

/// How often a lock call under a name of the program is repeated after a late call or rollback of
/// an earlier attempt has ended it.
const OVERTAKEN_MAX: usize = 5;

/// More than how often one lock call is sent.
const SENT_MAX: u32 = 1 << 12;

/// Memory of the reads that go with a lock call. Some fifty keys cost less than a second call.
const SENT_READS_BYTES_MAX: usize = 4 << 10;

/// Locks for which all reads are sent anyway: asking whether they may be left out takes a call.
const FEW_LOCKS: usize = 8;

/// What one call locks.
enum Wanted {
    /// An engine key.
    Key(Bytes),
    /// A range, and its first engine key.
    Range(v1::LockedRange, Bytes),
}

impl Wanted {
    fn key(&self) -> Option<&Bytes> {
        if let Wanted::Key(key) = self { Some(key) } else { None }
    }

    fn range(&self) -> Option<&v1::LockedRange> {
        if let Wanted::Range(range, _) = self { Some(range) } else { None }
    }
}

/// The locked keys of a transaction, as engine keys, and its locked ranges.
#[derive(Default)]
pub(super) struct Locked {
    in_order: Vec<Bytes>,
    sorted: BTreeSet<Bytes>,
    ranges: Vec<v1::LockedRange>,
    /// Number of calls that have not ended, and may have left locks in any shard.
    pub(super) unfinished: usize,
}

impl Locked {
    pub(super) fn is_empty(&self) -> bool {
        self.in_order.is_empty() && self.ranges.is_empty() && self.unfinished == 0
    }

    /// Returns the keys in the order of locking.
    pub(super) fn keys(&self) -> &[Bytes] {
        &self.in_order
    }

    fn add(&mut self, wanted: Wanted) {
        match wanted {
            Wanted::Key(key) if self.sorted.insert(key.clone()) => self.in_order.push(key),
            Wanted::Range(range, _) if !self.ranges.contains(&range) => self.ranges.push(range),
            _ => {}
        }
    }

    /// Returns the keys with the wanted one, unless it is among them.
    fn keys_and<'k>(&'k self, wanted: &'k Wanted) -> impl Iterator<Item = &'k Bytes> {
        self.in_order.iter().chain(wanted.key().filter(|key| !self.sorted.contains(*key)))
    }

    /// The same for ranges.
    fn ranges_and<'r>(&'r self, wanted: &'r Wanted) -> impl Iterator<Item = &'r v1::LockedRange> {
        self.ranges.iter().chain(wanted.range().filter(|range| !self.ranges.contains(range)))
    }
}

impl Transaction {
    /// Locks a key and returns its newest value. If the key has changed since the read timestamp,
    /// that moves forward, provided that nothing that was read has changed.
    pub(crate) fn get_for_update<'a>(
        &'a mut self,
        keyspace: &'a Keyspace,
        key: &'a [u8],
    ) -> Boxed<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            self.check_writable()?;
            let key = Bytes::from(keyspace.id_in(self.moment.remote())?.encode(key));
            check_key(&key)?;
            let value = self.lock_or_end(Wanted::Key(key.clone())).await?;
            let gathered = self.gathered_mut();
            if let Some(own) = gathered.writes.get(&key) {
                return Ok(own.clone());
            }
            gathered.reads.add_point(key);
            Ok(value)
        })
    }

    /// Locks a range, and moves the read timestamp forward in the same way.
    pub(crate) fn lock_range<'a>(
        &'a mut self,
        keyspace: &'a Keyspace,
        range: KeyRange,
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            self.check_writable()?;
            let keys = keyspace.id_in(self.moment.remote())?.range(&range);
            check_range(&range)?;
            if range.is_empty() {
                return Ok(());
            }
            let range = Some(v1::KeyRange { start: range.start, end: range.end });
            let locked = v1::LockedRange { keyspace: keyspace.name().into(), range };
            let wanted = Wanted::Range(locked, keys.start.clone());
            check_locked_ranges(self.locked.ranges_and(&wanted).count())?;
            self.locked.unfinished += 1;
            self.lock_or_end(wanted).await?;
            self.locked.unfinished -= 1;
            self.gathered_mut().reads.add_range(keys);
            Ok(())
        })
    }

    /// Takes a lock; returns the value of a key. An error ends the transaction.
    async fn lock_or_end(&mut self, wanted: Wanted) -> Result<Option<Bytes>> {
        let locked = self.lock(&wanted).await.inspect_err(|_| {
            // The server has rolled the transaction back, or it is unknown which keys are
            // locked.
            self.is_finished = true;
            *self.gathered() = Gathered::default();
        });
        // It may still have locks, and the program may keep the transaction around. If the server
        // has not answered, dropping `kept` tells it in the background.
        if let Err(error) = &locked
            && !self.locked.is_empty()
            && let Some(kept) = self.moment.kept.take()
            && (error.is_retryable() || matches!(error, Error::TooOld { .. } | Error::Denied(_)))
        {
            let id = kept.id;
            self.untold = Some(error.clone());
            kept.end_by(self.moment.remote().roll_back(id)).await;
            self.untold = None;
        }
        let value = locked?;
        self.locked.add(wanted);
        Ok(value)
    }

    async fn lock(&mut self, wanted: &Wanted) -> Result<Option<Bytes>> {
        let remote = self.moment.remote().clone();
        let read_ts = self.moment.get();
        // This call replaces the locks of a dropped one only in the shards that it asks.
        self.locked.unfinished += usize::from(self.is_lock_unanswered);
        let id = match (self.settings.id, self.moment.kept.get()) {
            (Some(id), _) => id,
            (None, Some(kept)) => kept.id,
            (None, None) => remote.new_name().await?,
        };
        if self.settings.id.is_some() && self.lock_calls == 0 {
            remote.until_rolled_back(id).await;
        }
        // From here on, the transaction must be reported to the server.
        self.moment.keep_as(id, read_ts.unwrap_or(id.start));
        let has_many = self.leaves_reads_out().await;
        let (mut locked_at, mut value) = self.ask_for_lock(id, wanted, !has_many).await?;
        if let Some(read_ts) = read_ts.filter(|read_ts| has_many && *read_ts < locked_at) {
            match self.confirm_reads(read_ts, locked_at).await {
                Ok(true) => {}
                Err(conflict @ Error::Conflict(_)) => return Err(conflict),
                // Another server, or one that cannot tell now.
                _ => (locked_at, value) = self.ask_for_lock(id, wanted, true).await?,
            }
        }
        self.is_lock_unanswered = false;
        self.moment.move_to(id, locked_at);
        Ok(value)
    }

    /// Returns true if there are many reads and locks, and the server can confirm reads later.
    async fn leaves_reads_out(&mut self) -> bool {
        let has_many = self.locked.keys().len() >= FEW_LOCKS
            && self.gathered().reads.memory_bytes() > SENT_READS_BYTES_MAX;
        if let (true, None, Some(ts)) = (has_many, self.server_confirms, self.moment.get()) {
            let answer = self.confirm_reads(ts, ts).await;
            self.server_confirms = Some(matches!(answer, Ok(true) | Err(Error::Conflict(_))));
        }
        self.server_confirms == Some(true)
    }

    /// Returns a timestamp at which the key has its newest value, and that value. The call counts
    /// as unanswered until the transaction has moved there.
    async fn ask_for_lock(
        &mut self,
        id: TxnId,
        wanted: &Wanted,
        sends_reads: bool,
    ) -> Result<(Timestamp, Option<Bytes>)> {
        let (remote, read_ts) = (self.moment.remote().clone(), self.moment.get());
        let mut request = self.lock_request(id, read_ts, wanted)?;
        if sends_reads {
            request.reads = self.reads_to_wire(&self.gathered().reads);
        }
        // If this call is given up, the server ends the locks, and remembers its numbers.
        let was_unanswered = std::mem::replace(&mut self.is_lock_unanswered, true);
        self.lock_calls = self.lock_calls.saturating_add(SENT_MAX);
        // Each of them was in a request before.
        let all = || {
            let keys = self.locked.keys_and(wanted).filter_map(|key| self.keys_to_wire(key).ok());
            (self.locked.ranges_and(wanted).cloned().collect(), keys.collect())
        };
        if was_unanswered {
            ((request.ranges, request.keys), request.anew) = (all(), true);
        }
        let (Wanted::Key(key) | Wanted::Range(_, key)) = wanted;
        let own = || [self.own_keys(), vec![key.slice(PREFIX_BYTES..)]].concat();
        let given_up = || -> Result<Error> {
            let (keyspace, _) = key::decode(key).ok_or(Error::Finished)?;
            let key = (keyspace, key::user_key(key));
            Ok(self.given_up(key, Touched::Read, read_ts.unwrap_or(id.start)))
        };
        let mut repeats = 0..if request.may_reuse_id { OVERTAKEN_MAX } else { 0 };
        let answer = loop {
            match remote.lock_keys(&mut request, &all, &own).await {
                Err(Error::Finished) if repeats.next().is_some() => {
                    ((request.ranges, request.keys), request.anew) = (all(), true);
                }
                // Its lease has ended, or the answer with its conflict was lost.
                Err(Error::Finished) if !request.may_reuse_id => break Err(given_up()?),
                // A repetition asks for all locks with their values, which may not fit in one call.
                Err(Error::TooLarge { .. } | Error::Invalid(_)) if request.keys.len() > 1 => {
                    break Err(given_up()?);
                }
                answer => break answer,
            }
        };
        self.lock_calls = request.number;
        let v1::LockKeysResponse { read_ts, values } = answer?;
        Ok((remote.heard(read_ts), value_of(&self.keys_to_wire(key)?, &request.keys, values)))
    }

    fn lock_request(
        &self,
        id: TxnId,
        read_ts: Option<Timestamp>,
        wanted: &Wanted,
    ) -> Result<v1::LockKeysRequest> {
        let (gathered, may_reuse_id) = (self.gathered(), self.settings.id.is_some());
        Ok(v1::LockKeysRequest {
            route: None,
            id: Some(to_wire(id)),
            read_ts: read_ts.unwrap_or_default().raw(),
            keys: wanted
                .key()
                .map(|key| self.keys_to_wire(key))
                .into_iter()
                .collect::<Result<_>>()?,
            ranges: wanted.range().into_iter().cloned().collect(),
            reads: Vec::new(),
            has_read: gathered.has_unlisted,
            age: self.settings.age.unwrap_or_default().raw(),
            label: self.settings.label.as_deref().unwrap_or_default().to_string(),
            number: self.lock_calls,
            // The rollback of an earlier attempt may not have arrived.
            anew: may_reuse_id && self.lock_calls == 0,
            only_held: false,
            without_values: false,
            is_precedence: false,
            has_locks: self.lock_calls > 0,
            lease_ms: if self.moment.remote().options.local.is_some() { NODE_LEASE_MS } else { 0 },
            may_reuse_id,
        })
    }
}

/// Returns the value of a key among the locked ones. After a lost answer, the request lists all
/// locked keys of the transaction in order, so the key may be at any position.
fn value_of(key: &v1::Keys, locked: &[v1::Keys], values: Vec<v1::MaybeValue>) -> Option<Bytes> {
    let at = locked.iter().position(|of| of == key)?;
    values.into_iter().nth(at)?.value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_locked_again_has_its_own_value_after_a_lost_answer() {
        let keys = |key: &'static str| v1::Keys { keyspace: "k".into(), keys: vec![key.into()] };
        let value = |value: &'static str| v1::MaybeValue { value: Some(value.into()) };
        let locked = [keys("a"), keys("b")];
        let values = vec![value("1"), value("2")];
        assert_eq!(value_of(&locked[0], &locked, values.clone()), Some("1".into()));
        assert_eq!(value_of(&locked[1], &locked, values), Some("2".into()));
    }
}
