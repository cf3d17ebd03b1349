//! Routes the calls of a node to the leaders, while those change.
//!
//! ```text
//!   node leads      its shard is opened as a database, and served
//!   another leads   calls are forwarded to that node
//!   none leads      calls wait, for a while
//!   several shards  each node leads some, and forwards the calls to others (`super::shards`)
//! ```

use std::pin::pin;
use std::sync::Arc;

use holm::Db;
use node::{Leadership, ShardView};
use tokio::sync::watch;

use super::RunError;
use super::opening::Opening;
use super::shards::Known;
use crate::health::Health;
use crate::route::Served;
use crate::server::Running;

/// The reports of a node about leaders, and what was made of them so far.
pub(super) struct Following {
    pub(super) known: Known,
    health: Arc<Health>,
    leadership: watch::Receiver<Leadership>,
    pub(super) views: watch::Receiver<Arc<[ShardView]>>,
    /// The last leadership that was followed, and its attempts to open the whole database.
    before: Option<Leadership>,
    opening: Opening,
}

impl Following {
    pub(super) fn new(
        known: Known,
        health: Arc<Health>,
        mut leadership: watch::Receiver<Leadership>,
        views: watch::Receiver<Arc<[ShardView]>>,
    ) -> Following {
        leadership.mark_changed();
        Following { known, health, leadership, views, before: None, opening: Opening::default() }
    }

    /// Follows each change until an event, and those that were reported before the call.
    pub(super) async fn until<T>(
        &mut self,
        running: &Running,
        event: impl Future<Output = T>,
    ) -> Result<T, RunError> {
        let mut event = pin!(event);
        // Not without a change: the database would be opened anew, and its locks be lost.
        if self.leadership.has_changed().unwrap_or(false)
            || self.views.has_changed().unwrap_or(false)
        {
            self.follow(running).await?;
        }
        loop {
            tokio::select! {
                biased;
                done = &mut event => return Ok(done),
                // The senders of a node that has failed are gone before it says so.
                Ok(()) = self.leadership.changed() => {}
                Ok(()) = self.views.changed() => {}
                () = self.opening.wait() => {}
                () = self.known.opening.wait() => {}
            }
            self.follow(running).await?;
        }
    }

    /// Routes calls to the current leaders.
    async fn follow(&mut self, running: &Running) -> Result<(), RunError> {
        let now = self.leadership.borrow_and_update().clone();
        if self.before.replace(now.clone()).is_none_or(|before| before != now) {
            (self.opening, self.known.opening) = Default::default();
        }
        // Not by the shards: they name the last leader that has announced itself.
        self.known.is_led = now != Leadership::Unknown;
        self.health.set_leader(Some(self.known.is_led));
        // The node tells of shards before it tells of their leaders.
        let shards = self.views.borrow_and_update().clone();
        if shards.is_empty() {
            return self.follow_whole(running, now).await;
        }
        if let Some(host) = running.host().upgrade() {
            running.turn_to(Served::Split(Box::new(self.known.split(&host, &shards).await?)));
        }
        Ok(())
    }

    /// The same for a database of one shard.
    async fn follow_whole(&mut self, running: &Running, now: Leadership) -> Result<(), RunError> {
        let node = self.known.node.clone();
        let shard = match now {
            Leadership::Here(shard) => shard,
            Leadership::At(leader) => {
                tracing::info!(event = "follows", leader = leader.0, "another node leads");
                let address = node.address_of(leader);
                running.turn_to(Served::Away(address.and_then(|it| self.known.new_leader(&it))));
                return Ok(());
            }
            _ => {
                running.turn_to(Served::Away(None));
                return Ok(());
            }
        };
        let (options, environment) = (*self.known.options).clone();
        let open = move |shard| Db::of_leader(shard, (*options).clone(), environment);
        match self.opening.open(&node, &shard, open).await? {
            Some(db) => {
                tracing::info!(event = "leads", node = node.id().0, "this node leads");
                running.serve(db);
            }
            None => running.turn_to(Served::Away(None)),
        }
        Ok(())
    }
}
