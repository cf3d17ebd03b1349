//! The refusals of the protocol. Clients compare their texts.

use std::sync::atomic::{AtomicU64, Ordering};

use holm_client::Error;
use tonic::{Code, Status};

/// A code and its text.
#[derive(Debug)]
pub(crate) struct Refusal(Code, &'static str);

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        Status::new(refusal.0, refusal.1)
    }
}

macro_rules! refusals {
    ($($name:ident $code:ident $text:literal)*) => {
        $(pub(crate) const $name: Refusal = Refusal(Code::$code, concat!("etcdserver: ", $text));)*
    };
}

refusals! {
    EMPTY_KEY InvalidArgument "key is not provided"
    KEY_NOT_FOUND InvalidArgument "key not found"
    VALUE_PROVIDED InvalidArgument "value is provided"
    LEASE_PROVIDED InvalidArgument "lease is provided"
    TOO_MANY_OPERATIONS InvalidArgument "too many operations in txn request"
    DUPLICATE_KEY InvalidArgument "duplicate key given in txn request"
    BAD_SORT InvalidArgument "invalid sort option"
    BAD_COMPARISON InvalidArgument "unknown target or result of a comparison: see rpc.proto"
    COMPACTED OutOfRange "mvcc: required revision has been compacted"
    IN_THE_FUTURE OutOfRange "mvcc: required revision is a future revision"
    LEASE_NOT_FOUND NotFound "requested lease not found"
    LEASE_EXISTS FailedPrecondition "lease already exists"
    LEASE_TOO_LONG OutOfRange "too large lease TTL"
    REQUEST_TOO_LARGE InvalidArgument "request is too large"
    NO_USERS FailedPrecondition "authentication is not enabled"
    NO_ROOT_USER FailedPrecondition "root user does not exist"
    NO_ROOT_ROLE FailedPrecondition "root user does not have root role"
    WRONG_ACCOUNTS InvalidArgument "invalid auth management"
    USER_EXISTS FailedPrecondition "user name already exists"
    USER_EMPTY InvalidArgument "user name is empty"
    USER_NOT_FOUND FailedPrecondition "user name not found"
    ROLE_EXISTS FailedPrecondition "role name already exists"
    ROLE_EMPTY InvalidArgument "role name is empty"
    ROLE_NOT_FOUND FailedPrecondition "role name not found"
    ROLE_NOT_GRANTED FailedPrecondition "role is not granted to the user"
    PERMISSION_NOT_GIVEN InvalidArgument "permission not given"
    PERMISSION_NOT_GRANTED FailedPrecondition "permission is not granted to the role"
    WRONG_PASSWORD InvalidArgument "authentication failed, invalid user ID or password"
    BAD_TOKEN Unauthenticated "invalid auth token"
    DENIED PermissionDenied "permission denied"
    IMPORTING FailedPrecondition "an import has not ended: wait for it, or run `holm import` again"
    TOO_MANY_REQUESTS ResourceExhausted "too many requests"
    NO_LEADER Unavailable "no leader"
    TIMED_OUT Unavailable "request timed out"
    STOPPED Unavailable "server stopped"
}

/// The beginning of the errors of [`foreign`].
const FOREIGN: &str = "there is a row that the etcd API has not written";

/// The beginning of the status of a server whose own user the database refuses.
const NO_LOGIN: &str = "etcdserver: Holm refuses the user of this API";

/// Returns true for a refusal that another server may not get. A lease may have ended in part.
pub(crate) fn is_of_this_server(status: &Status) -> bool {
    status.message().starts_with(NO_LOGIN)
}

/// Returns true if a request has failed because of an outage, and may have taken place.
pub(crate) fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable
}

/// Returns the error for a row that was written past this API.
pub(crate) fn foreign(what: &str) -> Error {
    Error::Invalid(format!("{FOREIGN}: {what}"))
}

/// Returns what a failure of the database is for a client.
pub(crate) fn failed(error: &Error) -> Status {
    match error {
        Error::TooOld { .. } => COMPACTED.into(),
        Error::TooLarge { .. } => REQUEST_TOO_LARGE.into(),
        // Its own text advises to ask for the outcome, and etcd has no call for that.
        Error::OutcomeUnknown { .. } => TIMED_OUT.into(),
        Error::Denied(_) => Status::permission_denied(format!(
            "{NO_LOGIN}: {error}; HOLM_USER and HOLM_PASSWORD_FILE of the server have to name a \
             user who may administer"
        )),
        // Clients repeat a call that is unavailable, at once and for ever.
        Error::Invalid(what) if what.starts_with(FOREIGN) => {
            Status::failed_precondition(format!("etcdserver: {what}"))
        }
        error => {
            if !is_of_an_outage(error) {
                log(error);
            }
            Status::unavailable(format!("etcdserver: {error}"))
        }
    }
}

/// The same for a watch. Clients repeat one that is unavailable, and say nothing: after damage,
/// they would do so for ever.
pub(crate) fn failed_stream(error: &Error) -> Status {
    match error.is_damage() {
        true => Status::data_loss(format!("etcdserver: {error}")),
        false => failed(error),
    }
}

/// Returns true if load, or a node or disk that has failed, explains an error.
fn is_of_an_outage(error: &Error) -> bool {
    error.is_retryable()
        || matches!(
            error,
            Error::AttemptsExhausted { .. }
                | Error::GivenUp
                | Error::MemoryFull { .. }
                | Error::Stopped
                | Error::Storage(_)
                | Error::Busy { .. }
                | Error::Unreachable { .. }
                | Error::OutcomeUnknown { .. }
                | Error::AnswerLost { .. }
        )
}

/// Logs the first error, the second, the fourth and so on. Clients repeat their calls and say
/// nothing, so it would be seen nowhere else.
fn log(error: &Error) {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed) + 1;
    if count.is_power_of_two() {
        let what = "the database has refused a call of the etcd API";
        tracing::warn!(event = "etcd_call_failed", count, %error, "{what}");
    }
}

/// Returns that a call is not there, and what to do instead.
pub(crate) fn missing(what: &str) -> Status {
    Status::unimplemented(format!("etcdserver: {what}"))
}

#[cfg(test)]
mod tests {
    use holm_client::{Timestamp, TxnId};

    use super::*;

    #[test]
    fn a_write_with_an_unknown_outcome_has_timed_out() {
        let id = TxnId { start: Timestamp::ZERO, home: 1, nonce: 1 };
        let status = failed(&Error::OutcomeUnknown { id, what: "no leader".into() });
        assert!(is_unavailable(&status));
        assert_eq!(status.message(), "etcdserver: request timed out");
    }
}
