//! The API of etcd, which a server answers if its settings say where.
//!
//! It is a client of the server: with the certificate for clients in the same folder, and with
//! users as the one that the environment names (`login`). Its calls need no connection, unless
//! another node has the database, a leader is out of reach, or there are users.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd::{Connections, Member, Waiters};
use futures_util::future::{BoxFuture, join};
use holm_client::{Admin, Database, Error};
use server::LocalCalls;
use server::settings::Config;
use tls::NodeCerts;
use tokio::sync::watch;
use tracing::{info, warn};

use super::own;
use crate::exit::{Failure, Result};

/// The pause after a failure.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Time without a failure after which the API counts as served: longer than a call is tried.
const STARTED_AFTER: Duration = Duration::from_secs(40);

/// How often it looks whether the server takes its user.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// How long requests of other nodes may still take when the process is to end.
const RELAYED_TIME: Duration = Duration::from_secs(1);

/// The same for calls that have to leave the queues of locks.
const LEAVING_TIME: Duration = Duration::from_secs(3);

/// The same for closing the connections, which waits for no client.
const CLOSING_TIME: Duration = Duration::from_secs(1);

/// How often certificate files are looked at.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// What the status says while clients need neither a certificate nor a password.
const UNGUARDED: &str = "clients of etcd need no certificate and no password, so any program that \
                         reaches the port can read and write all its rows: `etcdctl auth enable`, \
                         or --etcd-client-certs required";

/// What the status says from the first row of an import to its last.
const IMPORTING: &str = "clients of etcd cannot change keys, because an import has not ended: wait \
                         for it, or run `holm import` again";

/// Takes the port, before the directory is opened.
pub(super) fn bind(config: &Config) -> Result<Option<TcpListener>> {
    let Some(address) = config.etcd else { return Ok(None) };
    let refused = |error| {
        Failure::new(format!("etcd: cannot listen at {address}: {error}; choose another port"))
    };
    TcpListener::bind(address).map(Some).map_err(refused)
}

/// Serves the API from now on, in threads of its own.
pub(super) fn serve(port: TcpListener, config: &Config, listen: SocketAddr, calls: LocalCalls) {
    let (config, waiters) = (config.clone(), Waiters::default());
    let (ending, stopped) = (waiters.clone(), own::stopped(&calls));
    calls.before_stop(Box::pin(async move {
        if tokio::time::timeout(LEAVING_TIME, ending.end()).await.is_err() {
            let what = "keys of calls that waited for locks may stay until their leases end: if a \
                        lock is stuck, `etcdctl lease revoke` the lease of its oldest key";
            tracing::warn!(event = "etcd_waiters_left", "{what}");
        }
    }));
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.thread_name("holm-etcd-calls");
    own::start(("etcd", "holm-etcd-calls"), calls, runtime, move |runtime, calls| {
        runtime.block_on(async {
            let connections = Connections::default();
            tokio::select! {
                () = serve_on(&port, &config, listen, &calls, (&waiters, &connections)) => {}
                () = stopped => {}
            }
            // Clients of relayed requests would get errors, although their own servers go on.
            let relayed = tokio::time::timeout(RELAYED_TIME, calls.take_relayed(None));
            _ = join(relayed, tokio::time::timeout(LEAVING_TIME, waiters.end())).await;
            // Clients go to another server at once, and this one need not wait for them.
            drop(port);
            _ = tokio::time::timeout(CLOSING_TIME, connections.close()).await;
        });
        runtime.shutdown_background();
    });
}

