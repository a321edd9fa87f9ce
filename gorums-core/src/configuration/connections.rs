//! Waits for nodes to connect, and reports new connections.

use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{Stream, stream};

use crate::configuration::{Configuration, ConfigurationExt};
use crate::error::{ConfigError, Fault, NodeError, NodeErrorKind};
use crate::id::NodeId;
use crate::link::endpoint::state::Connectivity;
use crate::link::node::Node;
use crate::util::cooperation::cooperate;

impl Configuration {
    /// Connects to all nodes, and waits until every node is connected.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Connect`] with the unreachable nodes, once all of them are known to be down.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn wait_connected(&self) -> Result<(), ConfigError> {
        let errors: Vec<_> = join_all(self.iter().map(wait_one)).await.into_iter().flatten().collect();
        cooperate().await;
        if errors.is_empty() { Ok(()) } else { Err(ConfigError::Connect(errors)) }
    }
}

/// Waits until the node is connected, or returns an error once it is known to be down or closed.
async fn wait_one(node: &Node) -> Option<NodeError> {
    let mut connectivity = node.channel().endpoint().connectivity();
    node.channel().request_connection();
    let error = |kind, source| Some(Fault::unsent(kind, source).into_node_error(node));

    // If the node is already down, wait for the result of one more dial.
    let mut was_down = matches!(*connectivity.borrow(), Connectivity::Down { .. });
    loop {
        match &*connectivity.borrow_and_update() {
            Connectivity::Up | Connectivity::Lagging => return None,
            Connectivity::Closed => return error(NodeErrorKind::Closed, None),
            Connectivity::Down { source, .. } if !was_down => {
                return error(NodeErrorKind::Unavailable, Some(source.clone()));
            }
            Connectivity::Down { .. } | Connectivity::Waiting => was_down = false,
        }
        if connectivity.changed().await.is_err() {
            return error(NodeErrorKind::Closed, None);
        }
    }
}

impl ConfigurationExt {
    /// Returns a stream that yields a node's id after each new connection to it. Earlier one-way messages to
    /// that node may have been lost, so use this signal to resend them or notify your protocol.
    ///
    /// ```
    /// # fn send_state_to(_: gorums::NodeId) {}
    /// # async fn run(nodes: gorums::Configuration) {
    /// use futures_util::StreamExt;
    ///
    /// let mut connections = nodes.new_connections();
    /// while let Some(node) = connections.next().await {
    ///     send_state_to(node);
    /// }
    /// # }
    /// ```
    ///
    /// - The first connection to a node counts, even if it was made before this call.
    /// - Each [order key](crate::CallOptions::order_key) has its own request stream, which can fail
    ///   independently. A new stream counts as a connection.
    /// - For a slow reader, several connections to a node are coalesced into one item. Unlike with
    ///   [`Node::states`], the last one is never missed.
    /// - The local node of a [`System`](crate::System) is never yielded.
    ///
    /// Nothing is yielded when gorums drops a message on a live connection because of a full queue or an
    /// expired deadline.
    ///
    /// The stream neither opens connections nor keeps them open. It ends when all nodes are closed.
    ///
    /// To learn when other processes connect to your server, use
    /// [`on_connect`](crate::ServerBuilder::on_connect).
    ///
    /// # Cancel safety
    ///
    /// You can stop waiting for the next item and start again later. No item is lost.
    pub fn new_connections(&self) -> impl Stream<Item = NodeId> + Send + Unpin + use<> {
        let remote = self.members.nodes().iter().filter(|node| !node.channel().is_local());
        stream::select_all(remote.map(new_connections_to))
    }
}

fn new_connections_to(node: &Node) -> impl Stream<Item = NodeId> + Send + Unpin + use<> {
    let id = node.id();
    let endpoint = node.channel().endpoint();
    let start = (Arc::downgrade(endpoint), endpoint.connectivity(), 0);

    Box::pin(stream::unfold(start, move |(endpoint, mut connectivity, reported)| async move {
        while !matches!(*connectivity.borrow_and_update(), Connectivity::Closed) {
            let opened = endpoint.upgrade()?.opened_stream_count();
            if opened != reported {
                return Some((id, (endpoint, connectivity, opened)));
            }
            connectivity.changed().await.ok()?;
        }
        None
    }))
}
