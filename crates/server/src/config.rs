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

mod values;

use std::ffi::{OsStr, OsString};
use std::fmt::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::quantity;
use holm::Durability;
use node::{CommitMode, ReadMode};
use toml::de::{DeTable, DeValue};

pub use self::values::ShardSize;
use self::values::{
    RETENTION_MIN, address, address_unseen, commit, directory, durability, interval, nodes,
    one_node, rate, reads, replicas, retention, shard_calls, shard_size, time, zone,
};
use crate::logging::LogFormat;
use crate::paths;

/// One setting.
pub struct Setting {
    /// Its key in files. The flag is `--name`, the variable `HOLM_NAME`.
    pub name: &'static str,
    /// The form of a value, for help texts.
    pub form: &'static str,
    /// The default value.
    pub default: &'static str,
    /// A description, for help texts.
    pub what: &'static str,
    set: Set,
}

/// The parser of a value.
enum Set {
    /// Parses text.
    Text(fn(&mut Config, &str, Lookup) -> Result<(), String>),
    /// Parses the bytes of a path, which need not be text.
    Path(fn(&mut Config, &OsStr) -> Result<(), String>),
}

/// Resolves `HOST:PORT` to an address.
type Lookup = fn(&str) -> Result<SocketAddr, String>;

/// The default of `shard-calls`: as its text in [`SETTINGS`], and as the number that merges go by
/// if the setting is empty.
const SHARD_CALLS_TEXT: &str = "100000";
pub(crate) const SHARD_CALLS_DEFAULT: u64 = match u64::from_str_radix(SHARD_CALLS_TEXT, 10) {
    Ok(calls) => calls,
    Err(_) => panic!("the default is a number"),
};

