//! How many rows are left of a list that is read in pages.
//!
//! An answer with a limit says how many rows there are without it. Only the first page counts them:
//! the next one begins behind its last key, at the same revision, and has as many less. Clients
//! with several addresses ask other servers in between; then only those pages are counted.
//! A page without a revision continues a list only right behind the last one, and only if nothing
//! was written in between.
//!
//! ```text
//!   a..z now, limit 2        a b        5 in all, at revision 9
//!   b\0..z at 9, limit 2       c d      3 are known to be left
//! ```

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::row::Head;

/// Lists of each kind that are remembered.
const LISTS_MAX: usize = 256;

/// Lists whose next page may be asked for: those with pages of one row, and the others. They are
/// apart because the former are mostly look-ups of a first key, and there can be many.
#[derive(Default)]
pub(crate) struct Pages(Mutex<[VecDeque<Rest>; 2]>);

/// What is left of a list.
struct Rest {
    start: Vec<u8>,
    end: Vec<u8>,
    moment: Moment,
    count: i64,
}

/// A history, as in [`Head::replaced`], and a revision in it.
type Moment = (i64, i64);

/// Returns what a request reads; `None` while an import changes rows without a new revision.
fn moment_of(head: Head, request: &RangeRequest) -> Option<Moment> {
    let revision = if request.revision > 0 { request.revision } else { head.revision };
    (!head.is_importing()).then_some((head.replaced, revision))
}

impl Pages {
    /// Returns the nearest key, up to that of a request, from which on its list is counted, and
    /// that count.
    pub(crate) fn count(&self, head: Head, request: &RangeRequest) -> Option<(Vec<u8>, i64)> {
        let moment = moment_of(head, request)?;
        let lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_it = |rest: &&Rest| {
            // Without a revision it may be no page at all, and far behind the last one.
            let follows =
                rest.start == request.key || request.revision > 0 && rest.start < request.key;
            rest.moment == moment && follows && rest.end == request.range_end
        };
        let nearest = lists.iter().flatten().filter(is_it).max_by_key(|rest| &rest.start);
        nearest.map(|rest| (rest.start.clone(), rest.count))
    }

    /// Remembers what is left behind a page.
    pub(crate) fn remember(&self, head: Head, request: &RangeRequest, response: &RangeResponse) {
        let Some(last) = response.kvs.last().filter(|_| response.more) else { return };
        let count = response.count - response.kvs.len() as i64;
        self.remember_rest(head, request, [&last.key[..], b"\0"].concat(), count);
    }

    /// Remembers how many rows of a request there are from a key on.
    pub(crate) fn remember_rest(
        &self,
        head: Head,
        request: &RangeRequest,
        start: Vec<u8>,
        count: i64,
    ) {
        // Only their number is limited, and an end may be as long as a request.
        let is_short = request.range_end.len() <= base::limits::KEY_BYTES_MAX;
        let Some(moment) = moment_of(head, request).filter(|_| is_short) else { return };
        let rest = Rest { start, end: request.range_end.clone(), moment, count };
        let mut lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lists = &mut lists[usize::from(request.limit > 1)];
        if lists.len() == LISTS_MAX {
            lists.pop_front();
        }
        lists.push_back(rest);
    }
}
