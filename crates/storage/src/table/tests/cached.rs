//! Which blocks go into the block cache, and what the counters count.

use base::KeyRange;

use super::*;

const ROWS: u64 = 20_000;

fn key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

fn large(disk: &SimDisk) -> TableSummary {
    let entry = |number: u64| ((key(number).to_vec(), !7), Some(vec![b'v'; 100]));
    let options = TableOptions { compression: Compression::None, ..TableOptions::default() };
    build(disk, &(0..ROWS).map(entry).collect(), options)
}

/// Returns the number of reads that `work` causes.
fn reads(context: &TableContext, work: impl FnOnce()) -> u64 {
    let before = context.stats.counts().reads;
    work();
    context.stats.counts().reads - before
}

fn found(table: &Table, number: u64) -> bool {
    get(table, &key(number), Timestamp::MAX).unwrap().is_some()
}

#[test]
fn a_read_that_is_repeated_needs_no_disk() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, context) = open_cached(&disk, 8 << 20);
    assert_eq!(reads(&context, || assert!(found(&table, 9_000))), 2);
    assert_eq!(reads(&context, || assert!(found(&table, 9_000))), 0);
    assert!(reads(&context, || (0..ROWS).for_each(|n| assert!(found(&table, n)))) > 500);
    assert_eq!(reads(&context, || (0..ROWS).for_each(|n| assert!(found(&table, n)))), 0);
    let stats = context.cache.as_ref().unwrap().stats();
    assert!(stats.bytes > 2_400_000 && stats.bytes < 2_700_000, "{stats:?}");
    assert!(stats.hits > 4 * ROWS - 2_000 && stats.misses < 1_000, "{stats:?}");
}

#[test]
fn a_full_cache_takes_a_block_when_it_is_missed_again() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, context) = open_cached(&disk, 256 << 10);
    table.pin_metadata().unwrap();
    (0..ROWS - 1_000).for_each(|number| assert!(found(&table, number)));
    let read = || reads(&context, || assert!(found(&table, ROWS - 100)));
    assert_eq!([read(), read(), read()], [1, 1, 0]);
}

#[test]
fn the_blocks_of_a_replaced_table_leave_the_cache() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, context) = open_cached(&disk, 8 << 20);
    table.pin_metadata().unwrap();
    (0..ROWS).for_each(|number| assert!(found(&table, number)));
    table.mark_obsolete(crate::directory::FileId::table(1), &Default::default());
    assert_eq!(context.cache.as_ref().unwrap().stats().bytes, 0);
}

#[test]
fn metadata_that_is_pinned_is_not_in_the_cache() {
    let disk = SimDisk::new();
    let summary = large(&disk);
    let (table, context) = open_cached(&disk, 8 << 20);
    let without = table.metadata_bytes();
    assert_eq!(reads(&context, || table.pin_metadata().unwrap()), summary.properties.partitions);
    assert_eq!(context.cache.as_ref().unwrap().stats().entries, 0);
    // A filter with ten bits per key, and the index entry of each block.
    let pinned = (table.metadata_bytes() - without) as u64;
    let expected = ROWS * 10 / 8 + 44 * summary.properties.data_blocks;
    assert!(pinned > expected * 9 / 10 && pinned < expected * 11 / 10, "{pinned}, not {expected}");
    // An uncached point read needs one read of the disk.
    assert_eq!(reads(&context, || assert!(found(&table, 9_000))), 1);

    let context = TableContext { is_metadata_pinned: true, ..context };
    context.cache.as_ref().unwrap().set_capacity(0);
    let table = Table::open_shared(&disk, Path::new(PATH), context.clone()).unwrap();
    assert_eq!(reads(&context, || assert!(found(&table, 9_000))), 2);
    assert_eq!(reads(&context, || assert!(found(&table, 9_000))), 1);
}

#[test]
fn filters_are_counted() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, context) = open_cached(&disk, 8 << 20);
    (0..1000).for_each(|number| assert!(found(&table, number)));
    let absent = (0..1000).map(|number| [&key(number)[..], b"x"].concat());
    assert!(absent.into_iter().all(|key| get(&table, &key, Timestamp::MAX).unwrap().is_none()));
    let counts = context.stats.counts();
    assert_eq!(counts.filter_positives + counts.filter_negatives, 2000);
    assert_eq!(counts.filter_positives, 1000 + counts.filter_false_positives);
    assert!(counts.filter_false_positives < 40, "{counts:?}");
}

#[test]
fn a_long_scan_goes_around_the_cache_and_a_short_one_stays() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, context) = open_cached(&disk, 8 << 20);
    let cache = context.cache.clone().unwrap();
    let scan = |table: &Table, range: KeyRange| {
        let (mut scan, mut count) = (table.scan(range), 0);
        while scan.next().unwrap().is_some() {
            count += 1;
        }
        count
    };
    assert_eq!(scan(&table, KeyRange::all()), ROWS);
    assert_eq!(cache.stats().entries, 0);
    // All but the first row, because only a scan of the whole range reads ahead from the start.
    assert_eq!(scan(&table, KeyRange::from(&key(1)[..]..)), ROWS - 1);
    assert!(cache.stats().entries <= 24 + 1, "{:?}", cache.stats());
    let range = KeyRange::new(key(5_000).to_vec(), key(5_100).to_vec());
    assert!(reads(&context, || assert_eq!(scan(&table, range.clone()), 100)) > 1);
    assert_eq!(reads(&context, || assert_eq!(scan(&table, range.clone()), 100)), 0);
    let mut cursor = table.sequential_cursor(1 << 20);
    assert!(reads(&context, || assert!(cursor.seek_first().unwrap())) > 0);
}

#[test]
fn damage_is_not_cached() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, _) = open_cached(&disk, 8 << 20);
    disk.flip_bit(PATH, 100, 3).unwrap();
    assert!(get(&table, &key(0), Timestamp::MAX).is_err());
    assert!(get(&table, &key(0), Timestamp::MAX).is_err());
    disk.flip_bit(PATH, 100, 3).unwrap();
    assert!(found(&table, 0));
}

/// A backup read 128 KiB for each of a thousand buckets.
#[test]
fn the_reads_of_a_sequential_cursor_grow_after_a_seek() {
    let disk = SimDisk::new();
    large(&disk);
    let (table, context) = open_cached(&disk, 8 << 20);
    table.pin_metadata().unwrap();
    let (mut cursor, before) = (table.sequential_cursor(128 << 10), context.stats.counts());
    assert!(cursor.seek(&key(5_000), Timestamp::MAX).unwrap());
    assert!(context.stats.counts().read_bytes - before.read_bytes < 8 << 10);
    assert!(reads(&context, || while cursor.next().unwrap() {}) < 20);
}
