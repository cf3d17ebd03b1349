//! What this node announces of itself ([`crate::facts`]), and what it knows of the others.
//!
//! Nodes may ask for different numbers of copies, as they do while an operator changes it. The
//! highest one counts: with its own, each leader would undo what the last one did.
//!
//! A node is drained until it starts again: then its address has a later time.

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::FIRST_GROUP;
use raft::{Config, Ticks};

use super::disks::STALLED_MS;
use super::{Placement, SILENT_MS, sorted};
use crate::addresses::{Addresses, NodeId};
use crate::explain::names;
use crate::facts::{Complaint, Facts};
use crate::leaders::Handicap;
use crate::plan::{BUSY, Candidate, Room};
use crate::usage::{ShardUsage, Usage};

/// Time for which the copies count that a silent node has asked for: enough for a restart. Nodes
/// that start later never hear of them, and would undo what the others do.
const ASKS_MS: u64 = 15_000;

/// Time in which an operator's request finds the next leader, and that one hears all nodes.
const STEP_BACK_MS: u64 = 10_000;

/// A quota is assumed once so many checks have found a node full while its volume had room. Its
/// room is scarce from then on, or it would get back each shard that it gives away.
const WRONG_ROOMS_MAX: u8 = 3;

impl Placement {
    /// Returns true if the program of a node carries plans out.
    pub(crate) fn knows_plans(&self, node: NodeId) -> bool {
        self.facts_of(node).is_some()
    }

