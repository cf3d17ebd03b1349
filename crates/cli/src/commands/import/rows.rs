//! Splits CSV into rows and fields.
//!
//! Follows RFC 4180, with any delimiter and any line end, and differs from common CSV parsers in
//! two ways: spaces after a delimiter can be part of it, and a misplaced quote is an error. Other
//! parsers add text after a closing quote to the field, and turn everything after an unclosed quote
//! into one field. Both would lose records silently.

use super::record;
use crate::text_input::encoding;

/// The separator of the fields of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    /// Whether spaces after a delimiter are part of it.
    pub(super) is_spaced: bool,
    /// Whether a quote at the beginning of a field opens it, or is text.
    pub(super) has_quotes: bool,
}

/// What quotes mean. Spreadsheets write them as in CSV, and most other writers of tabs as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quotes {
    /// They enclose fields, which may then have delimiters and line breaks.
    Csv,
    /// They are characters like any other.
    Text,
}

impl Quotes {
    pub(super) fn name(self) -> &'static str {
        match self {
            Quotes::Csv => "csv",
            Quotes::Text => "text",
        }
    }
}

/// The fields of a row.
#[derive(Debug, Default)]
pub(super) struct Row {
    /// The text of all fields, concatenated.
    text: String,
    /// The end of each field in the text.
    ends: Vec<usize>,
    /// Some of the text was in quotes.
    has_quoted_text: bool,
}

/// The end of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// After this many bytes, including the line end.
    After(usize),
    /// Beyond the available text.
    Beyond,
}

/// The error of a row, and the byte at which it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The input ends inside a quoted field.
    Unclosed(usize),
    /// Something other than a delimiter or the end of the line follows a closing quote.
    Followed(usize),
    /// The same after several lines, which may have been rows.
    FollowedLater(usize),
    /// A byte is not UTF-8.
    Encoding(usize),
}

/// The parser's state at a byte.
enum Place {
    FieldStart,
    Plain,
    Quoted,
    /// After a quote that closes the field, unless another quote follows, which makes it a quote in
    /// the text.
    Closed,
}

impl Dialect {
    pub(super) const COMMAS: Dialect = Dialect::of(b',');

    pub(super) const fn of(delimiter: u8) -> Dialect {
        Dialect { delimiter, is_spaced: false, has_quotes: true }
    }

    /// Splits the first row of a text. If the text is the last part of the input, its end also ends
    /// the row.
    pub(super) fn split(
        self,
        text: &[u8],
        is_last: bool,
        row: &mut Row,
    ) -> (End, Result<(), Fault>) {
        let mut fields = std::mem::take(&mut row.text).into_bytes();
        fields.clear();
        row.ends.clear();
        row.has_quoted_text = false;
        let (mut place, mut opened, mut followed) = (Place::FieldStart, 0, None);
        let mut at = 0;
        let end = loop {
            let Some(&byte) = text.get(at) else {
                if !is_last {
                    row.text = String::new();
                    return (End::Beyond, Ok(()));
                }
                row.ends.push(fields.len());
                break at;
            };
            match (&place, byte) {
                (Place::FieldStart, b'"') if self.has_quotes => {
                    (place, opened) = (Place::Quoted, at)
                }
                (Place::FieldStart, b' ') if self.is_spaced && !row.ends.is_empty() => {}
                (Place::Quoted, b'"') => place = Place::Closed,
                (Place::Closed, b'"') => {
                    fields.push(b'"');
                    place = Place::Quoted;
                }
                (Place::Quoted, _) => {
                    let rest = &text[at..];
                    let run = rest.iter().position(|&it| it == b'"').unwrap_or(rest.len());
                    fields.extend_from_slice(&rest[..run]);
                    row.has_quoted_text = true;
                    at += run;
                    continue;
                }
                (_, b'\n' | b'\r') => {
                    row.ends.push(fields.len());
                    let is_pair = byte == b'\r' && text.get(at + 1) == Some(&b'\n');
                    break at + 1 + usize::from(is_pair);
                }
                (_, byte) if byte == self.delimiter => {
                    row.ends.push(fields.len());
                    place = Place::FieldStart;
                }
                (before, _) => {
                    if matches!(before, Place::Closed) {
                        let has_lines =
                            text[opened..at].iter().any(|it| matches!(it, b'\n' | b'\r'));
                        followed = match has_lines {
                            true => Some(Fault::FollowedLater(opened)),
                            false => followed.or(Some(Fault::Followed(opened))),
                        };
                    }
                    let rest = &text[at..];
                    let ends = |&it: &u8| it == self.delimiter || matches!(it, b'\n' | b'\r');
                    let run = rest.iter().position(ends).unwrap_or(rest.len());
                    fields.extend_from_slice(&rest[..run]);
                    place = Place::Plain;
                    at += run;
                    continue;
                }
            }
            at += 1;
        };
        let fault = match place {
            Place::Quoted => Some(Fault::Unclosed(opened)),
            _ => followed,
        };
        let fault = match String::from_utf8(fields) {
            // The bytes of two fields may look like one character.
            Ok(text) if row.ends.iter().all(|end| text.is_char_boundary(*end)) => {
                row.text = text;
                fault
            }
            // These may have swallowed many rows, which must not be skipped as one bad line.
            _ if matches!(fault, Some(Fault::Unclosed(_) | Fault::FollowedLater(_))) => fault,
            // Takes precedence over other errors, since it may be their cause.
            _ => {
                let valid =
                    std::str::from_utf8(&text[..end]).map_or_else(|it| it.valid_up_to(), |_| 0);
                Some(Fault::Encoding(valid))
            }
        };
        (End::After(end), fault.map_or(Ok(()), Err))
    }
}

