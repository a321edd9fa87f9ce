//! Tracks which server each of a pool's nodes is connected to. This prevents a server from being counted
//! twice, and two clusters from being mixed.
//!
//! A stream carries no requests until its node holds a [`ServerClaim`] on the server that accepted it.

mod index;

use std::sync::Arc;

use tokio::time::Instant;

use self::index::ServerIndex;
use crate::link::calls::entry::Entry;
use crate::link::channel::Channel;
use crate::link::endpoint::Endpoint;
use crate::link::endpoint::state::NodeState;
use crate::link::ids::Ordinal;
use crate::peer::identity::{ClusterId, NodeName, ServerIdentity, differ};
use crate::transport::WrongServer;
use crate::util::ordered::OrderedMap;
use crate::util::sync::{Mutex, watch};

/// The number of past servers to remember for each node, because in-flight calls may still hold their
/// replies.
const MAX_REMEMBERED_SERVERS: usize = 8;

/// The origin of a node's id, which determines how strictly it is checked against the id that the server
/// reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdSource {
    /// The id is just the node's position in a list of addresses, and implies nothing about the server.
    Position,
    /// The id is a position in the seed list from which `Members` learns its view. `Members` checks these
    /// nodes' clusters itself.
    Seed,
    /// The user chose the id. The server rejects it only if it belongs to another member of the server's
    /// cluster.
    Given,
    /// The id comes from a membership view, so the server must have exactly this id.
    Member,
}

impl IdSource {
    /// Returns whether the node comes from the user's configuration, rather than from a seed list or
    /// membership view.
    fn is_user_listed(self) -> bool {
        matches!(self, Self::Position | Self::Given)
    }
}

/// Where a configuration's cluster id comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterSource {
    User,
    View,
}

/// What a stream asks of its server when it opens.
#[derive(Clone, Copy)]
pub(super) struct ExpectedServer {
    pub(super) name: NodeName,
    /// Whether a server without a cluster id must reject the stream.
    pub(super) needs_cluster: bool,
}

#[derive(Default)]
pub(crate) struct Claims {
    state: Mutex<ClaimTable>,
    /// Signals open streams to recheck their servers.
    recheck_signal: watch::Sender<()>,
}

#[derive(Default)]
struct ClaimTable {
    cluster: Option<ClusterId>,
    /// Whether the user has stated the cluster id. If `Members` has only learned it, the user's own nodes may
    /// be servers without one.
    is_cluster_stated: bool,
    /// Each node's record, keyed by the ordinal of its main channel.
    nodes: OrderedMap<Ordinal, NodeRecord>,
    index: ServerIndex,
}

struct NodeRecord {
    endpoint: Arc<Endpoint>,
    id_source: IdSource,
    /// The server that accepted the last stream, even if the stream was not used.
    last_seen_server: Option<ServerIdentity>,
    server_uses: Vec<ServerUse>,
}

/// A server that receives a node's requests, or did so in the past.
struct ServerUse {
    server: ServerIdentity,
    claim_count: usize,
    /// When the node last released a claim on this server.
    last_released_at: Instant,
}

/// A handle to one node's record in the table. The node's handles and tasks share it, and dropping the last
/// reference removes the record.
pub(crate) struct Listing {
    claims: Arc<Claims>,
    pub(super) main_channel: Arc<Channel>,
}

/// Reserves a server for one node, so that a call cannot count that server twice through two addresses.
pub(crate) struct ServerClaim {
    listing: Arc<Listing>,
    server: ServerIdentity,
}

impl Claims {
    pub(crate) fn list(self: &Arc<Self>, main_channel: Arc<Channel>, id_source: IdSource) -> Arc<Listing> {
        let endpoint = main_channel.endpoint().clone();
        let record = NodeRecord { endpoint, id_source, last_seen_server: None, server_uses: Vec::new() };
        self.state.lock().nodes.insert(main_channel.ordinal(), record);
        Arc::new(Listing { claims: self.clone(), main_channel })
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.state.lock().cluster
    }

