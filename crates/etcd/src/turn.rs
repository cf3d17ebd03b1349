//! Requests that change something, one after the other in one transaction.
//!
//! ```text
//!   the newest revision ─► request ─► request ─► … ─► write it back, with what is in no row
//!                                  │
//!                                  └─ refused: its writes are taken back
//! ```
//!
//! # Invariants
//! * A request that changes something has one revision more than the one before.
//! * The database's past has only the last change that a transaction makes to a key. Earlier ones
//!   are puts that it [lists](overwrites); any other second change waits for the next transaction.

pub(crate) mod admission;
mod compare;
mod leases;
mod overwrites;
mod ranges;

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;

use holm_client::Error;
use prost::Message;
use tonic::Status;

pub(crate) use self::compare::{holds, holds_for_none};
pub(crate) use self::leases::LOST_LEASE;
use self::overwrites::Overwrites;
use crate::access::{Access, Place, Values};
use crate::accounts::{Accounts, Change};
use crate::known::RANGE_BYTES_MAX;
use crate::login::Caller;
use crate::past::check_revision;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use crate::read::{record_of, user_key};
use crate::refusal;
use crate::row::{Deleted, Deletion, Head, Lease, Record, Revisions};
use crate::span::{Span, is_too_long, row_key};
use crate::store::{HEAD, Store, beside_head, read, write};

/// The shortest and the longest lease, in seconds.
pub(crate) const LEASE_MIN: i64 = 2;
const LEASE_MAX: i64 = 9_000_000_000;

/// Deletions of one transaction that are listed, in one row: so many fit, however long their keys
/// are. A request with more is alone in its transaction, whose deletions then all have its one
/// revision.
pub(crate) const DELETED_MAX: usize = 500;

/// A request, and its source.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) caller: Caller,
    pub(crate) ask: Ask,
}

/// What a client wants changed.
#[derive(Debug, Clone)]
pub(crate) enum Ask {
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(i64),
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke(i64),
    Renew(i64),
    /// Ends a lease, unless it was renewed since.
    Expire {
        id: i64,
        renewals: u64,
    },
    /// Changes users and roles.
    Change(Change),
    /// Has a lease list a key if the key has that lease, and only then.
    Reattach {
        lease: i64,
        key: Vec<u8>,
    },
    /// Says that this was done for all keys, in the history with this [`Head::replaced`].
    Reattached(i64),
}

impl Ask {
    /// Calls `each` for the rows that the answer may depend on, apart from ranges.
    pub(crate) fn each_row(&self, each: &mut impl FnMut(Place, Vec<u8>)) {
        match self {
            Ask::Put(request) => put_rows(request, each),
            Ask::Delete(request) if request.range_end.is_empty() => {
                each(Place::Rows, row_key(&request.key));
            }
            Ask::Txn(request) => txn_rows(request, each),
            Ask::Grant { id, .. } | Ask::Revoke(id) | Ask::Renew(id) | Ask::Expire { id, .. } => {
                each(Place::Leases, typed::encode(id));
            }
            Ask::Reattach { lease, key } => {
                each(Place::Rows, row_key(key));
                each(Place::Leases, typed::encode(lease));
            }
            Ask::Delete(_) | Ask::Compact(_) | Ask::Change(_) | Ask::Reattached(_) => {}
        }
    }
}

fn put_rows(request: &PutRequest, each: &mut impl FnMut(Place, Vec<u8>)) {
    each(Place::Rows, row_key(&request.key));
    if request.lease != 0 {
        each(Place::Leases, typed::encode(&request.lease));
    }
}

fn txn_rows(request: &TxnRequest, each: &mut impl FnMut(Place, Vec<u8>)) {
    use request_op::Request;
    for compare in request.compare.iter().filter(|compare| compare.range_end.is_empty()) {
        each(Place::Rows, row_key(&compare.key));
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestPut(put)) => put_rows(put, each),
            Some(Request::RequestTxn(inner)) => txn_rows(inner, each),
            Some(Request::RequestDeleteRange(delete)) if delete.range_end.is_empty() => {
                each(Place::Rows, row_key(&delete.key));
            }
            Some(Request::RequestRange(range)) if range.range_end.is_empty() => {
                each(Place::Rows, row_key(&range.key));
            }
            _ => {}
        }
    }
}

