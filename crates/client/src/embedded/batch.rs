//! A whole transaction in one call, as an ordinary transaction in this process.

use types::Result;

use crate::batch::{Answer, Batch, Executed, Step};
use crate::database::Database;
use crate::keyspace::Keyspace;
use crate::transact::Retry;
use crate::transaction::{Settings, Transaction, TransactionBuilder};

/// Runs a batch.
pub(crate) async fn run(batch: Batch, db: &Database) -> Result<Executed> {
    let Batch { steps, label, durability } = batch;
    let settings = Settings { label, durability, ..Settings::default() };
    let mut builder = TransactionBuilder { db: db.clone(), settings };
    let mut retry = Retry::new(db.clone());
    let is_range = |(_, step): &(_, Step)| matches!(step, Step::Scan { .. } | Step::DeleteRange(_));
    let mut taken = None;
    loop {
        if retry.so_far.needs_precedence() && steps.iter().any(is_range) {
            taken.replace(db.precedence.take());
            // Its own transactions do not give way.
            builder.db = Database::of(db.target.clone());
        } else {
            taken = None;
        }
        let mut txn = retry.begin(&builder);
        let read_ts = txn.known_read_timestamp();
        let error = match retry.lock_lost(&mut txn).await {
            Ok(()) => match take(&mut txn, &steps).await {
                Ok((answers, failed_check @ Some(_))) => {
                    let timestamp = txn.read_timestamp().await?;
                    return Ok(Executed { timestamp, answers, failed_check });
                }
                Ok((answers, None)) => match txn.commit().await {
                    Ok(timestamp) => {
                        return Ok(Executed { timestamp, answers, failed_check: None });
                    }
                    Err(error) => error,
                },
                Err(error) => error,
            },
            Err(error) => error,
        };
        retry.failed(error, read_ts).await?;
    }
}

/// Runs the steps; returns the answers, and the position of a failed check.
async fn take(
    txn: &mut Transaction,
    steps: &[(Keyspace, Step)],
) -> Result<(Vec<Answer>, Option<usize>)> {
    let mut answers = Vec::with_capacity(steps.len());
    for (at, (keyspace, step)) in steps.iter().enumerate() {
        answers.push(match step {
            Step::Check(key, expected) => {
                let value = txn.get(keyspace, key).await?;
                if value != *expected {
                    answers.push(Answer::Value(value));
                    return Ok((answers, Some(at)));
                }
                Answer::Done
            }
            Step::Get(key) => Answer::Value(txn.get(keyspace, key).await?),
            Step::Put(key, value) => txn.put(keyspace, key, value).map(|()| Answer::Done)?,
            Step::Delete(key) => txn.delete(keyspace, key).map(|()| Answer::Done)?,
            Step::Add(key, delta) => Answer::Sum(txn.add(keyspace, key, *delta).await?),
            Step::Scan { range, limit, is_reverse } => {
                let rows = txn.scan(keyspace, range.clone()).limit(*limit as usize);
                let rows = if *is_reverse { rows.reverse() } else { rows };
                Answer::Rows(rows.collect().await?)
            }
            Step::DeleteRange(range) => {
                Answer::Deleted(txn.delete_range(keyspace, range.clone()).await?)
            }
        });
    }
    Ok((answers, None))
}
