//! Remote administration of a server.

mod cluster;
mod doubt;
mod users;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::Timestamp;
use protocol::error::kind_of;
use protocol::v1::admin_client::AdminClient;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::{self, StatusResponse as ServerStatus};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};
use types::{Checkpoint, Error, Result, Verified};

use self::doubt::Doubt;
use crate::options::{CONNECT_TIMEOUT, Options};
use crate::remote::connector::Connector;
use crate::remote::failure::{Meaning, meaning};
use crate::remote::http::Checked;
use crate::remote::nodes::channel;
use crate::remote::socket::foreign_at;
use crate::url::{self, Place};

/// How long to wait whether a server responds before the next address is tried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// For how long a call is repeated while the leadership changes, and the pause between attempts.
const LEADER_TIME: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(50);

/// A connection that breaks later than this was silent, and a look at its port would wait again.
const HANG_UP_TIME: Duration = Duration::from_secs(5);

/// Administers one server: the first that a URL names, or the next one that responds. Calls that
/// need the leader of a cluster go on to a node that knows it.
///
/// Calls have no time limit, because checking every byte of a large database may take hours. If the
/// server disappears or hangs meanwhile, the call fails with `Unreachable` within ten seconds.
/// While the leader changes, calls are repeated for up to ten seconds, as far as that is safe.
///
/// ```no_run
/// # async fn look() -> holm_client::Result<()> {
/// let admin = holm_client::Admin::new("holm://db.example")?;
/// let status = admin.status().await?;
/// println!("{} commits, wrong: {:?}", status.commits_total, status.problems);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Admin {
    servers: Arc<[Server]>,
    /// The index of the server that responded last.
    in_use: Arc<AtomicUsize>,
}

#[derive(Clone)]
struct Server {
    address: String,
    connection: Checked,
    is_encrypted: bool,
}

impl Admin {
    /// Takes the URL of a server. The connection is opened with the first call. Call this on the
    /// runtime that will use it.
    ///
    /// # Errors
    /// `Invalid` if the text is not the URL of a server.
    pub fn new(url: &str) -> Result<Admin> {
        Admin::with(url, &Options::new())
    }

    /// As [`Admin::new`], with options, of which only the certificates and the user are used.
    ///
    /// # Errors
    /// As [`Admin::new`].
    pub fn with(url: &str, options: &Options) -> Result<Admin> {
        let addresses = match url::parse(url)? {
            Place::Servers(addresses) => addresses,
            Place::Directory(_) => {
                return Err(Error::Invalid(format!(
                    "{url:?} is a directory: holm://HOST:PORT is a server to look after"
                )));
            }
        };
        let servers = addresses.into_iter().map(|address| {
            let connector =
                Connector { timeout: CONNECT_TIMEOUT, ..Connector::new(&address, options) };
            let channel = channel(connector, |endpoint| endpoint)?;
            let connection = Checked::new(channel, options);
            Ok(Server { address, connection, is_encrypted: options.certs.is_some() })
        });
        Ok(Admin { servers: servers.collect::<Result<_>>()?, in_use: Arc::default() })
    }

