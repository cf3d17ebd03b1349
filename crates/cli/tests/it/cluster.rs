//! Clusters of real processes: how they start, what they survive, and which clients they reject.
//!
//! No test depends on timing: each waits for the expected state.

use std::thread;
use std::time::{Duration, Instant};

use protocol::small::SmallCalls;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::{BeginRequest, CommitRequest, GetRequest, TxnId, Write, WriteSet};
use serde_json::Value;

use crate::bed::{Bed, Said};
use crate::served::Served;

/// Time limit for waiting until a state is reached.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Any free port.
const ANY: &str = "127.0.0.1:0";

/// Starts a node in a directory of the bed.
pub(crate) fn node(bed: &Bed, name: &str, arguments: &[&str]) -> Served {
    let listen = ["--listen", &bed.address()];
    let listen = if arguments.contains(&"--listen") { &[] } else { &listen[..] };
    Served::start(bed, &[&["--db", name], listen, arguments].concat())
}

/// Starts a node of the directories n1, n2 and so on again, at its address.
pub(crate) fn start_again(bed: &Bed, nodes: &mut [Served], number: usize) {
    let address = nodes[number - 1].address.clone();
    nodes[number - 1] = node(bed, &format!("n{number}"), &["--listen", &address]);
}

fn status(bed: &Bed, of: &Served) -> Value {
    let said = bed.holm(&["--db", &of.url(), "cluster", "-o", "json"], b"");
    serde_json::from_slice(&said.out).unwrap_or_else(|_| panic!("{said:?}"))
}

/// Waits until the status of a cluster fulfils a condition.
pub(crate) fn until(bed: &Bed, of: &Served, is_so: impl Fn(&Value) -> bool) -> Value {
    wait_for(|| {
        let seen = status(bed, of);
        if is_so(&seen) { Ok(seen) } else { Err(seen) }
    })
}

/// Looks again and again until there is a result; fails with what was seen last if there is none
/// in time.
pub(crate) fn wait_for<T>(mut look: impl FnMut() -> Result<T, Value>) -> T {
    let (mut last, began, mut paused) = (Value::Null, Instant::now(), Duration::ZERO);
    // A look may take long itself.
    while paused < PATIENCE && began.elapsed() < 5 * PATIENCE {
        match look() {
            Ok(found) => return found,
            Err(seen) => last = seen,
        }
        // Most looks start a process. In a long wait those would take more than the nodes do.
        let pause = (paused / 4).clamp(LOOK_EVERY, 10 * LOOK_EVERY);
        thread::sleep(pause);
        paused += pause;
    }
    panic!("it has not come to that: {last}");
}

pub(crate) fn until_true(wanted: &str, mut is_so: impl FnMut() -> bool) {
    wait_for(|| if is_so() { Ok(()) } else { Err(wanted.into()) });
}

pub(crate) fn can_lose(number: u64) -> impl Fn(&Value) -> bool {
    move |status| status["can_lose"] == number && status["leader"] != 0
}

/// Nodes 1, 2 and a later one vote. A change of the leader during a join costs a number.
fn has_a_new_third(least: u64) -> impl Fn(&Value) -> bool {
    move |status| {
        let members = status["members"].as_array().into_iter().flatten();
        let numbers: Vec<_> = members.filter_map(|member| member["node"].as_u64()).collect();
        can_lose(1)(status) && matches!(numbers[..], [1, 2, third] if third >= least)
    }
}

/// Has a node lead the first shard. That is given up if the node stalls.
pub(crate) fn lead(bed: &Bed, of: &Served, node: &str) {
    wait_for(|| match try_to_lead(bed, of, node) {
        said if said.code == 0 => Ok(()),
        said => Err(said.err.into()),
    });
}

fn try_to_lead(bed: &Bed, of: &Served, node: &str) -> Said {
    bed.holm(&["--db", &of.url(), "cluster", "lead", node], b"")
}

