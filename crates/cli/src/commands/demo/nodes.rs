//! The demo on a cluster: the nodes are processes on this machine, and the leader is killed
//! repeatedly.
//!
//! ```text
//!   this process                                      node 1 ══ node 2 ══ node 3
//!   ────────────                                         ▲         ▲
//!   tasks move money, each transfer one transaction  ────┘         │ on the leader
//!   a reader sums all accounts at one snapshot after the other ────┘
//!   SIGKILL for the leader ──► another node leads ──► the killed one restarts and catches up
//! ```

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use env::SeededRandom;
use holm::Error;
use holm_client::{Database, Keyspace};
use serde_json::json;
use tokio::task::LocalSet;
use tokio::time::sleep;

use super::Args;
use super::ledger::{ACCOUNTS, RECEIPTS, account_key, read_balance, receipt_key, receipt_text};
use super::ledger::{OPENING_BALANCE, read_receipt};
use crate::commands::Context;
use crate::exit::{Failure, Result};
use crate::form::shown;
use crate::nodes::{NodeProcess, Start, wait_until_whole};
use crate::progress;
use crate::store;
use crate::table::{count, grouped, pairs};

/// Maximum amount of a transfer.
const AMOUNT_MAX: u64 = 100;

/// Pause of the reader between two sums.
const REST: Duration = Duration::from_millis(5);

/// Time between the kill of a node and its restart.
const DEAD_TIME: Duration = Duration::from_millis(300);

/// Time limit for a node to catch up after a kill.
const WHOLE_TIME: Duration = Duration::from_secs(30);

/// Observations of the clients.
#[derive(Default)]
struct Seen {
    latencies_us: RefCell<Vec<u64>>,
    receipts: RefCell<Vec<(String, String)>>,
    /// The time of the last acknowledged transfer, and the longest time without one.
    last: Cell<Option<Instant>>,
    longest_gap: Cell<Duration>,
    sums: Cell<u64>,
    wrong_sums: Cell<u64>,
    is_over: Cell<bool>,
}

pub(super) fn run(context: &mut Context, args: &Args, nodes: u32, directory: &Path) -> Result {
    let runtime = store::runtime()?;
    let seen = Rc::<Seen>::default();
    let local = LocalSet::new();
    let worked = local.block_on(&runtime, show(args, nodes, directory, &seen))?;
    let (lost, wrong) = worked.checked;
    seen.report(context, worked.kills, worked.time, lost, &wrong)?;
    let is_well = lost == 0 && wrong.is_empty() && seen.wrong_sums.get() == 0;
    if !is_well {
        return Err(Failure::new(format!(
            "this is a bug in Holm; {} is kept for a look",
            shown(directory)
        )));
    }
    match args.keep {
        true => Ok(()),
        false => std::fs::remove_dir_all(directory).map_err(Failure::io(directory, "remove")),
    }
}

/// The result of the demo.
struct Worked {
    kills: u32,
    time: Duration,
    /// Number of lost acknowledged transfers, and other errors.
    checked: (u64, Vec<String>),
}

