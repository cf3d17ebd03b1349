//! Restoring: a database as it was at a moment.
//!
//! ```text
//!   the sets that lead there, in order ──► their rows up to the moment ──► the database
//!                                          each with its lifetime
//! ```
//!
//! Rows are written as they come, so the database is whole only at the end. Until then a note in it
//! says so ([`notes`]). A restore that was interrupted writes everything again, with the same
//! result.

mod etcd;
mod filler;
mod notes;

use std::collections::BTreeMap;
use std::sync::Arc;

use base::key::ETCD_MEMBERS;
use base::{KeyRange, Timestamp, text};
use futures_util::{StreamExt, stream};
use holm_client::{Database, Durability, Keyspace, KeyspaceOptions};

pub use self::etcd::check_replaceable;
use self::filler::{Batch, Filler, Row};
pub(crate) use self::notes::NOTES;
use self::notes::{Claim, Note, has_rows, noted};
pub use self::notes::{half_restored, in_part_at, stop_restore};
use crate::backups::Backups;
use crate::chain::is_recovered_since;
use crate::error::{Error, Result, invalid};
use crate::lifetimes::Lifetimes;
use crate::part::Record;
use crate::save::new_id;
use crate::set::{Kind, Set, lead, way_around};

/// Transactions at once, where no key is written twice.
const BATCHES_AT_ONCE: usize = 4;

/// Files that are read ahead.
const PARTS_AHEAD: usize = 3;

/// What to restore.
#[derive(Default)]
pub struct RestoreOptions<'p> {
    /// The moment; the newest if it is left out.
    pub to: Option<Timestamp>,
    /// Only some rows, beside what the database has.
    pub only: Option<Selection>,
    /// Whether the caller throws the database away if this fails, so that it needs no note.
    pub is_new: bool,
    /// Is told the number of rows so far.
    pub progress: Option<&'p (dyn Fn(u64) + Send + Sync)>,
}

/// Rows of one keyspace.
#[derive(Debug, Clone)]
pub struct Selection {
    /// The keyspace in the backup.
    pub keyspace: String,
    /// How their keys begin.
    pub prefix: Vec<u8>,
    /// The keyspace in the database, which must be new or empty.
    pub into: String,
}

/// What was restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The moment.
    pub timestamp: Timestamp,
    /// Number of rows that were written, those included that were written again or deleted.
    pub rows: u64,
    /// Number of keyspaces.
    pub keyspaces: u64,
    /// Those that may lack rows, because an earlier restore was writing into them at that moment.
    pub in_part: Vec<String>,
}

/// Where the rows of a keyspace go.
struct Target {
    name: String,
    keyspace: Keyspace,
    range: KeyRange,
    /// `None` in a new database, which no other restore can reach.
    claim: Option<Arc<Claim>>,
}

impl Backups {
    /// Restores a database as it was at a moment, into keyspaces that are new or empty.
    ///
    /// Users and holds are not in a backup. A key whose lifetime is over by now is deleted at once.
    ///
    /// # Errors
    /// `Invalid` if that moment is not there, or a keyspace has rows or is [in
    /// use](check_replaceable); `Damaged`; errors of both.
    pub async fn restore(&self, db: &Database, options: &RestoreOptions<'_>) -> Result<Restored> {
        let sets = self.sets().await?;
        let begun = if options.is_new { None } else { self.begun(db, options).await? };
        let to = options.to.or(begun.map(|(to, _)| to));
        if to.is_none() {
            self.check_chain(&sets)?;
        }
        let as_before = begun.and_then(|(_, base)| base).map(|base| based_on(sets.clone(), base));
        let way = match as_before.as_deref().map(|sets| lead(sets, to)) {
            Some(Ok(way)) => way,
            Some(Err(_)) if options.to.is_none() => lead(&sets, to).map_err(|_| pruned())?,
            _ => lead(&sets, to)?,
        };
        let base = way.first().map_or(Timestamp::ZERO, |set| set.through);
        let end = way.last().map_or(Timestamp::ZERO, |set| set.through);
        let timestamp = to.map_or(end, |to| to.min(end));
        let targets = self.targets(db, options, &way, timestamp).await?;
        if targets.values().any(|target| etcd::has_revisions(&target.name)) {
            etcd::give_up_past(db).await?;
        }
        let durability = if options.is_new { Durability::None } else { Durability::Sync };
        let mut filler = Filler::new(db, durability, options.progress);
        let (began, mut at) = (db.now().await?, None);
        let span = (base, timestamp);
        while !self.apply_all(span, &mut at, &targets, &mut filler).await? {}
        if options.is_new {
            // Other commits are durable already, and this would wait for all shards.
            db.sync().await?;
        } else if is_recovered_since(db, began).await? {
            return invalid(
                "the cluster was recovered meanwhile, and may have lost rows of this restore: run \
                 it again"
                    .to_string(),
            );
        }
        let claims: Vec<_> = targets.values().filter_map(|it| it.claim.as_deref()).collect();
        notes::release(db, &claims).await?;
        // Within a log, only its beginning and its end are known.
        let nearest = &way[way.len().saturating_sub(if timestamp < end { 2 } else { 1 })..];
        let in_part =
            targets.iter().filter(|it| nearest.iter().any(|set| set.in_part.contains(it.0)));
        let in_part = in_part.map(|(_, target)| target.name.clone()).collect();
        Ok(Restored { timestamp, rows: filler.rows(), keyspaces: targets.len() as u64, in_part })
    }

