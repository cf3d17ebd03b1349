//! The judge checks the invariants after each step, against a record of everything that nodes did.
//!
//! | name | what | when it is checked |
//! |---|---|---|
//! | I-R1 | a term has one leader, and each node one vote in it | a new leader; a vote leaves |
//! | I-R2 | an index and a term name one entry, and what is before it | a log has changed |
//! | I-R3 | a leader has what was committed, counts its own entries | a new leader; it commits |
//! | I-R4 | a committed entry never changes | a commit index has grown |
//! | I-R5 | what a message promises is on the disk | a message leaves; a node has opened |
//! | I-R6 | one node has a lease; a read knows what was committed | each step; a read is answered |
//! | I-R7 | quorums commit, elect, and share a node with the last | a leader is new, or commits |
//! | I-S1 | what was applied durably is there after a crash | a node has opened |
//! | I-S2 | the same entries make the same state | an applied index has grown |
//! | I-S5 | what was durable is there after a crash | a node has opened |
//!
//! Some rules exist because breaking them loses data only once in very many worlds. There the judge
//! checks the rule itself: a vote given twice, an old entry that was counted, a change of voters in
//! one step.
//!
//! The judge counts quorums itself, without the code under test. It derives the content of a disk
//! from the work that the world executed (the `Ledger`), never from the node's own claims. I-S5 is
//! also checked for acknowledged writes, by the history checkers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft::{Config, Entry, HardState, LogIndex, Payload, Position, Raft, ReplicaId, Role, Term};

use super::clock::Time;
use super::digest;
use super::node::{Applied, Promise, Ticket};

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant, or of another failure such as `panic`.
    pub name: &'static str,
    /// What was observed.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(name: &'static str, detail: impl Into<String>) -> Violation {
        Violation { name, detail: detail.into() }
    }
}

/// I-S5, for the bytes of a log. A real node would take itself for an older copy, and join anew.
pub(crate) fn log_has_lasted(durable: u64, opened: u64) -> Verdict {
    match opened >= durable {
        true => Ok(()),
        false => {
            let detail = format!("a log was durable up to byte {durable}, and ends at {opened}");
            Err(Violation::new("I-S5", detail))
        }
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name, self.detail)
    }
}

pub(crate) type Verdict = Result<(), Violation>;

/// Returns a violation unless a condition holds. The text is only formatted in that case.
macro_rules! demand {
    ($holds:expr, $name:literal, $($words:tt)*) => {
        if !$holds {
            return Err(Violation::new($name, format!($($words)*)));
        }
    };
}

/// The judge's record of one node's log: a term for each index, from 1 on.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The replica. A node that has lost one and gets another begins a new ledger.
    replica: ReplicaId,
    /// The log in the node's memory.
    log: Vec<Term>,
    /// The log and the hard state that are certainly on its disk.
    durable: Vec<Term>,
    durable_state: HardState,
    /// The changes passed to the disk since then: the index where the log was cut, and the new
    /// terms.
    pending: VecDeque<Handed>,
    /// The first index that changed since the last disk work was requested.
    changed_from: Option<LogIndex>,
    snapshot: LogIndex,
    commit: LogIndex,
    applied: LogIndex,
    term: Term,
    led: Term,
    /// The configuration in force after the last step: it decides an election in the next one.
    config: Option<Arc<Config>>,
}

#[derive(Debug)]
struct Handed {
    ticket: Ticket,
    hard_state: HardState,
    from: LogIndex,
    terms: Vec<Term>,
}

/// A committed entry: its term, its digest, and the term of the leader that committed it.
#[derive(Debug, Clone, Copy)]
struct Committed {
    term: Term,
    digest: u64,
    by: Term,
}

#[derive(Debug, Default)]
pub(crate) struct Judge {
    ledgers: Vec<Ledger>,
    leaders: BTreeMap<Term, ReplicaId>,
    /// The votes, by voter, and the end of each candidate's log.
    votes: BTreeMap<(Term, ReplicaId), ReplicaId>,
    candidates: BTreeMap<(Term, ReplicaId), Position>,
    /// Every entry that was ever in a log, by position: the term before it, and a digest of its
    /// content.
    written: BTreeMap<Position, (Term, u64)>,
    /// The configurations among these entries.
    configs: BTreeMap<Position, Arc<Config>>,
    founders: Config,
    committed: Vec<Committed>,
    /// The digest of the state after each index for which a node reported it.
    states: BTreeMap<LogIndex, u64>,
    pub(crate) elections: u64,
    /// When the group was split off, and the index at which it began. A node that forgets so much
    /// gets it again from the group before.
    pub(crate) began_at: Time,
    begins_at: LogIndex,
}

