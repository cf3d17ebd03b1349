//! The replicated state of a shard, and what each entry of its log does to it.
//!
//! Applying decides nothing: the leader has checked an entry before it proposes it.

use std::collections::{BTreeMap, BTreeSet};

use super::Ts;
use super::keys::{KEYS, Key, Keys};
use super::message::{Name, Outcome, Part, Rows};
use super::mutant::Mutant;
use super::watch::Fact;

/// An entry of the log. Each has a timestamp, and they rise.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entry {
    /// The versions and the record of a transaction, at the entry's timestamp.
    Commit(Part),
    /// The part can commit at the entry's timestamp, or at any later one.
    Promise(Part),
    End(Name, Outcome),
    /// The part of this transaction is never promised at once.
    Refuse(Name),
    /// The record "aborted".
    Abort(Name),
    Finished(Name),
    /// A new watermark.
    Collect(Ts),
    /// These keys go to a new shard.
    Split(Keys),
}

/// A commit of which other shards may still have promises.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unfinished {
    pub(super) ts: Ts,
    anchor: Key,
    /// A key of each other part.
    pub(super) others: Keys,
}

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) keys: Keys,
    /// The timestamp of the last entry.
    pub(super) last_ts: Ts,
    versions: Vec<(Key, Ts)>,
    /// The parts that are promised, and since when.
    pub(super) promises: BTreeMap<Name, (Ts, Part)>,
    pub(super) refused: BTreeSet<Name>,
    /// A split copies all records: a question finds its shard by the anchor, so those of the other
    /// half are never read.
    pub(super) records: BTreeMap<Name, Outcome>,
    pub(super) unfinished: BTreeMap<Name, Unfinished>,
    /// Reads below it are refused, and so are names that start below it.
    pub(super) watermark: Ts,
}

impl State {
    pub(super) fn new(keys: Keys) -> State {
        State { keys, ..State::default() }
    }

    /// Returns the newest version of a key at or below a timestamp; 0 if it has none.
    pub(super) fn version(&self, key: Key, ts: Ts) -> Ts {
        let versions = self.versions.iter().filter(|(of, at)| *of == key && *at <= ts);
        versions.map(|(_, at)| *at).max().unwrap_or(0)
    }

    pub(super) fn rows(&self, keys: Keys, ts: Ts) -> Rows {
        let mut versions = [0; KEYS];
        keys.iter().for_each(|key| versions[key] = self.version(key, ts));
        Rows { keys, ts, versions }
    }

    /// Returns true if one of the keys was written after a timestamp.
    pub(super) fn has_changed(&self, keys: Keys, ts: Ts) -> bool {
        self.versions.iter().any(|(key, at)| keys.has(*key) && *at > ts)
    }

    /// Returns true if a promise may still write one of the keys at or below a timestamp.
    pub(super) fn is_unsettled(&self, keys: Keys, ts: Ts) -> bool {
        self.promises.values().any(|(since, part)| *since <= ts && part.writes.meets(keys))
    }

    /// Applies an entry. Returns what it has done, for the invariants.
    pub(super) fn apply(&mut self, ts: Ts, entry: Entry, mutant: Option<Mutant>) -> Option<Fact> {
        self.last_ts = ts;
        match entry {
            Entry::Commit(part) => return Some(self.write(part, ts)),
            Entry::Promise(part) => _ = self.promises.insert(part.name, (ts, part)),
            Entry::End(name, outcome) => return self.end(name, outcome, mutant),
            Entry::Refuse(name) => _ = self.refused.insert(name),
            Entry::Abort(name) => _ = self.records.insert(name, Outcome::Aborted),
            Entry::Finished(name) => _ = self.unfinished.remove(&name),
            Entry::Collect(watermark) => self.collect(watermark),
            Entry::Split(right) => self.keep(self.keys - right),
        }
        None
    }

    fn end(&mut self, name: Name, outcome: Outcome, mutant: Option<Mutant>) -> Option<Fact> {
        let (since, part) = self.promises.remove(&name)?;
        match outcome {
            Outcome::Committed(ts) if ts >= since || mutant == Some(Mutant::LatePromiseWrites) => {
                Some(self.write(part, ts))
            }
            // A transaction commits after all its promises. So a late message has made this one
            // again, and the versions are there.
            Outcome::Committed(_) => Some(Fact::Event("late promises")),
            Outcome::Aborted => {
                if part.has_record() {
                    self.records.insert(name, Outcome::Aborted);
                }
                Some(Fact::Dropped { name, since })
            }
        }
    }

    fn write(&mut self, part: Part, ts: Ts) -> Fact {
        let Part { name, anchor, writes, others, .. } = part;
        self.versions.extend(writes.iter().map(|key| (key, ts)));
        if part.has_record() {
            self.records.insert(name, Outcome::Committed(ts));
        }
        if !others.is_empty() {
            self.unfinished.insert(name, Unfinished { ts, anchor, others });
        }
        Fact::Wrote { name, keys: writes, ts }
    }

    /// Removes the versions that no read from the watermark on can see, and expired records.
    fn collect(&mut self, watermark: Ts) {
        self.watermark = watermark;
        let oldest = self.rows(self.keys, watermark).versions;
        self.versions.retain(|(key, ts)| *ts >= oldest[*key]);
        self.records.retain(|name, _| name.start >= watermark);
    }

    /// Makes this the state of one half of a split.
    pub(super) fn keep(&mut self, keys: Keys) {
        self.keys = keys;
        self.versions.retain(|(key, _)| keys.has(*key));
        self.unfinished.retain(|_, unfinished| keys.has(unfinished.anchor));
        // Only a mutant has promises here.
        self.promises.retain(|_, (_, part)| keys.has(part.keys().first()));
    }
}
