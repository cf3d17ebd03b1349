//! Records from CSV.

use super::header::{Header, Roles};
use super::keys::{self, Met};
use super::record::{
    Fault, Item, RECORD_BYTES_MAX, Record, Shape, either, one_more, within_limits,
};
use super::rows::{self, End, Row};
use super::source::{Source, line_ends};
use crate::exit::Result;
use crate::file_format::CSV_COLUMNS;
use crate::form::push_json_string;
use crate::text_input::BYTE_ORDER_MARK;

pub(super) struct Delimited {
    header: Header,
    roles: Roles,
    row: Row,
    /// Whether the file may have been written without regard to quotes.
    doubts_quotes: bool,
    /// Whether no record has come since the last header.
    is_first: bool,
    /// Rows that repeat the header, as in concatenated files.
    pub(super) headers: Met,
    /// Rows of a file of keys and values that are stored, though they may be no data.
    pub(super) doubtful: Met,
}

impl Delimited {
    /// Begins at the place of the source, which `is_first` if no record lies before it.
    ///
    /// # Errors
    /// If a required column is missing.
    pub(super) fn new(
        source: &Source,
        header: Header,
        shape: &Shape,
        is_first: bool,
    ) -> Result<Delimited> {
        let roles = header
            .roles(shape)
            .map_err(|missing| source.refuse(1, &format!("there is no column {missing:?}")))?;
        let doubts_quotes = header.dialect.delimiter == b'\t' && shape.quotes.is_none();
        let (row, headers, doubtful) = Default::default();
        Ok(Delimited { header, roles, row, doubts_quotes, is_first, headers, doubtful })
    }

    pub(super) fn next(&mut self, source: &mut Source) -> Result<Option<Item>> {
        loop {
            let is_line_end = |byte: &&u8| matches!(byte, b'\n' | b'\r');
            let blank = source.ahead().iter().take_while(is_line_end).count();
            source.advance(blank);
            let (text, is_last) = (source.ahead(), source.is_ended());
            if text.is_empty() {
                if source.read_more()? {
                    continue;
                }
                return Ok(None);
            }
            let is_long = text.len() > RECORD_BYTES_MAX;
            // A byte-order mark begins each of several joined files, also before a quote.
            if let Some(rest) = text.strip_prefix(BYTE_ORDER_MARK.as_bytes())
                && let (End::After(end), Ok(())) =
                    self.header.dialect.split(rest, is_last, &mut self.row)
                && self.is_header()
            {
                self.headers.on(source.place().line);
                self.is_first = true;
                source.advance(BYTE_ORDER_MARK.len() + end);
                continue;
            }
            let (end, fault) = self.header.dialect.split(text, is_last || is_long, &mut self.row);
            let End::After(end) = end else {
                source.read_more()?;
                continue;
            };
            let fault = match fault {
                Err(rows::Fault::Encoding(_)) if self.split_what_is_stored(&text[..end]) => Ok(()),
                fault => fault,
            };
            let line = source.place().line;
            let (line, record) = match fault {
                // It may be cut where the buffer ends, so the next row cannot be found.
                Ok(()) | Err(rows::Fault::Encoding(_) | rows::Fault::Followed(_))
                    if end > RECORD_BYTES_MAX =>
                {
                    let what = format!("it has more than {RECORD_BYTES_MAX} bytes");
                    (line, Err(Fault::Rest(what)))
                }
                Err(rows::Fault::Encoding(at)) if source.lacks_sample(at) => {
                    source.read_more()?;
                    continue;
                }
                Err(fault) => {
                    let is_of_quotes = !matches!(fault, rows::Fault::Encoding(_));
                    let (at, mut fault) = fault.told(text, source.is_utf8());
                    if is_of_quotes && self.doubts_quotes {
                        fault = fault.and(" (--quotes text takes all quotes as they are)");
                    }
                    (line + line_ends(&text[..at]), Err(fault))
                }
                Ok(()) if self.doubts_quotes && self.are_rows(&text[..end]) => {
                    let what = "a field in quotes goes over lines that are rows by their tabs: say \
                                --quotes text if they are, or else --quotes csv";
                    (line, Err(Fault::File(what.to_string())))
                }
                Ok(()) if self.is_blank() => {
                    source.advance(end);
                    continue;
                }
                Ok(()) if self.repeats_header() => {
                    self.headers.on(line);
                    self.is_first = true;
                    source.advance(end);
                    continue;
                }
                Ok(())
                    if !self.may_have_header_as_data()
                        && self.header.is_reordered_by(&self.row) =>
                {
                    let what = "it has the names of the columns in another order, as in joined \
                                files: import each by itself, or rename a column if it is a record";
                    (line, Err(Fault::File(what.to_string())))
                }
                Ok(()) => {
                    let is_open = is_last && end == text.len() && !text.ends_with(b"\n");
                    let record = self.record(is_open);
                    if record.as_ref().is_ok_and(|(key, _)| self.is_doubtful(key)) {
                        self.doubtful.on(line);
                    }
                    (line, record)
                }
            };
            source.advance(end);
            self.is_first = false;
            return Ok(Some(Item { line, record }));
        }
    }

