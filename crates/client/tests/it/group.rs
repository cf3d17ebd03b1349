//! A group of three replicas in this process, on a thread of its own. Messages arrive at once, and
//! time only passes until one of the replicas leads.
//!
//! ```text
//!   client ══ proxy ══ server of replica 1's shard         after some commits the next replica
//!                 ╲╌╌╌ server of replica 2's shard         leads: after the server before has
//!                                                          ended, or while it still has clients
//! ```

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::Wake;
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use cluster::{FIRST_GROUP, Input, Node, Output, ReplicaOptions, Request, VERSION};
use env::SimDisk;
use holm::Db;
use raft::{ReadMode, ReplicaId, Ticks};
use server::{Running, Server};
use transaction::Shard;

use crate::proxy::Proxy;
use crate::world::local;

const REPLICAS: [u64; 3] = [1, 2, 3];

/// A running group, which ends on drop.
pub(crate) struct Group {
    /// The shard of the leader.
    pub(crate) shard: Arc<Shard>,
    /// Receives the shard of each new leader.
    leaders: mpsc::Receiver<Arc<Shard>>,
    /// Asks the leader to transfer the leadership.
    transfers: mpsc::Sender<()>,
    is_ending: Arc<AtomicBool>,
    /// Locked while the replicas take steps, so that none is under way once a pause has begun.
    is_paused: Arc<Mutex<bool>>,
    thread: Option<JoinHandle<()>>,
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Group {
    pub(crate) fn start(seed: u64) -> Group {
        let is_ending = Arc::new(AtomicBool::new(false));
        let is_paused = Arc::new(Mutex::new(false));
        let (found, leaders) = mpsc::channel();
        let (transfers, asked) = mpsc::channel();
        let thread = std::thread::spawn({
            let (is_ending, is_paused) = (is_ending.clone(), is_paused.clone());
            move || run(seed, &found, &asked, &is_ending, &is_paused)
        });
        let shard = leaders.recv().expect("a replica comes to lead");
        Group { shard, leaders, transfers, is_ending, is_paused, thread: Some(thread) }
    }

    /// Has the replicas stand still, or go on. The leader cannot tell whether it still leads.
    pub(crate) fn pause(&self, is_paused: bool) {
        *self.is_paused.lock().unwrap() = is_paused;
        self.thread.as_ref().unwrap().thread().unpark();
    }

    /// Transfers the leadership to another replica. Unconfirmed commits of the old leader may be
    /// lost.
    pub(crate) fn move_on(&mut self) {
        self.transfers.send(()).unwrap();
        self.thread.as_ref().unwrap().thread().unpark();
        self.shard = self.leaders.recv().expect("the next replica comes to lead");
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

fn run(
    seed: u64,
    found: &mpsc::Sender<Arc<Shard>>,
    transfers: &mpsc::Receiver<()>,
    is_ending: &AtomicBool,
    is_paused: &Mutex<bool>,
) {
    let mut now = 0;
    let open = |id| {
        let mut options = ReplicaOptions::new(ReplicaId(id), &REPLICAS, seed);
        // A lease would never expire, since time stands still.
        options.read_mode = ReadMode::Quorum;
        let disk = Arc::new(SimDisk::new());
        let mut node = Node::open(disk, Path::new("replica"), options, Ticks(0)).unwrap();
        node.set_waker(&Arc::new(Unpark(std::thread::current())).into());
        node.set_members_version(FIRST_GROUP, VERSION);
        node
    };
    let mut nodes = REPLICAS.map(open);
    let (mut inputs, mut outputs) = (VecDeque::<(usize, Input)>::new(), Vec::new());
    let mut last_leader = None;
    while !is_ending.load(Ordering::Acquire) {
        let is_paused = is_paused.lock().unwrap();
        if *is_paused {
            drop(is_paused);
            std::thread::park();
            continue;
        }
        while let Some((at, input)) = inputs.pop_front() {
            nodes[at].step(Ticks(now), input, &mut outputs);
            assert_eq!(nodes[at].failure(), None);
            for output in outputs.drain(..) {
                match output {
                    Output::Send { group, to, bytes, .. } => {
                        let message = Input::Message { group, from: nodes[at].id(), bytes };
                        inputs.push_back((to.0 as usize - 1, message));
                    }
                    Output::Disk { ticket } => {
                        inputs.push_back((at, Input::DiskDone { ticket, result: Ok(()) }));
                    }
                    Output::Reply { .. }
                    | Output::Trace(_)
                    | Output::Trouble(_)
                    | Output::SnapshotRepeated(_)
                    | Output::Damage(_)
                    | Output::Difference(_) => {}
                }
            }
        }
        drop(is_paused);
        let replica = |at: usize| nodes[at].replica(FIRST_GROUP).expect("each node has one");
        let leaders = (0..REPLICAS.len()).filter(|at| replica(*at).shard().is_some());
        let Some(leader) = leaders.max_by_key(|at| replica(*at).term()) else {
            now += 1;
            inputs.extend((0..REPLICAS.len()).map(|at| (at, Input::Timer)));
            continue;
        };
        if replica(leader).version() < VERSION {
            now += 1;
            inputs.push_back((leader, Input::Timer));
            continue;
        }
        if last_leader != Some(leader) {
            last_leader = Some(leader);
            // The receiver is dropped when the group ends.
            let _ = found.send(replica(leader).shard().unwrap().clone());
        }
        if transfers.try_recv().is_ok() {
            let request = Request::Transfer(nodes[(leader + 1) % REPLICAS.len()].id());
            inputs.push_back((leader, Input::Request { group: FIRST_GROUP, id: 0, request }));
            continue;
        }
        std::thread::park();
        inputs.push_back((leader, Input::Timer));
    }
}

/// Serves a group at its leader, and moves the leadership after every few commits.
pub(crate) struct Moving {
    is_ending: Arc<AtomicBool>,
    serving: tokio::task::JoinHandle<()>,
}

/// Number of commits after which the next replica leads.
const COMMITS_OF_A_LEADER: u64 = 10;

impl Moving {
    /// `open` opens the database on a leader's shard. The proxy gets the address of the current
    /// server.
    pub(crate) fn start(
        mut group: Group,
        open: impl Fn(Arc<Shard>) -> Db + Send + 'static,
        proxy: &Proxy,
    ) -> Moving {
        let (is_ending, server_address) = (Arc::new(AtomicBool::new(false)), proxy.server());
        let ending = is_ending.clone();
        let serving = tokio::spawn(async move {
            let mut deposed: Option<Running> = None;
            for number in 0.. {
                let server = Server::start(open(group.shard.clone()), local(0)).await.unwrap();
                *server_address.lock().unwrap() = server.address();
                if let Some(deposed) = deposed.take() {
                    // The old leader does not know which of its last commits have survived.
                    let _ = deposed.shutdown().await;
                }
                while group.shard.stats().commits < COMMITS_OF_A_LEADER
                    && !ending.load(Ordering::Acquire)
                {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                let is_ending = ending.load(Ordering::Acquire);
                if is_ending || number % 2 == 0 {
                    server.shutdown().await.unwrap();
                } else {
                    deposed = Some(server);
                }
                if is_ending {
                    return;
                }
                group = tokio::task::spawn_blocking(|| {
                    group.move_on();
                    group
                })
                .await
                .unwrap();
            }
        });
        Moving { is_ending, serving }
    }

    pub(crate) async fn end(self) {
        self.is_ending.store(true, Ordering::Release);
        self.serving.await.unwrap();
    }
}
