//! Notices of new connections, for protocols that have to repeat what an old connection may have lost.

use std::sync::Arc;

use futures_util::{Stream, stream};

use crate::configuration::ConfigurationExt;
use crate::id::NodeId;
use crate::link::node::Node;
use crate::link::node::state::Connectivity;

impl ConfigurationExt {
    /// A stream that yields the id of a node after each new connection to it. One-way messages that you sent to that node before
    /// may have been lost, so this is the time to repeat them, or to tell your protocol.
    ///
    /// ```
    /// # use gorums_core as gorums;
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
    /// - Each [order key](crate::CallOptions::order_key) has its own stream of requests, which can break alone. A new one counts as a
    ///   connection.
    /// - A slow reader gets one item for several connections to a node. Unlike with [`Node::states`], it never misses the last one.
    /// - This process itself, as a member of a [`System`](crate::System), is never yielded.
    ///
    /// Messages that gorums drops while a connection lasts, because the queue is full or their deadline has passed, cause no item.
    ///
    /// The stream neither opens connections nor keeps them open. It ends when all nodes are closed.
    ///
    /// # Cancel safety
    ///
    /// You can stop waiting for the next item and start again later. No item is lost.
    // Inlined, so that only programs which use it compile it.
    #[inline]
    pub fn new_connections(&self) -> impl Stream<Item = NodeId> + Send + Unpin + use<> {
        let remote = self.members.nodes().iter().filter(|node| !node.channel().is_local());
        stream::select_all(remote.map(new_connections_to))
    }
}

#[inline]
fn new_connections_to(node: &Node) -> impl Stream<Item = NodeId> + Send + Unpin + use<> {
    let (id, endpoint) = (node.id(), node.channel().endpoint());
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
