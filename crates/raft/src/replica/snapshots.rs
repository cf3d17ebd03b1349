//! Snapshots of the state, for replicas that need entries which the log no longer has.
//!
//! ```text
//!   driver          leader                         follower           its driver
//!     │◄ ReadSnapshot │                                │                   │
//!     │ SnapshotChunk►│ Snapshot, offset 0 ───────────►│ InstallSnapshot ─►│
//!     │◄ ReadSnapshot │◄──── SnapshotReply, offset n ──│                   │
//!     │ SnapshotChunk►│ Snapshot, offset n, last ─────►│ InstallSnapshot ─►│ checks, makes it
//!     │               │                                │◄── SnapshotDone   │ the state, durably
//!     │               │◄──── AppendReply, its index ───│                   │
//! ```
//!
//! Two chunks are in flight at a time: one is read and sent while the other is written. The
//! leader's driver controls the speed: it chooses the size of chunks and when to provide them. An
//! interrupted transfer resumes where it stopped, because a chunk at a wrong offset is answered
//! with the right one.
//!
//! The snapshot takes effect here when the driver has made it the state, not when it has arrived. A
//! crash in between leaves the old log, with the old or the new state: recovery
//! ([`super::recovery`]) then does what [`Raft::snapshot_done`] would have done.

use bytes::Bytes;

use super::{Raft, Role};
use crate::config::Configs;
use crate::progress::{Feeding, Transfer};
use crate::{Body, Output, ReplicaId, SnapshotMeta};

/// A chunk of a snapshot.
#[derive(Debug, Clone)]
pub(super) struct Chunk {
    meta: SnapshotMeta,
    offset: u64,
    data: Bytes,
    is_last: bool,
}

/// The leader's side.
impl Raft {
    pub(super) fn send_chunk(
        &mut self,
        to: ReplicaId,
        meta: SnapshotMeta,
        offset: u64,
        data: Bytes,
        is_last: bool,
        out: &mut Vec<Output>,
    ) {
        if self.role != Role::Leader || meta.position.index > self.commit {
            return;
        }
        let now = self.now;
        let Some(progress) = self.leading.find(to) else { return };
        let Feeding::Snapshot(transfer) = &mut progress.feeding else { return };
        let is_wanted = transfer.awaits_driver
            && transfer.offset == offset
            && transfer.meta.as_ref().is_none_or(|known| known.id == meta.id);
        if !is_wanted {
            return;
        }
        let id = meta.id;
        transfer.sent.push_back(offset);
        transfer.offset = offset + data.len() as u64;
        (transfer.awaits_driver, transfer.is_whole) = (false, is_last);
        transfer.meta = Some(meta.clone());
        let next = transfer.ask_ahead().then_some(transfer.offset);
        progress.sent_at = now;
        self.send(to, Body::Snapshot { meta, offset, data, is_last }, out);
        if let Some(offset) = next {
            out.push(Output::ReadSnapshot { to, id: Some(id), offset });
        }
    }

    /// Ends the transfer. It starts from the beginning after the next answered heartbeat.
    pub(super) fn snapshot_failed(&mut self, to: ReplicaId) {
        let now = self.now;
        if let Some(progress) = self.leading.find(to)
            && matches!(progress.feeding, Feeding::Snapshot(_))
        {
            let next = progress.next;
            progress.probe(next);
            progress.feeding = Feeding::Probe { asked: Some((progress.next.previous(), 0)) };
            progress.sent_at = now;
        }
    }

    pub(super) fn chunk_arrived(
        &mut self,
        from: ReplicaId,
        id: u64,
        wanted: u64,
        out: &mut Vec<Output>,
    ) {
        let now = self.now;
        let Some(progress) = self.leading.find(from) else { return };
        progress.heard_at = now;
        let Feeding::Snapshot(transfer) = &mut progress.feeding else { return };
        let is_current = transfer.meta.as_ref().is_some_and(|meta| meta.id == id);
        if !is_current {
            return;
        }
        let first = transfer.sent.front().copied().unwrap_or(transfer.offset);
        transfer.behind = None;
        if wanted == transfer.offset && !transfer.is_whole {
            transfer.sent.clear();
        } else if let Some(at) = transfer.sent.iter().position(|sent| *sent == wanted) {
            // That chunk is on its way already. If each copy of a reply were answered with a chunk,
            // which is replied to as well, the messages would multiply. A lost chunk is sent again
            // after a timeout.
            transfer.sent.drain(..at);
        } else if wanted > 0 && wanted < first {
            // Probably a late copy. But the late one may have been the answer that led this far,
            // from before the follower lost its chunks. The timeout decides.
            transfer.behind = Some(wanted);
            return;
        } else {
            // The follower chooses the offset: it may have a part of this snapshot, or have lost
            // it. A transfer from the beginning takes a newer snapshot; this one may even be
            // invalid.
            let meta = transfer.meta.take().filter(|_| wanted > 0);
            **transfer = Transfer::from(meta, wanted);
            transfer.awaits_driver = false;
        }
        if transfer.ask_ahead() {
            let (id, offset) = (transfer.meta.as_ref().map(|meta| meta.id), transfer.offset);
            progress.sent_at = now;
            out.push(Output::ReadSnapshot { to: from, id, offset });
        }
    }

