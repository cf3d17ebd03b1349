//! Sets: what one backup has written, and which of them lead to a moment.
//!
//! ```text
//!   full         ├──────────────● 5                  all rows as they were at 5
//!   changes                     ├─────────● 8        what had changed from 5 to 8
//!   log                                   ├─·─·──● 14     all from 8 to 14: any moment there
//!
//!   to 11  =  full up to 5, changes up to 8, log up to 11
//! ```
//!
//! The description of a set is a text in JSON, and written last: a set without one does not count.
//! All sets are true of one database, so it does no harm if they overlap.

use std::sync::Arc;

use base::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, invalid};
use crate::time;

/// The format that is written, and the newest that is read.
pub(crate) const FORMAT: u32 = 1;

/// The best ratio of compression that counts for the weight of a set, because the time of a restore
/// depends on the unpacked size.
const PACKING_MAX: u64 = 16;

/// The kind of a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// All rows, as they were at one timestamp.
    Full,
    /// The rows that had changed between two timestamps.
    Changes,
    /// Every change between two timestamps, so that any moment between them can be restored.
    Log,
}

/// The description of a set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Set {
    pub(crate) format: u32,
    /// Its name in the place.
    pub id: String,
    /// What it has.
    pub kind: Kind,
    /// The database's id.
    pub(crate) database: String,
    /// Version of the program that wrote it.
    pub(crate) program: String,
    /// The timestamp after which its changes begin; 0 for a full one.
    #[serde(with = "digits")]
    pub from: Timestamp,
    /// The timestamp of its end.
    #[serde(with = "digits")]
    pub through: Timestamp,
    /// The same as a date, for people who read the file.
    pub(crate) time: String,
    /// From when on the database kept its past for the next backup, before this one was complete. A
    /// copy of the database that lacks later backups is known by it.
    #[serde(with = "digits")]
    pub(crate) held: Timestamp,
    /// The keyspaces that there were. Sets that are listed together share equal ones.
    pub(crate) keyspaces: Arc<[Space]>,
    /// Those into which a restore was still writing at its end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) in_part: Vec<String>,
    /// The files with the rows, in order.
    pub(crate) parts: Vec<Part>,
}

/// A keyspace of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Space {
    pub(crate) name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) buckets: Option<u32>,
}

/// A file with rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) rows: u64,
    /// Length of the file.
    pub(crate) bytes: u64,
    /// Length of its contents once they are unpacked.
    pub(crate) unpacked: u64,
    pub(crate) sha256: String,
}

mod digits {
    //! Timestamps as text, because not every program reads whole numbers of 64 bits.

    use base::Timestamp;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(ts: &Timestamp, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&ts.raw().to_string())
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Timestamp, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map(Timestamp::from_raw).map_err(serde::de::Error::custom)
    }
}

impl Set {
    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.parts.iter().map(|part| part.rows).sum()
    }

    /// Returns the length of its files.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Returns what it costs to keep and to restore, in bytes.
    pub(crate) fn weight(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes.max(part.unpacked / PACKING_MAX)).sum()
    }

    pub(crate) fn end(&mut self, through: Timestamp) {
        (self.through, self.time) = (through, time::show(through));
    }
}

/// Takes sets that are sorted by their ends, and returns those that lead to a moment, in order, or
/// to the newest one.
///
/// # Errors
/// `Invalid`, with the nearest moments that there are.
pub(crate) fn lead(sets: &[Set], to: Option<Timestamp>) -> Result<Vec<&Set>> {
    let is_before = |ts: Timestamp| to.is_none_or(|to| ts <= to);
    let fulls = sets.iter().filter(|set| set.kind == Kind::Full);
    let Some(first) =
        fulls.clone().filter(|set| is_before(set.through)).max_by_key(|set| set.through)
    else {
        return invalid(match fulls.map(|set| set.through).min() {
            None => "there is no backup here: `holm backup` makes one".to_string(),
            Some(first) => format!("the oldest moment that can be restored is {}", told(first)),
        });
    };
    let (mut way, mut at) = (vec![first], first.through);
    let reach = |set: &Set| match set.kind {
        Kind::Log => to.map_or(set.through, |to| to.min(set.through)),
        _ => set.through,
    };
    let later = sets.iter().enumerate().filter(|(_, it)| it.kind != Kind::Full);
    let mut later = Vec::from_iter(later.filter(|(_, set)| is_before(reach(set))));
    later.sort_by_key(|(_, set)| set.from);
    let mut later = later.into_iter().peekable();
    loop {
        // Those of earlier steps reach no further than `at`.
        let begun = std::iter::from_fn(|| later.next_if(|(_, set)| set.from <= at));
        let next = begun.max_by_key(|(number, set)| (reach(set), *number));
        let Some((_, next)) = next.filter(|(_, set)| reach(set) > at) else { break };
        at = reach(next);
        way.push(next);
    }
    match to {
        // A date stands for the end of its millisecond, and backups are listed by their dates.
        Some(to) if at < to && to != time::end_of_ms(at.wall_ms()) => {
            let later = moments(sets).into_iter().map(|(begin, _)| begin).find(|ts| *ts > to);
            Err(Error::Invalid(match later {
                Some(later) => format!(
                    "that moment lies between two backups: {} and {} can be restored; \
                     `holm backup --follow` keeps every moment",
                    told(at),
                    told(later)
                ),
                None => gap(sets).unwrap_or_else(|| {
                    format!(
                        "the newest moment that can be restored is {}: leave out --to for it; a \
                         backup that follows the database has later ones within a minute",
                        told(at)
                    )
                }),
            }))
        }
        _ => Ok(way),
    }
}

