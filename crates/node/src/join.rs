//! How a node enters a cluster: it founds one with the data that it has, or joins one.
//!
//! ```text
//!   new node                       any node                    leader
//!     │ Hello {from: 0} ─────────────►│                          │
//!     │◄── Later {ask: the leader} ───│                          │
//!     │ Hello {from: 0} ────────────────────────────────────────►│ a learner with the next number
//!     │◄──────────────────── Joined {node, database, addresses} ─│ once that is committed
//!     NODE: "missing"                                            │
//!     an empty replica, NODE: "made"                             │
//!     │◄═════════════════ a snapshot of the data, then the log ══│ votes once it has caught up
//! ```
//!
//! If the answer is lost, the node asks again and gets another number. The leader removes the
//! member with the first number, because a newer one has the same address. If there is another
//! leader by then, it knows that address from the one before.

use std::cell::Cell;
use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base::Timestamp;
use cluster::ReplicaOptions;
use env::{Clock, Disk};
use placement::{Addresses, NodeId, Place};
use raft::ReplicaId;
use storage::directory::{check_node_is, read_node, replace_node};
use tls::NodeCerts;

use crate::error::{Error, Result};
use crate::identity::Identity;
use crate::incoming::{answer, read_hello};
use crate::link::Link;
use crate::no_link::{Found, NoLink, OF_OTHER_SERVER};
use crate::outgoing::introduce;
use crate::seeds::{addresses_of, is_only_own};
use crate::wire::{Frame, Hello, VERSION};

/// The number of a node that founds a cluster.
const FOUNDER: NodeId = NodeId(1);

/// Pause before a joining node asks again.
const PAUSE: Duration = Duration::from_millis(100);

/// For so many pauses, a reader of a damaged node's data may still hold its directory.
const LOCKED_PAUSES_MAX: u32 = 20;

/// Interval of the log line that says why the node cannot join yet.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// The address on which a node listens, and the one that others use.
#[derive(Debug, Clone)]
pub struct Listening {
    /// The address that it listens on.
    pub listen: SocketAddr,
    /// The address for other nodes, HOST:PORT, if it is another one.
    pub advertised: Option<String>,
}

impl Listening {
    /// Returns the address for other nodes, given the address of this machine on the way to them.
    pub fn address(&self, own: IpAddr) -> String {
        let ip = if self.listen.ip().is_unspecified() { own } else { self.listen.ip() };
        let seen = || SocketAddr::new(ip.to_canonical(), self.listen.port()).to_string();
        self.advertised.clone().unwrap_or_else(seen)
    }

    /// Returns the address for other nodes, by the ways to them.
    pub fn address_towards<'a>(&self, others: impl Iterator<Item = &'a str>) -> Option<String> {
        if self.advertised.is_some() || !self.listen.ip().is_unspecified() {
            return Some(self.address(self.listen.ip()));
        }
        self.best(others.flat_map(ways_to).map(|(own, _)| own)).map(|own| self.address(own))
    }

    /// Returns the first of this machine's addresses at which others can connect. One that only it
    /// can use comes last: its own name may be among theirs, and often stands for such a one.
    fn best(&self, own: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
        let mut local = None;
        for own in own.filter(|own| self.listens_on_kind(*own)) {
            if !own.is_loopback() {
                return Some(own);
            }
            local = local.or(Some(own));
        }
        local
    }

    /// Returns false for an address of IPv6, if this node listens only for IPv4.
    fn listens_on_kind(&self, own: IpAddr) -> bool {
        self.listen.is_ipv6() || own.to_canonical().is_ipv4()
    }

    /// Fails if this node listens where only its own machine can connect, and one of the others is
    /// on another machine.
    ///
    /// # Errors
    /// `Refused`, with what to do.
    pub(crate) fn check<'a>(&self, others: impl Iterator<Item = &'a str>) -> Result<()> {
        // A name may take long to look up.
        for other in others.filter(|_| self.is_for_own_machine()) {
            if let Some((here, there)) = ways_to(other).next()
                && self.is_hidden(here, there)
            {
                return Err(Error::Refused(self.hidden_from(other)));
            }
        }
        Ok(())
    }

    fn hidden_from(&self, address: &str) -> String {
        format!(
            "this node listens on {}, where only its own machine can connect, and {address} is on \
             another one: use --listen 0.0.0.0:{} with --certs, or --advertise the address at \
             which other machines reach it",
            self.listen,
            self.listen.port()
        )
    }

    /// Returns true if this node listens where only its own machine can connect, and a connection
    /// from `here` to `there` leads to another machine.
    fn is_hidden(&self, here: IpAddr, there: IpAddr) -> bool {
        let is_elsewhere = there != here && !there.to_canonical().is_loopback();
        self.is_for_own_machine() && is_elsewhere
    }

    fn is_for_own_machine(&self) -> bool {
        self.advertised.is_none() && self.listen.ip().to_canonical().is_loopback()
    }

    /// Returns true if a connection leads to this very node.
    pub(crate) fn is_own(&self, stream: &TcpStream) -> bool {
        let (Ok(there), Ok(here)) = (stream.peer_addr(), stream.local_addr()) else { return false };
        self.listens_at(here.ip(), there)
    }

    /// The same for the two ends of a connection. Other nodes may have this port at other addresses
    /// of the same machine.
    fn listens_at(&self, here: IpAddr, there: SocketAddr) -> bool {
        let [listen, here, ip] = [self.listen.ip(), here, there.ip()].map(|ip| ip.to_canonical());
        let is_local = ip == here || ip.is_loopback();
        there.port() == self.listen.port() && (ip == listen || listen.is_unspecified() && is_local)
    }
}