    /// Applies the sets that lead to a moment. Returns false if one was replaced meanwhile, as the
    /// newest log is every few seconds: then another one leads there.
    async fn apply_all(
        &self,
        (base, to): (Timestamp, Timestamp),
        at: &mut Option<Timestamp>,
        targets: &BTreeMap<String, Target>,
        filler: &mut Filler<'_>,
    ) -> Result<bool> {
        let sets = based_on(self.sets().await?, at.map_or(base, |at| at.max(base)));
        for set in lead(&sets, Some(to)).map_err(|_| pruned())? {
            let reach = set.through.min(to);
            if at.is_some_and(|at| reach <= at) {
                continue;
            }
            match self.apply(set, to, targets, filler).await {
                Ok(()) => *at = Some(reach),
                Err(Error::Damaged { .. }) if self.is_gone(&set.id).await? => {
                    filler.wait(0).await?;
                    return Ok(false);
                }
                Err(error) => {
                    let Some(mut around) = way_around(&sets, set, to) else { return Err(error) };
                    if targets.values().any(|target| target.claim.is_some()) {
                        around += ", after deleting the rows that this restore has left";
                    }
                    return Err(error.advising(&around));
                }
            }
        }
        Ok(true)
    }

    fn note(&self, target: &str, options: &RestoreOptions<'_>, to: Timestamp) -> Note {
        let only = options.only.as_ref();
        Note {
            backups: self.id.clone(),
            to: to.to_string(),
            keyspace: only.map_or(target, |only| &only.keyspace).to_string(),
            prefix: only.map_or(Vec::new(), |only| only.prefix.clone()),
            is_newest: options.to.is_none(),
            is_only: only.is_some(),
            base: None,
            run: String::new(),
        }
    }

