//! Leases that are renewed and ended.

use std::assert_matches;

use super::*;
use crate::contact::{Renewals, probe};

#[tokio::test]
async fn a_lease_ends_with_its_keys_unless_it_was_renewed() {
    let (_directory, store, writer) = start().await;
    let lease = |reply| match reply {
        Ok(Reply::Lease(_, lease)) => lease,
        other => panic!("{other:?}"),
    };
    let first = lease(writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await).unwrap();
    writer.ask(Caller::Server, put("a", 7)).await.unwrap();
    writer.ask(Caller::Server, put("b", 7)).await.unwrap();
    writer.ask(Caller::Server, put("b", 0)).await.unwrap();
    let renewed = lease(writer.ask(Caller::Server, Ask::Renew(7)).await).unwrap();
    let late = Ask::Expire { id: 7, renewals: first.renewals };
    assert_eq!(lease(writer.ask(Caller::Server, late).await), Some(renewed));
    let due = Ask::Expire { id: 7, renewals: renewed.renewals };
    assert_eq!(lease(writer.ask(Caller::Server, due).await), None);
    let now = store.db.snapshot().await.unwrap();
    assert_eq!(store.record(&now, b"a").await.unwrap(), None);
    assert!(store.record(&now, b"b").await.unwrap().is_some());
    assert_eq!(lease(writer.ask(Caller::Server, Ask::Renew(7)).await), None);
}

/// Leases expired while their clients kept asking to renew them.
#[tokio::test]
async fn no_time_of_a_lease_passes_while_a_full_disk_refuses_renewals() {
    let disk = env::SimDisk::new();
    let environment =
        holm::Environment { disk: Arc::new(disk.clone()), ..holm::Environment::system() };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    let store = Store::open(db.into()).await.unwrap();
    let writer = Writer::start(store.clone());
    writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
    let probed = async || probe(store.clone(), crate::feed::Feed::default()).await;
    assert!(probed().await == Some(Renewals::Here));
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(0);
    writer.ask(Caller::Server, Ask::Renew(7)).await.unwrap_err();
    assert!(probed().await == Some(Renewals::NotHere));
    assert!(probed().await == Some(Renewals::Here));
}

/// The other servers ended the leases of clients that kept asking.
#[tokio::test]
async fn other_servers_learn_of_a_refused_renewal() {
    let (_directory, mut store) = open().await;
    store.is_shared = Arc::new(|| true);
    let (_, mut changes) = crate::leases::Leases::open(&store).await.unwrap();
    store.was_full.store(true, Ordering::Relaxed);
    probe(store.clone(), crate::feed::Feed::default()).await;
    Writer::start(store).ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
    let first = &changes.next_change().await.unwrap().changes[0];
    assert_eq!(typed::decode::<i64>(&first.key).unwrap(), crate::leases::NO_LEASE);
    assert_eq!(first.value, None);
}

#[tokio::test]
async fn a_write_beside_a_lease_is_taken_for_no_lease() {
    let (_directory, store) = open().await;
    let (_, mut changes) = crate::leases::Leases::open(&store).await.unwrap();
    store.write_beside(7).await.unwrap();
    let changes = changes.next_change().await.unwrap().changes;
    let are_leases = changes.iter().map(|it| typed::decode::<i64>(&it.key).is_ok());
    assert_eq!(Vec::from_iter(are_leases), [false; 3]);
}

#[tokio::test]
async fn a_lease_is_renewed_while_other_requests_wait() {
    let (_directory, store, writer) = start().await;
    writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
    let (jobs, _never_read) = mpsc::channel(QUEUE);
    let stuck = Writer { jobs, ..writer.clone() };
    for key in ["a", "b"] {
        writer.ask(Caller::Server, put(key, 7)).await.unwrap();
        let before = store.db.snapshot().await.unwrap();
        let renewed = stuck.renew(Caller::Server, 7).await;
        let Ok(Reply::Lease(revision, Some(lease))) = renewed else { panic!("{renewed:?}") };
        assert_eq!(revision, store.head(&before).await.unwrap().revision);
        let earlier = store.lease(&before, 7).await.unwrap().unwrap();
        assert_eq!(lease.renewals, earlier.renewals.wrapping_add(1));
    }
}

#[tokio::test]
async fn only_the_first_renewal_waits_for_other_requests_then() {
    let (jobs, _never_read) = mpsc::channel(QUEUE);
    let stuck = Writer { jobs, ..Writer::stopped() };
    tokio::time::pause();
    let began = Instant::now();
    for _ in 0..10 {
        stuck.renew(Caller::Server, 7).await.unwrap_err();
    }
    assert!((RENEWAL_TIME..2 * RENEWAL_TIME).contains(&began.elapsed()));
}

