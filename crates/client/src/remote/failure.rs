//! Decides how to continue after a failed call. All decisions are functions of values.
//!
//! Every call of the protocol can be repeated, since each change has an id. The only questions are
//! when to retry, on which server, and what the final error may claim:
//!
//! ```text
//!   what came back              has it happened?   next
//!   ─────────────────────────   ────────────────   ─────────────────────────────────────────
//!   a holm.v1.Error:
//!     a refusal                 no                 return the error
//!     "the server failed"       UNKNOWN            return the error; for a commit, ask the outcome
//!     "busy"                    no                 the same server, after the delay it gives
//!     "not the leader"          no                 the leader it names, or the next address
//!   nothing:
//!     no connection             no                 the next address
//!     a broken connection,      UNKNOWN            another connection; from here on the call is
//!     silence                                      in doubt, until an answer ends that
//!     no answer to a ping       UNKNOWN            the same, at the next address
//!   "unavailable" with the      UNKNOWN            as a broken connection, but the server still
//!   text `protocol::MOVED`                         counts as well
//!   a status without an Error,
//!   from a proxy or library:
//!     "unavailable", HTTP 502   UNKNOWN            as a broken connection
//!     "resource exhausted"      UNKNOWN            again, a few times: a rate limit passes, a
//!                                                  message size limit does not
//!     anything else, HTTP 413   UNKNOWN            return the error; for a commit, ask the outcome
//! ```
//!
//! # Invariants
//! * Only a holm.v1.Error proves that nothing was written. A library that rejects an answer because
//!   it is too large uses the same code as a busy server.
//! * A call that was once in doubt stays in doubt: a later refusal is about the repetition, and the
//!   first attempt may still be in flight.

use std::error::Error as _;
use std::time::Duration;

use protocol::error::{from_status, kind_of};
use protocol::v1::error::Kind;
use tonic::{Code, ConnectError, Status};
use types::Error;

use super::http::Foreign;
use crate::options::{PING_EVERY, PING_TIMEOUT};

/// Maximum pause before the second attempt of a call. It doubles with each further attempt.
const PAUSE_FIRST: Duration = Duration::from_millis(10);

/// Longest pause between attempts, and so the delay in noticing that a server is back.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Maximum number of attempts for a call that a proxy or library rejects for lack of room, and the
/// pause after the first; it doubles each time. Most rate limits have passed after these 1.5 s.
const THROTTLED_MAX: u32 = 5;
const THROTTLED_PAUSE: Duration = Duration::from_millis(100);

/// The meaning of a failed attempt.
#[derive(Debug)]
pub(crate) enum Meaning {
    /// The server refused the call; a retry would change nothing.
    Refused(Error),
    /// The server failed at the call, and a retry would fail too. It is unknown how far the call
    /// got.
    Failed(Error),
    /// Nothing has happened. Retry after the delay.
    Busy(Error, Duration),
    /// Nothing has happened. Ask another server: the leader, if its address is known.
    Elsewhere(Error, Option<String>),
    /// Nothing was sent.
    Unsent(Error),
    /// The connection broke. It is unknown whether the call has happened.
    Lost(Error),
    /// A proxy or node answered that it has lost the call or cannot reach the leader. It is unknown
    /// whether the call has happened.
    Proxied(Error),
    /// There was no answer in time. It is unknown whether the call has happened.
    Silent(Error),
    /// A proxy or library has no room for the request or its answer. It is unknown whether the call
    /// has happened.
    Throttled(Error),
    /// A proxy or library rejects the call, and would again. It is unknown whether the call has
    /// happened.
    Barred(Error),
}

impl Meaning {
    /// Returns the meaning of a missing answer after waiting for a time.
    pub(crate) fn silent(address: &str, waited: Duration) -> Meaning {
        let what = format!(
            "no answer within {waited:.0?}: `holm status` says whether the server is well, and \
             `holm cluster transactions` what blocks keys"
        );
        Meaning::Silent(Error::Unreachable { address: address.to_string(), what })
    }

