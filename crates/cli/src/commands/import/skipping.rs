//! Finds the end of an invalid JSON object, so that an import can go on behind it.
//!
//! If its brackets match within its line, it ends there. Otherwise it ends at the first later line
//! that is not indented further, and begins with its closing brace or with another object. It also
//! ends with its first line if an object follows that cannot be a part of it.
//! If other records seem to begin before its end, the import stops, because they would be lost.
//! It also stops at a brace or a field that shows that it has gone on inside the object.

use super::source::Source;
use crate::exit::Result;

/// What may stand between objects on a line, beside brackets and byte-order marks. Some programs
/// write a record separator (the last of these) before each record (RFC 7464).
pub(super) const SEPARATORS: &[u8] = b" \t\x0c,\x1e";

/// How far the text of an invalid record was passed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Passed {
    /// Up to its closing brace.
    ToItsEnd,
    /// In whole lines, up to the next record or the end of the input.
    Lines,
    /// The same, and a brace is still open: the objects that follow may be inside of it.
    Open,
    /// The same, over places such as `}, {` that seem to begin other records.
    Others,
}

/// The brackets of the lines that were passed over.
#[derive(Default)]
pub(super) struct Brackets {
    /// How many more braces open than close.
    open: i64,
    /// How many more square brackets open than close.
    pub(super) lists: i64,
    /// One of them may be the end of an array around the records.
    pub(super) has_end_of_list: bool,
}

/// Tells the brackets of a line from the characters of its strings.
#[derive(Default)]
struct Strings {
    is_text: bool,
    is_escaped: bool,
}

impl Strings {
    /// Takes the next byte, and returns true if it belongs to a string.
    fn has(&mut self, byte: u8) -> bool {
        let was_text = self.is_text;
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = self.is_text,
            b'"' => self.is_text = !self.is_text,
            _ => {}
        }
        was_text || self.is_text
    }
}

/// Returns the length of the first line, without its end.
pub(super) fn line_length(text: &[u8]) -> usize {
    text.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(text.len())
}

/// Returns the length of an object whose brackets match within its line.
pub(super) fn matched(text: &[u8]) -> Option<usize> {
    let (mut closing, mut strings) = (Vec::new(), Strings::default());
    for (index, byte) in text.iter().enumerate() {
        match byte {
            b'\n' | b'\r' => return None,
            _ if strings.has(*byte) => {}
            b'{' => closing.push(b'}'),
            b'[' => closing.push(b']'),
            b'}' | b']' => {
                closing.pop().filter(|expected| expected == byte)?;
                if closing.is_empty() {
                    return Some(index + 1);
                }
            }
            _ if closing.is_empty() => return None,
            _ => {}
        }
    }
    None
}

/// Passes over an object whose brackets do not match within its line, or over a line without one.
pub(super) fn pass_over_record(source: &mut Source, seen: &mut Brackets) -> Result<Passed> {
    let (is_object, indent) = (source.ahead().starts_with(b"{"), source.column());
    // Lines such as `}, {`, and whole objects, are those of a nested list if the object's own brace
    // comes after them.
    let (mut has_others, mut may_have_others) = (false, false);
    let line = pass_over_line(source, seen)?;
    // An object may begin behind other text, as in `data: {`.
    let begins_object = is_object || line.last == b'{';
    let may_end = !is_object || line.takes_no_object(seen);
    if !begins_object || may_end && matches!(first_of_line(source)?, Some((_, b'{'))) {
        return Ok(Passed::Lines);
    }
    while let Some((blanks, first)) = first_of_line(source)? {
        let is_outer = blanks < indent;
        if is_outer && first == b'{' {
            break;
        }
        if is_outer && first == b'}' && seen.open == 1 && !has_others {
            source.advance(blanks + 1);
            return Ok(Passed::ToItsEnd);
        }
        let before = seen.open;
        has_others |= pass_over_line(source, seen)?.begins_another;
        may_have_others |= is_outer && first == b'}' && seen.open >= before;
        may_have_others |= first == b'{' && seen.open == before;
    }
    Ok(match seen.open {
        _ if has_others || may_have_others => Passed::Others,
        1.. => Passed::Open,
        _ => Passed::Lines,
    })
}

/// The summary of a line that was passed over.
#[derive(Default)]
struct Line {
    /// A brace opens after all were closed.
    begins_another: bool,
    /// The last byte that is no space.
    last: u8,
    ends_in_string: bool,
}

impl Line {
    /// Returns true if no object can follow as a value, after the first line of a record.
    fn takes_no_object(&self, seen: &Brackets) -> bool {
        !matches!(self.last, b':' | b'{' | b'[') && (self.ends_in_string || seen.lists == 0)
    }
}

/// Passes over a line, and adds its brackets.
fn pass_over_line(source: &mut Source, seen: &mut Brackets) -> Result<Line> {
    let (mut line, mut strings) = (Line::default(), Strings::default());
    loop {
        let ahead = source.ahead();
        let length = line_length(ahead);
        for &byte in &ahead[..length] {
            line.last = if byte.is_ascii_whitespace() { line.last } else { byte };
            // A quote may be missing.
            seen.has_end_of_list |= byte == b']';
            if !strings.has(byte) {
                line.begins_another |= byte == b'{' && seen.open == 0;
                seen.open += i64::from(byte == b'{') - i64::from(byte == b'}');
                seen.lists += i64::from(byte == b'[') - i64::from(byte == b']');
            }
        }
        let has_end = length < ahead.len();
        source.advance(length + usize::from(has_end));
        if has_end || !source.read_more()? {
            return Ok(Line { ends_in_string: strings.is_text, ..line });
        }
    }
}

/// Returns the indent of the next line that is not blank, and its first byte after that; `None` at
/// the end of the input.
fn first_of_line(source: &mut Source) -> Result<Option<(usize, u8)>> {
    loop {
        let ahead = source.ahead();
        let is_blank = |byte: &&u8| SEPARATORS.contains(byte) || b"[\xef\xbb\xbf".contains(byte);
        let blanks = ahead.iter().take_while(is_blank).count();
        match ahead.get(blanks).copied() {
            Some(b'\n' | b'\r') => source.advance(blanks + 1),
            Some(byte) => return Ok(Some((blanks, byte))),
            None if source.read_more()? => {}
            None => return Ok(None),
        }
    }
}
