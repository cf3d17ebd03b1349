//! The program `holm`: the database from a terminal, in scripts and in pipes.
//!
//! ```text
//!   args ─► commands::… ─► target (opens --db) ─► holm
//!                │                                  │
//!                └─► output (text, JSON) ◄──────────┘      exit: one line, one code
//! ```

#![forbid(unsafe_code)]
// They panic if their output is closed or full.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod args;
mod commands;

mod exit;
mod secret_file;
mod store;
mod target;
mod when;

mod file_format;
mod file_output;
mod form;
mod lines;
mod login;
mod nodes;
mod output;
mod paths;
mod progress;
mod table;
mod text_input;
mod typed_json;
mod usage;
mod victim;
mod work_directory;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    env::heap::share();
    server::raise_open_files_max();
    env::file_size::ignore_signal();
    let cli = match args::Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return usage::refuse(&error),
    };
    exit::code_of(commands::run(cli))
}
