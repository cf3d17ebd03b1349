//! Keys, and sets of them. There are so few that a range is the set of all keys in it, whether they
//! have a row or not.

use std::fmt;
use std::ops::{BitAnd, BitOr, Range, Sub};

/// Number of keys: enough for three shards that can each be split.
pub(super) const KEYS: usize = 6;

/// A key, by its position in the order of keys.
pub(super) type Key = usize;

/// A set of keys.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Keys(u8);

impl Keys {
    pub(super) const NONE: Keys = Keys(0);

    pub(super) fn one(key: Key) -> Keys {
        Keys(1 << key)
    }

    pub(super) fn range(range: Range<Key>) -> Keys {
        Keys((1 << range.end) - (1 << range.start))
    }

    pub(super) fn is_empty(self) -> bool {
        self == Keys::NONE
    }

    pub(super) fn has(self, key: Key) -> bool {
        self.meets(Keys::one(key))
    }

    /// Returns true if the sets have a key in common.
    pub(super) fn meets(self, other: Keys) -> bool {
        !(self & other).is_empty()
    }

    pub(super) fn covers(self, other: Keys) -> bool {
        (other - self).is_empty()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Key> {
        (0..KEYS).filter(move |key| self.has(*key))
    }

    /// Returns the lowest key, by which a request finds its shard.
    pub(super) fn first(self) -> Key {
        self.iter().next().expect("a request is about some key")
    }
}

impl BitAnd for Keys {
    type Output = Keys;
    fn bitand(self, other: Keys) -> Keys {
        Keys(self.0 & other.0)
    }
}

impl BitOr for Keys {
    type Output = Keys;
    fn bitor(self, other: Keys) -> Keys {
        Keys(self.0 | other.0)
    }
}

impl Sub for Keys {
    type Output = Keys;
    fn sub(self, other: Keys) -> Keys {
        Keys(self.0 & !other.0)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
