//! A server's method table, and the layers that wrap its handlers.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use pin_project_lite::pin_project;
use tonic::Status;

use crate::codec::Format;
use crate::error::ServerError;
use crate::method::{Exchange, Method, MethodInfo, UploadMethod};
use crate::server::handler::abandon::DropPolicy;
use crate::server::handler::any_method::AnyMethod;
use crate::server::handler::context::ServerContext;
use crate::server::handler::flow::{Requests, ending_flow};
use crate::server::handler::interceptor::Interceptor;
use crate::server::handler::interceptor::chain::AnyInterceptor;
use crate::server::handler::limit::{charging_decompression, limited};
use crate::server::handler::parallel::detach_if_parallel;
use crate::server::handler::replier::Replier;
use crate::server::handler::stream_end::Streaming;
use crate::server::handler::updates::Updates;
use crate::server::handler::{Handler, Start};
use crate::server::overload::load::{LatencyTargets, MethodLoad};
use crate::server::peers::registry::Registry;

/// The shortest latency target, which is the resolution of the timer that paces load reports.
const MIN_LATENCY_TARGET: Duration = Duration::from_millis(1);

/// A service that a [`Server`](crate::Server) can offer. Generated code implements it.
pub trait Service: Sized {
    /// The full name, such as `storage.Storage`.
    const NAME: &'static str;

    /// Registers the service's methods.
    fn register(self, methods: &mut Methods);
}

/// The methods a process offers, keyed by full name, and their interceptors.
///
/// You need this type only to pass several services, or services with interceptors, to a configuration, for
/// example to [`serve_callbacks`](crate::ConfigurationBuilder::serve_callbacks). A single service converts to
/// it automatically.
///
/// ```
/// # use gorums::Service;
/// # struct Events;
/// # impl Service for Events { const NAME: &'static str = "Events"; fn register(self, _: &mut Methods) {} }
/// # struct Admin;
/// # impl Service for Admin { const NAME: &'static str = "Admin"; fn register(self, _: &mut Methods) {} }
/// use gorums::{Configuration, Methods, TraceHandlers};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// let services = Methods::new().interceptor(TraceHandlers::new()).add_service(Events).add_service(Admin);
/// let nodes = Configuration::builder().nodes(["10.0.0.1:8080"]).serve_callbacks(services).connect_lazy()?;
/// # Ok(()) }
/// ```
#[derive(Default)]
pub struct Methods {
    pub(crate) table: Vec<Handler>,
    /// Each method's index in `table`.
    pub(crate) places: foldhash::HashMap<&'static str, usize>,
    pub(crate) interceptors: Vec<Arc<dyn AnyInterceptor>>,
    /// The interceptors that also apply to hosted tonic services.
    pub(crate) hosted_interceptors: Vec<Arc<dyn AnyInterceptor>>,
    /// The maximum number of concurrent handlers, by method name.
    pub(crate) limits: BTreeMap<String, usize>,
    pub(crate) latency_targets: LatencyTargets,
    pub(crate) drops_abandoned_handlers: bool,
    /// Like `drops_abandoned_handlers`, but only for plain gRPC calls.
    pub(crate) drops_abandoned_grpc_handlers: bool,
    /// Callbacks that run when a server starts offering these methods.
    pub(crate) on_offer: Vec<OnOffer>,
}

type OnOffer = Box<dyn FnOnce(&Arc<Registry>) + Send + Sync>;

impl Methods {
    /// Creates an empty set of methods.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service.
    ///
    /// # Panics
    ///
    /// Panics if one of its methods has the same full name as a method that was added before.
    #[must_use]
    pub fn add_service(mut self, service: impl Service) -> Self {
        service.register(&mut self);
        self
    }

    /// Adds an interceptor around the handlers of all services, including those added later. The
    /// first interceptor added is the outermost.
    #[must_use]
    pub fn interceptor(mut self, interceptor: impl Interceptor) -> Self {
        let interceptor: Arc<dyn AnyInterceptor> = Arc::new(interceptor);
        if !is_metrics(&*interceptor) {
            self.hosted_interceptors.push(interceptor.clone());
        }
        self.interceptors.push(interceptor);
        self
    }