impl Fault {
    /// Returns the byte at which the error begins, and its meaning for the import. `is_utf8_before`
    /// is true if earlier text has shown that the file is UTF-8.
    pub(super) fn told(self, text: &[u8], is_utf8_before: bool) -> (usize, record::Fault) {
        match self {
            Fault::Unclosed(at) => {
                let what = "a quote is opened here and not closed";
                (at, record::Fault::Rest(what.to_string()))
            }
            Fault::Followed(at) | Fault::FollowedLater(at) => {
                let what = "text follows the closing quote of a field that begins here: a quote \
                            inside of it is written twice";
                match self {
                    Fault::Followed(_) => (at, record::Fault::Record(what.to_string())),
                    _ => (at, record::Fault::Rest(what.to_string())),
                }
            }
            Fault::Encoding(at) => (at, encoding::refusal(text, is_utf8_before).into()),
        }
    }
}

impl Row {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<&str> {
        let begin = if index == 0 { 0 } else { *self.ends.get(index - 1)? };
        self.text.get(begin..*self.ends.get(index)?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// Returns true if all fields are blank. Spaces in quotes are data.
    pub(super) fn is_blank(&self) -> bool {
        !self.has_quoted_text && self.text.trim().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn split(dialect: Dialect, text: &str) -> (Vec<String>, usize, Result<(), Fault>) {
        let mut row = Row::default();
        let (end, fault) = dialect.split(text.as_bytes(), true, &mut row);
        let End::After(end) = end else { panic!("{text:?} does not end") };
        (row.iter().map(str::to_string).collect(), end, fault)
    }

    fn check(text: &str, fields: &[&str]) {
        let (found, _, fault) = split(Dialect::COMMAS, text);
        assert_eq!((found, fault), (fields.iter().map(|it| it.to_string()).collect(), Ok(())));
    }

    #[test]
    fn a_row_is_split_into_fields() {
        check("a,b\r\nc", &["a", "b"]);
        check("\"a\",\"b\"", &["a", "b"]);
        check("\"say \"\"hi\"\"\",\"\"\"\"\n", &["say \"hi\"", "\""]);
        check("\"a\nb\",\"\",\rc", &["a\nb", "", ""]);
        // Within a field, a quote is an ordinary character.
        check("5\" wide, \"b\"", &["5\" wide", " \"b\""]);
    }

    #[test]
    fn spaces_behind_a_delimiter_can_belong_to_it() {
        let spaced = Dialect { is_spaced: true, ..Dialect::of(b';') };
        let (found, ..) = split(spaced, " 1; \"a; b\";  c ;");
        assert_eq!(found, [" 1", "a; b", "c ", ""]);
    }

    #[test]
    fn a_fault_is_named_by_its_byte() {
        let fault = |text| split(Dialect::COMMAS, text).2;
        assert_eq!(fault("a,\"oops\nb,2\n"), Err(Fault::Unclosed(2)));
        assert_eq!(fault("\"a\n\",\""), Err(Fault::Unclosed(5)));
        assert_eq!(fault("\"x\"tail,b"), Err(Fault::Followed(0)));
        assert_eq!(fault("a,\"oops\nb,\"2\"\n"), Err(Fault::FollowedLater(2)));
        let mut row = Row::default();
        let (_, fault) = Dialect::COMMAS.split(b"1,Jos\xe9\n", true, &mut row);
        assert_eq!(fault, Err(Fault::Encoding(5)));
    }

    proptest! {
        /// The fields are read as the library wrote them, and the end of a row does not depend on
        /// how much text follows.
        #[test]
        fn rows_are_read_as_they_were_written(
            fields in prop::collection::vec("[a,;\" \r\n\té]{0,5}", 1..5),
            delimiter in prop::sample::select(vec![b',', b';', b'\t']),
        ) {
            let mut writer = csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
            writer.write_record(&fields).unwrap();
            let written = writer.into_inner().unwrap();
            let mut row = Row::default();
            let dialect = Dialect::of(delimiter);
            let found = dialect.split(&written, false, &mut row);
            prop_assert_eq!(found, (End::After(written.len()), Ok(())));
            prop_assert_eq!(row.iter().collect::<Vec<_>>(), fields);
            for length in 0..written.len() {
                let (end, _) = dialect.split(&written[..length], false, &mut row);
                prop_assert_eq!(end, End::Beyond);
            }
        }
    }
}
