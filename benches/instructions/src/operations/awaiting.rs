//! Calls whose handlers await the task that owns the state, as most real handlers do.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::future::try_join_all;
use gorums::testing::Network;
use gorums::{
    Configuration, MetadataMap, MetadataValue, Next, QuorumCall, Retry, Server, ServerBuilder, ServerCall,
    ServerContext, Status,
};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::{BATCH, paused_runtime};
use crate::common::Payload;

const TRACE_PARENT: &str = "00-11111111111111111111111111111111-2222222222222222-00";

#[gorums::service(package = "bench")]
trait Store {
    #[quorumcall(idempotent)]
    async fn ordered(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status>;

    #[quorumcall(idempotent, concurrent)]
    async fn concurrent(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status>;

    #[quorumcall(concurrent)]
    async fn commit(&self, request: Payload) -> Result<Payload, Status>;

    #[quorumcall(concurrent)]
    async fn forward(&self, request: Payload) -> Result<Payload, Status>;
}

/// The service of one node.
struct Actor {
    /// The channel to a task that echoes each request.
    requests: mpsc::UnboundedSender<(Payload, oneshot::Sender<Payload>)>,
    /// The number of committed requests. The lock is held during a commit.
    committed: Mutex<u64>,
    written: AtomicU64,
    peers: Configuration,
}

impl Actor {
    fn start(peers: Configuration) -> Self {
        let (sender, mut requests) = mpsc::unbounded_channel::<(Payload, oneshot::Sender<Payload>)>();
        tokio::spawn(async move {
            while let Some((request, reply)) = requests.recv().await {
                let _ = reply.send(request);
            }
        });
        Self { requests: sender, committed: Mutex::new(0), written: AtomicU64::new(0), peers }
    }
}

impl Store for Actor {
    async fn ordered(&self, _: &ServerContext, request: Payload) -> Result<Payload, Status> {
        let (reply, answer) = oneshot::channel();
        let _ = self.requests.send((request, reply));
        answer.await.map_err(|_| Status::internal("the actor has stopped"))
    }

    async fn concurrent(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status> {
        Store::ordered(self, ctx, request).await
    }

    async fn commit(&self, request: Payload) -> Result<Payload, Status> {
        let number = self.written.fetch_add(1, Relaxed);
        let mut committed = self.committed.lock().await;
        if *committed <= number {
            *committed = self.written.load(Relaxed);
            tokio::task::yield_now().await;
        }
        Ok(request)
    }

    async fn forward(&self, request: Payload) -> Result<Payload, Status> {
        Ok(self.peers.concurrent(request).all().await?)
    }
}

pub(super) fn ordered(times: u64) {
    batches(times, |server| server, |nodes| nodes.ordered(Payload::of(16)));
}

pub(super) fn concurrent(times: u64) {
    batches(times, |server| server, |nodes| nodes.concurrent(Payload::of(16)));
}

pub(super) fn committed(times: u64) {
    batches(times, |server| server, |nodes| nodes.commit(Payload::of(16)));
}

pub(super) fn forwarded(times: u64) {
    batches(times, |server| server, |nodes| nodes.forward(Payload::of(16)));
}

pub(super) fn each(times: u64) {
    paused_runtime().block_on(async {
        let nodes = three_nodes(|server| server).await;
        for _ in 0..times {
            let calls = (0..BATCH).map(|_| nodes.each(|node| node.concurrent(Payload::of(16))).all());
            try_join_all(calls).await.expect("the nodes should reply");
        }
    });
}

pub(super) fn intercepted(times: u64) {
    let check = |call: ServerCall, next: Next| async move {
        if call.metadata().contains_key("traceparent") {
            next.run(call).await
        } else {
            Err(Status::invalid_argument("missing trace id"))
        }
    };
    let call = |nodes: &Configuration| {
        let mut metadata = MetadataMap::new();
        metadata.insert("traceparent", MetadataValue::from_static(TRACE_PARENT));
        nodes.concurrent(Payload::of(16)).metadata(metadata).retry(Retry::up_to(3))
    };

    batches(times, |server| server.interceptor(check), call);
}

/// Makes `times` batches of calls to three in-memory nodes.
fn batches(
    times: u64,
    options: impl Fn(ServerBuilder) -> ServerBuilder,
    call: impl Fn(&Configuration) -> QuorumCall<Payload, Payload>,
) {
    paused_runtime().block_on(async {
        let nodes = three_nodes(options).await;
        for _ in 0..times {
            for replies in (0..BATCH).map(|_| call(&nodes).send()).collect::<Vec<_>>() {
                replies.all().await.expect("the nodes should reply");
            }
        }
    });
}

async fn three_nodes(options: impl Fn(ServerBuilder) -> ServerBuilder) -> Configuration {
    let network = Network::new();
    let addresses = ["node1:1", "node2:1", "node3:1"];
    let client = || Configuration::builder().connector(network.clone()).nodes(addresses);

    for address in addresses {
        let service =
            StoreServer::new(Actor::start(client().connect_lazy().expect("the addresses should be valid")));
        tokio::spawn(
            options(Server::builder().add_service(service)).serve_with_incoming(network.listen(address)),
        );
    }

    client().connect().await.expect("the servers should be up")
}
