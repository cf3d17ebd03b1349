//! Programs of 414cc3b that set a server up.

#![expect(deprecated)]

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use holm::{Db, Durability};
use server::config::{self, Config, Effective};
use server::process::{self, ProcessError};
use server::{Holding, Limits, LogFormat, Server, ServerOptions};

use crate::world::Directory;

fn nine_settings(db: &Path) -> Config {
    Config {
        db: db.into(),
        listen: "127.0.0.1:0".parse().unwrap(),
        admin: "127.0.0.1:4657".parse().unwrap(),
        memory_bytes: 64 << 20,
        retention: Duration::from_secs(60),
        durability: Durability::Buffered,
        log: LogFormat::Json,
        slow: Duration::from_secs(1),
        drain: Duration::ZERO,
    }
}

#[test]
fn settings_are_read_from_text() {
    let flag = |name: &str| (name == "listen").then(|| "127.0.0.1:0".to_string());
    let variable = |name: &str| (name == "HOLM_MEMORY").then(|| "64MiB".to_string());
    let file = "db = 'here'\nretention = '1m'\ndurability = 'buffered'\nlog = 'json'\n\
                slow = '1s'\ndrain = '0s'\n";
    let read = |file: &str| config::collect(flag, variable, Some((Path::new("holm.toml"), file)));
    let values: Vec<Effective> = read(file).unwrap();
    assert_eq!((values[0].text.as_str(), &*values[0].place()), ("here", "holm.toml:1"));
    assert_eq!(values[0].line(), "db = \"here\"");
    assert_eq!(Config::read(&values).unwrap(), nine_settings(Path::new("here")));
    // The server would run without encryption.
    let lost = Config::read(&read("certs = 'certs'").unwrap()).unwrap_err();
    assert!(lost.0.starts_with("holm.toml:1: config::Config has no field for certs"), "{lost}");
    let meant = config::misspelt(["HOLM_LISTN".to_string(), "HOLM_DB".to_string()].into_iter());
    assert_eq!(meant, [("HOLM_LISTN".to_string(), "HOLM_LISTEN".to_string())]);
}

#[test]
fn the_process_takes_nine_settings() {
    let (taken, directory) = (TcpListener::bind("127.0.0.1:0").unwrap(), Directory::new());
    let config = Config { admin: taken.local_addr().unwrap(), ..nine_settings(&directory.0) };
    config.refuse_strangers().unwrap();
    let error = process::run(&config, |_| panic!("it serves")).unwrap_err();
    match error {
        ProcessError::Admin { address, cause: _ } => assert_eq!(address, config.admin),
        ProcessError::Database(_) | ProcessError::Start(_) | ProcessError::System(_) => {
            panic!("{error}")
        }
    }
    let open = Config { listen: "0.0.0.0:0".parse().unwrap(), ..config };
    assert!(open.refuse_strangers().is_err());
}

#[tokio::test]
async fn each_field_of_options_limits_and_holdings_can_be_named() {
    let minute = Duration::from_secs(60);
    let limits = Limits {
        connections: 7,
        streams_per_connection: 7,
        requests: 7,
        request_bytes: 1 << 20,
        small_message_bytes: 1 << 10,
        response_bytes: 1 << 20,
        connection_window_bytes: 1 << 20,
        header_bytes: 1 << 10,
        waiting_threads: 7,
        sessions: 7,
        watches: 7,
        lease: minute,
        idle: minute,
        patience: minute,
        ping_every: minute,
    };
    let address = "127.0.0.1:0".parse().unwrap();
    let options = ServerOptions { address, advertised: None, limits, observer: None };
    let directory = Directory::new();
    let running = Server::start(Db::open(&directory.0).unwrap(), options).await.unwrap();
    let nothing = Holding {
        connections: 0,
        requests: 0,
        open_calls: 0,
        request_bytes: 0,
        response_bytes: 0,
        waiting_threads: 0,
        sessions: 0,
        watches: 0,
    };
    assert_eq!(running.holding(), nothing);
}