/// Calls `each` for the keys that a request may write, apart from ranges.
fn each_written(ask: &Ask, each: &mut dyn FnMut(&[u8])) {
    fn of_txn(request: &TxnRequest, each: &mut dyn FnMut(&[u8])) {
        for operation in request.success.iter().chain(&request.failure) {
            match &operation.request {
                Some(request_op::Request::RequestPut(put)) => each(&put.key),
                Some(request_op::Request::RequestDeleteRange(delete)) => each(&delete.key),
                Some(request_op::Request::RequestTxn(inner)) => of_txn(inner, each),
                _ => {}
            }
        }
    }
    match ask {
        Ask::Put(request) => each(&request.key),
        Ask::Delete(request) => each(&request.key),
        Ask::Txn(request) => of_txn(request, each),
        _ => {}
    }
}

/// What became of it.
#[derive(Debug, Clone)]
pub(crate) enum Reply {
    Put(PutResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    /// The revision.
    Done(i64),
    /// The revision and the lease, if it is there.
    Lease(i64, Option<Lease>),
}

/// Why a request ends early.
pub(crate) enum Stop {
    Refused(Status),
    Failed(Error),
    /// Something has to be read first.
    Unknown,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

impl From<refusal::Refusal> for Stop {
    fn from(refusal: refusal::Refusal) -> Stop {
        Stop::Refused(refusal.into())
    }
}

impl From<Status> for Stop {
    fn from(status: Status) -> Stop {
        Stop::Refused(status)
    }
}

type Done<T> = Result<T, Stop>;
type Later<'a, T> = Pin<Box<dyn Future<Output = Done<T>> + 'a>>;

/// One transaction, with the requests in it.
pub(crate) struct Turn<'t, A> {
    rows: A,
    store: &'t Store,
    /// The newest revision now, and when the transaction began.
    head: Head,
    began: Head,
    /// The accounts, once a request of this transaction has asked to change them.
    accounts: Option<Arc<Accounts>>,
    /// The last user who was admitted to each lease. It may write all keys of that, also those that
    /// it has attached since, so a run of its renewals checks them once.
    lease_users: HashMap<i64, String>,
    /// Keys that earlier requests have changed, and that the current one changes.
    changed: HashSet<Vec<u8>>,
    changing: Vec<Vec<u8>>,
    deleted: Vec<Deleted>,
    /// The keys that the current request has put where none was, and the order of that change.
    put_anew: HashMap<Vec<u8>, i64>,
    deletions: Vec<Deletion>,
    overwrites: Overwrites,
    /// Bytes of the answers to ranges. Requests for the same one have a copy each.
    range_bytes: usize,
    /// True if the last request is done in part. The next transaction goes on with it, before all
    /// others.
    is_partial: bool,
    /// Number of keys that are deleted in this transaction when their lease ends, at most.
    pub(crate) ended_max: usize,
}

impl<'t, A: Access> Turn<'t, A> {
    /// Begins a transaction.
    pub(crate) async fn begin(store: &'t Store, rows: A) -> Result<Turn<'t, A>, Stop> {
        let mut turn = Turn {
            rows,
            store,
            head: Head::default(),
            began: Head::default(),
            accounts: None,
            lease_users: HashMap::new(),
            changed: HashSet::new(),
            changing: Vec::new(),
            deleted: Vec::new(),
            put_anew: HashMap::new(),
            deletions: Vec::new(),
            overwrites: Overwrites::new((store.allows_overwrites)()),
            range_bytes: 0,
            is_partial: false,
            ended_max: usize::MAX,
        };
        if let Some(bytes) = turn.rows.get(Place::Revisions, &typed::encode(&HEAD)).await? {
            turn.head = read(&bytes)?;
            turn.began = turn.head;
        }
        Ok(turn)
    }

    /// Carries out a request; `None` if the next transaction has to do it, or to go on with it.
    pub(crate) async fn answer(&mut self, asked: &Asked) -> Done<Option<Result<Reply, Status>>> {
        let (mark, before, deletions) =
            (self.rows.mark(), self.deleted.len(), self.deletions.len());
        let overwritten = self.overwrites.rows.len();
        let is_blocked = self.overwrites.is_closed() && self.has_changed(&asked.ask);
        let is_full = before > DELETED_MAX || self.range_bytes >= RANGE_BYTES_MAX;
        if is_full || self.is_partial || is_blocked {
            return Ok(None);
        }
        let done = match self.admit(&asked.caller, &asked.ask).await {
            Ok(()) => self.carry_out(&asked.ask).await,
            Err(stop) => Err(stop),
        };
        self.drop_undone_deletions();
        let repeated = self.changing.iter().filter(|key| self.changed.contains(*key)).count();
        let is_again = repeated > self.overwrites.rows.len() - overwritten
            || self.deleted.len() > DELETED_MAX && !self.changed.is_empty();
        let reply = match done {
            Ok(_) if self.head.is_importing() && !self.changing.is_empty() => {
                Ok(Some(Err(refusal::IMPORTING.into())))
            }
            Ok(reply) if !is_again => {
                if !self.changing.is_empty() {
                    self.head.revision += 1;
                    self.changed.extend(self.changing.drain(..));
                }
                return Ok((!self.is_partial).then_some(Ok(reply)));
            }
            Ok(_) => {
                // So further requests for these keys are not evaluated in vain.
                self.overwrites.close();
                Ok(None)
            }
            Err(Stop::Refused(status)) => Ok(Some(Err(status))),
            Err(stop) => Err(stop),
        };
        self.rows.back_to(mark)?;
        self.deleted.truncate(before);
        self.deletions.truncate(deletions);
        self.overwrites.rows.truncate(overwritten);
        self.is_partial = false;
        self.changing.clear();
        reply
    }

    /// Forgets the deletions of keys that the current request has put afterwards: a key has one
    /// change in a revision, the last one.
    fn drop_undone_deletions(&mut self) {
        let (put, revision) = (std::mem::take(&mut self.put_anew), self.head.revision + 1);
        if !put.is_empty() {
            let is_undone = |it: &Deleted| put.get(&it.key).is_some_and(|order| *order > it.order);
            self.deleted.retain(|it| it.revision != revision || !is_undone(it));
        }
    }

    /// Returns true if a request may write a key that was changed already.
    fn has_changed(&self, ask: &Ask) -> bool {
        let mut has_changed = false;
        if !self.changed.is_empty() {
            each_written(ask, &mut |key| has_changed |= self.changed.contains(key));
        }
        has_changed
    }

    /// Writes the revisions of the transaction, and returns its rows.
    pub(crate) fn end(self) -> Result<A, Error> {
        let Turn { mut rows, head, began, deleted, deletions, overwrites, .. } = self;
        if head != began {
            rows.set(Place::Revisions, typed::encode(&HEAD), Some(write(&head)?))?;
        }
        if head.revision > began.revision {
            let first = typed::encode(&(began.revision as u64 + 1));
            let puts =
                Revisions { overwritten: overwrites.rows, ..Revisions::until(head.revision) };
            let revisions = match deleted.len() > DELETED_MAX {
                true => Revisions { deletions, ..puts },
                false => Revisions { deleted, ..puts },
            };
            rows.set(Place::Revisions, first, Some(write(&revisions)?))?;
        }
        Ok(rows)
    }

    async fn carry_out(&mut self, ask: &Ask) -> Done<Reply> {
        match ask {
            Ask::Put(request) => {
                // Outside a transaction, etcd reports a missing lease before a missing key.
                let names_both = request.ignore_value && request.lease != 0;
                if names_both && self.lease(request.lease).await?.is_none() {
                    return Err(refusal::LEASE_NOT_FOUND.into());
                }
                self.put(request).await.map(Reply::Put)
            }
            Ask::Delete(request) => self.delete(request).await.map(Reply::Delete),
            Ask::Txn(request) => {
                let before = self.rows.unknown();
                let path = self.choose(request).await?;
                // Else the other branch would be read, which may be much.
                self.know_since(before)?;
                let mut path = path.into_iter();
                let mut response = self.run(request, &mut path).await?;
                response.header = Some(header(self.revision_then()));
                Ok(Reply::Txn(response))
            }
            // etcd also accepts revision 0 before the first compaction.
            Ask::Compact(0) if self.head.compacted == 0 => Ok(Reply::Done(self.head.revision)),
            Ask::Compact(revision) => {
                if *revision <= self.head.compacted {
                    return Err(refusal::COMPACTED.into());
                }
                check_revision(self.head, *revision)?;
                self.head.compacted = *revision;
                // A full disk takes a small transaction only if it deletes something.
                self.rows.set(Place::Revisions, beside_head(), None)?;
                Ok(Reply::Done(self.head.revision))
            }
            Ask::Grant { id, ttl } => {
                if *ttl > LEASE_MAX {
                    return Err(refusal::LEASE_TOO_LONG.into());
                }
                if self.lease(*id).await?.is_some() {
                    return Err(refusal::LEASE_EXISTS.into());
                }
                let lease = Lease::new((*ttl).max(LEASE_MIN));
                self.rows.set(Place::Leases, typed::encode(id), Some(write(&lease)?))?;
                Ok(Reply::Lease(self.head.revision, Some(lease)))
            }
            Ask::Renew(id) => {
                let Some(lease) = self.live_lease(*id).await? else {
                    return Ok(Reply::Lease(self.head.revision, None));
                };
                let lease = Lease { renewals: lease.renewals.wrapping_add(1), ..lease };
                self.rows.set(Place::Leases, typed::encode(id), Some(write(&lease)?))?;
                Ok(Reply::Lease(self.head.revision, Some(lease)))
            }
            Ask::Revoke(id) => {
                if self.lease(*id).await?.is_none() {
                    return Err(refusal::LEASE_NOT_FOUND.into());
                }
                self.end_lease(*id).await?;
                Ok(Reply::Done(self.revision_then()))
            }
            Ask::Change(change) => {
                self.change_accounts(change).await?;
                Ok(Reply::Done(self.head.revision))
            }
            Ask::Reattach { lease, key } => {
                self.reattach(*lease, key).await?;
                Ok(Reply::Done(self.head.revision))
            }
            Ask::Reattached(history) => {
                if self.head.replaced == *history {
                    self.head.unmatched = 0;
                }
                Ok(Reply::Done(self.head.revision))
            }
            Ask::Expire { id, renewals } => {
                let lease = self.lease(*id).await?;
                let is_due = !self.head.is_as_imported()
                    && lease.is_some_and(|lease| lease.renewals == *renewals);
                if is_due {
                    self.end_lease(*id).await?;
                }
                Ok(Reply::Lease(self.revision_then(), lease.filter(|_| !is_due)))
            }
        }
    }

    /// Stops if something was not known that the rest depends on.
    fn know_since(&self, before: usize) -> Done<()> {
        if self.rows.unknown() > before { Err(Stop::Unknown) } else { Ok(()) }
    }

    /// Returns the revision once the current request is done.
    fn revision_then(&self) -> i64 {
        self.head.revision + i64::from(!self.changing.is_empty())
    }

    async fn record(&mut self, key: &[u8]) -> Done<Option<Record>> {
        if is_too_long(key) {
            return Ok(None);
        }
        let key = row_key(key);
        let row = self.rows.get(Place::Rows, &key).await?;
        Ok(row.map(|bytes| record_of(&key, &bytes)).transpose()?)
    }

    /// Returns the rows of a range, in order.
    async fn records(&mut self, span: &Span, values: Values) -> Done<Vec<(Vec<u8>, Record)>> {
        if span.is_single() {
            let record = self.record(&span.start).await?;
            return Ok(record.map(|record| (span.start.clone(), record)).into_iter().collect());
        }
        let mut found = Vec::new();
        if !span.is_empty() {
            for (key, value) in self.rows.scan((Place::Rows, span.rows(), values)).await? {
                found.push((user_key(&key)?, record_of(&key, &value)?));
            }
        }
        Ok(found)
    }

    async fn put(&mut self, request: &PutRequest) -> Done<PutResponse> {
        if is_too_long(&request.key) {
            return Err(refusal::REQUEST_TOO_LARGE.into());
        }
        let old = self.record(&request.key).await?;
        if old.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(refusal::KEY_NOT_FOUND.into());
        }
        let kept = old.as_ref();
        let value = match kept.filter(|_| request.ignore_value) {
            Some(old) => old.value.clone(),
            None => request.value.clone(),
        };
        let lease = match kept.filter(|_| request.ignore_lease) {
            Some(old) => old.lease,
            None => request.lease,
        };
        let old_lease = kept.map_or(0, |old| old.lease);
        if lease != 0 && lease != old_lease && self.live_lease(lease).await?.is_none() {
            return Err(refusal::LEASE_NOT_FOUND.into());
        }
        let revision = self.head.revision + 1;
        if old.is_none() && self.deleted.last().is_some_and(|it| it.revision == revision) {
            self.put_anew.insert(request.key.clone(), self.changing.len() as i64);
        }
        let earlier =
            kept.filter(|old| old.modified < revision && self.changed.contains(&request.key));
        let record = Record {
            value,
            create: kept.map_or(revision, |old| old.create),
            modified: revision,
            order: self.changing.len() as i64,
            version: kept.map_or(1, |old| old.version + 1),
            lease,
            imported: false,
            overwrites: earlier.is_some_and(|old| self.overwrites.add(&request.key, old)),
        };
        if lease != old_lease {
            self.detach(old_lease, &request.key)?;
            self.attach(lease, &request.key)?;
        }
        self.rows.set(Place::Rows, row_key(&request.key), Some(write(&record)?))?;
        self.changing.push(request.key.clone());
        let previous = old.filter(|_| request.prev_kv);
        let prev_kv = previous.map(|old| old.into_key_value(request.key.clone()));
        Ok(PutResponse { header: Some(header(revision)), prev_kv })
    }

