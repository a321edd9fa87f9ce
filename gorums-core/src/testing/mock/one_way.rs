//! Mocks for one-way methods.

use std::fmt::Debug;
use std::sync::Arc;

use crate::method::Method;
use crate::probe::show::{DebugRequests, Show};
use crate::server::handler::Methods;
use crate::server::handler::context::ServerContext;
use crate::testing::mock::script::{Script, recorded};

/// A mock of a unicast or multicast on one node. It records its requests, and can run a closure for each.
///
/// Clones are handles to the same method.
///
/// ```
/// # #[gorums_macros::service(crate = "::gorums_core", mock(all()))]
/// # trait Storage {
/// #     #[multicast]
/// #     async fn forget(&self, key: String);
/// # }
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let nodes = StorageMock::nodes(3);
/// nodes.configuration().forget("key".into()).all().await?;
/// nodes[2].forget.received(1).await; // the caller gets no reply, so ask the mock
/// assert_eq!(nodes[2].forget.requests(), ["key"]);
/// # Ok(()) }
/// ```
pub struct MockOneWay<Req: 'static> {
    method: &'static Method<Req, ()>,
    script: Arc<Script<Req, ()>>,
}

impl<Req: Clone + Send + Sync + 'static> MockOneWay<Req> {
    /// Creates a mock that only records its requests.
    pub fn new(method: &'static Method<Req, ()>) -> Self
    where
        Req: Debug,
    {
        Self::with_printer(method, Show::<Req>::NEW.printer())
    }

    #[doc(hidden)]
    pub fn with_printer(method: &'static Method<Req, ()>, print: DebugRequests<Req>) -> Self {
        Self { method, script: Script::new(method.name(), print) }
    }

    /// Runs a closure for each request.
    pub fn does(&self, does: impl FnMut(Req) + Send + 'static) -> &Self {
        self.script.answers(does);
        self
    }

    /// Handles a request on behalf of the mocked service.
    pub async fn handle(&self, context: &ServerContext, request: Req) {
        // A one-way method does not need an answer closure, so ignore the error that reports a missing one.
        let _ = self.script.answer(context, request).await;
    }

    /// Registers the method with a server.
    pub fn register(&self, methods: &mut Methods) {
        methods.one_way(self.method, &Arc::new(self.clone()), |mock, context, request| async move {
            mock.handle(&context, request).await;
        });
    }
}

recorded!(MockOneWay<Req>);
