//! The steps of a program, and the program of a seed.

use std::time::Duration;

use env::SeededRandom;

/// An ordered keyspace and a hashed one.
pub(super) const KEYSPACES: [&str; 2] = ["default", "hashed"];
pub(super) const BUCKETS: u32 = 4;

/// Few, so that transactions meet. Some have no other key between them.
pub(super) const KEYS: &[&str] =
    &["", "\0", "a", "a\0", "ab", "b", "c", "d", "e", "f", "g", "\x7f"];

/// Number of transactions that are open at once, and of snapshots.
pub(super) const SLOTS: usize = 3;

/// Number of rows of [`Step::Fill`].
pub(super) const FILLED: usize = 150;

/// A lifetime that does not end during a test.
pub(super) const LONG_LIFETIME: Duration = Duration::from_secs(100_000);

const STEPS: usize = 150;

/// Number of steps of each client that runs beside others.
const CLIENT_STEPS: usize = 30;

/// The position of a keyspace, and a key.
pub(super) type Key = (usize, &'static str);

/// The position of a keyspace, a start and an end.
pub(super) type Keys = (usize, &'static str, Option<&'static str>);

#[derive(Debug, Clone, Copy)]
pub(super) enum Value {
    Number(u64),
    /// Cannot be added to.
    Word,
    Empty,
    /// Two of these fill a page of rows.
    Long,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Scan {
    pub(super) keys: Keys,
    pub(super) is_reverse: bool,
    pub(super) has_values: bool,
    pub(super) limit: Option<usize>,
    /// It is dropped after this many rows.
    pub(super) taken: usize,
}

/// What a transaction and a batch can both do.
#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Get(Key),
    Scan(Scan),
    Put(Key, Value),
    Delete(Key),
    DeleteRange(Keys),
    Add(Key),
    /// In a transaction it writes the key if that is missing. A batch ends unless it is.
    IfMissing(Key),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Serializable,
    SnapshotIsolation,
    ReadOnly,
    /// Serializable, and its outcome is asked for after its commit.
    Named,
}

/// A call of a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) enum Call {
    Do(Operation),
    SetLifetime(Key, Duration),
    Lock(Key),
    LockRange(Keys),
    Savepoint,
    /// To the savepoint with this position, modulo their number.
    RollbackTo(usize),
    Check,
    Commit,
    Rollback,
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    Begin(usize, Kind),
    In(usize, Call),
    Get(Key),
    Put(Key, Value),
    Delete(Key),
    Lifetime(Key),
    Batch(Vec<Operation>),
    /// A whole transaction, whose first read chooses its timestamp.
    Transact(Vec<Call>),
    /// Writes more rows behind a key than a page of a scan has.
    Fill(Key),
    /// From now on the second keyspace is a new one, which is hashed or not.
    Create(bool),
    Snapshot(usize),
    /// A snapshot of so many commits ago, if the program has made them.
    Past(usize, usize),
    GetAt(usize, Key),
    ScanAt(usize, Scan),
    /// What has changed since a snapshot.
    Changes(usize, Keys),
    /// The commits since a snapshot, by a new watch.
    Watch(usize, Keys),
    /// Reads the watch that is open on a keyspace, and perhaps opens it anew at its position.
    Follow(usize, bool),
    /// Reads all rows, and the rest of those watches.
    End,
}

pub(super) fn pick<T: Clone>(random: &mut SeededRandom, items: &[T]) -> T {
    items[random.below(items.len() as u64) as usize].clone()
}

/// What a client does while others run. Each takes place at one timestamp.
#[derive(Debug, Clone)]
pub(super) enum Work {
    /// Begun anew after each conflict.
    Transaction(Vec<Call>),
    /// By `transact`, which takes locks of its own.
    Transact(Vec<Call>),
    Batch(Vec<Operation>),
    /// Of a new snapshot.
    Scans(Vec<Scan>),
}

struct Dice {
    random: SeededRandom,
    /// The chance of the hashed keyspace: programs that stay in one have more conflicts.
    hashed_per_mille: u64,
}