impl Judge {
    pub(crate) fn new(founders: &[u64]) -> Judge {
        Judge { founders: Config::new(founders, &[]), ..Judge::default() }
    }

    /// Returns the judge of a group that was split off. Its first entry is the split.
    pub(crate) fn of_split(nodes: usize, now: Time, first: Position, config: &Config) -> Judge {
        let known = Committed { term: first.term, digest: 0, by: first.term };
        Judge {
            founders: config.clone(),
            began_at: now,
            begins_at: first.index,
            committed: vec![known; first.index.0 as usize],
            ledgers: (0..nodes).map(|_| Ledger::default()).collect(),
            ..Judge::default()
        }
    }

    pub(crate) fn add_node(&mut self) {
        self.ledgers.push(Ledger::default());
    }

    /// A node has a replica that it has not had before, with nothing but the state of the group.
    fn joined(&mut self, node: usize, raft: &Raft, applied: Applied) {
        let base = raft.base().index;
        let log: Vec<Term> =
            self.committed.iter().take(base.0 as usize).map(|entry| entry.term).collect();
        self.ledgers[node] = Ledger {
            replica: raft.id(),
            durable: log.clone(),
            log,
            snapshot: if base > self.begins_at { base } else { LogIndex(0) },
            commit: base,
            applied: applied.index,
            ..Ledger::default()
        };
    }

    /// I-S5: a node opens without a replica of the group. That is right if the replica had promised
    /// nothing, or was removed.
    pub(crate) fn opened_without(&mut self, node: usize) -> Verdict {
        let Ledger { replica, durable_state, .. } = std::mem::take(&mut self.ledgers[node]);
        let last = self.configs.range(..).rev().find(|(at, _)| {
            self.committed.get(at.index.0 as usize - 1).is_some_and(|known| known.term == at.term)
        });
        let config = last.map_or(&self.founders, |(_, config)| &**config);
        demand!(
            durable_state.vote.is_none() || !config.is_voter(replica),
            "I-S5",
            "replica {replica} has promised {durable_state:?}, and its node has forgotten it"
        );
        Ok(())
    }

    /// Returns the highest index that any node has committed.
    pub(crate) fn committed(&self) -> LogIndex {
        LogIndex(self.committed.len() as u64)
    }

    /// Checks a node after a step.
    pub(crate) fn stepped(&mut self, node: usize, raft: &Raft, applied: Applied) -> Verdict {
        if self.ledgers[node].replica != raft.id() {
            self.joined(node, raft, applied);
        }
        let last = raft.last();
        let ledger = &self.ledgers[node];
        let known_last = ledger.log.last().copied().unwrap_or_default();
        if (known_last, ledger.log.len() as u64) != (last.term, last.index.0) {
            self.log_changed(node, raft)?;
        }
        let leads = raft.role() == Role::Leader;
        let has_led = leads && self.ledgers[node].led == raft.term();
        self.ledgers[node].term = raft.term();
        if leads && !has_led {
            self.led(node, raft)?;
        }
        if raft.commit_index() > self.ledgers[node].commit {
            self.commit_grew(node, raft, has_led)?;
        }
        if applied.index > self.ledgers[node].applied {
            self.ledgers[node].applied = applied.index;
            self.applied_grew(raft, applied)?;
        }
        let (_, config) = raft.current_config();
        let known = &mut self.ledgers[node].config;
        if !known.as_ref().is_some_and(|known| Arc::ptr_eq(known, config)) {
            *known = Some(Arc::clone(config));
        }
        Ok(())
    }

