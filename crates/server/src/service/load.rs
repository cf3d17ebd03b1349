//! How many calls a shard answers, and with which keys: for splits by load.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use base::KeyspaceId;
use bytes::Bytes;
use holm::Keyspace;

/// One call in so many has its key kept.
const SAMPLED_EVERY: u64 = 32;

/// Number of keys that are kept, the newest ones.
const KEYS_MAX: usize = 512;

/// Returns the engine's key of a key.
pub(super) fn engine_key(keyspace: &Keyspace, key: &[u8]) -> Bytes {
    KeyspaceId(keyspace.id()).encode(key).into()
}

/// The calls since the last look.
#[derive(Default)]
pub(crate) struct Load {
    calls: AtomicU64,
    keys: Mutex<Vec<Bytes>>,
    /// The parts of transactions over several shards at the last look.
    parts: AtomicU64,
    /// The calls a second before the last look.
    per_s: AtomicU64,
}

impl Load {
    /// Counts a call. `key` returns the engine's key that it is about.
    pub(crate) fn note(&self, key: impl FnOnce() -> Option<Bytes>) {
        let before = self.calls.fetch_add(1, Ordering::Relaxed);
        // Another place in each round, or a client that goes round a few keys would show only one.
        let scattered = (before / SAMPLED_EVERY).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        if before % SAMPLED_EVERY != (scattered * SAMPLED_EVERY) >> 32 {
            return;
        }
        let Some(key) = key() else { return };
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        match keys.len() < KEYS_MAX {
            true => keys.push(key),
            false => keys[(before / SAMPLED_EVERY) as usize % KEYS_MAX] = key,
        }
    }

    /// Returns the number of calls a second since the last look, which was so long ago, and the
    /// keys of some of them. Begins anew. `parts` of transactions over several shards have ended
    /// here since the beginning: each counts as a call.
    pub(crate) fn take(&self, seconds: f64, parts: u64) -> (u64, Vec<Bytes>) {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let new_parts = parts.saturating_sub(self.parts.swap(parts, Ordering::Relaxed));
        let calls = self.calls.swap(0, Ordering::Relaxed) + new_parts;
        let per_s = (calls as f64 / seconds).round() as u64;
        self.per_s.store(per_s, Ordering::Relaxed);
        (per_s, std::mem::take(&mut *keys))
    }

    /// Returns the calls a second before the last look.
    pub(crate) fn per_s(&self) -> u64 {
        self.per_s.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_of_a_cycle_gets_its_share_of_the_sample() {
        for cycle in 2..=8 {
            let load = Load::default();
            (0..16_000).for_each(|call| load.note(|| Some(vec![(call % cycle) as u8].into())));
            let (_, keys) = load.take(1.0, 0);
            let first = keys.iter().filter(|key| key[0] == 0).count();
            assert!((350..650).contains(&(first * cycle)), "{first} of 500, with {cycle} keys");
        }
    }
}
