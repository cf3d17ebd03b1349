//! `holm start` as a process: its announcements, its shutdown, and its supervision.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use holm_client::Database;
use serde_json::Value;

use crate::bed::{Bed, HOLM, Said};

/// A running server, which is killed on drop.
pub(crate) struct Served {
    child: Child,
    /// The line that it printed once clients could connect.
    pub(crate) greeting: String,
    /// `127.0.0.1:PORT`.
    pub(crate) address: String,
    pub(crate) admin: String,
    log: BufReader<ChildStderr>,
}

impl Served {
    /// Serves the directory `holm-data` of a bed, on free ports.
    pub(crate) fn start(bed: &Bed, arguments: &[&str]) -> Served {
        Served::of(Served::command(bed, arguments))
    }

    /// The same with variables in its environment.
    pub(crate) fn start_with(bed: &Bed, variables: &[(&str, &str)], arguments: &[&str]) -> Served {
        let mut command = Served::command(bed, arguments);
        command.envs(variables.iter().copied());
        Served::of(command)
    }

    fn of(mut command: Command) -> Served {
        let mut child = command.spawn().unwrap();
        let mut said = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut said).unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap());
        if said.is_empty() {
            log.read_to_string(&mut said).unwrap();
            panic!("no server: {said}");
        }
        let greeting = said.trim_end().to_string();
        let after = |scheme| {
            let (_, rest) = greeting.split_once(scheme).unwrap();
            rest.split([',', '"']).next().unwrap().to_string()
        };
        let (address, admin) = (after("holm://"), after("http://"));
        Served { child, greeting, address, admin, log }
    }

    fn command(bed: &Bed, arguments: &[&str]) -> Command {
        let mut command = bed.command(HOLM);
        command.args(["start", "--admin", "127.0.0.1:0"]);
        if !arguments.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        let stdin = if arguments.contains(&"--faults") { Stdio::piped() } else { Stdio::null() };
        command.args(arguments).stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(crate) fn url(&self) -> String {
        format!("holm://{}", self.address)
    }

    /// Returns the status code and text of an admin page.
    pub(crate) fn page(&self, path: &str) -> (u16, String) {
        page(&self.admin, path)
    }

    pub(crate) fn signal(&self, name: &str) {
        self.signals()(name);
        // On a busy machine, the other threads go on until the one that takes the signal runs.
        let state = format!("/proc/{}/status", self.child.id());
        let runs = |status: String| ["State:\tR", "State:\tS"].iter().any(|it| status.contains(it));
        if name == "-STOP" {
            let is_suspended = || !std::fs::read_to_string(&state).is_ok_and(runs);
            crate::cluster::until_true("the server is suspended", is_suspended);
        }
    }

    /// Returns what sends signals while another thread reads the log.
    pub(crate) fn signals(&self) -> impl Fn(&str) + use<> {
        let id = self.child.id().to_string();
        move |name| assert!(Command::new("kill").args([name, &id]).status().unwrap().success())
    }

    /// Begins or ends a fault of a server that was started with `--faults`.
    pub(crate) fn switch_faults(&self, line: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    /// Reads the log up to an event.
    pub(crate) fn log_to(&mut self, event: &str) -> Value {
        self.log_to_one_of(&[event])
    }

    /// Reads the log up to the first of some events.
    pub(crate) fn log_to_one_of(&mut self, events: &[&str]) -> Value {
        let mut line = String::new();
        loop {
            line.clear();
            assert!(self.log.read_line(&mut line).unwrap() > 0, "the log ended before {events:?}");
            let read: Value = serde_json::from_str(&line).unwrap_or_else(|_| panic!("{line}"));
            if events.iter().any(|event| read["event"] == *event) {
                return read;
            }
        }
    }

    /// Kills the process; returns true if the rest of its log has an event in this time.
    pub(crate) fn kill_and_find(&mut self, event: &str, time: Range<SystemTime>) -> bool {
        const DAY_S: f64 = 86_400.0;
        let _ = self.child.kill();
        let [from, to] =
            [time.start, time.end].map(|it| it.duration_since(UNIX_EPOCH).unwrap().as_secs_f64());
        let lines = (&mut self.log).lines().map_while(Result::ok);
        let events = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
        events.filter(|read| read["event"] == event).any(|read| {
            // As in 2026-12-17T09:30:00.123456Z.
            let of_day = read["timestamp"].as_str().unwrap().split(['T', 'Z']).nth(1).unwrap();
            let at = of_day.split(':').fold(0.0, |sum, it| 60.0 * sum + it.parse::<f64>().unwrap());
            f64::rem_euclid(at - from, DAY_S) < to - from
        })
    }

    /// Returns the exit code if the process has ended.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.child.try_wait().unwrap().map(|status| status.code().unwrap_or(-1))
    }

    /// Waits for the end of the process; returns its exit code.
    pub(crate) fn wait(&mut self) -> i32 {
        // Reads the rest of the log, which could otherwise keep the process from ending.
        let _ = std::io::copy(&mut self.log, &mut std::io::sink());
        self.child.wait().unwrap().code().unwrap_or(-1)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn page(admin: &str, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(admin).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, text) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), text.to_string())
}

