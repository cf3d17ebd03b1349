//! `holm shell`: runs commands from a terminal or a pipe.
//!
//! A line is a command with its arguments, separated by spaces. An argument with spaces is in
//! double quotes; quoted or not, arguments are in text form. Both kinds of input share one grammar
//! and one [`session`], and only differ in the format of answers.

mod control_c;
mod grammar;
mod piped;
mod screen;
mod session;
mod terminal;
mod words;

use std::io::{self, IsTerminal};

use super::Context;
use crate::exit::{Result, say};
use session::Session;

/// Takes commands from the terminal or from a pipe; `help` lists them.
///
/// Piped input is answered with one line per command, in order, each as soon as it is true: the
/// value in text form, `(none)`, `ok @TIMESTAMP` for a commit that is durable, `ok`, or `error: …`.
/// A scan answers with `key=value` pairs separated by spaces; a space in them stands as `\x20`, and
/// an equals sign in a key as `\x3d`. A value that would read `(none)` or `error: …` has its first
/// character as `\xNN`. With `-o json` each answer is a JSON object instead. Empty lines and lines
/// that begin with `#` are passed over. A scan that fails midway ends its line with ` error: …`, or
/// has the field "error".
///
/// Once a command fails inside a transaction, `commit` refuses and rolls back, so that no half of a
/// script is committed; `rollback to SAVEPOINT` goes on from there. The exit code is 1 if any line
/// failed, or if the input ends inside a transaction. After a `use` or `at` that has failed, no key
/// is read or written until one succeeds.
///
/// At a terminal, pasted lines are run up to the first error, and control-C stops a scan in text.
///
/// Arguments with spaces stand in double quotes, and what is quoted is never an option; a quote
/// inside is written `\"`.
///
/// A directory without a database gets one. Standard error says so, and names a keyspace that is
/// not there yet. If the server cannot be reached any more, piped input ends with exit code 7 and
/// the line that it came to.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The database, instead of the one that --db names.
    target: Option<String>,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    context.target.choose(args.target);
    let is_new = context.target.is_new()?;
    let db = context.target.open_or_create()?;
    if is_new {
        say(&format!("{}: there was no database here, this is a new one", context.target.db));
    }
    let is_terminal = io::stdin().is_terminal();
    let mut session = Session::new(db);
    session.enter(context.target.keyspace.clone())?;
    if is_terminal { terminal::run(context, session) } else { piped::run(context, session) }
}
