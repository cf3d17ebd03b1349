//! Moving data in and out: from a server to another database, and through the file of a snapshot.

use std::assert_matches;
use std::io::Write;
use std::panic::AssertUnwindSafe;

use etcd::import::{ImportError, Imported, Remote, Source, import};
use futures_util::FutureExt;
use holm_client::Database;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::server::{Server, in_order};

struct Target {
    directory: TempDir,
    db: Database,
}

impl Target {
    async fn new() -> Target {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        Target { directory, db }
    }

    async fn import(&self, source: &Source) -> Result<Imported, ImportError> {
        import(&self.db, source, &mut |_| {}).await
    }

    /// Serves what was imported.
    async fn serve(self) -> Server {
        Server::start_with(self.directory, self.db).await
    }
}

fn from(server: &Server) -> Source {
    Source::Server(Remote { address: server.address.to_string(), ..Remote::default() })
}

async fn all(server: &Server) -> Value {
    let all = json!({ "key": "\0", "range_end": "\0" });
    server.call("kv/range", None, all).await["kvs"].take()
}

async fn put(server: &Server, key: &str, value: &str, lease: u64) {
    let row = json!({ "key": key, "value": value, "lease": lease.to_string() });
    server.call("kv/put", None, row).await;
}

async fn delete(server: &Server, key: &str) {
    server.call("kv/deleterange", None, json!({ "key": key })).await;
}

/// Writes some rows; the last revision is that of a deletion.
async fn fill(server: &Server) {
    server.call("lease/grant", None, json!({ "ID": "7", "TTL": "1000" })).await;
    for number in 0..40 {
        put(server, &format!("k{}", number % 25), &"v".repeat(number * number), 0).await;
    }
    put(server, "leased", "1", 7).await;
    delete(server, "k3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_etcd_is_taken_over_in_two_steps() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let source = from(&server);
    let first = target.import(&source).await.unwrap();
    assert_eq!(
        first,
        Imported { keys: 25, deleted: 0, leases: 1, revision: 43, is_continued: false }
    );
    put(&server, "k1", "new", 0).await;
    delete(&server, "leased").await;
    put(&server, "k2", "leased", 7).await;
    let second = target.import(&source).await.unwrap();
    assert_eq!(
        second,
        Imported { keys: 2, deleted: 1, leases: 1, revision: 46, is_continued: true }
    );
    // What has changed since then is not kept any more.
    put(&server, "k1", "newer", 0).await;
    delete(&server, "k4").await;
    server.call("kv/compaction", None, json!({ "revision": "48" })).await;
    let third = target.import(&source).await.unwrap();
    assert_eq!(
        third,
        Imported { keys: 23, deleted: 1, leases: 1, revision: 48, is_continued: false }
    );
    let expected = all(&server).await;
    let imported = target.serve().await;
    assert_eq!(in_order(&all(&imported).await), in_order(&expected));
    // The past begins there, and revisions go on.
    put(&imported, "k1", "newest", 0).await;
    let then = json!({ "key": "k1", "revision": "48" });
    assert_eq!(imported.call("kv/range", None, then).await["kvs"][0]["value"], "newer");
    let early = json!({ "key": "k1", "revision": "47" });
    assert_eq!(imported.call("kv/range", None, early).await["code"], 11);
    // Who has not seen the last change there has to read the keys anew.
    let missed = json!({ "key": "k1", "start_revision": "48" });
    let (_, end) = imported.watch(None, missed, 1).await;
    assert_eq!(end[0]["compact_revision"], "49");
    // A lease ends with the keys that have it now.
    server.call("lease/revoke", None, json!({ "ID": "7" })).await;
    imported.call("lease/revoke", None, json!({ "ID": "7" })).await;
    let count = json!({ "key": "\0", "range_end": "\0", "count_only": true });
    assert_eq!(imported.call("kv/range", None, count).await["count"], "22");
}

/// It took only what had changed, so rows that a shard had lost stayed wrong.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_recovery_an_import_reads_everything() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let (source, db) = (from(&server), &target.db);
    target.import(&source).await.unwrap();
    let recover = async || {
        db.put(&db.keyspace("other").await.unwrap(), "a", "").await.unwrap();
        let now = db.now().await.unwrap();
        db.hold("cluster-recovered", now, Some(std::time::Duration::ZERO)).await.unwrap();
    };
    recover().await;
    assert!(!target.import(&source).await.unwrap().is_continued);
    assert!(target.import(&source).await.unwrap().is_continued);
    put(&server, "k1", "new", 0).await;
    let wait = |work| tokio::runtime::Handle::current().block_on(work);
    let mut meanwhile = |_| tokio::task::block_in_place(|| wait(recover()));
    assert_matches!(import(db, &source, &mut meanwhile).await, Err(ImportError::Recovered));
    assert!(!target.import(&source).await.unwrap().is_continued);
}

