//! The replicas of a group are compared with each other, because a disk, a memory or a program may
//! have changed a row where no checksum shows it.
//!
//! ```text
//!   leader of group 7                      the other replicas        leader of the first group
//!     │ reads a part of the rows: a … k
//!     │ Question {7, a … k, at 40} ───────────►│ applied so much? reads the same part
//!     │◄───────────────────────── Digest {…} ──│
//!     │ all the same: k … is next, after a pause
//!     │ node 3 differs: reported, and after a while compared again
//!     │ still: Differs {3} ───────────────────────────────────────────►│ can node 3 be spared?
//!                                        node 3 ends for good ◄─ Leave ─│
//! ```
//!
//! Each node compares the groups that it leads, one part at a time, and rests until the interval
//! ([`crate::NodeOptions::compare_ticks`]) is over. The digests are read on other threads
//! ([`Node::begin_digest`]).
//!
//! # Which one is wrong
//! The right digest is that of most voters, and of most replicas that have answered. If there is
//! none, the difference is reported, and nothing changes.
//!
//! A node with a wrong replica ends as a damaged one does: another node with a new id takes its
//! place. A mistake that concerned several nodes must not erase them all. So the leader of the
//! first group decides, and needs two reports with nothing else going on in between: the same
//! leader, the same members, all of them there, and no other suspect. And each shard of the node
//! must have a majority without it. A node that has met a damaged table reports itself.
//!
//! # Messages
//! They are sent under the number [`super::TIME`]. Programs that do not know them yet do not
//! answer, and then nothing is concluded. Numbers are varints, but for the digest.
//!
//! ```text
//!   Question   | 3 | id | group | epoch | applied | timestamp | records from | bytes
//!              | start: length, bytes | end: nothing, or the bytes up to the end |
//!   Digest     | 4 | id | digest: u64 |
//!   Differs    | 5 | node, or 0 if no digest is right | group |
//!   Leave      | 6 | group |
//! ```

use std::collections::BTreeMap;

use base::codec::{Reader, Truncated, put_bytes, put_u64, put_varint};
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::{LogIndex, ReplicaId, Role, Term, Ticks};

use super::{Node, Output, TIME};
use crate::ids::node_of;
use crate::options::FIRST_GROUP;
use crate::replica::{Digest, Part, PartRead, Replica};

/// Size of a part, in chunks of a snapshot.
const PART_CHUNKS: u64 = 16;

/// Maximum number of parts that a node compares in an interval. With parts of 4 MiB and an interval
/// of a day, that is one in a second.
const PARTS_MAX: u64 = 86_400;

/// The share of the interval after which a part that differs is compared again: a quarter of an
/// hour of a day. In two such times a node can get its data back, or an operator can step in.
const DOUBT_SHARE: u64 = 96;

/// The share of the interval after which a new node begins, so that one that is started each day
/// compares, too.
const FIRST_SHARE: u64 = 8;

/// Time to read a part, and then for the answers of the others, in election timeouts.
const ANSWER_TIMEOUTS: u64 = 16;

/// Time after which a question is sent again, because it or the answer may be lost.
const REPEAT_TIMEOUTS: u64 = 4;

/// Maximum number of entries that a node may lack while another one is taken out.
const LAG_MAX: u64 = 256;

/// Time for which a report of damage counts, in election timeouts: several more come in it.
const DAMAGE_TIMEOUTS: u64 = 40;

/// Takes the place of a group in the report of a node that has a damaged file.
pub const DAMAGED: u64 = 0;

const QUESTION: u8 = 3;
const DIGEST: u8 = 4;
const DIFFERS: u8 = 5;
const LEAVE: u8 = 6;

/// Replicas of a group that do not have the same rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The group.
    pub group: u64,
    /// The engine's keys among which the difference is.
    pub keys: KeyRange,
    /// The digest at each node that has answered.
    pub digests: Vec<(ReplicaId, u64)>,
    /// The nodes whose digests are not that of most voters. Empty if no digest is.
    pub wrong: Vec<ReplicaId>,
}