/// Only the log said so, and `holm cluster` advised to join others to this server.
#[test]
fn a_server_that_keeps_its_own_database_in_spite_of_join_warns_until_others_join_it() {
    let bed = Bed::new();
    bed.ok(&["--db", "n1", "put", "a", "1"]);
    let first = crate::cluster::node(&bed, "n1", &["--join", &bed.address()]);
    let warns = |command| {
        let said = bed.holm(&["--db", &first.url(), command], b"");
        String::from_utf8_lossy(&said.out).contains("--join was ignored")
    };
    assert_eq!(["status", "cluster"].map(warns), [true; 2]);
    assert_eq!(first.page("/readyz").0, 200);
    let _second = crate::cluster::node(&bed, "n2", &["--join", &first.address]);
    crate::cluster::until(&bed, &first, |status| status["leader"] == 1);
    assert_eq!(["status", "cluster"].map(warns), [false; 2]);
}

/// A script runs `holm cluster init` after the service has started.
#[test]
fn a_node_that_waits_to_join_has_started_and_says_why_it_is_not_ready() {
    let bed = Bed::new();
    let (socket, listen, admin) = (bed.path.join("notify"), bed.address(), bed.address());
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(crate::cluster::PATIENCE)).unwrap();
    let mut command = bed.command(HOLM);
    command.args(["start", "--listen", &listen, "--admin", &admin, "--join", &bed.address()]);
    let mut node = command.env("NOTIFY_SOCKET", &socket).stderr(Stdio::null()).spawn().unwrap();
    let mut told = [0; 7];
    let pages = manager.recv(&mut told).map(|_| ["/readyz", "/metrics"].map(|it| page(&admin, it)));
    let plan = bed.holm(&["--db", &format!("holm://{listen}"), "cluster", "recover", "plan"], b"");
    node.kill().unwrap();
    node.wait().unwrap();
    let [ready, metrics] = pages.unwrap();
    assert_eq!(&told, b"READY=1");
    assert!(ready.0 == 503 && ready.1.contains("[-] starting"), "{ready:?}");
    assert!(metrics.1.contains("serves no data yet"), "{metrics:?}");
    assert!(plan.err.contains("`holm cluster init`"), "{plan:?}");
}

#[test]
fn a_benchmark_that_is_stopped_leaves_no_server_and_no_data() {
    let bed = Bed::new();
    let load = ["bench", "load", "--start", "holm", "--seconds", "600", "--records", "2"];
    let mut bench = bed.start(&load);
    let address = || {
        let data = std::fs::read_dir(&bed.path).ok()?.next()?.ok()?;
        let log = std::fs::read_to_string(data.path().join("log0")).ok()?;
        Some(log.split_once("holm://")?.1.split_once(',')?.0.to_string())
    };
    let listens = crate::cluster::wait_for(|| address().ok_or_else(|| "no server".into()));
    let mut client = TcpStream::connect(listens).unwrap();
    assert!(bed.sh(&format!("kill {}", bench.id())).status.success());
    assert_eq!(bench.wait().unwrap().code(), Some(143));
    assert_eq!(std::fs::read_dir(&bed.path).unwrap().count(), 0);
    // It ends with the server.
    client.set_read_timeout(Some(crate::cluster::PATIENCE)).unwrap();
    let ended = client.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_ne!(ended, Err(std::io::ErrorKind::WouldBlock));
}

