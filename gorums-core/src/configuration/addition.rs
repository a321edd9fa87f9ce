//! Adds nodes to a pool, validating their ids and addresses and reusing the nodes that it already contains.

use std::collections::HashMap;
use std::fmt;
use std::net::Ipv6Addr;
use std::sync::Arc;

use crate::error::ConfigError;
use crate::id::NodeId;
use crate::link::channel::Channel;
use crate::link::dial::ChannelTaskFactory;
use crate::link::dial::claims::IdSource;
use crate::link::node::Node;
use crate::link::node::directory::Directory;
use crate::transport::unix;
use crate::util::ordered::OrderedMap;

const NO_PORT: &str = "it has no port";
const NO_BRACKETS: &str = "an IPv6 address needs brackets";
const BAD_HOST: &str = "its host is not a valid host name or IP address";
const LIST: &str = "it looks like a list, but each address must be passed separately";

/// A node to add to a configuration.
pub(crate) struct NodeSpec {
    pub(crate) id: u32,
    pub(crate) address: String,
    /// The origin of the node's id, which determines how the id is checked. `None` means the same origin as
    /// for the pool's initial nodes.
    pub(crate) naming: Option<IdSource>,
    /// Whether to accept an address that is malformed or shared with another node. For a new node, set this
    /// only if the node's public key is pinned.
    pub(crate) is_lenient: bool,
    /// Creates the task that handles requests, if the node runs in this process.
    pub(crate) handles: Option<ChannelTaskFactory>,
}

impl fmt::Debug for NodeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.id, self.address)
    }
}

impl NodeSpec {
    pub(crate) fn new(id: u32, address: String) -> Self {
        Self { id, address, naming: None, is_lenient: false, handles: None }
    }

    pub(crate) fn named(self, naming: IdSource) -> Self {
        Self { naming: Some(naming), ..self }
    }

    /// Appends nodes with these addresses, numbering them after the highest id so far.
    pub(crate) fn append<A: ToString>(nodes: &mut Vec<Self>, addresses: impl IntoIterator<Item = A>) {
        let highest = nodes.iter().map(|node| node.id).max().unwrap_or(0);
        for (id, address) in (highest.saturating_add(1)..).zip(addresses) {
            nodes.push(Self::new(id, address.to_string()).named(IdSource::Position));
        }
    }
}

/// A node in a configuration that is being built.
struct Member {
    id: NodeId,
    spec: NodeSpec,
    /// The existing node, or `None` if the pool does not contain it yet.
    known: Option<Node>,
    /// Whether the caller passed this node in `specs`.
    is_given: bool,
}

/// Returns `nodes` plus the nodes in `specs`. A spec with the same id as an existing node replaces that node.
///
/// The pool's existing connections are reused, so a node is dialled only if its id or address is new. On
/// error, no connection is opened.
pub(super) fn add_nodes(
    directory: &Arc<Directory>,
    nodes: &[Node],
    specs: Vec<NodeSpec>,
) -> Result<Vec<Node>, ConfigError> {
    let settings = directory.lock_for_adding();

    let mut members = Vec::new();
    let mut positions = OrderedMap::default();
    for node in nodes {
        let id = node.id();
        let address = node.address();
        // The local node keeps its original address, which another node may have taken over since.
        let is_taken_over = node.channel().is_local()
            && nodes.iter().any(|other| other.id() != id && other.address() == address);
        let spec = NodeSpec { is_lenient: is_taken_over, ..NodeSpec::new(id.get(), address.to_owned()) };
        positions.insert(id, members.len());
        members.push(Member { id, spec, known: Some(node.clone()), is_given: false });
    }

    for spec in specs {
        let Some(id) = NodeId::new(spec.id) else {
            return Err(ConfigError::ZeroId { address: spec.address });
        };
        if !spec.is_lenient && spec.handles.is_none() && directory.uses_tcp {
            check_address(&spec.address)?;
        }

        // The local node is called in-process, so it matches regardless of its address.
        let is_same_node = |node: &Node| node.channel().is_local() || node.address() == spec.address;
        let known = directory.nodes_with_id(id).into_iter().find(is_same_node);
        let member = Member { id, spec, known, is_given: true };

        let position = *positions.get_or_insert_with(id, || members.len());
        match members.get_mut(position) {
            Some(first) if first.is_given => {
                let first = first.spec.address.clone();
                let second = member.spec.address;
                return Err(ConfigError::DuplicateId { id, first, second });
            }
            Some(present) => *present = member,
            None => members.push(member),
        }
    }

    let checked = members.iter().filter(|member| !member.spec.is_lenient);
    check_distinct(checked.map(|member| (member.id, member.spec.address.as_str())))?;

    let mut nodes = Vec::with_capacity(members.len());
    for Member { id, spec: NodeSpec { address, naming, handles, .. }, known, .. } in members {
        nodes.push(match known {
            Some(node) => node,
            None if handles.is_some() => {
                directory.add(Channel::local(directory.pool.clone(), id, address.into()), handles, None)
            }
            None => directory.add_remote(&settings, id, &address, naming.unwrap_or(directory.naming)),
        });
    }
    Ok(nodes)
}

/// Rejects two nodes with the same address.
pub(super) fn check_distinct<'a>(
    nodes: impl IntoIterator<Item = (NodeId, &'a str)>,
) -> Result<(), ConfigError> {
    let nodes = nodes.into_iter();
    let mut seen = HashMap::with_capacity(nodes.size_hint().0);
    for (second, address) in nodes {
        if let Some(first) = seen.insert(address, second) {
            return Err(ConfigError::DuplicateAddress { address: address.to_owned(), first, second });
        }
    }
    Ok(())
}

