//! Members by force: the way out for a group that has lost most of its voters for good.
//!
//! ```text
//!   before   term 7   voters 1 2 3     2 and 3 are lost: no majority, so no leader ever again
//!   forced   term 900                  a term that no replica has used
//!              entry 41: voters 1      in force where it is appended, so 1 is a majority by itself
//!              entry 42: a command     of the driver
//!              entry 43: empty         1 leads, and commits everything that it has
//! ```
//!
//! The replica votes for itself in the forced term, and leads once that vote and the configuration
//! are durable, in one write. If it crashes before, nothing has happened. If it crashes afterwards,
//! it is the only voter, and elects itself.
//!
//! # What the driver has to make sure of
//! * The lost voters never come back, and no other replica is forced.
//! * No surviving replica has a newer log. Then this one has every entry that any of them knows to
//!   be committed: it matches the log of a leader that had them (Raft §5.4.3).

use std::sync::Arc;

use bytes::Bytes;

use super::{Ballot, Raft, Role};
use crate::{Config, Entry, HardState, LogIndex, Output, Payload, Refusal, Term};

impl Raft {
    pub(super) fn force(
        &mut self,
        term: Term,
        config: Config,
        without: Option<LogIndex>,
        commands: Vec<Bytes>,
        out: &mut Vec<Output>,
    ) {
        if let Some(reason) = self.objection(term, &config, without) {
            return out.push(Output::Refused(reason));
        }
        self.step_down(term, None, out);
        if let Some(from) = without {
            self.cut(from, out);
        }
        self.hard_state = HardState { term, vote: Some(self.id) };
        self.role = Role::Candidate;
        self.votes.clear();
        self.ballot = Ballot::Request { is_transfer: false };
        let config = Arc::new(config);
        let payloads = std::iter::once(Payload::Config(Arc::clone(&config)))
            .chain(commands.into_iter().map(Payload::Command));
        let first = self.log.last_index().next();
        for payload in payloads {
            let index = self.log.last_index().next();
            self.log.append(term, Entry { term, index, payload });
        }
        self.configs.push(first, config);
        self.config_changed(out);
    }

    /// Returns why the members cannot be forced, if they cannot.
    fn objection(&self, term: Term, config: &Config, without: Option<LogIndex>) -> Option<Refusal> {
        if let Some(complaint) = config.complaint() {
            return Some(Refusal::BadConfig(complaint));
        }
        match () {
            () if !config.is_sole_voter(self.id) => {
                Some(Refusal::BadConfig("members are forced at the replica that is to lead them"))
            }
            () if config.highest_id < self.config().highest_id => {
                Some(Refusal::BadConfig("the forced members would let ids be used again"))
            }
            () if self.is_promised() => {
                Some(Refusal::BadConfig("a group with a leader keeps its members"))
            }
            () if without.is_some_and(|from| from <= self.commit) => {
                Some(Refusal::BadConfig("a committed entry stays in the log"))
            }
            () if self.following.is_installing() => Some(Refusal::ChangeUnfinished),
            () if term <= self.hard_state.term => Some(Refusal::OtherTerm(self.hard_state.term)),
            () => None,
        }
    }
}
