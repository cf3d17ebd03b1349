//! The frames that nodes exchange.
//!
//! ```text
//!   the node that connects                          the node that listens
//!     │ PREFACE ─────────────────────────────────────►│ this is no client
//!     │ Hello {database, from, to, address, …} ──────►│ the same cluster? the right node?
//!     │◄───────────────────────── Welcome {addresses} │ or Refused, or Later
//!     │ Message, Message, Addresses, … ──────────────►│
//!
//!   frame     | length: u32 | crc32c: u32 | kind: u8 | body     the length: that of kind and body
//!   Hello     version, database, from, to, address, since, program        numbers: varints
//!             `from` 0: it wants to join; `to` 0: any node; texts: length, bytes;
//!             then the number that it had if it joins again, else 0; then a mark, or nothing
//!   Welcome   node, addresses, version; then 1 if it sends a byte now and then, as a receipt;
//!             then a mark, or nothing
//!   mark      process, position: how far the sender has seen the log of the receiver
//!   Joined    node, database, voters, addresses; after a recovery: plan, nodes given up
//!   Later     text, address to ask instead, or nothing
//!   Refused   text; then 1 if the node was removed or given up
//!   Message   group, then the message of its replicas, to the end
//!   Part      group, 1 if it is the last part of a long message, else 0, the part, to the end
//! ```
//!
//! Each connection carries messages one way, so a pair of nodes has two. That needs no rule for
//! which of two connections between them counts.
//!
//! A frame of a newer version may have more behind the fields drawn here, which is ignored. Frames
//! that only newer versions understand are sent to nodes that have announced such a version in
//! `Hello` or `Welcome`.

use std::io::{self, ErrorKind, Read};

use base::checksum;
use base::codec::{Reader, Truncated, put_bytes, put_u32, put_varint};
use bytes::Bytes;
use placement::{Addresses, NodeId, Place};

use crate::identity::Recovery;
use crate::marks::Mark;

/// The first bytes of a connection between nodes. A client's connection begins as HTTP/2 does.
pub const PREFACE: &[u8; 12] = b"HOLM NODE 1\n";

/// The newest version of messages, and of everything else that nodes exchange, that this program
/// understands.
pub(crate) const VERSION: u64 = cluster::VERSION;

/// Bytes before the kind of a frame.
const HEAD_BYTES: usize = 8;

/// Maximum size of a frame: the largest transaction, or a chunk of a snapshot, and some room.
pub(crate) const FRAME_BYTES_MAX: usize = base::limits::TRANSACTION_BYTES_MAX + (16 << 20);

/// Maximum size of a message in parts. The first chunk of a snapshot has all open promises of its
/// group, which may be those of several large transactions.
const MESSAGE_BYTES_MAX: usize = 16 * base::limits::TRANSACTION_BYTES_MAX;

/// Bytes of a frame that are read at a time, because its length may be wrong. A chunk of a snapshot
/// fits.
const READ_BYTES: usize = 2 << 20;

/// Introduces the node that connects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The newest version of messages that it understands.
    pub(crate) version: u64,
    /// The database of its cluster, if it has one. One that joins again has damaged files of it.
    pub(crate) database: Option<[u8; 16]>,
    /// Its number; none if it wants to join.
    pub(crate) from: Option<NodeId>,
    /// The node it expects at the address; none for any.
    pub(crate) to: Option<NodeId>,
    /// Its address.
    pub(crate) place: Place,
    /// The version of its program, for people.
    pub(crate) program: String,
    /// The number under which it has got its files, if it joins again. Older programs omit it.
    pub(crate) was: Option<NodeId>,
    /// How far it has seen the log of the node that it expects.
    pub(crate) seen: Option<Mark>,
}

impl Hello {
    /// Returns the introduction of a member of a cluster.
    pub(crate) fn of(database: [u8; 16], from: NodeId, to: Option<NodeId>, place: Place) -> Hello {
        let program = env!("CARGO_PKG_VERSION").to_string();
        let (database, from) = (Some(database), Some(from));
        Hello { version: VERSION, database, from, to, place, program, was: None, seen: None }
    }

