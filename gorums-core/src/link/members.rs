//! The nodes of a configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::id::NodeId;
use crate::link::node::Node;
use crate::link::options::CallOptions;
use crate::link::pool::Pool;
use crate::sync::Mutex;

/// The nodes of a configuration, and how to find them.
///
/// Aligned, so that the reference count, which each call changes, has a cache line of its own.
#[repr(align(128))]
pub(crate) struct Members {
    pool: Arc<Pool>,
    nodes: Vec<Node>,
    ids: Vec<NodeId>,
    /// Ordinals and the indices of their nodes, sorted by ordinal.
    by_ordinal: Vec<(u32, usize)>,
    /// What holds for calls that do not say otherwise.
    call_options: Option<Arc<CallOptions>>,
    /// The same nodes, for calls with other order keys.
    ordered: Mutex<BTreeMap<u8, Arc<Self>>>,
}

impl Members {
    pub(crate) fn new(pool: Arc<Pool>, nodes: Vec<Node>, call_options: Option<Arc<CallOptions>>) -> Self {
        let mut by_ordinal: Vec<_> =
            nodes.iter().enumerate().map(|(index, node)| (node.channel().ordinal(), index)).collect();
        by_ordinal.sort_unstable();
        let ids = nodes.iter().map(Node::id).collect();
        Self { pool, nodes, ids, by_ordinal, call_options, ordered: Mutex::default() }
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

    pub(crate) fn call_options(&self) -> Option<&Arc<CallOptions>> {
        self.call_options.as_ref()
    }

    /// The same nodes, for calls with this order key.
    pub(crate) fn ordered_by(&self, key: u8) -> Arc<Self> {
        let mut ordered = self.ordered.lock();
        let nodes = || self.nodes.iter().map(|node| node.with_order_key(key)).collect();
        let members = || Arc::new(Self::new(self.pool.clone(), nodes(), self.call_options.clone()));
        ordered.entry(key).or_insert_with(members).clone()
    }

    #[inline]
    pub(crate) fn position(&self, ordinal: u32) -> Option<usize> {
        // The nodes of most configurations are the first ones of their pool.
        if let Some(&(_, index)) = self.by_ordinal.get(ordinal as usize).filter(|found| found.0 == ordinal) {
            return Some(index);
        }
        let found = self.by_ordinal.binary_search_by_key(&ordinal, |&(ordinal, _)| ordinal).ok()?;
        Some(self.by_ordinal[found].1)
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.nodes).finish()
    }
}
