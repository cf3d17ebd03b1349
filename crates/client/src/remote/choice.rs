//! Which server is asked.
//!
//! ```text
//!   holm://a,b      learned from answers, newest first
//!      a  b      │  z  y  x                  while all fail:  a b z  a b y  a b x  a b z …
//! ```
//!
//! Over the years most learned addresses come to belong to machines that are gone, and each takes
//! seconds to try. So the servers of the URL are asked again after each of them. Those may be gone,
//! too: if they have taken seconds, the learned ones get as much time.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use tokio::time::Instant;
use types::Result;

use super::failure::Whom;
use super::nodes::Node;
use crate::options::Options;

/// Number of learned addresses past which those without a connection are forgotten.
const LEARNED_MAX: usize = 32;

/// Number of learned addresses that [`Nodes::other`] returns.
const OTHERS_LEARNED: usize = 3;

/// How long the servers of the URL are asked alone, if one of them answers: enough for an election.
const ELECTION_TIME: Duration = Duration::from_secs(1);

/// Time without a failure after which the next one begins that anew.
const CALM_TIME: Duration = Duration::from_secs(10);

/// How long new calls keep away from a server that was absent, if another one answers.
const AVOIDED_TIME: Duration = Duration::from_secs(15);

/// All known servers.
pub(crate) struct Nodes {
    state: RwLock<State>,
    options: Options,
}

struct State {
    /// Those of the URL, and then the learned ones in the order in which they are tried.
    all: Vec<Arc<Node>>,
    /// The number of those of the URL.
    named: usize,
    in_use: usize,
    /// The first and the last of the latest failures.
    failures: Option<(Instant, Instant)>,
    /// When calls have last come back to the servers of the URL.
    back_at: Option<Instant>,
    /// Until when further learned servers are asked before that, and how many at most.
    further: Option<(Instant, usize)>,
}

impl State {
    fn position(&self, address: &str) -> Option<usize> {
        self.all.iter().position(|node| node.address == address)
    }

    /// Makes a server the newest of the learned ones, unless the URL has it. Returns its position.
    fn learn(&mut self, node: Arc<Node>) -> usize {
        let at = self.position(&node.address).unwrap_or_else(|| {
            self.all.push(node);
            self.all.len() - 1
        });
        if at < self.named {
            return at;
        }
        self.all[self.named..=at].rotate_right(1);
        if self.in_use == at {
            self.in_use = self.named;
        } else if (self.named..at).contains(&self.in_use) {
            self.in_use += 1;
        }
        let kept = (self.named + LEARNED_MAX).max(self.in_use + 1).min(self.all.len());
        let old = self.all.split_off(kept);
        self.all.extend(old.into_iter().filter(is_known));
        self.named
    }

    /// Records the failure of what began at `since`; returns when the latest failures began.
    fn fail(&mut self, since: Instant, now: Instant) -> Instant {
        let lately = self.failures.filter(|(_, last)| now - *last < CALM_TIME);
        let first = lately.map_or(since, |(first, _)| first.min(since));
        self.failures = Some((first, now));
        first
    }

    fn turn_to_next(&mut self, now: Instant) {
        let first = self.fail(now, now);
        if self.in_use >= self.named {
            self.all[self.in_use..].rotate_left(1);
            match &mut self.further {
                Some((until, left @ 1..)) if now < *until => *left -= 1,
                _ => (self.in_use, self.back_at) = (0, Some(now)),
            }
            return;
        }
        let stays = now - first < ELECTION_TIME && self.all[..self.named].iter().any(is_known);
        self.in_use = (self.in_use + 1) % if stays { self.named } else { self.all.len() };
        if self.in_use == self.named {
            let spent = now - self.back_at.map_or(first, |at| at.max(first));
            let until = now + spent.saturating_sub(ELECTION_TIME);
            self.further = Some((until, self.all.len() - self.named - 1));
        }
    }
}

fn is_known(node: &Arc<Node>) -> bool {
    node.is_known.load(Ordering::Acquire)
}

impl Nodes {
    /// # Errors
    /// As [`Node::new`].
    pub(crate) fn new(addresses: &[String], options: Options) -> Result<Nodes> {
        let (mut of_first, mut all) = (options.clone(), Vec::with_capacity(addresses.len()));
        let options = Options { local: None, ..options };
        for address in addresses {
            all.push(Node::new(address, &of_first)?);
            of_first.local = None;
        }
        let (named, (failures, back_at, further)) = (all.len(), Default::default());
        let state = State { all, named, in_use: 0, failures, back_at, further };
        Ok(Nodes { state: RwLock::new(state), options })
    }

