//! Locks and leases: the server's part of a transaction's state.
//!
//! A call waits for locks as a task, which takes some memory but no thread. However many calls
//! wait, the transaction that holds the locks can therefore continue. If its client disconnects, a
//! call leaves the queue and releases the locks of its transaction.

use std::sync::atomic::Ordering;
use std::task::Context;
use std::time::Duration;

use base::limits::LABEL_BYTES_MAX;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use holm::{Error, Keyspace, Result, Transaction, TxnId};
use prost::Message;
use protocol::{check_items, v1};
use transaction::check::check_locked_ranges;

use super::reading::{Answer, check_key, key_range};
use super::{Call, Service, txn_id};
use crate::sessions::LockCall;

/// Memory for a key or range in the read set, besides its bytes.
const READ_BYTES: usize = 72;

/// What a call locks, in this order.
struct Wanted {
    ranges: Vec<(Keyspace, KeyRange)>,
    keys: Vec<(Keyspace, Bytes)>,
    /// False if the answer leaves the values out.
    has_values: bool,
}

impl Service {
    pub(super) async fn lock(
        &self,
        mut request: v1::LockKeysRequest,
        call: &mut Call,
    ) -> Result<v1::LockKeysResponse> {
        // It is kept, listed and logged. Only a commit refuses a long one, as on a directory.
        request.label.truncate(request.label.floor_char_boundary(LABEL_BYTES_MAX));
        if request.is_precedence {
            return self.host.precedences.hear(&request);
        }
        let id = txn_id(request.id)?;
        if !request.has_locks {
            call.give_way(&self.host, &request).await?;
        }
        let count = request.keys.iter().map(|keys| keys.keys.len()).sum();
        check_items("keys", count)?;
        call.items = count as u64;
        call.label.clone_from(&request.label);
        let mut keys = Vec::with_capacity(count);
        for v1::Keys { keyspace, keys: of_it } in &request.keys {
            let keyspace = self.keyspace(keyspace)?;
            for key in of_it {
                check_key(key)?;
                call.bytes_in += key.len() as u64;
                keys.push((keyspace.clone(), key.clone()));
            }
        }
        check_locked_ranges(request.ranges.len())?;
        let ranges = request.ranges.iter().map(|v1::LockedRange { keyspace, range }| {
            Ok((self.keyspace(keyspace)?, key_range(range.as_ref())?))
        });
        let ranges = ranges.collect::<Result<_>>()?;
        let wanted = Wanted { ranges, keys, has_values: !request.without_values };
        call.bytes_in += request.ranges.iter().map(Message::encoded_len).sum::<usize>() as u64;
        // Reserved first, so that a transaction keeps its locks if there is no memory.
        let room = self.hold(call.bytes_in as usize)?;
        let remembered = bytes_read(&request.reads) + call.bytes_in as usize + count * READ_BYTES;
        let memory = self.host.semaphores.request_bytes.enter(remembered)?;
        let answer = Answer::new(&self.host.semaphores.response_bytes);
        let number = self.host.counts.takes.fetch_add(1, Ordering::Relaxed);
        let call_of_it = LockCall {
            number: request.number,
            anew: request.anew,
            may_reuse_id: request.may_reuse_id,
            lease: (request.lease_ms > 0).then(|| Duration::from_millis(request.lease_ms.into())),
        };
        let mut taken = self.sessions.take(id, number, call_of_it)?;
        let locked = taken.locked.take();
        let mut txn = self.to_lock(id, &request, locked)?;
        let waited = self.take_locks(call, &mut txn, &wanted).await;
        let pass = match waited.and_then(|()| self.host.semaphores.waiting_threads.enter(1)) {
            Ok(pass) => pass,
            Err(error) => {
                if matches!(error, Error::Busy { .. }) {
                    taken.put_back(txn, memory)?;
                }
                return Err(error);
            }
        };
        let locking = self.for_client(pass, call, move |interrupt| {
            let _room = room;
            txn.set_interrupt(interrupt.clone());
            let locked = lock_all(&mut txn, &wanted, answer);
            if interrupt.is_set() {
                return Err(Error::Finished);
            }
            if matches!(locked, Ok(_) | Err(Error::Busy { .. })) {
                taken.put_back(txn, memory)?;
            }
            locked
        });
        let (response, answer) = locking.await?;
        call.keep(answer);
        Ok(response)
    }

