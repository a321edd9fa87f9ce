//! Derives new configurations from existing ones. Derived configurations share their nodes instead of
//! dialling them again.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::configuration::addition::{NodeSpec, add_nodes, check_distinct};
use crate::configuration::{Configuration, ConfigurationExt};
use crate::error::{ConfigError, NodeError, NodeErrorKind, QuorumError};
use crate::id::{AsNodeId, NodeId};
use crate::link::dial::claims::IdSource;
use crate::link::node::Node;
use crate::link::node::members::Members;
use crate::util::ordered::OrderedSet;

/// Indices into a configuration's nodes and absent members. A typical replica set needs no allocation.
type Indices = SmallVec<usize, 8>;

impl Configuration {
    fn with_nodes(&self, nodes: Vec<Node>) -> Self {
        Self::from_members(self.members().with_nodes(nodes))
    }

    /// Returns a configuration of `nodes`, whose majorities also count the `absent` members.
    fn with_nodes_and_absent(&self, nodes: Vec<Node>, absent: impl IntoIterator<Item = NodeId>) -> Self {
        Self::from_members(self.members().with_nodes(nodes).with_absent(absent))
    }

    /// Returns the members that a server's peers lack, because they are not connected.
    fn absent(&self) -> impl Iterator<Item = NodeId> {
        self.members().absent().iter().copied()
    }

    /// Returns a configuration in the same pool that contains `nodes` plus the nodes in `specs`.
    pub(super) fn with_added(&self, nodes: &[Node], specs: Vec<NodeSpec>) -> Result<Self, ConfigError> {
        let directory = self.members().directory().ok_or(ConfigError::Inbound)?;
        Ok(self.with_nodes(add_nodes(directory, nodes, specs)?))
    }

    /// Returns the members at these `indices` into the nodes and absent members, in configuration order.
    fn at_indices(members: &Members, mut indices: Indices) -> Self {
        indices.sort_unstable();
        indices.dedup();

        let (called, absent) =
            indices.split_at(indices.partition_point(|index| *index < members.nodes().len()));
        let nodes = called.iter().map(|index| members.nodes()[*index].clone()).collect();
        Self::from_members(
            members.with_nodes(nodes).with_absent(absent.iter().map(|index| members.ids()[*index])),
        )
    }

    fn indices_of<I: AsNodeId>(&self, ids: impl IntoIterator<Item = I>) -> Indices {
        ids.into_iter().filter_map(|id| self.members().index_of(id.number())).collect()
    }

    fn without_indices(&self, mut removed: Indices) -> Self {
        removed.sort_unstable();
        let kept = (0..self.members().ids().len()).filter(|index| removed.binary_search(index).is_err());
        Self::at_indices(self.members(), kept.collect())
    }

    /// Returns whether an id means the same node in both configurations.
    fn shares_ids_with(&self, other: &Self) -> bool {
        let own = self.pool();
        let other = other.pool();

        // A system dials its members in one pool and accepts them in another, and gives both its bans and limits.
        let is_same_system = own.is_inbound() != other.is_inbound()
            && Arc::ptr_eq(&own.options().access, &other.options().access);
        Arc::ptr_eq(own, other) || is_same_system
    }

    /// Returns this configuration's nodes, followed by those found only in `other`.
    ///
    /// Nodes are compared by id. If a node's address differs between the two, the address in `self` is used.
    ///
    /// # Errors
    ///
    /// - [`ConfigError::SeparatePools`] if the two come from different builders: you can only combine
    ///   configurations that were derived from one another.
    /// - [`ConfigError::DuplicateAddress`] if two different nodes have the same address.
    pub fn union(&self, other: &Self) -> Result<Self, ConfigError> {
        if !Arc::ptr_eq(self.pool(), other.pool()) {
            return Err(ConfigError::SeparatePools);
        }

        let nodes: Vec<_> = self.iter().chain(&other.difference(self)).cloned().collect();
        // Skip the check for a server's clients, whose addresses are only the source addresses of their
        // connections.
        if !self.pool().is_inbound() {
            // Skip the local node, because another node may have taken over its original address.
            let dialled = nodes.iter().filter(|node| !node.channel().is_local());
            check_distinct(dialled.map(|node| (node.id(), node.address())))?;
        }

        let mut absent: OrderedSet<NodeId> = self.absent().chain(other.absent()).collect();
        for node in &nodes {
            absent.remove(&node.id());
        }
        Ok(self.with_nodes_and_absent(nodes, absent.keys()))
    }

