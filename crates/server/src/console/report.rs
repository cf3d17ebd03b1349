//! The JSON of the console. Fields are added and never change their meaning, since scripts read
//! them.
//!
//! Times are ages in seconds, so that a reader needs no clock. Keys are text as everywhere
//! ([`base::text`]), and cut. What has not been answered yet is `null`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base::{Timestamp, text};
use protocol::v1;
use serde::Serialize;

use super::asked::Answer;
use crate::blocked;
use crate::cluster::leader_of;
use crate::health::{Check, Finding};
use crate::host::unled;
use crate::metrics::Point;
use crate::slow::{Slow, milliseconds};

/// Longest part of a key, in characters.
const KEY_CHARS_MAX: usize = 80;

/// Number of transactions that are listed: those that wait, then the oldest.
const TRANSACTIONS_MAX: usize = 200;

/// Number of keyspaces that are listed, the largest.
const KEYSPACES_MAX: usize = 200;

/// The names of holds that belong to a place with backups begin with this.
const BACKUP: &str = "backup.";

/// What the report is made of.
pub(super) struct Known {
    pub(super) checks: Vec<Check>,
    pub(super) notices: Vec<String>,
    /// The number of this node; `None` for a server that is none.
    pub(super) node: Option<u64>,
    pub(super) uptime: Duration,
    pub(super) history: Vec<Point>,
    pub(super) slow_from: Duration,
    /// The newest first.
    pub(super) slow: Vec<Slow>,
    pub(super) status: Option<Answer<v1::StatusResponse>>,
    pub(super) members: Option<Answer<v1::MembersResponse>>,
    pub(super) shards: Option<Answer<Vec<v1::Shard>>>,
    pub(super) transactions: Option<Answer<Vec<v1::RunningTransaction>>>,
    pub(super) holds: Option<Answer<Vec<v1::Hold>>>,
    pub(super) keyspaces: Option<Answer<Vec<(String, u64)>>>,
    pub(super) now: Instant,
    /// The time, in milliseconds since 1970.
    pub(super) now_ms: u64,
}

#[derive(Serialize)]
pub(super) struct Report<'k> {
    version: &'static str,
    uptime_s: u64,
    /// The number of this node; `null` for a standalone server.
    node: Option<u64>,
    /// The address for clients.
    address: &'k str,
    directory: &'k str,
    health: Health<'k>,
    /// How old the answers are, in seconds.
    ages_s: BTreeMap<&'static str, Option<u64>>,
    history: History,
    slow: SlowOperations<'k>,
    /// How many nodes can fail now before commits have to wait.
    can_lose: u32,
    nodes: Option<Vec<Node<'k>>>,
    shards: Option<Vec<Shard>>,
    transactions: Option<Transactions<'k>>,
    backups: Option<Vec<Backup<'k>>>,
    holds: Option<Vec<Hold<'k>>>,
    keyspaces: Option<Keyspaces<'k>>,
    storage: Option<Storage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Well,
    /// Reads and writes work, but may stop working.
    Warning,
    Problem,
}

#[derive(Serialize)]
struct Health<'k> {
    state: State,
    summary: &'static str,
    findings: Vec<Found<'k>>,
    /// What to do about the cluster, or what would make it safer.
    advice: &'k [String],
}

#[derive(Serialize)]
struct Found<'k> {
    /// The name of the check, as at `/readyz?verbose`.
    about: &'static str,
    state: State,
    text: Cow<'k, str>,
    /// What to do next.
    next: &'static str,
}

/// Columns of the last hour, the oldest first. Durations are 0 while there were no such calls.
#[derive(Default, Serialize)]
struct History {
    age_s: Vec<u64>,
    commits_per_s: Vec<f32>,
    reads_per_s: Vec<f32>,
    commit_p50_us: Vec<u32>,
    commit_p99_us: Vec<u32>,
    read_p50_us: Vec<u32>,
    read_p99_us: Vec<u32>,
}

