//! Of each key, the version that was the newest before a repair is so afterwards.

use super::*;

const LOADED: KeyspaceId = KeyspaceId(5);

/// Returns an empty database, and the engine that has it open.
fn empty() -> (Layered, Arc<Engine>) {
    let layered = Layered { disk: SimDisk::new(), rows: Rows::new(), ts: 0 };
    let engine = layered.open();
    (layered, engine)
}

fn close(engine: Arc<Engine>) {
    engine.close().unwrap();
}

impl Layered {
    fn flush(&self, engine: &Engine) {
        engine.seal(Timestamp::from_raw(self.ts));
        assert!(engine.flush_next(Timestamp::from_raw(self.ts)).unwrap());
    }

    /// Checks the rows after a repair without the manifest.
    fn check_without_manifest(&self) {
        self.disk.remove(&file_of(&self.disk, "MANIFEST")).unwrap();
        self.repair();
        assert!(self.found() == self.rows);
    }
}

/// The log is written in several tables. The one with the tombstone left it out as garbage.
#[test]
fn a_key_that_was_deleted_in_the_log_stays_deleted() {
    let (mut layered, engine) = empty();
    layered.commit(&engine, LOADED, 0, Some(b"gone"));
    (0..200).for_each(|at| layered.commit(&engine, KeyspaceId(6), at, Some(&[1; 900])));
    layered.commit(&engine, LOADED, 0, None);
    close(engine);
    // As a compaction does.
    let ts = Some(Timestamp::from_raw(layered.ts));
    let shared: Arc<dyn Disk> = Arc::new(layered.disk.clone());
    let mut manifest = Manifest::open(shared, &path(), DatabaseId([7; 16])).unwrap();
    manifest.apply(&Edit { gc_watermark: ts, last_ts: ts, ..Edit::default() }).unwrap();
    layered.disk.remove(&file_of(&layered.disk, "FORMAT")).unwrap();
    layered.repair();
    assert!(layered.found() == layered.rows);
}

#[test]
fn a_bulk_load_that_a_repair_has_rewritten_stays_older_than_later_commits() {
    let (mut layered, engine) = empty();
    layered.bulk_load(&engine, LOADED);
    layered.flush(&engine);
    close(engine);
    let loaded = layered.state().tables.into_values().find(|it| it.ts_override.is_some());
    let file = path().join(TABLES_FOLDER).join(table_name(loaded.unwrap().number));
    let blocks = Table::open(&layered.disk, &file).unwrap().describe().unwrap().blocks;
    let filter = blocks.iter().find(|block| block.role == BlockRole::Filter).unwrap();
    layered.disk.flip_bit(&file, filter.offset, 1).unwrap();
    layered.repair();
    layered.check_without_manifest();
}

#[test]
fn a_bulk_load_stays_newer_than_deletions_whose_table_was_rewritten() {
    let (mut layered, engine) = empty();
    layered.bulk_load(&engine, LOADED);
    close(engine);
    // A compaction gives them a higher number, too.
    let first = file_of(&layered.disk, &table_name(*layered.state().tables.keys().min().unwrap()));
    layered.disk.rename(&first, &first.with_file_name(table_name(999))).unwrap();
    layered.check_without_manifest();
}

#[test]
fn a_bulk_load_stays_newer_than_deletions_that_are_only_in_the_log() {
    let (mut layered, engine) = empty();
    layered.commit(&engine, LOADED, 0, Some(b"before"));
    layered.commit(&engine, LOADED, 0, None);
    engine.collect(Timestamp::from_raw(layered.ts));
    layered.flush(&engine);
    assert!(layered.state().tables.is_empty(), "both were garbage");
    let (mut writer, key) = (engine.bulk_write(), [&LOADED.prefix()[..], &key(0)].concat());
    writer.add(&key, b"loaded").unwrap();
    engine.add_bulk(&mut writer.finish().unwrap(), Timestamp::from_raw(9)).unwrap();
    layered.rows.insert(key, b"loaded".into());
    close(engine);
    layered.check_without_manifest();
}
