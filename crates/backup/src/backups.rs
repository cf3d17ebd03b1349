//! The backups in one place: listed, read and pruned.
//!
//! ```text
//!   holm-backups.json        that this is a place for backups, and whether they are sealed
//!   sets/ID.json             the description of a set, written last
//!   parts/ID-NUMBER          its rows (`part`)
//!   unfinished/ID.json       how far a backup has come that is not a set yet
//! ```

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base::Timestamp;
use bytes::Bytes;
use chrono::Utc;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio_util::task::AbortOnDropHandle;

use crate::description::{decode, encode};
use crate::error::{Error, Result, invalid};
use crate::hex::{from_digits, to_digits};
use crate::key::Key;
use crate::listing::{Listings, Remembered};
use crate::part::{Records, unpack};
use crate::place::Place;
use crate::replaced::split_off_replaced;
use crate::save::new_id;
use crate::set::{FORMAT, Kind, Part, Set, moments};
use crate::time;

const ABOUT: &str = "holm-backups.json";
pub(crate) const SETS: &str = "sets";
pub(crate) const PARTS: &str = "parts";
pub(crate) const UNFINISHED: &str = "unfinished";
const FOLDERS: [&str; 3] = [SETS, PARTS, UNFINISHED];

/// What to do about a description that cannot be read.
const ASIDE: &str = "to use the other backups, move it and its files in parts/ elsewhere";

/// Files that are read at once.
pub(crate) const AT_ONCE: usize = 8;

/// How often sets are listed again that change meanwhile.
pub(crate) const ATTEMPTS: u32 = 100;

/// How long files without a set are kept: a backup may be running that will name them.
const STRAY_AFTER: Duration = Duration::from_secs(86_400);

#[derive(Serialize, Deserialize)]
struct About {
    format: u32,
    /// Whether a key is needed.
    sealed: bool,
    /// An empty text that the key has sealed, in hexadecimal digits: it tells a wrong key from
    /// damage. Places of earlier programs have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_check: Option<String>,
    /// A random number, in the names of what databases keep for these backups.
    id: String,
}

impl About {
    /// Returns true if the place is known to have another key.
    fn refuses(&self, key: &Key) -> bool {
        let check = self.key_check.as_deref().and_then(from_digits);
        check.is_some_and(|check| key.open(ABOUT, &check).is_none())
    }
}

/// A place with backups of one database.
pub struct Backups {
    pub(crate) place: Place,
    pub(crate) key: Option<Arc<Key>>,
    pub(crate) id: String,
    pub(crate) remembered: Mutex<Remembered>,
}

/// What [`Backups::prune`] has deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Number of sets.
    pub sets: u64,
    /// Bytes of files.
    pub bytes: u64,
}

impl Backups {
    /// Opens a place with backups: a directory, or `s3://BUCKET/FOLDER`, `gs://BUCKET/FOLDER`,
    /// `az://CONTAINER/FOLDER`. What an object store needs stands in the environment, under the
    /// names that its own tools use: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`,
    /// `AWS_ENDPOINT`; `GOOGLE_SERVICE_ACCOUNT`; `AZURE_STORAGE_ACCOUNT_NAME`,
    /// `AZURE_STORAGE_ACCOUNT_KEY`.
    ///
    /// # Errors
    /// `Invalid` if there are no backups, or the key is missing or wrong; errors of the place.
    pub async fn open(target: &str, key: Option<Key>) -> Result<Backups> {
        let place = Place::open(target, false)?;
        if let Ok(found) = Backups::find(&place, key).await? {
            return Ok(found);
        }
        // A missing bucket looks like a missing file, until it is listed.
        place.any_name(&FOLDERS).await?;
        check_has_no_sets(&place, &new_id()?).await?;
        invalid(format!("{}: there are no backups here", place.name()))
    }

    /// Checks that a key fits the backups of a place, if there are any. Writes nothing.
    ///
    /// # Errors
    /// `Invalid` if the key is missing or wrong; errors of the place.
    pub async fn check_key(target: &str, key: Option<Key>) -> Result<()> {
        Backups::find(&Place::open(target, false)?, key).await.map(drop)
    }

