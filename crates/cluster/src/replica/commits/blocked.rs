//! Requests that wait for the end of other transactions, and the order in which they go on.

use base::Timestamp;

use crate::node::Output;
use crate::replica::Replica;
use crate::request::Request;
use crate::state::TxnId;

impl Replica {
    /// Tries the requests again that may go on now.
    pub(super) fn retry_blocked(&mut self, out: &mut Vec<Output>) {
        let stamp_ms = self.stamp_ms();
        let Some(leading) = self.leading.as_mut().filter(|it| !it.blocked.is_empty()) else {
            return;
        };
        // Commits in this group alone wait on other threads, and would always find the next promise
        // in place. They get the time of one entry that changes nothing.
        let nothing = |ts| leading.log.append_end(ts, TxnId::default(), None);
        if leading.shard.take_woken()
            && let Ok(pause) = leading.shard.order(stamp_ms, nothing)
        {
            return leading.blocked.iter_mut().for_each(|(until, ..)| *until = pause.ts());
        }
        let visible = leading.shard.visible();
        let is_free = |(ts, ..): &mut (Timestamp, u64, Request)| *ts <= visible;
        let mut free: Vec<_> =
            std::iter::from_fn(|| leading.blocked.pop_front_if(is_free)).collect();
        // The oldest first, as in all other groups: a younger one would be given up for it.
        free.sort_by_key(|(.., request)| match request {
            Request::Commit(commit) | Request::Promise(commit) => Some(commit.txn),
            _ => None,
        });
        for (_, id, request) in free {
            self.order_for(id, request, out);
        }
    }

    /// Returns true if the same promise waits already: nodes repeat what is not answered soon.
    pub(super) fn is_blocked_already(&self, request: &Request) -> bool {
        let mut blocked = self.leading.iter().flat_map(|leading| &leading.blocked);
        matches!(request, Request::Promise(_)) && blocked.any(|(.., waiting)| waiting == request)
    }

    /// Refuses the requests that wait for other transactions, because one of those does not end.
    /// Their repetitions would take all places of requests in the end.
    pub(in crate::replica) fn refuse_blocked(&mut self, out: &mut Vec<Output>) {
        let response = self.busy();
        let blocked = self.leading.iter_mut().flat_map(|leading| leading.blocked.drain(..));
        out.extend(blocked.map(|(_, id, _)| Output::Reply { id, response: response.clone() }));
    }
}
