//! Calls whose handlers ask the task that owns the state, as most real handlers do.

use gorums::testing::Network;
use gorums::{
    Configuration, MetadataMap, MetadataValue, Next, QuorumCall, Retry, Server, ServerBuilder, ServerCall,
    ServerContext, Status,
};
use tokio::sync::{mpsc, oneshot};

use super::BATCH;
use crate::common::{Payload, current_thread};

const TRACE_PARENT: &str = "00-11111111111111111111111111111111-2222222222222222-00";

#[gorums::service(package = "bench")]
trait Store {
    #[quorumcall(idempotent)]
    async fn ordered(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status>;

    #[quorumcall(idempotent, concurrent)]
    async fn concurrent(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status>;
}

/// The way to a task that gives each request back.
struct Actor(mpsc::UnboundedSender<(Payload, oneshot::Sender<Payload>)>);

impl Actor {
    fn start() -> Self {
        let (sender, mut requests) = mpsc::unbounded_channel::<(Payload, oneshot::Sender<Payload>)>();
        tokio::spawn(async move {
            while let Some((request, reply)) = requests.recv().await {
                let _ = reply.send(request);
            }
        });
        Self(sender)
    }
}

impl Store for Actor {
    async fn ordered(&self, _: &ServerContext, request: Payload) -> Result<Payload, Status> {
        let (reply, answer) = oneshot::channel();
        let _ = self.0.send((request, reply));
        answer.await.map_err(|_| Status::internal("the actor has ended"))
    }

    async fn concurrent(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status> {
        Store::ordered(self, ctx, request).await
    }
}

pub(super) fn ordered(times: u64) {
    batches(times, |server| server, |nodes| nodes.ordered(Payload::of(16)));
}

pub(super) fn concurrent(times: u64) {
    batches(times, |server| server, |nodes| nodes.concurrent(Payload::of(16)));
}

pub(super) fn intercepted(times: u64) {
    let check = |call: ServerCall, next: Next| async move {
        if call.metadata().contains_key("traceparent") {
            next.run(call).await
        } else {
            Err(Status::invalid_argument("no trace"))
        }
    };
    let call = |nodes: &Configuration| {
        let mut metadata = MetadataMap::new();
        metadata.insert("traceparent", MetadataValue::from_static(TRACE_PARENT));
        nodes.concurrent(Payload::of(16)).metadata(metadata).retry(Retry::up_to(3))
    };
    batches(times, |server| server.interceptor(check), call);
}

/// Makes a batch of calls to three nodes in memory, so many times.
fn batches(
    times: u64,
    options: impl Fn(ServerBuilder) -> ServerBuilder,
    call: impl Fn(&Configuration) -> QuorumCall<Payload, Payload>,
) {
    current_thread().block_on(async {
        let (network, addresses) = (Network::new(), ["node1:1", "node2:1", "node3:1"]);
        for address in addresses {
            let server = options(Server::builder().add_service(StoreServer::new(Actor::start())));
            tokio::spawn(server.serve_with_incoming(network.listen(address)));
        }
        let builder = Configuration::builder().connector(network).nodes(addresses);
        let nodes = builder.connect().await.expect("live servers");
        for _ in 0..times {
            for replies in (0..BATCH).map(|_| call(&nodes).send()).collect::<Vec<_>>() {
                replies.all().await.expect("three live nodes");
            }
        }
    });
}
