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
//! none, the difference is reported, and nothing changes. [`suspects`] says what becomes of a node
//! with a wrong replica.

mod messages;
mod suspects;

use std::collections::BTreeMap;

use base::KeyRange;
use base::codec::Truncated;
use bytes::Bytes;
use raft::{ReplicaId, Role, Ticks};

pub(super) use self::messages::is_about;
use self::messages::{Message, decode, encode_digest, encode_question};
pub use self::suspects::DAMAGED;
pub(super) use self::suspects::Suspects;
use super::{Node, Output, TIME};
use crate::ids::node_of;
use crate::options::FIRST_GROUP;
use crate::replica::{Digest, Part, PartRead, Replica};

/// Size of a part, in chunks of a snapshot.
const PART_CHUNKS: u64 = 4;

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
    /// See [`Node::compared_parts`].
    parts: [u64; 3],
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
            parts: [0; 3],
        }
    }
}

/// The side of the leader that compares.
impl Node {
    /// Returns when [`Node::compare`] has something to do.
    pub(super) fn compare_deadline(&self) -> Option<Ticks> {
        self.comparison.due
    }

    /// Returns how many parts this node has compared as a leader: those that were the same in all
    /// replicas, that were different, and for which an answer was missing.
    pub fn compared_parts(&self) -> [u64; 3] {
        self.comparison.parts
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
        self.comparison.next = (part.group, part.keys.start.clone());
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
        let led = self.replicas.get(&part.group).filter(|it| it.role() == Role::Leader);
        let others = led.map(|it| it.raft().others().count());
        let is_complete = others.is_some_and(|others| digests.values().flatten().count() > others);
        let is_different = self.judge(&part, digests, out);
        let [same, different, incomplete] = &mut self.comparison.parts;
        match (is_different, is_complete) {
            (true, _) => *different += 1,
            (false, true) => *same += 1,
            (false, false) => *incomplete += 1,
        }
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
        // One at a time is taken out.
        self.report(wrong.first().copied(), part.group, out);
        let (group, keys) = (part.group, part.keys.clone());
        out.push(Output::Difference(Difference { group, keys, digests, wrong }));
        true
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
            // Other nodes are asked again. The own part would count as unreadable.
            Ok(_) if !has_kept => {
                let Comparison { open, due, every, .. } = &mut self.comparison;
                let is_own = read.to == self.options.id;
                if open.take_if(|open| is_own && open.question == read.question).is_some() {
                    *due = Some(self.now.after((*every / PARTS_MAX).max(1)));
                }
            }
            Ok(digest) if read.to == self.options.id => {
                self.was_measured(read.question, digest, out);
            }
            Ok(digest) => {
                out.push(Output::send(TIME, read.to, encode_digest(read.question, digest.hash)));
            }
            Err(error) => {
                self.has_disk_failed = true;
                out.extend(Output::damage(&self.engine, &error));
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
}

#[cfg(test)]
mod tests {
    use super::*;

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
