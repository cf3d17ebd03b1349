//! A server that is a node of a cluster: it joins, serves, and starts the node again if that fails.
//!
//! In a shutdown the leadership is transferred first, then the server drains.

use std::iter;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use holm::{account_keys, accounts_in};
use node::{
    Cause, Doubt, Identity, Leadership, Link, NOT_JOINED, Node, Room, ShardView, answer_later,
};
use tokio::sync::{mpsc, oneshot, watch};

use super::alone::{ATTEMPTS, PAUSE};
use super::following::Following;
use super::shards::Known;
use super::{Addresses, CanFound, LOOKUP_TIME, Process, RunError, run_blocking};
use crate::cluster::{
    Joining, Limits, Part, end_lifetimes, log_outages, merge_the_small, move_watches,
    split_the_large, stopped_shards, tell_ages,
};
use crate::connection::TakeNode;
use crate::follower;
use crate::identity::LOOK_EVERY;
use crate::last_state::Copies;
use crate::local::LocalCalls;
use crate::server::{Running, Server};
use crate::system::{DiskSpace, disk_space};
use crate::telemetry::Watched;

/// Pause before a node that has failed is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Time in which the tasks that use a failed node end.
const RELEASE_TIME: Duration = Duration::from_secs(30);

/// Interval at which the node is told whether its disk has room.
const ROOM_EVERY: Duration = Duration::from_secs(10);

/// Interval at which a node checks whether it turns clients away.
const CLOSED_EVERY: Duration = Duration::from_secs(1);

/// Free space below which a node gives copies of shards away, in bytes, and as a share of the
/// volume: less than some shards, and more than what `/readyz` warns of. With twice as much it gets
/// some.
const ROOM_BYTES_MIN: u64 = 2 << 30;
const ROOM_SHARE_MIN: u64 = 10;

/// Why a node has stopped by itself.
struct Failure {
    what: String,
    cause: Cause,
}

/// Returns true if the process or the system had no file left to open. That passes, unlike other
/// errors that keep a failed node from starting again.
fn lacks_files(error: &RunError) -> bool {
    // Some errors only have the text of their cause.
    error.to_string().contains("Too many open files")
}

