//! Transfers between accounts on databases that speak SQL, in as few round trips as there can be:
//! one that reads both balances, and one that writes them and commits. The accounts are in a table
//! `holm_bench`, which is replaced.

use std::fmt::Write;

use crate::store::Result;

/// What every account has at first.
pub(crate) const FIRST_BALANCE: i64 = 1000;

/// Rows that one statement inserts.
const INSERTED_AT_ONCE: u64 = 1000;

pub(crate) enum Answer {
    /// The first column of all rows of all statements.
    Rows(Vec<String>),
    /// The transaction has lost against another one.
    Lost,
}

/// A connection that takes statements.
pub(crate) trait Sql {
    /// Begins a serializable transaction.
    const BEGIN: &'static str;
    /// Ends a query whose rows the transaction writes next.
    const LOCK: &'static str;

    async fn query(&mut self, statements: &str) -> Result<Answer>;

    /// Makes the accounts, unless they are there.
    async fn open_accounts(&mut self, count: u64) -> Result<()> {
        let table = "CREATE TABLE IF NOT EXISTS holm_bench (id BIGINT PRIMARY KEY, balance BIGINT)";
        self.query(table).await?;
        let Answer::Rows(rows) = self.query("SELECT count(*) FROM holm_bench").await? else {
            return Err("the accounts cannot be counted".into());
        };
        if rows.first().is_some_and(|there| there.parse() == Ok(count)) {
            return Ok(());
        }
        self.query("DELETE FROM holm_bench").await?;
        for first in (0..count).step_by(INSERTED_AT_ONCE as usize) {
            let mut insert = "INSERT INTO holm_bench VALUES ".to_string();
            for id in first..count.min(first + INSERTED_AT_ONCE) {
                let comma = if id == first { "" } else { ", " };
                write!(insert, "{comma}({id}, {FIRST_BALANCE})")?;
            }
            self.query(&insert).await?;
        }
        Ok(())
    }

    async fn transfer(&mut self, from: u64, to: u64) -> Result<()> {
        // In one order, so that the locks of two transfers do not close a circle.
        let (low, high) = (from.min(to), from.max(to));
        let (begin, lock) = (Self::BEGIN, Self::LOCK);
        let read = |id| format!("SELECT balance FROM holm_bench WHERE id = {id}{lock}");
        let begin = format!("{begin}; {}; {}", read(low), read(high));
        loop {
            if let Answer::Rows(rows) = self.query(&begin).await? {
                let [first, second] = &rows[..] else { return Err("an account is missing".into()) };
                let taken = if from == low { -1 } else { 1 };
                let (first, second) =
                    (first.parse::<i64>()? + taken, second.parse::<i64>()? - taken);
                let write = |id, balance| {
                    format!("UPDATE holm_bench SET balance = {balance} WHERE id = {id}")
                };
                let end = format!("{}; {}; COMMIT", write(low, first), write(high, second));
                if let Answer::Rows(_) = self.query(&end).await? {
                    return Ok(());
                }
            }
            self.query("ROLLBACK").await?;
        }
    }
}
