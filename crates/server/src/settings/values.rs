//! The values of settings: text in, a value or a sentence out.

use std::ffi::OsStr;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use base::quantity::{self, Size};
use holm::Durability;
use node::{CommitMode, ReadMode};

use crate::paths;

/// Minimum retention. A client transaction reads at one timestamp in many requests, and after a
/// lost reply the client asks for the outcome of its commit: both need the history for that long.
pub(super) const RETENTION_MIN: Duration = Duration::from_secs(60);

/// Minimum size above which shards are split: less is one or two tables.
const SHARD_BYTES_MIN: u64 = 16 << 20;

/// Maximum length of the name of a zone: each node sends it to all others every second.
const ZONE_BYTES_MAX: usize = 64;

/// When shards are split because of their size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ShardSize {
    /// Early where that spreads the data over more nodes.
    #[default]
    Auto,
    /// Above so many bytes.
    Above(u64),
    /// Never by themselves.
    ByHand,
}

pub(super) fn directory(path: &OsStr) -> Result<PathBuf, String> {
    if let Some(url) = path.to_str()
        && let Some(path) = protocol::file_url::path_of(url)?
    {
        return Ok(path);
    }
    if path.is_empty() {
        return Err("a directory is wanted".to_string());
    }
    if path.to_string_lossy().contains("://") {
        return Err("a server serves a directory, and this is the address of another one: name a \
                    directory"
            .to_string());
    }
    paths::given(path)
}

/// Maximum length of a host's name (RFC 1035).
const HOST_BYTES_MAX: usize = 255;

/// Parses the addresses of nodes, as HOST:PORT or as a client's URL.
pub(super) fn nodes(text: &str) -> Result<Vec<String>, String> {
    let text = text.trim().trim_prefix("holm://");
    let is_foreign = |c: char| matches!(c, '/' | '@') || c.is_whitespace() || c.is_control();
    let node = |node: &str| {
        let node = node.trim().trim_end_matches('/');
        let is_bare = !node.contains(':') || node.ends_with(']');
        let node = if is_bare { format!("{node}:{}", protocol::PORT) } else { node.to_string() };
        match node.rsplit_once(':') {
            Some((host, port))
                if (1..=HOST_BYTES_MAX).contains(&host.len())
                    && !host.contains(is_foreign)
                    && (!host.contains(':') || host.starts_with('['))
                    && port.parse::<u16>().is_ok_and(|port| port != 0) =>
            {
                Ok(node)
            }
            _ => {
                let node = base::text::without_login(&node);
                Err(format!("{node:?} is no address of a node: HOST:PORT is wanted"))
            }
        }
    };
    text.split(',').filter(|node| !node.trim().is_empty()).map(node).collect()
}

/// Takes the address at which others reach this node.
pub(super) fn one_node(mut nodes: Vec<String>) -> Result<Option<String>, String> {
    let is_any = |node: &str| node.parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified());
    match nodes.len() {
        1 if is_any(&nodes[0]) => {
            Err("that is no address of a machine: name the one that others reach".to_string())
        }
        0 | 1 => Ok(nodes.pop()),
        _ => Err("one address is wanted".to_string()),
    }
}

pub(super) fn replicas(text: &str) -> Result<usize, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("3 or 5 is wanted: an even number survives no more than one less".to_string()),
    }
}

pub(super) fn zone(text: &str) -> Result<String, String> {
    let is_name = text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    match is_name && text.len() <= ZONE_BYTES_MAX {
        true => Ok(text.to_string()),
        false => Err(format!(
            "a name of letters, digits, `-`, `_` and `.` is wanted, {ZONE_BYTES_MAX} bytes at most"
        )),
    }
}

pub(super) fn shard_size(text: &str) -> Result<ShardSize, String> {
    match text {
        "" | "off" => return Ok(ShardSize::ByHand),
        "auto" => return Ok(ShardSize::Auto),
        _ => {}
    }
    let Size(bytes) = text.parse()?;
    match bytes as u64 {
        bytes if bytes < SHARD_BYTES_MIN => Err("a shard has 16MiB at least".to_string()),
        bytes => Ok(ShardSize::Above(bytes)),
    }
}