impl<A: FnOnce(Addresses, LocalCalls)> Process<'_, A> {
    /// Joins the cluster of the given nodes, or founds one on request (`holm cluster init`).
    /// Returns `None` if the process has to stop before that.
    pub(super) async fn join(
        &mut self,
        seeds: Vec<String>,
        can_found: CanFound,
    ) -> Result<Option<Identity>, RunError> {
        let is_founding = Arc::new(AtomicBool::new(false));
        let take: TakeNode = Arc::new({
            let is_founding = is_founding.clone();
            move |mut link: Link| {
                let what =
                    if is_founding.load(Ordering::SeqCst) { node::founds() } else { NOT_JOINED };
                tokio::task::spawn_blocking(move || answer_later(&mut link, what));
            }
        });
        // Clients would only wait here.
        self.health.set_starting(true);
        self.health.set_leader(Some(false));
        let (found, mut founds) = mpsc::unbounded_channel();
        if can_found == CanFound::No {
            founds.close();
        }
        let (options, health) = (self.options.clone(), self.health.clone());
        let member = Arc::new(OnceLock::new());
        let part = Part::Joining(Joining { found, member: member.clone() });
        let listener = self.tokio_listener()?;
        let running =
            Server::listen(listener, options, self.access.clone(), health, part, Some(take))?;
        self.console.show(running.calls());
        self.local.lead_to(&running, None);
        // A script may wait for the start of the service before it runs `holm cluster init`.
        crate::notify::tell(crate::notify::State::Ready);
        let is_over = Arc::new(AtomicBool::new(false));
        let (environment, directory) = (self.environment.clone(), self.config.db.clone());
        let (listening, asked) = (self.listening(), seeds.clone());
        let certs = self.access.certs.clone();
        tracing::info!(
            event = "joining",
            at = seeds.join(","),
            "other nodes are asked to join them"
        );
        let mut joining = tokio::task::spawn_blocking({
            let is_over = is_over.clone();
            move || {
                // A node says that it founds, and then asks all others. So of two that are told to
                // found, one at least hears of the other. It asks twice, because the other one
                // cuts its connections once as it becomes a node.
                let (mut told, mut rounds) = (None::<oneshot::Sender<Option<Doubt>>>, 0);
                let goes_on = |answered: Option<&str>, doubt: Option<Doubt>| {
                    answered.into_iter().for_each(|it| _ = member.set(it.to_string()));
                    let doubt = answered.map(|_| Doubt::AnotherFounds).or(doubt);
                    let may = doubt.is_none();
                    rounds += 1;
                    if let Some(reply) = told.take_if(|_| !may || rounds == 2) {
                        let _ = reply.send(doubt);
                        if may {
                            return false;
                        }
                    }
                    if told.is_none() {
                        (told, rounds) = (founds.try_recv().ok(), 0_u32);
                    }
                    is_founding.store(told.is_some(), Ordering::SeqCst);
                    !is_over.load(Ordering::Acquire)
                };
                let certs = certs.as_deref();
                let (disk, clock) = (&environment.disk, &*environment.clock);
                let joined =
                    node::join(disk, clock, &directory, certs, &listening, &asked, goes_on);
                founds.close();
                if joined.is_ok() && !is_over.load(Ordering::Acquire) {
                    let waiting = told.into_iter().chain(iter::from_fn(|| founds.try_recv().ok()));
                    waiting.for_each(|reply| _ = reply.send(None));
                }
                joined
            }
        });
        let mut is_stopped = false;
        let joined = tokio::select! {
            joined = &mut joining => joined,
            signal = self.signals.next() => {
                is_stopped = true;
                is_over.store(true, Ordering::Release);
                tracing::info!(event = "stopping", signal, "the node does not wait any longer");
                // A resolver may hang. What the others have noted of this node is replaced later.
                tokio::time::timeout(LOOKUP_TIME, joining).await.unwrap_or(Ok(Ok(None)))
            }
        };
        let joined = joined.map_err(std::io::Error::other)??;
        // The answer to `holm cluster init` may still be on its way out.
        running.drain(Duration::from_secs(1)).await?;
        self.health.resume();
        if is_stopped || joined.is_some() {
            // The directory records the joined cluster, so the next start continues with it.
            return Ok(joined.filter(|_| !is_stopped));
        }
        let seeds = seeds.iter().map(|seed| &**seed);
        let address = self.listening().address_towards(seeds);
        let address = address.unwrap_or_else(|| self.addresses.listen.to_string());
        tracing::info!(event = "founds", address, "this node is the first of a new cluster");
        self.found(address).await.map(Some)
    }

    /// Serves as a node of a cluster until the process gets a signal to stop. If its data is lost
    /// or damaged, the node joins again and gets it from the others.
    pub(super) async fn serve_clustered(&mut self) -> Result<(), RunError> {
        loop {
            let failure = match self.serve_node().await {
                Ok(None) => return Ok(()),
                Ok(Some(failure)) => failure,
                Err(RunError::Node(error)) if error.is_damage() => {
                    Failure { what: error.to_string(), cause: Cause::Damage }
                }
                Err(error) if self.announce.is_none() && lacks_files(&error) => {
                    Failure { what: error.to_string(), cause: Cause::Failure }
                }
                Err(error) => return Err(error),
            };
            let Failure { what, cause } = failure;
            match cause {
                Cause::Failure => {
                    tracing::error!(event = "node_failed", what, "the node is started again");
                    tokio::time::sleep(RESTART_PAUSE).await;
                    continue;
                }
                // Its data may have commits that the cluster has lost.
                Cause::GivenUp => return Err(node::Error::Left(what).into()),
                Cause::Damage => {}
            }
            let mut seeds = self.config.join.clone();
            if let Some(identity) = Identity::read(self.disk(), &self.config.db)? {
                let others = identity.addresses.iter().filter(|(node, _)| *node != identity.node);
                let others = others.map(|(_, place)| place.address.clone());
                seeds.extend(others.filter(|it| !self.config.join.contains(it)));
            }
            if seeds.is_empty() {
                return Err(std::io::Error::other(what).into());
            }
            let what = node::without_advice(&what);
            tracing::error!(event = "node_damaged", what, "the node joins anew, without its data");
            if self.join(seeds, CanFound::No).await?.is_none() {
                return Ok(());
            }
            self.telemetry.metrics.forget_damage();
        }
    }

    /// Serves as a node until the process gets a signal to stop, or the node fails.
    async fn serve_node(&mut self) -> Result<Option<Failure>, RunError> {
        let (leaderships, leadership) = watch::channel(Leadership::Unknown);
        let (shards, views) = watch::channel(Arc::<[ShardView]>::default());
        let options = node::Options {
            disk: self.environment.disk.clone(),
            clock: self.environment.clock.clone(),
            directory: self.config.db.clone(),
            listening: self.listening(),
            seeds: self.config.join.clone(),
            certs: self.access.certs.clone(),
            memory_bytes: self.config.memory_bytes,
            voters: self.config.replicas,
            zone: self.config.zone.clone(),
            read_mode: self.config.reads,
            commit_mode: self.config.commit,
            raft: node::timing(),
            compare_every: self.config.compare,
            on_leadership: Arc::new(move |leadership| _ = leaderships.send_replace(leadership)),
            on_shards: Arc::new(move |views| _ = shards.send_replace(views)),
        };
        let start = move || {
            for _ in 1..ATTEMPTS {
                match Node::start(options.clone()) {
                    Err(error) if error.is_locked() => std::thread::sleep(PAUSE),
                    done => return done,
                }
            }
            Node::start(options)
        };
        let node = Arc::new(run_blocking(start).await??);
        tracing::info!(event = "node_started", node = node.id().0, address = node.address());
        node.tell_settings(&self.config.of_cluster());
        self.look_after_users(&node).await?;
        let taking = node.clone();
        let take: TakeNode = Arc::new(move |link| taking.take(link));
        let mut options = self.options.clone();
        options.advertised = Some(node.address().to_string());
        let health = self.health.clone();
        let (listener, part) = (self.tokio_listener()?, Part::Node(node.clone()));
        let running =
            Server::listen(listener, options, self.access.clone(), health, part, Some(take))?;
        self.watch(&running, &node);
        self.tell_started();
        let with = (self.access.certs.clone(), self.access.users.clone());
        let environment = self.environment.clone();
        let known = Known::new(node.clone(), self.shard_options(), environment, with);
        let mut failed = leadership.clone();
        let mut following = Following::new(known, self.health.clone(), leadership, views);
        let end = async {
            tokio::select! {
                signal = self.signals.next() => Ok(signal),
                failure = failure_in(&mut failed) => Err(failure),
            }
        };
        let failure = match following.until(&running, end).await? {
            Ok(signal) => self.stop_node(running, following, signal).await.map(|()| None)?,
            Err(failure) => {
                // It keeps the node, which ends with the last handle.
                drop(following);
                // After a failure the database cannot be closed in order.
                drop(running.shutdown().await);
                Some(failure)
            }
        };
        drop(failed);
        // A split or a merge keeps the node, and so its directory, until it gives up.
        let until = tokio::time::Instant::now() + RELEASE_TIME;
        while failure.is_some()
            && Arc::strong_count(&node) > 1
            && tokio::time::Instant::now() < until
        {
            tokio::time::sleep(PAUSE).await;
        }
        run_blocking(move || drop(node)).await?;
        if failure.is_some() {
            self.health.set_starting(true);
            self.health.resume();
        }
        Ok(failure)
    }

    /// Ends the server of a node in order. Its calls need the leaders, which may change meanwhile.
    async fn stop_node(
        &mut self,
        running: Running,
        mut following: Following,
        signal: &str,
    ) -> Result<(), RunError> {
        let local = self.local.clone();
        following.until(&running, local.do_last_work()).await?;
        following.hand_over(&running).await?;
        let deadline = self.begin_to_stop(&running, signal);
        self.unless_told_twice(following.until(&running, running.until_idle(deadline))).await?;
        // Its services count as calls in progress.
        drop(following);
        Ok(self.unless_told_twice(running.close(deadline)).await?)
    }

    /// Reads the accounts of users now, and from now on when they change.
    async fn look_after_users(&self, node: &Arc<Node>) -> Result<(), RunError> {
        let reading = node.clone();
        let (users, health) = (self.access.users.clone(), self.health.clone());
        let learn = move |node: &Node| {
            // Before the accounts are read, so that those are at least as new.
            let status = node.status();
            let rows = status.has_data.then(|| node.rows_in(&account_keys())).transpose();
            let learnt = users.learn_of_node(rows.map(|it| it.map(accounts_in)), status.is_behind);
            health.set_behind(users.are_outdated());
            learnt
        };
        let first = learn.clone();
        run_blocking(move || first(&reading)).await??;
        // After a failed read, the node has reported it, and the users count as outdated.
        let look = move |node: &Node| _ = learn(node);
        tokio::spawn(keep_looking(Arc::downgrade(node), LOOK_EVERY, look));
        Ok(())
    }

    /// Returns the options of a database on a shard.
    fn shard_options(&self) -> holm::Options {
        let options = holm::Options::new().retention(self.config.retention);
        options.durability(self.config.durability)
    }

    /// Shows the node's metrics on the admin pages.
    fn watch(&self, running: &Running, node: &Arc<Node>) {
        let directory = self.config.db.clone();
        // Without an answer, what was told before holds.
        let look = move |node: &Node| {
            disk_space(&directory).into_iter().for_each(|disk| node.tell_room(room(disk)));
        };
        tokio::spawn(keep_looking(Arc::downgrade(node), ROOM_EVERY, look));
        let (certs, users) = (self.access.certs.clone(), self.access.users.clone());
        let look = move |node: &Node| {
            node.set_closed(
                certs.as_ref().is_some_and(|it| it.has_ended()) || users.are_outdated(),
            );
        };
        tokio::spawn(keep_looking(Arc::downgrade(node), CLOSED_EVERY, look));
        tokio::spawn(log_outages(Arc::downgrade(node)));
        running.spawn(tell_ages(running.route(), Arc::downgrade(node), self.config.retention));
        running.spawn(end_lifetimes(running.route()));
        running.spawn(move_watches(running.route()));
        let limits = Limits {
            size: self.config.shard_size,
            copies: self.config.replicas,
            calls_per_s: self.config.shard_calls,
        };
        let directory = self.config.db.clone();
        running.spawn(split_the_large(running.route(), Arc::downgrade(node), limits, directory));
        running.spawn(merge_the_small(running.route(), Arc::downgrade(node), limits));
        self.console.show(running.calls());
        let (options, environment) = (self.shard_options(), self.environment.clone());
        let copies = Copies { node: Arc::downgrade(node), options, environment };
        self.local.lead_to(running, Some((node.id(), copies)));
        let (route, node) = (running.route(), Arc::downgrade(node));
        let observer = self.telemetry.clone();
        self.figures.show({
            let (route, host, node) = (route.clone(), running.host(), node.clone());
            move || {
                let host = host.upgrade()?;
                let (route, node) = (route.upgrade()?, node.upgrade()?);
                let status = node.status();
                observer
                    .metrics
                    .kept_from_ms
                    .store(node.oldest_kept().wall_ms(), Ordering::Relaxed);
                observer.metrics.take_counts(&status);
                observer.metrics.stopped_shards.store(stopped_shards(&status), Ordering::Relaxed);
                Some(match route.service() {
                    Some(service) => (service.db.stats(), service.report()),
                    None => follower::report(&host, &route, &node),
                })
            }
        });
        let directory = self.config.db.clone();
        tokio::spawn(self.telemetry.clone().look_after(move || {
            let Some(route) = route.upgrade() else { return Watched::Over };
            let problem = node.upgrade().and_then(|node| node.status().disk_problem);
            match route.service() {
                Some(service) => Watched::Shard(service.db.clone(), problem),
                None => Watched::Directory(directory.clone(), problem),
            }
        }));
    }
}

