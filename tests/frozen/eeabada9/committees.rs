//! Pinned keys, committees, bans and limits.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use gorums::testing::Network;
use gorums::{
    BoxedIo, ClientTls, Committee, ConfigError, Configuration, Connector, GrpcPeer, Incoming, NodeId,
    PeerCertificates, PeerId, PeerLimits, PinnedKeys, PrivateKey, PublicKey, Server, ServerContext,
    ServerHandle, ServerTls, Status, System, TlsError,
};
use tokio::time::sleep;
use tokio_rustls::rustls::ClientConfig;

use crate::{Outcome, SECOND};

#[gorums::service]
trait Validator {
    #[quorumcall]
    async fn caller(&self, ctx: &ServerContext, request: ()) -> Result<u32, Status>;
}

struct Honest;

impl Validator for Honest {
    async fn caller(&self, ctx: &ServerContext, (): ()) -> Result<u32, Status> {
        Ok(if let Some(PeerId::Node(id)) = ctx.sender() { id.get() } else { 0 })
    }
}

fn key(id: u32) -> PrivateKey {
    PrivateKey::ed25519([id as u8; 32])
}

fn committee(ids: &[u32]) -> Result<Committee, ConfigError> {
    Committee::new(ids.iter().map(|id| (*id, format!("node{id}:1"), key(*id).public_key())))
}

#[tokio::test(start_paused = true)]
async fn a_committee_bans_and_changes() -> Outcome {
    let (network, first, next, mut systems) =
        (Network::new(), committee(&[1, 2, 3])?, committee(&[1, 2])?, Vec::new());
    for id in first.node_ids() {
        let limits = PeerLimits::new().requests_per_second(5_000).bytes_per_second(20 << 20).connections(4);

        let builder = System::builder()
            .committee(&first)
            .key(key(id.get()))
            .server(Server::builder().peer_limits(limits).max_peer_memory(1 << 30).allow_anonymous_clients())
            .configuration(Configuration::builder().connector(network.clone()));
        let bound = builder.with_incoming(network.listen(first.address(id).unwrap()))?;
        systems.push(bound.add_service(ValidatorServer::new(Honest)).serve());
    }
    sleep(SECOND).await;
    let (second, to_first) =
        (first.node_id(first.key(2).unwrap()).unwrap(), systems[1].configuration().select([1])?);
    assert_eq!(to_first.caller(()).all().await?, 2);
    systems[0].server().ban(second, 600 * SECOND);
    sleep(SECOND).await;
    assert!(to_first.caller(()).all().await.is_err());
    systems[0].server().unban(second);
    systems[0].server().disconnect(PeerId::Client([192, 0, 2, 1].into()));

    let client = Configuration::builder().committee(&first).connector(network).connect_lazy()?;
    for system in &mut systems {
        system.set_committee(&next)?;
    }
    assert!(!next.contains(3));
    assert_eq!(systems[0].server().members().len(), 2);
    assert_eq!(client.switch_committee(&next)?.caller(()).all().await?, 0);
    assert_eq!(Committee::without_keys([(1, "node1:1")])?.key(1), None);
    let _: fn(&ServerHandle, &Committee) -> Result<(), ConfigError> = ServerHandle::set_committee;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pinned_keys() -> Outcome {
    let (network, public) = (Network::new(), PublicKey::from_bytes(key(1).public_key().as_der())?);
    let keys = PinnedKeys::new([(1, PublicKey::ed25519([0; 32]))])?;
    keys.replace([(1, public.clone()), (2, key(2).public_key())])?;
    assert_eq!((keys.node_id(&public), keys.key(1)), (NodeId::new(1), Some(public)));
    let server =
        Server::builder().tls(ServerTls::pinned(&key(1), &keys)).add_service(ValidatorServer::new(Honest));
    tokio::spawn(server.serve_with_incoming(network.listen("node1:1")));
    for (tls, is_let_in) in
        [(ClientTls::pinned(&key(2), &keys), true), (ClientTls::pinned_anonymous(&keys), false)]
    {
        let nodes = Configuration::builder().node(1, "node1:1").tls(tls).connector(network.clone());
        assert_eq!(nodes.connect_lazy()?.caller(()).all().await.is_ok(), is_let_in);
    }
    assert!(matches!(PrivateKey::from_file("no such file"), Err(TlsError::Read { .. })));
    assert!(PublicKey::from_file("no such file").is_err() && PrivateKey::from_bytes("no key").is_err());

    let identify = move |shown: &PeerCertificates| keys.node_id(&shown.public_key()?);
    let _: ServerTls = ServerTls::from_rustls(key(1).server_config(), identify.clone());
    let _ = |config: ClientConfig| ClientTls::from_rustls(config, identify);
    let _ = key(1).tls_incoming(futures_util::stream::empty::<io::Result<BoxedIo>>());
    Ok(())
}

/// Says that every address leads to node 1.
struct Verifying(Network);

impl Connector for Verifying {
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        self.0.connect(address)
    }

    fn connect_verified(
        &self,
        address: Arc<str>,
    ) -> BoxFuture<'static, io::Result<(BoxedIo, Option<NodeId>)>> {
        let connecting = self.connect(address);
        Box::pin(async { Ok((connecting.await?, NodeId::new(1))) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_transport_that_verifies_peers() -> Outcome {
    let network = Network::new();
    let server = Server::builder().trust_claimed_ids().add_service(ValidatorServer::new(Honest));
    tokio::spawn(server.serve_with_incoming(network.listen("node:1")));
    for id in [1, 2] {
        let nodes = Configuration::builder().node(id, "node:1").connector(Verifying(network.clone()));
        assert_eq!(nodes.connect_lazy()?.caller(()).all().await.is_ok(), id == 1);
    }
    let _: fn(Incoming, Option<NodeId>) -> Incoming = Incoming::verified_as;
    let _: fn(GrpcPeer, Option<NodeId>) -> GrpcPeer = GrpcPeer::verified_as;
    Ok(())
}
