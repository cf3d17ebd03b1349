//! Error messages for invalid command lines: the error, and how to use the command.

use std::process::ExitCode;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::args::Cli;
use crate::exit::{self, Code, Failure};
use crate::output::Format;

/// Commands, with their names in other programs.
const OTHER_NAMES: [(&str, &[&str]); 6] = [
    ("get", &["read", "fetch", "cat"]),
    ("put", &["set", "insert", "add", "write", "store", "update"]),
    ("delete", &["del", "rm", "remove", "unset", "erase"]),
    ("scan", &["ls", "list", "keys", "range", "select"]),
    ("keyspaces", &["tables", "namespaces", "buckets"]),
    ("stats", &["info"]),
];

/// The same for commands that the shell does not have.
const OTHER_NAMES_OF_PROGRAM: [(&str, &[&str]); 6] = [
    ("start", &["serve", "server", "run"]),
    ("shell", &["cli", "repl", "console"]),
    ("import", &["load"]),
    ("export", &["dump", "save"]),
    ("checkpoint", &["copy", "snapshot"]),
    ("verify", &["check", "fsck"]),
];

/// Reports an invalid command line, or prints the requested help.
pub(crate) fn refuse(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        // A closed pipe is not an error.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        let _ = error.print();
        return ExitCode::from(Code::Usage as u8);
    }
    // Parses as much as possible: the format of errors, and the command.
    let understood = Cli::command().ignore_errors(true).try_get_matches().ok();
    let errors = understood.as_ref().and_then(|it| it.try_get_one("errors").ok().flatten());
    exit::speak(errors.copied().unwrap_or(Format::Text));
    let mut command = "holm".to_string();
    let mut level = understood.as_ref();
    while let Some((name, below)) = level.and_then(clap::ArgMatches::subcommand) {
        command = format!("{command} {name}");
        level = Some(below);
    }
    let mut said = usage_line(error);
    if let Some(meant) = unknown_command(error).and_then(|it| meant(it, &OTHER_NAMES_OF_PROGRAM)) {
        said.push_str(&format!("; the command is `{meant}`"));
    }
    let text = error.to_string();
    let usage = text.lines().find_map(|line| line.strip_prefix("Usage: "));
    let help = match (command.as_str(), usage) {
        ("holm", _) => "`holm help` shows what there is".to_string(),
        (command, Some(usage)) => format!("usage: {usage}; `{command} --help` says more"),
        (command, None) => format!("`{command} --help` says more"),
    };
    exit::code_of(Err(Failure::usage(format!("{said}; {help}"))))
}

/// Replaces the tip of the library, which cuts the value off after its first letter.
const DASH_TIP: &str =
    "tip: put `--` before a key or a value that begins with '-', or `=` after its option";

/// Returns the error in one line.
pub(crate) fn usage_line(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::InvalidUtf8 {
        return not_utf8();
    }
    if let Some(word) = unknown_command(error) {
        let tip = match (meant(word, &OTHER_NAMES), alike(error)) {
            (Some(command), _) => format!("; the command is `{command}`"),
            (None, Some(command)) if meant(word, &OTHER_NAMES_OF_PROGRAM).is_none() => {
                format!("; tip: a similar subcommand exists: '{command}'")
            }
            _ => String::new(),
        };
        return format!("unrecognized subcommand '{}'{tip}", crate::form::shown(word));
    }
    let text = error.to_string();
    let mut said = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if line.starts_with("Usage:") || line.starts_with("For more information") {
            break;
        }
        let is_tip_with = |part| line.starts_with("tip:") && line.contains(part);
        // A long flag is rarely meant as a value.
        if is_tip_with("'-- --") {
            continue;
        }
        let line = if is_tip_with("'-- -") { DASH_TIP } else { line };
        said.push_str(if said.is_empty() {
            ""
        } else if line.starts_with("tip:") {
            "; "
        } else {
            " "
        });
        said.push_str(line);
    }
    said.trim_prefix("error: ").to_string()
}

/// Returns the visible command that is most similar to an unknown one.
fn alike(error: &clap::Error) -> Option<&str> {
    let program = Cli::command();
    let is_hidden = |name: &str| program.find_subcommand(name).is_some_and(|it| it.is_hide_set());
    match error.get(ContextKind::SuggestedSubcommand)? {
        ContextValue::String(name) => Some(&**name).filter(|name| !is_hidden(name)),
        // The most similar one is last.
        ContextValue::Strings(all) => all.iter().map(String::as_str).rfind(|name| !is_hidden(name)),
        _ => None,
    }
}

fn unknown_command(error: &clap::Error) -> Option<&str> {
    match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) => Some(word),
        _ => None,
    }
}

fn meant(word: &str, names: &[(&'static str, &[&str])]) -> Option<&'static str> {
    let found = names.iter().find(|(_, others)| others.contains(&word));
    found.map(|(command, _)| *command)
}

/// Names the arguments that are not UTF-8, which the parser's error does not do.
fn not_utf8() -> String {
    let wrong = std::env::args_os().filter(|argument| argument.to_str().is_none());
    let wrong: Vec<String> = wrong.map(crate::form::shown).collect();
    format!("only paths, keys and values may have bytes that are not UTF-8: {}", wrong.join(", "))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn check(words: &[&str], expected: &str) {
        let error = Cli::try_parse_from([&["holm"], words].concat()).unwrap_err();
        assert_eq!(usage_line(&error), expected, "{words:?}");
    }

    #[test]
    fn words_of_other_programs_lead_to_the_command() {
        check(&["ls"], "unrecognized subcommand 'ls'; the command is `scan`");
        check(&["set", "a", "b"], "unrecognized subcommand 'set'; the command is `put`");
        check(&["del", "a"], "unrecognized subcommand 'del'; the command is `delete`");
        check(&["killtest"], "unrecognized subcommand 'killtest'");
        check(
            &["demoo"],
            "unrecognized subcommand 'demoo'; tip: a similar subcommand exists: 'demo'",
        );
    }

    #[test]
    fn a_flag_that_is_not_there_is_no_value() {
        check(&["scan", "--from", "a"], "unexpected argument '--from' found");
        let value = format!("unexpected argument '-f' found; {DASH_TIP}");
        check(&["put", "a", "-five"], &value);
    }
}
