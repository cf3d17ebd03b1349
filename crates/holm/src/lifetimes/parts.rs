//! What a server needs that writes the rows itself, because they may be in another shard than their
//! keys.

use base::KeyRange;
use bytes::Bytes;
pub use types::check::check_lifetime_key as check_key;

use super::{BY_KEY, BY_TIME, Due, NAME};
use crate::clock::STEP_MS_MIN;
use crate::{Db, Keyspace, Result};

/// A reading of the clock by which lifetimes end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since 1970.
    pub ms: u64,
    /// True if the clock may be later at the next opening, or after a correction.
    pub may_be_behind: bool,
    /// By how much, or the most that it has been. Until the clock is set this only rises, and in
    /// whole seconds, so that third rows are found again.
    pub ahead_ms: u64,
    /// The difference between `ms` and the elapsed time.
    pub offset_ms: i64,
}

impl Now {
    /// Returns the fields as numbers between blanks.
    pub fn to_text(self) -> String {
        let Now { ms, may_be_behind, ahead_ms, offset_ms } = self;
        format!("{ms} {} {ahead_ms} {offset_ms}", u8::from(may_be_behind))
    }

    /// Reads that form. Older programs send the first number only.
    pub fn from_text(text: &[u8]) -> Option<Now> {
        let mut numbers = str::from_utf8(text).ok()?.split(' ').chain(std::iter::repeat("0"));
        Some(Now {
            ms: numbers.next()?.parse().ok()?,
            may_be_behind: numbers.next()? == "1",
            ahead_ms: numbers.next()?.parse().ok()?,
            offset_ms: numbers.next()?.parse().ok()?,
        })
    }

    /// Returns the time of the third row of a lifetime with this end, if it can have one.
    pub fn third_row_ms(self, until_ms: u64) -> Option<u64> {
        (self.ahead_ms > 0).then(|| until_ms.saturating_sub(self.ahead_ms))
    }

    /// Returns the value of third rows.
    pub fn mark(self) -> Bytes {
        Bytes::copy_from_slice(&self.offset_ms.to_be_bytes())
    }

    /// Returns true if a row in order of time with this value is a third row of this clock.
    pub fn has_marked(self, value: &[u8]) -> bool {
        let offset_ms = value.try_into().map(i64::from_be_bytes);
        offset_ms.is_ok_and(|it| it.abs_diff(self.offset_ms) <= STEP_MS_MIN)
    }
}

/// Returns the row under which the lifetime of a key is found. All keys here are the engine's.
pub fn row_by_key(key: &[u8]) -> Vec<u8> {
    [&[BY_KEY], key].concat()
}

/// Returns the row of a key in order of time.
pub fn row_by_time(until_ms: u64, key: &[u8]) -> Vec<u8> {
    [&[BY_TIME], &until_ms.to_be_bytes()[..], key].concat()
}

/// Returns the rows by key of a range.
pub fn rows_by_key(keys: &KeyRange) -> KeyRange {
    let end = keys.end.as_ref().map_or(vec![BY_KEY + 1], |end| row_by_key(end));
    KeyRange::new(row_by_key(&keys.start), end)
}

/// Returns the rows in order of time, from a time on.
pub fn rows_from(ms: u64) -> KeyRange {
    let mut rows = KeyRange::prefix(&[BY_TIME]);
    rows.start = row_by_time(ms, &[]).into();
    rows
}

#[doc(hidden)]
impl Db {
    /// Returns the number of the keyspace with the rows, and creates it if it does not exist.
    ///
    /// # Errors
    /// As [`Db::keyspace`].
    pub fn lifetimes_id(&self) -> Result<u32> {
        self.lifetimes().map(|rows| rows.id())
    }

    /// Returns the keyspace with the rows, if there is one.
    pub fn lifetime_rows(&self) -> Option<Keyspace> {
        self.inner().names().find(NAME)
    }

    /// Reads the clock by which lifetimes end.
    pub fn lifetimes_now(&self) -> Now {
        self.inner().lifetimes_now()
    }

    /// Returns keys whose time is over, a limited number, and when the key after them is due. Only
    /// rows of this range of engine keys are looked at, and locked keys are left out.
    ///
    /// # Errors
    /// As [`Db::get`].
    pub fn find_due(&self, within: KeyRange, now_ms: u64) -> Result<(Vec<Due>, u64)> {
        let Some(rows) = self.lifetime_rows() else { return Ok((Vec::new(), u64::MAX)) };
        let found = self.inner().find_due(&rows, within, now_ms, &Default::default())?;
        Ok((found.due, found.next_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_of_the_clock_is_sent_as_text() {
        let now = Now { ms: 7, may_be_behind: true, ahead_ms: 5000, offset_ms: -3 };
        assert_eq!(Now::from_text(now.to_text().as_bytes()), Some(now));
        let plain = Now { ms: 7, may_be_behind: false, ahead_ms: 0, offset_ms: 0 };
        assert_eq!([&b"7"[..], b"", b"7 0 x"].map(Now::from_text), [Some(plain), None, None]);
    }
}