    /// Returns the nodes that are in `self` but not in `other`.
    ///
    /// Nodes are compared by id. Configurations from different builders share no nodes, so if `other` comes
    /// from another builder, nothing is removed. To remove its ids anyway, write
    /// `self.without(other.node_ids())`. A [`System`](crate::System)'s configuration and its peers are
    /// an exception: `configuration.difference(&peers)` returns the members that are not connected to it.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        if !self.shares_ids_with(other) {
            return self.clone();
        }

        let rest = self.without(other.node_ids());
        let absent = rest.absent().filter(|id| !other.members().absent().contains(id));
        rest.with_nodes_and_absent(rest.nodes().to_vec(), absent)
    }

    /// Returns all nodes except those with the given ids. Unknown ids are ignored.
    ///
    /// ```
    /// # async fn run(configuration: gorums::Configuration) -> Result<(), Box<dyn std::error::Error>> {
    /// let followers = configuration.without([1]);
    /// assert!(!followers.contains(1));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn without<I: AsNodeId>(&self, ids: impl IntoIterator<Item = I>) -> Self {
        self.without_indices(self.indices_of(ids))
    }

    /// Returns the nodes whose ids are among `ids`. Unknown ids are ignored.
    ///
    /// **For a replica set, use [`select`](ConfigurationExt::select)**, which fails on unknown ids. Each id
    /// that is ignored here makes the set's majority smaller.
    #[must_use]
    pub fn intersection<I: AsNodeId>(&self, ids: impl IntoIterator<Item = I>) -> Self {
        Self::at_indices(self.members(), self.indices_of(ids))
    }

    /// Returns all nodes except those that `error` reports as failed or timed out. Nodes whose error kind is
    /// `Cancelled`, `Skipped` or `Filtered` are kept. To choose the kinds yourself, use
    /// [`without_kinds`](Self::without_kinds).
    #[must_use]
    pub fn without_errors(&self, error: &QuorumError) -> Self {
        use NodeErrorKind::{Cancelled, Filtered, Skipped};
        self.without_kinds(error, |kind| !matches!(kind, Cancelled | Skipped | Filtered))
    }

    /// Returns a configuration without the nodes in `error` whose error kind matches the `leave_out`
    /// predicate.
    #[must_use]
    pub fn without_kinds(&self, error: &QuorumError, leave_out: impl Fn(&NodeErrorKind) -> bool) -> Self {
        let failed = error.nodes().iter().filter(|error| leave_out(error.kind()));
        let rest = self.without(failed.map(NodeError::node));

        // An absent member cannot be called anyway, so removing it would only shrink the majority.
        rest.with_nodes_and_absent(rest.nodes().to_vec(), self.absent())
    }

    /// Returns this configuration with additional nodes, given by id and address.
    ///
    /// - A node with a new id is appended. gorums connects to it on first use.
    /// - An existing node with the same address is unchanged, so you can pass the complete member list.
    /// - A node with a new address keeps its position and gets a new connection. Older configurations keep
    ///   the old connection until they are dropped; their calls finish on it and are never resent over the
    ///   new one. Calls are not ordered across the two connections.
    /// - A [local node](crate::ConfigurationBuilder::local_node) stays local, regardless of its address.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
    /// use gorums::Configuration;
    ///
    /// let old = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
    /// let new = old.extend([(1, "10.0.0.1:8080"), (2, "10.0.0.9:8080"), (3, "10.0.0.3:8080")])?;
    /// assert_eq!(new.to_string(), "[1=10.0.0.1:8080, 2=10.0.0.9:8080, 3=10.0.0.3:8080]");
    /// assert_eq!(new.node(1), old.node(1)); // one connection
    /// assert_ne!(new.node(2), old.node(2));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] if an id is given twice, if two nodes in the new configuration have the same
    /// address, or if an id or address is invalid.
    pub fn extend<I, A>(&self, nodes: impl IntoIterator<Item = (I, A)>) -> Result<Self, ConfigError>
    where
        I: AsNodeId,
        A: ToString,
    {
        let specs = nodes.into_iter().map(|(id, address)| NodeSpec::new(id.number(), address.to_string()));
        self.with_added(self.nodes(), specs.collect())
    }

    /// Returns a configuration with exactly these ids and addresses. Nodes that are already in use keep their
    /// connections.
    pub(crate) fn with_members(&self, members: &BTreeMap<u32, String>) -> Result<Self, ConfigError> {
        let specs =
            members.iter().map(|(id, address)| NodeSpec::new(*id, address.clone()).named(IdSource::Member));
        let members = self.with_added(&[], specs.collect())?;
        members.set_id_source(IdSource::Member);
        Ok(members)
    }

    /// Creates seed nodes for these addresses. A seed node accepts a server with any id, and closes its
    /// connection when it is dropped.
    pub(crate) fn with_seeds(&self, addresses: &[&str]) -> Self {
        let Some(directory) = self.members().directory() else { return self.with_nodes(Vec::new()) };

        // Count down from the highest id to avoid the members' ids. A member with the same id as a seed node
        // could otherwise reuse that node's connection.
        let ids = (1..=u32::MAX).rev().filter_map(NodeId::new);
        let settings = directory.lock_for_adding().clone();
        let mut nodes = Vec::new();
        for (id, address) in ids.zip(addresses) {
            nodes.push(directory.add_remote(&settings, id, address, IdSource::Seed));
        }

        self.with_nodes(nodes)
    }

    /// Sets where these nodes' ids came from, which determines how their servers' ids are checked.
    pub(crate) fn set_id_source(&self, id_source: IdSource) {
        if let Some(directory) = self.members().directory() {
            self.iter().for_each(|node| directory.claims.set_id_source(node.channel(), id_source));
        }
    }

    /// Returns the same nodes, sorted by ascending key: [`id`](crate::id), [`latency`](crate::latency),
    /// [`last_error`](crate::last_error), or your own closure.
    ///
    /// ```
    /// # fn run(nodes: gorums::Configuration) {
    /// use gorums::{last_error, latency};
    ///
    /// let fastest = nodes.sorted_by(latency).take(3);
    /// let preferred = nodes.sorted_by(|node| (last_error(node), latency(node))).take(3);
    /// # }
    /// ```
    ///
    /// The sort is stable. Each node's key is computed once, so the order is correct even if latencies change
    /// during the sort.
    ///
    /// To make staged calls follow this order, use [`Stage::in_order`](crate::Stage::in_order).
    #[must_use]
    pub fn sorted_by<K: Ord>(&self, key: impl FnMut(&Node) -> K) -> Self {
        let mut nodes = self.nodes().to_vec();
        nodes.sort_by_cached_key(key);
        self.with_nodes_and_absent(nodes, self.absent())
    }

    /// Returns the first `count` nodes, or all if there are fewer.
    #[must_use]
    pub fn take(&self, count: usize) -> Self {
        let absent = self.absent().take(count.saturating_sub(self.len()));
        self.with_nodes_and_absent(self.iter().take(count).cloned().collect(), absent)
    }
}

