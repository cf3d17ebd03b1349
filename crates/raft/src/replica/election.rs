//! Elections: candidates, votes, and the promise that protects a leader meanwhile.
//!
//! ```text
//!   candidate                     disk          voters
//!       │  nothing heard for a random time
//!       │ PreVote ─────────────────────────────────►│ nothing changes there
//!       │◄───────────────────────────────── granted │
//!       │ term + 1, vote for itself ──►│            │
//!       │◄─────────────────── Persisted│            │
//!       │ Vote ────────────────────────────────────►│ term, vote ──► disk
//!       │◄───────────────────────────────── granted │◄── Persisted
//!       ▼ leader: an empty entry first
//! ```
//!
//! # The promise
//! A replica that hears from a leader gives no vote during one election timeout of its own clock,
//! not even to itself. The lease relies on that (thesis §6.4.1), and together with pre-vote it
//! keeps a replica that was cut off from disturbing a working group (§4.2.3). A promise outlives a
//! crash: a restarted replica does not know when it last heard from a leader, so it gives no vote
//! for one election timeout. Only an election that the leader asks for ([`Body::TimeoutNow`]) is
//! exempt, for the target and for the voters that it asks.
//!
//! # Slow disks and long ways
//! A vote can take longer than an election timeout. A replica begins no election while its own vote
//! is being written, and a candidate whose votes come too late waits twice as long the next time.
//! Chance seldom keeps two candidates apart then, so of two that ask each other again, the one with
//! the higher id gives way.

use super::{Ballot, Raft, Role};
use crate::config::Outcome;
use crate::{Body, HardState, Output, Position, ReplicaId, Term};

impl Raft {
    /// Returns true if this replica may become a leader at all.
    ///
    /// A removed voter may do so until its removal is committed (thesis §4.2.2): it can have the
    /// longest log, and then replicas that need its vote by the previous configuration cannot be
    /// elected. Its own vote does not count.
    pub(super) fn may_stand(&self) -> bool {
        let (index, config) = self.configs.newest();
        let is_needed = || {
            index > self.commit
                && self.configs.at(index.previous()).1.is_voter(self.id)
                && !cfg!(mutant = "leaves_before_commit")
        };
        (config.is_voter(self.id) || is_needed()) && !self.following.is_installing()
    }

    /// Returns true while no vote may be given. A leader gives none until it loses its quorum.
    pub(super) fn is_promised(&self) -> bool {
        self.role == Role::Leader
            || self.now < self.promised_until && !cfg!(mutant = "votes_against_promise")
    }

    pub(super) fn campaign_if_free(&mut self, out: &mut Vec<Output>) {
        if self.role != Role::Leader && self.may_stand() && !self.is_promised() {
            self.ask_around(out);
        }
    }

    /// Asks which replicas would vote for this one, before it disturbs the group (thesis §9.6).
    pub(super) fn ask_around(&mut self, out: &mut Vec<Output>) {
        self.role = Role::PreCandidate;
        self.leader = None;
        self.is_quiet = false;
        self.ballot = match self.ballot {
            // A vote that was given must still be sent.
            Ballot::Grant(to) => Ballot::Grant(to),
            _ => Ballot::Nothing,
        };
        self.draw_deadline();
        self.votes.clear();
        self.votes.push((self.id, true));
        let last = self.log.last();
        for to in self.other_voters() {
            self.send(to, Body::PreVote { last }, out);
        }
        if self.outcome() == Outcome::Won {
            self.stand(false);
        }
        self.settle_ballot(out);
    }

    /// Stands for election in the next term (Raft §5.2).
    fn stand(&mut self, is_transfer: bool) {
        self.hard_state = HardState { term: self.hard_state.term.next(), vote: Some(self.id) };
        self.following.enter_term(self.commit);
        self.role = Role::Candidate;
        self.leader = None;
        self.is_quiet = false;
        self.votes.clear();
        self.ballot = Ballot::Request { is_transfer };
        self.draw_deadline();
    }

    /// Starts an election because the leader asked for it (thesis §3.10). No pre-vote is needed,
    /// because only that leader is disturbed.
    pub(super) fn take_over(&mut self, out: &mut Vec<Output>) {
        if self.role != Role::Leader && self.may_stand() {
            self.stand(true);
            self.settle_ballot(out);
        }
    }

    pub(super) fn answer_pre_vote(
        &mut self,
        from: ReplicaId,
        term: Term,
        last: Position,
        out: &mut Vec<Output>,
    ) {
        if self.is_quiet && self.is_removed(from, term, last) {
            // It may not know the current leader, and would wake the whole group.
            let asked = term.next();
            return self.send(from, Body::PreVoteReply { asked, is_granted: false }, out);
        }
        if self.is_quiet {
            // The sender misses the leader. Other replicas must not take the quiet for its absence.
            // The question may not have reached the leader; if that does not answer, this replica
            // will miss it too.
            self.wake_with_leader(Some(from), out);
            self.promised_until = self.now.after(self.options.election_timeout_ticks);
        }
        let asked = term.next();
        // The election for which this replica is writing a vote has not failed yet.
        let is_free = !self.is_promised() && self.ballot == Ballot::Nothing;
        let is_granted = asked > self.hard_state.term && is_free && self.is_up_to_date(last);
        if is_granted
            && self.role == Role::PreCandidate
            && self.late_elections > 0
            && from < self.id
        {
            self.step_down(self.hard_state.term, None, out);
        }
        self.send(from, Body::PreVoteReply { asked, is_granted }, out);
    }

