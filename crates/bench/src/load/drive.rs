//! The clock: decides when each client sends, and which results count.
//!
//! ```text
//!   all are ready         from                       until                 deadline
//!   |------ warm up ------|-------- measured --------|------ patience ------|
//!                               due |···· latency ··········| answered
//! ```
//!
//! * Percentiles include every operation that was due in the measured time, even if it ended later,
//!   so a stall at the end is included. An operation without a response at the deadline counts as
//!   an error, with the latency until then. A failed operation counts only as an error, because
//!   failures are fast.
//! * In a closed loop, an operation is due when the client is free. There percentiles also include
//!   operations that were in progress when the measurement began.
//! * The rate includes only responses that arrived in the measured time.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::task::{JoinSet, coop};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Work;
use super::servers::Usage;
use crate::figures::Figures;
use crate::random::Random;
use crate::store::Result;
use crate::table;

/// One cell.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) work: Work,
    pub(crate) clients: u32,
    pub(crate) connections: u32,
    /// Operations per second of all clients, in an open loop.
    pub(crate) rate: Option<f64>,
    pub(crate) value_bytes: usize,
    pub(crate) records: u64,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    pub(crate) seed: u64,
    /// Watches that are open meanwhile.
    pub(crate) watches: u32,
}

/// How long to wait for responses after the measured time: longer than the usual stall of a server
/// that still works.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// The error of an operation without a response by then.
pub(crate) const UNANSWERED: &str = "the server does not answer";

/// Number of consecutive failures after which a client gives up, because the server may be gone.
const FAILURES_MAX: u32 = 100;

