//! Requests that wait for the end of other transactions, and the order in which they go on.

use std::collections::VecDeque;

use base::Timestamp;

use crate::node::Output;
use crate::replica::Replica;
use crate::request::Request;
use crate::state::TxnId;

/// Requests that depend on an unapplied commit.
#[derive(Default)]
pub(super) struct Blocked {
    /// Each is tried again when everything up to its timestamp is applied.
    pub(super) requests: VecDeque<(Timestamp, u64, Request)>,
    /// The end of the pause that they take for others.
    pause: Option<Timestamp>,
}

impl Blocked {
    /// Returns the requests that go on now. `pause` begins a pause, if one is wanted, and returns
    /// its end. No pause follows another before the requests were tried, or they could starve.
    fn take_free(
        &mut self,
        visible: Timestamp,
        pause: Option<impl FnOnce() -> Option<Timestamp>>,
    ) -> Vec<(u64, Request)> {
        if self.pause.is_none()
            && let Some(end) = pause.and_then(|begin| begin())
        {
            self.pause = Some(end);
            self.requests.iter_mut().for_each(|(until, ..)| *until = end);
            return Vec::new();
        }
        self.pause.take_if(|end| *end <= visible);
        let free = std::iter::from_fn(|| self.requests.pop_front_if(|(ts, ..)| *ts <= visible));
        free.map(|(_, id, request)| (id, request)).collect()
    }
}

impl Replica {
    /// Tries the requests again that may go on now.
    pub(super) fn retry_blocked(&mut self, out: &mut Vec<Output>) {
        let stamp_ms = self.stamp_ms();
        let Some(leading) = self.leading.as_mut().filter(|it| !it.blocked.requests.is_empty())
        else {
            return;
        };
        // Commits in this group alone wait on other threads, and would always find the next promise
        // in place. They get the time of one entry that changes nothing.
        let nothing = |ts| leading.log.append_end(ts, TxnId::default(), None);
        let pause = || leading.shard.order(stamp_ms, nothing).ok().map(|pause| pause.ts());
        let is_woken = leading.shard.take_woken();
        let mut free =
            leading.blocked.take_free(leading.shard.visible(), is_woken.then_some(pause));
        // The oldest first, as in all other groups: a younger one would be given up for it.
        free.sort_by_key(|(_, request)| match request {
            Request::Commit(commit) | Request::Promise(commit) => Some(commit.txn),
            _ => None,
        });
        for (id, request) in free {
            self.order_for(id, request, out);
        }
    }

    /// Returns true if the same promise waits already: nodes repeat what is not answered soon.
    pub(super) fn waits_already(&self, request: &Request) -> bool {
        let blocked = self.leading.iter().flat_map(|leading| &leading.blocked.requests);
        let queued = self.queue.iter().map(|(_, waiting)| waiting);
        let mut all =
            blocked.map(|(.., waiting)| waiting).chain(queued).chain(self.time.requests());
        matches!(request, Request::Promise(_)) && all.any(|waiting| waiting == request)
    }

    /// Refuses the requests that wait for other transactions, because one of those does not end.
    /// Their repetitions would take all places of requests in the end.
    pub(in crate::replica) fn refuse_blocked(&mut self, out: &mut Vec<Output>) {
        let response = self.busy();
        let blocked =
            self.leading.iter_mut().flat_map(|leading| leading.blocked.requests.drain(..));
        out.extend(blocked.map(|(_, id, _)| Output::Reply { id, response: response.clone() }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pause put off all requests, also those whose last pause was over.
    #[test]
    fn a_request_goes_on_after_one_pause_however_many_are_wanted() {
        let ts = Timestamp::from_raw;
        let mut blocked = Blocked::default();
        let mut step = |is_new: bool, visible| {
            blocked.requests.extend(is_new.then_some((ts(visible), 7, Request::Begin)));
            blocked.take_free(ts(visible), Some(|| Some(ts(visible + 2)))).len()
        };
        assert_eq!([step(true, 1), step(false, 2), step(false, 3)], [0, 0, 1]);
        assert_eq!([step(true, 4), step(false, 6)], [0, 1], "the next one has its pause, too");
    }
}
