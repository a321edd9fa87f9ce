//! Configurations from addresses.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;

use crate::configuration::{Committee, Configuration};
use crate::cooperation::cooperate;
use crate::error::{ConfigError, Fault, NodeError, NodeErrorKind};
use crate::id::{AsNodeId, Initiator, NodeId};
use crate::link::calls::options::CallOptions;
use crate::link::channel::Channel;
use crate::link::dial::DialSettings;
use crate::link::dial::claims::IdSource;
use crate::link::dial::redial::Backoff;
use crate::link::node::directory::Directory;
use crate::link::node::state::Connectivity;
use crate::link::node::{ChannelTaskFactory, Node};
use crate::link::pool::{Pool, PoolOptions};
use crate::link::stream::serving::Callbacks;
use crate::observe::Propagator;
use crate::ordered::OrderedMap;
use crate::peer::identity::ClusterId;
use crate::transport::Connector;

/// A node that is to be added.
pub(crate) struct NodeSpec {
    id: u32,
    address: String,
    /// Absent if the id means as much as those of the first nodes.
    naming: Option<IdSource>,
    /// Whether the address may be malformed, or that of another node. Of new nodes, only those with pinned keys may have this set.
    is_lenient: bool,
    /// For a node in this process.
    pub(crate) handles: Option<ChannelTaskFactory>,
}

impl fmt::Debug for NodeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.id, self.address())
    }
}

impl NodeSpec {
    pub(crate) fn new(id: u32, address: String) -> Self {
        Self { id, address, naming: None, is_lenient: false, handles: None }
    }

    pub(crate) fn lenient(self, is_lenient: bool) -> Self {
        Self { is_lenient, ..self }
    }

    pub(crate) fn named(self, naming: IdSource) -> Self {
        Self { naming: Some(naming), ..self }
    }

    /// Adds nodes with these addresses. Their ids follow the highest id so far.
    pub(crate) fn append<A: ToString>(nodes: &mut Vec<Self>, addresses: impl IntoIterator<Item = A>) {
        let highest = nodes.iter().map(Self::id).max().unwrap_or(0);
        let ids = highest.saturating_add(1)..;
        nodes.extend(
            ids.zip(addresses)
                .map(|(id, address)| Self::new(id, address.to_string()).named(IdSource::Position)),
        );
    }

    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }
}

/// Sets the nodes and options of a [`Configuration`], and creates it.
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums_core::ConfigError> {
/// # use gorums_core as gorums;
/// use gorums::Configuration;
///
/// let nodes = Configuration::builder()
///     .nodes(["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"])
///     .timeout(Duration::from_secs(1))
///     .connect_lazy()?;
/// # Ok(()) }
/// ```
#[must_use]
pub struct ConfigurationBuilder {
    pub(crate) nodes: Vec<NodeSpec>,
    pub(crate) options: PoolOptions,
    pub(crate) committee: Option<Committee>,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) settings: DialSettings,
}

impl ConfigurationBuilder {
    pub(crate) fn new() -> Self {
        Self {
            nodes: Vec::new(),
            options: PoolOptions::default(),
            committee: None,
            cluster: None,
            settings: DialSettings::default(),
        }
    }

