//! How much a long job writes with one call.

use std::time::Duration;

const BYTES_MIN: usize = 16 << 10;
const BYTES_FIRST: usize = 64 << 10;
const BYTES_MAX: usize = 1 << 20;

/// Calls that take less are followed by larger ones, and those that take more by smaller ones.
const QUICK: Duration = Duration::from_secs(1);
const SLOW: Duration = Duration::from_millis(2500);

/// The size of the next calls. Large ones are cheaper, but on a thin link they would be given up
/// and sent again before they have arrived.
#[derive(Debug, Clone, Copy)]
pub struct Portion(usize);

impl Default for Portion {
    fn default() -> Portion {
        Portion(BYTES_FIRST)
    }
}

impl Portion {
    /// Returns the bytes at which a call is full.
    pub fn bytes(self) -> usize {
        self.0
    }

    /// Records how long a call with so many bytes has taken.
    pub fn took(&mut self, bytes: usize, time: Duration) {
        let next = match time {
            _ if time < QUICK => self.0.max(2 * bytes),
            _ if time > SLOW => self.0.min(bytes / 2),
            _ => self.0,
        };
        self.0 = next.clamp(BYTES_MIN, BYTES_MAX);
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
        assert_eq!(kilobytes, [64, 1024, 256, 16]);
    }
}