/// Starts five nodes in the directories n1 to n5.
pub(crate) fn five(bed: &Bed) -> Vec<Served> {
    numbered(bed, 5)
}

/// Starts more than three nodes, each in the directory with its number: n1, n2 and so on. A change
/// of the leader during a join costs a number, so then it begins again.
pub(crate) fn numbered(bed: &Bed, count: usize) -> Vec<Served> {
    // A test may have given the first directory some rows.
    assert!(bed.sh("test ! -e n1 || cp -a n1 given").status.success());
    wait_for(|| {
        let mut nodes = Vec::from(three(bed));
        let first = nodes[0].address.clone();
        nodes.extend((4..=count).map(|it| node(bed, &format!("n{it}"), &["--join", &first])));
        let seen = until(bed, &nodes[0], |it| it["members"][count - 1]["is_there"] == true);
        if seen["members"][count - 1]["node"] == count && seen["members"][count].is_null() {
            return Ok(nodes);
        }
        drop(nodes);
        assert!(bed.sh("rm -r n[1-9]; test ! -e given || cp -a given n1").status.success());
        Err(seen)
    })
}

/// Starts three nodes in the directories n1 to n3.
pub(crate) fn three(bed: &Bed) -> [Served; 3] {
    three_in(bed, ["n1", "n2", "n3"], &[])
}

/// Starts three nodes in directories of the bed, the last one with some options.
pub(crate) fn three_in(bed: &Bed, directories: [&str; 3], of_last: &[&str]) -> [Served; 3] {
    let [first, second, third] = directories;
    let first = node(bed, first, &[]);
    let join = ["--join", &first.address];
    let others = [(second, &[][..]), (third, of_last)];
    let others = others.map(|(name, options)| node(bed, name, &[&join, options].concat()));
    until(bed, &first, can_lose(1));
    let [second, third] = others;
    [first, second, third]
}

#[test]
fn a_directory_with_data_becomes_the_first_node_and_all_have_what_it_had() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "old", "1"]);
    let mut nodes = three(&bed);
    bed.ok(&["--db", &nodes[1].url(), "put", "new", "2"]);
    for node in &nodes {
        assert_eq!(bed.ok(&["--db", &node.url(), "scan"]), "new\t2\nold\t1\n");
    }
    // Whichever node fails, the others continue.
    let leader = until(&bed, &nodes[0], can_lose(1))["leader"].as_u64().unwrap();
    nodes[leader as usize - 1].signal("-KILL");
    let other = &nodes[leader as usize % 3];
    bed.ok(&["--db", &other.url(), "put", "newer", "3"]);
    assert_eq!(bed.ok(&["--db", &other.url(), "get", "old"]), "1\n");
    until(&bed, other, can_lose(0));
    wait_for(|| {
        let said = bed.holm(&["--db", &other.url(), "cluster"], b"");
        let text = String::from_utf8(said.out).unwrap();
        let is_advised = text.contains(&format!("`holm cluster remove {leader}`"));
        let is_told = said.code == 1 && text.contains("none can be lost now") && is_advised;
        if is_told { Ok(()) } else { Err(text.into()) }
    });
    // The killed node comes back with its old identity, even at another address.
    nodes[leader as usize - 1].wait();
    let other = leader as usize % 3;
    nodes[leader as usize - 1] = node(&bed, &format!("n{leader}"), &[]);
    until(&bed, &nodes[other], can_lose(1));
    let back = &nodes[leader as usize - 1];
    assert_eq!(bed.ok(&["--db", &back.url(), "get", "newer"]), "3\n");
    // Only a server can open the directory of a node.
    let said = bed.holm(&["--db", &format!("n{}", other + 1), "get", "old"], b"");
    assert!(said.code != 0 && said.err.contains("open in another process"), "{said:?}");
    drop(nodes);
    let said = bed.holm(&["--db", "n1", "get", "old"], b"");
    assert!(said.code != 0 && said.err.contains("`holm start` serves it"), "{said:?}");
}

