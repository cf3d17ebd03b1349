//! The calls for users, their rights and their tokens.

use std::time::Duration;

use protocol::v1::change_user_request::Change;
use protocol::v1::{self, Grant, User};
use types::Result;

use super::doubt::Doubt;
use super::{Admin, LEADER_TIME, is_elsewhere};
use crate::remote::failure::Meaning;

impl Admin {
    /// Returns the users of the server and their rights; none if every caller may do everything.
    ///
    /// # Errors
    /// `Denied`; network errors.
    pub async fn users(&self) -> Result<Vec<User>> {
        self.answer(|| async { self.server().await.list_users(v1::ListUsersRequest {}).await })
            .await
            .map(|listed| listed.users)
    }

    /// Adds a user, or gives one another password, which ends all its tokens. The first user is
    /// added on the server's own machine, and may administer. From then on, callers need rights.
    ///
    /// With an empty password the user is known only by a client's certificate of that name.
    ///
    /// # Errors
    /// `Invalid` for a name or password that cannot be used; `Denied`; network errors.
    pub async fn set_password(&self, user: &str, password: &str) -> Result<()> {
        self.change(user, Change::Password(password.to_string())).await
    }

    /// As [`Admin::set_password`], for a new user only. An older server does not check that.
    ///
    /// # Errors
    /// As [`Admin::set_password`]; `Invalid` if there is a user of that name.
    pub async fn add_user(&self, user: &str, password: &str) -> Result<()> {
        self.change_if(user, Some(false), Change::Password(password.to_string())).await
    }

    /// As [`Admin::set_password`], for a user that exists. An older server does not check that.
    ///
    /// # Errors
    /// As [`Admin::set_password`]; `Invalid` if there is no user of that name.
    pub async fn change_password(&self, user: &str, password: &str) -> Result<()> {
        self.change_if(user, Some(true), Change::Password(password.to_string())).await
    }

    /// Removes a user. Without users, every caller may do everything again.
    ///
    /// # Errors
    /// `Invalid` for the last one who may administer, if there are others; `Denied`; network
    /// errors.
    pub async fn remove_user(&self, user: &str) -> Result<()> {
        self.change(user, Change::Remove(true)).await
    }

    /// Gives a user a right.
    ///
    /// # Errors
    /// `Invalid`, `Denied`; network errors.
    pub async fn grant(&self, user: &str, grant: Grant) -> Result<()> {
        self.change(user, Change::Grant(grant)).await
    }

    /// Takes a right back that was given in exactly this form.
    ///
    /// # Errors
    /// As [`Admin::grant`].
    pub async fn revoke(&self, user: &str, grant: Grant) -> Result<()> {
        self.change(user, Change::Revoke(grant)).await
    }

    async fn change(&self, user: &str, change: Change) -> Result<()> {
        self.change_if(user, None, change).await
    }

    async fn change_if(&self, user: &str, exists: Option<bool>, change: Change) -> Result<()> {
        let request = v1::ChangeUserRequest { user: user.into(), change: Some(change), exists };
        let doubt = Doubt::shown_by("holm user list");
        let call = || async { self.server().await.change_user(request.clone()).await };
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            is_elsewhere(failure) && passed < LEADER_TIME
        };
        doubt.end(self.ask(call, again).await).map(drop)
    }

    /// Makes a token for a program that is to have no password ([`crate::Options::token`]). It ends
    /// by itself, or with the user's next password.
    ///
    /// # Errors
    /// `Invalid` if there is no such user; `Denied`; network errors.
    pub async fn create_token(&self, user: &str, lasting: Duration) -> Result<String> {
        let lasting_ms = u64::try_from(lasting.as_millis()).unwrap_or(u64::MAX);
        let request = v1::CreateTokenRequest { user: user.to_string(), lasting_ms };
        self.answer(|| async { self.server().await.create_token(request.clone()).await })
            .await
            .map(|made| made.token)
    }
}
