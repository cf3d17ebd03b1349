//! The last state of some keyspaces that a node has, whether or not it reaches a leader: for other
//! APIs in the same process ([`crate::LocalCalls::last_state`]).

use std::sync::Weak;

use base::{KeyRange, KeyspaceId, Timestamp};
use holm::{Db, Environment, Options};
use node::{Node, RowCopy};
use tokio::sync::oneshot;

/// A state that was committed, and may be old.
pub struct LastState {
    /// Has the keyspaces that were asked for. It takes no writes.
    pub db: Db,
    /// The timestamp of the state. Later ones may not be whole.
    pub ts: Timestamp,
    rows: RowCopy,
}

impl LastState {
    /// Returns true if everything that was read before this call was right: the node may replace or
    /// erase its copy at any time.
    pub fn is_whole(&self) -> bool {
        self.rows.is_whole()
    }
}

/// What is needed to open the copy of a node.
#[derive(Clone)]
pub(crate) struct Copies {
    pub(crate) node: Weak<Node>,
    pub(crate) options: Options,
    pub(crate) environment: Environment,
}

impl Copies {
    pub(crate) async fn last_state(self, keyspaces: &[(String, u32)]) -> Option<LastState> {
        let node = self.node.upgrade()?;
        let keys = keyspaces.iter().map(|(_, id)| KeyspaceId(*id).range(&KeyRange::all()));
        let (tell, told) = oneshot::channel();
        // The caller may have stopped waiting.
        node.last_copy(keys.collect(), move |copy| _ = tell.send(copy));
        let (keys, ts, rows) = told.await.ok()??;
        let shard = node.past_of(keys);
        shard.pass(ts);
        let db = Db::of_shard(shard, self.options, self.environment);
        keyspaces.iter().for_each(|(name, id)| db.learn_keyspace(name, *id));
        Some(LastState { db, ts, rows })
    }
}
