//! A running node.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use cluster::{FIRST_GROUP, NodeOptions, Request, Response};
use env::{Clock, Disk};
use placement::{NodeId, Place, ShardView};
use raft::{ReadMode, ReplicaId, Ticks};
use storage::directory::{DatabaseId, Directory, erase_node};
use storage::memtable::Direction;
use storage::{Engine, EngineStats, Visit};
use tls::NodeCerts;
use transaction::Shard;

use crate::CommitMode;
use crate::driver::{Driver, Failed};
use crate::error::{Error, Result};
use crate::identity::Identity;
use crate::incoming::Incoming;
use crate::join::{Listening, replica_options};
use crate::link::Link;
use crate::mailbox::Event;
use crate::outbox::WAIT_TICKS;
use crate::shared::Shared;
use crate::status::Status;
use crate::twins::Search;
use crate::witness::Witness;

/// Time that another node has to take the leadership over.
const HAND_OVER_TIME: Duration = Duration::from_secs(1);

/// Minimum time without a leader before another node starts an election, in milliseconds. In a
/// local network an answer takes a part of one, and a busy machine may delay a thread by some ten.
const ELECTION_MS: u64 = 250;

/// Returns the times of the protocol for nodes in one local network.
pub fn timing() -> raft::Options {
    raft::Options {
        election_timeout_ticks: ELECTION_MS,
        heartbeat_ticks: ELECTION_MS / 5,
        // With each commit, if nothing else is under way: the next one wakes the shard by itself.
        quiet_after_ticks: 1,
        ..raft::Options::default()
    }
}

/// Options of a node.
#[derive(Clone)]
pub struct Options {
    /// The disk with its files.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Its directory.
    pub directory: PathBuf,
    /// The address on which it listens, and the one that others use.
    pub listening: Listening,
    /// Addresses at which other nodes may be found if all known ones have changed.
    pub seeds: Vec<String>,
    /// The certificates for connections to other nodes; none for connections without TLS.
    pub certs: Option<Arc<NodeCerts>>,
    /// Maximum memory for its data.
    pub memory_bytes: usize,
    /// Number of nodes on which the data is replicated, as soon as there are so many.
    pub voters: usize,
    /// The zone of the machine, over which copies of shards are spread; empty if it has none.
    pub zone: String,
    /// How a leader confirms that it still leads.
    pub read_mode: ReadMode,
    /// How this node commits transactions over several shards.
    pub commit_mode: CommitMode,
    /// Times and limits of the protocol, in milliseconds.
    pub raft: raft::Options,
    /// Interval at which leaders compare the replicas of their shards; zero: never.
    pub compare_every: Duration,
    /// Called when the leader has changed, on the thread of the replica: it must not block.
    pub on_leadership: Arc<dyn Fn(Leadership) + Send + Sync>,
    /// Called when the shards or their leaders have changed, on the same thread. Not called before
    /// the first split.
    pub on_shards: Arc<dyn Fn(Arc<[ShardView]>) + Send + Sync>,
}

/// The leader of the cluster, as known to this node.
#[derive(Clone)]
pub enum Leadership {
    /// There is none, or it is unknown.
    Unknown,
    /// Another node.
    At(NodeId),
    /// This node. Transactions run on the shard.
    Here(Arc<Shard>),
    /// The node has stopped because of a failure.
    Failed {
        /// The failure.
        what: String,
        /// What can be done about it.
        cause: Cause,
    },
}

/// Why a node has stopped by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A failure, such as one of the disk. Starting the node again may help.
    Failure,
    /// Its data is damaged. It can join anew.
    Damage,
    /// The cluster has removed it, was recovered without it, or has lost commits that it has. An
    /// operator decides about its data.
    GivenUp,
}

