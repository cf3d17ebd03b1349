//! What ranges read and count.

use super::*;
use crate::known::RANGE_BYTES_MAX;

/// Returns a store with the keys 1 to 20.
async fn filled(value_bytes: usize) -> (TempDir, Store, Writer) {
    let (directory, store, writer) = start().await;
    for key in 1..=20 {
        let put = PutRequest { key: vec![key], value: vec![0; value_bytes], ..Default::default() };
        writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
    }
    (directory, store, writer)
}

fn from(key: &[u8], limit: i64) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: vec![0], limit, ..Default::default() }
}

/// A hundred requests over 50,000 short rows took 1.5 GB.
#[tokio::test]
async fn a_transaction_takes_only_the_requests_whose_ranges_fit_and_at_least_one() {
    let (_directory, store, _) = filled(RANGE_BYTES_MAX / 50).await;
    let range = |key: &u8| op(request_op::Request::RequestRange(from(&[*key], 0)));
    let txn = |keys: &[u8]| {
        job(Ask::Txn(TxnRequest {
            success: keys.iter().map(range).collect(),
            ..Default::default()
        }))
    };
    for (ranges_each, expected) in [(1, (3, 20 + 19 + 18)), (4, (1, 20 + 19 + 18 + 17))] {
        let jobs = Vec::from_iter([1, 2, 3, 4, 5, 6, 7, 8].chunks(ranges_each).map(txn));
        let mut known = Known::default();
        let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap().unwrap();
        assert_eq!((replies.iter().flatten().flatten().count(), known.scanned), expected);
    }
    let same = Vec::from_iter((0..8).map(|_| txn(&[1])));
    assert_eq!(carry_out(&store, &same).await.unwrap().iter().flatten().count(), 3);
}

/// Each range had its own copy of the rows: 128 deletions of 10,000 keys took 400 MB.
#[tokio::test]
async fn a_request_with_many_long_ranges_is_left_to_a_transaction() {
    let (_directory, store, _) = filled(RANGE_BYTES_MAX / 50).await;
    let success = (1..=20).map(|key| op(request_op::Request::RequestRange(from(&[key], 0))));
    let jobs = [job(Ask::Txn(TxnRequest { success: success.collect(), ..Default::default() }))];
    let mut known = Known::default();
    assert!(decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap().is_none());
    assert_eq!(known.scanned, 20 + 19 + 18);
}

/// Each had a transaction of its own, and read all keys again.
#[tokio::test]
async fn requests_for_the_same_first_rows_of_a_long_range_share_a_transaction() {
    const KEY_BYTES: usize = 8000;
    let (_directory, store, writer) = start().await;
    let keys =
        Vec::from_iter((0..=RANGE_BYTES_MAX / KEY_BYTES).map(|it| format!("{it:KEY_BYTES$}")));
    let puts = keys.iter().map(|key| writer.ask(Caller::Server, put(key, 0)));
    join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
    let range = |limit| {
        let range = RangeRequest { keys_only: true, ..from(&[1], limit) };
        let success = vec![op(request_op::Request::RequestRange(range))];
        job(Ask::Txn(TxnRequest { success, ..Default::default() }))
    };
    let (jobs, mut known) = ([20, 20, 20, 30, 20].map(range), Known::default());
    let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap().unwrap();
    assert_eq!(replies.iter().flatten().flatten().count(), 3, "the fourth needs another range");
}

#[tokio::test]
async fn a_page_without_a_revision_is_counted_only_after_a_write() {
    let (_directory, store, writer) = filled(1).await;
    let read = async |request| {
        let now = store.db.snapshot().await.unwrap();
        let head = store.head(&now).await.unwrap();
        let is_known = store.pages.count(head, &request).is_some();
        (is_known, store.range(&now, head, &request).await.unwrap().count)
    };
    assert_eq!(read(from(&[1], 3)).await, (false, 20));
    // Look-ups of a first key do not push the list out.
    for _ in 0..300 {
        read(from(&[18], 1)).await;
    }
    assert_eq!(read(from(&[3, 0], 3)).await, (true, 17));
    assert_eq!(read(from(&[20], 3)).await, (false, 1), "the rest is less than what lies between");
    writer.ask(Caller::Server, put("z", 0)).await.unwrap();
    assert_eq!(read(from(&[6, 0], 3)).await, (false, 15));
    // Hundreds of such ends would be kept.
    let long = |key| RangeRequest { range_end: vec![255; 1 << 20], ..from(key, 3) };
    assert_eq!([read(long(&[1])).await, read(long(&[3, 0])).await], [(false, 21), (false, 18)]);
}