    /// Adds nodes by their addresses, in the form `host:port`. Their ids follow the highest id so far, in
    /// order: 1, 2, 3, .. These ids are only positions in the list: the servers may have others.
    ///
    /// ```
    /// # use gorums_core as gorums;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = gorums::Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]);
    /// assert_eq!(builder.connect_lazy()?.node(2).unwrap().address(), "10.0.0.2:8080");
    /// # Ok(()) }
    /// ```
    pub fn nodes<A: ToString>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        NodeSpec::append(&mut self.nodes, addresses);
        self
    }

    /// Adds a node with this id, from 1 up, and this address. If the address leads to another member of the cluster, that
    /// server handles nothing, and calls on the node fail as [`Unavailable`](NodeErrorKind::Unavailable).
    #[expect(clippy::needless_pass_by_value, reason = "strings and socket addresses are given as they are")]
    pub fn node(self, id: impl AsNodeId, address: impl ToString) -> Self {
        self.add(NodeSpec::new(id.number(), address.to_string()))
    }

    pub(crate) fn add(mut self, node: NodeSpec) -> Self {
        self.nodes.push(node);
        self
    }

    /// Adds nodes with these ids, from 1 up, and these addresses.
    ///
    /// ```
    /// # use gorums_core as gorums;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = gorums::Configuration::builder().node_map([(4, "10.0.0.4:8080"), (7, "10.0.0.7:8080")]);
    /// # Ok(()) }
    /// ```
    pub fn node_map<I: AsNodeId, A: ToString>(self, nodes: impl IntoIterator<Item = (I, A)>) -> Self {
        nodes.into_iter().fold(self, |builder, (id, address)| builder.node(id, address))
    }

    /// Adds the members of a committee. If it has keys, the connections use TLS, and each server has to prove its key.
    ///
    /// The client itself is anonymous, unless you pass `ClientTls::pinned` to `tls`. The committee then replaces its pinned keys.
    pub fn committee(mut self, committee: &Committee) -> Self {
        #[cfg(feature = "_tls")]
        if committee.has_keys() && self.options.security.is_plain() {
            self = self.tls(crate::ClientTls::pinned_anonymous(&crate::PinnedKeys::default()));
        }
        self.nodes.extend(committee.specs());
        self.committee = Some(committee.clone());
        self
    }

    /// Adds a node that is in this process.
    pub(crate) fn here(self, id: u32, address: String, handles: ChannelTaskFactory) -> Self {
        self.add(NodeSpec { handles: Some(handles), ..NodeSpec::new(id, address) })
    }

    /// Offers services to the nodes.
    pub(crate) fn offers(mut self, callbacks: impl Callbacks + 'static) -> Self {
        self.settings.callbacks = Some(Arc::new(callbacks));
        self
    }

    /// Uses only servers of this cluster, and those that have no cluster id. Any other handles nothing, and calls on its node
    /// fail as [`Unavailable`](NodeErrorKind::Unavailable).
    pub fn cluster_id(mut self, id: ClusterId) -> Self {
        self.cluster = Some(id);
        self
    }

    /// The timeout of calls that do not set one; 5 s by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }

    /// Limits the memory, in bytes, for queued requests to a node that no caller waits for; 16 MiB by default.
    /// A single such request is always accepted, however large it is.
    ///
    /// These are requests to slower nodes whose calls have already succeeded, and one-way messages that nobody awaits.
    /// Requests of calls in progress are always accepted. gorums keeps one copy of such a request and, for messages of
    /// up to 4 KiB, another copy for each node.
    ///
    /// When the limit is reached,
    ///
    /// - calls that have their quorum wait until there is room, so callers slow down to the pace of the nodes
    ///   that keep up;
    /// - a node becomes [`Lagging`](crate::NodeState::Lagging) if it has under half
    ///   of their pace: calls that do not need it continue without it, and it misses their requests;
    /// - one-way messages wait or are dropped, depending on their [`Overflow`](crate::Overflow).
    pub fn queue_limit(mut self, bytes: usize) -> Self {
        self.options.queue_limit = bytes;
        self
    }

    /// Sets whether calls leave a slow node behind sooner; they do not by default. Callers then pause less, but replicas miss more
    /// writes, so turn this on only if you repair them.
    ///
    /// | | by default | with short pauses |
    /// |---|---|---|
    /// | a node keeps up with this share of the callers' pace | half | three quarters |
    /// | calls wait at a full backlog for at least | 100 ms and three round trips | 20 ms |
    /// | a running upload waits for a node that pauses | 2 s | as long as other calls |
    pub fn short_pauses(mut self, enabled: bool) -> Self {
        self.options.short_pauses = enabled;
        self
    }

    /// Sets whether calls are refused as [`Overloaded`](NodeErrorKind::Overloaded) when they would miss their deadlines in the
    /// queues of the nodes; they are by default. Turn this off only if you limit the calls in flight yourself.
    pub fn admission_control(mut self, enabled: bool) -> Self {
        self.options.admission_control = enabled;
        self
    }

    /// How long to wait before reconnecting to a node. By default, up to 100 ms at first, and then up to 5 s, but
    /// at most 1 s while calls ask for the node. Calls do not shorten a back-off that you set.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.options.backoff = Some(backoff);
        self
    }

    /// How long one attempt to connect may take; 2 s by default.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// Pings each node every `interval`, unless its connection is busy, and closes a connection that then shows no sign of
    /// life within `timeout`. An answer to the ping, any other received bytes, and progress in sending are signs of life.
    /// The defaults are 10 s and 3 s.
    ///
    /// A Go server closes connections that ping it often while they are idle, so idle Go servers are pinged
    /// less often. For TCP connections, the operating system uses the same times, rounded to seconds, so a dead
    /// host is noticed just as fast.
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.options.transport.keepalive_interval = interval;
        self.options.transport.keepalive_timeout = timeout;
        self
    }

    /// The longest message, in bytes; 4 MiB by default. A longer request fails as `OUT_OF_RANGE` without
    /// being sent. A longer reply fails as [`Decode`](NodeErrorKind::Decode).
    pub fn max_message_size(mut self, bytes: usize) -> Self {
        self.options.transport.max_message_size = bytes;
        self
    }

    /// How long closing waits for queued requests to be written, and for calls in flight; 1 s by default.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.options.drain_timeout = timeout;
        self
    }

    /// Metadata for every node, sent once when a connection is made.
    pub fn metadata(self, metadata: MetadataMap) -> Self {
        self.metadata_from(watch::channel(metadata).1)
    }

    /// Takes the [metadata](Self::metadata) from a channel, for a token that has to be renewed. Each new stream sends the latest
    /// value. Streams that are open go on, and their handlers still see the value with which they were opened. A node
    /// that has refused a stream is dialled again as soon as there is a new value, and calls wait for that.
    pub fn metadata_from(mut self, metadata: watch::Receiver<MetadataMap>) -> Self {
        self.options.headers = metadata;
        self
    }

    /// Default options for all calls, rpcs included: deadline, retries, order key, and what happens when a node
    /// is down or its queue is full. If you call this again, the newer options override the older ones.
    pub fn call_options(mut self, options: CallOptions) -> Self {
        let options = match self.options.call_options.as_deref() {
            Some(others) => options.with_defaults(others),
            None => options,
        };
        self.options.call_options = Some(Arc::new(options));
        self
    }

    /// Adds the context of each call's span to its metadata. A tracing system then sees the handlers in other
    /// processes as children of the call.
    pub fn propagator(mut self, propagator: impl Propagator) -> Self {
        self.options.propagator = Some(Arc::new(propagator));
        self
    }

    /// Publishes metrics through the facade of the crate [`metrics`], with `name` as the label
    /// `configuration`.
    ///
    /// What happens in calls is recorded at once. Gauges, and counters of nodes, are published at the
    /// interval, when the configuration is closed, and when a node is gone. The guide lists the metrics under
    /// "Observability"; their names are stable.
    ///
    /// Install the recorder before you make the configuration.
    #[cfg(feature = "_metrics")]
    pub fn metrics(mut self, name: impl Into<String>, interval: Duration) -> Self {
        self.options.metrics = Some((name.into(), interval));
        self
    }

    /// Connects through `connector` instead of over TCP. The connector then decides what an address is, and whether
    /// the operating system detects dead hosts.
    pub fn connector(mut self, connector: impl Connector) -> Self {
        self.settings.connector = Some(Arc::new(connector));
        self
    }

    /// Encrypts the connections and verifies the servers. If `tls` has an identity, the servers also see who
    /// this client is.
    #[cfg(feature = "_tls")]
    pub fn tls(mut self, tls: crate::ClientTls) -> Self {
        self.options.security = crate::transport::ClientSecurity::Tls(tls);
        self
    }

    /// Sets the seed of the random pauses between reconnects, so that a test can be repeated exactly. By
    /// default, each configuration uses a random seed.
    #[cfg(feature = "testing")]
    pub fn jitter_seed(mut self, seed: u64) -> Self {
        self.options.jitter_seed = Some(seed);
        self
    }

    /// Connects over the network of a test. Unless there is a seed for the jitter, it gets this one.
    #[cfg(feature = "testing")]
    pub(crate) fn on_network(mut self, network: impl Connector, seed: u64) -> Self {
        self.options.jitter_seed.get_or_insert(seed);
        self.connector(network)
    }

    /// Returns the configuration at once. It connects to each node when the node is first used.
    ///
    /// ```
    /// # use gorums_core as gorums;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = gorums::Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]);
    /// let configuration = builder.connect_lazy()?; // succeeds even if the nodes are down
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The [`ConfigError`] says what is wrong with the nodes, or that there is no Tokio runtime.
    pub fn connect_lazy(self) -> Result<Configuration, ConfigError> {
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(ConfigError::NoRuntime);
        }
        if self.nodes.is_empty() {
            return Err(ConfigError::NoNodes);
        }
        let pool = Pool::new(Initiator::Client, self.options);
        let has_positions = self.nodes.iter().any(|node| node.naming == Some(IdSource::Position));
        let directory = Directory::new(
            pool,
            if has_positions { IdSource::Position } else { IdSource::Given },
            self.settings,
        );
        if let Some(cluster) = self.cluster {
            directory.claims.set_cluster(cluster);
        }
        let nodes = add_nodes(Some(&directory), &[], self.nodes)?;
        if let Some(committee) = self.committee {
            let pins = directory.pool.options().security.pins();
            committee.check_pins(pins)?;
            committee.pin(pins);
        }
        #[cfg(feature = "_metrics")]
        directory.pool.publish_metrics();
        Ok(Configuration::from_directory(directory, nodes))
    }

    /// Creates the configuration, and waits until every node is connected.
    ///
    /// ```
    /// # use gorums_core as gorums;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = gorums::Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]);
    /// let configuration = builder.connect().await?; // fails if a node is down
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`connect_lazy`](Self::connect_lazy), and [`ConfigError::Connect`] if a node cannot be
    /// reached. To start while some nodes are down, use `connect_lazy`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes the connections that were made.
    pub async fn connect(self) -> Result<Configuration, ConfigError> {
        let configuration = self.connect_lazy()?;
        configuration.wait_connected().await?;
        Ok(configuration)
    }
}

