//! A copy of a database in several shards, in a directory of this machine.
//!
//! A node may lack some shards, and its files have what was committed later in others. So the rows
//! of all shards are read at one timestamp, and loaded into a new database:
//!
//! ```text
//!   shards ──► rows at T ──► a folder "….unfinished" ──► checkpoint ──► DIRECTORY
//! ```
//!
//! The copy has the newest values only, without the past.
//!
//! Shards may be split, merged or led by other nodes meanwhile. Then the rest is read from where
//! they are now.

mod lifetimes;
mod target;

use std::collections::HashMap;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use base::Timestamp;
use env::{Disk, RealDisk};
use futures_util::StreamExt;
use holm::{Checkpoint, Error, KeyspaceOptions, Result};
use protocol::error::{kind_of, to_status};
use protocol::v1;
use protocol::v1::database_server::Database;
use protocol::v1::error::Kind;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status};

use self::lifetimes::Lifetimes;
use self::target::{Part, copy};
use super::{Gateway, Head};
use crate::host::Host;
use crate::service::Answered;

/// The time for which versions are kept for the copy, and when it is prolonged.
const HELD_FOR: Duration = Duration::from_secs(60 * 60);
const HOLD_AGAIN: Duration = Duration::from_secs(10 * 60);

/// For how long the shards may be on their way to other nodes, and how often they are looked for.
const PATIENCE: Duration = Duration::from_secs(30);
const AGAIN: Duration = Duration::from_millis(100);

/// What a call gets on top of that for each shard: a scan passes those without rows in silence.
const PER_SHARD: Duration = Duration::from_secs(2);

/// The name of the folder for the new database, or its end.
const UNFINISHED: &str = ".unfinished";

/// Answers that are read ahead of the disk.
const AHEAD: usize = 4;

/// The hold that keeps versions for the copy.
struct Hold {
    name: String,
    ts: Timestamp,
    count: u64,
    set: Instant,
}

/// The shards, wherever they are.
struct Source {
    host: Arc<Host>,
    head: Head,
    /// Since when calls have failed, without any progress.
    failing_since: Option<Instant>,
}

/// Repeats a call of the gateway while the shards change.
macro_rules! ask {
    ($source:expr, $gateway:ident => $call:expr) => {
        loop {
            let $gateway = $source.gateway()?;
            match $source.in_time($call).await? {
                Ok(answer) => {
                    $source.failing_since = None;
                    break answer;
                }
                Err(status) => $source.pause(status).await?,
            }
        }
    };
}

/// Copies everything that is committed now to a new database in a directory that is empty or does
/// not exist. It is written with these options.
pub(crate) async fn copy_to(
    host: Arc<Host>,
    directory: PathBuf,
    options: holm::Options,
) -> Answered<Checkpoint> {
    let _running = host.copies.begin(&directory).map_err(|error| to_status(&error))?;
    // A shutdown waits for calls that have this, also if their client has left.
    let _place = host.semaphores.requests.enter(1).map_err(|error| to_status(&error))?;
    let unfinished = unfinished(&directory).map_err(|error| to_status(&error))?;
    let mut source = Source { host, head: Head::default(), failing_since: None };
    let ts = ask!(source, gateway => gateway.now(&source.head));
    // Copies that begin together may get the same timestamp.
    let name = hold_name(ts, RandomState::new().hash_one(ts.raw()) as u32);
    let mut hold = Hold { name, ts, count: 0, set: Instant::now() };
    source.hold(&mut hold).await?;
    // If this fails, the next copy does it.
    let _ = source.release_ended(ts).await;
    let (parts, receiver) = mpsc::channel(AHEAD);
    let loading = tokio::task::spawn_blocking(move || {
        claim(&unfinished)?;
        let copied = copy(&unfinished, &directory, ts, options, receiver);
        // What cannot be removed is reported by the next copy to the same place.
        let _ = std::fs::remove_dir_all(&unfinished);
        copied
    });
    let sent = source.send_all(&mut hold, parts).await;
    let loaded = loading.await.map_err(|error| Status::internal(error.to_string()))?;
    // If this fails, the hold expires.
    let _ = source.release(hold).await;
    // A failure there closes the channel, so it is the first.
    let made = match loaded {
        Err(Error::Finished) => return Err(sent.err().unwrap_or_else(interrupted)),
        loaded => loaded.map_err(|error| to_status(&error))?,
    };
    Ok(Checkpoint { timestamp: ts, ..made })
}

impl Source {
    fn gateway(&self) -> Answered<Arc<Gateway>> {
        self.host.gateway().ok_or_else(interrupted)
    }

