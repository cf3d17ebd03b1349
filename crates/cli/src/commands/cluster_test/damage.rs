//! Files that are damaged for a round, beside its other faults.
//!
//! ```text
//!   a table of one node       the node gets its data anew by itself
//!   tables of two nodes       neither erases its files. Then the test replaces one
//!   the manifest of a node    it does not open, and joins anew
//! ```
//!
//! The damaged rows are in a keyspace of their own, so the clients of the lists must notice
//! nothing. A read of such a row may fail, but never be wrong. After the round, all are back.

use std::cell::Cell;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use env::SeededRandom;
use holm_client::{Admin, Batch, ClusterStatus, Database, Keyspace};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{Cluster, WHOLE_TIME, tracing_line};
use crate::exit::{Failure, Result};

const KEYSPACE: &str = "kept";

/// Number and size of the rows: a hundred blocks, in two shards.
const ROWS: u64 = 1000;
const VALUE_BYTES: usize = 400;

/// Rows at each end of a shard that stay sound. Their blocks may have what a node needs to open.
const MARGIN_ROWS: u64 = 100;

/// Bytes by which a value is found in a table.
const SOUGHT_BYTES: usize = 16;

/// The pause between two reads of a row, and two looks at the cluster.
const READ_PAUSE: Duration = Duration::from_millis(20);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The damage of a round.
pub(super) struct Damage {
    /// The places and numbers of two nodes that the cluster knows to be damaged at the same time.
    pair: Option<[(usize, u64); 2]>,
    goes_on: oneshot::Sender<()>,
    reader: JoinHandle<Result>,
}

fn key(row: u64) -> String {
    format!("{row:04}")
}