    /// Limits how many handlers of a method run concurrently. See
    /// [`ServerBuilder::max_concurrent_handlers`](crate::ServerBuilder::max_concurrent_handlers).
    #[must_use]
    pub fn max_concurrent_handlers(mut self, method: impl Into<String>, handlers: usize) -> Self {
        self.limits.insert(method.into(), handlers);
        self
    }

    /// Sets how long a request for a method should take under overload. See
    /// [`ServerBuilder::latency_target`](crate::ServerBuilder::latency_target).
    #[must_use]
    pub fn latency_target(mut self, method: impl Into<String>, target: Duration) -> Self {
        self.latency_targets.insert(method.into(), target.max(MIN_LATENCY_TARGET));
        self
    }

    /// Sets whether a handler is dropped when its caller stops waiting. See
    /// [`ServerBuilder::drop_abandoned_handlers`](crate::ServerBuilder::drop_abandoned_handlers).
    #[must_use]
    pub fn drop_abandoned_handlers(mut self, enabled: bool) -> Self {
        self.drops_abandoned_handlers = enabled;
        self
    }

    pub(crate) fn on_offer(&mut self, start: impl FnOnce(&Arc<Registry>) + Send + Sync + 'static) {
        self.on_offer.push(Box::new(start));
    }

    /// Adds an interceptor that applies only to gorums services.
    pub(crate) fn add_interceptor(&mut self, interceptor: impl Interceptor) {
        self.interceptors.push(Arc::new(interceptor));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Handler> {
        self.find(name).map(|index| self.handler(index))
    }

    /// Whether any method belongs to the named service.
    #[cfg(feature = "health")]
    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.places.keys().any(|method| method.rsplit_once('.').is_some_and(|(service, _)| service == name))
    }

