//! Predicates: clients scan a range, and write depending on what it has and lacks.
//!
//! All keys that may ever exist are known. So a scan is recorded as a read of each one in its
//! range, also of those without a row, and the checkers of registers find a phantom as they find
//! any other stale read.

use super::register::number;
use super::{RegisterWorkload, Workload, only_looks, record, split_sometimes, think};
use crate::history::{History, Op, Outcome};
use crate::world::client::{Client, Program};
use crate::world::judge::Violation;

/// Number of keys: so many that most writes of a world are insertions.
const KEYS: u64 = 255;

/// Most keys in a range: it reaches over up to five of sixteen groups.
const RANGE_KEYS_MAX: u64 = 64;

/// Scans, and insertions that depend on them, in up to sixteen groups. Needs nodes that scan, such
/// as [`ClusterNode`](crate::world::ClusterNode).
#[derive(Debug, Clone, Copy)]
pub struct PredicateWorkload;

impl Workload for PredicateWorkload {
    fn client(&self, client: Client) -> Program {
        Box::pin(run(client))
    }

    fn check(&self, history: &History) -> Result<(), Violation> {
        RegisterWorkload::default().check(history)
    }
}

async fn run(client: Client) {
    let mut session = client.number();
    let mut value = session * 1_000_000;
    while !client.is_closing() {
        value += 1;
        transact(&client, &mut session, value).await;
        split_sometimes(&client, 'p').await;
        think(&client).await;
    }
}

async fn transact(client: &Client, session: &mut u64, value: u64) {
    let first = client.random(KEYS);
    let scanned = first..KEYS.min(first + 1 + client.random(RANGE_KEYS_MAX));
    let (start, end) = (key(scanned.start), key(scanned.end));
    let txn = client.recorder().begin(*session);
    let Ok((read_ts, mut rows)) = client.scan(&start..&end).await else {
        return client.recorder().end(txn, Outcome::Aborted);
    };
    client.recorder().read_ts(txn, read_ts);
    for key in scanned.map(key) {
        let found = rows.remove(key.as_bytes());
        client.recorder().op(txn, Op::read(key, number(found.as_ref())));
    }
    assert!(rows.is_empty(), "a scan of {start}..{end} has returned {rows:?}");
    if only_looks(client) {
        return client.recorder().end(txn, Outcome::Committed);
    }
    let mut written = vec![key(client.random(KEYS))];
    written.extend((client.random(2) == 0).then(|| key(client.random(KEYS))));
    written.dedup();
    written.iter().for_each(|key| client.recorder().op(txn, Op::write(key, value)));
    let value = value.to_le_bytes();
    let writes: Vec<_> = written.iter().map(|key| (&key[..], Some(&value[..]))).collect();
    let result = client.commit_scanned(read_ts, &start..&end, &writes).await;
    record(client, session, txn, result);
}

fn key(number: u64) -> String {
    format!("p{number:02x}")
}
