//! Deliberate bugs. Each disables one rule, and so shows why the rule is there.

macro_rules! mutants {
    ($($name:ident $what:literal)*) => {
        /// A rule of the protocol that is disabled.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Mutant {$(
            #[doc = $what]
            $name,
        )*}

        impl Mutant {
            /// All mutants.
            pub const ALL: &[Mutant] = &[$(Mutant::$name),*];
        }
    };
}

mutants! {
    // Promises.
    ReadsPastPromises "A leader reads a key that a promise may still write below the read."
    RefusesForAMoment "A shard says that a part is missing, and promises it later."
    // Ranges.
    ChecksRowsOnly "The conflict check of a range misses rows that were inserted."
    PromisesAllowPhantoms "A promise does not keep writes out of the range that it has read."
    // Splits.
    SplitsWithPromises "A shard is split while it has promises."
    SplitForgetsRefusals "The new half does not know which transactions were refused."
    // Locks.
    TrustsLocks "A key that was read with a lock is left out of the conflict check."
    LockMovesAllReads "A lock moves the read timestamp, though other shards were read, too."
    // Time.
    OracleStartsBelowCeiling "A new oracle starts at the ceiling before the last one."
    DeposedOracleAnswers "An oracle answers after its lease has ended."
    LeaderStartsWithoutTime "A new leader starts after its last entry, not after a fresh time."
    AnswersBeforeTime "A leader answers before the oracle has reached the entry's timestamp."
    BlindWithoutTime "A transaction that has read nothing commits without a fresh time."
    // Garbage collection.
    ReadsBelowWatermark "A read below the watermark gets the versions that are left."
    CollectsUnfinished "A record expires while other shards still have promises."
    ExpiredIsAborted "A record that has expired counts as one that was never written."
    WatermarkPerNode "The watermark is not in the shard's log, so a new leader's may be lower."
    // Follower reads.
    FollowerReadsPastPromises "A follower reads a key that a promise may still write."
    FollowerIgnoresIndex "A follower reads at a closed timestamp before it has the entries."
    // Repeated commits.
    RepeatsInOneRound "A repeated attempt takes one round, as the first one does."
    CommitIgnoresRecord "A commit does not look for the record of an earlier attempt."
    LatePromiseWrites "A promise that was made again after the commit writes again."
    NeverSettles "A client takes a refusal as final, though an earlier attempt got no answer."
    TwoRoundsAreSure "A driver answers \"too old\" in two rounds, though it sent `Commit` twice."
}
