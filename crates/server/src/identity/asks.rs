//! What each request reads and writes.
//!
//! A request that is not in here does not compile: each passes [`super::Users::admit`].

use base::KeyRange;
use bytes::Bytes;
use protocol::lifetimes::{LIFETIMES, named_key, read_keyspace};
use protocol::v1::grant::Right;
use protocol::v1::operation::Action;
use protocol::v1::*;

/// Who may make a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Every caller, known or not.
    Free,
    /// Users, with rights for the keys that it touches.
    Users,
    /// Users who may administer.
    Administer,
    /// The same; and without users, callers on this machine.
    FirstUser,
}

/// Keys that a request reads or writes.
pub(crate) struct Touch<'m> {
    pub(crate) right: Right,
    pub(crate) keyspace: &'m str,
    pub(crate) keys: KeyRange,
}

/// A request whose caller is checked.
pub(crate) trait Asks {
    fn access(&self) -> Access {
        Access::Users
    }

    /// Calls `touch` for all keys that are read or written.
    fn touches(&self, _touch: &mut dyn FnMut(Touch<'_>)) {}
}

type Each<'t> = &'t mut dyn FnMut(Touch<'_>);

macro_rules! asks {
    ($access:ident: $($request:ident),* $(,)?) => {
        $(impl Asks for $request {
            fn access(&self) -> Access {
                Access::$access
            }
        })*
    };
}

asks! { Free: HelloRequest, LoginRequest }

// These name no keys, or only those of a transaction whose reads and writes are checked.
asks! {
    Users: OpenKeyspaceRequest, ListKeyspacesRequest, BeginRequest, KeepAliveRequest,
    RollbackRequest, TransactionStatusRequest, ListHoldsRequest, SyncRequest, StatusRequest,
    MembersRequest, ShardsRequest, CloseRequest,
}

asks! {
    Administer: SetHoldRequest, ReleaseHoldRequest, FlushRequest, CompactRequest, VerifyRequest,
    CheckpointRequest, FoundRequest, LeadRequest, DrainRequest, RemoveRequest, SplitRequest,
    MergeRequest, MoveRequest, ExplainRequest, TransactionsRequest, PlanRecoveryRequest,
    RecoverRequest, RecoverNodeRequest, RelayRequest, CreateTokenRequest, ListUsersRequest,
    FeedRequest, AdvanceFeedRequest, ReleaseShardRequest,
}

asks! { FirstUser: ChangeUserRequest }

/// A key of a keyspace. One in that of lifetimes stands for the key whose lifetime it is.
fn key(right: Right, keyspace: &str, key: &Bytes, touch: Each<'_>) {
    match named_key(key) {
        Ok((of, named)) if keyspace == LIFETIMES => {
            let keys = KeyRange::point(&Bytes::copy_from_slice(named));
            touch(Touch { right, keyspace: of, keys });
        }
        _ => touch(Touch { right, keyspace, keys: KeyRange::point(key) }),
    }
}

fn range(right: Right, keyspace: &str, range: Option<&protocol::v1::KeyRange>, touch: Each<'_>) {
    let keys = range.map_or_else(KeyRange::all, |range| KeyRange {
        start: range.start.clone(),
        end: range.end.clone(),
    });
    match keyspace == LIFETIMES {
        // Its rows name keys of all keyspaces.
        true => touch(Touch { right: Right::Administer, keyspace: "", keys: KeyRange::all() }),
        false => touch(Touch { right, keyspace, keys }),
    }
}

fn read_set(sets: &[ReadSet], touch: Each<'_>) {
    for set in sets {
        set.keys.iter().for_each(|it| key(Right::Read, &set.keyspace, it, touch));
        set.ranges.iter().for_each(|it| range(Right::Read, &set.keyspace, Some(it), touch));
    }
}

impl Asks for GetRequest {
    fn touches(&self, touch: Each<'_>) {
        key(Right::Read, read_keyspace(&self.keyspace).0, &self.key, touch);
    }
}

impl Asks for BatchGetRequest {
    fn touches(&self, touch: Each<'_>) {
        for set in &self.keys {
            set.keys.iter().for_each(|it| key(Right::Read, &set.keyspace, it, touch));
        }
    }
}

impl Asks for ScanRequest {
    fn touches(&self, touch: Each<'_>) {
        range(Right::Read, &self.keyspace, self.range.as_ref(), touch);
    }
}

impl Asks for WatchRequest {
    fn touches(&self, touch: Each<'_>) {
        range(Right::Read, &self.keyspace, self.range.as_ref(), touch);
    }
}

impl Asks for CommitRequest {
    fn touches(&self, touch: Each<'_>) {
        read_set(&self.reads, touch);
        for set in &self.writes {
            set.writes.iter().for_each(|it| key(Right::Write, &set.keyspace, &it.key, touch));
        }
    }
}

impl Asks for CheckRequest {
    fn touches(&self, touch: Each<'_>) {
        read_set(&self.reads, touch);
        for set in &self.written {
            set.keys.iter().for_each(|it| key(Right::Write, &set.keyspace, it, touch));
        }
    }
}

impl Asks for LockKeysRequest {
    fn access(&self) -> Access {
        if self.is_precedence { Access::Administer } else { Access::Users }
    }

    fn touches(&self, touch: Each<'_>) {
        read_set(&self.reads, touch);
        for it in &self.ranges {
            range(Right::Read, &it.keyspace, it.range.as_ref(), touch);
            range(Right::Write, &it.keyspace, it.range.as_ref(), touch);
        }
        for set in &self.keys {
            for it in &set.keys {
                key(Right::Read, &set.keyspace, it, touch);
                key(Right::Write, &set.keyspace, it, touch);
            }
        }
    }
}

impl Asks for ExecuteRequest {
    fn touches(&self, touch: Each<'_>) {
        let mut keyspace = "";
        for step in &self.operations {
            // One without a keyspace has that of the step before.
            keyspace = if step.keyspace.is_empty() { keyspace } else { &step.keyspace };
            match &step.action {
                Some(Action::Check(Check { key: it, .. }) | Action::Get(it)) => {
                    key(Right::Read, keyspace, it, touch);
                }
                Some(Action::Put(Write { key: it, .. }) | Action::Delete(it)) => {
                    key(Right::Write, keyspace, it, touch);
                }
                Some(Action::Add(Add { key: it, .. })) => {
                    key(Right::Read, keyspace, it, touch);
                    key(Right::Write, keyspace, it, touch);
                }
                Some(Action::Scan(scan)) => {
                    range(Right::Read, keyspace, scan.range.as_ref(), touch);
                }
                Some(Action::DeleteRange(it)) => {
                    // The answer tells how many there were.
                    range(Right::Read, keyspace, Some(it), touch);
                    range(Right::Write, keyspace, Some(it), touch);
                }
                None => {}
            }
        }
    }
}
