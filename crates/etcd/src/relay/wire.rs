//! Requests and their answers between two servers, as Protocol Buffers.
//!
//! The servers may be of different versions. A request that one cannot read is left to the other.

use bytes::Bytes;
use prost::{Message, Oneof};
use tonic::Status;

use crate::login::{Caller, Client};
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, PutRequest, PutResponse,
    TxnRequest, TxnResponse,
};
use crate::row::Lease;
use crate::turn::{Ask, Asked, Reply};
use crate::validate;
use crate::writer::Outcome;

#[derive(Message)]
struct Request {
    /// What the client has shown; the writer that carries the request out checks it.
    #[prost(string, optional, tag = "1")]
    token: Option<String>,
    #[prost(string, optional, tag = "2")]
    name: Option<String>,
    #[prost(uint64, optional, tag = "9")]
    shown_s: Option<u64>,
    #[prost(oneof = "Wanted", tags = "3, 4, 5, 6, 7, 8")]
    wanted: Option<Wanted>,
}

#[derive(Oneof)]
enum Wanted {
    #[prost(message, tag = "3")]
    Put(PutRequest),
    #[prost(message, tag = "4")]
    Delete(DeleteRangeRequest),
    #[prost(message, tag = "5")]
    Txn(TxnRequest),
    #[prost(message, tag = "6")]
    Grant(LeaseGrantRequest),
    #[prost(int64, tag = "7")]
    Revoke(i64),
    #[prost(int64, tag = "8")]
    Renew(i64),
}

#[derive(Message)]
struct Answer {
    #[prost(oneof = "Became", tags = "1, 2, 3, 4, 5, 6, 7")]
    became: Option<Became>,
}

#[derive(Oneof)]
enum Became {
    /// It was not carried out, and will not be.
    #[prost(message, tag = "1")]
    Left(()),
    #[prost(message, tag = "2")]
    Failed(Failure),
    #[prost(message, tag = "3")]
    Put(PutResponse),
    #[prost(message, tag = "4")]
    Delete(DeleteRangeResponse),
    #[prost(message, tag = "5")]
    Txn(TxnResponse),
    #[prost(int64, tag = "6")]
    Done(i64),
    #[prost(message, tag = "7")]
    Lease(LeaseAt),
}

#[derive(Message)]
struct Failure {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    text: String,
}

#[derive(Message)]
struct LeaseAt {
    #[prost(int64, tag = "1")]
    revision: i64,
    /// `None` if there is no such lease.
    #[prost(int64, optional, tag = "2")]
    ttl: Option<i64>,
    #[prost(uint64, tag = "3")]
    renewals: u64,
}

/// Returns false for what is rare, or asked by the server itself.
pub(super) fn has_form_for(Asked { caller, ask }: &Asked) -> bool {
    matches!(caller, Caller::Client(_))
        && !matches!(
            ask,
            Ask::Compact(_)
                | Ask::Expire { .. }
                | Ask::Change(_)
                | Ask::Reattach { .. }
                | Ask::Reattached(_)
        )
}

/// Returns `None` unless there is a [form](has_form_for) for it.
pub(super) fn encode_request(Asked { caller, ask }: &Asked) -> Option<Bytes> {
    let Caller::Client(Client { token, name, shown_s }) = caller else { return None };
    let wanted = Some(match ask {
        Ask::Put(request) => Wanted::Put(request.clone()),
        Ask::Delete(request) => Wanted::Delete(request.clone()),
        Ask::Txn(request) => Wanted::Txn(request.clone()),
        &Ask::Grant { id, ttl } => Wanted::Grant(LeaseGrantRequest { id, ttl }),
        &Ask::Revoke(id) => Wanted::Revoke(id),
        &Ask::Renew(id) => Wanted::Renew(id),
        Ask::Compact(_)
        | Ask::Expire { .. }
        | Ask::Change(_)
        | Ask::Reattach { .. }
        | Ask::Reattached(_) => return None,
    });
    let [token, name] = [token, name].map(|text| text.as_deref().map(String::from));
    Some(Request { token, name, shown_s: *shown_s, wanted }.encode_to_vec().into())
}

pub(super) fn decode_request(bytes: Bytes) -> Option<Asked> {
    let Request { token, name, shown_s, wanted } = Request::decode(bytes).ok()?;
    let ask = match wanted? {
        Wanted::Put(request) => checked(request, validate::put).map(Ask::Put)?,
        Wanted::Delete(request) => checked(request, validate::delete).map(Ask::Delete)?,
        Wanted::Txn(request) => checked(request, validate::txn).map(Ask::Txn)?,
        Wanted::Grant(LeaseGrantRequest { id, ttl }) => Ask::Grant { id, ttl },
        Wanted::Revoke(id) => Ask::Revoke(id),
        Wanted::Renew(id) => Ask::Renew(id),
    };
    let client = Client { token: token.map(Into::into), name: name.map(Into::into), shown_s };
    Some(Asked { caller: Caller::Client(client), ask })
}

/// Returns a request if this server would take it from a client of its own.
fn checked<R: Message, E>(request: R, check: impl Fn(&R) -> Result<(), E>) -> Option<R> {
    (validate::length(&request).is_ok() && check(&request).is_ok()).then_some(request)
}

/// Encodes what became of a request; `None` if it is left to the other server.
pub(super) fn encode_answer(outcome: Option<Outcome>) -> Bytes {
    let became = Some(match outcome {
        None => Became::Left(()),
        Some(Err(status)) => {
            Became::Failed(Failure { code: status.code().into(), text: status.message().into() })
        }
        Some(Ok(Reply::Put(done))) => Became::Put(done),
        Some(Ok(Reply::Delete(done))) => Became::Delete(done),
        Some(Ok(Reply::Txn(done))) => Became::Txn(done),
        Some(Ok(Reply::Done(revision))) => Became::Done(revision),
        Some(Ok(Reply::Lease(revision, lease))) => {
            let (ttl, renewals) = (lease.map(|it| it.ttl), lease.map_or(0, |it| it.renewals));
            Became::Lease(LeaseAt { revision, ttl, renewals })
        }
    });
    Answer { became }.encode_to_vec().into()
}

/// Returns what was encoded, if it can be read.
pub(super) fn decode_answer(bytes: &Bytes) -> Option<Option<Outcome>> {
    Some(Some(match Answer::decode(&bytes[..]).ok()?.became? {
        Became::Left(()) => return Some(None),
        Became::Failed(Failure { code, text }) => Err(Status::new(code.into(), text)),
        Became::Put(done) => Ok(Reply::Put(done)),
        Became::Delete(done) => Ok(Reply::Delete(done)),
        Became::Txn(done) => Ok(Reply::Txn(done)),
        Became::Done(revision) => Ok(Reply::Done(revision)),
        Became::Lease(LeaseAt { revision, ttl, renewals }) => {
            // One that is ending is neither granted nor renewed.
            Ok(Reply::Lease(revision, ttl.map(|ttl| Lease { ttl, renewals, is_ending: false })))
        }
    }))
}
