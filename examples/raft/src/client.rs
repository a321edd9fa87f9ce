//! A client for the store, which finds the leader and retries failed calls.

mod binding;
mod members;
mod retry;
mod routing;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gorums::{ClusterId, ConfigError, ConfigurationBuilder, MetadataMap, MetadataValue, RpcFuture};
use tokio::time::{Instant, timeout_at};

pub use self::binding::ClusterBinding;
pub use self::members::{Replacement, UnfinishedChange};
use self::retry::{Attempts, Kind};
use self::routing::Directory;
pub use self::watch::{Watch, WatchedChange};
use crate::error::Error;
use crate::node::FORCE;
use crate::proto::{
    AddRequest, AdminNodeClient, ChangeReply, CompactRequest, CompareAndSwap, Consistency, Delete,
    DeleteRequest, GetReply, GetRequest, KvNodeClient, LogId, Member, NodeStatus, OpenSessionRequest,
    PromoteRequest, Put, PutRequest, RemoveRequest, Routing, Session, StatusRequest, SwapRequest, TransferTo,
    VotersRequest, Written,
};
use crate::sessions::Sessions;

/// The default timeout for a call, including all of its attempts.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A client for the store. Clones share their connections and sessions.
///
/// Each call goes to the last known leader. It is retried, on other nodes if necessary, until it succeeds,
/// times out or fails permanently.
///
/// A write takes effect only once, no matter how often it is sent, because it is numbered within a session.
/// The client keeps one session per concurrent write. The leader opens each session before its first write,
/// which costs one extra round trip but writes nothing.
///
/// Before its first call, the client asks all of its nodes for their [cluster id](Self::cluster_id). From
/// then on, it uses only that cluster.
///
/// # Cancel safety
///
/// You can drop the future of any call. A cancelled write may or may not take effect.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    is_forcing: bool,
}

struct Inner {
    directory: Directory,
    sessions: Sessions,
    timeout: Duration,
}

/// A builder for a [`Client`].
#[must_use]
pub struct ClientBuilder {
    nodes: Vec<(u32, String)>,
    timeout: Duration,
    seed: u64,
    options: ConfigurationBuilder,
}

impl ClientBuilder {
    /// Adds nodes by id and address. A subset of the cluster is enough, because the nodes redirect the client
    /// to the leader.
    pub fn nodes<A: Into<String>>(mut self, nodes: impl IntoIterator<Item = (u32, A)>) -> Self {
        self.nodes.extend(nodes.into_iter().map(|(id, address)| (id, address.into())));
        self
    }

    /// Sets the timeout for a call, including all of its attempts. Defaults to 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the seed for session ids and retry jitter. Defaults to a random value. Two clients with the same
    /// seed would have their writes mistaken for each other's.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Sets the connection options, such as TLS or the cluster id. Do not add nodes to `options`.
    pub fn connections(mut self, options: ConfigurationBuilder) -> Self {
        self.options = options;
        self
    }

    /// Builds the client. It connects to each node on first use.
    ///
    /// # Errors
    ///
    /// Fails if the node list is invalid.
    pub fn build(self) -> Result<Client, ConfigError> {
        let configuration = self.options.node_map(self.nodes).connect_lazy()?;
        let inner = Inner {
            directory: Directory::new(configuration, self.seed, self.timeout),
            sessions: Sessions::new(self.seed),
            timeout: self.timeout,
        };
        Ok(Client { inner: Arc::new(inner), is_forcing: false })
    }
}

