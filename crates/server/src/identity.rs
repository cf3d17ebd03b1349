//! Callers, and what they may do.
//!
//! ```text
//!   connection ─► Peer: on this machine? whose certificate?  ┐
//!   "authorization: Bearer TOKEN"                            ├─► Caller ─► may it do this?
//!   "holm-node: PROOF", from other nodes                     ┘              ▲
//!                                       request ─► what it touches ([`asks`])
//! ```
//!
//! Every call meets [`Users::admit`] before anything else, at the node that its client is connected
//! to, with everything that it reads and writes. What that node asks of others on its behalf
//! carries a proof that only nodes have. Without users, every caller may do everything.
//!
//! Nodes read the accounts from their own copy of the first shard, several times a second. A node
//! whose copy is behind does nothing for users on its own word.
//!
//! # Not here
//! Without certificates, every program that reaches the port can pass for a node of a cluster.

mod accounts;
mod asks;
mod rights;
pub(crate) mod token;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use holm::{Accounts, Error};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use protocol::error::{status, to_status};
use protocol::v1::error::Kind;
use protocol::v1::grant::Right;
use protocol::v1::{Account, TransactionsRequest};
use tonic::{Code, Extensions, Status};

use self::asks::Access;
pub(crate) use self::asks::Asks;
use self::rights::Table;
use crate::observe::Operation;
use crate::route::{HANDED_ON, no_leader};
use crate::system::now_ms;

/// The header by which nodes prove what they are.
pub(crate) const NODE: &str = "holm-node";

/// Interval at which a node looks whether accounts have changed.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Why a node refuses users.
pub(crate) const OUTDATED: &str =
    "this node lacks recent commits, so it does not know the rights of users";

/// The other end of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peer {
    /// It is on this machine.
    pub(crate) is_local: bool,
    /// Its certificate is not that of a node. Without certificates, any program can pass for one.
    pub(crate) is_client: bool,
    /// The name in its certificate.
    pub(crate) name: Option<Arc<str>>,
}

/// The caller of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Any caller that can connect, as long as there are no users.
    Anybody,
    /// A caller that has shown nothing.
    Unknown,
    /// Another node, which has checked the caller's rights, or this one.
    Node,
    User {
        name: Arc<str>,
        /// When the token ends, in milliseconds since 1970.
        until_ms: Option<u64>,
        /// The key that has signed the token, or would have.
        secret: Arc<[u8]>,
    },
}

/// The users of a server.
#[derive(Default)]
pub(crate) struct Users {
    table: ArcSwap<Table>,
    /// Held from reading the accounts to taking them over, so that older ones never come last.
    reading: Mutex<()>,
    /// The node has no data yet, so no users does not mean that there are none.
    are_unknown: AtomicBool,
    /// The node's copy lacks commits, which may have changed the accounts.
    are_outdated: AtomicBool,
    /// Number of times that the accounts have changed.
    changes: AtomicU64,
}

/// The users when a call began; `None` if there were none.
pub(crate) struct UsersBefore(Option<Arc<Table>>);

impl Users {
    /// Takes the accounts over, if they have changed.
    pub(crate) fn learn(&self, accounts: &Accounts) {
        if self.table.load().source != *accounts {
            self.table.store(Arc::new(Table::new(accounts)));
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        self.are_unknown.store(false, Ordering::Release);
    }

    /// Takes what a node has read of its own copy; `None` if it has none yet. After a failed read
    /// it is as with a copy that is behind: users may have been added, or have lost rights.
    pub(crate) fn learn_of_node<E>(
        &self,
        read: Result<Option<Accounts>, E>,
        is_behind: bool,
    ) -> Result<(), E> {
        match &read {
            Ok(Some(accounts)) => self.learn(accounts),
            _ => self.wait_for_data(),
        }
        self.set_behind(is_behind || read.is_err());
        read.map(drop)
    }

    /// Records that the node waits for its data. The users that it knows stay.
    pub(crate) fn wait_for_data(&self) {
        self.are_unknown.store(true, Ordering::Release);
    }

    /// Fails if there may be users that this node does not know. Only for what it answers itself:
    /// the other nodes check what it forwards.
    pub(crate) fn check_are_known(&self) -> Result<(), Status> {
        match self.are_unknown.load(Ordering::Acquire) && !self.are_there() {
            true => Err(no_leader(
                "this node has no data yet, or cannot read the users: ask another one".into(),
            )),
            false => Ok(()),
        }
    }

    /// Records whether the copy with the accounts is behind.
    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.are_outdated.store(is_behind && self.are_there(), Ordering::Release);
    }