async fn show(args: &Args, nodes: u32, directory: &Path, seen: &Rc<Seen>) -> Result<Worked> {
    let bar = progress::message();
    bar.set_message(format!("starting {nodes} nodes"));
    let mut cluster: Vec<NodeProcess> = Vec::new();
    for number in 1..=nodes {
        cluster.push(NodeProcess::start(&Start {
            directory: directory.join(format!("node{number}")),
            listen: "127.0.0.1:0".into(),
            replicas: nodes,
            join: cluster.first().map(|node| node.address.clone()).into_iter().collect(),
            ..Start::default()
        })?);
    }
    let addresses: Vec<_> = cluster.iter().map(|node| node.address.clone()).collect();
    let whole = || wait_until_whole(&addresses, (nodes - 1) / 2, WHOLE_TIME);
    whole().await?;
    let db = Database::open(&format!("holm://{}", addresses.join(","))).await?;
    let bank = Bank::open(db, args.accounts).await?;
    let began = Instant::now();
    let mut tasks = Vec::new();
    for task in 0..args.threads {
        let (bank, seen, seed) = (bank.clone(), seen.clone(), args.seed.unwrap_or(1));
        tasks.push(tokio::task::spawn_local(async move { bank.transfer(&seen, task, seed).await }));
    }
    let (reader, summed) = (bank.clone(), seen.clone());
    tasks.push(tokio::task::spawn_local(async move { reader.sum(&summed).await }));

    let share = Duration::from_secs_f64(args.seconds) / (args.kills + 1);
    for kill in 1..=args.kills {
        sleep(share.saturating_sub(DEAD_TIME)).await;
        let leader = whole().await?.leader;
        let Some(node) = cluster.get_mut(leader.saturating_sub(1) as usize) else { continue };
        bar.set_message(format!("kill {kill} of {}: node {leader} leads", args.kills));
        node.kill();
        sleep(DEAD_TIME).await;
        *node = NodeProcess::start(&Start {
            directory: directory.join(format!("node{leader}")),
            listen: node.address.clone(),
            replicas: nodes,
            join: addresses.clone(),
            ..Start::default()
        })?;
    }
    sleep(share).await;
    seen.is_over.set(true);
    for task in tasks {
        task.await.map_err(|_| Failure::new("a task of the demo panicked"))??;
    }
    let time = began.elapsed();
    bar.set_message("comparing what was acknowledged with what is there");
    let checked = bank.check(seen).await?;
    bar.finish_and_clear();
    Ok(Worked { kills: args.kills, time, checked })
}

/// The bank as a client of the cluster.
#[derive(Clone)]
struct Bank {
    db: Database,
    accounts: Keyspace,
    receipts: Keyspace,
    size: u64,
}

impl Bank {
    async fn open(db: Database, size: u32) -> Result<Bank> {
        let (accounts, receipts) = (db.keyspace(ACCOUNTS).await?, db.keyspace(RECEIPTS).await?);
        let bank = Bank { db, accounts, receipts, size: size.into() };
        let opened = bank.db.transact(async |txn| {
            (0..bank.size).try_for_each(|account| {
                txn.put(&bank.accounts, account_key(account), OPENING_BALANCE.to_string())
            })
        });
        opened.await?;
        Ok(bank)
    }

    /// Moves money until the demo is over.
    async fn transfer(&self, seen: &Seen, task: u32, seed: u64) -> Result {
        let mut random = SeededRandom::new(seed ^ (u64::from(task) + 1) << 32);
        for number in 0.. {
            if seen.is_over.get() {
                break;
            }
            let from = random.below(self.size);
            let to = (from + 1 + random.below(self.size - 1)) % self.size;
            let wanted = 1 + random.below(AMOUNT_MAX);
            let receipt = receipt_key(0, task, number);
            let started = Instant::now();
            let text = self.db.transact(async |txn| {
                let mut balances = [0; 2];
                for (account, balance) in [from, to].into_iter().zip(&mut balances) {
                    let value = txn.get(&self.accounts, account_key(account)).await?;
                    let found = read_balance(value.as_deref());
                    *balance = found.ok_or_else(|| Error::abort("an account is gone"))?;
                }
                let [old_from, old_to] = balances;
                let amount = wanted.min(old_from);
                let left = (old_from - amount).to_string();
                txn.put(&self.accounts, account_key(from), left)?;
                txn.put(&self.accounts, account_key(to), (old_to + amount).to_string())?;
                let text = receipt_text(from, to, amount);
                txn.put(&self.receipts, &receipt, &text)?;
                Ok(text)
            });
            let text = text.await?;
            seen.acknowledged(started, receipt, text);
        }
        Ok(())
    }

    /// Sums all accounts at one snapshot after the other until the demo is over.
    async fn sum(&self, seen: &Seen) -> Result {
        while !seen.is_over.get() {
            let is_exact = self.total().await? == self.size * OPENING_BALANCE;
            seen.sums.set(seen.sums.get() + 1);
            seen.wrong_sums.set(seen.wrong_sums.get() + u64::from(!is_exact));
            sleep(REST).await;
        }
        Ok(())
    }

    async fn total(&self) -> Result<u64> {
        let snapshot = self.db.snapshot().await?;
        let rows = snapshot.scan(&self.accounts, ..).collect().await?;
        Ok(rows.iter().filter_map(|row| read_balance(Some(row.value()))).sum())
    }

