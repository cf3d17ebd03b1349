//! gRPC over HTTP/2.
//!
//! ```text
//!   small reads and writes    on the task of their connection: answers are written together
//!   everything else           a task each, through the services of the gRPC library
//! ```
//!
//! Most requests are one small message, and get one back. The library is made for streams, and
//! costs more for such a request than the database does.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use h2::server::SendResponse;
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::blanked::Blanked;
use crate::connection::{PATIENCE, Peer, answer, is_grpc};
use crate::proto::etcdserverpb::kv_server::Kv;
use crate::proto::etcdserverpb::{PutRequest, RangeRequest};
use crate::refusal;
use crate::services::Api;
use crate::view::only_reads;

/// Calls on one connection at once: each watch, each lease that is kept alive, and each client that
/// waits for a lock is one.
const STREAMS_MAX: u32 = 1 << 20;

/// Flow control windows, in bytes: of a request, and of all of a connection.
const REQUEST_AHEAD_BYTES: u32 = 1 << 20;
const CONNECTION_AHEAD_BYTES: u32 = 8 << 20;

/// Bytes of an answer that may wait for their client.
const SEND_BUFFER_BYTES: usize = 1 << 20;

/// Calls that a client may give up before they have begun. More end the connection.
const RESETS_MAX: usize = 10_000;

/// Unread short frames, each counted as 256 bytes, at which the HTTP/2 library ends a connection.
/// The window of a stream has to stop a burst of renewals or new watches before that.
const SHORT_FRAMES_BYTES: usize = REQUEST_AHEAD_BYTES as usize / FRAME_BYTES * 256;

/// Length of a request or an answer from which on it counts as large.
const LARGE_BYTES: usize = 64 << 10;

/// How often a silent client is asked whether it is there. It has as long for the answer.
const PING_EVERY: Duration = Duration::from_secs(30);

/// Length of a request, at most: one and a half megabytes for its keys and values, and some more.
pub(crate) const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Bytes before each message of a gRPC stream: whether it is compressed, and its length.
pub(crate) const FRAME_BYTES: usize = 5;

pub(crate) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

pub(crate) const NO_COMPRESSION: &str = "turn compression off: requests with it are not read here";

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Serves a connection until it ends.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    api: Api,
    peer: Peer,
) {
    let mut http = h2::server::Builder::new();
    http.max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(REQUEST_AHEAD_BYTES)
        .initial_connection_window_size(CONNECTION_AHEAD_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        // A client may give up many calls at once, which must not end the others.
        .max_pending_accept_reset_streams(RESETS_MAX)
        .data_frame_budget(SHORT_FRAMES_BYTES);
    let handshake = http.handshake::<_, Bytes>(Blanked::new(stream));
    let Ok(Ok(mut http)) = timeout(PATIENCE, handshake).await else { return };
    let mut pings = http.ping_pong().map(Pings::new);
    let mut calls: FuturesUnordered<Call> = FuturesUnordered::new();
    let mut arrived = Vec::new();
    let served = poll_fn(|cx| {
        loop {
            let mut has_answered = false;
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(cx) {
                has_answered = true;
            }
            while let Poll::Ready(accepted) = http.poll_accept(cx) {
                let Some(Ok((mut request, reply))) = accepted else { return Poll::Ready(()) };
                request.extensions_mut().insert(peer.clone());
                arrived.push((request, reply));
            }
            // Polled after all that has arrived was read, so that the answers are written together.
            for (request, reply) in arrived.drain(..) {
                let Some(mut call) = begin(&api, request, reply) else { continue };
                match call.as_mut().poll(cx) {
                    Poll::Ready(()) => has_answered = true,
                    Poll::Pending => calls.push(call),
                }
            }
            if !has_answered {
                break;
            }
        }
        pings.as_mut().map_or(Poll::Pending, |pings| pings.poll(cx))
    });
    served.await;
}

/// Begins a call. Returns it if it is to be polled by its connection.
fn begin(api: &Api, request: Request<RecvStream>, reply: SendResponse<Bytes>) -> Option<Call> {
    let is_grpc = is_grpc(request.headers());
    match request.uri().path() {
        "/etcdserverpb.KV/Range" if is_grpc => {
            let is_long = |asked: &RangeRequest| !asked.range_end.is_empty();
            Some(unary(api, request, reply, |api, asked| api.range(asked), is_long))
        }
        "/etcdserverpb.KV/Put" if is_grpc => {
            Some(unary(api, request, reply, |api, asked| api.put(asked), |_: &PutRequest| false))
        }
        "/etcdserverpb.KV/Txn" if is_grpc => {
            // Ranges may be long.
            Some(unary(api, request, reply, |api, asked| api.txn(asked), only_reads))
        }
        _ => {
            tokio::spawn(serve_any(api.clone(), request, reply));
            None
        }
    }
}

type Method<M, A> =
    for<'a> fn(&'a Api, tonic::Request<M>) -> BoxFuture<'a, Result<tonic::Response<A>, Status>>;