    /// Returns a method's index in the table.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.places.get(name).copied()
    }

    pub(crate) fn handler(&self, index: usize) -> &Handler {
        &self.table[index]
    }

    /// Checks that each per-method setting names a method to which it can apply.
    pub(crate) fn check_settings(&self) -> Result<(), ServerError> {
        let check = |setting, method: &String, applies: fn(&Handler) -> bool| {
            if self.get(method).is_some_and(applies) {
                return Ok(());
            }
            let candidates = self.table.iter().filter(|handler| applies(handler) && !handler.is_internal());
            let candidates = candidates.map(Handler::name).collect();
            Err(ServerError::UnknownMethod { setting, method: method.clone(), candidates })
        };

        self.limits.keys().try_for_each(|method| check("max_concurrent_handlers", method, |_| true))?;
        self.latency_targets
            .keys()
            .try_for_each(|method| check("latency_target", method, |handler| handler.load.is_some()))
    }

    /// Wraps every handler in its layers. From the inside out, these are the drop policy, the concurrency
    /// limit, the interceptors and parallel dispatch. Layers that are not configured add no overhead.
    ///
    /// Panics if the [settings](Self::check_settings) are invalid. Callers that can return an error check
    /// first.
    pub(crate) fn finish(mut self) -> Arc<Self> {
        if let Err(error) = self.check_settings() {
            panic!("{error}");
        }

        let drops_all = self.drops_abandoned_handlers;
        let drops_any = drops_all || self.drops_abandoned_grpc_handlers;
        let is_only_for_grpc = !drops_all;
        let drop_policy = |handler: &Handler| DropPolicy::of(handler, is_only_for_grpc).filter(|_| drops_any);
        wrap_all(&mut self.table, &mut |handler| match drop_policy(&handler) {
            Some(policy) => policy.wrap_handler(handler),
            None => handler,
        });

        wrap_all(&mut self.table, &mut |handler| match self.limits.remove(handler.name()) {
            Some(limit) => limited(handler, limit),
            None => handler,
        });

        // If metrics are the only interceptor, measure the handlers directly instead of building a chain.
        #[cfg(feature = "metrics-0-25")]
        if let [only] = &*self.interceptors
            && let Some(measure) = (&**only as &dyn std::any::Any).downcast_ref::<crate::MeasureHandlers>()
        {
            wrap_all(&mut self.table, &mut |handler| detach_if_parallel(measure.around(handler)));
            return Arc::new(self);
        }

        let interceptors = std::mem::take(&mut self.interceptors);
        wrap_all(&mut self.table, &mut |handler| {
            let mut chain = interceptors.clone();
            if let Some(policy) = drop_policy(&handler) {
                for interceptor in &mut chain {
                    *interceptor = policy.wrap_interceptor(interceptor.clone());
                }
            }
            detach_if_parallel(match &*chain {
                [outermost, inner @ ..] => outermost.clone().wrap(inner, handler),
                [] => handler,
            })
        });

        Arc::new(self)
    }

    /// Adds a method that sends one reply to each request.
    pub fn two_way<S, Req, Resp, F, Fut>(
        &mut self,
        method: &'static Method<Req, Resp>,
        service: &Arc<S>,
        handle: F,
    ) where
        S: Send + Sync + 'static,
        Req: Send + 'static,
        Resp: Send + 'static,
        F: Fn(Arc<S>, ServerContext, Req) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<Resp, Status>> + Send + 'static,
    {
        let handle = move |service, context, request, _: &Replier| handle(service, context, request);
        self.insert(method, start(method, service, handle, reply_once));
    }

    /// Adds a method that takes a stream of requests, and sends one reply.
    pub fn upload<S, Req, Resp, F, Fut>(
        &mut self,
        method: &'static UploadMethod<Req, Resp>,
        service: &Arc<S>,
        handle: F,
    ) where
        S: Send + Sync + 'static,
        Resp: Send + 'static,
        F: Fn(Arc<S>, ServerContext, Requests<Req>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Resp, Status>> + Send + 'static,
    {
        let handle = move |service, context, (), replier: &Replier| {
            let requests = Requests::new(&method.request, &replier.request);
            ending_flow(&replier.request, handle(service, context, requests))
        };
        self.insert(&method.opening, start(&method.opening, service, handle, reply_once));
    }

    /// Adds a method that sends no replies.
    pub fn one_way<S, Req, F, Fut>(&mut self, method: &'static Method<Req, ()>, service: &Arc<S>, handle: F)
    where
        S: Send + Sync + 'static,
        Req: Send + 'static,
        F: Fn(Arc<S>, ServerContext, Req) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let handle = move |service, context, request, _: &Replier| handle(service, context, request);
        self.insert(method, start(method, service, handle, |_, _, ()| ()));
    }

    /// Adds a method that sends any number of replies to each request.
    pub fn streaming<S, Req, Resp, F, Fut>(
        &mut self,
        method: &'static Method<Req, Resp>,
        service: &Arc<S>,
        handle: F,
    ) where
        S: Send + Sync + 'static,
        Req: Send + 'static,
        Resp: Send + 'static,
        F: Fn(Arc<S>, ServerContext, Req, Updates<Resp>) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let handle = move |service, context, request, replier: &Replier| {
            let updates = Updates::new(&method.response, replier);
            let handler = {
                let _scope = replier.request.stream.enter_handler();
                handle(service, context, request, updates)
            };
            ending_flow(&replier.request, Streaming::new(&replier.request, handler))
        };
        let answer = |replier: &Replier, _, result: Result<(), Status>| match result {
            Ok(()) => replier.end(),
            Err(status) => replier.fail(status),
        };
        self.insert(method, start(method, service, handle, answer));
    }

    /// Adds a service whose requests must pass `check`. A request that fails is rejected with that error, and
    /// its handler does not run.
    pub(crate) fn add_checked(
        &mut self,
        service: impl Service,
        check: fn(&ServerContext) -> Result<(), Status>,
    ) {
        let Self { table, interceptors, hosted_interceptors, on_offer, .. } = Self::from(service);
        self.interceptors.extend(interceptors);
        self.hosted_interceptors.extend(hosted_interceptors);
        self.on_offer.extend(on_offer);

        for handler in table {
            self.put(handler.wrap(|start| {
                Box::new(move |context, payload, replier, memory, cx| match check(&context) {
                    Ok(()) => start(context, payload, replier, memory, cx),
                    Err(status) => {
                        replier.refuse_always(&status);
                        None
                    }
                })
            }));
        }
    }

    fn insert<Req, Resp>(&mut self, method: &'static Method<Req, Resp>, start: Start) {
        #[cfg(feature = "testing")]
        method.register_printers(None, None);
        let is_protobuf = method.request.is_protobuf && method.response.is_protobuf;
        let start = charging_decompression(start, method.request.decompressed_len);
        self.insert_untyped(method, method.facts, is_protobuf, start);
    }

    fn insert_untyped(
        &mut self,
        method: &'static dyn AnyMethod,
        facts: MethodInfo,
        is_protobuf: bool,
        start: Start,
    ) {
        let is_measured = facts.call_type.exchange() == Exchange::Unary;
        let load = is_measured.then(|| MethodLoad::new(facts.name));
        self.put(Handler { method, facts, is_protobuf, load, limit: None, start });
    }

    fn put(&mut self, handler: Handler) {
        let name = handler.name();
        assert!(
            self.places.insert(name, self.table.len()).is_none(),
            "the method {name} was added twice: add each service only once, and give services with the same \
             name different packages"
        );
        self.table.push(handler);
    }
}