#[test]
fn whoever_looks_after_it_is_told() {
    let bed = Bed::new();
    let socket = bed.path.join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    let told = || {
        let mut buffer = [0; 64];
        let len = manager.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..len]).into_owned()
    };
    let arguments = ["--slow", "0s", "-o", "json"];
    let mut served = {
        // Only this process may have the variable.
        let mut command = Served::command(&bed, &arguments);
        command.env("NOTIFY_SOCKET", &socket);
        Served::of(command)
    };
    assert_eq!(told(), "READY=1");
    let greeting: Value = serde_json::from_str(&served.greeting).unwrap();
    assert_eq!(greeting["pid"], served.child.id());
    assert_eq!(served.page("/livez"), (200, "ok\n".to_string()));
    let (status, checks) = served.page("/readyz?verbose");
    let names = ["disk", "log", "space", "place", "draining"];
    assert!(status == 200 && names.iter().all(|name| checks.contains(name)), "{checks}");
    assert!(served.page("/version").1.contains(env!("CARGO_PKG_VERSION")));
    assert_eq!(served.page("/other").0, 404);
    assert_eq!(served.page("/").0, 200);

    let url = served.url();
    bed.ok(&["--db", &url, "put", "secret-key", "secret-value"]);
    let metrics = served.page("/metrics").1;
    let committed = "holm_requests_answered_total{operation=\"commit\",code=\"Ok\"} ";
    assert!(metrics.contains(committed), "{metrics}");
    let slow = served.log_to("slow_operation");
    assert!(slow["total_ms"].is_number() && slow["log_ms"].is_number(), "{slow}");

    let status: Value =
        serde_json::from_str(&bed.ok(&["--db", &url, "status", "-o", "json"])).unwrap();
    assert_eq!(status["state"], "serving");
    assert!(status["commits_total"].as_u64() > Some(0), "{status}");
    assert!(status["disk_free_bytes"].as_u64() > Some(0), "{status}");
    assert!(status["cpu_us"].as_u64() > Some(0), "{status}");
    let screen = bed.ok(&["status", &url]);
    assert!(
        screen.contains(": serving, all is well; holm ") && screen.contains("Storage"),
        "{screen}"
    );
    assert!(screen.lines().count() < 25, "more than a screen: {screen}");

    served.signal("-TERM");
    served.log_to("stopped");
    assert_eq!((served.wait(), told().as_str()), (0, "STOPPING=1"));
    let stats = bed.ok(&["stats"]);
    let closed = stats.lines().find(|line| line.starts_with("closed cleanly"));
    assert!(closed.is_some_and(|line| line.ends_with(" yes")), "{stats}");
}

#[test]
fn whoever_watches_is_told_that_the_server_does_not_answer() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let mut watching = bed.start(&["status", &served.url(), "--watch", "-o", "json"]);
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut until = |state: &str| {
        lines.find_map(|line| {
            let said: Value = serde_json::from_str(&line.unwrap()).unwrap();
            (said["state"] == state).then_some(said)
        })
    };
    until("serving").unwrap();
    served.signal("-STOP");
    let said = until("silent").unwrap();
    assert!(said["silent_ms"].is_u64() && said["problems"][0].is_string(), "{said}");
    served.signal("-CONT");
    until("serving").unwrap();
    watching.kill().unwrap();
    watching.wait().unwrap();
}

