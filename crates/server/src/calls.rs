//! Many small calls on one stream of a connection: [`Database.Calls`](Calls).
//!
//! ```text
//!   a message with calls ──► each begins ──► done at once ─────────────┐
//!                               │                                      ├──► a message with answers
//!                               ├──► waits for a write of the log ─────┤
//!                               └──► takes longer: a task of its own ──┘
//! ```
//!
//! A single gRPC request is an HTTP/2 stream with headers at both ends of both halves, which costs
//! more than a small read or write. Here only the messages remain, and calls that arrive together
//! are answered together.
//!
//! # Invariants
//! * A call runs the same methods as a single request, and counts as one.
//! * If the client does not take answers, no further calls are read.
//! * A stream that is asked to leave accepts no new calls, and ends once all calls are answered.

use std::collections::VecDeque;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use holm::Error;
use http::header::CONTENT_TYPE;
use http::{Extensions, HeaderMap};
use prost::Message;
use protocol::calls::{CALLS_BYTES_MAX, to_failure};
use protocol::error::to_status;
use protocol::v1::database_server::Database;
use protocol::v1::numbered_answer::Answer;
use protocol::v1::numbered_call::Call;
use protocol::v1::{
    CallsRequest, CallsResponse, GetResponse, LedShard, NotTaken, NumberedAnswer, NumberedCall,
};
use tokio::task::JoinHandle;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use crate::admission::{Permit, RETRY_AFTER};
use crate::connection::{First, first_poll};
use crate::connections::{InUse, Usage};
use crate::host::OpenCall;
use crate::http_call::{Dispatch, GRPC, Method, panicked};
use crate::identity::Caller;
use crate::message::{PREFIX_BYTES, Room, SMALL_ANSWER_BYTES, counted, frame, no_room};
use crate::observe::Operation;
use crate::route::{Served, elsewhere};

/// The method that opens a stream of calls.
pub(crate) const PATH: &str = "/holm.v1.Database/Calls";

/// Size in bytes after which a message takes no further answers.
const ANSWERS_BYTES: usize = 32 << 10;

/// Bytes of values that may wait on a stream without a reservation.
const QUEUED_BYTES: usize = 1 << 20;

/// An answer, the memory that is reserved for it, and the shard on another node that has given it.
pub(crate) type Full = (Answer, Option<Room>, Option<LedShard>);

pub(crate) type Answering = Pin<Box<dyn Future<Output = Full> + Send>>;

/// A stream of calls, polled by the task of its connection.
pub(crate) struct Calls {
    dispatch: Dispatch,
    connection: Arc<Usage>,
    /// Headers and extensions of the stream's request, which identify the caller.
    head: (HeaderMap, Extensions),
    requests: RecvStream,
    /// The beginning of an incomplete message.
    partial: BytesMut,
    answers: SendStream<Bytes>,
    running: FuturesUnordered<Running>,
    /// Answers that have not been sent.
    done: VecDeque<Done>,
    /// Of the first values since that was last empty, which need no spare memory.
    queued_bytes: usize,
    /// Held while there are calls, so that the connection is not closed as idle.
    in_use: Option<InUse>,
    /// True once no further calls are accepted.
    is_leaving: bool,
}

/// What has happened on streams of calls while they were polled.
#[derive(Default)]
pub(crate) struct Progress {
    /// Calls have arrived.
    pub(crate) is_heard: bool,
    /// Answers were passed to the connection, which still has to write them.
    pub(crate) has_answered: bool,
}

/// An answered call.
struct Done {
    answer: NumberedAnswer,
    room: Option<Room>,
    _open: OpenCall,
}

/// A call in progress.
struct Running {
    number: u64,
    at: At,
    open: Option<OpenCall>,
    /// Wakes the call when it is cancelled.
    waker: Option<Waker>,
}

/// Where a call is polled.
enum At {
    Here(Answering),
    /// On a task of its own.
    Apart(Apart),
    Cancelled,
}

/// A task that is aborted on drop.
struct Apart(JoinHandle<Full>);