    /// Returns the error for the caller if there is no retry.
    pub(crate) fn into_error(self) -> Error {
        match self {
            Meaning::Refused(error)
            | Meaning::Failed(error)
            | Meaning::Busy(error, _)
            | Meaning::Elsewhere(error, _)
            | Meaning::Unsent(error)
            | Meaning::Lost(error)
            | Meaning::Silent(error)
            | Meaning::Proxied(error)
            | Meaning::Throttled(error)
            | Meaning::Barred(error) => error,
        }
    }
}

/// Interprets the status of a failed attempt.
pub(crate) fn meaning(status: &Status, address: &str) -> Meaning {
    let error = from_status(status, address);
    match kind_of(status) {
        None => return foreign(status, error),
        Some(Kind::NotLeader(not_leader)) => {
            let leader = Some(not_leader.leader).filter(|leader| !leader.is_empty());
            return Meaning::Elsewhere(error, leader);
        }
        Some(Kind::StaleEpoch(_)) => return Meaning::Elsewhere(error, None),
        // The next attempt begins with a login.
        Some(Kind::Denied(_)) if status.code() == Code::Unauthenticated => {
            return Meaning::Busy(error, Duration::ZERO);
        }
        Some(_) => {}
    }
    match error {
        Error::Busy { retry_after, .. } => Meaning::Busy(error, retry_after),
        Error::Server { .. } => Meaning::Failed(error),
        _ => Meaning::Refused(error),
    }
}

/// Interprets a status that no Holm server made.
fn foreign(status: &Status, error: Error) -> Meaning {
    if was_never_sent(status) {
        return Meaning::Unsent(match error {
            Error::Unreachable { address, what } => {
                let what = format!("{what}; {}", hint(&what));
                Error::Unreachable { address, what }
            }
            error => error,
        });
    }
    if let Error::Unreachable { address, .. } = &error
        && is_silence(status)
    {
        return Meaning::silent(address, PING_EVERY + PING_TIMEOUT);
    }
    match (Foreign::in_status(status), status.code()) {
        (Some(answer), _) if answer.may_pass() => Meaning::Proxied(error),
        (Some(_), _) => Meaning::Barred(error),
        (None, Code::Unavailable) if status.message() == protocol::MOVED => Meaning::Proxied(error),
        (None, Code::Unavailable) if status.message() == protocol::OTHER_DATABASE => {
            Meaning::Unsent(error)
        }
        // A stream that breaks in the middle of a message is reported as internal.
        (
            None,
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal,
        ) => Meaning::Lost(broken(status, error)),
        (None, Code::ResourceExhausted | Code::Aborted) => Meaning::Throttled(error),
        (None, _) => Meaning::Barred(error),
    }
}

/// Says what to look at if there is no connection. The libraries have the cause in their text only.
fn hint(what: &str) -> &'static str {
    let has = |part| what.contains(part);
    match () {
        () if has("dns error") => "check the name of the host, and the resolver",
        () if has("not valid for name") => {
            "name the server as its certificate does, or make one for this name (`holm cert node`)"
        }
        () if has("certificate expired") || has("not valid yet") => {
            "renew the server's certificate (`holm cert node`), or set the clock"
        }
        () if has("UnsupportedSignatureAlgorithm") => {
            "sign certificates with RSA (PKCS #1), Ed25519, or P-256 or P-384 without SHA-512"
        }
        () if has("HTTP/2 was not negotiated") => "a proxy that ends TLS has to offer `h2` by ALPN",
        () if has("CaUsedAsEndEntity") => {
            "the server's certificate is that of an authority: make it with `CA:FALSE`"
        }
        () if has("NameConstraintViolation") => {
            "the server's authority may not sign all of its names, `node.holm.internal` among them"
        }
        () if has("invalid peer certificate") => {
            "`ca.crt` here is not that of the server's authority, or the server's `node.crt` lacks \
             the certificates in between"
        }
        () if has("handshake timeout") => {
            "it takes connections and does not answer: is it suspended, or the network very slow?"
        }
        () if has("NoApplicationProtocol") => "is this the admin port, and not that for clients?",
        () if has("reset by peer") || has("handshake eof") || has("corrupt message") => {
            "does the server have certificates, too (`holm start --certs`)?"
        }
        () => "is a server running there (`holm start`)?",
    }
}

