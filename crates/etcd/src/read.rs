//! Ranges: which rows an answer has, and in which order.

use std::cmp::Ordering;

use holm_client::{Result, Scan};

use crate::pages::Pages;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use crate::proto::mvccpb::KeyValue;
use crate::row::Record;
use crate::store::read;

/// Gathers the rows of an answer.
pub(crate) struct Selection<'r> {
    request: &'r RangeRequest,
    rows: Vec<KeyValue>,
    count: i64,
    /// How many rows are looked at; the rest is only counted.
    most: usize,
    /// How many there are, if that is known.
    known: Option<i64>,
    /// Whether the rows come as they are wanted.
    pub(crate) is_plain: bool,
}

impl<'r> Selection<'r> {
    pub(crate) fn new(request: &'r RangeRequest) -> Selection<'r> {
        // As etcd does: only an order makes it look at more rows than the limit.
        let is_plain = request.sort_order == i32::from(SortOrder::None)
            && request.min_mod_revision == 0
            && request.max_mod_revision == 0
            && request.min_create_revision == 0
            && request.max_create_revision == 0;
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
            known: None,
            is_plain: is_plain && request.sort_target == 0,
        }
    }

    /// Uses what is known of a list that is read in pages.
    pub(crate) fn continue_list(&mut self, pages: &Pages) {
        if self.is_plain && self.request.revision > 0 && self.most < usize::MAX {
            self.known = pages.count(self.request);
        }
    }

    /// Adds the next row; `record` is only called if it is needed.
    pub(crate) fn add(
        &mut self,
        key: impl FnOnce() -> Result<Vec<u8>>,
        record: impl FnOnce() -> Result<Record>,
    ) -> Result<()> {
        self.count += 1;
        if self.rows.len() < self.most {
            self.rows.push(record()?.into_key_value(key()?));
        }
        Ok(())
    }

    /// Returns true if further rows do not change the answer.
    pub(crate) fn is_complete(&self) -> bool {
        self.known.is_some() && self.rows.len() >= self.most
    }

    /// Adds the rows of a scan.
    pub(crate) async fn add_all(&mut self, rows: Scan<'_>) -> Result<()> {
        let mut rows = match self.known {
            Some(_) => rows.limit(self.most),
            None => rows,
        };
        while let Some(row) = rows.try_next().await? {
            self.add(|| user_key(row.key()), || read(row.value()))?;
        }
        Ok(())
    }

    /// Returns the answer at a revision.
    pub(crate) fn answer(mut self, revision: i64) -> RangeResponse {
        let request = self.request;
        let is_within = |number: i64, min: i64, max: i64| {
            (min == 0 || number >= min) && (max == 0 || number <= max)
        };
        self.rows.retain(|row| {
            is_within(row.mod_revision, request.min_mod_revision, request.max_mod_revision)
                && is_within(
                    row.create_revision,
                    request.min_create_revision,
                    request.max_create_revision,
                )
        });
        if let Some((target, order)) = order_of(request) {
            self.rows.sort_by(|a, b| match order {
                SortOrder::Descend => compare(target, b, a),
                _ => compare(target, a, b),
            });
        }
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let more = limit > 0 && self.rows.len() > limit;
        if more {
            self.rows.truncate(limit);
        }
        if request.keys_only {
            self.rows.iter_mut().for_each(|row| row.value.clear());
        }
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let count = self.known.unwrap_or(self.count);
        RangeResponse { header, kvs: self.rows, more, count }
    }
}

/// Returns how the rows are to be sorted; `None` if they come as they are wanted.
fn order_of(request: &RangeRequest) -> Option<(SortTarget, SortOrder)> {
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
    typed::decode::<Vec<u8>>(row_key).map_err(|error| {
        holm_client::Error::Invalid(format!("a key that this API has not written: {error}"))
    })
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
                Ok(Record { value, create, modified, order: 0, version, lease: 0 })
            };
            selection.add(|| Ok(key.into()), record).unwrap();
        }
        let answer = selection.answer(9);
        let keys = answer.kvs.iter().map(|row| String::from_utf8_lossy(&row.key).to_string());
        (keys.collect(), answer.more, answer.count)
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
