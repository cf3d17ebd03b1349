//! Database URLs.
//!
//! ```text
//!   holm://db1.example:4656,db2.example      servers; the port may be left out
//!   holm://[::1]:4656
//!   holm://[fe80::1%25eth0]:4656             a link-local address, with its interface (RFC 6874)
//!   data   /var/lib/holm                     a directory, opened in this process
//!   file:data   file:///var/lib/my%20data    the same ([`types::file_url`])
//! ```
//!
//! # Invariants
//! * Text that was probably meant as a server is never taken for a directory, because opening one
//!   creates it.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use types::{Error, Result};

/// The scheme of a server's URL.
const SCHEME: &str = "holm://";

/// The place that a URL names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// A directory of this machine.
    Directory(PathBuf),
    /// The addresses of servers, each HOST:PORT.
    Servers(Vec<String>),
}

#[cfg(not(all(feature = "embedded", feature = "remote")))]
impl Place {
    /// Returns the error for a place that this program was built without.
    pub(crate) fn needs_feature(&self, url: &str) -> Error {
        let (what, feature) = match self {
            Place::Directory(_) => ("a directory", "embedded"),
            Place::Servers(_) => ("a server", "remote"),
        };
        Error::Invalid(format!(
            "{url:?} is {what}, and this program was built without them: add the feature \
             {feature:?} to its dependency holm-client"
        ))
    }
}

/// Parses a URL as [`Database::open`](crate::Database::open) does.
///
/// # Errors
/// `Invalid`; the message says what to write instead.
pub fn parse(url: &str) -> Result<Place> {
    let invalid = |what: String| Err(Error::Invalid(what));
    if let Some((scheme, servers)) = url.split_at_checked(SCHEME.len())
        && scheme.eq_ignore_ascii_case(SCHEME)
    {
        return Ok(Place::Servers(addresses(url, servers)?));
    }
    if let Some(path) = types::file_url::path_of(url).map_err(Error::Invalid)? {
        return Ok(Place::Directory(path));
    }
    let shown = base::text::without_login(url);
    if let Some((scheme, rest)) = shown.split_once("://") {
        return invalid(format!(
            "{shown:?} begins with {scheme}://, and a server of Holm is {SCHEME}HOST:PORT: write \
             {SCHEME}{rest} if it is one"
        ));
    }
    if looks_like_server(url) && !Path::new(url).exists() {
        return invalid(format!(
            "{shown:?} could be a server or a directory: write {SCHEME}{shown} or ./{shown}"
        ));
    }
    if let Some(rest) = url.strip_prefix("holm:/").filter(|_| !Path::new(url).exists()) {
        let rest = base::text::without_login(rest);
        let url = format!("holm:/{rest}");
        return invalid(format!("{url:?} lacks a slash: write {SCHEME}{rest} or ./{url}"));
    }
    directory(url)
}

fn directory(path: &str) -> Result<Place> {
    if path.is_empty() {
        return Err(Error::Invalid(format!(
            "no database is named: write a directory, or {SCHEME}HOST:PORT for a server"
        )));
    }
    Ok(Place::Directory(path.into()))
}

/// Returns true for text that ends in a colon and a port number and has no slash.
fn looks_like_server(text: &str) -> bool {
    let port = text.rsplit_once(':').map(|(_, port)| port);
    !text.contains('/') && port.is_some_and(|port| port.parse::<u16>().is_ok())
}

fn addresses(url: &str, servers: &str) -> Result<Vec<String>> {
    let servers = servers.trim_suffix('/');
    let shown = base::text::without_login(url);
    let invalid = |what: &str| Err(Error::Invalid(format!("{shown:?}: {what}")));
    if servers.contains(['/', '?', '#']) {
        return invalid("a server has one database, so nothing follows its address: leave it out");
    }
    if servers.contains('@') {
        return invalid(
            "a user is no part of the address: leave out what stands before the @, and name it to \
             the options or with --user",
        );
    }
    servers.split(',').map(|server| address(url, server.trim())).collect()
}