    /// Returns true if users may have lost rights without this node knowing.
    pub(crate) fn are_outdated(&self) -> bool {
        self.are_outdated.load(Ordering::Acquire)
    }

    /// Fails then, for calls that no other node checks. `other` returns the address of a node that
    /// knows the rights.
    pub(crate) fn check_are_current<'a>(
        &self,
        caller: &Caller,
        other: impl FnOnce() -> Option<&'a str>,
    ) -> Result<(), Status> {
        if !self.are_outdated() || *caller == Caller::Node {
            return Ok(());
        }
        let through = other().map(|other| format!("{}{other}", protocol::THROUGH));
        let through = through.unwrap_or_default();
        Err(no_leader(format!("{OUTDATED}, and does not serve the database{through}")))
    }

    /// Takes over the accounts of a database.
    pub(crate) fn learn_from(&self, db: &holm::Db) -> Result<(), Error> {
        let _reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        self.learn(&db.accounts()?);
        Ok(())
    }

    /// Returns true if there are users, so that not every caller may do everything.
    pub(crate) fn are_there(&self) -> bool {
        !self.table.load().is_empty()
    }

    /// Returns what proves to other nodes that this is one; none without users.
    pub(crate) fn proof(&self) -> Option<HeaderValue> {
        self.table.load().proof.clone()
    }

    /// Identifies the caller of a stream of calls, for all of them.
    ///
    /// # Errors
    /// `Unauthenticated` for a token that has ended.
    pub(crate) fn identify(
        &self,
        headers: &HeaderMap,
        connection: &Extensions,
    ) -> Result<Caller, Status> {
        let table = self.table.load();
        if table.is_empty() {
            return Ok(Caller::Anybody);
        }
        if let Some(token) = headers.get(AUTHORIZATION) {
            return token::read(&table, token, now_ms());
        }
        if headers.get(NODE).is_some_and(|proof| table.proof.as_ref() == Some(proof)) {
            return Ok(Caller::Node);
        }
        if headers.contains_key(HANDED_ON) {
            return Err(no_leader("the node that asks does not know the users yet".into()));
        }
        let name = connection.get::<Peer>().and_then(|peer| peer.name.clone());
        let found = name.and_then(|name| table.user_of_certificate(&name));
        Ok(found.unwrap_or(Caller::Unknown))
    }

    /// Lets a call pass if its caller may do what it asks for.
    ///
    /// # Errors
    /// `PermissionDenied`, `Unauthenticated`.
    pub(crate) fn admit(
        &self,
        operation: Operation,
        headers: &HeaderMap,
        connection: &Extensions,
        message: &impl Asks,
    ) -> Result<Caller, Status> {
        // Without an answer, another node would take this one for lost.
        if operation.is_for_any() && operation != Operation::RecoverNode {
            self.check_are_known()?;
        }
        let table = self.table.load();
        let access = message.access();
        if table.is_empty() {
            // A node that hands a call on has checked this itself.
            let is_checked = |peer: &Peer| !peer.is_client && headers.contains_key(HANDED_ON);
            let is_local = connection.get::<Peer>().is_none_or(|it| it.is_local || is_checked(it));
            if access != Access::FirstUser {
                return Ok(Caller::Anybody);
            }
            let may = if is_local { Ok(()) } else { Err(not_local()) };
            return audit(Caller::Anybody, operation, access, may);
        }
        if access == Access::Free {
            // Also with a token that has ended: this is how a client gets the next one.
            return Ok(Caller::Unknown);
        }
        let is_unavailable = |refusal: &Status| refusal.code() == Code::Unavailable;
        let caller = match connection.get::<Caller>() {
            // The user of a certificate may have been added since the stream began.
            Some(known) if !matches!(known, Caller::Anybody | Caller::Unknown) => known.clone(),
            _ => match self.identify(headers, connection) {
                Ok(caller) => caller,
                // The node that asks would take this one for lost.
                Err(refusal) if is_unavailable(&refusal) && operation == Operation::RecoverNode => {
                    let what = "it has users that the asked node lacks, so ask it for the plan";
                    return Err(Status::permission_denied(what));
                }
                Err(refusal) if is_unavailable(&refusal) => return Err(refusal),
                Err(refusal) => return audit(Caller::Unknown, operation, access, Err(refusal)),
            },
        };
        let may = table.may(&caller, message);
        audit(caller, operation, access, may)
    }

    /// Returns true if a caller may write all of a keyspace, and so create it.
    pub(crate) fn may_write_all(&self, caller: &Caller, keyspace: &str) -> bool {
        self.table.load().may_all(caller, Right::Write, keyspace).is_ok()
    }

    /// Fails, and logs that, unless a caller may create a keyspace that is missing.
    ///
    /// # Errors
    /// `Denied`.
    pub(crate) fn may_create(&self, caller: &Caller, keyspace: &str) -> holm::Result<()> {
        self.table.load().may_all(caller, Right::Write, keyspace).map_err(|what| {
            log_refusal(caller, Operation::OpenKeyspace.name(), Code::PermissionDenied);
            let first = "another user has to create it (`holm keyspaces create`), because";
            Error::Denied(format!("there is no keyspace {keyspace} yet: {first} {what}"))
        })
    }

    /// Returns a token if this is the password of the user. Takes some ten milliseconds; a password
    /// that is set meanwhile ends the token.
    pub(crate) fn token_for(
        &self,
        user: &str,
        password: &str,
        lasting: Duration,
    ) -> Option<String> {
        let table = self.table.load();
        let is_right = check_password(&table.source, user, password);
        let until_ms = now_ms().saturating_add(lasting.as_millis() as u64);
        token::sign(&table, user, until_ms).filter(|_| is_right)
    }

    /// Identifies a user by the password, for a while; `None` if one of them is wrong. Takes some
    /// ten milliseconds.
    pub(crate) fn log_in(&self, user: &str, password: &str, lasting: Duration) -> Option<Caller> {
        let table = self.table.load();
        let is_right = check_password(&table.source, user, password);
        let secret = table.secret(user).filter(|_| is_right)?;
        let until_ms = now_ms().saturating_add(lasting.as_millis() as u64);
        Some(Caller::User { name: user.into(), until_ms: Some(until_ms), secret })
    }

    /// Fails unless the caller may administer, which the console needs.
    ///
    /// # Errors
    /// `PermissionDenied`, `Unauthenticated`.
    pub(crate) fn may_administer(&self, caller: &Caller) -> Result<(), Status> {
        // One of the requests that need it.
        let may = self.table.load().may(caller, &TransactionsRequest::default());
        may.inspect_err(|refusal| log_refusal(caller, "console", refusal.code()))
    }

    /// Returns true if a known caller could make a request.
    pub(crate) fn may(&self, caller: &Caller, request: &impl Asks) -> bool {
        self.table.load().may(caller, request).is_ok()
    }

    /// Returns all accounts.
    pub(crate) fn accounts(&self) -> Accounts {
        self.table.load().source.clone()
    }

    /// Returns true if the caller of an open stream can still be what it was when it began.
    pub(crate) fn is_current(&self, caller: Option<&Caller>) -> bool {
        let table = self.table.load();
        match caller {
            _ if table.is_empty() => true,
            None | Some(Caller::Anybody) => false,
            Some(Caller::User { name, secret, .. }) => {
                table.secret(name).as_ref() == Some(secret)
                    && !caller.is_some_and(Caller::has_ended)
            }
            Some(Caller::Unknown | Caller::Node) => true,
        }
    }

    /// Returns how often the accounts have changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Returns the users for [`Users::check_not_narrowed`]. Call it before a call is admitted.
    pub(crate) fn before(&self) -> UsersBefore {
        let table = self.table.load();
        UsersBefore((!table.is_empty()).then(|| Arc::clone(&table)))
    }

    /// Fails if the caller has lost a right during its call. A call that has waited for a lock
    /// would otherwise return what was written after that.
    ///
    /// # Errors
    /// That of a lost answer, so that the client repeats the call, which is checked anew.
    pub(crate) fn check_not_narrowed(
        &self,
        caller: &Caller,
        UsersBefore(before): &UsersBefore,
    ) -> Result<(), Status> {
        let now = self.table.load();
        let keeps_rights = match (caller, before) {
            (Caller::Node, _) => true,
            _ if now.is_empty() => true,
            (Caller::User { name, .. }, Some(before)) => {
                Arc::ptr_eq(before, &now) || now.keeps_rights(name, before)
            }
            _ => false,
        };
        let what = "the user's rights have changed during the call, so its answer is kept back: \
                    make it again";
        if keeps_rights { Ok(()) } else { Err(Status::unavailable(what)) }
    }

    /// Returns what checks a caller's rights as long as a call is answered.
    pub(crate) fn guard<M: Asks>(self: &Arc<Self>, caller: &Caller, message: M) -> Guard<M> {
        Guard { users: self.clone(), caller: caller.clone(), message }
    }

    /// The same for a scan, which may outlast the token that it began with.
    pub(crate) fn guard_scan<M: Asks>(self: &Arc<Self>, caller: &Caller, message: M) -> Guard<M> {
        let mut guard = self.guard(caller, message);
        if let Caller::User { until_ms, .. } = &mut guard.caller {
            *until_ms = None;
        }
        guard
    }

    /// Returns a token for a user; none if there is no such user.
    pub(crate) fn token(&self, user: &str, lasting: Duration) -> Option<String> {
        let until_ms = now_ms().saturating_add(lasting.as_millis() as u64);
        token::sign(&self.table.load(), user, until_ms)
    }
}