/// Rows of another shard could have later revisions, which were then given again.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_may_have_lost_rows_is_not_written_to() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let (source, db) = (from(&server), target.db.clone());
    target.import(&source).await.unwrap();
    db.hold("repaired", db.now().await.unwrap(), Some(std::time::Duration::ZERO)).await.unwrap();
    let served = target.serve().await;
    let put = async || served.call("kv/put", None, json!({ "key": "a" })).await;
    let refused = put().await;
    assert!(refused.to_string().contains("import"), "{refused}");
    assert!(!import(&db, &source, &mut |_| {}).await.unwrap().is_continued);
    assert_eq!(put().await["header"]["revision"], "44");
}

/// A repair had cut the log back to the import, and the revisions after it were given again.
#[tokio::test(flavor = "multi_thread")]
async fn the_revision_of_an_import_that_was_served_jumps_after_a_repair() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let db = target.db.clone();
    target.import(&from(&server)).await.unwrap();
    let before = target.serve().await;
    all(&before).await;
    db.hold("repaired", db.now().await.unwrap(), Some(std::time::Duration::ZERO)).await.unwrap();
    db.release_hold("etcd").await.unwrap();
    let after = Server::start_with(tempfile::tempdir().unwrap(), db).await;
    let put = after.call("kv/put", None, json!({ "key": "a" })).await;
    assert!(put["header"]["revision"].as_str().unwrap().len() > 9, "{put}");
}

/// A watch from there is accepted, and etcd has lost the deletion.
#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_at_the_next_revision_makes_an_import_read_everything() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    target.import(&from(&server)).await.unwrap();
    delete(&server, "k4").await;
    server.call("kv/compaction", None, json!({ "revision": "44" })).await;
    assert!(!target.import(&from(&server)).await.unwrap().is_continued);
}

/// All pages were read at the first revision, so a long import never ended beside Kubernetes.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_goes_on_while_the_source_is_changed_and_compacted() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    // More than the first page.
    for number in 0..200 {
        put(&server, &format!("m{number:03}"), "old", 0).await;
    }
    let mut meanwhile = Some(async {
        for key in ["k1", "leased", "a", "m199", "z"] {
            put(&server, key, "new", 0).await;
        }
        delete(&server, "k4").await;
        delete(&server, "m198").await;
        put(&server, "k2", "leased", 7).await;
        let done = server.call("kv/compaction", None, json!({ "revision": "244" })).await;
        assert_eq!(done["header"]["revision"], "251");
    });
    let mut after_page = |_| {
        meanwhile
            .take()
            .into_iter()
            .for_each(|it| block_in_place(|| Handle::current().block_on(it)));
    };
    assert_eq!(import(&target.db, &from(&server), &mut after_page).await.unwrap().revision, 251);
    assert!(target.import(&from(&server)).await.unwrap().is_continued);
    let imported = target.serve().await;
    assert_eq!(in_order(&all(&imported).await), in_order(&all(&server).await));
    let lease = imported.call("lease/timetolive", None, json!({ "ID": "7", "keys": true })).await;
    assert_eq!(lease["keys"], json!(["azI="]), "k2 alone, in base64");
}

/// Makes a target take a server for the one that it has imported: an etcd with the same settings
/// keeps its id when it is restored or emptied.
async fn take_for_source(target: &Target, server: &Server) {
    let origin_in = async |target: &Target| {
        let revisions = target.db.keyspace("etcd-revisions").await.unwrap();
        let row = target.db.get(&revisions, typed::encode(&u64::MAX)).await.unwrap().unwrap();
        (revisions, typed::value::decode::<Value>(&row).unwrap())
    };
    let other = Target::new().await;
    other.import(&from(server)).await.unwrap();
    let (revisions, mut origin) = origin_in(target).await;
    origin["cluster"] = origin_in(&other).await.1["cluster"].take();
    let origin = typed::value::encode(&origin).unwrap();
    target.db.put(&revisions, typed::encode(&u64::MAX), origin).await.unwrap();
}

