//! [`Node`], a cheap handle to a process that can be called.

mod channels;
pub(crate) mod directory;
pub(crate) mod members;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{Stream, stream};
use tonic::Status;

use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::id::NodeId;
use crate::link::calls::options::CallOptions;
use crate::link::channel::Channel;
use crate::link::dial::ChannelTaskFactory;
use crate::link::dial::claims::Listing;
use crate::link::endpoint::state::{Connectivity, NodeState};
use crate::link::endpoint::stats::{Counters, NodeStats};
use crate::link::node::channels::NodeChannels;
use crate::link::node::directory::Directory;
use crate::peer::identity::ServerIdentity;
use crate::util::sync::watch;

/// A handle to a process that you can call. Handles are cheap to clone. They share one connection, which
/// closes when the last handle is dropped.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use gorums::Configuration;
///
/// let configuration = Configuration::builder().nodes(["10.0.0.1:8080", "10.0.0.2:8080"]).connect_lazy()?;
/// for node in &configuration {
///     println!("{node} is {:?}, with a latency of {:?}", node.state(), node.latency());
/// }
/// # Ok(()) }
/// ```
///
/// Calls on a node use the [options](crate::Configuration::with_options) of the configuration that you got it
/// from.
///
/// Two handles are equal if they refer to the same node, either in one configuration or in configurations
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
    /// Returns the identity that the server reported when it last accepted a stream. Returns `None` if it has
    /// not accepted one yet, if this process did not dial it, or if it reports no identity, as with Go nodes.
    pub fn identity(&self) -> Option<ServerIdentity> {
        let node = self.base_node.as_deref().unwrap_or(self);
        node.owned_channels.as_ref()?.listing.as_ref()?.last_seen_server()
    }

    /// Returns the node's main channel, even if this handle uses another order key.
    pub(crate) fn main_channel(&self) -> &Arc<Channel> {
        self.base_node.as_ref().map_or(&self.channel, Node::channel)
    }
}

/// Additional methods for [`Node`], which dereferences to this type. Service methods with the same names take
/// precedence.
// Dropping the last handle closes the channel, unless the channel has another owner.
pub struct Handle {
    channel: Arc<Channel>,
    owned_channels: Option<Box<NodeChannels>>,
    /// The original handle, if this one was derived from it with an order key or call options.
    base_node: Option<Node>,
    /// Whether the handle was given an order key, which then overrides the key in any call options.
    has_order_key: bool,
    /// The options of the configuration that this handle belongs to. They override the pool's.
    call_options: Option<Arc<CallOptions>>,
}

impl Node {
    /// Creates a node that owns its channels, so that they close when its last handle is dropped.
    pub(crate) fn owning_channel(
        directory: Arc<Directory>,
        channel: Arc<Channel>,
        task_factory: Option<ChannelTaskFactory>,
        listing: Option<Arc<Listing>>,
    ) -> Self {
        let channels = Box::new(NodeChannels::start(directory, &channel, task_factory.as_ref(), listing));
        drop(task_factory);
        Self::original(channel, Some(channels))
    }

    /// Creates a handle that does not own its channel. The channel closes when its stream ends, rather than
    /// when the last handle is dropped.
    pub(crate) fn borrowing_channel(channel: Arc<Channel>) -> Self {
        Self::original(channel, None)
    }

    fn original(channel: Arc<Channel>, owned_channels: Option<Box<NodeChannels>>) -> Self {
        let handle =
            Handle { channel, owned_channels, base_node: None, has_order_key: false, call_options: None };
        Self { handle: Arc::new(handle) }
    }

    fn derive(
        &self,
        channel: Arc<Channel>,
        has_order_key: bool,
        call_options: Option<Arc<CallOptions>>,
    ) -> Self {
        let base_node = Some(self.base_node().clone());
        Self {
            handle: Arc::new(Handle {
                channel,
                owned_channels: None,
                base_node,
                has_order_key,
                call_options,
            }),
        }
    }

    fn upgrade(handle: &Weak<Handle>) -> Option<Self> {
        Some(Self { handle: handle.upgrade()? })
    }

    pub(crate) fn channel(&self) -> &Arc<Channel> {
        &self.handle.channel
    }

