//! Passes what the server measures to the placement of shards, and back.

use std::collections::BTreeMap;

use placement::{Room, ShardUsage, Usage};

use crate::running::Node;

impl Node {
    /// Tells the node whether its disk has room for more data.
    pub fn tell_room(&self, room: Room) {
        self.shared.placement().set_room(room);
    }

    /// Tells the node what was measured since the last call.
    pub fn tell_usage(&self, usage: Usage) {
        self.shared.placement().set_usage(usage, self.shared.now());
    }

    /// Returns the last measures of the shards, as far as this node has heard them.
    pub fn shard_usage(&self) -> BTreeMap<u64, ShardUsage> {
        self.shared.placement().shard_usage()
    }
}
