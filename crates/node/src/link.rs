//! A connection between two nodes, with TLS or without.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use rustix::net::{SendFlags, send, sockopt};
use tls::rustls::{ClientConnection, ServerConnection, Stream};
use tls::{NodeCerts, node_name};

/// Maximum time for an answer while a connection begins.
pub(crate) const BEGIN_TIME: Duration = Duration::from_secs(2);

/// The same for a node that joins: the answer comes after some disks have written it.
pub(crate) const JOIN_ANSWER_TIME: Duration = Duration::from_secs(10);

/// Maximum time without an acknowledgement of sent bytes by the other machine.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Bytes that may wait in the system, beside those on their way: no message overtakes them there.
const SYSTEM_UNSENT_BYTES: u32 = 512 << 10;

/// Maximum number of bytes that TLS encrypts ahead of the socket.
const TLS_BUFFER_BYTES: usize = 256 << 10;

/// A connection between two nodes. Reading and writing block, except for `send_now`.
pub struct Link {
    socket: TcpStream,
    tls: Option<Tls>,
}

enum Tls {
    Client(Box<ClientConnection>),
    Server(Box<ServerConnection>),
}

impl Link {
    /// Wraps an accepted connection without TLS.
    pub fn plain(socket: TcpStream) -> Link {
        Link { socket, tls: None }
    }

    /// Wraps an accepted connection after its TLS handshake. The caller has checked that the
    /// certificate of the other end is that of a node.
    pub fn tls(socket: TcpStream, connection: ServerConnection) -> Link {
        Link { socket, tls: Some(Tls::Server(Box::new(connection))) }
    }

    /// Prepares a new connection to another node.
    pub(crate) fn to_node(socket: TcpStream, certs: Option<&NodeCerts>) -> io::Result<Link> {
        let connection = certs.map(|certs| ClientConnection::new(certs.client(), node_name()));
        let mut connection = connection.transpose().map_err(io::Error::other)?;
        if let Some(connection) = &mut connection {
            connection.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        }
        Ok(Link { socket, tls: connection.map(|connection| Tls::Client(Box::new(connection))) })
    }

    /// Returns the address of this end.
    ///
    /// # Errors
    /// The system's.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns another handle of the socket, to wait for its end or to close it.
    pub(crate) fn socket(&self) -> io::Result<TcpStream> {
        self.socket.try_clone()
    }

    /// Begins the exchange of introductions, which has a time limit.
    pub(crate) fn begin(&self) -> io::Result<()> {
        let socket = &self.socket;
        socket.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        sockopt::set_tcp_user_timeout(socket, SILENCE_MAX.as_millis() as u32)?;
        // Only speed depends on it, and sandboxes may lack it.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(SYSTEM_UNSENT_BYTES);
        sockopt::set_socket_keepalive(socket, true)?;
        sockopt::set_tcp_keepidle(socket, SILENCE_MAX)?;
        sockopt::set_tcp_keepintvl(socket, Duration::from_secs(1))?;
        socket.set_read_timeout(Some(BEGIN_TIME))
    }

    /// Changes the time limit of [`Link::begin`].
    pub(crate) fn wait_at_most(&self, time: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(time))
    }

    /// Ends the time limit of [`Link::begin`].
    pub(crate) fn is_begun(&self) -> io::Result<()> {
        self.socket.set_read_timeout(None)
    }

    /// Sends as many bytes as the network takes without waiting, from `sent` on, which is moved
    /// forward. Returns whether everything was sent.
    ///
    /// # Errors
    /// Those of the connection, which is closed then.
    pub(crate) fn send_now(&mut self, bytes: &[u8], sent: &mut usize) -> io::Result<bool> {
        match self.send_from(bytes, sent) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => {
                let _ = self.socket.shutdown(Shutdown::Both);
                Err(error)
            }
            Ok(()) => Ok(true),
        }
    }

    /// Sends bytes without waiting, and counts them in `sent`, also if it fails.
    fn send_from(&mut self, bytes: &[u8], sent: &mut usize) -> io::Result<()> {
        let mut socket = NonBlocking(&self.socket);
        let Some(Tls::Client(connection)) = &mut self.tls else {
            while *sent < bytes.len() {
                *sent += socket.write(&bytes[*sent..])?;
            }
            return Ok(());
        };
        loop {
            while connection.wants_write() {
                connection.write_tls(&mut socket)?;
            }
            if *sent == bytes.len() {
                return Ok(());
            }
            *sent += connection.writer().write(&bytes[*sent..])?;
        }
    }
}

impl Read for Link {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.read(buf),
            Some(Tls::Client(connection)) => {
                Stream::new(&mut **connection, &mut self.socket).read(buf)
            }
            Some(Tls::Server(connection)) => {
                Stream::new(&mut **connection, &mut self.socket).read(buf)
            }
        }
    }
}

impl Write for Link {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.write(buf),
            Some(Tls::Client(connection)) => {
                Stream::new(&mut **connection, &mut self.socket).write(buf)
            }
            Some(Tls::Server(connection)) => {
                Stream::new(&mut **connection, &mut self.socket).write(buf)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            None => self.socket.flush(),
            Some(Tls::Client(connection)) => {
                Stream::new(&mut **connection, &mut self.socket).flush()
            }
            Some(Tls::Server(connection)) => {
                Stream::new(&mut **connection, &mut self.socket).flush()
            }
        }
    }
}

/// Writes to a socket that blocks otherwise, without blocking.
struct NonBlocking<'s>(&'s TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        loop {
            match send(self.0, buf, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                done => return Ok(done?),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
