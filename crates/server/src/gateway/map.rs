//! Which shard has a key.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use base::{KeyRange, KeyspaceId};
use bytes::Bytes;
use holm::Error;
use protocol::THROUGH;
use protocol::error::to_status;
use protocol::v1::LedShard;
use tonic::Response;

use super::{Led, OwnCopy};
use crate::route::{Leader, no_leader};
use crate::service::{Answered, Place};

/// A shard and the way to it.
pub(crate) struct Shard {
    pub(crate) place: Place,
    /// The engine's keys of its data.
    pub(crate) keys: KeyRange,
    /// The number of the node that leads it; 0 if none is known.
    pub(crate) leader: u64,
    /// The numbers of the nodes that have it, as far as its leader has told.
    pub(crate) nodes: Vec<u64>,
    pub(crate) at: At,
    /// This node's copy, if another one leads.
    pub(crate) copy: Option<Arc<OwnCopy>>,
}

impl Shard {
    /// Returns the way to its leader, if that is another node.
    pub(super) fn way(&self) -> Option<&Arc<Leader>> {
        match &self.at {
            At::There(leader) => Some(leader),
            At::Here(_) | At::Nowhere => None,
        }
    }

    /// Says in an answer where calls about this shard are better sent, if another node leads it.
    pub(super) fn tell_leader<A>(&self, answer: &mut Response<A>) {
        if let At::There(leader) = &self.at {
            answer.extensions_mut().insert(LedShard {
                start: self.keys.start.clone(),
                end: self.keys.end.clone(),
                leader: leader.address().to_string(),
            });
        }
    }
}

/// The leader of a shard.
pub(crate) enum At {
    /// This node.
    Here(Arc<Led>),
    /// Another node.
    There(Arc<Leader>),
    /// There is none now, or none that can be reached.
    Nowhere,
}

/// Shards in the order of their keys. There may be gaps, while this node still lacks a replica.
pub(super) struct Map {
    shards: Vec<Shard>,
    /// The positions of the shards that do not begin where the one before ends.
    after_gaps: Vec<usize>,
    /// The position of each by its number, once it is needed.
    positions: OnceLock<HashMap<u64, usize>>,
    other_leaders: OnceLock<Vec<Arc<Leader>>>,
}

impl Map {
    pub(super) fn new(mut shards: Vec<Shard>) -> Map {
        shards.sort_by(|a, b| a.keys.start.cmp(&b.keys.start));
        let is_after_gap =
            |at: &usize| shards[at - 1].keys.end.as_ref() != Some(&shards[*at].keys.start);
        let after_gaps = (1..shards.len()).filter(is_after_gap).collect();
        Map { shards, after_gaps, positions: OnceLock::new(), other_leaders: OnceLock::new() }
    }

    /// Returns the position of the shard with a number.
    pub(super) fn position(&self, shard: u64) -> Option<usize> {
        let all = || self.shards.iter().map(|shard| shard.place.shard).zip(0..).collect();
        self.positions.get_or_init(all).get(&shard).copied()
    }

    /// Returns the other nodes that lead shards.
    pub(super) fn other_leaders(&self) -> &[Arc<Leader>] {
        self.other_leaders.get_or_init(|| {
            let mut leaders = BTreeMap::new();
            for shard in &self.shards {
                if let At::There(leader) = &shard.at {
                    leaders.entry(shard.leader).or_insert_with(|| leader.clone());
                }
            }
            leaders.into_values().collect()
        })
    }

    /// Refuses a call for a shard whose leader does not answer this node, and names a node that may
    /// reach it. The first leader does, or the other gives its shards away.
    pub(super) fn check_way(&self, shard: &Shard) -> Answered<()> {
        let Some(lost) = shard.way().filter(|leader| leader.is_lost()) else { return Ok(()) };
        let better = self.first()?.way().and_then(|first| {
            std::iter::once(first).chain(self.other_leaders()).find(|it| !it.is_lost())
        });
        // It may be gone, too, and no call would find that out.
        better.into_iter().for_each(Leader::doubt);
        let why = lost.refusal(better.map(Arc::as_ref));
        Err(no_leader(format!("shard {}: {why}", shard.place.shard)))
    }