    /// Returns true for the first server of the URL: the one that may be in this process.
    pub(crate) fn is_first(&self, node: &Node) -> bool {
        self.state().all[0].address == node.address
    }

    /// Returns the number of servers.
    pub(crate) fn len(&self) -> usize {
        self.state().all.len()
    }

    /// Returns the server that calls currently go to.
    pub(crate) fn in_use(&self) -> Arc<Node> {
        let state = self.state();
        state.all[state.in_use].clone()
    }

    /// The same for a new call. Callers with short time limits of their own never see a call fail,
    /// and would stay with a frozen server for good.
    pub(crate) fn for_call(&self) -> Arc<Node> {
        let node = self.in_use();
        if is_known(&node) || !node.ignores_greetings() {
            return node;
        }
        self.turn_to(Whom::Next, &node);
        self.in_use()
    }

    /// The same for the first attempt of a call. The calls for a shard without a leader try all
    /// servers in turn, and take seconds for each one that is gone: the others need not go along.
    pub(crate) fn for_first_attempt(&self) -> Arc<Node> {
        let node = self.for_call();
        if is_known(&node) || !node.absent_within(AVOIDED_TIME) {
            return node;
        }
        self.state().all.iter().find(|other| is_known(other)).cloned().unwrap_or(node)
    }

    /// Returns another server than that: those of the URL and the newest learned ones, in turn.
    pub(crate) fn other(&self, turn: usize) -> Option<Arc<Node>> {
        let state = self.state();
        let count = state.all.len().min(state.named + OTHERS_LEARNED);
        let after = (1..=count).map(|after| (state.in_use + after) % count);
        let others: Vec<_> = after.filter(|at| *at != state.in_use).collect();
        Some(state.all[others[turn.checked_rem(others.len())?]].clone())
    }

    /// Returns the server at an address, if it is known.
    pub(crate) fn at(&self, address: &str) -> Option<Arc<Node>> {
        let state = self.state();
        state.position(address).map(|at| state.all[at].clone())
    }

    /// Adds a server that responds, for when others do not.
    pub(crate) fn add(&self, node: &Arc<Node>) {
        self.state_mut().learn(node.clone());
    }

    /// Sends calls to a given server from now on, unless they have moved away from `left` already.
    pub(crate) fn turn_to_node(&self, node: Arc<Node>, left: &Node) {
        let mut state = self.state_mut();
        if state.all[state.in_use].address == left.address {
            state.in_use = state.learn(node);
        }
    }

    /// The same, wherever they go now.
    pub(crate) fn turn_to_detour(&self, node: Arc<Node>) {
        let mut state = self.state_mut();
        state.in_use = state.learn(node);
    }

    /// Records that a server has kept a call waiting in vain, which counts as time for an election.
    pub(crate) fn note_wait(&self, since: Instant) {
        self.state_mut().fail(since, Instant::now());
    }

