//! Who is connected to a server and can be called back: the peers that it knows, and clients that offer services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};

use http::HeaderMap;

use crate::configuration::Configuration;
use crate::id::NodeId;
use crate::link::channel::Channel;
use crate::link::node::Node;
use crate::link::node::directory::Directory;
use crate::link::pool::Pool;
use crate::peer::identity::{ClusterId, NodeName, ServerIdentity, Token, WrongServer};
use crate::sync::{Mutex, watch};
use crate::wire;

/// Clients are numbered from here up, as by Go Gorums.
const FIRST_CLIENT: u32 = 1 << 20;

/// Who a server is, and which peers it knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Membership {
    pub(crate) own: Option<NodeId>,
    pub(crate) known: BTreeSet<NodeId>,
}

/// The id of a member, if this number can be one.
pub(crate) fn member(number: u32) -> Option<NodeId> {
    NodeId::new(number).filter(|_| number < FIRST_CLIENT)
}

/// What a client says of itself when it opens a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// It cannot be called back.
    Plain,
    /// It offers services, and has no id of its own.
    Anonymous,
    /// It offers services, and has this id.
    Peer(NodeId),
}

/// Who has opened a stream.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) claim: Claim,
    /// Absent if it cannot be called back.
    pub(crate) node: Option<Node>,
}

impl Claim {
    /// Reads the claim from the headers. An invalid id counts as anonymous, as in Go Gorums.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        if headers.contains_key(wire::ORDER_KEY) {
            return Self::Plain;
        }
        let Some(value) = headers.get(wire::NODE_ID) else { return Self::Plain };
        let number = value.to_str().ok().and_then(|text| text.parse().ok());
        number.and_then(NodeId::new).map_or(Self::Anonymous, Self::Peer)
    }
}

pub(crate) struct Registry {
    pool: Arc<Pool>,
    own: Option<NodeId>,
    state: Mutex<State>,
    /// Each holds what `state` says, and changes with it.
    peers: watch::Sender<Configuration>,
    clients: watch::Sender<Configuration>,
    /// Where this process dials the members, if it does.
    dialled: OnceLock<Weak<Directory>>,
    /// The configuration of the current committee, which the system owns.
    configuration: OnceLock<Weak<Mutex<Configuration>>>,
    identity: watch::Sender<ServerIdentity>,
}

#[derive(Default)]
struct State {
    /// The members, and the [epoch](crate::membership::View::epoch) of their view; 0 if they were given to the server.
    known: BTreeSet<NodeId>,
    epoch: u64,
    /// The streams of each node that says it is a peer: it may become one. The newest stream is the last one; others may have
    /// another process at their end.
    peers: BTreeMap<NodeId, Vec<Node>>,
    clients: BTreeMap<NodeId, Vec<Node>>,
    numbered: u32,
}

/// A channel's place in the registry. Dropping it ends the channel, and leaves other channels of the same node alone (I3).
pub(crate) struct Registration {
    registry: Arc<Registry>,
    channel: Arc<Channel>,
    node: Option<Node>,
}

impl Registry {
    pub(crate) fn new(pool: Arc<Pool>, membership: Membership) -> Arc<Self> {
        let nobody = Configuration::from_nodes(pool.clone(), Vec::new());
        let (peers, clients) = (watch::Sender::new(nobody.clone()), watch::Sender::new(nobody));
        let Membership { own, known } = membership;
        let state = Mutex::new(State { known, ..State::default() });
        let identity =
            ServerIdentity { instance: Token::random(), name: NodeName { node: own, cluster: None } };
        Arc::new(Self {
            pool,
            own,
            state,
            peers,
            clients,
            dialled: OnceLock::new(),
            configuration: OnceLock::new(),
            identity: watch::Sender::new(identity),
        })
    }

    /// Who this server says it is.
    pub(crate) fn identity(&self) -> ServerIdentity {
        *self.identity.borrow()
    }

    pub(crate) fn set_node_id(&self, id: NodeId) {
        self.identity.send_if_modified(|identity| identity.name.node.replace(id) != Some(id));
    }

    /// Sets the cluster of this server, and of the members that it dials.
    pub(crate) fn set_cluster_id(&self, id: ClusterId) {
        self.identity.send_if_modified(|identity| identity.name.cluster.replace(id) != Some(id));
        if let Some(dialled) = self.dialled.get().and_then(Weak::upgrade) {
            dialled.set_cluster(id);
        }
    }