impl Client {
    /// Returns a builder with the default options.
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            nodes: Vec::new(),
            timeout: TIMEOUT,
            seed: rand::random(),
            options: gorums::Configuration::builder(),
        }
    }

    /// Sets the value of a key.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Written, Error> {
        let put = Put { key: key.into(), value: value.into() };
        self.write(|node, session, routing, time| {
            let request =
                PutRequest { session: Some(session), routing: routing.into(), put: Some(put.clone()) };
            node.put(request).timeout(time).send()
        })
        .await
    }

    /// Deletes a key. [`Written::done`] reports whether the key existed.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Written, Error> {
        let delete = Delete { key: key.into() };
        self.write(|node, session, routing, time| {
            let delete = Some(delete.clone());
            let request = DeleteRequest { session: Some(session), routing: routing.into(), delete };
            node.delete(request).timeout(time).send()
        })
        .await
    }

    /// Sets a key, or deletes it if `value` is `None`, provided that its current value is `expected`.
    /// [`Written::done`] reports whether the value matched.
    pub async fn compare_and_swap(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        value: Option<Bytes>,
    ) -> Result<Written, Error> {
        let swap = CompareAndSwap { key: key.into(), expected, value };
        self.write(|node, session, routing, time| {
            let request =
                SwapRequest { session: Some(session), routing: routing.into(), swap: Some(swap.clone()) };
            node.compare_and_swap(request).timeout(time).send()
        })
        .await
    }

    /// Reads a key with the requested consistency.
    pub async fn get(&self, key: impl Into<Bytes>, consistency: Consistency) -> Result<GetReply, Error> {
        let key = key.into();
        let attempts = self.attempts(Kind::Read, self.deadline());
        attempts
            .run(|node, routing, time| {
                let consistency = consistency.into();
                let routing = routing.into();
                node.get(GetRequest { key: key.clone(), consistency, routing }).timeout(time).send()
            })
            .await
    }

    /// Watches for future changes to keys with this prefix, as one of the nodes applies them.
    ///
    /// # Errors
    ///
    /// Returns the last node's error if every node is down or cut off.
    pub async fn watch(&self, prefix: impl Into<Bytes>) -> Result<Watch, Error> {
        self.cluster_id().await?;
        let prefix = prefix.into();
        let deadline = self.deadline();

        let mut failure = Error::NotLeader { leader: None };
        for node in self.inner.directory.each().take_while(|_| Instant::now() < deadline) {
            match Watch::begin(node, prefix.clone(), deadline - Instant::now()).await {
                Ok(watch) => return Ok(watch),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns the cluster id, or `None` if the cluster does not have one yet.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`ClusterBinding::bind`].
    pub async fn cluster_id(&self) -> Result<Option<ClusterId>, Error> {
        self.inner.directory.binding.bind(self.deadline()).await
    }

    /// Asks a node for its status.
    ///
    /// # Errors
    ///
    /// Fails if the call fails, or with [`Error::Invalid`] if the client does not know the node.
    pub async fn status(&self, node: u32) -> Result<NodeStatus, Error> {
        let node = self.inner.directory.node(node);
        let node = node.ok_or_else(|| Error::Invalid("there is no such node".into()))?;
        node.get_status(StatusRequest {}).timeout(self.inner.timeout).await.map_err(Error::of_call)
    }

    /// Returns the ids and addresses of the nodes that the client knows.
    pub fn nodes(&self) -> Vec<(u32, String)> {
        self.inner.directory.nodes()
    }

    /// Returns a clone that forces its membership changes.
    ///
    /// The leader normally rejects a change unless a majority of the resulting voters responds. If you force
    /// such a change, the cluster is unavailable until they do.
    #[must_use]
    pub fn with_force(&self) -> Self {
        Self { is_forcing: true, ..self.clone() }
    }

    fn change_metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        if self.is_forcing {
            metadata.insert(FORCE, MetadataValue::from_static("1"));
        }
        metadata
    }

    /// Adds a node as a non-voting learner, and waits until it has caught up.
    pub async fn add_learner(&self, node: u32, address: impl Into<String>) -> Result<Option<LogId>, Error> {
        let member = Member { address: address.into() };
        self.change(|leader, time| {
            leader.add_learner(AddRequest { node, member: Some(member.clone()) }).timeout(time).send()
        })
        .await
    }

    /// Makes exactly these nodes the voters.
    pub async fn set_voters(&self, nodes: Vec<u32>) -> Result<Option<LogId>, Error> {
        self.change(|leader, time| {
            leader
                .set_voters(VotersRequest { nodes: nodes.clone() })
                .metadata(self.change_metadata())
                .timeout(time)
                .send()
        })
        .await
    }

    /// Removes a node from the cluster.
    pub async fn remove(&self, node: u32) -> Result<Option<LogId>, Error> {
        self.change(|leader, time| {
            leader.remove_node(RemoveRequest { node }).metadata(self.change_metadata()).timeout(time).send()
        })
        .await
    }

    /// Promotes a learner to voter.
    pub async fn promote(&self, node: u32) -> Result<(), Error> {
        self.change_voter(node, None).await
    }

    async fn change_voter(&self, node: u32, replaced: Option<u32>) -> Result<(), Error> {
        let request = PromoteRequest { node, replaced };
        self.change(|leader, time| {
            leader.promote(request).metadata(self.change_metadata()).timeout(time).send()
        })
        .await
        .map(drop)
    }

    /// Transfers leadership to a voter.
    pub async fn transfer(&self, node: u32) -> Result<(), Error> {
        self.change(|leader, time| leader.transfer(TransferTo { node }).timeout(time).send()).await.map(drop)
    }

    /// Asks the leader to compact its log.
    pub async fn compact(&self) -> Result<(), Error> {
        self.change(|leader, time| leader.compact(CompactRequest {}).timeout(time).send()).await.map(drop)
    }

    async fn change(
        &self,
        make: impl Fn(&gorums::Node, Duration) -> RpcFuture<ChangeReply>,
    ) -> Result<Option<LogId>, Error> {
        // Nodes do not forward these calls, so they must go directly to the leader.
        let attempts = self.attempts(Kind::Change, self.deadline());
        attempts.run(|node, _, time| make(node, time)).await.map(|reply| reply.id)
    }

    async fn write(
        &self,
        make: impl Fn(&gorums::Node, Session, Routing, Duration) -> RpcFuture<Written>,
    ) -> Result<Written, Error> {
        let deadline = self.deadline();
        let make = &make;

        let open = || async move {
            let open = |node: &gorums::Node, routing: Routing, time| {
                node.open_session(OpenSessionRequest { routing: routing.into() }).timeout(time).send()
            };
            Ok(self.attempts(Kind::Read, deadline).run(open).await?.index)
        };

        let write = |session| {
            self.attempts(Kind::Write, deadline)
                .run(move |node, routing, time| make(node, session, routing, time))
        };

        self.inner.sessions.write(open, write).await
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.inner.timeout
    }

    fn attempts(&self, kind: Kind, deadline: Instant) -> Attempts<'_> {
        Attempts::new(&self.inner.directory, kind, deadline)
    }

    /// Flushes queued requests and closes the connections.
    pub async fn close(&self) {
        let deadline = self.deadline();
        // Anything that is still unsent at the deadline is lost.
        let _ = timeout_at(deadline, self.inner.directory.close()).await;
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
