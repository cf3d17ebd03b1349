//! Tells the other nodes how far the log is durable: see [`crate::witness`].

use placement::ANNOUNCED;
use raft::Ticks;

use super::Driver;
use crate::witness::TELL_TICKS;

/// The last mark that was told.
#[derive(Default)]
pub(super) struct Told {
    /// `None` if some node may lack it.
    pub(super) position: Option<u64>,
    next_at: Ticks,
}

impl Driver {
    pub(super) fn tell_mark_if_due(&mut self, now: Ticks) {
        if now >= self.mark.next_at {
            self.tell_mark(now);
        }
    }

    /// Tells the mark if it is a new one.
    pub(super) fn tell_mark(&mut self, now: Ticks) {
        let Some(position) = self.node.engine().log_synced().map(|it| it.0) else { return };
        if self.mark.position.replace(position) != Some(position) {
            self.mark.next_at = now.after(TELL_TICKS);
            self.shared.peers.send_to_all(ANNOUNCED, &self.shared.witness.message(position));
        }
    }
}
