//! The scheduler: it picks what happens next, from a seed.
//!
//! Most steps are work: a message arrives, an entry is committed or applied, a client begins. In
//! between, timers fire early and faults strike. Each run has its own few kinds of faults, because
//! a rare bug needs some of them often and the others not at all ("swarm testing", Groce et al.,
//! ISSTA 2012). Then the faults stop, and everything has to end.

use std::fmt::{Arguments, Write};

use super::client::{Client, Plan};
use super::driver::Driver;
use super::keys::{KEYS, Key, Keys};
use super::message::{Address, Body, Caller, Message, Out, Request, Response};
use super::mutant::Mutant;
use super::oracle::Oracle;
use super::recovery::Recovery;
use super::shard::Shard;
use super::state::State;
use super::watch::Watch;
use super::{Choices, Tally, Ts, Violation};

/// Number of steps with faults: about as many as the transactions of a run need.
const FAULTY_STEPS: usize = 300;

/// Number of steps after which a run counts as stuck: far more than the longest sound one takes.
const STEPS_MAX: usize = 20_000;

#[derive(Clone, Copy, Debug)]
enum Work {
    Deliver(usize),
    Commit(usize),
    Follow(usize),
    RaiseCeiling,
    Begin,
}

/// What happens by chance. The first three are timers, which also fire when there is no work.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Repeat,
    TimeOutClient,
    Recover,
    Lose,
    Elect,
    Split,
    Collect,
    FailOracle,
    Tick,
    StopDriver,
    CrashClient,
}

const TIMERS: [Fault; 3] = [Fault::Repeat, Fault::TimeOutClient, Fault::Recover];

/// The faults of which a run draws a few. The more often one stands here, the likelier it is.
const FAULTS: &[Fault] = {
    use Fault::*;
    &[
        Repeat,
        Repeat,
        TimeOutClient,
        TimeOutClient,
        Recover,
        Recover,
        Recover,
        Lose,
        Elect,
        Elect,
        Split,
        Split,
        Collect,
        Collect,
        FailOracle,
        Tick,
        StopDriver,
        CrashClient,
    ]
};

pub(super) struct World {
    choices: Choices,
    faults: Vec<Fault>,
    /// One of so many steps is a fault.
    calm: usize,
    /// In one of so many steps a delayed message goes on.
    delay: usize,
    /// Number of clients that have not begun.
    waiting: usize,
    /// The oracle's time when the last one began.
    heard: Ts,
    network: Vec<Message>,
    /// Messages that arrive much later than the others.
    delayed: Vec<Message>,
    oracle: Oracle,
    shards: Vec<Shard>,
    clients: Vec<Client>,
    drivers: Vec<Driver>,
    recoveries: Vec<Recovery>,
    out: Out,
    watch: Watch,
    /// A line for each step, if it is wanted.
    pub(super) trace: Option<String>,
}

impl World {
    pub(super) fn new(seed: u64, mutant: Option<Mutant>) -> World {
        let mut choices = Choices::seed(seed, false);
        let count = 3 + choices.below(4);
        let faults = (0..count).map(|_| FAULTS[choices.below(FAULTS.len())]).collect();
        let width = [KEYS / 2, KEYS / 3][choices.below(2)];
        let shard = |start| Shard::new(State::new(Keys::range(start..start + width)));
        let (messages, facts) = (Vec::new(), Vec::new());
        World {
            waiting: 2 + choices.below(5),
            calm: 5 << choices.below(3),
            delay: 20 << choices.below(3),
            choices,
            faults,
            heard: 1,
            network: Vec::new(),
            delayed: Vec::new(),
            oracle: Oracle::new(),
            shards: (0..KEYS).step_by(width).map(shard).collect(),
            clients: Vec::new(),
            drivers: Vec::new(),
            recoveries: Vec::new(),
            out: Out { me: Address::Oracle, mutant, messages, facts, last_id: 0 },
            watch: Watch::default(),
            trace: None,
        }
    }

    pub(super) fn play(&mut self) -> Result<Tally, Violation> {
        for step in 0..STEPS_MAX {
            let is_faulty = step < FAULTY_STEPS;
            if !self.delayed.is_empty() && (!is_faulty || self.choices.chance(1, self.delay)) {
                let at = self.choices.below(self.delayed.len());
                self.network.push(self.delayed.remove(at));
            }
            if is_faulty && self.choices.chance(1, self.calm) {
                let fault = self.faults[self.choices.below(self.faults.len())];
                self.strike(fault);
            } else if let Some(work) = self.choose_work() {
                self.work(work, is_faulty);
            } else if self.has_ended() {
                self.watch.finish()?;
                return Ok(std::mem::take(&mut self.watch.tally));
            } else {
                let timer = TIMERS[self.choices.below(TIMERS.len())];
                self.strike(timer);
            }
            while let Some(message) = self.out.messages.pop() {
                let is_delayed = is_faulty && self.choices.chance(1, 12);
                if is_delayed { &mut self.delayed } else { &mut self.network }.push(message);
            }
            for fact in std::mem::take(&mut self.out.facts) {
                self.note(format_args!("    {fact:?}"));
                self.watch.observe(fact)?;
            }
        }
        Err(Violation { name: "everything-ends", what: format!("not within {STEPS_MAX} steps") })
    }