impl Drop for Apart {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Calls {
    /// Opens a stream, unless another node has the whole database.
    pub(crate) fn open(
        dispatch: &Dispatch,
        request: http::Request<RecvStream>,
        mut reply: SendResponse<Bytes>,
        connection: &Arc<Usage>,
    ) -> Option<Calls> {
        let mut response = http::Response::new(());
        if let Served::Away(_) = &**dispatch.route.now() {
            let refused = elsewhere().into_http::<()>();
            // The client may have disconnected.
            let _ = reply.send_response(refused, true);
            return None;
        }
        response.headers_mut().insert(CONTENT_TYPE, GRPC);
        let (mut head, requests) = request.into_parts();
        match dispatch.host.users.identify(&head.headers, &head.extensions) {
            Ok(Caller::Anybody) => {}
            Ok(caller) => _ = head.extensions.insert(caller),
            Err(refusal) => {
                let _ = reply.send_response(refusal.into_http::<()>(), true);
                return None;
            }
        }
        let answers = reply.send_response(response, false).ok()?;
        // These headers are the same for all clients, and would be copied for each call.
        for name in ["te", "content-type", "user-agent", "grpc-accept-encoding"] {
            head.headers.remove(name);
        }
        Some(Calls {
            dispatch: dispatch.clone(),
            connection: connection.clone(),
            head: (head.headers, head.extensions),
            requests,
            partial: BytesMut::new(),
            answers,
            running: FuturesUnordered::new(),
            done: VecDeque::new(),
            queued_bytes: 0,
            in_use: None,
            is_leaving: false,
        })
    }

    /// Accepts no further calls; the stream ends once all calls are answered.
    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns `Ready` when the stream has ended. Records in `progress` what has happened.
    pub(crate) fn poll(&mut self, progress: &mut Progress, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            while let Poll::Ready(Some(done)) = self.running.poll_next_unpin(cx) {
                done.into_iter().for_each(|done| self.add_done(done));
            }
            if ready!(self.send(progress, cx)).is_none() {
                return Poll::Ready(());
            }
            if self.running.is_empty() {
                self.in_use = None;
            }
            let message = match self.poll_message(cx) {
                Poll::Ready(Some(message)) => message,
                Poll::Ready(None) => {
                    self.is_leaving = true;
                    break;
                }
                Poll::Pending => break,
            };
            progress.is_heard = true;
            match message {
                Ok(message) => self.begin(message, cx),
                Err(status) => return self.end(Some(&status)),
            }
        }
        if self.is_leaving && self.running.is_empty() { self.end(None) } else { Poll::Pending }
    }

