//! What the leaders of shards tell the other nodes, which may have no replica of them.
//!
//! ```text
//!   leader of a shard ── its keys, epoch, term: after each change, and every second ──► all nodes
//! ```
//!
//! Nothing of this is written down, and nothing relies on it: it only says whom to ask. A node
//! that has started knows all shards after a second.
//!
//! # Format
//! A list in a message for the group [`ANNOUNCED`]; numbers are varints.
//!
//! ```text
//!   | 1 | group | epoch | term | first split | start | end | voters | node · 2 + is ready … | …
//!   | 4 | the addresses of all nodes, from the leader of the first shard to those that vote
//! ```
//!
//! Programs ignore messages whose first byte they do not know.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::Ticks;

use crate::addresses::{Addresses, NodeId};
use crate::view::ShardView;

/// Takes the place of a group in these messages.
pub const ANNOUNCED: u64 = 1;

/// The first byte of a message with shards, and of one with addresses.
const SHARDS: u8 = 1;
const ADDRESSES: u8 = 4;

/// The shards of other nodes.
#[derive(Default)]
pub(crate) struct Announced {
    shards: BTreeMap<u64, ShardView>,
    /// The last list of each node, as long as it can tell nothing new: most come again and again.
    lists: BTreeMap<NodeId, Vec<u8>>,
    /// The shards that their last leader no longer lists, nor any other.
    unclaimed: BTreeMap<u64, Unclaimed>,
    /// When the shards without a leader are forgotten.
    departed_until: Option<Ticks>,
    /// True if something has changed since the last call of [`Announced::merge`].
    pub(crate) is_new: bool,
}

/// For how long a shard has been in no list. That is so for a moment whenever its leader changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unclaimed {
    JustNow,
    Since(Ticks),
    ForLong,
}

/// Returns a message with addresses.
pub fn encode_addresses(addresses: &Addresses) -> Bytes {
    let mut out = vec![ADDRESSES];
    addresses.encode(&mut out);
    Bytes::from(out)
}

/// Returns the addresses in a message; `None` if it is another one.
pub fn decode_addresses(bytes: &[u8]) -> Option<Addresses> {
    let addresses = bytes.strip_prefix(&[ADDRESSES])?;
    Addresses::decode(&mut Reader::new(addresses)).ok()
}

/// Encodes the shards that this node leads.
pub(crate) fn encode<'v>(led: impl Iterator<Item = &'v ShardView>) -> Bytes {
    let mut out = vec![SHARDS];
    for ShardView { group, keys, epoch, term, anchored_after, voters, .. } in led {
        for number in [*group, *epoch, *term, anchored_after.unwrap_or_default().raw()] {
            put_varint(&mut out, number);
        }
        put_bytes(&mut out, &keys.start);
        put_bytes(&mut out, keys.end.as_deref().unwrap_or_default());
        put_varint(&mut out, voters.len() as u64);
        for (node, is_ready) in voters {
            put_varint(&mut out, node.0 << 1 | u64::from(*is_ready));
        }
    }
    Bytes::from(out)
}

fn decode(bytes: &[u8], leader: NodeId) -> Result<Vec<ShardView>, Truncated> {
    let mut reader = Reader::new(bytes);
    let mut shards = Vec::new();
    if reader.u8()? != SHARDS {
        // A newer program; this one learns of the shards by asking in vain.
        return Ok(shards);
    }
    while !reader.rest().is_empty() {
        let [group, epoch, term] = [reader.varint()?, reader.varint()?, reader.varint()?];
        let anchored_after = Some(Timestamp::from_raw(reader.varint()?));
        let start = Bytes::copy_from_slice(reader.bytes()?);
        let end = Some(Bytes::copy_from_slice(reader.bytes()?)).filter(|end| !end.is_empty());
        let keys = KeyRange { start, end };
        let voters = (0..reader.varint()?)
            .map(|_| reader.varint().map(|voter| (NodeId(voter >> 1), voter & 1 == 1)));
        let voters = voters.collect::<Result<_, _>>()?;
        let (leader, shard) = (Some(leader), None);
        shards.push(ShardView { group, keys, epoch, term, anchored_after, leader, voters, shard });
    }
    Ok(shards)
}

