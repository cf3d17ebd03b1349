//! Connection options: time limits and the number of connections. Each default is a named constant.

#[cfg(feature = "remote")]
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "remote")]
use protocol::local::LocalServer;
#[cfg(feature = "remote")]
use tls::ClientCerts;
use types::Result;

use crate::Database;
use crate::observe::Observe;
#[cfg(feature = "remote")]
use crate::remote::session::Session;

/// Default of [`Options::timeout`]: long enough for a server to restart.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Default of [`Options::answer_timeout`]. Repeating a call is safe if the server is only slow: a
/// commit takes place once at most.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Default of [`Options::connect_timeout`].
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Default of [`Options::connections`]. Each connection carries many calls at once; a second one
/// lets the server use another CPU, and a repeated call take another path.
pub const CONNECTIONS: usize = 2;

/// Limit of [`Options::connections`]: each takes memory before it is used.
const CONNECTIONS_MAX: usize = 1024;

/// Interval and timeout of keep-alive pings on a connection with calls, so that a machine that
/// vanished is noticed about when its cluster has other leaders.
#[cfg(feature = "remote")]
pub(crate) const PING_EVERY: Duration = Duration::from_secs(2);
#[cfg(feature = "remote")]
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// Options for opening a database. Start from [`Options::new`]; each method returns the changed
/// options. Options for servers have no effect on a directory.
///
/// ```no_run
/// use std::time::Duration;
///
/// # async fn open() -> holm_client::Result<()> {
/// let options = holm_client::Options::new().timeout(Duration::from_secs(5));
/// let db = options.open("holm://db1.example,db2.example").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Options {
    pub(crate) timeout: Duration,
    pub(crate) answer_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) reconnect_timeout: Duration,
    pub(crate) connections: usize,
    pub(crate) observer: Option<Arc<dyn Observe>>,
    #[cfg(feature = "remote")]
    pub(crate) certs: Option<Arc<ClientCerts>>,
    #[cfg(feature = "remote")]
    pub(crate) session: Option<Arc<Session>>,
    /// The way to the first server, if it is in this process.
    #[cfg(feature = "remote")]
    pub(crate) local: Option<Arc<dyn LocalServer>>,
    /// An address of a server, and where connections to it go instead.
    #[cfg(feature = "remote")]
    pub(crate) shortcut: Option<(String, std::net::SocketAddr)>,
    /// The id of the database that was opened, for all of its connections.
    #[cfg(feature = "remote")]
    pub(crate) database: crate::remote::http::DatabaseHeader,
}

impl Default for Options {
    fn default() -> Options {
        Options::new()
    }
}

impl Options {
    /// Returns the default options.
    pub fn new() -> Options {
        Options {
            timeout: TIMEOUT,
            answer_timeout: ANSWER_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
            reconnect_timeout: TIMEOUT,
            connections: CONNECTIONS,
            observer: None,
            #[cfg(feature = "remote")]
            certs: None,
            #[cfg(feature = "remote")]
            session: None,
            #[cfg(feature = "remote")]
            local: None,
            #[cfg(feature = "remote")]
            shortcut: None,
            #[cfg(feature = "remote")]
            database: Arc::default(),
        }
    }

    /// Sets the total time for a call, including all retries. A commit whose reply was lost returns
    /// [`OutcomeUnknown`] only after this time.
    ///
    /// [`OutcomeUnknown`]: crate::Error::OutcomeUnknown
    pub fn timeout(mut self, timeout: Duration) -> Options {
        self.timeout = timeout;
        self
    }

    /// Sets how long to wait for one answer before the call is sent again. A large commit gets a
    /// second more for each 2 MiB, within [`Options::timeout`]. A batch that deletes a range gets
    /// two thirds of that time at least, and a call for a lock all of it.
    pub fn answer_timeout(mut self, timeout: Duration) -> Options {
        self.answer_timeout = timeout;
        self
    }

    /// Sets the time limit for opening a connection. Looking a host name up comes before that, and
    /// has the time limits of the system's resolver.
    pub fn connect_timeout(mut self, timeout: Duration) -> Options {
        self.connect_timeout = timeout;
        self
    }

    /// Sets how long a call waits for a server that became unreachable to come back, within
    /// [`Options::timeout`]. The default is [`TIMEOUT`]; an interactive program should use less.
    pub fn reconnect_timeout(mut self, timeout: Duration) -> Options {
        self.reconnect_timeout = timeout;
        self
    }

    /// Sets the number of connections to a server; at least one, and at most 1,024.
    pub fn connections(mut self, connections: usize) -> Options {
        self.connections = connections.clamp(1, CONNECTIONS_MAX);
        self
    }

    /// Sets an observer that is called for each call.
    pub fn observer(mut self, observer: Arc<dyn Observe>) -> Options {
        self.observer = Some(observer);
        self
    }

    /// Encrypts connections to servers with the certificate in a folder: the files `ca.crt`,
    /// `client.crt` and `client.key`, as `holm cert` creates them. If they are replaced, new
    /// connections use the new ones, unless the certificate has another name.
    ///
    /// # Errors
    /// `Invalid` if a file cannot be used.
    #[cfg(feature = "remote")]
    pub fn certs(mut self, folder: impl AsRef<Path>) -> Result<Options> {
        let certs = ClientCerts::open(folder.as_ref()).map(Arc::new);
        self.certs = Some(certs.map_err(|error| types::Error::Invalid(error.to_string()))?);
        Ok(self)
    }

    /// Logs in to servers as a user with a password. Use certificates as well: without them the
    /// password can be read on its way.
    #[cfg(feature = "remote")]
    pub fn user(self, name: impl Into<String>, password: impl Into<String>) -> Options {
        let password = password.into();
        self.user_with(name, move || password.clone())
    }

    /// As [`Options::user`], for a password that may be replaced while the program runs. `password`
    /// is called for each login, so it should not take long.
    #[cfg(feature = "remote")]
    pub fn user_with(
        mut self,
        name: impl Into<String>,
        password: impl Fn() -> String + Send + Sync + 'static,
    ) -> Options {
        self.session = Some(Arc::new(Session::with_password(name.into(), password)));
        self
    }

    /// Shows servers a token, as `holm user token` makes them, in place of a password.
    #[cfg(feature = "remote")]
    pub fn token(mut self, token: impl Into<String>) -> Options {
        // One that was kept in a file has the end of its line.
        self.session = Some(Arc::new(Session::with_token(token.into().trim().to_string())));
        self
    }

    /// Takes a shorter way to the first server of the URL, which is in this process. For APIs on
    /// top of a server.
    #[cfg(feature = "remote")]
    #[doc(hidden)]
    pub fn local_server(mut self, server: Arc<dyn LocalServer>) -> Options {
        self.local = Some(server);
        self
    }

    /// Has connections to `address` go to `socket`; the certificate still has to name the first.
    /// For a server as its own client: its address for others may not lead to it from inside.
    #[cfg(feature = "remote")]
    #[doc(hidden)]
    pub fn shortcut(mut self, address: &str, socket: std::net::SocketAddr) -> Options {
        self.shortcut = Some((address.to_string(), socket));
        self
    }

    /// Opens a database, as [`Database::open`] does.
    ///
    /// # Errors
    /// As [`Database::open`].
    pub async fn open(self, url: &str) -> Result<Database> {
        Database::open_with(url, self).await
    }
}
