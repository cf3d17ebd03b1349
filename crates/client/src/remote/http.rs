//! Checks the HTTP responses below gRPC. A response from something other than a gRPC server becomes
//! an error that names it and its HTTP status, instead of being parsed as a message.
//!
//! ```text
//!   client ──► proxy ──► server     application/grpc    a message, or a gRPC status
//!                │
//!                └─► 413, 502, a login page, a redirect ──► [`Foreign`]
//! ```

use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tonic::body::Body;
use tonic::codegen::http::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION, SERVER};
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use tonic::codegen::{Service, StdError};
use tonic::transport::Channel;

use super::session::Session;
use crate::options::Options;

/// The prefix of the content type of every gRPC response.
const GRPC: &[u8] = b"application/grpc";

/// Maximum length of text from a foreign response in an error message, in characters.
const SHOWN_CHARS_MAX: usize = 100;

/// The gRPC status of a call whose token has ended.
const UNAUTHENTICATED: &[u8] = b"16";

/// The gRPC status of a call that is refused for good.
const PERMISSION_DENIED: &str = "7";

/// The path of a greeting, which any database answers with its id.
const HELLO: &str = "/holm.v1.Database/Hello";

/// The value of [`protocol::DATABASE`], once the database is known.
pub(crate) type DatabaseHeader = Arc<OnceLock<HeaderValue>>;

/// A connection that rejects responses other than gRPC, and names the user and the database, if it
/// knows them.
#[derive(Clone)]
pub(crate) struct Checked {
    channel: Channel,
    session: Option<Arc<Session>>,
    database: DatabaseHeader,
}

impl Checked {
    pub(crate) fn new(channel: Channel, options: &Options) -> Checked {
        Checked { channel, session: options.session.clone(), database: options.database.clone() }
    }
}

type Sent = <Channel as Service<Request<Body>>>::Future;

/// The future of a response.
pub(crate) struct Answer {
    state: State,
    /// The user's session, and the token that was sent.
    sent_by: Option<(Arc<Session>, HeaderValue)>,
}

enum State {
    Sent(Sent),
    /// There is a login first.
    LoggingIn(Pin<Box<dyn Future<Output = Result<Response<Body>, StdError>> + Send>>),
}

impl Service<Request<Body>> for Checked {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = Answer;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Service::poll_ready(&mut self.channel, cx).map_err(Into::into)
    }

    fn call(&mut self, mut request: Request<Body>) -> Answer {
        if let Some(database) = self.database.get().filter(|_| request.uri().path() != HELLO) {
            let name = HeaderName::from_static(protocol::DATABASE);
            request.headers_mut().insert(name, database.clone());
        }
        let Some(session) = &self.session else {
            return Answer { state: State::Sent(self.channel.call(request)), sent_by: None };
        };
        if let Some(header) = session.header() {
            request.headers_mut().insert(AUTHORIZATION, header.clone());
            let sent_by = Some((session.clone(), header));
            return Answer { state: State::Sent(self.channel.call(request)), sent_by };
        }
        // The place in the channel's queue is given back: if waiting calls had all of them, the
        // login would get none.
        self.channel = self.channel.clone();
        let (mut channel, session) = (self.channel.clone(), session.clone());
        let logging_in = async move {
            let header = session.log_in(channel.clone()).await?;
            request.headers_mut().insert(AUTHORIZATION, header);
            poll_fn(|cx| Service::poll_ready(&mut channel, cx)).await?;
            Ok(channel.call(request).await?)
        };
        Answer { state: State::LoggingIn(Box::pin(logging_in)), sent_by: None }
    }
}

impl Future for Answer {
    type Output = Result<Response<Body>, StdError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = match &mut self.state {
            State::Sent(sent) => ready!(Pin::new(sent).poll(cx))?,
            State::LoggingIn(logging_in) => ready!(logging_in.as_mut().poll(cx))?,
        };
        let code = response.headers().get("grpc-status").map(HeaderValue::as_bytes);
        if code == Some(UNAUTHENTICATED)
            && let Some((session, header)) = &self.sent_by
            && !session.forget(header)
        {
            // A retry would send the same token.
            response
                .headers_mut()
                .insert("grpc-status", HeaderValue::from_static(PERMISSION_DENIED));
        }
        Poll::Ready(match Foreign::of(response.status(), response.headers()) {
            None => Ok(response),
            Some(foreign) => Err(foreign.into()),
        })
    }
}