/// Returns the addresses of this machine and of another node, on each way between them.
fn ways_to(other: &str) -> impl Iterator<Item = (IpAddr, IpAddr)> + use<> {
    other.to_socket_addrs().into_iter().flatten().filter_map(|other| {
        // Nothing is sent: the system chooses the way.
        let socket = UdpSocket::bind(if other.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).ok()?;
        socket.connect(other).ok()?;
        let (here, there) = (socket.local_addr().ok()?, socket.peer_addr().ok()?);
        Some((here.ip().to_canonical(), there.ip().to_canonical()))
    })
}

/// Turns the database in a directory, or a new one, into the first node of a cluster.
///
/// # Errors
/// Those of the disk; the database is unchanged then.
pub fn found(
    disk: &Arc<dyn Disk>,
    clock: &dyn Clock,
    directory: &Path,
    address: String,
    memory_bytes: usize,
) -> Result<Identity> {
    let now_ms = clock.wall_ms();
    let options = replica_options(FOUNDER, &[FOUNDER.0], memory_bytes);
    let now = Timestamp::from_parts(now_ms, 0);
    // Locked until it has NODE: a program that opened it in between would commit beside the group.
    let locked = cluster::Node::found(disk.clone(), directory, &options, now)?;
    let database = locked.directory().id().0;
    let mut addresses = Addresses::default();
    addresses.learn(FOUNDER, Place { address, since_ms: now_ms });
    let (node, recovery) = (FOUNDER, None);
    let identity = Identity { database, node, is_made: true, addresses, recovery };
    identity.write(&**locked.directory().disk(), directory)?;
    Ok(identity)
}

/// What a node says that has not joined a cluster itself yet.
pub const NOT_JOINED: &str = "it has not joined a cluster itself yet";

/// The beginning of [`founds`].
const FOUNDS: &str = "it is about to found a cluster";

/// Returns what this node says once it was asked to found a cluster. It has a number of this
/// process, which may reach itself by another address.
pub fn founds() -> &'static str {
    static OWN: LazyLock<String> =
        LazyLock::new(|| format!("{FOUNDS} ({:016x})", RandomState::new().hash_one(0)));
    &OWN
}

/// What a node says to one that had the data of another cluster.
pub(crate) const OTHER_DATABASE: &str =
    "it has another database than this node had: name a node of its own cluster with --join";

/// Why a node that has found no cluster cannot be sure that there is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Doubt {
    /// Another node may be about to found one.
    AnotherFounds,
    /// The node with this name could not be asked.
    NoAddress(String),
}

