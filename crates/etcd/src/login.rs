//! Who makes a request: a token or a certificate says it.
//!
//! ```text
//!   password ─► token: user, time, HMAC-SHA256 of both      the key is the hash of the password
//! ```
//!
//! So each server checks a token without asking another one, and a new password ends all earlier
//! tokens of a user.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac::{HMAC_SHA256, Key, sign, verify};
use tokio::sync::Semaphore;
use tonic::{Request, Status};

use crate::accounts::Accounts;
use crate::connection::Peer;
use crate::refusal::{self, Refusal};

/// How long a token holds for new calls.
const TOKEN_TIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// What the log says after a failed login.
const ADVICE: &str = "wrong user or password: correct the client, or `etcdctl user passwd`";

/// Passwords that are checked at once.
const CHECKS_MAX: usize = 4;

static CHECKS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(CHECKS_MAX)));

/// Checks that may wait: all clients log in at once after a new password.
const WAITING_MAX: usize = 2048;

static WAITING: Semaphore = Semaphore::const_new(WAITING_MAX);

/// Bytes of the time and of the signature in a token, before the name.
const TIME_BYTES: usize = 8;
const TAG_BYTES: usize = 32;

/// The source of a request.
#[derive(Debug, Clone)]
pub(crate) enum Caller {
    /// This server, which may do everything.
    Server,
    Client(Client),
}

/// What a client shows. It is checked where the request is carried out, if there are users.
#[derive(Debug, Clone, Default)]
pub(crate) struct Client {
    pub(crate) token: Option<Arc<str>>,
    /// The name in its certificate.
    pub(crate) name: Option<Arc<str>>,
    /// When the call with the token began, in seconds since 1970; `None` for now. Clients keep a
    /// stream of renewals open for months, and cannot give it a new token.
    pub(crate) shown_s: Option<u64>,
}

impl Caller {
    pub(crate) fn of<M>(request: &Request<M>) -> Caller {
        let text = |name| request.metadata().get(name)?.to_str().ok();
        let token = text("token").or_else(|| text("authorization")).map(Arc::from);
        let name = request.extensions().get::<Peer>().and_then(|peer| peer.name.clone());
        let shown_s = token.is_some().then(now_s);
        Caller::Client(Client { token, name, shown_s })
    }

    /// Returns true for a client with a token, or with a name in its certificate.
    pub(crate) fn is_named(&self) -> bool {
        matches!(self, Caller::Client(client) if client.token.is_some() || client.name.is_some())
    }
}

impl Client {
    /// Returns the user.
    ///
    /// # Errors
    /// If the client shows nothing, or a token that does not hold.
    pub(crate) fn user<'a>(&'a self, accounts: &'a Accounts) -> Result<&'a str, Refusal> {
        if let Some(token) = &self.token {
            let shown_s = self.shown_s.unwrap_or_else(now_s);
            return read_token(accounts, token, shown_s).ok_or(refusal::BAD_TOKEN);
        }
        let name = self.name.as_deref().ok_or(refusal::USER_EMPTY)?;
        if accounts.users.contains_key(name) { Ok(name) } else { Err(refusal::DENIED) }
    }
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

/// Returns a token for a user with this hash of a password.
fn new_token(user: &str, hash: &str, time_s: u64) -> String {
    let signed = [&time_s.to_be_bytes()[..], user.as_bytes()].concat();
    let tag = sign(&Key::new(HMAC_SHA256, hash.as_bytes()), &signed);
    let token = [&signed[..TIME_BYTES], tag.as_ref(), user.as_bytes()].concat();
    BASE64_URL_SAFE_NO_PAD.encode(token)
}

/// Returns the user of a token, if it holds for a call that began at a time.
fn read_token<'a>(accounts: &'a Accounts, token: &str, shown_s: u64) -> Option<&'a str> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
    let (time, rest) = bytes.split_first_chunk::<TIME_BYTES>()?;
    let (tag, name) = rest.split_first_chunk::<TAG_BYTES>()?;
    let (name, user) = accounts.users.get_key_value(std::str::from_utf8(name).ok()?)?;
    let key = Key::new(HMAC_SHA256, user.password.as_ref()?.as_bytes());
    verify(&key, &[&time[..], name.as_bytes()].concat(), tag).ok()?;
    // One that was given under a clock far ahead must not last until then.
    let age = shown_s.abs_diff(u64::from_be_bytes(*time));
    (age < TOKEN_TIME.as_secs()).then_some(name)
}