/// Names the cause of a broken connection, which the libraries hide below "http2 error".
fn broken(status: &Status, error: Error) -> Error {
    let Error::Unreachable { address, what } = error else { return error };
    let mut cause = status.source();
    while let Some(deeper) = cause.and_then(|cause| cause.source()) {
        cause = Some(deeper);
    }
    let what = cause.map_or(what, |cause| {
        format!("the connection broke: {cause}; is the server still running (`holm start`)?")
    });
    Error::Unreachable { address, what }
}

/// Returns true if a connection was closed because its keep-alive pings were not answered.
fn is_silence(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        // hyper has no public error type for this.
        if error.to_string() == "keep-alive timed out" {
            return true;
        }
        source = error.source();
    }
    false
}

/// Returns true if there was no connection to send the call on.
fn was_never_sent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// The server for the next attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Whom {
    /// The same server, on another connection.
    Same,
    /// The next address.
    Next,
    /// The leader.
    Leader(String),
}

/// The next step after a failed attempt.
#[derive(Debug)]
pub(crate) enum Next {
    /// Return the error to the caller.
    End(Error),
    /// Retry after a pause.
    Again(Duration, Whom),
}

/// The state of a call over its attempts.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Number of attempts.
    pub(crate) attempts: u32,
    /// True if an attempt may have happened without an answer.
    pub(crate) is_in_doubt: bool,
    /// True if the time limit passed before an answer.
    pub(crate) is_late: bool,
    /// How often a proxy or library rejected the current request for lack of room.
    pub(crate) throttled: u32,
    /// Why an earlier attempt had no answer, if that is known.
    pub(crate) said: Option<Error>,
    /// True if the current attempt has less time than an answer may take.
    pub(crate) is_short: bool,
}

impl Progress {
    /// Returns the error of an attempt without an answer: if that had little time left, what a
    /// server has said before tells more.
    pub(crate) fn unanswered(&mut self, error: Error) -> Error {
        if self.is_short {
            return self.said.clone().unwrap_or(error);
        }
        // The silence of another server does not outdate it.
        self.said = self.said.take().filter(|said| {
            matches!((said, &error), (
                Error::Unreachable { address: one, .. },
                Error::Unreachable { address: other, .. },
            ) if one != other)
        });
        error
    }

    /// Decides how to continue after a failed attempt, given the time left. `random` spreads the
    /// retries of clients that were disconnected at the same moment.
    pub(crate) fn after(&mut self, meaning: Meaning, left: Duration, random: u64) -> Next {
        let doubled = PAUSE_FIRST * (1 << self.attempts.saturating_sub(1).min(10));
        let pause = spread(doubled.min(PAUSE_MAX), random);
        if let Meaning::Elsewhere(error, _) | Meaning::Lost(error) = &meaning {
            self.said = Some(error.clone());
        }
        let (error, pause, whom) = match meaning {
            Meaning::Refused(error) => return Next::End(error),
            Meaning::Failed(error) | Meaning::Barred(error) => {
                self.is_in_doubt = true;
                return Next::End(error);
            }
            Meaning::Throttled(error) => {
                self.is_in_doubt = true;
                self.throttled += 1;
                if self.throttled >= THROTTLED_MAX {
                    return Next::End(error);
                }
                (error, THROTTLED_PAUSE * (1 << (self.throttled - 1)) + pause, Whom::Same)
            }
            Meaning::Busy(error, after) => (error, after + pause, Whom::Same),
            // The first hint at a leader is followed at once, later ones after a pause, since
            // servers may point at each other.
            Meaning::Elsewhere(error, Some(leader)) => {
                let pause = if self.attempts <= 1 { Duration::ZERO } else { pause };
                (error, pause, Whom::Leader(leader))
            }
            Meaning::Elsewhere(error, None) | Meaning::Unsent(error) => (error, pause, Whom::Next),
            Meaning::Lost(_) | Meaning::Silent(_) | Meaning::Proxied(_) => {
                let error = match meaning {
                    Meaning::Silent(error) => self.unanswered(error),
                    other => other.into_error(),
                };
                // Either the connection or the server may be at fault.
                let whom = if self.is_in_doubt { Whom::Next } else { Whom::Same };
                self.is_in_doubt = true;
                (error, pause, whom)
            }
        };
        if pause >= left {
            self.is_late = true;
            return Next::End(error);
        }
        Next::Again(pause, whom)
    }
}