    /// Checks the name of a place, without looking at the place.
    ///
    /// # Errors
    /// `Invalid` if it names neither a directory nor an object store.
    pub fn check_target(target: &str) -> Result<()> {
        Place::check(target)
    }

    /// As [`Backups::open`], for a place that may be new.
    ///
    /// # Errors
    /// As [`Backups::open`]; `Invalid` if there is something else in a new place.
    pub async fn open_or_create(target: &str, key: Option<Key>) -> Result<Backups> {
        let place = Place::open(target, true)?;
        let key = match Backups::find(&place, key).await? {
            Ok(found) => return Ok(found),
            Err(key) => key,
        };
        let id = new_id()?;
        if let Some(other) = place.any_name(&FOLDERS).await? {
            check_has_no_sets(&place, &id).await?;
            return invalid(format!(
                "{}: there is something else here, {other:?}: name a place that is empty or not \
                 there",
                place.name()
            ));
        }
        let key_check = key.as_ref().map(|key| key.seal(ABOUT, Vec::new())).transpose()?;
        let key_check = key_check.as_deref().map(to_digits);
        let about = About { format: FORMAT, sealed: key.is_some(), key_check, id };
        match place.create(ABOUT, encode(&about)?).await? {
            true => {
                place.create_folders(&FOLDERS)?;
                let (key, remembered) = (key.map(Arc::new), Mutex::default());
                Ok(Backups { place, key, id: about.id, remembered })
            }
            // Another program was faster.
            false => match Backups::find(&place, key).await? {
                Ok(found) => Ok(found),
                Err(_) => invalid(format!("{}: there are no backups here", place.name())),
            },
        }
    }

    /// Returns the backups of a place, or the key if there are none.
    async fn find(
        place: &Place,
        key: Option<Key>,
    ) -> Result<std::result::Result<Backups, Option<Key>>> {
        let Some(about) = place.get(ABOUT).await? else { return Ok(Err(key)) };
        let about: About = decode(&place.full(ABOUT), &about).map_err(|error| {
            error
                .advising("move it elsewhere, and the next command says what to write in its place")
        })?;
        check_format(&place.full(ABOUT), about.format)?;
        let name = place.name();
        match (about.sealed, &key) {
            (true, None) => {
                return invalid(format!(
                    "{name}: a key is needed to read the backups: name its file with --key-file, \
                     for a server with --backup-key"
                ));
            }
            (false, Some(_)) => {
                return invalid(format!(
                    "{name}: these backups are not encrypted: leave the key out; encrypted ones \
                     need a new place"
                ));
            }
            (true, Some(key)) if about.refuses(key) => {
                return invalid(format!(
                    "{name}: this is the wrong key: name the file with the key that these backups \
                     were made with; those with another key need a new place"
                ));
            }
            _ => {}
        }
        Ok(Ok(Backups {
            place: place.clone(),
            key: key.map(Arc::new),
            id: about.id,
            remembered: Mutex::default(),
        }))
    }

