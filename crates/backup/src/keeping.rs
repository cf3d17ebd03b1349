//! From which moment on backups are kept.
//!
//! A clock that is far ahead makes all backups look old. It also leaves a long pause between them
//! and the present, or the first backup that was made under that clock. So such a pause does not
//! count as time.

use std::time::Duration;

use base::Timestamp;

/// Pauses up to this length always count: daily backups have them.
const USUAL_PAUSE: Duration = Duration::from_secs(2 * 86_400);

/// Returns the oldest moment that has to stay, given the moments of all backups.
pub(crate) fn oldest(moments: &[Timestamp], now: Timestamp, keep: Duration) -> Timestamp {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let oldest_ms = now.wall_ms().saturating_sub(ms(keep));
    let moments = || moments.iter().map(|moment| moment.wall_ms());
    let before = moments().filter(|moment| *moment < oldest_ms).max();
    let after = moments().filter(|moment| *moment >= oldest_ms).fold(now.wall_ms(), u64::min);
    let pause_ms = before.map(|before| after - before);
    let pause_ms = pause_ms.filter(|pause_ms| *pause_ms > ms(keep.max(USUAL_PAUSE)));
    Timestamp::from_parts(oldest_ms.saturating_sub(pause_ms.unwrap_or(0)), 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn oldest_day(days: &[u64], now: u64, keep: u64) -> u64 {
        let at = |day: &u64| Timestamp::from_parts(day * DAY_MS, 0);
        let keep = Duration::from_millis(keep * DAY_MS);
        oldest(&Vec::from_iter(days.iter().map(at)), at(&now), keep).wall_ms() / DAY_MS
    }

    #[test]
    fn a_long_pause_does_not_count_until_the_backups_after_it_are_old_enough() {
        assert_eq!(oldest_day(&[60, 80, 100], 101, 30), 71);
        assert_eq!(oldest_day(&[60, 80, 100], 500, 30), 70);
        assert_eq!(oldest_day(&[60, 80, 100, 500, 510], 510, 30), 80);
        assert_eq!(oldest_day(&[60, 80, 100, 500, 520], 531, 30), 501);
        // The clock was corrected.
        assert_eq!(oldest_day(&[60, 80, 100, 500], 102, 30), 72);
    }

    #[test]
    fn the_pause_of_daily_backups_counts() {
        assert_eq!(oldest_day(&[98, 100], 100, 1), 99);
        assert_eq!(oldest_day(&[], 100, 1), 99);
        assert_eq!(oldest_day(&[98], 100, 1000), 0);
    }
}
