//! Clients and members reach their nodes through each real proxy.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, missing_docs, reason = "only tests use this")]

use std::time::Duration;

use futures_util::future::join_all;
use gorums::{
    Code, Configuration, ConfigurationBuilder, MembersOnly, MetadataMap, NodeErrorKind, NodeId, Server,
    ServerContext, ServerHandle, Status, System,
};
use proxies::{Kind, PATIENCE, Proxy};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

macro_rules! behind_each_proxy {
    ($($test:ident,)*) => {$(
        mod $test {
            mod needs_proxies {
                behind_each_proxy!(@ $test nginx Nginx "needs nginx");
                behind_each_proxy!(@ $test haproxy Haproxy "needs haproxy");
                behind_each_proxy!(@ $test pooling_haproxy PoolingHaproxy "needs haproxy");
            }
            mod needs_traefik {
                behind_each_proxy!(@ $test traefik Traefik "needs Traefik");
            }
        }
    )*};
    (@ $test:ident $name:ident $kind:ident $reason:literal) => {
        #[tokio::test]
        #[ignore = $reason]
        async fn $name() {
            crate::$test(proxies::Kind::$kind).await;
        }
    };
}

behind_each_proxy! {
    large_messages_pass_on_every_order_key,
    members_call_one_another_and_call_back,
    each_stream_keeps_its_client_identity,
    rejected_client_runs_no_handler_on_any_order_key,
    reload_loses_no_calls_and_new_order_keys_work,
    graceful_shutdown_delivers_replies_on_every_order_key,
    node_is_connected_only_when_backend_is_up,
}

mod sustained {
    behind_each_proxy! { idle_stream_outlasts_default_timeouts, }
}

#[gorums::service(package = "proxies")]
trait Probe {
    async fn echo(&self, ctx: &ServerContext, bytes: Vec<u8>) -> Result<Vec<u8>, Status>;
    async fn name(&self, ctx: &ServerContext, request: ()) -> Result<u32, Status>;
    /// Identifies the caller by its peer id, its reply to a callback, and its metadata.
    async fn who(&self, ctx: &ServerContext, request: ()) -> Result<String, Status>;
    /// Records the number, and returns it once the gate is open.
    async fn pass(&self, ctx: &ServerContext, number: u32) -> Result<u32, Status>;
}

#[gorums::service(package = "proxies")]
trait Internal {
    async fn secret(&self, ctx: &ServerContext, request: ()) -> Result<u32, Status>;
}

#[derive(Clone, Default)]
struct Handlers {
    id: u32,
    recorded: watch::Sender<Vec<u32>>,
    is_gate_closed: watch::Sender<bool>,
}

impl Handlers {
    async fn wait_for_recorded(&self, count: usize) {
        timeout(PATIENCE, self.recorded.subscribe().wait_for(|recorded| recorded.len() >= count))
            .await
            .unwrap()
            .unwrap();
    }
}

impl Probe for Handlers {
    async fn echo(&self, _: &ServerContext, bytes: Vec<u8>) -> Result<Vec<u8>, Status> {
        Ok(bytes)
    }

    async fn name(&self, _: &ServerContext, (): ()) -> Result<u32, Status> {
        Ok(self.id)
    }

    async fn who(&self, ctx: &ServerContext, (): ()) -> Result<String, Status> {
        ctx.release();
        let answer = match ctx.caller() {
            Some(caller) => caller.name(()).timeout(PATIENCE).await?,
            None => 0,
        };
        let tenant = ctx.connection_metadata().get("tenant").unwrap().to_str().unwrap();
        Ok(format!("{} {answer} {tenant}", ctx.peer_id().map_or(0, NodeId::get)))
    }

    async fn pass(&self, _: &ServerContext, number: u32) -> Result<u32, Status> {
        self.recorded.send_modify(|recorded| recorded.push(number));
        self.is_gate_closed.subscribe().wait_for(|is_gate_closed| !is_gate_closed).await.unwrap();
        Ok(number)
    }
}

impl Internal for Handlers {
    async fn secret(&self, _: &ServerContext, (): ()) -> Result<u32, Status> {
        Ok(self.id)
    }
}

