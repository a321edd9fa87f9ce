//! Runs a server's interceptors around the calls to a hosted tonic service.
//!
//! The interceptors get a request with the call's method and metadata, but without a message. Its handler
//! calls the service, and returns when the response begins.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use foldhash::HashSet;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::context::{GrpcContext, call_id};
use super::{PlainCall, method_name, offered_methods, open_session, refusal};
use crate::link::channel::Channel;
use crate::link::handling::CurrentRequest;
use crate::method::CallType;
use crate::server::grpc::cutoff::deadline;
use crate::server::handler::active::{Active, Metadata, RequestInfo, RequestSlot};
use crate::server::handler::interceptor::chain::intercept_opaque;
use crate::server::refusal::needs_proof;
use crate::server::serving::Serving;
use crate::server::session::Peer;
use crate::util::sync::Mutex;
use crate::wire;

/// The number of method names that callers can add before the interceptors have admitted them. This is more
/// than any real service has.
const MAX_UNCHECKED_NAMES: usize = 1 << 10;
/// Together, these limit the memory for a service's method names to 4 MiB.
const MAX_NAMES: usize = 16 << 10;
const MAX_NAME_BYTES: usize = 256;
/// Stands in for the name of a method while interceptors decide whether its caller may add that name.
const UNKNOWN_METHOD: &str = "unknown.Unknown";

/// A type-erased tonic service. Calling it waits until the service is ready, and then starts the call.
pub(in crate::server) type Hosted =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// A hosted service whose calls go through the server's interceptors.
pub(in crate::server) struct InterceptedService {
    service: Hosted,
    /// The methods that have been called. Interceptors get `'static` names, but a tonic service does not list
    /// its methods, so each name is leaked on first use. Callers can invent names, so the set is bounded.
    names: Mutex<HashSet<&'static str>>,
    channel: OnceLock<Arc<Channel>>,
}

impl InterceptedService {
    pub(in crate::server::grpc) fn new(service: Hosted) -> Self {
        Self { service, names: Mutex::default(), channel: OnceLock::new() }
    }

    /// Runs a call until its response begins.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the interceptors and the service's handler.
    pub(in crate::server::grpc) async fn answer(
        &self,
        server: &Serving,
        call: PlainCall<'_>,
    ) -> Result<Response<Body>, Status> {
        let methods = offered_methods(server).await?;
        let interceptors = &methods.hosted_interceptors;
        if interceptors.is_empty() {
            return Ok(self.call_service(call).await);
        }

        let path = call.head.uri.path();
        let no_method = || Status::unimplemented(format!("this server has no method {path}"));
        let name = method_name(path).filter(|name| name.len() <= MAX_NAME_BYTES).ok_or_else(no_method)?;
        let name = str::from_utf8(&name).map_err(|_| no_method())?;

        let method = if let Some(method) = self.intern(name, MAX_UNCHECKED_NAMES) {
            method
        } else {
            // Somebody has invented names. Callers that the interceptors reject must not lock out the others.
            let (request, context) = self.open_request(server, &call, UNKNOWN_METHOD);
            if let Err(status) = intercept_opaque(interceptors, request, |_| Box::pin(async { Ok(()) })).await
            {
                return Ok(rejection(status, &context));
            }
            let exhausted = || Status::resource_exhausted("clients have called too many unknown methods");
            self.intern(name, MAX_NAMES).ok_or_else(exhausted)?
        };

        let (request, context) = self.open_request(server, &call, method);
        let cancel_on_drop = request.cancellation().drop_guard();
        let (sender, mut receiver) = oneshot::channel();
        let intercepted = intercept_opaque(interceptors, request, self.handler(call, sender)).await;
        cancel_on_drop.disarm();

        let response = receiver.try_recv().ok();
        let response = match intercepted {
            Ok(()) => response.filter(|response| error_in(response).is_none()).ok_or_else(|| {
                Status::internal(format!("an interceptor accepted {method} without running it"))
            }),
            // Prefer the service's own response, because encoding its status again could truncate it.
            Err(status) => response.filter(|response| has_error(response, &status)).ok_or(status),
        };
        Ok(match response {
            Ok(response) => with_metadata(response, &context),
            Err(status) => rejection(status, &context),
        })
    }

