//! Holm in this process, through the same calls as a program: the difference to a server is the
//! cost of the network.

use bytes::Bytes;
use holm_client::{Database, Keyspace};

use super::holm::{account, balance_of};
use crate::records::KEY_BYTES;
use crate::store::Result;

/// An open database. Clients share it.
#[derive(Clone)]
pub(crate) struct Connection {
    db: Database,
    keyspace: Keyspace,
}

/// An operation of a transaction.
pub(crate) enum Step {
    Get(Key),
    Put(Key),
    Scan(Key, usize),
}

type Key = [u8; KEY_BYTES];

impl Connection {
    pub(crate) async fn open(directory: &str) -> Result<Connection> {
        let db = Database::open(directory).await?;
        let keyspace = db.keyspace("default").await?;
        Ok(Connection { db, keyspace })
    }

    pub(crate) async fn put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.db.put(&self.keyspace, key, value).await?;
        Ok(())
    }

    pub(crate) async fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.db.get(&self.keyspace, key).await?)
    }

    pub(crate) async fn put_all(&self, rows: &[(&[u8], &[u8])]) -> Result<()> {
        let mut txn = self.db.begin();
        for (key, value) in rows {
            txn.put(&self.keyspace, key, value)?;
        }
        txn.commit().await?;
        Ok(())
    }

    pub(crate) async fn scan(&self, from: &[u8], limit: u32) -> Result<usize> {
        let snapshot = self.db.snapshot().await?;
        let mut rows = snapshot.scan(&self.keyspace, from..).limit(limit as usize);
        let mut count = 0;
        while rows.try_next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    pub(crate) async fn transfer(&self, from: u64, to: u64) -> Result<()> {
        loop {
            let mut txn = self.db.begin();
            for (id, added) in [(from, -1), (to, 1)] {
                let key = account(id);
                let balance = balance_of(txn.get(&self.keyspace, &key).await?.as_deref())?;
                txn.put(&self.keyspace, &key, (balance + added).to_string())?;
            }
            match txn.commit().await {
                Err(holm::Error::Conflict(_)) => {}
                done => return Ok(done.map(|_| ())?),
            }
        }
    }

    /// Runs a transaction, again after each conflict.
    pub(crate) async fn transact(&self, steps: &[Step], value: &[u8]) -> Result<()> {
        loop {
            let mut txn = self.db.begin();
            for step in steps {
                match step {
                    Step::Get(key) => _ = txn.get(&self.keyspace, key).await?,
                    Step::Put(key) => txn.put(&self.keyspace, key, value)?,
                    Step::Scan(from, limit) => {
                        txn.scan(&self.keyspace, &from[..]..).limit(*limit).collect().await?;
                    }
                }
            }
            match txn.commit().await {
                Err(holm::Error::Conflict(_)) => {}
                done => return Ok(done.map(|_| ())?),
            }
        }
    }

    pub(crate) async fn change(&self, key: &[u8], value: &[u8]) -> Result<()> {
        loop {
            let mut txn = self.db.begin();
            txn.get(&self.keyspace, key).await?;
            txn.put(&self.keyspace, key, value)?;
            match txn.commit().await {
                Err(holm::Error::Conflict(_)) => {}
                done => return Ok(done.map(|_| ())?),
            }
        }
    }
}
