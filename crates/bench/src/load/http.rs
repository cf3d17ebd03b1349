//! gRPC calls on one HTTP/2 connection, without a framework. Clients share the machine with the
//! measured server, and the extras of the usual libraries (a queue, a task that drains it,
//! reconnecting, balancing, metadata) cost more than a small call costs any of the servers.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use http::{HeaderMap, HeaderValue, Method, Request, Version, header};
use prost::Message;
use protocol::calls::Calls;
use tls::NodeCerts;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::{Code, Status};

use crate::store::Result;

/// Bytes that may be in flight on a connection before the receiver acknowledges them.
const WINDOW_BYTES: u32 = 4 << 20;

/// The prefix of each message: a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// An HTTP/2 connection that many clients share.
#[derive(Clone)]
pub(crate) struct Http {
    sender: SendRequest<Bytes>,
    host: Authority,
}

/// The messages of a response, and then the status of the call.
pub(crate) struct Answers {
    stream: RecvStream,
    headers: HeaderMap,
    buffer: BytesMut,
}

impl Http {
    /// Opens a connection, with TLS if there are certificates.
    pub(crate) async fn open(host: &str, certs: Option<&NodeCerts>) -> Result<Http> {
        let stream = TcpStream::connect(host).await?;
        stream.set_nodelay(true)?;
        let Some(certs) = certs else { return Http::over(host, stream).await };
        let mut config = ClientConfig::clone(&certs.client());
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = ServerName::try_from(host.rsplit_once(':').map_or(host, |(name, _)| name));
        let stream = TlsConnector::from(Arc::new(config)).connect(name?.to_owned(), stream).await?;
        Http::over(host, stream).await
    }

    async fn over(
        host: &str,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Http> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(stream).await?;
        // The task ends with the last sender, or with the server; pending calls then fail.
        tokio::spawn(connection);
        Ok(Http { sender, host: host.parse()? })
    }

    /// Calls a method that returns one message.
    pub(crate) async fn call<A: Message + Default>(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<std::result::Result<A, Status>> {
        let mut answers = self.ask(path, request).await?;
        let answer = answers.next().await?;
        // The status has nearly always arrived with the message.
        let end = answers.end().await?;
        Ok(end.and_then(|()| answer.ok_or_else(|| Status::internal("no answer"))))
    }

    /// Calls a method that returns any number of messages.
    pub(crate) async fn ask(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Answers> {
        let (answer, mut sending) = self.begin(path).await?;
        sending.send_data(frame(request), true)?;
        Answers::of(answer).await
    }

    /// Calls a method with a stream of requests, which stays open as long as what is returned
    /// first.
    pub(crate) async fn open_stream(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<(SendStream<Bytes>, Answers)> {
        let (answer, mut sending) = self.begin(path).await?;
        sending.send_data(frame(request), false)?;
        Ok((sending, Answers::of(answer).await?))
    }

    /// Opens a stream of many small calls, which ends with the connection or with [`Calls::end`].
    pub(crate) async fn open_calls(&mut self, path: &'static str) -> Result<Calls> {
        let (answer, mut sending) = self.begin(path).await?;
        let mut answers = Answers::of(answer).await?;
        let calls = Calls::default();
        let (asked, answered) = (calls.clone(), calls.clone());
        tokio::spawn(async move {
            while let Some(request) = poll_fn(|cx| asked.poll_next_request(cx)).await
                && sending.send_data(frame(&request), false).is_ok()
            {}
            // The server ends its side then. If it has gone, there is nothing to end.
            let _ = sending.send_data(Bytes::new(), true);
        });
        tokio::spawn(async move {
            while let Ok(Some(response)) = answers.next().await {
                answered.answered(response);
            }
            answered.end();
        });
        Ok(calls)
    }

    async fn begin(&mut self, path: &'static str) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let mut uri = http::uri::Parts::default();
        (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(self.host.clone()));
        uri.path_and_query = Some(PathAndQuery::from_static(path));
        let mut head = Request::new(());
        *head.method_mut() = Method::POST;
        *head.version_mut() = Version::HTTP_2;
        *head.uri_mut() = Uri::from_parts(uri)?;
        let headers = head.headers_mut();
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        poll_fn(|cx| self.sender.poll_ready(cx)).await?;
        Ok(self.sender.send_request(head, false)?)
    }
}

/// Encodes a message with its prefix.
fn frame(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut data = BytesMut::with_capacity(PREFIX_BYTES + len);
    data.put_u8(0);
    data.put_u32(len as u32);
    message.encode_raw(&mut data);
    data.freeze()
}

impl Answers {
    async fn of(answer: ResponseFuture) -> Result<Answers> {
        let (head, stream) = answer.await?.into_parts();
        Ok(Answers { stream, headers: head.headers, buffer: BytesMut::new() })
    }

    /// Returns the next message; `None` after the last.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> Result<Option<A>> {
        loop {
            if self.buffer.len() >= PREFIX_BYTES {
                let len = (&self.buffer[1..]).get_u32() as usize;
                if self.buffer.len() >= PREFIX_BYTES + len {
                    self.buffer.advance(PREFIX_BYTES);
                    return Ok(Some(A::decode(self.buffer.split_to(len).freeze())?));
                }
            }
            let Some(data) = self.stream.data().await else { return Ok(None) };
            let data = data?;
            self.stream.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }

    /// Returns the status of the call. A response without messages has it in its headers.
    pub(crate) async fn end(&mut self) -> Result<std::result::Result<(), Status>> {
        while let Some(rest) = self.stream.data().await {
            self.stream.flow_control().release_capacity(rest?.len())?;
        }
        let trailers = self.stream.trailers().await?;
        let status = Status::from_header_map(trailers.as_ref().unwrap_or(&self.headers));
        Ok(match status {
            Some(status) if status.code() == Code::Ok => Ok(()),
            status => Err(status.unwrap_or_else(|| Status::unknown("the answer has no end"))),
        })
    }
}