    fn has_ended(&self) -> bool {
        let is_clean = |it: &Shard| it.state.promises.is_empty() && it.state.unfinished.is_empty();
        self.delayed.is_empty()
            && self.shards.iter().all(is_clean)
            && self.clients.iter().all(Client::is_done)
            && self.drivers.iter().all(|driver| driver.calls.is_empty())
    }

    fn choose_work(&mut self) -> Option<Work> {
        let mut work = Vec::with_capacity(32);
        work.extend((0..self.network.len()).map(Work::Deliver));
        for (at, shard) in self.shards.iter().enumerate() {
            work.extend((shard.committed < shard.log.len()).then_some(Work::Commit(at)));
            // Seldom, so that followers fall behind.
            if shard.follower.applied < shard.committed && self.choices.chance(1, 4) {
                work.push(Work::Follow(at));
            }
        }
        work.extend(self.oracle.wants_ceiling().then_some(Work::RaiseCeiling));
        // Seldom, so that some transactions begin after others were acknowledged.
        if self.waiting > 0 && (work.is_empty() || self.choices.chance(1, 5)) {
            work.push(Work::Begin);
        }
        (!work.is_empty()).then(|| work[self.choices.below(work.len())])
    }

    fn work(&mut self, work: Work, is_faulty: bool) {
        match work {
            Work::Deliver(at) => {
                let message = self.network.swap_remove(at);
                self.deliver(message, is_faulty);
            }
            Work::Commit(at) => {
                let shard = &self.shards[at];
                let (keys, entry) = (shard.state.keys, shard.log[shard.committed]);
                self.note(format_args!("shard {keys:?} commits {entry:?}"));
                self.out.me = Address::Leader(keys.first());
                let right = self.shards[at].commit(&mut self.out);
                self.shards.extend(right);
            }
            Work::Follow(at) => {
                let Shard { follower, log, state, .. } = &mut self.shards[at];
                self.out.me = Address::Follower(state.keys.first());
                follower.apply_next(log, &mut self.out);
            }
            Work::RaiseCeiling => {
                self.out.me = Address::Oracle;
                self.oracle.raise_ceiling(&mut self.out);
            }
            Work::Begin => {
                let (at, plan) = (self.clients.len(), Plan::choose(&mut self.choices));
                self.note(format_args!("client {at} begins {plan:?}"));
                let mut client = Client::new(at, plan, self.heard);
                self.out.me = Address::Client(at);
                client.begin(&self.map(), &mut self.out);
                self.clients.push(client);
                (self.waiting, self.heard) = (self.waiting - 1, self.oracle.time);
            }
        }
    }

    fn deliver(&mut self, Message { from, to, id, body }: Message, is_faulty: bool) {
        self.note(format_args!("{from:?} -> {to:?} #{id} {body:?}"));
        let (caller, map) = (Caller(from, id), self.map());
        let shard_of = |key: Key| map.iter().position(|keys| keys.has(key)).expect("all are there");
        let out = &mut self.out;
        out.me = to;
        match (to, body) {
            (Address::Oracle, Body::Request(Request::Time { at_least })) => {
                match is_faulty && self.choices.chance(1, 4) {
                    true => self.oracle.ask_deposed(caller, at_least, out),
                    false => self.oracle.ask(caller, at_least, out),
                }
            }
            (Address::Node, Body::Request(Request::Drive { whole, is_first })) => {
                out.me = Address::Driver(self.drivers.len());
                self.drivers.push(Driver::new(caller, whole, is_first, &map, out));
            }
            (Address::Leader(key), Body::Request(request)) => {
                // A shard keeps its first key in a split, so responses find it by that.
                out.me = Address::Leader(map[shard_of(key)].first());
                self.shards[shard_of(key)].request(caller, request, out);
            }
            (Address::Leader(key), Body::Response(Response::Time(ts))) => {
                self.shards[shard_of(key)].time_came(id, ts, out);
            }
            (Address::Follower(key), Body::Request(Request::Read { keys, ts })) => {
                out.me = Address::Follower(map[shard_of(key)].first());
                self.shards[shard_of(key)].follower.read(caller, keys, ts, out);
            }
            (Address::Follower(key), Body::Response(Response::Closed { index, ts })) => {
                self.shards[shard_of(key)].follower.learn_closed(index, ts, out);
            }
            (Address::Client(at), Body::Response(response)) => {
                self.clients[at].response(id, response, &map, out);
            }
            (Address::Driver(at), Body::Response(response)) => {
                self.drivers[at].response(id, response, out);
            }
            (Address::Recovery(at), Body::Response(response)) => {
                self.recoveries[at].response(id, response, out);
            }
            _ => unreachable!("{to:?} does not expect {body:?}"),
        }
    }

