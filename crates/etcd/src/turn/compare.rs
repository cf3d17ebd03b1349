//! Comparisons: what the branch of a transaction depends on.

use crate::proto::etcdserverpb::Compare;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::row::Record;

fn target(compare: &Compare) -> CompareTarget {
    CompareTarget::try_from(compare.target).unwrap_or(CompareTarget::Version)
}

/// Returns true if a comparison holds although there is no row.
pub(crate) fn holds_for_none(compare: &Compare) -> bool {
    // No value stands for a key that is not there.
    target(compare) != CompareTarget::Value && holds(compare, &Record::default())
}

/// Returns true if a comparison holds for a row.
pub(crate) fn holds(compare: &Compare, row: &Record) -> bool {
    let order = match (target(compare), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number))) => row.version.cmp(number),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(number))) => {
            row.create.cmp(number)
        }
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(number))) => row.modified.cmp(number),
        (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => row.lease.cmp(number),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => row.value.cmp(value),
        // The field of another target counts as none.
        (CompareTarget::Version, _) => row.version.cmp(&0),
        (CompareTarget::Create, _) => row.create.cmp(&0),
        (CompareTarget::Mod, _) => row.modified.cmp(&0),
        (CompareTarget::Lease, _) => row.lease.cmp(&0),
        (CompareTarget::Value, _) => row.value[..].cmp(&[]),
    };
    match CompareResult::try_from(compare.result).unwrap_or(CompareResult::Equal) {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}

/// Returns true if a comparison is one of values.
pub(super) fn needs_values(compare: &Compare) -> bool {
    target(compare) == CompareTarget::Value
}
