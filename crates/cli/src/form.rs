//! The two formats of bytes in input and output: text ([`base::text`]) and JSON.
//!
//! In JSON, a field `key` or `value` contains text. Bytes that are not UTF-8 are in `key_b64` or
//! `value_b64` instead, so any byte string survives a round trip.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::str::FromStr;

use base::text::{self, BadEscape};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::builder::{OsStringValueParser, TryMapValueParser, TypedValueParser, ValueParserFactory};

/// Bytes from an argument in text form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Text(pub(crate) Vec<u8>);

impl Text {
    fn of_argument(text: OsString) -> Result<Text, String> {
        match text.to_str() {
            Some(text) => text.parse().map_err(|error: BadEscape| error.to_string()),
            None => Err(format!(
                r"this is not UTF-8: write other bytes as \xNN, as in {}",
                shown(&text)
            )),
        }
    }

    /// Returns the parser of an item in a list with commas. It refuses what is more likely a part
    /// of the list's layout than of the item.
    pub(crate) fn in_list() -> <Text as ValueParserFactory>::Parser {
        OsStringValueParser::new().try_map(|text| {
            let raw = text.to_string_lossy();
            if raw.trim() != raw || raw.contains(char::is_control) {
                let what = r"put only commas between keys; in a key, write a space as \x20";
                return Err(what.to_string());
            }
            Text::of_argument(text)
        })
    }
}

impl FromStr for Text {
    type Err = BadEscape;

    fn from_str(text: &str) -> Result<Text, BadEscape> {
        text::unescape(text).map(Text)
    }
}

impl ValueParserFactory for Text {
    type Parser = TryMapValueParser<OsStringValueParser, fn(OsString) -> Result<Text, String>>;

    fn value_parser() -> Self::Parser {
        // Otherwise clap would reject an argument that is not UTF-8 without naming it.
        OsStringValueParser::new().try_map(Text::of_argument)
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Returns a path or another system name in text form. Different names look different, and none of
/// them can move the cursor of a terminal.
pub(crate) fn shown(name: impl AsRef<OsStr>) -> String {
    text::escape(name.as_ref().as_encoded_bytes())
}

/// Returns a path as an argument of a command that a message suggests.
pub(crate) fn argument(path: &Path) -> String {
    let path = path.to_string_lossy();
    let here = if path.starts_with('-') { "./" } else { "" };
    text::shell_word(&format!("{here}{path}"))
}

/// Appends a JSON string.
pub(crate) fn push_json_string(out: &mut String, text: &str) {
    out.push_str(&serde_json::Value::from(text).to_string());
}

/// Appends `"name":"…"`, or `"name_b64":"…"` for bytes that are not UTF-8.
pub(crate) fn push_json_bytes(out: &mut String, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => {
            push_json_string(out, name);
            out.push(':');
            push_json_string(out, text);
        }
        Err(_) => {
            push_json_string(out, &format!("{name}_b64"));
            out.push_str(":\"");
            BASE64.encode_string(bytes, out);
            out.push('"');
        }
    }
}

/// Returns a row as a JSON object.
pub(crate) fn json_row(key: &[u8], value: Option<&[u8]>) -> String {
    let mut out = String::with_capacity(key.len() + value.map_or(0, <[u8]>::len) + 24);
    out.push('{');
    push_json_bytes(&mut out, "key", key);
    if let Some(value) = value {
        out.push(',');
        push_json_bytes(&mut out, "value", value);
    }
    out.push('}');
    out
}

/// Returns a JSON object with the path of a file or directory, and the fields of `rest`.
pub(crate) fn json_of_path(name: &str, path: &Path, rest: serde_json::Value) -> serde_json::Value {
    let mut object = serde_json::Map::new();
    insert_bytes(&mut object, name, path.as_os_str().as_encoded_bytes());
    if let serde_json::Value::Object(rest) = rest {
        object.extend(rest);
    }
    object.into()
}

/// Adds a field that holds bytes to a JSON object.
pub(crate) fn insert_bytes(
    object: &mut serde_json::Map<String, serde_json::Value>,
    name: &str,
    bytes: &[u8],
) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_string(), text.into()),
        Err(_) => object.insert(format!("{name}_b64"), to_base64(bytes).into()),
    };
}

pub(crate) fn to_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Decodes base64, or returns an error message.
pub(crate) fn from_base64(text: &str) -> Result<Vec<u8>, String> {
    BASE64.decode(text).map_err(|error| format!("this is not base64: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_says_which_form_it_holds() {
        assert_eq!(json_row(b"a\"\n", Some("é".as_bytes())), r#"{"key":"a\"\n","value":"é"}"#);
        assert_eq!(json_row(b"", None), r#"{"key":""}"#);
        assert_eq!(json_row(b"\xff\0", Some(b"")), r#"{"key_b64":"/wA=","value":""}"#);
        assert_eq!(from_base64("/wA=").unwrap(), b"\xff\0");
        assert!(from_base64("/wA").is_err());
    }
}
