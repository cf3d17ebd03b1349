//! Opens the database on a node that has begun to lead, also if its disk fails for a while.
//!
//! ```text
//!   leads ──► open ──► serve
//!              │ ▲
//!        fails │ │ after a pause, as long as this node leads
//!              ▼ │
//!            count ──► after a few failures: another node leads
//! ```
//!
//! Until the database is open, no node serves clients. The loop of the node goes on during pauses
//! and long attempts, because signals and changes of the leadership come meanwhile.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use holm::Db;
use node::Node;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use transaction::Shard;

use super::RunError;

/// Failed attempts after which another node should lead, and the pause between them. Together they
/// take much less time than calls wait for a leader.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(200);

/// Time that the loop of the node waits for an attempt at once.
const PATIENCE: Duration = Duration::from_millis(200);

/// The pause after that, if no other node has taken the leadership. Longer than a transfer takes.
const LONG_PAUSE: Duration = Duration::from_secs(5);

/// The attempts of one leadership to open the database.
#[derive(Default)]
pub(super) struct Opening {
    failures: u32,
    /// When the next attempt is due; `None` if that is not later than now.
    again: Option<Instant>,
    /// An attempt that takes long, and the shard that it opens.
    attempt: Option<(Arc<Shard>, JoinHandle<holm::Result<Db>>)>,
}

impl Opening {
    /// Opens the database, unless an attempt has failed and the next one is not due yet. Returns
    /// `None` if it is not open yet: call it again after [`Opening::wait`].
    pub(super) async fn open(
        &mut self,
        node: &Arc<Node>,
        shard: &Arc<Shard>,
        open: impl FnOnce(Arc<Shard>) -> holm::Result<Db> + Send + 'static,
    ) -> Result<Option<Db>, RunError> {
        if self.again.is_some_and(|again| Instant::now() < again) {
            return Ok(None);
        }
        let begin = || {
            let shard = shard.clone();
            tokio::task::spawn_blocking(move || open(shard))
        };
        let known = self.attempt.take().filter(|(of, _)| Arc::ptr_eq(of, shard));
        let mut attempt = known.map_or_else(begin, |(_, attempt)| attempt);
        let Ok(opened) = timeout(PATIENCE, &mut attempt).await else {
            (self.attempt, self.again) = (Some((shard.clone(), attempt)), Some(Instant::now()));
            return Ok(None);
        };
        let error = match opened.map_err(io::Error::other)? {
            Ok(db) => {
                *self = Opening::default();
                return Ok(Some(db));
            }
            Err(error) => error,
        };
        if shard.log().failure().is_some() {
            // The node has lost the leadership already, and the next change reports that.
            tracing::info!(event = "leads_no_more", %error);
            *self = Opening::default();
            return Ok(None);
        }
        let (is_hopeless, error) = (self.fail(), error.to_string());
        let error = node::without_advice(&error);
        tracing::error!(
            event = "not_opened",
            error,
            attempts = self.failures,
            "this node leads and cannot open the database; it tries again, then lets another node \
             lead: check its disk"
        );
        if is_hopeless {
            node.report_unfit(format!("it cannot open the database: {error}"));
            let node = node.clone();
            tokio::task::spawn_blocking(move || hand_over(&node));
        }
        Ok(None)
    }

    /// Waits until the next attempt is due, which it says once; for ever if there is none.
    pub(super) async fn wait(&mut self) {
        match self.again {
            Some(again) => sleep_until(again).await,
            None => pending().await,
        }
        self.again = None;
    }

    /// Counts a failure; returns true if another node should lead.
    fn fail(&mut self) -> bool {
        self.failures += 1;
        let is_hopeless = self.failures >= ATTEMPTS;
        self.again = Some(Instant::now() + if is_hopeless { LONG_PAUSE } else { PAUSE });
        is_hopeless
    }
}

