//! Reads a running etcd, as one of its clients.

mod changes;

use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

use self::changes::Changes;
use super::{Change, ImportError, Imported, Newest, Origin, Result, Target, check_key};
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::{
    AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RangeResponse,
};
use crate::refusal;
use crate::span::Span;
use crate::turn::LOST_LEASE;

/// How long to wait for a connection, and for each answer.
const CONNECT_TIME: Duration = Duration::from_secs(5);
const ANSWER_TIME: Duration = Duration::from_secs(60);

/// Keep-alive probes of TCP, which find a source that has vanished: etcd limits pings.
const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_secs(5);

const NOT_ENDED: &str = "the import has not ended: run it again";

/// The most revisions that a watch is asked for: as many as there are keys, within these bounds.
/// For each 1,000 that it sends, etcd reads all the others again, and keeps writes waiting.
const REPLAYED_MAX: RangeInclusive<i64> = 20_000..=100_000;

/// Rows of the first answer, and bytes that later ones should have.
const ROWS_FIRST: i64 = 200;
const ROWS_MAX: i64 = 10_000;
const ANSWER_BYTES: i64 = 4 << 20;

/// Bytes of an answer with several rows above which fewer are asked for: long rows may follow short
/// ones.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Window of the connection, in bytes. Events wait there while rows are written, and the HTTP/2
/// library ends a connection whose unread short frames, at 256 bytes each, fill half of it. With
/// this much, the smaller window of their stream stops the sender first.
const WINDOW_BYTES: u32 = 64 << 20;

/// Leases that are asked about at once. Writers wait for that in the last step of a move.
const LEASES_AT_ONCE: usize = 64;

/// A running etcd, and how to get in.
#[derive(Debug, Clone, Default)]
pub struct Remote {
    /// Its address, as HOST:PORT.
    pub address: String,
    /// The certificate of its authority, if it has TLS, in PEM.
    pub authority: Option<Vec<u8>>,
    /// The client's own certificate and key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// A user with a password.
    pub user: Option<(String, String)>,
}

/// A connection.
struct Etcd<'r> {
    remote: &'r Remote,
    channel: Channel,
    token: Mutex<Token>,
    has_answered: AtomicBool,
}

type Token = Option<MetadataValue<Ascii>>;

