//! Keys and leases after a recovery, which may have taken their shards back to different moments,
//! and after a restore, which may have left out keyspaces.
//!
//! | what is found | without a mend | the mend |
//! |---|---|---|
//! | a lease lists a key that has another one, or none | the lease shows it | off the list |
//! | a key is not on the list of its lease | it never ends | on the list |
//! | the lease of a key is not there | it never ends | the lease is granted anew |
//!
//! The row of the key counts. Finding these reads all rows, so requests go on meanwhile: a lease
//! that ends [looks at its keys](crate::attached) in any case. The head records the work until it
//! is done, so it begins again after a restart.

use std::collections::HashSet;

use futures_util::future::try_join_all;
use holm_client::{Result, Snapshot};
use tonic::Status;

use crate::login::Caller;
use crate::read::user_key;
use crate::refusal::failed;
use crate::row::Record;
use crate::store::{Store, read};
use crate::turn::Ask;
use crate::writer::Writer;

/// Keys that are mended together.
const AT_ONCE: usize = 256;

/// Has keys and leases match, and gives up the past that the recovery has made unreadable. Reads
/// one row if that was done.
pub(crate) async fn finish_recovery(
    store: &Store,
    writer: &Writer,
) -> std::result::Result<(), Status> {
    let found = async {
        store.follow_recovery().await?;
        let now = store.db.snapshot().await?;
        let head = store.head(&now).await?;
        if head.unmatched == 0 {
            return Ok(None);
        }
        store.forget_before(head.compacted).await?;
        unmatched(store, &now).await.map(|pairs| Some((head.replaced, pairs)))
    };
    let Some((history, pairs)) = found.await.map_err(|error| failed(&error))? else {
        return Ok(());
    };
    for some in pairs.chunks(AT_ONCE) {
        let mend = |(lease, key)| writer.ask(Caller::Server, Ask::Reattach { lease, key });
        try_join_all(some.iter().cloned().map(mend)).await?;
    }
    writer.ask(Caller::Server, Ask::Reattached(history)).await?;
    tracing::info!(event = "etcd_leases_matched", mended = pairs.len(), "keys and leases match");
    Ok(())
}

/// Returns the leases and keys that need a mend.
async fn unmatched(store: &Store, now: &Snapshot) -> Result<Vec<(i64, Vec<u8>)>> {
    let leases: HashSet<i64> = store.leases(now).await?.into_iter().map(|(id, _)| id).collect();
    let (mut rows, mut listed) = (now.scan(&store.attached, ..), HashSet::new());
    while let Some(row) = rows.try_next().await? {
        listed.extend(typed::decode::<(i64, Vec<u8>)>(row.key()));
    }
    let (mut rows, mut found) = (now.scan(&store.rows, ..), Vec::new());
    while let Some(row) = rows.try_next().await? {
        // A row that was not written through this API has no lease.
        let lease = read::<Record>(row.value()).map_or(0, |record| record.lease);
        if lease != 0 {
            let pair = (lease, user_key(row.key())?);
            if !listed.remove(&pair) || !leases.contains(&lease) {
                found.push(pair);
            }
        }
    }
    let lost = found.iter().map(|(lease, _)| *lease).filter(|lease| !leases.contains(lease));
    for lease in lost.collect::<HashSet<_>>() {
        let what = "a lost lease is granted anew: `etcdctl lease revoke` ends its keys at once";
        tracing::warn!(event = "etcd_lease_lost", lease = format!("{lease:x}"), "{what}");
    }
    found.extend(listed);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holm_client::Database;

    use super::*;
    use crate::proto::etcdserverpb::PutRequest;
    use crate::recovery::Recoveries;

    #[tokio::test]
    async fn each_key_ends_with_its_own_lease_and_with_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let mut store = Store::open(db.clone()).await.unwrap();
        let writer = Writer::start(store.clone());
        for id in 1..=3 {
            writer.ask(Caller::Server, Ask::Grant { id, ttl: 600 }).await.unwrap();
        }
        let keys = [("early", 0), ("late", 0), ("right", 1), ("unlisted", 2), ("lock", 3)];
        for (key, lease) in keys {
            let put = PutRequest { key: key.into(), lease, ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        }
        let pair = |lease: i64, key: &str| typed::encode(&(lease, key.as_bytes().to_vec()));
        db.put(&store.attached, pair(1, "early"), "").await.unwrap();
        db.put(&store.attached, pair(2, "late"), "").await.unwrap();
        db.delete(&store.attached, pair(2, "unlisted")).await.unwrap();
        db.delete(&store.leases, typed::encode(&3_i64)).await.unwrap();

        store.recoveries = Some(Recoveries::new(Arc::new(|| 5)));
        let writer = Writer::start(store.clone());
        let left_after = async |lease| {
            writer.ask(Caller::Server, Ask::Revoke(lease)).await.unwrap();
            let (now, mut left) = (db.snapshot().await.unwrap(), Vec::new());
            for (key, _) in keys {
                left.extend(store.record(&now, key.as_bytes()).await.unwrap().map(|_| key));
            }
            left.join(" ")
        };
        assert_eq!(left_after(1).await, "early late unlisted lock", "before the mends");
        let held = db.holds().await.unwrap()[0].from;
        finish_recovery(&store, &writer).await.unwrap();
        assert!(db.holds().await.unwrap()[0].from > held);
        assert_eq!(store.head(&db.snapshot().await.unwrap()).await.unwrap().unmatched, 0);
        assert_eq!(left_after(2).await, "early late lock");
        assert_eq!(left_after(3).await, "early late");
    }
}
