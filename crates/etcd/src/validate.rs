//! Checks of requests that need no data.

use std::collections::HashSet;

use prost::Message;
use tonic::Status;

use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare,
    range_request, request_op,
};
use crate::refusal;
use crate::span::Span;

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
    deleted: Vec<Span>,
}

impl Written {
    fn put(&mut self, key: &[u8]) -> Checked {
        let is_again =
            self.deleted.iter().any(|span| span.contains(key)) || !self.puts.insert(key.to_vec());
        refuse_if(is_again, refusal::DUPLICATE_KEY)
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
            all.deleted.push(Span::new(&delete.key, &delete.range_end));
        }
    }
    for request in requests() {
        let RequestTxn(txn) = request else { continue };
        // Only one of the two branches is taken.
        let (then, otherwise) = (written(&txn.success)?, written(&txn.failure)?);
        then.puts.iter().try_for_each(|key| all.put(key))?;
        let others = otherwise.puts.iter().filter(|key| !then.puts.contains(*key));
        others.into_iter().try_for_each(|key| all.put(key))?;
        all.deleted.extend(then.deleted);
        all.deleted.extend(otherwise.deleted);
    }
    for request in requests() {
        if let RequestPut(put) = request {
            all.put(&put.key)?;
        }
    }
    Ok(all)
}
