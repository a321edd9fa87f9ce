//! An in-memory network with a separate link from each node to every other node, and from the clients to each
//! node.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use futures_util::stream::{Stream, select_all};
use gorums::testing::{Direction, Faults, Network, Traffic};
use gorums::{BoxedIo, Connector, Incoming};

use crate::types::Id;

/// The links between nodes, whose ids start at 1, and from clients to those nodes.
#[derive(Clone, Debug)]
pub struct Links {
    network: Network,
    size: Id,
    faults: Arc<Mutex<HashMap<(Id, Id), Faults>>>,
}

/// The id that represents all clients.
const CLIENTS: Id = 0;

impl Links {
    /// Creates links for the node ids 1 to `size`.
    pub fn new(size: Id) -> Self {
        Self { network: Network::new(), size, faults: Arc::default() }
    }

    /// Returns a node's address.
    pub fn address(id: Id) -> String {
        format!("node{id}:1")
    }

    /// Listens on all links to a node, and returns the incoming connections.
    pub fn listen(&self, id: Id) -> impl Stream<Item = io::Result<Incoming>> + Send + 'static {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        select_all((CLIENTS..=self.size).map(|from| {
            let listener = self.network.listen(link(from, &Self::address(id)));
            faults.insert((from, id), listener.faults());
            listener
        }))
    }

    /// Returns a connector that dials from node `id`, or from a client if `id` is 0.
    pub fn from(&self, id: Id) -> From {
        From { links: self.clone(), id }
    }

    /// Returns the fault controls for the link from one node to another, or `None` if node `to` has not
    /// listened yet.
    pub fn link(&self, from: Id, to: Id) -> Option<Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).get(&(from, to)).cloned()
    }

    /// Applies `traffic` to everything that `from` sends to `to`, including both its requests and its
    /// replies. The opposite direction is unaffected.
    pub fn set_one_way(&self, from: Id, to: Id, traffic: Traffic) {
        let requests = self.link(from, to).map(|link| (link, Direction::ToServer));
        let replies = self.link(to, from).map(|link| (link, Direction::ToClient));
        for (link, direction) in [requests, replies].into_iter().flatten() {
            link.set(direction, traffic);
        }
    }

    /// Applies `traffic` to all links between a node and its peers, in both directions. Links from clients
    /// are unaffected.
    pub fn set_around(&self, id: Id, traffic: Traffic) {
        for other in (1..=self.size).filter(|other| *other != id) {
            self.set_one_way(id, other, traffic);
            self.set_one_way(other, id, traffic);
        }
    }
}

fn link(from: Id, to: &str) -> String {
    format!("{from}-to-{to}")
}

/// A connector that dials over one node's outgoing links.
#[derive(Clone, Debug)]
pub struct From {
    links: Links,
    id: Id,
}

impl Connector for From {
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        self.links.network.connect(link(self.id, &address).into())
    }
}
