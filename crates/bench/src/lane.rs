//! A lane: one closed loop of operations with its own keys, clock and latencies.
//!
//! ```text
//!  start         measured from                                   end
//!    |--- warm-up ---|---------------- recorded -------------------|
//!    op  op  op  op  op  op  op  op ...
//! ```
//!
//! An operation is timed from the end of the previous one, which needs one reading of the clock
//! instead of two, and includes the generation of the next key. Only operations that end inside the
//! window count.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::random::Random;
use crate::records::{KEY_BYTES, Values, key};
use crate::store::Result;

/// The time window of a cell's lanes, and its limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) measured_from: Instant,
    pub(crate) end: Option<Instant>,
    /// Maximum number of operations that one lane records.
    pub(crate) ops_max: u64,
}

impl Window {
    pub(crate) fn timed(warm_up: Duration, length: Duration, ops_max: u64) -> Window {
        let measured_from = Instant::now() + warm_up;
        Window { measured_from, end: Some(measured_from + length), ops_max }
    }

    /// Returns a window that ends after a number of operations, or after `patience`.
    pub(crate) fn counted(ops_max: u64, patience: Duration) -> Window {
        let now = Instant::now();
        Window { measured_from: now, end: Some(now + patience), ops_max }
    }

    /// Returns a window of one operation of any length.
    pub(crate) fn once() -> Window {
        Window { measured_from: Instant::now(), end: None, ops_max: 1 }
    }
}

/// The operations that ended together, with a single latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Done {
    pub(crate) ops: u64,
    /// Attempts that ended in a conflict.
    pub(crate) aborts: u64,
    /// Bytes of keys and values written.
    pub(crate) bytes: u64,
}

impl Done {
    /// One operation without writes.
    pub(crate) const READ: Done = Done { ops: 1, aborts: 0, bytes: 0 };

    /// One operation that wrote a row.
    pub(crate) fn wrote(bytes: u64) -> Done {
        Done { ops: 1, aborts: 0, bytes }
    }
}

/// One closed loop: at most one operation of a lane is in progress.
pub struct Lane {
    window: Window,
    last: Instant,
    latencies: Histogram<u64>,
    total: Done,
    pub(crate) random: Random,
    pub(crate) values: Values,
    records: u64,
    key: [u8; KEY_BYTES],
}

impl Lane {
    pub(crate) fn new(window: Window, seed: u64, records: u64, values: Values) -> Lane {
        Lane {
            window,
            last: Instant::now(),
            latencies: new_histogram(),
            total: Done::default(),
            random: Random::new(seed),
            values,
            records,
            key: [0; KEY_BYTES],
        }
    }

    /// Returns the next row to put durably, or `None` when the lane is done. Each row must be
    /// acknowledged before the next call.
    pub fn next_put(&mut self) -> Option<(&[u8], &[u8])> {
        if !self.goes_on() {
            return None;
        }
        self.key = key(self.random.below(self.records));
        Some((&self.key, self.values.next()))
    }

    /// Reports that the row of the last [`Lane::next_put`] is durable.
    pub fn acknowledge(&mut self) {
        self.done(Done::wrote(self.values.row_bytes()));
    }

    /// Repeats an operation until the window ends.
    pub(crate) fn repeat(
        &mut self,
        mut op: impl FnMut(&mut Random, &mut Values) -> Result<Done>,
    ) -> Result<()> {
        while self.goes_on() {
            let done = op(&mut self.random, &mut self.values)?;
            self.done(done);
        }
        Ok(())
    }

    /// Records operations that ended together, with a single latency.
    pub(crate) fn done(&mut self, done: Done) {
        let now = Instant::now();
        let is_by_end = |at| self.window.end.is_none_or(|end| at <= end);
        let is_after_start = now > self.window.measured_from;
        // A stall counts also if it lasts beyond the end.
        if is_after_start && is_by_end(self.last) {
            self.latencies.saturating_record((now - self.last).as_nanos() as u64);
        }
        if is_after_start && is_by_end(now) {
            self.total.ops += done.ops;
            self.total.aborts += done.aborts;
            self.total.bytes += done.bytes;
        }
        self.last = now;
    }

