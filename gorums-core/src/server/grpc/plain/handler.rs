//! Runs a plain gRPC call's handler. As on a node stream, the handler is polled once inline, and continues in
//! a task if it is pending. That task may outlive the call.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use tokio::time::Instant;
use tonic::Code;

use super::context::GrpcContext;
use super::slots::HandlerSlot;
use crate::codec::payload::Payload;
use crate::error::nested_call_status;
use crate::link::handling::{CurrentRequest, run_with_current_request};
use crate::peer::access::Charge;
use crate::server::grpc::cutoff::{deadline_passed, permit_revoked, until};
use crate::server::handler::Handler;
use crate::server::handler::active::Active;
use crate::server::handler::context::ServerContext;
use crate::server::handler::memory::{HandlerMemory, Running};
use crate::server::handler::replier::Replier;
use crate::server::overload::load::Measurement;
use crate::server::serving::Serving;
use crate::server::session::cancellations::EndedAttempt;
use crate::server::tasks::Counted;

/// The resources that count towards a client's limits until its handler returns.
pub(super) struct Resources {
    pub(super) _slot: HandlerSlot,
    pub(super) _charge: Option<Charge>,
}

/// A handler that has started. Dropping this ends its response.
struct Started {
    request: Arc<Active>,
    context: Arc<GrpcContext>,
    resources: Option<Resources>,
    measurement: Option<Measurement>,
    has_returned: bool,
}

pub(super) fn start(
    server: &Serving,
    handler: &Handler,
    (request, context): (&Arc<Active>, &Arc<GrpcContext>),
    payload: Bytes,
    resources: Resources,
    arrived: Instant,
) {
    let running = run_with_current_request(request, || {
        let context = ServerContext::new(request.clone());
        let replier = Replier::new(request.clone());
        // A no-op waker loses no wake-ups, because a pending handler is polled again when its task starts.
        let cx = &mut Context::from_waker(Waker::noop());
        (handler.start)(context, Payload::Encoded(payload), replier, &mut HandlerMemory::default(), cx)
    });

    let load = handler.load.as_ref().filter(|_| running.is_some());
    let started = Started {
        request: request.clone(),
        context: context.clone(),
        resources: Some(resources),
        measurement: load.map(|load| Measurement::begin(load, &server.services.overloads, arrived)),
        has_returned: running.is_none(),
    };

    if let Some(running) = running {
        server.grpc_tasks().spawn(Counted::Handler, Box::pin(started.finish(running)));
    } else {
        server.services.overloads.record_immediate_return(handler.load.as_deref());
    }
}

impl Started {
    async fn finish(mut self, mut running: Running) {
        if self.request.is_streaming() {
            Box::pin(self.finish_stream(running)).await;
        } else {
            poll_fn(|cx| run_with_current_request(&self.request, || running.poll(cx))).await;
        }
        self.has_returned = true;
    }

    /// Drives a streaming handler, and watches its deadline and permit. The response body cannot watch them,
    /// because it is not polled while the client is not reading.
    async fn finish_stream(&self, mut running: Running) {
        let Self { request, context, .. } = self;
        let mut handler = poll_fn(|cx| {
            let polled = run_with_current_request(request, || running.poll(cx));
            context.announce_stream();
            context.charge_outbox();
            polled
        });

        let status = tokio::select! {
            biased;
            reason = context.permit.revoked() => permit_revoked(&reason),
            returned = until(request.deadline(), &mut handler) => match returned {
                Some(()) => return,
                None => deadline_passed(),
            },
        };

        context.end(Err(status));
        context.cancel(request);
        handler.await;
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let info = &self.request.info;
        self.resources = None;
        if !self.has_returned {
            self.request.record_dropped_handler();
        }
        if let Some(measurement) = self.measurement.take() {
            let attempt =
                EndedAttempt { is_cancelled: self.request.is_cancelled(), ..EndedAttempt::default() };
            measurement.end(self.request.code(), info.deadline, attempt);
        }

        // A status that the handler has already sent takes precedence.
        let fail = |code, text| self.context.end(Err(nested_call_status(code, text, true)));
        if !self.has_returned || self.request.is_cut_short() {
            fail(Code::Unavailable, "the node shut down before the call was complete".to_owned());
        } else if info.call_type.is_one_way() && self.request.code() != Code::Ok {
            fail(self.request.code(), format!("the handler of {} failed", info.method));
        } else {
            self.context.end(Ok(()));
        }
    }
}