/// Serves, and tries again after each failure.
async fn serve_on(
    port: &TcpListener,
    config: &Config,
    listen: SocketAddr,
    calls: &LocalCalls,
    clients: (&Waiters, &Connections),
) {
    let failing = own::Failing::new(calls.clone(), "etcd");
    loop {
        let served = match port.try_clone() {
            Ok(port) => attempt(port, config, listen, calls, clients, &failing).await,
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = served {
            warn!(event = "etcd_waits", error, "the etcd API is tried again");
            failing.failed(format!("the API of etcd is not served: {error}"));
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

async fn attempt(
    port: TcpListener,
    config: &Config,
    listen: SocketAddr,
    calls: &LocalCalls,
    (waiters, connections): (&Waiters, &Connections),
    failing: &own::Failing,
) -> std::result::Result<(), String> {
    let address = port.local_addr().map_err(|error| error.to_string())?;
    port.set_nonblocking(true).map_err(|error| error.to_string())?;
    let port = tokio::net::TcpListener::from_std(port).map_err(|error| error.to_string())?;
    let (url, options) = (own::url(config, listen), own::options(config, listen)?);
    let admin = Admin::with(&url, &options).map_err(|error| error.to_string())?;
    let db = options
        .local_server(Arc::new(calls.clone()))
        .open(&url)
        .await
        .map_err(|error| error.to_string())?;
    let certs = match &config.certs {
        Some(folder) => Some(Arc::new(NodeCerts::open(folder).map_err(|error| error.to_string())?)),
        None => None,
    };
    let (listed, advertise, has_tls) = (calls.clone(), config.advertise.clone(), certs.is_some());
    let member_now = move || {
        let seen = own::seen_at(listen, listed.address().as_deref());
        let (peer, client) = own::addresses(advertise.as_deref(), seen, address);
        let (id, peer, client) =
            (listed.node(), etcd::url(peer, has_tls), etcd::url(client, has_tls));
        Member { id, name: format!("holm-{id}"), peer, client }
    };
    let member = member_now();
    info!(event = "etcd", address = member.client, "clients of etcd can connect");
    let renewing = certs.clone().map(|certs| {
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                if let Err(error) = certs.refresh() {
                    warn!(event = "certificates", %error, "the etcd API keeps its certificates");
                }
            }
        })
    });
    let keep = Some(config.etcd_keep).filter(|keep| !keep.is_zero());
    let limits = etcd::Limits { connections: server::more_connections_max(), keep };
    let (own, shards, copies) = (calls.clone(), calls.clone(), calls.clone());
    let (recovered, elected, upgraded) = (calls.clone(), calls.clone(), calls.clone());
    let ((guarded, is_guarded), warned) = (watch::channel(None), calls.clone());
    let server = etcd::Server {
        recovery: Arc::new(move || recovered.last_recovery()),
        admin: admin.clone(),
        waiters: waiters.clone(),
        connections: connections.clone(),
        node: Arc::new(move || own.node()),
        member: Arc::new(member_now),
        term: Arc::new(move || elected.term()),
        has_shards: Arc::new(move || shards.has_shards()),
        allows_overwrites: Arc::new(move || upgraded.allows_etcd_overwrites()),
        tell_guarded: Arc::new(move |now| _ = guarded.send_replace(Some(now))),
        tell_importing: Arc::new(move |is_importing| {
            warned.set_failure("etcd_import", is_importing.then(|| IMPORTING.to_string()));
        }),
        peers: Arc::new(Nodes(calls.clone())),
        last_state: Arc::new(move |keyspaces| Box::pin(last_state(copies.clone(), keyspaces))),
    };
    let requires_client_certs = config.etcd_requires_certs;
    let tls = certs.map(|certs| etcd::Tls { certs, requires_client_certs });
    let takes_strangers = tls.is_some() && !requires_client_certs && !address.ip().is_loopback();
    let served = tokio::select! {
        // It fails before the first client is served, or never.
        served = etcd::serve(port, db.clone(), member, tls, Some(server), limits) => served,
        never = watch_login((&db, &admin), calls, failing) => never,
        never = watch_ways_in(listen, takes_strangers, calls, is_guarded) => never,
    };
    renewing.into_iter().for_each(|task| task.abort());
    served.map_err(|error| error.to_string())
}

/// Has the status warn while clients get at the rows without a login: at the server's own port, or
/// at this one if it `takes_strangers`. `is_guarded` says whether this API has users, once known.
async fn watch_ways_in<T>(
    listen: SocketAddr,
    takes_strangers: bool,
    calls: &LocalCalls,
    is_guarded: watch::Receiver<Option<bool>>,
) -> T {
    let mut before = None;
    loop {
        let is_guarded = *is_guarded.borrow();
        let way = match is_guarded {
            Some(true) if !listen.ip().is_loopback() && calls.lacks_users() => Some(format!(
                "the API of etcd has users and Holm has none, so each client can read and write \
                 all its rows at port {}: `holm user add`, then restart with HOLM_USER and \
                 HOLM_PASSWORD_FILE",
                listen.port()
            )),
            Some(false) if takes_strangers => Some(UNGUARDED.to_string()),
            _ => None,
        };
        if let Some(what) = way.as_ref().filter(|_| way != before) {
            warn!(event = "etcd_rows_open", "{what}");
        }
        calls.set_failure("etcd_users", way.clone());
        before = way;
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// The way between the nodes, for their servers of this API.
struct Nodes(LocalCalls);

impl etcd::Peers for Nodes {
    fn leads_elsewhere(&self) -> bool {
        self.0.leads_elsewhere()
    }

    fn relay(
        &self,
        requests: Vec<Bytes>,
    ) -> BoxFuture<'_, std::result::Result<Vec<Bytes>, String>> {
        Box::pin(async { self.0.relay(requests).await.map_err(|lost| lost.message().to_string()) })
    }

    fn take_relayed(&self, take: etcd::TakeRelayed) -> BoxFuture<'_, ()> {
        Box::pin(self.0.take_relayed(Some(take)))
    }
}

/// Has the status warn while the user of this API cannot log in, or may not administer.
async fn watch_login<T>(
    (db, admin): (&Database, &Admin),
    calls: &LocalCalls,
    failing: &own::Failing,
) -> T {
    tokio::time::sleep(STARTED_AFTER).await;
    let advice = "HOLM_USER and HOLM_PASSWORD_FILE of the server have to name a user who may \
                  administer";
    let (mut checked, mut refusal) = (None, None);
    loop {
        let changes = calls.changes_of_users();
        if let Err(error @ Error::Denied(_)) = db.snapshot().await {
            failing.failed(format!("the API of etcd is not served: {error}; {advice}"));
        } else {
            // Only after a change, because each such call is a line of the audit log.
            if checked != changes {
                match admin.users().await {
                    Ok(_) => (checked, refusal) = (changes, None),
                    Err(error @ Error::Denied(_)) => (checked, refusal) = (changes, Some(error)),
                    Err(_) => {}
                }
            }
            match &refusal {
                Some(error) => failing.failed(format!(
                    "calls of the API of etcd, or its compactions, fail: {error}; {advice}"
                )),
                None => failing.works(),
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn last_state(calls: LocalCalls, keyspaces: Vec<(String, u32)>) -> Option<etcd::LastState> {
    let last = calls.last_state(&keyspaces).await?;
    let (db, ts) = (last.db.clone().into(), last.ts);
    Some(etcd::LastState { db, ts, is_whole: Box::new(move || last.is_whole()) })
}