    /// Sets the cluster id, and returns whether that has changed which servers are accepted.
    pub(crate) fn set_cluster(&self, cluster: ClusterId, source: ClusterSource) -> bool {
        let mut state = self.state.lock();
        let before = (state.cluster, state.is_cluster_stated);
        state.cluster = Some(cluster);
        state.is_cluster_stated |= source == ClusterSource::User;
        let has_changed = before != (state.cluster, state.is_cluster_stated);
        drop(state);

        if has_changed {
            self.recheck_signal.send_replace(());
        }
        has_changed
    }

    /// Changes how a node's id is checked, unless its source is already `IdSource::Member`.
    pub(crate) fn set_id_source(&self, channel: &Channel, id_source: IdSource) {
        let mut state = self.state.lock();
        if let Some(node) =
            state.nodes.get_mut(&channel.ordinal()).filter(|node| node.id_source != IdSource::Member)
        {
            node.id_source = id_source;
            drop(state);
            self.recheck_signal.send_replace(());
        }
    }
}

impl Listing {
    /// Returns what the next stream expects of the server.
    pub(super) fn expected_server(&self) -> ExpectedServer {
        let state = self.claims.state.lock();
        let id_source = state.record(&self.main_channel).id_source;
        let is_named = matches!(id_source, IdSource::Given | IdSource::Member);

        ExpectedServer {
            name: NodeName { node: is_named.then(|| self.main_channel.id()), cluster: state.cluster },
            needs_cluster: state.cluster.is_some()
                && (state.is_cluster_stated || !id_source.is_user_listed()),
        }
    }

    /// Returns the server that accepted the node's last stream.
    pub(crate) fn last_seen_server(&self) -> Option<ServerIdentity> {
        self.claims.state.lock().record(&self.main_channel).last_seen_server
    }

    /// Checks the server that accepted a stream, and reserves it for this node. If `is_id_certified` is set,
    /// the server's certificate names only this node, so other nodes' claims on the server are ignored.
    /// Returns `None` if the server sent no identity.
    pub(super) fn claim(
        self: &Arc<Self>,
        server: Option<ServerIdentity>,
        is_id_certified: bool,
    ) -> Result<Option<ServerClaim>, WrongServer> {
        let mut state = self.claims.state.lock();
        let channel = &self.main_channel;
        state.update(channel, |node| node.last_seen_server = server);
        let Some(server) = server else { return Ok(None) };

        let mut verdict = state.check_node_and_cluster_id(channel, server);
        if !is_id_certified {
            verdict = verdict.and_then(|()| state.check_conflicting_nodes(channel, server));
        }
        if verdict.is_ok() {
            state.update(channel, |node| node.add_claim(server));
        }

        let affects_other_nodes = state.find_node_in_other_cluster(server).is_some()
            || (state.is_view_member(channel)
                && state.find_other_node_with_server(channel, server, IdSource::is_user_listed).is_some());
        drop(state);
        if affects_other_nodes {
            self.claims.recheck_signal.send_replace(());
        }

        verdict.map(|()| Some(ServerClaim { listing: self.clone(), server }))
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let mut state = self.claims.state.lock();
        let ClaimTable { nodes, index, .. } = &mut *state;
        let ordinal = self.main_channel.ordinal();
        if let Some(node) = nodes.remove(&ordinal) {
            node.update_index(index, ordinal, ServerIndex::remove);
        }
    }
}

impl ClaimTable {
    /// Returns a node's record, which exists for as long as its [`Listing`] does.
    fn record(&self, channel: &Channel) -> &NodeRecord {
        &self.nodes[&channel.ordinal()]
    }

