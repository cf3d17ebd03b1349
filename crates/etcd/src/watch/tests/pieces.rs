//! Answers that are encoded as they are read.

use super::*;
use crate::proto::etcdserverpb::DeleteRangeRequest;
use crate::watch::answer::PIECE_BYTES;

/// Returns three commits, which create, overwrite and delete values of some lengths.
async fn commits(api: &Api, lens: &[usize]) -> Vec<Arc<Commit>> {
    let _listener = api.feed.listen().await;
    for byte in [1, 2] {
        let put = |(key, len): (u8, &usize)| {
            let put = PutRequest { key: vec![key], value: vec![byte; *len], ..Default::default() };
            operation(request_op::Request::RequestPut(put))
        };
        let txn = TxnRequest { success: (1..).zip(lens).map(put).collect(), ..Default::default() };
        api.writer.ask(Caller::Server, Ask::Txn(txn)).await.unwrap();
    }
    let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    api.writer.ask(Caller::Server, Ask::Delete(all)).await.unwrap();
    api.feed.news().wait_for(|last| *last == 4).await.unwrap();
    api.feed.after(1).unwrap()
}

async fn told(api: &Api, commit: &Arc<Commit>, wants_previous: bool) -> Answer {
    let (out, mut answers) = mpsc::channel(1);
    let mut watcher = Watcher { wants_previous, ..watcher(api, 1) };
    assert!(watcher.tell(api, &Out::new(out), commit).await.is_ok());
    answers.try_recv().unwrap().unwrap()
}

#[tokio::test]
async fn the_pieces_make_up_the_events() {
    let (_directory, api) = api().await;
    let lens = [PIECE_BYTES, 0, 1, 120, 20_000, PIECE_BYTES - 1, 200_000, 200_000, 5];
    for commit in commits(&api, &lens).await {
        for wants_previous in [false, true, false] {
            let found = told(&api, &commit, wants_previous).await.decoded().events;
            let expected = commit.events.iter().map(|event| mvccpb::Event {
                r#type: event.is_delete.into(),
                kv: Some(event.row.clone()),
                prev_kv: event.known_previous().filter(|_| wants_previous).cloned(),
            });
            assert_eq!(found[8].prev_kv.is_some(), wants_previous && commit.last > 2);
            assert!(expected.eq(found), "revision {}", commit.last);
        }
    }
}

/// A hundred watches of one deletion of 10 MB took a gigabyte.
#[tokio::test]
async fn a_stream_copies_little_at_a_time_and_no_long_value() {
    let (_directory, api) = api().await;
    let deleted = &commits(&api, &[&[10_000; 100][..], &[300_000]].concat()).await[2];
    let long = told(&api, deleted, true).await.filter(|piece| piece.len() > 2 * PIECE_BYTES);
    let shared = deleted.events[100].known_previous().unwrap().value.as_ptr();
    assert_eq!(Vec::from_iter(long.map(|piece| piece.as_ptr())), [shared]);
}

#[tokio::test]
async fn an_answer_either_counts_for_its_whole_commit_or_lets_it_go() {
    let (_directory, api) = api().await;
    let commit = &commits(&api, &[100, PIECE_BYTES, 500_000]).await[0];
    let before = Arc::strong_count(commit);
    let held = [0, 1].map(|number| {
        let answer = Answer::with_events(&WatchResponse::default(), commit, vec![number], false);
        (Arc::strong_count(commit) > before, answer.held_bytes > 500_000)
    });
    assert_eq!(held, [(false, false), (true, true)]);
}

#[tokio::test]
async fn short_commits_share_an_answer_while_a_watch_catches_up() {
    let (_directory, api) = api().await;
    for len in [1, 1, 1, PIECE_BYTES, 1, 1] {
        let put = PutRequest { key: vec![1], value: vec![0; len], ..Default::default() };
        api.writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
    }
    let (out, mut answers) = mpsc::channel(64);
    assert!(catch_up(&api, &Out::new(out), watcher(&api, 1)).await.is_some());
    for expected in [2..=4, 5..=5, 6..=7] {
        let answer = answers.try_recv().unwrap().unwrap().decoded();
        assert_eq!(answer.header.unwrap().revision, *expected.end());
        assert!(answer.events.iter().map(revision_of).eq(expected));
    }
}
