//! The commands of the shell.

use std::path::Path;

use clap::{FromArgMatches, Parser, Subcommand};

use super::words::{self, NoBreak};
use crate::commands::scan::What;
use crate::form::Text;
use crate::text_input::BYTE_ORDER_MARK;
use crate::usage::usage_line;
use crate::when::When;

/// Minimum similarity of a word to `begin`, from 0 to 1, to be treated as a misspelling of it.
const LIKENESS_MIN: f64 = 0.8;

#[derive(Debug, Parser)]
#[command(multicall = true, disable_help_flag = true, disable_help_subcommand = true)]
struct Line {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(disable_help_flag = true)]
pub(super) enum Command {
    Get {
        key: Text,
        /// Reads the past, outside of transactions.
        #[arg(long, allow_hyphen_values = true)]
        at: Option<When>,
    },
    Put {
        key: Text,
        #[arg(allow_negative_numbers = true)]
        value: Text,
    },
    Delete {
        key: Text,
    },
    Scan {
        #[command(flatten)]
        what: What,
        #[arg(long, allow_hyphen_values = true)]
        at: Option<When>,
    },
    Begin {
        #[arg(value_enum, ignore_case = true)]
        modes: Vec<Mode>,
    },
    Commit,
    Rollback {
        /// Nothing, or `to` and the name of a savepoint.
        to: Vec<String>,
    },
    Savepoint {
        name: String,
    },
    Use {
        keyspace: String,
    },
    Keyspaces,
    At {
        #[arg(allow_hyphen_values = true)]
        when: String,
    },
    Stats,
    #[command(alias = "?")]
    Help,
    #[command(alias = "quit")]
    Exit,
}

impl Command {
    /// Returns true if nothing but its answer is lost when it is left out.
    pub(super) fn only_reads(&self) -> bool {
        use Command::{At, Get, Help, Keyspaces, Scan, Stats, Use};
        matches!(self, Get { .. } | Scan { .. } | Use { .. } | At { .. } | Keyspaces | Stats | Help)
    }
}

/// What can be said of a transaction when it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// It refuses writes.
    Readonly,
    /// Snapshot isolation instead of serializability.
    Snapshot,
}

/// The output of `help`: a command and its description per line.
pub(super) const HELP: [(&str, &str); 14] = [
    ("get KEY [--at WHEN]", "prints a value"),
    ("put KEY VALUE", "writes a value"),
    ("delete KEY", "deletes a key"),
    (
        "scan [START [END]] [--prefix P] [--limit N] [--reverse] [--keys-only] [--at WHEN]",
        "prints rows",
    ),
    ("begin [readonly] [snapshot]", "begins a transaction; serializable unless it says snapshot"),
    ("commit", "commits it; durable when it answers"),
    ("rollback [to NAME]", "forgets it, or what it wrote since a savepoint"),
    ("savepoint NAME", "marks a place in it to roll back to"),
    ("use KEYSPACE", "works in a keyspace; the first put creates it"),
    ("keyspaces", "lists the keyspaces"),
    ("at WHEN | at now", "reads the past: a commit timestamp, or -30s, -5m, -2h"),
    ("stats", "prints sizes and counts"),
    ("help", "prints this"),
    ("exit", "ends; an open transaction is rolled back"),
];

/// Parses lines. Reused for all lines, because building the grammar costs more than parsing a line.
pub(super) struct Grammar {
    line: clap::Command,
    /// Whether commands of this script end with a semicolon, as in SQL.
    has_semicolons: bool,
}

impl Grammar {
    pub(super) fn new() -> Grammar {
        Grammar { line: <Line as clap::CommandFactory>::command(), has_semicolons: false }
    }

    /// Returns the command on a line; `None` for an empty line or a comment.
    ///
    /// # Errors
    /// The error as a sentence.
    pub(super) fn parse(&mut self, line: &str) -> Result<Option<Command>, String> {
        if line.trim_start_matches(BYTE_ORDER_MARK).trim_start().starts_with('#') {
            return Ok(None);
        }
        // No-break spaces inside a key or a value are data, if the command is valid that way.
        if words::may_join(line)
            && let Ok(Some(command)) = self.parse_with(line, NoBreak::Joins)
            && let Command::Get { .. }
            | Command::Put { .. }
            | Command::Delete { .. }
            | Command::Scan { .. } = command
        {
            return Ok(Some(command));
        }
        self.parse_with(line, NoBreak::Separates)
    }

    fn parse_with(&mut self, line: &str, no_break: NoBreak) -> Result<Option<Command>, String> {
        let mut words = words::split(line, no_break)?;
        let Some(command) = words.first_mut() else { return Ok(None) };
        command.make_ascii_lowercase();
        // A quoted word ends with its quote, so this semicolon is outside of quotes.
        if line.trim_end().ends_with(';') {
            self.end_at_semicolon(&mut words)?;
        }
        if words.is_empty() {
            return Ok(None);
        }
        // The parser takes the first word for a path, and would run `//delete` and `delete.old`.
        if Path::new(&words[0]).file_stem() != Some(words[0].as_ref()) {
            let word = base::text::escape(words[0].as_bytes());
            return Err(format!(
                "there is no command '{word}'; `help` lists them, and a comment begins with #"
            ));
        }
        // The parser takes only some negative numbers for values: not -.5 or -1e-5.
        if let [put, key, value] = &words[..]
            && put == "put"
            && key != "--"
            && value.parse::<f64>().is_ok()
        {
            words.insert(2, "--".into());
        }
        let matches = self.line.try_get_matches_from_mut(&words);
        let line = matches.and_then(|matches| Line::from_arg_matches(&matches));
        line.map(|line| Some(line.command)).map_err(|error| {
            let what = usage_line(&error);
            match error.kind() {
                clap::error::ErrorKind::InvalidSubcommand => format!("{what}; `help` lists them"),
                _ => what,
            }
        })
    }

