//! Tests how a client finds the leader and batches its calls.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::testing::Network;
use gorums::{Configuration, Server, ServerBuilder, ServerContext, ServerTls, Status};
use raft::proto::{ClusterIdentity, IdentifyRequest, Identity, IdentityServer};
use test_support::Ca;
use tso::proto::{LeaderHint, StatusRequest, Timestamps, TimestampsRequest, Tso, TsoServer, TsoStatus};
use tso::{Client, Error};

const SECOND: Duration = Duration::from_secs(1);

/// A fake node with a scripted reply.
#[derive(Clone, Default)]
struct Fake {
    calls: Arc<AtomicU64>,
    next: Arc<AtomicU64>,
    reply: Arc<Mutex<Reply>>,
}

#[derive(Clone, Default)]
enum Reply {
    /// Grants timestamps in this term.
    Grant(u64),
    /// Redirects the client to another node.
    Redirect(LeaderHint),
    #[default]
    NoLeader,
}

impl Fake {
    fn set_reply(&self, reply: Reply) {
        *self.reply.lock().unwrap() = reply;
    }

    fn server(&self) -> ServerBuilder {
        Server::builder()
            .add_service(TsoServer::new(self.clone()))
            .add_service(IdentityServer::new(self.clone()))
    }
}

/// The cluster has no id yet.
impl Identity for Fake {
    async fn identify_cluster(
        &self,
        _: &ServerContext,
        _: IdentifyRequest,
    ) -> Result<ClusterIdentity, Status> {
        Ok(ClusterIdentity::default())
    }
}

impl Tso for Fake {
    async fn get_timestamps(
        &self,
        _: &ServerContext,
        request: TimestampsRequest,
    ) -> Result<Timestamps, Status> {
        self.calls.fetch_add(1, Relaxed);

        let reply = self.reply.lock().unwrap().clone();
        match reply {
            Reply::Grant(epoch) => {
                let first = self.next.fetch_add(request.count.into(), Relaxed);
                Ok(Timestamps { first, count: request.count, epoch })
            }
            Reply::Redirect(leader) => Err(Error::NotServing { leader: Some(leader) }.into()),
            Reply::NoLeader => Err(Error::NotServing { leader: None }.into()),
        }
    }

    async fn get_status(&self, _: &ServerContext, _: StatusRequest) -> Result<TsoStatus, Status> {
        Ok(TsoStatus::default())
    }

    async fn ping(&self, _: &ServerContext, _: TimestampsRequest) -> Result<Timestamps, Status> {
        Ok(Timestamps::default())
    }
}

/// Serves a fake node at an address on an in-memory network.
fn serve_at(network: &Network, address: &str, fake: &Fake, tls: Option<ServerTls>) {
    let mut server = fake.server();
    if let Some(tls) = tls {
        server = server.tls(tls);
    }
    tokio::spawn(server.with_incoming(network.listen(address)).serve());
}

/// Serves a fake node on a free port, and returns its address.
async fn serve(fake: &Fake) -> String {
    let bound = fake.server().bind("127.0.0.1:0").await.unwrap();
    let address = bound.local_addr().to_string();
    tokio::spawn(bound.serve());
    address
}

fn hint(node: u32, address: &str, epoch: u64) -> Reply {
    Reply::Redirect(LeaderHint { node, address: address.to_owned(), epoch })
}

#[tokio::test(start_paused = true)]
async fn client_follows_hints_to_unknown_nodes_but_not_to_earlier_terms() {
    let first = Fake::default();
    let second = Fake::default();
    let third = Fake::default();
    let network = Network::new();
    for (address, fake) in [("node1:1", &first), ("node2:1", &second), ("node3:1", &third)] {
        serve_at(&network, address, fake, None);
    }

    first.set_reply(hint(2, "node2:1", 5));
    second.set_reply(Reply::Grant(5));
    let connections = Configuration::builder().connector(network.clone());
    let client = Client::builder().nodes([(1, "node1:1")]).timeout(SECOND).connections(connections);
    let client = client.build().unwrap();

    assert_eq!(client.get_batch(3).await.unwrap().epoch(), 5);
    assert_eq!(first.calls.load(Relaxed), 1);
    assert_eq!(second.calls.load(Relaxed), 1);

    client.get().await.unwrap();
    assert_eq!(first.calls.load(Relaxed), 1, "the client should remember the leader");

    // The leader steps down, and a stale hint points to an earlier leader that is still granting timestamps.
    second.set_reply(Reply::NoLeader);
    first.set_reply(hint(3, "node3:1", 4));
    third.set_reply(Reply::Grant(4));
    assert!(client.get().await.is_err());
    assert_eq!(third.calls.load(Relaxed), 0, "the client followed a stale hint");

    // The client also rejects timestamps that were granted in an earlier term.
    second.set_reply(Reply::Grant(4));
    assert!(client.get().await.is_err());

    second.set_reply(Reply::Grant(6));
    assert_eq!(client.get_batch(1).await.unwrap().epoch(), 6);
}

#[tokio::test]
async fn client_follows_hint_to_new_node_at_reused_address() {
    let follower = Fake::default();
    let new = Fake::default();
    let server =
        Server::builder().node_id(gorums::NodeId::new(4).unwrap()).add_service(TsoServer::new(new.clone()));
    let bound = server.bind("127.0.0.1:0").await.unwrap();
    let reused = bound.local_addr().to_string();
    tokio::spawn(bound.serve());

    follower.set_reply(hint(4, &reused, 5));
    new.set_reply(Reply::Grant(5));

    let nodes = [(1, reused), (2, serve(&follower).await), (3, serve(&follower).await)];
    let client = Client::builder().nodes(nodes).build().unwrap();
    assert_eq!(client.get_batch(1).await.unwrap().epoch(), 5);
}

#[tokio::test]
async fn concurrent_callers_share_requests_and_get_unique_timestamps() {
    let fake = Fake::default();
    fake.set_reply(Reply::Grant(1));
    let client = Client::builder().nodes([(1, serve(&fake).await)]).build().unwrap();

    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let client = client.clone();
        callers.spawn(async move { client.get_batch(3).await.unwrap().iter().collect::<Vec<_>>() });
    }

    let mut all: Vec<_> = callers.join_all().await.into_iter().flatten().collect();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 600);
    assert!(fake.calls.load(Relaxed) < 100, "{} calls for 200 callers", fake.calls.load(Relaxed));
}

#[tokio::test(start_paused = true)]
async fn hint_cannot_downgrade_tls_to_plaintext() {
    let ca = Ca::new("ca");
    let secured = Fake::default();
    let plain = Fake::default();
    let network = Network::new();
    serve_at(&network, "node1:1", &secured, Some(ca.server(&["node1"])));
    serve_at(&network, "node2:1", &plain, None);

    secured.set_reply(hint(2, "node2:1", 5));
    plain.set_reply(Reply::Grant(5));
    let connections = Configuration::builder().connector(network.clone()).tls(ca.client());
    let client = Client::builder().nodes([(1, "node1:1")]).timeout(SECOND).connections(connections);
    let client = client.build().unwrap();

    assert!(client.get().await.is_err());
    assert!(secured.calls.load(Relaxed) > 0);
    assert_eq!(plain.calls.load(Relaxed), 0);
}
