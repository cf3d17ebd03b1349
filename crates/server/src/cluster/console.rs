//! What the console asks of the cluster. Any node answers, as it answers clients: by itself if it
//! leads, or else with what the leader says.

use base::KeyRange;
use protocol::keyspaces::identifier;
use protocol::v1;

use super::{ClusterCalls, Part};
use crate::one_thread::OneThread;
use crate::route::Served;

impl ClusterCalls {
    /// Returns the number of this node; `None` for a server that is none.
    pub(crate) fn node(&self) -> Option<u64> {
        match &self.part {
            Part::Node(node) => Some(node.id().0),
            Part::Alone | Part::Joining(_) => None,
        }
    }

    /// Returns the notices of this server's status.
    pub(crate) fn notices(&self) -> Vec<String> {
        self.route.service().map(|service| service.notices()).unwrap_or_default()
    }

    /// Returns the state of the cluster; what this node knows itself if none leads.
    pub(crate) async fn ask_members(&self) -> Option<v1::MembersResponse> {
        if let Some(leader) = self.route.leader()
            && let Ok(members) = leader.members().await
        {
            return Some(members);
        }
        Some(self.members_here())
    }

    /// Returns all shards with their size and calls; none for a standalone server.
    pub(crate) async fn ask_shards(&self) -> Option<Vec<v1::Shard>> {
        match self.route.leader() {
            Some(leader) => leader.all_shards().await.ok(),
            None => Some(self.list_shards(false).await),
        }
    }

    /// Returns the transactions that hold locks, wait for one or keep what they read; `None` if no
    /// node leads.
    pub(crate) async fn ask_transactions(&self) -> Option<Vec<v1::RunningTransaction>> {
        if matches!(**self.route.now(), Served::Away(None)) {
            return None;
        }
        let listed = self.list_transactions(v1::TransactionsRequest::default()).await;
        listed.ok().map(|listed| listed.transactions)
    }

    /// Returns the holds on the past; `None` if no node leads.
    pub(crate) async fn ask_holds(&self) -> Option<Vec<v1::Hold>> {
        if let Some(service) = self.route.service() {
            return Some(service.list_held().holds);
        }
        let asked = v1::ListHoldsRequest::default();
        let answer = self.route.leader()?.client().list_holds(asked).await;
        Some(answer.ok()?.into_inner().holds)
    }

    /// Returns the names of all keyspaces, with the bytes that each has in tables on this node.
    pub(crate) async fn ask_keyspaces(&self, thread: &OneThread) -> Option<Vec<(String, u64)>> {
        let service = self.route.service();
        let keyspaces = match &service {
            Some(service) => service.list().keyspaces,
            None => {
                let asked = v1::ListKeyspacesRequest::default();
                let answer = self.route.leader()?.client().list_keyspaces(asked).await;
                answer.ok()?.into_inner().keyspaces
            }
        };
        let part = self.part.clone();
        let measured = thread.run(move || {
            let bytes_in = |keys: &KeyRange| match (&part, &service) {
                (Part::Node(node), _) => node.bytes_in(keys).ok(),
                (_, Some(service)) => service.db.bytes_in(keys).ok(),
                _ => None,
            };
            let sized = keyspaces.into_iter().filter_map(|keyspace| {
                let keys = identifier(&keyspace)?.range(&KeyRange::all());
                Some((keyspace.name, bytes_in(&keys)?))
            });
            sized.collect()
        });
        measured.await
    }
}
