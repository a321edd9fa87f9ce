//! A node: a cheap handle to one process that can be called.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::sync::watch;
use tonic::Status;

use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::id::NodeId;
use crate::link::channel::{Channel, Connectivity};
use crate::link::members::Members;
use crate::link::options::CallOptions;
use crate::link::stats::{Counters, NodeStats};

/// A handle to a process that you can call. Handles are cheap to clone. They share one connection, which closes
/// when the last handle is dropped.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums_core::ConfigError> {
/// use gorums_core::Configuration;
///
/// let configuration = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
/// for node in &configuration {
///     println!("{node} is {:?}, with a latency of {:?}", node.state(), node.latency());
/// }
/// # Ok(()) }
/// ```
///
/// Two handles are equal if they are for the same node of one configuration, or of configurations that were
/// derived from one another.
#[derive(Clone)]
pub struct Node {
    handle: Arc<Handle>,
}

impl std::ops::Deref for Node {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl Handle {
    /// The channel of the node itself, whatever the order key.
    pub(crate) fn own_channel(&self) -> &Arc<Channel> {
        self.node.as_ref().map_or(&self.channel, Node::channel)
    }
}

/// More methods of [`Node`], which dereferences to this type. Methods of a service with the same names take
/// precedence.
// Closes the channel when the last handle to the node is gone, unless the channel has another owner.
pub struct Handle {
    channel: Arc<Channel>,
    owned: bool,
    /// The node itself, if this handle has an order key of its own.
    node: Option<Node>,
}

impl Node {
    pub(crate) fn new(channel: Arc<Channel>) -> Self {
        let node = Self { handle: Arc::new(Handle { channel, owned: true, node: None }) };
        node.channel().pool().remember(node.channel().ordinal(), &node.handle);
        node
    }

    /// A node whose channel lives as long as its stream.
    pub(crate) fn borrowed(channel: Arc<Channel>) -> Self {
        Self { handle: Arc::new(Handle { channel, owned: false, node: None }) }
    }

    pub(crate) fn from_handle(handle: Arc<Handle>) -> Self {
        Self { handle }
    }

    pub(crate) fn channel(&self) -> &Arc<Channel> {
        &self.handle.channel
    }

    /// The same node, for rpcs and unicasts with this [order key](CallOptions::order_key). It overrides the key of the
    /// configuration, and a call can override it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums_core::ConfigError> {
    /// # let configuration = gorums_core::Configuration::builder().nodes(["10.0.0.1:8080"]).connect_lazy()?;
    /// const BULK: u8 = 1;
    /// let node = &configuration.nodes()[0];
    /// let for_bulk = node.with_order_key(BULK); // calls on `node` do not wait for calls on it
    /// assert_eq!(node, &for_bulk);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_order_key(&self, key: u8) -> Self {
        let node = self.itself();
        let channel = node.channel().ordered_by(key);
        Self { handle: Arc::new(Handle { channel, owned: false, node: Some(node.clone()) }) }
    }

    /// The order key of this handle, if it has one of its own.
    pub(crate) fn order_key(&self) -> Option<u8> {
        self.handle.node.as_ref().map(|_| self.channel().carrier().map_or(0, |(key, _)| *key))
    }

    /// The node, whatever the order key of this handle is.
    fn itself(&self) -> &Self {
        self.handle.node.as_ref().unwrap_or(self)
    }

    /// Why a request that waited for this node was not sent.
    pub(crate) fn gone(&self) -> NodeError {
        let channel = self.channel();
        let kind = if channel.is_closed() { NodeErrorKind::Closed } else { NodeErrorKind::Unavailable };
        Fault::unsent(kind, channel.down_because()).of(self)
    }

    pub(crate) fn counters(&self) -> &Counters {
        self.channel().counters()
    }

    /// The id of the node.
    pub fn id(&self) -> NodeId {
        self.channel().id()
    }

    /// The address of the node, as it was given.
    ///
    /// This is `local` for a [local node](crate::ConfigurationBuilder::local_node), and for this process itself among
    /// the [peers](crate::ServerHandle::peers), because they have no address.
    pub fn address(&self) -> &str {
        self.channel().address()
    }

    /// The moving average of the time from a call to the reply of this node; `None` before the first reply.
    ///
    /// A [staged](crate::QuorumCall::staged) call may end before this node has replied. Then the time that the call
    /// waited for this node counts, if that time is longer than the average.
    pub fn latency(&self) -> Option<Duration> {
        self.counters().latency()
    }

    /// The last error of a call or of the connection; `None` if there was none.
    pub fn last_error(&self) -> Option<NodeErrorKind> {
        self.counters().last_error()
    }

    /// The number of calls that wait for a reply of this node.
    ///
    /// This looks at every call in flight on related configurations, so its cost grows with the number of these
    /// calls.
    pub fn pending(&self) -> usize {
        self.itself().channel().pending()
    }

    /// Whether there is a connection at this moment.
    pub fn is_connected(&self) -> bool {
        self.itself().channel().is_up()
    }

    /// The state of the connection at this moment.
    pub fn state(&self) -> NodeState {
        (&*self.itself().channel().connectivity().borrow()).into()
    }

