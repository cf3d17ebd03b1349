//! Exit codes and error messages: a failed command prints one line to standard error with the
//! error, its place and the next step, and returns a code for scripts.
//!
//! | code | means |
//! |---|---|
//! | 0 | success |
//! | 1 | failure; for `get`, also a missing key |
//! | 2 | invalid command line |
//! | 3 | another process has the database open |
//! | 4 | durable data is damaged |
//! | 5 | a newer version of the program wrote the database |
//! | 6 | the disk is full |
//! | 7 | no server can be reached |
//! | 8 | the node is no member of its cluster any more |

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::form::shown;
use crate::output::Format;
use serde_json::json;

/// The result of a command.
pub(crate) type Result<T = ()> = std::result::Result<T, Failure>;

/// The kind of a failure, as the exit code reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    Failed = 1,
    Usage = 2,
    Locked = 3,
    Damaged = 4,
    NewerFormat = 5,
    DiskFull = 6,
    NotConnected = 7,
    Left = 8,
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The exit code says everything.
    Silent,
    /// The reader of the output has closed it, which is not an error.
    OutputClosed,
    /// An error with a message in one line.
    Said { code: Code, message: String },
}

impl Failure {
    pub(crate) fn new(message: impl Into<String>) -> Failure {
        Failure::Said { code: Code::Failed, message: message.into() }
    }

    pub(crate) fn with_code(code: Code, message: impl Into<String>) -> Failure {
        Failure::Said { code, message: message.into() }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure::with_code(Code::Usage, message)
    }

    /// Wraps an error of the system, with its file and the failed action.
    pub(crate) fn io(path: &Path, action: &str) -> impl FnOnce(io::Error) -> Failure {
        move |error| Failure::of_io(&shown(path), action, &error)
    }

    pub(crate) fn of_io(what: &str, action: &str, error: &io::Error) -> Failure {
        let code = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::DiskFull,
            _ => Code::Failed,
        };
        let reason = env::file_size::explain(error);
        Failure::with_code(code, format!("{what}: cannot {action}: {reason}"))
    }

    /// Adds the place of the error before the message.
    pub(crate) fn at(self, place: impl Display) -> Failure {
        match self {
            Failure::Said { code, message } => {
                Failure::Said { code, message: format!("{place}: {message}") }
            }
            other => other,
        }
    }

    /// Adds text after the message.
    pub(crate) fn and(self, more: &str) -> Failure {
        match self {
            Failure::Said { code, message } => {
                Failure::Said { code, message: format!("{message}{more}") }
            }
            other => other,
        }
    }

    pub(crate) fn is_code(&self, wanted: Code) -> bool {
        matches!(self, Failure::Said { code, .. } if *code == wanted)
    }

    /// Returns the message.
    pub(crate) fn message(&self) -> &str {
        match self {
            Failure::Said { message, .. } => message,
            Failure::Silent => "there is no such key",
            Failure::OutputClosed => "the output was closed",
        }
    }
}

impl From<storage::Error> for Failure {
    fn from(error: storage::Error) -> Failure {
        Failure::with_code(code_of_storage(&error), error.to_string())
    }
}

impl From<holm::Error> for Failure {
    fn from(error: holm::Error) -> Failure {
        let code = match &error {
            holm::Error::Unreachable { .. } | holm::Error::OutcomeUnknown { .. } => {
                Code::NotConnected
            }
            error if error.is_disk_full() => Code::DiskFull,
            error => error.as_storage().map_or(Code::Failed, code_of_storage),
        };
        match &error {
            // The library's advice is for programs: no command asks for an outcome.
            holm::Error::OutcomeUnknown { what, .. } => Failure::with_code(
                code,
                format!(
                    "it is not known whether the transaction took place ({what}): read its keys \
                     when the server can be reached again"
                ),
            ),
            // No command opens a database with a longer retention.
            holm::Error::TooOld { asked, oldest } => Failure::with_code(
                code,
                format!(
                    "timestamp {asked} is older than what is kept (from {oldest}, {}): read a \
                     later one, or restore a backup. `holm holds set` and `holm start --retention` \
                     keep more from now on",
                    holm_backup::time::show(*oldest)
                ),
            ),
            _ => Failure::with_code(code, error.to_string()),
        }
    }
}

