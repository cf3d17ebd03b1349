//! Tables that are mapped into memory: the same rows, and the same errors.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use holm::{Db, Error, Options, StorageError};

const ROWS: u32 = 3000;

fn value(row: u32) -> Vec<u8> {
    row.to_string().repeat(30).into_bytes()
}

/// Returns a closed database, and its largest table.
fn filled(name: &str) -> (PathBuf, PathBuf) {
    let folder = std::env::temp_dir().join(format!("holm-it-{name}-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let db = Db::open(&folder).unwrap();
    let rows = db.keyspace("rows").unwrap();
    let mut load = db.bulk_load(&rows);
    (0..ROWS).for_each(|row| load.add(row.to_be_bytes(), value(row)).unwrap());
    load.finish().unwrap();
    db.close().unwrap();
    let tables = std::fs::read_dir(folder.join("tables")).unwrap().map(|file| file.unwrap().path());
    let table = tables.max_by_key(|table| table.metadata().unwrap().len()).unwrap();
    (folder, table.canonicalize().unwrap())
}

fn is_mapped(table: &Path) -> bool {
    std::fs::read_to_string("/proc/self/maps").unwrap().contains(table.to_str().unwrap())
}

fn get(db: &Db, row: u32) -> holm::Result<Option<Vec<u8>>> {
    Ok(db.get(&db.keyspace("rows")?, row.to_be_bytes())?.map(Vec::from))
}

#[test]
fn tables_are_mapped_only_on_request_and_while_the_database_is_open() {
    let (folder, table) = filled("mapped-rows");
    for are_mapped in [false, true] {
        let db = Options::new().mapped_tables(are_mapped).open(&folder).unwrap();
        (0..ROWS).for_each(|row| assert_eq!(get(&db, row).unwrap(), Some(value(row))));
        assert_eq!(get(&db, ROWS).unwrap(), None);
        assert_eq!(is_mapped(&table), are_mapped);
        db.close().unwrap();
        assert!(!is_mapped(&table));
    }
    std::fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn a_mapped_table_that_is_changed_or_cut_is_an_error_that_names_it() {
    let (folder, table) = filled("mapped-damage");
    let db = Options::new().mapped_tables(true).open(&folder).unwrap();
    let is_damaged = |row| {
        let Err(Error::Storage(error)) = get(&db, row) else { return false };
        let StorageError::Damaged { path, .. } = &*error else { return false };
        path.file_name() == table.file_name()
    };
    let file = File::options().write(true).open(&table).unwrap();
    file.write_all_at(b"not what was written", 100).unwrap();
    assert!(is_damaged(0));
    assert_eq!(get(&db, ROWS / 2).unwrap(), Some(value(ROWS / 2)));
    // The system now answers each access with `SIGBUS`, as for a page that the disk cannot read.
    let whole = std::fs::read(&table).unwrap();
    file.set_len(0).unwrap();
    assert!(is_damaged(ROWS - 1));
    file.write_all_at(&whole, 0).unwrap();
    assert_eq!(get(&db, ROWS - 1).unwrap(), Some(value(ROWS - 1)));
    drop(db);
    std::fs::remove_dir_all(&folder).unwrap();
}
