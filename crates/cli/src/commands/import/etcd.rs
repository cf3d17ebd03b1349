//! `holm import --from`: the keys of an etcd, for the API that `holm start --etcd` serves.

use std::path::PathBuf;

use etcd::import::{ImportError, Imported, Remote, Source, import};
use serde_json::json;

use crate::args::variable;
use crate::commands::Context;
use crate::exit::{Failure, Result, say};
use crate::progress;
use crate::table::{count, grouped};

/// The beginning of the address of a running etcd.
const SCHEME: &str = "etcd://";

pub(super) fn run(context: &mut Context, from: &str) -> Result {
    if from.contains("://") && from.contains('@') && !from.starts_with("file:") {
        let what = "--from takes no user and password: set ETCDCTL_USER and ETCDCTL_PASSWORD";
        return Err(Failure::usage(what));
    }
    if context.target.is_keyspace_given && context.target.keyspace != "etcd" {
        let what = "the keys of an etcd always go to the keyspace etcd: leave out --keyspace";
        return Err(Failure::usage(what));
    }
    let source = match from.strip_prefix(SCHEME) {
        Some(address) => Source::Server(remote(address.trim_end_matches('/'))?),
        None => Source::File(snapshot(from)?),
    };
    // A source that cannot be read leaves no new database behind.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(error.to_string()))?;
    runtime.block_on(source.check()).map_err(failed)?;
    if source.may_be_behind() {
        say("this is no saved snapshot: if etcd was killed or its machine failed, the file lacks \
             its last writes. Then start that etcd, and import from etcd://HOST:PORT instead");
    }
    let db = context.target.open_or_create()?.asynchronous()?;
    let bar = progress::rows(None);
    let shown = bar.clone();
    let imported = db.wait(import(&db, &source, &mut move |keys| shown.set_position(keys)));
    bar.finish_and_clear();
    let imported = imported.map_err(failed)?;
    // What was imported is to be there when this ends.
    db.close()?;
    tell(context, imported, matches!(source, Source::Server(_)))
}

/// Returns the path of a snapshot, unless it is an address in the form that `etcdctl` takes.
fn snapshot(from: &str) -> Result<PathBuf> {
    let path = server::paths::given(from.as_ref()).map_err(Failure::usage)?;
    let url = from.strip_prefix("http://").or_else(|| from.strip_prefix("https://"));
    let has_port = from.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match url.or(has_port.then_some(from)).filter(|_| !path.exists()) {
        Some(address) => Err(Failure::usage(format!(
            "--from {from}: there is no such file; a running etcd is {SCHEME}{}",
            address.split(',').next().unwrap_or(address)
        ))),
        None => Ok(path),
    }
}

fn failed(error: ImportError) -> Failure {
    match error {
        ImportError::Database(error) => error.into(),
        other => Failure::new(other.to_string()),
    }
}

/// Returns the etcd at an address, with what `etcdctl` would show it.
fn remote(address: &str) -> Result<Remote> {
    if let Some((server, _)) = address.split_once('/').filter(|_| !address.contains("://")) {
        let what = format!("--from takes no path, and imports all keys: write {SCHEME}{server}");
        return Err(Failure::usage(what));
    }
    let file = |name: &str| variable(name).map(PathBuf::from);
    let authority = file("ETCDCTL_CACERT").map(|path| tls::read_certificates(&path));
    let identity = match (file("ETCDCTL_CERT"), file("ETCDCTL_KEY"), &authority) {
        (None, None, _) => None,
        (Some(certificate), Some(key), Some(_)) => Some(tls::read_identity(&certificate, &key)),
        _ => {
            let what = "a certificate needs ETCDCTL_CERT, ETCDCTL_KEY and ETCDCTL_CACERT: set all";
            return Err(Failure::usage(what));
        }
    };
    let wrong = |error: tls::Error| Failure::new(error.to_string());
    let authority = authority.transpose().map_err(wrong)?;
    let identity = identity.transpose().map_err(wrong)?;
    let text = |name: &str| variable(name).and_then(|text| text.into_string().ok());
    let user =
        text("ETCDCTL_USER").map(|user| match (user.split_once(':'), text("ETCDCTL_PASSWORD")) {
            (Some((name, password)), None) => (name.to_string(), password.to_string()),
            (_, password) => (user, password.unwrap_or_default()),
        });
    Ok(Remote { address: address.to_string(), authority, identity, user })
}

fn tell(context: &mut Context, imported: Imported, is_running: bool) -> Result {
    let Imported { keys, deleted, leases, revision, is_continued } = imported;
    if context.output.is_json() {
        return context.output.json(&json!({
            "keys": keys,
            "deleted": deleted,
            "leases": leases,
            "revision": revision,
            "continued": is_continued,
        }));
    }
    let what = if is_continued { "changed key" } else { "key" };
    let mut line = format!(
        "imported {} and {} at revision {}",
        count(keys, what),
        count(leases, "lease"),
        grouped(revision.unsigned_abs()),
    );
    if deleted > 0 {
        line.push_str(&format!(", with {}", count(deleted, "deletion")));
    }
    context.output.line(&line)?;
    if !is_continued {
        context
            .output
            .line("users are not imported: if etcd has any, add them and `etcdctl auth enable`")?;
    }
    if is_running {
        let more = "run this again for what changes meanwhile; the last time while nothing writes \
                    to etcd, then point its clients at `holm start --etcd`";
        context.output.line(more)?;
    }
    Ok(())
}
