//! What each node announces to all others every second, for the placement of shards.
//!
//! # Format
//! A list in a message for the group [`crate::announced::ANNOUNCED`], with another first byte than
//! that of the shards, so that programs without it ignore it. Numbers are varints, and so are
//! nodes. What later versions add stands at the end.
//!
//! ```text
//!   | 2 | zone | room | drained: count | node | started | … | plans: count | plan | … | usage
//!   | is damaged | hands over | copies | settings | is cut off | is full | write ms
//!   | judges links | unsteady: count | node | … | distance ms | chosen: term, 0 for none | node
//!   | unheard: count | node | … | newest member | has a broken link
//!   | begun orders: count | group | its newest replica then | … | released: count | group | …
//!   | complaint: a text, empty for none | is unfit
//!   plan   | group | reason | voters: count | node | … | next voters: count | node | …
//!   usage  crate::usage; left out with what follows until the node has its settings, and then
//!          all zero until it has measured
//!   flags  a byte each, 1 or 0; nothing means 0
//!   copies a byte: how many of each shard the node asks for
//!   settings  a text with a line for each: its name, a space, its value
//!   write ms  one more than a write to its disk takes; 0 or nothing: unknown
//!   distance ms  the same for a round trip
//! ```

use std::collections::{BTreeMap, BTreeSet};

use base::codec::{Reader, Truncated, put_bytes, put_varint};
use bytes::Bytes;
use raft::ReplicaId;

use crate::addresses::NodeId;
use crate::plan::{Plan, Reason, Room};
use crate::usage::Usage;

/// The first byte of these messages.
const FORMAT: u8 = 2;

/// What a node announces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) zone: String,
    pub(crate) room: Room,
    /// When each drained node had started.
    pub(crate) drained: BTreeMap<NodeId, u64>,
    pub(crate) plans: BTreeMap<u64, Plan>,
    pub(crate) usage: Option<Usage>,
    pub(crate) is_damaged: bool,
    /// It hands its shards over: it is about to end or to be drained, or turns clients away.
    pub(crate) hands_over: bool,
    /// How many copies of each shard it asks for; 0 if it has not told.
    pub(crate) copies: u8,
    /// The other settings that all nodes should have alike, as they are encoded.
    pub(crate) settings: String,
    /// It does not reach the leader of the first shard, and so gets no time.
    pub(crate) is_cut_off: bool,
    /// Its disk has no room for more commits.
    pub(crate) is_full: bool,
    /// How long a write to its disk takes; `None` if it has not told.
    pub(crate) write_ms: Option<u64>,
    /// Its program knows of unsteady and distant nodes.
    pub(crate) judges_links: bool,
    /// The nodes that it hears much less steadily than most.
    pub(crate) unsteady: Vec<NodeId>,
    /// The round trip to the nodes that its commits wait for.
    pub(crate) distance_ms: Option<u64>,
    /// A term of the first shard, and the leader that an operator has chosen for it.
    pub(crate) chosen: Option<(u64, NodeId)>,
    /// None if it has not told.
    pub(crate) links: Option<LinkFacts>,
    /// The shards that an operator has just released.
    pub(crate) released: BTreeSet<u64>,
    /// Its program has the field below.
    pub(crate) knows_complaints: bool,
    pub(crate) complaint: Option<Complaint>,
}

/// What keeps failing at a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Complaint {
    /// The error.
    pub what: String,
    /// Whether other nodes should lead its shards.
    pub is_unfit: bool,
}

/// What a node announces of its links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkFacts {
    /// The members that it has not heard for seconds, or that do not know the newest one.
    pub(crate) unheard: Vec<NodeId>,
    /// The highest number that a member has got, as far as it knows.
    pub(crate) newest: NodeId,
    /// It is at a broken link, and wants others to lead.
    pub(crate) is_end: bool,
}

impl Reason {
    const ALL: [Reason; 8] = [
        Reason::First,
        Reason::Missing,
        Reason::Drained,
        Reason::Zone,
        Reason::Load,
        Reason::Order,
        Reason::Room,
        Reason::Processors,
    ];
}

