//! A transaction on a remote database. The client holds its state, buffers its reads and writes,
//! and sends both in one commit.
//!
//! # Invariants
//! * Reads enter the read set before the caller sees their result: a key at once, a range as far as
//!   rows were taken from it.

mod checks;
mod locks;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::buckets::BUCKET_BYTES;
use base::key::{self, PREFIX_BYTES};
use base::range::prefix_end;
use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::Bytes;
use protocol::error::complete;
use protocol::lifetimes::{self, LIFETIMES};
use protocol::v1;
use tokio::time::{Instant, sleep};
use types::check::{check_key, check_label, check_lifetime_key, check_value};
use types::{Conflict, Durability, Error, KeyspaceName, Result, Savepoint, Touched, TxnId};
use types::{Emptied, ReadSet, WriteSet};

use super::moment::Moment;
use super::nodes::Node;
use super::{Boxed, Remote, to_wire};
use crate::keyspace::Keyspace;
use crate::scan::Scan;
use crate::transaction::Settings;

/// How often a commit in several shards is sent under a new name, after it was given up for an
/// older transaction. Each time there is one fewer of those.
pub(super) const GIVEN_UP_MAX: u32 = 64;

/// The buffered reads and writes.
#[derive(Default)]
pub(crate) struct Gathered {
    pub(crate) reads: ReadSet,
    /// True once something was read that `reads` does not contain.
    has_unlisted: bool,
    pub(crate) writes: WriteSet,
    pub(crate) emptied: Emptied,
}

pub(crate) struct Transaction {
    settings: Settings,
    moment: Moment,
    gathered: Mutex<Gathered>,
    locked: locks::Locked,
    /// Number of lock calls sent.
    lock_calls: u32,
    /// True if the last one has failed or was given up, so that it is unknown what is locked.
    is_lock_unanswered: bool,
    /// Whether the server can confirm reads apart from a lock call, once that was asked.
    server_confirms: Option<bool>,
    is_finished: bool,
    /// The error that has finished it, if the call was dropped before it could return that.
    untold: Option<Error>,
    /// True if keys were given lifetimes.
    has_lifetimes: bool,
    /// When the server is next asked whether this transaction can still commit; `None` unless it is
    /// to fail early and has written.
    check_at: Mutex<Option<Instant>>,
}

impl Transaction {
    pub(crate) fn new(remote: Arc<Remote>, settings: Settings) -> Transaction {
        Transaction {
            moment: Moment::unchosen(remote).named(settings.id),
            settings,
            gathered: Mutex::default(),
            locked: locks::Locked::default(),
            lock_calls: 0,
            is_lock_unanswered: false,
            server_confirms: None,
            is_finished: false,
            untold: None,
            has_lifetimes: false,
            check_at: Mutex::default(),
        }
    }

    pub(crate) fn moment(&self) -> &Moment {
        &self.moment
    }

