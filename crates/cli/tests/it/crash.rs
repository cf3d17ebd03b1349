//! Kills the program while it works.

use std::fmt::Write as _;
use std::io::Write;

use crate::bed::Bed;

#[test]
fn an_import_that_was_killed_goes_on() {
    let bed = Bed::new();
    let mut lines = String::new();
    for number in 0..20_000 {
        writeln!(lines, "{{\"key\":\"k{number:05}\",\"value\":\"v{number}\"}}").unwrap();
    }
    bed.write("all.jsonl", &lines);
    // Wherever the import is killed, continuing it completes the data. It cannot end before the
    // kill, because its input stays open.
    let places = [0, 100_000, 400_000, lines.len()];
    let ways = places.into_iter().flat_map(|bytes| [(bytes, true), (bytes, false)]);
    for (bytes, in_batches) in ways {
        let db = format!("killed-after-{bytes}-{in_batches}");
        let mut arguments = vec!["--db", &db, "import", "-"];
        arguments.extend(in_batches.then_some("--batches"));
        let mut import = bed.start(&arguments);
        let mut stdin = import.stdin.take().unwrap();
        stdin.write_all(&lines.as_bytes()[..bytes]).unwrap();
        import.kill().unwrap();
        import.wait().unwrap();
        drop(stdin);

        let said =
            bed.holm(&["--db", &db, "import", "-", "--continue", "-o", "json"], lines.as_bytes());
        assert_eq!(said.code, 0, "{said:?}");
        let out = String::from_utf8(said.out).unwrap();
        assert!(out.starts_with("{\"records\":20000,\"continued_after\":"), "{out}");
        bed.ok(&["--db", &db, "export", "found.jsonl"]);
        assert!(bed.read("found.jsonl") == lines.as_bytes(), "killed after {bytes} bytes");
    }
}

#[test]
fn what_the_shell_acknowledged_survives_its_death() {
    let bed = Bed::new();
    let mut shell = bed.start(&["shell"]);
    let mut stdin = shell.stdin.take().unwrap();
    let mut answers = std::io::BufReader::new(shell.stdout.take().unwrap());
    for number in 0..20 {
        writeln!(stdin, "put k{number} v{number}").unwrap();
        let mut line = String::new();
        std::io::BufRead::read_line(&mut answers, &mut line).unwrap();
        assert!(line.starts_with("ok @"), "{line}");
    }
    // Writes of an open transaction are not promised.
    write!(stdin, "begin\nput k0 changed\n").unwrap();
    for _ in 0..2 {
        std::io::BufRead::read_line(&mut answers, &mut String::new()).unwrap();
    }
    shell.kill().unwrap();
    shell.wait().unwrap();
    for number in 0..20 {
        assert_eq!(bed.ok(&["get", &format!("k{number}")]), format!("v{number}\n"));
    }
}

#[test]
fn the_demo_loses_no_coin() {
    let bed = Bed::new();
    let arguments = ["demo", "--seconds", "1", "--kills", "3", "--seed", "7", "-o", "json"];
    let result = bed.ok(&arguments);
    for part in
        ["\"kills_survived\":3", "\"lost\":0", "\"total_always_exact\":true", "\"wrong\":[]"]
    {
        assert!(result.contains(part), "{result}");
    }
    // No files are left behind.
    assert_eq!(std::fs::read_dir(&bed.path).unwrap().count(), 0);
}

#[test]
fn a_few_kills_tear_nothing() {
    let bed = Bed::new();
    let result = bed.ok(&["kill-test", "--kills", "6", "--seed", "3", "-o", "json"]);
    assert!(result.contains("\"kills\":6"), "{result}");
}

#[test]
fn a_directory_that_is_there_is_not_taken_for_a_test_by_any_path() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    for command in ["demo", "kill-test", "cluster-test"] {
        let said = bed.holm(&[command, "--dir", &format!("{command}/../holm-data")], b"");
        assert!(said.code != 0 && said.err.contains("exists already"), "{said:?}");
    }
    assert_eq!(bed.ok(&["get", "a"]).trim(), "1");
}

#[test]
fn an_import_that_loses_its_server_says_how_to_go_on() {
    let bed = Bed::new();
    let mut served = crate::served::Served::start(&bed, &[]);
    let lines: String =
        (0..20_000).map(|n| format!("{{\"key\":\"{n}\",\"value\":\"1\"}}\n")).collect();
    let mut import = bed.start(&["--db", &served.url(), "import", "-"]);
    import.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
    // The first batch is acknowledged once a later one is there.
    let is_there = || bed.holm(&["--db", &served.url(), "get", "5000"], b"").code == 0;
    crate::cluster::until_true("some batches are imported", is_there);
    served.signal("-KILL");
    served.wait();
    let ended = import.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(7) && said.contains("go on with --continue"), "{said}");
}
