//! A node that falls silent again and again, on real processes.

use std::time::Duration;

use crate::bed::Bed;
use crate::cluster::{lead, wait_for};
use crate::moves::shards;
use crate::sharded::three_with_shards;

/// Whenever it answered, it got its share of the shards back.
#[test]
fn a_node_that_keeps_stalling_is_named_and_leads_nothing_while_it_answers() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["b", "c", "d", "e", "f"]);
    let status = || bed.holm(&["--db", &nodes[0].url(), "cluster"], b"").out;
    let status = || String::from_utf8(status()).unwrap();
    // On a slow machine it may become steady in between, and is stalled again.
    let stalls_until = |is_so: &dyn Fn(&str) -> bool| {
        wait_for(|| {
            let said = status();
            if !said.contains("node 3 falls silent again and again") {
                nodes[2].signal("-STOP");
                std::thread::sleep(Duration::from_millis(400));
                nodes[2].signal("-CONT");
                return Err(said.into());
            }
            if is_so(&said) { Ok(()) } else { Err(said.into()) }
        })
    };
    stalls_until(&|_| true);
    lead(&bed, &nodes[0], "3");
    stalls_until(&|said| {
        let all = shards(&bed, &nodes[0]);
        let led = all.iter().filter(|(_, leader, _)| [1, 2].contains(leader));
        led.count() == 5 && ["node 1 leads", "node 2 leads"].iter().any(|it| said.contains(it))
    });
}
