//! A bare HTTP/2 client with no background task. It reads from the server only while a test drives it.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};

use bytes::{BufMut, Bytes, BytesMut};
use gorums_core::BoxedIo;
use h2::SendStream;
use h2::client::{Connection, ResponseFuture, SendRequest};
use http::{HeaderMap, Request};
use prost::Message;

pub(crate) struct Raw {
    requests: SendRequest<Bytes>,
    /// `None` once the connection has closed.
    connection: Option<Connection<BoxedIo, Bytes>>,
}

/// The complete response to a call.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) headers: HeaderMap,
    /// Whether the response consisted only of headers, with no body or trailers.
    pub(crate) only_headers: bool,
    pub(crate) data: Bytes,
    pub(crate) trailers: Option<HeaderMap>,
}

impl Raw {
    pub(crate) async fn new(io: BoxedIo) -> Self {
        let (requests, connection) = h2::client::handshake(io).await.unwrap();
        Self { requests, connection: Some(connection) }
    }

    /// Starts a call that sends a single message.
    pub(crate) fn begin(
        &mut self,
        path: &str,
        message: &impl Message,
        timeout: Option<&str>,
    ) -> ResponseFuture {
        let (response, mut sink) = self.open(path, message, timeout);
        sink.send_data(Bytes::new(), true).unwrap();
        response
    }

    /// Starts a call and leaves its request stream open. Dropping both returned values cancels the call.
    pub(crate) fn open(
        &mut self,
        path: &str,
        message: &impl Message,
        timeout: Option<&str>,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let mut request = Request::post(format!("http://node1:1{path}"));
        if let Some(timeout) = timeout {
            request = request.header("grpc-timeout", timeout);
        }

        let (response, mut sink) = self.requests.send_request(request.body(()).unwrap(), false).unwrap();
        sink.send_data(framed(message), false).unwrap();
        (response, sink)
    }

    /// Waits for the complete response.
    pub(crate) async fn answer(&mut self, response: ResponseFuture) -> Answer {
        let answer = async {
            let (head, mut body) = response.await.unwrap().into_parts();
            let only_headers = body.is_end_stream();

            let mut data = BytesMut::new();
            while let Some(received) = body.data().await {
                data.extend_from_slice(&received.unwrap());
            }

            let trailers = body.trailers().await.unwrap();
            Answer { headers: head.headers, only_headers, data: data.freeze(), trailers }
        };
        self.drive(answer).await
    }

    /// Awaits `future` while driving the connection.
    pub(crate) async fn drive<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            if let Some(connection) = &mut self.connection
                && Pin::new(connection).poll(cx).is_ready()
            {
                self.connection = None;
            }
            future.as_mut().poll(cx)
        })
        .await
    }

    /// Waits until the server has closed the connection.
    pub(crate) async fn closed(&mut self) {
        if let Some(connection) = self.connection.take() {
            // An error also means that the connection is closed.
            let _ = connection.await;
        }
    }
}

/// Encodes a message with its gRPC length prefix.
pub(crate) fn framed(message: &impl Message) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(message.encoded_len() as u32);
    message.encode(&mut framed).unwrap();
    framed.freeze()
}
