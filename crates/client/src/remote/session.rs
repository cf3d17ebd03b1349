//! Logins: what proves to a server which user calls.
//!
//! ```text
//!   the first call ──► Login: user, password ──► a token, for an hour
//!   every call     ──► "authorization: Bearer TOKEN"
//!   half an hour later, or when the server says that it has ended: the same again
//! ```
//!
//! All connections to the servers of a database share one token.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use protocol::error::to_status;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::{LoginRequest, LoginResponse};
use tokio::time::Instant;
use tonic::codegen::http::HeaderValue;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use types::Error;

/// The part of a token's life after which there is a new login, as a divisor.
const RENEWED_AFTER: u32 = 2;

/// A user of the servers.
pub(crate) struct Session {
    proof: Proof,
    token: Mutex<Option<Token>>,
    /// Held during a login, so that there is one at a time.
    logging_in: tokio::sync::Mutex<()>,
    /// Number of calls that have gone on without that lock.
    passed: AtomicU64,
    /// The last login that was refused.
    refused: Mutex<Option<Refused>>,
    /// Notified of a new token, and of a refusal.
    answered: tokio::sync::Notify,
}

enum Proof {
    Password { user: String, password: Box<dyn Fn() -> String + Send + Sync> },
    Token(String),
}

#[derive(Clone)]
struct Token {
    header: HeaderValue,
    /// When there is to be another one, and when this one ends; none if it is the only one.
    until: Option<(Instant, Instant)>,
}

/// A login with a wrong user or password.
#[derive(Clone)]
struct Refused {
    begun: Instant,
    status: Status,
}

/// Time from a login that is refused to the next one: each costs the server a hash and a line of
/// its audit log.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);

/// Pause before the next login, if one has failed while the last token can still be used.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// How long a call waits for the login of another one.
const OTHER_LOGIN_TIME: Duration = Duration::from_secs(2);

/// Nothing secret is ever shown.
impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    /// `password` is called for each login.
    pub(crate) fn with_password(
        user: String,
        password: impl Fn() -> String + Send + Sync + 'static,
    ) -> Session {
        Session::new(Proof::Password { user, password: Box::new(password) }, None)
    }

    pub(crate) fn with_token(token: String) -> Session {
        let header = header(&token).ok().map(|header| Token { header, until: None });
        Session::new(Proof::Token(token), header)
    }

    fn new(proof: Proof, token: Option<Token>) -> Session {
        let (logging_in, passed, refused, answered) = Default::default();
        Session { proof, token: Mutex::new(token), logging_in, passed, refused, answered }
    }

    fn token(&self) -> MutexGuard<'_, Option<Token>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the header for a call; none if there has to be a login first.
    pub(crate) fn header(&self) -> Option<HeaderValue> {
        let token = self.token();
        let token = token.as_ref()?;
        let is_new = token.until.is_none_or(|(renew_at, _)| Instant::now() < renew_at);
        is_new.then(|| token.header.clone())
    }

    /// Forgets a token that the server does not take any more. Returns false if no login gives
    /// another one.
    pub(crate) fn forget(&self, header: &HeaderValue) -> bool {
        self.token().take_if(|token| token.header == *header && token.until.is_some());
        matches!(self.proof, Proof::Password { .. })
    }

    /// Returns the last token if it can still be used, and puts the next login off.
    fn last(&self) -> Option<HeaderValue> {
        let mut token = self.token();
        let Token { header, until: Some((renew_at, ends_at)) } = token.as_mut()? else {
            return None;
        };
        let now = Instant::now();
        *renew_at = now + AGAIN_AFTER;
        (now < *ends_at).then(|| header.clone())
    }

    /// Logs in, unless another call has done so meanwhile.
    ///
    /// # Errors
    /// `Denied`; network errors.
    pub(crate) async fn log_in(&self, channel: Channel) -> Result<HeaderValue, Status> {
        let ask = |request| async move { ClusterClient::new(channel).login(request).await };
        self.log_in_by(ask).await
    }

    /// Waits for the login of another call. That may be in a scan or a watch that is not polled any
    /// more, so now and then a call goes on without the lock. Not all do: the server may be busy.
    async fn await_turn(&self, arrived: Instant) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        loop {
            let (passed, answered) =
                (self.passed.load(Ordering::Relaxed), self.answered.notified());
            let is_refused = self.refused().as_ref().is_some_and(|it| it.begun > arrived);
            if is_refused || self.header().is_some() {
                return None;
            }
            let one = tokio::select! {
                one = tokio::time::timeout(OTHER_LOGIN_TIME, self.logging_in.lock()) => one.ok(),
                () = answered => continue,
            };
            if one.is_some() || self.passed.fetch_max(passed + 1, Ordering::Relaxed) == passed {
                return one;
            }
        }
    }

    fn refused(&self) -> MutexGuard<'_, Option<Refused>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn log_in_by<F: Future<Output = Result<Response<LoginResponse>, Status>>>(
        &self,
        ask: impl FnOnce(LoginRequest) -> F,
    ) -> Result<HeaderValue, Status> {
        let arrived = Instant::now();
        let _one = self.await_turn(arrived).await;
        if let Some(header) = self.header() {
            return Ok(header);
        }
        let (user, password) = match &self.proof {
            Proof::Password { user, password } => (user.clone(), password),
            // It has characters that none has.
            Proof::Token(token) => return header(token),
        };
        let refused = self.refused().clone();
        match refused {
            // An earlier refusal may be outdated: the user may have been added since.
            Some(refused) if refused.begun > arrived => return Err(refused.status),
            Some(refused) => tokio::time::sleep_until(refused.begun + REFUSED_PAUSE).await,
            None => {}
        }
        let begun = Instant::now();
        let login = match ask(LoginRequest { user, password: password() }).await {
            Ok(login) => login.into_inner(),
            Err(status) if status.code() == Code::PermissionDenied => {
                // The password may have been replaced here before it is at the server.
                if let Some(header) = self.last() {
                    return Ok(header);
                }
                let mut last = self.refused();
                if last.as_ref().is_none_or(|last| last.begun < begun) {
                    *last = Some(Refused { begun, status: status.clone() });
                }
                self.answered.notify_waiters();
                return Err(status);
            }
            Err(status) => return self.last().ok_or(status),
        };
        let header = header(&login.token)?;
        let (now, lasting) = (Instant::now(), Duration::from_millis(login.lasting_ms));
        let until = Some((now + lasting / RENEWED_AFTER, now + lasting));
        *self.token() = Some(Token { header: header.clone(), until });
        self.answered.notify_waiters();
        Ok(header)
    }
}

