//! The event loop of the world: processes the next event and checks the result.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use bytes::Bytes;
use env::SeededRandom;
use raft::LogIndex;

use super::chaos::draw_rate;
use super::client::{Answer, Ask, CLIENTS_MAX, Session};
use super::clock::{MS, SECOND, Time};
use super::cluster_node::{ANNOUNCED_GROUP, TIME_GROUP};
use super::digest;
use super::faults::{ALL, Fault, Intensities, stream};
use super::judge::{Judge, Verdict, Violation};
use super::machine::{End, Machine};
use super::network::Network;
use super::node::{Node, NodeId, NodeInput, NodeOutput, Promise, Ticket};
use super::outcome::{Outcome, Totals};
use super::owners::Owners;
use super::placed::Layout;
use super::request::{ReplicaRequest, Reply};
use super::setup::Setup;
use super::trace::{Trace, Who};
use super::watch::WATCH_MICROS;
use super::watchers::Watchers;
use super::workload::Workload;
use crate::history::Recorder;

/// Time for the clients' last reads, at the end of a run.
const CLOSING_MICROS: u64 = 60 * SECOND;

/// How often it is looked whether the cluster is well again, after the faults.
const CALM_LEAST_MS: u64 = 4000;

/// A future event.
#[derive(Debug)]
pub(crate) enum Event {
    Deliver {
        to: usize,
        from: NodeId,
        group: usize,
        bytes: Bytes,
    },
    Tick {
        node: usize,
        life: u32,
    },
    DiskWork {
        node: usize,
        life: u32,
        ticket: Ticket,
    },
    DiskDone {
        node: usize,
        life: u32,
        ticket: Ticket,
    },
    Request {
        node: usize,
        id: u64,
        bytes: Bytes,
    },
    Reply {
        id: u64,
        bytes: Bytes,
    },
    /// The client's request has timed out, or its sleep is over.
    Waited {
        id: u64,
    },
    Start {
        node: usize,
    },
    Fault(Fault),
    Heal,
    FreeDisk {
        node: usize,
    },
    /// The power of a machine fails, if the process is still the same.
    Strike {
        node: usize,
        life: u32,
    },
    /// A process whose disk has rotted reads all of it.
    Scrub {
        node: usize,
        life: u32,
    },
    Mend,
    Watch,
    /// A watcher takes the messages of its feeds.
    Poll {
        watcher: usize,
    },
}

pub(crate) struct World<N: Node> {
    setup: Setup,
    pub(super) node_config: N::Config,
    pub(super) founders: Vec<u64>,
    /// All sets of clients begin with one group, which is split later.
    pub(crate) has_splits: bool,
    /// Set if the nodes place these groups themselves.
    pub(super) layout: Option<Layout>,
    pub(crate) now: Time,
    pub(crate) queue: super::queue::Queue<Event>,
    pub(crate) machines: Vec<Machine<N>>,
    pub(crate) network: Network,
    pub(crate) intensities: Intensities,
    /// The random stream of each fault.
    pub(crate) chances: Vec<SeededRandom>,
    /// The judge of each group.
    pub(crate) judges: BTreeMap<usize, Judge>,
    pub(crate) owners: Owners,
    pub(crate) trace: Trace,
    pub(crate) is_calm: bool,
    /// All clients pause at times, so that a group may become quiet.
    has_lulls: bool,
    /// Most partitions concern the messages of only one group.
    pub(super) cuts_groups: bool,
    pub(super) sessions: Vec<Session>,
    pub(super) watchers: Watchers,
    /// The recorder of each set of clients.
    recorders: Vec<Rc<Recorder>>,
    requests: u64,
    outputs: Vec<(usize, NodeOutput)>,
    /// Replies to requests that no client has sent.
    pub(crate) replies: Vec<(u64, Bytes)>,
    pub(super) violation: Option<Violation>,
    pub(super) totals: Totals,
}