#[derive(Serialize)]
struct SlowOperations<'k> {
    /// The setting `slow`.
    from_ms: u64,
    operations: Vec<SlowOperation<'k>>,
}

#[derive(Serialize)]
struct SlowOperation<'k> {
    age_s: u64,
    operation: &'static str,
    code: String,
    label: &'k str,
    items: u64,
    total_ms: f64,
    queue_ms: f64,
    locks_ms: f64,
    work_ms: f64,
    order_ms: f64,
    log_ms: f64,
}

#[derive(Serialize)]
struct Node<'k> {
    /// 0 for a standalone server.
    node: u64,
    address: &'k str,
    /// Whether it is the one that answers.
    is_here: bool,
    leads_cluster: bool,
    votes: bool,
    is_there: bool,
    /// False if `is_there` is a guess: only a leader hears from all nodes.
    is_known: bool,
    /// False without a leader: the figures below then lack shards.
    has_figures: bool,
    silent_s: u64,
    behind: u64,
    gets_data: bool,
    problem: &'k str,
    shards: usize,
    shards_led: usize,
    bytes: u64,
    /// Those that it answers as the leader of shards.
    calls_per_s: u64,
}

#[derive(Serialize)]
struct Shard {
    shard: u64,
    /// Its first key, with the keyspace in front; `null` for the first shard.
    start: Option<String>,
    /// The node that leads it; 0 if none does.
    leader: u64,
    nodes: Vec<u64>,
    bytes: Option<u64>,
    calls_per_s: Option<u64>,
}

#[derive(Serialize)]
struct Transactions<'k> {
    /// How many hold locks, wait for one or keep what they read.
    running: usize,
    waiting: usize,
    /// Those that wait, then the oldest.
    listed: Vec<Transaction<'k>>,
}

#[derive(Serialize)]
struct Transaction<'k> {
    id: String,
    label: &'k str,
    age_s: u64,
    shard: u64,
    locks: u64,
    is_undecided: bool,
    waits_for: Option<Wait<'k>>,
}

#[derive(Serialize)]
struct Wait<'k> {
    key: String,
    holder: String,
    holder_label: &'k str,
}

/// A place with backups of this database.
#[derive(Serialize)]
struct Backup<'k> {
    place: &'k str,
    /// The age of the last backup there.
    age_s: u64,
    /// When the database forgets what the next one needs; `null`: it never does.
    forgotten_in_s: Option<u64>,
    /// False if it has: the next backup reads everything.
    is_kept: bool,
}

#[derive(Serialize)]
struct Hold<'k> {
    name: &'k str,
    from_age_s: u64,
    ends_in_s: Option<u64>,
    is_kept: bool,
}

/// The space of keyspaces in the tables of this node.
#[derive(Serialize)]
struct Keyspaces<'k> {
    count: usize,
    /// The largest, by size.
    listed: Vec<Keyspace<'k>>,
}

#[derive(Serialize)]
struct Keyspace<'k> {
    name: &'k str,
    bytes: u64,
}

/// The storage of this node.
#[derive(Serialize)]
struct Storage {
    table_bytes: u64,
    log_bytes: u64,
    debt_bytes: u64,
    disk_free_bytes: u64,
    memory_bytes: u64,
    memory_budget_bytes: u64,
    connections: u32,
    requests_in_flight: u32,
}

