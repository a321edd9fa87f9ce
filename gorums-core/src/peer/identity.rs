//! Server identities, and the checks that a client has reached the server it expects. These checks catch
//! misconfiguration; use TLS to defend against attackers.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;

use http::{HeaderMap, HeaderValue};

use crate::id::NodeId;
use crate::transport::WrongServer;
use crate::wire;

/// A cluster's permanent id, chosen at random when the cluster is created. Its text form is 32 hex digits.
///
/// ```
/// use gorums::ClusterId;
///
/// let id = ClusterId::random();
/// assert_eq!(id.to_string().parse(), Ok(id));
/// assert_eq!(ClusterId::from_bytes(id.to_bytes()), id);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u8; 16]);

impl ClusterId {
    /// Generates a unique, random id.
    pub fn random() -> Self {
        Self(Token::random().0.to_be_bytes())
    }

    /// Creates an id from raw bytes, such as a UUID.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the id as bytes.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Token(u128::from_be_bytes(self.0)).fmt(f)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

impl FromStr for ClusterId {
    type Err = InvalidClusterId;

    fn from_str(text: &str) -> Result<Self, InvalidClusterId> {
        text.parse().map(|Token(number)| Self(number.to_be_bytes())).map_err(|()| InvalidClusterId)
    }
}

/// An error from parsing an invalid cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster id must be 32 hexadecimal digits")]
pub struct InvalidClusterId;

/// An unguessable random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token(u128);

impl Token {
    pub(crate) fn random() -> Self {
        // Each `RandomState` has a random key, seeded by the operating system.
        let state = RandomState::new();
        let number = u128::from(state.hash_one(0)) << 64 | u128::from(state.hash_one(1));
        #[cfg(feature = "testing")]
        let number = crate::probe::repeatable_id(number);
        Self(number)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for Token {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let is_valid = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        u128::from_str_radix(text, 16).ok().filter(|_| is_valid).map(Self).ok_or(())
    }
}

/// The identity a server reports when it accepts a stream.
///
/// A client rejects a server that has an unexpected node id or cluster id, or that it already reaches at
/// another address. If all servers report their identities, no call counts a server twice or mixes two
/// clusters, even if a server moves to another address during the call. In detail:
///
/// - A client with a cluster id does not use a server that has none, unless that server may still learn one
///   or is a Go node.
/// - A client that has only a list of addresses numbers the nodes by position, and does not compare these
///   numbers with the servers' ids.
/// - A non-member client without a cluster id may dial a member of a system under any id except another
///   member's. Given members 1, 2 and 3, it may dial member 1 as node 101, but not as node 2.
/// - A client without a cluster id may find servers from two clusters in its list. If one cluster answers at
///   more than half of the addresses, the client uses that cluster. Otherwise, it rejects both.
///
/// ```
/// # fn show(node: gorums::Node) {
/// if let Some(server) = node.identity() {
///     println!("{node} is {server}, of the cluster {:?}", server.cluster_id());
/// }
/// # }
/// ```
///
/// # What a client detects
///
/// | the client knows | it rejects |
/// |---|---|
/// | only addresses | a server that it already reaches at another address in the list, and servers from a second cluster |
/// | node ids, from `node` or `node_map` | also a server with a different node id |
/// | the cluster id | also any server with a different cluster id, or with none |
///
/// A rejected node is `Unreachable`. gorums keeps dialling it, so it becomes reachable once its address
/// points to the right server. To call several clusters, use a separate builder and configuration for each.
///
/// These mistakes can go unnoticed:
///
/// - Go servers report no identity, and Go clients check none.
/// - A node id is checked only if the client expects one and the server reports one. A server without a node
///   id is known only by its [instance id](Self::instance), so clients treat it as a new server after a
///   restart.
/// - A client without a cluster id notices that its list mixes two clusters only after it has reached servers
///   in both. Until then, a call that needs one reply may get it from either cluster.
/// - A server that starts from a copy of a node's settings and data has that node's ids.
///
/// # Introducing a cluster id
///
/// In a running cluster, give the id to the servers before the clients. A server without an id is accepted
/// while it may still learn one: it has a [`Member`](crate::membership::Member) service, or an open channel
/// from [`cluster_id_from`](crate::ServerBuilder::cluster_id_from).
///
/// The members of a [`System`](crate::System) are clients of one another, so restart them twice: first with
/// `cluster_id_from` and an open channel that holds `None`, and then with the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerIdentity {
    pub(crate) instance: Token,
    pub(crate) name: NodeName,
}

impl ServerIdentity {
    /// Returns a random number that is generated each time the server starts.
    pub fn instance(&self) -> u128 {
        self.instance.0
    }

    /// Returns the server's node id, if it has one.
    pub fn node_id(&self) -> Option<NodeId> {
        self.name.node
    }

    /// Returns the server's cluster id, if it has one.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.name.cluster
    }

    /// Reads the identity from response headers. Returns `None` if the server does not identify itself.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        Some(Self { instance: header(headers, wire::INSTANCE)?, name: NodeName::read(headers) })
    }

    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        set_header(headers, wire::INSTANCE, Some(self.instance));
        self.name.write(headers);
    }
}

impl fmt::Display for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (instance {:08x})", self.name, self.instance.0 >> 96)
    }
}

/// A node id and a cluster id, either of which may be unknown. A request carries the expected ids, and a
/// response carries the actual ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeName {
    pub(crate) node: Option<NodeId>,
    pub(crate) cluster: Option<ClusterId>,
}

impl NodeName {
    pub(crate) fn read(headers: &HeaderMap) -> Self {
        Self { node: header(headers, wire::SERVER_ID), cluster: header(headers, wire::CLUSTER_ID) }
    }

    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        set_header(headers, wire::SERVER_ID, self.node);
        set_header(headers, wire::CLUSTER_ID, self.cluster);
    }

    /// Fails if the server's node id or cluster id is not the expected one. An id is checked only if both
    /// ends know it.
    pub(crate) fn check(self, found: ServerIdentity) -> Result<(), WrongServer> {
        if differ(self.node, found.name.node) || differ(self.cluster, found.name.cluster) {
            return Err(WrongServer(format!(
                "expected {self}, but the address points to {found}: correct the address, or stop that server"
            )));
        }
        Ok(())
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(id) => write!(f, "node {id}")?,
            None => f.write_str("a node")?,
        }
        self.cluster.map_or(Ok(()), |cluster| write!(f, " of cluster {cluster}"))
    }
}

/// Returns whether both values are known and differ.
pub(crate) fn differ<T: PartialEq>(first: Option<T>, second: Option<T>) -> bool {
    first.zip(second).is_some_and(|(first, second)| first != second)
}

fn header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// Sets a header, or removes it if `value` is `None`, so that user metadata can never supply its value.
pub(crate) fn set_header(headers: &mut HeaderMap, name: &'static str, value: Option<impl fmt::Display>) {
    match value.and_then(|value| HeaderValue::try_from(value.to_string()).ok()) {
        Some(value) => headers.insert(name, value),
        None => headers.remove(name),
    };
}
