//! The operations that a server must support, and the choice of its adaptor by address.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use tls::NodeCerts;

use super::embedded::Step;
use super::holm::Leaders;
use super::sql::Sql;
use super::{embedded, etcd, holm, mysql, postgres, redis};
use crate::store::Result;

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// `holm://host:port`.
    Holm(String),
    /// The same with TLS, and the folder of the certificates.
    Encrypted(String, PathBuf),
    /// A directory, opened by this process.
    Directory(PathBuf),
    /// `etcd://host:port`.
    Etcd(String),
    /// `redis://host:port`.
    Redis(String),
    /// `postgres://host:port`.
    Postgres(String),
    /// `mysql://host:port`.
    Mysql(String),
}

impl FromStr for Address {
    type Err = String;

    fn from_str(word: &str) -> std::result::Result<Address, String> {
        match word.split_once("://") {
            None => Ok(Address::Directory(word.into())),
            Some(("holm", host)) if host.ends_with(']') || !host.contains(':') => {
                Ok(Address::Holm(format!("{host}:{}", protocol::PORT)))
            }
            Some(("holm", host)) => Ok(Address::Holm(host.to_owned())),
            Some(("etcd", host)) => Ok(Address::Etcd(host.to_owned())),
            Some(("redis", host)) => Ok(Address::Redis(host.to_owned())),
            Some(("postgres", host)) => Ok(Address::Postgres(host.to_owned())),
            Some(("mysql", host)) => Ok(Address::Mysql(host.to_owned())),
            Some((scheme, _)) => Err(format!(
                "{scheme}:// is not known here: holm://, etcd://, redis://, postgres://, \
                 mysql://, a directory"
            )),
        }
    }
}

/// A connection that clients may share. Clones are cheap.
#[derive(Clone)]
pub(crate) enum Connection {
    Embedded(embedded::Connection),
    Holm(holm::Connection),
    Etcd(etcd::Connection),
    Redis(redis::Connection),
    Postgres(postgres::Connection),
    Mysql(mysql::Connection),
}

/// What databases with SQL are for here.
const ONLY_TRANSFERS: &str = "with SQL there are only transfers";

const ONLY_HOLM: &str = "this work is for Holm without TLS";

impl Connection {
    /// Connects to a server. With `buckets`, keys are those of a keyspace that is hashed into so
    /// many.
    pub(crate) async fn open(
        address: &Address,
        buckets: u32,
        leaders: &Leaders,
    ) -> Result<Connection> {
        Ok(match address {
            Address::Holm(host) => Connection::Holm(
                holm::Connection::open(host, None, buckets, leaders.clone()).await?,
            ),
            Address::Encrypted(host, certs) => {
                let certs = Some(Arc::new(NodeCerts::open(certs)?));
                Connection::Holm(
                    holm::Connection::open(host, certs, buckets, leaders.clone()).await?,
                )
            }
            _ if buckets > 0 => return Err("only a server of Holm has hashed keyspaces".into()),
            Address::Directory(path) => {
                Connection::Embedded(embedded::Connection::open(&path.to_string_lossy()).await?)
            }
            Address::Etcd(host) => Connection::Etcd(etcd::Connection::open(host).await?),
            Address::Redis(host) => Connection::Redis(redis::Connection::open(host).await?),
            Address::Postgres(host) => {
                Connection::Postgres(postgres::Connection::open(host).await?)
            }
            Address::Mysql(host) => Connection::Mysql(mysql::Connection::open(host).await?),
        })
    }

    /// Connects through the client library, which has whole transactions.
    pub(crate) async fn open_library(address: &Address) -> Result<Connection> {
        let url = match address {
            Address::Holm(host) => format!("holm://{host}"),
            Address::Directory(path) => path.to_string_lossy().into_owned(),
            _ => return Err(ONLY_HOLM.into()),
        };
        Ok(Connection::Embedded(embedded::Connection::open(&url).await?))
    }

    /// Runs a transaction that writes this value, again after each conflict.
    pub(crate) async fn transact(&mut self, steps: &[Step], value: &[u8]) -> Result<()> {
        match self {
            Connection::Embedded(embedded) => embedded.transact(steps, value).await,
            _ => Err(ONLY_HOLM.into()),
        }
    }

    /// Returns the number of connections for this many clients, if it is fixed: one for each client
    /// if a connection carries one request at a time, and one for a directory, which needs no
    /// connections.
    pub(crate) fn needed(address: &Address, clients: u32) -> Option<u32> {
        match address {
            Address::Redis(_) | Address::Postgres(_) | Address::Mysql(_) => Some(clients),
            Address::Directory(_) => Some(1),
            Address::Holm(_) | Address::Encrypted(..) | Address::Etcd(_) => None,
        }
    }

