//! The check of watches: what feeds have told, against the commits that clients have sent.
//!
//! A feed covers a range of keys and a span of time, from its first position to its last one. It
//! has to tell exactly the committed writes in both, in the order of timestamps and keys.
//!
//! | result at the client | its writes |
//! |---|---|
//! | committed | are told at its timestamp, by each feed that covers them |
//! | aborted | are never told |
//! | unknown | are never told, or at one timestamp by each feed that covers them |
//!
//! # No false alarms
//! Transactions in several shards may share a timestamp, and different ones may write the same
//! value. So the check compares versions, and does not decide to which transaction one belongs. A
//! version that no acknowledged commit has only needs some commit with an unknown result that fits.

use std::collections::BTreeMap;

use base::{KeyRange, Timestamp, key, text};
use bytes::Bytes;

use crate::world::client::{Failure, Sent};
use crate::world::request::Write;

/// The timestamp and the user key of a write.
type Version = (Timestamp, Bytes);

/// What one feed has told.
pub(super) struct Span {
    /// The set of clients that write its keyspace.
    pub(super) set: usize,
    /// Engine keys.
    pub(super) range: KeyRange,
    user_keys: KeyRange,
    /// Its first and its last position, once it has begun.
    positions: Option<(Timestamp, Timestamp)>,
    writes: Vec<(Version, Option<Bytes>)>,
}

impl Span {
    pub(super) fn new(set: usize, range: KeyRange) -> Span {
        Span { set, user_keys: key::user_range(&range), range, positions: None, writes: Vec::new() }
    }

    /// Returns the last position.
    pub(super) fn through(&self) -> Option<Timestamp> {
        self.positions.map(|(_, through)| through)
    }

    /// Records a message. The first one has the position after which the feed begins.
    ///
    /// # Errors
    /// If its timestamp is not above that of the last one.
    pub(super) fn add(
        &mut self,
        ts: Timestamp,
        writes: impl Iterator<Item = Write>,
    ) -> Result<(), String> {
        if let Some(through) = self.through().filter(|through| ts <= *through) {
            return Err(format!("tells {ts} after {through}"));
        }
        self.positions.get_or_insert((ts, ts)).1 = ts;
        self.writes.extend(writes.map(|(key, value)| ((ts, key), value)));
        Ok(())
    }

    fn covers(&self, (ts, key): &Version) -> bool {
        let is_in_time = self.positions.is_some_and(|(after, last)| after < *ts && *ts <= last);
        is_in_time && self.user_keys.contains(key)
    }
}

/// Checks the feeds of one set of clients. The index of a span is the number of its feed.
///
/// # Errors
/// A description of the first difference.
pub(super) fn check(set: usize, sent: &[Sent], spans: &[Span]) -> Result<(), String> {
    let spans = || spans.iter().enumerate().filter(|(_, span)| span.set == set);
    let mut committed: BTreeMap<Version, &Option<Bytes>> = BTreeMap::new();
    let mut unknown: Vec<BTreeMap<&Bytes, &Option<Bytes>>> = Vec::new();
    for Sent { writes, result } in sent {
        // The last write of a key counts.
        let writes = writes.iter().map(|(key, value)| (key, value));
        match *result {
            Ok(ts) => committed
                .extend(writes.map(|(key, value)| ((Timestamp::from_raw(ts), key.clone()), value))),
            Err(Failure::Unknown) => unknown.push(writes.collect()),
            Err(Failure::Conflict | Failure::NotDone) => {}
        }
    }
    // A version that one feed has told counts as committed for all others.
    let mut unacknowledged = Vec::new();
    for (feed, span) in spans() {
        for (version, value) in &span.writes {
            if !committed.contains_key(version) {
                committed.insert(version.clone(), value);
                unacknowledged.push((feed, version, value));
            }
        }
    }
    for &(feed, version @ (ts, key), value) in &unacknowledged {
        let fits = |(key, value): (&&Bytes, &&Option<Bytes>)| {
            let version = (*ts, Bytes::clone(key));
            let is_unseen = || !spans().any(|(_, span)| span.covers(&version));
            committed.get(&version).map_or_else(is_unseen, |known| known == value)
        };
        let writers = unknown.iter().filter(|writes| writes.get(key) == Some(&value));
        if !writers.clone().any(|writes| writes.iter().all(fits)) {
            return Err(format!("feed {feed} tells {}, which fits no commit", shown(version)));
        }
        let same = unacknowledged.iter().filter(|(_, (_, of), its)| (of, *its) == (key, value));
        if same.count() > writers.count() {
            return Err(format!("feed {feed} tells {}, as at another timestamp", shown(version)));
        }
    }
    spans().try_for_each(|(feed, span)| {
        compare(span, &committed).map_err(|what| format!("feed {feed} {what}"))
    })
}

