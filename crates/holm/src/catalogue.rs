//! The catalogue: which keyspaces there are.
//!
//! It is a keyspace itself, the first one. Its rows are committed like any other, so they survive
//! crashes, and are part of every copy of the data. Holds have rows in it, too ([`crate::holds`]).
//!
//! ```text
//!   key    name
//!   value  identifier: u32                       an ordered keyspace; big-endian
//!          identifier: u32 | hash function: 1    a hashed one (base::buckets)
//! ```
//!
//! Programs from before there were hashed keyspaces open no database that has one, because they
//! only take entries of four bytes.

use std::sync::{Arc, PoisonError};

use base::key::HOLD_PREFIX;
use base::range::prefix_end;
use base::{KeyspaceId, key};
use storage::version::Style;
use transaction::Direction;
use types::{Error, KeyspaceOptions, Result};

use crate::lifetimes::parts::row_by_time;
use crate::{Db, Keyspace};

impl Db {
    /// Returns the keyspace with a name that may be reserved, and creates it if it does not exist.
    pub(crate) fn create_keyspace(&self, name: &str, options: KeyspaceOptions) -> Result<Keyspace> {
        // Keyspaces are created one at a time, because a keyspace needs its tree before it is
        // written to.
        let _creating = self.inner().creating.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(found) = self.inner().names().find(name) {
            return Ok(found);
        }
        // `names` has all committed keyspaces: they are loaded when the database is opened, and
        // added here.
        let id = self.new_id(options.buckets())?;
        let wanted = if options.is_tiered() { Style::Tiered } else { Style::default() };
        let catalogue = catalogue();
        let committed = self.transact(|txn| {
            // A failed attempt to create this keyspace may have left a tree of another style.
            let style = self.inner().shard.engine().tree_style(id).unwrap_or_default();
            // A tree would be on this node alone, and hide the rows that a later leader gives to a
            // keyspace of this number.
            if style != wanted && self.inner().owns_engine {
                self.inner().shard.engine().add_tree(id, wanted)?;
            }
            txn.put(&catalogue, name, id.entry())
        });
        committed.inspect_err(|_| self.inner().names_mut().doubt(id))?;
        let name: Arc<str> = name.into();
        self.inner().names_mut().insert(id, name.clone());
        Ok(Keyspace { id, name, opening: self.inner().opening })
    }

    /// Names the keyspaces that have rows and no name, as after a repair, and returns them. The
    /// next new keyspace could get their rows otherwise.
    ///
    /// # Errors
    /// Those of reads and of commits.
    #[doc(hidden)]
    pub fn name_lost_keyspaces(&self) -> Result<Vec<Keyspace>> {
        let _creating = self.inner().creating.lock().unwrap_or_else(PoisonError::into_inner);
        let (snapshot, mut left, mut named) = (self.snapshot(), key::all_data(), Vec::new());
        while let Some(row) =
            snapshot.core.scan(left.clone(), Direction::Forward).expecting(1).next().transpose()?
            && let Some((id, first)) = key::decode(row.key())
        {
            if id != KeyspaceId::CATALOGUE && self.inner().names().name_of(id).is_none() {
                let mut name = format!("lost-{}", id.number());
                let lost =
                    Keyspace { id, name: name.as_str().into(), opening: self.inner().opening };
                // Each lifetime has two rows, which no other keyspace has by chance.
                if let ([b'k', key @ ..], Ok(until)) = (first, row.value()[..].try_into())
                    && self.lifetime_rows().is_none()
                    && let by_time = row_by_time(u64::from_be_bytes(until), key)
                    && snapshot.get(&lost, by_time)?.is_some()
                {
                    name = key::LIFETIMES.into();
                }
                while self.inner().names().find(&name).is_some() {
                    name.push('-');
                }
                self.put(&catalogue(), &name, id.entry())?;
                self.inner().names_mut().insert(id, name.as_str().into());
                match name == key::LIFETIMES {
                    true => self.inner().lifetimes.note(0),
                    false => named.push(Keyspace { name: name.into(), ..lost }),
                }
            }
            let Some(end) = prefix_end(&id.prefix()) else { break };
            left.start = end.into();
        }
        Ok(named)
    }

