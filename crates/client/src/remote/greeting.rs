//! Greetings: the client asks each server whether it serves the right database, and again when a
//! connection has ended or a server has refused a call as meant for another. If a port is not a
//! Holm server, the error says what it is.

use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::v1;
use types::{Error, Result};

use super::failure::{Meaning, Whom};
use super::nodes::Node;
use super::socket::{Spoken, spoken_at};
use super::{Database, Remote};

/// Maximum number of greetings in a row when opening a database at a server that accepts
/// connections and then drops them: about a second in all. Such a port is more likely another
/// service than a server that will recover soon.
const GREETINGS_MAX: u32 = 8;

impl Remote {
    /// Finds a server that responds. An address where nothing or another service listens is tried
    /// only once, so that a mistyped address fails quickly.
    pub(super) async fn reach_any(&self) -> Result<()> {
        let mut pending = self.begin_call("hello");
        let (mut absent, mut dropped) = (0, 0);
        loop {
            let node = self.nodes.in_use();
            pending.begin_attempt();
            let failed = match self.meet(&node, pending.left()).await {
                Ok(()) => return Ok(()),
                Err(failed) => failed,
            };
            let spoken = match &failed {
                Meaning::Lost(_) => spoken_at(&node.address).await,
                _ => None,
            };
            let is_absent = matches!(failed, Meaning::Unsent(_))
                || spoken.as_ref().is_some_and(Spoken::is_foreign);
            absent = if is_absent { absent + 1 } else { 0 };
            // Only a Holm server says that it is busy, or knows no leader.
            let is_holm = matches!(failed, Meaning::Busy(..) | Meaning::Elsewhere(..));
            dropped = if is_holm { 0 } else { dropped + 1 };
            let has_failed = absent >= self.nodes.len()
                || dropped >= GREETINGS_MAX
                    && matches!(failed, Meaning::Lost(_) | Meaning::Proxied(_));
            let failed = match failed {
                Meaning::Silent(error) | Meaning::Lost(error)
                    if matches!(spoken, None | Some(Spoken::Silence)) =>
                {
                    Meaning::Silent(silence(&node, error, pending.began.elapsed()).await)
                }
                failed => failed,
            };
            let goes_on = match (has_failed, is_absent) {
                (true, _) => Err(failed.into_error()),
                (false, true) => {
                    self.nodes.turn_to(Whom::Next, &node);
                    Ok(())
                }
                (false, false) => self.recover(&mut pending, &node, failed).await,
            };
            goes_on.map_err(|error| match (error, spoken) {
                (error, Some(Spoken::Silence)) => error,
                (Error::Unreachable { address, .. }, Some(spoken)) => {
                    Error::Unreachable { address, what: spoken.to_string() }
                }
                (error, _) => error,
            })?;
        }
    }

    /// Checks that a server serves the database that was opened.
    pub(super) async fn meet(
        &self,
        node: &Node,
        left: Duration,
    ) -> std::result::Result<(), Meaning> {
        let client = concat!("holm-client ", env!("CARGO_PKG_VERSION")).to_string();
        let mut to = node.client();
        let asked = to.hello(v1::HelloRequest { client });
        let answered = self.answer(node, self.options.answer_timeout.min(left), asked);
        let hello = node.greeted(answered).await?;
        let known = self.database.get_or_init(|| Database {
            id: hello.database_id.clone(),
            address: node.address.clone(),
            lease: Duration::from_millis(hello.lock_lease_ms.into()),
        });
        if known.id != hello.database_id {
            let error = Error::Invalid(format!(
                "{} serves another database than {} did when it was opened: name the servers of \
                 one database only, and open it anew if it was replaced",
                node.address, known.address
            ));
            // Another address may still be right.
            return Err(match self.nodes.len() {
                1 => Meaning::Refused(error),
                _ => Meaning::Unsent(error),
            });
        }
        let digits: String = known.id.iter().map(|byte| format!("{byte:02x}")).collect();
        if let Ok(header) = digits.try_into() {
            self.options.database.get_or_init(|| header);
        }
        // The server may be behind the newest timestamp received, because a crash loses commits
        // that were not synced. It would refuse ids from its future.
        self.heard(hello.now);
        self.newest.store(hello.now, Ordering::Relaxed);
        node.set_absent(false);
        node.is_known.store(true, Ordering::Release);
        Ok(())
    }
}

/// Adds to the error of a server that did not answer whether it still accepts connections.
pub(super) async fn silence(node: &Node, error: Error, waited: Duration) -> Error {
    match error {
        Error::Unreachable { address, .. } if node.takes_connections().await => {
            let what = format!(
                "it takes connections and has not answered within {waited:.0?}: is the server \
                 paused, or its disk, or does something else listen there?"
            );
            Error::Unreachable { address, what }
        }
        error => error,
    }
}
