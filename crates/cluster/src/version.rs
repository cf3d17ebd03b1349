//! The cluster version: which commands, states and snapshots all members of a group understand.
//!
//! | version | since then |
//! |---|---|
//! | 1 | the first one |
//! | 2 | the command `Version`; states of format 2, which name the version and the group's keys |
//! | 3 | leaders end the lifetimes of keys, by ordinary commits |
//! | 4 | groups are split; from then on records have an anchor; states of format 3 |
//! | 5 | groups promise parts of transactions; states of format 4 |
//! | 6 | keyspaces can be hashed, and groups merged; states of format 5 |
//! | 7 | a transaction in several groups commits in one round; states of format 6 |
//! | 8 | idle groups fall quiet, and can have more than 32 learners |
//! | 9 | long commands are in several entries; states of format 7; long calls are sent in parts |
//! | 10 | a hard state in a node's log can repeat the unapplied entries of its group |
//! | 11 | a recovered group knows which moments it may have lost; states of format 8 |
//! | 12 | one commit of the etcd API can have several puts of a key |
//! | 13 | a part of a transaction can be refused because disks are full |
//!
//! Replicas that apply a command differently diverge for good. So a leader uses the additions of a
//! version only after the group has that version, and a group gets the next one only after each
//! member runs a program that understands it ([`crate::Node::set_members_version`]).
//!
//! ```text
//!   programs   1 1 1     1 2 1     2 2 1     2 2 2
//!   group      1         1         1         1 ── Version 2 ──► 2      an older program
//!                                                                      is refused from here on
//! ```
//!
//! A node stops before it applies anything newer than its program.

/// The newest cluster version that this program understands.
pub const VERSION: u64 = 13;

/// The first version in which every leader ends the lifetimes of keys.
pub(crate) const LIFETIMES: u64 = 3;

/// The first version in which groups can be split.
pub const SPLITS: u64 = 4;

/// The first version in which a transaction can write in several groups.
pub const PROMISES: u64 = 5;

/// The first version in which every node can read hashed keyspaces.
pub(crate) const BUCKETS: u64 = 6;

/// The first version in which a group can be absorbed by the one before it.
pub const MERGES: u64 = 6;

/// The first version in which the group with the record of a transaction can promise its part, and
/// others can refuse theirs for good.
pub(crate) const ONE_ROUND: u64 = 7;

/// The first version in which every node wakes its idle groups when the node of a leader is gone.
pub(crate) const QUIET: u64 = 8;

/// The first version in which a group can have more learners than [`FEW_LEARNERS`].
pub const MANY_LEARNERS: u64 = 8;

/// The maximum number of learners before that.
pub const FEW_LEARNERS: usize = 32;

/// The first version in which a long command is in several entries of the log, and nodes send long
/// messages in parts.
pub const PIECES: u64 = 9;

/// The first version in which a node repeats unapplied entries in its log. Only the node itself
/// reads them, but it may go back to its earlier program until the cluster has this version.
pub(crate) const REPEATS: u64 = 10;

/// The first version in which a group records the moments whose commits a recovery may have lost.
pub(crate) const GAPS: u64 = 11;

/// The first version in which every server of the etcd API finds the puts that later ones of the
/// same commit have overwritten.
pub const ETCD_OVERWRITES: u64 = 12;

/// The first version in which every node understands [`crate::Refusal::DiskFull`].
pub(crate) const FULL_PARTS: u64 = 13;
