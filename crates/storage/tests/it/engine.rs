//! An engine on a simulated disk, and the calls that a shard makes of it, for the tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::{Timestamp, checksum};
use env::{Disk, SimDisk};
use storage::batch::encode_batch;
use storage::compaction::CompactionOptions;
use storage::table::TableOptions;
use storage::wal::{Lsn, WalOptions};
use storage::{Engine, EngineOptions, MemoryOptions, Recovery, Result, Value};

pub(crate) const PATH: &str = "db";

pub(crate) fn options() -> EngineOptions {
    EngineOptions {
        create: true,
        owner: "test".into(),
        new_id: [7; 16],
        hash_seed: 7,
        wal: WalOptions { segment_bytes_min: 8 << 10, segment_bytes_max: 8 << 10, spares_max: 1 },
        table: TableOptions::default(),
        memory: MemoryOptions::of_budget(64 << 20),
        compaction: CompactionOptions::for_flush_bytes(1 << 20),
        log_bytes_max: 64 << 20,
    }
}

pub(crate) fn open(disk: &SimDisk) -> Result<(Engine, Recovery)> {
    Engine::open(Arc::new(disk.clone()), Path::new(PATH), options())
}

pub(crate) fn engine(disk: &SimDisk) -> Arc<Engine> {
    Arc::new(open(disk).unwrap().0)
}

pub(crate) fn ts(raw: u64) -> Timestamp {
    Timestamp::from_raw(raw)
}

/// Commits one write as the shard does, without making it durable; returns the positions of its
/// record in the log.
pub(crate) fn write(engine: &Engine, raw: u64, key: &str, value: Value<'_>) -> (Lsn, Lsn) {
    let payload = encode_batch([(key.as_bytes(), value)].into_iter(), 100);
    let crc = checksum::of(&[&payload]);
    let (begin, end, memtable) = engine.append(ts(raw - 1), ts(raw), &payload, crc).unwrap();
    assert!(memtable.pin_writer().insert(key.as_bytes(), ts(raw), value));
    (begin, end)
}

/// Seals the memtable after the last commit in it.
pub(crate) fn seal(engine: &Engine, raw: u64) {
    engine.seal(ts(raw));
}

/// Flushes the sealed memtables up to a visible timestamp.
pub(crate) fn flush_sealed(engine: &Engine, raw: u64) -> Result<()> {
    while engine.flush_next(ts(raw))? {}
    Ok(())
}

/// Writes everything up to the last commit to tables.
pub(crate) fn flush(engine: &Engine, raw: u64) -> Result<()> {
    seal(engine, raw);
    flush_sealed(engine, raw)
}

/// As [`write`], durably.
pub(crate) fn put(engine: &Engine, raw: u64, key: &str, value: &[u8]) -> Lsn {
    let (_, end) = write(engine, raw, key, Value::Put(value));
    sync(engine, end).unwrap();
    end
}

/// Adds rows with one value as a bulk load.
pub(crate) fn load(
    engine: &Arc<Engine>,
    raw: u64,
    keys: impl Iterator<Item = String>,
    value: &[u8],
) {
    let mut writer = engine.bulk_write();
    keys.for_each(|key| writer.add(key.as_bytes(), value).unwrap());
    engine.add_bulk(&mut writer.finish().unwrap(), ts(raw)).unwrap();
}

pub(crate) fn sync(engine: &Engine, position: Lsn) -> Result<()> {
    engine.sync_to_then(position, &|| ())
}

pub(crate) fn get(engine: &Arc<Engine>, raw: u64, key: &str) -> Option<Vec<u8>> {
    let found = engine.pin_at(ts(raw)).unwrap().get(key.as_bytes()).unwrap();
    found.map(|(_, value)| value.to_vec())
}

pub(crate) fn tables(disk: &SimDisk) -> Vec<PathBuf> {
    let names = disk.list(&Path::new(PATH).join("tables")).unwrap();
    names.into_iter().map(|name| Path::new(PATH).join("tables").join(name)).collect()
}
