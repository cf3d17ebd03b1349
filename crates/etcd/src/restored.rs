//! The first opening of rows without the hold: they were restored or copied.
//!
//! Their timestamps do not tell which revision they are of, so they have no past. And clients may
//! remember later revisions of the original, so the revision jumps as after a
//! [recovery](crate::recovery).

use base::Timestamp;
use base::key::RESTORES;
use holm_client::{Batch, Error, Result, Snapshot};

use crate::accounts::{ROOT, User};
use crate::row::{Head, Record, Revisions};
use crate::store::{HEAD, Store, read, user_row, write};

/// Rows that are looked at if there is no head: another program may have put some of its own.
const FIRST_ROWS: usize = 1000;

/// A key among the members that no row has.
const NO_MEMBER: &[u8] = b"";

impl Store {
    /// Fails while a restore has not ended. The row that says whether clients have to log in may be
    /// among those that are missing.
    pub(crate) async fn check_restored(&self, now: &Snapshot) -> Result<()> {
        let noted = async {
            let Some(notes) = self.db.find_keyspace(RESTORES).await? else { return Ok(None) };
            for (name, _) in self.keyspaces() {
                if let Some(note) = now.get(&notes, name).await? {
                    return Ok(Some(note));
                }
            }
            Ok(None)
        };
        match noted.await {
            // Its user may have rights for its own keyspaces only.
            Ok(None) | Err(Error::Denied(_)) => Ok(()),
            Ok(Some(_)) => Err(Error::Invalid(
                "the keyspaces of etcd are restored only in part: let `holm restore` end, run it \
                 again, or restore into a new directory"
                    .into(),
            )),
            Err(error) => Err(error),
        }
    }

