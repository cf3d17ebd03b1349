//! Commits whose answers are lost or in doubt.

use std::assert_matches;

use super::*;

/// The first attempt of a commit is lost or rejected by a proxy or library, before or after it took
/// effect. Then the server refuses the second attempt for another reason.
async fn commit_in_doubt(remote: &Remote, took_place: bool, first: Status) {
    let id = remote.new_name().await.unwrap();
    let write = v1::Write { key: "a".into(), value: Some("1".into()) };
    let writes = vec![v1::WriteSet { keyspace: "k".into(), writes: vec![write] }];
    let request = v1::CommitRequest { id: Some(to_wire(id)), writes, ..Default::default() };
    let mut attempts = 0;
    let send = |node: &Node| {
        attempts += 1;
        let (attempt, mut client, request) = (attempts, node.client(), request.clone());
        let first = first.clone();
        async move {
            match attempt {
                1 => {
                    if took_place {
                        client.commit(request).await?;
                    }
                    Err(first)
                }
                _ => Err(to_status(&StorageError::DiskFull { path: "wal".into() }.into())),
            }
        }
    };
    let answer_at =
        |ts: Timestamp| v1::CommitResponse { commit_ts: ts.raw(), ..Default::default() };
    let done = remote.commit(remote.begin_call("commit"), (id, None), send, answer_at).await;
    let outcome = remote.outcome(id, false).await.unwrap();
    if took_place {
        let commit_ts = Timestamp::from_raw(done.unwrap().commit_ts);
        assert_eq!(outcome, Some(Outcome::Committed(commit_ts)), "{first}");
    } else {
        // A late first attempt must not commit either.
        assert_eq!(outcome, Some(Outcome::Aborted), "{first}: {:?}", done.unwrap_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_believed_only_when_the_server_has_settled_it() {
    let (_server, remote) = serve(Options::new()).await;
    for number in 1..=16 {
        for took_place in [true, false] {
            let first = Status::new(Code::from_i32(number), "received message larger than max");
            commit_in_doubt(&remote, took_place, first).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_calls_share_a_stream_and_go_on_when_it_ends() {
    let (server, remote) = serve(Options::new().connections(1)).await;
    let node = remote.nodes.in_use();
    assert!(!node.has_stream(), "a few calls need none");
    while !node.has_stream() {
        remote.now().await.unwrap();
    }
    let keyspace = remote.keyspace("k", None).await.unwrap();
    let large = Bytes::from(vec![b'x'; 40_000]);
    let write = v1::Write { key: "a".into(), value: Some(large.clone()) };
    let operation = v1::Operation { keyspace: "k".into(), action: Some(Action::Put(write)) };
    remote.execute(vec![operation, put("b")], true, "", 0).await.unwrap();
    for (key, expected) in [("a", &large[..]), ("b", b"1")] {
        let (found, _) = remote.get(&keyspace, key.into(), Timestamp::ZERO).await.unwrap();
        assert_eq!(found.unwrap().1, expected);
    }
    server.shutdown().await.unwrap();
    while node.has_stream() {
        tokio::task::yield_now().await;
    }
}

/// The answer contains values that were read, and is larger than a proxy or library accepts.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_answer_never_comes_is_told_as_such() {
    let (_server, remote) = serve(Options::new()).await;
    let id = remote.new_name().await.unwrap();
    let request = v1::ExecuteRequest {
        id: Some(to_wire(id)),
        operations: vec![put("a")],
        ..Default::default()
    };
    let send = |node: &Node| {
        let (mut client, request) = (node.client(), request.clone());
        async move {
            client.execute(request).await?;
            Err(Status::out_of_range("the message is too large"))
        }
    };
    let mut pending = remote.begin_call("execute");
    let answer: Result<v1::ExecuteResponse> =
        remote.commit_once(&mut pending, (id, None), send, |_| None, |_| None).await;
    let Err(Error::AnswerLost { timestamp, what }) = answer else { panic!("{answer:?}") };
    assert_eq!(remote.outcome(id, false).await.unwrap(), Some(Outcome::Committed(timestamp)));
    assert!(what.contains("too large"), "{what}");
}

/// The server had said that it committed, and the program got `OutcomeUnknown`.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_stays_known_if_the_server_is_gone_before_it_answers_again() {
    let (server, remote) = serve(Options::new().reconnect_timeout(Duration::ZERO)).await;
    let id = remote.new_name().await.unwrap();
    let (id_sent, operations) = (Some(to_wire(id)), vec![put("a")]);
    let request = v1::ExecuteRequest { id: id_sent, operations, ..Default::default() };
    let mut servers = [None, Some(server)].into_iter();
    let send = |node: &Node| {
        let (mut client, request, ending) = (node.client(), request.clone(), servers.next());
        async move {
            match ending.flatten() {
                Some(server) => server.shutdown().await.unwrap(),
                None => drop(client.execute(request).await?),
            }
            Err(Status::out_of_range("the message is too large"))
        }
    };
    let mut pending = remote.begin_call("execute");
    let answer: Result<v1::ExecuteResponse> =
        remote.commit_once(&mut pending, (id, None), send, |_| None, |_| None).await;
    assert_matches!(answer, Err(Error::AnswerLost { .. }));
}

/// The first attempt arrives after the second one has found nothing to write.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_answered_with_nothing_written_does_not_happen_later() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let check = v1::Check { key: "a".into(), expected: Some("1".into()) };
    let check = v1::Operation { keyspace: "k".into(), action: Some(Action::Check(check)) };
    let id = remote.new_name().await.unwrap();
    let operations = vec![check, put("b")];
    let request = v1::ExecuteRequest { id: Some(to_wire(id)), operations, ..Default::default() };
    let (mut attempts, mut pending) = (0, remote.begin_call("execute"));
    let send = |node: &Node| {
        attempts += 1;
        let (is_lost, mut client, request) = (attempts == 1, node.client(), request.clone());
        async move {
            match is_lost {
                true => Err(Status::unavailable("the connection broke")),
                false => client.execute(request).await,
            }
        }
    };
    let unsure = |it: &v1::ExecuteResponse| Some(Timestamp::from_raw(it.commit_ts));
    let answer = remote.commit_once(&mut pending, (id, None), send, unsure, |_| None).await;
    assert_eq!(pending.end(answer).unwrap().failed_check, Some(0));
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();
    let mut late = remote.nodes.in_use().client();
    late.execute(request).await.unwrap_err();
    assert_eq!(remote.get(&keys, "b".into(), Timestamp::ZERO).await.unwrap().0, None);
}

/// The server's clock was set back, and a crash lost the commit whose timestamp the client has.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_behind_is_believed() {
    let (_server, remote) = serve(Options::new()).await;
    let put = || vec![put("a")];
    let now = remote.now().await.unwrap();
    remote.heard(Timestamp::from_parts(now.wall_ms() + 3_600_000, 0).raw());
    let refused = remote.execute(put(), true, "", 0).await.unwrap_err();
    assert_matches!(refused, Error::InTheFuture { .. });
    remote.now().await.unwrap();
    remote.execute(put(), true, "", 0).await.unwrap();
}

/// That happens when a server has aborted a commit, and its answer is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_the_client_has_chosen_is_never_reported_as_given_up() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let give_up_next = async || {
        let last = remote.new_name().await.unwrap();
        remote.settle(TxnId { nonce: last.nonce + 1, ..last }).await.unwrap();
    };
    give_up_next().await;
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();

    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    txn.write(&keys, b"b", Some(b"1")).unwrap();
    give_up_next().await;
    txn.commit().await.unwrap();

    // One with locks has lost them, and has to run again.
    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    txn.get_for_update(&keys, b"c").await.unwrap();
    txn.write(&keys, b"c", Some(b"1")).unwrap();
    remote.settle(txn.moment().kept.get().unwrap().id).await.unwrap();
    assert_eq!(txn.commit().await.unwrap_err().as_conflict().unwrap().key, "c");
}
