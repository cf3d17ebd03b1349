//! A link between two nodes that is broken for a whole round. Before and after the other faults,
//! the cluster has to name it, have other nodes lead, and acknowledge writes at both its ends.

use std::time::{Duration, Instant};

use holm_client::Admin;
use tokio::time::sleep;

use super::clients::{Workload, any_key};
use super::lasting::{Break, write};
use super::{Cluster, WHOLE_TIME, tracing_line};
use crate::exit::{Failure, Result};

/// The pause between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Cluster {
    pub(super) async fn begin_broken_link(&mut self, workload: &mut Workload) -> Result<Break> {
        let broken = self.draw_break().await;
        self.network.keep_cut(&broken.links, broken.is_silent);
        self.work_around(workload, &broken).await?;
        Ok(broken)
    }

    pub(super) async fn end_broken_link(
        &mut self,
        workload: &mut Workload,
        broken: Break,
    ) -> Result {
        self.work_around(workload, &broken).await?;
        self.network.keep_cut(&[], false);
        Ok(())
    }

    async fn work_around(&mut self, workload: &mut Workload, broken: &Break) -> Result {
        let (ends, began) = (broken.links[0].into(), Instant::now());
        while let Some(what) = self.undone(ends).await.unwrap_or_else(|it| Some(it.to_string())) {
            if began.elapsed() > WHOLE_TIME {
                return Err(Failure::new(format!("{broken}, and after {WHOLE_TIME:?} {what}")));
            }
            sleep(LOOK_EVERY).await;
        }
        tracing_line(&format!("others lead after {:?}", began.elapsed()));
        for end in ends {
            write(workload, &[end], &any_key(&mut self.random), &broken.to_string()).await?;
        }
        Ok(())
    }

    /// Says what the cluster has still to do about the link, as a third node sees it.
    async fn undone(&self, ends: [usize; 2]) -> holm_client::Result<Option<String>> {
        let addresses = &self.network.addresses;
        let third = (0..addresses.len()).find(|at| !ends.contains(at)).unwrap_or(0);
        let admin = Admin::new(&format!("holm://{}", addresses[third]))?;
        let (status, shards) = (admin.cluster().await?, admin.shards().await?);
        if !status.advice.iter().any(|it| it.contains("has no working link")) {
            return Ok(Some(format!("the status does not name it: {:?}", status.advice)));
        }
        let is_sound = |node| {
            let member = status.members.iter().find(|it| it.node == node);
            member.is_some_and(|it| ends.iter().all(|end| addresses[*end] != it.address))
        };
        let shard = shards.iter().find(|shard| !is_sound(shard.leader));
        Ok(shard.map(|shard| format!("no other node leads {shard:?}")))
    }
}
