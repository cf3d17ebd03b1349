//! The text of the file FORMAT, which [`super`] shows.

use base::checksum;

use super::DatabaseId;

/// The format version of new directories, and the newest that can be read.
pub const FORMAT_VERSION: u32 = 1;

/// Returns the text of FORMAT.
pub(super) fn format_text(id: DatabaseId) -> String {
    with_checksum(&head_of(id))
}

/// Returns lines of text, and a last one with their checksum.
pub(crate) fn with_checksum(head: &str) -> String {
    format!("{head}crc32c {:08x}\n", checksum::of(&[head.as_bytes()]))
}

/// Returns the lines that [`with_checksum`] was given; `None` if they have changed since.
pub(crate) fn without_checksum(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let head = &text[..text.rfind("crc32c ")?];
    (with_checksum(head) == text).then_some(head)
}

fn head_of(id: DatabaseId) -> String {
    format!("holm format {FORMAT_VERSION}\nid {id}\n")
}

/// The reason why a FORMAT file cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BadFormat {
    Foreign,
    Damaged(usize, &'static str),
    Newer(u32),
}

pub(super) fn parse_format(bytes: &[u8]) -> std::result::Result<DatabaseId, BadFormat> {
    const BEGINNING: &str = "holm format ";
    /// `crc32c `, eight digits, line feed.
    const LAST_LINE_BYTES: usize = 16;
    if !bytes.starts_with(BEGINNING.as_bytes()) {
        let is_torn = bytes.is_empty() || BEGINNING.as_bytes().starts_with(bytes);
        return Err(if is_torn {
            BadFormat::Damaged(0, "it is cut short")
        } else {
            BadFormat::Foreign
        });
    }
    let head_len = bytes.len().saturating_sub(LAST_LINE_BYTES);
    let (head, last_line) = bytes.split_at(head_len);
    if last_line != format!("crc32c {:08x}\n", checksum::of(&[head])).as_bytes() {
        return Err(BadFormat::Damaged(head_len, "its checksum does not match"));
    }
    let damaged = |what| BadFormat::Damaged(0, what);
    let head = std::str::from_utf8(head).map_err(|_| damaged("it is not text"))?;
    let mut lines = head.lines();
    let version = lines.next().and_then(|line| line.strip_prefix(BEGINNING));
    match version.and_then(|version| version.parse::<u32>().ok()) {
        Some(FORMAT_VERSION) => {}
        Some(newer) if newer > FORMAT_VERSION => return Err(BadFormat::Newer(newer)),
        _ => return Err(damaged("it has no format version")),
    }
    let digits = lines.next().and_then(|line| line.strip_prefix("id "));
    // This also accepts signs, capitals and too few digits; the comparison below does not.
    let id = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    let id = id.map(|id| DatabaseId(id.to_be_bytes())).ok_or(damaged("it has no database id"))?;
    if head != head_of(id) {
        return Err(damaged("it has more in it than a format and an id"));
    }
    Ok(id)
}

/// Fuzz target: decodes the bytes as FORMAT.
#[cfg(any(test, fuzzing))]
pub fn fuzz_format(bytes: &[u8]) {
    if let Ok(id) = parse_format(bytes) {
        assert_eq!(bytes, format_text(id).as_bytes(), "there is one text for each database");
    }
}
