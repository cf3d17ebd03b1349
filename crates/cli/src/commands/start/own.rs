//! How a server reaches itself, for what it does as its own client.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::{Duration, Instant, SystemTime};

use base::quantity;
use holm_client::Options;
use server::LocalCalls;
use server::settings::Config;
use tokio::runtime::Runtime;

use crate::args::variable;
use crate::login::log_in;

/// Returns the URL of the server: certificates name the address that others use.
pub(super) fn url(config: &Config, listen: SocketAddr) -> String {
    format!("holm://{}", config.advertise.clone().unwrap_or_else(|| socket(listen).to_string()))
}

/// Returns where the server's own connections go.
fn socket(mut listen: SocketAddr) -> SocketAddr {
    listen.set_ip(reachable(listen.ip()));
    listen
}

/// Returns where a server listens. If that is everywhere, its cluster knows a better address.
pub(super) fn seen_at(listen: SocketAddr, in_cluster: Option<&str>) -> SocketAddr {
    let in_cluster = in_cluster.and_then(|address| address.parse().ok());
    in_cluster.filter(|_| listen.ip().is_unspecified()).unwrap_or(listen)
}

/// Returns the addresses at which others reach the server, and a further port of it.
pub(super) fn addresses(
    advertise: Option<&str>,
    listen: SocketAddr,
    port: SocketAddr,
) -> (String, String) {
    match advertise.and_then(|it| Some((it, it.rsplit_once(':')?.0))) {
        Some((server, host)) => (server.into(), format!("{host}:{}", port.port())),
        None => (announced(listen, listen).to_string(), announced(port, listen).to_string()),
    }
}

/// Returns the address at which others reach a further port of the server.
pub(super) fn announced(port: SocketAddr, listen: SocketAddr) -> SocketAddr {
    let covers_listen = port.ip().is_unspecified() && (port.is_ipv6() || listen.is_ipv4());
    SocketAddr::new(reachable(if covers_listen { listen.ip() } else { port.ip() }), port.port())
}

/// Returns an address of this machine; that itself, unless it stands for all of them.
pub(super) fn reachable(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) if ip.is_unspecified() => std::net::Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => std::net::Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}

/// Returns the options with which the server logs in, with certificates and as the user that the
/// environment names.
pub(super) fn options(config: &Config, listen: SocketAddr) -> Result<Options, String> {
    let mut options = match &config.certs {
        Some(folder) => Options::new().certs(folder).map_err(|error| error.to_string())?,
        None => Options::new(),
    };
    // Behind a translation of addresses it may lead nowhere from here, or to another server.
    if let Some(advertised) = &config.advertise {
        options = options.shortcut(advertised, socket(listen));
    }
    log_in(options, None).map_err(|failure| failure.message().to_string())
}