    /// Splits a row that is not UTF-8. Returns true if the key and the value are.
    fn split_what_is_stored(&mut self, text: &[u8]) -> bool {
        let Roles::Asked { key, value: Some(value) } = self.roles else { return false };
        let text = String::from_utf8_lossy(text);
        let (_, fault) = self.header.dialect.split(text.as_bytes(), true, &mut self.row);
        let is_text = |field: &str| !field.contains(char::REPLACEMENT_CHARACTER);
        let is_whole = fault.is_ok() && self.row.len() >= self.header.columns.len();
        is_whole && [key, value].into_iter().all(|at| self.row.get(at).is_some_and(is_text))
    }

    /// Returns true if the text of a row has several lines, each with the tabs of a whole row.
    fn are_rows(&self, text: &[u8]) -> bool {
        let tabs = self.header.columns.len() - 1;
        let is_row = |line: &[u8]| line.iter().filter(|byte| **byte == b'\t').count() == tabs;
        let lines = || text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(|it| !it.is_empty());
        tabs > 0 && lines().nth(1).is_some() && lines().all(is_row)
    }

    fn is_export(&self) -> bool {
        matches!(self.roles, Roles::Export { .. })
    }

    /// Returns true for a file like an export that lacks some of its columns.
    fn is_by_hand(&self) -> bool {
        self.is_export() && self.header.columns.len() < CSV_COLUMNS.len()
    }

    /// Returns true for a row of empty cells, such as spreadsheets write below a table. In an
    /// export such a row is the empty key if it comes first. In one made by hand it may be so
    /// anywhere.
    fn is_blank(&self) -> bool {
        let may_be_key = self.is_export() && self.is_first || self.is_by_hand();
        self.row.is_blank() && (!may_be_key || self.row.len() == 1)
    }

    /// An export may contain the key `key` with the value `value`, but never both forms of a key.
    /// A list of words may contain its heading.
    fn may_have_header_as_data(&self) -> bool {
        self.header.columns.len() == 1 || self.is_by_hand()
    }

    /// Returns true for a repeated header, as in concatenated files.
    fn repeats_header(&self) -> bool {
        !self.may_have_header_as_data() && self.is_header()
    }

    /// Returns true for the empty key or the header in a file like an export, but made by hand.
    fn is_doubtful(&self, key: &[u8]) -> bool {
        let is_header = || self.is_header() || self.header.is_reordered_by(&self.row);
        self.is_by_hand() && (key.is_empty() || is_header())
    }

    fn is_header(&self) -> bool {
        let first = self.row.get(0).unwrap_or_default();
        let is_separator = first.eq_ignore_ascii_case("sep=") && self.row.iter().skip(1).eq([""]);
        is_separator || self.header.is_repeated_by(&self.row)
    }

