//! Blanks out the `:authority` of HTTP/2 requests before the HTTP/2 library reads it.
//!
//! The library resets each call whose authority is not that of a URI, and no setting changes that.
//! But clients of gRPC put there whatever they were told to connect to:
//!
//! | client | authority |
//! |---|---|
//! | Python or C++ with several addresses | `10.0.0.1:2379,10.0.0.2:2379` |
//! | the client of etcd 3.5.0 | `#initially=[http://10.0.0.1:2379]` |
//! | `etcdctl` 3.4 | `http://10.0.0.1:2379` |
//!
//! No server of Holm looks at it. So its bytes are overwritten with letters as they pass, and all
//! lengths stay as they are (RFC 9113 §6.2 has the frames, RFC 7541 §6 the fields).
//!
//! # Why no table of headers is needed
//! Both sides remember headers in a table, count its entries from the newest, and drop the oldest
//! when it is full. A blanked value is as long as it was on the wire, which for any address is no
//! longer than the real one. So the server has each entry that the client still refers to.

/// The bytes of a connection before its first frame, and those of a frame before its payload.
const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;

/// Kinds of frames with fields, and the flags for what lies around those.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The name as its number in the fixed table, spelled out, and in Huffman's code.
const NAME_INDEX: usize = 1;
const NAME: &[u8] = b":authority";
const NAME_CODED: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];

/// The bit before the length of a string that says that it is in Huffman's code.
const IS_CODED: u8 = 0x80;

/// A coded value that is shorter stays, because `[::1]` and `[::]:443` grow in that code.
const CODED_BYTES_MIN: usize = 10;

/// Follows what a client sends on one connection, from its first byte. Malformed frames are left to
/// the library.
#[derive(Debug)]
pub struct Blanker {
    head: [u8; HEAD_BYTES],
    head_len: usize,
    /// What is left of the frame, in this order.
    has_padding_length: bool,
    before: usize,
    fields: usize,
    after: usize,
    field: Field,
}

/// What comes next in a block of fields.
#[derive(Debug, Clone, Copy)]
enum Field {
    Start,
    /// The first byte of a string.
    Length(Part),
    /// More of a number, seven bits at a time.
    Number {
        sum: usize,
        shift: u32,
        of: Number,
    },
    /// So many bytes of a string.
    Text(usize, Part),
}

/// What a number stands for.
#[derive(Debug, Clone, Copy)]
enum Number {
    /// A whole field, or a size of the table.
    Whole,
    /// The name of a field; 0 if that follows.
    Name,
    Length(Part),
}

/// Which string of a field.
#[derive(Debug, Clone, Copy)]
enum Part {
    /// With what has still to come if it is `:authority`; `None` if it is another.
    Name(Option<&'static [u8]>),
    Value,
    Authority,
}

impl Default for Blanker {
    fn default() -> Blanker {
        Blanker {
            head: [0; HEAD_BYTES],
            head_len: 0,
            has_padding_length: false,
            before: PREFACE_BYTES,
            fields: 0,
            after: 0,
            field: Field::Start,
        }
    }
}

impl Blanker {
    /// Takes the next bytes of the connection, and changes them in place.
    pub fn pass(&mut self, mut bytes: &mut [u8]) {
        while let Some(&first) = bytes.first() {
            if std::mem::take(&mut self.has_padding_length) {
                self.after = self.fields.min(first.into());
                self.fields -= self.after;
            }
            if self.before > 0 {
                take(&mut bytes, &mut self.before);
            } else if self.fields > 0 {
                self.field.pass(take(&mut bytes, &mut self.fields));
            } else if self.after > 0 {
                take(&mut bytes, &mut self.after);
            } else {
                let part = take(&mut bytes, &mut (HEAD_BYTES - self.head_len));
                self.head[self.head_len..][..part.len()].copy_from_slice(part);
                self.head_len = (self.head_len + part.len()) % HEAD_BYTES;
                if self.head_len == 0 {
                    self.begin_frame();
                }
            }
        }
    }

    fn begin_frame(&mut self) {
        let [high, middle, low, kind, flags, ..] = self.head;
        let len = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.before = match kind {
            HEADERS => {
                self.field = Field::Start;
                self.has_padding_length = flags & PADDED != 0 && len > 0;
                let priority = if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
                len.min(usize::from(self.has_padding_length) + priority)
            }
            CONTINUATION => 0,
            _ => len,
        };
        self.fields = len - self.before;
    }
}

/// Splits off the first bytes, at most so many as are `left`, and counts them.
fn take<'b>(bytes: &mut &'b mut [u8], left: &mut usize) -> &'b mut [u8] {
    let len = bytes.len().min(*left);
    let first;
    (first, *bytes) = std::mem::take(bytes).split_at_mut(len);
    *left -= len;
    first
}

impl Field {
    fn pass(&mut self, mut bytes: &mut [u8]) {
        while let Some(first) = bytes.first_mut() {
            *self = match *self {
                Field::Text(mut left, part) => {
                    let part = part.pass(take(&mut bytes, &mut left));
                    *self = Field::text(left, part);
                    continue;
                }
                Field::Start => match first.leading_zeros() {
                    0 => Field::number(*first, 0x7f, Number::Whole),
                    1 => Field::number(*first, 0x3f, Number::Name),
                    2 => Field::number(*first, 0x1f, Number::Whole),
                    _ => Field::number(*first, 0x0f, Number::Name),
                },
                Field::Length(part) => {
                    let part = part.begin(first);
                    Field::number(*first, !IS_CODED, Number::Length(part))
                }
                Field::Number { sum, shift, of } => {
                    let bits = usize::from(*first & 0x7f).checked_shl(shift);
                    let sum = sum.saturating_add(bits.unwrap_or_default());
                    match *first & 0x80 {
                        0 => Field::after(sum, of),
                        _ => Field::Number { sum, shift: shift.saturating_add(7), of },
                    }
                }
            };
            take(&mut bytes, &mut 1);
        }
    }