impl PartialEq for Leadership {
    fn eq(&self, other: &Leadership) -> bool {
        match (self, other) {
            (Leadership::Unknown, Leadership::Unknown) => true,
            (Leadership::At(one), Leadership::At(other)) => one == other,
            (Leadership::Here(one), Leadership::Here(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Leadership::Unknown => f.write_str("Unknown"),
            Leadership::At(node) => write!(f, "At({node})"),
            Leadership::Here(_) => f.write_str("Here"),
            Leadership::Failed { what, .. } => write!(f, "Failed({what})"),
        }
    }
}

/// A running node. Dropping it stops it at once.
pub struct Node {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Arc<Engine>,
    incoming: Incoming,
    pub(crate) commit_mode: CommitMode,
    /// Held during a drain.
    pub(crate) draining: Mutex<()>,
    driver: Option<JoinHandle<()>>,
}

impl Node {
    /// Starts the node of a directory.
    ///
    /// # Errors
    /// `Forgotten` if its data is gone or old; `BadIdentity`; `Left` for a copy of a running node;
    /// those of the disk and of the system.
    pub fn start(options: Options) -> Result<Node> {
        let Options { disk, clock, directory, .. } = &options;
        let Some(mut identity) = Identity::read(&**disk, directory)? else {
            let what = "it has no file NODE";
            return Err(Error::BadIdentity { path: directory.clone(), what });
        };
        // A new replica gets the real configuration with the data. Until then, it must not vote.
        let others = identity.addresses.iter().map(|(node, _)| node.0);
        let others: Vec<_> = others.filter(|other| *other != identity.node.0).take(1).collect();
        let mut replica_options = replica_options(identity.node, &others, options.memory_bytes);
        replica_options.raft = raft::Options { seed: replica_options.seed, ..options.raft.clone() };
        replica_options.read_mode = options.read_mode;
        if !identity.is_made {
            // Files in the directory are from an earlier replica, or from an unfinished attempt.
            erase_node(disk, directory, DatabaseId(identity.database))?;
            cluster::Node::join(disk.clone(), directory, &replica_options, identity.database)?;
            identity.is_made = true;
            identity.write(&**disk, directory)?;
        }
        let forgotten =
            |what: &str| Error::Forgotten { path: directory.clone(), what: what.to_string() };
        match Directory::read_id(&**disk, directory) {
            Ok(id) if id.0 == identity.database => {}
            // No damage: that data may be nowhere else.
            Ok(_) => {
                let what = "its file NODE is of another database than the other files";
                return Err(Error::BadIdentity { path: directory.clone(), what });
            }
            Err(storage::Error::NotADatabase { .. }) => return Err(forgotten("gone")),
            Err(error) => return Err(error.into()),
        }
        let others = identity.addresses.iter().filter(|(node, _)| *node != identity.node);
        let known: Vec<_> = others.map(|(_, place)| &*place.address).collect();
        options.listening.check(known.iter().copied())?;
        // There may be no way to the old addresses any more.
        let ways = known.iter().copied().chain(options.seeds.iter().map(String::as_str));
        if let Some(address) = options.listening.address_towards(ways) {
            let before = identity.addresses.of(identity.node).map(|place| &*place.address);
            let (certs, listening) = (options.certs.clone(), options.listening.clone());
            let search = Search::new(&identity, &address, certs, listening);
            // A node that runs in this very directory is no twin.
            drop(Directory::open_existing(disk.clone(), directory, "a node that starts")?);
            search.run(before.filter(|it| *it != address), &known, &options.seeds)?;
            identity.addresses.claim(identity.node, Place { address, since_ms: clock.wall_ms() });
            match identity.write(&**disk, directory) {
                // The others hear of the address all the same, and the node has to vote and delete.
                Err(Error::Storage(error)) if error.is_disk_full() => {}
                written => written?,
            }
        }
        let place = identity.addresses.of(identity.node).cloned();
        let place = place.unwrap_or(Place { address: String::new(), since_ms: 0 });
        let compare_ticks = options.compare_every.as_millis() as u64;
        let node_options =
            NodeOptions { compare_ticks, postpone_ticks: WAIT_TICKS, ..replica_options.into() };
        let now = || Ticks(clock.passed_ms());
        let replicas = cluster::Node::open(disk.clone(), directory, node_options, now())?;
        let witness = Witness::open(&identity, replicas.engine(), now())?;
        // The directory may be moved, and another one take its path.
        let disk = replicas.engine().directory().disk().clone();
        let shared = Shared::new(identity, place, witness, &Options { disk, ..options.clone() });
        // The server asks before the first step.
        let has_data =
            replicas.replica(cluster::FIRST_GROUP).is_some_and(cluster::Replica::has_data);
        shared.set_status(Status { has_data, ..shared.status() });
        let (started, on_leadership) = (shared.clone(), options.on_leadership.clone());
        let engine = replicas.engine().clone();
        let commit_mode = options.commit_mode;
        let driver = Driver::new(shared.clone(), options, replicas)?;
        let drive = move || {
            // The log has the message of a panic. The replicas start again from what is durable.
            let panicked = |_| Some(Failed { what: "a panic".into(), cause: Cause::Failure });
            let ended = catch_unwind(AssertUnwindSafe(|| driver.run()));
            if let Some(failed) = ended.unwrap_or_else(panicked) {
                let Failed { what, cause } = failed;
                let (told, is_damaged) = (storage::without_advice(&what), cause == Cause::Damage);
                tracing::error!(event = "replica_failed", what = told, is_damaged);
                on_leadership(Leadership::Failed { what, cause });
            }
        };
        let driver = std::thread::Builder::new().name("holm-replica".into()).spawn(drive)?;
        let incoming = Incoming::default();
        let (draining, driver) = (Default::default(), Some(driver));
        Ok(Node { shared: started, engine, incoming, commit_mode, draining, driver })
    }

    /// Returns its number.
    pub fn id(&self) -> NodeId {
        self.shared.node
    }

    /// Returns the id of the database that its cluster serves.
    pub fn database(&self) -> [u8; 16] {
        self.shared.database
    }

    /// Returns the address that it announces to other nodes.
    pub fn address(&self) -> &str {
        &self.shared.place.address
    }

    /// Returns the address of another node, if it is known.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.shared.address_of(node)
    }

    /// Returns where the names in such addresses lead.
    pub fn hosts(&self) -> Arc<crate::Hosts> {
        self.shared.hosts.clone()
    }

    /// Takes over a connection from another node, after [`crate::PREFACE`] was read from it.
    pub fn take(&self, link: Link) {
        self.incoming.take(link, &self.shared);
    }

    /// Returns the oldest timestamp whose versions its storage keeps, for whatever reason.
    pub fn oldest_kept(&self) -> base::Timestamp {
        transaction::oldest_kept(&self.engine)
    }

    /// Returns sizes and counts of its storage.
    pub fn engine_stats(&self) -> EngineStats {
        self.engine.stats()
    }

    /// Returns how long a writer of some bytes should pause, for its storage to keep up.
    pub fn write_delay(&self, bytes: usize) -> Duration {
        self.engine.write_delay(bytes)
    }

    /// Returns its directory.
    pub fn directory(&self) -> &std::path::Path {
        self.engine.directory().path()
    }

    /// Reads and checks all its files, while work goes on.
    ///
    /// # Errors
    /// `Damaged` for the first damage found.
    pub fn verify(&self) -> storage::Result<storage::Verified> {
        self.engine.verify()
    }

    /// Tells the other nodes the names and values of the settings that all should have alike.
    pub fn tell_settings(&self, settings: &[(&str, String)]) {
        self.shared.placement().set_settings(settings);
    }

    /// Says in which settings the nodes differ, one sentence for each.
    pub fn disagreements(&self) -> Vec<String> {
        self.shared.placement().disagreements()
    }

    /// Returns the size of a range of the engine's keys on this node, in bytes. May read.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn bytes_in(&self, keys: &KeyRange) -> Result<u64> {
        Ok(self.engine.bytes_in(keys)?)
    }