impl Announced {
    /// Takes a message of another node.
    pub(crate) fn hear(&mut self, from: NodeId, bytes: &[u8]) {
        if bytes.first() != Some(&SHARDS) || self.lists.get(&from).is_some_and(|it| it == bytes) {
            return;
        }
        self.lists.insert(from, bytes.to_vec());
        // A message that is cut short says nothing, and another one follows.
        let Ok(listed) = decode(bytes, from) else { return };
        let groups: BTreeSet<u64> = listed.iter().map(|shard| shard.group).collect();
        let led = self.shards.values().filter(|known| known.leader == Some(from));
        for known in led.filter(|known| !groups.contains(&known.group)) {
            self.unclaimed.entry(known.group).or_insert(Unclaimed::JustNow);
        }
        for shard in listed {
            let known = self.shards.get(&shard.group);
            let age = |view: &ShardView| (view.epoch, view.term);
            // From a former leader, which does not know that yet.
            if known.is_some_and(|known| age(known) > age(&shard) && !self.yields(known, &shard)) {
                continue;
            }
            self.is_new |= self.unclaimed.remove(&shard.group) == Some(Unclaimed::ForLong);
            if known.is_none_or(|known| age(known) != age(&shard) || known.voters != shard.voters) {
                self.shards.insert(shard.group, shard);
                self.is_new = true;
            }
        }
    }

    /// Returns true if the word of a leader replaces one with a higher term, which no node has
    /// repeated for long. Replicas that an older copy of a directory has brought back may have had
    /// a term that the shard never reaches.
    fn yields(&self, known: &ShardView, led: &ShardView) -> bool {
        known.epoch == led.epoch && self.unclaimed.get(&known.group) == Some(&Unclaimed::ForLong)
    }

    /// Has the shards that were in no list for so long be without a leader. Their voters do not
    /// show that: one that is changing them needs most of the old ones and most of the new ones.
    pub(crate) fn look_at_unclaimed(&mut self, own: &[ShardView], ticks: u64, now: Ticks) {
        // This node does not hear its own list.
        let is_later_here = |heard: &ShardView| {
            let at = own.binary_search_by_key(&heard.group, |view| view.group);
            at.is_ok_and(|at| (own[at].epoch, own[at].term) > (heard.epoch, heard.term))
        };
        self.unclaimed
            .retain(|group, _| self.shards.get(group).is_some_and(|it| !is_later_here(it)));
        for unclaimed in self.unclaimed.values_mut() {
            match *unclaimed {
                Unclaimed::JustNow => *unclaimed = Unclaimed::Since(now),
                Unclaimed::Since(since) if since.after(ticks) <= now => {
                    (*unclaimed, self.is_new) = (Unclaimed::ForLong, true);
                    self.lists.clear();
                }
                _ => {}
            }
        }
    }

    /// Keeps the keys of the shards whose replicas have left this node, until a leader tells more:
    /// of a shard that it has led itself, it has heard nothing. Both lists are sorted by group.
    pub(crate) fn keep_departed(
        &mut self,
        before: Vec<ShardView>,
        own: &[ShardView],
        until: Ticks,
    ) {
        let mut kept = own.iter().filter(|view| !view.keys.is_empty()).peekable();
        for view in before.into_iter().filter(|view| !view.keys.is_empty()) {
            while kept.next_if(|kept| kept.group < view.group).is_some() {}
            if kept.peek().is_some_and(|kept| kept.group == view.group) {
                continue;
            }
            let heard = self.shards.get(&view.group);
            // If that leader came before this node, its next list shows that it leads no more.
            heard.and_then(|heard| self.lists.remove(&heard.leader?));
            if heard.is_none_or(|heard| heard.epoch < view.epoch) {
                // With this term, the word of any leader is newer.
                let view =
                    ShardView { term: 0, leader: None, voters: Vec::new(), shard: None, ..view };
                self.shards.insert(view.group, view);
                self.departed_until = Some(until);
            }
        }
    }

    /// Forgets these shards once their time is over: they may be lost, and must not keep their
    /// nodes from being removed.
    pub(crate) fn forget_departed(&mut self, now: Ticks) {
        if self.departed_until.take_if(|until| *until <= now).is_some() {
            self.keep_only(|view| view.leader.is_some());
        }
    }

