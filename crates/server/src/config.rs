//! The settings of a single server, for programs of 414cc3b: an adapter over [`settings`].
//!
//! Such programs name each field of [`Config`], so it cannot get more. Settings that it has no
//! field for keep their defaults.

#![allow(deprecated)]

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holm::Durability;

use crate::logging::LogFormat;
use crate::settings;
pub use crate::settings::{ConfigError, Origin, SETTINGS, Setting};

/// A part of [`settings::Config`], with the same meanings.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are described there")]
pub struct Config {
    pub db: PathBuf,
    pub listen: SocketAddr,
    pub admin: SocketAddr,
    pub memory_bytes: usize,
    pub retention: Duration,
    pub durability: Durability,
    pub log: LogFormat,
    pub slow: Duration,
    pub drain: Duration,
}

impl Config {
    /// Parses the values of all settings.
    ///
    /// # Errors
    /// The first invalid value, or the first that this structure has no field for and would lose.
    pub fn read(values: &[Effective]) -> Result<Config, ConfigError> {
        let values: Vec<_> = values.iter().map(Effective::complete).collect();
        let all = settings::Config::read(&values)?;
        let is_lost = |value: &&settings::Effective| {
            value.origin != Origin::Default && !KEPT.contains(&value.setting.name)
        };
        if let Some(lost) = values.iter().find(is_lost) {
            let (place, name) = (lost.place(), lost.setting.name);
            return Err(ConfigError(format!(
                "{place}: config::Config has no field for {name}: use settings::Config"
            )));
        }
        let settings::Config {
            db,
            listen,
            admin,
            memory_bytes,
            retention,
            durability,
            log,
            slow,
            drain,
            ..
        } = all;
        Ok(Config { db, listen, admin, memory_bytes, retention, durability, log, slow, drain })
    }

    /// As [`settings::Config::refuse_strangers`].
    ///
    /// # Errors
    /// The unprotected address, and what to do.
    pub fn refuse_strangers(&self) -> Result<(), ConfigError> {
        self.complete().refuse_strangers()
    }

    /// Returns these settings, and the defaults of the others.
    pub(crate) fn complete(&self) -> settings::Config {
        let defaults = settings::collect(|_| None, |_| None, None)
            .and_then(|values| settings::Config::read(&values))
            .expect("the defaults are valid");
        let Config { db, listen, admin, memory_bytes, retention, durability, log, slow, drain } =
            self.clone();
        settings::Config {
            db,
            listen,
            admin,
            memory_bytes,
            retention,
            durability,
            log,
            slow,
            drain,
            ..defaults
        }
    }
}

/// The names of the settings that [`Config`] has.
const KEPT: [&str; 9] =
    ["db", "listen", "admin", "memory", "retention", "durability", "log", "slow", "drain"];

/// A [`settings::Effective`] whose value is text.
#[expect(missing_docs, reason = "they are described there")]
pub struct Effective {
    pub setting: &'static Setting,
    pub text: String,
    pub origin: Origin,
}

impl Effective {
    /// Returns the place where the value can be corrected.
    pub fn place(&self) -> String {
        self.complete().place()
    }

    /// Returns the equivalent line of a settings file.
    pub fn line(&self) -> String {
        self.complete().line()
    }

    fn complete(&self) -> settings::Effective {
        let (text, origin) = (self.text.clone().into(), self.origin.clone());
        settings::Effective { setting: self.setting, text, origin }
    }
}

/// As [`settings::collect`], for values that are text.
///
/// # Errors
/// If the file is not valid TOML, or has a key that is not a setting.
pub fn collect(
    flag: impl Fn(&str) -> Option<String>,
    variable: impl Fn(&str) -> Option<String>,
    file: Option<(&Path, &str)>,
) -> Result<Vec<Effective>, ConfigError> {
    let flag = |name: &str| flag(name).map(OsString::from);
    let values = settings::collect(flag, |name| variable(name).map(OsString::from), file)?;
    let as_text = values.into_iter().map(|settings::Effective { setting, text, origin }| {
        Effective { setting, text: text.to_string_lossy().into_owned(), origin }
    });
    Ok(as_text.collect())
}

/// As [`settings::misspelt`], from the names alone.
pub fn misspelt(variables: impl Iterator<Item = String>) -> Vec<(String, String)> {
    settings::misspelt(variables.map(|name| (name.into(), OsString::new()))).collect()
}
