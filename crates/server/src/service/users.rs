//! Changes of users.

use holm::{Error, Result};
use protocol::v1;

use super::{Call, Service};
use crate::identity::apply;
use crate::observe::Stage;

impl Service {
    pub(super) async fn change_account(
        &self,
        request: v1::ChangeUserRequest,
        call: &mut Call,
    ) -> Result<v1::ChangeUserResponse> {
        let v1::ChangeUserRequest { user, change } = request;
        let nothing = || Error::Invalid("the request changes nothing: fill in `change`".into());
        let change = change.ok_or_else(nothing)?;
        let db = self.db.clone();
        let pass = self.host.semaphores.logins.enter(1)?;
        let users = self.host.users.clone();
        let work = move || {
            let changed = db.change_accounts(|accounts| apply(accounts, &user, &change));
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

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex, mpsc};
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use env::{Clock, SimDisk};
    use holm::{Environment, Options};
    use protocol::v1::admin_server::Admin;
    use protocol::v1::change_user_request::Change;
    use tokio::sync::oneshot;

    use super::*;
    use crate::{Server, ServerOptions};

    /// A clock that stands still, and stops the first other thread that reads it, as a commit does.
    struct Gate {
        test: ThreadId,
        /// Reports that a thread has stopped, and releases it.
        stop: Mutex<Option<(oneshot::Sender<()>, mpsc::Receiver<()>)>>,
    }

    impl Clock for Gate {
        fn wall_ms(&self) -> u64 {
            let is_other = thread::current().id() != self.test;
            let stop = self.stop.lock().unwrap().take_if(|_| is_other);
            if let Some((stopped, released)) = stop {
                stopped.send(()).unwrap();
                let _ = released.recv();
            }
            50_000
        }

        fn pause(&self, _: Duration) {}
    }

    /// The change was committed, and the server went on with the users that it had before.
    #[test]
    fn a_change_of_users_is_enforced_although_its_call_is_cancelled() {
        // With one such thread, blocking work runs in order. Timers stand still while it runs.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).max_blocking_threads(1);
        runtime.build().unwrap().block_on(async {
            let ((stopped, is_stopped), (release, released)) =
                (oneshot::channel(), mpsc::channel());
            let stop = Mutex::new(Some((stopped, released)));
            let clock = Arc::new(Gate { test: thread::current().id(), stop });
            let disk = Arc::new(SimDisk::new());
            let environment = Environment { disk, clock, seed: 1, has_background: false };
            let db = Options::new().open_in(environment, "db").unwrap();
            let options = ServerOptions::new().address("127.0.0.1:0".parse().unwrap());
            let running = Server::start(db.clone(), options).await.unwrap();
            let service = running.route().upgrade().unwrap().service().unwrap();

            let change = Some(Change::Password("correct horse".into()));
            let request =
                tonic::Request::new(v1::ChangeUserRequest { user: "root".into(), change });
            tokio::select! {
                biased;
                answer = service.change_user(request) => panic!("it has not waited: {answer:?}"),
                _ = is_stopped => {}
            }
            assert!(!service.host.users.are_there());
            drop(release);
            tokio::task::spawn_blocking(|| ()).await.unwrap();
            assert!(!db.accounts().unwrap().is_empty(), "the change is committed");
            assert!(service.host.users.are_there(), "callers have to log in");
        });
    }
}