/// Together they were too much for it, in each attempt.
#[tokio::test]
async fn leases_that_are_due_together_end_on_a_full_disk() {
    let disk = env::SimDisk::new();
    let environment =
        holm::Environment { disk: Arc::new(disk.clone()), ..holm::Environment::system() };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    let writer = Writer::start(Store::open(db.into()).await.unwrap());
    for id in 1..=32 {
        writer.ask(Caller::Server, Ask::Grant { id, ttl: 60 }).await.unwrap();
        writer.ask(Caller::Server, put(&format!("key {id}"), id)).await.unwrap();
    }
    disk.set_capacity_bytes(disk.allocated_bytes());
    for bytes in [100_000, 1000, 1] {
        let put = PutRequest { key: "a".into(), value: vec![7; bytes], ..Default::default() };
        while writer.ask(Caller::Server, Ask::Put(put.clone())).await.is_ok() {}
    }
    let ends = (1..=32).map(|id| writer.ask(Caller::Server, Ask::Revoke(id)));
    for ended in futures_util::future::join_all(ends).await {
        ended.unwrap();
    }
}

#[tokio::test]
async fn leases_that_were_renewed_elsewhere_are_read_again_together() {
    let (_directory, store, writer) = start().await;
    let mut known = Known::default();
    let ids = 1..=2 * i64::from(ATTEMPTS);
    let jobs: Vec<_> = ids.clone().map(|id| job(Ask::Renew(id))).collect();
    for ask in [|id| Ask::Grant { id, ttl: 60 }, Ask::Renew] {
        for id in ids.clone() {
            writer.ask(Caller::Server, ask(id)).await.unwrap();
        }
        let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap();
        assert_eq!(replies.expect("it needs the lock").len(), jobs.len());
    }
}

/// Each of them cost an attempt, and then the server locked all others out.
#[tokio::test]
async fn so_are_keys_that_were_written_elsewhere() {
    let (_directory, store, writer) = start().await;
    let asks = || (0..2 * ATTEMPTS).map(|number| put(&number.to_string(), 0));
    let (jobs, mut known) = (asks().map(job).collect::<Vec<_>>(), Known::default());
    for _ in 0..2 {
        for ask in asks() {
            writer.ask(Caller::Server, ask).await.unwrap();
        }
        let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap();
        assert_eq!(replies.expect("it needs the lock").len(), jobs.len());
    }
}

/// Another server renewed it between the transactions that delete its keys.
#[tokio::test]
async fn a_lease_that_has_lost_some_keys_is_over() {
    let (_directory, store, writer) = start().await;
    writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
    for number in 0..12 {
        writer.ask(Caller::Server, put(&format!("{number:0100}"), 7)).await.unwrap();
    }
    let revoke = [job(Ask::Revoke(7)).request];
    assert_matches!(run_locked(&store, &revoke, usize::MAX).await.unwrap()[..], [None]);
    let renewed = writer.ask(Caller::Server, Ask::Renew(7)).await;
    assert_matches!(renewed, Ok(Reply::Lease(_, None)));
    let refused = writer.ask(Caller::Server, put("a", 7)).await.unwrap_err();
    assert!(refused.message().contains("lease not found"), "{refused:?}");
}

/// The key ended with the lease that it had before another program deleted it.
#[tokio::test]
async fn a_lease_ends_only_keys_that_still_have_it() {
    for is_locked in [false, true] {
        let (_directory, store, writer) = start().await;
        let ask = async |ask| writer.ask(Caller::Server, ask).await.unwrap();
        for id in [7, 8] {
            ask(Ask::Grant { id, ttl: 60 }).await;
        }
        let keys = Vec::from_iter((0..40).map(|number| format!("k{number:02}")));
        join_all(keys.iter().map(|key| ask(put(key, 7)))).await;
        let other_server = Writer::start(store.clone());
        for (key, lease) in [("k01", 0), ("k38", 8)] {
            store.db.delete(&store.rows, crate::span::row_key(key.as_bytes())).await.unwrap();
            other_server.ask(Caller::Server, put(key, lease)).await.unwrap();
        }
        if is_locked {
            // The check of the list does not see this put.
            let both = [put("new", 7), Ask::Revoke(7)].map(|ask| job(ask).request);
            assert!(run_locked(&store, &both, usize::MAX).await.unwrap()[1].is_none());
            run_locked(&store, &both[1..], usize::MAX).await.unwrap();
        } else {
            ask(Ask::Revoke(7)).await;
        }
        let now = store.db.snapshot().await.unwrap();
        let rows = now.scan(&store.rows, ..).collect().await.unwrap();
        let left = rows.iter().map(|row| crate::read::user_key(row.key()).unwrap());
        assert_eq!(Vec::from_iter(left), [b"k01", b"k38"]);
        assert!(store.keys_of(&now, 7).await.unwrap().is_empty());
    }
}