/// While there is no majority, a commit waits. Others on its stream, which need none, must not.
#[test]
fn a_commit_that_waits_for_other_nodes_holds_up_no_read() {
    // A leader without a majority ends its calls soon, and on a busy machine before the read.
    let mut attempts = std::iter::repeat_with(read_beside_a_commit).take(3);
    assert!(attempts.any(|read| read.inspect_err(|what| eprintln!("{what}")).is_ok()));
}

fn read_beside_a_commit() -> Result<(), Box<dyn std::error::Error>> {
    let bed = Bed::new();
    let nodes = three(&bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
    let leader = until(&bed, &nodes[0], can_lose(1))["leader"].as_u64().unwrap() as usize - 1;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let url = format!("http://{}", nodes[leader].address);
        let channel = tonic::transport::Endpoint::from_shared(url).unwrap().connect().await;
        let calls = SmallCalls::new(DatabaseClient::new(channel.unwrap()));
        let start = calls.ask("", BeginRequest::default()).await?;
        let read_ts = start.into_inner().read_ts;
        let put = |nonce| {
            let write = Write { key: "a".into(), value: Some("2".into()) };
            let writes = vec![WriteSet { keyspace: "default".into(), writes: vec![write] }];
            let id = Some(TxnId { start: read_ts, home: 1, nonce });
            calls.ask("", CommitRequest { id, writes, ..Default::default() })
        };
        // One after the other, so that the server takes the next one for that of a lone client.
        for nonce in 0..100 {
            put(nonce).await?;
        }
        assert!(calls.has_stream());
        let others = nodes.iter().enumerate().filter(|(at, _)| *at != leader);
        others.for_each(|(_, node)| node.signal("-STOP"));
        let (key, keyspace) = ("a".into(), "default".into());
        let read = async {
            tokio::time::sleep(LOOK_EVERY).await;
            calls.ask("", GetRequest { key, keyspace, read_ts, ..Default::default() }).await
        };
        tokio::select! {
            biased;
            committed = put(100) => Err(format!("the read had to wait for it: {committed:?}"))?,
            // It waits for the first one.
            repeated = put(100) => Err(format!("the read had to wait for it: {repeated:?}"))?,
            read = read => assert_eq!(read?.into_inner().value.unwrap(), "1"),
        }
        Ok(())
    })
}

#[test]
fn the_console_of_each_node_shows_the_whole_cluster() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "keyspaces", "create", "<script>", "--split-at", "m"]);
    bed.ok(&["--db", &url, "holds", "set", "backup.b1"]);
    for node in &nodes {
        let shown = wait_for(|| {
            let shown: Value = match node.page("/console.json") {
                (200, text) => serde_json::from_str(&text).unwrap(),
                // It has only just joined.
                (503, text) => return Err(text.into()),
                other => panic!("{other:?}"),
            };
            let count = |part: &str| shown[part].as_array().map_or(0, Vec::len);
            let is_whole = [count("nodes"), count("shards"), count("backups")] == [3, 3, 1];
            if is_whole && shown["keyspaces"].is_object() { Ok(shown) } else { Err(shown) }
        });
        assert_eq!(shown["address"], node.address);
        assert_eq!(shown["shards"][2]["start"], "<script>/m");
        assert_eq!(shown["keyspaces"]["listed"][0]["name"], "<script>");
    }
}

#[test]
fn the_demo_on_three_nodes_loses_no_coin() {
    let bed = Bed::new();
    let arguments = ["--seconds", "3", "--kills", "3", "--seed", "7", "-o", "json"];
    // The settings of a real server on this machine are not those of the demo's nodes.
    let settings = format!("HOLM_JOIN={} HOLM_BACKUP=backups HOLM_CONFIG=none", bed.address());
    let done = bed.sh(&format!("{settings} holm demo --nodes 3 {}", arguments.join(" ")));
    let result = String::from_utf8(done.stdout).unwrap();
    assert!(done.status.success(), "{result}");
    for part in
        ["\"kills_survived\":3", "\"lost\":0", "\"total_always_exact\":true", "\"wrong\":[]"]
    {
        assert!(result.contains(part), "{result}");
    }
    assert_eq!(std::fs::read_dir(&bed.path).unwrap().count(), 0, "nothing is left behind");
}

