//! `holm scan`, and the range arguments that it shares with the shell.

use base::text;
use holm::KeyRange;

use super::Context;
use super::keyspaces::explain_empty;
use crate::exit::{Result, say};
use crate::form::{self, Text};
use crate::store::{Row, Span};
use crate::typed_json::{key_json, value_json};
use crate::when::{self, When};

/// Prints the rows of a range in the order of their keys: key, tab, value, in text form.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) what: What,

    /// Reads the past: a date such as 2026-12-18T09:30:00Z, an age such as -30s, -5m, or a commit
    /// timestamp (in JSON `timestamp_text`).
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true)]
    at: Option<When>,

    /// Shows keys and values of typed keyspaces as JSON. Other rows look as usual.
    #[arg(long)]
    typed: bool,
}

/// Which rows, and what of them.
#[derive(Debug, clap::Args)]
pub(crate) struct What {
    /// The first key.
    start: Option<Text>,

    /// The key to end before.
    end: Option<Text>,

    /// All keys that begin so.
    #[arg(long, conflicts_with_all = ["start", "end"])]
    prefix: Option<Text>,

    /// At most so many rows.
    #[arg(long, value_name = "ROWS")]
    limit: Option<usize>,

    /// From the last key to the first.
    #[arg(long)]
    reverse: bool,

    /// Only the keys.
    #[arg(long)]
    pub(crate) keys_only: bool,
}

impl What {
    pub(crate) fn span(&self) -> Span {
        let range = range_of(self.prefix.as_ref(), self.start.as_ref(), self.end.as_ref());
        Span { is_reverse: self.reverse, limit: self.limit, ..Span::of_range(range) }
    }
}

/// Returns the keys with a prefix, or else those between two bounds.
pub(crate) fn range_of(
    prefix: Option<&Text>,
    start: Option<&Text>,
    end: Option<&Text>,
) -> KeyRange {
    if let Some(prefix) = prefix {
        return KeyRange::prefix(&prefix.0);
    }
    let start = start.map(|start| start.0.clone()).unwrap_or_default();
    KeyRange { start: start.into(), end: end.map(|end| end.0.clone().into()) }
}

/// Warns of a prefix in the form of etcd's clients: the keys of their rows begin with a type.
pub(crate) fn warn_of_prefix(keyspace: &str, prefix: Option<&Text>) {
    let is_plain = |prefix: &&Text| prefix.0.first().is_some_and(|first| *first != 1);
    if let Some(Text(prefix)) = prefix.filter(is_plain).filter(|_| keyspace == "etcd") {
        let typed = text::shell_word(&text::escape(&[&[1], &prefix[..]].concat()));
        say(&format!("no key of the API of etcd begins so: for those, write --prefix {typed}"));
    }
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    warn_of_prefix(&context.target.keyspace, args.what.prefix.as_ref());
    let db = context.target.open_to_read()?;
    let snapshot = when::snapshot(&db, args.at)?;
    let (keyspace, span) = (context.target.keyspace_to_read(&db)?, args.what.span());
    // The value says whether a key is typed.
    let span = Span { needs_values: !args.what.keys_only || args.typed, ..span };
    let mut is_empty = true;
    for row in keyspace.iter().flat_map(|keyspace| snapshot.rows(keyspace, &span)) {
        let row = row?;
        if args.typed {
            context.output.line(&typed_row(&row, args.what.keys_only, context.output.is_json()))?;
        } else {
            context.output.row(row.key(), (!args.what.keys_only).then_some(row.value()))?;
        }
        is_empty = false;
    }
    if is_empty && !when::explain_nothing(&db, &snapshot, args.at, keyspace.as_ref(), None)? {
        explain_empty(context, &db, &snapshot);
    }
    Ok(())
}

/// Returns a row as a line of text or as a JSON object. Bytes without a type are a JSON string in
/// the object, and in text form outside of it.
fn typed_row(row: &Row, keys_only: bool, is_json: bool) -> String {
    let (key, value) = (row.key(), (!keys_only).then_some(row.value()));
    // Many other keys also read as numbers or UUIDs.
    let is_typed = row.value().starts_with(&typed::value::TAG);
    let shown = |json: Option<String>, name: &str, bytes: &[u8]| {
        if !is_json {
            return json.unwrap_or_else(|| text::escape(bytes));
        }
        let mut field = String::new();
        match json {
            Some(json) => field = format!("\"{name}\":{json}"),
            None => form::push_json_bytes(&mut field, name, bytes),
        }
        field
    };
    let mut fields = vec![shown(is_typed.then(|| key_json(key)).flatten(), "key", key)];
    fields.extend(value.map(|value| shown(value_json(value), "value", value)));
    if is_json { format!("{{{}}}", fields.join(",")) } else { fields.join("\t") }
}
