//! The public types for one-way calls, which have no replies. [`send`] queues their messages.

mod send;

use std::fmt::Debug;
use std::future::IntoFuture;

use futures_util::future::BoxFuture;

use crate::call::description::Description;
use crate::call::intercept::request_interceptors;
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumError};
use crate::link::calls::options::common_options;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::link::queue::Overflow;
use crate::method::Method;
use crate::quorum::tally::Quorum;

/// Extracts the node's error from a failed call to a single node.
fn single_node_error(error: QuorumError, node: &Node) -> NodeError {
    error
        .into_first()
        .unwrap_or_else(|| Fault::unsent(NodeErrorKind::Unavailable, None).into_node_error(node))
}

/// Generates the options for one-way calls: the common options, plus `overflow`.
macro_rules! oneway_options {
    () => {
        common_options!();

        /// Sets what happens when a node's queue has no room for the message. By default, the message waits.
        pub fn overflow(self, overflow: Overflow) -> Self {
            self.configure_call(|description| description.setup.options.overflow = Some(overflow))
        }

        fn configure_call(mut self, change: impl FnOnce(&mut Description<Req, ()>)) -> Self {
            change(&mut self.description);
            self
        }
    };
}

/// A one-way call to a single node, with no reply.
///
/// ```
/// # trait Register { fn hint(&self, _: u64) -> gorums::Unicast<u64>; }
/// # async fn run(node: impl Register) -> Result<(), gorums::NodeError> {
/// node.hint(1).await?; // waits until it is handed to the transport
/// node.hint(2).queued().await?; // waits only for room in the queue
/// node.hint(3).send()?; // does not wait
/// # Ok(()) }
/// ```
///
/// Awaiting the call waits until the message has been handed to the transport. This does not guarantee
/// delivery.
///
/// Where a future is expected, add [`into_future()`](IntoFuture::into_future):
///
/// ```
/// # trait Register { fn hint(&self, _: u64) -> gorums::Unicast<u64>; }
/// # async fn run(nodes: Vec<impl Register>) {
/// use futures_util::future::join_all;
///
/// let results = join_all(nodes.iter().map(|node| node.hint(1).into_future())).await;
/// # }
/// ```
#[must_use = "a call does nothing until it is awaited or `send()` is called"]
#[doc(alias("fire-and-forget", "one-way"))]
pub struct Unicast<Req: 'static> {
    description: Description<Req, ()>,
}

impl<Req> Unicast<Req> {
    pub(crate) fn new(targets: Targets, method: &'static Method<Req, ()>, request: Req) -> Self {
        Self { description: Description::new(targets, method, request) }
    }

    oneway_options!();

    /// Queues the message now, without waiting.
    ///
    /// # Errors
    ///
    /// Fails if the message cannot be queued because, for example, the queue is full or the node is down or
    /// closed. A later connection failure is not reported.
    pub fn send(mut self) -> Result<(), NodeError> {
        let description = self.description.with_eager_send();
        description
            .send(Quorum::All)
            .map_err(|error| single_node_error(error, description.setup.targets.get(0)))
    }

    /// Waits until there is room in the queue, and queues the message. Use it to send many messages as fast
    /// as the node accepts them.
    ///
    /// [Awaiting](Self::into_future) the call waits longer, until the message has been handed to the
    /// transport.
    ///
    /// # Errors
    ///
    /// Same as for [`send`](Self::send), plus [`NodeErrorKind::DeadlineExceeded`] if the queue has no room
    /// before the deadline.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the message if it is still waiting for room. Otherwise, it is already
    /// queued.
    pub async fn queued(mut self) -> Result<(), NodeError> {
        self.description
            .enqueue_when_room(Quorum::All)
            .await
            .map_err(|error| single_node_error(error, self.description.setup.targets.get(0)))
    }
}

impl<Req: Send + Sync + 'static> IntoFuture for Unicast<Req> {
    type Output = Result<(), NodeError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let node = self.description.setup.targets.get(0).clone();
            self.description
                .hand_to_transports(Quorum::All)
                .await
                .map_err(|error| single_node_error(error, &node))
        })
    }
}

impl_debug! { Unicast<Req: Debug>, |call| description = call.description }

