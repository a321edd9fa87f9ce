//! A server that behaves like a Go server on the wire.
//!
//! It uses grpc-go's settings: 16 KiB frames and 64 KiB windows. It sends each message in a separate DATA
//! frame, and disconnects clients that ping too often.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gorums_core::wire::{Envelope, Messages, PROBE, RpcStatus};
use gorums_core::{Code, Configuration, ConfigurationBuilder, Io};
use h2::server::{Connection, SendResponse};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Response};
use prost::Message;
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use crate::common::{spawn, within};
use crate::go_peer::ping_enforcement::{self, enforce};
use crate::go_peer::{FRAME, LIMIT, framed};
use crate::vectors::conversation;

/// How a server tells its client that it has accepted a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Acceptance {
    /// With `gorums-accepted`, as in section 1 of the recording.
    #[default]
    Header,
    /// With an empty message after an interceptor's headers, as in section 26.
    EmptyMessage,
    /// Not at all, like commit 3241d25b. The response headers come with the first reply.
    Silent,
}

impl Acceptance {
    pub(crate) const ALL: [Self; 3] = [Self::Header, Self::EmptyMessage, Self::Silent];

    /// Accepts a stream, and returns its sending half if that has sent the response headers.
    pub(crate) fn send(self, respond: &mut SendResponse<Bytes>) -> Option<SendStream<Bytes>> {
        let response = Response::builder().header("content-type", "application/grpc");
        let response = match self {
            Self::Header => response.header("gorums-accepted", "1"),
            Self::EmptyMessage => response.header("x-early", "1"),
            Self::Silent => return None,
        };

        let mut sink = respond.send_response(response.body(()).unwrap(), false).unwrap();
        if self == Self::EmptyMessage {
            sink.send_data(conversation(&[26], "node3", false)[0].framed().into(), false).unwrap();
        }
        Some(sink)
    }
}

pub(crate) struct GoServer {
    listener: TcpListener,
    acceptance: Acceptance,
}

impl GoServer {
    pub(crate) async fn bind() -> Self {
        Self::accepting(Acceptance::default()).await
    }

    pub(crate) async fn accepting(acceptance: Acceptance) -> Self {
        Self { listener: TcpListener::bind("127.0.0.1:0").await.unwrap(), acceptance }
    }

    pub(crate) fn address(&self) -> String {
        self.listener.local_addr().unwrap().to_string()
    }

    /// Creates a configuration that contains only this server.
    pub(crate) fn configuration(&self) -> Configuration {
        self.builder().connect_lazy().unwrap()
    }

    pub(crate) fn builder(&self) -> ConfigurationBuilder {
        Configuration::builder().nodes([self.address()])
    }

    /// Accepts a connection and its stream.
    pub(crate) async fn accept(&self) -> GoStream {
        within("a stream", async {
            let (io, _) = self.listener.accept().await.unwrap();
            GoStream::accept(io, self.acceptance, ping_enforcement::MIN_TIME, Arc::default()).await
        })
        .await
    }
}

enum Answer {
    /// The response headers have not been sent.
    Owed(SendResponse<Bytes>),
    Sent(SendStream<Bytes>),
}

/// The server's end of one client's stream.
pub(crate) struct GoStream {
    pub(crate) head: http::request::Parts,
    body: RecvStream,
    messages: Messages,
    /// The length of each DATA frame received so far.
    pub(crate) frames: Vec<usize>,
    answer: Answer,
    second_stream: oneshot::Receiver<http::request::Parts>,
    io: JoinHandle<()>,
}

impl GoStream {
    /// Accepts a stream on a connection whose client may ping once per `min_time`. The server stops
    /// responding once `hangs` is notified.
    pub(crate) async fn accept(
        io: impl Io,
        acceptance: Acceptance,
        min_time: Duration,
        hangs: Arc<Notify>,
    ) -> Self {
        let mut connection: Connection<DuplexStream, Bytes> = h2::server::Builder::new()
            .initial_window_size(64 << 10)
            .max_frame_size(FRAME as u32)
            .handshake(enforce(io, min_time, hangs))
            .await
            .unwrap();

        let (request, mut respond) = connection.accept().await.unwrap().unwrap();
        let (head, body) = request.into_parts();
        let answer = acceptance.send(&mut respond).map_or(Answer::Owed(respond), Answer::Sent);

        let (opened, second_stream) = oneshot::channel();
        let io = spawn(async move {
            if let Some(Ok((request, _respond))) = connection.accept().await {
                let _ = opened.send(request.into_parts().0);
                let another = connection.accept().await;
                assert!(!matches!(another, Some(Ok(_))), "a third stream on the connection");
            }
        });

        let messages = Messages::new(LIMIT);
        Self { head, body, messages, frames: Vec::new(), answer, second_stream, io }
    }