    /// Refuses a call if this node has a broken link and knows no leader of the shard: one may have
    /// been elected behind that link. The refusal names the leader of the first shard as a detour.
    pub(super) fn check_is_led(
        &self,
        shard: &Shard,
        has_broken_link: impl FnOnce() -> bool,
    ) -> Answered<()> {
        let first = || self.shards.first()?.way().filter(|first| !first.is_lost());
        if let At::Nowhere = shard.at
            && let Some(first) = first()
            && has_broken_link()
        {
            let (shard, through) = (shard.place.shard, first.address());
            let why = format!("this node has a broken link, and knows no leader of shard {shard}");
            return Err(no_leader(format!("{why} (see `holm cluster`){THROUGH}{through}")));
        }
        Ok(())
    }

    /// As [`Map::check_way`] for a commit in several shards. It checks the first shard, too, which
    /// tells the time.
    pub(super) fn check_ways(&self, shards: &[&Shard]) -> Answered<()> {
        shards.iter().copied().chain(self.shards.first()).try_for_each(|it| self.check_way(it))
    }

    /// Has it found out whether the leaders of such a commit still answer.
    pub(super) fn doubt_ways(&self, shards: &[&Shard]) {
        let shards = shards.iter().copied().chain(self.shards.first());
        shards.filter_map(Shard::way).for_each(Leader::doubt);
    }

    pub(super) fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// Returns the shard with the lowest keys, which has the names of the keyspaces.
    pub(super) fn first(&self) -> Answered<&Shard> {
        self.shards.first().ok_or_else(unknown)
    }

    /// Returns the position of the shard that has a key.
    pub(super) fn find(&self, key: &[u8]) -> Answered<usize> {
        let at = self.shards.partition_point(|shard| shard.keys.start[..] <= *key).checked_sub(1);
        at.filter(|at| self.shards[*at].keys.contains(key)).ok_or_else(unknown)
    }

    /// Returns the positions of the shards that have the keys of a range.
    pub(super) fn within(&self, keys: &KeyRange) -> Answered<Range<usize>> {
        let first = self.find(&keys.start)?;
        let is_over = |shard: &Shard| keys.end.as_ref().is_some_and(|end| shard.keys.start >= *end);
        let count = self.shards[first + 1..].partition_point(|shard| !is_over(shard));
        let found = first..first + 1 + count;
        let next_gap = self.after_gaps.get(self.after_gaps.partition_point(|at| *at <= first));
        let is_whole = next_gap.is_none_or(|at| *at >= found.end);
        let ends = [&self.shards[found.end - 1].keys.end, &keys.end];
        let reaches_end = match ends.map(Option::as_ref) {
            [Some(last), Some(end)] => last >= end,
            [last, _] => last.is_none(),
        };
        if is_whole && reaches_end { Ok(found) } else { Err(unknown()) }
    }

    /// Returns the keys behind the first shard that are in none.
    pub(super) fn gaps(&self) -> Vec<KeyRange> {
        let gap = |at: usize| {
            let start = self.shards.get(at.checked_sub(1)?)?.keys.end.clone()?;
            Some(KeyRange { start, end: self.shards.get(at).map(|next| next.keys.start.clone()) })
        };
        self.after_gaps.iter().copied().chain([self.shards.len()]).filter_map(gap).collect()
    }

    /// Returns the positions of the shards that have any key of a range.
    pub(super) fn overlapping(&self, keys: &KeyRange) -> Range<usize> {
        let ends_by = |it: &KeyRange, key: &Bytes| it.end.as_ref().is_some_and(|end| end <= key);
        let first = self.shards.partition_point(|shard| ends_by(&shard.keys, &keys.start));
        first..first + self.shards[first..].partition_point(|it| !ends_by(keys, &it.keys.start))
    }
}

fn unknown() -> tonic::Status {
    let what = "this node knows no shard for some of the keys: ask again, and if that lasts, \
                `holm cluster` says what to do";
    no_leader(what.into())
}

/// Collects the shards that a transaction touches.
pub(super) struct Touched<'m> {
    map: &'m Map,
    /// Their positions. As ranges, because each of many scans may reach over all shards.
    found: Vec<Range<usize>>,
}