    /// Reads the start of a number from some bits of a byte. If all are set, more follows.
    fn number(byte: u8, bits: u8, of: Number) -> Field {
        match byte & bits {
            all if all == bits => Field::Number { sum: all.into(), shift: 0, of },
            number => Field::after(number.into(), of),
        }
    }

    fn after(number: usize, of: Number) -> Field {
        match (of, number) {
            (Number::Whole, _) => Field::Start,
            (Number::Name, 0) => Field::Length(Part::Name(None)),
            (Number::Name, NAME_INDEX) => Field::Length(Part::Authority),
            (Number::Name, _) => Field::Length(Part::Value),
            (Number::Length(part), len) => Field::text(len, part),
        }
    }

    fn text(left: usize, part: Part) -> Field {
        match (left, part) {
            (1.., _) => Field::Text(left, part),
            (0, Part::Name(Some([]))) => Field::Length(Part::Authority),
            (0, Part::Name(_)) => Field::Length(Part::Value),
            (0, Part::Value | Part::Authority) => Field::Start,
        }
    }
}

impl Part {
    /// Takes the first byte of the string's length.
    fn begin(self, first: &mut u8) -> Part {
        let is_coded = *first & IS_CODED != 0;
        match self {
            Part::Name(_) => Part::Name(Some(if is_coded { NAME_CODED } else { NAME })),
            Part::Authority if !is_coded || usize::from(*first & !IS_CODED) >= CODED_BYTES_MIN => {
                *first &= !IS_CODED;
                Part::Authority
            }
            Part::Authority | Part::Value => Part::Value,
        }
    }

    /// Takes more bytes of the string.
    fn pass(self, text: &mut [u8]) -> Part {
        match self {
            Part::Name(rest) => return Part::Name(rest.and_then(|it| it.strip_prefix(&*text))),
            Part::Authority => text.fill(b'a'),
            Part::Value => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let len = (payload.len() as u32).to_be_bytes();
        [&len[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Returns a connection with each kind of field, and `value` wherever an authority stands.
    fn connection(value: &[u8], split_at: usize) -> Vec<u8> {
        let look_alike = b"\x41\x03a,b";
        let fields = [
            // A size of the table, and whole fields, with numbers of one and more bytes.
            &[0x3f, 0xe1, 0x1f, 0x21, 0x81, 0xff, 0x01][..],
            // The name by its number: remembered, not remembered, never remembered.
            &[&[0x41], value, &[0x01], value, &[0x11], value].concat(),
            &[&[0x40, 10], NAME, value, &[0x00, 0x88], NAME_CODED, value].concat(),
            // Other names, some of them similar.
            &[&[0x0f, 0x01, 5][..], look_alike, &[0x7f, 0x01, 0, 0x44, 0x85], look_alike].concat(),
            &[&[0x00, 9], &NAME[..9], &[1, 7, 0x00, 11], NAME, b"s\x01\x07\x00\x00\x01\x07"]
                .concat(),
            &[&[0x00, 8], NAME_CODED, &[1, 7, 0x41, 0x89], &[0xfa; 9], &[0x41], value].concat(),
        ];
        let fields = fields.concat();
        let (first, rest) = fields.split_at(split_at.min(fields.len()));
        let frames = [
            vec![0x41; PREFACE_BYTES],
            frame(4, 0, &[]),
            frame(0, PADDED, &look_alike.repeat(70)),
            frame(HEADERS, PADDED | PRIORITY, &[&[5], &look_alike[..], first, look_alike].concat()),
            frame(CONTINUATION, 0, rest),
            frame(HEADERS, 0, &fields),
        ];
        frames.concat()
    }

    fn passed(mut bytes: Vec<u8>, at_once: usize) -> Vec<u8> {
        let mut blanker = Blanker::default();
        bytes.chunks_mut(at_once).for_each(|part| blanker.pass(part));
        bytes
    }

    #[test]
    fn only_authorities_change_however_the_bytes_are_split() {
        let string = |length: &[u8], byte, len| [length, &vec![byte; len]].concat();
        let cases = [
            (string(&[3], b',', 3), string(&[3], b'a', 3)),
            (string(&[0x8a], 0xfa, 10), string(&[10], b'a', 10)),
            (string(&[0xff, 0x81, 0x01], 0xfa, 256), string(&[0x7f, 0x81, 0x01], b'a', 256)),
            (vec![0], vec![0]),
        ];
        for (sent, seen) in cases {
            for split_at in 0..150 {
                for at_once in [1, 2, 7, 10, usize::MAX] {
                    let found = passed(connection(&sent, split_at), at_once);
                    assert!(found == connection(&seen, split_at), "{sent:?} {split_at} {at_once}");
                }
            }
        }
    }

    #[test]
    fn malformed_fields_do_not_reach_the_next_frame() {
        let next = |value: u8| frame(HEADERS, 0, &[0x41, 1, value]);
        for flags in [0, PADDED, PRIORITY, PADDED | PRIORITY] {
            for (byte, len) in (0..=255).flat_map(|byte| [0, 1, 3, 40].map(|len| (byte, len))) {
                let wrong = frame(HEADERS, flags, &vec![byte; len]);
                let found = passed([vec![0; PREFACE_BYTES], wrong, next(b',')].concat(), 5);
                assert!(found.ends_with(&next(b'a')), "{flags} {byte} {len}");
            }
        }
    }
}
