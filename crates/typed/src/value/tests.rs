//! Values come back as they were, and are the CBOR that others read and write.

use std::collections::BTreeMap;
use std::fmt::Debug;

use proptest::prelude::*;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    item: String,
    cups: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LaterOrder {
    cups: u32,
    #[serde(default)]
    is_paid: bool,
    note: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Shape {
    Nothing,
    One(i128),
    Two(u128, char),
    Named { text: String, small: f32, large: f64, is_so: Option<bool> },
    Many(Vec<Shape>),
    Pairs(BTreeMap<i16, Shape>),
}

fn shapes() -> impl Strategy<Value = Shape> {
    let leaf = prop_oneof![
        Just(Shape::Nothing),
        (any::<i128>(), 0..128).prop_map(|(number, shift)| Shape::One(number >> shift)),
        (any::<(u128, char)>(), 0..128).prop_map(|((a, b), shift)| Shape::Two(a >> shift, b)),
        any::<(String, f32, f64, Option<bool>)>()
            .prop_map(|(text, small, large, is_so)| Shape::Named { text, small, large, is_so }),
    ];
    leaf.prop_recursive(3, 60, 30, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..30).prop_map(Shape::Many),
            prop::collection::btree_map(any::<i16>(), inner, 0..4).prop_map(Shape::Pairs),
        ]
    })
}

fn comes_back<V: Serialize + DeserializeOwned + PartialEq + Debug>(value: &V) {
    assert_eq!(decode::<V>(&encode(value).unwrap()).as_ref(), Ok(value));
}

#[test]
fn values_are_self_described_cbor() {
    let bytes = encode(&Order { item: "tea".into(), cups: 3 }).unwrap();
    assert_eq!(bytes, b"\xd9\xd9\xf7\xa2\x64item\x63tea\x64cups\x03");
}

#[test]
fn rows_are_read_after_fields_were_added_and_removed() {
    let old = encode(&Order { item: "tea".into(), cups: 3 }).unwrap();
    let read: LaterOrder = decode(&old).unwrap();
    assert_eq!(read, LaterOrder { cups: 3, is_paid: false, note: None });
    // Back again: the removed field has no default there.
    let error = decode::<Order>(&encode(&read).unwrap()).unwrap_err().to_string();
    assert!(error.contains("item"), "{error}");
}

#[test]
fn all_kinds_of_nothing_come_back_as_they_were() {
    comes_back(&json!({ "a": null, "b": [], "c": [null, {}] }));
    comes_back(&[None, Some(None), Some(Some(None)), Some(Some(Some(()))), None]);
    comes_back(&Some(None::<u8>));
    comes_back(&Some(Value::Null));
    comes_back(&((), std::marker::PhantomData::<u8>));
    assert_eq!(decode::<((), ())>(&[0x82, 0x80, 0xf7]), Ok(((), ())));
}

#[test]
fn fields_that_serde_reads_ahead_come_back() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Event {
        Paid {
            note: Option<Option<u8>>,
            unit: (),
            #[serde(flatten)]
            order: Order,
        },
    }
    comes_back(&Event::Paid {
        note: Some(None),
        unit: (),
        order: Order { item: "tea".into(), cups: 3 },
    });
}

#[test]
fn an_unknown_variant_is_read_as_the_other_one() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Old {
        Nothing,
        #[serde(other)]
        Unknown,
    }
    let bytes = encode(&[Shape::Two(1, 'a'), Shape::Nothing]).unwrap();
    assert_eq!(decode(&bytes), Ok([Old::Unknown, Old::Nothing]));
}

#[test]
fn a_number_comes_in_the_type_that_is_asked_for() {
    struct Nanoseconds;
    impl serde::de::Visitor<'_> for Nanoseconds {
        type Value = i128;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("nanoseconds")
        }

        fn visit_i128<E>(self, number: i128) -> Result<i128, E> {
            Ok(number)
        }
    }
    let read = serde::Deserializer::deserialize_i128(&mut read::Reader::new(&[7]), Nanoseconds);
    assert_eq!(read, Ok(7));
}

#[test]
fn what_other_programs_write_is_read() {
    for (bytes, expected) in [
        // In pieces, and without lengths.
        (&b"\x7f\x61a\x60\x62bc\xff"[..], json!("abc")),
        (b"\xbf\x61a\x9f\x01\x9f\xff\xff\xff", json!({ "a": [1, []] })),
        // A time with its tag, and a number that is longer than it has to be.
        (b"\x82\xc1\x18\x20\x1b\0\0\0\0\0\0\0\x07", json!([32, 7])),
        (b"\x83\xf9\x3e\x00\xf9\xfb\xff\xf9\x00\x01", json!([1.5, -65504.0, 0.5f64.powi(24)])),
    ] {
        assert_eq!(decode(bytes), Ok(expected));
    }
    assert_eq!(decode(b"\xf9\xfc\x00"), Ok(f64::NEG_INFINITY));
}

#[test]
fn values_of_other_types_are_refused() {
    assert!(decode::<Order>(&encode(&("tea", 3)).unwrap()).is_err());
    assert!(decode::<(u8, u8)>(&encode(&[1, 2, 3]).unwrap()).is_err());
    assert!(decode::<u8>(&encode(&256).unwrap()).is_err());
    assert!(decode::<Shape>(&encode(&json!({ "One": 1, "Many": [] })).unwrap()).is_err());
    // Its first byte is a number in CBOR.
    assert!(decode::<i32>(b"123").is_err());
}

#[test]
fn what_is_too_deep_to_be_read_is_not_written() {
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    comes_back(&nested(DEPTH_MAX));
    assert_eq!(encode(&nested(DEPTH_MAX + 1)), Err(too_deep()));
    assert_eq!(decode::<Value>(&[0x81; 1 << 20]), Err(too_deep()));

    let shape = |depth| (0..depth).fold(Shape::Nothing, |inner, _| Shape::Many(vec![inner]));
    comes_back(&shape(DEPTH_MAX / 2));
    assert_eq!(encode(&shape(DEPTH_MAX / 2 + 1)), Err(too_deep()));

    #[derive(Debug, PartialEq, Deserialize)]
    struct Chain(Option<Box<Chain>>);
    assert_eq!(decode::<Chain>(&[1]), Err(too_deep()));
}

proptest! {
    #[test]
    fn values_are_the_bytes_that_another_library_writes(shape in shapes()) {
        comes_back(&shape);
        let theirs = cbor4ii::serde::to_vec(TAG.to_vec(), &shape).unwrap();
        prop_assert_eq!(encode(&shape).unwrap(), theirs);
    }

    #[test]
    fn damage_is_no_panic(shape in shapes(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&shape).unwrap();
        let at = at.index(bytes.len());
        prop_assert!(decode::<IgnoredAny>(&bytes[..at]).is_err());
        bytes[at] = byte;
        let _ = (decode::<Shape>(&bytes), decode::<Value>(&bytes));
    }
}
