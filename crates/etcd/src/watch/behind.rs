//! Watches that catch up: they get what the feed no longer has from the database's past.
//!
//! Each needs a watch of the database for that, with megabytes of memory. So the server has a
//! limited number of places. A watch whose client is slow gives its place up if none is free, and
//! also if that client has stopped reading.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holm_client::{Error, WatchFrom};
use tokio::time::{Instant, timeout_at};

use super::answer::PIECE_BYTES;
use super::{Caught, Gone, Out, PREVIOUS_AT_ONCE, Watcher, end_stream, weight};
use crate::ahead::Ahead;
use crate::feed::{Commit, is_over, may_be_mended};
use crate::services::Api;
use crate::store::before;

/// Watches of all streams that read the past at once.
pub(crate) const REPLAYS_MAX: usize = 32;

/// Time of waiting for its client after which a watch gives way to others. The time that it has
/// read is added twice, because it may have to read as much again.
const TURN: Duration = Duration::from_secs(1);

/// Further time after which it does so although places are free.
const STALLED: Duration = Duration::from_secs(10);

/// The pause after a failure.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// How often a watch that catches up asks the database again if that refuses: for a minute.
const REFUSALS_MAX: u32 = 300;

/// Events that are gathered to read their previous rows together. Few, since no limit counts those.
const GATHERED_MAX: usize = PREVIOUS_AT_ONCE / 4;

/// How a replay has ended.
enum Replayed {
    All,
    /// There is more to send.
    Part,
    Compacted,
    ClientGone,
}

/// Sends a watch what it has missed, from the database's past. `None` if the client is gone.
pub(super) async fn catch_up(api: &Api, out: &Out, mut watcher: Watcher) -> Option<Caught> {
    // Before its turn, so that what others read until then is kept.
    let mut ahead = api.store.replayed.ahead(watcher.next);
    let _place = out.catching_up.acquire().await.ok()?;
    let (mut refusals, mut damaged_at) = (0, OnceLock::new());
    while !out.sender.is_closed() {
        let from = watcher.next;
        let replayed = match replay(api, out, &mut watcher, &mut ahead).await {
            Err(Error::TooOld { .. }) => tell_oldest(api, out, &mut watcher).await,
            replayed => replayed,
        };
        if watcher.next > from {
            damaged_at = OnceLock::new();
        }
        match replayed {
            Ok(Replayed::All) => return Some(Ok(watcher)),
            // It goes on behind what was sent.
            Ok(Replayed::Part) => {}
            Ok(Replayed::ClientGone) => return None,
            Ok(Replayed::Compacted) | Err(Error::TooOld { .. }) => {
                return Some(Err((watcher.id, watcher.next)));
            }
            // The server has a limited number of watches, and after a restart all catch up at once.
            Err(Error::Invalid(_)) if refusals < REFUSALS_MAX => {
                refusals += 1;
                tokio::time::sleep(AGAIN_AFTER).await;
            }
            Err(error) if may_be_mended(&api.store, &error, &damaged_at) => {
                tokio::time::sleep(AGAIN_AFTER).await;
            }
            // Trying again would keep the client waiting for ever.
            Err(error) if is_over(&error) => {
                end_stream(out, &error).await;
                return None;
            }
            Err(_) => tokio::time::sleep(AGAIN_AFTER).await,
        }
    }
    None
}

/// Sends the oldest revision that is kept, if the watch is at that.
async fn tell_oldest(api: &Api, out: &Out, watcher: &mut Watcher) -> holm_client::Result<Replayed> {
    let place = api.replays.acquire().await;
    let found = api.store.oldest_commit(&watcher.span, watcher.next).await?;
    drop(place);
    let Some(commit) = found.map(Arc::new) else { return Ok(Replayed::Compacted) };
    let told = tell(api, out, watcher, vec![commit]).await;
    Ok(told.map_or(Replayed::ClientGone, |()| Replayed::Part))
}

/// Sends commits of which a watch has its own copies.
pub(super) async fn tell(
    api: &Api,
    out: &Out,
    watcher: &mut Watcher,
    commits: Vec<Arc<Commit>>,
) -> Result<(), Gone> {
    let events: usize = commits.iter().map(|commit| commit.events.len()).sum();
    let rows = if watcher.wants_previous { events.min(PREVIOUS_AT_ONCE) } else { 0 };
    let _room = out.previous.acquire_many(rows as u32).await;
    watcher.tell_some(api, out, &commits).await
}

/// Sends everything up to now.
async fn replay(
    api: &Api,
    out: &Out,
    watcher: &mut Watcher,
    ahead: &mut Ahead,
) -> holm_client::Result<Replayed> {
    let place = api.replays.acquire().await;
    let (began, mut waited) = (Instant::now(), Duration::ZERO);
    let store = &api.store;
    let now = store.db.snapshot().await?;
    let head = store.head(&now).await?;
    if watcher.next < head.first_event() {
        return Ok(Replayed::Compacted);
    }
    if watcher.next <= head.revision {
        let from = match store.transaction_of(&now, watcher.next).await? {
            Some((_, revisions, ts)) if revisions.last >= watcher.next => before(ts),
            Some((.., ts)) => ts,
            // It begins before the first revision that there is.
            None => store.last_moment_of(&now, 0).await?,
        };
        let (range, until) = (watcher.span.rows(), now.timestamp());
        // It would keep the past of the whole database for a client that has stopped reading.
        drop(now);
        let mut watch = store.db.watch(&store.rows, range, WatchFrom::After(from)).await?;
        ahead.next = watcher.next;
        let mut has_more = true;
        while has_more {
            let (mut room, size): (_, fn(&Commit) -> usize) = match watcher.wants_previous {
                true => (GATHERED_MAX, weight),
                false => (PIECE_BYTES, |commit| commit.bytes),
            };
            let mut commits = Vec::new();
            while room > 0 {
                let Some(changes) = watch.next_change_until(until).await? else {
                    has_more = false;
                    break;
                };
                let commit = store.commit(changes, ahead).await?;
                room = room.saturating_sub(commit.as_ref().map_or(room, size));
                commits.extend(commit.map(Arc::new));
            }
            let since = Instant::now();
            let mut turn_ends = began + TURN + 3 * (since - began).saturating_sub(waited);
            let stalled_at = turn_ends.max(since) + STALLED;
            let mut told = pin!(tell(api, out, watcher, commits));
            loop {
                match timeout_at(turn_ends, &mut told).await {
                    Ok(Ok(())) => break,
                    Ok(Err(Gone)) => return Ok(Replayed::ClientGone),
                    Err(_) if api.replays.available_permits() > 0 && turn_ends < stalled_at => {
                        turn_ends = Instant::now() + TURN
                    }
                    Err(_) => {
                        drop((watch, place));
                        ahead.drop_own();
                        return Ok(told.await.map_or(Replayed::ClientGone, |()| Replayed::Part));
                    }
                }
            }
            waited += since.elapsed();
        }
        watcher.next = watcher.next.max(head.revision + 1);
    }
    Ok(Replayed::All)
}
