//! The shards of a split database, from one change of them to the next.

use std::collections::HashMap;
use std::sync::Arc;

use base::KeyRange;
use holm::{Db, Environment, Options};
use node::{Node, NodeId, ShardView};
use tls::NodeCerts;
use transaction::Shard as Led;

use super::RunError;
use super::opening::Opening;
use crate::gateway::{self, At, Gateway, Lockers, Names, OpenCopy, OwnCopy, Shard};
use crate::host::Host;
use crate::identity::Users;
use crate::route::{Here, Leader, Served, Split};
use crate::service::{Place, Service};

/// What is kept while shards change: services with their sessions, connections and names.
pub(super) struct Known {
    pub(super) node: Arc<Node>,
    /// Those of each shard. Each unopened copy has a handle.
    pub(super) options: Arc<(Arc<Options>, Environment)>,
    certs: Option<Arc<NodeCerts>>,
    users: Arc<Users>,
    led: HashMap<u64, (Arc<Led>, Arc<gateway::Led>)>,
    leaders: HashMap<String, Arc<Leader>>,
    copies: HashMap<u64, (Place, KeyRange, Arc<OwnCopy>)>,
    names: Arc<Names>,
    lockers: Arc<Lockers>,
    /// The attempts to open the first shard; all others open without reading.
    pub(super) opening: Opening,
    /// False if this node's own copy of the first shard knows no leader.
    pub(super) is_led: bool,
}

impl Known {
    /// `options` are those of each shard.
    pub(super) fn new(
        node: Arc<Node>,
        options: Options,
        environment: Environment,
        (certs, users): (Option<Arc<NodeCerts>>, Arc<Users>),
    ) -> Known {
        let (led, leaders, copies) = (HashMap::new(), HashMap::new(), HashMap::new());
        let (names, lockers) = (Arc::default(), Arc::default());
        let opening = Opening::default();
        Known {
            node,
            options: Arc::new((Arc::new(options), environment)),
            certs,
            users,
            led,
            leaders,
            copies,
            names,
            lockers,
            opening,
            is_led: true,
        }
    }

    /// Returns the way to each shard.
    pub(super) async fn split(
        &mut self,
        host: &Arc<Host>,
        views: &[ShardView],
    ) -> Result<Split, RunError> {
        let node = &self.node;
        self.names.note_recovery(node.last_recovery());
        let by_group: HashMap<u64, &ShardView> =
            views.iter().map(|view| (view.group, view)).collect();
        self.led.retain(|group, (led, known)| {
            let view = by_group.get(group).and_then(|view| view.shard.as_ref());
            let stays = view.is_some_and(|shard| Arc::ptr_eq(shard, led));
            if !stays {
                node.has_led(*group, known.sure());
            }
            stays
        });
        self.copies.retain(|group, _| by_group.contains_key(group));
        let mut shards = Vec::with_capacity(views.len());
        let mut leaders = HashMap::new();
        for view in views {
            let at = match &view.shard {
                Some(led) => self.led(host, view, led).await?.map_or(At::Nowhere, At::Here),
                None => {
                    let way = leaders.entry(view.leader);
                    let way = way.or_insert_with(|| self.leader(view.leader));
                    way.clone().map_or(At::Nowhere, At::There)
                }
            };
            shards.push(Shard {
                place: Place { shard: view.group, epoch: view.epoch },
                keys: view.keys.clone(),
                copy: if view.shard.is_none() { self.copy(host, view) } else { None },
                leader: view.leader.map_or(0, |leader| leader.0),
                nodes: view.voters.iter().map(|(node, _)| node.0).collect(),
                at,
            });
        }
        let split_at = views.iter().find_map(|view| view.anchored_after).unwrap_or_default();
        let kept = (self.names.clone(), self.lockers.clone());
        let gateway = Gateway::new(self.node.clone(), host.clone(), shards, kept, split_at);
        let first = match gateway.shards().first().map(|first| &first.at) {
            Some(At::Here(led)) => Served::Here(Here::new(led.service.clone())),
            Some(At::There(leader)) if self.is_led => Served::Away(Some(leader.clone())),
            Some(At::There(_) | At::Nowhere) | None => Served::Away(None),
        };
        Ok(Split::new(first, gateway))
    }

    /// Returns a shard that this node leads; `None` if it is not open, or led by another node now.
    async fn led(
        &mut self,
        host: &Arc<Host>,
        view: &ShardView,
        led: &Arc<Led>,
    ) -> Result<Option<Arc<gateway::Led>>, RunError> {
        if let Some((_, known)) = self.led.get(&view.group) {
            return Ok(Some(known.clone()));
        }
        let (options, environment) = (*self.options).clone();
        let db = match view.group {
            node::FIRST_SHARD => {
                let open = move |shard| Db::of_first_shard(shard, options, environment);
                self.opening.open(&self.node, led, open).await?
            }
            _ => Some(Db::of_shard(led.clone(), options, environment)),
        };
        let Some(db) = db else { return Ok(None) };
        let place = Place { shard: view.group, epoch: view.epoch };
        tracing::info!(event = "leads", shard = view.group, "this node leads");
        let service = Service::new(db, place, host.clone());
        let new = Arc::new(gateway::Led::new(service, led.clone(), place));
        self.led.insert(view.group, (led.clone(), new.clone()));
        Ok(Some(new))
    }

    /// Returns this node's copy of a shard that another one leads, if it has one.
    fn copy(&mut self, host: &Arc<Host>, view: &ShardView) -> Option<Arc<OwnCopy>> {
        let place = Place { shard: view.group, epoch: view.epoch };
        let own = self.node.id();
        // Only a leader tells the voters, so they are unknown while the shard has none.
        let is_elsewhere = !view.voters.is_empty() && view.voters.iter().all(|it| it.0 != own);
        if view.group != node::FIRST_SHARD && is_elsewhere {
            return None;
        }
        // This node may hear of the new shard of a split before it has the next epoch of the old.
        if let Some((of, keys, known)) = self.copies.get(&view.group)
            && (*of, keys) == (place, &view.keys)
        {
            return Some(known.clone());
        }
        let (node, host, keys) = (self.node.clone(), host.clone(), view.keys.clone());
        let options = self.options.clone();
        let new = Arc::new(OwnCopy::new(move || {
            let rows = node.past_of(keys.clone());
            let (options, environment) = (*options).clone();
            let db = Db::of_shard(rows.clone(), options, environment);
            let service = Service::new(db, place, host.clone());
            OpenCopy::new(service, rows)
        }));
        self.copies.insert(view.group, (place, view.keys.clone(), new.clone()));
        Some(new)
    }

    /// Returns the way to another node.
    fn leader(&mut self, leader: Option<NodeId>) -> Option<Arc<Leader>> {
        let address = self.node.address_of(leader?)?;
        if let Some(known) = self.leaders.get(&address) {
            return Some(known.clone());
        }
        let new = self.new_leader(&address)?;
        // The other nodes may have left, or have other addresses by now.
        self.leaders.retain(|_, known| Arc::strong_count(known) > 1);
        self.leaders.insert(address, new.clone());
        Some(new)
    }

    /// Returns the way to the node at an address, with connections of its own.
    pub(super) fn new_leader(&self, address: &str) -> Option<Arc<Leader>> {
        let new = Leader::new(address, self.node.database(), self.certs.as_ref(), &self.users)?;
        Some(Arc::new(new.among(self.node.hosts())))
    }
}
