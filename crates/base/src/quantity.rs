//! Quantities in human-readable form: "256MiB", "10m". One syntax for the command line, settings
//! files and the shell.

use std::str::FromStr;
use std::time::Duration;

/// A number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size(pub usize);

/// The units accepted, in lower case, with their number of bytes.
const UNITS: [(&str, u64); 13] = [
    ("b", 1),
    ("kib", 1 << 10),
    ("k", 1 << 10),
    ("mib", 1 << 20),
    ("m", 1 << 20),
    ("gib", 1 << 30),
    ("g", 1 << 30),
    ("tib", 1 << 40),
    ("t", 1 << 40),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
];

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let text = text.trim();
        let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let unit = unit.trim().to_ascii_lowercase();
        let wanted = || "a size is wanted, with its unit: 256MiB, 1.5GiB".to_string();
        let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(wanted)?;
        let number: f64 = number.parse().map_err(|_| wanted())?;
        let bytes = number * *factor as f64;
        // Beyond it a float is no longer exact, and no machine has that much memory.
        if bytes > (1u64 << 52) as f64 {
            return Err("that is more memory than any machine has".to_string());
        }
        Ok(Size(bytes as usize))
    }
}

/// Minimum memory of a database: memtables of the smallest size, and a few blocks.
const MEMORY_BYTES_MIN: usize = 4 << 20;

/// Parses a size as a memory budget.
///
/// # Errors
/// A sentence that explains the problem.
pub fn memory(text: &str) -> Result<Size, String> {
    let size: Size = text.parse()?;
    if size.0 < MEMORY_BYTES_MIN {
        return Err("a database needs 4MiB at least".to_string());
    }
    Ok(size)
}

/// Parses a time: a whole number and ms, s, m, h or d. `None` if the text is not a time.
pub fn duration(text: &str) -> Option<Duration> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    Some(Duration::from_millis(number.parse::<u64>().ok()?.checked_mul(unit_ms)?))
}

/// Formats a time for [`duration`], in one unit. A remainder below about a hundredth is omitted.
pub fn show(time: Duration) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    let ms = time.as_millis();
    let fits = |unit_ms: u128| ms >= unit_ms && (ms.is_multiple_of(unit_ms) || ms >= 100 * unit_ms);
    match units.into_iter().find(|(_, unit_ms)| fits(*unit_ms)) {
        Some((unit, unit_ms)) => format!("{}{unit}", ms / unit_ms),
        None => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_one_unit() {
        let check = |ms, shown| assert_eq!(show(Duration::from_millis(ms)), shown);
        check(0, "0ms");
        check(1_500, "1500ms");
        check(5_000, "5s");
        check(90_000, "90s");
        check(123_456, "123s");
        check(300_000, "5m");
        check(7_200_000, "2h");
        check(7_261_000, "121m");
        check(86_400_000, "1d");
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        let bytes = |text: &str| text.parse::<Size>().map(|size| size.0);
        assert_eq!(bytes("256MiB"), Ok(256 << 20));
        assert_eq!(bytes(" 1.5 gib"), Ok(3 << 29));
        assert_eq!(bytes("64m"), Ok(64 << 20));
        assert_eq!(bytes("10MB"), Ok(10_000_000));
        assert_eq!(bytes("100b"), Ok(100));
        for bad in ["", "256", "MiB", "-1MiB", "1e3MiB", "2 potatoes", "1..5MiB", "1MiBs"] {
            assert!(bytes(bad).unwrap_err().contains("256MiB"), "{bad}");
        }
        assert!(bytes("99999999TiB").unwrap_err().contains("machine"));
        assert!(memory("1MiB").unwrap_err().contains("at least"));
        assert_eq!(memory("4MiB"), Ok(Size(4 << 20)));
    }

    #[test]
    fn times_have_a_unit() {
        assert_eq!(duration("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(duration("10m"), Some(Duration::from_secs(600)));
        assert_eq!(duration("0s"), Some(Duration::ZERO));
        for bad in ["", "5", "m", "-5s", "1.5h", "99999999999999999999s", "5 s"] {
            assert_eq!(duration(bad), None, "{bad}");
        }
    }
}
