//! Memory accounting for requests and answers.
//!
//! ```text
//!   a message      | 0 | length: 4 bytes | keys, values …
//!                        └─ known before the rest arrives: memory is reserved, or the call refused
//!   an answer      passed to the connection ──► waits for the client ──► sent
//!                  └────────────── counted until its bytes are freed ───┘
//! ```
//!
//! * A large message is only received if there is memory for all of it, so that every started call
//!   can finish, however many arrive at once.
//! * A client that stops sending loses its reservation.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use holm::Error;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;
use prost::Message;
use protocol::MESSAGE_BYTES_MAX;
use protocol::error::to_status;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;

use crate::admission::Permit;
use crate::host::Host;
use crate::long_request::Arrival;
use crate::observe::Operation;

/// Length of the prefix of each message: a compression flag, and the length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Answers up to this size in bytes are not counted, because the limit on calls bounds their
/// number.
pub(crate) const SMALL_ANSWER_BYTES: usize = 1 << 10;

/// The gRPC status of a call, and its value for success.
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const OK: HeaderValue = HeaderValue::from_static("0");

/// A request message that is being received.
pub(crate) struct RequestBody {
    stream: RecvStream,
    /// Data that was peeked at and is still to be read.
    ahead: Option<Result<Bytes, h2::Error>>,
    host: Arc<Host>,
    /// The operation, if known, to count the call if it is rejected.
    pub(crate) operation: Option<Operation>,
    prefix: [u8; PREFIX_BYTES],
    /// Number of prefix bytes received.
    prefix_len: usize,
    /// The reservation for a large message.
    room: Option<Permit>,
    /// Notices the end of a long message.
    pub(crate) arrival: Arrival,
    /// The last part of a long message, while the call yields.
    last: Option<Bytes>,
    /// Set while the rest of the message is missing.
    waiting: Option<Waiting>,
}

struct Waiting {
    until: Pin<Box<Sleep>>,
    _pass: Permit,
}

impl RequestBody {
    pub(crate) fn new(stream: RecvStream, host: Arc<Host>) -> RequestBody {
        RequestBody {
            stream,
            ahead: None,
            host,
            operation: None,
            prefix: [0; PREFIX_BYTES],
            prefix_len: 0,
            room: None,
            arrival: Arrival::default(),
            last: None,
            waiting: None,
        }
    }

    /// Returns the message if it has arrived completely, in one piece and uncompressed. It can be
    /// read again afterwards.
    pub(crate) fn whole(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        if let Poll::Ready(data) = self.poll_data(cx) {
            self.ahead = data;
        }
        let Some(Ok(data)) = &self.ahead else { return None };
        let (prefix, message) = data.split_first_chunk::<PREFIX_BYTES>()?;
        let [is_compressed, length @ ..] = *prefix;
        let is_whole = message.len() == u32::from_be_bytes(length) as usize;
        (is_compressed == 0 && is_whole && self.stream.is_end_stream())
            .then(|| data.slice(PREFIX_BYTES..))
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if let Some(data) = self.ahead.take() {
            return Poll::Ready(Some(data));
        }
        let data = ready!(self.stream.poll_data(cx));
        if let Some(Ok(data)) = &data {
            // The memory is counted here, so the flow control window need not limit it as well.
            let _ = self.stream.flow_control().release_capacity(data.len());
        }
        Poll::Ready(data)
    }

