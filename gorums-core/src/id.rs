//! Node ids and message ids.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use crate::util::ordered::sort_key;

/// The id of a node, unique among the nodes known to a process. Never 0.
///
/// A server assigns client ids starting at 2^20. With the `cbor` or `postcard` feature, serde serializes an
/// id as a `u32`.
///
/// ```
/// use gorums::NodeId;
///
/// let id = NodeId::new(3).unwrap();
/// assert_eq!(id.get(), 3);
/// assert_eq!("3".parse(), Ok(id));
/// assert_eq!(NodeId::new(0), None);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU32);

sort_key!(NodeId, 32, |id| id.0.get());

impl NodeId {
    /// The largest id.
    pub const MAX: Self = Self(NonZeroU32::MAX);

    /// Creates an id, or returns `None` for 0.
    pub const fn new(id: u32) -> Option<Self> {
        match NonZeroU32::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// The id as a number.
    pub const fn get(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({})", self.0)
    }
}

impl From<NodeId> for u32 {
    fn from(id: NodeId) -> Self {
        id.get()
    }
}

impl TryFrom<u32> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(id: u32) -> Result<Self, InvalidNodeId> {
        Self::new(id).ok_or(InvalidNodeId)
    }
}

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<Self, InvalidNodeId> {
        text.parse().map(Self).map_err(|_| InvalidNodeId)
    }
}

impl PartialEq<u32> for NodeId {
    fn eq(&self, other: &u32) -> bool {
        self.get() == *other
    }
}

#[cfg(any(feature = "cbor", feature = "postcard"))]
impl serde::Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(self.get())
    }
}

#[cfg(any(feature = "cbor", feature = "postcard"))]
impl<'de> serde::Deserialize<'de> for NodeId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::try_from(u32::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// The error returned when a node id is not a number from 1 to 2^32 - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node id must be a number from 1 to 4294967295")]
pub struct InvalidNodeId;

/// A node id argument: a [`NodeId`] or a plain number.
#[diagnostic::on_unimplemented(note = "to parse an id from a string, use `text.parse::<NodeId>()`")]
pub trait AsNodeId: sealed::Sealed {
    /// The id as a number. 0 is not a valid id.
    fn number(&self) -> u32;
}

impl AsNodeId for NodeId {
    fn number(&self) -> u32 {
        self.get()
    }
}

impl AsNodeId for u32 {
    fn number(&self) -> u32 {
        *self
    }
}

impl<T: AsNodeId> AsNodeId for &T {
    fn number(&self) -> u32 {
        T::number(self)
    }
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::NodeId {}
    impl Sealed for u32 {}
    impl<T: Sealed> Sealed for &T {}
}

/// Which end of a stream started a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Initiator {
    /// The end that dialled.
    Client,
    /// The end that accepted the connection. It calls the client back.
    Server,
}

/// Identifies a call on a stream. A reply carries its request's id.
///
/// The highest bit indicates which end started the call, so each end can number its calls independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(u64);

sort_key!(MessageId, 64, |id| id.0);

impl MessageId {
    const SERVER: u64 = 1 << 63;

    /// Creates an id from a sequence number, ignoring its highest bit.
    pub const fn new(initiator: Initiator, sequence: u64) -> Self {
        match initiator {
            Initiator::Client => Self(sequence & !Self::SERVER),
            Initiator::Server => Self(sequence | Self::SERVER),
        }
    }

    /// Creates an id from its wire form.
    pub const fn from_wire(id: u64) -> Self {
        Self(id)
    }

    /// The id's wire form.
    pub const fn to_wire(self) -> u64 {
        self.0
    }

    /// The end that started the call.
    pub const fn initiator(self) -> Initiator {
        if self.0 & Self::SERVER == 0 { Initiator::Client } else { Initiator::Server }
    }

    /// The sequence number, without the initiator bit.
    pub const fn sequence(self) -> u64 {
        self.0 & !Self::SERVER
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.initiator() {
            Initiator::Client => write!(f, "{}", self.sequence()),
            Initiator::Server => write!(f, "server:{}", self.sequence()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_are_positive_numbers() {
        assert_eq!(NodeId::new(0), None);
        assert_eq!("0".parse::<NodeId>(), Err(InvalidNodeId));
        assert_eq!("-1".parse::<NodeId>(), Err(InvalidNodeId));
        assert_eq!("4294967296".parse::<NodeId>(), Err(InvalidNodeId));
        assert_eq!("7".parse::<NodeId>().map(NodeId::get), Ok(7));
        assert_eq!(NodeId::new(7).unwrap().to_string(), "7");
    }

    #[test]
    fn high_bit_identifies_initiator() {
        let client = MessageId::new(Initiator::Client, 1);
        let server = MessageId::new(Initiator::Server, 1);

        assert_eq!(client.to_wire(), 1);
        assert_eq!(server.to_wire(), 0x8000_0000_0000_0001);
        assert_eq!(client.initiator(), Initiator::Client);
        assert_eq!(MessageId::from_wire(server.to_wire()).initiator(), Initiator::Server);
        assert_eq!(server.sequence(), 1);
        assert_eq!(client.to_string(), "1");
        assert_eq!(server.to_string(), "server:1");
    }
}