/// Waits until the node stops by itself.
async fn failure_in(leadership: &mut watch::Receiver<Leadership>) -> Failure {
    loop {
        if let Leadership::Failed { what, cause } = leadership.borrow_and_update().clone() {
            return Failure { what, cause };
        }
        // The node holds the sender, so the channel stays open.
        _ = leadership.changed().await;
    }
}

/// Calls a function that may wait for the disk, at an interval, as long as the node is there.
async fn keep_looking<N: Send + Sync + 'static>(
    node: Weak<N>,
    every: Duration,
    look: impl Fn(&N) + Send + Sync + 'static,
) {
    let look = Arc::new(look);
    while node.strong_count() > 0 {
        let (node, look) = (node.clone(), look.clone());
        let look = move || node.upgrade().iter().for_each(|node| look(node));
        // The log has the message of a panic.
        let _ = tokio::task::spawn_blocking(look).await;
        tokio::time::sleep(every).await;
    }
}

fn room(disk: DiskSpace) -> Room {
    let least = ROOM_BYTES_MIN.min(disk.size_bytes / ROOM_SHARE_MIN);
    match disk.free_bytes {
        free if free < least => Room::Little,
        free if free < 2 * least => Room::Scarce,
        _ => Room::Enough,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_look_at_the_disk_holds_up_no_call() {
        let (node, (tell, mut told)) = (Arc::new(()), mpsc::unbounded_channel());
        let look = move |(): &()| _ = tell.send(std::thread::current().id());
        tokio::spawn(keep_looking(Arc::downgrade(&node), LOOK_EVERY, look));
        for _ in 0..2 {
            assert_ne!(told.recv().await, Some(std::thread::current().id()));
        }
        drop(node);
        assert_eq!(told.recv().await, None, "it ends with the node");
    }

    #[test]
    fn room_is_a_matter_of_the_volume() {
        let check = |free_gib: u64, size_gib: u64, expected| {
            let disk = DiskSpace {
                free_bytes: free_gib << 30,
                size_bytes: size_gib << 30,
                free_files: None,
            };
            assert_eq!(room(disk), expected, "{disk:?}");
        };
        check(1, 1000, Room::Little);
        check(3, 1000, Room::Scarce);
        check(4, 1000, Room::Enough);
        check(1, 10, Room::Scarce);
        check(2, 10, Room::Enough);
    }
}
