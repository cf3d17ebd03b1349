//! Users of servers and clusters.

use std::assert_matches;

use holm_client::{Admin, Batch, Error, Grant, KeyRange, Options, Right};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, date_time_ymd};
use serde_json::json;

use crate::bed::{Bed, Said};
use crate::cluster::{three, wait_for};
use crate::etcd::post;
use crate::served::Served;
use crate::sharded::leaders;

const PASSWORD: &str = "correct horse";

/// Runs a command as a user.
fn by(bed: &Bed, user: &str, at: &Served, arguments: &str) -> Said {
    let url = at.url();
    let command = format!("HOLM_PASSWORD='{PASSWORD}' holm --user {user} --db {url} {arguments}");
    Said::from(bed.sh(&command))
}

fn text(said: &Said) -> String {
    String::from_utf8_lossy(&said.out).into_owned()
}

#[test]
fn rights_hold_at_every_node_and_in_every_shard() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let urls: Vec<String> = nodes.iter().map(Served::url).collect();
    bed.ok(&["--db", &urls[0], "put", "a1", "1"]);
    let added = bed.holm(&["--db", &urls[1], "user", "add", "root"], PASSWORD.as_bytes());
    assert_eq!(added.code, 0, "{added:?}");
    for (at, node) in nodes.iter().enumerate() {
        // Each node knows it within a moment.
        wait_for(|| {
            let said = bed.holm(&["--db", &urls[at], "get", "a1"], b"");
            if said.err.contains("log in") { Ok(()) } else { Err(said.err.into()) }
        });
        assert_eq!(text(&by(&bed, "root", node, "get a1")), "1\n");
        let wrong = by(&bed, "eve", node, "get a1");
        assert!(text(&wrong).contains("the user or the password is wrong"), "{wrong:?}");
    }
    assert_eq!(by(&bed, "root", &nodes[2], "cluster split m").code, 0);
    wait_for(|| {
        let said = text(&by(&bed, "root", &nodes[0], "cluster shards -o json"));
        if said.matches("\"leader\":").count() == 2 { Ok(()) } else { Err(said.into()) }
    });

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let root = Options::new().user("root", PASSWORD);
        let admin = Admin::with(&urls[2], &root).unwrap();
        admin.set_password("ada", PASSWORD).await.unwrap();
        for (right, prefix) in [(Right::Read, ""), (Right::Write, "a"), (Right::Write, "z")] {
            let prefix = prefix.as_bytes().to_vec().into();
            let grant = Grant { right: right.into(), keyspace: "default".into(), prefix };
            admin.grant("ada", grant).await.unwrap();
        }
        // The rights reach each node within a moment. A client may go to any of them later.
        for node in &nodes {
            wait_for(|| {
                let said = by(&bed, "ada", node, "put z2 0");
                if said.code == 0 { Ok(()) } else { Err(said.err.into()) }
            });
        }
        // The hint at other keyspaces needed the right to read all of this one.
        admin.set_password("bob", PASSWORD).await.unwrap();
        let (right, prefix) = (Right::Read.into(), "a".into());
        admin.grant("bob", Grant { right, keyspace: "default".into(), prefix }).await.unwrap();
        wait_for(|| {
            let said = by(&bed, "bob", &nodes[0], "scan --prefix absent");
            if said.code == 0 && said.err.is_empty() { Ok(()) } else { Err(said.err.into()) }
        });
        admin.remove_user("bob").await.unwrap();
        // Commands that had looked a moment before brought one back, and replaced another.
        let refused = admin.change_password("bob", PASSWORD).await.unwrap_err();
        assert!(refused.to_string().contains("there is no user"), "{refused}");
        let refused = admin.add_user("ada", "another horse").await.unwrap_err();
        assert!(refused.to_string().contains("already"), "{refused}");
        for url in &urls {
            let db = Options::new().user("ada", PASSWORD).open(url).await.unwrap();
            let keys = db.keyspace("default").await.unwrap();
            // The keys are in both shards.
            let both = async |second: &str| {
                let batch = Batch::new().put(&keys, "a2", url).put(&keys, second, url);
                db.execute(batch).await.map(drop)
            };
            both("z2").await.unwrap();
            let refused = both("b").await.unwrap_err();
            assert!(refused.to_string().contains("may not write default/b"), "{refused}");
            let mut txn = db.begin();
            assert_eq!(txn.get(&keys, "z2").await.unwrap().unwrap(), url.as_bytes());
            txn.put(&keys, "b", "1").unwrap();
            txn.put(&keys, "z3", "1").unwrap();
            assert_matches!(txn.commit().await, Err(Error::Denied(_)));
            assert_eq!(db.get(&keys, "z3").await.unwrap(), None, "all or nothing");
            // Many small calls share a stream, whose user is the same.
            for _ in 0..40 {
                assert_matches!(db.put(&keys, "b", "1").await, Err(Error::Denied(_)));
                db.put(&keys, "z3", "1").await.unwrap();
            }
            db.execute(Batch::new().delete(&keys, "z3")).await.unwrap();
            let lives = async |txn: &mut holm_client::Transaction| {
                txn.put(&keys, "a3", "1")?;
                txn.set_lifetime(&keys, "a3", std::time::Duration::from_secs(900)).await
            };
            assert!(db.transact(lives).await.unwrap());
            assert!(db.lifetime(&keys, "a3").await.unwrap().is_some());
            db.delete(&keys, "a3").await.unwrap();
            let snapshot = db.snapshot().await.unwrap();
            assert_eq!(snapshot.scan(&keys, KeyRange::all()).collect().await.unwrap().len(), 3);
            assert_matches!(db.keyspace("new").await, Err(Error::Denied(_)));
            let admin = Admin::with(url, &Options::new().user("ada", PASSWORD)).unwrap();
            assert_matches!(admin.flush().await, Err(Error::Denied(_)));
            assert_matches!(admin.lead(None).await, Err(Error::Denied(_)));
        }
        let token = admin.create_token("ada", std::time::Duration::from_secs(60)).await.unwrap();
        let db = Options::new().token(token).open(&urls[1]).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        db.put(&keys, "a2", "by token").await.unwrap();
        admin.set_password("ada", "another horse").await.unwrap();
        while db.put(&keys, "a2", "by token").await.is_ok() {}
        // No retry makes a wrong token right.
        let wrong = Options::new().token("wrong").timeout(std::time::Duration::MAX);
        let refused = async { wrong.open(&urls[1]).await?.keyspace("default").await.map(drop) };
        let refused = refused.await;
        assert_matches!(refused, Err(Error::Denied(_)));
        admin.remove_user("ada").await.unwrap();
        admin.remove_user("root").await.unwrap();
    });
    wait_for(|| {
        let said = bed.holm(&["--db", &urls[0], "put", "b", "2"], b"");
        if said.code == 0 { Ok(()) } else { Err(said.err.into()) }
    });
    assert_eq!(leaders(&bed, &nodes[0], 2).len(), 2);
}

