//! Which keys a scan may leave out as lost: those that have been in no known shard for a while.
//!
//! A gap in the map is usually short. The node has just started, or a shard was just split off.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base::KeyRange;
use tokio::time::Instant;

use super::Gateway;
use crate::service::Answered;

/// Time after which the keys of a gap count as lost. Leaders announce their shards each second.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// The gaps that the last scan has met, and since when scans have met just these.
#[derive(Default)]
pub(crate) struct Gaps(Mutex<Option<(Vec<KeyRange>, Instant)>>);

impl Gaps {
    /// Takes those of a new map: a gap that closes and opens again is new.
    pub(super) fn follow(&self, gaps: impl FnOnce() -> Vec<KeyRange>) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(known, _)| *known != gaps());
    }

    fn have_lasted(&self, gaps: Vec<KeyRange>, now: Instant) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(known, _)| *known != gaps);
        now >= last.get_or_insert((gaps, now)).1 + LOST_AFTER
    }
}

impl Gateway {
    /// Returns the positions of the shards that are left of a range.
    ///
    /// # Errors
    /// A status after which the client asks again, while a gap is new.
    pub(super) fn left_of(&self, keys: &KeyRange) -> Answered<Range<usize>> {
        self.map.within(keys).or_else(|unknown| {
            let is_lost = self.host.gaps.have_lasted(self.map.gaps(), Instant::now());
            if is_lost { Ok(self.map.overlapping(keys)) } else { Err(unknown) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_lost_once_the_same_gaps_have_lasted() {
        let (gaps, start) = (Gaps::default(), Instant::now());
        let lasted = |end: &'static str, seconds| {
            gaps.have_lasted(vec![("a"..end).into()], start + Duration::from_secs(seconds))
        };
        assert_eq!([lasted("z", 0), lasted("z", 2), lasted("z", 3)], [false, false, true]);
        assert_eq!([lasted("m", 4), lasted("m", 6), lasted("m", 7)], [false, false, true]);
        gaps.follow(|| vec![("a".."m").into()]);
        assert!(lasted("m", 8));
        gaps.follow(Vec::new);
        assert!(!lasted("m", 9));
    }
}