/// Runs a world to its end, and checks its histories.
pub(crate) fn run<N: Node>(setup: &Setup, workload: &dyn Workload) -> Outcome {
    let mut world: World<N> = World::new(setup, workload);
    // A panic is a bug too. The world is only inspected afterwards, not run again.
    let run = catch_unwind(AssertUnwindSafe(|| world.live()));
    let verdict = run.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(Violation::new("panic", text.unwrap_or("of an unknown kind")))
    });
    let histories: Vec<_> = world.recorders.iter().map(|recorder| recorder.history()).collect();
    let checked = histories.iter().map(|history| workload.check(history));
    let wrong = checked.enumerate().find_map(|(group, checked)| Some((group, checked.err()?)));
    // With several histories, the outcome holds the one with the violation.
    let group = wrong.as_ref().map_or(0, |(group, _)| *group);
    let verdict = verdict.and_then(|()| wrong.map_or(Ok(()), |(_, violation)| Err(violation)));
    let verdict = verdict.and_then(|()| world.judge_watches());
    let digests = histories.iter().map(|history| digest::of(history.to_string().as_bytes()));
    let digest = digests.fold(world.trace.digest(), digest::mix);
    let history = histories.into_iter().nth(group).unwrap_or_default();
    let mut totals = world.totals;
    totals.micros = world.now.0;
    totals.events = world.trace.events();
    totals.elections = world.judges.values().map(|judge| judge.elections).sum();
    totals.committed = world.judges.values().map(|judge| judge.committed().0).sum();
    totals.answered = world.sessions.iter().map(Session::done).sum();
    let now = world.now;
    if let Err(violation) = &verdict {
        world.trace.line(now, Who::World, || format!("= VIOLATION {violation}"));
    }
    Outcome {
        setup: setup.clone(),
        present: world.intensities.present(),
        violation: verdict.err(),
        digest,
        totals,
        history,
        trace: world.trace.take_lines(),
    }
}

impl<N: Node> World<N> {
    fn new(setup: &Setup, workload: &dyn Workload) -> World<N> {
        let seed = setup.seed;
        let mut random = stream(seed, 101);
        let drawn = 3 + random.below(5) as usize;
        let nodes = setup.nodes.unwrap_or(drawn);
        let node_config = N::draw_config(&mut random);
        let has_placement = N::can_place(&node_config) && stream(seed, 104).chance(500);
        let mut world = World::with_config(setup, workload, nodes, node_config);
        world.layout = has_placement.then(|| Layout::draw(seed));
        (0..nodes).for_each(|index| world.start(index));
        world
    }

    /// Returns a world whose nodes are not started yet.
    pub(crate) fn with_config(
        setup: &Setup,
        workload: &dyn Workload,
        nodes: usize,
        node_config: N::Config,
    ) -> World<N> {
        let seed = setup.seed;
        let intensities = Intensities::draw(seed, setup.faults, setup.faults_always);
        let sets = N::groups(&node_config).max(1);
        let has_splits = N::has_splits(&node_config);
        let groups = if has_splits { 1 } else { sets };
        let has_names = N::remembers_names(&node_config);
        let founders: Vec<u64> = (1..=nodes as u64).collect();
        let mut world = World {
            setup: setup.clone(),
            node_config,
            has_splits,
            layout: None,
            now: Time(0),
            queue: super::queue::Queue::new(),
            machines: Vec::new(),
            network: Network::new(seed, &intensities),
            chances: ALL.map(|fault| stream(seed, 200 + fault as u64)).to_vec(),
            intensities,
            judges: (0..groups).map(|group| (group, Judge::new(&founders))).collect(),
            owners: Owners::default(),
            founders,
            trace: Trace::new(setup.keeps_trace),
            is_calm: false,
            has_lulls: stream(seed, 103).chance(300),
            // This stream chooses none of the worlds that are kept because they failed once.
            cuts_groups: has_splits && stream(seed, 395).chance(400),
            sessions: Vec::new(),
            watchers: Watchers::default(),
            recorders: (0..sets).map(|_| Rc::new(Recorder::new())).collect(),
            requests: 0,
            outputs: Vec::new(),
            replies: Vec::new(),
            violation: None,
            totals: Totals::default(),
        };
        for _ in 0..nodes {
            world.add_machine();
        }
        let ids: Vec<_> = world.founders.iter().copied().map(raft::ReplicaId).collect();
        for number in 1..=setup.clients.min(CLIENTS_MAX - 1) {
            let random = stream(seed, 2000 + number);
            let at = number as usize - 1;
            let set = at % sets;
            let (recorder, ids) = (Rc::clone(&world.recorders[set]), ids.clone());
            let program = |client| workload.client(client);
            // Each set has a client 1, which does the last read.
            let number = (at / sets) as u64 + 1;
            let mut session = Session::new(set, number, random, recorder, ids, program);
            if has_names {
                session.give_names(at as u64);
            }
            if has_splits {
                session.expect_splits();
            }
            world.sessions.push(session);
        }
        world
    }

