//! Where backups are: a directory, or a part of an object store.

use std::collections::BTreeSet;
use std::future::ready;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime};

use base::folder::comes_by_itself;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::client::{HttpError, HttpErrorKind};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, ObjectStoreScheme, PutMode, PutPayload, PutResult,
};
use rustls::crypto::ring;
use tokio::sync::Notify;
use url::Url;

use crate::directory;
use crate::error::{Error, Result, invalid};
use crate::patience::Patience;
use crate::refusals::{refuses_conditions, told};
use crate::settings::{self, sets};

/// Time for one request: three files at once take seven minutes at 1 Mbit/s.
const REQUEST_TIME: (&str, &str) = ("timeout", "10m");

/// Time for which a store may send nothing.
const SILENT_TIME: (&str, &str) = ("read_timeout", "30s");

/// Length of a file from which its upload may take longer than [`SILENT_TIME`].
const LONG_BYTES: usize = 64 << 10;

/// Such an upload is given up after this time, and a second more for so many bytes.
const UPLOAD_TIME: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_S: usize = 40_000;

/// Time after which a request is reported, beside that for its bytes.
const OVERDUE_TIME: Duration = Duration::from_secs(45);

/// A directory or an object store.
#[derive(Clone)]
pub(crate) struct Place {
    store: Arc<dyn ObjectStore>,
    /// The same without [`SILENT_TIME`]: a store is silent while it receives a file.
    uploads: Arc<dyn ObjectStore>,
    /// False for a directory, and if the user has set the time of requests.
    limits_uploads: bool,
    /// `None` if each failure is told at once.
    patience: Option<Patience>,
    /// Is told again and again while a request takes too long.
    overdue: Arc<Notify>,
    within: Path,
    /// As the user wrote it.
    name: String,
    directory: Option<PathBuf>,
}

/// A file that is there.
pub(crate) struct Found {
    /// Its name, without the directory.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) changed: chrono::DateTime<chrono::Utc>,
}

impl Place {
    /// Opens a place. Creates a directory that is missing, if it may.
    pub(crate) fn open(target: &str, may_create: bool) -> Result<Place> {
        match types::file_url::path_of(target).map_err(Error::Invalid)? {
            Some(path) => Place::directory(target, &path, may_create),
            None if target.contains("://") => Place::remote(target),
            None => Place::directory(target, target.as_ref(), may_create),
        }
    }

    fn directory(target: &str, path: &std::path::Path, may_create: bool) -> Result<Place> {
        let name = target.trim_end_matches('/').to_string();
        let failed = |error: std::io::Error| {
            let what = match error.kind() {
                std::io::ErrorKind::NotFound => "there is no such directory".to_string(),
                _ => error.to_string(),
            };
            Error::of_place(name.clone(), what, &error)
        };
        if path.is_empty() {
            return invalid("name a directory, or an object store as in s3://BUCKET/FOLDER");
        }
        if path.is_file() {
            let what =
                "this is a file, and backups are in a directory: `holm import` reads an export";
            return Err(Error::Place { place: name, what: what.into() });
        }
        if may_create {
            directory::prepare(path).map_err(failed)?;
        }
        let path = std::fs::canonicalize(path).map_err(failed)?;
        let store = LocalFileSystem::new_with_prefix(&path);
        let store = store.map_err(|error| told(&name, &error))?.with_fsync(true);
        let (store, within, directory) = (Arc::new(store), Path::default(), Some(path));
        Ok(Place {
            uploads: store.clone(),
            store,
            limits_uploads: false,
            patience: None,
            overdue: Arc::default(),
            within,
            name,
            directory,
        })
    }

    /// Fails if no place can have this name.
    pub(crate) fn check(target: &str) -> Result<()> {
        match types::file_url::path_of(target).map_err(Error::Invalid)? {
            None if target.contains("://") => Place::address(target).map(drop),
            _ => Ok(()),
        }
    }