    fn strike(&mut self, fault: Fault) {
        let (at, map) = (self.choices.below(self.shards.len()), self.map());
        let keys = map[at];
        self.note(format_args!("{fault:?}, with shard {keys:?} if it needs one"));
        let World { choices, out, shards, clients, drivers, oracle, network, .. } = self;
        let shard = &mut shards[at];
        out.me = Address::Leader(keys.first());
        match fault {
            Fault::Repeat => self.repeat(at),
            Fault::Recover => self.recover(at),
            Fault::TimeOutClient | Fault::CrashClient => {
                let Some(at) = pick(choices, clients, |it| !it.is_done()) else { return };
                out.me = Address::Client(at);
                match fault {
                    Fault::CrashClient if choices.chance(1, 4) => clients[at].crash(),
                    _ => clients[at].time_out(&map, out),
                }
            }
            Fault::Lose => _ = pick(choices, network, |_| true).map(|at| network.swap_remove(at)),
            Fault::Elect => {
                let kept = choices.below(shard.log.len() - shard.committed + 1);
                let right = shard.elect(kept, out);
                shards.extend(right);
            }
            Fault::Split => {
                let from = keys.first() + 1 + choices.below(2);
                let right = keys & Keys::range(from.min(KEYS)..KEYS);
                // There are few keys, so most splits are kept until there is a refusal to inherit.
                let is_due = !shard.state.refused.is_empty() || choices.chance(1, 4);
                if is_due && !right.is_empty() {
                    shard.split(right, out);
                }
            }
            Fault::Collect => {
                shard.collect(oracle.time.saturating_sub(choices.below(4) as Ts), out)
            }
            Fault::FailOracle => oracle.fail_over(out),
            Fault::Tick => oracle.tick(),
            Fault::StopDriver => {
                let Some(at) = pick(choices, drivers, |it| !it.calls.is_empty()) else { return };
                out.me = Address::Driver(at);
                match choices.chance(1, 2) {
                    true => drivers[at].give_up(out),
                    false => drivers[at].calls.forget(),
                }
            }
        }
    }

    /// Has a driver or a shard repeat its requests, or a shard's locks expire.
    fn repeat(&mut self, shard: usize) {
        let World { choices, out, shards, drivers, .. } = self;
        match (choices.below(4), pick(choices, drivers, |it| !it.calls.is_empty())) {
            (0, _) => shards[shard].expire_locks(out),
            (1, _) | (_, None) => shards[shard].time_out(out),
            (_, Some(at)) => {
                out.me = Address::Driver(at);
                drivers[at].calls.repeat(out);
            }
        }
    }

    /// Has a shard look after one of its promises or unfinished commits.
    fn recover(&mut self, shard: usize) {
        let World { choices, out, shards, recoveries, .. } = self;
        let State { keys, promises, unfinished, .. } = &shards[shard].state;
        let at = choices.below((promises.len() + unfinished.len()).max(1));
        out.me = Address::Recovery(recoveries.len());
        if let Some((since, part)) = promises.values().nth(at) {
            recoveries.push(Recovery::of_promise(keys.first(), *since, *part, out));
        } else if let Some((name, commit)) = unfinished.iter().nth(at - promises.len()) {
            recoveries.push(Recovery::of_commit(keys.first(), *name, *commit, out));
        }
    }

    /// Returns the keys of each shard.
    fn map(&self) -> Vec<Keys> {
        self.shards.iter().map(|shard| shard.state.keys).collect()
    }

    fn note(&mut self, line: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{line}").expect("a string takes any text");
        }
    }
}

/// Returns the position of one of the items that fit.
fn pick<T>(choices: &mut Choices, items: &[T], fits: impl Fn(&T) -> bool) -> Option<usize> {
    let fitting = (0..items.len()).filter(|at| fits(&items[*at]));
    fitting.clone().nth(choices.below(fitting.count().max(1)))
}
