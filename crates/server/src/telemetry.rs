//! Metrics of the process and the health of the database. It observes all calls, and supplies the
//! pages of the admin port and `Admin.Status`.
//!
//! The database is checked every few seconds and not on request, so that requests are cheap,
//! however often they come and even if the disk hangs:
//!
//! ```text
//!   look ──► every TICK ──► sync the log, read errors, check the free space ──► [`Health`]
//! ```

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use base::key::ETCD_HOLD;
use holm::{Db, Error, StorageError};
use protocol::v1::StatusResponse;
use tls::{ClientCerts, NodeCerts};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;
use tonic::Code;

use crate::health::{Finding, Health, Look};
use crate::metrics::{Metrics, TICK};
use crate::observe::{Finished, Observe, Operation};
use crate::slow::SlowLog;
use crate::system::{self, DiskSpace};

/// Free space that causes a warning: less than a flush and a compaction may take, in bytes, and
/// less than a share of the volume, since a small volume never has that much.
const FREE_BYTES_MIN: u64 = 256 << 20;
const FREE_SHARE_MIN: u64 = 10;

/// The same for the files that can be created: about those of a flush and a compaction.
const FREE_FILES_MIN: u64 = 16;

/// How long there is a warning after a commit has found the disk full.
const FULL_FOR: Duration = Duration::from_secs(30);

/// That warning.
const REFUSING: &str = "commits find the disk full: free some space, or raise its quota";

/// Days before the end of a certificate from which on there is a warning.
const CERTIFICATE_DAYS_MIN: u64 = 30;

/// What to do then.
const RENEW: &str = "put another one into the folder of --certs, which is used within seconds";

/// How much more past than the retention the hold of etcd may keep without a warning, at a server
/// without that API. Other nodes may serve it, and move the hold.
const ETCD_PAST_MAX: Duration = Duration::from_secs(86_400);

/// Metrics and health checks of the process.
pub(crate) struct Telemetry {
    pub(crate) metrics: Metrics,
    pub(crate) slow: SlowLog,
    health: Arc<Health>,
    certs: Option<Arc<NodeCerts>>,
    /// Those with which the server is a client of itself.
    pub(crate) own_client: Option<ClientCerts>,
    pub(crate) serves_etcd: bool,
    /// The commits that have found the disk full, and when the last of them was noticed.
    refused: Mutex<(u64, Option<Instant>)>,
}

/// The data to check.
pub(crate) enum Watched {
    Database(Db),
    /// The first shard of a node that leads it, and what is wrong with the node's disk.
    Shard(Db, Option<String>),
    /// The same for the directory of any other node.
    Directory(PathBuf, Option<String>),
    /// There is nothing to check any more.
    Over,
}

impl Telemetry {
    pub(crate) fn new(
        slow_from: Duration,
        health: Arc<Health>,
        certs: Option<Arc<NodeCerts>>,
    ) -> Telemetry {
        let (metrics, slow) = (Metrics::new(), SlowLog::new(slow_from));
        let refused = Mutex::default();
        Telemetry { metrics, slow, health, certs, own_client: None, serves_etcd: false, refused }
    }

    /// Returns how long the certificates can still be used; none without any.
    pub(crate) fn certificates_left(&self) -> Option<Duration> {
        self.first_to_end().map(|(left, _)| left)
    }

    /// Returns the same, and a name for the certificate.
    fn first_to_end(&self) -> Option<(Duration, &'static str)> {
        let of_node = (self.certs.as_ref()?.ends(), "a certificate");
        let of_client = self.own_client.as_ref().and_then(ClientCerts::ends);
        let (ends, name) = match of_client.filter(|ends| *ends < of_node.0) {
            Some(ends) => (ends, "client.crt, which the server needs for itself,"),
            None => of_node,
        };
        Some((ends.duration_since(SystemTime::now()).unwrap_or_default(), name))
    }

