//! A server's deletion of its old backups.
//!
//! It does not depend on the making of backups: those may fail because the target is full.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use holm_backup::{Backups, Pruned, SaveOptions};
use holm_client::Database;
use server::LocalCalls;
use server::settings::Config;
use tracing::{info, warn};

use super::{LOOK_EVERY, Way, key, open_if_leading, tell, until_deposed};

/// How often old backups are deleted.
const PRUNE_EVERY: Duration = Duration::from_secs(3600);

/// The same at most, while that keeps failing. Each attempt may read a full backup.
const PAUSE_MAX: Duration = Duration::from_secs(8 * 3600);

/// Deletes old backups now and then while this node leads, for ever.
pub(super) async fn go_on(config: &Config, calls: &LocalCalls, listen: SocketAddr) {
    let (mut after_failure, login) = (PRUNE_EVERY, Cell::new(None));
    while !config.backup_keep.is_zero() {
        let pause = match if_leading(config, calls, (listen, &login)).await {
            None => LOOK_EVERY,
            Some(true) => {
                after_failure = PRUNE_EVERY;
                PRUNE_EVERY
            }
            Some(false) => {
                let longer = (2 * after_failure).min(PAUSE_MAX);
                std::mem::replace(&mut after_failure, longer)
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Returns whether pruning has worked; `None` if this node does not lead, or cannot use the
/// target. The making of backups reports why, or the check of the key.
async fn if_leading(config: &Config, calls: &LocalCalls, way: Way<'_>) -> Option<bool> {
    let (admin, db) = open_if_leading(config, calls, way).await.ok()??;
    let backups = Backups::open(&config.backup, key(config).ok()?).await.ok()?;
    backups.check_is_for(&db).await.ok()?;
    tokio::select! {
        has_worked = prune(config, &backups, &db) => Some(has_worked),
        () = until_deposed(calls, &admin) => None,
    }
}

/// Returns false if it has failed. A damaged full backup is replaced then.
async fn prune(config: &Config, backups: &Backups, db: &Database) -> bool {
    let hangs = |error: &holm_backup::Error| {
        warn!(event = "backup_waits", error = error.to_string(), "pruning does not get on");
    };
    let found = match backups.watched(backups.prune(config.backup_keep), hangs).await {
        Ok(Pruned { sets: 0, bytes: 0 }) => return true,
        Ok(Pruned { sets, bytes }) => {
            info!(event = "backups_pruned", sets, bytes, "old backups were deleted");
            return true;
        }
        Err(found) => found,
    };
    warn!(event = "backup_waits", error = found.to_string(), "old backups are deleted later");
    let options = SaveOptions { rate: config.backup_rate, ..SaveOptions::default() };
    match backups.watched(backups.replace_damaged(db, &found, &options), hangs).await {
        Ok(made) => made.iter().for_each(tell),
        Err(error) => {
            warn!(event = "backup_waits", error = error.to_string(), "a full backup is made later");
        }
    }
    false
}