    /// Reserves memory for a message once its length is known.
    fn look_at(&mut self, data: &[u8]) -> Result<(), Error> {
        if self.prefix_len == PREFIX_BYTES {
            return Ok(());
        }
        let new = data.len().min(PREFIX_BYTES - self.prefix_len);
        self.prefix[self.prefix_len..][..new].copy_from_slice(&data[..new]);
        self.prefix_len += new;
        if self.prefix_len < PREFIX_BYTES {
            return Ok(());
        }
        let [_, length @ ..] = self.prefix;
        let bytes = u32::from_be_bytes(length) as usize;
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Error::TooLarge {
                what: "request".into(),
                bytes,
                limit: MESSAGE_BYTES_MAX,
                advice: "make several of it".into(),
            });
        }
        if bytes > self.host.limits.small_message_bytes {
            self.room = Some(self.host.semaphores.request_bytes.enter(bytes)?);
        }
        // The end of the prefix is counted with this data.
        self.arrival.expect(new + bytes);
        Ok(())
    }

    /// Counts the call as rejected.
    fn refuse(&self, status: Status) -> Status {
        if let Some(operation) = self.operation {
            self.host.tell_refused(operation, &status);
        }
        status
    }

    /// Waits for the rest of a message, with a time limit.
    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let waiting = match &mut self.waiting {
            Some(waiting) => waiting,
            none => {
                let pass = match self.host.semaphores.requests.enter(1) {
                    Ok(pass) => pass,
                    Err(busy) => return Poll::Ready(to_status(&busy)),
                };
                let until = Box::pin(tokio::time::sleep(self.host.limits.patience));
                none.insert(Waiting { until, _pass: pass })
            }
        };
        ready!(waiting.until.as_mut().poll(cx));
        Poll::Ready(Status::deadline_exceeded("the rest of the request did not arrive"))
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(last) = self.last.take() {
            return Poll::Ready(Some(Ok(Frame::data(last))));
        }
        let Poll::Ready(data) = self.poll_data(cx) else {
            return self.wait(cx).map(|status| Some(Err(self.refuse(status))));
        };
        self.waiting = None;
        let Some(data) = data else { return Poll::Ready(None) };
        let data = data.map_err(|error| Status::from_error(Box::new(error)))?;
        self.look_at(&data).map_err(|error| self.refuse(to_status(&error)))?;
        if self.arrival.add(data.len()) {
            self.last = Some(data);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.ahead.is_none() && self.last.is_none() && self.stream.is_end_stream()
    }
}

/// Memory reserved for an answer before the call runs, because a committed transaction cannot be
/// rejected afterwards.
#[derive(Clone)]
pub(crate) struct Room {
    _pass: Arc<Permit>,
}

impl Room {
    pub(crate) fn new(pass: Permit) -> Room {
        Room { _pass: Arc::new(pass) }
    }
}

/// Returns the status of a call for whose answer there is no memory. If another node has answered
/// a call that does something, the status must not say that nothing has happened: the client asks
/// again, and gets the same answer.
pub(crate) fn no_room(busy: &Error, has_effect: bool) -> Status {
    match has_effect {
        true => Status::unavailable(format!("the call is done, ask again for its answer: {busy}")),
        false => to_status(busy),
    }
}

/// The longest message whose buffer a stream may use again, in bytes.
const KEPT_BUFFER_BYTES: usize = 64 << 10;

/// An answer that is being sent.
pub(crate) struct ResponseBody {
    rest: Rest,
    room: Option<Room>,
    host: Arc<Host>,
    /// True if the call has done something.
    has_effect: bool,
    /// The last message, if it was long. The gRPC library would use its buffer for all later ones,
    /// as long as a watch lasts. While that is shared it takes a new one.
    last: Option<Bytes>,
}

/// The rest of an answer.
enum Rest {
    /// The body of a generated service.
    Body(Body),
    /// One message, then the status.
    Message(Bytes),
    /// The status.
    End,
    Nothing,
}

/// Bytes that count as used until the connection has sent them.
struct Counted {
    data: Bytes,
    _rooms: Vec<Room>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Ties reservations to data, so that they are released together.
pub(crate) fn counted(data: Bytes, rooms: Vec<Room>) -> Bytes {
    if rooms.is_empty() { data } else { Bytes::from_owner(Counted { data, _rooms: rooms }) }
}

/// Encodes a message with its prefix.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut data = BytesMut::with_capacity(PREFIX_BYTES + len);
    data.put_u8(0);
    // Answers are limited to far less than 4 GiB.
    data.put_u32(len as u32);
    message.encode_raw(&mut data);
    data.freeze()
}

impl ResponseBody {
    pub(crate) fn new(body: Body, room: Option<Room>, host: Arc<Host>) -> ResponseBody {
        ResponseBody { rest: Rest::Body(body), room, host, has_effect: false, last: None }
    }

    /// Returns the answer of an operation.
    pub(crate) fn of(self, operation: Option<Operation>) -> ResponseBody {
        let has_effect = operation.is_some_and(Operation::has_effect);
        ResponseBody { has_effect, ..self }
    }