    /// Returns the result of a call, unless that waits for a shard which has stopped.
    async fn in_time<T>(&self, call: impl Future<Output = T>) -> Answered<T> {
        let limit = PATIENCE + PER_SHARD * self.gateway()?.shards().len() as u32;
        tokio::time::timeout(limit, call).await.map_err(|_| {
            let what = format!(
                "the copy got no answer for {} s, perhaps because a transaction waits for a shard \
                 that has stopped: see `holm cluster transactions`, and begin again",
                limit.as_secs()
            );
            to_status(&Error::Server { what })
        })
    }

    /// Waits a moment before the next attempt, if the shards have changed or a node is lost.
    async fn pause(&mut self, status: Status) -> Answered<()> {
        let may_pass = match kind_of(&status) {
            Some(kind) => matches!(kind, Kind::NotLeader(_) | Kind::StaleEpoch(_) | Kind::Busy(_)),
            // A connection has broken in the middle of a stream.
            None => matches!(status.code(), Code::Unknown | Code::Internal | Code::Cancelled),
        } || status.code() == Code::Unavailable;
        if !may_pass || self.failing_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE {
            return Err(status);
        }
        tokio::time::sleep(AGAIN).await;
        Ok(())
    }

    async fn release(&mut self, mut hold: Hold) -> Answered<()> {
        hold.count += 1;
        let asked = v1::ReleaseHoldRequest { id: hold.id(), name: hold.name, route: None };
        ask!(self, gateway => gateway.ask_first(&self.head, asked.clone()));
        Ok(())
    }

    /// Releases the holds that interrupted copies have left, once they keep nothing any more.
    async fn release_ended(&mut self, now: Timestamp) -> Answered<()> {
        let all = v1::ListHoldsRequest::default();
        let listed = ask!(self, gateway => gateway.ask_first(&self.head, all));
        for left in listed.into_inner().holds.into_iter().filter(is_left_of_copy) {
            self.release(Hold { name: left.name, ts: now, count: 0, set: Instant::now() }).await?;
        }
        Ok(())
    }

    async fn hold(&mut self, hold: &mut Hold) -> Answered<()> {
        hold.count += 1;
        hold.set = Instant::now();
        let asked = v1::SetHoldRequest {
            route: None,
            id: hold.id(),
            name: hold.name.clone(),
            from_ts: hold.ts.raw(),
            lasting_ms: Some(HELD_FOR.as_millis() as u64),
            only_forward: false,
        };
        ask!(self, gateway => gateway.ask_first(&self.head, asked.clone()));
        Ok(())
    }

    async fn send_all(&mut self, hold: &mut Hold, parts: mpsc::Sender<Part>) -> Answered<()> {
        let send = async |part| parts.send(part).await.map_err(|_| interrupted());
        send(Part::Accounts(self.host.users.accounts())).await?;
        let all = v1::ListKeyspacesRequest::default();
        let listed = ask!(self, gateway => gateway.ask_first(&self.head, all));
        let mut clock = None;
        if ask!(self, gateway => gateway.find_lifetimes()).is_some() {
            let now = ask!(self, gateway => gateway.lifetimes_now(&self.head));
            clock = Some((now.ms, Instant::now()));
        }
        for v1::Keyspace { name, buckets, .. } in listed.into_inner().keyspaces {
            let options = match buckets {
                0 => KeyspaceOptions::new(),
                buckets => KeyspaceOptions::new().hashed(buckets),
            };
            send(Part::Keyspace(name.clone(), options)).await?;
            let id = ask!(self, gateway => gateway.keyspace(&name));
            let mut lifetimes = clock.map(|clock| Lifetimes::new(id, hold.ts, clock));
            let mut rows = Rows::new(name, None, hold.ts);
            while let Some(batch) = rows.next(self).await? {
                let mut with_ends = Vec::with_capacity(batch.len());
                for row in batch {
                    let end = match &mut lifetimes {
                        Some(lifetimes) => lifetimes.end_of(&row, self).await?,
                        None => None,
                    };
                    with_ends.push((row, end));
                }
                send(Part::Rows(with_ends)).await?;
                if hold.set.elapsed() > HOLD_AGAIN {
                    self.hold(hold).await?;
                }
            }
        }
        send(Part::End).await
    }
}

/// The rows of a scan, each with its timestamp, in the order in which they are stored.
struct Rows {
    /// What is missing.
    asked: v1::ScanRequest,
    open: Option<<Gateway as Database>::ScanStream>,
}

impl Rows {
    fn new(keyspace: String, range: Option<v1::KeyRange>, ts: Timestamp) -> Rows {
        let (read_ts, since) = (ts.raw(), Some(0));
        let asked = v1::ScanRequest { keyspace, range, read_ts, since, ..Default::default() };
        Rows { asked, open: None }
    }

