//! A child process that will be killed, and its output before that.
//!
//! The child is this program with a hidden subcommand. It reports each durable commit as a line to
//! a pipe, whose content can be read even after the child was killed. The child exits when its
//! standard input is closed, so none is left behind if the parent is killed.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;

use rustix::process::Signal;

use crate::exit::{Failure, Result};

pub(crate) struct Victim {
    child: Child,
    /// Kept open for as long as the child should run.
    stdin: Option<ChildStdin>,
    lines: Receiver<String>,
}

/// The output up to a point in time.
pub(crate) enum Heard {
    Line(String),
    /// There was no line in that time.
    Nothing,
    /// The child has exited by itself.
    End,
}

impl Victim {
    /// Starts this program as a child.
    pub(crate) fn start(db: &Path, arguments: &[String]) -> Result<Victim> {
        let failure = |error| Failure::of_io("this program", "start again", &error);
        let mut child = Command::new(std::env::current_exe().map_err(failure)?)
            .arg("--db")
            .arg(db)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failure)?;
        let (sender, lines) = channel();
        let stdout = child.stdout.take();
        let stdin = child.stdin.take();
        std::thread::spawn(move || {
            for line in stdout.into_iter().flat_map(whole_lines) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Victim { child, stdin, lines })
    }

    /// Waits for the next line, with a time limit.
    pub(crate) fn hear(&self, until: Instant) -> Heard {
        match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(line) => Heard::Line(line),
            Err(RecvTimeoutError::Timeout) => Heard::Nothing,
            Err(RecvTimeoutError::Disconnected) => Heard::End,
        }
    }

    /// Kills the child with SIGKILL, and returns the rest of its output.
    ///
    /// # Errors
    /// If the child had ended by itself.
    pub(crate) fn kill(mut self) -> Result<Vec<String>> {
        let failure = |error| Failure::of_io("the child process", "be killed", &error);
        self.child.kill().map_err(failure)?;
        let status = self.child.wait().map_err(failure)?;
        match status.signal() == Some(Signal::KILL.as_raw()) {
            true => Ok(self.lines.iter().collect()),
            false => Err(Failure::new(format!("the child process ended by itself: {status}"))),
        }
    }

    /// Lets the child exit, and returns the rest of its output.
    ///
    /// # Errors
    /// If the child failed.
    pub(crate) fn end(mut self) -> Result<Vec<String>> {
        self.stdin.take();
        let lines = self.lines.iter().collect();
        let status = self.child.wait();
        let status = status.map_err(|error| Failure::of_io("the child process", "end", &error))?;
        match status.success() {
            true => Ok(lines),
            false => Err(Failure::new(format!("the child process failed: {status}"))),
        }
    }
}

/// Returns the complete lines, since the last one may be cut off.
fn whole_lines(stdout: ChildStdout) -> impl Iterator<Item = String> {
    let mut reader = BufReader::new(stdout);
    std::iter::from_fn(move || {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        line.ends_with('\n').then(|| line.trim_end().to_string())
    })
}

/// In the child: prints a line in a single write.
///
/// # Errors
/// If the parent has closed the pipe.
pub(crate) fn tell(line: &str) -> Result {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{line}\n").as_bytes()).map_err(|_| Failure::OutputClosed)
}

/// In the child: waits for the signal to exit.
pub(crate) fn wait_for_end() {
    // The parent never writes, so this returns when it closes the pipe.
    let _ = std::io::stdin().read(&mut [0]);
}