    /// Returns true if a node is to have neither votes nor leaderships.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.facts.drained.contains_key(&node)
    }

    /// Returns true if all nodes that answer know that one is drained, and have told of their
    /// shards since. Until then one of them may still give it a vote.
    pub fn is_drain_known(&self, node: NodeId) -> bool {
        self.known_drains.get(&node) == self.facts.drained.get(&node)
    }

    /// Returns for how many milliseconds a node has announced nothing, nor was `seen` otherwise, if
    /// that is too long. One that has just joined does not know yet whom to tell.
    pub fn silent_ms(&self, node: NodeId, seen: Option<Ticks>, now: Ticks) -> Option<u64> {
        let since = self.heard.get(&node).map(|heard| heard.at).max(seen)?;
        let silent_ms = now.0.saturating_sub(since.0) / self.ticks_per_ms;
        (silent_ms >= SILENT_MS).then_some(silent_ms)
    }

    /// Returns the zone of a node; empty if it has told none.
    pub fn zone_of(&self, node: NodeId) -> &str {
        self.facts_of(node).map_or("", |facts| &facts.zone)
    }

    /// Returns how many copies a group should have that has so many `now`. It gets fewer only once
    /// each node that answers has told how many it asks for.
    pub fn copies_for(&self, now: usize) -> usize {
        let mut nodes = self.layout.nodes.values().filter(|node| node.is_up);
        let have_told = nodes.clone().count() > 1 && nodes.all(|node| node.has_told);
        if have_told { self.layout.copies } else { self.layout.copies.max(now) }
    }

    /// Sets the names and values of the settings that all nodes should have alike.
    pub fn set_settings(&mut self, settings: &[(&str, String)]) {
        let lines = settings.iter().map(|(name, value)| [name, " ", value, "\n"].concat());
        self.facts.settings = lines.collect();
        // An announcement without a usage ends before the settings and the flags.
        self.facts.usage.get_or_insert_default();
        self.is_new = true;
    }

    /// Says in which settings the nodes differ, one sentence for each.
    pub fn disagreements(&self) -> Vec<String> {
        let mut all: BTreeMap<&str, BTreeMap<String, Vec<NodeId>>> = BTreeMap::new();
        for node in self.layout.nodes.keys() {
            let Some(Facts { copies, settings, .. }) = self.facts_of(*node) else { continue };
            let others = settings.lines().filter_map(|line| line.split_once(' '));
            let copies = (*copies > 0).then(|| ("replicas", copies.to_string()));
            for (name, value) in others.map(|(name, value)| (name, value.into())).chain(copies) {
                all.entry(name).or_default().entry(value).or_default().push(*node);
            }
        }
        let said = all.into_iter().filter(|(_, values)| values.len() > 1).map(|(name, values)| {
            let values = values.iter().map(|(value, nodes)| format!("{value} at {}", names(nodes)));
            let values = values.collect::<Vec<_>>().join("; ");
            format!("--{name} is {values}: start all nodes with the same")
        });
        let has_none = |node: &&NodeId| self.facts_of(**node).is_some_and(|it| it.zone.is_empty());
        let without: Vec<_> = self.layout.nodes.keys().filter(has_none).copied().collect();
        let has_zones = self.layout.nodes.values().any(|node| !node.zone.is_empty());
        let zones = (has_zones && !without.is_empty() && !self.layout.is_everywhere()).then(|| {
            format!(
                "--zone is missing at {}: copies move to other zones only once each node has one",
                names(&without)
            )
        });
        said.chain(zones).collect()
    }

    /// Returns what speaks most against a node as a leader.
    pub fn handicap(&self, node: NodeId) -> Handicap {
        match self.slow_disk_ms(node) {
            _ if self.cannot_lead(node) => Handicap::Unable,
            Some(STALLED_MS) => Handicap::Unable,
            _ if self.is_slow(node) => Handicap::Slow,
            _ if self.distant.contains(&node) => Handicap::Distant,
            _ => Handicap::None,
        }
    }

    /// Returns true if something is wrong with a node, so that others are to lead its shards.
    pub fn is_unfit(&self, node: NodeId) -> bool {
        self.handicap(node) >= Handicap::Slow
    }

    /// Returns true if a node can lead, but much worse than most.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.slow_disk_ms(node).is_some()
            || self.is_unsteady(node)
            || self.is_at_broken_link(node)
            || self.failure_of(node).is_some()
    }

    /// Returns the failure because of which others lead the shards of a node.
    pub fn failure_of(&self, node: NodeId) -> Option<&str> {
        let unfit = self.complaint_of(node).filter(|it| it.is_unfit)?;
        // An older program would give the shards back, again and again.
        let do_all_know = self.told().all(|(_, it)| it.knows_complaints || it.usage.is_none());
        do_all_know.then_some(&unfit.what)
    }

    /// Returns true if a node is not even better than no leader.
    pub(crate) fn cannot_lead(&self, node: NodeId) -> bool {
        // Whether this node is cut off for long enough to give its own away, the caller knows.
        let is_unfit = |facts: &Facts| {
            facts.is_damaged || facts.hands_over || facts.is_cut_off && node != self.own
        };
        self.is_drained(node) || self.facts_of(node).is_some_and(is_unfit)
    }

    /// Records that this node is about to stop, so that the others give it no shards to lead.
    pub fn set_stopping(&mut self) {
        (self.is_stopping, self.is_new) = (true, true);
        self.look_at_handover();
    }

    /// Sets whether this node turns clients away, so that others lead its shards meanwhile.
    pub fn set_closed(&mut self, is_closed: bool) {
        self.is_closed = is_closed;
        self.look_at_handover();
    }

    /// Has others lead for some seconds, in which one of them can drain this node. One that is less
    /// fit would give the first shard back at once.
    pub fn step_back(&mut self, now: Ticks) {
        self.steps_back_until = Some(now.after(self.ticks(STEP_BACK_MS)));
        self.look_at_handover();
    }

    fn look_at_handover(&mut self) {
        let hands_over = self.is_closed || self.is_stopping || self.steps_back_until.is_some();
        self.is_new |= std::mem::replace(&mut self.facts.hands_over, hands_over) != hands_over;
    }

    /// Sets whether this node gets no time, so that the others give it no shards to lead.
    pub(crate) fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_new |= std::mem::replace(&mut self.facts.is_cut_off, is_cut_off) != is_cut_off;
    }

    /// Sets whether the disk of this node has no room for more commits.
    pub fn set_full(&mut self, is_full: bool) {
        self.is_new |= std::mem::replace(&mut self.facts.is_full, is_full) != is_full;
    }

    /// Sets whether only its memory is full, which says nothing about its volume.
    pub(crate) fn set_memory_full(&mut self, is_full: bool) {
        self.has_full_memory = is_full;
    }

    /// Returns true if a node has said that last.
    pub fn is_full(&self, node: NodeId) -> bool {
        self.facts_of(node).is_some_and(|facts| facts.is_full)
    }

    /// Sets what keeps failing at this node.
    pub fn set_complaint(&mut self, complaint: Option<Complaint>) {
        let is_unfit = |it: &Option<Complaint>| it.as_ref().is_some_and(|it| it.is_unfit);
        self.is_new |= is_unfit(&self.facts.complaint) != is_unfit(&complaint);
        self.facts.complaint = complaint;
    }

    /// Returns what keeps failing at a node, as it has last announced.
    pub fn complaint_of(&self, node: NodeId) -> Option<&Complaint> {
        self.facts_of(node)?.complaint.as_ref()
    }

    /// Sets whether this node has a damaged file. Its copies stay.
    pub fn set_damaged(&mut self, is_damaged: bool) {
        self.is_new |= std::mem::replace(&mut self.facts.is_damaged, is_damaged) != is_damaged;
    }

    /// Sets whether the disk of this node has room for more data, as its volume says.
    pub fn set_room(&mut self, room: Room) {
        let is_wrong = self.facts.is_full && !self.has_full_memory && room == Room::Enough;
        self.wrong_rooms = self.wrong_rooms.saturating_add(is_wrong.into());
        let has_quota = self.wrong_rooms >= WRONG_ROOMS_MAX;
        self.facts.room = if has_quota { room.max(Room::Scarce) } else { room };
    }

    /// Sets what this node has measured.
    pub fn set_usage(&mut self, usage: Usage, now: Ticks) {
        self.busy_since = (usage.processors >= BUSY).then(|| self.busy_since.unwrap_or(now));
        self.has_new_usage |= differs(self.facts.usage.as_ref(), Some(&usage));
        self.facts.usage = Some(usage);
    }

    /// Returns the last measures of the shards; of the first one only if this node leads it.
    pub fn shard_usage(&self) -> BTreeMap<u64, ShardUsage> {
        let first = self.facts.usage.as_ref().and_then(|it| it.shards.get_key_value(&FIRST_GROUP));
        let others = self.layout.shards.iter();
        let others = others.filter_map(|(group, shard)| Some((group, shard.usage.as_ref()?)));
        first.into_iter().chain(others).map(|(group, usage)| (*group, usage.clone())).collect()
    }

    /// Has a node be emptied until it starts again.
    pub fn drain(&mut self, node: NodeId, addresses: &Addresses) {
        let started = addresses.of(node).map_or(0, |place| place.since_ms);
        self.is_new |= self.facts.drained.insert(node, started) != Some(started);
    }

    /// Takes a message of another node.
    pub(crate) fn hear(&mut self, from: NodeId, bytes: &[u8], now: Ticks) {
        let silent_ticks = self.ticks(SILENT_MS);
        let heard = self.heard.entry(from).or_default();
        if heard.at.after(silent_ticks) <= now {
            // Its new ones may come with a later message.
            heard.facts.iter_mut().for_each(|facts| facts.plans.clear());
        }
        heard.at = now;
        // Of a message that is cut short, nothing is used: another one follows.
        if let Some(mut facts) = Facts::decode(bytes) {
            // A node that has just started again has not told yet.
            if facts.usage.is_none() {
                facts.copies = heard.facts.as_ref().map_or(0, |old| old.copies);
            }
            facts.distance_ms = facts.distance_ms.or_else(|| heard.facts.as_ref()?.distance_ms);
            // An order may be for a shard that this node leads.
            let is_other = |old: &Facts| old.plans != facts.plans || old.drained != facts.drained;
            self.is_stale |= heard.facts.as_ref().is_none_or(is_other);
            let before = heard.facts.as_ref().and_then(|old| old.usage.as_ref());
            self.has_new_usage |= differs(before, facts.usage.as_ref());
            heard.facts = Some(facts);
        }
    }

    /// Returns the message for all other nodes.
    pub(crate) fn encode(&self) -> Bytes {
        self.facts.encode()
    }

    pub(super) fn facts_of(&self, node: NodeId) -> Option<&Facts> {
        if node == self.own { Some(&self.facts) } else { self.heard.get(&node)?.facts.as_ref() }
    }

    /// Returns what the nodes that answer have announced, with this one.
    pub(super) fn told(&self) -> impl Iterator<Item = (NodeId, &Facts)> {
        let up = self.layout.nodes.iter().filter(|(_, node)| node.is_up);
        up.filter_map(|(node, _)| Some((*node, self.facts_of(*node)?)))
    }

    pub(super) fn look_at_nodes(&mut self, first: &Config, addresses: &Addresses, now: Ticks) {
        self.steps_back_until.take_if(|until| *until <= now);
        self.look_at_handover();
        let drained = self.facts.drained.clone();
        let heard = self.heard.values().filter_map(|heard| heard.facts.as_ref());
        for (node, started) in heard.flat_map(|facts| &facts.drained) {
            let known = self.facts.drained.entry(*node).or_default();
            *known = (*known).max(*started);
        }
        let is_same = |node: &NodeId, started: &mut u64| {
            addresses.of(*node).is_some_and(|place| place.since_ms <= *started)
        };
        self.facts.drained.retain(is_same);
        self.is_new |= self.facts.drained != drained;
        let nodes = sorted(&first.members()).into_iter().map(|node| {
            let (heard, facts) = (self.heard.get(&node), self.facts_of(node));
            let usage = facts.and_then(|facts| facts.usage.as_ref());
            let answers = heard.is_some_and(|heard| heard.at.after(self.ticks(SILENT_MS)) > now);
            let candidate = Candidate {
                zone: facts.map(|facts| facts.zone.clone()).unwrap_or_default(),
                is_up: node == self.own || answers,
                is_drained: self.is_drained(node),
                is_damaged: facts.is_some_and(|facts| facts.is_damaged),
                is_unfit: facts.is_some_and(|facts| facts.is_cut_off),
                hangs: self.hangs(node, now),
                room: facts
                    .map_or(Room::Enough, |it| if it.is_full { Room::Full } else { it.room }),
                capacity_bytes: usage.map_or(0, |usage| usage.capacity_bytes),
                cores: usage.map_or(0, |usage| usage.cores),
                has_told: usage.is_some(),
                // A node that has not measured yet announces no cores.
                processors: usage.filter(|usage| usage.cores > 0).map(|usage| usage.processors),
            };
            (node, candidate)
        });
        self.layout.nodes = nodes.collect();
        let mut known = self.facts.drained.clone();
        known.retain(|node, at| self.told().all(|(_, it)| it.drained.get(node) == Some(at)));
        self.known_drains = known;
        self.look_at_disks(now);
        self.look_at_links(NodeId(first.highest_id.0), now);
        // An older program would give such nodes their shards back, again and again.
        if self.told().all(|(_, facts)| facts.judges_links || facts.usage.is_none()) {
            self.count_witnesses();
            self.look_at_distances();
        } else {
            (self.unsteady, self.distant) = Default::default();
        }
        let unfit =
            self.layout.nodes.keys().copied().filter(|it| self.handicap(*it) > Handicap::None);
        for node in Vec::from_iter(unfit) {
            self.layout.nodes.entry(node).and_modify(|node| node.is_unfit = true);
        }
        self.heard.retain(|node, _| self.layout.nodes.contains_key(node));
        let asks_ticks = self.ticks(ASKS_MS);
        for (node, heard) in &mut self.heard {
            // One behind a broken link still runs.
            if heard.at.after(asks_ticks) <= now && self.layout.reaches(self.own, &[*node]) {
                heard.facts.iter_mut().for_each(|facts| facts.copies = 0);
            }
        }
        let asked = self.heard.values().flat_map(|heard| &heard.facts).map(|facts| facts.copies);
        self.layout.copies = asked.fold(self.facts.copies, u8::max).into();
    }
}