#[test]
fn nodes_of_one_template_wait_until_one_is_made_the_first() {
    let bed = Bed::new();
    let ports = [(); 3].map(|()| bed.address());
    let join = ports.join(",");
    let start = |at: usize| {
        let name = format!("n{at}");
        let arguments = ["--db", &name, "start", "--admin", "127.0.0.1:0", "--listen", &ports[at]];
        let mut command = bed.command(crate::bed::HOLM);
        command.args(arguments).args(["--join", &join]).stdout(std::process::Stdio::null());
        command.stderr(std::process::Stdio::null()).spawn().unwrap()
    };
    let mut nodes = [start(0), start(1), start(2)];
    let url = format!("holm://{}", ports[1]);
    let ask = |arguments: &[&str]| bed.holm(&[&["--db", &url], arguments].concat(), b"");
    until_true("a node that answers", || ask(&["cluster", "init"]).code == 0);
    // A script that goes over all hosts founds no second cluster.
    for port in &ports {
        bed.holm(&["--db", &format!("holm://{port}"), "cluster", "init"], b"");
    }
    let is_whole = || String::from_utf8(ask(&["cluster"]).out).unwrap().contains("1 can be lost");
    until_true("a whole cluster", is_whole);
    assert_eq!(ask(&["cluster", "init"]).code, 0, "it is safe to repeat");
    until_true("a cluster that is still whole", is_whole);
    assert_eq!(ask(&["put", "a", "1"]).code, 0);
    for node in &mut nodes {
        node.kill().unwrap();
        node.wait().unwrap();
    }
}

/// A node answers nothing while it founds one.
#[test]
fn no_cluster_begins_beside_a_node_that_does_not_answer() {
    let bed = Bed::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, seed) = (bed.address(), silent.local_addr().unwrap().to_string());
    let mut command = bed.command(crate::bed::HOLM);
    command.args(["start", "--admin", "127.0.0.1:0", "--listen", &port, "--join", &seed]);
    let null = std::process::Stdio::null;
    let mut node = command.stdout(null()).stderr(null()).spawn().unwrap();
    drop(silent.accept().unwrap());
    let said = bed.holm(&["--db", &format!("holm://{port}"), "cluster", "init"], b"");
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(said.code != 0 && said.err.contains("does not answer"), "{said:?}");
}

/// That node may have a cluster already. The system refuses this name without asking anybody.
#[test]
fn no_cluster_begins_while_a_name_has_no_address() {
    let bed = Bed::new();
    let port = bed.address();
    let mut command = bed.command(crate::bed::HOLM);
    command.args(["start", "--admin", "127.0.0.1:0", "--listen", &port, "--join", "no..such"]);
    let null = std::process::Stdio::null;
    let mut node = command.stdout(null()).stderr(null()).spawn().unwrap();
    let ask = |arguments: &[&str]| {
        bed.holm(&[&["--db", &format!("holm://{port}"), "cluster"], arguments].concat(), b"")
    };
    until_true("a node that answers", || !ask(&[]).out.is_empty());
    let said = ask(&["init"]);
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(said.code != 0 && said.err.contains("no..such:4656 has no address"), "{said:?}");
}

