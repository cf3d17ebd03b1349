//! The replica's part in the recovery of its group ([`crate::recovery`]).

use std::collections::{BTreeMap, BTreeSet};

use base::{Gap, KeyRange, KeyspaceId, Timestamp, key};
use bytes::Bytes;
use raft::{Config, LogIndex, Payload};
use storage::Visit;
use storage::memtable::Direction;

use super::Replica;
use crate::command::{Body, Command, Write};
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::recovery::{Copy, Forced, Replacement, Reshaping};
use crate::state::{ReplicaState, TxnId};
use crate::version::GAPS;

/// Rows of the catalogue that begin with this are no names of keyspaces, except for that of the
/// lifetimes of keys.
const NO_NAME: &[u8] = b"/";

/// What the log of a replica changes once all of it is applied.
struct End {
    last_ts: Timestamp,
    ceiling: Timestamp,
    /// The first split: what was written to the other keys after it is in another log.
    split_ts: Option<Timestamp>,
    /// The promises that are still open, and since when. Their transactions may have committed.
    promises: BTreeMap<TxnId, Timestamp>,
    epoch: u64,
    keys: KeyRange,
    /// The rows of the catalogue that it writes.
    catalogue: Vec<Write>,
    /// The keyspaces that it writes to, or has promised to.
    keyspaces: BTreeSet<u32>,
    /// The split or merge with which it ends, and its entry, unless that is known to be committed.
    reshaping: Option<(LogIndex, Reshaping)>,
}

fn keyspaces_of(writes: &[Write]) -> impl Iterator<Item = u32> {
    let all = writes.iter().filter_map(|(row, _)| key::decode(row)).map(|(of, _)| of);
    all.filter(|of| *of != KeyspaceId::CATALOGUE).map(|of| of.0)
}

impl Replica {
    /// Describes the replica for a plan.
    pub(crate) fn survey(&self) -> Copy {
        let End { last_ts, split_ts, promises, keys, epoch, reshaping, .. } = self.end_of_log();
        let unsure = promises.values().map(|since| since.prev()).chain(split_ts);
        // A node that has just joined is not blank, because it knows some of the voters.
        let has_data = !self.state.is_blank() && self.raft.last().index > LogIndex(0);
        let if_there = |keys: KeyRange| if has_data { keys } else { KeyRange::new("", "") };
        let config = self.raft.current_config().1;
        Copy {
            replica: self.id,
            has_data,
            is_led: self.is_led(),
            is_damaged: false,
            keys: if_there(self.state.keys.clone()),
            keys_left: if_there(keys),
            epoch,
            term: self.raft.term(),
            last: self.raft.last(),
            config: if has_data { (**config).clone() } else { Config::default() },
            complete_until: unsure.fold(last_ts, Timestamp::min),
            unfinished: (promises.len() + self.state.unfinished.len()) as u64,
            reshaping: reshaping.map(|(_, reshaping)| reshaping),
            is_undone: false,
        }
    }

    /// Makes this replica the only voter of its group. Repeating it changes nothing.
    pub(crate) fn force(&mut self, forced: &Forced, out: &mut Vec<Output>) -> Result<(), String> {
        if self.raft.term() >= forced.term {
            return Ok(());
        }
        let Forced { term, config, time, keyspaces, named, epoch, .. } = forced.clone();
        let End { epoch: last_epoch, last_ts, reshaping, .. } = self.end_of_log();
        let without = reshaping.filter(|(_, before)| before.epoch == epoch).map(|(index, _)| index);
        if without.is_none() && last_epoch != epoch {
            return Err("it was split or merged since the plan was made: make a new one".into());
        }
        let until = time.max(last_ts).max(Timestamp::from_parts(self.wall_ms, 0)).next();
        let mut bodies = Vec::new();
        if self.state.version >= GAPS {
            bodies.push(Body::Recovered(Gap { after: self.survey().complete_until, until }));
        }
        if self.group == FIRST_GROUP {
            // The next leader issues what lies above the ceiling.
            let ts = until.next();
            bodies.insert(0, Body::Ceiling { ts });
            let writes = self.new_names(&keyspaces, &named);
            if !writes.is_empty() {
                bodies.push(Body::Commit { ts, writes });
            }
        }
        let commands = bodies.into_iter().map(|body| Command { epoch, term, body }.encode());
        let commands = commands.collect();
        self.raft_step(raft::Input::Force { term, config, without, commands });
        let refused = self.raft_out.iter().find_map(|output| match output {
            raft::Output::Refused(reason) => Some(reason.to_string()),
            _ => None,
        });
        self.settle(out);
        refused.map_or(Ok(()), Err)
    }

    /// Returns the state of an empty group in place of lost keys; `None` if this replica of the
    /// first group knows of no split.
    pub(crate) fn state_in_place_of(
        &self,
        keys: &KeyRange,
        how: &Replacement,
    ) -> Option<ReplicaState> {
        self.state.in_place_of(keys, how)
    }

