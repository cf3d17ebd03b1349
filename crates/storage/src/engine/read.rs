//! Reading: a registered timestamp, and everything that is read through it.
//!
//! ```text
//!   get      active ─ sealed … ─ hot rows ─ tables, level by level        first match wins
//!   rows     merge of the memtables and of the tables that the range touches
//! ```
//!
//! A [`ReadPin`] holds only a timestamp: no memtable, no table, no memory. Each operation uses the
//! current view. That is sound because a view and its replacement give the same result at every
//! timestamp at or above the watermark, and a pin holds the watermark back. So a snapshot that
//! lives for hours keeps versions of keys, which is its purpose, but neither files that were
//! compacted nor memtables that were flushed.
//!
//! Scans skip known ranges of deleted keys; see [`super::gaps`].
//!
//! # Scans come in batches
//! [`Rows::visit`] loads a view, seeks to where the last batch ended, passes rows to its caller
//! until that stops, and releases the view. A paused scan holds only a key.

use std::ops::ControlFlow;
use std::sync::Arc;

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::Engine;
use super::gaps::{SEEK_STEPS, STEPS_MAX, STEPS_MIN};
use super::past::each_after;
use super::view::View;
use crate::Result;
use crate::Value;
use crate::iterator::{Cursor, Merge, MergedRows, Row, RowSource, RunCursor, VisibleRows};
use crate::memtable::{self, Direction, Memtable, Pin, Registration, TooOld};
use crate::sync::Ordering;
use crate::table::{Entry, key_hash};
use crate::value::Stored;
use crate::version::{Run, ValueFiles};

/// A registered reader. While it lives, every version visible at its timestamp is kept, and every
/// newer one.
pub struct ReadPin {
    pub(super) engine: Arc<Engine>,
    registration: Registration,
    pub(super) ts: Timestamp,
}

impl Engine {
    /// Registers a reader at `ts`.
    ///
    /// # Errors
    /// [`TooOld`] if the floor has passed `ts`.
    pub fn pin_at(self: &Arc<Self>, ts: Timestamp) -> std::result::Result<ReadPin, TooOld> {
        match self.pins.register(ts) {
            Ok(registration) => Ok(ReadPin { engine: self.clone(), registration, ts }),
            Err(floor) => Err(TooOld { asked: ts, floor }),
        }
    }

    /// Registers a reader at the newest visible timestamp; calls `visible` again if the floor has
    /// overtaken it in between. If `visible` stays below the floor, reads at the floor.
    pub fn pin_newest(self: &Arc<Self>, visible: impl Fn() -> Timestamp) -> ReadPin {
        let mut ts = visible();
        loop {
            match self.pins.register(ts) {
                Ok(registration) => {
                    return ReadPin { engine: self.clone(), registration, ts };
                }
                Err(floor) => ts = visible().max(floor),
            }
        }
    }
}

impl ReadPin {
    /// Returns a pin at a later timestamp, or at the same one if `ts` is not later. The floor may
    /// have passed `ts`, because this pin has kept its versions.
    pub fn later(&self, ts: Timestamp) -> ReadPin {
        let ts = ts.max(self.ts);
        let registration = self.engine.pins.register_in_map(ts);
        ReadPin { engine: self.engine.clone(), registration, ts }
    }
}

impl Drop for ReadPin {
    fn drop(&mut self) {
        self.engine.pins.release(self.registration);
    }
}

impl std::fmt::Debug for ReadPin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadPin").field("ts", &self.ts).finish_non_exhaustive()
    }
}

/// The caller's answer to a visited row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visit {
    /// The row was consumed; continue.
    Next,
    /// The row was consumed; end the batch.
    Stop,
    /// The row was not consumed; end the batch, and begin the next one with this row.
    StopBefore,
}

impl ReadPin {
    /// Returns the timestamp at which this reads.
    pub fn ts(&self) -> Timestamp {
        self.ts
    }