/// Its clients would find an empty database there.
#[test]
fn no_second_cluster_begins_beside_one_that_lacks_a_majority() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    for node in &mut nodes[1..] {
        node.signal("-KILL");
        node.wait();
    }
    let port = bed.address();
    let arguments = ["--db", "new", "start", "--admin", "127.0.0.1:0", "--listen", &port];
    let mut command = bed.command(crate::bed::HOLM);
    command.args(arguments).args(["--join", &nodes[0].address]);
    let silent = std::process::Stdio::null;
    let mut new = command.stdout(silent()).stderr(silent()).spawn().unwrap();
    let ask = |arguments: &[&str]| {
        let url = format!("holm://{port}");
        bed.holm(&[&["--db", &url, "cluster"], arguments].concat(), b"")
    };
    wait_for(|| {
        let said = String::from_utf8(ask(&[]).out).unwrap();
        if said.contains("belongs to a cluster") { Ok(()) } else { Err(said.into()) }
    });
    let said = ask(&["init"]);
    assert!(said.code != 0 && said.err.contains("would begin empty"), "{said:?}");
    new.kill().unwrap();
    new.wait().unwrap();
}

/// They stayed at one that was cut off from the others, and said that the cluster had no leader.
#[test]
fn commands_for_a_cluster_go_on_to_a_node_that_knows_a_leader() {
    let bed = Bed::new();
    let before = three(&bed);
    bed.ok(&["--db", &before[0].url(), "put", "a", "1"]);
    drop(before);
    // All have new addresses, and the first one is told of none.
    let (cut_off, second) = (node(&bed, "n1", &[]), node(&bed, "n2", &[]));
    let _third = node(&bed, "n3", &["--join", &second.address]);
    let ask = |next: &Served, command| {
        let url = format!("{},{}", cut_off.url(), next.address);
        let said = bed.holm(&["--db", &url, command, "-o", "json"], b"");
        (said.code, serde_json::from_slice::<Value>(&said.out).unwrap_or_default())
    };
    wait_for(|| match ask(&second, "cluster").1 {
        cluster if cluster["leader"].as_u64() > Some(1) => Ok(()),
        cluster => Err(cluster),
    });
    assert_eq!(ask(&second, "user").0, 0);
    // It is about the server that is named first.
    assert_eq!(ask(&second, "status").1["cluster"]["node"], 1);
    // A server that is no node has another database.
    let (_, cluster) = ask(&node(&bed, "other", &[]), "cluster");
    assert!(cluster["node"] == 1 && cluster["leader"] == 0, "{cluster}");
}

#[test]
fn a_node_is_replaced_and_the_leadership_moves() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
    wait_for(|| {
        lead(&bed, &nodes[0], "2");
        let seen = until(&bed, &nodes[0], |status| status["leader"] != 0);
        if seen["leader"] == 2 { Ok(()) } else { Err(seen) }
    });
    nodes[2].signal("-KILL");
    nodes[2].wait();
    let fourth = node(&bed, "n4", &["--join", &nodes[0].address]);
    bed.ok(&["--db", &nodes[0].url(), "cluster", "remove", "3"]);
    until(&bed, &nodes[0], has_a_new_third(4));
    assert_eq!(bed.ok(&["--db", &fourth.url(), "get", "a"]), "1\n");
    let said = bed.holm(&["--db", &nodes[0].url(), "cluster", "drain", "2"], b"");
    assert!(said.err.contains("no node stands by"), "{said:?}");
    let _fifth = node(&bed, "n5", &["--join", &nodes[0].address]);
    until(&bed, &nodes[0], |status| {
        status["members"][3]["is_there"] == true && status["members"][3]["behind"] == 0
    });
    bed.ok(&["--db", &nodes[0].url(), "cluster", "drain", "2"]);
    let drained = until(&bed, &nodes[0], |status| status["members"][3]["votes"] == true);
    assert!(drained["leader"] != 2 && drained["members"][1]["votes"] == false, "{drained}");
    nodes[1].signal("-KILL");
    nodes[1].wait();
    until(&bed, &nodes[0], |it| it["members"][1]["is_there"] == false && can_lose(1)(it));
    let said = bed.holm(&["--db", &nodes[0].url(), "cluster", "remove", "9"], b"");
    assert!(said.err.contains("there is no node 9: there are 1, 2, "), "{said:?}");
    let said = try_to_lead(&bed, &nodes[0], "0");
    assert!(said.err.contains("there is no node 0"), "{said:?}");
}