/// A response that is not from a gRPC server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Foreign {
    status: StatusCode,
    /// The program that responded, if it names itself: "nginx/1.22.1".
    program: Option<String>,
    location: Option<String>,
}

impl Foreign {
    fn of(status: StatusCode, headers: &HeaderMap) -> Option<Foreign> {
        let is_grpc = |kind: &[u8]| kind.len() >= GRPC.len() && kind[..GRPC.len()] == *GRPC;
        let kind = headers.get(CONTENT_TYPE);
        if kind.is_some_and(|kind| is_grpc(kind.as_bytes())) || headers.contains_key("grpc-status")
        {
            return None;
        }
        let text = |name: HeaderName| {
            let text = headers.get(name)?.as_bytes();
            Some(base::text::escape_short(text, SHOWN_CHARS_MAX))
        };
        Some(Foreign { status, program: text(SERVER), location: text(LOCATION) })
    }

    /// Returns the foreign response that caused a gRPC status, if one did.
    pub(crate) fn in_status(status: &tonic::Status) -> Option<&Foreign> {
        let mut source = status.source();
        while let Some(error) = source {
            if let Some(foreign) = error.downcast_ref() {
                return Some(foreign);
            }
            source = error.source();
        }
        None
    }

    /// Returns true if a retry may succeed: the proxy has lost the request, or is overloaded.
    pub(crate) fn may_pass(&self) -> bool {
        match self.status {
            StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED => false,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => {
                true
            }
            status => status.is_server_error(),
        }
    }

    fn advice(&self) -> &'static str {
        match self.status {
            StatusCode::PAYLOAD_TOO_LARGE => {
                "raise its limit for requests (nginx: client_max_body_size), or write less at once"
            }
            StatusCode::TOO_MANY_REQUESTS => "it takes no more calls now",
            StatusCode::UNAUTHORIZED
            | StatusCode::FORBIDDEN
            | StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                "it wants a login of its own: let it pass the calls on"
            }
            status if status.is_server_error() => "is the server behind it running?",
            status if status.is_redirection() => "name the server itself",
            _ => {
                "see whether it passes gRPC on, and whether this is the port for clients, and not \
                 that of --admin"
            }
        }
    }
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a proxy or web server ")?;
        if let Some(program) = &self.program {
            write!(f, "({program}) ")?;
        }
        write!(f, "answered instead of the Holm server: HTTP {}", self.status)?;
        if let Some(location) = &self.location {
            write!(f, ", to {location}")?;
        }
        write!(f, "; {}", self.advice())
    }
}

impl Error for Foreign {}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, headers: &[(&'static str, &str)]) -> Option<Foreign> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, value.parse().unwrap());
        }
        Foreign::of(StatusCode::from_u16(status).unwrap(), &map)
    }

    #[test]
    fn answers_of_grpc_are_told_from_others() {
        assert_eq!(answer(200, &[("content-type", "application/grpc")]), None);
        assert_eq!(answer(200, &[("content-type", "application/grpc+proto")]), None);
        // Some proxies refuse with a gRPC status but without its content type.
        assert_eq!(answer(200, &[("grpc-status", "14")]), None);
        assert!(answer(200, &[("content-type", "text/html")]).is_some());
        assert!(answer(200, &[]).is_some());
    }

    #[track_caller]
    fn check(status: u16, may_pass: bool, parts: &[&str]) {
        let headers = [("server", "nginx/1.22"), ("location", "https://login.example/")];
        let answer = answer(status, &headers).unwrap();
        assert_eq!(answer.may_pass(), may_pass);
        let text = answer.to_string();
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }

    #[test]
    fn a_foreign_answer_is_named_with_its_status_and_a_way_out() {
        check(413, false, &["(nginx/1.22)", "HTTP 413 Payload Too Large", "client_max_body_size"]);
        check(502, true, &["HTTP 502 Bad Gateway", "the server behind it"]);
        check(504, true, &["HTTP 504 Gateway Timeout", "the server behind it"]);
        check(429, true, &["HTTP 429 Too Many Requests"]);
        check(302, false, &["HTTP 302 Found", "https://login.example/", "name the server itself"]);
        check(403, false, &["HTTP 403 Forbidden", "a login"]);
        check(200, false, &["HTTP 200 OK", "not that of --admin"]);
        check(505, false, &["HTTP 505"]);
    }
}