    fn address(target: &str) -> Result<Url> {
        let url = Url::parse(target);
        let has_secrets = match &url {
            Ok(url) => {
                !url.username().is_empty() || url.password().is_some() || url.query().is_some()
            }
            // A secret with a slash is taken for a port. The other message repeats the address.
            Err(_) => target.contains(['@', '?']),
        };
        if has_secrets {
            return invalid(
                "an address is no place for secrets: set them in the environment, as in \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            );
        }
        let url =
            url.map_err(|error| Error::Invalid(format!("{target:?} is no address: {error}")))?;
        if url.fragment().is_some() {
            // Two folders that differ only behind it would be one.
            return invalid(format!("{target:?}: an address ends at `#`: write %23 for that sign"));
        }
        use ObjectStoreScheme::{AmazonS3, GoogleCloudStorage, Http, MicrosoftAzure};
        match ObjectStoreScheme::parse(&url) {
            Ok((AmazonS3 | GoogleCloudStorage | MicrosoftAzure, _)) => Ok(url),
            Ok((Http, _)) => invalid(format!(
                "{target:?}: for a store at its own address, write s3://BUCKET/FOLDER and set \
                 AWS_ENDPOINT to that address"
            )),
            _ => invalid(format!(
                "{target:?}: backups go to a directory, or to s3://BUCKET/FOLDER, \
                 gs://BUCKET/FOLDER or az://CONTAINER/FOLDER"
            )),
        }
    }

    fn remote(target: &str) -> Result<Place> {
        let url = Place::address(target)?;
        // The program has one library for TLS, and has to choose its cryptography.
        static CHOSEN: Once = Once::new();
        #[expect(deprecated, reason = "the others need more than a C compiler")]
        CHOSEN.call_once(|| drop(ring::default_provider().install_default()));
        let name = target.trim_end_matches('/').to_string();
        let settings = settings::read(url.scheme(), std::env::vars_os());
        let settings = settings.map_err(|what| Error::Place { place: name.clone(), what })?;
        let open = |times: &[(&str, &str)]| {
            // Not every server that speaks S3 can delete several files with one request, and the
            // library repeats no part of such a request.
            let singly = ["AWS_DISABLE_BULK_DELETE", "GOOGLE_DISABLE_BULK_DELETE"];
            let ours = times.iter().copied().chain(singly.map(|name| (name, "true")));
            let is_used = |name| times.contains(&SILENT_TIME) || !sets(name, SILENT_TIME);
            let given = settings.iter().filter(|(name, _)| is_used(name));
            let all = ours.chain(given.map(|(name, value)| (&**name, &**value)));
            object_store::parse_url_opts(&url, all).map_err(|error| told(&name, &error))
        };
        let (store, within) = open(&[REQUEST_TIME, SILENT_TIME])?;
        let (uploads, patience) = (open(&[REQUEST_TIME])?.0.into(), Some(Patience::default()));
        let limits_uploads = !settings.iter().any(|(name, _)| sets(name, REQUEST_TIME));
        Ok(Place {
            store: store.into(),
            uploads,
            limits_uploads,
            patience,
            overdue: Arc::default(),
            within,
            name,
            directory: None,
        })
    }

    /// Returns the same place, for a caller that tells each failure and tries again by itself.
    pub(crate) fn without_patience(&self) -> Place {
        Place { patience: None, ..self.clone() }
    }

    async fn ask<T, F>(&self, request: impl Fn() -> F) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.send(0, request).await
    }

