//! Handles member addresses that are reused by another node, or that other machines cannot dial.

use std::net::SocketAddr;

use gorums::{ConfigError, Configuration};

/// Adds a member to a client's configuration, replacing any node that previously had the same address.
///
/// # Errors
///
/// The id or the address is invalid.
pub fn with_member(nodes: &Configuration, id: u32, address: &str) -> Result<Configuration, ConfigError> {
    let replaced = nodes.iter().filter(|node| node.address() == address).map(gorums::Node::id);
    nodes.without(replaced).extend([(id, address)])
}

/// Returns whether this `host:port` can be dialled only from the same machine.
pub fn is_local_only(address: &str) -> bool {
    is_wildcard(address)
        || address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
        || address.rsplit_once(':').is_some_and(|(host, _)| host.eq_ignore_ascii_case("localhost"))
}

pub(crate) fn is_wildcard(address: &str) -> bool {
    address.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
}

/// Logs a warning for each member whose address other machines cannot dial.
pub fn warn_of_undialable<'a>(members: impl IntoIterator<Item = (u32, &'a str)>) {
    for (id, address) in undialable(&Vec::from_iter(members)) {
        tracing::warn!(
            "other machines cannot dial node {id} at {address}: list it under an address that they can \
             reach, and use the current address only for that node's --listen"
        );
    }
}

/// Returns the members that other machines cannot dial. A wildcard address is always a mistake. A loopback
/// address is a mistake only if another member has a remote IP address; host names do not count, because they
/// may be either.
fn undialable<'a>(members: &[(u32, &'a str)]) -> Vec<(u32, &'a str)> {
    let is_remote = |address: &str| address.parse::<SocketAddr>().is_ok() && !is_local_only(address);
    let has_remote = members.iter().any(|(_, address)| is_remote(address));
    let is_undialable = |address: &str| is_wildcard(address) || (has_remote && is_local_only(address));
    members.iter().copied().filter(|(_, address)| is_undialable(address)).collect()
}

/// Logs a warning if a node is bound to a loopback address only because the host name in its `address`
/// resolves to one.
///
/// Debian and Ubuntu map a machine's own name to 127.0.1.1. Call this only for a node that was started
/// without `--listen`.
pub fn warn_of_hidden_loopback(address: &str, bound: SocketAddr) {
    if hides_loopback(address, bound) {
        tracing::warn!(
            "{address} resolves to the loopback address {}, which other machines cannot reach: set --listen, for example to \
             0.0.0.0:{}",
            bound.ip(),
            bound.port()
        );
    }
}

/// Returns whether `address` is a host name other than `localhost` that resolved to a loopback address. This
/// repeats the check in `SystemBuilder::bind`, which these programs do not call.
fn hides_loopback(address: &str, bound: SocketAddr) -> bool {
    let is_ip_literal = address.starts_with('[') || address.parse::<SocketAddr>().is_ok();
    let names_localhost = address.split(['.', '-', ':']).any(|word| word.eq_ignore_ascii_case("localhost"));
    bound.ip().to_canonical().is_loopback() && !is_ip_literal && !names_localhost
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_host_name_that_resolves_to_loopback() {
        for (address, bound, expected) in [
            ("db1:80", "127.0.1.1:80", true),
            ("db1.example.org:80", "[::1]:80", true),
            ("db1:80", "[::ffff:127.0.0.1]:80", true),
            ("db1:80", "10.0.0.1:80", false),
            ("LocalHost:80", "127.0.0.1:80", false),
            ("db1.localhost:80", "127.0.0.1:80", false),
            ("ip6-localhost:80", "[::1]:80", false),
            ("127.0.1.1:80", "127.0.1.1:80", false),
            ("[::1]:80", "[::1]:80", false),
            ("[::1%lo]:80", "[::1]:80", false),
        ] {
            assert_eq!(hides_loopback(address, bound.parse().unwrap()), expected, "{address}");
        }
    }

    #[test]
    fn detects_wildcard_addresses_and_loopback_mixed_with_remote_addresses() {
        for (addresses, expected) in [
            (&["127.0.0.1:1", "localhost:2", "[::1]:3", "name:4"][..], &[][..]),
            (&["0.0.0.0:1", "[::]:2", "127.0.0.1:3"], &[1, 2]),
            (&["10.0.0.1:1", "localhost:2", "127.0.0.1:3"], &[2, 3]),
        ] {
            let members: Vec<_> = (1..).zip(addresses.iter().copied()).collect();
            let ids: Vec<_> = undialable(&members).into_iter().map(|(id, _)| id).collect();
            assert_eq!(ids, expected);
        }
    }
}
