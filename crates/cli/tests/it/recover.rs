//! Clusters of real processes that lose most of their nodes for good.

use holm_client::{Admin, Database, Error, Timestamp, WatchFrom};
use serde_json::Value;
use server::RecoveryPlan;
use tokio::time::timeout;

use crate::bed::Bed;
use crate::cluster::{
    PATIENCE, can_lose, lead, node, numbered, spoil_tables, start_again, three, until, until_true,
    wait_for,
};
use crate::moves::{put_on, shards};
use crate::served::Served;

/// Waits until the nodes have erased their copies of the shards that have left them.
fn until_erased(url: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    wait_for(|| {
        let text = runtime.block_on(async { Admin::new(url)?.plan_recovery().await });
        let plan = RecoveryPlan::parse(&text.map_err(|error| error.to_string())?)?;
        for shard in plan.decide() {
            let has = plan.survivors.iter().filter(|it| it.copies.contains_key(&shard.number));
            if has.count() != shard.nodes.len() {
                return Err(plan.explain().into());
            }
        }
        Ok(())
    });
}

fn kill(node: &mut Served) {
    node.signal("-KILL");
    node.wait();
}

#[test]
fn one_of_three_nodes_is_left_and_the_lost_ones_never_serve_again() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    let url = nodes[0].url();
    let ask = |arguments: &[&str]| bed.holm(&[&["--db", &url], arguments].concat(), b"");
    let ok = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    assert!(ask(&["cluster", "split", "m"]).err.contains("no keyspace \"default\" to split"));
    ok(&["put", "a", "1"]);
    ok(&["cluster", "split", "m"]);
    ok(&["put", "z", "1"]);
    ok(&["keyspaces", "create", "events", "--hash", "4"]);
    ok(&["--keyspace", "events", "put", "e", "1"]);
    ok(&["put", "z", "1", "--lifetime", "1h"]);
    assert!(ok(&["cluster", "recover", "plan"]).contains("Nothing is to be recovered"));
    assert!(!bed.path.join("recovery.plan").exists());

    nodes[1..].iter_mut().for_each(kill);
    let planned = ok(&["cluster", "recover", "plan", "early"]);
    for part in ["shard 2, from the beginning to default/m", "lost: nodes 2 and 3", "up for good"] {
        assert!(planned.contains(part), "{planned}");
    }
    assert!(planned.contains("changes of users, their rights and holds may be lost"), "{planned}");
    // As if one node had missed the split, and no other had what was split off.
    let text = std::fs::read_to_string(bed.path.join("early")).unwrap();
    let mut plan = RecoveryPlan::parse(&text).unwrap();
    plan.survivors[0].copies.retain(|shard, _| *shard == 2);
    let mut behind = plan.survivors[0].clone();
    behind.node = plan.lost.pop_last().unwrap().0;
    behind.copies.values_mut().for_each(|copy| copy.keys = base::key::all_data());
    plan.survivors.push(behind);
    std::fs::write(bed.path.join("older"), plan.to_text()).unwrap();
    let refused = ask(&["cluster", "recover", "apply", "older"]);
    assert!(refused.err.contains("node 3 has an older copy"), "{refused:?}");
    // As an editor may leave it.
    let saved = std::fs::read_to_string(bed.path.join("early")).unwrap().replace('\n', "\r\n");
    std::fs::write(bed.path.join("early"), format!("\u{feff}{saved}\r\n")).unwrap();
    assert!(planned.contains(&bed.ok(&["cluster", "recover", "show", "early"])), "{planned}");
    // One of them is not lost after all.
    let address = nodes[2].address.clone();
    nodes[2] = node(&bed, "n3", &["--listen", &address]);
    wait_for(|| match ask(&["put", "b", "1"]) {
        said if said.code == 0 => Ok(()),
        said => Err(said.err.into()),
    });
    let refused = ask(&["cluster", "recover", "apply", "early"]);
    assert!(refused.code == 1 && refused.err.contains("make a new plan"), "{refused:?}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (mut watch, txn) = runtime.block_on(async {
        let db = Database::open(&url).await.unwrap();
        let rows = db.keyspace("default").await.unwrap();
        // Not the shard of z: a new leader repeats the end of a promise there, at some time. An
        // entry after a read shows that nothing before it is lost, and then the reader may go on.
        let events = db.keyspace("events").await.unwrap();
        let mut txn = db.begin();
        txn.scan(&events, ..).collect().await.unwrap();
        txn.put(&rows, "a", "has read").unwrap();
        (db.watch(&events, .., WatchFrom::Now).await.unwrap(), txn)
    });
    let idle = runtime.block_on(Database::open(&url)).unwrap();
    ok(&["holds", "set", "early"]);
    ok(&["backup", "saved"]);
    kill(&mut nodes[2]);

    let planned = ok(&["cluster", "recover", "plan"]);
    ok(&["cluster", "recover", "apply"]);
    let identity = String::from_utf8(bed.read("n1/NODE")).unwrap();
    assert!(identity.contains(" for-good 2 3\n"), "{identity}");
    // Its first name is from before the recovery.
    assert!(runtime.block_on(idle.release_hold("early")).unwrap());
    // They may have seen commits that only the lost nodes had.
    let read_ts = runtime.block_on(txn.read_timestamp());
    let committed = runtime.block_on(txn.commit());
    match committed {
        Err(Error::TooOld { .. }) => {}
        // If an attempt got no answer, no node can say that it was aborted. The scan below does.
        Err(Error::OutcomeUnknown { what, .. }) if what.contains("older than what is kept") => {}
        other => panic!(
            "{other:?} after a read at {read_ts:?}\n{planned}{}",
            String::from_utf8_lossy(&bed.read("recovery.plan"))
        ),
    }
    let changed = runtime.block_on(async { timeout(PATIENCE, watch.next_change()).await });
    assert!(matches!(changed, Ok(Err(Error::TooOld { .. }))), "{changed:?}\n{planned}");
    ok(&["backup", "saved"]);
    assert_eq!(bed.ok(&["backup", "list", "saved", "-o", "json"]).matches("\"full\"").count(), 2);
    assert_eq!(ok(&["scan"]), "a\t1\nb\t1\nz\t1\n");
    assert_eq!(ok(&["--keyspace", "events", "scan"]), "e\t1\n");
    assert_eq!(ok(&["keyspaces"]), "default\nevents\n", "none has lost its name");
    ok(&["put", "a", "2"]);
    ok(&["put", "z", "2"]);
    ok(&["cluster", "recover", "apply"]);
    assert!(ask(&["cluster", "recover", "apply", "early"]).err.contains("make a new plan"));

    // Together they would be a majority of the nodes that they know.
    let start = |at: usize| {
        let (name, listen) = (format!("n{}", at + 1), &nodes[at].address);
        let arguments = ["--db", &name, "start", "--listen", listen, "--admin", "127.0.0.1:0"];
        bed.start(&arguments)
    };
    for old in [start(1), start(2)] {
        let said = old.wait_with_output().unwrap();
        let log = String::from_utf8(said.stderr).unwrap();
        assert!(said.status.code() == Some(8) && log.contains("was given up"), "{log}");
    }
    let _new = ["n4", "n5"].map(|name| node(&bed, name, &["--join", &nodes[0].address]));
    let whole = until(&bed, &nodes[0], can_lose(1));
    assert_eq!(whole["members"].as_array().unwrap().len(), 3, "{whole}");
    assert_eq!(ok(&["scan"]), "a\t2\nb\t1\nz\t2\n");
}