    /// Runs some work with these backups. `tell` is called again and again while a request to the
    /// place takes too long: it is repeated for minutes before the work fails.
    pub async fn watched<T>(
        &self,
        work: impl Future<Output = T>,
        mut tell: impl FnMut(&Error),
    ) -> T {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                error = self.place.overdue() => tell(&error),
                done = &mut work => return done,
            }
        }
    }

    /// Fails if the place has been emptied since it was opened.
    pub(crate) async fn check_is_there(&self) -> Result<()> {
        let about = self.place.get(ABOUT).await?;
        if about.is_none() {
            check_has_no_sets(&self.place, &self.id).await?;
        }
        let about = about.map(|text| decode::<About>(&self.place.full(ABOUT), &text));
        match about.transpose()?.is_some_and(|about| about.id == self.id) {
            true => Ok(()),
            false => invalid(format!(
                "{}: the backups that were here are gone: see to it that it is the right place, \
                 and begin anew",
                self.place.name()
            )),
        }
    }

    /// Writes a description.
    pub(crate) async fn write<T: Serialize>(&self, name: &str, what: &T) -> Result<()> {
        let text = encode(what)?;
        let contents = match &self.key {
            Some(key) => key.seal(name, text)?,
            None => text,
        };
        self.place.put(name, contents).await
    }

    /// Reads a description; `None` if it is gone.
    pub(crate) async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let Some(contents) = self.place.get(name).await? else { return Ok(None) };
        let place = self.place.full(name);
        let read = match self.key.as_ref().map(|key| key.open(name, &contents)) {
            Some(Some(opened)) => decode(&place, &opened),
            Some(None) => {
                let what = "its key is another one, or it was renamed or changed";
                let advice =
                    format!("check the key and the name first. If those are right: {ASIDE}");
                return Err(Error::Damaged { place, what: what.into() }.advising(&advice));
            }
            None => decode(&place, &contents),
        };
        read.map(Some).map_err(|error| error.advising(ASIDE))
    }

    /// Returns all sets, the oldest first.
    ///
    /// # Errors
    /// `Damaged`, `Invalid` for a set of a newer program; errors of the place.
    pub async fn sets(&self) -> Result<Vec<Set>> {
        Ok(split_off_replaced(self.stored_sets().await?).0)
    }

    /// The same with the logs that longer ones have replaced.
    pub(crate) async fn stored_sets(&self) -> Result<Vec<Set>> {
        self.in_order(self.named_sets(BTreeMap::new()).await?)
    }

    /// As [`Backups::sets`], for backups that are made again and again: most descriptions that the
    /// last call has read are not read again.
    pub(crate) async fn sets_to_build_on(&self) -> Result<Vec<Set>> {
        let remembered = || self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        let known = remembered().take();
        let named = self.named_sets(known).await?;
        remembered().sets = named.iter().cloned().collect();
        Ok(split_off_replaced(self.in_order(named)?).0)
    }

    /// Sorts sets by their ends; fails unless they are of one database.
    fn in_order(&self, named: Vec<(String, Set)>) -> Result<Vec<Set>> {
        // Two databases that begin on an empty place at the same time do not notice each other.
        let others = named.iter().filter(|(_, set)| set.database != named[0].1.database);
        let others: Vec<&str> = others.map(|(name, _)| &name[..]).collect();
        if !others.is_empty() {
            let what = format!(
                "it has backups of two databases: give each a place of its own. To restore one, \
                 move these files away, or all others, with their files in parts/: {}",
                others.join(" ")
            );
            return Err(Error::Damaged { place: self.place.full(SETS), what });
        }
        let mut sets: Vec<Set> = named.into_iter().map(|(_, set)| set).collect();
        sets.sort_by(|one, next| (one.through, &one.id).cmp(&(next.through, &next.id)));
        Ok(sets)
    }

    /// Returns all sets, with the names of their files. Those that are `known` are not read.
    async fn named_sets(&self, known: BTreeMap<String, Set>) -> Result<Vec<(String, Set)>> {
        let mut known = Listings::knowing(known);
        for _ in 0..ATTEMPTS {
            let names = self.place.description_names(SETS).await?;
            // The newest log first, before it is replaced.
            let new = names.iter().rev().filter(|it| !known.sets.contains_key(*it));
            let read = Vec::from_iter(new.cloned()).into_iter().map(|file| async move {
                let name = format!("{SETS}/{file}");
                let set: Option<Set> = self.read(&name).await?;
                if let Some(set) = &set {
                    check_format(&self.place.full(&name), set.format)?;
                }
                Ok::<_, Error>(set.map(|set| (file, set)))
            });
            // Most sets have the same keyspaces, and share the list.
            let lists = known.sets.values().map(|set| (set.keyspaces.as_ptr().addr(), set));
            let lists = BTreeMap::from_iter(lists).into_values().map(|set| set.keyspaces.clone());
            let mut lists = HashSet::<Arc<[_]>>::from_iter(lists);
            let mut read = stream::iter(read).buffered(AT_ONCE);
            while let Some(found) = read.try_next().await? {
                let Some((file, mut set)) = found else { continue };
                // A file may have been renamed, and is looked for and deleted by this name.
                set.id = file.trim_suffix(".json").to_string();
                match lists.get(&set.keyspaces) {
                    Some(same) => set.keyspaces = Arc::clone(same),
                    None => _ = lists.insert(Arc::clone(&set.keyspaces)),
                }
                known.sets.insert(file, set);
            }
            if known.confirm(&names) {
                return Ok(known.sets.into_iter().collect());
            }
        }
        Err(self.changes_too_fast())
    }

    pub(crate) fn changes_too_fast(&self) -> Error {
        let what = "files that are listed are gone each time they are read: try again when no \
                    pruning runs, or give the backup that follows a longer --every";
        Error::Place { place: self.place.full(SETS), what: what.into() }
    }

    /// Reads the records of a file.
    pub(crate) async fn records(&self, part: &Part) -> Result<Records> {
        let (name, file) = (&*part.name, self.file_of(part).await?);
        unpack(&self.place.full(name), name, &file, part.unpacked, self.key.as_deref())
    }

    /// Reads a file, and checks that it is as it was written.
    async fn file_of(&self, part: &Part) -> Result<Bytes> {
        let place = self.place.full(&part.name);
        let damaged = |what: &str| Error::Damaged { place: place.clone(), what: what.into() };
        // In a task of its own: a download that is read ahead and not polled runs out of time.
        let (from, name, len) = (self.place.clone(), part.name.clone(), part.bytes as usize);
        let task = tokio::spawn(async move { from.get_long(&name, len).await });
        let file = AbortOnDropHandle::new(task).await;
        let file = file.map_err(|error| Error::Invalid(error.to_string()))??;
        let file = file.ok_or_else(|| damaged("it is missing"))?;
        if sha256(&file) != part.sha256 {
            return Err(damaged("its digest is not the one that was noted"));
        }
        Ok(file)
    }

    /// Deletes what is not needed to restore any moment of the last `keep`, as far as it can be
    /// restored now. The newest full backup that has all its files stays, with all that follows it.
    /// The last pause in the backups does not count if it is longer than `keep` and than two days:
    /// it may come from a wrong clock.
    ///
    /// # Errors
    /// `Damaged` if the oldest full backup that would stay is not as it was written: nothing is
    /// deleted then. Errors of the place. It is safe to repeat.
    pub async fn prune(&self, keep: Duration) -> Result<Pruned> {
        let sets = self.stored_sets().await?;
        let moments = Vec::from_iter(sets.iter().map(|set| set.through));
        let oldest = match keep.is_zero() {
            true => Timestamp::MAX,
            false => crate::keeping::oldest(&moments, time::ago(Duration::ZERO), keep),
        };
        let mut whole: Vec<_> = sets.iter().filter(|set| set.kind == Kind::Full).collect();
        let first = whole.first().map(|set| set.through);
        let incomplete = self.incomplete(&whole).await?;
        whole.retain(|set| incomplete.iter().all(|it| it.id != set.id));
        let base = whole.iter().map(|set| set.through).filter(|it| *it <= oldest).max().or(first);
        let Some(base) = base else { return Ok(Pruned::default()) };
        let is_needed =
            |set: &&Set| set.through > base || set.kind == Kind::Full && set.through == base;
        if sets.iter().any(|set| !is_needed(&set))
            && let Some(kept) = whole.iter().find(|set| set.through == base)
        {
            // Otherwise the last backup that can be restored might go.
            let parts = stream::iter(kept.parts.clone());
            let reads = parts.map(|part| async move { self.file_of(&part).await.map(drop) });
            reads.buffered(AT_ONCE / 2).try_collect::<()>().await.map_err(|error| {
                error.advising(
                    "nothing is pruned until a later full backup is old enough: make one, if there \
                     is none",
                )
            })?;
        }
        let mut pruned = Pruned::default();
        // The newest first, so that an interruption leaves no changes without their full backup.
        for set in sets.iter().rev().filter(|set| !is_needed(set)) {
            self.remove(set).await?;
            pruned.sets += 1;
            pruned.bytes += set.bytes();
        }
        pruned.bytes += self.remove_strays().await?;
        Ok(pruned)
    }

    /// Deletes a set: first its description, so that none ever lacks a file.
    pub(crate) async fn remove(&self, set: &Set) -> Result<()> {
        self.place.delete(&format!("{SETS}/{}.json", set.id)).await?;
        let parts = set.parts.clone().into_iter();
        let removed = parts.map(|part| async move { self.place.delete(&part.name).await });
        stream::iter(removed).buffer_unordered(AT_ONCE).try_collect().await
    }

    /// Returns true if a set was replaced by a later one, or pruned.
    pub(crate) async fn is_gone(&self, id: &str) -> Result<bool> {
        Ok(self.place.get(&format!("{SETS}/{id}.json")).await?.is_none())
    }

    /// Deletes old files that nothing names: those of backups that were interrupted for good.
    async fn remove_strays(&self) -> Result<u64> {
        // Listed first: what is named later is still there, or new.
        let parts = self.place.list(PARTS).await?;
        let mut named: BTreeSet<String> = BTreeSet::new();
        let oldest = Utc::now() - STRAY_AFTER;
        for unfinished in self.unfinished_sets(oldest).await? {
            named.extend(unfinished.parts.into_iter().map(|part| part.name));
        }
        for set in self.stored_sets().await? {
            named.extend(set.parts.into_iter().map(|part| part.name));
        }
        let mut bytes = 0;
        for folder in FOLDERS {
            self.place.sweep(folder, oldest.into()).map_err(|error| Error::Place {
                place: self.place.full(folder),
                what: error.to_string(),
            })?;
        }
        for file in self.place.descriptions(UNFINISHED).await? {
            if file.changed < oldest {
                self.place.delete(&format!("{UNFINISHED}/{}", file.name)).await?;
            }
        }
        for file in parts {
            let name = format!("{PARTS}/{}", file.name);
            if file.changed < oldest && !named.contains(&name) {
                self.place.delete(&name).await?;
                bytes += file.bytes;
            }
        }
        Ok(bytes)
    }

    /// Returns the moments that can be restored: ranges of timestamps. A range of one timestamp is
    /// a moment alone.
    ///
    /// # Errors
    /// As [`Backups::sets`].
    pub async fn moments(&self) -> Result<Vec<(Timestamp, Timestamp)>> {
        Ok(moments(&self.sets().await?))
    }

    /// Returns how many of some sets lack a file. Unlike [`Backups::verify`], it reads none.
    ///
    /// # Errors
    /// Those of the place.
    pub async fn count_incomplete(&self, sets: &[Set]) -> Result<usize> {
        Ok(self.incomplete(&Vec::from_iter(sets)).await?.len())
    }
}