    /// Starts the clock on the thread that runs the lane, so that starting the thread or opening a
    /// session does not count as latency. If the window has already begun, it is moved.
    pub(crate) fn begin(&mut self) {
        self.restart();
        let late = self.last.saturating_duration_since(self.window.measured_from);
        self.window.measured_from += late;
        self.window.end = self.window.end.map(|end| end + late);
    }

    /// Starts the next operation now, not at the end of the previous one.
    pub(crate) fn restart(&mut self) {
        self.last = Instant::now();
    }

    pub(crate) fn measured_from(&self) -> Instant {
        self.window.measured_from
    }

    /// Returns true if there is time and work left.
    pub(crate) fn goes_on(&self) -> bool {
        self.total.ops < self.window.ops_max && self.window.end.is_none_or(|end| self.last < end)
    }
}

/// The combined result of a cell's lanes.
pub(crate) struct Outcome {
    pub(crate) total: Done,
    pub(crate) elapsed: Duration,
    pub(crate) latencies: Histogram<u64>,
}

impl Outcome {
    pub(crate) fn of(lanes: &[Lane]) -> Outcome {
        let mut latencies = new_histogram();
        let (mut total, mut elapsed) = (Done::default(), Duration::ZERO);
        for lane in lanes {
            latencies.add(&lane.latencies).expect("all histograms have the same bounds");
            total.ops += lane.total.ops;
            total.aborts += lane.total.aborts;
            total.bytes += lane.total.bytes;
            // The operation in progress when the window ended is not counted, and neither is its
            // time beyond that end.
            let end = lane.window.end.map_or(lane.last, |end| lane.last.min(end));
            elapsed = elapsed.max(end.saturating_duration_since(lane.window.measured_from));
        }
        Outcome { total, elapsed, latencies }
    }
}

fn new_histogram() -> Histogram<u64> {
    // One nanosecond to two minutes, to within 0.1 %.
    Histogram::new_with_bounds(1, 120_000_000_000, 3).expect("the bounds are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane(window: Window) -> Lane {
        Lane::new(window, 1, 100, Values::new(1, 8, 0.0))
    }

    #[test]
    fn a_lane_stops_at_its_count() {
        let mut lane = lane(Window { end: None, ops_max: 5, ..Window::once() });
        lane.repeat(|_, _| Ok(Done { ops: 1, aborts: 2, bytes: 24 })).unwrap();
        let outcome = Outcome::of(&[lane]);
        assert_eq!(outcome.total, Done { ops: 5, aborts: 10, bytes: 120 });
        assert_eq!(outcome.latencies.len(), 5);
    }

    #[test]
    fn patience_ends_a_lane_too() {
        let mut lane = lane(Window::counted(u64::MAX, Duration::ZERO));
        lane.repeat(|_, _| Ok(Done::READ)).unwrap();
        assert_eq!(Outcome::of(&[lane]).total, Done::default());
    }

    #[test]
    fn percentiles_of_known_latencies() {
        let mut histogram = new_histogram();
        for micros in 1..=1000u64 {
            histogram.record(micros * 1000).unwrap();
        }
        for (quantile, micros) in [(0.5, 500.0), (0.95, 950.0), (0.99, 990.0), (0.999, 999.0)] {
            let got = histogram.value_at_quantile(quantile) as f64 / 1000.0;
            assert!((got / micros - 1.0).abs() < 0.002, "p{quantile}: {got}");
        }
    }

    #[test]
    fn a_lane_that_begins_late_loses_no_time() {
        let mut lane = lane(Window::timed(Duration::ZERO, Duration::from_secs(9), 1));
        lane.window.measured_from -= Duration::from_secs(5);
        lane.begin();
        let length = lane.window.end.unwrap() - lane.window.measured_from;
        assert!(length >= Duration::from_secs(14) && lane.measured_from() == lane.last);
    }

    #[test]
    fn warm_up_is_not_recorded() {
        let window = Window::timed(Duration::from_secs(3600), Duration::from_secs(1), 1);
        let mut lane = lane(window);
        assert!(lane.next_put().is_some());
        lane.acknowledge();
        assert_eq!(Outcome::of(&[lane]).total.ops, 0);
    }
}