    /// Looks through the entries that are not applied.
    fn end_of_log(&self) -> End {
        let state = &self.state;
        let mut end = End {
            last_ts: state.last_ts,
            ceiling: state.ceiling,
            split_ts: None,
            promises: state.promises.iter().map(|(txn, (since, _))| (*txn, *since)).collect(),
            epoch: state.epoch,
            keys: state.keys.clone(),
            catalogue: Vec::new(),
            keyspaces: state.promises.values().flat_map(|it| keyspaces_of(&it.1.writes)).collect(),
            reshaping: None,
        };
        let mut next = state.applied.index.next();
        let mut pieces = state.pieces.clone();
        while let Some(entry) = self.raft.entry(next) {
            next = LogIndex(next.0 + 1);
            let Payload::Command(bytes) = &entry.payload else {
                match entry.payload {
                    Payload::Empty => pieces.clear(),
                    _ => end.reshaping = None,
                }
                continue;
            };
            // What cannot be decoded stops the replica when it is applied.
            let Ok(mut command) = Command::decode(bytes) else { continue };
            if let Body::Piece { at, len, bytes } = command.body {
                let Ok(Some(whole)) = pieces.add(at, len, bytes) else { continue };
                let Ok(whole) = Command::decode(&whole) else { continue };
                command = whole;
            }
            match command.body {
                Body::Split { ts, group: other, .. } | Body::Absorb { ts, group: other, .. } => {
                    let before = Reshaping { other, ts, keys: end.keys.clone(), epoch: end.epoch };
                    let is_unsure = entry.index > self.raft.commit_index();
                    end.reshaping = is_unsure.then_some((entry.index, before));
                }
                // The leader had applied the one before.
                _ if command.body.ordered_at().is_some() => end.reshaping = None,
                _ => {}
            }
            match &command.body {
                Body::Commit { writes, .. } => end.keyspaces.extend(keyspaces_of(writes)),
                Body::Promise { ts, part } => {
                    end.keyspaces.extend(keyspaces_of(&part.writes));
                    end.promises.insert(part.txn, *ts);
                }
                Body::Ceiling { ts } => end.ceiling = end.ceiling.max(*ts),
                Body::End { txn, .. } => _ = end.promises.remove(txn),
                Body::Split { ts, at, .. } => {
                    end.split_ts.get_or_insert(*ts);
                    end.epoch += 1;
                    end.keys.end = Some(at.clone());
                }
                Body::Absorb { right, .. } => {
                    end.epoch = end.epoch.max(right.epoch) + 1;
                    end.keys.end.clone_from(&right.keys.end);
                }
                _ => {}
            }
            end.last_ts = end.last_ts.max(command.body.ordered_at().unwrap_or_default());
            if let Body::Commit { writes, .. } = command.body {
                let is_name = |(row, _): &Write| {
                    key::decode(row).is_some_and(|(of, _)| of == KeyspaceId::CATALOGUE)
                };
                end.catalogue.extend(writes.into_iter().filter(is_name));
            }
        }
        end
    }

    /// Returns the keyspaces that may get rows from its log or its promises.
    pub(crate) fn keyspaces_to_come(&self) -> BTreeSet<u32> {
        self.end_of_log().keyspaces
    }

    /// Returns a timestamp above which it knows of none that was issued.
    pub(crate) fn newest_known(&self) -> Timestamp {
        let End { last_ts, ceiling, .. } = self.end_of_log();
        ceiling.max(last_ts).max(self.known_time())
    }

    /// Returns the names and numbers of all keyspaces, also those that are not applied yet. Only
    /// the first group has them.
    pub(crate) fn keyspace_names(&self) -> storage::Result<BTreeMap<String, u32>> {
        let mut names = BTreeMap::new();
        let mut add = |row: &[u8], value: &[u8]| {
            if let Some((_, name)) = key::decode(row)
                && let Some(KeyspaceId(number)) = KeyspaceId::of_entry(value)
                && (name == key::LIFETIMES.as_bytes() || !name.starts_with(NO_NAME))
            {
                names.insert(String::from_utf8_lossy(name).into_owned(), number);
            }
        };
        let rows = KeyspaceId::CATALOGUE.range(&KeyRange::all());
        self.pin_all().rows(rows, Direction::Forward).visit(|row, _, value| {
            add(row, value);
            Visit::Next
        })?;
        for (row, value) in self.end_of_log().catalogue {
            value.iter().for_each(|value| add(&row, value));
        }
        Ok(names)
    }

    /// Returns the rows that give names to those keyspaces that have lost theirs. Damage must not
    /// stop it, since the lost nodes are given up by now: then it goes by those that other nodes
    /// have `named`, if any.
    fn new_names(&self, keyspaces: &[u32], named: &[u32]) -> Vec<Write> {
        let (named, names): (BTreeSet<_>, _) = match self.keyspace_names() {
            Ok(names) => (names.values().copied().collect(), names),
            Err(_) if named.is_empty() => return Vec::new(),
            Err(_) => (named.iter().copied().collect(), BTreeMap::new()),
        };
        let nameless = keyspaces.iter().filter(|number| !named.contains(number));
        let row = |number: &u32| {
            let id = KeyspaceId(*number);
            let mut name = format!("lost-{}", id.number());
            while names.contains_key(&name) {
                name.push('-');
            }
            let row = KeyspaceId::CATALOGUE.encode(name.as_bytes());
            (Bytes::from(row), Some(id.entry().into()))
        };
        let mut rows: Vec<Write> = nameless.map(row).collect();
        rows.sort();
        rows
    }
}
