//! A node that has begun to stop, on a cluster of real processes.

use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use holm_client::{Database, WatchFrom};
use protocol::v1::GetRequest;
use protocol::v1::database_client::DatabaseClient;
use tonic::transport::Endpoint;

use crate::bed::Bed;
use crate::cluster::{can_lose, five, lead, three_in, until, until_true, wait_for};
use crate::moves::put_on;
use crate::served::Served;
use crate::sharded::{leaders, split};

/// Returns a frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Keeps a node from ending its drain, by calls whose messages never become whole.
fn keep_busy(node: &Served) {
    let mut socket = TcpStream::connect(&node.address).unwrap();
    socket
        .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat())
        .unwrap();
    // In HPACK: POST, http, the path, the content type.
    let head = b"\x83\x86\x04\x15/holm.v1.Admin/Status\x0f\x10\x10application/grpc";
    let mut begin = move |stream| {
        socket
            .write_all(&[frame(1, 4, stream, head), frame(0, 0, stream, &[0, 0, 0, 0, 9])].concat())
    };
    begin(1).unwrap();
    // The node gives each up after some seconds. The thread ends with the node.
    thread::spawn(move || {
        for stream in (3..).step_by(2) {
            thread::sleep(Duration::from_secs(1));
            let Ok(()) = begin(stream) else { return };
        }
    });
}

/// It forwarded all calls to the nodes that had led when its stop began.
#[test]
fn a_node_that_drains_follows_new_leaders() {
    for has_shards in [false, true] {
        let bed = Bed::new();
        let mut nodes = three_in(&bed, ["n1", "n2", "n3"], &["--drain", "10m"]);
        bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
        if has_shards {
            bed.ok(&["--db", &nodes[0].url(), "cluster", "split", "m"]);
        }
        lead(&bed, &nodes[0], "1");
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let endpoint = Endpoint::new(format!("http://{}", nodes[2].address)).unwrap();
        let mut client = DatabaseClient::new(runtime.block_on(endpoint.connect()).unwrap());
        let asked =
            GetRequest { keyspace: "default".into(), key: "a".into(), ..Default::default() };
        let mut get = || {
            let found = wait_for(|| {
                runtime.block_on(client.get(asked.clone())).map_err(|it| it.to_string().into())
            });
            assert_eq!(found.into_inner().value.as_deref(), Some(&b"1"[..]));
        };
        keep_busy(&nodes[2]);
        get();
        nodes[2].signal("-TERM");
        nodes[2].log_to("stopping");
        lead(&bed, &nodes[0], "2");
        get();
        nodes[2].signal("-TERM");
        nodes[2].log_to("stopped_at_once");
    }
}

/// The work for its watches waited for the time of the cluster, and the end of the node for that.
#[test]
fn a_node_with_a_watch_ends_while_the_first_shard_has_no_leader() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
    let shard = split(&bed, &nodes[0], "m");
    let status = until(&bed, &nodes[0], can_lose(1));
    let voters = (1..=5).filter(|node| status["members"][*node as usize - 1]["votes"] == true);
    let lost: Vec<u64> = voters.take(2).collect();
    let left = Vec::from_iter((1..=5).filter(|node| !lost.contains(node)));
    put_on(&bed, &nodes[0], shard, left.try_into().unwrap());
    let own = leaders(&bed, &nodes[0], 2)[1] as usize - 1;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _watch = runtime.block_on(async {
        let db = Database::open(&nodes[own].url()).await.unwrap();
        db.watch(&db.keyspace("default").await.unwrap(), "x".., WatchFrom::Now).await.unwrap()
    });
    lost.iter().for_each(|node| nodes[*node as usize - 1].signal("-KILL"));
    // That work is done every five seconds.
    thread::sleep(Duration::from_secs(7));
    nodes[own].signal("-TERM");
    until_true("the node ends", || nodes[own].exit_code().is_some());
}
