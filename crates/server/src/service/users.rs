//! Changes of users.

use holm::{Error, Result};
use protocol::v1;

use super::{Call, Service};
use crate::identity::{apply, check_exists};
use crate::observe::Stage;

impl Service {
    pub(super) async fn change_account(
        &self,
        request: v1::ChangeUserRequest,
        call: &mut Call,
    ) -> Result<v1::ChangeUserResponse> {
        let v1::ChangeUserRequest { user, change, exists } = request;
        let nothing = || Error::Invalid("the request changes nothing: fill in `change`".into());
        let change = change.ok_or_else(nothing)?;
        let db = self.db.clone();
        let pass = self.host.semaphores.logins.enter(1)?;
        let users = self.host.users.clone();
        let work = move || {
            let changed = db.change_accounts(|accounts| {
                exists.map_or(Ok(()), |exists| check_exists(accounts, &user, exists))?;
                apply(accounts, &user, &change)
            });
            // Here, because the caller may have given up by now.
            let learned = users.learn_from(&db);
            changed.and(learned)
        };
        call.run_blocking(pass, Stage::Log, work).await?;
        if self.host.node.get().is_some() {
            // The next call of a script may go to another node.
            tokio::time::sleep(2 * crate::identity::LOOK_EVERY).await;
        }
        Ok(v1::ChangeUserResponse {})
    }

    /// Reads the accounts of the database that is served.
    pub(crate) fn learn_users(&self) -> Result<()> {
        self.host.users.learn_from(&self.db)
    }
}
