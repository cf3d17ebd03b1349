//! Which callers may see the console: it has names of keyspaces, keys and labels.
//!
//! | the server has | the caller | sees it |
//! |---|---|---|
//! | no data yet, so perhaps users | any | later |
//! | no users, no certificates | any | yes, as everything else |
//! | no users, but certificates | is on this machine | yes |
//! | no users, but certificates | comes from elsewhere | no: its clients need a certificate, too |
//! | no users | a browser on this machine that was led here by another site's name | no |
//! | users | logs in as one that may administer, over HTTPS or on this machine | yes |
//! | users | comes from elsewhere over plain HTTP | no: the password could be read on the way |
//!
//! A browser sends the password with each request, and a check costs some ten milliseconds of a
//! processor on purpose. So passwords are checked one at a time, and a right one is remembered for
//! [`REMEMBERED_FOR`], as the HMAC of the header under a key that ends with the process.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap};
use ring::hmac::{HMAC_SHA256, Key, Tag, sign, verify};
use ring::rand::SystemRandom;

use crate::http::{Page, Visit};
use crate::identity::{Caller, Users, logged_name};

/// Time for which no password is checked after a wrong one: guesses need no certificate here.
const PAUSE_AFTER_WRONG: Duration = Duration::from_millis(500);

/// How long a right password is not checked again, as long as the user keeps it: the life of the
/// token of a login.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);

/// Number of passwords that are remembered: more than there are administrators at a time.
const REMEMBERED_MAX: usize = 16;

/// Makes a browser ask for a name and a password.
const ASK: &[(&str, &str)] = &[
    ("www-authenticate", "Basic realm=\"Holm\", charset=\"UTF-8\""),
    ("cache-control", "no-store"),
];

/// Makes scripts and browsers ask again.
const LATER: &[(&str, &str)] =
    &[("retry-after", "1"), ("refresh", "1"), ("cache-control", "no-store")];

/// Decides who may see the console.
pub(super) struct Access {
    users: Arc<Users>,
    /// Whether clients of the database need a certificate.
    has_certs: bool,
    /// `None` if the system gives no random numbers: then each password is checked.
    key: Option<Key>,
    remembered: Mutex<VecDeque<(Tag, Caller)>>,
    /// Held while a password is checked.
    checking: Arc<tokio::sync::Mutex<()>>,
}

impl Access {
    pub(super) fn new(users: Arc<Users>, has_certs: bool) -> Access {
        let key = Key::generate(HMAC_SHA256, &SystemRandom::new()).ok();
        let (remembered, checking) = (Mutex::default(), Arc::default());
        Access { users, has_certs, key, remembered, checking }
    }

    /// Lets a visit pass, or returns the page that refuses it.
    pub(super) async fn check(&self, visit: &Visit<'_>) -> Result<(), Page> {
        let origin = visit.origin;
        self.users.check_are_known().map_err(|status| put_off(status.message()))?;
        if !self.users.are_there() {
            if self.has_certs && !origin.is_local {
                return Err(refuse(
                    "this server has certificates and no users: open the console on its own \
                     machine, for example through a tunnel of SSH, or add a user",
                ));
            }
            if origin.is_local && has_foreign_name(visit.headers) {
                return Err(refuse(
                    "the browser was led here by the name of another site, which could read what \
                     it gets: open the console by the address of this machine, such as 127.0.0.1",
                ));
            }
            return Ok(());
        }
        if !origin.is_local && !origin.is_encrypted {
            return Err(refuse(
                "this server has users, and a password that is sent to it over plain HTTP could \
                 be read on the way: open https:// if it runs with --certs, or open the console \
                 on the server's own machine, for example through a tunnel of SSH",
            ));
        }
        let Some(shown) = visit.headers.get(AUTHORIZATION) else {
            return Err(ask("this server has users: log in as one who may administer"));
        };
        let caller = match shown.as_bytes().split_at_checked("Basic ".len()) {
            Some((scheme, encoded)) if scheme.eq_ignore_ascii_case(b"Basic ") => {
                self.by_password(encoded).await.ok_or_else(|| {
                    ask("the user or the password is wrong: log in as one who may administer")
                })?
            }
            _ => {
                let identified = self.users.identify(visit.headers, &Default::default());
                identified.map_err(|status| ask(status.message()))?
            }
        };
        self.users.may_administer(&caller).map_err(|status| ask(status.message()))
    }

    /// Returns the user that a name and a password belong to, which are encoded as RFC 7617 says.
    async fn by_password(&self, encoded: &[u8]) -> Option<Caller> {
        if let Some(known) = self.remembered(encoded) {
            return Some(known);
        }
        let turn = self.checking.clone().lock_owned().await;
        // The same browser may have waited with several requests.
        if let Some(known) = self.remembered(encoded) {
            return Some(known);
        }
        let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        let (user, password) = decoded.split_once(':')?;
        let (user, password) = (user.to_string(), password.to_string());
        let users = self.users.clone();
        let checked = tokio::task::spawn_blocking(move || {
            // The check goes on if the browser leaves, and the next one waits for it.
            let _turn = turn;
            let caller = users.log_in(&user, &password, REMEMBERED_FOR);
            let is_right = caller.is_some();
            let user = logged_name(&user);
            tracing::info!(event = "audit", user, operation = "console", is_right);
            if !is_right {
                std::thread::sleep(PAUSE_AFTER_WRONG);
            }
            caller
        });
        let caller = checked.await.ok()??;
        if let Some(key) = &self.key {
            let mut remembered = self.lock();
            remembered.truncate(REMEMBERED_MAX - 1);
            remembered.push_front((sign(key, encoded), caller.clone()));
        }
        Some(caller)
    }