impl<S: Service> From<S> for Methods {
    fn from(service: S) -> Self {
        Self::new().add_service(service)
    }
}

impl fmt::Debug for Methods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.places.keys()).finish()
    }
}

/// Whether this interceptor records metrics. Callers can invent the method names of a tonic service, so those
/// must not become metric labels.
#[cfg_attr(not(feature = "metrics-0-25"), expect(unused_variables, reason = "there is no such interceptor"))]
fn is_metrics(interceptor: &dyn AnyInterceptor) -> bool {
    #[cfg(feature = "metrics-0-25")]
    return (interceptor as &dyn std::any::Any).is::<crate::MeasureHandlers>();
    #[cfg(not(feature = "metrics-0-25"))]
    false
}

/// Wraps every handler in a layer.
fn wrap_all(table: &mut Vec<Handler>, wrap: &mut dyn FnMut(Handler) -> Handler) {
    for handler in std::mem::take(table) {
        table.push(wrap(handler));
    }
}

#[inline]
fn reply_once<Resp>(replier: &Replier, codec: &'static Format<Resp>, result: Result<Resp, Status>) {
    match result {
        Ok(response) => replier.reply(codec, response),
        Err(status) => replier.fail(status),
    }
}

/// Builds a [`Start`] function that decodes the request, runs the handler, and passes its output to `answer`.
fn start<S, Req, Resp, F, Fut>(
    method: &'static Method<Req, Resp>,
    service: &Arc<S>,
    handle: F,
    answer: impl Fn(&Replier, &'static Format<Resp>, Fut::Output) + Copy + Send + Sync + 'static,
) -> Start
where
    S: Send + Sync + 'static,
    Req: Send + 'static,
    Resp: 'static,
    F: Fn(Arc<S>, ServerContext, Req, &Replier) -> Fut + Send + Sync + 'static,
    Fut: Future + Send + 'static,
{
    let service = service.clone();
    Box::new(move |context, payload, replier, memory, cx| {
        let handling = catch_unwind(AssertUnwindSafe(|| {
            let request = (method.request.open)(payload)?;
            Ok(handle(service.clone(), context, request, &replier))
        }));

        match handling {
            Ok(Ok(handler)) => {
                let answer = move |replier: &Replier, output| answer(replier, &method.response, output);
                return memory.start(Handling::Running { handler, replier, answer }, cx);
            }
            Ok(Err(error)) => replier.refuse_undecodable(&error),
            Err(panic) => replier.panicked(&*panic),
        }
        None
    })
}

pin_project! {
    /// A running handler, and the function that sends its reply.
    #[project = HandlingProjection]
    enum Handling<Fut, Answer> {
        Running {
            #[pin]
            handler: Fut,
            replier: Replier,
            answer: Answer,
        },
        /// The handler has finished, and has released its turn and its request's memory.
        Done,
    }
}

impl<Fut: Future, Answer: Fn(&Replier, Fut::Output)> Future for Handling<Fut, Answer> {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let HandlingProjection::Running { handler, replier, answer } = self.as_mut().project() else {
            return Poll::Ready(());
        };

        let poll = || handler.poll(cx).map(|output| answer(replier, output));
        let polled = catch_unwind(AssertUnwindSafe(poll));
        match polled {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(())) => {}
            Err(panic) => replier.panicked(&*panic),
        }

        self.set(Self::Done);
        Poll::Ready(())
    }
}