    /// Deletes a key, which has this lease, or none.
    fn remove(&mut self, key: Vec<u8>, lease: i64) -> Done<()> {
        self.detach(lease, &key)?;
        self.rows.set(Place::Rows, row_key(&key), None)?;
        let (revision, order) = (self.head.revision + 1, self.changing.len() as i64);
        self.deleted.push(Deleted { key: key.clone(), revision, order });
        self.changing.push(key);
        Ok(())
    }

    async fn delete(&mut self, request: &DeleteRangeRequest) -> Done<DeleteRangeResponse> {
        let span = Span::new(&request.key, &request.range_end);
        let records = self.records(&span, Values::needed_if(request.prev_kv)).await?;
        let mut response =
            DeleteRangeResponse { deleted: records.len() as i64, ..DeleteRangeResponse::default() };
        if !records.is_empty() {
            let (key, range_end) = (request.key.clone(), request.range_end.clone());
            self.deletions.push(Deletion { key, range_end, order: self.changing.len() as i64 });
        }
        for (key, record) in records {
            self.remove(key.clone(), record.lease)?;
            if request.prev_kv {
                response.prev_kvs.push(record.into_key_value(key));
            }
        }
        response.header = Some(header(self.revision_then()));
        Ok(response)
    }

    /// Returns which branch is taken, here and in each transaction inside: all are chosen before
    /// anything is written.
    fn choose<'a>(&'a mut self, request: &'a TxnRequest) -> Later<'a, Vec<bool>> {
        Box::pin(async move {
            let mut holds = true;
            for compare in &request.compare {
                // All of them, so that their ranges are read at once.
                holds &= self.compare(compare).await?;
            }
            let mut path = vec![holds];
            for operation in branch(request, holds) {
                if let Some(request_op::Request::RequestTxn(inner)) = &operation.request {
                    path.extend(self.choose(inner).await?);
                }
            }
            Ok(path)
        })
    }