#[test]
fn what_was_acknowledged_under_load_is_there_after_sigterm() {
    const WRITERS: usize = 4;
    let bed = Bed::new();
    let mut served = Served::start(&bed, &[]);
    let url = served.url();
    let (halfway, are_halfway) = std::sync::mpsc::channel();
    let acknowledged: Vec<usize> = thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let mut shell = bed.start(&["shell", &url]);
                let halfway = halfway.clone();
                let (mut stdin, stdout) = (shell.stdin.take().unwrap(), shell.stdout.take());
                let mut answers = BufReader::new(stdout.unwrap()).lines();
                let count = scope.spawn(move || {
                    let mut count = 0;
                    loop {
                        if writeln!(stdin, "put w{writer}-{count} {count}").is_err() {
                            return count;
                        }
                        match answers.next() {
                            Some(Ok(answer)) if answer.starts_with("ok @") => count += 1,
                            _ => return count,
                        }
                        if count == 50 {
                            halfway.send(()).unwrap();
                        }
                    }
                });
                (shell, count)
            })
            .collect();
        for _ in 0..WRITERS {
            are_halfway.recv().unwrap();
        }
        served.signal("-TERM");
        assert_eq!(served.wait(), 0);
        let end = |(mut shell, count): (Child, thread::ScopedJoinHandle<'_, usize>)| {
            // Without the kill, the client would retry for a while, since the server may come back.
            shell.kill().unwrap();
            shell.wait().unwrap();
            count.join().unwrap()
        };
        writers.into_iter().map(end).collect()
    });
    let rows = bed.ok(&["scan"]);
    for (writer, count) in acknowledged.into_iter().enumerate() {
        assert!(count >= 50);
        for number in 0..count {
            assert!(rows.contains(&format!("w{writer}-{number}\t{number}\n")), "{writer} {number}");
        }
    }
}

/// Each further line would wait for the server in vain.
#[test]
fn commands_that_write_survive_a_kill_of_a_server_that_does_not_sync() {
    let bed = Bed::new();
    for (command, input, rows) in [
        (&["put", "a", "1"][..], "", "a\t1\n"),
        (&["shell"], "put b 2\n", "a\t1\nb\t2\n"),
        (&["delete", "a"], "", "b\t2\n"),
    ] {
        let served = Served::start(&bed, &["--durability", "none"]);
        let said = bed.holm(&[&["--db", &served.url()], command].concat(), input.as_bytes());
        assert_eq!(said.code, 0, "{said:?}");
        drop(served);
        assert_eq!(bed.ok(&["scan"]), rows);
    }
}

#[test]
fn a_script_ends_when_its_server_has_gone() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let mut shell = bed.start(&["shell", &served.url()]);
    let mut stdin = shell.stdin.take().unwrap();
    stdin.write_all(b"put a 1\n").unwrap();
    let mut answers = BufReader::new(shell.stdout.take().unwrap()).lines();
    assert!(answers.next().unwrap().unwrap().starts_with("ok @"));
    drop(served);
    stdin.write_all(b"get a\nget a\n").unwrap();
    let answers: Vec<String> = answers.map(|answer| answer.unwrap()).collect();
    let said = Said::from(shell.wait_with_output().unwrap());
    assert!(answers.len() == 1 && answers[0].starts_with("error: "), "{answers:?}");
    let [waits, stopped] = said.err.lines().collect::<Vec<_>>()[..] else { panic!("{said:?}") };
    assert!(waits.contains("holm start") && waits.contains("control-C ends this"), "{said:?}");
    assert!(said.code == 7 && stopped.contains("stopped at line 2: "), "{said:?}");
}

#[test]
fn whoever_takes_the_admin_port_for_that_of_clients_is_told() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let said = bed.holm(&["--db", &format!("holm://{}", served.admin), "get", "a"], b"");
    assert!(said.code == 7 && said.err.contains("not that of --admin"), "{said:?}");
}

#[test]
fn operating_commands_pass_over_addresses_that_do_not_answer() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let url = format!("holm://127.0.0.1:1,{}", served.address);
    let copy = bed.path.join("copy");
    let commands: [&[&str]; 8] = [
        &["cluster"],
        &["cluster", "shards"],
        &["cluster", "transactions"],
        &["status"],
        &["stats"],
        &["verify"],
        &["checkpoint", copy.to_str().unwrap()],
        &["user"],
    ];
    for command in commands {
        let said = bed.holm(&[&["--db", &url], command].concat(), b"");
        // A server by itself is advised to have a cluster, which is no error.
        assert!(said.code < 2 && said.err.is_empty(), "{command:?}: {said:?}");
    }
    let added = bed.holm(&["--db", &url, "user", "add", "root"], b"correct horse");
    assert_eq!(added.code, 0, "{added:?}");

    // The system takes its connections, and no program reads them.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("holm://{},{}", silent.local_addr().unwrap(), served.address);
    let said = bed.holm(&["--db", &url, "cluster"], b"");
    assert!(said.err.contains("log in"), "{said:?}");
}