/// Takes sets that are sorted by their ends, and returns the moments that can be restored.
pub(crate) fn moments(sets: &[Set]) -> Vec<(Timestamp, Timestamp)> {
    let mut moments: Vec<(Timestamp, Timestamp)> = Vec::new();
    for set in sets {
        if moments.last().is_some_and(|(_, end)| *end >= set.through) {
            continue;
        }
        // A log joins all moments that lie in it.
        while set.kind == Kind::Log
            && let [.., (_, before), _] = &moments[..]
            && *before >= set.from
        {
            moments.pop();
        }
        let last = moments.last_mut();
        match (set.kind, last) {
            (Kind::Log, Some((_, end))) if *end >= set.from => *end = set.through,
            (Kind::Changes, Some((_, end))) if *end >= set.from => {
                moments.push((set.through, set.through));
            }
            (Kind::Full, _) => moments.push((set.through, set.through)),
            _ => {}
        }
    }
    moments
}

/// Says where a set is missing, if the newest one cannot be restored because of that.
pub(crate) fn gap(sets: &[Set]) -> Option<String> {
    let newest = sets.iter().map(|set| set.through).max()?;
    let Ok(way) = lead(sets, None) else {
        return Some("the full backup is missing: `holm backup` makes a new one".into());
    };
    let end = way.last().map(|set| set.through).filter(|end| *end < newest)?;
    Some(format!(
        "the changes after {} are missing, so later ones are of no use: `holm restore --to @{end}` \
         restores what is before, and `holm backup` makes a full backup",
        time::show(end)
    ))
}

/// Takes sets that are sorted by their ends, and returns those to which no full backup leads.
pub(crate) fn stranded(sets: &[Set]) -> Vec<&Set> {
    let moments = moments(sets);
    let is_stranded = |set: &&Set| {
        let around = moments.get(moments.partition_point(|(_, end)| *end < set.through));
        around.is_none_or(|(begin, _)| *begin > set.through)
    };
    sets.iter().filter(is_stranded).collect()
}

/// Says what can be restored instead, if the restore of a moment has met a damaged set.
pub(crate) fn way_around(sets: &[Set], damaged: &Set, to: Timestamp) -> Option<String> {
    let others = Vec::from_iter(sets.iter().filter(|set| set.id != damaged.id).cloned());
    let (_, end) = moments(&others).into_iter().rfind(|(begin, _)| *begin <= to)?;
    let end = end.min(to);
    let moment = if end == to { "the same moment".into() } else { time::show(end) };
    let first = match lead(sets, Some(end)).ok()?.contains(&damaged) {
        // Pruning would delete the files of a set without a description.
        true => format!("move sets/{}.json and its files in parts/ elsewhere, and ", damaged.id),
        false => String::new(),
    };
    Some(format!("other backups lead to {moment}: {first}restore with --to @{end}"))
}