impl Etcd<'_> {
    async fn open(remote: &Remote) -> Result<Etcd<'_>> {
        let about =
            |what: String| ImportError::Source(format!("etcd at {}: {what}", remote.address));
        let scheme = if remote.authority.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{}", remote.address));
        let mut endpoint = endpoint
            .map_err(|error| about(error.to_string()))?
            .connect_timeout(CONNECT_TIME)
            .tcp_keepalive(Some(PROBE_EVERY))
            .tcp_keepalive_interval(Some(PROBE_EVERY))
            .tcp_keepalive_retries(Some(PROBES))
            .initial_connection_window_size(WINDOW_BYTES);
        if let Some(authority) = &remote.authority {
            let mut tls = ClientTlsConfig::new()
                .timeout(CONNECT_TIME)
                .ca_certificate(Certificate::from_pem(authority));
            if let Some((certificate, key)) = &remote.identity {
                tls = tls.identity(Identity::from_pem(certificate, key));
            }
            endpoint = endpoint.tls_config(tls).map_err(|error| {
                about(explain(&error, "check ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY"))
            })?;
        }
        let channel = endpoint.connect().await.map_err(|error| {
            let advice = "is it running, with this address for clients?";
            about(format!("no connection: {}", explain(&error, advice)))
        })?;
        let etcd = Etcd { remote, channel, token: Mutex::default(), has_answered: false.into() };
        *etcd.token.lock().await = etcd.log_in().await?;
        Ok(etcd)
    }

    /// Returns a new token, if there is a user.
    async fn log_in(&self) -> Result<Token> {
        let Some((name, password)) = self.remote.user.clone() else { return Ok(None) };
        let mut client = AuthClient::new(self.channel.clone());
        let asked = client.authenticate(AuthenticateRequest { name, password });
        // As etcdctl does, it goes on without a login if there are no users.
        let no_users = Status::from(refusal::NO_USERS);
        let login = self.wait(unless(asked, |it| it.message() == no_users.message())).await?;
        Ok(login.and_then(|login| login.into_inner().token.try_into().ok()))
    }

    /// Makes a call, and once more with a new token if the old one has ended: an import may take
    /// longer than one lasts.
    async fn ask<M: Clone, A, F>(&self, message: M, call: impl Fn(Request<M>) -> F) -> Result<A>
    where
        F: Future<Output = std::result::Result<A, Status>>,
    {
        let used = self.token.lock().await.clone();
        let asked = call(with_token(message.clone(), used.clone()));
        if let Some(answer) = self.wait(unless(asked, needs_login)).await? {
            return Ok(answer);
        }
        let mut token = self.token.lock().await;
        if *token == used {
            *token = self.log_in().await?;
        }
        let request = with_token(message, token.clone());
        drop(token);
        self.wait(call(request)).await
    }

    fn failed(&self, status: &Status) -> ImportError {
        let (address, what) = (&self.remote.address, status.message());
        // Only a failure of the connection has a cause.
        if let Some(cause) = std::error::Error::source(status) {
            let advice = match (&self.remote.authority, &self.remote.identity) {
                _ if self.has_answered.load(Ordering::Relaxed) => NOT_ENDED,
                (None, _) => "if it has TLS, set ETCDCTL_CACERT",
                (_, None) => "if it asks for a certificate, set ETCDCTL_CERT and ETCDCTL_KEY",
                _ => "see that it runs, and takes the certificate in ETCDCTL_CERT",
            };
            let why = explain(cause, advice);
            return ImportError::Source(format!("etcd at {address}: the connection failed: {why}"));
        }
        let is = |refusal: refusal::Refusal| what == Status::from(refusal).message();
        let advice = match () {
            () if is(refusal::USER_EMPTY) => ": set ETCDCTL_USER and ETCDCTL_PASSWORD",
            () if is(refusal::WRONG_PASSWORD) => ": check ETCDCTL_USER and ETCDCTL_PASSWORD",
            () if is(refusal::DENIED) => ": ETCDCTL_USER has to name a user who may read all keys",
            () => "",
        };
        ImportError::Source(format!("etcd at {address}: {what}{advice}"))
    }

    async fn wait<A>(
        &self,
        asked: impl Future<Output = std::result::Result<A, Status>>,
    ) -> Result<A> {
        let late = || Status::unavailable(format!("no answer for {ANSWER_TIME:?}; {NOT_ENDED}"));
        let answer = timeout(ANSWER_TIME, asked).await.unwrap_or_else(|_| Err(late()));
        self.has_answered.fetch_or(answer.is_ok(), Ordering::Relaxed);
        answer.map_err(|status| self.failed(&status))
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        let call = |request| async move { self.kv().range(request).await };
        Ok(self.ask(request, call).await?.into_inner())
    }

    /// Counts the keys at the newest revision.
    async fn count(&self) -> Result<RangeResponse> {
        self.range(RangeRequest { count_only: true, ..keys_from(vec![0]) }).await
    }

    /// Returns false if a revision is compacted.
    async fn keeps(&self, revision: i64) -> Result<bool> {
        let any = RangeRequest { key: vec![0], revision, ..RangeRequest::default() };
        Ok(self.range_if_kept(any).await?.is_some())
    }

    /// Returns the newest rows from a key on, and adapts the limit of rows to their length.
    async fn page(&self, from: &[u8], limit: &mut i64) -> Result<RangeResponse> {
        let mut began;
        let page = loop {
            began = Instant::now();
            let asked = RangeRequest { limit: *limit, ..keys_from(from.to_vec()) };
            if *limit == 1 {
                break self.range(asked).await?;
            }
            // On a thin link, the same page would be late in each attempt.
            match timeout(ANSWER_TIME / 2, self.range_if_short(asked)).await.unwrap_or(Ok(None))? {
                Some(page) => break page,
                None => *limit = (*limit / 16).max(1),
            }
        };
        let bytes: usize = page.kvs.iter().map(|row| row.key.len() + row.value.len()).sum();
        *limit = next_limit(*limit, bytes, began.elapsed());
        Ok(page)
    }

    /// Returns the number of keys at a revision; `None` if that is compacted.
    async fn count_at(&self, revision: i64) -> Result<Option<i64>> {
        let count = RangeRequest { revision, count_only: true, ..keys_from(vec![0]) };
        Ok(self.range_if_kept(count).await?.map(|all| all.count))
    }

    /// The same for an earlier revision; `None` if that is compacted.
    async fn range_if_kept(&self, request: RangeRequest) -> Result<Option<RangeResponse>> {
        self.range_unless(request, usize::MAX, &[Code::OutOfRange]).await
    }

    /// The same for several rows; `None` if the answer is too long.
    async fn range_if_short(&self, request: RangeRequest) -> Result<Option<RangeResponse>> {
        let too_long = &[Code::OutOfRange, Code::ResourceExhausted];
        self.range_unless(request, ANSWER_BYTES_MAX, too_long).await
    }

    /// The same with a limit for the answer; `None` if it is refused with one of some codes.
    async fn range_unless(
        &self,
        request: RangeRequest,
        bytes_max: usize,
        expected: &[Code],
    ) -> Result<Option<RangeResponse>> {
        let call = |request| async move {
            let mut client = self.kv().max_decoding_message_size(bytes_max);
            unless(client.range(request), |it| expected.contains(&it.code())).await
        };
        Ok(self.ask(request, call).await?.map(tonic::Response::into_inner))
    }

    /// Returns the leases with their lengths in seconds.
    async fn leases(&self) -> Result<BTreeMap<i64, i64>> {
        let client = &LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let list = |request| async move { client.clone().lease_leases(request).await };
        let look = |request| async move { client.clone().lease_time_to_live(request).await };
        let ids = self.ask(LeaseLeasesRequest {}, list).await?.into_inner().leases;
        let mut answers = stream::iter(ids)
            .map(|lease| self.ask(LeaseTimeToLiveRequest { id: lease.id, keys: false }, look))
            .buffer_unordered(LEASES_AT_ONCE);
        let mut leases = BTreeMap::new();
        while let Some(answer) = answers.next().await {
            let found = answer?.into_inner();
            // It may have ended meanwhile.
            if found.ttl >= 0 {
                leases.insert(found.id, found.granted_ttl);
            }
        }
        Ok(leases)
    }
}

