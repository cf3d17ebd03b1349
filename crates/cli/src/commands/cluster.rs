//! `holm cluster`: the nodes of a cluster, its leader, and its shards.

mod recover;
pub(super) mod shards;
pub(crate) mod split;
mod transactions;

use std::time::Duration;

use holm_client::{Admin, ClusterMember, ClusterStatus, Shard, ShardStart as Anchor};
use serde_json::json;

use super::Context;
use super::status::age;
use crate::exit::{Failure, Result, say};
use crate::form::Text;
use crate::store;
use crate::table::{self, count, grouped};

/// Shows the nodes of a cluster: who leads, how far the others are, what to do.
///
/// Any node can be asked; without --db it is the one on this machine. A node is added with
/// `holm start --join HOST:PORT` on another machine. Exits with 1 if there is something to do.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace", "memory"]), args = super::status::server_flag())]
pub(crate) struct Args {
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, clap::Subcommand)]
enum Change {
    /// Makes a node that waits to join the first of a new cluster. For nodes that are all started
    /// with the same --join; safe to repeat.
    Init,
    /// Has another node lead, as before its machine is stopped.
    Lead {
        /// Its number; any other node if none is given.
        node: Option<u64>,
    },
    /// Empties a node: others vote in its place, get its shards and lead them, as before its
    /// machine is away for long. The node stays in the cluster, and gets shards again when it next
    /// starts.
    Drain {
        /// Its number.
        node: u64,
    },
    /// Takes a node out for good, as after its machine is lost. Start a new one first, if there is
    /// to be one in its place.
    Remove {
        /// Its number.
        node: u64,
        /// Also if it has shards none of whose nodes answers, or whose other copies are damaged:
        /// keys are lost.
        #[arg(long)]
        lose_shards: bool,
    },
    /// Lists the shards: the first key, size and calls of each, and the node that leads it.
    Shards,
    /// Lists the transactions that hold locks, wait for one, or keep old versions because they read
    /// them.
    Transactions,
    /// Splits shards, so that other nodes can lead the keys from these on.
    ///
    /// Transactions go on meanwhile, and reach over all shards. It is safe to repeat. In a hashed
    /// keyspace, only the bucket that has a key is split at it.
    #[command(args = super::flags(&["keyspace"]))]
    Split {
        /// The first key of each new shard, in text form; the first one of the keyspace if none is
        /// given.
        #[arg(value_name = "KEY")]
        keys: Vec<Text>,
    },
    /// Merges a shard with the next one: the keys of both are in the first one then.
    ///
    /// If they are on different nodes, the second one is moved first. Transactions go on meanwhile.
    /// If this command is ended, the merge may go on, and a repetition would merge a third shard.
    Merge {
        /// The number of the shard, as `holm cluster shards` shows it.
        shard: u64,
    },
    /// Moves a copy of a shard from one node to another, and waits until its data is there.
    ///
    /// It stays there until `holm cluster release`, until one of its nodes leaves or is drained, or
    /// until --replicas changes. If this command is ended, the move goes on. If the copy was there
    /// already, zones and load may still move it. A shard that is split off later is free to move,
    /// too.
    Move {
        /// The number of the shard, as `holm cluster shards` shows it.
        shard: u64,
        /// The node that has a copy.
        #[arg(long, value_name = "NODE")]
        from: u64,
        /// The node that gets it.
        #[arg(long, value_name = "NODE")]
        to: u64,
    },
    /// Lets zones, load and full disks move a shard again that was moved by hand.
    Release {
        /// The number of the shard, as `holm cluster shards` shows it.
        shard: u64,
    },
    /// Says why a shard is where it is, which node leads it, and what keeps it from moving.
    Explain {
        /// The number of the shard, as `holm cluster shards` shows it.
        shard: u64,
    },
    /// Recovers shards that have lost most of their nodes for good.
    ///
    /// The nodes that are left have to run. First make a plan, which changes nothing and says what
    /// is lost. Then apply it.
    #[command(subcommand)]
    Recover(recover::Step),
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    if let Some(Change::Recover(recover::Step::Show { file })) = &args.change {
        return recover::show(context, file);
    }
    // The server at that address may have another directory than one that was named.
    if !context.target.is_db_given {
        context.target.serves_by_default(super::status::HERE);
    }
    let runtime = store::runtime()?;
    let (url, options) = (context.target.url()?, context.target.client_options()?);
    runtime.block_on(async {
        let admin = Admin::with(&url, &options)?;
        match args.change {
            None => show(context, &admin.cluster().await?),
            Some(Change::Init) => {
                admin.found_cluster().await?;
                done(context, "it is the first node of a cluster, or of one already")
            }
            Some(Change::Lead { node }) => {
                admin.lead(node).await?;
                let leader = node.map_or("another node".into(), |node| format!("node {node}"));
                done(context, &format!("{leader} leads"))
            }
            Some(Change::Drain { node }) => {
                admin.drain_node_with(node, |left| say_left(node, left)).await?;
                done(
                    context,
                    &format!("node {node} can be stopped: others have its votes and its shards"),
                )
            }
            Some(Change::Remove { node, lose_shards }) => {
                match lose_shards {
                    true => admin.remove_node_and_lose_shards(node).await?,
                    false => admin.remove_node(node).await?,
                }
                let what = "keep its directory, and stop no other node, until `holm cluster` finds \
                            nothing to do";
                done(context, &format!("node {node} is out: {what}"))
            }
            Some(Change::Transactions) => {
                transactions::list(context, admin.transactions().await?, &admin.deadlocks().await?)
            }
            Some(Change::Recover(step)) => recover::run(context, &admin, step).await,
            Some(Change::Shards) => shards::list(context, &admin.shards().await?),
            Some(Change::Move { shard, from, to }) => {
                admin.move_shard(shard, from, to).await?;
                done(context, &format!("shard {shard} is on node {to}, and not on node {from}"))
            }
            Some(Change::Release { shard }) => {
                admin.release_shard(shard).await?;
                done(context, &format!("the cluster places shard {shard} by itself"))
            }
            Some(Change::Merge { shard }) => {
                let ended = admin.merge_shard(shard).await?;
                if context.output.is_json() {
                    return context.output.json(&json!({ "done": true, "ended": ended }));
                }
                done(context, &format!("shard {shard} has the keys of shard {ended}, too"))
            }
            Some(Change::Explain { shard }) => {
                let sentences = admin.explain_shard(shard).await?;
                match context.output.is_json() {
                    true => context.output.json(&json!({ "shard": shard, "sentences": sentences })),
                    false => sentences.iter().try_for_each(|said| context.output.line(said)),
                }
            }
            Some(Change::Split { keys }) => {
                let mut keys: Vec<_> = keys.into_iter().map(|key| key.0).collect();
                if keys.is_empty() {
                    keys.push(Vec::new());
                }
                let keyspace = context.target.keyspace.clone();
                split::split_at(context, &admin, &keyspace, keys).await
            }
        }
    })
}

