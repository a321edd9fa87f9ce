//! Addresses of members that change hands, or that other machines cannot dial.

use std::net::SocketAddr;

use gorums::{ConfigError, Configuration};

/// Adds a member to the nodes of a client. It takes the place of a node that had its address before.
///
/// # Errors
///
/// The id or the address is invalid.
pub fn with_member(nodes: &Configuration, id: u32, address: &str) -> Result<Configuration, ConfigError> {
    let replaced = nodes.iter().filter(|node| node.address() == address).map(gorums::Node::id);
    nodes.without(replaced).extend([(id, address)])
}

/// Whether only the machine itself can dial this `host:port`.
pub fn is_local_only(address: &str) -> bool {
    is_wildcard(address)
        || address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
        || address.rsplit_once(':').is_some_and(|(host, _)| host.eq_ignore_ascii_case("localhost"))
}

fn is_wildcard(address: &str) -> bool {
    address.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
}

/// Logs a warning for each member that peers and clients would dial in vain.
pub fn warn_of_undialable<'a>(members: impl IntoIterator<Item = (u32, &'a str)>) {
    for (id, address) in undialable(&Vec::from_iter(members)) {
        tracing::warn!(
            "other machines cannot dial node {id} at {address}: name it by an address of its machine, and give this one only to \
             its --listen"
        );
    }
}

/// A wildcard is always a mistake. A loopback address is one beside the IP address of a network; a name may mean either.
fn undialable<'a>(members: &[(u32, &'a str)]) -> Vec<(u32, &'a str)> {
    let is_remote = |address: &str| address.parse::<SocketAddr>().is_ok() && !is_local_only(address);
    let has_remote = members.iter().any(|(_, address)| is_remote(address));
    members.iter().copied().filter(|(_, at)| is_wildcard(at) || has_remote && is_local_only(at)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_loopback_beside_other_machines_cannot_be_dialled() {
        for (addresses, expected) in [
            (&["127.0.0.1:1", "localhost:2", "[::1]:3", "name:4"][..], &[][..]),
            (&["0.0.0.0:1", "[::]:2", "127.0.0.1:3"], &[1, 2]),
            (&["10.0.0.1:1", "localhost:2", "127.0.0.1:3"], &[2, 3]),
        ] {
            let members: Vec<_> = (1..).zip(addresses.iter().copied()).collect();
            assert_eq!(undialable(&members).into_iter().map(|(id, _)| id).collect::<Vec<_>>(), expected);
        }
    }
}