/// A node that could not connect to the others gave them up, with the commits that it lacked.
#[test]
fn nodes_that_are_heard_and_cannot_be_reached_are_not_given_up() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    let url = nodes[0].url();
    let recover = |step| bed.holm(&["--db", &url, "cluster", "recover", step], b"");
    nodes[1..].iter_mut().for_each(kill);
    assert!(String::from_utf8_lossy(&recover("plan").out).contains("lost: nodes 2 and 3"));
    // Port 1 belongs to tcpmux, which is no longer in use.
    nodes[2] = node(&bed, "n3", &["--advertise", "127.0.0.1:1"]);
    let refused = || recover("plan").err.contains("node 1: it hears node 3");
    let saved = bed.read("recovery.plan");
    until_true("node 3 is heard", refused);
    std::fs::write(bed.path.join("recovery.plan"), saved).unwrap();
    let applied = recover("apply");
    assert!(applied.code == 1 && applied.err.contains("it hears node 3"), "{applied:?}");
    kill(&mut nodes[2]);
    assert_eq!([recover("plan").code, recover("apply").code], [0, 0]);
}

/// It came back as a new node, and erased the only copy of a commit.
#[test]
fn a_damaged_node_that_is_given_up_keeps_its_files() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    let url = nodes[0].url();
    let ask = |step| bed.holm(&["--db", &url, "cluster", "recover", step], b"");
    kill(&mut nodes[2]);
    // One that only hangs is not taken for lost in silence.
    nodes[1].signal("-STOP");
    wait_for(|| {
        let said = ask("plan");
        // For the first seconds it may only be busy.
        if said.err.contains("node 2 answers, and cannot take part") {
            return Err(said.err.into());
        }
        let is_warned = String::from_utf8_lossy(&said.out).contains("DO NOT APPLY");
        assert!(is_warned || said.err.contains("hangs or is suspended"), "{said:?}");
        Ok(())
    });
    kill(&mut nodes[1]);

    let manifest = bed.path.join("n2/MANIFEST");
    let mut damaged = std::fs::read(&manifest).unwrap();
    damaged[20..28].fill(b'X');
    std::fs::write(&manifest, &damaged).unwrap();
    let listen = &nodes[1].address;
    let second = bed.start(&["--db", "n2", "start", "--listen", listen, "--admin", "127.0.0.1:0"]);
    wait_for(|| match ask("plan") {
        said if String::from_utf8_lossy(&said.out).contains("has not joined") => Ok(()),
        said => Err(format!("{said:?}").into()),
    });
    assert_eq!(ask("apply").code, 0);
    let ended = second.wait_with_output().unwrap();
    let log = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(8) && log.contains("was given up"), "{log}");
    assert_eq!(std::fs::read(&manifest).unwrap(), damaged);
}