/// Returns everything that the page shows.
pub(super) fn report(known: &Known) -> Report<'_> {
    let status = known.status.as_ref().map(|status| &*status.value);
    let members = known.members.as_ref().map(|members| &*members.value);
    let nodes = members.map(|members| nodes(known, members));
    let own = nodes.iter().flatten().find(|node| node.is_here);
    let holds = known.holds.as_ref().map(|holds| &holds.value[..]);
    Report {
        version: env!("CARGO_PKG_VERSION"),
        uptime_s: known.uptime.as_secs(),
        node: known.node,
        address: own.map_or("", |own| own.address),
        directory: status.map_or("", |status| &status.directory),
        health: health(known),
        ages_s: ages(known),
        history: history(known),
        slow: slow(known),
        can_lose: members.map_or(0, |members| members.can_lose),
        nodes,
        shards: known
            .shards
            .as_ref()
            .map(|all| all.value.iter().map(|it| shard(known, it)).collect()),
        transactions: known.transactions.as_ref().map(|running| transactions(known, running)),
        backups: holds.map(|holds| backups(known, holds)),
        holds: holds.map(|holds| other_holds(known, holds)),
        keyspaces: known.keyspaces.as_ref().map(|answer| keyspaces(answer)),
        storage: status.map(|status| Storage {
            table_bytes: status.table_bytes,
            log_bytes: status.log_bytes,
            debt_bytes: status.debt_bytes,
            disk_free_bytes: status.disk_free_bytes,
            memory_bytes: status.memory_bytes,
            memory_budget_bytes: status.memory_budget_bytes,
            connections: status.connections,
            requests_in_flight: status.requests_in_flight,
        }),
    }
}

fn ages(known: &Known) -> BTreeMap<&'static str, Option<u64>> {
    fn age<T>(answer: &Option<Answer<T>>) -> Option<u64> {
        answer.as_ref().map(|answer| answer.age.as_secs())
    }
    BTreeMap::from([
        ("storage", age(&known.status)),
        ("nodes", age(&known.members)),
        ("shards", age(&known.shards)),
        ("transactions", age(&known.transactions)),
        ("holds", age(&known.holds)),
        ("keyspaces", age(&known.keyspaces)),
    ])
}

fn health(known: &Known) -> Health<'_> {
    let mut findings: Vec<_> = known.checks.iter().filter_map(found).collect();
    // The status has the same problems, and some more. A number in a text may have changed since.
    let problems = known.status.iter().flat_map(|status| &status.value.problems);
    let problems = problems.chain(&known.notices).map(Cow::from);
    // The status has only the commits in the shards that this node leads.
    let blocked = known.transactions.as_ref().and_then(|all| {
        blocked::problem(&all.value, known.now_ms.saturating_sub(all.age.as_millis() as u64))
    });
    for text in blocked.map(Cow::from).into_iter().chain(problems) {
        if !findings.iter().any(|found| words(&found.text).eq(words(&text))) {
            findings.push(Found { about: "database", state: State::Warning, text, next: "" });
        }
    }
    let shards = known.shards.iter().flat_map(|shards| shards.value.iter());
    let lost = shards.filter(|shard| known.leader_of(shard) == 0).count() as u64;
    if lost > 0 {
        // The status has counted them at another moment.
        findings
            .retain(|found| ![1, 2].map(unled).iter().any(|it| words(it).eq(words(&found.text))));
        let (state, text) = (State::Problem, unled(lost).into());
        findings.push(Found { about: "shards", state, text, next: "" });
    }
    findings.sort_by_key(|found| std::cmp::Reverse(found.state));
    let members = known.members.as_ref().map(|members| &*members.value);
    // The advice says which nodes these are, and what to do.
    let is_gone = |member: &v1::Member| !member.is_there;
    let has_all = members.is_none_or(|it| !it.members.iter().any(is_gone));
    let is_joining = members.is_some_and(|it| it.members.is_empty());
    let worst = findings.iter().map(|found| found.state).max().unwrap_or(State::Well);
    let state = if has_all && !is_joining { worst } else { worst.max(State::Warning) };
    let has = |about| findings.iter().any(|found| found.about == about);
    let summary = match state {
        _ if has("draining") => "The server is being stopped",
        _ if is_joining => "This node waits to join a cluster",
        _ if has("starting") => "The server is starting",
        State::Well => "All is well",
        State::Warning => "It works, but something needs attention",
        State::Problem => "Something is wrong",
    };
    let advice = members.map_or(&[][..], |members| &members.advice);
    Health { state, summary, findings, advice }
}

