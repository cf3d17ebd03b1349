//! `holm bench`: the benchmark program, compiled with Holm only.

use std::ffi::OsString;
use std::iter;
use std::path::PathBuf;

use clap::{Command, CommandFactory, FromArgMatches};

use super::Context;
use crate::exit::{Failure, Result, say};
use crate::paths;
use crate::usage::usage_line;

/// Measures Holm on this machine; `holm bench --help` says what it takes.
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// What the benchmark takes.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENT")]
    arguments: Vec<OsString>,
}

/// Expands `~/` in paths as all other commands do, which the benchmark program itself does not.
fn with_home(command: Command) -> Command {
    let path = clap::value_parser!(PathBuf).type_id();
    let command = command.mut_args(|arg| match arg.get_value_parser().type_id() == path {
        true => arg.value_parser(paths::parser()),
        false => arg,
    });
    command.mut_subcommands(with_home)
}

/// `has_memory`: `--memory` was taken as the flag that all commands have.
pub(crate) fn run(context: &Context, args: Args, has_memory: bool) -> Result {
    let words = iter::once(OsString::from("holm bench")).chain(args.arguments);
    let matches = with_home(bench::Options::command()).try_get_matches_from(words);
    let options = matches.and_then(|matches| bench::Options::from_arg_matches(&matches));
    let mut options = match options {
        Ok(options) => options,
        Err(error) if error.use_stderr() => {
            let line = usage_line(&error);
            return Err(Failure::usage(format!("{line}; `holm bench --help` shows what there is")));
        }
        Err(help) => {
            // If the pipe is closed, there is nothing to report.
            let _ = help.print();
            return Ok(());
        }
    };
    if has_memory {
        if options.command.is_some() {
            say("--memory is for stores, and has no effect here: servers take HOLM_MEMORY");
        }
        options.memory = context.target.memory_bytes >> 20;
    }
    if context.output.is_json() {
        options.output = bench::Output::Json;
    }
    match bench::run(&["bench"], options) {
        Ok(true) => Ok(()),
        // The benchmark has already reported each cell that it could not measure.
        Ok(false) => Err(Failure::Silent),
        Err(error) => Err(Failure::new(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_begin_at_home_as_in_other_commands() {
        let parsed = |words: &[&str]| {
            with_home(bench::Options::command()).try_get_matches_from(words).map(|_| ())
        };
        assert!(parsed(&["holm bench", "--dir=here"]).is_ok());
        for words in [&["holm bench", "--dir=~eve/data"][..], &["holm bench", "compare", "~eve/a"]]
        {
            let error = parsed(words).unwrap_err().to_string();
            assert!(error.contains("home directory of another user"), "{error}");
        }
    }
}