/// It stayed the only voter, and new nodes never got the rows that the sound one had.
#[test]
fn a_sound_node_takes_over_from_a_damaged_one_that_a_plan_has_chosen() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "a", "1"]);
    bed.ok(&["--db", "n1", "put", "z", "1"]);
    let five = ["--replicas", "5"];
    let mut nodes = vec![node(&bed, "n1", &five)];
    let (url, first) = (nodes[0].url(), nodes[0].address.clone());
    let join = |name| node(&bed, name, &[&five[..], &["--join", &first]].concat());
    nodes.extend(["n2", "n3", "n4", "n5"].map(join));
    until(&bed, &nodes[0], can_lose(2));
    let ok = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    ok(&["cluster", "split", "m"]);
    until(&bed, &nodes[0], can_lose(2));
    spoil_tables(&bed, "n1", &nodes[0]);
    // With logs of the same length, the node with the lower number is chosen.
    nodes[2..].iter_mut().for_each(kill);
    ok(&["cluster", "recover", "plan"]);
    ok(&["cluster", "recover", "apply"]);
    until(&bed, &nodes[1], |it| it["leader"] == 2 && it["members"][0]["votes"] == false);
    let new = ["n6", "n7"].map(join);
    until(&bed, &nodes[1], can_lose(1));
    assert_eq!(bed.ok(&["--db", &new[0].url(), "scan"]), "a\t1\nz\t1\n");
}

/// Both sides then took writes.
#[test]
fn a_plan_warns_of_nodes_that_run_with_other_certificates() {
    let bed = Bed::new();
    for made in [&["ca"][..], &["node", "127.0.0.1"], &["client"]] {
        bed.ok(&[&["cert", "--certs", "certs"], made].concat());
    }
    let mut nodes = three(&bed);
    kill(&mut nodes[2]);
    let address = nodes[2].address.clone();
    nodes[2] = node(&bed, "n3", &["--listen", &address, "--certs", "certs"]);
    for (at, certs) in [(2, &["--certs", "certs"][..]), (0, &[])] {
        nodes[at].log_to("not_trusted");
        let url = nodes[at].url();
        let ask =
            |what: &[&str]| bed.holm(&[&["--db", &url, "cluster"], what, certs].concat(), b"");
        wait_for(|| match (ask(&["recover", "plan"]), ask(&[])) {
            (plan, status)
                if String::from_utf8_lossy(&plan.out).contains("DO NOT APPLY")
                    && String::from_utf8_lossy(&status.out).contains("other certificates") =>
            {
                Ok(())
            }
            said => Err(format!("{said:?}").into()),
        });
    }
}