fn done(context: &mut Context, what: &str) -> Result {
    match context.output.is_json() {
        true => context.output.json(&json!({ "done": true })),
        false => context.output.line(what),
    }
}

/// Returns the keyspace and the key with which a shard begins; `None` for the first one.
pub(crate) fn first_key(shard: &Shard) -> Option<(&str, &[u8])> {
    shard.start.as_ref().map(|Anchor { keyspace, key }| (&**keyspace, &key[..]))
}

fn show(context: &mut Context, cluster: &ClusterStatus) -> Result {
    let is_well = cluster.advice.is_empty();
    if context.output.is_json() {
        context.output.json(&to_json(cluster))?;
    } else {
        context.output.line(&headline(cluster))?;
        let rows = cluster.members.iter().map(|member| row(cluster, member));
        if !cluster.members.is_empty() {
            let rows = table::plain(&["node", "address", "", "behind", ""], rows);
            context.output.line(&format!("\n{rows}"))?;
        }
        for advice in &cluster.advice {
            context.output.line(&format!("\n{advice}"))?;
        }
    }
    if is_well { Ok(()) } else { Err(Failure::Silent) }
}

/// Summarises the state of a cluster in one line.
pub(crate) fn headline(cluster: &ClusterStatus) -> String {
    let nodes = count(cluster.members.len() as u64, "node");
    match (cluster.node, cluster.leader, cluster.can_lose) {
        (0, ..) => "no cluster".to_string(),
        (_, 0, _) => format!("{nodes}, and none leads: commits wait"),
        (_, leader, 0) => format!("{nodes}, node {leader} leads; none can be lost now"),
        (_, leader, can_lose) => {
            format!("{nodes}, node {leader} leads; {can_lose} can be lost now")
        }
    }
}

fn row(cluster: &ClusterStatus, member: &ClusterMember) -> Vec<String> {
    let role = match () {
        () if cluster.node == 0 => "by itself",
        () if cluster.leader == member.node => "leads",
        () if member.votes => "votes",
        () if member.is_drained => "drained",
        () => "learns",
    };
    let behind = match () {
        () if cluster.leader != cluster.node || cluster.node == 0 => String::new(),
        () if member.gets_data => "gets all the data".to_string(),
        () => grouped(member.behind),
    };
    let state = match (member.is_there, member.silent_ms) {
        (true, _) => String::new(),
        (false, 0) => format!("silent: {}", member.problem),
        (false, silent) => format!("silent for {}", age(Duration::from_millis(silent))),
    };
    let address = if member.address.is_empty() { "unknown" } else { &member.address };
    let node = if member.node == 0 { "-".to_string() } else { member.node.to_string() };
    let zone = if member.zone.is_empty() { String::new() } else { format!(" in {}", member.zone) };
    vec![node, format!("{address}{zone}"), role.to_string(), behind, state]
}

/// Says how far a drain is.
fn say_left(node: u64, shards: &[u64]) {
    let [shard, ..] = shards else { return };
    say(&format!(
        "shards left on node {node}: {}; `holm cluster explain {shard}` says what one waits for",
        grouped(shards.len() as u64)
    ));
}

/// Returns a cluster as a JSON object, with the names of the protocol.
pub(crate) fn to_json(cluster: &ClusterStatus) -> serde_json::Value {
    let members = cluster.members.iter().map(|member| {
        json!({
            "node": member.node,
            "address": member.address,
            "votes": member.votes,
            "is_there": member.is_there,
            "silent_ms": member.silent_ms,
            "behind": member.behind,
            "gets_data": member.gets_data,
            "problem": member.problem,
            "is_drained": member.is_drained,
            "zone": member.zone,
        })
    });
    json!({
        "node": cluster.node,
        "leader": cluster.leader,
        "members": members.collect::<Vec<_>>(),
        "can_lose": cluster.can_lose,
        "advice": cluster.advice,
        "version": cluster.version,
    })
}
