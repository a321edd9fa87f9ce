//! The nodes of a plan, the proxies in front of them, and a client that sends them nonsense.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use gorums::testing::sim::{self, Host, Sim};
use gorums::{
    CallType, Configuration, ConfigurationBuilder, Connector, Method, QuorumTarget, Server, ServerHandle,
};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use crate::SECOND;
use crate::draw::{millis, number};
use crate::http2::Http2;
use crate::plan::{BUSY, Feature, Plan, Route};
use crate::record::Scene;
use crate::service::{LogServer, Pong, ProbeServer, Replica};

/// The hosts that make up one node.
#[derive(Clone)]
pub struct NodeHosts {
    pub node: Host,
    pub proxy: Option<Host>,
    /// The server that has started last.
    pub server: Rc<RefCell<Option<ServerHandle>>>,
    pub http2: Http2,
}

impl NodeHosts {
    pub fn start(sim: &Sim, scene: &Arc<Scene>, id: u32) -> Self {
        let http2 = Http2 { keepalive: scene.plan.swarm.limits.keepalive, go_away: Arc::default() };
        let server = Rc::<RefCell<_>>::default();
        let node = {
            let (scene, http2, server) = (scene.clone(), http2.clone(), server.clone());
            sim.node(id, async move |host| serve(&host, &scene, http2.clone(), &server).await)
        };
        let proxy = (scene.plan.route(id) == Route::Proxied).then(|| {
            let (http2, address) = (http2.clone(), node.address());
            sim.host(format!("proxy{id}"), async move |host| http2.clone().proxy(&host, &address).await)
        });
        Self { node, proxy, server, http2 }
    }

    pub fn all(&self) -> impl Iterator<Item = &Host> {
        std::iter::once(&self.node).chain(&self.proxy)
    }
}

async fn serve(
    host: &Host,
    scene: &Arc<Scene>,
    http2: Http2,
    handle: &RefCell<Option<ServerHandle>>,
) -> sim::Result {
    let (node, limits) = (host.id().get(), scene.plan.swarm.limits);
    let peers = configuration(host, &scene.plan).connect_lazy()?;
    let replica = Replica { node, scene: scene.clone(), peers, lock: tokio::sync::Mutex::default() };
    let mut server = Server::builder().node_id(host.id()).add_service(LogServer::new(replica));
    server = server.add_service(ProbeServer::new(Pong));
    if !limits.are_default {
        server = server.max_message_size(limits.message).max_concurrent_requests(limits.handlers);
        server = server.drop_abandoned_handlers(scene.plan.swarm.has(Feature::DroppedHandlers));
        if scene.plan.swarm.has(Feature::LimitedHandlers) {
            for method in ["AddOne", "SetOne", "Add", "Set", "Hint", "Spread"] {
                server = server.max_concurrent_handlers(format!("simulation.Log.{method}"), number(1..=3));
            }
        }
    }
    let route = scene.plan.route(node);
    if route == Route::Mounted {
        let mounted = server.mount()?;
        handle.replace(Some(mounted.handle()));
        return http2.host(host, mounted).await;
    }
    if !limits.are_default {
        server = server
            .keepalive(limits.keepalive.0, limits.keepalive.1)
            .handshake_timeout(SECOND)
            .idle_timeout(SECOND);
    }
    let server =
        server.lean_frames(route != Route::Direct { lean_frames: false }).with_incoming(host.listen());
    handle.replace(Some(server.handle()));
    Ok(server.serve().await?)
}

fn address(plan: &Plan, node: u32) -> String {
    format!("{}{node}:9000", if plan.route(node) == Route::Proxied { "proxy" } else { "node" })
}

/// A configuration of all nodes with the options of the plan.
pub fn configuration(host: &Host, plan: &Plan) -> ConfigurationBuilder {
    let nodes = plan.nodes().map(|node| (node, address(plan, node)));
    let (builder, limits) =
        (Configuration::builder().node_map(nodes).connector(host.clone()), plan.swarm.limits);
    if limits.are_default {
        return builder;
    }
    let builder = builder.keepalive(limits.keepalive.0, limits.keepalive.1).backoff(limits.backoff);
    builder
        .connect_timeout(limits.connect_timeout)
        .queue_limit(limits.queue)
        .short_pauses(plan.swarm.has(Feature::ShortPauses))
}

/// G9: sends the nodes input that is invalid at each layer. The oracle then judges the calls of the other clients as usual.
pub async fn send_bad_input(host: &Host, scene: &Scene) -> sim::Result {
    /// Its requests are no `Work`, whose first field is a number.
    static WRONG_TYPE: Method<Bytes, ()> = Method::prost("simulation.Log.Add", CallType::QuorumCall);
    static UNKNOWN: Method<Bytes, ()> = Method::prost("simulation.Log.Unknown", CallType::QuorumCall);
    let nodes = configuration(host, &scene.plan).connect_lazy()?;
    while sim::elapsed() < BUSY {
        sleep(millis(100..=800)).await;
        let noise: Bytes = (0..number(1..=300)).map(|_| number(0..=255) as u8).collect();
        let node = address(&scene.plan, number(1..=scene.plan.routes.len()) as u32);
        match number(0..=3) {
            0 => drop(timeout(SECOND, send_raw(host, &node, noise)).await),
            1 => drop(timeout(SECOND, send_on_stream(host, &node, noise)).await),
            layer => {
                let method = if layer == 2 { &WRONG_TYPE } else { &UNKNOWN };
                if QuorumTarget::quorum_call(&nodes, method, noise).timeout(SECOND).first().await.is_ok() {
                    scene.violation("G9 bad input is refused", format_args!("{} succeeded", method.name()));
                }
            }
        }
        sim::reached("bad input was sent");
    }
    Ok(())
}

/// Bytes that are no HTTP/2.
async fn send_raw(host: &Host, node: &str, noise: Bytes) -> sim::Result {
    Ok(host.connect(node.into()).await?.write_all(&noise).await?)
}

/// A node stream with a message that is no envelope.
async fn send_on_stream(host: &Host, node: &str, noise: Bytes) -> sim::Result {
    let (mut sender, connection) = h2::client::handshake(host.connect(node.into()).await?).await?;
    let request = http::Request::post(format!("http://{node}{}", gorums::wire::NODE_STREAM));
    let (response, mut stream) =
        sender.send_request(request.header("content-type", "application/grpc").body(())?, false)?;
    let prefix = [&[0][..], &(noise.len() as u32 + 1).to_be_bytes(), &[0xff]].concat();
    stream.send_data([&prefix[..], &noise].concat().into(), false)?;
    let (ended, _) = futures_util::future::join(connection, response).await;
    Ok(ended?)
}
