//! The socket of a connection, with TLS or without.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use node::Link;
use tls::{NodeCerts, client_name, is_node};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::identity::Peer;

pub(crate) enum Socket {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Socket {
    /// Accepts a connection. With certificates, starts with the TLS handshake.
    ///
    /// # Errors
    /// If the client has no certificate of the same authority; connection errors.
    pub(crate) async fn accept(stream: TcpStream, certs: Option<&NodeCerts>) -> io::Result<Socket> {
        match certs {
            None => Ok(Socket::Plain(stream)),
            Some(certs) => {
                let from = stream.peer_addr()?;
                let accepted = TlsAcceptor::from(certs.server()).accept(stream).await;
                let accepted = accepted.inspect_err(|error| log_refusal(from, error))?;
                Ok(Socket::Tls(Box::new(accepted)))
            }
        }
    }

    /// Returns what is known of the other end.
    pub(crate) fn peer(&self) -> Peer {
        let (stream, is_client, name) = match self {
            Socket::Plain(stream) => (stream, false, None),
            Socket::Tls(stream) => {
                let (stream, connection) = stream.get_ref();
                let chain = connection.peer_certificates();
                (stream, !is_node(chain), client_name(chain))
            }
        };
        Peer { is_local: is_local(stream), is_client, name: name.map(Into::into) }
    }

    /// Converts the connection of another node into a blocking one, for threads.
    ///
    /// # Errors
    /// `PermissionDenied` if the certificate belongs to a client; errors of the system.
    pub(crate) fn into_link(self) -> io::Result<Link> {
        let to_std = |stream: TcpStream| {
            let stream = stream.into_std()?;
            stream.set_nonblocking(false).map(|()| stream)
        };
        match self {
            Socket::Plain(stream) => Ok(Link::plain(to_std(stream)?)),
            Socket::Tls(stream) => {
                let (stream, connection) = stream.into_inner();
                if !is_node(connection.peer_certificates()) {
                    return Err(io::ErrorKind::PermissionDenied.into());
                }
                Ok(Link::tls(to_std(stream)?, connection))
            }
        }
    }
}

fn log_refusal(from: SocketAddr, error: &io::Error) {
    static REFUSALS: tls::Refusals = tls::Refusals::new();
    if let Some(error) = tls::refusal_of_client(error)
        && let Some(left_out) = REFUSALS.count(std::time::Instant::now())
    {
        tracing::warn!(event = "handshake_failed", %from, error, left_out, "no connection by TLS");
    }
}

/// Returns true if the other end is on this machine.
pub(crate) fn is_local(stream: &TcpStream) -> bool {
    stream.peer_addr().is_ok_and(|peer| {
        let peer = peer.ip().to_canonical();
        // A program on this machine that names it by an address of its network has that one, too.
        peer.is_loopback() || stream.local_addr().is_ok_and(|own| own.ip().to_canonical() == peer)
    })
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Socket::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Socket::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Socket::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Socket::Plain(stream) => stream.is_write_vectored(),
            Socket::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Socket::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Socket::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
