//! Databases for the scenarios, each reached in its own way.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use env::{ManualClock, SimDisk};
use holm::{Db, Environment};
use holm_client::{Database, Options};
use server::{Running, Server, ServerOptions};

use crate::group::{Group, Moving};
use crate::proxy::{Faults, Proxy};

/// The way in which a client reaches a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// In this process.
    Embedded,
    /// Through a server.
    Server,
    /// Through a server, over a network with faults of this seed.
    Faulty(u64),
    /// Through a server at the leader of three replicas.
    Group,
    /// The same, with a new leader after every few commits.
    MovingGroup,
}

pub(crate) const ALL: [Target; 5] =
    [Target::Embedded, Target::Server, Target::Faulty(1), Target::Group, Target::MovingGroup];

/// A database in memory, with a client.
pub(crate) struct World {
    /// The client's handle.
    pub(crate) client: Database,
    /// The database itself.
    pub(crate) db: Db,
    pub(crate) proxy: Option<Proxy>,
    server: Option<Running>,
    pub(crate) group: Option<Group>,
    moving: Option<Moving>,
}

impl World {
    pub(crate) async fn new(target: Target) -> World {
        World::with(target, holm::Options::new(), Options::new()).await
    }

    pub(crate) async fn with(target: Target, inner: holm::Options, options: Options) -> World {
        // The seed determines the id of the database, so each one needs another seed.
        static SEEDS: AtomicU64 = AtomicU64::new(7);
        let seed = SEEDS.fetch_add(1, Ordering::Relaxed);
        let environment = Environment {
            disk: Arc::new(SimDisk::new()),
            // The clock stands still, so that timestamps count commits.
            clock: Arc::new(ManualClock::new(0)),
            seed,
            has_background: true,
        };
        if target == Target::MovingGroup {
            return World::moving(seed, inner, environment, options).await;
        }
        let group = (target == Target::Group).then(|| Group::start(seed));
        let db = match &group {
            Some(group) => Db::of_leader(group.shard.clone(), inner, environment).unwrap(),
            None => inner.open_in(environment, Path::new("db")).unwrap(),
        };
        if target == Target::Embedded {
            let client = db.clone().into();
            return World { client, db, proxy: None, server: None, group, moving: None };
        }
        let server = Server::start(db.clone(), local(0)).await.unwrap();
        let mut address = server.address();
        let mut proxy = None;
        if let Target::Faulty(seed) = target {
            let started = Proxy::start(address, Faults::of(seed)).await;
            address = started.address();
            proxy = Some(started);
        }
        let client = reach(&format!("holm://{address}"), options).await;
        World { client, db, proxy, server: Some(server), group, moving: None }
    }

    async fn moving(
        seed: u64,
        inner: holm::Options,
        environment: Environment,
        options: Options,
    ) -> World {
        let group = Group::start(seed);
        let open = move |shard| Db::of_leader(shard, inner.clone(), environment.clone()).unwrap();
        let db = open(group.shard.clone());
        let proxy = Proxy::start(SocketAddr::from(([127, 0, 0, 1], 1)), Faults::NONE).await;
        let moving = Moving::start(group, open, &proxy);
        let client = reach(&format!("holm://{}", proxy.address()), options).await;
        let (proxy, moving) = (Some(proxy), Some(moving));
        World { client, db, proxy, server: None, group: None, moving }
    }

    /// Returns the server, if there is one.
    pub(crate) fn server(&self) -> Option<&Running> {
        self.server.as_ref()
    }

    /// Shuts the server down, if there is one.
    pub(crate) async fn end(self) {
        let World { client, db, proxy, server, group, moving } = self;
        if let Some(moving) = moving {
            moving.end().await;
        }
        drop((client, proxy, db));
        if let Some(server) = server {
            server.shutdown().await.unwrap();
        }
        drop(group);
    }
}

/// Opens a database over a network that may cut the greeting.
pub(crate) async fn reach(url: &str, options: Options) -> Database {
    loop {
        match options.clone().open(url).await {
            Ok(db) => return db,
            Err(holm_client::Error::Unreachable { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

pub(crate) fn local(port: u16) -> ServerOptions {
    ServerOptions::new().address(SocketAddr::from(([127, 0, 0, 1], port)))
}

/// Runs a scenario on all kinds of databases.
pub(crate) async fn everywhere<F: Future<Output = ()>>(scenario: impl Fn(Database) -> F) {
    for target in ALL {
        eprintln!("{target:?}");
        let world = World::new(target).await;
        scenario(world.client.clone()).await;
        world.end().await;
    }
}

/// While this lives, no time passes for the client and the server.
pub(crate) struct StoppedClock {
    _thread: std::sync::mpsc::Sender<()>,
}

impl StoppedClock {
    pub(crate) fn new() -> StoppedClock {
        tokio::time::pause();
        // A paused clock jumps when all tasks wait for sockets, but not while a thread runs.
        let (_thread, dropped) = std::sync::mpsc::channel();
        tokio::task::spawn_blocking(move || dropped.recv());
        StoppedClock { _thread }
    }
}

impl Drop for StoppedClock {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}