    /// Returns a key's value and its commit timestamp; `None` if it has none.
    ///
    /// # Errors
    /// `Damaged` and the system's errors, if a table has to be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<(Timestamp, Bytes)>> {
        self.engine.get(key, self.ts)
    }

    /// Returns the commit timestamp of a key's value, without reading a large one; `None` if it has
    /// no value.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn written_ts(&self, key: &[u8]) -> Result<Option<Timestamp>> {
        Ok(self.measure(key)?.map(|(ts, _)| ts))
    }

    /// As [`ReadPin::written_ts`], with the length of the value in bytes.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn measure(&self, key: &[u8]) -> Result<Option<(Timestamp, usize)>> {
        let view = self.engine.view.load();
        for memtable in view.memtables().filter(|memtable| memtable.is_used()) {
            if let memtable::Found::Version(version) = memtable.pin_reader(self.ts).find(key) {
                return Ok(version.value.as_put().map(|value| (version.ts, value.len())));
            }
        }
        view.version.measure(key, key_hash(key), self.ts)
    }

    /// Returns the timestamp of a key's newest version, visible or not, if it is newer than
    /// `after`. Sees every commit that was applied before the call.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn newest_after(&self, key: &[u8], after: Timestamp) -> Result<Option<Timestamp>> {
        let view = self.engine.view.load();
        // The first memtable with a version of the key has the newest.
        for memtable in view.memtables() {
            if let Some(newest) = memtable.pin_writer().newest(key) {
                return Ok(Some(newest).filter(|newest| *newest > after));
            }
        }
        view.version.newest(key, key_hash(key), after)
    }

    /// Returns a key of the range that has a version newer than `after`, and that version's
    /// timestamp. Sees every commit that was applied before the call.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn newest_in_range(
        &self,
        range: &KeyRange,
        after: Timestamp,
    ) -> Result<Option<(Bytes, Timestamp)>> {
        let view = self.engine.view.load();
        let (start, end) = (&range.start[..], range.end.as_deref());
        for memtable in view.memtables() {
            let pin = memtable.pin_writer();
            if let Some((key, ts)) = pin.newest_in_range(start, end, after) {
                return Ok(Some((Bytes::copy_from_slice(key), ts)));
            }
        }
        let mut found = None;
        for table in view.tables_after(range, after) {
            each_after(table, range, after, |key, ts, _| {
                found = Some((Bytes::copy_from_slice(key), ts));
                Ok(ControlFlow::Break(()))
            })?;
            if found.is_some() {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the rows of a range in order, to be fetched batch by batch.
    pub fn rows(&self, range: KeyRange, direction: Direction) -> Rows<'_> {
        let is_done = range.is_empty();
        let wanted = Wanted { rows: usize::MAX, apart_bytes_max: usize::MAX };
        Rows { pin: self, range, direction, is_done, credit: None, wanted }
    }
}

impl Engine {
    fn get(&self, key: &[u8], ts: Timestamp) -> Result<Option<(Timestamp, Bytes)>> {
        // Taken before the memtables are read: see the argument in `row_cache`.
        let generation = self.rows.generation();
        let view = self.view.load();
        let mut is_in_memory = false;
        for memtable in view.memtables().filter(|memtable| memtable.is_used()) {
            let pin = memtable.pin_reader(ts);
            match pin.find(key) {
                memtable::Found::Version(version) => {
                    let value = version.value.as_put();
                    return Ok(value.map(|value| (version.ts, Bytes::copy_from_slice(value))));
                }
                memtable::Found::OnlyNewer => is_in_memory = true,
                memtable::Found::Nothing => {}
            }
        }
        let hash = key_hash(key);
        let miss = match self.rows.get(hash, key, ts) {
            Ok(row) => return Ok(row.value.map(|value| (row.ts, value))),
            Err(miss) => miss,
        };
        let Some(found) = view.version.get(key, hash, ts)? else { return Ok(None) };
        let found_ts = found.ts;
        let value = found.value.map(|value| unshare(&value));
        // If a memtable has newer versions of the key, the newest version in the tables may not be
        // known here.
        if miss.is_wanted && !is_in_memory && view.version.newest(key, hash, ts)?.is_none() {
            let value = value.as_deref().map_or(Value::Tombstone, Value::Put);
            self.rows.insert(generation, hash, key, found_ts, value);
            self.tables.account_rows(self.rows.bytes());
        }
        Ok(value.map(|value| (found_ts, value)))
    }
}

/// Returns a copy of the value, which does not keep its block in memory.
fn unshare(value: &Bytes) -> Bytes {
    Bytes::copy_from_slice(value)
}

/// The rows of a range that are visible at a pin's timestamp.
pub struct Rows<'p> {
    pin: &'p ReadPin,
    /// The part not visited yet.
    range: KeyRange,
    direction: Direction,
    is_done: bool,
    /// Steps that gaps have saved, less the seeks that it took to stop at them. `None` until the
    /// scan has met many deleted keys: other scans do not look for the next gap.
    credit: Option<usize>,
    wanted: Wanted,
}