#[test]
fn a_running_scan_ends_with_its_user() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (url, root) = (served.url(), Options::new().user("root", PASSWORD));
        let db = Options::new().open(&url).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        // More than may be on its way to a client.
        for number in 0..64 {
            db.put(&keys, [number], vec![number; 1 << 20]).await.unwrap();
        }
        let admin = Admin::with(&url, &root).unwrap();
        admin.set_password("root", PASSWORD).await.unwrap();
        // From here on it has to log in.
        admin.set_password("ada", PASSWORD).await.unwrap();
        admin.grant("ada", Grant { right: Right::Read.into(), ..Grant::default() }).await.unwrap();
        let db = Options::new().user("ada", PASSWORD).open(&url).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let snapshot = db.snapshot().await.unwrap();
        let mut scan = snapshot.scan(&keys, KeyRange::all());
        scan.try_next().await.unwrap().unwrap();
        admin.remove_user("ada").await.unwrap();
        while db.get(&keys, "a").await.is_ok() {}
        let rest = scan.collect().await.map(|rows| rows.len());
        assert_matches!(rest, Err(Error::Denied(_)));
    });
}

#[test]
fn who_may_write_a_keyspace_may_import_into_it() {
    let bed = Bed::new();
    let mut served = Served::start(&bed, &[]);
    bed.write("a.csv", "id,name\n1,Anna\n2,Ben\n");
    let added = bed.holm(&["--db", &served.url(), "user", "add", "root"], PASSWORD.as_bytes());
    assert_eq!(added.code, 0, "{added:?}");
    for command in ["user add ada", "grant ada write fresh"] {
        let command = format!(
            "printf '{PASSWORD}' | HOLM_PASSWORD='{PASSWORD}' holm --user root --db {} {command}",
            served.url()
        );
        assert!(bed.sh(&command).status.success(), "{command}");
    }
    let import = "--keyspace fresh import a.csv --key id";
    let said = by(&bed, "ada", &served, import);
    assert!(text(&said).contains("imported 2 records into fresh"), "{said:?}");
    assert!(text(&said).contains("cannot be continued"), "{said:?}");
    // The keyspace of the notes is there now, and still not this user's.
    assert_eq!(by(&bed, "root", &served, import).code, 0);
    let said = by(&bed, "ada", &served, import);
    assert!(text(&said).contains("imported 2 records into fresh"), "{said:?}");
    let said = by(&bed, "ada", &served, "--keyspace other import a.csv --key id");
    assert!(said.code == 1 && text(&said).contains("may not write all of other"), "{said:?}");
    // To continue an import takes no right to read its rows.
    for right in ["read", "write"] {
        assert_eq!(by(&bed, "root", &served, &format!("grant ada {right} holm.imports")).code, 0);
    }
    bed.write("a.csv", "id,name\n1,Anna\n2,Ben,too many\n");
    assert_eq!(by(&bed, "ada", &served, import).code, 1);
    bed.write("a.csv", "id,name\n1,Anna\n2,Ben\n");
    let said = by(&bed, "ada", &served, &format!("{import} --continue"));
    assert!(text(&said).contains("1 of them before"), "{said:?}");
    let refused =
        std::iter::repeat_with(|| served.log_to("audit")).find(|it| it["code"].is_string());
    assert_eq!(refused.unwrap()["operation"], "open_keyspace");
}

