//! Typed keys and values as JSON, without knowing their types.

use std::fmt::Write;

use base::text;
use cbor4ii::core::Value;
use typed::{Element, Reader, value};

/// Returns a key as JSON: `[7,"tea"]`; `None` if it is not an encoded key. Bytes are text in
/// hexadecimal digits.
pub(crate) fn key_json(key: &[u8]) -> Option<String> {
    let mut reader = Reader::new(key);
    let mut elements = Vec::new();
    while !reader.is_empty() {
        elements.push(element(&mut reader)?);
    }
    (!elements.is_empty()).then(|| format!("[{}]", elements.join(",")))
}

fn element(reader: &mut Reader<'_>) -> Option<String> {
    Some(match reader.code("an element").ok()? {
        0x00 => Option::<u8>::read(reader).ok().map(|_| "null".to_string())?,
        0x01 => hex(&<[u8]>::read(reader).ok()?),
        0x02 => quoted(&str::read(reader).ok()?),
        0x0c..=0x13 => i64::read(reader).ok()?.to_string(),
        0x14..=0x1c => u64::read(reader).ok()?.to_string(),
        0x20 => number(f32::read(reader).ok()?.into()),
        0x21 => number(f64::read(reader).ok()?),
        0x26 | 0x27 => bool::read(reader).ok()?.to_string(),
        0x30 => hex(&<[u8; 16]>::read(reader).ok()?),
        _ => return None,
    })
}

fn hex(bytes: &[u8]) -> String {
    let mut text = "\"0x".to_string();
    for byte in bytes {
        // Writing to a string does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    text + "\""
}

/// Returns a number, or null for infinity and NaN, which JSON does not have.
fn number(number: f64) -> String {
    if number.is_finite() { number.to_string() } else { "null".into() }
}

fn quoted(words: &str) -> String {
    let mut out = String::from('"');
    for character in words.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            character if text::is_printable(character) => out.push(character),
            character => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    // Writing to a string does not fail.
                    _ = write!(out, "\\u{unit:04x}");
                }
            }
        }
    }
    out + "\""
}

/// Returns a value as JSON; `None` if it is not a typed value. Keys of maps become text.
pub(crate) fn value_json(bytes: &[u8]) -> Option<String> {
    let value: Value = value::decode(bytes).ok().filter(|_| bytes.starts_with(&value::TAG))?;
    has_flat_keys(&value, false).then(|| json_of(&value))
}

/// Returns false if a key of a map has a map with such a key in it. Each of these levels would
/// double the length of the text.
fn has_flat_keys(value: &Value, is_in_key: bool) -> bool {
    match value {
        Value::Array(items) => items.iter().all(|item| has_flat_keys(item, is_in_key)),
        Value::Map(fields) => fields.iter().all(|(name, value)| {
            let is_nested = is_in_key && matches!(name, Value::Array(_) | Value::Map(_));
            !is_nested && has_flat_keys(name, true) && has_flat_keys(value, is_in_key)
        }),
        _ => true,
    }
}

fn json_of(value: &Value) -> String {
    let list = |items: Vec<String>| items.join(",");
    match value {
        Value::Array(items) => format!("[{}]", list(items.iter().map(json_of).collect())),
        Value::Map(fields) => {
            let field = |(name, value): &(Value, Value)| {
                let name = match name {
                    Value::Text(name) => quoted(name),
                    other => quoted(json_of(other).trim_matches('"')),
                };
                format!("{name}:{}", json_of(value))
            };
            format!("{{{}}}", list(fields.iter().map(field).collect()))
        }
        Value::Text(words) => quoted(words),
        Value::Integer(number) => number.to_string(),
        Value::Float(float) => number(*float),
        Value::Bool(is_true) => is_true.to_string(),
        Value::Bytes(bytes) => hex(bytes),
        _ => "null".into(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::test_runner::Config as ProptestConfig;

    use super::*;

    #[test]
    fn rows_are_readable_without_their_types() {
        let key = typed::encode(&(7u8, "a \"b\"\n", -1i32, None::<u8>, &b"\x01\xff"[..], true));
        assert_eq!(key_json(&key).unwrap(), r#"[7,"a \"b\"\u000a",-1,null,"0x01ff",true]"#);
        let value = value::encode(&(1u8, BTreeMap::from([(2, 2.5), (3, f64::NAN)]))).unwrap();
        assert_eq!(value_json(&value).unwrap(), r#"[1,{"2":2.5,"3":null}]"#);
        assert_eq!((key_json(b"plain"), value_json(b"plain")), (None, None));
    }

    #[test]
    fn a_damaged_value_costs_neither_the_stack_nor_memory() {
        let nested = [&value::TAG[..], &[0x81; 1 << 20]].concat();
        let long = [&value::TAG[..], &[0x9b], &[0x7f; 8]].concat();
        assert_eq!((value_json(&nested), value_json(&long)), (None, None));
        let keys_in_keys = [&value::TAG[..], &[0xa1; 24], &[0; 25]].concat();
        assert!(value_json(&keys_in_keys).is_none());
        assert!(value::decode::<Vec<u64>>(&long).is_err());
    }

    proptest::proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn no_bytes_make_reading_panic(bytes: Vec<u8>) {
            let _ = (key_json(&bytes), value_json(&[&value::TAG[..], &bytes].concat()));
        }
    }
}
