//! Interceptors: code around the handlers of a server.
//!
//! Modelled on the interceptors of gRPC and Connect: a chain, in which each interceptor gets the call and the
//! rest of the chain.

use std::any::{Any, type_name};
use std::fmt;
use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::codec::Format;
use crate::codec::payload::Payload;
use crate::method::CallType;
use crate::server::handler::context::{ServerContext, Turn};
use crate::server::handler::memory::HandlerMemory;
use crate::server::handler::replier::{Replier, panic_text};
use crate::server::handler::{Handler, Start};

/// Code that runs around the handlers of a server. It can inspect, change, delay or refuse a request, and
/// inspect or change the result.
///
/// [`ServerBuilder::interceptor`](crate::ServerBuilder::interceptor) adds one. The first one added is the
/// outermost:
///
/// ```text
/// request ─▶ first ─▶ second ─▶ handler
///                                  │
/// reply  ◀── first ◀─ second ◀─────┘
/// ```
///
/// Functions and closures that take a [`ServerCall`] and a [`Next`], and return a future, are interceptors:
///
/// ```
/// # use gorums_core as gorums;
/// use gorums::{Next, Reply, Server, ServerCall, Status};
///
/// async fn log(call: ServerCall, next: Next) -> Result<Reply, Status> {
///     let method = call.method();
///     let result = next.run(call).await;
///     tracing::info!(method, ok = result.is_ok(), "handled");
///     result
/// }
///
/// let server = Server::builder().interceptor(log).interceptor(|mut call: ServerCall, next: Next| async move {
///     if call.metadata().get("token").is_none() {
///         return Err(Status::unauthenticated("a token is needed"));
///     }
///     call.metadata_mut().insert("checked", "yes".parse().map_err(|_| Status::internal("checked"))?);
///     next.run(call).await
/// });
/// ```
///
/// # Order
///
/// Interceptors are part of the handler. The next request of the same sender starts when the outermost
/// interceptor has returned, or when an interceptor or the handler has [released](ServerContext::release) the
/// turn. So an interceptor that waits delays this sender, but no other.
///
/// # What is intercepted
///
/// Interceptors see all requests to existing methods, of every call type, from other processes and from this
/// one. They do not see requests for unknown methods.
///
/// The reply of a one-way or streaming call is empty: its result only tells how the handler ended. Interceptors
/// do not see the updates of a streaming call.
///
/// # Panics
///
/// If an interceptor or a handler panics, the caller gets the status `INTERNAL`. Interceptors see a panic of
/// the handler as this status.
pub trait Interceptor: Send + Sync + 'static {
    /// Handles a call, usually by passing it on with [`next.run(call)`](Next::run). If an interceptor does not pass the
    /// call on, the later interceptors and the handler do not run.
    ///
    /// # Errors
    ///
    /// Those of `next`, or an error of its own to refuse the call. The caller gets the error. The sender of a
    /// one-way message does not wait for it, but counts a refused message as [missed](crate::NodeStats::missed).
    ///
    /// # Cancel safety
    ///
    /// The future is dropped only if the server ends first.
    fn intercept(&self, call: ServerCall, next: Next) -> impl Future<Output = Result<Reply, Status>> + Send;
}

impl<F, Fut> Interceptor for F
where
    F: Fn(ServerCall, Next) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Reply, Status>> + Send,
{
    fn intercept(&self, call: ServerCall, next: Next) -> impl Future<Output = Result<Reply, Status>> + Send {
        self(call, next)
    }
}

/// An interceptor, whatever its type.
pub(crate) trait AnyInterceptor: Any + Send + Sync {
    fn intercept_boxed(&self, call: ServerCall, next: Next) -> BoxFuture<'_, Result<Reply, Status>>;
}

impl<I: Interceptor> AnyInterceptor for I {
    fn intercept_boxed(&self, call: ServerCall, next: Next) -> BoxFuture<'_, Result<Reply, Status>> {
        Box::pin(self.intercept(call, next))
    }
}

pub(crate) type Interceptors = Arc<[Box<dyn AnyInterceptor>]>;

/// The rest of the chain after an interceptor: the next interceptor, or the handler.
/// See [`Interceptor`] for an example.
pub struct Next {
    chain: Arc<Chain>,
    at: usize,
}

impl Next {
    /// Passes the call on, and returns its reply.
    ///
    /// # Errors
    ///
    /// The error of a later interceptor or of the handler; `INVALID_ARGUMENT` if the request cannot be decoded,
    /// and `INTERNAL` if the handler panicked.
    pub async fn run(self, call: ServerCall) -> Result<Reply, Status> {
        match self.chain.interceptors.get(self.at) {
            Some(interceptor) => {
                let next = Self { chain: self.chain.clone(), at: self.at + 1 };
                interceptor.intercept_boxed(call, next).await
            }
            None => self.chain.handle(call).await,
        }
    }
}

impl fmt::Debug for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.chain.interceptors.len() - self.at;
        f.debug_struct("Next").field("interceptors", &left).finish()
    }
}

