//! A client that behaves like a Go client on the wire.

use std::future::poll_fn;

use bytes::Bytes;
use gorums_core::wire::{Envelope, Messages, NODE_STREAM};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::common::{spawn, within};
use crate::go_peer::server::write;
use crate::go_peer::{FRAME, LIMIT, framed};

/// How many bytes h2 buffers before it stops granting capacity.
const SEND_BUFFER: usize = 256 << 10;

pub(crate) struct GoClient {
    client: SendRequest<Bytes>,
    sink: SendStream<Bytes>,
    source: Source,
    messages: Messages,
    /// The length of each DATA frame received so far.
    pub(crate) frames: Vec<usize>,
    io: JoinHandle<Result<(), h2::Error>>,
}

enum Source {
    Awaited(ResponseFuture),
    Open(RecvStream),
}

impl GoClient {
    /// Opens a stream with the given headers, in addition to those that every Go client sends.
    pub(crate) async fn open(address: std::net::SocketAddr, headers: &[(&'static str, &str)]) -> Self {
        Self::open_path(address, NODE_STREAM, headers).await
    }

    pub(crate) async fn open_path(
        address: std::net::SocketAddr,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Self {
        let io = TcpStream::connect(address).await.unwrap();
        io.set_nodelay(true).unwrap();
        let handshake = h2::client::Builder::new()
            .initial_window_size(64 << 10)
            .max_frame_size(FRAME as u32)
            .max_send_buffer_size(SEND_BUFFER)
            .enable_push(false)
            .handshake(io);
        let (mut client, connection) = handshake.await.unwrap();

        let mut request = Request::post(format!("http://{address}{path}"))
            .version(http::Version::HTTP_2)
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if !headers.iter().any(|(name, _)| *name == "user-agent") {
            request = request.header("user-agent", "grpc-go/1.86.0");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }

        let (response, sink) = client.send_request(request.body(()).unwrap(), false).unwrap();
        let source = Source::Awaited(response);
        let messages = Messages::new(LIMIT);
        Self { client, sink, source, messages, frames: Vec::new(), io: spawn(connection) }
    }

    /// Waits for the response headers, and returns them.
    pub(crate) async fn headers(&mut self) -> HeaderMap {
        let Source::Awaited(response) = &mut self.source else { panic!("the headers were taken") };
        let response = within("response headers", response).await.unwrap();
        assert_eq!(response.status(), 200);
        let (head, body) = response.into_parts();
        self.source = Source::Open(body);
        assert_eq!(head.headers["content-type"], "application/grpc");
        head.headers
    }

    /// Sends a message, without sharing a DATA frame with any other message.
    pub(crate) async fn send(&mut self, message: &[u8]) {
        self.send_bytes(framed(message)).await;
    }

    /// Sends raw bytes, which do not have to form a valid message.
    pub(crate) async fn send_bytes(&mut self, bytes: Vec<u8>) {
        write(&mut self.sink, bytes.into()).await;
    }

    /// Closes this side of the stream, as in section 25 of the recording.
    pub(crate) fn finish_sending(&mut self) {
        self.sink.send_data(Bytes::new(), true).unwrap();
    }

    /// Waits until the server ends the stream, whether cleanly or not.
    pub(crate) async fn ended(&mut self) {
        let Source::Open(body) = &mut self.source else { panic!("take the headers first") };
        let end = within("the end of the stream", body.data()).await;
        assert!(!matches!(end, Some(Ok(_))), "{end:?}");
    }

    /// Waits until everything has been written to the socket. This requires room in the flow-control windows.
    pub(crate) async fn flushed(&mut self) {
        self.sink.reserve_capacity(SEND_BUFFER);
        while self.sink.capacity() < SEND_BUFFER {
            poll_fn(|cx| self.sink.poll_capacity(cx)).await.unwrap().unwrap();
        }
        self.sink.reserve_capacity(0);
    }

    /// Returns the next message without decoding it, or `None` if the server has ended the stream.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        if matches!(self.source, Source::Awaited(_)) {
            self.headers().await;
        }

        let Source::Open(body) = &mut self.source else { unreachable!() };
        within("a message", async {
            loop {
                if let Some(message) = self.messages.next_message().unwrap() {
                    return Some(message);
                }
                let data = body.data().await?.unwrap();
                body.flow_control().release_capacity(data.len()).unwrap();
                self.frames.push(data.len());
                self.messages.add(data);
            }
        })
        .await
    }

    /// Receives and decodes the next message.
    pub(crate) async fn receive(&mut self) -> Envelope {
        Envelope::from_message(self.next().await.unwrap()).unwrap()
    }

    /// Asserts that there are no more messages, and returns the trailers.
    pub(crate) async fn trailers(&mut self) -> HeaderMap {
        assert_eq!(self.next().await, None);
        let Source::Open(body) = &mut self.source else { unreachable!() };
        within("trailers", body.trailers()).await.unwrap().unwrap()
    }

    /// Closes the way a Go client does: sends `RST_STREAM(CANCEL)` and `GOAWAY(NO_ERROR)`, and then closes
    /// the connection.
    pub(crate) async fn close(self) {
        let Self { client, mut sink, source, io, .. } = self;
        sink.send_reset(Reason::CANCEL);
        // Dropping the last handle makes h2 send GOAWAY and close the connection.
        drop((client, sink, source));
        within("the connection ends", io).await.unwrap().unwrap();
    }
}
