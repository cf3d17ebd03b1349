//! Who may do what.

use std::slice::from_ref;

use bytes::Bytes;
use holm::Accounts;
use protocol::lifetimes::{LIFETIMES, written_name};
use protocol::v1::change_user_request::Change;
use protocol::v1::operation::Action;
use protocol::v1::*;

use super::*;
use crate::observe::Operation;

fn grant(right: Right, keyspace: &str, prefix: &str) -> Grant {
    Grant {
        right: right.into(),
        keyspace: keyspace.into(),
        prefix: Bytes::copy_from_slice(prefix.as_bytes()),
    }
}

/// Returns the accounts of an administrator and of ada, who has these rights.
fn accounts(grants: &[Grant]) -> Accounts {
    let mut accounts = Accounts::new();
    // No more passwords than needed, because their hashes take long.
    for (user, password) in [("root", "correct horse"), ("ada", "")] {
        apply(&mut accounts, user, &Change::Password(password.into())).unwrap();
    }
    for grant in grants {
        apply(&mut accounts, "ada", &Change::Grant(grant.clone())).unwrap();
    }
    accounts
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn set(key: &str) -> ReadSet {
    ReadSet { keyspace: "k".into(), keys: vec![bytes(key)], ranges: Vec::new() }
}

fn span(start: &str, end: Option<&str>) -> Option<KeyRange> {
    Some(KeyRange { start: bytes(start), end: end.map(bytes) })
}

/// Returns whether ada may make a call, with a token.
fn may(grants: &[Grant], message: &impl Asks) -> bool {
    static KNOWN: std::sync::LazyLock<Accounts> = std::sync::LazyLock::new(|| accounts(&[]));
    let (users, mut accounts) = (Users::default(), KNOWN.clone());
    for grant in grants {
        apply(&mut accounts, "ada", &Change::Grant(grant.clone())).unwrap();
    }
    users.learn(&accounts);
    let token = users.token("ada", Duration::from_secs(60)).unwrap();
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
    users.admit(Operation::Get, &headers, &Extensions::default(), message).is_ok()
}

#[test]
fn only_who_may_write_a_range_holds_its_writers_back() {
    let grants = [grant(Right::Read, "k", ""), grant(Right::Write, "k", "a")];
    let users = Users::default();
    let precedes = |caller: &Caller, end| {
        let action =
            Some(Action::Scan(ScanStep { range: span("a", Some(end)), ..Default::default() }));
        let operations = vec![protocol::v1::Operation { keyspace: "k".into(), action }];
        let batch = ExecuteRequest { operations, ..Default::default() };
        crate::precedence::may_precede(&users, caller, &batch)
    };
    assert!(precedes(&Caller::Anybody, "c"));
    users.learn(&accounts(&grants));
    let token = users.token("ada", Duration::from_secs(60)).unwrap();
    let headers =
        HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {token}").parse().unwrap())]);
    let ada = users.identify(&headers, &Extensions::default()).unwrap();
    assert_eq!(["b", "c"].map(|end| precedes(&ada, end)), [true, false]);
    let told = LockKeysRequest { is_precedence: true, ..Default::default() };
    assert!(!may(&grants, &told) && may(&[grant(Right::Administer, "", "")], &told));
}

/// A commit was denied after scans of `tenant1` and `tenant2`, which were allowed.
#[test]
fn neighbouring_rights_cover_a_range_together() {
    let mut grants = Vec::from(["t2", "t1", "t1x", "t4"].map(|it| grant(Right::Read, "k", it)));
    grants.extend([grant(Right::Write, "k", "t3"), grant(Right::Read, "other", "t3")]);
    let allowed = |start, end| {
        let ranges = Vec::from_iter(span(start, end));
        let reads = vec![ReadSet { ranges, ..set("t1") }];
        may(&grants, &CommitRequest { reads, ..Default::default() })
    };
    assert!(allowed("t1", Some("t3")) && allowed("t1y", Some("t25")));
    for (start, end) in [("t1", Some("t3\0")), ("t0", Some("t3")), ("t2", Some("t5")), ("t1", None)]
    {
        assert!(!allowed(start, end), "{start}..{end:?}");
    }
}

/// Whether a request may be made with some rights.
type Allowed = Box<dyn Fn(&[Grant]) -> bool>;

#[test]
fn each_request_needs_the_right_for_each_key_that_it_touches() {
    let (read, write) = (grant(Right::Read, "k", "a"), grant(Right::Write, "k", "a"));
    let (all, other) = (grant(Right::Read, "", ""), grant(Right::Read, "other", ""));
    let check = |message: &dyn Fn(&str) -> Allowed, needs: [bool; 2]| {
        let [reads, writes] = needs;
        assert!(message("a1")(&[read.clone(), write.clone()]));
        assert_eq!(message("a1")(from_ref(&read)), !writes);
        assert_eq!(message("a1")(from_ref(&write)), !reads);
        assert_eq!(message("a1")(from_ref(&all)), !writes);
        assert!(!message("a1")(from_ref(&other)) && !message("a1")(&[]));
        assert!(!message("b")(&[read.clone(), write.clone()]), "another prefix");
        assert!(message("b")(&[grant(Right::Administer, "", "")]));
    };
    /// Boxes a request for any key.
    macro_rules! of {
        ($key:ident => $request:expr) => {
            &|$key: &str| {
                let request = $request;
                Box::new(move |grants: &[Grant]| may(grants, &request))
            }
        };
    }
    let steps = |action: Action| ExecuteRequest {
        operations: vec![
            protocol::v1::Operation { keyspace: "k".into(), action: None },
            protocol::v1::Operation { keyspace: String::new(), action: Some(action) },
        ],
        ..Default::default()
    };
    let keys = |key: &str| vec![Keys { keyspace: "k".into(), keys: vec![bytes(key)] }];
    let put = |key: &str| {
        let writes = vec![Write { key: bytes(key), value: None }];
        vec![WriteSet { keyspace: "k".into(), writes }]
    };
    let within = |key: &str| span(key, Some(&format!("{key}9")));
    let k = || "k".to_string();
    let (reads, writes, both) = ([true, false], [false, true], [true, true]);
    check(of!(it => GetRequest { keyspace: k(), key: bytes(it), ..Default::default() }), reads);
    check(of!(it => BatchGetRequest { keys: keys(it), ..Default::default() }), reads);
    let scan = |range| ScanRequest { keyspace: k(), range, ..Default::default() };
    check(of!(it => scan(within(it))), reads);
    let watch = |range| WatchRequest { keyspace: k(), range, ..Default::default() };
    check(of!(it => watch(within(it))), reads);
    check(of!(it => CommitRequest { reads: vec![set(it)], ..Default::default() }), reads);
    check(of!(it => CommitRequest { writes: put(it), ..Default::default() }), writes);
    check(of!(it => CheckRequest { reads: vec![set(it)], ..Default::default() }), reads);
    check(of!(it => CheckRequest { written: keys(it), ..Default::default() }), writes);
    check(of!(it => LockKeysRequest { keys: keys(it), ..Default::default() }), both);
    let ranges = |range| vec![LockedRange { keyspace: k(), range }];
    check(of!(it => LockKeysRequest { ranges: ranges(within(it)), ..Default::default() }), both);
    check(of!(it => steps(Action::Get(bytes(it)))), reads);
    check(of!(it => steps(Action::Check(Check { key: bytes(it), expected: None }))), reads);
    check(of!(it => steps(Action::Put(put(it).remove(0).writes.remove(0)))), writes);
    check(of!(it => steps(Action::Delete(bytes(it)))), writes);
    check(of!(it => steps(Action::Add(Add { key: bytes(it), delta: 1 }))), both);
    check(of!(it => steps(Action::DeleteRange(within(it).unwrap()))), both);
    let rows = |range| Action::Scan(ScanStep { range, ..Default::default() });
    check(of!(it => steps(rows(within(it)))), reads);
    // The lifetime of a key belongs to the key.
    let lifetime = |key: &str| GetRequest {
        keyspace: LIFETIMES.into(),
        key: bytes(&format!("k/{key}")),
        ..Default::default()
    };
    check(of!(it => lifetime(it)), reads);
    let written = |key: &str| GetRequest {
        keyspace: written_name("k"),
        key: bytes(key),
        ..Default::default()
    };
    check(of!(it => written(it)), reads);
}

#[test]
fn a_scan_across_the_end_of_a_prefix_is_refused() {
    let scan = |range| ScanRequest { keyspace: "k".into(), range, ..Default::default() };
    let grants = [grant(Right::Read, "k", "a"), grant(Right::Read, "k", "c")];
    assert!(
        may(&grants, &scan(span("a", Some("b")))) && may(&grants, &scan(span("c1", Some("c5"))))
    );
    for range in [span("a", Some("b1")), span("a", None), span("", Some("a5")), None] {
        assert!(!may(&grants, &scan(range.clone())), "{range:?}");
    }
    assert!(may(&[grant(Right::Read, "k", "")], &scan(None)));
}

#[test]
fn a_token_is_that_of_one_user_until_it_ends() {
    let users = Users::default();
    let known = accounts(&[]);
    users.learn(&known);
    let identify = |token: &str| {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
        users.identify(&headers, &Extensions::default())
    };
    let token = users.token("ada", Duration::from_secs(60)).unwrap();
    let caller = identify(&token).unwrap();
    assert!(caller.name() == "ada" && !caller.has_ended());
    assert_eq!(users.token("bob", Duration::from_secs(60)), None);
    let old = users.token("ada", Duration::ZERO).unwrap();
    let others = [old, token.replace("ada", "root"), format!("{token}0"), token[1..].into()];
    for wrong in others.iter().map(String::as_str).chain(["", ":", "::", "ada:9:zz"]) {
        assert_eq!(identify(wrong).unwrap_err().code(), Code::Unauthenticated, "{wrong}");
    }
    // A new password ends it, also for a stream that is open.
    let mut changed = known;
    apply(&mut changed, "ada", &Change::Password(String::new())).unwrap();
    users.learn(&changed);
    assert!(identify(&token).is_err());
    let mut connection = Extensions::default();
    connection.insert(caller);
    let admitted =
        users.admit(Operation::Begin, &HeaderMap::new(), &connection, &BeginRequest::default());
    assert_eq!(admitted.unwrap_err().code(), Code::Unauthenticated);
}

#[test]
fn only_nodes_can_prove_that_they_are_nodes() {
    let users = Users::default();
    users.learn(&accounts(&[]));
    let ask = |proof: Option<HeaderValue>| {
        let mut headers = HeaderMap::new();
        headers.insert(HANDED_ON, "1".parse().unwrap());
        proof.into_iter().for_each(|proof| _ = headers.insert(NODE, proof));
        users.admit(Operation::Flush, &headers, &Extensions::default(), &FlushRequest {})
    };
    assert_eq!(ask(users.proof()).unwrap(), Caller::Node);
    assert!(ask(None).is_err() && ask(Some("00".parse().unwrap())).is_err());
}

/// A client that said so was believed, and became the only administrator.
#[test]
fn only_a_node_can_hand_the_first_user_on() {
    let users = Users::default();
    let headers = HeaderMap::from_iter([(HANDED_ON.parse().unwrap(), "1".parse().unwrap())]);
    for is_client in [false, true] {
        let mut connection = Extensions::default();
        connection.insert(Peer { is_client, ..Peer::default() });
        let asked = ChangeUserRequest::default();
        let admitted = users.admit(Operation::ChangeUser, &headers, &connection, &asked);
        assert_eq!(admitted.is_err(), is_client);
    }
}

/// It took any password, and made plans for anyone.
#[test]
fn a_node_without_data_does_not_take_that_for_no_users() {
    let users = Users::default();
    let ask = |operation| {
        users.admit(operation, &HeaderMap::new(), &Extensions::default(), &PlanRecoveryRequest {})
    };
    users.wait_for_data();
    assert_eq!(ask(Operation::PlanRecovery).unwrap_err().code(), Code::Unavailable);
    assert!(ask(Operation::RecoverNode).is_ok());
    users.learn(&Accounts::new());
    assert!(ask(Operation::PlanRecovery).is_ok());
}

/// "Unavailable" had the other node give this one up, with all its newer commits.
#[test]
fn a_node_that_lacks_the_users_is_refused_for_good_in_a_recovery() {
    let users = Users::default();
    users.learn(&accounts(&[]));
    let headers = HeaderMap::from_iter([(HANDED_ON.parse().unwrap(), "1".parse().unwrap())]);
    let asked = RecoverNodeRequest::default();
    let refused = users.admit(Operation::RecoverNode, &headers, &Extensions::default(), &asked);
    assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
}

#[test]
fn a_watch_ends_with_the_right_to_it() {
    let users = Arc::new(Users::default());
    let asked = || WatchRequest { keyspace: "k".into(), ..Default::default() };
    let before = users.guard(&Caller::Anybody, asked());
    before.check().unwrap();
    let read = grant(Right::Read, "k", "");
    let mut known = accounts(std::slice::from_ref(&read));
    users.learn(&known);
    assert!(before.check().is_err(), "it began before there were users");
    let caller = users.table.load().user_of_certificate("ada").unwrap();
    let guard = users.guard(&caller, asked());
    guard.check().unwrap();
    assert!(users.is_current(Some(&caller)) && !users.is_current(None));
    apply(&mut known, "ada", &Change::Revoke(read)).unwrap();
    users.learn(&known);
    assert!(guard.check().is_err());
    apply(&mut known, "ada", &Change::Remove(true)).unwrap();
    users.learn(&known);
    assert!(!users.is_current(Some(&caller)));
}

#[test]
fn somebody_can_always_administer() {
    let mut accounts = accounts(&[]);
    let administer = grant(Right::Administer, "", "");
    let refused = |accounts: &mut Accounts, user: &str, change: Change| {
        let before = accounts.clone();
        let refused = apply(accounts, user, &change).unwrap_err().to_string();
        *accounts = before;
        refused
    };
    assert!(refused(&mut accounts, "root", Change::Remove(true)).contains("the last user"));
    assert!(
        refused(&mut accounts, "root", Change::Revoke(administer.clone())).contains("the last")
    );
    assert!(refused(&mut accounts, "bob", Change::Remove(true)).contains("no user \"bob\""));
    assert!(refused(&mut accounts, "", Change::Remove(true)).contains("there is no user"));
    assert!(refused(&mut accounts, "a:b", Change::Password(String::new())).contains("cannot name"));
    assert!(
        refused(&mut accounts, "bob", Change::Password("short".into())).contains("8 characters")
    );
    apply(&mut accounts, "ada", &Change::Grant(administer)).unwrap();
    apply(&mut accounts, "ada", &Change::Password(String::new())).unwrap();
    for change in [Change::Password(String::new()), Change::Remove(true)] {
        assert!(refused(&mut accounts.clone(), "root", change).contains("with a password"));
    }
    apply(&mut accounts, "ada", &Change::Password("correct horse".into())).unwrap();
    apply(&mut accounts, "root", &Change::Remove(true)).unwrap();
    // Without users, everything is as it was before there were any.
    apply(&mut accounts, "ada", &Change::Remove(true)).unwrap();
    assert_eq!(accounts, Accounts::new());
    let refused = refused(&mut accounts, "root", Change::Password(String::new()));
    assert!(refused.contains("the first user has a password"), "{refused}");
}

#[test]
fn a_wrong_password_and_an_unknown_user_take_the_same_way() {
    let mut accounts = accounts(&[]);
    apply(&mut accounts, "bob", &Change::Password("correct horse".into())).unwrap();
    assert!(check_password(&accounts, "bob", "correct horse"));
    for (user, password) in
        [("bob", "correct horse "), ("bob", ""), ("eve", "correct horse"), ("ada", ""), ("", "")]
    {
        assert!(!check_password(&accounts, user, password), "{user} {password}");
    }
    let shown = format!("{:?}", describe(&accounts));
    assert!(!shown.contains("argon2"), "{shown}");
}

/// A node with a full disk took no more commits, and let a removed user read and write.
#[test]
fn a_node_that_is_behind_serves_only_other_nodes() {
    let users = Arc::new(Users::default());
    users.set_behind(true);
    assert!(!users.are_outdated(), "without users there are no rights to lose");
    users.learn(&accounts(&[grant(Right::Read, "k", "")]));
    let root = users.log_in("root", "correct horse", Duration::from_secs(3600)).unwrap();
    let watch = users.guard(&root, WatchRequest::default());
    users.set_behind(true);
    for refused in [users.check_are_current(&root, || None), watch.check()] {
        assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
    }
    users.check_are_current(&Caller::Node, || None).unwrap();
    users.set_behind(false);
    watch.check().unwrap();
}

/// With a damaged table, it let a removed user read and write.
#[test]
fn a_node_that_cannot_read_the_users_does_not_go_by_what_it_knew() {
    let users = Users::default();
    let look = |read: Result<Option<Accounts>, ()>| {
        let _ = users.learn_of_node(read, false);
        (users.check_are_known().is_ok(), users.are_outdated())
    };
    assert_eq!(look(Ok(Some(Accounts::new()))), (true, false));
    assert_eq!(look(Err(())), (false, false), "the first user may have been added");
    let some = || Ok(Some(accounts(&[grant(Right::Read, "k", "")])));
    assert_eq!([look(some()), look(Err(())), look(some())].map(|it| it.1), [false, true, false]);
}

/// It started, and let everyone in.
#[tokio::test]
async fn a_server_that_cannot_read_the_users_does_not_start() {
    let (disk, clock) = (Arc::new(env::SimDisk::new()), Arc::new(env::ManualClock::new(1000)));
    let environment =
        holm::Environment { disk: disk.clone(), clock, seed: 1, has_background: false };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    let add = |all: &mut Accounts| {
        *all = accounts(&[]);
        Ok(())
    };
    db.change_accounts(add).unwrap();
    db.flush().unwrap();
    disk.count_reads(true);
    disk.fail_from(disk.operations(), std::io::ErrorKind::Other);
    let options = crate::ServerOptions::new().address(([127, 0, 0, 1], 0).into());
    // Released programs may match all variants, so there must be no further one.
    let said = match crate::Server::start(db, options).await {
        Err(error @ crate::StartError::Listen { .. }) => error.to_string(),
        Ok(_) | Err(crate::StartError::Reflection(_)) => String::new(),
    };
    assert!(
        said.contains("the users cannot be read") && !said.contains("another address"),
        "{said}"
    );
}
