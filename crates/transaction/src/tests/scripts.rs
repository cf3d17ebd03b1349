//! Runs the scripts under `testscripts/`: named transactions, one command a line.
//! `UPDATE_GOLDENFILES=1 cargo test -p holm-transaction scripts` writes the answers anew.
//!
//! ```text
//! t1: begin [readonly] [snapshot] [label=x] [older_than=t2]
//! t1: get a b · put a=1 b=2 · delete a · scan a..z [reverse] [limit=2] · delete_range a..z
//! t1: get_for_update a · lock_range a..z · savepoint s · rollback_to s
//! t1: commit [unsynced] [pending] · rollback
//! s1: view [at=3] · get a · scan a..z · drop            a snapshot
//! w1: watch a..z [after=3] · next [count=5] · drop      a feed
//! set a=1 b=2                                           a transaction of its own, committed
//! many k count=5000 [keys=1]                            k00000, k00001, ... a transaction each
//! collect [from=3] · sync · finish t1 · locks           garbage, pending commits, held locks
//! ```
//!
//! The wall clock stands at 0, so timestamps are the numbers of commits. A call that has to wait
//! continues in a thread of its own, and shows the transaction that it waits for. The command that
//! ends the wait shows the call's answer. So there are threads, but only one order.

#![expect(
    clippy::disallowed_methods,
    reason = "scripts are files, and calls that wait need threads"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use base::{KeyRange, Timestamp, text};
use bytes::Bytes;
use env::SimDisk;
use goldenscript::{Argument, Command, Context};
use storage::Compacted;

use super::replicated::ReplicatedLog;
use super::words::{
    Answer, long_key, names, pairs, range_of, scan_of, scripts_below, shown, shown_value, sized,
};
use super::{SPACE, engine, key};
use crate::locks::{Deadlock, Locker, Locking, TransactionId};
use crate::{
    ChangeSet, Direction, Durability, Isolation, PendingCommit, ReadSnapshot, Result, Savepoint,
    Scan, Shard, Transaction, TransactionOptions, Watch,
};