    fn record(&self, is_open: bool) -> std::result::Result<Record, Fault> {
        let (found, wanted) = (self.row.len(), self.header.columns.len());
        let is_more = self.row.iter().skip(wanted).any(|field| !field.trim().is_empty());
        if found < wanted || is_more {
            let fields = if found == 1 { "1 field".to_string() } else { format!("{found} fields") };
            let what = format!("it has {fields}, and the header has {wanted}");
            return Err(match is_open && found < wanted {
                true => Fault::Cut(format!("{what}: the file seems to be cut off here")),
                false => Fault::Record(what),
            });
        }
        let field = |index: usize| self.row.get(index).unwrap_or_default();
        match self.roles {
            Roles::Export { key, value } => {
                self.refuse_more()?;
                let bytes = |name: &str, [text, base64]: [Option<usize>; 2]| {
                    let base64 = base64.map(field).filter(|base64| !base64.is_empty());
                    // If there is base64, the text column is empty.
                    let text = text.map(field).filter(|text| base64.is_none() || !text.is_empty());
                    let text = text.or_else(|| base64.is_none().then_some(""));
                    let text = text.map(|text| text.as_bytes().to_vec());
                    either(name, text, base64.map(str::to_string))
                };
                within_limits((bytes("key", key)?, bytes("value", value)?))
            }
            Roles::Asked { key, value } => {
                keys::check(&self.header.columns[key], field(key))?;
                let value = match value {
                    Some(value) if field(value).is_empty() => self.refuse_encoded(value)?,
                    Some(value) => field(value).to_string(),
                    None => self.object()?,
                };
                within_limits((field(key).as_bytes().to_vec(), value.into_bytes()))
            }
        }
    }

    /// Returns an empty value, unless the row is from an export and has it in base64 instead.
    fn refuse_encoded(&self, value: usize) -> std::result::Result<String, Fault> {
        let is_encoded = |name: &str| name.eq_ignore_ascii_case("value_b64");
        let mut fields = self.header.columns.iter().zip(self.row.iter());
        let is_export = self.header.columns[value].eq_ignore_ascii_case("value");
        match fields.find(|(name, field)| is_export && is_encoded(name) && !field.is_empty()) {
            Some((name, _)) => Err(Fault::File(format!(
                "its value is in {name:?}, which --value does not read: keep only the columns {}, \
                 and leave out --key and --value",
                CSV_COLUMNS.join(",")
            ))),
            None => Ok(String::new()),
        }
    }

    /// Returns the columns without a name that have text.
    fn unnamed(&self) -> impl Iterator<Item = usize> {
        let columns = self.header.columns.iter().zip(self.row.iter()).enumerate();
        columns.filter(|(_, (name, field))| name.is_empty() && !field.is_empty()).map(|it| it.0)
    }

    fn refuse_more(&self) -> std::result::Result<(), Fault> {
        match self.unnamed().next() {
            Some(index) => Err(Fault::File(one_more("field in column", &(index + 1).to_string()))),
            None => Ok(()),
        }
    }

    /// Returns the record as a JSON object. A column without a name is included if it has text,
    /// such as the row numbers that some programs write first.
    fn object(&self) -> std::result::Result<String, Fault> {
        let mut unnamed = self.unnamed();
        if let (Some(first), Some(second)) = (unnamed.next(), unnamed.next()) {
            return Err(Fault::File(format!(
                "columns {} and {} have text and no name: name them in the header",
                first + 1,
                second + 1
            )));
        }
        let mut out = "{".to_string();
        for (name, field) in self.header.columns.iter().zip(self.row.iter()) {
            if name.is_empty() && field.is_empty() {
                continue;
            }
            if out.len() > 1 {
                out.push(',');
            }
            push_json_string(&mut out, name);
            out.push(':');
            push_json_string(&mut out, field);
        }
        out.push('}');
        Ok(out)
    }
}