    fn live(&mut self) -> Verdict {
        let present = self.intensities.present();
        let nodes = self.founders.len();
        let placed = self.layout.map(|layout| format!(" that place {layout}")).unwrap_or_default();
        let line = || format!("= {nodes} nodes{placed}, faults: {present}");
        self.trace.line(self.now, Who::World, line);
        self.schedule_faults();
        self.queue.push(Time(WATCH_MICROS), Event::Watch);
        self.add_watchers(self.setup.seed, self.setup.length_micros());
        for index in 0..self.sessions.len() {
            self.resume(index, None);
        }
        self.run_until(Time(self.setup.length_micros()))?;
        self.calm();
        let done: Vec<u64> = self.sessions.iter().map(Session::done).collect();
        let calm_since = self.now;
        let until = calm_since.after(self.setup.calm_ms.saturating_mul(MS));
        // Most worlds are well again soon, and nothing new happens in the rest of the time.
        while self.now < until {
            self.run_until(until.min(self.now.after(CALM_LEAST_MS * MS)))?;
            if self.judge_life(&done, calm_since).is_ok() {
                break;
            }
        }
        self.judge_life(&done, calm_since)?;
        self.sessions.iter().for_each(Session::close);
        let until = self.now.after(CLOSING_MICROS);
        while self.sessions.iter().any(|session| !session.has_ended()) {
            if self.now >= until {
                let open = self.sessions.iter().position(|session| !session.has_ended());
                let client = open.map_or(0, |open| open + 1);
                let detail = format!("client {client} does not come to its end");
                return Err(Violation::new("life", detail));
            }
            self.run_until(self.now.after(100 * MS))?;
        }
        self.finish_watchers()?;
        if let Some(layout) = self.layout {
            self.judge_placement(layout)?;
        }
        self.machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
            .try_for_each(|node| node.check().map_err(|error| Violation::new("node", error)))
    }

    pub(super) fn run_until(&mut self, until: Time) -> Verdict {
        while self.run_one(until)? {}
        Ok(())
    }

    /// Processes the next event. If there is none before `until`, advances the time to it and
    /// returns false.
    pub(crate) fn run_one(&mut self, until: Time) -> Result<bool, Violation> {
        let Some((at, event)) = self.queue.pop_due(until) else {
            self.now = until;
            return Ok(false);
        };
        self.now = at;
        self.happen(event);
        self.violation.take().map_or(Ok(true), Err)
    }

    /// Ends all faults.
    fn calm(&mut self) {
        self.is_calm = true;
        self.network.calm();
        self.trace.line(self.now, Who::World, || "= all faults end".to_owned());
        for index in 0..self.machines.len() {
            let machine = &mut self.machines[index];
            machine.paused_until = Time(0);
            machine.free_disk();
            if machine.is_stop_armed {
                // It would stop at its next write, so stop it now.
                self.end(index, End::Power, MS);
            } else if machine.is_rotten {
                self.end(index, End::Kill, MS);
            }
            let machine = &mut self.machines[index];
            // A write may have failed already, and the process notices at its next one.
            machine.disk.heal();
            if machine.node.is_none() && !machine.is_dead {
                self.queue.push(self.now.after(MS), Event::Start { node: index });
            }
        }
    }