/// Joins the cluster of the nodes at some addresses. Asks until one of them accepts this node, or
/// `goes_on` returns false: then there is no identity. It is called before each round, with the
/// address of a member of a cluster that has answered, if one has, and with the doubt that the last
/// round has left.
///
/// # Errors
/// `Refused` if asking again would not help, or the directory has other files; those of the disk.
pub fn join(
    disk: &Arc<dyn Disk>,
    clock: &dyn Clock,
    directory: &Path,
    certs: Option<&NodeCerts>,
    listening: &Listening,
    seeds: &[impl ToSocketAddrs + Display],
    mut goes_on: impl FnMut(Option<&str>, Option<Doubt>) -> bool,
) -> Result<Option<Identity>> {
    let file = read_node(&**disk, directory)?;
    // A damaged node erases what it has, and must get that from its own cluster.
    let before = Identity::read(&**disk, directory)?;
    let earlier = before.as_ref().map(|identity| identity.database);
    let had_data = before.filter(|identity| identity.is_made).map(|identity| identity.node);
    let mut told = Instant::now();
    // The first warning is late enough for nodes that start at the same time as this one.
    let (mut ask, mut member): (Option<String>, Option<String>) = (None, None);
    let mut doubt = None;
    while goes_on(member.as_deref(), doubt.take()) {
        // In each round, and before the cluster counts this node: the wait has no limit.
        if let Err(error @ storage::Error::NotADatabase { .. }) =
            check_node_is(&**disk, directory, file.as_deref())
        {
            return Err(not_free(error));
        }
        let (mut own, mut failures) = (Vec::new(), Vec::new());
        let asked = ask.take();
        let found: Vec<_> = seeds.iter().map(addresses_of).collect();
        for address in asked.iter().chain(found.iter().flatten()) {
            match ask_to_join(address, earlier, had_data, certs, clock, listening) {
                Ok(Frame::Joined { database, .. }) if earlier.is_some_and(|it| it != database) => {
                    failures.push(format!("{address}: {OTHER_DATABASE}"));
                }
                Ok(Frame::GivenUp { what, .. }) if had_data.is_some() => {
                    return Err(Error::Left(what));
                }
                // A leader with an older program lets such a node in.
                Ok(Frame::Joined { node: new, recovery: Some(recovery), .. })
                    if had_data.is_some_and(|node| recovery.lost.contains(&node)) =>
                {
                    return Err(Error::Left(format!(
                        "this node was given up in a recovery, and its damaged files may have \
                         commits that the cluster lacks: move its directory away and start it with \
                         --join, or run `holm cluster remove {new}`"
                    )));
                }
                Ok(Frame::Joined { node, database, addresses, recovery, .. }) => {
                    let is_made = false;
                    let identity = Identity { database, node, is_made, addresses, recovery };
                    note_joined(&**disk, clock, directory, file.as_deref(), &identity)?;
                    return Ok(Some(identity));
                }
                Ok(Frame::Refused(what) | Frame::GivenUp { what, .. }) => {
                    return Err(Error::Refused(what));
                }
                Ok(Frame::Later { what, ask: elsewhere }) => {
                    failures.push(format!("{address}: {what}"));
                    if what.starts_with(FOUNDS) && what != founds() {
                        doubt = Some(Doubt::AnotherFounds);
                    }
                    let is_member = what != NOT_JOINED && !what.starts_with(FOUNDS);
                    member = member.or_else(|| is_member.then(|| address.clone()));
                    ask = elsewhere.filter(|elsewhere| elsewhere != address);
                    if ask.is_some() {
                        break;
                    }
                }
                Ok(_) => failures.push(format!("{address}: what answers there is no node")),
                // The others may still take this node's earlier life for their leader.
                Err(None) => own.push(address),
                Err(Some(NoLink { what, found })) => {
                    doubt = match found {
                        // A node answers nothing while it founds, which takes long on a slow disk.
                        Found::Silent => Some(Doubt::AnotherFounds),
                        Found::NoAddress => doubt.or(Some(Doubt::NoAddress(address.clone()))),
                        _ => doubt,
                    };
                    failures.push(what);
                }
            }
        }
        if member.is_none() && found.iter().all(|addresses| is_only_own(addresses, &own)) {
            let otherwise = match earlier {
                Some(_) => "restore a backup, because its own data is lost or damaged",
                None => "leave --join out to found a cluster here",
            };
            return Err(Error::Refused(format!(
                "--join names this node itself ({}): name another one, or {otherwise}",
                seeds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            )));
        }
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            let why = failures.join("; ");
            tracing::warn!(event = "not_joined", why, "no node lets this one join yet; it asks on");
        }
        // Without the pause, a leader that cannot be reached would be named again at once.
        if ask.is_none() || ask == asked {
            clock.pause(PAUSE);
        }
    }
    Ok(None)
}

