//! Requests for the same keys that wait together, against the same requests one by one.

use env::SeededRandom;

use super::*;
use crate::ahead::Ahead;
use crate::feed::Feed;
use crate::proto::mvccpb::KeyValue;
use crate::span::Span;

/// Returns a request for some of three keys. Lease 7 comes and goes, so some are refused.
fn any_request(random: &mut SeededRandom) -> Ask {
    let first = random.below(3) as u8;
    let [one, other] = [first, (first + 1) % 3].map(|key| PutRequest {
        key: vec![b'a' + key],
        value: vec![random.below(256) as u8],
        lease: if random.below(5) == 0 { 7 } else { 0 },
        ignore_value: false,
        ignore_lease: false,
        prev_kv: true,
    });
    let delete = DeleteRangeRequest { key: one.key.clone(), ..Default::default() };
    let both = |one, other| {
        Ask::Txn(TxnRequest { success: vec![op(one), op(other)], ..Default::default() })
    };
    use request_op::Request::{RequestDeleteRange, RequestPut};
    match random.below(24) {
        0 => Ask::Delete(delete),
        1 => Ask::Grant { id: 7, ttl: 60 },
        2 => Ask::Revoke(7),
        3 => both(RequestPut(one), RequestDeleteRange(delete)),
        4 => both(RequestDeleteRange(delete), RequestPut(one)),
        5..12 => both(RequestPut(one), RequestPut(other)),
        _ => Ask::Put(one),
    }
}

/// Returns the events of some keys, each with the row before.
async fn events(store: &Store, span: &Span) -> Vec<(bool, KeyValue, Option<KeyValue>)> {
    let from = WatchFrom::After(store.kept_from().await.unwrap().unwrap());
    let until = store.db.snapshot().await.unwrap().timestamp();
    let mut watch = store.db.watch(&store.rows, span.rows(), from).await.unwrap();
    let (mut all, mut ahead) = (Vec::new(), Ahead::at(2));
    while let Some(changes) = watch.next_change_until(until).await.unwrap() {
        let commit = store.commit(changes, &mut ahead).await.unwrap().unwrap();
        for event in commit.events.iter() {
            let previous = commit.previous(store, &Feed::default(), event).await.unwrap().cloned();
            all.push((event.is_delete, event.row.clone(), previous));
        }
    }
    all
}

/// Returns the rows at each revision.
async fn states(store: &Store) -> Vec<Vec<KeyValue>> {
    let now = store.db.snapshot().await.unwrap();
    let (head, mut all) = (store.head(&now).await.unwrap(), Vec::new());
    for revision in 1..=head.revision {
        let range =
            RangeRequest { key: vec![0], range_end: vec![0], revision, ..Default::default() };
        all.push(store.range(&now, head, &range).await.unwrap().kvs);
    }
    all
}

async fn together(store: &Store, jobs: &[Job]) -> Replies {
    decide(store, Queue::All, &mut Known::default(), jobs, 0).await.unwrap().unwrap()
}

#[tokio::test]
async fn answers_events_and_the_past_are_as_with_a_commit_for_each_request() {
    let ((_one, shared), (_other, single, writer)) = (open().await, start().await);
    let mut random = SeededRandom::new(1);
    for round in 0..40 {
        let jobs = Vec::from_iter((0..12).map(|_| job(any_request(&mut random))));
        let replies = match round % 2 {
            0 => together(&shared, &jobs).await,
            _ => carry_out(&shared, &jobs).await.unwrap(),
        };
        for (job, reply) in jobs.into_iter().zip(replies) {
            let Some(reply) = reply else { continue };
            let expected = writer.ask(Caller::Server, job.request.asked.ask).await;
            // A new lease has a random number.
            if !matches!((&reply, &expected), (Ok(Reply::Lease(..)), Ok(_))) {
                assert_eq!(format!("{reply:?}"), format!("{expected:?}"));
            }
        }
    }
    let past = states(&shared).await;
    assert!(past.len() > 4 * 40, "only {} revisions", past.len());
    assert_eq!(past, states(&single).await);
    for span in [Span::new(b"\0", b"\0"), Span::new(b"b", b"")] {
        assert_eq!(events(&shared, &span).await, events(&single, &span).await);
    }
}

#[tokio::test]
async fn puts_of_a_key_share_a_commit_if_they_fit_and_all_nodes_understand_that() {
    let (_directory, mut store) = open().await;
    for (is_allowed, bytes, expected) in [(true, 9, 20), (true, 50_000, 3), (false, 9, 1)] {
        store.allows_overwrites = Arc::new(move || is_allowed);
        let put = PutRequest { key: b"k".into(), value: vec![0; bytes], ..Default::default() };
        let jobs = Vec::from_iter((0..20).map(|_| job(Ask::Put(put.clone()))));
        assert_eq!(together(&store, &jobs).await.iter().flatten().count(), expected);
    }
}