/// The reading of a digest: work for any thread.
pub struct DigestRead {
    to: ReplicaId,
    question: u64,
    group: u64,
    read: Box<PartRead>,
    /// [`Comparison::replaced`] at the beginning.
    replaced: u64,
}

impl DigestRead {
    /// Reads the rows. Then call [`Node::end_digest`].
    ///
    /// # Errors
    /// Those of the disk.
    pub fn run(&self) -> storage::Result<Digest> {
        self.read.run()
    }
}

impl std::fmt::Debug for DigestRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DigestRead").field("group", &self.group).finish_non_exhaustive()
    }
}

/// What a node compares, and what others have asked it.
pub(super) struct Comparison {
    /// Interval of the rounds over all groups; zero: never.
    every: u64,
    /// When [`Node::compare`] has something to do; none if nothing is ever compared.
    due: Option<Ticks>,
    /// When the current round over all groups has begun.
    began_at: Ticks,
    /// The next part: its group, and where it begins.
    next: (u64, Bytes),
    /// The next part was different the last time.
    is_doubted: bool,
    open: Option<Open>,
    next_question: u64,
    /// The last question of each node, this one included.
    asked: BTreeMap<ReplicaId, Question>,
    /// The question whose digest is being read.
    reading: Option<(ReplicaId, u64)>,
    /// Rises when rows are replaced or erased. What was read meanwhile is void.
    pub(super) replaced: u64,
    suspect: Option<Suspect>,
    /// The damage that this node has reported.
    damage: Option<String>,
    /// When nodes have last reported damage to this one.
    damaged: BTreeMap<ReplicaId, Ticks>,
    /// What was reported to this node: by group, the node with the wrong replica, and when.
    reports: BTreeMap<u64, (Option<ReplicaId>, Ticks)>,
}

/// A part that is being compared.
struct Open {
    question: u64,
    part: Part,
    /// The answers of the nodes that were asked.
    digests: BTreeMap<ReplicaId, Option<u64>>,
    until: Ticks,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Question {
    id: u64,
    part: Part,
    /// When the answer is not needed any more.
    until: Ticks,
}

/// A node that was reported to the leader of the first group.
struct Suspect {
    node: ReplicaId,
    /// The term, and the index of the configuration.
    at: (Term, LogIndex),
    since: Ticks,
    /// Another group than the first would have no majority without it.
    is_needed: bool,
}

impl Comparison {
    pub(super) fn new(seed: u64, every: u64, now: Ticks) -> Comparison {
        let first = now.after(every / FIRST_SHARE);
        Comparison {
            every,
            due: (every > 0).then_some(first),
            began_at: first,
            next: (FIRST_GROUP, Bytes::new()),
            is_doubted: false,
            open: None,
            next_question: seed >> 1,
            asked: BTreeMap::new(),
            reading: None,
            replaced: 0,
            suspect: None,
            damage: None,
            damaged: BTreeMap::new(),
            reports: BTreeMap::new(),
        }
    }
}

/// The side of the leader that compares.
impl Node {
    /// Returns when [`Node::compare`] has something to do.
    pub(super) fn compare_deadline(&self) -> Option<Ticks> {
        self.comparison.due
    }

    /// Compares the next part of the groups that this node leads, if it is time.
    pub(super) fn compare(&mut self, out: &mut Vec<Output>) {
        if self.comparison.due.is_none_or(|due| due > self.now) {
            return;
        }
        match self.comparison.open.take() {
            None => self.begin_part(),
            Some(open) if open.until <= self.now => self.end_part(open, out),
            Some(open) => self.ask(open, out),
        }
    }

