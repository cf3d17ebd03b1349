//! Writes serde's values as CBOR.

use serde::ser::{self, Serialize};

use super::{
    ARRAY, BREAK, BYTES, DEPTH_MAX, F32, F64, FALSE, LARGE, LARGE_NEGATIVE, MAP, NEGATIVE, NULL,
    OPEN, TAG, TAGGED, TEXT, TRUE, UNSIGNED, too_deep,
};
use crate::TypeError;

type Result<T = ()> = std::result::Result<T, TypeError>;

/// Capacity with which a value begins.
const FIRST_BYTES: usize = 128;

pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    depth: usize,
}

/// An array or a map that is being written.
pub(super) struct Items<'w> {
    writer: &'w mut Writer,
    /// The number of items or pairs that are still to come, if that was told.
    left: Option<usize>,
    /// The depth after it.
    depth: usize,
}

impl Writer {
    pub(super) fn new() -> Writer {
        let mut bytes = Vec::with_capacity(FIRST_BYTES);
        bytes.extend(TAG);
        Writer { bytes, depth: 0 }
    }

    /// Writes the beginning of an item: its kind, and a number in as few bytes as possible.
    fn head(&mut self, kind: u8, number: u64) {
        let (size, len) = match number {
            0..24 => return self.bytes.push(kind | number as u8),
            24..0x100 => (24, 1),
            0x100..0x1_0000 => (25, 2),
            0x1_0000..0x1_0000_0000 => (26, 4),
            _ => (27, 8),
        };
        self.bytes.push(kind | size);
        self.bytes.extend_from_slice(&number.to_be_bytes()[8 - len..]);
    }

    fn item(&mut self, first: u8, rest: &[u8]) -> Result {
        self.bytes.push(first);
        self.bytes.extend_from_slice(rest);
        Ok(())
    }

    fn string(&mut self, kind: u8, bytes: &[u8]) -> Result {
        self.head(kind, bytes.len() as u64);
        if bytes.len() > self.bytes.capacity() {
            // With room for short fields behind it, which would double the capacity.
            self.bytes.reserve(bytes.len() + FIRST_BYTES);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes a number, which is -1 minus `size` if it `is_negative`.
    fn integer(&mut self, is_negative: bool, size: u128) -> Result {
        let (kind, tag) = if is_negative { (NEGATIVE, LARGE_NEGATIVE) } else { (UNSIGNED, LARGE) };
        if let Ok(size) = u64::try_from(size) {
            self.head(kind, size);
            return Ok(());
        }
        self.head(TAGGED, tag);
        self.string(BYTES, &size.to_be_bytes()[size.leading_zeros() as usize / 8..])
    }

    fn go_down(&mut self) -> Result {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(too_deep()) } else { Ok(()) }
    }

    /// Begins an array or a map. For a variant of an enum, it is the value of a map with its name.
    fn items(&mut self, variant: Option<&str>, kind: u8, len: Option<usize>) -> Result<Items<'_>> {
        let depth = self.depth;
        if let Some(variant) = variant {
            self.variant(variant)?;
        }
        self.go_down()?;
        match len {
            Some(len) => self.head(kind, len as u64),
            None => self.bytes.push(kind | OPEN),
        }
        Ok(Items { writer: self, left: len, depth })
    }

    fn variant(&mut self, name: &str) -> Result {
        self.go_down()?;
        self.head(MAP, 1);
        self.string(TEXT, name.as_bytes())
    }
}

impl Items<'_> {
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        self.left = self.left.map(|left| left.wrapping_sub(1));
        value.serialize(&mut *self.writer)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result {
        self.writer.string(TEXT, name.as_bytes())?;
        self.item(value)
    }

    fn close(self) -> Result {
        self.writer.depth = self.depth;
        match self.left {
            None => self.writer.item(BREAK, &[]),
            Some(0) => Ok(()),
            Some(_) => Err(ser::Error::custom("its `Serialize` tells a wrong length")),
        }
    }
}

