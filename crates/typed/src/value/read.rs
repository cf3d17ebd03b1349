//! Reads CBOR as serde's values. It may be from any program, or damaged.

use std::borrow::Cow;

use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};

use super::{
    ARRAY, BREAK, BYTES, DEPTH_MAX, F16, F32, F64, FALSE, KIND, LARGE, LARGE_NEGATIVE, MAP,
    NEGATIVE, NULL, OPEN, TAG, TAGGED, TEXT, TRUE, UNDEFINED, UNSIGNED, too_deep,
};
use crate::TypeError;

type Result<T> = std::result::Result<T, TypeError>;

pub(super) struct Reader<'b> {
    pub(super) rest: &'b [u8],
    depth: usize,
}

/// An array or a map that is being read.
struct Items<'r, 'b> {
    reader: &'r mut Reader<'b>,
    /// The number of items or pairs that are still to come; `None` if a mark ends them.
    left: Option<u64>,
}

#[cold]
fn wrong(what: &str) -> TypeError {
    TypeError::Value(what.into())
}

#[cold]
fn short() -> TypeError {
    wrong("it ends too early")
}

fn text(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| wrong("it has text that is not UTF-8"))
}

/// Returns a number of 16 bits: a sign, five of the exponent, ten of the fraction.
fn half(bits: u16) -> f32 {
    let (exponent, fraction) = (bits >> 10 & 31, f32::from(bits & 1023));
    let size = match exponent {
        31 if fraction == 0.0 => f32::INFINITY,
        31 => f32::NAN,
        0 => fraction / (1 << 24) as f32,
        _ => (fraction + 1024.0) * (1 << exponent) as f32 / (1 << 25) as f32,
    };
    if bits >> 15 == 1 { -size } else { size }
}

impl<'b> Reader<'b> {
    pub(super) fn new(bytes: &'b [u8]) -> Reader<'b> {
        Reader { rest: bytes, depth: 0 }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(short)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Passes over some bytes, if they come next.
    fn skip(&mut self, bytes: &[u8]) -> bool {
        self.rest.strip_prefix(bytes).map(|rest| self.rest = rest).is_some()
    }

    /// Reads the number of an item that begins with this byte.
    fn number(&mut self, first: u8) -> Result<u64> {
        Ok(match first & !KIND {
            small @ 0..24 => small.into(),
            24 => u8::from_be_bytes(self.take()?).into(),
            25 => u16::from_be_bytes(self.take()?).into(),
            26 => u32::from_be_bytes(self.take()?).into(),
            27 => u64::from_be_bytes(self.take()?),
            _ => return Err(wrong("it is no CBOR")),
        })
    }

    /// Returns the first byte of the next item, which stays. Tags that mean nothing here are passed
    /// over.
    fn peek(&mut self) -> Result<u8> {
        loop {
            let first = *self.rest.first().ok_or_else(short)?;
            if first & KIND != TAGGED || matches!(u64::from(first & !KIND), LARGE | LARGE_NEGATIVE)
            {
                return Ok(first);
            }
            self.rest = &self.rest[1..];
            self.number(first)?;
        }
    }

    fn piece(&mut self, first: u8) -> Result<&'b [u8]> {
        let len = usize::try_from(self.number(first)?).map_err(|_| short())?;
        self.rest.split_off(..len).ok_or_else(short)
    }

    /// Reads bytes or text, which may be in pieces.
    fn string(&mut self, first: u8) -> Result<Cow<'b, [u8]>> {
        if first & !KIND != OPEN {
            return self.piece(first).map(Cow::Borrowed);
        }
        let mut whole = Vec::new();
        while !self.skip(&[BREAK]) {
            match self.take()? {
                [next] if next & KIND == first & KIND => whole.extend(self.piece(next)?),
                _ => return Err(wrong("it is no CBOR")),
            }
        }
        Ok(Cow::Owned(whole))
    }

    /// Reads a number that is written as bytes.
    fn large(&mut self) -> Result<u128> {
        let [first] = self.take()?;
        if first & KIND != BYTES {
            return Err(wrong("it is no CBOR"));
        }
        let add = |sum: u128, byte: &u8| Some(sum.checked_mul(256)? | u128::from(*byte));
        let number = self.string(first)?.iter().try_fold(0, add);
        number.ok_or_else(|| wrong("it has a number of more than 128 bits"))
    }

    fn below<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == DEPTH_MAX {
            return Err(too_deep());
        }
        self.depth += 1;
        let read = read(self);
        self.depth -= 1;
        read
    }

    /// Has all of an array or a map read that begins with this byte.
    fn items<T>(
        &mut self,
        first: u8,
        read: impl FnOnce(&mut Items<'_, 'b>) -> Result<T>,
    ) -> Result<T> {
        let left = if first & !KIND == OPEN { None } else { Some(self.number(first)?) };
        self.below(|reader| {
            let mut items = Items { reader, left };
            let read = read(&mut items)?;
            if items.has_more() { Err(wrong("it has more items than its type")) } else { Ok(read) }
        })
    }
}

impl<'b> Items<'_, 'b> {
    fn has_more(&mut self) -> bool {
        self.left = match self.left {
            Some(0) => return false,
            None if self.reader.skip(&[BREAK]) => {
                self.left = Some(0);
                return false;
            }
            left => left.map(|left| left - 1),
        };
        true
    }

    fn next<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.has_more().then(|| seed.deserialize(&mut *self.reader)).transpose()
    }

    /// A damaged length must not take the memory.
    fn left(&self) -> Option<usize> {
        self.left.map(|left| left.min(self.reader.rest.len() as u64) as usize)
    }
}

impl<'b> de::SeqAccess<'b> for Items<'_, 'b> {
    type Error = TypeError;

    fn next_element_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        self.left()
    }
}