fn hand_over(node: &Node) {
    match node.hand_over_to(None) {
        Ok(()) => tracing::warn!(event = "handed_over", "another node leads in place of this one"),
        Err(error) => tracing::error!(
            event = "not_handed_over",
            %error,
            "clients are not served: mend the disk of this node, or start other nodes"
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use env::{SimDisk, SystemClock};
    use holm::Environment;
    use node::{CommitMode, Leadership, Listening, ReadMode};
    use tokio::time::advance;

    use super::*;

    /// Returns the only node of a cluster, and what it leads.
    fn leader() -> (Arc<Node>, Arc<Shard>) {
        let (tell, told) = channel();
        let options = node::Options {
            disk: Arc::new(SimDisk::new()),
            clock: Arc::new(SystemClock),
            directory: "db".into(),
            listening: Listening { listen: ([127, 0, 0, 1], 1).into(), advertised: None },
            seeds: Vec::new(),
            certs: None,
            memory_bytes: 16 << 20,
            voters: 1,
            zone: String::new(),
            read_mode: ReadMode::Lease,
            commit_mode: CommitMode::default(),
            raft: node::timing(),
            compare_every: Duration::ZERO,
            on_leadership: Arc::new(move |leadership| _ = tell.send(leadership)),
            on_shards: Arc::new(|_| {}),
        };
        let node::Options { disk, directory, memory_bytes, .. } = &options;
        node::found(disk, &SystemClock, directory, "127.0.0.1:1".into(), *memory_bytes).unwrap();
        let node = Arc::new(Node::start(options).unwrap());
        let led = told.iter().find_map(|leadership| match leadership {
            Leadership::Here(shard) => Some(shard),
            _ => None,
        });
        (node, led.unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn the_database_opens_after_a_failure_and_a_long_attempt_holds_up_nothing() {
        let ((node, shard), mut opening) = (leader(), Opening::default());
        let fails = |_| Err(holm::Error::Invalid("the disk fails".into()));
        assert!(opening.open(&node, &shard, fails).await.unwrap().is_none());
        let early = opening.open(&node, &shard, |_| panic!("it is not due")).await;
        assert!(early.unwrap().is_none());
        opening.wait().await;

        let (answer, answered) = channel();
        let open = move |shard| {
            answered.recv().unwrap();
            Db::of_leader(shard, holm::Options::new(), Environment::system())
        };
        let (long, ()) = tokio::join!(opening.open(&node, &shard, open), advance(PATIENCE));
        assert!(long.unwrap().is_none());
        answer.send(()).unwrap();
        opening.wait().await;
        let same = opening.open(&node, &shard, |_| panic!("it is under way")).await;
        assert!(same.unwrap().is_some());
    }

    /// `holm cluster` called a cluster well in which no node served.
    #[tokio::test(start_paused = true)]
    async fn all_nodes_are_told_why_it_does_not_open_or_cannot_read() {
        let ((node, shard), mut opening) = (leader(), Opening::default());
        let began = std::time::Instant::now();
        let until_told = |why: &str| loop {
            // The node has a thread of its own. Only a failure takes so long.
            assert!(began.elapsed() < Duration::from_secs(60), "{why}: it is never told");
            let complaint = node.status().members.pop().and_then(|it| it.complaint);
            if complaint.is_some_and(|it| it.is_unfit && it.what.ends_with(why)) {
                break;
            }
            std::thread::yield_now();
        };
        for _ in 0..ATTEMPTS {
            let fails = |_| Err(holm::Error::Invalid("no thread".into()));
            assert!(opening.open(&node, &shard, fails).await.unwrap().is_none());
            opening.wait().await;
        }
        until_told("no thread");
        let (path, source) = ("db/tables/1.table".into(), io::Error::other("no answer"));
        node.look_for_damage(&holm::StorageError::Io { path, action: "read", source });
        until_told("cannot read: no answer");
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_have_pauses_and_another_node_leads_after_some() {
        let (mut opening, start) = (Opening::default(), Instant::now());
        let mut seen = Vec::new();
        for _ in 0..6 {
            let is_hopeless = opening.fail();
            seen.push((start.elapsed().as_millis(), is_hopeless));
            opening.wait().await;
        }
        // Otherwise the loop of the node would turn without a pause if it leads no more.
        assert!(timeout(LONG_PAUSE, opening.wait()).await.is_err());
        let expected =
            [(0, false), (200, false), (400, false), (600, true), (5600, true), (10_600, true)];
        assert_eq!(seen, expected);
    }
}