    /// Sends the question to the nodes that have not answered it.
    fn ask(&mut self, open: Open, out: &mut Vec<Output>) {
        let bytes = encode_question(open.question, &open.part);
        for (to, _) in open.digests.iter().filter(|(_, digest)| digest.is_none()) {
            out.push(Output::send(TIME, *to, bytes.clone()));
        }
        let again = self.now.after(REPEAT_TIMEOUTS * self.options.raft.election_timeout_ticks);
        self.comparison.due = Some(again.min(open.until));
        self.comparison.open = Some(open);
    }

    fn begin_part(&mut self) {
        let (group, start) = self.comparison.next.clone();
        let part = self.replicas.from(group).find_map(|(at, replica)| {
            replica.part_from(if *at == group { start.clone() } else { Bytes::new() })
        });
        let Some(part) = part else {
            let next = self.comparison.began_at.after(self.comparison.every);
            self.comparison.began_at = next.max(self.now.after(1));
            self.comparison.due = Some(self.comparison.began_at);
            self.comparison.next = (FIRST_GROUP, Bytes::new());
            return;
        };
        self.comparison.is_doubted &= part.group == group;
        let question = self.comparison.next_question;
        self.comparison.next_question += 1;
        let until = self.answer_deadline();
        let own = Question { id: question, part: part.clone(), until };
        self.comparison.asked.insert(self.options.id, own);
        self.comparison.open = Some(Open { question, part, digests: BTreeMap::new(), until });
        self.comparison.due = Some(until);
    }

    /// Asks the other replicas, now that this one has read the part and knows where it ends.
    fn was_measured(&mut self, question: u64, digest: Digest, out: &mut Vec<Output>) {
        let Some(mut open) = self.comparison.open.take_if(|open| open.question == question) else {
            return;
        };
        open.part.keys.end = digest.end;
        open.part.bytes = Some(digest.bytes);
        open.digests.insert(self.options.id, Some(digest.hash));
        if let Some(replica) = self.replicas.get(&open.part.group) {
            let others = replica.raft().others().filter(|other| self.is_there(replica, other));
            open.digests.extend(others.map(|other| (node_of(other.id), None)));
        }
        open.until = self.answer_deadline();
        self.ask(open, out);
        self.end_if_answered(out);
    }

    /// Returns true if another replica has answered a leader lately, and has its data.
    fn is_there(&self, leader: &Replica, other: &raft::Other) -> bool {
        let silent_ticks = 2 * self.options.raft.election_timeout_ticks;
        leader.raft().hears(other.id, silent_ticks, self.now) && !other.gets_snapshot
    }

    fn answer_deadline(&self) -> Ticks {
        self.now.after(ANSWER_TIMEOUTS * self.options.raft.election_timeout_ticks)
    }

    fn end_if_answered(&mut self, out: &mut Vec<Output>) {
        let is_answered = |open: &mut Open| open.digests.values().all(Option::is_some);
        if let Some(open) = self.comparison.open.take_if(is_answered) {
            self.end_part(open, out);
        }
    }

    /// Concludes from the answers, and chooses the next part.
    fn end_part(&mut self, open: Open, out: &mut Vec<Output>) {
        let Open { part, digests, .. } = open;
        let every = self.comparison.every;
        let is_different = self.judge(&part, digests, out);
        let was_doubted = std::mem::replace(&mut self.comparison.is_doubted, false);
        let mut pause = every / PARTS_MAX;
        if is_different && !was_doubted {
            self.comparison.is_doubted = true;
            pause = every / DOUBT_SHARE;
        } else {
            // If it was different twice, or could not be read, the rest of the group has to wait.
            let is_read = part.bytes.is_some() && !is_different;
            self.comparison.next = match part.keys.end.filter(|_| is_read) {
                Some(end) => (part.group, end),
                None => (part.group + 1, Bytes::new()),
            };
        }
        self.comparison.due = Some(self.now.after(pause.max(1)));
    }

