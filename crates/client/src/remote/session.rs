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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use protocol::error::to_status;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::{LoginRequest, LoginResponse};
use tokio::sync::{OwnedMutexGuard, oneshot};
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
    logging_in: Arc<tokio::sync::Mutex<()>>,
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

/// How long a login goes on once its call was dropped, and it has let other logins begin.
const ALONE_TIME: Duration = Duration::from_secs(10);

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
    pub(crate) async fn log_in(self: &Arc<Self>, channel: Channel) -> Result<HeaderValue, Status> {
        let ask = |request| async move { ClusterClient::new(channel).login(request).await };
        self.log_in_by(ask).await
    }

    /// Waits for the login of another call. That may be at a server that has gone silent, so now
    /// and then a call goes on without the lock. Not all do: the server may be busy.
    async fn await_turn(&self, arrived: Instant) -> Option<OwnedMutexGuard<()>> {
        loop {
            let (passed, answered) =
                (self.passed.load(Ordering::Relaxed), self.answered.notified());
            let is_refused = self.refused().as_ref().is_some_and(|it| it.begun > arrived);
            if is_refused || self.header().is_some() {
                return None;
            }
            let turn = self.logging_in.clone().lock_owned();
            let one = tokio::select! {
                one = tokio::time::timeout(OTHER_LOGIN_TIME, turn) => one.ok(),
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

    /// The login is a task of its own. Otherwise a program that drops its calls after less time
    /// than the server needs for a password would never get a token.
    async fn log_in_by<F: Future<Output = Result<Response<LoginResponse>, Status>> + Send>(
        self: &Arc<Self>,
        ask: impl FnOnce(LoginRequest) -> F + Send + 'static,
    ) -> Result<HeaderValue, Status> {
        let arrived = Instant::now();
        let (one, session) = (self.await_turn(arrived).await, self.clone());
        let (_waiting, dropped) = oneshot::channel::<()>();
        let login = tokio::spawn(async move {
            let others_at = Instant::now() + OTHER_LOGIN_TIME;
            let alone = async move {
                _ = dropped.await;
                // Its server may be silent, and other calls may be for another one.
                tokio::time::sleep_until(others_at).await;
                drop(one);
                tokio::time::sleep(ALONE_TIME).await;
            };
            tokio::select! {
                header = session.log_in_now(arrived, ask) => header,
                () = alone => Err(Status::cancelled("no call waits for the login")),
            }
        });
        login.await.unwrap_or_else(|ended| match ended.try_into_panic() {
            // The program's function for the password has panicked.
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Status::unavailable("the runtime has ended the login")),
        })
    }

    async fn log_in_now<F: Future<Output = Result<Response<LoginResponse>, Status>>>(
        &self,
        arrived: Instant,
        ask: impl FnOnce(LoginRequest) -> F,
    ) -> Result<HeaderValue, Status> {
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
    use std::sync::atomic::AtomicBool;

    use futures_util::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// A session, and a server that takes some time for a login.
    struct Bed {
        session: Arc<Session>,
        login_time: Duration,
        is_right: Arc<AtomicBool>,
        logins: Arc<AtomicU64>,
    }

    impl Bed {
        fn new(login_time: Duration, is_right: bool) -> Bed {
            let session = Arc::new(Session::with_password("ada".into(), || "pw".into()));
            Bed { session, login_time, is_right: Arc::new(is_right.into()), logins: Arc::default() }
        }

        async fn log_in(&self) -> Result<HeaderValue, Status> {
            let (time, is_right, logins) =
                (self.login_time, self.is_right.clone(), self.logins.clone());
            let ask = move |_| async move {
                logins.fetch_add(1, Ordering::Relaxed);
                sleep(time).await;
                let login = LoginResponse { token: "t".into(), lasting_ms: 60_000 };
                match is_right.load(Ordering::Relaxed) {
                    true => Ok(Response::new(login)),
                    false => Err(denied("wrong")),
                }
            };
            self.session.log_in_by(ask).await
        }

        fn logins(&self) -> u64 {
            self.logins.load(Ordering::Relaxed)
        }
    }

    const SHORT: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn a_token_is_used_until_the_server_refuses_it_even_if_a_login_is_refused() {
        let bed = Bed::new(SHORT, true);
        let header = bed.log_in().await.unwrap();
        tokio::time::advance(Duration::from_secs(40)).await;
        bed.is_right.store(false, Ordering::Relaxed);
        assert_eq!((bed.log_in().await.unwrap(), bed.logins()), (header.clone(), 2));
        bed.session.forget(&header);
        assert!(bed.log_in().await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_share_few_logins_at_a_slow_server() {
        let bed = Bed::new(OTHER_LOGIN_TIME * 5 / 2, true);
        assert!(join_all((0..100).map(|_| bed.log_in())).await.iter().all(Result::is_ok));
        assert_eq!(bed.logins(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_are_dropped_sooner_than_a_login_ends_get_a_token_in_the_end() {
        let bed = Bed::new(SHORT * 9 / 2, true);
        for is_done in [false, false, false, false, true] {
            assert_eq!(timeout(SHORT, bed.log_in()).await.is_ok(), is_done);
        }
        assert_eq!(bed.logins(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_login_without_an_answer_lets_others_begin_and_then_ends() {
        let bed = Bed::new(100 * ALONE_TIME, true);
        assert!(timeout(SHORT, bed.log_in()).await.is_err());
        assert!(bed.session.logging_in.try_lock().is_err());
        sleep(OTHER_LOGIN_TIME).await;
        assert!(bed.session.logging_in.try_lock().is_ok());
        sleep(ALONE_TIME).await;
        assert_eq!(Arc::strong_count(&bed.session), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn all_calls_end_soon_beside_a_login_that_hangs() {
        for is_right in [false, true] {
            let bed = Bed::new(SHORT, is_right);
            let (_held, begun) = (bed.session.logging_in.lock().await, Instant::now());
            let all = join_all((0..100).map(|_| bed.log_in())).await;
            assert!(all.iter().all(|it| it.is_ok() == is_right));
            assert!(begun.elapsed() < OTHER_LOGIN_TIME * 3 / 2);
            assert_eq!(bed.logins(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_with_a_wrong_password_share_few_logins_and_none_gets_an_old_refusal() {
        let (bed, begun) = (Bed::new(SHORT, false), Instant::now());
        let calling = || async {
            while begun.elapsed() < 10 * REFUSED_PAUSE {
                assert!(bed.log_in().await.is_err());
            }
        };
        join_all((0..100).map(|_| calling())).await;
        assert!((10..=12).contains(&bed.logins()), "{}", bed.logins());
        bed.is_right.store(true, Ordering::Relaxed);
        assert_eq!(bed.log_in().await.unwrap(), "Bearer t");
    }
}