/// The lost nodes could not be removed, and the buckets that were left not be read.
#[test]
fn the_rest_is_brought_back_when_shards_have_lost_all_copies() {
    lose_all_copies(true);
}

/// Calls went on waiting for the last leaders of the lost shards.
#[test]
fn shards_are_forgotten_when_all_their_nodes_are_removed() {
    lose_all_copies(false);
}

/// Two shards lose all their copies, and a third one most of them if `needs_plan`.
fn lose_all_copies(needs_plan: bool) {
    let bed = Bed::new();
    // It will be in the last shard, and is the first one at which a backup looks.
    bed.ok(&["--db", "n1", "keyspaces", "create", "early", "--hash", "4"]);
    let mut nodes = numbered(&bed, 6);
    let url = nodes[0].url();
    let ok = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    ok(&["keyspaces", "create", "ordered", "--split-at", "g,p"]);
    ok(&["keyspaces", "create", "hashed", "--hash", "2"]);
    let keys = ["a", "b", "h", "i", "q", "r"];
    for (keyspace, key) in ["ordered", "hashed"].iter().flat_map(|it| keys.map(|key| (it, key))) {
        ok(&["--keyspace", keyspace, "put", key, "1"]);
    }
    let listed: Value = serde_json::from_str(&ok(&["cluster", "shards", "-o", "json"])).unwrap();
    for shard in &listed["shards"].as_array().unwrap()[1..] {
        let last = match (shard["key"].as_str(), shard["bucket"].as_u64()) {
            (Some("g"), _) | (_, Some(1)) => [4, 5, 6],
            (Some("p"), _) if needs_plan => [1, 5, 6],
            _ => [1, 2, 3],
        };
        // One that was moved by hand stays where it is.
        for on in [[1, 4, 5], last] {
            put_on(&bed, &nodes[0], shard["shard"].as_u64().unwrap(), on);
        }
    }
    until_erased(&url);
    for place in ["saved", "followed"] {
        ok(&["backup", place]);
    }
    ok(&["backup", "interrupted"]);
    interrupt(&bed.path.join("interrupted"));
    let last = shards(&bed, &nodes[0]).pop().unwrap().0.to_string();
    let refused = ["--db", &url, "cluster", "move", &last, "--from", "9", "--to", "1"];
    assert!(bed.holm(&refused, b"").err.contains("there is no node 9"));

    nodes[3..].iter_mut().for_each(kill);
    // A plan that is not wanted any more must not stay for `apply`.
    ok(&["cluster", "recover", "plan", "--replace-lost"]);
    if !needs_plan {
        // The past of the empty shards would begin before this commit.
        (4..=6).for_each(|number| start_again(&bed, &mut nodes, number));
        let put = ["--db", &url, "--keyspace", "ordered", "put", "h", "2"];
        let time = RecoveryPlan::parse(&String::from_utf8(bed.read("recovery.plan")).unwrap());
        let time = time.unwrap().survivors[0].time;
        wait_for(|| {
            let said = bed.holm(&put, b"");
            match String::from_utf8_lossy(&said.out).trim().trim_start_matches("ok @").parse() {
                Ok(ts) if Timestamp::from_raw(ts).wall_ms() > time.wall_ms() + 100 => Ok(()),
                _ => Err(format!("{said:?} after {time:?}").into()),
            }
        });
        nodes[3..].iter_mut().for_each(kill);
        wait_for(|| match bed.holm(&["--db", &url, "cluster", "recover", "apply"], b"") {
            said if said.code == 0 => panic!("{said:?}"),
            said if said.err.contains("has been back since the plan") => Ok(()),
            said => Err(said.err.into()),
        });
    }
    let plan = ok(&["cluster", "recover", "plan"]);
    assert!(plan.contains("--skip-lost"), "{plan}");
    assert_eq!(bed.path.join("recovery.plan").exists(), !plan.contains("Nothing is to be"));
    if needs_plan {
        ok(&["cluster", "recover", "apply"]);
    } else {
        // They might only be restarting.
        wait_for(|| match bed.holm(&["--db", &url, "cluster", "remove", "4"], b"") {
            said if said.code == 0 => panic!("{said:?}"),
            said if said.err.contains("--lose-shards") => Ok(()),
            said => Err(said.err.into()),
        });
        for node in ["4", "5", "6"] {
            let remove = ["--db", &url, "cluster", "remove", node, "--lose-shards"];
            wait_for(|| match bed.holm(&remove, b"") {
                said if said.code == 0 => Ok(()),
                said => Err(said.err.into()),
            });
        }
    }
    until(&bed, &nodes[0], |status| status["members"].as_array().unwrap().len() == 3);
    let exported = |keyspace, range: &[&str]| {
        let export = ["--db", &url, "--keyspace", keyspace, "export", "--skip-lost"];
        let said = bed.holm(&[&export[..], range].concat(), b"");
        assert_eq!(said.code, 0, "{said:?}");
        let text = String::from_utf8(said.out).unwrap();
        keys.into_iter().filter(|key| text.contains(&format!("\"{key}\""))).collect::<Vec<_>>()
    };
    assert_eq!(exported("ordered", &[]), ["a", "b", "q", "r"]);
    assert_eq!(exported("ordered", &["--start", "h"]), ["q", "r"]);
    assert_eq!(exported("ordered", &["--start", "h", "--end", "j"]), [""; 0]);
    let left = exported("hashed", &[]);
    assert!((1..keys.len()).contains(&left.len()), "{left:?}");
    wait_for(|| {
        let listed = ok(&["cluster", "shards"]);
        let gaps: Vec<_> = listed.lines().filter(|row| row.trim_start().starts_with('?')).collect();
        let is_there = |from| gaps.iter().any(|row| row.contains(from));
        let is_right = gaps.len() == 2 && is_there("ordered/g") && is_there("in bucket 1");
        if is_right { Ok(()) } else { Err(listed.clone().into()) }
    });
    let said = bed.holm(&["--db", &url, "--keyspace", "ordered", "export", "--skip-lost"], b"");
    assert!(said.err.contains("the keys from ordered/g to ordered/p"), "{said:?}");
    if needs_plan {
        replace_lost(&bed, &nodes[0]);
    }
}

