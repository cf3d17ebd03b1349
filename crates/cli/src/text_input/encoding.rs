//! Encodings other than UTF-8. UTF-16 can be recognised, and is decoded. For the others, the error
//! message names the likely encoding.

use std::io::{self, Read};

use base::text::escape;
use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_16BE, UTF_16LE};

use super::invalid;

/// Number of bytes that are decoded at once.
const CHUNK_BYTES: usize = 16 << 10;

/// Maximum number of bytes used to guess the encoding.
pub(crate) const GUESS_BYTES_MAX: usize = 64 << 10;

/// Maximum number of bytes of a word that are shown, on each side of its first invalid character.
const WORD_BYTES_MAX: usize = 24;

/// The byte order of UTF-16.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteOrder {
    Little,
    Big,
}

impl ByteOrder {
    /// Returns the byte order of a text that begins like UTF-16; `None` for any other text.
    pub(super) fn of(head: &[u8]) -> Option<ByteOrder> {
        match *head {
            [0xff, 0xfe, ..] => Some(ByteOrder::Little),
            [0xfe, 0xff, ..] => Some(ByteOrder::Big),
            // Two ASCII characters without a byte-order mark.
            [1..=0x7f, 0, 1..=0x7f, 0, ..] => Some(ByteOrder::Little),
            [0, 1..=0x7f, 0, 1..=0x7f, ..] => Some(ByteOrder::Big),
            _ => None,
        }
    }

    /// Returns true if a few more bytes may show that the text is UTF-16.
    pub(super) fn may_follow(head: &[u8]) -> bool {
        let is_ascii = |byte: u8| (1..=0x7f).contains(&byte);
        match *head {
            [] | [_] | [0xff, 0xfe] | [0xff, 0xfe, 0] => true,
            [a, b] => (is_ascii(a) && b == 0) || (a == 0 && is_ascii(b)),
            [a, b, c] => {
                (is_ascii(a) && b == 0 && is_ascii(c)) || (a == 0 && is_ascii(b) && c == 0)
            }
            _ => false,
        }
    }
}

/// Converts UTF-16 to UTF-8, without the byte-order mark.
pub(super) struct Utf16<R> {
    bytes: R,
    decoder: Decoder,
    /// The decoded text, and how much of it was returned.
    text: Vec<u8>,
    given: usize,
    is_ended: bool,
}

impl<R: Read> Utf16<R> {
    pub(super) fn new(bytes: R, order: ByteOrder) -> Utf16<R> {
        let encoding = match order {
            ByteOrder::Little => UTF_16LE,
            ByteOrder::Big => UTF_16BE,
        };
        let decoder = encoding.new_decoder_with_bom_removal();
        Utf16 { bytes, decoder, text: Vec::new(), given: 0, is_ended: false }
    }

    fn decode_more(&mut self) -> io::Result<()> {
        let mut chunk = [0; CHUNK_BYTES];
        let read = self.bytes.read(&mut chunk)?;
        self.is_ended = read == 0;
        // Two bytes become up to three, and the decoder may hold some as well.
        self.text.resize(2 * read + 16, 0);
        let (result, _, written) = self.decoder.decode_to_utf8_without_replacement(
            &chunk[..read],
            &mut self.text,
            self.is_ended,
        );
        self.text.truncate(written);
        self.given = 0;
        match result {
            DecoderResult::InputEmpty => Ok(()),
            DecoderResult::Malformed(..) if self.is_ended => {
                Err(invalid("its UTF-16 ends inside a character: the file is cut off"))
            }
            _ => Err(invalid("its UTF-16 is damaged: a character has only one of its halves")),
        }
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.given == self.text.len() && !self.is_ended {
            self.decode_more()?;
        }
        let mut left = &self.text[self.given..];
        let read = left.read(buffer)?;
        self.given += read;
        Ok(read)
    }
}

/// Why a text is not accepted as UTF-8.
pub(crate) struct NotUtf8 {
    pub(crate) what: String,
    /// Whether the whole text has another encoding, and not just a damaged character.
    pub(crate) is_whole: bool,
}

/// Returns true if a text has more non-ASCII characters in UTF-8 than faults.
fn is_mostly_utf8(text: &[u8]) -> bool {
    let (mut right, mut wrong) = (0, 0);
    for chunk in text.utf8_chunks() {
        right += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
        wrong += usize::from(!chunk.invalid().is_empty());
    }
    right > wrong
}