    /// I-R2, by induction: entries with the same index and term have the same content in each log,
    /// and so have the entries before them.
    fn log_changed(&mut self, node: usize, raft: &Raft) -> Verdict {
        let (base, last) = (raft.base(), raft.last());
        let ledger = &mut self.ledgers[node];
        let term_at = |index: u64| raft.entry(LogIndex(index)).map(|entry| entry.term);
        let mut common = (ledger.log.len() as u64).min(last.index.0);
        while common > base.index.0 && term_at(common) != Some(ledger.log[common as usize - 1]) {
            common -= 1;
        }
        if common <= base.index.0 {
            // Behind a snapshot: the entries that it replaces are committed.
            let is_other =
                ledger.log.get((base.index.0 as usize).wrapping_sub(1)) != Some(&base.term);
            common = base.index.0;
            if base.index.0 > 0 && is_other {
                let known = self.committed.get(..common as usize);
                let Some(known) = known else {
                    let id = raft.id();
                    return Err(Violation::new(
                        "I-R4",
                        format!("{id} has a snapshot of more than is committed"),
                    ));
                };
                ledger.log.clear();
                ledger.log.extend(known.iter().map(|entry| entry.term));
            }
        }
        ledger.log.truncate(common as usize);
        let from = LogIndex(common + 1);
        ledger.changed_from = Some(ledger.changed_from.map_or(from, |before| before.min(from)));
        for index in common + 1..=last.index.0 {
            let entry = raft.entry(LogIndex(index)).expect("a log has no gaps");
            let before = self.ledgers[node].log.last().copied().unwrap_or_default();
            self.ledgers[node].log.push(entry.term);
            let said = (before, digest_of(entry));
            let first = *self.written.entry(entry.position()).or_insert(said);
            demand!(
                first == said,
                "I-R2",
                "two logs differ at or before {index} of term {}, one of them at {}",
                entry.term,
                raft.id()
            );
            if let Payload::Config(config) = &entry.payload {
                self.configs.insert(entry.position(), Arc::clone(config));
                if raft.role() == Role::Leader && entry.term == raft.term() {
                    self.config_appended(node, raft, entry.position(), config)?;
                }
            }
        }
        Ok(())
    }

    /// I-R7: a leader has appended a configuration. Joint consensus requires that the previous
    /// configuration is committed, that an entry of the leader's own term is committed, and that
    /// the voters change by way of a joint configuration.
    fn config_appended(&self, node: usize, raft: &Raft, at: Position, config: &Config) -> Verdict {
        let log = &self.ledgers[node].log;
        let known = |index: u64| {
            let position = Position { term: log[index as usize - 1], index: LogIndex(index) };
            self.configs.get(&position).map(|config| (index, &**config))
        };
        let before = (1..at.index.0).rev().find_map(known);
        let (index, before) = before.unwrap_or((0, &self.founders));
        let is_step = if config.is_joint() {
            !before.is_joint() && config.outgoing == before.voters
        } else {
            config.voters == before.voters
        };
        let id = raft.id();
        demand!(
            is_step,
            "I-R7",
            "{id} goes from the voters {:?} to {:?} at {} in one step",
            before.voters,
            config.voters,
            at.index
        );
        demand!(
            index <= raft.commit_index().0,
            "I-R7",
            "{id} changes the configuration at {}, and the one at {index} is not committed",
            at.index
        );
        Ok(())
    }

    /// I-R1, I-R3.
    fn led(&mut self, node: usize, raft: &Raft) -> Verdict {
        let (id, term) = (raft.id(), raft.term());
        self.ledgers[node].led = term;
        self.elections += 1;
        let first = *self.leaders.entry(term).or_insert(id);
        demand!(first == id, "I-R1", "{first} and {id} lead in term {term}");
        let config = self.ledgers[node].config.as_ref().unwrap_or_else(|| raft.current_config().1);
        let votes = |voter: ReplicaId| voter == id || self.votes.get(&(term, voter)) == Some(&id);
        demand!(
            has_quorum(config, votes),
            "I-R7",
            "{id} leads in term {term} without the votes of a quorum of {:?} and {:?}",
            config.voters,
            config.outgoing
        );
        let earlier = self.committed.iter().rposition(|entry| entry.by < term);
        if let Some(at) = earlier {
            let has = self.ledgers[node].log.get(at) == Some(&self.committed[at].term);
            demand!(
                has,
                "I-R3",
                "{id} leads in term {term} without the committed entry {}",
                at + 1
            );
        }
        Ok(())
    }