    /// Returns the server's address, `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.in_use().address
    }

    /// Returns an `Admin` for the server that has responded last, which goes on to no other.
    #[must_use]
    pub fn only_this_server(&self) -> Admin {
        self.in_use().alone()
    }

    fn in_use(&self) -> &Server {
        &self.servers[self.in_use.load(Ordering::Relaxed)]
    }

    /// Returns a connection for one call. With several addresses it leads to the first server where
    /// what is `wanted` is found, or else to the first that responds.
    async fn connection(&self, wanted: Found) -> Checked {
        let first = self.in_use.load(Ordering::Relaxed);
        if self.servers.len() > 1 {
            let mut best = (first, Found::Nothing);
            for index in (first..self.servers.len()).chain(0..first) {
                let found = self.servers[index].probe().await;
                if found > best.1 {
                    best = (index, found);
                }
                if found >= wanted {
                    break;
                }
            }
            self.in_use.store(best.0, Ordering::Relaxed);
        }
        self.in_use().connection.clone()
    }

    async fn server(&self) -> AdminClient<Checked> {
        AdminClient::new(self.connection(Found::Leader).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    /// For calls about the server itself.
    async fn any_server(&self) -> AdminClient<Checked> {
        AdminClient::new(self.connection(Found::Server).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    async fn node(&self) -> ClusterClient<Checked> {
        ClusterClient::new(self.connection(Found::Leader).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    /// For a recovery, which needs no leader.
    async fn any_node(&self) -> ClusterClient<Checked> {
        ClusterClient::new(self.connection(Found::Server).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    /// Returns the server's state and metrics.
    ///
    /// # Errors
    /// Network errors.
    pub async fn status(&self) -> Result<ServerStatus> {
        Ok(self.status_with_notices().await?.0)
    }

    /// As [`Admin::status`], with sentences that an operator should read although they are no
    /// problems: for example, that the server's clock was set.
    ///
    /// # Errors
    /// Network errors.
    pub async fn status_with_notices(&self) -> Result<(ServerStatus, Vec<String>)> {
        let call = || async {
            let answer = self.any_server().await.status(v1::StatusRequest {}).await?;
            let notices = answer.metadata().get_all_bin(protocol::NOTICE).into_iter();
            let notices = notices.filter_map(|notice| notice.to_bytes().ok());
            let notices = notices.map(|it| String::from_utf8_lossy(&it).into_owned()).collect();
            Ok(answer.map(|status| (status, notices)))
        };
        // A cluster without a majority is to be reported soon.
        let may_pass = |it: &Meaning| is_elsewhere(it) || matches!(it, Meaning::Proxied(_));
        self.ask(call, |failure, passed| may_pass(failure) && passed < PROBE_TIMEOUT).await
    }

    /// Writes all committed data to tables now.
    ///
    /// # Errors
    /// Disk errors of the server; network errors.
    pub async fn flush(&self) -> Result<()> {
        self.answer(|| async { self.server().await.flush(v1::FlushRequest {}).await })
            .await
            .map(|_| ())
    }

    /// Compacts everything that is older than the retention.
    ///
    /// # Errors
    /// Disk errors of the server; network errors.
    pub async fn compact(&self) -> Result<()> {
        self.answer(|| async { self.server().await.compact(v1::CompactRequest {}).await })
            .await
            .map(|_| ())
    }

    /// Reads all files of the server's database and checks them.
    ///
    /// # Errors
    /// `Damaged` for the first corruption found; network errors.
    pub async fn verify(&self) -> Result<Verified> {
        let found = self
            .answer(|| async { self.any_server().await.verify(v1::VerifyRequest {}).await })
            .await?;
        Ok(Verified {
            tables: found.tables,
            versions: found.versions,
            table_bytes: found.bytes,
            value_files: found.value_files,
            value_file_bytes: found.value_file_bytes,
            log_records: found.log_records,
            log_segments: found.log_segments,
        })
    }

    /// Makes a copy of the database in a directory of the server's machine.
    ///
    /// # Errors
    /// An error if the directory is not empty; disk errors of the server; network errors.
    pub async fn checkpoint(&self, directory: impl AsRef<Path>) -> Result<Checkpoint> {
        Ok(self.checkpoint_with_doubt(directory.as_ref()).await?.0)
    }

    /// As [`Admin::checkpoint`]. Also returns true if the server knows of damage in the files that
    /// it has copied.
    ///
    /// # Errors
    /// As [`Admin::checkpoint`].
    pub async fn checkpoint_with_doubt(&self, directory: &Path) -> Result<(Checkpoint, bool)> {
        // The path is sent as text, so other bytes would name another directory on the server.
        let Some(text) = directory.to_str() else {
            let what = format!("{directory:?} is not UTF-8: name another directory");
            return Err(Error::Invalid(what));
        };
        let request = v1::CheckpointRequest { directory: text.to_string() };
        let call = || async { self.server().await.checkpoint(request.clone()).await };
        let doubt = Doubt::shown_by("holm --db DIRECTORY verify");
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            is_elsewhere(failure) && passed < LEADER_TIME
        };
        let made = doubt.end(self.ask(call, again).await)?;
        let v1::CheckpointResponse { ts, tables, value_files, bytes, may_be_damaged } = made;
        let timestamp = Timestamp::from_raw(ts);
        Ok((Checkpoint { timestamp, tables, value_files, bytes }, may_be_damaged))
    }

    /// Makes a call that must not take place twice.
    async fn answer<A, F: Answered<A>>(&self, call: impl Fn() -> F) -> Result<A> {
        self.ask(call, |failure, passed| is_elsewhere(failure) && passed < LEADER_TIME).await
    }

    /// Makes a call that is safe to repeat, also after its connection has broken.
    async fn repeat<A, F: Answered<A>>(&self, call: impl Fn() -> F) -> Result<A> {
        self.ask(call, until_led()).await
    }

    /// The same for one that changes something.
    async fn order<A, F: Answered<A>>(&self, doubt: &Doubt, call: impl Fn() -> F) -> Result<A> {
        let goes_on = until_led();
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            goes_on(failure, passed)
        };
        doubt.end(self.ask(call, again).await)
    }

    /// Repeats a call while `again` returns true for its failure and the time that has passed.
    async fn ask<A, F: Answered<A>>(
        &self,
        call: impl Fn() -> F,
        again: impl Fn(&Meaning, Duration) -> bool,
    ) -> Result<A> {
        let (began, mut may_log_in) = (Instant::now(), true);
        loop {
            let sent = Instant::now();
            let failure = match call().await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => meaning(&status, self.address()),
            };
            // Its token has ended, so nothing was done. The next attempt begins with a login.
            if matches!(failure, Meaning::Busy(Error::Denied(_), _))
                && std::mem::take(&mut may_log_in)
            {
                continue;
            }
            let (goes_on, server) = (again(&failure, began.elapsed()), self.in_use());
            // Another service hangs up at once. Of several servers the next may still answer.
            if matches!(failure, Meaning::Lost(_))
                && sent.elapsed() < HANG_UP_TIME
                && (!goes_on || self.servers.len() == 1)
                && !server.is_encrypted
                && let Some(what) = foreign_at(&server.address).await
            {
                return Err(Error::Unreachable { address: server.address.clone(), what });
            }
            if !goes_on {
                return Err(failure.into_error());
            }
            sleep(AGAIN).await;
        }
    }
}

/// A call that is under way.
trait Answered<A>: Future<Output = std::result::Result<Response<A>, Status>> {}

impl<A, F: Future<Output = std::result::Result<Response<A>, Status>>> Answered<A> for F {}

/// Returns a test whether a call that is safe to repeat is made again after a failure.
fn until_led() -> impl Fn(&Meaning, Duration) -> bool {
    // The call itself may take as long as the wait for a leader.
    let failed_at = OnceLock::new();
    move |failure, _| {
        (is_elsewhere(failure) || is_lost(failure))
            && failed_at.get_or_init(Instant::now).elapsed() < LEADER_TIME
    }
}

/// Returns true if a call has done nothing, because it reached no leader.
fn is_elsewhere(failure: &Meaning) -> bool {
    matches!(failure, Meaning::Elsewhere(..))
}

/// Returns true if a call may have taken place, and another one may get an answer.
fn is_lost(failure: &Meaning) -> bool {
    matches!(failure, Meaning::Lost(_) | Meaning::Proxied(_))
}

/// What is found at an address, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Nothing,
    /// A server that names no leader: it may stand alone, wait to join, be cut off from the other
    /// nodes, or refuse the caller.
    Server,
    /// A node that knows a leader.
    Leader,
}

impl Server {
    fn alone(&self) -> Admin {
        Admin { servers: Arc::new([self.clone()]), in_use: Arc::default() }
    }

    async fn probe(&self) -> Found {
        let mut cluster = ClusterClient::new(self.connection.clone());
        // A node that knows no leader answers this by itself.
        match timeout(PROBE_TIMEOUT, cluster.members(v1::MembersRequest {})).await {
            Ok(Ok(answer)) if answer.get_ref().leader != 0 => Found::Leader,
            Ok(Ok(_)) => Found::Server,
            Ok(Err(status)) if kind_of(&status).is_some() => Found::Server,
            Ok(Err(_)) | Err(_) => Found::Nothing,
        }
    }
}
