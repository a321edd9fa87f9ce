//! A resumed TLS session skips the verifier, so neither end resumes sessions, even with custom rustls
//! settings.

use std::sync::Arc;

use futures_util::StreamExt;
use gorums::{ClientTls, Connector, ServerTls};
use rcgen::IsCa;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls::crypto::ring::Ticketer;
use tokio_rustls::rustls::server::ServerSessionMemoryCache;
use tokio_rustls::rustls::{ClientConfig, HandshakeKind, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::proofs::{certify, resolver, rustls_client};
use crate::service::{CallsNodeClient, Journal};
use crate::world::{World, address, claiming, id, key, members_only, settle};

/// Returns rustls settings that have session resumption enabled.
fn resuming(has_ticketer: bool) -> (ServerConfig, ClientConfig) {
    let [first, second] = [1, 2].map(|node| certify(node, IsCa::NoCa, None));

    let mut server = key(1).server_config();
    server.cert_resolver = resolver(&first, &first);
    server.session_storage = ServerSessionMemoryCache::new(32);
    server.send_tls13_tickets = 2;
    if has_ticketer {
        server.ticketer = Ticketer::new().unwrap();
    }

    let mut client = rustls_client(&first, &second, &second);
    client.alpn_protocols = vec![b"h2".to_vec()];
    (server, client)
}

#[tokio::test(start_paused = true)]
async fn server_ignores_tickets_from_another_server_with_same_settings() {
    for has_ticketer in [true, false] {
        let world = World::default();
        let (server, client) = resuming(has_ticketer);
        let client = TlsConnector::from(Arc::new(client));

        // Get tickets from a plain rustls server that uses the same settings.
        let (near, far) = tokio::io::duplex(64 << 10);
        let (mut near, mut far) = tokio::try_join!(
            client.connect("node1".try_into().unwrap(), near),
            TlsAcceptor::from(Arc::new(server.clone())).accept(far)
        )
        .unwrap();
        // The client receives its tickets only when it reads.
        far.write_u8(0).await.unwrap();
        near.read_u8().await.unwrap();

        let server = members_only(&Journal::default()).tls(ServerTls::from_rustls(server, |_| Some(id(2))));
        tokio::spawn(server.serve_with_incoming(world.network.listen(address(1))));
        let io = world.network.connect(address(1).into()).await.unwrap();
        let stream = client.connect("node1".try_into().unwrap(), io).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[tokio::test(start_paused = true)]
async fn client_does_not_use_session_tickets() {
    let world = World::default();
    let (server, client) = resuming(true);
    let server = TlsAcceptor::from(Arc::new(server));
    let tls = ClientTls::from_rustls(client, |_| Some(id(1)));
    let mut incoming = Box::pin(world.network.listen(address(1)));

    for _ in 0..2 {
        let nodes = claiming(2, world.dialler().tls(tls.clone()));
        let _call = nodes.nodes()[0].who(0).send();
        let stream = server.accept(incoming.next().await.unwrap().unwrap().into_io()).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
        settle().await;
    }
}
