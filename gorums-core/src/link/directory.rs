//! The nodes that related configurations have added, so that they share one connection to each.

use std::sync::{Arc, Weak};

use crate::id::NodeId;
use crate::identity::ClusterId;
use crate::link::channel::Channel;
use crate::link::claims::{Claims, Naming};
use crate::link::dial;
use crate::link::node::{Handle, Node, Serve};
use crate::link::pool::Pool;
use crate::link::serving::Callbacks;
use crate::sync::{Mutex, MutexGuard};

pub(crate) struct Directory {
    pub(crate) pool: Arc<Pool>,
    pub(crate) claims: Arc<Claims>,
    /// What the ids of nodes mean that the user adds later.
    pub(crate) naming: Naming,
    /// What the nodes may call.
    callbacks: Option<Arc<dyn Callbacks>>,
    /// Held while nodes are added, so that no two have the same id and address.
    adding: Mutex<()>,
    /// The oldest first. A node that has moved is there twice while its old address is in use.
    nodes: Mutex<Vec<Weak<Handle>>>,
}

impl Directory {
    pub(crate) fn new(pool: Arc<Pool>, naming: Naming, callbacks: Option<Arc<dyn Callbacks>>) -> Arc<Self> {
        let claims = Arc::default();
        Arc::new(Self { pool, claims, naming, callbacks, adding: Mutex::default(), nodes: Mutex::default() })
    }

    /// To be held from looking at the nodes there are until new ones were added.
    pub(crate) fn adding(&self) -> MutexGuard<'_, ()> {
        self.adding.lock()
    }

    /// The nodes that are still in use somewhere, the oldest first.
    pub(crate) fn nodes(&self) -> Vec<Node> {
        let mut nodes = self.nodes.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.iter().filter_map(Weak::upgrade).map(Node::from_handle).collect()
    }

    /// Adds a node. It is dialled, unless `local` serves it in this process.
    pub(crate) fn open(
        self: &Arc<Self>,
        id: NodeId,
        address: Arc<str>,
        naming: Naming,
        local: Option<Serve>,
    ) -> Node {
        let new = if local.is_some() { Channel::local } else { Channel::new };
        let channel = new(self.pool.clone(), id, address);
        let serve = local.unwrap_or_else(|| {
            self.claims.add(&channel, naming);
            Arc::new(dial::tasks(&channel, self.claims.clone(), self.callbacks.clone()))
        });
        self.add(channel, Some(serve))
    }

    /// Adds the node of a channel. Without `serve`, no task writes its requests.
    pub(crate) fn add(self: &Arc<Self>, channel: Arc<Channel>, serve: Option<Serve>) -> Node {
        #[cfg(feature = "metrics")]
        if let Some(metrics) = self.pool.metrics() {
            metrics.watch(channel.ordinal(), channel.endpoint());
        }
        let node = Node::owned(self.clone(), channel, serve);
        self.nodes.lock().push(node.downgrade());
        node
    }

    /// Expects another cluster from now on. Nodes that were refused may belong to it, so they are dialled at once.
    pub(crate) fn set_cluster(&self, id: ClusterId) {
        if self.claims.cluster() != Some(id) {
            self.claims.set_cluster(id);
            let nodes = self.nodes();
            nodes
                .iter()
                .filter(|node| node.connect_error().is_some())
                .for_each(|node| node.channel().peer_seen());
        }
    }

    /// [Closes](Pool::close) the pool, and withdraws the services for calls back.
    pub(crate) async fn close(&self) {
        self.pool.close().await;
        if let Some(callbacks) = &self.callbacks {
            callbacks.on_no_more_callbacks();
        }
    }
}