/// Runs work of the server in a thread with a runtime of its own. If there is none to be had, or
/// the work panics, the status and the log say so: the server goes on without it.
pub(super) fn start(
    (work, thread): (&'static str, &str),
    calls: LocalCalls,
    mut runtime: tokio::runtime::Builder,
    run: impl FnOnce(Runtime, LocalCalls) + Send + 'static,
) {
    let failed = move |calls: &LocalCalls, error: std::io::Error| {
        let why = format!("{work} could not be started: {error}; restart the server");
        tracing::warn!(event = format!("{work}_failed"), error = why, "no thread was started");
        calls.set_failure(work, Some(why));
    };
    let own = calls.clone();
    let run = move || match runtime.enable_all().build() {
        Ok(runtime) => {
            runtime.spawn(watch_token(own.clone()));
            if catch_unwind(AssertUnwindSafe(|| run(runtime, own.clone()))).is_err() {
                let why =
                    format!("{work} has stopped: see `panicked` in the log; restart the server");
                own.set_failure(work, Some(why));
            }
        }
        Err(error) => failed(&own, error),
    };
    if let Err(error) = std::thread::Builder::new().name(thread.into()).spawn(run) {
        failed(&calls, error);
    }
}

/// Returns what is ready once the process is told to end, from this call on.
pub(super) fn stopped(calls: &LocalCalls) -> impl Future<Output = ()> + use<> {
    let (tell, told) = tokio::sync::oneshot::channel();
    calls.before_stop(Box::pin(async move { _ = tell.send(()) }));
    async move { _ = told.await }
}

/// Time before the end of the server's token from which on the status warns.
const TOKEN_LEFT_MIN: Duration = Duration::from_secs(7 * 86_400);

/// How often the time that is left is looked at.
const TOKEN_LOOK_EVERY: Duration = Duration::from_secs(60);

/// Has the status warn before the token ends with which the server logs in.
async fn watch_token(calls: LocalCalls) {
    static LOGGED: Once = Once::new();
    let token = variable("HOLM_TOKEN");
    let Some(end) = token.and_then(|it| server::end_of_token(it.to_str()?.trim())) else { return };
    loop {
        let warning = token_warning(end.duration_since(SystemTime::now()).unwrap_or_default());
        if let Some(what) = &warning {
            LOGGED.call_once(|| tracing::warn!(event = "token_ends", "{what}"));
        }
        calls.set_failure("token", warning);
        tokio::time::sleep(TOKEN_LOOK_EVERY).await;
    }
}

fn token_warning(left: Duration) -> Option<String> {
    let when = match left.as_secs() {
        0 => "has ended".to_string(),
        _ if left > TOKEN_LEFT_MIN => return None,
        seconds => {
            let hours = Duration::from_secs(seconds.div_ceil(3600) * 3600);
            format!("ends within {}", quantity::show(hours))
        }
    };
    Some(format!(
        "HOLM_TOKEN, which the server needs for --backup and --etcd, {when}: start the server \
         again with a new one from `holm user token`"
    ))
}

/// Time for which work has to fail before the status warns: longer than a start or an election.
const FAILING_MIN: Duration = Duration::from_secs(15);

/// Tells the status of the server of work that keeps failing.
pub(super) struct Failing {
    calls: LocalCalls,
    work: &'static str,
    since: Cell<Option<Instant>>,
}

impl Failing {
    pub(super) fn new(calls: LocalCalls, work: &'static str) -> Failing {
        Failing { calls, work, since: Cell::new(None) }
    }

    pub(super) fn failed(&self, why: String) {
        let since = self.since.get().unwrap_or_else(Instant::now);
        self.since.set(Some(since));
        if since.elapsed() >= FAILING_MIN {
            self.hangs(why);
        }
    }

    /// Warns at once.
    pub(super) fn hangs(&self, why: String) {
        self.calls.set_failure(self.work, Some(why));
    }

    pub(super) fn works(&self) {
        self.since.set(None);
        self.calls.set_failure(self.work, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_token_is_announced_a_week_before() {
        let warning = |seconds| token_warning(Duration::from_secs(seconds)).unwrap_or_default();
        assert_eq!(warning(8 * 86_400), "");
        assert!(warning(7 * 86_400 - 5).contains("ends within 7d:"));
        assert!(warning(3601).contains("ends within 2h:"));
        assert!(warning(0).contains("has ended:"));
    }

    /// All nodes were listed at 127.0.0.1, and each took the others for its former self.
    #[test]
    fn a_node_that_listens_everywhere_is_announced_where_its_cluster_reaches_it() {
        let [listen, port] = ["0.0.0.0:4656", "0.0.0.0:2379"].map(|it| it.parse().unwrap());
        for (advertise, in_cluster, host) in [
            (None, None, "127.0.0.1"),
            (None, Some("192.0.2.7:4656"), "192.0.2.7"),
            (Some("db1:4656"), Some("db1:4656"), "db1"),
        ] {
            let both = addresses(advertise, seen_at(listen, in_cluster), port);
            assert_eq!(both, (format!("{host}:4656"), format!("{host}:2379")));
        }
    }

    #[test]
    fn a_port_on_all_addresses_is_announced_at_that_of_the_server() {
        let of = |port: &str| announced(port.parse().unwrap(), ([192, 0, 2, 7], 1).into());
        assert_eq!(of("0.0.0.0:2379").to_string(), "192.0.2.7:2379");
        assert_eq!(of("[::]:2379").to_string(), "192.0.2.7:2379");
        assert_eq!(of("127.0.0.1:2379").to_string(), "127.0.0.1:2379");
    }
}