macro_rules! integers {
    ($($method:ident $type:ty),*) => {$(
        fn $method(self, number: $type) -> Result {
            let number = i128::from(number);
            self.integer(number < 0, (if number < 0 { !number } else { number }) as u128)
        }
    )*};
}

impl<'w> ser::Serializer for &'w mut Writer {
    type Ok = ();
    type Error = TypeError;
    type SerializeSeq = Items<'w>;
    type SerializeTuple = Items<'w>;
    type SerializeTupleStruct = Items<'w>;
    type SerializeTupleVariant = Items<'w>;
    type SerializeMap = Items<'w>;
    type SerializeStruct = Items<'w>;
    type SerializeStructVariant = Items<'w>;

    integers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64);
    integers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64);
    integers!(serialize_i128 i128);

    fn serialize_u128(self, number: u128) -> Result {
        self.integer(false, number)
    }

    fn serialize_bool(self, is_true: bool) -> Result {
        self.item(if is_true { TRUE } else { FALSE }, &[])
    }

    fn serialize_f32(self, number: f32) -> Result {
        self.item(F32, &number.to_be_bytes())
    }

    fn serialize_f64(self, number: f64) -> Result {
        self.item(F64, &number.to_be_bytes())
    }

    fn serialize_char(self, character: char) -> Result {
        self.serialize_str(character.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, text: &str) -> Result {
        self.string(TEXT, text.as_bytes())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result {
        self.string(BYTES, bytes)
    }

    fn serialize_none(self) -> Result {
        self.item(NULL, &[])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        let at = self.bytes.len();
        self.go_down()?;
        value.serialize(&mut *self)?;
        self.depth -= 1;
        if self.bytes[at..] == [NULL] || self.bytes[at..].starts_with(&TAG) {
            self.bytes.splice(at..at, TAG);
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result {
        self.item(NULL, &[])
    }

    fn serialize_unit_struct(self, _: &str) -> Result {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: &str, _: u32, variant: &str, value: &T) -> Result
    where
        T: Serialize + ?Sized,
    {
        self.variant(variant)?;
        value.serialize(&mut *self)?;
        self.depth -= 1;
        Ok(())
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Items<'w>> {
        self.items(None, ARRAY, len)
    }

    fn serialize_tuple(self, len: usize) -> Result<Items<'w>> {
        self.items(None, ARRAY, Some(len))
    }

    fn serialize_tuple_struct(self, _: &str, len: usize) -> Result<Items<'w>> {
        self.items(None, ARRAY, Some(len))
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, name: &str, len: usize) -> Result<Items<'w>> {
        self.items(Some(name), ARRAY, Some(len))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Items<'w>> {
        self.items(None, MAP, len)
    }

    fn serialize_struct(self, _: &str, len: usize) -> Result<Items<'w>> {
        self.items(None, MAP, Some(len))
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        name: &str,
        len: usize,
    ) -> Result<Items<'w>> {
        self.items(Some(name), MAP, Some(len))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// serde has a trait for each kind of array and map. All but one differ only in names.
macro_rules! items {
    ($($trait:ident $method:ident($($name:ident)?) $write:ident;)*) => {$(
        impl ser::$trait for Items<'_> {
            type Ok = ();
            type Error = TypeError;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result {
                self.$write($($name,)? value)
            }

            fn end(self) -> Result {
                self.close()
            }
        }
    )*};
}

items! {
    SerializeSeq serialize_element() item;
    SerializeTuple serialize_element() item;
    SerializeTupleStruct serialize_field() item;
    SerializeTupleVariant serialize_field() item;
    SerializeStruct serialize_field(name) field;
    SerializeStructVariant serialize_field(name) field;
}

impl ser::SerializeMap for Items<'_> {
    type Ok = ();
    type Error = TypeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result {
        key.serialize(&mut *self.writer)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        self.item(value)
    }

    fn end(self) -> Result {
        self.close()
    }
}
