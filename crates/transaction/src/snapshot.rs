//! A read-only view of one timestamp: no locks, no read set, never aborted, never blocked.

use std::ops::ControlFlow;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use storage::ReadPin;
use storage::memtable::Direction;

use crate::scan::{Scan, Source};
use crate::{Error, Result};

/// The state of the shard at one timestamp. While it lives, all versions that it can see are kept,
/// however old they get.
pub struct ReadSnapshot {
    pin: ReadPin,
    /// The end of the gap that its timestamp lies in, if there is one.
    pub(crate) gap_until: Option<Timestamp>,
}

impl ReadSnapshot {
    pub(crate) fn new(pin: ReadPin) -> ReadSnapshot {
        ReadSnapshot { pin, gap_until: None }
    }

    /// Fails if a reader may have seen commits at its timestamp that are not here. The changes
    /// since then would not bring that reader up to date.
    ///
    /// # Errors
    /// `TooOld`.
    pub fn check_is_in_no_gap(&self) -> Result<()> {
        let too_old = |oldest| Err(Error::TooOld { asked: self.read_ts(), oldest });
        self.gap_until.map_or(Ok(()), too_old)
    }

    /// Returns the read timestamp.
    pub fn read_ts(&self) -> Timestamp {
        self.pin.ts()
    }

    /// Returns a key's value.
    ///
    /// # Errors
    /// Disk errors, including damage.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.get_versioned(key)?.map(|(_, value)| value))
    }

    /// Returns a key's value and its commit timestamp.
    ///
    /// # Errors
    /// As [`ReadSnapshot::get`].
    pub fn get_versioned(&self, key: &[u8]) -> Result<Option<(Timestamp, Bytes)>> {
        Ok(self.pin.get(key)?)
    }

    /// Returns the commit timestamp of a key's value, without reading a large one.
    ///
    /// # Errors
    /// As [`ReadSnapshot::get`].
    pub fn written_ts(&self, key: &[u8]) -> Result<Option<Timestamp>> {
        Ok(self.pin.written_ts(key)?)
    }

    /// Visits what has changed in a range of engine keys since a timestamp that can still be read,
    /// in order: the key, the timestamp of the change, and the value if it was not deleted. Since
    /// zero, these are all rows. Looks at `left` keys at most, which it counts down, and returns
    /// the key from which to go on if there are more.
    ///
    /// # Errors
    /// As [`ReadSnapshot::get`].
    pub fn changes(
        &self,
        range: &KeyRange,
        since: Timestamp,
        left: &mut usize,
        mut visit: impl FnMut(&[u8], Timestamp, Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<Option<Bytes>> {
        Ok(self.pin.changes(range, since, left, |key, ts, value| visit(key, ts, value.as_put()))?)
    }

    /// Returns the rows of a range of engine keys in order.
    pub fn scan(&self, range: KeyRange, direction: Direction) -> Scan<'_> {
        Scan::new(Source::of(&self.pin), range, direction)
    }
}