    /// Modifies a node's record, and keeps the index in sync.
    fn update(&mut self, channel: &Channel, change: impl FnOnce(&mut NodeRecord)) {
        let Some(node) = self.nodes.get_mut(&channel.ordinal()) else { return };
        node.update_index(&mut self.index, channel.ordinal(), ServerIndex::remove);
        change(node);
        node.update_index(&mut self.index, channel.ordinal(), ServerIndex::insert);
    }

    /// Returns the nodes that may conflict with a node connected to `server`.
    fn possible_rivals(&self, server: ServerIdentity) -> impl Iterator<Item = &NodeRecord> {
        self.index.possible_rivals(server).into_iter().map(|ordinal| &self.nodes[&ordinal])
    }

    fn is_view_member(&self, channel: &Channel) -> bool {
        self.record(channel).id_source == IdSource::Member
    }

    /// Finds a node with a different id and address that last connected to `server`, among those that pass
    /// `id_source_filter`.
    fn find_other_node_with_server(
        &self,
        channel: &Channel,
        server: ServerIdentity,
        id_source_filter: fn(IdSource) -> bool,
    ) -> Option<&NodeRecord> {
        self.possible_rivals(server).find(|node| {
            id_source_filter(node.id_source)
                && node.last_seen_server.is_some_and(|seen| seen.instance == server.instance)
                && node.is_distinct_from(channel)
        })
    }

    /// Finds a node whose server is in a different cluster than `server`. Returns `None` if the pool already
    /// knows its cluster.
    fn find_node_in_other_cluster(&self, server: ServerIdentity) -> Option<(&Endpoint, ServerIdentity)> {
        let cluster = server.cluster_id().filter(|_| self.cluster.is_none())?;
        let listed = self.possible_rivals(server).filter(|node| node.id_source.is_user_listed());
        listed.filter_map(|node| Some((&*node.endpoint, node.last_seen_server?))).find(|(endpoint, other)| {
            differ(other.cluster_id(), Some(cluster)) && endpoint.state() != NodeState::Closed
        })
    }

    /// Checks a server's node id and cluster id. If the pool's addresses lead to several clusters, the server
    /// is accepted only if a majority of the addresses lead to its cluster.
    fn check_node_and_cluster_id(
        &self,
        channel: &Channel,
        server: ServerIdentity,
    ) -> Result<(), WrongServer> {
        let is_member = self.is_view_member(channel);
        NodeName { node: is_member.then(|| channel.id()), cluster: self.cluster }.check(server)?;

        // If a user-listed node and a view member resolve to the same server, reject the listed node, even if
        // it connected first.
        if self.record(channel).id_source.is_user_listed()
            && let Some(member) =
                self.find_other_node_with_server(channel, server, |id_source| id_source == IdSource::Member)
        {
            return Err(conflict_error(server, &member.endpoint, server));
        }

        let Some((endpoint, other)) = self.find_node_in_other_cluster(server).filter(|_| !is_member) else {
            return Ok(());
        };

        let agrees = |node: &&NodeRecord| {
            node.last_seen_server.is_some_and(|seen| seen.cluster_id() == server.cluster_id())
        };
        let voters = self.nodes.values().filter(|node| node.id_source != IdSource::Member);
        if 2 * voters.clone().filter(agrees).count() > voters.count() {
            return Ok(());
        }
        Err(conflict_error(server, endpoint, other))
    }

