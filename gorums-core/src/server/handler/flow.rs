//! The handler's side of [flow control](crate::link::flow): waiting for reply credit, or for an upload's
//! requests.

use std::collections::VecDeque;
use std::mem;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, try_unfold};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout_at};
use tonic::{Code, Status};

use crate::codec::payload::Payload;
use crate::codec::{Format, MessageError};
use crate::id::MessageId;
use crate::link::flow::Credit;
use crate::link::flow::handlers::{Flow, UPLOAD_WINDOW, cancelled};
use crate::server::handler::active::Active;
use crate::wire::signal::Signal;

/// How long a handler may wait for credit during shutdown.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(1);

/// An upload's requests, in the order they were sent.
///
/// ```
/// use gorums::{Requests, Status};
///
/// async fn measure(mut chunks: Requests<Vec<u8>>) -> Result<u64, Status> {
///     let mut size = 0;
///     while let Some(chunk) = chunks.message().await? {
///         size += chunk.len() as u64;
///     }
///     Ok(size) // only a complete upload gets here
/// }
/// ```
///
/// The caller sends only as fast as you read. Drop this, or return, to reply without reading the rest.
pub struct Requests<Req: 'static> {
    codec: &'static Format<Req>,
    upload: Upload,
}

impl<Req> Requests<Req> {
    pub(crate) fn new(codec: &'static Format<Req>, request: &Arc<Active>) -> Self {
        Self { codec, upload: Upload::open(request) }
    }

    /// Waits for the next request. `None` means that the upload is complete. The first call
    /// [releases](crate::ServerContext::release) the turn, so that an upload does not delay other calls.
    ///
    /// # Errors
    ///
    /// If the upload fails, every subsequent call returns the same error: `CANCELLED` if the caller gave up
    /// or disconnected, `DEADLINE_EXCEEDED`, or `DATA_LOSS` if a request was too large or could not be
    /// decoded. The call then fails, even if the handler returns `Ok`. A plain gRPC call uses the standard
    /// gRPC codes instead of `DATA_LOSS`.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again; no request is lost.
    pub async fn message(&mut self) -> Result<Option<Req>, Status> {
        let Some(request) = self.upload.next().await? else { return Ok(None) };
        (self.codec.open)(Payload::Encoded(request))
            .map(Some)
            .map_err(|error| self.upload.fail_to_decode(&error))
    }

    /// Converts this into a stream. If the upload fails, the last item is the error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Req, Status>> {
        try_unfold(self, |mut requests| async {
            Ok(requests.message().await?.map(|request| (request, requests)))
        })
    }
}

impl_debug! { Requests<Req>, |requests| method = requests.upload.handle.request.info.method }

/// The encoded requests of an upload.
struct Upload {
    handle: FlowHandle,
    /// Unread chunks that have been taken from the flow. Reading them takes no lock.
    batch: VecDeque<Bytes>,
    /// The credit that the batch uses, until all of it has been read.
    batch_cost: usize,
    /// The request body, if this is a plain gRPC call.
    #[cfg(feature = "grpc")]
    body: Option<sync_wrapper::SyncWrapper<crate::server::session::PlainUpload>>,
}

impl Upload {
    fn open(request: &Arc<Active>) -> Self {
        let is_upload = true;
        let handle = FlowHandle::open(request, is_upload);
        handle.signal(&Signal::DataCredit(UPLOAD_WINDOW as u64));

        Self {
            handle,
            batch: VecDeque::new(),
            batch_cost: 0,
            #[cfg(feature = "grpc")]
            body: request.session.peer.grpc.clone().and_then(|grpc| Some(grpc.take_upload()?.into())),
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.batch.is_empty() {
            self.handle.request.release();
        }
        consume_budget().await;

        if !self.handle.flow.has_failed()
            && let Some(chunk) = self.batch.pop_front()
        {
            return Ok(Some(chunk));
        }
        self.batch.clear();

        if let Some(end) = self.handle.flow.state.lock().final_read_result.clone() {
            return end.map(|()| None);
        }

        let next = self.receive().await;
        if !matches!(next, Ok(Some(_))) {
            let result = next.as_ref().map(drop).map_err(Status::clone);
            self.handle.flow.state.lock().final_read_result = Some(result);
        }
        next
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        let FlowHandle { request, flow } = &self.handle;
        #[cfg(feature = "grpc")]
        if let Some(body) = &mut self.body {
            // Access the wrapped stream only while polling. Holding a reference to it would make this future
            // `!Sync`.
            let reading =
                std::future::poll_fn(|cx| body.get_mut().as_mut().poll_next(cx).map(Option::transpose));
            // Boxed, so that this path does not enlarge the futures of other upload handlers.
            return Box::pin(self.handle.unless_broken(reading)).await;
        }

        loop {
            let uploads = request.session.outbox.flows().upload_count();
            let (next, credit, end) = {
                let mut state = flow.state.lock();
                state.upload_window.record_read(mem::take(&mut self.batch_cost));
                let (next, batch_cost) = state.take_chunks(&mut self.batch);
                self.batch_cost = batch_cost;
                (next, state.upload_window.take_due_credit(uploads), state.input_end.clone())
            };

            if let (Some(credit), None) = (credit, &end) {
                self.handle.signal(&Signal::DataCredit(credit));
            }

            match (next, end) {
                (Some(next), None | Some(Ok(()))) => return Ok(Some(next)),
                (_, Some(end)) => return end.map(|()| None),
                (None, None) => self.handle.changed().await?,
            }
        }
    }

    /// Fails the upload because a request cannot be decoded.
    #[cold]
    fn fail_to_decode(&mut self, error: &MessageError) -> Status {
        self.batch.clear();

        let method = self.handle.request.info.method;
        let code = if self.handle.request.session.is_plain_grpc() { Code::Internal } else { Code::DataLoss };
        let status = Status::new(code, format!("could not decode a request of {method}: {error}"));
        self.handle.flow.state.lock().final_read_result = Some(Err(status.clone()));
        status
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !matches!(self.handle.flow.state.lock().input_end, Some(Ok(()))) {
            self.handle.signal(&Signal::DataStop);
        }
    }
}

/// One handler's flow control state. Dropping it removes the flow from its stream.
pub(crate) struct FlowHandle {
    request: Arc<Active>,
    flow: Arc<Flow>,
}

impl FlowHandle {
    /// Opens the flow for a reply stream, or returns `None` if the caller does not use flow control.
    pub(crate) fn of_replies(request: &Arc<Active>) -> Option<Self> {
        let is_upload = false;
        request.session.outbox.supports_credit().then(|| Self::open(request, is_upload))
    }

