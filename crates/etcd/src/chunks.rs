//! `RangeStream`: the answer to a range in chunks, so that no side has all of it in memory.
//!
//! ```text
//!   a..z now           a b c                    the first chunk chooses revision 9
//!   c\0..z at 9              d e f              read when the client has taken the last one
//!   f\0..z at 9                    g  header, count: 7
//! ```
//!
//! Each chunk is a read of its own, and nothing is kept between two. So a client that stops reading
//! holds no old versions, and a compaction past its revision ends its stream, as with etcd.

use futures_util::stream::{self, BoxStream, StreamExt};
use holm_client::Snapshot;
use tonic::Status;

use crate::accounts::Right;
use crate::login::Caller;
use crate::past::check_revision;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use crate::read::{Selection, has_filters, order_of};
use crate::refusal::{self, failed};
use crate::row::Head;
use crate::services::Api;
use crate::span::Span;
use crate::stale::Read;
use crate::store::Store;

/// Bytes after which a chunk ends. With the longest row that a client can put, it stays below the
/// 4 MiB that libraries of gRPC take by default.
const CHUNK_BYTES: usize = if cfg!(test) { 300 } else { 1 << 20 };

/// Rows that the first chunk asks for. The next one asks for about as many as fit, because a scan
/// reads ahead.
const FIRST_ROWS: usize = if cfg!(test) { 2 } else { 256 };

type Answer<T> = Result<T, Status>;

/// What is left of a stream.
struct Rest {
    /// With the next key, the revision of the stream, and what is left of the limit.
    request: RangeRequest,
    /// The newest state when the stream began.
    began: Option<Head>,
    /// Number of rows that were sent, and that the next chunk has at most.
    sent: i64,
    rows: usize,
}

/// Returns the chunks of a range. Only the last one has a header, the count, and `more`. They
/// end with a refusal once the leader is `lost`.
///
/// # Errors
/// For orders and filters, which etcd refuses, too.
pub(crate) fn chunks(
    api: Api,
    caller: Caller,
    request: RangeRequest,
    lost: impl Future<Output = ()> + Send + 'static,
) -> Answer<BoxStream<'static, Answer<RangeStreamResponse>>> {
    if order_of(&request).is_some() {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if has_filters(&request) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    let rest = Rest { request, began: None, sent: 0, rows: FIRST_ROWS };
    let first = (api, caller, Box::pin(lost), Some(rest));
    let chunks = stream::try_unfold(first, async |(api, caller, mut lost, rest)| {
        let Some(rest) = rest else { return Ok(None) };
        let (mut chunk, rest) = tokio::select! {
            next = api.next_chunk(&caller, rest) => next?,
            () = &mut lost => return Err(refusal::NO_LEADER.into()),
        };
        chunk.header = chunk.header.map(|header| api.header(header.revision));
        Ok(Some((RangeStreamResponse { range_response: Some(chunk) }, (api, caller, lost, rest))))
    });
    Ok(chunks.boxed())
}

impl Api {
    async fn next_chunk(&self, caller: &Caller, rest: Rest) -> Answer<<Rest as Read>::Response> {
        let request = &rest.request;
        if request.count_only || request.range_end.is_empty() {
            return Ok((self.read(caller, request).await?, None));
        }
        if request.serializable {
            return self.read_any(caller, &rest).await;
        }
        let now = self.store.db.snapshot().await.map_err(|error| failed(&error))?;
        rest.read_in(&self.store, &now, caller).await
    }
}

impl Read for Rest {
    /// The next chunk, and what is left unless that is the last one.
    type Response = (RangeResponse, Option<Rest>);

