//! The leader's view of one other replica, and how that replica gets entries.
//!
//! ```text
//!              accepted                     rejected, or
//!   ┌───────┐  (AppendReply)  ┌───────────┐ given up       ┌───────┐
//!   │ Probe │────────────────►│ Replicate │───────────────►│ Probe │
//!   └───────┘                 └───────────┘                └───────┘
//!       │  what it needs is compacted                          ▲
//!       │                     ┌───────────┐  snapshot failed   │
//!       └────────────────────►│ Snapshot  │────────────────────┘
//!                             └───────────┘  or is installed: Replicate
//! ```
//!
//! * Probe: one message at a time, until the logs are known to agree at some place.
//! * Replicate: entries are sent without waiting for answers, as far as the window allows.
//! * Snapshot: two chunks of a snapshot at a time.
//!
//! # Invariants
//! * `matched < next`; entries up to `matched` are durable there and never change.
//! * Only Replicate has messages in flight.

use std::collections::VecDeque;

use crate::{LogIndex, Options, ReplicaId, SnapshotMeta, Ticks};

#[derive(Debug, Clone)]
pub(crate) struct Progress {
    pub(crate) id: ReplicaId,
    /// Its log is durable and agrees with the leader's up to this index.
    pub(crate) matched: LogIndex,
    /// The first index that was not sent to it.
    pub(crate) next: LogIndex,
    pub(crate) feeding: Feeding,
    /// Messages in flight: the last index in each and its bytes.
    inflight: VecDeque<(LogIndex, usize)>,
    inflight_bytes: usize,
    /// When entries, a question or a chunk were last sent to it.
    pub(crate) sent_at: Ticks,
    /// When its last message arrived.
    pub(crate) heard_at: Ticks,
    /// The ticks that its last answer took, if that is more than between two heartbeats.
    pub(crate) delay: u32,
    /// It has not answered for long, although it was asked: the group can fall quiet without it.
    pub(crate) is_gone: bool,
    /// Send time of the newest heartbeat that it answered, by the leader's clock.
    pub(crate) acked_sent: Option<Ticks>,
    /// When that answer arrived. Unlike `heard_at`, nothing else moves it.
    pub(crate) acked_at: Ticks,
    /// The newest heartbeat round that it answered.
    pub(crate) acked_round: u64,
    /// The newest commit index that was sent to it.
    pub(crate) told_commit: LogIndex,
}

/// How a replica gets what it lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Feeding {
    Probe {
        /// The unanswered probe: its last index and its bytes. An answered heartbeat ends the wait,
        /// because then the probe was lost.
        asked: Option<(LogIndex, usize)>,
    },
    Replicate,
    /// Boxed, because it is large and rare.
    Snapshot(Box<Transfer>),
}

/// Election timeouts that a distant replica gets more for an answer, at most.
const DELAY_TIMEOUTS_MAX: u64 = 4;

/// The same for the first answer after a quiet time. The last one before it may only have been late
/// because the leader was suspended, and no other has corrected that.
const WOKEN_DELAY_TIMEOUTS_MAX: u64 = 2;

/// One chunk is read and sent while the replica writes the one before.
const CHUNKS_MAX: usize = 2;

/// A snapshot that is being sent to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Transfer {
    /// The snapshot, once the driver has chosen one.
    pub(crate) meta: Option<SnapshotMeta>,
    /// Offset of the next chunk.
    pub(crate) offset: u64,
    /// True while the driver owes that chunk.
    pub(crate) awaits_driver: bool,
    /// Offsets of the chunks that are on their way, at most [`CHUNKS_MAX`].
    pub(crate) sent: VecDeque<u64>,
    /// The last one was sent.
    pub(crate) is_whole: bool,
    /// An offset before those of `sent` that the last answer has asked for.
    pub(crate) behind: Option<u64>,
}

impl Transfer {
    /// Returns a transfer whose next chunk begins there, for which the driver is asked.
    pub(crate) fn from(meta: Option<SnapshotMeta>, offset: u64) -> Transfer {
        let sent = VecDeque::new();
        Transfer { meta, offset, awaits_driver: true, sent, is_whole: false, behind: None }
    }