    async fn next(&mut self, source: &mut Source) -> Answered<Option<Vec<v1::Row>>> {
        loop {
            let rows = match &mut self.open {
                Some(open) => open,
                // That is no progress yet, nor is an empty answer: a later shard may fail each
                // time.
                None => {
                    let (gateway, asked) = (source.gateway()?, self.asked.clone());
                    match source.in_time(gateway.scan(source.head.with(asked))).await? {
                        Ok(open) => self.open.insert(open.into_inner()),
                        Err(status) => {
                            source.pause(status).await?;
                            continue;
                        }
                    }
                }
            };
            match source.in_time(rows.next()).await?.transpose() {
                Ok(None) => {
                    source.failing_since = None;
                    return Ok(None);
                }
                Ok(Some(v1::ScanResponse { rows, .. })) => {
                    let Some(last) = rows.last() else { continue };
                    self.asked.behind = Some(last.key.clone());
                    source.failing_since = None;
                    return Ok(Some(rows));
                }
                Err(status) => {
                    self.open = None;
                    source.pause(status).await?;
                }
            }
        }
    }
}

fn hold_name(ts: Timestamp, random: u32) -> String {
    format!("copy-{}-{random:08x}", ts.raw())
}

/// Returns true for the hold of a copy that has ended. A user's hold may begin with the same word.
fn is_left_of_copy(hold: &v1::Hold) -> bool {
    let random = hold.name.rsplit('-').next().and_then(|it| u32::from_str_radix(it, 16).ok());
    let from = Timestamp::from_raw(hold.from_ts);
    !hold.is_kept && random.is_some_and(|random| hold.name == hold_name(from, random))
}

impl Hold {
    /// Returns the id of the last change of the hold.
    fn id(&self) -> Option<v1::TxnId> {
        let (start, nonce) = (self.ts.raw(), self.count);
        Some(v1::TxnId { start, home: base::checksum::of(&[self.name.as_bytes()]).into(), nonce })
    }
}

/// The directories to which copies are being made. A copy goes on if its client leaves.
#[derive(Default)]
pub(crate) struct Copying(Mutex<HashMap<PathBuf, Weak<()>>>);

impl Copying {
    /// Records a copy, for as long as the result is kept.
    fn begin(&self, directory: &Path) -> Result<Arc<()>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, running| running.strong_count() > 0);
        if all.contains_key(directory) {
            let what = "a copy to there is still being made: it appears when it is whole";
            return Err(Error::Invalid(format!("{}: {what}", directory.display())));
        }
        let running = Arc::new(());
        all.insert(directory.into(), Arc::downgrade(&running));
        Ok(running)
    }
}

/// Returns where the new database is put together. A directory that is there may be a volume of its
/// own, in a parent that is small or not writable.
fn unfinished(directory: &Path) -> Result<PathBuf> {
    let wrong = |what: &str| {
        let hint = "name a directory that is empty or not there";
        Err(Error::Invalid(format!("{}: {what}: {hint}", directory.display())))
    };
    let Some(name) = directory.file_name() else { return wrong("it has no name") };
    let is_other = |entry: std::fs::DirEntry| !base::folder::comes_by_itself(entry.file_name());
    if std::fs::read_dir(directory).is_ok_and(|entries| entries.flatten().any(is_other)) {
        return wrong("there is something in it");
    }
    let mut name = OsString::from(name);
    name.push(UNFINISHED);
    let unfinished = match directory.is_dir() {
        true => directory.join(UNFINISHED),
        false => directory.with_file_name(name),
    };
    if unfinished.exists() { Err(taken(&unfinished)) } else { Ok(unfinished) }
}

/// Creates that folder. Of two copies that reach it by different paths, only one may use it, and
/// remove it. The opening of the database reports other errors.
fn claim(unfinished: &Path) -> Result<()> {
    let _ = unfinished.parent().map(|parent| RealDisk.create_dir_all(parent));
    match std::fs::create_dir(unfinished) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Err(taken(unfinished)),
        _ => Ok(()),
    }
}

fn taken(unfinished: &Path) -> Error {
    let what = "is of a copy that still runs, or was interrupted: if none runs, remove it";
    Error::Invalid(format!("{} {what}", unfinished.display()))
}

fn interrupted() -> Status {
    to_status(&Error::Server { what: "the copy was interrupted: begin again".into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It was called interrupted, with the advice to remove what it was writing.
    #[test]
    fn a_copy_is_not_begun_while_one_to_the_same_place_goes_on() {
        let (copying, directory) = (Copying::default(), Path::new("a"));
        let running = copying.begin(directory).unwrap();
        let refused = copying.begin(Path::new("a/")).unwrap_err().to_string();
        assert!(refused.contains("still being made") && copying.begin(Path::new("b")).is_ok());
        drop(running);
        copying.begin(directory).unwrap();
    }

    /// The one that lost removed the files of the other.
    #[test]
    fn only_one_copy_gets_a_folder() {
        let parent = std::env::temp_dir().join(format!("holm-claim-{}", std::process::id()));
        let claims = [(); 2].map(|()| claim(&parent.join("a.unfinished")).is_ok());
        std::fs::remove_dir_all(parent).unwrap();
        assert_eq!(claims, [true, false]);
    }
}