/// Starts node 1 of a three-node membership. The node rejects requests from the tenant named `stranger`.
async fn serve(proxy: &Proxy) -> (Handlers, ServerHandle) {
    let handlers = Handlers { id: 1, ..Handlers::default() };
    let server = Server::builder().membership(1, [1, 2, 3]).unwrap().drain_timeout(PATIENCE);
    let server = server.add_service(ProbeServer::new(handlers.clone()));
    let server = server.add_service(MembersOnly(InternalServer::new(handlers.clone())));
    let server = server.on_connect(|client| async move {
        let is_stranger = client.metadata().get("tenant").is_none_or(|tenant| tenant == "stranger");
        if is_stranger { Err(Status::permission_denied("no strangers")) } else { Ok(()) }
    });

    let server = server.bind(proxy.back.address()).await.unwrap();
    let handle = server.handle();
    tokio::spawn(server.serve());
    (handlers, handle)
}

fn tenant_builder(tenant: &str) -> ConfigurationBuilder {
    let mut metadata = MetadataMap::new();
    metadata.insert("tenant", tenant.parse().unwrap());
    Configuration::builder().metadata(metadata).timeout(PATIENCE).connect_timeout(PATIENCE)
}

fn client(proxy: &Proxy, tenant: &str) -> Configuration {
    tenant_builder(tenant).node(1, proxy.front.address()).connect_lazy().unwrap()
}

async fn member(id: u32, listen: &str, nodes: impl IntoIterator<Item = (u32, String)>) -> System {
    let system = System::builder()
        .own(id)
        .node_map(nodes)
        .listen(listen)
        .configuration(tenant_builder(&format!("m{id}")));
    system.bind().await.unwrap().add_service(ProbeServer::new(Handlers { id, ..Handlers::default() })).serve()
}

/// The messages exceed the flow-control windows and the proxies' body size limits.
async fn large_messages_pass_on_every_order_key(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    serve(&proxy).await;
    let nodes = client(&proxy, "a");
    let node = nodes.node(1).unwrap();
    assert_eq!(node.name(()).order_key(2).await.unwrap(), 1);

    let calls = (0..9).map(|call| node.echo(vec![call; 2 << 20]).order_key(call % 3).send());
    for (reply, call) in join_all(calls).await.into_iter().zip(0..) {
        assert!(reply.unwrap() == vec![call; 2 << 20]);
    }
    assert_eq!(node.stats().connections, 1);
}

async fn members_call_one_another_and_call_back(kind: Kind) {
    let proxies = join_all([kind; 3].map(Proxy::start)).await;
    let mut members = Vec::new();
    for (id, proxy) in (1..).zip(&proxies) {
        let nodes = (1..).zip(proxies.iter().map(|proxy| proxy.front.address()));
        members.push(member(id, &proxy.back.address(), nodes).await);
    }

    for member in &members {
        timeout(PATIENCE, member.wait_for_peers(|peers| peers.len() == 3)).await.unwrap().unwrap();
    }

    for member in &members {
        let id = member.id();
        let dialled = member.configuration().without([id]);
        let accepted = member.peers().without([id]);
        for node in dialled.iter().chain(&accepted) {
            assert_eq!(node.name(()).wait_for_ready(true).await.unwrap(), node.id().get());
            assert!(node.echo(vec![7; 2 << 20]).timeout(PATIENCE).await.unwrap() == vec![7; 2 << 20]);
        }
        for (node, key) in dialled.iter().flat_map(|node| [(node, 0), (node, 1)]) {
            assert_eq!(node.who(()).order_key(key).await.unwrap(), format!("{id} {id} m{id}"));
        }
    }
}

async fn each_stream_keeps_its_client_identity(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    serve(&proxy).await;
    let member = |id| member(id, "127.0.0.1:0", [(1, proxy.front.address()), (id, "127.0.0.1:0".into())]);
    let members = [member(2).await, member(3).await];
    let plain = client(&proxy, "plain");
    let [second, third] = members.each_ref().map(System::configuration);
    second.wait_connected().await.unwrap();

    for key in [1, 0, 2] {
        for (nodes, who, secret) in [
            (&plain, "0 0 plain", Err(Some(Code::PermissionDenied))),
            (second, "2 2 m2", Ok(1)),
            (third, "3 3 m3", Ok(1)),
        ] {
            let node = nodes.node(1).unwrap().with_order_key(key);
            assert_eq!(
                node.secret(()).await.map_err(|error| error.status().map(Status::code)),
                secret,
                "{who}"
            );
            assert_eq!(node.who(()).await.unwrap(), who, "key {key}");
        }
    }
}