    /// Returns true if the driver has to be asked for the next chunk, and expects it from then on.
    pub(crate) fn ask_ahead(&mut self) -> bool {
        let is_due = !self.awaits_driver && !self.is_whole && self.sent.len() < CHUNKS_MAX;
        self.awaits_driver |= is_due;
        is_due
    }

    /// Returns true if a log that is complete up to `index` needs nothing of the snapshot.
    pub(crate) fn is_within(&self, index: LogIndex) -> bool {
        self.meta.as_ref().is_some_and(|meta| meta.position.index <= index)
    }
}

impl Progress {
    pub(crate) fn new(id: ReplicaId, next: LogIndex, now: Ticks) -> Progress {
        Progress {
            id,
            matched: LogIndex(0),
            next,
            feeding: Feeding::Probe { asked: None },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            sent_at: now,
            // The replica has one election timeout to answer.
            heard_at: now,
            delay: 0,
            is_gone: false,
            acked_sent: None,
            acked_at: now,
            acked_round: 0,
            told_commit: LogIndex(0),
        }
    }

    /// Records how many ticks an answer took.
    pub(crate) fn answered_in(&mut self, ticks: u64, options: &Options) {
        let most = options.election_timeout_ticks.saturating_mul(DELAY_TIMEOUTS_MAX);
        let delay = if ticks >= options.heartbeat_ticks { ticks.min(most) } else { 0 };
        self.delay = u32::try_from(delay).unwrap_or(u32::MAX);
    }

    /// Expects answers again, after a quiet time.
    pub(crate) fn wake(&mut self, now: Ticks, options: &Options) {
        let most = options.election_timeout_ticks.saturating_mul(WOKEN_DELAY_TIMEOUTS_MAX);
        self.heard_at = now;
        self.delay = self.delay.min(u32::try_from(most).unwrap_or(u32::MAX));
    }

    /// Returns true if it is too far away ever to have answered the newest heartbeat, and has
    /// answered one within some ticks.
    pub(crate) fn answers_from_afar(&self, within_ticks: u64, now: Ticks) -> bool {
        let is_recent = |sent: Ticks| now < sent.after(u64::from(self.delay) + within_ticks);
        self.delay > 0 && self.acked_sent.is_some_and(is_recent)
    }

    /// Returns from when its silence counts. No lease depends on that.
    pub(crate) fn missed_since(&self) -> Ticks {
        self.heard_at.after(self.delay.into())
    }

    /// Releases the memory that is kept for more messages in flight.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.inflight.shrink_to_fit();
    }

    /// Returns true while another message may be sent.
    pub(crate) fn has_room(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.inflight.len() < messages_max && self.inflight_bytes < bytes_max
    }

    /// Records a sent message with entries up to `last`.
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: usize) {
        self.inflight.push_back((last, bytes));
        self.inflight_bytes += bytes;
        self.next = last.next();
    }

    /// Records that the replica's log is durable up to `matched`. Returns true if that is new.
    pub(crate) fn acknowledged(&mut self, matched: LogIndex) -> bool {
        while let Some(&(last, bytes)) = self.inflight.front()
            && last <= matched
        {
            self.inflight.pop_front();
            self.inflight_bytes -= bytes;
        }
        let is_news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        is_news
    }

    pub(crate) fn probe(&mut self, next: LogIndex) {
        self.feed(Feeding::Probe { asked: None });
        self.next = next.max(self.matched.next());
    }

    pub(crate) fn replicate(&mut self) {
        self.feed(Feeding::Replicate);
        self.next = self.next.max(self.matched.next());
    }

    pub(crate) fn feed(&mut self, feeding: Feeding) {
        self.feeding = feeding;
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    /// # Panics
    /// If an invariant of the header does not hold.
    pub(crate) fn check_invariants(&self) {
        assert!(self.matched < self.next, "what is acknowledged was sent: {self:?}");
        let is_empty = self.inflight.is_empty();
        assert!(is_empty || self.feeding == Feeding::Replicate, "in flight: {self:?}");
        let bytes: usize = self.inflight.iter().map(|(_, bytes)| bytes).sum();
        assert_eq!(bytes, self.inflight_bytes, "bytes in flight: {self:?}");
    }
}