    /// Returns the moment to which a restore that was interrupted was going, and that of its full
    /// backup.
    async fn begun(
        &self,
        db: &Database,
        options: &RestoreOptions<'_>,
    ) -> Result<Option<(Timestamp, Option<Timestamp>)>> {
        let Some(notes) = db.find_keyspace(NOTES).await? else { return Ok(None) };
        let snapshot = db.snapshot().await?;
        for row in snapshot.scan(&notes, ..).collect().await? {
            let name = String::from_utf8_lossy(row.key()).into_owned();
            let Ok(found) = serde_json::from_slice::<Note>(row.value()) else { continue };
            let Some(to) = found.to.parse().ok().map(Timestamp::from_raw) else { continue };
            let is_wanted = options.only.as_ref().map_or(!found.is_only, |only| only.into == name);
            let is_then = options.to.is_none_or(|wanted| wanted == to);
            let goes_on = is_wanted && is_then && self.note(&name, options, to).goes_on_as(&found);
            if !goes_on {
                continue;
            }
            // Its rows are deleted if it was given up. A user who may only write cannot tell.
            match has_rows(db, &name).await {
                Ok(false) => {}
                Ok(true) | Err(Error::Database(holm_client::Error::Denied(_))) => {
                    return Ok(Some((to, found.base.map(Timestamp::from_raw))));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Creates the keyspaces, and sees to it that nothing is mixed with other rows.
    async fn targets(
        &self,
        db: &Database,
        options: &RestoreOptions<'_>,
        way: &[&Set],
        to: Timestamp,
    ) -> Result<BTreeMap<String, Target>> {
        let all = way.iter().flat_map(|set| &set.keyspaces[..]);
        let buckets: BTreeMap<&str, Option<u32>> =
            all.map(|space| (&*space.name, space.buckets)).collect();
        if let Some(only) = &options.only
            && !buckets.contains_key(&*only.keyspace)
        {
            let known: Vec<&str> = buckets.into_keys().collect();
            return invalid(format!(
                "there was no keyspace {:?} then: there were {}",
                only.keyspace,
                if known.is_empty() { "none".into() } else { text::some_of(&known) }
            ));
        }
        if options.only.as_ref().is_some_and(|only| only.into == NOTES) {
            return invalid(format!("restores keep their notes in {NOTES:?}: choose another name"));
        }
        let wanted = buckets.into_iter().filter_map(|(name, buckets)| match &options.only {
            Some(only) if only.keyspace == name => {
                Some((name, buckets, &*only.into, &only.prefix[..]))
            }
            Some(_) => None,
            None => Some((name, buckets, name, &[][..])),
        });
        let wanted: Vec<_> = wanted.collect();
        let base = way.first().map(|set| set.through.raw());
        let run = new_id()?;
        let note = |into: &str| Note { base, run: run.clone(), ..self.note(into, options, to) };
        // All are checked before anything is noted: a note lets the next restore write over rows.
        for (name, _, into, _) in &wanted {
            let begun = if options.is_new { None } else { noted(db, into).await? };
            if !begun.as_ref().is_some_and(|begun| begun.goes_on_as(&note(into)))
                && has_rows(db, into).await?
            {
                return invalid(match begun {
                    None if options.only.is_none() && *into == ETCD_MEMBERS => format!(
                        "the keyspace {into:?} has rows, because the server has run with --etcd: \
                         restore into a new directory, or into a server that never has"
                    ),
                    None => format!(
                        "the keyspace {into:?} has rows: restore into a new one (--only {} \
                         --into NAME), or into a new directory",
                        base::text::shell_word(name)
                    ),
                    Some(Note { is_only: true, keyspace, .. }) if options.only.is_none() => {
                        format!(
                            "the keyspace {into:?} is left of a restore with --only {}: delete its \
                         rows (with --keyspace, `delete --all`), or go on with that one",
                            base::text::shell_word(&keyspace)
                        )
                    }
                    Some(Note { to: then, is_newest, .. }) if then != to.to_string() => format!(
                        "the keyspace {into:?} is left of a restore to another moment, which may \
                         still be running: delete its rows (with --keyspace, `delete --all`), or \
                         go on with that one ({})",
                        if is_newest { "without --to".into() } else { format!("--to @{then}") }
                    ),
                    Some(_) => format!(
                        "the keyspace {into:?} is left of another restore, or of one from a \
                         backup that is gone: delete its rows (with --keyspace, `delete --all`), \
                         or restore the same again"
                    ),
                });
            }
        }
        for (_, _, into, _) in &wanted {
            check_replaceable(db, into).await?;
        }
        let mut targets = BTreeMap::new();
        for (name, buckets, into, prefix) in wanted {
            let kind = buckets.map_or(KeyspaceOptions::new(), |n| KeyspaceOptions::new().hashed(n));
            let keyspace = db.keyspace_with(into, kind).await?;
            let range = if prefix.is_empty() { (..).into() } else { KeyRange::prefix(prefix) };
            let target = Target { name: into.to_string(), keyspace, range, claim: None };
            targets.insert(name.to_string(), target);
        }
        if !options.is_new {
            let wanted: Vec<_> = targets.values().map(|it| (&*it.name, note(&it.name))).collect();
            let claims = notes::claim(db, &wanted).await?;
            targets.values_mut().zip(claims).for_each(|(it, claim)| it.claim = Some(claim.into()));
        }
        Ok(targets)
    }

    async fn apply(
        &self,
        set: &Set,
        to: Timestamp,
        targets: &BTreeMap<String, Target>,
        filler: &mut Filler<'_>,
    ) -> Result<()> {
        // In a log a key may come several times, so its order matters.
        let at_once = if set.kind == Kind::Log { 1 } else { BATCHES_AT_ONCE };
        let parts = stream::iter(set.parts.clone())
            .map(|part| async move { self.records(&part).await })
            .buffered(PARTS_AHEAD);
        let mut parts = std::pin::pin!(parts);
        let (mut batch, mut lifetimes) = (Batch::default(), Lifetimes::default());
        let mut at: Option<(String, &Target)> = None;
        while let Some(records) = parts.next().await {
            for record in records? {
                match record? {
                    Record::Keyspace(name) => {
                        at = targets.get(&name).map(|target| (name, target));
                    }
                    Record::Row { key, value, ts } => {
                        let Some((name, target)) = &at else { continue };
                        if ts > to || !target.range.contains(&key) {
                            continue;
                        }
                        let until_ms = lifetimes.end_of(name, &key, ts);
                        batch.add(target, Row { key, value, until_ms });
                        if filler.is_full(&batch) {
                            filler.write(std::mem::take(&mut batch), at_once).await?;
                        }
                    }
                    Record::Lifetime { key, until_ms, ts } => {
                        if let Some((name, target)) = &at
                            && ts <= to
                            && target.range.contains(&key)
                        {
                            lifetimes.note(name, &key, ts, until_ms);
                        }
                    }
                }
            }
            // Each row keeps its whole file in memory, and a prefix may have few in each.
            filler.write(std::mem::take(&mut batch), at_once).await?;
        }
        filler.wait(0).await
    }
}

fn pruned() -> Error {
    Error::Invalid(
        "the backup with which this restore began is gone, as after `holm backup prune`: delete \
         the rows that it has left (with --keyspace, `delete --all`), then restore a later moment"
            .into(),
    )
}

/// Leaves out the full backups after a timestamp.
fn based_on(mut sets: Vec<Set>, base: Timestamp) -> Vec<Set> {
    sets.retain(|set| set.kind != Kind::Full || set.through <= base);
    sets
}
