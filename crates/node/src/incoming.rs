//! Connections from other nodes. Messages come in on them, and only receipts go out.

use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use cluster::TIME;
use placement::{ANNOUNCED, NodeId};
use raft::{LEARNERS_MAX, ReplicaId, VOTERS_MAX};

use crate::backlog::Backlog;
use crate::join::OTHER_DATABASE;
use crate::link::Link;
use crate::long_steps::AT_WORK;
use crate::mailbox::Event;
use crate::no_link::OF_OTHER_CLUSTER;
use crate::receipts::{Receipts, UNUSED_TIME};
use crate::shared::Shared;
use crate::twins::{answer_namesake, still_heard};
use crate::wire::{Frame, Hello, Parts, VERSION, has_frame};
use crate::witness::OLDER_COPY;

/// Maximum number of connections. A cluster has half as many nodes, with one each; some old ones
/// may remain.
const INCOMING_MAX: usize = 2 * (LEARNERS_MAX + VOTERS_MAX);

/// Bytes that are read from a connection at once.
const READ_BYTES: usize = 64 << 10;

/// Longest time that a joining node waits for an answer. It asks again after that.
const JOIN_TIME: Duration = Duration::from_secs(30);

/// Open connections from other nodes.
#[derive(Default)]
pub(crate) struct Incoming {
    open: Mutex<Vec<Weak<TcpStream>>>,
    refused: Arc<Refused>,
}

/// The last refusal of each node: it is logged once, though the node tries again every second.
#[derive(Default)]
struct Refused(Mutex<BTreeMap<NodeId, String>>);

impl Refused {
    fn log(&self, from: NodeId, refusal: &str) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.len() >= INCOMING_MAX {
            last.clear();
        }
        if last.insert(from, refusal.to_string()).is_none_or(|before| before != refusal) {
            tracing::warn!(event = "node_refused", from = from.0, refusal, "a node is refused");
        }
    }
}

impl Incoming {
    /// Starts a thread that reads from a connection of another node.
    pub(crate) fn take(&self, mut link: Link, shared: &Arc<Shared>) {
        let Ok(socket) = link.socket().map(Arc::new) else { return };
        {
            let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
            open.retain(|socket| socket.strong_count() > 0);
            if open.len() >= INCOMING_MAX {
                let what = "there are too many connections between nodes: one is closed";
                tracing::warn!(event = "too_many_connections", connections = open.len(), "{what}");
                return;
            }
            open.push(Arc::downgrade(&socket));
        }
        let (shared, refused) = (shared.clone(), self.refused.clone());
        // Without a thread the connection is closed, and the other node tries again.
        let _ = std::thread::Builder::new().name("holm-from".into()).spawn(move || {
            if let Err(error) = listen(&mut link, &shared, &refused) {
                tracing::debug!(event = "connection_ended", %error, "a node was not understood");
            }
            let _ = socket.shutdown(Shutdown::Both);
        });
    }

    /// Ends all connections.
    pub(crate) fn end(&self) {
        for stream in self.open.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
            if let Some(stream) = stream.upgrade() {
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
    }
}

/// Reads the introduction of a node, with a time limit.
pub(crate) fn read_hello(link: &mut Link) -> std::io::Result<Option<Hello>> {
    link.begin()?;
    let hello = Frame::read(link)?;
    link.is_begun()?;
    Ok(match hello {
        Some(Frame::Hello(hello)) => Some(hello),
        _ => None,
    })
}

pub(crate) fn answer(link: &mut Link, frame: &Frame) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    link.write_all(&bytes)?;
    link.flush()
}

