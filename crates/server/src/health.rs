//! The health of the server, for all programs that check it.
//!
//! ```text
//!   a check of the database, every few seconds ─┐
//!   a shutdown that has begun ──────────────────┴──► Health ──┬──► /livez, /readyz
//!                                                             ├──► grpc.health.v1.Health
//!                                                             └──► the watchdog of systemd
//! ```
//!
//! | check | fails when | live | ready |
//! |---|---|---|---|
//! | `log` | the log has failed: nothing can be written before a restart | no | no |
//! | `disk` | a background write fails, data is damaged, or the disk hangs | yes | no |
//! | `starting` | the directory is being opened, or the node waits to join a cluster | yes | no |
//! | `draining` | a shutdown has begun | yes | no |
//! | `leader` | the cluster has no leader, or this node does not know it | yes | no |
//! | `users` | the node is behind or cannot read the users, and refuses them | yes | no |
//! | `space` | little disk space is free (a warning) | yes | yes |
//! | `place` | the directory was moved or replaced (a warning) | yes | yes |
//! | `certificates` | one ends within a month (a warning) | yes | until its own has ended |
//! | `backup`, `etcd` | these fail again and again (a warning) | yes | yes |
//! | `join` | `--join` was ignored (a warning) | yes | yes |

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use protocol::v1::database_server::DatabaseServer;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt};
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health as HealthService;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::identity::OUTDATED;
use crate::service::Service;

/// The name of the warning that `--join` was ignored.
pub(crate) const JOINING: &str = "join";

/// Age of the last check after which the disk is considered hanging.
const LOOK_AGE_MAX: Duration = Duration::from_secs(15);

/// The names of the whole server and of the database service in gRPC health checks.
const WHOLE_SERVER: &str = "";
const DATABASE: &str = <DatabaseServer<Service> as NamedService>::NAME;

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    Well,
    /// Reads and writes work, but may stop working.
    Warning(String),
    Problem(String),
}

/// The name of a check, and its result.
pub(crate) type Check = (&'static str, Finding);

/// The results of the last check of the database.
#[derive(Debug, Clone)]
pub(crate) struct Look {
    pub(crate) at: Instant,
    pub(crate) disk: Finding,
    pub(crate) log: Finding,
    pub(crate) space: Finding,
    pub(crate) place: Finding,
    pub(crate) past: Finding,
    pub(crate) certificates: Finding,
}

/// The conclusion from all checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// False if only a restart helps.
    pub(crate) is_live: bool,
    /// False if clients should use another server.
    pub(crate) is_ready: bool,
}

/// The health of a server.
pub(crate) struct Health {
    last: Mutex<Look>,
    is_starting: AtomicBool,
    is_draining: AtomicBool,
    is_behind: AtomicBool,
    /// Whether a node of a cluster knows the leader; `None` for a standalone server.
    has_leader: Mutex<Option<bool>>,
    /// What fails of the work that the process does beside serving, by its name.
    failing: Mutex<BTreeMap<&'static str, String>>,
    /// Whether the server accepts new work.
    accepts: watch::Sender<bool>,
    verdict: watch::Sender<Verdict>,
}

impl Finding {
    /// Returns a problem if there is a description of one.
    pub(crate) fn problem(wrong: Option<String>) -> Finding {
        wrong.map_or(Finding::Well, Finding::Problem)
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Finding::Well => None,
            Finding::Warning(text) | Finding::Problem(text) => Some(text),
        }
    }

    fn is_problem(&self) -> bool {
        matches!(self, Finding::Problem(_))
    }
}

impl Health {
    pub(crate) fn new() -> Health {
        let well = || Finding::Well;
        let last = Look {
            at: Instant::now(),
            disk: well(),
            log: well(),
            space: well(),
            place: well(),
            past: well(),
            certificates: well(),
        };
        Health {
            last: Mutex::new(last),
            is_starting: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            is_behind: AtomicBool::new(false),
            has_leader: Mutex::new(None),
            failing: Mutex::default(),
            accepts: watch::Sender::new(true),
            verdict: watch::Sender::new(Verdict { is_live: true, is_ready: true }),
        }
    }