    /// Returns true if the answers differ, and reports it.
    fn judge(
        &mut self,
        part: &Part,
        digests: BTreeMap<ReplicaId, Option<u64>>,
        out: &mut Vec<Output>,
    ) -> bool {
        let answers = digests.into_iter().filter_map(|(node, digest)| Some((node, digest?)));
        let digests: Vec<_> = answers.collect();
        let Some(replica) = self.replicas.get(&part.group) else { return false };
        if digests.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            return false;
        }
        let voters: Vec<_> = replica.config().voters.iter().map(|id| node_of(*id)).collect();
        let wrong = wrong_ones(&digests, &voters);
        for node in &wrong {
            self.report(Some(*node), part.group, out);
        }
        if wrong.is_empty() {
            self.report(None, part.group, out);
        }
        let (group, keys) = (part.group, part.keys.clone());
        out.push(Output::Difference(Difference { group, keys, digests, wrong }));
        true
    }

    /// Asks for this node to be taken out, because another thread has met a damaged file. Call it
    /// every few seconds from then on: the node goes on until it can be spared.
    pub fn report_damage(&mut self, now: Ticks, what: &str, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        self.comparison.damage = Some(what.to_string());
        self.report(Some(self.options.id), DAMAGED, out);
    }

    /// Reports a difference to the leader of the first group, with the node that has the wrong
    /// replica, if that is known.
    fn report(&mut self, node: Option<ReplicaId>, group: u64, out: &mut Vec<Output>) {
        match self.replica(FIRST_GROUP).and_then(Replica::leader) {
            Some(leader) if leader == self.options.id => self.take_report(node, group, out),
            Some(to) => {
                let node = node.map_or(0, |node| node.0);
                let bytes = encode_numbers(DIFFERS, &[node, group]);
                out.push(Output::send(TIME, to, bytes));
            }
            None => {}
        }
    }
}

/// Returns the nodes whose digests are not the right one; none if that is unknown.
fn wrong_ones(digests: &[(ReplicaId, u64)], voters: &[ReplicaId]) -> Vec<ReplicaId> {
    let right = digests.iter().map(|(_, digest)| *digest).find(|right| {
        let same = || digests.iter().filter(|(_, digest)| digest == right);
        let votes = same().filter(|(node, _)| voters.contains(node)).count();
        votes > voters.len() / 2 && same().count() > digests.len() / 2
    });
    let wrong = digests.iter().filter(|(_, digest)| right.is_some_and(|right| right != *digest));
    wrong.map(|(node, _)| *node).collect()
}

/// The side of each replica.
impl Node {
    /// Begins to read a digest, on another thread; none if none is wanted, or one is being read.
    pub fn begin_digest(&mut self) -> Option<DigestRead> {
        let Comparison { asked, reading, replaced, .. } = &mut self.comparison;
        if asked.is_empty() || reading.is_some() || self.failure.is_some() {
            return None;
        }
        asked.retain(|_, question| question.until > self.now);
        let bytes_max = PART_CHUNKS * self.options.chunk_bytes as u64;
        let read = asked.iter().find_map(|(from, Question { id, part, .. })| {
            let read = self.replicas.get(&part.group)?.read_part(part, bytes_max)?;
            let (to, question, group) = (*from, *id, part.group);
            let read = Box::new(read);
            Some(DigestRead { to, question, group, read, replaced: *replaced })
        })?;
        asked.remove(&read.to);
        *reading = Some((read.to, read.question));
        Some(read)
    }

    /// Reads a digest and sends it, for a driver without threads; false if none is wanted.
    pub(super) fn read_digest(&mut self, out: &mut Vec<Output>) -> bool {
        let Some(read) = self.begin_digest() else { return false };
        self.comparison.reading = None;
        self.send_digest(&read, read.run(), out);
        true
    }

    /// Sends a digest that was read.
    pub fn end_digest(
        &mut self,
        now: Ticks,
        read: &DigestRead,
        digest: storage::Result<Digest>,
        out: &mut Vec<Output>,
    ) {
        self.now = self.now.max(now);
        self.comparison.reading = None;
        self.send_digest(read, digest, out);
        self.finish(out);
    }