fn compare(span: &Span, committed: &BTreeMap<Version, &Option<Bytes>>) -> Result<(), String> {
    let Some((after, through)) = span.positions else { return Ok(()) };
    let in_time = committed.range((after.next(), Bytes::new())..(through.next(), Bytes::new()));
    let mut told = span.writes.iter();
    let misplaced = |version| format!("tells {} out of place", shown(version));
    for (version, value) in in_time.filter(|(version, _)| span.covers(version)) {
        match told.next() {
            Some((its, its_value)) if its == version && its_value == *value => {}
            Some((its, _)) if its == version => {
                return Err(format!("tells {} with a wrong value", shown(version)));
            }
            Some((its, _)) if its < version => return Err(misplaced(its)),
            _ => return Err(format!("has reached {through} without {}", shown(version))),
        }
    }
    told.next().map_or(Ok(()), |(version, _)| Err(misplaced(version)))
}

fn shown((ts, key): &Version) -> String {
    format!("the write of {} at {ts}", text::escape(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::cluster_node::keyspace_of;

    /// Parses `a1 b2`: keys of one letter, each with a value.
    fn writes(text: &'static str) -> impl Iterator<Item = Write> {
        text.split_whitespace().map(|write| (write[..1].into(), Some(write[1..].into())))
    }

    /// Returns the complaint about feeds of the keys before `x`; empty if there is none.
    fn complaint(feeds: &[&[(u64, &'static str)]]) -> String {
        let commits = [
            ("a1 b1 z1", Ok(10)),
            ("c1", Ok(10)),
            ("a2", Err(Failure::Conflict)),
            ("a3 b3 z3", Err(Failure::Unknown)),
            ("a4", Ok(40)),
        ];
        let sent = commits.map(|(text, result)| Sent { writes: writes(text).collect(), result });
        let span = |messages: &&[(u64, &'static str)]| {
            let mut span = Span::new(0, keyspace_of(0).range(&KeyRange::new("", "x")));
            for (ts, text) in *messages {
                span.add(Timestamp::from_raw(*ts), writes(text))?;
            }
            Ok(span)
        };
        let spans: Result<Vec<Span>, String> = feeds.iter().map(span).collect();
        spans.and_then(|spans| check(0, &sent, &spans)).err().unwrap_or_default()
    }

    #[test]
    fn feeds_with_exactly_the_commits_of_their_spans_pass() {
        assert_eq!(complaint(&[&[], &[(0, ""), (10, "a1 b1 c1"), (40, "a4"), (50, "")]]), "");
        assert_eq!(complaint(&[&[(10, ""), (30, "a3 b3")], &[(30, ""), (39, "")]]), "");
    }

    #[test]
    fn each_broken_promise_of_a_watch_is_found() {
        let finds = |feeds: &[&[(u64, &'static str)]], what: &str| {
            assert!(complaint(feeds).contains(what), "{feeds:?}: {}", complaint(feeds));
        };
        finds(&[&[(10, ""), (40, "")]], "without the write of a");
        finds(&[&[(0, ""), (10, "a1 b1")]], "without the write of c");
        finds(&[&[(10, ""), (40, "a4"), (40, "a4")]], " after ");
        finds(&[&[(10, ""), (40, "a4 a4")]], "out of place");
        finds(&[&[(0, ""), (10, "a1 b1 c1 z1")]], "out of place");
        finds(&[&[(10, ""), (40, "a5")]], "wrong value");
        finds(&[&[(10, ""), (20, "a2")]], "fits no commit");
        finds(&[&[(10, ""), (30, "a3")]], "fits no commit");
        finds(&[&[(10, ""), (30, "a3 b3"), (31, "a3 b3")]], "another timestamp");
        finds(&[&[(10, ""), (30, "a3 b3")], &[(10, ""), (35, "")]], "feed 1 has reached");
    }
}
