//! Faults that last until the other nodes have got over them: a leader is replaced behind its back,
//! a link between two nodes is broken, and connections hang.

use std::fmt;
use std::time::Duration;

use holm_client::Admin;
use tokio::time::{sleep, timeout};

use super::clients::{Workload, any_key};
use super::{Cluster, WHOLE_TIME, tracing_line};
use crate::exit::{Failure, Result};

/// Number of reads that a replaced leader finds when it goes on.
const READERS: usize = 8;

/// Time for them to reach it.
const ARRIVAL_TIME: Duration = Duration::from_millis(30);

/// The pause after a commit that has failed.
const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// How the link between two nodes is broken.
pub(super) struct Break {
    /// Source and target, for one direction or both.
    pub(super) links: Vec<(usize, usize)>,
    pub(super) is_silent: bool,
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named =
            self.links.iter().map(|(from, to)| format!("from node {} to {}", from + 1, to + 1));
        let how = if self.is_silent { "silent" } else { "broken" };
        write!(f, "the link {} was {how}", named.collect::<Vec<_>>().join(" and "))
    }
}

impl Cluster {
    /// Suspends a leader until the others have acknowledged a write. When it goes on, it finds
    /// reads of that list, and for some time no word from the other nodes.
    pub(super) async fn replace_leader(
        &mut self,
        workload: &mut Workload,
        lasting: Duration,
    ) -> Result {
        let (at, key) = (self.any_leader().await, any_key(&mut self.random));
        let mut readers = Vec::new();
        for _ in 0..READERS {
            let mut reader = workload.visitor(&[at]).await?;
            // With a connection, the next read can be there before the node looks at its clock.
            reader.read(&key).await?;
            readers.push(reader);
        }
        tracing_line(&format!("node {} is replaced as a leader", at + 1));
        let others = self.others(at);
        self.nodes[at].suspend(true);
        let links = others.iter().flat_map(|other| [(at, *other), (*other, at)]);
        self.network.cut(links, self.random.chance(500));
        let fault = format!("node {} was suspended", at + 1);
        let written = write(workload, &others, &key, &fault).await;
        readers.into_iter().for_each(|reader| workload.let_read(reader, &key));
        sleep(ARRIVAL_TIME).await;
        self.nodes[at].suspend(false);
        sleep(lasting).await;
        self.network.heal();
        written
    }

    /// Breaks the link between a leader and another node, one way or both, until a write was
    /// acknowledged that began after some time. Its client begins at any node.
    pub(super) async fn break_link(&mut self, workload: &mut Workload, after: Duration) -> Result {
        let (broken, key) = (self.draw_break().await, any_key(&mut self.random));
        self.network.cut(broken.links.iter().copied(), broken.is_silent);
        sleep(after).await;
        let mut nodes: Vec<_> = (0..self.nodes.len()).collect();
        nodes.rotate_left(self.random.below(self.nodes.len() as u64) as usize);
        let written = write(workload, &nodes, &key, &broken.to_string()).await;
        self.network.heal();
        written
    }

    /// Has the connections between the nodes hang, and waits until a write was acknowledged.
    pub(super) async fn hang_connections(&mut self, workload: &mut Workload) -> Result {
        self.network.hang();
        let (all, key) = (Vec::from_iter(0..self.nodes.len()), any_key(&mut self.random));
        write(workload, &all, &key, "the connections between the nodes hung").await
    }

    /// Chooses a link between a leader and another node.
    pub(super) async fn draw_break(&mut self) -> Break {
        let at = self.any_leader().await;
        let others = self.others(at);
        let other = others[self.random.below(others.len() as u64) as usize];
        let links = [(at, other), (other, at)];
        let links = [&links[..1], &links[1..], &links][self.random.below(3) as usize];
        let broken = Break { links: links.to_vec(), is_silent: self.random.chance(500) };
        tracing_line(&broken.to_string());
        broken
    }

    /// Returns the leader of the first shard or of one of the last, which have the lists of this
    /// round. Returns any node if none is known.
    async fn any_leader(&mut self) -> usize {
        let addresses = &self.network.addresses;
        let any = self.random.below(addresses.len() as u64) as usize;
        let draw = self.random.below(3) as usize;
        let leader = async {
            let admin = Admin::new(&format!("holm://{}", addresses[any])).ok()?;
            let (status, shards) = (admin.cluster().await.ok()?, admin.shards().await.ok()?);
            let shard = shards.iter().rev().take(2).nth(draw);
            let leader = shard.map_or(status.leader, |shard| shard.leader);
            let member = status.members.iter().find(|member| member.node == leader)?;
            addresses.iter().position(|address| *address == member.address)
        };
        timeout(Duration::from_secs(1), leader).await.ok().flatten().unwrap_or(any)
    }
}

/// Appends to a list of each keyspace through these nodes, until that is acknowledged.
///
/// # Errors
/// If that takes longer than a cluster may to become whole.
pub(super) async fn write(
    workload: &mut Workload,
    nodes: &[usize],
    key: &str,
    fault: &str,
) -> Result {
    let written = timeout(WHOLE_TIME, async {
        let (mut writer, mut n) = (workload.visitor(nodes).await?, 0);
        while !writer.append(n, key).await? {
            n += 1;
            sleep(AGAIN_AFTER).await;
        }
        tracing_line(&format!("written after {n} attempts that failed"));
        Ok(())
    });
    written.await.unwrap_or_else(|_| {
        Err(Failure::new(format!("no write of {key} in {WHOLE_TIME:?} while {fault}")))
    })
}
