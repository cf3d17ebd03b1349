//! Nodes for tests: they run in this process, with disks in memory, and connect to each other.

use std::assert_matches;
use std::io::{self, Read};
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use cluster::Request;
use env::{Clock, Disk, File, LockGuard, ManualClock, OpenMode, SimDisk, SystemClock};
use placement::{ANNOUNCED, encode_addresses};
use raft::ReplicaId;

use crate::mailbox::Event;
use crate::*;

mod damage;
mod older_copies;

const MEMORY_BYTES: usize = 16 << 20;

/// Time limit for waiting until a state is reached.
const PATIENCE: Duration = Duration::from_secs(60);

/// Calls a function whenever the file NODE is about to be written.
#[derive(Default)]
struct NodeFileDisk {
    disk: SimDisk,
    on_write: Mutex<Option<Box<dyn Fn() + Send>>>,
    /// A file that cannot be opened.
    unreadable: Mutex<Option<PathBuf>>,
}

impl NodeFileDisk {
    fn on_write(&self, call: impl Fn() + Send + 'static) {
        *self.on_write.lock().unwrap() = Some(Box::new(call));
    }
}

impl Disk for NodeFileDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if self.unreadable.lock().unwrap().as_deref() == Some(path) {
            return Err(io::Error::other("bad sector"));
        }
        self.disk.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if to.ends_with("NODE") {
            self.on_write.lock().unwrap().iter().for_each(|call| call());
        }
        self.disk.rename(from, to)
    }

    fn hard_link(&self, existing: &Path, new: &Path) -> io::Result<()> {
        self.disk.hard_link(existing, new)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn lock(&self, path: &Path, owner: &str) -> io::Result<Box<dyn LockGuard>> {
        self.disk.lock(path, owner)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.disk.lock_shared(path)
    }
}

/// The system's clock, with time that a test has skipped.
#[derive(Default)]
struct SkippingClock(ManualClock);

impl Clock for SkippingClock {
    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms() + self.0.wall_ms()
    }

    fn passed_ms(&self) -> u64 {
        SystemClock.passed_ms() + self.0.passed_ms()
    }

    fn pause(&self, how_long: Duration) {
        SystemClock.pause(how_long);
    }
}

/// A place for a node: its disk, and the port on which it listens.
struct Bed {
    disk: Arc<NodeFileDisk>,
    clock: Arc<SkippingClock>,
    listener: TcpListener,
    address: String,
    seeds: Vec<String>,
}

impl Bed {
    fn new() -> Bed {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        Bed { disk: Arc::default(), clock: Arc::default(), listener, address, seeds: Vec::new() }
    }

    fn listening(&self) -> Listening {
        Listening { listen: self.address.parse().unwrap(), advertised: None }
    }

    /// Starts the first node of a cluster.
    fn found(&self) -> Arc<Node> {
        let disk: Arc<dyn Disk> = self.disk.clone();
        let address = self.address.clone();
        found(&disk, &SystemClock, Path::new("db"), address, MEMORY_BYTES).unwrap();
        self.start()
    }

    /// Joins the cluster of a node, without being started.
    fn join(&self, at: &Bed) -> Identity {
        let (disk, clock): (Arc<dyn Disk>, _) = (self.disk.clone(), SystemClock);
        let (listening, seeds) = (self.listening(), [at.address.clone()]);
        let joined = join(&disk, &clock, Path::new("db"), None, &listening, &seeds, |_, _| true);
        joined.unwrap().unwrap()
    }

    fn start(&self) -> Arc<Node> {
        self.start_with(|_| {})
    }

    fn start_with(&self, on_leadership: impl Fn(Leadership) + Send + Sync + 'static) -> Arc<Node> {
        self.try_start(on_leadership).unwrap()
    }

