//! Disks that are full: that of one node, or of so many that no majority has room.
//!
//! A node counts as full for a moment after it has space again. If another one fails then, no
//! majority has room either. So from the first full disk to the end of its round, a commit may get
//! `DiskFull`, or `MemoryFull` where flushes have failed. It counts as aborted, so the test fails
//! if one of its writes is ever read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holm::StorageError;
use holm_client::{Admin, Error};
use tokio::time::{sleep, timeout};

use super::Cluster;
use super::clients::{Workload, any_key};
use super::lasting::write;
use crate::exit::Result;

/// Maximum time for which most disks are full while no commit is refused.
const REFUSAL_TIME: Duration = Duration::from_secs(2);

/// Maximum wait for a flush, and the pause before the next one.
const FLUSH_TIME: Duration = Duration::from_millis(200);
const FLUSH_PAUSE: Duration = Duration::from_millis(20);

/// What the faults and the clients of a round share about full disks.
#[derive(Default)]
pub(super) struct Space {
    has_lacked: AtomicBool,
    refused: AtomicU64,
}

impl Space {
    /// Returns true, and counts it, if an error is a refusal that a fault of this round explains.
    pub(super) fn explains(&self, error: &Error) -> bool {
        let is_refusal = match error {
            Error::MemoryFull { .. } => error.is_disk_full(),
            _ => matches!(error.as_storage(), Some(StorageError::DiskFull { .. })),
        };
        let is_explained = is_refusal && self.has_lacked.load(Ordering::Relaxed);
        self.refused.fetch_add(is_explained.into(), Ordering::Relaxed);
        is_explained
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

impl Cluster {
    /// Keeps the files of a node from growing, until the nodes are healed.
    pub(super) fn fill_disk(&mut self, at: usize, space: &Space) {
        space.has_lacked.store(true, Ordering::Relaxed);
        self.nodes[at].switch_faults("full");
    }

    /// Fills all disks, or all but that of one node, until commits have been refused for some time.
    /// Then one has to be acknowledged again.
    pub(super) async fn fill_most_disks(
        &mut self,
        workload: &mut Workload,
        spared: usize,
        lasting: Duration,
    ) -> Result {
        let (all, space) = (Vec::from_iter(0..self.nodes.len()), workload.space.clone());
        let full = if self.random.chance(500) { all.clone() } else { self.others(spared) };
        full.iter().for_each(|at| self.fill_disk(*at, &space));
        let (before, until) = (space.refused(), Instant::now() + REFUSAL_TIME);
        for at in full.iter().cycle() {
            if space.refused() > before || Instant::now() >= until {
                break;
            }
            // The log has room for long. A leader notices the fault when it writes a table.
            let admin = Admin::new(&format!("holm://{}", self.network.addresses[*at]))?;
            let _ = timeout(FLUSH_TIME, admin.flush()).await;
            sleep(FLUSH_PAUSE).await;
        }
        sleep(lasting).await;
        self.heal_nodes();
        let key = any_key(&mut self.random);
        write(workload, &all, &key, "the disks had space again").await
    }
}

#[cfg(test)]
mod tests {
    use holm_sim::history::Outcome;

    use super::super::native::outcome;
    use super::*;

    #[test]
    fn only_a_full_disk_of_the_round_explains_a_refusal() {
        let space = Space::default();
        let ended = |error: StorageError| outcome(Err(error.into()), &space).ok();
        let full = || StorageError::DiskFull { path: "node 2".into() };
        assert_eq!(ended(full()), None);
        space.has_lacked.store(true, Ordering::Relaxed);
        assert_eq!(ended(full()), Some(Outcome::Aborted));
        // These do not say that nothing was written.
        assert_eq!(ended(StorageError::Unconfirmed { path: "wal".into() }), None);
        assert_eq!(ended(StorageError::LogFailed { cause: full().to_string() }), None);
        let memory = |cause| outcome(Err(Error::MemoryFull { used: 1, budget: 2, cause }), &space);
        assert_eq!(memory(full().to_string()).ok(), Some(Outcome::Aborted));
        assert_eq!(memory("the disk is gone".into()).ok(), None);
        assert_eq!(space.refused(), 2);
    }
}
