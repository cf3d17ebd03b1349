//! Writes the new database of a copy.
//!
//! A bulk load writes each row once, but takes a flush and a new list of all tables, and knows no
//! lifetimes. So rows go in transactions until a long stretch of them has had no lifetime.

use std::path::Path;

use base::Timestamp;
use holm::{
    Accounts, BulkLoad, Checkpoint, Db, Durability, Error, Keyspace, KeyspaceOptions, Result,
};
use protocol::v1;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Bytes of rows without lifetimes after which a bulk load takes the next ones.
const LOAD_AFTER_BYTES: usize = 2 << 20;

/// A row, and the end of its lifetime.
type Row = (v1::Row, Option<Instant>);

/// What the new database gets, in this order.
pub(super) enum Part {
    Accounts(Accounts),
    Keyspace(String, KeyspaceOptions),
    Rows(Vec<Row>),
    /// Nothing is missing.
    End,
}

/// The keyspace that gets the rows.
struct Target {
    keyspace: Keyspace,
    load: Option<BulkLoad>,
    /// Bytes of rows since the last one with a lifetime.
    plain_bytes: usize,
}

impl Target {
    fn new(keyspace: Keyspace) -> Target {
        Target { keyspace, load: None, plain_bytes: 0 }
    }

    fn add(&mut self, db: &Db, rows: &[Row]) -> Result<()> {
        self.plain_bytes += rows.iter().map(|(it, _)| it.key.len() + it.value.len()).sum::<usize>();
        if rows.iter().any(|(_, end)| end.is_some()) {
            self.plain_bytes = 0;
        }
        if self.plain_bytes > LOAD_AFTER_BYTES && self.keyspace.buckets().is_none() {
            let load = self.load.get_or_insert_with(|| db.bulk_load(&self.keyspace));
            return rows.iter().try_for_each(|(row, _)| load.add(&row.key, &row.value));
        }
        self.end_load()?;
        // The checkpoint makes them durable.
        db.transaction().durability(Durability::None).run(|txn| {
            for (row, end) in rows {
                txn.put(&self.keyspace, &row.key, &row.value)?;
                if let Some(end) = end {
                    let left = end.saturating_duration_since(Instant::now());
                    txn.set_lifetime(&self.keyspace, &row.key, left)?;
                }
            }
            Ok(())
        })
    }

    fn end_load(&mut self) -> Result<()> {
        self.load.take().map_or(Ok(()), |load| load.finish().map(drop))
    }
}

/// Puts the new database together, from rows at `ts`. `Finished` if parts are missing.
pub(super) fn copy(
    unfinished: &Path,
    directory: &Path,
    ts: Timestamp,
    options: holm::Options,
    mut parts: mpsc::Receiver<Part>,
) -> Result<Checkpoint> {
    // Below, so that what a killed server leaves does not open as a database.
    let db = options.open(unfinished.join("part"))?;
    let mut target: Option<Target> = None;
    let end = |target: Option<Target>| target.map_or(Ok(()), |mut it| it.end_load());
    loop {
        match parts.blocking_recv().ok_or(Error::Finished)? {
            Part::Keyspace(name, options) => {
                end(target.take())?;
                target = Some(Target::new(db.keyspace_with(&name, options)?));
            }
            Part::Rows(rows) => {
                let Some(target) = &mut target else { continue };
                target.add(&db, &rows)?;
            }
            Part::Accounts(accounts) => db.change_accounts(|own| {
                own.clone_from(&accounts);
                Ok(())
            })?,
            Part::End => {
                end(target.take())?;
                // After an election the cluster's timestamps are ahead of the clock.
                return db.checkpoint_as_filled(directory, ts.next());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_copy_has_the_retention_of_the_original() {
        let parent = std::env::temp_dir().join(format!("holm-target-{}", std::process::id()));
        let ((parts, receiver), day) = (mpsc::channel(1), Duration::from_secs(86_400));
        assert!(parts.try_send(Part::End).is_ok());
        let options = holm::Options::new().retention(day);
        copy(&parent.join("a"), &parent.join("b"), Timestamp::ZERO, options, receiver).unwrap();
        let retention = Db::open(parent.join("b")).unwrap().retention();
        std::fs::remove_dir_all(parent).unwrap();
        assert_eq!(retention, day);
    }

    #[tokio::test(start_paused = true)]
    async fn loads_and_rows_with_lifetimes_take_turns_and_the_time_of_the_copy_counts() {
        const HOUR: Duration = Duration::from_secs(3600);
        let disk = std::sync::Arc::new(env::SimDisk::new());
        let environment = holm::Environment { disk, ..holm::Environment::system() };
        let db = holm::Options::new().open_in(environment, "db").unwrap();
        let (mut target, end) = (Target::new(db.keyspace("k").unwrap()), Instant::now() + 3 * HOUR);
        tokio::time::advance(2 * HOUR).await;
        for key in 0..6 {
            let value = vec![key; LOAD_AFTER_BYTES / 2].into();
            let row = v1::Row { key: vec![key].into(), value, ..Default::default() };
            target.add(&db, &[(row, (key == 3).then_some(end))]).unwrap();
            assert_eq!(target.load.is_some(), [1, 2, 5].contains(&key));
        }
        target.end_load().unwrap();
        for key in 0..6 {
            assert_eq!(db.get(&target.keyspace, [key]).unwrap().unwrap()[0], key);
            let left = db.lifetime(&target.keyspace, [key]).unwrap();
            assert_eq!(left.map(|left| left < 2 * HOUR), (key == 3).then_some(true));
        }
    }
}
