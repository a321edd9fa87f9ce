//! Mocks for methods with a single reply.

use std::fmt::Debug;
use std::sync::Arc;

use futures_util::TryStreamExt;
use tokio::sync::oneshot;
use tonic::Status;

use crate::method::{Method, UploadMethod};
use crate::probe::show::{DebugRequests, Show};
use crate::server::handler::Methods;
use crate::server::handler::context::ServerContext;
use crate::server::handler::flow::Requests;
use crate::testing::mock::journal::Journal;
use crate::testing::mock::script::{Script, recorded};

/// A mock of an rpc or quorum call on one node. It returns scripted answers and records its requests.
///
/// - Answers from [`in_turn`](Self::in_turn) and [`hold`](Self::hold) come first: each applies to one
///   request, in the order given.
/// - All other requests get the last answer that was set with [`replies`](Self::replies),
///   [`answers`](Self::answers), [`fails`](Self::fails) or [`hangs`](Self::hangs).
/// - Without any of these, the answer is `UNIMPLEMENTED`.
///
/// A mock receives multiple arguments as a tuple, and an upload as a `Vec` of all its chunks. One-way and
/// streaming methods have their own mock types, [`MockOneWay`](crate::testing::MockOneWay) and
/// [`MockStream`](crate::testing::MockStream). Clones are handles to the same method.
///
/// ```
/// # #[gorums_macros::service(crate = "::gorums_core", mock(all()))]
/// # trait Storage {
/// #     #[quorumcall]
/// #     async fn read(&self, key: String) -> Result<u64, gorums::Status>;
/// # }
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::Status;
///
/// let nodes = StorageMock::nodes(1);
/// let configuration = nodes.configuration();
/// let read = &nodes[0].read;
/// read.replies(7).in_turn([Err(Status::aborted("not now"))]);
/// assert!(configuration.read("a".into()).all().await.is_err());
/// assert_eq!(configuration.read("b".into()).all().await?, 7);
///
/// let held = read.hold(); // the next request waits for the test
/// let call = configuration.read("c".into()).send();
/// held.release(Ok(9));
/// assert_eq!(call.all().await?, 9);
/// assert_eq!(read.requests(), ["a", "b", "c"]);
/// # Ok(()) }
/// ```
pub struct MockMethod<Req: 'static, Resp: 'static> {
    method: &'static dyn Mocked<Req, Resp>,
    script: Arc<Script<Req, Result<Resp, Status>>>,
}