#[test]
fn a_relative_path_means_nothing_to_a_server() {
    let mut bed = Bed::new();
    bed.served = Some(Served::start(&bed, &[]));
    let said = bed.holm(&["checkpoint", "copy"], b"");
    assert!(said.code == 2 && said.err.contains("write the whole path"), "{said:?}");
    assert!(!bed.path.join("copy").exists());
    let copy = bed.path.join("copy").display().to_string();
    bed.ok(&["checkpoint", &copy]);
    assert_eq!(bed.served.as_mut().unwrap().log_to("checkpoint")["directory"], copy);
}

#[test]
fn a_second_signal_ends_it_at_once() {
    let bed = Bed::new();
    let mut served = Served::start(&bed, &["--drain", "1d"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let url = served.url();
    // A lock whose holder is alive: the shutdown waits for it.
    let held = runtime.block_on(async {
        let db = holm_client::Database::open(&url).await.unwrap();
        let keys = db.keyspace("keys").await.unwrap();
        let mut txn = db.begin();
        txn.get_for_update(&keys, "a").await.unwrap();
        txn
    });
    served.signal("-TERM");
    served.log_to("stopping");
    let (status, checks) = served.page("/readyz");
    assert!(status == 503 && checks.contains("[-] draining"), "{checks}");
    assert_eq!(served.page("/livez").0, 200);
    served.signal("-INT");
    assert_eq!(served.wait(), 1);
    drop(held);
}

/// A terminal that is closed may send two, and systemd one beside SIGTERM.
#[test]
fn sighup_stops_it_in_order_and_counts_as_no_signal_of_its_own() {
    let bed = Bed::new();
    // With a handler here, a child does not inherit that `nohup` ignores it.
    let unread = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGHUP, unread).unwrap();
    let mut served = Served::start(&bed, &["--drain", "1d"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let db = holm_client::Database::open(&served.url()).await.unwrap();
        let keys = db.keyspace("keys").await.unwrap();
        let mut txn = db.begin();
        txn.get_for_update(&keys, "a").await.unwrap();
        served.signal("-HUP");
        served.log_to("stopping");
        served.signal("-HUP");
        served.signal("-TERM");
        txn.put(&keys, "a", "1").unwrap();
        txn.commit().await.unwrap();
    });
    assert_eq!(served.wait(), 0);
}

/// Each call is logged here, which normally needs a pipe with room and a reader.
#[test]
fn a_log_without_a_reader_holds_up_neither_calls_nor_the_stop() {
    for is_reader_gone in [false, true] {
        let bed = Bed::new();
        let (reader, mut writer) = std::io::pipe().unwrap();
        let mut command = Served::command(&bed, &["--slow", "0s", "--drain", "0s"]);
        command.stderr(writer.try_clone().unwrap());
        let mut child = command.spawn().unwrap();
        drop(command);
        let reader = (!is_reader_gone).then_some(reader);
        // From here on, the pipe is full.
        let full = thread::spawn(move || writer.write_all(&[b'\n'; 4 << 20]));
        let mut greeting = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut greeting).unwrap();
        let (_, address) = greeting.split_once("holm://").unwrap();
        let url = format!("holm://{}", address.split(',').next().unwrap());
        for n in 0..20 {
            bed.ok(&["--db", &url, "put", "a", &n.to_string()]);
        }
        let killed = Command::new("kill").arg(child.id().to_string()).status().unwrap();
        assert!(killed.success() && child.wait().unwrap().success());
        drop(reader);
        full.join().unwrap().unwrap_err();
    }
}

/// It never ended with a full pipe, and with an error on a full disk.
#[test]
fn a_greeting_that_cannot_be_written_does_not_hold_up_the_stop() {
    let bed = Bed::new();
    let (reader, mut writer) = std::io::pipe().unwrap();
    let outputs =
        [writer.try_clone().unwrap().into(), std::fs::File::create("/dev/full").unwrap().into()];
    let full = thread::spawn(move || writer.write_all(&[b'\n'; 4 << 20]));
    for out in outputs {
        let out: Stdio = out;
        let mut child = Served::command(&bed, &[]).stdout(out).spawn().unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
        assert!(log.any(|line| line.unwrap().contains("\"started\"")));
        let killed = Command::new("kill").arg(child.id().to_string()).status().unwrap();
        assert!(killed.success() && child.wait().unwrap().success());
    }
    drop(reader);
    full.join().unwrap().unwrap_err();
}

