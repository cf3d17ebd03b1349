//! Named keyspaces: separate maps from keys to values that share transactions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::{KeyRange, KeyspaceId};
use bytes::Bytes;
use types::{Error, Result};

use crate::db::Inner;

/// A keyspace of an open database. Cheap to clone.
///
/// It stands for a number in that database, so each database needs its own. Where the number is
/// that of another keyspace, reads and writes are refused with `Invalid`.
#[derive(Clone)]
pub struct Keyspace {
    pub(crate) id: KeyspaceId,
    pub(crate) name: Arc<str>,
    /// The opening of a database that it is from; 0 if it is the same in all.
    pub(crate) opening: u64,
}

impl PartialEq for Keyspace {
    fn eq(&self, other: &Keyspace) -> bool {
        self.id == other.id && self.name == other.name
    }
}

impl Eq for Keyspace {}

impl Keyspace {
    /// Returns the keyspace's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the keyspace's number in the database.
    pub fn id(&self) -> u32 {
        self.id.0
    }

    /// Returns the number of buckets over which its keys are spread; `None` if it is in order.
    pub fn buckets(&self) -> Option<u32> {
        self.id.buckets()
    }

    #[inline]
    pub(crate) fn is_of(&self, opening: u64) -> bool {
        self.opening == opening || self.opening == 0
    }

    pub(crate) fn key(&self, user_key: &[u8]) -> Bytes {
        Bytes::from(self.id.encode(user_key))
    }

    /// Returns the engine's keys of a range.
    pub(crate) fn ranges(&self, range: &KeyRange) -> impl Iterator<Item = KeyRange> {
        self.id.ranges(range)
    }
}

impl Inner {
    /// Refuses a keyspace of another database, unless its number has the same name here.
    #[inline]
    pub(crate) fn check_is_own(&self, keyspace: &Keyspace) -> Result<()> {
        if self.has_opened(keyspace) { Ok(()) } else { self.names().check(keyspace, false) }
    }

    /// The same for a read. A number that no keyspace has here is read as empty, as in a checkpoint
    /// from before the keyspace.
    #[inline]
    pub(crate) fn check_is_no_other(&self, keyspace: &Keyspace) -> Result<()> {
        if self.has_opened(keyspace) { Ok(()) } else { self.names().check(keyspace, true) }
    }

    #[inline]
    fn has_opened(&self, keyspace: &Keyspace) -> bool {
        // The shards of a cluster share their keyspaces.
        keyspace.is_of(self.opening) || !self.owns_engine
    }
}

/// The keyspaces of an open database, by number and by name.
#[derive(Default)]
pub(crate) struct Names {
    /// Tells this opening from the others of the process.
    pub(crate) opening: u64,
    by_id: BTreeMap<KeyspaceId, Arc<str>>,
    by_name: BTreeMap<Arc<str>, KeyspaceId>,
    /// The highest number, also of a keyspace whose commit has failed and may still take place.
    highest: u32,
}

impl Names {
    pub(crate) fn new() -> Names {
        static OPENINGS: AtomicU64 = AtomicU64::new(1);
        Names { opening: OPENINGS.fetch_add(1, Ordering::Relaxed), ..Names::default() }
    }

    pub(crate) fn insert(&mut self, id: KeyspaceId, name: Arc<str>) {
        self.by_name.insert(name.clone(), id);
        self.by_id.insert(id, name);
        self.highest = self.highest.max(id.number());
    }

    /// Keeps a number from being given again.
    pub(crate) fn doubt(&mut self, id: KeyspaceId) {
        self.highest = self.highest.max(id.number());
    }

    pub(crate) fn name_of(&self, id: KeyspaceId) -> Option<&Arc<str>> {
        self.by_id.get(&id)
    }

    /// Fails if the number of a keyspace has another name here.
    #[cold]
    pub(crate) fn check(&self, keyspace: &Keyspace, may_be_unknown: bool) -> Result<()> {
        if self.name_of(keyspace.id).map_or(may_be_unknown, |it| *it == keyspace.name) {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "the keyspace {:?} is of another database: get it from this one, with `Db::keyspace`",
            keyspace.name
        )))
    }

    pub(crate) fn find(&self, name: &str) -> Option<Keyspace> {
        let (name, &id) = self.by_name.get_key_value(name)?;
        Some(Keyspace { id, name: name.clone(), opening: self.opening })
    }

    /// Returns all keyspaces, sorted by name.
    pub(crate) fn all(&self) -> impl Iterator<Item = Keyspace> {
        self.by_name.iter().map(|(name, &id)| Keyspace {
            id,
            name: name.clone(),
            opening: self.opening,
        })
    }

    /// Returns the number after the highest one in use; `None` if there is none left.
    pub(crate) fn next_number(&self) -> Option<u32> {
        // The highest bit is for hashed keyspaces.
        self.highest.checked_add(1).filter(|next| KeyspaceId(*next).buckets().is_none())
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyspace({})", self.name)
    }
}