    /// Sends calls to another server from now on, unless they have moved away from `left` already.
    pub(crate) fn turn_to(&self, whom: Whom, left: &Node) {
        let leader = match whom {
            Whom::Same => return,
            Whom::Next => None,
            // An invalid address counts as none.
            Whom::Leader(address) => {
                self.at(&address).or_else(|| Node::new(&address, &self.options).ok())
            }
        };
        if let Some(leader) = leader {
            return self.turn_to_node(leader, left);
        }
        let mut state = self.state_mut();
        if state.all[state.in_use].address == left.address {
            state.turn_to_next(Instant::now());
        }
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client of `a` and `b` that has followed some leaders.
    fn after(leaders: impl IntoIterator<Item = impl ToString>) -> Nodes {
        let nodes = Nodes::new(&["a".to_string(), "b".to_string()], Options::new()).unwrap();
        for leader in leaders {
            nodes.turn_to(Whom::Leader(leader.to_string()), &nodes.in_use());
        }
        nodes
    }

    /// Returns the servers that are asked while all fail.
    fn asked(nodes: &Nodes, count: usize) -> String {
        let next = |_| {
            nodes.turn_to(Whom::Next, &nodes.in_use());
            nodes.in_use().address.clone()
        };
        (0..count).map(next).collect()
    }

    /// All former leaders were tried first, the oldest first: 22 s after ten replaced machines.
    #[tokio::test]
    async fn the_servers_of_the_url_are_asked_again_after_each_learned_one() {
        assert_eq!(asked(&after(["w", "x", "y", "z", "w"]), 15), "abzabyabxabwabz");
        assert_eq!(asked(&after(["y", "z", "a"]), 5), "bzaby");
        assert_eq!(asked(&after([""; 0]), 3), "bab");
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_of_the_url_that_answers_has_time_for_an_election() {
        let nodes = after(["x", "y", "z"]);
        nodes.at("a").unwrap().is_known.store(true, Ordering::Release);
        assert_eq!(asked(&nodes, 4), "abab");
        tokio::time::advance(ELECTION_TIME).await;
        assert_eq!(asked(&nodes, 4), "yabx");
        tokio::time::advance(CALM_TIME).await;
        assert_eq!(asked(&nodes, 4), "abab");
    }

    /// While a shard had lost two of its machines, the calls for all others waited for those.
    #[tokio::test(start_paused = true)]
    async fn new_calls_pass_an_absent_server_if_another_one_answers() {
        let nodes = after(["b"]);
        let first = || nodes.for_first_attempt().address.clone();
        nodes.at("a").unwrap().is_known.store(true, Ordering::Release);
        // One that has only lost a call is greeted again.
        nodes.in_use().has_failed();
        assert_eq!(first(), "b");
        nodes.in_use().set_absent(true);
        assert_eq!((first(), &*nodes.for_call().address), ("a".into(), "b"));
        tokio::time::advance(AVOIDED_TIME).await;
        assert_eq!(first(), "b");
    }

    /// It was asked again, and held the call for three more seconds.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_has_waited_for_a_leader_gets_no_more_time() {
        let nodes = after(["z", "b"]);
        nodes.at("b").unwrap().is_known.store(true, Ordering::Release);
        let began = Instant::now();
        tokio::time::advance(3 * ELECTION_TIME).await;
        nodes.note_wait(began);
        assert_eq!(asked(&nodes, 1), "z");
    }

    /// Each learned address that was gone cost the time of all servers of the URL again.
    #[tokio::test(start_paused = true)]
    async fn learned_servers_get_as_much_time_as_silent_ones_of_the_url() {
        for (learned, expected) in
            [(&["w", "x", "y", "z"][..], "abyxabwzab"), (&["z"], "abzabzabza")]
        {
            let (nodes, mut all) = (after(learned), String::new());
            for _ in 0..10 {
                tokio::time::advance(3 * ELECTION_TIME).await;
                all += &asked(&nodes, 1);
            }
            assert_eq!(all, expected);
        }
    }

    #[tokio::test]
    async fn old_addresses_are_forgotten_unless_they_are_in_use_or_connected() {
        let nodes = after(["connected", "gone", "leader"]);
        nodes.at("connected").unwrap().is_known.store(true, Ordering::Release);
        let add = |number| nodes.add(&Node::new(&format!("n{number}"), &Options::new()).unwrap());
        (0..100).for_each(add);
        assert_eq!(nodes.in_use().address, "leader");
        nodes.turn_to(Whom::Leader("newest".into()), &nodes.in_use());
        add(100);
        assert_eq!((nodes.len(), nodes.in_use().address.as_str()), (3 + LEARNED_MAX, "newest"));
        assert!(nodes.at("connected").is_some() && nodes.at("gone").is_none());
        let others = (0..5).map(|turn| nodes.other(turn).unwrap().address.clone());
        assert_eq!(Vec::from_iter(others), ["n99", "a", "b", "n100", "n99"]);
    }

    #[tokio::test]
    async fn whoever_fails_is_left_once_however_many_notice() {
        let addresses = ["a:1".to_string(), "b:2".to_string()];
        let nodes = Nodes::new(&addresses, Options::new()).unwrap();
        let first = nodes.in_use();
        nodes.turn_to(Whom::Same, &first);
        assert_eq!(nodes.in_use().address, "a:1");
        nodes.turn_to(Whom::Next, &first);
        nodes.turn_to(Whom::Next, &first);
        assert_eq!(nodes.in_use().address, "b:2");
        nodes.turn_to(Whom::Leader("c:3".into()), &nodes.in_use());
        assert_eq!((nodes.in_use().address.as_str(), nodes.len()), ("c:3", 3));
        nodes.turn_to(Whom::Leader("a:1".into()), &nodes.in_use());
        assert_eq!((nodes.in_use().address.as_str(), nodes.len()), ("a:1", 3));
    }
}