#[test]
fn only_the_keys_of_the_next_part_of_a_lease_are_looked_at() {
    let row = |key: u8| (typed::encode(&(7i64, vec![key; 92])).into(), bytes::Bytes::new());
    for (keys_max, expected) in [(3, 3), (usize::MAX, 10)] {
        let mut list = Vec::from_iter((1..=20).map(row));
        assert_eq!(crate::attached::next_part(&mut list, keys_max).unwrap().len(), expected);
        let later = list.iter().map(|(_, mark)| mark == crate::attached::LATER);
        assert!(later.eq((0..20).map(|at| at >= expected)));
    }
}

#[tokio::test]
async fn a_lease_ends_in_parts_if_its_keys_are_in_too_many_shards() {
    let (_directory, store, writer) = start().await;
    writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
    for key in ["a", "b", "c"] {
        writer.ask(Caller::Server, put(key, 7)).await.unwrap();
    }
    let revoke = [job(Ask::Revoke(7)).request];
    assert_matches!(run_locked(&store, &revoke, 2).await.unwrap()[..], [None]);
    assert_matches!(run_locked(&store, &revoke, 2).await.unwrap()[..], [Some(Ok(_))]);
    let now = store.db.snapshot().await.unwrap();
    assert_eq!(now.scan(&store.rows, ..).try_next().await.unwrap(), None);
}

/// Clients may still renew it at the server that it is from.
#[tokio::test]
async fn an_imported_lease_ends_only_after_a_change() {
    let (_directory, store, writer) = start().await;
    writer.ask(Caller::Server, put("a", 0)).await.unwrap();
    let granted = writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await;
    let Ok(Reply::Lease(_, Some(lease))) = granted else { panic!("{granted:?}") };
    let now = store.db.snapshot().await.unwrap();
    let head = Head { imported: 2, ..store.head(&now).await.unwrap() };
    let row = crate::store::write(&head).unwrap();
    store.db.put(&store.revisions, typed::encode(&HEAD), row).await.unwrap();
    let due = || Ask::Expire { id: 7, renewals: lease.renewals };
    let left = async || match writer.ask(Caller::Server, due()).await {
        Ok(Reply::Lease(_, left)) => left,
        other => panic!("{other:?}"),
    };
    assert_eq!(left().await, Some(lease));
    let feed = crate::feed::Feed::default();
    assert!(probe(store.clone(), feed.clone()).await == Some(Renewals::NotHere));
    writer.ask(Caller::Server, put("a", 0)).await.unwrap();
    assert!(probe(store.clone(), feed).await == Some(Renewals::Here));
    assert_eq!(left().await, None);
}

#[tokio::test]
async fn a_lease_ends_with_more_keys_than_a_transaction_can_have() {
    let (_directory, store, writer) = start().await;
    let granted = writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await;
    let Ok(Reply::Lease(_, Some(lease))) = granted else { panic!("{granted:?}") };
    let puts = (0..40).map(|number| {
        let key = format!("{number:0100}");
        writer.ask(Caller::Server, put(&key, 7))
    });
    join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
    let before = store.head(&store.db.snapshot().await.unwrap()).await.unwrap().revision;
    let due = Ask::Expire { id: 7, renewals: lease.renewals };
    // It comes too late, although the lease has not ended in the first transaction.
    let asks = [due, Ask::Renew(7)].map(|ask| writer.ask(Caller::Server, ask));
    for reply in join_all(asks).await {
        assert_matches!(reply, Ok(Reply::Lease(_, None)));
    }
    let now = store.db.snapshot().await.unwrap();
    for keyspace in [&store.rows, &store.attached, &store.leases] {
        assert_eq!(now.scan(keyspace, ..).try_next().await.unwrap(), None);
    }
    // Each transaction has a revision.
    assert_eq!(store.head(&now).await.unwrap().revision, before + 5);
}

/// Each transaction read the keys of all that waited, and ended one.
#[tokio::test]
async fn large_leases_that_end_together_are_read_a_few_times_each() {
    const LEASES: i64 = 16;
    let environment =
        holm::Environment { disk: Arc::new(env::SimDisk::new()), ..holm::Environment::system() };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    let writer = Writer::start(Store::open(db.clone().into()).await.unwrap());
    let ask = async |ask| writer.ask(Caller::Server, ask).await.unwrap();
    for id in 1..=LEASES + 1 {
        ask(Ask::Grant { id, ttl: 60 }).await;
        join_all((0..=DELETED_MAX).map(|key| ask(put(&format!("{id}/{key}"), id)))).await;
    }
    db.flush().unwrap();
    let blocks_for = async |ids: std::ops::RangeInclusive<i64>| {
        let before = db.stats().engine.block_cache;
        join_all(ids.map(|id| ask(Ask::Revoke(id)))).await;
        let after = db.stats().engine.block_cache;
        (after.hits + after.misses - before.hits - before.misses) as i64
    };
    let (one, all) = (blocks_for(1..=1).await, blocks_for(2..=LEASES + 1).await);
    assert!(one > 0 && all <= 4 * LEASES * one, "{one} blocks for one, {all} for all");
}
