//! Builds services from closures.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use gorums_core::{Method, Methods, ServerContext, Service, Status};

/// The service returned by [`service_fn`] and [`answering`]. Clones share the closure's captured state.
#[derive(Clone)]
pub struct ServiceFn(Arc<dyn Fn(&mut Methods) + Send + Sync>);

impl Service for ServiceFn {
    const NAME: &'static str = "test.Test";

    fn register(self, methods: &mut Methods) {
        self.0(methods);
    }
}

/// Creates a service from a closure that registers its handlers.
pub fn service_fn(register: impl Fn(&mut Methods) + Send + Sync + 'static) -> ServiceFn {
    ServiceFn(Arc::new(register))
}

/// Creates a service with a single two-way method, whose handler receives `state` as its first argument.
pub fn answering<S, Req, Resp, Fut>(
    method: &'static Method<Req, Resp>,
    state: S,
    handler: impl Fn(Arc<S>, ServerContext, Req) -> Fut + Send + Sync + 'static,
) -> ServiceFn
where
    S: Send + Sync + 'static,
    Req: Send + 'static,
    Resp: Send + 'static,
    Fut: Future<Output = Result<Resp, Status>> + Send + 'static,
{
    let state = Arc::new(state);
    answering_boxed(method, Box::new(move |ctx, request| Box::pin(handler(state.clone(), ctx, request))))
}

/// Boxed so that the code that registers and runs a handler is compiled once per pair of message types.
type BoxedHandler<Req, Resp> =
    Box<dyn Fn(ServerContext, Req) -> BoxFuture<'static, Result<Resp, Status>> + Send + Sync>;

fn answering_boxed<Req: Send + 'static, Resp: Send + 'static>(
    method: &'static Method<Req, Resp>,
    handler: BoxedHandler<Req, Resp>,
) -> ServiceFn {
    let handler = Arc::new(handler);
    service_fn(move |methods| {
        methods.two_way(method, &handler, |handler, ctx, request| handler(ctx, request));
    })
}