/// Returns true if two measures of a node differ in those of its shards.
fn differs(before: Option<&Usage>, now: Option<&Usage>) -> bool {
    before.map(|usage| &usage.shards) != now.map(|usage| &usage.shards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_unfit_while_it_is_closed_and_for_good_once_it_stops() {
        let mut placement = Placement::new(NodeId(1), "", 3, 1);
        let set = |placement: &mut Placement, is_closed| {
            placement.set_closed(is_closed);
            (placement.is_unfit(NodeId(1)), placement.take_news())
        };
        let seen = [false, true, true, false].map(|is_closed| set(&mut placement, is_closed));
        assert_eq!(seen, [(false, false), (true, true), (true, false), (false, true)]);
        placement.set_stopping();
        assert_eq!(set(&mut placement, false), (true, true));
    }

    #[test]
    fn a_node_that_is_often_full_on_a_volume_with_room_gets_no_more_shards() {
        let mut placement = Placement::new(NodeId(1), "", 3, 1);
        for room in [Room::Enough, Room::Enough, Room::Scarce] {
            placement.set_full(true);
            placement.set_room(Room::Enough);
            placement.set_full(false);
            placement.set_room(Room::Enough);
            assert_eq!(placement.facts.room, room);
        }
    }

    #[test]
    fn a_node_that_steps_back_and_is_not_drained_leads_again_after_some_seconds() {
        let mut placement = Placement::new(NodeId(1), "", 3, 1);
        placement.step_back(Ticks(1));
        let seen = [1, STEP_BACK_MS, STEP_BACK_MS + 1].map(|now| {
            placement.set_closed(false);
            placement.look_at_nodes(&Config::new(&[1], &[]), &Addresses::default(), Ticks(now));
            (placement.cannot_lead(NodeId(1)), placement.take_news())
        });
        assert_eq!(seen, [(true, true), (true, false), (false, true)]);
    }

    /// For five seconds the others used up its reserve, and gave it shards while it stopped.
    #[test]
    fn a_node_tells_of_itself_before_it_has_measured() {
        let mut placement = Placement::new(NodeId(1), "", 5, 1);
        placement.set_settings(&[]);
        placement.set_full(true);
        placement.set_stopping();
        let told = Facts::decode(&placement.encode()).unwrap();
        assert_eq!((told.is_full, told.hands_over, told.copies), (true, true, 5));
        // It would be taken for an empty one, and get shards.
        placement.look_at_nodes(&Config::new(&[1], &[]), &Addresses::default(), Ticks(1));
        assert_eq!(placement.layout.nodes[&NodeId(1)].processors, None);
    }

    /// It got no copies until its next start.
    #[test]
    fn full_memory_is_not_taken_for_a_quota() {
        for (has_full_memory, room) in [(true, Room::Enough), (false, Room::Scarce)] {
            let mut placement = Placement::new(NodeId(1), "", 3, 1);
            placement.set_full(true);
            placement.set_memory_full(has_full_memory);
            (0..WRONG_ROOMS_MAX).for_each(|_| placement.set_room(Room::Enough));
            assert_eq!(placement.facts.room, room);
        }
    }

    /// An empty node was said to be free to stop, and got a vote a moment later.
    #[test]
    fn a_drain_is_known_once_each_node_that_answers_has_repeated_it() {
        let mut addresses = Addresses::default();
        addresses.learn(NodeId(3), crate::Place { address: "c:1".into(), since_ms: 9 });
        let mut first = crate::moves::tests::first_of(3, |_| {});
        let (mut second, all) = (Placement::new(NodeId(2), "", 3, 1), Config::new(&[1, 2, 3], &[]));
        first.drain(NodeId(3), &addresses);
        assert!(!first.is_drain_known(NodeId(3)));
        second.hear(NodeId(1), &first.encode(), Ticks(1));
        second.look_at_nodes(&all, &addresses, Ticks(1));
        assert!(second.take_news());
        first.hear(NodeId(2), &second.encode(), Ticks(2));
        let seen = [2, SILENT_MS].map(|now| {
            first.look_at_nodes(&all, &addresses, Ticks(now));
            first.is_drain_known(NodeId(3))
        });
        assert_eq!(seen, [false, true], "the third one says nothing");
    }

    /// Shards went from three copies to five and back with each change of their leaders.
    #[test]
    fn the_copies_that_a_node_has_asked_for_count_no_more_once_it_stays_away() {
        let mut first =
            crate::moves::tests::first_of(2, |it| it.facts.copies = 1 + 2 * it.own.0 as u8);
        let copies = [ASKS_MS - 1, ASKS_MS].map(|now| {
            first.look_at_nodes(&Config::new(&[1, 2], &[]), &Addresses::default(), Ticks(now));
            first.layout.copies
        });
        assert_eq!(copies, [5, 3]);
        first.hear(NodeId(2), &Placement::new(NodeId(2), "", 3, 1).encode(), Ticks(ASKS_MS));
        first.look_at_nodes(&Config::new(&[1, 2], &[]), &Addresses::default(), Ticks(ASKS_MS));
        assert_eq!(first.layout.copies, 3, "it has started again, and not told yet");
    }

    #[test]
    fn the_highest_number_of_copies_counts() {
        let mut nodes = [3, 3, 5].map(|copies| Placement::new(NodeId(0), "", copies, 1));
        (1..).zip(&mut nodes).for_each(|(id, node)| node.own = NodeId(id));
        let first = |nodes: &mut [Placement; 3]| {
            for from in [1, 2] {
                let bytes = nodes[from].encode();
                nodes[0].hear(NodeId(from as u64 + 1), &bytes, Ticks(1));
            }
            nodes[0].look_at_nodes(&Config::new(&[1, 2, 3], &[]), &Addresses::default(), Ticks(1));
            ([3, 5].map(|now| nodes[0].copies_for(now)), nodes[0].disagreements().join("|"))
        };
        assert_eq!(first(&mut nodes), ([3, 5], String::new()), "the others have not told");
        nodes.iter_mut().for_each(|node| node.set_usage(Usage::default(), Ticks(1)));
        let (copies, said) = first(&mut nodes);
        assert!(said.starts_with("--replicas is 3 at nodes 1 and 2; 5 at node 3:"), "{said}");
        assert_eq!(copies, [5, 5]);
        nodes[2] = Placement::new(NodeId(3), "", 3, 1);
        assert_eq!(first(&mut nodes).0, [5, 5], "it has just started again");
        nodes[2].set_usage(Usage::default(), Ticks(1));
        assert_eq!(first(&mut nodes), ([3, 3], String::new()));
        nodes[0].set_settings(&[("backup", "not set".into()), ("retention", "1h".into())]);
        nodes[1].set_settings(&[("backup", "set".into()), ("retention", "1h".into())]);
        let said = "--backup is not set at node 1; set at node 2: start all nodes with the same";
        assert_eq!(first(&mut nodes).1, said);
    }
}
