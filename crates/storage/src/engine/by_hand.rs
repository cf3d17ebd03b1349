//! A compaction by hand: it takes everything, whatever the cost, and still comes to an end.
//!
//! Writers would supply work for ever. So once they have added tables, it takes only what was
//! settled at its beginning, and leaves the rest to the background. Last, it rewrites once each
//! earlier table that has garbage and reaches above the watermark.

use std::ops::ControlFlow;

use base::Timestamp;

use super::{Compacted, Engine};
use crate::Result;
use crate::compaction::{END_OF_TIME_MS, InProgress, Progress, Shape};
use crate::sync::Ordering;

/// The state of the engine when a compaction by hand began.
#[derive(Debug, Clone, Copy)]
pub struct ByHand {
    writes: u64,
    flushes: u64,
    bulk_rows: u64,
    settled: Settled,
}

/// What later writes do not add to: tables up to a watermark, and value files below a number.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settled {
    pub(super) watermark: Timestamp,
    pub(super) next_file: u64,
    /// Nothing else is compacted, because writers have added tables.
    pub(super) is_exclusive: bool,
}

impl ByHand {
    /// Returns true if tables with new writes were added between this state and a later one.
    fn is_outrun_by(&self, now: &ByHand) -> bool {
        (now.writes != self.writes && now.flushes != self.flushes)
            || now.bulk_rows != self.bulk_rows
    }
}

impl Engine {
    /// Marks the beginning of a compaction by hand.
    pub fn begin_by_hand(&self) -> ByHand {
        ByHand {
            writes: self.writes(),
            flushes: self.counters.flushes.load(Ordering::Relaxed),
            bulk_rows: self.counters.bulk_rows.load(Ordering::Relaxed),
            settled: Settled {
                watermark: self.pins.watermark(),
                next_file: self.tables.next_number(),
                is_exclusive: false,
            },
        }
    }

    /// Runs the next step of a compaction by hand. Returns `Nothing` at its end, and `Stopped` also
    /// while it has to wait for other compactions.
    ///
    /// # Errors
    /// As [`Engine::compact_next`].
    pub fn compact_by_hand(
        &self,
        begun: ByHand,
        pace: impl FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Compacted> {
        let settled =
            Settled { is_exclusive: begun.is_outrun_by(&self.begin_by_hand()), ..begun.settled };
        let was_busy = self.is_compacting();
        let done = self.compact(END_OF_TIME_MS, Some(settled), pace)?;
        // Tables in another compaction are not available until it has finished.
        let waits = || match settled.is_exclusive {
            false => was_busy || self.is_compacting(),
            true => {
                let (shape, none) = (Shape::from(&*self.version()), InProgress::default());
                let (choice, _) =
                    self.pick(Some(settled), &shape, &none, settled.watermark, END_OF_TIME_MS);
                choice.plan().is_some()
            }
        };
        Ok(if done == Compacted::Nothing && waits() { Compacted::Stopped } else { done })
    }
}