    /// I-R4, I-R7.
    fn commit_grew(&mut self, node: usize, raft: &Raft, has_led: bool) -> Verdict {
        let (id, upto) = (raft.id(), raft.commit_index());
        let from = self.ledgers[node].commit.max(raft.base().index);
        let known = self.committed();
        self.ledgers[node].commit = upto;
        // The node may have learned that entries are committed, and compacted them, in one step.
        for index in self.committed().0 + 1..=raft.base().index.0.min(upto.0) {
            let term = self.ledgers[node].log.get(index as usize - 1).copied();
            let written = term.and_then(|term| {
                self.written
                    .get(&Position { term, index: LogIndex(index) })
                    .map(|(_, it)| (term, *it))
            });
            let Some((term, digest)) = written else {
                let detail = format!("{id} has a snapshot of more than is committed");
                return Err(Violation::new("I-R4", detail));
            };
            self.committed.push(Committed { term, digest, by: raft.term() });
        }
        for index in from.0 + 1..=upto.0 {
            let entry = raft.entry(LogIndex(index)).expect("what is committed is there");
            let now = Committed { term: entry.term, digest: digest_of(entry), by: raft.term() };
            match self.committed.get(index as usize - 1) {
                Some(first) => demand!(
                    (first.term, first.digest) == (now.term, now.digest),
                    "I-R4",
                    "entry {index} was committed in term {} and is one of term {} at {id}",
                    first.term,
                    now.term
                ),
                None => self.committed.push(now),
            }
        }
        if raft.role() == Role::Leader {
            let term = self.committed.get(upto.0 as usize - 1).map(|entry| entry.term);
            // Raft §5.4.2. Without it I-R3 fails, but only once in very many worlds. A new leader
            // may have learned of the commit before its election.
            demand!(
                !has_led || term == Some(raft.term()),
                "I-R3",
                "{id} counts {upto} as committed, which is of an older term than {}",
                raft.term()
            );
            let (since, config) = raft.current_config();
            // It may have appended another configuration after the commit, in the same step.
            let before = self.ledgers[node].config.as_ref().filter(|_| since > upto);
            if before.is_none_or(|before| self.reached_quorum(id, upto, term, before).is_err()) {
                self.reached_quorum(id, upto, term, config)?;
            }
            // A leader that has committed a joint configuration may have left it in the same step.
            // An earlier leader may have committed it, too.
            for entry in
                (from.max(known).0 + 1..=upto.0).filter_map(|index| raft.entry(LogIndex(index)))
            {
                if let Payload::Config(config) = &entry.payload
                    && config.is_joint()
                {
                    self.reached_quorum(id, entry.index, Some(entry.term), config)?;
                }
            }
        }
        Ok(())
    }

    fn reached_quorum(
        &self,
        leader: ReplicaId,
        index: LogIndex,
        term: Option<Term>,
        config: &Config,
    ) -> Verdict {
        let has = |id: ReplicaId| {
            let ledger = self.ledgers.get(machine_of(id));
            ledger.is_some_and(|ledger| ledger.replica == id && ledger.has(index, term))
        };
        demand!(
            has_quorum(config, has),
            "I-R7",
            "{leader} committed {index} and no quorum of {:?} and {:?} has it",
            config.voters,
            config.outgoing
        );
        Ok(())
    }

    /// I-S2.
    fn applied_grew(&mut self, raft: &Raft, applied: Applied) -> Verdict {
        let id = raft.id();
        let Applied { index, digest } = applied;
        demand!(index <= self.committed(), "I-S2", "{id} applied {index}, which is not committed");
        if let Some(digest) = digest {
            let first = *self.states.entry(index).or_insert(digest);
            demand!(
                first == digest,
                "I-S2",
                "after entry {index} {id} has another state than others"
            );
        }
        Ok(())
    }

    /// I-R6: a read has to include everything that was committed when it was requested.
    pub(crate) fn answered_read(
        &self,
        raft: &Raft,
        asked_at: LogIndex,
        applied: LogIndex,
    ) -> Verdict {
        demand!(
            applied >= asked_at,
            "I-R6",
            "{} answers a read as of {applied}, and {asked_at} was committed when it came",
            raft.id()
        );
        Ok(())
    }

    /// The power has failed within a step. If that has replaced entries, a flush in the same step
    /// may have made the new ones durable.
    pub(crate) fn interrupted(&mut self, node: usize, raft: &Raft) {
        let Some(ledger) = self.ledgers.get_mut(node) else { return };
        let mut known = (1..).map(LogIndex).zip(&ledger.log);
        let replaced = known.find(|(at, term)| raft.entry(*at).is_some_and(|it| it.term != **term));
        ledger.changed_from =
            replaced.map(|(at, _)| at).into_iter().chain(ledger.changed_from).min();
    }

    /// The node has requested disk work for all its changes.
    pub(crate) fn handed(&mut self, node: usize, ticket: Ticket, raft: &Raft) {
        let ledger = &mut self.ledgers[node];
        let end = LogIndex(ledger.log.len() as u64 + 1);
        let from = ledger.changed_from.take().unwrap_or(end);
        let terms = ledger.log[(from.0 as usize - 1).min(ledger.log.len())..].to_vec();
        let hard_state = raft.hard_state();
        ledger.pending.push_back(Handed { ticket, hard_state, from, terms });
    }

