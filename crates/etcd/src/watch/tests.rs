//! Tests of the answers of a stream.

mod memory;
mod oldest;
mod pieces;

use futures_util::FutureExt;
use holm_client::Database;
use prost::Message;
use tokio::task::unconstrained;

use super::*;
use crate::Member;
use crate::locks::operation;
use crate::proto::etcdserverpb::{PutRequest, TxnRequest, WatchCancelRequest, request_op};
use crate::proto::mvccpb;
use crate::turn::Ask;

fn revision_of(event: &mvccpb::Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

async fn api() -> (tempfile::TempDir, Api) {
    let directory = tempfile::tempdir().unwrap();
    let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
    let url = "http://a:2379".to_string();
    let member = Member { id: 1, name: "a".into(), peer: url.clone(), client: url };
    (directory, Api::open(db, member, None).await.unwrap())
}

/// Returns a watch of all keys from the beginning.
fn watcher(api: &Api, id: i64) -> Watcher {
    let span = Span::new(b"\0", b"\0");
    Watcher {
        id,
        next: 2,
        replaced: 0,
        wants_puts: true,
        wants_deletes: true,
        wants_previous: false,
        wants_progress: false,
        wants_fragments: false,
        interest: api.feed.interests.add(&span, &Arc::default()),
        span,
    }
}

#[test]
fn only_fragments_have_a_part_of_a_revision() {
    /// Each event is a revision, and a length in quarters of an answer.
    fn check(events: &[(i64, usize)], whole: usize, fragment: usize) {
        let all = || events.iter().map(|(at, quarters)| (*at, quarters * (ANSWER_BYTES / 4 - 100)));
        assert_eq!((fitting(all(), false), fitting(all(), true)), (whole, fragment), "{events:?}");
    }
    check(&[(1, 1)], 1, 1);
    check(&[(1, 9)], 1, 1);
    check(&[(1, 2), (2, 2)], 2, 2);
    check(&[(1, 2), (2, 2), (3, 1)], 2, 2);
    check(&[(1, 2), (2, 1), (2, 2)], 1, 1);
    check(&[(1, 2), (1, 2), (1, 1)], 3, 2);
    check(&[(1, 3), (1, 3), (2, 1)], 2, 1);
    check(&[(1, 9), (2, 1)], 1, 1);
}

/// Clients refuse answers above 4 MB, and requests that wait together share a transaction.
#[tokio::test]
async fn a_transaction_with_many_revisions_has_several_answers() {
    const KEYS: u8 = 12;
    let (_directory, api) = api().await;
    let puts = (0..KEYS).map(|key| {
        let (key, value) = (vec![key], vec![0; 1 << 20]);
        let put = PutRequest { key, value, ..PutRequest::default() };
        api.writer.ask(Caller::Server, Ask::Put(put))
    });
    join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
    let now = api.store.db.snapshot().await.unwrap();
    let (first, revisions, _) = api.store.transaction_of(&now, 10).await.unwrap().unwrap();
    assert!(revisions.last > first + 5, "the requests shared no transaction");
    let (out, mut answers) = mpsc::channel(64);
    let caught =
        tokio::spawn(
            async move { catch_up(&api, &Out::new(out), watcher(&api, 1)).await.is_some() },
        );
    let mut keys = Vec::new();
    while let Some(Ok(answer)) = answers.recv().await {
        let answer = answer.decoded();
        assert!(answer.encoded_len() < 4 << 20 && !answer.fragment);
        let rows = answer.events.into_iter().filter_map(|event| event.kv);
        let rows: Vec<_> = rows.map(|row| (row.key[0], row.mod_revision)).collect();
        assert_eq!(answer.header.map(|header| header.revision), rows.last().map(|it| it.1));
        keys.extend(rows.into_iter().map(|(key, _)| key));
    }
    assert_eq!(keys, (0..KEYS).collect::<Vec<_>>());
    assert!(caught.await.unwrap());
}

fn six_fragments() -> TxnRequest {
    let put = |key| {
        let put = PutRequest { key: vec![key], value: vec![0; 1 << 20], ..PutRequest::default() };
        operation(request_op::Request::RequestPut(put))
    };
    TxnRequest { success: (0..6).map(put).collect(), ..TxnRequest::default() }
}

/// The client of Go drops the answers of other watches while it puts fragments together.
#[tokio::test]
async fn nothing_comes_between_the_fragments_of_a_revision() {
    let (_directory, api) = api().await;
    api.writer.ask(Caller::Server, Ask::Txn(six_fragments())).await.unwrap();
    let (out, mut answers) = mpsc::channel(1);
    let out = Out::new(out);
    let watchers = [1, 2].map(|id| Watcher { wants_fragments: true, ..watcher(&api, id) });
    let told = join_all(watchers.map(|watcher| catch_up(&api, &out, watcher)));
    let read = async {
        let mut ids = Vec::new();
        while ids.len() < 12 {
            // Time for both to get as far as they can.
            api.writer.ask(Caller::Server, Ask::Renew(7)).await.unwrap();
            ids.push(answers.recv().await.unwrap().unwrap().decoded().watch_id);
        }
        ids.dedup();
        ids
    };
    assert_eq!(tokio::join!(told, read).1.len(), 2);
}

/// The stream ended with the status OK.
#[tokio::test]
async fn a_request_that_cannot_be_read_ends_the_stream_with_its_error() {
    let ((_directory, api), (out, mut answers)) = (api().await, mpsc::channel(1));
    let mut stream = Watchers::new(api, Caller::Server, out);
    assert!(stream.asked_all(vec![Err(Status::out_of_range("too large"))]).await.is_err());
    assert_eq!(answers.try_recv().unwrap().err().unwrap().message(), "too large");
}

/// At a node that does not lead, nearly each answer after a delete had the revision before it.
#[tokio::test]
async fn progress_is_not_older_than_a_write_that_was_acknowledged() {
    let (_directory, api) = api().await;
    let (out, mut answers) = mpsc::channel(1);
    // The feed stays behind, because it has no listener yet.
    let mut stream = Watchers::new(api.clone(), Caller::Server, out);
    let put = PutRequest { key: "a".into(), ..PutRequest::default() };
    api.writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
    let request_union = Some(RequestUnion::ProgressRequest(Default::default()));
    assert!(stream.asked_all(vec![Ok(WatchRequest { request_union })]).await.is_ok());
    assert!(answers.is_empty());
    let _listener = api.feed.listen().await;
    api.feed.news().wait_for(|last| *last == 2).await.unwrap();
    assert!(stream.answer_questions().await.is_ok());
    assert_eq!(answers.try_recv().unwrap().unwrap().decoded().header.unwrap().revision, 2);
}

/// It was never answered.
#[tokio::test]
async fn a_question_for_progress_outlasts_a_watch_that_is_created_after_it() {
    let (_directory, api) = api().await;
    let (out, mut answers) = mpsc::channel(4);
    let mut stream = Watchers::new(api.clone(), Caller::Server, out);
    let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
    for asked in
        [RequestUnion::ProgressRequest(Default::default()), RequestUnion::CreateRequest(create)]
    {
        put(&api, "a").await;
        let request = WatchRequest { request_union: Some(asked) };
        assert!(stream.asked_all(vec![Ok(request)]).await.is_ok());
    }
    assert_eq!(stream.questions, [3]);
    let _listener = api.feed.listen().await;
    assert!(stream.answer_questions().await.is_ok());
    assert!(answers.try_recv().unwrap().unwrap().decoded().created);
    assert_eq!(answers.try_recv().unwrap().unwrap().decoded().watch_id, NO_WATCH);
}

async fn put(api: &Api, key: &str) {
    let put = PutRequest { key: key.into(), ..PutRequest::default() };
    api.writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
}

#[tokio::test]
async fn a_change_is_shown_to_its_watches_and_the_others_do_not_go_back_to_it() {
    let (_directory, api) = api().await;
    let _listener = api.feed.listen().await;
    put(&api, "b").await;
    api.feed.news().wait_for(|last| *last == 2).await.unwrap();
    let mut current = Current::default();
    let spans = [("a", ""), ("b", ""), ("b", ""), ("b", "c"), ("b", "d"), ("c", "d")];
    for (id, (key, end)) in (0..).zip(spans) {
        let span = Span::new(key.as_bytes(), end.as_bytes());
        let interest = api.feed.interests.add(&span, &Arc::default());
        current.insert(Watcher { span, interest, ..watcher(&api, id) });
    }
    assert_eq!([2, 3, 3].map(|id| current.remove(id)), [true, true, false]);
    assert_eq!(current.concerned(&api.feed.after(1).unwrap()), [1, 4].into());
    assert_eq!(current.take(2, 0).iter().map(|it| it.next).collect::<Vec<_>>(), [3; 4]);
}

/// Each such watch kept megabytes, and only its stream had a limit on them.
#[tokio::test]
async fn a_watch_whose_client_does_not_read_gives_its_place_up_and_loses_nothing() {
    for free_places in [1, 2] {
        stall_a_replay(free_places).await;
    }
}

async fn stall_a_replay(free_places: u32) {
    let (_directory, api) = api().await;
    for key in ["a", "b", "c", "d"] {
        // Too long to share an answer.
        let (key, value) = (key.into(), vec![0; answer::PIECE_BYTES]);
        let put = PutRequest { key, value, ..PutRequest::default() };
        api.writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
    }
    let _others = api.replays.acquire_many(REPLAYS_MAX as u32 - free_places).await.unwrap();
    let (out, mut answers) = mpsc::channel(1);
    let out = Out::new(out);
    let read = async {
        let mut next =
            async || revision_of(&answers.recv().await.unwrap().unwrap().decoded().events[0]);
        assert_eq!((next().await, api.replays.available_permits()), (2, free_places as usize - 1));
        tokio::time::pause();
        let all = api.replays.acquire_many(free_places);
        // With a place to spare, nothing waits for the one that the watch has.
        if free_places > 1 {
            tokio::time::sleep(Duration::from_secs(3600)).await;
            assert_eq!(api.replays.available_permits(), free_places as usize);
        }
        drop(all.await);
        tokio::time::resume();
        assert_eq!([next().await, next().await, next().await], [3, 4, 5]);
    };
    let (caught, ()) = tokio::join!(catch_up(&api, &out, watcher(&api, 1)), read);
    assert!(caught.is_some_and(|it| it.is_ok_and(|watcher| watcher.next == 6)));
    assert!(answers.is_empty());
}

/// The id stayed taken until the task of the watch had ended, and the new watch was refused.
#[tokio::test]
async fn the_id_of_a_watch_that_catches_up_is_free_once_it_is_cancelled() {
    for has_caught_up in [false, true] {
        let (_directory, api) = api().await;
        put(&api, "a").await;
        let _listener = api.feed.listen().await;
        api.feed.news().wait_for(|last| *last == 2).await.unwrap();
        let places = if has_caught_up { 0 } else { REPLAYS_MAX as u32 };
        let _others = api.replays.acquire_many(places).await.unwrap();
        let (out, mut answers) = mpsc::channel(16);
        let mut stream = Watchers::new(api.clone(), Caller::Server, out);
        let ask = |request| Ok(WatchRequest { request_union: Some(request) });
        let create = |watch_id, start_revision| {
            let request = WatchCreateRequest { watch_id, start_revision, ..Default::default() };
            ask(RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..request }))
        };
        assert!(stream.asked_all(vec![create(7, 2), create(8, 2)]).await.is_ok());
        assert_eq!(stream.behind.len(), 2);
        while has_caught_up && stream.caught_up.1.len() < 2 {
            tokio::task::yield_now().await;
        }
        while answers.try_recv().is_ok() {}

        let cancel = ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 7 }));
        assert!(stream.asked_all(vec![cancel, create(7, 0)]).await.is_ok());
        let told = std::iter::from_fn(|| Some(answers.try_recv().ok()?.unwrap().decoded()));
        let told = Vec::from_iter(told.map(|it| (it.watch_id, it.created, it.canceled)));
        assert_eq!(told, [(7, false, true), (7, true, false)]);
        assert!(stream.caught_up.1.is_empty());
        assert_eq!(stream.watchers.all().contains_key(&8), has_caught_up);
    }
}

