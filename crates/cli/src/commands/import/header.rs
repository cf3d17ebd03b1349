//! The format of a CSV file: its delimiter, and the line with the column names.
//!
//! Spreadsheets use the delimiter of their language, and name it in a first line `sep=;`, in the
//! file name, or not at all. The delimiter is therefore chosen by the required columns: the comma
//! if that finds them, otherwise the first other delimiter that does. Cells are not changed.
//!
//! Lines above the header are skipped if they cannot be records: empty rows, and comments that
//! begin with `#`. Anything else above it is an error, which names the line that seems to be the
//! header.

use std::collections::HashMap;

use unicode_normalization::UnicodeNormalization;

use super::record::{Fault, Shape, listed, one_more};
use super::rows::{Dialect, End, Row};
use super::source::{Source, line_ends};
use crate::exit::Result;
use crate::file_format::CSV_COLUMNS;
use crate::text_input::BYTE_ORDER_MARK;

/// Number of rows in which the header is searched, since titles and notes above it are a few lines.
const ROWS_MAX: usize = 20;

/// Number of bytes in which the header is searched, unless its own line is longer.
const HEAD_BYTES: usize = 64 << 10;

/// Maximum size of a header in bytes: much more than the columns of any spreadsheet.
const HEADER_BYTES_MAX: usize = 4 << 20;

/// Delimiters in the order in which they are tried, with their names in messages.
const DELIMITERS: [(u8, &str); 4] =
    [(b',', "commas"), (b';', "semicolons"), (b'\t', "tabs"), (b'|', "vertical bars")];

/// The format of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) dialect: Dialect,
    /// The names of the columns; empty for a column without a name.
    pub(super) columns: Vec<String>,
}

/// The columns of key and value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Roles {
    /// The columns of an export: as text and in base64.
    Export { key: [Option<usize>; 2], value: [Option<usize>; 2] },
    /// The requested columns. Without `value`, the value is the whole record.
    Asked { key: usize, value: Option<usize> },
}

impl Header {
    /// Finds the format, and moves to the first row after the header.
    ///
    /// # Errors
    /// If a required column is missing, or its name is ambiguous.
    pub(super) fn find(
        source: &mut Source,
        shape: &Shape,
        delimiter: Option<u8>,
    ) -> Result<Header> {
        while source.ahead().len() < HEAD_BYTES && source.read_more()? {}
        loop {
            let is_last = source.is_ended() || source.ahead().len() > HEADER_BYTES_MAX;
            let head = Head { text: source.ahead(), is_last, has_quotes: shape.has_quotes() };
            match head.find(shape, delimiter) {
                Ok((header, end)) => {
                    source.advance(end);
                    return Ok(header);
                }
                Err(None) => {
                    source.read_more()?;
                }
                Err(Some((line, what))) => return Err(source.refuse(line, &what)),
            }
        }
    }

    /// Returns true if a row repeats the column names.
    pub(super) fn is_repeated_by(&self, row: &Row) -> bool {
        row.len() == self.columns.len()
            && row.iter().zip(&self.columns).all(|(field, it)| cleaned(field).eq(it.chars()))
    }

    /// Returns true if a row has the column names in another order.
    pub(super) fn is_reordered_by(&self, row: &Row) -> bool {
        row.len() == self.columns.len()
            && row.iter().all(|field| self.columns.iter().any(|column| is_name(field, column)))
            && self.columns.iter().all(|column| row.iter().any(|field| is_name(field, column)))
            && !row.iter().zip(&self.columns).all(|(field, column)| is_name(field, column))
    }

    /// Returns the columns of key and value.
    ///
    /// # Errors
    /// The name of the missing column.
    pub(super) fn roles<'a>(&self, shape: &'a Shape) -> std::result::Result<Roles, &'a str> {
        roles(&self.columns, shape)
    }
}

fn roles<'a>(columns: &[String], shape: &'a Shape) -> std::result::Result<Roles, &'a str> {
    let find = |name: &'a str| find_column(columns, name).ok_or(name);
    if let Some(key) = &shape.key {
        let value = shape.value.as_deref().map(find).transpose()?;
        return Ok(Roles::Asked { key: find(key)?, value });
    }
    let both = |name: &'static str, base64: &'static str| {
        let found = [name, base64].map(|name| columns.iter().position(|column| column == name));
        if found == [None, None] { Err(name) } else { Ok(found) }
    };
    let [key, value, key_b64, value_b64] = CSV_COLUMNS;
    Ok(Roles::Export { key: both(key, key_b64)?, value: both(value, value_b64)? })
}

/// Returns the column with a name or, if there is none, the only one whose name differs just in
/// letter case, spaces and the encoding of accents.
fn find_column(columns: &[String], name: &str) -> Option<usize> {
    if let Some(found) = columns.iter().position(|column| column == name) {
        return Some(found);
    }
    let folded = fold(name);
    let mut alike = (0..columns.len()).filter(|&index| fold(&columns[index]) == folded);
    alike.next().filter(|_| alike.next().is_none())
}

