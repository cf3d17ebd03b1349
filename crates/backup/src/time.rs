//! Timestamps as dates.

use std::time::Duration;

use base::Timestamp;
use chrono::{DateTime, SecondsFormat, Utc};

/// Returns the date of a timestamp, as in `2026-12-18T09:30:00.125Z`.
pub fn show(ts: Timestamp) -> String {
    let ms = i64::try_from(ts.wall_ms()).unwrap_or(i64::MAX);
    let date = DateTime::<Utc>::from_timestamp_millis(ms).unwrap_or(DateTime::<Utc>::MAX_UTC);
    date.to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Returns the last timestamp of the millisecond that a date names; `None` if it is no date with a
/// time and an offset, such as `2026-12-18T09:30:00Z`.
pub fn parse(text: &str) -> Option<Timestamp> {
    let date = DateTime::parse_from_rfc3339(text).ok()?;
    let ms = u64::try_from(date.timestamp_millis()).ok()?;
    Some(end_of_ms(ms))
}

/// Returns the last timestamp of a millisecond.
pub(crate) fn end_of_ms(ms: u64) -> Timestamp {
    Timestamp::from_parts(ms.min(Timestamp::MAX.wall_ms()), u64::MAX)
}

/// Returns the timestamp of some time ago, by this machine's clock.
pub fn ago(age: Duration) -> Timestamp {
    let age = chrono::TimeDelta::from_std(age).unwrap_or(chrono::TimeDelta::MAX);
    let then = Utc::now().checked_sub_signed(age);
    let ms = then.map_or(0, |then| u64::try_from(then.timestamp_millis()).unwrap_or(0));
    Timestamp::from_parts(ms, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read_as_they_are_shown() {
        let ts = parse("2026-12-18T09:30:00Z").unwrap();
        assert_eq!(show(ts), "2026-12-18T09:30:00.000Z");
        assert_eq!(parse(&show(ts)), Some(ts));
        assert_eq!(parse("2026-12-18T10:30:00+01:00"), Some(ts));
        assert!(ts > Timestamp::from_parts(ts.wall_ms(), 0));
        assert_eq!(parse("9999-12-31T00:00:00Z"), Some(Timestamp::MAX));
        for wrong in ["2026-12-18", "2026-12-18T09:30:00", "yesterday", "1960-01-01T00:00:00Z"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
