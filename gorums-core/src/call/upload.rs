//! Uploads: a stream of requests, and one reply from each node.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{Stream, StreamExt};
use tokio::time::Instant;

use crate::call::choice::{Decided, Undecided};
use crate::call::description::Description;
use crate::call::feed::Feed;
use crate::call::feed::source::{Chunks, Step, encode_chunks};
use crate::call::flight::Kind;
use crate::call::future::{Lazy, QuorumFuture};
use crate::call::prepared::IfDown;
use crate::call::reader::Reader;
use crate::call::replies::Replies;
use crate::call::request::CallRequests;
use crate::call::rpc::RpcFuture;
use crate::call::schedule::Schedule;
use crate::call::start::Setup;
use crate::call::terminal::terminals;
use crate::error::{NodeError, QuorumError};
use crate::link::calls::entry::Mode;
use crate::link::calls::options::common_options;
use crate::link::ids::Target;
use crate::link::node::members::Targets;
use crate::method::UploadMethod;
use crate::quorum::function::{FunctionRule, QuorumFunction};
use crate::quorum::newest::Versioned;
use crate::quorum::tally::Quorum;
use crate::quorum::{FirstReply, NewestReply, QuorumRule};

/// An upload's requests: any [`Stream`] of `Req`, or of `Result<Req, E>`.
///
/// An error aborts the upload: handlers see an error instead of the end of the stream, and the call fails
/// with a `CANCELLED` status.
///
/// Every node gets every request. To give each node its own, use [`scatter`](crate::scatter).
pub trait RequestStream<Req>: Stream<Item: UploadItem<Req>> + Send + 'static {}

impl<Req, S: Stream<Item: UploadItem<Req>> + Send + 'static> RequestStream<Req> for S {}

/// An item of a [`RequestStream`].
pub trait UploadItem<Req> {
    /// Returns the request, or the error that aborts the upload.
    fn into_request(item: Self) -> Result<Req, Box<dyn Error + Send + Sync>>;

    // This trait has a blanket implementation, so an ordinary method name could clash with one of the user's
    // methods.
    #[doc(hidden)]
    fn __into_step(item: Self) -> Result<Step<Req>, Box<dyn Error + Send + Sync>>
    where
        Self: Sized,
    {
        Self::into_request(item).map(Step::Shared)
    }
}

impl<Req> UploadItem<Req> for Req {
    fn into_request(item: Self) -> Result<Req, Box<dyn Error + Send + Sync>> {
        Ok(item)
    }
}

impl<Req, E: Into<Box<dyn Error + Send + Sync>>> UploadItem<Req> for Result<Req, E> {
    fn into_request(item: Self) -> Result<Req, Box<dyn Error + Send + Sync>> {
        item.map_err(Into::into)
    }
}

/// A stream of requests to one node. Await it for the reply.
///
/// The stream is read as fast as the handler consumes its [`Requests`](crate::Requests). It is never retried
/// or resent.
///
/// # Cancel safety
///
/// Dropping the upload aborts it, unless it was sent in full.
#[must_use = "a call does nothing until it is awaited"]
pub struct Upload<Resp: 'static> {
    /// The call starts as an upload to a one-node configuration, and its reply is then read like an RPC's.
    call: Lazy<QuorumUpload<Resp>, RpcFuture<Resp>>,
}

impl<Resp> Upload<Resp> {
    pub(crate) fn new<Req>(
        targets: Targets,
        method: &'static UploadMethod<Req, Resp>,
        requests: impl RequestStream<Req>,
    ) -> Self {
        Self { call: Lazy::Described(QuorumUpload::new(targets, method, requests, Undecided)) }
    }

    fn configure_call(mut self, change: impl FnOnce(&mut Description<(), Resp>)) -> Self {
        if let Lazy::Described(upload) = &mut self.call {
            change(&mut upload.description);
        }
        self
    }

    common_options!();
}

impl<Resp> Unpin for Upload<Resp> {}

impl<Resp> Future for Upload<Resp> {
    type Output = Result<Resp, NodeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(self.call.get_or_start(|upload| RpcFuture::from_replies(upload.start()))).poll(cx)
    }
}

/// A stream of requests to all nodes in a configuration, each of which replies once.
///
/// A terminal such as [`majority`](Self::majority) starts the handlers. Requests are sent while you await it,
/// at the rate of the slowest node that is not [lagging](crate::NodeState::Lagging). They are never retried
/// or resent. After the quorum has replied, slower nodes still receive the chunks already read, up to the
/// [queue limit](crate::ConfigurationBuilder::queue_limit) or the size of a single upload, whichever is
/// larger.
#[must_use = "an upload starts at a terminal such as `majority()`, and sends its chunks only while it is awaited"]
pub struct QuorumUpload<Resp: 'static, Q = Undecided> {
    /// The call that opens the upload and receives its replies.
    description: Description<(), Resp>,
    chunks: Option<Chunks>,
    patience: Option<Duration>,
    quorum: Q,
}