/// Returns bytes that no compression changes.
fn value(row: u64) -> Vec<u8> {
    let mut random = SeededRandom::new(row);
    (0..VALUE_BYTES / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

impl Cluster {
    /// Writes the rows that are damaged later.
    pub(super) async fn write_kept_rows(&self, db: &Database) -> Result {
        let kept = db.keyspace(KEYSPACE).await?;
        db.execute((0..ROWS).fold(Batch::new(), |it, row| it.put(&kept, key(row), value(row))))
            .await?;
        self.admin(0)?.split_shard(KEYSPACE, key(ROWS / 2)).await?;
        self.whole().await
    }

    /// Damages files in one of three ways, by the number `kind`. Also returns in how many nodes.
    pub(super) async fn begin_damage(&mut self, db: &Database, kind: u64) -> Result<(Damage, u64)> {
        let (kept, seed) = (db.keyspace(KEYSPACE).await?, self.random.next_u64());
        let mut damaged = Vec::new();
        match kind % 3 {
            0 => damaged = self.spoil_tables(2).await?,
            1 => damaged = self.spoil_tables(1).await?,
            _ => damaged.push(self.spoil_manifest()?),
        }
        let pair = match damaged[..] {
            [one, other] => self.report_both([one, other]).await?,
            _ => None,
        };
        let (goes_on, ended) = oneshot::channel();
        let reader = tokio::spawn(read_rows(db.clone(), kept, seed, ended));
        Ok((Damage { pair, goes_on, reader }, damaged.len() as u64))
    }

    /// Waits until all nodes are sound, and reads all rows.
    pub(super) async fn end_damage(&mut self, db: &Database, damage: Damage) -> Result {
        if let Some(pair) = damage.pair {
            self.replace_one_of(pair).await?;
        }
        self.until("all nodes are sound", async |cluster| {
            for at in 0..cluster.nodes.len() {
                cluster.admin(at)?.verify().await?;
            }
            let status = cluster.admin(0)?.cluster().await?;
            Ok((status.leader > 0 && !says_damage(&status)).then_some(()))
        })
        .await?;
        self.whole().await?;
        drop(damage.goes_on);
        damage.reader.await.map_err(|_| Failure::new("a client panicked"))??;
        let kept = db.keyspace(KEYSPACE).await?;
        let rows = db.snapshot().await?.scan(&kept, ..).collect().await?;
        let rows = rows.iter().map(|row| (row.key().to_vec(), row.value().to_vec()));
        match rows.eq((0..ROWS).map(|row| (key(row).into_bytes(), value(row)))) {
            true => Ok(()),
            false => Err(Failure::new(format!("{KEYSPACE} has other rows than were written"))),
        }
    }

    /// Changes a byte of a row in the tables of so many nodes, if they have it. Returns the nodes.
    async fn spoil_tables(&mut self, count: usize) -> Result<Vec<usize>> {
        let mut nodes = Vec::from_iter(0..self.nodes.len());
        nodes.rotate_left(self.random.below(self.nodes.len() as u64) as usize);
        for at in &nodes {
            // Only the leader writes its tables on demand. A node without a vote is refused.
            let (admin, status) = (self.admin(*at)?, self.admin(*at)?.cluster().await?);
            if admin.lead(self.member_at(&status, *at)).await.is_ok() {
                let _ = admin.flush().await;
            }
        }
        let first = self.random.below(2) * ROWS / 2 + MARGIN_ROWS;
        let (mut damaged, mut row) = (Vec::new(), first);
        for at in nodes {
            // In half of the rounds, the second node loses the same row.
            if damaged.is_empty() || self.random.chance(500) {
                row = first + self.random.below(ROWS / 2 - 2 * MARGIN_ROWS);
            }
            if damaged.len() < count && spoil_row(&self.directory_of(at).join("tables"), row)? {
                tracing_line(&format!("row {row} is damaged at node {}", at + 1));
                damaged.push(at);
            }
        }
        Ok(damaged)
    }

    fn spoil_manifest(&mut self) -> Result<usize> {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        tracing_line(&format!("the manifest of node {} is damaged", at + 1));
        self.nodes[at].kill();
        let path = self.directory_of(at).join("MANIFEST");
        std::fs::write(&path, "spoiled").map_err(Failure::io(&path, "write"))?;
        self.nodes[at] = self.start(at)?;
        Ok(at)
    }

    /// Has two nodes find their damage, and waits until the cluster names both. Returns `None` if a
    /// table was no longer in use, or one node has healed before the other has told.
    async fn report_both(&self, nodes: [usize; 2]) -> Result<Option<[(usize, u64); 2]>> {
        let status = self.admin(0)?.cluster().await?;
        let pair = nodes.map(|at| (at, self.member_at(&status, at).unwrap_or(0)));
        let (one, other) = tokio::join!(self.is_damaged(nodes[0]), self.is_damaged(nodes[1]));
        if !(one? && other?) {
            return Ok(None);
        }
        self.until("the cluster names both damaged nodes", async |cluster| {
            let status = cluster.admin(0)?.cluster().await?;
            let is_named = |(_, node): &(usize, u64)| {
                status.advice.iter().any(|it| it.starts_with(&format!("node {node} has a damaged")))
            };
            let has_healed =
                pair.iter().any(|(at, it)| cluster.member_at(&status, *at) != Some(*it));
            Ok(if has_healed {
                Some(None)
            } else {
                pair.iter().all(is_named).then_some(Some(pair))
            })
        })
        .await
    }

    /// Removes one of two damaged nodes and starts a new one, unless a move has mended one.
    async fn replace_one_of(&mut self, pair: [(usize, u64); 2]) -> Result {
        let is_sound = |at: &usize| pair.iter().all(|(damaged, _)| damaged != at);
        let sound = Vec::from_iter((0..self.nodes.len()).filter(is_sound));
        let (mut kept, mut erased) = (Vec::new(), None);
        for (at, node) in pair {
            let is_damaged = self.is_damaged(at).await?;
            match self.number_of(at, Instant::now() + WHOLE_TIME, |_| true).await? == node {
                true => kept.extend(is_damaged.then_some(node)),
                false => erased = Some(node),
            }
        }
        if let Some((erased, kept)) = erased.zip(kept.first()) {
            let what = format!("node {erased} has erased its files while node {kept} is damaged");
            return Err(Failure::new(what));
        }
        if kept.len() < 2 {
            return Ok(());
        }
        self.until("sound nodes lead all shards", async |cluster| {
            let shards = cluster.admin(sound[0])?.shards().await?;
            Ok(shards.iter().all(|it| it.leader > 0 && !kept.contains(&it.leader)).then_some(()))
        })
        .await?;
        let turn = Cell::new(0);
        let removed = self.until("a damaged node can be removed", async |cluster| {
            let admin = cluster.admin(sound[0])?;
            // One call may have taken place, though it has failed.
            let members = admin.cluster().await?.members;
            let gone = pair.iter().find(|(_, node)| members.iter().all(|it| it.node != *node));
            let (at, node) = *gone.unwrap_or(&pair[turn.replace(1 - turn.get())]);
            if gone.is_none() {
                admin.remove_node(node).await?;
            }
            Ok(Some(at))
        });
        let at = removed.await?;
        tracing_line(&format!("node {} is replaced", at + 1));
        self.start_empty(at)
    }

    /// Has a node read all its files. Returns false if they are sound.
    async fn is_damaged(&self, at: usize) -> Result<bool> {
        self.until("a node verifies its files", async |cluster| {
            match cluster.admin(at)?.verify().await {
                Err(error) if error.is_damage() => Ok(Some(true)),
                verified => verified.map(|_| Some(false)),
            }
        })
        .await
    }

    fn admin(&self, at: usize) -> holm_client::Result<Admin> {
        Admin::new(&format!("holm://{}", self.network.addresses[at]))
    }

    /// Returns the number of the newest member at the address of a node.
    fn member_at(&self, status: &ClusterStatus, at: usize) -> Option<u64> {
        let there = status.members.iter().filter(|it| it.address == self.network.addresses[at]);
        there.map(|it| it.node).max()
    }

    /// Looks again and again until there is a result.
    ///
    /// # Errors
    /// If that takes longer than a cluster may to become whole.
    async fn until<T>(
        &self,
        wanted: &str,
        look: impl AsyncFn(&Cluster) -> holm_client::Result<Option<T>>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            let last = match look(self).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => String::new(),
                Err(error) => format!("{error}; "),
            };
            if began.elapsed() > WHOLE_TIME {
                let advice = self.admin(0)?.cluster().await.map(|status| status.advice);
                let what = format!("not so after {WHOLE_TIME:?}: {wanted}; {last}{advice:?}");
                return Err(Failure::new(what));
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

fn says_damage(status: &ClusterStatus) -> bool {
    status.advice.iter().any(|it| it.contains("has a damaged file"))
}

/// Changes a byte of a row in each table of a folder; returns false if none has it.
fn spoil_row(folder: &Path, row: u64) -> Result<bool> {
    let (value, mut is_found) = (value(row), false);
    let sought = &value[VALUE_BYTES / 2..][..SOUGHT_BYTES];
    for entry in std::fs::read_dir(folder).map_err(Failure::io(folder, "read"))?.flatten() {
        let path = entry.path();
        // A compaction may have removed it just now.
        let bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(SOUGHT_BYTES).position(|it| it == sought)
            && let Ok(file) = std::fs::File::options().write(true).open(&path)
        {
            file.write_all_at(&[!bytes[at]], at as u64).map_err(Failure::io(&path, "write"))?;
            is_found = true;
        }
    }
    Ok(is_found)
}

/// # Errors
/// If a row is read that was not written so.
async fn read_rows(
    db: Database,
    kept: Keyspace,
    seed: u64,
    mut ended: oneshot::Receiver<()>,
) -> Result {
    let mut random = SeededRandom::new(seed);
    while timeout(READ_PAUSE, &mut ended).await.is_err() {
        let row = random.below(ROWS);
        match db.get(&kept, key(row)).await {
            Ok(Some(found)) if found == value(row) => {}
            Ok(_) => return Err(Failure::new(format!("row {row} is not as it was written"))),
            Err(error) if error.is_damage() || error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
