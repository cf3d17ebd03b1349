//! Where data blocks lie in the pages of their file.

use super::*;
use crate::table::block::{TRAILER_BYTES, unseal};
use crate::table::{BlockRole, TableDescription};

fn written(model: &Model, options: TableOptions) -> TableDescription {
    let disk = SimDisk::new();
    build(&disk, model, options);
    let table = open(&disk).unwrap();
    check_has(&table, model);
    table.describe().unwrap()
}

#[test]
fn a_block_of_short_rows_lies_in_one_page_and_wastes_little() {
    for value_bytes in (0..=228).step_by(4) {
        let options = TableOptions { index_block_bytes: 200, ..uncompressed() };
        let blocks = written(&rows(600, value_bytes), options).blocks;
        // The first entry behind an index may cross the end of a page.
        for [_, block] in
            blocks.array_windows().filter(|two| two.iter().all(|it| it.role == BlockRole::Data))
        {
            assert!(block.offset % 4096 + block.bytes <= 4096, "{value_bytes}: {block:?}");
            assert!(block.bytes - block.raw_bytes <= (value_bytes + 28 + TRAILER_BYTES) as u64);
        }
    }
}

#[test]
fn tables_with_long_rows_or_compression_keep_the_format_that_earlier_programs_read() {
    assert_eq!(written(&rows(300, 229), uncompressed()).format_version, 3);
    assert_eq!(written(&rows(300, 100), TableOptions::default()).format_version, 3);
}

#[test]
fn padding_that_is_longer_than_its_block_is_damage() {
    for block in [&[3][..], &[0, 2, 3]] {
        let crc = base::checksum::of(&[block, &[0; 8]]).to_le_bytes();
        let flaw = unseal([block, &crc].concat().into(), 0).unwrap_err();
        assert!(flaw.what.contains("padding") && !flaw.is_unsupported);
    }
}
