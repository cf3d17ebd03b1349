//! The shell at a terminal: a prompt, history, completion.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::PathBuf;

use base::text;
use holm::Timestamp;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Config, Editor, Helper, Highlighter, Hinter, Validator};

use super::control_c::ControlC;
use super::grammar::{Command, Grammar, HELP};
use super::screen::Screen;
use super::session::Session;
use super::words;
use crate::commands::{Context, stats};
use crate::exit::{Failure, Result};
use crate::output::Output;
use crate::store::{Figures, Row, Store};
use crate::table::{count, pairs};

/// Number of history lines to keep: weeks of work, and still fast to load.
const HISTORY_LINES_MAX: usize = 10_000;

/// Runs the commands that are typed, until the end of input or `exit`.
pub(super) fn run(context: &mut Context, mut session: Session) -> Result {
    let mut editor = editor(&session.db).map_err(no_terminal)?;
    let history = history_path();
    if let Some(path) = &history {
        let _ = path.parent().map(std::fs::create_dir_all);
        // There is no history file the first time.
        let _ = editor.load_history(path);
    }
    context.output.line(&format!("{}: `help` lists the commands", context.target.db))?;
    let mut terminal = Terminal { output: &mut context.output, control_c: ControlC::watch() };
    let mut grammar = Grammar::new();
    let ended = loop {
        terminal.output.flush()?;
        let entered = match editor.readline(&prompt(&session)) {
            Ok(entered) => entered,
            // Control-C discards the line, control-D ends the shell.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break Ok(()),
            // Going on could take the rest of that line for a command.
            Err(error) => break Err(no_terminal(error)),
        };
        let _ = editor.add_history_entry(entered.trim_end_matches(['\r', '\n']));
        // At once, since the shell may be killed. Failing to save it is no reason to fail.
        let _ = history.as_ref().map(|path| editor.append_history(path));
        if terminal.run_lines(&entered, &mut grammar, &mut session)?.is_break() {
            break Ok(());
        }
    };
    if session.is_in_transaction() {
        terminal.output.line("the open transaction was rolled back")?;
    }
    ended
}

fn prompt(session: &Session) -> String {
    match session.state() {
        state if state.is_empty() => format!("{}> ", session.keyspace),
        state => format!("{} ({state})> ", session.keyspace),
    }
}

type LineEditor = Editor<Completion, FileHistory>;

fn editor(db: &Store) -> rustyline::Result<LineEditor> {
    let config = Config::builder().max_history_size(HISTORY_LINES_MAX)?.build();
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(Completion { db: db.clone() }));
    Ok(editor)
}

fn no_terminal(error: ReadlineError) -> Failure {
    if matches!(&error, ReadlineError::Io(error) if error.kind() == ErrorKind::InvalidData) {
        return Failure::new(r"the input is not UTF-8: set the terminal to that, or write \xNN");
    }
    Failure::new(format!("the terminal: {error}: pipe the commands into `holm shell` instead"))
}

/// Returns the path of the history file, by the XDG Base Directory Specification.
fn history_path() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let state = set("XDG_STATE_HOME").map(PathBuf::from);
    let state = state.or_else(|| Some(PathBuf::from(set("HOME")?).join(".local").join("state")))?;
    Some(state.join("holm").join("history"))
}

/// Completes commands, and names of keyspaces.
#[derive(Helper, Highlighter, Hinter, Validator)]
struct Completion {
    db: Store,
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let before = line.get(..position).unwrap_or(line);
        let start = before.rfind(' ').map_or(0, |space| space + 1);
        let word = &before[start..];
        let candidates: Vec<String> = match before[..start].split_whitespace().next() {
            None => {
                let first =
                    |(command, _): &(&str, &str)| command.split(' ').next().map(str::to_string);
                HELP.iter().filter_map(first).collect()
            }
            // If the server is unreachable, the command itself reports that.
            Some("use") => self.db.keyspaces().unwrap_or_default(),
            Some("begin") => vec!["readonly".to_string(), "snapshot".to_string()],
            Some("scan") => ["--prefix", "--limit", "--reverse", "--keys-only", "--at"]
                .map(str::to_string)
                .to_vec(),
            Some("rollback") => vec!["to".to_string()],
            Some("at") => vec!["now".to_string()],
            Some(_) => Vec::new(),
        };
        let fitting = candidates.into_iter().filter(|candidate| candidate.starts_with(word));
        Ok((start, fitting.map(|candidate| format!("{candidate} ")).collect()))
    }
}

/// Answers for people; as JSON they are the same as those to piped input.
struct Terminal<'a> {
    output: &'a mut Output,
    control_c: ControlC,
}

impl Terminal<'_> {
    /// Runs what was entered at once, which is several lines if it was pasted. Those behind an
    /// error are not run: one of them may be a `commit`. Breaks at `exit`.
    fn run_lines(
        &mut self,
        entered: &str,
        grammar: &mut Grammar,
        session: &mut Session,
    ) -> Result<ControlFlow<()>> {
        for (number, line) in (1..).zip(entered.lines()) {
            let ran = match grammar.parse(line) {
                Ok(None) => continue,
                Ok(Some(Command::Exit)) => return Ok(ControlFlow::Break(())),
                Ok(Some(command)) => session.run(command, self),
                Err(what) => Err(Failure::new(what)),
            };
            match ran {
                Ok(()) => self.output.flush()?,
                Err(Failure::OutputClosed) => return Err(Failure::OutputClosed),
                Err(failure) => {
                    let gap = if self.output.is_within_line() { "\n" } else { "" };
                    self.output.line(&format!("{gap}error: {}", failure.message()))?;
                    if entered.trim_end().lines().count() > number {
                        self.output.line(&format!("the lines after line {number} were not run"))?;
                    }
                    break;
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl Screen for Terminal<'_> {
    fn value(&mut self, value: Option<&[u8]>) -> Result {
        self.output.value(value)
    }

    fn committed(&mut self, timestamp: Timestamp) -> Result {
        self.output.committed(timestamp)
    }

    fn done(&mut self) -> Result {
        self.output.done()
    }

    fn rows(
        &mut self,
        rows: &mut dyn Iterator<Item = holm::Result<Row>>,
        keys_only: bool,
    ) -> Result {
        if self.output.is_json() {
            return self.output.rows(rows, keys_only);
        }
        let (mut shown, caught) = (0, self.control_c.catch());
        for row in rows {
            if caught.was_pressed() {
                return Err(Failure::new(format!("stopped after {}", count(shown, "row"))));
            }
            let row = row?;
            let key = words::keep_quotes(text::escape(row.key()));
            match keys_only {
                true => self.output.line(&key)?,
                false => self.output.line(&format!("{key}\t{}", text::escape(row.value())))?,
            }
            shown += 1;
        }
        self.output.line(&format!("({})", count(shown, "row")))
    }

    fn names(&mut self, names: &[&str]) -> Result {
        if self.output.is_json() {
            return self.output.names(names);
        }
        names.iter().try_for_each(|name| self.output.line(name))
    }

    fn stats(&mut self, figures: &Figures) -> Result {
        if self.output.is_json() {
            return self.output.stats(figures);
        }
        self.output.line(&pairs(stats::lines(figures)))
    }

    fn help(&mut self) -> Result {
        self.output.line(&pairs(HELP.map(|(command, what)| (command, what.to_string()))))
    }
}