pub(super) fn shard_calls(text: &str) -> Result<Option<u64>, String> {
    match text.parse() {
        _ if matches!(text, "" | "off") => Ok(None),
        Ok(calls @ 1..) => Ok(Some(calls)),
        _ => Err("a number of calls a second is wanted, such as 50000".to_string()),
    }
}

pub(super) fn commit(text: &str) -> Result<CommitMode, String> {
    match text {
        "parallel" => Ok(CommitMode::Parallel),
        "two-phase" => Ok(CommitMode::TwoPhase),
        _ => Err("parallel or two-phase is wanted".to_string()),
    }
}

pub(super) fn is_required(text: &str) -> Result<bool, String> {
    match text {
        "required" => Ok(true),
        "optional" => Ok(false),
        _ => Err("required or optional is wanted".to_string()),
    }
}

pub(super) fn reads(text: &str) -> Result<ReadMode, String> {
    match text {
        "lease" => Ok(ReadMode::Lease),
        "quorum" => Ok(ReadMode::Quorum),
        _ => Err("lease or quorum is wanted".to_string()),
    }
}

/// What is said of a host name without an address.
pub(super) const NOT_LOOKED_UP: &str = "the host is not found: check its name, and the resolver";

pub(super) fn address(text: &str) -> Result<SocketAddr, String> {
    let found = text.to_socket_addrs().map(|mut found| found.next());
    let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    match found {
        Ok(Some(address)) => Ok(address),
        Ok(None) => Err("host not found".to_string()),
        Err(error) if address_unseen(text).is_ok() && is_name => {
            Err(format!("{NOT_LOOKED_UP} ({error})"))
        }
        Err(error) => Err(format!("a host and a port are wanted, as 127.0.0.1:4656 ({error})")),
    }
}

/// Checks `HOST:PORT` without resolving the host; returns a placeholder address.
pub(super) fn address_unseen(text: &str) -> Result<SocketAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() => match port.parse() {
            Ok(port) => Ok(SocketAddr::from(([127, 0, 0, 1], port))),
            Err(_) => Err(format!("a port is a number up to 65535, and this is {port:?}")),
        },
        _ => Err("a host and a port are wanted, as 127.0.0.1:4656".to_string()),
    }
}

/// Parses a number of bytes in a second; `None` for no limit.
pub(super) fn rate(text: &str) -> Result<Option<u64>, String> {
    match text {
        "" => Ok(None),
        _ => match text.parse()? {
            Size(0) => Err("a size above zero is wanted, such as 50MiB".to_string()),
            Size(bytes) => Ok(Some(bytes as u64)),
        },
    }
}

/// Parses a time between two repetitions.
pub(super) fn interval(text: &str) -> Result<Duration, String> {
    match time(text)? {
        Duration::ZERO => Err("a time above zero is wanted, such as 5s or 1d".to_string()),
        interval => Ok(interval),
    }
}

pub(super) fn time(text: &str) -> Result<Duration, String> {
    quantity::duration(text)
        .ok_or_else(|| "a time is wanted, with its unit: 500ms, 10s, 5m, 2h, 1d".to_string())
}

pub(super) fn retention(text: &str) -> Result<Duration, String> {
    match time(text)? {
        retention if retention < RETENTION_MIN => {
            Err("clients need 60s at least: a transaction reads one moment for as long".to_string())
        }
        retention => Ok(retention),
    }
}

pub(super) fn durability(text: &str) -> Result<Durability, String> {
    match text {
        "sync" => Ok(Durability::Sync),
        "buffered" => Ok(Durability::Buffered),
        "none" => Ok(Durability::None),
        _ => Err("it is sync, buffered or none".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It was written to the file NODE of each node, and none of them started again.
    #[test]
    fn an_address_is_one_word_and_names_a_machine() {
        for text in ["a\nb:4656", "a\tb", "a\u{1b}b", &"a".repeat(300)] {
            assert!(nodes(text).is_err(), "{text:?}");
        }
        for text in ["0.0.0.0", "[::]:1"] {
            assert!(nodes(text).and_then(one_node).is_err(), "{text}");
        }
        assert_eq!(nodes("a:1,\nb\n").unwrap(), ["a:1", "b:4656"]);
    }
}