/// Returns the limit of rows for the next page, after one of so many bytes that took so long.
fn next_limit(limit: i64, bytes: usize, took: Duration) -> i64 {
    let by_bytes = limit * ANSWER_BYTES / (bytes as i64).max(1);
    let by_time = limit as f64 * (ANSWER_TIME / 6).div_duration_f64(took);
    by_bytes.min(by_time as i64).clamp(1, ROWS_MAX)
}

/// Returns the first cause of an error, with what to do about it, or else with `advice`.
fn explain(error: &(dyn std::error::Error + 'static), advice: &str) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let cause = causes.last().unwrap_or(error).to_string();
    // The TLS library takes fewer certificates than that of etcd.
    let known = [
        ("UnsupportedCertVersion", "make the certificate anew as X.509 version 3"),
        ("CaUsedAsEndEntity", "its certificate has to be signed by an authority, and be none"),
        ("UnknownIssuer", "set ETCDCTL_CACERT to the authority that has signed its certificate"),
    ];
    match known.iter().find(|(name, _)| cause.contains(name)) {
        Some((_, advice)) => format!("{cause}; {advice}, or import the file of a snapshot"),
        None => format!("{cause}; {advice}"),
    }
}

fn with_token<M>(message: M, token: Token) -> Request<M> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    request
}