    fn try_start(
        &self,
        on_leadership: impl Fn(Leadership) + Send + Sync + 'static,
    ) -> Result<Arc<Node>> {
        let options = Options {
            disk: self.disk.clone(),
            clock: self.clock.clone(),
            directory: "db".into(),
            listening: self.listening(),
            seeds: self.seeds.clone(),
            certs: None,
            memory_bytes: MEMORY_BYTES,
            voters: 3,
            zone: String::new(),
            read_mode: ReadMode::Lease,
            commit_mode: CommitMode::default(),
            raft: timing(),
            compare_every: Duration::ZERO,
            on_leadership: Arc::new(on_leadership),
            on_shards: Arc::new(|_| {}),
        };
        let node = Arc::new(Node::start(options)?);
        let (listener, serving) = (self.listener.try_clone().unwrap(), Arc::downgrade(&node));
        std::thread::spawn(move || accept(&listener, &serving));
        Ok(node)
    }

    fn identity(&self) -> Identity {
        Identity::read(&*self.disk, Path::new("db")).unwrap().unwrap()
    }
}

/// Gives a node its connections, until there is one after its end.
fn accept(listener: &TcpListener, node: &Weak<Node>) {
    while let Ok((mut socket, _)) = listener.accept() {
        let is_node = socket.read_exact(&mut [0; PREFACE.len()]).is_ok();
        let Some(node) = node.upgrade() else { return };
        if is_node {
            node.take(Link::plain(socket));
        }
    }
}

/// Waits until a node sees the cluster as it should be.
fn until(node: &Node, is_so: impl Fn(&Status) -> bool) {
    let clock = SystemClock;
    let until = clock.passed_ms() + PATIENCE.as_millis() as u64;
    while !is_so(&node.status()) {
        assert!(clock.passed_ms() < until, "it has not come to that: {:?}", node.status());
        clock.pause(Duration::from_millis(1));
    }
}

#[test]
fn the_thread_of_the_replicas_does_not_write_the_file_node() {
    let (first, second) = (Bed::new(), Bed::new());
    let node = first.found();
    let (writers, wrote) = channel();
    let shared = Arc::downgrade(&node.shared);
    first.disk.on_write(move || {
        let is_free = shared.upgrade().is_some_and(|shared| shared.is_free());
        writers.send((std::thread::current().name().map(str::to_string), is_free)).unwrap();
    });
    let joined = second.join(&first);
    let place = joined.addresses.of(joined.node);
    assert_eq!(first.identity().addresses.of(joined.node), place, "durable before the answer");
    until(&node, |status| status.members.len() == 2);
    node.remove(joined.node, false, PATIENCE).unwrap();
    drop(node);
    assert_eq!(first.identity().addresses.of(joined.node), None);
    let wrote: Vec<_> = wrote.try_iter().collect();
    let name = |name: &str| Some(name.to_string());
    assert_eq!(wrote, [(name("holm-from"), true), (name("holm-flush"), true)]);
}

#[test]
fn a_directory_stays_locked_until_it_is_that_of_a_node() {
    let (bed, (tell, told)) = (Bed::new(), channel());
    let below = bed.disk.disk.clone();
    bed.disk
        .on_write(move || _ = tell.send(below.lock(Path::new("db/LOCK"), "a program").is_err()));
    let disk: Arc<dyn Disk> = bed.disk.clone();
    found(&disk, &SystemClock, Path::new("db"), bed.address.clone(), MEMORY_BYTES).unwrap();
    assert_eq!(Vec::from_iter(told.try_iter()), [true]);
}

/// Its connections may outlast it, and the next node in the directory may have another number.
#[test]
fn a_node_that_has_ended_leaves_the_file_node_alone() {
    let bed = Bed::new();
    let node = bed.found();
    let shared = node.shared.clone();
    drop(node);
    let mut addresses = Addresses::default();
    addresses.learn(NodeId(7), Place { address: "a:1".into(), since_ms: 1 });
    assert!(shared.learn(&addresses));
    shared.save();
    assert_eq!(bed.identity().addresses.of(NodeId(7)), None);
}

