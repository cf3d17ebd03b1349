//! What a stream keeps in memory while its client does not read.

use std::pin::pin;

use super::*;
use crate::proto::etcdserverpb::DeleteRangeRequest;

async fn put(api: &Api, key: u8) {
    let put = PutRequest { key: vec![key], ..PutRequest::default() };
    api.writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
}

/// With 600 short deletions it held 600 MB of previous rows, also those that it had sent.
#[tokio::test]
async fn a_stream_holds_only_the_commits_that_it_is_sending() {
    const COMMITS: usize = 3 * PREVIOUS_AT_ONCE;
    let (_directory, api) = api().await;
    let _listener = api.feed.listen().await;
    let stream = || {
        let (out, answers) = mpsc::channel(1);
        (Watchers::new(api.clone(), Caller::Server, out), answers)
    };
    let mut early = stream();
    let of = |stream: &Watchers| {
        let interest = api.feed.interests.add(&Span::new(b"\0", b"\0"), &stream.wake);
        Watcher { interest, ..watcher(&api, 1) }
    };
    assert!(early.0.add(of(&early.0)).await.is_ok());
    for _ in 0..COMMITS {
        put(&api, 1).await;
    }
    api.feed.news().wait_for(|last| *last > COMMITS as i64).await.unwrap();
    let commits = Vec::from_iter(api.feed.after(1).unwrap().iter().map(Arc::downgrade));
    for (is_late, (mut stream, mut answers)) in [(false, early), (true, stream())] {
        let told = async {
            if is_late { stream.add(of(&stream)).await } else { stream.tell_news().await }
        };
        let read = async {
            let mut revisions = 2..2 + COMMITS as i64;
            while !revisions.is_empty() {
                let answer = answers.recv().await.unwrap().unwrap().decoded();
                assert!(answer.events.iter().all(|it| Some(revision_of(it)) == revisions.next()));
                let held = commits.iter().filter(|commit| commit.strong_count() > 1).count();
                assert!(held <= PREVIOUS_AT_ONCE, "{held}");
            }
        };
        assert!(tokio::join!(told, read).0.is_ok());
    }
}

/// Sixteen of them each read all that was deleted.
#[tokio::test]
async fn watches_of_a_stream_share_its_room_for_previous_rows() {
    let (_directory, api) = api().await;
    let _listener = api.feed.listen().await;
    join_all((1..=20).map(|key| put(&api, key))).await;
    let all = DeleteRangeRequest { key: vec![1], range_end: vec![0], ..Default::default() };
    api.writer.ask(Caller::Server, Ask::Delete(all)).await.unwrap();
    api.feed.news().wait_for(|last| *last == 22).await.unwrap();
    let (commits, (out, mut answers)) = (api.feed.after(21).unwrap(), mpsc::channel(1));
    let (out, mut watcher) = (Out::new(out), Watcher { wants_previous: true, ..watcher(&api, 1) });
    // The client has not read this.
    assert!(send(&out, WatchResponse::default()).await.is_ok());
    let mut told = pin!(behind::tell(&api, &out, &mut watcher, commits));
    assert!(told.as_mut().now_or_never().is_none());
    assert_eq!(out.previous.available_permits(), PREVIOUS_AT_ONCE - 20);
    answers.recv().await;
    assert!(told.await.is_ok() && out.previous.available_permits() == PREVIOUS_AT_ONCE);
    let events = answers.recv().await.unwrap().unwrap().decoded().events;
    assert_eq!(events.iter().flat_map(|event| &event.prev_kv).count(), 20);
}