    fn send_digest(
        &mut self,
        read: &DigestRead,
        digest: storage::Result<Digest>,
        out: &mut Vec<Output>,
    ) {
        let has_kept = read.replaced == self.comparison.replaced
            && self.replicas.get(&read.group).is_some_and(|replica| replica.has_kept(&read.read));
        match digest {
            Ok(_) if !has_kept => {}
            Ok(digest) if read.to == self.options.id => {
                self.was_measured(read.question, digest, out);
            }
            Ok(digest) => {
                let mut bytes = vec![DIGEST];
                put_varint(&mut bytes, read.question);
                put_u64(&mut bytes, digest.hash);
                out.push(Output::send(TIME, read.to, Bytes::from(bytes)));
            }
            Err(error) => {
                self.look_for_damage(&error);
                out.push(Output::Trouble(format!("shard {} is not compared: {error}", read.group)));
            }
        }
    }

    /// Handles a message about comparisons.
    pub(super) fn receive_comparison(
        &mut self,
        from: ReplicaId,
        bytes: &[u8],
        out: &mut Vec<Output>,
    ) {
        match decode(bytes) {
            Ok(Message::Question(id, part)) => {
                let until = self.answer_deadline();
                if self.comparison.reading != Some((from, id)) {
                    self.comparison.asked.insert(from, Question { id, part, until });
                }
            }
            Ok(Message::Digest(question, digest)) => {
                let open = self.comparison.open.as_mut();
                let open = open.filter(|open| open.question == question);
                if let Some(known) = open.and_then(|open| open.digests.get_mut(&from)) {
                    *known = Some(digest);
                    self.end_if_answered(out);
                }
            }
            Ok(Message::Differs(node, group)) => self.take_report(node, group, out),
            Ok(Message::Leave(group)) => {
                if self.replica(FIRST_GROUP).and_then(Replica::leader) == Some(from) {
                    self.leave(group);
                }
            }
            Err(Truncated) => {
                out.push(Output::Trace(format!("node {from} compares in another way")));
            }
        }
    }

    /// Ends this node for good, because one of its replicas is wrong.
    fn leave(&mut self, group: u64) {
        self.is_damaged = true;
        let differs = || {
            format!(
                "its copy of shard {group} differs from those of most other nodes, and no checksum \
                 shows it"
            )
        };
        self.fail(self.comparison.damage.clone().unwrap_or_else(differs));
    }
}

/// The side of the leader of the first group.
impl Node {
    /// Returns the groups whose replicas differ, and the node with the wrong one, if it is known.
    /// Only the leader of the first group has them all.
    pub fn differences(&self) -> impl Iterator<Item = (u64, Option<ReplicaId>)> {
        // The next round has either found the difference again by then, or not.
        let kept = self.comparison.every + self.comparison.every / 4;
        let first = self.replica(FIRST_GROUP).filter(|first| first.role() == Role::Leader);
        let is_member = move |node: &ReplicaId| first.is_some_and(|it| it.config().contains(*node));
        let reports = self.comparison.reports.iter().filter(move |(_, (node, at))| {
            first.is_some() && at.after(kept) > self.now && node.as_ref().is_none_or(is_member)
        });
        let damaged = self.damaged().filter(is_member).map(|node| (DAMAGED, Some(node)));
        reports.map(|(group, (node, _))| (*group, *node)).chain(damaged)
    }

    /// Asks whether other groups than the first need the node that is about to be taken out, if
    /// there is one. This node has no replicas of most of them, so its driver has to do this often.
    pub fn weigh_suspect(&mut self, is_needed: impl FnOnce(ReplicaId) -> bool) {
        if let Some(suspect) = &mut self.comparison.suspect {
            suspect.is_needed = is_needed(suspect.node);
        }
    }