/// Damages the tables of a node, and has it notice that.
pub(crate) fn spoil_tables(bed: &Bed, directory: &str, node: &Served) {
    for table in std::fs::read_dir(bed.path.join(directory).join("tables")).unwrap() {
        let table = std::fs::OpenOptions::new().write(true).open(table.unwrap().path()).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&table, b"spoiled", 9).unwrap();
    }
    // The call is refused while the leadership changes.
    wait_for(|| match bed.holm(&["--db", &node.url(), "verify"], b"") {
        said if said.code == 4 => Ok(()),
        said => Err(format!("{said:?}").into()),
    });
}

/// It passed for ready.
#[test]
fn a_damaged_node_says_so_and_leads_no_shards_until_it_is_replaced() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "old", "1"]);
    let mut first = node(&bed, "n1", &[]);
    let _others = ["n2", "n3"].map(|name| node(&bed, name, &["--join", &first.address]));
    until(&bed, &first, can_lose(1));
    // Even leaderships would leave it one of these.
    for key in ["p", "q", "r", "s", "t"] {
        bed.ok(&["--db", &first.url(), "cluster", "split", key]);
    }
    spoil_tables(&bed, "n1", &first);
    let unwell = first.log_to("unwell");
    assert!(unwell["problem"].as_str().unwrap().contains("damaged"), "{unwell}");
    assert_eq!(first.page("/readyz").0, 503);
    // With the first shard, it kept the API of etcd from starting at all nodes.
    until(&bed, &first, |status| status["leader"].as_u64() > Some(1));
    until_true("it is refused", || try_to_lead(&bed, &first, "1").err.contains("a damaged file"));
    assert!(first.page("/metrics").1.contains("\nholm_disk_problem 1\n"));
    wait_for(|| match crate::moves::shards(&bed, &first) {
        all if all.len() == 5 && all.iter().all(|(_, leader, _)| *leader > 1) => Ok(()),
        other => Err(format!("{other:?}").into()),
    });
}

/// The leader went on answering that the file was damaged, beside two good copies.
#[test]
fn a_node_that_reads_a_damaged_table_gets_its_data_from_the_others() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "old", "1"]);
    let often = ["--compare", "10m"];
    let mut first = node(&bed, "n1", &often);
    let join = [&often[..], &["--join", &first.address]].concat();
    let others = ["n2", "n3"].map(|name| node(&bed, name, &join));
    until(&bed, &first, can_lose(1));
    spoil_tables(&bed, "n1", &first);
    first.log_to("file_damaged");
    until(&bed, &others[0], |status| status.to_string().contains("node 1 has a damaged file"));
    first.log_to("node_damaged");
    until(&bed, &others[0], |it| can_lose(1)(it) && it["members"][2]["node"].as_u64() >= Some(4));
    assert_eq!(bed.ok(&["--db", &first.url(), "get", "old"]), "1\n");
}

#[test]
fn a_node_without_its_data_gets_it_from_the_others() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
    // A lost and a damaged directory: such a node must not vote, because it has forgotten its
    // votes.
    let damages: [fn(&std::path::Path); 2] = [
        |directory| std::fs::remove_file(directory.join("FORMAT")).unwrap(),
        |directory| std::fs::write(directory.join("MANIFEST"), "?").unwrap(),
    ];
    for damage in damages {
        nodes[2].signal("-KILL");
        nodes[2].wait();
        damage(&bed.path.join("n3"));
        let address = nodes[2].address.clone();
        nodes[2] = node(&bed, "n3", &["--listen", &address]);
        until(&bed, &nodes[0], can_lose(1));
        assert_eq!(bed.ok(&["--db", &nodes[2].url(), "get", "a"]), "1\n");
    }
    until(&bed, &nodes[0], has_a_new_third(5));
}