/// Turns the only backup of a place into one that was interrupted after the key h of "ordered".
fn interrupt(place: &std::path::Path) {
    let file = std::fs::read_dir(place.join("sets")).unwrap().next().unwrap().unwrap();
    let set: Value = serde_json::from_slice(&std::fs::read(file.path()).unwrap()).unwrap();
    let note = serde_json::json!({ "set": set, "keyspace": "ordered", "behind": "68" });
    std::fs::remove_file(file.path()).unwrap();
    std::fs::create_dir_all(place.join("unfinished")).unwrap();
    std::fs::write(place.join("unfinished").join(file.file_name()), note.to_string()).unwrap();
}

/// Has the cluster go on with empty shards in place of the keys from g to p, and of a bucket.
fn replace_lost(bed: &Bed, node: &Served) {
    let url = node.url();
    let ok = |arguments: &[&str]| bed.ok(&[&["--db", &url], arguments].concat());
    let ordered = |arguments: &[&str]| ok(&[&["--keyspace", "ordered"], arguments].concat());
    let before = ordered(&["put", "a", "1"]);
    let before = before.trim().trim_start_matches("ok ");
    assert!(ok(&["cluster", "recover", "plan"]).contains("make a plan with --replace-lost"));
    let plan = ok(&["cluster", "recover", "plan", "--replace-lost"]);
    assert!(plan.contains("of early: "), "{plan}");
    assert!(plan.contains("of ordered: --start g --end p\n"), "{plan}");
    for _ in 0..2 {
        assert!(ok(&["cluster", "recover", "apply"]).contains("empty in place of lost keys"));
    }
    assert!(ok(&["holds"]).contains("cluster-recovered"));
    ordered(&["put", "i", "2"]);
    assert_eq!(ordered(&["scan"]), "a\t1\nb\t1\ni\t2\nq\t1\nr\t1\n");
    ok(&["--keyspace", "hashed", "scan"]);
    until(bed, node, can_lose(1));
    // Both were stuck, or took the cluster for a copy.
    ok(&["backup", "saved"]);
    let mut following = bed.start(&["--db", &url, "backup", "followed", "--follow"]);
    wait_for(|| match bed.ok(&["backup", "list", "followed", "-o", "json"]) {
        listed if listed.matches("\"full\"").count() == 2 => Ok(()),
        listed => Err(listed.into()),
    });
    following.kill().unwrap();
    following.wait().unwrap();
    // It begins anew, without the rows that it had of the lost shards.
    ok(&["backup", "interrupted"]);
    bed.ok(&["--db", "restored", "restore", "interrupted"]);
    assert_eq!(bed.ok(&["--db", "restored", "--keyspace", "ordered", "scan"]), ordered(&["scan"]));

    let read_past =
        |key| bed.holm(&["--db", &url, "--keyspace", "ordered", "get", key, "--at", before], b"");
    assert_eq!(read_past("a").out, b"1\n");
    let lost = read_past("h");
    assert!(
        lost.err.contains("older than what is kept"),
        "it is not said to have been absent: {lost:?}"
    );
    // Splits go on with their own numbers.
    ordered(&["cluster", "split", "j"]);
    assert_eq!(shards(bed, node).iter().filter(|shard| shard.0 > 100).count(), 2);
}