    /// Removes a semicolon that ends a command. After a key or a value it is part of the data,
    /// unless commands of this script end with semicolons: then it is ambiguous, and an error.
    fn end_at_semicolon(&mut self, words: &mut Vec<String>) -> Result<(), String> {
        let command = words.first().map(|word| word.trim_end_matches(';'));
        let has_data = command.is_some_and(|it| matches!(it, "get" | "put" | "delete" | "scan"));
        if has_data && words.len() > 1 {
            return match self.has_semicolons {
                true => Err("a command ends with its line, without a semicolon: one that belongs \
                             to a key or a value stands in double quotes with it"
                    .to_string()),
                false => Ok(()),
            };
        }
        self.has_semicolons = true;
        if let Some(last) = words.last_mut() {
            last.truncate(last.trim_end_matches(';').len());
        }
        words.pop_if(|last| last.is_empty());
        Ok(())
    }
}

/// A command that the lines after it rely on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Premise {
    Begin,
    Use,
    At,
}

/// Returns what a failed line was probably meant to be: by the command itself, a misspelling, or
/// its name in other programs.
pub(super) fn premise_of(line: &str) -> Option<Premise> {
    let mut words = line.trim_start_matches(BYTE_ORDER_MARK).split_whitespace();
    let (first, has_one_more) = (words.next()?.to_lowercase(), words.count() == 1);
    let letters = line.split(|c: char| !c.is_alphabetic()).find(|it| !it.is_empty())?;
    // After `--` or `//` they are a comment, in which short words are common.
    let is_first = first.contains(char::is_alphabetic);
    match &*letters.to_lowercase() {
        "use" if is_first => Some(Premise::Use),
        "at" if is_first => Some(Premise::At),
        "ta" if is_first && has_one_more => Some(Premise::At),
        _ if has_one_more && strsim::osa_distance("use", &first) == 1 => Some(Premise::Use),
        "start" | "transaction" | "multi" => Some(Premise::Begin),
        word => (strsim::jaro_winkler("begin", word) >= LIKENESS_MIN).then_some(Premise::Begin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_command() {
        let mut grammar = Grammar::new();
        let mut shown = |line: &str| match grammar.parse(line) {
            Ok(Some(command)) => format!("{command:?}"),
            Ok(None) => "nothing".to_string(),
            Err(what) => what,
        };
        assert_eq!(shown("  "), "nothing");
        assert_eq!(shown("# put a b"), "nothing");
        assert_eq!(shown("begin readonly snapshot"), "Begin { modes: [Readonly, Snapshot] }");
        assert_eq!(shown("put k -5"), "Put { key: Text([107]), value: Text([45, 53]) }");
        assert_eq!(
            shown(r#"put k "--at""#),
            "Put { key: Text([107]), value: Text([45, 45, 97, 116]) }"
        );
        assert_eq!(shown("put k -.5"), shown(r#"put k "-.5""#));
        assert_eq!(shown("BEGIN READONLY"), "Begin { modes: [Readonly] }");
        assert!(shown("fo\x1b[31mo").contains(r"fo\x1b[31mo"));
        assert!(shown("rollback to here").starts_with("Rollback"));
        assert!(shown("ptu a b").contains("`help` lists them"), "{}", shown("ptu a b"));
        assert!(shown(r"get a\q").contains("column 2"), "{}", shown(r"get a\q"));
        assert!(shown("get").contains("<KEY>"), "{}", shown("get"));
        for line in ["//delete z", "// delete z", "./commit", "put.old a 1", "..", r#""""#] {
            assert!(shown(line).contains("a comment begins with #"), "{line}: {}", shown(line));
        }
        assert!(shown(&"'a ".repeat(100_000)).contains("double quotes"));
    }

    #[test]
    fn commands_are_known_as_other_programs_write_them() {
        let mut grammar = Grammar::new();
        let mut shown = |line: &str| match grammar.parse(line) {
            Ok(Some(command)) => format!("{command:?}"),
            Ok(None) => "nothing".to_string(),
            Err(what) => what,
        };
        // Until a command without a key ends with a semicolon, semicolons are ordinary characters.
        assert_eq!(shown("get a;"), "Get { key: Text([97, 59]), at: None }");
        assert_eq!(shown("\u{feff}BEGIN;"), "Begin { modes: [] }");
        assert_eq!(shown("Begin readonly ;"), "Begin { modes: [Readonly] }");
        assert_eq!(shown("COMMIT ; "), "Commit");
        assert_eq!(shown("USE shop;"), r#"Use { keyspace: "shop" }"#);
        assert!(shown("put a 1;").contains("without a semicolon"));
        assert_eq!(shown(r#"get "a;""#), "Get { key: Text([97, 59]), at: None }");
        assert_eq!(shown("\u{feff}# a comment"), "nothing");
        assert_eq!(shown(";"), "nothing");
    }

    #[test]
    fn a_begin_is_recognized_however_it_was_refused() {
        for line in
            ["begin now", "\u{feff}BEGIN x", "begn", "beginn", "START TRANSACTION;", "MULTI"]
        {
            assert_eq!(premise_of(line), Some(Premise::Begin), "{line}");
        }
        for line in [
            "",
            "put begin x y",
            "got a",
            "-- use it",
            "user:1 x",
            "bye",
            "commit x",
            "help me",
            "rollback a b",
        ] {
            assert_eq!(premise_of(line), None, "{line}");
        }
    }
}