fn told(ts: Timestamp) -> String {
    format!("{} (@{ts})", time::show(ts))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn set(kind: Kind, from: u64, through: u64) -> Set {
        let mut set = Set {
            format: FORMAT,
            id: format!("{from}-{through}"),
            kind,
            database: String::new(),
            program: String::new(),
            from: Timestamp::from_raw(from),
            through: Timestamp::ZERO,
            time: String::new(),
            held: Timestamp::ZERO,
            keyspaces: Arc::default(),
            in_part: Vec::new(),
            parts: Vec::new(),
        };
        set.end(Timestamp::from_raw(through));
        set
    }

    /// The backups of a quiet database could not be pruned for years.
    #[test]
    fn a_long_chain_of_small_changes_ends_with_a_full_backup() {
        let mut sets = vec![set(Kind::Full, 0, 1)];
        sets.extend((1..=1000).map(|from| set(Kind::Changes, from, from + 1)));
        sets.push(set(Kind::Full, 0, 1002));
        let is_due = [1000, 1001, 1002].map(|count| crate::save::is_full_due(&sets[..count]));
        assert_eq!(is_due, [false, true, false]);
    }

    /// A restore replayed hundreds of times the data.
    #[test]
    fn changes_that_compress_very_well_end_with_a_full_backup_too() {
        let with = |set: Set, bytes, unpacked| {
            let (name, sha256) = Default::default();
            Set { parts: vec![Part { name, rows: 1, bytes, unpacked, sha256 }], ..set }
        };
        let is_due = [20, 40].map(|mib: u64| {
            let full = with(set(Kind::Full, 0, 1), 2 << 20, 2 << 20);
            crate::save::is_full_due(&[full, with(set(Kind::Log, 1, 2), 99_999, mib << 20)])
        });
        assert_eq!(is_due, [false, true]);
    }

    /// A check called them sound, and a restore advised one that it refused then.
    #[test]
    fn sets_behind_a_missing_one_are_named_and_not_advised() {
        let chain = [(1, 2), (2, 3), (3, 4)].map(|(from, to)| set(Kind::Changes, from, to));
        let mut sets = [&[set(Kind::Full, 0, 1)], &chain[..], &[set(Kind::Full, 0, 9)]].concat();
        assert!(stranded(&sets).is_empty());
        sets.remove(1);
        assert_eq!(stranded(&sets), [&chain[1], &chain[2]]);
        let said = lead(&sets, Some(Timestamp::from_raw(3))).unwrap_err().to_string();
        assert!(said.contains("(@1) and") && said.contains("(@9) can"), "{said}");
        let said = lead(&sets[..3], Some(Timestamp::from_raw(3))).unwrap_err().to_string();
        assert!(said.contains("`holm restore --to @1`"), "{said}");
    }

    #[test]
    fn the_way_around_a_damaged_set_is_told() {
        use Kind::{Full, Log};
        let sets = [set(Full, 0, 1), set(Log, 1, 5), set(Full, 0, 5), set(Log, 5, 9)];
        let around =
            |damaged: usize, to| way_around(&sets, &sets[damaged], Timestamp::from_raw(to));
        assert!(around(2, 9).unwrap().contains("the same moment: move sets/0-5.json"));
        assert!(around(3, 9).unwrap().ends_with(": restore with --to @5"));
        assert_eq!(around(0, 3), None);
    }

    #[test]
    fn the_sets_that_lead_to_a_moment_are_found() {
        use Kind::{Changes, Full, Log};
        let sets = [
            set(Full, 0, 5),
            set(Changes, 5, 8),
            set(Log, 8, 14),
            set(Changes, 5, 14),
            set(Full, 0, 20),
            set(Changes, 14, 30),
            set(Changes, 20, 40),
        ];
        let way = |to: Option<u64>| {
            let way = lead(&sets, to.map(Timestamp::from_raw));
            way.map(|way| way.iter().map(|set| &*set.id).collect::<Vec<_>>())
        };
        assert_eq!(way(Some(5)).unwrap(), ["0-5"]);
        assert_eq!(way(Some(8)).unwrap(), ["0-5", "5-8"]);
        assert_eq!(way(Some(11)).unwrap(), ["0-5", "5-8", "8-14"]);
        assert_eq!(way(Some(14)).unwrap(), ["0-5", "5-14"]);
        assert_eq!(way(Some(20)).unwrap(), ["0-20"]);
        assert_eq!(way(Some(30)).unwrap(), ["0-20", "14-30"]);
        assert_eq!(way(None).unwrap(), ["0-20", "20-40"]);
        for (to, said) in [(3, "the oldest moment"), (7, "between two"), (99, "the newest moment")]
        {
            let error = way(Some(to)).unwrap_err().to_string();
            assert!(error.contains(said), "{to}: {error}");
        }
        assert_eq!(
            way(Some(time::parse(&time::show(sets[6].through)).unwrap().raw())).ok(),
            way(None).ok()
        );
        assert!(lead(&[], None).unwrap_err().to_string().contains("no backup here"));
        let text = serde_json::to_string(&sets[3]).unwrap();
        assert_eq!(serde_json::from_str::<Set>(&text).unwrap(), sets[3]);
    }
}