/// Otherwise the server would take calls for a node that does nothing any more.
#[test]
fn a_panic_on_a_thread_is_a_failure_of_the_node_and_ends_what_waits_for_it() {
    let bed = Bed::new();
    drop(bed.found());
    let of_replicas = Event::Look(Box::new(|_| panic!("a mistake")));
    bed.disk.on_write(|| assert_ne!(std::thread::current().name(), Some("holm-flush")));
    let mut addresses = Addresses::default();
    addresses.learn(NodeId(7), Place { address: "a:1".into(), since_ms: 1 });
    let (group, from, bytes) = (ANNOUNCED, ReplicaId(7), encode_addresses(&addresses));
    for event in [of_replicas, Event::Message { group, from, bytes }] {
        let (tell, told) = channel();
        let node = bed.start_with(move |leadership| _ = tell.send(leadership));
        node.shared.mailbox.put(event);
        // The channel ends with the thread.
        let last = told.iter().last();
        assert_matches!(last, Some(Leadership::Failed { .. }));
        let kept = Arc::new(());
        let waiting = Arc::downgrade(&kept);
        node.request(FIRST_SHARD, Request::Begin, move |_| drop(kept));
        assert_eq!(waiting.strong_count(), 0, "nothing will ever answer");
    }
}

/// The leader that has admitted it loses the leadership before the node gets its number.
#[test]
fn a_learner_that_does_not_know_its_number_is_removed_by_the_next_leader() {
    let beds = [Bed::new(), Bed::new(), Bed::new()];
    let [first, others @ ..] = three(&beds);
    let new = Bed::new();
    let lost = new.join(&beds[0]).node;
    // Any node may win an election meanwhile.
    let hand_over = |from: &Node| _ = from.hand_over_to(Some(others[0].id()));
    until(&others[0], |status| {
        let leads = status.leader == Some(status.node);
        if !leads {
            hand_over(&first);
            hand_over(&others[1]);
        }
        leads
    });
    let joined = new.join(&beds[1]).node;
    assert!(joined > lost);
    until(&others[0], |status| status.members.iter().all(|member| member.node != lost));
}

/// It stayed for ever, as a node "at an unknown address".
#[test]
fn a_learner_whose_address_was_lost_in_a_crash_is_removed() {
    let bed = Bed::new();
    let (first, before) = (bed.found(), bed.identity());
    Bed::new().join(&bed);
    drop(first);
    before.write(&*bed.disk, Path::new("db")).unwrap();
    let moved = Bed { disk: bed.disk, ..Bed::new() };
    let first = moved.start();
    until(&first, |status| status.highest == NodeId(2) && status.members.len() == 1);
}

/// Starts a cluster of three voters.
fn three(beds: &[Bed; 3]) -> [Arc<Node>; 3] {
    let first = beds[0].found();
    let [second, third] = [&beds[1], &beds[2]].map(|bed| {
        bed.join(&beds[0]);
        bed.start()
    });
    let nodes = [first, second, third];
    for node in &nodes {
        until(node, |status| status.members.iter().filter(|it| it.is_voter).count() == 3);
    }
    nodes
}

/// Runs a test that needs the first of three nodes to lead. A node that stalls for a quarter of a
/// second is replaced, so a test that fails after an election begins again, twice at most.
fn led_by_the_first(test: impl Fn(&[Bed; 3], &[Arc<Node>; 3])) {
    for attempts_left in (0..3).rev() {
        let beds = [Bed::new(), Bed::new(), Bed::new()];
        let nodes = three(&beds);
        let before = nodes[0].status();
        let Err(failure) = catch_unwind(AssertUnwindSafe(|| test(&beds, &nodes))) else { return };
        let has_led = |it: &Status| it.leader == Some(nodes[0].id()) && it.term == before.term;
        if attempts_left == 0 || has_led(&before) && has_led(&nodes[0].status()) {
            resume_unwind(failure);
        }
    }
}