    /// Returns true if some of the first rows were written through this API.
    async fn has_records(&self, now: &Snapshot) -> Result<bool> {
        let mut rows = now.scan(&self.rows, ..).limit(FIRST_ROWS);
        while let Some(row) = rows.try_next().await? {
            if read::<Record>(row.value()).is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Has all revisions so far count as compacted. That of an import stays, unless it
    /// `is_doubted` or was served.
    pub(crate) async fn begin_past(&self, now: &Snapshot, is_doubted: bool) -> Result<()> {
        let key = typed::encode(&HEAD);
        let bytes = now.get(&self.revisions, &key).await?;
        let before: Head = bytes.as_deref().map_or(Ok(Head::default()), read)?;
        let from = before.revision;
        let is_new = from == Head::default().revision;
        // Users are written with a head.
        let has_lost_head = bytes.is_none() && self.has_root(now).await?;
        // Clients of the original may have written since the copy was made.
        let nodes = self.nodes(now).await?;
        let was_served = !before.is_importing() && !nodes.is_empty();
        let is_copy = nodes.iter().any(|(_, it)| ![0, self.db.id() as i64].contains(&it.database));
        if is_new
            && (before.is_importing()
                || !(is_copy || has_lost_head || self.has_records(now).await?))
        {
            return Ok(());
        }
        let head = match before.is_as_imported() && !is_doubted && !was_served {
            // The next import goes on from this revision.
            true => Head { compacted: from, restored: from, ..before },
            false => {
                let jumped = before.jumped(self.present().await?);
                // Only some of the keyspaces may have been copied.
                let head = Head { unmatched: before.unmatched + 1, ..jumped };
                match !before.guarded && self.may_have_been_guarded(now, before).await? {
                    true => Head { guarded: true, accounts: head.revision, ..head },
                    false => head,
                }
            }
        };
        let to = head.revision;
        let row = write(&Revisions::until(to))?;
        // If the check fails, another server has done this.
        let batch = Batch::new()
            .check(&self.revisions, &key, bytes.as_deref())
            .put(&self.revisions, typed::encode(&(to as u64)), row)
            .put(&self.revisions, &key, write(&head)?);
        if self.db.execute(batch).await?.is_committed() && to > from {
            let what = "the rows were restored or copied: earlier revisions count as compacted";
            tracing::warn!(event = "etcd_revision_jumps", from, to, "{what}");
            if head.guarded && !before.guarded {
                let what = "whether clients had to log in may be lost, so now they have to: root \
                            can end that with `etcdctl auth disable`";
                tracing::warn!(event = "etcd_login_needed", "{what}");
            }
        }
        Ok(())
    }

    /// Returns a timestamp of this moment. That of a snapshot is as old as the last commit, and a
    /// copy that was opened later may have jumped further since.
    async fn present(&self) -> Result<Timestamp> {
        self.db.delete(&self.members, NO_MEMBER).await
    }

    /// Returns true if there is a user root who can have turned logins on, and can turn them off.
    pub(crate) async fn has_root(&self, now: &Snapshot) -> Result<bool> {
        let root = now.get(&self.accounts, user_row(ROOT)).await?;
        let lacks_role = |row: &[u8]| read::<User>(row).is_ok_and(|it| !it.roles.contains(ROOT));
        Ok(root.is_some_and(|row| !lacks_role(&row)))
    }

    /// Returns true if there is such a root, and a later head than this one may be lost.
    async fn may_have_been_guarded(&self, now: &Snapshot, head: Head) -> Result<bool> {
        if !self.has_root(now).await? {
            return Ok(false);
        }
        let is_missing = now.get(&self.revisions, typed::encode(&HEAD)).await?.is_none();
        let last = self.transaction_of(now, head.revision).await?;
        let ended = last.map_or(Timestamp::ZERO, |(.., ended)| ended);
        Ok(is_missing || self.has_lost_since(ended).await?)
    }
}

#[cfg(test)]
mod tests {
    use base::key::ETCD_REVISIONS;
    use tonic::Request;

    use super::*;
    use crate::compaction::tests::Timed;
    use crate::proto::etcdserverpb::cluster_server::Cluster;
    use crate::row::Node;
    use crate::store::HOLD;

    /// Clients needed no login, and saw some of the keys.
    #[tokio::test]
    async fn nothing_is_served_until_a_restore_has_ended() {
        let db = Timed::open().await.api.store.db.clone();
        let notes = db.keyspace(RESTORES).await.unwrap();
        for keyspace in ["other", "etcd", ETCD_REVISIONS] {
            db.put(&notes, keyspace, "{}").await.unwrap();
        }
        db.release_hold(HOLD).await.unwrap();
        let refused = Store::open(db.clone()).await.err().unwrap();
        assert!(refused.to_string().contains("restored only in part"), "{refused}");
        db.delete(&notes, ETCD_REVISIONS).await.unwrap();
        assert!(Store::open(db.clone()).await.is_err(), "it may be restored by itself");
        db.delete(&notes, "etcd").await.unwrap();
        assert!(Store::open(db).await.is_ok());
    }

    #[tokio::test]
    async fn the_revision_jumps_unless_an_import_can_go_on_from_it() {
        let store = Timed::open().await.api.store.clone();
        // After the first, it is a copy of rows that were never served.
        for (imported, jumps) in [(7, true), (7, false), (6, true)] {
            let head = write(&Head { revision: 7, imported, ..Head::default() }).unwrap();
            store.db.put(&store.revisions, typed::encode(&HEAD), head).await.unwrap();
            store.db.release_hold(HOLD).await.unwrap();
            Store::open(store.db.clone()).await.unwrap();
            let head = store.head(&store.db.snapshot().await.unwrap()).await.unwrap();
            assert_eq!((head.revision > 1 << 40, head.compacted), (jumps, head.revision));
            store.db.execute(Batch::new().delete_range(&store.members, ..)).await.unwrap();
        }
    }

    /// Revisions were given a second time, and keys outlived their leases.
    #[tokio::test]
    async fn the_revision_jumps_if_only_the_keys_were_copied() {
        let store = Timed::open().await.api.store.clone();
        let record = write(&Record { modified: 9, ..Record::default() }).unwrap();
        for (value, jumps) in [(b"of another program".to_vec(), false), (record, true)] {
            store.db.put(&store.rows, crate::span::row_key(b"a"), value).await.unwrap();
            store.db.release_hold(HOLD).await.unwrap();
            Store::open(store.db.clone()).await.unwrap();
            let head = store.head(&store.db.snapshot().await.unwrap()).await.unwrap();
            assert_eq!((head.revision > 1 << 40, head.unmatched > 0), (jumps, jumps));
        }
    }

    /// Returns the head after the next opening of rows with an older one, which lack the hold.
    async fn head_after_copy(store: &Store) -> Head {
        let head = write(&Head { revision: 7, ..Head::default() }).unwrap();
        store.db.put(&store.revisions, typed::encode(&HEAD), head).await.unwrap();
        store.db.release_hold(HOLD).await.unwrap();
        Store::open(store.db.clone()).await.unwrap();
        store.head(&store.db.snapshot().await.unwrap()).await.unwrap()
    }

    /// A repair brought an older head back, with which no client had to log in.
    #[tokio::test]
    async fn a_login_is_needed_after_a_loss_if_there_is_a_root() {
        let cases = [(None, true), (Some("other"), true), (Some(ROOT), false), (Some(ROOT), true)];
        for (role, has_lost) in cases {
            let store = Timed::open().await.api.store.clone();
            let db = &store.db;
            if let Some(role) = role {
                let root = write(&User { password: None, roles: [role.into()].into() }).unwrap();
                db.put(&store.accounts, user_row(ROOT), root).await.unwrap();
            }
            if has_lost {
                db.hold(base::key::REPAIRED_HOLD, db.now().await.unwrap(), None).await.unwrap();
            }
            assert_eq!(head_after_copy(&store).await.guarded, role == Some(ROOT) && has_lost);
        }
    }

    #[tokio::test]
    async fn a_login_is_needed_if_only_the_users_are_left() {
        let store = Timed::open().await.api.store.clone();
        let root = write(&User { password: None, roles: [ROOT.into()].into() }).unwrap();
        store.db.put(&store.accounts, user_row(ROOT), root).await.unwrap();
        store.db.delete(&store.revisions, typed::encode(&HEAD)).await.unwrap();
        store.db.release_hold(HOLD).await.unwrap();
        Store::open(store.db.clone()).await.unwrap();
        assert!(store.head(&store.db.snapshot().await.unwrap()).await.unwrap().guarded);
    }

    /// It jumped to the time of the last commit, below the revisions of a later copy.
    #[tokio::test]
    async fn the_revision_jumps_to_the_present() {
        let timed = Timed::open().await;
        let store = timed.api.store.clone();
        let first = head_after_copy(&store).await.revision;
        let head = write(&Head { revision: 7, ..Head::default() }).unwrap();
        store.db.put(&store.revisions, typed::encode(&HEAD), head).await.unwrap();
        let then = store.db.snapshot().await.unwrap();
        timed.clock.advance(10_000);
        store.begin_past(&then, false).await.unwrap();
        let head = store.head(&store.db.snapshot().await.unwrap()).await.unwrap();
        assert_eq!(head.revision, first + 1_000_000);
    }

    /// Clients of the copy were sent to the original.
    #[tokio::test]
    async fn members_of_another_database_are_not_listed() {
        let api = Timed::open().await.api;
        for (id, name, database) in [(2_u64, "original", 7), (3, "older", 0)] {
            let node = Node { name: name.into(), peer: name.into(), client: name.into(), database };
            let row = write(&node).unwrap();
            api.store.db.put(&api.store.members, typed::encode(&id), row).await.unwrap();
        }
        let listed = api.member_list(Request::new(Default::default())).await.unwrap().into_inner();
        assert_eq!(Vec::from_iter(listed.members.iter().map(|it| &it.name)), ["holm-1", "older"]);
    }
}
