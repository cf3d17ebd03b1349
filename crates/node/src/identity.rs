//! The file NODE in the directory of a node: its cluster, its number, and the last known addresses
//! of all nodes.
//!
//! ```text
//!  holm node 1
//!  database 00112233445566778899aabbccddeeff
//!  node 3
//!  replica made                               or "missing", until its directory is whole
//!  recovery 5f3a0011aabbccdd 2 3 for-good 2   only after one: the plan, and the nodes given up
//!  at 1 1766300000000 db1.example:4656        node, since when, where
//!  at 3 1766300000123 db3.example:4656
//!  crc32c 1a2b3c4d
//! ```
//!
//! It is text, so that people can read it with any program, and ends like the file FORMAT.
//!
//! # Invariants
//! * A directory has this file if and only if it belongs to a node of a cluster.
//! * It says "made" before the replica votes or acknowledges anything. If the data is lost
//!   afterwards, the node is known to have had some, and does not vote without it.

use std::fmt::Write;
use std::path::Path;

use base::checksum;
use env::Disk;
use placement::{Addresses, NodeId, Place};
use storage::directory::{read_node, write_node};

use crate::error::{Error, Result};

const FIRST_LINE: &str = "holm node 1";

/// `crc32c `, eight digits, line feed.
const LAST_LINE_BYTES: usize = 16;

/// Identity of a node: its cluster, its number, and all known addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The id of the database that its cluster serves.
    pub database: [u8; 16],
    /// Its number in the cluster.
    pub node: NodeId,
    /// Whether its replica was made.
    pub is_made: bool,
    /// The addresses of the nodes, its own included.
    pub addresses: Addresses,
    /// The last recovery of its cluster, if there was one.
    pub recovery: Option<Recovery>,
}

/// A recovery of shards that had lost most of their nodes, as a node remembers it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The plan.
    pub plan: u64,
    /// The nodes that were given up. What they have must never be used again.
    pub lost: Vec<NodeId>,
    /// Those of them without which this node has begun to carry out a plan.
    pub for_good: Vec<NodeId>,
}

impl Identity {
    /// Reads the file NODE of a directory; `None` if the directory has none, so is not a node's.
    ///
    /// # Errors
    /// `BadIdentity` for a file that is damaged, or a newer program's; those of the disk.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Identity>> {
        let Some(bytes) = read_node(disk, directory)? else { return Ok(None) };
        let parsed = parse(&bytes).map(Some);
        parsed.map_err(|what| Error::BadIdentity { path: directory.join("NODE"), what })
    }

    /// Writes the file, durably.
    ///
    /// # Errors
    /// Those of the disk; the file is the former one then, or the new one.
    pub fn write(&self, disk: &dyn Disk, directory: &Path) -> Result<()> {
        Ok(write_node(disk, directory, self.to_text().as_bytes())?)
    }

    pub(crate) fn to_text(&self) -> String {
        let database = u128::from_be_bytes(self.database);
        let made = if self.is_made { "made" } else { "missing" };
        let mut text =
            format!("{FIRST_LINE}\ndatabase {database:032x}\nnode {}\nreplica {made}\n", self.node);
        // Writing to a string cannot fail.
        if let Some(Recovery { plan, lost, for_good }) = &self.recovery {
            let _ = write!(text, "recovery {plan:016x}");
            lost.iter().for_each(|node| _ = write!(text, " {node}"));
            if !for_good.is_empty() {
                text.push_str(" for-good");
                for_good.iter().for_each(|node| _ = write!(text, " {node}"));
            }
            text.push('\n');
        }
        for (node, Place { address, since_ms }) in self.addresses.with_empty() {
            // Another node has named it. With a line end, the file could not be read again.
            let address = address.replace(char::is_control, "?");
            let _ = writeln!(text, "at {node} {since_ms} {address}");
        }
        let sum = checksum::of(&[text.as_bytes()]);
        let _ = writeln!(text, "crc32c {sum:08x}");
        text
    }
}

