//! The answers of a watch stream as the body of a gRPC call.
//!
//! The gRPC library keeps the longest buffer that a stream has needed for as long as the stream
//! lasts. Watches last for days, and one deletion can give each of them megabytes.

use std::iter::Peekable;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Request, Response, header};
use http_body::Frame;
use tokio::sync::mpsc::Receiver;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::answer::{Answer, PIECE_BYTES};
use crate::http2::{GRPC, NO_COMPRESSION, REQUEST_BYTES_MAX};
use crate::proto::etcdserverpb::{WatchRequest, WatchResponse};
use crate::services::Api;

/// Begins a watch stream.
pub(crate) fn serve(api: &Api, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path();
    if path != "/etcdserverpb.Watch/Watch" {
        return Status::unimplemented(format!("unknown method {path}")).into_http();
    }
    if request.headers().get("grpc-encoding").is_some_and(|it| it != "identity") {
        return Status::unimplemented(NO_COMPRESSION).into_http();
    }
    let decoder = ProstCodec::<WatchResponse, WatchRequest>::default().decoder();
    let decode = |body| Streaming::new_request(decoder, body, None, Some(REQUEST_BYTES_MAX));
    let queue = api.watch(tonic::Request::from_http(request.map(decode)));
    let mut response = Response::new(Body::new(Answers::new(queue)));
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

struct Answers {
    /// The one that is being sent.
    begun: Option<Peekable<Answer>>,
    /// `None` once it has ended.
    queue: Option<Receiver<Result<Answer, Status>>>,
    /// How it has, until that is sent.
    end: Option<Status>,
}

impl Answers {
    fn new(queue: Receiver<Result<Answer, Status>>) -> Answers {
        Answers { begun: None, queue: Some(queue), end: None }
    }

    /// Returns the next piece if it is there and has at most so many bytes.
    fn piece(&mut self, cx: &mut Context<'_>, room: usize) -> Option<Bytes> {
        while self.begun.as_mut().is_none_or(|begun| begun.peek().is_none()) {
            let Poll::Ready(next) = self.queue.as_mut()?.poll_recv(cx) else { return None };
            match next.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(answer) => self.begun = Some(answer.peekable()),
                Err(end) => (self.queue, self.end) = (None, Some(end)),
            }
        }
        self.begun.as_mut()?.next_if(|piece| piece.len() <= room)
    }
}

impl http_body::Body for Answers {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(mut data) = self.piece(cx, usize::MAX) {
            // Short ones that wait are sent together.
            while let Some(next) = self.piece(cx, PIECE_BYTES.saturating_sub(data.len())) {
                let mut joined = BytesMut::from(data);
                joined.extend_from_slice(&next);
                data = joined.freeze();
            }
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if self.queue.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.end.take().map(|end| {
            let mut trailers = HeaderMap::new();
            end.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn a_stream_keeps_nothing_of_its_answers_and_sends_all_before_its_end() {
        let (sender, queue) = tokio::sync::mpsc::channel(8);
        let mut body = Answers::new(queue);
        for len in [100_000, 1, 1] {
            let answer = WatchResponse { cancel_reason: "x".repeat(len), ..Default::default() };
            sender.send(Ok(answer.into())).await.unwrap();
        }
        sender.send(Err(Status::unavailable("gone"))).await.unwrap();
        for len in [100_009, 16] {
            let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert_eq!((data.len(), data.is_unique()), (len, true));
        }
        let end = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(Status::from_header_map(&end).unwrap().message(), "gone");
        assert!(body.frame().await.is_none());
    }
}
