//! Tracks the connection to one group member, switching connections when the member's address changes.
//!
//! openraft keeps a client for as long as its target is a member, and does not notify the client when the
//! address changes.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use gorums::NodeId;
use openraft::RaftTypeConfig;
use openraft::errors::Unreachable;

use super::connections::{Connection, Connections};

/// The stand-in for a Raft id that is not a valid gorums id. No certificate can name such an id, so any
/// number will do.
const ANY_ID: NodeId = NodeId::new(1).expect("1 is an id");

pub(super) struct Route {
    connections: Arc<Connections>,
    /// The node id that the member's certificate must name.
    id: NodeId,
    /// Looks up the member's address in the current membership. Returns `None` if the group has not been
    /// inserted into `Groups`, or does not contain the member.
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

    /// Returns the connection to use for the next call.
    pub(super) fn connection<C: RaftTypeConfig>(&self) -> Result<Arc<Connection>, Unreachable<C>> {
        let last = self.last();
        let address = (self.address)();
        let address = address.as_deref().unwrap_or(last.node.address());
        if address == last.node.address() && last.node.is_connected() {
            return Ok(last);
        }

        let connection = self.connections.to(self.id, address)?;
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = connection.clone();
        Ok(connection)
    }

    /// Returns the connection that the previous call used.
    pub(super) fn last(&self) -> Arc<Connection> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Route").field(&self.last().node).finish()
    }
}