    pub(crate) fn add_machine(&mut self) -> NodeId {
        let index = self.machines.len();
        let mut random = stream(self.setup.seed, 3000 + index as u64);
        let rate = draw_rate(&mut random, self.intensities.of(Fault::Drift));
        self.machines.push(Machine::new(self.setup.seed, index, self.now, rate));
        self.judges.values_mut().for_each(Judge::add_node);
        let id = raft::ReplicaId(index as u64 + 1);
        if index >= self.founders.len() {
            self.sessions.iter().for_each(|session| session.learn_of(id));
        }
        id
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { to, from, group, bytes } => {
                self.trace.event(
                    self.now,
                    1 + to as u64 * 32,
                    digest::mix(from.0, bytes.len() as u64),
                );
                if self
                    .waits(to, |at| (at, Event::Deliver { to, from, group, bytes: bytes.clone() }))
                {
                    return;
                }
                if self.trace.is_kept() && self.machines[to].node.is_some() {
                    self.trace.line(self.now, Who::Node(to), || {
                        format!("<- n{from} {}", N::describe(&bytes))
                    });
                }
                self.totals.messages += 1;
                self.machines[to].heard[from.0 as usize - 1] = self.now;
                self.step_in(to, group, NodeInput::Message { from, bytes });
            }
            Event::Tick { node, life } => self.tick(node, life),
            Event::DiskWork { node, life, ticket } => {
                if self.machines[node].life != life {
                    return;
                }
                self.trace.event(self.now, 2, node as u64);
                self.work(node, ticket);
            }
            Event::DiskDone { node, life, ticket } => {
                if self.machines[node].life != life
                    || self.waits(node, |at| (at, Event::DiskDone { node, life, ticket }))
                {
                    return;
                }
                self.trace.event(self.now, 3, node as u64);
                self.trace.line(self.now, Who::Node(node), || format!("disk done {ticket}"));
                self.step(node, NodeInput::DiskDone(ticket));
            }
            Event::Request { node, id, bytes } => {
                self.trace.event(self.now, 4, id);
                if self.waits(node, |at| (at, Event::Request { node, id, bytes: bytes.clone() })) {
                    return;
                }
                let Some(session) = self.sessions.get_mut((id % CLIENTS_MAX) as usize) else {
                    return self.step_in(node, 0, NodeInput::Request { id, bytes });
                };
                let group = session.group;
                // A late request, which its client no longer waits for, must not change the state
                // of the current one.
                if session.waits_for == id {
                    let is_newest = !ReplicaRequest::is_of_the_past(&bytes);
                    // With splits, the history alone tells whether a read is stale.
                    let judge = self.judges.get(&group).filter(|_| is_newest && !self.has_splits);
                    session.committed = judge.map_or(LogIndex(0), Judge::committed);
                }
                self.step_in(node, group, NodeInput::Request { id, bytes });
            }
            Event::Reply { id, bytes } => self.answer(id, Answer::Reply(bytes)),
            Event::Waited { id } => self.answer(id, Answer::TimedOut),
            Event::Start { node } => {
                if self.machines[node].node.is_none() {
                    self.trace.event(self.now, 5, node as u64);
                    self.start(node);
                }
            }
            Event::Fault(fault) => {
                self.trace.event(self.now, 6, fault as u64);
                self.fault(fault);
            }
            Event::Heal => {
                if !self.is_calm {
                    self.network.heal();
                    self.trace.line(self.now, Who::World, || "= no partition".to_owned());
                }
            }
            Event::FreeDisk { node } => self.machines[node].free_disk(),
            Event::Strike { node, life } => {
                if self.machines[node].life == life {
                    let micros = self.machines[node].random.below(50 * MS);
                    self.end(node, End::Power, micros);
                }
            }
            Event::Scrub { node, life } => {
                if self.machines[node].life == life && self.machines[node].is_rotten {
                    self.end(node, End::Kill, MS);
                }
            }
            Event::Mend => self.mend(),
            Event::Watch => self.watch(),
            Event::Poll { watcher } => self.poll_watcher(watcher),
        }
    }

    /// Postpones an event if its node is paused. Returns true if so.
    fn waits(&mut self, node: usize, event: impl FnOnce(Time) -> (Time, Event)) -> bool {
        let until = self.machines[node].paused_until;
        let stands = until > self.now;
        if stands {
            let (at, event) = event(until);
            self.queue.push(at, event);
        }
        stands
    }

    fn tick(&mut self, node: usize, life: u32) {
        let machine = &mut self.machines[node];
        if machine.life != life || machine.tick_at != self.now {
            return;
        }
        machine.tick_at = Time(u64::MAX);
        if self.waits(node, |at| (at, Event::Tick { node, life })) {
            self.machines[node].tick_at = self.machines[node].paused_until;
            return;
        }
        let machine = &self.machines[node];
        let Some(due) = machine.node.as_ref().and_then(Node::next_deadline) else { return };
        if machine.clock.shows(self.now) < due {
            return self.set_tick(node);
        }
        self.trace.event(self.now, 7, node as u64);
        self.step(node, NodeInput::Tick);
    }

    fn set_tick(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some(due) = machine.node.as_ref().and_then(Node::next_deadline) else { return };
        let at = machine.clock.when(due).max(self.now.after(1));
        if at < machine.tick_at {
            machine.tick_at = at;
            let life = machine.life;
            self.queue.push(at, Event::Tick { node: index, life });
        }
    }

    /// Passes a node an input that is for all groups.
    fn step(&mut self, index: usize, input: NodeInput) {
        self.step_in(index, 0, input);
    }

    /// Passes a node an input, checks the node, and carries out its outputs.
    pub(crate) fn step_in(&mut self, index: usize, group: usize, input: NodeInput) {
        let now = self.now;
        let machine = &mut self.machines[index];
        machine.set_wall(now);
        let local = machine.clock.shows(now);
        let Some(node) = machine.node.as_mut() else { return };
        let mut outputs = std::mem::take(&mut self.outputs);
        node.step_in(group, local, input, &mut outputs);
        self.totals.steps += 1;
        if self.trace.is_kept() {
            for remark in node.take_remarks() {
                self.trace.line(now, Who::Node(index), || format!("says: {remark}"));
            }
        }
        if machine.is_stop_armed && machine.disk.is_stopped() {
            // The power failed in the middle of the step, so its outputs are lost.
            for group in node.groups_here() {
                if let Some((judge, raft)) = self.judges.get_mut(&group).zip(node.raft_in(group)) {
                    judge.interrupted(index, raft);
                }
            }
            outputs.clear();
            self.outputs = outputs;
            let micros = self.machines[index].random.below(2 * SECOND);
            return self.end(index, End::Power, micros);
        }
        let verdict = self.judge_step(index);
        let mut stop = None;
        for (group, output) in outputs.drain(..) {
            if let NodeOutput::Stop(reason) = output {
                stop.get_or_insert(reason);
            } else if stop.is_none() {
                self.let_out(index, group, output);
            }
        }
        self.outputs = outputs;
        if let Err(violation) = verdict {
            self.violation.get_or_insert(violation);
        }
        match stop {
            Some(reason) => self.stopped(index, &reason),
            None => self.set_tick(index),
        }
    }

    fn let_out(&mut self, index: usize, group: usize, output: NodeOutput) {
        let now = self.now;
        match output {
            NodeOutput::Send { to, bytes, promise } => {
                let machine = &self.machines[index];
                let node = machine.node.as_ref().filter(|node| node.raft_in(group).is_some());
                let snapshot = node.map(|node| node.durable_applied_in(group)).unwrap_or_default();
                let judge = self.judges.get_mut(&group);
                let sent = judge.map_or(Ok(()), |judge| judge.sent(index, promise, snapshot));
                if let Err(violation) = sent {
                    self.violation.get_or_insert(violation);
                }
                if let Promise::Vote { .. } | Promise::Candidacy { .. } = promise {
                    self.strike_after_vote(index);
                }
                let target = to.0 as usize - 1;
                if target >= self.machines.len() {
                    return;
                }
                let copies = self.network.carry(index, target, group);
                if self.trace.is_kept() {
                    let sign = if copies[0].is_some() { "->" } else { "x " };
                    let of = of_group(group);
                    self.trace.line(now, Who::Node(index), || {
                        format!("{sign} n{to} {}{of}", N::describe(&bytes))
                    });
                }
                let from = raft::ReplicaId(index as u64 + 1);
                for after in copies.into_iter().flatten() {
                    let bytes = bytes.clone();
                    let event = Event::Deliver { to: target, from, group, bytes };
                    self.queue.push(now.after(after), event);
                }
            }
            NodeOutput::Disk(ticket) => {
                if let Some(node) = self.machines[index].node.as_ref() {
                    for group in node.groups_here() {
                        if let (Some(judge), Some(raft)) =
                            (self.judges.get_mut(&group), node.raft_in(group))
                        {
                            judge.handed(index, ticket, raft);
                        }
                    }
                }
                self.machines[index].asked = Some(ticket);
                self.start_work(index);
            }
            NodeOutput::Reply { id, bytes } => {
                let Some(session) = self.sessions.get((id % CLIENTS_MAX) as usize) else {
                    return self.replies.push((id, bytes));
                };
                if session.waits_for == id
                    && !self.has_splits
                    && Reply::is_values(&bytes)
                    && let Some(node) = self.machines[index].node.as_ref()
                    && let Some(raft) = node.raft_in(group)
                {
                    let (asked_at, applied) = (session.committed, node.applied_in(group).index);
                    let verdict = self.judges[&group].answered_read(raft, asked_at, applied);
                    if let Err(violation) = verdict {
                        self.violation.get_or_insert(violation);
                    }
                }
                if let Some(after) = self.network.carry_for_client(index, self.machines.len()) {
                    self.queue.push(now.after(after), Event::Reply { id, bytes });
                }
            }
            NodeOutput::Stop(_) => {}
        }
    }

    /// Starts the requested disk work, unless the disk is busy.
    fn start_work(&mut self, index: usize) {
        let slowness = if self.is_calm { 0 } else { self.intensities.of(Fault::SlowDisk) };
        let machine = &mut self.machines[index];
        let Some(ticket) = machine.asked.filter(|_| !machine.is_disk_busy) else { return };
        machine.is_disk_busy = true;
        let at = self.now.after(machine.draw_sync(slowness));
        let life = machine.life;
        self.queue.push(at, Event::DiskWork { node: index, life, ticket });
    }

    fn work(&mut self, index: usize, ticket: Ticket) {
        self.trace.line(self.now, Who::Node(index), || format!("disk work {ticket}"));
        let life = self.machines[index].life;
        self.step(index, NodeInput::DiskWork(ticket));
        let machine = &mut self.machines[index];
        if machine.life != life {
            return;
        }
        machine.is_disk_busy = false;
        machine.asked = machine.asked.filter(|asked| *asked > ticket);
        if machine.node.as_ref().is_some_and(Node::has_put_work_off) {
            return self.start_work(index);
        }
        if let Some(node) = machine.node.as_ref() {
            for group in node.groups_here() {
                if let Some(judge) = self.judges.get_mut(&group) {
                    judge.written(index, ticket, node.durable_applied_in(group));
                }
            }
        }
        let news = 5 + machine.random.below(50);
        let done = Event::DiskDone { node: index, life, ticket };
        self.queue.push(self.now.after(news), done);
        self.start_work(index);
    }

    /// Resumes a client, and sends its next request.
    fn resume(&mut self, index: usize, answer: Option<Answer>) {
        let session = &mut self.sessions[index];
        let Some(ask) = session.resume(self.now, answer) else {
            session.waits_for = 0;
            return;
        };
        self.requests += 1;
        let id = self.requests * CLIENTS_MAX + index as u64;
        session.waits_for = id;
        session.asked_at = self.now;
        let wait = match ask {
            Ask::Sleep { micros } if self.has_lulls => micros + left_of_lull(self.now),
            Ask::Sleep { micros } => micros,
            Ask::Call { to, bytes } => {
                let node = to.0 as usize - 1;
                self.trace.line(self.now, Who::Client(index as u64 + 1), || {
                    format!("-> n{to} {}", super::words::request(&bytes))
                });
                if let Some(after) = self.network.carry_for_client(node, self.machines.len()) {
                    self.queue.push(self.now.after(after), Event::Request { node, id, bytes });
                }
                self.sessions[index].patience_micros
            }
        };
        self.queue.push(self.now.after(wait), Event::Waited { id });
    }

    fn answer(&mut self, id: u64, answer: Answer) {
        let index = (id % CLIENTS_MAX) as usize;
        if self.sessions[index].waits_for != id {
            return;
        }
        self.trace.event(self.now, 8, id);
        if let Answer::Reply(bytes) = &answer {
            self.trace.line(self.now, Who::Client(index as u64 + 1), || {
                format!("<- {}", super::words::reply(bytes))
            });
        }
        self.resume(index, Some(answer));
    }
}

/// Returns the time left in the current pause of all clients: three seconds of each ten.
fn left_of_lull(now: Time) -> u64 {
    let phase = now.0 % (10 * SECOND);
    if phase < 7 * SECOND { 0 } else { 10 * SECOND - phase }
}

/// Returns the name of a group for the trace; empty for the first one.
pub(super) fn of_group(group: usize) -> String {
    match group {
        0 => String::new(),
        TIME_GROUP => " (time)".to_owned(),
        ANNOUNCED_GROUP => " (placement)".to_owned(),
        _ => format!(" (group {group})"),
    }
}
