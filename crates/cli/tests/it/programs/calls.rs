//! Makes the calls of transactions and batches, and puts their answers into words.

use holm_client::{
    Answer, Batch, Database, Error, Executed, KeyRange, Keyspace, KeyspaceOptions, Result, Row,
    Savepoint, Transaction,
};

use super::steps::{BUCKETS, Call, KEYSPACES, Keys, Operation, Scan, Value};

const LONG_BYTES: usize = 200 << 10;

/// Returns the keyspaces of a program, without the rows of the last one.
pub(super) async fn emptied(db: &Database) -> [Keyspace; 2] {
    let hashed = KeyspaceOptions::new().hashed(BUCKETS);
    let keyspaces = [
        db.keyspace(KEYSPACES[0]).await.unwrap(),
        db.keyspace_with(KEYSPACES[1], hashed).await.unwrap(),
    ];
    let clear = keyspaces.iter().fold(Batch::new(), |it, rows| it.delete_range(rows, ..));
    db.execute(clear).await.unwrap();
    keyspaces
}

/// Leaves the name of the second keyspace out: new ones have another in each database.
pub(super) fn text_of(error: &Error, rows: &[Keyspace]) -> String {
    error.to_string().replace(rows[1].name(), "second")
}

pub(super) fn bytes_of(value: Value) -> Vec<u8> {
    match value {
        Value::Number(number) => number.to_string().into(),
        Value::Word => b"word".into(),
        Value::Empty => Vec::new(),
        Value::Long => vec![b'x'; LONG_BYTES],
    }
}

pub(super) fn range_of((_, start, end): Keys) -> KeyRange {
    end.map_or_else(|| (start..).into(), |end| (start..end).into())
}

pub(super) fn shown(bytes: Option<&[u8]>) -> String {
    match bytes {
        Some(long) if long.len() > 20 => format!("{} bytes", long.len()),
        Some(short) => format!("\"{}\"", short.escape_ascii()),
        None => "nothing".into(),
    }
}

fn shown_row(row: &Row) -> String {
    format!("{} = {}", shown(Some(row.key())), shown(Some(row.value())))
}

pub(super) async fn take_rows(mut rows: holm_client::Scan<'_>, scan: Scan) -> Result<String> {
    if scan.is_reverse {
        rows = rows.reverse();
    }
    if !scan.has_values {
        rows = rows.keys_only();
    }
    if let Some(limit) = scan.limit {
        rows = rows.limit(limit);
    }
    let mut taken = Vec::new();
    while taken.len() < scan.taken
        && let Some(row) = rows.try_next().await?
    {
        // The values may be there all the same.
        taken.push(if scan.has_values { shown_row(&row) } else { shown(Some(row.key())) });
    }
    Ok(format!("[{}]", taken.join(", ")))
}

pub(super) fn batch_of(rows: &[Keyspace], operations: &[Operation]) -> Batch {
    operations.iter().fold(Batch::new(), |batch, operation| match *operation {
        Operation::Get((at, key)) => batch.get(&rows[at], key),
        Operation::Scan(Scan { keys, is_reverse: false, taken, .. }) => {
            batch.scan(&rows[keys.0], range_of(keys), taken as u32 + 1)
        }
        Operation::Scan(Scan { keys, taken, .. }) => {
            batch.scan_reverse(&rows[keys.0], range_of(keys), taken as u32 + 1)
        }
        Operation::Put((at, key), value) => batch.put(&rows[at], key, bytes_of(value)),
        Operation::Delete((at, key)) => batch.delete(&rows[at], key),
        Operation::DeleteRange(keys) => batch.delete_range(&rows[keys.0], range_of(keys)),
        Operation::Add((at, key)) => batch.add(&rows[at], key, 1),
        Operation::IfMissing((at, key)) => batch.check(&rows[at], key, None),
    })
}

pub(super) fn has_written(operations: &[Operation], done: &Executed) -> bool {
    let writes = |(operation, answer): (&Operation, &Answer)| match operation {
        Operation::Put(..) | Operation::Delete(_) | Operation::Add(_) => true,
        Operation::DeleteRange(_) => *answer != Answer::Deleted(0),
        _ => false,
    };
    done.is_committed() && operations.iter().zip(&done.answers).any(writes)
}

pub(super) fn answers_of(done: &Executed) -> String {
    let answers = done.answers.iter().map(|answer| match answer {
        Answer::Value(value) => shown(value.as_deref()),
        Answer::Rows(rows) => {
            format!("[{}]", Vec::from_iter(rows.iter().map(shown_row)).join(", "))
        }
        other => format!("{other:?}"),
    });
    format!("{}; {:?}", Vec::from_iter(answers).join(", "), done.failed_check)
}

/// Makes calls up to the first one that ends a transaction. Errors that leave it open are answers.
pub(super) async fn calls_in(
    txn: &mut Transaction,
    rows: &[Keyspace],
    calls: &[Call],
) -> Result<Vec<String>> {
    let (mut savepoints, mut said) = (Vec::new(), Vec::new());
    for call in calls.iter().take_while(|it| !matches!(it, Call::Commit | Call::Rollback)) {
        match call_in(txn, &mut savepoints, rows, *call).await {
            Err(error) if error.is_retryable() => return Err(error),
            answer => said.push(answer.unwrap_or_else(|error| text_of(&error, rows))),
        }
    }
    Ok(said)
}

pub(super) async fn call_in(
    txn: &mut Transaction,
    savepoints: &mut Vec<Savepoint>,
    rows: &[Keyspace],
    call: Call,
) -> Result<String> {
    match call {
        Call::Do(operation) => return operate(txn, rows, operation).await,
        Call::SetLifetime((at, key), lifetime) => {
            return Ok(txn.set_lifetime(&rows[at], key, lifetime).await?.to_string());
        }
        Call::Lock((at, key)) => {
            return Ok(shown(txn.get_for_update(&rows[at], key).await?.as_deref()));
        }
        Call::LockRange(keys) => txn.lock_range(&rows[keys.0], range_of(keys)).await?,
        Call::Savepoint => savepoints.push(txn.savepoint()),
        Call::RollbackTo(_) if savepoints.is_empty() => {}
        Call::RollbackTo(at) => txn.rollback_to(savepoints[at % savepoints.len()])?,
        Call::Check => txn.check().await?,
        Call::Commit | Call::Rollback => unreachable!("the caller ends the transaction"),
    }
    Ok(String::new())
}

async fn operate(txn: &mut Transaction, rows: &[Keyspace], operation: Operation) -> Result<String> {
    Ok(match operation {
        Operation::Get((at, key)) => shown(txn.get(&rows[at], key).await?.as_deref()),
        Operation::Scan(scan) => {
            take_rows(txn.scan(&rows[scan.keys.0], range_of(scan.keys)), scan).await?
        }
        Operation::Put((at, key), value) => {
            txn.put(&rows[at], key, bytes_of(value)).map(|()| String::new())?
        }
        Operation::Delete((at, key)) => txn.delete(&rows[at], key).map(|()| String::new())?,
        Operation::DeleteRange(keys) => {
            txn.delete_range(&rows[keys.0], range_of(keys)).await?.to_string()
        }
        Operation::Add((at, key)) => txn.add(&rows[at], key, 1).await?.to_string(),
        Operation::IfMissing((at, key)) => {
            txn.compare_and_set(&rows[at], key, None, Some(b"0")).await?.to_string()
        }
    })
}
