//! The memory that replicas keep of their past: one amount for the node, however many they are.
//!
//! ```text
//!   entries that are in tables    for replicas that are behind     without them: a snapshot
//!   the last commits of leaders   for the conflict check           without them: it reads tables
//! ```
//!
//! Each replica may keep all of that amount, and adds little between two flushes. After a flush the
//! largest are cut to one size, until the sum fits.

use super::{Node, Output};
use crate::replica::Replica;

impl Node {
    /// Has the replicas forget what is too much for the node.
    pub(super) fn share_memory(&mut self, out: &mut Vec<Output>) {
        let mut left = Replica::kept_bytes_max(&self.engine);
        // First those that a replica is catching up with. A move would never end if the entries
        // behind its snapshot were gone each time that it arrives.
        let (awaited, others): (Vec<_>, Vec<_>) =
            self.replicas.iter().partition(|(_, replica)| replica.is_log_awaited(self.now));
        let sizes = |of: Vec<(&u64, &Replica)>| -> Vec<(u64, usize)> {
            of.into_iter().map(|(group, replica)| (*group, replica.kept_bytes())).collect()
        };
        for kept in [sizes(awaited), sizes(others)] {
            let limit = limit_of(kept.iter().map(|(_, bytes)| *bytes).collect(), left);
            for (group, bytes) in kept {
                left -= bytes.min(limit);
                if bytes > limit
                    && let Some(replica) = self.touch(group)
                {
                    replica.keep_at_most(limit, out);
                }
            }
        }
        let shards: Vec<_> = self.replicas.values().filter_map(Replica::shard).collect();
        let Some(total) = shards.first().map(|shard| shard.remembered().1) else { return };
        let limit = limit_of(shards.iter().map(|shard| shard.remembered().0).collect(), total);
        shards.iter().for_each(|shard| shard.remember_at_most(limit));
    }
}

/// Returns the size to which the larger of some sizes have to be cut, so that all fit into a total.
fn limit_of(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left = total;
    for (at, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - at);
        if *size > share {
            return share;
        }
        left -= size;
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_large_ones_share_what_the_small_ones_leave() {
        assert_eq!(limit_of(vec![], 100), 100);
        assert_eq!(limit_of(vec![90, 10], 100), 100);
        assert_eq!(limit_of(vec![500, 0, 10], 100), 90);
        assert_eq!(limit_of(vec![60, 10, 500, 0], 100), 45);
        assert_eq!(limit_of(vec![7, 7], 0), 0);
    }
}
