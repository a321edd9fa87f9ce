//! Sends the response of a call to its client.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::SendStream;
use h2::server::SendResponse;
use http::{HeaderMap, Response};
use tonic::Status;
use tonic::body::Body;

use crate::transport::grpc_response;

/// How much of the client's window is reserved at once, so that a large message leaves room for other streams.
const CHUNK: usize = 64 << 10;

/// Where the response goes.
pub(super) enum Reply {
    /// Nothing was sent yet.
    Awaited(SendResponse<Bytes>),
    Begun(SendStream<Bytes>),
}

/// The client has given the call up, or its connection has ended.
#[derive(Debug)]
pub(super) struct Gone;

impl From<h2::Error> for Gone {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

impl Reply {
    /// Waits for a future, until the client has gone.
    pub(super) async fn unless_gone<T>(&mut self, what: impl Future<Output = T>) -> Result<T, Gone> {
        tokio::select! {
            biased;
            () = poll_fn(|cx| self.poll_gone(cx)) => Err(Gone),
            result = what => Ok(result),
        }
    }

    /// Like [`unless_gone`](Self::unless_gone), but a future that is ready wins. That saves taking the lock of the connection.
    pub(super) async fn ready_unless_gone<T>(&mut self, what: impl Future<Output = T>) -> Result<T, Gone> {
        tokio::select! {
            biased;
            result = what => Ok(result),
            () = poll_fn(|cx| self.poll_gone(cx)) => Err(Gone),
        }
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Awaited(respond) => respond.poll_reset(cx).map(drop),
            Self::Begun(sink) => sink.poll_reset(cx).map(drop),
        }
    }

    /// Sends a whole response.
    pub(super) async fn send(&mut self, response: Response<Body>) -> Result<(), Gone> {
        let (head, body) = response.into_parts();
        let mut body = std::pin::pin!(body);
        let is_all = http_body::Body::is_end_stream(&*body);
        let Self::Awaited(respond) = self else { return Err(Gone) };
        *self = Self::Begun(respond.send_response(Response::from_parts(head, ()), is_all)?);
        if is_all {
            return Ok(());
        }
        while let Some(frame) =
            self.ready_unless_gone(poll_fn(|cx| http_body::Body::poll_frame(body.as_mut(), cx))).await?
        {
            match frame.map(http_body::Frame::into_data) {
                Ok(Ok(data)) => self.data(data).await?,
                Ok(Err(frame)) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return Ok(self.sink()?.send_trailers(trailers)?);
                }
                Err(status) => {
                    self.fail(&status);
                    return Ok(());
                }
            }
        }
        Ok(self.sink()?.send_data(Bytes::new(), true)?)
    }

    /// Sends data as the client has room for it.
    async fn data(&mut self, mut data: Bytes) -> Result<(), Gone> {
        let sink = self.sink()?;
        while !data.is_empty() {
            sink.reserve_capacity(data.len().min(CHUNK));
            let mut capacity = sink.capacity();
            while capacity == 0 {
                poll_fn(|cx| sink.poll_capacity(cx)).await.ok_or(Gone)??;
                capacity = sink.capacity();
            }
            let room = capacity.min(CHUNK).min(data.len());
            sink.send_data(data.split_to(room), false)?;
        }
        Ok(())
    }

    fn sink(&mut self) -> Result<&mut SendStream<Bytes>, Gone> {
        if let Self::Begun(sink) = self { Ok(sink) } else { Err(Gone) }
    }

    /// Ends the call with a status: after what was sent, or instead of it.
    pub(super) fn fail(&mut self, status: &Status) {
        // Sending fails if the client has gone. If the metadata of the status does not fit, the call ends
        // without it.
        match self {
            Self::Awaited(respond) => {
                let mut response = grpc_response();
                let _ = status.add_header(response.headers_mut());
                let _ = respond.send_response(response, true);
            }
            Self::Begun(sink) => {
                let mut trailers = HeaderMap::new();
                let _ = status.add_header(&mut trailers);
                let _ = sink.send_trailers(trailers);
            }
        }
    }
}
