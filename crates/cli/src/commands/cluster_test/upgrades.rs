//! Nodes that begin with an older program, and get this one.

use std::time::{Duration, Instant};

use holm_client::Database;

use super::clients::{Counts, Workload};
use super::{Args, Cluster, tracing_line};
use crate::exit::{Failure, Result};

impl Cluster {
    /// Restarts one node after the other with this program. No transaction may fail.
    pub(super) async fn upgrade(&mut self, db: &Database, counts: &mut Counts) -> Result {
        let seed = self.random.next_u64();
        let workload = Workload::start(db, &self.network.addresses, counts.rounds, seed).await?;
        for at in 0..self.nodes.len() {
            self.upgrade_node(at).await?;
        }
        workload.end(counts).await?;
        match counts.unknown {
            0 => Ok(()),
            unknown => {
                let what = format!("{unknown} commits were in doubt while nodes were upgraded");
                Err(Failure::new(what))
            }
        }
    }

    /// Has rounds of faults after each node's upgrade: for its part of the time, and at least one.
    pub(super) async fn upgrade_among_faults(
        &mut self,
        args: &Args,
        db: &Database,
        counts: &mut Counts,
    ) -> Result {
        let part = Duration::from_secs_f64(args.minutes * 60.0) / args.nodes;
        let mut until = Instant::now();
        for at in 0..self.nodes.len() {
            until += part;
            self.upgrade_node(at).await?;
            let before = counts.rounds;
            while counts.rounds == before || Instant::now() < until {
                self.round(args, db, counts).await?;
            }
        }
        Ok(())
    }

    async fn upgrade_node(&mut self, at: usize) -> Result {
        tracing_line(&format!("node {} gets this program", at + 1));
        self.from[at] = None;
        self.nodes[at].stop();
        self.nodes[at] = self.start(at)?;
        self.whole().await
    }
}