    fn certificates(&self) -> Finding {
        if self.certs.as_ref().is_some_and(|certs| certs.has_ended()) {
            return Finding::Problem(format!("the certificate of this server has ended: {RENEW}"));
        }
        let of_node = self.certs.as_ref().and_then(|certs| certs.warning());
        let end =
            self.first_to_end().map_or(Finding::Well, |(left, name)| certificates(left, name));
        match (of_node.or_else(|| self.own_client.as_ref()?.warning()), end.text()) {
            (Some(files), Some(end)) => Finding::Warning(format!("{end}; {files}")),
            (Some(files), None) => Finding::Warning(files),
            (None, _) => end,
        }
    }

    /// Checks the served data regularly, until there is none.
    pub(crate) async fn look_after(
        self: Arc<Self>,
        watched: impl Fn() -> Watched + Send + 'static,
    ) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut look = None;
        loop {
            ticks.tick().await;
            let watched = watched();
            if matches!(watched, Watched::Over) {
                return;
            }
            self.metrics.tick(Instant::now());
            self.slow.tell_left_out();
            // This also detects that the last check hangs.
            self.health.judge(Instant::now());
            if look.as_ref().is_none_or(JoinHandle::is_finished) {
                let this = self.clone();
                look = Some(tokio::task::spawn_blocking(move || match watched {
                    Watched::Database(db) => this.look(&db, None),
                    Watched::Shard(db, problem) => this.look(&db, problem),
                    Watched::Directory(directory, problem) => {
                        this.look_at_disk(&directory, problem)
                    }
                    Watched::Over => {}
                }));
            }
        }
    }

    /// Checks the disk of a node that does not lead.
    fn look_at_disk(&self, directory: &Path, problem: Option<String>) {
        let space = system::disk_space(directory).map_or(Finding::Well, space);
        self.metrics.backup_ms.store(0, Ordering::Relaxed);
        let well = || Finding::Well;
        let (at, certificates) = (Instant::now(), self.certificates());
        let disk = Finding::problem(problem);
        let now = Look { at, disk, log: well(), space, place: well(), past: well(), certificates };
        self.found(now);
    }

    /// Checks the database.
    pub(crate) fn look(&self, db: &Db, problem: Option<String>) {
        // A sync without new commits costs nothing, and fails for ever once the log has failed.
        // A restart would not help a log that has waited for space since the opening.
        let is_full =
            |error: &Error| matches!(error.as_storage(), Some(StorageError::DiskFull { .. }));
        let failure = db.sync().err().filter(|error| !db.has_moved() && !is_full(error));
        let log = Finding::problem(failure.map(|error| error.to_string()));
        // Each backup moves a hold to its moment.
        let backups = db.holds().into_iter().filter(|hold| hold.name.starts_with("backup."));
        let newest = backups.map(|hold| hold.from.wall_ms()).max().unwrap_or(0);
        self.metrics.backup_ms.store(newest, Ordering::Relaxed);
        self.metrics.kept_from_ms.store(db.oldest_kept().wall_ms(), Ordering::Relaxed);
        let stats = db.stats();
        let disk = Finding::problem(problem.or(stats.damage).or(stats.background_error));
        let (at, certificates) = (Instant::now(), self.certificates());
        let is_refusing = self.is_refusing(db, at);
        let space = match system::disk_space(db.path()).map_or(Finding::Well, space) {
            Finding::Well if is_refusing => Finding::Warning(REFUSING.into()),
            space => space,
        };
        let past = if self.serves_etcd { Finding::Well } else { past_of_etcd(db) };
        self.found(Look { at, disk, log, space, place: place(db), past, certificates });
    }

    /// Returns true if commits find the disk full, whatever it says of its space.
    fn is_refusing(&self, db: &Db, now: Instant) -> bool {
        let (is_short, count) = db.lack_of_space();
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if count > refused.0 {
            *refused = (count, Some(now));
        }
        is_short || refused.1.is_some_and(|at| now < at + FULL_FOR)
    }

    /// Stores the results of a check, and logs changes.
    fn found(&self, now: Look) {
        self.metrics.has_disk_problem.store(now.disk != Finding::Well, Ordering::Relaxed);
        let before = self.health.update(now.clone());
        for (before, now) in [
            (before.disk, now.disk),
            (before.log, now.log),
            (before.space, now.space),
            (before.place, now.place),
            (before.past, now.past),
            (before.certificates, now.certificates),
        ] {
            match now {
                Finding::Problem(problem) if before.text() != Some(&problem) => {
                    tracing::error!(event = "unwell", problem, "something is wrong");
                }
                // The text of a warning has changing numbers, so only its first occurrence is
                // logged.
                Finding::Warning(problem) if before == Finding::Well => {
                    tracing::warn!(event = "unwell", problem, "something may go wrong soon");
                }
                Finding::Well if before != Finding::Well => {
                    tracing::info!(event = "well", "it is well again");
                }
                _ => {}
            }
        }
    }
}