    /// Makes a request that sends or gets so many bytes.
    async fn send<T, F>(&self, len: usize, request: impl Fn() -> F) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut answer = std::pin::pin!(async {
            match &self.patience {
                Some(patience) => patience.ask(request).await,
                None => request().await,
            }
        });
        loop {
            match tokio::time::timeout(OVERDUE_TIME + time_for(len), &mut answer).await {
                Ok(answer) => return answer,
                Err(_) => self.overdue.notify_waiters(),
            }
        }
    }

    /// Waits until a request takes too long.
    pub(crate) async fn overdue(&self) -> Error {
        self.overdue.notified().await;
        let what = format!(
            "a request has taken more than {OVERDUE_TIME:?}, and is still waited for: check the \
             store, and the network to it"
        );
        Error::Place { place: self.name.clone(), what }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns what the user knows a file by.
    pub(crate) fn full(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    fn path(&self, file: &str) -> Path {
        Path::from_iter(self.within.parts().chain(Path::from(file).parts()))
    }

    /// Writes a file, durably. It is there as a whole or not at all.
    pub(crate) async fn put(&self, file: &str, contents: Vec<u8>) -> Result<()> {
        let (path, contents) = (self.path(file), PutPayload::from(contents));
        let put =
            self.send(contents.content_length(), || self.put_once(&path, contents.clone())).await;
        put.map(drop).map_err(|error| told(&self.full(file), &error))
    }

    async fn put_once(&self, path: &Path, contents: PutPayload) -> object_store::Result<PutResult> {
        let len = contents.content_length();
        if len < LONG_BYTES {
            return self.store.put(path, contents).await;
        }
        let put = self.uploads.put(path, contents);
        if !self.limits_uploads {
            return put.await;
        }
        let time = UPLOAD_TIME + time_for(len);
        tokio::time::timeout(time, put).await.map_err(|_| {
            let late = std::io::Error::other(format!(
                "{len} bytes were not taken within {time:?}: check the store; on a link below \
                 1 Mbit/s set AWS_TIMEOUT=1h (or GOOGLE_TIMEOUT, AZURE_TIMEOUT)"
            ));
            let source = HttpError::new(HttpErrorKind::Timeout, late).into();
            object_store::Error::Generic { store: "upload", source }
        })?
    }

    /// Reads a file; `None` if there is none.
    pub(crate) async fn get(&self, file: &str) -> Result<Option<Bytes>> {
        self.get_long(file, 0).await
    }

    /// The same for one of about this length.
    pub(crate) async fn get_long(&self, file: &str, len: usize) -> Result<Option<Bytes>> {
        match self
            .send(len, || async { self.store.get(&self.path(file)).await?.bytes().await })
            .await
        {
            Ok(found) => Ok(Some(found)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(told(&self.full(file), &error)),
        }
    }

    /// Returns the files of a folder.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<Found>> {
        let found = |file: ObjectMeta| Found {
            name: file.location.filename().unwrap_or_default().to_string(),
            bytes: file.size,
            changed: file.last_modified,
        };
        let list = || self.store.list(Some(&self.path(folder))).map_ok(found).try_collect();
        self.ask(list).await.map_err(|error| told(&self.full(folder), &error))
    }

    /// As [`Place::list`], without what file managers and editors leave beside descriptions.
    pub(crate) async fn descriptions(&self, folder: &str) -> Result<Vec<Found>> {
        let mut found = self.list(folder).await?;
        found.retain(|file| is_description(&file.name));
        Ok(found)
    }

    /// Returns only their names. A directory is read directly: the library also looks at each file,
    /// which takes long, and leaves out one that is replaced meanwhile.
    pub(crate) async fn description_names(&self, folder: &str) -> Result<BTreeSet<String>> {
        let Some(path) = self.directory.as_ref().map(|directory| directory.join(folder)) else {
            return Ok(self.descriptions(folder).await?.into_iter().map(|it| it.name).collect());
        };
        let list = move || -> std::io::Result<Vec<String>> {
            let files = std::fs::read_dir(path)?;
            files.map(|file| Ok(file?.file_name().to_string_lossy().into_owned())).collect()
        };
        match tokio::task::spawn_blocking(list).await.unwrap_or_else(|error| Err(error.into())) {
            Ok(names) => Ok(names.into_iter().filter(|name| is_description(name)).collect()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(BTreeSet::new()),
            Err(error) => Err(Error::Place { place: self.full(folder), what: error.to_string() }),
        }
    }

    /// Writes a file, unless it is there. In a store without conditional writes, two calls at once
    /// may both succeed.
    pub(crate) async fn create(&self, file: &str, contents: Vec<u8>) -> Result<bool> {
        let (path, contents) = (self.path(file), Bytes::from(contents));
        let create = || self.store.put_opts(&path, contents.clone().into(), PutMode::Create.into());
        match (self.ask(create).await, self.directory.clone()) {
            (Ok(_), _) => Ok(true),
            (Err(object_store::Error::AlreadyExists { .. }), _) => Ok(false),
            (Err(error), Some(folder)) if directory::may_lack_links(&error) => {
                let name = file.to_string();
                let create = move || directory::create_in_place(&folder, &name, &contents);
                let created = tokio::task::spawn_blocking(create).await;
                let created = created.unwrap_or_else(|error| Err(error.into()));
                created.map_err(|it| Error::of_place(self.full(file), it.to_string(), &it))
            }
            (Err(error), None) if refuses_conditions(&error) => match self.get(file).await? {
                Some(_) => Ok(false),
                None => self.put(file, contents.into()).await.map(|()| true),
            },
            (Err(error), _) => Err(told(&self.full(file), &error)),
        }
    }

    /// Returns the name of something that is here, except for what any folder can have, and
    /// for these `folders` while they are empty.
    pub(crate) async fn any_name(&self, folders: &[&str]) -> Result<Option<String>> {
        let found = match &self.directory {
            Some(at) => self.store.list_with_delimiter(Some(&self.within)).await.map(|found| {
                let is_unused = |name: &str| {
                    folders.contains(&name)
                        && at.join(name).read_dir().is_ok_and(|mut all| all.next().is_none())
                };
                let files = found.objects.into_iter().map(|file| file.location);
                let is_other = |it: &Path| {
                    !it.filename().is_some_and(|name| comes_by_itself(name) || is_unused(name))
                };
                files.chain(found.common_prefixes).find(is_other)
            }),
            // A folder of a store is an empty object, or a name that may outlast its objects.
            None => {
                let files =
                    || self.store.list(Some(&self.within)).try_filter(|it| ready(it.size > 0));
                let first = self.ask(|| async { files().try_next().await }).await;
                first.map(|file| file.map(|file| file.location))
            }
        };
        Ok(found.map_err(|error| told(&self.name, &error))?.map(|path| path.to_string()))
    }

    /// Creates folders in a directory that are closed to other users. It may be open to all.
    pub(crate) fn create_folders(&self, folders: &[&str]) -> Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let created = folders.iter().try_for_each(|it| directory::create_folder(directory, it));
        created.map_err(|error| Error::of_place(self.name.clone(), error.to_string(), &error))
    }

    /// Deletes what is left of files in a directory that were never whole. They have a number sign
    /// in their names, and are not listed.
    pub(crate) fn sweep(&self, folder: &str, oldest: SystemTime) -> std::io::Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let Ok(files) = std::fs::read_dir(directory.join(folder)) else { return Ok(()) };
        let remove_if_old = |file: std::fs::DirEntry| {
            let is_part = file.file_name().to_string_lossy().contains('#');
            match is_part && file.metadata()?.modified()? < oldest {
                true => std::fs::remove_file(file.path()),
                false => Ok(()),
            }
        };
        for file in files {
            match remove_if_old(file?) {
                // A backup beside this has finished it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                done => done?,
            }
        }
        Ok(())
    }

    /// Deletes a file, if it is there.
    pub(crate) async fn delete(&self, file: &str) -> Result<()> {
        let path = self.path(file);
        match self.ask(|| self.store.delete(&path)).await {
            Err(object_store::Error::NotFound { .. }) | Ok(()) => Ok(()),
            Err(error) => Err(told(&self.full(file), &error)),
        }
    }
}

