//! The calls as JSON over HTTP/1: `POST /v3/kv/range` is the method `Range` of the service `KV`.
//!
//! A request is translated to a gRPC call, and the answer back. So each call has both forms, and
//! they cannot differ.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, StreamBody};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::connection::call;
use crate::health::Probe;
use crate::http2::FRAME_BYTES;
use crate::recovery::SHORT_MAX;
use crate::services::Api;
use crate::{VERSION, metrics};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let bytes = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    DescriptorPool::decode(&bytes[..]).expect("the descriptors were made with this program")
});

/// Length of a request, at most.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// Paths and their methods.
const METHODS: [(&str, &str); 51] = [
    ("kv/range", "etcdserverpb.KV/Range"),
    ("kv/put", "etcdserverpb.KV/Put"),
    ("kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "etcdserverpb.KV/Txn"),
    ("kv/compaction", "etcdserverpb.KV/Compact"),
    ("watch", "etcdserverpb.Watch/Watch"),
    ("lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "v3lockpb.Lock/Lock"),
    ("lock/unlock", "v3lockpb.Lock/Unlock"),
    ("election/campaign", "v3electionpb.Election/Campaign"),
    ("election/proclaim", "v3electionpb.Election/Proclaim"),
    ("election/leader", "v3electionpb.Election/Leader"),
    ("election/observe", "v3electionpb.Election/Observe"),
    ("election/resign", "v3electionpb.Election/Resign"),
];

/// Answers a request that is no gRPC call.
pub(crate) async fn answer(api: &Api, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path().to_string();
    if request.headers().contains_key(header::ORIGIN) {
        // Any page in a browser on this machine could write otherwise.
        return refuse(&Status::permission_denied("requests of web pages are not answered"));
    }
    // Load balancers probe with any of these.
    let is_read = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
    match (is_read, &path[..]) {
        (true, "/version") => {
            return text(StatusCode::OK, &json!({ "etcdserver": VERSION, "etcdcluster": "3.5.0" }));
        }
        (true, "/metrics") => return plain(StatusCode::OK, metrics::page(api).await),
        _ => {}
    }
    let query = request.uri().query().unwrap_or_default();
    if is_read && let Some(probe) = Probe::at(&path, query) {
        return probed(&path, probe.check(api).await);
    }
    let known = ["/v3/", "/v3beta/"].iter().find_map(|api| path.strip_prefix(api));
    let known = known.and_then(|rest| {
        let (_, method) = METHODS.iter().find(|(path, _)| *path == rest)?;
        let (service, name) = method.split_once('/')?;
        let service = POOL.get_service_by_name(service)?;
        let found = service.methods().find(|method| method.name() == name)?;
        Some((method, found))
    });
    let Some((path, method)) = known else {
        return refuse(&Status::not_found("Not Found"));
    };
    if request.method() != Method::POST {
        let mut refusal = refuse(&Status::unimplemented("Method Not Allowed"));
        *refusal.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        refusal.headers_mut().insert(header::ALLOW, http::HeaderValue::from_static("POST"));
        return refusal;
    }
    match translate(api, path, &method, request).await {
        Ok(response) => response,
        Err(status) => refuse(&status),
    }
}

/// Returns the answer to a probe.
fn probed(path: &str, health: Result<(), Status>) -> Response<Body> {
    let status = if health.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let reason = health.as_ref().err().map(Status::message);
    match path {
        "/health" => {
            let health = health.is_ok().to_string();
            text(status, &json!({ "health": health, "reason": reason.unwrap_or_default() }))
        }
        _ => plain(status, format!("{}\n", reason.unwrap_or("ok"))),
    }
}

async fn translate(
    api: &Api,
    path: &str,
    method: &MethodDescriptor,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, TEXT_BYTES_MAX).collect().await;
    let body = body.map_err(|error| match error.is::<LengthLimitError>() {
        true => {
            Status::resource_exhausted(format!("the request has more than {TEXT_BYTES_MAX} bytes"))
        }
        false => Status::invalid_argument(error.to_string()),
    });
    let body = body?.to_bytes();
    let _room = crate::http2::room_for(api, body.len())?;
    let mut frames = BytesMut::new();
    for message in messages(method, &body)? {
        let message = message.encode_to_vec();
        crate::http2::check_length(message.len())?;
        frames.put_u8(0);
        frames.put_u32(message.len() as u32);
        frames.put_slice(&message);
    }
    let mut request = Request::post(format!("/{path}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .body(Body::new(Full::new(frames.freeze())))
        .map_err(|error| Status::internal(error.to_string()))?;
    // They say who the caller is.
    *request.extensions_mut() = head.extensions;
    for (name, in_call) in [
        ("authorization", "authorization"),
        ("grpc-metadata-authorization", "authorization"),
        ("grpc-metadata-token", "token"),
        ("grpc-metadata-hasleader", crate::contact::HAS_LEADER),
    ] {
        if let Some(value) = head.headers.get(name) {
            request.headers_mut().insert(in_call, value.clone());
        }
    }
    let answered = call(api, request).await;
    if let Some(status) = refused(answered.headers()) {
        return Err(status);
    }
    let mut answers = Answers { body: answered.into_body(), rest: BytesMut::new() };
    let output = method.output();
    if !method.is_server_streaming() {
        let message = answers.next().await?.unwrap_or_default();
        answers.next().await?;
        return Ok(text(StatusCode::OK, &to_json(&output, &message)?));
    }
    // An election may have no leader for long, and its observer is to know that it is heard.
    let waits_for_first = method.name() != "Observe";
    Ok(lines(answers, output, waits_for_first).await)
}

/// Returns the answers of a stream, a line for each. If it waits for the first, an error there is
/// the status of HTTP, too: Patroni would take a renewal that has failed for a lease that is gone.
async fn lines(
    answers: Answers,
    output: MessageDescriptor,
    waits_for_first: bool,
) -> Response<Body> {
    // A line is made only when the client has taken the last one.
    let results = stream::unfold(Some((answers, output)), async |open| {
        let (mut answers, output) = open?;
        let result = answers.next().await.transpose()?.and_then(|it| to_json(&output, &it));
        let open = result.is_ok().then_some((answers, output));
        Some((result, open))
    });
    let mut results = Box::pin(results.fuse());
    let first = if waits_for_first { results.next().await } else { None };
    let refusal = first.as_ref().and_then(|first| first.as_ref().err());
    let status = refusal.map_or(StatusCode::OK, |refusal| http_status(refusal.code()));
    let frames = stream::iter(first).chain(results).map(|result| {
        let line = match result {
            Ok(result) => json!({ "result": result }),
            Err(status) => json!({ "error": error_of(&status) }),
        };
        Ok::<_, !>(Frame::data(Bytes::from(format!("{line}\n"))))
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    *response.status_mut() = status;
    with_type(response)
}

/// Reads the messages of a request: one, or several of a stream; an empty body is an empty one.
/// As in etcd, what follows the only one is ignored.
fn messages(method: &MethodDescriptor, body: &[u8]) -> Result<Vec<DynamicMessage>, Status> {
    let (input, most) = (method.input(), if method.is_client_streaming() { usize::MAX } else { 1 });
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let read = |value: Result<Value, serde_json::Error>| {
        let invalid = |error: serde_json::Error| Status::invalid_argument(error.to_string());
        let value = value.map_err(invalid)?;
        let mut value = if value.is_null() { json!({}) } else { value };
        prepare(&mut value, &Kind::Message(input.clone()))?;
        DynamicMessage::deserialize_with_options(input.clone(), value, &options).map_err(invalid)
    };
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(vec![DynamicMessage::new(input.clone())]);
    }
    serde_json::Deserializer::from_slice(body).into_iter::<Value>().take(most).map(read).collect()
}

/// Brings fields with bytes into one form. They may be arrays of numbers, or have line breaks:
/// `base64` wraps its output at 76 characters.
///
/// # Errors
/// For an unknown name in an enumeration. It would be skipped like an unknown field, and so a
/// misspelt `NOT_EQUAL` would mean `EQUAL`. For a long number with a point or an exponent.
fn prepare(value: &mut Value, kind: &Kind) -> Result<(), Status> {
    if let (Value::Array(numbers), Kind::Bytes) = (&*value, kind)
        && let Some(bytes) = bytes_of(numbers)
    {
        *value = STANDARD.encode(bytes).into();
    }
    match (value, kind) {
        (Value::String(text), Kind::Bytes) => text.retain(|it| it != '\n' && it != '\r'),
        (Value::String(name), Kind::Enum(known)) if known.get_value_by_name(name).is_none() => {
            let what = format!("unknown value {name:?} for enum {}", known.full_name());
            return Err(Status::invalid_argument(what));
        }
        (Value::Number(number), Kind::Int64 | Kind::Uint64)
            if number.is_f64()
                && number.as_f64().is_some_and(|it| it.abs() >= SHORT_MAX as f64) =>
        {
            let what = format!("{number} may be rounded: send all its digits, without an exponent");
            return Err(Status::invalid_argument(what));
        }
        (Value::Array(values), _) => {
            values.iter_mut().try_for_each(|value| prepare(value, kind))?
        }
        (Value::Object(fields), Kind::Message(message)) => {
            for (name, value) in fields {
                let field = message.get_field_by_name(name);
                if let Some(field) = field.or_else(|| message.get_field_by_json_name(name)) {
                    prepare(value, &field.kind())?;
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns the bytes that an array lists, if it has nothing else. No request repeats a field of
/// bytes.
fn bytes_of(numbers: &[Value]) -> Option<Vec<u8>> {
    numbers.iter().map(|number| u8::try_from(number.as_u64()?).ok()).collect()
}

fn to_json(output: &MessageDescriptor, message: &Bytes) -> Result<Value, Status> {
    let message = DynamicMessage::decode(output.clone(), message.clone());
    let message = message.map_err(|error| Status::internal(error.to_string()))?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(true)
        .skip_default_fields(true);
    let json = message.serialize_with_options(serde_json::value::Serializer, &options);
    json.map_err(|error| Status::internal(error.to_string()))
}

/// The messages of an answer.
struct Answers {
    body: Body,
    rest: BytesMut,
}

impl Answers {
    /// Returns the next message; `None` after the last one.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(head) = self.rest.first_chunk::<FRAME_BYTES>() {
                let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
                if self.rest.len() >= FRAME_BYTES + len {
                    let frame = self.rest.split_to(FRAME_BYTES + len).freeze();
                    return Ok(Some(frame.slice(FRAME_BYTES..)));
                }
            }
            let Some(frame) = self.body.frame().await.transpose()? else { return Ok(None) };
            match frame.into_data() {
                Ok(data) => self.rest.extend_from_slice(&data),
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return refused(&trailers).map_or(Ok(None), Err);
                }
            }
        }
    }
}

/// Returns the refusal in these headers, if there is one.
fn refused(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}

fn error_of(status: &Status) -> Value {
    json!({
        "grpc_code": status.code() as i32,
        "http_code": http_status(status.code()).as_u16(),
        "message": status.message(),
        "http_status": http_status(status.code()).canonical_reason(),
    })
}

fn refuse(status: &Status) -> Response<Body> {
    let message = status.message();
    let body = json!({ "error": message, "code": status.code() as i32, "message": message });
    text(http_status(status.code()), &body)
}

fn text(status: StatusCode, value: &Value) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(value.to_string()))));
    *response.status_mut() = status;
    with_type(response)
}

fn plain(status: StatusCode, text: String) -> Response<Body> {
    let mut page = Response::new(Body::new(Full::new(text.into())));
    *page.status_mut() = status;
    let plain = http::HeaderValue::from_static("text/plain; version=0.0.4");
    page.headers_mut().insert(header::CONTENT_TYPE, plain);
    page
}

fn with_type(mut response: Response<Body>) -> Response<Body> {
    let json = http::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_has_its_method() {
        for (path, method) in METHODS {
            let (service, name) = method.split_once('/').unwrap();
            let service = POOL.get_service_by_name(service).unwrap();
            assert!(service.methods().any(|method| method.name() == name), "{path}");
        }
    }
}