    /// Compares the acknowledged transfers with the database.
    async fn check(&self, seen: &Seen) -> Result<(u64, Vec<String>)> {
        let snapshot = self.db.snapshot().await?;
        let mut wrong = Vec::new();
        let mut expected = vec![OPENING_BALANCE as i64; self.size as usize];
        let mut there = std::collections::HashMap::new();
        for row in snapshot.scan(&self.receipts, ..).collect().await? {
            let [key, text] =
                [row.key(), row.value()].map(|it| String::from_utf8_lossy(it).into_owned());
            match read_receipt(&text).filter(|(from, to, _)| *from.max(to) < expected.len()) {
                Some((from, to, amount)) => {
                    expected[from] -= amount as i64;
                    expected[to] += amount as i64;
                }
                None => wrong.push(format!("receipt {key} is torn: {text:?}")),
            }
            there.insert(key, text);
        }
        let is_lost = |(key, text): &&(String, String)| there.get(key) != Some(text);
        let lost = seen.receipts.borrow().iter().filter(is_lost).count();
        for row in snapshot.scan(&self.accounts, ..).collect().await? {
            let account = String::from_utf8_lossy(row.key()).into_owned();
            let balance = read_balance(Some(row.value())).unwrap_or(0) as i64;
            let receipts = account.parse().ok().and_then(|at: usize| expected.get(at));
            if receipts != Some(&balance) {
                wrong.push(format!("account {account} holds {balance}, its receipts {receipts:?}"));
            }
        }
        Ok((lost as u64, wrong))
    }
}

impl Seen {
    fn acknowledged(&self, started: Instant, receipt: String, text: String) {
        let now = Instant::now();
        self.latencies_us.borrow_mut().push((now - started).as_micros() as u64);
        self.receipts.borrow_mut().push((receipt, text));
        if let Some(last) = self.last.replace(Some(now)) {
            self.longest_gap.set(self.longest_gap.get().max(now - last));
        }
    }

    fn report(
        &self,
        context: &mut Context,
        kills: u32,
        time: Duration,
        lost: u64,
        wrong: &[String],
    ) -> Result {
        let mut latencies = self.latencies_us.borrow_mut();
        latencies.sort_unstable();
        let latency = |share: f64| {
            let index = (latencies.len() as f64 * share) as usize;
            latencies.get(index.min(latencies.len().saturating_sub(1))).copied().unwrap_or(0)
        };
        let (p50, p99) = (latency(0.5), latency(0.99));
        let transactions = latencies.len() as u64;
        let per_second = (transactions as f64 / time.as_secs_f64().max(1e-9)) as u64;
        let gap_ms = self.longest_gap.get().as_millis() as u64;
        let (sums, wrong_sums) = (self.sums.get(), self.wrong_sums.get());
        let is_exact = wrong_sums == 0 && wrong.is_empty();
        let output = &mut context.output;
        if output.is_json() {
            return output.json(&json!({
                "transactions": transactions,
                "transactions_per_second": per_second,
                "latency_us": { "p50": p50, "p99": p99 },
                "kills_survived": kills,
                "longest_gap_ms": gap_ms,
                "sums_while_running": sums,
                "lost": lost,
                "total_always_exact": is_exact,
                "wrong": wrong,
            }));
        }
        let ms = |us: u64| format!("{:.2} ms", us as f64 / 1000.0);
        let copies = "each on a majority of the nodes when acknowledged";
        output.line(&pairs([
            ("transactions", format!("{}, {copies}", count(transactions, "transfer"))),
            ("throughput", format!("{} transactions/s", grouped(per_second))),
            ("latency", format!("p50 {}, p99 {}", ms(p50), ms(p99))),
            ("leaders killed", kills.to_string()),
            ("longest time without a commit", format!("{gap_ms} ms")),
            ("sums while running", format!("{}, {wrong_sums} of them wrong", grouped(sums))),
            ("acknowledged and lost", lost.to_string()),
            ("total always exact", if is_exact { "yes" } else { "NO" }.to_string()),
        ]))?;
        wrong.iter().try_for_each(|wrong| output.line(&format!("WRONG: {wrong}")))
    }
}