/// Returns a source, and a target with the rows that it had before it was restored. Each has so
/// many puts that the other one lacks.
async fn restored(lost: usize, new: usize) -> (Server, Target) {
    let filled = async |value, puts| {
        let server = Server::start().await;
        fill(&server).await;
        for _ in 0..puts {
            put(&server, "k1", value, 0).await;
        }
        server
    };
    let (before, source) = (filled("lost", lost).await, filled("new", new).await);
    let target = Target::new().await;
    target.import(&from(&before)).await.unwrap();
    take_for_source(&target, &source).await;
    (source, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_that_has_lost_its_data_does_not_empty_the_copy() {
    // After many writes it has the revision of the copy again.
    let cases = [(true, false), (true, true), (false, true)].map(|it| [(it, 1), (it, 60)]);
    for ((has_ended_one, has_died_in_an_import), writes) in cases.into_iter().flatten() {
        let (before, emptied) = (Server::start().await, Server::start().await);
        let (source, target) = (from(&before), Target::new().await);
        fill(&before).await;
        if has_ended_one {
            target.import(&source).await.unwrap();
        }
        if has_died_in_an_import {
            put(&before, "k1", "later", 0).await;
            let mut stop = |_| panic!("interrupted");
            let interrupted = AssertUnwindSafe(import(&target.db, &source, &mut stop));
            assert!(interrupted.catch_unwind().await.is_err());
        }
        for _ in 0..writes {
            put(&emptied, "k1", "written by a client that starts anew", 0).await;
        }
        if has_ended_one || writes > 1 {
            take_for_source(&target, &emptied).await;
        }
        let refused = target.import(&from(&emptied)).await;
        assert_matches!(refused, Err(ImportError::SourceLost { keys: 1, keys_before: 25, .. }));
        assert_eq!(all(&target.serve().await).await.as_array().unwrap().len(), 25);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_the_api_has_not_written_is_passed_over_or_named() {
    let with_key = async |key: &[u8]| {
        let target = Target::new().await;
        target.db.put(&target.db.keyspace("etcd").await.unwrap(), key, "1").await.unwrap();
        target.serve().await
    };
    assert!(!with_key(b"zoo").await.snapshot().await.is_empty());
    // It begins as the keys of the API do.
    let all = json!({ "key": "\0", "range_end": "\0" });
    let said = with_key(b"\x01zoo").await.call("kv/range", None, all).await;
    assert_eq!(said["code"], 9, "clients would repeat what is unavailable: {said}");
    assert!(said["message"].as_str().unwrap().contains("zoo"), "{said}");
    // Only its value is foreign.
    let server = with_key(b"\x01zoo\0").await;
    for path in ["kv/range", "kv/put", "kv/deleterange"] {
        let said = server.call(path, None, json!({ "key": "zoo" })).await;
        assert!(said["message"].as_str().unwrap().contains("zoo"), "{path}: {said}");
    }
}

/// Only the changes after the last import were taken, and the rows were of two histories.
#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_was_restored_is_imported_anew() {
    let (source, target) = restored(1, 1).await;
    put(&source, "k2", "later", 0).await;
    // This import fails after it has replaced the rows that tell the histories apart.
    let mut stop = |_| panic!("interrupted");
    let from_source = from(&source);
    let interrupted = AssertUnwindSafe(import(&target.db, &from_source, &mut stop));
    assert!(interrupted.catch_unwind().await.is_err());
    assert!(!target.import(&from_source).await.unwrap().is_continued);
    assert!(target.import(&from_source).await.unwrap().is_continued);
    assert_eq!(in_order(&all(&target.serve().await).await), in_order(&all(&source).await));
}

/// The newest keys were short-lived, and their number was all that was compared.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_source_is_noticed_behind_keys_that_came_and_went() {
    // Only the first history has changed a key that stays, only the second, or neither.
    for (lost, new) in [("k1", "lock0"), ("lock0", "k1"), ("lock0", "lock0")] {
        let (before, source) = (Server::start().await, Server::start().await);
        let target = Target::new().await;
        for (server, key) in [(&before, lost), (&source, new)] {
            fill(server).await;
            put(server, key, "changed", 0).await;
            for lock in 0..17 {
                put(server, &format!("lock{lock}"), "", 0).await;
            }
        }
        target.import(&from(&before)).await.unwrap();
        for server in [&before, &source] {
            server
                .call("kv/deleterange", None, json!({ "key": "lock", "range_end": "locl" }))
                .await;
        }
        assert!(target.import(&from(&before)).await.unwrap().is_continued);
        take_for_source(&target, &source).await;
        assert_eq!(target.import(&from(&source)).await.unwrap().is_continued, lost == new);
        assert_eq!(in_order(&all(&target.serve().await).await), in_order(&all(&source).await));
    }
}

/// One put made the rows of several revisions last, and no import was taken any more.
#[tokio::test(flavor = "multi_thread")]
async fn no_key_is_changed_until_an_interrupted_import_has_ended() {
    for is_first in [true, false] {
        let (server, target) = (Server::start().await, Target::new().await);
        fill(&server).await;
        let (source, db) = (from(&server), target.db.clone());
        if !is_first {
            target.import(&source).await.unwrap();
        }
        put(&server, "other", "1", 0).await;
        let (imported, expected) = (target.serve().await, all(&server).await);
        let mut stop = |_| panic!("interrupted");
        assert!(AssertUnwindSafe(import(&db, &source, &mut stop)).catch_unwind().await.is_err());
        for call in ["kv/put", "kv/deleterange"] {
            let said = imported.call(call, None, json!({ "key": "k1" })).await;
            assert!(said["message"].as_str().is_some_and(|it| it.contains("import")), "{said}");
        }
        // If the source is lost, a snapshot saves what there is.
        let (mut file, other) = (tempfile::NamedTempFile::new().unwrap(), Target::new().await);
        file.write_all(&imported.snapshot().await).unwrap();
        other.import(&Source::File(file.path().to_path_buf())).await.unwrap();
        let saved = other.serve().await;
        assert_eq!(in_order(&all(&saved).await), in_order(&expected));
        let lease = saved.call("lease/timetolive", None, json!({ "ID": "7" })).await;
        assert_eq!(lease["grantedTTL"], "1000", "its keys would end at once");

        import(&db, &source, &mut |_| {}).await.unwrap();
        let said = imported.call("kv/put", None, json!({ "key": "k1" })).await;
        assert_eq!(said["header"]["revision"], "45");
    }
}

/// What it had written stayed if the source was restored to a state without that.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_of_changes_that_fails_is_followed_by_a_whole_one() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let source = from(&server);
    target.import(&source).await.unwrap();
    put(&server, "other", "1", 0).await;
    let mut stop = |_| panic!("interrupted");
    assert!(AssertUnwindSafe(import(&target.db, &source, &mut stop)).catch_unwind().await.is_err());
    assert!(!target.import(&source).await.unwrap().is_continued);
}

/// The import from the server counted as continued, so the rows of the file stayed.
#[tokio::test(flavor = "multi_thread")]
async fn so_is_that_of_a_file_after_an_import_from_a_server_without_data() {
    let (empty, other, target) =
        (Server::start().await, Server::start().await, Target::new().await);
    target.import(&from(&empty)).await.unwrap();
    fill(&other).await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&other.snapshot().await).unwrap();
    let (source, mut stop) = (Source::File(file.path().to_path_buf()), |_| panic!("interrupted"));
    assert!(AssertUnwindSafe(import(&target.db, &source, &mut stop)).catch_unwind().await.is_err());
    put(&empty, "only", "1", 0).await;
    target.import(&from(&empty)).await.unwrap();
    assert_eq!(in_order(&all(&target.serve().await).await), in_order(&all(&empty).await));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_an_import_brings_no_higher_revision() {
    for new in [1, 3] {
        let (source, target) = restored(3, new).await;
        let db = target.db.clone();
        let imported = target.serve().await;
        let mut next =
            imported.answers("watch", json!({ "create_request": { "key": "k1" } })).await;
        assert_eq!(next().await["created"], true);
        import(&db, &from(&source), &mut |_| {}).await.unwrap();
        assert_eq!(next().await["compact_revision"], (44 + new).to_string());
    }
}

/// It got some of the puts, no deletion, and went on.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_as_compacted_when_more_is_imported() {
    for is_written in [false, true] {
        let (server, target) = (Server::start().await, Target::new().await);
        fill(&server).await;
        target.import(&from(&server)).await.unwrap();
        let db = target.db.clone();
        let imported = target.serve().await;
        let watched = json!({ "key": "\0", "range_end": "\0", "start_revision": "44" });
        let ((_, end), ()) = tokio::join!(imported.watch(None, watched, 1), async {
            put(&server, "k1", "new", 0).await;
            delete(&server, "k4").await;
            import(&db, &from(&server), &mut |_| {}).await.unwrap();
            if is_written {
                put(&imported, "own", "1", 0).await;
            }
        });
        assert_eq!(end[0]["compact_revision"], "46", "{end:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_no_obstacle_if_the_source_has_no_users() {
    let (server, user) = (Server::start().await, Some(("root".into(), "secret".into())));
    let remote = Remote { address: server.address.to_string(), user, ..Remote::default() };
    Source::Server(remote).check().await.unwrap();
}

/// All that it said was "transport error".
#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_hangs_up_is_asked_about_its_tls() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let remote =
        Remote { address: listener.local_addr().unwrap().to_string(), ..Remote::default() };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.readable().await;
        }
    });
    let said = Source::Server(remote).check().await.unwrap_err().to_string();
    assert!(said.contains("ETCDCTL_CACERT") || said.contains("no connection"), "{said}");
}

