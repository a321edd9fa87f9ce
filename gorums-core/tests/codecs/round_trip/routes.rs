//! An echo handler that can be reached by every route and with every call type.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{TryStreamExt, stream};
use gorums::testing::Network;
use gorums::{
    CallOptions, CallType, Codec, Configuration, MetadataMap, Method, Methods, Node, NodeError, NodeTarget,
    QuorumCall, QuorumError, QuorumTarget, QuorumUpload, Server, ServerContext, Service, Status,
    UploadMethod,
};
use test_support::{for_tonic, spawn_at};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Route {
    Remote,
    LocalNode,
    CallBack,
    Mounted,
    /// The call passes through a handler that forwards the request, its metadata and the result.
    Nested,
}

pub(crate) const ROUTES: [Route; 5] =
    [Route::Remote, Route::LocalNode, Route::CallBack, Route::Mounted, Route::Nested];
pub(crate) const TWO_WAY: [CallType; 5] = [
    CallType::Rpc,
    CallType::QuorumCall,
    CallType::StreamingQuorumCall,
    CallType::Upload,
    CallType::QuorumUpload,
];

pub(crate) fn call_types() -> impl Iterator<Item = CallType> + Clone {
    TWO_WAY.into_iter().chain([CallType::Unicast, CallType::Multicast])
}

/// The echo service's methods, all using the same codec.
pub(crate) struct Api<T: 'static> {
    pub(crate) unary: Method<T, T>,
    one_way: Method<T, ()>,
    streaming: Method<T, T>,
    upload: UploadMethod<T, T>,
}

impl<T: Clone + Send + Sync> Api<T> {
    pub(crate) const fn new<C: Codec<T> + Codec<()>>() -> Self {
        Self {
            unary: Method::with_codec::<C>("Echo.Unary", CallType::QuorumCall),
            one_way: Method::with_codec::<C>("Echo.OneWay", CallType::Multicast),
            streaming: Method::with_codec::<C>("Echo.Streaming", CallType::StreamingQuorumCall),
            upload: UploadMethod::with_codec::<C>("Echo.Upload", CallType::QuorumUpload),
        }
    }
}

pub(crate) static TEXTS: Api<String> = Api::new::<gorums::Prost>();

/// A request as the handler received it.
pub(crate) struct Seen<T> {
    pub(crate) message: T,
    pub(crate) metadata: MetadataMap,
    pub(crate) connection: MetadataMap,
}

pub(crate) struct World<T: 'static> {
    pub(crate) nodes: Configuration,
    pub(crate) network: Network,
    echo: Echo<T>,
    /// Keeps the client alive while the server calls it back.
    _callback_client: Option<Configuration>,
}

impl<T: Clone + Send + Sync + Unpin> World<T> {
    pub(crate) async fn start(api: &'static Api<T>, route: Route, connection: &MetadataMap) -> Self {
        let network = Network::new();
        let echo = Echo { api, next: None, seen: Arc::default(), error: Arc::default() };
        let builder = || Configuration::builder().connector(network.clone()).metadata(connection.clone());
        let dial = |address| builder().nodes([address]).connect_lazy().unwrap();
        let serve =
            |address, echo| spawn_at(Server::builder().add_service(echo).plain_grpc(true), &network, address);

        let server = serve("back:1", echo.clone());
        let mut client = None;
        let nodes = match route {
            Route::Remote => dial("back:1"),
            Route::LocalNode => builder().local_node(1, echo.clone()).connect_lazy().unwrap(),
            Route::CallBack => {
                client =
                    Some(builder().nodes(["back:1"]).serve_callbacks(echo.clone()).connect().await.unwrap());
                server.wait_for_clients(|clients| clients.len() == 1).await.unwrap()
            }
            Route::Mounted => {
                let connections = for_tonic(network.listen("host:1"));
                let mounted = Server::builder().add_service(echo.clone()).plain_grpc(true).mount().unwrap();
                tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(mounted, connections));
                dial("host:1")
            }
            Route::Nested => {
                serve("front:1", Echo { next: Some(dial("back:1")), ..echo.clone() });
                dial("front:1")
            }
        };

