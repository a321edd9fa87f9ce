//! Configurations from addresses.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tonic::metadata::MetadataMap;

use crate::configuration::addition::{NodeSpec, add_nodes};
use crate::configuration::{Committee, Configuration};
use crate::error::ConfigError;
use crate::id::{AsNodeId, Initiator};
use crate::link::backoff::Backoff;
use crate::link::calls::options::CallOptions;
use crate::link::dial::claims::IdSource;
use crate::link::dial::{ChannelTaskFactory, DialSettings};
use crate::link::node::directory::Directory;
use crate::link::pool::{Pool, PoolOptions};
use crate::link::router::serving::Callbacks;
use crate::observe::Propagator;
use crate::peer::identity::ClusterId;
use crate::transport::Connector;

/// Sets the nodes and options of a [`Configuration`], and creates it.
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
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
    /// server handles nothing, and calls on the node fail as [`Unavailable`](crate::NodeErrorKind::Unavailable).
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
    /// let builder = gorums::Configuration::builder().node_map([(4, "10.0.0.4:8080"), (7, "10.0.0.7:8080")]);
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
    /// fail as [`Unavailable`](crate::NodeErrorKind::Unavailable).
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

    /// Sets whether calls are refused as [`Overloaded`](crate::NodeErrorKind::Overloaded) when they would miss their deadlines in the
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
    /// being sent. A longer reply fails as [`Decode`](crate::NodeErrorKind::Decode).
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
    /// that has rejected a stream is dialled again as soon as there is a different value, and calls wait for that dial.
    ///
    /// A token bucket limits these dials to a burst of 16, and then to one per second. While the bucket is empty, calls fail with
    /// the node's last [status](crate::NodeError::stream_status), and their error says that the latest token has not been tried yet.
    ///
    /// A node in this process has no stream, so its handlers always see the latest value.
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
        let has_positions = self.nodes.iter().any(|node| node.naming == Some(IdSource::Position));
        let naming = if has_positions { IdSource::Position } else { IdSource::Given };
        let directory = Directory::new(Pool::new(Initiator::Client, self.options), naming, self.settings);
        if let Some(cluster) = self.cluster {
            directory.claims.set_cluster(cluster);
        }
        let nodes = add_nodes(&directory, &[], self.nodes)?;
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
