//! The services on a database in a directory, without a connection.

use super::*;
use crate::proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use crate::proto::etcdserverpb::kv_server::Kv;
use crate::proto::etcdserverpb::maintenance_server::Maintenance;
use crate::proto::etcdserverpb::request_op;

pub(crate) async fn open(db: Database, id: u64) -> Api {
    let (name, url) = (format!("holm-{id}"), format!("http://{id}:2379"));
    let member = Member { id, name, peer: url.clone(), client: url };
    Api::open(db, member, None).await.unwrap()
}

fn op(request: request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

#[tokio::test]
async fn a_transaction_that_only_reads_needs_no_writer() {
    let directory = tempfile::tempdir().unwrap();
    let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
    let mut api = open(db, 1).await;
    for key in ["a", "b", "c", "a"] {
        let put = pb::PutRequest { key: key.into(), value: key.into(), ..Default::default() };
        api.put(Request::new(put)).await.unwrap();
    }
    let range = |key: &str, end: &str| pb::RangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..pb::RangeRequest::default()
    };
    let all = || range("a", "z");
    let ranges = [
        range("a", ""),
        range("none", ""),
        range("z", "a"),
        all(),
        pb::RangeRequest { limit: 1, ..all() },
        pb::RangeRequest { count_only: true, ..all() },
        pb::RangeRequest { revision: 3, ..all() },
        pb::RangeRequest { revision: 5, sort_order: 2, sort_target: 3, ..all() },
    ];
    let reads = || ranges.iter().cloned().map(|it| op(request_op::Request::RequestRange(it)));
    let compare = |key: &str, end: &str, version| pb::Compare {
        key: key.into(),
        range_end: end.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Version(version)),
        ..pb::Compare::default()
    };
    let txn = |compare| pb::TxnRequest {
        compare: vec![compare],
        success: reads().collect(),
        failure: reads().take(2).collect(),
    };
    let inner = |compare| op(request_op::Request::RequestTxn(txn(compare)));
    let future = pb::RangeRequest { revision: 99, ..all() };
    let txns = [
        pb::TxnRequest::default(),
        txn(compare("a", "", 1)),
        txn(compare("none", "", 0)),
        txn(compare("none", "", -1)),
        txn(compare("a", "z", 0)),
        txn(compare("a", "z", 1)),
        pb::TxnRequest {
            success: vec![inner(compare("b", "", 0)), inner(compare("b", "", 1))],
            ..txn(compare("a", "", 0))
        },
        pb::TxnRequest {
            success: vec![op(request_op::Request::RequestRange(future))],
            ..pb::TxnRequest::default()
        },
    ];
    let mut expected = Vec::new();
    for txn in &txns {
        expected.push(match api.writer.ask(Caller::Server, Ask::Txn(txn.clone())).await {
            Ok(Reply::Txn(done)) => Ok(pb::TxnResponse { header: api.full(done.header), ..done }),
            other => Err(other.unwrap_err().to_string()),
        });
    }
    Arc::get_mut(&mut api.0).unwrap().writer = Writer::stopped();
    for (txn, expected) in txns.into_iter().zip(expected) {
        let answer = api.txn(Request::new(txn.clone())).await;
        let answer = answer.map(Response::into_inner).map_err(|status| status.to_string());
        assert_eq!(answer, expected, "{txn:?}");
    }
}

/// Such streams stayed open and silent, so their clients never went to another node.
#[tokio::test]
async fn streams_that_require_a_leader_end_without_one() {
    use http_body_util::{BodyExt, StreamBody};
    let directory = tempfile::tempdir().unwrap();
    let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
    let mut apis = [open(db.clone(), 1).await, open(db, 2).await];
    tokio::time::pause();
    for (method, api) in ["Watch/Watch", "Lease/LeaseKeepAlive"].into_iter().zip(&mut apis) {
        Arc::get_mut(&mut api.0).unwrap().contact = Contact::start(std::future::pending);
        for (required, expected) in [("true", Some("etcdserver: no leader")), ("", None)] {
            type Frame = std::result::Result<http_body::Frame<bytes::Bytes>, Status>;
            let silent = StreamBody::new(futures_util::stream::pending::<Frame>());
            let request = http::Request::post(format!("/etcdserverpb.{method}"));
            let request = request.header("hasleader", required);
            let request = request.body(tonic::body::Body::new(silent)).unwrap();
            let answer = crate::connection::call(api, request).await.into_body().collect();
            let ended = tokio::time::timeout(Duration::from_secs(10), answer).await.ok();
            let status = ended.and_then(|it| Status::from_header_map(it.unwrap().trailers()?));
            assert_eq!(status.as_ref().map(Status::message), expected, "{method}");
        }
    }
    // New calls are refused, also in JSON.
    let request = http::Request::post("/v3/kv/range").header("Grpc-Metadata-Hasleader", "true");
    let request = request.body(tonic::body::Body::new(r#"{"key": "YQ=="}"#.to_string())).unwrap();
    let answer = crate::connection::answer(&apis[0], request).await.into_body().collect().await;
    assert!(String::from_utf8_lossy(&answer.unwrap().to_bytes()).contains("no leader"));
}

/// Its client went on believing in the old leader.
#[tokio::test]
async fn so_does_that_of_an_observer() {
    use futures_util::StreamExt;

    use crate::proto::v3electionpb::LeaderRequest;
    use crate::proto::v3electionpb::election_server::Election;
    let directory = tempfile::tempdir().unwrap();
    let mut api = open(Database::open(directory.path().to_str().unwrap()).await.unwrap(), 1).await;
    tokio::time::pause();
    Arc::get_mut(&mut api.0).unwrap().contact = Contact::start(std::future::pending);
    let mut request = Request::new(LeaderRequest { name: "a".into() });
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut leaders = api.observe(request).await.unwrap().into_inner();
    let ended = tokio::time::timeout(Duration::from_secs(10), leaders.next()).await;
    assert_eq!(ended.unwrap().unwrap().unwrap_err().message(), "etcdserver: no leader");
}

#[tokio::test]
async fn all_members_name_the_same_leader() {
    let directory = tempfile::tempdir().unwrap();
    let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
    let apis = [open(db.clone(), 1).await, open(db.clone(), 2).await, open(db, 3).await];
    let mut leaders = Vec::new();
    for api in &apis {
        let status = api.status(Request::new(pb::StatusRequest {})).await.unwrap();
        leaders.push(status.into_inner().leader);
    }
    assert_eq!(leaders, [member_id(1); 3]);
}

/// Without a leader, thousands of streams whose clients had given up waited for one.
#[tokio::test(start_paused = true)]
async fn a_stream_ends_with_its_client_whatever_it_waits_for() {
    let (out, client) = mpsc::channel::<std::result::Result<(), Status>>(1);
    let (mut leader, waiting) = tokio::sync::oneshot::channel::<()>();
    spawn_stream(out, std::future::pending(), async { _ = waiting.await });
    assert!(tokio::time::timeout(LOOK_EVERY, leader.closed()).await.is_err());
    drop(client);
    assert!(tokio::time::timeout(LOOK_EVERY, leader.closed()).await.is_ok());
}
