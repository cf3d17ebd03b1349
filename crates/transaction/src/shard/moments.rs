//! The moments at which a shard can be read, and from which a client may go on.
//!
//! A client that has read at a moment in a [`Gap`](base::Gap) may have seen commits that are not
//! here. So its transaction does not commit, and its watch does not go on. The rows of such a
//! moment can still be read: they are those from before the gap.

use base::Timestamp;
use storage::ReadPin;

use super::Shard;
use crate::{Error, Result};

impl Shard {
    pub(crate) fn pin_newest(&self) -> ReadPin {
        self.engine.pin_newest(|| self.visible())
    }

    /// Rejects a timestamp from another copy of the database that this copy never had: data read
    /// there may not be here.
    pub(crate) fn check_is_of_this_copy(&self, ts: Timestamp) -> Result<()> {
        match self.engine.history().elsewhere_until(ts) {
            Some(oldest) => Err(Error::TooOld { asked: ts, oldest }),
            None => Ok(()),
        }
    }

    /// Rejects a timestamp at which a client may have seen commits that a recovery has lost.
    pub(crate) fn check_is_not_lost(&self, ts: Timestamp) -> Result<()> {
        let gap = self.log.gap();
        match gap.contains(ts) {
            true => Err(Error::TooOld { asked: ts, oldest: gap.until }),
            false => Ok(()),
        }
    }

    pub(crate) fn pin_at(&self, ts: Timestamp) -> Result<ReadPin> {
        let newest = self.visible();
        if ts > newest {
            return Err(Error::InTheFuture { asked: ts, newest });
        }
        let oldest = self.log.oldest();
        if ts < oldest {
            return Err(Error::TooOld { asked: ts, oldest });
        }
        let pinned = self.engine.pin_at(ts);
        pinned.map_err(|too_old| Error::TooOld { asked: ts, oldest: too_old.floor })
    }
}
