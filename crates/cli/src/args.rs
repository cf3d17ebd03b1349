//! The command line. The arguments of each command are beside its code, in [`crate::commands`].

use std::ffi::OsString;
use std::path::PathBuf;

use base::quantity::{self, Size};
use clap::{Parser, Subcommand};

use crate::commands::{
    backup, bench, cert, checkpoint, cluster, cluster_test, compact, completions, delete, demo,
    export, get, holds, import, inspect, keyspaces, kill_test, man, put, repair, restore, scan,
    shell, sim, start, stats, status, user, verify,
};
use crate::exit::{Failure, Result};
use crate::output::Format;
use crate::paths;
use crate::target::{DEFAULT_DB, DEFAULT_KEYSPACE, Name, Target};

/// The default memory budget of a database.
const DEFAULT_MEMORY: Size = Size(256 << 20);

/// A transactional key-value database.
///
/// Keys and values are given and shown in text form: printable UTF-8 stands for itself, and a
/// backslash escapes: `\\`, `\n`, `\t`, `\xNN`.
///
/// Exit codes: 0 done, 1 failed (or no such key), 2 wrong usage, 3 open in another process,
/// 4 damaged, 5 written by a newer version, 6 disk full, 7 not connected, 8 no longer a node of
/// its cluster.
#[derive(Debug, Parser)]
#[command(name = "holm", version, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What all commands take.
#[derive(Debug, clap::Args)]
pub(crate) struct Global {
    // Environment variables are read here and not by the parser. The parser would accept empty
    // ones, and would blame the flag for an invalid variable.
    #[arg(
        long,
        global = true,
        value_name = "TARGET",
        help = "The database: a directory, or a server as holm://HOST:PORT [env: HOLM_DB] \
                [default: ./holm-data]"
    )]
    db: Option<OsString>,

    #[arg(
        long,
        global = true,
        value_name = "NAME",
        help = "The keyspace to work in [default: default]"
    )]
    keyspace: Option<String>,

    #[arg(
        long,
        global = true,
        value_name = "SIZE",
        value_parser = quantity::memory,
        help = "The memory that the database may take, as 64MiB or 1GiB [env: HOLM_MEMORY] \
                [default: 256MiB]"
    )]
    memory: Option<Size>,

    #[arg(
        long,
        global = true,
        value_name = "DIR",
        value_parser = paths::parser(),
        help = "Certificates for servers with TLS, as `holm cert` makes them [env: HOLM_CERTS]"
    )]
    certs: Option<PathBuf>,

    #[arg(
        long,
        global = true,
        value_name = "NAME",
        help = "The user of a server; the password is asked for, or in HOLM_PASSWORD or the file \
                HOLM_PASSWORD_FILE [env: HOLM_USER]"
    )]
    user: Option<String>,

    /// The form of the output.
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value = "text")]
    pub(crate) output: Format,

    /// The form of errors and notices on standard error; in JSON one object on each line.
    #[arg(long, global = true, value_name = "FORMAT", value_enum, default_value = "text")]
    pub(crate) errors: Format,
}

impl Global {
    /// Returns true if `--memory` was given.
    pub(crate) fn has_memory(&self) -> bool {
        self.memory.is_some()
    }

    /// Returns the target of the command, from flags, environment variables or defaults.
    ///
    /// # Errors
    /// If a variable has an invalid value.
    pub(crate) fn target(&self) -> Result<Target> {
        let db = self.db.clone().or_else(|| variable("HOLM_DB"));
        let memory = match (self.memory, variable("HOLM_MEMORY")) {
            (Some(memory), _) => memory,
            (None, Some(text)) => quantity::memory(&text.to_string_lossy())
                .map_err(|what| Failure::usage(format!("HOLM_MEMORY {text:?}: {what}")))?,
            (None, None) => DEFAULT_MEMORY,
        };
        let certs = match (&self.certs, variable("HOLM_CERTS")) {
            (None, Some(folder)) => Some(
                server::paths::given(&folder)
                    .map_err(|what| Failure::usage(format!("HOLM_CERTS {folder:?}: {what}")))?,
            ),
            (certs, _) => certs.clone(),
        };
        Ok(Target {
            certs,
            user: self.user.clone(),
            is_db_given: db.is_some(),
            db: Name(db.unwrap_or_else(|| DEFAULT_DB.into())),
            keyspace: self.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE).to_string(),
            is_keyspace_given: self.keyspace.is_some(),
            memory_bytes: memory.0,
        })
    }
}

/// Returns an environment variable. An empty one counts as unset, since some tools leave variables
/// out that way.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Get(get::Args),
    Put(put::Args),
    Delete(delete::Args),
    Scan(scan::Args),
    Shell(shell::Args),
    Start(start::Args),
    Cluster(cluster::Args),
    Cert(cert::Args),
    Config(start::ConfigArgs),
    Keyspaces(keyspaces::Args),
    Import(import::Args),
    Export(export::Args),
    Status(status::Args),
    Stats(stats::Args),
    Verify(verify::Args),
    Compact(compact::Args),
    Inspect(inspect::Args),
    Repair(repair::Args),
    Checkpoint(checkpoint::Args),
    Backup(backup::Args),
    Restore(restore::Args),
    Holds(holds::Args),
    User(user::Args),
    Grant(user::GrantArgs),
    Revoke(user::RevokeArgs),
    Bench(bench::Args),
    Demo(demo::Args),
    Sim(sim::Args),
    Completions(completions::Args),
    Man(man::Args),
    #[command(hide = true)]
    DemoChild(demo::ChildArgs),
    #[command(hide = true)]
    ClusterTest(cluster_test::Args),
    #[command(hide = true)]
    KillTest(kill_test::Args),
    #[command(hide = true)]
    KillTestChild(kill_test::ChildArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_sound() {
        super::Cli::command().debug_assert();
    }
}
