//! Users of a store.

use std::time::Duration;

use holm::{Error, Result};
use holm_client::User;
use server::users::{self, Change};

use super::Store;

impl Store {
    /// Returns the users, sorted by name.
    pub(crate) fn users(&self) -> Result<Vec<User>> {
        match self {
            Store::Directory(db) => users::list(db),
            Store::Server(server) => server.wait(server.admin.users()),
        }
    }

    pub(crate) fn change_user(&self, name: &str, change: Change) -> Result<()> {
        let Store::Server(server) = self else {
            let Store::Directory(db) = self else { unreachable!("there are two kinds") };
            return users::change(db, name, &change);
        };
        let admin = &server.admin;
        match change {
            Change::Password(password) => server.wait(admin.set_password(name, &password)),
            Change::Remove(_) => server.wait(admin.remove_user(name)),
            Change::Grant(grant) => server.wait(admin.grant(name, grant)),
            Change::Revoke(grant) => server.wait(admin.revoke(name, grant)),
        }
    }

    /// Gives a password to a new user, or to one that exists. The caller has checked which it is,
    /// and a server does again: others may change its users meanwhile.
    pub(crate) fn give_password(&self, name: &str, password: &str, exists: bool) -> Result<()> {
        match self {
            Store::Directory(_) => self.change_user(name, Change::Password(password.into())),
            Store::Server(it) if exists => it.wait(it.admin.change_password(name, password)),
            Store::Server(it) => it.wait(it.admin.add_user(name, password)),
        }
    }

    /// Returns a token for a user of a server.
    ///
    /// # Errors
    /// `Invalid` for a directory.
    pub(crate) fn create_token(&self, name: &str, lasting: Duration) -> Result<String> {
        match self {
            Store::Directory(_) => Err(Error::Invalid(
                "a directory needs no token: ask the server for one, with --db holm://HOST".into(),
            )),
            Store::Server(server) => server.wait(server.admin.create_token(name, lasting)),
        }
    }
}
