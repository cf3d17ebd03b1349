//! Why a replica refuses a request: repeating it does not help.

use base::Timestamp;
use thiserror::Error;

/// Why a replica refuses a request for good.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// A key, or the start of a range, is not a key of data ([`base::key`]).
    #[error("a key of the request is not a key of data")]
    NoDataKey,
    /// A key belongs to another group.
    #[error("a key of the request belongs to another group")]
    OtherGroup,
    /// The state at a timestamp is no longer kept.
    #[error("timestamp {asked} is older than what is kept: read at {oldest} or later")]
    TooOld {
        /// The timestamp that was asked for.
        asked: Timestamp,
        /// The oldest timestamp that can be read.
        oldest: Timestamp,
    },
    /// A timestamp is later than the newest commit.
    #[error("timestamp {asked} lies in the future: the newest commit is {newest}")]
    InTheFuture {
        /// The timestamp that was asked for.
        asked: Timestamp,
        /// The timestamp of the newest commit.
        newest: Timestamp,
    },
    /// A key, a value or the transaction exceeds its limit.
    #[error("{bytes} bytes are too many: {limit} are allowed")]
    TooLarge {
        /// The size.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// The target of a transfer is not another voter.
    #[error("the target is not another voter of the group")]
    NotAVoter,
    /// A replica lacks too much of the log to become a voter.
    #[error("a new voter must first be a learner that has caught up")]
    NotCaughtUp,
    /// The id of a new replica is not higher than all earlier ones.
    #[error("the id of a new replica must be higher than all ids there were")]
    IdUsed,
    /// The configuration would have no voter, too many members, or a replica twice.
    #[error("a group needs a voter, and has each replica once")]
    BadConfig,
    /// The group is not the first one, and the request does not say where the outcome of its
    /// transaction is recorded.
    #[error("the transaction has no anchor, which groups other than the first need")]
    NoAnchor,
    /// Two groups are to be merged that are on different nodes.
    #[error(
        "the two shards are on different nodes. The first shard is on all nodes, so it takes in no \
         other while there are more nodes than copies; for others, ask again once neither moves"
    )]
    OtherNodes,
    /// A replica does not support this request.
    #[error("the request is not one for a replica")]
    Unsupported,
    /// A part of a transaction in several groups adds data, and no other leader would have room.
    #[error("shard {group}: the disk is full")]
    DiskFull {
        /// The group of that part.
        group: u64,
    },
}

impl Refusal {
    /// Returns the refusal for an error of the shard that the request has caused.
    pub(crate) fn of(error: &transaction::Error) -> Refusal {
        use transaction::Error;
        match *error {
            Error::TooOld { asked, oldest } => Refusal::TooOld { asked, oldest },
            Error::InTheFuture { asked, newest } => Refusal::InTheFuture { asked, newest },
            Error::TooLarge { bytes, limit, .. } => {
                Refusal::TooLarge { bytes: bytes as u64, limit: limit as u64 }
            }
            _ => Refusal::Unsupported,
        }
    }

    /// Returns the number of its kind on the wire, and its two fields.
    pub(crate) fn to_wire(&self) -> (u8, [u64; 2]) {
        match *self {
            Refusal::NoDataKey => (1, [0; 2]),
            Refusal::TooOld { asked, oldest } => (2, [asked.raw(), oldest.raw()]),
            Refusal::InTheFuture { asked, newest } => (3, [asked.raw(), newest.raw()]),
            Refusal::TooLarge { bytes, limit } => (4, [bytes, limit]),
            Refusal::NotAVoter => (5, [0; 2]),
            Refusal::NotCaughtUp => (6, [0; 2]),
            Refusal::IdUsed => (7, [0; 2]),
            Refusal::BadConfig => (8, [0; 2]),
            Refusal::Unsupported => (9, [0; 2]),
            Refusal::OtherGroup => (10, [0; 2]),
            Refusal::NoAnchor => (11, [0; 2]),
            Refusal::OtherNodes => (12, [0; 2]),
            Refusal::DiskFull { group } => (13, [group, 0]),
        }
    }

    /// Reverses [`Refusal::to_wire`]; `None` for a kind that only a newer program knows.
    pub(crate) fn from_wire(kind: u8, [a, b]: [u64; 2]) -> Option<Refusal> {
        let [first, second] = [a, b].map(Timestamp::from_raw);
        Some(match kind {
            1 => Refusal::NoDataKey,
            2 => Refusal::TooOld { asked: first, oldest: second },
            3 => Refusal::InTheFuture { asked: first, newest: second },
            4 => Refusal::TooLarge { bytes: a, limit: b },
            5 => Refusal::NotAVoter,
            6 => Refusal::NotCaughtUp,
            7 => Refusal::IdUsed,
            8 => Refusal::BadConfig,
            9 => Refusal::Unsupported,
            10 => Refusal::OtherGroup,
            11 => Refusal::NoAnchor,
            12 => Refusal::OtherNodes,
            13 => Refusal::DiskFull { group: a },
            _ => return None,
        })
    }
}
