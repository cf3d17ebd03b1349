//! Permissions: checked in the transaction of a request, so they are those of its moment.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Ask, Done, Turn};
use crate::access::{Access, Place, Values};
use crate::accounts::{Accounts, Change, Right};
use crate::login::Caller;
use crate::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};
use crate::refusal;
use crate::span::Span;
use crate::store::{accounts_in, accounts_range, role_row, user_row, write};

impl<A: Access> Turn<'_, A> {
    /// Checks that a caller may do what it asks for.
    pub(super) async fn admit(&mut self, caller: &Caller, ask: &Ask) -> Done<()> {
        if matches!(ask, Ask::Change(_)) || matches!(caller, Caller::Server) {
            self.lease_users.clear();
        }
        let Caller::Client(client) = caller else { return Ok(()) };
        if !self.head.guarded {
            return Ok(());
        }
        let accounts = self.accounts().await?;
        let user = client.user(&accounts)?;
        if !accounts.is_root(user) {
            let mut is_permitted = !matches!(ask, Ask::Change(_) | Ask::Compact(_));
            each_need(ask, &mut |right, keys| is_permitted &= accounts.permits(user, right, &keys));
            if !is_permitted {
                return Err(refusal::DENIED.into());
            }
        }
        for lease in leases_of(ask) {
            self.admit_to_lease(&accounts, user, lease).await?;
        }
        Ok(())
    }

    /// Checks that a user may write all keys of a lease, because its request decides when they end.
    async fn admit_to_lease(&mut self, accounts: &Accounts, user: &str, lease: i64) -> Done<()> {
        if self.lease_users.get(&lease).is_some_and(|last| last == user) {
            return Ok(());
        }
        let may_write =
            |key: &[u8], end| accounts.permits(user, Right::Write, &Span::new(key, end));
        if !may_write(b"\0", b"\0") {
            let keys = self.attached(lease, Values::Needed).await?;
            if !keys.iter().all(|(key, _)| may_write(key, b"")) {
                return Err(refusal::DENIED.into());
            }
        }
        self.lease_users.insert(lease, user.into());
        Ok(())
    }

    /// Returns the accounts as this transaction sees them.
    async fn accounts(&mut self) -> Done<Arc<Accounts>> {
        if let Some(known) = self.accounts.clone().or_else(|| self.store.known_accounts(self.head))
        {
            return Ok(known);
        }
        let before = self.rows.unknown();
        let rows = self.rows.scan((Place::Accounts, accounts_range(), Values::Needed)).await?;
        self.know_since(before)?;
        let accounts = Arc::new(accounts_in(rows)?);
        if self.head.accounts == self.began.accounts {
            // They are committed.
            self.store.know_accounts(self.head, &accounts);
        }
        Ok(accounts)
    }

    /// Changes users and roles.
    pub(super) async fn change_accounts(&mut self, change: &Change) -> Done<()> {
        let mut accounts = self.accounts().await?;
        // They are copied only once in a transaction, and read anew if rows are taken back.
        self.accounts = None;
        let (users, role) = accounts.touched_by(change);
        let applied = Arc::make_mut(&mut accounts).apply(change, self.head.guarded);
        let guarded = applied.inspect_err(|_| self.accounts = Some(accounts.clone()))?;
        for name in &users {
            let user = accounts.users.get(name).map(write).transpose()?;
            self.rows.set(Place::Accounts, user_row(name), user)?;
        }
        if let Some(name) = role {
            let role = accounts.roles.get(name).map(write).transpose()?;
            self.rows.set(Place::Accounts, role_row(name), role)?;
        }
        self.accounts = Some(accounts);
        self.head.guarded = guarded;
        self.head.accounts += 1;
        Ok(())
    }
}

/// Calls `each` with the keys that a request may read and write, whatever branches are taken.
fn each_need(ask: &Ask, each: &mut dyn FnMut(Right, Span)) {
    match ask {
        Ask::Put(request) => put(request, each),
        Ask::Delete(request) => {
            let keys = Span::new(&request.key, &request.range_end);
            if request.prev_kv {
                each(Right::Read, keys.clone());
            }
            each(Right::Write, keys);
        }
        Ask::Txn(request) => each_need_of_txn(request, each),
        Ask::Compact(_)
        | Ask::Grant { .. }
        | Ask::Revoke(_)
        | Ask::Renew(_)
        | Ask::Expire { .. }
        | Ask::Reattach { .. }
        | Ask::Reattached(_)
        | Ask::Change(_) => {}
    }
}

fn put(request: &PutRequest, each: &mut dyn FnMut(Right, Span)) {
    let key = Span::new(&request.key, b"");
    if request.prev_kv {
        each(Right::Read, key.clone());
    }
    each(Right::Write, key);
}

/// Calls `each` with the keys that a transaction may read and write.
pub(crate) fn each_need_of_txn(request: &TxnRequest, each: &mut dyn FnMut(Right, Span)) {
    for compare in &request.compare {
        each(Right::Read, Span::new(&compare.key, &compare.range_end));
    }
    for RequestOp { request } in request.success.iter().chain(&request.failure) {
        match request {
            Some(request_op::Request::RequestRange(range)) => {
                each(Right::Read, Span::new(&range.key, &range.range_end));
            }
            Some(request_op::Request::RequestPut(request)) => put(request, each),
            Some(request_op::Request::RequestDeleteRange(request)) => {
                each_need(&Ask::Delete(request.clone()), each);
            }
            Some(request_op::Request::RequestTxn(inner)) => each_need_of_txn(inner, each),
            None => {}
        }
    }
}

/// Returns the leases that a request ends, renews, or gives keys to.
fn leases_of(ask: &Ask) -> BTreeSet<i64> {
    fn of_txn(request: &TxnRequest, leases: &mut BTreeSet<i64>) {
        for RequestOp { request } in request.success.iter().chain(&request.failure) {
            match request {
                Some(request_op::Request::RequestPut(put)) => _ = leases.insert(put.lease),
                Some(request_op::Request::RequestTxn(inner)) => of_txn(inner, leases),
                _ => {}
            }
        }
    }
    let mut leases = BTreeSet::new();
    match ask {
        Ask::Put(request) => _ = leases.insert(request.lease),
        Ask::Txn(request) => of_txn(request, &mut leases),
        Ask::Revoke(lease) | Ask::Renew(lease) => _ = leases.insert(*lease),
        _ => {}
    }
    leases.remove(&0);
    leases
}
