//! Notices a connection that takes bytes and delivers none, as through a proxy that hangs. The
//! system does not notice that until all buffers are full, which takes minutes.
//!
//! ```text
//!   the node that connects                     the node that listens
//!     │ ── frames ───────────────────────────► │
//!     │ ◄──── a byte, while some arrive ────── │ every 2 s
//!     │ none for 3 s: sends something          │
//!     │ none for 3 s more: connects anew       │
//! ```
//!
//! The old connection stays until there is a new one, because the other node may only be suspended.
//! Older programs drop receipts, and promise none in their `Welcome`.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use raft::Ticks;

/// Minimum time between two receipts.
const RECEIPT_TICKS: u64 = 2000;

/// Time limit of each wait for one. Nodes send something every second.
pub(crate) const RECEIPT_TIME: Duration = Duration::from_secs(3);

/// Time in which a node that was only suspended answers on the old connection, too.
pub(crate) const LATE_TIME: Duration = Duration::from_millis(500);

/// Time without a byte after which the node that listens closes a connection. It may never learn
/// that the other one has.
pub(crate) const UNUSED_TIME: Duration = Duration::from_secs(120);

/// Reads from a connection, and sends the receipts.
pub(crate) struct Receipts<L, C> {
    link: L,
    clock: C,
    sent_at: Ticks,
}

impl<L, C: Fn() -> Ticks> Receipts<L, C> {
    pub(crate) fn new(link: L, clock: C) -> Self {
        Receipts { link, sent_at: clock(), clock }
    }
}

impl<L: Read + Write, C: Fn() -> Ticks> Read for Receipts<L, C> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (len, now) = (read_through_signals(&mut self.link, buffer)?, (self.clock)());
        if len > 0 && now >= self.sent_at.after(RECEIPT_TICKS) {
            self.sent_at = now;
            // If the connection has ended, a later read says so.
            let _ = self.link.write_all(&[0]).and_then(|()| self.link.flush());
        }
        Ok(len)
    }
}

/// Reads receipts until the connection ends, or they stay away: then it returns true. `ask` sends
/// something. A socket without a time limit only ends.
pub(crate) fn stay_away(mut socket: impl Read, mut ask: impl FnMut()) -> bool {
    let mut has_asked = false;
    loop {
        // Any byte counts, so those of TLS need not be decrypted.
        match read_through_signals(&mut socket, &mut [0; 256]).map_err(|error| error.kind()) {
            Ok(1..) => has_asked = false,
            Err(ErrorKind::WouldBlock) if has_asked => return true,
            Err(ErrorKind::WouldBlock) => {
                has_asked = true;
                ask();
            }
            Ok(0) | Err(_) => return false,
        }
    }
}

/// Returns true if a connection neither gets a receipt nor ends within its time limit.
pub(crate) fn is_silent(mut socket: impl Read) -> bool {
    read_through_signals(&mut socket, &mut [0]).is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
}

/// A read with a time limit fails when the process is suspended and goes on.
fn read_through_signals(from: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match from.read(buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Each read finds a byte (`b`), runs out of time (`.`), or meets a signal (`!`).
    struct Socket(std::str::Chars<'static>, Vec<u8>);

    impl Read for Socket {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            match self.0.next() {
                Some('.') => Err(ErrorKind::WouldBlock.into()),
                Some('!') => Err(ErrorKind::Interrupted.into()),
                byte => Ok(byte.is_some().into()),
            }
        }
    }

    impl Write for Socket {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.1.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_connection_hangs_once_a_question_has_got_no_receipt() {
        let outcome = |reads: &'static str| {
            let mut asked = 0;
            (stay_away(Socket(reads.chars(), Vec::new()), || asked += 1), asked)
        };
        let seen = ["bb", ".b.b.", "b..", "!.!b.."].map(outcome);
        assert_eq!(seen, [(false, 0), (false, 3), (true, 1), (true, 2)]);
        let seen = ["!.", "!b", ""].map(|reads| is_silent(Socket(reads.chars(), Vec::new())));
        assert_eq!(seen, [true, false, false]);
    }

    #[test]
    fn bytes_get_a_receipt_now_and_then() {
        let now = Cell::new(0);
        let mut receipts = Receipts::new(Socket("b!bbb".chars(), Vec::new()), || Ticks(now.get()));
        let seen = [1999, 2000, 3999, 4000, 9000].map(|at| {
            now.set(at);
            (receipts.read(&mut [0]).unwrap(), receipts.link.1.len())
        });
        assert_eq!(seen, [(1, 0), (1, 1), (1, 1), (1, 2), (0, 2)]);
    }
}