    /// Fails if a client means another server. A client outside the cluster may use ids that no member has as mere labels.
    pub(crate) fn check(&self, mut expected: NodeName, claim: Claim) -> Result<(), WrongServer> {
        if self.own.is_some() && expected.cluster.is_none() && !matches!(claim, Claim::Peer(_)) {
            expected.node.take_if(|id| !self.is_member(*id));
        }
        expected.check(self.identity())
    }

    /// Resolves when this server gets an id that fails the [check](Self::check).
    pub(crate) async fn contradicts(&self, expected: NodeName, claim: Claim) -> WrongServer {
        let mut identity = self.identity.subscribe();
        loop {
            if let Err(wrong) = self.check(expected, claim) {
                return wrong;
            }
            // Cannot fail, as `self` keeps the sender.
            let _ = identity.changed().await;
        }
    }

    /// The id of this process, if it has one.
    pub(crate) fn own_id(&self) -> Option<NodeId> {
        self.own
    }

    /// Whether an id is that of a member of the system.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.state.lock().known.contains(&id)
    }

    /// Whether a node that can be called is a member, a client or this process. Others only say that they are members.
    pub(crate) fn knows(&self, id: NodeId) -> bool {
        id.get() >= FIRST_CLIENT || self.own == Some(id) || self.is_member(id)
    }

    /// These are the members from now on, unless a newer view was followed before. Those that leave stay connected.
    pub(crate) fn follow(&self, epoch: u64, members: impl Iterator<Item = NodeId>) {
        if self.replace_members(Some(epoch), members).is_none() {
            return;
        }
        // The others are to have this process among their peers, too.
        let dialled = self.dialled.get().and_then(Weak::upgrade);
        dialled.iter().flat_map(|pool| pool.nodes()).for_each(|node| node.channel().request_connection());
    }

    /// Replaces the members, for both views and committees, and returns the previous ones. Only a view has an `epoch`.
    /// Returns `None`, and changes nothing, if that is outdated or the server has no id.
    pub(crate) fn replace_members(
        &self,
        epoch: Option<u64>,
        members: impl Iterator<Item = NodeId>,
    ) -> Option<BTreeSet<NodeId>> {
        let (members, mut state) = (members.collect(), self.state.lock());
        if self.own.is_none() || epoch.is_some_and(|epoch| epoch <= state.epoch) {
            return None;
        }
        state.epoch = epoch.unwrap_or(state.epoch);
        let previous = std::mem::replace(&mut state.known, members);
        self.publish_peers(&state);
        Some(previous)
    }

    /// Lets new committees replace the configuration of a system.
    pub(crate) fn manage(&self, configuration: &Arc<Mutex<Configuration>>) {
        self.configuration.get_or_init(|| Arc::downgrade(configuration));
    }

    pub(crate) fn configuration(&self) -> Option<Configuration> {
        Some(self.configuration.get()?.upgrade()?.lock().clone())
    }

    pub(crate) fn set_configuration(&self, new: Configuration) {
        if let Some(current) = self.configuration.get().and_then(Weak::upgrade) {
            // Dropping it may close nodes, so that waits until the lock is released.
            let _old = std::mem::replace(&mut *current.lock(), new);
        }
    }

    /// The connected peers and this process, by id.
    pub(crate) fn peers(&self) -> &watch::Sender<Configuration> {
        &self.peers
    }

    /// The clients that can be called back, by id.
    pub(crate) fn clients(&self) -> &watch::Sender<Configuration> {
        &self.clients
    }

    /// Sets the configuration that dials the members. When a member connects to this server, it is dialled at once.
    pub(crate) fn dialled_by(&self, members: &Configuration) {
        let Some(directory) = members.members().directory() else { return };
        self.dialled.get_or_init(|| Arc::downgrade(directory));
        if let Some(cluster) = self.identity().cluster_id().or(directory.claims.cluster()) {
            self.set_cluster_id(cluster);
        }
    }

    /// A member has connected, so it can be dialled.
    pub(crate) fn peer_seen(&self, id: NodeId) {
        let Some(pool) = self.dialled.get().and_then(Weak::upgrade) else { return };
        pool.nodes().iter().filter(|node| node.id() == id).for_each(|node| node.channel().request_redial());
    }

    /// Adds this process to its own peers.
    pub(crate) fn add_local(&self, channel: Arc<Channel>) {
        let mut state = self.state.lock();
        state.peers.insert(channel.id(), vec![Node::borrowing_channel(channel)]);
        self.publish_peers(&state);
    }

    /// The server is shut down: nobody can be called any more.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        (state.peers, state.clients) = (BTreeMap::new(), BTreeMap::new());
        self.publish_peers(&state);
        self.publish(state.clients.values(), &self.clients);
    }

    /// Gives a new stream its place. `channel` makes the channel of a node with the id that it gets. If the client has a
    /// name, its [fence](crate::server::dispatch::fence) ends its older stream. Otherwise, the older stream of the same member ends here.
    pub(crate) fn enter(
        self: &Arc<Self>,
        claim: Claim,
        has_name: bool,
        channel: impl FnOnce(NodeId) -> Arc<Channel>,
    ) -> Registration {
        let mut state = self.state.lock();
        let (channel, node) = match claim {
            Claim::Peer(id) if id.get() < FIRST_CLIENT && self.own.is_some_and(|own| own != id) => {
                let is_known = state.known.contains(&id);
                if is_known {
                    self.peer_seen(id);
                }
                let channel = channel(id);
                let node = Node::borrowing_channel(channel.clone());
                let streams = state.peers.entry(id).or_default();
                if is_known && !has_name {
                    for older in &*streams {
                        older.channel().close();
                    }
                }
                streams.push(node.clone());
                if is_known {
                    self.publish_peers(&state);
                }
                (channel, Some(node))
            }
            Claim::Anonymous => {
                let channel = channel(state.next_client());
                let node = Node::borrowing_channel(channel.clone());
                state.clients.insert(node.id(), vec![node.clone()]);
                self.publish(state.clients.values(), &self.clients);
                (channel, Some(node))
            }
            Claim::Peer(_) | Claim::Plain => (channel(state.next_client()), None),
        };
        Registration { registry: self.clone(), channel, node }
    }

    fn leave(&self, channel: &Arc<Channel>) {
        let mut state = self.state.lock();
        let State { peers, clients, .. } = &mut *state;
        let leaves = |nodes: &mut BTreeMap<NodeId, Vec<Node>>| {
            let Some(streams) = nodes.get_mut(&channel.id()) else { return false };
            let before = streams.len();
            streams.retain(|node| !Arc::ptr_eq(node.channel(), channel));
            let has_left = streams.len() < before;
            if streams.is_empty() {
                nodes.remove(&channel.id());
            }
            has_left
        };
        if leaves(peers) {
            if state.known.contains(&channel.id()) {
                self.publish_peers(&state);
            }
        } else if leaves(clients) {
            self.publish(state.clients.values(), &self.clients);
        }
    }

    /// Publishes this process, and the members among those that say they are peers.
    fn publish_peers(&self, state: &State) {
        let known = state.peers.iter().filter(|(id, _)| state.known.contains(id) || self.own == Some(**id));
        self.publish(known.map(|(_, streams)| streams), &self.peers);
    }

    /// To be called with the state locked, so that changes are published in their order.
    fn publish<'a>(
        &self,
        nodes: impl Iterator<Item = &'a Vec<Node>>,
        published: &watch::Sender<Configuration>,
    ) {
        let nodes = nodes.filter_map(|streams| streams.last()).cloned().collect();
        published.send_replace(Configuration::from_nodes(self.pool.clone(), nodes));
    }
}