impl Dice {
    fn new(seed: u64) -> Dice {
        let mut random = SeededRandom::new(seed);
        Dice { hashed_per_mille: pick(&mut random, &[0, 0, 300, 1000]), random }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    fn key(&mut self) -> Key {
        (self.random.chance(self.hashed_per_mille).into(), pick(&mut self.random, KEYS))
    }

    fn keys(&mut self) -> Keys {
        let ((keyspace, one), (_, other)) = (self.key(), self.key());
        match self.below(10) {
            0 => (keyspace, one, Some(other)),
            1..4 => (keyspace, one, None),
            _ => (keyspace, one.min(other), Some(one.max(other))),
        }
    }

    fn value(&mut self) -> Value {
        match self.below(40) {
            0 => Value::Word,
            1 => Value::Empty,
            2..4 => Value::Long,
            _ => Value::Number(self.random.below(1000)),
        }
    }

    fn scan(&mut self) -> Scan {
        Scan {
            keys: self.keys(),
            is_reverse: self.random.chance(400),
            has_values: self.random.chance(800),
            limit: self.random.chance(400).then(|| self.below(4)),
            taken: match self.below(10) {
                0..3 => self.below(4),
                3..5 => self.below(2 * FILLED),
                _ => KEYS.len() * FILLED,
            },
        }
    }

    fn operation(&mut self) -> Operation {
        match self.below(16) {
            0..2 => Operation::Get(self.key()),
            2..6 => Operation::Scan(self.scan()),
            6..12 => Operation::Put(self.key(), self.value()),
            12 => Operation::Delete(self.key()),
            13 => Operation::DeleteRange(self.keys()),
            14 => Operation::Add(self.key()),
            _ => Operation::IfMissing(self.key()),
        }
    }

    fn call(&mut self) -> Call {
        match self.below(32) {
            0..2 => Call::SetLifetime(self.key(), LONG_LIFETIME),
            2..4 => Call::Lock(self.key()),
            4 => Call::LockRange(self.keys()),
            5..7 => Call::Savepoint,
            7 => Call::RollbackTo(self.below(4)),
            8 => Call::Check,
            9..15 => Call::Commit,
            15 => Call::Rollback,
            _ => Call::Do(self.operation()),
        }
    }

    /// Returns the calls of a transaction, with more locks, and with lifetimes that end soon.
    fn calls(&mut self) -> Vec<Call> {
        let call = |dice: &mut Dice| match dice.below(12) {
            0..2 => Call::Lock(dice.key()),
            2 => Call::SetLifetime(dice.key(), Duration::from_millis(dice.random.below(40))),
            _ => dice.call(),
        };
        (0..1 + self.below(6)).map(|_| call(self)).collect()
    }

    fn work(&mut self) -> Work {
        match self.below(10) {
            0..4 => Work::Transaction(self.calls()),
            4..6 => Work::Transact(self.calls()),
            6..9 => Work::Batch((0..1 + self.below(4)).map(|_| self.operation()).collect()),
            _ => Work::Scans((0..2).map(|_| self.scan()).collect()),
        }
    }

    fn step(&mut self, is_open: [bool; SLOTS]) -> Step {
        let slot = self.below(SLOTS);
        match self.below(42) {
            40 => match self.below(8) {
                0 => Step::Create(self.random.chance(500)),
                1..3 => Step::Fill(self.key()),
                _ => Step::Past(slot, self.below(6)),
            },
            41 => Step::Follow(self.key().0, self.random.chance(500)),
            0 => Step::Get(self.key()),
            1..3 => Step::Put(self.key(), self.value()),
            3 => Step::Delete(self.key()),
            4 => Step::Lifetime(self.key()),
            5..8 => Step::Batch((0..self.below(6)).map(|_| self.operation()).collect()),
            8 => Step::Snapshot(slot),
            9 => Step::GetAt(slot, self.key()),
            10 => Step::ScanAt(slot, self.scan()),
            11 => Step::Changes(slot, self.keys()),
            12 => Step::Watch(slot, self.keys()),
            13..15 => Step::Transact((0..self.below(6)).map(|_| self.call()).collect()),
            _ if is_open[slot] => Step::In(slot, self.call()),
            15..27 => Step::Begin(slot, Kind::Serializable),
            27..30 => Step::Begin(slot, Kind::Named),
            30..38 => Step::Begin(slot, Kind::SnapshotIsolation),
            _ => Step::Begin(slot, Kind::ReadOnly),
        }
    }
}

/// Returns a program in which no call has to wait for a later one: while a transaction has locks,
/// nothing else locks or commits.
pub(super) fn program(seed: u64) -> Vec<Step> {
    let mut dice = Dice::new(seed);
    let (mut steps, mut is_open, mut holder) = (Vec::new(), [false; SLOTS], None);
    let mut written: [Vec<Key>; SLOTS] = Default::default();
    while steps.len() < STEPS {
        let step = dice.step(is_open);
        match step {
            Step::In(slot, Call::Lock(_) | Call::LockRange(_) | Call::Commit)
                if holder.is_some_and(|holder| holder != slot) =>
            {
                continue;
            }
            Step::Put(..)
            | Step::Delete(_)
            | Step::Batch(_)
            | Step::Transact(_)
            | Step::Fill(_)
                if holder.is_some() =>
            {
                continue;
            }
            // Only a server takes this for a read.
            Step::In(slot, Call::Lock(key)) if written[slot].contains(&key) => continue,
            Step::In(slot, Call::Do(Operation::Put(key, _) | Operation::Delete(key))) => {
                written[slot].push(key);
            }
            Step::In(slot, Call::Lock(_) | Call::LockRange(_)) => holder = Some(slot),
            Step::In(slot, Call::Commit | Call::Rollback) => {
                (is_open[slot], written[slot]) = (false, Vec::new());
                holder.take_if(|holder| *holder == slot);
            }
            Step::Begin(slot, _) => is_open[slot] = true,
            _ => {}
        }
        steps.push(step);
    }
    steps
}

/// Returns the programs of clients that run at once, and wait for each other's locks.
pub(super) fn programs_of_clients(seed: u64, clients: usize) -> Vec<Vec<Work>> {
    let mut dice = Dice::new(seed);
    (0..clients).map(|_| (0..CLIENT_STEPS).map(|_| dice.work()).collect()).collect()
}
