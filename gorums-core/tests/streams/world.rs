//! A blob service, and the kinds of link over which a test can reach it.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use gorums_core::codegen::prost;
use gorums_core::testing::{Cluster, Network};
use gorums_core::{
    CallOptions, CallType, Code, Configuration, Method, Methods, Next, Node, QuorumTarget, QuorumUpload,
    RequestStream, Requests, Server, ServerCall, ServerHandle, Service, Status, StreamingCall, UploadMethod,
};
pub use test_support::{MIB, SECOND};
use test_support::{ServiceFn, cluster_of, connect};
use tokio::sync::watch;

use crate::route::{Front, Route};

/// Streams `number` parts, each with a copy of the request's data. The handler never releases its turn
/// explicitly.
pub static GET: Method<Part, Part> = Method::prost("test.Blobs.Get", CallType::StreamingQuorumCall);
/// Replies with the number of parts that it received.
pub static PUT: UploadMethod<Part, u64> =
    UploadMethod::with_codecs("test.Blobs.Put", CallType::QuorumUpload, prost(), prost());
pub static PING: Method<(), u64> = Method::prost("test.Blobs.Ping", CallType::QuorumCall);

#[derive(Clone, PartialEq, prost::Message)]
pub struct Part {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

pub fn part(number: u64, len: usize) -> Part {
    Part { number, data: vec![7; len].into() }
}

pub fn parts(count: u64, len: usize) -> impl Stream<Item = Part> {
    stream::iter((0..count).map(move |number| part(number, len)))
}

pub fn get(nodes: &Configuration, count: u64, len: usize) -> StreamingCall<Part, Part> {
    QuorumTarget::streaming_call(nodes, &GET, part(count, len)).timeout(600 * SECOND)
}

pub fn put(nodes: &Configuration, parts: impl RequestStream<Part>) -> QuorumUpload<u64> {
    QuorumTarget::quorum_upload(nodes, &PUT, parts).timeout(600 * SECOND)
}

pub async fn ping(nodes: &Configuration) {
    let call: gorums_core::QuorumCall<_, _> = QuorumTarget::quorum_call(nodes, &PING, ());
    call.all().await.unwrap();
}

#[derive(Clone, Default)]
pub struct Blobs {
    sent: Arc<AtomicU64>,
    /// While this is `true`, upload handlers stop reading.
    pub paused: watch::Sender<bool>,
    /// If nonzero, upload handlers reply after this many parts.
    pub enough: Arc<AtomicU64>,
    /// The total number of data bytes received in uploads.
    pub received_bytes: Arc<AtomicU64>,
    ends: Arc<Mutex<Vec<Code>>>,
}

impl Blobs {
    pub fn sent(&self) -> u64 {
        self.sent.load(SeqCst)
    }

    /// Waits briefly, then returns the status codes of the handlers that have ended since the last call.
    pub async fn ends(&self) -> Vec<Code> {
        tokio::time::sleep(2 * SECOND).await;
        std::mem::take(&mut self.ends.lock().unwrap())
    }

    fn ended<T>(&self, result: Result<T, Status>) -> Result<T, Status> {
        self.ends.lock().unwrap().push(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
        result
    }

    async fn put(&self, mut parts: Requests<Part>) -> Result<u64, Status> {
        let mut count = 0;
        while let Some(part) = parts.message().await? {
            assert_eq!(part.number, count);
            count += 1;
            self.received_bytes.fetch_add(part.data.len() as u64, SeqCst);

            if count == self.enough.load(SeqCst) {
                break;
            }
            self.paused.subscribe().wait_for(|paused| !paused).await.unwrap();
        }
        Ok(count)
    }
}

impl Service for Blobs {
    const NAME: &'static str = "test.Blobs";

    fn register(self, methods: &mut Methods) {
        let blobs = Arc::new(self);

        methods.two_way(&PING, &blobs, async |_, _, ()| Ok(0));
        methods.upload(&PUT, &blobs, async |blobs, _context, parts| blobs.ended(blobs.put(parts).await));
        methods.streaming(&GET, &blobs, async |blobs, _context, request, mut updates| {
            for number in 0..request.number {
                updates
                    .send(Part { number, ..request.clone() })
                    .await
                    .or_else(|error| blobs.ended(Err(error)))?;
                blobs.sent.fetch_add(1, SeqCst);
            }
            blobs.ended(Ok(()))
        });
    }
}

pub async fn cluster<const N: usize>() -> (Cluster, Configuration, [Blobs; N]) {
    let blobs: [Blobs; N] = std::array::from_fn(|_| Blobs::default());
    let mut cluster = cluster_of(&blobs).await;
    let nodes = connect(&mut cluster).await;
    (cluster, nodes, blobs)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Plain,
    OrderKey,
    Intercepted,
    Proxied,
    Mounted,
    Back,
    Local,
}

pub const DIALLED: &[Way] = WAYS.split_at(5).0;
pub const REMOTE: &[Way] = WAYS.split_at(6).0;
pub const WAYS: &[Way] =
    &[Way::Plain, Way::OrderKey, Way::Intercepted, Way::Proxied, Way::Mounted, Way::Back, Way::Local];

/// A single node, reached over one kind of link.
pub struct World {
    pub nodes: Configuration,
    /// The only node in `nodes`, with the same order key.
    pub node: Node,
    pub blobs: Blobs,
    pub front: Arc<Front>,
    pub server: ServerHandle,
    _dialler: Configuration,
}

impl World {
    pub async fn start(way: Way) -> Self {
        Self::with_service(way, None).await
    }

    /// Starts the node. If `service` is given, both ends serve it in addition to the blob service.
    pub async fn with_service(way: Way, service: Option<ServiceFn>) -> Self {
        eprintln!("{way:?}");
        let network = Network::new();
        let blobs = Blobs::default();
        let methods = || service.iter().cloned().fold(Methods::from(blobs.clone()), Methods::add_service);

        let mut server = Server::builder().add_service(blobs.clone());
        if let Some(service) = service.clone() {
            server = server.add_service(service);
        }
        if way == Way::Intercepted {
            server = server.interceptor(async |call: ServerCall, next: Next| {
                tokio::task::yield_now().await;
                next.run(call).await
            });
        }

        let route = match way {
            Way::Proxied => Route::Pooling,
            Way::Mounted => Route::Mounted,
            _ => Route::Direct,
        };
        let (server, _) = route.serve(server, network.listen("node:1"));
        let front = Front::new(route, &network, "node:1");
        let route = front.clone();

        let builder = Configuration::builder().connector(move |_: Arc<str>| route.clone().connect());
        let builder = match way {
            Way::Local => builder.local_node(1, methods()),
            _ if way == Way::Back || service.is_some() => {
                builder.nodes(["front:1"]).serve_callbacks(methods())
            }
            _ => builder.nodes(["front:1"]),
        };
        let dialler = builder.connect_lazy().unwrap();
        dialler.wait_connected().await.unwrap();

        let nodes = match way {
            Way::Back => server.wait_for_clients(|clients| !clients.nodes().is_empty()).await.unwrap(),
            Way::OrderKey => dialler.with_options(CallOptions::new().order_key(3)),
            _ => dialler.clone(),
        };
        let node = nodes.nodes()[0].with_order_key(if way == Way::OrderKey { 3 } else { 0 });
        Self { nodes, node, blobs, front, server, _dialler: dialler }
    }
}