impl<'b> de::MapAccess<'b> for Items<'_, 'b> {
    type Error = TypeError;

    fn next_key_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        self.left()
    }
}

/// A variant with data is a map from its name to that.
impl<'r, 'b> de::EnumAccess<'b> for &'r mut Items<'_, 'b> {
    type Error = TypeError;
    type Variant = &'r mut Reader<'b>;

    fn variant_seed<S: DeserializeSeed<'b>>(self, seed: S) -> Result<(S::Value, Self::Variant)> {
        let name = self.next(seed)?.ok_or_else(|| wrong("it names no variant"))?;
        Ok((name, self.reader))
    }
}

impl<'b> de::VariantAccess<'b> for &mut Reader<'b> {
    type Error = TypeError;

    /// It has data if it stands for unknown variants.
    fn unit_variant(self) -> Result<()> {
        de::IgnoredAny::deserialize(self).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'b>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'b>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'b>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_struct("", &[], visitor)
    }
}

/// A visitor may take only the type that it has asked for.
macro_rules! numbers {
    ($($method:ident $type:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit($type::deserialize(Any(self))?)
        }
    )*};
}

/// Reads what is there, whatever is asked for.
struct Any<'r, 'b>(&'r mut Reader<'b>);

impl<'b> Deserializer<'b> for Any<'_, 'b> {
    type Error = TypeError;

    fn deserialize_any<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value> {
        self.0.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'b>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier
        ignored_any
    }
}

fn visit_negative<'b, V: Visitor<'b>>(visitor: V, size: u128) -> Result<V::Value> {
    let number = !i128::try_from(size).map_err(|_| wrong("it has a number below -2^127"))?;
    match i64::try_from(number) {
        Ok(small) => visitor.visit_i64(small),
        Err(_) => visitor.visit_i128(number),
    }
}

impl<'b> Deserializer<'b> for &mut Reader<'b> {
    type Error = TypeError;

    fn deserialize_any<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value> {
        if let Some(rest) = self.rest.strip_prefix(&TAG)
            && (rest.starts_with(&[NULL]) || rest.starts_with(&TAG))
        {
            return self.deserialize_option(visitor);
        }
        let first = self.peek()?;
        self.rest = &self.rest[1..];
        match (first & KIND, first) {
            (UNSIGNED, _) => visitor.visit_u64(self.number(first)?),
            (NEGATIVE, _) => visit_negative(visitor, self.number(first)?.into()),
            (BYTES, _) => match self.string(first)? {
                Cow::Borrowed(bytes) => visitor.visit_borrowed_bytes(bytes),
                Cow::Owned(bytes) => visitor.visit_byte_buf(bytes),
            },
            (TEXT, _) => match self.string(first)? {
                Cow::Borrowed(bytes) => visitor.visit_borrowed_str(text(bytes)?),
                Cow::Owned(bytes) => visitor.visit_str(text(&bytes)?),
            },
            (ARRAY, _) => self.items(first, |items| visitor.visit_seq(items)),
            (MAP, _) => self.items(first, |items| visitor.visit_map(items)),
            (TAGGED, _) if u64::from(first & !KIND) == LARGE => visitor.visit_u128(self.large()?),
            (TAGGED, _) => visit_negative(visitor, self.large()?),
            (_, FALSE | TRUE) => visitor.visit_bool(first == TRUE),
            (_, NULL | UNDEFINED) => visitor.visit_unit(),
            (_, F16) => visitor.visit_f32(half(u16::from_be_bytes(self.take()?))),
            (_, F32) => visitor.visit_f32(f32::from_be_bytes(self.take()?)),
            (_, F64) => visitor.visit_f64(f64::from_be_bytes(self.take()?)),
            _ => Err(wrong("it is no CBOR")),
        }
    }

    fn deserialize_option<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value> {
        if self.skip(&[NULL]) || self.skip(&[UNDEFINED]) {
            return visitor.visit_none();
        }
        self.skip(&TAG);
        self.below(|reader| visitor.visit_some(reader))
    }

    fn deserialize_unit<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value> {
        // Some libraries write an empty array for it.
        if self.skip(&[ARRAY]) { visitor.visit_unit() } else { self.deserialize_any(visitor) }
    }

    fn deserialize_unit_struct<V: Visitor<'b>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'b>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value>
    where
        V: Visitor<'b>,
    {
        match self.peek()? & KIND {
            // serde would give its items to the fields, one after the other.
            ARRAY => Err(de::Error::invalid_type(de::Unexpected::Seq, &visitor)),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_enum<V>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value>
    where
        V: Visitor<'b>,
    {
        let first = self.peek()?;
        if !matches!(first & KIND, TEXT | MAP) {
            return self.deserialize_any(visitor);
        }
        self.rest = &self.rest[1..];
        match first & KIND {
            TEXT => visitor.visit_enum(text(&self.string(first)?)?.into_deserializer()),
            _ => self.items(first, |items| visitor.visit_enum(items)),
        }
    }

    numbers!(deserialize_i8 i8 visit_i8, deserialize_u8 u8 visit_u8);
    numbers!(deserialize_i16 i16 visit_i16, deserialize_u16 u16 visit_u16);
    numbers!(deserialize_i32 i32 visit_i32, deserialize_u32 u32 visit_u32);
    numbers!(deserialize_i64 i64 visit_i64, deserialize_u64 u64 visit_u64);
    numbers!(deserialize_i128 i128 visit_i128, deserialize_u128 u128 visit_u128);
    numbers!(deserialize_f32 f32 visit_f32, deserialize_f64 f64 visit_f64);

    serde::forward_to_deserialize_any! {
        <V: Visitor<'b>>
        bool char str string bytes byte_buf seq tuple tuple_struct map identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}