/// All settings. The manual has the same table, and a test compares them.
pub static SETTINGS: [Setting; 25] = [
    Setting {
        name: "db",
        form: "DIR",
        default: "./holm-data",
        what: "The directory that is served; it is created if there is none",
        set: Set::Path(|config, path| directory(path).map(|it| config.db = it)),
    },
    Setting {
        name: "listen",
        form: "HOST:PORT",
        default: "127.0.0.1:4656",
        what: "Where clients connect to; port 0 takes a free one",
        set: Set::Text(|config, text, address| address(text).map(|it| config.listen = it)),
    },
    Setting {
        name: "admin",
        form: "HOST:PORT",
        default: "127.0.0.1:4657",
        what: "Where /livez, /readyz, /metrics and /version are answered over HTTP",
        set: Set::Text(|config, text, address| address(text).map(|it| config.admin = it)),
    },
    Setting {
        name: "certs",
        form: "DIR",
        default: "",
        what: "Certificates for TLS, as `holm cert` makes them; without, nothing is encrypted",
        set: Set::Path(|config, path| {
            config.certs = if path.is_empty() { None } else { Some(directory(path)?) };
            Ok(())
        }),
    },
    Setting {
        name: "join",
        form: "HOST:PORT,…",
        default: "",
        what: "Nodes of a cluster that a new directory joins; one with data is served as it is",
        set: Set::Text(|config, text, _| nodes(text).map(|it| config.join = it)),
    },
    Setting {
        name: "advertise",
        form: "HOST:PORT",
        default: "",
        what: "Where clients and other nodes reach this one, if that is not where it listens",
        set: Set::Text(|config, text, _| {
            nodes(text).and_then(one_node).map(|it| config.advertise = it)
        }),
    },
    Setting {
        name: "replicas",
        form: "3|5",
        default: "3",
        what: "On how many nodes of a cluster the data lies, as soon as there are so many",
        set: Set::Text(|config, text, _| replicas(text).map(|it| config.replicas = it)),
    },
    Setting {
        name: "zone",
        form: "NAME",
        default: "",
        what: "What fails together with this machine, such as a rack or a data centre: copies are \
               spread over zones",
        set: Set::Text(|config, text, _| zone(text).map(|it| config.zone = it)),
    },
    Setting {
        name: "shard-size",
        form: "auto|off|SIZE",
        default: "auto",
        what: "The size above which a shard of a cluster is split in the middle. auto: 256MiB, or \
               4GiB as long as each node has all data. off: you split by hand",
        set: Set::Text(|config, text, _| shard_size(text).map(|it| config.shard_size = it)),
    },
    Setting {
        name: "shard-calls",
        form: "off|NUMBER",
        default: SHARD_CALLS_TEXT,
        what: "The number of calls a second above which a shard of a cluster is split where half \
               of them are; off: you split by hand",
        set: Set::Text(|config, text, _| shard_calls(text).map(|it| config.shard_calls = it)),
    },
    Setting {
        name: "reads",
        form: "lease|quorum",
        default: "lease",
        what: "Whether the leader of a cluster trusts its clock for reads, or asks a majority: as \
               it must where machines are paused, as for a snapshot",
        set: Set::Text(|config, text, _| reads(text).map(|it| config.reads = it)),
    },
    Setting {
        name: "commit",
        form: "parallel|two-phase",
        default: "parallel",
        what: "Whether a transaction over several shards of a cluster is answered after one round \
               between them, or after two, as in textbooks",
        set: Set::Text(|config, text, _| commit(text).map(|it| config.commit = it)),
    },
    Setting {
        name: "compare",
        form: "TIME",
        default: "1d",
        what: "How often the nodes of a cluster compare their copies of the data; 0s: never",
        set: Set::Text(|config, text, _| time(text).map(|it| config.compare = it)),
    },
    Setting {
        name: "memory",
        form: "SIZE",
        default: "256MiB",
        what: "The memory that the database may take: memtables, caches, indexes",
        set: Set::Text(|config, text, _| {
            quantity::memory(text).map(|it| config.memory_bytes = it.0)
        }),
    },
    Setting {
        name: "retention",
        form: "TIME",
        default: "10m",
        what: "How long the past can be read, and outcomes of transactions asked for; 1m at least",
        set: Set::Text(|config, text, _| retention(text).map(|it| config.retention = it)),
    },
    Setting {
        name: "durability",
        form: "sync|buffered|none",
        default: "sync",
        what: "What a commit has survived when it is acknowledged, unless it asks for more or less",
        set: Set::Text(|config, text, _| durability(text).map(|it| config.durability = it)),
    },
    Setting {
        name: "log",
        form: "auto|text|json",
        default: "auto",
        what: "The form of the log on standard error: text at a terminal, otherwise JSON",
        set: Set::Text(|config, text, _| LogFormat::parse(text).map(|it| config.log = it)),
    },
    Setting {
        name: "slow",
        form: "TIME",
        default: "500ms",
        what: "Operations that take longer are logged, ten a second at most; 0s: whatever it takes",
        set: Set::Text(|config, text, _| time(text).map(|it| config.slow = it)),
    },
    Setting {
        name: "drain",
        form: "TIME",
        default: "10s",
        what: "How long running transactions are waited for when the server is stopped",
        set: Set::Text(|config, text, _| time(text).map(|it| config.drain = it)),
    },
    Setting {
        name: "backup",
        form: "TARGET",
        default: "",
        what: "Where backups go by themselves: a directory, or an object store such as \
               s3://BUCKET/FOLDER. The leader of a cluster makes them",
        set: Set::Text(|config, text, _| paths::target(text).map(|it| config.backup = it)),
    },
    Setting {
        name: "backup-every",
        form: "TIME",
        default: "5s",
        what: "How long a change may be missing from the backups. Up to a minute, every moment can \
               be restored; above it, those of the backups",
        set: Set::Text(|config, text, _| interval(text).map(|it| config.backup_every = it)),
    },
    Setting {
        name: "backup-keep",
        form: "TIME",
        default: "30d",
        what: "How far back moments can be restored; older backups are deleted. 0s: all are kept",
        set: Set::Text(|config, text, _| time(text).map(|it| config.backup_keep = it)),
    },
    Setting {
        name: "backup-rate",
        form: "SIZE",
        default: "",
        what: "How much a full backup, or one of what has changed, reads in a second at most; \
               empty: as much as it can",
        set: Set::Text(|config, text, _| rate(text).map(|it| config.backup_rate = it)),
    },
    Setting {
        name: "backup-key",
        form: "FILE",
        default: "",
        what: "The key that encrypts the backups, in a file: 64 hexadecimal digits",
        set: Set::Path(|config, path| {
            config.backup_key = if path.is_empty() { None } else { Some(directory(path)?) };
            Ok(())
        }),
    },
    Setting {
        name: "etcd",
        form: "HOST:PORT",
        default: "",
        what: "Where clients of etcd connect to; without, they cannot",
        set: Set::Text(|config, text, address| {
            config.etcd = if text.is_empty() { None } else { Some(address(text)?) };
            Ok(())
        }),
    },
];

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

