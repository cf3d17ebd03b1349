//! Splits of shards that have too many calls, at the key that halves them.
//!
//! ```text
//!   calls of keys    a a b c c d │ f g h h k m        half of them on each side
//!                                └─ the new shard, which another node will lead
//! ```
//!
//! The new shard is given to the node that leads the fewest.

use std::collections::BTreeMap;

use bytes::Bytes;

/// Number of looks at which a shard has to be too busy.
const BUSY_LOOKS: u32 = 6;

/// Each half gets at least this part of the calls. Otherwise one key has most of them, and a split
/// would not help.
const LEAST_SHARE: usize = 4;

/// Fewer keys say too little.
const KEYS_MIN: usize = 64;

/// What a shard has done since the last look.
pub(super) struct Done {
    pub(super) shard: u64,
    pub(super) calls_per_s: u64,
    /// The engine's keys of some of the calls.
    pub(super) keys: Vec<Bytes>,
}

/// For how many looks shards have been too busy.
#[derive(Default)]
pub(super) struct Busy(BTreeMap<u64, u32>);

impl Busy {
    /// Returns a shard that has been too busy for long, and where to split it.
    pub(super) fn look(&mut self, all: Vec<Done>, calls_max: u64) -> Option<(Done, Bytes)> {
        let busy = all.into_iter().filter(|done| done.calls_per_s > calls_max);
        let busy: Vec<Done> = busy.collect();
        let looks = |shard| self.0.get(&shard).copied().unwrap_or_default() + 1;
        self.0 = busy.iter().map(|done| (done.shard, looks(done.shard))).collect();
        let long = busy.into_iter().filter(|done| self.0[&done.shard] >= BUSY_LOOKS);
        let halved = long.filter_map(|mut done| {
            let at = halving(&mut done.keys)?;
            Some((done, at))
        });
        let (done, at) = halved.max_by_key(|(done, _)| done.calls_per_s)?;
        self.0.remove(&done.shard);
        Some((done, at))
    }
}

/// Returns the key from which on there are about as many keys as before it.
fn halving(keys: &mut [Bytes]) -> Option<Bytes> {
    keys.sort_unstable();
    let half = keys.len() / 2;
    let middle = keys.get(half).filter(|_| keys.len() >= KEYS_MIN)?;
    let (begin, end) =
        (keys.partition_point(|key| key < middle), keys.partition_point(|key| key <= middle));
    // The calls of one key stay together.
    let at = if half - begin <= end - half { begin } else { end };
    let is_half = at.min(keys.len() - at) >= keys.len() / LEAST_SHARE;
    keys.get(at).filter(|_| is_half).cloned()
}

/// Returns the key that most of these are, if they are enough to tell.
pub(super) fn hot_key(keys: &[Bytes]) -> Option<&Bytes> {
    let mut sorted: Vec<_> = keys.iter().collect();
    sorted.sort_unstable();
    let middle = *sorted.get(keys.len() / 2).filter(|_| keys.len() >= KEYS_MIN)?;
    (keys.iter().filter(|key| *key == middle).count() > keys.len() / 2).then_some(middle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(shard: u64, calls_per_s: u64, keys: &str) -> Done {
        let key = |n: usize| Bytes::copy_from_slice(&keys.as_bytes()[n % keys.len()..][..1]);
        Done { shard, calls_per_s, keys: (0..KEYS_MIN * 2).map(key).collect() }
    }

    #[test]
    fn a_shard_is_split_where_half_of_its_calls_are_once_it_is_busy_for_long() {
        let mut busy = Busy::default();
        let mut look = |calls, keys, looks: u32| {
            let found = (0..looks).filter_map(|_| {
                let all = vec![done(2, calls, keys), done(7, 99, "abcd")];
                let (done, at) = busy.look(all, 100)?;
                Some((done.shard, at))
            });
            found.collect::<Vec<_>>()
        };
        assert_eq!(look(100, "abcd", 2 * BUSY_LOOKS), []);
        assert_eq!(look(101, "abcd", BUSY_LOOKS - 1), []);
        assert_eq!(look(100, "abcd", 1), [], "it was quiet in between");
        assert_eq!(look(101, "abcd", BUSY_LOOKS), [(2, Bytes::from("c"))]);
        assert_eq!(look(101, "abcd", BUSY_LOOKS - 1), [], "it has just been split");
    }

    #[test]
    fn a_key_is_hot_with_most_of_many_calls() {
        for (keys, hot) in [("abzb", None), ("bab", Some("b")), ("z", Some("z"))] {
            assert_eq!(hot_key(&done(2, 1, keys).keys).cloned(), hot.map(Bytes::from), "{keys}");
        }
        assert_eq!(hot_key(&done(2, 1, "a").keys[..KEYS_MIN - 1]), None);
    }

    #[test]
    fn calls_of_one_key_stay_together() {
        for (keys, at) in [("az", Some("z")), ("aabbbz", Some("b")), ("abbbbb", None), ("a", None)]
        {
            let found = halving(&mut done(2, 1, keys).keys);
            assert_eq!(found, at.map(Bytes::from), "{keys}");
        }
        assert_eq!(halving(&mut done(2, 1, "abcd").keys[..KEYS_MIN - 1]), None);
    }
}
