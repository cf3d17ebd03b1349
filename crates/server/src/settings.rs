//! The server's settings: their sources, defaults and checks.
//!
//! ```text
//!   --listen 0.0.0.0:4656        a flag has priority over
//!   HOLM_LISTEN=0.0.0.0:4656     an environment variable, over
//!   listen = "0.0.0.0:4656"      the file named by --config or HOLM_CONFIG, over
//!   127.0.0.1:4656               the default in `SETTINGS`
//! ```
//!
//! Each setting is one row of [`SETTINGS`], with the same name in all sources. One function parses
//! its value, so a value means the same wherever it is set.

mod table;
mod values;

use std::ffi::OsString;
use std::fmt::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::quantity::show;
use base::text::without_login;
use holm::Durability;
use node::{CommitMode, ReadMode};
use toml::de::{DeTable, DeValue};

pub(crate) use self::table::SHARD_CALLS_DEFAULT;
use self::table::{Lookup, Set};
pub use self::table::{SETTINGS, Setting};
pub use self::values::ShardSize;
use self::values::{RETENTION_MIN, address, address_unseen};
use crate::logging::LogFormat;
use crate::paths;

/// Minimum similarity of two names, from 0 to 1, to suggest one for the other.
const LIKENESS_MIN: f64 = 0.8;

/// The configuration of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The directory of the database.
    pub db: PathBuf,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The address of the admin pages, over HTTP.
    pub admin: SocketAddr,
    /// The folder of the TLS certificates.
    pub certs: Option<PathBuf>,
    /// Nodes of the cluster that a new directory joins.
    pub join: Vec<String>,
    /// The address at which others reach this server, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The number of cluster nodes that hold the data.
    pub replicas: usize,
    /// The zone of the machine; empty if it has none.
    pub zone: String,
    /// When a shard is split by itself because of its size.
    pub shard_size: ShardSize,
    /// The number of calls a second above which a shard is split by itself; `None` for never.
    pub shard_calls: Option<u64>,
    /// How the leader of a cluster confirms that its reads are current.
    pub reads: ReadMode,
    /// How transactions over several shards commit.
    pub commit: CommitMode,
    /// How often the nodes of a cluster compare their data.
    pub compare: Duration,
    /// The memory budget of the database, in bytes.
    pub memory_bytes: usize,
    /// How long old versions can be read.
    pub retention: Duration,
    /// The default durability of a commit.
    pub durability: Durability,
    /// The format of the server's log.
    pub log: LogFormat,
    /// Operations that take longer are logged.
    pub slow: Duration,
    /// How long a shutdown waits for running transactions.
    pub drain: Duration,
    /// Where backups go by themselves; empty if there are none.
    pub backup: String,
    /// How long a change may be missing from them.
    pub backup_every: Duration,
    /// How far back moments can be restored; zero keeps all.
    pub backup_keep: Duration,
    /// Bytes that a backup reads in a second at most.
    pub backup_rate: Option<u64>,
    /// The file with the key that encrypts them.
    pub backup_key: Option<PathBuf>,
    /// Where the API of etcd is served, if it is.
    pub etcd: Option<SocketAddr>,
    /// True if, with `certs`, its clients need a certificate.
    pub etcd_requires_certs: bool,
    /// How long its earlier revisions are kept; zero until a client compacts them.
    pub etcd_keep: Duration,
}

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A command line flag.
    Flag,
    /// An environment variable.
    Variable,
    /// A file, and the line in it, counted from 1.
    File(PathBuf, usize),
    /// The default.
    Default,
}

/// A setting with its value and source.
pub struct Effective {
    /// The setting.
    pub setting: &'static Setting,
    /// The value as it was written.
    pub text: OsString,
    /// The source of the value.
    pub origin: Origin,
}

/// An invalid configuration. The message begins with the place of the error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

impl ConfigError {
    /// Returns true if the setting may be right: a name is not known yet, or its resolver is away.
    pub fn may_pass(&self) -> bool {
        self.0.contains(values::NOT_LOOKED_UP)
    }
}

impl Effective {
    /// Returns the place where the value can be corrected.
    pub fn place(&self) -> String {
        match &self.origin {
            Origin::Flag => format!("--{}", self.setting.name),
            Origin::Variable => self.setting.variable(),
            Origin::File(path, line) => format!("{}:{line}", path.display()),
            Origin::Default => "default".to_string(),
        }
    }

    /// Returns the effective value: for a path, with `~` replaced by the home directory.
    pub fn value(&self) -> OsString {
        match self.setting.set {
            Set::Path(_) => paths::given(&self.text).map_or(self.text.clone(), OsString::from),
            Set::Text(_) => self.text.clone(),
        }
    }

    /// Returns the equivalent line of a settings file, or a comment if the value is not UTF-8 and
    /// no file can contain it.
    pub fn line(&self) -> String {
        let (name, value) = (self.setting.name, self.value());
        match value.to_str() {
            Some(text) => format!("{name} = {}", Quoted(text)),
            None => format!("# {name}: {value:?} is not UTF-8, as a file of settings is"),
        }
    }
}

