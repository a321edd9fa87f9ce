//! A client of the store, which finds the leader, and tries again as long as that may help.

mod attempts;
mod binding;
mod directory;
mod members;
mod survey;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gorums::{ClusterId, ConfigError, ConfigurationBuilder, MetadataMap, MetadataValue, RpcFuture};
use tokio::time::{Instant, timeout_at};

use self::attempts::{Attempts, Kind};
pub use self::binding::ClusterBinding;
use self::directory::Directory;
pub use self::members::{Replacement, UnfinishedChange};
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

/// How long a call may take, with all its attempts, unless the builder says otherwise.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A client of the store. Clones share their connections and sessions.
///
/// A call goes to the leader, as far as the client knows it, and is made again, here or there, until it has succeeded, its
/// time is over, or trying again does not help. Writes take effect once, however often they were sent: each is a numbered
/// operation of a session. A client keeps as many sessions as it has writes at once; the leader opens each of them before
/// its first write, which takes one more call and writes nothing.
///
/// Before its first call, the client asks all its nodes for their [cluster](Self::cluster_id), and then stays with it.
///
/// # Cancel safety
///
/// The futures of all calls may be dropped. A write that was given up may take effect or not.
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

/// Describes a [`Client`].
#[must_use]
pub struct ClientBuilder {
    nodes: Vec<(u32, String)>,
    timeout: Duration,
    seed: u64,
    options: ConfigurationBuilder,
}

impl ClientBuilder {
    /// Adds nodes by their ids and addresses. Some are enough: the leader is found by what they say.
    pub fn nodes<A: Into<String>>(mut self, nodes: impl IntoIterator<Item = (u32, A)>) -> Self {
        self.nodes.extend(nodes.into_iter().map(|(id, address)| (id, address.into())));
        self
    }

    /// How long a call may take, with all its attempts; 5 s by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// What sessions and pauses are drawn from; by default another one for each client. Two clients with the same seed would
    /// take each other's writes for their own.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// The options of the connections, such as TLS or the id of the cluster. They are to have no nodes.
    pub fn connections(mut self, options: ConfigurationBuilder) -> Self {
        self.options = options;
        self
    }

    /// Makes the client. Nodes are dialled when they are called.
    ///
    /// # Errors
    ///
    /// Tells what is wrong with the nodes.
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
    /// A client that is still to be described.
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            nodes: Vec::new(),
            timeout: TIMEOUT,
            seed: rand::random(),
            options: gorums::Configuration::builder(),
        }
    }

    /// Gives a key a value.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Written, Error> {
        let put = Put { key: key.into(), value: value.into() };
        self.write(|node, session, routing, time| {
            let request =
                PutRequest { session: Some(session), routing: routing.into(), put: Some(put.clone()) };
            node.put(request).timeout(time).send()
        })
        .await
    }

    /// Takes the value of a key away. [`Written::done`] tells whether it had one.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Written, Error> {
        let delete = Delete { key: key.into() };
        self.write(|node, session, routing, time| {
            let delete = Some(delete.clone());
            let request = DeleteRequest { session: Some(session), routing: routing.into(), delete };
            node.delete(request).timeout(time).send()
        })
        .await
    }

    /// Gives a key a value, or takes it away, if it has the value that is expected. [`Written::done`] tells whether it had.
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

    /// Reads a key, as fresh as asked.
    pub async fn get(&self, key: impl Into<Bytes>, consistency: Consistency) -> Result<GetReply, Error> {
        let key = key.into();
        let attempts = self.attempts(Kind::Read, self.deadline());
        attempts
            .run(|node, routing, time| {
                let (consistency, routing) = (consistency.into(), routing.into());
                node.get(GetRequest { key: key.clone(), consistency, routing }).timeout(time).send()
            })
            .await
    }

    /// The changes under a prefix from now on, as one of the nodes applies them.
    ///
    /// # Errors
    ///
    /// Those of the last node, if each one is down or cut off.
    pub async fn watch(&self, prefix: impl Into<Bytes>) -> Result<Watch, Error> {
        self.cluster_id().await?;
        let (prefix, deadline) = (prefix.into(), self.deadline());
        let mut failure = Error::NotLeader { leader: None };
        for node in self.inner.directory.each().take_while(|_| Instant::now() < deadline) {
            match Watch::begin(node, prefix.clone(), deadline - Instant::now()).await {
                Ok(watch) => return Ok(watch),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The id of the cluster; `None` if it has none yet.
    ///
    /// # Errors
    ///
    /// Those of [`ClusterBinding::bind`].
    pub async fn cluster_id(&self) -> Result<Option<ClusterId>, Error> {
        self.inner.directory.binding.bind(self.deadline()).await
    }

    /// How a node is.
    ///
    /// # Errors
    ///
    /// Why it did not say; [`Error::Invalid`] if the client does not know it.
    pub async fn status(&self, node: u32) -> Result<NodeStatus, Error> {
        let node = self.inner.directory.node(node);
        let node = node.ok_or_else(|| Error::Invalid("there is no such node".into()))?;
        node.get_status(StatusRequest {}).timeout(self.inner.timeout).await.map_err(Error::of_call)
    }

    /// The ids and addresses of the nodes that the client knows.
    pub fn nodes(&self) -> Vec<(u32, String)> {
        self.inner.directory.nodes()
    }

    /// A clone whose changes of the members are made even if they cost the quorum. Otherwise, the leader refuses a change unless a
    /// majority of the resulting voters answer. After such a change, the cluster is down until they do.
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

    /// Adds a node that does not vote yet, and waits until it has caught up.
    pub async fn add_learner(&self, node: u32, address: impl Into<String>) -> Result<Option<LogId>, Error> {
        let member = Member { address: address.into() };
        self.change(|leader, time| {
            leader.add_learner(AddRequest { node, member: Some(member.clone()) }).timeout(time).send()
        })
        .await
    }

    /// Lets exactly these nodes vote.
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

    /// Takes a node out of the cluster.
    pub async fn remove(&self, node: u32) -> Result<Option<LogId>, Error> {
        self.change(|leader, time| {
            leader.remove_node(RemoveRequest { node }).metadata(self.change_metadata()).timeout(time).send()
        })
        .await
    }

    /// Lets a learner vote too.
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

    /// Hands leadership over to a voter.
    pub async fn transfer(&self, node: u32) -> Result<(), Error> {
        self.change(|leader, time| leader.transfer(TransferTo { node }).timeout(time).send()).await.map(drop)
    }

    /// Lets the leader cut its log.
    pub async fn compact(&self) -> Result<(), Error> {
        self.change(|leader, time| leader.compact(CompactRequest {}).timeout(time).send()).await.map(drop)
    }

    async fn change(
        &self,
        make: impl Fn(&gorums::Node, Duration) -> RpcFuture<ChangeReply>,
    ) -> Result<Option<LogId>, Error> {
        // Changes are not forwarded: the leader has to be asked itself.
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

    /// Closes the connections, after what is queued was written.
    pub async fn close(&self) {
        let deadline = self.deadline();
        // What has not been written by then is lost.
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
