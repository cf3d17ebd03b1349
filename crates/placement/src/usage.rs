//! What a node measures of itself and of the shards that it leads. It announces that to the others
//! ([`crate::moves`]), and shards are placed by it ([`crate::plan`]).
//!
//! # Format
//! Numbers are varints, and the hot key has its length before it.
//!
//! ```text
//!   | capacity | cores | processors | count | group | bytes | calls | processors | hot key | …
//! ```

use std::collections::BTreeMap;

use base::codec::{Reader, Truncated, put_bytes, put_varint};

/// All processors of a node. Their use is counted in millionths, so that each of a thousand shards
/// has a share.
pub const ALL_PROCESSORS: u64 = 1_000_000;

/// The measures of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Its data and the free space of its disk together; 0 if that is unknown.
    pub capacity_bytes: u64,
    /// The number of its processors.
    pub cores: u64,
    /// The share of them that it has used of late, of [`ALL_PROCESSORS`].
    pub processors: u64,
    /// The shards that it has led during that time.
    pub shards: BTreeMap<u64, ShardUsage>,
}

/// The measures of a shard at its leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardUsage {
    /// The size of its data.
    pub bytes: u64,
    /// The calls that it has answered in a second.
    pub calls_per_s: u64,
    /// Its part of [`Usage::processors`].
    pub processors: u64,
    /// The key that has most of many calls, as text; empty if there is none.
    pub hot_key: Box<str>,
}

impl Usage {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.capacity_bytes, self.cores, self.processors, self.shards.len() as u64] {
            put_varint(out, number);
        }
        for (group, shard) in &self.shards {
            for number in [*group, shard.bytes, shard.calls_per_s, shard.processors] {
                put_varint(out, number);
            }
            put_bytes(out, shard.hot_key.as_bytes());
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Usage, Truncated> {
        let [capacity_bytes, cores, processors] =
            [reader.varint()?, reader.varint()?, reader.varint()?];
        let mut shards = BTreeMap::new();
        for _ in 0..reader.varint()? {
            let [group, bytes] = [reader.varint()?, reader.varint()?];
            let [calls_per_s, processors] = [reader.varint()?, reader.varint()?];
            let hot_key = String::from_utf8_lossy(reader.bytes()?).into();
            shards.insert(group, ShardUsage { bytes, calls_per_s, processors, hot_key });
        }
        Ok(Usage { capacity_bytes, cores, processors, shards })
    }
}
