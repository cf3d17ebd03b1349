//! Finds the keys whose time is over, and deletes them with the rows of their lifetimes.
//!
//! # Invariants
//! * A key is only deleted if it still has the value that was written with the lifetime. The
//!   transaction that deletes it has read both, so a later value is a conflict.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use base::range::successor;
use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use futures_util::future::join_all;
use holm::lifetime_rows::{Now, row_by_key, row_by_time, rows_from};
use holm::{Due, TxnId};
use node::WideCommit;
use protocol::ids::home_of_client;
use protocol::lifetimes::LIFETIMES;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::{Given, READS_AT_ONCE, failed};
use crate::gateway::asked::Later;
use crate::gateway::map::Touched;
use crate::gateway::{At, Gateway, Head, Shard};
use crate::service::Answered;

/// Number of keys that are deleted in one transaction. One node does that for the whole cluster.
const KEYS_AT_ONCE: usize = 500;

// Each key, and its row by key, may lie in another shard.
const _: () = assert!(2 * KEYS_AT_ONCE < base::limits::TRANSACTION_SHARDS_MAX);

/// Time to read a key that is due. A transaction that has written it may wait for a stopped shard.
const READ_TIME: Duration = Duration::from_secs(2);

/// A deletion that conflicts only after this time has waited for a blocked reader of its key.
const WAITED_TIME: Duration = Duration::from_secs(1);

/// How far back rows are looked at that were not due before: clocks differ, and commits take time.
const SLACK_MS: u64 = 60_000;

/// How often all rows are looked at: those that could not be ended before are still there.
const LOOK_AT_ALL_EVERY: Duration = Duration::from_secs(10);

/// For how long an answer about the clock or the keyspace is good.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// The same about the keyspace, at the node that will have its rows once there is one.
const ASK_SOON: Duration = Duration::from_millis(500);

/// Is in the shard in which each new ordered keyspace begins: the last number for one.
const NOT_USED_YET: KeyspaceId = KeyspaceId(u32::MAX >> 1);

/// What a node knows between one search for due keys and the next.
#[derive(Default)]
pub(crate) struct Ending {
    /// The clock of the first shard's leader, and when it was read.
    clock: Option<(Now, Instant)>,
    /// When it was found that no key ever had a lifetime.
    had_none: Option<Instant>,
    /// When all rows were looked at.
    looked_at_all: Option<Instant>,
    undecided: Undecided,
}

/// Due keys that are blocked, or have waited in vain, and since when. While a shard is stopped they
/// are passed over, or each search would ask for all of them.
#[derive(Default)]
struct Undecided {
    keys: HashMap<Bytes, Instant>,
    forgot_at: Option<Instant>,
}

impl Undecided {
    /// At times, has those tried again that were passed over for longest.
    fn forget_oldest(&mut self) {
        if is_recent(self.forgot_at, LOOK_AT_ALL_EVERY) {
            return;
        }
        self.forgot_at = Some(Instant::now());
        let mut all: Vec<_> = self.keys.drain().collect();
        all.sort_unstable_by_key(|(_, since)| *since);
        self.keys.extend(all.into_iter().skip(READS_AT_ONCE));
    }
}

fn undecided() -> Status {
    Status::deadline_exceeded("a key is not decided")
}

fn is_recent(at: Option<Instant>, within: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < within)
}

