//! The addresses behind the names of `--join`.
//!
//! One name may stand for all nodes. Its first address may be this node, or one that waits to join,
//! too. So each address is asked.

use std::fmt::Display;
use std::net::ToSocketAddrs;

/// Returns the addresses of a seed if it has several. Otherwise returns the seed, so that messages
/// have its name.
pub(crate) fn addresses_of(seed: &(impl ToSocketAddrs + Display)) -> Vec<String> {
    let found = seed.to_socket_addrs().into_iter().flatten();
    let found: Vec<_> = found.map(|address| address.to_string()).collect();
    if found.len() > 1 { found } else { vec![seed.to_string()] }
}

/// Returns true if the addresses of a seed stand for this node alone, given those that have led to
/// it. One version of IP is enough, because a node seldom listens on both addresses of its name.
pub(crate) fn is_only_own(addresses: &[String], own: &[&String]) -> bool {
    let of_version = |is_v6| addresses.iter().filter(move |it| it.starts_with('[') == is_v6);
    let is_own =
        |is_v6| of_version(is_v6).count() > 0 && of_version(is_v6).all(|it| own.contains(&it));
    is_own(false) || is_own(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_that_of_this_node_unless_it_has_addresses_of_others() {
        let check = |addresses: &str, own: &str| {
            let addresses: Vec<_> = addresses.split(' ').map(String::from).collect();
            is_only_own(&addresses, &[&own.into()])
        };
        assert!(check("db1:1", "db1:1"));
        assert!(check("[::1]:1 127.0.0.1:1", "127.0.0.1:1"));
        assert!(!check("db2:1", "db1:1"));
        assert!(!check("10.0.0.1:1 10.0.0.2:1", "10.0.0.1:1"));
    }
}