impl Facts {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        put_bytes(&mut out, self.zone.as_bytes());
        put_varint(&mut out, self.room as u64);
        put_varint(&mut out, self.drained.len() as u64);
        for (node, started) in &self.drained {
            put_varint(&mut out, node.0);
            put_varint(&mut out, *started);
        }
        put_varint(&mut out, self.plans.len() as u64);
        for (group, Plan { was, nodes, why, .. }) in &self.plans {
            put_varint(&mut out, *group);
            let why = Reason::ALL.iter().position(|reason| reason == why);
            put_varint(&mut out, why.unwrap_or_default() as u64);
            put_nodes(&mut out, was);
            put_nodes(&mut out, nodes);
        }
        if let Some(usage) = &self.usage {
            usage.encode(&mut out);
            out.extend([self.is_damaged.into(), self.hands_over.into(), self.copies]);
            put_bytes(&mut out, self.settings.as_bytes());
            out.extend([self.is_cut_off, self.is_full].map(u8::from));
            put_varint(&mut out, self.write_ms.map_or(0, |ms| ms + 1));
            out.push(self.judges_links.into());
            put_nodes(&mut out, &self.unsteady);
            put_varint(&mut out, self.distance_ms.map_or(0, |ms| ms.saturating_add(1)));
            let (term, node) = self.chosen.unwrap_or((0, NodeId(0)));
            put_varint(&mut out, term);
            put_varint(&mut out, node.0);
            if let Some(links) = &self.links {
                put_nodes(&mut out, &links.unheard);
                put_varint(&mut out, links.newest.0);
                out.push(links.is_end.into());
                let begun =
                    self.plans.iter().filter_map(|(group, it)| Some([*group, it.newest?.0]));
                put_varint(&mut out, begun.clone().count() as u64);
                begun.flatten().for_each(|number| put_varint(&mut out, number));
                put_varint(&mut out, self.released.len() as u64);
                self.released.iter().for_each(|group| put_varint(&mut out, *group));
                if self.knows_complaints {
                    let complaint = self.complaint.as_ref();
                    put_bytes(&mut out, complaint.map_or("", |it| &it.what).as_bytes());
                    out.push(complaint.is_some_and(|it| it.is_unfit).into());
                }
            }
        }
        Bytes::from(out)
    }

    /// Returns `None` for another message, and for one that is cut short.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Facts> {
        Facts::read(&mut Reader::new(bytes.strip_prefix(&[FORMAT])?)).ok()
    }

    fn read(reader: &mut Reader<'_>) -> Result<Facts, Truncated> {
        let zone = String::from_utf8_lossy(reader.bytes()?).into_owned();
        let room = match reader.varint()? {
            0 => Room::Enough,
            1 => Room::Scarce,
            _ => Room::Little,
        };
        let (mut drained, mut plans) = (BTreeMap::new(), BTreeMap::new());
        for _ in 0..reader.varint()? {
            drained.insert(NodeId(reader.varint()?), reader.varint()?);
        }
        for _ in 0..reader.varint()? {
            let (group, why) = (reader.varint()?, reader.varint()?);
            let (was, nodes) = (read_nodes(reader)?, read_nodes(reader)?);
            // A reason of a newer program: the shard moves all the same.
            let why = Reason::ALL.get(why as usize).copied().unwrap_or(Reason::Load);
            plans.insert(group, Plan { was, nodes, why, newest: None });
        }
        let usage = (!reader.rest().is_empty()).then(|| Usage::decode(reader)).transpose()?;
        let mut facts = Facts { zone, room, drained, plans, usage, ..Facts::default() };
        // The message of an older program ends somewhere within.
        let _ = facts.read_additions(reader);
        Ok(facts)
    }

    fn read_additions(&mut self, reader: &mut Reader<'_>) -> Result<(), Truncated> {
        self.is_damaged = reader.u8()? == 1;
        self.hands_over = reader.u8()? == 1;
        self.copies = reader.u8()?;
        self.settings = String::from_utf8_lossy(reader.bytes()?).into_owned();
        self.is_cut_off = reader.u8()? == 1;
        self.is_full = reader.u8()? == 1;
        self.write_ms = reader.varint()?.checked_sub(1);
        self.judges_links = reader.u8()? == 1;
        self.unsteady = read_nodes(reader)?;
        self.distance_ms = reader.varint()?.checked_sub(1);
        self.chosen = Some((reader.varint()?, NodeId(reader.varint()?))).filter(|it| it.0 > 0);
        let (unheard, newest) = (read_nodes(reader)?, NodeId(reader.varint()?));
        self.links = Some(LinkFacts { unheard, newest, is_end: reader.u8()? == 1 });
        for _ in 0..reader.varint()? {
            let (group, newest) = (reader.varint()?, ReplicaId(reader.varint()?));
            self.plans.entry(group).and_modify(|plan| plan.newest = Some(newest));
        }
        self.released = (0..reader.varint()?).map(|_| reader.varint()).collect::<Result<_, _>>()?;
        let what = String::from_utf8_lossy(reader.bytes()?).into_owned();
        let complaint = Complaint { what, is_unfit: reader.u8()? == 1 };
        self.complaint = Some(complaint).filter(|it| !it.what.is_empty());
        self.knows_complaints = true;
        Ok(())
    }
}

