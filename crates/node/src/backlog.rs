//! Notices that the messages of another node are held up behind its earlier ones.
//!
//! ```text
//!   the other node   [ entries, 1 MiB ][ entries, 1 MiB ][heartbeat] ──► a thin link
//!   this one              │ AT_WORK │ AT_WORK │ AT_WORK │     to itself, and back
//! ```
//!
//! On a link with room, a reader waits between frames. If it mostly waits in the middle of them,
//! and bytes still arrive, the two nodes bear with each other as in a
//! [long step](crate::long_steps). Otherwise a large commit would cost its leader, and be sent
//! again over the same link.

use std::io::{self, Read};

use raft::Ticks;

/// The waits within frames after which a backlog is told, if they are half of the time.
const HELD_UP_TICKS: u64 = 50;

/// The bytes of a connection, a clock, and what to do while they are held up.
pub(crate) struct Backlog<R, C, T> {
    bytes: R,
    clock: C,
    tell: T,
    is_within_frame: bool,
    /// The waits within frames since some moment.
    waited_ticks: u64,
    since: Ticks,
}

impl<R, C, T> Backlog<R, C, T> {
    pub(crate) fn new(bytes: R, clock: C, tell: T) -> Self {
        Backlog { bytes, clock, tell, is_within_frame: false, waited_ticks: 0, since: Ticks(0) }
    }

    /// Records that all bytes so far are whole frames.
    pub(crate) fn end_frame(&mut self) {
        self.is_within_frame = false;
    }
}

impl<R: Read, C: Fn() -> Ticks, T: FnMut()> Read for Backlog<R, C, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !std::mem::replace(&mut self.is_within_frame, true) {
            return self.bytes.read(buffer);
        }
        let began = (self.clock)();
        if began > self.since.after(self.waited_ticks + HELD_UP_TICKS) {
            (self.since, self.waited_ticks) = (began, 0);
        }
        let (read, now) = (self.bytes.read(buffer)?, (self.clock)());
        self.waited_ticks += now.0.saturating_sub(began.0);
        if read > 0 && self.waited_ticks >= HELD_UP_TICKS {
            (self.since, self.waited_ticks) = (now, 0);
            (self.tell)();
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Each byte takes a tick.
    struct Slow<'c>(&'c Cell<u64>);

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.set(self.0.get() + buffer.len() as u64);
            Ok(buffer.len())
        }
    }

    /// Returns how often a backlog is told in ten frames, each with reads that take so long.
    fn told(reads: &[usize]) -> usize {
        let (now, mut told) = (Cell::new(0), 0);
        let mut backlog = Backlog::new(Slow(&now), || Ticks(now.get()), || told += 1);
        for _ in 0..10 {
            reads.iter().for_each(|ticks| backlog.read_exact(&mut vec![0; *ticks]).unwrap());
            backlog.end_frame();
        }
        told
    }

    #[test]
    fn waits_within_frames_are_a_backlog_if_they_are_most_of_the_time() {
        assert_eq!([told(&[500, 30, 30, 30, 30]), told(&[1, 10])], [20, 2]);
        assert_eq!([told(&[500]), told(&[500, 20]), told(&[30, 10])], [0; 3]);
    }
}
