//! Ranges in a transaction that writes. They hold up all writes, so they read only the values that
//! their answers need.

use base::range::successor;

use super::{Done, Turn, header};
use crate::access::{Access, Place, Values};
use crate::past::check_revision;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;
use crate::read::{Selection, user_key};
use crate::row::Record;
use crate::span::Span;

/// Most rows of an answer whose values are not read as a range.
const READ_ONE_BY_ONE_MAX: usize = 16;

impl<A: Access> Turn<'_, A> {
    pub(super) async fn range(&mut self, request: &RangeRequest) -> Done<RangeResponse> {
        check_revision(self.head, request.revision)?;
        // What this request itself has written is newer than every revision there is.
        let is_past = request.revision < self.head.revision || !self.changing.is_empty();
        if request.revision > 0 && is_past {
            let now = self.store.db.snapshot().await?;
            let head = self.store.head(&now).await?;
            let mut response = self.store.range(&now, head, request).await?;
            response.header = Some(header(self.revision_then()));
            return Ok(response);
        }
        let mut selection = Selection::new(request);
        let span = Span::new(&request.key, &request.range_end);
        if let Some(count) =
            selection.first_rows().filter(|_| !span.is_single() && !span.is_empty())
        {
            let keys = self.rows.scan((Place::Rows, span.rows(), Values::OnlyKeys)).await?;
            selection.known = Some(keys.len() as i64);
            let first = keys.iter().take(count).map(|(key, _)| user_key(key));
            let first = first.collect::<Result<_, _>>()?;
            let values = Values::needed_if(selection.needs_values());
            for (key, record) in self.records_of(first, values).await? {
                selection.add(|| Ok(key), || Ok(record))?;
            }
            return Ok(selection.answer(self.revision_then()));
        }
        let needs_some = selection.needs_some_values() && !span.is_single();
        let values = Values::needed_if(selection.needs_values() && !needs_some);
        for (key, record) in self.records(&span, values).await? {
            selection.add(|| Ok(key), || Ok(record))?;
        }
        let mut answer = selection.answer(self.revision_then());
        if needs_some {
            self.add_values(&mut answer.kvs).await?;
        }
        Ok(answer)
    }

    /// Returns the rows of sorted keys; of many, also those between them.
    async fn records_of(
        &mut self,
        keys: Vec<Vec<u8>>,
        values: Values,
    ) -> Done<Vec<(Vec<u8>, Record)>> {
        if keys.len() > READ_ONE_BY_ONE_MAX {
            let span = Span::new(&keys[0], &successor(&keys[keys.len() - 1]));
            return self.records(&span, values).await;
        }
        let mut found = Vec::new();
        for key in keys {
            found.extend(self.record(&key).await?.map(|record| (key, record)));
        }
        Ok(found)
    }

    /// Reads the values of rows that were chosen without them.
    async fn add_values(&mut self, rows: &mut [KeyValue]) -> Done<()> {
        let mut rows = Vec::from_iter(rows);
        rows.sort_by(|a, b| a.key.cmp(&b.key));
        let keys = rows.iter().map(|row| row.key.clone()).collect();
        for (key, record) in self.records_of(keys, Values::Needed).await? {
            if let Ok(at) = rows.binary_search_by(|row| row.key.cmp(&key)) {
                rows[at].value = record.value;
            }
        }
        Ok(())
    }
}