    /// Forgets what some nodes have told: they may have been ahead of all that are left.
    pub(crate) fn forget(&mut self, nodes: &[NodeId]) {
        self.keep_only(|view| view.leader.is_some_and(|leader| !nodes.contains(&leader)));
    }

    fn keep_only(&mut self, keeps: impl Fn(&ShardView) -> bool) {
        self.lists.clear();
        let before = self.shards.len();
        self.shards.retain(|_, view| keeps(view));
        self.is_new |= self.shards.len() < before;
    }

    /// Returns the leader of a shard, if it has named the voters and a node is not among them.
    pub(crate) fn leader_without(&self, group: u64, node: NodeId) -> Option<NodeId> {
        let ShardView { voters, leader, .. } = self.shards.get(&group)?;
        leader.filter(|_| !voters.is_empty() && voters.iter().all(|(voter, _)| *voter != node))
    }

    /// Returns all shards that are known, from the replicas of this node and from other nodes. No
    /// two have the same key.
    pub(crate) fn merge(&mut self, own: &[ShardView]) -> Vec<ShardView> {
        self.is_new = false;
        let mut all: BTreeMap<u64, &ShardView> =
            self.shards.iter().map(|(of, it)| (*of, it)).collect();
        for view in own {
            let heard = all.get(&view.group);
            let (epoch, term) = (view.epoch, view.term);
            // A replica that does not lead knows less than the leader has told.
            let is_older = |heard: &ShardView| match &view.shard {
                None => (heard.epoch, heard.term) >= (epoch, term),
                Some(_) => (heard.epoch, heard.term) > (epoch, term) && !self.yields(heard, view),
            };
            if view.keys.is_empty() || heard.copied().is_some_and(is_older) {
                continue;
            }
            all.insert(view.group, view);
        }
        let mut all: Vec<_> = all.into_values().filter(|view| !view.keys.is_empty()).collect();
        all.sort_by(|a, b| (&a.keys.start, b.epoch).cmp(&(&b.keys.start, a.epoch)));
        let mut all: Vec<ShardView> = all.into_iter().cloned().collect();
        // Of this node's replicas, only those that lead name voters.
        let heard = all.iter_mut().filter(|it| it.shard.is_none() && !it.voters.is_empty());
        for view in heard.filter(|it| self.unclaimed.get(&it.group) == Some(&Unclaimed::ForLong)) {
            view.leader = None;
        }
        if all.array_windows().all(|[one, next]| !one.keys.overlaps(&next.keys)) {
            return all;
        }
        // A shard has its first key as long as it lasts. If a later epoch gives that to another
        // one, it was absorbed.
        let latest = latest_epochs(&all);
        let is_absorbed = |view: &ShardView| {
            let after = latest.partition_point(|(from, _)| *from <= view.keys.start);
            after > 0 && latest[after - 1].1 > view.epoch
        };
        all.retain(|view| !is_absorbed(view));
        self.shards.retain(|_, view| !is_absorbed(view));
        self.lists.clear();
        all.dedup_by(|next, kept| next.keys.start == kept.keys.start);
        // Otherwise shards only lose keys at their end, so what begins later is known from later.
        for at in 1..all.len() {
            let next = all[at].keys.start.clone();
            let end = &mut all[at - 1].keys.end;
            if end.as_ref().is_none_or(|end| *end > next) {
                *end = Some(next);
            }
        }
        all
    }
}

/// Returns from which key on which epoch is the latest of those that have it; 0 if none has. The
/// views are in the order of their first keys.
fn latest_epochs(views: &[ShardView]) -> Vec<(Bytes, u64)> {
    let ends = views.iter().filter_map(|view| view.keys.end.as_ref());
    let mut bounds: Vec<_> = views.iter().map(|view| &view.keys.start).chain(ends).collect();
    // They are two runs, nearly in order.
    bounds.sort();
    bounds.dedup();
    let mut coming = views.iter().peekable();
    // The latest first. Those that have ended are only removed there.
    let mut open = BinaryHeap::new();
    let latest = bounds.into_iter().map(|bound| {
        while let Some(view) = coming.next_if(|view| view.keys.start <= *bound) {
            open.push((view.epoch, view.keys.end.as_ref()));
        }
        while open.peek().is_some_and(|(_, end)| end.is_some_and(|end| end <= bound)) {
            open.pop();
        }
        (bound.clone(), open.peek().map_or(0, |(epoch, _)| *epoch))
    });
    latest.collect()
}