fn put_nodes(out: &mut Vec<u8>, nodes: &[NodeId]) {
    put_varint(out, nodes.len() as u64);
    nodes.iter().for_each(|node| put_varint(out, node.0));
}

fn read_nodes(reader: &mut Reader<'_>) -> Result<Vec<NodeId>, Truncated> {
    (0..reader.varint()?).map(|_| reader.varint().map(NodeId)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::ShardUsage;

    #[test]
    fn announcements_survive_the_way_and_no_cut_does() {
        let ids = |nodes: [u64; 3]| nodes.map(NodeId).to_vec();
        let plan =
            Plan { was: ids([1, 2, 3]), nodes: ids([2, 3, 700]), why: Reason::Order, newest: None };
        let drained = BTreeMap::from([(NodeId(1), 1 << 40)]);
        let (zone, plans) = ("a".to_string(), BTreeMap::from([(900, plan)]));
        let older = Facts { zone, room: Room::Scarce, drained, plans, ..Facts::default() };
        let hot_key = "events/a".into();
        let shard = ShardUsage { bytes: 1 << 33, calls_per_s: 900, processors: 70_000, hot_key };
        let shards = BTreeMap::from([(900, shard)]);
        let usage = Some(Usage { capacity_bytes: 1 << 42, cores: 8, processors: 300_000, shards });
        let measured = Facts { usage, ..older.clone() };
        let counted = Facts { copies: 5, ..measured.clone() };
        let facts = Facts { settings: "retention 1h\n".into(), ..counted.clone() };
        let bytes = facts.encode();
        assert_eq!(Facts::decode(&bytes), Some(facts.clone()));
        let mut cut: Vec<_> =
            (0..bytes.len()).filter_map(|len| Facts::decode(&bytes[..len])).collect();
        cut.dedup();
        assert_eq!(
            cut,
            [older, measured, counted, facts.clone()],
            "only where the message of an older program ends"
        );
        let damaged = Facts { is_damaged: true, ..facts.clone() };
        assert_eq!(Facts::decode(&damaged.encode()), Some(damaged));
        let cut_off = Facts { is_cut_off: true, ..facts.clone() };
        assert_eq!(Facts::decode(&cut_off.encode()), Some(cut_off));
        let full = Facts { is_full: true, write_ms: Some(700), ..facts.clone() };
        assert_eq!(Facts::decode(&full.encode()), Some(full));
        let stopping = Facts { hands_over: true, ..facts.clone() };
        assert_eq!(Facts::decode(&stopping.encode()), Some(stopping));
        let links =
            Some(LinkFacts { unheard: ids([1, 2, 700]), newest: NodeId(900), is_end: true });
        let mut whole = Facts { links, released: [3, 900].into(), ..facts };
        whole.plans.entry(900).and_modify(|plan| plan.newest = Some(ReplicaId(3 << 32 | 2)));
        assert_eq!(Facts::decode(&[&whole.encode()[..], b"more"].concat()), Some(whole.clone()));
        whole.knows_complaints = true;
        whole.complaint = Some(Complaint { what: "cannot read".into(), is_unfit: true });
        assert_eq!(Facts::decode(&whole.encode()), Some(whole));
    }
}
