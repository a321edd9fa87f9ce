//! Units, servers and small services that many tests need.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use gorums_core::testing::Network;
use gorums_core::{Method, Methods, ServerBuilder, ServerContext, ServerHandle, Service, Status};

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);
pub const HOUR: Duration = Duration::from_secs(60 * 60);
pub const KIB: usize = 1 << 10;
pub const MIB: usize = 1 << 20;

/// Runs a server on a free port of the loopback address.
pub async fn spawn_tcp(server: ServerBuilder) -> (SocketAddr, ServerHandle) {
    let server = server.bind("127.0.0.1:0").await.unwrap();
    let running = (server.local_addr(), server.handle());
    tokio::spawn(server.serve());
    running
}

/// Runs a server at an address of a network in memory.
pub fn spawn_at(server: ServerBuilder, network: &Network, address: &str) -> ServerHandle {
    let server = server.with_incoming(network.listen(address));
    let handle = server.handle();
    tokio::spawn(server.serve());
    handle
}

/// A service of one method that has a reply. Its handler gets `state`.
pub fn answering<S: Send + Sync + 'static, Req: Send + 'static, Resp: Send + 'static, Fut>(
    method: &'static Method<Req, Resp>,
    state: S,
    handler: impl Fn(Arc<S>, ServerContext, Req) -> Fut + Clone + Send + Sync + 'static,
) -> impl Service
where
    Fut: Future<Output = Result<Resp, Status>> + Send + 'static,
{
    struct Registers<F>(F);

    impl<F: FnOnce(&mut Methods)> Service for Registers<F> {
        const NAME: &'static str = "test.Test";

        fn register(self, methods: &mut Methods) {
            self.0(methods);
        }
    }

    Registers(move |methods: &mut Methods| methods.two_way(method, &Arc::new(state), handler))
}
