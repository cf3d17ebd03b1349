//! The writes of the node's log: one for all that its replicas have appended in a step.
//!
//! ```text
//!   appended ──► Disk {ticket} ──► DiskDone ──► durable: the replicas are told
//!                     ▲               │ no space
//!                     └─ there is ◄───┘
//! ```
//!
//! To its replicas, a write that waits for space is a slow one.

use storage::LogWrite;

use super::{Node, Output};

/// A write that was handed over and may not be durable yet.
pub(super) struct PendingWrite {
    pub(super) ticket: u64,
    work: LogWrite,
    /// The groups with records in it.
    pub(super) groups: Vec<u64>,
}

impl Node {
    /// Hands over everything that the replicas have appended, as one write.
    pub(super) fn write_log(&mut self, out: &mut Vec<Output>) {
        let (ticket, mut groups) = (self.next_ticket, Vec::new());
        for group in &self.touched {
            if self.replicas.get_mut(group).is_some_and(|replica| replica.hand_over(ticket)) {
                groups.push(*group);
            }
        }
        let new = (!groups.is_empty()).then_some(ticket);
        if new.is_some() {
            self.next_ticket += 1;
            self.writes.push_back(PendingWrite { ticket, work: self.engine.log_write(), groups });
        }
        self.write_together(new, out);
    }

    /// Returns the work of a ticket, for any thread to do. None if it is known to be done.
    pub fn log_work(&self, ticket: u64) -> Option<LogWrite> {
        let found = self.writes.iter().find(|write| write.ticket == ticket);
        found.map(|write| write.work.clone())
    }

    pub(super) fn disk_done(
        &mut self,
        ticket: u64,
        result: Result<(), String>,
        out: &mut Vec<Output>,
    ) {
        if let Err(what) = result {
            return self.fail(format!("the log could not be written: {what}"));
        }
        let Some(at) = self.writes.iter().position(|write| write.ticket == ticket) else {
            return;
        };
        if !cfg!(mutant = "acknowledges_before_sync") {
            // A write that was done long ago returns at once.
            match self.engine.check_log_space().and_then(|()| self.writes[at].work.run()) {
                Ok(()) => {}
                Err(storage::Error::Unconfirmed { .. }) => {
                    out.push(Output::Trouble("the disk is full: the log waits for space".into()));
                    return self.wait_for_space();
                }
                Err(error) => return self.fail(error.to_string()),
            }
        }
        let writes: Vec<_> = self.writes.drain(..=at).collect();
        for group in writes.iter().flat_map(|write| &write.groups) {
            if let Some(replica) = self.touch(*group) {
                replica.written(ticket, out);
            }
        }
    }

    fn wait_for_space(&mut self) {
        self.space_at.get_or_insert(self.now.after(self.options.raft.heartbeat_ticks.max(1)));
    }

    /// Hands the writes over again that have waited for space, once there is some.
    pub(super) fn look_for_space(&mut self, out: &mut Vec<Output>) {
        if self.space_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        if self.engine.log_waits_for_space() {
            return self.wait_for_space();
        }
        out.extend(self.writes.back().map(|write| Output::Disk { ticket: write.ticket }));
    }
}
