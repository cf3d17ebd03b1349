//! How many rows are left of a list that is read in pages.
//!
//! An answer with a limit says how many rows there are without it. Only the first page counts them:
//! the next one begins behind its last key, at the same revision, and has as many less. Clients
//! with several addresses ask other servers in between; then only those pages are counted.
//!
//! ```text
//!   a..z now, limit 2        a b        5 in all, at revision 9
//!   b\0..z at 9, limit 2       c d      3 are known to be left
//! ```

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};

/// Lists that are remembered.
const LISTS_MAX: usize = 256;

/// Lists whose next page may be asked for.
#[derive(Default)]
pub(crate) struct Pages(Mutex<VecDeque<Rest>>);

/// What is left of a list.
struct Rest {
    start: Vec<u8>,
    end: Vec<u8>,
    revision: i64,
    count: i64,
}

impl Pages {
    /// Returns the nearest key, up to that of a request, from which on its list is counted, and
    /// that count.
    pub(crate) fn count(&self, request: &RangeRequest) -> Option<(Vec<u8>, i64)> {
        let lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_it = |rest: &&Rest| {
            rest.revision == request.revision
                && rest.start <= request.key
                && rest.end == request.range_end
        };
        let nearest = lists.iter().filter(is_it).max_by_key(|rest| &rest.start);
        nearest.map(|rest| (rest.start.clone(), rest.count))
    }

    /// Remembers what is left behind a page.
    pub(crate) fn remember(&self, request: &RangeRequest, response: &RangeResponse) {
        let Some(last) = response.kvs.last().filter(|_| response.more) else { return };
        let revision = match (request.revision, &response.header) {
            (0, Some(header)) => header.revision,
            (revision, _) => revision,
        };
        let rest = Rest {
            start: [&last.key[..], b"\0"].concat(),
            end: request.range_end.clone(),
            revision,
            count: response.count - response.kvs.len() as i64,
        };
        let mut lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if lists.len() == LISTS_MAX {
            lists.pop_front();
        }
        lists.push_back(rest);
    }
}
