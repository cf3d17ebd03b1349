//! A server of the API, and calls over HTTP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use etcd::Member;
use holm_client::Database;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

/// The time after which something is missing.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// Fields that hold bytes. Scripts have them as text.
const BYTES: [&str; 4] = ["name", "key", "value", "range_end"];

/// A server, until it is dropped: this one, or the real etcd that a variable names.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    reference: Option<Child>,
    _directory: TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.reference.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Server {
    /// Starts a server without data.
    pub(crate) async fn start() -> Server {
        let directory = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let Some(program) = std::env::var_os("HOLM_ETCD_REFERENCE") else {
            let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
            return Server::serve(listener, directory, db);
        };
        drop(listener);
        let peer = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let url = |address: SocketAddr| etcd::url(address, false);
        let mut command = Command::new(program);
        command.arg("--data-dir").arg(directory.path());
        command.args(["--listen-client-urls", &url(address)]);
        command.args(["--advertise-client-urls", &url(address)]);
        command.args(["--listen-peer-urls", &url(peer)]);
        command.args(["--initial-advertise-peer-urls", &url(peer)]);
        command.args(["--initial-cluster", &format!("default={}", url(peer))]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        while TcpStream::connect(address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Server { address, reference: Some(child), _directory: directory }
    }

    /// Starts a server of a database.
    pub(crate) async fn start_with(directory: TempDir, db: Database) -> Server {
        Server::serve(TcpListener::bind("127.0.0.1:0").await.unwrap(), directory, db)
    }

    fn serve(listener: TcpListener, directory: TempDir, db: Database) -> Server {
        let address = listener.local_addr().unwrap();
        let url = etcd::url(address, false);
        let member = Member { id: 0, name: "test".into(), peer: url.clone(), client: url };
        tokio::spawn(async move {
            etcd::serve(listener, db, member, None, None, etcd::Limits::default()).await.unwrap()
        });
        Server { address, reference: None, _directory: directory }
    }

    /// Returns the file of a snapshot.
    pub(crate) async fn snapshot(&self) -> Vec<u8> {
        let body = self.send("maintenance/snapshot", None, json!({})).await;
        let text = body.collect().await.unwrap().to_bytes();
        let lines = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
        let part = |line: Value| {
            let blob = line["result"]["blob"].as_str().map(|blob| BASE64_STANDARD.decode(blob));
            blob.unwrap_or_else(|| panic!("{line}")).unwrap()
        };
        lines.flat_map(|line| part(line.unwrap())).collect()
    }

    /// Calls a method; returns the answer without what differs between servers.
    pub(crate) async fn call(&self, path: &str, token: Option<&str>, request: Value) -> Value {
        let body = self.send(path, token, request).await.collect().await.unwrap().to_bytes();
        shown(serde_json::from_slice(&body).unwrap())
    }

    /// Watches until there were so many events, or the watch has ended. Returns the first answer,
    /// and the events.
    pub(crate) async fn watch(
        &self,
        token: Option<&str>,
        request: Value,
        events: usize,
    ) -> (Value, Vec<Value>) {
        let mut body = self.send("watch", token, json!({ "create_request": request })).await;
        let (mut text, mut first, mut seen) = (Vec::new(), None, Vec::new());
        while first.is_none() || seen.len() < events {
            let next = tokio::time::timeout(PATIENCE, body.frame()).await;
            assert!(next.is_ok() || self.reference.is_some(), "{first:?}, then {seen:?}");
            let Ok(Some(frame)) = next else { break };
            text.extend_from_slice(frame.unwrap().data_ref().unwrap());
            while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = text.drain(..=end).collect();
                let mut answer = shown(serde_json::from_slice(&line).unwrap());
                let answer = answer["result"].take();
                match &answer["events"] {
                    Value::Array(events) => seen.extend(events.clone()),
                    _ if first.is_none() => first = Some(answer),
                    // The end of the watch.
                    _ => return (first.unwrap(), vec![answer]),
                }
            }
        }
        // Servers differ in how many they send at once.
        seen.truncate(events);
        (first.unwrap_or_default(), seen)
    }

    /// Observes an election. Each call of the result returns the next value of a leader.
    pub(crate) async fn observe(&self, name: &str) -> impl AsyncFnMut() -> Value {
        let mut next = self.answers("election/observe", json!({ "name": name })).await;
        async move || next().await["kv"]["value"].take()
    }

    /// Calls a method with many answers. Each call of the result returns the next one.
    pub(crate) async fn answers(&self, path: &str, request: Value) -> impl AsyncFnMut() -> Value {
        lines(self.send(path, None, request).await)
    }

    /// Returns a page of the server.
    pub(crate) async fn get(&self, path: &str) -> String {
        let asked = Request::get(path).header("host", "test").body(Full::default()).unwrap();
        let answer = self.connect().await.send_request(asked).await.unwrap();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        String::from_utf8(body.to_vec()).unwrap()
    }

    /// Posts a text as it is; returns the answer like [`Server::call`].
    pub(crate) async fn post(&self, path: &str, text: &str) -> Value {
        let body = self.respond(path, text).await.into_body().collect().await.unwrap().to_bytes();
        shown(serde_json::from_slice(&body).unwrap())
    }

    /// Posts a text as it is.
    pub(crate) async fn respond(&self, path: &str, text: &str) -> Response<Incoming> {
        let body = Full::new(Bytes::from(text.to_string()));
        let asked = Request::post(path).header("host", "test").body(body).unwrap();
        self.connect().await.send_request(asked).await.unwrap()
    }

    /// Sends any request; returns the status.
    pub(crate) async fn status(&self, asked: http::request::Builder, text: &str) -> u16 {
        let asked = asked.header("host", "test").body(Full::new(text.to_string().into())).unwrap();
        self.connect().await.send_request(asked).await.unwrap().status().as_u16()
    }

    async fn connect(&self) -> hyper::client::conn::http1::SendRequest<Full<Bytes>> {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let connected = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = connected.unwrap();
        tokio::spawn(connection);
        sender
    }

    async fn send(&self, path: &str, token: Option<&str>, mut request: Value) -> Incoming {
        // Names of users are text.
        let names = if path.starts_with("auth/") { &BYTES[1..] } else { &BYTES };
        each_text(&mut request, names, &|text| BASE64_STANDARD.encode(text));
        let mut sender = self.connect().await;
        let body = Full::new(Bytes::from(request.to_string()));
        let mut asked = Request::post(format!("/v3/{path}")).header("host", "test");
        if let Some(token) = token {
            asked = asked.header("authorization", token);
        }
        let asked = asked.body(body).unwrap();
        sender.send_request(asked).await.unwrap().into_body()
    }
}

/// Each call of the result returns the next answer of a stream.
pub(crate) fn lines(mut body: Incoming) -> impl AsyncFnMut() -> Value {
    let mut text = Vec::new();
    async move || loop {
        if let Some(end) = text.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = text.drain(..=end).collect();
            return shown(serde_json::from_slice(&line).unwrap())["result"].take();
        }
        let frame = tokio::time::timeout(PATIENCE, body.frame()).await.unwrap();
        text.extend_from_slice(frame.unwrap().unwrap().data_ref().unwrap());
    }
}

