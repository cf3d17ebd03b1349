//! Finds the places where keys are appended, so that tables end there.
//!
//! ```text
//!   keys         orders/1  orders/2  orders/3 ┆ visits/1  visits/2  visits/3
//!   timestamps      10        20        30    ┆    11        21        31
//! ```
//!
//! A table across such a place overlaps all that is appended later, which then has to be merged
//! with it on each level. Between two tables, new ones move down as they are.
//!
//! Writers overtake each other a little, so a key is compared with the oldest of the group before
//! its own, and not with its neighbour.
//!
//! A counter behind the place is as new as the last row. So rising keys also end where a key begins
//! quite unlike them.

use base::Timestamp;

/// Keys of a group.
const GROUP_KEYS: u64 = 256;

/// Keys that have to rise. Random timestamps hardly ever do for so many groups.
const RISING_KEYS_MIN: u64 = 6 * GROUP_KEYS;

/// The last keys of an output, as far back as their timestamps rise.
#[derive(Default)]
pub(super) struct Rising {
    keys: u64,
    /// Where they begin in the output, in bytes.
    start: u64,
    /// The oldest timestamps of the last whole group, and of the keys since.
    floor: Timestamp,
    oldest: Option<Timestamp>,
    /// What the last keys of all groups begin with.
    stem: Vec<u8>,
}

impl Rising {
    /// Takes the next key, its newest timestamp, and the bytes of the output before it. If rising
    /// keys end there, returns their bytes.
    #[inline]
    pub(super) fn ends_at(&mut self, key: &[u8], ts: Timestamp, written: u64) -> Option<u64> {
        let mut ended = None;
        let has_risen = self.keys >= RISING_KEYS_MIN;
        // A carry into the next digit is no end.
        let stem = &self.stem[..self.stem.len().saturating_sub(1)];
        if ts < self.floor || (has_risen && !key.starts_with(stem)) {
            ended = has_risen.then_some(written.saturating_sub(self.start));
            *self = Rising { start: written, ..Rising::default() };
        }
        let oldest = self.oldest.take().map_or(ts, |oldest| oldest.min(ts));
        self.keys += 1;
        match self.keys.is_multiple_of(GROUP_KEYS) {
            true => self.end_group(key, oldest),
            false => self.oldest = Some(oldest),
        }
        ended
    }

    fn end_group(&mut self, last: &[u8], oldest: Timestamp) {
        self.floor = oldest;
        if self.keys == GROUP_KEYS {
            self.stem = last.to_vec();
        }
        let shared = self.stem.iter().zip(last).take_while(|(a, b)| a == b).count();
        self.stem.truncate(shared);
    }
}

#[cfg(test)]
mod tests {
    use env::SeededRandom;

    use super::*;

    /// Returns the places and lengths of the ends among 100,000 keys of a byte each.
    fn ends(mut ts_of: impl FnMut(u64) -> u64) -> Vec<(u64, u64)> {
        let mut rising = Rising::default();
        let end = |key: u64| {
            Some((key, rising.ends_at(&key.to_be_bytes(), Timestamp::from_raw(ts_of(key)), key)?))
        };
        (0..100_000).filter_map(end).collect()
    }

    #[test]
    fn ends_are_found_although_writers_overtake_each_other() {
        let mut random = SeededRandom::new(1);
        let found = ends(|key| key % 40_000 + random.below(200));
        assert_eq!(found, [(40_000, 40_000), (80_000, 40_000)]);
    }

    #[test]
    fn a_counter_behind_rising_keys_ends_them_and_a_carry_does_not() {
        let keys = (0..20_000).map(|number| format!("orders/{number:08}"));
        let keys = ["count".into()].into_iter().chain(keys).chain(["total".into()]);
        let mut rising = Rising::default();
        let end =
            |(key, at): (String, u64)| rising.ends_at(key.as_bytes(), Timestamp::from_raw(at), at);
        assert_eq!(keys.zip(0..).filter_map(end).collect::<Vec<_>>(), [20_001]);
    }

    #[test]
    fn other_orders_have_next_to_none() {
        let mut random = SeededRandom::new(1);
        assert!(ends(|_| random.below(1 << 30)).len() <= 2);
        assert_eq!(ends(|key| if random.chance(100) { 1 << 30 } else { key }), []);
        assert_eq!(ends(|key| 100_000 - key), []);
        assert_eq!(ends(|_| 7), []);
    }
}
