//! The accounts of a server's users: rows of the catalogue, so that they are in every copy of the
//! data. What they hold belongs to the server.
//!
//! ```text
//!   key    "/hold//user/" name        earlier programs pass over what begins with "/hold//"
//! ```

use std::collections::BTreeMap;

use base::{KeyRange, KeyspaceId, key};
use bytes::Bytes;
use types::{Durability, Result};

use crate::Db;
use crate::catalogue::catalogue;

const PREFIX: &[u8] = key::ACCOUNTS;

/// All accounts, by name.
pub type Accounts = BTreeMap<String, Bytes>;

/// Returns the engine's keys of all accounts.
pub fn account_keys() -> KeyRange {
    KeyspaceId::CATALOGUE.range(&KeyRange::prefix(PREFIX))
}

/// Returns the accounts in rows with these keys.
pub fn accounts_in(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Accounts {
    let account = |(row, value): (Bytes, Bytes)| {
        let (_, name) = key::decode(&row)?;
        Some((name_in(name), value))
    };
    rows.into_iter().filter_map(account).collect()
}

fn name_in(row: &[u8]) -> String {
    String::from_utf8_lossy(row.get(PREFIX.len()..).unwrap_or_default()).into_owned()
}

impl Db {
    /// Returns all accounts.
    ///
    /// # Errors
    /// Those of the disk.
    #[doc(hidden)]
    pub fn accounts(&self) -> Result<Accounts> {
        let snapshot = self.snapshot();
        let rows = snapshot.scan(&catalogue(), KeyRange::prefix(PREFIX)).map(|row| {
            let (key, value) = row?.into_parts();
            Ok((name_in(&key), value))
        });
        rows.collect()
    }

    /// Changes accounts, all of them or none. The closure may run several times.
    ///
    /// # Errors
    /// The closure's; as [`crate::Transaction::commit`].
    ///
    /// # Durability
    /// The change survives a loss of power once this returns.
    #[doc(hidden)]
    pub fn change_accounts(
        &self,
        mut change: impl FnMut(&mut Accounts) -> Result<()>,
    ) -> Result<()> {
        self.transaction().durability(Durability::Sync).run(|txn| {
            let mut before = Accounts::new();
            for row in txn.scan(&catalogue(), KeyRange::prefix(PREFIX)) {
                let (key, value) = row?.into_parts();
                before.insert(name_in(&key), value);
            }
            let mut after = before.clone();
            change(&mut after)?;
            let key = |name: &str| [PREFIX, name.as_bytes()].concat();
            for (name, value) in &after {
                if before.get(name) != Some(value) {
                    txn.put(&catalogue(), key(name), value)?;
                }
            }
            let gone = before.keys().filter(|name| !after.contains_key(*name));
            gone.into_iter().try_for_each(|name| txn.delete(&catalogue(), key(name)))
        })
    }
}
