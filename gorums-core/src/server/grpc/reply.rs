//! Sends a gRPC call's response to its client.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use h2::server::SendResponse;
use http::Response;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::writer::{Gone, Writer};
use crate::transport::grpc_response;

/// How long a client has to read the rest of a message after its deadline. A client that never reads must not
/// hold on to that memory.
const TIME_TO_FINISH_MESSAGE: Duration = Duration::from_secs(2);

/// The sending side of a call.
pub(super) enum Reply {
    /// The response headers have not been sent yet.
    NotStarted(SendResponse<Bytes>),
    Started(Writer),
}

impl Reply {
    /// Waits for `future`, unless the client goes away first.
    pub(super) async fn unless_gone<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Gone> {
        tokio::select! {
            biased;
            () = poll_fn(|cx| self.poll_gone(cx)) => Err(Gone),
            result = future => Ok(result),
        }
    }

    /// Like [`unless_gone`](Self::unless_gone), but polls `future` first, which avoids taking the
    /// connection's lock if it is ready.
    pub(super) async fn ready_unless_gone<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Gone> {
        tokio::select! {
            biased;
            result = future => Ok(result),
            () = poll_fn(|cx| self.poll_gone(cx)) => Err(Gone),
        }
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::NotStarted(respond) => respond.poll_reset(cx).map(drop),
            Self::Started(writer) => writer.poll_gone(cx),
        }
    }

    /// Sends a complete response. If `is_paced` is set, the body is read only as fast as the data is written
    /// to the connection. If `cutoff` resolves while the body is pending, the call ends with its status.
    pub(super) async fn send(
        &mut self,
        response: Response<Body>,
        is_paced: bool,
        mut cutoff: impl Future<Output = Status> + Unpin,
    ) -> Result<(), Gone> {
        let (head, body) = response.into_parts();
        let mut body = std::pin::pin!(body);
        let is_empty = http_body::Body::is_end_stream(&*body);

        let Self::NotStarted(respond) = self else { return Err(Gone) };
        let stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
        *self = Self::Started(Writer::new(stream, is_paced));
        if is_empty {
            return Ok(());
        }

        let mut poll_frame = |cx: &mut Context<'_>| match http_body::Body::poll_frame(body.as_mut(), cx) {
            Poll::Pending => cutoff.poll_unpin(cx).map(|status| Some(Err(status))),
            ready @ Poll::Ready(_) => ready,
        };
        while let Some(frame) = self.ready_unless_gone(poll_fn(&mut poll_frame)).await? {
            match frame.map(http_body::Frame::into_data) {
                Ok(Ok(data)) => self.writer()?.write(data).await?,
                Ok(Err(frame)) => {
                    return self.writer()?.finish(Some(frame.into_trailers().unwrap_or_default()));
                }
                Err(status) => {
                    self.fail(&status);
                    return Ok(());
                }
            }
        }

        self.writer()?.finish(None)
    }

    fn writer(&mut self) -> Result<&mut Writer, Gone> {
        if let Self::Started(writer) = self { Ok(writer) } else { Err(Gone) }
    }

    /// Like [`fail`](Self::fail), but first completes any partially sent message, so that the status can
    /// follow it.
    pub(super) async fn fail_after_message(&mut self, status: &Status) {
        if let Self::Started(writer) = self {
            // If the client is gone or too slow, the message remains incomplete.
            let _ = timeout(TIME_TO_FINISH_MESSAGE, writer.finish_message()).await;
        }
        self.fail(status);
    }

    /// Ends the call with a status, following any data already sent. Resets the stream instead if a message
    /// is partially sent.
    pub(super) fn fail(&mut self, status: &Status) {
        match self {
            Self::NotStarted(respond) => {
                // Ignore errors: sending fails if the client is gone, and status metadata that does not fit
                // is omitted.
                let mut response = grpc_response();
                let _ = status.add_header(response.headers_mut());
                let _ = respond.send_response(response, true);
            }
            Self::Started(writer) => writer.fail(status),
        }
    }
}
