//! Defines what counts as one peer, and the per-peer limits.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::id::NodeId;

/// The mask for the /64 prefix of an IPv6 address. One host usually controls a whole /64 network.
const IPV6_PREFIX_MASK: u128 = u128::MAX << 64;

/// Identifies a peer for [bans](crate::ServerHandle::ban) and [limits](PeerLimits). Converts from a `NodeId`
/// or an `IpAddr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum PeerId {
    /// A node, at any address. Its key or certificate proves the id. Without TLS, the id is unverified.
    ///
    /// A client whose certificate names several nodes counts as the node it claims to be, or else as the
    /// first member among them. Unless it claims to be a member, banning any of these nodes also blocks the
    /// client.
    Node(NodeId),
    /// All clients without a node id at this IPv4 address, or in this IPv6 /64 network. Clients whose
    /// transport has no addresses count as `0.0.0.0`.
    Client(IpAddr),
}

impl PeerId {
    pub(crate) fn from_client_address(address: Option<SocketAddr>) -> Self {
        address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip()).into()
    }

    /// Normalizes the id for use as an account key. For example, an IPv6 address is reduced to its /64
    /// network.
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

/// Per-[peer](PeerId) limits on a server, across all of a peer's connections and order keys. There are none
/// by default.
///
/// ```
/// use gorums::{PeerLimits, Server};
///
/// let limits = PeerLimits::new().requests_per_second(5_000).bytes_per_second(20 << 20).connections(4);
/// let server = Server::builder().peer_limits(limits);
/// ```
///
/// An idle peer may use one second's allowance in a burst. A limit of 0 is treated as 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct PeerLimits {
    pub(crate) requests: Option<u64>,
    pub(crate) bytes: Option<u64>,
    pub(crate) connections: Option<usize>,
}

impl PeerLimits {
    /// Creates an empty set of limits.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the request rate across all call types. Excess requests fail with `RESOURCE_EXHAUSTED`, and
    /// their handlers do not run. Above 2,000 rejections per second, the server also throttles reads from the
    /// peer.
    ///
    /// After a stall of up to 20 s, a peer may catch up in one burst, provided it had been sending within
    /// this limit for half a second.
    pub fn requests_per_second(self, requests: u64) -> Self {
        Self { requests: Some(requests.max(1)), ..self }
    }

    /// Limits how fast the peer's messages are read, including uploads and replies. A faster peer is
    /// throttled, as on a slow link. Its streams take turns, so bulk data does not hold up other order keys.
    pub fn bytes_per_second(self, bytes: u64) -> Self {
        Self { bytes: Some(bytes.max(1)), ..self }
    }

    /// Limits the connections on which the peer has opened streams. Excess connections are rejected with
    /// `RESOURCE_EXHAUSTED`. Allow at least two: after a crash, the old connection counts until keepalive
    /// closes it.
    pub fn connections(self, connections: usize) -> Self {
        Self { connections: Some(connections.max(1)), ..self }
    }
}

/// All the limits that a server places on its peers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) per_peer: PeerLimits,
    /// The maximum memory, in bytes, that all peers together may hold, or `None` for no limit.
    pub(crate) memory: Option<usize>,
}

impl Limits {
    pub(super) fn needs_metering(self) -> bool {
        self.memory.is_some() || self.per_peer.requests.is_some() || self.per_peer.bytes.is_some()
    }
}