impl Gateway {
    /// Deletes keys whose time is over, as far as this node leads the shards with their rows in
    /// order of time. Returns true if there may be more.
    pub(crate) async fn end_lifetimes(&self, known: &mut Ending) -> Answered<bool> {
        let gets_rows = |shard: &Shard| matches!(shard.at, At::Here(_));
        let is_first_to_know = self.find(&NOT_USED_YET.prefix()).is_ok_and(gets_rows);
        if is_recent(known.had_none, if is_first_to_know { ASK_SOON } else { ASK_EVERY }) {
            return Ok(false);
        }
        let Some(rows) = self.find_lifetimes().await? else {
            known.had_none = Some(Instant::now());
            return Ok(false);
        };
        let led = |shard: &&Shard| matches!(shard.at, At::Here(_));
        let within = self.map.within(&rows.range(&rows_from(0)))?;
        if !self.shards()[within.clone()].iter().any(|shard| led(&shard)) {
            return Ok(false);
        }
        let head = Head::default();
        let remembered = known.clock.filter(|(_, at)| at.elapsed() < ASK_EVERY);
        let (now, read_at) = match remembered {
            Some(clock) => clock,
            None => *known.clock.insert((self.lifetimes_now(&head).await?, Instant::now())),
        };
        let now_ms = now.ms + read_at.elapsed().as_millis() as u64;
        let looks_at_all = !is_recent(known.looked_at_all, LOOK_AT_ALL_EVERY);
        let from_ms = if looks_at_all { 0 } else { now_ms.saturating_sub(SLACK_MS) };
        let wanted = rows.range(&rows_from(from_ms));
        let undecided = &mut known.undecided;
        if !self.node.misses_a_shard() {
            *undecided = Undecided::default();
        } else {
            undecided.forget_oldest();
        }
        let mut stuck = Stuck::new(undecided);
        let (mut is_more, mut has_read_all) = (false, true);
        for shard in self.shards()[within].iter().filter(led) {
            let At::Here(led) = &shard.at else { continue };
            let db = led.service.db.clone();
            db.learn_keyspace(LIFETIMES, rows.0);
            let mut keys = shard.keys.common(&wanted);
            while !keys.is_empty() {
                let (db, among, left) = (db.clone(), keys.clone(), stuck.keys);
                let looking = tokio::task::spawn_blocking(move || db.find_due(among, now_ms));
                let looked = looking.await.map_err(|error| Status::internal(error.to_string()))?;
                let (due, next_ms) = match looked {
                    Ok(found) => found,
                    // Keys in the other shards still end.
                    Err(error) => {
                        (stuck.why, has_read_all) = (Some(failed(&error)), false);
                        break;
                    }
                };
                // The clock may have been set since. Nothing is deleted by an old reading.
                if remembered.is_some() && !due.is_empty() {
                    known.clock = None;
                    return Ok(true);
                }
                for some in due.chunks(KEYS_AT_ONCE) {
                    self.end(&head, rows, now, some, &mut stuck).await?;
                }
                let Some(last) = due.last().filter(|_| next_ms <= now_ms) else { break };
                if stuck.keys == left {
                    is_more = true;
                    break;
                }
                // The next search would begin with the keys that are left.
                keys.start = successor(&rows.encode(&row_by_time(last.until_ms, &last.key)));
            }
        }
        if looks_at_all && has_read_all && !is_more {
            known.looked_at_all = Some(Instant::now());
        }
        stuck.why.filter(|_| !is_more).map_or(Ok(is_more), Err)
    }