/// Finds the value of each setting from a flag, a variable, a file or the default, in this order.
///
/// # Errors
/// If the file is not valid TOML, or has a key that is not a setting.
pub fn collect(
    flag: impl Fn(&str) -> Option<OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
    file: Option<(&Path, &str)>,
) -> Result<Vec<Effective>, ConfigError> {
    let in_file = file.map_or_else(|| Ok(Vec::new()), |(path, text)| read_file(path, text))?;
    let value_of = |setting: &Setting| {
        if let Some(text) = flag(setting.name) {
            return (text, Origin::Flag);
        }
        // Some tools leave out variables by setting them to an empty value.
        if let Some(text) = variable(&setting.variable()).filter(|text| !text.is_empty()) {
            return (text, Origin::Variable);
        }
        let found = in_file.iter().find(|(name, ..)| *name == setting.name);
        match (found, file) {
            (Some((_, text, line)), Some((path, _))) => {
                (text.into(), Origin::File(path.to_path_buf(), *line))
            }
            _ => (setting.default.into(), Origin::Default),
        }
    };
    let effective = SETTINGS.iter().map(|setting| {
        let (text, origin) = value_of(setting);
        Effective { setting, text, origin }
    });
    Ok(effective.collect())
}

impl Config {
    /// Returns the names and values of the settings that hold for a whole cluster, and are taken
    /// from whichever node leads.
    pub(crate) fn of_cluster(&self) -> Vec<(&'static str, String)> {
        let size = match self.shard_size {
            ShardSize::Auto => "auto".into(),
            ShardSize::Above(bytes) => format!("{bytes} bytes"),
            ShardSize::ByHand => "off".into(),
        };
        // Its place may have a password in it.
        let backup = if self.backup.is_empty() { "not set" } else { "set" };
        let reads = if self.reads == ReadMode::Lease { "lease" } else { "quorum" };
        let mut all = vec![
            ("retention", show(self.retention)),
            ("shard-size", size),
            ("shard-calls", self.shard_calls.map_or("off".into(), |calls| calls.to_string())),
            ("reads", reads.into()),
            ("compare", show(self.compare)),
            ("backup", backup.into()),
        ];
        if self.etcd.is_some() {
            all.push(("etcd-keep", show(self.etcd_keep)));
        }
        if !self.backup.is_empty() {
            all.push(("backup-every", show(self.backup_every)));
            all.push(("backup-keep", show(self.backup_keep)));
        }
        all
    }

    /// Parses the values of all settings.
    ///
    /// # Errors
    /// The first invalid value: its place, and what is expected.
    pub fn read(values: &[Effective]) -> Result<Config, ConfigError> {
        Config::read_by(values, address)
    }

    /// Checks the values of all settings, without resolving host names.
    ///
    /// # Errors
    /// As [`Config::read`], except for unknown hosts.
    pub fn check(values: &[Effective]) -> Result<(), ConfigError> {
        Config::read_by(values, address_unseen).map(drop)
    }

    fn read_by(values: &[Effective], address: Lookup) -> Result<Config, ConfigError> {
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut config = Config {
            db: PathBuf::new(),
            listen: nowhere,
            admin: nowhere,
            certs: None,
            join: Vec::new(),
            advertise: None,
            replicas: 3,
            zone: String::new(),
            shard_size: ShardSize::Auto,
            shard_calls: None,
            reads: ReadMode::Lease,
            commit: CommitMode::Parallel,
            compare: Duration::ZERO,
            memory_bytes: 0,
            retention: RETENTION_MIN,
            durability: Durability::Sync,
            log: LogFormat::Auto,
            slow: Duration::ZERO,
            drain: Duration::ZERO,
            backup: String::new(),
            backup_every: Duration::ZERO,
            backup_keep: Duration::ZERO,
            backup_rate: None,
            backup_key: None,
            etcd: None,
            etcd_requires_certs: true,
            etcd_keep: Duration::ZERO,
        };
        for value in values {
            // A variable of the shell that is not set would turn them off without a word.
            let is_lost = value.origin == Origin::Flag
                && value.text.is_empty()
                && ["join", "backup", "backup-key"].contains(&value.setting.name);
            let read = match (&value.setting.set, value.text.to_str()) {
                _ if is_lost => Err(match value.setting.name {
                    "backup" => "it is empty: name a place, or write off".to_string(),
                    _ => "it is empty: give it a value, or set it nowhere".to_string(),
                }),
                (Set::Path(set), _) => set(&mut config, &value.text),
                (Set::Text(set), Some(text)) => set(&mut config, text, address),
                (Set::Text(_), None) => Err("this is not UTF-8".to_string()),
            };
            read.map_err(|what| {
                let name = value.setting.name;
                ConfigError(match value.origin {
                    Origin::File(..) => format!("{}: {name}: {what}", value.place()),
                    _ => match value.text.to_str().map(without_login) {
                        Some(text) => format!("{} {text:?}: {what}", value.place()),
                        None => format!("{} {:?}: {what}", value.place(), value.text),
                    },
                })
            })?;
        }
        Ok(config)
    }

