//! Connections below HTTP: to link-local addresses, which a URL of HTTP cannot express, and to find
//! out which protocol a port speaks if it is not a Holm server.

use std::fmt;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// The first bytes of an HTTP/2 client: the preface, and settings that change nothing.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The shortest TLS client hello: version 1.2, no server name, one cipher. Every TLS server answers
/// it, if only with an alert.
const TLS_HELLO: &[u8] = &[
    0x16, 3, 1, 0, 47, // a record: a handshake of 47 bytes
    1, 0, 0, 43, 3, 3, // a greeting of 43 bytes, version 1.2
    7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, // 32 bytes that should be random
    7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, //
    0, // no session
    0, 2, 0xc0, 0x2f, // ECDHE-RSA-AES128-GCM-SHA256
    1, 0, // no compression
    0, 0, // no extensions
];

/// Time limit for the answer to the greeting. HTTP/2 servers answer it at once.
const PATIENCE: Duration = Duration::from_secs(2);

/// Maximum length of another protocol's text in an error message, in characters.
const SHOWN_CHARS_MAX: usize = 60;

/// Connects to HOST:PORT. An IPv6 address is in brackets and may have a zone.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port.parse().map_err(|_| io::Error::other("the address has no port"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let mut failed = io::Error::other("the host has no address");
    for found in lookup_host((host, port)).await? {
        match TcpStream::connect(found).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// A port's answer to the greeting of HTTP/2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Spoken {
    /// HTTP/2.
    Http2,
    /// HTTP/1, with the first line.
    Http1(String),
    Tls,
    /// Another protocol, with the beginning of its text.
    Other(String),
    /// The port closes the connection without a text.
    Nothing,
    /// The port keeps the connection open without a text.
    Silence,
}

impl Spoken {
    /// Returns true for another service, which will not become a Holm server.
    pub(super) fn is_foreign(&self) -> bool {
        matches!(self, Spoken::Http1(_) | Spoken::Tls | Spoken::Other(_))
    }

    fn of(first: &[u8]) -> Spoken {
        let line = first.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
        let line = || base::text::escape_short(line, SHOWN_CHARS_MAX);
        match first {
            [] => Spoken::Nothing,
            [b'H', b'T', b'T', b'P', b'/', b'1', ..] => Spoken::Http1(line()),
            // A TLS record: an alert or a handshake, then its version.
            [0x15 | 0x16, 3, ..] => Spoken::Tls,
            // An HTTP/2 frame: its length, then SETTINGS or GOAWAY.
            [0, _, _, 4 | 7, ..] => Spoken::Http2,
            _ => Spoken::Other(line()),
        }
    }
}

impl fmt::Display for Spoken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const PORT: &str = "is it the port for clients, and not that of --admin?";
        match self {
            Spoken::Http2 => write!(f, "it speaks HTTP/2, but not Holm's protocol: {PORT}"),
            Spoken::Http1(line) => write!(f, "it speaks HTTP/1 ({line}): {PORT}"),
            Spoken::Tls => write!(
                f,
                "it speaks TLS: name the folder of your certificates, with --certs or \
                 `Options::certs`; if you have, they have ended, are not for clients, or are of \
                 another authority"
            ),
            Spoken::Other(line) => write!(f, "it speaks another protocol ({line}): {PORT}"),
            Spoken::Nothing => write!(
                f,
                "it takes connections and closes them: does something listen there for a server \
                 that is away, or {PORT}"
            ),
            Spoken::Silence => write!(f, "it takes connections and does not answer"),
        }
    }
}

/// Returns true if a port accepts connections.
pub(super) async fn takes_connections(address: &str) -> bool {
    timeout(PATIENCE, connect(address)).await.is_ok_and(|connected| connected.is_ok())
}

/// Says what a port speaks, if a client without certificates can never use it.
pub(crate) async fn foreign_at(address: &str) -> Option<String> {
    spoken_at(address).await.filter(Spoken::is_foreign).map(|spoken| spoken.to_string())
}

/// Returns the protocol of a port; `None` if it accepts no connection.
pub(super) async fn spoken_at(address: &str) -> Option<Spoken> {
    match answer_to(GREETING, address).await? {
        // Some TLS servers close a connection that does not begin with TLS.
        Spoken::Nothing if answer_to(TLS_HELLO, address).await == Some(Spoken::Tls) => {
            Some(Spoken::Tls)
        }
        spoken => Some(spoken),
    }
}

async fn answer_to(greeting: &[u8], address: &str) -> Option<Spoken> {
    let mut stream = timeout(PATIENCE, connect(address)).await.ok()?.ok()?;
    let mut first = [0; 256];
    let asked = async {
        stream.write_all(greeting).await?;
        stream.read(&mut first).await
    };
    Some(match timeout(PATIENCE, asked).await {
        Ok(Ok(len)) => Spoken::of(&first[..len]),
        // The connection was reset, which means that it was closed before the greeting was read.
        Ok(Err(_)) => Spoken::Nothing,
        Err(_) => Spoken::Silence,
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const TLS_ALERT: &[u8] = b"\x15\x03\x01\0\x02\x02\x46";

    /// Returns the message for a port that sends `answer`.
    async fn said_of(answer: &'static [u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                // Closing before the greeting is read would reset the connection and lose the
                // answer.
                let mut asked = [0; 256];
                let _ = stream.read(&mut asked).await;
                // Some TLS servers answer nothing but TLS.
                if answer != TLS_ALERT || asked.starts_with(b"\x16\x03") {
                    stream.write_all(answer).await.unwrap();
                }
            }
        });
        let said = spoken_at(&address).await.unwrap().to_string();
        serving.abort();
        said
    }

    #[tokio::test]
    async fn what_listens_at_a_port_is_named() {
        let http = said_of(b"HTTP/1.1 400 Bad Request\r\nserver: x\r\n\r\n").await;
        assert!(http.starts_with("it speaks HTTP/1 (HTTP/1.1 400 Bad Request)"), "{http}");
        let ssh = said_of(b"SSH-2.0-OpenSSH_9.6\r\n").await;
        assert!(ssh.contains("(SSH-2.0-OpenSSH_9.6)"), "{ssh}");
        assert!(said_of(TLS_ALERT).await.contains("speaks TLS"));
        assert!(said_of(b"\0\0\0\x04\0\0\0\0\0").await.contains("speaks HTTP/2"));
        assert!(said_of(b"").await.contains("closes them"));
    }

    #[tokio::test]
    async fn an_address_may_have_brackets() {
        let listener = TcpListener::bind("[::1]:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(address.starts_with("[::1]:"));
        assert!(connect(&address).await.is_ok());
        assert!(connect("no-port").await.is_err());
    }
}