/// Waits until each node has a leader, and the addresses of all others.
fn until_all_are_found(nodes: &[Arc<Node>]) {
    for node in nodes {
        until(node, |status| {
            let is_found =
                |it: &Arc<Node>| node.address_of(it.id()).as_deref() == Some(it.address());
            status.leader.is_some() && nodes.iter().all(is_found)
        });
    }
}

/// A removal named all members as they were a moment ago, and so took out one that had joined.
#[test]
fn a_change_of_members_that_have_changed_since_is_not_made() {
    let beds = [Bed::new(), Bed::new(), Bed::new()];
    let nodes = three(&beds);
    let mut before = nodes[0].status();
    before.members.pop();
    let alone = (vec![nodes[0].id()], Vec::new());
    let answer = nodes[0].ask_to_change(&before, alone, Duration::from_secs(60));
    assert_matches!(answer, Some(cluster::Response::Busy { .. }));
}

#[test]
fn a_leader_that_cannot_be_drained_says_so_and_keeps_its_shards() {
    led_by_the_first(|_, [first, ..]| {
        let refusal = first.drain(first.id(), Duration::from_secs(60)).unwrap_err().to_string();
        assert!(refusal.contains("no node stands by"), "{refusal}");
        assert!(!first.shared.placement().is_unfit(first.id()));
    });
}

#[test]
fn a_node_whose_disk_is_full_is_given_neither_a_vote_nor_the_lead() {
    led_by_the_first(|beds, [first, second, third]| {
        let spare = Bed::new();
        spare.join(&beds[0]);
        let fourth = spare.start();
        // While it waits for a snapshot, it writes no entry that would show it the full disk.
        until(first, |status| {
            status.members.get(3).is_some_and(|it| it.has_answered && it.behind == 0)
        });
        for (bed, node) in [(&spare, &fourth), (&beds[2], third)] {
            // It is announced with the measures.
            node.tell_usage(placement::Usage::default());
            bed.disk.disk.set_copy_on_write(true);
            bed.disk.disk.set_capacity_bytes(0);
        }
        // A node notices it when it writes.
        Bed::new().join(&beds[0]);
        until(first, |status| status.members.iter().filter(|it| it.is_full).count() == 2);
        let drain = first.drain(second.id(), Duration::from_secs(60)).unwrap_err().to_string();
        assert!(drain.contains("and its disk is full"), "{drain}");
        let lead = first.hand_over_to(Some(third.id())).unwrap_err().to_string();
        assert!(lead.contains("is full: give it space"), "{lead}");
    });
}

#[test]
fn the_voter_between_the_ends_of_a_broken_link_cannot_leave() {
    let beds = [Bed::new(), Bed::new(), Bed::new()];
    let nodes = three(&beds);
    let mut status = nodes[0].status();
    for member in &mut status.members {
        (member.has_answered, member.silent_ms, member.failure) = (true, 0, None);
    }
    status.broken_links = [[nodes[1].id(), nodes[2].id()]].into_iter().collect();
    let [middle, end, _] = nodes.each_ref().map(|it| crate::leaving::without(&status, it.id()));
    assert!(middle.unwrap_err().contains("a link between other nodes is broken"));
    assert_eq!(end, Ok((vec![nodes[0].id(), nodes[2].id()], Vec::new())));
}