async fn rejected_client_runs_no_handler_on_any_order_key(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    let (handlers, _) = serve(&proxy).await;
    let admitted = client(&proxy, "a");
    admitted.nodes()[0].pass(1).await.unwrap();

    for key in [1, 0].repeat(5) {
        let error = client(&proxy, "stranger").nodes()[0].pass(0).order_key(key).await.unwrap_err();
        assert!(format!("{error:#}").contains("no strangers"), "key {key}: {error:#}");
        assert!(!error.is_ambiguous(), "key {key}: {error:#}");
    }

    admitted.nodes()[0].pass(2).order_key(1).await.unwrap();
    assert_eq!(*handlers.recorded.borrow(), [1, 2]);
}

async fn reload_loses_no_calls_and_new_order_keys_work(kind: Kind) {
    let mut proxy = Proxy::start(kind).await;
    let (handlers, _) = serve(&proxy).await;
    let nodes = client(&proxy, "a");
    let node = nodes.node(1).unwrap();
    let pass = |number: u32| node.pass(number).order_key((number % 2) as u8).send();

    for new_key in [2, 3] {
        handlers.is_gate_closed.send_replace(true);
        let mut calls: Vec<_> = (0..10).map(pass).collect();
        handlers.wait_for_recorded(2).await;

        proxy.reload().await;
        calls.extend((10..20).map(pass));
        assert_eq!(node.name(()).order_key(new_key).await.unwrap(), 1);
        calls.extend((20..30).map(pass));

        handlers.is_gate_closed.send_replace(false);
        assert!(join_all(calls).await.into_iter().map(Result::unwrap).eq(0..30));

        // The calls on each order key were handled in order.
        let mut recorded = handlers.recorded.send_replace(Vec::new());
        recorded.sort_by_key(|number| number % 2);
        assert_eq!(recorded, (0..30).step_by(2).chain((1..30).step_by(2)).collect::<Vec<_>>());
        proxy.drained().await;
    }
}

async fn graceful_shutdown_delivers_replies_on_every_order_key(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    let (handlers, server) = serve(&proxy).await;
    let nodes = client(&proxy, "a");

    handlers.is_gate_closed.send_replace(true);
    let calls = [1, 2].map(|key| nodes.nodes()[0].pass(key.into()).order_key(key).send());
    handlers.wait_for_recorded(2).await;

    let finish = async {
        // The stream for key 0 has no calls in flight, so it may close during this delay.
        sleep(Duration::from_millis(200)).await;
        handlers.is_gate_closed.send_replace(false);
        assert!(join_all(calls).await.into_iter().map(Result::unwrap).eq([1, 2]));
    };
    tokio::select! {
        biased;
        () = async { server.shutdown().await; std::future::pending().await } => {}
        () = finish => {}
    }
}

async fn node_is_connected_only_when_backend_is_up(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    let nodes = Configuration::builder().node(1, proxy.front.address());
    nodes.connect().await.unwrap_err();

    let nodes = client(&proxy, "a");
    let node = nodes.node(1).unwrap();
    let results = join_all([0, 1].map(|key| node.pass(0).order_key(key).send())).await;
    for error in results.into_iter().map(Result::unwrap_err) {
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error:#}");
        assert!(!node.is_connected(), "{error:#}");
    }

    let (handlers, _) = serve(&proxy).await;
    assert_eq!(node.pass(1).order_key(1).wait_for_ready(true).await.unwrap(), 1);
    assert_eq!(*handlers.recorded.borrow(), [1]);
}

async fn idle_stream_outlasts_default_timeouts(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    let (handlers, _) = serve(&proxy).await;
    let nodes = client(&proxy, "a");

    handlers.is_gate_closed.send_replace(true);
    let call = nodes.nodes()[0].pass(1).timeout(4 * PATIENCE).send();
    sleep(Duration::from_secs(70)).await;
    handlers.is_gate_closed.send_replace(false);
    assert_eq!(call.await.unwrap(), 1);
}