/// Returns true if a token has expired, or is from before a change of users or roles. etcd 3.4 and
/// later versions have different words for that.
fn needs_login(status: &Status) -> bool {
    let texts =
        ["invalid auth token", "revision in header is old", "revision of auth store is old"];
    texts.iter().any(|text| status.message().ends_with(text))
}

/// Returns `None` instead of a refusal that is expected.
async fn unless<A>(
    asked: impl Future<Output = std::result::Result<A, Status>>,
    is_expected: impl Fn(&Status) -> bool,
) -> std::result::Result<Option<A>, Status> {
    asked
        .await
        .map(Some)
        .or_else(|status| if is_expected(&status) { Ok(None) } else { Err(status) })
}

/// Checks that its keys can be read.
pub(super) async fn check(remote: &Remote) -> Result<()> {
    let etcd = Etcd::open(remote).await?;
    etcd.count().await.map(drop)
}

/// All keys from this one on.
fn keys_from(key: Vec<u8>) -> RangeRequest {
    RangeRequest { key, range_end: vec![0], ..RangeRequest::default() }
}

/// Imports everything, or what has changed since an earlier import.
pub(super) async fn import(
    remote: &Remote,
    target: &mut Target<'_>,
    origin: Option<Origin>,
) -> Result<Imported> {
    let etcd = Etcd::open(remote).await?;
    let first = etcd.count().await?;
    let header = first.header.unwrap_or_default();
    let (cluster, mut revision, mut keys) = (header.cluster_id, header.revision, first.count);
    let is_known = |it: &Origin| it.cluster == cluster && it.revision == target.head.revision;
    let known = origin.clone().filter(is_known);
    // An etcd that starts on an empty directory may have the same id, or another one.
    if let Some(origin) = origin.filter(|_| known.is_some() || target.head.is_importing())
        && keys * 2 < origin.last_keys()
        && (revision < origin.revision
            || etcd.count_at(origin.revision).await?.is_some_and(|keys| keys != origin.last_keys()))
    {
        let (keys_before, revision_before) = (origin.last_keys(), origin.revision);
        return Err(ImportError::SourceLost { keys, revision, keys_before, revision_before });
    }
    target.look(known.is_some()).await?;
    let database = Some(target.store.db.id() as u64);
    if let Some(origin) = known.as_ref().filter(|origin| origin.revision <= revision)
        && is_same_history(&etcd, target, origin).await?
    {
        target.newest.clone_from(&origin.newest);
        target.is_continued = changes_since(&etcd, target, origin, revision).await?;
    }
    if !target.is_continued {
        // Also before the first rows of all: they may soon be the only ones.
        let first = Origin { cluster, revision, keys, newest: Newest::default(), database };
        if known.is_none() {
            // Or clients could write until the head has that revision, and pass for an import.
            target.begin().await?;
        }
        target.break_with(known.unwrap_or(first)).await?;
        // First, for a snapshot of what there is if the source is lost half way.
        let leases = etcd.leases().await?;
        if !leases.is_empty() {
            target.begin().await?;
            target.write_leases(leases, LOST_LEASE).await?;
        }
        target.newest = Newest::default();
        (revision, keys) = all_rows(&etcd, target, revision).await?;
    }
    let newest = target.take_newest().await?;
    let origin = Origin { cluster, revision, keys, newest, database };
    target.end(revision, &etcd.leases().await?, Some(origin)).await
}

