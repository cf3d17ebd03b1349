//! An answer of a watch stream, in the pieces in which it is sent.
//!
//! One request can give each of thousands of watches megabytes of events. So a long answer only
//! refers to its commit, which they all share, and is encoded as its client reads.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, int32, message};

use crate::feed::{Commit, Event};
use crate::http2::FRAME_BYTES;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{self, KeyValue};

/// Length from which a piece gets no further event, and a value is a piece by itself.
pub(super) const PIECE_BYTES: usize = 32 << 10;

/// Numbers of fields: of an answer, of an event, and of a row.
const EVENTS: u32 = 11;
const TYPE: u32 = 1;
const ROWS: [u32; 2] = [2, 3];
const VALUE: u32 = 5;

/// One message of gRPC, as an iterator over its pieces.
pub(crate) struct Answer {
    /// The beginning of what is left. It is encoded.
    ready: VecDeque<Bytes>,
    rest: Option<Rest>,
    /// The memory that it may keep alive.
    pub(super) held_bytes: usize,
}

/// Events that are not encoded yet.
struct Rest {
    commit: Arc<Commit>,
    numbers: std::vec::IntoIter<u32>,
    has_previous: bool,
}

impl From<WatchResponse> for Answer {
    fn from(whole: WatchResponse) -> Answer {
        let piece = begin(&whole, 0);
        Answer { held_bytes: piece.len(), ready: [piece.freeze()].into(), rest: None }
    }
}

impl Answer {
    /// Adds some events of a commit to an answer without any. If it is to have their previous
    /// rows, those must have been read: the length is fixed here.
    pub(super) fn with_events(
        head: &WatchResponse,
        commit: &Arc<Commit>,
        numbers: Vec<u32>,
        has_previous: bool,
    ) -> Answer {
        let lens = numbers.iter().map(|at| event_len(&commit.events[*at as usize], has_previous));
        let len = lens.map(|len| 1 + encoded_len_varint(len as u64) + len).sum();
        let piece = begin(head, len);
        let rest =
            Some(Rest { commit: commit.clone(), numbers: numbers.into_iter(), has_previous });
        let mut answer = Answer { ready: VecDeque::new(), rest, held_bytes: piece.len() + len };
        if answer.held_bytes > PIECE_BYTES {
            answer.held_bytes = answer.held_bytes.max(commit.held_bytes());
        }
        answer.encode_more(piece);
        answer
    }

    /// Adds events to a piece until it is long.
    fn encode_more(&mut self, mut piece: BytesMut) {
        while piece.len() < PIECE_BYTES
            && self.ready.is_empty()
            && let Some(rest) = &mut self.rest
            && let Some(number) = rest.numbers.next()
        {
            rest.encode(number as usize, &mut piece, &mut self.ready);
        }
        self.rest.take_if(|rest| rest.numbers.len() == 0);
        self.ready.extend((!piece.is_empty()).then(|| piece.freeze()));
    }

    #[cfg(test)]
    pub(super) fn decoded(self) -> WatchResponse {
        let frame = Vec::from_iter(self).concat();
        let (prefix, message) = frame.split_at(FRAME_BYTES);
        assert_eq!(prefix, &(message.len() as u64).to_be_bytes()[3..]);
        WatchResponse::decode(message).unwrap()
    }
}

impl Iterator for Answer {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.ready.is_empty() {
            self.encode_more(BytesMut::new());
        }
        self.ready.pop_front()
    }
}

impl Rest {
    /// Adds an event to a piece. A long value ends that piece, and follows it without a copy.
    fn encode(&self, number: usize, piece: &mut BytesMut, ready: &mut VecDeque<Bytes>) {
        let event = &self.commit.events[number];
        begin_field(EVENTS, event_len(event, self.has_previous), piece);
        if event.is_delete {
            int32::encode(TYPE, &EventType::Delete.into(), piece);
        }
        for (field, row) in rows(event, self.has_previous) {
            if row.value.len() < PIECE_BYTES {
                message::encode(field, row, piece);
                continue;
            }
            begin_field(field, row.encoded_len(), piece);
            // Fields may come in any order.
            KeyValue { key: row.key.clone(), value: Vec::new(), ..*row }.encode_raw(piece);
            begin_field(VALUE, row.value.len(), piece);
            let value = Value { commit: self.commit.clone(), number, field };
            ready.extend([piece.split().freeze(), Bytes::from_owner(value)]);
        }
    }
}

/// Copies of the events of several commits, for one short answer.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) events: Vec<mvccpb::Event>,
    /// The last revision of these commits.
    pub(super) last: i64,
    bytes: usize,
}

impl Gathered {
    /// Adds some events of a commit; returns false, and adds none, if they do not fit.
    pub(super) fn add(&mut self, commit: &Commit, numbers: &[u32], has_previous: bool) -> bool {
        let events = numbers.iter().map(|at| &commit.events[*at as usize]);
        let bytes: usize = events.clone().map(|event| event_len(event, has_previous)).sum();
        if self.bytes + bytes > PIECE_BYTES {
            return false;
        }
        (self.bytes, self.last) = (self.bytes + bytes, commit.last);
        self.events.extend(events.map(|event| mvccpb::Event {
            r#type: if event.is_delete { EventType::Delete } else { EventType::Put }.into(),
            kv: Some(event.row.clone()),
            prev_kv: event.known_previous().filter(|_| has_previous).cloned(),
        }));
        true
    }
}

/// The value of one of the rows of an event.
struct Value {
    commit: Arc<Commit>,
    number: usize,
    field: u32,
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        let mut rows = rows(&self.commit.events[self.number], true);
        rows.find(|(field, _)| *field == self.field).map_or(&[], |(_, row)| &row.value)
    }
}

/// Returns the first piece of a message that has so many bytes behind its head.
fn begin(head: &WatchResponse, more: usize) -> BytesMut {
    let len = head.encoded_len();
    let mut piece = BytesMut::with_capacity(FRAME_BYTES + len + more.min(PIECE_BYTES));
    piece.put_u8(0);
    piece.put_u32((len + more) as u32);
    head.encode_raw(&mut piece);
    piece
}

fn begin_field(field: u32, len: usize, piece: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, piece);
    encode_varint(len as u64, piece);
}

/// Returns the rows of an event, each with the number of its field.
fn rows(event: &Event, has_previous: bool) -> impl Iterator<Item = (u32, &KeyValue)> {
    let previous = event.known_previous().filter(|_| has_previous);
    ROWS.into_iter().zip(std::iter::once(&event.row).chain(previous))
}

/// Returns the length of an event in an answer.
pub(super) fn event_len(event: &Event, has_previous: bool) -> usize {
    let rows = rows(event, has_previous).map(|(field, row)| message::encoded_len(field, row));
    let kind = event.is_delete.then(|| int32::encoded_len(TYPE, &EventType::Delete.into()));
    rows.chain(kind).sum()
}
