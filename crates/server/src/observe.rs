//! Reports of calls, for metrics and for the log of slow operations.
//!
//! ```text
//!   arrives      admitted                                           in order        answered
//!   ──┼─────────────┼── queue ──┼── locks ──┼── work ──┼── order ──────┼─── log ───────┼──►
//!                    a thread,   of others   reading    conflict check, written, synced
//!                    a pause                            memtable        and visible
//! ```
//!
//! The conflict check, the log position and the memtable are one short section of the library, so
//! they are one phase here. So are the write and the sync of the log, which many commits share.
//!
//! # Invariants
//! * Each call is reported once, whether it was rejected, answered, cancelled or cut off.
//! * The phases of a call add up to its total: no time is counted twice, and none is left out.
//! * Keys and values are never reported.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use protocol::v1::StatusResponse;
use tokio::time::Instant;
use tonic::Code;

/// An observer of calls.
///
/// Its methods run on the thread that answers the call, so they should only count, and never block.
pub trait Observe: Send + Sync + 'static {
    /// Called when a call has ended.
    fn finished(&self, call: &Finished<'_>);

    /// Called when a call was rejected before it started: it has no permission, a limit was
    /// reached, or the server is shutting down.
    fn refused(&self, _operation: Operation, _code: Code) {}

    /// Called for a status request: adds the values that the observer knows.
    fn report(&self, _status: &mut StatusResponse) {}
}

/// A call that has ended.
#[derive(Debug)]
pub struct Finished<'a> {
    /// The operation.
    pub operation: Operation,
    /// The status: `Cancelled` if the client cancelled the call, and `DeadlineExceeded` if its
    /// deadline passed.
    pub code: Code,
    /// The client's label of the transaction; empty if there is none.
    pub label: &'a str,
    /// Time from the admission to the answer, or to the end of a stream.
    pub total: Duration,
    /// The time of each phase.
    pub phases: Phases,
    /// Number of keys, rows or operations.
    pub items: u64,
    /// Bytes of keys and values in the request.
    pub bytes_in: u64,
    /// Bytes of keys and values in the answer.
    pub bytes_out: u64,
}

/// The time that a call spent in each phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Phases {
    /// Waiting for a thread, if the call needed one, and pauses: those that the disk needed, and
    /// those between two attempts.
    pub queue: Duration,
    /// Waiting for locks of other transactions.
    pub locks: Duration,
    /// Reading, and everything without a phase of its own.
    pub work: Duration,
    /// The conflict check, the log position, and the memtable.
    pub order: Duration,
    /// Waiting until the log was written and synced as requested, and the commit was visible.
    pub log: Duration,
}

impl Phases {
    /// Returns the sum of all phases.
    pub(crate) fn total(&self) -> Duration {
        self.queue + self.locks + self.work + self.order + self.log
    }
}

macro_rules! operations {
    ($($variant:ident $name:literal),* $(,)?) => {
        /// The operations of a server.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[expect(missing_docs, reason = "they are the methods of the protocol")]
        pub enum Operation { $($variant),* }

        impl Operation {
            /// All operations, so that a metric can have a place for each before the first call.
            pub const ALL: &[Operation] = &[$(Operation::$variant),*];

            /// Returns the name in metrics and logs.
            pub fn name(self) -> &'static str {
                match self { $(Operation::$variant => $name),* }
            }

            /// Returns the operation of a method of the protocol.
            pub(crate) fn of_method(method: &str) -> Option<Operation> {
                $(if method == stringify!($variant) { return Some(Operation::$variant); })*
                None
            }
        }
    };
}