    /// Returns the nodes that have reported damage lately.
    fn damaged(&self) -> impl Iterator<Item = ReplicaId> {
        let lasts = DAMAGE_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let reports = self.comparison.damaged.iter();
        reports.filter(move |(_, at)| at.after(lasts) > self.now).map(|(node, _)| *node)
    }

    fn take_report(&mut self, node: Option<ReplicaId>, group: u64, out: &mut Vec<Output>) {
        if let (Some(node), DAMAGED) = (node, group) {
            self.comparison.damaged.insert(node, self.now);
            return self.suspect(node, group, out);
        }
        let (now, every) = (self.now, self.comparison.every);
        self.comparison.reports.retain(|_, (_, at)| at.after(2 * every) > now);
        self.comparison.reports.insert(group, (node, now));
        if let Some(node) = node {
            self.suspect(node, group, out);
        }
    }

    /// Takes out a node with a wrong replica, if it is the second report and the node can be
    /// spared.
    fn suspect(&mut self, node: ReplicaId, group: u64, out: &mut Vec<Output>) {
        let Some(first) = self.replicas.get(&FIRST_GROUP).filter(|first| first.is_ready()) else {
            return;
        };
        let at = (first.term(), first.raft().current_config().0);
        let pause = self.comparison.every / DOUBT_SHARE;
        let mut is_spared = self.can_spare(first, node);
        match &mut self.comparison.suspect {
            Some(known) if known.node == node && known.at == at => {
                // Another group may have reported it just now.
                if known.since.after(pause / 2) > self.now {
                    return;
                }
                known.since = self.now;
                is_spared &= !known.is_needed;
            }
            Some(known) if known.node != node && known.since.after(2 * pause) > self.now => return,
            suspect => {
                *suspect = Some(Suspect { node, at, since: self.now, is_needed: false });
                return;
            }
        }
        if !is_spared {
            out.push(Output::Trace(format!("node {node} differs, and cannot be spared now")));
        } else if node == self.options.id {
            self.leave(group);
        } else {
            let bytes = encode_numbers(LEAVE, &[group]);
            out.push(Output::send(TIME, node, bytes));
        }
    }