    /// Deletes keys in one transaction, or in several if that fails.
    fn end<'s>(
        &'s self,
        head: &'s Head,
        rows: KeyspaceId,
        now: Now,
        due: &'s [Due],
        stuck: &'s mut Stuck<'_>,
    ) -> Later<'s, Answered<()>> {
        Box::pin(async move {
            match (self.try_end(head, rows, now, due, stuck).await?, due) {
                (Ok(()), _) => {}
                // The next search meets it again.
                (Err(Lost::Conflict), [_]) => {}
                (Err(Lost::Waited), [one]) => stuck.add_undecided(one),
                (Err(Lost::Failed(why)), [one]) => stuck.add(self.shards_of(one, rows), why),
                // Each half would wait again, one after the other.
                (Err(Lost::Waited), _) => self.end_each(head, rows, now, due, stuck).await?,
                (Err(_), _) => {
                    let (some, others) = due.split_at(due.len() / 2);
                    self.end(head, rows, now, some, stuck).await?;
                    self.end(head, rows, now, others, stuck).await?;
                }
            }
            Ok(())
        })
    }

    /// Deletes each key in a transaction of its own, many at once.
    async fn end_each(
        &self,
        head: &Head,
        rows: KeyspaceId,
        now: Now,
        due: &[Due],
        stuck: &mut Stuck<'_>,
    ) -> Answered<()> {
        let due = Vec::from_iter(due.iter().filter(|it| !stuck.has(it, self.shards_of(it, rows))));
        for some in due.chunks(READS_AT_ONCE) {
            let mut found = Vec::from_iter(some.iter().map(|_| Undecided::default()));
            let mut each = Vec::from_iter(found.iter_mut().map(Stuck::new));
            let mut ends = Vec::new();
            for (one, own) in some.iter().zip(&mut each) {
                ends.push(self.end(head, rows, now, std::slice::from_ref(*one), own));
            }
            join_all(ends).await.into_iter().collect::<Answered<()>>()?;
            each.into_iter().for_each(|own| stuck.extend(own));
        }
        Ok(())
    }

    /// Returns the lifetime of a key with a due row, and true if that row ends it.
    ///
    /// # Errors
    /// [`undecided`] if the key is blocked: its deletion would wait for seconds, and block all
    /// others in its transaction meanwhile.
    async fn read_due(
        &self,
        head: &Head,
        due: &Due,
        now: Now,
        read_ts: Timestamp,
    ) -> Answered<(Option<Given>, bool)> {
        if self.node.misses_a_shard() && self.is_blocked(head, &due.key).await {
            return Err(undecided());
        }
        let Some(given) = self.given(head, &due.key, read_ts).await? else {
            return Ok((None, false));
        };
        let is_over = given.until_ms == due.until_ms
            || self.is_third_row(head, (due.until_ms, &due.key), &given, now, read_ts).await?;
        Ok((Some(given), is_over))
    }

    /// Returns the shards of a key and of its row.
    fn shards_of(&self, due: &Due, rows: KeyspaceId) -> [u64; 2] {
        let shard_of = |key: &[u8]| self.find(key).map_or(0, |shard| shard.place.shard);
        [shard_of(&due.key), shard_of(&rows.encode(&row_by_key(&due.key)))]
    }

    /// Deletes keys in one transaction. The inner error is why that has failed.
    async fn try_end(
        &self,
        head: &Head,
        rows: KeyspaceId,
        now: Now,
        due: &[Due],
        stuck: &mut Stuck<'_>,
    ) -> Answered<Result<(), Lost>> {
        let shards_of = |due: &Due| self.shards_of(due, rows);
        let asked: Vec<_> = due.iter().filter(|it| !stuck.has(it, shards_of(it))).collect();
        stuck.keys += due.len() - asked.len();
        if asked.is_empty() {
            return Ok(Ok(()));
        }
        let read_ts = self.now(head).await?;
        let mut answers = Vec::with_capacity(asked.len());
        for some in asked.chunks(READS_AT_ONCE) {
            let given =
                some.iter().map(|it| timeout(READ_TIME, self.read_due(head, it, now, read_ts)));
            answers.extend(join_all(given).await);
        }
        let mut known = Vec::with_capacity(asked.len());
        for (due, given) in asked.into_iter().zip(answers) {
            match given.unwrap_or_else(|_| Err(undecided())) {
                Ok(given) => known.push((due, given)),
                Err(status) if status.code() == Code::DeadlineExceeded => {
                    stuck.add_undecided(due);
                    stuck.why = Some(status);
                }
                Err(status) => stuck.add(shards_of(due), status),
            }
        }
        if known.is_empty() {
            return Ok(Ok(()));
        }
        let home = home_of_client(self.node.id().0);
        let id = TxnId { start: read_ts, home, nonce: RandomState::new().hash_one(read_ts.raw()) };
        let mut commit = WideCommit {
            id,
            read_ts,
            is_first: true,
            label: Some("the end of a lifetime".into()),
            ..WideCommit::default()
        };
        let mut touched = Touched::new(&self.map);
        let mut write = |key: Vec<u8>, value: Option<Bytes>| -> Answered<()> {
            touched.engine_key(&key)?;
            commit.writes.write(key.into(), value).map_err(|error| failed(&error))
        };
        for (Due { until_ms: due_ms, key }, (given, is_over)) in known {
            let by_key = row_by_key(key);
            write(rows.encode(&row_by_time(*due_ms, key)), None)?;
            if let Some(Given { until_ms, is_current, .. }) = given {
                // A commit that was sent twice may have left the row of its first time.
                let kept = (!is_over).then(Bytes::new);
                if until_ms != *due_ms {
                    write(rows.encode(&row_by_time(until_ms, key)), kept)?;
                }
                if is_over {
                    write(rows.encode(&by_key), None)?;
                }
                if is_over && is_current {
                    write(key.to_vec(), None)?;
                }
            }
            commit.reads.add_point(key.clone());
            commit.reads.add_point(rows.encode(&by_key).into());
        }
        commit.anchor = commit.writes.entries().next().map(|(key, _)| key.clone());
        let began = Instant::now();
        Ok(match self.drive(commit, &touched.all()?).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(lost)) if !lost.error.is_retryable() => Err(Lost::Failed(failed(&lost.error))),
            Ok(Err(_)) if began.elapsed() >= WAITED_TIME => Err(Lost::Waited),
            Ok(Err(_)) => Err(Lost::Conflict),
            Err(status) => Err(Lost::Failed(status)),
        })
    }
}

/// Why a transaction has not deleted its keys.
enum Lost {
    Conflict,
    /// A conflict after [`WAITED_TIME`].
    Waited,
    Failed(Status),
}

/// The keys that a search could not read or delete. They keep no others from ending.
struct Stuck<'u> {
    keys: usize,
    /// The shards of a key and of its row that are not asked again in this search.
    shards: HashSet<[u64; 2]>,
    undecided: &'u mut Undecided,
    why: Option<Status>,
}

impl<'u> Stuck<'u> {
    fn new(undecided: &'u mut Undecided) -> Stuck<'u> {
        Stuck { keys: 0, shards: HashSet::new(), undecided, why: None }
    }

    fn has(&self, due: &Due, shards: [u64; 2]) -> bool {
        self.shards.contains(&shards) || self.undecided.keys.contains_key(&due.key)
    }

    fn add_undecided(&mut self, due: &Due) {
        self.keys += 1;
        self.undecided.keys.insert(due.key.clone(), Instant::now());
    }

    fn extend(&mut self, other: Stuck<'_>) {
        self.keys += other.keys;
        self.shards.extend(other.shards);
        self.undecided.keys.extend(other.undecided.keys.drain());
        self.why = other.why.or(self.why.take());
    }

    fn add(&mut self, shards: [u64; 2], why: Status) {
        self.keys += 1;
        let concerns_few = matches!(why.code(), Code::DataLoss | Code::DeadlineExceeded);
        self.shards.extend((!concerns_few).then_some(shards));
        self.why = Some(why);
    }
}