/// What the caller of a scan takes.
#[derive(Clone, Copy)]
struct Wanted {
    /// About how many rows.
    rows: usize,
    /// The longest value that is read from a value file.
    apart_bytes_max: usize,
}

/// Its address marks a value that was not read.
static LEFT_OUT: [u8; 1] = [0];

impl Rows<'_> {
    /// Announces about how many rows the next batches take, so that no more is read ahead.
    pub fn expect(&mut self, rows: usize) {
        self.wanted.rows = rows;
    }

    /// Skips values above `bytes` that lie in value files: they are passed as empty.
    pub fn leave_out_above(&mut self, bytes: usize) {
        self.wanted.apart_bytes_max = bytes;
    }

    /// Returns true if `value` stands for a skipped one.
    pub fn is_left_out(value: &[u8]) -> bool {
        std::ptr::eq(value.as_ptr(), LEFT_OUT.as_ptr())
    }

    /// Visits rows until `take` stops the batch; returns true if there are no more.
    ///
    /// # Errors
    /// As [`ReadPin::get`]. Rows visited before the error may be visited again.
    pub fn visit(
        &mut self,
        mut take: impl FnMut(&[u8], Timestamp, &[u8]) -> Visit,
    ) -> Result<bool> {
        let engine = &self.pin.engine;
        let mut steps_max = STEPS_MAX;
        while !self.is_done {
            let skipped = engine.gaps.shorten(&mut self.range, self.pin.ts, self.direction);
            if let Some(steps) = skipped {
                steps_max = STEPS_MAX;
                self.credit = self.credit.map(|credit| credit.saturating_add(steps));
            }
            if self.range.is_empty() {
                self.is_done = true;
                break;
            }
            engine.counters.scans.fetch_add(1, Ordering::Relaxed);
            let part = match self.credit {
                Some(SEEK_STEPS..) => {
                    engine.gaps.before_next(&self.range, self.pin.ts, self.direction)
                }
                _ => None,
            };
            let range = part.as_ref().unwrap_or(&self.range);
            let mut stop = Stop::new(range, self.direction, steps_max);
            stop.is_between_gaps = skipped.is_some() && part.is_some();
            self.pin.visit_until(&mut stop, self.wanted, &mut take)?;
            if part.is_some() && stop.bound.is_none() {
                stop.pause_at_end();
            }
            let Stop { bound, gap, gap_steps, pause, .. } = stop;
            match (bound, self.direction) {
                (None, _) => self.is_done = true,
                (Some(start), Direction::Forward) => self.range.start = start,
                (end, Direction::Reverse) => self.range.end = end,
            }
            if let Some(gap) = gap {
                let has_rows = |range: &KeyRange| self.pin.has_rows_since(range);
                engine.gaps.found(gap, (self.pin.ts, gap_steps), has_rows)?;
            }
            steps_max = match pause {
                None => break,
                Some(Pause::BehindRows | Pause::BeforeGap) => STEPS_MAX,
                // So a long range of deleted keys takes few seeks.
                Some(Pause::WithoutRows) => steps_max.saturating_mul(2),
            };
            let credit = self.credit.unwrap_or(0);
            self.credit = Some(match pause {
                Some(Pause::BeforeGap) => credit - SEEK_STEPS,
                _ => credit.saturating_add(STEPS_MAX),
            });
        }
        Ok(self.is_done)
    }
}

