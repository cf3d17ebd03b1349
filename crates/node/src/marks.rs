//! The file SEEN in the directory of a node: how long the logs of the other nodes have been.
//!
//! ```text
//!  holm seen 1
//!  node 3                          whose file it is
//!  behind 1                        only if node 1 has seen more of this node's log than there is
//!  log 1 5f3a0011aabbccdd 81920    node, the process that told it, durable bytes of its log
//!  crc32c 1a2b3c4d
//! ```
//!
//! The durable end of a log never goes back. A node whose log is shorter than another has seen it
//! runs on an older copy of its directory. A file that is missing or damaged counts as empty.

use std::collections::BTreeMap;
use std::fmt::Write;

use base::codec::{Reader, put_varint};
use placement::NodeId;

const FIRST_LINE: &str = "holm seen 1";

/// How far the log of a node was durable at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    /// A random number for each start of the node.
    pub(crate) process: u64,
    pub(crate) position: u64,
}

impl Mark {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.process);
        put_varint(out, self.position);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<Mark> {
        Some(Mark { process: reader.varint().ok()?, position: reader.varint().ok()? })
    }

    /// Returns true if the node has lost what this mark covers. Its process found the log at
    /// `opened`, and has made it durable up to `durable` since.
    pub(crate) fn is_lost(self, opened: Mark, durable: u64) -> bool {
        // An old copy grows, too, but not by what another process has written.
        self.position > if self.process == opened.process { durable } else { opened.position }
    }
}

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The node that has seen more of this one's log than there is.
    pub(crate) behind: Option<NodeId>,
    /// The furthest mark of each other node.
    pub(crate) logs: BTreeMap<NodeId, Mark>,
}

impl Seen {
    pub(crate) fn add(&mut self, node: NodeId, mark: Mark) {
        if self.logs.get(&node).is_none_or(|known| known.position < mark.position) {
            self.logs.insert(node, mark);
        }
    }

    /// Returns the lines before the checksum.
    pub(crate) fn to_text(&self, own: NodeId) -> String {
        let mut text = format!("{FIRST_LINE}\nnode {own}\n");
        // Writing to a string cannot fail.
        if let Some(witness) = self.behind {
            let _ = writeln!(text, "behind {witness}");
        }
        for (node, Mark { process, position }) in &self.logs {
            let _ = writeln!(text, "log {node} {process:016x} {position}");
        }
        text
    }

    /// Reads such lines; `None` if they are of another node, or of a newer program.
    pub(crate) fn parse(text: &str, own: NodeId) -> Option<Seen> {
        let mut seen = Seen::default();
        for line in text.strip_prefix(&seen.to_text(own))?.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["behind", witness] => seen.behind = Some(NodeId(witness.parse().ok()?)),
                ["log", node, process, position] => {
                    let process = u64::from_str_radix(process, 16).ok()?;
                    let mark = Mark { process, position: position.parse().ok()? };
                    seen.add(NodeId(node.parse().ok()?), mark);
                }
                _ => return None,
            }
        }
        Some(seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(process: u64, position: u64) -> Mark {
        Mark { process, position }
    }

    #[test]
    fn a_mark_is_lost_if_its_process_has_not_left_so_much() {
        let is_lost = |process, position| mark(process, position).is_lost(mark(2, 100), 500);
        assert_eq!([100, 101, 500].map(|at| is_lost(1, at)), [false, true, true]);
        // The image of a running machine has the process, too.
        assert_eq!([101, 500, 501].map(|at| is_lost(2, at)), [false, false, true]);
    }

    #[test]
    fn the_furthest_marks_are_read_as_they_were_written() {
        let mut seen = Seen::default();
        for (node, process, position) in [(1, 7, 90), (1, 8, 89), (20, 1, 5), (20, u64::MAX, 6)] {
            seen.add(NodeId(node), mark(process, position));
        }
        assert_eq!(Vec::from_iter(seen.logs.values().copied()), [mark(7, 90), mark(u64::MAX, 6)]);
        for behind in [None, Some(NodeId(20))] {
            seen.behind = behind;
            let text = seen.to_text(NodeId(3));
            assert_eq!(Seen::parse(&text, NodeId(3)), Some(seen.clone()));
            assert_eq!(Seen::parse(&text, NodeId(4)), None, "it has joined anew");
            assert_eq!(Seen::parse(&(text + "more\n"), NodeId(3)), None);
        }
    }
}