    async fn read_in(
        &self,
        store: &Store,
        state: &Snapshot,
        caller: &Caller,
    ) -> Answer<Self::Response> {
        let mut request = self.request.clone();
        let keys = [(Right::Read, Span::new(&request.key, &request.range_end))];
        let head = store.admit_in(state, caller, &keys).await?;
        let began = self.began.unwrap_or(head);
        if (began.replaced, began.is_importing()) != (head.replaced, head.is_importing()) {
            // The revision may have other rows now.
            return Err(refusal::COMPACTED.into());
        }
        if head.revision < began.revision && head.revision < request.revision {
            // A serializable stream has come to a copy that is behind.
            return Err(refusal::NO_LEADER.into());
        }
        check_revision(head, request.revision)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let rows = limit.map_or(self.rows, |limit| limit.min(self.rows));
        let mut selection = Selection::chunk(&request, rows, CHUNK_BYTES);
        store.select(state, head, &request, &mut selection).await.map_err(|it| failed(&it))?;
        let is_full = selection.is_complete();
        let chunk = selection.answer(began.revision);
        let (rows, sent) = (chunk.kvs.len(), self.sent + chunk.kvs.len() as i64);
        if let Some(last) = chunk.kvs.last() {
            request.key = [&last.key[..], b"\0"].concat();
        }
        if !is_full || Span::new(&request.key, &request.range_end).is_empty() {
            return Ok((RangeResponse { count: sent, ..chunk }, None));
        }
        if limit == Some(rows) {
            let left = store.count_rest(state, head, &request).await.map_err(|it| failed(&it))?;
            return Ok((RangeResponse { count: sent + left, more: left > 0, ..chunk }, None));
        }
        request.revision = if request.revision > 0 { request.revision } else { began.revision };
        request.limit = limit.map_or(0, |limit| (limit - rows) as i64);
        let rows = if rows == self.rows { 2 * rows } else { rows + 1 };
        let rest = Rest { request, began: Some(began), sent, rows };
        Ok((RangeResponse { kvs: chunk.kvs, ..RangeResponse::default() }, Some(rest)))
    }
}

#[cfg(test)]
mod tests {
    use env::SeededRandom;
    use holm_client::Database;
    use prost::Message;
    use tonic::{Code, Request};

    use super::*;
    use crate::proto::etcdserverpb::auth_server::Auth;
    use crate::proto::etcdserverpb::kv_server::Kv;
    use crate::proto::etcdserverpb::{
        AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest, DeleteRangeRequest,
        PutRequest,
    };
    use crate::services::tests::open;
    use crate::store::{HEAD, write};

    fn key(number: u64) -> Vec<u8> {
        format!("k{number:02}").into()
    }

    fn all() -> RangeRequest {
        RangeRequest { key: key(0), range_end: vec![0], ..RangeRequest::default() }
    }

    /// Makes some changes at once, so that they share a transaction. Returns the newest revision.
    async fn change(api: &Api, random: &mut SeededRandom) -> i64 {
        let changes = (0..5).map(|_| (key(random.below(40)), random.below(400) as usize));
        let changes = changes.map(async |(key, len)| match len {
            0..60 => {
                let delete = DeleteRangeRequest { key, ..Default::default() };
                api.delete_range(Request::new(delete)).await.map(drop)
            }
            _ => {
                let put = PutRequest { key, value: vec![7; len - 60], ..Default::default() };
                api.put(Request::new(put)).await.map(drop)
            }
        });
        futures_util::future::try_join_all(changes).await.unwrap();
        api.head().await.unwrap().revision
    }

    async fn filled(directory: &tempfile::TempDir) -> (Api, SeededRandom) {
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let (api, mut random) = (open(db, 1).await, SeededRandom::new(1));
        for _ in 0..12 {
            change(&api, &mut random).await;
        }
        (api, random)
    }

    #[tokio::test]
    async fn the_chunks_add_up_to_the_range_whatever_is_written_between_them() {
        let directory = tempfile::tempdir().unwrap();
        let (api, mut random) = filled(&directory).await;
        let mut most = 0;
        for _ in 0..150 {
            let newest = change(&api, &mut random).await;
            let range_end = [vec![], vec![0], vec![0], key(random.below(45)), key(40)];
            let request = RangeRequest {
                key: key(random.below(25)),
                range_end: range_end[random.below(5) as usize].clone(),
                limit: if random.chance(500) { random.below(30) as i64 - 2 } else { 0 },
                revision: if random.chance(500) { newest - random.below(30) as i64 } else { 0 },
                keys_only: random.chance(200),
                count_only: random.chance(100),
                serializable: random.chance(200),
                ..RangeRequest::default()
            };
            let whole = api.range(Request::new(request.clone())).await.unwrap().into_inner();
            let stream = api.range_stream(Request::new(request.clone())).await.unwrap();
            let (mut stream, mut merged, mut count) =
                (stream.into_inner(), RangeResponse::default(), 0);
            while let Some(chunk) = stream.next().await {
                assert_eq!((merged.header, merged.count, merged.more), (None, 0, false));
                let chunk = chunk.unwrap().range_response.unwrap().encode_to_vec();
                assert!(chunk.len() < CHUNK_BYTES + 450, "one row more at most: {}", chunk.len());
                merged.merge(&chunk[..]).unwrap();
                count += 1;
                if random.chance(200) {
                    change(&api, &mut random).await;
                }
            }
            assert_eq!(merged, whole, "{request:?}");
            most = most.max(count);
        }
        assert!(most > 10, "{most}");
    }

