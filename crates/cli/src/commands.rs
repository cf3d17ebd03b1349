//! The commands, one module each, with its arguments and code.

pub(crate) mod delete;
pub(crate) mod get;
pub(crate) mod put;
pub(crate) mod scan;

pub(crate) mod shell;

pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod start;

pub(crate) mod export;
pub(crate) mod import;

pub(crate) mod backup;
pub(crate) mod checkpoint;
pub(crate) mod compact;
pub(crate) mod holds;
pub(crate) mod inspect;
pub(crate) mod keyspaces;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod stats;
pub(crate) mod status;
pub(crate) mod user;
pub(crate) mod verify;

pub(crate) mod bench;
pub(crate) mod cluster_test;
pub(crate) mod demo;
pub(crate) mod kill_test;
pub(crate) mod sim;

pub(crate) mod completions;
pub(crate) mod man;

use std::io::IsTerminal;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};

use clap::{Arg, Args};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::register_conditional_shutdown;

use crate::args::{Cli, Command, Global};
use crate::exit::{self, Result};
use crate::output::Output;
use crate::target::Target;

/// The state that every command gets.
pub(crate) struct Context {
    pub(crate) target: Target,
    pub(crate) output: Output,
}

impl Context {
    /// Warns if `--keyspace` is given to a command that takes all keyspaces.
    fn warn_of_keyspace(&self, instead: &str) {
        if self.target.is_keyspace_given {
            exit::say(&format!("--keyspace has no effect here: {instead}"));
        }
    }
}

/// Returns global flags hidden from the help of a command that does not use them. The command still
/// accepts them.
pub(crate) fn unused(names: &[&str]) -> Vec<Arg> {
    flags(names).into_iter().map(|flag| flag.hide(true)).collect()
}

/// Returns global flags for a command that describes them differently.
pub(crate) fn flags(names: &[&str]) -> Vec<Arg> {
    let all = Global::augment_args(clap::Command::new("holm"));
    let wanted = all.get_arguments().filter(|flag| names.contains(&flag.get_id().as_str()));
    wanted.cloned().collect()
}

/// Returns `--db` for a command that works on files and rejects servers.
pub(crate) fn directory_flag() -> Vec<Arg> {
    let help = "The directory of the database [env: HOLM_DB] [default: ./holm-data]";
    flags(&["db"]).into_iter().map(|flag| flag.value_name("DIR").help(help)).collect()
}

/// Returns `--certs` for a command that writes to that folder.
pub(crate) fn certs_flag(default: &str) -> Vec<Arg> {
    let help = format!("The folder of the certificates [env: HOLM_CERTS] [default: {default}]");
    flags(&["certs"]).into_iter().map(|flag| flag.help(help.clone())).collect()
}

/// False once a command handles signals by itself.
static ENDS_AT_SIGNALS: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Has signals end the first process of a container, as they do any other. The system drops those
/// that it does not handle.
fn end_at_signals(command: &Command) {
    let signals: &[i32] = match command {
        _ if std::process::id() != 1 => &[],
        // These stop in their own way.
        Command::Start(_) | Command::Bench(_) | Command::ClusterTest(_) => &[],
        Command::Demo(args) if args.nodes.is_some() => &[],
        Command::Shell(_) if std::io::stdin().is_terminal() => &[SIGTERM],
        _ => &[SIGTERM, SIGINT],
    };
    for signal in signals {
        let _ = register_conditional_shutdown(*signal, 128 + signal, ENDS_AT_SIGNALS.clone());
    }
}

/// Runs the command of a command line.
pub(crate) fn run(cli: Cli) -> Result {
    exit::speak(cli.global.errors);
    let output = Output::new(cli.global.output);
    let mut context = Context { target: cli.global.target()?, output };
    let context = &mut context;
    end_at_signals(&cli.command);
    match cli.command {
        Command::Get(args) => get::run(context, args),
        Command::Put(args) => put::run(context, args),
        Command::Delete(args) => delete::run(context, args),
        Command::Scan(args) => scan::run(context, args),
        Command::Shell(args) => shell::run(context, args),
        Command::Start(args) => start::run(context, args),
        Command::Cert(args) => cert::run(context, args),
        Command::Cluster(args) => cluster::run(context, args),
        Command::Config(args) => start::run_config(context, args),
        Command::Keyspaces(args) => keyspaces::run(context, args),
        Command::Import(args) => import::run(context, args),
        Command::Export(args) => export::run(context, args),
        Command::Status(args) => status::run(context, args),
        Command::Stats(args) => stats::run(context, args),
        Command::Verify(args) => verify::run(context, args),
        Command::Compact(args) => compact::run(context, args),
        Command::Inspect(args) => inspect::run(context, args),
        Command::Repair(args) => repair::run(context, args),
        Command::Checkpoint(args) => checkpoint::run(context, args),
        Command::Backup(args) => backup::run(context, args),
        Command::Restore(args) => restore::run(context, args),
        Command::Holds(args) => holds::run(context, args),
        Command::User(args) => user::run(context, args),
        Command::Grant(args) => user::run_grant(context, args),
        Command::Revoke(args) => user::run_revoke(context, args),
        Command::Bench(args) => bench::run(context, args, cli.global.has_memory()),
        Command::Demo(args) => demo::run(context, args),
        Command::Sim(args) => sim::run(context, args),
        Command::Completions(args) => completions::run(context, args),
        Command::Man(args) => man::run(context, args),
        Command::DemoChild(args) => demo::run_child(context, args),
        Command::ClusterTest(args) => cluster_test::run(context, args),
        Command::KillTest(args) => kill_test::run(context, args),
        Command::KillTestChild(args) => kill_test::run_child(context, args),
    }?;
    context.output.flush()
}
