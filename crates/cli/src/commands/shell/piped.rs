//! The shell without a terminal: one line of output for each line of input, in order and without
//! delay.

use std::io::BufReader;
use std::path::Path;

use base::text;
use holm::Timestamp;
use serde_json::{Value, json};

use super::grammar::{Command, Grammar, HELP, premise_of};
use super::screen::Screen;
use super::session::Session;
use crate::commands::{Context, stats};
use crate::exit::{Code, Failure, Result};
use crate::form;
use crate::lines::Lines;
use crate::output::Output;
use crate::store::{Figures, Row};
use crate::text_input::{TextInput, encoding, refuse};

/// Maximum length of a line in bytes: a key and a value of 8 MiB, with every byte as `\xNN`.
const LINE_BYTES_MAX: usize = 36 << 20;

/// The place from which a script that has stopped can be run again: never inside a transaction.
struct Rest {
    line: u64,
    /// The keyspace in use before that line.
    keyspace: String,
}

impl Rest {
    /// Moves to the line that comes next, unless that belongs to a transaction that has begun.
    fn follow(&mut self, session: &Session, line: u64) {
        if !session.is_after_begin() {
            self.line = line;
            self.keyspace.clone_from(&session.keyspace);
        }
    }

    fn rolled_back(&self, session: &Session) -> String {
        match session.is_in_transaction() {
            true => format!(", and the transaction of line {} was rolled back", self.line),
            false => String::new(),
        }
    }

    fn advice(&self, first_keyspace: &str) -> String {
        let advice = format!("run the lines after {}", self.line - 1);
        match self.keyspace == first_keyspace {
            true => advice,
            false => format!("{advice}, in the keyspace {:?}", self.keyspace),
        }
    }
}

/// Runs the commands on standard input, until its end or `exit`.
pub(super) fn run(context: &mut Context, mut session: Session) -> Result {
    let path = Path::new("-");
    let input = BufReader::with_capacity(64 << 10, TextInput::open(path)?);
    let mut lines = Lines::new(input, LINE_BYTES_MAX);
    let mut line = Vec::new();
    let mut grammar = Grammar::new();
    let (mut failed, mut number) = (0u64, 0u64);
    let mut rest = Rest { line: 1, keyspace: session.keyspace.clone() };
    while let Some(is_cut) = lines.next(&mut line).map_err(|error| refuse(path, &error))? {
        number += 1;
        rest.follow(&session, number);
        let command = match std::str::from_utf8(&line) {
            _ if is_cut => Err(format!("the line has more than {LINE_BYTES_MAX} bytes")),
            Err(_) => Err(format!(
                r"{}; single bytes are written \xNN",
                encoding::refusal(&line, false).what
            )),
            Ok(line) => grammar.parse(line),
        };
        let result = match command {
            Ok(None) => continue,
            Ok(Some(Command::Exit)) => {
                context.output.done()?;
                break;
            }
            Ok(Some(command)) => session.run(command, &mut context.output),
            Err(what) => Err(Failure::new(what)),
        };
        match result.and_then(|()| context.output.flush()) {
            Ok(()) => {}
            // That is a success only if nothing was left to do but to read.
            Err(Failure::OutputClosed) => {
                let is_last = loop {
                    let Ok(Some(_)) = lines.next(&mut line) else { break failed == 0 };
                    match grammar.parse(&String::from_utf8_lossy(&line)) {
                        Ok(None) => {}
                        Ok(Some(command)) if command.only_reads() => {}
                        next => break matches!(next, Ok(Some(Command::Exit))) && failed == 0,
                    }
                };
                if is_last && !session.is_in_transaction() {
                    return Err(Failure::OutputClosed);
                }
                rest.follow(&session, number + 1);
                let advice = rest.advice(&context.target.keyspace);
                let lost = rest.rolled_back(&session);
                return Err(Failure::new(format!("the output was closed{lost}: {advice}")));
            }
            Err(failure) => {
                failed += 1;
                session.failed(premise_of(&String::from_utf8_lossy(&line)));
                let stopped = || format!("stopped at line {number}{}", rest.rolled_back(&session));
                match error(&mut context.output, &failure).and_then(|()| context.output.flush()) {
                    Err(Failure::OutputClosed) => return Err(failure.at(stopped())),
                    told => told?,
                }
                // All further lines would wait for the server in vain.
                if failure.is_code(Code::NotConnected) {
                    return Err(failure.at(stopped()));
                }
            }
        }
    }
    // Returned last: a closed output counts as a success.
    let flushed = context.output.flush();
    if session.is_in_transaction() {
        return Err(Failure::new("the input ended inside a transaction: it was rolled back"));
    }
    // Each error was reported in the answer to its line.
    if failed > 0 { Err(Failure::Silent) } else { flushed }
}