    fn call_service(&self, call: PlainCall<'_>) -> BoxFuture<'static, Response<Body>> {
        (self.service)(call.into_request())
    }

    /// Returns the `'static` copy of a name, or `None` if the name is new and there are `limit` names.
    fn intern(&self, name: &str, limit: usize) -> Option<&'static str> {
        let mut names = self.names.lock();
        if !names.contains(name) && names.len() < limit {
            names.insert(name.to_owned().leak());
        }
        names.get(name).copied()
    }

    /// Creates the request that the interceptors see.
    fn open_request(
        &self,
        server: &Serving,
        call: &PlainCall<'_>,
        method: &'static str,
    ) -> (Arc<Active>, Arc<GrpcContext>) {
        let PlainCall { head, origin, client, arrived, .. } = call;
        let context = GrpcContext::new(&head.headers, client.permit.clone(), server.options.like_tonic());
        let context = Arc::new(context);

        let peer = Peer {
            address: origin.address,
            metadata: MetadataMap::from_headers(head.headers.clone()),
            certificates: client.certificates.clone(),
            needs_proof: needs_proof(server, origin),
            permit: Some(client.permit.clone()),
            grpc: Some(context.clone()),
            ..Peer::default()
        };
        let session = open_session(server, &self.channel, peer, &context);

        let info = RequestInfo {
            id: call_id(),
            turn: 0,
            method,
            call_type: CallType::Rpc,
            received: *arrived,
            deadline: deadline(&head.headers, *arrived).ok().flatten(),
            metadata: Metadata::OfConnection,
            size: 0,
        };
        (RequestSlot::default().start(&session, info), context)
    }

    /// Returns the end of the interceptor chain. It calls the service with the metadata that the interceptors
    /// have passed on, and sends its response to `responses`.
    fn handler(
        &self,
        call: PlainCall<'_>,
        responses: oneshot::Sender<Response<Body>>,
    ) -> impl FnOnce(MetadataMap) -> BoxFuture<'static, Result<(), Status>> + Send + use<> {
        let service = self.service.clone();
        let mut request = call.into_request();

        move |metadata| {
            // A request's metadata does not include its timeout.
            let mut original = mem::replace(request.headers_mut(), metadata.into_headers());
            if let Some(timeout) = original.remove(wire::TIMEOUT) {
                request.headers_mut().insert(wire::TIMEOUT, timeout);
            }

            Box::pin(async move {
                let response = service(request).await;
                let error = error_in(&response);

                // Sending fails only if the call has been dropped.
                let _ = responses.send(response);
                error.map_or(Ok(()), Err)
            })
        }
    }
}

/// Returns the status of a response that has failed without a body.
fn error_in(response: &Response<Body>) -> Option<Status> {
    Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok)
}

fn has_error(response: &Response<Body>, status: &Status) -> bool {
    error_in(response).is_some_and(|own| {
        (own.code(), own.message(), own.details()) == (status.code(), status.message(), status.details())
            && own.metadata().as_ref() == status.metadata().as_ref()
    })
}

/// Builds the response for an interceptor's error. The trailers share the size limit of its status.
fn rejection(mut status: Status, context: &GrpcContext) -> Response<Body> {
    status.metadata_mut().as_mut().extend(context.take_trailers());
    with_metadata(refusal(status), context)
}

/// Adds the headers and trailers that interceptors have set through the call's context.
fn with_metadata(mut response: Response<Body>, context: &GrpcContext) -> Response<Body> {
    response.headers_mut().extend(context.take_headers());

    let trailers = context.take_trailers();
    if trailers.is_empty() {
        response
    } else if response.headers().contains_key(Status::GRPC_STATUS) {
        // In a trailers-only response, the headers are the trailers.
        response.headers_mut().extend(trailers);
        response
    } else {
        response.map(|body| Body::new(WithTrailers { body, trailers }))
    }
}

struct WithTrailers {
    body: Body,
    trailers: HeaderMap,
}

impl http_body::Body for WithTrailers {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let trailers = match &mut next {
            Some(Ok(frame)) => frame.trailers_mut(),
            Some(Err(status)) => Some(status.metadata_mut().as_mut()),
            None => None,
        };
        if let Some(trailers) = trailers {
            trailers.extend(mem::take(&mut self.trailers));
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
