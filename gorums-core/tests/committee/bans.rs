//! Disconnecting and banning individual peers.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use gorums::{
    ClientTls, Code, Connector, Health, Incoming, Next, PeerId, PinnedKeys, Server, ServerCall, ServerHandle,
};
use hyper_util::rt::TokioIo;
use tokio::time::sleep;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::service::{CallsClient, CallsNodeClient, CallsServer, Journal, assert_rejected, assert_served};
use crate::world::{World, committee, id, ids, key, settle};
use crate::{SECOND, assert_contains};

#[tokio::test(start_paused = true)]
async fn ban_applies_in_both_directions_until_it_ends() {
    for world in World::standalone_and_mounted() {
        let [first, second, third] = [1, 2, 3].map(|id| world.start(id, &committee(&[1, 2, 3])));
        let unclaimed = world.dialler().tls(ClientTls::pinned(&key(2), &PinnedKeys::default()));
        let unclaimed = unclaimed.committee(&committee(&[1])).connect().await.unwrap();

        first.system.server().ban(id(2), 60 * SECOND);
        settle().await;
        assert_rejected(&second.to(1), &first.journal, "node 2 is banned for another").await;
        assert_rejected(&unclaimed, &first.journal, "node 2 is banned for another").await;
        assert_rejected(&first.to(2), &second.journal, "node 2 is banned for another").await;
        assert_eq!(ids(&first.system.peers()), [1, 3]);
        assert_eq!(ids(&second.system.peers()), [2, 3]);
        assert_served(&third.to(1), &first.journal).await;

        sleep(65 * SECOND).await;
        assert_served(&second.to(1), &first.journal).await;

        first.system.server().ban(id(2), Duration::MAX);
        sleep(60 * SECOND).await;
        assert_eq!(ids(&first.system.peers()), [1, 3]);
        first.system.server().unban(id(2));
        assert_served(&first.to(2), &second.journal).await;
    }
}

#[tokio::test(start_paused = true)]
async fn disconnect_drops_waiting_requests_and_cancels_handlers() {
    for world in World::standalone_and_mounted() {
        let [first, second] = [1, 2].map(|id| world.start(id, &committee(&[1, 2])));
        settle().await;

        // On every route, start a handler that holds its turn, and queue another request behind it.
        let routes = [second.node(1), second.node(1).with_order_key(1), second.back_to(1).nodes()[0].clone()];
        let blocked = routes.each_ref().map(|node| tokio::spawn(node.block(Bytes::new()).into_future()));
        settle().await;
        for node in &routes {
            node.tell(7).await.unwrap();
        }
        settle().await;

        first.system.server().disconnect(id(2));
        settle().await;

        let errors = futures_util::future::join_all(blocked).await;
        let errors: Vec<_> = errors.into_iter().map(|result| result.unwrap().unwrap_err()).collect();
        assert!(errors.iter().all(gorums::NodeError::is_ambiguous), "the handlers had already started");
        assert_contains(&errors[0], "node 2 was disconnected deliberately");
        assert_eq!(first.journal.take(), [0_u32; 0]);
        assert_eq!(first.system.server().stats().handlers, 0);
        assert_served(&second.to(1), &first.journal).await;
    }
}

#[tokio::test(start_paused = true)]
async fn client_ban_covers_its_subnet_and_grpc_services() {
    let world = World::default();
    let journal = Journal::default();
    let listeners = [("bad:1", "[2001:db8::7]:1"), ("good:1", "[2001:db8:1::7]:1")].map(|(address, from)| {
        world.network.listen(address).map(move |io| Ok(Incoming::new(io?.into_io(), from.parse().ok())))
    });
    let server = Server::builder().add_service(CallsServer::new(journal.clone())).health(&Health::new());
    let bound = server.with_incoming(stream::select_all(listeners));
    let server = bound.handle();
    tokio::spawn(bound.serve());

    let network = world.network.clone();
    let connector = tower::service_fn(move |_| {
        let connecting = network.connect("bad:1".into());
        async { connecting.await.map(TokioIo::new) }
    });
    let endpoint = tonic::transport::Endpoint::from_static("http://bad:1");
    let mut health = HealthClient::new(endpoint.connect_with_connector_lazy(connector));
    let mut watch = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    watch.message().await.unwrap();

    server.ban(PeerId::Client("2001:db8::8".parse::<IpAddr>().unwrap()), 60 * SECOND);
    assert_contains(watch.message().await.unwrap_err(), "is banned");
    assert_eq!(health.check(HealthCheckRequest::default()).await.unwrap_err().code(), Code::PermissionDenied);

    let [bad, good] =
        ["bad:1", "good:1"].map(|address| world.dialler().nodes([address]).connect_lazy().unwrap());
    assert_rejected(&bad, &journal, "the client at 2001:db8:: is banned").await;
    assert_served(&good, &journal).await;
}

#[tokio::test(start_paused = true)]
async fn client_id_bans_and_unbans_its_client() {
    let world = World::default();
    let journal = Journal::default();
    let listeners = [("bad:1", "10.0.0.1:1"), ("good:1", "10.0.0.2:1")].map(|(address, from)| {
        world.network.listen(address).map(move |io| Ok(Incoming::new(io?.into_io(), from.parse().ok())))
    });
    let bound = Server::builder().add_service(CallsServer::new(journal.clone()));
    let bound = bound.with_incoming(stream::select_all(listeners));
    let server = bound.handle();
    tokio::spawn(bound.serve());

    let connect = |address| {
        world.dialler().nodes([address]).serve_callbacks(CallsServer::new(Journal::default())).connect()
    };
    let bad = connect("bad:1").await.unwrap();
    let client = server.clients().nodes()[0].id();
    let good = connect("good:1").await.unwrap();

    server.ban(client, Duration::MAX);
    sleep(60 * SECOND).await;
    assert_rejected(&bad, &journal, "the client at 10.0.0.1 is banned").await;
    assert_served(&good, &journal).await;
    assert_eq!(server.clients().len(), 1);

    server.unban(client);
    sleep(60 * SECOND).await;
    assert_served(&bad, &journal).await;
}

#[tokio::test(start_paused = true)]
async fn ban_from_handler_drops_remaining_requests_in_same_batch() {
    let world = World::default();
    let all = committee(&[1, 2]);
    let handle = Arc::new(OnceLock::<ServerHandle>::new());
    let server = handle.clone();
    let strict = Server::builder().interceptor(move |call: ServerCall, next: Next| {
        server.get().unwrap().ban(call.context().sender().unwrap(), 60 * SECOND);
        next.run(call)
    });
    let first = world.start_with(key(1), &all, strict);
    let second = world.start(2, &all);
    handle.set(first.system.server().clone()).unwrap();

    let _calls: Vec<_> = (0..20).map(|number| second.to(1).who(number).send()).collect();
    settle().await;

    assert_eq!(first.journal.take(), [0]);
}