    /// Returns the next message, or `None` after the last one.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<CallsRequest, Status>>> {
        loop {
            if let Some(message) = take_message(&mut self.partial) {
                return Poll::Ready(Some(message));
            }
            let data = match ready!(self.requests.poll_data(cx)) {
                Some(Ok(data)) => data,
                // The stream was reset or the connection broke, so the answers are not needed.
                Some(Err(_)) => {
                    self.running.clear();
                    return Poll::Ready(None);
                }
                None => return Poll::Ready(None),
            };
            let _ = self.requests.flow_control().release_capacity(data.len());
            self.partial.extend_from_slice(&data);
        }
    }

    /// Starts the calls of a message, and answers those that finish at once.
    fn begin(&mut self, message: CallsRequest, cx: &mut Context<'_>) {
        self.in_use.get_or_insert_with(|| InUse::new(&self.connection));
        let route = self.dispatch.route.now();
        // Otherwise the client opens another stream, with its next token.
        let is_current = self.dispatch.host.users.is_current(self.head.1.get::<Caller>());
        self.is_leaving |= matches!(&**route, Served::Away(_)) || !is_current;
        let mut begun = Vec::<(u64, _, _)>::with_capacity(message.calls.len());
        for NumberedCall { number, call } in message.calls {
            if let Some(Call::Cancel(_)) = call {
                begun.retain(|(other, ..)| *other != number);
                self.cancel(number);
                continue;
            }
            let open = self.dispatch.host.open_call();
            let at = match call {
                _ if self.is_leaving => Err(Answer::NotTaken(NotTaken {})),
                None => {
                    let what = "this server does not know the call: it is older than its client";
                    Err(Answer::Failure(to_failure(&Status::unimplemented(what))))
                }
                Some(call) => match (open.check(), &**route) {
                    (Err(busy), _) => {
                        self.dispatch.host.tell_refused(operation_of(&call), &to_status(&busy));
                        Err(failure_of(busy))
                    }
                    (Ok(()), Served::Here(here)) => {
                        Ok(answer(&here.service, call, self.head.clone()))
                    }
                    (Ok(()), Served::Split(split)) => {
                        Ok(answer(&split.gateway, call, self.head.clone()))
                    }
                    (Ok(()), Served::Away(_)) => Err(Answer::NotTaken(NotTaken {})),
                },
            };
            begun.push((number, at, open));
        }
        // Polled only after all were counted, so that each call sees how many run beside it.
        for (number, at, open) in begun {
            let (answer, room, shard) = match at.map(|call| first(call, cx)) {
                Ok(Ok(done)) => done,
                Ok(Err(at)) => {
                    let running = Running { number, at, open: Some(open), waker: None };
                    self.running.push(running);
                    continue;
                }
                Err(answer) => (answer, None, None),
            };
            let answer = NumberedAnswer { number, answer: Some(answer), shard };
            self.add_done(Done { answer, room, _open: open });
        }
    }

    /// Queues an answer. A value behind many others only stays if memory can be spared for it: one
    /// message may ask for gigabytes, and a slow client must not take all from the others.
    fn add_done(&mut self, mut done: Done) {
        if self.done.is_empty() {
            self.queued_bytes = 0;
        }
        if let Some(Answer::Get(GetResponse { value: Some(value), .. })) = &done.answer.answer
            && value.len() > SMALL_ANSWER_BYTES
            && done.room.is_none()
        {
            match self.room_for(value.len()) {
                Ok(room) => done.room = room.map(Room::new),
                Err(busy) => {
                    // The service has counted it as read, but its client sees a failure.
                    self.dispatch.host.tell_refused(Operation::Get, &to_status(&busy));
                    done.answer.answer = Some(failure_of(busy));
                }
            }
        }
        self.done.push_back(done);
    }

    /// Returns the reservation for a value that has to wait, if it needs one.
    fn room_for(&mut self, bytes: usize) -> Result<Option<Permit>, Error> {
        let semaphore = &self.dispatch.host.semaphores.response_bytes;
        if self.queued_bytes < QUEUED_BYTES {
            self.queued_bytes += bytes;
            return (self.queued_bytes > QUEUED_BYTES).then(|| semaphore.enter(bytes)).transpose();
        }
        semaphore.enter_if_spare(bytes).map(Some).ok_or_else(|| {
            let what = "too many large answers wait for this client: ask for fewer at once";
            Error::Busy { what: what.into(), retry_after: RETRY_AFTER }
        })
    }

    fn cancel(&mut self, number: u64) {
        let mut running = self.running.iter_mut();
        if let Some(call) = running.find(|call| call.number == number) {
            call.at = At::Cancelled;
            call.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Sends the answers, one message whenever the flow control window has room. Returns `None` if
    /// the client is gone.
    fn send(&mut self, progress: &mut Progress, cx: &mut Context<'_>) -> Poll<Option<()>> {
        while !self.done.is_empty() {
            self.answers.reserve_capacity(1);
            while self.answers.capacity() == 0 {
                match ready!(self.answers.poll_capacity(cx)) {
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => return Poll::Ready(None),
                }
            }
            let message = self.next_message();
            if self.answers.send_data(message, false).is_err() {
                return Poll::Ready(None);
            }
            progress.has_answered = true;
        }
        Poll::Ready(Some(()))
    }

    /// Packs answers into a message, and reserves memory for large ones.
    fn next_message(&mut self) -> Bytes {
        let (mut bytes, mut rooms) = (0, Vec::new());
        let mut answers = Vec::with_capacity(self.done.len());
        while bytes < ANSWERS_BYTES
            && let Some(Done { mut answer, room, _open }) = self.done.pop_front()
        {
            let len = answer.encoded_len();
            if len > SMALL_ANSWER_BYTES {
                let semaphore = &self.dispatch.host.semaphores.response_bytes;
                match room.map_or_else(|| semaphore.enter(len).map(Room::new), Ok) {
                    Ok(room) => rooms.push(room),
                    Err(busy) => {
                        let has_effect = matches!(answer.answer, Some(Answer::Execute(_)));
                        let status = no_room(&busy, has_effect);
                        answer.answer = Some(Answer::Failure(to_failure(&status)));
                    }
                }
            }
            bytes += answer.encoded_len();
            answers.push(answer);
        }
        counted(frame(&CallsResponse { answers }), rooms)
    }

    /// Ends the stream, with a status if it has failed.
    fn end(&mut self, failed: Option<&Status>) -> Poll<()> {
        let mut trailers = HeaderMap::new();
        // This fails only for invalid metadata, and there is none.
        let _ = failed.unwrap_or(&Status::new(Code::Ok, "")).add_header(&mut trailers);
        // The client may have disconnected.
        let _ = self.answers.send_trailers(trailers);
        Poll::Ready(())
    }
}

/// Passes a call to the method of the service. `head` identifies the caller.
pub(crate) fn answer<S: Database>(
    service: &Arc<S>,
    call: Call,
    head: (HeaderMap, Extensions),
) -> Answering {
    let it = service.clone();
    match call {
        Call::Begin(asked) => ask(it, asked, head, |it, asked| it.begin(asked), Answer::Begin),
        Call::Get(asked) => ask(it, asked, head, |it, asked| it.get(asked), Answer::Get),
        Call::BatchGet(asked) => {
            ask(it, asked, head, |it, asked| it.batch_get(asked), Answer::BatchGet)
        }
        Call::Commit(asked) => ask(it, asked, head, |it, asked| it.commit(asked), Answer::Commit),
        Call::Execute(asked) => {
            ask(it, asked, head, |it, asked| it.execute(asked), Answer::Execute)
        }
        Call::Cancel(_) => unreachable!("it is no call of the service"),
    }
}

fn operation_of(call: &Call) -> Operation {
    match call {
        Call::Begin(_) => Operation::Begin,
        Call::Get(_) => Operation::Get,
        Call::BatchGet(_) => Operation::BatchGet,
        Call::Commit(_) => Operation::Commit,
        Call::Execute(_) => Operation::Execute,
        Call::Cancel(_) => unreachable!("it is no call of the service"),
    }
}

fn ask<S: Database, Q: Send + 'static, A: 'static>(
    service: Arc<S>,
    asked: Q,
    (headers, extensions): (HeaderMap, Extensions),
    method: Method<S, Q, A>,
    wrap: fn(A) -> Answer,
) -> Answering {
    let request = Request::from_parts(MetadataMap::from_headers(headers), extensions, asked);
    Box::pin(async move {
        match method(&service, request).await {
            Ok(answer) => {
                let (_, answer, mut extensions) = answer.into_parts();
                (wrap(answer), extensions.remove::<Room>(), extensions.remove::<LedShard>())
            }
            Err(status) => (Answer::Failure(to_failure(&status)), None, None),
        }
    })
}

impl Future for Running {
    type Output = Option<Done>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Done>> {
        let (answer, room, shard) = match &mut self.at {
            At::Cancelled => return Poll::Ready(None),
            At::Here(call) => match guarded(call, cx) {
                Poll::Ready(done) => done,
                Poll::Pending => {
                    self.waker = Some(cx.waker().clone());
                    return Poll::Pending;
                }
            },
            At::Apart(Apart(task)) => match Pin::new(task).poll(cx) {
                Poll::Ready(done) => done.unwrap_or_else(|_| failed()),
                Poll::Pending => {
                    self.waker = Some(cx.waker().clone());
                    return Poll::Pending;
                }
            },
        };
        let _open = self.open.take().expect("it is polled until it is done");
        let answer = NumberedAnswer { number: self.number, answer: Some(answer), shard };
        Poll::Ready(Some(Done { answer, room, _open }))
    }
}

/// Polls a call for the first time. If it does not finish, returns where it continues.
fn first(mut call: Answering, cx: &mut Context<'_>) -> Result<Full, At> {
    match first_poll(|| guarded(&mut call, cx)) {
        First::Done(done) => Ok(done),
        First::Stays => Err(At::Here(call)),
        First::Leaves => Err(At::Apart(Apart(tokio::spawn(call)))),
    }
}

/// Polls a call, and turns a panic into an answer.
fn guarded(call: &mut Answering, cx: &mut Context<'_>) -> Poll<Full> {
    catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx)))
        .unwrap_or_else(|_| Poll::Ready(failed()))
}

/// Returns the answer of a call that has panicked.
fn failed() -> Full {
    (Answer::Failure(to_failure(&panicked())), None, None)
}

fn failure_of(error: Error) -> Answer {
    Answer::Failure(to_failure(&to_status(&error)))
}

/// Takes a complete message out of the received bytes, if there is one.
fn take_message(arrived: &mut BytesMut) -> Option<Result<CallsRequest, Status>> {
    let (prefix, rest) = arrived.split_first_chunk::<PREFIX_BYTES>()?;
    let [is_compressed, length @ ..] = *prefix;
    let len = u32::from_be_bytes(length) as usize;
    if is_compressed != 0 {
        return Some(Err(Status::unimplemented("the server takes no compressed messages")));
    }
    if len > CALLS_BYTES_MAX {
        return Some(Err(to_status(&Error::TooLarge {
            what: "message with calls".into(),
            bytes: len,
            limit: CALLS_BYTES_MAX,
            advice: "make large calls by themselves".into(),
        })));
    }
    if rest.len() < len {
        return None;
    }
    arrived.advance(PREFIX_BYTES);
    let message = CallsRequest::decode(arrived.split_to(len).freeze());
    Some(message.map_err(|error| Status::invalid_argument(format!("no message: {error}"))))
}