    /// Rejects addresses that other machines can reach without protection. With certificates,
    /// `admin` tells strangers of health and metrics, and the console asks for a password.
    ///
    /// # Errors
    /// The unprotected address, and what to do.
    pub fn refuse_strangers(&self) -> Result<(), ConfigError> {
        let addresses =
            [("listen", Some(self.listen)), ("admin", Some(self.admin)), ("etcd", self.etcd)];
        for (name, address) in addresses {
            let Some(address) = address else { continue };
            if !address.ip().is_loopback() && self.certs.is_none() {
                return Err(ConfigError(format!(
                    "{name} is {address}, which other machines can reach, and nothing is encrypted \
                     or protected there. Use --certs, take an address of this machine \
                     (127.0.0.1), or say --insecure if the network keeps strangers out"
                )));
            }
        }
        Ok(())
    }
}

/// Returns environment variables that look like a misspelt setting, each with the likely name.
pub fn misspelt(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = (String, String)> {
    variables.filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let word = name.strip_prefix("HOLM_")?;
        let is_known = name == "HOLM_CONFIG" || SETTINGS.iter().any(|it| it.variable() == name);
        if is_known || is_service_link(&name, &value.to_string_lossy()) {
            return None;
        }
        let likely = alike(&word.to_ascii_lowercase())?;
        Some((name, likely.variable()))
    })
}

/// Returns true for variables that container platforms set for each reachable service: a service
/// named holm-db gives HOLM_DB_PORT=tcp://10.0.0.1:4656, HOLM_DB_SERVICE_HOST and more.
fn is_service_link(name: &str, value: &str) -> bool {
    let has = |part| name.contains(part);
    has("_SERVICE_HOST") || has("_SERVICE_PORT") || (has("_PORT") && value.contains("://"))
        // For example HOLM_DB_PORT_4656_TCP_ADDR.
        || has("_TCP_") || has("_UDP_") || has("_SCTP_")
}

/// Returns the keys of a file with their values and lines.
fn read_file(path: &Path, text: &str) -> Result<Vec<(String, String, usize)>, ConfigError> {
    let line_at = |offset: usize| {
        let before = text.as_bytes().get(..offset).unwrap_or(text.as_bytes());
        1 + before.iter().filter(|byte| **byte == b'\n').count()
    };
    let wrong =
        |line: usize, what: String| ConfigError(format!("{}:{line}: {what}", path.display()));
    let table = DeTable::parse(text).map_err(|error| {
        let line = line_at(error.span().map_or(0, |span| span.start));
        let bare = text.lines().nth(line - 1).and_then(without_quotes);
        wrong(line, bare.unwrap_or_else(|| error.message().replace('\n', " ")))
    })?;
    let mut found = Vec::new();
    for (key, value) in table.get_ref() {
        let line = line_at(key.span().start);
        let name: &str = key.get_ref();
        if !SETTINGS.iter().any(|setting| setting.name == name) {
            let advice = match alike(name) {
                Some(likely) => format!("did you mean {:?}?", likely.name),
                None => {
                    let all: Vec<&str> = SETTINGS.iter().map(|setting| setting.name).collect();
                    format!("there are {}", all.join(", "))
                }
            };
            return Err(wrong(line, format!("there is no setting {name:?}: {advice}")));
        }
        let text = match value.get_ref() {
            DeValue::String(text) => text.to_string(),
            _ => {
                let what = "a value stands in quotes, as on the command line";
                return Err(wrong(line, format!("{name}: {what}")));
            }
        };
        found.push((name.to_string(), text, line));
    }
    Ok(found)
}

/// Returns a correction for a line whose value lacks quotes, such as `listen = 127.0.0.1:4656`;
/// `None` if the line has another error.
fn without_quotes(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let (name, value) = (name.trim(), value.split(" #").next()?.trim());
    let is_bare = !value.is_empty() && !value.contains(['"', '\'']);
    let is_setting = SETTINGS.iter().any(|setting| setting.name == name);
    (is_bare && is_setting).then(|| {
        format!("{name}: a value stands in quotes: {name} = {}", Quoted(&without_login(value)))
    })
}

/// Returns the setting with the name most similar to a word, if any is similar enough.
fn alike(word: &str) -> Option<&'static Setting> {
    let scored = SETTINGS.iter().map(|it| (strsim::jaro_winkler(it.name, word), it));
    let best = scored.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (best.0 >= LIKENESS_MIN).then_some(best.1)
}

/// Formats text as a TOML string.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for c in self.0.chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}")?,
                c if c.is_control() => write!(f, "\\u{:04X}", c as u32)?,
                c => f.write_char(c)?,
            }
        }
        f.write_char('"')
    }
}

#[cfg(test)]
mod tests;