impl<Resp, Q> QuorumUpload<Resp, Q> {
    pub(crate) fn new<Req>(
        targets: Targets,
        method: &'static UploadMethod<Req, Resp>,
        requests: impl RequestStream<Req>,
        quorum: Q,
    ) -> Self {
        let requests = requests.map(|item| UploadItem::<Req>::__into_step(item).map_err(Into::into));
        let description = Description::new(targets, &method.opening, ());
        Self { description, chunks: Some(encode_chunks(&method.request, requests)), patience: None, quorum }
    }

    fn configure_call(mut self, change: impl FnOnce(&mut Description<(), Resp>)) -> Self {
        change(&mut self.description);
        self
    }

    pub(crate) fn description(&self) -> &Description<(), Resp> {
        &self.description
    }

    common_options!();

    /// Sets the stall timeout: how long a quorum waits for a node that is 8 MiB and five chunks behind and
    /// has stopped reading. The upload then aborts on that node and continues on the others. If the node
    /// reads anything in that time, the upload slows down to match it.
    ///
    /// By default, a node that has kept up may stall, or run at less than half the others' rate, for 2 s.
    /// Once dropped, it must keep up with an upload to regain this allowance. If the stream has an exact
    /// [`size_hint`](Stream::size_hint), the upload stops waiting when it would otherwise miss its deadline.
    /// Other uploads are delayed by at most a third of their timeout, unless you set this option.
    ///
    /// With [`replies`](Self::replies), or a rule that [cannot identify](QuorumRule::would_decide) its
    /// quorums, a node is dropped only if you set this option. It is then dropped as soon as any other node
    /// has waited that long.
    pub fn patience(self, patience: Duration) -> Self {
        Self { patience: Some(patience), ..self }
    }

    terminals!(());

    /// Waits for successful replies from a majority, or from the configuration's quorum, and returns the
    /// newest.
    pub fn newest(self) -> QuorumFuture<(), Resp, NewestReply<Resp>>
    where
        Resp: Versioned,
        Q: Copy + Into<Option<Quorum>>,
    {
        let quorum = self.quorum.into().unwrap_or(Quorum::Majority);
        self.decide(NewestReply::new(quorum))
    }

    /// Waits until a quorum rule has decided. Use a rule from the [`quorum`](crate::quorum) module, or your
    /// own.
    pub fn decide<R: QuorumRule<Resp>>(self, rule: R) -> QuorumFuture<(), Resp, R> {
        self.replies().decide(rule)
    }

    /// Starts the upload and returns each node's reply or error. Requests are sent only while you await a
    /// reply.
    pub fn replies(mut self) -> Replies<Resp> {
        self.start()
    }

    /// Sends the opening requests. The chunks follow while the call is polled.
    fn start(&mut self) -> Replies<Resp> {
        let (setup, opening, decoder) = self.description.prepare();
        Replies { decoder, reader: start_upload(setup, &opening, self.chunks.take(), self.patience) }
    }

    fn wait_for_quorum(self, quorum: Quorum) -> QuorumFuture<(), Resp> {
        let order = self.description.reply_order();
        self.decide(FirstReply::new(quorum, order, Vec::new()))
    }
}

impl<Resp> QuorumUpload<Resp, Decided> {
    /// Waits for the quorum chosen on the configuration, and returns one reply along with the other
    /// nodes' replies. See [`QuorumFuture::with_stragglers`] for details, errors and cancel safety.
    pub async fn with_stragglers(self) -> Result<(Resp, Replies<Resp>), QuorumError> {
        self.into_future().with_stragglers().await
    }
}

impl<Resp> IntoFuture for QuorumUpload<Resp, Decided> {
    type Output = Result<Resp, QuorumError>;
    type IntoFuture = QuorumFuture<(), Resp>;

    fn into_future(self) -> Self::IntoFuture {
        let Decided(quorum) = self.quorum;
        self.wait_for_quorum(quorum)
    }
}

/// Opens an upload lane (a queue for the chunks) to each node, and sends the request that starts the node's
/// handler.
fn start_upload(
    setup: &mut Setup,
    opening: &CallRequests<'_>,
    chunks: Option<Chunks>,
    patience: Option<Duration>,
) -> Reader {
    let requests = setup.prepare_requests(setup.targets.has_local_node(), opening);
    let now = Instant::now();
    let mut call = setup.unregistered_call(Kind::Upload, opening, now);
    setup.register(&mut call.flight, Mode::Each, &|_| {});

    if let Some((id, chunks)) = call.flight.id().zip(chunks) {
        let deadline = call.flight.deadline();
        for target in Target::all(call.flight.node_count()) {
            let node = call.flight.node(target);
            node.channel().uploads().open(id, deadline, node.id(), node.counters().round_trip());
            requests.offer(&mut call.flight, target, IfDown::AsConfigured, now);
        }
        call.set_schedule(Schedule::Upload(Feed::new(chunks, patience, now)));
    } else {
        call.flight.set_recipients_of_refused(&|target| requests.has_request_for(target));
    }
    call
}

impl_debug! { Upload<Resp> }
impl_debug! { QuorumUpload<Resp, Q>, |call| description = call.description }