    /// Waits for locks, without a thread.
    async fn take_locks(
        &self,
        call: &mut Call,
        txn: &mut Transaction,
        wanted: &Wanted,
    ) -> Result<()> {
        for (keyspace, range) in &wanted.ranges {
            let lock = |txn: &mut Transaction, cx: &mut Context<'_>| {
                txn.poll_lock_range(keyspace, range, cx)
            };
            self.wait_for_locks(call, txn, lock).await?;
        }
        for (keyspace, key) in &wanted.keys {
            let lock =
                |txn: &mut Transaction, cx: &mut Context<'_>| txn.poll_lock(keyspace, key, cx);
            self.wait_for_locks(call, txn, lock).await?;
        }
        Ok(())
    }

    /// Returns the transaction that is to lock more keys, with its complete read set.
    fn to_lock(
        &self,
        id: TxnId,
        request: &v1::LockKeysRequest,
        locked: Option<Box<Transaction>>,
    ) -> Result<Box<Transaction>> {
        let read_ts = Timestamp::from_raw(request.read_ts);
        // The client may have lost a reply with a newer read timestamp. What it read before must
        // then be checked from its own read timestamp.
        let is_usable = |txn: &Transaction| txn.read_timestamp() <= read_ts;
        let locked = locked.filter(|txn| read_ts == Timestamp::ZERO || is_usable(txn));
        let mut txn = match locked {
            Some(mut txn) => {
                // A lock in another shard may have moved it forward. Those here stay held.
                txn.skip_to(read_ts)?;
                txn
            }
            None => {
                let mut builder = self.transaction(Some(id), &request.label);
                if request.age != 0 {
                    builder = builder.age(Timestamp::from_raw(request.age));
                }
                Box::new(match request.read_ts {
                    0 => builder.begin(),
                    _ => builder.begin_at(read_ts)?,
                })
            }
        };
        self.note_reads(&mut txn, &request.reads, request.has_read)?;
        Ok(txn)
    }

    pub(super) fn keep(&self, request: &v1::KeepAliveRequest) -> Result<v1::KeepAliveResponse> {
        check_report(request)?;
        if self.place.shard <= node::FIRST_SHARD {
            self.sessions.keep_watches(&self.db, &request.watch_positions);
        }
        let is_alive = request.transactions.iter().map(|live| {
            let id = txn_id(live.id)?;
            // The first shard keeps old versions for all.
            if self.place.shard > node::FIRST_SHARD && !self.sessions.has(&id) {
                return Ok(true);
            }
            self.sessions.is_alive(id, || {
                let read_ts = self.snapshot(live.read_ts)?.timestamp();
                // Its commit looks for an earlier one from the start of its id on.
                self.db.keep_past(id.start.min(read_ts)).or_else(|_| self.db.keep_past(read_ts))
            })
        });
        // Collected before errors are checked, so that a refused one does not stop later renewals.
        let is_alive: Vec<_> = is_alive.collect();
        Ok(v1::KeepAliveResponse { is_alive: is_alive.into_iter().collect::<Result<_>>()? })
    }

    pub(super) fn forget(&self, request: &v1::RollbackRequest) -> Result<v1::RollbackResponse> {
        self.sessions.roll_back(&txn_id(request.id)?);
        Ok(v1::RollbackResponse {})
    }
}

/// Refuses a report of too many transactions or watches.
pub(crate) fn check_report(report: &v1::KeepAliveRequest) -> Result<()> {
    check_items("transactions", report.transactions.len())?;
    check_items("watches", report.watch_positions.len())
}

/// Returns the approximate memory for a read set, in bytes.
fn bytes_read(reads: &[v1::ReadSet]) -> usize {
    let keys = reads.iter().flat_map(|read| &read.keys).map(|key| key.len() + READ_BYTES);
    let ranges = reads
        .iter()
        .flat_map(|read| &read.ranges)
        .map(|range| range.start.len() + range.end.as_ref().map_or(0, Bytes::len) + READ_BYTES);
    keys.chain(ranges).sum()
}

/// Reads keys whose locks are held.
fn lock_all(
    txn: &mut Transaction,
    wanted: &Wanted,
    mut answer: Answer,
) -> Result<(v1::LockKeysResponse, Answer)> {
    for (keyspace, range) in &wanted.ranges {
        txn.lock_unread(keyspace, range)?;
    }
    for (keyspace, key) in &wanted.keys {
        txn.get_for_update(keyspace, key)?;
    }
    // Read after all are locked, since each lock may have moved the read timestamp.
    let mut values = Vec::with_capacity(wanted.keys.len());
    for (keyspace, key) in &wanted.keys {
        let value = if wanted.has_values { txn.get(keyspace, key)? } else { None };
        answer.add(value.as_ref().map_or(0, Bytes::len))?;
        values.push(v1::MaybeValue { value });
    }
    Ok((v1::LockKeysResponse { read_ts: txn.read_timestamp().raw(), values }, answer))
}