    fn remembered(&self, encoded: &[u8]) -> Option<Caller> {
        let key = self.key.as_ref()?;
        let mut remembered = self.lock();
        remembered.retain(|(_, caller)| self.users.is_current(Some(caller)));
        let known =
            remembered.iter().find(|(tag, _)| verify(key, encoded, tag.as_ref()).is_ok())?;
        Some(known.1.clone())
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Tag, Caller)>> {
        self.remembered.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if the browser knows this server by a name with a dot, which can belong to any
/// site: one that lets its name point to this machine could read the answer (DNS rebinding).
fn has_foreign_name(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else { return false };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !is_address && name.contains('.') && !name.ends_with(".localhost")
}

fn refuse(why: &str) -> Page {
    Page::text(StatusCode::FORBIDDEN, format!("{why}\n"))
}

fn put_off(why: &str) -> Page {
    Page { headers: LATER, ..Page::text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")) }
}

fn ask(why: &str) -> Page {
    Page { headers: ASK, ..Page::text(StatusCode::UNAUTHORIZED, format!("{why}\n")) }
}

#[cfg(test)]
mod tests {
    use holm::Accounts;
    use protocol::v1::change_user_request::Change;

    use super::*;
    use crate::http::Origin;
    use crate::identity::apply;

    const HERE: Origin = Origin { is_local: true, is_encrypted: false };
    const AWAY: Origin = Origin { is_local: false, is_encrypted: false };
    const AWAY_TLS: Origin = Origin { is_local: false, is_encrypted: true };

    async fn status(access: &Access, origin: Origin, headers: &[(&'static str, &str)]) -> u16 {
        let headers = headers.iter().map(|(name, value)| {
            (name.parse::<hyper::header::HeaderName>().unwrap(), value.parse().unwrap())
        });
        let headers = headers.collect();
        let visit = Visit { path: "/", query: "", headers: &headers, origin };
        access.check(&visit).await.err().map_or(200, |page| page.status.as_u16())
    }

    fn basic(text: &str) -> String {
        format!("Basic {}", STANDARD.encode(text))
    }

    #[tokio::test]
    async fn without_users_a_page_of_another_site_reads_nothing() {
        let access = Access::new(Arc::default(), false);
        for (host, expected) in [
            ("127.0.0.1:4657", 200),
            ("[::1]:4657", 200),
            ("localhost:4657", 200),
            ("db1", 200),
            ("holm.localhost:4657", 200),
            ("example.org:4657", 403),
            ("127.0.0.1.example.org", 403),
        ] {
            assert_eq!(status(&access, HERE, &[("host", host)]).await, expected, "{host}");
        }
        assert_eq!(status(&access, HERE, &[]).await, 200);
        assert_eq!(status(&access, AWAY, &[("host", "db1.example.org")]).await, 200);
        let access = Access::new(Arc::default(), true);
        assert_eq!(status(&access, HERE, &[]).await, 200);
        assert_eq!(status(&access, AWAY, &[]).await, 403);
        assert_eq!(status(&access, AWAY_TLS, &[]).await, 403);
    }

    /// An open page gives up at 403.
    #[tokio::test]
    async fn a_node_that_waits_for_its_data_is_asked_again() {
        let users = Arc::<Users>::default();
        let access = Access::new(users.clone(), false);
        users.wait_for_data();
        assert_eq!(status(&access, HERE, &[]).await, 503);
        users.learn(&Accounts::new());
        assert_eq!(status(&access, HERE, &[]).await, 200);
    }

    #[tokio::test]
    async fn with_users_one_who_may_administer_logs_in() {
        let (users, mut accounts) = (Arc::<Users>::default(), Accounts::new());
        let mut change = |user: &str, password: &str| {
            apply(&mut accounts, user, &Change::Password(password.into())).unwrap();
            users.learn(&accounts);
        };
        change("root", "correct horse");
        change("ada", "correct horse");
        let access = Access::new(users.clone(), true);
        let (root, ada) = (basic("root:correct horse"), basic("ada:correct horse"));
        let wrong = basic("root:correct house");
        for (origin, shown, expected) in [
            (HERE, None, 401),
            (HERE, Some(&*root), 200),
            (AWAY_TLS, Some(&*root), 200),
            (AWAY, Some(&*root), 403),
            (AWAY, None, 403),
            (HERE, Some(&*wrong), 401),
            (HERE, Some(&*ada), 401),
            (HERE, Some("Basic ?"), 401),
            (HERE, Some("Basic"), 401),
            (HERE, Some("Bearer root:1:00"), 401),
        ] {
            let headers: Vec<_> = shown.map(|shown| ("authorization", shown)).into_iter().collect();
            assert_eq!(status(&access, origin, &headers).await, expected, "{shown:?}");
        }
        let token = format!("Bearer {}", users.token("root", Duration::from_secs(60)).unwrap());
        assert_eq!(status(&access, HERE, &[("authorization", &token)]).await, 200);

        assert_eq!(access.lock().len(), 2, "wrong passwords are not remembered");
        change("root", "another horse");
        assert_eq!(status(&access, HERE, &[("authorization", &root)]).await, 401);
        assert_eq!(access.lock().len(), 1, "a password ends with the next one");
    }
}
