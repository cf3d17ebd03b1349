//! Changes of accounts, and passwords.

use bytes::Bytes;
use holm::{Accounts, Error, Result};
use prost::Message;
use protocol::v1::change_user_request::Change;
use protocol::v1::grant::Right;
use protocol::v1::{Account, Grant, ListUsersResponse, User};
use ring::rand::{SecureRandom, SystemRandom};

use super::account;
use super::rights::NODES;

/// Longest name of a user, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Shortest password, in characters.
const PASSWORD_CHARS_MIN: usize = 8;

/// Returns true if this is the password of the user. Takes some ten milliseconds.
pub(crate) fn check_password(accounts: &Accounts, user: &str, password: &str) -> bool {
    let known = accounts.get(user).filter(|_| user != NODES).map(|bytes| account(bytes).password);
    tls::password::is_right(password, known.as_deref().filter(|hash| !hash.is_empty()))
}

/// Fails with `Invalid` if a user is missing that `must_exist`, or there is one that must not.
pub(crate) fn check_exists(accounts: &Accounts, user: &str, must_exist: bool) -> Result<()> {
    match (user != NODES && accounts.contains_key(user), must_exist) {
        (true, false) => Err(Error::Invalid(format!(
            "there is a user {user:?} already: choose another name, or change its password"
        ))),
        (false, true) => Err(no_user(user)),
        _ => Ok(()),
    }
}

fn no_user(user: &str) -> Error {
    Error::Invalid(format!("there is no user {user:?}: `holm user list` has them"))
}

/// Changes the accounts as a request asks for.
///
/// # Errors
/// `Invalid`.
pub(crate) fn apply(accounts: &mut Accounts, user: &str, change: &Change) -> Result<()> {
    let invalid = |what: String| Err(Error::Invalid(what));
    let administers = |bytes: &Bytes| account(bytes).grants.contains(&whole(Right::Administer));
    let is_way_in = |bytes: &Bytes| administers(bytes) && !account(bytes).password.is_empty();
    let (is_first, had_way_in) = (accounts.is_empty(), accounts.values().any(is_way_in));
    let old = accounts.get(user).filter(|_| user != NODES).map(|bytes| account(bytes));
    let missing = || no_user(user);
    match change {
        Change::Password(password) => {
            check_name(user)?;
            if !password.is_empty() && password.chars().count() < PASSWORD_CHARS_MIN {
                return invalid(format!("a password has {PASSWORD_CHARS_MIN} characters at least"));
            }
            if is_first && password.is_empty() {
                let what =
                    "the first user has a password: it is the way in if a certificate is lost";
                return invalid(what.into());
            }
            if is_first {
                let nodes = Account { secret: new_secret()?, ..Account::default() };
                accounts.insert(NODES.into(), nodes.encode_to_vec().into());
            }
            let administer = Grant { right: Right::Administer.into(), ..Grant::default() };
            let first = if is_first { vec![administer] } else { Vec::new() };
            let grants = old.map_or(first, |old| old.grants);
            let account = Account { password: hash(password)?, secret: new_secret()?, grants };
            accounts.insert(user.into(), account.encode_to_vec().into());
        }
        Change::Remove(_) => {
            old.ok_or_else(missing)?;
            accounts.remove(user);
            if accounts.len() == 1 {
                // Without users, nodes need no proof.
                accounts.clear();
            }
        }
        Change::Grant(grant) => {
            if grant.right() == Right::Unspecified {
                return invalid("a right is read, write or administer".into());
            }
            if grant.right() == Right::Administer && *grant != whole(Right::Administer) {
                return invalid("who may administer may do so everywhere: name no keyspace".into());
            }
            if !grant.keyspace.is_empty() {
                transaction::check_keyspace_name(&grant.keyspace)?;
            }
            let mut account = old.ok_or_else(missing)?;
            if !account.grants.contains(grant) {
                account.grants.push(grant.clone());
            }
            accounts.insert(user.into(), account.encode_to_vec().into());
        }
        Change::Revoke(grant) => {
            let mut account = old.ok_or_else(missing)?;
            let before = account.grants.len();
            account.grants.retain(|known| known != grant);
            if account.grants.len() == before {
                return invalid(format!(
                    "user {user} has no such right: `holm user list` shows what each has"
                ));
            }
            accounts.insert(user.into(), account.encode_to_vec().into());
        }
    }
    if accounts.is_empty() {
        return Ok(());
    }
    if !accounts.values().any(administers) {
        return invalid(format!(
            "{user} is the last user who may administer: `holm grant` another one first"
        ));
    }
    if had_way_in && !accounts.values().any(is_way_in) {
        return invalid(format!(
            "{user} is the last user with a password who may administer, which is the way in if a \
             certificate is lost: give another one a password first"
        ));
    }
    Ok(())
}

/// Returns the users without what is secret.
pub(crate) fn describe(accounts: &Accounts) -> ListUsersResponse {
    let users = accounts.iter().filter(|(name, _)| *name != NODES).map(|(name, bytes)| {
        let Account { password, grants, .. } = account(bytes);
        User { name: name.clone(), has_password: !password.is_empty(), grants }
    });
    ListUsersResponse { users: users.collect() }
}

fn whole(right: Right) -> Grant {
    Grant { right: right.into(), ..Grant::default() }
}

fn check_name(name: &str) -> Result<()> {
    let is_fit = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_fit) {
        return Err(Error::Invalid(format!(
            "{name:?} cannot name a user: 1 to {NAME_BYTES_MAX} letters of English, digits, and . \
             _ - @"
        )));
    }
    Ok(())
}

fn hash(password: &str) -> Result<String> {
    if password.is_empty() {
        return Ok(String::new());
    }
    let what = "the system gives no random numbers or no memory for a password";
    tls::password::hash(password).ok_or_else(|| Error::Server { what: what.into() })
}

fn new_secret() -> Result<Bytes> {
    let mut secret = [0; 32];
    let filled = SystemRandom::new().fill(&mut secret);
    filled.map_err(|_| Error::Server { what: "the system gives no random numbers".into() })?;
    Ok(Bytes::copy_from_slice(&secret))
}
