//! What each user may do, and where.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::{KeyRange, text};
use bytes::Bytes;
use holm::Accounts;
use http::HeaderValue;
use protocol::v1::grant::Right;
use protocol::v1::{Account, Grant};
use ring::hmac::{HMAC_SHA256, Key, sign};
use tonic::Status;

use super::asks::{Access, Asks, Touch};
use super::token::hex;
use super::{Caller, account, denied, ended, unknown};

/// The account whose key the nodes of a cluster share.
pub(super) const NODES: &str = "";

/// Longest part of a key in a refusal, in characters.
const SHOWN_CHARS_MAX: usize = 60;

/// The users, as they were when the accounts were read.
#[derive(Default)]
pub(super) struct Table {
    pub(super) source: Accounts,
    users: BTreeMap<Arc<str>, User>,
    pub(super) proof: Option<HeaderValue>,
}

struct User {
    secret: Arc<[u8]>,
    grants: Vec<Grant>,
}

impl Table {
    pub(super) fn new(accounts: &Accounts) -> Table {
        let proof = accounts.get(NODES).and_then(|nodes| {
            let key = Key::new(HMAC_SHA256, &account(nodes).secret);
            HeaderValue::from_str(&hex(sign(&key, b"node").as_ref())).ok()
        });
        let users = accounts.iter().filter(|(name, _)| *name != NODES).map(|(name, bytes)| {
            let Account { secret, grants, .. } = account(bytes);
            (Arc::from(&**name), User { secret: Arc::from(&secret[..]), grants })
        });
        Table { source: accounts.clone(), users: users.collect(), proof }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub(super) fn secret(&self, name: &str) -> Option<Arc<[u8]>> {
        self.users.get(name).map(|user| user.secret.clone())
    }

    /// Returns true if a user still has the password and all rights that it had in another table.
    pub(super) fn keeps_rights(&self, name: &str, before: &Table) -> bool {
        let Some((now, before)) = self.users.get(name).zip(before.users.get(name)) else {
            return false;
        };
        // Mostly nothing has changed, or rights were added.
        let has_all = now.grants.starts_with(&before.grants)
            || before.grants.iter().all(|it| now.grants.contains(it));
        now.secret == before.secret && has_all
    }

    /// Returns the user that a client's certificate names.
    pub(super) fn user_of_certificate(&self, name: &str) -> Option<Caller> {
        let (name, user) = self.users.get_key_value(name)?;
        Some(Caller::User { name: name.clone(), until_ms: None, secret: user.secret.clone() })
    }

    /// Checks everything that a message reads and writes.
    pub(super) fn may(&self, caller: &Caller, message: &impl Asks) -> Result<(), Status> {
        let access = message.access();
        let (name, grants) = match (access, caller) {
            (Access::Free, _) | (_, Caller::Node) => return Ok(()),
            (_, Caller::Anybody | Caller::Unknown) => {
                return Err(unknown());
            }
            (_, Caller::User { name, secret, .. }) => match self.users.get(name) {
                Some(user) if user.secret == *secret => (name, &user.grants),
                _ => return Err(ended("the user has another password now: log in again")),
            },
        };
        if grants.iter().any(|grant| grant.right() == Right::Administer) {
            return Ok(());
        }
        if matches!(access, Access::Administer | Access::FirstUser) {
            return Err(denied(format!(
                "user {name} may not administer the server: `holm grant {name} administer`, by a \
                 user who may, allows it"
            )));
        }
        let (mut refusal, mut last) = (None, [None; 2]);
        message.touches(&mut |touch| {
            if refusal.is_none() {
                // Most keys of a message are under one grant for reads and one for writes.
                let last = &mut last[usize::from(touch.right == Right::Write)];
                *last = last.iter().copied().chain(grants).find(|grant| allows(grant, &touch));
                let is_allowed = last.is_some() || allow_together(grants, &touch);
                refusal = (!is_allowed).then(|| refuse(name, &touch));
            }
        });
        refusal.map_or(Ok(()), |what| Err(denied(what)))
    }

    /// Checks a right for all keys of a keyspace.
    pub(super) fn may_all(
        &self,
        caller: &Caller,
        right: Right,
        keyspace: &str,
    ) -> Result<(), String> {
        let Caller::User { name, .. } = caller else { return Ok(()) };
        let touch = Touch { right, keyspace, keys: KeyRange::all() };
        let grants = self.users.get(name).map_or(&[][..], |user| &user.grants);
        let is_allowed =
            |grant: &Grant| grant.right() == Right::Administer || allows(grant, &touch);
        if grants.iter().any(is_allowed) { Ok(()) } else { Err(refuse(name, &touch)) }
    }
}

/// Returns true if a grant has the right and the keyspace, whatever its keys.
fn concerns(grant: &Grant, touch: &Touch<'_>) -> bool {
    grant.right() == touch.right && (grant.keyspace.is_empty() || grant.keyspace == touch.keyspace)
}

/// Returns true if neighbouring grants cover a range. A client joins the ranges that it has read.
fn allow_together(grants: &[Grant], touch: &Touch<'_>) -> bool {
    let concerned = grants.iter().filter(|grant| concerns(grant, touch));
    let mut prefixes = Vec::from_iter(concerned.map(|grant| &grant.prefix[..]));
    prefixes.sort_unstable();
    let mut rest = touch.keys.clone();
    for granted in prefixes.into_iter().map(KeyRange::prefix) {
        if granted.contains(&rest.start) {
            match granted.end.clone().filter(|_| !granted.covers(&rest)) {
                Some(end) => rest.start = end,
                None => return true,
            }
        }
    }
    false
}

fn allows(grant: &Grant, touch: &Touch<'_>) -> bool {
    concerns(grant, touch)
        // Few get past this, and need a range.
        && (touch.keys.start.starts_with(&grant.prefix) || touch.keys.is_empty())
        && (grant.prefix.is_empty() || KeyRange::prefix(&grant.prefix[..]).covers(&touch.keys))
}

fn refuse(name: &str, touch: &Touch<'_>) -> String {
    let Touch { right, keyspace, keys } = touch;
    if *right == Right::Administer {
        return format!(
            "user {name} may not read the lifetimes of all keys: that is for users who may \
             administer"
        );
    }
    let right = if *right == Right::Write { "write" } else { "read" };
    let shown = |key: &Bytes| text::escape_short(key, SHOWN_CHARS_MAX);
    let place = match &keys.end {
        Some(end) if *keys == KeyRange::point(&keys.start) && *end > keys.start => {
            format!("{keyspace}/{}", shown(&keys.start))
        }
        Some(end) => format!("{keyspace} from {} to {}", shown(&keys.start), shown(end)),
        None if keys.start.is_empty() => format!("all of {keyspace}"),
        None => format!("{keyspace} from {} on", shown(&keys.start)),
    };
    // In a grant, such a name would stand for all keyspaces.
    if keyspace.is_empty() || keyspace.starts_with('/') {
        return format!("user {name} may not {right} {place}: check the name of the keyspace");
    }
    format!(
        "user {name} may not {right} {place}: `holm grant {name} {right} {}`, by a user who may \
         administer, allows it for the whole keyspace",
        text::shell_word(keyspace)
    )
}