fn place(db: &Db) -> Finding {
    if db.is_in_place() {
        return Finding::Well;
    }
    let path = db.path().display();
    Finding::Warning(format!(
        "{path} is another directory now, or none: this server goes on in the one that it opened, \
         which was moved or replaced; start it again to serve what lies there"
    ))
}

/// The hold of etcd has no end, and only a server with that API moves it.
fn past_of_etcd(db: &Db) -> Finding {
    let hold = db.holds().into_iter().find(|hold| &*hold.name == ETCD_HOLD && hold.is_kept);
    let kept_ms = hold.map_or(0, |hold| db.now().wall_ms().saturating_sub(hold.from.wall_ms()));
    if Duration::from_millis(kept_ms) <= db.retention().saturating_add(ETCD_PAST_MAX) {
        return Finding::Well;
    }
    let hours = kept_ms / 3_600_000;
    Finding::Warning(format!(
        "the hold {ETCD_HOLD} keeps all old versions of {hours} hours, and this server has no \
         --etcd: if no node serves that API any more, run `holm holds release {ETCD_HOLD}`; \
         otherwise compact its revisions"
    ))
}

fn certificates(left: Duration, name: &str) -> Finding {
    let days = left.as_secs() / 86_400;
    if days >= CERTIFICATE_DAYS_MIN {
        return Finding::Well;
    }
    let when = if left.is_zero() { "has ended".into() } else { format!("ends in {days} days") };
    Finding::Warning(format!("{name} {when}: {RENEW}"))
}

fn space(disk: DiskSpace) -> Finding {
    if let Some(files) = disk.free_files.filter(|files| *files < FREE_FILES_MIN) {
        return Finding::Warning(format!(
            "the disk has {files} free inodes (`df -i`), and a file takes one: remove other files"
        ));
    }
    let least = FREE_BYTES_MIN.min(disk.size_bytes / FREE_SHARE_MIN);
    if disk.free_bytes >= least {
        return Finding::Well;
    }
    let (free, least) = (disk.free_bytes >> 20, least >> 20);
    Finding::Warning(format!("{free} MiB of the disk are free, and {least} should be"))
}

impl Observe for Telemetry {
    fn finished(&self, call: &Finished<'_>) {
        self.metrics.count(call.operation, call.code, call.total);
        self.slow.look(call);
    }

    fn refused(&self, operation: Operation, code: Code) {
        self.metrics.count_refused(operation, code);
    }

