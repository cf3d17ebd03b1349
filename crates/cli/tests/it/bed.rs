//! A folder for a test, and the program to run in it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use tokio::net::TcpSocket;

use crate::served::Served;

pub(crate) const HOLM: &str = env!("CARGO_BIN_EXE_holm");

/// The folder of a test, removed at its end.
pub(crate) struct Bed {
    pub(crate) path: PathBuf,
    /// The default server for commands; without one, they use the directory `holm-data`.
    pub(crate) served: Option<Served>,
    /// Other nodes of the server's cluster.
    pub(crate) others: Vec<Served>,
    ports: Mutex<Vec<TcpSocket>>,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) code: i32,
    pub(crate) out: Vec<u8>,
    pub(crate) err: String,
}

impl Bed {
    pub(crate) fn new() -> Bed {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("bed-{}-{number}", std::process::id());
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        std::fs::create_dir_all(&path).unwrap();
        Bed { path, served: None, others: Vec::new(), ports: Mutex::default() }
    }

    /// Returns a free address. The system gives it to no other test, also while no server runs
    /// there: a socket that does not listen keeps it, and lets a server have it, too.
    pub(crate) fn address(&self) -> String {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        // Other systems let no server share it.
        self.ports.lock().unwrap().extend(cfg!(target_os = "linux").then_some(socket));
        address
    }

    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.path).env_remove("HOLM_DB");
        if let Some(served) = &self.served {
            command.env("HOLM_DB", served.url());
        }
        command
    }

    /// Runs a shell command in which `holm` is the program. Standard output and error are merged.
    pub(crate) fn sh(&self, command: &str) -> Output {
        let bin = Path::new(HOLM).parent().unwrap().to_path_buf();
        let paths = std::env::var_os("PATH").unwrap_or_default();
        let paths = std::iter::once(bin).chain(std::env::split_paths(&paths));
        self.command("sh")
            .arg("-c")
            .arg(format!("exec 2>&1\n{command}"))
            .env("PATH", std::env::join_paths(paths).unwrap())
            .output()
            .unwrap()
    }

    /// Runs the program to its end.
    pub(crate) fn holm(&self, arguments: &[&str], input: &[u8]) -> Said {
        let mut child = self.start(arguments);
        let mut stdin = child.stdin.take().unwrap();
        let input = input.to_vec();
        // The program closes the pipe if it does not read all of its input.
        let writer = thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().unwrap();
        writer.join().unwrap();
        Said::from(output)
    }

    /// Runs the program, which must succeed, and returns its output.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let said = self.holm(arguments, b"");
        assert_eq!(said.code, 0, "{arguments:?}: {said:?}");
        String::from_utf8(said.out).unwrap()
    }

    pub(crate) fn start(&self, arguments: &[&str]) -> Child {
        let mut command = self.command(HOLM);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    }

    pub(crate) fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.path.join(name), bytes).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.path.join(name)).unwrap()
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        // The server is stopped before its directory is removed.
        drop(self.served.take());
        self.others.clear();
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

impl From<Output> for Said {
    fn from(output: Output) -> Said {
        Said {
            code: output.status.code().unwrap_or(-1),
            out: output.stdout,
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }
}
