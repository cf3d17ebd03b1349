//! A standalone server. Its directory is an ordinary database until another node wants to join.

use std::sync::{Arc, Once};
use std::time::Duration;

use holm::{Db, Options};
use node::{Caller, Identity, Link, answer_alone};
use tokio::sync::mpsc;

use super::{Addresses, Ended, Process, RunError, run_blocking};
use crate::cluster::Part;
use crate::connection::TakeNode;
use crate::local::LocalCalls;
use crate::server::Server;
use crate::telemetry::Watched;

/// Time for running transactions to end when the server becomes the first node of a cluster. They
/// can continue afterwards, except that their locks are lost.
const SWITCH_TIME: Duration = Duration::from_secs(2);

/// Attempts to open a directory that this process has just closed, and the pause between them: a
/// reader may still hold it.
pub(super) const ATTEMPTS: u32 = 100;
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Why a server ends when a node of its own database calls. Clients cannot tell the two apart.
const OUTDATED: &str = "a node of a cluster that has this database has called: the directory is a \
    copy from before there was a cluster. Move it away, and start with --join; or, to go on with \
    the copy, stop the nodes of that cluster";

/// The warning when a node of another database calls.
const STRAY: &str = "a node of another database expects a node of its cluster at this address: if \
    this server was one and has lost its directory, it now serves a new, empty database. Then stop \
    it, move the directory away, and start it with --join";

impl<A: FnOnce(Addresses, LocalCalls)> Process<'_, A> {
    /// Serves the directory until the process gets a signal to stop, or another node wants to join.
    pub(super) async fn serve_alone(&mut self) -> Result<Ended, RunError> {
        let db = self.open()?;
        // If the users were unknown, every caller could do everything.
        self.access.users.learn(&db.accounts()?);
        let (wants, mut wanted) = mpsc::unbounded_channel();
        let (listening, database) = (self.listening(), db.id());
        let warned = Arc::new(Once::new());
        let take: TakeNode = Arc::new(move |mut link: Link| {
            let (wants, listening, warned) = (wants.clone(), listening.clone(), warned.clone());
            // The node's introduction may take a while to arrive.
            tokio::task::spawn_blocking(move || {
                let own = link.local_addr().map(|own| listening.address(own.ip()));
                // Only the first one matters.
                match (answer_alone(&mut link, database), own) {
                    (Some(Caller::New), Ok(own)) => _ = wants.send(Ok(own)),
                    (Some(Caller::Of(id)), _) if id == database => _ = wants.send(Err(OUTDATED)),
                    (Some(Caller::Of(_)), _) => {
                        warned.call_once(|| tracing::warn!(event = "called_by_cluster", "{STRAY}"))
                    }
                    _ => {}
                }
            });
        });
        let (options, health) = (self.options.clone(), self.health.clone());
        let running = Server::listen(
            self.tokio_listener()?,
            options,
            self.access.clone(),
            health,
            Part::Alone,
            Some(take),
        )?;
        running.serve(db);
        self.console.show(running.calls());
        self.local.lead_to(&running, None);
        let route = running.route();
        self.figures.show({
            let route = route.clone();
            move || {
                let service = route.upgrade()?.service()?;
                Some((service.db.stats(), service.report()))
            }
        });
        tokio::spawn(self.telemetry.clone().look_after(move || {
            let service = route.upgrade().and_then(|route| route.service());
            service.map_or(Watched::Over, |service| Watched::Database(service.db.clone()))
        }));
        self.tell_started();
        let address = tokio::select! {
            signal = self.signals.next() => {
                self.local.do_last_work().await;
                let deadline = self.begin_to_stop(&running, signal);
                self.unless_told_twice(running.until_idle(deadline)).await;
                self.unless_told_twice(running.close(deadline)).await?;
                return Ok(Ended::Stopped);
            }
            // `wants` is a sender in this scope, so the channel stays open.
            Some(address) = wanted.recv() => address,
        };
        let address = match address {
            Ok(address) => address,
            Err(what) => {
                drop(running.shutdown().await);
                return Err(node::Error::Left(what.into()).into());
            }
        };
        tracing::info!(
            event = "becomes_node",
            address,
            "another node joins: this one is the first"
        );
        running.drain(SWITCH_TIME).await?;
        self.health.set_starting(true);
        self.health.resume();
        Ok(Ended::Wanted(address))
    }

    fn open(&self) -> Result<Db, RunError> {
        let config = self.config;
        let options = Options::new()
            .memory(config.memory_bytes)
            .retention(config.retention)
            .durability(config.durability);
        let db = options.open_in(self.environment.clone(), &config.db)?;
        let recovery = db.stats().recovery;
        tracing::info!(
            event = "opened",
            directory = %config.db.display(),
            created = recovery.created,
            clean = recovery.clean,
            replayed = recovery.replayed,
            "the database is open",
        );
        Ok(db)
    }

    /// Converts the directory into that of the first node of a cluster.
    pub(super) async fn found(&mut self, address: String) -> Result<Identity, RunError> {
        let (environment, directory) = (self.environment.clone(), self.config.db.clone());
        let memory_bytes = self.config.memory_bytes;
        let found = move || {
            let (disk, clock) = (&environment.disk, &*environment.clock);
            for _ in 1..ATTEMPTS {
                let address = address.clone();
                match node::found(disk, clock, &directory, address, memory_bytes) {
                    Err(error) if error.is_locked() => std::thread::sleep(PAUSE),
                    done => return done,
                }
            }
            node::found(disk, clock, &directory, address, memory_bytes)
        };
        Ok(run_blocking(found).await??)
    }
}