fn error(output: &mut Output, failure: &Failure) -> Result {
    let message = failure.message().replace('\n', " ");
    // Only a scan fails with a part of its answer written.
    match (output.is_json(), output.is_within_line()) {
        (true, false) => output.json(&json!({ "error": message })),
        (true, true) => output.line(&format!(r#"],"error":{}}}"#, json!(message))),
        (false, false) => output.line(&format!("error: {message}")),
        (false, true) => output.line(&format!(" error: {message}")),
    }
}

impl Screen for Output {
    fn value(&mut self, value: Option<&[u8]>) -> Result {
        if self.is_json() {
            let mut object = serde_json::Map::new();
            match value {
                Some(value) => form::insert_bytes(&mut object, "value", value),
                None => drop(object.insert("value".to_string(), Value::Null)),
            }
            return self.json(&Value::Object(object));
        }
        match value {
            Some(value) => self.line(&unmistakable(text::escape(value))),
            None => self.line("(none)"),
        }
    }

    fn committed(&mut self, timestamp: Timestamp) -> Result {
        crate::commands::put::acknowledge(self, timestamp)
    }

    fn done(&mut self) -> Result {
        if self.is_json() { self.json(&json!({ "ok": true })) } else { self.line("ok") }
    }

    fn rows(
        &mut self,
        rows: &mut dyn Iterator<Item = holm::Result<Row>>,
        keys_only: bool,
    ) -> Result {
        // Fetches the first row before writing anything, because a scan usually fails at its start.
        let first = rows.next().transpose()?;
        let is_json = self.is_json();
        if is_json {
            self.bytes(br#"{"rows":["#)?;
        } else if first.is_none() {
            return self.line("(none)");
        }
        for (index, row) in first.map(Ok).into_iter().chain(rows).enumerate() {
            let row = row?;
            let value = (!keys_only).then_some(row.value());
            if index > 0 {
                self.bytes(if is_json { b"," } else { b" " })?;
            }
            if is_json {
                self.bytes(form::json_row(row.key(), value).as_bytes())?;
                continue;
            }
            let key = text::escape(row.key()).replace(' ', r"\x20").replace('=', r"\x3d");
            self.bytes(unmistakable(key).as_bytes())?;
            if let Some(value) = value {
                self.bytes(b"=")?;
                self.bytes(text::escape(value).replace(' ', r"\x20").as_bytes())?;
            }
        }
        self.bytes(if is_json { b"]}\n" } else { b"\n" })
    }

    fn names(&mut self, names: &[&str]) -> Result {
        if self.is_json() {
            return self.json(&json!({ "keyspaces": names }));
        }
        self.line(if names.is_empty() { "(none)".to_string() } else { names.join(" ") }.as_str())
    }

    fn stats(&mut self, figures: &Figures) -> Result {
        // Only JSON fits this much into one line.
        self.json(&stats::json(figures))
    }

    fn help(&mut self) -> Result {
        let commands: Vec<&str> = HELP.iter().map(|(command, _)| *command).collect();
        if self.is_json() {
            return self.json(&json!({ "commands": commands }));
        }
        self.line(&commands.join("; "))
    }
}

/// Escapes a value that could be mistaken for another kind of answer.
fn unmistakable(text: String) -> String {
    if text == "(none)" || text.starts_with("error: ") {
        return format!(r"\x{:02x}{}", text.as_bytes()[0], &text[1..]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_never_taken_for_another_answer() {
        assert_eq!(unmistakable("(none)".into()), r"\x28none)");
        assert_eq!(unmistakable("error: x".into()), r"\x65rror: x");
        assert_eq!(unmistakable("(none) ".into()), "(none) ");
        assert_eq!(text::unescape(r"\x65rror: x").unwrap(), b"error: x");
    }
}