    /// The disk has completed all work up to a ticket.
    pub(crate) fn written(&mut self, node: usize, ticket: Ticket, snapshot: LogIndex) {
        let ledger = &mut self.ledgers[node];
        while ledger.pending.front().is_some_and(|handed| handed.ticket <= ticket) {
            let Some(Handed { hard_state, from, terms, .. }) = ledger.pending.pop_front() else {
                return;
            };
            ledger.durable.truncate(from.0 as usize - 1);
            // Behind a snapshot: the entries that it replaces are durable with it.
            let gap = ledger.durable.len()..from.0 as usize - 1;
            let known = self.committed.get(gap).unwrap_or_default();
            ledger.durable.extend(known.iter().map(|entry| entry.term));
            ledger.durable.extend(terms);
            ledger.durable_state = hard_state;
        }
        ledger.snapshot = ledger.snapshot.max(snapshot);
    }

    /// I-R5: what a message promises is on the disk of its sender.
    pub(crate) fn sent(&mut self, node: usize, promise: Promise, snapshot: LogIndex) -> Verdict {
        let ledger = &mut self.ledgers[node];
        ledger.snapshot = ledger.snapshot.max(snapshot);
        let (id, state) = (ledger.replica, ledger.durable_state);
        let voted = |term, who| state.term > term || state.term == term && state.vote == Some(who);
        match promise {
            Promise::Nothing => {}
            Promise::Vote { term, candidate } => {
                let first = *self.votes.entry((term, id)).or_insert(candidate);
                demand!(
                    first == candidate,
                    "I-R1",
                    "{id} votes for {first} and {candidate} in term {term}"
                );
                // Raft §5.4.1. Entries of this very term came from the candidate, which other votes
                // elected. If another node leads, the log may have grown since the vote was given,
                // because the vote is only sent once it is durable. Such a vote elects no leader.
                let leads_another = self.leaders.get(&term).is_some_and(|it| *it != candidate);
                let older = ledger.log.partition_point(|at| *at < term);
                let mine = (older.checked_sub(1).map(|at| ledger.log[at]), older as u64);
                let its = self.candidates.get(&(term, candidate));
                demand!(
                    leads_another || its.is_none_or(|its| mine <= (Some(its.term), its.index.0)),
                    "I-R3",
                    "{id} votes in term {term} for {candidate}, whose log {its:?} is behind its own"
                );
                demand!(
                    voted(term, candidate),
                    "I-R5",
                    "{id} votes for {candidate} in term {term}, and its disk has {state:?}"
                );
            }
            Promise::Candidacy { term, last } => {
                let first = *self.votes.entry((term, id)).or_insert(id);
                demand!(
                    first == id,
                    "I-R1",
                    "{id} voted for {first} in term {term} and stands in it"
                );
                self.candidates.insert((term, id), last);
                demand!(
                    voted(term, id),
                    "I-R5",
                    "{id} asks for votes in term {term}, and its disk has {state:?}"
                );
                demand!(
                    last.index <= self.begins_at || ledger.has(last.index, Some(last.term)),
                    "I-R5",
                    "{id} asks for votes with a log up to {last:?}, which its disk does not have"
                );
            }
            Promise::Log { term, matched } => {
                let at = ledger.log.get((matched.0 as usize).wrapping_sub(1)).copied();
                demand!(
                    state.term >= term,
                    "I-R5",
                    "{id} acknowledges in term {term}, and its disk has {state:?}"
                );
                demand!(
                    matched <= self.begins_at || ledger.has(matched, at),
                    "I-R5",
                    "{id} acknowledges {matched}, which its disk does not have"
                );
                // A leader's log only grows in its term, so it still has every entry acknowledged
                // to it.
                let leader = self.leaders.get(&term).map(|id| &self.ledgers[machine_of(*id)]);
                let leads = |leader: &&Ledger| leader.term == term && leader.led == term;
                if let Some(leader) = leader.filter(leads) {
                    demand!(
                        leader.log.get((matched.0 as usize).wrapping_sub(1)).copied() == at,
                        "I-R2",
                        "{id} acknowledges {matched} of its own log, and the leader has another"
                    );
                }
            }
        }
        Ok(())
    }