/// Writes NODE in place of the file that was `found`.
fn note_joined(
    disk: &dyn Disk,
    clock: &dyn Clock,
    directory: &Path,
    found: Option<&[u8]>,
    identity: &Identity,
) -> Result<()> {
    let mut pauses = 0..LOCKED_PAUSES_MAX;
    loop {
        match replace_node(disk, directory, found, identity.to_text().as_bytes()) {
            Err(storage::Error::Locked { .. }) if pauses.next().is_some() => clock.pause(PAUSE),
            written => return written.map_err(not_free),
        }
    }
}

/// Adds what to do if the directory of a joining node has other files.
fn not_free(error: storage::Error) -> Error {
    let storage::Error::NotADatabase { path, what } = error else { return error.into() };
    let path = path.display();
    Error::Refused(format!("{path}: {what}; only an empty directory can join: name one with --db"))
}

/// Asks one node; fails without a reason if it is this node itself.
fn ask_to_join(
    address: &str,
    database: Option<[u8; 16]>,
    was: Option<NodeId>,
    certs: Option<&NodeCerts>,
    clock: &dyn Clock,
    listening: &Listening,
) -> std::result::Result<Frame, Option<NoLink>> {
    let is_hidden = Cell::new(false);
    let hello = |stream: &TcpStream| {
        if listening.is_own(stream) {
            return None;
        }
        let own = stream.local_addr().ok()?.ip();
        is_hidden.set(listening.is_hidden(own, stream.peer_addr().ok()?.ip()));
        if is_hidden.get() {
            return None;
        }
        let other_way = || listening.address_towards(std::iter::once(address));
        let other_way = (!listening.listens_on_kind(own)).then(other_way).flatten();
        let address = other_way.unwrap_or_else(|| listening.address(own));
        Some(Frame::Hello(Hello {
            version: VERSION,
            database,
            from: None,
            to: None,
            place: Place { address, since_ms: clock.wall_ms() },
            program: env!("CARGO_PKG_VERSION").to_string(),
            was,
            seen: None,
        }))
    };
    match introduce(address, certs, hello) {
        Ok(Some((_, answer))) => Ok(answer),
        Ok(None) if is_hidden.get() => Ok(Frame::Refused(listening.hidden_from(address))),
        Ok(None) => Err(None),
        Err(what) => Err(Some(what)),
    }
}

/// A node that has connected to a server which is not part of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// It wants to join, and is of no cluster yet.
    New,
    /// It is, or was, of the cluster of this database.
    Of([u8; 16]),
}

/// Answers such a node, and returns what it has introduced itself as.
pub fn answer_later(link: &mut Link, what: &str) -> Option<Caller> {
    answer_with(link, |_| what)
}

/// The same for a single server of a database.
pub fn answer_alone(link: &mut Link, database: [u8; 16]) -> Option<Caller> {
    answer_with(link, |hello| match hello.database {
        None => "it becomes the first node of a cluster; ask again",
        Some(other) if other != database => OF_OTHER_SERVER,
        Some(_) => "a copy from before there was a cluster runs there",
    })
}

fn answer_with<'a>(link: &mut Link, what: impl Fn(&Hello) -> &'a str) -> Option<Caller> {
    let hello = read_hello(link).ok()??;
    let what = what(&hello);
    let frame = match hello.from {
        None => Frame::Later { what: what.to_string(), ask: None },
        Some(_) => Frame::Refused(what.to_string()),
    };
    // If the connection is lost, the node asks again.
    let _ = answer(link, &frame);
    hello.database.map(Caller::Of).or(hello.from.is_none().then_some(Caller::New))
}

