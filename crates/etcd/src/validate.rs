//! Checks of requests that need no data.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use base::range::successor;
use prost::Message;
use tonic::Status;

use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare,
    range_request, request_op,
};
use crate::refusal;

/// Operations of a transaction, at most, in each of its lists.
const OPERATIONS_MAX: usize = 128;

/// Length of a request that changes something, at most.
const REQUEST_BYTES_MAX: usize = 3 << 19;

type Checked = Result<(), Status>;

/// Checks the length of a request.
pub(crate) fn length(request: &impl Message) -> Checked {
    refuse_if(request.encoded_len() > REQUEST_BYTES_MAX, refusal::REQUEST_TOO_LARGE)
}

fn refuse_if(is_wrong: bool, refusal: refusal::Refusal) -> Checked {
    if is_wrong { Err(refusal.into()) } else { Ok(()) }
}

pub(crate) fn range(request: &RangeRequest) -> Checked {
    refuse_if(request.key.is_empty(), refusal::EMPTY_KEY)?;
    let is_known = range_request::SortOrder::try_from(request.sort_order).is_ok()
        && range_request::SortTarget::try_from(request.sort_target).is_ok();
    refuse_if(!is_known, refusal::BAD_SORT)
}

pub(crate) fn put(request: &PutRequest) -> Checked {
    refuse_if(request.key.is_empty(), refusal::EMPTY_KEY)?;
    refuse_if(request.ignore_value && !request.value.is_empty(), refusal::VALUE_PROVIDED)?;
    refuse_if(request.ignore_lease && request.lease != 0, refusal::LEASE_PROVIDED)
}

pub(crate) fn delete(request: &DeleteRangeRequest) -> Checked {
    refuse_if(request.key.is_empty(), refusal::EMPTY_KEY)
}

pub(crate) fn txn(request: &TxnRequest) -> Checked {
    operations(request, OPERATIONS_MAX)?;
    written(&request.success)?;
    written(&request.failure).map(|_| ())
}

fn comparison(request: &Compare) -> Checked {
    refuse_if(request.key.is_empty(), refusal::EMPTY_KEY)?;
    // An unknown value would be read as EQUAL or VERSION.
    let is_known = compare::CompareResult::try_from(request.result).is_ok()
        && compare::CompareTarget::try_from(request.target).is_ok();
    refuse_if(!is_known, refusal::BAD_COMPARISON)
}

fn operations(request: &TxnRequest, most: usize) -> Checked {
    let lists = [request.compare.len(), request.success.len(), request.failure.len()];
    let longest = lists.into_iter().max().unwrap_or_default();
    refuse_if(longest > most, refusal::TOO_MANY_OPERATIONS)?;
    request.compare.iter().try_for_each(comparison)?;
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(request_op::Request::RequestRange(request)) => range(request)?,
            Some(request_op::Request::RequestPut(request)) => put(request)?,
            Some(request_op::Request::RequestDeleteRange(request)) => delete(request)?,
            Some(request_op::Request::RequestTxn(request)) => operations(request, most - longest)?,
            // As an operation that is not there.
            None => return Err(refusal::KEY_NOT_FOUND.into()),
        }
    }
    Ok(())
}

/// What a list of operations may write.
#[derive(Default)]
struct Written {
    puts: HashSet<Vec<u8>>,
    /// The ends of ranges that lie apart, by their starts. Nested lists can have thousands.
    deleted: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Written {
    fn put(&mut self, key: &[u8]) -> Checked {
        let is_deleted = self.last_deleted_from(key).is_some_and(|(_, end)| key < &end[..]);
        refuse_if(is_deleted || !self.puts.insert(key.to_vec()), refusal::DUPLICATE_KEY)
    }

    fn delete(&mut self, (mut start, mut end): (Vec<u8>, Vec<u8>)) {
        if start >= end {
            return;
        }
        while let Some((from, to)) = self.last_deleted_from(&end).filter(|(_, to)| **to >= start) {
            let (from, to) = (from.clone(), to.clone());
            self.deleted.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.deleted.insert(start, end);
    }

    /// Returns the last deleted range that begins at or before a key.
    fn last_deleted_from(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.deleted.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }
}

/// Checks that no key is put twice, or put and deleted, whatever branches are taken.
fn written(operations: &[RequestOp]) -> Result<Written, Status> {
    use request_op::Request::{RequestDeleteRange, RequestPut, RequestTxn};
    let mut all = Written::default();
    let requests = || operations.iter().filter_map(|operation| operation.request.as_ref());
    for request in requests() {
        // As in etcd, a range without an end does not count: it can be cleared and filled anew.
        if let RequestDeleteRange(delete) = request
            && delete.range_end != [0]
        {
            let end = match &delete.range_end[..] {
                [] => successor(&delete.key).to_vec(),
                end => end.to_vec(),
            };
            all.delete((delete.key.clone(), end));
        }
    }
    for request in requests() {
        let RequestTxn(txn) = request else { continue };
        // Only one of the two branches is taken.
        let (then, otherwise) = (written(&txn.success)?, written(&txn.failure)?);
        then.puts.iter().try_for_each(|key| all.put(key))?;
        let others = otherwise.puts.iter().filter(|key| !then.puts.contains(*key));
        others.into_iter().try_for_each(|key| all.put(key))?;
        then.deleted.into_iter().chain(otherwise.deleted).for_each(|range| all.delete(range));
    }
    for request in requests() {
        if let RequestPut(put) = request {
            all.put(&put.key)?;
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_refused_exactly_in_the_deleted_ranges() {
        let ranges = Vec::from_iter((0..5).flat_map(|start| (0..5).map(move |end| start..end)));
        let count = ranges.len();
        for number in 0..count.pow(3) {
            let deleted = [1, count, count * count].map(|step| &ranges[number / step % count]);
            let mut written = Written::default();
            deleted.iter().for_each(|range| written.delete((vec![range.start], vec![range.end])));
            for key in 0..5 {
                let is_deleted = deleted.iter().any(|range| range.contains(&key));
                assert_eq!(written.put(&[key]).is_err(), is_deleted, "{key} in {deleted:?}");
            }
        }
    }
}