/// Returns the groups of which this node has replicas that nothing will ever end: they were
/// absorbed while it was away, and the groups that have their keys now are on other nodes. `all`
/// are the shards of the cluster, in order, and `own` those of which this node has a replica.
pub(crate) fn left_behind(own: &[ShardView], all: &[ShardView], node: NodeId) -> Vec<u64> {
    let mut groups: Vec<u64> = all.iter().map(|view| view.group).collect();
    groups.sort_unstable();
    let is_it = |view: &&ShardView| {
        let start = &view.keys.start;
        let after = all.partition_point(|other| other.keys.start <= *start);
        let now = after.checked_sub(1).map(|at| &all[at]);
        let now = now.filter(|now| now.keys.contains(start) && now.group != view.group);
        !view.keys.is_empty()
            && now.is_some_and(|now| {
                // A learner is not announced, and may be getting a snapshot from before the merge.
                let is_here = now.voters.iter().any(|(voter, _)| *voter == node)
                    || own.iter().any(|own| own.group == now.group);
                now.epoch > view.epoch && !now.voters.is_empty() && !is_here
            })
    };
    own.iter()
        .filter(|view| groups.binary_search(&view.group).is_err())
        .filter(is_it)
        .map(|view| view.group)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_left_behind_if_its_group_was_absorbed_on_other_nodes() {
        let own = [view(2, ("a", "h"), [1, 5], 1), view(7, ("m", "z"), [3, 2], 1)];
        let ended = |now: ShardView| left_behind(&own, &[own[0].clone(), now], NodeId(9));
        assert_eq!(ended(view(5, ("h", "z"), [4, 1], 2)), [7]);
        assert_eq!(ended(view(5, ("h", "m"), [4, 1], 2)), [], "nothing is known of its keys");
        assert_eq!(ended(view(7, ("m", "q"), [4, 1], 2)), [], "it goes on");
        assert_eq!(ended(view(5, ("h", "z"), [4, 1], 9)), [], "a snapshot will come");
        let untold = ShardView { voters: Vec::new(), ..view(5, ("h", "z"), [4, 1], 2) };
        assert_eq!(ended(untold), []);
        // Group 5 is here, too, and has not applied the merge yet.
        let own = [view(5, ("h", "m"), [3, 1], 1), own[1].clone()];
        assert_eq!(left_behind(&own, &[view(5, ("h", "z"), [4, 1], 2)], NodeId(9)), []);
        // It has no keys here yet: the node failed when it had to apply the merge after all.
        let own = [view(5, ("", ""), [1, 1], 1), own[1].clone()];
        assert_eq!(left_behind(&own, &[view(5, ("h", "z"), [4, 1], 2)], NodeId(9)), []);
    }

    fn view(group: u64, (start, end): (&str, &str), [epoch, term]: [u64; 2], by: u64) -> ShardView {
        let keys = KeyRange::new(start.to_string(), end.to_string());
        let (anchored_after, leader) = (Some(Timestamp::from_raw(9)), Some(NodeId(by)));
        let voters = vec![(NodeId(by), true), (NodeId(700), false)];
        ShardView { group, keys, epoch, term, anchored_after, leader, voters, shard: None }
    }

    fn shown(views: &[ShardView]) -> String {
        let shown = views.iter().map(|view| {
            let leader = view.leader.map_or(0, |leader| leader.0);
            assert_eq!(view.voters.last(), Some(&(NodeId(700), false)));
            format!("{}:{}@{leader}", view.group, view.keys)
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_shard_has_no_leader_once_no_node_has_listed_it_for_a_while() {
        let told = [view(2, ("a", "m"), [3, 1], 1), view(7, ("m", "z"), [3, 1], 1)];
        let mut announced = Announced::default();
        let mut led = |count: usize, now| {
            announced.hear(NodeId(1), &encode(told[..count].iter()));
            announced.look_at_unclaimed(&[], 100, Ticks(now));
            let is_new = announced.is_new;
            is_new.then(|| announced.merge(&[]).iter().flat_map(|view| view.leader).count())
        };
        assert_eq!([led(2, 0), led(1, 50), led(2, 149)], [Some(2), None, None]);
        assert_eq!([led(1, 200), led(1, 299), led(1, 300)], [None, None, Some(1)]);
        assert_eq!([led(2, 400), led(1, 500)], [Some(2), None]);
        // This node has taken it over, and gives its replica away later.
        announced.look_at_unclaimed(&[view(7, ("m", "z"), [3, 2], 9)], 100, Ticks(900));
        assert_eq!(shown(&announced.merge(&[])), shown(&told));
    }

    /// Calls went to replicas that an older copy had brought back, long after those had ended.
    #[test]
    fn a_higher_term_that_no_node_repeats_yields_to_a_leader() {
        let mut announced = Announced::default();
        announced.hear(NodeId(4), &encode([view(7, ("m", "z"), [3, 9], 4)].iter()));
        let mut leader = |now| {
            announced.hear(NodeId(4), &encode([].iter()));
            announced.look_at_unclaimed(&[], 100, Ticks(now));
            announced.hear(NodeId(1), &encode([view(7, ("m", "z"), [3, 5], 1)].iter()));
            announced.merge(&[])[0].leader.map(|leader| leader.0)
        };
        assert_eq!([0, 99, 100, 900].map(&mut leader), [Some(4), Some(4), Some(1), Some(1)]);
    }

    #[test]
    fn a_shard_that_stops_as_this_node_leaves_it_is_not_led_by_the_one_before() {
        let (mut announced, own) = (Announced::default(), [view(7, ("m", "z"), [3, 2], 9)]);
        announced.hear(NodeId(1), &encode([view(7, ("m", "z"), [3, 1], 1)].iter()));
        announced.hear(NodeId(1), &encode([].iter()));
        announced.look_at_unclaimed(&own, 100, Ticks(0));
        announced.keep_departed(own.into(), &[], Ticks(100));
        for now in [0, 100] {
            announced.hear(NodeId(1), &encode([].iter()));
            announced.look_at_unclaimed(&[], 100, Ticks(now));
        }
        assert_eq!(announced.merge(&[])[0].leader, None);
    }

    #[test]
    fn a_late_list_of_a_former_leader_does_not_hide_that_a_shard_has_none() {
        let mut announced = Announced::default();
        announced.hear(NodeId(2), &encode([view(7, ("m", "z"), [3, 2], 2)].iter()));
        announced.hear(NodeId(2), &encode([].iter()));
        announced.hear(NodeId(1), &encode([view(7, ("m", "z"), [3, 1], 1)].iter()));
        for now in [0, 100] {
            announced.look_at_unclaimed(&[], 100, Ticks(now));
        }
        assert_eq!(announced.merge(&[])[0].leader, None);
    }

    #[test]
    fn shards_survive_the_round_trip_and_no_cut_does() {
        let told = [view(2, ("a", "m"), [3, 700], 1), view(900, ("m", "z"), [3, 1], 1)];
        let bytes = encode(told.iter());
        assert_eq!(shown(&decode(&bytes, NodeId(1)).unwrap()), shown(&told));
        let cut = (2..bytes.len()).filter(|len| decode(&bytes[..*len], NodeId(1)).is_ok());
        assert_eq!(cut.count(), 1, "only between two shards");
    }

    #[test]
    fn each_key_is_that_of_the_latest_epoch() {
        let check = |views: &[(&str, &str, u64)], expected: &str| {
            let views: Vec<_> = (1..).zip(views).collect();
            let view = |(group, &(start, end, epoch))| view(group, (start, end), [epoch, 1], 1);
            let latest = latest_epochs(&views.into_iter().map(view).collect::<Vec<_>>());
            let shown = latest
                .iter()
                .map(|(from, epoch)| format!("{}{epoch}", String::from_utf8_lossy(from)));
            assert_eq!(shown.collect::<Vec<_>>().join(" "), expected);
        };
        check(&[("a", "f", 1), ("f", "k", 2), ("p", "z", 3)], "a1 f2 k0 p3 z0");
        check(
            &[("a", "z", 2), ("c", "f", 5), ("c", "d", 9), ("e", "k", 4)],
            "a2 c9 d5 e5 f4 k2 z0",
        );
        check(&[], "");
    }

    #[test]
    fn a_split_that_only_lost_nodes_had_is_forgotten() {
        let mut announced = Announced::default();
        let split = [view(2, ("a", "m"), [2, 5], 3), view(4, ("m", "z"), [2, 2], 3)];
        announced.hear(NodeId(3), &encode(split.iter()));
        let own = [view(2, ("a", "z"), [1, 1_000_005], 1)];
        assert_eq!(shown(&announced.merge(&own)), "2:a..m@3 4:m..z@3");
        announced.forget(&[NodeId(2), NodeId(3)]);
        assert!(announced.is_new);
        assert_eq!(shown(&announced.merge(&own)), "2:a..z@1");
    }

    #[test]
    fn a_shard_stays_known_when_its_replica_leaves() {
        let before = vec![view(2, ("a", "m"), [2, 5], 1), view(4, ("m", "z"), [2, 7], 1)];
        let own = &before[..1];
        let departed = || {
            let mut announced = Announced::default();
            announced.keep_departed(before.clone(), own, Ticks(9));
            announced
        };
        let mut announced = departed();
        let all = announced.merge(own);
        assert_eq!((all.len(), &all[1].keys, all[1].leader), (2, &before[1].keys, None));
        announced.hear(NodeId(3), &encode([view(4, ("m", "z"), [2, 6], 3)].iter()));
        announced.keep_departed(before.clone(), own, Ticks(9));
        assert_eq!(shown(&announced.merge(own)), "2:a..m@1 4:m..z@3");

        let mut announced = departed();
        for (now, known) in [(8, 2), (9, 1)] {
            announced.forget_departed(Ticks(now));
            assert_eq!(announced.merge(own).len(), known);
        }
        let merged = [view(2, ("a", "z"), [3, 5], 1)];
        assert_eq!(shown(&departed().merge(&merged)), "2:a..z@1");
        // Those that are left after a recovery may never have split.
        let mut announced = departed();
        announced.forget(&[NodeId(3)]);
        assert_eq!(shown(&announced.merge(&[view(2, ("a", "z"), [1, 9], 1)])), "2:a..z@1");
    }

    #[test]
    fn the_newest_word_of_each_shard_counts() {
        let mut announced = Announced::default();
        // This node has a replica of the first shard, and has not heard of its last split.
        let own = [view(2, ("a", "z"), [1, 5], 1)];
        assert_eq!(shown(&announced.merge(&own)), "2:a..z@1");
        announced.hear(NodeId(3), &encode([view(4, ("q", "z"), [2, 1], 3)].iter()));
        assert!(announced.is_new);
        assert_eq!(shown(&announced.merge(&own)), "2:a..q@1 4:q..z@3");
        // Another node leads the rest by now, and has split it once more.
        announced.hear(NodeId(2), &encode([view(2, ("a", "h"), [3, 6], 2)].iter()));
        announced.hear(NodeId(3), &encode([view(4, ("q", "z"), [1, 9], 9)].iter()));
        assert_eq!(shown(&announced.merge(&own)), "2:a..h@2 4:q..z@3");
        announced.hear(NodeId(1), &encode([view(5, ("h", "q"), [3, 1], 1)].iter()));
        assert_eq!(shown(&announced.merge(&own)), "2:a..h@2 5:h..q@1 4:q..z@3");
        // Two are merged, and this node has a replica of the second one still.
        announced.hear(NodeId(2), &encode([view(2, ("a", "q"), [4, 6], 2)].iter()));
        let own = [view(5, ("h", "q"), [3, 1], 1)];
        assert_eq!(shown(&announced.merge(&own)), "2:a..q@2 4:q..z@3");
        announced.hear(NodeId(2), &encode([view(2, ("a", "h"), [5, 6], 2)].iter()));
        announced.hear(NodeId(1), &encode([view(6, ("h", "q"), [5, 1], 1)].iter()));
        assert_eq!(shown(&announced.merge(&own)), "2:a..h@2 6:h..q@1 4:q..z@3");
    }
}
