//! The handler of one method, whatever its types, and how it is started.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::Semaphore;

use crate::codec::payload::Payload;
use crate::method::{CallType, MethodFacts};
use crate::server::handler::active::Active;
use crate::server::handler::any_method::AnyMethod;
use crate::server::handler::context::ServerContext;
use crate::server::handler::memory::{HandlerMemory, Running};
use crate::server::handler::replier::Replier;
use crate::server::overload::load::MethodLoad;
use crate::server::session::delay::Delay;
use crate::wire;

/// Starts a handler in this memory, and polls it once. Returns it if it has not finished.
pub(crate) type Start = Box<
    dyn Fn(ServerContext, Payload, Replier, &mut HandlerMemory, &mut Context<'_>) -> Option<Running>
        + Send
        + Sync,
>;

/// One method of a server.
pub(crate) struct Handler {
    pub(super) method: &'static dyn AnyMethod,
    pub(super) facts: MethodFacts,
    #[cfg_attr(not(feature = "grpc"), expect(dead_code, reason = "only plain gRPC asks"))]
    pub(crate) is_protobuf: bool,
    /// Only for methods with one request and one reply: the others take as long as their callers want, and are never refused.
    pub(crate) load: Option<Arc<MethodLoad>>,
    /// Its `max_concurrent_handlers`.
    pub(crate) limit: Option<Arc<Limit>>,
    /// To be called [while](crate::link::handling::run_with_current_request) the request is handled.
    pub(crate) start: Start,
}

impl Handler {
    pub(crate) fn name(&self) -> &'static str {
        self.facts.name
    }

    pub(crate) fn call_type(&self) -> CallType {
        self.facts.call_type
    }

    pub(crate) fn is_one_way(&self) -> bool {
        self.call_type().is_one_way()
    }

    /// Whether the method belongs to gorums itself, such as a change of members.
    pub(crate) fn is_internal(&self) -> bool {
        self.name().as_bytes().starts_with(wire::CONTROL)
    }

    /// Whether the caller sends a request again if it was lost with its stream.
    pub(crate) fn is_sent_again(&self) -> bool {
        self.facts.idempotent && self.call_type() != CallType::StreamingQuorumCall
    }

    /// Whether it passes its turn on when it starts.
    pub(crate) fn is_concurrent(&self) -> bool {
        self.facts.concurrent
    }

    pub(crate) fn reached_limit(&self) -> Option<Delay> {
        self.limit.as_ref().filter(|limit| limit.permits.available_permits() == 0).map(|limit| limit.delay)
    }

    /// The same method, started in another way.
    pub(crate) fn wrap(self, wrap: impl FnOnce(Start) -> Start) -> Self {
        Self { start: wrap(self.start), ..self }
    }
}

/// The places for the handlers of one method.
pub(crate) struct Limit {
    pub(super) permits: Semaphore,
    pub(super) delay: Delay,
}

/// Runs a handler from inside a layer, such as a limit. The layer takes up the memory of the stream, so this uses that of the request.
pub(super) fn run_inner(
    start: &Start,
    request: &Active,
    arguments: (ServerContext, Payload, Replier),
) -> impl Future<Output = ()> {
    let mut memory = request.scratch.lock().spare_handlers.pop().unwrap_or_default();
    let mut arguments = Some(arguments);
    poll_fn(move |cx| {
        if let Some((context, payload, replier)) = arguments.take() {
            if let Some(running) = start(context, payload, replier, &mut memory, cx) {
                memory.0 = Some(running);
                return Poll::Pending;
            }
        } else if let Some(running) = &mut memory.0 {
            ready!(running.poll(cx));
        }
        request.scratch.lock().spare_handlers.push(std::mem::take(&mut memory));
        Poll::Ready(())
    })
}
