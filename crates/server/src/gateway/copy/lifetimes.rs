//! The lifetimes of a keyspace, read beside its rows: both are in the order of the engine's keys.

use std::collections::VecDeque;
use std::time::Duration;

use base::{KeyRange, KeyspaceId, Timestamp};
use holm::lifetime_rows::{row_by_key, rows_by_key};
use protocol::lifetimes::LIFETIMES;
use protocol::v1;
use tokio::time::Instant;

use super::{Rows, Source};
use crate::service::Answered;

/// Lifetimes that are read in one scan, unless their keys take more than [`BYTES_AT_ONCE`].
const ROWS_AT_ONCE: usize = 1 << 16;
const BYTES_AT_ONCE: usize = 4 << 20;

/// The lifetimes of the rows that are still to come.
pub(super) struct Lifetimes {
    keyspace: KeyspaceId,
    next: VecDeque<v1::Row>,
    /// Those behind `next`; `None` if there are none.
    rest: Option<Rows>,
    /// The time by which lifetimes end, in milliseconds, and when it was told.
    clock: (u64, Instant),
}

impl Lifetimes {
    pub(super) fn new(keyspace: KeyspaceId, ts: Timestamp, clock: (u64, Instant)) -> Lifetimes {
        let KeyRange { start, end } = rows_by_key(&keyspace.range(&KeyRange::all()));
        let rest = Some(Rows::new(LIFETIMES.into(), Some(v1::KeyRange { start, end }), ts));
        Lifetimes { keyspace, next: VecDeque::new(), rest, clock }
    }

    /// Returns when the next row of the keyspace ends, if it has a lifetime.
    pub(super) async fn end_of(
        &mut self,
        row: &v1::Row,
        source: &mut Source,
    ) -> Answered<Option<Instant>> {
        let key = row_by_key(&self.keyspace.encode(&row.key));
        loop {
            while self.next.pop_front_if(|it| it.key < key).is_some() {}
            if !self.next.is_empty() || self.rest.is_none() {
                break;
            }
            self.read_more(source).await?;
        }
        // With another timestamp it was the lifetime of an earlier value.
        let own = self.next.front().filter(|it| it.key == key && it.written_ts == row.written_ts);
        let until_ms = own.map(|it| it.value[..].try_into().map_or(0, u64::from_be_bytes));
        let (then_ms, then) = self.clock;
        Ok(until_ms.map(|ms| then + Duration::from_millis(ms.saturating_sub(then_ms))))
    }

    async fn read_more(&mut self, source: &mut Source) -> Answered<()> {
        let Some(mut rest) = self.rest.take() else { return Ok(()) };
        let mut bytes = 0;
        while self.next.len() < ROWS_AT_ONCE && bytes < BYTES_AT_ONCE {
            let Some(batch) = rest.next(source).await? else { return Ok(()) };
            bytes += batch.iter().map(|row| row.key.len()).sum::<usize>();
            self.next.extend(batch);
        }
        // Gigabytes of rows may pass until the next call, and a server ends a scan that stalls.
        self.rest = Some(Rows { open: None, ..rest });
        Ok(())
    }
}
