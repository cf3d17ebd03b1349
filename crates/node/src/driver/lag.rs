//! Whether this node's copy of the first shard is behind for long, as with a full disk. What the
//! node reads from that copy alone, such as the rights of users, may be out of date then.

use raft::{LogIndex, Ticks};

/// How long a committed entry may be missing: longer than a flush or a large commit takes.
const BEHIND_TICKS: u64 = 3000;

/// An entry that was committed, and since when that is known.
#[derive(Default)]
pub(super) struct Lag {
    due: Option<(LogIndex, Ticks)>,
}

impl Lag {
    /// Returns true if the copy lacks an entry that has been known to be committed for long.
    pub(super) fn is_behind(&mut self, applied: LogIndex, commit: LogIndex, now: Ticks) -> bool {
        // A recovery may have taken the entry back.
        self.due.take_if(|(index, _)| applied >= commit.min(*index));
        applied < commit && self.due.get_or_insert((commit, now)).1.after(BEHIND_TICKS) <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_behind_if_it_lacks_an_old_entry_and_not_if_it_always_lacks_the_newest() {
        let mut lag = Lag::default();
        let mut check = |applied, commit, second: u64| {
            lag.is_behind(LogIndex(applied), LogIndex(commit), Ticks(1000 * second))
        };
        assert!((1..10).all(|second| !check(100 * second - 50, 100 * second, second)));
        assert!(!check(850, 1000, 11) && check(860, 1100, 12) && check(899, 1100, 60));
        assert!(!check(1100, 1100, 61) && !check(1100, 1101, 600));
    }
}
