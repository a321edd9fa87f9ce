//! Tracks the nodes of related configurations, so that they share one connection per node.

use std::sync::{Arc, Weak};

use crate::id::NodeId;
use crate::link::channel::Channel;
use crate::link::dial::claims::{Claims, ClusterSource, IdSource, Listing};
use crate::link::dial::{self, ChannelTaskFactory, DialSettings};
use crate::link::ids::Ordinal;
use crate::link::node::{Handle, Node};
use crate::link::pool::Pool;
use crate::peer::identity::ClusterId;
use crate::util::ordered::OrderedMap;
use crate::util::sync::{Mutex, MutexGuard};

pub(crate) struct Directory {
    pub(crate) pool: Arc<Pool>,
    pub(crate) claims: Arc<Claims>,
    /// The id source for nodes that are added later, which determines how their ids are checked.
    pub(crate) naming: IdSource,
    /// Whether nodes are dialled over TCP, so that their addresses need a host and a port.
    pub(crate) uses_tcp: bool,
    /// Locked while nodes are being added, so that no two get the same id and address. Cleared when the
    /// directory is closed.
    settings: Mutex<DialSettings>,
    /// All nodes that are in use. A node whose address has changed appears twice while its old address is in
    /// use.
    nodes: Mutex<OrderedMap<(NodeId, Ordinal), Weak<Handle>>>,
}

impl Directory {
    pub(crate) fn new(pool: Arc<Pool>, naming: IdSource, settings: DialSettings) -> Arc<Self> {
        let uses_tcp = settings.connector.is_none();
        let settings = Mutex::new(settings);
        Arc::new(Self { pool, claims: Arc::default(), naming, uses_tcp, settings, nodes: Mutex::default() })
    }

    /// Prevents other threads from adding nodes. Hold the guard from the check for existing nodes until the
    /// new ones are added.
    pub(crate) fn lock_for_adding(&self) -> MutexGuard<'_, DialSettings> {
        self.settings.lock()
    }

    /// Returns the nodes that are still in use.
    pub(crate) fn nodes(&self) -> Vec<Node> {
        self.nodes.lock().values().filter_map(Node::upgrade).collect()
    }

    /// Returns the nodes with the given id, oldest first.
    pub(crate) fn nodes_with_id(&self, id: NodeId) -> Vec<Node> {
        let nodes = self.nodes.lock();
        let matching = nodes.iter_from((id, Ordinal(0))).take_while(|((other, _), _)| *other == id);
        matching.filter_map(|(_, node)| Node::upgrade(node)).collect()
    }

    /// Adds a node that this process dials.
    pub(crate) fn add_remote(
        self: &Arc<Self>,
        settings: &DialSettings,
        id: NodeId,
        address: &str,
        id_source: IdSource,
    ) -> Node {
        let channel = Channel::new(self.pool.clone(), id, address.into());
        let listing = self.claims.list(channel.clone(), id_source);
        let task_factory = dial::channel_task_factory(listing.clone(), settings.clone());
        self.add(channel, Some(task_factory), Some(listing))
    }

    /// Adds a node for `channel`. If `task_factory` is `None`, no task is started to write its requests.
    pub(crate) fn add(
        self: &Arc<Self>,
        channel: Arc<Channel>,
        task_factory: Option<ChannelTaskFactory>,
        listing: Option<Arc<Listing>>,
    ) -> Node {
        #[cfg(feature = "metrics-0-25")]
        if let Some(metrics) = self.pool.metrics() {
            metrics.add_node(channel.ordinal(), channel.endpoint());
        }

        let node = Node::owning_channel(self.clone(), channel, task_factory, listing);
        self.nodes.lock().insert((node.id(), node.channel().ordinal()), Arc::downgrade(&node.handle));
        node
    }

    /// Removes a node, identified by its main channel, after its last handle is dropped.
    pub(super) fn remove(&self, channel: &Channel) {
        self.nodes.lock().remove(&(channel.id(), channel.ordinal()));
    }

    /// Sets the cluster id that servers must have. If it has changed, redials all nodes that have a
    /// connection error, because their servers may now be accepted.
    pub(crate) fn set_cluster(&self, id: ClusterId, source: ClusterSource) {
        if self.claims.set_cluster(id, source) {
            self.nodes().iter().for_each(Node::redial_if_unreachable);
        }
    }

    /// Starts closing the pool, and releases the directory's references to the user's connector and services,
    /// so that only the pool's tasks keep them alive. They may hold a node handle, which would otherwise form
    /// a reference cycle.
    pub(crate) fn begin_close(&self) {
        self.pool.closing().cancel();
        // Dropping the settings runs user code, so keep them until the lock is released.
        let _settings = std::mem::take(&mut *self.settings.lock());
    }
}