fn header(token: &str) -> Result<HeaderValue, Status> {
    let header = HeaderValue::from_str(&format!("Bearer {token}"));
    let mut header = header.map_err(|_| denied("the token has characters that none has"))?;
    header.set_sensitive(true);
    Ok(header)
}

fn denied(what: &str) -> Status {
    to_status(&Error::Denied(what.to_string()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_token_is_used_until_the_server_refuses_it_even_if_a_login_is_refused() {
        let session = Session::with_password("ada".into(), || "pw".into());
        let token = LoginResponse { token: "t".into(), lasting_ms: 60_000 };
        let header = session.log_in_by(|_| async { Ok(Response::new(token)) }).await.unwrap();
        tokio::time::advance(Duration::from_secs(40)).await;
        let refuse = |_| async { Err(Status::permission_denied("wrong")) };
        assert_eq!(session.log_in_by(refuse).await.unwrap(), header);
        session.forget(&header);
        assert!(session.log_in_by(refuse).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_share_few_logins_at_a_slow_server() {
        let (session, logins) =
            (Session::with_password("ada".into(), || "pw".into()), Cell::new(0));
        let ask = |_| async {
            logins.set(logins.get() + 1);
            tokio::time::sleep(OTHER_LOGIN_TIME * 5 / 2).await;
            Ok(Response::new(LoginResponse { token: "t".into(), lasting_ms: 60_000 }))
        };
        assert!(join_all((0..100).map(|_| session.log_in_by(ask))).await.iter().all(Result::is_ok));
        assert_eq!(logins.get(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn all_calls_end_soon_beside_a_login_that_is_not_polled() {
        for is_right in [false, true] {
            let session = Session::with_password("ada".into(), || "pw".into());
            let (_held, begun) = (session.logging_in.lock().await, Instant::now());
            let logins = Cell::new(0);
            let ask = |_| async {
                logins.set(logins.get() + 1);
                tokio::time::sleep(Duration::from_millis(10)).await;
                let login = LoginResponse { token: "t".into(), lasting_ms: 60_000 };
                if is_right { Ok(Response::new(login)) } else { Err(denied("wrong")) }
            };
            let all = join_all((0..100).map(|_| session.log_in_by(ask))).await;
            assert!(all.iter().all(|it| it.is_ok() == is_right));
            assert!(begun.elapsed() < OTHER_LOGIN_TIME * 3 / 2);
            assert_eq!(logins.get(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_with_a_wrong_password_share_few_logins_and_none_gets_an_old_refusal() {
        let session = Session::with_password("ada".into(), || "wrong".into());
        let (logins, is_right) = (Cell::new(0), Cell::new(false));
        let ask = |_| async {
            logins.set(logins.get() + 1);
            tokio::time::sleep(Duration::from_millis(10)).await;
            let login = LoginResponse { token: "t".into(), lasting_ms: 60_000 };
            if is_right.get() { Ok(Response::new(login)) } else { Err(denied("wrong")) }
        };
        let begun = Instant::now();
        let calling = || async {
            while begun.elapsed() < 10 * REFUSED_PAUSE {
                assert!(session.log_in_by(ask).await.is_err());
            }
        };
        join_all((0..100).map(|_| calling())).await;
        assert!((10..=12).contains(&logins.get()), "{}", logins.get());
        is_right.set(true);
        assert_eq!(session.log_in_by(ask).await.unwrap(), "Bearer t");
    }
}