impl<Req, Resp> MockMethod<Req, Resp>
where
    Req: Clone + Send + Sync + 'static,
    Resp: Send + Sync + 'static,
{
    /// Creates a mock with no answer set.
    pub fn new(method: &'static Method<Req, Resp>) -> Self
    where
        Req: Debug,
    {
        Self::with_printer(method, Show::<Req>::NEW.printer())
    }

    #[doc(hidden)]
    pub fn with_printer(method: &'static Method<Req, Resp>, print: DebugRequests<Req>) -> Self {
        Self { method, script: Script::new(method.name(), print) }
    }

    /// Calls the closure to answer each request.
    pub fn answers(&self, answers: impl FnMut(Req) -> Result<Resp, Status> + Send + 'static) -> &Self {
        self.script.answers(answers);
        self
    }

    /// Always sends this reply.
    pub fn replies(&self, reply: Resp) -> &Self
    where
        Resp: Clone,
    {
        self.answers(move |_| Ok(reply.clone()))
    }

    /// Always fails with this status. For a custom error type, pass `error.to_status()`.
    pub fn fails(&self, status: Status) -> &Self {
        self.answers(move |_| Err(status.clone()))
    }

    /// Never answers. Later requests do not wait for those that hang, and are answered if you set another
    /// answer.
    pub fn hangs(&self) -> &Self {
        self.script.hangs();
        self
    }

    /// Answers the next requests with these results, one each.
    pub fn in_turn(&self, answers: impl IntoIterator<Item = Result<Resp, Status>>) -> &Self {
        self.script.in_turn(answers);
        self
    }

    /// Holds back the reply to the next request until the test [releases](Held::release) it, so the test
    /// controls the reply order. Later requests do not wait for this one.
    pub fn hold(&self) -> Held<Req, Resp> {
        let (request, answer) = self.script.hold();
        Held { request, answer, name: self.script.name.clone(), journal: self.script.journal.clone() }
    }

    /// Handles a request on behalf of the mocked service.
    ///
    /// # Errors
    ///
    /// Returns the scripted error, `UNIMPLEMENTED` if no answer is set, or `CANCELLED` if the caller is gone
    /// or the test has dropped the [`Held`] request.
    pub async fn handle(&self, context: &ServerContext, request: Req) -> Result<Resp, Status> {
        tokio::select! {
            biased;
            answer = self.script.answer(context, request) => answer?,
            () = context.cancelled() => Err(Status::cancelled("the caller is no longer waiting")),
        }
    }

    /// Registers the method with a server.
    pub fn register(&self, methods: &mut Methods) {
        self.method.register(self, methods);
    }
}

/// An upload mock collects all requests into one `Vec`. It neither records nor answers an interrupted upload.
impl<Req: Clone + Send + Sync + 'static, Resp: Send + Sync + 'static> MockMethod<Vec<Req>, Resp> {
    #[doc(hidden)]
    pub fn of_upload(method: &'static UploadMethod<Req, Resp>, print: DebugRequests<Vec<Req>>) -> Self {
        Self { method, script: Script::new(method.name(), print) }
    }

    /// Reads the entire upload and [handles](Self::handle) it.
    pub async fn handle_upload(
        &self,
        context: &ServerContext,
        requests: Requests<Req>,
    ) -> Result<Resp, Status> {
        let requests = requests.into_stream().try_collect().await?;
        self.handle(context, requests).await
    }
}

/// A method descriptor that a [`MockMethod`] can mock.
trait Mocked<Req, Resp>: Sync + std::panic::RefUnwindSafe {
    fn register(&'static self, mock: &MockMethod<Req, Resp>, methods: &mut Methods);
}

impl<Req: Clone + Send + Sync + 'static, Resp: Send + Sync + 'static> Mocked<Req, Resp>
    for Method<Req, Resp>
{
    fn register(&'static self, mock: &MockMethod<Req, Resp>, methods: &mut Methods) {
        methods.two_way(self, &Arc::new(mock.clone()), |mock, context, request| async move {
            mock.handle(&context, request).await
        });
    }
}

impl<Req: Clone + Send + Sync + 'static, Resp: Send + Sync + 'static> Mocked<Vec<Req>, Resp>
    for UploadMethod<Req, Resp>
{
    fn register(&'static self, mock: &MockMethod<Vec<Req>, Resp>, methods: &mut Methods) {
        methods.upload(self, &Arc::new(mock.clone()), |mock, context, request| async move {
            mock.handle_upload(&context, request).await
        });
    }
}

/// A request that is held back until the test releases it. See [`MockMethod`] for an example.
///
/// If you drop it instead, the request fails with status `CANCELLED`.
#[must_use = "dropping it fails the request"]
pub struct Held<Req, Resp> {
    request: oneshot::Receiver<Req>,
    answer: oneshot::Sender<Result<Resp, Status>>,
    /// The method name and node id, for panic messages.
    name: String,
    journal: Journal,
}

impl<Req, Resp> Held<Req, Resp> {
    /// Answers the request. If it has not arrived yet, it gets this answer when it does.
    ///
    /// On a current-thread runtime, replies from different nodes arrive in the order they were released. A
    /// reply released before its request arrives may be delivered out of order.
    pub fn release(self, answer: Result<Resp, Status>) {
        // Sending fails only if the caller is gone, in which case the answer is not needed.
        let _ = self.answer.send(answer);
    }

    /// Resolves when the answer is no longer needed: the caller cancelled the call, or the node was stopped.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn given_up(&mut self) {
        self.answer.closed().await;
    }

    /// Waits for the request, and returns it. Call this only once.
    ///
    /// # Panics
    ///
    /// Panics if the node is gone, if this was called before, or if the request has not arrived within a
    /// minute. The panic message shows which requests arrived instead, and at which node.
    pub async fn request(&mut self) -> Req {
        let what = format!("the held request to {}", self.name);
        let request = self.journal.wait_for(&what, &mut self.request).await;
        request.unwrap_or_else(|_| panic!("the held request will never arrive"))
    }
}

recorded!(MockMethod<Req, Resp>);

impl_debug! { Held<Req, Resp> }