    /// Stores the results of a check; returns those of the one before.
    pub(crate) fn update(&self, look: Look) -> Look {
        let before = std::mem::replace(&mut *self.lock(), look);
        self.judge(Instant::now());
        before
    }

    /// Records whether the server has yet to serve data. Its disk is not checked meanwhile.
    pub(crate) fn set_starting(&self, is_starting: bool) {
        self.lock().at = Instant::now();
        self.is_starting.store(is_starting, Ordering::Relaxed);
        self.judge(Instant::now());
    }

    /// Rejects new work from now on.
    pub(crate) fn begin_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        // Judged before streams end because of the shutdown, so that their last message has the
        // reason.
        self.judge(Instant::now());
        self.accepts.send_replace(false);
    }

    /// Accepts new work again, after a shutdown of the server but not of the process.
    pub(crate) fn resume(&self) {
        self.is_draining.store(false, Ordering::Relaxed);
        self.judge(Instant::now());
        self.accepts.send_replace(true);
    }

    /// Records whether a node of a cluster knows the leader; `None` for a standalone server.
    pub(crate) fn set_leader(&self, has_leader: Option<bool>) {
        *self.has_leader.lock().unwrap_or_else(PoisonError::into_inner) = has_leader;
        self.judge(Instant::now());
    }

    /// Records whether a node refuses users because it is behind its cluster.
    pub(crate) fn set_behind(&self, is_behind: bool) {
        if self.is_behind.swap(is_behind, Ordering::Relaxed) != is_behind {
            self.judge(Instant::now());
        }
    }

    /// Records why some work beside serving fails, or that it does not.
    pub(crate) fn set_failure(&self, work: &'static str, why: Option<String>) {
        let mut failing = self.failing.lock().unwrap_or_else(PoisonError::into_inner);
        match why {
            Some(why) => _ = failing.insert(work, why),
            None => _ = failing.remove(work),
        }
    }

    /// Returns why some work fails, if it does.
    pub(crate) fn failure(&self, work: &str) -> Option<String> {
        self.failing.lock().unwrap_or_else(PoisonError::into_inner).get(work).cloned()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Returns whether the server accepts new work, as a channel that reports changes.
    pub(crate) fn accepts(&self) -> watch::Receiver<bool> {
        self.accepts.subscribe()
    }

    /// Returns the results of all checks at a point in time.
    pub(crate) fn checks(&self, now: Instant) -> Vec<Check> {
        let Look { at, disk, log, space, place, past, certificates } = self.lock().clone();
        let age = now.saturating_duration_since(at);
        let is_starting = self.is_starting.load(Ordering::Relaxed);
        let has_leader = *self.has_leader.lock().unwrap_or_else(PoisonError::into_inner);
        // The check of a leader waits for its commits.
        let others = has_leader.map_or("", |_| ", here or at other nodes: see `holm cluster`");
        let disk = match age > LOOK_AGE_MAX && !is_starting {
            true => Finding::Problem(format!(
                "the disk has not answered for {} s{others}",
                age.as_secs()
            )),
            false => disk,
        };
        let draining = self.is_draining().then(|| "the server is being stopped".to_string());
        let draining = Finding::problem(draining);
        let mut checks = vec![
            ("disk", disk),
            ("log", log),
            ("space", space),
            ("place", place),
            ("certificates", certificates),
            ("draining", draining),
        ];
        checks.extend((past != Finding::Well).then_some(("past", past)));
        let failing = self.failing.lock().unwrap_or_else(PoisonError::into_inner).clone();
        checks.extend(failing.into_iter().map(|(work, why)| (work, Finding::Warning(why))));
        if is_starting {
            let what = "the server opens its directory, or waits to join a cluster";
            checks.push(("starting", Finding::Problem(what.to_string())));
        }
        if self.is_behind.load(Ordering::Relaxed) {
            checks.push(("users", Finding::Problem(format!("{OUTDATED}: see `holm cluster`"))));
        }
        if let Some(has_leader) = has_leader {
            let what = "no node leads the cluster, or this one does not reach it";
            checks.push(("leader", Finding::problem((!has_leader).then(|| what.to_string()))));
        }
        checks
    }

    /// Returns the conclusion from the checks, and sends it to clients that watch the health.
    pub(crate) fn judge(&self, now: Instant) -> Verdict {
        let checks = self.checks(now);
        let is_live = !checks.iter().any(|(name, found)| *name == "log" && found.is_problem());
        let is_ready = !checks.iter().any(|(_, found)| found.is_problem());
        let verdict = Verdict { is_live, is_ready };
        self.verdict.send_if_modified(|known| std::mem::replace(known, verdict) != verdict);
        verdict
    }

    fn lock(&self) -> MutexGuard<'_, Look> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The service grpc.health.v1.Health. Besides the names of services it knows `livez` and `readyz`,
/// which match the pages of the admin port.
pub(crate) struct GrpcHealth(pub(crate) Arc<Health>);

fn status_of(service: &str, verdict: Verdict) -> Option<ServingStatus> {
    let is_serving = match service {
        WHOLE_SERVER | DATABASE | "readyz" => verdict.is_ready,
        "livez" => verdict.is_live,
        _ => return None,
    };
    Some(if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing })
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl HealthService for GrpcHealth {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match status_of(&service, self.0.judge(Instant::now())) {
            Some(status) => Ok(Response::new(response(status))),
            None => Err(Status::not_found(format!("there is no service {service:?} here"))),
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Watches a service. By the protocol, an unknown service is not an error, since it may appear
    /// later.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        let mut last = None;
        let verdicts = WatchStream::new(self.0.verdict.subscribe());
        let changes = verdicts.filter_map(move |verdict| {
            let status = status_of(&service, verdict).unwrap_or(ServingStatus::ServiceUnknown);
            (last.replace(status) != Some(status)).then(|| Ok(response(status)))
        });
        Ok(Response::new(Box::pin(changes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_check_counts_for_what_it_is_about() {
        let check = |change: fn(&mut Look), is_live, is_ready| {
            let health = Health::new();
            let mut look = health.lock().clone();
            change(&mut look);
            health.update(look);
            assert_eq!(*health.verdict.borrow(), Verdict { is_live, is_ready });
        };
        check(|_| {}, true, true);
        check(|look| look.space = Finding::Warning("little".into()), true, true);
        check(|look| look.place = Finding::Warning("moved".into()), true, true);
        check(|look| look.disk = Finding::Problem("it failed".into()), true, false);
        check(|look| look.log = Finding::Problem("it failed".into()), false, false);

        let health = Health::new();
        let late = Instant::now() + LOOK_AGE_MAX * 2;
        assert_eq!(health.judge(late), Verdict { is_live: true, is_ready: false });
        health.begin_draining();
        assert_eq!(*health.verdict.borrow(), Verdict { is_live: true, is_ready: false });
    }

    #[test]
    fn a_server_that_starts_is_not_ready_and_does_not_blame_its_disk() {
        let health = Health::new();
        health.set_starting(true);
        assert_eq!(*health.verdict.borrow(), Verdict { is_live: true, is_ready: false });
        let checks = health.checks(Instant::now() + LOOK_AGE_MAX * 2);
        let failed = checks.iter().filter(|(_, found)| found.is_problem());
        assert_eq!(failed.map(|(name, _)| *name).collect::<Vec<_>>(), ["starting"]);
        health.set_starting(false);
        assert!(health.verdict.borrow().is_ready);
    }
}