    fn report(&self, status: &mut StatusResponse) {
        let recent = self.metrics.recent(Instant::now());
        status.commit_p50_us = recent.commit_p50.as_micros() as u64;
        status.commit_p99_us = recent.commit_p99.as_micros() as u64;
        status.commits_per_second = recent.commits_per_second;
        status.reads_per_second = recent.reads_per_second;
        status.disk_free_bytes =
            system::disk_space(Path::new(&status.directory)).map_or(0, |disk| disk.free_bytes);
        status.cpu_us = system::cpu_time().as_micros() as u64;
        let checks = self.health.checks(Instant::now()).into_iter();
        let checks = checks.filter(|(name, _)| *name != "draining");
        status.problems =
            checks.filter_map(|(_, found)| found.text().map(str::to_string)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_in_time() {
        let days = |days: u64| certificates(Duration::from_secs(days * 86_400 + 60), "one");
        assert_eq!(days(30), Finding::Well);
        assert!(days(29).text().unwrap().contains("ends in 29 days"));
        assert!(certificates(Duration::ZERO, "one").text().unwrap().contains("has ended"));
    }

    /// It said that all was well, because the disk told of free bytes.
    #[test]
    fn a_disk_that_refuses_commits_is_reported_whatever_it_says_of_its_space() {
        let roomy = DiskSpace { free_bytes: 1 << 30, size_bytes: 1 << 30, free_files: None };
        assert_eq!(space(roomy), Finding::Well);
        assert!(
            space(DiskSpace { free_files: Some(0), ..roomy }).text().unwrap().contains("inodes")
        );

        let (disk, clock) = (env::SimDisk::new(), Arc::new(env::ManualClock::new(1000)));
        let environment = holm::Environment {
            disk: Arc::new(disk.clone()),
            clock,
            seed: 1,
            has_background: false,
        };
        let db = holm::Options::new().open_in(environment, "db").unwrap();
        let (rows, health) = (db.keyspace("rows").unwrap(), Arc::new(Health::new()));
        let telemetry = Telemetry::new(Duration::ZERO, health.clone(), None);
        assert!(!telemetry.is_refusing(&db, Instant::now()));
        disk.fail_from(0, std::io::ErrorKind::StorageFull);
        db.put(&rows, "k", vec![0; 4 << 20]).unwrap_err();
        telemetry.look(&db, None);
        let checks = health.checks(Instant::now());
        assert!(checks.iter().any(|(_, found)| found.text() == Some(REFUSING)), "{checks:?}");
        assert!(!telemetry.is_refusing(&db, Instant::now() + FULL_FOR));
    }

    #[test]
    fn the_hold_of_etcd_is_reported_at_a_server_without_that_api() {
        let clock = Arc::new(env::ManualClock::new(1_800_000_000_000));
        let disk = Arc::new(env::SimDisk::new());
        let environment =
            holm::Environment { disk, clock: clock.clone(), seed: 1, has_background: false };
        let db = holm::Options::new().open_in(environment, "db").unwrap();
        let (rows, health) = (db.keyspace("rows").unwrap(), Arc::new(Health::new()));
        let warning = |serves_etcd| {
            db.put(&rows, "k", "1").unwrap();
            let telemetry = Telemetry::new(Duration::ZERO, health.clone(), None);
            Telemetry { serves_etcd, ..telemetry }.look(&db, None);
            let found = health.checks(Instant::now()).into_iter().find(|(name, _)| *name == "past");
            found.map(|(_, found)| found.text().unwrap().to_string())
        };
        db.hold(ETCD_HOLD, db.now(), None).unwrap();
        clock.advance(24 * 3_600_000);
        assert_eq!(warning(false), None);
        clock.advance(3_600_000);
        assert_eq!(warning(true), None);
        assert!(warning(false).unwrap().contains("of 25 hours"));
        db.release_hold(ETCD_HOLD).unwrap();
        assert_eq!(warning(false), None);
    }

    #[test]
    fn little_space_is_a_matter_of_the_volume() {
        let check = |free_mib: u64, size_mib: u64, is_little| {
            let disk = DiskSpace {
                free_bytes: free_mib << 20,
                size_bytes: size_mib << 20,
                free_files: None,
            };
            assert_eq!(space(disk) != Finding::Well, is_little, "{disk:?}");
        };
        check(190, 200, false);
        check(19, 200, true);
        check(255, 100_000, true);
        check(256, 100_000, false);
    }
}
