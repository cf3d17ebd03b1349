//! What lasts for a round, beside its faults: slow disks, or long, thin or lossy lines, at one
//! node or at all. Before it ends, the cluster has to acknowledge a write.

use std::sync::Arc;
use std::time::Duration;

use env::SeededRandom;
use holm_client::{Batch, Database, Keyspace};
use holm_sim::history::Outcome;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::clients::{Workload, any_key, keyspaces};
use super::full_disks::Space;
use super::lasting::write;
use super::line::Line;
use super::native::outcome;
use super::{Cluster, tracing_line};
use crate::exit::{Failure, Result};

/// The two values of a large commit each have this size. They fill a thin line for some heartbeats.
const LARGE_BYTES: usize = 512 << 10;

/// Maximum number of large commits in a round, and the pause between them.
const LARGE_COMMITS: u64 = 6;
const LARGE_PAUSE: Duration = Duration::from_secs(1);

/// What some nodes have to live with.
#[derive(Debug, Default)]
pub(super) struct Hardship {
    nodes: Vec<usize>,
    sync_ms: u64,
    line: Line,
}

impl Hardship {
    /// Returns one of a kind, of which there are eight. One node gets more of it than all do.
    fn draw(kind: u64, nodes: usize, random: &mut SeededRandom) -> Hardship {
        let (nodes, times) = match kind % 2 {
            0 => (vec![random.below(nodes as u64) as usize], 4),
            _ => ((0..nodes).collect(), 1),
        };
        let mut up_to = |most: u64| times * (most - random.below(most * 3 / 4));
        let mut hardship = Hardship { nodes, ..Hardship::default() };
        match kind / 2 % 4 {
            0 => hardship.sync_ms = up_to(120),
            1 => hardship.line.length = Duration::from_millis(up_to(40)),
            2 => hardship.line.lost_per_mille = up_to(20),
            _ => hardship.line.bytes_per_s = Some(16_000_000 / up_to(4)),
        }
        hardship
    }
}

/// A client that makes large commits in two keyspaces, and reads them back.
pub(super) struct LargeCommits {
    goes_on: oneshot::Sender<()>,
    task: JoinHandle<Result>,
}

impl Cluster {
    pub(super) async fn begin_hardship(
        &mut self,
        db: &Database,
        workload: &Workload,
        round: u64,
        seed: u64,
    ) -> Result<LargeCommits> {
        let large = [db.keyspace("large").await?, db.keyspace(&keyspaces(round)[2]).await?];
        let hardship = Hardship::draw(seed.wrapping_add(round), self.nodes.len(), &mut self.random);
        self.set_hardship(hardship);
        let (goes_on, ended) = oneshot::channel();
        let task =
            tokio::spawn(commit_large(db.clone(), large, round, workload.space.clone(), ended));
        Ok(LargeCommits { goes_on, task })
    }

    pub(super) async fn end_hardship(
        &mut self,
        workload: &mut Workload,
        large: LargeCommits,
    ) -> Result {
        let (all, key) = (Vec::from_iter(0..self.nodes.len()), any_key(&mut self.random));
        write(workload, &all, &key, &format!("there was {:?}", self.hardship)).await?;
        drop(large.goes_on);
        large.task.await.map_err(|_| Failure::new("a client panicked"))??;
        self.set_hardship(Hardship::default());
        Ok(())
    }

    /// Returns the hardship that there was.
    pub(super) fn set_hardship(&mut self, hardship: Hardship) -> Hardship {
        tracing_line(&format!("{hardship:?}"));
        self.network.set_lines(&hardship.nodes, hardship.line, self.random.next_u64());
        let before = std::mem::replace(&mut self.hardship, hardship);
        self.heal_nodes();
        before
    }

    /// Ends the faults of disks and clocks. The hardship stays, also for nodes that have restarted.
    pub(super) fn heal_nodes(&mut self) {
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.switch_faults("heal");
            if self.hardship.nodes.contains(&at) {
                node.switch_faults(&format!("slow {}", self.hardship.sync_ms));
            }
        }
    }

    /// Returns true if a copy of all data might take longer than a cluster may to become whole.
    pub(super) fn has_thin_lines(&self) -> bool {
        self.hardship.line.bytes_per_s.is_some()
    }
}

/// # Errors
/// If an acknowledged commit is not read back, or a refused one is.
async fn commit_large(
    db: Database,
    keyspaces: [Keyspace; 2],
    round: u64,
    space: Arc<Space>,
    mut ended: oneshot::Receiver<()>,
) -> Result {
    let mut random = SeededRandom::new(round);
    for n in 0..LARGE_COMMITS {
        // A key for each: one in doubt may still take place.
        let key = format!("large{round}-{n}");
        let value: Vec<_> =
            (0..LARGE_BYTES / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect();
        let batch = keyspaces.iter().fold(Batch::new(), |it, to| it.put(to, &key, value.clone()));
        let told = outcome(db.execute(batch).await.map(drop), &space)?;
        let expected = (told == Outcome::Committed).then_some(&value[..]);
        for keyspace in keyspaces.iter().filter(|_| told != Outcome::Unknown) {
            if db.get(keyspace, &key).await?.as_deref() != expected {
                let what = format!("{}/{key} is wrong after {told:?}", keyspace.name());
                return Err(Failure::new(what));
            }
        }
        if timeout(LARGE_PAUSE, &mut ended).await.is_ok() {
            break;
        }
    }
    Ok(())
}
