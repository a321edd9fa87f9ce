//! The nodes that related configurations have added, so that they share one connection to each.

use std::sync::{Arc, Weak};

use crate::id::NodeId;
use crate::link::channel::Channel;
use crate::link::dial;
use crate::link::dial::claims::{Claims, IdSource};
use crate::link::node::{ChannelTaskFactory, Handle, Node};
use crate::link::pool::Pool;
use crate::link::stream::serving::Callbacks;
use crate::peer::identity::ClusterId;
use crate::sync::{Mutex, MutexGuard};

pub(crate) struct Directory {
    pub(crate) pool: Arc<Pool>,
    pub(crate) claims: Arc<Claims>,
    /// Where the ids of nodes that are added later come from, which decides how they are checked.
    pub(crate) naming: IdSource,
    /// The services of this process that the dialled nodes may call back.
    callbacks: Option<Arc<dyn Callbacks>>,
    /// Held while nodes are added, so that no two have the same id and address.
    add_lock: Mutex<()>,
    /// All nodes, oldest first. A node whose address has changed appears twice while its old address is in use.
    nodes: Mutex<Vec<Weak<Handle>>>,
}

impl Directory {
    pub(crate) fn new(pool: Arc<Pool>, naming: IdSource, callbacks: Option<Arc<dyn Callbacks>>) -> Arc<Self> {
        let claims = Arc::default();
        Arc::new(Self {
            pool,
            claims,
            naming,
            callbacks,
            add_lock: Mutex::default(),
            nodes: Mutex::default(),
        })
    }

    /// Locks out other additions. Hold the guard from the check for existing nodes until the new ones are added.
    pub(crate) fn lock_for_adding(&self) -> MutexGuard<'_, ()> {
        self.add_lock.lock()
    }

    /// The nodes that are still in use somewhere, the oldest first.
    pub(crate) fn nodes(&self) -> Vec<Node> {
        let mut nodes = self.nodes.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.iter().filter_map(Weak::upgrade).map(Node::from_handle).collect()
    }

    /// Adds a node. It is dialled, unless `local_task_factory` serves it in this process.
    pub(crate) fn open(
        self: &Arc<Self>,
        id: NodeId,
        address: Arc<str>,
        id_source: IdSource,
        local_task_factory: Option<ChannelTaskFactory>,
    ) -> Node {
        let new = if local_task_factory.is_some() { Channel::local } else { Channel::new };
        let channel = new(self.pool.clone(), id, address);
        let serve = local_task_factory.unwrap_or_else(|| {
            self.claims.add_node(&channel, id_source);
            Arc::new(dial::channel_task_factory(&channel, self.claims.clone(), self.callbacks.clone()))
        });
        self.add(channel, Some(serve))
    }

    /// Adds the node of a channel. Without `task_factory`, no task writes its requests.
    pub(crate) fn add(
        self: &Arc<Self>,
        channel: Arc<Channel>,
        task_factory: Option<ChannelTaskFactory>,
    ) -> Node {
        #[cfg(feature = "metrics")]
        if let Some(metrics) = self.pool.metrics() {
            metrics.add_node(channel.ordinal(), channel.endpoint());
        }
        let node = Node::owning_channel(self.clone(), channel, task_factory);
        self.nodes.lock().push(node.downgrade());
        node
    }

    /// Sets the cluster id that servers must have. If it has changed, redials all nodes that have a connection error,
    /// because their servers may now be accepted.
    pub(crate) fn set_cluster(&self, id: ClusterId) {
        if self.claims.cluster() != Some(id) {
            self.claims.set_cluster(id);
            let nodes = self.nodes();
            nodes
                .iter()
                .filter(|node| node.connect_error().is_some())
                .for_each(|node| node.channel().request_redial());
        }
    }

    /// [Closes](Pool::close) the pool, and removes the services that nodes could call back.
    pub(crate) async fn close(&self) {
        self.pool.close().await;
        if let Some(callbacks) = &self.callbacks {
            callbacks.remove_services();
        }
    }
}