/// The next leader may lack the entry, and the node's directory is gone by then.
#[test]
fn the_removal_of_a_learner_is_not_done_before_it_is_committed() {
    led_by_the_first(|beds, nodes| {
        let learner = Bed::new().join(&beds[0]).node;
        until(&nodes[0], |status| status.members.len() == 4 && !status.is_changing);
        let (stopped, are_stopped) = channel();
        let stop = |node: &Arc<Node>| {
            let ((go_on, goes_on), stopped) = (channel::<()>(), stopped.clone());
            node.shared.mailbox.put(crate::mailbox::Event::Look(Box::new(move |_| {
                stopped.send(()).unwrap();
                let _ = goes_on.recv();
            })));
            are_stopped.recv().unwrap();
            go_on
        };
        let _stopped: Vec<_> = nodes[1..].iter().map(stop).collect();
        // As if they had stopped right after the answers that a removal waits for.
        assert!(nodes[0].remove_now(learner, false, Duration::from_millis(300)).is_err());
        // It took no connection of that node any more, even if the others made that their leader.
        until(&nodes[0], |status| status.leaving == [learner]);
        assert!(nodes[0].address_of(learner).is_some());
        // A client takes that answer for a removal that is done.
        let again = nodes[0].remove_now(learner, false, Duration::from_millis(10)).unwrap_err();
        assert!(!again.to_string().contains("there is no node"), "{again}");
    });
}

/// The change began, and then nothing was committed until that node had space.
#[test]
fn a_voter_stays_while_another_one_answers_and_takes_no_commits() {
    led_by_the_first(|_, nodes| {
        let may_leave = |full: usize, leaving: usize, hangs: bool| {
            let mut status = nodes[0].status();
            for member in &mut status.members {
                (member.has_answered, member.silent_ms, member.failure) = (true, 0, None);
                member.gets_snapshot = false;
                let is_it = member.node == nodes[full].id();
                member.is_full = is_it && !hangs;
                member.slow_disk_ms = (is_it && hangs).then_some(placement::STALLED_MS);
            }
            status.broken_links = placement::BrokenLinks::default();
            let counts = crate::leaving::stands_in(&status, nodes[full].id(), nodes[leaving].id());
            assert_eq!(counts, full == leaving, "for the other shards");
            crate::leaving::without(&status, nodes[leaving].id())
        };
        for hangs in [false, true] {
            assert!(may_leave(2, 1, hangs).unwrap_err().contains("takes no commits"));
            may_leave(2, 2, hangs).unwrap();
        }
    });
}

#[test]
fn nodes_that_all_have_new_addresses_find_each_other_through_a_seed() {
    let before = [Bed::new(), Bed::new(), Bed::new()];
    drop(three(&before));
    let mut after = before.map(|old| Bed { disk: old.disk, ..Bed::new() });
    let seeds = vec![after[0].address.clone()];
    after.iter_mut().for_each(|bed| bed.seeds.clone_from(&seeds));
    until_all_are_found(&after.each_ref().map(Bed::start));
}

/// The others had a leader and asked no more, and its only seed was itself.
#[test]
fn the_seed_is_found_if_it_is_the_last_one_to_start_at_a_new_address() {
    let before = [Bed::new(), Bed::new(), Bed::new()];
    let old = three(&before)[2].clone();
    let [first, second, third] = before;
    let anew = |bed: Bed| Bed { disk: bed.disk, ..Bed::new() };
    let (first, second) = (anew(first), anew(second));
    let seeds = vec![first.address.clone()];
    let moved = |bed: Bed| Bed { seeds: seeds.clone(), ..bed }.start();
    // The second one finds the third, which then moves, too.
    let second = moved(second);
    until(&old, |_| old.address_of(second.id()).as_deref() == Some(second.address()));
    old.shared.save();
    drop(old);
    let third = moved(anew(third));
    until(&second, |_| second.address_of(third.id()).as_deref() == Some(third.address()));
    [&second, &third].into_iter().for_each(|node| until(node, |it| it.leader.is_some()));
    // What has been asked so far gets no answer.
    first.listener.set_nonblocking(true).unwrap();
    while first.listener.accept().is_ok() {}
    first.listener.set_nonblocking(false).unwrap();
    until_all_are_found(&[first.start(), second, third]);
}

