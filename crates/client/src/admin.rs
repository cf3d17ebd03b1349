//! Remote administration of a server.

mod doubt;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::Timestamp;
use bytes::Bytes;
use protocol::error::kind_of;
use protocol::v1::admin_client::AdminClient;
use protocol::v1::change_user_request::Change;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::{
    self, Grant, MembersResponse as ClusterStatus, ResolvedDeadlock, RunningTransaction, Shard,
    StatusResponse as ServerStatus, User,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};
use types::{Checkpoint, Error, Result, Verified};

use self::doubt::Doubt;
use crate::options::{CONNECT_TIMEOUT, Options};
use crate::remote::connector::Connector;
use crate::remote::failure::{Meaning, meaning};
use crate::remote::http::Checked;
use crate::remote::nodes::channel;
use crate::remote::socket::foreign_at;
use crate::url::{self, Place};

/// How long to wait whether a server responds before the next address is tried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// For how long a call is repeated while the leadership changes, and the pause between attempts.
const LEADER_TIME: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(50);

/// A connection that breaks later than this was silent, and a look at its port would wait again.
const HANG_UP_TIME: Duration = Duration::from_secs(5);

/// Administers one server: the first that a URL names, or the next one that responds. Calls that
/// need the leader of a cluster go on to a node that knows it.
///
/// Calls have no time limit, because checking every byte of a large database may take hours. If the
/// server disappears or hangs meanwhile, the call fails with `Unreachable` within ten seconds.
/// While the leader changes, calls are repeated for up to ten seconds, as far as that is safe.
///
/// ```no_run
/// # async fn look() -> holm_client::Result<()> {
/// let admin = holm_client::Admin::new("holm://db.example")?;
/// let status = admin.status().await?;
/// println!("{} commits, wrong: {:?}", status.commits_total, status.problems);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Admin {
    servers: Arc<[Server]>,
    /// The index of the server that responded last.
    in_use: Arc<AtomicUsize>,
}

#[derive(Clone)]
struct Server {
    address: String,
    connection: Checked,
    is_encrypted: bool,
}

impl Admin {
    /// Takes the URL of a server. The connection is opened with the first call. Call this on the
    /// runtime that will use it.
    ///
    /// # Errors
    /// `Invalid` if the text is not the URL of a server.
    pub fn new(url: &str) -> Result<Admin> {
        Admin::with(url, &Options::new())
    }

    /// As [`Admin::new`], with options, of which only the certificates and the user are used.
    ///
    /// # Errors
    /// As [`Admin::new`].
    pub fn with(url: &str, options: &Options) -> Result<Admin> {
        let addresses = match url::parse(url)? {
            Place::Servers(addresses) => addresses,
            Place::Directory(_) => {
                return Err(Error::Invalid(format!(
                    "{url:?} is a directory: holm://HOST:PORT is a server to look after"
                )));
            }
        };
        let certs = options.certs.as_deref();
        let servers = addresses.into_iter().map(|address| {
            let (timeout, is_known) = (CONNECT_TIMEOUT, Arc::default());
            let connector = Connector { address: address.clone(), timeout, is_known };
            let channel = channel(connector, certs, |endpoint| endpoint)?;
            let connection = Checked::new(channel, options);
            Ok(Server { address, connection, is_encrypted: certs.is_some() })
        });
        Ok(Admin { servers: servers.collect::<Result<_>>()?, in_use: Arc::default() })
    }