    /// Asks the driver again for the first chunk that the follower lacks.
    pub(super) fn ask_driver_again(&mut self, to: ReplicaId, out: &mut Vec<Output>) {
        let now = self.now;
        let Some(progress) = self.leading.find(to) else { return };
        if let Feeding::Snapshot(transfer) = &mut progress.feeding {
            let offset =
                transfer.behind.or(transfer.sent.front().copied()).unwrap_or(transfer.offset);
            **transfer = Transfer::from(transfer.meta.take(), offset);
            progress.sent_at = now;
            let id = transfer.meta.as_ref().map(|meta| meta.id);
            out.push(Output::ReadSnapshot { to, id, offset });
        }
    }
}

/// The follower's side.
impl Raft {
    pub(super) fn accept_chunk(
        &mut self,
        from: ReplicaId,
        meta: SnapshotMeta,
        offset: u64,
        data: Bytes,
        is_last: bool,
        out: &mut Vec<Output>,
    ) {
        if !self.hear_leader(from, out) || self.following.is_installing() {
            return;
        }
        let position = meta.position;
        if self.log.term_at(position.index) == Some(position.term) {
            // Raft figure 13, step 6: the log has these entries, so it is kept. Everything in a
            // snapshot is committed.
            self.commit_to(position.index, out);
        }
        if position.index <= self.commit {
            // The leader continues behind what is durable here.
            (self.following.incoming, self.following.early) = (None, None);
            self.following.owe(self.commit);
            return self.settle_acknowledgement(out);
        }
        let wanted = match self.following.incoming.as_deref() {
            Some((known, received)) if known.id == meta.id => *received,
            _ => 0,
        };
        let chunk = Chunk { meta, offset, data, is_last };
        if offset != wanted {
            let reply = Body::SnapshotReply { id: chunk.meta.id, offset: wanted };
            // The network may have changed the order of two.
            self.following.early = (chunk.offset > wanted).then(|| Box::new(chunk));
            return self.send(from, reply, out);
        }
        let mut next = Some(chunk);
        while let Some(chunk) = next {
            next = self.take_chunk(from, chunk, out);
        }
    }

    /// Takes the wanted chunk of a snapshot. Returns the one behind it, if that is here already.
    fn take_chunk(
        &mut self,
        from: ReplicaId,
        chunk: Chunk,
        out: &mut Vec<Output>,
    ) -> Option<Chunk> {
        let Chunk { meta, offset, data, is_last } = chunk;
        let (id, received) = (meta.id, offset.saturating_add(data.len() as u64));
        let early = self.following.early.take().map(|early| *early);
        if is_last {
            self.following.incoming = None;
            self.following.installing = Some(Box::new(meta.clone()));
        } else {
            self.following.incoming = Some(Box::new((meta.clone(), received)));
            self.send(from, Body::SnapshotReply { id, offset: received }, out);
        }
        out.push(Output::InstallSnapshot { meta, offset, data, is_last });
        early.filter(|early| !is_last && early.meta.id == id && early.offset == received)
    }

    pub(super) fn snapshot_done(&mut self, id: u64, is_installed: bool, out: &mut Vec<Output>) {
        if self.following.incoming.take_if(|part| !is_installed && part.0.id == id).is_some() {
            // The next chunk is answered with a request for the first one.
            self.following.early = None;
        }
        if self.following.installing.as_ref().is_none_or(|meta| meta.id != id) {
            return;
        }
        let Some(meta) = self.following.installing.take() else { return };
        if !is_installed {
            if let Some(leader) = self.leader {
                self.send(leader, Body::SnapshotReply { id, offset: 0 }, out);
            }
            return;
        }
        // The log disagrees with the snapshot, or it would not have been accepted; and since then
        // no entry was appended or committed.
        self.begin_behind(&meta, out);
        self.following.owe(meta.position.index);
        self.settle_acknowledgement(out);
    }

    pub(super) fn adopt(&mut self, meta: SnapshotMeta, out: &mut Vec<Output>) {
        if self.log.last_index().0 > 0 {
            return;
        }
        if meta.position.term > self.hard_state.term {
            self.step_down(meta.position.term, None, out);
        }
        (self.following.incoming, self.following.installing) = (None, None);
        self.following.early = None;
        self.begin_behind(&meta, out);
        self.draw_deadline();
    }

    /// Goes on behind the state of a snapshot.
    fn begin_behind(&mut self, meta: &SnapshotMeta, out: &mut Vec<Output>) {
        let index = meta.position.index;
        self.log.reset(meta.position, self.hard_state.term);
        self.configs = Configs::new(meta.config_index, meta.config.clone());
        self.config_changed(out);
        self.commit = index;
        self.applied = index;
    }
}