/// Interval of progress reports to the caller.
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// A client, as used by the clock.
pub(crate) trait Operate: Send + 'static {
    /// Runs the next operation; returns when the response has arrived.
    fn operate(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// A running cell.
struct Run {
    /// Interval between two operations of a client, in an open loop.
    every: Option<Duration>,
    from: Instant,
    until: Instant,
    deadline: Instant,
    seen: Mutex<Seen>,
}

/// The results of all clients.
struct Seen {
    /// In nanoseconds; ten minutes and more count as ten minutes.
    latencies: Histogram<u64>,
    /// Responses that arrived in the measured time.
    answers: u64,
    /// Whether any operation that counts got a response, in time or later.
    is_answered: bool,
    errors: u64,
    /// Later errors are often only a consequence of the first.
    first_error: Option<String>,
}

/// Runs connected clients, and measures them. `usage` returns the server's usage so far; `tell`
/// gets a progress line each second.
pub(crate) async fn measure<C: Operate>(
    clients: Vec<C>,
    plan: &Plan,
    usage: impl Fn() -> Option<Usage>,
    mut tell: impl FnMut(&str) + Send + 'static,
) -> Result<Figures> {
    let latencies = Histogram::new_with_bounds(1, 600_000_000_000, 3)?;
    let seen = Seen { latencies, answers: 0, is_answered: false, errors: 0, first_error: None };
    let every = plan.rate.map(|rate| Duration::from_secs_f64(clients.len() as f64 / rate));
    let began = Instant::now();
    let from = began + plan.warm_up;
    let until = from + plan.measured;
    let run = Run { every, from, until, deadline: until + PATIENCE, seen: Mutex::new(seen) };
    let run = Arc::new(run);

    let mut random = Random::new(plan.seed);
    let mut working = JoinSet::new();
    for client in clients {
        let first = began + every.unwrap_or_default().mul_f64(random.unit());
        working.spawn(work(run.clone(), client, first));
    }
    // The progress task ends when this set is dropped.
    let mut telling = JoinSet::new();
    let told = run.clone();
    telling.spawn(async move {
        loop {
            sleep(TOLD_EVERY).await;
            tell(&told.line());
        }
    });
    sleep_until(from).await;
    let before = usage();
    sleep_until(until).await;
    let used = usage().zip(before).map(|(after, before)| Usage {
        cpu: after.cpu - before.cpu,
        written: after.written.saturating_sub(before.written),
    });
    while let Some(done) = working.join_next().await {
        done?;
    }
    run.figures(used)
}

async fn work<C: Operate>(run: Arc<Run>, mut client: C, first: Instant) {
    let mut due = first;
    // One timer per client, because a timer per operation would slow down the measurement.
    let _ = timeout_at(run.deadline, send(&run, &mut client, &mut due)).await;
    // The client ran out of time or gave up: operations due since then have no response.
    let ended = Instant::now();
    if run.every.is_none() && ended < run.from {
        // It has given up during the warm-up, so the measurement lacks a client.
        run.seen().errors += 1;
    }
    while due < run.until {
        run.count(due, ended, Err(UNANSWERED.into()));
        match run.every {
            Some(every) => due += every,
            None => return,
        }
    }
}

/// Sends all operations in time, one after the other; `due` is the due time of the current one.
async fn send(run: &Run, client: &mut impl Operate, due: &mut Instant) {
    let mut failures = 0;
    while *due < run.until && failures < FAILURES_MAX {
        if run.every.is_some() {
            sleep_until(*due).await;
        }
        let done = client.operate().await;
        let ended = Instant::now();
        failures = if done.is_ok() { 0 } else { failures + 1 };
        run.count(*due, ended, done);
        *due = run.every.map_or(ended, |every| *due + every);
        // An embedded database may answer without ever waiting, so let other tasks run.
        coop::consume_budget().await;
    }
}

impl Run {
    fn count(&self, due: Instant, ended: Instant, done: Result<()>) {
        let mut seen = self.seen();
        if done.is_ok() && self.from <= ended && ended <= self.until {
            seen.answers += 1;
        }
        // A closed-loop client that hangs since before the measurement has no other operation due.
        let since = if self.every.is_some() { due } else { ended };
        let is_measured = self.from <= since && due < self.until;
        if is_measured && (done.is_ok() || ended >= self.deadline) {
            seen.latencies.saturating_record((ended - due).as_nanos() as u64);
        }
        match done {
            Ok(()) => seen.is_answered |= is_measured,
            Err(error) => {
                seen.errors += u64::from(is_measured);
                seen.first_error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    fn figures(&self, used: Option<Usage>) -> Result<Figures> {
        let seen = self.seen();
        if !seen.is_answered {
            let nothing = || "nothing was due: it takes more --seconds or a higher --rate".into();
            return Err(seen.first_error.clone().unwrap_or_else(nothing).into());
        }
        let us = |quantile| seen.latencies.value_at_quantile(quantile) as f64 / 1e3;
        let mut figures = Figures::from([
            ("ops_per_s", seen.answers as f64 / (self.until - self.from).as_secs_f64()),
            ("p50_us", us(0.5)),
            ("p95_us", us(0.95)),
            ("p99_us", us(0.99)),
            ("p999_us", us(0.999)),
            ("max_us", seen.latencies.max() as f64 / 1e3),
            ("errors", seen.errors as f64),
        ]);
        if let Some(Usage { cpu, written }) = used.filter(|_| seen.answers > 0) {
            let answers = seen.answers as f64;
            figures.set("server_cpu_us_per_op", cpu.as_secs_f64() * 1e6 / answers);
            figures.set("server_written_bytes_per_op", written as f64 / answers);
        }
        Ok(figures)
    }

    /// Returns the progress of the cell.
    fn line(&self) -> String {
        let now = Instant::now();
        if now < self.from {
            return "warming up".into();
        }
        let seen = self.seen();
        let (passed, whole) = (now.min(self.until) - self.from, self.until - self.from);
        let rate = table::rate(seen.answers as f64 / passed.as_secs_f64().max(1e-3));
        let p99 = table::time(seen.latencies.value_at_quantile(0.99) as f64 / 1e3);
        let place = format!("{} of {} s", passed.as_secs(), whole.as_secs_f64());
        let rest = if now < self.until { "" } else { ", waiting for the last answers" };
        format!("{place}, {rate}/s, p99 {p99}{rest}")
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().expect("nothing panics while it counts")
    }
}

#[cfg(test)]
mod tests;