    pub(crate) fn gathered(&self) -> MutexGuard<'_, Gathered> {
        self.gathered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn gathered_mut(&mut self) -> &mut Gathered {
        self.gathered.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn check_open(&self) -> Result<()> {
        if self.is_finished { Err(self.untold.clone().unwrap_or(Error::Finished)) } else { Ok(()) }
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        self.check_open()?;
        if self.settings.read_only { Err(Error::ReadOnly) } else { Ok(()) }
    }

    pub(crate) fn get<'a>(
        &'a self,
        keyspace: &'a Keyspace,
        key: &'a [u8],
    ) -> Boxed<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            self.check_open()?;
            let key = Bytes::from(keyspace.id_in(self.moment.remote())?.encode(key));
            check_key(&key)?;
            if let Some(own) = self.gathered().writes.get(&key) {
                return Ok(own.clone());
            }
            let (remote, user_key) = (self.moment.remote(), key.slice(PREFIX_BYTES..));
            let read = self.moment.read(|ts| remote.get(keyspace, user_key.clone(), ts));
            let (checked, found) = tokio::join!(self.check_early(), read);
            checked?;
            let found = found?;
            match self.settings.tracks_reads() {
                true => self.gathered().reads.add_point(key),
                false => self.gathered().has_unlisted = true,
            }
            Ok(found.map(|(_, value)| value))
        })
    }

    /// Adds a range of engine keys to the read set.
    pub(crate) fn note_scanned(&self, range: KeyRange) {
        match self.settings.tracks_reads() {
            true => {
                let reads = &mut self.gathered().reads;
                reads.add_range(range);
                reads.fit_ranges();
            }
            false => self.gathered().has_unlisted = true,
        }
    }

    pub(crate) fn write(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<()> {
        self.check_writable()?;
        let prefix = keyspace.id_in(self.moment.remote())?.prefix();
        self.begin_checks();
        let has_lifetimes = self.has_lifetimes;
        let Gathered { writes, emptied, .. } = self.gathered_mut();
        if keyspace.buckets().is_some() {
            writes.count_longer(prefix, BUCKET_BYTES);
        }
        // The earlier lifetime was that of the earlier value.
        let lifetime = has_lifetimes.then(|| lifetime_row(keyspace, key));
        let lifetime = lifetime.filter(|row| writes.get(row).is_some_and(Option::is_some));
        let (key, value) = match value {
            None => (Bytes::from([&prefix[..], key].concat()), None),
            Some(value) => {
                let (key, value) = writes.copy(&prefix, key, value);
                emptied.cut(&key);
                (key, Some(value))
            }
        };
        check_key(&key)?;
        check_value(value.as_ref().map_or(0, Bytes::len))?;
        let deleted = value.is_none().then(|| key.clone());
        writes.write(key, value)?;
        deleted.inspect(|key| emptied.join(key));
        lifetime.map_or(Ok(()), |row| writes.write(row, None))
    }

    pub(crate) async fn set_lifetime(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        lifetime: Duration,
    ) -> Result<bool> {
        check_lifetime_key(key)?;
        let Some(value) = self.get(keyspace, key).await? else { return Ok(false) };
        // Written with the lifetime, so that both have one timestamp.
        self.all_or_none(|txn| {
            txn.write(keyspace, key, Some(&value))?;
            let row = lifetime_row(keyspace, key);
            txn.gathered_mut().writes.write(row, Some(lifetimes::to_text(lifetime).into()))
        })?;
        self.has_lifetimes = true;
        Ok(true)
    }

    /// Deletes the keys of a range, and returns their number.
    pub(crate) fn delete_range<'a>(
        &'a mut self,
        keyspace: &'a Keyspace,
        range: KeyRange,
    ) -> Boxed<'a, Result<u64>> {
        Box::pin(async move {
            // Fails before anything is read.
            self.check_writable()?;
            let (mut keys, mut bytes) = (Vec::new(), 0);
            let source = crate::scan::Source::Remote(super::scan::Source::Transaction(self));
            let mut rows = Scan::new(source, keyspace, range).keys_only();
            // More are refused below, and may be more than the memory takes.
            while bytes <= base::limits::TRANSACTION_BYTES_MAX
                && let Some(row) = rows.try_next().await?
            {
                bytes += row.key().len();
                keys.push(row.into_parts().0);
            }
            drop(rows);
            self.all_or_none(|txn| keys.iter().try_for_each(|key| txn.write(keyspace, key, None)))?;
            Ok(keys.len() as u64)
        })
    }

    /// Takes back what `write` has written if it fails.
    fn all_or_none(&mut self, write: impl FnOnce(&mut Transaction) -> Result<()>) -> Result<()> {
        let before = self.savepoint();
        let written = write(self);
        let Gathered { writes, emptied, .. } = self.gathered_mut();
        if written.is_err() {
            emptied.clear();
            writes.rollback_to(before)?;
        }
        writes.release(before);
        written
    }

    pub(crate) fn savepoint(&mut self) -> Savepoint {
        self.gathered_mut().writes.savepoint()
    }

    pub(crate) fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        self.check_open()?;
        self.gathered_mut().emptied.clear();
        self.gathered_mut().writes.rollback_to(savepoint)
    }

    pub(crate) fn may_have_locks(&self) -> bool {
        !self.locked.is_empty() || self.is_lock_unanswered
    }

    /// Returns all locked, read and written keys, and the bounds of the scanned ranges.
    fn own_keys(&self) -> Vec<Bytes> {
        let gathered = self.gathered();
        let written = gathered.writes.entries().map(|(key, _)| key);
        let ends =
            gathered.reads.ranges().iter().flat_map(|KeyRange { start, end }| {
                [Some(start), end.as_ref()].into_iter().flatten()
            });
        let all =
            self.locked.keys().iter().chain(gathered.reads.points()).chain(written).chain(ends);
        all.map(|key| key.slice(PREFIX_BYTES.min(key.len())..)).collect()
    }

    fn keys_to_wire(&self, key: &Bytes) -> Result<v1::Keys> {
        let (id, _) = key::decode(key).ok_or(Error::Finished)?;
        let keys = vec![key.slice(PREFIX_BYTES..)];
        Ok(v1::Keys { keyspace: self.name_of(id), keys })
    }

    /// Commits; returns the commit timestamp.
    pub(crate) fn commit(mut self) -> Boxed<'static, Result<Timestamp>> {
        Box::pin(async move {
            self.check_open()?;
            self.is_finished = true;
            let remote = self.moment.remote().clone();
            let read_ts = self.moment.get();
            if self.gathered().writes.is_empty() {
                let timestamp = self.moment.timestamp();
                // The server only needs to be told if the transaction holds locks.
                self.rollback().await;
                return Ok(timestamp.unwrap_or(remote.newest()));
            }
            check_label(self.settings.label.as_deref())?;
            // A server releases the locks in the shards that a commit touches. The write of a
            // locked key may have been taken back.
            for key in self.locked.keys() {
                let mut gathered = self.gathered();
                if !gathered.writes.contains(key) {
                    gathered.reads.add_point(key.clone());
                }
            }
            // The server knows the locks under this id.
            let mut kept = self.moment.kept.take();
            let held = kept.as_ref().filter(|_| self.may_have_locks()).map(|kept| kept.id);
            let mut id = match self.settings.id.or(held) {
                Some(id) => id,
                None => remote.new_name().await?,
            };
            let answer_at = |ts: Timestamp| v1::CommitResponse { commit_ts: ts.raw(), pause_ms: 0 };
            let (mut was_renamed, mut given_up) = (false, 0);
            // Quiet shards would date the commit by its reads and its name, which may be older.
            let is_later = |seen: &Timestamp| read_ts.is_some_and(|it| it.max(id.start) < *seen);
            let after_ts = Some(remote.seen()).filter(is_later).unwrap_or_default().raw();
            let answer = loop {
                // The program may have used its own name before. What was given up takes two
                // rounds, which no shard refuses for a split or for the age of the name.
                let mut is_first = self.settings.id.is_none() && given_up == 0;
                let send = |node: &Node| {
                    let is_first = std::mem::take(&mut is_first);
                    let request =
                        v1::CommitRequest { is_first, after_ts, ..self.to_wire(id, read_ts) };
                    let (asked, txn) = (node.ask(request), &self);
                    async move { asked.await.map_err(|status| complete(status, || txn.own_keys())) }
                };
                let mut pending = remote.begin_call("commit");
                pending.allow_for(self.gathered().writes.memory_bytes());
                let answer = remote.commit(pending, (id, self.anchor()), send, answer_at).await;
                let answer = answer.map_err(|error| match error {
                    // The server has aborted it, and the answer that said why was lost.
                    Error::GivenUp if self.settings.id.is_none() => {
                        self.without_winner(read_ts.unwrap_or(id.start)).unwrap_or(error)
                    }
                    error => error,
                });
                let has_no_winner =
                    matches!(&answer, Err(Error::Conflict(it)) if it.winner_ts == it.read_ts);
                match remote.renamed(id, &answer) {
                    Some(new) if self.settings.id.is_none() && !was_renamed => {
                        if held.is_some() {
                            // Otherwise the transaction would wait for its own locks.
                            let _ = remote.roll_back(id).await;
                        }
                        (id, was_renamed) = (new, true);
                    }
                    // Nothing that it has read has changed. With the same start it keeps its age.
                    // One that had locks has lost them, and must not overtake their next holder.
                    _ if has_no_winner
                        && self.settings.id.or(held).is_none()
                        && given_up < GIVEN_UP_MAX =>
                    {
                        (id, given_up) = (remote.name_from(id.start), given_up + 1);
                    }
                    // The name is used up, so another attempt under it would end the same way.
                    _ if has_no_winner && self.settings.id.is_some() => break Err(Error::GivenUp),
                    _ => break answer,
                }
            };
            if matches!(answer, Err(Error::Conflict(_) | Error::Deadlock { .. }))
                && let Some(kept) = kept.take_if(|_| self.settings.id.and(held).is_some())
            {
                // Not in the background, where it could end the next attempt under this name.
                kept.end_by(remote.roll_back(id)).await;
            }
            let v1::CommitResponse { commit_ts, pause_ms } = answer.map_err(lifetimes::explain)?;
            let has_ended_locks = !self.is_lock_unanswered && self.locked.unfinished == 0;
            if let Some(kept) = kept.filter(|kept| kept.id == id && has_ended_locks) {
                kept.end_with_commit();
            }
            let commit_ts = remote.heard(commit_ts);
            rest(pause_ms).await;
            Ok(commit_ts)
        })
    }

    /// Returns the conflict of a commit that was given up.
    fn without_winner(&self, read_ts: Timestamp) -> Option<Error> {
        Some(self.given_up(self.first_written()?, Touched::Wrote, read_ts))
    }

    /// Returns a conflict without a winner, after which the transaction is run again.
    fn given_up(&self, (id, key): (KeyspaceId, Bytes), touched: Touched, at: Timestamp) -> Error {
        Error::Conflict(Box::new(Conflict {
            keyspace: KeyspaceName { id, name: Some(self.name_of(id).into()) },
            key,
            touched,
            winner: None,
            winner_ts: at,
            read_ts: at,
        }))
    }

    /// Discards all writes; returns once the locks are released.
    pub(crate) fn rollback(mut self) -> Boxed<'static, ()> {
        Box::pin(async move {
            let kept = self.moment.kept.take();
            if let Some(kept) = kept.filter(|_| self.may_have_locks()) {
                let id = kept.id;
                // If the call fails, the locks expire with their lease.
                kept.end_by(self.moment.remote().roll_back(id)).await;
            }
        })
    }

    fn to_wire(&self, id: TxnId, read_ts: Option<Timestamp>) -> v1::CommitRequest {
        // The outcome of a name that the program has chosen is asked for by this alone.
        let anchored = self.settings.id.is_none() || self.anchor().is_some();
        let gathered = self.gathered();
        v1::CommitRequest {
            route: None,
            id: Some(to_wire(id)),
            read_ts: read_ts.unwrap_or_default().raw(),
            reads: self.reads_to_wire(&gathered.reads),
            writes: self.writes_to_wire(&gathered.writes),
            durability: durability_to_wire(self.settings.durability),
            label: self.settings.label.as_deref().unwrap_or_default().to_string(),
            has_read: gathered.has_unlisted,
            anchored,
            is_first: false,
            has_locks: self.may_have_locks(),
            after_ts: 0,
        }
    }

    /// Returns the first key that the transaction writes, if it may ask for its outcome with that.
    fn anchor(&self) -> Option<v1::Anchor> {
        let (id, key) = self.first_written()?;
        let anchor = v1::Anchor { keyspace: self.name_of(id), key };
        // A program may repeat a commit under the name that `OutcomeUnknown` has told it.
        let is_repeated = |id| self.moment.remote().anchors.find(id).as_ref() == Some(&anchor);
        self.settings.id.is_none_or(is_repeated).then_some(anchor)
    }

    fn first_written(&self) -> Option<(KeyspaceId, Bytes)> {
        let gathered = self.gathered();
        let mut written = gathered.writes.entries().filter_map(|(key, _)| key::decode(key));
        let (id, key) = written.find(|(id, _)| *id != KeyspaceId::CATALOGUE)?;
        Some((id, Bytes::copy_from_slice(key)))
    }

    fn name_of(&self, id: KeyspaceId) -> String {
        if id == KeyspaceId::CATALOGUE {
            return LIFETIMES.to_string();
        }
        let name = self.moment.remote().name_of(id);
        name.as_deref().unwrap_or_default().to_string()
    }

    /// Groups the writes by keyspace, which is their order already.
    fn writes_to_wire(&self, writes: &WriteSet) -> Vec<v1::WriteSet> {
        let mut sets: Vec<(KeyspaceId, v1::WriteSet)> = Vec::new();
        for (key, value) in writes.entries() {
            let Some((id, _)) = key::decode(key) else { continue };
            if sets.last().is_none_or(|(last, _)| *last != id) {
                let writes = Vec::with_capacity(writes.len().min(64));
                sets.push((id, v1::WriteSet { keyspace: self.name_of(id), writes }));
            }
            if let Some((_, set)) = sets.last_mut() {
                let (key, value) = (key.slice(PREFIX_BYTES..), value.clone());
                set.writes.push(v1::Write { key, value });
            }
        }
        sets.into_iter().map(|(_, set)| set).collect()
    }

    fn reads_to_wire(&self, reads: &ReadSet) -> Vec<v1::ReadSet> {
        let mut sets: Vec<(KeyspaceId, v1::ReadSet)> = Vec::new();
        let set_of = |sets: &mut Vec<(KeyspaceId, v1::ReadSet)>, id| match sets
            .binary_search_by_key(&id, |(known, _)| *known)
        {
            Ok(at) => at,
            Err(at) => {
                let keyspace = self.name_of(id);
                sets.insert(at, (id, v1::ReadSet { keyspace, ..Default::default() }));
                at
            }
        };
        for key in reads.points() {
            let Some((id, _)) = key::decode(key) else { continue };
            let at = set_of(&mut sets, id);
            sets[at].1.keys.push(key.slice(PREFIX_BYTES..));
        }
        for range in reads.ranges() {
            for (id, range) in by_keyspace(range) {
                let at = set_of(&mut sets, id);
                sets[at].1.ranges.push(range);
            }
        }
        sets.into_iter().map(|(_, set)| set).collect()
    }
}