/// Returns true if a field is the name of a column, in any letter case.
fn is_name(field: &str, column: &str) -> bool {
    cleaned(field).flat_map(char::to_lowercase).eq(column.chars().flat_map(char::to_lowercase))
}

fn fold(name: &str) -> String {
    clean(&name.nfkc().flat_map(char::to_lowercase).collect::<String>())
}

/// Returns a column name without surrounding spaces, and with plain spaces inside.
fn clean(heading: &str) -> String {
    cleaned(heading).collect()
}

fn cleaned(heading: &str) -> impl Iterator<Item = char> {
    let plain = |c: char| if c.is_whitespace() && !c.is_control() { ' ' } else { c };
    heading.trim().chars().map(plain)
}

/// The beginning of a file.
struct Head<'a> {
    text: &'a [u8],
    is_last: bool,
    has_quotes: bool,
}

/// A row of the beginning, as split by one delimiter.
struct HeadRow {
    line: u64,
    end: usize,
    dialect: Dialect,
    columns: Vec<String>,
    fault: Option<Fault>,
    is_comment: bool,
}

/// A line and its error; `None` if more text is needed to decide.
type Missing = Option<(u64, String)>;

impl Head<'_> {
    /// Returns the header, and its end.
    fn find(
        &self,
        shape: &Shape,
        delimiter: Option<u8>,
    ) -> std::result::Result<(Header, usize), Missing> {
        let mark = BYTE_ORDER_MARK.as_bytes();
        let begin = if self.text.starts_with(mark) { mark.len() } else { 0 };
        let (said, begin) = match separator_line(&self.text[begin..]) {
            Some((delimiter, end)) => (Some(delimiter), begin + end),
            None => (delimiter, begin),
        };
        let others = DELIMITERS.iter().map(|(it, _)| *it).filter(|it| Some(*it) != said);
        let ways: Vec<Vec<HeadRow>> =
            said.into_iter().chain(others).map(|it| self.rows(begin, it)).collect();
        // A line that begins with `#` can be a header. But a comment may name a column, too, so
        // such a line counts last if it has words behind the mark, or other cells than the next
        // row.
        let candidates = ways.iter().flat_map(|rows| {
            let first = rows.iter().position(|row| !row.is_comment).unwrap_or(rows.len());
            rows.iter().take(first + 1).map(move |row| {
                let has_words = row.columns.first().is_some_and(|cell| cell.starts_with("# "));
                let differs =
                    rows.get(first).is_some_and(|it| it.columns.len() != row.columns.len());
                (row.is_comment && (has_words || differs), row)
            })
        });
        let fitting = candidates.filter(|(_, row)| row.roles(shape).is_ok());
        let found = fitting.min_by_key(|(seems_comment, _)| *seems_comment).map(|(_, row)| row);
        let Some(row) = found else { return Err(self.explain(&ways, shape)) };
        check_names(&row.columns, shape)
            .and_then(|()| refuse_hidden(row, &ways))
            .map_err(|what| Some((row.line, what)))?;
        Ok((Header { dialect: row.dialect, columns: row.columns.clone() }, row.end))
    }

    /// Splits the first rows, without empty ones.
    fn rows(&self, begin: usize, delimiter: u8) -> Vec<HeadRow> {
        let (mut rows, mut row, mut at) = (Vec::new(), Row::default(), begin);
        while at < self.text.len() && rows.len() < ROWS_MAX {
            let rest = &self.text[at..];
            let is_comment = rest.starts_with(b"#");
            // Quotes in a comment have no meaning. But `#` alone is the heading of many tables.
            let line_end = rest.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let (text, is_last) = match line_end {
                Some(end) if is_comment && rest[1] != delimiter => (&rest[..=end], true),
                _ => (rest, self.is_last),
            };
            let mut dialect = Dialect { has_quotes: self.has_quotes, ..Dialect::of(delimiter) };
            let (mut end, mut fault) = dialect.split(text, is_last, &mut row);
            if matches!(end, End::After(end) if is_spaced(&row, &text[..end], delimiter)) {
                dialect.is_spaced = true;
                (end, fault) = dialect.split(text, is_last, &mut row);
            }
            let End::After(length) = end else { break };
            let (fault_at, fault) = match fault {
                Ok(()) => (0, None),
                Err(fault) => {
                    let (at, fault) = fault.told(text, false);
                    (at, Some(fault))
                }
            };
            if !row.is_blank() || fault.is_some() {
                rows.push(HeadRow {
                    line: 1 + line_ends(&self.text[..at + fault_at]),
                    end: at + length,
                    dialect,
                    columns: row.iter().map(clean).collect(),
                    fault,
                    is_comment,
                });
            }
            at += length;
        }
        rows
    }

    /// Explains why no row has the required columns.
    fn explain(&self, ways: &[Vec<HeadRow>], shape: &Shape) -> Missing {
        let firsts = ways.iter().filter_map(|rows| rows.iter().find(|row| !row.is_comment));
        // The delimiter that gives the most columns; if several do, the first in the order of
        // trying.
        let Some(header) =
            firsts.reduce(|best, row| if row.rank() > best.rank() { row } else { best })
        else {
            let what = "it is empty: a header with the columns' names is wanted";
            return self.is_last.then(|| (1, what.to_string()));
        };
        if self.text.trim_ascii_start().starts_with(b"{") {
            return Some((header.line, "this seems to be JSON: say --format jsonl".to_string()));
        }
        let missing = match (&header.fault, header.roles(shape)) {
            (Some(fault), _) => {
                return Some((header.line, fault.what().to_string()));
            }
            (None, Err(missing)) => missing,
            (None, Ok(_)) => "",
        };
        if let Some(line) = ways.iter().find_map(|rows| line_below_title(rows, shape)) {
            let what = format!(
                "there is no column {missing:?}; line {line} has one: remove the lines above it"
            );
            return Some((header.line, what));
        }
        let columns = listed(header.columns.iter());
        let what = format!(
            "there is no column {missing:?}, but {columns}: name one with --key and --value"
        );
        Some((header.line, what))
    }
}

