//! A context that lets a unit test call a handler directly.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::configuration::Configuration;
use crate::id::{AsNodeId, Initiator, MessageId};
use crate::link::handling::CurrentRequest;
use crate::method::CallType;
use crate::server::handler::active::{Metadata, RequestInfo, RequestSlot};
use crate::server::handler::context::ServerContext;
use crate::server::session::source::RequestSource;
use crate::server::session::{Peer, Session};
use crate::server::tasks::Tasks;
use crate::testing::Network;

/// A [`ServerContext`] without a server, for calling a handler directly in a unit test. Pass `&context` to
/// the handler.
///
/// By default, the request has no metadata and no deadline, and its sender is an anonymous client. The
/// context has no peers or clients. Calls that the handler makes do not inherit the deadline or the
/// cancellation.
///
/// A test cannot construct the `Updates` of a streaming method, or the `Requests` of an upload. Call such a
/// handler through a [node in the test's own process](crate::ConfigurationBuilder::local_node) instead.
///
/// ```
/// use gorums::testing::TestContext;
/// use gorums::{ServerContext, Status};
///
/// async fn vote(ctx: &ServerContext) -> Result<u32, Status> {
///     let voter = ctx.peer_id().ok_or_else(|| Status::permission_denied("only members vote"))?;
///     ctx.release();
///     Ok(voter.get())
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// assert!(vote(&TestContext::new()).await.is_err());
/// let context = TestContext::new().with_peer(2);
/// assert_eq!(vote(&context).await.unwrap(), 2);
/// assert!(context.is_released());
/// # }
/// ```
pub struct TestContext {
    context: ServerContext,
    settings: Settings,
    /// Keeps the context's channel open.
    _sender: Configuration,
}

#[derive(Default)]
struct Settings {
    peer: Option<u32>,
    deadline: Option<Instant>,
    metadata: MetadataMap,
    connection_metadata: MetadataMap,
}

impl TestContext {
    /// Creates a default context.
    ///
    /// # Panics
    ///
    /// Panics if there is no Tokio runtime.
    pub fn new() -> Self {
        Self::with_settings(Settings::default())
    }

    /// Makes the node with this id the [sender](ServerContext::peer_id). Callbacks to it fail as unavailable.
    ///
    /// # Panics
    ///
    /// Panics if the id is 0.
    #[must_use]
    pub fn with_peer(self, id: impl AsNodeId) -> Self {
        Self::with_settings(Settings { peer: Some(id.number()), ..self.settings })
    }

    /// Sets the [deadline](ServerContext::deadline) to `timeout` from now.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self::with_settings(Settings { deadline: Instant::now().checked_add(timeout), ..self.settings })
    }

    /// Sets the request [metadata](ServerContext::metadata).
    #[must_use]
    pub fn with_metadata(self, metadata: MetadataMap) -> Self {
        Self::with_settings(Settings { metadata, ..self.settings })
    }

    /// Sets the connection [metadata](ServerContext::connection_metadata).
    #[must_use]
    pub fn with_connection_metadata(self, connection_metadata: MetadataMap) -> Self {
        Self::with_settings(Settings { connection_metadata, ..self.settings })
    }

    /// Cancels the request, so that [`cancelled`](ServerContext::cancelled) resolves.
    pub fn cancel(&self) {
        self.context.request().cancellation().cancel();
    }

    /// Whether the handler has called [`release`](ServerContext::release).
    pub fn is_released(&self) -> bool {
        !self.context.request().holds_turn()
    }

    fn with_settings(settings: Settings) -> Self {
        // Nothing listens on this network.
        let sender = Configuration::builder().connector(Network::new());
        let sender = sender.node(settings.peer.unwrap_or(1), "sender:1").connect_lazy();
        let sender = sender.unwrap_or_else(|error| panic!("could not create the test context: {error}"));
        let node = &sender.nodes()[0];

        let peer = Peer {
            metadata: settings.connection_metadata.clone(),
            node: settings.peer.map(|_| node.clone()),
            ..Peer::default()
        };
        let session = Session::new(
            RequestSource::Accepted(peer),
            node.channel().clone(),
            Arc::default(),
            Tasks::default(),
            None,
        );

        let info = RequestInfo {
            id: MessageId::new(Initiator::Client, 1),
            turn: session.turn(),
            method: "test.Test.Test",
            call_type: CallType::Rpc,
            received: Instant::now(),
            deadline: settings.deadline,
            metadata: Metadata::Local(Arc::new(settings.metadata.clone())),
            size: 0,
        };
        let context = ServerContext::new(RequestSlot::default().start(&session, info));
        Self { context, settings, _sender: sender }
    }
}

impl Default for TestContext {
    fn default() -> Self {
        Self::new()
    }
}

impl Deref for TestContext {
    type Target = ServerContext;

    fn deref(&self) -> &ServerContext {
        &self.context
    }
}

impl_debug! { TestContext, |test| context = test.context }