/// Returns the error for text that is not UTF-8: the likely encoding, how to convert the text, and
/// a word of the result, since the guess may be wrong. If the rest of the text or earlier text is
/// UTF-8, the file must not be converted.
pub(crate) fn refusal(text: &[u8], is_utf8_before: bool) -> NotUtf8 {
    // Valid UTF-8 before the error says nothing about the rest.
    let first = std::str::from_utf8(text).map_or_else(|error| error.valid_up_to(), |_| 0);
    let around = &text[first.saturating_sub(GUESS_BYTES_MAX / 2)..];
    let around = &around[..around.len().min(GUESS_BYTES_MAX)];
    if is_utf8_before || is_mostly_utf8(around) {
        let word = escape(word_at(text, first));
        let what = format!("\"{word}\" is not UTF-8, and the text around it is: write it anew");
        return NotUtf8 { what, is_whole: false };
    }
    let likely = guess(around);
    let (names, argument) = match likely.name() {
        "windows-1252" => ("Windows-1252 or Latin-1".to_string(), "WINDOWS-1252".to_string()),
        // These are the names in the standard for browsers, which mean the following code pages.
        "Shift_JIS" => ("Shift_JIS".to_string(), "CP932".to_string()),
        "EUC-KR" => ("EUC-KR".to_string(), "CP949".to_string()),
        "GBK" => ("GBK".to_string(), "GB18030".to_string()),
        name => (name.replace("windows", "Windows"), name.to_ascii_uppercase()),
    };
    let (word, ..) = likely.decode(word_at(text, first));
    let what = format!(
        "it is not UTF-8, perhaps {names}: convert the file first, as with `iconv -f {argument} -t \
         UTF-8`, which reads {word:?}"
    );
    NotUtf8 { what, is_whole: true }
}

/// Returns the word around a position.
fn word_at(text: &[u8], place: usize) -> &[u8] {
    // In no encoding is any of these bytes part of a longer character.
    let ends = |byte: &u8| b" \t\r\n\",;:".contains(byte);
    let (before, after) = text.split_at(place);
    let begin = before.iter().rposition(ends).map_or(0, |end| end + 1);
    let end = after.iter().position(ends).unwrap_or(after.len());
    &text[begin.max(place.saturating_sub(WORD_BYTES_MAX))..place + end.min(WORD_BYTES_MAX)]
}

fn guess(text: &[u8]) -> &'static Encoding {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(text, true);
    detector.guess(None, Utf8Detection::Deny)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_likely_encoding_is_named() {
        for (encoding, text, argument, word) in [
            ("windows-1252", "id,name\n1,Anna\n2,José\n", "WINDOWS-1252", "José"),
            ("windows-1252", "id;ort\n1;Bad Köln\n2;Gießen\n", "WINDOWS-1252", "Köln"),
            ("windows-1252", "id;preis\n1;3,50 €", "WINDOWS-1252", "€"),
            ("windows-1251", "id;имя\n1;Анна\n2;Борис Петров\n", "WINDOWS-1251", "имя"),
            ("shift_jis", "番号,氏名\n1,山田 太郎\n2,鈴木 花子\n", "CP932", "番号"),
            ("gbk", "编号,姓名\n1,王小明\n2,李华\n", "GB18030", "编号"),
            ("euc-kr", "번호,이름\n1,김철수\n2,이영희\n", "CP949", "번호"),
            // The guess is wrong here, which the word reveals.
            ("windows-1250", "id;kde\n1;Plzeň\n", "WINDOWS-1252", "Plzeò"),
        ] {
            let encoding = Encoding::for_label(encoding.as_bytes()).unwrap();
            let (bytes, ..) = encoding.encode(text);
            let NotUtf8 { what: refused, is_whole } = refusal(&bytes, false);
            assert!(is_whole, "{refused}");
            let advice = format!("`iconv -f {argument} -t UTF-8`, which reads {word:?}");
            assert!(refused.ends_with(&advice), "{refused}");
        }
    }
    #[test]
    fn a_damaged_character_is_not_another_encoding() {
        let bytes = ["1,Zoë\n2,Jürgen\n3,Jos".as_bytes(), b"\xe9\n4,Anna\n"].concat();
        for (bytes, is_utf8_before) in [(&bytes[..], false), (b"Jos\xe9\n", true)] {
            let NotUtf8 { what, is_whole } = refusal(bytes, is_utf8_before);
            assert_eq!(what, r#""Jos\xe9" is not UTF-8, and the text around it is: write it anew"#);
            assert!(!is_whole);
        }
    }
}
