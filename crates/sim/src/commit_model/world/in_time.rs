//! Runs the same actors with the parts of the common world: its queue is the clock, its network
//! carries the messages, and its faults hit the machines.
//!
//! ```text
//!   machine   0  1  2    the leaders of the shards; Raft behind each is only a delay
//!             3          the oracle
//!             4  5  6    coordinators and recoverers
//! ```
//!
//! The scheduler above takes any message out of a bag, so all orders are equally likely, and rare
//! ones come up soon. Here an unusual order needs a cause: a slow link, a partition that heals, a
//! paused machine, a disk that stalls. This is closer to production, where such orders come in
//! bursts.
//!
//! # Not here
//! Wrong clocks: the protocol reads none. Shrinking a failing run: its randomness comes from the
//! parts of the world, not from the list of choices.

use env::SeededRandom;

use super::{Address, Body, Choices, Coordinator, DRAIN_STEPS_MAX, Isolation, Message, Recoverer};
use super::{SHARDS_MAX, Shape, Trace, TxnId, Violation, World};
use crate::world::clock::{MS, Time};
use crate::world::faults::{Fault, FaultSet, Intensities, stream};
use crate::world::network::Network;
use crate::world::queue::Queue;

const ORACLE: usize = SHARDS_MAX;
const FIRST_CLIENT: usize = ORACLE + 1;
const MACHINES: usize = FIRST_CLIENT + 3;

#[derive(Debug)]
enum Event {
    Deliver(Message),
    /// The oldest entry in flight is committed, if the leader is the same.
    Apply {
        shard: usize,
        life: u32,
    },
    Begin,
    /// The timeout of an actor has expired.
    Waited(Address),
    /// The oracle issues a timestamp for an unrelated request.
    Issue,
    Strike(Fault),
    Heal,
}

/// The parts of the common world that a run uses.
struct Parts {
    now: Time,
    queue: Queue<Event>,
    network: Network,
    intensities: Intensities,
    random: SeededRandom,
    /// Number of messages and entries in the queue.
    under_way: u32,
    /// The number of leader changes of each shard, and whether one of its entries is in the queue.
    lives: [u32; SHARDS_MAX],
    is_applying: [bool; SHARDS_MAX],
    paused_until: [Time; MACHINES],
    /// Approximate time of a request and its response, in microseconds: the unit of all other
    /// times.
    beat: u64,
    patience: u64,
    recoverers: usize,
    is_calm: bool,
}

impl World {
    /// Plays the run of a seed in the parts of the common world.
    ///
    /// # Errors
    /// Returns the first invariant that does not hold.
    pub fn play_in_time<const M: u8>(
        &mut self,
        seed: u64,
        shape: Shape,
        isolation: Isolation,
    ) -> Result<(), Violation> {
        self.begin(Choices::seed(seed, false), shape, isolation);
        let mut parts = Parts::new(seed);
        let mut until = 300 * self.plans.len() as u32;
        loop {
            let (at, event) = parts.queue.pop_due(Time(u64::MAX)).expect("timestamps are issued");
            parts.now = at;
            self.step += 1;
            self.happen::<M>(event, &mut parts)?;
            self.post(&mut parts);
            if self.step > until && parts.is_calm {
                let what = format!("no end after {DRAIN_STEPS_MAX} steps without faults");
                return Err(Violation { name: "I-L2", what });
            }
            let is_over = parts.under_way == 0
                && self.coordinators.len() == self.plans.len()
                && self.shards.iter().all(|shard| shard.in_flight.is_empty())
                && !self.is_waiting();
            if !parts.is_calm && (is_over || self.step > until) {
                parts.calm();
                until = self.step + DRAIN_STEPS_MAX;
                self.trace.line(self.step, || "all !".into(), format_args!("the faults end"));
            }
            if is_over {
                if !self.recover_locks::<M>()? {
                    break;
                }
                self.post(&mut parts);
            }
        }
        self.count();
        self.watch.judge(&self.plans, &self.shards)
    }