/// Checks that an address has the form `host:port`, or names a Unix socket.
fn check_address(address: &str) -> Result<(), ConfigError> {
    let checked = if unix::is_address(address) && !is_list(address) {
        unix::path(address).map(drop)
    } else {
        check_host_and_port(address)
    };

    checked.map_err(|reason| {
        let reason = if is_list(address) { LIST } else { reason };
        ConfigError::BadAddress { address: address.to_owned(), reason }
    })
}

/// Returns the reason if `address` is not a single `host:port`.
fn check_host_and_port(address: &str) -> Result<(), &'static str> {
    // Avoid `str::contains`, which would compile in a large substring search routine.
    if address.as_bytes().windows(3).any(|bytes| bytes == b"://") {
        return Err("it must not include a scheme");
    }

    // In an IPv6 address without a port, the last colon is part of the host.
    if is_ipv6(address) {
        return Err(if is_bracketed(address) { NO_PORT } else { NO_BRACKETS });
    }

    let Some((host, port)) = address.rsplit_once(':') else {
        return Err(NO_PORT);
    };
    match port.parse::<u16>() {
        Ok(0) => return Err("port 0 cannot be dialled"),
        Ok(_) => {}
        Err(_) => return Err("its port is not a number from 1 to 65535"),
    }

    if host.is_empty() {
        return Err("it has no host");
    }
    if host.contains('@') {
        return Err("it must not include a user name");
    }
    if host.contains(':') && !is_bracketed(host) {
        return Err(if is_ipv6(host) { NO_BRACKETS } else { BAD_HOST });
    }

    address.parse::<http::uri::Authority>().map(drop).map_err(|_| BAD_HOST)
}

/// Returns whether `text` contains several addresses, separated by commas, semicolons or whitespace.
fn is_list(text: &str) -> bool {
    let parts = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    parts.filter(|part| part.contains(':')).count() > 1
}

/// Returns whether `text` is an IPv6 address, ignoring any brackets and a zone such as `%eth0`.
fn is_ipv6(text: &str) -> bool {
    let text = text.strip_prefix('[').unwrap_or(text);
    let text = text.strip_suffix(']').unwrap_or(text);
    let (ip, zone) = text.split_once('%').unwrap_or((text, ""));
    ip.parse::<Ipv6Addr>().is_ok() && !zone.contains(':')
}

fn is_bracketed(text: &str) -> bool {
    text.starts_with('[') && text.ends_with(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_host_and_port() {
        for good in ["10.0.0.1:80", "localhost:65535", "[::1]:8080", "a-b.example.org:1"] {
            assert!(check_address(good).is_ok(), "{good}");
        }

        for (bad, reason) in [
            ("", "it has no port"),
            ("localhost", "it has no port"),
            ("localhost:", "its port is not a number from 1 to 65535"),
            ("localhost:http", "its port is not a number from 1 to 65535"),
            ("localhost:65536", "its port is not a number from 1 to 65535"),
            ("localhost:0", "port 0 cannot be dialled"),
            (":80", "it has no host"),
            ("http://localhost:80", "it must not include a scheme"),
            ("::1:80", "an IPv6 address needs brackets"),
            ("a b:80", "its host is not a valid host name or IP address"),
            ("me@host:80", "it must not include a user name"),
        ] {
            match check_address(bad) {
                Err(ConfigError::BadAddress { address, reason: found }) => {
                    assert_eq!(address, bad);
                    assert_eq!(found, reason);
                }
                other => panic!("{bad:?}: {other:?}"),
            }
        }
    }

    #[track_caller]
    fn assert_rejected(address: &str, expected: &str) {
        match check_address(address) {
            Err(ConfigError::BadAddress { reason, .. }) => assert_eq!(reason, expected, "{address:?}"),
            other => panic!("{address:?}: {other:?}"),
        }
    }

    #[test]
    fn list_of_addresses_is_reported_as_a_list() {
        for addresses in [
            ["127.0.0.1:8081", "127.0.0.1:8082"],
            ["a:1", "b:2"],
            ["[::1]:8081", "[::1]:8082"],
            ["[::1]:8081", "b:2"],
            ["::1:8081", "::1:8082"],
            ["http://a:1", "http://b:2"],
            ["unix:/run/a.sock", "unix:/run/b.sock"],
        ] {
            for separator in [",", ", ", ";", " ", "\n"] {
                assert_rejected(&addresses.join(separator), LIST);
            }
        }
    }

    #[test]
    fn suggests_brackets_for_ipv6_addresses() {
        for address in
            ["::1", "2001:db8::abcd", "1:2:3:4:5:6:7:8:80", "fe80::1%eth0:80", "[::1:80", "::1]:80"]
        {
            assert_rejected(address, NO_BRACKETS);
        }
    }

    #[test]
    fn does_not_suggest_brackets_for_other_mistakes() {
        assert_rejected("[::1]", NO_PORT);
        assert_rejected("[::1]:80:90", BAD_HOST);
        assert_rejected("localhost:80:90", BAD_HOST);
        assert_rejected("localhost::80", BAD_HOST);
        assert_rejected("me:secret@host:80", "it must not include a user name");
    }

    #[test]
    fn accepts_unusual_hosts_that_are_valid_in_a_uri() {
        for address in ["a,b:80", "a;b:80", "[fe80::1%2]:80"] {
            assert!(check_address(address).is_ok(), "{address}");
        }
    }
}
