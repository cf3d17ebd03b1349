//! The messages by which replicas are compared, and nodes taken out.
//!
//! They are sent under the number [`crate::node::TIME`]. Programs that do not know them yet do
//! not answer, and then nothing is concluded. Numbers are varints, but for the digest.
//!
//! ```text
//!   Question   | 3 | id | group | epoch | applied | timestamp | records from | bytes
//!              | start: length, bytes | end: nothing, or the bytes up to the end |
//!   Digest     | 4 | id | digest: u64 |
//!   Differs    | 5 | node, or 0 if no digest is right | group |
//!   Leave      | 6 | group |
//! ```

use base::codec::{Reader, Truncated, put_bytes, put_u64, put_varint};
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::{LogIndex, ReplicaId};

use crate::codec::encode_numbers;
use crate::replica::Part;

const QUESTION: u8 = 3;
const DIGEST: u8 = 4;
const DIFFERS: u8 = 5;
const LEAVE: u8 = 6;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    Question(u64, Part),
    Digest(u64, u64),
    Differs(Option<ReplicaId>, u64),
    Leave(u64),
}

/// Returns true if a message is not about the time, but about comparisons.
pub(in crate::node) fn is_about(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|kind| (QUESTION..=LEAVE).contains(kind))
}

pub(super) fn encode_question(id: u64, part: &Part) -> Bytes {
    let Part { group, epoch, applied, ts, records_from, keys, bytes } = part;
    let mut out = vec![QUESTION];
    let (ts, records_from, bytes) = (ts.raw(), records_from.raw(), bytes.unwrap_or_default());
    for number in [id, *group, *epoch, applied.0, ts, records_from, bytes] {
        put_varint(&mut out, number);
    }
    put_bytes(&mut out, &keys.start);
    out.extend_from_slice(keys.end.as_deref().unwrap_or_default());
    Bytes::from(out)
}

pub(super) fn encode_digest(question: u64, hash: u64) -> Bytes {
    let mut out = vec![DIGEST];
    put_varint(&mut out, question);
    put_u64(&mut out, hash);
    Bytes::from(out)
}

pub(super) fn encode_differs(node: Option<ReplicaId>, group: u64) -> Bytes {
    encode_numbers(DIFFERS, &[node.map_or(0, |node| node.0), group])
}

pub(super) fn encode_leave(group: u64) -> Bytes {
    encode_numbers(LEAVE, &[group])
}

pub(super) fn decode(bytes: &[u8]) -> Result<Message, Truncated> {
    let mut reader = Reader::new(bytes);
    Ok(match reader.u8()? {
        QUESTION => {
            let id = reader.varint()?;
            let part = Part {
                group: reader.varint()?,
                epoch: reader.varint()?,
                applied: LogIndex(reader.varint()?),
                ts: Timestamp::from_raw(reader.varint()?),
                records_from: Timestamp::from_raw(reader.varint()?),
                bytes: Some(reader.varint()?),
                keys: KeyRange {
                    start: Bytes::copy_from_slice(reader.bytes()?),
                    end: Some(reader.rest())
                        .filter(|end| !end.is_empty())
                        .map(Bytes::copy_from_slice),
                },
            };
            Message::Question(id, part)
        }
        DIGEST => Message::Digest(reader.varint()?, reader.u64()?),
        DIFFERS => {
            let node = Some(ReplicaId(reader.varint()?)).filter(|node| node.0 > 0);
            Message::Differs(node, reader.varint()?)
        }
        LEAVE => Message::Leave(reader.varint()?),
        _ => return Err(Truncated),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_the_round_trip_and_no_cut_is_taken_for_another() {
        let part = Part {
            group: 900,
            epoch: 3,
            applied: LogIndex(1 << 20),
            ts: Timestamp::from_raw(1 << 45),
            records_from: Timestamp::MAX,
            keys: KeyRange::new("a", "b"),
            bytes: Some(4 << 20),
        };
        let open = Part { keys: KeyRange { end: None, ..part.keys.clone() }, ..part.clone() };
        let digest = [&[DIGEST, 7][..], &(1u64 << 50).to_le_bytes()].concat();
        assert_eq!(encode_digest(7, 1 << 50), digest);
        for (bytes, message) in [
            (encode_question(300, &part), Message::Question(300, part)),
            (encode_question(300, &open), Message::Question(300, open)),
            (Bytes::from(digest), Message::Digest(7, 1 << 50)),
            (encode_differs(Some(ReplicaId(300)), 9), Message::Differs(Some(ReplicaId(300)), 9)),
            (encode_differs(None, 9), Message::Differs(None, 9)),
            (encode_leave(300), Message::Leave(300)),
        ] {
            assert!(is_about(&bytes));
            assert_eq!(decode(&bytes).as_ref(), Ok(&message));
            for len in 0..bytes.len() {
                assert_ne!(decode(&bytes[..len]).as_ref(), Ok(&message), "cut at {len}");
            }
        }
        assert!(decode(&[9, 1, 1]).is_err());
    }
}
