//! Backups that a server makes by itself, as its settings say.
//!
//! They use the server as any client would. With certificates that is the one for clients in the
//! same folder, and with users the one that the environment names (`login`), who has to administer.
//! In a cluster every node may have the same settings: the leader makes the backups.

mod pruning;

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join;
use holm_backup::{Backups, Key, Kind, SaveOptions, Set, time};
use holm_client::{Admin, ClusterStatus, Database, Options};
use server::LocalCalls;
use server::settings::Config;
use tracing::{info, warn};

use super::own::{self, Failing};
use crate::exit::Failure;
use crate::secret_file::SecretFile;

/// The longest interval at which every change is kept, and not only what has changed altogether.
const FOLLOWED_MAX: Duration = Duration::from_secs(60);

/// How often a node looks whether it leads.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Interval of the warnings that a restore has not ended.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// What the status says. The reason may have the address of the place, with a password.
const NOT_MADE: &str = "no backups are made: the log says why (`backup_failed`, `backup_waits`)";

const KEY_WRONG: &str = "--backup-key does not fit the backups, so this server prunes none, and \
                         they stop when it starts again or begins to lead: the log says why \
                         (`backup_key_wrong`)";

/// How often the key is compared with the backups.
const KEY_CHECK_EVERY: Duration = Duration::from_secs(60);

/// Makes backups from now on, in a thread of its own, if the settings say where.
pub(super) fn schedule(config: &Config, listen: SocketAddr, calls: LocalCalls) {
    if config.backup.is_empty() {
        return;
    }
    let (config, stopped) = (config.clone(), own::stopped(&calls));
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1);
    own::start(("backup", "holm-backups"), calls, runtime, move |runtime, calls| {
        runtime.spawn(watch_key(config.clone(), calls.clone()));
        runtime.block_on(async {
            let failing = Failing::new(calls.clone(), "backup");
            let (open, login) = (Cell::new(None), Cell::new(None));
            let making = async {
                loop {
                    let made = make(&config, &calls, (listen, &login), &failing, &open).await;
                    close(&open).await;
                    match made {
                        Ok(()) => failing.works(),
                        Err(error) => {
                            let target = &config.backup;
                            warn!(event = "backup_failed", target, error, "no backup was made");
                            failing.failed(NOT_MADE.into());
                        }
                    }
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            };
            // The server would wait for the snapshot of a backup, which goes on after a start.
            tokio::select! {
                biased;
                () = stopped => {}
                _ = join(making, pruning::go_on(&config, &calls, listen)) => {}
            }
            close(&open).await;
        });
    });
}

/// Has the server release the snapshots that were dropped, before their leases end.
async fn close(open: &Cell<Option<Database>>) {
    if let Some(db) = open.take() {
        _ = db.close().await;
    }
}

/// Refuses a target that can never work, so that it is not found out when a backup is needed.
pub(super) fn check_target(target: &str) -> Result<(), Failure> {
    Backups::check_target(target).map_err(|error| Failure::usage(format!("backup: {error}")))
}

/// Makes backups as long as this node leads. Leaves its database in `open`.
async fn make(
    config: &Config,
    calls: &LocalCalls,
    way: Way<'_>,
    failing: &Failing,
    open: &Cell<Option<Database>>,
) -> Result<(), String> {
    let Some((admin, db)) = open_if_leading(config, calls, way).await? else { return Ok(()) };
    open.set(Some(db.clone()));
    let key = key(config).map_err(|error| error.to_string())?;
    let backups = Backups::open_or_create(&config.backup, key).await;
    let backups = backups.map_err(|error| error.to_string())?;
    tokio::select! {
        made = keep_on(config, calls, &admin, &db, &backups, failing) => {
            made.map_err(|error| error.to_string())
        }
        never = warn_of_restores(&db) => never,
    }
}

/// Where the server listens, and the options of the last look whether it leads, if that was
/// answered. They have its login: each new one takes a hash, and a line of the audit log.
type Way<'w> = (SocketAddr, &'w Cell<Option<Options>>);

async fn open_if_leading(
    config: &Config,
    calls: &LocalCalls,
    (listen, login): Way<'_>,
) -> Result<Option<(Admin, Database)>, String> {
    let url = own::url(config, listen);
    let options = login.take().map_or_else(|| own::options(config, listen), Ok)?;
    let admin = Admin::with(&url, &options).map_err(|error| error.to_string())?;
    if leads(calls, &admin).await.map_err(|error| error.to_string())? != Some(true) {
        login.set(Some(options));
        return Ok(None);
    }
    Ok(Some((admin, options.open(&url).await.map_err(|error| error.to_string())?)))
}

fn key(config: &Config) -> holm_backup::Result<Option<Key>> {
    static KEY: SecretFile<Key> = SecretFile::new();
    config.backup_key.as_deref().map(|path| KEY.get(path, Key::read)).transpose()
}

