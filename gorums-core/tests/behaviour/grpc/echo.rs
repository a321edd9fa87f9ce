//! A handwritten gRPC service, modelled on tonic's generated code, and a client for it.

use std::convert::Infallible;
use std::future::{Future, pending, ready};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, StreamExt};
use gorums_core::{Code, GrpcPeer, Status};
use http::uri::PathAndQuery;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::client::Grpc as Client;
use tonic::server::{Grpc, NamedService};
use tonic::transport::Channel;
use tonic::{IntoRequest, IntoStreamingRequest, Request, Response, Streaming};
use tonic_prost::ProstCodec;

use crate::common::{Text, spawn};

/// A message size limit that no test reaches.
const LIMIT: usize = 64 << 20;

/// The events that the handlers have recorded.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    running: AtomicUsize,
    pub(crate) sent: AtomicUsize,
    /// The error code that a detached task received when it read the request body.
    pub(crate) detached: Mutex<Option<Code>>,
    pub(crate) peers: Mutex<Vec<GrpcPeer>>,
}

impl Seen {
    /// Returns the number of live handlers and reply streams.
    pub(crate) fn running(&self) -> usize {
        self.running.load(SeqCst)
    }

    fn enter(self: &Arc<Self>) -> Running {
        self.running.fetch_add(1, SeqCst);
        Running(self.clone())
    }
}

struct Running(Arc<Seen>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

#[derive(Clone)]
pub(crate) struct Echo(Arc<Seen>);

type Replies = BoxStream<'static, Result<Text, Status>>;

impl Echo {
    pub(crate) fn new() -> (Self, Arc<Seen>) {
        let seen = Arc::<Seen>::default();
        (Self(seen.clone()), seen)
    }

    /// Echoes the request, unless its text is a command, as in [`Test`](crate::common::Test).
    async fn unary(self, request: Request<Text>) -> Result<Response<Text>, Status> {
        let _running = self.0.enter();
        self.0.peers.lock().unwrap().extend(request.extensions().get::<GrpcPeer>().cloned());

        let message = request.into_inner();
        match message.text.as_str() {
            "fail" => {
                let mut status = Status::failed_precondition("told to fail");
                status.metadata_mut().insert("why", "because".parse().unwrap());
                Err(status)
            }
            "fail at length" => Err(Status::with_details(tonic::Code::Aborted, "no", vec![1; 6000].into())),
            "panic" => panic!("told to panic"),
            "hang" => pending().await,
            _ => Ok(Response::new(message)),
        }
    }

    /// Streams as many replies as the request's `number` specifies.
    fn count(self, request: Request<Text>) -> Response<Replies> {
        let running = self.0.enter();
        let message = request.into_inner();

        let replies = stream::iter(1..=message.number).map(move |number| {
            running.0.sent.fetch_add(1, SeqCst);
            Ok(Text { text: message.text.clone(), number })
        });
        Response::new(replies.boxed())
    }

    /// Echoes each request until it receives a command to fail, panic, hang, or pass the request stream to a
    /// detached task.
    fn chat(self, request: Request<Streaming<Text>>) -> Response<Replies> {
        let running = self.0.enter();
        let requests = request.into_inner();

        let replies = stream::unfold((requests, running), async |(mut requests, running)| {
            let reply = match requests.next().await? {
                Ok(text) if text.text == "fail" => Err(Status::aborted("told to fail")),
                Ok(text) if text.text == "panic" => panic!("told to panic"),
                Ok(text) if text.text == "hang" => pending().await,
                Ok(text) if text.text == "detach" => {
                    let seen = running.0.clone();
                    spawn(async move {
                        let end = requests.next().await;
                        *seen.detached.lock().unwrap() =
                            end.and_then(Result::err).map(|status| status.code());
                    });
                    return pending().await;
                }
                other => other,
            };
            Some((reply, (requests, running)))
        });
        Response::new(replies.boxed())
    }
}

impl NamedService for Echo {
    const NAME: &'static str = "test.Echo";
}

impl tower_service::Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let echo = self.clone();
        let mut grpc = Grpc::new(ProstCodec::<Text, Text>::default()).max_decoding_message_size(LIMIT);

        Box::pin(async move {
            Ok(match request.uri().path() {
                "/test.Echo/Unary" => {
                    grpc.unary(tower::service_fn(|request| echo.clone().unary(request)), request).await
                }
                "/test.Echo/Count" => {
                    let count = tower::service_fn(|request| ready(Ok(echo.clone().count(request))));
                    grpc.server_streaming(count, request).await
                }
                "/test.Echo/Chat" => {
                    let chat = tower::service_fn(|request| ready(Ok(echo.clone().chat(request))));
                    grpc.streaming(chat, request).await
                }
                _ => Status::unimplemented("no such method of test.Echo").into_http(),
            })
        })
    }
}

/// Makes a unary call.
pub(crate) async fn unary(channel: Channel, path: &'static str, message: Text) -> Result<Text, Status> {
    unary_with(channel, path, message.into_request()).await
}

pub(crate) async fn unary_with(
    channel: Channel,
    path: &'static str,
    request: Request<Text>,
) -> Result<Text, Status> {
    let mut client = client(channel).await;
    let codec = ProstCodec::<Text, Text>::default();
    client.unary(request, PathAndQuery::from_static(path), codec).await.map(Response::into_inner)
}

pub(crate) async fn count(channel: Channel, message: Text) -> Result<Streaming<Text>, Status> {
    let mut client = client(channel).await;
    let codec = ProstCodec::<Text, Text>::default();
    let path = PathAndQuery::from_static("/test.Echo/Count");
    client.server_streaming(message.into_request(), path, codec).await.map(Response::into_inner)
}

pub(crate) async fn chat<M: prost::Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    requests: impl IntoStreamingRequest<Message = M>,
) -> Result<Streaming<M>, Status> {
    let mut client = client(channel).await;
    let codec = ProstCodec::<M, M>::default();
    let path = PathAndQuery::from_static(path);

    // Box the stream, so that tonic's client is compiled only once per message type.
    let requests = requests.into_streaming_request().map(StreamExt::boxed);
    client.streaming(requests, path, codec).await.map(Response::into_inner)
}

async fn client(channel: Channel) -> Client<Channel> {
    let mut client = Client::new(channel).max_decoding_message_size(LIMIT);
    client.ready().await.unwrap();
    client
}

/// Opens a `Chat` call, and returns its request sender and its reply stream.
pub(crate) async fn talk(channel: &Channel) -> (mpsc::Sender<Text>, Streaming<Text>) {
    let (sender, receiver) = mpsc::channel(1);
    let requests = stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver)));
    let replies = chat(channel.clone(), "/test.Echo/Chat", Request::new(requests.boxed())).await.unwrap();
    (sender, replies)
}
