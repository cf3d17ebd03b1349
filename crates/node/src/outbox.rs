//! When the messages for another node are sent.
//!
//! Those for which nothing waits, such as the news of a commit, go with the next one to the same
//! node: so they cost no packet, and wake no thread there. Here all stay in order, but those about
//! the time, which go alone. The thread that reads the connection answers those by itself.

use std::io;

use bytes::Bytes;
use cluster::TIME;
use raft::Ticks;

use crate::unsent::Unsent;

/// Maximum time for which messages, and ends of transactions, wait for others to go with if nothing
/// waits for them. A client that commits again and again is back sooner.
pub(crate) const WAIT_TICKS: u64 = 5;

/// The messages for one node.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Those that may wait, and until when, once that is known.
    waiting: Vec<(u64, Bytes)>,
    until: Option<Ticks>,
    /// Those that go now, and whether there are any.
    unsent: Unsent,
    is_due: bool,
}

impl Outbox {
    pub(crate) fn new(takes_parts: bool) -> Outbox {
        Outbox { unsent: Unsent::new(takes_parts), ..Outbox::default() }
    }

    /// Adds a message of a group.
    pub(crate) fn add(&mut self, group: u64, bytes: Bytes, may_wait: bool) {
        if may_wait {
            return self.waiting.push((group, bytes));
        }
        if group != TIME {
            self.hurry();
        }
        self.unsent.add(group, bytes);
        self.is_due = true;
    }

    /// Ends the wait of all messages.
    pub(crate) fn hurry(&mut self) {
        self.is_due |= !self.waiting.is_empty();
        self.waiting.drain(..).for_each(|(group, bytes)| self.unsent.add(group, bytes));
        self.until = None;
    }

    /// Ends the wait if it is time. Otherwise returns when that is.
    pub(crate) fn release_if_due(&mut self, now: Ticks) -> Option<Ticks> {
        if !self.waiting.is_empty() && *self.until.get_or_insert(now.after(WAIT_TICKS)) <= now {
            self.hurry();
        }
        self.until
    }

    /// Calls `send` if something is due, which returns true if it has sent everything. Returns true
    /// if it has to be called again.
    pub(crate) fn send(&mut self, send: impl FnOnce(&mut Unsent) -> io::Result<bool>) -> bool {
        self.is_due = self.is_due && matches!(send(&mut self.unsent), Ok(false));
        self.is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Frame;

    /// Returns the groups of the messages that are sent at some time.
    fn sent(outbox: &mut Outbox, now: u64) -> Vec<u64> {
        let mut wire = Vec::new();
        outbox.release_if_due(Ticks(now));
        outbox.send(|unsent| {
            unsent.send_by(|bytes, _| {
                wire.extend_from_slice(bytes);
                Ok(true)
            })
        });
        let (mut wire, mut groups) = (&wire[..], Vec::new());
        while let Some(Frame::Message { group, .. }) = Frame::read(&mut wire).unwrap() {
            groups.push(group);
        }
        groups
    }

    #[test]
    fn messages_wait_for_one_that_cannot_and_never_for_long() {
        let mut outbox = Outbox::default();
        outbox.add(2, Bytes::new(), true);
        assert_eq!(outbox.release_if_due(Ticks(10)), Some(Ticks(10 + WAIT_TICKS)));
        outbox.add(3, Bytes::new(), true);
        assert_eq!(sent(&mut outbox, 9 + WAIT_TICKS), []);
        assert_eq!(sent(&mut outbox, 10 + WAIT_TICKS), [2, 3], "the first one counts");
        outbox.add(4, Bytes::new(), true);
        outbox.add(TIME, Bytes::new(), false);
        assert_eq!(sent(&mut outbox, 20), [TIME]);
        outbox.add(5, Bytes::new(), false);
        outbox.add(6, Bytes::new(), true);
        assert_eq!(sent(&mut outbox, 20), [4, 5]);
        outbox.hurry();
        assert_eq!(sent(&mut outbox, 20), [6]);
        assert_eq!(outbox.release_if_due(Ticks(20)), None);
    }
}