/// The others took the copy for the node. The one from before the cluster served clients alone.
#[test]
fn a_copy_of_a_directory_does_not_serve_beside_the_cluster() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "a", "1"]);
    assert!(bed.sh("cp -R n1 alone").status.success());
    let mut nodes = three(&bed);
    let start = |name: &str, address: &str| {
        let said = bed.holm(&["--db", name, "start", "--listen", address, "--admin", ANY], b"");
        assert_ne!(said.code, 0, "{said:?}");
        said.err
    };
    nodes[2].signal("-STOP");
    assert!(bed.sh("cp -R n3 copy").status.success());
    nodes[2].signal("-CONT");
    let said = start("copy", ANY);
    assert!(said.contains("node 3 runs at") && said.contains("was copied"), "{said}");
    let said = start("n3", ANY);
    assert!(said.contains("open in another process"), "{said}");
    nodes[0].signal("-KILL");
    nodes[0].wait();
    let said = start("alone", &nodes[0].address);
    assert!(said.contains("a copy from before there was a cluster"), "{said}");
}

#[test]
fn who_cannot_join_is_told_why() {
    let bed = Bed::new();
    let port = bed.address();
    let start = |name: &str, listen: &str, join: &str| {
        let arguments = ["--admin", "127.0.0.1:0", "--listen", listen, "--join", join];
        bed.holm(&[&["--db", name, "start"], &arguments[..]].concat(), b"")
    };
    let said = start("self", &port, &port);
    assert!(said.code == 1 && said.err.contains("names this node itself"), "{said:?}");
    assert!(!bed.path.join("self").exists(), "nothing is left behind");
    let said = start("x", "127.0.0.1:0", "a b");
    assert!(said.code == 2 && said.err.contains("HOST:PORT is wanted"), "{said:?}");
}

/// Its tables are cut short while it follows, so that it cannot read the names of keyspaces.
#[test]
fn a_leader_that_cannot_open_the_database_lets_another_node_lead() {
    let bed = Bed::new();
    {
        // More names than are read together with the accounts of users.
        let db = holm::Db::open(bed.path.join("n1")).unwrap();
        for number in 0..400 {
            db.keyspace(&format!("{number:0250}")).unwrap();
        }
        db.flush().unwrap();
    }
    let mut nodes = three(&bed);
    for table in std::fs::read_dir(bed.path.join("n2/tables")).unwrap() {
        let table = std::fs::File::options().write(true).open(table.unwrap().path()).unwrap();
        table.set_len(0).unwrap();
    }
    let [first, second, _] = &mut nodes;
    let (signal, began) = (second.signals(), Instant::now());
    let failed = thread::scope(|threads| {
        let failed = threads.spawn(|| second.log_to("not_opened"));
        // A handover is given up if the node stalls.
        while !failed.is_finished() {
            try_to_lead(&bed, first, "2");
            if began.elapsed() > PATIENCE {
                // The reader fails at the end of the log.
                signal("-KILL");
            }
            thread::sleep(LOOK_EVERY);
        }
        failed.join().unwrap()
    });
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "1"]);
    // The status is a moment old.
    until(&bed, &nodes[0], |status| status["leader"] != 2);
    assert!(failed["error"].is_string(), "{failed}");
}

/// It had the one with which the first node had run as a single server.
#[test]
fn a_checkpoint_has_the_retention_of_the_cluster() {
    let bed = Bed::new();
    let (nodes, month) = (three(&bed), Duration::from_secs(30 * 86_400));
    drop(holm::Options::new().retention(month).open(bed.path.join("alone")).unwrap());
    for name in ["n1", "n2", "n3"] {
        let [from, to] = ["alone", name].map(|it| bed.path.join(it).join("RETENTION"));
        std::fs::copy(from, to).unwrap();
    }
    let copy = bed.path.join("copy");
    bed.ok(&["--db", &nodes[0].url(), "checkpoint", copy.to_str().unwrap()]);
    assert_eq!(holm::Db::open(copy).unwrap().retention(), Duration::from_secs(600));
}
