//! The full backup that is made beside a log, and when the next one begins.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use crate::error::Result;
use crate::set::Set;

/// The full backups of one program that follows the changes.
pub(crate) struct Beside<'f> {
    /// If it is dropped, the next one continues from its note.
    pub(crate) running: Option<Running<'f>>,
    /// How often one was needed whatever had changed, and how many of those times are dealt with.
    needs: u64,
    met: u64,
    not_before: Instant,
}

/// A full backup under way. It keeps the past, and gets on only in [`Beside::ended`].
pub(crate) struct Running<'f> {
    saving: BoxFuture<'f, Result<Set>>,
    /// The needs from before its beginning.
    meets: u64,
}

impl<'f> Beside<'f> {
    pub(crate) fn new() -> Beside<'f> {
        Beside { running: None, needs: 0, met: 0, not_before: Instant::now() }
    }

    /// Asks for one that begins after this moment, whatever has changed.
    pub(crate) fn need(&mut self) {
        self.needs += 1;
    }

    /// Begins one if it is needed or `is_worth` it, unless one runs or has just failed.
    pub(crate) fn begin_if_due(
        &mut self,
        is_worth: bool,
        save: impl FnOnce() -> BoxFuture<'f, Result<Set>>,
    ) {
        let is_due = is_worth || self.met < self.needs;
        if is_due && self.running.is_none() && Instant::now() >= self.not_before {
            self.running = Some(Running { saving: save(), meets: self.needs });
        }
    }

    /// Waits for the end of the one that runs; for ever if none does. After a failure the next one
    /// is due when the `pause` is over.
    pub(crate) async fn ended(&mut self, pause: Duration) -> Result<Set> {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let saved = running.saving.as_mut().await;
        match saved {
            Ok(_) => self.met = running.meets,
            Err(_) => (self.needs, self.not_before) = (self.needs + 1, Instant::now() + pause),
        }
        self.running = None;
        saved
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::error::invalid;
    use crate::save::new_set;
    use crate::set::Kind;

    #[tokio::test]
    async fn a_need_lasts_until_a_backup_that_began_after_it_has_succeeded() {
        let folder = tempfile::tempdir().unwrap();
        let db = holm_client::Database::open(folder.path().to_str().unwrap()).await.unwrap();
        let begins = |full: &mut Beside<'_>, succeeds: bool| {
            let set = new_set(&db, Kind::Full, base::Timestamp::ZERO, &[]);
            let saved = if succeeds { set } else { invalid("it has failed") };
            full.begin_if_due(false, || std::future::ready(saved).boxed());
            full.running.is_some()
        };
        let full = &mut Beside::new();
        assert!(!begins(full, true));
        full.need();
        assert!(begins(full, true));
        full.running = None;
        assert!(begins(full, false), "it was interrupted");
        full.ended(Duration::ZERO).await.unwrap_err();
        assert!(begins(full, true), "it has failed");
        full.need();
        full.ended(Duration::ZERO).await.unwrap();
        assert!(begins(full, true), "it had begun too early");
        full.ended(Duration::ZERO).await.unwrap();
        assert!(!begins(full, true));
    }
}
