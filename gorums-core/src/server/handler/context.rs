//! The request context that is passed to handlers.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataMap;
use tracing::Instrument;

use crate::configuration::Configuration;
use crate::id::NodeId;
use crate::link::handling::CurrentRequest;
use crate::link::node::Node;
use crate::link::trace_context;
use crate::peer::access::PeerId;
use crate::server::handler::active::{Active, Metadata, ReadMetadata};
use crate::server::peers::registry::Group;
use crate::server::session::Session;
use crate::transport::PeerCertificates;
use crate::util::task::Task;
use crate::wire::Message;

/// The context of a request: its sender, deadline and metadata.
///
/// Requests with the same sender and order key start in the order sent. By default, a handler starts once the
/// previous one has returned or called [`release`](Self::release).
///
/// ```
/// # use std::sync::Arc;
/// # use gorums::{CallType, Configuration, Method, Methods, QuorumTarget, Service};
/// # static APPEND: Method<String, u64> = Method::prost("Log.Append", CallType::QuorumCall);
/// # trait Log { async fn append(&self, ctx: &ServerContext, entry: String) -> Result<u64, Status>; }
/// # struct Disk;
/// # impl Disk {
/// #     fn write(&self, _entry: String) -> u64 { 1 }
/// #     async fn flush(&self) {}
/// # }
/// # impl Service for Disk {
/// #     const NAME: &'static str = "Log";
/// #     fn register(self, methods: &mut Methods) {
/// #         let disk = Arc::new(self);
/// #         methods.two_way(&APPEND, &disk, |disk, ctx, entry| async move { disk.append(&ctx, entry).await });
/// #     }
/// # }
/// use gorums::{ServerContext, Status};
///
/// impl Log for Disk {
///     async fn append(&self, ctx: &ServerContext, entry: String) -> Result<u64, Status> {
///         let position = self.write(entry); // in the sender's order
///         ctx.release(); // the next request may start while this one waits
///         tokio::select! {
///             () = self.flush() => Ok(position),
///             () = ctx.cancelled() => Err(Status::cancelled("the caller has gone")),
///         }
///     }
/// }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let configuration = Configuration::builder().local_node(1, Disk).connect_lazy()?;
/// # assert_eq!(QuorumTarget::quorum_call(&configuration, &APPEND, "a".to_owned()).all().await?, 1);
/// # Ok(()) }
/// ```
pub struct ServerContext {
    request: Arc<Active>,
    metadata: OnceLock<Box<ReadMetadata>>,
    /// If set, dropping the context does not release the turn, because the interceptor chain will.
    turn_is_held: bool,
}

impl ServerContext {
    pub(crate) fn new(request: Arc<Active>) -> Self {
        Self { request, metadata: OnceLock::new(), turn_is_held: false }
    }

    pub(crate) fn request(&self) -> &Arc<Active> {
        &self.request
    }

    fn session(&self) -> &Arc<Session> {
        &self.request.session
    }

    /// Lets the next request from the same sender start before this handler returns. Further calls do
    /// nothing.
    ///
    /// In a handler that awaits, call this as soon as ordering no longer matters.
    ///
    /// gorums releases the turn for you when a handler reads the chunks of an upload, and when a streaming
    /// handler has to wait for a slow Rust caller. After a release, the next handler still cannot start until
    /// this one first yields, and [`max_concurrent_requests`](crate::ServerBuilder::max_concurrent_requests)
    /// still limits how many handlers run concurrently per sender and order key.
    ///
    /// If a handler calls its own caller, and the caller must send another request before it can answer, the
    /// handler must release its turn first. Otherwise, the call fails at its deadline, with an error that
    /// mentions this method. If a handler calls the local node in-process, it gets this error immediately.
    ///
    /// ```
    /// # fn append_to_log(_: u64) {}
    /// # async fn sync_to_disk() {}
    /// # async fn run(ctx: &gorums::ServerContext, entry: u64) -> Result<(), Box<dyn std::error::Error>> {
    /// append_to_log(entry); // in the caller's order
    /// ctx.release();
    /// sync_to_disk().await; // while later requests run
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn release(&self) {
        self.request.release();
    }

    /// Returns this request's turn, so that it can be released after the handler returns.
    pub(crate) fn turn(&self) -> Turn {
        Turn { session: self.session().clone(), number: self.request.info.turn }
    }

    /// Keeps the turn after the handler returns, until it is explicitly released.
    pub(crate) fn hold_turn(&mut self) {
        self.turn_is_held = true;
    }