/// It locked the key that it had lost over, which takes the right to write, and was refused.
#[test]
fn a_transaction_that_is_run_again_needs_no_more_rights() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let added = bed.holm(&["--db", &served.url(), "user", "add", "root"], PASSWORD.as_bytes());
    assert_eq!(added.code, 0, "{added:?}");
    bed.write("password", PASSWORD);
    for command in ["user add ada < password", "grant ada read k", "grant ada write k/own"] {
        assert_eq!(by(&bed, "root", &served, command).code, 0, "{command}");
    }
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let open = async |user| Options::new().user(user, PASSWORD).open(&served.url()).await;
        let (root, ada) = (open("root").await.unwrap(), open("ada").await.unwrap());
        let (keys, mut losses) = (root.keyspace("k").await.unwrap(), 0..3);
        let done = ada.transact(async |txn| {
            txn.get(&keys, "other").await?;
            if losses.next().is_some() {
                root.put(&keys, "other", "").await?;
            }
            txn.put(&keys, "own", "")
        });
        done.await.unwrap();
        // A refused lock ends its transaction, and so the earlier locks.
        let mut txn = ada.begin();
        txn.get_for_update(&keys, "own").await.unwrap();
        assert_matches!(txn.lock_range(&keys, ..).await, Err(Error::Denied(_)));
        let listed = text(&by(&bed, "root", &served, "cluster transactions"));
        assert!(listed.starts_with("no transaction holds locks"), "{listed}");
    });
}

/// Makes a folder with the certificate of a client that has ended.
fn old_certificate(bed: &Bed) {
    let read = |name: &str| String::from_utf8(bed.read(&format!("holm-certs/{name}"))).unwrap();
    let authority = KeyPair::from_pem(&read("ca.key")).unwrap();
    let authority = Issuer::from_ca_cert_pem(&read("ca.crt"), authority).unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "root");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.not_after = date_time_ymd(2020, 1, 1);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &authority).unwrap();
    std::fs::create_dir(bed.path.join("old")).unwrap();
    bed.write("old/ca.crt", read("ca.crt"));
    bed.write("old/client.crt", certificate.pem());
    bed.write("old/client.key", key.serialize_pem());
}

#[test]
fn certificates_name_users() {
    let bed = Bed::new();
    bed.ok(&["cert", "ca"]);
    bed.ok(&["cert", "node", "127.0.0.1"]);
    bed.ok(&["cert", "client", "root"]);
    let mut served = Served::start(&bed, &["--certs", "holm-certs"]);
    let url = served.url();
    let with = |arguments: &str, input: &str| {
        let command =
            format!("printf '%s' '{input}' | holm --certs holm-certs --db {url} {arguments}");
        Said::from(bed.sh(&command))
    };
    assert_eq!(with("put a 1", "").code, 0);
    let first = with("user add root --by-certificate", "");
    assert!(text(&first).contains("the first user has a password"), "{first:?}");
    assert_eq!(with("user add root", PASSWORD).code, 0);
    assert_eq!(text(&with("get a", "")), "1\n");
    assert_eq!(with("user add ada", PASSWORD).code, 0);
    assert_eq!(with("grant ada read default/a", "").code, 0);
    old_certificate(&bed);
    let said = Said::from(bed.sh(&format!("holm --certs old --db {url} get a")));
    assert!(said.code == 7 && text(&said).contains("they have ended"), "{said:?}");
    let listed = text(&with("user", ""));
    assert!(listed.contains("password  administer"), "{listed}");
    assert!(listed.contains("password  read default/a"), "{listed}");
    assert_eq!(text(&with("user list", "")), listed);
    assert!(!text(&with("user -o json", "")).contains("argon2"));
    // A directory that no server has open needs no login.
    served.signal("-TERM");
    served.wait();
    assert!(bed.ok(&["user"]).contains("ada"));
    // The right that she lacks kept the other one from being taken back.
    let said = bed.holm(&["revoke", "ada", "write,read", "default/a"], b"");
    assert!(said.code == 1 && said.err.contains("ada has the right no more: read"), "{said:?}");
    assert_eq!(bed.holm(&["grant", "ada", "read", "default\r"], b"").code, 1);
    // It gave the right to all keyspaces.
    for place in ["", "default/"] {
        assert_eq!(bed.holm(&["grant", "ada", "read", place], b"").code, 2);
    }
    for keyspace in ["orders", "default"] {
        assert_eq!(bed.holm(&["--keyspace", keyspace, "grant", "ada", "read"], b"").code, 2);
    }
    assert!(!bed.ok(&["user"]).contains("default/a"));
    bed.ok(&["grant", "ada", "read", "default/a"]);
    // She was said to have the right no more.
    bed.ok(&["grant", "ada", "read", "default/ab"]);
    for code in [0, 1] {
        let said = bed.holm(&["revoke", "ada", "read", "default/ab"], b"");
        assert!(said.code == code && said.err.contains("the right `read default/a`"), "{said:?}");
    }
    let said = bed.holm(&["revoke", "ada", "read", "default/a"], b"");
    assert_eq!((said.code, &*said.err), (0, ""));
}