/// Makes a call of a method with one message.
fn unary<M: Message + Default + 'static, A: Message + 'static>(
    api: &Api,
    request: Request<RecvStream>,
    mut reply: SendResponse<Bytes>,
    method: Method<M, A>,
    is_long: fn(&M) -> bool,
) -> Call {
    let api = api.clone();
    Box::pin(async move {
        let (asked, room) = match receive::<M>(&api, request).await {
            Ok(received) => received,
            Err(status) => return refuse(reply, status),
        };
        let is_long = is_long(asked.get_ref());
        let call = async move {
            let _room = room;
            let answer = tokio::select! {
                biased;
                answer = method(&api, asked) => answer,
                // The client gives up.
                _ = poll_fn(|cx| reply.poll_reset(cx)) => return,
            };
            send_answer(reply, answer);
        };
        match is_long {
            // It must not hold up the others of its connection.
            true => drop(tokio::spawn(call)),
            false => call.await,
        }
    })
}

/// Refuses a message that is too long, in the words of etcd's gRPC library.
pub(crate) fn check_length(len: usize) -> Result<(), Status> {
    match len > REQUEST_BYTES_MAX {
        true => Err(Status::resource_exhausted(format!(
            "grpc: received message larger than max ({len} vs. {REQUEST_BYTES_MAX})"
        ))),
        false => Ok(()),
    }
}

/// Takes the room for a request of so many bytes, if it is a large one.
pub(crate) fn room_for(api: &Api, len: usize) -> Result<Option<OwnedSemaphorePermit>, Status> {
    let enter = || api.request_kb.clone().try_acquire_many_owned((len >> 10) as u32);
    (len > LARGE_BYTES).then(enter).transpose().map_err(|_| refusal::TOO_MANY_REQUESTS.into())
}

/// Receives the message of a call that has one. A large one is refused if there is no room for it.
async fn receive<M: Message + Default>(
    api: &Api,
    request: Request<RecvStream>,
) -> Result<(tonic::Request<M>, Option<OwnedSemaphorePermit>), Status> {
    api.contact.admit(request.headers())?;
    let (head, mut body) = request.into_parts();
    let (mut bytes, mut room) = (BytesMut::new(), None);
    let message = loop {
        if let Some(head) = bytes.first_chunk::<FRAME_BYTES>() {
            let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
            check_length(len)?;
            if head[0] != 0 {
                return Err(Status::unimplemented(NO_COMPRESSION));
            }
            if room.is_none() {
                // If it waited, what has come of it would fill the window of its connection, and
                // those that have room would never get their rest.
                room = room_for(api, len)?;
            }
            if bytes.len() >= FRAME_BYTES + len {
                bytes.advance(FRAME_BYTES);
                break bytes.split_to(len).freeze();
            }
        }
        let data = match room {
            None => body.data().await,
            Some(_) => timeout(PATIENCE, body.data())
                .await
                .map_err(|_| Status::deadline_exceeded("the rest of the request has not come"))?,
        };
        let Some(data) = data else {
            return Err(Status::internal("the request has no message"));
        };
        let data = data.map_err(|error| Status::cancelled(error.to_string()))?;
        // Fails only if the stream is over.
        let _ = body.flow_control().release_capacity(data.len());
        bytes.extend_from_slice(&data);
    };
    let message = M::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    let metadata = MetadataMap::from_headers(head.headers);
    Ok((tonic::Request::from_parts(metadata, head.extensions, message), room))
}