    /// Returns an identifier for a new keyspace.
    fn new_id(&self, buckets: Option<u32>) -> Result<KeyspaceId> {
        let none_left = || Error::Invalid("there is no number left for a keyspace".into());
        let number = self.inner().names().next_number().ok_or_else(none_left)?;
        let Some(buckets) = buckets else { return Ok(KeyspaceId(number)) };
        types::check::check_buckets(buckets)?;
        if !self.inner().shard.log().has_buckets() {
            let what = "some nodes of the cluster run a program without hashed keyspaces: upgrade \
                        them";
            return Err(Error::Invalid(what.into()));
        }
        KeyspaceId::hashed(number, buckets).ok_or_else(none_left)
    }

    /// Reads the names from the catalogue.
    pub(crate) fn load_names(&self) -> Result<()> {
        let snapshot = self.snapshot();
        let mut names = self.inner().names_mut();
        for row in snapshot.scan(&catalogue(), ..) {
            let row = row?;
            if row.key().starts_with(HOLD_PREFIX) {
                continue;
            }
            let name = String::from_utf8_lossy(row.key()).into_owned();
            names.insert(read_id(&name, row.value())?, name.into());
        }
        Ok(())
    }
}

pub(crate) fn catalogue() -> Keyspace {
    Keyspace { id: KeyspaceId::CATALOGUE, name: "catalogue".into(), opening: 0 }
}

fn read_id(name: &str, entry: &[u8]) -> Result<KeyspaceId> {
    KeyspaceId::of_entry(entry).ok_or_else(|| {
        let what = "is not one that this program can read: use a newer one";
        Error::Invalid(format!("the catalogue entry of keyspace {name:?} {what}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_says_whether_the_keyspace_is_hashed() {
        assert_eq!(KeyspaceId(7).entry(), [0, 0, 0, 7]);
        let hashed = KeyspaceId::hashed(7, 64).unwrap();
        assert_eq!(hashed.entry(), [0x84, 0, 0, 7, 1]);
        for id in [KeyspaceId(7), hashed] {
            assert_eq!(read_id("events", &id.entry()).unwrap(), id);
        }
        // Another hash function, and none.
        for entry in [&[0x84, 0, 0, 7, 2][..], &[0x84, 0, 0, 7], &[0, 0, 0, 7, 1], &[7]] {
            let refused = read_id("events", entry).unwrap_err().to_string();
            assert!(refused.contains("use a newer one"), "{refused}");
        }
    }

    #[test]
    #[cfg(not(shuttle))]
    fn lifetimes_whose_name_was_lost_still_end() {
        let (disk, clock) =
            (Arc::new(env::SimDisk::new()), Arc::new(env::ManualClock::new(1_000_000)));
        let environment =
            crate::Environment { disk, clock: clock.clone(), seed: 1, has_background: false };
        let open = || crate::Options::new().open_in(environment.clone(), "db").unwrap();
        let db = open();
        let (rows, mut txn) = (db.keyspace("rows").unwrap(), db.begin());
        txn.put(&rows, "key", "12345678").unwrap();
        txn.set_lifetime(&rows, "key", std::time::Duration::from_secs(5)).unwrap();
        txn.commit().unwrap();
        for name in ["rows", key::LIFETIMES] {
            db.delete(&catalogue(), name).unwrap();
        }
        db.close().unwrap();
        let db = open();
        let [rows] = &db.name_lost_keyspaces().unwrap()[..] else { panic!("one is the user's") };
        assert!(db.get(rows, "key").unwrap().is_some());
        clock.advance(6000);
        db.maintain();
        assert_eq!(db.get(rows, "key").unwrap(), None);
    }
}
