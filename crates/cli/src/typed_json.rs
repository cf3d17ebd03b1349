//! Typed keys and values as JSON, without knowing their types.

use std::convert::identity;
use std::fmt::{Debug, Write};

use base::text;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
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
        0x20 => number(f32::read(reader).ok()?),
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

/// Returns the shortest digits of a float. Infinity and NaN are text: JSON does not have them.
fn number(number: impl Into<f64> + Debug + Copy) -> String {
    if number.into().is_finite() { format!("{number:?}") } else { format!("\"{number:?}\"") }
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
    let Json { text, .. } = bytes.starts_with(&value::TAG).then(|| value::decode(bytes))?.ok()?;
    Some(text)
}

/// Any value.
#[derive(Default)]
struct Json {
    text: String,
    /// A map in it has an array or a map as a key.
    has_nested_key: bool,
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Json, D::Error> {
        from.deserialize_any(Json::default())
    }
}

macro_rules! plain {
    ($($method:ident $type:ty => $show:expr),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Json, E> {
            Ok(Json { text: $show(value).to_string(), ..self })
        }
    )*};
}

impl<'de> Visitor<'de> for Json {
    type Value = Json;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any value")
    }

    plain!(visit_bool bool => identity, visit_f32 f32 => number, visit_f64 f64 => number);
    plain!(visit_u64 u64 => identity, visit_u128 u128 => identity);
    plain!(visit_i64 i64 => identity, visit_i128 i128 => identity);
    plain!(visit_str &str => quoted, visit_bytes &[u8] => hex);

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json { text: "null".into(), ..self })
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<Json, D::Error> {
        Json::deserialize(inner)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Json, A::Error> {
        let mut all = Vec::new();
        while let Some(Json { text, has_nested_key }) = items.next_element()? {
            self.has_nested_key |= has_nested_key;
            all.push(text);
        }
        Ok(Json { text: format!("[{}]", all.join(",")), ..self })
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Json, A::Error> {
        let mut all = Vec::new();
        while let Some((name, value)) = fields.next_entry::<Json, Json>()? {
            // Each such level would double the length of the text.
            if name.has_nested_key {
                return Err(de::Error::custom("keys in keys"));
            }
            self.has_nested_key |= value.has_nested_key || name.text.starts_with(['[', '{']);
            let name = if name.text.starts_with('"') { name.text } else { quoted(&name.text) };
            all.push(format!("{name}:{}", value.text));
        }
        Ok(Json { text: format!("{{{}}}", all.join(",")), ..self })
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
        assert_eq!(value_json(&value).unwrap(), r#"[1,{"2":2.5,"3":"NaN"}]"#);
        let value = value::encode(&BTreeMap::from([((1, "a"), Some(()))])).unwrap();
        assert_eq!(value_json(&value).unwrap(), r#"{"[1,\"a\"]":null}"#);
        let floats = typed::encode(&(0.1f32, 1.0f64, 1e300, f64::NEG_INFINITY));
        assert_eq!(key_json(&floats).unwrap(), r#"[0.1,1.0,1e300,"-inf"]"#);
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
