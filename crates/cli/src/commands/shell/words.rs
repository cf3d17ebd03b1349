//! Splits a line into words.

use std::iter::Peekable;
use std::str::CharIndices;

use base::text;
use serde::de::IgnoredAny;

use crate::text_input::BYTE_ORDER_MARK;

/// Maximum length of JSON that a message repeats, in characters.
const EXAMPLE_CHARS_MAX: usize = 200;

/// Maximum number of words of a line; no command has as many. Each may search the rest of the line
/// for its closing quote.
const WORDS_MAX: usize = 100;

type Rest<'a> = Peekable<CharIndices<'a>>;

/// What no-break spaces between two characters of an unquoted word are. Elsewhere they separate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NoBreak {
    /// Part of the word, as between a number and its unit.
    Joins,
    /// Copied text often contains them instead of typed spaces.
    Separates,
}

/// Splits a line at spaces and tabs. A word in double quotes may contain spaces, and `\"` for a
/// quote. Escapes are kept, because each word is in text form.
///
/// Quoted text is data: if a quoted word looks like an option, its first character is escaped.
///
/// Other quotes, as written by other shells, word processors and chats, work as well if they are in
/// pairs.
///
/// # Errors
/// A sentence with the column of a quote that is not closed or is closed too early, or of a space
/// in unquoted JSON; or that there are too many words.
pub(super) fn split(line: &str, no_break: NoBreak) -> Result<Vec<String>, String> {
    let line = line.trim_prefix(BYTE_ORDER_MARK);
    let mut words = Vec::new();
    let mut chars = line.char_indices().peekable();
    while let Some(&(_, c)) = chars.peek() {
        if is_space(c) {
            chars.next();
            continue;
        }
        if words.len() == WORDS_MAX {
            let what = "a value with spaces stands in double quotes";
            return Err(format!("this line has more than {WORDS_MAX} words: {what}"));
        }
        let quoted = match c {
            '"' => Some(double_quoted(line, &mut chars)?),
            _ => other_quoted(&mut chars),
        };
        words.push(match quoted {
            Some(word) => match word.strip_prefix('-') {
                Some(rest) => format!(r"\x2d{rest}"),
                None => word,
            },
            None => plain(line, &mut chars, no_break)?,
        });
    }
    Ok(words)
}

/// Escapes the first character of a key in text form if it would count as a quote: typed again,
/// the key would be another one.
pub(super) fn keep_quotes(key: String) -> String {
    let is_quoted =
        key.starts_with('"') || other_quoted(&mut key.char_indices().peekable()).is_some();
    let Some(quote) = key.chars().next().filter(|_| is_quoted) else { return key };
    let (quote, rest) = key.split_at(quote.len_utf8());
    quote.bytes().map(|byte| format!(r"\x{byte:02x}")).chain([rest.to_string()]).collect()
}

/// Returns the column of a byte offset, in characters from 1.
fn column(line: &str, index: usize) -> usize {
    line[..index].chars().count() + 1
}

fn plain(line: &str, chars: &mut Rest, no_break: NoBreak) -> Result<String, String> {
    let start = chars.peek().map_or(line.len(), |(index, _)| *index);
    let ends_word = |c| if no_break == NoBreak::Joins { is_typed_space(c) } else { is_space(c) };
    if line[start..].starts_with(['{', '[']) {
        refuse_json_with_spaces(line, start, ends_word)?;
    }
    let mut word = String::new();
    while let Some((_, c)) = chars.next_if(|&(_, c)| !ends_word(c)) {
        word.push(c);
    }
    word.truncate(word.trim_end_matches(is_space).len());
    Ok(word)
}

/// Rejects JSON that spaces would split into several words.
fn refuse_json_with_spaces(
    line: &str,
    index: usize,
    ends_word: impl Fn(char) -> bool,
) -> Result<(), String> {
    let mut values = serde_json::Deserializer::from_str(&line[index..]).into_iter::<IgnoredAny>();
    let Some(Ok(_)) = values.next() else { return Ok(()) };
    let json = &line[index..index + values.byte_offset()];
    let Some(space) = json.find(ends_word) else { return Ok(()) };
    let mut what = format!(
        "column {}: a value with spaces stands in double quotes, and a quote inside is written \
         \\\"",
        column(line, index + space)
    );
    if json.chars().count() <= EXAMPLE_CHARS_MAX {
        let quoted = text::escape(json.as_bytes()).replace('"', r#"\""#);
        what.push_str(&format!(": \"{quoted}\""));
    }
    Err(what)
}

fn double_quoted(line: &str, chars: &mut Rest) -> Result<String, String> {
    let opened = chars.next().map_or(0, |(index, _)| index);
    let mut word = String::new();
    loop {
        match chars.next() {
            None => {
                let column = column(line, opened);
                return Err(format!("column {column}: this quote is not closed"));
            }
            Some((_, '"')) => break,
            Some((_, '\\')) => match chars.next() {
                Some((_, '"')) => word.push('"'),
                // Takes both characters, so that a quote after `\\` is recognised.
                Some((_, other)) => word.extend(['\\', other]),
                None => word.push('\\'),
            },
            Some((_, other)) => word.push(other),
        }
    }
    match chars.peek() {
        Some(&(index, c)) if !is_space(c) => Err(format!(
            r#"column {}: a space belongs after a closing quote; a quote inside is written \""#,
            column(line, index)
        )),
        _ => Ok(word),
    }
}

/// Returns a word in other quotes. The second quote must end the word, since it may be an
/// apostrophe.
fn other_quoted(chars: &mut Rest) -> Option<String> {
    let mut ahead = chars.clone();
    let (_, opening) = ahead.next()?;
    let closing = closing_quotes(opening)?;
    let mut word = String::new();
    while let Some((_, c)) = ahead.next() {
        if closing.contains(&c) && ahead.peek().is_none_or(|&(_, next)| is_space(next)) {
            *chars = ahead;
            return Some(word);
        }
        word.push(c);
        if c == '\\' {
            let (_, escaped) = ahead.next()?;
            if closing.contains(&escaped) {
                word.pop();
            }
            word.push(escaped);
        }
    }
    None
}

/// Returns the quotes that can close the given one, in any language.
fn closing_quotes(opening: char) -> Option<&'static [char]> {
    match opening {
        '\'' => Some(&['\'']),
        '“' | '”' | '„' => Some(&['“', '”']),
        '‘' | '’' | '‚' => Some(&['‘', '’']),
        '«' => Some(&['»']),
        '»' => Some(&['«', '»']),
        _ => None,
    }
}

