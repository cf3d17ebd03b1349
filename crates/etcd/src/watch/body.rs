//! The answers of a watch stream as the body of a gRPC call.
//!
//! The gRPC library keeps the longest buffer that a stream has needed for as long as the stream
//! lasts. Watches last for days, and one deletion can give each of them megabytes.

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

use crate::http2::{GRPC, REQUEST_BYTES_MAX, put_frame};
use crate::proto::etcdserverpb::watch_server::Watch;
use crate::proto::etcdserverpb::{WatchRequest, WatchResponse};
use crate::services::Api;

/// Answers that wait are sent together, until they have this length.
const JOINED_BYTES: usize = 32 << 10;

/// Returns true for a watch stream. One with compression is left to the library, which refuses it.
pub(crate) fn is_wanted(request: &Request<Body>) -> bool {
    request.uri().path() == "/etcdserverpb.Watch/Watch"
        && request.headers().get("grpc-encoding").is_none_or(|it| it == "identity")
}

/// Begins a watch stream.
pub(crate) async fn serve(api: &Api, request: Request<Body>) -> Response<Body> {
    let decoder = ProstCodec::<WatchResponse, WatchRequest>::default().decoder();
    let decode = |body| Streaming::new_request(decoder, body, None, Some(REQUEST_BYTES_MAX));
    let queue = match api.watch(tonic::Request::from_http(request.map(decode))).await {
        Ok(answers) => answers.into_inner().into_inner(),
        Err(status) => return status.into_http(),
    };
    let mut response = Response::new(Body::new(Answers { queue: Some(queue), end: None }));
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

struct Answers {
    /// `None` once it has ended.
    queue: Option<Receiver<Result<WatchResponse, Status>>>,
    /// How it has, until that is sent.
    end: Option<Status>,
}

impl http_body::Body for Answers {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut frames = BytesMut::new();
        while let Some(queue) = self.queue.as_mut().filter(|_| frames.len() < JOINED_BYTES) {
            match queue.poll_recv(cx).map(|next| next.unwrap_or_else(|| Err(Status::ok("")))) {
                Poll::Ready(Ok(answer)) => put_frame(&mut frames, &answer),
                Poll::Ready(Err(end)) => (self.queue, self.end) = (None, Some(end)),
                Poll::Pending if frames.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        if !frames.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(frames.freeze()))));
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
        let mut body = Answers { queue: Some(queue), end: None };
        for len in [100_000, 1, 1] {
            let answer = WatchResponse { cancel_reason: "x".repeat(len), ..Default::default() };
            sender.send(Ok(answer)).await.unwrap();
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
