//! Turns a commit of the database into events. Its rows tell the last put of each key; the row of
//! its transaction tells the revisions of deletions, and earlier puts.

use std::collections::{HashMap, HashSet};

use holm_client::{ChangeSet, Result};

use super::{Commit, Event, Events};
use crate::ahead::Ahead;
use crate::read::user_key;
use crate::row::{Record, Revisions};
use crate::span::Span;
use crate::store::{Store, read};

/// Bytes that an event takes beside its key and value.
const EVENT_BYTES: usize = 200;

impl Store {
    /// Returns what a transaction has changed; `None` if another program has written the rows.
    pub(crate) async fn commit(
        &self,
        changes: ChangeSet,
        ahead: &mut Ahead,
    ) -> Result<Option<Commit>> {
        let (mut events, mut deleted) = (Vec::new(), Vec::new());
        // The keys that were put several times, each with the number of its earliest event so far.
        let mut overwriting = HashMap::new();
        let mut bytes = 0;
        for change in changes.changes {
            let Ok(key) = user_key(&change.key) else { continue };
            bytes += key.len() + change.value.as_ref().map_or(0, |value| value.len()) + EVENT_BYTES;
            match change.value.map(|value| read::<Record>(&value)) {
                Some(Ok(record)) if !record.imported => {
                    if record.overwrites {
                        overwriting.insert(key.clone(), events.len());
                    }
                    events.push(Event::of_put(key, record));
                }
                Some(_) => {}
                None => deleted.push(key),
            }
        }
        // There is no such row if another program has made the commit.
        if !(deleted.is_empty() && overwriting.is_empty())
            && let Some(revisions) = ahead.revisions_at(self, changes.ts).await?
        {
            // A watch of a part of the keys gets only those of either list.
            for put in revisions.overwritten.iter().rev() {
                let Some(next) = overwriting.get_mut(&put.key) else { continue };
                let event = Event::of_put(put.key.clone(), put.record.clone());
                events[*next].previous = Some(event.row.clone()).into();
                bytes += 2 * (put.key.len() + put.record.value.len()) + EVENT_BYTES;
                *next = events.len();
                events.push(event);
            }
            if revisions.deleted.is_empty() {
                events.extend(unlisted_deletes(deleted, &revisions));
            } else {
                let deleted: HashSet<Vec<u8>> = deleted.into_iter().collect();
                let known =
                    revisions.deleted.iter().filter(|it| deleted.contains(&it.key)).cloned();
                events.extend(known.map(|it| Event::of_delete(it.key, it.revision, it.order)));
            }
        }
        let events = Events::new(events);
        let last = events.last().map(|event| event.row.mod_revision);
        ahead.next = last.map_or(ahead.next, |last| last + 1);
        Ok(last.map(|last| Commit::new(events, last, changes.ts, bytes)))
    }
}

/// Returns the events of deleted keys that are too many to be listed: they all have the one
/// revision, and each has the place of the first deletion that covers it.
fn unlisted_deletes(mut keys: Vec<Vec<u8>>, revisions: &Revisions) -> impl Iterator<Item = Event> {
    keys.sort_unstable();
    let mut orders = vec![i64::MAX; keys.len()];
    for deletion in revisions.deletions.iter().rev() {
        let span = Span::new(&deletion.key, &deletion.range_end);
        let first = keys.partition_point(|key| *key < span.start);
        let count = keys[first..].partition_point(|key| span.contains(key));
        orders[first..first + count].fill(deletion.order);
    }
    keys.into_iter().zip(orders).map(|(key, order)| Event::of_delete(key, revisions.last, order))
}