#[tokio::test]
async fn a_cancelled_watch_sends_the_rest_of_its_fragments_first() {
    let (_directory, api) = api().await;
    api.writer.ask(Caller::Server, Ask::Txn(six_fragments())).await.unwrap();
    let _listener = api.feed.listen().await;
    let (out, mut answers) = mpsc::channel(1);
    let mut stream = Watchers::new(api.clone(), Caller::Server, out);
    assert!(stream.add(Watcher { wants_fragments: true, ..watcher(&api, 7) }).await.is_ok());
    assert_eq!(stream.behind.len(), 1);
    let mut next = async || answers.recv().await.unwrap().unwrap().decoded();
    assert!(next().await.fragment);
    let read = async {
        let mut fragments = Vec::new();
        loop {
            match next().await {
                answer if answer.canceled => return fragments,
                answer => fragments.push(answer.fragment),
            }
        }
    };
    assert_eq!(tokio::join!(stream.cancel(7), read).1, [true, true, true, true, false]);
}

/// Ten streams whose clients did not read took a gigabyte.
#[tokio::test]
async fn few_long_answers_are_queued_and_many_short_ones() {
    for (bytes, expected) in [(10, 64), (300 << 10, 4), (3 << 20, 1)] {
        let (out, answers) = mpsc::channel(64);
        let out = Out::new(out);
        let answer = WatchResponse { cancel_reason: "x".repeat(bytes), ..Default::default() };
        while unconstrained(send(&out, answer.clone())).now_or_never().is_some() {}
        assert_eq!(answers.len(), expected);
    }
}

