//! The shell at a terminal, and scripts in which something fails.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{self, OpenptFlags};

use crate::bed::{Bed, HOLM};

/// Starts a shell at a terminal, at which some keys have been typed ahead. It lasts as long as the
/// file.
fn at_terminal(bed: &Bed, typed: &str) -> (Child, File) {
    let mut keys = File::from(pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap());
    pty::grantpt(&keys).and_then(|()| pty::unlockpt(&keys)).unwrap();
    let name = pty::ptsname(&keys, []).unwrap().into_string().unwrap();
    let mut shell = bed.command(HOLM);
    shell.arg("shell").env("TERM", "xterm").env("XDG_STATE_HOME", "state");
    shell.stdin(File::open(name).unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
    keys.write_all(typed.as_bytes()).unwrap();
    (shell.spawn().unwrap(), keys)
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

fn with_many_rows() -> Bed {
    let bed = Bed::new();
    let puts: String = (0..4000).map(|i| format!("put key{i:04} {i:0100}\n")).collect();
    assert_eq!(bed.holm(&["shell"], format!("begin\n{puts}commit\n").as_bytes()).code, 0);
    bed
}

#[test]
fn pasted_lines_are_run_one_by_one_up_to_an_error() {
    let bed = Bed::new();
    let pastes = ["put a 1\n", "# b\nbegin\nput b 2\ncommit", "begin\nput c 3\nput d\ncommit"];
    let typed = pastes.map(|lines| format!("\x1b[200~{lines}\x1b[201~\n")).concat();
    let (shell, _keys) = at_terminal(&bed, &format!("{typed}exit\n"));
    let said = text(shell.wait_with_output().unwrap().stdout);
    assert!(said.contains("the lines after line 3 were not run"), "{said:?}");
    assert_eq!(bed.ok(&["scan"]), "a\t1\nb\t2\n");
}

#[test]
fn control_c_stops_a_scan_and_leaves_its_transaction() {
    let bed = with_many_rows();
    let (mut shell, _keys) = at_terminal(&bed, "begin\nput a 1\nscan\ncommit\nexit\n");
    let mut out = BufReader::new(shell.stdout.take().unwrap());
    // The rows do not fit into the pipe, so the scan is under way.
    assert!(out.by_ref().lines().any(|line| line.unwrap().starts_with("key0001")));
    kill_process(Pid::from_child(&shell), Signal::INT).unwrap();
    assert!(std::io::read_to_string(out).unwrap().contains("error: stopped after"));
    assert!(shell.wait().unwrap().success());
    assert_eq!(bed.ok(&["get", "a"]), "1\n");
}

#[test]
fn a_script_touches_no_other_keyspace_or_moment_than_it_means() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    for (wrong, right) in
        [("ues x", "use default"), ("use\u{a0}x y", "use default"), ("at@1", "AT NOW")]
    {
        let script = format!("{wrong}\nget a\nscan\ndelete a\n{right}\nget a\n");
        let out = text(bed.holm(&["shell"], script.as_bytes()).out);
        assert!(out.matches("has failed").count() == 3 && out.ends_with("ok\n1\n"), "{out}");
    }
}

#[test]
fn a_scan_that_fails_midway_says_so_in_its_line() {
    let bed = with_many_rows();
    bed.ok(&["checkpoint", "copy"]);
    let table = text(bed.sh("ls -S holm-data/tables/*.table | head -1").stdout);
    let mut bytes = bed.read(table.trim());
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    bed.write(table.trim(), bytes);
    let text = text(bed.holm(&["shell"], b"scan --keys-only\n").out);
    assert!(text.starts_with("key0000 ") && text.contains(" error: "), "{text}");
    let json = bed.holm(&["-o", "json", "shell"], b"scan\n").out;
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert!(json["rows"][0]["key"] == "key0000" && json["error"].is_string());
}

/// At a server, its second read found what the first had not, and its commit failed.
#[test]
fn a_transaction_reads_one_moment_of_a_keyspace_that_is_created_meanwhile() {
    let bed = Bed::new();
    let server = crate::cluster::node(&bed, "db", &[]);
    let url = server.url();
    let cases = [("get q", "get q", "ok"), ("scan", "get q", "ok"), ("get q", "put r 1", "error")];
    for (number, (first, last, end)) in cases.into_iter().enumerate() {
        let at = ["--db", &url, "--keyspace", &format!("new{number}")];
        let mut shell = bed.start(&[&at[..], &["shell"]].concat());
        let mut lines = shell.stdin.take().unwrap();
        let mut answers = BufReader::new(shell.stdout.take().unwrap()).lines();
        let mut ask = |line: &str| {
            writeln!(lines, "{line}").unwrap();
            answers.next().unwrap().unwrap()
        };
        ask("begin");
        let before = ask(first);
        bed.ok(&[&at[..], &["put", "q", "1"]].concat());
        assert_eq!(ask(first), before);
        ask(last);
        let said = ask("commit");
        assert!(said.starts_with(end) && said.contains("conflict") == (end == "error"), "{said}");
        drop(lines);
        shell.wait().unwrap();
    }
}

#[test]
fn a_keyspace_that_does_not_exist_refuses_the_reads_that_another_one_does() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    let (future, long) = ("--at 2999-01-01T00:00:00Z", "k".repeat(20_000));
    for read in ["get", "scan"] {
        let wrong =
            format!("{read} a {future}\n{read} {long}\nbegin\n{read} a --at -1s\nrollback\n");
        for keyspace in ["default", "missing"] {
            let out = text(bed.holm(&["--keyspace", keyspace, "shell"], wrong.as_bytes()).out);
            assert_eq!(out.matches("error: ").count(), 3, "{keyspace}: {out}");
        }
    }
}
