//! `holm man`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory;

use super::Context;
use crate::args::Cli;
use crate::exit::{Failure, Result};
use crate::file_output::{self, Readers};
use crate::paths;

/// Prints the manual page, or writes one for each command to a directory.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["db", "keyspace", "memory", "output"]))]
pub(crate) struct Args {
    /// The directory; it is made if it is missing.
    #[arg(value_parser = paths::parser())]
    directory: Option<PathBuf>,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let Some(directory) = args.directory else {
        let mut page = Vec::new();
        let command = Cli::command().disable_help_subcommand(true);
        let rendered = clap_mangen::Man::new(command).render(&mut page);
        rendered.map_err(|error| Failure::of_io("the manual page", "write", &error))?;
        return context.output.bytes(&page);
    };
    fs::create_dir_all(&directory).map_err(Failure::io(&directory, "create"))?;
    let mut command = Cli::command().disable_help_subcommand(true);
    // Sets the full names of the subcommands.
    command.build();
    write_pages(&command, &directory)
}

fn write_pages(command: &clap::Command, directory: &Path) -> Result {
    for command in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        write_pages(command, directory)?;
    }
    let page = clap_mangen::Man::new(command.clone());
    let path = directory.join(page.get_filename());
    file_output::write(&path, Readers::All, |mut file| {
        page.render(&mut file).map_err(Failure::io(&path, "write"))
    })
}
