//! Builds a configuration from node addresses and options.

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
use crate::link::dial::claims::{ClusterSource, IdSource};
use crate::link::dial::{ChannelTaskFactory, DialSettings};
use crate::link::node::directory::Directory;
use crate::link::pool::drain::DrainTimeout;
use crate::link::pool::{Pool, PoolOptions};
use crate::link::router::serving::Callbacks;
use crate::observe::Propagator;
use crate::peer::identity::ClusterId;
use crate::transport::Connector;

/// A builder for a [`Configuration`]'s nodes and options.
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

    /// Adds nodes by `host:port` address. Ids are assigned sequentially (1, 2, 3, ...), continuing from the
    /// highest so far. They are only list positions, and may differ from the servers' own ids.
    ///
    /// An IPv6 address needs brackets, and may have a zone: `[fe80::1%eth0]:8080`. A Unix socket is
    /// `unix:path` or `unix:///absolute/path`, as in gRPC. With TLS, its host name is `localhost`.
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

    /// Adds a node with the given id (1 or higher) and address. If a different cluster member answers at that
    /// address, it handles no requests, and calls to the node fail with
    /// [`Unavailable`](crate::NodeErrorKind::Unavailable).
    #[expect(clippy::needless_pass_by_value, reason = "strings and socket addresses are given as they are")]
    pub fn node(self, id: impl AsNodeId, address: impl ToString) -> Self {
        self.add(NodeSpec::new(id.number(), address.to_string()))
    }

    pub(crate) fn add(mut self, node: NodeSpec) -> Self {
        self.nodes.push(node);
        self
    }

    /// Adds nodes with the given ids (1 or higher) and addresses.
    ///
    /// ```
    /// let builder = gorums::Configuration::builder().node_map([(4, "10.0.0.4:8080"), (7, "10.0.0.7:8080")]);
    /// ```
    pub fn node_map<I: AsNodeId, A: ToString>(self, nodes: impl IntoIterator<Item = (I, A)>) -> Self {
        nodes.into_iter().fold(self, |builder, (id, address)| builder.node(id, address))
    }

    /// Adds the members of a committee. If it has keys, the connections use TLS, and each server must prove
    /// that it holds its key.
    ///
    /// The client itself is anonymous, unless you pass `ClientTls::pinned` to `tls`. The committee's keys
    /// then replace the pinned ones.
    pub fn committee(mut self, committee: &Committee) -> Self {
        #[cfg(feature = "_tls")]
        if committee.has_keys() && self.options.security.is_plain() {
            self = self.tls(crate::ClientTls::pinned_anonymous(&crate::PinnedKeys::default()));
        }

        self.nodes.extend(committee.specs());
        self.committee = Some(committee.clone());
        self
    }

    /// Adds a node that runs in this process.
    pub(crate) fn here(self, id: u32, address: String, handles: ChannelTaskFactory) -> Self {
        self.add(NodeSpec { handles: Some(handles), ..NodeSpec::new(id, address) })
    }

    /// Offers callback services that the nodes can call.
    pub(crate) fn offers(mut self, callbacks: impl Callbacks + 'static) -> Self {
        self.settings.callbacks = Some(Arc::new(callbacks));
        self
    }

    /// Accepts only servers that belong to this cluster, or may still [learn](crate::ServerIdentity) their
    /// cluster id. Other servers handle no requests, and calls to them fail with
    /// [`Unavailable`](crate::NodeErrorKind::Unavailable).
    pub fn cluster_id(mut self, id: ClusterId) -> Self {
        self.cluster = Some(id);
        self
    }

    /// Sets the timeout for calls that do not specify one; 5 s by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }

    /// Limits the memory per node, in bytes, for queued requests that no caller awaits; 16 MiB by default. A
    /// single such request is always accepted, regardless of size.
    ///
    /// The limit covers unawaited one-way messages, and requests to slower nodes from calls that have already
    /// succeeded. Requests from calls in progress are always accepted, except that `send()` is capped at 16
    /// times the limit. gorums keeps one copy of each such call's request, plus one per node for messages of
    /// up to 4 KiB.
    ///
    /// When the limit is reached,
    ///
    /// - calls that have reached their quorum wait for room, which slows callers to the rate of the nodes
    ///   that keep up;
    /// - a node that runs at less than half the offered load becomes [`Lagging`](crate::NodeState::Lagging):
    ///   calls that do not need it continue without it, and it misses their requests;
    /// - one-way messages wait or are dropped, depending on their [`Overflow`](crate::Overflow).
    pub fn queue_limit(mut self, bytes: usize) -> Self {
        self.options.queue_limit = bytes;
        self
    }

    /// Sets whether calls stop waiting for a slow node sooner; off by default. Callers pause less, but
    /// replicas miss more writes, so enable this only if you repair your replicas.
    ///
    /// A small [`queue_limit`](Self::queue_limit) is not a substitute. It starts the pause sooner, but does
    /// not lower the minimum wait. Behind a slow link with a long round trip, it even raises the p99 latency.
    ///
    /// | | by default | with short pauses |
    /// |---|---|---|
    /// | share of the offered load that a node must sustain to miss nothing | 50% | 90% |
    /// | minimum wait when the backlog is full | 100 ms and three round trips | 20 ms |
    /// | time a running upload waits for a stalled node | 2 s | as long as other calls |
    pub fn short_pauses(mut self, enabled: bool) -> Self {
        self.options.short_pauses = enabled;
        self
    }

    /// Sets whether to reject calls with [`Overloaded`](crate::NodeErrorKind::Overloaded) when queueing at
    /// the nodes would make them miss their deadlines; on by default. Disable this only if you limit
    /// in-flight calls yourself.
    ///
    /// A call is rejected if its expected wait is close to its timeout. The error arrives after a short
    /// delay, so that a caller that retries immediately does not spin. A burst that can be handled in time is
    /// not an overload. Neither are long polls, hangs on a minority of nodes, or slow handlers that finish in
    /// time. Streaming calls, uploads, one-way messages, calls without a deadline and
    /// [essential](crate::CallOptions::essential) calls are never rejected.
    ///
    /// Under overload, [retries](crate::Retry) are limited by a budget. It also applies to essential calls,
    /// but not to calls without a deadline.
    ///
    /// # Limitations
    ///
    /// Admission control relies on estimates. It detects these overloads late or not at all:
    ///
    /// | case | what happens | mitigation |
    /// |---|---|---|
    /// | the start of any overload | calls are still admitted, and fail at their deadlines; in a mild overload, up to six timeouts after it began | a [latency target](crate::ServerBuilder::latency_target) |
    /// | the first calls on a new configuration | they are admitted until a node has connected and reported its queueing delay | await `wait_connected()` first |
    /// | handlers wait on a semaphore, then process even expired requests | new requests wait behind all the expired ones | `max_concurrent_handlers` |
    /// | most requests to a method are fast, such as cache hits | too few miss their deadlines, so the overload can go unnoticed | a separate method for the fast requests |
    /// | requests take most of their timeout even on an idle node, or their durations vary widely | the wait is hard to predict, and goodput can fall to half of capacity | a longer timeout |
    /// | calls have an `attempt_timeout` | admission control compares the wait only with the call's timeout, so it admits calls whose attempts time out in the queue | limit each client's calls in flight, for example with a semaphore |
    /// | callers drop their calls before an eighth of the timeout has passed | the overload goes undetected | `.timeout(..)` instead of dropping |
    /// | handlers stop halfway when their request is cancelled | behind a long queue, none of them replies, so the node cannot measure the wait | let short handlers finish |
    /// | handlers for many clients wait for one lock without releasing their turns | a node measures each client's queue separately, and replicas may miss requests | `concurrent` methods |
    /// | the nodes run Gorums for Go, which does not report queueing delays | a client detects the overload only if it has many calls in flight itself | |
    ///
    /// In these cases, it rejects calls that would have succeeded:
    ///
    /// - Many handlers take longer than the timeout or the latency target, for example because a database
    ///   stalls. This counts as overload even though there is no queue, and some calls may be rejected for
    ///   several timeout periods after the handlers recover.
    /// - A brief overload clears on its own, but a caller that retries immediately has already exhausted its
    ///   attempts. Back off between attempts.
    /// - A method has both fast and slow requests. There is one wait estimate per method, so the fast
    ///   requests are rejected too.
    pub fn admission_control(mut self, enabled: bool) -> Self {
        self.options.admission_control = enabled;
        self
    }

    /// Sets the delay before reconnecting to a node. By default, the maximum delay grows from 100 ms to 5 s,
    /// but is capped at 1 s while calls need the node. Calls never shorten a back-off that you set here, even
    /// if it is `Backoff::default()`. To keep the cap, do not call this method.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.options.backoff = Some(backoff);
        self
    }

    /// Sets the timeout for each connection attempt; 2 s by default.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// Pings each node every `interval`, unless its connection is busy, and closes a connection that then
    /// shows no sign of life within `timeout`. A ping response, any other incoming data, and progress in
    /// sending all count. The defaults are 10 s and 3 s.
    ///
    /// Go servers close idle connections that ping too often, so idle Go servers are pinged less frequently.
    /// The operating system's TCP keepalive uses the same settings, rounded to seconds, so a dead host is
    /// detected just as quickly.
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.options.transport.keepalive_interval = interval;
        self.options.transport.keepalive_timeout = timeout;
        self
    }

    /// Sets the maximum message size in bytes; 4 MiB by default. A larger request fails with `OUT_OF_RANGE`
    /// without being sent, and a larger reply fails with [`Decode`](crate::NodeErrorKind::Decode).
    pub fn max_message_size(mut self, bytes: usize) -> Self {
        self.options.transport.max_message_size = bytes;
        self
    }

    /// Sets how long closing waits for queued requests to be written and in-flight calls to finish. The
    /// default is 5 s, as for a call.
    ///
    /// By default, closing waits only 1 s for a streaming call with a longer timeout or none, and for a
    /// silent node with no work left. A timeout that you set here applies to these too.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.options.drain_timeout = DrainTimeout::exactly(timeout);
        self
    }

    /// Sets metadata that is sent to every node once per connection.
    ///
    /// It travels in the HTTP headers of each stream. gorums reserves the keys `te`, `content-type`,
    /// `content-length` and those that start with `gorums-`. If you use a key that HTTP/2 forbids, such as
    /// `connection`, the client cannot connect.
    pub fn metadata(self, metadata: MetadataMap) -> Self {
        self.metadata_from(watch::channel(metadata).1)
    }

    /// Reads the [metadata](Self::metadata) from a channel, so you can renew tokens. Each new stream sends
    /// the latest value. Accepted streams are unaffected, and their handlers still see the original value. A
    /// node that has rejected a stream is redialled as soon as the value changes, and calls wait for that
    /// attempt.
    ///
    /// A token bucket limits these dials to a burst of 16, and then to one per second. While the bucket is
    /// empty, calls fail with the node's last [status](crate::NodeError::stream_status), and their error says
    /// that the latest token has not been tried yet.
    ///
    /// If several tokens in a row are rejected, wait a second between logins. Logging in sooner can replace
    /// or revoke a valid token before it has been tried, or before the nodes have learned of it.
    ///
    /// `Unauthenticated` and `PermissionDenied` mean that the token itself is at fault. After a renewal, the
    /// client therefore avoids sending calls with that token to other nodes.
    ///
    /// An `Unavailable` status, which is also returned when a connect hook times out, says nothing about the
    /// token's validity. If a node has returned it for a renewed token in the last second, calls do not wait
    /// for the next renewal's dial.
    ///
    /// A node in this process has no stream, so its handlers always see the latest value.
    pub fn metadata_from(mut self, metadata: watch::Receiver<MetadataMap>) -> Self {
        self.options.headers = metadata;
        self
    }

    /// Sets default options for all calls, including RPCs: deadline, retries, order key, and what happens
    /// when a node is down or its queue is full. If you call this again, the newer options take precedence.
    pub fn call_options(mut self, options: CallOptions) -> Self {
        let options = match self.options.call_options.as_deref() {
            Some(defaults) => options.with_defaults(defaults),
            None => options,
        };
        self.options.call_options = Some(Arc::new(options));
        self
    }

    /// Adds each call's span context to its metadata. A tracing system then sees the handlers in other
    /// processes as children of the call.
    pub fn propagator(mut self, propagator: impl Propagator) -> Self {
        self.options.propagator = Some(Arc::new(propagator));
        self
    }

    /// Publishes metrics through the [`metrics`] facade, with `name` as the `configuration` label.
    ///
    /// Call metrics are recorded immediately. Gauges and per-node counters are published every `interval`,
    /// when the configuration closes, and when a node is dropped. Metric names are stable, and are listed
    /// in the `gorums::observability` module.
    ///
    /// Install the recorder before creating the configuration.
    #[cfg(feature = "metrics-0-25")]
    pub fn metrics(mut self, name: impl Into<String>, interval: Duration) -> Self {
        self.options.metrics = Some((name.into(), interval));
        self
    }

    /// Connects through `connector` instead of over TCP. The connector then determines the address format and
    /// whether the operating system detects dead hosts.
    pub fn connector(mut self, connector: impl Connector) -> Self {
        self.settings.connector = Some(Arc::new(connector));
        self
    }

    /// Encrypts connections and verifies the servers. If `tls` includes an identity, the client presents it
    /// to them.
    #[cfg(feature = "_tls")]
    pub fn tls(mut self, tls: crate::ClientTls) -> Self {
        self.options.security = crate::transport::ClientSecurity::Tls(tls);
        self
    }

    /// Seeds the random delays between reconnects, to make tests reproducible. By default, each configuration
    /// uses a random seed.
    #[cfg(feature = "testing")]
    pub fn jitter_seed(mut self, seed: u64) -> Self {
        self.options.jitter_seed = Some(seed);
        self
    }

    /// Connects over a test network, and uses `seed` as the jitter seed unless one is already set.
    #[cfg(feature = "testing")]
    pub(crate) fn on_network(mut self, network: impl Connector, seed: u64) -> Self {
        self.options.jitter_seed.get_or_insert(seed);
        self.connector(network)
    }

    /// Returns the configuration immediately, and connects to each node on first use.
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
    /// Returns a [`ConfigError`] if the nodes are invalid or there is no Tokio runtime.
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
            directory.claims.set_cluster(cluster, ClusterSource::User);
        }

        let nodes = add_nodes(&directory, &[], self.nodes)?;
        if let Some(committee) = self.committee {
            let pins = directory.pool.options().security.pins();
            committee.check_pins(pins)?;
            committee.pin(pins);
        }

        #[cfg(feature = "metrics-0-25")]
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
    /// Same as for [`connect_lazy`](Self::connect_lazy), plus [`ConfigError::Connect`] if a node cannot be
    /// reached. To start while some nodes are down, use `connect_lazy`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes any established connections.
    pub async fn connect(self) -> Result<Configuration, ConfigError> {
        let configuration = self.connect_lazy()?;
        configuration.wait_connected().await?;
        Ok(configuration)
    }
}

impl_debug! { ConfigurationBuilder, |builder| nodes = builder.nodes }
