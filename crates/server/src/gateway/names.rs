//! The names and numbers of keyspaces, which the first shard has.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use base::{KeyspaceId, Timestamp};
use holm::Error;
use protocol::error::to_status;
use protocol::{keyspaces, v1};

use super::asked::Later;
use super::{Gateway, Head};
use crate::service::Answered;

/// The keyspaces that this node has met. A keyspace keeps its number, unless a recovery loses it.
#[derive(Default)]
pub(crate) struct Names {
    known: RwLock<Known>,
    all_made_at: AtomicU64,
    /// The last plan of a recovery that this node has accepted.
    recovery: AtomicU64,
    were_forgotten: AtomicBool,
}

#[derive(Default)]
struct Known {
    ids: HashMap<Arc<str>, KeyspaceId>,
    names: HashMap<KeyspaceId, Arc<str>>,
}

impl Names {
    /// Forgets all names if this is a new plan: the first shard may lose some by it.
    pub(crate) fn note_recovery(&self, plan: u64) {
        if self.recovery.swap(plan, Ordering::Relaxed) != plan {
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            self.were_forgotten.fetch_or(!known.ids.is_empty(), Ordering::Relaxed);
            *known = Known::default();
        }
    }

    /// Returns true if what shards were told of names may be outdated.
    pub(super) fn were_forgotten(&self) -> bool {
        self.were_forgotten.load(Ordering::Relaxed)
    }

    pub(super) fn find(&self, name: &str) -> Option<KeyspaceId> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).ids.get(name).copied()
    }

    pub(super) fn name_of(&self, id: KeyspaceId) -> Option<Arc<str>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).names.get(&id).cloned()
    }

    /// Returns a timestamp at which all of them were there.
    pub(super) fn all_made_at(&self) -> Timestamp {
        Timestamp::from_raw(self.all_made_at.load(Ordering::SeqCst))
    }

    /// Adds a keyspace that was there at a timestamp.
    pub(super) fn insert(&self, name: &str, id: KeyspaceId, made_at: Timestamp) {
        self.all_made_at.fetch_max(made_at.raw(), Ordering::SeqCst);
        let Known { ids, names } = &mut *self.known.write().unwrap_or_else(PoisonError::into_inner);
        let name = Arc::<str>::from(name);
        // An answer from before a recovery may have given it another number.
        if let Some(before) = ids.insert(name.clone(), id).filter(|it| names.get(it) == Some(&name))
        {
            names.remove(&before);
        }
        names.insert(id, name);
    }
}

fn identifier(keyspace: &v1::Keyspace) -> Answered<KeyspaceId> {
    keyspaces::identifier(keyspace).ok_or_else(|| {
        let what = format!("{}: this node is too old for such a keyspace", keyspace.name);
        to_status(&Error::Invalid(what))
    })
}

impl Gateway {
    /// Returns the number of a keyspace.
    pub(crate) async fn keyspace(&self, name: &str) -> Answered<KeyspaceId> {
        match self.names.find(name) {
            Some(id) => Ok(id),
            None => self.find_keyspace(name).await,
        }
    }

    /// Returns the name of a keyspace; `None` if there is none with this number.
    pub(crate) async fn name_of(&self, id: KeyspaceId) -> Answered<Option<String>> {
        if self.names.name_of(id).is_none() {
            let asked = v1::ListKeyspacesRequest::default();
            let listed = self.ask_first(&Head::default(), asked).await?.into_inner();
            let now = self.now(&Head::default()).await?;
            for keyspace in listed.keyspaces {
                self.names.insert(&keyspace.name, identifier(&keyspace)?, now);
            }
        }
        if self.names.name_of(id).is_none() {
            // The keyspace of lifetimes is not listed.
            self.find_lifetimes().await?;
        }
        Ok(self.names.name_of(id).map(|name| name.to_string()))
    }

    /// Asks the first shard for the number of a keyspace. Boxed, because a question to a shard may
    /// need such a number itself.
    fn find_keyspace<'s>(&'s self, name: &'s str) -> Later<'s, Answered<KeyspaceId>> {
        Box::pin(async move {
            let asked = v1::OpenKeyspaceRequest { name: name.to_string(), ..Default::default() };
            let found = self.ask_first(&Head::default(), asked).await?.into_inner();
            let id = identifier(&found)?;
            let made_at = match found.created_ts {
                0 => self.now(&Head::default()).await?,
                ts => Timestamp::from_raw(ts),
            };
            self.names.insert(name, id, made_at);
            Ok(id)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name that the first shard had lost kept its number, which another keyspace could get.
    #[test]
    fn names_are_asked_for_again_after_a_recovery() {
        let names = Names::default();
        names.note_recovery(5);
        names.insert("events", KeyspaceId(7), Timestamp::ZERO);
        names.note_recovery(5);
        assert_eq!((names.find("events"), names.were_forgotten()), (Some(KeyspaceId(7)), false));
        assert_eq!(names.name_of(KeyspaceId(7)).as_deref(), Some("events"));
        names.note_recovery(6);
        assert_eq!((names.find("events"), names.were_forgotten()), (None, true));
        assert_eq!(names.name_of(KeyspaceId(7)), None);
        [7, 8].into_iter().for_each(|id| names.insert("events", KeyspaceId(id), Timestamp::ZERO));
        assert_eq!([7, 8].map(|id| names.name_of(KeyspaceId(id)).is_some()), [false, true]);
    }
}