impl State {
    fn next_client(&mut self) -> NodeId {
        let id = NodeId::new(FIRST_CLIENT.wrapping_add(self.numbered)).unwrap_or(NodeId::MAX);
        self.numbered = self.numbered.wrapping_add(1);
        id
    }
}

impl Registration {
    /// Takes the node out of the registry.
    pub(crate) fn leave(&self) {
        self.registry.leave(&self.channel);
    }

    pub(crate) fn channel(&self) -> &Arc<Channel> {
        &self.channel
    }

    /// The node at the other end, if it can be called back.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.leave();
        self.channel.close_and_fail_queued(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry() -> Arc<Registry> {
        let known = [1, 2, 3].into_iter().filter_map(NodeId::new).collect();
        let membership = Membership { own: NodeId::new(1), known };
        let registry = Registry::new(Pool::for_tests(), membership);
        registry.add_local(channel(&registry)(NodeId::new(1).unwrap()));
        registry
    }

    fn channel(registry: &Arc<Registry>) -> impl FnOnce(NodeId) -> Arc<Channel> + use<> {
        let pool = registry.pool.clone();
        move |id| Channel::new(pool, id, "test:1".into())
    }

    fn peer(id: u32) -> Claim {
        Claim::Peer(NodeId::new(id).unwrap())
    }

    fn ids(published: &watch::Sender<Configuration>) -> Vec<u32> {
        published.borrow().node_ids().map(NodeId::get).collect()
    }

    #[test]
    fn claims() {
        let claim = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(wire::NODE_ID, value.parse().unwrap());
            Claim::of(&headers)
        };
        assert_eq!(Claim::of(&HeaderMap::new()), Claim::Plain);
        for (value, expected) in [
            ("0", Claim::Anonymous),
            ("2", peer(2)),
            ("x", Claim::Anonymous),
            ("4294967296", Claim::Anonymous),
        ] {
            assert_eq!(claim(value), expected, "{value}");
        }
    }