    /// Writes a key. Returns when it is on the server's disk.
    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        match self {
            Connection::Embedded(embedded) => embedded.put(key, value).await,
            Connection::Holm(holm) => holm.put(key, value).await,
            Connection::Etcd(etcd) => etcd.put(key, value).await,
            Connection::Redis(redis) => redis.put(key, value).await,
            Connection::Postgres(_) | Connection::Mysql(_) => Err(ONLY_TRANSFERS.into()),
        }
    }

    /// Reads a key's newest value, including every write acknowledged before.
    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        match self {
            Connection::Embedded(embedded) => embedded.get(key).await,
            Connection::Holm(holm) => holm.get(key).await,
            Connection::Etcd(etcd) => Ok(etcd.get(key).await?.map(|(value, _)| value)),
            Connection::Redis(redis) => redis.get(key).await,
            Connection::Postgres(_) | Connection::Mysql(_) => Err(ONLY_TRANSFERS.into()),
        }
    }

    /// Writes many keys in one transaction.
    pub(crate) async fn put_all(&mut self, rows: &[(&[u8], &[u8])]) -> Result<()> {
        match self {
            Connection::Embedded(embedded) => embedded.put_all(rows).await,
            Connection::Holm(holm) => holm.put_all(rows).await,
            Connection::Etcd(etcd) => etcd.put_all(rows).await,
            Connection::Redis(redis) => redis.put_all(rows).await,
            Connection::Postgres(_) | Connection::Mysql(_) => Err(ONLY_TRANSFERS.into()),
        }
    }

    /// Reads up to `limit` rows; returns their number.
    pub(crate) async fn scan(&mut self, from: &[u8], limit: u32) -> Result<usize> {
        match self {
            Connection::Embedded(embedded) => embedded.scan(from, limit).await,
            Connection::Holm(holm) => holm.scan(from, limit).await,
            Connection::Etcd(etcd) => etcd.scan(from, limit).await,
            Connection::Redis(_) => Err("its keys have no order".into()),
            Connection::Postgres(_) | Connection::Mysql(_) => Err(ONLY_TRANSFERS.into()),
        }
    }

    /// Replaces a value after reading it, and retries if it was changed in between.
    pub(crate) async fn change(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        match self {
            Connection::Embedded(embedded) => embedded.change(key, value).await,
            Connection::Holm(holm) => holm.change(key, value).await,
            Connection::Etcd(etcd) => etcd.change(key, value).await,
            Connection::Redis(_) => Err("it has no transactions that read first".into()),
            Connection::Postgres(_) | Connection::Mysql(_) => Err(ONLY_TRANSFERS.into()),
        }
    }

    /// Prepares transfers between so many accounts.
    pub(crate) async fn open_accounts(&mut self, count: u64) -> Result<()> {
        match self {
            Connection::Postgres(sql) => sql.open_accounts(count).await,
            Connection::Mysql(sql) => sql.open_accounts(count).await,
            // A missing one has its first balance.
            _ => Ok(()),
        }
    }

    /// Transfers 1 from an account to another, and tries again if it has lost against others.
    pub(crate) async fn transfer(&mut self, from: u64, to: u64) -> Result<()> {
        match self {
            Connection::Embedded(embedded) => embedded.transfer(from, to).await,
            Connection::Holm(holm) => holm.transfer(from, to).await,
            Connection::Postgres(sql) => sql.transfer(from, to).await,
            Connection::Mysql(sql) => sql.transfer(from, to).await,
            Connection::Etcd(_) | Connection::Redis(_) => Err("it makes no transfers here".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_say_whom_they_mean() {
        assert_eq!("holm://h:1".parse(), Ok(Address::Holm("h:1".into())));
        assert_eq!("etcd://h:1".parse(), Ok(Address::Etcd("h:1".into())));
        assert_eq!("some/data".parse(), Ok(Address::Directory("some/data".into())));
        assert!("http://h:1".parse::<Address>().unwrap_err().contains("redis://"));
    }

    #[test]
    fn a_directory_does_all_there_is_to_do() {
        let directory = std::env::temp_dir().join(format!("holm-load-test-{}", std::process::id()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let address = Address::Directory(directory.clone());
            let mut connection = Connection::open(&address, 0, &Leaders::default()).await.unwrap();
            connection.put(b"a", b"1").await.unwrap();
            connection.put_all(&[(b"b", b"2"), (b"c", b"3")]).await.unwrap();
            connection.change(b"b", b"4").await.unwrap();
            assert_eq!(connection.get(b"b").await.unwrap().unwrap(), "4");
            assert_eq!(connection.scan(b"b", 10).await.unwrap(), 2);
            let key = crate::records::key(7);
            let steps = [Step::Get(key), Step::Scan(key, 3), Step::Put(key)];
            connection.transact(&steps, b"5").await.unwrap();
            assert_eq!(connection.get(&key).await.unwrap().unwrap(), "5");
        });
        drop(runtime);
        std::fs::remove_dir_all(directory).unwrap();
    }
}
