//! Requests and their answers, which are those of etcd: with `HOLM_ETCD_REFERENCE=PROGRAM` and
//! `UPDATE_GOLDENFILES=1` the scripts are written anew with a real one.
//!
//! Each script begins with an empty server. A command is a call, with its fields as arguments, or
//! with all of them as one JSON text. `watch` waits for so many `events`. `as=USER` shows the token
//! that the user has got with `login`.

use std::collections::HashMap;
use std::error::Error;
use std::fmt::Write;

use goldenscript::{Argument, Command, Context, Runner};
use serde_json::{Map, Value};

use crate::server::{Server, in_order};

struct Calls {
    runtime: tokio::runtime::Runtime,
    server: Server,
    tokens: HashMap<String, String>,
}

fn path_of(name: &str) -> Option<&'static str> {
    Some(match name {
        "range" => "kv/range",
        "put" => "kv/put",
        "delete" => "kv/deleterange",
        "txn" => "kv/txn",
        "compact" => "kv/compaction",
        "grant" => "lease/grant",
        "revoke" => "lease/revoke",
        "renew" => "lease/keepalive",
        "members" => "cluster/member/list",
        "status" => "maintenance/status",
        "ttl" => "lease/timetolive",
        "leases" => "lease/leases",
        "alarm" => "maintenance/alarm",
        "enable" => "auth/enable",
        "disable" => "auth/disable",
        "login" => "auth/authenticate",
        "add-user" => "auth/user/add",
        "get-user" => "auth/user/get",
        "users" => "auth/user/list",
        "delete-user" => "auth/user/delete",
        "password" => "auth/user/changepw",
        "grant-role" => "auth/user/grant",
        "revoke-role" => "auth/user/revoke",
        "add-role" => "auth/role/add",
        "get-role" => "auth/role/get",
        "roles" => "auth/role/list",
        "delete-role" => "auth/role/delete",
        "permit" => "auth/role/grant",
        "forbid" => "auth/role/revoke",
        _ => return None,
    })
}

impl Runner for Calls {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut fields = Map::new();
        for argument in &command.args {
            match argument {
                Argument::KeyValue(name, text) if text == "true" => {
                    fields.insert(name.clone(), Value::Bool(true));
                }
                Argument::KeyValue(name, text) => {
                    fields.insert(name.clone(), text.as_str().into());
                }
                Argument::Positional(text) => {
                    fields.extend(serde_json::from_str::<Map<_, _>>(text)?);
                }
                other => return Err(format!("what is {other}?").into()),
            }
        }
        let user = fields.remove("as");
        let token = user.as_ref().and_then(Value::as_str).map(|user| match self.tokens.get(user) {
            Some(token) => token.as_str(),
            None => "wrong",
        });
        let mut out = String::new();
        if command.name == "watch" {
            let events = fields.remove("events").and_then(|it| it.as_str()?.parse().ok());
            let watch = self.server.watch(token, fields.into(), events.unwrap_or(0));
            let (first, events) = self.runtime.block_on(watch);
            writeln!(out, "{}", in_order(&first))?;
            events.iter().try_for_each(|event| writeln!(out, "{}", in_order(event)))?;
            return Ok(out);
        }
        let path = path_of(&command.name).ok_or_else(|| format!("what is {}?", command.name))?;
        let user = fields.get("name").and_then(Value::as_str).unwrap_or_default().to_string();
        let call = self.server.call(path, token, fields.into());
        let mut answer = self.runtime.block_on(call);
        if let Value::String(token) = answer["token"].take() {
            self.tokens.insert(user, token);
        }
        if let Value::Object(fields) = &mut answer {
            fields.remove("token");
        }
        writeln!(out, "{}", in_order(&answer))?;
        Ok(out)
    }
}

#[test]
fn answers_are_those_of_etcd() {
    let mut scripts: Vec<_> = std::fs::read_dir("tests/scripts").unwrap().collect();
    scripts.sort_by_key(|entry| entry.as_ref().unwrap().path());
    assert!(scripts.len() > 5);
    for script in scripts {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let server = runtime.block_on(Server::start());
        let mut calls = Calls { runtime, server, tokens: HashMap::new() };
        goldenscript::run(&mut calls, script.unwrap().path()).unwrap();
    }
}

/// Not in a script, because older versions of etcd take -1 and then lose events.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_a_negative_revision_is_refused() {
    let server = Server::start().await;
    let request = serde_json::json!({ "key": "a", "start_revision": "-1" });
    let (first, _) = server.watch(None, request, 0).await;
    assert_eq!(first["canceled"], true, "{first}");
    assert_eq!(first["cancel_reason"], "etcdserver: mvcc: required revision has been compacted");
}
