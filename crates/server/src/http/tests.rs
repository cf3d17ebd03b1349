//! Hostile and slow clients.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use rustls::pki_types::pem::PemObject;
use tls::rustls;

use super::*;

struct Hello;

impl Pages for Hello {
    async fn page(&self, visit: &Visit<'_>) -> Option<Page> {
        let text = format!("hello {}", visit.query);
        (visit.path == "/hello").then(|| Page::text(StatusCode::OK, text))
    }
}

async fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, Arc::new(Hello), None, CONNECTIONS_MAX));
    address
}

/// Sends bytes and returns the response until the connection is closed.
async fn exchange(address: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The connection may be closed before all bytes are taken.
    let _ = stream.write_all(request).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8_lossy(&answer).into_owned()
}

const GET: &[u8] = b"GET /hello?x HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn pages_are_read_with_get_alone() {
    let address = start().await;
    let answer = exchange(address, GET).await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("hello x"), "{answer}");
    for (request, status) in [
        (&b"GET /other HTTP/1.0\r\n\r\n"[..], "404"),
        (b"POST /hello HTTP/1.1\r\nconnection: close\r\ncontent-length: 3\r\n\r\nabc", "405"),
        (b"OPTIONS /hello HTTP/1.0\r\n\r\n", "405"),
        // A probe gets to the pages, and these have none of that name.
        (b"OPTIONS /readyz HTTP/1.0\r\n\r\n", "404"),
        (b"nonsense\r\n\r\n", "400"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", "400"),
    ] {
        let answer = exchange(address, request).await;
        assert!(answer.split(' ').nth(1) == Some(status), "{status}: {answer}");
    }
}

#[tokio::test]
async fn a_head_without_an_end_is_cut_off() {
    let address = start().await;
    let endless = [&b"GET /hello HTTP/1.1\r\nx: "[..], &vec![b'x'; 10 * HEAD_BYTES_MAX]].concat();
    let answer = exchange(address, &endless).await;
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 431"), "{answer}");
    assert!(exchange(address, GET).await.ends_with("hello x"));
}

/// Time is simulated: it advances once all tasks wait.
#[tokio::test(start_paused = true)]
async fn whoever_says_nothing_has_to_go() {
    let address = start().await;
    let begun = tokio::time::Instant::now();
    assert_eq!(exchange(address, b"GET /hello HTTP/1.1\r\nx").await, "");
    assert!(begun.elapsed() <= CONNECTION_TIME_MAX + Duration::from_secs(1));
}

/// A collector that asked each second lost a sample each minute.
#[tokio::test]
async fn a_connection_that_is_kept_is_told_of_its_end() {
    let mut stream = TcpStream::connect(start().await).await.unwrap();
    for _ in 0..CONNECTION_TIME_MAX.as_secs() {
        stream.write_all(b"GET /hello?x HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"hello x") {
            answer.push(stream.read_u8().await.unwrap());
        }
        if String::from_utf8(answer).unwrap().contains("connection: close") {
            return;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
    }
    panic!("no answer was the last");
}

#[tokio::test]
async fn idle_connections_keep_no_probe_out() {
    let address = start().await;
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // A response means that the connection was accepted.
        stream.write_all(b"GET /hello HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        stream.read_exact(&mut [0; 12]).await.unwrap();
        idle.push(stream);
    }
    assert!(exchange(address, GET).await.ends_with("hello x"));
    for (stream, is_open) in idle.iter_mut().zip([false, true]) {
        let (_, mut rest) = (stream.write_all(GET).await, Vec::new());
        let _ = stream.read_to_end(&mut rest).await;
        assert_eq!(String::from_utf8_lossy(&rest).contains("HTTP/1.1 200"), is_open);
    }
}

#[tokio::test]
async fn the_same_port_speaks_https_if_there_are_certificates() {
    let folder = std::env::temp_dir().join(format!("holm-admin-certs-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    tls::create_authority(&folder).unwrap();
    tls::create_node(&folder, &["localhost".into()]).unwrap();
    let certs = Arc::new(NodeCerts::open(&folder).unwrap());
    let mut roots = rustls::RootCertStore::empty();
    let authority = std::fs::read(folder.join("ca.crt")).unwrap();
    let authority = rustls::pki_types::CertificateDer::from_pem_slice(&authority).unwrap();
    roots.add(authority).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, Arc::new(Hello), Some(certs), CONNECTIONS_MAX));

    assert!(exchange(address, GET).await.ends_with("hello x"), "probes need no certificate");
    #[expect(deprecated, reason = "the other providers need more than a C compiler")]
    let config = rustls::ClientConfig::builder();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let name = rustls::pki_types::ServerName::try_from("localhost").unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(name, stream).await.unwrap();
    stream.write_all(GET).await.unwrap();
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer).await;
    assert!(answer.ends_with("hello x"), "{answer}");
    std::fs::remove_dir_all(folder).unwrap();
}