impl HeadRow {
    fn roles<'a>(&self, shape: &'a Shape) -> std::result::Result<Roles, &'a str> {
        match self.fault {
            Some(_) => Err(""),
            None => roles(&self.columns, shape),
        }
    }

    /// Rates a delimiter: one that splits the row without an error is better, then one with more
    /// columns.
    fn rank(&self) -> (bool, usize) {
        (self.fault.is_none() && self.columns.len() > 1, self.columns.len())
    }

    fn cells(&self) -> usize {
        self.columns.iter().filter(|column| !column.is_empty()).count()
    }
}

/// Returns the line of the header if the lines above it seem to be titles, since they fill fewer
/// cells.
fn line_below_title(rows: &[HeadRow], shape: &Shape) -> Option<u64> {
    let index = rows.iter().position(|row| row.roles(shape).is_ok())?;
    let header = &rows[index];
    let is_title = |row: &HeadRow| row.is_comment || row.cells() < header.cells();
    rows[..index].iter().all(is_title).then_some(header.line)
}

/// Returns true if every delimiter of a row is followed by a space, and not only inside of quotes.
fn is_spaced(row: &Row, text: &[u8], delimiter: u8) -> bool {
    let mut behind = row.iter().skip(1).filter(|field| !field.is_empty()).peekable();
    behind.peek().is_some()
        && behind.all(|field| field.starts_with(' '))
        && text.windows(2).any(|pair| pair == [delimiter, b' '])
}

/// Returns the delimiter of a first line `sep=;`, and the end of that line.
fn separator_line(text: &[u8]) -> Option<(u8, usize)> {
    let end = text.iter().position(|byte| matches!(byte, b'\n' | b'\r'))?;
    let line = text[..end].trim_ascii_start();
    let line = line.strip_prefix(b"\"").map_or(line, |line| line.trim_suffix(b"\""));
    match *line {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter] => {
            let is_pair = text[end..].starts_with(b"\r\n");
            Some((delimiter, end + 1 + usize::from(is_pair)))
        }
        _ => None,
    }
}

/// Rejects duplicate names of columns that are needed, and columns that would be lost.
fn check_names(columns: &[String], shape: &Shape) -> std::result::Result<(), String> {
    let roles = roles(columns, shape);
    let is_needed = |index: usize| match roles {
        Ok(Roles::Asked { key, value: Some(value) }) => index == key || index == value,
        _ => !columns[index].is_empty(),
    };
    let mut firsts = HashMap::new();
    for (index, name) in columns.iter().enumerate() {
        let first = *firsts.entry(name).or_insert(index);
        if first < index && (is_needed(first) || is_needed(index)) {
            let (first, second) = (first + 1, index + 1);
            return Err(format!(
                "columns {first} and {second} are both named {name:?}: give each a name of its own"
            ));
        }
    }
    let is_more = |name: &&String| !name.is_empty() && !CSV_COLUMNS.contains(&name.as_str());
    match columns.iter().find(is_more) {
        Some(name) if shape.key.is_none() => Err(one_more("column", name)),
        _ => Ok(()),
    }
}

/// Rejects a header that commas do not split, if the user gave the whole line as the column's name
/// because the file uses another delimiter.
fn refuse_hidden(header: &HeadRow, ways: &[Vec<HeadRow>]) -> std::result::Result<(), String> {
    if header.columns.len() > 1 {
        return Ok(());
    }
    for rows in ways {
        let Some(index) = rows.iter().position(|row| row.line == header.line) else { continue };
        let columns = &rows[index].columns;
        let below = rows.get(index + 1).map(|row| row.columns.len());
        if columns.len() > 1 && below == Some(columns.len()) {
            let delimiter = rows[index].dialect.delimiter;
            let name = DELIMITERS.iter().find(|(it, _)| *it == delimiter).map_or("", |(_, it)| it);
            return Err(format!(
                "the columns seem to be separated by {name}: they are {}",
                listed(columns.iter())
            ));
        }
    }
    Ok(())
}