/// A one-way call to all nodes in a configuration, with no replies.
///
/// ```
/// # trait Register { fn spread(&self, _: u64) -> gorums::Multicast<u64>; }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::QuorumError> {
/// nodes.spread(1).all().await?; // waits until it is handed to the transport for every node
/// nodes.spread(2).majority().await?; // .. for more than half of the nodes
/// nodes.spread(3).queued().await?; // waits only for room in the queues
/// nodes.spread(4).send()?; // does not wait
/// # Ok(()) }
/// ```
///
/// The message always goes to all nodes. A terminal such as [`majority`](Self::majority) only sets how many
/// of them the call waits for. The wait ends once the message is handed to the transport for those nodes,
/// which does not guarantee delivery. Without a terminal, the call requires all nodes, or the quorum [chosen
/// on the configuration](crate::QuorumConfiguration): `nodes.majority().spread(5).await`.
///
/// Nodes that the call does not wait for still get the message, unless they [lag](crate::NodeState::Lagging).
/// If the message cannot be sent to a node, the others still get it.
///
/// If a mapping skips nodes, [`all`](Self::all) waits for the remaining ones, and succeeds if there are none.
/// The other terminals still require the same number of nodes. A call on an empty configuration fails.
///
/// The terminals return ordinary futures:
///
/// ```
/// # trait Register { fn spread(&self, _: u64) -> gorums::Multicast<u64>; }
/// # async fn run(nodes: impl Register) {
/// let (first, second) = tokio::join!(nodes.spread(1).all(), nodes.spread(2).majority());
/// # }
/// ```
///
/// # Errors
///
/// The error lists the nodes that the message could not be sent to. Its kind is
/// [`QuorumErrorKind::SendFailure`](crate::QuorumErrorKind::SendFailure) if there are too many of them, or
/// [`QuorumErrorKind::DeadlineExceeded`](crate::QuorumErrorKind::DeadlineExceeded) if the deadline passes
/// first.
///
/// # Cancel safety
///
/// Dropping a terminal's future withdraws any copies of the message that have not been sent yet.
#[must_use = "a call does nothing until it is awaited or `send()` is called"]
#[doc(alias("broadcast", "fire-and-forget", "one-way"))]
pub struct Multicast<Req: 'static> {
    description: Description<Req, ()>,
    /// The quorum to use if the user does not choose one with a method such as `majority()`.
    default_quorum: Quorum,
}

impl<Req> Multicast<Req> {
    pub(crate) fn new(
        targets: Targets,
        method: &'static Method<Req, ()>,
        request: Req,
        quorum: Quorum,
    ) -> Self {
        Self { description: Description::new(targets, method, request), default_quorum: quorum }
    }

    oneway_options!();
    request_interceptors!();

    /// Waits until the message has been handed to the transport for every node.
    pub async fn all(self) -> Result<(), QuorumError> {
        self.description.hand_to_transports(Quorum::All).await
    }

    /// Waits until the message has been handed to the transport for more than half of the nodes.
    pub async fn majority(self) -> Result<(), QuorumError> {
        self.description.hand_to_transports(Quorum::Majority).await
    }

    /// Waits until the message has been handed to the transport for one node.
    pub async fn first(self) -> Result<(), QuorumError> {
        self.description.hand_to_transports(Quorum::First).await
    }

    /// Waits until the message has been handed to the transport for the given number of nodes; 0 counts as 1.
    pub async fn threshold(self, nodes: usize) -> Result<(), QuorumError> {
        self.description.hand_to_transports(Quorum::Threshold(nodes)).await
    }

    /// Queues the message for every node now, without waiting.
    ///
    /// # Errors
    ///
    /// [`QuorumErrorKind::SendFailure`](crate::QuorumErrorKind::SendFailure) if the message could not be
    /// queued for enough nodes. Any queued copies are still sent. A later connection failure is not reported.
    pub fn send(mut self) -> Result<(), QuorumError> {
        self.description.with_eager_send().send(self.default_quorum)
    }

    /// Waits until every node's queue has room, and queues the message. Use it to send many messages as fast
    /// as the nodes accept them.
    ///
    /// The [`all`](Self::all) terminal waits longer, until the message has been handed to the transport.
    ///
    /// # Errors
    ///
    /// Same as for [`send`](Self::send). If a node's queue has no room before the deadline, the error lists
    /// the node with [`NodeErrorKind::DeadlineExceeded`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the message stays queued for the nodes that had room, and is withdrawn from
    /// the others.
    pub async fn queued(mut self) -> Result<(), QuorumError> {
        self.description.enqueue_when_room(self.default_quorum).await
    }
}

impl<Req: Send + Sync + 'static> IntoFuture for Multicast<Req> {
    type Output = Result<(), QuorumError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.description.hand_to_transports(self.default_quorum))
    }
}

impl_debug! { Multicast<Req: Debug>, |call| description = call.description }
