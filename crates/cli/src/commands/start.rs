//! `holm start` and `holm config print`, which have the same settings.

mod backups;
mod etcd;
mod own;

use std::ffi::OsString;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, FromArgMatches};
use serde_json::{Map, Value, json};
use server::process::{self, Addresses, RunError};
use server::settings::{self, Config, ConfigError, Effective, SETTINGS};

use super::Context;
use super::cluster_test::faults;
use crate::args::variable;
use crate::exit::{Failure, Result};
use crate::form::insert_bytes;
use crate::paths;
use crate::text_input;

/// Serves the database to clients, here and on other machines, until it is told to end.
///
/// Settings come from flags, then from variables (HOLM_LISTEN for --listen), then from the file
/// that --config or HOLM_CONFIG names, then there are defaults; `holm config print --effective
/// --origin` shows them. Once clients can connect, a line on standard output says where.
///
/// SIGTERM, SIGINT and SIGHUP end it: running transactions are waited for, everything is flushed. A
/// second signal ends it at once.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {
    #[command(flatten)]
    settings: Settings,

    /// Serves on addresses that other machines can reach without certificates: any
    /// program that reaches them can read and change everything.
    #[arg(long)]
    insecure: bool,

    /// For `cluster-test`: faults of the disk and the clock, as standard input says.
    #[arg(long, hide = true)]
    faults: bool,
}

/// Shows what a server is started with.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["db", "keyspace", "memory"]))]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ConfigCommand {
    /// Prints a file of settings, to begin one with.
    Print {
        #[command(flatten)]
        settings: Settings,

        /// The values that `holm start` would take now, with the same flags.
        #[arg(long)]
        effective: bool,

        /// Where each value comes from.
        #[arg(long)]
        origin: bool,
    },
}

/// The settings on the command line.
#[derive(Debug, Clone)]
struct Settings {
    flags: Vec<(&'static str, OsString)>,
    config: Option<PathBuf>,
}

/// Maximum size of a settings file in bytes: much more than all settings with a comment on each.
const SETTINGS_BYTES_MAX: u64 = 1 << 20;

/// Settings that are also global flags, with the same names.
const GLOBAL: [&str; 3] = ["db", "memory", "certs"];

impl clap::Args for Settings {
    fn augment_args(command: clap::Command) -> clap::Command {
        let own = SETTINGS.iter().filter(|setting| !GLOBAL.contains(&setting.name));
        let flags = own.map(|setting| {
            let help = match setting.default {
                "" => setting.what.to_string(),
                default => format!("{} [default: {default}]", setting.what),
            };
            Arg::new(setting.name).long(setting.name).value_name(setting.form).help(help)
        });
        // The global help texts of these flags do not fit here, because `start` takes no server as
        // `--db`.
        let shared = super::flags(&GLOBAL).into_iter().map(|flag| {
            let setting = SETTINGS.iter().find(|it| flag.get_id() == it.name);
            let Some(setting) = setting else { return flag };
            let (what, variable, default) = (setting.what, setting.variable(), setting.default);
            let help = match default {
                "" => format!("{what} [env: {variable}]"),
                default => format!("{what} [env: {variable}] [default: {default}]"),
            };
            flag.value_name(setting.form).help(help)
        });
        let flags = flags.chain(shared);
        let config = Arg::new("config").long("config").value_name("FILE");
        let config = config.value_parser(paths::parser());
        command.args(flags).arg(config.help("A file of settings, in TOML [env: HOLM_CONFIG]"))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Settings::augment_args(command)
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> std::result::Result<Settings, clap::Error> {
        let given = |name: &&'static str| {
            // Environment variables are read together with the settings file, so that errors look
            // the same.
            matches.value_source(name) == Some(ValueSource::CommandLine)
        };
        let flags = SETTINGS.iter().map(|setting| setting.name).filter(given).filter_map(|name| {
            let text = matches.get_raw(name)?.next()?;
            Some((name, text.to_os_string()))
        });
        let config = matches.get_one("config").cloned();
        Ok(Settings { flags: flags.collect(), config })
    }