/// Returns true if the source has the revision of the last import, and that is what is here.
async fn is_same_history(etcd: &Etcd<'_>, target: &Target<'_>, origin: &Origin) -> Result<bool> {
    let revision = origin.revision;
    if etcd.count_at(revision).await? != Some(origin.keys) || target.count().await? != origin.keys {
        return Ok(false);
    }
    let Some(last_put) = origin.newest.last_revision() else { return Ok(origin.keys == 0) };
    let now = target.store.db.snapshot().await?;
    let here = async |key: &Vec<u8>| -> Result<_> {
        // One that is too long was never imported.
        let row = match check_key(key, 0) {
            Ok(()) => target.store.record(&now, key).await?,
            Err(_) => None,
        };
        Ok(row.map(|row| row.into_key_value(key.clone())))
    };
    for key in origin.newest.keys() {
        let there = RangeRequest { key: key.clone(), revision, ..RangeRequest::default() };
        let Some(there) = etcd.range_if_kept(there).await? else { return Ok(false) };
        if there.kvs != here(key).await?.as_slice() {
            return Ok(false);
        }
    }
    let Some(changes) = changes_between(etcd, last_put, revision, origin.keys).await? else {
        return Ok(false);
    };
    for (key, there) in changes {
        if there != here(&key).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Takes over all rows, and removes those that are not there any more. Returns the revision that
/// they are of, `from` or a later one, and their number.
///
/// One revision may not be kept for so long: Kubernetes compacts every five minutes. So each page
/// is read at the newest, and a watch brings the keys before it to that one.
async fn all_rows(etcd: &Etcd<'_>, target: &mut Target<'_>, from: i64) -> Result<(i64, i64)> {
    let outrun = || {
        let what = "it has compacted changes before the import got them: import again";
        etcd.failed(&Status::aborted(what))
    };
    let mut changes = Changes::after(etcd, from).await?;
    let (mut next, mut limit) = (vec![0], ROWS_FIRST);
    loop {
        let page = etcd.page(&next, &mut limit).await?;
        let mut changed = changes.until(revision_of(&page)).await?.ok_or_else(outrun)?;
        changed.retain(|(key, _)| *key < next);
        let end = match page.kvs.last() {
            Some(last) if page.more => [&last.key[..], b"\0"].concat(),
            _ => vec![0],
        };
        let has: HashSet<&[u8]> = page.kvs.iter().map(|row| &row.key[..]).collect();
        target.keep_only(&Span::new(&next, &end), |key| has.contains(key)).await?;
        next = end;
        changed.extend(page.kvs.into_iter().map(|row| (row.key.clone(), Some(row))));
        target.apply(changed).await?;
        if !page.more {
            break;
        }
    }
    let all = etcd.count().await?;
    target.apply(changes.until(revision_of(&all)).await?.ok_or_else(outrun)?).await?;
    // The watch may lack deletions then, which leaves too many keys.
    if !etcd.keeps(from).await? && target.count().await? != all.count {
        return Err(outrun());
    }
    Ok((revision_of(&all), all.count))
}

fn revision_of(answer: &RangeResponse) -> i64 {
    answer.header.as_ref().map_or(0, |header| header.revision)
}

/// Takes over what has changed since an import; returns false if everything has to be read.
async fn changes_since(
    etcd: &Etcd<'_>,
    target: &mut Target<'_>,
    origin: &Origin,
    to: i64,
) -> Result<bool> {
    if origin.revision == to {
        return Ok(true);
    }
    let Some(changes) = changes_between(etcd, origin.revision, to, origin.keys).await? else {
        return Ok(false);
    };
    // The source may be restored before the next import, and not have these changes then.
    target.break_with(origin.clone()).await?;
    target.apply(changes).await?;
    Ok(true)
}

/// Returns the last change of each key after a revision, up to another; `None` if some may be
/// compacted, or if it is cheaper to read all of so many `keys`.
async fn changes_between(
    etcd: &Etcd<'_>,
    after: i64,
    to: i64,
    keys: i64,
) -> Result<Option<Vec<Change>>> {
    if after == to {
        return Ok(Some(Vec::new()));
    }
    if to - after > keys.clamp(*REPLAYED_MAX.start(), *REPLAYED_MAX.end()) {
        return Ok(None);
    }
    // Also before: the watch would wait in vain for a deletion that is left out.
    if !etcd.keeps(after).await? {
        return Ok(None);
    }
    let changes = Changes::after(etcd, after).await?.until(to).await?;
    Ok(if etcd.keeps(after).await? { changes } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_grow_only_as_far_as_the_link_brings_them_in_time() {
        let next = |ms| next_limit(100, 256 << 10, Duration::from_millis(ms));
        assert_eq!([0, 100, 5000, 20_000].map(next), [1600, 1600, 200, 50]);
    }
}
