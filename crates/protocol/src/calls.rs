//! The client's half of a stream of small calls: matches answers to callers.
//!
//! ```text
//!   caller ── ask ──►┐                                      ┌──► next_request ──► stream
//!   caller ── ask ──►┼── Calls: calls to send, callers ─────┤
//!   caller ◄─────────┘                                      └──◄ answered ◄────── stream
//! ```
//!
//! Calls that arrive while a message is being sent are sent together in the next one, without a
//! timer.
//!
//! # Invariants
//! * Every caller gets an answer, or an error when the stream ends.
//! * If a caller drops its future, the call is cancelled.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use prost::Message;
use tonic::{Code, Status};

use crate::v1::numbered_answer::Answer;
use crate::v1::numbered_call::Call;
use crate::v1::{
    self, CallsRequest, CallsResponse, CancelRequest, Failure, NumberedAnswer, NumberedCall,
};

/// Maximum size of a message on a stream of calls, in bytes. A larger call must be a single
/// request.
pub const CALLS_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a call for which the stream is worthwhile, in bytes: a few of them fit into a
/// message.
const SMALL_CALL_BYTES_MAX: usize = 16 << 10;

/// Maximum overhead of a call in a message, in bytes: its number, and two tags with lengths.
const CALL_HEAD_BYTES: usize = 24;

/// A request that can be sent on a stream of calls.
pub trait Small: Message + Sized {
    /// The response message of its method.
    type Answer: Message + Default;

    /// The path of its method.
    const PATH: &'static str;

    /// Converts the request to a call on a stream. Use it if the request
    /// [`is_small`](Small::is_small).
    fn into_call(self) -> Call;

    /// Returns the answer, if it belongs to this method.
    fn answer_in(answer: Answer) -> Option<Self::Answer>;

    /// Returns true if the request is too small to delay other calls on a stream.
    fn is_small(&self) -> bool {
        self.encoded_len() <= SMALL_CALL_BYTES_MAX
    }
}

macro_rules! small {
    ($($method:ident $request:ident $answer:ident),* $(,)?) => {
        $(impl Small for v1::$request {
            type Answer = v1::$answer;

            const PATH: &'static str = concat!("/holm.v1.Database/", stringify!($method));

            fn into_call(self) -> Call {
                Call::$method(self)
            }

            fn answer_in(answer: Answer) -> Option<v1::$answer> {
                match answer {
                    Answer::$method(answer) => Some(answer),
                    _ => None,
                }
            }
        })*
    };
}

small! {
    Begin BeginRequest BeginResponse,
    Get GetRequest GetResponse,
    BatchGet BatchGetRequest BatchGetResponse,
    Commit CommitRequest CommitResponse,
    Execute ExecuteRequest ExecuteResponse,
}

/// The calls of one stream. Clones share the same stream.
#[derive(Clone, Default)]
pub struct Calls(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The number of the last call.
    last: u64,
    /// Calls that have not been sent, with their sizes.
    unsent: Vec<(NumberedCall, usize)>,
    callers: HashMap<u64, Caller>,
    /// Shards on other nodes that have answered.
    shards: Vec<v1::LedShard>,
    /// The task that sends the calls, while it waits for one.
    sender: Option<Waker>,
    has_ended: bool,
}

/// The state of a caller.
enum Caller {
    Waiting(Option<Waker>),
    Answered(Option<Answer>),
}

impl Calls {
    /// Makes a call. Returns `None` without making it if the stream has ended.
    pub fn ask(&self, call: Call) -> Option<Asked> {
        let bytes = call.encoded_len() + CALL_HEAD_BYTES;
        let mut state = self.lock();
        if state.has_ended {
            return None;
        }
        state.last += 1;
        let number = state.last;
        state.callers.insert(number, Caller::Waiting(None));
        state.send(NumberedCall { number, call: Some(call) }, bytes);
        Some(Asked { calls: self.clone(), number: Some(number), shards: Vec::new() })
    }