    #[test]
    fn only_known_peers_are_believed() {
        let registry = registry();
        assert_eq!(ids(registry.peers()), [1]);
        let three = registry.enter(peer(3), false, channel(&registry));
        let two = registry.enter(peer(2), false, channel(&registry));
        assert_eq!(ids(registry.peers()), [1, 2, 3]);
        let unknown = registry.enter(peer(4), false, channel(&registry));
        let ourselves = registry.enter(peer(1), false, channel(&registry));
        assert!(!registry.knows(NodeId::new(4).unwrap()) && ourselves.node().is_none());
        assert_eq!(ids(registry.peers()), [1, 2, 3]);
        assert!(ids(registry.clients()).is_empty());
        drop((two, three, unknown, ourselves));
        assert_eq!(ids(registry.peers()), [1]);
    }

    #[test]
    fn peers_come_and_go_with_the_members() {
        let registry = registry();
        let _streams = [2, 3, 4].map(|id| registry.enter(peer(id), false, channel(&registry)));
        for (epoch, members, expected) in [
            (2, vec![1, 2, 4], vec![1, 2, 4]),
            (1, vec![1, 3], vec![1, 2, 4]),
            (3, vec![1, 3, 5], vec![1, 3]),
        ] {
            registry.follow(epoch, members.into_iter().filter_map(NodeId::new));
            assert_eq!(ids(registry.peers()), expected);
        }
    }

    /// I3. After `TestAcceptPeerStaleCleanupDoesNotDetachReplacement` of Go Gorums.
    #[test]
    fn the_end_of_an_old_stream_does_not_remove_its_successor() {
        let registry = registry();
        let old = registry.enter(peer(2), false, channel(&registry));
        let new = registry.enter(peer(2), false, channel(&registry));
        assert!(old.channel().is_closed() && !new.channel().is_closed());
        drop(old);
        assert_eq!(ids(registry.peers()), [1, 2]);
        let published = registry.peers().borrow().nodes()[1].clone();
        assert!(Arc::ptr_eq(published.channel(), new.channel()));
        drop(new);
        assert_eq!(ids(registry.peers()), [1]);
        let [first, second] = [(); 2].map(|()| registry.enter(peer(2), true, channel(&registry)));
        assert!(!first.channel().is_closed(), "two processes with the same id would end each other for ever");
        drop(second);
        assert_eq!(ids(registry.peers()), [1, 2], "the first one is still there");
    }

    #[test]
    fn clients_get_ids_of_their_own() {
        let registry = registry();
        let plain = registry.enter(Claim::Plain, false, channel(&registry));
        let first = registry.enter(Claim::Anonymous, false, channel(&registry));
        let second = registry.enter(Claim::Anonymous, false, channel(&registry));
        assert!(plain.node().is_none());
        assert_eq!(ids(registry.clients()), [FIRST_CLIENT + 1, FIRST_CLIENT + 2]);
        drop(first);
        assert_eq!(ids(registry.clients()), [FIRST_CLIENT + 2]);
        let third = registry.enter(Claim::Anonymous, false, channel(&registry));
        assert_eq!(ids(registry.clients()), [FIRST_CLIENT + 2, FIRST_CLIENT + 3]);
        drop((second, third));
    }
}