impl ReadPin {
    /// Returns true if a range has a version that is newer than the pin, or a visible row.
    #[cold]
    fn has_rows_since(&self, range: &KeyRange) -> Result<bool> {
        if self.newest_in_range(range, self.ts)?.is_some() {
            return Ok(true);
        }
        let mut stop = Stop::new(range, Direction::Forward, usize::MAX);
        let wanted = Wanted { rows: 1, apart_bytes_max: 0 };
        self.visit_until(&mut stop, wanted, &mut |_, _, _| Visit::Stop)?;
        Ok(stop.bound.is_some())
    }

    /// Visits the rows of a batch.
    #[inline]
    fn visit_until(
        &self,
        stop: &mut Stop<'_>,
        wanted: Wanted,
        take: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> Visit,
    ) -> Result<()> {
        let view = self.engine.view.load();
        let runs: Vec<&Run> = view.version.runs(stop.range, self.ts).collect();
        if view.sealed.is_empty() && runs.is_empty() {
            // Everything is in one memtable: nothing to merge.
            let pin = view.active.pin_reader(self.ts);
            let range = stop.range;
            let mut rows = pin.scan(&range.start, range.end.as_deref(), stop.direction);
            while let Some(next) = rows.next_within(stop.steps_max) {
                let Ok(row) = next.map_err(|key| stop.pause_at(key)) else { break };
                stop.begin(rows.hidden(), Some(row.key));
                if stop.is_after(row.key, take(row.key, row.ts, row.value)) {
                    break;
                }
            }
            stop.begin(rows.hidden(), None);
            return Ok(());
        }
        visit_merged(&view, &runs, self.ts, wanted, stop, take)
    }
}

/// Remembers where a batch ended.
struct Stop<'r> {
    range: &'r KeyRange,
    direction: Direction,
    /// Where the next batch begins: the new start of the range, in reverse its new end.
    bound: Option<Bytes>,
    /// A gap found at the beginning of the batch, and the number of its deleted keys.
    gap: Option<(Bytes, Bytes)>,
    gap_steps: usize,
    /// True if gaps touch both ends of the range. Without rows it joins them, however short it is.
    is_between_gaps: bool,
    has_begun: bool,
    /// Number of deleted keys in a row at which the batch pauses, to look for a gap. Behind a row
    /// it is [`STEPS_MAX`].
    steps_max: usize,
    pause: Option<Pause>,
}

/// Where a batch has paused.
enum Pause {
    BehindRows,
    WithoutRows,
    BeforeGap,
}