    /// Returns true if the node has not started, and only [searches](crate::twins::Search). An
    /// address of that time replaces no other.
    pub(crate) fn is_search(&self) -> bool {
        self.to.is_none() && self.place.since_ms == 0
    }
}

/// A frame between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
    Hello(Hello),
    Welcome {
        node: NodeId,
        addresses: Addresses,
        /// The newest version of messages that the node understands; 0 from older programs.
        version: u64,
        /// See [`crate::receipts`].
        sends_receipts: bool,
        /// How far it has seen the log of the node that connects.
        seen: Option<Mark>,
    },
    Joined {
        node: NodeId,
        database: [u8; 16],
        voters: Vec<u64>,
        addresses: Addresses,
        recovery: Option<Recovery>,
    },
    /// Ask again later, at this address if there is one.
    Later {
        what: String,
        ask: Option<String>,
    },
    Refused(String),
    /// The cluster has removed this node, or was recovered without it: the node must stop. `by` is
    /// the node that says so; 0 from an earlier program.
    GivenUp {
        what: String,
        by: NodeId,
    },
    Message {
        group: u64,
        bytes: Bytes,
    },
    /// A part of a long message. Its other parts follow on the same connection.
    Part {
        group: u64,
        is_last: bool,
        bytes: Bytes,
    },
    /// A frame that only newer versions understand.
    Unknown(u8),
}

