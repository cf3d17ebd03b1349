//! The probes of etcd, over HTTP and gRPC. Only those for readiness need a leader: the others
//! restart a process, and a restart brings none.

use std::sync::LazyLock;

use tonic::Status;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use crate::refusal;
use crate::services::Api;

/// The one check that needs a leader.
const LINEARIZABLE: &str = "linearizable_read";

/// The service `grpc.health.v1.Health`. As in etcd, it always says "serving".
pub(crate) static GRPC: LazyLock<HealthServer<HealthService>> =
    LazyLock::new(|| HealthServer::new(HealthService::from_health_reporter(HealthReporter::new())));

/// What a probe asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// That the process answers.
    Live,
    /// That it can read the newest revision.
    Ready,
}

impl Probe {
    /// Returns the probe at a path of HTTP, if there is one.
    pub(crate) fn at(path: &str, query: &str) -> Option<Probe> {
        let is_ready_unless = |name, value| {
            let has = query.split('&').any(|it| it.split_once('=') == Some((name, value)));
            Some(if has { Probe::Live } else { Probe::Ready })
        };
        let parts = Vec::from_iter(path.split('/').skip(1));
        match parts[..] {
            ["health"] => is_ready_unless("serializable", "true"),
            ["readyz"] => is_ready_unless("exclude", LINEARIZABLE),
            ["readyz", LINEARIZABLE] => Some(Probe::Ready),
            ["readyz", "serializable_read" | "data_corruption"]
            | ["livez"]
            | ["livez", "serializable_read"] => Some(Probe::Live),
            _ => None,
        }
    }

    /// Answers the probe.
    pub(crate) async fn check(self, api: &Api) -> Result<(), Status> {
        if self == Probe::Live {
            return Ok(());
        }
        tokio::select! {
            biased;
            head = api.head() => head.map(drop),
            () = api.contact.lost() => Err(refusal::NO_LEADER.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_probes_of_linearizable_reads_need_a_leader() {
        let check = |uri: &str, expected| {
            let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
            assert_eq!(Probe::at(path, query), expected, "{uri}");
        };
        let (live, ready) = (Some(Probe::Live), Some(Probe::Ready));
        check("/health", ready);
        check("/health?exclude=NOSPACE&serializable=true", live);
        check("/readyz?exclude=data_corruption", ready);
        check("/readyz?verbose&exclude=linearizable_read", live);
        check("/readyz/linearizable_read", ready);
        check("/readyz/serializable_read", live);
        check("/livez", live);
        check("/livez/serializable_read", live);
        check("/livez/linearizable_read", None);
    }
}
