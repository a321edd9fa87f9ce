//! Starts a request's handler when it gets the turn, or rejects the request if it can no longer run.
//!
//! A handler is polled once in the stream's task. If it has to wait, it continues in a
//! [worker](super::worker).

use std::sync::Arc;
use std::task::Context;

use tokio::time::Instant;
use tonic::Status;

use crate::link::handling;
use crate::link::queue::LocalRequest;
use crate::link::router::serving::{Request, RequestContent};
use crate::peer::access::{MemoryHolder, REQUEST_OVERHEAD};
use crate::server::dispatch::Dispatcher;
use crate::server::dispatch::parsed_request::ParsedRequest;
use crate::server::dispatch::sweep::expired;
use crate::server::dispatch::worker::{Job, Registration};
use crate::server::handler::active::{Active, Metadata, RequestInfo};
use crate::server::handler::context::ServerContext;
use crate::server::handler::limit::copy_if_small;
use crate::server::handler::memory::Running;
use crate::server::handler::replier::Replier;
use crate::server::overload::load::Measurement;
use crate::wire::{self, Message};

impl Dispatcher {
    pub(super) fn start_request(&mut self, request: Request, now: Instant, cx: &mut Context<'_>) {
        let Request { id, content, received_at: received, deadline, .. } = request;
        match content {
            RequestContent::Received(message) => {
                if let Ok(message) = Message::parse(&message) {
                    self.start_handler(ParsedRequest::from_message(&message, received, deadline), now, cx);
                }
            }
            RequestContent::Local(request) => {
                let LocalRequest { method, payload, metadata, len: size, .. } = *request;
                let metadata = metadata.map_or(Metadata::None, Metadata::Local);
                let method = method.as_bytes();
                let parsed = ParsedRequest { id, method, payload, size, received, deadline, metadata };
                self.start_handler(parsed, now, cx);
            }
            RequestContent::Refused(status) => self.session.reply_status(id, "", &status),
            RequestContent::Cancelled => {}
        }
    }

    /// Returns `true` if the handler started and is still pending.
    #[inline(always)]
    pub(super) fn start_handler(
        &mut self,
        request: ParsedRequest<'_>,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> bool {
        let ParsedRequest { id, method, mut payload, size, received, deadline, mut metadata } = request;

        let methods = self.methods.table.get_or_insert_with(|| self.methods.services.methods());
        // Consecutive requests usually call the same method.
        let cached =
            self.methods.last_started.filter(|&last| methods.handler(last).name().as_bytes() == method);
        let name = || std::str::from_utf8(method).unwrap_or_default();
        let Some(index) = cached.or_else(|| methods.find(name())) else {
            self.session.reply_status(id, name(), &wire::no_handler(name()));
            return false;
        };

        let handler = methods.handler(index);
        let turn = self.next_turn;
        let method = handler.name();
        let call_type = handler.call_type();

        // Reject one-way messages too, so that their senders count them as missed.
        if deadline.is_some_and(|deadline| now >= deadline || self.slice.is_past(deadline))
            || self.expired_requests.take_previous(id) && handler.is_resent()
        {
            if self.session.is_closed() {
                self.expired_requests.record(id);
            }
            self.session.record_unhandled(call_type);
            self.session.reply_status(id, method, &expired(self.methods.last_handler()));
            return false;
        }

        // If the caller will resend the request, start it despite the disconnect. Otherwise, only the resent
        // copy would run, after one-way requests that were sent later (G1).
        if self.session.is_closed() && !handler.is_one_way() && !handler.is_resent() {
            let gone = Status::cancelled("the caller disconnected before the handler could start");
            self.session.reply_status(id, method, &gone);
            return false;
        }

        if handler.reached_limit().is_some() {
            copy_if_small(&mut payload, &mut metadata, size);
        }
        let info = RequestInfo { id, turn, method, call_type, received, deadline, metadata, size };
        let request = self.memory.request.start(&self.session, info);
        let replier = Replier::new(request.clone());

        self.next_turn += 1;
        if self.methods.last_started.replace(index) != Some(index) {
            self.slice.reset_estimate();
        }
        if handler.is_concurrent() {
            request.release();
        }

        let context = ServerContext::new(request.clone());
        let cx = &mut Context::from_waker(self.workers.next_waker().unwrap_or(cx.waker()));
        let running = handling::run_with_current_request(
            &request,
            #[inline(always)]
            || (handler.start)(context, payload, replier, &mut self.memory.handler, cx),
        );

        let is_waiting = running.is_some();
        if let Some(running) = running {
            self.hand_to_worker(index, request, running);
        } else {
            self.methods.services.overloads.record_immediate_return(handler.load.as_deref());
            self.memory.request.end(request);
        }
        self.slice.ran(now);
        is_waiting
    }

    /// Moves a pending handler to a worker task. `index` is its position in the method table.
    #[inline(never)]
    fn hand_to_worker(&mut self, index: usize, request: Arc<Active>, handler: Running) {
        let info = &request.info;
        self.session.handler_begins(info.call_type);
        let is_only_attempt = self.session.cancellations.insert(info.id, info.turn);

        // Measure each call only once, even if it has several attempts.
        let load = self.methods.table.as_ref().and_then(|methods| methods.handler(index).load.as_ref());
        let measurement = load
            .filter(|_| is_only_attempt)
            .map(|load| Measurement::begin(load, &self.methods.services.overloads, info.received));
        self.sweeper.record_waiting_handler(&request);

        let permit = self.session.peer.permit.as_ref();
        let charge = permit
            .and_then(|permit| permit.charge_memory(MemoryHolder::ByHandler, info.size + REQUEST_OVERHEAD));

        let drain_token = self.session.drain_token(info.turn);
        self.memory = self.workers.run(Job {
            handler,
            registration: Registration {
                request,
                measurement,
                charge,
                _drain_token: drain_token,
                has_returned: false,
            },
        });
    }
}
