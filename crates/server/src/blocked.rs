//! Warns of commits in several shards that block their keys for long.
//!
//! Each shard may have a leader meanwhile, and all other keys answer, so nothing else reports it.
//! The warning is late by as much as the timestamps are ahead of the clock.

use base::Timestamp;
use protocol::v1::RunningTransaction;

/// Age of an undecided commit from which it is reported, in seconds. The largest one is decided in
/// a third of this after its node has failed.
const WARN_AFTER_S: u64 = 30;

/// Returns a warning if the oldest undecided commit is too old.
pub(crate) fn problem(running: &[RunningTransaction], now_ms: u64) -> Option<String> {
    let oldest = running.iter().filter(|it| it.is_undecided).min_by_key(|it| it.age_ts)?;
    let age_s = now_ms.saturating_sub(Timestamp::from_raw(oldest.age_ts).wall_ms()) / 1000;
    (age_s >= WARN_AFTER_S).then(|| {
        format!(
            "a commit has blocked keys of shard {} for {age_s} s, because it waits for another \
             shard: `holm cluster transactions` lists it",
            oldest.shard
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_undecided_commit_is_reported_once_it_is_old() {
        let since = |second: u64, shard, is_undecided| {
            let age_ts = Timestamp::from_parts(second * 1000, 0).raw();
            RunningTransaction { age_ts, shard, is_undecided, ..Default::default() }
        };
        let running = [since(1, 2, false), since(110, 3, true), since(100, 4, true)];
        for now_ms in [0, 129_999] {
            assert_eq!(problem(&running, now_ms), None);
        }
        assert!(problem(&running, 130_000).unwrap().contains("of shard 4 for 30 s"));
    }
}
