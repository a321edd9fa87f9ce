//! A process retains almost no memory for peers that have connected and left.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums::testing::Network;
use gorums::{
    CallOptions, Committee, Configuration, ConfigurationBuilder, Incoming, PeerLimits, Server, ServerBuilder,
    Service, System,
};
use tokio::time::sleep;

use crate::{Replica, SECOND, StoreClient, StoreServer, Violations, live_bytes};

/// The number of peers that connect and leave.
const PEERS: u32 = 150;
/// The total memory that may be retained for all departed peers. It is not zero, because a server remembers
/// why it rejects each former member, and Tokio's queues never shrink.
const KEPT_BYTES: usize = 32 << 10;
/// With no connections left, only the test's own timer runs. Tokio's timer wheel wakes up at most once per
/// level.
const IDLE_WAKEUPS: u64 = 6;

pub async fn churn(violations: &mut Violations) {
    let limits = PeerLimits::new().requests_per_second(100).bytes_per_second(1 << 20);
    let limited = Server::builder().peer_limits(limits).max_peer_memory(1 << 30);

    after(violations, "clients", Server::builder(), async |world, ids| world.visit(ids, World::client).await)
        .await;
    after(violations, "clients with limits", limited, async |world, ids| {
        world.visit(ids, World::client).await;
    })
    .await;

    after(violations, "clients with callbacks", Server::builder(), async |world, ids| {
        world.visit(ids, |world| world.client().serve_callbacks(replica())).await;
    })
    .await;

    after(violations, "order keys", Server::builder().max_streams(256), async |world, keys| {
        let nodes = world.client().connect().await.unwrap();
        for key in keys {
            nodes.with_options(CallOptions::new().order_key(key as u8)).read(0).all().await.unwrap();
        }
    })
    .await;

    after(violations, "bans and rejections", Server::builder(), async |world, ids| {
        let server = world.system.server();
        (0..10 * ids.end).for_each(|number| server.ban(ip(number), 20 * SECOND));
        // One long-running ban must not keep the expired bans in memory, or cause the server to wake up.
        server.ban(ip(u32::MAX), 3_600 * SECOND);
        for _ in ids {
            world.client().connect().await.unwrap_err();
        }
    })
    .await;

    after(violations, "members that left", Server::builder(), async |world, ids| {
        world.system.set_committee(&committee(ids.chain([1]))).unwrap();
        sleep(SECOND).await;
        world.system.set_committee(&committee([1])).unwrap();
    })
    .await;
}

/// A key beyond the server's stream limit keeps trying to open its stream for as long as its client lives.
pub async fn excess_order_key(violations: &mut Violations) {
    let world = World::new(Server::builder().max_streams(1));
    let nodes = world.client().connect().await.unwrap();
    nodes.with_options(CallOptions::new().order_key(1)).read(0).all().await.unwrap_err();
    sleep(60 * SECOND).await;

    let idle = live_bytes();
    sleep(600 * SECOND).await;

    violations.check_heap("an excess order key", idle, KEPT_BYTES);
    world.system.stop().await.unwrap();
}

/// Runs `work` with a few peers to trigger all one-time allocations. Then runs it with many more, and checks
/// the memory and wake-ups that remain afterwards.
async fn after(
    violations: &mut Violations,
    name: &str,
    server: ServerBuilder,
    work: impl AsyncFn(&mut World, Range<u32>),
) {
    let mut world = World::new(server);
    work(&mut world, 2..4).await;
    sleep(60 * SECOND).await;

    let idle = live_bytes();
    work(&mut world, 4..4 + PEERS).await;
    sleep(60 * SECOND).await;

    violations.check_heap(name, idle, KEPT_BYTES);
    violations.check_wakeups(name, IDLE_WAKEUPS).await;
    world.system.stop().await.unwrap();
}

/// A single member, whose clients each have their own IP address.
struct World {
    network: Network,
    system: System,
}

impl World {
    fn new(server: ServerBuilder) -> Self {
        let network = Network::new();
        let incoming = network.listen("node1:1").zip(stream::iter(0..)).map(|(incoming, number)| {
            incoming.map(|incoming| Incoming::new(incoming.into_io(), Some(SocketAddr::new(ip(number), 1))))
        });

        let configuration = Configuration::builder().connector(network.clone());
        let builder =
            System::builder().own(1).committee(&committee([1])).server(server).configuration(configuration);
        Self { network, system: builder.with_incoming(incoming).unwrap().add_service(replica()).serve() }
    }

    fn client(&self) -> ConfigurationBuilder {
        Configuration::builder().connector(self.network.clone()).nodes(["node1:1"])
    }

    /// Connects one client per id and makes a call from each, then disconnects them all.
    async fn visit(&self, ids: Range<u32>, client: impl Fn(&Self) -> ConfigurationBuilder) {
        let mut clients = Vec::new();
        for _ in ids {
            let nodes = client(self).connect_lazy().unwrap();
            nodes.read(0).all().await.unwrap();
            clients.push(nodes);
        }

        // Asking for the list of clients must not keep them in memory.
        drop(self.system.clients());
    }
}

fn replica() -> impl Service {
    StoreServer::new(Replica { write_time: Duration::ZERO, _witness: Arc::default() })
}

fn ip(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(number).into()
}

fn committee(ids: impl IntoIterator<Item = u32>) -> Committee {
    Committee::without_keys(ids.into_iter().map(|id| (id, format!("node{id}:1")))).unwrap()
}