impl ConfigurationExt {
    /// Returns the nodes with the given ids, in configuration order. Use it to call a replica set, such as
    /// the nodes of one shard.
    ///
    /// ```
    /// # fn run(nodes: gorums::Configuration) -> Result<(), gorums::ConfigError> {
    /// let shard = nodes.select([3, 4, 5])?;
    /// assert_eq!(shard.len(), 3);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`ConfigError::UnknownNodes`] if an id is not in the configuration.
    /// [`intersection`](Configuration::intersection) ignores such ids, which shrinks the majority.
    ///
    /// A server's [peers](crate::ServerHandle::peers) contain only the connected members, so selecting any other
    /// member fails too. To tolerate members that are down, select from the system's configuration.
    pub fn select<I: AsNodeId>(
        &self,
        ids: impl IntoIterator<Item = I>,
    ) -> Result<Configuration, ConfigError> {
        let mut indices = Indices::new();
        let mut unknown = Vec::new();
        for id in ids {
            // `all()` would leave out an absent member, although the caller has named it.
            match self.members.index_of(id.number()).filter(|index| *index < self.members.nodes().len()) {
                Some(index) => indices.push(index),
                None => unknown.push(id.number()),
            }
        }

        if !unknown.is_empty() {
            return Err(ConfigError::UnknownNodes(unknown));
        }
        Ok(Configuration::at_indices(&self.members, indices))
    }
}