        Self { nodes, network, echo, _callback_client: client }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.nodes.nodes()[0]
    }

    /// Makes the handler fail from now on.
    pub(crate) fn fail_with(&self, status: Status) {
        *self.echo.error.lock().unwrap() = Some(status);
    }

    /// Returns the requests that the handler has received since the last call to this method.
    pub(crate) fn take_seen(&self) -> Vec<Seen<T>> {
        std::mem::take(&mut self.echo.seen.lock().unwrap())
    }

    /// Makes a call of the given type, and returns the reply if that call type has one.
    pub(crate) async fn call(
        &self,
        kind: CallType,
        message: T,
        metadata: &MetadataMap,
    ) -> Result<Option<T>, NodeError> {
        let options = CallOptions::new().metadata(metadata.clone());
        let api = self.echo.api;
        let node = self.node();
        let nodes = &self.nodes.with_options(options.clone());
        let node_error = |error: QuorumError| error.nodes()[0].clone();
        let result = match kind {
            CallType::Rpc => NodeTarget::rpc(node, &api.unary, message).options(options).await.map(Some),
            CallType::QuorumCall => {
                let call: QuorumCall<T, T> = QuorumTarget::quorum_call(nodes, &api.unary, message);
                call.all().await.map(Some).map_err(node_error)
            }
            CallType::StreamingQuorumCall => {
                let mut replies = QuorumTarget::streaming_call(nodes, &api.streaming, message).send();
                replies.next().await.map(|reply| reply.result).transpose()
            }
            CallType::Upload => NodeTarget::upload(node, &api.upload, stream::iter([message]))
                .options(options)
                .await
                .map(Some),
            CallType::QuorumUpload => {
                let call: QuorumUpload<T> =
                    QuorumTarget::quorum_upload(nodes, &api.upload, stream::iter([message]));
                call.all().await.map(Some).map_err(node_error)
            }
            CallType::Unicast => {
                NodeTarget::unicast(node, &api.one_way, message).options(options).await.map(|()| None)
            }
            CallType::Multicast => QuorumTarget::multicast(nodes, &api.one_way, message)
                .all()
                .await
                .map(|()| None)
                .map_err(node_error),
            other => panic!("{other:?} is not covered yet"),
        };

        // The clock is paused, so this returns once a one-way message has been handled.
        tokio::time::sleep(Duration::from_millis(50)).await;
        result
    }
}

#[derive(Clone)]
struct Echo<T: 'static> {
    api: &'static Api<T>,
    next: Option<Configuration>,
    seen: Arc<Mutex<Vec<Seen<T>>>>,
    error: Arc<Mutex<Option<Status>>>,
}

impl<T: Clone + Send + Sync + Unpin> Echo<T> {
    async fn handle(self: Arc<Self>, ctx: ServerContext, message: T) -> Result<T, Status> {
        let metadata = ctx.metadata().clone();
        let connection = ctx.connection_metadata().clone();
        if let Some(next) = &self.next {
            let call = NodeTarget::rpc(&next.nodes()[0], &self.api.unary, message).metadata(metadata);
            return call.await.map_err(NodeError::into_forwarded_status);
        }

        self.seen.lock().unwrap().push(Seen { message: message.clone(), metadata, connection });
        self.error.lock().unwrap().clone().map_or(Ok(message), Err)
    }
}

impl<T: Clone + Send + Sync + Unpin> Service for Echo<T> {
    const NAME: &'static str = "Echo";

    fn register(self, methods: &mut Methods) {
        let api = self.api;
        let echo = &Arc::new(self);
        methods.two_way(&api.unary, echo, Self::handle);
        methods.one_way(&api.one_way, echo, |echo, ctx, message| async move {
            drop(echo.handle(ctx, message).await);
        });
        methods.streaming(&api.streaming, echo, |echo, ctx, message, mut updates| async move {
            updates.send(echo.handle(ctx, message).await?).await
        });
        methods.upload(&api.upload, echo, |echo, ctx, chunks| async move {
            let mut chunks: Vec<_> = chunks.into_stream().try_collect().await?;
            echo.handle(ctx, chunks.remove(0)).await
        });
    }
}