/// Returns the key under which the lifetime of a key is kept among the writes. Clients do not write
/// to the catalogue, so its number is free for these rows.
fn lifetime_row(keyspace: &Keyspace, key: &[u8]) -> Bytes {
    KeyspaceId::CATALOGUE.encode(&lifetimes::row_key(keyspace.name(), key)).into()
}

/// Splits a range of engine keys at the borders of keyspaces, since adjacent ranges that cover
/// whole keyspaces are merged into one.
fn by_keyspace(range: &KeyRange) -> Vec<(KeyspaceId, v1::KeyRange)> {
    let mut parts = Vec::new();
    let mut start = range.start.clone();
    while let Some((id, _)) = key::decode(&start) {
        let first = start.slice(PREFIX_BYTES..);
        let next = prefix_end(&id.prefix()).map(Bytes::from);
        match (&range.end, next) {
            (Some(end), Some(next)) if *end >= next => {
                parts.push((id, v1::KeyRange { start: first, end: None }));
                if *end == next {
                    break;
                }
                start = next;
            }
            (Some(end), _) => {
                let end = Some(end.slice(PREFIX_BYTES.min(end.len())..));
                parts.push((id, v1::KeyRange { start: first, end }));
                break;
            }
            (None, _) => {
                parts.push((id, v1::KeyRange { start: first, end: None }));
                break;
            }
        }
    }
    parts
}

