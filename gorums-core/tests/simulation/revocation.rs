//! Simulates nodes with SPIFFE certificates that revoke one member at different times, while hosts crash and
//! links fail.
//!
//! Once a node has banned that member, it must neither handle the member's requests nor accept its replies.
//! The same applies from the start to a member that was deployed with the wrong certificate.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::testing::sim::{self, Host, Nemesis, Sim, Simulation};
use gorums::{
    Backoff, CallOptions, ClientTls, Configuration, NodeId, PeerCertificates, Server, ServerContext,
    ServerTls, Status,
};
use test_support::Ca;
use tokio::time::sleep;

use crate::draw::{chance, millis, one_of};
use crate::verdict::Reach;
use crate::{MS, SECOND};

const NODES: [u32; 4] = [1, 2, 3, 4];
const REVOKED: u32 = 3;
/// The node whose certificate is on the revocation list, or belongs to another node or workload.
const MISCONFIGURED: u32 = 4;
/// The default serial number is derived from the random key, so its length could vary between runs.
const VALID_SERIAL: u64 = 1;
const LISTED_SERIAL: u64 = 2;
const PREFIX: &str = "spiffe://simulation/node/";
/// Faults occur until this time.
const BUSY: Duration = Duration::from_secs(2);
/// By this time, nodes 1 and 2 must have reached each other again.
const LIMIT: Duration = Duration::from_secs(6);
/// The timeout for calls and connections. It is short enough to allow several reconnects per run.
const TIMEOUT: Duration = Duration::from_millis(200);
const RARE_STATES: [&str; 4] = [
    "a vote before the ban",
    "a call after the ban",
    "a restart after the ban",
    "a call to the wrong certificate",
];

#[gorums_macros::service(package = "simulation")]
trait Ballot {
    async fn cast(&self, ctx: &ServerContext, sender: u32) -> Result<(), Status>;
}

/// The state of a run, which survives restarts.
#[derive(Default)]
struct Run {
    /// The nodes that have banned [`REVOKED`].
    banning: BTreeSet<u32>,
    /// The callers and targets of successful calls.
    reached: BTreeSet<(u32, u32)>,
}

#[derive(Clone)]
struct Voter {
    id: u32,
    run: Arc<Mutex<Run>>,
}

#[test]
#[ignore = "slow: takes seconds"]
fn revoked_and_misidentified_nodes_never_vote() {
    let report =
        Simulation::new().latency(MS..=3 * MS).time_limit(LIMIT).seeds(2).check_repeats().run(script);
    Reach { from_seeds: 60, states: &RARE_STATES, at_least: 10, rules: &[] }.check(&report);
}

async fn script(sim: Sim) {
    let ca = Ca::ed25519("ca");
    let run = Arc::<Mutex<Run>>::default();
    let hosts = NODES.map(|id| {
        let tls = match (id == MISCONFIGURED).then(|| one_of(&[Some("1"), Some("web"), None])) {
            Some(Some(other_name)) => issue(&ca, other_name, VALID_SERIAL),
            Some(None) => issue(&ca, &id.to_string(), LISTED_SERIAL),
            None => issue(&ca, &id.to_string(), VALID_SERIAL),
        };
        let voter = Voter { id, run: run.clone() };
        sim.node(id, async move |host| voter.serve(&host, tls.clone()).await)
    });

    sim.nemesis(Nemesis::during(BUSY).longest(300 * MS)).await;
    hosts.iter().for_each(Host::start);

    // Wait until the two healthy nodes can reach each other again.
    run.lock().unwrap().reached.clear();
    while !run.lock().unwrap().reached.is_superset(&[(1, 2), (2, 1)].into()) {
        sleep(SECOND / 10).await;
    }
}

fn issue(ca: &Ca, name: &str, serial: u64) -> (ServerTls, ClientTls) {
    let issued =
        ca.issue_with(&[&format!("{PREFIX}{name}")], |params| params.serial_number = Some(serial.into()));

    let trusted = ca.pem.clone() + &ca.revocation_list(&[LISTED_SERIAL]);
    let server = issued.server().client_ca_pem(&trusted).unwrap();
    let client = ClientTls::from_ca_pem(&trusted).unwrap();
    let client = client.identity_pem(&issued.certificate, &issued.key).unwrap();
    (server.identify(node_id), client.identify(node_id).skip_hostname_check())
}

fn node_id(peer: &PeerCertificates) -> Option<NodeId> {
    peer.uris().next()?.strip_prefix(PREFIX)?.parse().ok()
}

impl Voter {
    async fn serve(&self, host: &Host, (server, client): (ServerTls, ClientTls)) -> sim::Result {
        let server = Server::builder().tls(server).keepalive(TIMEOUT, TIMEOUT);
        let dialler =
            Configuration::builder().tls(client).keepalive(TIMEOUT, TIMEOUT).connect_timeout(TIMEOUT);
        let dialler = dialler.backoff(Backoff { initial: 50 * MS, max: TIMEOUT });
        let bound = host.system_with(|builder| builder.server(server).configuration(dialler))?;

        let revoked = NodeId::new(REVOKED).unwrap();
        if self.rejects(REVOKED) {
            bound.server().ban(revoked, Duration::MAX);
            sim::reached("a restart after the ban");
        }

        let system = bound.add_service(BallotServer::new(self.clone())).serve();
        loop {
            sleep(millis(1..=15)).await;
            if self.id != REVOKED && chance(0.02) && self.run.lock().unwrap().banning.insert(self.id) {
                system.server().ban(revoked, Duration::MAX);
            }

            let nodes = if chance(0.3) {
                system.peers()
            } else {
                system.configuration().with_options(CallOptions::new().order_key(one_of(&[0, 1])))
            };
            self.call(&nodes, one_of(&NODES)).await;
        }
    }

    async fn call(&self, nodes: &Configuration, target: u32) {
        let Some(node) = nodes.node(target).filter(|_| target != self.id) else { return };
        let is_ok = node.cast(self.id).timeout(TIMEOUT).await.is_ok();

        if self.rejects(target) {
            assert!(!is_ok, "node {target} voted for node {}", self.id);
            sim::reached(if target == REVOKED {
                "a call after the ban"
            } else {
                "a call to the wrong certificate"
            });
        } else if is_ok {
            sim::count("a vote before the ban", (target == REVOKED).into());
            self.run.lock().unwrap().reached.insert((self.id, target));
        }
    }

    fn rejects(&self, peer: u32) -> bool {
        peer == MISCONFIGURED || peer == REVOKED && self.run.lock().unwrap().banning.contains(&self.id)
    }
}

impl Ballot for Voter {
    async fn cast(&self, ctx: &ServerContext, sender: u32) -> Result<(), Status> {
        assert!(!self.rejects(sender), "node {} handled a request from node {sender}", self.id);
        assert_eq!(ctx.peer_certificates().unwrap().node_ids(), NodeId::new(sender).as_slice());
        Ok(())
    }
}