/// A stream passes over what has not rung its bell, which a new watch may want.
#[tokio::test]
async fn watches_that_begin_anywhere_get_all_their_events_however_late_the_stream_runs() {
    let (_directory, api) = api().await;
    let _listener = api.feed.listen().await;
    let (random, mut keys) = (&mut env::SeededRandom::new(1), vec![0, 0]);
    for _ in 0..20 {
        let (out, mut answers) = mpsc::channel(1000);
        let mut stream = Watchers::new(api.clone(), Caller::Server, out);
        let mut watches = Vec::new();
        for step in (0..25).rev() {
            let key = b'a' + random.below(5) as u8;
            match random.below(8).min(step) {
                0 if stream.wake.notified().now_or_never().is_some() => {
                    assert!(stream.tell_news().await.is_ok());
                }
                0 => {}
                1 | 2 => {
                    let from = keys.len().saturating_sub(random.below(6) as usize).max(2);
                    watches.push((key, from));
                    let (key, start_revision) = (vec![key], from as i64);
                    let request = WatchCreateRequest { key, start_revision, ..Default::default() };
                    assert!(stream.create(request, &OnceCell::new()).await.is_ok());
                }
                _ => {
                    put(&api, &char::from(key).to_string()).await;
                    api.feed.news().wait_for(|last| *last == keys.len() as i64).await.unwrap();
                    keys.push(key);
                }
            }
        }
        let mut told = vec![Vec::new(); watches.len()];
        while let Ok(Ok(answer)) = answers.try_recv() {
            let answer = answer.decoded();
            told[answer.watch_id as usize].extend(answer.events.iter().map(revision_of));
        }
        for ((key, from), told) in watches.into_iter().zip(told) {
            let expected = (from..keys.len()).filter(|at| keys[*at] == key);
            assert_eq!(told, Vec::from_iter(expected.map(|at| at as i64)));
        }
    }
}
