//! Asks shards whether a running transaction has lost already. Each gets only what lies in it, so
//! the cost does not grow with the keys times the shards.

use std::collections::{BTreeMap, HashMap};

use base::{KeyRange, KeyspaceId};
use bytes::Bytes;
use futures_util::StreamExt;
use protocol::v1::{self, CheckRequest, CheckResponse, Keys, ReadSet};
use tonic::Response;

use super::calls::range_of;
use super::map::Map;
use super::{Gateway, Head, in_turns};
use crate::service::{Answered, moved};

impl Gateway {
    /// Returns the answers of all shards that a transaction touches, or of the one that is named.
    pub(super) async fn check_in_shards(
        &self,
        head: &Head,
        asked: &CheckRequest,
    ) -> Answered<Vec<Answered<Response<CheckResponse>>>> {
        let mut ids = HashMap::new();
        let read = asked.reads.iter().map(|set| &*set.keyspace);
        for name in read.chain(asked.written.iter().map(|set| &*set.keyspace)) {
            ids.insert(name, self.keyspace(name).await?);
        }
        let mut parts = parts(&self.map, asked, |name| ids[name])?;
        // A node that forwards the call asks the other shards itself.
        if let Some(named) = asked.route.filter(|route| route.shard != 0) {
            parts.retain(|at, _| self.shards()[*at].place.shard == named.shard);
            if parts.is_empty() {
                return Err(moved());
            }
        }
        let asked = parts.into_iter().map(|(at, part)| self.ask(&self.shards()[at], head, part));
        Ok(in_turns(asked).collect().await)
    }
}

/// Returns the requests by the positions of their shards; one for the first if there is no key.
fn parts(
    map: &Map,
    asked: &CheckRequest,
    id_of: impl Fn(&str) -> KeyspaceId,
) -> Answered<BTreeMap<usize, CheckRequest>> {
    let &CheckRequest { route, read_ts, through_ts, .. } = asked;
    let has_read = asked.has_read || !asked.reads.is_empty();
    let empty = || CheckRequest { route, read_ts, has_read, through_ts, ..Default::default() };
    let mut parts = BTreeMap::new();
    for (keyspace, (keys, ranges)) in by_keyspace(&asked.reads)? {
        let (id, mut sets) = (id_of(keyspace), BTreeMap::<_, ReadSet>::new());
        for key in keys {
            sets.entry(map.find(&id.encode(key))?).or_default().keys.push(key.clone());
        }
        // Each range of a hashed keyspace goes to all its shards.
        for keys in transaction::ReadSet::widened(id, ranges) {
            let shards = map.within(&id.range(&keys))?;
            let range = v1::KeyRange { start: keys.start, end: keys.end };
            shards.for_each(|at| sets.entry(at).or_default().ranges.push(range.clone()));
        }
        for (at, set) in sets {
            let set = ReadSet { keyspace: keyspace.to_string(), ..set };
            parts.entry(at).or_insert_with(empty).reads.push(set);
        }
    }
    for Keys { keyspace, keys } in &asked.written {
        let (id, mut sets) = (id_of(keyspace), BTreeMap::<_, Vec<_>>::new());
        for key in keys {
            sets.entry(map.find(&id.encode(key))?).or_default().push(key.clone());
        }
        for (at, keys) in sets {
            let set = Keys { keyspace: keyspace.clone(), keys };
            parts.entry(at).or_insert_with(empty).written.push(set);
        }
    }
    if parts.is_empty() {
        map.first()?;
        parts.insert(0, empty());
    }
    Ok(parts)
}

/// The keys and the ranges that were read in a keyspace.
type Read<'r> = (Vec<&'r Bytes>, Vec<KeyRange>);

/// Returns the reads of each keyspace. Ranges that overlap are joined, because each may go to all
/// shards.
fn by_keyspace(reads: &[ReadSet]) -> Answered<BTreeMap<&str, Read<'_>>> {
    let mut all = BTreeMap::<_, Read<'_>>::new();
    for set in reads {
        let (keys, ranges) = all.entry(&set.keyspace[..]).or_default();
        keys.extend(&set.keys);
        for range in &set.ranges {
            ranges.extend(Some(range_of(Some(range))?).filter(|range| !range.is_empty()));
        }
    }
    for (_, ranges) in all.values_mut() {
        ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        ranges.dedup_by(|next, last| match <[_; 1]>::try_from(last.union(next)) {
            Ok([both]) => {
                *last = both;
                true
            }
            Err(_) => false,
        });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::{At, Shard};
    use crate::service::Place;

    /// Each shard got each range: a request of 480 KB took 500 MB.
    #[test]
    fn many_ranges_of_a_hashed_keyspace_are_passed_on_as_few_that_cover_them() {
        let id = KeyspaceId::hashed(7, 256).unwrap();
        let (place, keys) = (Place { shard: 2, epoch: 1 }, id.range(&KeyRange::all()));
        let shard =
            Shard { place, keys, leader: 0, nodes: Vec::new(), at: At::Nowhere, copy: None };
        let prefix = |key: u16| KeyRange::prefix(&(2 * key).to_be_bytes()[..]);
        let read = Vec::from_iter((0..2000).map(prefix).chain([KeyRange::point(b"one")]));
        let ranges = read.iter().cloned().map(|it| v1::KeyRange { start: it.start, end: it.end });
        let set = ReadSet { keyspace: "k".into(), keys: Vec::new(), ranges: ranges.collect() };
        let asked = CheckRequest { reads: vec![set], ..Default::default() };
        let parts = parts(&Map::new(vec![shard]), &asked, |_| id).unwrap();
        let sent = parts[&0].reads[0].ranges.iter().map(|it| range_of(Some(it)).unwrap());
        let sent = Vec::from_iter(sent);
        assert!(sent.contains(&KeyRange::point(b"one")));
        assert!(sent.len() <= 257 && read.iter().all(|it| sent.iter().any(|sent| sent.covers(it))));
    }

    #[test]
    fn each_shard_gets_what_lies_in_it() {
        let id = KeyspaceId(7);
        let shard = |(shard, (start, end)): (u64, (&str, &str))| Shard {
            place: Place { shard, epoch: 1 },
            keys: id.range(&KeyRange::from(start..end)),
            leader: 0,
            nodes: Vec::new(),
            at: At::Nowhere,
            copy: None,
        };
        let bounds = [("a", "h"), ("h", "q"), ("q", "t"), ("t", "z")];
        let map = Map::new((2..).zip(bounds).map(shard).collect());
        let range = v1::KeyRange { start: "c".into(), end: Some("k".into()) };
        let keys = |keys: &[&'static str]| keys.iter().map(|key| Bytes::from(*key)).collect();
        let read = |names| {
            vec![ReadSet { keyspace: "k".into(), keys: keys(names), ranges: vec![range.clone()] }]
        };
        let written = vec![Keys { keyspace: "k".into(), keys: keys(&["u"]) }];
        let asked = CheckRequest {
            read_ts: 9,
            // The range comes twice, and is passed on once.
            reads: [read(&["b", "j"]), read(&["d"])].concat(),
            written: written.clone(),
            ..Default::default()
        };
        // Without `has_read`, the last shard would take the write for a blind one.
        let part = CheckRequest { read_ts: 9, has_read: true, ..Default::default() };
        let expected = [
            (0, CheckRequest { reads: read(&["b", "d"]), ..part.clone() }),
            (1, CheckRequest { reads: read(&["j"]), ..part.clone() }),
            (3, CheckRequest { written, ..part }),
        ];
        assert_eq!(parts(&map, &asked, |_| id).unwrap(), expected.into());
    }
}
