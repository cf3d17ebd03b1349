//! Calls that read all files of a database.

use std::sync::{Arc, mpsc};

use env::SimDisk;
use holm::{Environment, Options};
use protocol::v1::VerifyRequest;
use tokio::sync::oneshot;

use crate::world::{Directory, World, until};

/// A client that gave up and asked again had the files read once more each time, all at once.
#[tokio::test]
async fn a_verification_waits_for_one_whose_client_has_left() {
    let disk = Arc::new(SimDisk::new());
    let environment = Environment { disk: disk.clone(), ..Environment::system() };
    let db = Options::new().open_in(environment, "db").unwrap();
    let world = World::of(db, Directory::new(), |_| {}).await;
    let ((tell, has_begun), (gate, opened)) = (oneshot::channel(), mpsc::channel::<()>());
    disk.before_opening("db/MANIFEST", move || _ = (tell.send(()), opened.recv()));
    let verify = || {
        let mut admin = world.admin.clone();
        tokio::spawn(async move { admin.verify(VerifyRequest {}).await })
    };
    let requests_are = async |count| until(|| world.server.holding().requests == count).await;
    let first = verify();
    has_begun.await.unwrap();
    first.abort();
    requests_are(0).await;
    let second = verify();
    requests_are(1).await;
    let threads = world.server.holding().waiting_threads;
    drop(gate);
    assert_eq!(threads, 1);
    second.await.unwrap().unwrap();
}
