//! The keyspaces of a remote database, and the names that this client has learnt.

use std::sync::{Arc, PoisonError};

use base::{KeyspaceId, Timestamp};
use protocol::v1;
use types::{Error, KeyspaceOptions, Result};

use super::{Boxed, Remote};
use crate::keyspace::{Home, Keyspace, RemoteKeyspace};

impl Remote {
    /// Returns the keyspace with a name; creates it if `create` is given.
    pub(crate) fn keyspace<'a>(
        &'a self,
        name: &'a str,
        create: Option<KeyspaceOptions>,
    ) -> Boxed<'a, Result<Keyspace>> {
        Box::pin(async move {
            // Servers open it for each other. It is no keyspace of a program.
            if name == protocol::lifetimes::LIFETIMES {
                create.as_ref().map(|_| types::check_keyspace_name(name)).transpose()?;
                return Err(Error::NoSuchKeyspace { name: name.to_string() });
            }
            let tiered = create.as_ref().is_some_and(KeyspaceOptions::is_tiered);
            let buckets = create.as_ref().and_then(KeyspaceOptions::buckets);
            let request = v1::OpenKeyspaceRequest {
                name: name.to_string(),
                create: create.is_some(),
                tiered,
                // No keyspace can have one, and 0 stands for one in order.
                buckets: buckets.map_or(0, |buckets| buckets.max(1)),
            };
            let answer = self.call("open_keyspace", |node| {
                let (mut client, request) = (node.client(), request.clone());
                async move { client.open_keyspace(request).await }
            });
            let answer = answer.await;
            if let (Err(Error::Invalid(_)), Some(buckets)) = (&answer, buckets) {
                // With the number that the program has given.
                types::check::check_buckets(buckets)?;
            }
            self.learn(answer?)
        })
    }

    /// Returns the keyspace with a name, if it exists.
    pub(crate) async fn find_keyspace(&self, name: &str) -> Result<Option<Keyspace>> {
        match self.keyspace(name, None).await {
            Ok(found) => Ok(Some(found)),
            Err(Error::NoSuchKeyspace { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns all keyspaces.
    pub(crate) fn keyspaces(&self) -> Boxed<'_, Result<Vec<Keyspace>>> {
        Box::pin(async move {
            let answer = self.call("list_keyspaces", |node| {
                let mut client = node.client();
                async move { client.list_keyspaces(v1::ListKeyspacesRequest {}).await }
            });
            answer.await?.keyspaces.into_iter().map(|keyspace| self.learn(keyspace)).collect()
        })
    }

    /// Returns the creation timestamp of a keyspace; `None` if an older server does not send it.
    pub(crate) fn created<'a>(
        &'a self,
        keyspace: &'a Keyspace,
    ) -> Boxed<'a, Result<Option<Timestamp>>> {
        Box::pin(async move {
            keyspace.id_in(self)?;
            let answer = self.call("open_keyspace", |node| {
                let (mut client, name) = (node.client(), keyspace.name().to_string());
                let request = v1::OpenKeyspaceRequest { name, ..Default::default() };
                async move { client.open_keyspace(request).await }
            });
            let created_ts = answer.await?.created_ts;
            Ok((created_ts > 0).then(|| Timestamp::from_raw(created_ts)))
        })
    }

    fn learn(&self, keyspace: v1::Keyspace) -> Result<Keyspace> {
        let id = KeyspaceId(keyspace.id);
        self.note_seen(Timestamp::from_raw(keyspace.created_ts));
        let mut names = self.names.write().unwrap_or_else(PoisonError::into_inner);
        let name = names.entry(id).or_insert_with(|| keyspace.name.as_str().into()).clone();
        drop(names);
        // Calls name keyspaces by their numbers here, and handles of the earlier one may be in use.
        if *name != *keyspace.name {
            return Err(Error::Invalid(format!(
                "the keyspace {:?} has the number that {name:?} had, as after a recovery of the \
                 cluster: open the database again",
                keyspace.name
            )));
        }
        if let Some(identifier) = protocol::keyspaces::identifier(&keyspace) {
            self.shards.name(&keyspace.name, identifier);
        }
        Ok(self.name_keyspace(id, name, keyspace.buckets))
    }

    /// `buckets` is 0 for a keyspace in order.
    pub(crate) fn name_keyspace(&self, id: KeyspaceId, name: Arc<str>, buckets: u32) -> Keyspace {
        let (database, client) = (self.database_id(), self.home);
        let keyspace = RemoteKeyspace { id, database, client, buckets };
        Keyspace { name, home: Home::Remote(keyspace) }
    }

    pub(crate) fn database_id(&self) -> u128 {
        let id = self.database.get().map(|known| &known.id[..]).unwrap_or_default();
        id.iter().fold(0, |number, byte| number << 8 | u128::from(*byte))
    }

    /// Returns true if a keyspace belongs to this database, and then remembers its name.
    pub(crate) fn knows(&self, keyspace: &RemoteKeyspace, name: &Arc<str>) -> bool {
        if keyspace.client == self.home {
            return true;
        }
        keyspace.database == self.database_id() && {
            let mut names = self.names.write().unwrap_or_else(PoisonError::into_inner);
            *names.entry(keyspace.id).or_insert_with(|| name.clone()) == *name
        }
    }

    /// Returns a keyspace that this client has opened, for its keys. Errors also name others, such
    /// as that of lifetimes, which no client can use.
    pub(crate) fn opened(&self, id: KeyspaceId) -> Option<Keyspace> {
        Some(self.name_keyspace(id, self.name_of(id)?, 0))
    }

    /// Returns the name of a keyspace that this client has seen.
    pub(super) fn name_of(&self, id: KeyspaceId) -> Option<Arc<str>> {
        self.names.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }
}
