//! Checks that gorums TLS works in an application that uses rustls with its default provider. `.ci/newest`
//! builds and runs this program.

use gorums::{
    ClientTls, Configuration, PinnedKeys, PrivateKey, Server, ServerBuilder, ServerContext, ServerTls, Status,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tonic::transport::server::TcpIncoming;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[gorums::service]
trait Door {
    async fn has_certificate(&self, ctx: &ServerContext, request: ()) -> std::result::Result<bool, Status>;
}

impl Door for () {
    async fn has_certificate(&self, ctx: &ServerContext, (): ()) -> std::result::Result<bool, Status> {
        Ok(ctx.peer_certificates().is_some())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    // Use gorums before rustls has installed a provider, so that gorums has to find one itself.
    let mut keys = vec![PrivateKey::ed25519([1; 32])];
    // This call panics if rustls was built with two providers.
    #[allow(deprecated, reason = "many programs still call it")]
    rustls::ClientConfig::builder();

    for kind in [
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_RSA_SHA256,
    ] {
        keys.push(PrivateKey::from_bytes(KeyPair::generate_for(kind)?.serialize_pem())?);
    }

    let pins = PinnedKeys::new((1_u32..).zip(keys.iter().map(PrivateKey::public_key)))?;
    for (id, key) in (1..).zip(&keys) {
        let client = ClientTls::pinned(&keys[id as usize % keys.len()], &pins);
        let server = || Server::builder().tls(ServerTls::pinned(key, &pins));
        for address in [serve(server()).await?, mount(server(), key)?] {
            call(id, &address, client.clone()).await?;

            let stranger = ClientTls::pinned(&PrivateKey::ed25519([9; 32]), &pins);
            assert!(call(id, &address, stranger).await.is_err(), "accepted a client whose key is not pinned");
            assert!(
                call(id % 5 + 1, &address, client.clone()).await.is_err(),
                "accepted a server with another node's key"
            );
        }
    }

    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(rcgen::DnType::CommonName, "ca");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;

    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?.pem();
    let server = ServerTls::from_pem(&certificate, key.serialize_pem())?.client_ca_pem(ca.pem())?;
    let client = ClientTls::from_ca_pem(ca.pem())?.identity_pem(&certificate, key.serialize_pem())?;
    call(1, &serve(Server::builder().tls(server)).await?, client).await
}

/// Starts the server and returns its address.
async fn serve(server: ServerBuilder) -> Result<String> {
    let server = server.add_service(DoorServer::new(())).bind("127.0.0.1:0").await?;
    let address = server.local_addr().to_string();
    tokio::spawn(server.serve());
    Ok(address)
}

/// Mounts the server in a tonic server and returns its address.
fn mount(server: ServerBuilder, key: &PrivateKey) -> Result<String> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?;
    let address = incoming.local_addr()?.to_string();
    let host =
        tonic::transport::Server::builder().add_service(server.add_service(DoorServer::new(())).mount()?);
    tokio::spawn(host.serve_with_incoming(key.tls_incoming(incoming)));
    Ok(address)
}

async fn call(id: u32, address: &str, tls: ClientTls) -> Result<()> {
    let nodes = Configuration::builder().node(id, address).tls(tls).connect_lazy()?;
    assert!(nodes.nodes()[0].has_certificate(()).await?);
    Ok(())
}
