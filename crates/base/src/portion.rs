//! How much a long job writes with one call.

use std::time::Duration;

const BYTES_MIN: usize = 16 << 10;
const BYTES_FIRST: usize = 64 << 10;
const BYTES_MAX: usize = 1 << 20;

/// Calls that take less are followed by larger ones, and those that take more by smaller ones.
/// Both count from the shortest call: distance or a slow disk cost the same for each size.
const QUICK: Duration = Duration::from_secs(1);
const SLOW: Duration = Duration::from_millis(2500);

/// What counts as such a cost, at most.
const FIXED_MAX: Duration = Duration::from_secs(4);

/// The size of the next calls. Large ones are cheaper, but on a thin link they would be given up
/// and sent again before they have arrived.
#[derive(Debug, Clone, Copy)]
pub struct Portion {
    bytes: usize,
    shortest: Duration,
}

impl Default for Portion {
    fn default() -> Portion {
        Portion { bytes: BYTES_FIRST, shortest: FIXED_MAX }
    }
}

impl Portion {
    /// Returns the bytes at which a call is full.
    pub fn bytes(self) -> usize {
        self.bytes
    }

    /// Records how long a call with so many bytes has taken.
    pub fn took(&mut self, bytes: usize, time: Duration) {
        self.shortest = self.shortest.min(time);
        let next = match time - self.shortest {
            time if time < QUICK => self.bytes.max(2 * bytes),
            time if time > SLOW => self.bytes.min(bytes / 2),
            _ => self.bytes,
        };
        self.bytes = next.clamp(BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_speed_of_the_link() {
        let mut portion = Portion::default();
        let kilobytes = [40e3, 1e8, 150e3, 1.0].map(|bytes_per_s| {
            for _ in 0..10 {
                let bytes = portion.bytes();
                portion.took(bytes, Duration::from_secs_f64(bytes as f64 / bytes_per_s));
            }
            portion.bytes() >> 10
        });
        assert_eq!(kilobytes, [128, 1024, 256, 16]);
    }

    #[test]
    fn calls_that_are_slow_at_any_size_are_large() {
        let mut portion = Portion::default();
        (0..4).for_each(|_| portion.took(portion.bytes(), Duration::from_secs(3)));
        assert_eq!(portion.bytes(), BYTES_MAX);
    }
}