/// Returns true if a line has no-break spaces, and none of them is before a quote or an option.
pub(super) fn may_join(line: &str) -> bool {
    let is_quote = |c| c == '"' || closing_quotes(c).is_some();
    let mut behind = line.split(is_no_break).skip(1).peekable();
    behind.peek().is_some() && behind.all(|it| !it.starts_with(is_quote) && !it.starts_with("--"))
}

fn is_typed_space(c: char) -> bool {
    matches!(c, ' ' | '\t')
}

fn is_no_break(c: char) -> bool {
    matches!(c, '\u{a0}' | '\u{2007}' | '\u{202f}')
}

fn is_space(c: char) -> bool {
    is_typed_space(c) || is_no_break(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(line: &str) -> Result<Vec<String>, String> {
        super::split(line, NoBreak::Separates)
    }

    fn check(line: &str, expected: &[&str]) {
        assert_eq!(split(line).unwrap(), expected, "{line}");
    }

    #[test]
    fn words_are_quoted_in_one_way() {
        check("", &[]);
        check(" put  a\tb ", &["put", "a", "b"]);
        check("\u{feff}put\u{a0}a\u{202f}b", &["put", "a", "b"]);
        check(r#"put "" "a b""#, &["put", "", "a b"]);
        check(r#"put a"b c'd'"#, &["put", "a\"b", "c'd'"]);
        check(r#"put "say \"hi\"" "\\" "\n""#, &["put", "say \"hi\"", r"\\", r"\n"]);
        check(r#"put "-5" -5"#, &["put", r"\x2d5", "-5"]);
    }

    #[test]
    fn quotes_of_other_programs_quote_if_both_are_there() {
        check(r#"put u '{"a": "b c"}'"#, &["put", "u", r#"{"a": "b c"}"#]);
        check(r"put '' 'it\'s' '-5'", &["put", "", "it's", r"\x2d5"]);
        check("put “tea” „3 kg“", &["put", "tea", "3 kg"]);
        check("put «tea» ‘3’", &["put", "tea", "3"]);
        check("put 'tis 5'", &["put", "tis 5"]);
        check("put 'tis rock'n'roll", &["put", "'tis", "rock'n'roll"]);
        check("put ' “tea", &["put", "'", "“tea"]);
        check(r"put 'a\", &["put", r"'a\"]);
    }

    #[test]
    fn json_without_quotes_is_one_word_or_none() {
        check(r#"put u {"a":[1,{"b":"c"}]} x"#, &["put", "u", r#"{"a":[1,{"b":"c"}]}"#, "x"]);
        check("put [a b", &["put", "[a", "b"]);
        for (line, column, example) in [
            (r#"put u1 {"name": "Anna"}"#, 16, r#"{\"name\": \"Anna\"}"#),
            (r#"put {"a": 1}"#, 10, r#"{\"a\": 1}"#),
            (r#"put u ["a b\n"] x"#, 10, r#"[\"a b\\n\"]"#),
        ] {
            let said = split(line).unwrap_err();
            assert!(said.starts_with(&format!("column {column}: a value with spaces")), "{said}");
            assert!(said.ends_with(&format!(": \"{example}\"")), "{said}");
        }
    }

    #[test]
    fn a_key_with_quotes_is_shown_as_it_can_be_typed() {
        for key in ["'a'", "\"a\"", "\"a", "«a»", "'tis", "a'"] {
            let typed = split(&keep_quotes(key.into())).unwrap();
            assert_eq!(text::unescape(&typed[0]).unwrap(), key.as_bytes());
        }
        assert_eq!(keep_quotes("'tis".into()), "'tis");
    }

    #[test]
    fn a_bad_quote_is_named_by_its_column() {
        assert!(split(r#"put "a"#).unwrap_err().starts_with("column 5:"));
        assert!(split(r#"put "a\""#).unwrap_err().starts_with("column 5:"));
        assert!(split(r#"put "a"b"#).unwrap_err().starts_with("column 8:"));
    }
}