impl_debug! { ConfigurationBuilder, |builder| nodes = builder.nodes }

/// A node of a configuration that is being made.
struct Member {
    id: NodeId,
    spec: NodeSpec,
    /// `None` if the pool does not have the node yet.
    known: Option<Node>,
    /// Whether the node is one of those to add.
    is_given: bool,
}

/// Adds nodes to `nodes`. One that has the id of a present node takes its place. Connections that the pool has
/// already are shared: a node is dialled only if its id or its address is new. Nothing is opened if there is an error.
pub(crate) fn add_nodes(
    directory: Option<&Arc<Directory>>,
    nodes: &[Node],
    specs: Vec<NodeSpec>,
) -> Result<Vec<Node>, ConfigError> {
    let directory = directory.ok_or(ConfigError::Inbound)?;
    let settings = directory.lock_for_adding();
    let (mut members, mut places) = (Vec::new(), OrderedMap::default());
    for node in nodes {
        let (id, address) = (node.id(), node.address());
        // The local node keeps its first address, which another node may have taken over since.
        let is_taken_over = node.channel().is_local()
            && nodes.iter().any(|other| other.id() != id && other.address() == address);
        let spec = NodeSpec::new(id.get(), address.to_owned()).lenient(is_taken_over);
        places.insert(id, members.len());
        members.push(Member { id, spec, known: Some(node.clone()), is_given: false });
    }
    for spec in specs {
        let Some(id) = NodeId::new(spec.id) else {
            return Err(ConfigError::ZeroId { address: spec.address });
        };
        if !spec.is_lenient && spec.handles.is_none() && directory.uses_tcp {
            check_address(&spec.address)?;
        }
        // The node in this process is called here, at whatever address others reach it.
        let is_it = |node: &Node| node.channel().is_local() || node.address() == spec.address;
        let known = directory.nodes_with_id(id).into_iter().find(is_it);
        let member = Member { id, spec, known, is_given: true };
        let place = *places.get_or_insert_with(id, || members.len());
        match members.get_mut(place) {
            Some(first) if first.is_given => {
                let (first, second) = (first.spec.address.clone(), member.spec.address);
                return Err(ConfigError::DuplicateId { id, first, second });
            }
            Some(present) => *present = member,
            None => members.push(member),
        }
    }
    let checked = members.iter().filter(|member| !member.spec.is_lenient);
    check_distinct(checked.map(|member| (member.id, member.spec.address())))?;
    let mut nodes = Vec::with_capacity(members.len());
    for Member { id, spec: NodeSpec { address, naming, handles, .. }, known, .. } in members {
        nodes.push(match known {
            Some(node) => node,
            None if handles.is_some() => {
                directory.add(Channel::local(directory.pool.clone(), id, address.into()), handles, None)
            }
            None => directory.add_remote(&settings, id, &address, naming.unwrap_or(directory.naming)),
        });
    }
    Ok(nodes)
}