    /// Returns the server's address, `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.in_use().address
    }

    /// Returns an `Admin` for the server that has responded last, which goes on to no other.
    #[must_use]
    pub fn only_this_server(&self) -> Admin {
        self.in_use().alone()
    }

    fn in_use(&self) -> &Server {
        &self.servers[self.in_use.load(Ordering::Relaxed)]
    }

    /// Returns a connection for one call. With several addresses it leads to the first server where
    /// what is `wanted` is found, or else to the first that responds.
    async fn connection(&self, wanted: Found) -> Checked {
        let first = self.in_use.load(Ordering::Relaxed);
        if self.servers.len() > 1 {
            let mut best = (first, Found::Nothing);
            for index in (first..self.servers.len()).chain(0..first) {
                let found = self.servers[index].probe().await;
                if found > best.1 {
                    best = (index, found);
                }
                if found >= wanted {
                    break;
                }
            }
            self.in_use.store(best.0, Ordering::Relaxed);
        }
        self.in_use().connection.clone()
    }

    async fn server(&self) -> AdminClient<Checked> {
        AdminClient::new(self.connection(Found::Leader).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    /// For calls about the server itself.
    async fn any_server(&self) -> AdminClient<Checked> {
        AdminClient::new(self.connection(Found::Server).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    async fn node(&self) -> ClusterClient<Checked> {
        ClusterClient::new(self.connection(Found::Leader).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    /// For a recovery, which needs no leader.
    async fn any_node(&self) -> ClusterClient<Checked> {
        ClusterClient::new(self.connection(Found::Server).await)
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX)
    }

    /// Returns the server's state and metrics.
    ///
    /// # Errors
    /// Network errors.
    pub async fn status(&self) -> Result<ServerStatus> {
        let call = || async { self.any_server().await.status(v1::StatusRequest {}).await };
        // A cluster without a majority is to be reported soon.
        self.ask(call, |failure, passed| is_elsewhere(failure) && passed < PROBE_TIMEOUT).await
    }

    /// Writes all committed data to tables now.
    ///
    /// # Errors
    /// Disk errors of the server; network errors.
    pub async fn flush(&self) -> Result<()> {
        self.answer(|| async { self.server().await.flush(v1::FlushRequest {}).await })
            .await
            .map(|_| ())
    }

    /// Compacts everything that is older than the retention.
    ///
    /// # Errors
    /// Disk errors of the server; network errors.
    pub async fn compact(&self) -> Result<()> {
        self.answer(|| async { self.server().await.compact(v1::CompactRequest {}).await })
            .await
            .map(|_| ())
    }

    /// Reads all files of the server's database and checks them.
    ///
    /// # Errors
    /// `Damaged` for the first corruption found; network errors.
    pub async fn verify(&self) -> Result<Verified> {
        let found = self
            .answer(|| async { self.any_server().await.verify(v1::VerifyRequest {}).await })
            .await?;
        Ok(Verified {
            tables: found.tables,
            versions: found.versions,
            table_bytes: found.bytes,
            value_files: found.value_files,
            value_file_bytes: found.value_file_bytes,
            log_records: found.log_records,
            log_segments: found.log_segments,
        })
    }

    /// Makes a copy of the database in a directory of the server's machine.
    ///
    /// # Errors
    /// An error if the directory is not empty; disk errors of the server; network errors.
    pub async fn checkpoint(&self, directory: impl AsRef<Path>) -> Result<Checkpoint> {
        let directory = directory.as_ref();
        // The path is sent as text, so other bytes would name another directory on the server.
        let Some(text) = directory.to_str() else {
            let what = format!("{directory:?} is not UTF-8: name another directory");
            return Err(Error::Invalid(what));
        };
        let request = v1::CheckpointRequest { directory: text.to_string() };
        let made =
            self.answer(|| async { self.server().await.checkpoint(request.clone()).await }).await?;
        Ok(Checkpoint {
            timestamp: Timestamp::from_raw(made.ts),
            tables: made.tables,
            value_files: made.value_files,
            bytes: made.bytes,
        })
    }

    /// Returns the users of the server and their rights; none if every caller may do everything.
    ///
    /// # Errors
    /// `Denied`; network errors.
    pub async fn users(&self) -> Result<Vec<User>> {
        self.answer(|| async { self.server().await.list_users(v1::ListUsersRequest {}).await })
            .await
            .map(|listed| listed.users)
    }

    /// Adds a user, or gives one another password, which ends all its tokens. The first user is
    /// added on the server's own machine, and may administer. From then on, callers need rights.
    ///
    /// With an empty password the user is known only by a client's certificate of that name.
    ///
    /// # Errors
    /// `Invalid` for a name or password that cannot be used; `Denied`; network errors.
    pub async fn set_password(&self, user: &str, password: &str) -> Result<()> {
        self.change(user, Change::Password(password.to_string())).await
    }

    /// As [`Admin::set_password`], for a new user only. An older server does not check that.
    ///
    /// # Errors
    /// As [`Admin::set_password`]; `Invalid` if there is a user of that name.
    pub async fn add_user(&self, user: &str, password: &str) -> Result<()> {
        self.change_if(user, Some(false), Change::Password(password.to_string())).await
    }

    /// As [`Admin::set_password`], for a user that exists. An older server does not check that.
    ///
    /// # Errors
    /// As [`Admin::set_password`]; `Invalid` if there is no user of that name.
    pub async fn change_password(&self, user: &str, password: &str) -> Result<()> {
        self.change_if(user, Some(true), Change::Password(password.to_string())).await
    }

    /// Removes a user. Without users, every caller may do everything again.
    ///
    /// # Errors
    /// `Invalid` for the last one who may administer, if there are others; `Denied`; network
    /// errors.
    pub async fn remove_user(&self, user: &str) -> Result<()> {
        self.change(user, Change::Remove(true)).await
    }

    /// Gives a user a right.
    ///
    /// # Errors
    /// `Invalid`, `Denied`; network errors.
    pub async fn grant(&self, user: &str, grant: Grant) -> Result<()> {
        self.change(user, Change::Grant(grant)).await
    }

    /// Takes a right back that was given in exactly this form.
    ///
    /// # Errors
    /// As [`Admin::grant`].
    pub async fn revoke(&self, user: &str, grant: Grant) -> Result<()> {
        self.change(user, Change::Revoke(grant)).await
    }

    async fn change(&self, user: &str, change: Change) -> Result<()> {
        self.change_if(user, None, change).await
    }

    async fn change_if(&self, user: &str, exists: Option<bool>, change: Change) -> Result<()> {
        let request = v1::ChangeUserRequest { user: user.into(), change: Some(change), exists };
        let doubt = Doubt::shown_by("holm user list");
        let call = || async { self.server().await.change_user(request.clone()).await };
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            is_elsewhere(failure) && passed < LEADER_TIME
        };
        doubt.end(self.ask(call, again).await).map(drop)
    }

    /// Makes a token for a program that is to have no password ([`Options::token`]). It ends by
    /// itself, or with the user's next password.
    ///
    /// # Errors
    /// `Invalid` if there is no such user; `Denied`; network errors.
    pub async fn create_token(&self, user: &str, lasting: Duration) -> Result<String> {
        let lasting_ms = u64::try_from(lasting.as_millis()).unwrap_or(u64::MAX);
        let request = v1::CreateTokenRequest { user: user.to_string(), lasting_ms };
        self.answer(|| async { self.server().await.create_token(request.clone()).await })
            .await
            .map(|made| made.token)
    }

    /// Returns the nodes of the server's cluster, their state, and recommended actions. A
    /// standalone server is the only node.
    ///
    /// # Errors
    /// Network errors.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        self.repeat(|| async { self.node().await.members(v1::MembersRequest {}).await }).await
    }

    /// Creates a new cluster whose first node is this server, if it is waiting to join one. Safe to
    /// repeat: any other server stays as it is.
    ///
    /// # Errors
    /// Network errors.
    pub async fn found_cluster(&self) -> Result<()> {
        // Always the first address: another server might found a second cluster.
        let first = self.servers[0].alone();
        let call = || async { first.any_node().await.found(v1::FoundRequest {}).await };
        first.ask(call, |_, _| false).await.map(drop)
    }

    /// Transfers the leadership of the cluster to a node, or to any other node if none is given.
    ///
    /// # Errors
    /// `Invalid` if that node cannot lead; network errors.
    pub async fn lead(&self, node: Option<u64>) -> Result<()> {
        let request = v1::LeadRequest { node: node.unwrap_or(0) };
        let before = if node.is_none() { self.cluster().await?.leader } else { 0 };
        let call = || async {
            let mut cluster = self.node().await;
            if before != 0 {
                // An earlier attempt may have done it, and another one could undo that.
                let now = cluster.members(v1::MembersRequest {}).await?.into_inner().leader;
                if now != 0 && now != before {
                    return Ok(Response::new(v1::LeadResponse {}));
                }
            }
            cluster.lead(request).await
        };
        self.order(&Doubt::shown_by("holm cluster"), call).await.map(drop)
    }

    /// Empties a node of the votes and leaderships of all shards. Returns once other nodes have
    /// them and their data. The node's machine can then be away for a long time. The node remains a
    /// member of the cluster, and gets shards again after its next start.
    ///
    /// # Errors
    /// `Invalid` if there is no such node, or no other can take what it has; network errors.
    pub async fn drain_node(&self, node: u64) -> Result<()> {
        self.drain_node_with(node, |_| ()).await
    }

    /// As [`Admin::drain_node`], and tells `progress` every few seconds which shards are left.
    ///
    /// # Errors
    /// As [`Admin::drain_node`].
    pub async fn drain_node_with(&self, node: u64, mut progress: impl FnMut(&[u64])) -> Result<()> {
        let (request, mut may_hand_over) = (v1::DrainRequest { node }, true);
        let doubt = Doubt::shown_by("holm cluster");
        loop {
            match self.order(&doubt, || async { self.node().await.drain(request).await }).await {
                Ok(drained) if drained.shards.is_empty() => return Ok(()),
                Ok(drained) => progress(&drained.shards),
                // A leader with an older program does not hand over by itself.
                Err(Error::Invalid(what))
                    if may_hand_over && what.contains("another one lead first") =>
                {
                    may_hand_over = false;
                    self.lead(None).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Removes a node from the cluster for good. Its directory can be deleted afterwards.
    ///
    /// # Errors
    /// `Invalid` if there is no such node, or if a shard would have no majority without it; network
    /// errors.
    pub async fn remove_node(&self, node: u64) -> Result<()> {
        self.remove(v1::RemoveRequest { node, gives_shards_up: false }).await
    }

    /// As [`Admin::remove_node`], also if the node has shards none of whose nodes answers. Their
    /// keys are lost then.
    ///
    /// # Errors
    /// As [`Admin::remove_node`].
    pub async fn remove_node_and_lose_shards(&self, node: u64) -> Result<()> {
        self.remove(v1::RemoveRequest { node, gives_shards_up: true }).await
    }

    async fn remove(&self, request: v1::RemoveRequest) -> Result<()> {
        let node = request.node;
        let is_member = || async {
            let members = self.cluster().await.map(|cluster| cluster.members);
            members.map(|members| members.iter().any(|member| member.node == node))
        };
        let was_member = is_member().await?;
        let doubt = Doubt::shown_by("holm cluster");
        match self.order(&doubt, || async { self.node().await.remove(request).await }).await {
            // One leader has begun the removal, and the next one knows no such node.
            Err(Error::Invalid(_)) if was_member && !is_member().await? => Ok(()),
            removed => removed.map(drop),
        }
    }

    /// Returns the shards of the server's cluster, in the order of their keys; none for a
    /// standalone server.
    ///
    /// # Errors
    /// Network errors.
    pub async fn shards(&self) -> Result<Vec<Shard>> {
        self.repeat(|| async { self.node().await.shards(v1::ShardsRequest { here: false }).await })
            .await
            .map(|listed| listed.shards)
    }

    /// Returns the transactions that hold locks, wait for one or keep what they read: one entry for
    /// each shard.
    ///
    /// # Errors
    /// Network errors.
    pub async fn transactions(&self) -> Result<Vec<RunningTransaction>> {
        let asked = v1::TransactionsRequest::default();
        self.repeat(|| async { self.node().await.transactions(asked).await })
            .await
            .map(|listed| listed.transactions)
    }

    /// Returns the last deadlocks that the servers have resolved, the newest first; none from older
    /// servers.
    ///
    /// # Errors
    /// Network errors.
    pub async fn deadlocks(&self) -> Result<Vec<ResolvedDeadlock>> {
        let asked = v1::TransactionsRequest { deadlocks: true, ..Default::default() };
        self.repeat(|| async { self.node().await.transactions(asked).await })
            .await
            .map(|listed| listed.deadlocks)
    }

    /// Splits a shard in two: the new one has the keys of a keyspace from `key` on, and all that
    /// follow in the old one. Returns its number, also if a shard begins there already.
    /// Transactions reach over both, and the cluster does not merge them by itself.
    ///
    /// # Errors
    /// `Invalid` if a node runs a program that is too old; `NoSuchKeyspace`; network errors.
    pub async fn split_shard(&self, keyspace: &str, key: impl AsRef<[u8]>) -> Result<u64> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let keyspace = keyspace.to_string();
        self.split(v1::SplitRequest { keyspace, key, ..Default::default() }).await
    }

    /// As [`Admin::split_shard`]: the new shard has the keys of a hashed keyspace from a bucket on.
    /// The first one is 0.
    ///
    /// # Errors
    /// As [`Admin::split_shard`]; `Invalid` if there is no such bucket.
    pub async fn split_bucket(&self, keyspace: &str, bucket: u32) -> Result<u64> {
        let (keyspace, bucket) = (keyspace.to_string(), Some(bucket));
        self.split(v1::SplitRequest { keyspace, bucket, ..Default::default() }).await
    }

    async fn split(&self, request: v1::SplitRequest) -> Result<u64> {
        let doubt = Doubt::shown_by("holm cluster shards");
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            (is_elsewhere(failure) || is_lost(failure)) && passed < LEADER_TIME
        };
        match self.ask(|| async { self.node().await.split(request.clone()).await }, again).await {
            // The attempt whose answer was lost may have made it.
            Err(error @ Error::Invalid(_)) if doubt.may_have_begun() => {
                let start = v1::Anchor { keyspace: request.keyspace, key: request.key };
                let is_it = |it: &Shard| {
                    it.start.as_ref() == Some(&start)
                        && request.bucket.is_none_or(|bucket| it.bucket == Some(bucket))
                };
                self.shards().await?.into_iter().find(is_it).map(|it| it.shard).ok_or(error)
            }
            split => doubt.end(split).map(|split| split.shard),
        }
    }

    /// Merges a shard with the next one, which ends: its keys belong to the first one then. Returns
    /// the number of the one that has ended. Transactions go on meanwhile.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard, none follows it, or both cannot be on the same nodes;
    /// network errors.
    pub async fn merge_shard(&self, shard: u64) -> Result<u64> {
        let shards = self.shards().await?;
        let at = shards.iter().position(|known| known.shard == shard);
        if at.is_some_and(|at| shards[at].gap.is_some()) {
            let what =
                format!("no shard is known for the keys behind shard {shard}: see `holm cluster`");
            return Err(Error::Invalid(what));
        }
        let next = at.and_then(|at| shards.get(at + 1)).map(|next| next.shard);
        let next = next.ok_or_else(|| {
            Error::Invalid(match at {
                Some(_) => format!("shard {shard} is the last one: there is none to merge it with"),
                None => format!("there is no shard {shard}: `holm cluster shards` lists them"),
            })
        })?;
        let request = v1::MergeRequest { shard, next };
        let doubt = Doubt::shown_by("holm cluster shards");
        let call = || async { self.node().await.merge(request).await };
        loop {
            match self.order(&doubt, call).await {
                Ok(merged) if merged.is_done => return Ok(next),
                Ok(_) => {}
                // An earlier call may have done it, and the first one may be gone by now, too.
                Err(error @ Error::Invalid(_)) if doubt.may_have_begun() => {
                    let shards = doubt.end(self.shards().await)?;
                    let is_gone = shards.iter().all(|it| it.shard != next && it.gap.is_none());
                    return if is_gone { Ok(next) } else { Err(error) };
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves a copy of a shard from one node to another. Returns once the other one has the data
    /// and votes. If the call ends early, the move goes on.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard, it is not on the first node, or the second one cannot
    /// take it; network errors.
    pub async fn move_shard(&self, shard: u64, from: u64, to: u64) -> Result<()> {
        let request = v1::MoveRequest { shard, from, to };
        let doubt = Doubt::shown_by("holm cluster shards");
        let call = || async { self.node().await.r#move(request).await };
        while !self.order(&doubt, call).await?.is_done {}
        Ok(())
    }

    /// Returns sentences that say why a shard is where it is, which node leads it, and what keeps
    /// it from moving.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard; network errors.
    pub async fn explain_shard(&self, shard: u64) -> Result<Vec<String>> {
        self.repeat(|| async { self.node().await.explain(v1::ExplainRequest { shard }).await })
            .await
            .map(|explained| explained.sentences)
    }

    /// Makes a plan to recover the shards that have lost most of their nodes for good: a text,
    /// which says what is lost. Changes nothing.
    ///
    /// # Errors
    /// `Invalid` if the server is no node of a cluster; network errors.
    pub async fn plan_recovery(&self) -> Result<String> {
        self.answer(|| async {
            self.any_node().await.plan_recovery(v1::PlanRecoveryRequest {}).await
        })
        .await
        .map(|planned| planned.plan)
    }

    /// Applies a plan: the shards go on with what the surviving nodes have, and the lost nodes are
    /// given up for good. Returns once each shard has a leader. It is safe to repeat.
    ///
    /// # Errors
    /// `Invalid` if something has changed since the plan was made, or if it may erase an older copy
    /// of lost keys; network errors.
    pub async fn recover(&self, plan: &str) -> Result<()> {
        self.apply_plan(plan, false).await
    }

    /// As [`Admin::recover`], also if a node still has lost keys from before a split. The plan says
    /// how to save them first.
    ///
    /// # Errors
    /// `Invalid` if something has changed since the plan was made; network errors.
    pub async fn recover_erasing_older_copies(&self, plan: &str) -> Result<()> {
        self.apply_plan(plan, true).await
    }

    async fn apply_plan(&self, plan: &str, erase_older_copies: bool) -> Result<()> {
        let request = v1::RecoverRequest { plan: plan.to_string(), erase_older_copies };
        self.answer(|| async { self.any_node().await.recover(request.clone()).await })
            .await
            .map(drop)
    }

    /// Makes a call that must not take place twice.
    async fn answer<A, F: Answered<A>>(&self, call: impl Fn() -> F) -> Result<A> {
        self.ask(call, |failure, passed| is_elsewhere(failure) && passed < LEADER_TIME).await
    }

    /// Makes a call that is safe to repeat, also after its connection has broken.
    async fn repeat<A, F: Answered<A>>(&self, call: impl Fn() -> F) -> Result<A> {
        self.ask(call, until_led()).await
    }

    /// The same for one that changes something.
    async fn order<A, F: Answered<A>>(&self, doubt: &Doubt, call: impl Fn() -> F) -> Result<A> {
        let goes_on = until_led();
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            goes_on(failure, passed)
        };
        doubt.end(self.ask(call, again).await)
    }

    /// Repeats a call while `again` returns true for its failure and the time that has passed.
    async fn ask<A, F: Answered<A>>(
        &self,
        call: impl Fn() -> F,
        again: impl Fn(&Meaning, Duration) -> bool,
    ) -> Result<A> {
        let began = Instant::now();
        loop {
            let sent = Instant::now();
            let failure = match call().await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => meaning(&status, self.address()),
            };
            let (goes_on, server) = (again(&failure, began.elapsed()), self.in_use());
            // Another service hangs up at once. Of several servers the next may still answer.
            if matches!(failure, Meaning::Lost(_))
                && sent.elapsed() < HANG_UP_TIME
                && (!goes_on || self.servers.len() == 1)
                && !server.is_encrypted
                && let Some(what) = foreign_at(&server.address).await
            {
                return Err(Error::Unreachable { address: server.address.clone(), what });
            }
            if !goes_on {
                return Err(failure.into_error());
            }
            sleep(AGAIN).await;
        }
    }
}

/// A call that is under way.
trait Answered<A>: Future<Output = std::result::Result<Response<A>, Status>> {}

impl<A, F: Future<Output = std::result::Result<Response<A>, Status>>> Answered<A> for F {}

/// Returns a test whether a call that is safe to repeat is made again after a failure.
fn until_led() -> impl Fn(&Meaning, Duration) -> bool {
    // The call itself may take as long as the wait for a leader.
    let failed_at = OnceLock::new();
    move |failure, _| {
        (is_elsewhere(failure) || is_lost(failure))
            && failed_at.get_or_init(Instant::now).elapsed() < LEADER_TIME
    }
}

/// Returns true if a call has done nothing, because it reached no leader.
fn is_elsewhere(failure: &Meaning) -> bool {
    matches!(failure, Meaning::Elsewhere(..))
}

/// Returns true if a call may have taken place, and another one may get an answer.
fn is_lost(failure: &Meaning) -> bool {
    matches!(failure, Meaning::Lost(_) | Meaning::Proxied(_))
}

/// What is found at an address, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Nothing,
    /// A server that names no leader: it may stand alone, wait to join, be cut off from the other
    /// nodes, or refuse the caller.
    Server,
    /// A node that knows a leader.
    Leader,
}

impl Server {
    fn alone(&self) -> Admin {
        Admin { servers: Arc::new([self.clone()]), in_use: Arc::default() }
    }

    async fn probe(&self) -> Found {
        let mut cluster = ClusterClient::new(self.connection.clone());
        // A node that knows no leader answers this by itself.
        match timeout(PROBE_TIMEOUT, cluster.members(v1::MembersRequest {})).await {
            Ok(Ok(answer)) if answer.get_ref().leader != 0 => Found::Leader,
            Ok(Ok(_)) => Found::Server,
            Ok(Err(status)) if kind_of(&status).is_some() => Found::Server,
            Ok(Err(_)) | Err(_) => Found::Nothing,
        }
    }
}