/// Returns the options for the replica of a node.
pub(crate) fn replica_options(
    node: NodeId,
    members: &[u64],
    memory_bytes: usize,
) -> ReplicaOptions {
    use std::hash::{BuildHasher, RandomState};
    // The standard library seeds its hash maps from the system's entropy.
    let seed = RandomState::new().hash_one(node.0);
    let mut options = ReplicaOptions::new(ReplicaId(node.0), members, seed);
    options.memory = storage::MemoryOptions::of_budget(memory_bytes);
    let flush_bytes = options.memory.memtable_bytes as u64;
    options.compaction = storage::compaction::CompactionOptions::for_flush_bytes(flush_bytes);
    options.has_inline_background = false;
    options
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use env::SimDisk;
    use storage::directory::{CreateMode, Directory};

    use super::*;
    use crate::wire::PREFACE;

    #[derive(Default)]
    struct Pauses(AtomicUsize);

    impl Clock for Pauses {
        fn wall_ms(&self) -> u64 {
            1
        }

        fn pause(&self, _: Duration) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Tells the next node that connects to ask later.
    fn put_off(listener: &TcpListener, what: &str, ask: Option<String>) {
        answer(&mut greeted(listener), &Frame::Later { what: what.into(), ask }).unwrap();
    }

    fn greeted(listener: &TcpListener) -> Link {
        let (mut socket, _) = listener.accept().unwrap();
        socket.read_exact(&mut [0; PREFACE.len()]).unwrap();
        let mut link = Link::plain(socket);
        read_hello(&mut link).unwrap().unwrap();
        link
    }

    /// Joins at a listener, and returns why that fails.
    fn refusal(disk: &SimDisk, listener: &TcpListener) -> String {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let listening = Listening { listen: "127.0.0.1:9".parse().unwrap(), advertised: None };
        let (clock, seeds) = (Pauses::default(), [listener.local_addr().unwrap()]);
        let mut rounds = 0..2;
        let goes_on = |_: Option<&str>, _| rounds.next().is_some();
        let joined = join(&disk, &clock, Path::new("db"), None, &listening, &seeds, goes_on);
        assert_eq!(Identity::read(&*disk, Path::new("db")).unwrap(), None);
        joined.unwrap_err().to_string()
    }

    /// The node erased them at its start, also those of a database that had only lost FORMAT.
    #[test]
    fn a_directory_with_other_files_does_not_join() {
        let (disk, listener) = (SimDisk::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        disk.create_dir_all(Path::new("db/tables")).unwrap();
        disk.write_file("db/tables/prices.csv", b"1").unwrap();
        let said = refusal(&disk, &listener);
        assert!(said.contains("files in tables/") && said.contains("--db"), "{said}");
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "the cluster was asked");
    }

    /// Two processes had the same directory, and the next start erased the database of the other.
    #[test]
    fn a_database_that_is_made_while_a_node_waits_stays() {
        let (disk, listener) = (SimDisk::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        let said = std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut link = greeted(&listener);
                let (disk, mode) = (Arc::new(disk.clone()), CreateMode::MustBeNew);
                Directory::open_or_create(disk, Path::new("db"), mode, "another", [7; 16]).unwrap();
                let (node, database, voters) = (NodeId(2), [7; 16], vec![1]);
                let (addresses, recovery) = Default::default();
                answer(&mut link, &Frame::Joined { node, database, voters, addresses, recovery })
                    .unwrap();
            });
            refusal(&disk, &listener)
        });
        assert!(said.contains("another process has changed it"), "{said}");
    }

    struct Name([SocketAddr; 3]);

    impl ToSocketAddrs for Name {
        type Iter = std::array::IntoIter<SocketAddr, 3>;

        fn to_socket_addrs(&self) -> std::io::Result<Self::Iter> {
            Ok(self.0.into_iter())
        }
    }

    impl Display for Name {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            self.0[0].fmt(f)
        }
    }

    #[test]
    fn each_address_of_a_name_is_asked() {
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let all = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let [_own, waiting, member] = listeners;
        std::thread::spawn(move || {
            put_off(&waiting, NOT_JOINED, None);
            put_off(&member, "there is no leader", None);
        });
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let (listening, mut members) = (Listening { listen: all[0], advertised: None }, Vec::new());
        let goes_on = |member: Option<&str>, _| {
            members.push(member.map(String::from));
            members.len() < 2
        };
        let (clock, seeds) = (Pauses::default(), [Name(all)]);
        join(&disk, &clock, Path::new("db"), None, &listening, &seeds, goes_on).unwrap();
        assert_eq!(members, [None, Some(all[2].to_string())]);
    }

    #[test]
    fn a_node_waits_before_it_asks_again_for_a_leader_that_cannot_be_reached() {
        const ATTEMPTS: usize = 6;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let seed = listener.local_addr().unwrap().to_string();
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let follower = std::thread::spawn(move || {
            for _ in 0..ATTEMPTS {
                put_off(&listener, "ask the leader", Some(closed.clone()));
            }
        });
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let listening = Listening { listen: "127.0.0.1:9".parse().unwrap(), advertised: None };
        let (clock, loops) = (Pauses::default(), AtomicUsize::new(0));
        let goes_on = |member: Option<&str>, _| {
            let round = loops.fetch_add(1, Ordering::Relaxed);
            assert_eq!(member, (round > 0).then_some(&*seed));
            round < ATTEMPTS
        };
        let seeds = [seed.clone()];
        let joined = join(&disk, &clock, Path::new("db"), None, &listening, &seeds, goes_on);
        assert!(joined.unwrap().is_none());
        follower.join().unwrap();
        assert_eq!(clock.0.into_inner(), ATTEMPTS - 1, "the first answer is followed at once");
    }

    #[test]
    fn the_same_port_at_another_address_of_the_machine_is_another_node() {
        let is_own = |listen: &str, here: &str, there: &str| {
            let listening = Listening { listen: listen.parse().unwrap(), advertised: None };
            listening.listens_at(here.parse().unwrap(), there.parse().unwrap())
        };
        assert!(!is_own("127.0.0.2:4656", "127.0.0.1", "127.0.0.1:4656"));
        assert!(!is_own("10.0.0.2:4656", "10.0.0.1", "10.0.0.1:4656"));
        assert!(!is_own("0.0.0.0:4656", "10.0.0.2", "10.0.0.1:4656"));
        assert!(!is_own("0.0.0.0:4656", "10.0.0.1", "10.0.0.1:4657"));
        assert!(is_own("127.0.0.2:4656", "127.0.0.1", "127.0.0.2:4656"));
        assert!(is_own("[::]:4656", "10.0.0.1", "10.0.0.1:4656"));
    }

    /// All nodes were at 127.0.0.1, by their own names, or at addresses where none listened.
    #[test]
    fn the_address_of_a_node_is_one_at_which_other_machines_can_connect() {
        let best = |listen: &str, own: &[&str]| {
            let listening = Listening { listen: listen.parse().unwrap(), advertised: None };
            listening.best(own.iter().map(|ip| ip.parse().unwrap())).map(|ip| ip.to_string())
        };
        let all = ["::1", "127.0.0.1", "2001:db8::1", "192.0.2.1"];
        assert_eq!(best("0.0.0.0:1", &all).unwrap(), "192.0.2.1");
        assert_eq!(best("[::]:1", &all).unwrap(), "2001:db8::1");
        assert_eq!(best("0.0.0.0:1", &all[..3]).unwrap(), "127.0.0.1");
        assert_eq!(best("0.0.0.0:1", &all[..1]), None);
    }

    #[test]
    fn a_node_that_other_machines_cannot_reach_is_hidden_from_them_only() {
        let is_hidden = |listen: &str, advertised: Option<&str>, here: &str, there: &str| {
            let advertised = advertised.map(str::to_string);
            let listening = Listening { listen: listen.parse().unwrap(), advertised };
            listening.is_hidden(here.parse().unwrap(), there.parse().unwrap())
        };
        assert!(is_hidden("127.0.0.1:4656", None, "10.0.0.2", "10.0.0.1"));
        assert!(is_hidden("[::1]:4656", None, "fd00::2", "fd00::1"));
        assert!(!is_hidden("127.0.0.1:4656", Some("db2:4656"), "10.0.0.2", "10.0.0.1"));
        assert!(!is_hidden("0.0.0.0:4656", None, "10.0.0.2", "10.0.0.1"));
        assert!(!is_hidden("127.0.0.1:4656", None, "10.0.0.1", "10.0.0.1"));
        assert!(!is_hidden("127.0.0.1:4656", None, "127.0.0.1", "127.0.0.2"));
    }
}