pub(crate) fn durability_to_wire(durability: Option<Durability>) -> i32 {
    let wire = match durability {
        None => v1::Durability::Default,
        Some(Durability::Sync) => v1::Durability::Sync,
        Some(Durability::Buffered) => v1::Durability::Buffered,
        Some(Durability::None) => v1::Durability::None,
    };
    wire.into()
}

/// Sleeps for the pause that a server with a slow disk asks for.
pub(crate) async fn rest(pause_ms: u32) {
    if pause_ms > 0 {
        sleep(Duration::from_millis(pause_ms.into())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_where_keyspaces_end() {
        let shown = |range: &KeyRange| {
            let parts = by_keyspace(range).into_iter().map(|(id, range)| {
                let range = KeyRange { start: range.start, end: range.end };
                format!("{}:{range}", id.0)
            });
            parts.collect::<Vec<_>>().join(" ")
        };
        let of = |id, range: KeyRange| KeyspaceId(id).range(&range);
        assert_eq!(shown(&of(1, ("a".."b").into())), "1:a..b");
        assert_eq!(shown(&of(1, ("a"..).into())), "1:a..");
        let mut reads = ReadSet::default();
        reads.add_range(of(1, ("x"..).into()));
        reads.add_range(of(2, (..).into()));
        reads.add_range(of(3, (.."c").into()));
        assert_eq!(reads.ranges().len(), 1);
        assert_eq!(shown(&reads.ranges()[0]), "1:x.. 2:.. 3:..c");
    }
}