/// Most systems start with a limit of 1,024, and allow many more.
#[test]
fn it_may_open_as_many_files_as_the_system_allows() {
    let bed = Bed::new();
    let mut command = bed.command("sh");
    let script = "ulimit -Sn 64 && ulimit -Hn >&2 && exec \"$0\" start --listen 127.0.0.1:0 \
                  --admin 127.0.0.1:0";
    command.args(["-c", script, HOLM]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut served = Served::of(command);
    let mut allowed = String::new();
    served.log.read_line(&mut allowed).unwrap();
    let metrics = served.page("/metrics").1;
    let max = metrics.lines().find_map(|line| line.strip_prefix("holm_process_open_files_max "));
    assert_eq!(max, Some(allowed.trim()));
}

#[test]
fn what_keeps_it_from_starting_is_said_in_one_line() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let refused = |arguments: &[&str]| {
        let arguments = [&["start", "--admin", "127.0.0.1:0"], arguments].concat();
        let said: Said = bed.holm(&arguments, b"");
        let last = said.err.lines().last().unwrap_or_default().to_string();
        (said.code, last)
    };
    let (code, said) = refused(&["--listen", "127.0.0.1:0"]);
    assert!(code == 3 && said.contains(&format!("pid {}", served.child.id())), "{said}");
    assert!(!said.contains("--db"), "another server needs a directory: {said}");
    let (code, said) = refused(&["--db", "other", "--listen", &served.address]);
    assert!(code == 1 && said.contains("cannot listen on") && said.contains("port 0"), "{said}");
    let (code, said) = refused(&["--db", "other", "--listen", "0.0.0.0:0"]);
    assert!(code == 2 && said.contains("nothing is encrypted or protected there"), "{said}");
    assert!(said.contains("--insecure"), "{said}");

    let open = Served::start(&Bed::new(), &["--listen", "0.0.0.0:0", "--insecure"]);
    assert!(open.address.starts_with("0.0.0.0:"));
}

#[test]
fn a_deadlock_is_logged_without_keys_and_listed_with_them() {
    let bed = Bed::new();
    let mut served = Served::start(&bed, &[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let db = Database::open(&served.url()).await.unwrap();
        let keys = db.keyspace("accounts").await.unwrap();
        let mut payroll = db.transaction().label("payroll").begin();
        payroll.get_for_update(&keys, "ada").await.unwrap();
        let mut audit = db.transaction().label("audit").begin();
        audit.get_for_update(&keys, "bob").await.unwrap();
        let waits = tokio::join!(
            payroll.get_for_update(&keys, "bob"),
            // Its locks are released at once, and the other one goes on.
            audit.get_for_update(&keys, "ada")
        );
        assert!(waits.0.is_ok() && waits.1.is_err(), "{waits:?}");
    });
    let logged = served.log_to("deadlock").to_string();
    for (part, is_logged) in
        [("audit", true), ("payroll", true), ("accounts", true), ("ada", false)]
    {
        assert_eq!(logged.contains(part), is_logged, "{part}: {logged}");
    }
    let listed = bed.ok(&["--db", &served.url(), "cluster", "transactions"]);
    let cycle = "the first transaction was ended:
  audit waited for accounts/ada, locked by payroll
  payroll waited for accounts/bob, locked by audit
";
    assert!(listed.ends_with(cycle), "{listed}");
}

#[test]
fn a_transaction_of_the_shell_has_read_a_keyspace_that_did_not_exist() {
    let bed = Bed::new();
    let served = Served::start(&bed, &[]);
    let mut shell = bed.start(&["--db", &served.url(), "shell"]);
    let mut stdin = shell.stdin.take().unwrap();
    let mut answers = BufReader::new(shell.stdout.take().unwrap()).lines();
    stdin.write_all(b"begin\nget lock\n").unwrap();
    assert_eq!(answers.by_ref().take(2).count(), 2);
    bed.ok(&["--db", &served.url(), "put", "lock", "first"]);
    stdin.write_all(b"put lock second\ncommit\n").unwrap();
    drop(stdin);
    assert_eq!(shell.wait().unwrap().code(), Some(1));
    assert_eq!(bed.ok(&["--db", &served.url(), "get", "lock"]), "first\n");
}