impl<'m> Touched<'m> {
    pub(super) fn new(map: &'m Map) -> Touched<'m> {
        Touched { map, found: Vec::new() }
    }

    pub(super) fn key(&mut self, keyspace: KeyspaceId, key: &[u8]) -> Answered<()> {
        self.engine_key(&keyspace.encode(key))
    }

    pub(super) fn engine_key(&mut self, key: &[u8]) -> Answered<()> {
        let at = self.map.find(key)?;
        if self.found.last().is_none_or(|last| !last.contains(&at)) {
            self.found.push(at..at + 1);
        }
        Ok(())
    }

    pub(super) fn range(&mut self, keyspace: KeyspaceId, keys: &KeyRange) -> Answered<()> {
        if keys.is_empty() { Ok(()) } else { self.engine_range(&keyspace.range(keys)) }
    }

    pub(super) fn engine_range(&mut self, keys: &KeyRange) -> Answered<()> {
        self.found.push(self.map.within(keys)?);
        Ok(())
    }

    /// Returns the shards: the first one if there was no key.
    pub(super) fn all(mut self) -> Answered<Vec<&'m Shard>> {
        self.found.sort_unstable_by_key(|found| found.start);
        let (mut all, mut next) = (Vec::new(), 0);
        for Range { start, end } in self.found {
            all.extend((start.max(next)..end).map(|at| &self.map.shards[at]));
            next = next.max(end);
        }
        if all.is_empty() {
            all.push(self.map.first()?);
        }
        Ok(all)
    }

    /// Returns the only shard, which is the first one if there was no key.
    ///
    /// # Errors
    /// `SeveralShards`.
    pub(super) fn only(self) -> Answered<&'m Shard> {
        match self.all()?[..] {
            [one] => Ok(one),
            ref several => Err(several_shards(several)),
        }
    }
}