impl Stop<'_> {
    fn new(range: &KeyRange, direction: Direction, steps_max: usize) -> Stop<'_> {
        Stop {
            range,
            direction,
            bound: None,
            gap: None,
            gap_steps: 0,
            is_between_gaps: false,
            has_begun: false,
            steps_max,
            pause: None,
        }
    }

    /// Has the batch go on later with a deleted key, the last of `steps_max` in a row.
    #[cold]
    fn pause_at(&mut self, key: &[u8]) {
        self.pause = Some(if self.has_begun { Pause::BehindRows } else { Pause::WithoutRows });
        self.begin(self.steps_max, Some(key));
        self.is_after(key, Visit::StopBefore);
    }

    /// Has the batch go on later beyond its range.
    fn pause_at_end(&mut self) {
        self.pause = Some(Pause::BeforeGap);
        self.bound = match self.direction {
            Direction::Forward => self.range.end.clone(),
            Direction::Reverse => Some(self.range.start.clone()),
        };
    }

    /// Records a gap if many keys were stepped over before the first row, if there is one. Only the
    /// first call counts.
    #[inline]
    fn begin(&mut self, steps: usize, first: Option<&[u8]>) {
        if !self.has_begun {
            (self.has_begun, self.steps_max) = (true, STEPS_MAX);
            if steps >= STEPS_MIN || (self.is_between_gaps && first.is_none()) {
                self.gap_steps = steps;
                self.note_gap(first);
            }
        }
    }

    #[cold]
    fn note_gap(&mut self, first: Option<&[u8]>) {
        let KeyRange { start, end } = self.range;
        // The gap must not exceed the range, because not everything outside of it was checked.
        self.gap = match (self.direction, end, first) {
            (Direction::Forward, Some(end), Some(first)) if first < end => {
                Some((start.clone(), Bytes::copy_from_slice(first)))
            }
            (Direction::Forward, None, Some(first)) => {
                Some((start.clone(), Bytes::copy_from_slice(first)))
            }
            (Direction::Reverse, Some(end), Some(first)) if first >= start => {
                Some((base::range::successor(first), end.clone()))
            }
            (_, Some(end), _) => Some((start.clone(), end.clone())),
            (_, None, _) => None,
        };
    }

    /// Returns true if the batch ends with this row.
    fn is_after(&mut self, key: &[u8], visit: Visit) -> bool {
        let is_taken = match visit {
            Visit::Next => return false,
            Visit::Stop => true,
            Visit::StopBefore => false,
        };
        self.bound = Some(match (self.direction, is_taken) {
            (Direction::Forward, true) | (Direction::Reverse, false) => base::range::successor(key),
            (Direction::Forward, false) | (Direction::Reverse, true) => Bytes::copy_from_slice(key),
        });
        true
    }
}

/// A source of a merged scan. Boxed, because the C library takes a lock for an allocation of more
/// than a kilobyte: with a list of whole cursors, two threads spent a quarter of their time there.
pub(super) enum Source<'p> {
    Memtable(Box<memtable::Cursor<'p, &'p Memtable>>),
    Tables(Box<RunCursor>),
}

impl RowSource for Source<'_> {
    #[inline]
    fn key(&self) -> &[u8] {
        match self {
            Source::Memtable(cursor) => cursor.key(),
            Source::Tables(cursor) => cursor.key(),
        }
    }

    #[inline]
    fn row(&self) -> Option<Entry<'_>> {
        match self {
            Source::Memtable(cursor) => cursor.row(),
            Source::Tables(cursor) => cursor.row(),
        }
    }

    fn seek_row(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.seek_row(key, ts),
            Source::Tables(cursor) => cursor.seek_row(key, ts),
        }
    }

    #[inline]
    fn next_row(&mut self, ts: Timestamp) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.next_row(ts),
            Source::Tables(cursor) => cursor.next_row(ts),
        }
    }
}

impl Cursor for Source<'_> {
    #[inline]
    fn entry(&self) -> Option<Entry<'_>> {
        match self {
            Source::Memtable(cursor) => cursor.entry(),
            Source::Tables(cursor) => cursor.entry(),
        }
    }

    fn seek_first(&mut self) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.seek_first(),
            Source::Tables(cursor) => cursor.seek_first(),
        }
    }

    fn seek_last(&mut self) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.seek_last(),
            Source::Tables(cursor) => cursor.seek_last(),
        }
    }

    fn seek(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.seek(key, ts),
            Source::Tables(cursor) => cursor.seek(key, ts),
        }
    }

    fn seek_before(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.seek_before(key, ts),
            Source::Tables(cursor) => cursor.seek_before(key, ts),
        }
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.next(),
            Source::Tables(cursor) => cursor.next(),
        }
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => cursor.prev(),
            Source::Tables(cursor) => cursor.prev(),
        }
    }
}