/// Appends a message as gRPC sends it.
fn put_frame(frames: &mut BytesMut, message: &impl Message) {
    let len = message.encoded_len();
    frames.reserve(FRAME_BYTES + len);
    frames.put_u8(0);
    frames.put_u32(len as u32);
    message.encode_raw(frames);
}

fn send_answer<M: Message>(
    mut reply: SendResponse<Bytes>,
    answer: Result<tonic::Response<M>, Status>,
) {
    let message = match answer {
        Ok(answer) => answer.into_inner(),
        Err(status) => return refuse(reply, status),
    };
    let mut frame = BytesMut::new();
    put_frame(&mut frame, &message);
    let mut response = Response::new(());
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    // Errors are those of clients that have left.
    let Ok(mut stream) = reply.send_response(response, false) else { return };
    let end = |mut stream: SendStream<Bytes>| {
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let _ = stream.send_trailers(trailers);
    };
    let frame = frame.freeze();
    if frame.len() > LARGE_BYTES {
        tokio::spawn(async move {
            if send(&mut stream, frame).await {
                end(stream);
            }
        });
    } else if stream.send_data(frame, false).is_ok() {
        end(stream);
    }
}

fn refuse(mut reply: SendResponse<Bytes>, status: Status) {
    let _ = reply.send_response(status.into_http::<()>(), true);
}

/// Serves a call of any kind.
async fn serve_any(api: Api, request: Request<RecvStream>, mut reply: SendResponse<Bytes>) {
    let request = request.map(|stream| Body::new(Received(stream)));
    let response = tokio::select! {
        response = answer(&api, request) => response,
        // The client gives up.
        _ = poll_fn(|cx| reply.poll_reset(cx)) => return,
    };
    let (head, mut body) = response.into_parts();
    let is_all = body.is_end_stream();
    let sent = reply.send_response(Response::from_parts(head, ()), is_all);
    let Ok(mut stream) = sent else { return };
    if is_all {
        return;
    }
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return,
        };
        let is_sent = match frame.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => send(&mut stream, data).await,
            Some(Ok(Err(frame))) => {
                let _ = stream.send_trailers(frame.into_trailers().unwrap_or_default());
                false
            }
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                false
            }
            None => {
                let _ = stream.send_data(Bytes::new(), true);
                false
            }
        };
        if !is_sent {
            return;
        }
    }
}

/// Sends data as the client takes it; returns false if the client is gone.
async fn send(stream: &mut SendStream<Bytes>, mut data: Bytes) -> bool {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        let Some(Ok(room)) = poll_fn(|cx| stream.poll_capacity(cx)).await else { return false };
        let part = data.split_to(room.min(data.len()));
        if stream.send_data(part, false).is_err() {
            return false;
        }
    }
    true
}

/// The body of a request.
struct Received(RecvStream);

impl http_body::Body for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let data = ready!(self.0.poll_data(cx)).map(|data| {
            let data = data?;
            let _ = self.0.flow_control().release_capacity(data.len());
            Ok(Frame::data(data))
        });
        Poll::Ready(data)
    }
}

/// Finds out whether a silent client is still there.
struct Pings {
    pings: PingPong,
    ticks: Interval,
    is_asked: bool,
}

impl Pings {
    fn new(pings: PingPong) -> Pings {
        let mut ticks = interval(PING_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Pings { pings, ticks, is_asked: false }
    }

    /// Returns `Ready` if the client has not answered.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_asked && self.pings.poll_pong(cx).is_ready() {
            self.is_asked = false;
        }
        while self.ticks.poll_tick(cx).is_ready() {
            if self.is_asked || self.pings.send_ping(Ping::opaque()).is_err() {
                return Poll::Ready(());
            }
            self.is_asked = true;
        }
        Poll::Pending
    }
}