/// Only `--user` counted as a login.
#[test]
fn only_its_owner_can_read_an_export_that_needs_a_login() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    bed.holm(&["--db", &served.url(), "user", "add", "root"], PASSWORD.as_bytes());
    let token = text(&by(&bed, "root", &served, "user token root --for 1d"));
    // As from a file.
    let token = format!("HOLM_TOKEN='{}\r\n'", token.lines().next().unwrap());
    for login in [format!("HOLM_USER=root HOLM_PASSWORD='{PASSWORD}'"), token] {
        let export = format!("{login} holm --db {} export rows.jsonl", served.url());
        let script = format!("umask 022; {export} && stat -c %a rows.jsonl && rm rows.jsonl");
        let said = Said::from(bed.sh(&script));
        assert!(text(&said).ends_with("600\n"), "{said:?}");
    }
}

#[test]
fn a_server_warns_before_its_own_token_ends() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    bed.holm(&["--db", &served.url(), "user", "add", "root"], PASSWORD.as_bytes());
    let token = text(&by(&bed, "root", &served, "user token root --for 2d"));
    drop(served);
    let variable = ("HOLM_TOKEN", token.lines().next().unwrap());
    let served = Served::start_with(&bed, &[variable], &["--etcd", "127.0.0.1:0"]);
    wait_for(|| {
        let (code, page) = served.page("/readyz?verbose");
        if code == 200 && page.contains("ends within 2d") { Ok(()) } else { Err(page.into()) }
    });
}

/// The API of etcd refused all calls until the server was started again.
#[test]
fn a_server_takes_its_new_password_from_the_file() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    bed.holm(&["--db", &served.url(), "user", "add", "root"], PASSWORD.as_bytes());
    drop(served);
    bed.write("password", PASSWORD);
    let login = [("HOLM_USER", "root"), ("HOLM_PASSWORD_FILE", "password")];
    let mut served = Served::start_with(&bed, &login, &["--etcd", "127.0.0.1:0"]);
    let url = served.log_to("etcd")["address"].as_str().unwrap().to_string();
    let put = || post(&url["http://".len()..], "kv/put", &json!({"key": "YQ=="}));
    assert_eq!(put()["header"]["revision"], "2");
    bed.write("password", "another horse");
    assert_eq!(by(&bed, "root", &served, "user password root < password").code, 0);
    assert_eq!(put()["header"]["revision"], "3");
}

/// It showed only when the server next began to make backups.
#[test]
fn a_server_warns_of_a_key_that_does_not_fit_its_backups() {
    let bed = Bed::new();
    bed.write("old", "1".repeat(64));
    bed.write("new", "2".repeat(64));
    bed.ok(&["put", "a", "1"]);
    bed.ok(&["backup", "target", "--key-file", "old"]);
    let arguments = ["--backup", "target", "--backup-key", "new", "--db", "other"];
    let first = Served::start(&bed, &[]);
    let mut served = Served::start(&bed, &[&arguments[..], &["--join", &first.address]].concat());
    assert!(served.log_to("backup_key_wrong").to_string().contains("this is the wrong key"));
    wait_for(|| {
        let (_, page) = served.page("/readyz?verbose");
        if page.contains("--backup-key does not fit") { Ok(()) } else { Err(page.into()) }
    });
}