/// Fails if a place that lacks its first file has backups. That file is the oldest, so a store's
/// rule for old files deletes it first. With another `id` in it, the next backup has all rows.
async fn check_has_no_sets(place: &Place, id: &str) -> Result<()> {
    let names = place.description_names(SETS).await.unwrap_or_default();
    if names.is_empty() {
        return Ok(());
    }
    // Several, because one may be damaged.
    let mut sealed = true;
    for name in names.iter().take(AT_ONCE) {
        let set = place.get(&format!("{SETS}/{name}")).await?.unwrap_or_default();
        sealed &= serde_json::from_slice::<serde::de::IgnoredAny>(&set).is_err();
    }
    let about = About { format: FORMAT, sealed, key_check: None, id: id.to_string() };
    let what = format!(
        "it is missing, though there are backups: if a rule of the store deletes old files, remove \
         that. Then write {} into a file of this name, and run `holm backup verify`",
        serde_json::json!(about)
    );
    Err(Error::Place { place: place.full(ABOUT), what })
}

fn check_format(place: &str, format: u32) -> Result<()> {
    match format > FORMAT {
        false => Ok(()),
        true => invalid(format!(
            "{place}: a newer program has written it, in format {format}: use that one"
        )),
    }
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    to_digits(digest.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::set::tests::set;
    use crate::set::{Kind, Space};

    /// Only neighbours did, and the names of sets are random: a month of them took gigabytes.
    #[tokio::test]
    async fn sets_with_the_same_keyspaces_share_their_list() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::open_or_create(folder.path().to_str().unwrap(), None).await.unwrap();
        for through in 1..=6 {
            let space = Space { name: (through % 2).to_string(), buckets: None };
            let set = Set { keyspaces: [space].into(), ..set(Kind::Full, 0, through) };
            backups.write(&format!("{SETS}/{}.json", set.id), &set).await.unwrap();
        }
        let sets = backups.named_sets(BTreeMap::new()).await.unwrap();
        let lists = BTreeSet::from_iter(sets.iter().map(|(_, set)| set.keyspaces.as_ptr()));
        assert_eq!((sets.len(), lists.len()), (6, 2));
    }
}
