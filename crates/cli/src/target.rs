//! The target of `--db`, which is a directory or a server, and how to open it.

use std::ffi::OsString;
use std::fmt;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use base::text;
use holm::{Db, Options};
use holm_client::Place;
use server::paths;

use crate::commands::status::HERE;
use crate::exit::{Code, Failure, Result};
use crate::form::shown;
use crate::login::{has_login, log_in};
use crate::store::{self, Keyspace, Store, Waiting};

/// The folder in which a restore into an empty directory works.
pub(crate) const UNFINISHED: &str = "restore.unfinished";

/// The default keyspace.
pub(crate) const DEFAULT_KEYSPACE: &str = "default";

/// The default directory of the database.
pub(crate) const DEFAULT_DB: &str = "./holm-data";

/// The name of a database as given by the user. It need not be UTF-8, and is shown in text form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Name(pub(crate) OsString);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&shown(&self.0))
    }
}

/// A database, and the keyspace for a command.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) db: Name,
    /// True if a flag or a variable has named it, even as the default.
    pub(crate) is_db_given: bool,
    pub(crate) keyspace: String,
    /// True if `--keyspace` was given, even as the default.
    pub(crate) is_keyspace_given: bool,
    /// The folder of the certificates for servers with TLS.
    pub(crate) certs: Option<PathBuf>,
    /// The user of a server.
    pub(crate) user: Option<String>,
    /// The memory budget of a local database.
    pub(crate) memory_bytes: usize,
}

impl Target {
    /// Returns the directory of the database.
    ///
    /// # Errors
    /// If the target is a server, because the caller needs files.
    pub(crate) fn directory(&self) -> Result<PathBuf> {
        match self.place()? {
            Place::Directory(directory) => Ok(directory),
            Place::Servers(_) => Err(Failure::usage(format!(
                "{}: this works on the files of a database that is not being served: give --db its \
                 directory",
                self.db
            ))),
        }
    }

    /// Changes the target, if another one was given.
    pub(crate) fn choose(&mut self, db: Option<String>) {
        if let Some(db) = db {
            self.db = Name(db.into());
        }
    }

    /// Changes the target to a server, if it is the default directory.
    pub(crate) fn serves_by_default(&mut self, url: &str) {
        if self.db.0 == DEFAULT_DB {
            self.db = Name(url.into());
        }
    }

    /// Parses the target.
    ///
    /// # Errors
    /// A usage error if it is neither a directory nor the address of a server.
    fn place(&self) -> Result<Place> {
        let db = &self.db.0;
        let text = db.to_string_lossy();
        let place = holm_client::place_of(&text);
        match place.map_err(|error| Failure::usage(error.to_string()))? {
            // A path keeps its original bytes. The path of a URL differs from the text.
            Place::Directory(directory) if directory.as_os_str() == &*text => {
                let directory = paths::given(db);
                let failure = |what| Failure::usage(format!("{}: {what}", self.db));
                directory.map(Place::Directory).map_err(failure)
            }
            _ if db.to_str().is_none() => {
                Err(Failure::usage(format!("{}: a URL is UTF-8: write a path", self.db)))
            }
            place => Ok(place),
        }
    }

    /// Returns true if other users of this machine can read the database.
    pub(crate) fn is_public(&self) -> bool {
        let is_open = |path: &Path| path.metadata().is_ok_and(|it| it.mode() & 0o005 == 0o005);
        match self.place() {
            // A folder that was there before keeps its mode, and those inside are private.
            Ok(Place::Directory(path)) => is_open(&path) && is_open(&path.join("tables")),
            Ok(Place::Servers(_)) => !has_login(self.user.as_deref()) && self.certs.is_none(),
            Err(_) => false,
        }
    }

    /// Returns the URL of the server.
    ///
    /// # Errors
    /// A usage error if the target is a directory.
    pub(crate) fn url(&self) -> Result<String> {
        match self.place()? {
            Place::Servers(_) => Ok(self.db.0.to_string_lossy().into_owned()),
            Place::Directory(_) => Err(Failure::usage(format!(
                "{}: this is a directory: --db holm://HOST:PORT names a server",
                self.db
            ))),
        }
    }

    /// Returns true if the directory is missing or empty, so that opening it creates a database.
    pub(crate) fn is_new(&self) -> Result<bool> {
        Ok(matches!(self.place()?, Place::Directory(directory) if is_empty(&directory)))
    }

    fn connect(&self) -> Result<Store> {
        Ok(Store::connect(&self.db.0.to_string_lossy(), self.client_options()?)?)
    }

    /// Returns the way to ask the server about itself; `None` for a directory.
    pub(crate) fn admin(&self) -> Result<Option<Waiting<holm_client::Admin>>> {
        let Place::Servers(_) = self.place()? else { return Ok(None) };
        Ok(Some(store::admin(&self.db.0.to_string_lossy(), &self.client_options()?)?))
    }

    /// Returns the options for connecting to a server.
    ///
    /// # Errors
    /// If a certificate cannot be read.
    pub(crate) fn client_options(&self) -> Result<holm_client::Options> {
        let options = holm_client::Options::new();
        let options = match &self.certs {
            Some(folder) => options.certs(folder)?,
            None => options,
        };
        log_in(options, self.user.as_deref())
    }

    /// Opens an existing database, for reading and writing.
    pub(crate) fn open(&self) -> Result<Store> {
        match self.place()? {
            Place::Directory(_) => self.open_directory().map(Store::Directory).map_err(or_server),
            Place::Servers(_) => self.connect(),
        }
    }

