//! The rows at an earlier revision, in the database's own past.
//!
//! ```text
//!   revisions       5   6   7   8   9          a transaction has several: at 7, what it wrote
//!   transactions   [      T1     ] [T2         with 8 is taken back
//! ```

use std::collections::{BTreeSet, HashMap};

use base::Timestamp;
use holm_client::{Answer, Batch, Result, Snapshot};
use tonic::Status;

use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::read::{Selection, record_of, user_key};
use crate::refusal::{self, failed};
use crate::row::{Deleted, Head, Record};
use crate::span::{Span, is_too_long, row_key};
use crate::store::{HEAD, Store, before, read};

impl Store {
    /// Answers a request for one key, as it is now, in one call.
    pub(crate) async fn look_up(&self, request: &RangeRequest) -> Result<(Head, RangeResponse)> {
        let mut batch = Batch::new().get(&self.revisions, typed::encode(&HEAD));
        if !is_too_long(&request.key) {
            batch = batch.get(&self.rows, row_key(&request.key));
        }
        let mut answers = self.db.execute(batch).await?.answers.into_iter();
        let mut next = || match answers.next() {
            Some(Answer::Value(value)) => value,
            _ => None,
        };
        let head: Head = next().map_or(Ok(Head::default()), |bytes| read(&bytes))?;
        let mut selection = Selection::new(request);
        if let Some(bytes) = next() {
            let record = || record_of(&row_key(&request.key), &bytes);
            selection.add(|| Ok(request.key.clone()), record)?;
        }
        Ok((head, selection.answer(head.revision)))
    }

    /// Answers a range at the revision that the request names, or at the newest one. `now` is the
    /// newest state, with this head.
    pub(crate) async fn range(
        &self,
        now: &Snapshot,
        head: Head,
        request: &RangeRequest,
    ) -> std::result::Result<RangeResponse, Status> {
        check_revision(head, request.revision)?;
        let mut selection = Selection::new(request);
        let is_plain = selection.is_plain;
        let selected = async {
            if selection.first_rows().is_some() {
                selection.known = self.count_of_page(now, head, request).await?;
            }
            self.select(now, head, request, &mut selection).await
        };
        selected.await.map_err(|error| failed(&error))?;
        let response = selection.answer(head.revision);
        if is_plain {
            self.pages.remember(head, request, &response);
        }
        Ok(response)
    }

    /// Returns how many rows a request has without its limit, if an earlier page tells.
    async fn count_of_page(
        &self,
        now: &Snapshot,
        head: Head,
        request: &RangeRequest,
    ) -> Result<Option<i64>> {
        let Some((key, count)) = self.pages.count(head, request) else { return Ok(None) };
        if Span::new(&request.key, &request.range_end).is_empty() {
            return Ok(None);
        }
        let between = RangeRequest { key, range_end: request.key.clone(), ..request.clone() };
        Ok(Some(count - self.count(now, head, between).await?))
    }

    /// Returns how many rows the rest of a list has, and remembers that for its next page.
    pub(crate) async fn count_rest(
        &self,
        now: &Snapshot,
        head: Head,
        rest: &RangeRequest,
    ) -> Result<i64> {
        let count = match self.count_of_page(now, head, rest).await? {
            Some(count) => count,
            None => self.count(now, head, rest.clone()).await?,
        };
        self.pages.remember_rest(head, rest, rest.key.clone(), count);
        Ok(count)
    }

    async fn count(&self, now: &Snapshot, head: Head, request: RangeRequest) -> Result<i64> {
        let request = RangeRequest { count_only: true, ..request };
        let mut counted = Selection::new(&request);
        self.select(now, head, &request, &mut counted).await?;
        Ok(counted.answer(head.revision).count)
    }

    /// Gives a selection the rows of a request, whose revision is kept.
    pub(crate) async fn select(
        &self,
        now: &Snapshot,
        head: Head,
        request: &RangeRequest,
        selection: &mut Selection<'_>,
    ) -> Result<()> {
        let span = Span::new(&request.key, &request.range_end);
        if span.is_empty() {
            return Ok(());
        }
        let is_past = request.revision > 0 && request.revision < head.revision;
        if span.is_single() {
            match self.record(now, &request.key).await? {
                // Most keys have not changed since, and one read shows that.
                Some(record) if !is_past || record.modified <= request.revision => {
                    return selection.add(|| Ok(request.key.clone()), || Ok(record));
                }
                None if !is_past => return Ok(()),
                _ => {}
            }
        }
        if is_past {
            return self.select_past(now, head, &span, request.revision, selection).await;
        }
        selection.add_all(now, &self.rows, span.rows()).await
    }

    async fn select_past(
        &self,
        now: &Snapshot,
        head: Head,
        span: &Span,
        revision: i64,
        selection: &mut Selection<'_>,
    ) -> Result<()> {
        let Some((_, revisions, ts)) = self.transaction_of(now, revision).await? else {
            // Nothing was written yet.
            return Ok(());
        };
        if revisions.last <= revision {
            // The hold may have passed its commit. The rows were the same until the next one.
            let is_oldest = revision == head.compacted;
            let ts = if is_oldest { self.last_moment_of(now, revision).await? } else { ts };
            return selection.add_all(&self.db.at(ts).await?, &self.rows, span.rows()).await;
        }
        let then = self.db.at(ts).await?;
        // If a row is too new, an earlier put of the same transaction counts, or else the row from
        // before the transaction.
        let overwritten = revisions.overwritten.into_iter().map(|it| (it.key, it.record));
        let mut overwritten: HashMap<_, _> =
            overwritten.filter(|(_, record)| record.modified <= revision).collect();
        let earlier = self.db.at(before(ts)).await?;
        let is_later = |it: &Deleted| it.revision > revision && span.contains(&it.key);
        let deleted = revisions.deleted.into_iter().filter(is_later).map(|it| it.key);
        let mut deleted: BTreeSet<Vec<u8>> = deleted.collect();
        let mut scan = then.scan(&self.rows, span.rows());
        while !selection.is_complete() {
            let row = scan.try_next().await?;
            let key = row.as_ref().map(|row| user_key(row.key())).transpose()?;
            while deleted.first().is_some_and(|first| key.as_ref().is_none_or(|key| first < key))
                && let Some(gone) = deleted.pop_first()
            {
                if let Some(record) = self.record(&earlier, &gone).await? {
                    selection.add(|| Ok(gone), || Ok(record))?;
                }
            }
            let (Some(row), Some(key)) = (row, key) else { break };
            let record = match record_of(row.key(), row.value())? {
                record if record.modified <= revision => Some(record),
                _ if overwritten.contains_key(&key) => overwritten.remove(&key),
                _ => self.record(&earlier, &key).await?,
            };
            if let Some(record) = record {
                selection.add(|| Ok(key), || Ok(record))?;
            }
        }
        Ok(())
    }

    /// Returns the row that a key had before a transaction, if that is kept.
    pub(crate) async fn previous(&self, ts: Timestamp, key: &[u8]) -> Result<Option<Record>> {
        let earlier = self.db.at(before(ts)).await?;
        earlier.get(&self.rows, row_key(key)).await?.map(|bytes| read(&bytes)).transpose()
    }
}

/// Checks that a revision exists and is kept. Zero and less stand for the newest one.
pub(crate) fn check_revision(head: Head, revision: i64) -> std::result::Result<(), Status> {
    if revision > head.revision {
        return Err(refusal::IN_THE_FUTURE.into());
    }
    if revision > 0 && revision < head.compacted {
        return Err(refusal::COMPACTED.into());
    }
    Ok(())
}