/// A request on its way to its handler, as an [`Interceptor`] gets it.
///
/// ```
/// # use gorums_core as gorums;
/// use gorums::{Next, Reply, Server, ServerCall, Status};
///
/// async fn limit(call: ServerCall, next: Next) -> Result<Reply, Status> {
///     if call.is::<String>() && call.message::<String>()?.len() > 1_000 {
///         return Err(Status::invalid_argument("the text is too long"));
///     }
///     next.run(call).await
/// }
///
/// let server = Server::builder().interceptor(limit);
/// ```
pub struct ServerCall {
    context: ServerContext,
    payload: Bytes,
    facts: Facts,
    replier: Replier,
    /// For a one-way message: set when all interceptors have passed it on.
    has_passed: Option<Arc<AtomicBool>>,
}

impl ServerCall {
    /// The full name of the method, such as `storage.Storage.ReadQC`.
    pub fn method(&self) -> &'static str {
        self.facts.method
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn max_reply_len(&self) -> usize {
        self.replier.max_len()
    }

    /// The call type of the method.
    pub fn call_type(&self) -> CallType {
        self.facts.call_type
    }

    /// The context that the handler will get: who sent the request, its deadline, and who else is connected.
    pub fn context(&self) -> &ServerContext {
        &self.context
    }

    /// The turn of the request, to release it after its handler has returned.
    pub fn turn(&self) -> Turn {
        self.context.turn()
    }

    /// The metadata of the request, including what interceptors have added.
    pub fn metadata(&self) -> &MetadataMap {
        self.context.metadata()
    }

    /// The metadata, to change what the handler will see.
    pub fn metadata_mut(&mut self) -> &mut MetadataMap {
        self.context.metadata_mut()
    }

    /// Whether the requests of this method have the type `T`.
    pub fn is<T: 'static>(&self) -> bool {
        self.facts.request.is::<T>()
    }

    /// The encoded request.
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Decodes the request. Each call decodes it again.
    ///
    /// # Errors
    ///
    /// `INVALID_ARGUMENT` if the request cannot be decoded, and `INTERNAL` if requests of this method do not
    /// have the type `T`.
    pub fn message<T: 'static>(&self) -> Result<T, Status> {
        let codec = self.facts.request.codec::<T>("request", self.facts.method)?;
        (codec.open)(Payload::Encoded(self.payload.clone())).map_err(|error| {
            Status::invalid_argument(format!(
                "could not decode the request of {}: {error}",
                self.facts.method
            ))
        })
    }

    /// Replaces the request.
    ///
    /// # Errors
    ///
    /// `INTERNAL` if requests of this method do not have the type `T`, or if this one cannot be encoded.
    pub fn set_message<T: 'static>(&mut self, message: &T) -> Result<(), Status> {
        self.payload = self.facts.request.encoded(message, "request", self.facts.method)?;
        Ok(())
    }

    /// Makes a reply to this call, for an interceptor that answers instead of the handler. The reply to a
    /// one-way or streaming call is `()`.
    ///
    /// # Errors
    ///
    /// `INTERNAL` if replies of this method do not have the type `T`, or if this one cannot be encoded.
    pub fn reply<T: 'static>(&self, message: &T) -> Result<Reply, Status> {
        let mut reply = Reply { payload: Bytes::new(), facts: self.facts };
        reply.set_message(message)?;
        Ok(reply)
    }
}

impl_debug! { ServerCall, |call| context = call.context, payload_len = call.payload.len() }

/// The reply of a handler that succeeded, on its way to the caller. For a one-way or streaming call it is `()`.
///
/// ```
/// # use gorums_core as gorums;
/// use gorums::{Next, Reply, Server, ServerCall, Status};
///
/// async fn in_capitals(call: ServerCall, next: Next) -> Result<Reply, Status> {
///     let mut reply = next.run(call).await?;
///     if reply.is::<String>() {
///         let text: String = reply.message()?;
///         reply.set_message(&text.to_uppercase())?;
///     }
///     Ok(reply)
/// }
///
/// let server = Server::builder().interceptor(in_capitals);
/// ```
pub struct Reply {
    payload: Bytes,
    facts: Facts,
}

impl Reply {
    /// Whether the replies of this method have the type `T`.
    pub fn is<T: 'static>(&self) -> bool {
        self.facts.reply.is::<T>()
    }

    /// The encoded reply.
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Decodes the reply. Each call decodes it again.
    ///
    /// # Errors
    ///
    /// `INTERNAL` if replies of this method do not have the type `T`.
    pub fn message<T: 'static>(&self) -> Result<T, Status> {
        let codec = self.facts.reply.codec::<T>("reply", self.facts.method)?;
        (codec.open)(Payload::Encoded(self.payload.clone())).map_err(|error| {
            Status::internal(format!("could not decode the reply of {}: {error}", self.facts.method))
        })
    }

    /// Replaces the reply.
    ///
    /// # Errors
    ///
    /// `INTERNAL` if replies of this method do not have the type `T`, or if this one cannot be encoded.
    pub fn set_message<T: 'static>(&mut self, message: &T) -> Result<(), Status> {
        self.payload = self.facts.reply.encoded(message, "reply", self.facts.method)?;
        Ok(())
    }
}

