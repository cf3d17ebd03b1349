//! Counters of table reads, for `stats`.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::memtable::thread_number;

/// Counters are spread over this many cache lines by thread, so that readers rarely share one.
const STRIPES: usize = 16;

/// Counters that all tables of an engine share. They are updated without ordering: a sum taken
/// during reads may miss a few.
#[derive(Debug, Default)]
pub struct TableStats {
    stripes: [Stripe; STRIPES],
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe {
    reads: AtomicU64,
    read_bytes: AtomicU64,
    filter_negatives: AtomicU64,
    filter_positives: AtomicU64,
    filter_false_positives: AtomicU64,
}

/// The values of the counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TableCounts {
    /// Number of reads from the disk.
    pub reads: u64,
    /// Bytes of these reads.
    pub read_bytes: u64,
    /// Point reads that a filter answered.
    pub filter_negatives: u64,
    /// Point reads that a filter did not exclude.
    pub filter_positives: u64,
    /// Those of them that found no entry, at any timestamp or at the requested one.
    pub filter_false_positives: u64,
}

impl TableStats {
    /// Returns the current values.
    pub fn counts(&self) -> TableCounts {
        let sum = |counter: fn(&Stripe) -> &AtomicU64| {
            self.stripes.iter().map(|stripe| counter(stripe).load(Ordering::Relaxed)).sum()
        };
        TableCounts {
            reads: sum(|stripe| &stripe.reads),
            read_bytes: sum(|stripe| &stripe.read_bytes),
            filter_negatives: sum(|stripe| &stripe.filter_negatives),
            filter_positives: sum(|stripe| &stripe.filter_positives),
            filter_false_positives: sum(|stripe| &stripe.filter_false_positives),
        }
    }

    pub(crate) fn add_read(&self, bytes: usize) {
        let stripe = self.stripe();
        stripe.reads.fetch_add(1, Ordering::Relaxed);
        stripe.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn add_probe(&self, is_positive: bool) {
        let stripe = self.stripe();
        let counter = if is_positive { &stripe.filter_positives } else { &stripe.filter_negatives };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_false_positive(&self) {
        self.stripe().filter_false_positives.fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    fn stripe(&self) -> &Stripe {
        &self.stripes[thread_number() % STRIPES]
    }
}