    /// Opens an existing database for reading only. A directory that is not writable, such as a
    /// backup on a read-only mount, is not changed.
    pub(crate) fn open_to_read(&self) -> Result<Store> {
        if let Place::Servers(_) = self.place()? {
            return self.connect();
        }
        let options = Options::new().create_if_missing(false);
        let opened = self.open_by(|directory| {
            let options = options.memory(self.memory_bytes);
            match options.clone().open(directory) {
                Err(error) if refuses_writes(&error) => options.read_only().open(directory),
                opened => opened,
            }
        });
        opened.map(Store::Directory).map_err(or_server)
    }

    /// Opens the database, and creates it if it does not exist.
    pub(crate) fn open_or_create(&self) -> Result<Store> {
        match self.place()? {
            Place::Directory(_) => {
                self.open_with(Options::new()).map(Store::Directory).map_err(or_server)
            }
            Place::Servers(_) => self.connect(),
        }
    }

    /// Creates a local database that is of no use until it is filled and closed.
    pub(crate) fn create_to_fill(&self) -> Result<Store> {
        self.open_with(Options::new().cached_log(true)).map(Store::Directory)
    }

    /// Opens an existing local database, for commands that do not work with a server.
    pub(crate) fn open_directory(&self) -> Result<Db> {
        self.open_with(Options::new().create_if_missing(false))
    }

    fn open_with(&self, options: Options) -> Result<Db> {
        self.open_by(|directory| options.memory(self.memory_bytes).open(directory))
    }

    fn open_by(&self, open: impl FnOnce(&Path) -> holm::Result<Db>) -> Result<Db> {
        let directory = self.directory()?;
        if let Ok(found) = directory.metadata()
            && !found.is_dir()
        {
            let message = format!("{}: this is a file: give --db a directory", self.db);
            return Err(Failure::new(message));
        }
        warn_of_root(&directory);
        open(&directory).map_err(|error| match error.as_storage() {
            Some(storage::Error::NotADatabase { .. }) if is_empty(&directory) => self.missing(),
            Some(storage::Error::NotADatabase { what, .. })
                if [storage::directory::NODE_ONLY, storage::directory::NODE_LOST]
                    .contains(&&what[..]) =>
            {
                Failure::new(format!("{}: {what}", self.db))
            }
            Some(storage::Error::NotADatabase { .. }) => {
                let has = |name| directory.join(name).exists();
                let advice = if has(UNFINISHED) {
                    "unless a restore into it is still running, empty it and restore again"
                } else if has("MANIFEST") && has("wal") {
                    "if it was one, see what `holm repair` could save"
                } else {
                    "name another directory with --db"
                };
                Failure::new(format!("{error}: {advice}"))
            }
            Some(storage::Error::Io { source, .. })
                if source.kind() == ErrorKind::ReadOnlyFilesystem =>
            {
                Failure::new(format!("{error}: mount it for writing, or copy the database"))
            }
            _ => error.into(),
        })
    }

    /// Returns the error for a directory without a database.
    pub(crate) fn missing(&self) -> Failure {
        Failure::new(format!(
            "{}: there is no database here: `holm put` and `holm import` create one, --db names \
             another",
            self.db
        ))
    }

    /// Returns the keyspace to read; `None` if it is the default one and does not exist yet.
    ///
    /// # Errors
    /// If another keyspace does not exist, because its name is probably misspelt.
    pub(crate) fn keyspace_to_read(&self, db: &Store) -> Result<Option<Keyspace>> {
        match db.find_keyspace(&self.keyspace)? {
            Some(keyspace) => Ok(Some(keyspace)),
            None if self.keyspace == DEFAULT_KEYSPACE => Ok(None),
            None => {
                let known = match &db.keyspaces()?[..] {
                    [] => "it has none yet".to_string(),
                    names => format!("it has {}", text::some_of(names)),
                };
                Err(Failure::new(format!(
                    "{}: there is no keyspace {:?} in the database: {known}",
                    self.db, self.keyspace
                )))
            }
        }
    }

    /// Returns the keyspace to write, and creates it if it does not exist.
    pub(crate) fn keyspace_to_write(&self, db: &Store) -> Result<Keyspace> {
        Ok(db.keyspace(&self.keyspace)?)
    }
}

/// Adds how to reach the process that has a directory open, in case it is a server. The directory
/// does not say whether it is.
fn or_server(failure: Failure) -> Failure {
    match failure.is_code(Code::Locked) {
        true => {
            failure.and(&format!(", or if it is a server, use its address, by default --db {HERE}"))
        }
        false => failure,
    }
}

/// Warns root in the directory of another user, who could not open the files that root leaves.
pub(crate) fn warn_of_root(directory: &Path) {
    static IS_SAID: AtomicBool = AtomicBool::new(false);
    let owner = directory.metadata().map_or(0, |found| found.uid());
    let is_writable = || rustix::fs::access(directory, rustix::fs::Access::WRITE_OK).is_ok();
    if owner != 0
        && rustix::process::geteuid().is_root()
        && is_writable()
        && !IS_SAID.swap(true, Ordering::Relaxed)
    {
        crate::exit::say(&format!(
            "{0} belongs to user {owner}, who cannot use files that root makes there: run commands \
             as that user, or `chown -R {owner} {0}` afterwards",
            crate::form::shown(directory)
        ));
    }
}

/// Returns true if the directory is not writable, for this user or at all.
fn refuses_writes(error: &holm::Error) -> bool {
    let Some(storage::Error::Io { source, .. }) = error.as_storage() else { return false };
    matches!(source.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied)
}

/// Returns true if the directory is missing or empty.
fn is_empty(directory: &Path) -> bool {
    let is_usual = |entry: std::fs::DirEntry| base::folder::comes_by_itself(entry.file_name());
    std::fs::read_dir(directory).map_or(true, |mut all| all.all(|entry| entry.is_ok_and(is_usual)))
}