/// Returns an answer as scripts show it.
fn shown(mut answer: Value) -> Value {
    each_text(&mut answer, &BYTES, &|text| {
        let bytes = BASE64_STANDARD.decode(text).unwrap();
        String::from_utf8_lossy(&bytes).to_string()
    });
    for name in ["cluster_id", "member_id", "raft_term"] {
        remove(&mut answer, name);
    }
    // A stream has its failure in an object.
    if let Some(message) = answer.pointer("/error/message").cloned() {
        answer["message"] = message;
    }
    // The text is there twice, and newer servers have it once.
    remove(&mut answer, "error");
    remove(&mut answer, "details");
    if let Value::Array(leases) = &mut answer["leases"] {
        leases.sort_by_key(in_order);
    } else if let Value::Object(fields) = &mut answer {
        fields.remove("leases");
    }
    answer
}

/// Changes each field that holds bytes.
fn each_text(value: &mut Value, names: &[&str], change: &impl Fn(&str) -> String) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::String(text) if names.contains(&&name[..]) => *text = change(text),
                    value => each_text(value, names, change),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| each_text(value, names, change)),
        _ => {}
    }
}

/// Returns JSON with its fields in order, whatever order they came in.
pub(crate) fn in_order(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let fields: BTreeMap<&String, &Value> = fields.iter().collect();
            let field = |(name, value)| format!("{}:{}", json!(name), in_order(value));
            format!("{{{}}}", fields.into_iter().map(field).collect::<Vec<_>>().join(","))
        }
        Value::Array(values) => {
            format!("[{}]", values.iter().map(in_order).collect::<Vec<_>>().join(","))
        }
        value => value.to_string(),
    }
}

fn remove(value: &mut Value, name: &str) {
    match value {
        Value::Object(fields) => {
            fields.remove(name);
            fields.values_mut().for_each(|value| remove(value, name));
        }
        Value::Array(values) => values.iter_mut().for_each(|value| remove(value, name)),
        _ => {}
    }
}