/// Has the status warn while this node's key does not fit the backups. The leader goes on with the
/// key that it has read, so this would otherwise show only after an election, or in a restore.
async fn watch_key(config: Config, calls: LocalCalls) {
    let mut was_wrong = false;
    loop {
        let wrong = match key(&config) {
            Err(error) => Some(error),
            Ok(key) => match Backups::check_key(&config.backup, key).await {
                Err(error @ holm_backup::Error::Invalid(_)) => Some(error),
                // The leader tells of a place that fails.
                _ => None,
            },
        };
        if let Some(error) = wrong.as_ref().filter(|_| !was_wrong).map(ToString::to_string) {
            warn!(event = "backup_key_wrong", error, "this server cannot go on with the backups");
        }
        was_wrong = wrong.is_some();
        calls.set_failure("backup_key", was_wrong.then(|| KEY_WRONG.into()));
        tokio::time::sleep(KEY_CHECK_EVERY).await;
    }
}

/// Says now and then which keyspaces are only restored in part.
async fn warn_of_restores<T>(db: &Database) -> T {
    loop {
        for keyspace in holm_backup::half_restored(db).await.unwrap_or_default() {
            let what = "a restore has not ended, so backups have only a part of this keyspace: \
                        wait for it, or run it again";
            warn!(event = "backup_of_part", keyspace, "{what}");
        }
        tokio::time::sleep(WARN_EVERY).await;
    }
}

/// Returns true for the leader of a cluster, and for a server by itself; `None` while there is no
/// leader. Any node passes the question on to the leader.
async fn leads(calls: &LocalCalls, admin: &Admin) -> holm_client::Result<Option<bool>> {
    Ok(is_leader(&admin.cluster().await?, calls.node()))
}

fn is_leader(status: &ClusterStatus, own: u64) -> Option<bool> {
    match (status.leader, status.node) {
        // A node that waits to join again has no number either, and lists no member.
        (0, 0) => Some(!status.members.is_empty()),
        (0, _) => None,
        (leader, _) => Some(leader == own),
    }
}

async fn until_deposed(calls: &LocalCalls, admin: &Admin) {
    // A cluster without a leader may get this one again.
    while !matches!(leads(calls, admin).await, Ok(Some(false))) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn keep_on(
    config: &Config,
    calls: &LocalCalls,
    admin: &Admin,
    db: &Database,
    backups: &Backups,
    failing: &Failing,
) -> holm_backup::Result<()> {
    let hangs = |error: &holm_backup::Error| {
        failing.hangs(NOT_MADE.into());
        warn!(event = "backup_waits", error = error.to_string(), "the backup does not get on");
    };
    backups.watched(backups.check_is_for(db), hangs).await?;
    let options = SaveOptions { rate: config.backup_rate, ..SaveOptions::default() };
    let is_deposed = Cell::new(false);
    let no_more = async {
        until_deposed(calls, admin).await;
        is_deposed.set(true);
    };
    if config.backup_every <= FOLLOWED_MAX {
        let told = |set: Result<&Set, &holm_backup::Error>| match set {
            Ok(set) => {
                failing.works();
                tell(set);
            }
            Err(error) => {
                failing.failed(NOT_MADE.into());
                warn!(
                    event = "backup_waits",
                    error = error.to_string(),
                    "the backup is tried again"
                );
            }
        };
        let followed = backups.follow(db, config.backup_every, &options, no_more, told);
        let followed = backups.watched(followed, hangs).await;
        // The next leader makes the backup that this one could not finish.
        return if is_deposed.get() { Ok(()) } else { followed };
    }
    let each = async {
        loop {
            let begun = Instant::now();
            tell(&backups.watched(backups.save(db, &options), hangs).await?);
            failing.works();
            tokio::time::sleep(config.backup_every.saturating_sub(begun.elapsed())).await;
        }
    };
    tokio::select! {
        () = no_more => Ok(()),
        ended = each => ended,
    }
}

fn tell(set: &Set) {
    // One every few seconds would say nothing.
    if set.kind != Kind::Log {
        let (rows, bytes, moment) = (set.rows(), set.bytes(), time::show(set.through));
        info!(event = "backup", kind = ?set.kind, rows, bytes, moment, "a backup was made");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_by_itself_leads_and_a_node_that_waits_to_join_does_not() {
        let leads = |leader, node, members| {
            let members = vec![Default::default(); members];
            is_leader(&ClusterStatus { leader, node, members, ..Default::default() }, 2)
        };
        assert_eq!([leads(0, 0, 1), leads(2, 2, 3)], [Some(true); 2]);
        assert_eq!([leads(0, 0, 0), leads(1, 1, 3)], [Some(false); 2]);
        assert_eq!(leads(0, 2, 3), None, "an election may have the same winner");
    }
}
