//! The regular work for watches, in a database with several shards.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::route::{Route, Served};

/// How often watches follow the time of the cluster: far below the shortest retention.
const MOVE_EVERY: Duration = Duration::from_secs(5);

/// Moves the watches on, as long as the server is there.
pub(crate) async fn move_watches(route: Weak<Route>) {
    loop {
        tokio::time::sleep(MOVE_EVERY).await;
        let Some(now) = route.upgrade().map(|route| Arc::clone(&route.now())) else { return };
        if let Served::Split(split) = &*now {
            split.gateway.move_watches().await;
        }
    }
}
