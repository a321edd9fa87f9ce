//! The hosts in a plan: nodes, their proxies, and a client that sends invalid input.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use gorums::testing::catalog::{ConfigurationSetting, ServerSetting, SystemSetting};
use gorums::testing::sim::{self, Host, Sim};
use gorums::{CallType, Connector, Method, QuorumTarget, ServerError, ServerHandle, System};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use crate::draw::{chance, millis, number};
use crate::http2::Http2;
use crate::nested::{Members, Pong, ProbeServer, RelayServer};
use crate::plan::{BUSY, Feature, Route, limits};
use crate::record::Scenario;
use crate::resets::ResetFilter;
use crate::service::Replica;
use crate::{SECOND, builders};

/// The hosts that make up one node.
#[derive(Clone)]
pub struct NodeHosts {
    pub node: Host,
    pub proxy: Option<Host>,
    /// The most recently started server.
    pub server: Rc<RefCell<Option<ServerHandle>>>,
    pub http2: Http2,
}

impl NodeHosts {
    pub fn start(sim: &Sim, scenario: &Arc<Scenario>, id: u32) -> Self {
        let http2 = Http2 { keepalive: scenario.plan.swarm.limits.server_keepalive, go_away: Arc::default() };
        let server = Rc::<RefCell<_>>::default();

        let node = {
            let scenario = scenario.clone();
            let http2 = http2.clone();
            let server = server.clone();
            sim.node(id, async move |host| {
                if scenario.plan.swarm.has(Feature::Members) {
                    Box::pin(serve_as_member(&host, &scenario, http2.clone(), &server)).await
                } else {
                    Box::pin(serve(&host, &scenario, http2.clone(), &server)).await
                }
            })
        };

        let proxy = (scenario.plan.route(id) == Route::Proxied).then(|| {
            let http2 = http2.clone();
            let address = node.address();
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
    scenario: &Arc<Scenario>,
    http2: Http2,
    handle: &RefCell<Option<ServerHandle>>,
) -> sim::Result {
    let node = host.id().get();
    let plan = &scenario.plan;

    let peers = if chance(0.5) {
        let others = plan.addresses().filter(|(id, _)| *id != node);
        builders::options(host, plan).node_map(others).local_node(node, ProbeServer::new(Pong))
    } else {
        builders::configuration(host, plan)
    };
    limits::count(&ConfigurationSetting::of(&peers));

    let replica = Replica::new(node, scenario, peers.connect_lazy()?);
    let server = builders::server(host, scenario).add_service(replica).add_service(ProbeServer::new(Pong));
    limits::count(&ServerSetting::of(&server));

    if plan.route(node) == Route::Mounted {
        let mounted = server.mount()?;
        handle.replace(Some(mounted.handle()));
        return http2.host(host, mounted).await;
    }

    let server = server.with_incoming(host.listen());
    handle.replace(Some(server.handle()));
    match server.serve().await {
        // The drawn drain timeout can be too short for the accepted work. `stops.rs` checks this error.
        Ok(()) | Err(ServerError::Drain(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn serve_as_member(
    host: &Host,
    scenario: &Arc<Scenario>,
    http2: Http2,
    handle: &RefCell<Option<ServerHandle>>,
) -> sim::Result {
    let node = host.id().get();
    let plan = &scenario.plan;

    let server = builders::server(host, scenario).add_service(ProbeServer::new(Pong));
    limits::count(&ServerSetting::of(&server));

    let mut member = System::builder().own(node).node_map(plan.addresses());
    member = member.server(server).configuration(builders::options(host, plan));
    if plan.route(node) == Route::Proxied {
        // Only `bind` uses the listen address, and a simulation cannot call `bind`. Setting the address here
        // only verifies that no peer dials it.
        member = member.listen(host.address());
    }
    limits::count(&SystemSetting::of(&member));

    let (bound, mounted) = if plan.route(node) == Route::Mounted {
        member.mount().map(|(bound, mounted)| (bound, Some(mounted)))?
    } else {
        (member.with_incoming(host.listen())?, None)
    };
    handle.replace(Some(bound.server().clone()));

    let members = bound.configuration().clone();
    let bound = bound.add_service(Replica::new(node, scenario, members.clone()));
    let _system = bound.add_service(RelayServer::new(Members(members))).serve();

    match mounted {
        Some(mounted) => http2.host(host, mounted).await,
        None => std::future::pending().await,
    }
}

/// Checks G9 by sending the nodes invalid input at every protocol layer. The oracle checks the other clients'
/// calls as usual.
pub async fn send_bad_input(host: &Host, scenario: &Scenario) -> sim::Result {
    /// A method whose requests do not decode as `Work` in any codec.
    static WRONG_TYPE: Method<Bytes, ()> = Method::prost("simulation.Log.Add", CallType::QuorumCall);
    static UNKNOWN: Method<Bytes, ()> = Method::prost("simulation.Log.Unknown", CallType::QuorumCall);

    let nodes = builders::configuration(host, &scenario.plan).connect_lazy()?;
    while sim::elapsed() < BUSY {
        sleep(millis(100..=800)).await;
        let noise: Bytes = (0..number(1..=300)).map(|_| number(0..=255) as u8).collect();
        let node = scenario.plan.address(number(1..=scenario.plan.routes.len()) as u32);

        match number(0..=3) {
            0 => drop(timeout(SECOND, send_raw(host, &node, noise)).await),
            1 => drop(timeout(SECOND, send_on_stream(host, &node, noise)).await),
            layer => {
                // Postcard is not self-describing, so some random bytes would decode as `Work`. This prefix
                // overflows its integer encoding.
                let noise: Bytes = [&[0xff; 200][..], &noise].concat().into();
                let method = if layer == 2 { &WRONG_TYPE } else { &UNKNOWN };
                if QuorumTarget::quorum_call(&nodes, method, noise).timeout(SECOND).first().await.is_ok() {
                    scenario
                        .violation("G9 bad input is refused", format_args!("{} succeeded", method.name()));
                }
            }
        }
        sim::reached("bad input was sent");
    }
    Ok(())
}

/// Sends bytes that are not valid HTTP/2.
async fn send_raw(host: &Host, node: &str, noise: Bytes) -> sim::Result {
    Ok(host.connect(node.into()).await?.write_all(&noise).await?)
}

/// Opens a node stream and sends a message that is not a valid envelope.
async fn send_on_stream(host: &Host, node: &str, noise: Bytes) -> sim::Result {
    let (mut sender, connection) =
        h2::client::handshake(ResetFilter(host.connect(node.into()).await?)).await?;
    let request = http::Request::post(format!("http://{node}{}", gorums::wire::NODE_STREAM));
    let (response, mut stream) =
        sender.send_request(request.header("content-type", "application/grpc").body(())?, false)?;

    let prefix = [&[0][..], &(noise.len() as u32 + 1).to_be_bytes(), &[0xff]].concat();
    stream.send_data([&prefix[..], &noise].concat().into(), false)?;

    let (ended, _) = futures_util::future::join(connection, response).await;
    Ok(ended?)
}