fn code_of_storage(error: &storage::Error) -> Code {
    match error {
        error if error.is_disk_full() => Code::DiskFull,
        storage::Error::Locked { .. } => Code::Locked,
        storage::Error::Damaged { .. } => Code::Damaged,
        storage::Error::NewerFormat { .. } => Code::NewerFormat,
        _ => Code::Failed,
    }
}

/// The format of messages on standard error, once the command line has been parsed.
static ERRORS: OnceLock<Format> = OnceLock::new();

/// Sets the format of messages on standard error.
pub(crate) fn speak(format: Format) {
    let _ = ERRORS.set(format);
}

/// Prints the error of a command, and returns the program's exit code.
pub(crate) fn code_of(result: Result) -> ExitCode {
    take_notices().iter().for_each(|notice| say(notice));
    match result {
        Ok(()) | Err(Failure::OutputClosed) => ExitCode::SUCCESS,
        Err(Failure::Silent) => ExitCode::FAILURE,
        Err(Failure::Said { code, message }) => {
            let code = code as u8;
            say_as(&message, json!({ "error": one_line(&message), "exit_code": code }));
            ExitCode::from(code)
        }
    }
}

/// Prints one line to standard error.
pub(crate) fn say(message: &str) {
    if let Some(held) = notices().as_mut() {
        return held.push(one_line(message).to_string());
    }
    say_as(message, json!({ "notice": one_line(message) }));
}

/// Has [`say`] keep its lines for [`take_notices`], because standard error is for a result.
pub(crate) fn hold_notices() {
    *notices() = Some(Vec::new());
}

/// Returns the lines that were kept, and lets later ones be printed.
pub(crate) fn take_notices() -> Vec<String> {
    notices().take().unwrap_or_default()
}

fn notices() -> MutexGuard<'static, Option<Vec<String>>> {
    static HELD: Mutex<Option<Vec<String>>> = Mutex::new(None);
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

fn say_as(message: &str, object: serde_json::Value) {
    let line = match ERRORS.get() {
        Some(Format::Json) => object.to_string(),
        _ => format!("holm: {}", one_line(message)),
    };
    // A server does not wait for the reader of its log. Other commands do, and ignore an error.
    if !server::write_last_line(&line) {
        let _ = writeln!(io::stderr(), "{line}");
    }
}

fn one_line(message: &str) -> String {
    message.replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use storage::Error as StorageError;

    use super::*;

    #[test]
    fn a_full_disk_has_its_exit_code_whatever_failed_because_of_it() {
        let full = || StorageError::DiskFull { path: "data/wal".into() };
        let check = |error: holm::Error, expected: Code| {
            let failure = Failure::from(error);
            assert!(failure.is_code(expected), "{failure:?}");
        };
        let memory = |cause: String| holm::Error::MemoryFull { used: 2, budget: 1, cause };
        check(full().into(), Code::DiskFull);
        check(StorageError::LogFailed { cause: full().to_string() }.into(), Code::DiskFull);
        check(memory(full().to_string()), Code::DiskFull);
        check(memory("data/tables: cannot write: Input/output error".into()), Code::Failed);
        let last = Box::new(memory(full().to_string()));
        check(holm::Error::AttemptsExhausted { attempts: 1, last }, Code::DiskFull);
        // An error of a server arrives as text.
        check(holm::Error::Server { what: full().to_string() }, Code::DiskFull);
        check(holm::Error::Server { what: "a worker panicked".into() }, Code::Failed);
    }
}