/// Returns a text without its numbers.
fn words(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|c| !c.is_ascii_digit())
}

fn found((about, finding): &Check) -> Option<Found<'_>> {
    let (state, text) = match finding {
        Finding::Well => return None,
        Finding::Warning(text) => (State::Warning, text),
        Finding::Problem(text) => (State::Problem, text),
    };
    Some(Found { about, state, text: text.into(), next: next_step(about) })
}

/// Returns what to do about a check that fails; nothing if its text says it.
fn next_step(about: &str) -> &'static str {
    match about {
        "disk" => "Look at the disk and at the server's log. Clients are sent to other servers.",
        "log" => {
            "Restart the server: it writes nothing before that. What it has acknowledged is safe."
        }
        "space" => {
            "Free some space, or enlarge the volume. Without space, rows can be read and deleted."
        }
        "leader" => "Start the nodes that are missing, and look at the network between them.",
        "draining" => "It waits for running transactions, and then ends.",
        _ => "",
    }
}

fn history(known: &Known) -> History {
    let mut history = History::default();
    for point in &known.history {
        let rounded = |per_s: f32| (per_s * 10.0).round() / 10.0;
        history.age_s.push(known.uptime.as_secs().saturating_sub(point.at_s.into()));
        history.commits_per_s.push(rounded(point.commits.per_s));
        history.reads_per_s.push(rounded(point.reads.per_s));
        history.commit_p50_us.push(point.commits.p50_us);
        history.commit_p99_us.push(point.commits.p99_us);
        history.read_p50_us.push(point.reads.p50_us);
        history.read_p99_us.push(point.reads.p99_us);
    }
    history
}

fn slow(known: &Known) -> SlowOperations<'_> {
    let operations = known.slow.iter().map(|slow| SlowOperation {
        age_s: known.now.saturating_duration_since(slow.at).as_secs(),
        operation: slow.operation.name(),
        code: format!("{:?}", slow.code),
        label: &slow.label,
        items: slow.items,
        total_ms: milliseconds(slow.total),
        queue_ms: milliseconds(slow.phases.queue),
        locks_ms: milliseconds(slow.phases.locks),
        work_ms: milliseconds(slow.phases.work),
        order_ms: milliseconds(slow.phases.order),
        log_ms: milliseconds(slow.phases.log),
    });
    SlowOperations { from_ms: known.slow_from.as_millis() as u64, operations: operations.collect() }
}

fn nodes<'k>(known: &Known, members: &'k v1::MembersResponse) -> Vec<Node<'k>> {
    let shards = known.shards.as_ref().map_or(&[][..], |shards| &shards.value);
    let own = known.node.unwrap_or_default();
    let nodes = members.members.iter().map(|member| {
        let mut node = Node {
            node: member.node,
            address: &member.address,
            is_here: member.node == own,
            leads_cluster: member.node == members.leader,
            votes: member.votes,
            is_there: member.is_there,
            is_known: members.leader != 0 || member.node == own || !member.is_there,
            has_figures: known.node.is_none() || members.leader != 0,
            silent_s: member.silent_ms / 1000,
            behind: member.behind,
            gets_data: member.gets_data,
            problem: &member.problem,
            shards: 0,
            shards_led: 0,
            bytes: 0,
            calls_per_s: 0,
        };
        for shard in shards {
            if shard.nodes.contains(&member.node) {
                node.shards += 1;
                node.bytes += shard.bytes.unwrap_or_default();
            }
            if known.leader_of(shard) == member.node {
                node.shards_led += 1;
                node.calls_per_s += shard.calls_per_s.unwrap_or_default();
            }
        }
        if known.node.is_none() {
            let status = known.status.as_ref().map(|status| &*status.value);
            node.bytes = status.map_or(0, |status| status.table_bytes);
            let calls = status.map_or(0.0, |it| it.commits_per_second + it.reads_per_second);
            node.calls_per_s = calls.round() as u64;
        }
        node
    });
    nodes.collect()
}

