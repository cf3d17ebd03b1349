//! The start of the process.

use std::assert_matches;
use std::net::TcpListener;

use holm::Environment;
use server::process::{self, RunError};
use server::settings::{self, Config};

use crate::world::Directory;

/// Opening the directory first would create a database.
#[test]
fn a_port_in_use_leaves_no_database_behind() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let free = "127.0.0.1:0".parse().unwrap();
    for (listen, admin) in [(address, free), (free, address)] {
        let directory = Directory::new();
        let flag = |name: &str| (name == "db").then(|| directory.0.clone().into());
        let config = Config::read(&settings::collect(flag, |_| None, None).unwrap()).unwrap();
        let (config, system) = (Config { listen, admin, ..config }, Environment::system());
        let refused = process::run_with_calls(&config, system, |_, _| panic!("it serves"));
        let error = refused.unwrap_err();
        assert_matches!(error, RunError::Start(_) | RunError::Admin { .. });
        assert!(error.to_string().contains(&address.to_string()), "{error}");
        assert!(!directory.0.exists(), "a new database was left behind");
    }
}