/// Returns a random duration between half and all of a pause.
fn spread(pause: Duration, random: u64) -> Duration {
    let half = pause / 2;
    half + half.mul_f64(random as f64 / u64::MAX as f64)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use protocol::error::{status, to_status};
    use protocol::v1;
    use types::Conflict;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn read(status: &Status) -> String {
        match meaning(status, "a:1") {
            Meaning::Refused(_) => "refused".into(),
            Meaning::Failed(_) => "failed".into(),
            Meaning::Busy(_, after) => format!("busy for {after:?}"),
            Meaning::Elsewhere(_, leader) => format!("elsewhere {leader:?}"),
            Meaning::Unsent(_) => "unsent".into(),
            Meaning::Lost(_) => "lost".into(),
            Meaning::Silent(_) => "silent".into(),
            Meaning::Proxied(_) => "proxied".into(),
            Meaning::Throttled(_) => "throttled".into(),
            Meaning::Barred(_) => "barred".into(),
        }
    }

    fn lost() -> Meaning {
        meaning(&Status::unavailable("broken pipe"), "a:1")
    }

    #[test]
    fn what_a_failure_means_is_read_from_its_status() {
        assert_eq!(read(&to_status(&Error::GivenUp)), "refused");
        let retry_after = Duration::from_millis(7);
        assert_eq!(
            read(&to_status(&Error::Busy { what: "x".into(), retry_after })),
            "busy for 7ms"
        );
        let not_leader = |leader: &str| {
            let leader = leader.to_string();
            let kind = Kind::NotLeader(v1::NotLeader { shard: 1, leader });
            status(Code::Unavailable, "not here", kind)
        };
        assert_eq!(read(&not_leader("b:2")), "elsewhere Some(\"b:2\")");
        assert_eq!(read(&not_leader("")), "elsewhere None");
        assert_eq!(read(&Status::from_error(Box::new(ConnectError("refused".into())))), "unsent");
        for code in [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::DeadlineExceeded] {
            assert_eq!(read(&Status::new(code, "cut")), "lost");
        }
        assert_eq!(read(&Status::internal("the stream broke off")), "lost");
        // An I/O error of the server is an answer.
        assert_eq!(read(&to_status(&Error::Server { what: "x".into() })), "failed");
    }

    /// Whatever its code, such a status may be about the answer of a commit that succeeded.
    #[test]
    fn no_status_without_an_error_of_ours_is_a_refusal() {
        for number in 1..=16 {
            let code = Code::from_i32(number);
            let read = read(&Status::new(code, "received message larger than max"));
            assert!(["lost", "throttled", "barred"].contains(&&read[..]), "{code:?}: {read}");
            let mut progress = Progress { attempts: 1, ..Progress::default() };
            progress.after(meaning(&Status::new(code, "?"), "a:1"), LONG, 0);
            assert!(progress.is_in_doubt, "{code:?}");
        }
    }

    #[test]
    fn what_has_no_room_between_is_asked_a_few_times() {
        let status = Status::resource_exhausted("received message larger than max");
        let (mut progress, mut waited) = (Progress::default(), Duration::ZERO);
        while let Next::Again(pause, whom) = progress.after(meaning(&status, "a:1"), LONG, 0) {
            assert_eq!(whom, Whom::Same);
            progress.attempts += 1;
            waited += pause;
        }
        assert!(!progress.is_late && progress.throttled == THROTTLED_MAX);
        assert!(waited > Duration::from_secs(1) && waited < Duration::from_secs(3), "{waited:?}");
    }

    #[test]
    fn a_call_that_was_once_in_doubt_stays_so() {
        let mut progress = Progress { attempts: 1, ..Progress::default() };
        assert_matches!(progress.after(lost(), LONG, 0), Next::Again(_, Whom::Same));
        progress.attempts = 2;
        let unsent = Meaning::Unsent(Error::GivenUp);
        assert_matches!(progress.after(unsent, LONG, 0), Next::Again(_, Whom::Next));
        let refused = Meaning::Refused(Error::Conflict(Box::new(conflict())));
        assert_matches!(progress.after(refused, LONG, 0), Next::End(Error::Conflict(_)));
        assert!(progress.is_in_doubt && !progress.is_late);
    }

    #[test]
    fn pauses_grow_to_a_bound_and_end_with_the_time() {
        let mut progress = Progress::default();
        let mut pauses = Vec::new();
        for attempts in 1..12 {
            progress.attempts = attempts;
            match progress.after(lost(), LONG, u64::MAX) {
                Next::Again(pause, _) => pauses.push(pause.as_millis()),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(pauses[..7], [10, 20, 40, 80, 160, 320, 500]);
        assert_eq!(pauses[7..], [500; 4]);
        let left = Duration::from_millis(1);
        assert_matches!(progress.after(lost(), left, 0), Next::End(Error::Unreachable { .. }));
        assert!(progress.is_late);
    }

    /// The server waits for a leader before it answers, and the last attempt ends before that.
    #[test]
    fn a_call_without_time_for_an_answer_ends_with_what_was_said_before() {
        for is_short in [true, false] {
            let mut progress = Progress { is_short, ..Progress::default() };
            let no_leader = Meaning::Elsewhere(Error::GivenUp, None);
            assert_matches!(progress.after(no_leader, LONG, 0), Next::Again(..));
            let silent = Meaning::silent("a:1", Duration::ZERO);
            let Next::End(error) = progress.after(silent, Duration::ZERO, 0) else { panic!() };
            assert_eq!(matches!(error, Error::GivenUp), is_short, "{error}");
            assert!(progress.is_in_doubt && progress.is_late);
            let again = progress.unanswered(Error::Finished);
            assert_eq!(matches!(again, Error::GivenUp), is_short, "the next server gets no time");
        }
    }

    /// The node that was left of three was said to be paused.
    #[test]
    fn what_a_server_has_said_lasts_until_that_one_is_silent() {
        let at = |address: &str, what: &str| Error::Unreachable {
            address: address.into(),
            what: what.into(),
        };
        for (silent, expected) in [("b:1", "a:1: no leader"), ("a:1", "a:1: cut short")] {
            let mut progress = Progress::default();
            progress.after(Meaning::Elsewhere(at("a:1", "no leader"), None), LONG, 0);
            progress.after(Meaning::silent(silent, LONG), LONG, 0);
            progress.is_short = true;
            assert_eq!(progress.unanswered(at("a:1", "cut short")).to_string(), expected);
        }
    }

    #[test]
    fn the_first_hint_at_a_leader_is_followed_at_once() {
        let hint = || Meaning::Elsewhere(Error::GivenUp, Some("b:2".into()));
        let mut progress = Progress { attempts: 1, ..Progress::default() };
        let Next::Again(pause, whom) = progress.after(hint(), LONG, 0) else { panic!() };
        assert_eq!((pause, whom), (Duration::ZERO, Whom::Leader("b:2".into())));
        progress.attempts = 2;
        assert_matches!(progress.after(hint(), LONG, 0), Next::Again(pause, _) if !pause.is_zero());
    }

    fn conflict() -> Conflict {
        Conflict {
            keyspace: holm::KeyspaceName { id: base::KeyspaceId(1), name: None },
            key: "k".into(),
            touched: holm::Touched::Read,
            winner: None,
            winner_ts: base::Timestamp::from_raw(2),
            read_ts: base::Timestamp::from_raw(1),
        }
    }
}