    fn update_from_arg_matches(
        &mut self,
        matches: &ArgMatches,
    ) -> std::result::Result<(), clap::Error> {
        *self = Settings::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Settings {
    fn collect(&self) -> Result<Vec<Effective>> {
        let config = match (&self.config, variable("HOLM_CONFIG")) {
            (None, Some(path)) => {
                let wrong = |what| Failure::usage(format!("HOLM_CONFIG {path:?}: {what}"));
                Some(server::paths::given(&path).map_err(wrong)?)
            }
            (config, _) => config.clone(),
        };
        let file = match &config {
            Some(path) => Some((&**path, text_input::read_whole(path, SETTINGS_BYTES_MAX)?)),
            None => None,
        };
        let flag = |name: &str| {
            let found = self.flags.iter().find(|(known, _)| *known == name);
            found.map(|(_, text)| text.clone())
        };
        let file = file.as_ref().map(|(path, text)| (*path, &**text));
        Ok(settings::collect(flag, variable, file)?)
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        // A service manager does not start a server again after a wrong usage.
        if error.may_pass() {
            Failure::new(error.to_string())
        } else {
            Failure::usage(error.to_string())
        }
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Failure {
        match error {
            RunError::Database(error) => error.into(),
            RunError::Node(error) if error.has_left() => {
                Failure::with_code(crate::exit::Code::Left, error.to_string())
            }
            RunError::Node(error) => match error.into_storage() {
                Ok(error) => holm::Error::from(error).into(),
                Err(other) => Failure::new(other.to_string()),
            },
            other => Failure::new(other.to_string()),
        }
    }
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    server::take_stderr();
    let config = Config::read(&args.settings.collect()?)?;
    backups::check_target(&config.backup)?;
    if !args.insecure {
        config.refuse_strangers()?;
    }
    crate::target::warn_of_root(&config.db);
    super::repair::check_has_ended(&config.db)?;
    if context.target.user.is_some() {
        crate::exit::say("--user is for clients: a server logs in as the user in HOLM_USER");
    }
    let is_json = context.output.is_json();
    let environment = if args.faults { faults::environment() } else { holm::Environment::system() };
    let mut port = etcd::bind(&config)?;
    process::run_with_calls(&config, environment, |addresses, calls| {
        backups::schedule(&config, addresses.listen, calls.clone());
        let etcd = port.as_ref().and_then(|port| port.local_addr().ok());
        if let Some(port) = port.take() {
            etcd::serve(port, &config, addresses.listen, calls);
        }
        announce(announcement(&config.db, addresses, etcd, is_json));
    })?;
    Ok(())
}

/// Returns the announcement that clients can connect, for people or for the calling script.
fn announcement(
    directory: &Path,
    addresses: Addresses,
    etcd: Option<SocketAddr>,
    is_json: bool,
) -> String {
    let Addresses { listen, admin } = addresses;
    if is_json {
        let mut announced = json!({
            "db": format!("holm://{listen}"),
            "admin": format!("http://{admin}"),
            "pid": std::process::id(),
        });
        if let Some(etcd) = etcd {
            announced["etcd"] = etcd.to_string().into();
        }
        return announced.to_string();
    }
    let directory = directory.display();
    let etcd = etcd.map_or_else(String::new, |etcd| format!(", etcd {etcd}"));
    format!("serving {directory} at holm://{listen}, admin http://{admin}{etcd}")
}

/// Prints a line from a thread of its own, because standard output may be a full pipe, and the
/// server must run anyway.
fn announce(line: String) {
    let print = move || {
        // Not through the lock and the buffer of the library, which the end of the program needs.
        let out = std::io::stdout().as_fd().try_clone_to_owned().map(File::from);
        // An error means that there is no reader, and then the line is not needed.
        let _ = out.and_then(|mut out| out.write_all(format!("{line}\n").as_bytes()));
    };
    let _ = std::thread::Builder::new().name("holm-stdout".into()).spawn(print);
}

pub(crate) fn run_config(context: &mut Context, args: ConfigArgs) -> Result {
    let ConfigCommand::Print { settings, effective, origin } = args.command;
    let output = &mut context.output;
    if !effective && !origin {
        if !settings.flags.is_empty() || settings.config.is_some() {
            crate::exit::say(
                "these are the defaults: add --effective to see what the flags change",
            );
        }
        for setting in &SETTINGS {
            output.line(&format!("# {}.\n# {}\n", setting.what, setting.default_line()))?;
        }
        return Ok(());
    }
    let values = settings.collect()?;
    // Hosts are not resolved, since the configuration may be for another machine.
    Config::check(&values)?;
    for backup in values.iter().filter(|value| value.setting.name == "backup") {
        backups::check_target(&backup.value().to_string_lossy())?;
    }
    let mut keys = values.iter().filter(|value| value.setting.name == "backup-key");
    if keys.any(|file| holm_backup::Key::parse(&file.text.to_string_lossy()).is_ok()) {
        return Err(Failure::usage("backup-key: name a file with the key, not the key itself"));
    }
    if output.is_json() {
        let shown = values.iter().map(|value| {
            let mut shown = Map::new();
            insert_bytes(&mut shown, "value", value.value().as_encoded_bytes());
            shown.insert("origin".to_string(), value.place().into());
            (value.setting.name.to_string(), Value::Object(shown))
        });
        return output.json(&Value::Object(shown.collect()));
    }
    for value in &values {
        let line = value.line();
        match origin {
            true => output.line(&format!("{line:<32} # {}", value.place()))?,
            false => output.line(&line)?,
        }
    }
    Ok(())
}