    /// Returns the sender's network address, or `None` for an in-process call or a transport without
    /// addresses.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.session().peer.address
    }

    /// Returns the sender's id if it is a peer or a client that offers services, and `None` otherwise. An id
    /// does not prove membership; use [`MembersOnly`](crate::MembersOnly) to check that.
    pub fn peer_id(&self) -> Option<NodeId> {
        self.caller().map(Node::id)
    }

    /// Returns the sender's identity for [bans](crate::ServerHandle::ban) and limits, or `None` for an
    /// in-process call.
    pub fn sender(&self) -> Option<PeerId> {
        self.session().peer.permit.as_ref().map(|permit| permit.peer())
    }

    /// Returns the sender's certificates, or `None` without mutual TLS or for an in-process call.
    pub fn peer_certificates(&self) -> Option<&PeerCertificates> {
        self.session().peer.certificates.as_ref()
    }

    /// Returns the sender as a node that you can call, or `None` if it offers no services.
    pub fn caller(&self) -> Option<&Node> {
        let is_known =
            |node: &&Node| self.session().registry().is_none_or(|registry| registry.knows(node.id()));
        self.session().peer.node.as_ref().filter(is_known)
    }

    /// Returns this process and the system members connected to it, ordered by id.
    pub fn peers(&self) -> Configuration {
        self.connected(Group::Peers)
    }

    /// Returns the clients that offer services, ordered by id.
    pub fn clients(&self) -> Configuration {
        self.connected(Group::Clients)
    }

    fn connected(&self, group: Group) -> Configuration {
        match self.session().registry() {
            Some(registry) => registry.connected(group),
            None => Configuration::from_nodes(self.session().channel.pool().clone(), Vec::new()),
        }
    }

    /// Returns the request metadata.
    ///
    /// A Go caller can send entries that HTTP does not allow, such as a value with a line break. These are
    /// dropped, and a warning is logged.
    pub fn metadata(&self) -> &MetadataMap {
        &self.read_metadata().of_request
    }

    /// Returns the first value for each of these lowercase keys. Unlike [`metadata`](Self::metadata), this
    /// does not decode a remote request's other entries.
    pub(crate) fn metadata_values<const N: usize>(&self, keys: [&str; N]) -> [Option<&[u8]>; N] {
        match (self.metadata.get(), &self.request.info.metadata) {
            (None, Metadata::None) => [None; N],
            (None, Metadata::Encoded(message)) => Message::metadata_values(message, keys),
            _ => keys.map(|key| Some(self.metadata().get(key)?.as_bytes())),
        }
    }

    fn read_metadata(&self) -> &ReadMetadata {
        self.metadata.get_or_init(|| self.request.read_metadata())
    }

    pub(crate) fn metadata_mut(&mut self) -> &mut MetadataMap {
        self.metadata();
        &mut self.metadata.get_mut().expect("initialized in the line above").of_request
    }

    /// Returns the metadata the sender supplied when it connected. A call to the local node carries its
    /// configuration's [latest](crate::ConfigurationBuilder::metadata_from) metadata. A callback carries
    /// none, because its sender did not open the connection; nor does any other call on [peers](Self::peers).
    pub fn connection_metadata(&self) -> &MetadataMap {
        let session = self.session();
        if session.is_local() {
            let renewed = || session.renewed_metadata.lock().clone();
            if let Some(renewed) = self.read_metadata().of_connection.get_or_init(renewed) {
                return renewed;
            }
        }
        &session.peer.metadata
    }

    /// Returns the extensions that the host server's layers added to the sender's stream request, such as the
    /// authenticated user. Empty unless the server is [mounted](crate::ServerBuilder::mount).
    #[cfg(feature = "_mount")]
    pub fn connection_extensions(&self) -> &http::Extensions {
        &self.session().peer.extensions
    }

    /// Returns the method's full name, such as `storage.Storage.ReadQC`.
    pub fn method(&self) -> &'static str {
        self.request.info.method
    }

    /// Returns the time at which this node received the request. When a handler starts,
    /// `ctx.received_at().elapsed()` is how long the request has waited here, for example for its turn.
    ///
    /// Time in the sender's queue or in the network does not count, and under backpressure a request may spend
    /// most of its wait there. Neither does time in the socket's buffer, for example while a handler blocks the
    /// thread.
    pub fn received_at(&self) -> Instant {
        self.request.info.received
    }

    /// Returns the caller's deadline, if it sent one. Go clients never do.
    pub fn deadline(&self) -> Option<Instant> {
        self.request.info.deadline
    }

    /// Returns the time until the deadline (zero if it has passed), or `None` if there is no deadline.
    pub fn remaining(&self) -> Option<Duration> {
        self.deadline().map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Resolves when the reply is no longer needed: the caller cancelled the call, its connection broke, or
    /// its deadline passed. Go clients report neither cancellations nor deadlines. It also resolves once
    /// [`Updates::send`](crate::Updates::send) has failed, or another task has
    /// [failed the stream](crate::Updates::finish).
    ///
    /// In a streaming handler, it also resolves when the server begins to shut down, because such a handler
    /// may never end by itself. Its call then fails with
    /// [`ConnectionLost`](crate::NodeErrorKind::ConnectionLost), whatever the handler returns. Other handlers
    /// have until the [drain timeout](crate::ServerBuilder::drain_timeout) to finish.
    ///
    /// By default, the handler keeps running unless it reacts, for example with `tokio::select!`.
    ///
    /// ```
    /// # async fn search() -> u64 { 7 }
    /// # async fn run(ctx: &gorums::ServerContext) -> Result<(), Box<dyn std::error::Error>> {
    /// let reply = tokio::select! {
    ///     found = search() => Ok(found),
    ///     () = ctx.cancelled() => Err(gorums::Status::cancelled("the caller is no longer waiting")),
    /// };
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn cancelled(&self) {
        self.request.interrupted(&self.request.cancellation()).await;
    }

    /// Runs `work` in a separate task for at most `limit`, even if the caller goes away or the handler
    /// returns.
    ///
    /// Use it for clean-up that must happen, such as releasing a lock on other nodes, or completing a quorum
    /// call that reached only some of them. A graceful shutdown waits for the work within the drain timeout.
    /// Calls made by `work` do not inherit the request's deadline or cancellation.
    ///
    /// The work stays in the request's trace: its calls inherit the trace context, and it runs in the current
    /// span, which stays open until the work ends.
    ///
    /// The returned future resolves to the work's result, or to `None` if the limit expired or the server was
    /// shut down first. Dropping this future does not stop the work.
    ///
    /// # Panics
    ///
    /// The returned future panics if the work did.
    pub fn detach<T, F>(&self, limit: Duration, work: F) -> impl Future<Output = Option<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        // Send the result over a channel instead of returning it, because Tokio's task code is monomorphized
        // for each task type.
        let (sender, receiver) = oneshot::channel();
        let work = timeout(limit, work).map(|ended| drop(sender.send(ended.ok())));
        let task = self.session().detach(self.request.info.turn, self.in_current_trace(Box::pin(work)));

        // Applications may rely on the returned future being unwind safe.
        let mut receiver = AssertUnwindSafe(receiver);
        async move {
            match task.await {
                Ok(()) => receiver.try_recv().ok().flatten(),
                Err(error) => error.try_into_panic().map_or(None, |panic| resume_unwind(panic)),
            }
        }
    }

    /// Detaches gorums' own `work`. A stop cancels it, and does not count it as lost.
    pub(crate) fn detach_until_closing(&self, limit: Duration, work: Task) {
        let closing = self.session().closing(self.request.info.turn).clone();
        let work: Task = Box::pin(async move { _ = closing.run_until_cancelled(work).await });
        drop(self.detach(limit, work));
    }

    /// Attaches the current span and the request's trace context to `work`.
    fn in_current_trace(&self, work: Task) -> Task {
        let work = Box::pin(work.in_current_span());
        match self.request.metadata() {
            Some(metadata) => trace_context::scope(&metadata, work),
            None => work,
        }
    }
}