    /// Waits for the client to open a second stream on the connection, and returns its headers.
    pub(crate) async fn next_stream(&mut self) -> http::request::Parts {
        within("a second stream", &mut self.second_stream).await.unwrap()
    }

    /// Returns the next message without decoding it, or `None` if the client has ended the stream.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        within("a message", async {
            loop {
                if let Some(message) = self.messages.next_message().unwrap() {
                    return Some(message);
                }
                let data = self.body.data().await?.ok()?;
                self.body.flow_control().release_capacity(data.len()).unwrap();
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

    /// Like [`receive`](Self::receive), but skips the probe that a client sends if the headers arrive without
    /// the empty message that follows them.
    pub(crate) async fn receive_after_probe(&mut self) -> Envelope {
        let first = self.receive().await;
        if first.method == PROBE { self.receive().await } else { first }
    }

    /// Receives the probe that follows a rejected stream, and answers it like any unknown method.
    pub(crate) async fn answer_probe(&mut self) {
        let probe = self.receive().await;
        assert_eq!(probe.method, PROBE);

        let status = RpcStatus { code: Code::Unimplemented as i32, ..RpcStatus::default() };
        self.send(&Envelope { status: Some(status), ..probe }.encode_to_vec()).await;
    }

    /// Returns whether the response headers have been sent.
    pub(crate) fn has_answered(&self) -> bool {
        matches!(self.answer, Answer::Sent(_))
    }

    /// Sends a message, preceded by the response headers if it is the first.
    pub(crate) async fn send(&mut self, message: &[u8]) {
        self.send_bytes(framed(message)).await;
    }

    /// Sends raw bytes, which do not have to form a valid message.
    pub(crate) async fn send_bytes(&mut self, bytes: Vec<u8>) {
        if let Answer::Owed(respond) = &mut self.answer {
            let mut response = Response::new(());
            let content_type = http::HeaderValue::from_static("application/grpc");
            response.headers_mut().insert(http::header::CONTENT_TYPE, content_type);
            self.answer = Answer::Sent(respond.send_response(response, false).unwrap());
        }

        let Answer::Sent(sink) = &mut self.answer else { unreachable!() };
        write(sink, bytes.into()).await;
    }

    /// Ends the stream by sending `response` instead of the usual headers. Any unread requests are ignored.
    pub(crate) fn end_with(mut self, response: Response<()>) -> Rest {
        let Answer::Owed(respond) = &mut self.answer else { panic!("the headers were sent") };
        respond.send_response(response, true).unwrap();
        Rest { _body: self.body, io: self.io }
    }

    /// Closes the connection like Go's `Server.Stop`: immediately, without GOAWAY or trailers.
    pub(crate) fn stop(self) {
        self.io.abort();
    }

    /// Waits for the client to close the stream, and then for the connection to end.
    pub(crate) async fn closed(mut self) {
        assert_eq!(self.next().await, None);
        if let Answer::Sent(sink) = &mut self.answer {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
            let _ = sink.send_trailers(trailers);
        }

        drop((self.body, self.answer));
        within("the connection ends", self.io).await.unwrap();
        assert!(self.second_stream.try_recv().is_err(), "a second stream on the connection");
    }
}

/// Keeps a connection open after the server has ended its stream.
pub(crate) struct Rest {
    _body: RecvStream,
    io: JoinHandle<()>,
}

impl Drop for Rest {
    fn drop(&mut self) {
        self.io.abort();
    }
}

/// Writes data the way grpc-go does: in frames of at most 16 KiB, as flow control allows.
pub(crate) async fn write(sink: &mut SendStream<Bytes>, mut data: Bytes) {
    while !data.is_empty() {
        let wanted = data.len().min(FRAME);
        sink.reserve_capacity(wanted);
        while sink.capacity() < wanted {
            let room = within("room in the windows", poll_fn(|cx| sink.poll_capacity(cx))).await;
            room.unwrap().unwrap();
        }
        sink.send_data(data.split_to(wanted), false).unwrap();
    }
}