fn shard(known: &Known, shard: &v1::Shard) -> Shard {
    let bucket = shard.bucket.map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    Shard {
        shard: shard.shard,
        start: shard.start.as_ref().map(|start| format!("{}{bucket}", shown(start))),
        leader: known.leader_of(shard),
        nodes: shard.nodes.clone(),
        bytes: shard.bytes,
        calls_per_s: shard.calls_per_s,
    }
}

/// Returns a key with its keyspace, as commands show it.
fn shown(anchor: &v1::Anchor) -> String {
    format!("{}/{}", anchor.keyspace, text::escape_short(&anchor.key, KEY_CHARS_MAX))
}

fn transactions<'k>(
    known: &Known,
    running: &'k Answer<Vec<v1::RunningTransaction>>,
) -> Transactions<'k> {
    let mut sorted: Vec<_> = running.value.iter().collect();
    sorted.sort_by_key(|it| (it.waits.is_none() && !it.is_undecided, it.age_ts, it.shard));
    let id = |id: Option<&v1::TxnId>| id.map(|id| format!("{:016x}", id.nonce)).unwrap_or_default();
    let listed = sorted.iter().take(TRANSACTIONS_MAX).map(|it| Transaction {
        id: id(it.id.as_ref()),
        label: &it.label,
        age_s: known.age_s(it.age_ts),
        shard: it.shard,
        locks: it.locks,
        is_undecided: it.is_undecided,
        waits_for: it.waits.as_ref().map(|wait| Wait {
            key: wait.key.as_ref().map(shown).unwrap_or_default(),
            holder: id(wait.holder.as_ref()),
            holder_label: &wait.label,
        }),
    });
    let waiting = sorted.iter().filter(|it| it.waits.is_some()).count();
    Transactions { running: sorted.len(), waiting, listed: listed.collect() }
}

fn backups<'k>(known: &Known, holds: &'k [v1::Hold]) -> Vec<Backup<'k>> {
    let backups = holds.iter().filter_map(|hold| {
        Some(Backup {
            place: hold.name.strip_prefix(BACKUP)?,
            age_s: known.age_s(hold.from_ts),
            forgotten_in_s: known.left_s(hold),
            is_kept: hold.is_kept,
        })
    });
    backups.collect()
}

fn other_holds<'k>(known: &Known, holds: &'k [v1::Hold]) -> Vec<Hold<'k>> {
    let others = holds.iter().filter(|hold| !hold.name.starts_with(BACKUP));
    let others = others.map(|hold| Hold {
        name: &hold.name,
        from_age_s: known.age_s(hold.from_ts),
        ends_in_s: known.left_s(hold),
        is_kept: hold.is_kept,
    });
    others.collect()
}

fn keyspaces(answer: &Answer<Vec<(String, u64)>>) -> Keyspaces<'_> {
    let mut sorted: Vec<_> = answer.value.iter().collect();
    sorted.sort_by_key(|(name, bytes)| (std::cmp::Reverse(*bytes), name));
    let listed = sorted.iter().take(KEYSPACES_MAX);
    let listed = listed.map(|(name, bytes)| Keyspace { name, bytes: *bytes }).collect();
    Keyspaces { count: sorted.len(), listed }
}

impl Known {
    /// Returns the node that leads a shard, or 0.
    fn leader_of(&self, shard: &v1::Shard) -> u64 {
        leader_of(shard, self.members.as_ref().map_or(&[][..], |members| &members.value.members))
    }

    /// Returns how long ago a timestamp was.
    fn age_s(&self, ts: u64) -> u64 {
        self.now_ms.saturating_sub(Timestamp::from_raw(ts).wall_ms()) / 1000
    }