    /// Returns the waiting calls, as many as fit into a message; `None` once the stream has ended.
    pub fn poll_next_request(&self, cx: &mut Context<'_>) -> Poll<Option<CallsRequest>> {
        let mut state = self.lock();
        if state.has_ended {
            return Poll::Ready(None);
        }
        if state.unsent.is_empty() {
            state.sender = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut bytes = 0;
        let fits = state.unsent.iter().take_while(|(_, size)| {
            bytes += size;
            bytes <= CALLS_BYTES_MAX
        });
        // A call that is too large by itself is sent alone, for the server to reject.
        let count = fits.count().max(1);
        let calls = state.unsent.drain(..count).map(|(call, _)| call).collect();
        Poll::Ready(Some(CallsRequest { calls }))
    }

    /// Passes answers to their callers.
    pub fn answered(&self, response: CallsResponse) {
        let mut wakers = Vec::with_capacity(response.answers.len());
        let mut state = self.lock();
        for NumberedAnswer { number, answer, shard } in response.answers {
            state.shards.extend(shard);
            if let Some(caller) = state.callers.get_mut(&number)
                && let Caller::Waiting(waker) = std::mem::replace(caller, Caller::Answered(answer))
            {
                wakers.extend(waker);
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Ends the stream, and wakes all callers.
    pub fn end(&self) {
        let mut state = self.lock();
        state.has_ended = true;
        state.unsent.clear();
        let mut wakers: Vec<Waker> = state.sender.take().into_iter().collect();
        for caller in state.callers.values_mut() {
            if let Caller::Waiting(waker) = caller {
                wakers.extend(waker.take());
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns true if both are the calls of the same stream.
    pub fn is_same(&self, other: &Calls) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Ends the stream if no caller waits for an answer; returns whether it did.
    pub fn end_if_idle(&self) -> bool {
        let mut state = self.lock();
        let is_idle = state.callers.is_empty() && state.unsent.is_empty();
        state.has_ended |= is_idle;
        let sender = state.sender.take_if(|_| is_idle);
        drop(state);
        sender.into_iter().for_each(Waker::wake);
        is_idle
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn send(&mut self, call: NumberedCall, bytes: usize) {
        self.unsent.push((call, bytes));
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }
}

/// The future of a call. Dropping it cancels the call.
pub struct Asked {
    calls: Calls,
    /// `None` once the call is finished.
    number: Option<u64>,
    /// Where shards are that have answered on other nodes, those of other calls too.
    shards: Vec<v1::LedShard>,
}

impl Asked {
    /// Returns where shards are that have answered on other nodes, once the call is answered.
    pub fn take_shards(&mut self) -> Vec<v1::LedShard> {
        std::mem::take(&mut self.shards)
    }
}

impl Future for Asked {
    /// The answer; `None` if the stream ended first, which leaves the outcome of the call unknown.
    type Output = Option<Answer>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Answer>> {
        let Some(number) = self.number else { return Poll::Ready(None) };
        let mut state = self.calls.lock();
        let has_ended = state.has_ended;
        match state.callers.get_mut(&number) {
            Some(Caller::Waiting(waker)) if !has_ended => {
                match waker {
                    Some(known) => known.clone_from(cx.waker()),
                    None => *waker = Some(cx.waker().clone()),
                }
                return Poll::Pending;
            }
            _ => {}
        }
        let answer = match state.callers.remove(&number) {
            Some(Caller::Answered(answer)) => answer,
            _ => None,
        };
        let shards = std::mem::take(&mut state.shards);
        drop(state);
        (self.number, self.shards) = (None, shards);
        Poll::Ready(answer)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        let mut state = self.calls.lock();
        let caller = state.callers.remove(&number);
        if !matches!(caller, Some(Caller::Waiting(_))) || state.has_ended {
            return;
        }
        match state.unsent.iter().position(|(call, _)| call.number == number) {
            Some(at) => drop(state.unsent.remove(at)),
            None => {
                let cancel = Some(Call::Cancel(CancelRequest {}));
                state.send(NumberedCall { number, call: cancel }, CALL_HEAD_BYTES);
            }
        }
    }
}

/// Converts a status to the answer of a failed call.
pub fn to_failure(status: &Status) -> Failure {
    Failure {
        code: status.code() as u32,
        message: status.message().to_string(),
        details: status.details().to_vec().into(),
    }
}

/// Converts the answer of a failed call to a status.
pub fn from_failure(failure: Failure) -> Status {
    let code = Code::from_i32(failure.code as i32);
    Status::with_details(code, failure.message, failure.details)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use bytes::Bytes;

    use super::*;
    use crate::v1::{BeginRequest, BeginResponse};

    fn begin(calls: &Calls) -> Asked {
        calls.ask(BeginRequest::default().into_call()).unwrap()
    }

    /// Returns the calls to be sent, by number; `None` if the stream has ended.
    fn sent(calls: &Calls) -> Option<Vec<(u64, Call)>> {
        match calls.poll_next_request(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(request) => request.map(|request| {
                request.calls.into_iter().map(|it| (it.number, it.call.unwrap())).collect()
            }),
            Poll::Pending => Some(Vec::new()),
        }
    }

    fn poll(asked: &mut Asked) -> Poll<Option<Answer>> {
        Pin::new(asked).poll(&mut Context::from_waker(Waker::noop()))
    }

    fn answer(number: u64, read_ts: u64) -> NumberedAnswer {
        let answer = BeginResponse { read_ts, ..Default::default() };
        NumberedAnswer { number, answer: Some(Answer::Begin(answer)), shard: None }
    }

    #[test]
    fn answers_find_those_who_asked() {
        let calls = Calls::default();
        let (mut one, mut two, mut three) = (begin(&calls), begin(&calls), begin(&calls));
        let numbers: Vec<_> = sent(&calls).unwrap().into_iter().map(|(number, _)| number).collect();
        assert_eq!(numbers, [1, 2, 3]);
        assert!(poll(&mut one).is_pending());
        calls
            .answered(CallsResponse { answers: vec![answer(3, 30), answer(1, 10), answer(9, 90)] });
        assert!(!calls.end_if_idle());
        for (asked, expected) in [(&mut one, 10), (&mut three, 30)] {
            let Poll::Ready(Some(Answer::Begin(begun))) = poll(asked) else { panic!() };
            assert_eq!(begun.read_ts, expected);
        }
        calls.end();
        assert!(matches!(poll(&mut two), Poll::Ready(None)), "the outcome is unknown");
        assert!(calls.ask(BeginRequest::default().into_call()).is_none());
        assert_eq!(sent(&calls), None);
    }

    /// Nothing was sent any more after a call had waited for ten seconds.
    #[test]
    fn a_stream_that_is_not_idle_still_wakes_its_sender() {
        struct Woken(AtomicBool);
        impl Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (calls, woken) = (Calls::default(), Arc::new(Woken(AtomicBool::new(false))));
        let _slow = begin(&calls);
        sent(&calls);
        let waker = woken.clone().into();
        assert!(calls.poll_next_request(&mut Context::from_waker(&waker)).is_pending());
        assert!(!calls.end_if_idle());
        let _next = begin(&calls);
        assert!(woken.0.load(Ordering::Relaxed));
    }

    #[test]
    fn who_leaves_takes_the_call_back() {
        let calls = Calls::default();
        let (unsent, asked) = (begin(&calls), begin(&calls));
        drop(unsent);
        assert_eq!(sent(&calls).unwrap().len(), 1);
        drop(asked);
        assert_eq!(sent(&calls).unwrap(), [(2, Call::Cancel(CancelRequest {}))]);
        // The answer was sent before the cancellation arrived.
        calls.answered(CallsResponse { answers: vec![answer(2, 20)] });
        assert!(calls.end_if_idle());
    }

    #[test]
    fn a_message_has_as_many_calls_as_fit() {
        let calls = Calls::default();
        let key = Bytes::from(vec![7; 10_000]);
        let get = || v1::GetRequest { key: key.clone(), ..Default::default() };
        let _asked: Vec<_> = (0..20).map(|_| calls.ask(get().into_call()).unwrap()).collect();
        let mut counts = Vec::new();
        while let Poll::Ready(Some(request)) =
            calls.poll_next_request(&mut Context::from_waker(Waker::noop()))
        {
            assert!(request.encoded_len() <= CALLS_BYTES_MAX);
            counts.push(request.calls.len());
        }
        assert_eq!(counts, [6, 6, 6, 2]);
    }
}
