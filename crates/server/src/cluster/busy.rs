//! Splits of shards that have too many calls, at the key that halves them.
//!
//! ```text
//!   calls of keys    a a b c c d │ f g h h k m        half of them on each side
//!                                └─ the new shard, which another node will lead
//! ```
//!
//! The new shard is given to the node that leads the fewest. A shard whose calls move on is not
//! split: all of them would soon be on one side.

use std::collections::BTreeMap;

use base::range::border;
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

/// For how many looks shards have been too busy, and the key that has halved their calls last.
#[derive(Default)]
pub(super) struct Busy(BTreeMap<u64, (u32, Option<Bytes>)>);

impl Busy {
    /// Returns a shard that has been too busy for long, and where to split it.
    pub(super) fn look(&mut self, all: Vec<Done>, calls_max: u64) -> Option<(Done, Bytes)> {
        let mut before = std::mem::take(&mut self.0);
        let busy = all.into_iter().filter(|done| done.calls_per_s > calls_max);
        let halved = busy.filter_map(|mut done| {
            let (looks, earlier) = before.remove(&done.shard).unwrap_or_default();
            let (shard, looks, at) = (done.shard, looks + 1, halving(&mut done.keys));
            self.0.insert(shard, (looks, at.clone().or(earlier.clone())));
            let (at, earlier) = at.zip(earlier).filter(|_| looks >= BUSY_LOOKS)?;
            let stays = is_half(done.keys.partition_point(|key| *key < earlier), done.keys.len());
            if !stays && looks == BUSY_LOOKS {
                let why = "its calls move on, as with keys that rise: a keyspace that is created \
                           with --hash spreads those";
                tracing::warn!(event = "not_split", shard, why, "it stays busy");
            }
            stays.then_some((done, at))
        });
        let (done, at) = halved.max_by_key(|(done, _)| done.calls_per_s)?;
        self.0.remove(&done.shard);
        Some((done, at))
    }
}

/// Returns the border from which on there are about as many keys as before it.
fn halving(keys: &mut [Bytes]) -> Option<Bytes> {
    keys.sort_unstable();
    let half = keys.len() / 2;
    let middle = keys.get(half).filter(|_| keys.len() >= KEYS_MIN)?;
    let (begin, end) =
        (keys.partition_point(|key| key < middle), keys.partition_point(|key| key <= middle));
    // The calls of one key stay together.
    let at = if half - begin <= end - half { begin } else { end };
    is_half(at, keys.len()).then(|| keys[at].slice_ref(border(&keys[at - 1], &keys[at])))
}

fn is_half(part: usize, all: usize) -> bool {
    part.min(all - part) >= all / LEAST_SHARE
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
    fn a_shard_is_not_split_behind_keys_that_rise() {
        let mut busy = Busy::default();
        let mut look = |keys| busy.look(vec![done(2, 101, keys)], 100).map(|(_, at)| at);
        for keys in ["ab", "cd", "ef", "gh", "ij", "kl", "mn", "op"] {
            assert_eq!(look(keys), None, "{keys}");
        }
        assert_eq!(look("op"), Some(Bytes::from("p")));
    }

    #[test]
    fn a_key_is_hot_with_most_of_many_calls() {
        for (keys, hot) in [("abzb", None), ("bab", Some("b")), ("z", Some("z"))] {
            assert_eq!(hot_key(&done(2, 1, keys).keys).cloned(), hot.map(Bytes::from), "{keys}");
        }
        assert_eq!(hot_key(&done(2, 1, "a").keys[..KEYS_MIN - 1]), None);
    }

    #[test]
    fn a_long_key_is_cut_where_it_halves_the_same_calls() {
        let long = |n: usize| Bytes::from([vec![b'k'; 200], vec![n as u8; 16_000]].concat());
        let at = halving(&mut Vec::from_iter((0..KEYS_MIN).map(long))).unwrap();
        assert_eq!(at, long(KEYS_MIN / 2)[..201]);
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