    /// Returns when a hold ends.
    fn left_s(&self, hold: &v1::Hold) -> Option<u64> {
        hold.until_ms.map(|until_ms| until_ms.saturating_sub(self.now_ms) / 1000)
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    fn known() -> Known {
        let now = Instant::now();
        Known {
            checks: vec![("disk", Finding::Well)],
            notices: Vec::new(),
            node: Some(1),
            uptime: Duration::from_secs(100),
            history: Vec::new(),
            slow_from: Duration::ZERO,
            slow: Vec::new(),
            status: None,
            members: None,
            shards: None,
            transactions: None,
            holds: None,
            keyspaces: None,
            now,
            now_ms: 1_000_000,
        }
    }

    fn answer<T>(value: T) -> Option<Answer<T>> {
        Some(Answer { age: Duration::ZERO, value: value.into() })
    }

    fn members(are_there: &[bool]) -> Option<Answer<v1::MembersResponse>> {
        let members = are_there.iter().zip(1..).map(|(is_there, node)| v1::Member {
            node,
            is_there: *is_there,
            ..Default::default()
        });
        answer(v1::MembersResponse { members: members.collect(), ..Default::default() })
    }

    #[test]
    fn the_summary_is_that_of_the_worst_finding() {
        let check = |change: fn(&mut Known), state, summary: &str, findings: usize| {
            let mut known = known();
            change(&mut known);
            let health = health(&known);
            assert_eq!((health.state, health.findings.len()), (state, findings), "{summary}");
            assert!(health.summary.contains(summary), "{}", health.summary);
        };
        check(|_| {}, State::Well, "All is well", 0);
        check(|it| it.members = members(&[true; 3]), State::Well, "All is well", 0);
        check(|it| it.members = members(&[]), State::Warning, "waits to join", 0);
        check(|it| it.members = members(&[true, false]), State::Warning, "attention", 0);
        let lost = |it: &mut Known| it.shards = answer(vec![v1::Shard::default()]);
        check(lost, State::Problem, "wrong", 1);
        /// Nodes 4 and 5 are away.
        fn shard_on(known: &mut Known, leader: u64, nodes: [u64; 3]) {
            known.members = members(&[true, true, true, false, false]);
            let nodes = nodes.into();
            known.shards = answer(vec![v1::Shard { leader, nodes, ..Default::default() }]);
        }
        check(|it| shard_on(it, 1, [1, 2, 4]), State::Warning, "attention", 0);
        check(|it| shard_on(it, 4, [1, 2, 4]), State::Problem, "wrong", 1);
        check(|it| shard_on(it, 1, [1, 4, 5]), State::Problem, "wrong", 1);
        check(
            |it| {
                it.checks.push(("space", Finding::Warning("9 MiB are free".into())));
                let problems = vec!["12 MiB are free".into(), "the clock was set back".into()];
                it.status = answer(v1::StatusResponse { problems, ..Default::default() });
            },
            State::Warning,
            "attention",
            2,
        );
        let blocked = |it: &mut Known| {
            let commit = v1::RunningTransaction { is_undecided: true, ..Default::default() };
            let problems = Vec::from_iter(blocked::problem(slice::from_ref(&commit), 50_000));
            it.status = answer(v1::StatusResponse { problems, ..Default::default() });
            it.transactions = answer(vec![commit]);
        };
        check(blocked, State::Warning, "attention", 1);
        let elsewhere = |it: &mut Known| {
            let commit = v1::RunningTransaction { is_undecided: true, ..Default::default() };
            it.transactions = answer(vec![commit]);
        };
        check(elsewhere, State::Warning, "attention", 1);
        let seen_long_ago = |it: &mut Known| {
            let commit = v1::RunningTransaction { is_undecided: true, ..Default::default() };
            it.transactions =
                Some(Answer { age: Duration::from_secs(998), value: vec![commit].into() });
        };
        check(seen_long_ago, State::Well, "All is well", 0);
        let stopping = |it: &mut Known| {
            it.checks.push(("draining", Finding::Problem("the server is being stopped".into())));
        };
        check(stopping, State::Problem, "is being stopped", 1);
    }
}
