//! Ranges: which rows an answer has, and in which order.

use std::cmp::Ordering;

use base::range::successor;
use holm_client::{KeyRange, Keyspace, Result, Snapshot};

use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use crate::proto::mvccpb::KeyValue;
use crate::refusal::foreign;
use crate::row::Record;

/// Bytes of a row in a message beside its key and its value, at most.
const ROW_BYTES: usize = 56;

/// Gathers the rows of an answer.
pub(crate) struct Selection<'r> {
    request: &'r RangeRequest,
    rows: Vec<KeyValue>,
    count: i64,
    /// How many rows are looked at; the rest is only counted.
    most: usize,
    /// Bytes of rows after which no more are looked at.
    room: usize,
    /// How many there are, if that is known.
    pub(crate) known: Option<i64>,
    /// Whether the rows come as they are wanted.
    pub(crate) is_plain: bool,
}

impl<'r> Selection<'r> {
    pub(crate) fn new(request: &'r RangeRequest) -> Selection<'r> {
        // As etcd does: only an order makes it look at more rows than the limit.
        let is_plain = (request.sort_order == i32::from(SortOrder::None)
            || order_of(request).is_none())
            && !has_filters(request);
        let most = match usize::try_from(request.limit) {
            _ if request.count_only => 0,
            // One more, to know that there are more.
            Ok(limit) if is_plain && limit > 0 => limit.saturating_add(1),
            _ => usize::MAX,
        };
        Selection {
            request,
            rows: Vec::new(),
            count: 0,
            most,
            room: usize::MAX,
            known: None,
            is_plain: is_plain && request.sort_target == 0,
        }
    }

    /// Returns a selection of the first rows of a range without order and filters, up to a number
    /// and a size. It does not count the others.
    pub(crate) fn chunk(request: &'r RangeRequest, rows: usize, bytes: usize) -> Selection<'r> {
        Selection { most: rows, room: bytes, known: Some(0), ..Selection::new(request) }
    }

    /// Returns how many rows it looks at, if it takes the first ones and only counts the rest.
    pub(crate) fn first_rows(&self) -> Option<usize> {
        (self.is_plain && self.most < usize::MAX).then_some(self.most)
    }

    /// Adds the next row; `record` is only called if it is needed.
    pub(crate) fn add(
        &mut self,
        key: impl FnOnce() -> Result<Vec<u8>>,
        record: impl FnOnce() -> Result<Record>,
    ) -> Result<()> {
        self.count += 1;
        if self.rows.len() >= self.most {
            return Ok(());
        }
        let mut record = record()?;
        if !self.is_within_filters(&record) {
            return Ok(());
        }
        if !self.needs_values() {
            record.value = Vec::new();
        }
        let row = record.into_key_value(key()?);
        self.room = self.room.saturating_sub(row.key.len() + row.value.len() + ROW_BYTES);
        self.rows.push(row);
        if self.room == 0 {
            self.most = self.rows.len();
        }
        // So the memory follows the answer, and not the range. One more says that there are more.
        if let Some(limit) = self.limit()
            && self.rows.len() / 2 > limit
        {
            self.sort();
            self.rows.truncate(limit + 1);
        }
        Ok(())
    }

    /// Returns true if the answer has values, or depends on them.
    pub(crate) fn needs_values(&self) -> bool {
        let RangeRequest { count_only, keys_only, sort_target, .. } = *self.request;
        !count_only && (!keys_only || sort_target == i32::from(SortTarget::Value))
    }

    /// Returns true if the answer has the values of some rows, which are chosen without those.
    pub(crate) fn needs_some_values(&self) -> bool {
        self.needs_values()
            && self.limit().is_some()
            && self.request.sort_target != i32::from(SortTarget::Value)
    }

    fn is_within_filters(&self, row: &Record) -> bool {
        let request = self.request;
        let is_within = |number: i64, min: i64, max: i64| {
            (min == 0 || number >= min) && (max == 0 || number <= max)
        };
        is_within(row.modified, request.min_mod_revision, request.max_mod_revision)
            && is_within(row.create, request.min_create_revision, request.max_create_revision)
    }

    fn limit(&self) -> Option<usize> {
        usize::try_from(self.request.limit).ok().filter(|limit| *limit > 0)
    }

    /// Puts the rows in the order of the answer; equal ones stay in the order of their keys.
    fn sort(&mut self) {
        if let Some((target, order)) = order_of(self.request) {
            self.rows.sort_by(|a, b| match order {
                SortOrder::Descend => compare(target, b, a),
                _ => compare(target, a, b),
            });
        }
    }

    /// Returns true if further rows do not change the answer.
    pub(crate) fn is_complete(&self) -> bool {
        self.known.is_some() && self.rows.len() >= self.most
    }

    /// Adds the rows of a range. Those that are only counted come without their values.
    pub(crate) async fn add_all(
        &mut self,
        at: &Snapshot,
        keyspace: &Keyspace,
        mut range: KeyRange,
    ) -> Result<()> {
        let (mut rows, mut last) = (at.scan(keyspace, range.clone()).limit(self.most), None);
        while !self.is_complete()
            && let Some(row) = rows.try_next().await?
        {
            self.add(|| user_key(row.key()), || record_of(row.key(), row.value()))?;
            last = Some(row);
        }
        if self.known.is_some() || self.rows.len() < self.most {
            return Ok(());
        }
        range.start = last.map_or(range.start, |last| successor(last.key()));
        let mut rest = at.scan(keyspace, range).keys_only();
        while rest.try_next().await?.is_some() {
            self.count += 1;
        }
        Ok(())
    }

    /// Returns the answer at a revision.
    pub(crate) fn answer(mut self, revision: i64) -> RangeResponse {
        self.sort();
        let limit = self.limit().unwrap_or(usize::MAX);
        let more = self.rows.len() > limit;
        self.rows.truncate(limit);
        if self.request.keys_only {
            self.rows.iter_mut().for_each(|row| row.value.clear());
        }
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let count = self.known.unwrap_or(self.count);
        RangeResponse { header, kvs: self.rows, more, count }
    }
}

/// Returns true if a request leaves rows out by their revisions.
pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    let RangeRequest { min_mod_revision, max_mod_revision, .. } = *request;
    let RangeRequest { min_create_revision, max_create_revision, .. } = *request;
    [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4]
}

/// Returns how the rows are to be sorted; `None` if they come as they are wanted.
pub(crate) fn order_of(request: &RangeRequest) -> Option<(SortTarget, SortOrder)> {
    let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
    match SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None) {
        SortOrder::None if target != SortTarget::Key => Some((target, SortOrder::Ascend)),
        SortOrder::None => None,
        SortOrder::Ascend if target == SortTarget::Key => None,
        order => Some((target, order)),
    }
}

