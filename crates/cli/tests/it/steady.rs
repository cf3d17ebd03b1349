//! Clusters for tests that need each shard to keep its leader: a new one knows neither the locks
//! nor the labels of transactions, and a node that stalls for a quarter of a second is replaced.
//!
//! Such a test begins again on a new cluster, but only if the logs show a new leader, or a node
//! was too slow for a commit. Any other failure counts at once.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::SystemTime;

use holm_client::{Admin, Database, Error, Keyspace, Timestamp, Transaction};

use crate::bed::Bed;
use crate::served::Served;
use crate::sharded::{leaders, three_with_shards, through_each};

const ATTEMPTS: u32 = 3;

/// Ends an attempt in which a commit took too long.
struct GivenUp;

/// Commits a transaction with locks or a name. The client does not repeat those if given up.
pub(crate) async fn commit(txn: Transaction) -> Result<Timestamp, Error> {
    match txn.commit().await {
        Err(Error::Conflict(it)) if it.winner_ts == it.read_ts => again(&it.to_string()),
        Err(error @ Error::GivenUp) => again(&error.to_string()),
        ended => ended,
    }
}

/// Ends an attempt in which a node may have heard of something too late. If that is so in each
/// attempt, the test fails.
pub(crate) fn again(what: &str) -> ! {
    eprintln!("{what}");
    resume_unwind(Box::new(GivenUp))
}

/// Runs a test on three nodes, with shards that begin at these keys.
pub(crate) fn on_steady_nodes(splits: &[&str], test: impl Fn(&[Served])) {
    for attempt in 1..=ATTEMPTS {
        let bed = Bed::new();
        let mut nodes = three_with_shards(&bed, splits);
        let began = SystemTime::now();
        let Err(failure) = catch_unwind(AssertUnwindSafe(|| test(&nodes[..]))) else { return };
        // An election may be under way.
        leaders(&bed, &nodes[0], splits.len() + 1);
        let ended = SystemTime::now();
        let was_disturbed = failure.is::<GivenUp>()
            || nodes.iter_mut().any(|node| node.kill_and_find("leads", began..ended));
        if !was_disturbed || attempt == ATTEMPTS {
            resume_unwind(failure);
        }
    }
}

/// The same through each node.
pub(crate) fn in_steady_shards(splits: &[&str], test: impl AsyncFn(Database, Keyspace, Admin)) {
    on_steady_nodes(splits, |nodes| {
        through_each(nodes, async |db, keys, node| {
            test(db, keys, Admin::new(&node.url()).unwrap()).await;
        });
    });
}
