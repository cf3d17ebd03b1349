//! Tests of calls that are dropped while a thread commits for them, because their client has left.

use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, ThreadId};
use std::time::Duration;

use env::{Clock, SimDisk};
use holm::{Environment, Options};
use protocol::v1;
use protocol::v1::admin_server::Admin;
use protocol::v1::change_user_request::Change;
use protocol::v1::database_server::Database;
use protocol::v1::operation::Action;
use tokio::sync::oneshot;
use tonic::Request;

use super::Service;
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

/// Drops a call at its commit, lets the thread end, and looks at the service.
fn drop_at_commit(call: impl AsyncFnOnce(&Service), look: impl FnOnce(&Service)) {
    // With one such thread, blocking work runs in order. Timers stand still while it runs.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).max_blocking_threads(1);
    runtime.build().unwrap().block_on(async {
        let ((stopped, is_stopped), (release, released)) = (oneshot::channel(), mpsc::channel());
        let stop = Mutex::new(Some((stopped, released)));
        let clock = Arc::new(Gate { test: thread::current().id(), stop });
        let disk = Arc::new(SimDisk::new());
        let environment = Environment { disk, clock, seed: 1, has_background: false };
        let db = Options::new().open_in(environment, "db").unwrap();
        db.keyspace("k").unwrap();
        let options = ServerOptions::new().address("127.0.0.1:0".parse().unwrap());
        let running = Server::start(db, options).await.unwrap();
        let service = running.route().upgrade().unwrap().service().unwrap();
        tokio::select! {
            biased;
            () = call(&service) => panic!("it has not waited"),
            _ = is_stopped => {}
        }
        assert!(!service.host.users.are_there());
        drop(release);
        tokio::task::spawn_blocking(|| ()).await.unwrap();
        look(&service);
    });
}

/// The change was committed, and the server went on with the users that it had before.
#[test]
fn a_change_of_users_is_enforced_although_its_call_is_cancelled() {
    let change = Some(Change::Password("correct horse".into()));
    let request = Request::new(v1::ChangeUserRequest { user: "root".into(), change, exists: None });
    drop_at_commit(
        async |service| _ = service.change_user(request).await,
        |service| {
            assert!(!service.db.accounts().unwrap().is_empty(), "the change is committed");
            assert!(service.host.users.are_there(), "callers have to log in");
        },
    );
}

/// They stayed invisible, and kept their locks, until another commit came.
#[test]
fn operations_that_are_ordered_reach_the_disk_although_their_call_is_cancelled() {
    let put = Action::Put(v1::Write { key: "a".into(), value: Some("1".into()) });
    let operations = [Action::DeleteRange(v1::KeyRange::default()), put]
        .map(|action| v1::Operation { keyspace: "k".into(), action: Some(action) })
        .into();
    drop_at_commit(
        async |service| {
            let id = Some(v1::TxnId { start: service.db.now().raw(), home: 1, nonce: 1 });
            let request = v1::ExecuteRequest { id, operations, ..Default::default() };
            _ = service.execute(Request::new(request)).await;
        },
        |Service { db, .. }| {
            db.maintain();
            let value = db.get(&db.find_keyspace("k").unwrap(), "a").unwrap();
            assert_eq!(value.as_deref(), Some(&b"1"[..]));
        },
    );
}