impl Drop for ServerContext {
    #[inline]
    fn drop(&mut self) {
        if !self.turn_is_held {
            self.release();
        }
        if let Some(metadata) = self.metadata.take() {
            self.request.recycle_metadata(metadata);
        }
    }
}

/// A request's turn in the dispatch order. No other request with the same sender and order key starts until
/// it is released.
///
/// An interceptor gets it from [`ServerCall::turn`](crate::ServerCall::turn):
///
/// ```
/// use gorums::{Next, Reply, Server, ServerCall, Status};
///
/// async fn durable(call: ServerCall, next: Next) -> Result<Reply, Status> {
///     let turn = call.turn();
///     let reply = next.run(call).await?;
///     turn.release(); // the next request need not wait for the disk
///     flush().await;
///     Ok(reply)
/// }
/// # async fn flush() {}
///
/// let server = Server::builder().interceptor(durable);
/// ```
#[derive(Clone)]
pub struct Turn {
    session: Arc<Session>,
    number: u64,
}

impl Turn {
    /// Lets the next request from the same sender start. Further calls do nothing.
    pub fn release(&self) {
        self.session.pass(self.number);
    }
}

impl_debug! { Turn, |turn| number = turn.number }

impl_debug! { ServerContext, |ctx| method = ctx.method(), peer_addr = ctx.peer_addr(), deadline = ctx.deadline() }