    async fn compare(&mut self, compare: &Compare) -> Done<bool> {
        let span = Span::new(&compare.key, &compare.range_end);
        let rows = self.records(&span, Values::needed_if(compare::needs_values(compare))).await?;
        Ok(match rows.is_empty() {
            true => holds_for_none(compare),
            false => rows.iter().all(|(_, record)| holds(compare, record)),
        })
    }

    fn run<'a>(
        &'a mut self,
        request: &'a TxnRequest,
        path: &'a mut std::vec::IntoIter<bool>,
    ) -> Later<'a, TxnResponse> {
        use request_op::Request;
        use response_op::Response;
        Box::pin(async move {
            let succeeded = path.next().unwrap_or_default();
            let mut responses = Vec::new();
            for operation in branch(request, succeeded) {
                let response = match &operation.request {
                    Some(Request::RequestRange(range)) => {
                        let answer = self.range(range).await?;
                        self.range_bytes += answer.encoded_len();
                        Response::ResponseRange(answer)
                    }
                    Some(Request::RequestPut(put)) => Response::ResponsePut(self.put(put).await?),
                    Some(Request::RequestDeleteRange(delete)) => {
                        Response::ResponseDeleteRange(self.delete(delete).await?)
                    }
                    Some(Request::RequestTxn(inner)) => {
                        Response::ResponseTxn(self.run(inner, path).await?)
                    }
                    None => continue,
                };
                responses.push(ResponseOp { response: Some(response) });
            }
            Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
        })
    }
}

/// Returns the operations that are carried out.
pub(crate) fn branch(request: &TxnRequest, holds: bool) -> &[RequestOp] {
    if holds { &request.success } else { &request.failure }
}

/// Returns the header that says a revision; the rest is added at the end.
fn header(revision: i64) -> ResponseHeader {
    ResponseHeader { revision, ..ResponseHeader::default() }
}