impl_debug! { Reply, |reply| method = reply.facts.method, payload_len = reply.payload.len() }

/// What interceptors know of a method.
#[derive(Clone, Copy)]
pub(crate) struct Facts {
    pub(crate) method: &'static str,
    pub(crate) call_type: CallType,
    pub(crate) request: MessageType,
    pub(crate) reply: MessageType,
}

/// The type of a message. It is checked, as a payload may also decode into a wrong type without an error.
#[derive(Clone, Copy)]
pub(crate) struct MessageType {
    name: &'static str,
    /// The codec of this type.
    codec: &'static (dyn Any + Send + Sync),
}

impl MessageType {
    pub(crate) fn of<T: 'static>(codec: &'static Format<T>) -> Self {
        Self { name: type_name::<T>(), codec }
    }

    fn is<T: 'static>(self) -> bool {
        self.codec.is::<Format<T>>()
    }

    /// The codec, if messages are of this type.
    fn codec<T: 'static>(self, what: &str, method: &str) -> Result<&'static Format<T>, Status> {
        self.codec.downcast_ref().ok_or_else(|| {
            let (name, other) = (self.name, type_name::<T>());
            Status::internal(format!("the {what} of {method} is a {name}, not a {other}"))
        })
    }

    fn encoded<T: 'static>(self, message: &T, what: &str, method: &str) -> Result<Bytes, Status> {
        self.codec(what, method)?
            .encoded(message)
            .map_err(|error| Status::internal(format!("could not encode the {what} of {method}: {error}")))
    }
}

/// The interceptors of a server and the handler of one method.
struct Chain {
    interceptors: Interceptors,
    facts: Facts,
    start: Start,
}

/// The same handler, with interceptors around it.
pub(crate) fn intercepted(handler: Handler, interceptors: Interceptors) -> Handler {
    handler.wrap(|facts, start| {
        let chain = Arc::new(Chain { interceptors, facts, start });
        Box::new(move |context, payload, replier, memory, cx| {
            let payload = match payload.into_bytes() {
                Ok(payload) => payload,
                Err(error) => {
                    replier.refuse_undecodable(&error);
                    return None;
                }
            };
            memory.start(chain.clone().run(context, payload, replier), cx)
        })
    })
}

impl Chain {
    async fn run(self: Arc<Self>, mut context: ServerContext, payload: Bytes, replier: Replier) {
        let turn = context.hold_turn();
        let facts = self.facts;
        let has_passed = facts.call_type.is_one_way().then(Arc::<AtomicBool>::default);
        let call =
            ServerCall { context, payload, facts, replier: replier.clone(), has_passed: has_passed.clone() };
        let running = AssertUnwindSafe(Next { chain: self, at: 0 }.run(call));
        let result = running.catch_unwind().await.unwrap_or_else(|panic| {
            tracing::error!(method = facts.method, reason = panic_text(&*panic), "interceptor panicked");
            #[cfg(feature = "testing")]
            replier.report_panic(&*panic);
            Err(Status::internal(format!("an interceptor of {} panicked", facts.method)))
        });
        match result {
            Ok(_) if facts.call_type == CallType::StreamingQuorumCall => replier.end(),
            Ok(reply) => replier.reply_encoded(reply.payload),
            Err(status) if has_passed.is_some_and(|passed| !passed.load(Relaxed)) => {
                replier.refuse_always(&status);
            }
            Err(status) => replier.refuse(&status),
        }
        // Panics are caught above, and this future is dropped only if no other request will start.
        turn.release();
    }

    async fn handle(&self, call: ServerCall) -> Result<Reply, Status> {
        if let Some(has_passed) = &call.has_passed {
            has_passed.store(true, Relaxed);
        }
        let outcome = Arc::<Outcome>::default();
        let (payload, replier) = (Payload::Encoded(call.payload), call.replier.reporting_to(outcome.clone()));
        let (mut start, mut running) = (Some((call.context, payload, replier)), None);
        poll_fn(|cx| {
            if let Some((context, payload, replier)) = start.take() {
                running = (self.start)(context, payload, replier, &mut HandlerMemory::default(), cx);
                return if running.is_some() { Poll::Pending } else { Poll::Ready(()) };
            }
            running.as_mut().map_or(Poll::Ready(()), |running| running.poll(cx))
        })
        .await;
        // A one-way handler that succeeds sets no outcome.
        let payload = outcome.get().cloned().unwrap_or_else(|| Ok(Bytes::new()))?;
        Ok(Reply { payload, facts: call.facts })
    }
}

/// What a handler replied, for the interceptors around it.
pub(crate) type Outcome = OnceLock<Result<Bytes, Status>>;