    fn open(request: &Arc<Active>, is_upload: bool) -> Self {
        let flow = request.session.outbox.flows().open(request.info.id.sequence(), is_upload);
        // The request may have been cancelled while an interceptor was delaying it.
        if request.is_cancelled() {
            flow.cancel();
        }
        Self { request: request.clone(), flow }
    }

    /// Adds the caller's grants to `credit`, and waits until that allows another reply.
    pub(crate) async fn wait_for_credit(&self, credit: &mut Credit) -> Result<(), Status> {
        loop {
            let is_newly_blocked = {
                let mut state = self.flow.state.lock();
                credit.add(mem::take(&mut state.granted_reply_credit));
                if credit.has_remaining() {
                    return Ok(());
                }
                state.input_end.clone().transpose()?;
                credit.take_blocked_signal()
            };

            if is_newly_blocked {
                self.signal(&Signal::Blocked);
            }

            // Release the turn, because the caller may be waiting for another call before it reads more
            // replies.
            self.request.release();
            self.changed_unless_closing().await?;
        }
    }

    /// Waits for `reading`, unless the call ends or expires first.
    #[cfg(feature = "grpc")]
    async fn unless_broken<T>(&self, reading: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let mut reading = std::pin::pin!(reading);
        loop {
            self.flow.state.lock().input_end.clone().transpose()?;
            tokio::select! {
                biased;
                read = &mut reading => return read,
                changed = self.changed() => changed?,
            }
        }
    }

    async fn changed_unless_closing(&self) -> Result<(), Status> {
        let closing = async {
            self.request.session.closing(self.request.info.turn).cancelled().await;
            sleep(SHUTDOWN_PATIENCE).await;
            self.request.cut_short().await;
        };
        tokio::select! {
            biased;
            changed = self.changed() => changed,
            () = closing => Err(Status::cancelled("this node is shutting down, and the caller is not reading \
                replies")),
        }
    }

    async fn changed(&self) -> Result<(), Status> {
        let changed = self.flow.changed.notified();
        let Some(deadline) = self.request.info.deadline else {
            changed.await;
            return Ok(());
        };
        timeout_at(deadline, changed).await.map_err(|_| deadline_passed())
    }

    fn signal(&self, signal: &Signal) {
        let session = &self.request.session;
        let initiator = session.channel.pool().pending().initiator();
        let id = MessageId::new(initiator, self.request.info.id.sequence());
        session.outbox.push_signal(id, signal);
    }
}

impl Drop for FlowHandle {
    fn drop(&mut self) {
        self.request.session.outbox.flows().remove(self.request.info.id.sequence(), &self.flow);
    }
}

/// Runs a streaming or upload handler. Turns `Ok` into an error if the handler may have [stopped
/// early](interruption).
///
/// Cancels the flow when the handler ends for any reason, because the handler may have moved the flow to
/// another task.
pub(crate) fn ending_flow<T, F: Future<Output = Result<T, Status>>>(
    request: &Arc<Active>,
    handler: F,
) -> impl Future<Output = F::Output> + use<T, F> {
    let flow = request.session.outbox.flows().get(request.info.id.sequence());
    let flow = flow.map(|flow| DropGuard::new(flow, |flow| flow.cancel()));
    let request = request.clone();

    futures_util::FutureExt::map(handler, move |result| {
        let last_read = flow.and_then(|flow| flow.state.lock().final_read_result.clone());
        let reply = result?;
        last_read.unwrap_or_else(|| interruption(&request)).map(|()| reply)
    })
}

/// Returns an error if the request has expired or was cancelled. Handlers are told to return in those cases,
/// so `Ok` does not mean that they sent or read everything.
pub(super) fn interruption(request: &Active) -> Result<(), Status> {
    if request.is_expired() {
        Err(deadline_passed())
    } else if request.session.is_closed() || request.is_cancelled() {
        Err(cancelled())
    } else {
        Ok(())
    }
}

fn deadline_passed() -> Status {
    Status::deadline_exceeded("the deadline passed before the stream was complete")
}
