//! The connection to one member of one group, which follows the member's address.
//!
//! openraft keeps a client for as long as its target is a member, and does not tell it of a new address.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use gorums::NodeId;
use openraft::RaftTypeConfig;
use openraft::errors::Unreachable;

use super::connections::{Connection, Connections};

/// Stands for a Raft id that is no gorums id. No certificate can name that, so any number serves.
const ANY_ID: NodeId = NodeId::new(1).expect("1 is an id");

pub(super) struct Route {
    connections: Arc<Connections>,
    /// The id that a certificate of the member has to name.
    id: NodeId,
    /// The member's address in the group's current membership, if the group is inserted and has this member.
    address: Box<dyn Fn() -> Option<String> + Send + Sync>,
    last: Mutex<Arc<Connection>>,
}

impl Route {
    pub(super) fn new<C: RaftTypeConfig>(
        connections: Arc<Connections>,
        target: &C::NodeId,
        first_address: &str,
        address: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Result<Self, Unreachable<C>> {
        let id = target.to_string().parse().ok().filter(|id| *id < u32::MAX).and_then(NodeId::new);
        let id = id.unwrap_or(ANY_ID);
        let last = Mutex::new(connections.to(id, first_address)?);
        Ok(Self { connections, id, address: Box::new(address), last })
    }

    /// The connection for the next call.
    pub(super) fn connection<C: RaftTypeConfig>(&self) -> Result<Arc<Connection>, Unreachable<C>> {
        let (last, address) = (self.last(), (self.address)());
        let address = address.as_deref().unwrap_or(last.node.address());
        if address == last.node.address() && last.node.is_connected() {
            return Ok(last);
        }
        let connection = self.connections.to(self.id, address)?;
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = connection.clone();
        Ok(connection)
    }

    /// The connection of the last call.
    pub(super) fn last(&self) -> Arc<Connection> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Route").field(&self.last().node).finish()
    }
}