    /// I-R5, I-S1, I-S5: durable data is still there. From here on, the data found counts as
    /// durable. The exception is a disk that lost data which other nodes may rely on: its node is
    /// given up.
    pub(crate) fn opened(&mut self, node: usize, raft: &Raft, applied: Applied) -> Verdict {
        let known = self.ledgers[node].replica;
        if known.0 > 0 && known != raft.id() {
            self.joined(node, raft, applied);
        }
        self.found(node, raft, applied)?;
        let known = self.committed.len();
        let base = raft.base();
        let mut log: Vec<Term> = Vec::new();
        if base.index.0 as usize <= known {
            log.extend(self.committed[..base.index.0 as usize].iter().map(|entry| entry.term));
        } else {
            return Ok(());
        }
        let from = log.len() as u64;
        log.extend(
            (from + 1..=raft.last().index.0)
                .filter_map(|index| raft.entry(LogIndex(index)))
                .map(|entry| entry.term),
        );
        self.ledgers[node] = Ledger {
            replica: raft.id(),
            durable: log.clone(),
            log,
            durable_state: raft.hard_state(),
            snapshot: base.index,
            commit: base.index,
            applied: applied.index,
            ..Ledger::default()
        };
        if applied.index.0 > 0 { self.applied_grew(raft, applied) } else { Ok(()) }
    }

    fn found(&self, node: usize, raft: &Raft, applied: Applied) -> Verdict {
        let ledger = &self.ledgers[node];
        let (id, state, base) = (raft.id(), raft.hard_state(), raft.base());
        demand!(
            state.covers(&ledger.durable_state),
            "I-R5",
            "{id} had {:?} on its disk and opens with {state:?}",
            ledger.durable_state
        );
        demand!(
            applied.index >= ledger.snapshot,
            "I-S1",
            "{id} had applied {} durably and opens with {}",
            ledger.snapshot,
            applied.index
        );
        demand!(
            base.index <= self.committed(),
            "I-S1",
            "{id} opens with a snapshot of {}, which is not committed",
            base.index
        );
        // Entries that were about to be cut may be there or not.
        let cut = ledger.pending.iter().map(|handed| handed.from).chain(ledger.changed_from).min();
        let sure = cut.map_or(u64::MAX, |cut| cut.0 - 1).min(ledger.durable.len() as u64);
        if sure > base.index.0 {
            let was = ledger.durable[sure as usize - 1];
            let at_base = base.index.0.checked_sub(1).map(|at| ledger.durable[at as usize]);
            // A snapshot that does not continue the log replaces it.
            let is_replaced = at_base.is_some_and(|term| term != base.term);
            let is = raft.entry(LogIndex(sure)).map(|entry| entry.term);
            demand!(
                is_replaced || is == Some(was),
                "I-S5",
                "{id} had entry {sure} of term {was} on its disk and opens with {is:?}"
            );
        }
        Ok(())
    }
}

impl Ledger {
    /// Returns true if the effects of the entry at an index are durable, with this term.
    fn has(&self, index: LogIndex, term: Option<Term>) -> bool {
        if index <= self.snapshot {
            return true;
        }
        let found = self.durable.get(index.0 as usize - 1);
        found.is_some_and(|found| term.is_none_or(|term| term == *found))
    }
}

/// Returns the machine of a replica: the lower half of its id is the number of its node.
pub(crate) fn machine_of(id: ReplicaId) -> usize {
    (id.0 & u64::from(u32::MAX)) as usize - 1
}

/// Returns true if `holds` is true for a majority of the voters, and of the outgoing voters.
pub(crate) fn has_quorum(config: &Config, holds: impl Fn(ReplicaId) -> bool) -> bool {
    let has_majority = |voters: &[ReplicaId]| {
        let count = voters.iter().filter(|id| holds(**id)).count();
        voters.is_empty() || count > voters.len() / 2
    };
    has_majority(&config.voters) && has_majority(&config.outgoing)
}

fn digest_of(entry: &Entry) -> u64 {
    match &entry.payload {
        Payload::Empty => 1,
        Payload::Command(bytes) => digest::of(bytes),
        Payload::Config(config) => {
            let lists = [&config.voters, &config.outgoing, &config.learners];
            let ids = lists
                .into_iter()
                .flat_map(|ids| [ReplicaId(0)].into_iter().chain(ids.iter().copied()));
            ids.fold(2, |all, id| digest::mix(all, id.0))
        }
    }
}