    /// Fails if a call could count this server twice, because two nodes lead to it, or could combine its
    /// reply with one from a server in another cluster.
    fn check_conflicting_nodes(&self, channel: &Channel, server: ServerIdentity) -> Result<(), WrongServer> {
        if self.is_view_member(channel) {
            return Ok(());
        }

        // Skip view members, because their servers are verified by node id instead.
        let others = self.possible_rivals(server).filter(|node| node.id_source != IdSource::Member);
        for node in others.filter(|node| node.is_distinct_from(channel)) {
            for used in &node.server_uses {
                let has_same_name = server.node_id().is_some() && used.server.name == server.name;
                let is_same = used.server.instance == server.instance
                    || (has_same_name && server.cluster_id().is_some());
                let is_rival = is_same
                    || (node.id_source != IdSource::Seed
                        && differ(used.server.cluster_id(), server.cluster_id()));

                let conflicts = if used.claim_count > 0 {
                    is_rival
                } else {
                    // The other node no longer uses this server, which has moved or restarted. That is a
                    // conflict only if a running call may already have the server's reply.
                    let counts_twice = |entry: &Entry| {
                        entry.may_count_server_twice(
                            channel.endpoint(),
                            &node.endpoint,
                            used.last_released_at,
                        )
                    };
                    (is_rival || has_same_name) && channel.pool().pending().any_unexpired_call(&counts_twice)
                };
                if conflicts {
                    return Err(conflict_error(server, &node.endpoint, used.server));
                }
            }
        }
        Ok(())
    }
}

fn conflict_error(
    server: ServerIdentity,
    other_node: &Endpoint,
    other_server: ServerIdentity,
) -> WrongServer {
    let Endpoint { id, address, .. } = other_node;
    let fault = if differ(server.cluster_id(), other_server.cluster_id()) {
        "the list of nodes mixes two clusters"
    } else {
        "two addresses point to the same server, which can only vote once"
    };
    WrongServer(format!(
        "{fault}: this address points to {server}, and the address of node {id} ({address}) points to \
         {other_server}; correct the addresses"
    ))
}

impl NodeRecord {
    /// Applies `update` to the index for each server that the node has connected to.
    fn update_index(
        &self,
        index: &mut ServerIndex,
        node: Ordinal,
        update: fn(&mut ServerIndex, Ordinal, ServerIdentity),
    ) {
        for used in &self.server_uses {
            update(index, node, used.server);
        }
        if let Some(server) = self.last_seen_server {
            update(index, node, server);
        }
    }

    /// Returns whether both nodes can be in the same configuration, which requires different ids and
    /// addresses.
    fn is_distinct_from(&self, other: &Channel) -> bool {
        self.endpoint.id != other.id() && self.endpoint.address != *other.address()
    }

    fn add_claim(&mut self, server: ServerIdentity) {
        if let Some(used) = self.server_uses.iter_mut().find(|used| used.server == server) {
            used.claim_count += 1;
            return;
        }

        if self.server_uses.len() >= MAX_REMEMBERED_SERVERS
            && let Some(oldest) = self.server_uses.iter().position(|used| used.claim_count == 0)
        {
            self.server_uses.remove(oldest);
        }
        self.server_uses.push(ServerUse { server, claim_count: 1, last_released_at: Instant::now() });
    }
}

impl ServerClaim {
    /// Waits until a stream that was opened for `expected` must end. Returns an error if its server
    /// turns out to be the wrong one, or `Ok` if a new stream is needed to check the server's cluster.
    pub(super) async fn wait_until_outdated(&self, expected: ExpectedServer) -> Result<(), WrongServer> {
        let Listing { claims, main_channel } = &*self.listing;
        let mut recheck_signal = claims.recheck_signal.subscribe();

        loop {
            claims.state.lock().check_node_and_cluster_id(main_channel, self.server)?;

            let current = self.listing.expected_server();
            let has_changed = current.name.cluster != expected.name.cluster
                || current.needs_cluster != expected.needs_cluster;
            if self.server.cluster_id().is_none() && has_changed {
                return Ok(());
            }
            // `changed` cannot fail, because `claims` keeps the sender alive.
            let _ = recheck_signal.changed().await;
        }
    }
}

impl Drop for ServerClaim {
    fn drop(&mut self) {
        self.listing.claims.state.lock().update(&self.listing.main_channel, |node| {
            for used in node.server_uses.iter_mut().filter(|used| used.server == self.server) {
                used.claim_count -= 1;
                used.last_released_at = Instant::now();
            }
        });
    }
}
