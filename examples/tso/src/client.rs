//! The oracle's client, which batches concurrent calls, sends them to the leader, and retries transient
//! failures.

mod batch;
mod route;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use gorums::{ClusterId, ConfigError, ConfigurationBuilder};
use tokio::time::{Instant, timeout_at};

use self::batch::{Batches, Share};
use self::route::Route;
use crate::error::Error;
use crate::proto::{FaultsNodeClient, FaultsRequest, StatusRequest, TsoNodeClient, TsoStatus};
use crate::timestamp::{MAX_BATCH, Timestamp};

/// How long a call may take by default, including all its attempts.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// A range of consecutive timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamps {
    pub(crate) first: u64,
    pub(crate) count: u32,
    pub(crate) epoch: u64,
}

impl Timestamps {
    /// Returns the first timestamp.
    pub fn first(&self) -> Timestamp {
        Timestamp::from_raw(self.first)
    }

    /// Returns the last timestamp.
    pub fn last(&self) -> Timestamp {
        Timestamp::from_raw(self.first + u64::from(self.count) - 1)
    }

    /// Iterates over the timestamps in increasing order.
    pub fn iter(&self) -> impl Iterator<Item = Timestamp> + use<> {
        (self.first..self.first + u64::from(self.count)).map(Timestamp::from_raw)
    }

    /// Returns the term of the leader that granted the timestamps.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }
}

/// A client of the oracle. Clones share connections, and their concurrent calls are batched into one request
/// to the leader.
///
/// Each timestamp is greater than every timestamp that any client received before the call began.
///
/// # Cancel safety
///
/// All methods are cancel safe: if a call is dropped, the other calls in its batch still get their
/// timestamps. Once you have polled a call, keep polling it or drop it, because other calls may be waiting
/// for it.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    route: Arc<Route>,
    batches: Batches,
    timeout: Duration,
}

/// A builder for a [`Client`].
#[must_use]
pub struct ClientBuilder {
    nodes: Vec<(u32, String)>,
    timeout: Duration,
    options: ConfigurationBuilder,
}

impl ClientBuilder {
    /// Adds nodes by id and address. A subset of the cluster is enough, because the client follows leader
    /// hints.
    pub fn nodes<A: Into<String>>(mut self, nodes: impl IntoIterator<Item = (u32, A)>) -> Self {
        self.nodes.extend(nodes.into_iter().map(|(id, address)| (id, address.into())));
        self
    }

    /// Sets how long a call may take, including all its attempts. Defaults to 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the connection options, such as TLS. They apply to every connection, including those to nodes
    /// learned from leader hints. `options` must not contain any nodes.
    pub fn connections(mut self, options: ConfigurationBuilder) -> Self {
        self.options = options;
        self
    }

    /// Builds the client, which connects to each node on first use.
    ///
    /// # Errors
    ///
    /// Fails if the node list is invalid.
    pub fn build(self) -> Result<Client, ConfigError> {
        let configuration = self.options.node_map(self.nodes).connect_lazy()?;
        let route = Arc::new(Route::new(configuration, self.timeout));
        let inner = Inner { route, batches: Batches::default(), timeout: self.timeout };
        Ok(Client { inner: Arc::new(inner) })
    }
}

impl Client {
    /// Returns a builder with no nodes and the default options.
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            nodes: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
            options: gorums::Configuration::builder(),
        }
    }

    /// Gets a single timestamp.
    ///
    /// # Errors
    ///
    /// See [`get_batch`](Self::get_batch).
    pub async fn get(&self) -> Result<Timestamp, Error> {
        self.get_batch(1).await.map(|stamps| stamps.first())
    }

    /// Gets `count` consecutive timestamps. `count` must be from 1 to 65,536.
    ///
    /// # Errors
    ///
    /// Fails immediately on an error that a retry cannot fix. If the timeout expires, returns the last
    /// attempt's error or [`Error::TimedOut`].
    pub async fn get_batch(&self, count: u32) -> Result<Timestamps, Error> {
        if !(1..=MAX_BATCH).contains(&count) {
            return Err(Error::Invalid(format!(
                "the batch size must be between 1 and {MAX_BATCH}, got {count}"
            )));
        }

        let deadline = Instant::now() + self.inner.timeout;
        let route = self.inner.route.clone();
        let timeout = self.inner.timeout;
        let ask = move |total| async move { route.ask(total, Instant::now() + timeout).await };

        let (stamps, offset) = match self.inner.batches.join(count, ask) {
            Share::Alone(_alone) => (timeout_at(deadline, self.inner.route.ask(count, deadline)).await, 0),
            Share::Of { batch, offset } => (timeout_at(deadline, batch).await, offset),
        };

        let stamps = stamps.unwrap_or(Err(Error::TimedOut))?;
        Ok(Timestamps { first: stamps.first + u64::from(offset), count, ..stamps })
    }

    /// Returns the cluster's id, or `None` if it has none yet. The client queries all its nodes before its
    /// first call, and then stays bound to that cluster.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the nodes belong, or may belong, to different clusters. Any other error
    /// means that no node responded in time.
    pub async fn cluster_id(&self) -> Result<Option<ClusterId>, Error> {
        self.inner.route.bind(Instant::now() + self.inner.timeout).await
    }

    /// Returns a node's status.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the client does not know the node, or the call's error if the call
    /// fails.
    pub async fn status(&self, node: u32) -> Result<TsoStatus, Error> {
        let node = self.inner.route.node(node)?;
        node.get_status(StatusRequest {}).timeout(self.inner.timeout).await.map_err(Error::of_call)
    }

    /// Injects faults into a node that allows fault injection. This is meant for tests.
    ///
    /// # Errors
    ///
    /// See [`status`](Self::status).
    pub async fn order_faults(&self, node: u32, faults: FaultsRequest) -> Result<(), Error> {
        let node = self.inner.route.node(node)?;
        node.order(faults).timeout(self.inner.timeout).await.map(drop).map_err(Error::of_call)
    }

    /// Returns the ids and addresses of the nodes that the client knows.
    pub fn nodes(&self) -> Vec<(u32, String)> {
        self.inner.route.nodes()
    }

    /// Closes the connections.
    pub async fn close(&self) {
        self.inner.route.close().await;
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("nodes", &self.nodes()).finish_non_exhaustive()
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
