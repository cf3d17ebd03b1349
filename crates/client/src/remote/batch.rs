//! A whole transaction in one call to a server.

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use protocol::v1;
use protocol::v1::operation::Action;
use types::Result;
use types::check::check_range;

use super::transaction::{durability_to_wire, rest};
use super::{Boxed, Remote};
use crate::batch::{Answer, Batch, Executed, Step};
use crate::keyspace::Keyspace;
use crate::scan::Row;

/// Runs a batch.
pub(crate) fn run(mut batch: Batch, remote: &Remote) -> Boxed<'_, Result<Executed>> {
    Box::pin(async move {
        let refusal = cut_at_long_anchor(&mut batch.steps);
        let mut operations = Vec::with_capacity(batch.steps.len());
        let (mut kinds, mut writes) = (Vec::with_capacity(batch.steps.len()), false);
        let mut before: Option<Keyspace> = None;
        for (keyspace, step) in batch.steps {
            keyspace.id_in(remote)?;
            kinds.push(Kind::of(&step));
            writes |= step.written().is_some();
            let is_same = before.is_some_and(|before| before.name() == keyspace.name());
            let name = if is_same { String::new() } else { keyspace.name().to_string() };
            operations.push(v1::Operation { keyspace: name, action: Some(step.into_action()) });
            before = Some(keyspace);
        }
        let label = batch.label.as_deref().unwrap_or_default();
        let durability = durability_to_wire(batch.durability);
        let response = remote.execute(operations, writes, label, durability).await?;
        let v1::ExecuteResponse { commit_ts, results, failed_check, pause_ms } = response;
        let failed_check = failed_check.map(|at| at as usize);
        if failed_check.is_none() {
            refusal?;
        }
        let answers = kinds.into_iter().zip(results).enumerate().map(|(at, (kind, result))| {
            let v1::OperationResult { value, sum, rows, count } = result;
            match kind {
                Kind::Quiet if Some(at) == failed_check => Answer::Value(value),
                Kind::Quiet => Answer::Done,
                Kind::Value => Answer::Value(value),
                Kind::Sum => Answer::Sum(sum),
                Kind::Rows => {
                    let rows = rows.into_iter().map(|row| Row::new(row.key, row.value));
                    Answer::Rows(rows.collect())
                }
                Kind::Count => Answer::Deleted(count),
            }
        });
        let (timestamp, answers) = (Timestamp::from_raw(commit_ts), answers.collect());
        rest(pause_ms).await;
        Ok(Executed { timestamp, answers, failed_check })
    })
}

/// If the first key that is written is too long, leaves only the reads before it, and fails. A
/// server would refuse that key at once, although a check before it may end the batch.
fn cut_at_long_anchor(steps: &mut Vec<(Keyspace, Step)>) -> Result<()> {
    let mut written = steps.iter().enumerate().filter_map(|(at, it)| Some((at, it.1.written()?)));
    let Some((at, key)) = written.next() else { return Ok(()) };
    check_range(&KeyRange { start: key.clone(), end: None }).inspect_err(|_| steps.truncate(at))
}

/// The kind of answer that an operation returns.
enum Kind {
    Quiet,
    Value,
    Sum,
    Rows,
    Count,
}

impl Kind {
    fn of(step: &Step) -> Kind {
        match step {
            Step::Check(..) | Step::Put(..) | Step::Delete(_) => Kind::Quiet,
            Step::Get(_) => Kind::Value,
            Step::Add(..) => Kind::Sum,
            Step::Scan { .. } => Kind::Rows,
            Step::DeleteRange(_) => Kind::Count,
        }
    }
}

impl Step {
    /// Returns the key that it writes, or the start of the range.
    fn written(&self) -> Option<&Bytes> {
        match self {
            Step::Put(key, _) | Step::Delete(key) | Step::Add(key, _) => Some(key),
            Step::DeleteRange(range) => Some(&range.start),
            Step::Check(..) | Step::Get(_) | Step::Scan { .. } => None,
        }
    }

    fn into_action(self) -> Action {
        let range = |KeyRange { start, end }| v1::KeyRange { start, end };
        match self {
            Step::Check(key, expected) => Action::Check(v1::Check { key, expected }),
            Step::Get(key) => Action::Get(key),
            Step::Put(key, value) => Action::Put(v1::Write { key, value: Some(value) }),
            Step::Delete(key) => Action::Delete(key),
            Step::Add(key, delta) => Action::Add(v1::Add { key, delta }),
            Step::Scan { range: rows, limit, is_reverse } => {
                Action::Scan(v1::ScanStep { range: Some(range(rows)), limit, reverse: is_reverse })
            }
            Step::DeleteRange(rows) => Action::DeleteRange(range(rows)),
        }
    }
}