/// Several of them could have found each other, and been a second cluster.
#[test]
fn a_node_that_was_given_up_learns_that_from_a_seed() {
    let (old, mut lost) = (Bed::new(), Bed::new());
    let first = old.found();
    let number = lost.join(&old).node;
    until(&first, |status| status.members.len() == 2);
    first.remove(number, false, PATIENCE).unwrap();
    first.shared.set_recovery(Recovery { plan: 1, lost: vec![number], for_good: vec![] }).unwrap();
    drop(first);
    let moved = Bed { disk: old.disk, ..Bed::new() };
    let first = moved.start();
    until(&first, |status| status.leader.is_some() && status.members.len() == 1);
    lost.seeds = vec![moved.address.clone()];
    let (tell, told) = channel();
    let _lost = lost.start_with(move |leadership| _ = tell.send(leadership));
    let mut news = std::iter::from_fn(|| told.recv_timeout(PATIENCE).ok());
    assert!(news.any(|it| matches!(it, Leadership::Failed { cause: Cause::GivenUp, .. })));
}

/// It went on with other lost nodes, and their commits were lost when the plan was applied again.
#[test]
fn a_node_stops_once_a_plan_that_gives_it_up_is_carried_out_in_part() {
    let (old, lost) = (Bed::new(), Bed::new());
    let first = old.found();
    let number = lost.join(&old).node;
    let recovery = Recovery { plan: 1, lost: vec![number], for_good: vec![number] };
    first.shared.set_recovery(recovery).unwrap();
    let (tell, told) = channel();
    let _lost = lost.start_with(move |leadership| _ = tell.send(leadership));
    let mut news = std::iter::from_fn(|| told.recv_timeout(PATIENCE).ok());
    assert!(news.any(|it| matches!(it, Leadership::Failed { cause: Cause::GivenUp, .. })));
}

/// A server that had lost its disk took a damaged node in, which then erased its data.
#[test]
fn a_damaged_node_joins_no_other_database() {
    let (own, other, damaged) = (Bed::new(), Bed::new(), Bed::new());
    let (_first, stranger) = (own.found(), other.found());
    let before = damaged.join(&own);
    until(&stranger, |status| status.leader.is_some());
    let (disk, rounds): (Arc<dyn Disk>, _) = (damaged.disk.clone(), std::cell::Cell::new(0));
    let (listening, seeds) = (damaged.listening(), [other.address.clone()]);
    let goes_on = |_: Option<&str>, _| rounds.replace(rounds.get() + 1) < 3;
    let joined = join(&disk, &SystemClock, Path::new("db"), None, &listening, &seeds, goes_on);
    assert_eq!(joined.unwrap(), None);
    assert_eq!(Identity::read(&*disk, Path::new("db")).unwrap(), Some(before));
    assert_eq!(stranger.status().members.len(), 1);
}

/// In its first moments it refused commits in several shards, and advised to upgrade all nodes.
#[test]
fn a_new_cluster_begins_with_the_newest_version() {
    let bed = Bed::new();
    let node = bed.found();
    until(&node, |status| status.version > 0);
    assert_eq!(node.status().version, cluster::VERSION);
}

#[test]
fn a_node_starts_on_a_full_disk() {
    let bed = Bed::new();
    let node = bed.found();
    until(&node, |status| status.leader.is_some());
    drop(node);
    let again = Bed { disk: bed.disk, ..Bed::new() };
    again.disk.disk.set_capacity_bytes(again.disk.disk.allocated_bytes());
    until(&again.start(), |status| status.leader.is_some());
}

/// It stayed unknown until its next start.
#[test]
fn a_node_whose_address_counts_as_that_of_another_announces_it_again() {
    let beds = [Bed::new(), Bed::new(), Bed::new()];
    let nodes = three(&beds);
    let mut addresses = Addresses::default();
    let since_ms = SystemClock.wall_ms() + 3_600_000;
    addresses.learn(nodes[0].id(), Place { address: String::new(), since_ms });
    for node in nodes.iter().rev() {
        node.shared.learn(&addresses);
    }
    until_all_are_found(&nodes);
}
