//! Sending entries to the other replicas: which ones, and when.
//!
//! Runs at the end of each step of a leader, so that the results of one input go out in one
//! message.
//!
//! ```text
//!   next ▼                      window: 256 messages, 4 MiB
//!   ─────[e e e e][e e e e][e e]
//!         └ one message: as many as message_bytes_max allows
//! ```

use super::Raft;
use crate::config::Configs;
use crate::log::Log;
use crate::progress::{Feeding, Progress, Transfer};
use crate::{
    Body, Config, Entry, LogIndex, Message, Options, Output, Position, ReplicaId, Term, Ticks,
};

/// The leader's state from which its messages are made.
struct Feeder<'a> {
    me: ReplicaId,
    term: Term,
    now: Ticks,
    commit: LogIndex,
    log: &'a Log,
    options: &'a Options,
    /// The first members, if later ones need a snapshot even if the log has all entries.
    founders: Option<&'a Config>,
    /// Whether a new commit index is worth a message of its own.
    tells_commit: bool,
}

impl Raft {
    /// Sends each other replica the entries that it lacks, as far as its window allows.
    pub(super) fn feed_all(&mut self, out: &mut Vec<Output>) {
        if self.is_quiet {
            return;
        }
        let feeder = Feeder {
            me: self.id,
            term: self.hard_state.term,
            now: self.now,
            commit: self.commit,
            log: &self.log,
            options: &self.options,
            founders: founders_of(&self.configs, self.needs_state),
            // Otherwise the message with which the group falls quiet tells it in a moment.
            tells_commit: self.options.tells_commit_at_once
                && !(self.rests_at_once() && self.is_nearly_at_rest()),
        };
        for progress in &mut self.leading.progress {
            feeder.feed(progress, out);
        }
    }

    /// Asks a replica whether the entries in flight have arrived.
    pub(super) fn ask_where(&mut self, id: ReplicaId, out: &mut Vec<Output>) {
        let feeder = Feeder {
            me: self.id,
            term: self.hard_state.term,
            now: self.now,
            commit: self.commit,
            log: &self.log,
            options: &self.options,
            founders: founders_of(&self.configs, self.needs_state),
            tells_commit: false,
        };
        if let Some(progress) = self.leading.find(id) {
            feeder.send(progress, false, out);
        }
    }
}

/// Returns the first members, if others need a state first.
fn founders_of(configs: &Configs, needs_state: bool) -> Option<&Config> {
    needs_state.then(|| &**configs.at(LogIndex(0)).1)
}

impl Feeder<'_> {
    fn feed(&self, progress: &mut Progress, out: &mut Vec<Output>) {
        match progress.feeding {
            Feeding::Snapshot(_) | Feeding::Probe { asked: Some(_) } => {}
            Feeding::Probe { asked: None } => {
                if let Some(sent) = self.send(progress, true, out) {
                    progress.feeding = Feeding::Probe { asked: Some(sent) };
                }
            }
            Feeding::Replicate => {
                let (messages, bytes) =
                    (self.options.inflight_messages_max, self.options.inflight_bytes_max);
                let last = self.log.last_index();
                while progress.next <= last && progress.has_room(messages, bytes) {
                    if self.send(progress, true, out).is_none() {
                        return;
                    }
                }
                let can_know = self.commit.min(progress.next.previous());
                if self.tells_commit && can_know > progress.told_commit {
                    self.send(progress, false, out);
                }
            }
        }
    }

    /// Sends the entries from `next` on, or an empty message. Returns the last index in it and its
    /// bytes; none if a snapshot is needed.
    fn send(
        &self,
        progress: &mut Progress,
        has_entries: bool,
        out: &mut Vec<Output>,
    ) -> Option<(LogIndex, usize)> {
        let previous = progress.next.previous();
        let is_late = |founders: &Config| previous.0 == 0 && !founders.contains(progress.id);
        let needs_state = self.founders.is_some_and(is_late);
        let Some(term) = self.log.term_at(previous).filter(|_| !needs_state) else {
            progress.feed(Feeding::Snapshot(Box::new(Transfer::from(None, 0))));
            progress.sent_at = self.now;
            out.push(Output::ReadSnapshot { to: progress.id, id: None, offset: 0 });
            return None;
        };
        let (count, bytes) = if has_entries { self.fitting(progress.next) } else { (0, 0) };
        let entries: Vec<Entry> = self.log.from(progress.next).take(count).cloned().collect();
        if let (Feeding::Replicate, Some(last)) = (&progress.feeding, entries.last()) {
            progress.sent(last.index, bytes);
        }
        progress.sent_at = self.now;
        let end = LogIndex(previous.0 + entries.len() as u64);
        progress.told_commit = progress.told_commit.max(self.commit.min(end));
        let previous = Position { term, index: previous };
        let body = Body::Append { previous, commit: self.commit, entries };
        let message = Message { from: self.me, to: progress.id, term: self.term, body };
        out.push(Output::Send(message));
        Some((end, bytes))
    }

    /// Returns how many entries from an index on fit into a message (at least one), and their
    /// bytes.
    fn fitting(&self, from: LogIndex) -> (usize, usize) {
        let (mut count, mut sum) = (0, 0);
        for entry in self.log.from(from) {
            let bytes = entry.bytes();
            if count > 0 && sum + bytes > self.options.message_bytes_max {
                break;
            }
            count += 1;
            sum += bytes;
        }
        (count, sum)
    }
}
