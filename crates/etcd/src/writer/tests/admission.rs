//! Rights to the keys of leases, for requests that share a transaction.

use super::*;
use crate::accounts::{Change, Permission};
use crate::login::Client;

/// Returns a store with the lease 7 on the key "a". The user "some" may write that key, and "all"
/// may write every key.
async fn with_users() -> (TempDir, Store) {
    let (directory, store, writer) = start().await;
    let mut asks = vec![Ask::Grant { id: 7, ttl: 60 }, put("a", 7)];
    for (name, key, end) in [("root", "r", ""), ("some", "a", ""), ("all", "\0", "\0")] {
        let permission = Permission { kind: 1, key: key.into(), end: end.into() };
        let changes = [
            Change::AddUser { name: name.into(), password: None },
            Change::AddRole(name.into()),
            Change::Grant { role: name.into(), permission },
            Change::GrantRole { user: name.into(), role: name.into() },
        ];
        asks.extend(changes.map(Ask::Change));
    }
    for ask in asks.into_iter().chain([Ask::Change(Change::Enable)]) {
        writer.ask(Caller::Server, ask).await.unwrap();
    }
    (directory, store)
}

fn by(user: &str, ask: Ask) -> Job {
    let mut job = job(ask);
    job.request.asked.caller =
        Caller::Client(Client { name: Some(user.into()), ..Client::default() });
    job
}

#[tokio::test]
async fn a_user_is_checked_again_after_another_has_attached_a_key_or_changed_its_rights() {
    let revoke = Ask::Change(Change::RevokeRole { user: "some".into(), role: "some".into() });
    for (user, between) in [("all", put("b", 7)), ("root", put("b", 7)), ("root", revoke)] {
        let (_directory, store) = with_users().await;
        let jobs = [by("some", Ask::Renew(7)), by(user, between), by("some", Ask::Renew(7))];
        let replies = carry_out(&store, &jobs).await.unwrap();
        let are_ok = replies.iter().flatten().map(|reply| reply.is_ok());
        assert_eq!(Vec::from_iter(are_ok), [true, true, false], "{user}");
    }
}

/// Each renewal read all keys of its lease, while all other writers waited.
#[tokio::test]
async fn the_keys_of_a_lease_are_not_read_for_a_user_who_may_write_all() {
    let (_directory, store) = with_users().await;
    let scanned = async |user| {
        let (jobs, mut known) = ([by(user, Ask::Renew(7))], Known::default());
        let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap().unwrap();
        assert_matches!(replies[..], [Some(Ok(_))]);
        known.scanned
    };
    // The first request also reads the accounts.
    scanned("root").await;
    assert_eq!([scanned("all").await, scanned("some").await], [0, 1]);
}
