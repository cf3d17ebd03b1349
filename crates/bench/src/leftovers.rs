//! The directories and processes of a run. They end with it, also if a signal ends it.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io, thread};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};

use crate::remark;
use crate::store::Result;

/// What a signal has to end.
struct Leftovers {
    directories: Vec<PathBuf>,
    processes: Vec<u32>,
}

fn leftovers() -> MutexGuard<'static, Leftovers> {
    static ALL: Mutex<Leftovers> =
        Mutex::new(Leftovers { directories: Vec::new(), processes: Vec::new() });
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Has SIGINT and SIGTERM end the processes, remove the directories, and then end this program.
///
/// # Errors
/// If the system has no thread or descriptor left.
pub fn remove_at_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let _entered = runtime.enter();
        let mut signals = signal(kind)?;
        runtime.spawn(async move {
            signals.recv().await;
            // Held to the end, so that nothing new is started.
            let all = leftovers();
            for process in all.processes.iter().map(|id| Pid::from_raw(id.cast_signed())) {
                let _ = kill(process, Signal::SIGKILL).and_then(|()| waitpid(process, None));
            }
            all.directories.iter().for_each(|directory| remove(directory));
            std::process::exit(128 + kind.as_raw_value());
        });
    }
    thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(())
}

fn remove(directory: &Path) {
    if let Err(error) = fs::remove_dir_all(directory) {
        remark(format_args!("cannot remove {}: {error}\n", directory.display()));
    }
}

/// A new directory, which is removed on drop.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Makes one in `parent` whose name begins with `name`. It never takes one that is there.
    pub(crate) fn new(parent: &Path, name: &str) -> Result<Scratch> {
        let failed = |error| format!("cannot make a directory in {}: {error}", parent.display());
        fs::create_dir_all(parent).map_err(failed)?;
        let parent = parent.canonicalize().map_err(failed)?;
        let (mut all, mut number) = (leftovers(), u64::from(std::process::id()));
        loop {
            let path = parent.join(format!("{name}-{number}"));
            match fs::create_dir(&path) {
                Ok(()) => {
                    all.directories.push(path.clone());
                    return Ok(Scratch(path));
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(failed(error).into()),
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut all = leftovers();
        remove(&self.0);
        all.directories.retain(|known| *known != self.0);
    }
}

/// A running process, which is killed on drop.
pub struct Started(pub Child);

impl Started {
    /// Starts one.
    ///
    /// # Errors
    /// As [`Command::spawn`].
    pub fn new(command: &mut Command) -> io::Result<Started> {
        let mut all = leftovers();
        let child = command.spawn()?;
        all.processes.push(child.id());
        Ok(Started(child))
    }

    /// Tells it to end, if it still runs, and waits for that.
    pub(crate) fn stop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None))
            && kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).is_ok()
        {
            let _ = self.0.wait();
        }
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let mut all = leftovers();
        // An error means that it has ended already.
        let _ = (self.0.kill(), self.0.wait());
        all.processes.retain(|known| *known != self.0.id());
    }
}

/// Keeps a server that is started for a trial apart from the real ones of this machine: with their
/// settings it would join their cluster, or write to their backups.
pub fn keep_apart(server: &mut Command) {
    for setting in ["CONFIG", "JOIN", "ADVERTISE", "CERTS", "BACKUP", "ETCD"] {
        server.env_remove(format!("HOLM_{setting}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_there_is_not_taken() {
        let first = Scratch::new(&std::env::temp_dir(), "holm-scratch").unwrap();
        let second = Scratch::new(&std::env::temp_dir(), "holm-scratch").unwrap();
        let path = second.path().to_path_buf();
        drop(second);
        assert!(first.path().exists() && !path.exists());
    }
}