#[test]
fn scripts_give_the_answers_written_in_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/testscripts");
    let scripts = scripts_below(&root);
    assert!(scripts.len() > 40, "the scripts are missing: {scripts:?}");
    let mut failed = Vec::new();
    for path in scripts {
        let layouts = [Layout::InMemory, Layout::Flushed, Layout::Compacted];
        let variants = layouts.into_iter().flat_map(|layout| {
            [(layout, false, false), (layout, true, false), (layout, false, true)]
        });
        for (layout, is_lent, is_replicated) in variants {
            if is_replicated && path.ends_with(VISIBLE_BEFORE_DURABLE) {
                continue;
            }
            let runner = || Runner::new(layout, is_lent, is_replicated);
            let run = || goldenscript::run(&mut runner(), &path);
            let name = format!(
                "{} {layout:?}, rows lent: {is_lent}, replicated: {is_replicated}",
                path.display()
            );
            match std::panic::catch_unwind(run) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => failed.push(format!("{name}: {error}")),
                Err(_) => failed.push(format!("{name}: see above")),
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// A script that only works with the log of one node.
const VISIBLE_BEFORE_DURABLE: &str = "commit/visible_in_order";

/// Where a command finds the versions: no answer may depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// In the memtable.
    InMemory,
    /// Each command's versions in a table of its own.
    Flushed,
    /// In tables that are compacted after each command.
    Compacted,
}

struct Runner {
    layout: Layout,
    /// Whether scans pass their rows by reference instead of returning them: the answers are the
    /// same.
    is_lent: bool,
    shard: Arc<Shard>,
    transactions: BTreeMap<String, Transaction>,
    names: BTreeMap<TransactionId, String>,
    savepoints: BTreeMap<String, Savepoint>,
    /// Calls that wait, by the name of their transaction.
    waiting: BTreeMap<String, Call>,
    /// Answers of calls that waited, to be shown below the command that ended their wait.
    settled: BTreeSet<(bool, String)>,
    pending: BTreeMap<String, PendingCommit>,
    views: BTreeMap<String, ReadSnapshot>,
    watches: BTreeMap<String, Watch>,
}

/// A call on a thread of its own; it returns the transaction unless it ended it.
struct Call {
    id: TransactionId,
    thread: JoinHandle<(Option<Transaction>, String)>,
}

impl Runner {
    /// With `is_replicated`, commits go to a log that several nodes agree on.
    fn new(layout: Layout, is_lent: bool, is_replicated: bool) -> Runner {
        let engine = engine(&SimDisk::new());
        let shard = match is_replicated {
            true => Shard::with_log(engine.clone(), ReplicatedLog::new(engine), Timestamp::ZERO),
            false => Shard::new(engine),
        };
        Runner {
            layout,
            is_lent,
            shard,
            transactions: BTreeMap::new(),
            names: BTreeMap::new(),
            savepoints: BTreeMap::new(),
            waiting: BTreeMap::new(),
            settled: BTreeSet::new(),
            pending: BTreeMap::new(),
            views: BTreeMap::new(),
            watches: BTreeMap::new(),
        }
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Answer {
        let name = context.prefix.as_deref();
        match name {
            None => self.run_global(command),
            Some(name) if command.name == "begin" => self.begin(name, command),
            Some(name) if command.name == "view" => self.view(name, command),
            Some(name) if command.name == "watch" => self.watch(name, command),
            Some(name) if self.views.contains_key(name) => self.run_view(name, command),
            Some(name) if self.watches.contains_key(name) => self.run_watch(name, command),
            Some(name) => self.run_transaction(name, command),
        }
    }

    /// Shows the answers of calls whose wait the command ended.
    fn end_command(&mut self, _: &Command, _: &Context) -> Answer {
        self.shard.locks().check_invariants();
        self.settle();
        // A flush would complete the pending commits.
        if self.layout != Layout::InMemory && self.pending.is_empty() {
            let _ = self.shard.flush();
        }
        if self.layout == Layout::Compacted {
            let compact = || self.shard.engine().compact_next(0, |_| ControlFlow::Continue(()));
            while compact()? == Compacted::Something {}
        }
        Ok(std::mem::take(&mut self.settled).into_iter().map(|(_, answer)| answer).collect())
    }
}

impl Runner {
    fn run_global(&mut self, command: &Command) -> Answer {
        let mut args = command.consume_args();
        let answer = match command.name.as_str() {
            "set" => {
                let mut txn = super::begin(&self.shard);
                for (name, value) in pairs(&command.args) {
                    txn.put(key(name), sized(value))?;
                }
                self.names.insert(txn.id(), "set".into());
                return self.call("set", txn, |txn| {
                    (None, show(txn.commit(0).map(|ts| format!("@{ts}"))))
                });
            }
            "many" => {
                let prefix = args.next_pos().ok_or("a prefix")?;
                let count = number(args.take_key("count"))?.ok_or("count=")?;
                let keys = number(args.take_key("keys"))?.unwrap_or(count);
                for n in 0..count {
                    super::put(&self.shard, &format!("{prefix}{:05}", n % keys), &n.to_string());
                }
                format!("@{}", self.shard.visible())
            }
            "collect" => {
                let from = number(args.take_key("from"))?.map(Timestamp::from_raw);
                self.shard.collect(from.unwrap_or(Timestamp::MAX));
                "collected".into()
            }
            "sync" => show(self.shard.sync().map(|()| "synced".into())),
            "finish" => {
                let name = args.next_pos().ok_or("a name")?;
                let pending = self.pending.remove(name).ok_or("nothing is pending")?;
                show(pending.wait().map(|ts| format!("{name} committed @{ts}")))
            }
            "stats" => {
                let stats = self.shard.stats();
                let (commits, conflicts) = (stats.commits, stats.conflicts);
                format!("{commits} commits, {conflicts} conflicts, {} deadlocks", stats.deadlocks)
            }
            "deadlocks" => {
                let name = |locker: &Locker| locker.label.as_deref().unwrap_or("?").to_string();
                let wait = |it: &Locking| {
                    let (key, holder) = it.waits_for.as_ref()?;
                    let key = text::escape(&base::key::user_key(key));
                    Some(format!("{} waits for {key} of {}", name(&it.who), name(holder)))
                };
                let shown = |it: Deadlock| {
                    let waits: Vec<_> = it.cycle.iter().filter_map(wait).collect();
                    format!("{}: {}", it.number, waits.join(", "))
                };
                self.shard.deadlocks().into_iter().map(shown).collect::<Vec<_>>().join("\n")
            }
            "locks" => {
                let held = if self.shard.locks().is_empty() { "none held" } else { "some held" };
                held.to_string()
            }
            other => return Err(format!("unknown command {other}").into()),
        };
        args.reject_next()?;
        Ok(answer)
    }

    fn begin(&mut self, name: &str, command: &Command) -> Answer {
        let mut options = TransactionOptions::default();
        for arg in &command.args {
            match arg {
                Argument::Positional(word) if word == "readonly" => options.read_only = true,
                Argument::Positional(word) if word == "snapshot" => {
                    options.isolation = Isolation::Snapshot;
                }
                Argument::Positional(word) if word == "unsynced" => {
                    options.durability = Durability::None;
                }
                Argument::KeyValue(key, value) if key == "label" => {
                    options.label = Some(value.as_str().into());
                }
                Argument::KeyValue(key, value) if key == "label_bytes" => {
                    options.label = Some("x".repeat(value.parse()?).into());
                }
                // As if this were a retry of a transaction that began at this timestamp.
                Argument::KeyValue(key, value) if key == "age" => {
                    options.age = Some(Timestamp::from_raw(value.parse()?));
                }
                // With a name that a client has chosen after it saw this timestamp.
                Argument::KeyValue(key, value) if key == "named" => {
                    let start = Timestamp::from_raw(value.parse()?);
                    options.id = Some(crate::TxnId { start, home: 1, nonce: 1 });
                }
                other => return Err(format!("unknown argument {other}").into()),
            }
        }
        let txn = self.shard.begin(options);
        let answer = format!("reads @{}", txn.read_ts());
        self.names.insert(txn.id(), name.into());
        self.transactions.insert(name.into(), txn);
        Ok(answer)
    }

    fn run_transaction(&mut self, name: &str, command: &Command) -> Answer {
        let Some(mut txn) = self.transactions.remove(name) else {
            return Err(format!("there is no {name}").into());
        };
        let args = names(command);
        let is_lent = self.is_lent;
        let answer = match command.name.as_str() {
            "get" => read_all(&args, |name| txn.get(key(name))),
            "put" => show(
                pairs(&command.args)
                    .try_for_each(|(name, value)| txn.put(key(name), sized(value)))
                    .map(|()| String::new()),
            ),
            "delete" => {
                show(args.iter().try_for_each(|name| txn.delete(key(name))).map(|()| String::new()))
            }
            "scan" => {
                let (range, direction, limit) = engine_scan(command)?;
                show(txn.scan(range, direction).map(|scan| rows(scan, limit, is_lent)))
            }
            "delete_range" => show(
                txn.delete_range(engine_range(&args[0])).map(|count| format!("{count} deleted")),
            ),
            "savepoint" => {
                self.savepoints.insert(args[0].clone(), txn.savepoint());
                String::new()
            }
            "rollback_to" => {
                show(txn.rollback_to(self.savepoints[&args[0]]).map(|()| String::new()))
            }
            // A key of this many bytes.
            "put_long" => {
                show(txn.put(key(&long_key(&args[0])), Bytes::new()).map(|()| String::new()))
            }
            "get_long" => read_all(&args, |bytes| txn.get(key(&long_key(bytes)))),
            "lock_long" => read_all(&args, |bytes| txn.get_for_update(key(&long_key(bytes)))),
            "scan_long" => {
                let range = KeyRange { start: key(&long_key(&args[0])), end: None };
                show(txn.scan(range, Direction::Forward).map(|scan| rows(scan, 1, is_lent)))
            }
            "rollback" => {
                txn.rollback();
                return Ok("rolled back".into());
            }
            "get_for_update" => {
                return self.call(name, txn, move |mut txn| {
                    let answer = read_all(&args, |name| txn.get_for_update(key(name)));
                    (Some(txn), answer)
                });
            }
            "lock_range" => {
                return self.call(name, txn, move |mut txn| {
                    let locked = txn.lock_range(SPACE, &range_of(&args[0]));
                    let answer = show(locked.map(|()| format!("reads @{}", txn.read_ts())));
                    (Some(txn), answer)
                });
            }
            "commit" if args == ["pending"] => {
                return Ok(match txn.commit_pending(0) {
                    Ok(pending) => {
                        let answer = format!("in order @{}", pending.ts());
                        self.pending.insert(name.into(), pending);
                        answer
                    }
                    Err(error) => show(Err(error)),
                });
            }
            "commit" => {
                return self.call(name, txn, |txn| {
                    (None, show(txn.commit(0).map(|ts| format!("committed @{ts}"))))
                });
            }
            other => return Err(format!("unknown command {other}").into()),
        };
        self.transactions.insert(name.into(), txn);
        Ok(answer)
    }

    /// Runs a call that may have to wait for a lock; returns its answer, or the transaction it
    /// waits for.
    fn call(
        &mut self,
        name: &str,
        txn: Transaction,
        call: impl FnOnce(Transaction) -> (Option<Transaction>, String) + Send + 'static,
    ) -> Answer {
        let id = txn.id();
        let thread = std::thread::spawn(move || call(txn));
        while !thread.is_finished() && self.shard.locks().waits_for(id).is_none() {
            std::thread::yield_now();
        }
        // If it waits for a deadlock victim of its own, that only takes a moment.
        self.settle();
        if let Some(holder) = self.shard.locks().waits_for(id) {
            self.waiting.insert(name.into(), Call { id, thread });
            return Ok(format!("waits for {}", self.names[&holder]));
        }
        Ok(self.answer_of(name, Call { id, thread }))
    }

    fn answer_of(&mut self, name: &str, call: Call) -> String {
        let (txn, answer) = call.thread.join().unwrap();
        if let Some(txn) = txn {
            self.transactions.insert(name.into(), txn);
        }
        answer
    }

    /// Collects the answers of calls that no longer wait, until all others wait.
    fn settle(&mut self) {
        let locks = self.shard.clone();
        let is_released = |call: &Call| locks.locks().waits_for(call.id).is_none();
        while let Some(name) = self.waiting.iter().find(|(_, call)| is_released(call)) {
            let name = name.0.clone();
            if let Some(call) = self.waiting.remove(&name) {
                let answer = self.answer_of(&name, call);
                // Victims come first, because they end the waits of the others; the order in which
                // the threads ran is random.
                let went_on = !answer.starts_with("error");
                self.settled.insert((went_on, format!("lets {name} go on: {answer}\n")));
            }
        }
    }

    fn view(&mut self, name: &str, command: &Command) -> Answer {
        let mut args = command.consume_args();
        let at = number(args.take_key("at"))?;
        args.reject_next()?;
        let view = match at {
            Some(ts) => self.shard.snapshot_at(Timestamp::from_raw(ts)),
            None => Ok(self.shard.snapshot()),
        };
        Ok(show(view.map(|view| {
            let answer = format!("reads @{}", view.read_ts());
            self.views.insert(name.into(), view);
            answer
        })))
    }

    fn run_view(&mut self, name: &str, command: &Command) -> Answer {
        let view = &self.views[name];
        let args = names(command);
        Ok(match command.name.as_str() {
            "get" => read_all(&args, |name| {
                let found = view.get_versioned(&key(name));
                Ok(found?.map(|(ts, value)| Bytes::from(format!("{} @{ts}", shown(&value)))))
            }),
            "scan" => {
                let (range, direction, limit) = engine_scan(command)?;
                rows(view.scan(range, direction), limit, self.is_lent)
            }
            "drop" => {
                self.views.remove(name);
                String::new()
            }
            other => return Err(format!("unknown command {other}").into()),
        })
    }

    fn watch(&mut self, name: &str, command: &Command) -> Answer {
        let mut args = command.consume_args();
        let range = engine_range(args.next_pos().ok_or("a range")?);
        let after = number(args.take_key("after"))?;
        args.reject_next()?;
        let watch = self.shard.watch(range, after.map(Timestamp::from_raw));
        Ok(show(watch.map(|watch| {
            let answer = format!("watches after @{}", watch.position());
            self.watches.insert(name.into(), watch);
            answer
        })))
    }

    fn run_watch(&mut self, name: &str, command: &Command) -> Answer {
        let Some(watch) = self.watches.get_mut(name) else { return Err("no watch".into()) };
        let mut args = command.consume_args();
        let count = number(args.take_key("count"))?;
        args.reject_next()?;
        match command.name.as_str() {
            // Many changes are counted, and their order is checked.
            "next" if count.is_some() => {
                let mut last = Timestamp::ZERO;
                let mut taken: u64 = 0;
                while Some(taken) < count
                    && let Some(set) = watch.try_next()?
                {
                    assert!(set.ts > last, "{set:?} came after {last}");
                    (last, taken) = (set.ts, taken + 1);
                }
                Ok(format!("{taken} taken, the last one @{last}"))
            }
            "next" => Ok(match watch.try_next() {
                Ok(Some(ChangeSet { ts, changes })) => {
                    let changes = changes.iter().map(|change| match &change.value {
                        Some(value) => format!("{}={}", shown(&change.key), shown(value)),
                        None => format!("{} deleted", shown(&change.key)),
                    });
                    format!("@{ts} {}", changes.collect::<Vec<_>>().join(", "))
                }
                Ok(None) => "nothing".into(),
                Err(error) => show(Err(error)),
            }),
            "position" => Ok(format!("@{}", watch.position())),
            "drop" => {
                self.watches.remove(name);
                Ok(String::new())
            }
            other => Err(format!("unknown command {other}").into()),
        }
    }
}

fn number(value: Option<&str>) -> Answer<Option<u64>> {
    Ok(value.map(str::parse).transpose()?)
}

fn engine_range(text: &str) -> KeyRange {
    SPACE.range(&range_of(text))
}

fn engine_scan(command: &Command) -> Answer<(KeyRange, Direction, usize)> {
    let (range, is_reverse, limit) = scan_of(command)?;
    let direction = if is_reverse { Direction::Reverse } else { Direction::Forward };
    Ok((SPACE.range(&range), direction, limit))
}

fn rows(scan: Scan<'_>, limit: usize, is_lent: bool) -> String {
    let mut scan = scan.hiding_prefix(SPACE.prefix().len());
    let mut rows = Vec::new();
    let mut take = |key: &[u8], value: &[u8]| {
        rows.push(format!("{}={}", shown(key), shown(value)));
        ControlFlow::Continue(())
    };
    if is_lent {
        // The first row is returned, so that there is a batch whose rest is passed by reference.
        for row in scan.by_ref().take(limit.min(1)) {
            let row = row.expect("the disk works");
            let _ = take(row.key(), row.value());
        }
        scan.visit(limit.saturating_sub(1), take).expect("the disk works");
    } else {
        for row in scan.take(limit) {
            let row = row.expect("the disk works");
            let _ = take(row.key(), row.value());
        }
    }
    if rows.is_empty() { "no rows".into() } else { rows.join(" ") }
}

fn read_all(names: &[String], mut read: impl FnMut(&str) -> Result<Option<Bytes>>) -> String {
    let answers = names.iter().map(|name| match read(name) {
        Ok(value) => shown_value(name, value.as_deref()),
        Err(error) => show(Err(error)),
    });
    answers.collect::<Vec<_>>().join(" ")
}

fn show(answer: Result<String>) -> String {
    answer.unwrap_or_else(|error| {
        let again = if error.is_retryable() { " [retryable]" } else { "" };
        format!("error{again}: {error}")
    })
}