impl Frame {
    /// Appends the whole frame.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        match self {
            Frame::Hello(hello) => {
                out.push(1);
                put_varint(out, hello.version);
                put_bytes(out, hello.database.as_ref().map_or(&[][..], |id| &id[..]));
                put_varint(out, hello.from.map_or(0, |node| node.0));
                put_varint(out, hello.to.map_or(0, |node| node.0));
                put_bytes(out, hello.place.address.as_bytes());
                put_varint(out, hello.place.since_ms);
                put_bytes(out, hello.program.as_bytes());
                put_varint(out, hello.was.map_or(0, |node| node.0));
                hello.seen.iter().for_each(|mark| mark.encode(out));
            }
            Frame::Welcome { node, addresses, version, sends_receipts, seen } => {
                out.push(2);
                put_varint(out, node.0);
                addresses.encode(out);
                put_varint(out, *version);
                out.push((*sends_receipts).into());
                seen.iter().for_each(|mark| mark.encode(out));
            }
            Frame::Joined { node, database, voters, addresses, recovery } => {
                out.push(3);
                put_varint(out, node.0);
                put_bytes(out, database);
                put_varint(out, voters.len() as u64);
                voters.iter().for_each(|voter| put_varint(out, *voter));
                addresses.encode(out);
                if let Some(Recovery { plan, lost, .. }) = recovery {
                    put_varint(out, *plan);
                    put_varint(out, lost.len() as u64);
                    lost.iter().for_each(|node| put_varint(out, node.0));
                }
            }
            Frame::Later { what, ask } => {
                out.push(4);
                put_bytes(out, what.as_bytes());
                put_bytes(out, ask.as_deref().unwrap_or_default().as_bytes());
            }
            Frame::Refused(what) => {
                out.push(5);
                put_bytes(out, what.as_bytes());
            }
            Frame::GivenUp { what, by } => {
                out.push(5);
                put_bytes(out, what.as_bytes());
                out.push(1);
                put_varint(out, by.0);
            }
            Frame::Message { group, bytes } => {
                out.push(6);
                put_varint(out, *group);
                out.extend_from_slice(bytes);
            }
            Frame::Part { group, is_last, bytes } => {
                out.push(7);
                put_varint(out, *group);
                out.push(u8::from(*is_last));
                out.extend_from_slice(bytes);
            }
            Frame::Unknown(kind) => out.push(*kind),
        }
        let body = &out[begin + HEAD_BYTES..];
        let mut head = Vec::with_capacity(HEAD_BYTES);
        put_u32(&mut head, body.len() as u32);
        put_u32(&mut head, checksum::of(&[body]));
        out[begin..begin + HEAD_BYTES].copy_from_slice(&head);
    }

    fn decode(bytes: &Bytes) -> Result<Frame, Truncated> {
        let mut reader = Reader::new(bytes);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let node = |number: u64| (number > 0).then_some(NodeId(number));
        Ok(match reader.u8()? {
            1 => Frame::Hello(Hello {
                version: reader.varint()?,
                database: reader.bytes()?.try_into().ok(),
                from: node(reader.varint()?),
                to: node(reader.varint()?),
                place: Place { address: text(reader.bytes()?), since_ms: reader.varint()? },
                program: text(reader.bytes()?),
                was: reader.varint().ok().and_then(node),
                seen: Mark::decode(&mut reader),
            }),
            2 => {
                let node = NodeId(reader.varint()?);
                let addresses = Addresses::decode(&mut reader)?;
                let version = reader.varint().unwrap_or(0);
                let sends_receipts = reader.u8().is_ok_and(|flag| flag == 1);
                let seen = Mark::decode(&mut reader);
                Frame::Welcome { node, addresses, version, sends_receipts, seen }
            }
            3 => {
                let node = NodeId(reader.varint()?);
                let database = reader.bytes()?.try_into().map_err(|_| Truncated)?;
                let mut voters = Vec::new();
                for _ in 0..reader.varint()? {
                    voters.push(reader.varint()?);
                }
                let addresses = Addresses::decode(&mut reader)?;
                let mut recovery = None;
                if !reader.is_empty() {
                    let (plan, count) = (reader.varint()?, reader.varint()?);
                    let lost = (0..count).map(|_| reader.varint().map(NodeId));
                    recovery = Some(Recovery {
                        plan,
                        lost: lost.collect::<Result<_, _>>()?,
                        for_good: Vec::new(),
                    });
                }
                Frame::Joined { node, database, voters, addresses, recovery }
            }
            4 => {
                let (what, ask) = (text(reader.bytes()?), text(reader.bytes()?));
                Frame::Later { what, ask: (!ask.is_empty()).then_some(ask) }
            }
            5 => match (text(reader.bytes()?), reader.u8()) {
                (what, Ok(1)) => {
                    Frame::GivenUp { what, by: NodeId(reader.varint().unwrap_or_default()) }
                }
                (what, _) => Frame::Refused(what),
            },
            6 => {
                let group = reader.varint()?;
                Frame::Message { group, bytes: bytes.slice_ref(reader.rest()) }
            }
            7 => {
                let (group, is_last) = (reader.varint()?, reader.u8()? > 0);
                Frame::Part { group, is_last, bytes: bytes.slice_ref(reader.rest()) }
            }
            kind => Frame::Unknown(kind),
        })
    }

    /// Reads the next frame; `None` if the other end has closed the connection before one.
    ///
    /// # Errors
    /// Those of the connection; `InvalidData` for bytes that are no frame.
    pub(crate) fn read(from: &mut impl Read) -> io::Result<Option<Frame>> {
        let mut head = [0; HEAD_BYTES];
        // The connection may end between two frames, and not within one.
        if from.read(&mut head[..1])? == 0 {
            return Ok(None);
        }
        from.read_exact(&mut head[1..])?;
        let [len, crc] = [&head[..4], &head[4..]].map(|word| Reader::new(word).u32().unwrap_or(0));
        let len = len as usize;
        let invalid = |what: String| io::Error::new(ErrorKind::InvalidData, what);
        if len > FRAME_BYTES_MAX {
            return Err(invalid(format!("a frame of {len} bytes is longer than any")));
        }
        let mut bytes = Vec::new();
        while bytes.len() < len {
            let begin = bytes.len();
            bytes.resize(len.min(begin + READ_BYTES), 0);
            from.read_exact(&mut bytes[begin..])?;
        }
        if crc != checksum::of(&[&bytes]) {
            return Err(invalid("a frame has a bad checksum".into()));
        }
        let frame = Frame::decode(&Bytes::from(bytes));
        frame.map(Some).map_err(|_| invalid("a frame is cut short".into()))
    }
}