    /// A stream that yields the current state of the connection, and then the new state after each change,
    /// until the node is closed. A slow reader gets the newest state, and may miss some in between. The stream
    /// does not keep the connection open.
    pub fn states(&self) -> impl Stream<Item = NodeState> + Send + Unpin + use<> {
        Box::pin(stream::unfold(Some((self.itself().channel().connectivity(), None)), next_state))
    }

    /// Why the node is [unreachable](NodeState::Unreachable); `None` if it is not.
    pub fn connect_error(&self) -> Option<Arc<dyn std::error::Error + Send + Sync>> {
        self.itself().channel().down_because()
    }

    /// The counters of the node, as they are at this moment.
    pub fn stats(&self) -> NodeStats {
        self.itself().channel().stats()
    }
}

impl Fault {
    pub(crate) fn of(self, node: &Node) -> NodeError {
        self.at(node.id(), node.channel().address().clone())
    }
}

impl NodeError {
    /// Creates an error of `node`, with which an interceptor of a call can replace a reply or another error.
    pub fn from_status(node: &Node, status: Status) -> Self {
        Fault::sent(NodeErrorKind::Status(status), None).of(node)
    }
}

/// The state of the connection to a node.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums_core::ConfigError> {
/// use gorums_core::{Configuration, NodeState};
///
/// let configuration = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
/// let down = configuration.nodes().iter().filter(|node| node.state() == NodeState::Unreachable);
/// assert_eq!(down.count(), 0); // nodes that were not used yet are `Idle`
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node has not been used yet, or gorums is connecting to it for the first time.
    Idle,
    /// There is a connection.
    Connected,
    /// There is a connection, but the node does not keep up: it takes less than half of the requests sent to
    /// it, and [too many](crate::ConfigurationBuilder::queue_limit) wait. Calls that do not need the node do
    /// not wait for it, and the requests that it [misses](crate::NodeStats::missed) are counted. Once it has
    /// caught up, it is `Connected` again.
    Lagging,
    /// The connection broke or could not be made. gorums keeps trying to connect, with growing pauses.
    Unreachable,
    /// The node was closed, and will not be connected again.
    Closed,
}

impl From<&Connectivity> for NodeState {
    fn from(connectivity: &Connectivity) -> Self {
        match connectivity {
            Connectivity::Waiting => Self::Idle,
            Connectivity::Up => Self::Connected,
            Connectivity::Lagging => Self::Lagging,
            Connectivity::Down(_) => Self::Unreachable,
            Connectivity::Closed => Self::Closed,
        }
    }
}

type Watched = Option<(watch::Receiver<Connectivity>, Option<NodeState>)>;

/// The next state that differs from the last one, and what to watch after it: nothing once the node is closed.
async fn next_state(watched: Watched) -> Option<(NodeState, Watched)> {
    let (mut connectivity, last) = watched?;
    let differs = |now: &Connectivity| last != Some(now.into());
    let state = NodeState::from(&*connectivity.wait_for(differs).await.ok()?);
    let next = (state != NodeState::Closed).then_some((connectivity, Some(state)));
    Some((state, next))
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(self.itself().channel(), other.itself().channel())
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(self.itself().channel()).hash(state);
    }
}

impl_debug! { Node, |node| id = node.id(), address = node.address() }

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} ({})", self.id(), self.address())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.owned {
            self.channel.close();
            self.channel.pool().forget(self.channel.ordinal());
        }
    }
}

/// The nodes of one call, in order.
#[derive(Clone, Debug, Default)]
pub(crate) enum Targets {
    /// What is left of a description that has given its nodes to the call.
    #[default]
    Nobody,
    One(Node),
    Many(Arc<Members>),
}

impl Targets {
    #[inline]
    pub(crate) fn nodes(&self) -> &[Node] {
        match self {
            Self::Nobody => &[],
            Self::One(node) => std::slice::from_ref(node),
            Self::Many(members) => members.nodes(),
        }
    }

    /// Shows the ids of the nodes.
    #[inline]
    pub(crate) fn with_ids<T>(&self, show: impl FnOnce(&[NodeId]) -> T) -> T {
        match self {
            Self::Nobody => show(&[]),
            Self::One(node) => show(&[node.id()]),
            Self::Many(members) => show(members.ids()),
        }
    }

    /// The same nodes, for calls with this order key.
    pub(crate) fn ordered_by(&self, key: u8) -> Self {
        match self {
            Self::Nobody => Self::Nobody,
            Self::One(node) => Self::One(node.with_order_key(key)),
            Self::Many(members) => Self::Many(members.ordered_by(key)),
        }
    }

    /// The options of the configuration, for calls on these nodes that do not set their own.
    #[inline]
    pub(crate) fn call_options(&self) -> Option<&CallOptions> {
        match self {
            Self::Nobody => None,
            Self::One(node) => node.channel().pool().options().call_options.as_deref(),
            Self::Many(members) => members.call_options().map(|options| &**options),
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.nodes().len()
    }

    #[inline]
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Node> {
        self.nodes().iter()
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> &Node {
        &self.nodes()[index]
    }

    /// The index of the node whose channel has this ordinal.
    #[inline]
    pub(crate) fn position(&self, ordinal: u32) -> Option<usize> {
        match self {
            Self::Nobody => None,
            Self::One(node) => (node.channel().ordinal() == ordinal).then_some(0),
            Self::Many(members) => members.position(ordinal),
        }
    }
}