    /// Returns a handle to the same node whose RPCs and unicasts use this [order
    /// key](crate::CallOptions::order_key). It overrides the configuration's key, and can be overridden per
    /// call.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
    /// # let configuration = gorums::Configuration::builder().nodes(["10.0.0.1:8080"]).connect_lazy()?;
    /// const BULK: u8 = 1;
    /// let node = &configuration.nodes()[0];
    /// let for_bulk = node.with_order_key(BULK); // calls on `node` do not wait for calls on `for_bulk`
    /// assert_eq!(node, &for_bulk);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_order_key(&self, key: u8) -> Self {
        let node = self.base_node();
        let channel = match &node.handle.owned_channels {
            Some(channels) if key != 0 => channels.get_or_open_channel(node.channel(), key),
            // A node that has dialled this process has only one channel, which all order keys share.
            _ => node.channel().clone(),
        };
        self.derive(channel, true, self.handle.call_options.clone())
    }

    /// Returns a handle with the same node and order key, whose calls use `options` instead of this handle's.
    pub(crate) fn with_call_options(self, options: Option<&Arc<CallOptions>>) -> Self {
        if self.call_options().map(Arc::as_ptr) == options.map(Arc::as_ptr) {
            return self;
        }
        self.derive(self.channel().clone(), self.handle.has_order_key, options.cloned())
    }

    /// Returns the options that this handle carries, without the pool's.
    pub(crate) fn call_options(&self) -> Option<&Arc<CallOptions>> {
        self.handle.call_options.as_ref()
    }

    /// Fills in the options that a call on this handle has not set itself.
    #[inline]
    pub(crate) fn add_defaults_to(&self, options: &mut CallOptions) {
        let own_key = options.order_key;
        options.add_defaults(self.call_options());
        options.add_defaults(self.channel().pool().options().call_options.as_ref());

        // The handle already uses the channel of its key.
        if self.handle.has_order_key {
            options.order_key = own_key;
        }
    }

    /// Returns this handle's order key, if it has its own.
    pub(crate) fn order_key(&self) -> Option<u8> {
        self.handle.has_order_key.then(|| self.channel().order_key())
    }

    /// Returns the node's original handle, which uses the main channel.
    fn base_node(&self) -> &Self {
        self.handle.base_node.as_ref().unwrap_or(self)
    }

    /// Builds the error for a queued request that was never sent, because the node is closed or unreachable.
    pub(crate) fn unsent_error(&self) -> NodeError {
        let channel = self.channel();
        let kind = if channel.is_closed() { NodeErrorKind::Closed } else { NodeErrorKind::Unavailable };
        Fault::unsent(kind, channel.disconnect_cause()).into_node_error(self)
    }

    /// Skips the back-off if the node's last dial failed, because the next one may now be accepted.
    pub(crate) fn redial_if_unreachable(&self) {
        if self.connect_error().is_some() {
            self.main_channel().request_redial();
        }
    }

    pub(crate) fn counters(&self) -> &Counters {
        self.channel().counters()
    }

    /// Returns the node's id.
    pub fn id(&self) -> NodeId {
        self.channel().id()
    }

    /// Returns the node's address, exactly as it was configured.
    ///
    /// This is `local` for a [local node](crate::ConfigurationBuilder::local_node), and for this process's
    /// own entry in the [peers](crate::ServerHandle::peers), because they have no address.
    pub fn address(&self) -> &str {
        self.channel().address()
    }

    /// Returns the moving average of this node's reply latency, or `None` until the first reply. Time that a
    /// request spends waiting for a connection does not count.
    ///
    /// If a [staged](crate::QuorumCall::staged) call ends before this node replies, the time spent waiting
    /// counts as a sample, provided it exceeds the average. So does an error that arrives after its call has
    /// ended.
    pub fn latency(&self) -> Option<Duration> {
        self.counters().latency()
    }

    /// Returns the most recent call or connection error, if any.
    pub fn last_error(&self) -> Option<NodeErrorKind> {
        self.counters().last_error()
    }

    /// Returns the number of calls awaiting a reply from this node.
    ///
    /// This scans all in-flight calls on related configurations, so its cost grows with their number.
    pub fn pending(&self) -> usize {
        self.stats().pending
    }

    /// Returns whether the node is currently connected.
    pub fn is_connected(&self) -> bool {
        self.channel().endpoint().is_up()
    }

    /// Returns the current connection state.
    pub fn state(&self) -> NodeState {
        self.channel().endpoint().state()
    }

    /// Returns a stream that yields the current connection state, then each new state, until the node is
    /// closed. A slow reader gets the newest state, and may miss intermediate ones. The stream does not keep
    /// the connection open.
    pub fn states(&self) -> impl Stream<Item = NodeState> + Send + Unpin + use<> {
        Box::pin(stream::unfold(Some((self.channel().endpoint().connectivity(), None)), next_state))
    }

    /// Returns why the node is [unreachable](NodeState::Unreachable), or `None` if it is not.
    pub fn connect_error(&self) -> Option<Arc<dyn std::error::Error + Send + Sync>> {
        self.main_channel().disconnect_cause()
    }

    /// Returns a snapshot of the node's counters.
    pub fn stats(&self) -> NodeStats {
        self.channel().stats()
    }
}

impl Fault {
    /// Converts the fault into a `NodeError` for `node`. If the fault is a timeout with no known cause and
    /// the node is still being dialled, the pending dial is reported as the cause.
    pub(crate) fn into_node_error(mut self, node: &Node) -> NodeError {
        if matches!(self.kind, NodeErrorKind::DeadlineExceeded) && self.source.is_none() {
            self.source = node.channel().connecting_cause(self.sent);
        }

        self.at(node.id(), node.channel().address().clone())
    }
}

impl NodeError {
    /// Creates an error for `node`, which a call interceptor can return in place of a reply or another error.
    pub fn from_status(node: &Node, status: Status) -> Self {
        Fault::sent(NodeErrorKind::Status(status), None).into_node_error(node)
    }
}

type StateWatch = Option<(watch::Receiver<Connectivity>, Option<NodeState>)>;

/// Waits until the node's state changes. Returns the new state and the watch for the next change, which is
/// `None` once the node is closed.
async fn next_state(watched: StateWatch) -> Option<(NodeState, StateWatch)> {
    let (mut connectivity, last) = watched?;
    let has_changed = |current: &Connectivity| last != Some(current.into());
    let state = NodeState::from(&*connectivity.wait_for(has_changed).await.ok()?);
    let next = (state != NodeState::Closed).then_some((connectivity, Some(state)));
    Some((state, next))
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(self.main_channel(), other.main_channel())
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(self.main_channel()).hash(state);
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
        if let Some(channels) = &self.owned_channels {
            channels.close(&self.channel);
        }
    }
}