/// It waited for ever.
#[tokio::test(start_paused = true)]
async fn a_source_that_never_answers_the_handshake_is_given_up() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let remote = Remote { address, authority: Some(Vec::new()), ..Remote::default() };
    // Time stands still until the connection is there.
    let _accepted = tokio::task::spawn_blocking(move || listener.accept());
    let source = Source::Server(remote);
    let ended = tokio::time::timeout(std::time::Duration::from_secs(3600), source.check()).await;
    assert!(ended.unwrap().unwrap_err().to_string().contains("no connection"));
}

/// The next import found nothing changed, and the key stayed away.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_brings_back_a_key_that_was_deleted_here() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    target.import(&from(&server)).await.unwrap();
    let rows = target.db.keyspace("etcd").await.unwrap();
    target.db.delete(&rows, typed::encode(&b"k15".to_vec())).await.unwrap();
    assert!(!target.import(&from(&server)).await.unwrap().is_continued);
    assert_eq!(all(&target.serve().await).await, all(&server).await);
}

/// Its keys stayed for ever.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_ends_during_an_import_is_there_for_its_keys() {
    let source = Target::new().await;
    let db = source.db.clone();
    let (server, target) = (source.serve().await, Target::new().await);
    fill(&server).await;
    // The import reads the keys at a revision, and the leases as they are later.
    db.delete(&db.keyspace("etcd-leases").await.unwrap(), typed::encode(&7_i64)).await.unwrap();
    target.import(&from(&server)).await.unwrap();
    let imported = target.serve().await;
    imported.call("lease/revoke", None, json!({ "ID": "7" })).await;
    assert!(imported.call("kv/range", None, json!({ "key": "leased" })).await["kvs"].is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_others_are_not_overwritten() {
    let (server, other) = (Server::start().await, Server::start().await);
    fill(&server).await;
    put(&other, "a", "1", 0).await;
    let target = Target::new().await;
    target.import(&from(&other)).await.unwrap();
    let refused = target.import(&from(&server)).await;
    assert_matches!(refused, Err(ImportError::HasData { revision: 2 }));
    // Once something was written there, nothing is imported.
    let db = target.db.clone();
    let imported = target.serve().await;
    put(&imported, "own", "1", 0).await;
    for source in [&server, &other] {
        let refused = import(&db, &from(source), &mut |_| {}).await;
        assert_matches!(refused, Err(ImportError::HasData { revision: 3 }));
    }
    assert_eq!(imported.call("kv/range", None, json!({ "key": "own" })).await["count"], "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_has_everything() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    // It came first in the file, and etcd found no lease behind it.
    server.call("lease/grant", None, json!({ "ID": "-5", "TTL": "600" })).await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let bytes = server.snapshot().await;
    file.write_all(&bytes).unwrap();
    let source = Source::File(file.path().to_path_buf());
    source.check().await.unwrap();
    let done = target.import(&source).await.unwrap();
    assert_eq!(
        done,
        Imported { keys: 25, deleted: 0, leases: 2, revision: 43, is_continued: false }
    );
    let expected = all(&server).await;
    assert_eq!(in_order(&all(&target.serve().await).await), in_order(&expected));
    // Without the checksum it is the file of a data directory.
    assert!(!source.may_be_behind());
    file.as_file().set_len(bytes.len() as u64 - 32).unwrap();
    assert!(source.check().await.is_ok() && source.may_be_behind());
    // The checksum covers all of it.
    let mut damaged = bytes;
    damaged[9000] ^= 1;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&damaged).unwrap();
    let refused = Source::File(file.path().to_path_buf()).check().await.unwrap_err().to_string();
    assert!(refused.contains("checksum"), "{refused}");
}

/// Its keys had leases that the file lacked, and revisions above that of the file.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_an_interrupted_import_has_the_leases_of_its_keys() {
    let server = Server::start().await;
    fill(&server).await;
    let saved = async |server: &Server| {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&server.snapshot().await).unwrap();
        (Source::File(file.path().to_path_buf()), file)
    };
    let ((source, _file), target) = (saved(&server).await, Target::new().await);
    let mut stop = |_| panic!("interrupted");
    assert!(AssertUnwindSafe(import(&target.db, &source, &mut stop)).catch_unwind().await.is_err());
    let (part, file) = saved(&target.serve().await).await;
    // The id 7 and 3,600 seconds, as etcd stores a lease.
    let lease = b"\0\0\0\0\0\0\0\x07\x08\x07\x10\x90\x1c";
    assert!(std::fs::read(file.path()).unwrap().windows(lease.len()).any(|it| it == lease));
    assert_eq!(Target::new().await.import(&part).await.unwrap().keys, 25);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_outlasts_its_token() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let root = json!({ "name": "root", "password": "p" });
    server.call("auth/user/add", None, root.clone()).await;
    server.call("auth/user/grant", None, json!({ "user": "root", "role": "root" })).await;
    server.call("auth/enable", None, json!({})).await;
    let refused = target.import(&from(&server)).await.unwrap_err().to_string();
    assert!(refused.contains("set ETCDCTL_USER"), "{refused}");
    let end_tokens = async || {
        let login = server.call("auth/authenticate", None, root.clone()).await;
        let done = server.call("auth/user/changepw", login["token"].as_str(), root.clone()).await;
        assert!(done["header"].is_object(), "{done}");
    };
    let mut progress = |_| block_in_place(|| Handle::current().block_on(end_tokens()));
    let (address, user) = (server.address.to_string(), Some(("root".into(), "p".into())));
    let source = Source::Server(Remote { address, user, ..Remote::default() });
    let imported = import(&target.db, &source, &mut progress).await.unwrap();
    assert_eq!((imported.keys, imported.leases), (25, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_was_paused_writes_nothing_after_a_later_one() {
    let (server, target) = (Server::start().await, Target::new().await);
    fill(&server).await;
    let (source, db) = (from(&server), target.db.clone());
    let imported = target.serve().await;
    let mut meanwhile = Some(async || {
        import(&db, &source, &mut |_| {}).await.unwrap();
        imported.call("lease/grant", None, json!({ "ID": "8", "TTL": "1000" })).await;
        put(&imported, "k9", "mine", 0).await;
    });
    let mut pause =
        |_| _ = meanwhile.take().map(|it| block_in_place(|| Handle::current().block_on(it())));
    let ended = import(&db, &source, &mut pause).await;
    let leases = imported.call("lease/leases", None, json!({})).await;
    assert_eq!(leases["leases"].as_array().unwrap().len(), 2, "{leases}");
    assert!(all(&imported).await.to_string().contains("mine"));
    assert_matches!(ended, Err(ImportError::Overtaken));
}