fn compare(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

/// Returns the key of a row as the user has written it.
pub(crate) fn user_key(row_key: &[u8]) -> Result<Vec<u8>> {
    typed::decode::<Vec<u8>>(row_key).map_err(|error| foreign_row(row_key, &error))
}

/// Returns the value of a row.
pub(crate) fn record_of(row_key: &[u8], value: &[u8]) -> Result<Record> {
    typed::value::decode(value).map_err(|error| foreign_row(row_key, &error))
}

fn foreign_row(row_key: &[u8], error: &typed::TypeError) -> holm_client::Error {
    let key = base::text::escape_short(row_key, 80);
    foreign(&format!(
        "delete the key {key} in Holm's keyspace etcd; earlier revisions keep it until they are \
         compacted ({error})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(request: &RangeRequest) -> (String, bool, i64) {
        let rows = [("a", 5, 9), ("b", 6, 6), ("c", 7, 8), ("d", 8, 7)];
        let mut selection = Selection::new(request);
        for (number, (key, create, modified)) in rows.into_iter().enumerate() {
            let record = || {
                let (value, version) = (vec![9 - number as u8], 1);
                Ok(Record { value, create, modified, version, ..Record::default() })
            };
            selection.add(|| Ok(key.into()), record).unwrap();
        }
        let answer = selection.answer(9);
        let keys = answer.kvs.iter().map(|row| String::from_utf8_lossy(&row.key).to_string());
        (keys.collect(), answer.more, answer.count)
    }

    #[test]
    fn no_more_is_held_than_about_the_answer() {
        let fill = |request: &RangeRequest| {
            let (mut selection, mut most) = (Selection::new(request), 0);
            for number in 0..200 {
                let (value, version) = (vec![7; 100], number % 50);
                let record = Record { value, create: 1, modified: 1, version, ..Record::default() };
                selection.add(|| Ok(vec![number as u8]), || Ok(record)).unwrap();
                most = most.max(selection.rows.iter().map(|row| row.value.capacity()).sum());
            }
            let answer = selection.answer(1);
            (most, answer.kvs.iter().map(|row| row.key[0]).take(5).collect::<Vec<_>>(), answer.more)
        };
        let keys = RangeRequest { keys_only: true, ..RangeRequest::default() };
        assert_eq!(fill(&keys), (0, vec![0, 1, 2, 3, 4], false));
        let sorted = |sort_target: SortTarget, sort_order: SortOrder| RangeRequest {
            limit: 5,
            sort_target: sort_target.into(),
            sort_order: sort_order.into(),
            ..RangeRequest::default()
        };
        let first = sorted(SortTarget::Key, SortOrder::Ascend);
        assert_eq!(fill(&first), (600, vec![0, 1, 2, 3, 4], true));
        let most_written = sorted(SortTarget::Version, SortOrder::Descend);
        assert_eq!(fill(&most_written), (1100, vec![49, 99, 149, 199, 48], true));
    }

    #[test]
    fn limits_count_what_filters_and_orders_leave() {
        let request = RangeRequest::default();
        let all = select(&request);
        assert_eq!(all, ("abcd".into(), false, 4));
        let two = RangeRequest { limit: 2, ..request.clone() };
        assert_eq!(select(&two), ("ab".into(), true, 4));
        let exact = RangeRequest { limit: 4, ..request.clone() };
        assert_eq!(select(&exact), ("abcd".into(), false, 4));
        let newest = RangeRequest { sort_target: 3, sort_order: 2, limit: 2, ..request.clone() };
        assert_eq!(select(&newest), ("ac".into(), true, 4));
        let by_value = RangeRequest { sort_target: 4, ..request.clone() };
        assert_eq!(select(&by_value), ("dcba".into(), false, 4));
        let late = RangeRequest { min_mod_revision: 8, limit: 1, ..request.clone() };
        assert_eq!(select(&late), ("a".into(), true, 4));
        let count = RangeRequest { count_only: true, ..request };
        assert_eq!(select(&count), (String::new(), false, 4));
    }
}