    #[tokio::test]
    async fn a_compaction_past_its_revision_ends_a_stream() {
        let directory = tempfile::tempdir().unwrap();
        let (api, mut random) = filled(&directory).await;
        let mut stream = api.range_stream(Request::new(all())).await.unwrap().into_inner();
        stream.next().await.unwrap().unwrap();
        let revision = change(&api, &mut random).await;
        api.compact(Request::new(CompactionRequest { revision, physical: false })).await.unwrap();
        let ended = stream.next().await.unwrap().unwrap_err();
        assert_eq!(ended.message(), Status::from(refusal::COMPACTED).message());
        assert!(stream.next().await.is_none());
    }

    #[tokio::test]
    async fn each_chunk_needs_the_right_to_read() {
        let directory = tempfile::tempdir().unwrap();
        let (api, _) = filled(&directory).await;
        let mut stream = api.range_stream(Request::new(all())).await.unwrap().into_inner();
        stream.next().await.unwrap().unwrap();
        let root = || "root".to_string();
        let user = AuthUserAddRequest { name: root(), password: root(), ..Default::default() };
        api.user_add(Request::new(user)).await.unwrap();
        let role = AuthUserGrantRoleRequest { user: root(), role: root() };
        api.user_grant_role(Request::new(role)).await.unwrap();
        api.auth_enable(Request::new(Default::default())).await.unwrap();
        let refused = api.range(Request::new(all())).await.unwrap_err();
        assert_eq!(stream.next().await.unwrap().unwrap_err().message(), refused.message());
    }

    /// The import changes rows under the revision of the stream.
    #[tokio::test]
    async fn an_import_that_begins_ends_a_stream() {
        let directory = tempfile::tempdir().unwrap();
        let (api, _) = filled(&directory).await;
        let mut stream = api.range_stream(Request::new(all())).await.unwrap().into_inner();
        stream.next().await.unwrap().unwrap();
        let head = api.head().await.unwrap();
        let head = write(&Head { importing: head.revision, ..head }).unwrap();
        api.store.db.put(&api.store.revisions, typed::encode(&HEAD), head).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap_err().code(), Code::OutOfRange);
    }

    /// The next one would be for an empty range, which counts as a key outside a user's rights.
    #[tokio::test]
    async fn a_full_chunk_with_the_last_possible_key_is_the_last_one() {
        let directory = tempfile::tempdir().unwrap();
        let (api, _) = filled(&directory).await;
        let put = PutRequest { key: "a".into(), value: vec![7; CHUNK_BYTES], ..Default::default() };
        api.put(Request::new(put)).await.unwrap();
        let one = RangeRequest { key: "a".into(), range_end: "a\0".into(), ..all() };
        let stream = api.range_stream(Request::new(one)).await.unwrap().into_inner();
        assert_eq!(stream.count().await, 1);
    }

    /// Its client has named no revision that could be called one of the future.
    #[tokio::test]
    async fn an_older_copy_does_not_go_on_with_a_stream() {
        let directory = tempfile::tempdir().unwrap();
        let (api, mut random) = filled(&directory).await;
        let (older, caller) =
            (api.store.db.snapshot().await.unwrap(), Caller::of(&Request::new(())));
        change(&api, &mut random).await;
        let first = Rest { request: all(), began: None, sent: 0, rows: FIRST_ROWS };
        let (_, rest) = api.next_chunk(&caller, first).await.unwrap();
        let refusal = rest.unwrap().read_in(&api.store, &older, &caller).await.err().unwrap();
        assert_eq!(refusal.code(), Code::Unavailable);
    }

    #[tokio::test]
    async fn orders_and_filters_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (api, _) = filled(&directory).await;
        let refusal = async |request| {
            let status = api.range_stream(Request::new(request)).await.err();
            status.map(|it| (it.code(), it.message().rsplit(' ').next().unwrap().to_string()))
        };
        let unimplemented = |what: &str| Some((Code::Unimplemented, what.to_string()));
        assert_eq!(refusal(RangeRequest { sort_order: 1, ..all() }).await, None);
        assert_eq!(refusal(RangeRequest { sort_order: 2, ..all() }).await, unimplemented("orders"));
        assert_eq!(
            refusal(RangeRequest { sort_target: 1, ..all() }).await,
            unimplemented("orders")
        );
        let filtered = RangeRequest { max_create_revision: 3, ..all() };
        assert_eq!(refusal(filtered).await, unimplemented("filters"));
        let without_key = refusal(RangeRequest { key: Vec::new(), ..all() }).await;
        assert_eq!(without_key, Some((Code::InvalidArgument, "provided".into())));
    }
}