/// Only the command set it, at its end. After Ctrl-C the next backup kept rows that were lost.
#[test]
fn the_cluster_itself_sets_the_hold_of_a_recovery() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    let url = nodes[0].url();
    nodes[1..].iter_mut().for_each(kill);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let admin = Admin::new(&url).unwrap();
        admin.recover(&admin.plan_recovery().await.unwrap()).await.unwrap();
    });
    wait_for(|| match bed.ok(&["--db", &url, "holds"]) {
        holds if holds.contains("cluster-recovered") => Ok(()),
        holds => Err(holds.into()),
    });
}

/// Only the single server knew that it was a copy. In the cluster, a batch ran a second time.
#[test]
fn a_cluster_refuses_the_moments_that_the_copy_it_was_made_from_never_had() {
    let bed = Bed::new();
    let put = |value| bed.ok(&["--db", "original", "put", "a", value]);
    put("1");
    bed.ok(&["--db", "original", "checkpoint", "n1"]);
    let lost = holm::Timestamp::from_raw(put("2").trim()["ok @".len()..].parse().unwrap());
    let nodes = three(&bed);
    let url = nodes[1].url();
    lead(&bed, &nodes[1], "2");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let db = Database::open(&url).await.unwrap();
        let rows = db.keyspace("default").await.unwrap();
        let own = db.put(&rows, "z", "3").await.unwrap();
        let check = async |url: &str| {
            let db = Database::open(url).await.unwrap();
            let (rows, now) = (db.keyspace("default").await.unwrap(), db.snapshot().await.unwrap());
            for (since, is_refused) in [(lost, true), (own, false)] {
                let watched = db.watch(&rows, "m".., WatchFrom::After(since)).await.err();
                let before = db.at(since).await.unwrap();
                let scanned = now.changes(&rows, "m".., Some(&before)).next_page().await.err();
                for error in [watched, scanned] {
                    let is_too_old = error.as_ref().map(|it| matches!(it, Error::TooOld { .. }));
                    assert_eq!(is_too_old, is_refused.then_some(true), "{url}: {error:?}");
                }
            }
        };
        check(&url).await;
        let copy = bed.path.join("copy").to_str().unwrap().to_string();
        bed.ok(&["--db", &url, "checkpoint", &copy]);
        check(&copy).await;
        bed.ok(&["--db", &url, "cluster", "split", "m"]);
        for node in &nodes {
            check(&node.url()).await;
        }
    });
}
