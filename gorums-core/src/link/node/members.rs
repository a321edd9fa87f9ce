//! The sets of nodes that configurations and calls use.

use std::fmt;
use std::sync::Arc;

use crate::id::NodeId;
use crate::link::calls::options::CallOptions;
use crate::link::endpoint::roster::Roster;
use crate::link::node::Node;
use crate::link::node::directory::Directory;
use crate::link::pool::Pool;
use crate::util::ordered::OrderedMap;
use crate::util::sync::Mutex;

/// The nodes of a configuration, with their pool and default call options.
///
/// The alignment gives the `Arc`'s reference count its own cache line, because every call modifies it.
#[repr(align(128))]
pub(crate) struct Members {
    pool: Arc<Pool>,
    nodes: Vec<Node>,
    ids: Vec<NodeId>,
    roster: Arc<Roster>,
    /// The directory of the pool's dialled nodes; `None` if the nodes are clients that have connected to a
    /// server.
    directory: Option<Arc<Directory>>,
    /// The default call options, which each call can override.
    call_options: Option<Arc<CallOptions>>,
    /// A cache with a copy of these members for each order key that calls have used.
    by_order_key: Mutex<OrderedMap<u8, Arc<Self>>>,
}

impl Members {
    pub(crate) fn new(
        pool: Arc<Pool>,
        directory: Option<Arc<Directory>>,
        nodes: Vec<Node>,
        call_options: Option<Arc<CallOptions>>,
    ) -> Self {
        let roster = Roster::new(nodes.iter().map(|node| node.channel().as_target_channel()).collect());
        let ids = nodes.iter().map(Node::id).collect();
        Self { pool, nodes, ids, roster, directory, call_options, by_order_key: Mutex::default() }
    }

    /// Creates a new set of nodes that shares this set's pool and directory.
    pub(crate) fn with_nodes(&self, nodes: Vec<Node>, call_options: Option<Arc<CallOptions>>) -> Self {
        Self::new(self.pool.clone(), self.directory.clone(), nodes, call_options)
    }

    pub(crate) fn directory(&self) -> Option<&Arc<Directory>> {
        self.directory.as_ref()
    }

    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(crate) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    pub(crate) fn call_options(&self) -> Option<&Arc<CallOptions>> {
        self.call_options.as_ref()
    }

    /// Returns the same nodes, with handles that use the channels of this order key.
    pub(crate) fn with_order_key(&self, key: u8) -> Arc<Self> {
        let mut cache = self.by_order_key.lock();
        let nodes = || self.nodes.iter().map(|node| node.with_order_key(key)).collect();
        let members = || Arc::new(self.with_nodes(nodes(), self.call_options.clone()));
        cache.get_or_insert_with(key, members).clone()
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.nodes).finish()
    }
}

/// The nodes of one call, in order.
#[derive(Clone, Debug, Default)]
pub(crate) enum Targets {
    /// No nodes. This is the placeholder left in a call's description once the call has started and taken its
    /// targets.
    #[default]
    Nobody,
    One(Node),
    Many(Arc<Members>),
}

impl Targets {
    pub(crate) fn nodes(&self) -> &[Node] {
        match self {
            Self::Nobody => &[],
            Self::One(node) => std::slice::from_ref(node),
            Self::Many(members) => members.nodes(),
        }
    }

    /// Calls `read` with the nodes' ids.
    #[inline]
    pub(crate) fn with_ids<T>(&self, read: impl FnOnce(&[NodeId]) -> T) -> T {
        match self {
            Self::Nobody => read(&[]),
            Self::One(node) => read(&[node.id()]),
            Self::Many(members) => read(members.ids()),
        }
    }

    /// Returns the same nodes, with handles that use the channels of this order key.
    pub(crate) fn with_order_key(&self, key: u8) -> Self {
        match self {
            Self::Nobody => Self::Nobody,
            Self::One(node) => Self::One(node.with_order_key(key)),
            Self::Many(members) => Self::Many(members.with_order_key(key)),
        }
    }

    /// Returns the configuration's default options for calls on these nodes.
    pub(crate) fn call_options(&self) -> Option<&CallOptions> {
        match self {
            Self::Nobody => None,
            Self::One(node) => node.default_options(),
            Self::Many(members) => members.call_options().map(|options| &**options),
        }
    }

    /// Returns the pool that the nodes belong to, or `None` if there are no nodes.
    pub(crate) fn pool(&self) -> Option<&Arc<Pool>> {
        self.nodes().first().map(|node| node.channel().pool())
    }

    /// Returns whether the targets include the local node.
    pub(crate) fn has_local_node(&self) -> bool {
        self.iter().any(|node| node.channel().is_local())
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes().len()
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Node> {
        self.nodes().iter()
    }

    pub(crate) fn get(&self, index: usize) -> &Node {
        &self.nodes()[index]
    }

    /// Returns the channels of these nodes, in the form that a call's entry stores.
    pub(crate) fn roster(&self) -> Option<Arc<Roster>> {
        match self {
            Self::Nobody => None,
            Self::One(node) => Some(node.channel().roster().clone()),
            Self::Many(members) => Some(members.roster.clone()),
        }
    }
}
