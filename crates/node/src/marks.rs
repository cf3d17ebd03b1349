//! The file SEEN in the directory of a node: how long its log and those of the others have been.
//!
//! ```text
//!  holm seen 1
//!  node 3                          whose file it is
//!  behind 1                        only if node 1 has seen more of this node's log than there is
//!  start 000000d2a3b49586 40960    a process of this node, the bytes that it found; oldest first
//!  log 1 00000011aabbccdd 81920    node, the process that told it, durable bytes of its log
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

/// Number of starts that a node remembers.
const STARTS_MAX: usize = 64;

/// The largest number of a process that stores its start. Those of earlier programs, which do not,
/// have 64 random bits.
pub(crate) const PROCESS_MAX: u64 = u64::MAX >> 24;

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

    fn parse(process: &str, position: &str) -> Option<Mark> {
        let process = u64::from_str_radix(process, 16).ok()?;
        Some(Mark { process, position: position.parse().ok()? })
    }
}

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The node that has seen more of this one's log than there is.
    pub(crate) behind: Option<NodeId>,
    /// Where the last processes of this node have found its log, oldest first.
    starts: Vec<Mark>,
    /// The furthest mark of each other node.
    pub(crate) logs: BTreeMap<NodeId, Mark>,
}

impl Seen {
    pub(crate) fn start(&mut self, opened: Mark) {
        self.starts.push(opened);
        self.starts.drain(..self.starts.len().saturating_sub(STARTS_MAX));
    }

    pub(crate) fn last_start(&self) -> Option<Mark> {
        self.starts.last().copied()
    }

    /// Returns true if this node has lost what one of its marks covers. Its log is durable up to
    /// `durable` now.
    pub(crate) fn is_lost(&self, mark: Mark, durable: u64) -> bool {
        // An old copy grows, too, so a mark is compared with the log as the next process found it.
        // An unknown process ran before all that are remembered, or on another copy.
        let known = self.starts.iter().position(|start| start.process == mark.process);
        let next = match known {
            Some(at) => self.starts.get(at + 1),
            // An earlier program may have run between any two starts, and stored none.
            None if mark.process > PROCESS_MAX => self.starts.last(),
            None => self.starts.first(),
        };
        mark.position > next.map_or(durable, |start| start.position)
    }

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
        for Mark { process, position } in &self.starts {
            let _ = writeln!(text, "start {process:016x} {position}");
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
                ["start", process, position] => seen.start(Mark::parse(process, position)?),
                ["log", node, process, position] => {
                    seen.add(NodeId(node.parse().ok()?), Mark::parse(process, position)?);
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
        let mut seen = Seen::default();
        [mark(2, 100), mark(3, 200), mark(4, 300)].into_iter().for_each(|it| seen.start(it));
        let is_lost = |process, position| seen.is_lost(mark(process, position), 500);
        // The first is forgotten, or ran on the original. The last may run on an image, too.
        let older_program = (PROCESS_MAX + 1, 300);
        for (process, left) in [(1, 100), (2, 200), (3, 300), (4, 500), older_program] {
            assert!(!is_lost(process, left) && is_lost(process, left + 1), "{process}");
        }
    }

    #[test]
    fn no_mark_is_lost_because_its_process_is_forgotten() {
        let mut seen = Seen::default();
        (0..200).for_each(|process| seen.start(mark(process, 10 * process)));
        assert_eq!(seen.starts.len(), STARTS_MAX);
        assert!((0..200).all(|process| !seen.is_lost(mark(process, 10 * process + 10), 2000)));
    }

    #[test]
    fn the_furthest_marks_are_read_as_they_were_written() {
        let mut seen = Seen::default();
        for (node, process, position) in [(1, 7, 90), (1, 8, 89), (20, 1, 5), (20, u64::MAX, 6)] {
            seen.add(NodeId(node), mark(process, position));
        }
        assert_eq!(Vec::from_iter(seen.logs.values().copied()), [mark(7, 90), mark(u64::MAX, 6)]);
        [mark(9, 1), mark(8, 2)].into_iter().for_each(|opened| seen.start(opened));
        for behind in [None, Some(NodeId(20))] {
            seen.behind = behind;
            let text = seen.to_text(NodeId(3));
            assert_eq!(Seen::parse(&text, NodeId(3)), Some(seen.clone()));
            assert_eq!(Seen::parse(&text, NodeId(4)), None, "it has joined anew");
            assert_eq!(Seen::parse(&(text + "more\n"), NodeId(3)), None);
        }
    }
}