/// Returns the time that some bytes take on a thin link.
fn time_for(len: usize) -> Duration {
    Duration::from_secs((len / UPLOAD_BYTES_PER_S) as u64)
}

fn is_description(name: &str) -> bool {
    name.ends_with(".json") && !name.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_may_be_named_by_any_form_of_a_file_url() {
        let temporary = std::env::temp_dir().canonicalize().unwrap();
        for scheme in ["file:", "file://", "FILE://localhost"] {
            let url = format!("{scheme}{}/%2e", temporary.display());
            assert_eq!(Place::open(&url, false).unwrap().directory.as_ref(), Some(&temporary));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_has_time_by_its_length() {
        use object_store::throttle::{ThrottleConfig, ThrottledStore};
        let slow = ThrottleConfig { wait_put_per_call: 2 * UPLOAD_TIME, ..Default::default() };
        let uploads = Arc::new(ThrottledStore::new(object_store::memory::InMemory::new(), slow));
        let place = Place { uploads, limits_uploads: true, ..Place::open("/", false).unwrap() };
        place.put("long", vec![0; 2_000_000]).await.unwrap();
        let error = place.put("short", vec![0; 80_000]).await.unwrap_err().to_string();
        assert!(error.contains("not taken within 32s"), "{error}");
    }

    /// The status said for ten minutes that all was well.
    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_slow_for_its_length_is_reported_and_goes_on() {
        use object_store::throttle::{ThrottleConfig, ThrottledStore};
        let slow = ThrottleConfig { wait_put_per_call: 2 * OVERDUE_TIME, ..Default::default() };
        let uploads = Arc::new(ThrottledStore::new(object_store::memory::InMemory::new(), slow));
        let place = Place { uploads, ..Place::open("/", false).unwrap() };
        for (len, is_reported) in [(80_000, true), (2_000_000, false)] {
            let reported = tokio::time::timeout(10 * OVERDUE_TIME, place.overdue());
            let (reported, put) = tokio::join!(reported, place.put("a", vec![0; len]));
            assert_eq!((reported.is_ok(), put.is_ok()), (is_reported, true));
        }
    }

    #[test]
    fn a_wrong_target_is_told_with_what_to_write() {
        for (target, advice) in [
            ("", "name a directory"),
            ("file://", "names no directory"),
            ("file://host/folder", "file:///PATH"),
            ("ftp://host/folder", "s3://BUCKET/FOLDER"),
            ("s3://key:secret@bucket/folder", "AWS_ACCESS_KEY_ID"),
            ("s3://key:a/secret@bucket/folder", "AWS_ACCESS_KEY_ID"),
            ("https://store.example/bucket/folder", "AWS_ENDPOINT"),
            ("s3:///folder", "s3://BUCKET/FOLDER"),
            ("https://a.blob.core.windows.net/c?sig=secret", "in the environment"),
            ("s3://bucket/set#1", "write %23"),
            ("/there/is/no/such", "no such directory"),
        ] {
            let error = Place::open(target, false).err().unwrap().to_string();
            assert!(error.contains(advice) && !error.contains("secret@"), "{target}: {error}");
        }
    }
}