/// Returns true if some bytes begin with a whole frame.
pub(crate) fn has_frame(bytes: &[u8]) -> bool {
    Reader::new(bytes).u32().is_ok_and(|len| bytes.len() >= HEAD_BYTES + len as usize)
}

/// Joins the parts of long messages that arrive on one connection.
#[derive(Default)]
pub(crate) struct Parts(Vec<u8>);

impl Parts {
    /// Returns the message that is complete with a frame, and its group.
    ///
    /// # Errors
    /// `InvalidData` if the parts are longer than any message.
    pub(crate) fn take(&mut self, frame: Frame) -> io::Result<Option<(u64, Bytes)>> {
        match frame {
            Frame::Message { group, bytes } => Ok(Some((group, bytes))),
            Frame::Part { group, is_last, bytes } => {
                let len = self.0.len() + bytes.len();
                if len > MESSAGE_BYTES_MAX {
                    let what = format!("a message of {len} bytes is longer than any");
                    return Err(io::Error::new(ErrorKind::InvalidData, what));
                }
                self.0.extend_from_slice(&bytes);
                Ok(is_last.then(|| (group, std::mem::take(&mut self.0).into())))
            }
            // Frames of other kinds are for newer versions.
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames() -> Vec<Frame> {
        let place = Place { address: "db1:4656".into(), since_ms: 1 << 40 };
        let mut addresses = Addresses::default();
        addresses.learn(NodeId(1), place.clone());
        let hello = Hello::of([7; 16], NodeId(3), None, place);
        let seen = Some(Mark { process: u64::MAX, position: 1 << 40 });
        let (node, database) = (NodeId(4), [1; 16]);
        let recovery =
            Some(Recovery { plan: 1 << 60, lost: vec![NodeId(2), NodeId(3)], for_good: vec![] });
        vec![
            Frame::Hello(hello.clone()),
            Frame::Hello(Hello { from: None, was: Some(node), ..hello.clone() }),
            Frame::Hello(Hello { database: None, from: None, to: Some(node), seen, ..hello }),
            Frame::Welcome {
                node,
                addresses: addresses.clone(),
                version: 300,
                sends_receipts: true,
                seen,
            },
            Frame::Joined {
                node,
                database,
                voters: vec![1, 2, 300],
                addresses: addresses.clone(),
                recovery: None,
            },
            Frame::Joined { node, database, voters: vec![1], addresses, recovery },
            Frame::Later { what: "not yet".into(), ask: Some("db2:1".into()) },
            Frame::Later { what: "not yet".into(), ask: None },
            Frame::Refused("no".into()),
            Frame::GivenUp { what: "no".into(), by: NodeId(3) },
            Frame::Message { group: 2, bytes: Bytes::from_static(b"vote") },
            Frame::Part { group: 300, is_last: true, bytes: Bytes::from_static(b"end") },
            Frame::Unknown(77),
        ]
    }

    #[test]
    fn frames_survive_the_way_and_no_damage_does() {
        for frame in frames() {
            let mut bytes = Vec::new();
            frame.encode(&mut bytes);
            let read = |bytes: &[u8]| Frame::read(&mut &bytes[..]);
            assert_eq!(read(&bytes).unwrap(), Some(frame.clone()));
            assert!((1..bytes.len()).all(|len| read(&bytes[..len]).is_err()), "{frame:?}");
            for at in 0..bytes.len() {
                let mut bad = bytes.clone();
                bad[at] ^= 1;
                assert!(read(&bad).is_err(), "{frame:?}: byte {at}");
            }
        }
        assert_eq!(Frame::read(&mut &[][..]).unwrap(), None);
    }

    #[test]
    fn a_length_that_lies_takes_no_memory() {
        let mut bytes = (FRAME_BYTES_MAX as u32).to_le_bytes().to_vec();
        bytes.extend_from_slice(&[0; 100]);
        assert_eq!(Frame::read(&mut &bytes[..]).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        bytes[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(Frame::read(&mut &bytes[..]).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
