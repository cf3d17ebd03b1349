//! Exit codes that need more than a command line to test.

use std::io::{BufRead, BufReader, Read, Write};

use base::checksum;

use crate::bed::{Bed, HOLM};

#[test]
fn a_database_that_is_open_elsewhere_is_locked() {
    let bed = Bed::new();
    let mut shell = bed.start(&["shell"]);
    let mut stdin = shell.stdin.take().unwrap();
    stdin.write_all(b"put a 1\n").unwrap();
    let mut line = String::new();
    BufReader::new(shell.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("ok @"), "{line}");

    let said = bed.holm(&["get", "a"], b"");
    assert_eq!(said.code, 3, "{said:?}");
    assert!(said.err.contains(&format!("pid {}", shell.id())), "{said:?}");
    assert!(
        said.err
            .contains("if it is a server, use its address, by default --db holm://127.0.0.1:4656"),
        "{said:?}"
    );
    // `inspect` needs no lock.
    assert!(bed.ok(&["inspect", "wal"]).contains("transaction"));

    drop(stdin);
    assert!(shell.wait().unwrap().success());
    assert_eq!(bed.ok(&["get", "a"]), "1\n");
}

#[test]
fn a_newer_format_is_refused() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    let head = "holm format 99\nid 00112233445566778899aabbccddeeff\n";
    let crc = checksum::of(&[head.as_bytes()]);
    bed.write("holm-data/FORMAT", format!("{head}crc32c {crc:08x}\n"));
    let said = bed.holm(&["get", "a"], b"");
    assert_eq!(said.code, 5, "{said:?}");
    assert!(said.err.contains("use a newer program"), "{said:?}");
}

#[test]
fn a_reader_that_has_had_enough_is_no_failure() {
    let bed = Bed::new();
    let puts: String = (0..4000).map(|i| format!("put key{i:04} {}\n", "v".repeat(100))).collect();
    let script = format!("begin\n{puts}commit\n");
    assert_eq!(bed.holm(&["shell"], script.as_bytes()).code, 0);
    for arguments in [&["scan"][..], &["export"], &["export", "--format", "csv"]] {
        let mut child = bed.start(arguments);
        // 400 KB do not fit into a pipe, so the program is still writing when this end is closed.
        let mut some = [0; 10];
        child.stdout.take().unwrap().read_exact(&mut some).unwrap();
        let said = crate::bed::Said::from(child.wait_with_output().unwrap());
        assert_eq!((said.code, said.err.as_str()), (0, ""), "{arguments:?}");
    }
}

/// The advice was to run the lines after the last one, which commits half of the transaction.
#[test]
fn a_script_whose_reader_has_left_goes_on_with_the_begin_of_its_transaction() {
    let bed = Bed::new();
    let puts: String = (0..40_000).map(|i| format!("put key{i} 1\n")).collect();
    bed.write("script", format!("use shop\nput a 1\nbegin\n{puts}commit\n"));
    let said = String::from_utf8(bed.sh("holm shell < script | head -n 5").stdout).unwrap();
    let advice = "line 3 was rolled back: run the lines after 2, in the keyspace \"shop\"";
    assert!(said.contains(advice), "{said}");
}

#[test]
fn secrets_in_the_wrong_place_are_not_repeated() {
    let (bed, key) = (Bed::new(), "5e".repeat(32));
    let (address, url) = (format!("ada:{key}@host"), format!("holm://ada:{key}@host"));
    bed.write("holm.toml", format!("backup = s3://{address}/folder\n"));
    for arguments in [
        &["--db", &url, "get", "a"][..],
        &["--db", &format!("http://{address}"), "get", "a"],
        &["--db", &format!("holm:/{address}"), "get", "a"],
        &["--db", &format!("{address}:4656"), "get", "a"],
        &["config", "print", "--effective", "--join", &address],
        &["config", "print", "--effective", "--config", "holm.toml"],
        &["config", "print", "--effective", "--backup", "b", "--backup-key", &key],
    ] {
        let said = bed.holm(arguments, b"");
        assert!(said.code == 2 && said.out.is_empty() && !said.err.contains(&key), "{said:?}");
    }
}

/// A variable that was not set turned the encryption of backups off.
#[test]
fn an_empty_flag_turns_no_protection_off() {
    for flag in ["--join", "--backup", "--backup-key"] {
        let said = Bed::new().holm(&["config", "print", "--effective", flag, ""], b"");
        assert!(said.code == 2 && said.err.contains("it is empty"), "{said:?}");
    }
}

/// The segment of that name in the database was shown.
#[test]
fn a_segment_that_lies_elsewhere_is_not_taken_for_that_of_the_database() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    bed.ok(&["inspect", "wal", "0000000001.wal"]);
    bed.write("0000000001.wal", "of another database");
    for file in ["0000000001.wal", "missing/0000000001.wal"] {
        assert_eq!(bed.holm(&["inspect", "wal", file], b"").code, 1, "{file}");
    }
}

#[test]
fn damage_is_a_failure_also_if_the_reader_has_left() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    bed.ok(&["compact"]);
    for file in std::fs::read_dir(bed.path.join("holm-data/tables")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.iter_mut().take(8).for_each(|byte| *byte ^= 0xff);
        std::fs::write(path, bytes).unwrap();
    }
    for arguments in [&["repair"][..], &["inspect", "table"]] {
        let (_, writer) = std::io::pipe().unwrap();
        let ended = bed.command(HOLM).args(arguments).stdout(writer).output().unwrap();
        assert_eq!(ended.status.code(), Some(4), "{ended:?}");
    }
}

#[test]
fn help_completions_and_manuals_are_there() {
    let bed = Bed::new();
    for command in
        ["get", "put", "delete", "scan", "shell", "import", "export", "stats", "verify", "inspect"]
            .iter()
            .chain(&["repair", "holds", "demo", "completions", "man", "bench"])
    {
        assert!(bed.ok(&[command, "--help"]).contains("Usage:"), "{command}");
    }
    for shell in ["bash", "zsh", "fish"] {
        assert!(bed.ok(&["completions", shell]).contains("verify"), "{shell}");
    }
    assert!(bed.ok(&["man"]).starts_with(".ie"));
    bed.ok(&["man", "pages"]);
    assert!(bed.path.join("pages/holm-scan.1").exists());
    assert!(bed.ok(&["bench", "--list"]).contains("commits"));
    // The flag works before and after the command, as for all other commands.
    for arguments in [["-o", "json", "bench", "--list"], ["bench", "--list", "-o", "json"]] {
        assert!(bed.ok(&arguments).starts_with("{\"stores\": {\"holm\": "), "{arguments:?}");
    }
}

#[test]
fn a_target_for_backups_that_can_never_work_is_an_invalid_setting() {
    for command in [&["config", "print", "--effective"][..], &["start"]] {
        let said = Bed::new().holm(&[command, &["--backup", "s4://bucket"]].concat(), b"");
        assert!(said.code == 2 && said.err.contains("s3://BUCKET"), "{said:?}");
    }
}

#[test]
fn a_key_that_is_too_long_for_a_lifetime_leaves_no_keyspace() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    let key = "k".repeat(base::limits::KEY_BYTES_MAX);
    assert_eq!(bed.holm(&["--keyspace", "new", "put", &key, "1", "--lifetime", "1h"], b"").code, 1);
    assert!(!bed.ok(&["keyspaces"]).contains("new"));
}