    /// Ends the quiet, and has the leader end it, too, unless that is the one who `asked`.
    /// Otherwise two followers would miss a leader that is there, and elect each other.
    pub(super) fn wake_with_leader(&mut self, asked: Option<ReplicaId>, out: &mut Vec<Output>) {
        let leader = self.leader.filter(|it| self.is_quiet && Some(*it) != asked && *it != self.id);
        self.wake(out);
        if let Some(leader) = leader {
            self.send(leader, Body::PreVote { last: self.log.last() }, out);
        }
    }

    /// Returns true for a sender that is no member, and has no newer term or entry than this
    /// replica. A group is quiet only once all members that are there have the whole log, so the
    /// sender was removed before (Raft §6, the third problem).
    fn is_removed(&self, from: ReplicaId, term: Term, last: Position) -> bool {
        !self.config().contains(from) && term <= self.hard_state.term && last <= self.log.last()
    }

    pub(super) fn count_pre_vote(
        &mut self,
        from: ReplicaId,
        term: Term,
        asked: Term,
        is_granted: bool,
        out: &mut Vec<Output>,
    ) {
        if term > self.hard_state.term {
            // The newer term has begun: this replica would never be elected in an older one.
            return self.step_down(term, None, out);
        }
        if self.role == Role::PreCandidate && asked == self.hard_state.term.next() {
            self.note_vote(from, is_granted);
            match self.outcome() {
                Outcome::Won => {
                    self.stand(false);
                    self.settle_ballot(out);
                }
                Outcome::Lost => self.step_down(self.hard_state.term, None, out),
                Outcome::Open => {}
            }
        }
    }

    pub(super) fn answer_vote(
        &mut self,
        from: ReplicaId,
        last: Position,
        is_transfer: bool,
        out: &mut Vec<Output>,
    ) {
        let vote = self.hard_state.vote;
        let is_free = vote == Some(from)
            || vote.is_none() && self.leader.is_none()
            || cfg!(mutant = "votes_twice");
        let is_bound = self.is_promised() && !is_transfer && vote != Some(from);
        // Raft §5.2, §5.4.1.
        if self.role == Role::Leader || !is_free || is_bound || !self.is_up_to_date(last) {
            self.send(from, Body::VoteReply { is_granted: false }, out);
            return;
        }
        self.hard_state.vote = Some(from);
        if self.role != Role::Follower {
            self.step_down(self.hard_state.term, None, out);
        }
        // The candidate may win, so it gets the time of an election.
        self.draw_deadline();
        self.ballot = Ballot::Grant(from);
        self.settle_ballot(out);
    }

    /// Sends the vote, or the requests for votes, once the hard state is durable. I-R5.
    pub(super) fn settle_ballot(&mut self, out: &mut Vec<Output>) {
        let is_durable = self.durable_state == self.hard_state
            || cfg!(mutant = "votes_before_disk") && matches!(self.ballot, Ballot::Grant(_))
            || cfg!(mutant = "asks_before_disk") && matches!(self.ballot, Ballot::Request { .. });
        if !is_durable {
            return;
        }
        match std::mem::replace(&mut self.ballot, Ballot::Nothing) {
            Ballot::Nothing => {}
            Ballot::Grant(to) => {
                self.put_election_off(self.now.after(self.options.election_timeout_ticks));
                self.send(to, Body::VoteReply { is_granted: true }, out);
            }
            Ballot::Request { is_transfer } => {
                debug_assert!(
                    self.log.durable() == self.log.last_index()
                        || cfg!(mutant = "asks_before_disk"),
                    "a write is durable with all before it"
                );
                let last = self.log.last();
                self.draw_deadline();
                self.note_vote(self.id, true);
                for to in self.other_voters() {
                    self.send(to, Body::Vote { last, is_transfer }, out);
                }
                self.decide(out);
            }
        }
    }

    pub(super) fn count_vote(&mut self, from: ReplicaId, is_granted: bool, out: &mut Vec<Output>) {
        if self.role == Role::Candidate {
            self.note_vote(from, is_granted);
            self.decide(out);
        }
    }

    fn decide(&mut self, out: &mut Vec<Output>) {
        match self.outcome() {
            // Its own vote counts only once it is durable. An election is not won without it, so
            // that a leader knows after a crash that it led in that term.
            Outcome::Won if self.ballot == Ballot::Nothing => self.lead(out),
            Outcome::Lost => self.step_down(self.hard_state.term, None, out),
            Outcome::Won | Outcome::Open => {}
        }
    }

    fn note_vote(&mut self, from: ReplicaId, is_granted: bool) {
        if self.votes.iter().all(|(id, _)| *id != from) {
            self.votes.push((from, is_granted));
        }
    }

    fn outcome(&self) -> Outcome {
        let answer = |id| self.votes.iter().find(|(from, _)| *from == id).map(|(_, yes)| *yes);
        if cfg!(mutant = "counts_votes_of_learners") {
            let yes = self.votes.iter().filter(|(_, yes)| *yes).count();
            if yes > self.config().voters.len() / 2 {
                return Outcome::Won;
            }
        }
        self.config().outcome(answer)
    }

    /// Returns true if a log that ends at `last` has every entry of this one that may be committed
    /// (Raft §5.4.1).
    fn is_up_to_date(&self, last: Position) -> bool {
        match () {
            () if cfg!(mutant = "votes_for_any_log") => true,
            () if cfg!(mutant = "compares_length_only") => last.index >= self.log.last_index(),
            () => last >= self.log.last(),
        }
    }

    fn other_voters(&self) -> Vec<ReplicaId> {
        let config = self.config();
        let mut voters = config.members();
        voters.retain(|id| *id != self.id && config.is_voter(*id));
        voters
    }
}
