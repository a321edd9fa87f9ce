//! Who counts as one peer, and the limits for each.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::id::NodeId;

/// The mask for the /64 prefix of an IPv6 address. One host usually controls a whole /64 network.
const IPV6_PREFIX_MASK: u128 = u128::MAX << 64;

/// A peer, as [bans](crate::ServerHandle::ban) and [limits](PeerLimits) know it. A `NodeId` or an `IpAddr` converts to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum PeerId {
    /// A node, at any address. Its key or certificate proves the id. Without mutual TLS, it only claims it.
    ///
    /// If a certificate names several nodes, its client counts as the one that it claims, or else as the first member among
    /// them. Unless it claims to be a member, a ban of any of these nodes shuts it out.
    Node(NodeId),
    /// All clients without a node id at this IPv4 address, or in this /64 network of IPv6. Clients whose transport has no
    /// addresses are at `0.0.0.0`.
    Client(IpAddr),
}

impl PeerId {
    pub(crate) fn of_client(address: Option<SocketAddr>) -> Self {
        address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip()).into()
    }

    /// Normalizes the id for use as the key of an account. For example, an IPv6 address is reduced to its /64 network.
    pub(crate) fn canonical(self) -> Self {
        match self {
            Self::Node(_) => self,
            Self::Client(address) => address.into(),
        }
    }
}

impl From<NodeId> for PeerId {
    fn from(id: NodeId) -> Self {
        Self::Node(id)
    }
}

impl From<IpAddr> for PeerId {
    fn from(address: IpAddr) -> Self {
        Self::Client(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & IPV6_PREFIX_MASK).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {id}"),
            Self::Client(address) => write!(f, "the client at {address}"),
        }
    }
}

/// Limits for each [peer](PeerId) of a server, over all of its connections and order keys. There are none by default.
///
/// ```
/// use gorums::{PeerLimits, Server};
///
/// let limits = PeerLimits::new().requests_per_second(5_000).bytes_per_second(20 << 20).connections(4);
/// let server = Server::builder().peer_limits(limits);
/// ```
///
/// A peer that was quiet may use one second's worth of a rate at once. A limit of 0 counts as 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct PeerLimits {
    pub(crate) requests: Option<u64>,
    pub(crate) bytes: Option<u64>,
    pub(crate) connections: Option<usize>,
}

impl PeerLimits {
    /// No limits.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the requests of all call types. Further ones fail with `RESOURCE_EXHAUSTED`, and their handlers do not run.
    /// Beyond 2,000 refusals a second, the server also reads more slowly from that peer.
    ///
    /// After a stall of up to 20 s, a peer may send the requests of that time at once, if it had been sending for half a
    /// second within this limit.
    pub fn requests_per_second(self, requests: u64) -> Self {
        Self { requests: Some(requests.max(1)), ..self }
    }

    /// Limits how fast the peer's messages are read, including uploads and replies. A faster peer has to wait, as on a slow
    /// link. Its streams take turns, so bulk data does not hold up other order keys.
    pub fn bytes_per_second(self, bytes: u64) -> Self {
        Self { bytes: Some(bytes.max(1)), ..self }
    }

    /// Limits the connections on which the peer has opened streams. Further ones are refused with `RESOURCE_EXHAUSTED`.
    /// Allow at least two: after a crash, the old connection counts until the keepalive ends it.
    pub fn connections(self, connections: usize) -> Self {
        Self { connections: Some(connections.max(1)), ..self }
    }
}

/// All limits of a server on its peers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) per_peer: PeerLimits,
    /// The most bytes of memory that all peers together may hold; `None` for no limit.
    pub(crate) memory: Option<usize>,
}

impl Limits {
    pub(super) fn needs_metering(self) -> bool {
        self.memory.is_some() || self.per_peer.requests.is_some() || self.per_peer.bytes.is_some()
    }
}
