//! The order of keys, for loops that compare a key for each row.
//!
//! Comparing slices calls `memcmp`, and for keys of some dozen bytes the call takes longer than the
//! comparison: it was a tenth of the time of a compaction. With an empty key the call is slowest of
//! all on some processors, which stall on its masked load from an address without memory.

use std::cmp::Ordering;

/// Compares two keys as `a.cmp(b)` does.
#[inline(always)]
pub fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let len = a.len().min(b.len());
    let (own, other) = (&a[..len], &b[..len]);
    let (Some(own_end), Some(other_end)) = (own.last_chunk(), other.last_chunk()) else {
        return own.iter().cmp(other).then(a.len().cmp(&b.len()));
    };
    for (own, other) in own.as_chunks().0.iter().zip(other.as_chunks().0) {
        if own != other {
            return u64::from_be_bytes(*own).cmp(&u64::from_be_bytes(*other));
        }
    }
    // The last eight bytes may overlap those that are known to be equal.
    (u64::from_be_bytes(*own_end), a.len()).cmp(&(u64::from_be_bytes(*other_end), b.len()))
}

/// Returns the first sixteen bytes of a key as a number, with zeros for missing ones. Keys with
/// different heads have the order of these.
#[inline(always)]
pub fn head(key: &[u8]) -> u128 {
    if let Some(first) = key.first_chunk() {
        return u128::from_be_bytes(*first);
    }
    let mut padded = [0; 16];
    padded[..key.len()].copy_from_slice(key);
    u128::from_be_bytes(padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_differ_anywhere_have_the_order_of_slices() {
        let with_one = |len, at| (0..len).map(|of| if of == at { 0xff } else { 0 }).collect();
        let keys: Vec<Vec<u8>> =
            (0..27).flat_map(|len| (0..=len).map(move |at| with_one(len, at))).collect();
        for a in &keys {
            for b in &keys {
                assert_eq!(compare(a, b), a.cmp(b), "{a:?} {b:?}");
                assert_eq!(head(a).cmp(&head(b)).then(a.cmp(b)), a.cmp(b), "{a:?} {b:?}");
            }
        }
    }
}