fn listen(link: &mut Link, shared: &Arc<Shared>, refused: &Refused) -> std::io::Result<()> {
    let Some(hello) = read_hello(link)? else { return Ok(()) };
    let Some(from) = hello.from else {
        if hello.database.is_some_and(|database| database != shared.database) {
            return answer(link, &Frame::Later { what: OTHER_DATABASE.into(), ask: None });
        }
        let (answers, answered) = channel();
        let join = Event::Join {
            hello: Box::new(hello),
            answer: Box::new(move |frame| {
                // It is not needed if the waiting thread has gone.
                let _ = answers.send(frame);
            }),
        };
        shared.mailbox.put(join);
        let frame = answered.recv_timeout(JOIN_TIME).unwrap_or_else(|_| Frame::Later {
            what: "the node that was asked is stopping, or has no answer yet".into(),
            ask: None,
        });
        // Durable before the answer: if that is lost, the address tells that it is the same node
        // that asks again.
        shared.save();
        return answer(link, &frame);
    };
    if let Some(refusal) = refusal(&hello, shared) {
        // The search of this node may have waited here for its start.
        let is_own = hello.is_search() && hello.place.address == shared.place.address;
        if !is_own && let Frame::Refused(what) | Frame::GivenUp { what, .. } = &refusal {
            refused.log(from, what);
        }
        return answer(link, &refusal);
    }
    let welcome = || {
        let (node, addresses) = (shared.node, shared.addresses());
        let seen = shared.witness.of(from);
        Frame::Welcome { node, addresses, version: VERSION, sends_receipts: true, seen }
    };
    if hello.is_search() {
        return answer(link, &welcome());
    }
    let caller = match shared.callers.add(from, &hello.place.address, shared.now()) {
        Ok(caller) => caller,
        Err(first) => {
            let what = still_heard(from, &first);
            refused.log(from, &what);
            return answer(link, &Frame::Later { what, ask: Some(first) });
        }
    };
    let mut addresses = crate::Addresses::default();
    addresses.learn(from, hello.place.clone());
    shared.learn(&addresses);
    if shared.address_of(from).is_some_and(|known| known == hello.place.address) {
        shared.peers.leave_other_than(from, &hello.place.address);
    }
    // Durable before the answer: this node finds it even if all other addresses change now.
    shared.save();
    if let Some(wanted) = hello.to.filter(|wanted| *wanted != shared.node) {
        let (node, place) = (shared.node, &shared.place.address);
        let what = format!("node {wanted} is not at {place} any more: node {node} is");
        refused.log(from, &what);
        return answer(link, &Frame::Refused(what));
    }
    if shared.is_older_than(hello.seen, from) {
        return answer(link, &Frame::Later { what: OLDER_COPY.into(), ask: None });
    }
    answer(link, &welcome())?;
    shared.mailbox.put(Event::Near {
        node: from,
        version: hello.version,
        seeks: hello.to.is_none(),
    });
    if !shared.witness.may_listen(shared.now()) {
        return Ok(());
    }
    link.wait_at_most(UNUSED_TIME)?;
    caller.hear(shared.now());
    // `Receipts` asks for the time after each read.
    let read_at = || {
        let now = shared.now();
        caller.hear(now);
        now
    };
    let link = Receipts::new(link, read_at);
    let backlog = Backlog::new(link, || shared.now(), || tell_of_backlog(shared, from));
    let mut reader = BufReader::with_capacity(READ_BYTES, backlog);
    let (mut parts, mut arrived) = (Parts::default(), Vec::new());
    while let Some(frame) = Frame::read(&mut reader)?.filter(|_| !caller.is_replaced()) {
        if reader.buffer().is_empty() {
            reader.get_mut().end_frame();
        }
        if let Some((group, bytes)) = parts.take(frame)?
            && !(group == TIME && shared.hear_of_time(from, &bytes))
            && !(group == ANNOUNCED && shared.hear_echo(from, &bytes))
        {
            // A node that was removed connects again, and is told so then.
            let is_forgotten = group == ANNOUNCED && shared.address_of(from).is_none();
            if is_forgotten && refusal(&hello, shared).is_some() {
                return Ok(());
            }
            arrived.push(Event::Message { group, from: ReplicaId(from.0), bytes });
        }
        // What has come together is handled in one step, and written to the log in one write.
        if !arrived.is_empty() && !has_frame(reader.buffer()) {
            shared.mailbox.put_all(arrived.drain(..));
        }
    }
    Ok(())
}

/// Has this node and another one bear with each other.
fn tell_of_backlog(shared: &Shared, other: NodeId) {
    let bytes = Bytes::from_static(AT_WORK);
    shared.peers.send_now(other, ANNOUNCED, bytes.clone());
    shared.mailbox.put(Event::Message { group: ANNOUNCED, from: ReplicaId(other.0), bytes });
}

/// Returns the answer to a node that is not one of the other members; none for any other.
fn refusal(hello: &Hello, shared: &Shared) -> Option<Frame> {
    let (node, place) = (shared.node, &shared.place.address);
    if hello.database != Some(shared.database) {
        let own = u128::from_be_bytes(shared.database);
        let other = hello.database.map_or(0, u128::from_be_bytes);
        return Some(Frame::Refused(format!(
            "node {node} at {place} {OF_OTHER_CLUSTER} {own:032x}, and this one to that of \
             {other:032x}: give each node addresses of its own cluster only"
        )));
    }
    if hello.from == Some(node) {
        return Some(answer_namesake(hello, shared));
    }
    let status = shared.status();
    let recovery = shared.recovery();
    let is_member = |id| status.members.iter().any(|member| member.node == id);
    let is_given_up = |id| recovery.as_ref().is_some_and(|it| it.lost.contains(&id));
    if let Some(from) = hello.from
        && is_member(node)
        && !is_member(from)
        && from <= status.highest
        // A removal that is not committed may have been taken back, and that node may lead.
        && (is_given_up(from) || !status.leaving.contains(&from))
    {
        let what = match is_given_up(from) {
            true => format!(
                "node {from} was given up, and the cluster was recovered without it: its data \
                 are not used any more. Move its directory away; with --join it comes back as a \
                 new node"
            ),
            false => format!(
                "node {from} was removed from the cluster: move its directory away, and keep it; \
                 with --join it comes back as a new node"
            ),
        };
        // It has to stop: it would hand calls on by an outdated map, and several such nodes would
        // be a majority of the members that they know.
        let is_final = is_given_up(from) || !status.is_changing;
        return Some(if is_final {
            Frame::GivenUp { what, by: node }
        } else {
            Frame::Refused(what)
        });
    }
    if let Some(from) = hello.from
        && is_given_up(from)
    {
        let what = format!(
            "node {from} is given up by a plan that node {node} has accepted (`holm cluster \
             recover`)"
        );
        return Some(match recovery.as_ref().is_some_and(|it| it.for_good.contains(&from)) {
            // It has to stop, because no later plan keeps what it would commit.
            true => {
                let what =
                    format!("{what}: it is being carried out, so move the node's directory away");
                Frame::GivenUp { what, by: node }
            }
            false => Frame::Refused(format!("{what}: to keep it, make a new plan and apply that")),
        });
    }
    None
}