    /// Returns an answer of one message.
    pub(crate) fn whole(
        message: &impl Message,
        room: Option<Room>,
        host: Arc<Host>,
    ) -> ResponseBody {
        // Whatever has an effect has a room.
        ResponseBody {
            rest: Rest::Message(frame(message)),
            room,
            host,
            has_effect: false,
            last: None,
        }
    }

    fn count(&mut self, data: Bytes) -> Frame<Bytes> {
        self.last = (data.len() > KEPT_BUFFER_BYTES).then(|| data.clone());
        if data.len() <= SMALL_ANSWER_BYTES {
            return Frame::data(data);
        }
        let room = match &self.room {
            Some(room) => Ok(room.clone()),
            None => self.host.semaphores.response_bytes.enter(data.len()).map(Room::new),
        };
        match room {
            Ok(room) => Frame::data(counted(data, vec![room])),
            Err(busy) => {
                self.rest = Rest::Nothing;
                let mut trailers = HeaderMap::new();
                // This fails only for invalid metadata, and there is none.
                let _ = no_room(&busy, self.has_effect).add_header(&mut trailers);
                Frame::trailers(trailers)
            }
        }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match std::mem::replace(&mut self.rest, Rest::Nothing) {
            Rest::Body(mut body) => {
                let frame = Pin::new(&mut body).poll_frame(cx);
                self.rest = Rest::Body(body);
                match ready!(frame) {
                    Some(frame) => frame?,
                    None => return Poll::Ready(None),
                }
            }
            Rest::Message(data) => {
                self.rest = Rest::End;
                Frame::data(data)
            }
            Rest::End => Frame::trailers(HeaderMap::from_iter([(GRPC_STATUS, OK)])),
            Rest::Nothing => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(match frame.into_data() {
            Ok(data) => self.count(data),
            Err(frame) => frame,
        })))
    }

    fn is_end_stream(&self) -> bool {
        match &self.rest {
            Rest::Body(body) => body.is_end_stream(),
            Rest::Message(_) | Rest::End => false,
            Rest::Nothing => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};
    use protocol::codec::Fitted;
    use protocol::error::kind_of;
    use protocol::v1::Write;
    use protocol::v1::error::Kind;
    use tonic::Code;
    use tonic::codec::EncodeBody;

    use super::*;
    use crate::ServerOptions;
    use crate::health::Health;

    /// Fifty idle watches kept 800 MB after one commit of 16 MiB.
    #[tokio::test]
    async fn a_stream_does_not_keep_the_buffer_of_a_long_message() {
        let (host, _gone) = Host::new(
            &ServerOptions::new(),
            Default::default(),
            String::new(),
            Arc::new(Health::new()),
        );
        let write = |len| Ok(Write { key: vec![1; len].into(), value: Some("1".into()) });
        let messages = tokio_stream::iter([1 << 20, 1].map(write));
        let encoded = EncodeBody::new_client(Fitted::<_, Write>::default(), messages, None, None);
        let mut body = ResponseBody::new(Body::new(encoded), None, host);
        let mut next = async || body.frame().await.unwrap().unwrap().into_data().unwrap();
        drop(next().await);
        let short = next().await;
        assert!(body.last.is_none());
        drop(body);
        assert!(!short.try_into_mut().unwrap().try_reclaim(KEPT_BUFFER_BYTES));
    }

    /// A node that has passed a call on learns how large the answer is once that is there.
    #[tokio::test]
    async fn an_answer_without_memory_denies_no_commit() {
        let mut options = ServerOptions::new();
        options.limits.response_bytes = 0;
        let (host, _gone) =
            Host::new(&options, Default::default(), String::new(), Arc::new(Health::new()));
        let refused = async |operation| {
            let body = Body::new(Full::new(Bytes::from(vec![0; 2 * SMALL_ANSWER_BYTES])));
            let body = ResponseBody::new(body, None, host.clone()).of(Some(operation));
            let answer = body.collect().await.unwrap();
            Status::from_header_map(answer.trailers().unwrap()).unwrap()
        };
        let read = refused(Operation::BatchGet).await;
        assert!(matches!(kind_of(&read), Some(Kind::Busy(_))), "{read:?}");
        for operation in [Operation::Execute, Operation::LockKeys] {
            let unknown = refused(operation).await;
            assert_eq!((unknown.code(), kind_of(&unknown)), (Code::Unavailable, None));
        }
    }
}