operations! {
    Hello "hello",
    OpenKeyspace "open_keyspace",
    ListKeyspaces "list_keyspaces",
    Begin "begin",
    Get "get",
    BatchGet "batch_get",
    Scan "scan",
    Commit "commit",
    Execute "execute",
    Check "check",
    LockKeys "lock_keys",
    KeepAlive "keep_alive",
    Rollback "rollback",
    TransactionStatus "transaction_status",
    Watch "watch",
    SetHold "set_hold",
    ReleaseHold "release_hold",
    ListHolds "list_holds",
    Sync "sync",
    Status "status",
    Flush "flush",
    Compact "compact",
    Verify "verify",
    Checkpoint "checkpoint",
    Login "login",
    ChangeUser "change_user",
    CreateToken "create_token",
    ListUsers "list_users",
    Members "members",
    Found "found",
    Lead "lead",
    Drain "drain",
    Remove "remove",
    Shards "shards",
    Transactions "transactions",
    Close "close",
    Split "split",
    Move "move",
    ReleaseShard "release_shard",
    Explain "explain",
    Merge "merge",
    PlanRecovery "plan_recovery",
    Recover "recover",
    RecoverNode "recover_node",
    Relay "relay",
}

impl Operation {
    /// Returns true for the calls that do something and may have a large answer.
    pub(crate) fn has_effect(self) -> bool {
        matches!(self, Operation::Execute | Operation::LockKeys | Operation::Relay)
    }

    /// Returns true for the calls that any node answers, because there may be no leader: a login,
    /// and those of a recovery.
    pub(crate) fn is_for_any(self) -> bool {
        use Operation::{Login, PlanRecovery, Recover, RecoverNode};
        matches!(self, Login | PlanRecovery | Recover | RecoverNode)
    }
}

/// The current phase of a call; see [`Phases`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Queue,
    Locks,
    Work,
    Order,
    Log,
}

/// Measures the phases of a call, one after the other, if there is an observer.
#[derive(Debug)]
pub(crate) struct Clock {
    stage: Stage,
    /// The start of the phase; `None` without an observer.
    since: Option<Instant>,
    /// When the thread started that the call had to wait for.
    thread: Option<Arc<OnceLock<Instant>>>,
    phases: Phases,
}

impl Clock {
    pub(crate) fn start(is_wanted: bool) -> Clock {
        let since = is_wanted.then(Instant::now);
        Clock { stage: Stage::Work, since, thread: None, phases: Phases::default() }
    }

    /// Starts the next phase.
    pub(crate) fn turn(&mut self, next: Stage) {
        let stage = std::mem::replace(&mut self.stage, next);
        let Some(since) = &mut self.since else { return };
        let now = Instant::now();
        if let Some(thread) = self.thread.take() {
            let began = thread.get().copied().unwrap_or(now);
            self.phases.queue += began.duration_since(std::mem::replace(since, began));
        }
        let phase = match stage {
            Stage::Queue => &mut self.phases.queue,
            Stage::Locks => &mut self.phases.locks,
            Stage::Work => &mut self.phases.work,
            Stage::Order => &mut self.phases.order,
            Stage::Log => &mut self.phases.log,
        };
        *phase += now.duration_since(std::mem::replace(since, now));
    }

    /// As [`Clock::turn`], for a phase on another thread. The thread calls the returned function
    /// when it starts; until then the call counts as queued.
    pub(crate) fn turn_to_thread(&mut self, next: Stage) -> impl FnOnce() + Send + 'static {
        self.turn(next);
        self.thread = self.since.map(|_| Arc::default());
        let thread = self.thread.clone();
        move || {
            if let Some(thread) = thread {
                // The cell is still empty, since this is its only setter.
                let _ = thread.set(Instant::now());
            }
        }
    }

    /// Returns the phases so far.
    pub(crate) fn read(&mut self) -> Phases {
        self.turn(self.stage);
        self.phases
    }
}

thread_local! {
    /// Set while a call is dropped because its deadline has passed.
    static IS_LATE: Cell<bool> = const { Cell::new(false) };
}

/// Drops a call because its deadline has passed.
pub(crate) fn drop_late<C>(call: C) {
    IS_LATE.set(true);
    drop(call);
    IS_LATE.set(false);
}

/// Returns the status of a call that is dropped without an answer.
pub(crate) fn code_of_dropped() -> Code {
    if IS_LATE.get() { Code::DeadlineExceeded } else { Code::Cancelled }
}