    /// Returns the rows of a small range as this node's copy has them now.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn rows_in(&self, keys: &KeyRange) -> Result<Vec<(Bytes, Bytes)>> {
        let mut rows = Vec::new();
        let pin = self.engine.pin_newest(|| Timestamp::MAX);
        let read = pin.rows(keys.clone(), Direction::Forward).visit(|key, _, value| {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Visit::Next
        });
        read.inspect_err(|error| self.look_for_damage(error))?;
        Ok(rows)
    }

    /// Returns the key that halves a range; `None` if there are too few. May read.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn middle_of(&self, keys: &KeyRange) -> Result<Option<Bytes>> {
        Ok(self.engine.middle(keys)?)
    }

    /// Returns the cluster as this node sees it.
    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// Returns the term of the first shard, as far as this node knows.
    pub fn term(&self) -> u64 {
        self.shared.term()
    }

    /// Returns true if this node is known not to reach another one that runs.
    pub fn has_broken_link(&self) -> bool {
        self.shared.placement().broken_links().ends().any(|end| end == self.shared.node)
    }

    /// Returns true if all nodes understand a commit of the etcd API with several puts of a key.
    pub fn allows_etcd_overwrites(&self) -> bool {
        self.shared.version() >= cluster::ETCD_OVERWRITES
    }

    /// Sends a request to the replica, and waits for the answer; `None` if it does not come in
    /// time.
    pub fn ask(&self, request: Request, at_most: Duration) -> Option<Response> {
        self.ask_group(FIRST_GROUP, request, at_most)
    }

    /// As [`Node::ask`], for the replica of a group.
    pub(crate) fn ask_group(
        &self,
        group: u64,
        request: Request,
        at_most: Duration,
    ) -> Option<Response> {
        let (answers, answered) = channel();
        let answer = move |response| {
            // The caller may have stopped waiting.
            let _ = answers.send(response);
        };
        self.request(group, request, answer);
        answered.recv_timeout(at_most).ok()
    }

    /// Sends a request to this node's replica of a group. `answer` is called on the thread of the
    /// replica: it must not block.
    pub(crate) fn request(
        &self,
        group: u64,
        request: Request,
        answer: impl FnOnce(Response) + Send + 'static,
    ) {
        let answer = Box::new(answer);
        self.shared.mailbox.put(Event::Request { group, request, answer });
    }

    /// Hands the leadership to `wanted`, or to any other node. Returns once this node does not
    /// lead.
    ///
    /// # Errors
    /// `Refused` if the other one cannot lead; `Unsettled` if this one does not, or the other one
    /// answers and is slow.
    pub fn hand_over_to(&self, wanted: Option<NodeId>) -> Result<()> {
        let refused = |what: String| Err(Error::Refused(what));
        let status = self.status();
        if status.leader != Some(status.node) {
            return Err(Error::not_leading());
        }
        if wanted == Some(status.node) {
            return Ok(());
        }
        let others = status.members.iter().filter(|member| match wanted {
            Some(wanted) => member.node == wanted,
            None => member.node != status.node && member.is_voter && member.failure.is_none(),
        });
        let handicap = |node| self.shared.placement().handicap(node);
        let rank = |it: &&crate::MemberStatus| {
            (!it.answers(), it.is_full, handicap(it.node), it.behind, it.silent_ms)
        };
        let Some(heir) = others.min_by_key(rank) else {
            return refused(match wanted {
                Some(node) => format!("there is no node {node}: `holm cluster` lists them"),
                None => "there is no other node that could lead".into(),
            });
        };
        let node = heir.node;
        if !heir.is_voter {
            return refused(format!(
                "node {node} has no vote, so it cannot lead: `holm cluster` shows those that vote"
            ));
        }
        if wanted.is_some() && heir.is_full && !self.shared.placement().is_full(status.node) {
            return refused(format!("the disk of node {node} is full: give it space first"));
        }
        let is_end = |node| self.shared.placement().is_at_broken_link(node);
        if wanted.is_some() && is_end(node) && !is_end(status.node) {
            return refused(format!(
                "node {node} has a broken link, and would hand the leadership on at once: mend \
                 the link that `holm cluster` names, or choose another node"
            ));
        }
        let is_damaged = |node| self.shared.placement().is_damaged(node);
        if wanted.is_some() && is_damaged(node) && !is_damaged(status.node) {
            return refused(format!(
                "node {node} has a damaged file, and would hand the leadership on at once: choose \
                 another node"
            ));
        }
        let failure_of = |node| self.shared.placement().failure_of(node).map(String::from);
        if wanted.is_some()
            && failure_of(status.node).is_none()
            && let Some(what) = failure_of(node)
        {
            return refused(format!(
                "node {node} has failed lately ({what}): mend that, then wait or restart it"
            ));
        }
        match self.ask(Request::Transfer(ReplicaId(node.0)), HAND_OVER_TIME) {
            Some(Response::Done) => {}
            Some(Response::Refused(why)) => return refused(format!("node {node}: {why}")),
            _ => return Err(Error::Unsettled(format!("node {node} cannot lead at the moment"))),
        }
        let is_done = || self.status().leader != Some(status.node);
        if self.wait_until(HAND_OVER_TIME, is_done) {
            let is_led = || self.status().leader.is_some();
            let has_won =
                || self.wait_until(HAND_OVER_TIME, is_led) && self.status().leader == wanted;
            return match wanted.is_none() || has_won() {
                true => Ok(()),
                false => Err(Error::Unsettled(format!("node {node} has not won the election"))),
            };
        }
        let what = format!(
            "node {node} has not taken the leadership over in time: `holm cluster` shows whether \
             it answers"
        );
        // Commits wait during each attempt, so none is repeated for a node that was gone before.
        if heir.may_answer() { Err(Error::Unsettled(what)) } else { refused(what) }
    }

    pub(crate) fn wait_until(&self, at_most: Duration, is_so: impl Fn() -> bool) -> bool {
        let clock = &self.shared.clock;
        let until = clock.passed_ms() + at_most.as_millis() as u64;
        while !is_so() {
            if clock.passed_ms() >= until {
                return false;
            }
            clock.pause(Duration::from_millis(1));
        }
        true
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shared.mailbox.end();
        self.incoming.end();
        if let Some(driver) = self.driver.take() {
            let _ = driver.join();
        }
        self.shared.end_saving();
    }
}
