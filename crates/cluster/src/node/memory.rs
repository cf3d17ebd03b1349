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
        let kept = self.replicas.values().map(|it| (it.kept_bytes(), it.is_log_awaited(self.now)));
        let kept: Vec<_> = kept.collect();
        let allowed = allowed_of(&kept, Replica::kept_bytes_max(&self.engine));
        let groups: Vec<u64> = self.groups().collect();
        for ((group, (bytes, _)), allowed) in groups.into_iter().zip(kept).zip(allowed) {
            if bytes > allowed
                && let Some(replica) = self.touch(group)
            {
                replica.keep_at_most(allowed, out);
            }
        }
        let shards: Vec<_> = self.replicas.values().filter_map(Replica::shard).collect();
        let Some(total) = shards.first().map(|shard| shard.remembered().1) else { return };
        let limit = limit_of(shards.iter().map(|shard| shard.remembered().0).collect(), total);
        shards.iter().for_each(|shard| shard.remember_at_most(limit));
    }
}

/// Shares a total among logs, given their sizes and whether a replica is catching up with them.
///
/// Those come first, one after the other, in the order in which snapshots are sent. With equal
/// shares, the entries behind each snapshot could be gone when it arrives, again and again.
fn allowed_of(logs: &[(usize, bool)], total: usize) -> Vec<usize> {
    let others = logs.iter().filter(|(_, is_awaited)| !is_awaited).map(|(bytes, _)| *bytes);
    let awaited: usize = logs.iter().filter(|(_, is_awaited)| *is_awaited).map(|it| it.0).sum();
    let (limit, mut left) = (limit_of(others.collect(), total.saturating_sub(awaited)), total);
    let allow = |(bytes, is_awaited): &(usize, bool)| {
        if !is_awaited {
            return limit.min(*bytes);
        }
        let allowed = left.min(*bytes);
        left -= allowed;
        allowed
    };
    logs.iter().map(allow).collect()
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

    #[test]
    fn logs_that_replicas_are_catching_up_with_come_first_and_in_turn() {
        assert_eq!(allowed_of(&[(90, false), (60, true), (90, false)], 100), [20, 60, 20]);
        assert_eq!(allowed_of(&[(5, false), (80, true), (80, true)], 100), [0, 80, 20]);
    }
}