/// Returns a token for a user with a password.
///
/// # Errors
/// The same for an unknown user and for a wrong password.
pub(crate) async fn log_in(
    accounts: Arc<Accounts>,
    user: String,
    password: String,
) -> Result<String, Status> {
    let check = move || {
        let known = accounts.users.get(&user).and_then(|user| user.password.as_deref());
        let is_right = tls::password::is_right(&password, known);
        static REFUSALS: tls::Refusals = tls::Refusals::new();
        if !is_right && let Some(left_out) = REFUSALS.count(Instant::now()) {
            // An unknown name may be a password in the wrong place.
            let user = if accounts.users.contains_key(&user) { &user } else { "" };
            tracing::warn!(event = "etcd_login_refused", user, left_out, "{ADVICE}");
        }
        known.filter(|_| is_right).map(|hash| new_token(&user, hash, now_s()))
    };
    in_turn(check).await?.ok_or_else(|| refusal::WRONG_PASSWORD.into())
}

/// Returns the hash of a password.
///
/// # Errors
/// If the system gives no random numbers or no memory.
pub(crate) async fn hash_password(password: String) -> Result<String, Status> {
    let hash = in_turn(move || tls::password::hash(&password)).await?;
    hash.ok_or_else(|| Status::internal("no random numbers or no memory for a password"))
}

/// Runs a check on a thread of its own, a few at once.
async fn in_turn<R: Send + 'static>(
    check: impl FnOnce() -> R + Send + 'static,
) -> Result<R, Status> {
    let _waits = WAITING.try_acquire().map_err(|_| refusal::TOO_MANY_REQUESTS)?;
    let permit = CHECKS.clone().acquire_owned().await;
    let check = move || {
        // The check goes on if its caller gives up.
        let _permit = permit;
        check()
    };
    tokio::task::spawn_blocking(check).await.map_err(|_| refusal::STOPPED.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::User;

    #[test]
    fn a_token_holds_for_its_user_and_password_alone() {
        let with = |password: &str| {
            let user = User { password: Some(password.into()), ..User::default() };
            let users = [("ada".to_string(), user.clone()), ("bob".to_string(), user)];
            Accounts { users: users.into(), ..Accounts::default() }
        };
        let accounts = with("hash");
        fn read_token<'a>(accounts: &'a Accounts, token: &str) -> Option<&'a str> {
            super::read_token(accounts, token, now_s())
        }
        let token = new_token("ada", "hash", now_s());
        assert_eq!(read_token(&accounts, &token), Some("ada"));
        assert_eq!(read_token(&with("another"), &token), None);
        assert_eq!(read_token(&accounts, &new_token("ada", "another", now_s())), None);
        assert_eq!(read_token(&accounts, &new_token("eve", "hash", now_s())), None);
        let old = now_s() - TOKEN_TIME.as_secs();
        assert_eq!(read_token(&accounts, &new_token("ada", "hash", old)), None);
        let ahead = now_s() + 2 * TOKEN_TIME.as_secs();
        assert_eq!(read_token(&accounts, &new_token("ada", "hash", ahead)), None);
        let token_then = Some(new_token("ada", "hash", old).into());
        let stream = Client { token: token_then, name: None, shown_s: Some(old + 1) };
        assert!(stream.user(&accounts).is_ok() && stream.user(&with("another")).is_err());
        let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(&token).unwrap();
        bytes.truncate(TIME_BYTES + TAG_BYTES);
        bytes.extend_from_slice(b"bob");
        assert_eq!(read_token(&accounts, &BASE64_URL_SAFE_NO_PAD.encode(bytes)), None);
        for text in ["", "AAAA", "no base64!"] {
            assert_eq!(read_token(&accounts, text), None);
        }
    }
}