/// Visits the rows of memtables and runs, newest first.
fn visit_merged(
    view: &View,
    runs: &[&Run],
    ts: Timestamp,
    wanted: Wanted,
    stop: &mut Stop<'_>,
    take: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> Visit,
) -> Result<()> {
    let values = (view.version.values(), wanted.apart_bytes_max);
    let memtables = view.memtables().filter(|memtable| memtable.is_used());
    let pins: Vec<Pin<&Memtable>> = memtables.map(|memtable| memtable.pin_reader(ts)).collect();
    let mut sources = Vec::with_capacity(pins.len() + runs.len());
    sources.extend(pins.iter().map(|pin| Source::Memtable(Box::new(pin.cursor().reading_at(ts)))));
    let mut runs = runs.iter().copied().cloned();
    let mut oldest = runs.next_back().map(RunCursor::new);
    sources.extend(runs.map(|run| Source::Tables(Box::new(RunCursor::above(run)))));
    match stop.direction {
        Direction::Forward => {
            oldest.iter_mut().for_each(|oldest| oldest.expect(wanted.rows));
            visit_forward(MergedRows::new(sources, ts), oldest.as_mut(), values, stop, take)
        }
        Direction::Reverse => {
            sources.extend(oldest.map(|oldest| Source::Tables(Box::new(oldest))));
            visit_reverse(VisibleRows::new(Merge::new(sources), ts), values, stop, take)
        }
    }
}

/// Visits a row with its value, stored inline or, up to some length, in a value file.
#[inline(always)]
fn take_row(
    row: Row<'_>,
    (values, bytes_max): (&ValueFiles, usize),
    take: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> Visit,
) -> Result<Visit> {
    if let Stored::Put(value) = row.value {
        return Ok(take(row.key, row.ts, value));
    }
    if matches!(row.value, Stored::Apart(handle) if handle.value_bytes as usize > bytes_max) {
        return Ok(take(row.key, row.ts, &LEFT_OUT[..0]));
    }
    values.with_value(row.key, row.value, |value| take(row.key, row.ts, value.unwrap_or_default()))
}

fn visit_forward(
    mut rows: MergedRows<Source<'_>>,
    oldest: Option<&mut RunCursor>,
    values: (&ValueFiles, usize),
    stop: &mut Stop<'_>,
    take: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> Visit,
) -> Result<()> {
    let KeyRange { start, end } = stop.range;
    // The number of deleted keys since the last row.
    let (mut deleted, mut failed) = (0, None);
    rows.visit(
        oldest,
        (start, end.as_deref()),
        #[inline(always)]
        |Entry { key, ts, value }| {
            if value.is_tombstone() {
                deleted += 1;
                if deleted < stop.steps_max {
                    return ControlFlow::Continue(());
                }
                stop.pause_at(key);
                return ControlFlow::Break(());
            }
            stop.begin(std::mem::take(&mut deleted), Some(key));
            match take_row(Row { key, ts, value }, values, take) {
                Ok(Visit::Next) => return ControlFlow::Continue(()),
                Ok(visit) => _ = stop.is_after(key, visit),
                Err(error) => failed = Some(error),
            }
            ControlFlow::Break(())
        },
    )?;
    stop.begin(deleted, None);
    failed.map_or(Ok(()), Err)
}

fn visit_reverse(
    rows: VisibleRows<impl Cursor>,
    values: (&ValueFiles, usize),
    stop: &mut Stop<'_>,
    take: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> Visit,
) -> Result<()> {
    let KeyRange { start, end } = stop.range;
    let mut rows = rows.down_to(start.clone());
    rows.pause_after(stop.steps_max);
    let mut is_valid = match end {
        Some(end) => rows.seek_before(end)?,
        None => rows.seek_last()?,
    };
    while is_valid && let Some(row) = rows.row() {
        stop.begin(rows.deleted(), Some(row.key));
        if stop.is_after(row.key, take_row(row, values, take)?) {
            break;
        }
        rows.pause_after(stop.steps_max);
        is_valid = rows.prev()?;
    }
    match rows.paused_at() {
        Some(key) => stop.pause_at(key),
        None => stop.begin(rows.deleted(), None),
    }
    Ok(())
}