    /// Returns the trace of a seed that fails with the parts of the common world; `None` if it does
    /// not fail.
    pub fn trace_in_time<const M: u8>(
        &self,
        seed: u64,
        shape: Shape,
        isolation: Isolation,
    ) -> Option<String> {
        let mut world = World { trace: Trace::on(), ..World::new(self.checks) };
        let violation = world.play_in_time::<M>(seed, shape, isolation).err()?;
        let (step, what) = (world.step, &violation.what);
        world.trace.line(step, || violation.name.into(), format_args!("does not hold: {what}"));
        Some(world.trace.text())
    }

    fn happen<const M: u8>(&mut self, event: Event, parts: &mut Parts) -> Result<(), Violation> {
        match event {
            Event::Deliver(message) => {
                parts.under_way -= 1;
                let until = parts.paused_until[machine_of(message.to)];
                if until > parts.now {
                    parts.under_way += 1;
                    parts.queue.push(until, Event::Deliver(message));
                    return Ok(());
                }
                self.receive::<M>(&message, "")
            }
            Event::Apply { shard, life } => {
                parts.under_way -= 1;
                if parts.lives[shard] != life {
                    return Ok(());
                }
                parts.is_applying[shard] = false;
                self.apply_at::<M>(shard)
            }
            Event::Begin => {
                let begun = self.coordinators.len();
                self.begin_transaction::<M>()?;
                if self.coordinators.len() > begun {
                    parts.wait(Address::Coordinator(TxnId(begun as u8)));
                }
                if self.coordinators.len() < self.plans.len() {
                    parts.after_beats(4, Event::Begin);
                }
                Ok(())
            }
            Event::Waited(who) => {
                let has_ended = match who {
                    Address::Coordinator(txn) => {
                        let coordinator = self.coordinators.get(txn.0 as usize);
                        self.crashed.has(txn) || coordinator.is_none_or(Coordinator::has_ended)
                    }
                    Address::Recoverer(number) => {
                        self.recoverers.get(number as usize).is_none_or(Recoverer::has_ended)
                    }
                    Address::Oracle | Address::Shard(_) => true,
                };
                if has_ended {
                    return Ok(());
                }
                parts.wait(who);
                self.time_out::<M>(who)
            }
            Event::Issue => {
                parts.after_beats(12, Event::Issue);
                self.tick::<M>()
            }
            Event::Strike(_) if parts.is_calm => Ok(()),
            Event::Strike(fault) => {
                parts.schedule(fault);
                self.strike::<M>(fault, parts)
            }
            Event::Heal => {
                parts.network.heal();
                Ok(())
            }
        }
    }

    fn strike<const M: u8>(&mut self, fault: Fault, parts: &mut Parts) -> Result<(), Violation> {
        let machine = parts.random.below(MACHINES as u64) as usize;
        match fault {
            Fault::Kill | Fault::Power => self.end_machine::<M>(machine, parts)?,
            Fault::Blackout => {
                for machine in 0..=ORACLE {
                    self.end_machine::<M>(machine, parts)?;
                }
            }
            Fault::Transfer if machine < self.shards.len() => {
                let all = self.shards[machine].in_flight.len();
                parts.lead_anew(machine);
                self.lead_anew::<M>(machine, all)?;
            }
            Fault::Pause => {
                let beats = parts.random.below(30);
                parts.paused_until[machine] = parts.now.after(beats * parts.beat);
                let who = || format!("m{machine} !");
                self.trace.line(self.step, who, format_args!("stands still for {beats} beats"));
            }
            Fault::Partition => {
                let what = parts.network.partition(MACHINES, machine, &mut parts.random);
                let who = || format!("m{machine} !");
                self.trace.line(self.step, who, format_args!("partition: {what}"));
                parts.after_beats(40, Event::Heal);
            }
            Fault::SlowLink => parts.network.slow_links(MACHINES, &mut parts.random),
            _ => {}
        }
        Ok(())
    }

    /// Ends the processes on a machine: a leader, the oracle, or some coordinators for good.
    fn end_machine<const M: u8>(
        &mut self,
        machine: usize,
        parts: &mut Parts,
    ) -> Result<(), Violation> {
        match machine {
            ORACLE => self.fail_over::<M>(),
            _ if machine < self.shards.len() => {
                let entries = self.shards[machine].in_flight.len() as u64;
                let kept = parts.random.below(entries + 1) as usize;
                parts.lead_anew(machine);
                self.lead_anew::<M>(machine, kept)
            }
            _ => {
                let coordinators = 0..self.coordinators.len();
                let is_here =
                    |t: &usize| machine_of(Address::Coordinator(TxnId(*t as u8))) == machine;
                coordinators.filter(is_here).for_each(|t| self.crash_coordinator(t));
                Ok(())
            }
        }
    }