fn address(url: &str, server: &str) -> Result<String> {
    let invalid = |what: String| Err(Error::Invalid(format!("{url:?}: {what}")));
    // An IPv6 address with a port is in brackets, since it has colons itself.
    let (host, port) = match server.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (server, None),
    };
    if host.is_empty() {
        return invalid(format!("a host is missing: write {SCHEME}HOST:PORT,HOST:PORT"));
    }
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    if host.contains(':') && !is_bracketed {
        let whole = format!("{SCHEME}[{server}] for an address with colons");
        // The text before the last colon may be an IPv6 address by itself.
        return invalid(match port {
            Some(port) if host.parse::<Ipv6Addr>().is_ok() => {
                format!("write {SCHEME}[{host}]:{port}, or {whole} and no port")
            }
            _ => format!("write {whole}"),
        });
    }
    let host = match host.split_once('%') {
        None => host.to_string(),
        Some((address, zone)) if is_bracketed => {
            // RFC 6874 escapes the percent sign; the form of shells and `ip` is accepted as well.
            let zone = zone.trim_prefix("25");
            if zone.len() < 2 || address[1..].parse::<Ipv6Addr>().is_err() {
                return invalid(format!(
                    "{host} is no address with an interface: write [fe80::1%25eth0]"
                ));
            }
            // Only a link-local address depends on the interface.
            match address[1..].parse::<Ipv6Addr>() {
                Ok(ip) if !ip.is_unicast_link_local() => format!("{address}]"),
                _ => format!("{address}%{zone}"),
            }
        }
        Some(_) => return invalid(format!("{host:?} is no host: there is a percent sign in it")),
    };
    if host.contains(char::is_whitespace) {
        return invalid(format!("{host:?} is no host: there is a space in it"));
    }
    let port = match port {
        None => types::PORT,
        Some(port) => match port.parse() {
            Ok(port) if port != 0 => port,
            _ => return invalid(format!("{port:?} is no port: it is a number from 1 to 65535")),
        },
    };
    Ok(format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(url: &str) -> String {
        match parse(url).unwrap() {
            Place::Servers(addresses) => addresses.join(" "),
            other => panic!("{url}: {other:?}"),
        }
    }

    fn path(url: &str) -> String {
        match parse(url).unwrap() {
            Place::Directory(path) => path.display().to_string(),
            other => panic!("{url}: {other:?}"),
        }
    }

    fn refused(url: &str, advice: &str) {
        let error = parse(url).unwrap_err().to_string();
        assert!(error.contains(advice), "{url}: {error}");
    }

    #[test]
    fn servers_have_a_scheme_and_need_no_port() {
        assert_eq!(servers("holm://db"), "db:4656");
        assert_eq!(servers("holm://db:1/"), "db:1");
        assert_eq!(servers("holm://a:1,b, c:3"), "a:1 b:4656 c:3");
        assert_eq!(servers("holm://[::1]"), "[::1]:4656");
        assert_eq!(servers("holm://[::1]:9,127.0.0.1:8"), "[::1]:9 127.0.0.1:8");
        assert_eq!(servers("HOLM://db"), "db:4656");
        assert_eq!(servers("holm://[fe80::1%25eth0]:9"), "[fe80::1%eth0]:9");
        assert_eq!(servers("holm://[fe80::1%eth0]"), "[fe80::1%eth0]:4656");
        assert_eq!(servers("holm://[::1%25lo]:9"), "[::1]:9");
    }

    #[test]
    fn everything_else_is_a_directory() {
        assert_eq!(path("data"), "data");
        assert_eq!(path("/var/lib/holm"), "/var/lib/holm");
        assert_eq!(path("./a:1"), "./a:1");
        assert_eq!(path("file:data"), "data");
        assert_eq!(path("file:///var/lib/holm"), "/var/lib/holm");
        assert_eq!(path("file://localhost/var/lib/my%20data"), "/var/lib/my data");
    }

    #[test]
    fn what_is_wrong_is_told_with_what_to_write_instead() {
        refused("", "write a directory, or holm://HOST:PORT");
        refused("file:", "names no directory");
        refused("file://host/data", "write file:///PATH");
        refused("localhost:4656", "write holm://localhost:4656 or ./localhost:4656");
        refused("holm:/db:4656", "write holm://db:4656 or ./holm:/db:4656");
        refused("redis://db:6379", "write holm://db:6379");
        refused("holm://", "a host is missing");
        refused("holm://a,,b", "a host is missing");
        refused("holm://a/b", "leave it out");
        refused("holm://me@a", "name it to the options or with --user");
        refused("holm://a:port", "from 1 to 65535");
        refused("holm://a:0", "from 1 to 65535");
        refused("holm://::1", "write holm://[::1] for an address");
        refused("holm://::1:1", "write holm://[::1]:1, or holm://[::1:1] for an address");
        refused("holm://a b", "there is a space in it");
        refused("holm://a%20b", "there is a percent sign in it");
        refused("holm://[fe80::1%25]", "write [fe80::1%25eth0]");
        refused("holm://[db%25eth0]", "write [fe80::1%25eth0]");
    }
}
