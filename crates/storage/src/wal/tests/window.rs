//! Segments and records that are longer than what is read at once.

use super::*;
use crate::wal::reader::window::WINDOW_BYTES;

fn long_segments() -> WalOptions {
    let bytes = 8 * WINDOW_BYTES as u64;
    WalOptions { segment_bytes_min: bytes, segment_bytes_max: bytes, spares_max: 1 }
}

/// The header of the second record comes to lie on each side of the window's end, and across it.
#[test]
fn records_and_their_vouchers_are_found_across_the_end_of_a_window() {
    for first_bytes in (WINDOW_BYTES - 128..WINDOW_BYTES).step_by(8).chain([3 * WINDOW_BYTES]) {
        let disk = new_disk();
        let (wal, _) = open_with(&disk, Lsn(0), long_segments()).unwrap();
        let payloads = [vec![1; first_bytes], vec![2; 30]];
        payloads.iter().for_each(|payload| wal.sync_to(append_bytes(&wal, payload)).unwrap());
        assert!(open_with(&disk, Lsn(0), long_segments()).unwrap().1 == payloads, "{first_bytes}");
        disk.flip_bit(folder().join(segment_name(1)), SEGMENT_HEADER_BYTES + 20, 0).unwrap();
        let read = read_log(&disk, &folder(), ID, Lsn(0), |_| Ok(()));
        assert!(matches!(read, Err(Error::Damaged { .. })), "{first_bytes}");
    }
}