/// Refuses two nodes with one address.
pub(crate) fn check_distinct<'a>(
    nodes: impl IntoIterator<Item = (NodeId, &'a str)>,
) -> Result<(), ConfigError> {
    let nodes = nodes.into_iter();
    let mut seen = HashMap::with_capacity(nodes.size_hint().0);
    for (second, address) in nodes {
        if let Some(first) = seen.insert(address, second) {
            return Err(ConfigError::DuplicateAddress { address: address.to_owned(), first, second });
        }
    }
    Ok(())
}

/// Whether an address has the form `host:port`.
fn check_address(address: &str) -> Result<(), ConfigError> {
    let bad = |reason| Err(ConfigError::BadAddress { address: address.to_owned(), reason });
    // `contains` would compile a large search for substrings.
    if address.as_bytes().windows(3).any(|bytes| bytes == b"://") {
        return bad("it has a scheme: only `host:port` is wanted");
    }
    let Some((host, port)) = address.rsplit_once(':') else {
        return bad("it has no port");
    };
    match port.parse::<u16>() {
        Ok(0) => return bad("port 0 cannot be dialled"),
        Ok(_) => {}
        Err(_) => return bad("its port is not a number from 1 to 65535"),
    }
    if host.is_empty() {
        return bad("it has no host");
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return bad("an IPv6 address needs brackets");
    }
    match address.parse::<http::uri::Authority>() {
        Ok(authority) if authority.as_str().contains('@') => bad("it must not have a user"),
        Ok(_) => Ok(()),
        Err(_) => bad("its host is not a name or an IP address"),
    }
}

