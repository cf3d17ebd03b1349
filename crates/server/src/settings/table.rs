//! The table of settings: the name, the default and the parser of each.

use std::ffi::OsStr;
use std::net::SocketAddr;

use base::quantity;

use super::values::{
    commit, directory, durability, interval, is_required, nodes, one_node, rate, reads, replicas,
    retention, shard_calls, shard_size, time, zone,
};
use super::{Config, Quoted};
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
    pub(super) set: Set,
}

/// The parser of a value.
pub(super) enum Set {
    /// Parses text.
    Text(fn(&mut Config, &str, Lookup) -> Result<(), String>),
    /// Parses the bytes of a path, which need not be text.
    Path(fn(&mut Config, &OsStr) -> Result<(), String>),
}

/// Resolves `HOST:PORT` to an address.
pub(super) type Lookup = fn(&str) -> Result<SocketAddr, String>;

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

/// The default of `shard-calls`: as its text in [`SETTINGS`], and as the number that merges go by
/// if the setting is empty.
const SHARD_CALLS_TEXT: &str = "100000";
pub(crate) const SHARD_CALLS_DEFAULT: u64 = match u64::from_str_radix(SHARD_CALLS_TEXT, 10) {
    Ok(calls) => calls,
    Err(_) => panic!("the default is a number"),
};

/// All settings. The manual has the same table, and a test compares them.
pub static SETTINGS: [Setting; 27] = [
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
               s3://BUCKET/FOLDER; off: nowhere. The leader of a cluster makes them",
        set: Set::Text(|config, text, _| {
            // Other settings are switched off with this word.
            paths::target(if text == "off" { "" } else { text }).map(|it| config.backup = it)
        }),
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
    Setting {
        name: "etcd-client-certs",
        form: "required|optional",
        default: "required",
        what: "Whether clients of etcd need a certificate if the server has --certs",
        set: Set::Text(|config, text, _| {
            is_required(text).map(|it| config.etcd_requires_certs = it)
        }),
    },
    Setting {
        name: "etcd-keep",
        form: "TIME",
        default: "0s",
        what: "How long clients of etcd can read earlier revisions. 0s: until one of them compacts",
        set: Set::Text(|config, text, _| time(text).map(|it| config.etcd_keep = it)),
    },
];