impl Setting {
    /// Returns the line of a settings file with the default value.
    pub fn default_line(&self) -> String {
        format!("{} = {}", self.name, Quoted(self.default))
    }

    /// Returns the name of the environment variable.
    pub fn variable(&self) -> String {
        format!("HOLM_{}", self.name.replace('-', "_").to_ascii_uppercase())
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
    pub(crate) fn of_cluster(&self) -> [(&'static str, String); 4] {
        let size = match self.shard_size {
            ShardSize::Auto => "auto".into(),
            ShardSize::Above(bytes) => format!("{bytes} bytes"),
            ShardSize::ByHand => "off".into(),
        };
        // Its place may have a password in it.
        let backup = if self.backup.is_empty() { "not set" } else { "set" };
        [
            ("retention", base::quantity::show(self.retention)),
            ("shard-size", size),
            ("shard-calls", self.shard_calls.map_or("off".into(), |calls| calls.to_string())),
            ("backup", backup.into()),
        ]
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
        };
        for value in values {
            let read = match (&value.setting.set, value.text.to_str()) {
                (Set::Path(set), _) => set(&mut config, &value.text),
                (Set::Text(set), Some(text)) => set(&mut config, text, address),
                (Set::Text(_), None) => Err("this is not UTF-8".to_string()),
            };
            read.map_err(|what| {
                let name = value.setting.name;
                ConfigError(match value.origin {
                    Origin::File(..) => format!("{}: {name}: {what}", value.place()),
                    _ => format!("{} {:?}: {what}", value.place(), value.text),
                })
            })?;
        }
        Ok(config)
    }

    /// Rejects addresses that other machines can reach without protection. Certificates protect
    /// `listen` and `etcd`; `admin` is never protected.
    ///
    /// # Errors
    /// The unprotected address, and what to do.
    pub fn refuse_strangers(&self) -> Result<(), ConfigError> {
        let addresses =
            [("listen", Some(self.listen)), ("admin", Some(self.admin)), ("etcd", self.etcd)];
        for (name, address) in addresses {
            let Some(address) = address else { continue };
            let is_guarded = name != "admin" && self.certs.is_some();
            if !address.ip().is_loopback() && !is_guarded {
                return Err(ConfigError(format!(
                    "{name} is {address}, which other machines can reach, and nothing is encrypted \
                     or protected there. Use --certs (not for `admin`), take an address of this \
                     machine (127.0.0.1), or say --insecure if the network keeps strangers out"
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
    (is_bare && is_setting)
        .then(|| format!("{name}: a value stands in quotes: {name} = {}", Quoted(value)))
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
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    fn with_file(text: &str) -> Result<Vec<Effective>, ConfigError> {
        collect(|_| None, |_| None, Some((Path::new("holm.toml"), text)))
    }

    fn refused(text: &str) -> String {
        let read = with_file(text).and_then(|values| Config::read(&values));
        read.unwrap_err().to_string()
    }

    #[test]
    fn a_flag_beats_a_variable_beats_the_file_beats_the_default() {
        let file = "# Mine.\nslow = \"1s\"\ndrain = \"2s\"\n\nlisten = \"127.0.0.1:1\"\n";
        let flag = |name: &str| (name == "listen").then(|| "127.0.0.1:3".into());
        let variable = |name: &str| match name {
            "HOLM_LISTEN" => Some("127.0.0.1:2".into()),
            "HOLM_DRAIN" => Some("3s".into()),
            "HOLM_SLOW" => Some(OsString::new()),
            _ => None,
        };
        let values = collect(flag, variable, Some((Path::new("holm.toml"), file))).unwrap();
        let shown: Vec<String> =
            values.iter().map(|it| format!("{} from {}", it.line(), it.place())).collect();
        assert!(shown.contains(&"listen = \"127.0.0.1:3\" from --listen".to_string()), "{shown:?}");
        assert!(shown.contains(&"drain = \"3s\" from HOLM_DRAIN".to_string()), "{shown:?}");
        assert!(shown.contains(&"slow = \"1s\" from holm.toml:2".to_string()), "{shown:?}");
        assert!(shown.contains(&"retention = \"10m\" from default".to_string()), "{shown:?}");

        let config = Config::read(&values).unwrap();
        assert_eq!(config.listen.port(), 3);
        assert_eq!((config.drain, config.slow), (Duration::from_secs(3), Duration::from_secs(1)));
        // The printed settings can be read again.
        let printed: String = values.iter().map(|value| value.line() + "\n").collect();
        assert_eq!(Config::read(&with_file(&printed).unwrap()).unwrap(), config);
    }

    #[test]
    fn what_is_wrong_is_named_by_its_place() {
        assert_eq!(
            refused("db = \"x\"\nlisen = \"y\""),
            "holm.toml:2: there is no setting \"lisen\": did you mean \"listen\"?"
        );
        assert!(
            refused("\n\nqqq = 1").starts_with("holm.toml:3: there is no setting \"qqq\": the")
        );
        assert!(refused("db = \"x\"\nslow = ").starts_with("holm.toml:2: "));
        assert_eq!(
            refused("db = \"x\"\nlisten = 127.0.0.1:7001 # here"),
            "holm.toml:2: listen: a value stands in quotes: listen = \"127.0.0.1:7001\""
        );
        assert!(refused("slow = 5s\"").starts_with("holm.toml:1: "));
        assert!(refused("memory = 5").starts_with("holm.toml:1: memory: a value stands in quotes"));
        assert!(refused("retention = \"59s\"").contains("retention: clients need 60s at least"));
        assert!(refused("db = \"holm://a:1\"").contains("name a directory"));
        assert!(refused("db = \"file://a/b\"").contains("names the host \"a\""));
        assert!(refused("listen = \"4656\"").contains("as 127.0.0.1:4656"));
        let values = collect(|_| None, |name| (name == "HOLM_SLOW").then(|| "5".into()), None);
        let error = Config::read(&values.unwrap()).unwrap_err().to_string();
        assert!(error.starts_with("HOLM_SLOW \"5\": a time is wanted"), "{error}");
    }

    #[test]
    fn a_check_asks_for_no_host() {
        // A host name with a space cannot be resolved, so this succeeds only without a lookup.
        for (text, is_right) in [
            ("a host:4656", true),
            ("[::1]:4656", true),
            ("127.0.0.1:0", true),
            ("::1:4656", true),
            ("4656", false),
            (":4656", false),
            ("localhost:http", false),
            ("localhost:65536", false),
        ] {
            let values = with_file(&format!("listen = \"{text}\"")).unwrap();
            assert_eq!(Config::check(&values).is_ok(), is_right, "{text}");
        }
    }

    #[test]
    fn a_path_keeps_its_bytes() {
        let name = OsString::from_vec(b"caf\xe9/db".to_vec());
        let read = |setting| {
            let values = collect(|_| None, |it| (it == setting).then(|| name.clone()), None);
            let values = values.unwrap();
            Config::read(&values).map(|config| (config.db, values[0].line()))
        };
        let (db, line) = read("HOLM_DB").unwrap();
        assert_eq!(db, Path::new(&name));
        // A file cannot contain the value, so the printed line is a comment.
        assert!(line.starts_with("# db: "), "{line}");
        let error = read("HOLM_SLOW").unwrap_err().to_string();
        assert!(error.ends_with("this is not UTF-8"), "{error}");
    }

    #[test]
    fn a_shell_can_set_each_variable() {
        let is_name = |name: &str| {
            name.bytes()
                .all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_')
        };
        for setting in &SETTINGS {
            assert!(is_name(&setting.variable()), "{}", setting.variable());
        }
    }

    #[test]
    fn strangers_are_kept_out_unless_told_otherwise() {
        let config = |text| Config::read(&with_file(text).unwrap()).unwrap();
        assert_eq!(config("").refuse_strangers(), Ok(()));
        assert_eq!(config("listen = \"[::1]:1\"").refuse_strangers(), Ok(()));
        for open in ["listen = \"0.0.0.0:1\"", "admin = \"[::]:1\"", "listen = \"10.0.0.1:1\""] {
            let said = config(open).refuse_strangers().unwrap_err().to_string();
            assert!(said.contains("nothing is encrypted"), "{said}");
        }
    }

    #[test]
    fn the_book_has_the_same_table() {
        let book = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/book/src/operating.md");
        let book = std::fs::read_to_string(book).unwrap();
        let rows = book.lines().skip_while(|line| !line.starts_with("| setting "));
        let rows: Vec<&str> = rows.skip(2).take_while(|line| line.starts_with('|')).collect();
        let known = SETTINGS.iter().map(|Setting { name, form, default, what, .. }| {
            let default = if default.is_empty() { " ".into() } else { format!(" `{default}` ") };
            format!("| `{name}` | `{}` |{default}| {what} |", form.replace('|', ", "))
        });
        assert_eq!(rows, known.collect::<Vec<_>>());
    }

    #[test]
    fn only_near_misses_are_taken_for_settings() {
        let check = |variable: &str, expected: Option<&str>| {
            let (name, value) = variable.split_once('=').unwrap();
            let found = misspelt(std::iter::once((name.into(), value.into()))).next();
            let expected = expected.map(|meant| (name.to_string(), meant.to_string()));
            assert_eq!(found, expected, "{variable}");
        };
        check("HOLM_LISTN=127.0.0.1:1", Some("HOLM_LISTEN"));
        check("HOLM_ADMIN_PORT=4657", Some("HOLM_ADMIN"));
        check("HOLM_LISTEN=127.0.0.1:1", None);
        check("HOLM_CONFIG=holm.toml", None);
        check("HOLM_=", None);
        check("PATH=/bin", None);
        // What Kubernetes sets for services named holm, holm-db and holm-admin.
        check("HOLM_PORT=tcp://10.0.0.1:4656", None);
        check("HOLM_DB_PORT=tcp://10.0.0.1:4656", None);
        check("HOLM_DB_SERVICE_HOST=10.0.0.1", None);
        check("HOLM_DB_SERVICE_PORT=4656", None);
        check("HOLM_DB_SERVICE_PORT_GRPC=4656", None);
        check("HOLM_ADMIN_PORT_4657_TCP=tcp://10.0.0.1:4657", None);
        check("HOLM_ADMIN_PORT_4657_TCP_ADDR=10.0.0.1", None);
    }
}