/// Waits until each node is connected or known not to be.
pub(crate) async fn wait_connected(nodes: &[Node]) -> Result<(), ConfigError> {
    let errors: Vec<NodeError> = join_all(nodes.iter().map(wait_one)).await.into_iter().flatten().collect();
    cooperate().await;
    if errors.is_empty() { Ok(()) } else { Err(ConfigError::Connect(errors)) }
}

async fn wait_one(node: &Node) -> Option<NodeError> {
    let mut connectivity = node.channel().endpoint().connectivity();
    node.channel().request_connection();
    let error = |kind, source| Some(Fault::unsent(kind, source).into_node_error(node));
    // A node that is already down gets one more dial.
    let mut was_down = matches!(*connectivity.borrow(), Connectivity::Down(_));
    loop {
        match &*connectivity.borrow_and_update() {
            Connectivity::Up | Connectivity::Lagging => return None,
            Connectivity::Closed => return error(NodeErrorKind::Closed, None),
            Connectivity::Down(source) if !was_down => {
                return error(NodeErrorKind::Unavailable, Some(source.clone()));
            }
            Connectivity::Down(_) | Connectivity::Waiting => was_down = false,
        }
        if connectivity.changed().await.is_err() {
            return error(NodeErrorKind::Closed, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for good in ["10.0.0.1:80", "localhost:65535", "[::1]:8080", "a-b.example.org:1"] {
            assert!(check_address(good).is_ok(), "{good}");
        }
        for (bad, reason) in [
            ("", "it has no port"),
            ("localhost", "it has no port"),
            ("localhost:", "its port is not a number from 1 to 65535"),
            ("localhost:http", "its port is not a number from 1 to 65535"),
            ("localhost:65536", "its port is not a number from 1 to 65535"),
            ("localhost:0", "port 0 cannot be dialled"),
            (":80", "it has no host"),
            ("http://localhost:80", "it has a scheme: only `host:port` is wanted"),
            ("::1:80", "an IPv6 address needs brackets"),
            ("a b:80", "its host is not a name or an IP address"),
            ("me@host:80", "it must not have a user"),
        ] {
            match check_address(bad) {
                Err(ConfigError::BadAddress { address, reason: found }) => {
                    assert_eq!((address.as_str(), found), (bad, reason));
                }
                other => panic!("{bad:?}: {other:?}"),
            }
        }
    }
}