fn parse(bytes: &[u8]) -> std::result::Result<Identity, &'static str> {
    let (head, last) = bytes.split_at(bytes.len().saturating_sub(LAST_LINE_BYTES));
    if last != format!("crc32c {:08x}\n", checksum::of(&[head])).as_bytes() {
        return Err("its checksum does not match");
    }
    let mut lines = std::str::from_utf8(head).map_err(|_| "it is not text")?.lines();
    if lines.next() != Some(FIRST_LINE) {
        return Err("a newer version of Holm wrote it");
    }
    let mut after = |word: &str| lines.next()?.strip_prefix(word)?.strip_prefix(' ');
    let database = after("database").and_then(|digits| u128::from_str_radix(digits, 16).ok());
    let node = after("node").and_then(|digits| digits.parse().ok());
    let made = after("replica");
    let (Some(database), Some(node), Some(made)) = (database, node, made) else {
        return Err("it does not say which node it is");
    };
    let (mut addresses, mut recovery) = (Addresses::default(), None);
    for line in lines {
        if let Some(line) = line.strip_prefix("recovery ") {
            recovery = Some(parse_recovery(line).ok_or("its line of a recovery is damaged")?);
            continue;
        }
        let mut words = line.splitn(4, ' ');
        let (Some("at"), Some(node), Some(since), Some(address)) =
            (words.next(), words.next(), words.next(), words.next())
        else {
            return Err("a line of it is no address");
        };
        let (Ok(node), Ok(since_ms)) = (node.parse(), since.parse()) else {
            return Err("a line of it is no address");
        };
        addresses.learn(NodeId(node), Place { address: address.to_string(), since_ms });
    }
    let database = database.to_be_bytes();
    Ok(Identity { database, node: NodeId(node), is_made: made == "made", addresses, recovery })
}

fn parse_recovery(line: &str) -> Option<Recovery> {
    let (line, for_good) = line.split_once(" for-good ").unwrap_or((line, ""));
    let (plan, lost) = line.split_once(' ').unwrap_or((line, ""));
    let plan = u64::from_str_radix(plan, 16).ok()?;
    let [lost, for_good]: [Option<_>; 2] = [lost, for_good].map(|nodes| {
        nodes.split_terminator(' ').map(|node| node.parse().map(NodeId).ok()).collect()
    });
    Some(Recovery { plan, lost: lost?, for_good: for_good? })
}

#[cfg(test)]
mod tests {
    use env::SimDisk;

    use super::*;

    #[test]
    fn it_is_read_as_it_was_written_and_no_damage_passes() {
        let disk = SimDisk::new();
        let directory = Path::new("db");
        assert_eq!(Identity::read(&disk, directory).unwrap(), None);
        let mut addresses = Addresses::default();
        addresses.learn(NodeId(1), Place { address: "[::1]:4656".into(), since_ms: 7 });
        let (database, node) = ([9; 16], NodeId(3));
        let mut identity = Identity { database, node, is_made: true, addresses, recovery: None };
        for lost in [vec![], vec![NodeId(1)], vec![NodeId(1), NodeId(20)], vec![]] {
            identity.write(&disk, directory).unwrap();
            assert_eq!(Identity::read(&disk, directory).unwrap(), Some(identity.clone()));
            let for_good = lost.iter().skip(1).copied().collect();
            identity.recovery = Some(Recovery { plan: 77, lost, for_good });
        }
        let text = identity.to_text();
        for at in 0..text.len() {
            let mut bad = text.clone().into_bytes();
            bad[at] ^= 1;
            assert!(parse(&bad).is_err(), "byte {at}");
            assert!(parse(&text.as_bytes()[..at]).is_err(), "cut at {at}");
        }
        identity.addresses.learn(NodeId(2), Place { address: "a\nb:1".into(), since_ms: 7 });
        assert!(parse(identity.to_text().as_bytes()).is_ok());
    }
}