/// Logs a call that was refused or that administers; returns its caller if it may go on.
fn audit(
    caller: Caller,
    operation: Operation,
    access: Access,
    may: Result<(), Status>,
) -> Result<Caller, Status> {
    // There are thousands of these a second.
    let is_routine =
        matches!(operation, Operation::Relay | Operation::Watch) && matches!(caller, Caller::Node);
    let (user, operation) = (caller.name(), operation.name());
    if let Err(refusal) = &may {
        log_refusal(&caller, operation, refusal.code());
    } else if matches!(access, Access::Administer | Access::FirstUser) && !is_routine {
        tracing::info!(event = "audit", user, operation);
    }
    may.map(|()| caller)
}

fn log_refusal(caller: &Caller, operation: &str, code: Code) {
    tracing::warn!(event = "audit", user = caller.name(), operation, ?code);
}

/// Returns the beginning of a name that a caller has given, for the log: it may be that of no user.
pub(crate) fn logged_name(user: &str) -> &str {
    &user[..user.floor_char_boundary(255)]
}

/// The rights that a long call needs until it ends.
pub(crate) struct Guard<M> {
    users: Arc<Users>,
    caller: Caller,
    message: M,
}

impl<M: Asks> Guard<M> {
    /// Fails if the caller may not do this any more.
    ///
    /// # Errors
    /// `PermissionDenied`, `Unauthenticated`.
    pub(crate) fn check(&self) -> Result<(), Status> {
        let table = self.users.table.load();
        if table.is_empty() {
            return Ok(());
        }
        if self.caller == Caller::Anybody || self.caller.has_ended() {
            return Err(ended("the users or the token have changed: log in again"));
        }
        self.users.check_are_current(&self.caller, || None)?;
        table.may(&self.caller, &self.message)
    }
}