    /// Returns true if all other nodes are there, and go on without this one.
    fn can_spare(&self, first: &Replica, node: ReplicaId) -> bool {
        let config = first.raft().current_config().1;
        let needed = first.commit_index().0.saturating_sub(LAG_MAX);
        let mut others = first.raft().others().filter(|other| node_of(other.id) != node);
        // The successor would get its data from that one, which could end it as well.
        !self.damaged().any(|other| other != node && config.contains(other))
            && !config.is_joint()
            && (config.voters.len() > 2 || !config.is_voter(node))
            && others.all(|other| self.is_there(first, &other) && other.matched.0 >= needed)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Message {
    Question(u64, Part),
    Digest(u64, u64),
    Differs(Option<ReplicaId>, u64),
    Leave(u64),
}

/// Returns true if a message is not about the time, but about comparisons.
pub(super) fn is_about(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|kind| (QUESTION..=LEAVE).contains(kind))
}

fn encode_numbers(kind: u8, numbers: &[u64]) -> Bytes {
    let mut out = vec![kind];
    numbers.iter().for_each(|number| put_varint(&mut out, *number));
    Bytes::from(out)
}

fn encode_question(id: u64, part: &Part) -> Bytes {
    let Part { group, epoch, applied, ts, records_from, keys, bytes } = part;
    let mut out = vec![QUESTION];
    let (ts, records_from, bytes) = (ts.raw(), records_from.raw(), bytes.unwrap_or_default());
    for number in [id, *group, *epoch, applied.0, ts, records_from, bytes] {
        put_varint(&mut out, number);
    }
    put_bytes(&mut out, &keys.start);
    out.extend_from_slice(keys.end.as_deref().unwrap_or_default());
    Bytes::from(out)
}

fn decode(bytes: &[u8]) -> Result<Message, Truncated> {
    let mut reader = Reader::new(bytes);
    Ok(match reader.u8()? {
        QUESTION => {
            let id = reader.varint()?;
            let part = Part {
                group: reader.varint()?,
                epoch: reader.varint()?,
                applied: LogIndex(reader.varint()?),
                ts: Timestamp::from_raw(reader.varint()?),
                records_from: Timestamp::from_raw(reader.varint()?),
                bytes: Some(reader.varint()?),
                keys: KeyRange {
                    start: Bytes::copy_from_slice(reader.bytes()?),
                    end: Some(reader.rest())
                        .filter(|end| !end.is_empty())
                        .map(Bytes::copy_from_slice),
                },
            };
            Message::Question(id, part)
        }
        DIGEST => Message::Digest(reader.varint()?, reader.u64()?),
        DIFFERS => {
            let node = Some(ReplicaId(reader.varint()?)).filter(|node| node.0 > 0);
            Message::Differs(node, reader.varint()?)
        }
        LEAVE => Message::Leave(reader.varint()?),
        _ => return Err(Truncated),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_the_round_trip_and_no_cut_is_taken_for_another() {
        let part = Part {
            group: 900,
            epoch: 3,
            applied: LogIndex(1 << 20),
            ts: Timestamp::from_raw(1 << 45),
            records_from: Timestamp::MAX,
            keys: KeyRange::new("a", "b"),
            bytes: Some(4 << 20),
        };
        let open = Part { keys: KeyRange { end: None, ..part.keys.clone() }, ..part.clone() };
        let digest = [&[DIGEST, 7][..], &(1u64 << 50).to_le_bytes()].concat();
        for (bytes, message) in [
            (encode_question(300, &part), Message::Question(300, part)),
            (encode_question(300, &open), Message::Question(300, open)),
            (Bytes::from(digest), Message::Digest(7, 1 << 50)),
            (encode_numbers(DIFFERS, &[300, 9]), Message::Differs(Some(ReplicaId(300)), 9)),
            (encode_numbers(DIFFERS, &[0, 9]), Message::Differs(None, 9)),
            (encode_numbers(LEAVE, &[300]), Message::Leave(300)),
        ] {
            assert!(is_about(&bytes));
            assert_eq!(decode(&bytes).as_ref(), Ok(&message));
            for len in 0..bytes.len() {
                assert_ne!(decode(&bytes[..len]).as_ref(), Ok(&message), "cut at {len}");
            }
        }
        assert!(decode(&[9, 1, 1]).is_err());
    }

    #[test]
    fn the_right_digest_is_that_of_most_voters() {
        let check = |voters: &[u64], digests: &[u64], wrong: &[u64]| {
            let nodes = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect::<Vec<_>>();
            let digests: Vec<_> =
                digests.iter().zip(1..).map(|(it, id)| (ReplicaId(id), *it)).collect();
            assert_eq!(
                wrong_ones(&digests, &nodes(voters)),
                nodes(wrong),
                "{voters:?} {digests:?}"
            );
        };
        check(&[1, 2, 3], &[7, 7, 8], &[3]);
        check(&[1, 2, 3], &[8, 7, 7], &[1]);
        // One does not answer.
        check(&[1, 2, 3], &[7, 8], &[]);
        check(&[1, 2, 3], &[7, 8, 9], &[]);
        check(&[1, 2, 3, 4, 5], &[7, 7, 7, 8, 9], &[4, 5]);
        check(&[1, 2, 3, 4, 5], &[7, 7, 8], &[]);
        // Learners can be wrong. They do not outvote the voters, and make them doubtful.
        check(&[1, 2, 3], &[7, 7, 7, 8], &[4]);
        check(&[1, 2, 3], &[7, 7, 9, 9, 9], &[]);
        check(&[1], &[7, 8], &[]);
        check(&[1], &[7, 8, 8], &[]);
        check(&[1], &[7, 7, 8], &[3]);
    }
}