    /// Passes the outputs of the actors to the network, the disks and the clock.
    fn post(&mut self, parts: &mut Parts) {
        for message in self.bag.drain(..) {
            parts.send(message);
        }
        while parts.recoverers < self.recoverers.len() {
            parts.wait(Address::Recoverer(parts.recoverers as u8));
            parts.recoverers += 1;
        }
        for (shard, state) in self.shards.iter().enumerate() {
            if !state.in_flight.is_empty() && !parts.is_applying[shard] {
                parts.replicate(shard);
            }
        }
    }
}

impl Parts {
    fn new(seed: u64) -> Parts {
        let intensities = Intensities::draw(seed, FaultSet::ALL, false);
        let network = Network::new(seed, &intensities);
        let mut random = stream(seed, 4000);
        let beat = 2 * network.base_micros() + MS / 2;
        let patience = beat * [3, 8, 30][random.below(3) as usize];
        let mut parts = Parts {
            now: Time(0),
            queue: Queue::new(),
            network,
            random,
            under_way: 0,
            lives: [0; SHARDS_MAX],
            is_applying: [false; SHARDS_MAX],
            paused_until: [Time(0); MACHINES],
            beat,
            patience,
            recoverers: 0,
            is_calm: false,
            intensities,
        };
        parts.after_beats(1, Event::Begin);
        parts.after_beats(12, Event::Issue);
        for fault in parts.intensities.present().iter() {
            parts.schedule(fault);
        }
        parts
    }

    fn after_beats(&mut self, beats: u64, event: Event) {
        let after = 1 + self.random.below(beats * self.beat);
        self.queue.push(self.now.after(after), event);
    }

    fn schedule(&mut self, fault: Fault) {
        self.after_beats(100 - 95 * self.intensities.of(fault) / 1000, Event::Strike(fault));
    }

    fn wait(&mut self, who: Address) {
        let after = self.patience + self.random.below(self.patience);
        self.queue.push(self.now.after(after), Event::Waited(who));
    }

    fn send(&mut self, message: Message) {
        let (from, to) = (machine_of(message.from), machine_of(message.to));
        let [first, again] = match from == to {
            true => [Some(1), None],
            false => self.network.carry(from, to, 0),
        };
        // A second CommitOne would be a bug of the coordinator (see `commit_model`), and responses
        // are not duplicated.
        let may_come_twice =
            matches!(message.to, Address::Shard(_)) && !matches!(message.body, Body::CommitOne(_));
        for after in first.into_iter().chain(again.filter(|_| may_come_twice)) {
            self.under_way += 1;
            self.queue.push(self.now.after(after), Event::Deliver(message));
        }
    }

    /// Schedules the time at which a quorum has written the oldest entry of a shard.
    fn replicate(&mut self, shard: usize) {
        let slowness = if self.is_calm { 0 } else { self.intensities.of(Fault::SlowDisk) };
        let stalls = self.random.chance(slowness / 5);
        let after = 1 + self.random.below(if stalls { 30 } else { 1 } * self.beat);
        self.is_applying[shard] = true;
        self.under_way += 1;
        let life = self.lives[shard];
        self.queue.push(self.now.after(after), Event::Apply { shard, life });
    }

    /// Cancels the entry in the queue: the new leader has dropped it or already applied it.
    fn lead_anew(&mut self, shard: usize) {
        self.lives[shard] += 1;
        self.is_applying[shard] = false;
    }

    fn calm(&mut self) {
        self.is_calm = true;
        self.network.calm();
        self.paused_until = [Time(0); MACHINES];
    }
}

fn machine_of(who: Address) -> usize {
    match who {
        Address::Shard(shard) => shard.0 as usize,
        Address::Oracle => ORACLE,
        Address::Coordinator(TxnId(number)) | Address::Recoverer(number) => {
            FIRST_CLIENT + number as usize % (MACHINES - FIRST_CLIENT)
        }
    }
}