/// Returns the refusal of a transaction that has to be in one shard.
pub(super) fn several_shards(shards: &[&Shard]) -> tonic::Status {
    let shards = shards.iter().map(|shard| shard.place.shard).collect();
    to_status(&Error::SeveralShards { shards })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::error::from_status;

    use super::*;

    const PEOPLE: KeyspaceId = KeyspaceId(1);
    const ORDERS: KeyspaceId = KeyspaceId(2);

    /// Shards 2, 3 and 4, of which the last two begin with "m" of two keyspaces.
    fn map() -> Map {
        let bounds = [vec![3], PEOPLE.encode(b"m"), ORDERS.encode(b"m"), vec![4]];
        let bounds = bounds.map(Bytes::from);
        let shard = |(at, [start, end]): (usize, &[Bytes; 2])| Shard {
            place: Place { shard: at as u64 + 2, epoch: 1 },
            keys: KeyRange { start: start.clone(), end: Some(end.clone()) },
            leader: 0,
            nodes: Vec::new(),
            at: At::Nowhere,
            copy: None,
        };
        Map::new(bounds.array_windows().enumerate().map(shard).collect())
    }

    #[test]
    fn each_shard_is_touched_once_and_a_range_takes_one_entry() {
        let map = map();
        let mut touched = Touched::new(&map);
        touched.key(ORDERS, b"z").unwrap();
        for keyspace in [PEOPLE, ORDERS, PEOPLE] {
            touched.range(keyspace, &KeyRange::all()).unwrap();
        }
        assert_eq!(touched.found.len(), 4);
        let shards = touched.all().unwrap().into_iter().map(|shard| shard.place.shard);
        assert_eq!(shards.collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn a_key_has_one_shard_and_a_range_all_that_it_meets() {
        let map = map();
        let find = |keyspace: KeyspaceId, key: &str| map.find(&keyspace.encode(key.as_bytes()));
        let found = [(PEOPLE, "lz"), (PEOPLE, "m"), (ORDERS, "lz"), (ORDERS, "m"), (ORDERS, "z")];
        assert_eq!(found.map(|(keyspace, key)| find(keyspace, key).unwrap()), [0, 1, 1, 2, 2]);
        let within = |keys: KeyRange| map.within(&PEOPLE.range(&keys)).unwrap();
        assert_eq!(within(("a".."m").into()), 0..1);
        assert_eq!(within(("a".."m\0").into()), 0..2);
        assert_eq!(within(("m"..).into()), 1..2);
        assert_eq!(map.within(&ORDERS.range(&(..).into())).unwrap(), 1..3);
    }

    /// Returns a map whose shards have these leaders.
    fn led_by(leaders: &[Arc<Leader>]) -> Map {
        let mut shards = map().shards;
        for ((shard, leader), number) in shards.iter_mut().zip(leaders).zip([3, 2, 1]) {
            (shard.at, shard.leader) = (At::There(leader.clone()), number);
        }
        Map::new(shards)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_commit_has_its_leaders_and_that_of_the_first_shard_checked() {
        let (_ports, leaders): (Vec<_>, Vec<_>) = (0..3).map(|_| Leader::silent()).unzip();
        let map = led_by(&leaders);
        map.doubt_ways(&[&map.shards[2]]);
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert_eq!([0, 1, 2].map(|at| leaders[at].is_lost()), [true, false, true]);
    }

    /// The API of etcd stood still there for as long as the link was broken.
    #[tokio::test]
    async fn a_node_that_cannot_hear_the_leader_of_a_shard_names_the_first_one() {
        let (_ports, leaders): (Vec<_>, Vec<_>) = (0..2).map(|_| Leader::silent()).unzip();
        let map = led_by(&leaders);
        let [_, led, unled] = [0, 1, 2].map(|at| &map.shards[at]);
        assert!(
            map.check_is_led(led, || true).is_ok() && map.check_is_led(unled, || false).is_ok()
        );
        let refusal = map.check_is_led(unled, || true).unwrap_err();
        assert_eq!(refusal.message().split(THROUGH).nth(1), Some(leaders[0].address()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_for_a_lost_leader_is_sent_to_a_node_that_may_reach_it() {
        let (_ports, leaders): (Vec<_>, Vec<_>) = (0..3).map(|_| Leader::silent()).unzip();
        let map = led_by(&leaders);
        let [first, second, third] = [0, 1, 2].map(|at| &map.shards[at]);
        let better = |checked: Answered<()>| {
            let refusal = checked.err()?;
            Some(refusal.message().split(THROUGH).nth(1).unwrap_or("").to_string())
        };
        let wait = || tokio::time::sleep(std::time::Duration::from_secs(3));
        leaders[1].doubt();
        wait().await;
        assert!(map.check_way(second).unwrap_err().message().starts_with("shard 3: "));
        assert_eq!(better(map.check_ways(&[first, third])), None);
        assert_eq!(better(map.check_ways(&[third, second])).unwrap(), leaders[0].address());
        wait().await;
        assert_eq!(better(map.check_way(third)), None);
        assert_eq!(better(map.check_ways(&[third])).unwrap(), leaders[2].address());
        wait().await;
        assert_eq!(better(map.check_way(third)).unwrap(), "", "the one that was named is lost");
    }

    #[test]
    fn a_gap_is_no_shard() {
        let mut shards = map().shards;
        shards.remove(1);
        let map = Map::new(shards);
        assert!(map.within(&KeyRange::new(PEOPLE.encode(b"a"), ORDERS.encode(b"z"))).is_err());
        assert_eq!(map.within(&ORDERS.range(&("m"..).into())).ok(), Some(1..2));
        assert_eq!([2, 3, 4].map(|shard| map.position(shard)), [Some(0), None, Some(1)]);
        assert!(map.find(&PEOPLE.encode(b"m")).is_err());
        assert!(map.within(&PEOPLE.range(&("a"..).into())).is_err());
        assert!(map.within(&PEOPLE.range(&("a".."b").into())).is_ok());
    }

    #[test]
    fn a_transaction_over_several_shards_is_refused_by_name() {
        let map = map();
        let mut touched = Touched::new(&map);
        touched.key(ORDERS, b"z").unwrap();
        touched.key(ORDERS, b"y").unwrap();
        touched.range(PEOPLE, &("a".."a").into()).unwrap();
        touched.range(ORDERS, &("n"..).into()).unwrap();
        assert_eq!(touched.only().map(|shard| shard.place.shard).ok(), Some(4));
        let mut touched = Touched::new(&map);
        touched.key(ORDERS, b"z").unwrap();
        touched.key(PEOPLE, b"a").unwrap();
        let refused = from_status(&touched.only().err().unwrap(), "there");
        assert!(refused.to_string().contains("the shards 2 and 4"), "{refused}");
        assert_eq!(Touched::new(&map).only().map(|shard| shard.place.shard).ok(), Some(2));
    }
}
