//! Reads at a follower, which may be any number of entries behind.
//!
//! Timestamps rise in the log. So the rows at `ts` are complete once the follower has applied an
//! entry at or above `ts`, but for the keys that a promise may still write. If the shard has no
//! such entry, the follower asks the leader to let `ts` pass, and for the entry to wait for.

use super::Ts;
use super::keys::Keys;
use super::message::{Address, Caller, Out, Request, Response};
use super::mutant::Mutant;
use super::state::{Entry, State};

#[derive(Debug)]
pub(super) struct Follower {
    /// Number of applied entries, and the state after them.
    pub(super) applied: usize,
    state: State,
    /// With this many entries, the rows up to this timestamp are complete.
    closed: (usize, Ts),
    reads: Vec<(Caller, Keys, Ts)>,
}

impl Follower {
    pub(super) fn new(state: State) -> Follower {
        Follower { applied: 0, state, closed: (0, 0), reads: Vec::new() }
    }

    pub(super) fn read(&mut self, caller: Caller, keys: Keys, ts: Ts, out: &mut Out) {
        if !self.is_complete(ts, out) {
            out.send(Address::Leader(self.state.keys.first()), Request::Close { ts });
        }
        self.reads.push((caller, keys, ts));
        self.serve(out);
    }

    pub(super) fn learn_closed(&mut self, index: usize, ts: Ts, out: &mut Out) {
        if ts > self.closed.1 {
            self.closed = (index, ts);
        }
        self.serve(out);
    }

    pub(super) fn apply_next(&mut self, log: &[(Ts, Entry)], out: &mut Out) {
        let (ts, entry) = log[self.applied];
        self.applied += 1;
        self.state.apply(ts, entry, out.mutant);
        self.serve(out);
    }

    fn is_complete(&self, ts: Ts, out: &Out) -> bool {
        let (index, closed) = self.closed;
        let has_entries = self.applied >= index || out.is(Mutant::FollowerIgnoresIndex);
        ts <= self.state.last_ts || ts <= closed && has_entries
    }

    fn serve(&mut self, out: &mut Out) {
        for (caller, wanted, ts) in std::mem::take(&mut self.reads) {
            let keys = wanted & self.state.keys;
            // The client will ask again, at the leader.
            if keys.is_empty() || ts < self.state.watermark {
                continue;
            }
            let is_unsettled =
                self.state.is_unsettled(keys, ts) && !out.is(Mutant::FollowerReadsPastPromises);
            if is_unsettled || !self.is_complete(ts, out) {
                self.reads.push((caller, wanted, ts));
                continue;
            }
            out.count(match ts <= self.state.last_ts {
                true => "follower reads below the last entry",
                false => "follower reads at a closed timestamp",
            });
            out.reply(caller, Response::Rows(self.state.rows(keys, ts)));
        }
    }
}
