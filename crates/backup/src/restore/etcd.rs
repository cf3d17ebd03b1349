//! The keyspaces of the API of etcd, whose servers do not notice that rows are replaced.
//!
//! Such a server would give revisions a second time, and could forget that clients have to log in.
//! One that starts without the hold of that API begins a new history instead.

use base::key::{ETCD_HOLD, ETCD_KEYSPACES, ETCD_MEMBERS, ETCD_REVISIONS, ETCD_ROWS};
use holm_client::Database;

use super::notes::has_rows;
use crate::error::{Error, Result, invalid};

/// Returns true for the keyspaces whose rows have revisions.
pub(super) fn has_revisions(keyspace: &str) -> bool {
    [ETCD_ROWS, ETCD_REVISIONS].contains(&keyspace)
}

async fn is_held(db: &Database) -> Result<bool> {
    Ok(db.holds().await?.iter().any(|hold| *hold.name == *ETCD_HOLD))
}

/// Checks that the rows of a keyspace can be deleted or replaced as a whole.
///
/// # Errors
/// `Invalid` if a server may be serving them as the API of etcd. Those of the database, but none if
/// the user may not know.
pub async fn check_replaceable(db: &Database, keyspace: &str) -> Result<()> {
    let is_served = async {
        Ok(ETCD_KEYSPACES.contains(&keyspace)
            && is_held(db).await?
            // Rows that were imported have no members yet.
            && (has_rows(db, ETCD_MEMBERS).await? || has_rows(db, ETCD_REVISIONS).await?))
    };
    match is_served.await {
        Ok(false) | Err(Error::Database(holm_client::Error::Denied(_))) => Ok(()),
        Ok(true) => invalid(format!(
            "the keyspace {keyspace:?} belongs to the API of etcd, which would not notice this: \
             change keys with `etcdctl`. Or stop all servers that have --etcd, run `holm holds \
             release {ETCD_HOLD}`, which gives up the old revisions, and try again"
        )),
        Err(error) => Err(error),
    }
}

/// Releases the hold, which would tell that the database has the past of the revisions.
pub(super) async fn give_up_past(db: &Database) -> Result<()> {
    // Only who may administer the server can release a hold.
    if is_held(db).await? {
        db.release_hold(ETCD_HOLD).await?;
    }
    Ok(())
}