impl Caller {
    /// Returns the name for the log.
    fn name(&self) -> &str {
        match self {
            Caller::Anybody => "(anybody)",
            Caller::Unknown => "(unknown)",
            Caller::Node => "(node)",
            Caller::User { name, .. } => name,
        }
    }

    /// Returns true if its token has ended.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self, Caller::User { until_ms: Some(until_ms), .. } if *until_ms <= now_ms())
    }
}

use self::accounts::check_password;
pub(crate) use self::accounts::{apply, check_exists, describe};

/// Returns the refusal of a first user from another machine.
pub(crate) fn not_local() -> Status {
    denied("the first user is added on the server's own machine".into())
}

/// Returns the refusal of a caller that has shown nothing.
pub(crate) fn unknown() -> Status {
    denied(
        "the server has users: log in, with a password (--user, HOLM_USER), a token (HOLM_TOKEN) \
         or a certificate that names one (`holm user add NAME --by-certificate`)"
            .into(),
    )
}

fn denied(what: String) -> Status {
    to_status(&Error::Denied(what))
}

/// Returns the refusal after which a client logs in again.
fn ended(what: &str) -> Status {
    status(Code::Unauthenticated, what.to_string(), Kind::Denied(what.to_string()))
}

/// Decodes an account; one that is damaged has no password and no rights.
fn account(bytes: &[u8]) -> Account {
    prost::Message::decode(bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests;
